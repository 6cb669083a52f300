//! Defines the commands that a log entry can carry.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorumd_base::{
    Boot, Epoch, KeyRange, LeaseId, NodeId, RequestId, Revision, Sequence, Span, Term, Token,
    WallMillis, is_reserved,
};

use super::digest::name_hash;
use super::{Candidacy, Claim, EpochStart, Fence, ManageRequest, Owner, OwnerEnd};

/// The time at which a leader appended a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    /// The clock of the log, which never jumps. It decides how long things are remembered.
    pub log: WallMillis,
    /// The leader's wall clock, which people are shown. `None` if the clock of the log agrees with
    /// it, and in format 1.
    pub wall: Option<WallMillis>,
}

impl From<WallMillis> for Stamp {
    fn from(log: WallMillis) -> Self {
        Self { log, wall: None }
    }
}

/// One request as stored in the log. Its [`Stamp`] is stored next to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Command {
    /// The id of the request. An entry whose request was applied before changes nothing.
    pub request: RequestId,
    /// The node has finished all requests of the same boot with a lower sequence. The state machine
    /// may forget them.
    pub floor: Sequence,
    /// The caller's own name for the request, if it sent one.
    pub idempotency: Option<IdempotencyKey>,
    /// The user who changes keys with this request. `None` if there is none, and in format 1.
    /// From format 6 on, a release or revocation has one only if the user calls it a takeover.
    pub uid: Option<u32>,
    /// The host of the agent that has sent the request to the node. It is no member. Format 6.
    pub agent: Option<NodeId>,
    /// The token that must hold, or else the operation is refused. Format 7.
    pub fence: Option<Box<Fence>>,
    /// The operation to execute.
    pub operation: Operation,
}

impl Command {
    /// Returns the request as its leases and versions record it. What an agent creates belongs to
    /// the agent's host, and to no member.
    pub(crate) fn owner(&self) -> RequestId {
        self.agent.map_or(self.request, |node| RequestId { node, boot: Boot(0), ..self.request })
    }
}

/// A caller's own name for a request. Two requests of one user with the same name are the same
/// request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct IdempotencyKey {
    /// The user that sent the request, as reported by the kernel.
    pub uid: u32,
    /// A hash of the name. Users can cause collisions only between names of their own.
    pub name: [u8; 12],
}

impl IdempotencyKey {
    /// Returns the key for the name `text` that the user `uid` sent.
    pub fn new(uid: u32, text: &str) -> Self {
        Self { uid, name: name_hash(text.as_bytes()) }
    }
}

/// An operation on the state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Give up the restore of a backup, and forget its keys.
    AbortRestore {
        /// The id of the restore.
        id: u64,
    },
    /// Enter the queue of a lock, election or barrier. The log entry itself decides whether the
    /// request is granted or waits.
    Acquire(Acquire),
    /// Enter the queue of a lock under a new, unbound lease. The lease has the requested time to
    /// live only if the lock is granted at once: see `timed.rs`. Format 5.
    AcquireTimed {
        /// The queue entry.
        acquire: Acquire,
        /// Who will rely on it. Format 7.
        owner: Option<Box<Owner>>,
    },
    /// Continue leases that earlier boots of the request's node bound to processes. They belong to
    /// the request's boot from now on, and have their full time to live again. Leases that no
    /// longer exist are skipped.
    AdoptLeases {
        /// The leases to continue.
        leases: Vec<LeaseId>,
    },
    /// Keep leases of the request's node from expiring during its restart: see `restart.rs`. Format
    /// 10.
    AnnounceRestart {
        /// The leases. Those that no longer exist or were taken over are skipped.
        leases: BTreeSet<LeaseId>,
        /// The daemon, and the time on its clocks after which no holder relies on the announcement.
        owner: Box<Owner>,
    },
    /// Change nothing, but tell the voters' journals of an administrator's action. Format 6.
    Audit {
        /// What was done, for people only.
        action: String,
    },
    /// [`BeginRestoreAt`](Self::BeginRestoreAt) in format 1, where the backup has no say in the
    /// revision.
    BeginRestore {
        /// The id of the restore, a random number.
        id: u64,
    },
    /// Begin to restore a backup. Nothing changes before [`FinishRestore`](Self::FinishRestore). A
    /// restore that has not finished is given up.
    BeginRestoreAt {
        /// The id of the restore, a random number.
        id: u64,
        /// The least revision that the restored store may have: see [`EpochStart`].
        revision: Revision,
    },
    /// Bind the lease of a queue entry to its process. The node sends this when the queue entry was
    /// granted after waiting, before it responds to the caller. From now on the lease outlives the
    /// daemon as long as the process lives.
    BindLease {
        /// The lease to bind. It was created with `Bind::Process`.
        lease: LeaseId,
        /// The process, as in [`NewLease::process`].
        process: String,
    },
    /// Leave a queue because the caller no longer waits. A queue entry that has been granted in the
    /// meantime, or that its barrier has released, stays, so that the caller can learn of it.
    CancelWait {
        /// The queue to leave.
        queue: QueueName,
        /// The token of the queue entry.
        token: Token,
    },
    /// Set the time to live of a candidate or a timed lock whose turn it is. Format 5.
    Claim(Claim),
    /// Compact the history before `revision`. Reads at `revision` itself stay possible. One entry
    /// compacts a limited number of changes, and leaves the rest to further entries.
    Compact {
        /// The oldest revision that stays readable.
        revision: Revision,
    },
    /// Delete a key, or several. One entry deletes a limited number of keys, and
    /// leaves the rest to [`DeleteRest`](Self::DeleteRest).
    Delete {
        /// The keys to delete.
        selection: Selection,
        /// The condition for a single key; `Condition::None` for several.
        condition: Condition,
    },
    /// Continue the deletion of several keys.
    DeleteRest {
        /// The keys to delete.
        selection: Selection,
        /// The last key that an earlier entry looked at.
        after: Bytes,
        /// The number of keys that earlier entries of this request deleted.
        deleted: u64,
    },
    /// Release a queue entry whose owner no longer relies on it: see `owner.rs`. Format 7.
    End {
        /// The lock or election.
        queue: QueueName,
        /// The token of the queue entry.
        token: Token,
        /// The generation in which the sender has read the owner. In another one, nothing ends.
        generation: u64,
        /// Why the grants are over.
        reason: OwnerEnd,
    },
    /// End leases whose time to live has passed, in parts as `RevokeLeases` does. Does nothing if
    /// `term` is not the term of the entry: a deposed leader must not end leases that its successor
    /// keeps alive (etcd#15247). Skips each lease whose generation has changed.
    ExpireLeases {
        /// The term of the leader whose clock found the leases overdue.
        term: Term,
        /// The overdue leases, each with its generation at that time.
        leases: Vec<(LeaseId, u64)>,
    },
    /// Replace all keys with those of a backup, except reserved keys and keys that are attached to
    /// a lease. Starts the next epoch, because the history is lost. Refused if a part is missing.
    FinishRestore {
        /// The id of the restore.
        id: u64,
        /// The number of keys in the backup.
        keys: u64,
        /// The least epoch that the restored store may have. `None` in format 1.
        epoch: Option<Epoch>,
    },
    /// Drop the versions of keys that have outlived their compaction. One entry does so for a
    /// limited number of keys, and leaves the rest to further entries. Not in format 1.
    Forget {
        /// The keys.
        selection: Selection,
    },
    /// Remove the queue entry of a timed lock that no caller was told of. Format 5.
    Forgo {
        /// The lock.
        queue: QueueName,
        /// The token of the queue entry.
        token: Token,
        /// The entry stays if its lease has a later generation: another request has claimed it.
        /// From format 6 on, it also stays if another daemon has claimed it.
        generation: u64,
    },
    /// Create a lease under an id that the caller has chosen. Not in format 1.
    GrantChosenLease {
        /// The id, which is not zero.
        id: LeaseId,
        /// The lease, with `Bind::None`.
        lease: NewLease,
    },
    /// Create a lease.
    GrantLease(NewLease),
    /// Start the next epoch and keep the history of the keys, because the voters may have been
    /// restored from snapshots. Format 7.
    Jump {
        /// The numbers with which the store continues.
        start: EpochStart,
        /// True if a member has writes that this history lacks.
        has_lost_writes: bool,
    },
    /// Report that all grants of a timed lock by the request's daemon are over. This releases the
    /// lock unless it was claimed again: see `replica/leases/timed/`. Format 6.
    Lapse {
        /// The lock.
        queue: QueueName,
        /// The token of the queue entry.
        token: Token,
        /// The generation of the daemon's last claim.
        generation: u64,
        /// True if the holder's process has exited before its time was up.
        has_exited: bool,
    },
    /// Enter the queue of an election, unless the candidate is there. If the candidate is first,
    /// its lease is prepared for steps that need the requested time to live. Format 4.
    Lead(Candidacy),
    /// Take a step towards or out of the maintenance of a service. Format 4.
    Manage(ManageRequest),
    /// End leases of a node's earlier boots after the node has started again: those that are bound
    /// to connections, and those that are bound to processes that cannot be identified again. Works
    /// in parts as `RevokeLeases` does. The request names the node and its new boot. Only released
    /// versions submit this: the holders may still rely on those leases.
    NodeBooted,
    /// Replace the value of a candidate in an election.
    Proclaim {
        /// The election's name.
        name: Bytes,
        /// The token of the candidate's queue entry.
        token: Token,
        /// The new value.
        value: Bytes,
    },
    /// Set a key.
    Put {
        /// The key.
        key: Bytes,
        /// The value.
        value: Bytes,
        /// The lease to which the key is attached, and with which it ends. `None` detaches the key.
        lease: Option<LeaseId>,
        /// The condition that the key must meet.
        condition: Condition,
    },
    /// Write in a newer format from now on. The leader submits this when all members can read that
    /// format.
    RaiseFormat {
        /// The term of that leader. In another term the operation changes nothing, because another
        /// node may have joined since.
        term: Term,
        /// The format. A lower one than the current one changes nothing.
        format: u32,
    },
    /// Leave a queue, as holder or waiter. If the `Acquire` itself created the lease, the lease
    /// ends too. From format 5 on, it ends only with its last queue entry.
    Release {
        /// The queue.
        queue: QueueName,
        /// The token of the queue entry.
        token: Token,
        /// The user who sent the request. `None`: the connection of the queue entry was closed.
        by: Option<u32>,
    },
    /// Move the queue entry of a lease to the end of its queue, if it needs a new token before it
    /// may hold. The outcome names the entry either way. Format 9.
    Requeue {
        /// The lock or election.
        queue: QueueName,
        /// The lease of the queue entry.
        lease: LeaseId,
        /// The mode of the queue entry. The lease may have entered again, in the other mode.
        mode: Mode,
    },
    /// Add the next keys of a backup to a restore that has begun.
    RestoreKeys {
        /// The id of the restore.
        id: u64,
        /// The keys. None of them is reserved.
        records: Vec<BackupRecord>,
    },
    /// End those of these leases that are in no queue, as `RevokeLeases` does. Format 5.
    RevokeIdle {
        /// The leases to end.
        leases: Vec<LeaseId>,
        /// The user who sent the request.
        by: u32,
    },
    /// End leases and delete their keys and queue entries. Each lease ends in one revision together
    /// with its keys. One entry ends a limited number of leases, and leaves the rest to further
    /// entries.
    RevokeLeases {
        /// The leases to end. Leases that no longer exist are skipped, unless only one is named.
        leases: Vec<LeaseId>,
        /// The user who sent the request. `None`: the processes or connections of the leases have
        /// ended. From format 3 on, the leases of other nodes are then skipped.
        by: Option<u32>,
    },
    /// End one lease as `RevokeLeases` does, and keep the cause in the history of its locks, if
    /// their holder requests this. Format 3.
    RevokeWithCause {
        /// The lease to end.
        lease: LeaseId,
        /// The user who sent the request.
        by: u32,
        /// Why the work under the lease has ended.
        cause: String,
        /// True if the work has failed.
        has_failed: bool,
    },
    /// Continue at a later revision in the same epoch, because the voters have restarted. Format 9.
    Rise {
        /// The revision of the clock. Nothing changes if the store has reached it.
        revision: Revision,
    },
    /// Start the next epoch, because other nodes may have shown changes that this history lacks.
    /// This compacts the history. Written by a recovery, and in format 6 instead of `Jump`.
    StartEpoch {
        /// The numbers with which the store continues. `None` in format 1, which keeps them.
        start: Option<EpochStart>,
    },
    /// Give the lease of a queue entry no more time: see `takeover.rs`. An entry on which no work
    /// can rely is released at once. Format 9.
    TakeOverEntry {
        /// The lock or election.
        queue: QueueName,
        /// The token of the queue entry.
        token: Token,
        /// The user who sent the request.
        by: u32,
    },
    /// Give these leases no more time. Those on which no work can rely end at once, in parts as for
    /// `RevokeLeases`. Format 9.
    TakeOverLeases {
        /// The leases. Those that no longer exist are skipped, unless only one is named.
        leases: Vec<LeaseId>,
        /// The user who sent the request.
        by: u32,
        /// True if the leases that are in a queue are skipped, as for `RevokeIdle`.
        spares_queues: bool,
    },
    /// Compare keys, then run one of two lists of operations, in one revision.
    Txn(Txn),
    /// Leave a queue because the request that waited there has ended. The entry stays if a repeated
    /// `Acquire` may rely on it: see `withdraw.rs`. Format 3.
    Withdraw {
        /// The queue to leave.
        queue: QueueName,
        /// The token of the queue entry.
        token: Token,
    },
}

/// A key in a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupRecord {
    /// The key.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
}

/// The condition for a write of a single key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Condition {
    /// The key must not exist (`If-None-Match: *`).
    Absent,
    /// The last change of the key must be this revision (`If-Match`).
    ModRevision(Revision),
    /// No condition.
    #[default]
    None,
}

/// The keys that an operation concerns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selection {
    /// A single key.
    Key(Bytes),
    /// All keys that begin with this prefix. An empty prefix selects every key outside the reserved
    /// namespace `_`.
    Prefix(Bytes),
    /// All keys from `start` up to, but without, `end`. An empty `end` means that there is no end.
    /// Selects reserved keys only if all keys of the range begin with `_`.
    Range {
        /// The smallest possible key.
        start: Bytes,
        /// The first key after the range.
        end: Bytes,
    },
}

impl Selection {
    /// Returns the smallest key that can be selected.
    pub(super) fn start(&self) -> &Bytes {
        match self {
            Self::Key(start) | Self::Prefix(start) | Self::Range { start, .. } => start,
        }
    }

    /// Returns true if `key` lies before the end of the selection.
    pub(super) fn reaches(&self, key: &[u8]) -> bool {
        match self {
            Self::Key(selected) => key == selected,
            Self::Prefix(prefix) => key.starts_with(prefix),
            Self::Range { end, .. } => end.is_empty() || key < &end[..],
        }
    }

    /// Returns true if reserved keys are selected like all others.
    pub(super) fn is_reserved_included(&self) -> bool {
        match self {
            Self::Key(_) => true,
            Self::Prefix(prefix) => !prefix.is_empty(),
            Self::Range { start, end } => {
                start.starts_with(b"_") && !end.is_empty() && end[..] <= b"`"[..]
            }
        }
    }

    /// Returns true if a key is selected.
    pub fn contains(&self, key: &[u8]) -> bool {
        let is_between = &self.start()[..] <= key && self.reaches(key);
        is_between && (self.is_reserved_included() || !is_reserved(key))
    }

    /// Returns the selected key, or a prefix that contains all selected keys.
    pub fn key_range(&self) -> KeyRange {
        match self {
            Self::Key(key) => KeyRange::Key(key.clone()),
            Self::Prefix(prefix) => KeyRange::Prefix(prefix.clone()),
            Self::Range { start, end } => KeyRange::around(start, end),
        }
    }
}

/// A transaction: comparisons, and two lists of operations of which one runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Txn {
    /// The comparisons. If all of them hold, `then` runs, otherwise `or_else`.
    pub compares: Vec<Compare>,
    /// The operations that run if all comparisons hold.
    pub then: Vec<TxnOperation>,
    /// The operations that run otherwise.
    pub or_else: Vec<TxnOperation>,
}

impl Txn {
    /// Returns true if one of the lists writes. Only then does the transaction need the log.
    pub fn writes(&self) -> bool {
        let mut all = self.then.iter().chain(&self.or_else);
        all.any(|operation| match operation {
            TxnOperation::Delete(_) | TxnOperation::Put { .. } => true,
            TxnOperation::Get(_) => false,
            TxnOperation::Txn(txn) => txn.writes(),
        })
    }

    /// Returns the number of transactions inside of each other.
    pub fn depth(&self) -> usize {
        let nested = self.then.iter().chain(&self.or_else).map(|operation| match operation {
            TxnOperation::Txn(txn) => txn.depth(),
            _ => 0,
        });
        1 + nested.max().unwrap_or(0)
    }

    /// Returns the length of the longer list, with the comparisons and operations of its nested
    /// transactions.
    pub fn longest_list(&self) -> usize {
        fn length(list: &[TxnOperation]) -> usize {
            let inside = list.iter().map(|operation| match operation {
                TxnOperation::Txn(txn) => {
                    txn.compares.len() + length(&txn.then) + length(&txn.or_else)
                }
                _ => 0,
            });
            list.len() + inside.sum::<usize>()
        }
        length(&self.then).max(length(&self.or_else))
    }
}

/// One comparison of a transaction. Every field of a key that does not exist is zero, except that a
/// comparison of its value is always false, as in etcd.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compare {
    /// The key to compare. If several keys are selected, the comparison must hold for each of them.
    /// If none of them exists, it must hold for a key that does not exist.
    pub keys: Selection,
    /// The field to compare, and the value to compare it with.
    pub field: CompareField,
    /// The operator.
    pub op: CompareOp,
}

/// A field of a key, and the value to compare it with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CompareField {
    /// The revision that created the key.
    CreateRevision(Revision),
    /// The lease to which the key is attached; `LeaseId(0)` means none.
    Lease(LeaseId),
    /// The revision that last changed the key.
    ModRevision(Revision),
    /// The value, compared in byte order.
    Value(Bytes),
    /// The number of times that the key was set since its creation.
    Version(u64),
}

/// The operator of a comparison. The stored field is its left side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompareOp {
    /// `==`
    Equal,
    /// `>`
    Greater,
    /// `<`
    Less,
    /// `!=`
    NotEqual,
}

/// One operation of a transaction. It sees the writes of the operations before it. One list must
/// not write the same key twice, also not in a nested transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TxnOperation {
    /// Delete the selected keys.
    Delete(Selection),
    /// Read the selected keys.
    Get(Selection),
    /// Set a key.
    Put {
        /// The key to set.
        key: Bytes,
        /// The new value.
        value: Bytes,
        /// The lease to which the key is attached, and with which it ends.
        lease: Option<LeaseId>,
    },
    /// Run another transaction. All comparisons see the state before the first write of the
    /// outermost transaction.
    Txn(Txn),
}

/// The source of a lease's keepalives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Bind {
    /// The daemon, as long as the connection on which the lease was created is open.
    Connection,
    /// The daemon itself. This is the lease of a whole host; the leases that are bound on that host
    /// are its children.
    Node,
    /// The caller, by keepalives.
    None,
    /// The daemon, as long as the process lives.
    Process,
    /// Nobody. With this lease a daemon announces that it stops: until it expires, the leases that
    /// it covers do not. Needs format 2.
    Restart,
}

/// A lease to create. A lease that is bound to a connection or a process becomes a child of the
/// host lease. The same entry creates the host lease if there is none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewLease {
    /// The time to live: how long the lease lasts without a keepalive.
    pub ttl: Span,
    /// The source of the lease's keepalives. `Bind::Node` is refused: host leases are created only
    /// as parents.
    pub bind: Bind,
    /// The process that sent the request, or to which the lease is bound, if known.
    pub pid: Option<u32>,
    /// The user that sent the request.
    pub uid: u32,
    /// Free text for people.
    pub info: String,
    /// Identifies the process of a `Bind::Process` lease, in a format that only the host
    /// understands. A lease with this text outlives the daemon that granted it. The text has at
    /// most [`PROCESS_IDENTITY_BYTES_MAX`](quorumd_base::limits::PROCESS_IDENTITY_BYTES_MAX) bytes.
    pub process: Option<String>,
}

/// The kind of a queue. The variants are in the order of their codes on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum QueueKind {
    /// Keys under `_elections/`.
    Election,
    /// Keys under `_locks/`.
    Lock,
    /// Keys under `_barriers/`.
    Barrier,
}

/// The mode of a queue entry: whether others may hold the lock at the same time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mode {
    /// The queue has as many holders as slots.
    #[default]
    Exclusive,
    /// All shared queue entries before the first exclusive one hold the lock. Only for locks with
    /// one slot.
    Shared,
}

/// The kind and the name of a queue.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct QueueName {
    /// Lock, election or barrier.
    pub kind: QueueKind,
    /// The name as the caller gave it, not percent-encoded.
    pub name: Bytes,
}

/// The lease under which a queue entry is created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Holder {
    /// A lease that exists. Another request with the same lease finds the same queue entry and adds
    /// no second one.
    Existing(LeaseId),
    /// A lease that the same log entry creates, and that ends with the queue entry. As long as the
    /// queue entry waits, its lease does not outlive the daemon: see [`Operation::BindLease`].
    New(NewLease),
}

/// A request to enter a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acquire {
    /// The queue to enter.
    pub queue: QueueName,
    /// The lease of the queue entry.
    pub holder: Holder,
    /// How many holders there may be at once (1 for elections), or how many participants complete a
    /// barrier.
    pub slots: u32,
    /// The mode of the queue entry.
    pub mode: Mode,
    /// The value of the key: the free text of a lock, or the value of a candidate. Not used by
    /// barriers.
    pub value: Bytes,
    /// Wait or be refused, if the request cannot be granted immediately.
    pub wait_policy: WaitPolicy,
}

/// The behaviour of a request if no slot is free, or if the barrier is not complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitPolicy {
    /// Refuse the request and change nothing.
    Try,
    /// Wait in the queue.
    Wait,
}
