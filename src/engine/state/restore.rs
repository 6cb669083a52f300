//! Restores a state from its rows, and checks the rows.
//!
//! Everything that is not stored is rebuilt. The rows come from this host's disk or from another
//! node, so they are never asserted: invalid rows are refused with an error. `replica/` decides
//! what to do then.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use quorumd_base::{Epoch, Feature, LeaseId, NodeId, Revision, mutant};

use super::backup::Staged;
use super::dedupe::AppliedRequests;
use super::digest::row_hash;
use super::keys::retained::retains_versions;
use super::keys::{Content, Version};
use super::queue::{Queue, place_of};
use super::{
    Author, Bind, Event, EventKind, Gap, Lease, Meta, Outcome, QueueKind, QueueName,
    RevisionEvents, Row, RowKey, StateMachine, kind_prefix,
};

/// The reason why rows are not a valid state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RestoreError {
    /// The counters contradict each other.
    Counters(Meta),
    /// The stored digest was computed from other rows.
    Digest {
        /// The digest in the `Meta` row.
        stored: u64,
        /// The digest of the restored state.
        computed: u64,
    },
    /// A version of a key does not follow from the version before.
    History {
        /// The key.
        key: Bytes,
        /// The revision of that version.
        revision: Revision,
    },
    /// The content of a row is not of the kind that its key names, or is outside the limits of that
    /// kind.
    Kind(RowKey),
    /// A lease contradicts its id or another lease.
    Lease(LeaseId),
    /// A key is attached to a lease that does not exist.
    LeaseMissing(LeaseId),
    /// The `Meta` row is missing.
    MetaMissing,
    /// The slots of a queue are stored without an entry, or an entry without the slots of its
    /// queue.
    Queue(QueueName),
    /// An applied request of a node is below the node's floor.
    AppliedRequests(NodeId),
    /// A retained revision has no change, or a change is after the last revision.
    Revision(Revision),
    /// The rows are not in key order, or this one appears twice.
    Order(RowKey),
}

impl fmt::Display for RestoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Counters(meta) => write!(
                f,
                "the stored counters contradict each other: revision {}, compacted to {}",
                meta.revision, meta.compact_revision
            ),
            Self::Digest { stored, computed } => write!(
                f,
                "the rows have digest {computed:016x} instead of the stored {stored:016x}: rows \
                 are damaged, missing or superfluous"
            ),
            Self::History { key, revision } => {
                write!(
                    f,
                    "key {key:?}: revision {revision} does not follow from the previous revision"
                )
            }
            Self::Kind(name) => write!(f, "row {name:?} has invalid content"),
            Self::Lease(lease) => write!(f, "lease {lease} contradicts its id or another lease"),
            Self::LeaseMissing(lease) => {
                write!(f, "a key is attached to lease {lease}, which does not exist")
            }
            Self::MetaMissing => write!(f, "the stored state has no counters"),
            Self::Queue(name) => {
                write!(
                    f,
                    "queue {name:?} is stored without entries, or its entries are stored without \
                     the queue"
                )
            }
            Self::AppliedRequests(node) => {
                write!(f, "an applied request of node {node} is below its floor")
            }
            Self::Revision(revision) => {
                write!(f, "revision {revision} has no changes, or is after the last one")
            }
            Self::Order(name) => write!(f, "row {name:?} appears twice or out of order"),
        }
    }
}

impl std::error::Error for RestoreError {}

/// Builds a state from its rows, one after the other, so that they are never in memory together.
#[derive(Debug)]
pub struct Restorer {
    state: StateMachine,
    /// The key of the last row.
    last: Option<RowKey>,
    /// The counters. `None` until their row was added.
    meta: Option<Meta>,
    /// The events of the retained revisions. Versions come in key order, not by revision.
    changed: BTreeMap<Revision, Vec<Event>>,
}

impl Default for Restorer {
    fn default() -> Self {
        let state = StateMachine::new(Epoch(0));
        Self { state, last: None, meta: None, changed: BTreeMap::new() }
    }
}

impl Restorer {
    /// Adds the next row. Rows must come in key order.
    ///
    /// # Errors
    ///
    /// If the row cannot follow the rows before it.
    pub fn add(&mut self, key: RowKey, row: Row) -> Result<(), RestoreError> {
        if self.last.as_ref().is_some_and(|last| *last >= key) {
            return Err(RestoreError::Order(key));
        }
        if key > RowKey::Meta && self.meta.is_none() {
            return Err(RestoreError::MetaMissing);
        }
        self.last = Some(key.clone());
        match (key, row) {
            (RowKey::Meta, Row::Meta(meta)) => {
                self.meta = Some(meta);
                self.state.set_counters(meta)
            }
            (key, row) => self.state.add_row(key, row, &mut self.changed),
        }
    }

    /// Returns the state after the last row. None of its rows is unsaved.
    ///
    /// # Errors
    ///
    /// If the rows are not a valid state: they are damaged, or do not all belong to the same
    /// moment.
    pub fn finish(self) -> Result<StateMachine, RestoreError> {
        let Self { mut state, meta, changed, .. } = self;
        let meta = meta.ok_or(RestoreError::MetaMissing)?;
        if state.idempotency.newest().is_some_and(|newest| newest > meta.wall) {
            return Err(RestoreError::Counters(meta));
        }
        state.check_leases()?;
        state.attach_keys()?;
        state.restore_changes(changed)?;
        if state.digest() != meta.digest {
            return Err(RestoreError::Digest { stored: meta.digest, computed: state.digest() });
        }
        state.revision_times.add_sample(meta.wall, meta.revision);
        Ok(state)
    }
}

impl StateMachine {
    /// Restores the state from all its rows, which must be in key order.
    pub fn restore<I: IntoIterator<Item = (RowKey, Row)>>(rows: I) -> Result<Self, RestoreError> {
        let mut restorer = Restorer::default();
        for (key, row) in rows {
            restorer.add(key, row)?;
        }
        restorer.finish()
    }

    fn set_counters(&mut self, meta: Meta) -> Result<(), RestoreError> {
        if meta.revision < Revision(1)
            || meta.compact_revision > meta.revision
            || meta.restore.is_some_and(|restore| restore.revision <= meta.revision)
        {
            return Err(RestoreError::Counters(meta));
        }
        self.applied_index = meta.applied_index;
        self.applied_term = meta.applied_term;
        self.revision = meta.revision;
        self.compact_revision = meta.compact_revision;
        self.epoch = meta.epoch;
        self.format = meta.format;
        self.leases_created = meta.leases_created;
        self.wall = meta.wall;
        self.epoch_revision = meta.epoch_revision;
        self.members_index = meta.members_index;
        self.staged = meta.restore.map(Staged::new);
        self.awaits_restore = meta.awaits_restore;
        Ok(())
    }

    fn add_row(
        &mut self,
        name: RowKey,
        row: Row,
        changed: &mut BTreeMap<Revision, Vec<Event>>,
    ) -> Result<(), RestoreError> {
        if !matches!(name, RowKey::Version(..)) {
            let Some(hash) = row_hash(&name, &row) else { return Err(RestoreError::Kind(name)) };
            self.digest.add(hash);
        }

        match (name, row) {
            (RowKey::Idempotency(key), Row::Idempotency(remembered))
                if !matches!(
                    remembered.outcome,
                    Outcome::Duplicate | Outcome::Refused(_) | Outcome::TimeLeft(_)
                ) =>
            {
                self.idempotency.insert(key, remembered);
            }
            (RowKey::Gap(to), Row::Gap(gap)) if gap.to == to && self.is_next_gap(&gap) => {
                self.gaps.push(gap);
            }
            (RowKey::Hold(token), Row::Hold(hold)) if hold.token == token => {
                self.holds.insert(hold);
            }
            (RowKey::LateHolder(token), Row::LateHolder) => {
                self.late_holders.insert(token);
            }
            (RowKey::RepeatedAcquire(token), Row::RepeatedAcquire(request)) => {
                self.repeated_acquires.insert(token, request);
            }
            (RowKey::Lease(id), Row::Lease(lease)) => self.add_lease(id, lease)?,
            (RowKey::Queue(name), Row::Queue { slots }) if slots > 0 => {
                let queue = Queue::new(name.kind, slots);
                self.queues.insert(name, queue);
            }
            (
                RowKey::AppliedRequests(node),
                Row::AppliedRequests { boot, floor, applied, since },
            ) => {
                if applied.first().is_some_and(|first| *first < floor) {
                    return Err(RestoreError::AppliedRequests(node));
                }
                self.requests.insert(node, AppliedRequests { boot, floor, applied, since });
                mutant!(DedupeForgottenAtRestart, self.requests.remove(&node));
            }
            (RowKey::Version(key, revision), Row::Tombstone { author }) => {
                self.add_version(key, revision, None, author, changed)?;
            }
            (
                RowKey::Version(key, revision),
                Row::Version { value, create_revision, version, lease, author },
            ) => {
                let content = Content { value, create_revision, version, lease };
                self.add_version(key, revision, Some(content), author, changed)?;
            }
            (name, _) => return Err(RestoreError::Kind(name)),
        }
        Ok(())
    }

    fn is_next_gap(&self, gap: &Gap) -> bool {
        let is_in_order = self.gaps.last().is_none_or(|last| last.to <= gap.from);
        let contains_compaction =
            gap.from < self.compact_revision && self.compact_revision < gap.to;
        is_in_order && gap.from < gap.to && gap.to <= self.revision && !contains_compaction
    }

    fn add_lease(&mut self, id: LeaseId, lease: Lease) -> Result<(), RestoreError> {
        let is_valid = lease.id == id
            && id != LeaseId(0)
            && lease.keys.is_empty()
            && !(lease.bind == Bind::Node && self.leases.has_host(lease.node, lease.boot));
        if !is_valid {
            return Err(RestoreError::Lease(id));
        }
        self.leases.insert(lease);
        Ok(())
    }

    /// Adds a version of a key. Callers add versions in order of their keys and revisions.
    fn add_version(
        &mut self,
        key: Bytes,
        revision: Revision,
        content: Option<Content>,
        author: Option<Author>,
        changed: &mut BTreeMap<Revision, Vec<Event>>,
    ) -> Result<(), RestoreError> {
        if let Some(staged) = self.staged.as_mut().filter(|it| it.restore.revision == revision) {
            let Some(content) = content.filter(|it| it.is_restored(revision)) else {
                return Err(RestoreError::History { key, revision });
            };
            let version = Version::new(&key, revision, Some(content), author);
            staged.keys.replace(key, version);
            return Ok(());
        }

        if revision > self.revision {
            return Err(RestoreError::Revision(revision));
        }
        let compacted = self.compact_revision;
        let may_retain = retains_versions(self.format, &key);
        let is_renewable = |(feature, kind): &(Feature, QueueKind)| {
            feature.is_in(self.format) && key.starts_with(kind_prefix(*kind))
        };
        let renewable = [
            (Feature::RenewedTokens, QueueKind::Election),
            (Feature::RequeuedWaiters, QueueKind::Lock),
        ];
        let is_new_token = renewable.iter().any(is_renewable)
            && content.as_ref().is_some_and(|it| it.version == 1);
        let event = self.keys.add(key.clone(), revision, author, |previous| {
            let is_retained = revision <= compacted && (previous.is_some() || content.is_none());
            // A renewed token creates its key again, without a deletion.
            let previous = previous.filter(|_| !is_new_token);
            if (may_retain || !is_retained)
                && is_valid_successor(previous, revision, content.as_ref(), compacted)
            {
                Ok(content)
            } else {
                Err(RestoreError::History { key, revision })
            }
        })?;

        if revision > compacted {
            changed.entry(revision).or_default().push(event);
        } else if (event.previous.is_some() || event.kind == EventKind::Delete)
            && let Some(trimmed) = self.keys.trim(&event.record.key, compacted)
        {
            self.retained.extend(&event.record.key, trimmed, &mut self.unsaved);
        }
        Ok(())
    }

    fn check_leases(&self) -> Result<(), RestoreError> {
        let exists =
            |parent: LeaseId| self.leases.find(parent).is_some_and(|it| it.parent.is_none());
        match self.leases.all().find(|lease| !lease.parent.is_none_or(exists)) {
            Some(lease) => Err(RestoreError::Lease(lease.id)),
            None if self.leases.count() as u64 > self.leases_created => {
                Err(RestoreError::Counters(self.meta()))
            }
            None => Ok(()),
        }
    }

    /// Rebuilds the key sets of leases and the queue entries from the keys.
    fn attach_keys(&mut self) -> Result<(), RestoreError> {
        let keys = self.keys.all().filter_map(|(key, history)| history.newest().record(key));
        for record in keys {
            if let Some(lease) = record.lease {
                if self.leases.find(lease).is_none() {
                    return Err(RestoreError::LeaseMissing(lease));
                }
                self.leases.keys_mut(lease).insert(record.key.clone());
            }
            if let Some((name, place)) = place_of(&record) {
                let Some(queue) = self.queues.get_mut(&name) else {
                    return Err(RestoreError::Queue(name));
                };
                let uid = self.leases.find(place.lease).map_or(0, |lease| lease.uid);
                queue.enter(place);
                self.queue_usage.count(&name, queue, uid, None, Some(&record));
            }
        }
        match self.queues.iter().find(|(_, queue)| queue.len() == 0) {
            Some((name, _)) => Err(RestoreError::Queue(name.clone())),
            None => Ok(()),
        }
    }

    /// Stores the changes of each retained revision. Refuses a retained revision without a change,
    /// and a change in another revision.
    fn restore_changes(
        &mut self,
        changed: BTreeMap<Revision, Vec<Event>>,
    ) -> Result<(), RestoreError> {
        let mut next = self.first_retained();
        for (revision, events) in changed {
            if revision != next {
                return Err(RestoreError::Revision(revision.min(next)));
            }
            self.changed.push_back(Arc::new(RevisionEvents { revision, events }));
            next = self.change_after(next);
        }
        if next.previous() == self.revision.max(Revision(1)) {
            Ok(())
        } else {
            Err(RestoreError::Revision(next))
        }
    }
}

/// Returns true if a version can follow the one before it. That one may be missing at or below the
/// compacted revision.
fn is_valid_successor(
    previous: Option<&Version>,
    revision: Revision,
    content: Option<&Content>,
    compacted: Revision,
) -> bool {
    let former = previous.and_then(|previous| previous.content.as_ref());
    let Some(content) = content else { return former.is_some() || revision <= compacted };
    match former {
        Some(former) => {
            content.create_revision == former.create_revision
                && Some(content.version) == former.version.checked_add(1)
        }
        None if revision <= compacted => {
            content.version > 0
                && content.create_revision <= revision
                && content.create_revision > Revision(0)
        }
        None => content.version == 1 && content.create_revision == revision,
    }
}
