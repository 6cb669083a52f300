//! The format of outcomes, which are stored with idempotency keys.
//!
//! `state/` defines the outcomes, and how long they are stored.

use quorumd_base::limits;

use super::WireError;
use super::codec::{Field, Reader, Value, Writer, codes, message, one_of};
use super::values::Size;
use crate::state::{Limit, Outcome, QueueEntry, Record, Refusal, TxnResult};

one_of! {
    Outcome {
        1 Acquired { 1 lease, 2 token, 3 ahead, 4 revision },
        2 Compacted { 1 compact_revision, 2 revision },
        3 Deleted { 1 deleted, 2 revision },
        4 Done(revision),
        5 Duplicate {},
        6 Granted { 1 lease, 2 revision },
        7 Put { 1 revision, 2 create_revision, 3 version },
        8 Refused(0),
        9 Released(revision),
        10 Txn { 1 succeeded, 2 results: 0..=limits::LARGE_TXN_OPERATIONS_MAX, 4 revision },
        11 Revoked { 1 revoked, 2 revision },
        12 TimeLeft(0),
    }
    TxnResult {
        1 Deleted(0),
        2 Got(0),
        3 Put { 2 create_revision, 3 version },
        4 Txn { 1 succeeded, 2 results: 0..=limits::LARGE_TXN_OPERATIONS_MAX },
    }
    Refusal {
        1 Compacted(compact_revision),
        2 DuplicateKey {},
        3 FutureRevision(revision),
        4 LeaseNotFound(lease),
        5 LockHeld { 1 holders: 0..=limits::QUEUE_LENGTH_MAX },
        6 NotHeld {},
        7 PreconditionFailed(mod_revision),
        8 SlotsDiffer(slots),
        9 Stale {},
        10 OtherMode(token),
        11 TooLarge(0),
        12 RestoreEnded {},
        13 IdempotencyKeyReused {},
        14 LeasePinned {},
        15 QueueClosed {},
        16 Fenced {},
        17 LeaseOfGrant {},
    }
}

message! {
    QueueEntry { 1 token, 2 lease, 3 value: 0..=limits::VALUE_BYTES_MAX, 4 mode }
    Record {
        1 key: 1..=limits::KEY_BYTES_MAX,
        2 value: 0..=limits::STORED_VALUE_BYTES_MAX,
        3 create_revision,
        4 mod_revision,
        5 version,
        6 lease,
    }
}

codes! {
    Limit { 1 TxnDeletes, 2 TxnReadBytes, 3 TxnReadKeys, 4 LeaseKeys, 5 RestoreLeasedKeys }
}

const RECORDS: Size = 0..=limits::TXN_READ_KEYS_MAX;

/// The records that a transaction has read are a message with the repeated field 1.
impl Value for Vec<Record> {
    fn write(&self, out: &mut Writer) {
        self.write_field(1, &RECORDS, out);
    }

    fn read(reader: &mut Reader, _: &()) -> Result<Self, WireError> {
        Field::read_field(reader, 1, &RECORDS)
    }
}
