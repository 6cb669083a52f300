//! Compares the restore of backups with a simple model, on random logs: the state after a restore
//! has the keys of the backup and the keys that stay, however often the state was saved, loaded or
//! compacted meanwhile.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorumd_base::{
    Boot, Epoch, LeaseId, NodeId, RequestId, Revision, Rng, Sequence, Span, Term, WallMillis,
};

use super::invariants::check_same;
use super::{
    Applied, BackupRecord, Bind, Command, Condition, NewLease, Operation, Outcome, RangeContent,
    RangeQuery, Row, RowKey, Selection, StateMachine, check,
};

struct Run {
    machine: StateMachine,
    saved: BTreeMap<RowKey, Row>,
    rng: Rng,
    sequence: u64,
    lease: LeaseId,
    awaits_restore: bool,
}

type Keys = BTreeMap<Bytes, (Bytes, Option<LeaseId>)>;

impl Run {
    fn new(seed: u64) -> Self {
        let machine = StateMachine::new(Epoch(1));
        let mut run = Self {
            machine: if seed.is_multiple_of(2) { machine.awaiting_restore() } else { machine },
            awaits_restore: seed.is_multiple_of(2),
            saved: BTreeMap::new(),
            rng: Rng::new(seed),
            sequence: 0,
            lease: LeaseId(0),
        };
        let lease = NewLease {
            ttl: Span::from_secs(10),
            bind: Bind::None,
            pid: None,
            uid: 0,
            info: String::new(),
            process: None,
        };
        let Outcome::Granted { lease, .. } = run.apply(Operation::GrantLease(lease)).outcome else {
            panic!("a lease is granted");
        };
        run.lease = lease;
        run
    }

    fn apply(&mut self, operation: Operation) -> Applied {
        self.sequence += 1;
        let request =
            RequestId { node: NodeId(1), boot: Boot(1), sequence: Sequence(self.sequence) };
        let floor = Sequence(self.sequence);
        let command = Command {
            request,
            floor,
            idempotency: None,
            agent: None,
            fence: None,
            uid: None,
            operation,
        };
        let index = self.machine.applied_index().next();
        let applied = self.machine.apply(index, Term(1), WallMillis(self.sequence), &command);
        if self.rng.chance(1, 5) {
            self.save_and_load();
        }
        applied
    }

    fn save_and_load(&mut self) {
        for change in self.machine.take_unsaved().changes() {
            match change.row {
                Some(row) => self.saved.insert(change.key, row),
                None => self.saved.remove(&change.key),
            };
        }
        assert_eq!(self.saved, self.machine.all_rows().into_iter().collect(), "the saved rows");
        if self.rng.chance(1, 3) {
            let loaded = StateMachine::restore(self.saved.clone()).expect("saved rows are valid");
            check_same(&loaded, &self.machine);
            self.machine = loaded;
        }
    }

    fn key(&mut self) -> Bytes {
        Bytes::from(format!("k{}", self.rng.below(8)))
    }

    /// Writes, deletes or compacts, while a restore may be under way.
    fn disturb(&mut self) {
        let key = self.key();
        let operation = match self.rng.below(6) {
            0 => Operation::Delete { selection: Selection::Key(key), condition: Condition::None },
            1 => Operation::Compact { revision: self.machine.revision() },
            2 => {
                let key = Bytes::from_static(b"_access/web");
                let value = Bytes::from(self.sequence.to_string());
                Operation::Put { key, value, lease: None, condition: Condition::None }
            }
            kind => {
                let lease = Some(self.lease).filter(|_| kind == 3);
                let value = Bytes::from(self.sequence.to_string());
                Operation::Put { key, value, lease, condition: Condition::None }
            }
        };
        self.apply(operation);
    }

    fn keys(&self) -> Keys {
        let read = |prefix: &'static str| {
            let query = RangeQuery {
                selection: Selection::Prefix(prefix.into()),
                start_after: None,
                limit: 100,
                bytes_max: 10_000,
                at: None,
                content: RangeContent::Records,
            };
            self.machine.range(&query).expect("the present state is readable").records
        };
        let records = read("").into_iter().chain(read("_"));
        records.map(|record| (record.key, (record.value, record.lease))).collect()
    }

    /// Restores a random backup. Sometimes the last entry expects a key that never came.
    fn restore(&mut self) {
        let id = self.rng.next_u64();
        self.apply(Operation::BeginRestore { id });
        let mut backup = Keys::new();
        for _ in 0..self.rng.below(4) {
            let mut records = Vec::new();
            for _ in 0..self.rng.below(5) {
                let (key, value) = (self.key(), Bytes::from(format!("b{}", self.sequence)));
                backup.insert(key.clone(), (value.clone(), None));
                records.push(BackupRecord { key, value });
            }
            self.apply(Operation::RestoreKeys { id, records });
            if self.rng.chance(1, 2) {
                self.disturb();
            }
        }
        let before = (self.machine.revision(), self.machine.epoch(), self.keys());
        let missing = u64::from(self.rng.chance(1, 4));
        let keys = backup.len() as u64 + missing;
        let applied = self.apply(Operation::FinishRestore { id, keys, epoch: None });
        let after = (self.machine.revision(), self.machine.epoch(), self.keys());
        self.awaits_restore &= missing > 0;
        assert_eq!(self.machine.awaits_restore(), self.awaits_restore);
        if missing > 0 {
            assert!(matches!(applied.outcome, Outcome::Refused(_)), "{applied:?}");
            assert_eq!(after, before, "a refused restore changed something");
            return;
        }
        assert_eq!(applied.outcome, Outcome::Done { revision: after.0 });
        assert!(after.0 > before.0, "revision {} follows {}", after.0, before.0);
        assert_eq!(after.1, before.1.next());
        let stays = |key: &Bytes, lease: Option<LeaseId>| lease.is_some() || key.starts_with(b"_");
        backup.extend(before.2.into_iter().filter(|(key, (_, lease))| stays(key, *lease)));
        assert_eq!(after.2, backup);
        assert_eq!(self.machine.compact_revision(), after.0);
        assert_eq!(self.machine.events_from(Revision(0)).count(), 0);
    }
}

#[test]
fn random_restores_agree_with_the_model() {
    for seed in 0..200 {
        eprintln!("seed {seed}");
        let mut run = Run::new(seed);
        for _ in 0..6 {
            for _ in 0..run.rng.below(10) {
                run.disturb();
            }
            run.restore();
            check(&run.machine);
        }
        run.save_and_load();
    }
}
