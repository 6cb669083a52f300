//! Tests that the state forgets the requests of a removed node, and still applies each one once.

use quorumd_base::{Index, NodeId, Priority, RequestId, Sequence, Span};

use super::first_number;
use crate::replica::tests::cluster::{Cluster, put};
use crate::replica::{Event, Options, RequestError, Ticket};
use crate::state::{Command, Outcome};
use crate::wire::{ForwardedCommand, MembersAction, PeerMessage, WantedMembers, encode_command};

const SECOND: Span = Span::from_secs(1);
const TIMEOUT: Span = Span::from_secs(60);

/// A cluster with a node whose write was applied by all others. The node is partitioned, and still
/// waits for the outcome.
struct Scene {
    cluster: Cluster,
    leader: NodeId,
    node: NodeId,
    ticket: Ticket,
    /// The node's applied index when it sent the write.
    applied: Index,
}

impl Scene {
    fn new(options: &Options) -> Self {
        let mut cluster = Cluster::with(4, options);
        cluster.checks_senders = true;
        let leader = cluster.elect();
        let node = cluster.node_other_than(leader);
        let applied = cluster.replicas[&node].status().applied;
        cluster.cut.insert((leader, node));
        let ticket = cluster.submit(node, put("once", "v"), TIMEOUT);
        cluster.settle();
        cluster.isolate(node);
        Self { cluster, leader, node, ticket, applied }
    }

    /// Returns the id of the write. The node's first request has announced its boot.
    fn request(&self) -> RequestId {
        let boot = self.cluster.replicas[&self.node].boot;
        RequestId { node: self.node, boot, sequence: Sequence(first_number(boot) + 2) }
    }

    fn is_remembered(&self) -> bool {
        self.cluster.replicas[&self.leader].view().machine.is_finished(self.request())
    }

    fn order_members(&mut self, learners: &[NodeId]) {
        let member = |&node: &NodeId| {
            (node, crate::raft::Member { name: format!("n{node}"), address: format!("n{node}:1") })
        };
        let wanted = WantedMembers {
            base: self.cluster.replicas[&self.leader].members_index(),
            voters: self
                .cluster
                .replicas
                .keys()
                .filter(|it| **it != self.node)
                .map(member)
                .collect(),
            learners: learners.iter().map(member).collect(),
            ..WantedMembers::default()
        };
        self.cluster.order(self.leader, MembersAction::Change(wanted), TIMEOUT);
    }

    fn remove_and_add_again(&mut self) {
        assert!(self.is_remembered());
        self.order_members(&[]);
        self.cluster.advance(SECOND);
        assert!(!self.is_remembered());
        self.order_members(&[self.node]);
        self.cluster.advance(SECOND);
    }

    /// Delivers a copy of the write that was delayed in the network.
    fn deliver_late_copy(&mut self) {
        let (request, operation) = (self.request(), put("once", "v"));
        let sequence = request.sequence;
        let command = Command {
            request,
            floor: sequence,
            idempotency: None,
            agent: None,
            fence: None,
            uid: None,
            operation,
        };
        let copy = ForwardedCommand {
            sequence,
            attempt: 1,
            command: encode_command(&command),
            priority: Priority::Application,
        };
        let message = PeerMessage::Forward { commands: vec![copy], applied: self.applied };
        self.cluster.event(self.leader, Event::PeerMessage { from: self.node, message });
        self.cluster.settle();
    }

    /// Heals the network, and checks that the node works and that its write was applied once.
    fn check_after_return(&mut self) {
        self.cluster.heal();
        self.cluster.advance(Span::from_secs(5));
        let next = self.cluster.submit(self.node, put("next", "v"), TIMEOUT);
        self.cluster.advance(SECOND);
        assert!(matches!(self.cluster.answer(self.node, next), Some(Ok(_))));
        for replica in self.cluster.replicas.values() {
            let machine = &replica.view().machine;
            crate::state::check(machine);
            assert_eq!(machine.get(b"once", None).unwrap().unwrap().version, 1);
        }
    }
}

#[test]
fn node_that_is_added_again_does_not_repeat_its_write() {
    let mut scene = Scene::new(&Options::default());
    scene.remove_and_add_again();
    scene.deliver_late_copy();
    scene.check_after_return();
    let response = scene.cluster.answer(scene.node, scene.ticket);
    assert!(matches!(response, Some(Ok(Outcome::Put { version: 1, .. }))), "{response:?}");
}

#[test]
fn node_that_skips_its_removal_in_a_snapshot_does_not_repeat_its_write() {
    let mut scene = Scene::new(&Options {
        log_retained_entries: 2,
        cut_entries_min: 1,
        save_after_entries: 1,
        ..Options::default()
    });
    scene.remove_and_add_again();
    scene.check_after_return();
    assert!(scene.cluster.installed.contains_key(&scene.node));
    let response = scene.cluster.answer(scene.node, scene.ticket);
    assert_eq!(response, Some(&Err(RequestError::OutcomeUnknown)));
}

#[test]
fn write_of_a_removed_node_is_not_appended_again() {
    let mut scene = Scene::new(&Options::default());
    scene.order_members(&[]);
    scene.cluster.advance(SECOND);
    let last_index = |scene: &Scene| scene.cluster.replicas[&scene.leader].raft().last_index();
    let before = last_index(&scene);
    scene.deliver_late_copy();
    assert_eq!(last_index(&scene), before);
}

#[test]
fn member_that_lags_behind_a_change_of_other_members_can_still_write() {
    let mut scene = Scene::new(&Options::default());
    scene.order_members(&[scene.node]);
    scene.cluster.settle();
    scene.cluster.cut.remove(&(scene.node, scene.leader));
    scene.cluster.submit(scene.node, put("release", "v"), TIMEOUT);
    scene.cluster.settle();
    assert!(scene.cluster.value(scene.leader, "release").is_some());
}
