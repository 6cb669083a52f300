//! The format of the commands in log entries.
//!
//! `state/` defines what commands do. A node that cannot read a committed command stops: if it
//! skipped the command, its state would diverge.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorumd_base::{Epoch, RequestId, Span, StageChange, WallMillis, is_reserved, limits};

use super::WireError;
use super::codec::{Reader, Value, Writer, codes, message, one_of};
use super::values::Fixed;
use crate::state::{
    Acquire, BackupRecord, Bind, Candidacy, Claim, ClockReading, Command, Compare, CompareField,
    CompareOp, Condition, EpochStart, Fence, Holder, IdempotencyKey, ManageRequest, Mode, NewLease,
    Operation, Owner, OwnerEnd, QueueKind, QueueName, Selection, Sidecar, Stamp, StepBounds, Txn,
    TxnOperation, WaitPolicy,
};

const COMMAND_VERSION: u8 = 1;
/// Replaces the version if the leader's wall clock precedes the command.
const WALL_FOLLOWS: u8 = 2;
/// Maximum length of a stamp: both clocks, and the byte between them.
const STAMP_BYTES_MAX: usize = 17;

/// Encodes a command: a version byte, then its fields. Nodes forward commands in this form.
pub fn encode_command(command: &Command) -> Bytes {
    let mut buffer = BytesMut::new();
    Writer::append(&mut buffer, &[COMMAND_VERSION], |out| command.write(out));
    buffer.freeze()
}

/// Decodes a command. Keys and values of the result are slices of `bytes`, not copies: copy those
/// that are kept longer than the log keeps the entry.
///
/// Errors if this program does not know a part of the command, or if a value exceeds its limit. A
/// leader calls this before it appends a command, so that all members can read the log.
pub fn decode_command(bytes: &Bytes) -> Result<Command, WireError> {
    decode_within(bytes, bytes)
}

/// Decodes a command that is a part of `buffer`.
fn decode_within(buffer: &Bytes, command: &[u8]) -> Result<Command, WireError> {
    let limit = limits::COMMAND_BYTES_MAX;
    if command.len() > limit {
        return Err(WireError::TooLong { limit });
    }
    match command {
        [] => Err(WireError::Truncated),
        [COMMAND_VERSION, fields @ ..] => Reader::strict_within(buffer, fields).message(),
        [version, ..] => Err(WireError::UnknownVersion(*version)),
    }
}

/// Returns the payload of a log entry: the stamp (`replica/log_clock.rs`), then the command as
/// encoded by [`encode_command`].
pub fn stamp_command(stamp: impl Into<Stamp>, command: &Bytes) -> Bytes {
    let Stamp { log, wall } = stamp.into();
    let mut buffer = BytesMut::with_capacity(STAMP_BYTES_MAX + command.len());
    buffer.put_u64_le(log.0);
    if let Some(wall) = wall {
        buffer.put_u8(WALL_FOLLOWS);
        buffer.put_u64_le(wall.0);
    }
    buffer.extend_from_slice(command);
    buffer.freeze()
}

/// Returns the stamp and the command in the payload of a log entry. Errors as [`decode_command`]
/// does.
pub fn decode_stamped(payload: &Bytes) -> Result<(Stamp, Command), WireError> {
    let mut rest = &payload[..];
    let mut stamp = Stamp::from(read_time(&mut rest)?);
    if let [WALL_FOLLOWS, after @ ..] = rest {
        rest = after;
        stamp.wall = Some(read_time(&mut rest)?);
    }
    Ok((stamp, decode_within(payload, rest)?))
}

/// Returns only the clock of the log in the payload of a log entry.
pub fn decode_stamp(payload: &Bytes) -> Result<WallMillis, WireError> {
    read_time(&mut &payload[..])
}

fn read_time(bytes: &mut &[u8]) -> Result<WallMillis, WireError> {
    bytes.try_get_u64_le().map(WallMillis).map_err(|_| WireError::Truncated)
}

message! {
    Command, checked by check_command {
        .. request,
        4 floor,
        5 idempotency,
        6 uid,
        7 fence,
        9 agent,
        .. operation,
    }
    RequestId { 1 node, 2 boot, 3 sequence }
    IdempotencyKey { 1 uid, 2 name }
    EpochStart { 1 epoch, 2 revision }
    Fence { 1 queue, 2 token }
}

/// Only a write of one entry has a fence: a refusal must mean that nothing was applied.
fn check_command(command: Command) -> Result<Command, WireError> {
    let Some(fence) = &command.fence else { return Ok(command) };
    if fence.queue.kind == QueueKind::Barrier {
        return Err(WireError::Malformed("a fence that names a barrier"));
    }
    match command.operation {
        Operation::Delete { selection: Selection::Key(_), .. }
        | Operation::Put { .. }
        | Operation::Txn(_) => Ok(command),
        _ => Err(WireError::Malformed("a fence on an operation that takes none")),
    }
}

one_of! {
    Operation, checked by check_operation {
        10 Acquire(0),
        11 Compact(revision),
        12 Delete { 1 selection, 2 condition },
        13 ExpireLeases { 1 term, 2 leases: 0..=limits::LEASES_MAX },
        14 GrantLease(0),
        15 NodeBooted {},
        16 Proclaim {
            1 name: 1..=limits::NAME_BYTES_MAX,
            2 token,
            3 value: 0..=limits::VALUE_BYTES_MAX,
        },
        17 Put {
            1 key: 1..=limits::KEY_BYTES_MAX,
            2 value: 0..=limits::STORED_VALUE_BYTES_MAX,
            3 lease,
            4 condition,
        },
        18 Release { 1 queue, 2 token, 3 by },
        19 RevokeLeases { 1 leases: 0..=limits::LEASES_MAX, 2 by },
        20 Txn(0),
        21 StartEpoch { 1 start },
        22 AdoptLeases { 1 leases: 0..=limits::LEASES_MAX },
        23 BindLease { 1 lease, 2 process: 1..=limits::PROCESS_IDENTITY_BYTES_MAX },
        24 DeleteRest {
            1 selection,
            2 after: 0..=limits::KEY_BYTES_MAX,
            3 deleted,
        },
        25 CancelWait { 1 queue, 2 token },
        26 BeginRestore(id),
        27 RestoreKeys { 1 id, 2 records: 0..=limits::BACKUP_BLOCK_KEYS_MAX },
        28 FinishRestore { 1 id, 2 keys, 3 epoch },
        29 AbortRestore(id),
        30 RaiseFormat { 1 term, 2 format },
        31 BeginRestoreAt { 1 id, 2 revision },
        32 Forget { 1 selection },
        33 GrantChosenLease { 1 id, 2 lease },
        40 Withdraw { 1 queue, 2 token },
        41 RevokeWithCause { 1 lease, 2 by, 3 cause: 0..=limits::INFO_BYTES_MAX, 4 has_failed },
        42 Lead(0),
        43 Manage(0),
        44 AcquireTimed { .. acquire, 8 owner },
        45 Claim(0),
        46 Forgo { 1 queue, 2 token, 3 generation },
        47 RevokeIdle { 1 leases: 0..=limits::LEASES_MAX, 2 by },
        48 Lapse { 1 queue, 2 token, 3 generation, 4 has_exited },
        55 Audit { 1 action: 0..=limits::INFO_BYTES_MAX },
        60 Jump { 1 start, 2 has_lost_writes },
        61 End { 1 queue, 2 token, 3 generation, 4 reason },
        70 Rise { 1 revision },
        71 Requeue { 1 queue, 2 lease, 3 mode },
        72 TakeOverEntry { 1 queue, 2 token, 3 by },
        73 TakeOverLeases { 1 leases: 0..=limits::LEASES_MAX, 2 by, 3 spares_queues },
        80 AnnounceRestart { 1 leases: 0..=limits::LEASES_MAX, 2 owner },
    }
    Condition, absent None { 1 Absent {}, 2 ModRevision(0) }
    Selection {
        1 Key(0: 1..=limits::KEY_BYTES_MAX),
        2 Prefix(0: 0..=limits::KEY_BYTES_MAX),
        3 Range { 1 start: 0..=limits::KEY_BYTES_MAX, 2 end: 0..=limits::KEY_BYTES_MAX },
    }
}

message! {
    BackupRecord, checked by check_record {
        1 key: 1..=limits::KEY_BYTES_MAX,
        2 value: 0..=limits::STORED_VALUE_BYTES_MAX,
    }
}

fn check_record(record: BackupRecord) -> Result<BackupRecord, WireError> {
    match is_reserved(&record.key) {
        true => Err(WireError::Malformed("a reserved key in a backup")),
        false => Ok(record),
    }
}

fn check_operation(operation: Operation) -> Result<Operation, WireError> {
    match operation {
        Operation::AcquireTimed { ref acquire, .. } => {
            match (acquire.queue.kind, &acquire.holder) {
                (QueueKind::Lock, Holder::New(NewLease { bind: Bind::None, .. })) => Ok(operation),
                _ => {
                    Err(WireError::Malformed("a timed entry outside a lock, or with another lease"))
                }
            }
        }
        Operation::Delete { selection: Selection::Key(_), .. } => Ok(operation),
        Operation::Delete { condition, .. } if condition != Condition::None => {
            Err(WireError::Malformed("a condition on several keys"))
        }
        Operation::BeginRestoreAt { revision, .. } | Operation::Rise { revision }
            if revision.get() > limits::EXACT_NUMBER_MAX =>
        {
            Err(INEXACT)
        }
        Operation::FinishRestore { epoch, .. } => check_epoch(epoch).map(|()| operation),
        Operation::GrantChosenLease { id, lease } if id.get() == 0 || lease.bind != Bind::None => {
            Err(WireError::Malformed("a chosen id that is zero, or of a bound lease"))
        }
        Operation::Jump { start, .. } | Operation::StartEpoch { start: Some(start) }
            if !start.is_exact() =>
        {
            Err(INEXACT)
        }
        _ => Ok(operation),
    }
}

const INEXACT: WireError = WireError::Malformed("an epoch or a revision of more than 53 bits");

/// Errors if no history can have drawn this epoch.
pub(super) fn check_epoch(epoch: Option<Epoch>) -> Result<(), WireError> {
    if epoch > Some(Epoch(limits::EXACT_NUMBER_MAX)) { Err(INEXACT) } else { Ok(()) }
}

message! {
    Acquire, checked by check_acquire {
        1 queue,
        .. holder,
        4 slots: 1..=limits::SLOTS_MAX,
        5 value: 0..=limits::VALUE_BYTES_MAX,
        6 wait_policy,
        7 mode,
    }
    Candidacy {
        1 name: 1..=limits::NAME_BYTES_MAX,
        2 identity: 1..=limits::PROCESS_IDENTITY_BYTES_MAX,
        3 ttl: limits::TTL_MIN..=limits::TTL_MAX,
        4 pid,
        5 uid,
        6 info: 0..=limits::INFO_BYTES_MAX,
        7 value: 0..=limits::VALUE_BYTES_MAX,
        8 owner,
        9 bounds,
    }
    Claim {
        1 queue,
        2 token,
        3 generation,
        4 ttl: limits::TTL_MIN..=limits::TTL_MAX,
        5 owner,
        6 bounds,
    }
    ClockReading { 1 raw_us, 2 slewed_us }
    ManageRequest {
        1 name: 1..=limits::NAME_BYTES_MAX,
        2 step,
        3 if_revision,
        4 by,
        5 note: 0..=limits::INFO_BYTES_MAX,
    }
    Owner {
        1 sidecar,
        2 number: Fixed::<64>,
        3 process: 1..=limits::PROCESS_IDENTITY_BYTES_MAX,
        4 deadline,
    }
    Sidecar { 1 kernel: Fixed::<64>, 2 start: Fixed::<64> }
    StepBounds {
        1 length: Span::ZERO..=limits::TTL_MAX,
        2 processes: (0..=limits::STEP_PROCESSES_MAX, 1..=limits::PROCESS_IDENTITY_BYTES_MAX),
    }
    QueueName { 1 kind, 2 name: 1..=limits::NAME_BYTES_MAX }
    NewLease, checked by check_new_lease {
        1 ttl: limits::TTL_MIN..=limits::STORED_TTL_MAX,
        2 bind,
        3 pid,
        4 uid,
        5 info: 0..=limits::INFO_BYTES_MAX,
        6 process: 1..=limits::PROCESS_IDENTITY_BYTES_MAX,
    }
}

one_of! {
    Holder { 2 Existing(0), 3 New(0) }
}

codes! {
    Bind { 1 Connection, 2 Node, 3 None, 4 Process, 5 Restart }
    StageChange { 1 Unmanage, 2 Block, 3 Confirm, 4 Manage, 5 Resume, 6 Force }
    Mode { 0 Exclusive, 1 Shared }
    OwnerEnd { 1 Exited, 2 OnTime, 3 Unused }
    QueueKind { 1 Election, 2 Lock, 3 Barrier }
    WaitPolicy { 1 Try, 2 Wait }
}

fn check_acquire(acquire: Acquire) -> Result<Acquire, WireError> {
    let kind = acquire.queue.kind;
    let slots = acquire.slots;
    if kind == QueueKind::Election && slots != 1 {
        return Err(WireError::Malformed("an election with several slots"));
    }
    if kind == QueueKind::Barrier && slots > limits::BARRIER_COUNT_MAX {
        return Err(WireError::Malformed("a barrier with too many participants"));
    }
    if acquire.mode == Mode::Shared && (kind != QueueKind::Lock || slots != 1) {
        return Err(WireError::Malformed("a shared place outside a lock with one slot"));
    }
    Ok(acquire)
}

fn check_new_lease(lease: NewLease) -> Result<NewLease, WireError> {
    if lease.bind == Bind::Node {
        return Err(WireError::Malformed("a host lease, which is created only as a parent"));
    }
    check_process(lease.bind, &lease.process)?;
    Ok(lease)
}

/// Errors if a lease names a process, but is not bound to a process.
pub(super) fn check_process(bind: Bind, process: &Option<String>) -> Result<(), WireError> {
    if process.is_some() && bind != Bind::Process {
        return Err(WireError::Malformed("a process identity in a lease with another binding"));
    }
    Ok(())
}

message! {
    Txn, checked by check_txn {
        1 compares: 0..=limits::LARGE_TXN_OPERATIONS_MAX,
        2 then: 0..=limits::LARGE_TXN_OPERATIONS_MAX,
        3 or_else: 0..=limits::LARGE_TXN_OPERATIONS_MAX,
    }
    Compare { 1 keys, 2 op, .. field }
}

/// Errors if one of the lists has too many operations together with its nested transactions.
/// Otherwise one entry could do almost any amount of work. Also errors if the transactions are
/// nested too deeply, because the outcome must be readable too.
fn check_txn(txn: Txn) -> Result<Txn, WireError> {
    if txn.depth() > limits::TXN_DEPTH_MAX {
        return Err(WireError::Malformed("too many nested transactions"));
    }
    let limit = limits::LARGE_TXN_OPERATIONS_MAX;
    match txn.longest_list() > limit {
        true => Err(WireError::TooLong { limit }),
        false => Ok(txn),
    }
}

one_of! {
    CompareField {
        3 CreateRevision(0),
        4 Lease(0),
        5 ModRevision(0),
        6 Value(0: 0..=limits::STORED_VALUE_BYTES_MAX),
        7 Version(0),
    }
    TxnOperation {
        1 Delete(0),
        2 Get(0),
        3 Put {
            1 key: 1..=limits::KEY_BYTES_MAX,
            2 value: 0..=limits::STORED_VALUE_BYTES_MAX,
            3 lease,
        },
        4 Txn(0),
    }
}

codes! {
    CompareOp { 1 Equal, 2 Greater, 3 Less, 4 NotEqual }
}
