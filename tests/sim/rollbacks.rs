//! Lets the volumes of all hosts go back to snapshots, of any age.
//!
//! A plan always runs the same way. So one cluster runs past the moment of the snapshots, and
//! issues the numbers that are lost. A second one stops at that moment, and starts again when the
//! clocks are where the first one has left them.
//!
//! In some runs, one voter misses the lost history and keeps running, and in some, one voter starts
//! again with a wrong date. The hosts start in any order, and one of them may be seconds late.

use std::collections::BTreeSet;

use quorumd_base::{Index, NodeId, Revision, Rng, Term};
use quorumd_engine::watch::{Cursor, Filter, History, HistoryOptions, WatchRequest};

use crate::cluster::{Cluster, SimEvent};
use crate::invariants::rollback_safe::RollbackSafe;
use crate::run::{Lean, Plan};
use crate::trace::Trace;

const SECOND: u64 = 1_000_000;
/// For how many milliseconds the hosts stay off: hardly at all, for less than a long outage, or
/// for a night.
const OUTAGES_MS: [u64; 4] = [2, 2, 5 * 60_000, 10 * 3_600_000];
/// The errors of a wrong clock: two minutes, a time zone in both directions, and a year.
const CLOCK_ERRORS_MS: [i64; 4] = [-120_000, -8 * 3_600_000, 8 * 3_600_000, -365 * 86_400_000];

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
        lost.run_until(taken);
        let voters = lost.oracle.configs.newest().voters().clone();
        let running = lost.draw_dispensable_voter(&mut rng).filter(|_| rng.chance(1, 2));
        let wrong = lost.draw_dispensable_voter(&mut rng).filter(|_| rng.chance(1, 2));

        if let Some(node) = running {
            lost.switch_off(node, 3_600 * SECOND);
        }
        lost.run_until(taken + rng.below(2 * SECOND));
        for _ in 0..rng.below(4) {
            lost.restart_all(&mut rng);
            lost.run_until(lost.now + rng.below(2 * SECOND));
        }

        lost.log(|| "this history is lost, and the run begins again".to_owned());
        let mut cluster = Self::new(plan.clone(), trace.clone());
        cluster.run_until(taken);
        cluster.log(|| format!("the volumes go back to this moment, except of host {running:?}"));
        cluster.last_contact = Some(cluster.nodes[0].clock.now(taken).wall);
        cluster.await_rollback(lost.now, running, &mut rng);

        let mut is_slow = false;
        if let Some(node) = wrong {
            let error = CLOCK_ERRORS_MS[rng.below(CLOCK_ERRORS_MS.len() as u64) as usize];
            cluster.log(|| format!("the clock of host {node} is wrong by {error} ms"));
            cluster.nodes[node].clock.fix_wall_error(error);
            is_slow = error < 0;
        }

        let issued = lost.oracle.truth.machine().revision();
        let check_after = |cluster: &mut Self, last_old| {
            let (machine, leases) = (cluster.oracle.truth.machine(), lost.oracle.numbers.leases());
            cluster.oracle.rollback =
                Some(RollbackSafe::new(machine, last_old, issued, leases.clone()));
        };
        if is_slow {
            // Two voters cannot tell which of their clocks is wrong. If voters start again before
            // the numbers have caught up, the third one must connect again too.
            let end = cluster.now + 5 * SECOND;
            while let Some(last_old) = cluster.await_voters(&voters, end) {
                check_after(&mut cluster, last_old);
                if cluster.passes_without_restart(issued, end) {
                    break;
                }
                cluster.oracle.rollback = None;
            }
        } else {
            let last_term = cluster.oracle.elections.last_term();
            check_after(&mut cluster, (last_term, Index(u64::MAX)));
        }
        if cluster.oracle.rollback.is_some() {
            cluster.resume_lost_watch(issued);
        }
        cluster
    }

    /// Runs until the revision is above `issued`. Returns false if a daemon starts before that.
    fn passes_without_restart(&mut self, issued: Revision, end: u64) -> bool {
        let boots = |cluster: &Self| Vec::from_iter(cluster.nodes.iter().map(|host| host.boot));
        let before = boots(self);
        while self.now < end && boots(self) == before {
            if self.oracle.truth.machine().revision() > issued {
                return true;
            }
            self.run_until(self.now + 1_000);
        }
        false
    }

    /// Returns a voter without which the others are a quorum. A configuration counts as soon as a
    /// log has it, so it must be one in those that are not committed yet too.
    fn draw_dispensable_voter(&self, rng: &mut Rng) -> Option<usize> {
        let node = rng.below(self.nodes.len() as u64) as usize;
        let id = self.nodes[node].id;
        let committed = self.oracle.configs.newest();
        let running = self.nodes.iter().filter_map(|host| host.process.as_ref());
        let rafts = running.map(|process| process.replica.raft());
        let pending = rafts.filter(|raft| raft.membership_index() > raft.commit());
        let mut all = pending.map(|raft| raft.membership()).chain([committed]);
        let is_dispensable = all.all(|members| members.is_quorum(|voter| voter != id));
        (committed.is_voter(id) && is_dispensable).then_some(node)
    }

    /// Crashes a host, which cannot start again before the true time `until`.
    fn switch_off(&mut self, node: usize, until: u64) {
        self.off_until.insert(node, until);
        if self.nodes[node].process.is_some() {
            self.crash(node);
            self.plan(0, SimEvent::Start(node));
        }
    }

    /// Keeps all hosts but `running` off while the lost history goes on until `lost_end`.
    fn await_rollback(&mut self, lost_end: u64, running: Option<usize>, rng: &mut Rng) {
        // A host that runs must live through the outage. For the others, only the date changes.
        let end = if running.is_some() { lost_end + SECOND } else { self.now };
        let late = rng.below(2 * self.nodes.len() as u64) as usize;
        for node in (0..self.nodes.len()).filter(|&node| Some(node) != running) {
            let delay = if node == late { 3 * SECOND } else { SECOND / 2 };
            self.switch_off(node, end + 1_000 + rng.below(delay));
        }

        if running.is_some() {
            return self.run_until(end);
        }
        let outage_ms = OUTAGES_MS[rng.below(OUTAGES_MS.len() as u64) as usize];
        for host in &mut self.nodes {
            host.clock.pass((lost_end - self.now) / 1_000 + outage_ms);
        }
    }

    /// Runs until a leader has links to all these voters, and returns its term and last index then.
    /// `None` if faults prevent that, or if the operator changes the voters.
    fn await_voters(&mut self, voters: &BTreeSet<NodeId>, end: u64) -> Option<(Term, Index)> {
        while self.now < end && self.oracle.configs.newest().voters() == voters {
            if let Some(leader) = self.leader().filter(|&leader| self.nodes[leader].runs()) {
                let is_linked = |voter: &NodeId| {
                    let peer = self.nodes.iter().position(|host| host.id == *voter);
                    peer.is_some_and(|peer| {
                        let is_back = self.off_until.get(&peer).is_none_or(|at| *at < self.now);
                        is_back && (peer == leader || self.network.is_up(leader, peer))
                    })
                };
                let raft = self.nodes[leader].process.as_ref()?.replica.raft();
                if voters.iter().all(is_linked) && raft.term() == self.oracle.elections.last_term()
                {
                    return Some((raft.term(), raft.last_index()));
                }
            }
            self.run_until(self.now + SECOND / 100);
        }
        None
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
