//! Tests what entries do in format 2, and that they still do the same as before in format 1.

use bytes::Bytes;

use crate::base::{Boot, Epoch, NodeId, RequestId, Revision, Sequence, Span, Term, WallMillis};
use crate::state::{
    Acquire, BackupRecord, Bind, Command, Condition, EpochStart, Holder, IdempotencyKey, Mode,
    NewLease, Operation, Outcome, QueueKind, QueueName, Refusal, Row, Selection, Stamp,
    StateMachine, WaitPolicy, check,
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
    let command = Command { request, floor: request.sequence, idempotency, uid: None, operation };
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
