//! Executes transactions: compares keys, then runs one of two lists of operations in one revision.
//! The comparisons of nested transactions come first too, so that no write decides about another.
//!
//! `keys.rs` reads and writes the keys.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorumd_base::{Feature, LeaseId, Revision, limits, mutant};

use super::Content;
use crate::state::machine::Effects;
use crate::state::{
    Compare, CompareField, CompareOp, Limit, Outcome, Refusal, Selection, StateMachine, Txn,
    TxnOperation, TxnResult,
};

/// The list that the comparisons of a transaction have chosen.
struct Chosen<'a> {
    succeeded: bool,
    steps: Vec<ChosenOperation<'a>>,
}

/// One operation of a chosen list.
enum ChosenOperation<'a> {
    Operation(&'a TxnOperation),
    Txn(Chosen<'a>),
}

impl<'a> Chosen<'a> {
    /// Appends the operations of this list and of all nested lists.
    fn operations(&self, all: &mut Vec<&'a TxnOperation>) {
        for step in &self.steps {
            match step {
                ChosenOperation::Operation(operation) => all.push(operation),
                ChosenOperation::Txn(chosen) => chosen.operations(all),
            }
        }
    }
}

/// The work of one transaction. It stops at the limits, so that a refusal costs no more than the
/// largest allowed transaction.
#[derive(Default)]
struct Work {
    keys: usize,
    bytes: usize,
    deleted: usize,
}

impl Work {
    /// Counts a key. Deleted keys with a history count too.
    fn look_at_key(&mut self) -> Result<(), Refusal> {
        self.keys += 1;
        mutant!(TxnReadsUnbounded, return Ok(()));
        within(self.keys, limits::TXN_READ_KEYS_MAX, Limit::TxnReadKeys)
    }

    fn read(&mut self, bytes: usize) -> Result<(), Refusal> {
        self.bytes += bytes;
        within(self.bytes, limits::TXN_READ_BYTES_MAX, Limit::TxnReadBytes)
    }

    fn delete(&mut self) -> Result<(), Refusal> {
        self.deleted += 1;
        within(self.deleted, limits::ENTRY_CHANGES_MAX, Limit::TxnDeletes)
    }
}

fn within(number: usize, most: usize, limit: Limit) -> Result<(), Refusal> {
    if number > most { Err(Refusal::TooLarge(limit)) } else { Ok(()) }
}

impl StateMachine {
    /// Applies `Operation::Txn`. Checks all reasons for a refusal before the first change.
    pub(crate) fn txn(&mut self, txn: &Txn, effects: &mut Effects) -> Outcome {
        let chosen = match self.choose(txn) {
            Ok(chosen) => chosen,
            Err(refusal) => return refusal.into(),
        };
        let results = self.run_all(&chosen, effects);
        let succeeded = chosen.succeeded;
        Outcome::Txn { succeeded, revision: self.revision_after(effects), results }
    }

    /// Returns the outcome of a transaction that only reads, the same as if it were applied from
    /// the log. Ignores writes: see [`Txn::writes`].
    pub fn read_txn(&self, txn: &Txn) -> Outcome {
        match self.choose(txn) {
            Ok(chosen) => Outcome::Txn {
                succeeded: chosen.succeeded,
                revision: self.revision,
                results: self.read_all(&chosen),
            },
            Err(refusal) => refusal.into(),
        }
    }

    fn read_all(&self, chosen: &Chosen<'_>) -> Vec<TxnResult> {
        let read = |step: &ChosenOperation<'_>| match step {
            ChosenOperation::Operation(TxnOperation::Get(selection)) => {
                Some(TxnResult::Got(self.selected_records(selection)))
            }
            ChosenOperation::Operation(_) => None,
            ChosenOperation::Txn(chosen) => {
                let succeeded = chosen.succeeded;
                let results = self.read_all(chosen);
                Some(TxnResult::Txn { succeeded, results })
            }
        };
        chosen.steps.iter().filter_map(read).collect()
    }

    /// Returns the list to run. Refuses an invalid transaction.
    fn choose<'a>(&self, txn: &'a Txn) -> Result<Chosen<'a>, Refusal> {
        // All lists are checked, so that the data does not decide whether a transaction is valid.
        Writes::of(txn)?;
        let mut work = Work::default();
        let chosen = self.compare_all(txn, &mut work)?;
        let mut operations = Vec::new();
        chosen.operations(&mut operations);
        for operation in &operations {
            if let TxnOperation::Put { key, lease, .. } = operation {
                self.leases.check_attach(key, *lease, self.format)?;
            }
        }
        self.check_size(&operations, &mut work)?;
        Ok(chosen)
    }

    /// Evaluates all comparisons, including the comparisons of nested transactions.
    fn compare_all<'a>(&self, txn: &'a Txn, work: &mut Work) -> Result<Chosen<'a>, Refusal> {
        let mut succeeded = true;
        for compare in &txn.compares {
            succeeded &= self.compare(compare, work)?;
        }
        mutant!(TxnCompareIgnored, succeeded = true);
        let mut steps = Vec::new();
        for operation in if succeeded { &txn.then } else { &txn.or_else } {
            steps.push(match operation {
                TxnOperation::Txn(txn) => ChosenOperation::Txn(self.compare_all(txn, work)?),
                _ => ChosenOperation::Operation(operation),
            });
        }
        Ok(Chosen { succeeded, steps })
    }

    /// Refuses a transaction that reads or deletes more than one entry may.
    fn check_size(&self, operations: &[&TxnOperation], work: &mut Work) -> Result<(), Refusal> {
        let mut puts: Vec<(&Bytes, &Bytes)> = Vec::new();
        for operation in operations {
            let (selection, is_get) = match operation {
                TxnOperation::Delete(selection) => (selection, false),
                TxnOperation::Get(selection) => (selection, true),
                TxnOperation::Put { key, value, .. } => {
                    puts.push((key, value));
                    continue;
                }
                TxnOperation::Txn(_) => continue,
            };

            // A read also returns what the list has written before, so one large value can be read
            // many times. A deletion covers no put of its list.
            let earlier = if is_get { puts.as_slice() } else { &[] };
            let written = earlier.iter().copied().filter(|(key, _)| selection.contains(key));
            let stored = self.keys.selected(selection).map(|(key, history)| {
                let value = history.newest().content.as_ref().map(|content| &content.value);
                (key, value)
            });

            for (key, value) in stored.chain(written.map(|(key, value)| (key, Some(value)))) {
                work.look_at_key()?;
                let Some(value) = value else { continue };
                if is_get {
                    work.read(key.len() + value.len())?;
                } else if !Feature::EtcdLimits.is_in(self.format) {
                    work.delete()?;
                }
            }
        }
        Ok(())
    }

    fn run_all(&mut self, chosen: &Chosen<'_>, effects: &mut Effects) -> Vec<TxnResult> {
        let run = |step: &ChosenOperation<'_>| match step {
            ChosenOperation::Operation(operation) => self.run(operation, effects),
            ChosenOperation::Txn(chosen) => {
                let results = self.run_all(chosen, effects);
                TxnResult::Txn { succeeded: chosen.succeeded, results }
            }
        };
        chosen.steps.iter().map(run).collect()
    }

    fn run(&mut self, operation: &TxnOperation, effects: &mut Effects) -> TxnResult {
        if let Some(author) = &mut effects.author {
            author.order = effects.events.len() as u32;
        }
        match operation {
            TxnOperation::Delete(selection) => {
                TxnResult::Deleted(self.delete_selected(selection, effects))
            }
            TxnOperation::Get(selection) => TxnResult::Got(self.selected_records(selection)),
            TxnOperation::Put { key, value, lease } => {
                let (create_revision, version) = self.set_key(key, value, *lease, effects);
                TxnResult::Put { create_revision, version }
            }
            TxnOperation::Txn(_) => unreachable!("a nested transaction is a step of its own"),
        }
    }

    /// Returns true if the comparison holds for all selected keys.
    fn compare(&self, compare: &Compare, work: &mut Work) -> Result<bool, Refusal> {
        let mut exists = false;
        for (_, history) in self.keys.selected(&compare.keys) {
            work.look_at_key()?;
            let newest = history.newest();
            let Some(content) = &newest.content else { continue };
            if let CompareField::Value(value) = &compare.field {
                work.read(value.len().min(content.value.len()))?;
            }
            exists = true;
            if !holds(compare, newest.revision, Some(content), self.format) {
                return Ok(false);
            }
        }
        Ok(exists || holds(compare, Revision(0), None, self.format))
    }
}

/// Returns true if the comparison holds for a key with this content, or for a key that does not
/// exist.
fn holds(
    compare: &Compare,
    mod_revision: Revision,
    content: Option<&Content>,
    format: u32,
) -> bool {
    let ordering = match &compare.field {
        CompareField::CreateRevision(wanted) => {
            content.map_or(Revision(0), |content| content.create_revision).cmp(wanted)
        }
        CompareField::Lease(wanted) => {
            let lease = content.and_then(|content| content.lease).unwrap_or(LeaseId(0));
            // Clients of etcd may choose negative ids.
            match Feature::EtcdTxns.is_in(format) {
                true => lease.get().cast_signed().cmp(&wanted.get().cast_signed()),
                false => lease.cmp(wanted),
            }
        }
        CompareField::ModRevision(wanted) => mod_revision.cmp(wanted),
        CompareField::Value(wanted) => match content {
            Some(content) => content.value.cmp(wanted),
            None => return false,
        },
        CompareField::Version(wanted) => content.map_or(0, |content| content.version).cmp(wanted),
    };
    match compare.op {
        CompareOp::Equal => ordering.is_eq(),
        CompareOp::Greater => ordering.is_gt(),
        CompareOp::Less => ordering.is_lt(),
        CompareOp::NotEqual => ordering.is_ne(),
    }
}

/// The keys that a list of operations may write.
#[derive(Default)]
struct Writes<'a> {
    puts: BTreeSet<&'a Bytes>,
    deletes: Vec<&'a Selection>,
}

impl<'a> Writes<'a> {
    /// Returns the writes of both lists. Errors if one list writes a key twice: with two puts, or
    /// with a put and a delete that covers the key. Two deletes may overlap, because the second one
    /// finds nothing.
    fn of(txn: &'a Txn) -> Result<Self, Refusal> {
        let mut then = Self::of_list(&txn.then)?;
        let or_else = Self::of_list(&txn.or_else)?;
        then.puts.extend(or_else.puts);
        then.deletes.extend(or_else.deletes);
        Ok(then)
    }

    fn of_list(operations: &'a [TxnOperation]) -> Result<Self, Refusal> {
        let mut all = Self::default();
        for operation in operations {
            let mut next = Self::default();
            match operation {
                TxnOperation::Delete(selection) => next.deletes.push(selection),
                TxnOperation::Get(_) => {}
                TxnOperation::Put { key, .. } => next.puts = BTreeSet::from([key]),
                TxnOperation::Txn(txn) => next = Self::of(txn)?,
            }
            if all.clashes_with(&next) {
                return Err(Refusal::DuplicateKey);
            }
            all.puts.extend(next.puts);
            all.deletes.extend(next.deletes);
        }
        Ok(all)
    }

    /// Looks keys up, because leases wait while an import of many puts and deletions is checked.
    fn clashes_with(&self, next: &Self) -> bool {
        let is_written = |key: &&Bytes| {
            self.puts.contains(key) || self.deletes.iter().any(|deleted| deleted.contains(key))
        };
        let covers_put = |deleted: &&'a Selection| {
            let puts = self.puts.range::<&Bytes, _>(deleted.start()..);
            puts.take_while(|key| deleted.reaches(key)).any(|key| deleted.contains(key))
        };
        next.puts.iter().any(is_written) || next.deletes.iter().any(covers_put)
    }
}
