//! Limits the connections that have not proved a listed key, so that a flood delays only itself.
//!
//! Handshakes begin one at a time, and the sources take turns. No turn waits for the network, so
//! slow connections keep nobody waiting.
//!
//! When thousands of agents dial together, the queue can be longer than a lease. So agents with
//! holders have a queue of their own, which gets most of the turns. It does not get all of them,
//! because anybody can claim to have a holder.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::os::fd::AsFd;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quorumd_base::lock;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::sync::{Mutex as Turn, watch};
use tokio::time::{Interval, MissedTickBehavior, interval};

use crate::pki::Urgency;
use crate::sidecar::http::connection::{Activity, CloseCommand};

/// The shortest time between two handshakes.
const PACE: Duration = Duration::from_millis(1);
/// The longest one, on a slow or busy host.
const REST_MAX: Duration = Duration::from_millis(50);
/// So many agents with holders may go before each other agent.
const HOLDER_TURNS: usize = 15;

/// A fair queue for each [`Urgency`].
type Queues = [Turn<()>; 2];

pub(super) struct Handshakes {
    max: usize,
    table: Mutex<Table>,
    queues: Queues,
    pace: Turn<Interval>,
    holders: watch::Sender<HolderCounts>,
}

/// How many [`WaitingHolder`]s there have ever been, and how many of them are gone.
#[derive(Default)]
struct HolderCounts {
    came: usize,
    gone: usize,
}

/// An agent with holders, until it has had its turn or has left.
struct WaitingHolder<'a>(&'a watch::Sender<HolderCounts>);

impl Drop for WaitingHolder<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|counts| counts.gone += 1);
    }
}

#[derive(Default)]
struct Table {
    next: u64,
    count: usize,
    sources: BTreeMap<IpAddr, Source>,
}

#[derive(Default)]
struct Source {
    connections: BTreeMap<u64, Arc<Activity>>,
    queues: Arc<Queues>,
}

/// The entry of one connection. Dropping it makes room for another.
pub(super) struct Stranger {
    handshakes: Arc<Handshakes>,
    source: IpAddr,
    number: u64,
    queues: Arc<Queues>,
}

impl Handshakes {
    pub(super) fn new(max: usize) -> Arc<Self> {
        let mut pace = interval(PACE);
        pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Arc::new(Self {
            max,
            table: Mutex::default(),
            queues: Queues::default(),
            pace: Turn::new(pace),
            holders: watch::Sender::default(),
        })
    }

    fn count_holder(&self) -> WaitingHolder<'_> {
        self.holders.send_modify(|counts| counts.came += 1);
        WaitingHolder(&self.holders)
    }

    async fn let_holders_pass(&self) {
        let mut holders = self.holders.subscribe();
        let last = holders.borrow().gone + HOLDER_TURNS;
        // This cannot fail, because `self` owns the sender.
        let _ = holders.wait_for(|counts| counts.gone >= last.min(counts.came)).await;
    }

    /// Admits a connection. In a full table, it replaces the oldest one of the largest source.
    pub(super) fn enter(self: &Arc<Self>, ip: IpAddr, activity: Arc<Activity>) -> Option<Stranger> {
        let source = match ip.to_canonical() {
            // One host can use all addresses of its subnet.
            IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() & (u128::MAX << 64)).into(),
            ip => ip,
        };
        let mut table = lock(&self.table);
        if table.count >= self.max {
            let sizes = table.sources.iter().filter_map(|(ip, Source { connections, .. })| {
                Some((connections.len(), Reverse(*connections.keys().next()?), *ip))
            });
            let (_, Reverse(oldest), largest) = sizes.max()?;

            // If agents behind one address replaced each other, none would finish.
            if largest == source {
                return None;
            }
            table.remove(largest, oldest)?.command(CloseCommand::Kill);
        }

        let number = table.next;
        table.next += 1;
        table.count += 1;
        let own = table.sources.entry(source).or_default();
        own.connections.insert(number, activity);
        Some(Stranger { handshakes: self.clone(), source, number, queues: own.queues.clone() })
    }
}

impl Table {
    fn remove(&mut self, source: IpAddr, number: u64) -> Option<Arc<Activity>> {
        let connections = &mut self.sources.get_mut(&source)?.connections;
        let removed = connections.remove(&number)?;
        if connections.is_empty() {
            self.sources.remove(&source);
        }
        self.count -= 1;
        Some(removed)
    }
}

impl Stranger {
    /// Calls `begin` in this connection's turn. The longer it computes, the later the next turn:
    /// otherwise beats would be late, and connected agents would dial too.
    ///
    /// An agent that has found another member meanwhile takes no turn.
    pub(super) async fn in_turn<S: AsFd, T>(
        &self,
        urgency: Urgency,
        socket: S,
        begin: impl FnOnce(S) -> T,
    ) -> Option<T> {
        let _holder = (urgency == Urgency::Holder).then(|| self.handshakes.count_holder());
        let _first_of_source = self.queues[urgency as usize].lock().await;
        let _first_of_urgency = self.handshakes.queues[urgency as usize].lock().await;
        if urgency == Urgency::Ordinary {
            self.handshakes.let_holders_pass().await;
        }
        let mut pace = self.handshakes.pace.lock().await;
        let mut hang_up = [PollFd::new(&socket, PollFlags::RDHUP)];
        if poll(&mut hang_up, Some(&Timespec::default())) == Ok(1) {
            return None;
        }
        pace.tick().await;

        let started = Instant::now();
        let result = begin(socket);
        let rest = started.elapsed() * 3;
        if rest > PACE {
            pace.reset_after(rest.min(REST_MAX));
        }
        Some(result)
    }
}

impl Drop for Stranger {
    fn drop(&mut self) {
        lock(&self.handshakes.table).remove(self.source, self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_flood_neither_excludes_another_source_nor_goes_before_it() {
        let handshakes = Handshakes::new(50);
        let enter = |ip: &str| handshakes.enter(ip.parse().unwrap(), Activity::new().into());
        let mut all = Vec::from_iter((0..99).filter_map(|host| enter(&format!("fd00::{host}"))));
        assert_eq!(all.len(), 50);
        all.push(enter("127.0.0.1").unwrap());
        assert!(enter("fd00::1").is_none());

        let pause = handshakes.pace.lock().await;
        let mut turns = tokio::task::JoinSet::new();
        for stranger in all {
            turns.spawn(async move {
                let (socket, other_end) = std::os::unix::net::UnixStream::pair().unwrap();
                let _open = (stranger.number != 1).then_some(other_end);
                stranger.in_turn(Urgency::Ordinary, socket, |_| stranger.number).await
            });
        }
        tokio::task::yield_now().await;
        drop(pause);
        assert_eq!(turns.join_all().await[..4], [Some(0), Some(50), None, Some(2)]);
        assert!(lock(&handshakes.table).sources.is_empty());
    }

    #[tokio::test]
    async fn holders_get_most_turns_but_not_all_from_one_source_or_many() {
        for sources in [1, 50] {
            let handshakes = Handshakes::new(50);
            let pause = handshakes.pace.lock().await;
            let mut turns = tokio::task::JoinSet::new();
            for number in 0..50_u8 {
                let ip = [10, 0, 0, number % sources].into();
                let stranger = handshakes.enter(ip, Activity::new().into()).unwrap();
                let urgency = if number < 5 { Urgency::Ordinary } else { Urgency::Holder };
                turns.spawn(async move {
                    let (socket, _open) = std::os::unix::net::UnixStream::pair().unwrap();
                    stranger.in_turn(urgency, socket, |_| number).await.unwrap()
                });
            }
            tokio::task::yield_now().await;
            drop(pause);

            // The first ordinary agent was in its turn before any holder came.
            let order = turns.join_all().await;
            let place = |number| order.iter().position(|&it| it == number).unwrap();
            assert!(place(0) == 0 && place(1) > HOLDER_TURNS && place(1) < place(49), "{order:?}");
        }
    }
}
