//! Applies entries: defines the order of their effects, and keeps the counters of the whole state.
//!
//! The operations are in the files of their subjects: `keys/`, `lease.rs`, `queue/`, `backup.rs`
//! and `epoch.rs`. `dedupe.rs` finds requests that were applied before.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use quorumd_base::{
    Epoch, Feature, Index, LeaseId, NodeId, RequestId, Revision, Term, Token, WallMillis, limits,
    mutant,
};

use super::backup::Staged;
use super::dedupe::AppliedRequests;
use super::digest::{Counters, Digest};
use super::idempotency::Idempotency;
use super::keys::Keys;
use super::keys::query::RevisionTimes;
use super::keys::retained::RetainedVersions;
use super::lease::Leases;
use super::queue::Queue;
use super::queue::history::{EndCause, EndReason, Holds};
use super::usage::QueueUsage;
use super::{
    Applied, Author, Command, Event, Gap, LeaseChange, Meta, Operation, Outcome, QueueName,
    Refusal, RevisionEvents, Stamp, UnsavedRows,
};

/// The replicated state of a cluster at one applied index.
///
/// - `revision` grows by one for each entry that changes a key. A new epoch or a rise makes it
///   grow by more. It is stored and never derived from the keys, which a compaction may remove
///   (etcd#17780).
/// - `changed` has exactly the revisions in `(compact_revision, revision]`, except those that a
///   gap has skipped or reached. All versions of these revisions are retained. An older version
///   is retained only if a reader at `compact_revision` sees it.
/// - The key set of a lease, the entries of a queue and the digest always agree with the keys.
/// - All fields but `unsaved`, `unsaved_requests` and `revision_times` depend on the log alone.
#[derive(Clone, Debug)]
pub struct StateMachine {
    pub(super) applied_index: Index,
    pub(super) applied_term: Term,
    pub(super) revision: Revision,
    pub(super) compact_revision: Revision,
    pub(super) epoch: Epoch,
    pub(super) epoch_revision: Revision,
    /// In order. `compact_revision` is within none of them.
    pub(super) gaps: Vec<Gap>,
    pub(super) format: u32,
    pub(super) members_index: Index,
    pub(super) leases_created: u64,
    pub(super) wall: WallMillis,
    pub(super) keys: Keys,
    pub(super) retained: RetainedVersions,
    /// The changes of each retained revision, shared with the watchers' history.
    pub(super) changed: VecDeque<Arc<RevisionEvents>>,
    pub(super) leases: Leases,
    pub(super) queues: BTreeMap<QueueName, Queue>,
    pub(super) queue_usage: QueueUsage,
    pub(super) holds: Holds,
    /// The last request that found each queue entry: see `withdraw.rs`.
    pub(super) repeated_acquires: BTreeMap<Token, RequestId>,
    /// The holders that need a new token before they are told: see `requeue.rs`.
    pub(super) late_holders: BTreeSet<Token>,
    pub(super) requests: BTreeMap<NodeId, AppliedRequests>,
    pub(super) idempotency: Idempotency,
    /// The keys of a backup that is being restored.
    pub(super) staged: Option<Staged>,
    /// Set only by the genesis, and cleared only by a finished restore.
    pub(super) awaits_restore: bool,
    /// The digest of the leases, queues, holds, requests and idempotency keys.
    pub(super) digest: Digest,
    /// The rows that changed since the last save took them, except for those below.
    pub(super) unsaved: UnsavedRows,
    /// The nodes whose applied requests changed since then. They change with each entry.
    pub(super) unsaved_requests: BTreeSet<NodeId>,
    /// The approximate times of revisions, only for retention by age. Differs between replicas.
    pub(super) revision_times: RevisionTimes,
}

/// The changes of one entry, collected while the entry is applied.
#[derive(Debug, Default)]
pub(crate) struct Effects {
    pub(super) events: Vec<Event>,
    pub(super) leases: Vec<LeaseChange>,
    pub(super) queues: BTreeSet<QueueName>,
    pub(super) affected: Vec<LeaseId>,
    /// The waiters with an early claim that have become holders.
    pub(super) turns: Vec<(QueueName, Token)>,
    pub(super) early_claims: Vec<(LeaseId, RequestId)>,
    /// The time of the entry, if it is not that of the log's clock.
    pub(super) wall: Option<WallMillis>,
    /// The author of the versions that this entry makes. `None` in format 1.
    pub(super) author: Option<Author>,
    /// What ends the holds that end in this entry.
    pub(super) cause: EndCause,
    /// What the holder says about the end of its holds.
    pub(super) stated_end: Option<(EndReason, String)>,
    /// The holds that began in this entry.
    pub(super) holds: BTreeSet<Token>,
    pub(super) compacted: Option<Revision>,
    pub(super) rest: Option<Operation>,
}

impl Effects {
    /// Returns true if the entry may end a lease together with `keys` keys. A single lease always
    /// ends as a whole.
    pub(super) fn have_room_for_lease(&self, keys: usize) -> bool {
        let changes = self.events.len() + self.leases.len();
        changes == 0 || changes + keys < limits::ENDED_CHANGES_MAX
    }
}

impl StateMachine {
    /// Returns an empty store: revision 1, no applied entry.
    pub fn new(epoch: Epoch) -> Self {
        Self {
            applied_index: Index(0),
            applied_term: Term(0),
            revision: Revision(1),
            compact_revision: Revision(0),
            epoch,
            epoch_revision: Revision(0),
            gaps: Vec::new(),
            format: 1,
            members_index: Index(0),
            leases_created: 0,
            wall: WallMillis(0),
            keys: Keys::default(),
            retained: RetainedVersions::default(),
            changed: VecDeque::new(),
            leases: Leases::default(),
            queues: BTreeMap::new(),
            queue_usage: QueueUsage::default(),
            holds: Holds::default(),
            repeated_acquires: BTreeMap::new(),
            late_holders: BTreeSet::new(),
            requests: BTreeMap::new(),
            idempotency: Idempotency::default(),
            staged: None,
            awaits_restore: false,
            digest: Digest::default(),
            unsaved: UnsavedRows::default(),
            unsaved_requests: BTreeSet::new(),
            revision_times: RevisionTimes::default(),
        }
    }

    /// Applies one entry. This is the only way to change the state. It cannot fail: a request that
    /// cannot be executed is refused, the same on every replica. `index` must follow the last
    /// applied index. The clock of the log ignores a stamp that is older than the last one.
    /// A put of a small value takes a few microseconds.
    pub fn apply(
        &mut self,
        index: Index,
        term: Term,
        stamp: impl Into<Stamp>,
        command: &Command,
    ) -> Applied {
        // `skip` only advances the applied index and term, which every entry does.
        self.skip(index, term);
        let Stamp { log, wall } = stamp.into();
        mutant!(HoldTimedByLogClock, let wall = None);
        self.wall = self.wall.max(log);
        self.drop_old_outcomes();
        self.drop_abandoned_restore();

        let author = Author::of(command, wall.unwrap_or(self.wall));
        let cause = EndCause::of(command, &author);
        let author = Feature::Authors.is_in(self.format).then_some(author);
        let mut effects = Effects { wall, author, cause, ..Effects::default() };
        let outcome = match self.check_duplicate(command) {
            // A retry gets its first outcome, even if its lock has ended since.
            Some(outcome) => outcome,
            None if command.fence.as_ref().is_some_and(|fence| !self.holds(fence)) => {
                Refusal::Fenced.into()
            }
            None => {
                let outcome = self.execute(command, &mut effects);
                self.apply_early_claims(&mut effects);
                // Only the last part of a request is remembered, so that a retry continues an
                // unfinished one.
                if effects.rest.is_none() {
                    self.store_outcome(command, &outcome);
                }
                outcome
            }
        };

        // A refusal tells the caller that nothing was applied.
        if let Outcome::Refused(_) = outcome {
            assert!(effects.events.is_empty(), "a refused entry changed a key: {outcome:?}");
            assert!(effects.leases.is_empty(), "a refused entry changed a lease: {outcome:?}");
        }

        self.note_repeated_acquire(command, &outcome);
        let events = self.publish(effects.events, author);
        Applied {
            outcome,
            events,
            leases: effects.leases,
            queues: effects.queues.into_iter().collect(),
            affected: effects.affected,
            early_claims: effects.early_claims,
            compacted: effects.compacted,
            rest: effects.rest,
        }
    }

    /// Marks an entry that changes the members as applied.
    pub fn change_members(&mut self, index: Index, term: Term, is_member: impl Fn(NodeId) -> bool) {
        self.skip(index, term);
        if Feature::MembersIndex.is_in(self.format) {
            self.members_index = index;
        }
        if Feature::ForgetRemovedNodes.is_in(self.format) {
            self.forget_removed_nodes(is_member);
        }
    }

    /// Marks an empty entry as applied.
    pub fn skip(&mut self, index: Index, term: Term) {
        assert!(
            index == self.applied_index.next(),
            "entry {index} is applied after {}",
            self.applied_index
        );
        assert!(
            term >= self.applied_term,
            "entry {index} of term {term} is applied after term {}",
            self.applied_term
        );
        self.applied_index = index;
        self.applied_term = term;
    }

    fn execute(&mut self, command: &Command, out: &mut Effects) -> Outcome {
        let request = command.request;
        match &command.operation {
            Operation::AbortRestore { id } => self.abort_restore(*id),
            Operation::Acquire(acquire) => self.acquire(command.owner(), acquire, out),
            Operation::AcquireTimed { acquire, owner } => {
                self.acquire_timed(command, acquire, owner.as_deref(), out)
            }
            Operation::AdoptLeases { leases } => self.adopt(request, leases, out),
            Operation::AnnounceRestart { leases, owner } => {
                self.announce_restart(request, leases, owner, out)
            }
            Operation::Audit { .. } => Outcome::Done { revision: self.revision },
            Operation::BeginRestore { id } => self.begin_restore(*id, self.restore_revision()),
            Operation::BeginRestoreAt { id, revision } => self.begin_restore(*id, *revision),
            Operation::BindLease { lease, process } => self.bind(request, *lease, process),
            Operation::CancelWait { queue, token } => self.cancel_wait(queue, *token, out),
            Operation::Claim(claim) => self.claim(command, claim, out),
            Operation::Compact { revision } => self.compact(*revision, out),
            Operation::Delete { selection, condition } => self.delete(selection, *condition, out),
            Operation::DeleteRest { selection, after, deleted } => {
                self.delete_several(selection, Some(after), *deleted, out)
            }
            Operation::End { queue, token, generation, reason } => {
                self.end_owned(queue, *token, *generation, *reason, out)
            }
            Operation::ExpireLeases { term, leases } => self.expire(*term, leases, out),
            Operation::FinishRestore { id, keys, epoch } => {
                self.finish_restore(*id, *keys, *epoch, out)
            }
            Operation::Forget { selection } => self.forget(selection, out),
            Operation::Forgo { queue, token, generation } => {
                self.forgo(request, queue, *token, *generation, out)
            }
            Operation::GrantChosenLease { id, lease } => self.grant_as(request, *id, lease, out),
            Operation::GrantLease(lease) => self.grant(command.owner(), lease, out),
            Operation::Jump { start, has_lost_writes } => self.jump(*start, *has_lost_writes),
            Operation::Lapse { queue, token, generation, .. } => {
                self.lapse(queue, *token, *generation, out)
            }
            Operation::Lead(candidacy) => self.lead(command.owner(), candidacy, out),
            Operation::Manage(step) => self.manage(step, out),
            Operation::NodeBooted => self.node_booted(request, out),
            Operation::Proclaim { name, token, value } => self.proclaim(name, *token, value, out),
            Operation::Put { key, value, lease, condition } => {
                self.put(key, value, *lease, *condition, out)
            }
            Operation::RaiseFormat { term, format } => self.raise_format(*term, *format),
            Operation::Release { queue, token, .. } => self.release(queue, *token, out),
            Operation::Requeue { queue, lease, mode } => {
                self.requeue(request, queue, *lease, *mode, out)
            }
            Operation::RestoreKeys { id, records } => self.restore_keys(*id, records, out),
            Operation::RevokeIdle { leases, by } => self.revoke_idle(leases, *by, out),
            Operation::RevokeLeases { leases, by } => self.revoke(request, leases, *by, out),
            Operation::RevokeWithCause { lease, by, cause, has_failed } => {
                let reason = if *has_failed { EndReason::Failed } else { EndReason::Released };
                out.stated_end = Some((reason, cause.clone()));
                self.revoke(request, &[*lease], Some(*by), out)
            }
            Operation::Rise { revision } => self.rise(*revision),
            Operation::StartEpoch { start } => self.start_epoch(*start, out),
            Operation::TakeOverEntry { queue, token, by } => {
                self.take_over_entry(queue, *token, command.taker(*by), out)
            }
            Operation::TakeOverLeases { leases, by, spares_queues } => {
                self.take_over_leases(leases, command.taker(*by), *spares_queues, out)
            }
            Operation::Txn(txn) => self.txn(txn, out),
            Operation::Withdraw { queue, token } => self.withdraw(request, queue, *token, out),
        }
    }

    /// Returns the revision of a restore whose command names none.
    fn restore_revision(&self) -> Revision {
        Revision(self.revision.get() + limits::RESTORE_REVISIONS)
    }

    fn raise_format(&mut self, term: Term, format: u32) -> Outcome {
        if term == self.applied_term && format > self.format {
            // The last change of the members may no longer be in any log.
            self.members_index = self.applied_index;
            self.format = format;
        }
        Outcome::Done { revision: self.revision }
    }

    /// Makes a new revision if any key changed.
    fn publish(
        &mut self,
        mut events: Vec<Event>,
        author: Option<Author>,
    ) -> Option<Arc<RevisionEvents>> {
        if events.is_empty() {
            return None;
        }

        events.sort_by(|a, b| a.record.key.cmp(&b.record.key));
        let revision = self.revision.next();
        for pair in events.windows(2) {
            assert!(
                pair[0].record.key < pair[1].record.key,
                "one key changed twice in revision {revision}"
            );
        }

        self.revision = revision;
        self.revision_times.add_sample(self.wall, revision);
        let events = Arc::new(RevisionEvents { revision, events });
        self.changed.push_back(Arc::clone(&events));
        self.unsaved.add_revision(&events, author);
        Some(events)
    }

    /// Returns the revision of the store after the entry that has these effects so far.
    pub(super) fn revision_after(&self, effects: &Effects) -> Revision {
        if effects.events.is_empty() { self.revision } else { self.revision.next() }
    }

    /// Returns the revision to which the first element of `changed` belongs.
    pub(super) fn first_retained(&self) -> Revision {
        self.change_after(self.compact_revision.max(Revision(1)))
    }

    /// Returns the last applied index.
    pub fn applied_index(&self) -> Index {
        self.applied_index
    }

    /// Returns the term of the last applied entry.
    pub fn applied_term(&self) -> Term {
        self.applied_term
    }

    /// Returns the store's revision; 1 if nothing was ever written.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the oldest readable revision; zero if the history was never compacted.
    pub fn compact_revision(&self) -> Revision {
        self.compact_revision
    }

    /// Returns the epoch to which the revisions belong.
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Returns the format in which the members write. All of them can read it.
    pub fn format(&self) -> u32 {
        self.format
    }

    /// Returns the index of the last applied entry that changed the members or the format. `None`
    /// in format 1, which does not store it.
    pub fn members_index(&self) -> Option<Index> {
        Feature::MembersIndex.is_in(self.format).then_some(self.members_index)
    }

    /// Returns the clock of the log: the greatest stamp of an applied entry.
    pub fn wall(&self) -> WallMillis {
        self.wall
    }

    /// Returns the memory that the current keys and values take, in bytes.
    pub fn live_bytes(&self) -> u64 {
        self.keys.live_bytes
    }

    /// Returns the memory that all retained versions take, including the current ones, in bytes.
    pub fn history_bytes(&self) -> u64 {
        self.keys.history_bytes
    }

    /// Returns the digest of the state. It is equal on all replicas at the same applied index.
    /// Costs nothing, because the digest is kept up to date.
    pub fn digest(&self) -> u64 {
        let staged = self.staged.as_ref().map(Staged::digest).unwrap_or_default();
        self.digest.and(self.keys.digest).and(self.retained.digest).and(staged).fold(Counters {
            revision: self.revision,
            compact_revision: self.compact_revision,
            leases_created: self.leases_created,
            epoch: self.epoch,
            format: self.format,
            epoch_revision: self.epoch_revision,
            members_index: self.members_index,
            awaits_restore: self.awaits_restore,
        })
    }

    /// Returns the counters as they are saved.
    pub(super) fn meta(&self) -> Meta {
        Meta {
            applied_index: self.applied_index,
            applied_term: self.applied_term,
            revision: self.revision,
            compact_revision: self.compact_revision,
            epoch: self.epoch,
            format: self.format,
            leases_created: self.leases_created,
            wall: self.wall,
            epoch_revision: self.epoch_revision,
            members_index: self.members_index,
            digest: self.digest(),
            restore: self.staged.as_ref().map(|staged| staged.restore),
            awaits_restore: self.awaits_restore,
        }
    }
}

impl From<Refusal> for Outcome {
    fn from(refusal: Refusal) -> Self {
        Outcome::Refused(refusal)
    }
}
