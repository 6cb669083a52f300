//! Connects to the member that the search has chosen, or to one that is clearly nearer.
//!
//! The other members, its *alternatives*, are dialed only if the chosen one has not responded
//! within [`CLEARLY_NEARER`]. An alternative that still connects first is nearer by that much. So
//! the comparison takes no time, costs nothing within a region, and ends before any TLS handshake.

use std::collections::{BTreeMap, HashSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorumd_base::lock;
use quorumd_support::os::random_u64;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::dial::{ATTEMPT_TIMEOUT, Fault};
use super::names::MemberNames;
use crate::peer::transport::socket::{SYN_REPEATED_AFTER, connect_to};
use crate::peer::transport::tcp_info::round_trip;

/// More than the round trip between two zones, so that agents still spread over those.
const CLEARLY_NEARER: Duration = Duration::from_millis(10);
/// So many alternatives are dialed at once.
const ALTERNATIVES_MAX: usize = 16;

/// A TCP connection on which nothing was sent yet.
pub(super) struct Connected {
    /// The address as the token, `--members` or a hint has it.
    pub(super) address: String,
    pub(super) ip: SocketAddr,
    pub(super) tcp: TcpStream,
}

/// Makes the connections of one search. Clones share what it has learned.
#[derive(Clone)]
pub(super) struct Connector {
    names: MemberNames,
    /// The member that has failed the agent, and when.
    failed: Option<(SocketAddr, Instant)>,
    /// The members that have had a handshake. If the search goes on, they are hung, full or not
    /// ready, and must not win again.
    tried: Arc<Mutex<HashSet<SocketAddr>>>,
}

/// The dials of the alternatives.
struct Race {
    began_at: Instant,
    dials: JoinSet<Option<(usize, Connected)>>,
    /// By their position in a random order.
    connected: BTreeMap<usize, Connected>,
    /// Those that connect until then are as near as the first.
    closes_at: Option<Instant>,
}

impl Connector {
    pub(super) fn new(names: MemberNames, failed: Option<SocketAddr>) -> Self {
        Self { names, failed: failed.map(|ip| (ip, Instant::now())), tried: Arc::default() }
    }

    /// Notes that a handshake with this member begins.
    pub(super) fn set_tried(&self, ip: SocketAddr) {
        lock(&self.tried).insert(ip);
    }

    /// Returns true if this member has had a handshake in this search.
    pub(super) fn has_tried(&self, ip: SocketAddr) -> bool {
        lock(&self.tried).contains(&ip)
    }

    /// Returns true if this member has had a handshake, or should leave the first one to another.
    fn is_suspect(&self, ip: SocketAddr) -> bool {
        // If no other member has responded at once, the fault was probably in the network.
        let has_failed = self.failed.is_some_and(|(failed, at)| {
            failed == ip && (at.elapsed() < SYN_REPEATED_AFTER || !lock(&self.tried).is_empty())
        });
        has_failed || self.has_tried(ip)
    }

    /// Connects to one IP address of a name, because a name may stand for several members. The
    /// other IP addresses of `all` are its alternatives.
    pub(super) async fn connect(
        self,
        address: String,
        pass: usize,
        all: Vec<String>,
    ) -> Result<Connected, Fault> {
        let ips = self.names.resolve(&address).await.ok_or(Fault::Unresolved)?;
        let mut in_turn = ips.iter().cycle().skip(pass % ips.len()).take(ips.len());
        let ip = *in_turn.find(|ip| !self.is_suspect(**ip)).unwrap_or(&ips[pass % ips.len()]);

        let mut race = None;
        let racing = async {
            sleep(CLEARLY_NEARER).await;
            race.insert(Race::begin(self.alternatives(ip, &all))).winner(SYN_REPEATED_AFTER).await
        };
        let tcp = tokio::select! {
            biased;
            tcp = timeout(ATTEMPT_TIMEOUT, connect_to(ip)) => tcp.map_err(|_| Fault::Silent)??,
            Some(nearer) = racing => return Ok(nearer),
        };

        let to_beat = round_trip(&tcp).saturating_sub(CLEARLY_NEARER);
        let chosen = Connected { address, ip, tcp };
        if to_beat.is_zero() {
            return Ok(chosen);
        }

        // As a rule, the alternatives have had this time already. But a busy agent dials them late,
        // and what they did during a partition says nothing.
        let race = race.filter(|race| race.began_at.elapsed() < SYN_REPEATED_AFTER);
        let mut race = race.unwrap_or_else(|| Race::begin(self.alternatives(ip, &all)));
        let nearer = race.winner(to_beat).await.filter(|it| round_trip(&it.tcp) <= to_beat);
        Ok(nearer.unwrap_or(chosen))
    }

    /// Returns the alternatives of `chosen` in a random order.
    fn alternatives(&self, chosen: SocketAddr, all: &[String]) -> Vec<(SocketAddr, String)> {
        let mut members = BTreeMap::new();
        for address in all {
            members.extend(self.names.known(address).into_iter().map(|ip| (ip, address.clone())));
        }
        members.remove(&chosen);
        members.retain(|ip, _| !self.is_suspect(*ip));

        let mut alternatives = Vec::from_iter(members);
        alternatives.sort_by_cached_key(|_| random_u64());
        alternatives.truncate(ALTERNATIVES_MAX);
        alternatives
    }
}

impl Race {
    fn begin(alternatives: Vec<(SocketAddr, String)>) -> Self {
        let mut dials = JoinSet::new();
        for (position, (ip, address)) in alternatives.into_iter().enumerate() {
            dials.spawn(async move {
                let tcp = timeout(SYN_REPEATED_AFTER, connect_to(ip)).await.ok()?.ok()?;
                Some((position, Connected { address, ip, tcp }))
            });
        }
        Self { began_at: Instant::now(), dials, connected: BTreeMap::new(), closes_at: None }
    }

    /// Returns any of the nearest alternatives that connect so soon after the beginning.
    /// Cancel-safe.
    async fn winner(&mut self, within: Duration) -> Option<Connected> {
        let end = self.began_at + within;
        loop {
            let deadline = self.closes_at.map_or(end, |at| at.min(end));
            let Ok(Some(ended)) = timeout_at(deadline, self.dials.join_next()).await else { break };
            if let Ok(Some((position, connected))) = ended {
                self.closes_at.get_or_insert(Instant::now() + CLEARLY_NEARER);
                self.connected.insert(position, connected);
            }
        }

        let connected = std::mem::take(&mut self.connected);
        let shortest = connected.values().map(|it| round_trip(&it.tcp)).min()?;
        connected.into_values().find(|it| round_trip(&it.tcp) < shortest + CLEARLY_NEARER)
    }
}
