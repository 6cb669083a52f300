//! Tests which nodes may change which names, with and without reservations.

use bytes::Bytes;
use quorumd_base::{
    Boot, Epoch, Instant, LeaseId, NodeId, Priority, RequestId, Revision, Rng, Sequence, Span,
    Term, Token, WallMillis,
};

use super::admission::{Admission, Pressure};
use super::reservations::{Origin, Reservations};
use crate::replica::tests::cluster::{lease, put};
use crate::state::{
    Acquire, Bind, Command, Condition, Holder, IdempotencyKey, Mode, Operation, Outcome, QueueKind,
    QueueName, Selection, StateMachine, Txn, TxnOperation, WaitPolicy, queue_key,
};
use crate::wire::{ForwardRefusal, ForwardedCommand, encode_command};

struct Store {
    machine: StateMachine,
    sequence: u64,
}

impl Store {
    fn new(reservations: &[(&str, &str)]) -> Self {
        let mut store = Self { machine: StateMachine::new(Epoch(1)), sequence: 0 };
        for (name, value) in reservations {
            store.apply(1, put(&format!("_access/{name}"), value));
        }
        store
    }

    fn command(&mut self, node: u64, operation: Operation) -> Command {
        self.sequence += 1;
        let sequence = Sequence(self.sequence);
        let request = RequestId { node: NodeId(node), boot: Boot(1), sequence };
        Command {
            request,
            floor: Sequence(1),
            idempotency: None,
            agent: None,
            fence: None,
            uid: None,
            operation,
        }
    }

    fn apply(&mut self, node: u64, operation: Operation) -> Outcome {
        let command = self.command(node, operation);
        self.apply_command(&command)
    }

    fn apply_command(&mut self, command: &Command) -> Outcome {
        let index = self.machine.applied_index().next();
        self.machine.apply(index, Term(1), WallMillis(0), command).outcome
    }

    /// Offers a command to a leader with this state. Returns true if the leader will append it.
    fn offer(&self, leader: &mut Admission, command: &Command) -> Result<bool, ForwardRefusal> {
        let RequestId { node: NodeId(number), sequence, .. } = command.request;
        let forwarded = ForwardedCommand {
            sequence,
            attempt: 1,
            command: encode_command(command),
            priority: Priority::Application,
        };
        let pressure = Pressure {
            disk_full: false,
            disk_low: false,
            log_full: false,
            now: Instant::default(),
            store_bytes_max: 1 << 30,
        };
        leader.offer(node(number, &format!("n{number}")), &forwarded, &self.machine, pressure)?;
        leader.release_backlog(0, pressure.now);
        Ok(leader.accepted().iter().any(|accepted| accepted.request == command.request))
    }

    fn allows(&self, origin: Origin<'_>, operation: &Operation) -> bool {
        Reservations::read(&self.machine).allow(origin, operation, &self.machine)
    }
}

fn node(number: u64, name: &str) -> Origin<'_> {
    Origin { node: NodeId(number), name: Some(name), votes: true, leads: false, term: Term(1) }
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn delete(prefix: &str) -> Operation {
    Operation::Delete { selection: Selection::Prefix(bytes(prefix)), condition: Condition::None }
}

fn queue(kind: QueueKind, name: &str) -> QueueName {
    QueueName { kind, name: bytes(name) }
}

fn acquire(kind: QueueKind, name: &str) -> Operation {
    Operation::Acquire(Acquire {
        queue: queue(kind, name),
        holder: Holder::New(lease(Span::from_secs(10), Bind::None)),
        slots: 1,
        value: Bytes::new(),
        wait_policy: WaitPolicy::Wait,
        mode: Mode::Exclusive,
    })
}

#[test]
fn names_are_reserved_for_the_nodes_that_are_named() {
    let store = Store::new(&[
        (
            "app",
            r#"{"nodes":["web*","db"],"write":["app/*"],"lock":["nightly"],"campaign":["e*"]}"#,
        ),
        ("more", r#"{"nodes":["n9"],"write":["app/n9/*"]}"#),
    ]);
    let then = |operation| {
        let txn = Txn { compares: Vec::new(), then: Vec::new(), or_else: vec![operation] };
        Operation::Txn(txn)
    };
    let in_txn = TxnOperation::Put { key: bytes("app/x"), value: Bytes::new(), lease: None };
    let read = TxnOperation::Get(Selection::Key(bytes("app/x")));
    let release =
        Operation::Release { queue: queue(QueueKind::Lock, "nightly"), token: Token(5), by: None };
    let cancel =
        Operation::CancelWait { queue: queue(QueueKind::Barrier, "nightly"), token: Token(5) };
    let proclaim = Operation::Proclaim { name: bytes("e1"), token: Token(5), value: Bytes::new() };
    for (operation, web, other, n9) in [
        (put("app/x", "1"), true, false, false),
        (put("app/n9/x", "1"), true, false, true),
        (put("else", "1"), true, true, true),
        (put("app", "1"), true, true, true),
        (delete("app/"), true, false, false),
        (delete("app/n9/"), true, false, true),
        (delete("a"), true, false, false),
        (delete("b"), true, true, true),
        (delete(""), true, false, false),
        (then(in_txn), true, false, false),
        (then(read), true, true, true),
        (acquire(QueueKind::Lock, "nightly"), true, false, false),
        (acquire(QueueKind::Lock, "nightly2"), true, true, true),
        (acquire(QueueKind::Lock, "e1"), true, true, true),
        (acquire(QueueKind::Barrier, "nightly"), true, false, false),
        (acquire(QueueKind::Election, "e1"), true, false, false),
        (acquire(QueueKind::Election, "nightly"), true, true, true),
        (release, true, false, false),
        (cancel, true, false, false),
        (proclaim, true, false, false),
        // Queue entries cannot be created or deleted by writing their keys.
        (put("_locks/nightly/1f", "1"), false, false, false),
        (delete("_"), false, false, false),
        (delete("_locks/night"), false, false, false),
        // Administration is not reserved. Tokens and joins belong to administration.
        (put("_joins/n10", "1"), true, true, true),
        (put("_access/app", "1"), true, true, true),
        (Operation::Compact { revision: Revision(2) }, true, true, true),
    ] {
        assert_eq!(store.allows(node(2, "web1"), &operation), web, "web1: {operation:?}");
        assert_eq!(store.allows(node(2, "db"), &operation), web, "db: {operation:?}");
        assert_eq!(store.allows(node(3, "other"), &operation), other, "other: {operation:?}");
        assert_eq!(store.allows(node(4, "n9"), &operation), n9, "n9: {operation:?}");
        let stranger = Origin { name: None, ..node(5, "") };
        assert_eq!(store.allows(stranger, &operation), other, "a stranger: {operation:?}");
    }
}

#[test]
fn without_any_reservation_learners_administrate_nothing_and_nobody_writes_places() {
    let mut store = Store::new(&[]);
    let lease = match store.apply(1, acquire(QueueKind::Lock, "nightly")) {
        Outcome::Acquired { lease, .. } => lease,
        other => panic!("{other:?}"),
    };
    let place = queue_key(&queue(QueueKind::Lock, "nightly"), lease, Mode::Exclusive);
    let delete_key =
        |key| Operation::Delete { selection: Selection::Key(key), condition: Condition::None };
    let in_txn = TxnOperation::Put { key: bytes("_locks/a/1"), value: Bytes::new(), lease: None };
    let txn = Txn { compares: Vec::new(), then: vec![in_txn], or_else: Vec::new() };
    let expiry = Operation::ExpireLeases { term: Term(1), leases: Vec::new() };
    for (operation, voter, learner) in [
        (put("_locks/nightly/1f", "1"), false, false),
        (put("_elections/e/1f", "1"), false, false),
        (put("_barriers/b/1f", "ready"), false, false),
        (Operation::Txn(txn), false, false),
        (delete("_locks/"), false, false),
        (expiry, false, false),
        (delete_key(place), true, true),
        (put("app/x", "1"), true, true),
        (put("_tokens/x", "1"), true, false),
        (put("_joins/x", "1"), true, false),
        (put("_access/x", "1"), true, false),
        (put("_ca/rotation", "1"), true, false),
        (put("_ca/authority", "1"), true, false),
        (delete("_ca/"), true, false),
        (Operation::Compact { revision: Revision(2) }, true, false),
        // Each node writes only its own reports on certificates.
        (put("_ca/nodes/web9", "1"), true, true),
        (delete_key(bytes("_ca/signers/web9")), true, true),
        (put("_ca/nodes/web1", "1"), false, false),
        (delete_key(bytes("_ca/nodes/web1")), true, false),
    ] {
        let origin = node(9, "web9");
        assert_eq!(store.allows(origin, &operation), voter, "a voter: {operation:?}");
        let origin = Origin { votes: false, ..origin };
        assert_eq!(store.allows(origin, &operation), learner, "a learner: {operation:?}");
    }
    let reservations = Reservations::read(&store.machine);
    assert!(!reservations.allow_administration(Origin { votes: false, ..node(9, "web9") }));
}

#[test]
fn administration_may_be_reserved() {
    let store = Store::new(&[("admin", r#"{"nodes":["n1"],"admin":true}"#)]);
    let compact = Operation::Compact { revision: Revision(2) };
    for (operation, n1, n2) in [
        (put("_access/x", "1"), true, false),
        (delete("_acc"), true, false),
        (put("_tokens/x", "1"), true, false),
        (put("_joins/n10", "1"), true, false),
        (compact.clone(), true, false),
        (put("app", "1"), true, true),
        (delete(""), true, true),
    ] {
        assert_eq!(store.allows(node(1, "n1"), &operation), n1, "{operation:?}");
        assert_eq!(store.allows(node(2, "n2"), &operation), n2, "{operation:?}");
    }
    let leader = Origin { leads: true, ..node(2, "n2") };
    assert!(store.allows(leader, &compact), "a leader compacts on its own");
    let expiry = |term| Operation::ExpireLeases { term: Term(term), leases: Vec::new() };
    assert!(store.allows(leader, &expiry(1)));
    assert!(!store.allows(node(1, "n1"), &expiry(1)), "only the leader may expire leases");
    assert!(store.allows(node(1, "n1"), &expiry(7)), "an expiry of another term has no effect");
    let reservations = Reservations::read(&store.machine);
    let learner = Origin { votes: false, ..node(1, "n1") };
    assert!(reservations.allow_administration(learner), "the reservation names n1");
    assert!(!reservations.allow_administration(node(2, "n2")));
    assert!(!reservations.allow_administration(Origin { name: None, ..node(2, "") }));
}

/// Revoking a lease releases its locks. So it must not be a way to take a reserved lock from its
/// holder.
#[test]
fn a_lease_with_reserved_names_is_ended_by_its_own_node_or_by_nodes_that_are_named() {
    let value = r#"{"nodes":["n1","n4"],"lock":["nightly"],"write":["app/*"]}"#;
    let mut store = Store::new(&[("app", value)]);
    let mut hold = |operation| match store.apply(2, operation) {
        Outcome::Acquired { lease, .. } | Outcome::Granted { lease, .. } => lease,
        other => panic!("{other:?}"),
    };
    hold(Operation::GrantLease(lease(Span::from_secs(10), Bind::Connection)));
    let locked = hold(acquire(QueueKind::Lock, "nightly"));
    let free = hold(acquire(QueueKind::Lock, "other"));
    let own = Operation::RevokeLeases { leases: vec![free], by: None };
    assert!(store.allows(node(2, "n2"), &own) && !store.allows(node(1, "n1"), &own));
    let revoke = |lease: LeaseId| Operation::RevokeLeases { leases: vec![lease], by: Some(0) };
    for (origin, of_locked, of_free) in
        [(node(1, "n1"), true, true), (node(2, "n2"), true, true), (node(3, "n3"), false, true)]
    {
        assert_eq!(store.allows(origin, &revoke(locked)), of_locked, "{origin:?}");
        assert_eq!(store.allows(origin, &revoke(free)), of_free, "{origin:?}");
    }
    // Revoking a host lease revokes all leases bound on that host.
    let host = store.machine.leases().find(|lease| lease.bind == Bind::Node).map(|it| it.id);
    let host = revoke(host.expect("a bound lease has a parent"));
    assert!(store.allows(node(2, "n2"), &host) && !store.allows(node(1, "n1"), &host));
    assert!(store.allows(Origin { leads: true, ..node(1, "n1") }, &host), "a leader may revoke it");
}

#[test]
fn a_node_removes_its_own_waiter_after_the_name_was_reserved_for_others() {
    let mut store = Store::new(&[]);
    let lock = queue(QueueKind::Lock, "nightly");
    store.apply(1, acquire(QueueKind::Lock, "nightly"));
    store.apply(2, acquire(QueueKind::Lock, "nightly"));
    store.apply(1, put("_access/app", r#"{"nodes":["n1"],"lock":["nightly"]}"#));
    let entries = store.machine.queue(&lock).expect("the lock is held");

    for (entry, is_own) in [(&entries.waiters[0], true), (&entries.holders[0], false)] {
        for operation in [
            Operation::CancelWait { queue: lock.clone(), token: entry.token },
            Operation::Withdraw { queue: lock.clone(), token: entry.token },
        ] {
            assert_eq!(store.allows(node(2, "n2"), &operation), is_own, "{operation:?}");
            assert!(!store.allows(node(3, "n3"), &operation), "{operation:?}");
        }
    }
}

const FOR_N1: [(&str, &str); 1] =
    [("app", r#"{"nodes":["n1"],"lock":["nightly"],"write":["app/*"]}"#)];

fn attach(key: &str, lease: LeaseId) -> Operation {
    let condition = Condition::None;
    Operation::Put { key: bytes(key), value: Bytes::new(), lease: Some(lease), condition }
}

#[test]
fn a_remembered_idempotency_key_gives_no_permission() {
    let (mut store, mut leader) = (Store::new(&FOR_N1), Admission::default());
    let [first, own_retry, foreign_retry] = [1, 1, 2].map(|node| Command {
        idempotency: Some(IdempotencyKey::new(0, "key")),
        ..store.command(node, put("app/x", "1"))
    });
    assert_eq!(store.offer(&mut leader, &foreign_retry), Err(ForwardRefusal::Forbidden));

    store.apply_command(&first);
    assert_eq!(store.offer(&mut leader, &own_retry), Ok(true));
    assert_eq!(store.offer(&mut leader, &foreign_retry), Ok(false), "its outcome stays unknown");
}

#[test]
fn a_release_needs_the_permissions_for_all_that_ends_with_it() {
    let mut store = Store::new(&FOR_N1);
    let Outcome::Acquired { lease, token, .. } = store.apply(1, acquire(QueueKind::Lock, "free"))
    else {
        panic!("the lock is free")
    };
    let release = Operation::Release { queue: queue(QueueKind::Lock, "free"), token, by: None };
    assert!(store.allows(node(2, "n2"), &release));

    store.apply(1, attach("app/x", lease));
    assert!(!store.allows(node(2, "n2"), &release));
    assert!(store.allows(node(1, "n1"), &release));
}

#[test]
fn the_end_of_a_lease_waits_for_reserved_names_that_are_on_their_way_to_it() {
    let grant = || Operation::GrantLease(lease(Span::from_secs(10), Bind::None));
    let Outcome::Granted { lease, .. } = Store::new(&FOR_N1).apply(1, grant()) else {
        panic!("no lease was granted")
    };
    let revoke = || Operation::RevokeLeases { leases: vec![lease], by: Some(0) };

    for (applied, unapplied, is_reserved) in [
        (None, acquire(QueueKind::Lock, "nightly"), true),
        (None, acquire(QueueKind::Lock, "free"), false),
        (Some(grant()), attach("app/x", lease), true),
        (Some(grant()), attach("free", lease), false),
        (Some(grant()), acquire(QueueKind::Lock, "nightly"), false),
    ] {
        let (mut store, mut leader) = (Store::new(&FOR_N1), Admission::default());
        if let Some(operation) = applied {
            store.apply(1, operation);
        }
        let unapplied = store.command(1, unapplied);
        assert_eq!(store.offer(&mut leader, &unapplied), Ok(true));

        let [own, foreign] = [1, 2].map(|node| store.command(node, revoke()));
        assert_eq!(store.offer(&mut leader, &own), Ok(true));
        assert_eq!(store.offer(&mut leader, &foreign), Ok(!is_reserved), "{unapplied:?}");

        store.apply_command(&unapplied);
        leader.applied(&unapplied.request);
        let verdict = if is_reserved { Err(ForwardRefusal::Forbidden) } else { Ok(true) };
        assert_eq!(store.offer(&mut leader, &foreign), verdict, "{unapplied:?}");
    }
}

#[test]
fn invalid_reservations_are_ignored() {
    for value in [
        "",
        "{}",
        "{\"nodes\":[]}",
        "{\"nodes\":[\"n1\"],\"write\":[\"*\"]",
        "{\"nodes\":[\"n1\"],\"write\":[\"*\"]}x",
        "{\"nodes\":[\"n1\"],\"wrote\":[\"*\"]}",
        "{\"nodes\":[\"n1\"],\"write\":[\"a*b\"]}",
        "{\"nodes\":[\"n1\"],\"write\":\"*\"}",
    ] {
        let store = Store::new(&[("x", value)]);
        assert!(Reservations::read(&store.machine).is_empty(), "{value}");
    }
    let store = Store::new(&[("x", r#"{"nodes":["a\"\\é*"],"write":["\\"]}"#)]);
    assert!(store.allows(node(1, "a\"\\éb"), &put("\\", "1")));
    assert!(!store.allows(node(1, "a"), &put("\\", "1")));
}

/// Random bytes neither cause a panic nor count as a reservation.
#[test]
fn no_bytes_make_it_panic() {
    let pieces = ["{", "}", "[", "]", "\"", "nodes", "write", ":", ",", "a*", "true", "\\", "é"];
    let pieces = pieces.into_iter().chain(["admin"]).collect::<Vec<_>>();
    for seed in 0..20_000 {
        let mut rng = Rng::new(seed);
        let count = rng.below(20);
        let index = |rng: &mut Rng| rng.below(pieces.len() as u64) as usize;
        let text: String = (0..count).map(|_| pieces[index(&mut rng)]).collect();
        let store = Store::new(&[("x", &text)]);
        Reservations::read(&store.machine);
    }
}
