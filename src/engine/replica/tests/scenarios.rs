//! Tests whole nodes: which responses callers get when leaders change, messages are lost and hosts
//! crash.

use quorumd_base::{
    Boot, Index, Instant, LeaseId, NodeId, Priority, RequestId, Rng, Sequence, Span, Term,
    WallMillis,
};

use super::cluster::{Cluster, blank_log, lease, lock, put};
use crate::raft::{Body, Entry, HardState, Payload};
use crate::replica::{
    Action, DeadlineState, Event, Now, Options, Recovery, Replica, RequestError, Submitter, Ticket,
};
use crate::state::{
    Bind, Command, IdempotencyKey, Operation, Outcome, QueueKind, QueueName, Refusal,
};
use crate::wire::{PeerMessage, decode_stamp, encode_command, stamp_command};

const TIMEOUT: Span = Span::from_secs(5);

fn granted(response: Option<&Result<Outcome, RequestError>>) -> LeaseId {
    match response {
        Some(Ok(Outcome::Granted { lease, .. } | Outcome::Acquired { lease, .. })) => *lease,
        other => panic!("no lease was granted: {other:?}"),
    }
}

fn held(response: Option<&Result<Outcome, RequestError>>) -> Option<bool> {
    match response {
        Some(Ok(Outcome::Acquired { ahead, .. })) => Some(*ahead == 0),
        _ => None,
    }
}

#[test]
fn a_write_through_any_node_is_answered_when_that_node_shows_it() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    for node in [NodeId(1), NodeId(2), NodeId(3)] {
        let ticket = cluster.submit(node, put("k", &node.to_string()), TIMEOUT);
        cluster.settle();
        assert!(matches!(cluster.answer(node, ticket), Some(Ok(Outcome::Put { .. }))));
        assert_eq!(cluster.value(node, "k").as_deref(), Some(node.to_string().as_bytes()));
    }
    assert!(cluster.replicas[&leader].status().ready);
}

#[test]
fn a_request_in_flight_at_a_change_of_leader_is_applied_once() {
    // The forwarded request reaches the old leader's log, but then the old leader is partitioned.
    // The new leader gets the request again under the same number. If the old leader's entry was
    // discarded, one entry is left. If it survived, the second entry is ignored because of its
    // number.
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    let node = cluster.node_other_than(leader);
    cluster.isolate(leader);
    cluster.cut.remove(&(node, leader));
    let ticket = cluster.submit(node, put("k", "1"), TIMEOUT);
    cluster.settle();
    assert_eq!(cluster.answer(node, ticket), None);
    cluster.isolate(leader);
    cluster.advance(Span::from_secs(4));
    assert!(matches!(cluster.answer(node, ticket), Some(Ok(Outcome::Put { version: 1, .. }))));
    cluster.heal();
    cluster.advance(Span::from_secs(2));
    let digest = |cluster: &Cluster, node: NodeId| {
        let view = cluster.replicas[&node].shared_view();
        let view = view.read().expect("no test panics while it reads");
        (view.machine.revision(), view.machine.digest())
    };
    assert_eq!(digest(&cluster, leader), digest(&cluster, node));
}

#[test]
fn without_a_leader_a_write_is_certainly_not_applied() {
    let mut cluster = Cluster::new(3);
    let ticket = cluster.submit(NodeId(1), put("k", "1"), Span::from_millis(100));
    cluster.advance(Span::from_millis(200));
    assert_eq!(cluster.answer(NodeId(1), ticket), Some(&Err(RequestError::NoLeader)));
    cluster.elect();
    assert_eq!(cluster.value(NodeId(1), "k"), None, "a rejected write must not be applied later");
}

#[test]
fn a_write_handed_to_a_leader_that_vanishes_is_unknown_when_nobody_takes_over() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    let node = cluster.node_other_than(leader);
    cluster.isolate(leader);
    cluster.isolate(node);
    cluster.cut.remove(&(node, leader));
    let ticket = cluster.submit(node, put("k", "1"), Span::from_secs(2));
    cluster.advance(Span::from_secs(3));
    assert_eq!(cluster.answer(node, ticket), Some(&Err(RequestError::OutcomeUnknown)));
}

#[test]
fn a_deposed_leader_answers_no_linearizable_read() {
    let mut cluster = Cluster::new(3);
    let old = cluster.elect();
    cluster.isolate(old);
    let early = cluster.read(old, Span::from_secs(2));
    cluster.settle();
    assert_eq!(cluster.answer(old, early), None, "no quorum has confirmed it");
    cluster.advance(Span::from_secs(3));
    let node = cluster.node_other_than(old);
    let write = cluster.submit(node, put("k", "2"), TIMEOUT);
    cluster.settle();
    assert!(matches!(cluster.answer(node, write), Some(Ok(_))));
    assert!(matches!(cluster.answer(old, early), Some(Err(_))));
    let late = cluster.read(old, Span::from_secs(2));
    cluster.advance(Span::from_secs(3));
    assert_eq!(cluster.answer(old, late), Some(&Err(RequestError::NoLeader)));
}

#[test]
fn lock_with_unknown_outcome_is_released() {
    // The leader cannot reach its followers for a moment. The caller gets "unknown", but then the
    // entry commits after all. Its lease is bound to a connection whose request already got
    // a response. So nobody would ever end the lease, and the host would renew it for ever.
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    let node = cluster.node_other_than(leader);
    cluster.isolate(leader);
    cluster.cut.remove(&(node, leader));
    let ttl = Span::from_secs(4);
    let lost = cluster.submit(node, lock("l", ttl), Span::from_millis(300));
    cluster.advance(Span::from_millis(400));
    assert_eq!(cluster.answer(node, lost), Some(&Err(RequestError::OutcomeUnknown)));
    cluster.heal();
    cluster.advance(Span::from_secs(1));
    assert_eq!(cluster.leader(), Some(leader), "the entry of the same leader must commit");
    let next = cluster.submit(leader, lock("l", ttl), TIMEOUT);
    cluster.settle();
    assert_eq!(held(cluster.answer(leader, next)), Some(true));
}

#[test]
fn new_leader_continues_from_unapplied_time_stamps() {
    // The wall clock of a cluster's first leader was years behind. The next leader has its entries,
    // but has not applied them. Found by the simulator: the next leader began with its own wall
    // clock, all requests looked years old at once, and a retry was applied twice.
    let early = WallMillis(5_000);
    let mut log = blank_log(NodeId(1), 1);
    let command = Command {
        request: RequestId { node: NodeId(9), boot: Boot(1), sequence: Sequence(1) },
        floor: Sequence(1),
        idempotency: None,
        agent: None,
        fence: None,
        uid: None,
        operation: put("k", "1"),
    };
    let payload = Payload::Command(stamp_command(early, &encode_command(&command)));
    log.entries = vec![Entry { term: Term(1), index: Index(1), payload }];
    log.hard_state = HardState { term: Term(1), vote: None, commit: Index(0) };
    let recovery = Recovery { log, machine: None };
    let replica = Replica::recover(recovery, Options::default(), Rng::new(1), Instant::ZERO);
    let mut replica = replica.expect("the log is consistent");
    let now = Now { instant: Instant::ZERO, wall: WallMillis(1_700_000_000_000) };
    let (ticket, idempotency, deadline) = (Ticket(1), None, Instant::ZERO + TIMEOUT);
    let operation = put("k", "2");
    replica.handle(
        now,
        Event::Submit {
            ticket,
            operation,
            submitter: Submitter { idempotency, ..Submitter::default() },
            priority: Priority::Application,
            deadline,
        },
    );
    while replica.raft().last_index() < Index(3) {
        for action in replica.poll(now) {
            if let Action::Write { token, .. } = action {
                replica.handle(now, Event::Written(token));
            }
        }
    }
    let entry = replica.raft().entry(Index(3)).expect("the command was appended");
    let Payload::Command(bytes) = &entry.payload else { panic!("{entry:?} is not a command") };
    assert_eq!(decode_stamp(bytes), Ok(early));
}

#[test]
fn late_grant_does_not_revive_an_expired_lock() {
    // A host requests a lock and is then partitioned. The lock is granted, expires, and is granted
    // to another host. Then the first host is back. Its host lease has a longer time to live, and
    // is confirmed before the host has applied the grant and the expiry of its lock. Found by the
    // simulator: the confirmation extended the lease deadline of the lock, and two hosts held it.
    let mut options = Options::default();
    (options.raft.append_entries_max, options.raft.inflight_messages_max) = (1, 1);
    let mut cluster = Cluster::with(3, &options);
    let leader = cluster.elect();
    let late = cluster.node_other_than(leader);
    let mut others = cluster.replicas.keys().copied();
    let other =
        others.find(|&node| node != leader && node != late).expect("the cluster has three nodes");
    // The first lock of a host creates the host lease.
    let earlier = cluster.submit(late, lock("earlier", Span::from_secs(60)), TIMEOUT);
    cluster.advance(Span::from_secs(1));
    assert_eq!(held(cluster.answer(late, earlier)), Some(true));
    cluster.cut.insert((leader, late));
    let (ttl, patient) = (Span::from_secs(4), Span::from_secs(60));
    let first = cluster.submit(late, lock("l", ttl), patient);
    cluster.settle();
    cluster.isolate(late);
    let second = cluster.submit(other, lock("l", patient), patient);
    cluster.advance(Span::from_secs(8));
    assert!(matches!(cluster.answer(other, second), Some(Ok(Outcome::Acquired { .. }))));
    let leader_view = cluster.replicas[&leader].shared_view();
    let holders = || {
        let view = leader_view.read().expect("no test panics while it reads");
        let queue = QueueName { kind: QueueKind::Lock, name: "l".into() };
        view.machine.queue(&queue).map(|queue| queue.holders.len())
    };
    assert_eq!(holders(), Some(1), "the first lease has expired, the second holder remains");
    cluster.heal();
    let carries_entries = |message: &PeerMessage| {
        let PeerMessage::Raft(message) = message else { return false };
        matches!(&message.body, Body::AppendRequest { entries, .. } if !entries.is_empty())
    };
    cluster.lose = carries_entries;
    cluster.advance(Span::from_millis(500));
    cluster.lose = |_| false;
    while cluster.answer(late, first).is_none() {
        cluster.advance_a_little();
        cluster.deliver_some(1);
    }
    let lease_deadline = cluster.lease_deadline(late, granted(cluster.answer(late, first)));
    let state = lease_deadline.map(|lease_deadline| lease_deadline.state);
    assert!(
        matches!(state, None | Some(DeadlineState::Lost)),
        "two hosts hold the lock: {lease_deadline:?}"
    );
}

#[test]
fn a_lock_passes_to_the_next_when_its_holder_is_told_lost_first() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    let (first, second) = {
        let mut others = cluster.replicas.keys().copied().filter(|&node| node != leader);
        (others.next().expect("three"), others.next().expect("three"))
    };
    let ttl = Span::from_secs(4);
    let holder = cluster.submit(first, lock("l", ttl), TIMEOUT);
    cluster.settle();
    assert_eq!(held(cluster.answer(first, holder)), Some(true));
    let lease = granted(cluster.answer(first, holder));
    let waiter = cluster.submit(second, lock("l", ttl), TIMEOUT);
    cluster.settle();
    assert_eq!(held(cluster.answer(second, waiter)), Some(false));
    // The daemon renews the lease for a long time.
    cluster.advance(Span::from_secs(30));
    let lease_deadline =
        cluster.lease_deadline(first, lease).expect("the lease was granted to this node");
    assert_eq!(lease_deadline.state, DeadlineState::Active);
    // Then the holder's host is partitioned.
    cluster.isolate(first);
    let mut lost_at = None;
    let mut free_at = None;
    for _ in 0..100 {
        cluster.advance(Span::from_millis(100));
        let state = cluster.lease_deadline(first, lease).map(|lease_deadline| lease_deadline.state);
        if state == Some(DeadlineState::Lost) {
            lost_at = lost_at.or(Some(cluster.now));
        }
        let view = cluster.replicas[&second].shared_view();
        if view.read().expect("no panic").machine.lease(lease).is_none() {
            free_at = free_at.or(Some(cluster.now));
        }
    }
    let (lost_at, free_at) = (lost_at.expect("told"), free_at.expect("freed"));
    assert!(lost_at < free_at, "promise lost at {lost_at}, lease ended at {free_at}");
}

#[test]
fn a_keepalive_that_a_paused_leader_has_not_confirmed_promises_nothing() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    let node = cluster.node_other_than(leader);
    let ttl = Span::from_secs(10);
    let grant = cluster.submit(node, Operation::GrantLease(lease(ttl, Bind::None)), TIMEOUT);
    cluster.settle();
    let lease = granted(cluster.answer(node, grant));
    cluster.isolate(leader);
    cluster.cut.remove(&(node, leader));
    cluster.cut.remove(&(leader, node));
    // The leader still receives this node's messages, and the two of them are a quorum.
    let kept = cluster.keepalive(node, lease, TIMEOUT);
    cluster.settle();
    assert!(matches!(cluster.answer(node, kept), Some(Ok(Outcome::Done { .. }))));
    cluster.isolate(leader);
    let before = cluster.lease_deadline(node, lease).expect("kept here").valid_for;
    let unconfirmed = cluster.keepalive(leader, lease, Span::from_secs(1));
    cluster.advance(Span::from_millis(500));
    assert_eq!(cluster.answer(leader, unconfirmed), None, "no quorum confirmed it");
    assert_eq!(cluster.lease_deadline(leader, lease), None);
    let after = cluster.lease_deadline(node, lease).expect("kept here").valid_for;
    assert!(after < before, "without a confirmation, the promise gets shorter");
}

#[test]
fn a_lease_that_nobody_keeps_ends_once_after_its_time_and_not_before() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    let grant = Operation::GrantLease(lease(Span::from_secs(5), Bind::None));
    let ticket = cluster.submit(leader, grant, TIMEOUT);
    cluster.settle();
    let lease = granted(cluster.answer(leader, ticket));
    cluster.advance(Span::from_millis(4_990));
    let gone = cluster.keepalive(leader, lease, TIMEOUT);
    cluster.settle();
    assert!(matches!(cluster.answer(leader, gone), Some(Ok(Outcome::Done { .. }))), "alive");
    cluster.advance(Span::from_millis(5_001));
    let gone = cluster.keepalive(leader, lease, TIMEOUT);
    cluster.settle();
    let refused = Outcome::Refused(Refusal::LeaseNotFound { lease });
    assert_eq!(cluster.answer(leader, gone), Some(&Ok(refused)));
}

#[test]
fn a_full_disk_of_the_leader_refuses_writes_and_serves_reads() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    let node = cluster.node_other_than(leader);
    cluster.event(leader, Event::Disk { full: true });
    let write = cluster.submit(node, put("k", "1"), TIMEOUT);
    let read = cluster.read(node, TIMEOUT);
    cluster.settle();
    assert!(matches!(cluster.answer(node, write), Some(Err(RequestError::Unavailable(_)))));
    assert!(matches!(cluster.answer(node, read), Some(Ok(_))));
    cluster.event(leader, Event::Disk { full: false });
    let write = cluster.submit(node, put("k", "1"), TIMEOUT);
    cluster.settle();
    assert!(
        matches!(cluster.answer(node, write), Some(Ok(_))),
        "with free space, writes work again"
    );
}

/// Disks do not become full at the same time. What a leader still accepts must reach the readers on
/// a node whose disk is already low.
#[test]
fn a_low_disk_refuses_writes_as_a_leader_and_takes_them_as_a_follower() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    let node = cluster.node_other_than(leader);
    cluster.event(node, Event::DiskLow { low: true });
    let write = cluster.submit(leader, put("k", "1"), TIMEOUT);
    cluster.settle();
    assert!(matches!(cluster.answer(leader, write), Some(Ok(_))));
    let read = cluster.read(node, TIMEOUT);
    cluster.settle();
    assert!(matches!(cluster.answer(node, read), Some(Ok(_))), "the follower has the new entry");
    // All other disks must be low too, or leadership would be transferred.
    let nodes: Vec<NodeId> = cluster.replicas.keys().copied().filter(|&it| it != leader).collect();
    for other in nodes {
        cluster.event(other, Event::DiskLow { low: true });
    }
    cluster.settle();
    cluster.event(leader, Event::DiskLow { low: true });
    let write = cluster.submit(leader, put("k", "2"), TIMEOUT);
    cluster.settle();
    assert!(matches!(cluster.answer(leader, write), Some(Err(RequestError::Unavailable(_)))));
    cluster.event(leader, Event::DiskLow { low: false });
    let write = cluster.submit(leader, put("k", "2"), TIMEOUT);
    cluster.settle();
    assert!(
        matches!(cluster.answer(leader, write), Some(Ok(_))),
        "with free space, writes work again"
    );
}

#[test]
fn a_draining_node_refuses_new_requests_and_answers_those_under_way() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    let node = cluster.node_other_than(leader);
    let before = cluster.submit(node, put("k", "1"), TIMEOUT);
    cluster.event(node, Event::Drain);
    let after = cluster.submit(node, put("k", "2"), TIMEOUT);
    cluster.settle();
    assert!(matches!(cluster.answer(node, before), Some(Ok(_))));
    assert!(matches!(cluster.answer(node, after), Some(Err(RequestError::Unavailable(_)))));
}

fn has_lease(cluster: &Cluster, node: NodeId, lease: LeaseId) -> bool {
    let view = cluster.replicas[&node].shared_view();
    let view = view.read().expect("no test panics while it reads");
    view.machine.lease(lease).is_some()
}

#[test]
fn a_burst_of_writes_is_compacted_in_small_steps_while_it_lasts() {
    let options = Options { history_revisions: 2_000, ..Options::default() };
    let mut cluster = Cluster::with(3, &options);
    let leader = cluster.elect();
    let mut steps = 0;
    let mut compacted = cluster.replicas[&leader].view().machine.compact_revision();
    for round in 1..=100 {
        for number in 0..30 {
            cluster.submit(leader, put("k", &number.to_string()), TIMEOUT);
        }
        // The leader waits for more writes to append together.
        cluster.advance(Span::from_millis(1));

        let machine = &cluster.replicas[&leader].view().machine;
        assert_eq!(machine.revision().get(), 1 + 30 * round, "the round is not committed");
        let before = std::mem::replace(&mut compacted, machine.compact_revision());
        assert!(compacted.get() - before.get() <= 130, "from {before} to {compacted}");
        assert!(compacted == before || machine.kept_revisions() >= 2_000);
        steps += usize::from(compacted > before);
    }
    assert_eq!(steps, 8, "1,000 surplus revisions go in steps of 120");
}

#[test]
fn a_compaction_that_cannot_be_applied_is_asked_for_once() {
    let options = Options { history_revisions: 10, ..Options::default() };
    let mut cluster = Cluster::with(3, &options);
    let leader = cluster.elect();
    // The leader checks the history after the first write, and not again at the same time.
    for writes in [1, 30] {
        for number in 0..writes {
            cluster.submit(leader, put("k", &number.to_string()), TIMEOUT);
        }
        cluster.settle();
    }
    cluster.event(leader, Event::Disk { full: true });
    cluster.advance(Span::from_secs(10));
    let pending = cluster.replicas[&leader].status().pending;
    assert!(pending <= 1, "{pending} requests wait, all of them for the same compaction");
    cluster.event(leader, Event::Disk { full: false });
    cluster.advance(Span::from_secs(2));
    let view = cluster.replicas[&leader].shared_view();
    let view = view.read().expect("no panic");
    let kept = view.machine.revision().get() - view.machine.compact_revision().get();
    assert_eq!(kept, 10, "with free space, the history is compacted");
}

#[test]
fn node_that_lags_does_not_report_a_new_lease_as_ended() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    let (late, ttl) = (cluster.node_other_than(leader), Span::from_secs(10));
    cluster.paused.insert(late);
    let grant = Operation::GrantLease(lease(ttl, Bind::None));
    let ticket = cluster.submit(leader, grant, TIMEOUT);
    cluster.settle();
    let lease = granted(cluster.answer(leader, ticket));
    cluster.paused.remove(&late);
    // The leader's response arrives before the entries that this node lacks.
    let kept = cluster.keepalive(late, lease, TIMEOUT);
    cluster.settle();
    let told = cluster.answer(late, kept).is_some();
    assert_eq!(told, cluster.lease_deadline(late, lease).is_some(), "an answer needs a promise");
    cluster.advance(Span::from_secs(1));
    assert!(matches!(cluster.answer(late, kept), Some(Ok(Outcome::Done { .. }))));
    assert!(cluster.lease_deadline(late, lease).is_some(), "this node confirmed the lease");
}

#[test]
fn a_retry_under_its_key_through_another_node_repeats_the_answer_even_when_the_store_is_full() {
    let options = Options { store_bytes_max: 500, ..Options::default() };
    let mut cluster = Cluster::with(3, &options);
    let leader = cluster.elect();
    let other = cluster.node_other_than(leader);
    let key = || Some(IdempotencyKey::new(0, "once"));
    let value = "v".repeat(1_000);
    let first = cluster.submit_as(leader, put("k", &value), key(), TIMEOUT);
    cluster.settle();
    assert!(matches!(cluster.answer(leader, first), Some(Ok(Outcome::Put { version: 1, .. }))));
    let fresh = cluster.submit(other, put("k", &value), TIMEOUT);
    let again = cluster.submit_as(other, put("k", &value), key(), TIMEOUT);
    cluster.settle();
    assert_eq!(cluster.answer(other, fresh), Some(&Err(RequestError::QuotaExceeded)));
    assert_eq!(cluster.answer(other, again), cluster.answer(leader, first), "applied once");
}

#[test]
fn a_lease_renewed_through_one_node_is_ended_by_the_next_leader_after_its_promise() {
    let mut cluster = Cluster::new(3);
    let old = cluster.elect();
    let node = cluster.node_other_than(old);
    let ttl = Span::from_secs(8);
    let grant = Operation::GrantLease(lease(ttl, Bind::None));
    let ticket = cluster.submit(old, grant, TIMEOUT);
    cluster.settle();
    let lease = granted(cluster.answer(old, ticket));
    cluster.advance(Span::from_secs(7));
    let kept = cluster.keepalive(node, lease, TIMEOUT);
    cluster.settle();
    assert!(matches!(cluster.answer(node, kept), Some(Ok(Outcome::Done { .. }))));
    cluster.isolate(old);
    let mut lost_at = None;
    let mut gone_at = None;
    for _ in 0..150 {
        cluster.advance(Span::from_millis(100));
        let lease_deadline = cluster.lease_deadline(node, lease);
        if lease_deadline.is_some_and(|lease_deadline| lease_deadline.state == DeadlineState::Lost)
        {
            lost_at = lost_at.or(Some(cluster.now));
        }
        assert!(has_lease(&cluster, old, lease), "a leader without a quorum ended a lease");
        if !has_lease(&cluster, node, lease) {
            gone_at = gone_at.or(Some(cluster.now));
        }
    }
    let (lost_at, gone_at) = (lost_at.expect("told"), gone_at.expect("ended"));
    assert!(lost_at < gone_at, "promise lost at {lost_at}, lease ended at {gone_at}");
    cluster.heal();
    cluster.advance(Span::from_secs(2));
    assert!(!has_lease(&cluster, old, lease), "the old leader applies the end of the lease");
}

#[test]
fn a_read_through_a_follower_while_the_leader_changes_sees_what_the_next_leader_committed() {
    let mut cluster = Cluster::new(3);
    let old = cluster.elect();
    let mut others = cluster.replicas.keys().copied().filter(|&node| node != old);
    let (reader, writer) = (others.next().expect("three"), others.next().expect("three"));
    // The old leader receives the read index request, but nobody receives its responses.
    cluster.cut.extend([(old, reader), (old, writer), (writer, old)]);
    let read = cluster.read(reader, TIMEOUT);
    cluster.settle();
    assert_eq!(cluster.answer(reader, read), None, "no quorum confirms the old leader");
    let mut before = cluster.now;
    let write = cluster.submit(writer, put("k", "new"), TIMEOUT);
    while cluster.answer(writer, write).is_none() {
        cluster.advance(Span::from_millis(10));
        assert!(cluster.now.since(before) < TIMEOUT, "a majority elects a leader and commits");
    }
    before = cluster.now;
    let late = cluster.read(reader, TIMEOUT);
    // Any responses of the old leader arrive now.
    cluster.heal();
    while cluster.answer(reader, late).is_none() {
        cluster.advance(Span::from_millis(10));
        assert!(cluster.now.since(before) < TIMEOUT, "the cluster has a leader");
    }
    assert!(matches!(cluster.answer(reader, late), Some(Ok(_))));
    assert_eq!(cluster.value(reader, "k").as_deref(), Some(b"new".as_slice()));
    assert!(
        matches!(cluster.answer(reader, read), Some(Ok(_))),
        "the read was sent again to the new leader"
    );
}

#[test]
fn rejection_does_not_count_for_an_earlier_attempt() {
    let options = Options { store_bytes_max: 500, ..Options::default() };
    let mut cluster = Cluster::with(5, &options);
    let old = cluster.elect();
    let node = cluster.node_other_than(old);
    // The old leader appends the request to its log, but cannot reach any other node.
    cluster.isolate(old);
    cluster.isolate(node);
    cluster.cut.remove(&(node, old));
    let request = cluster.submit(node, put("k", "1"), Span::from_secs(20));
    cluster.settle();
    cluster.isolate(old);
    cluster.advance(Span::from_secs(4));
    let new = cluster.leader().expect("a majority is up and elects a leader");
    assert!(new != old && new != node, "{new} leads");
    let fill = cluster.submit(new, put("big", &"v".repeat(1_000)), TIMEOUT);
    cluster.settle();
    assert!(matches!(cluster.answer(new, fill), Some(Ok(_))));
    // The node sends the request to the new leader, whose store has reached its quota.
    cluster.heal();
    cluster.isolate(old);
    cluster.advance(Span::from_secs(4));
    assert_eq!(cluster.answer(node, request), None, "the first attempt may still be applied");
    cluster.advance(Span::from_secs(20));
    assert_eq!(cluster.answer(node, request), Some(&Err(RequestError::OutcomeUnknown)));
    let refused = cluster.submit(node, put("k", "2"), TIMEOUT);
    cluster.settle();
    assert_eq!(cluster.answer(node, refused), Some(&Err(RequestError::QuotaExceeded)));
}

#[test]
fn entry_of_a_newer_version_stops_the_node() {
    let mut log = blank_log(NodeId(1), 1);
    let entry = |index, payload| Entry { term: Term(1), index: Index(index), payload };
    log.entries = vec![
        entry(1, Payload::Command(bytes::Bytes::from_static(b"\xff\xff\xff"))),
        entry(2, Payload::Empty),
    ];
    log.hard_state = HardState { term: Term(1), vote: None, commit: Index(2) };
    let mut options = Options::default();
    // The core hands out one entry at a time.
    options.raft.inflight_bytes_max = 1;
    let recovery = Recovery { log, machine: None };
    let mut replica = Replica::recover(recovery, options, Rng::new(1), Instant::ZERO)
        .expect("the log is consistent");
    let wall = quorumd_base::WallMillis(1);
    let actions = replica.poll(crate::replica::Now { instant: Instant::ZERO, wall });
    let fatal =
        |action: &&Action| matches!(action, Action::Fatal(reason) if reason.contains("upgrade"));
    assert_eq!(actions.iter().filter(fatal).count(), 1);
    let view = replica.shared_view();
    let applied = view.read().expect("no panic").machine.applied_index();
    assert_eq!(applied, Index(0));
}

/// This is why a follower does not commit by itself: see `docs/internals/raft.md`.
#[test]
fn reads_and_renewals_go_on_if_one_follower_dies_during_a_write_and_the_other_stalls() {
    let (mut cluster, leader) = Cluster::with_leader();
    let lease = cluster.grant(leader, Span::from_secs(10), Bind::None);
    let dying = cluster.node_other_than(leader);
    let stalled = *cluster.replicas.keys().find(|it| ![leader, dying].contains(it)).unwrap();
    cluster.slow.insert(stalled, Span::from_secs(4));

    let write = cluster.submit(dying, put("a", "1"), TIMEOUT);
    cluster.deliver_some(1);
    cluster.cut.insert((dying, leader));
    cluster.settle();
    assert!(cluster.replicas[&dying].raft().durable() > cluster.replicas[&leader].raft().commit());
    assert_eq!(cluster.answer(dying, write), None);
    cluster.paused.insert(dying);

    let tickets = [cluster.read(leader, TIMEOUT), cluster.keepalive(leader, lease, TIMEOUT)];
    cluster.settle();
    assert!(tickets.iter().all(|&ticket| matches!(cluster.answer(leader, ticket), Some(Ok(_)))));
}
