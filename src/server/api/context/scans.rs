//! Limits the time for which the agents of one rule can make this member scan its state.
//!
//! A scan costs its rule one request, however many keys it counts. So a rule's scans run one at a
//! time, in the order of their arrival, with pauses in between. No other request waits for them.
//!
//! A new holder reads its queue before it starts the work, just when all standbys read it too. So
//! the holders of a rule have a second budget.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use quorumd_base::{AgentName, Span, limits, lock};
use quorumd_engine::state::{Mode, QueueEntry, QueueKind, QueueName, RangeQuery, StateMachine};
use tokio::sync::{Mutex as FairMutex, OwnedMutexGuard};
use tokio::time::{Duration, Instant, sleep_until, timeout};

use super::Context;
use crate::sidecar::http::problem::ApiError;

/// Like [`limits::SCAN_FREE_KEYS`], for the entries of a queue or the keys of a lease, which take
/// longer to show.
const FREE_ENTRIES: usize = 64;
/// A rule scans for one of so many parts of the time. That is elapsed time and not processor time,
/// so scans get less of a member that is busy.
const PARTS: u32 = 4;
/// How far a rule may get ahead of its part without a pause.
const BURST: Duration = Duration::from_secs(1);
/// The longest pause, because an election or a stalled host makes any scan slow.
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// About how long a transaction or a deletion takes to look at one key.
const KEY_TIME: Duration = Duration::from_micros(1);

/// At how much of the state a request looks.
#[derive(Clone, Copy)]
pub enum Extent<'a> {
    Keys(&'a [RangeQuery]),
    Queue(&'a QueueName),
    Entries(usize),
    /// Only the scan itself can tell.
    Unknown,
}

impl Extent<'_> {
    fn is_small(self, machine: &StateMachine) -> bool {
        match self {
            Self::Keys(queries) => {
                length_within(machine, queries, limits::SCAN_FREE_KEYS).is_some()
            }
            Self::Queue(queue) => machine.queue_length(queue) <= FREE_ENTRIES,
            Self::Entries(count) => count <= FREE_ENTRIES,
            Self::Unknown => false,
        }
    }
}

/// Returns at how many keys these queries look, or `None` if they are more than `max`.
fn length_within(machine: &StateMachine, queries: &[RangeQuery], max: usize) -> Option<usize> {
    let spend = |left: usize, it| left.checked_sub(machine.scan_length(it, left + 1));
    Some(max - queries.iter().try_fold(max, spend)?)
}

/// Names the budget that pays for a scan.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Payer {
    rule: String,
    is_holder: bool,
}

/// For each payer, the moment at which its past scans are paid for. Locking it takes the turn.
#[derive(Default)]
pub struct Scans(Mutex<BTreeMap<Payer, Arc<FairMutex<Instant>>>>);

/// The permission to scan. Its rule pays for the time until it is dropped.
pub struct ScanTurn {
    paid_at: OwnedMutexGuard<Instant>,
    began: Instant,
}

impl ScanTurn {
    /// Pays for these keys in advance and ends the turn, so that no scan waits for a round of Raft.
    /// Returns the turn if they are too many to count at once.
    pub fn prepay(mut self, machine: &StateMachine, queries: &[RangeQuery]) -> Option<Self> {
        let Some(keys) = length_within(machine, queries, limits::TXN_READ_KEYS_MAX) else {
            return Some(self);
        };
        *self.paid_at = self.began.max(*self.paid_at) + KEY_TIME * keys as u32 * PARTS;
        None
    }
}

impl Drop for ScanTurn {
    fn drop(&mut self) {
        *self.paid_at = paid_after(*self.paid_at, self.began, Instant::now());
    }
}

fn paid_after(paid_at: Instant, began: Instant, ended: Instant) -> Instant {
    (paid_at.max(began) + (ended - began) * PARTS).min(ended + BURST + PAUSE_MAX)
}

impl Scans {
    async fn turn(&self, payer: &Payer) -> ScanTurn {
        let budget = {
            let mut budgets = lock(&self.0);
            let unused = || Arc::new(FairMutex::new(Instant::now()));
            budgets.entry(payer.clone()).or_insert_with(unused).clone()
        };
        let paid_at = budget.lock_owned().await;
        if *paid_at > Instant::now() + BURST {
            sleep_until(*paid_at - BURST).await;
        }
        ScanTurn { paid_at, began: Instant::now() }
    }
}

impl Context {
    /// Waits for the turn of an agent's scan. Other requests get `None` at once. The turn comes
    /// before the room for records, so that waiting scans occupy none.
    pub async fn scan_turn(
        &self,
        extent: Extent<'_>,
        patience: Span,
    ) -> Result<Option<ScanTurn>, ApiError> {
        let Some(payer) = self.payer(extent) else { return Ok(None) };

        // Boxing keeps the rare wait from enlarging every request.
        let turn = Box::pin(timeout(patience.as_duration(), self.scans.turn(&payer))).await;
        turn.map(Some).map_err(|_| {
            let rule = payer.rule.as_str();
            self.metrics.count_agent_refusal(rule, "scans");
            self.services.agents.note_reached_limit(rule, "scans");
            ApiError::too_many(format!(
                "a limit of `agents.rules.{rule}` has been reached (scans): count or list many \
                 keys less often, or allow a longer \"timeout\""
            ))
        })
    }

    /// The same for a stream that has begun, and can no longer be refused.
    pub async fn scan_turn_of_stream(&self, extent: Extent<'_>) -> Option<ScanTurn> {
        Some(Box::pin(self.scans.turn(&self.payer(extent)?)).await)
    }

    fn payer(&self, extent: Extent<'_>) -> Option<Payer> {
        let AgentName { rule, .. } = AgentName::parse(&self.agent.as_ref()?.name)?;
        let host = self.node.owner();
        let machine = &self.node.view().machine;
        if self.is_repeated_read || extent.is_small(machine) {
            return None;
        }

        // Any number of agents can share a lock or a barrier.
        let is_own = |entry: &QueueEntry| {
            entry.mode == Mode::Exclusive
                && machine.lease(entry.lease).is_some_and(|lease| lease.node == host)
        };
        let is_holder = match extent {
            Extent::Queue(queue) if queue.kind != QueueKind::Barrier => {
                machine.holders(queue).iter().any(is_own)
            }
            _ => false,
        };
        Some(Payer { rule: rule.to_owned(), is_holder })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn constant_scans_get_their_part_and_a_stall_costs_one_pause() {
        let start = Instant::now();
        let scan = Duration::from_millis(10);
        let (mut now, mut paid_at) = (start, start);
        for _ in 0..1_000 {
            paid_at = paid_after(paid_at, now, now + scan);
            now = (now + scan).max(paid_at - BURST);
        }
        assert_eq!(now - start, Duration::from_secs(39));

        let ended = now + Duration::from_secs(500);
        assert_eq!(paid_after(paid_at, now, ended) - BURST, ended + PAUSE_MAX);
    }
}
