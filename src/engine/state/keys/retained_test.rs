//! Compares the logs of keys with lists of all their changes, and tests the budgets of trails.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;
use quorumd_base::{
    Boot, Epoch, LeaseId, NodeId, RequestId, Revision, Rng, Sequence, Span, Term, WallMillis,
    limits,
};

use crate::state::invariants::check_same;
use crate::state::jump::JUMPS_MAX;
use crate::state::{
    Author, BackupRecord, Bind, Cause, Command, Condition, DiffReader, EpochStart, FormerState,
    LogReader, NewLease, Operation, Outcome, QueryError, Row, RowKey, Selection, Stamp,
    StateMachine, Txn, TxnOperation, check,
};

type Change = (Revision, Option<Bytes>, Option<Author>);

struct Store {
    machine: StateMachine,
    saved: BTreeMap<RowKey, Row>,
    /// The node, the user and the time of the next commands.
    sender: (NodeId, Option<u32>, WallMillis),
}

impl Store {
    fn new(epoch: Option<Epoch>) -> Self {
        let sender = (NodeId(1), Some(0), WallMillis(1));
        Self { machine: StateMachine::founded(epoch), saved: BTreeMap::new(), sender }
    }

    /// Applies all parts of a request.
    fn apply(&mut self, mut operation: Operation) -> Outcome {
        let (node, uid, at) = self.sender;
        loop {
            let index = self.machine.applied_index().next();
            let floor = Sequence(index.get());
            let request = RequestId { node, boot: Boot(1), sequence: floor };
            let command = Command {
                request,
                floor,
                idempotency: None,
                agent: None,
                fence: None,
                uid,
                operation,
            };
            let stamp = Stamp { log: WallMillis(index.get()), wall: Some(at) };
            let applied = self.machine.apply(index, Term(1), stamp, &command);
            let Some(rest) = applied.rest else { return applied.outcome };
            operation = rest;
        }
    }

    fn put(&mut self, key: impl Into<Bytes>, value: impl Into<Bytes>, lease: Option<LeaseId>) {
        let (key, value) = (key.into(), value.into());
        self.apply(Operation::Put { key, value, lease, condition: Condition::None });
    }

    fn delete(&mut self, prefix: impl Into<Bytes>) {
        let selection = Selection::Prefix(prefix.into());
        self.apply(Operation::Delete { selection, condition: Condition::None });
    }

    fn compact(&mut self) {
        self.apply(Operation::Compact { revision: self.machine.revision() });
    }

    fn jump(&mut self) {
        let start = EpochStart::draw(WallMillis(0), 1);
        self.apply(Operation::Jump { start, has_lost_writes: false });
    }

    fn grant(&mut self) -> LeaseId {
        let (ttl, info) = (Span::from_secs(5), String::new());
        let lease = NewLease { ttl, bind: Bind::None, pid: None, uid: 0, info, process: None };
        match self.apply(Operation::GrantLease(lease)) {
            Outcome::Granted { lease, .. } => lease,
            other => panic!("{other:?}"),
        }
    }

    fn log(&self, key: impl Into<Bytes>) -> Vec<Change> {
        let key = key.into();
        let log = self.machine.key_log(&key, self.machine.revision());
        log.map(|it| (it.revision, it.record.map(|record| record.value), it.author)).collect()
    }

    /// Reads the log of all keys in pages, and calls `between` between the steps.
    fn whole_log(&mut self, limit: usize, between: fn(&mut Self)) -> Vec<(Revision, Bytes)> {
        let mut log: Vec<(Revision, Bytes)> = Vec::new();
        loop {
            let (last, after) = log.last().cloned().unwrap_or((Revision(u64::MAX), Bytes::new()));
            let mut reader = LogReader::new(Bytes::new(), last, after, limit);
            while !reader.step(&self.machine) {
                between(self);
            }
            let page = reader.into_page();
            log.extend(page.items.into_iter().map(|(key, change)| (change.revision, key)));
            if !page.more {
                return log;
            }
        }
    }

    /// Returns `None` if the key has not changed since that revision.
    fn former(&self, key: &'static str, since: Revision) -> Option<FormerState> {
        let mut reader = DiffReader::new(key.into(), since, None, 1);
        while !reader.step(&self.machine) {}
        reader.into_page().0.items.pop().map(|changed| changed.former)
    }

    fn restart(&mut self) {
        for change in self.machine.take_unsaved().changes() {
            match change.row {
                Some(row) => self.saved.insert(change.key, row),
                None => self.saved.remove(&change.key),
            };
        }
        let loaded = StateMachine::restore(self.saved.clone()).expect("saved rows are valid");
        check_same(&loaded, &self.machine);
        self.machine = loaded;
    }
}

/// A store, and the changes that it must remember of each key, the newest first.
struct Model {
    store: Store,
    logs: BTreeMap<&'static str, Vec<Change>>,
}

const KEYS: [&str; 3] = ["a", "b\0", "c"];

impl Model {
    fn note(&mut self, key: &'static str, value: Option<&Bytes>, cause: Cause) {
        let (machine, (node, uid, at)) = (&self.store.machine, self.store.sender);
        let newest = self.logs.values().filter_map(|log| log.first());
        let order = newest.filter(|change| change.0 == machine.revision()).count() as u32;
        let author = (machine.format() >= 2).then_some(Author { node, uid, at, cause, order });
        let log = self.logs.entry(key).or_default();
        if value.is_some() || log.first().is_some_and(|last| last.1.is_some()) {
            log.insert(0, (machine.revision(), value.cloned(), author));
        }
    }

    /// Keeps the changes that readers and watchers need, and `more` before them.
    fn keep(&mut self, key: &'static str, more: usize) {
        let log = self.logs.entry(key).or_default();
        let recent = log.iter().filter(|it| it.0 > self.store.machine.compact_revision()).count();
        let existed = log.get(recent).is_some_and(|it| it.1.is_some());
        log.truncate(recent + usize::from(existed) + more);
    }

    fn step(&mut self, rng: &mut Rng) {
        let (key, value) = (KEYS[rng.below(3) as usize], Bytes::from(rng.below(99).to_string()));
        let (store, uid) = (&mut self.store, Some(rng.below(3) as u32));
        store.sender = (NodeId(rng.between(1, 3)), uid, WallMillis(rng.below(1_000)));
        match rng.below(100) {
            0..35 => {
                store.put(key, value.clone(), None);
                self.note(key, Some(&value), Cause::Request);
            }
            35..45 => {
                store.delete(key);
                self.note(key, None, Cause::Request);
            }
            45..52 => {
                let put = TxnOperation::Put { key: "a".into(), value: value.clone(), lease: None };
                let then = vec![put, TxnOperation::Delete(Selection::Key("c".into()))];
                store.apply(Operation::Txn(Txn { then, ..Txn::default() }));
                self.note("a", Some(&value), Cause::Request);
                self.note("c", None, Cause::Request);
            }
            kind @ 52..60 => {
                let lease = store.grant();
                store.put(key, value.clone(), Some(lease));
                self.note(key, Some(&value), Cause::Request);
                if kind < 56 {
                    self.store.apply(Operation::RevokeLeases { leases: vec![lease], by: uid });
                    self.note(key, None, Cause::LeaseEnded);
                } else {
                    self.store.sender.1 = None;
                    let leases = vec![(lease, 1)];
                    self.store.apply(Operation::ExpireLeases { term: Term(1), leases });
                    self.note(key, None, Cause::LeaseExpired);
                }
            }
            60..80 => {
                let revision = store.machine.revision().get().saturating_sub(rng.below(5));
                store.apply(Operation::Compact { revision: Revision(revision) });
            }
            80..83 => {
                store.apply(Operation::Forget { selection: Selection::Key(key.into()) });
                self.keep(key, 0);
            }
            83 => {
                let records = vec![BackupRecord { key: key.into(), value: value.clone() }];
                store.apply(Operation::BeginRestore { id: 1 });
                store.apply(Operation::RestoreKeys { id: 1, records });
                check(&store.machine);
                store.apply(Operation::FinishRestore { id: 1, keys: 1, epoch: None });
                self.logs.clear();
                self.note(key, Some(&value), Cause::Restore);
            }
            84 => {
                let start = Some(EpochStart::draw(WallMillis(0), 1));
                store.apply(Operation::StartEpoch { start });
            }
            85..88 => drop(store.apply(Operation::RaiseFormat { term: Term(1), format: 2 })),
            88..92 if store.machine.format() >= 2 => {
                store.apply(Operation::RaiseFormat { term: Term(1), format: 7 });
                store.jump();
            }
            _ => store.restart(),
        }
    }
}

/// Each run begins in format 1, which knows neither authors nor trails.
#[test]
#[ignore = "slow"]
fn logs_of_keys_agree_with_the_model() {
    for seed in 0..100 {
        let rng = &mut Rng::new(seed);
        let mut model = Model { store: Store::new(None), logs: BTreeMap::new() };
        for step in 0..200 {
            model.step(rng);
            let has_trails = model.store.machine.format() >= 2;
            for key in KEYS {
                model.keep(key, if has_trails { limits::TRAIL_VERSIONS_MAX } else { 0 });
                assert_eq!(model.store.log(key), model.logs[key], "seed {seed}, step {step}");
            }

            let mut all = Vec::new();
            for (key, log) in &model.logs {
                all.extend(log.iter().map(|change| (change.0, Bytes::from(*key))));
            }
            all.sort_by_key(|(revision, _)| Reverse(*revision));
            assert_eq!(model.store.whole_log(4, |_| {}), all, "seed {seed}, step {step}");
        }
        check(&model.store.machine);
    }
}

#[test]
fn short_lived_keys_and_large_values_push_out_only_their_own_kind() {
    let mut store = Store::new(Some(Epoch(1)));
    store.put("setting", "old", None);
    store.put("setting", "new", None);
    for (prefix, count, bytes) in [("job/", 1_500, 12_000), ("blob/", 20, 1 << 20)] {
        for number in 1..=count {
            store.put(format!("{prefix}{number}"), vec![0; bytes], None);
            store.delete(format!("{prefix}{number}"));
        }
        store.compact();
        assert!(store.log(format!("{prefix}1")).is_empty());
        assert_eq!(store.log(format!("{prefix}{count}")).len(), 2);
    }
    assert_eq!((store.log("setting").len(), store.log("job/1500").len()), (2, 2));
    let kept: u64 = store.machine.retained.versions().map(|(key, it)| it.bytes(key)).sum();
    assert!(kept <= 2 * limits::TRAIL_POOL_BYTES_MAX, "{kept} bytes");
    assert_eq!(store.machine.history_bytes(), store.machine.live_bytes(), "the quota is free");
    store.restart();

    store.apply(Operation::Forget { selection: Selection::Prefix(Bytes::new()) });
    store.restart();
    assert_eq!(store.saved.keys().filter(|key| matches!(key, RowKey::Version(..))).count(), 1);
}

#[test]
fn a_value_ages_from_the_time_when_it_was_replaced() {
    let mut store = Store::new(Some(Epoch(1)));
    store.put("setting", "for years", None);
    for number in 0..400 {
        if number == 350 {
            store.put("setting", "a mistake", None);
        }
        store.put(format!("other/{number}"), vec![0; 50_000], None);
        store.put(format!("other/{number}"), "", None);
        store.compact();
    }
    assert_eq!((store.log("other/0").len(), store.log("setting").len()), (1, 2));
}

#[test]
fn a_version_that_comes_and_goes_between_two_saves_frees_its_memory_at_once() {
    let mut store = Store::new(Some(Epoch(1)));
    let (key, lease, condition) = (Bytes::from("a"), None, Condition::None);
    let put = || Operation::Put { key: key.clone(), value: "1".into(), lease, condition };
    store.apply(put());
    let first = store.machine.get(&key, None).unwrap().unwrap().value;
    for _ in 0..100 {
        store.apply(put());
        let leases = vec![store.grant()];
        store.apply(Operation::RevokeLeases { leases, by: None });
    }
    store.apply(Operation::Compact { revision: store.machine.revision() });
    assert!(first.is_unique());
    let changes = store.machine.clone().take_unsaved().changes();
    assert!(changes.iter().all(|change| change.row.is_some()), "nothing was saved before");
    store.restart();
}

#[test]
fn a_compaction_between_two_steps_hides_and_repeats_no_change() {
    let mut store = Store::new(Some(Epoch(1)));
    let count = limits::LIST_STEP_KEYS + 1_500;
    for number in 0..count {
        store.put(format!("k{number}"), "", None);
    }
    store.delete("k");
    let log = store.whole_log(limits::LIST_KEYS_MAX, |_| {});
    assert_eq!(log.len(), 2 * count);
    assert!(store.whole_log(limits::LIST_KEYS_MAX, Store::compact) == log);
}

/// An undo would delete such a key, although it existed at that revision.
#[test]
fn a_key_that_has_lost_its_deletion_does_not_pass_for_a_new_one() {
    let mut store = Store::new(Some(Epoch(1)));
    store.put("busy", "old", None);
    store.put("evicted", "old", None);
    let before = store.machine.revision();
    store.delete("");
    for _ in 0..=limits::TRAIL_VERSIONS_MAX {
        store.put("busy", "new", None);
    }
    let just_before = store.machine.revision();
    store.put("new", "", None);
    store.compact();
    assert_eq!(store.former("busy", before), Some(FormerState::Lost));
    assert_eq!(store.former("new", before), Some(FormerState::Lost));
    assert_eq!(store.former("new", just_before), Some(FormerState::Absent));
    assert!(matches!(store.former("evicted", before), Some(FormerState::Set(_))));

    for number in 0..=limits::TRAIL_POOL_BYTES_MAX / 60_000 {
        store.put(format!("k{number}"), vec![0_u8; 60_000], None);
    }
    store.delete("k");
    store.compact();
    store.put("evicted", "new", None);
    assert_eq!(store.former("evicted", before), Some(FormerState::Lost));
}

#[test]
fn a_store_that_jumps_reads_and_compacts_like_one_that_does_not() {
    for seed in 0..50 {
        let rng = &mut Rng::new(seed);
        let mut stores = [Store::new(Some(Epoch(1))), Store::new(Some(Epoch(1)))];
        let mut revisions = vec![[Revision(1); 2]];
        for step in 0..60 {
            let key = KEYS[rng.below(3) as usize];
            match rng.below(8) {
                0..3 => {
                    for store in &mut stores {
                        store.put(key, step.to_string(), None);
                    }
                    revisions.push(stores.each_ref().map(|it| it.machine.revision()));
                }
                3..6 => {
                    let from = stores[1].machine.revision();
                    stores[1].jump();
                    let to = stores[1].machine.revision();
                    for revision in [from.next(), to.previous()] {
                        let read = stores[1].machine.get(b"a", Some(revision));
                        assert_eq!(read, Err(QueryError::Skipped { from, to }));
                        let compacted = stores[1].apply(Operation::Compact { revision });
                        assert!(matches!(compacted, Outcome::Refused(_)));
                    }
                }
                6 => {
                    let count = rng.below(stores[0].machine.kept_revisions() + 1);
                    for store in &mut stores {
                        let revision = store.machine.revision_dropping(count);
                        store.apply(Operation::Compact { revision });
                    }
                }
                _ => stores[1].restart(),
            }

            let seen = |store: &Store, at| {
                let value = store.machine.get(key.as_bytes(), Some(at)).ok();
                let former = store.former(key, at).as_ref().map(std::mem::discriminant);
                let is_evicted = store.machine.has_evicted_after(at);
                (value.map(|it| it.map(|record| record.value)), former, is_evicted)
            };
            for [plain, jumped] in &revisions {
                assert_eq!(seen(&stores[0], *plain), seen(&stores[1], *jumped), "seed {seed}");
            }
            assert_eq!(stores[0].machine.kept_revisions(), stores[1].machine.kept_revisions());
            check(&stores[1].machine);
        }
    }
}

#[test]
fn gaps_are_bounded_and_end_with_a_recovery() {
    let mut store = Store::new(Some(Epoch(1)));
    for _ in 0..JUMPS_MAX + 2 {
        store.put("a", "1", None);
        store.jump();
    }
    store.restart();
    assert_eq!(store.machine.jumps().count(), JUMPS_MAX);
    assert_eq!(store.machine.kept_revisions(), JUMPS_MAX as u64);

    store.apply(Operation::StartEpoch { start: Some(EpochStart::draw(WallMillis(0), 1)) });
    store.restart();
    assert_eq!((store.machine.jumps().count(), store.machine.kept_revisions()), (0, 0));
}
