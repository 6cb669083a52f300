//! Tests that rows from a damaged disk or a faulty peer are refused without a panic.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorumd_base::{
    Boot, Epoch, Index, LeaseId, NodeId, RequestId, Revision, Rng, Sequence, Span, Term, Token,
    WallMillis,
};

use super::{
    Acquire, Author, Bind, Cause, Command, Condition, EndReason, HoldEnd, Holder, IdempotencyKey,
    Mode, NewLease, Operation, Outcome, QueueKind, QueueName, Remembered, RestoreError, Row,
    RowKey, Selection, StateMachine, WaitPolicy, check, parse_queue_key, queue_key, queue_prefix,
};

/// Returns a state with at least one row of every kind, including history and tombstones.
fn state() -> StateMachine {
    let mut state = StateMachine::new(Epoch(1));
    let put = |key: &'static str, value: &'static str, lease| Operation::Put {
        key: Bytes::from(key),
        value: Bytes::from(value),
        lease,
        condition: Condition::None,
    };
    let delete = |key: &'static str| Operation::Delete {
        selection: Selection::Key(Bytes::from(key)),
        condition: Condition::None,
    };
    let lease = NewLease {
        ttl: Span::from_secs(10),
        bind: Bind::Process,
        pid: Some(7),
        uid: 1_000,
        info: "app".to_owned(),
        process: Some("kernel.1.7.i9".to_owned()),
    };
    let acquire = Operation::Acquire(Acquire {
        queue: QueueName { kind: QueueKind::Lock, name: Bytes::from_static(b"l") },
        holder: Holder::New(lease),
        slots: 2,
        mode: Mode::Exclusive,
        value: Bytes::new(),
        wait_policy: WaitPolicy::Wait,
    });
    let operations = [
        put("a", "1", None),
        put("a", "2", None),
        delete("a"),
        put("a", "3", None),
        acquire,
        put("b", "1", None),
        delete("b"),
        Operation::Compact { revision: Revision(3) },
    ];
    for (operation, sequence) in operations.into_iter().zip(1..) {
        let key = IdempotencyKey::new(0, &format!("k{sequence}"));
        let command = Command {
            request: RequestId { node: NodeId(1), boot: Boot(1), sequence: Sequence(sequence) },
            floor: Sequence(2),
            idempotency: (sequence % 3 == 0).then_some(key),
            agent: None,
            fence: None,
            uid: None,
            operation,
        };
        state.apply(Index(sequence), Term(1), WallMillis(sequence), &command);
    }
    check(&state);
    state
}

fn restore(rows: &BTreeMap<RowKey, Row>) -> Result<StateMachine, RestoreError> {
    StateMachine::restore(rows.clone())
}

/// A restore fails if any row is missing, or if a row appears twice. Only the counters have an
/// error of their own for a missing row.
#[test]
fn restore_detects_missing_rows() {
    let rows: BTreeMap<RowKey, Row> = state().all_rows().into_iter().collect();
    assert!(restore(&rows).is_ok(), "the unchanged rows are refused");
    for key in rows.keys() {
        let mut less = rows.clone();
        less.remove(key);
        let error = restore(&less).err();
        assert!(error.is_some(), "nobody notices that {key:?} is missing");
        assert!(!error.unwrap().to_string().is_empty());
    }
    let twice = rows.clone().into_iter().chain(rows.clone());
    assert!(matches!(StateMachine::restore(twice), Err(RestoreError::Order(_))));
    assert!(matches!(StateMachine::restore([]), Err(RestoreError::MetaMissing)));
}

/// A restore fails if two rows were exchanged, or if any field was changed.
#[test]
fn restore_detects_changed_rows() {
    let rows: BTreeMap<RowKey, Row> = state().all_rows().into_iter().collect();
    for a in rows.keys() {
        for b in rows.keys() {
            if rows[a] == rows[b] {
                continue;
            }
            let mut exchanged = rows.clone();
            exchanged.insert(a.clone(), rows[b].clone());
            exchanged.insert(b.clone(), rows[a].clone());
            assert!(restore(&exchanged).is_err(), "exchanging {a:?} and {b:?} is not noticed");
        }
    }
    for (key, row) in &rows {
        for (rank, changed) in changed(row).into_iter().enumerate() {
            let mut rows = rows.clone();
            rows.insert(key.clone(), changed);
            assert!(restore(&rows).is_err(), "change {rank} of {key:?} is not noticed");
        }
    }
}

const STRANGER: Author =
    Author { node: NodeId(9), uid: None, at: WallMillis(0), cause: Cause::Request, order: 0 };

/// Returns copies of the row, each with another field changed.
fn changed(row: &Row) -> Vec<Row> {
    match row.clone() {
        Row::Hold(hold) => {
            let mut holds = vec![hold; 9];
            holds[0].token = Token(99);
            holds[1].queue.name = Bytes::from_static(b"other");
            holds[2].node = NodeId(9);
            holds[3].pid = Some(9);
            holds[4].uid = 9;
            holds[5].info = "other".to_owned();
            holds[6].since = WallMillis(99);
            let end = HoldEnd { at: WallMillis(99), reason: EndReason::Exited, log_time: None };
            holds[7].end = Some(end);
            holds[8].end = Some(HoldEnd { reason: EndReason::Expired, ..end });
            holds.into_iter().map(Row::Hold).collect()
        }
        Row::Gap(it) => vec![
            Row::Gap(super::Gap { has_lost_writes: !it.has_lost_writes, ..it }),
            Row::Gap(super::Gap { is_rise: !it.is_rise, ..it }),
        ],
        Row::LateHolder => Vec::new(),
        Row::RepeatedAcquire(it) => {
            vec![Row::RepeatedAcquire(quorumd_base::RequestId { node: NodeId(9), ..it })]
        }
        Row::Idempotency(it) => vec![
            Row::Idempotency(Remembered { wall: WallMillis(it.wall.0 + 1), ..it.clone() }),
            Row::Idempotency(Remembered { wall: WallMillis(u64::MAX), ..it.clone() }),
            Row::Idempotency(Remembered { fingerprint: it.fingerprint + 1, ..it.clone() }),
            Row::Idempotency(Remembered { outcome: Outcome::Duplicate, ..it }),
            Row::Idempotency(Remembered { outcome: Outcome::Done { revision: Revision(9) }, ..it }),
        ],
        Row::Lease(lease) => {
            let mut leases = vec![lease; 11];
            leases[0].id = LeaseId(0);
            leases[1].ttl = Span::from_secs(11);
            leases[2].bind = Bind::Connection;
            leases[3].parent = Some(LeaseId(1));
            leases[4].node = NodeId(9);
            leases[5].boot = Boot(9);
            leases[6].pid = Some(9);
            leases[7].uid = 9;
            leases[8].info = "other".to_owned();
            leases[9].generation = 9;
            leases[10].owned_by_place ^= true;
            leases.into_iter().map(Row::Lease).collect()
        }
        Row::Meta(meta) => {
            let mut metas = vec![meta; 7];
            metas[0].revision = Revision(0);
            metas[1].revision = metas[1].revision.next();
            metas[2].revision = Revision(u64::MAX - 1);
            metas[3].compact_revision = Revision(4);
            metas[4].compact_revision = Revision(u64::MAX);
            metas[5].leases_created += 1;
            metas[6].digest ^= 1;
            metas.into_iter().map(Row::Meta).collect()
        }
        Row::Queue { slots } => vec![Row::Queue { slots: 0 }, Row::Queue { slots: slots + 1 }],
        Row::AppliedRequests { boot, floor, applied, since } => [
            (boot.next(), floor, applied.clone(), since),
            (boot, floor.previous(), applied.clone(), since),
            (boot, Sequence(99), applied.clone(), since),
            (boot, floor, applied.clone(), since.next()),
            (boot, floor, applied.into_iter().skip(1).collect(), since),
        ]
        .map(|(boot, floor, applied, since)| Row::AppliedRequests { boot, floor, applied, since })
        .into(),
        Row::Tombstone { .. } => vec![Row::Tombstone { author: Some(STRANGER) }],
        Row::Version { value, create_revision, version, lease, author } => {
            let row = |create_revision, version, lease| Row::Version {
                value: value.clone(),
                create_revision,
                version,
                lease,
                author,
            };
            vec![
                Row::Tombstone { author },
                Row::Version {
                    value: value.clone(),
                    create_revision,
                    version,
                    lease,
                    author: Some(STRANGER),
                },
                row(create_revision.next(), version, lease),
                row(create_revision, version + 1, lease),
                row(create_revision, u64::MAX, lease),
                row(create_revision, 0, lease),
                row(create_revision, version, Some(LeaseId(1))),
                Row::Version {
                    value: Bytes::from_static(b"other"),
                    create_revision,
                    version,
                    lease,
                    author,
                },
            ]
        }
    }
}

/// Tests names and keys of random bytes. A key is a queue entry only in the one spelling that the
/// machine writes.
#[test]
fn queue_keys_have_one_spelling() {
    let mut rng = Rng::new(1);
    for kind in [QueueKind::Barrier, QueueKind::Election, QueueKind::Lock] {
        for _ in 0..2_000 {
            let length = rng.below(6) as usize;
            let name: Vec<u8> = (0..length).map(|_| rng.below(256) as u8).collect();
            let queue = QueueName { kind, name: name.into() };
            let lease = LeaseId(rng.next_u64() >> rng.below(64));
            let shared = kind == QueueKind::Lock && rng.chance(1, 2);
            let mode = if shared { Mode::Shared } else { Mode::Exclusive };
            let key = queue_key(&queue, lease, mode);
            assert!(key.starts_with(&queue_prefix(&queue)), "{key:?}");
            let expected = (lease != LeaseId(0)).then(|| (queue.clone(), lease, mode));
            assert_eq!(parse_queue_key(&key), expected, "{key:?}");
        }
    }
    let letters = b"_locks/elections/%2F%2f+-aA0";
    for _ in 0..20_000 {
        let length = rng.below(12) as usize;
        let mut key = b"_locks/".to_vec();
        key.extend((0..length).map(|_| letters[rng.below(letters.len() as u64) as usize]));
        if let Some((queue, lease, mode)) = parse_queue_key(&key) {
            assert_eq!(
                queue_key(&queue, lease, mode),
                key,
                "another spelling of {queue:?} {lease}"
            );
        }
    }
    for key in [
        "",
        "_locks/",
        "_locks/a",
        "_locks/a/",
        "_locks/a/+1",
        "_locks/a/01",
        "_locks/a/0",
        "_locks/%61/1",
        "_locks/%2f/1",
        "_locks/%+f/1",
        "_locks/%2/1",
        "_locks/a/1/2",
        "locks/a/1",
        "_locks/a/A",
        "_locks/a/11111111111111111",
        "_locks/a/1.share",
        "_locks/a/1.shared.shared",
        "_locks/a/.shared",
        "_elections/a/1.shared",
        "_barriers/a/1.shared",
    ] {
        assert_eq!(parse_queue_key(key.as_bytes()), None, "{key}");
    }
}
