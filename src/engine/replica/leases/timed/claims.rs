//! Remembers, on each node, which daemons may have unfinished grants of each timed lock.
//!
//! A claim is open until its daemon reports that its grants are over, or until its time to live has
//! passed since this node applied it. A claim that this node has not applied itself counts as just
//! made, by an unknown daemon unless the lease says which.

use std::collections::BTreeMap;

use quorumd_base::{Boot, Instant, LeaseId, NodeId, RequestId, Span, mutant};

use crate::state::{Applied, Claim, Command, Lease, LeaseChange, Operation, Outcome, StateMachine};
use crate::wire::FORMAT_MIN;

/// One boot of a node.
pub(super) type Daemon = (NodeId, Boot);

/// The open claims of all timed locks: the last one of each daemon, the newest last.
#[derive(Debug, Default)]
pub(crate) struct OpenClaims {
    by_lease: BTreeMap<LeaseId, Vec<OpenClaim>>,
    /// The waiters that a request of this node knows, with the last early claim whose outcome it
    /// has learned, and when that was sent.
    early: BTreeMap<LeaseId, Option<(RequestId, Instant)>>,
    /// True once this table has begun with a state in which members serve. Entries of older
    /// formats do not show all grants.
    is_complete: bool,
}

#[derive(Clone, Copy, Debug)]
struct OpenClaim {
    /// `None` if it is unknown.
    daemon: Option<Daemon>,
    generation: u64,
    /// No grant under this claim lasts longer, even on the slowest clock.
    runs_out: Instant,
    /// When this node sent the claim. `None` if no request may be granted under it.
    sent: Option<Instant>,
    /// True if the claim has waited in its lease for the turn.
    was_early: bool,
}

impl OpenClaims {
    /// Continues with a state that was loaded or installed, or has left an old format.
    pub(crate) fn assume_unseen(&mut self, machine: &StateMachine, now: Instant) {
        self.by_lease.retain(|&lease, _| machine.lease(lease).is_some());
        self.early.retain(|&id, _| machine.lease(id).is_some_and(|it| it.early_claim.is_some()));
        for lease in machine.leases().filter(|lease| lease.is_timed) {
            let last_seen = self.of(lease.id).last().map_or(Claim::NONE_YET, |it| it.generation);
            let unseen = self.is_complete.then(|| lease.generation.saturating_sub(last_seen));
            match (unseen, lease.last_claim) {
                (Some(0), _) => {}
                (_, None) => _ = self.open(lease, None, now),
                (_, Some(last)) => {
                    if last.follows_others && unseen != Some(1) {
                        self.open(lease, None, now);
                    }
                    self.open(lease, Some((last.node, last.boot)), now);
                }
            }
        }
        self.is_complete = machine.format() >= FORMAT_MIN;
    }

    /// Follows an applied entry.
    pub(crate) fn apply(
        &mut self,
        command: &Command,
        applied: &Applied,
        machine: &StateMachine,
        now: Instant,
    ) {
        if !self.is_complete && machine.format() >= FORMAT_MIN {
            self.assume_unseen(machine, now);
        }

        let daemon = Some((command.request.node, command.request.boot));
        for &change in &applied.leases {
            match (change, &applied.outcome) {
                (LeaseChange::Began(id), &Outcome::Acquired { ahead: 0, lease, .. })
                    if id == lease =>
                {
                    self.early.remove(&id);
                    if let Some(lease) = machine.lease(id).filter(|lease| lease.is_timed) {
                        self.open(lease, daemon, now);
                    }
                }
                (LeaseChange::Began(_), _) => {}
                (LeaseChange::Ended(id), _) => {
                    self.by_lease.remove(&id);
                    self.early.remove(&id);
                }
            }
        }

        for &(id, request) in &applied.early_claims {
            let lease = machine.lease(id).expect("a claimed lease is alive after its entry");
            self.open(lease, Some((request.node, request.boot)), now).was_early = true;
        }

        if let Operation::Forgo { queue, token, generation }
        | Operation::Lapse { queue, token, generation, .. } = &command.operation
            && let Some(lease) = machine.entry_lease(queue, *token)
            && let Some(claims) = self.by_lease.get_mut(&lease.id)
        {
            claims.retain(|claim| claim.daemon != daemon || claim.generation > *generation);
        }
    }

    fn open(&mut self, lease: &Lease, daemon: Option<Daemon>, now: Instant) -> &mut OpenClaim {
        // Most locks never have a second daemon.
        let claims = self.by_lease.entry(lease.id).or_insert_with(|| Vec::with_capacity(1));
        claims.retain(|claim| claim.daemon != daemon && claim.runs_out > now);
        let (generation, runs_out) = (lease.generation, now + lease.ttl);
        claims.push(OpenClaim { daemon, generation, runs_out, sent: None, was_early: false });
        claims.last_mut().expect("it was just added")
    }

    /// Notes when this node sent the claim that it has just applied, if the entry was one.
    pub(crate) fn note_sent(&mut self, lease: LeaseId, sent: Instant) {
        if let Some(claim) = self.by_lease.get_mut(&lease).and_then(|claims| claims.last_mut()) {
            claim.sent = Some(sent);
        }
    }

    /// Notes when this node sent the request that it has just applied, if that has left an early
    /// claim in the lease.
    pub(crate) fn note_sent_early(&mut self, lease: &Lease, request: RequestId, sent: Instant) {
        if lease.early_claim.as_ref().is_some_and(|claim| claim.request == request) {
            self.early.insert(lease.id, Some((request, sent)));
        }
    }

    /// Notes that a request of this node knows a waiter, because it has sent a claim for it.
    pub(crate) fn note_known_waiter(&mut self, lease: &Lease) {
        if lease.early_claim.is_some() {
            self.early.entry(lease.id).or_default();
        }
    }

    /// Forgets a waiter, and returns its last early claim with a known sending time.
    pub(crate) fn take_early(&mut self, lease: LeaseId) -> Option<(RequestId, Instant)> {
        self.early.remove(&lease).flatten()
    }

    /// Returns true if a request of this node knows the waiter with this early claim.
    pub(crate) fn knows_early_claim(&self, lease: LeaseId) -> bool {
        self.early.contains_key(&lease)
    }

    /// Returns from when the lease counts, if this node has written its current generation.
    pub(super) fn sent(&self, lease: &Lease) -> Option<Instant> {
        self.current(lease)?.sent
    }

    /// Returns true if the current generation comes from an early claim.
    pub(super) fn was_early(&self, lease: &Lease) -> bool {
        self.current(lease).is_some_and(|claim| claim.was_early)
    }

    /// Returns the time to live that a new claim needs for the earlier grants.
    pub(super) fn granted_ttl(&self, lease: &Lease, now: Instant) -> Span {
        match self.current(lease) {
            Some(OpenClaim { sent: Some(sent), .. }) => lease.ttl.less(now.since(*sent)),
            Some(claim) => claim.runs_out.since(now),
            None => lease.ttl,
        }
    }

    /// Returns the generation of a daemon's open claim.
    pub(super) fn generation_of(&self, daemon: Daemon, lease: LeaseId) -> Option<u64> {
        let claim = self.of(lease).iter().find(|claim| claim.daemon == Some(daemon))?;
        Some(claim.generation)
    }

    /// Returns true if a grant of another daemon may still last.
    pub(super) fn has_others(&self, daemon: Daemon, lease: LeaseId, now: Instant) -> bool {
        mutant!(TimedLockIgnoresOthers, return false);
        self.of(lease).iter().any(|claim| claim.daemon != Some(daemon) && claim.runs_out > now)
    }

    fn current(&self, lease: &Lease) -> Option<&OpenClaim> {
        self.of(lease.id).last().filter(|claim| claim.generation == lease.generation)
    }

    fn of(&self, lease: LeaseId) -> &[OpenClaim] {
        self.by_lease.get(&lease).map_or(&[], Vec::as_slice)
    }
}
