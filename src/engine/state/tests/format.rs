//! Tests what entries do in format 2, and that they still do the same as before in format 1.

use bytes::Bytes;
use quorumd_base::{
    Boot, Epoch, LeaseId, NodeId, RequestId, Revision, Sequence, Span, Term, WallMillis, limits,
};

use crate::state::lease::numbered_lease;
use crate::state::{
    Acquire, BackupRecord, Bind, Command, Condition, EpochStart, Holder, IdempotencyKey, Limit,
    Mode, NewLease, Operation, Outcome, QueueKind, QueueName, Refusal, Row, Selection, Stamp,
    StateMachine, Txn, TxnOperation, WaitPolicy, check,
};

fn new_store() -> StateMachine {
    StateMachine::founded(Some(Epoch(7 << 20)))
}

fn apply_as(
    machine: &mut StateMachine,
    key: Option<&str>,
    wall: Option<u64>,
    operation: Operation,
) -> Outcome {
    let index = machine.applied_index().next();
    let request = RequestId { node: NodeId(1), boot: Boot(1), sequence: Sequence(index.get()) };
    let idempotency = key.map(|key| IdempotencyKey::new(0, key));
    let command = Command {
        request,
        floor: request.sequence,
        idempotency,
        agent: None,
        fence: None,
        uid: None,
        operation,
    };
    let stamp = Stamp { log: WallMillis(index.get()), wall: wall.map(WallMillis) };
    let outcome = machine.apply(index, Term(1), stamp, &command).outcome;
    check(machine);
    outcome
}

fn apply(machine: &mut StateMachine, operation: Operation) -> Outcome {
    apply_as(machine, None, None, operation)
}

fn put(value: &'static str) -> Operation {
    Operation::Put { key: "k".into(), value: value.into(), lease: None, condition: Condition::None }
}

fn value(machine: &StateMachine) -> Bytes {
    machine.get(b"k", None).unwrap().unwrap().value
}

fn lock() -> QueueName {
    QueueName { kind: QueueKind::Lock, name: "l".into() }
}

fn acquire(pid: u32) -> Operation {
    let (ttl, info) = (Span::from_secs(5), format!("pid {pid}"));
    let lease = NewLease { ttl, bind: Bind::None, pid: Some(pid), uid: 0, info, process: None };
    Operation::Acquire(Acquire {
        queue: lock(),
        holder: Holder::New(lease),
        slots: 1,
        mode: Mode::Exclusive,
        value: Bytes::new(),
        wait_policy: WaitPolicy::Wait,
    })
}

#[test]
fn idempotency_key_of_another_request_is_refused_in_format_2() {
    for (mut machine, is_refused) in [(new_store(), true), (StateMachine::founded(None), false)] {
        let first = apply_as(&mut machine, Some("a"), None, put("1"));
        let expected =
            if is_refused { Refusal::IdempotencyKeyReused.into() } else { first.clone() };
        assert_eq!(apply_as(&mut machine, Some("a"), None, put("2")), expected);
        assert_eq!(apply_as(&mut machine, Some("a"), None, put("1")), first);
        assert_eq!(value(&machine), "1");
    }
}

#[test]
fn retry_may_come_from_another_process_or_follow_the_last_part() {
    let selection = Selection::Prefix("k".into());
    let whole = Operation::Delete { selection: selection.clone(), condition: Condition::None };
    let last_part = Operation::DeleteRest { selection, after: "k5".into(), deleted: 1_000 };
    for (first, retry) in [(acquire(1), acquire(2)), (last_part, whole)] {
        let mut machine = new_store();
        let first = apply_as(&mut machine, Some("a"), None, first);
        assert_eq!(apply_as(&mut machine, Some("a"), None, retry), first);
    }
}

#[test]
fn lease_that_ends_with_one_process_is_not_repeated_for_another() {
    let grant = |pid| {
        let (ttl, info) = (Span::from_secs(5), String::new());
        Operation::GrantLease(NewLease {
            ttl,
            bind: Bind::Process,
            pid: Some(pid),
            uid: 0,
            info,
            process: None,
        })
    };
    let mut machine = new_store();
    let first = apply_as(&mut machine, Some("a"), None, grant(1));
    assert_eq!(apply_as(&mut machine, Some("a"), None, grant(1)), first);
    assert_eq!(
        apply_as(&mut machine, Some("a"), None, grant(2)),
        Refusal::IdempotencyKeyReused.into()
    );
}

fn unbound() -> NewLease {
    let (ttl, info) = (Span::from_secs(5), String::new());
    NewLease { ttl, bind: Bind::None, pid: None, uid: 0, info, process: None }
}

fn grant(machine: &mut StateMachine, chosen: Option<LeaseId>) -> Option<LeaseId> {
    let choose = |id| Operation::GrantChosenLease { id, lease: unbound() };
    match apply(machine, chosen.map_or(Operation::GrantLease(unbound()), choose)) {
        Outcome::Granted { lease, .. } => Some(lease),
        Outcome::Refused(Refusal::PreconditionFailed { .. }) => None,
        other => panic!("{other:?}"),
    }
}

fn revoke(lease: LeaseId) -> Operation {
    Operation::RevokeLeases { leases: vec![lease], by: None }
}

#[test]
fn chosen_id_is_free_again_after_its_lease_and_is_safe_from_its_expiry() {
    let (mut machine, id) = (new_store(), LeaseId(u64::MAX));
    assert_eq!([(); 2].map(|()| grant(&mut machine, Some(id))), [Some(id), None]);
    let leases = vec![(id, machine.lease(id).unwrap().generation)];
    apply(&mut machine, revoke(id));
    assert_eq!(grant(&mut machine, Some(id)), Some(id));
    apply(&mut machine, Operation::ExpireLeases { term: Term(1), leases });
    assert!(machine.lease(id).is_some());
}

#[test]
fn numbered_and_chosen_leases_never_take_an_id_from_each_other() {
    let mut upgraded = StateMachine::founded(None);
    apply(&mut upgraded, Operation::RaiseFormat { term: Term(1), format: 2 });
    for mut machine in [new_store(), upgraded] {
        for _ in 0..20 {
            let next = numbered_lease(machine.leases_created + 2);
            assert_eq!(grant(&mut machine, Some(next)), Some(next));
            let numbered = grant(&mut machine, None).unwrap();
            assert_ne!(numbered, next);
            apply(&mut machine, revoke(numbered));
            assert_eq!(grant(&mut machine, Some(numbered)), None);
        }
    }
}

fn txn(then: impl IntoIterator<Item = TxnOperation>) -> Operation {
    Operation::Txn(Txn { then: then.into_iter().collect(), ..Txn::default() })
}

fn set(key: impl ToString, lease: Option<LeaseId>) -> TxnOperation {
    TxnOperation::Put { key: key.to_string().into(), value: Bytes::new(), lease }
}

#[test]
#[ignore = "long: at the limits of size"]
fn long_a_lease_and_a_deletion_take_ten_thousand_keys_in_format_2() {
    let mut machine = new_store();
    let lease = grant(&mut machine, None);
    apply(&mut machine, txn((1..limits::LEASE_KEYS_MAX).map(|key| set(key, lease))));
    assert!(matches!(apply(&mut machine, txn([set("last", lease)])), Outcome::Txn { .. }));
    assert_eq!(
        apply(&mut machine, txn([set("more", lease)])),
        Refusal::TooLarge(Limit::LeaseKeys).into()
    );
    apply(&mut machine, txn([TxnOperation::Delete(Selection::Prefix(Bytes::new()))]));
    assert_eq!((machine.live_bytes(), machine.revision()), (0, Revision(4)));
}

#[test]
fn order_of_a_transaction_is_saved_in_format_2() {
    for (mut machine, expected) in [(new_store(), [2, 1, 0]), (StateMachine::founded(None), [0; 3])]
    {
        apply(&mut machine, put("1"));
        apply(
            &mut machine,
            txn([set("z", None), TxnOperation::Delete(Selection::Key("k".into())), set("a", None)]),
        );
        let saved = machine.take_unsaved().changes().into_iter();
        let restored = StateMachine::restore(saved.map(|it| (it.key, it.row.unwrap()))).unwrap();
        let events = &restored.events_from(Revision(3)).next().unwrap().events;
        assert_eq!(events.iter().map(|event| event.order).collect::<Vec<_>>(), expected);
    }
}

#[test]
fn holds_show_the_wall_clock_and_keep_their_order_when_it_goes_back() {
    let mut machine = new_store();
    for wall in [9_000_000, 5_000] {
        let Outcome::Acquired { token, .. } = apply_as(&mut machine, None, Some(wall), acquire(1))
        else {
            panic!("the lock is free")
        };
        apply_as(
            &mut machine,
            None,
            Some(wall),
            Operation::Release { queue: lock(), token, by: None },
        );
    }
    let newest_first: Vec<u64> = machine.past_holds(&lock()).map(|hold| hold.since.0).collect();
    assert_eq!(newest_first, [5_000, 9_000_000]);
}

#[test]
fn recovery_drops_a_long_history_and_an_unfinished_restore() {
    let mut machine = new_store();
    for _ in 0..300 {
        apply(&mut machine, put("1"));
    }
    apply(&mut machine, Operation::BeginRestoreAt { id: 1, revision: Revision(0) });
    apply(&mut machine, Operation::StartEpoch { start: Some(EpochStart::draw(WallMillis(0), 3)) });
    assert_eq!((machine.revision(), machine.epoch()), (Revision(10_000_301), Epoch(8 << 20 | 3)));
    assert_eq!(machine.history_bytes(), machine.live_bytes());
    let finish = Operation::FinishRestore { id: 1, keys: 0, epoch: None };
    assert_eq!(apply(&mut machine, finish), Refusal::RestoreEnded.into());
}

#[test]
fn equal_values_of_snapshots_and_backups_take_no_further_memory() {
    let (mut machine, mut leader) = (new_store(), new_store());
    apply(&mut machine, put("same"));
    let before = value(&machine);
    apply(&mut leader, put("other"));
    apply(&mut leader, put("same"));
    let mut received = Vec::new();
    for (key, mut row) in leader.all_rows() {
        machine.share_memory(&key, &mut row);
        if let Row::Version { value, .. } = row {
            received.push((value.as_ptr() == before.as_ptr(), value));
        }
    }
    assert_eq!(received, [(false, "other".into()), (true, "same".into())]);

    let records = vec![BackupRecord { key: "k".into(), value: "same".into() }];
    apply(&mut machine, Operation::BeginRestoreAt { id: 1, revision: Revision(0) });
    apply(&mut machine, Operation::RestoreKeys { id: 1, records });
    apply(&mut machine, Operation::FinishRestore { id: 1, keys: 1, epoch: Some(Epoch(0)) });
    assert_eq!((machine.epoch(), value(&machine).as_ptr()), (Epoch(8 << 20), before.as_ptr()));
}
