//! Tests hand-overs in one write.

use quorumd_base::{Index, Span, Token};
use quorumd_testkit::caught_by;

use super::{HERE, Request, Scene, THERE, TIMEOUT, key, remote};
use crate::replica::tests::cluster::{Cluster, put, timed_lock};
use crate::replica::{Event, Options, TimedAction};
use crate::state::{Claim, Operation};

impl Scene {
    /// Returns a scene in which `HERE` is a follower.
    fn led_from_afar() -> Self {
        let mut scene = Self::new();
        if scene.cluster.leader() == Some(HERE) {
            scene.cluster.event(HERE, Event::TransferLeadership);
            scene.pass(1_000);
        }
        scene
    }

    /// Returns the token of a lock that `THERE` holds for long.
    fn holder(&mut self) -> Token {
        let key = self.key.take();
        let (token, _) = self.granted(self.request(THERE, 600, 0));
        self.key = key;
        token
    }

    fn waiting(&mut self, mut request: Request) -> Request {
        assert!(matches!(self.serve(&mut request), TimedAction::Wait(..)));
        request
    }

    fn pass(&mut self, millis: u64) {
        self.cluster.advance(Span::from_millis(millis));
    }

    fn applied(&self) -> Index {
        self.cluster.replicas[&HERE].view().machine.applied_index()
    }

    /// Lets `HERE` put a waiter into the queue of which it is never told.
    fn abandoned_waiter(&mut self) {
        let mut request = self.request(HERE, 5, 60);
        let TimedAction::Submit(write, key) = self.decide(&mut request) else { panic!() };
        let ticket = self.cluster.submit_as(HERE, write, key, TIMEOUT);
        self.cluster.deliver_some(0);
        self.cluster.event(HERE, Event::Abandon(ticket));
    }
}

#[test]
fn a_hand_over_takes_one_write_if_the_hold_and_the_next_lock_are_short() {
    for (length, held, writes) in [(1, 0, 1), (5, 390, 1), (5, 450, 2), (6, 0, 2)] {
        let mut scene = Scene::new();
        let token = scene.holder();
        let waiter = scene.waiting(scene.request(HERE, length, 60));
        scene.pass(held);

        let before = scene.applied();
        scene.release(token);
        let (_, deadline) = scene.granted(waiter);
        assert_eq!(scene.applied().since(before), writes, "for={length}s after {held} ms");
        assert_eq!(deadline.since(scene.now(HERE)), Span::from_secs(length));
        scene.ends_after(HERE, deadline);
    }
}

#[test]
fn the_caller_of_an_agent_gets_its_turn_in_one_write_too() {
    let mut scene = Scene::new();
    let token = scene.holder();
    scene.cluster.agent = Some(quorumd_base::NodeId(77));
    let mut waiter = scene.waiting(remote(scene.request(HERE, 5, 60)));
    scene.cluster.agent = None;
    scene.release(token);
    assert!(matches!(scene.decide(&mut waiter), TimedAction::Grant(..)));
}

#[test]
fn a_daemon_that_learns_late_of_the_turn_claims_again_for_the_whole_time() {
    let mut scene = Scene::led_from_afar();
    let token = scene.holder();
    let waiter = scene.waiting(scene.request(HERE, 1, 60));
    scene.cluster.isolate(HERE);
    scene.release(token);
    scene.pass(1_200);
    scene.cluster.heal();
    scene.pass(200);

    let (_, deadline) = scene.granted(waiter);
    assert!(deadline.since(scene.now(HERE)) >= Span::from_secs(1));
    scene.daemons.clear();
    assert_eq!(scene.after(1), 1);
}

caught_by!(
    EarlyClaimCountsFromTurn,
    a_daemon_that_learns_late_of_the_turn_claims_again_for_the_whole_time()
);

#[test]
fn a_dead_host_keeps_an_early_claim_no_longer_than_any_other() {
    let mut scene = Scene::new();
    let token = scene.holder();
    scene.waiting(scene.request(HERE, 1, 60));
    scene.daemons.clear();
    scene.release(token);
    scene.pass(2_100);
    assert_eq!([scene.tick(), scene.after(1)], [1, 0]);
}

#[test]
fn the_turn_of_a_waiter_that_nobody_knows_leaves_no_lock_behind() {
    for key in [None, key()] {
        let mut scene = Scene { key, ..Scene::led_from_afar() };
        let token = scene.holder();
        scene.abandoned_waiter();
        // This reaches the leader before the removal of the waiter.
        scene.release(token);
        assert_eq!(scene.tick(), 0);
        scene.granted(scene.request(HERE, 5, 0));
    }
}

caught_by!(EarlyClaimIsLeftBehind, the_turn_of_a_waiter_that_nobody_knows_leaves_no_lock_behind());

#[test]
fn a_waiter_keeps_its_turn_if_it_never_learns_the_outcome_of_its_second_claim() {
    // The longer lock has no first claim.
    for length in [5, 6] {
        let mut scene = Scene::led_from_afar();
        let token = scene.holder();
        let waiter = scene.waiting(scene.request(HERE, length, 60));
        let (queue, own) = (timed_lock("l").queue, waiter.1.token.unwrap());
        let (generation, ttl) = (Claim::NONE_YET, Span::from_secs(7));
        let claim = Claim { queue, token: own, generation, ttl, owner: None, bounds: None };
        let ticket = scene.cluster.submit(HERE, Operation::Claim(claim), TIMEOUT);
        scene.cluster.deliver_some(0);
        scene.cluster.event(HERE, Event::Abandon(ticket));
        scene.cluster.settle();

        scene.release(token);
        assert_eq!(scene.granted(waiter).0, own);
    }
}

#[test]
fn a_waiter_that_gives_up_at_its_turn_leaves_no_lock_behind() {
    let mut scene = Scene { key: key(), ..Scene::new() };
    let token = scene.holder();
    let waiter = scene.waiting(scene.request(HERE, 5, 60));
    let removal = scene.finish(waiter).unwrap();
    scene.release(token);
    scene.submit(HERE, removal, None);
    assert_eq!(scene.tick(), 0);
    scene.granted(scene.request(THERE, 5, 0));
}

#[test]
fn a_waiter_claims_again_near_the_head_only_of_a_fast_queue() {
    for (held, writes_per_turn) in [(0, 1), (60, 2), (600, 2)] {
        let mut scene = Scene::new();
        let mut token = scene.holder();
        let queued = (0..12).map(|_| scene.waiting(scene.request(HERE, 5, 60)));
        let mut waiters = std::collections::VecDeque::from_iter(queued);

        // The last turn but two shows the steady state.
        let mut last_turn = (0, 0);
        while waiters.len() > 2 {
            scene.pass(held);
            let before = scene.applied();
            scene.release(token);
            (token, _) = scene.granted(waiters.pop_front().unwrap());
            let hand_over = scene.applied().since(before);
            for waiter in &mut waiters {
                assert!(matches!(scene.serve(waiter), TimedAction::Wait(..)));
            }
            last_turn = (hand_over, scene.applied().since(before));
        }
        assert_eq!(last_turn, (if held == 600 { 2 } else { 1 }, writes_per_turn), "{held} ms");
    }
}

#[test]
fn the_write_of_a_fourth_waiter_shares_the_next_append() {
    let mut scene = Scene::new();
    scene.holder();
    let entries_at_once = |scene: &mut Scene| {
        let before = scene.applied();
        let mut request = scene.request(HERE, 5, 60);
        let TimedAction::Submit(write, _) = scene.decide(&mut request) else { panic!() };
        let ticket = scene.cluster.submit(HERE, write, TIMEOUT);
        scene.cluster.settle();
        (scene.applied().since(before), ticket)
    };
    assert_eq!([(); 4].map(|()| entries_at_once(&mut scene).0), [1, 1, 1, 0]);

    let (_, ticket) = entries_at_once(&mut scene);
    scene.submit(THERE, put("a", "1"), None);
    assert!(scene.cluster.answer(HERE, ticket).is_some());
    let (_, ticket) = entries_at_once(&mut scene);
    scene.pass(10);
    assert!(scene.cluster.answer(HERE, ticket).is_some());
}

#[test]
fn a_turn_within_a_snapshot_leaves_no_unknown_lock_behind() {
    let options = Options {
        log_retained_entries: 4,
        cut_entries_min: 2,
        save_after_entries: 2,
        ..Options::default()
    };
    let mut cluster = Cluster::with(3, &options);
    let leader = cluster.elect();
    let behind = cluster.node_other_than(leader);
    let mut scene = Scene::of(cluster, [leader, behind]);
    let (token, _) = scene.granted(scene.request(leader, 600, 0));

    let TimedAction::Submit(write, _) = scene.decide(&mut scene.request(behind, 5, 60)) else {
        panic!()
    };
    let ticket = scene.cluster.submit(behind, write, TIMEOUT);
    scene.cluster.deliver_some(0);
    scene.cluster.event(behind, Event::Abandon(ticket));
    let queue = timed_lock("l").queue;
    let length =
        |scene: &Scene, node| scene.cluster.replicas[&node].view().machine.queue_length(&queue);
    while length(&scene, behind) < 2 {
        scene.cluster.deliver_some(1);
    }
    scene.cluster.isolate(behind);

    let release = Operation::Release { queue: queue.clone(), token, by: None };
    scene.submit(leader, release, None);
    for _ in 0..40 {
        scene.submit(leader, put("a", "1"), None);
        scene.pass(50);
    }
    assert_eq!(length(&scene, leader), 1);
    scene.cluster.heal();
    scene.pass(2_000);
    assert!(scene.cluster.installed.contains_key(&behind));
    assert_eq!(length(&scene, leader), 0);
}
