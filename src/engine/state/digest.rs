//! Computes the digest of the state: which fields of a row count, and how they are mixed.
//!
//! The digest finds replicas whose states differ because of a bug or a hardware fault. It does not
//! protect against an attacker who constructs collisions. The other files decide when rows are
//! added and removed.

use quorumd_base::{
    Boot, Epoch, Index, LeaseId, NodeId, RequestId, Revision, Sequence, Token, mix,
};

use super::keys::Content;
use super::{
    Author, Bind, Cause, EndReason, Gap, Hold, IdempotencyKey, Lease, Outcome, Owner,
    PendingRestore, QueueKind, QueueName, Record, Remembered, Row, RowKey, TxnResult,
};

/// The sum of the hashes of all rows but `Meta`. A sum does not depend on the order of the rows, so
/// that a restored state has the same digest. After a change only the changed rows are hashed, not
/// the whole state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Digest {
    sum: u64,
}

impl Digest {
    /// Adds the hash of a new row.
    pub(super) fn add(&mut self, hash: u64) {
        self.sum = self.sum.wrapping_add(hash);
    }

    /// Subtracts the hash of a removed row.
    pub(super) fn subtract(&mut self, hash: u64) {
        self.sum = self.sum.wrapping_sub(hash);
    }

    /// Returns the digest of the rows of both.
    pub(super) fn and(self, other: Self) -> Self {
        Self { sum: self.sum.wrapping_add(other.sum) }
    }

    /// Returns the digest of the whole state: the rows and the counters in `Meta`.
    pub(super) fn fold(self, counters: Counters) -> u64 {
        let hash = Kind::State
            .hash()
            .word(self.sum)
            .word(counters.revision.get())
            .word(counters.compact_revision.get())
            .word(counters.leases_created)
            .word(counters.epoch.get())
            .word(u64::from(counters.format));
        hash.optional(1, counters.epoch_revision.get())
            .optional(2, counters.members_index.get())
            .optional(3, u64::from(counters.awaits_restore))
            .end()
    }
}

/// The counters that are part of the digest.
#[derive(Clone, Copy, Debug)]
pub(super) struct Counters {
    pub(super) revision: Revision,
    pub(super) compact_revision: Revision,
    pub(super) leases_created: u64,
    pub(super) epoch: Epoch,
    pub(super) format: u32,
    pub(super) epoch_revision: Revision,
    pub(super) members_index: Index,
    pub(super) awaits_restore: bool,
}

/// What a hash describes. Digests are stored, so no number in this file may ever change.
enum Kind {
    State = 0,
    Version = 1,
    Lease = 2,
    Queue = 3,
    Requests = 4,
    Sequence = 5,
    Idempotency = 6,
    Restore = 7,
    NameStart = 8,
    NameEnd = 9,
    Hold = 10,
    RepeatedAcquire = 20,
    Gap = 21,
    LateHolder = 22,
}

impl Kind {
    const fn hash(self) -> Hash {
        Hash::new(self as u64)
    }
}

/// A hash over typed fields, mixed eight bytes at a time. For a given word each step is a bijection
/// of the hash, so that no earlier field can be lost.
pub(super) struct Hash(u64);

impl Hash {
    pub(super) const fn new(kind: u64) -> Self {
        Self(mix(kind.wrapping_add(0x5155_4f52_554d_4431)))
    }

    pub(super) const fn word(self, word: u64) -> Self {
        let mixed = (self.0 ^ word).wrapping_mul(0x9fb2_1c65_1e98_df25);
        Self((mixed ^ (mixed >> 32)).rotate_left(23))
    }

    /// Adds the number of a variant or of an optional field, which says what the next words mean.
    const fn tag(self, tag: u64) -> Self {
        self.word(tag)
    }

    /// Adds a field that format 1 lacks. It is zero there, and must leave the hash as it was.
    const fn optional(self, tag: u64, word: u64) -> Self {
        if word == 0 { self } else { self.tag(tag).word(word) }
    }

    pub(super) fn bytes(self, bytes: &[u8]) -> Self {
        // The length comes first. Otherwise zeros at the end would look like padding, and a byte
        // could move to the next field without a change of the hash.
        let mut hash = self.word(bytes.len() as u64);
        let mut chunks = bytes.chunks_exact(8);
        for chunk in &mut chunks {
            let word: [u8; 8] = chunk.try_into().expect("chunks_exact(8) yields eight bytes");
            hash = hash.word(u64::from_le_bytes(word));
        }
        let rest = chunks.remainder();
        if !rest.is_empty() {
            let mut word = [0; 8];
            word[..rest.len()].copy_from_slice(rest);
            hash = hash.word(u64::from_le_bytes(word));
        }
        hash
    }

    pub(super) const fn lease(self, lease: Option<LeaseId>) -> Self {
        // Zero is never the id of a lease.
        match lease {
            Some(lease) => self.word(lease.get()),
            None => self.word(0),
        }
    }

    fn author(self, author: Option<Author>) -> Self {
        let Some(Author { node, uid, at, cause, order }) = author else { return self };
        let cause = match cause {
            Cause::Request => 2,
            Cause::LeaseEnded => 3,
            Cause::LeaseExpired => 4,
            Cause::Restore => 5,
        };
        self.optional(1, order.into())
            .word(cause)
            .word(node.get())
            .word(uid.map_or(0, |uid| u64::from(uid) + 1))
            .word(at.0)
    }

    pub(super) fn queue(self, queue: &QueueName) -> Self {
        let kind = match queue.kind {
            QueueKind::Election => 1,
            QueueKind::Lock => 2,
            QueueKind::Barrier => 3,
        };
        self.word(kind).bytes(&queue.name)
    }

    pub(super) const fn end(self) -> u64 {
        mix(self.0)
    }
}

/// Returns the hash of a row. `None` for `Meta`, and for a row whose content is not of the kind
/// that its key names.
pub(super) fn row_hash(key: &RowKey, row: &Row) -> Option<u64> {
    match (key, row) {
        (RowKey::Gap(_), Row::Gap(gap)) => Some(gap_hash(gap)),
        (RowKey::Hold(_), Row::Hold(hold)) => Some(hold_hash(hold)),
        (RowKey::Idempotency(key), Row::Idempotency(remembered)) => {
            Some(idempotency_hash(key, remembered))
        }
        (RowKey::LateHolder(token), Row::LateHolder) => Some(late_holder_hash(*token)),
        (RowKey::Lease(_), Row::Lease(lease)) => Some(lease_hash(lease)),
        (RowKey::Queue(queue), Row::Queue { slots }) => Some(queue_hash(queue, *slots)),
        (RowKey::RepeatedAcquire(token), Row::RepeatedAcquire(request)) => {
            Some(repeated_acquire_hash(*token, *request))
        }
        (RowKey::AppliedRequests(node), Row::AppliedRequests { boot, floor, applied, since }) => {
            let sum = requests_hash(*node, *boot, *floor).wrapping_add(since_hash(*node, *since));
            Some(applied.iter().fold(sum, |sum, sequence| {
                sum.wrapping_add(sequence_hash(*node, *boot, *sequence))
            }))
        }
        (RowKey::Version(key, revision), Row::Tombstone { author }) => {
            Some(version_hash(key, *revision, None, *author))
        }
        (
            RowKey::Version(key, revision),
            Row::Version { value, create_revision, version, lease, author },
        ) => {
            let content = Content {
                value: value.clone(),
                create_revision: *create_revision,
                version: *version,
                lease: *lease,
            };
            Some(version_hash(key, *revision, Some(&content), *author))
        }
        _ => None,
    }
}

/// Returns the hash of one version of a key. A tombstone has no content.
pub(super) fn version_hash(
    key: &[u8],
    revision: Revision,
    content: Option<&Content>,
    author: Option<Author>,
) -> u64 {
    let hash = Kind::Version.hash().bytes(key).word(revision.get()).author(author);
    match content {
        None => hash.tag(0).end(),
        Some(content) => hash
            .tag(1)
            .bytes(&content.value)
            .word(content.create_revision.get())
            .word(content.version)
            .lease(content.lease)
            .end(),
    }
}

/// Returns the hash of a lease. Its keys are not included, because they are part of the key
/// versions.
pub(super) fn lease_hash(lease: &Lease) -> u64 {
    let bind = match lease.bind {
        Bind::Connection => 1,
        Bind::Node => 2,
        Bind::None => 3,
        Bind::Process => 4,
        Bind::Restart => 5,
    };

    let hash = Kind::Lease
        .hash()
        .word(lease.id.get())
        .word(lease.ttl.as_micros())
        .word(bind)
        .lease(lease.parent)
        .word(lease.node.get())
        .word(lease.boot.get())
        .word(lease.pid.map_or(0, |pid| u64::from(pid) + 1))
        .word(u64::from(lease.uid))
        .bytes(lease.info.as_bytes())
        .word(lease.generation)
        .word(u64::from(lease.owned_by_place) | u64::from(lease.is_timed) << 1);
    let hash = match &lease.idempotency {
        Some(key) => hash.tag(1).word(u64::from(key.uid)).bytes(&key.name),
        None => hash,
    };
    let hash = match lease.taken_over_by {
        Some(by) => hash.tag(9).word(by.node.get()).word(u64::from(by.uid)),
        None => hash,
    };
    let hash = match lease.last_claim {
        Some(claim) => hash
            .tag(2)
            .word(claim.node.get())
            .word(claim.boot.get())
            .word(claim.at.0)
            .word(claim.follows_others.into()),
        None => hash,
    };
    let hash = lease.owner.as_deref().into_iter().fold(hash, with_owner);
    let hash = lease.early_claim.iter().fold(hash, |hash, claim| {
        let RequestId { node, boot, sequence } = claim.request;
        let hash = hash.tag(23).word(node.get()).word(boot.get()).word(sequence.get());
        let hash = hash.word(claim.term.get()).word(claim.at.0).word(claim.ttl.as_micros());
        claim.owner.as_deref().into_iter().fold(hash, with_owner)
    });
    let hash = lease.bounds.iter().fold(hash, |hash, bounds| {
        let hash = hash.tag(20).word(bounds.length.as_micros());
        bounds.processes.iter().fold(hash, |hash, it| hash.tag(21).bytes(it.as_bytes()))
    });
    let hash = lease.covered.iter().fold(hash, |hash, id| hash.tag(22).word(id.get()));
    match &lease.process {
        Some(process) => hash.bytes(process.as_bytes()).end(),
        None => hash.end(),
    }
}

fn with_owner(hash: Hash, owner: &Owner) -> Hash {
    let hash = hash.tag(3).word(owner.sidecar.kernel).word(owner.sidecar.start);
    let hash = owner.number.into_iter().fold(hash, |hash, number| hash.tag(4).word(number));
    let hash = owner.process.iter().fold(hash, |hash, it| hash.tag(5).bytes(it.as_bytes()));
    owner.deadline.iter().fold(hash, |hash, it| hash.tag(6).word(it.raw_us).word(it.slewed_us))
}

/// Returns the hash of a queue's slots.
pub(super) fn queue_hash(queue: &QueueName, slots: u32) -> u64 {
    Kind::Queue.hash().queue(queue).word(u64::from(slots)).end()
}

/// Returns the hash of a holder record.
pub(super) fn hold_hash(hold: &Hold) -> u64 {
    let hash = Kind::Hold
        .hash()
        .word(hold.token.get())
        .queue(&hold.queue)
        .word(hold.node.get())
        .word(hold.pid.map_or(0, |pid| u64::from(pid) + 1))
        .word(u64::from(hold.uid))
        .bytes(hold.info.as_bytes())
        .word(hold.since.0);
    let Some(end) = hold.end else { return hash.end() };
    let hash = hash.word(end.at.0).optional(1, end.log_time.unwrap_or_default().0);
    let hash = if hold.cause.is_empty() { hash } else { hash.tag(8).bytes(hold.cause.as_bytes()) };
    match end.reason {
        EndReason::Revoked { node, uid } => hash.tag(1).word(node.get()).word(u64::from(uid)),
        EndReason::Exited => hash.tag(2),
        EndReason::Expired => hash.tag(3),
        EndReason::NodeLost => hash.tag(4),
        EndReason::NodeRestarted => hash.tag(5),
        EndReason::Released => hash.tag(6),
        EndReason::Failed => hash.tag(7),
    }
    .end()
}

/// Returns the part of the hash of an `AppliedRequests` row that does not depend on the applied
/// sequences. The hash of the row is this part plus one `sequence_hash` per sequence, so that each
/// new request costs only one hash.
pub(super) fn requests_hash(node: NodeId, boot: Boot, floor: Sequence) -> u64 {
    Kind::Requests.hash().word(node.get()).word(boot.get()).word(floor.get()).end()
}

/// Returns the part of the hash of an `AppliedRequests` row that belongs to one applied sequence.
pub(super) fn sequence_hash(node: NodeId, boot: Boot, sequence: Sequence) -> u64 {
    Kind::Sequence.hash().word(node.get()).word(boot.get()).word(sequence.get()).end()
}

/// Returns the part of the hash of an `AppliedRequests` row that format 3 has added.
pub(super) fn since_hash(node: NodeId, since: Index) -> u64 {
    if since == Index(0) {
        0
    } else {
        Kind::Requests.hash().word(node.get()).word(since.get()).end()
    }
}

/// Returns the hash of the last request that found an existing queue entry.
pub(super) fn repeated_acquire_hash(token: Token, request: RequestId) -> u64 {
    let hash = Kind::RepeatedAcquire.hash().word(token.get()).word(request.node.get());
    hash.word(request.boot.get()).word(request.sequence.get()).end()
}

/// Returns the hash of a gap in the revisions.
pub(super) fn gap_hash(gap: &Gap) -> u64 {
    let Gap { epoch, epoch_revision, from, to, has_lost_writes, is_rise } = *gap;
    let hash = Kind::Gap.hash().word(epoch.get()).word(epoch_revision.get());
    let hash = hash.word(from.get()).word(to.get()).word(u64::from(has_lost_writes));
    hash.optional(1, u64::from(is_rise)).end()
}

/// Returns the hash of the note that a holder needs a new token.
pub(super) fn late_holder_hash(token: Token) -> u64 {
    Kind::LateHolder.hash().word(token.get()).end()
}

/// Returns the hash of a restore that has begun.
pub(super) fn restore_hash(restore: PendingRestore) -> u64 {
    let PendingRestore { id, revision, wall } = restore;
    Kind::Restore.hash().word(id).word(revision.get()).word(wall.0).end()
}

/// Returns a hash of 96 bits of the name that a caller gave to a request.
pub(super) fn name_hash(text: &[u8]) -> [u8; 12] {
    let mut name = [0; 12];
    name[..8].copy_from_slice(&Kind::NameStart.hash().bytes(text).end().to_be_bytes());
    name[8..].copy_from_slice(&Kind::NameEnd.hash().bytes(text).end().to_be_bytes()[..4]);
    name
}

/// Returns the hash of a remembered outcome.
pub(super) fn idempotency_hash(key: &IdempotencyKey, remembered: &Remembered) -> u64 {
    let Remembered { wall, outcome, fingerprint } = remembered;
    let hash = Kind::Idempotency.hash().word(u64::from(key.uid)).bytes(&key.name).word(wall.0);
    outcome_words(hash, outcome).optional(1, (*fingerprint).into()).end()
}

fn outcome_words(hash: Hash, outcome: &Outcome) -> Hash {
    match outcome {
        Outcome::Acquired { lease, token, ahead, revision } => {
            hash.tag(1).word(lease.get()).word(token.get()).word(*ahead).word(revision.get())
        }
        Outcome::Compacted { compact_revision, revision } => {
            hash.tag(2).word(compact_revision.get()).word(revision.get())
        }
        Outcome::Deleted { deleted, revision } => hash.tag(3).word(*deleted).word(revision.get()),
        Outcome::Done { revision } => hash.tag(4).word(revision.get()),
        Outcome::Granted { lease, revision } => hash.tag(5).word(lease.get()).word(revision.get()),
        Outcome::Put { revision, create_revision, version } => {
            hash.tag(6).word(revision.get()).word(create_revision.get()).word(*version)
        }
        Outcome::Released { revision } => hash.tag(7).word(revision.get()),
        Outcome::Revoked { revoked, revision } => hash.tag(8).word(*revoked).word(revision.get()),
        Outcome::Txn { succeeded, revision, results } => {
            let hash = hash.tag(9).word(u64::from(*succeeded)).word(revision.get());
            results.iter().fold(hash.word(results.len() as u64), result_words)
        }
        // These are never remembered (see `dedupe.rs`). A restore refuses a row that holds one.
        Outcome::Duplicate => hash.tag(10),
        Outcome::Refused(_) => hash.tag(11),
        Outcome::TimeLeft(_) => hash.tag(12),
    }
}

fn result_words(hash: Hash, result: &TxnResult) -> Hash {
    match result {
        TxnResult::Deleted(deleted) => hash.tag(1).word(*deleted),
        TxnResult::Got(records) => {
            records.iter().fold(hash.tag(2).word(records.len() as u64), record_words)
        }
        TxnResult::Put { create_revision, version } => {
            hash.tag(3).word(create_revision.get()).word(*version)
        }
        TxnResult::Txn { succeeded, results } => {
            let hash = hash.tag(4).word(u64::from(*succeeded)).word(results.len() as u64);
            results.iter().fold(hash, result_words)
        }
    }
}

fn record_words(hash: Hash, record: &Record) -> Hash {
    hash.bytes(&record.key)
        .bytes(&record.value)
        .word(record.create_revision.get())
        .word(record.mod_revision.get())
        .word(record.version)
        .lease(record.lease)
}

#[cfg(test)]
mod tests {
    use super::Hash;

    /// The digest is compared between hosts with different processors and is stored on disk, so the
    /// function must never change by accident. The hash must change if a byte is added, removed or
    /// moved to the next field.
    #[test]
    fn hash_is_stable_and_separates_fields() {
        assert_eq!(Hash::new(1).bytes(b"key").word(7).end(), 0x65c1_ca75_39d7_e8dd);
        let fields = |a: &[u8], b: &[u8]| Hash::new(1).bytes(a).bytes(b).end();
        assert_ne!(fields(b"ab", b"c"), fields(b"a", b"bc"), "a byte moved to the next field");
        assert_ne!(fields(b"a\0", b""), fields(b"a", b""), "a zero byte looks like padding");
        assert_ne!(fields(b"", b"a"), fields(b"a", b""), "fields were swapped");
    }
}
