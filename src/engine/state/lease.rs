//! Creates, binds, adopts and ends leases.
//!
//! Every lease that is bound to a connection or a process on a host is a child of that host's
//! lease, and ends with it. A host has one such lease for each boot of its daemon.
//!
//! When a daemon starts again, its leases stay under the host lease of the earlier boot, which no
//! longer gets keepalives. They last until they expire, or until the new boot adopts one that is
//! bound to a process. So the keepalives of the new boot never extend the lease of a connection, or
//! of a process that has died in between.
//!
//! The leader decides in `replica/` which leases are overdue. This file only ends them, or finds
//! that the decision is void. `keys/` keeps the key sets of the leases up to date.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorumd_base::{
    Boot, Feature, LeaseId, NodeId, RequestId, Revision, Term, limits, mix, mutant, unmix,
};

use super::digest::lease_hash;
use super::machine::Effects;
use super::rows::lease_row;
use super::{
    Bind, Claim, Lease, LeaseChange, LeaseKind, Limit, NewLease, Operation, Outcome, Refusal,
    RowKey, StateMachine, UserTotals, parse_queue_key,
};

/// All leases.
///
/// - `children` has exactly the pairs (parent, child) of all leases with a parent. The parent
///   exists.
/// - `hosts` has exactly the leases with `Bind::Node`: at most one for each boot of a node.
/// - `restarts` has exactly the leases with `Bind::Restart`.
/// - `candidates` has exactly the leases of candidates, each after its node and its identity.
/// - `owned` has exactly the leases with an owner, each after its node and its owner's number.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Leases {
    map: BTreeMap<LeaseId, Lease>,
    children: BTreeSet<(LeaseId, LeaseId)>,
    hosts: BTreeMap<(NodeId, Boot), LeaseId>,
    restarts: BTreeSet<(NodeId, LeaseId)>,
    candidates: BTreeSet<(NodeId, String, LeaseId)>,
    pub(super) owned: BTreeSet<(NodeId, Option<u64>, LeaseId)>,
    pub(super) by_user: UserTotals,
}

impl Bind {
    /// Returns true if the lease belongs to the daemon itself, so that no caller may end it.
    pub fn is_of_daemon(self) -> bool {
        matches!(self, Self::Node | Self::Restart)
    }
}

impl Lease {
    /// Returns true if the lease holds or waits for something. etcd's clients make their locks and
    /// elections from ordinary keys, which end with the id of the lease.
    pub fn is_in_queue(&self) -> bool {
        let etcd_suffix = format!("/{:x}", self.id.get());
        let is_entry =
            |key: &Bytes| parse_queue_key(key).is_some() || key.ends_with(etcd_suffix.as_bytes());
        self.keys.iter().any(is_entry)
    }

    fn owner_key(&self) -> Option<(NodeId, Option<u64>, LeaseId)> {
        Some((self.node, self.owner.as_ref()?.number, self.id))
    }

    fn candidate_key(&self) -> Option<(NodeId, String, LeaseId)> {
        Some((self.node, self.candidate()?.to_owned(), self.id))
    }
}

impl Leases {
    /// Returns the lease with this id.
    pub(super) fn find(&self, lease: LeaseId) -> Option<&Lease> {
        self.map.get(&lease)
    }

    /// Returns all leases in order of their ids.
    pub(super) fn all(&self) -> impl Iterator<Item = &Lease> {
        self.map.values()
    }

    pub(super) fn count(&self) -> usize {
        self.map.len()
    }

    /// Returns true if this boot of a node has a host lease.
    pub(super) fn has_host(&self, node: NodeId, boot: Boot) -> bool {
        self.hosts.contains_key(&(node, boot))
    }

    /// Returns the direct children of a lease, in order of their ids.
    pub(super) fn children(&self, lease: LeaseId) -> impl Iterator<Item = LeaseId> {
        let pairs = self.children.range((lease, LeaseId(0))..=(lease, LeaseId(u64::MAX)));
        pairs.map(|(_, child)| *child)
    }

    /// Returns the leases of a node's candidates in order of identity, beginning at `identity`.
    pub(super) fn candidates_from<'a>(
        &'a self,
        node: NodeId,
        identity: &str,
    ) -> impl Iterator<Item = &'a Lease> + use<'a> {
        let later = self.candidates.range((node, identity.to_owned(), LeaseId(0))..);
        later.take_while(move |(of, ..)| *of == node).map(|(.., lease)| &self.map[lease])
    }

    /// Refuses to attach a key to a lease that does not exist, belongs to a grant, or is full.
    pub(super) fn check_attach(
        &self,
        key: &[u8],
        lease: Option<LeaseId>,
        format: u32,
    ) -> Result<(), Refusal> {
        let Some(id) = lease else { return Ok(()) };
        let lease = self.find(id).ok_or(Refusal::LeaseNotFound { lease: id })?;
        lease.check_joinable(key, format)?;
        let max = if Feature::EtcdLimits.is_in(format) {
            limits::LEASE_KEYS_MAX
        } else {
            limits::LEASE_KEYS_FORMAT_1_MAX
        };
        if lease.keys.len() >= max && !lease.keys.contains(key) {
            return Err(Refusal::TooLarge(Limit::LeaseKeys));
        }
        Ok(())
    }

    /// Returns the key set of an existing lease.
    pub(super) fn keys_mut(&mut self, lease: LeaseId) -> &mut BTreeSet<Bytes> {
        let lease = self.map.get_mut(&lease);
        &mut lease.expect("callers attach keys to existing leases only").keys
    }

    /// Adds a lease to all indexes.
    pub(super) fn insert(&mut self, lease: Lease) {
        let id = lease.id;
        assert!(id != LeaseId(0), "the id of a lease is never zero");

        if let Some(parent) = lease.parent {
            self.children.insert((parent, id));
        }
        if lease.bind == Bind::Node {
            let other = self.hosts.insert((lease.node, lease.boot), id);
            assert!(other.is_none(), "{}/{} has two host leases", lease.node, lease.boot);
        }
        if lease.bind == Bind::Restart {
            self.restarts.insert((lease.node, id));
        }
        self.candidates.extend(lease.candidate_key());
        self.owned.extend(lease.owner_key());
        self.by_user.add_lease(&lease);

        let other = self.map.insert(id, lease);
        assert!(other.is_none(), "lease {id} was made twice");
    }

    /// Returns the host leases of the node's boots before the boot of the request.
    fn hosts_of_earlier_boots(&self, request: RequestId) -> Vec<LeaseId> {
        let former = (request.node, Boot(0))..(request.node, request.boot);
        self.hosts.range(former).map(|(_, lease)| *lease).collect()
    }

    /// Changes an existing lease that is no host lease, and updates the indexes. Returns the lease
    /// as it was before, without its keys.
    fn change(&mut self, id: LeaseId, change: impl FnOnce(&mut Lease)) -> Lease {
        let lease = self.map.get_mut(&id).expect("callers change existing leases only");
        assert!(lease.bind != Bind::Node, "host lease {id} must not change");
        let before = Lease { keys: BTreeSet::new(), info: lease.info.clone(), ..lease.clone() };
        change(lease);
        assert!(lease.id == id, "lease {id} became {}", lease.id);

        self.candidates.extend(lease.candidate_key());
        if let Some(key) = before.owner_key() {
            self.owned.remove(&key);
        }
        self.owned.extend(lease.owner_key());
        if before.parent != lease.parent {
            self.children.extend(lease.parent.map(|parent| (parent, id)));
            if let Some(parent) = before.parent {
                self.children.remove(&(parent, id));
            }
        }
        before
    }

    fn remove(&mut self, id: LeaseId) -> Lease {
        let lease = self.map.remove(&id).expect("callers end existing leases only");
        assert!(lease.keys.is_empty(), "lease {id} ends with {} keys", lease.keys.len());

        if let Some(parent) = lease.parent {
            self.children.remove(&(parent, id));
        }
        if lease.bind == Bind::Node {
            self.hosts.remove(&(lease.node, lease.boot));
        }
        if let Some(key) = lease.owner_key() {
            self.owned.remove(&key);
        }
        self.by_user.remove_lease(&lease);
        self.restarts.remove(&(lease.node, id));
        if let Some(key) = lease.candidate_key() {
            self.candidates.remove(&key);
        }
        lease
    }
}

/// Returns the id of the lease with this number. Each number has another id, and no id exceeds the
/// signed integers of etcd's API.
pub(super) fn numbered_lease(number: u64) -> LeaseId {
    let mut id = mix(number);
    while id > i64::MAX as u64 {
        id = mix(id);
    }
    LeaseId(id)
}

/// Returns the number whose [`numbered_lease`] is this id, if there is one.
fn number_of(id: LeaseId) -> Option<u64> {
    let is_signed = |number: &u64| *number <= i64::MAX as u64;
    let ids = std::iter::successors(Some(id.get()).filter(is_signed), |id| Some(unmix(*id)));
    ids.skip(1).find(is_signed)
}

impl StateMachine {
    /// Returns the announced restarts that must end before this lease may expire.
    pub fn restarts_before(&self, lease: LeaseId) -> impl Iterator<Item = LeaseId> {
        let waits = self.leases.find(lease).filter(|lease| lease.waits_for_restart());
        mutant!(RestartEndsLeases, let waits = None);
        waits.into_iter().flat_map(move |lease| {
            let of_node = (lease.node, LeaseId(0))..=(lease.node, LeaseId(u64::MAX));
            let is_covered = move |restart: &LeaseId| self.leases.map[restart].covers(lease);
            self.leases.restarts.range(of_node).map(|&(_, id)| id).filter(is_covered)
        })
    }

    /// Applies `Operation::GrantLease`.
    ///
    /// `Bind::Node` has no refusal of its own, because callers cannot send it. The response is the
    /// same as for a lease that does not exist.
    pub(super) fn grant(
        &mut self,
        request: RequestId,
        new: &NewLease,
        effects: &mut Effects,
    ) -> Outcome {
        if let Err(refusal) = check_bind(new) {
            return refusal.into();
        }
        let lease = self.create_lease(request, new, false, effects);
        Outcome::Granted { lease, revision: self.revision }
    }

    /// Returns true if this epoch has already given this id to a lease.
    pub(crate) fn was_numbered(&self, id: LeaseId) -> bool {
        number_of(id).is_some_and(|number| self.has_used_lease_number(number))
    }

    /// Applies `Operation::GrantChosenLease`. The id of a numbered lease stays taken after its end,
    /// because its holder relies on a failing keepalive to learn that its locks are gone.
    pub(super) fn grant_as(
        &mut self,
        request: RequestId,
        id: LeaseId,
        new: &NewLease,
        effects: &mut Effects,
    ) -> Outcome {
        if self.was_numbered(id) || self.leases.find(id).is_some() {
            return Refusal::PreconditionFailed { mod_revision: Revision(0) }.into();
        }

        self.leases_created += 1;
        // An expiry that was decided for an earlier lease with this id must be void.
        let generation = self.applied_index.get();
        self.begin_lease(Lease { generation, ..lease_of(id, request, new) }, effects);
        Outcome::Granted { lease: id, revision: self.revision }
    }

    /// Creates a lease. If it needs the host lease as its parent, creates that first.
    pub(super) fn create_lease(
        &mut self,
        request: RequestId,
        new: &NewLease,
        owned_by_place: bool,
        effects: &mut Effects,
    ) -> LeaseId {
        let parent = match new.bind {
            Bind::Connection | Bind::Process => Some(self.host_lease_of(request, effects)),
            Bind::Node | Bind::None | Bind::Restart => None,
        };

        self.leases_created = self.free_lease_number(0);
        let id = numbered_lease(self.leases_created);
        self.begin_lease(Lease { parent, owned_by_place, ..lease_of(id, request, new) }, effects);
        id
    }

    /// Returns the number of the lease that follows `others` new ones. A number is passed over if a
    /// caller has chosen its id.
    fn free_lease_number(&self, others: usize) -> u64 {
        let is_free = |number: &u64| self.leases.find(numbered_lease(*number)).is_none();
        (self.leases_created + 1..).filter(is_free).nth(others).expect("the numbers do not end")
    }

    fn begin_lease(&mut self, lease: Lease, effects: &mut Effects) {
        self.digest.add(lease_hash(&lease));
        self.unsaved.create(RowKey::Lease(lease.id), lease_row(&lease));
        effects.leases.push(LeaseChange::Began(lease.id));
        self.leases.insert(lease);
    }

    /// Returns the id that `create_lease` would give to this lease now.
    pub(super) fn next_lease_id(&self, request: RequestId, new: &NewLease) -> LeaseId {
        let is_bound = matches!(new.bind, Bind::Connection | Bind::Process);
        let makes_host = is_bound && !self.leases.has_host(request.node, request.boot);
        numbered_lease(self.free_lease_number(usize::from(makes_host)))
    }

    /// Returns the host lease of the boot that sent the request, and creates it if there is none.
    fn host_lease_of(&mut self, request: RequestId, effects: &mut Effects) -> LeaseId {
        if let Some(lease) = self.leases.hosts.get(&(request.node, request.boot)) {
            return *lease;
        }

        let host = NewLease {
            ttl: limits::HOST_LEASE_TTL,
            bind: Bind::Node,
            pid: None,
            uid: 0,
            info: String::new(),
            process: None,
        };
        self.create_lease(request, &host, false, effects)
    }

    /// Applies `Operation::RevokeLeases`.
    ///
    /// A daemon ends only its own leases by itself. If its state is wrong, it may know one of them
    /// by an id that the other members have given to the lease of another host.
    pub(super) fn revoke(
        &mut self,
        request: RequestId,
        leases: &[LeaseId],
        by: Option<u32>,
        effects: &mut Effects,
    ) -> Outcome {
        // A request for one lease is refused with a reason. A request for several leases skips
        // those that it cannot end.
        if let [lease] = leases
            && self.is_pinned(*lease)
        {
            return Refusal::LeasePinned.into();
        }

        let may_end = |lease: &Lease| {
            mutant!(DaemonEndsForeignLease, return true);
            by.is_some()
                || lease.node == request.node
                || !Feature::OwnRevocations.is_in(self.format)
        };
        let found: BTreeSet<LeaseId> = leases
            .iter()
            .copied()
            .filter(|id| self.leases.find(*id).is_some_and(may_end) && !self.is_pinned(*id))
            .collect();
        if let [lease] = leases
            && found.is_empty()
        {
            return Refusal::LeaseNotFound { lease: *lease }.into();
        }

        // One entry does a bounded amount of work, so a further entry ends the rest.
        let left = self.end_leases(&found, effects);
        let revoked = (found.len() - left.len()) as u64;
        if !left.is_empty() {
            effects.rest = Some(Operation::RevokeLeases { leases: left, by });
        }
        Outcome::Revoked { revoked, revision: self.revision_after(effects) }
    }

    /// Applies `Operation::RevokeIdle`. A lease may have acquired a lock since its sender looked.
    pub(super) fn revoke_idle(
        &mut self,
        leases: &[LeaseId],
        by: u32,
        effects: &mut Effects,
    ) -> Outcome {
        let is_idle = |lease: &Lease| !lease.bind.is_of_daemon() && !lease.is_in_queue();
        let found = leases.iter().copied().filter(|id| self.leases.find(*id).is_some_and(is_idle));
        let found: BTreeSet<LeaseId> = found.collect();

        let left = self.end_leases(&found, effects);
        let revoked = (found.len() - left.len()) as u64;
        if !left.is_empty() {
            effects.rest = Some(Operation::RevokeIdle { leases: left, by });
        }
        Outcome::Revoked { revoked, revision: self.revision_after(effects) }
    }

    /// Applies `Operation::ExpireLeases`. `named` is the term of the leader that found the leases
    /// overdue. If that leader was deposed since, the entry has another term, and nothing ends
    /// (etcd#15247). A lease that was adopted since has another generation, and stays.
    ///
    /// A host lease ends only if all its children are named too. A child that was created after the
    /// leader decided has its full time to live. Then the host lease stays as well, and its time to
    /// live starts again. The same holds for a lease whose node has announced a restart since,
    /// and for the pinned lease of an unmanaged service.
    pub(super) fn expire(
        &mut self,
        named: Term,
        leases: &[(LeaseId, u64)],
        effects: &mut Effects,
    ) -> Outcome {
        mutant!(ExpiryIgnoresTerm, let named = self.applied_term);
        if named != self.applied_term {
            return Outcome::Done { revision: self.revision_after(effects) };
        }

        let due = leases.iter().filter(|(lease, generation)| {
            self.leases.find(*lease).is_some_and(|lease| lease.generation == *generation)
        });
        let due: BTreeMap<LeaseId, u64> = due.copied().collect();

        let is_over = |lease| {
            // No step relies on an announced restart, and starting again could cost hours.
            let is_candidate =
                self.leases.find(lease).map(Lease::kind) == Some(LeaseKind::Candidate);
            let is_due = |lease| due.contains_key(&lease);
            is_due(lease)
                && !self.is_pinned(lease)
                && (is_candidate || self.restarts_before(lease).all(is_due))
        };
        let may_end = |&lease: &LeaseId| self.leases.children(lease).chain([lease]).all(is_over);

        // The leader has stopped timing these leases. `Began` makes it time those again that stay.
        let (ends, stay): (BTreeSet<_>, BTreeSet<_>) = due.keys().copied().partition(may_end);
        effects.leases.extend(stay.into_iter().map(LeaseChange::Began));
        mutant!(HostExpiryEndsNewLease, let ends = due.keys().copied().collect());

        let left = self.end_leases(&ends, effects);
        if !left.is_empty() {
            let leases = left.into_iter().map(|lease| (lease, due[&lease])).collect();
            effects.rest = Some(Operation::ExpireLeases { term: named, leases });
        }
        Outcome::Done { revision: self.revision_after(effects) }
    }

    /// Applies `Operation::NodeBooted`. The earlier boots of this daemon can no longer keep leases
    /// alive, so the children of their host leases end. Only those stay that are bound to a process
    /// that can be identified again: the new boot adopts them.
    ///
    /// Only released versions submit this operation. Today those leases expire instead.
    pub(super) fn node_booted(&mut self, request: RequestId, effects: &mut Effects) -> Outcome {
        let mut ends = BTreeSet::new();
        for host in self.leases.hosts_of_earlier_boots(request) {
            let orphans = self.leases.children(host).filter(|&child| !self.survives_boot(child));
            ends.extend(orphans.take(limits::ENTRY_CHANGES_MAX));
        }

        let left = self.end_leases(&ends, effects);
        self.end_empty_hosts(request, effects);

        // A full entry may have left out children or host leases, so a further entry looks again.
        if !left.is_empty() || !effects.have_room_for_lease(0) {
            effects.rest = Some(Operation::NodeBooted);
        }
        Outcome::Done { revision: self.revision_after(effects) }
    }

    /// Ends the host leases of the node's earlier boots that have no children.
    fn end_empty_hosts(&mut self, request: RequestId, effects: &mut Effects) {
        let is_empty = |host: &LeaseId| self.leases.children(*host).next().is_none();
        let hosts =
            self.leases.hosts_of_earlier_boots(request).into_iter().filter(is_empty).collect();
        self.end_leases(&hosts, effects);
    }

    /// Returns true if the lease stays when the boot that granted it has ended.
    fn survives_boot(&self, lease: LeaseId) -> bool {
        let lease = self.leases.find(lease);
        lease.is_some_and(|lease| lease.bind == Bind::Process && lease.process.is_some())
    }

    /// Applies `Operation::AdoptLeases`. The generation of each lease grows, so that an expiry that
    /// was decided before is void. The time to live starts again: the new boot counts from this
    /// entry how long the holder may rely on the lease.
    pub(super) fn adopt(
        &mut self,
        request: RequestId,
        leases: &[LeaseId],
        effects: &mut Effects,
    ) -> Outcome {
        let may_adopt = |lease: &Lease| {
            lease.node == request.node && lease.boot <= request.boot && !lease.is_taken_over()
        };
        let found: BTreeSet<LeaseId> = leases
            .iter()
            .copied()
            .filter(|&id| self.survives_boot(id) && self.leases.find(id).is_some_and(may_adopt))
            .collect();

        for id in found {
            let host = self.host_lease_of(request, effects);
            self.change_lease(id, |lease| {
                lease.parent = Some(host);
                lease.boot = request.boot;
                lease.generation += 1;
            });
            effects.leases.push(LeaseChange::Began(id));
        }

        self.end_empty_hosts(request, effects);
        Outcome::Done { revision: self.revision_after(effects) }
    }

    /// Applies `Operation::BindLease`.
    pub(super) fn bind(&mut self, request: RequestId, id: LeaseId, process: &str) -> Outcome {
        // Only the node that watches the process can identify it.
        let is_of_node = |lease: &Lease| lease.bind == Bind::Process && lease.node == request.node;
        if !self.leases.find(id).is_some_and(is_of_node) {
            return Refusal::LeaseNotFound { lease: id }.into();
        }
        self.change_lease(id, |lease| lease.process = Some(process.to_owned()));
        Outcome::Done { revision: self.revision }
    }

    /// Removes the process from a lease that this entry created, so that the lease ends with the
    /// daemon.
    pub(super) fn unbind(&mut self, id: LeaseId) {
        self.change_lease(id, |lease| lease.process = None);
    }

    pub(super) fn change_lease(&mut self, id: LeaseId, change: impl FnOnce(&mut Lease)) {
        let before = self.leases.change(id, change);
        let after = self.leases.find(id).expect("the lease was changed above");
        assert!(before.parent.is_none() == after.parent.is_none(), "lease {id} left its host");
        self.digest.subtract(lease_hash(&before));
        self.digest.add(lease_hash(after));
        self.unsaved.set(RowKey::Lease(after.id), lease_row(after));
    }

    /// Ends existing leases with all their children and keys, until the entry has changed as much
    /// as one entry may. Returns the leases that are left.
    pub(super) fn end_leases(
        &mut self,
        leases: &BTreeSet<LeaseId>,
        effects: &mut Effects,
    ) -> Vec<LeaseId> {
        for &lease in leases {
            // Children end before their parent, so that the parent of a lease always exists.
            let children = self.leases.children(lease).take(limits::ENTRY_CHANGES_MAX);
            for id in children.collect::<Vec<_>>().into_iter().chain([lease]) {
                // The lease may have ended already, together with its host lease.
                let Some(found) = self.leases.find(id) else { continue };
                if !effects.have_room_for_lease(found.keys.len()) {
                    let exists = |lease: &LeaseId| self.leases.find(*lease).is_some();
                    return leases.iter().copied().filter(exists).collect();
                }
                self.end_lease(id, effects);
            }
        }
        Vec::new()
    }

    fn end_lease(&mut self, id: LeaseId, effects: &mut Effects) {
        mutant!(DeadWaiterStays, self.leases.keys_mut(id).retain(|key| !key.starts_with(b"_")));

        // Deleting the keys also removes the queue entries, so the next waiters become holders.
        let lease = self.leases.find(id).expect("callers end existing leases only");
        let keys: Vec<Bytes> = lease.keys.iter().cloned().collect();
        for key in keys {
            assert!(self.delete_key(&key, effects), "a key of lease {id} does not exist");
        }

        let lease = self.leases.remove(id);
        if let (Some(key), Claim::NONE_YET) = (&lease.idempotency, lease.generation) {
            self.forget_attempt(key, id);
        }
        self.digest.subtract(lease_hash(&lease));
        self.unsaved.remove(RowKey::Lease(id));
        effects.leases.push(LeaseChange::Ended(id));
    }
}

fn lease_of(id: LeaseId, request: RequestId, new: &NewLease) -> Lease {
    Lease {
        id,
        ttl: new.ttl,
        bind: new.bind,
        parent: None,
        node: request.node,
        boot: request.boot,
        pid: new.pid,
        uid: new.uid,
        info: new.info.clone(),
        generation: 1,
        owned_by_place: false,
        is_timed: false,
        taken_over_by: None,
        idempotency: None,
        last_claim: None,
        early_claim: None,
        owner: None,
        bounds: None,
        covered: BTreeSet::new(),
        process: if new.bind == Bind::Process { new.process.clone() } else { None },
        keys: BTreeSet::new(),
    }
}

/// Refuses `Bind::Node`, because a host lease is created only as a parent.
pub(super) fn check_bind(new: &NewLease) -> Result<(), Refusal> {
    match new.bind {
        Bind::Node => Err(Refusal::LeaseNotFound { lease: LeaseId(0) }),
        Bind::Connection | Bind::None | Bind::Process | Bind::Restart => Ok(()),
    }
}
