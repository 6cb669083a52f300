//! Remembers which agents are connected to this member, and what it has lately refused.
//!
//! An admitted request takes no lock here: a reader looks at the counters of each connection.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use http::HeaderMap;
use quorumd_base::lock;

use super::budget::Budgets;
use crate::host::AccessRules;
use crate::sidecar::protocol::{CA_HEADER, PROCESS_HEADER, PUBLIC_TOKEN_HEADER, VERSION_HEADER};

/// A refusal is a problem for so long.
const REFUSALS_KEPT_FOR: Duration = Duration::from_secs(60);
/// A longer version or pin from an agent is ignored.
const WORD_BYTES_MAX: usize = 64;

/// What this member knows about its agents. A restart forgets it.
#[derive(Default)]
pub struct Roster(Mutex<Tables>);

#[derive(Default)]
struct Tables {
    /// By a number that follows the order of their arrival.
    connections: BTreeMap<u64, Arc<Connection>>,
    next_number: u64,
    /// The connections of each process. An agent opens several while no member is ready.
    processes: BTreeMap<Process, BTreeSet<u64>>,
    /// When a connection with each key has last begun or ended.
    key_uses: BTreeMap<String, Instant>,
    /// When each limit of each rule has last refused something.
    reached_limits: BTreeMap<(String, &'static str), Instant>,
    /// The last connection that was rejected for each reason.
    rejections: BTreeMap<Rejection, (IpAddr, Instant)>,
    /// The members that had other rules at the last comparison.
    differing_members: BTreeSet<String>,
}

/// The rule, key, host and random number that the connections of one agent have in common.
type Process = [String; 4];

/// Why a connection has ended before it had a rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Rejection {
    OpenFiles,
    /// The agent has rejected the CA of this member.
    OtherCa,
    UnknownKey,
}

/// What a handshake has shown.
pub(crate) struct Handshake {
    pub ip: IpAddr,
    /// The key that the agent has proved.
    pub key: String,
}

/// What an agent says about itself in its first request.
pub(crate) struct Greeting {
    pub host: String,
    pub version: Option<String>,
    pub has_public_token: bool,
    token_ca: Option<String>,
    process: Option<String>,
}

/// One connection of an agent.
pub(crate) struct Connection {
    pub number: u64,
    pub rule: String,
    pub since: Instant,
    pub handshake: Handshake,
    pub greeting: OnceLock<Greeting>,
    pub budgets: Budgets,
    /// The requests that any limit has refused.
    pub refusals: AtomicU64,
}

impl Greeting {
    pub(crate) fn new(host: &str, headers: &HeaderMap) -> Self {
        let word = |name| {
            let text = headers.get(name)?.to_str().ok()?;
            let is_word = (1..=WORD_BYTES_MAX).contains(&text.len())
                && text.bytes().all(|byte| byte.is_ascii_graphic());
            is_word.then(|| text.to_owned())
        };
        Self {
            host: host.to_owned(),
            version: word(VERSION_HEADER),
            has_public_token: headers.contains_key(PUBLIC_TOKEN_HEADER),
            token_ca: word(CA_HEADER),
            process: word(PROCESS_HEADER),
        }
    }
}

impl Connection {
    fn process(&self) -> Option<Process> {
        let Greeting { host, process, .. } = self.greeting.get()?;
        Some([&self.rule, &self.handshake.key, host, process.as_ref()?].map(String::clone))
    }

    /// Returns true if the agent's token does not name `current`.
    pub(crate) fn has_outdated_ca(&self, current: Option<&str>) -> bool {
        let stated = self.greeting.get().and_then(|greeting| greeting.token_ca.as_deref());
        stated.is_some() && stated != current
    }
}

impl Roster {
    /// Adds a connection, which stays until [`leave`](Self::leave).
    pub(crate) fn enter(&self, rule: &str, handshake: Handshake) -> Arc<Connection> {
        let mut tables = lock(&self.0);
        let connection = Arc::new(Connection {
            number: tables.next_number,
            rule: rule.to_owned(),
            since: Instant::now(),
            handshake,
            greeting: OnceLock::new(),
            budgets: Budgets::default(),
            refusals: AtomicU64::new(0),
        });
        tables.next_number += 1;
        tables.connections.insert(connection.number, connection.clone());
        connection
    }

    /// Notes the first greeting. Returns true if that agent has another connection already.
    pub(crate) fn greet(&self, connection: &Connection, greeting: Greeting) -> bool {
        let mut tables = lock(&self.0);
        let process = connection.greeting.set(greeting).ok().and_then(|()| connection.process());
        let Some(process) = process else { return false };
        let numbers = tables.processes.entry(process).or_default();
        numbers.insert(connection.number);
        numbers.len() > 1
    }

    /// Removes a connection. Returns true if it was the last one of its agent.
    pub(crate) fn leave(&self, connection: &Connection) -> bool {
        let mut tables = lock(&self.0);
        tables.connections.remove(&connection.number);
        tables.key_uses.insert(connection.handshake.key.clone(), Instant::now());

        let Some(process) = connection.process() else { return true };
        let numbers = tables.processes.entry(process.clone()).or_default();
        numbers.remove(&connection.number);
        let was_last = numbers.is_empty();
        if was_last {
            tables.processes.remove(&process);
        }
        was_last
    }

    /// Returns the oldest connection of each agent, from the number `first` on.
    pub(crate) fn connections(&self, first: u64) -> Vec<Arc<Connection>> {
        let tables = lock(&self.0);
        let spares: BTreeSet<&u64> =
            tables.processes.values().flat_map(|it| it.iter().skip(1)).collect();
        let connections = tables.connections.range(first..);
        connections.filter(|(number, _)| !spares.contains(number)).map(|it| it.1.clone()).collect()
    }

    /// Notes that an agent has proved a listed key, even if a limit then refuses it.
    pub(crate) fn note_key_use(&self, key: &str) {
        lock(&self.0).key_uses.insert(key.to_owned(), Instant::now());
    }

    /// Returns when a connection with this key has last begun or ended.
    pub(crate) fn last_key_use(&self, key: &str) -> Option<Instant> {
        lock(&self.0).key_uses.get(key).copied()
    }

    /// Forgets the keys that no rule lists any more, so that the configuration bounds their number.
    pub(crate) fn forget_revoked_keys(&self, rules: &AccessRules) {
        let listed = BTreeSet::from_iter(rules.agent_rules().flat_map(|rule| &rule.keys));
        lock(&self.0).key_uses.retain(|key, _| listed.contains(key));
    }

    pub(in crate::api) fn note_reached_limit(&self, rule: &str, limit: &'static str) {
        lock(&self.0).reached_limits.insert((rule.to_owned(), limit), Instant::now());
    }

    /// Returns the rules and limits that have refused something in the minute before `now`.
    pub(crate) fn reached_limits(&self, now: Instant) -> Vec<(String, &'static str)> {
        let limits = &mut lock(&self.0).reached_limits;
        limits.retain(|_, at| now < *at + REFUSALS_KEPT_FOR);
        limits.keys().cloned().collect()
    }

    pub(crate) fn note_rejection(&self, rejection: Rejection, ip: IpAddr) {
        lock(&self.0).rejections.insert(rejection, (ip.to_canonical(), Instant::now()));
    }

    /// Returns the last rejection of each kind in the minute before `now`.
    pub(crate) fn rejections(&self, now: Instant) -> Vec<(Rejection, IpAddr)> {
        let rejections = &mut lock(&self.0).rejections;
        rejections.retain(|_, (_, at)| now < *at + REFUSALS_KEPT_FOR);
        rejections.iter().map(|(rejection, (ip, _))| (*rejection, *ip)).collect()
    }

    pub(crate) fn differing_members(&self) -> BTreeSet<String> {
        lock(&self.0).differing_members.clone()
    }

    pub(crate) fn set_differing_members(&self, names: BTreeSet<String>) {
        lock(&self.0).differing_members = names;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_is_forgotten_after_a_minute() {
        let (roster, before) = (Roster::default(), Instant::now());
        roster.note_reached_limit("shop", "max_rate");
        roster.note_rejection(Rejection::UnknownKey, [127, 0, 0, 1].into());

        let counts = |now| (roster.reached_limits(now).len(), roster.rejections(now).len());
        assert_eq!(counts(before + Duration::from_secs(59)), (1, 1));
        assert_eq!(counts(Instant::now() + Duration::from_secs(60)), (0, 0));
    }
}
