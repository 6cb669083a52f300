//! Converts the state to rows, which are saved in the background, loaded at a start, and sent as a
//! snapshot.
//!
//! `restore.rs` builds a state from rows, `wire/` encodes them, and `storage/` stores them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

use crate::base::{
    Boot, Epoch, Index, LeaseId, NodeId, Revision, Sequence, Term, Token, WallMillis,
};
use crate::state::{
    Author, Event, EventKind, Hold, IdempotencyKey, Lease, PendingRestore, QueueName, Remembered,
    RevisionEvents, StateMachine,
};

use super::dedupe::AppliedRequests;
use super::keys::{Keys, Version};

/// The key of a row. Rows of one kind are in the order of what they store.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RowKey {
    /// The outcome of a request with an idempotency key.
    Idempotency(IdempotencyKey),
    /// A lease.
    Lease(LeaseId),
    /// The counters of the whole state.
    Meta,
    /// The slots of a queue. Its places are stored as keys.
    Queue(QueueName),
    /// The applied requests of a node.
    AppliedRequests(NodeId),
    /// One version of a key.
    Version(Bytes, Revision),
    /// The hold of the place with this token.
    Hold(Token),
}

/// The content of a row. It is always of the kind that its [`RowKey`] names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Row {
    /// The time in which a place held a lock or led an election.
    Hold(Hold),
    /// The outcome of a request with an idempotency key.
    Idempotency(Remembered),
    /// A lease. Its `keys` are not stored: they follow from the key versions.
    Lease(Lease),
    /// The counters of the whole state.
    Meta(Meta),
    /// The slots of a queue.
    Queue {
        /// How many places may hold, or how many complete a barrier; at least 1.
        slots: u32,
    },
    /// The applied requests of a node.
    AppliedRequests {
        /// The boot that sent the requests.
        boot: Boot,
        /// The node has finished all requests with a lower sequence.
        floor: Sequence,
        /// The applied requests that are not below the floor.
        applied: BTreeSet<Sequence>,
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
}

/// A row that was added, changed or removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowChange {
    /// The key of the row.
    pub key: RowKey,
    /// The content of the row, or `None` if the row was removed.
    pub row: Option<Row>,
}

/// The rows that changed since the last save. They are collected while entries are applied, and
/// [`changes`](Self::changes) sorts them later, on another thread.
#[derive(Clone, Debug, Default)]
pub struct UnsavedRows {
    /// The changes of keys, oldest first.
    versions: Vec<VersionsChange>,
    /// The versions that compactions have dropped. Some of them were never saved.
    dropped: Vec<(Bytes, Revision)>,
    /// All other rows, in the order of their changes.
    others: Vec<RowChange>,
}

/// A change of the versions of keys.
#[derive(Clone, Debug)]
enum VersionsChange {
    /// All these versions were removed. Here they are freed on the thread that saves the state,
    /// which can take a second.
    Discarded(Box<Discarded>),
    /// A new revision. Its events contain the new versions.
    Revision(Arc<RevisionEvents>, Option<Author>),
    /// Versions that no event contains: those of a backup.
    Set(Vec<(Bytes, Version)>),
}

/// What the restore of a backup has replaced.
#[derive(Clone, Debug)]
struct Discarded {
    keys: Keys,
    /// The retained revisions of these keys. Only their memory matters.
    _events: VecDeque<Arc<RevisionEvents>>,
}

impl UnsavedRows {
    pub(super) fn add_revision(&mut self, events: Arc<RevisionEvents>, author: Option<Author>) {
        self.versions.push(VersionsChange::Revision(events, author));
    }

    pub(super) fn add_versions(&mut self, versions: Vec<(Bytes, Version)>) {
        self.versions.push(VersionsChange::Set(versions));
    }

    /// Removes all versions of these keys.
    pub(super) fn discard(&mut self, keys: Keys, events: VecDeque<Arc<RevisionEvents>>) {
        let discarded = Discarded { keys, _events: events };
        self.versions.push(VersionsChange::Discarded(Box::new(discarded)));
    }

    pub(super) fn drop_version(&mut self, key: &Bytes, revision: Revision) {
        self.dropped.push((key.clone(), revision));
    }

    pub(super) fn set(&mut self, key: RowKey, row: Row) {
        self.others.push(RowChange { key, row: Some(row) });
    }

    pub(super) fn set_lease(&mut self, lease: &Lease) {
        self.set(RowKey::Lease(lease.id), lease_row(lease));
    }

    pub(super) fn remove(&mut self, key: RowKey) {
        self.others.push(RowChange { key, row: None });
    }

    /// Returns the last change of each row, in key order. If the caller applies them in one atomic
    /// step to the rows of all earlier saves, it has the state at the time of this save.
    ///
    /// After the restore of a backup, the removed versions come first. They are not sorted with the
    /// others, because there may be millions of them.
    pub fn changes(self) -> Vec<RowChange> {
        let mut rows = BTreeMap::new();
        let mut removed = Vec::new();
        for change in self.versions {
            match change {
                VersionsChange::Discarded(discarded) => {
                    removed.reserve_exact(discarded.keys.len());
                    for (key, revision) in discarded.keys.into_versions() {
                        let key = RowKey::Version(key, revision);
                        rows.remove(&key);
                        removed.push(RowChange { key, row: None });
                    }
                }
                VersionsChange::Revision(revision, author) => {
                    rows.extend(revision.events.iter().map(|event| {
                        let record = &event.record;
                        let key = RowKey::Version(record.key.clone(), record.mod_revision);
                        (key, event_row(event, author))
                    }));
                }
                VersionsChange::Set(versions) => {
                    rows.extend(versions.into_iter().map(|(key, version)| {
                        let row = version_row(&version);
                        (RowKey::Version(key, version.revision), Some(row))
                    }));
                }
            }
        }
        for (key, revision) in self.dropped {
            let key = RowKey::Version(key, revision);
            // A version that was never saved need not be removed. After a restore it is not known
            // if a version was saved.
            if rows.remove(&key).is_none() || !removed.is_empty() {
                rows.insert(key, None);
            }
        }
        rows.extend(self.others.into_iter().map(|change| (change.key, change.row)));
        removed.extend(rows.into_iter().map(|(key, row)| RowChange { key, row }));
        removed
    }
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
        let versions = versions.chain(self.trails.versions()).map(|(key, version)| {
            (RowKey::Version(key.clone(), version.revision), version_row(version))
        });
        let holds = self.holds.all.values();
        let holds = holds.map(|hold| (RowKey::Hold(hold.token), Row::Hold(hold.clone())));
        let small = outcomes.chain(leases).chain([meta]).chain(queues).chain(requests);
        let mut rows: Vec<_> = small.chain(versions).chain(holds).collect();
        rows.sort_by(|(a, _), (b, _)| a.cmp(b));
        rows
    }
}

fn lease_row(lease: &Lease) -> Row {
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
        process: lease.process.clone(),
    })
}

fn requests_row(requests: &AppliedRequests) -> Row {
    Row::AppliedRequests {
        boot: requests.boot,
        floor: requests.floor,
        applied: requests.applied.clone(),
    }
}

fn version_row(version: &Version) -> Row {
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

/// Returns the row of the version that an event has made.
fn event_row(event: &Event, author: Option<Author>) -> Option<Row> {
    let record = &event.record;
    let author = author.map(|author| Author { order: event.order, ..author });
    Some(match event.kind {
        EventKind::Delete => Row::Tombstone { author },
        EventKind::Put => Row::Version {
            value: record.value.clone(),
            create_revision: record.create_revision,
            version: record.version,
            lease: record.lease,
            author,
        },
    })
}
