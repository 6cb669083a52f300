//! Lets the volumes of all hosts go back to snapshots, of any age.
//!
//! A plan always runs the same way. So one cluster runs past the moment of the snapshots, and
//! issues the numbers that are lost. A second one stops at that moment, and starts again when the
//! clocks are where the first one has left them.

use quorumd_base::{Revision, Rng};
use quorumd_engine::watch::{Cursor, Filter, History, HistoryOptions, WatchRequest};

use crate::cluster::{Cluster, SimEvent};
use crate::invariants::rollback_safe::RollbackSafe;
use crate::run::{Lean, Plan};
use crate::trace::Trace;

const SECOND: u64 = 1_000_000;
/// For how many milliseconds the hosts stay off: hardly at all, for less than a long outage, or
/// for a night.
const OUTAGES_MS: [u64; 4] = [2, 2, 5 * 60_000, 10 * 3_600_000];

/// Returns the plan of another lean, in which the volumes go back.
pub fn plan(plan: &Plan) -> Plan {
    let mut rng = Rng::new(plan.seed);
    let leans = [Lean::Leases, Lean::Members, Lean::Nothing, Lean::Restarts, Lean::Snapshots];
    let lean = leans[rng.below(leans.len() as u64) as usize];
    Plan { lean, has_candidates: rng.chance(1, 2), rolls_back: true, ..plan.clone() }
}

impl Cluster {
    /// Returns a cluster that has started from snapshots.
    pub(crate) fn rolled_back(plan: &Plan, trace: &Trace) -> Self {
        let mut rng = Rng::new(!plan.seed).fork();
        let taken = rng.below(4 * SECOND);
        let mut lost = Self::new(plan.clone(), trace.clone());
        lost.run_until(taken + rng.below(2 * SECOND));
        for _ in 0..rng.below(4) {
            lost.restart_all(&mut rng);
            lost.run_until(lost.now + rng.below(2 * SECOND));
        }

        lost.log(|| "this history is lost, and the run begins again".to_owned());
        let mut cluster = Self::new(plan.clone(), trace.clone());
        cluster.run_until(taken);
        cluster.log(|| "all volumes go back to this moment".to_owned());
        cluster.last_contact = Some(cluster.nodes[0].clock.now(taken).wall);
        cluster.restart_all(&mut rng);

        let outage_ms = OUTAGES_MS[rng.below(OUTAGES_MS.len() as u64) as usize];
        for host in &mut cluster.nodes {
            host.clock.pass((lost.now - taken) / 1_000 + outage_ms);
        }

        let last_term = cluster.oracle.elections.last_term();
        let issued = lost.oracle.truth.machine().revision();
        let leases = lost.oracle.numbers.leases().clone();
        let machine = cluster.oracle.truth.machine();
        cluster.oracle.rollback = Some(RollbackSafe::new(machine, last_term, issued, leases));
        cluster.resume_lost_watch(issued);
        cluster
    }

    fn restart_all(&mut self, rng: &mut Rng) {
        for node in 0..self.nodes.len() {
            if self.nodes[node].process.is_some() {
                self.crash(node);
                self.plan(1_000 + rng.below(SECOND / 2), SimEvent::Start(node));
            }
        }
    }

    /// Checks that a watch that has seen `last` in the lost history learns of the loss.
    fn resume_lost_watch(&mut self, last: Revision) {
        let end = self.now + 3 * SECOND;
        while self.now < end && self.oracle.truth.machine().revision() < last {
            self.run_until(self.now + SECOND / 50);
        }
        if !self.oracle.truth.has_skipped(last) {
            return;
        }

        let request = WatchRequest {
            filter: Filter::Prefix("".into()),
            from: Some(last.next()),
            initial: false,
            previous: false,
            resume_after: None,
            epoch: None,
        };
        let machine = self.oracle.truth.machine();
        let history = History::of(HistoryOptions::default(), machine);
        let is_refused = Cursor::open(request, &history, machine).is_err();
        crate::ensure!(is_refused, "watch_learns_of_loss", "a watch continues after {last}");
    }
}
