//! Tests what the owner of a lease lets a sidecar end, through a member that has granted nothing.

use quorumd_base::{Instant, NodeId, Span, Token, WallMillis};
use quorumd_testkit::caught_by;

use crate::replica::tests::cluster::{Cluster, timed_lock};
use crate::replica::{
    AgentStep, GivenUp, Moment, Step, StepAction, StepCaller, StepRequest, Survey, TimedAction,
    TimedGrants, TimedRequest, with_tombstone,
};
use crate::state::{
    Candidacy, EpochStart, Holder, IdempotencyKey, Operation, Outcome, Owner, OwnerEnd, Sidecar,
    StateMachine, check,
};

const AGENT: NodeId = NodeId(77);
const GRANTING: NodeId = NodeId(1);
const ENDING: NodeId = NodeId(2);
const UID: u32 = 7;
const TIMEOUT: Span = Span::from_secs(5);
const LENGTH: Span = Span::from_secs(60);

struct Scene {
    cluster: Cluster,
    /// What the next request names.
    owner: Option<Owner>,
    key: Option<IdempotencyKey>,
}

fn owner(kernel: u64, number: u64, process: Option<&str>) -> Option<Owner> {
    let (sidecar, process) = (Sidecar { kernel, start: 1 }, process.map(str::to_owned));
    Some(Owner { sidecar, number: Some(number), process, deadline: None })
}

impl Scene {
    fn new() -> Self {
        let mut cluster = Cluster::with_leader().0;
        cluster.agent = Some(AGENT);
        Self { cluster, owner: owner(1, 1, Some("a")), key: None }
    }

    /// NTP slows the caller's clock by a tenth.
    fn now(&self) -> Moment {
        let instant = self.cluster.now;
        Moment { instant, slewed: Instant::from_micros(instant.as_micros() * 9 / 10) }
    }

    fn read<T>(&self, read: impl FnOnce(&StateMachine) -> T) -> T {
        read(&self.cluster.replicas[&ENDING].view().machine)
    }

    fn is_held(&self) -> bool {
        self.read(|machine| machine.leases().any(|lease| lease.node == AGENT))
    }

    fn submit(&mut self, node: NodeId, write: Operation, key: Option<IdempotencyKey>) -> Outcome {
        let ticket = self.cluster.submit_as(node, write, key, TIMEOUT);
        self.cluster.advance(Span::from_millis(200));
        self.read(check);
        self.cluster.answer(node, ticket).unwrap().clone().unwrap()
    }

    fn lock(&mut self, extended: Option<Token>) -> Option<Token> {
        let mut acquire = timed_lock("l");
        if let Holder::New(lease) = &mut acquire.holder {
            lease.uid = UID;
        }
        let mut request =
            TimedRequest::new(acquire, self.key.clone(), LENGTH, Span::ZERO, self.now());
        request.agent = self.cluster.agent;
        request.owner =
            self.owner.clone().map(|it| Owner { deadline: Some(self.now().into()), ..it });
        if let Some(token) = extended {
            request = request.extending(token);
        }

        let mut grants = TimedGrants::new(GRANTING, self.cluster.replicas[&GRANTING].status().boot);
        for _ in 0..3 {
            let action =
                grants.decide(&mut request, &self.cluster.replicas[&GRANTING].view(), self.now());
            match action {
                TimedAction::Grant(token, _) => return Some(token),
                TimedAction::Submit(write, key) => {
                    request.applied(&self.submit(GRANTING, write, key))
                }
                _ => return None,
            }
        }
        panic!("the request makes no progress");
    }

    fn candidacy(&self) -> Candidacy {
        let (name, identity, info, value) = ("e".into(), "c".into(), String::new(), "".into());
        let (ttl, owner) = (Step::of(LENGTH).ttl(), self.owner.clone().map(Box::new));
        Candidacy { name, identity, ttl, pid: None, uid: UID, info, value, owner, bounds: None }
    }

    fn step(&mut self, _: Option<Token>) -> Option<Token> {
        let (candidacy, arrived) = (self.candidacy(), self.cluster.now);
        let (step, caller) = (Step::of(LENGTH), StepCaller::default());
        let mut request = StepRequest { candidacy, step, arrived, value: None, caller };
        for _ in 0..4 {
            let order = AgentStep { agent: AGENT, shorten: None };
            let action =
                order.decide(&mut request, &self.cluster.replicas[&GRANTING].view(), arrived);
            match action {
                StepAction::Grant(token) => return Some(token),
                StepAction::Submit(write) => _ = self.submit(GRANTING, write, None),
                StepAction::Renew(lease) => _ = self.cluster.keepalive(GRANTING, lease, TIMEOUT),
                _ => return None,
            }
            self.cluster.settle();
        }
        panic!("the request makes no progress");
    }

    /// Returns the releases of a restarted sidecar.
    fn releases(&self, kernel: u64, exited: Option<&str>) -> Vec<Operation> {
        let (sidecar, exited) = (Sidecar { kernel, start: 2 }, exited.map(str::to_owned));
        self.read(|it| {
            Survey { sidecar, now: self.now().into(), exited, candidate: None }.releases(AGENT, it)
        })
    }

    fn survey(&mut self, kernel: u64, exited: Option<&str>) {
        for release in self.releases(kernel, exited) {
            self.submit(ENDING, release, None);
        }
    }

    fn give_up(&mut self, number: u64, reason: OwnerEnd) {
        let report = GivenUp { number, reason, has_unanswered: true };
        let tombstone = || Some(IdempotencyKey::tombstone(UID, AGENT, number));
        let next = |it: &StateMachine| with_tombstone(report.release(AGENT, it), tombstone(), it);
        let (write, key) = self.read(next).unwrap();
        self.submit(ENDING, write, key);
        assert_eq!(self.read(next), None, "one write is enough");
    }
}

#[test]
fn after_a_restart_an_exit_ends_only_what_no_other_process_has_used() {
    let same = owner(1, 2, Some("a"));
    for grant in [Scene::lock, Scene::step] {
        for second in
            [&same, &owner(1, 1, Some("b")), &owner(1, 1, None), &owner(2, 1, Some("a")), &None]
        {
            let mut scene = Scene::new();
            let token = grant(&mut scene, None);
            for owner in [second, &same] {
                scene.owner.clone_from(owner);
                assert_eq!(grant(&mut scene, token), token);
            }

            scene.survey(2, Some("a"));
            scene.survey(1, Some("b"));
            assert!(scene.is_held());
            scene.survey(1, Some("a"));
            assert_eq!(scene.is_held(), *second != same, "{second:?}");
        }
    }
}

caught_by!(OwnerOfLastClaim, after_a_restart_an_exit_ends_only_what_no_other_process_has_used());

#[test]
fn a_late_end_spares_the_grant_of_another_process() {
    for grant in [Scene::lock, Scene::step] {
        let mut scene = Scene::new();
        let token = grant(&mut scene, None);
        let late = scene.releases(1, Some("a")).remove(0);
        scene.owner = owner(1, 1, Some("b"));
        assert_eq!(grant(&mut scene, token), token);
        scene.submit(ENDING, late, None);
        assert!(scene.is_held());
    }
}

caught_by!(OwnerEndIgnoresClaim, a_late_end_spares_the_grant_of_another_process());
caught_by!(OwnerNotChecked, a_late_end_spares_the_grant_of_another_process());

#[test]
fn after_a_restart_a_lock_ends_on_time_on_the_slower_clock() {
    let mut scene = Scene::new();
    let token = scene.lock(None);
    scene.cluster.advance(TIMEOUT);
    let sent = scene.now();
    scene.lock(token).unwrap();
    while scene.is_held() {
        scene.cluster.advance(Span::from_millis(100));
        scene.survey(1, None);
    }
    let lasted = scene.now().since(sent);
    assert!((60_500..62_000).contains(&lasted.as_millis()), "{lasted:?}");
}

caught_by!(OwnerIgnoresSlew, after_a_restart_a_lock_ends_on_time_on_the_slower_clock());

#[test]
fn a_request_that_arrives_after_its_end_leaves_nothing() {
    let mut scene = Scene::new();
    scene.give_up(1, OwnerEnd::Unused);
    assert_eq!((scene.lock(None), scene.step(None)), (None, None));

    // A member that lacks the tombstone still submits its write.
    scene.submit(GRANTING, Operation::Lead(scene.candidacy()), None);
    assert!(!scene.is_held());
}

caught_by!(OwnerReturnsLate, a_request_that_arrives_after_its_end_leaves_nothing());

#[test]
fn a_retry_outlasts_the_end_of_its_first_attempt_or_follows_it() {
    for reason in [None, Some(OwnerEnd::Unused), Some(OwnerEnd::Exited)] {
        let mut scene = Scene { key: Some(IdempotencyKey::new(UID, "k")), ..Scene::new() };
        let first = scene.lock(None);
        if let Some(reason) = reason {
            scene.give_up(1, reason);
        }
        scene.owner = owner(1, 2, Some("a"));
        let retry = scene.lock(None);

        match reason {
            None => {
                scene.give_up(1, OwnerEnd::Unused);
                assert!(retry == first && scene.is_held());
            }
            Some(OwnerEnd::Unused) => assert!(retry > first),
            Some(_) => assert_eq!(retry, None),
        }
    }
}

#[test]
fn an_extension_through_another_host_outlasts_the_owner() {
    let mut scene = Scene::new();
    let token = scene.lock(None);
    scene.cluster.agent = Some(NodeId(78));
    scene.lock(token).unwrap();
    scene.give_up(1, OwnerEnd::Exited);
    scene.survey(1, Some("a"));
    assert!(scene.is_held());
}

#[test]
fn a_renewed_token_keeps_its_owner() {
    let mut scene = Scene::new();
    let token = scene.step(None);
    let start = EpochStart::draw(WallMillis(0), 1);
    scene.cluster.agent = None;
    scene.submit(GRANTING, Operation::Jump { start, has_lost_writes: false }, None);
    scene.cluster.agent = Some(AGENT);
    assert!(scene.step(None) > token);
    scene.survey(1, Some("a"));
    assert!(!scene.is_held());
}
