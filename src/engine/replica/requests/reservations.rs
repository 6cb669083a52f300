//! Decides which names each node may change: administration, reports on certificates, and names
//! that are reserved under `_access/`.
//!
//! Three rules hold without any reservation:
//!
//! - Only the state machine writes the keys of queue entries.
//! - Only voters administer the cluster.
//! - Each node may report on its own certificate and its own services.
//!
//! A reservation *reserves* names for nodes: other nodes may not change them. Names without a
//! reservation are free for all nodes, so an incomplete reservation locks nobody out. A node is
//! identified by its member name, which the transport compared with its certificate.
//!
//! Reservations are checked only when a leader accepts a request for its log. They never change the
//! effect of an entry that is in the log. So they prevent accidents, but cannot contain a member
//! that runs other code.

use std::slice;

use bytes::Bytes;
use quorumd_base::{
    AGENT_PREFIX, CERTIFICATE_PREFIX, KeyRange, LeaseId, MOVE_PREFIX, NamePattern, NodeId,
    SERVICE_REPORT_PREFIX, SIGNER_PREFIX, Term, limits, log,
};
use serde::{Deserialize, Deserializer};

use crate::state::{
    Bind, Lease, LeaseUse, Operation, QueueKind, QueueName, RangeContent, RangeQuery, Selection,
    StateMachine, Txn, TxnOperation, parse_queue_key,
};

/// The prefix of the keys that hold reservations.
pub(crate) const PREFIX: &[u8] = b"_access/";
/// Prefixes of the keys of queue entries. Only the state machine writes these keys.
const PLACES: [&[u8]; 3] = [b"_barriers/", b"_elections/", b"_locks/"];
/// Prefixes under which each node writes one key with its own name (`enroll/state/records.rs`).
const REPORTS: [&[u8]; 2] = [CERTIFICATE_PREFIX.as_bytes(), SIGNER_PREFIX.as_bytes()];

/// All reservations of the cluster.
#[derive(Debug, Default)]
pub struct Reservations {
    all: Vec<Reservation>,
}

/// The names that one reservation reserves, and for which nodes.
#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Reservation {
    #[serde(deserialize_with = "patterns")]
    nodes: Vec<NamePattern>,
    #[serde(deserialize_with = "patterns")]
    write: Vec<NamePattern>,
    #[serde(deserialize_with = "patterns")]
    lock: Vec<NamePattern>,
    #[serde(deserialize_with = "patterns")]
    campaign: Vec<NamePattern>,
    admin: bool,
}

/// The node that asks a leader to append an entry.
#[derive(Clone, Copy, Debug)]
pub struct Origin<'a> {
    /// The node's incarnation.
    pub node: NodeId,
    /// The node's member name. `None` if it is not a member.
    pub name: Option<&'a str>,
    /// True if the node is a voter in the configuration in force.
    pub votes: bool,
    /// True if the node is the leader itself.
    pub leads: bool,
    /// The leader's current term.
    pub term: Term,
}

impl Origin<'_> {
    /// Returns the agent for which the node asks, if any. It has none of the node's rights.
    #[must_use]
    pub fn or_agent(self, agent: Option<NodeId>) -> Self {
        agent.map_or(self, |node| Self { node, name: None, votes: false, leads: false, ..self })
    }
}

/// A permission that an operation needs.
#[derive(Debug)]
pub(super) enum Permission {
    Admin,
    Campaign(Bytes),
    Lock(Bytes),
    /// Keeping the names of agents and the records of their rules, which every member may do.
    Member,
    /// Moving the service under the lock or election of this name, as a learner does to reboot.
    Move(Bytes),
    /// No node may do this.
    Never,
    /// Writing the record that the node of this name keeps about itself.
    Report(Bytes),
    /// Deleting that record, or changing what the node reports on a service. Administrators clean
    /// up after nodes that are gone.
    ReportOrAdmin(Bytes),
    Write(KeyRange),
}

impl Reservations {
    /// Reads all reservations from the state.
    pub fn read(machine: &StateMachine) -> Self {
        let mut all = Vec::new();
        let mut query = RangeQuery {
            selection: Selection::Prefix(Bytes::from_static(PREFIX)),
            start_after: None,
            limit: limits::LIST_KEYS_MAX,
            bytes_max: limits::PAGE_BYTES_MAX,
            at: None,
            content: RangeContent::Records,
        };

        while let Ok(page) = machine.range(&query) {
            for record in &page.records {
                match Reservation::parse(&record.value) {
                    Some(reservation) => all.push(reservation),
                    None => {
                        let key = String::from_utf8_lossy(&record.key);
                        log::warn!(%key, "ignored an invalid reservation: write it again");
                    }
                }
            }

            if !page.more {
                break;
            }
            let Some(last) = page.records.last() else { break };
            query.start_after = Some(last.key.clone());
        }
        Self { all }
    }

    /// Returns true if there are no reservations.
    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Returns true if the node may do this operation.
    pub fn allow(&self, origin: Origin<'_>, operation: &Operation, machine: &StateMachine) -> bool {
        needed_permissions(origin, operation, machine).iter().all(|it| self.allows(origin, it))
    }

    /// Returns true if the node may administer the cluster. Every voter may, unless
    /// administration is reserved for certain nodes.
    pub fn allow_administration(&self, origin: Origin<'_>) -> bool {
        let mut all = self.all.iter().filter(|reservation| reservation.admin).peekable();
        match all.peek() {
            Some(_) => all.any(|reservation| reservation.names(origin.name)),
            None => origin.votes,
        }
    }

    pub(super) fn allows(&self, origin: Origin<'_>, used: &Permission) -> bool {
        let one = |name: &Bytes| KeyRange::Key(name.clone());
        match used {
            Permission::Admin => self.allow_administration(origin),
            Permission::Campaign(name) => self.is_free(origin, &one(name), |it| &it.campaign),
            Permission::Lock(name) => self.is_free(origin, &one(name), |it| &it.lock),
            Permission::Move(name) => {
                let both = [Permission::Campaign(name.clone()), Permission::Lock(name.clone())];
                both.iter().all(|it| self.allows(origin, it)) || self.allow_administration(origin)
            }
            Permission::Member => origin.name.is_some(),
            Permission::Never => false,
            Permission::Report(name) => origin.name.is_some_and(|own| own.as_bytes() == name),
            Permission::ReportOrAdmin(name) => {
                self.allows(origin, &Permission::Report(name.clone()))
                    || self.allow_administration(origin)
            }
            Permission::Write(range) => self.is_free(origin, range, |it| &it.write),
        }
    }

    /// Returns true if no part of the range is reserved for other nodes only.
    fn is_free(
        &self,
        origin: Origin<'_>,
        range: &KeyRange,
        list: impl Fn(&Reservation) -> &Vec<NamePattern>,
    ) -> bool {
        let (own, others): (Vec<_>, Vec<_>) =
            self.all.iter().partition(|reservation| reservation.names(origin.name));
        let patterns = others.into_iter().flat_map(&list);
        patterns
            .filter_map(|pattern| pattern.part_of(range))
            .all(|part| own.iter().flat_map(|own| list(own)).any(|pattern| pattern.covers(&part)))
    }
}

/// Returns the permissions that an operation needs. The node's own leases need none.
fn needed_permissions(
    origin: Origin<'_>,
    operation: &Operation,
    machine: &StateMachine,
) -> Vec<Permission> {
    match operation {
        Operation::Acquire(acquire) | Operation::AcquireTimed { acquire, .. } => {
            vec![queue(&acquire.queue)]
        }
        Operation::Claim(claim) => vec![queue(&claim.queue)],
        Operation::Requeue { queue: name, .. } => vec![queue(name)],
        _ if origin.leads && is_leaders_own(operation, machine) => Vec::new(),
        Operation::AbortRestore { .. }
        | Operation::Audit { .. }
        | Operation::BeginRestore { .. }
        | Operation::BeginRestoreAt { .. }
        | Operation::Compact { .. }
        | Operation::FinishRestore { .. }
        | Operation::Forget { .. }
        | Operation::Jump { .. }
        | Operation::RestoreKeys { .. }
        | Operation::Rise { .. }
        | Operation::StartEpoch { .. } => vec![Permission::Admin],
        // The request of an earlier leader is outdated, because other nodes may have joined since.
        Operation::RaiseFormat { .. } => vec![Permission::Never],
        Operation::Delete { selection, .. } => vec![delete(selection)],
        Operation::DeleteRest { selection, .. } => vec![delete(selection)],
        // Only the leader of a term may expire leases in it. An entry that names another term has
        // no effect.
        Operation::ExpireLeases { term, .. } if *term == origin.term && !origin.leads => {
            vec![Permission::Never]
        }
        Operation::AdoptLeases { .. }
        | Operation::AnnounceRestart { .. }
        | Operation::BindLease { .. }
        | Operation::ExpireLeases { .. }
        | Operation::GrantChosenLease { .. }
        | Operation::GrantLease(_)
        | Operation::NodeBooted => Vec::new(),
        Operation::Lead(candidacy) => vec![Permission::Campaign(candidacy.name.clone())],
        Operation::Manage(request) if request.step.is_of_holder() => {
            vec![Permission::Campaign(request.name.clone())]
        }
        Operation::Manage(_) => vec![Permission::Admin],
        Operation::Proclaim { name, .. } => vec![Permission::Campaign(name.clone())],
        Operation::Put { key, .. } => vec![write(&KeyRange::Key(key.clone()))],
        Operation::CancelWait { queue: name, token }
        | Operation::End { queue: name, token, .. }
        | Operation::Forgo { queue: name, token, .. }
        | Operation::Lapse { queue: name, token, .. }
        | Operation::Release { queue: name, token, .. }
        | Operation::TakeOverEntry { queue: name, token, .. }
        | Operation::Withdraw { queue: name, token } => {
            let mut permissions = revoked(origin, operation, machine);
            // A name may be reserved for others while a caller waits or holds. If its node could
            // not remove the queue entry, the lock would belong to a caller that has left.
            if !machine.is_entry_of(name, *token, origin.node) {
                permissions.push(queue(name));
            }
            permissions
        }
        // A daemon ends only its own leases by itself. `apply` checks that too.
        Operation::RevokeLeases { leases, by: None } => {
            let all = leases.iter().filter_map(|&lease| machine.lease(lease));
            all.filter(|lease| lease.node != origin.node).map(|_| Permission::Never).collect()
        }
        Operation::RevokeIdle { .. }
        | Operation::RevokeLeases { .. }
        | Operation::RevokeWithCause { .. }
        | Operation::TakeOverLeases { .. } => revoked(origin, operation, machine),
        Operation::Txn(txn) => written(txn),
    }
}

/// Returns true if a leader does this on its own.
fn is_leaders_own(operation: &Operation, machine: &StateMachine) -> bool {
    match operation {
        Operation::Compact { .. }
        | Operation::Jump { .. }
        | Operation::RaiseFormat { .. }
        | Operation::Rise { .. }
        | Operation::StartEpoch { .. } => true,
        Operation::Release { token, .. } => machine.is_late_holder(*token),
        _ => false,
    }
}

/// Returns the leases that an operation may end, and that may belong to other nodes.
pub(super) fn leases_ended_by<'a>(
    operation: &'a Operation,
    machine: &'a StateMachine,
) -> &'a [LeaseId] {
    match operation.lease_use() {
        LeaseUse::Leave(queue, token) if operation.is_takeover() => {
            machine.entry_lease(queue, token).map_or(&[], |it| slice::from_ref(&it.id))
        }
        LeaseUse::Leave(queue, token) => {
            machine.lease_ending_with(queue, token).map_or(&[], |it| slice::from_ref(&it.id))
        }
        LeaseUse::Revoke(leases) => leases,
        LeaseUse::Attach(..)
        | LeaseUse::Claim
        | LeaseUse::Enter(_)
        | LeaseUse::Grant
        | LeaseUse::Lead(_)
        | LeaseUse::None
        | LeaseUse::Txn(_) => &[],
    }
}

/// Returns the permissions for everything that ends with the leases of other nodes.
fn revoked(origin: Origin<'_>, operation: &Operation, machine: &StateMachine) -> Vec<Permission> {
    let all = leases_ended_by(operation, machine).iter().filter_map(|&lease| machine.lease(lease));
    let others = all.filter(|lease| lease.node != origin.node);
    let ended = |lease: &Lease| match lease.bind {
        // Revoking a host lease revokes all leases of that host. Only a leader does that, after the
        // host was removed.
        Bind::Node | Bind::Restart if !origin.leads => vec![Permission::Never],
        _ => lease.keys.iter().map(ended).collect(),
    };
    others.flat_map(ended).collect()
}

/// Returns the permissions for the writes of both lists.
fn written(txn: &Txn) -> Vec<Permission> {
    let of_one = |operation: &TxnOperation| match operation {
        TxnOperation::Delete(selection) => vec![delete(selection)],
        TxnOperation::Get(_) => Vec::new(),
        TxnOperation::Put { key, .. } => vec![write(&KeyRange::Key(key.clone()))],
        TxnOperation::Txn(txn) => written(txn),
    };
    txn.then.iter().chain(&txn.or_else).flat_map(of_one).collect()
}

/// Returns the permission for a deletion. Deleting the key of a queue entry is the same as
/// releasing that entry.
fn delete(selection: &Selection) -> Permission {
    match selection {
        Selection::Key(key) => match ended(key) {
            Permission::Report(node) => Permission::ReportOrAdmin(node),
            permission => permission,
        },
        Selection::Prefix(_) | Selection::Range { .. } => write(&selection.key_range()),
    }
}

pub(super) fn queue(queue: &QueueName) -> Permission {
    match queue.kind {
        QueueKind::Election => Permission::Campaign(queue.name.clone()),
        QueueKind::Barrier | QueueKind::Lock => Permission::Lock(queue.name.clone()),
    }
}

/// Returns the permission to delete one key or queue entry, directly or by ending its lease.
pub(super) fn ended(key: &Bytes) -> Permission {
    match parse_queue_key(key) {
        Some((name, ..)) => queue(&name),
        None => write(&KeyRange::Key(key.clone())),
    }
}

/// Returns the permission to write these keys. Reserved keys belong to the daemons
/// (reservations, tokens, joins), and need administration. The empty prefix means all other keys.
fn write(range: &KeyRange) -> Permission {
    let touches = |namespace: &[u8]| match range {
        KeyRange::Key(key) => key.starts_with(namespace),
        KeyRange::Prefix(prefix) => {
            !prefix.is_empty() && (prefix.starts_with(namespace) || namespace.starts_with(prefix))
        }
    };
    if PLACES.into_iter().any(touches) {
        return Permission::Never;
    }

    if let KeyRange::Key(key) = range
        && let Some(node) = REPORTS.iter().find_map(|prefix| key.strip_prefix(*prefix))
    {
        return Permission::Report(key.slice_ref(node));
    }
    if let KeyRange::Key(key) = range
        && let Some(rest) = key.strip_prefix(SERVICE_REPORT_PREFIX.as_bytes())
        && let Some(end) = rest.iter().position(|byte| *byte == b'/')
    {
        // `@RULE` stands for agents, which a learner may serve too.
        if rest.starts_with(b"@") {
            return Permission::Member;
        }
        return Permission::ReportOrAdmin(key.slice_ref(&rest[..end]));
    }
    if let KeyRange::Key(key) = range
        && let Some(name) = key.strip_prefix(MOVE_PREFIX.as_bytes())
    {
        return Permission::Move(key.slice_ref(name));
    }
    if matches!(range, KeyRange::Key(key) if key.starts_with(AGENT_PREFIX.as_bytes())) {
        return Permission::Member;
    }

    if range.has_reserved() { Permission::Admin } else { Permission::Write(range.clone()) }
}

impl Reservation {
    fn names(&self, node: Option<&str>) -> bool {
        let name = node.map(|node| KeyRange::Key(Bytes::copy_from_slice(node.as_bytes())));
        name.is_some_and(|name| self.nodes.iter().any(|pattern| pattern.covers(&name)))
    }

    /// Parses the JSON that `api/` has checked and written.
    fn parse(value: &[u8]) -> Option<Self> {
        let reservation: Self = serde_json::from_slice(value).ok()?;
        (!reservation.nodes.is_empty()).then_some(reservation)
    }
}

fn patterns<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<NamePattern>, D::Error> {
    let texts = Vec::<String>::deserialize(deserializer)?;
    texts.iter().map(|text| NamePattern::parse(text).map_err(serde::de::Error::custom)).collect()
}
