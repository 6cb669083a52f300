//! Tests timed locks on three replicas, with clocks that the test advances.

#[path = "early_claim_test.rs"]
mod early_claims;

use std::collections::BTreeMap;

use quorumd_base::{Instant, NodeId, Span, Token};
use quorumd_testkit::caught_by;

use super::GRACE;
use super::claims::OpenClaims;
use crate::replica::tests::cluster::{Cluster, timed_lock};
use crate::replica::{
    AgentGrant, Leeway, Moment, SignOfLife, TimedAction, TimedGrants, TimedRequest, Worker,
};
use crate::state::{Claim, IdempotencyKey, Operation, Outcome, Owner, Sidecar};

const TIMEOUT: Span = Span::from_secs(5);
const TICK: Span = Span::from_millis(50);
const HERE: NodeId = NodeId(1);
const THERE: NodeId = NodeId(2);
const AGENT: Sidecar = Sidecar { kernel: 1, start: 1 };

struct Scene {
    cluster: Cluster,
    /// The daemons that have not failed.
    daemons: BTreeMap<NodeId, TimedGrants>,
    /// The rate of the slewed clock on `HERE`, in tenths.
    rate: u64,
    key: Option<IdempotencyKey>,
}

/// A request with the node that serves it.
type Request = (NodeId, TimedRequest);

impl Scene {
    fn new() -> Self {
        Self::of(Cluster::with_leader().0, [HERE, THERE])
    }

    fn of(cluster: Cluster, nodes: [NodeId; 2]) -> Self {
        let daemon = |node| (node, TimedGrants::new(node, cluster.replicas[&node].status().boot));
        Self { daemons: nodes.map(daemon).into(), cluster, rate: 10, key: None }
    }

    fn now(&self, node: NodeId) -> Moment {
        let instant = self.cluster.now;
        let rate = if node == HERE { self.rate } else { 10 };
        Moment { instant, slewed: Instant::from_micros(instant.as_micros() * rate / 10) }
    }

    fn request(&self, node: NodeId, seconds: u64, wait: u64) -> Request {
        let [length, wait] = [seconds, wait].map(Span::from_secs);
        (node, TimedRequest::new(timed_lock("l"), self.key.clone(), length, wait, self.now(node)))
    }

    fn extension(&self, node: NodeId, seconds: u64, token: Token) -> Request {
        (node, self.request(node, seconds, 0).1.extending(token))
    }

    fn submit(&mut self, node: NodeId, write: Operation, key: Option<IdempotencyKey>) -> Outcome {
        let ticket = self.cluster.submit_as(node, write, key, TIMEOUT);
        self.cluster.settle();
        if self.cluster.answer(node, ticket).is_none() {
            // The leader holds the write of a waiter back.
            self.cluster.advance(Span::from_millis(10));
        }
        self.cluster.answer(node, ticket).unwrap().clone().unwrap()
    }

    fn release(&mut self, token: Token) {
        let release = Operation::Release { queue: timed_lock("l").queue, token, by: None };
        self.submit(THERE, release, None);
    }

    fn decide(&mut self, (node, request): &mut Request) -> TimedAction {
        let now = self.now(*node);
        self.daemons.get_mut(node).unwrap().decide(
            request,
            &self.cluster.replicas[node].view(),
            now,
        )
    }

    fn finish(&mut self, (node, request): Request) -> Option<Operation> {
        let now = self.now(node);
        let view = self.cluster.replicas[&node].view();
        self.daemons.get_mut(&node).unwrap().finish(request, &view, now)
    }

    /// Serves a request until it has its response or waits.
    fn serve(&mut self, request: &mut Request) -> TimedAction {
        for _ in 0..5 {
            match self.decide(request) {
                TimedAction::Submit(write, key) => {
                    request.1.applied(&self.submit(request.0, write, key))
                }
                TimedAction::ClaimEarly(claim) => _ = self.submit(request.0, claim, None),
                TimedAction::Renew(lease) => {
                    self.cluster.keepalive(request.0, lease, TIMEOUT);
                    self.cluster.settle();
                }
                other => return other,
            }
        }
        panic!("the request makes no progress");
    }

    /// Returns the token, and the caller's deadline.
    fn granted(&mut self, mut request: Request) -> (Token, Moment) {
        let action = self.serve(&mut request);
        let TimedAction::Grant(token, until) = action else { panic!("{action:?}") };
        let deadline = request.1.arrived.after(until);
        assert_eq!(self.finish(request), None);
        (token, deadline)
    }

    /// Returns a request on `HERE` whose turn has just come.
    fn after_waiting(&mut self, length: u64, seconds: u64) -> Request {
        let key = self.key.take();
        let (token, _) = self.granted(self.request(THERE, 600, 0));
        self.key = key;
        let mut waiter = self.request(HERE, length, 300);
        for _ in 0..seconds {
            assert!(matches!(self.serve(&mut waiter), TimedAction::Wait(..)));
            self.after(1);
        }
        self.release(token);
        waiter
    }

    /// Returns the length of the queue after one round of each daemon.
    fn tick(&mut self) -> usize {
        self.cluster.advance(TICK);
        for node in Vec::from_iter(self.daemons.keys().copied()) {
            let now = self.now(node);
            let daemon = self.daemons.get_mut(&node).unwrap();
            let releases = daemon.take_due(&self.cluster.replicas[&node].view(), now);
            for release in releases {
                self.submit(node, release, None);
            }
        }
        self.cluster.replicas[&HERE].view().machine.queue_length(&timed_lock("l").queue)
    }

    fn after(&mut self, seconds: u64) -> usize {
        (0..seconds * 20).fold(0, |_, _| self.tick())
    }

    /// Checks that the lock ends in the second half of the second after a caller's deadline.
    #[track_caller]
    fn ends_after(&mut self, node: NodeId, deadline: Moment) {
        while self.tick() > 0 {}
        let now = self.now(node);
        let late = now.instant.since(deadline.instant).min(now.slewed.since(deadline.slewed));
        assert!((500..1_000).contains(&late.as_millis()), "{late:?}");
    }

    /// Lets a node know only the state, as after a snapshot.
    fn forget_entries(&mut self, node: NodeId) {
        let shared = self.cluster.replicas[&node].shared_view();
        let view = &mut *shared.write().unwrap();
        view.claims = OpenClaims::default();
        view.claims.assume_unseen(&view.machine, self.cluster.now);
    }

    fn exit(&mut self, worker: Worker) {
        let now = self.now(HERE);
        self.daemons.get_mut(&HERE).unwrap().worker_exited(worker, now);
    }

    /// Lets an agent report that the time of its grants under this number is over.
    fn report(&mut self, number: Worker) {
        let now = self.now(HERE);
        self.daemons.get_mut(&HERE).unwrap().end_grants(number, false, now);
    }
}

fn by(worker: Option<Worker>, (node, mut request): Request) -> Request {
    request.worker = worker;
    (node, request)
}

fn remote((node, mut request): Request) -> Request {
    request.agent = Some(NodeId(77));
    by(Some(Worker(1)), (node, request))
}

fn key() -> Option<IdempotencyKey> {
    Some(IdempotencyKey::new(7, "k"))
}

#[test]
fn a_free_lock_costs_one_write_and_ends_on_time() {
    let mut scene = Scene::new();
    let applied = |scene: &Scene| scene.cluster.replicas[&HERE].view().machine.applied_index();
    let before = applied(&scene);
    let (_, deadline) = scene.granted(scene.request(HERE, 50, 0));
    assert_eq!(applied(&scene), before.next());
    scene.ends_after(HERE, deadline);
}

#[test]
fn a_lock_ends_on_time_after_any_wait_on_any_clock() {
    for (rate, length, waited) in [(9, 1, 50), (9, 20, 1), (10, 5, 1), (10, 1, 50), (11, 20, 20)] {
        let mut scene = Scene { rate, ..Scene::new() };
        let waiter = scene.after_waiting(length, waited);
        let (_, deadline) = scene.granted(waiter);
        scene.ends_after(HERE, deadline);
    }
}

caught_by!(TimedLockIgnoresWait, a_lock_ends_on_time_after_any_wait_on_any_clock());

#[test]
fn without_its_daemon_a_lock_has_a_margin_that_does_not_depend_on_the_wait() {
    for (length, waited) in [(5, 1), (5, 50), (20, 50)] {
        let mut scene = Scene::new();
        let waiter = scene.after_waiting(length, waited);
        scene.granted(waiter);
        scene.daemons.clear();
        assert_eq!([scene.after(length * 6 / 5), scene.after(2)], [1, 0]);
    }
}

#[test]
fn an_extension_through_any_host_returns_no_earlier_deadline_and_ends_on_time() {
    let extensions = [(HERE, 1), (THERE, 30), (THERE, 1), (HERE, 40), (THERE, 1)];
    for count in 1..=extensions.len() {
        let mut scene = Scene::new();
        let (token, mut deadline) = scene.granted(scene.request(HERE, 30, 0));
        for &(node, length) in &extensions[..count] {
            scene.after(1);
            let (_, next) = scene.granted(scene.extension(node, length, token));
            assert!(next.instant >= deadline.instant, "{length} through {node}");
            deadline = next;
        }
        scene.ends_after(HERE, deadline);
        assert_eq!(scene.serve(&mut scene.extension(HERE, 1, token)), TimedAction::NotHeld);
    }
}

caught_by!(
    ExtensionShortensLock,
    an_extension_through_any_host_returns_no_earlier_deadline_and_ends_on_time()
);

#[test]
fn a_short_lock_that_is_extended_at_once_keeps_its_grace() {
    for (rate, node) in [(10, HERE), (10, THERE), (9, HERE)] {
        for (length, way) in (1..=4).flat_map(|length| [0, 1, 2].map(|way| (length, way))) {
            let mut scene = Scene { rate, key: key(), ..Scene::new() };
            let (token, first) = scene.granted(scene.request(HERE, length, 0));
            let (_, deadline) = scene.granted(match way {
                0 => scene.extension(node, 1, token),
                1 => scene.request(node, length, 0),
                _ => (node, TimedRequest::keepalive(timed_lock("l").queue, token, scene.now(node))),
            });
            assert!(deadline.instant >= first.instant);

            while scene.now(node).until(deadline.after(GRACE)) > TICK {
                assert_eq!(scene.tick(), 1, "{length} s, way {way}, node {node}, rate {rate}");
            }
            scene.granted(scene.extension(node, length, token));
        }
    }
}

#[test]
fn an_extension_elsewhere_keeps_the_grant_of_a_host_whose_clock_is_slow() {
    let mut scene = Scene { rate: 9, ..Scene::new() };
    let (token, deadline) = scene.granted(scene.request(HERE, 60, 0));
    scene.granted(scene.extension(THERE, 1, token));
    scene.ends_after(HERE, deadline);
}

caught_by!(
    TimedLockIgnoresOthers,
    an_extension_elsewhere_keeps_the_grant_of_a_host_whose_clock_is_slow()
);

#[test]
fn a_node_that_has_only_the_state_waits_for_all_earlier_daemons() {
    let mut scene = Scene { rate: 9, ..Scene::new() };
    let (token, deadline) = scene.granted(scene.request(HERE, 20, 0));
    scene.forget_entries(THERE);
    scene.granted(scene.extension(THERE, 1, token));
    scene.ends_after(HERE, deadline);

    let (token, _) = scene.granted(scene.request(HERE, 20, 0));
    scene.granted(scene.extension(THERE, 1, token));
    scene.forget_entries(THERE);
    assert_eq!([scene.after(22), scene.after(4)], [1, 0]);
}

#[test]
fn a_failed_daemon_delays_the_end_only_as_long_as_its_own_grant_may_last() {
    let mut scene = Scene::new();
    let (token, _) = scene.granted(scene.request(HERE, 10, 0));
    scene.daemons.remove(&HERE);
    let (_, deadline) = scene.granted(scene.extension(THERE, 20, token));
    scene.ends_after(THERE, deadline);
}

#[test]
fn a_keepalive_extends_the_lock_by_the_same_time_again() {
    let mut scene = Scene::new();
    let (token, mut deadline) = scene.granted(scene.request(HERE, 10, 0));
    for node in [HERE, THERE, THERE, HERE] {
        scene.after(8);
        let keepalive = TimedRequest::keepalive(timed_lock("l").queue, token, scene.now(node));
        deadline = scene.granted((node, keepalive)).1;
        assert_eq!(deadline.since(scene.now(node)).as_millis(), 10_805);
    }
    scene.ends_after(HERE, deadline);
}

#[test]
fn an_exit_ends_only_the_grants_that_have_named_the_process() {
    let own = Some(Worker(1));
    for (node, first) in [(HERE, own), (HERE, None), (HERE, Some(Worker(2))), (THERE, None)] {
        let mut scene = Scene::new();
        let (token, deadline) = scene.granted(by(first, scene.request(node, 10, 0)));
        scene.granted(by(own, scene.extension(HERE, 3_600, token)));
        scene.exit(Worker(1));
        if first == own {
            assert_eq!(scene.tick(), 0);
        } else {
            scene.ends_after(HERE, deadline);
        }
    }

    for node in [HERE, THERE] {
        let mut scene = Scene::new();
        let (token, _) = scene.granted(by(own, scene.request(HERE, 5, 0)));
        let (_, deadline) = scene.granted(scene.extension(node, 10, token));
        scene.exit(Worker(1));
        scene.ends_after(HERE, deadline);
    }
}

caught_by!(ExitEndsAllGrants, an_exit_ends_only_the_grants_that_have_named_the_process());

#[test]
fn waiters_of_a_dead_host_leave_together_and_cannot_be_extended() {
    let mut scene = Scene::new();
    scene.granted(scene.request(HERE, 1, 0));
    let waits = [(); 5].map(|()| scene.serve(&mut scene.request(THERE, 3_600, 300)));
    assert_eq!(scene.after(3), 5);

    let TimedAction::Wait(second, _) = waits[1] else { panic!("{waits:?}") };
    let mut extension = scene.extension(HERE, 1, second);
    assert_eq!(scene.serve(&mut extension), TimedAction::NotHeld);
    assert_eq!(scene.finish(extension), None);
    assert_eq!(scene.after(8), 0);
}

#[test]
fn a_waiter_whose_entry_has_expired_enters_again_within_its_wait() {
    for (wait, key, enters_again) in [(60, None, true), (10, None, false), (60, key(), true)] {
        let mut scene = Scene::new();
        scene.granted(scene.request(THERE, 600, 0));
        scene.key = key;
        let mut waiter = scene.request(HERE, 5, wait);
        assert!(matches!(scene.serve(&mut waiter), TimedAction::Wait(..)));
        assert_eq!(scene.after(11), 1);

        let action = scene.serve(&mut waiter);
        assert_eq!(action != TimedAction::NotHeld, enters_again, "{action:?}");
        assert_eq!(scene.after(1), 1 + usize::from(enters_again));
    }
}

#[test]
fn a_claim_that_is_applied_after_its_request_has_failed_is_released_and_can_be_retried() {
    for key in [None, key()] {
        let mut scene = Scene { key, ..Scene::new() };
        let mut waiter = scene.after_waiting(3_600, 1);
        let TimedAction::Submit(claim, _) = scene.decide(&mut waiter) else { panic!() };
        assert!(scene.finish(waiter).is_some(), "this release is lost");
        scene.submit(HERE, claim, None);
        assert_eq!(scene.after(1), 0);

        let (token, _) = scene.granted(scene.request(THERE, 3_600, 0));
        scene.release(token);
        let retry = scene.serve(&mut scene.request(HERE, 3_600, 0));
        assert_eq!(retry == TimedAction::NotHeld, scene.key.is_some());
    }
}

#[test]
fn a_node_that_is_behind_repeats_a_release_when_it_has_caught_up() {
    let mut scene = Scene::new();
    let waiter = scene.after_waiting(3_600, 1);
    assert!(scene.finish(waiter).is_some(), "this release is lost");
    for is_behind in [true, false] {
        scene.daemons.get_mut(&HERE).unwrap().is_behind = is_behind;
        assert_eq!(scene.after(1), usize::from(is_behind));
    }
}

#[test]
fn a_late_release_of_a_failed_request_spares_its_retry() {
    for node in [HERE, THERE] {
        let mut scene = Scene { key: key(), ..Scene::new() };
        let waiter = scene.after_waiting(10, 1);
        let late = scene.finish(waiter).unwrap();
        let (_, deadline) = scene.granted(scene.request(node, 10, 0));
        scene.submit(HERE, late, None);
        scene.ends_after(node, deadline);
        assert_eq!(scene.serve(&mut scene.request(node, 10, 0)), TimedAction::NotHeld);
    }
}

#[test]
fn an_extension_that_is_applied_after_it_has_failed_extends_nothing() {
    for node in [HERE, THERE] {
        let mut scene = Scene::new();
        let (token, deadline) = scene.granted(scene.request(HERE, 10, 0));
        let mut extension = scene.extension(node, 600, token);
        let TimedAction::Submit(claim, _) = scene.decide(&mut extension) else { panic!() };
        assert_eq!(scene.finish(extension), None);
        scene.after(2);
        scene.submit(node, claim, None);
        if node == HERE {
            scene.forget_entries(node);
        }
        scene.ends_after(HERE, deadline);
    }
}

#[test]
fn a_lock_that_is_shorter_than_a_write_is_granted() {
    let mut scene = Scene::new();
    let mut request = scene.request(HERE, 1, 0);
    for _ in 0..2 {
        let TimedAction::Submit(write, _) = scene.decide(&mut request) else { panic!() };
        request.1.applied(&scene.submit(HERE, write, None));
        scene.after(2);
    }
    assert!(matches!(scene.decide(&mut request), TimedAction::Grant(..)));
}

#[test]
fn a_wait_that_an_agent_has_left_behind_does_not_prolong_its_lock() {
    for is_extended_first in [false, true] {
        let mut scene = Scene { key: key(), ..Scene::new() };
        let left_behind = remote(scene.after_waiting(3_600, 1));
        let (token, _) = scene.granted(remote(scene.request(THERE, 3_600, 300)));
        if is_extended_first {
            scene.granted(remote(scene.extension(THERE, 3_600, token)));
        }
        scene.granted(left_behind);
        if !is_extended_first {
            scene.granted(remote(scene.extension(THERE, 3_600, token)));
        }
        assert_eq!(scene.after(10), 1);

        let now = scene.now(THERE);
        scene.daemons.get_mut(&THERE).unwrap().worker_exited(Worker(1), now);
        assert_eq!(scene.after(1), 0);
    }
}

#[test]
fn a_wait_that_an_agent_has_left_behind_keeps_a_free_lock_only_briefly() {
    let mut scene = Scene::new();
    let (holder, _) = scene.granted(scene.request(THERE, 600, 0));
    let mut left_behind = remote(scene.request(HERE, 3_600, 300));
    assert!(matches!(scene.serve(&mut left_behind), TimedAction::Wait(..)));
    assert_eq!(scene.after(15), 1);
    scene.release(holder);

    let (_, deadline) = scene.granted(left_behind);
    assert!(scene.now(HERE).until(deadline) <= Span::from_secs(5));
    assert_eq!([scene.after(6), scene.after(2)], [1, 0]);
}

#[test]
fn an_agent_that_releases_its_generation_ends_no_other_grant() {
    let mut scene = Scene { key: key(), ..Scene::new() };
    let [first, second] = [(); 2].map(|()| remote(scene.request(HERE, 60, 0)));
    let (token, _) = scene.granted(first);
    assert_eq!(scene.granted(second).0, token);

    let queue = timed_lock("l").queue;
    let lapse = Operation::Lapse { queue, token, generation: Claim::FIRST, has_exited: true };
    scene.submit(THERE, lapse, None);
    assert_eq!(scene.after(1), 1);
}

#[test]
fn an_agent_ends_its_grants_although_others_have_extended_the_lock_on_its_member() {
    let other_agent = |request| by(Some(Worker(2)), remote(request));
    for is_other_remote in [false, true] {
        let mut scene = Scene::new();
        let (token, _) = scene.granted(remote(scene.request(HERE, 60, 0)));
        let mut deadline = scene.now(HERE);
        for _ in 0..20 {
            scene.granted(remote(scene.extension(HERE, 60, token)));
            let other = scene.extension(HERE, 60, token);
            deadline = scene.granted(if is_other_remote { other_agent(other) } else { other }).1;
        }

        assert_eq!(scene.after(60), 1);
        scene.report(Worker(1));
        if is_other_remote {
            assert_eq!(scene.after(1), 1);
            scene.report(Worker(2));
            assert_eq!(scene.tick(), 0);
        } else {
            scene.ends_after(HERE, deadline);
        }
    }
}

#[test]
fn the_grants_of_an_agent_outlast_the_later_ones_until_it_reports() {
    // These are more agents than a member keeps apart.
    for long in 1..=11 {
        let mut scene = Scene::new();
        let (token, _) = scene.granted(remote(scene.request(HERE, 1, 0)));
        for number in 1..=12 {
            let extension = scene.extension(HERE, if number == long { 10 } else { 1 }, token);
            scene.granted(by(Some(Worker(number)), remote(extension)));
        }
        (1..=12).filter(|&number| number != long).for_each(|number| scene.report(Worker(number)));
        assert_eq!([scene.after(12), scene.after(2)], [1, 0]);

        scene.after(2);
        scene.report(Worker(long));
    }
}

#[test]
fn agents_that_never_report_leave_room_for_others() {
    let mut scene = Scene::new();
    let (token, _) = scene.granted(remote(scene.request(HERE, 2, 0)));
    for number in 2..=20 {
        scene.after(1);
        scene.granted(by(Some(Worker(number)), remote(scene.extension(HERE, 2, token))));
    }
    for number in 21..=22 {
        scene.granted(by(Some(Worker(number)), remote(scene.extension(HERE, 60, token))));
    }
    scene.after(5);
    (21..=22).for_each(|number| scene.report(Worker(number)));
    assert_eq!(scene.tick(), 0);
}

#[test]
fn a_member_promises_no_time_that_an_agent_can_end() {
    let mut scene = Scene::new();
    let time_left = |scene: &Scene, token| {
        let machine = &scene.cluster.replicas[&HERE].view().machine;
        let lease = machine.entry_lease(&timed_lock("l").queue, token).unwrap();
        scene.daemons[&HERE].time_left(lease.id, scene.now(HERE))
    };
    let (token, _) = scene.granted(remote(scene.request(HERE, 60, 0)));
    assert_eq!(time_left(&scene, token), None);

    let (_, deadline) = scene.granted(by(Some(Worker(2)), scene.extension(HERE, 1, token)));
    assert_eq!(time_left(&scene, token), Some(scene.now(HERE).until(deadline) + GRACE));

    // No time left would mean that the lock is lost.
    scene.exit(Worker(2));
    assert_eq!(time_left(&scene, token), None);
}

/// A caller whose agent is connected to `HERE`.
struct Distant {
    scene: Scene,
    request: Request,
    length: Span,
    /// The rate of the agent's slewed clock, in tenths.
    rate: u64,
    sent: Instant,
}

impl Distant {
    fn new(mut scene: Scene, rate: u64, length: Span) -> Self {
        let (wait, sent) = (Span::from_secs(300), scene.cluster.now);
        let request = TimedRequest::new(timed_lock("l"), key(), length, wait, scene.now(HERE));
        scene.daemons.remove(&THERE);
        let mut this = Self { scene, request: remote((HERE, request)), length, rate, sent };
        let deadline = Some(this.clocks(sent).into());
        this.request.1.owner =
            Some(Owner { sidecar: AGENT, number: Some(1), process: None, deadline });
        this
    }

    /// Returns a caller whose turn has just come. `sign` gets the agent's clocks of each second.
    fn after_waiting(
        (member_rate, rate): (u64, u64),
        length: Span,
        seconds: u64,
        sign: impl Fn(SignOfLife) -> Option<SignOfLife>,
    ) -> Self {
        let mut scene = Scene { rate: member_rate, ..Scene::new() };
        let (token, _) = scene.granted(scene.request(THERE, 600, 0));
        let mut this = Self::new(scene, rate, length);
        for _ in 0..seconds {
            let now = this.clocks(this.scene.cluster.now).into();
            if let Some(sign) = sign(SignOfLife { sidecar: AGENT, now }) {
                this.request.1.heard(sign, this.scene.now(HERE));
            }
            assert!(matches!(this.scene.serve(&mut this.request), TimedAction::Wait(..)));
            this.scene.after(1);
        }
        this.scene.release(token);
        this
    }

    fn clocks(&self, instant: Instant) -> Moment {
        Moment { instant, slewed: Instant::from_micros(instant.as_micros() * self.rate / 10) }
    }

    fn elapsed(&self) -> Span {
        self.clocks(self.scene.cluster.now).since(self.clocks(self.sent))
    }

    /// Returns the member's response, and the number of its writes, each of which takes `write`.
    fn serve(&mut self, write: Span) -> ((Span, Leeway), usize) {
        for writes in 0..5 {
            match self.scene.decide(&mut self.request) {
                TimedAction::Submit(operation, key) => {
                    self.request.1.applied(&self.scene.submit(HERE, operation, key));
                    self.scene.cluster.advance(write);
                }
                TimedAction::Grant(_, until) => {
                    assert_eq!(self.scene.finish(self.request.clone()), None);
                    return ((until, self.request.1.leeway()), writes);
                }
                other => panic!("{other:?}"),
            }
        }
        panic!("the request makes no progress");
    }

    fn receive(&mut self, (until, leeway): (Span, Leeway), way_back: Span) -> AgentGrant {
        self.scene.cluster.advance(way_back);
        AgentGrant::new(until, leeway, self.elapsed(), self.length)
    }

    /// Checks that the lock and its owner's deadline outlast all that the agent may pass on, even
    /// if the agent never reports.
    #[track_caller]
    fn check_outlasts(&mut self, (until, leeway): (Span, Leeway)) {
        let most = until + Span::from_millis(leeway.spare_ms);
        let deadline = {
            let machine = &self.scene.cluster.replicas[&HERE].view().machine;
            let lease = self.request.1.lease(machine).unwrap();
            Moment::from(lease.owner.as_ref().unwrap().deadline.unwrap())
        };
        assert!(deadline.since(self.clocks(self.sent)) >= most);

        // An extension may be half a second late, less what a slow clock takes of that.
        while self.scene.tick() > 0 {}
        assert!(self.elapsed() > most + Span::from_millis(400), "{:?}", self.elapsed());
    }
}

const RATES: [(u64, u64); 5] = [(10, 10), (9, 11), (11, 9), (9, 9), (11, 11)];

#[test]
fn the_first_grant_of_a_free_lock_gives_a_distant_caller_all_its_time() {
    for (rate, millis) in
        [9, 10, 11].into_iter().flat_map(|it| [(it, 1), (it, 5_000), (it, 20_000)])
    {
        let mut caller = Distant::new(Scene::new(), rate, Span::from_millis(millis));
        let (response, writes) = caller.serve(Span::from_millis(200));
        let grant = caller.receive(response, Span::from_millis(200));
        let until = caller.elapsed() + caller.length;
        assert_eq!((writes, grant), (1, AgentGrant { until, is_short: false }));
        caller.check_outlasts(response);
    }
}

#[test]
fn an_offer_gives_a_short_lock_all_its_time_after_any_wait_on_any_clock() {
    for rates in RATES {
        for (millis, waited) in [(1, 1), (500, 30), (5_000, 30)] {
            let mut caller = Distant::after_waiting(rates, Span::from_millis(millis), waited, Some);
            let (response, writes) = caller.serve(Span::from_millis(50));
            let grant = caller.receive(response, Span::from_millis(100));
            let until = caller.elapsed() + caller.length;
            assert_eq!((writes, grant), (1, AgentGrant { until, is_short: false }), "{rates:?}");
            caller.check_outlasts(response);
        }
    }
}

#[test]
fn an_agent_extends_a_long_lock_a_late_response_and_the_grant_of_a_released_member() {
    for (seconds, way_back, is_released) in [(6, 0, false), (5, 600, false), (5, 0, true)] {
        let mut caller = Distant::after_waiting((10, 10), Span::from_secs(seconds), 2, Some);
        let ((until, leeway), _) = caller.serve(Span::ZERO);
        let response = (until, if is_released { Leeway::default() } else { leeway });
        assert!(caller.receive(response, Span::from_millis(way_back)).is_short);
        caller.check_outlasts(response);
    }
}

#[test]
fn signs_of_life_from_before_a_request_or_from_another_run_add_nothing() {
    let time = |sign: fn(SignOfLife) -> Option<SignOfLife>| {
        Distant::after_waiting((10, 10), Span::from_secs(5), 6, sign).serve(Span::ZERO)
    };
    let without = time(|_| None);
    assert_ne!(time(Some), without);
    assert_eq!(time(|sign| Some(SignOfLife { now: Moment::default().into(), ..sign })), without);
    assert_eq!(
        time(|it| Some(SignOfLife { sidecar: Sidecar { start: 2, ..AGENT }, ..it })),
        without
    );
}

#[test]
fn a_slow_write_is_repeated_for_an_agent_only_if_it_has_left_no_time() {
    for (millis, expected_writes) in [(5_000, 1), (1_500, 1), (1_100, 2), (600, 2)] {
        let mut caller = Distant::new(Scene::new(), 10, Span::from_millis(millis));
        let (response, writes) = caller.serve(Span::from_millis(1_500));
        let grant = caller.receive(response, Span::from_millis(100));
        assert_eq!((writes, grant.is_short), (expected_writes, true), "{millis} ms");
        assert!(grant.until > caller.elapsed().max(caller.length));
        caller.check_outlasts(response);
    }
}

#[test]
fn a_sign_of_life_during_a_slow_write_takes_no_grant_beyond_its_owners_deadline() {
    let mut caller = Distant::new(Scene::new(), 10, Span::from_secs(5));
    let TimedAction::Submit(write, key) = caller.scene.decide(&mut caller.request) else {
        panic!()
    };
    caller.request.1.applied(&caller.scene.submit(HERE, write, key));
    caller.scene.after(2);
    let sign = SignOfLife { sidecar: AGENT, now: caller.clocks(caller.scene.cluster.now).into() };
    caller.request.1.heard(sign, caller.scene.now(HERE));

    let (response, writes) = caller.serve(Span::ZERO);
    assert_eq!(writes, 0);
    caller.check_outlasts(response);
}
