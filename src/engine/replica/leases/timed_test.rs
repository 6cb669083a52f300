//! Tests timed locks on three replicas, with a clock that the test advances.

use quorumd_base::{NodeId, Span, Token};
use quorumd_testkit::caught_by;

use super::timed::{TimedAction, TimedRequest};
use crate::replica::tests::cluster::{Cluster, timed_lock};
use crate::state::{IdempotencyKey, Operation, Outcome};

const TIMEOUT: Span = Span::from_secs(5);
const HERE: NodeId = NodeId(1);
const THERE: NodeId = NodeId(2);

struct Scene(Cluster);

impl Scene {
    fn new() -> Self {
        Self(Cluster::upgraded().0)
    }

    fn request(&self, seconds: u64, wait: u64) -> TimedRequest {
        let [length, wait] = [seconds, wait].map(Span::from_secs);
        TimedRequest::new(timed_lock("l"), None, length, wait, self.0.now)
    }

    fn submit(&mut self, node: NodeId, operation: Operation) -> Outcome {
        let ticket = self.0.submit(node, operation, TIMEOUT);
        self.0.settle();
        self.0.answer(node, ticket).unwrap().clone().unwrap()
    }

    /// Serves a request until it has its response or waits.
    fn serve(&mut self, node: NodeId, request: &mut TimedRequest) -> TimedAction {
        let mut has_written = false;
        loop {
            let action = request.decide(&self.0.replicas[&node].view(), self.0.now);
            match action {
                TimedAction::Submit(operation, _) => {
                    assert!(!std::mem::replace(&mut has_written, true), "one write must be enough");
                    request.applied(&self.submit(node, operation));
                }
                TimedAction::Renew(lease) => {
                    self.0.keepalive(node, lease, TIMEOUT);
                    self.0.settle();
                }
                other => return other,
            }
        }
    }

    fn granted(&mut self, node: NodeId, mut request: TimedRequest) -> Token {
        match self.serve(node, &mut request) {
            TimedAction::Grant(token, _) => token,
            other => panic!("{other:?}"),
        }
    }

    /// Lets a request wait for a holder, which releases after these seconds. Returns the token of
    /// the waiter, and the number of writes between the release and its grant.
    fn hand_over(&mut self, waiter: &mut TimedRequest, seconds: u64) -> (Token, u64) {
        let token = self.granted(THERE, self.request(600, 0));
        assert!(matches!(self.serve(HERE, waiter), TimedAction::Wait(..)));
        for _ in 0..seconds {
            self.after(1);
            assert!(matches!(self.serve(HERE, waiter), TimedAction::Wait(..)));
        }
        self.submit(THERE, Operation::Release { queue: timed_lock("l").queue, token, by: None });

        let applied = |scene: &Self| scene.0.replicas[&HERE].view().machine.applied_index();
        let released = applied(self);
        let TimedAction::Grant(token, _) = self.serve(HERE, waiter) else { panic!() };
        (token, applied(self).since(released))
    }

    /// Returns the length of the queue after this time.
    fn after(&mut self, seconds: u64) -> usize {
        self.0.advance(Span::from_secs(seconds));
        self.0.replicas[&HERE].view().machine.queue_length(&timed_lock("l").queue)
    }
}

#[test]
fn a_free_lock_costs_one_write_and_ends_by_itself() {
    let mut scene = Scene::new();
    let applied = |scene: &Scene| scene.0.replicas[&HERE].view().machine.applied_index();
    let before = applied(&scene);
    scene.granted(HERE, scene.request(5, 0));
    assert_eq!(applied(&scene), before.next());
    assert_eq!([scene.after(6), scene.after(2)], [1, 0]);
}

#[test]
fn a_short_extension_does_not_shorten_the_lock() {
    // Only the node that has granted the lock knows how much of it is left.
    for (node, left) in [(HERE, 0), (THERE, 1)] {
        let mut scene = Scene::new();
        let token = scene.granted(HERE, scene.request(10, 0));
        scene.after(5);
        scene.granted(node, scene.request(1, 0).extending(token));
        assert_eq!([scene.after(7), scene.after(2), scene.after(5)], [1, left, 0]);

        let mut late = scene.request(1, 0).extending(token);
        assert_eq!(scene.serve(node, &mut late), TimedAction::NotHeld);
    }
}

caught_by!(ExtensionShortensLock, a_short_extension_does_not_shorten_the_lock());

#[test]
fn a_grant_covers_the_wait_on_a_slow_clock() {
    let mut scene = Scene::new();
    scene.granted(THERE, scene.request(40, 0));
    let mut waiter = scene.request(1, 60);
    while let TimedAction::Wait(..) = scene.serve(HERE, &mut waiter) {
        scene.after(1);
    }

    // After 49 s, a clock that NTP slows is five seconds behind.
    let TimedAction::Grant(_, until) = scene.serve(HERE, &mut waiter) else { panic!() };
    assert!(until >= Span::from_secs(50), "{until:?}");
    assert_eq!([scene.after(7), scene.after(3)], [1, 0]);
}

caught_by!(TimedLockIgnoresWait, a_grant_covers_the_wait_on_a_slow_clock());

#[test]
fn a_lock_that_was_handed_over_ends_on_time_without_its_daemon() {
    for length in 1..=12 {
        for waited in [0, 1, 2, 7, 30] {
            let mut scene = Scene::new();
            let mut waiter = scene.request(length, 60);
            scene.hand_over(&mut waiter, waited);
            assert_eq!(scene.after(length), 1, "{length} after {waited}");

            scene.0.advance(Span::from_millis(length * 200 + 1_100 + waited * 1_000 / 7));
            assert_eq!(scene.after(0), 0, "{length} after {waited}");
        }
    }
}

#[test]
fn a_waiter_needs_no_write_if_its_lease_fits_the_grant() {
    let key = Some(IdempotencyKey::new(7, "k"));
    for (length, waited, key, writes) in [
        (5, 0, None, 0),
        (5, 2, None, 0),
        (7, 0, None, 0),
        (1, 0, None, 1),
        (5, 1, None, 1),
        (5, 30, None, 1),
        (10, 0, None, 1),
        (5, 0, key, 1),
    ] {
        let mut scene = Scene::new();
        let [span, wait] = [length, 60].map(Span::from_secs);
        let mut waiter = TimedRequest::new(timed_lock("l"), key, span, wait, scene.0.now);
        assert_eq!(scene.hand_over(&mut waiter, waited).1, writes, "{length} after {waited}");
    }
}

#[test]
fn a_lock_that_was_handed_over_can_be_extended_but_not_shortened() {
    for (node, length, lasts) in [(HERE, 1, 7), (THERE, 1, 7), (THERE, 60, 73)] {
        let mut scene = Scene::new();
        let mut waiter = scene.request(5, 60);
        let (token, _) = scene.hand_over(&mut waiter, 0);
        scene.granted(node, scene.request(length, 0).extending(token));
        assert_eq!([scene.after(lasts - 1), scene.after(2)], [1, 0]);
    }
}

#[test]
fn waiters_of_a_dead_host_leave_together_and_cannot_be_extended() {
    let mut scene = Scene::new();
    scene.granted(HERE, scene.request(1, 0));
    let waits = [(); 5].map(|()| scene.serve(THERE, &mut scene.request(3_600, 300)));
    assert_eq!(scene.after(3), 5);

    let TimedAction::Wait(second, _) = waits[1] else { panic!("{waits:?}") };
    let mut extension = scene.request(1, 60).extending(second);
    assert_eq!(scene.serve(HERE, &mut extension), TimedAction::NotHeld);
    assert_eq!(scene.after(8), 0);
}

#[test]
fn an_extension_returns_no_earlier_deadline() {
    let mut scene = Scene::new();
    let token = scene.granted(HERE, scene.request(60, 0));
    let mut deadline = scene.0.now + Span::from_secs(60);
    for (node, length) in [(HERE, 1), (HERE, 50), (THERE, 1), (THERE, 90), (HERE, 1)] {
        scene.after(10);
        let mut extension = scene.request(length, 0).extending(token);
        let TimedAction::Grant(_, until) = scene.serve(node, &mut extension) else { panic!() };
        assert!(scene.0.now + until >= deadline, "{until:?} for {length}");
        deadline = scene.0.now + until;
    }

    scene.0.advance(deadline.since(scene.0.now));
    assert_eq!(scene.after(0), 1);
}

#[test]
fn a_waiter_whose_entry_has_expired_enters_again_within_its_wait() {
    let key = Some(IdempotencyKey::new(7, "k"));
    for (wait, key, enters_again) in [(60, None, true), (10, None, false), (60, key, false)] {
        let mut scene = Scene::new();
        scene.granted(THERE, scene.request(600, 0));
        let [length, wait] = [5, wait].map(Span::from_secs);
        let mut waiter = TimedRequest::new(timed_lock("l"), key, length, wait, scene.0.now);
        assert!(matches!(scene.serve(HERE, &mut waiter), TimedAction::Wait(..)));
        assert_eq!(scene.after(11), 1);

        let action = scene.serve(HERE, &mut waiter);
        assert_eq!(action != TimedAction::NotHeld, enters_again, "{action:?}");
        assert_eq!(scene.after(1), 1 + usize::from(enters_again));
    }
}

#[test]
fn a_request_that_gives_up_frees_the_lock_unless_another_has_claimed_it() {
    for is_extended in [false, true] {
        let mut scene = Scene::new();
        let mut request = scene.request(60, 0);
        let TimedAction::Grant(token, _) = scene.serve(HERE, &mut request) else { panic!() };
        if is_extended {
            scene.granted(THERE, scene.request(1, 0).extending(token));
        }
        scene.submit(HERE, request.give_up().unwrap());
        assert_eq!(scene.after(1), usize::from(is_extended));
    }
}

#[test]
fn a_lock_that_is_shorter_than_a_write_is_granted() {
    let mut scene = Scene::new();
    let mut request = scene.request(1, 0);
    let mut writes = 0;
    loop {
        let action = request.decide(&scene.0.replicas[&HERE].view(), scene.0.now);
        match action {
            TimedAction::Submit(write, _) if writes < 2 => {
                request.applied(&scene.submit(HERE, write))
            }
            other => return assert!(matches!(other, TimedAction::Grant(..)), "{other:?}"),
        }
        writes += 1;
        scene.after(2);
    }
}
