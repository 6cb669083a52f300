//! Converts the state to rows, which are saved in the background, loaded at a start, and sent as a
//! snapshot.
//!
//! `restore.rs` builds a state from rows, `wire/` encodes them, and `storage/` stores them.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorumd_base::{
    Boot, Epoch, Index, LeaseId, NodeId, RequestId, Revision, Sequence, Term, Token, WallMillis,
};

use super::dedupe::AppliedRequests;
use super::keys::Version;
use super::{
    Author, Gap, Hold, IdempotencyKey, Lease, PendingRestore, QueueName, Remembered, StateMachine,
    UnsavedRows,
};

/// The key of a row. Rows of one kind are in the order of what they store.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RowKey {
    /// The outcome of a request with an idempotency key.
    Idempotency(IdempotencyKey),
    /// A lease.
    Lease(LeaseId),
    /// The counters of the whole state.
    Meta,
    /// The slots of a queue. Its entries are stored as keys.
    Queue(QueueName),
    /// The applied requests of a node.
    AppliedRequests(NodeId),
    /// One version of a key.
    Version(Bytes, Revision),
    /// The holder record of the queue entry with this token.
    Hold(Token),
    /// The last request that found the queue entry with this token, instead of creating it.
    RepeatedAcquire(Token),
    /// The gap that ends at this revision.
    Gap(Revision),
    /// The note that the holder with this token needs a new one.
    LateHolder(Token),
}

/// The content of a row. It is always of the kind that its [`RowKey`] names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Row {
    /// The revisions that a jump or a rise has skipped. Format 7.
    Gap(Gap),
    /// The period during which a queue entry held a lock or led an election.
    Hold(Hold),
    /// The outcome of a request with an idempotency key.
    Idempotency(Remembered),
    /// The turn of a queue entry has come with a token that is too low. Format 9.
    LateHolder,
    /// A lease. Its `keys` are not stored: they follow from the key versions.
    Lease(Lease),
    /// The counters of the whole state.
    Meta(Meta),
    /// The slots of a queue.
    Queue {
        /// How many holders there may be, or how many participants complete a barrier; at least 1.
        slots: u32,
    },
    /// The last request that found an existing queue entry. Format 3.
    RepeatedAcquire(RequestId),
    /// The applied requests of a node.
    AppliedRequests {
        /// The boot that sent the requests.
        boot: Boot,
        /// The node has finished all requests with a lower sequence.
        floor: Sequence,
        /// The applied requests that are not below the floor.
        applied: BTreeSet<Sequence>,
        /// The row knows nothing about the entries up to this index. Zero before format 3.
        since: Index,
    },
    /// A tombstone: the key was deleted at this revision.
    Tombstone {
        /// Who made the change. `None` in format 1.
        author: Option<Author>,
    },
    /// The value of a key from this revision on.
    Version {
        /// The value.
        value: Bytes,
        /// The revision that created the key.
        create_revision: Revision,
        /// The number of times that the key was set since its creation.
        version: u64,
        /// The lease to which the key was attached.
        lease: Option<LeaseId>,
        /// Who made the change. `None` in format 1.
        author: Option<Author>,
    },
}

/// The counters of the whole state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Meta {
    /// The last applied index.
    pub applied_index: Index,
    /// The term of the last applied entry.
    pub applied_term: Term,
    /// The store's revision. Never derived from the keys, because a compaction may remove the
    /// newest change (etcd#17780).
    pub revision: Revision,
    /// The oldest revision that can still be read.
    pub compact_revision: Revision,
    /// The epoch to which the revisions belong.
    pub epoch: Epoch,
    /// The format in which the members write.
    pub format: u32,
    /// The revision at which the epoch began; zero if it began in format 1.
    pub epoch_revision: Revision,
    /// The last entry that changed the members or the format; zero in format 1.
    pub members_index: Index,
    /// The number of the last lease. The id of the next one is computed from it.
    pub leases_created: u64,
    /// The greatest wall-clock stamp of an applied entry.
    pub wall: WallMillis,
    /// The digest of the state.
    pub digest: u64,
    /// The restore of a backup that has begun. Versions of keys at its revision belong to the
    /// backup.
    pub restore: Option<PendingRestore>,
    /// True while a new cluster waits for its backup. Format 7.
    pub awaits_restore: bool,
}

/// A row that was added, changed or removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowChange {
    /// The key of the row.
    pub key: RowKey,
    /// The content of the row, or `None` if the row was removed.
    pub row: Option<Row>,
}

impl StateMachine {
    /// Returns the rows that changed since the last call. The first call after `new` returns all
    /// rows; after a restore it returns what changed since. The number of changes does not matter
    /// for the duration of the call, because only the requests of each node are copied.
    pub fn take_unsaved(&mut self) -> UnsavedRows {
        let mut unsaved = std::mem::take(&mut self.unsaved);
        for node in std::mem::take(&mut self.unsaved_requests) {
            unsaved.set(RowKey::AppliedRequests(node), requests_row(&self.requests[&node]));
        }
        unsaved.set(RowKey::Meta, Row::Meta(self.meta()));
        unsaved
    }

    /// Makes a row of another state use the memory of this one, if both have the same value.
    pub fn share_memory(&self, key: &RowKey, row: &mut Row) {
        if let (RowKey::Version(key, _), Row::Version { value, .. }) = (key, row)
            && let Some(equal) = self.keys.equal_value(key, value)
        {
            *value = equal;
        }
    }

    /// Returns all rows of the state in key order.
    pub(super) fn all_rows(&self) -> Vec<(RowKey, Row)> {
        let outcomes = self.idempotency.all().map(|(key, remembered)| {
            (RowKey::Idempotency(key.clone()), Row::Idempotency(remembered))
        });
        let leases = self.leases.all().map(|lease| (RowKey::Lease(lease.id), lease_row(lease)));
        let meta = (RowKey::Meta, Row::Meta(self.meta()));
        let queues = self.queues.iter();
        let queues = queues
            .map(|(name, queue)| (RowKey::Queue(name.clone()), Row::Queue { slots: queue.slots }));
        let requests = self.requests.iter();
        let requests = requests
            .map(|(&node, requests)| (RowKey::AppliedRequests(node), requests_row(requests)));

        let staged = self.staged.iter().flat_map(|staged| staged.keys.all());
        let keys = self.keys.all().chain(staged);
        let versions = keys.flat_map(|(key, history)| history.versions().map(move |it| (key, it)));
        let versions = versions.chain(self.retained.versions()).map(|(key, version)| {
            (RowKey::Version(key.clone(), version.revision), version_row(version))
        });

        let holds = self.holds.all.values();
        let holds = holds.map(|hold| (RowKey::Hold(hold.token), Row::Hold(hold.clone())));
        let repeated = self.repeated_acquires.iter();
        let repeated = repeated
            .map(|(&token, &it)| (RowKey::RepeatedAcquire(token), Row::RepeatedAcquire(it)));

        let small = outcomes.chain(leases).chain([meta]).chain(queues).chain(requests);
        let mut rows: Vec<_> = small.chain(versions).chain(holds).chain(repeated).collect();
        rows.extend(self.gaps.iter().map(|gap| (RowKey::Gap(gap.to), Row::Gap(*gap))));
        rows.extend(self.late_holders.iter().map(|&it| (RowKey::LateHolder(it), Row::LateHolder)));
        rows.sort_by(|(a, _), (b, _)| a.cmp(b));
        rows
    }
}

pub(super) fn lease_row(lease: &Lease) -> Row {
    Row::Lease(Lease {
        info: lease.info.clone(),
        keys: BTreeSet::new(),
        id: lease.id,
        ttl: lease.ttl,
        bind: lease.bind,
        parent: lease.parent,
        node: lease.node,
        boot: lease.boot,
        pid: lease.pid,
        uid: lease.uid,
        generation: lease.generation,
        owned_by_place: lease.owned_by_place,
        is_timed: lease.is_timed,
        taken_over_by: lease.taken_over_by,
        idempotency: lease.idempotency.clone(),
        last_claim: lease.last_claim,
        early_claim: lease.early_claim.clone(),
        owner: lease.owner.clone(),
        bounds: lease.bounds.clone(),
        covered: lease.covered.clone(),
        process: lease.process.clone(),
    })
}

fn requests_row(requests: &AppliedRequests) -> Row {
    Row::AppliedRequests {
        boot: requests.boot,
        floor: requests.floor,
        applied: requests.applied.clone(),
        since: requests.since,
    }
}

pub(super) fn version_row(version: &Version) -> Row {
    match &version.content {
        None => Row::Tombstone { author: version.author },
        Some(content) => Row::Version {
            value: content.value.clone(),
            create_revision: content.create_revision,
            version: content.version,
            lease: content.lease,
            author: version.author,
        },
    }
}
