//! Decides whether the replicated state has room for a request.
//!
//! Leases, the entries of a queue and the bytes of coordination keys follow one rule: applications
//! stop at a limit, and supervisors, jobs and administration have a reserve above it
//! ([`Priority::limit`]). Data stops at the quota, whoever writes it. A request that adds nothing
//! is never refused, so a full cluster can free space and raise its format.
//!
//! Requests count from the moment that the leader accepts them. If only the applied state counted,
//! one burst of an application would pass the limit together and use up the reserve.

use std::collections::BTreeMap;

use quorumd_base::{LeaseId, NodeId, Priority, RequestId, limits};

use crate::state::{
    Holder, Mode, Operation, QueueKind, QueueName, StateMachine, Txn, TxnOperation,
    is_coordination, queue_key, stored_bytes,
};
use crate::wire::ForwardRefusal;

/// The most that one request can add to the state.
#[derive(Debug, Default)]
pub(super) struct Demand {
    data_bytes: u64,
    coordination_bytes: u64,
    leases: usize,
    /// The queue that gets another entry.
    queue: Option<QueueName>,
}

impl Demand {
    /// Returns what an operation of `node` can add to this state.
    pub(super) fn of(node: NodeId, operation: &Operation, machine: &StateMachine) -> Self {
        let mut demand = Self::default();
        match operation {
            Operation::Acquire(acquire) | Operation::AcquireTimed { acquire, .. } => {
                match acquire.holder {
                    Holder::Existing(lease) => {
                        // A holder must find its own entry again, however full the queue is.
                        let key = queue_key(&acquire.queue, lease, acquire.mode);
                        if !matches!(machine.get(&key, None), Ok(Some(_))) {
                            demand.add_entry(acquire.queue.clone(), &acquire.value);
                        }
                    }
                    Holder::New(_) => {
                        demand.leases = 1;
                        demand.add_entry(acquire.queue.clone(), &acquire.value);
                    }
                }
            }
            Operation::AnnounceRestart { .. }
            | Operation::GrantChosenLease { .. }
            | Operation::GrantLease(_) => demand.leases = 1,
            Operation::Lead(candidacy) => {
                let queue = candidacy.queue();
                if machine.candidate(node, &queue, &candidacy.identity).is_none() {
                    demand.leases = 1;
                    demand.add_entry(queue, &candidacy.value);
                }
            }
            Operation::Proclaim { name, value, .. } => {
                let queue = QueueName { kind: QueueKind::Election, name: name.clone() };
                demand.add_entry_value(&queue, value);
            }
            Operation::Put { key, value, .. } => demand.add_key(key, value),
            Operation::Txn(txn) => for_each_put(txn, &mut |key, value| demand.add_key(key, value)),
            // A backup has a quota of its own, and only an administrator can unmanage a service.
            Operation::AbortRestore { .. }
            | Operation::AdoptLeases { .. }
            | Operation::Audit { .. }
            | Operation::BeginRestore { .. }
            | Operation::BeginRestoreAt { .. }
            | Operation::BindLease { .. }
            | Operation::CancelWait { .. }
            | Operation::Claim(_)
            | Operation::Compact { .. }
            | Operation::Delete { .. }
            | Operation::DeleteRest { .. }
            | Operation::ExpireLeases { .. }
            | Operation::FinishRestore { .. }
            | Operation::Forget { .. }
            | Operation::End { .. }
            | Operation::Forgo { .. }
            | Operation::Jump { .. }
            | Operation::Lapse { .. }
            | Operation::Manage(_)
            | Operation::NodeBooted
            | Operation::RaiseFormat { .. }
            | Operation::Requeue { .. }
            | Operation::Release { .. }
            | Operation::RestoreKeys { .. }
            | Operation::RevokeIdle { .. }
            | Operation::RevokeLeases { .. }
            | Operation::RevokeWithCause { .. }
            | Operation::Rise { .. }
            | Operation::StartEpoch { .. }
            | Operation::TakeOverEntry { .. }
            | Operation::TakeOverLeases { .. }
            | Operation::Withdraw { .. } => {}
        }
        demand
    }

    /// Returns true if the request can store data of an application.
    pub(super) fn adds_data(&self) -> bool {
        self.data_bytes > 0
    }

    fn add_key(&mut self, key: &[u8], value: &[u8]) {
        let bytes = stored_bytes(key, value);
        if is_coordination(key, value) {
            self.coordination_bytes += bytes;
        } else {
            self.data_bytes += bytes;
        }
    }

    fn add_entry(&mut self, queue: QueueName, value: &[u8]) {
        self.add_entry_value(&queue, value);
        self.queue = Some(queue);
    }

    fn add_entry_value(&mut self, queue: &QueueName, value: &[u8]) {
        // The lease may not exist yet, and only the length of its id matters.
        self.add_key(&queue_key(queue, LeaseId(u64::MAX), Mode::Exclusive), value);
    }
}

fn for_each_put(txn: &Txn, visit: &mut impl FnMut(&[u8], &[u8])) {
    for operation in txn.then.iter().chain(&txn.or_else) {
        match operation {
            TxnOperation::Delete(_) | TxnOperation::Get(_) => {}
            TxnOperation::Put { key, value, .. } => visit(key, value),
            TxnOperation::Txn(nested) => for_each_put(nested, visit),
        }
    }
}

/// Returns true if all data of the operation replaces larger values. This looks up each key, so it
/// is asked only of a full store.
fn only_shrinks(operation: &Operation, machine: &StateMachine) -> bool {
    let grows = |key: &[u8], value: &[u8]| {
        !is_coordination(key, value) && stored_bytes(key, value) >= machine.bytes_of_key(key)
    };
    match operation {
        Operation::Put { key, value, .. } => !grows(key, value),
        Operation::Txn(txn) => {
            let mut has_growth = false;
            for_each_put(txn, &mut |key, value| has_growth |= grows(key, value));
            !has_growth
        }
        _ => false,
    }
}

/// The requests that this leader has accepted and not applied yet.
///
/// Invariant: the other fields are the sums over `requests`, and no count in `queues` is zero.
#[derive(Debug, Default)]
pub(super) struct InFlight {
    requests: BTreeMap<RequestId, Demand>,
    data_bytes: u64,
    coordination_bytes: u64,
    leases: usize,
    queues: BTreeMap<QueueName, usize>,
}

impl InFlight {
    pub(super) fn contains(&self, request: &RequestId) -> bool {
        self.requests.contains_key(request)
    }

    /// Adds a request that is not in flight yet.
    pub(super) fn insert(&mut self, request: RequestId, demand: Demand) {
        self.data_bytes += demand.data_bytes;
        self.coordination_bytes += demand.coordination_bytes;
        self.leases += demand.leases;
        if let Some(queue) = &demand.queue {
            *self.queues.entry(queue.clone()).or_default() += 1;
        }
        self.requests.insert(request, demand);
    }

    /// Removes a request, unless an earlier leader has accepted it.
    pub(super) fn remove(&mut self, request: &RequestId) {
        let Some(demand) = self.requests.remove(request) else { return };
        self.data_bytes -= demand.data_bytes;
        self.coordination_bytes -= demand.coordination_bytes;
        self.leases -= demand.leases;

        let Some(queue) = demand.queue else { return };
        let entries = self.queues.get_mut(&queue).expect("the request was counted");
        *entries -= 1;
        if *entries == 0 {
            self.queues.remove(&queue);
        }
    }

    /// Refuses a request that needs a resource which is used up for its priority.
    pub(super) fn check_room(
        &self,
        operation: &Operation,
        demand: &Demand,
        priority: Priority,
        machine: &StateMachine,
        quota: u64,
    ) -> Result<(), ForwardRefusal> {
        if demand.adds_data() && !self.has_room_for_data(operation, machine, quota) {
            return Err(ForwardRefusal::Quota);
        }

        let bytes_max = priority.limit(limits::OVER_QUOTA_BYTES_MAX, limits::STORE_BYTES_RESERVE);
        if demand.coordination_bytes > 0
            && self.coordination_over_quota(machine, quota) >= bytes_max as u64
        {
            return Err(ForwardRefusal::Quota);
        }

        let leases_max = priority.limit(limits::LEASES_MAX, limits::LEASES_RESERVE);
        if demand.leases > 0 && machine.lease_count() + self.leases >= leases_max {
            return Err(ForwardRefusal::Leases);
        }

        let length_max = priority.limit(limits::QUEUE_LENGTH_MAX, limits::QUEUE_LENGTH_RESERVE);
        if let Some(queue) = &demand.queue
            && machine.queue_length(queue) + self.queues.get(queue).unwrap_or(&0) >= length_max
        {
            return Err(ForwardRefusal::Queue);
        }
        Ok(())
    }

    fn bytes(&self) -> u64 {
        self.data_bytes + self.coordination_bytes
    }

    /// Old versions are about to be compacted, and writes in flight may only replace keys. So both
    /// count only against the higher limit, which protects the memory.
    /// That limit also bounds writes that shrink keys, since the keys may change before they apply.
    fn has_room_for_data(&self, operation: &Operation, machine: &StateMachine, quota: u64) -> bool {
        let excess = (machine.history_bytes() + self.bytes()).saturating_sub(quota);
        (machine.live_bytes() < quota || only_shrinks(operation, machine))
            && excess < limits::OVER_QUOTA_BYTES_MAX as u64
    }

    /// Returns the bytes of coordination keys that do not fit into the quota. Data above the quota
    /// is left out, because an operator may have lowered the quota by more than the reserve.
    fn coordination_over_quota(&self, machine: &StateMachine, quota: u64) -> u64 {
        let excess = (machine.live_bytes() + self.bytes()).saturating_sub(quota);
        excess.min(machine.coordination_bytes() + self.coordination_bytes)
    }
}
