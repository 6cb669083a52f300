//! Simulates a client that restores backups again and again, while the others read and write. A
//! restore takes effect as a whole or not at all, on every member.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorumd_base::{Epoch, Revision, Rng, WallMillis};
use quorumd_engine::state::{BackupRecord, EpochStart, Operation, Outcome, Record, Refusal};

/// Number of keys in one part of a backup.
const KEYS_IN_PART: u64 = 3;

/// The progress of a client that restores backups.
#[derive(Debug, Default)]
pub struct Restorer {
    /// The id of the current restore.
    id: u64,
    parts: u64,
    /// The number of parts that were submitted. `None` before the restore has begun.
    sent: Option<u64>,
    /// The epoch that the current restore begins.
    epoch: Option<Epoch>,
    /// The numbers in the backup of an earlier cluster, which is restored only once or twice.
    backup: Option<(Epoch, Revision)>,
}

impl Restorer {
    /// Returns a client that restores the backup of an earlier cluster.
    pub fn of_backup(epoch: Epoch, revision: Revision) -> Self {
        Self { backup: Some((epoch, revision)), ..Self::default() }
    }

    /// Returns the next operation to submit. The client ignores the outcome of the one before, so
    /// that some restores lack a part. `wall` is the clock of the client's host.
    pub fn next(&mut self, wall: WallMillis, rng: &mut Rng) -> Option<Operation> {
        let id = self.id;
        let Some(sent) = self.sent else {
            if self.backup.is_some() && id == 2 {
                return None;
            }
            (self.id, self.parts, self.sent) = (id + 1, rng.below(5), Some(0));
            let (epoch, revision) = self.backup.unwrap_or_default();
            let start = EpochStart::draw(wall, rng.next_u64()).after(epoch, revision);
            self.epoch = Some(start.epoch);
            return Some(Operation::BeginRestoreAt { id: self.id, revision: start.revision });
        };
        if sent < self.parts && !rng.chance(1, 30) {
            self.sent = Some(sent + 1);
            let numbers = sent * KEYS_IN_PART..(sent + 1) * KEYS_IN_PART;
            let records = numbers.map(|number| BackupRecord {
                key: match number {
                    1 => "quorumd-once/job".into(),
                    4 => "quorumd-reboot".into(),
                    _ => format!("r{number}").into(),
                },
                value: format!("backup {id}").into(),
            });
            return Some(Operation::RestoreKeys { id, records: records.collect() });
        }
        self.sent = None;
        Some(match rng.chance(1, 8) {
            true => Operation::AbortRestore { id },
            false => {
                Operation::FinishRestore { id, keys: self.parts * KEYS_IN_PART, epoch: self.epoch }
            }
        })
    }
}

/// The keys of a restore that has begun, for the model of the store.
#[derive(Debug, Default)]
pub struct StagedKeys {
    id: u64,
    keys: BTreeMap<Bytes, Bytes>,
}

impl StagedKeys {
    /// Follows an entry. If it finishes a restore, returns true and changes `present` to the
    /// restored keys. Checks that the restore was complete.
    pub fn follow(
        &mut self,
        operation: &Operation,
        outcome: &Outcome,
        present: &mut BTreeMap<Bytes, Record>,
    ) -> bool {
        let is_done = matches!(outcome, Outcome::Done { .. });
        match operation {
            Operation::BeginRestoreAt { id, .. } => *self = Self { id: *id, keys: BTreeMap::new() },
            Operation::RestoreKeys { id, records } if *id == self.id && is_done => {
                let records = records.iter();
                self.keys.extend(records.map(|it| (it.key.clone(), it.value.clone())));
            }
            Operation::AbortRestore { id } if *id == self.id => *self = Self::default(),
            Operation::FinishRestore { id, keys, .. } => {
                let is_complete = *id == self.id && *keys == self.keys.len() as u64;
                let expected = if is_complete { "done" } else { "refused" };
                crate::ensure!(
                    is_done == is_complete
                        && (is_done || *outcome == Outcome::Refused(Refusal::RestoreEnded)),
                    "restore_complete",
                    "restore {id} of {keys} keys is {outcome:?}, should be {expected}"
                );
                let Outcome::Done { revision } = *outcome else { return false };
                present.retain(|key, record| {
                    let is_activity = key.starts_with(b"quorumd-once/") || key == "quorumd-reboot";
                    record.lease.is_some() || key.starts_with(b"_") || is_activity
                });
                for (key, value) in std::mem::take(self).keys {
                    let record = Record {
                        key: key.clone(),
                        value,
                        create_revision: revision,
                        mod_revision: revision,
                        version: 1,
                        lease: None,
                    };
                    present.entry(key).or_insert(record);
                }
                return true;
            }
            _ => {}
        }
        false
    }
}
