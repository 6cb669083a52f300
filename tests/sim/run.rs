//! Runs one plan: a phase with faults, a phase without, and the final checks.

use std::collections::{BTreeMap, BTreeSet};

use quorumd_base::{NodeId, Rng};
use quorumd_engine::raft::Role;
use quorumd_engine::state::{Bind, Condition, Operation, QueueKind};
use quorumd_engine::wire::FORMAT;

use crate::cluster::Cluster;
use crate::invariants::histories::Requested;
use crate::node::Node;
use crate::supervisors::MAINTENANCE_SEEDS;
use crate::trace::Trace;
use crate::upgrades::Upgrade;
use crate::workload::{Purpose, read};

/// A lean is a kind of situation that a run makes more frequent, because bugs were found there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Lean {
    /// A minority of the hosts is damaged for good, the leader keeps changing, and leases must end
    /// in time.
    Damage,
    /// Leaders often lose their followers or are stopped for a while, under load.
    Elections,
    /// A cluster with the default settings loses one host or is flooded, and the times are checked.
    Failover,
    /// Clusters form, meet and replace each other, in a world without logs (`forming/`).
    Forming,
    /// Leaders are partitioned together with the holders of short leases.
    Leases,
    /// The cluster is lost, and continues from one member or from a backup, up to three times. All
    /// hosts are off for whole nights.
    Lives,
    /// The members change all the time.
    Members,
    /// No situation is more frequent: the seed alone decides.
    #[default]
    Nothing,
    /// Processes crash and start again, on slow disks.
    Restarts,
    /// The volumes go back to snapshots, in a run of another lean.
    Rollbacks,
    /// A service in a cluster with the default settings must outlast one fault.
    Services,
    /// The store has tens of thousands of keys. Such a run takes as long as twenty others.
    Sizes,
    /// A cluster with the default settings loses leaders, on disks and links that stay slow.
    Slow,
    /// Logs are so short that a member that was away needs a snapshot, and links break during its
    /// transfer.
    Snapshots,
    /// Candidates of `/v1/lead` join a run of another lean, which the seed selects.
    Steps,
    /// Each host runs work under a lock, while supervisors, guards and daemons fail.
    Supervisors,
}

impl Lean {
    /// A new lean goes last, so that few seeds change their default lean.
    pub const ALL: [Self; 16] = [
        Self::Damage,
        Self::Elections,
        Self::Failover,
        Self::Leases,
        Self::Lives,
        Self::Members,
        Self::Nothing,
        Self::Restarts,
        Self::Sizes,
        Self::Snapshots,
        Self::Supervisors,
        Self::Steps,
        Self::Services,
        Self::Slow,
        Self::Rollbacks,
        Self::Forming,
    ];

    /// The runs that candidates join. `Failover` stands for a cluster without faults.
    pub const WITH_STEPS: [Self; 8] = [
        Self::Nothing,
        Self::Failover,
        Self::Leases,
        Self::Damage,
        Self::Members,
        Self::Restarts,
        Self::Snapshots,
        Self::Lives,
    ];

    /// Returns the default lean of a seed. A fifth of the seeds lean towards nothing, one in
    /// ten towards lives, and one in some hundreds towards sizes.
    pub fn of(seed: u64) -> Self {
        let mut rng = Rng::new(!seed);
        let drawn = rng.below(20) as usize;
        match Self::ALL.get(drawn).copied().unwrap_or_default() {
            Self::Sizes if !rng.chance(1, 25) => Self::Lives,
            drawn => drawn,
        }
    }

    /// Returns the name that commands use.
    pub fn name(self) -> &'static str {
        match self {
            Self::Damage => "damage",
            Self::Elections => "elections",
            Self::Failover => "failover",
            Self::Forming => "forming",
            Self::Leases => "leases",
            Self::Lives => "lives",
            Self::Members => "members",
            Self::Nothing => "nothing",
            Self::Restarts => "restarts",
            Self::Rollbacks => "rollbacks",
            Self::Services => "services",
            Self::Sizes => "sizes",
            Self::Slow => "slow",
            Self::Snapshots => "snapshots",
            Self::Steps => "steps",
            Self::Supervisors => "supervisors",
        }
    }
}

/// Describes a run: its seed, and the parts that are left out to find the shortest failing run.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// The seed of all random decisions.
    pub seed: u64,
    /// The situation that the run makes more frequent.
    pub lean: Lean,
    /// True if programs lead an election in steps, and others take timed locks.
    pub has_candidates: bool,
    /// True if all volumes go back to snapshots.
    pub rolls_back: bool,
    /// If set, the run measures three voters and this number of learners, without clients and
    /// faults.
    pub learners: Option<u64>,
    /// Numbers of the faults that are left out.
    pub without_faults: BTreeSet<u64>,
    /// Numbers of the client steps that are left out.
    pub without_steps: BTreeSet<u64>,
}

impl Plan {
    /// Returns true if the run has the default settings, and no random clients and faults.
    pub fn is_quiet(&self) -> bool {
        self.learners.is_some() || matches!(self.lean, Lean::Failover | Lean::Services | Lean::Slow)
    }

    /// Replaces the leans `Rollbacks` and `Steps` by the leans that they add to.
    fn resolved(&self) -> Self {
        if self.lean == Lean::Rollbacks {
            return crate::rollbacks::plan(self);
        }
        if self.lean != Lean::Steps {
            return self.clone();
        }
        let lean = Lean::WITH_STEPS[self.seed as usize % Lean::WITH_STEPS.len()];
        Self { lean, has_candidates: true, ..self.clone() }
    }

    /// Returns the full run of a seed with its default lean.
    pub fn of(seed: u64) -> Self {
        Self::leaning(Lean::of(seed), seed)
    }

    /// Returns the full run of a seed with a given lean.
    pub fn leaning(lean: Lean, seed: u64) -> Self {
        Self { seed, lean, ..Self::default() }
    }
}

/// Counts what happened in a run. Runs in which nothing happened prove nothing.
#[derive(Clone, Debug, Default)]
pub struct Report {
    counts: BTreeMap<String, u64>,
}

impl Report {
    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Report) {
        for (name, count) in &other.counts {
            *self.counts.entry(name.clone()).or_default() += count;
        }
    }

    /// Returns a count, or 0 if nothing was counted under this name.
    pub fn get(&self, name: &str) -> u64 {
        self.counts.get(name).copied().unwrap_or(0)
    }

    /// Adds to a count.
    pub fn count(&mut self, name: &str, count: u64) {
        *self.counts.entry(name.to_owned()).or_default() += count;
    }
}

impl std::fmt::Display for Report {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for (name, count) in self.counts.iter().filter(|(name, _)| *name != "micros") {
            write!(f, "{name} {count}, ")?;
        }
        write!(f, "hours {:.2}", self.get("micros") as f64 / 3.6e9)
    }
}

const SECOND: u64 = 1_000_000;

/// Runs one plan and returns its counts. Panics if a check fails.
pub fn run(plan: &Plan, trace: Trace) -> Report {
    if plan.lean == Lean::Forming {
        return crate::forming::run(plan.seed, trace);
    }
    let plan = plan.resolved();
    let mut cluster = match plan.rolls_back {
        true => Cluster::rolled_back(&plan, &trace),
        false => Cluster::new(plan.clone(), trace),
    };
    let mut report = Report::default();
    for _ in 0..if plan.lean == Lean::Lives { cluster.rng.between(1, 3) } else { 0 } {
        let end = cluster.now + cluster.rng.between(SECOND, 3 * SECOND);
        cluster.run_until(end);
        report.add(&cluster.report());
        report.count("lives ended", 1);
        cluster = cluster.next_life();
    }
    if plan.lean == Lean::Failover && plan.has_candidates && plan.seed % 16 >= 8 {
        cluster.serve_slow_callers();
        report.count("slow callers served", 1);
    } else if plan.lean == Lean::Failover && plan.has_candidates {
        cluster.time_silent_candidates();
        report.count("silences timed", 1);
    } else if plan.lean == Lean::Failover && plan.seed % 5 == 2 {
        cluster.flood();
        report.count("floods", 1);
    } else if plan.lean == Lean::Failover && plan.seed % 5 == 4 {
        cluster.restart_as_planned();
        report.count("planned restarts", 1);
    } else if plan.lean == Lean::Failover {
        cluster.fail_over();
        report.count("failovers timed", 1);
    } else if plan.lean == Lean::Services && MAINTENANCE_SEEDS.contains(&(plan.seed % 101)) {
        cluster.maintain_service();
    } else if plan.lean == Lean::Services {
        cluster.keep_service_up();
    } else if plan.lean == Lean::Slow && plan.seed % 5 == 1 {
        cluster.elect_at_a_distance();
    } else if plan.lean == Lean::Slow {
        cluster.elect_slowly();
    } else if plan.lean == Lean::Damage {
        cluster.outlast_damage();
        report.count("damages outlasted", 1);
    } else {
        live_to_the_end(&mut cluster);
    }
    report.add(&cluster.report());
    report.count("micros", cluster.now);
    report
}

fn live_to_the_end(cluster: &mut Cluster) {
    cluster.begin_takeovers();
    let is_slow = cluster.operator.active || cluster.plan.lean == Lean::Supervisors;
    let longer = if is_slow { 3 * SECOND } else { 0 };
    // The lease of a candidate lasts at least three seconds, and several should expire.
    let longer = if cluster.plan.has_candidates { 8 * SECOND } else { longer };
    let faulty = longer + cluster.rng.between(3 * SECOND, 7 * SECOND);
    cluster.run_until(faulty.max(cluster.now + 3 * SECOND));
    cluster.end_faults();
    // Clients continue for a while and then stop. The leases and locks that they still hold must
    // expire.
    // A write that hangs is scheduled already, so it outlasts the end of the faults.
    let hangs_until = cluster.nodes.iter().map(|host| host.hangs_until).max().unwrap_or_default();
    cluster.run_until(hangs_until.max(cluster.now + 3 * SECOND));
    cluster.heal_diverged();
    if cluster.is_majority_wrong {
        return;
    }
    cluster.workload.is_stopped = true;
    cluster.begin_clients();
    cluster.settle(Cluster::is_settled);
    cluster.write_everywhere();
    cluster.settle(|cluster| cluster.is_settled() && cluster.is_led());
    cluster.check_end();
    cluster.check_members_index();
}

impl Cluster {
    fn report(&self) -> Report {
        let mut report = Report::default();
        report.count("steps", self.steps);
        report.count("acked", self.oracle.histories.acked);
        report.count("reads", self.oracle.histories.reads);
        report.count("local reads", self.workload.local_reads);
        report.count("transactions", self.workload.txns);
        report.count("takeovers", self.workload.takeovers.requested);
        report.count("unknown", self.oracle.histories.unknown);
        report.count("leaders", self.oracle.elections.count());
        report.count("holders", self.oracle.holders.holders);
        report.count("member changes", self.oracle.configs.changes);
        report.count("joint members", self.oracle.configs.joint);
        report.count("differences sent", self.operator.differences_sent);
        report.count("orders taken", self.operator.accepted);
        report.count("orders refused", self.operator.refused);
        report.count("hosts wiped", self.operator.wiped);
        report.count("snapshots installed", self.oracle.installs);
        report.count("adopted", self.workload.adopted);
        report.count("diverged", self.operator.diverged);
        let format = self.oracle.truth.machine().format();
        report
            .count("formats raised", u64::from(format == FORMAT && self.upgrade != Upgrade::DONE));
        report.count("backups restored", self.oracle.store.restored);
        if let Some(rollback) = &self.oracle.rollback {
            report.count("holders after rollbacks", rollback.new_holders);
        }
        report.count("waiters requeued", self.workload.requeued);
        report.count("majority wrong", u64::from(self.is_majority_wrong));
        let watchers = &self.workload.watchers;
        report.count("watched", watchers.iter().map(|(w, _)| w.delivered).sum());
        report.count("watches refused", watchers.iter().map(|(w, _)| w.refused).sum());
        report.count("step leaders", self.oracle.steps.leaders);
        for (name, count) in self.supervisors.counts.iter().chain(&self.candidates.counts) {
            report.count(name, *count);
        }
        for (kind, count) in &self.faults.counts {
            report.count("faults", *count);
            report.count(&format!("{kind:?}"), *count);
        }
        report
    }

    /// Writes a fresh value through each member.
    fn write_everywhere(&mut self) {
        for node in self.members() {
            self.put_fresh(node, "kend");
        }
    }

    /// Writes a key through a node, with a value that no other operation writes.
    pub(crate) fn put_fresh(&mut self, node: usize, key: &'static str) {
        self.workload.last_number += 1;
        let op = self.workload.last_number;
        let (key, value) = (bytes::Bytes::from(key), bytes::Bytes::from(format!("v{op}")));
        let asked = Requested::Put(key.clone(), value.clone(), Condition::None);
        let operation = Operation::Put { key, value, lease: None, condition: Condition::None };
        self.submit(0, node, (op, asked, Purpose::Write(None)), operation, None);
    }

    /// Returns the positions of the committed members.
    fn members(&self) -> Vec<usize> {
        let members = self.oracle.configs.newest().members().keys();
        let place = |id: &NodeId| self.nodes.iter().position(|host| host.id == *id);
        members.map(|id| place(id).expect("wiped members are replaced")).collect()
    }

    /// Runs until `is_done`, for at most 30 seconds.
    fn settle(&mut self, is_done: fn(&Self) -> bool) {
        let end = self.now + 30 * SECOND;
        while self.now < end && !is_done(self) {
            self.run_until(self.now + SECOND / 2);
        }
    }

    /// Returns true if nothing is pending any more. More time would then only bring heartbeats.
    fn is_settled(&self) -> bool {
        let newest = self.oracle.configs.newest();
        let machine = self.oracle.truth.machine();
        let kinds = [QueueKind::Barrier, QueueKind::Election, QueueKind::Lock];
        let is_done = |host: &Node| {
            let Some(process) = &host.process else { return false };
            let status = process.replica.status();
            let is_level = status.applied == self.oracle.committed.last();
            status.ready && is_level && status.pending == 0 && process.waiting.is_empty()
        };
        let members = self.nodes.iter().filter(|host| newest.contains(host.id));
        // A wiped host stays a member under its earlier incarnation until it is replaced.
        let are_there = members.clone().count() == newest.members().len();
        self.operator.waiting.is_empty()
            && self.workload.pending.is_empty()
            && !newest.is_joint()
            && newest.goal().is_none()
            && machine.leases().all(|lease| lease.bind == Bind::Node)
            && kinds.into_iter().all(|kind| machine.queues(kind).next().is_none())
            && are_there
            && members.into_iter().all(is_done)
    }

    /// Returns true if no change of the leader is under way. A witness starts one without any
    /// fault, when the last lease has ended.
    fn is_led(&self) -> bool {
        let Some(leader) = self.leader().map(|at| self.nodes[at].id) else { return false };
        let processes = self.members().into_iter().filter_map(|at| self.nodes[at].process.as_ref());
        processes.map(|process| process.replica.status()).all(|status| {
            status.leader == Some(leader) && status.last_index == self.oracle.committed.last()
        })
    }

    /// Checks that the members can be changed through every node.
    fn check_members_index(&self) {
        let processes = self.members().into_iter().filter_map(|at| self.nodes[at].process.as_ref());
        let indexes: BTreeSet<_> = processes.map(|it| it.replica.members_index()).collect();
        let agree = indexes.len() == 1;
        crate::ensure!(agree, "members_index", "the same members have the indexes {indexes:?}");
    }

    fn check_end(&mut self) {
        let leader = self.leader();
        let last = self.oracle.committed.last();
        let newest = self.oracle.configs.newest();
        crate::ensure!(
            !newest.is_joint() && newest.goal().is_none() && self.operator.waiting.is_empty(),
            "converges",
            "the members are still {newest:?}, orders without a reply: {:?}",
            self.operator.waiting
        );
        let members = self.members();
        for host in members.iter().map(|&member| &self.nodes[member]) {
            let process = host.process.as_ref().expect("all hosts run");
            let status = process.replica.status();
            crate::ensure!(
                status.leader.is_some() && status.leader == leader.map(|at| self.nodes[at].id),
                "converges",
                "n{} follows {:?} in term {}",
                host.id,
                status.leader,
                status.term
            );
            crate::ensure!(
                status.applied == last && status.last_index == last,
                "converges",
                "n{} has applied {} of {last}, its log ends at {}",
                host.id,
                status.applied,
                status.last_index
            );
            crate::ensure!(
                status.pending == 0 && process.waiting.is_empty(),
                "every_request_answered",
                "n{} has {} pending requests, and owes answers to {:?}",
                host.id,
                status.pending,
                process.waiting
            );
            crate::ensure!(status.ready, "converges", "n{} is not ready", host.id);
            let leads = process.replica.raft().role() == Role::Leader;
            crate::ensure!(
                leads == (status.leader == Some(host.id)),
                "converges",
                "n{}: its role and the leader that it reports do not agree",
                host.id
            );
        }
        let end = self.oracle.truth.value_at(b"kend", quorumd_base::Revision(u64::MAX));
        crate::ensure!(end.0.is_some(), "converges", "no fresh write was committed");
        let machine = self.oracle.truth.machine();
        let kept = machine.leases().find(|lease| lease.bind != Bind::Node);
        crate::ensure!(kept.is_none(), "lease_bounded", "{kept:?} has not expired");
        let kinds = [QueueKind::Barrier, QueueKind::Election, QueueKind::Lock];
        let left = kinds.into_iter().find_map(|kind| machine.queues(kind).next());
        crate::ensure!(left.is_none(), "lease_bounded", "{left:?} is not empty");
        self.oracle.histories.check_end(&self.oracle.truth);
        for (watcher, place) in &mut self.workload.watchers {
            if place.take_if(|place| !members.contains(place)).is_some() {
                watcher.disconnected();
            }
            let place = place.unwrap_or(members[0]);
            let host = &self.nodes[place];
            let process = host.process.as_ref().expect("all hosts run");
            // A watcher may find that it was too slow, and begin again.
            for _ in 0..3 {
                watcher.read(&read(&process.view), &self.oracle.truth, 10_000);
            }
            watcher.check_end(&self.oracle.truth);
        }
    }
}
