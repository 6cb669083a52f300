//! Tests changes of members, from an operator's request until every node knows the result.
//!
//! Node 13 is another incarnation of the member n3. Each message is first checked by the receiver's
//! `KnownPeers`.

use std::collections::BTreeSet;

use quorumd_base::{Index, NodeId, Span};

use crate::raft::{Member, Role};
use crate::replica::tests::cluster::{Cluster, lock, put};
use crate::replica::{RequestError, UnavailableReason};
use crate::state::{Bind, Outcome};
use crate::wire::{ChangeReport, MembersAction, MembersRefusal, MembersReply, WantedMembers};

const TIMEOUT: Span = Span::from_secs(5);

fn name(node: u64) -> String {
    format!("n{}", node % 10)
}

fn nodes(numbers: &[u64]) -> BTreeSet<NodeId> {
    numbers.iter().copied().map(NodeId).collect()
}

fn started(size: u64) -> (Cluster, NodeId) {
    let mut cluster = Cluster::new(size);
    cluster.checks_senders = true;
    let leader = cluster.elect();
    (cluster, leader)
}

/// Returns the request for this set, based on the configuration in force on `seen_by`.
fn wanted(cluster: &Cluster, seen_by: NodeId, voters: &[u64], learners: &[u64]) -> WantedMembers {
    let member =
        |&node: &u64| (NodeId(node), Member { name: name(node), address: format!("n{node}:1") });
    WantedMembers {
        base: cluster.replicas[&seen_by].members_index(),
        voters: voters.iter().map(member).collect(),
        learners: learners.iter().map(member).collect(),
        ..WantedMembers::default()
    }
}

/// Submits the request at `at` and returns the leader's reply.
fn change(cluster: &mut Cluster, at: NodeId, wanted: WantedMembers) -> MembersReply {
    let ticket = cluster.order(at, MembersAction::Change(wanted), TIMEOUT);
    cluster.advance(Span::from_millis(10));
    reply(cluster, at, ticket)
}

fn reply(cluster: &Cluster, at: NodeId, ticket: crate::replica::Ticket) -> MembersReply {
    cluster.replies[&(at, ticket)].clone().expect("the leader replied")
}

#[track_caller]
fn taken(reply: MembersReply) -> ChangeReport {
    match reply {
        MembersReply::Report(report) => report,
        MembersReply::Refused(refusal) => panic!("refused: {refusal}"),
    }
}

#[track_caller]
fn refused(reply: MembersReply) -> MembersRefusal {
    match reply {
        MembersReply::Report(report) => panic!("taken: {report:?}"),
        MembersReply::Refused(refusal) => refusal,
    }
}

/// Returns true if this node has exactly this set of members committed, with no change under way.
fn has(cluster: &Cluster, node: NodeId, voters: &[u64], learners: &[u64]) -> bool {
    let raft = cluster.replicas[&node].raft();
    let (index, members) = raft.committed_membership();
    index == raft.membership_index()
        && members.goal().is_none()
        && !members.is_joint()
        && *members.voters() == nodes(voters)
        && *members.learners() == nodes(learners)
}

#[track_caller]
fn all_have(cluster: &Cluster, voters: &[u64], learners: &[u64]) {
    for &node in voters.iter().chain(learners) {
        let raft = cluster.replicas[&NodeId(node)].raft();
        let members = raft.membership();
        assert!(has(cluster, NodeId(node), voters, learners), "on {node}: {members:?}");
    }
}

#[track_caller]
fn writes(cluster: &mut Cluster, at: u64, key: &str) {
    let ticket = cluster.submit(NodeId(at), put(key, "v"), TIMEOUT);
    cluster.advance(Span::from_secs(2));
    let response = cluster.answer(NodeId(at), ticket);
    assert!(matches!(response, Some(Ok(Outcome::Put { .. }))), "{key} at {at}: {response:?}");
}

#[test]
fn a_learner_is_added_at_once_and_serves_its_host_like_a_voter() {
    let (mut cluster, leader) = started(3);
    writes(&mut cluster, 1, "before");
    assert!(!cluster.join(NodeId(4), "n4", leader), "it is not a member yet");
    let order = wanted(&cluster, leader, &[1, 2, 3], &[4]);
    taken(change(&mut cluster, leader, order));
    // Node 4 does not run yet. A learner that does not run delays nothing.
    cluster.advance(Span::from_secs(1));
    assert!(has(&cluster, leader, &[1, 2, 3], &[4]));
    assert!(cluster.join(NodeId(4), "n4", leader));
    cluster.advance(Span::from_secs(2));
    all_have(&cluster, &[1, 2, 3], &[4]);
    assert_eq!(cluster.value(NodeId(4), "before").as_deref(), Some(&b"v"[..]));
    assert!(cluster.replicas[&NodeId(4)].status().ready);
    writes(&mut cluster, 4, "through the learner");
    let read = cluster.read(NodeId(4), TIMEOUT);
    cluster.advance(Span::from_secs(1));
    assert!(matches!(cluster.answer(NodeId(4), read), Some(Ok(_))));
    assert_eq!(cluster.replicas[&NodeId(4)].raft().role(), Role::Learner);
}

#[test]
fn new_learner_ignores_older_configurations_without_it() {
    // The log that the new learner receives contains older configurations without it.
    let (mut cluster, leader) = started(3);
    for learners in [&[4][..], &[4, 5], &[4, 5, 6]] {
        let order = wanted(&cluster, leader, &[1, 2, 3], learners);
        taken(change(&mut cluster, leader, order));
        // A value so large that no append holds two of the configurations.
        let ticket = cluster.submit(leader, put("k", &"v".repeat(700_000)), TIMEOUT);
        cluster.advance(Span::from_secs(1));
        assert!(matches!(cluster.answer(leader, ticket), Some(Ok(_))));
    }
    assert!(cluster.join(NodeId(6), "n6", leader));
    for _ in 0..400 {
        cluster.deliver_some(1);
        assert_eq!(cluster.replicas[&NodeId(6)].status().removed, None);
        cluster.advance_a_little();
    }
    assert!(has(&cluster, NodeId(6), &[1, 2, 3], &[4, 5, 6]));
    assert!(cluster.replicas[&NodeId(6)].status().ready);
}

#[test]
fn node_that_does_not_respond_gets_no_vote() {
    let (mut cluster, leader) = started(3);
    let order = wanted(&cluster, leader, &[1, 2, 3, 4], &[]);
    let report = taken(change(&mut cluster, leader, order.clone()));
    assert_eq!(report.newcomers.len(), 1);
    cluster.advance(Span::from_secs(60));
    let members = cluster.replicas[&leader].raft().membership().clone();
    assert_eq!(*members.voters(), nodes(&[1, 2, 3]), "a node that does not run gets no vote");
    let report = &cluster.replicas[&leader].status().change;
    assert!(!report.newcomers[0].active && !report.newcomers[0].caught_up, "{report:?}");
    writes(&mut cluster, 1, "meanwhile");
    // Once the node runs, it catches up and then gets its vote.
    assert!(cluster.join(NodeId(4), "n4", leader));
    cluster.advance(Span::from_secs(3));
    all_have(&cluster, &[1, 2, 3, 4], &[]);
    let again = taken(change(&mut cluster, leader, order));
    assert!(again.newcomers.is_empty(), "repeating the order changes nothing");
}

#[test]
fn a_newcomer_that_stays_behind_gets_no_vote_before_it_keeps_up() {
    let (mut cluster, leader) = started(3);
    let order = wanted(&cluster, leader, &[1, 2, 3, 4], &[]);
    taken(change(&mut cluster, leader, order));
    assert!(cluster.join(NodeId(4), "n4", leader));
    cluster.deliver_some(40);
    // The leader receives the node's messages, but the node receives nothing from the leader.
    cluster.cut.insert((leader, NodeId(4)));
    writes(&mut cluster, 1, "missed");
    cluster.advance(Span::from_secs(20));
    assert!(!cluster.replicas[&leader].raft().membership().is_voter(NodeId(4)));
    cluster.heal();
    cluster.advance(Span::from_secs(3));
    all_have(&cluster, &[1, 2, 3, 4], &[]);
}

#[test]
fn a_wiped_voter_is_replaced_under_its_name() {
    let (mut cluster, _) = started(3);
    let leader = cluster.leader().expect("elected");
    let wiped = cluster.node_other_than(leader).get();
    let third = (1..=3).find(|&n| n != wiped && NodeId(n) != leader).expect("three");
    writes(&mut cluster, leader.get(), "before");
    cluster.replicas.remove(&NodeId(wiped));
    let reborn = wiped + 10;
    assert!(
        !cluster.join(NodeId(reborn), &name(reborn), leader),
        "a wiped node is another incarnation"
    );
    let voters = [leader.get(), third, reborn];
    let order = wanted(&cluster, leader, &voters, &[]);
    taken(change(&mut cluster, leader, order));
    assert!(cluster.join(NodeId(reborn), &name(reborn), leader));
    cluster.advance(Span::from_secs(5));
    all_have(&cluster, &voters, &[]);
    // The new incarnation votes: without the third node, a majority needs it.
    cluster.paused.insert(NodeId(third));
    writes(&mut cluster, leader.get(), "after");
    assert_eq!(cluster.value(NodeId(reborn), "before").as_deref(), Some(&b"v"[..]));
}

#[test]
fn three_become_five_and_three_again() {
    let (mut cluster, leader) = started(3);
    let at = cluster.node_other_than(leader);
    let order = wanted(&cluster, leader, &[1, 2, 3, 4, 5], &[]);
    taken(change(&mut cluster, at, order));
    for node in [4, 5] {
        assert!(cluster.join(NodeId(node), &name(node), leader));
    }
    cluster.advance(Span::from_secs(5));
    all_have(&cluster, &[1, 2, 3, 4, 5], &[]);
    writes(&mut cluster, 5, "five");
    let leader = cluster.leader().expect("the cluster has a leader");
    let order = wanted(&cluster, leader, &[3, 4, 5], &[1]);
    taken(change(&mut cluster, at, order));
    cluster.advance(Span::from_secs(5));
    all_have(&cluster, &[3, 4, 5], &[1]);
    let removed = cluster.replicas[&NodeId(2)].status();
    assert!(removed.removed.is_some_and(|removal| removal.at.is_some()), "{removed:?}");
    writes(&mut cluster, 1, "the former voter learns");
}

#[test]
fn all_three_are_replaced_at_once() {
    let (mut cluster, leader) = started(3);
    writes(&mut cluster, 1, "old");
    let order = wanted(&cluster, leader, &[11, 12, 13], &[]);
    taken(change(&mut cluster, leader, order));
    for node in [11, 12, 13] {
        assert!(cluster.join(NodeId(node), &name(node), leader));
    }
    cluster.advance(Span::from_secs(10));
    all_have(&cluster, &[11, 12, 13], &[]);
    for node in [1, 2, 3] {
        let removed = cluster.replicas[&NodeId(node)].status().removed;
        assert!(removed.is_some(), "{node} does not know that it was removed");
        cluster.paused.insert(NodeId(node));
    }
    writes(&mut cluster, 12, "new");
    assert_eq!(cluster.value(NodeId(13), "old").as_deref(), Some(&b"v"[..]));
}

#[test]
fn removed_leader_transfers_leadership_and_reports_its_removal() {
    let (mut cluster, leader) = started(3);
    let rest: Vec<u64> = (1..=3).filter(|&node| NodeId(node) != leader).collect();
    let order = wanted(&cluster, leader, &rest, &[]);
    taken(change(&mut cluster, leader, order));
    cluster.advance(Span::from_secs(5));
    all_have(&cluster, &rest, &[]);
    let next = cluster.leader().expect("the remaining voters have a leader");
    assert!(rest.contains(&next.get()), "{next} leads");
    let status = cluster.replicas[&leader].status();
    let removal = status.removed.expect("the status shows the removal");
    assert!(!status.ready);
    let late = cluster.submit(leader, put("k", "v"), TIMEOUT);
    let read = cluster.read(leader, TIMEOUT);
    cluster.settle();
    let said = RequestError::Unavailable(UnavailableReason::Removed(removal));
    assert_eq!(cluster.answer(leader, late), Some(&Err(said)));
    assert_eq!(cluster.answer(leader, read), Some(&Err(said)));
    assert!(said.to_string().contains("removed from the cluster at index"), "{said}");
    // The removed node no longer campaigns, and does not disturb the others.
    let term = cluster.replicas[&next].raft().term();
    cluster.advance(Span::from_secs(30));
    assert_eq!(cluster.replicas[&next].raft().term(), term);
}

#[test]
fn removed_node_returns_as_the_same_incarnation() {
    let (mut cluster, leader) = started(3);
    let gone = cluster.node_other_than(leader).get();
    let rest: Vec<u64> = (1..=3).filter(|&node| node != gone).collect();
    let order = wanted(&cluster, leader, &rest, &[]);
    taken(change(&mut cluster, leader, order));
    cluster.advance(Span::from_secs(5));
    assert!(cluster.replicas[&NodeId(gone)].status().removed.is_some());
    writes(&mut cluster, leader.get(), "meanwhile");
    let leader = cluster.leader().expect("the cluster has a leader");
    let order = wanted(&cluster, leader, &[1, 2, 3], &[]);
    taken(change(&mut cluster, leader, order));
    cluster.advance(Span::from_secs(5));
    all_have(&cluster, &[1, 2, 3], &[]);
    assert!(cluster.replicas[&NodeId(gone)].status().ready, "a node that was added again is ready");
    writes(&mut cluster, gone, "again");
}

#[test]
fn node_that_missed_its_removal_accepts_reports_of_a_majority() {
    let (mut cluster, leader) = started(3);
    let gone = cluster.node_other_than(leader);
    cluster.isolate(gone);
    let rest: Vec<u64> = (1..=3).filter(|&node| NodeId(node) != gone).collect();
    let order = wanted(&cluster, leader, &rest, &[]);
    taken(change(&mut cluster, leader, order));
    cluster.advance(Span::from_secs(10));
    all_have(&cluster, &rest, &[]);
    cluster.heal();
    cluster.advance(Span::from_secs(5));
    assert_eq!(
        cluster.replicas[&gone].status().removed,
        None,
        "the transport has not reported the removal yet"
    );
    cluster.event(gone, crate::replica::Event::RemovalReported { removed: true });
    let write = cluster.submit(gone, put("k", "v"), TIMEOUT);
    cluster.settle();
    let response = cluster.answer(gone, write);
    let said = matches!(
        response,
        Some(Err(RequestError::Unavailable(UnavailableReason::Removed(removal))))
            if removal.at.is_none()
    );
    assert!(said, "{response:?}");
    cluster.event(gone, crate::replica::Event::RemovalReported { removed: false });
    cluster.settle();
    assert_eq!(cluster.replicas[&gone].status().removed, None);
}

#[test]
fn one_of_two_concurrent_orders_is_rejected() {
    let (mut cluster, leader) = started(5);
    let base = leader;
    let one = wanted(&cluster, base, &[1, 2, 3, 4, 5], &[6]);
    let other = wanted(&cluster, base, &[1, 2, 3, 4, 5], &[7]);
    let at = cluster.node_other_than(leader);
    let first = cluster.order(at, MembersAction::Change(one), TIMEOUT);
    let second = cluster.order(leader, MembersAction::Change(other), TIMEOUT);
    cluster.advance(Span::from_secs(1));
    let replies = [reply(&cluster, at, first), reply(&cluster, leader, second)];
    let refused: Vec<&MembersRefusal> = replies
        .iter()
        .filter_map(|reply| match reply {
            MembersReply::Refused(refusal) => Some(refusal),
            MembersReply::Report(_) => None,
        })
        .collect();
    assert_eq!(refused, [&MembersRefusal::ChangedMeanwhile], "{replies:?}");
    // While new voters catch up, another request must say explicitly that it supersedes the first.
    let order = wanted(&cluster, leader, &[1, 2, 3, 4, 5, 8], &[]);
    taken(change(&mut cluster, leader, order));
    let order = wanted(&cluster, leader, &[1, 2, 3, 4, 5], &[]);
    let refusal = self::refused(change(&mut cluster, leader, order.clone()));
    assert_eq!(refusal, MembersRefusal::UnderWay);
    taken(change(&mut cluster, leader, WantedMembers { supersede: true, ..order }));
    cluster.advance(Span::from_secs(2));
    all_have(&cluster, &[1, 2, 3, 4, 5], &[]);
}

#[test]
fn waiting_change_can_be_cancelled() {
    let (mut cluster, leader) = started(3);
    let order = wanted(&cluster, leader, &[1, 2, 3, 4, 5], &[]);
    taken(change(&mut cluster, leader, order));
    let at = cluster.node_other_than(leader);
    let base = cluster.replicas[&leader].members_index();
    let stale = cluster.order(at, MembersAction::Cancel { base: Index(0) }, TIMEOUT);
    cluster.advance(Span::from_millis(10));
    assert_eq!(refused(reply(&cluster, at, stale)), MembersRefusal::ChangedMeanwhile);
    let cancel = cluster.order(at, MembersAction::Cancel { base }, TIMEOUT);
    cluster.advance(Span::from_secs(1));
    taken(reply(&cluster, at, cancel));
    assert!(has(&cluster, leader, &[1, 2, 3], &[4, 5]), "the new voters stay learners");
}

#[test]
fn a_change_that_would_lose_the_live_quorum_needs_force() {
    let (mut cluster, leader) = started(3);
    let dead = cluster.node_other_than(leader);
    cluster.paused.insert(dead);
    cluster.advance(Span::from_secs(5));
    let pair = [leader.get(), dead.get()];
    let order = wanted(&cluster, leader, &pair, &[]);
    let refusal = refused(change(&mut cluster, leader, order.clone()));
    assert_eq!(refusal, MembersRefusal::QuorumLost { silent: vec![dead], voters: 2 });
    // The node is back before it has sent anything. The operator knew that, and uses force.
    cluster.paused.clear();
    taken(change(&mut cluster, leader, WantedMembers { force: true, ..order }));
    cluster.advance(Span::from_secs(5));
    all_have(&cluster, &pair, &[]);
}

#[test]
fn invalid_configurations_are_rejected() {
    let (mut cluster, leader) = started(3);
    let before = cluster.replicas[&leader].members_index();
    let order = wanted(&cluster, leader, &[], &[1, 2, 3]);
    assert_eq!(refused(change(&mut cluster, leader, order)), MembersRefusal::NoVoter);
    let many: Vec<u64> = (1..=10).collect();
    let order = wanted(&cluster, leader, &many, &[]);
    assert_eq!(refused(change(&mut cluster, leader, order)), MembersRefusal::TooManyVoters);
    let order = wanted(&cluster, leader, &[1, 2, 3], &[13]);
    assert_eq!(refused(change(&mut cluster, leader, order)), MembersRefusal::NameTwice);
    let order = wanted(&cluster, leader, &[1, 2, 3], &[4]);
    let stale = WantedMembers { base: Index(before.get() + 7), ..order };
    assert_eq!(refused(change(&mut cluster, leader, stale)), MembersRefusal::ChangedMeanwhile);
    assert_eq!(cluster.replicas[&leader].members_index(), before);
}

#[test]
#[ignore = "long: a search"]
fn long_the_leader_dies_at_every_step_of_a_change_and_it_is_finished() {
    for deliveries in (0..120).step_by(3) {
        let (mut cluster, leader) = started(3);
        let rest: Vec<u64> = (1..=3).filter(|&node| NodeId(node) != leader).collect();
        let at = NodeId(rest[0]);
        let target = [1, 2, 3, 4, 5];
        let order = wanted(&cluster, leader, &target, &[]);
        cluster.order(at, MembersAction::Change(order.clone()), TIMEOUT);
        cluster.deliver_some(deliveries);
        for node in [4, 5] {
            cluster.join(NodeId(node), &name(node), at);
        }
        cluster.deliver_some(deliveries);
        cluster.paused.insert(leader);
        cluster.advance(Span::from_secs(10));
        let next = cluster.leader_among(&rest).expect("a majority is up and elects a leader");
        // The new leader continues the change if its log has it. Otherwise the request starts the
        // change again.
        let again =
            WantedMembers { base: cluster.replicas[&next].members_index(), ..order.clone() };
        taken(change(&mut cluster, at, again));
        for node in [4, 5] {
            if !cluster.replicas.contains_key(&NodeId(node)) {
                assert!(cluster.join(NodeId(node), &name(node), next));
            }
        }
        cluster.advance(Span::from_secs(10));
        for node in [rest[0], rest[1], 4, 5] {
            assert!(has(&cluster, NodeId(node), &target, &[]), "{deliveries}: on {node}");
        }
        cluster.paused.clear();
        cluster.advance(Span::from_secs(5));
        all_have(&cluster, &target, &[]);
        writes(&mut cluster, leader.get(), "healed");
    }
}

#[test]
fn order_repeated_after_a_lost_answer_changes_nothing() {
    let (mut cluster, leader) = started(3);
    let at = cluster.node_other_than(leader);
    let order = wanted(&cluster, leader, &[1, 2, 3], &[4]);
    let ticket = cluster.order(at, MembersAction::Change(order), TIMEOUT);
    cluster.cut.insert((leader, at));
    cluster.advance(Span::from_millis(300));
    assert!(!cluster.replies.contains_key(&(at, ticket)));
    let index = cluster.replicas[&leader].members_index();
    cluster.heal();
    cluster.advance(Span::from_secs(2));
    taken(reply(&cluster, at, ticket));
    assert_eq!(cluster.replicas[&leader].members_index(), index, "one change");
}

#[test]
fn leadership_transfer_is_answered_when_it_is_complete() {
    let (mut cluster, leader) = started(3);
    let to = cluster.node_other_than(leader);
    let third = *cluster.replicas.keys().find(|&&n| n != leader && n != to).expect("three");
    let order = MembersAction::Transfer { to: Some(to) };
    let ticket = cluster.order(third, order, TIMEOUT);
    cluster.advance(Span::from_millis(100));
    taken(reply(&cluster, third, ticket));
    assert_eq!(cluster.leader(), Some(to));
    let ticket = cluster.order(to, MembersAction::Transfer { to: None }, TIMEOUT);
    cluster.advance(Span::from_millis(100));
    taken(reply(&cluster, to, ticket));
    assert_ne!(cluster.leader(), Some(to));
    let stranger = MembersAction::Transfer { to: Some(NodeId(9)) };
    let ticket = cluster.order(third, stranger, TIMEOUT);
    cluster.advance(Span::from_millis(100));
    assert_eq!(refused(reply(&cluster, third, ticket)), MembersRefusal::NotVoter);
    writes(&mut cluster, leader.get(), "after");
}

#[test]
fn lease_of_a_removed_host_ends_after_its_last_promise() {
    let (mut cluster, leader) = started(3);
    let gone = cluster.node_other_than(leader);
    let ttl = Span::from_secs(10);
    let held = cluster.submit(gone, lock("l", ttl), TIMEOUT);
    cluster.settle();
    let Some(Ok(Outcome::Acquired { lease, .. })) = cluster.answer(gone, held).cloned() else {
        panic!("the lock is free and must be acquired")
    };
    let rest: Vec<u64> = (1..=3).filter(|&node| NodeId(node) != gone).collect();
    let order = wanted(&cluster, leader, &rest, &[]);
    taken(change(&mut cluster, leader, order));
    cluster.advance(Span::from_secs(1));
    assert!(cluster.replicas[&gone].status().removed.is_some());
    let mut freed = None;
    for _ in 0..30 {
        let valid = cluster
            .lease_deadline(gone, lease)
            .map_or(Span::ZERO, |lease_deadline| lease_deadline.valid_for);
        let view = cluster.replicas[&leader].shared_view();
        let view = view.read().expect("no test panics while it reads");
        let is_held = view.machine.lease(lease).is_some();
        let has_host =
            view.machine.leases().any(|held| held.bind == Bind::Node && held.node == gone);
        drop(view);
        assert!(is_held || valid == Span::ZERO, "lease ended while still promised for {valid:?}");
        if !has_host {
            freed = freed.or(Some(cluster.now));
        }
        cluster.advance(Span::from_secs(1));
    }
    assert!(freed.is_some(), "the removed host's own lease never ends");
}

#[test]
fn a_configuration_that_replaces_another_at_the_same_index_is_published() {
    let (mut cluster, old) = started(3);
    cluster.advance(Span::from_secs(1));
    cluster.isolate(old);
    // The next leader opens its term at the index of this write.
    cluster.submit(old, put("lost", "v"), Span::from_millis(20));
    cluster.advance(Span::from_millis(10));
    let order = wanted(&cluster, old, &[1, 2, 3], &[4]);
    cluster.order(old, MembersAction::Change(order), Span::from_millis(20));
    cluster.advance(Span::from_secs(5));
    let others: Vec<u64> = (1..=3).filter(|&node| node != old.get()).collect();
    let new = cluster.leader_among(&others).unwrap();
    cluster.slow.extend(others.iter().map(|&node| (NodeId(node), TIMEOUT)));
    let order = wanted(&cluster, new, &[1, 2, 3], &[5]);
    cluster.order(new, MembersAction::Change(order), TIMEOUT);
    cluster.settle();
    let index = cluster.replicas[&old].raft().membership_index();
    assert_eq!(cluster.replicas[&new].raft().membership_index(), index);
    cluster.heal();
    cluster.advance(Span::from_millis(500));
    assert!(cluster.replicas[&old].raft().committed_membership().0 < index);
    assert!(cluster.replicas[&old].contacts().contains_key(&NodeId(5)));
    assert_eq!(cluster.contacts[&old], cluster.replicas[&old].contacts());
}

#[test]
fn a_new_leader_dials_no_removed_node_that_it_would_refuse() {
    let (mut cluster, old) = started(3);
    for learners in [&[4][..], &[]] {
        let order = wanted(&cluster, old, &[1, 2, 3], learners);
        taken(change(&mut cluster, old, order));
        cluster.advance(Span::from_secs(5));
    }
    cluster.isolate(old);
    cluster.advance(Span::from_secs(10));
    let others: Vec<u64> = (1..=3).filter(|&node| node != old.get()).collect();
    let new = cluster.leader_among(&others).unwrap();
    assert!(!cluster.contacts[&new].contains_key(&NodeId(4)));
}
