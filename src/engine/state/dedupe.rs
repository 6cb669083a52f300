//! Finds requests that were applied before, by their id or by their idempotency key.
//!
//! An entry that is in the log twice has the same request id (node, boot, sequence). The second one
//! changes nothing and returns `Duplicate`, because its node gets the outcome of the first. An
//! idempotency key finds a caller's own retry, which gets the stored outcome. The callers and
//! `replica/` decide when to retry.
//!
//! From format 3 on, a change of the members drops the records of all nodes that are not members.
//! Such a node may still resend a request that was applied, even after it was added again. So the
//! leader appends a node's requests only if the node has applied the log up to the start of its
//! record ([`StateMachine::remembers_requests_since`]). The node then knows the outcome of all its
//! earlier entries, and does not send them again.

use std::collections::BTreeSet;

use quorumd_base::{
    Boot, Feature, Index, LeaseId, NodeId, Priority, RequestId, Sequence, WallMillis, limits,
    mutant,
};

use super::digest::{Digest, idempotency_hash, requests_hash, sequence_hash, since_hash};
use super::fingerprint::fingerprint;
use super::idempotency::{is_overdue, outcome_bytes};
use super::{Command, IdempotencyKey, Outcome, Refusal, Remembered, Row, RowKey, StateMachine};

/// The applied requests of one boot of one node.
///
/// - `applied` has no sequence below `floor`, and at most `DEDUPE_WINDOW_MAX` sequences.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct AppliedRequests {
    pub(super) boot: Boot,
    pub(super) floor: Sequence,
    pub(super) applied: BTreeSet<Sequence>,
    /// The record knows nothing about the entries up to this index. Zero before format 3.
    pub(super) since: Index,
}

impl AppliedRequests {
    fn subtract_from(self, node: NodeId, digest: &mut Digest) {
        digest.subtract(requests_hash(node, self.boot, self.floor));
        digest.subtract(since_hash(node, self.since));
        for sequence in self.applied {
            digest.subtract(sequence_hash(node, self.boot, sequence));
        }
    }

    /// Forgets the requests below the floor. Also forgets the oldest ones of a node that does not
    /// raise its floor for too long.
    fn raise_floor(&mut self, node: NodeId, floor: Sequence, digest: &mut Digest) {
        let former = self.floor;
        self.floor = former.max(floor);
        while let Some(first) = self.applied.first().copied() {
            let full = self.applied.len() > limits::DEDUPE_WINDOW_MAX;
            if first >= self.floor && !full {
                break;
            }
            self.applied.pop_first();
            self.floor = self.floor.max(first.next());
            digest.subtract(sequence_hash(node, self.boot, first));
        }
        if self.floor != former {
            digest.subtract(requests_hash(node, self.boot, former));
            digest.add(requests_hash(node, self.boot, self.floor));
        }
    }
}

impl StateMachine {
    /// Returns the outcome of a request that must not be executed: it is stale or was applied
    /// before. Records any other request as applied, even if its idempotency key already has an
    /// outcome.
    pub(super) fn check_duplicate(&mut self, command: &Command) -> Option<Outcome> {
        if let Err(outcome) = self.record_request(command.request, command.floor) {
            return Some(outcome);
        }
        mutant!(IdempotencyKeyIgnored, return None);
        self.repeated_outcome(command)
    }

    /// Returns the response to a command whose idempotency key is remembered: the outcome of the
    /// first request, or a refusal if that was another one.
    pub fn repeated_outcome(&self, command: &Command) -> Option<Outcome> {
        let first = self.idempotency.find(command.idempotency.as_ref()?)?;
        let is_retry = first.fingerprint == 0 || first.fingerprint == fingerprint(command);
        Some(if is_retry { first.outcome } else { Refusal::IdempotencyKeyReused.into() })
    }

    /// Returns true if this request, or a later one of the same node, was applied.
    pub(crate) fn has_reached(&self, request: RequestId) -> bool {
        self.requests.get(&request.node).is_some_and(|known| {
            (known.boot, known.applied.last()) >= (request.boot, Some(&request.sequence))
        })
    }

    /// Returns the newest boot of a node that has had a request applied. Earlier boots are refused.
    pub(crate) fn newest_boot(&self, node: NodeId) -> Option<Boot> {
        self.requests.get(&node).map(|known| known.boot)
    }

    fn record_request(&mut self, request: RequestId, floor: Sequence) -> Result<(), Outcome> {
        let RequestId { node, boot, sequence } = request;
        if self.requests.get(&node).is_none_or(|known| known.boot < boot) {
            self.start_boot(node, boot);
        }
        let known = self.requests.get_mut(&node).expect("the record was found or made above");
        let is_past = sequence < known.floor;
        mutant!(DedupeOffByOne, let is_past = sequence.next() < known.floor);
        if boot < known.boot || is_past {
            return Err(Refusal::Stale.into());
        }
        if !known.applied.insert(sequence) {
            mutant!(DuplicateApplied, return Ok(()));
            return Err(Outcome::Duplicate);
        }
        self.digest.add(sequence_hash(node, boot, sequence));
        // A request cannot be below its own floor, whatever its sender says.
        known.raise_floor(node, floor.min(sequence), &mut self.digest);
        self.unsaved_requests.insert(node);
        Ok(())
    }

    /// Starts the record of a new boot, and drops the one of the former boot: its requests are
    /// stale now.
    fn start_boot(&mut self, node: NodeId, boot: Boot) {
        let since = self.remembers_requests_since(node);
        let requests =
            AppliedRequests { boot, floor: Sequence(0), applied: BTreeSet::new(), since };
        self.digest.add(requests_hash(node, boot, requests.floor));
        self.digest.add(since_hash(node, since));
        if let Some(former) = self.requests.insert(node, requests) {
            assert!(former.boot < boot, "boot {boot} of {node} follows {}", former.boot);
            former.subtract_from(node, &mut self.digest);
        }
    }

    /// Drops the records of the nodes that are not members.
    pub(super) fn forget_removed_nodes(&mut self, is_member: impl Fn(NodeId) -> bool) {
        for (node, requests) in self.requests.extract_if(.., |&node, _| !is_member(node)) {
            requests.subtract_from(node, &mut self.digest);
            self.unsaved_requests.remove(&node);
            self.unsaved.remove(RowKey::AppliedRequests(node));
        }
    }

    /// Returns the index after which all applied requests of the node are remembered. A request
    /// that was applied at or before this index may be applied again if it is appended again.
    pub fn remembers_requests_since(&self, node: NodeId) -> Index {
        match self.requests.get(&node) {
            Some(requests) => requests.since,
            None if Feature::ForgetRemovedNodes.is_in(self.format) => self.members_index,
            None => Index(0),
        }
    }

    /// Stores the outcome of a request that has an idempotency key.
    ///
    /// A refusal is not stored: it changed nothing, so that a retry is safe and should succeed once
    /// the cause has ended. The results of a transaction are replaced by an empty list if they are
    /// larger than `IDEMPOTENCY_OUTCOME_BYTES_MAX`, if all stored results together would be
    /// larger than `IDEMPOTENCY_BYTES_MAX`, or if an agent's rule has used up its share of that.
    pub(super) fn store_outcome(&mut self, command: &Command, outcome: &Outcome) {
        let Some(key) = &command.idempotency else { return };
        if matches!(outcome, Outcome::Refused(_) | Outcome::Duplicate) {
            return;
        }
        mutant!(
            IdempotencyKeyIgnored,
            if self.idempotency.find(key).is_some() {
                return;
            }
        );

        let bytes = outcome_bytes(outcome);
        let all = self.idempotency.bytes + bytes;
        let exceeds_share =
            command.agent.is_some() && !self.idempotency.is_within_share(key.uid, bytes);
        let stored = match outcome {
            Outcome::Txn { succeeded, revision, .. }
                if bytes > limits::IDEMPOTENCY_OUTCOME_BYTES_MAX
                    || all > limits::IDEMPOTENCY_BYTES_MAX
                    || exceeds_share =>
            {
                Outcome::Txn { succeeded: *succeeded, revision: *revision, results: Vec::new() }
            }
            _ => outcome.clone(),
        };

        let fingerprint =
            if Feature::Fingerprints.is_in(self.format) { fingerprint(command) } else { 0 };
        let remembered = Remembered { wall: self.wall, outcome: stored, fingerprint };

        self.digest.add(idempotency_hash(key, &remembered));
        self.unsaved.set(RowKey::Idempotency(key.clone()), Row::Idempotency(remembered.clone()));
        self.idempotency.insert(key.clone(), remembered);
    }

    /// Forgets a bounded number of outcomes that need not be kept any more. Each entry adds at most
    /// one outcome, so that the number of overdue ones only falls.
    pub(super) fn drop_old_outcomes(&mut self) {
        for _ in 0..limits::IDEMPOTENCY_FORGOTTEN_MAX {
            let Some((key, remembered)) = self.idempotency.pop_older(self.wall) else { return };
            self.digest.subtract(idempotency_hash(&key, &remembered));
            self.unsaved.remove(RowKey::Idempotency(key));
        }
    }

    /// Forgets the request for a timed lock that was never granted, so that its retry is a new
    /// attempt. The key may have expired, and name another request by now.
    pub(super) fn forget_attempt(&mut self, key: &IdempotencyKey, id: LeaseId) {
        let outcome = self.idempotent_outcome(key);
        if matches!(outcome, Some(Outcome::Acquired { lease, .. }) if lease == id)
            && let Some(remembered) = self.idempotency.remove(key)
        {
            self.digest.subtract(idempotency_hash(key, &remembered));
            self.unsaved.remove(RowKey::Idempotency(key.clone()));
        }
    }

    /// Returns true if a request was applied, or can never be applied any more.
    pub fn is_finished(&self, request: RequestId) -> bool {
        self.requests.get(&request.node).is_some_and(|known| {
            let is_past = request.boot == known.boot && request.sequence < known.floor;
            let is_applied =
                request.boot == known.boot && known.applied.contains(&request.sequence);
            request.boot < known.boot || is_past || is_applied
        })
    }

    /// Returns the outcome of the request with this idempotency key, while it is remembered. Large
    /// results of a transaction are not stored; their list is then empty.
    pub fn idempotent_outcome(&self, key: &IdempotencyKey) -> Option<Outcome> {
        self.idempotency.find(key).map(|remembered| remembered.outcome)
    }

    /// Returns true if a write with this new key may be proposed at `now`: the user has not used up
    /// the share of one user, or the entry itself frees an overdue key.
    pub fn has_room_for(&self, key: &IdempotencyKey, priority: Priority, now: WallMillis) -> bool {
        let frees = self.idempotency.oldest().is_some_and(|oldest| is_overdue(oldest, now));
        frees || self.idempotency.has_room(key.uid, priority)
    }

    /// Returns the number of remembered idempotency keys.
    pub fn idempotency_len(&self) -> usize {
        self.idempotency.len()
    }

    /// Returns the stamp of the oldest remembered idempotency key.
    pub fn oldest_idempotency(&self) -> Option<WallMillis> {
        self.idempotency.oldest()
    }
}
