//! Tests that each entry does a bounded amount of work, however large the store is.

use bytes::Bytes;
use quorumd_base::{
    Boot, Epoch, LeaseId, NodeId, RequestId, Revision, Sequence, Span, Term, WallMillis, limits,
};
use quorumd_testkit::caught_by;

use crate::replica::tests::cluster::timed_lock;
use crate::state::{
    Acquire, Applied, Bind, Command, Compare, CompareField, CompareOp, Condition, Holder,
    IdempotencyKey, Limit, Mode, NewLease, Operation, Outcome, PageReader, QueueKind, QueueName,
    RangeContent, RangeQuery, Refusal, Selection, StateMachine, Txn, TxnOperation, TxnResult,
    WaitPolicy, check,
};

/// A state machine with its log.
struct Log {
    machine: StateMachine,
    boot: Boot,
}

impl Log {
    fn new() -> Self {
        Self { machine: StateMachine::new(Epoch(1)), boot: Boot(1) }
    }

    fn apply(&mut self, operation: Operation) -> Applied {
        self.apply_as(operation, None)
    }

    fn apply_as(&mut self, operation: Operation, idempotency: Option<IdempotencyKey>) -> Applied {
        let index = self.machine.applied_index().next();
        let sequence = Sequence(index.get());
        let command = Command {
            request: RequestId { node: NodeId(1), boot: self.boot, sequence },
            floor: sequence,
            idempotency,
            agent: None,
            fence: None,
            uid: None,
            operation,
        };
        self.machine.apply(index, Term(1), WallMillis(index.get()), &command)
    }

    /// Applies an operation, and then the rest that each entry leaves. Returns the last outcome and
    /// the number of entries.
    fn finish(&mut self, operation: Operation) -> (Outcome, usize) {
        let (mut next, mut entries) = (operation, 0);
        loop {
            let applied = self.apply(next);
            entries += 1;
            let keys = applied.events.map_or(0, |events| events.events.len());
            let changes = keys + applied.leases.len();
            assert!(changes <= limits::ENTRY_CHANGES_MAX + 2, "{changes} changes in one entry");
            match applied.rest {
                Some(rest) => next = rest,
                None => return (applied.outcome, entries),
            }
        }
    }

    fn grant(&mut self, bind: Bind) -> LeaseId {
        let info = String::new();
        let ttl = Span::from_secs(10);
        let lease = NewLease { ttl, bind, pid: None, uid: 0, info, process: None };
        match self.apply(Operation::GrantLease(lease)).outcome {
            Outcome::Granted { lease, .. } => lease,
            other => panic!("no lease was granted: {other:?}"),
        }
    }

    fn put(&mut self, key: &str, value: &str) -> Applied {
        let (key, value) = (Bytes::from(key.to_owned()), Bytes::from(value.to_owned()));
        self.apply(Operation::Put { key, value, lease: None, condition: Condition::None })
    }

    fn with_keys(count: usize) -> Self {
        let mut log = Self::new();
        for number in 0..count {
            log.put(&format!("key/{number:07}"), "v");
        }
        log
    }
}

fn prefix(prefix: &'static str) -> Operation {
    Operation::Delete { selection: Selection::Prefix(prefix.into()), condition: Condition::None }
}

fn txn(then: Vec<TxnOperation>) -> Txn {
    Txn { then, ..Txn::default() }
}

fn get(prefix: &'static str) -> TxnOperation {
    TxnOperation::Get(Selection::Prefix(prefix.into()))
}

fn refused(outcome: &Outcome) -> Limit {
    match outcome {
        Outcome::Refused(Refusal::TooLarge(limit)) => *limit,
        other => panic!("not refused: {other:?}"),
    }
}

/// A transaction with 128 reads of the empty prefix once returned 12,800,000 records on every
/// member. `api/tests/load_test.rs` measures how long the refusal takes.
#[test]
fn a_transaction_that_reads_or_deletes_too_much_is_refused_as_a_whole() {
    let mut log = Log::with_keys(100_000);
    let reads = txn(vec![get(""); limits::TXN_OPERATIONS_MAX]);
    assert_eq!(refused(&log.machine.read_txn(&reads)), Limit::TxnReadKeys);
    assert_eq!(refused(&log.apply(Operation::Txn(reads)).outcome), Limit::TxnReadKeys);

    let delete = TxnOperation::Delete(Selection::Prefix("key/".into()));
    let deletes = log.apply(Operation::Txn(txn(vec![delete])));
    assert_eq!(refused(&deletes.outcome), Limit::TxnDeletes);
    assert!(deletes.events.is_none(), "a refused transaction changes nothing");
}

#[test]
fn a_transaction_reads_a_limited_number_of_bytes() {
    let mut log = Log::new();
    let value = Bytes::from(vec![b'v'; limits::VALUE_BYTES_MAX]);
    let put = TxnOperation::Put { key: "a".into(), value, lease: None };
    let list = [vec![put.clone()], vec![get("a"); 3]].concat();
    let Outcome::Txn { results, .. } = log.apply(Operation::Txn(txn(list))).outcome else {
        panic!("three large values are within the limit");
    };
    assert_eq!(results.len(), 4);
    let list = [vec![put], vec![get("a"); 4]].concat();
    assert_eq!(refused(&log.apply(Operation::Txn(txn(list))).outcome), Limit::TxnReadBytes);
}

#[test]
fn the_empty_prefix_reads_no_reserved_key() {
    let mut log = Log::new();
    for key in ["Z", "_tokens/a", "`", "a"] {
        log.put(key, "v");
    }
    let Outcome::Txn { results, .. } = log.machine.read_txn(&txn(vec![get(""), get("_")])) else {
        panic!("a read of four keys is refused");
    };
    let keys = |result: &TxnResult| match result {
        TxnResult::Got(records) => records.iter().map(|record| record.key.clone()).collect(),
        _ => Vec::new(),
    };
    assert_eq!(keys(&results[0]), ["Z", "`", "a"]);
    assert_eq!(keys(&results[1]), ["_tokens/a"]);
}

#[test]
fn a_large_prefix_is_deleted_in_parts_and_counted_as_a_whole() {
    let mut log = Log::with_keys(2_500);
    log.put("z", "stays");
    let (outcome, entries) = log.finish(prefix("key/"));
    assert!(matches!(outcome, Outcome::Deleted { deleted: 2_500, .. }), "{outcome:?}");
    assert_eq!(entries, 3);
    assert!(log.machine.get(b"z", None).unwrap().is_some(), "a key without the prefix was deleted");
    // The deleted keys still have a history. Skipping them is limited too.
    let (outcome, _) = log.finish(prefix(""));
    assert!(matches!(outcome, Outcome::Deleted { deleted: 1, .. }), "{outcome:?}");
    check(&log.machine);
}

/// A retry with the same idempotency key must delete the remaining keys too.
#[test]
fn the_outcome_of_a_part_is_not_remembered() {
    let mut log = Log::with_keys(1_500);
    let key = IdempotencyKey::new(0, "k");
    let first = log.apply_as(prefix("key/"), Some(key.clone()));
    assert!(log.machine.idempotent_outcome(&key).is_none(), "half of the keys are left");
    let last = log.apply_as(first.rest.expect("half is left"), Some(key.clone()));
    assert!(last.rest.is_none(), "some keys are left");
    assert_eq!(log.machine.idempotent_outcome(&key), Some(last.outcome));
}

#[test]
fn history_is_forgotten_in_parts() {
    let mut log = Log::with_keys(2_500);
    let (outcome, entries) = log.finish(Operation::Compact { revision: Revision(2_401) });
    assert!(matches!(outcome, Outcome::Compacted { compact_revision: Revision(2_401), .. }));
    assert_eq!(entries, 10);
    check(&log.machine);
}

#[test]
fn leases_end_in_parts_and_each_of_them_whole() {
    let mut log = Log::new();
    let several = |log: &mut Log, bind| (0..1_500).map(|_| log.grant(bind)).collect::<Vec<_>>();
    let leases = several(&mut log, Bind::None);
    let (_, entries) = log.finish(Operation::RevokeLeases { leases, by: None });
    assert_eq!((entries, log.machine.lease_count()), (3, 0));

    let leases = several(&mut log, Bind::None).into_iter().map(|lease| (lease, 1)).collect();
    let (_, entries) = log.finish(Operation::ExpireLeases { term: Term(1), leases });
    assert_eq!((entries, log.machine.lease_count()), (3, 0));

    // All these leases are children of one host lease.
    several(&mut log, Bind::Connection);
    let host = log.machine.leases().find_map(|lease| lease.parent).expect("they have a parent");
    let (_, entries) = log.finish(Operation::RevokeLeases { leases: vec![host], by: None });
    assert_eq!((entries, log.machine.lease_count()), (4, 0));

    several(&mut log, Bind::Connection);
    log.boot = log.boot.next();
    let (_, entries) = log.finish(Operation::NodeBooted);
    assert_eq!((entries, log.machine.lease_count()), (4, 0));
    check(&log.machine);
}

#[test]
fn a_lease_has_a_limited_number_of_keys() {
    let mut log = Log::new();
    let lease = Some(log.grant(Bind::None));
    let put = |number: usize| Operation::Put {
        key: Bytes::from(format!("{number}")),
        value: Bytes::new(),
        lease,
        condition: Condition::None,
    };
    for number in 0..limits::LEASE_KEYS_FORMAT_1_MAX {
        log.apply(put(number));
    }
    assert_eq!(refused(&log.apply(put(limits::LEASE_KEYS_FORMAT_1_MAX)).outcome), Limit::LeaseKeys);
    let again = log.apply(put(0)).outcome;
    assert!(matches!(again, Outcome::Put { version: 2, .. }), "a key that it has: {again:?}");
}

/// The state once kept the whole buffer of a command in memory for a key of three bytes, often with
/// a value of a megabyte.
#[test]
fn the_state_does_not_keep_the_buffer_of_a_command() {
    let mut log = Log::new();
    let buffer = Bytes::from(vec![b'a'; 1_000]);
    let put = |key: Bytes, value: Bytes| TxnOperation::Put { key, value, lease: None };
    let list =
        vec![put(buffer.slice(..3), buffer.slice(3..)), put(buffer.slice(..4), Bytes::new())];
    log.apply(Operation::Txn(txn(list)));
    assert!(buffer.is_unique(), "the state still uses the buffer");
}

#[test]
fn a_page_is_bounded_and_a_count_is_read_in_steps() {
    let log = Log::with_keys(2 * limits::LIST_STEP_KEYS + 1);
    let page = |content| {
        let (limit, bytes_max) = (1, usize::MAX);
        PageReader::new(RangeQuery {
            selection: Selection::Prefix(Bytes::new()),
            start_after: None,
            limit,
            bytes_max,
            at: None,
            content,
        })
    };
    assert_eq!(page(RangeContent::Records).step(&log.machine), Ok(true));
    let mut count = page(RangeContent::Count);
    let steps: Vec<_> = (0..3).map(|_| count.step(&log.machine)).collect();
    assert_eq!(steps, [Ok(false), Ok(false), Ok(true)]);
    assert_eq!(count.into_page().count, 2 * limits::LIST_STEP_KEYS as u64 + 1);
}

fn lock(name: &str) -> QueueName {
    QueueName { kind: QueueKind::Lock, name: name.to_owned().into() }
}

/// A busy lock must not displace the history of the others, and a host that uses a new name for
/// each lock must not fill the memory.
#[test]
fn past_holders_are_bounded_for_each_lock_and_together() {
    let mut log = Log::new();
    let lease = log.grant(Bind::None);
    let hold = |log: &mut Log, name: &str| {
        let acquire = Operation::Acquire(Acquire {
            queue: lock(name),
            holder: Holder::Existing(lease),
            slots: 1,
            mode: Mode::Exclusive,
            value: Bytes::new(),
            wait_policy: WaitPolicy::Try,
        });
        let Outcome::Acquired { token, .. } = log.apply(acquire).outcome else {
            panic!("{name} is held")
        };
        log.apply(Operation::Release { queue: lock(name), token, by: None });
    };
    hold(&mut log, "nightly");
    (0..50).for_each(|_| hold(&mut log, "busy"));
    (0..limits::PAST_HOLDS_MAX - 12).for_each(|number| hold(&mut log, &number.to_string()));
    let past = |log: &Log, name: &str| log.machine.past_holds(&lock(name)).count();
    assert_eq!((past(&log, "nightly"), past(&log, "busy")), (1, limits::PAST_HOLDS_OF_QUEUE_MAX));
    hold(&mut log, "one more");
    hold(&mut log, "and another");
    assert_eq!((past(&log, "nightly"), past(&log, "and another")), (0, 1));
    assert_eq!(log.machine.holds.all.len(), limits::PAST_HOLDS_MAX);
}

#[test]
#[ignore = "slow"]
fn short_locks_displace_no_election_from_format_5_on() {
    for (format, kept) in [(4, 0), (5, 1)] {
        let mut log = Log::new();
        log.apply(Operation::RaiseFormat { term: Term(1), format });
        let holder = Holder::Existing(log.grant(Bind::None));
        let election = QueueName { kind: QueueKind::Election, name: "web".into() };
        let orders = (0..limits::PAST_HOLDS_MAX).map(|order| lock(&order.to_string()));
        for queue in [election.clone()].into_iter().chain(orders) {
            let acquire =
                Acquire { queue: queue.clone(), holder: holder.clone(), ..timed_lock("") };
            log.apply(Operation::Acquire(acquire));
            let token = log.machine.holders(&queue)[0].token;
            log.apply(Operation::Release { queue, token, by: None });
        }
        assert_eq!(log.machine.past_holds(&election).count(), kept);
        assert_eq!(log.machine.holds.all.len(), limits::PAST_HOLDS_MAX);
    }
}

#[test]
fn idle_leases_end_in_parts_and_those_with_a_lock_stay() {
    let mut log = Log::new();
    let leases = Vec::from_iter((0..limits::ENTRY_CHANGES_MAX).map(|_| log.grant(Bind::None)));
    let [ours, etcds] = [leases[0], leases[1]];
    log.apply(Operation::Acquire(Acquire { holder: Holder::Existing(ours), ..timed_lock("l") }));
    let (key, value) = (format!("mutex/{:x}", etcds.get()).into(), Bytes::new());
    log.apply(Operation::Put { key, value, lease: Some(etcds), condition: Condition::None });

    log.finish(Operation::RevokeIdle { leases, by: 0 });
    let left = Vec::from_iter(log.machine.leases().map(|lease| lease.id));
    assert_eq!(left, [ours.min(etcds), ours.max(etcds)]);
}

/// One large value, compared with many equal ones, took a tenth of a second on every member.
#[test]
fn comparisons_of_values_have_a_limit() {
    let mut log = Log::new();
    let value = Bytes::from(vec![b'v'; limits::VALUE_BYTES_MAX]);
    for number in 0..5 {
        let (key, value) = (format!("key/{number}").into(), value.clone());
        log.apply(Operation::Put { key, value, lease: None, condition: Condition::None });
    }
    let compare = |value| Txn {
        compares: vec![Compare {
            keys: Selection::Prefix("key/".into()),
            field: CompareField::Value(value),
            op: CompareOp::Equal,
        }],
        ..Txn::default()
    };
    let refusal = refused(&log.apply(Operation::Txn(compare(value))).outcome);
    assert_eq!(refusal, Limit::TxnReadBytes);
    let outcome = log.apply(Operation::Txn(compare("v".into()))).outcome;
    assert!(matches!(outcome, Outcome::Txn { succeeded: false, .. }), "{outcome:?}");
}

#[test]
fn a_transaction_counts_a_key_each_time_that_it_reads_it() {
    let mut log = Log::with_keys(1_000);
    let reads = txn(vec![get(""); limits::TXN_READ_KEYS_MAX / 1_000 + 1]);
    assert_eq!(refused(&log.apply(Operation::Txn(reads)).outcome), Limit::TxnReadKeys);
}

caught_by!(TxnReadsUnbounded, a_transaction_counts_a_key_each_time_that_it_reads_it());
