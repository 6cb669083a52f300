//! Tests the steps of candidates on three replicas, with a clock that the test advances.

use bytes::Bytes;
use quorumd_base::{LeaseId, NodeId, Span, Token, WallMillis};
use quorumd_testkit::caught_by;

use super::ends::processes::{Kinship, Objection, StepCaller};
use super::step_terms::Step;
use super::steps::{Handover, StepAction, StepRequest, Steps, Worker};
use crate::replica::Options;
use crate::replica::tests::cluster::{Cluster, lock, put};
use crate::state::{
    Candidacy, Claim, Condition, EpochStart, Holder, Operation, Outcome, Refusal, check,
};
use crate::wire::FORMAT;

const TIMEOUT: Span = Span::from_secs(5);
const PAUSED: Option<&str> = Some("it is paused");

/// A cluster, and the daemon of one of its followers.
struct Host {
    cluster: Cluster,
    node: NodeId,
    steps: Steps,
    /// What the requests name in `pid`.
    worker: Option<Worker>,
    /// What their callers are to each other process.
    kinship: Kinship,
    /// Their `ttl` in seconds.
    ttl: Option<u64>,
}

impl Host {
    fn new() -> Self {
        Self::in_format(FORMAT)
    }

    fn in_format(format: u32) -> Self {
        let mut cluster = Cluster::with(3, &Options { format, ..Options::default() });
        let leader = cluster.elect();
        cluster.advance(Span::from_secs(1));
        let node = cluster.node_other_than(leader);
        let steps = Steps::new(node, cluster.replicas[&node].status().boot);
        Self { cluster, node, steps, worker: None, kinship: Kinship::Possible, ttl: None }
    }

    fn restart(&mut self) {
        self.cluster.restart(self.node);
        self.steps = Steps::new(self.node, self.cluster.replicas[&self.node].status().boot);
    }

    fn jump(&mut self) {
        let start = EpochStart::draw(WallMillis(0), 1);
        self.submit(Operation::Jump { start, has_lost_writes: false });
    }

    fn pass(&mut self, seconds: u64) {
        self.cluster.advance(Span::from_secs(seconds));
    }

    fn submit(&mut self, operation: Operation) {
        self.cluster.submit(self.node, operation, TIMEOUT);
        self.cluster.settle();
    }

    fn decide(&mut self, who: &str, seconds: u64) -> StepAction {
        let now = self.cluster.now;
        let step = Step::of(Span::from_secs(seconds));
        let step = self.ttl.map_or(step, |ttl| step.with_ttl(Span::from_secs(ttl)).unwrap());
        let candidacy = Candidacy { ttl: step.ttl(), ..candidacy(who, seconds) };
        let caller = StepCaller::new(self.worker, self.worker.map(|it| it.0.to_string()));
        let mut request = StepRequest { candidacy, step, arrived: now, value: None, caller };
        loop {
            match self.steps.decide(&mut request, &self.cluster.replicas[&self.node].view(), now) {
                StepAction::Object(Objection::LookUp(it)) => request.caller.learn(it, self.kinship),
                action => return action,
            }
        }
    }

    /// Serves a request, and returns the token if the step is granted.
    fn request(&mut self, who: &str, seconds: u64) -> Option<Token> {
        for _ in 0..4 {
            match self.decide(who, seconds) {
                StepAction::Grant(token) => return Some(token),
                StepAction::Object(_) => return None,
                StepAction::Refuse(..) | StepAction::Outdated(_) | StepAction::Left => return None,
                StepAction::Submit(operation) => self.submit(operation),
                StepAction::Renew(lease) => {
                    self.cluster.keepalive(self.node, lease, TIMEOUT);
                    self.cluster.settle();
                }
            }
        }
        panic!("the request makes no progress");
    }

    fn hand_over(&mut self, who: &str, obstacle: Option<&str>) -> Handover {
        let view = self.cluster.replicas[&self.node].view();
        let candidate = view.machine.candidate(self.node, &candidacy(who, 1).queue(), who).unwrap();
        self.steps.hand_over(&candidate, obstacle, &view.machine, self.cluster.now)
    }

    fn queue_length(&self) -> usize {
        self.cluster.replicas[&self.node].view().machine.candidates(self.node).count()
    }

    fn lease(&self, who: &str) -> LeaseId {
        let view = self.cluster.replicas[&self.node].view();
        view.machine.candidate(self.node, &candidacy(who, 1).queue(), who).unwrap().lease.id
    }

    fn lease_ttl(&self, who: &str) -> Span {
        let view = self.cluster.replicas[&self.node].view();
        view.machine.candidate(self.node, &candidacy(who, 1).queue(), who).unwrap().lease.ttl
    }

    fn applied(&self) -> u64 {
        self.cluster.replicas[&self.node].view().machine.applied_index().get()
    }
}

fn candidacy(who: &str, seconds: u64) -> Candidacy {
    Candidacy {
        name: "billing".into(),
        identity: who.to_owned(),
        ttl: Step::of(Span::from_secs(seconds)).ttl(),
        pid: None,
        uid: 7,
        info: String::new(),
        value: Bytes::new(),
        owner: None,
        bounds: None,
    }
}

#[test]
fn only_a_first_or_longer_step_writes() {
    let mut host = Host::new();
    let start = host.applied();
    let token = host.request("a", 5).unwrap();
    for _ in 0..10 {
        host.pass(5);
        assert_eq!((host.request("a", 5), host.request("b", 5)), (Some(token), None));
    }
    assert_eq!(host.applied(), start + 2);

    for seconds in [60, 60, 1] {
        host.pass(1);
        assert_eq!(host.request("a", seconds), Some(token));
    }
    assert_eq!(host.applied(), start + 3);
}

caught_by!(StepWithoutRenewal, only_a_first_or_longer_step_writes());

#[test]
fn a_silent_waiter_leaves_early_and_a_silent_leader_after_its_longest_step() {
    let mut host = Host::new();
    host.request("a", 100).unwrap();
    assert_eq!(host.request("b", 3_600), None);
    host.submit(Operation::Lead(candidacy("a", 1)));
    assert_eq!(host.queue_length(), 2, "a repeated write finds the same entry");

    for (seconds, length) in [(11, 1), (111, 1), (2, 0)] {
        host.pass(seconds);
        assert_eq!(host.queue_length(), length);
    }
}

caught_by!(
    ShortStepShortensLease,
    a_silent_waiter_leaves_early_and_a_silent_leader_after_its_longest_step()
);

#[test]
fn a_handover_waits_for_the_longest_step_on_a_slow_clock() {
    let mut host = Host::new();
    host.request("a", 90).unwrap();
    host.request("a", 1).unwrap();

    host.pass(99);
    assert!(matches!(host.hand_over("a", PAUSED), Handover::At(_)));
    host.pass(3);
    assert_eq!(host.hand_over("a", None), Handover::Stay);
    assert!(matches!(host.hand_over("a", PAUSED), Handover::Now(_)));
}

caught_by!(ShortStepEndsLongStep, a_handover_waits_for_the_longest_step_on_a_slow_clock());
caught_by!(StepIgnoresSlowClock, a_handover_waits_for_the_longest_step_on_a_slow_clock());

#[test]
fn a_late_release_does_not_end_a_new_step() {
    let mut host = Host::new();
    host.request("a", 1).unwrap();
    host.pass(2);
    let Handover::Now(release) = host.hand_over("a", PAUSED) else { panic!("the step is over") };

    host.request("a", 1).unwrap();
    host.submit(release);
    assert_eq!(host.request("b", 1), None);
}

caught_by!(StepGrantedDuringRelease, a_late_release_does_not_end_a_new_step());

#[test]
fn a_restarted_daemon_keeps_the_leader_and_assumes_a_full_step() {
    let mut host = Host::new();
    let token = host.request("a", 60);
    host.restart();
    assert!(matches!(host.decide("a", 1), StepAction::Submit(_)), "this voids older releases");
    host.pass(1);
    assert_eq!(host.request("a", 1), token);

    host.pass(60);
    assert!(matches!(host.hand_over("a", PAUSED), Handover::At(_)));
}

caught_by!(RestartForgetsStep, a_restarted_daemon_keeps_the_leader_and_assumes_a_full_step());
caught_by!(StepBeforeFirstWrite, a_restarted_daemon_keeps_the_leader_and_assumes_a_full_step());

#[test]
fn a_restarted_daemon_assumes_a_step_that_fills_the_lease() {
    let mut host = Host::new();
    host.ttl = Some(6);
    host.request("a", 5).unwrap();
    host.restart();
    host.pass(1);
    host.submit(put("started", ""));
    assert_eq!(host.hand_over("a", None), Handover::Stay);

    host.cluster.advance(Span::from_millis(3_500));
    assert!(matches!(host.hand_over("a", PAUSED), Handover::At(_)));
}

caught_by!(RestartAssumesSpareTime, a_restarted_daemon_assumes_a_step_that_fills_the_lease());

#[test]
fn a_restarted_daemon_keeps_a_long_lease_only_for_the_longest_step() {
    for (longest, ttl) in [(1, 2), (20, 30)] {
        let mut host = Host::new();
        host.ttl = Some(30);
        for seconds in [1, longest, 1] {
            host.request("a", seconds).unwrap();
        }
        host.restart();
        host.pass(1);
        host.ttl = Some(2);
        host.request("a", 1).unwrap();
        assert_eq!(host.lease_ttl("a"), Span::from_secs(ttl));
    }
}

#[test]
fn a_step_keeps_other_processes_from_its_id_through_restarts() {
    for restarts in [false, true] {
        let mut host = Host::new();
        // The child's step ends first, and a step without `pid` does not end that of the parent.
        for (worker, seconds) in [(Some(Worker(1)), 20), (Some(Worker(2)), 1), (None, 1)] {
            host.worker = worker;
            host.request("a", seconds).unwrap();
        }
        if restarts {
            host.restart();
        }
        host.pass(2);

        host.kinship = Kinship::Stranger;
        for worker in [None, Some(Worker(3))] {
            host.worker = worker;
            assert_eq!(host.request("a", 1), None);
        }
        host.kinship = Kinship::Survivor;
        host.request("a", 1).unwrap();

        (host.worker, host.kinship) = (Some(Worker(4)), Kinship::Stranger);
        assert_eq!(host.decide("a", 1), StepAction::Object(Objection::InUseBy("3".to_owned())));
        host.pass(2);
        host.request("a", 1).unwrap();
    }
}

caught_by!(RestartForgetsProcess, a_step_keeps_other_processes_from_its_id_through_restarts());

#[test]
fn a_leader_gets_its_chosen_ttl_and_a_waiter_at_least_three_seconds() {
    let mut host = Host::new();
    host.ttl = Some(2);
    let start = host.applied();
    host.request("a", 1).unwrap();
    assert_eq!(host.request("b", 1), None);
    assert_eq!(["a", "b"].map(|who| host.lease_ttl(who)), [2, 3].map(Span::from_secs));

    host.pass(1);
    assert!(host.request("a", 1).is_some() && host.request("b", 1).is_none());
    assert_eq!(host.applied(), start + 2);

    host.cluster.advance(Span::from_millis(2_100));
    host.request("b", 1).unwrap();
    assert_eq!(host.lease_ttl("b"), Span::from_secs(2));
}

#[test]
fn a_shorter_ttl_waits_for_the_earlier_steps() {
    let mut host = Host::new();
    host.ttl = Some(3_600);
    host.request("a", 5).unwrap();
    host.ttl = Some(3);
    for seconds in [3_600, 3_600, 3] {
        host.pass(1);
        host.request("a", 1).unwrap();
        assert_eq!(host.lease_ttl("a"), Span::from_secs(seconds));
    }
}

#[test]
fn an_announced_restart_at_the_end_of_a_step_keeps_the_entry() {
    let mut host = Host::new();
    let token = host.request("a", 10);
    host.pass(10);
    host.submit(host.cluster.announcement(host.node).unwrap());

    host.pass(8);
    host.restart();
    host.pass(1);
    assert_eq!(host.request("a", 10), token);
}

#[test]
fn a_loop_of_restarts_keeps_only_the_candidates_that_call() {
    let mut host = Host::new();
    assert!(host.request("dead", 1).is_some());
    for _ in 0..3 {
        host.request("alive", 1);
        host.submit(host.cluster.announcement(host.node).unwrap());
        host.pass(3);
        host.restart();
        host.pass(1);
        assert_eq!(host.cluster.announcement(host.node), None, "nobody has called this boot");
    }
    assert!(host.request("alive", 1).is_some());
}

#[test]
fn a_node_that_never_sees_its_entry_does_not_block_the_election() {
    let mut host = Host::new();
    let StepAction::Submit(join) = host.decide("a", 3_600) else { panic!("it must join") };
    for _ in 0..12 {
        host.submit(join.clone());
        host.request("b", 5);
        host.pass(1);
    }
    assert!(host.request("b", 5).is_some());
}

#[test]
fn a_delete_does_not_end_a_step_that_was_requested_later() {
    let mut host = Host::new();
    let arrived = host.cluster.now;
    host.pass(1);
    host.request("a", 5).unwrap();

    let view = host.cluster.replicas[&host.node].view();
    let candidate = view.machine.candidates(host.node).next().unwrap();
    assert_eq!(host.steps.leave(&candidate, arrived), None);
    assert!(host.steps.leave(&candidate, host.cluster.now).is_some());
}

/// An agent shortens a lease through the member that it uses at that time.
#[test]
fn a_lease_that_another_member_shortens_loses_its_long_deadline() {
    let mut host = Host::new();
    let token = host.request("a", 60).unwrap();
    let (lease, ttl) = (host.lease("a"), Span::from_secs(2));
    assert!(host.cluster.lease_deadline(host.node, lease).unwrap().valid_for > ttl);

    let generation =
        host.cluster.replicas[&host.node].view().machine.lease(lease).unwrap().generation;
    let queue = candidacy("a", 1).queue();
    let claim = Claim { queue, token, generation, ttl, owner: None, bounds: None };
    let other = host.cluster.node_other_than(host.node);
    host.cluster.submit(other, Operation::Claim(claim), TIMEOUT);
    host.pass(1);

    assert_eq!(host.lease_ttl("a"), ttl);
    assert_eq!(host.cluster.lease_deadline(host.node, lease), None);
    assert!(host.cluster.lease_deadline(other, lease).unwrap().valid_for < ttl);
}

#[test]
fn a_long_lease_without_a_granted_step_is_released() {
    let mut host = Host::new();
    host.submit(Operation::Lead(candidacy("a", 3_600)));
    assert_eq!(host.hand_over("a", None), Handover::Stay);
    host.pass(10);
    assert!(matches!(host.hand_over("a", None), Handover::Now(_)));
}

#[test]
fn the_next_caller_leads_unless_another_kind_of_waiter_is_ahead() {
    let mut host = Host::new();
    let first = host.request("a", 1).unwrap();
    for frozen in ["b", "c", "d"] {
        assert_eq!(host.request(frozen, 60), None);
    }
    host.pass(5);
    assert!(host.request("e", 1) > Some(first));
    assert_eq!(host.request("b", 60), None);
    let queue = candidacy("a", 1).queue();
    assert_eq!(host.cluster.replicas[&host.node].view().machine.past_holds(&queue).count(), 1);

    let Operation::Acquire(mut campaign) = lock("l", TIMEOUT) else { unreachable!() };
    campaign.queue = queue;
    host.submit(Operation::Acquire(campaign));
    host.pass(5);
    assert_eq!(host.request("f", 1), None);
}

caught_by!(SilentWaiterKeepsTurn, the_next_caller_leads_unless_another_kind_of_waiter_is_ahead());

#[test]
fn a_long_step_that_has_ended_delays_no_failover() {
    for last_request in [20, 40] {
        let mut host = Host::new();
        host.request("a", 30).unwrap();
        for _ in 0..last_request {
            host.pass(1);
            host.request("a", 1).unwrap();
        }

        if last_request == 20 {
            host.pass(18);
            assert_eq!(host.hand_over("a", None), Handover::Stay);
            host.pass(2);
            assert!(matches!(host.hand_over("a", None), Handover::Now(_)));
        } else {
            host.pass(5);
            assert_eq!(host.queue_length(), 0, "the lease expires without its daemon");
        }
    }
}

#[test]
fn a_late_claim_does_not_shorten_a_new_step() {
    let mut host = Host::new();
    host.request("a", 20).unwrap();
    host.pass(25);
    let StepAction::Submit(shorten) = host.decide("a", 1) else { panic!("the step is over") };

    host.request("a", 20).unwrap();
    host.submit(shorten);
    host.pass(19);
    assert_eq!(host.request("b", 1), None);
}

caught_by!(StepGrantedWhileShortening, a_late_claim_does_not_shorten_a_new_step());

#[test]
fn after_a_restore_the_leader_gets_a_new_token_when_its_step_has_ended() {
    let mut host = Host::new();
    host.request("a", 5).unwrap();
    let EpochStart { epoch, revision } = EpochStart::draw(WallMillis(1_800_000_000_000), 1);
    host.submit(Operation::BeginRestoreAt { id: 1, revision });
    host.submit(Operation::FinishRestore { id: 1, keys: 0, epoch: Some(epoch) });

    host.pass(4);
    assert_eq!((host.request("a", 5), host.request("b", 5)), (None, None));
    host.pass(2);
    assert!(host.request("a", 5) > Some(Token(revision.get())));
}

caught_by!(
    OutdatedTokenGranted,
    after_a_restore_the_leader_gets_a_new_token_when_its_step_has_ended()
);

#[test]
fn after_each_jump_the_leader_gets_a_new_token_and_keeps_its_longest_step() {
    let mut host = Host::new();
    let mut token = host.request("a", 100);
    for _ in 0..2 {
        assert_eq!(host.request("b", 1), None);
        host.jump();
        assert_eq!(host.request("b", 1), None);

        let renewed = host.request("a", 1);
        assert!(renewed > token);
        token = renewed;
        check(&host.cluster.replicas[&host.node].view().machine);
    }

    host.pass(99);
    assert!(matches!(host.hand_over("a", PAUSED), Handover::At(_)));
    assert_eq!(host.request("b", 1), None);
    host.pass(30);
    assert!(host.request("b", 1) > token);
}

#[test]
fn a_jump_between_two_steps_keeps_the_leader() {
    let mut host = Host::new();
    let token = host.request("a", 1);
    host.pass(2);
    host.jump();
    assert_eq!(host.hand_over("a", None), Handover::Stay);
    assert!(host.request("a", 1) > token);
}

#[test]
fn a_candidate_leaves_although_its_new_token_overtakes_the_release() {
    let mut host = Host::new();
    host.request("a", 100).unwrap();
    host.jump();
    let StepAction::Submit(renewal) = host.decide("a", 100) else { panic!("no renewal") };
    let release = {
        let view = host.cluster.replicas[&host.node].view();
        let candidate = view.machine.candidates(host.node).next().unwrap();
        host.steps.leave(&candidate, host.cluster.now).unwrap()
    };
    host.submit(renewal);
    host.submit(release);

    let Handover::Now(release) = host.hand_over("a", None) else { panic!("it stays") };
    host.submit(release);
    assert_eq!(host.queue_length(), 0);
}

#[test]
fn a_restore_that_began_in_format_1_outdates_the_token_too() {
    let mut host = Host::new();
    host.submit(Operation::BeginRestore { id: 1 });
    let before = host.request("a", 5).unwrap();
    host.submit(Operation::FinishRestore { id: 1, keys: 0, epoch: None });

    host.pass(4);
    assert_eq!(host.request("a", 5), None);
    host.pass(2);
    assert!(host.request("a", 5) > Some(before));
}

#[test]
fn a_refused_longer_step_delays_no_failover() {
    let mut host = Host::new();
    host.request("a", 1).unwrap();
    host.pass(4);
    assert_eq!(host.request("b", 5), None);
    host.pass(1);
    host.request("b", 1).unwrap();
    host.pass(5);
    assert_eq!(host.queue_length(), 0);
}

#[test]
fn a_silent_leader_leaves_before_a_lease_that_was_not_worth_shortening() {
    let mut host = Host::new();
    host.request("a", 5).unwrap();
    host.pass(6);
    host.request("a", 1).unwrap();
    host.pass(5);
    assert!(matches!(host.hand_over("a", None), Handover::Now(_)));
}

#[test]
fn a_leader_and_a_waiter_leave_when_their_process_exits() {
    let mut host = Host::new();
    host.worker = Some(Worker(1));
    assert!(host.request("a", 3_600).is_some() && host.request("b", 3_600).is_none());
    assert!(!host.steps.worker_exited(Worker(2)));
    assert_eq!(host.hand_over("a", None), Handover::Stay);

    assert!(host.steps.worker_exited(Worker(1)));
    for who in ["b", "a"] {
        let Handover::Now(release) = host.hand_over(who, None) else { panic!("{who} stays") };
        host.submit(release);
    }
    assert_eq!(host.queue_length(), 0);
}

#[test]
fn an_exit_ends_no_step_of_another_process_or_boot() {
    for (first, restarts) in [(None, false), (Some(Worker(2)), false), (Some(Worker(1)), true)] {
        let mut host = Host::new();
        host.worker = first;
        host.request("a", 10).unwrap();
        if restarts {
            host.restart();
        }
        host.pass(2);
        host.worker = Some(Worker(1));
        host.request("a", 10).unwrap();
        host.request("a", 60).unwrap();

        host.steps.worker_exited(Worker(1));
        host.pass(12);
        assert_eq!(host.hand_over("a", None), Handover::Stay);
        host.pass(4);
        assert!(matches!(host.hand_over("a", None), Handover::Now(_)));
    }
}

caught_by!(ExitEndsAllGrants, an_exit_ends_no_step_of_another_process_or_boot());

#[test]
fn during_a_move_a_candidate_skips_only_the_waiters_of_its_own_host() {
    for is_same_host in [true, false] {
        let mut host = Host::new();
        host.request("old", 1).unwrap();
        let node = if is_same_host { host.node } else { host.cluster.node_other_than(host.node) };
        host.cluster.submit(node, Operation::Lead(candidacy("silent", 60)), TIMEOUT);
        host.submit(put("_moves/billing", "{}"));
        host.pass(5);
        assert_eq!(host.request("next", 60).is_some(), is_same_host);
    }
}

#[test]
fn the_steps_of_a_dead_process_do_not_outlast_its_successor() {
    let mut host = Host::new();
    for worker in [Worker(1), Worker(2)] {
        host.worker = Some(worker);
        host.request("a", 3_600).unwrap();
        host.steps.worker_exited(worker);
    }
    host.worker = None;
    host.request("a", 8).unwrap();
    assert_eq!(host.hand_over("a", PAUSED), Handover::At(host.cluster.now + Span::from_secs(9)));
    host.pass(13);
    assert_eq!(host.queue_length(), 0);
}

/// Returns the writes that put a further lock and a key under a lease.
fn further_uses(lease: LeaseId) -> [Operation; 2] {
    let Operation::Acquire(mut acquire) = lock("x", TIMEOUT) else { unreachable!() };
    acquire.holder = Holder::Existing(lease);
    let (key, value, condition) = ("k".into(), Bytes::new(), Condition::None);
    [Operation::Acquire(acquire), Operation::Put { key, value, lease: Some(lease), condition }]
}

#[test]
fn the_lease_of_a_candidate_takes_no_further_lock_or_key() {
    let mut host = Host::new();
    host.request("a", 1).unwrap();
    for operation in further_uses(host.lease("a")) {
        let ticket = host.cluster.submit(host.node, operation, TIMEOUT);
        host.cluster.settle();
        let refused = Outcome::Refused(Refusal::LeaseOfGrant);
        assert_eq!(host.cluster.answer(host.node, ticket), Some(&Ok(refused)));
    }
}

caught_by!(GrantSharesItsLease, the_lease_of_a_candidate_takes_no_further_lock_or_key());

#[test]
fn a_shared_lease_ends_only_by_expiry() {
    for further in 0..2 {
        let mut host = Host::in_format(8);
        host.worker = Some(Worker(1));
        host.request("a", 20).unwrap();
        let (lease, ttl) = (host.lease("a"), host.lease_ttl("a"));
        host.submit(further_uses(lease)[further].clone());

        host.pass(25);
        host.request("a", 1).unwrap();
        assert_eq!(host.lease_ttl("a"), ttl, "a shorter step");
        host.pass(15);
        assert_eq!(host.hand_over("a", None), Handover::Stay, "silence");
        assert_eq!(host.hand_over("a", PAUSED), Handover::Stay, "a pause");
        host.steps.worker_exited(Worker(1));
        assert_eq!(host.hand_over("a", None), Handover::Stay, "an exit");

        host.jump();
        assert_eq!(host.hand_over("a", None), Handover::Stay, "a jump");
        host.request("a", 1);
        {
            let view = host.cluster.replicas[&host.node].view();
            let candidate = view.machine.candidates(host.node).next().unwrap();
            assert_eq!(candidate.lease.id, lease, "a request after a jump");
            assert_eq!(host.steps.leave(&candidate, host.cluster.now), None, "a DELETE");
        }

        host.pass(30);
        assert_eq!(host.queue_length(), 0);
    }
}

caught_by!(SharedLeaseEndsEarly, a_shared_lease_ends_only_by_expiry());

#[test]
fn a_release_is_not_repeated_once_the_lease_is_shared() {
    let mut host = Host::in_format(8);
    host.request("a", 1).unwrap();
    host.pass(2);
    assert!(matches!(host.hand_over("a", PAUSED), Handover::Now(_)));

    let [further, _] = further_uses(host.lease("a"));
    host.submit(further);
    assert_eq!(host.hand_over("a", PAUSED), Handover::Stay);
    assert_eq!(host.decide("a", 1), StepAction::Left);
}
