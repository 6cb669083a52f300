//! Compares the state machine with a simple model, on random logs.
//!
//! The model stores a full copy of the map for every revision, and no versions, indexes or
//! attachments. It computes events as the difference of two copies. It finds the keys of a lease
//! and the entries of a queue by reading every key. The state machine updates all this step by
//! step, and must get the same results. Scenarios written by hand are in `testscripts/`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorumd_base::{
    Boot, Epoch, Index, LeaseId, NodeId, RequestId, Revision, Rng, Sequence, Term, Token,
    WallMillis, limits,
};

use super::model_commands::Generator;
use super::model_lease::ModelLease;
use crate::state::invariants::check_same;
use crate::state::lease::numbered_lease;
use crate::state::{
    Acquire, Applied, Bind, Command, Compare, CompareField, CompareOp, Condition, Event, EventKind,
    Holder, IdempotencyKey, LeaseChange, Mode, NewLease, Operation, Outcome, QueryError,
    QueueEntry, QueueKind, QueueName, RangeContent, RangeQuery, Record, Refusal, RevisionEvents,
    Row, RowKey, Selection, StateMachine, Txn, TxnOperation, TxnResult, WaitPolicy, check,
    parse_queue_key, queue_key,
};

const SEEDS: u64 = 120;
const COMMANDS: usize = 250;

type Map = BTreeMap<Bytes, Record>;

/// A simple state, against which the state machine is compared.
pub(crate) struct Model {
    /// The map at each revision. Element 0 is the map before revision 1.
    maps: Vec<Map>,
    pub(crate) compacted: u64,
    pub(crate) leases: BTreeMap<LeaseId, ModelLease>,
    pub(crate) leases_created: u64,
    slots: BTreeMap<QueueName, u32>,
    boots: BTreeMap<NodeId, (Boot, Sequence)>,
    applied: BTreeSet<(NodeId, Boot, Sequence)>,
    outcomes: BTreeMap<IdempotencyKey, (WallMillis, Outcome)>,
    wall: WallMillis,
    pub(crate) term: Term,
    // Used only while an entry is applied:
    map: Map,
    changes: Vec<LeaseChange>,
}

impl Model {
    fn new() -> Self {
        Self {
            maps: vec![Map::new(), Map::new()],
            compacted: 0,
            leases: BTreeMap::new(),
            leases_created: 0,
            slots: BTreeMap::new(),
            boots: BTreeMap::new(),
            applied: BTreeSet::new(),
            outcomes: BTreeMap::new(),
            wall: WallMillis(0),
            term: Term(0),
            map: Map::new(),
            changes: Vec::new(),
        }
    }

    pub(crate) fn revision(&self) -> Revision {
        Revision(self.maps.len() as u64 - 1)
    }

    fn after(&self) -> Revision {
        let changed = self.maps.last().unwrap() != &self.map;
        if changed { self.revision().next() } else { self.revision() }
    }

    fn apply(&mut self, term: Term, wall: WallMillis, command: &Command) -> Outcome {
        self.term = term;
        self.wall = self.wall.max(wall);
        let mut overdue: Vec<_> =
            self.outcomes.iter().map(|(key, (wall, _))| (*wall, key.clone())).collect();
        overdue.retain(|(wall, _)| self.wall.since(*wall) > limits::IDEMPOTENCY_MILLIS_MIN);
        overdue.sort();
        for (_, key) in overdue.into_iter().take(limits::IDEMPOTENCY_FORGOTTEN_MAX) {
            self.outcomes.remove(&key);
        }
        self.changes.clear();
        let RequestId { node, boot, sequence } = command.request;
        let known = self.boots.get(&node).copied().filter(|(known, _)| *known >= boot);
        let (known_boot, floor) = known.unwrap_or((boot, Sequence(0)));
        if boot < known_boot || sequence < floor {
            return Outcome::Refused(Refusal::Stale);
        }
        if !self.applied.insert((node, boot, sequence)) {
            return Outcome::Duplicate;
        }
        self.boots.insert(node, (boot, floor.max(command.floor.min(sequence))));
        if let Some(key) = &command.idempotency
            && let Some((_, outcome)) = self.outcomes.get(key)
        {
            return outcome.clone();
        }
        self.map = self.maps.last().unwrap().clone();
        let outcome = match self.run(command) {
            Ok(outcome) => outcome,
            Err(refusal) => Outcome::Refused(refusal),
        };
        if let (Some(key), false) = (&command.idempotency, matches!(outcome, Outcome::Refused(_))) {
            self.outcomes.insert(key.clone(), (self.wall, outcome.clone()));
        }
        if self.maps.last().unwrap() != &self.map {
            self.maps.push(self.map.clone());
        }
        let names_in_use: BTreeSet<QueueName> =
            self.map.values().filter_map(place).map(|(name, ..)| name).collect();
        self.slots.retain(|name, _| names_in_use.contains(name));
        for name in names_in_use {
            self.slots.entry(name).or_insert(1);
        }
        outcome
    }

    fn run(&mut self, command: &Command) -> Result<Outcome, Refusal> {
        if let Some(fence) = &command.fence {
            let slots = *self.slots.get(&fence.queue).ok_or(Refusal::Fenced)?;
            let (holders, _) = Self::split(fence.queue.kind, slots, &self.places(&fence.queue));
            holders.iter().find(|holder| holder.token == fence.token).ok_or(Refusal::Fenced)?;
        }

        let request = command.request;
        Ok(match &command.operation {
            Operation::Acquire(acquire) => self.acquire(request, acquire)?,
            Operation::Compact { revision } => {
                if revision.get() <= self.compacted {
                    let compact_revision = Revision(self.compacted);
                    return Err(Refusal::Compacted { compact_revision });
                }
                if *revision > self.revision() {
                    return Err(Refusal::FutureRevision { revision: self.revision() });
                }
                self.compacted = revision.get();
                Outcome::Compacted { compact_revision: *revision, revision: self.revision() }
            }
            Operation::Delete { selection, condition } => {
                if let Selection::Key(key) = selection {
                    self.condition(key, *condition)?;
                }
                let deleted = self.delete(selection);
                Outcome::Deleted { deleted, revision: self.after() }
            }
            Operation::DeleteRest { .. } => unreachable!("the store has too few keys"),
            Operation::ExpireLeases { term, leases } => {
                let is_due = |(lease, generation): &&(LeaseId, u64)| {
                    let found = self.leases.get(lease);
                    *term == self.term && found.is_some_and(|it| it.generation() == *generation)
                };
                let due: BTreeSet<LeaseId> = leases.iter().filter(is_due).map(|it| it.0).collect();
                // A lease that is not due keeps its host lease.
                let keeps = |it: &ModelLease| !due.contains(&it.id);
                let kept: BTreeSet<LeaseId> = self
                    .leases
                    .values()
                    .filter(|it| keeps(it))
                    .filter_map(|it| self.parent(it))
                    .collect();
                let begun = due.intersection(&kept).copied().map(LeaseChange::Began);
                self.changes.extend(begun);
                for lease in due.difference(&kept) {
                    self.end(*lease);
                }
                Outcome::Done { revision: self.after() }
            }
            Operation::GrantLease(new) => {
                let lease = self.make(request, new, false)?;
                Outcome::Granted { lease, revision: self.revision() }
            }
            Operation::NodeBooted => self.node_booted(request),
            Operation::AdoptLeases { leases } => self.adopt(request, leases),
            Operation::BindLease { lease, process } => {
                let is_of_node = |it: &&mut ModelLease| {
                    it.asked.bind == Bind::Process && it.owner().node == request.node
                };
                let found = self.leases.get_mut(lease).filter(is_of_node);
                let found = found.ok_or(Refusal::LeaseNotFound { lease: *lease })?;
                found.asked.process = Some(process.clone());
                Outcome::Done { revision: self.revision() }
            }
            Operation::StartEpoch { .. } => Outcome::Done { revision: self.revision() },
            // `backup_test.rs`, `format.rs` and `retained_test.rs` test these.
            Operation::AbortRestore { .. }
            | Operation::BeginRestore { .. }
            | Operation::BeginRestoreAt { .. }
            | Operation::FinishRestore { .. }
            | Operation::Forget { .. }
            | Operation::GrantChosenLease { .. }
            | Operation::RaiseFormat { .. }
            | Operation::RestoreKeys { .. } => panic!("the generator has no such operations"),
            Operation::Proclaim { name, token, value } => {
                let name = QueueName { kind: QueueKind::Election, name: name.clone() };
                let entry = self.find_place(&name, *token)?;
                let (create_revision, version) =
                    self.put(&key_of(&name, &entry), value, Some(entry.lease))?;
                Outcome::Put { revision: self.after(), create_revision, version }
            }
            Operation::Put { key, value, lease, condition } => {
                self.condition(key, *condition)?;
                let (create_revision, version) = self.put(key, value, *lease)?;
                Outcome::Put { revision: self.after(), create_revision, version }
            }
            Operation::CancelWait { queue, token } => {
                self.find_place(queue, *token)?;
                let places = self.places(queue);
                let rank = places.iter().position(|it| it.token == *token).unwrap();
                match Self::ahead_at(queue.kind, self.slots[queue], &places, rank) {
                    0 => Outcome::Done { revision: self.revision() },
                    _ => self.release(queue, *token)?,
                }
            }
            Operation::Release { queue, token, .. } => self.release(queue, *token)?,
            Operation::AcquireTimed { .. }
            | Operation::Audit { .. }
            | Operation::Claim(_)
            | Operation::End { .. }
            | Operation::AnnounceRestart { .. }
            | Operation::Forgo { .. }
            | Operation::Jump { .. }
            | Operation::Requeue { .. }
            | Operation::Rise { .. }
            | Operation::Lapse { .. }
            | Operation::Lead(_)
            | Operation::Manage(_)
            | Operation::RevokeIdle { .. }
            | Operation::RevokeWithCause { .. }
            | Operation::TakeOverEntry { .. }
            | Operation::TakeOverLeases { .. }
            | Operation::Withdraw { .. } => unreachable!("scripts and the simulator cover it"),
            Operation::RevokeLeases { leases, .. } => self.revoke(leases)?,
            Operation::Txn(txn) => self.txn(txn)?,
        })
    }

    fn node_booted(&mut self, request: RequestId) -> Outcome {
        let former = self.leases.values().filter(|lease| {
            lease.is_of_boot_before(request) && lease.needs_host() && !lease.has_process()
        });
        for lease in former.map(|lease| lease.id).collect::<Vec<_>>() {
            self.end(lease);
        }
        self.end_empty_hosts(request);
        Outcome::Done { revision: self.after() }
    }

    /// Ends the host leases of the node's earlier boots that have no children.
    fn end_empty_hosts(&mut self, request: RequestId) {
        let hosts = self
            .leases
            .values()
            .filter(|lease| lease.asked.bind == Bind::Node && lease.is_of_boot_before(request));
        let is_parent = |id| self.leases.values().any(|lease| self.parent(lease) == Some(id));
        let empty = hosts.map(|lease| lease.id).filter(|id| !is_parent(*id));
        for lease in empty.collect::<Vec<_>>() {
            self.end(lease);
        }
    }

    fn adopt(&mut self, request: RequestId, leases: &[LeaseId]) -> Outcome {
        for id in leases.iter().copied().collect::<BTreeSet<_>>() {
            let Some(lease) = self.leases.get(&id) else { continue };
            let owner = lease.owner();
            if !lease.has_process() || owner.node != request.node || owner.boot > request.boot {
                continue;
            }
            self.ensure_host(request);
            self.leases.get_mut(&id).unwrap().requests.push(request);
            self.changes.push(LeaseChange::Began(id));
        }
        self.end_empty_hosts(request);
        Outcome::Done { revision: self.after() }
    }

    fn ensure_host(&mut self, request: RequestId) {
        if !self.leases.values().any(|lease| lease.is_host_of(request)) {
            self.insert(request, &host_lease(), false);
        }
    }

    fn parent(&self, lease: &ModelLease) -> Option<LeaseId> {
        self.leases.values().find(|host| host.is_parent_of(lease)).map(|host| host.id)
    }

    fn condition(&self, key: &Bytes, condition: Condition) -> Result<(), Refusal> {
        let mod_revision = self.map.get(key).map_or(Revision(0), |record| record.mod_revision);
        match condition {
            Condition::Absent if mod_revision != Revision(0) => {
                Err(Refusal::PreconditionFailed { mod_revision })
            }
            Condition::ModRevision(wanted) if mod_revision != wanted => {
                Err(Refusal::PreconditionFailed { mod_revision })
            }
            _ => Ok(()),
        }
    }

    fn put(
        &mut self,
        key: &Bytes,
        value: &Bytes,
        lease: Option<LeaseId>,
    ) -> Result<(Revision, u64), Refusal> {
        if let Some(lease) = lease.filter(|lease| !self.leases.contains_key(lease)) {
            return Err(Refusal::LeaseNotFound { lease });
        }
        let mod_revision = self.revision().next();
        let old = self.map.get(key);
        let create_revision = old.map_or(mod_revision, |record| record.create_revision);
        let version = old.map_or(0, |record| record.version) + 1;
        let (key, value) = (key.clone(), value.clone());
        let record =
            Record { key: key.clone(), value, create_revision, mod_revision, version, lease };
        self.map.insert(key, record);
        Ok((create_revision, version))
    }

    fn delete(&mut self, selection: &Selection) -> u64 {
        let before = self.map.len();
        self.map.retain(|key, _| !covers(selection, key));
        (before - self.map.len()) as u64
    }

    fn make(
        &mut self,
        request: RequestId,
        new: &NewLease,
        owned_by_place: bool,
    ) -> Result<LeaseId, Refusal> {
        if new.bind == Bind::Node {
            return Err(Refusal::LeaseNotFound { lease: LeaseId(0) });
        }
        if new.bind != Bind::None {
            self.ensure_host(request);
        }
        Ok(self.insert(request, new, owned_by_place))
    }

    fn insert(&mut self, request: RequestId, new: &NewLease, owned_by_place: bool) -> LeaseId {
        self.leases_created += 1;
        let id = numbered_lease(self.leases_created);
        let lease = ModelLease { id, asked: new.clone(), requests: vec![request], owned_by_place };
        self.leases.insert(id, lease);
        self.changes.push(LeaseChange::Began(id));
        id
    }

    fn end(&mut self, lease: LeaseId) {
        let children = self.leases.values().filter(|child| self.parent(child) == Some(lease));
        for child in children.map(|child| child.id).collect::<Vec<_>>() {
            self.end(child);
        }
        if self.leases.remove(&lease).is_some() {
            self.map.retain(|_, record| record.lease != Some(lease));
            self.changes.push(LeaseChange::Ended(lease));
        }
    }

    fn revoke(&mut self, leases: &[LeaseId]) -> Result<Outcome, Refusal> {
        if let [lease] = leases
            && !self.leases.contains_key(lease)
        {
            return Err(Refusal::LeaseNotFound { lease: *lease });
        }
        let named: BTreeSet<LeaseId> =
            leases.iter().copied().filter(|lease| self.leases.contains_key(lease)).collect();
        for lease in &named {
            self.end(*lease);
        }
        Ok(Outcome::Revoked { revoked: named.len() as u64, revision: self.after() })
    }

    /// Returns all entries of a queue, found by reading every key.
    pub(crate) fn places(&self, name: &QueueName) -> Vec<QueueEntry> {
        let mut places: Vec<QueueEntry> = self
            .map
            .values()
            .filter_map(|record| {
                let (other, lease, mode) = place(record)?;
                let token = Token(record.create_revision.get());
                let value = record.value.clone();
                (other == *name).then_some(QueueEntry { token, lease, mode, value })
            })
            .collect();
        places.sort_by_key(|entry| (entry.token, entry.lease, entry.mode));
        places
    }

    /// Returns how many queue entries must leave, or must enter, before this one holds the lock.
    fn ahead_at(kind: QueueKind, slots: u32, places: &[QueueEntry], rank: usize) -> u64 {
        match kind {
            // All queue entries count, even the later ones.
            QueueKind::Barrier => {
                let (mut all, one) = (places.to_vec(), places[rank].clone());
                all.remove(rank);
                all.push(one);
                Self::ahead(kind, slots, &all)
            }
            _ => Self::ahead(kind, slots, &places[..=rank]),
        }
    }

    /// Returns the same number for the last of these queue entries.
    fn ahead(kind: QueueKind, slots: u32, places: &[QueueEntry]) -> u64 {
        let (last, before) = places.split_last().unwrap();
        let waiting = places.iter().filter(|place| place.value != "ready").count() as u64;
        match (kind, last.mode) {
            (QueueKind::Barrier, _) if last.value == "ready" => 0,
            (QueueKind::Barrier, _) => u64::from(slots).saturating_sub(waiting),
            (_, Mode::Shared) if slots == 1 => {
                let unshared = before.iter().enumerate();
                let unshared = unshared.filter(|(_, place)| place.mode == Mode::Exclusive);
                unshared.map(|(rank, _)| rank as u64 + 1).max().unwrap_or(0)
            }
            _ => (places.len() as u64).saturating_sub(u64::from(slots)),
        }
    }

    /// Returns the queue entries that hold the lock or were released, and those that wait.
    fn split(
        kind: QueueKind,
        slots: u32,
        places: &[QueueEntry],
    ) -> (Vec<QueueEntry>, Vec<QueueEntry>) {
        let holds = |rank: usize| match kind {
            QueueKind::Barrier => places[rank].value == "ready",
            _ => Self::ahead(kind, slots, &places[..=rank]) == 0,
        };
        let (held, waiting): (Vec<usize>, Vec<usize>) =
            (0..places.len()).partition(|it| holds(*it));
        let pick = |ranks: Vec<usize>| ranks.into_iter().map(|rank| places[rank].clone()).collect();
        (pick(held), pick(waiting))
    }

    fn release(&mut self, queue: &QueueName, token: Token) -> Result<Outcome, Refusal> {
        let entry = self.find_place(queue, token)?;
        if self.leases[&entry.lease].owned_by_place {
            self.end(entry.lease);
        } else {
            self.map.remove(&key_of(queue, &entry));
        }
        Ok(Outcome::Released { revision: self.after() })
    }

    fn find_place(&self, name: &QueueName, token: Token) -> Result<QueueEntry, Refusal> {
        let found = self.places(name).into_iter().find(|entry| entry.token == token);
        found.ok_or(Refusal::NotHeld)
    }

    fn acquire(&mut self, request: RequestId, acquire: &Acquire) -> Result<Outcome, Refusal> {
        let places = self.places(&acquire.queue);
        let slots = self.slots.get(&acquire.queue).copied();
        let kind = acquire.queue.kind;
        if let Holder::Existing(lease) = acquire.holder {
            if !self.leases.contains_key(&lease) {
                return Err(Refusal::LeaseNotFound { lease });
            }
            for mode in [Mode::Exclusive, Mode::Shared] {
                let key = queue_key(&acquire.queue, lease, mode);
                let Some(record) = self.map.get(&key) else { continue };
                let token = Token(record.create_revision.get());
                if record.lease == Some(lease) && mode == acquire.mode {
                    // The state machine finds a queue entry by its token.
                    let rank = places.iter().position(|it| it.token == token).unwrap();
                    let ahead = Self::ahead_at(kind, slots.unwrap(), &places, rank);
                    let revision = self.revision();
                    return Ok(Outcome::Acquired { lease, token, ahead, revision });
                }
                if record.lease == Some(lease) && kind == QueueKind::Lock {
                    return Err(Refusal::OtherMode { token });
                }
                if mode == acquire.mode {
                    return Err(Refusal::PreconditionFailed { mod_revision: record.mod_revision });
                }
            }
        }
        if let Holder::New(NewLease { bind: Bind::Node, .. }) = acquire.holder {
            return Err(Refusal::LeaseNotFound { lease: LeaseId(0) });
        }
        if let Holder::New(new) = &acquire.holder {
            let has_host = self.leases.values().any(|it| it.is_host_of(request));
            let made = if new.bind == Bind::None || has_host { 1 } else { 2 };
            let lease = numbered_lease(self.leases_created + made);
            // A random put may have written the key of this queue entry before the lease exists.
            if let Some(planted) = self.map.get(&queue_key(&acquire.queue, lease, acquire.mode)) {
                return Err(Refusal::PreconditionFailed { mod_revision: planted.mod_revision });
            }
        }
        if let Some(slots) = slots.filter(|slots| *slots != acquire.slots) {
            return Err(Refusal::SlotsDiffer { slots });
        }
        let next = QueueEntry {
            token: Token(0),
            lease: LeaseId(0),
            mode: acquire.mode,
            value: Bytes::from_static(b"waiting"),
        };
        let with_next: Vec<QueueEntry> = places.iter().cloned().chain([next]).collect();
        let ahead = Self::ahead(kind, acquire.slots, &with_next);
        if acquire.wait_policy == WaitPolicy::Try && ahead > 0 {
            let (held, waiting) = Self::split(kind, acquire.slots, &places);
            let holders = if kind == QueueKind::Barrier { waiting } else { held };
            return Err(Refusal::LockHeld { holders });
        }
        let lease = match &acquire.holder {
            Holder::Existing(lease) => *lease,
            Holder::New(new) => {
                let process = new.process.clone().filter(|_| ahead == 0);
                self.make(request, &NewLease { process, ..new.clone() }, true)?
            }
        };
        self.slots.insert(acquire.queue.clone(), acquire.slots);
        let mut value = acquire.value.clone();
        if kind == QueueKind::Barrier {
            value = if ahead == 0 { "ready".into() } else { "waiting".into() };
            let waiting = places.iter().filter(|it| it.value != "ready" && ahead == 0);
            for entry in waiting.cloned().collect::<Vec<_>>() {
                self.put(&key_of(&acquire.queue, &entry), &value, Some(entry.lease))?;
            }
        }
        let key = queue_key(&acquire.queue, lease, acquire.mode);
        let (token, _) = self.put(&key, &value, Some(lease))?;
        let token = Token(token.get());
        Ok(Outcome::Acquired { lease, token, ahead, revision: self.after() })
    }

    fn txn(&mut self, txn: &Txn) -> Result<Outcome, Refusal> {
        if has_clash(txn) {
            return Err(Refusal::DuplicateKey);
        }
        let before = self.map.clone();
        match self.run_txn(txn, &before) {
            Ok((succeeded, results)) => {
                Ok(Outcome::Txn { succeeded, revision: self.after(), results })
            }
            Err(refusal) => {
                self.map = before;
                Err(refusal)
            }
        }
    }

    /// Runs a transaction whose comparisons see the keys in `before`.
    fn run_txn(
        &mut self,
        txn: &Txn,
        before: &BTreeMap<Bytes, Record>,
    ) -> Result<(bool, Vec<TxnResult>), Refusal> {
        let succeeded = txn.compares.iter().all(|compare| compare_all(compare, before));
        let list = if succeeded { &txn.then } else { &txn.or_else };
        let mut results = Vec::new();
        for operation in list {
            results.push(match operation {
                TxnOperation::Delete(selection) => TxnResult::Deleted(self.delete(selection)),
                TxnOperation::Get(selection) => {
                    let found = self.map.values().filter(|record| covers(selection, &record.key));
                    TxnResult::Got(found.cloned().collect())
                }
                TxnOperation::Put { key, value, lease } => {
                    let (create_revision, version) = self.put(key, value, *lease)?;
                    TxnResult::Put { create_revision, version }
                }
                TxnOperation::Txn(txn) => {
                    let (succeeded, results) = self.run_txn(txn, before)?;
                    TxnResult::Txn { succeeded, results }
                }
            });
        }
        Ok((succeeded, results))
    }

    /// Returns the changes of a revision, as the difference of two maps.
    fn events(&self, revision: u64) -> Option<RevisionEvents> {
        let (old, new) = (self.maps.get(revision as usize - 1)?, self.maps.get(revision as usize)?);
        let keys: BTreeSet<&Bytes> = old.keys().chain(new.keys()).collect();
        let events = keys.into_iter().filter(|key| old.get(*key) != new.get(*key)).map(|key| {
            let deleted = Record {
                key: key.clone(),
                value: Bytes::new(),
                create_revision: Revision(0),
                mod_revision: Revision(revision),
                version: 0,
                lease: None,
            };
            let record = new.get(key).cloned();
            let kind = if record.is_some() { EventKind::Put } else { EventKind::Delete };
            let record = record.unwrap_or(deleted);
            Event { kind, record, previous: old.get(key).cloned(), order: 0 }
        });
        Some(RevisionEvents { revision: Revision(revision), events: events.collect() })
    }
}

fn host_lease() -> NewLease {
    let (ttl, info) = (limits::HOST_LEASE_TTL, String::new());
    NewLease { ttl, bind: Bind::Node, pid: None, uid: 0, info, process: None }
}

fn place(record: &Record) -> Option<(QueueName, LeaseId, Mode)> {
    let (name, lease, mode) = parse_queue_key(&record.key)?;
    (record.lease == Some(lease)).then_some((name, lease, mode))
}

fn key_of(name: &QueueName, entry: &QueueEntry) -> Bytes {
    queue_key(name, entry.lease, entry.mode)
}

fn covers(selection: &Selection, key: &Bytes) -> bool {
    let is_reserved = key.starts_with(b"_") && key.get(1).is_some_and(u8::is_ascii_lowercase);
    match selection {
        Selection::Key(one) => one == key,
        Selection::Prefix(prefix) if prefix.is_empty() => !is_reserved,
        Selection::Prefix(prefix) => key.starts_with(prefix),
        Selection::Range { start, end } => {
            let is_inside = start.starts_with(b"_") && (end.starts_with(b"_") || end == "`");
            start <= key && (end.is_empty() || key < end) && (is_inside || !is_reserved)
        }
    }
}

fn compare_all(compare: &Compare, map: &BTreeMap<Bytes, Record>) -> bool {
    let found: Vec<_> = map.values().filter(|record| covers(&compare.keys, &record.key)).collect();
    match found.is_empty() {
        true => compare_one(compare, None),
        false => found.into_iter().all(|record| compare_one(compare, Some(record))),
    }
}

fn compare_one(compare: &Compare, record: Option<&Record>) -> bool {
    let (left, right) = match &compare.field {
        CompareField::CreateRevision(right) => {
            (record.map_or(0, |record| record.create_revision.get()), right.get())
        }
        CompareField::Lease(right) => {
            let lease = record.and_then(|record| record.lease);
            (lease.map_or(0, LeaseId::get), right.get())
        }
        CompareField::ModRevision(right) => {
            (record.map_or(0, |record| record.mod_revision.get()), right.get())
        }
        CompareField::Version(right) => (record.map_or(0, |record| record.version), *right),
        CompareField::Value(right) => match record {
            None => return false,
            Some(record) => match record.value.cmp(right) {
                std::cmp::Ordering::Less => (0, 1),
                std::cmp::Ordering::Equal => (1, 1),
                std::cmp::Ordering::Greater => (2, 1),
            },
        },
    };
    match compare.op {
        CompareOp::Equal => left == right,
        CompareOp::Greater => left > right,
        CompareOp::Less => left < right,
        CompareOp::NotEqual => left != right,
    }
}

fn has_clash(txn: &Txn) -> bool {
    [&txn.then, &txn.or_else].into_iter().any(|list| {
        let lists: Vec<Vec<&TxnOperation>> = list.iter().map(possible_operations).collect();
        let nested = list.iter().any(|it| matches!(it, TxnOperation::Txn(txn) if has_clash(txn)));
        nested
            || lists.iter().enumerate().any(|(first, ones)| {
                let others = lists[first + 1..].iter().flatten();
                others.into_iter().any(|other| ones.iter().any(|one| clash(one, other)))
            })
    })
}

/// Returns the operation, or all operations of a nested transaction.
fn possible_operations(operation: &TxnOperation) -> Vec<&TxnOperation> {
    match operation {
        TxnOperation::Txn(txn) => {
            txn.then.iter().chain(&txn.or_else).flat_map(possible_operations).collect()
        }
        _ => vec![operation],
    }
}

fn clash(one: &TxnOperation, other: &TxnOperation) -> bool {
    match (one, other) {
        (TxnOperation::Put { key: a, .. }, TxnOperation::Put { key: b, .. }) => a == b,
        (TxnOperation::Put { key, .. }, TxnOperation::Delete(selection))
        | (TxnOperation::Delete(selection), TxnOperation::Put { key, .. }) => {
            covers(selection, key)
        }
        _ => false,
    }
}

/// The machine under test, its model, a twin that is never restored, and the saved rows.
struct Run {
    model: Model,
    machine: StateMachine,
    twin: StateMachine,
    saved: BTreeMap<RowKey, Row>,
    generator: Generator,
    wall: WallMillis,
    term: Term,
    counts: BTreeMap<&'static str, u64>,
}

impl Run {
    fn new(seed: u64) -> Self {
        Self {
            model: Model::new(),
            machine: StateMachine::new(Epoch(3)),
            twin: StateMachine::new(Epoch(3)),
            saved: BTreeMap::new(),
            generator: Generator {
                rng: Rng::new(seed),
                sequences: BTreeMap::new(),
                sent: Vec::new(),
            },
            wall: WallMillis(1_000_000),
            term: Term(1),
            counts: BTreeMap::new(),
        }
    }

    fn step(&mut self) {
        let rng = &mut self.generator.rng;
        let index = self.machine.applied_index().next();
        if rng.chance(1, 30) {
            self.term = self.term.next();
            self.model.term = self.term;
            self.machine.skip(index, self.term);
            self.twin.skip(index, self.term);
            return;
        }
        // Sometimes the leader's clock is behind, and sometimes no entry comes for minutes.
        let wall = WallMillis(self.wall.0 + 30_000 - rng.below(60_000));
        self.wall.0 += if rng.chance(1, 20) { rng.below(400_000) } else { rng.below(3_000) };
        let command = self.generator.command(&self.model);
        self.apply(index, wall, &command);
    }

    fn apply(&mut self, index: Index, wall: WallMillis, command: &Command) {
        let before = self.model.maps.len();
        let expected = self.model.apply(self.term, wall, command);
        let applied = self.machine.apply(index, self.term, wall, command);
        let twin = self.twin.apply(index, self.term, wall, command);
        assert_eq!(applied.outcome, expected, "the outcome of {command:?}");
        assert_eq!(twin.outcome, expected, "the outcome of the twin for {command:?}");
        assert_eq!(self.machine.digest(), self.twin.digest(), "digests after {command:?}");
        let changed = self.model.maps.len() > before;
        let events =
            changed.then(|| self.model.events(self.model.revision().get()).expect("it exists"));
        assert_eq!(applied.events.as_deref(), events.as_ref(), "the events of {command:?}");
        self.check_reported_changes(&applied, events.as_ref(), command);
        *self.counts.entry(name_of(&expected)).or_default() += 1;
        if let (Operation::Acquire(acquire), Outcome::Acquired { ahead: 0, .. }) =
            (&command.operation, &expected)
        {
            let view = self.machine.queue(&acquire.queue);
            let several = view.is_some_and(|view| view.holders.len() > 1 && view.slots <= 2);
            let name = match (acquire.queue.kind, acquire.mode) {
                (QueueKind::Barrier, _) if several && events.is_some() => "all released",
                (_, Mode::Shared) if several => "shared by several",
                _ => return,
            };
            *self.counts.entry(name).or_default() += 1;
        }
    }

    /// Checks the leases and queues that the entry reports as changed.
    fn check_reported_changes(
        &self,
        applied: &Applied,
        events: Option<&RevisionEvents>,
        command: &Command,
    ) {
        let order = |change: &LeaseChange| match change {
            LeaseChange::Began(lease) => (0, *lease),
            LeaseChange::Ended(lease) => (1, *lease),
        };
        let (mut reported, mut done) = (applied.leases.clone(), self.model.changes.clone());
        reported.sort_by_key(order);
        done.sort_by_key(order);
        assert_eq!(reported, done, "the lease changes of {command:?}");
        let records = events.iter().flat_map(|events| &events.events);
        let records = records
            .flat_map(|event| [Some(&event.record), event.previous.as_ref()].into_iter().flatten());
        let queues: BTreeSet<QueueName> =
            records.filter_map(place).map(|(name, ..)| name).collect();
        assert_eq!(applied.queues, queues.into_iter().collect::<Vec<_>>(), "queues: {command:?}");
        let compacted = match applied.outcome {
            Outcome::Compacted { compact_revision, .. } => Some(compact_revision),
            _ => None,
        };
        if applied.compacted.is_some() {
            assert_eq!(applied.compacted, compacted, "{command:?}");
        }
    }

    /// Compares all reads with the model.
    fn check_reads(&mut self) {
        let (model, machine) = (&self.model, &self.machine);
        assert_eq!(machine.revision(), model.revision());
        assert_eq!(machine.compact_revision(), Revision(model.compacted));
        let keys: BTreeSet<&Bytes> = model.maps.iter().flat_map(|map| map.keys()).collect();
        for revision in 0..=model.revision().get() {
            let at = Some(Revision(revision));
            for key in &keys {
                let expected = if revision < model.compacted {
                    let compact_revision = Revision(model.compacted);
                    Err(QueryError::Compacted { compact_revision })
                } else {
                    Ok(model.maps[revision as usize].get(*key).cloned())
                };
                assert_eq!(machine.get(key, at), expected, "{key:?} at {revision}");
            }
        }
        let future = Some(model.revision().next());
        let revision = model.revision();
        assert_eq!(machine.get(b"a", future), Err(QueryError::Future { revision }));
        let from = self.generator.rng.below(model.revision().get() + 3);
        let first = from.max(model.compacted + 1).max(2);
        let expected: Vec<RevisionEvents> = (first..=model.revision().get())
            .filter_map(|revision| model.events(revision))
            .collect();
        let events = machine.events_from(Revision(from));
        let events: Vec<RevisionEvents> = events.map(|one| (**one).clone()).collect();
        assert_eq!(events, expected, "the events from {from}");
    }

    fn check_leases_and_queues(&self) {
        let (model, machine) = (&self.model, &self.machine);
        let ids: Vec<_> = machine.leases().map(|lease| &lease.id).collect();
        assert_eq!(ids, model.leases.keys().collect::<Vec<_>>(), "the leases");
        for (stored, lease) in machine.leases().zip(model.leases.values()) {
            lease.check(stored);
            assert_eq!(stored.parent, model.parent(lease), "{stored:?}");
            let attached = model.map.values().filter(|record| record.lease == Some(lease.id));
            assert!(attached.map(|record| &record.key).eq(&stored.keys), "{stored:?}");
        }
        for kind in [QueueKind::Barrier, QueueKind::Election, QueueKind::Lock] {
            let expected = model.slots.keys().filter(|name| name.kind == kind).cloned();
            let names: Vec<QueueName> = machine.queues(kind).collect();
            assert_eq!(names, expected.collect::<Vec<_>>(), "the queues");
        }
        for (name, slots) in &model.slots {
            let places = model.places(name);
            let view = machine.queue(name).expect("the model has this queue");
            assert_eq!(view.slots, *slots, "{name:?}");
            let (holders, waiters) = Model::split(name.kind, *slots, &places);
            assert_eq!((&view.holders, &view.waiters), (&holders, &waiters), "{name:?}");
            for (rank, entry) in places.iter().enumerate() {
                let place = machine.place(name, entry.token).expect("the model has this place");
                assert_eq!(machine.is_waiting(name, entry.token), place.ahead > 0);
                let first = places.iter().position(|other| other.token == entry.token);
                if first == Some(rank) {
                    let ahead = Model::ahead_at(name.kind, *slots, &places, rank);
                    assert_eq!((place.ahead, place.lease), (ahead, entry.lease), "{name:?}");
                    let record = &model.map[&key_of(name, entry)];
                    let ready = name.kind == QueueKind::Barrier && entry.value == "ready";
                    let released = ready.then_some(record.mod_revision);
                    assert_eq!(place.released, released, "{name:?}");
                }
            }
        }
    }

    /// Compares one random page with a filter over the whole map.
    fn check_range(&mut self) {
        let rng = &mut self.generator.rng;
        let prefixes: [&[u8]; 5] = [b"", b"a", b"a/", b"_", b"_locks/q/"];
        let starts: [Option<&[u8]>; 4] = [None, Some(b""), Some(b"a/b"), Some(b"_locks/q/5")];
        let contents = [RangeContent::Count, RangeContent::Keys, RangeContent::Records];
        let at = rng.between(self.model.compacted, self.model.revision().get());
        let query = RangeQuery {
            selection: match rng.below(4) {
                0 => Selection::Range {
                    start: prefixes[rng.below(5) as usize].into(),
                    end: prefixes[rng.below(5) as usize].into(),
                },
                _ => Selection::Prefix(prefixes[rng.below(5) as usize].into()),
            },
            start_after: starts[rng.below(4) as usize].map(Bytes::from),
            limit: rng.between(1, 6) as usize,
            bytes_max: rng.between(1, 60) as usize,
            at: Some(Revision(at)),
            content: contents[rng.below(3) as usize],
        };
        let page = self.machine.range(&query).expect("the revision is readable");
        let map = &self.model.maps[at as usize];
        let under: Vec<&Record> =
            map.values().filter(|record| covers(&query.selection, &record.key)).collect();
        let count = match query.content {
            RangeContent::Count => under.len(),
            RangeContent::Keys | RangeContent::Records => page.records.len(),
        };
        assert_eq!(page.count, count as u64, "{query:?}");
        assert_eq!(page.revision, Revision(at), "{query:?}");
        let after = |record: &&&Record| query.start_after.as_ref().is_none_or(|it| record.key > it);
        let wanted: Vec<Record> = under
            .iter()
            .filter(after)
            .map(|record| match query.content {
                RangeContent::Records => (**record).clone(),
                _ => Record { value: Bytes::new(), ..(**record).clone() },
            })
            .collect();
        if query.content == RangeContent::Count {
            assert!(page.records.is_empty() && !page.more, "{query:?}");
            return;
        }
        let size = |record: &Record| record.key.len() + record.value.len();
        let fits = |count: usize| {
            count <= query.limit
                && (count <= 1
                    || wanted[..count].iter().map(size).sum::<usize>() <= query.bytes_max)
        };
        let count = (0..=wanted.len()).take_while(|count| fits(*count)).last().unwrap();
        assert_eq!(page.records, wanted[..count], "{query:?}");
        assert_eq!(page.more, count < wanted.len(), "{query:?}");
    }

    fn save(&mut self) {
        let changes = self.machine.take_unsaved().changes();
        assert!(changes.is_sorted_by(|a, b| a.key < b.key), "a row is twice in a save");
        for change in changes {
            match change.row {
                Some(row) => self.saved.insert(change.key, row),
                None => self.saved.remove(&change.key),
            };
        }
        assert_eq!(
            self.saved,
            self.machine.all_rows().into_iter().collect(),
            "the saved rows differ from the state"
        );
    }

    fn restart(&mut self) {
        let restored = StateMachine::restore(self.saved.clone()).expect("saved rows are valid");
        check_same(&restored, &self.machine);
        self.machine = restored;
        assert_eq!(self.machine.take_unsaved().changes().len(), 1, "more than Meta is unsaved");
    }
}

fn name_of(outcome: &Outcome) -> &'static str {
    match outcome {
        Outcome::Acquired { ahead: 0, .. } => "held",
        Outcome::Acquired { .. } => "waiting",
        Outcome::Compacted { .. } => "compacted",
        Outcome::Deleted { .. } => "deleted",
        Outcome::Done { .. } => "done",
        Outcome::Duplicate => "duplicate",
        Outcome::Granted { .. } => "granted",
        Outcome::Put { .. } => "put",
        Outcome::Refused(refusal) => match refusal {
            Refusal::Compacted { .. } => "refused: compacted",
            Refusal::DuplicateKey => "refused: duplicate key",
            Refusal::Fenced => "refused: fenced",
            Refusal::FutureRevision { .. } => "refused: future revision",
            Refusal::LeaseNotFound { .. } => "refused: lease not found",
            Refusal::LeaseOfGrant => "refused: lease of a grant",
            Refusal::LockHeld { .. } => "refused: lock held",
            Refusal::LeasePinned | Refusal::QueueClosed => "refused: unmanaged",
            Refusal::NotHeld => "refused: not held",
            Refusal::OtherMode { .. } => "refused: other mode",
            Refusal::PreconditionFailed { .. } => "refused: precondition failed",
            Refusal::IdempotencyKeyReused => "refused: idempotency key reused",
            Refusal::RestoreEnded => "refused: restore ended",
            Refusal::SlotsDiffer { .. } => "refused: slots differ",
            Refusal::Stale => "refused: stale",
            Refusal::TooLarge(_) => "refused: too large",
        },
        Outcome::Released { .. } => "released",
        Outcome::Revoked { .. } => "revoked",
        Outcome::TimeLeft(_) => "time left",
        Outcome::Txn { .. } => "txn",
    }
}

/// For every entry the machine and the model have the same results, also after the machine was
/// restored from its rows. Two machines with the same log have the same digest.
#[test]
#[ignore = "long: a search"]
fn long_random_logs_agree_with_the_model() {
    let mut counts: BTreeMap<&'static str, u64> = BTreeMap::new();
    for seed in 0..SEEDS {
        eprintln!("seed {seed}");
        let mut run = Run::new(seed);
        for count in 0..COMMANDS {
            run.step();
            if count % 10 == 0 {
                check(&run.machine);
                run.check_leases_and_queues();
            }
            run.check_range();
            if run.generator.rng.chance(1, 15) {
                run.save();
                if run.generator.rng.chance(1, 2) {
                    run.restart();
                }
            }
        }
        run.check_reads();
        check_same(&run.machine, &run.twin);
        for (name, count) in run.counts {
            *counts.entry(name).or_default() += count;
        }
    }
    eprintln!("{counts:?}");
    assert_eq!(counts.len(), 24, "some outcome never occurred: {counts:?}");
    assert!(counts.values().all(|count| *count >= 20), "some outcome is rare: {counts:?}");
}
