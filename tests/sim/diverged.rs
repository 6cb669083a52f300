//! Simulates members whose state becomes wrong. Such a member must find that out by comparing
//! digests, and stop. The operator then replaces it.
//!
//! A member becomes wrong through a deliberate error of `apply`, switched on for this member only.
//! Until the member stops, the checks ignore its responses and events. `replica/divergence.rs`
//! decides how members compare their states.

use quorumd_base::Index;
use quorumd_base::mutation::{self, Mutation};
use quorumd_engine::raft::Role;
use quorumd_engine::replica::{Action, Divergence, Event, Now, Replica, SnapshotJob};
use quorumd_engine::state::Outcome;

use crate::cluster::{Cluster, SimEvent};
use crate::disks::StateWork;
use crate::workload::read;

/// Microseconds after which the operator decides a dispute that the voters cannot decide.
const OPERATOR_DELAY: u64 = 5_000_000;

/// Tells whether the state of one host is correct.
#[derive(Clone, Copy, Debug, Default)]
pub struct StateHealth {
    /// True while entries are applied wrongly.
    pub applies_wrongly: bool,
    /// True if the state may differ from that of the others.
    pub may_differ: bool,
    /// True if the state differed from that of the others at the last poll.
    pub differs: bool,
    /// True until the first poll of a process that may have started from a wrong saved state. The
    /// entries that it applied at the start have wrong events, even if they led to the right state.
    pub may_have_wrong_events: bool,
    /// True if the process has found that its state differs. It does not start again.
    pub has_stopped: bool,
}

impl StateHealth {
    /// Polls the host's replica, with the deliberate error if it is switched on.
    pub fn poll(&self, replica: &mut Replica, now: Now) -> Vec<Action> {
        if self.applies_wrongly {
            Mutation::ConditionIgnored.with(|| replica.poll(now))
        } else {
            replica.poll(now)
        }
    }
}

impl Cluster {
    /// Makes a member apply entries wrongly, if the other voters are a quorum without it. The
    /// operator then sends no requests until the member is replaced, because a request could make
    /// the cluster depend on a member that stops for good.
    pub(crate) fn diverge(&mut self, node: usize) {
        let id = self.nodes[node].id;
        let is_mutated = Mutation::ALL.iter().any(|other| mutation::active(*other));
        let members = self.oracle.configs.newest();
        let is_outvoted = members.contains(id) && members.is_quorum(|voter| voter != id);
        let is_settled = self.operator.last_order == 0 || self.has_settled_members();
        let is_first = !self.has_wrong_host() && !self.has_wrong_digests;
        let is_possible = self.nodes[node].process.is_some() && is_first;
        if !is_mutated && is_outvoted && is_settled && is_possible {
            let state = &mut self.nodes[node].state;
            (state.applies_wrongly, state.may_differ) = (true, true);
            self.log(|| format!("n{id} begins to apply entries wrongly"));
        }
    }

    /// Returns true if a host is wrong and was not replaced yet.
    pub(crate) fn has_wrong_host(&self) -> bool {
        self.nodes.iter().any(|host| host.state.may_differ)
    }

    /// Checks the state of a process that has just started. Its disk may hold a state from before
    /// the error.
    pub(crate) fn state_restored(&mut self, node: usize) {
        if !self.nodes[node].state.may_differ {
            return;
        }
        let view = read(&self.nodes[node].process.as_ref().expect("it is running").view);
        let (index, digest) = (view.machine.applied_index(), view.machine.digest());
        drop(view);
        self.nodes[node].state.may_have_wrong_events = true;
        self.state_replaced(node, index, digest);
    }

    /// Notes that a crash may leave the wrong state of a leader on the disk, because its
    /// installation was under way. The next start shows whether it did.
    pub(crate) fn installation_interrupted(&mut self, node: usize) {
        let host = &mut self.nodes[node];
        let work = host.process.as_ref().and_then(|process| process.state_work.front());
        if let Some(StateWork::Snapshot(SnapshotJob::Install { offer })) = work {
            host.state.may_differ |= !self.oracle.truth.agrees(offer.start.index, offer.digest);
        }
    }

    /// Checks the state that replaces the state of a host.
    pub(crate) fn state_replaced(&mut self, node: usize, index: Index, digest: u64) {
        let is_wrong = !self.oracle.truth.agrees(index, digest);
        let was_wrong = std::mem::replace(&mut self.nodes[node].state.may_differ, is_wrong);
        self.has_wrong_digests |= was_wrong && !is_wrong;
        let id = self.nodes[node].id;
        // A voter may be needed for the majority. A state that has become right again is confirmed,
        // although an earlier save of it was wrong.
        let may_receive = self.oracle.configs.newest().is_voter(id) || self.has_wrong_digests;
        crate::ensure!(
            was_wrong || !is_wrong || may_receive,
            "snapshot_confirmed",
            "n{id} has no vote, and installs a wrong state at {index}"
        );
    }

    /// Ends a process that has found that its state is wrong. The operator replaces it later.
    pub(crate) fn has_diverged(&mut self, node: usize, divergence: &Divergence) {
        let host = &self.nodes[node];
        crate::ensure!(
            host.state.may_differ,
            "no_false_divergence",
            "n{} stops, but its state was never wrong: {divergence}",
            host.id
        );
        self.operator.diverged += 1;
        self.log(|| format!("n{} has diverged: {divergence:?}", self.nodes[node].id));
        self.retire(node);
    }

    /// Stops a host for good, and lets the operator replace it.
    fn retire(&mut self, node: usize) {
        self.nodes[node].state.has_stopped = true;
        self.stop(node);
        let after = 1_000 + self.rng.below(1_000_000);
        self.plan(after, SimEvent::Replace(node));
    }

    /// Notes which checks are impossible because of members with a wrong state. Lock holders are
    /// not checked once a leader has had wrong leases. Wrong keys alone are no excuse.
    pub(crate) fn watch_wrong_hosts(&mut self, node: usize) {
        if self.has_wrong_host() {
            let is_right =
                |voter| self.nodes.iter().any(|host| host.id == voter && !host.state.may_differ);
            self.is_majority_wrong = !self.oracle.configs.newest().is_quorum(is_right);
        }
        let host = &mut self.nodes[node];
        let Some(process) = host.process.as_ref().filter(|_| host.state.may_differ) else { return };
        let (machine, truth) = (&read(&process.view).machine, &self.oracle.truth);
        let differs = !truth.agrees(machine.applied_index(), machine.digest());
        self.has_wrong_digests |= std::mem::replace(&mut host.state.differs, differs) && !differs;
        if differs && process.replica.raft().role() == Role::Leader {
            let is_level = machine.applied_index() == truth.machine().applied_index();
            let has_right_leases = is_level && machine.leases().eq(truth.machine().leases());
            self.oracle.holders.is_disabled |= !has_right_leases;
        }
    }

    /// Handles a response from a node whose state may be wrong. The client ignores the response and
    /// closes its connection, so that a lease granted to it ends.
    pub(crate) fn ignore_answer(&mut self, node: usize, outcome: &Outcome) {
        if let Outcome::Acquired { lease, .. } | Outcome::Granted { lease, .. } = outcome
            && self.session_of(*lease).is_none()
        {
            self.handle(node, Event::EndLeases(vec![*lease]));
        }
    }

    /// Waits until each member with a wrong state has stopped and was replaced.
    pub(crate) fn heal_diverged(&mut self) {
        let operator_decides_at = self.now + OPERATOR_DELAY;
        for _ in 0..100 {
            let wrong = self.nodes.iter().position(|host| host.state.may_differ);
            let Some(node) = wrong.filter(|_| !self.is_majority_wrong) else { return };
            let has_stopped = self.nodes[node].state.has_stopped;
            if self.is_state_correct(node) {
                let boot = self.nodes[node].boot;
                self.plan(0, SimEvent::Stop { node, boot });
            } else if !has_stopped && self.now >= operator_decides_at && self.is_undecidable() {
                self.retire(node);
            }
            self.run_until(self.now + 500_000);
        }
        let states: Vec<_> = self.nodes.iter().map(|host| (host.id, host.state)).collect();
        panic!("invariant divergence_found does not hold: still wrong: {states:?}");
    }

    /// Returns true if the right voters are no quorum without those that wait for a snapshot.
    fn is_undecidable(&self) -> bool {
        let leader = self.leader().and_then(|leader| self.nodes[leader].process.as_ref());
        let Some(leader) = leader else { return false };
        let snapshots = leader.replica.status().snapshots;
        !self.oracle.configs.newest().is_quorum(|voter| {
            self.nodes.iter().any(|host| host.id == voter && !host.state.may_differ)
                && !snapshots.iter().any(|it| it.outgoing && it.member == voter)
        })
    }

    fn is_state_correct(&self, node: usize) -> bool {
        let Some(process) = &self.nodes[node].process else { return false };
        let view = read(&process.view);
        let applied = view.machine.applied_index();
        applied > Index(0) && self.oracle.truth.agrees(applied, view.machine.digest())
    }
}
