//! Finds the hosts that hold the elections of service files.

use quorumd_base::LeaseId;
use quorumd_client::messages::{ServiceId, ServiceReport};
use quorumd_engine::state::{QueueEntry, QueueKind, QueueName, StateMachine};

use super::facts::report_of;
use super::rule_records;
use super::verdict::unfenced_failed_stop;
use crate::node::NodeStatus;

const ELECTION_PREFIX: &str = "service/";

/// The holder of a service's election.
pub(super) struct Leader {
    pub(super) id: ServiceId,
    pub(super) entry: QueueEntry,
    pub(super) node: Option<String>,
}

impl Leader {
    pub(super) fn report(&self, machine: &StateMachine) -> Option<ServiceReport> {
        report_of(machine, self.node.as_deref()?, &self.id)
    }
}

/// Returns the leaders of all services.
pub(super) fn all(machine: &StateMachine, status: &NodeStatus) -> impl Iterator<Item = Leader> {
    let leader = |election: QueueName| {
        let id = ServiceId::parse(str::from_utf8(&election.name).ok()?)?;
        let entry = machine.listed_holders(&election).next()?;

        // Agents run no service files, and must not be able to block an address.
        if rule_records::agent_of(machine, &entry).is_some() {
            return None;
        }
        let node = status.recorded_name(machine, machine.lease(entry.lease)?.node);
        Some(Leader { id, entry, node })
    };

    let first = QueueName { kind: QueueKind::Election, name: ELECTION_PREFIX.into() };
    let elections = machine.queues_from(first);
    elections.take_while(|it| it.name.starts_with(ELECTION_PREFIX.as_bytes())).filter_map(leader)
}

/// Describes a service that would keep running after the end of its lease, if it has this one.
pub(in crate::api) fn failed_stop(
    machine: &StateMachine,
    status: &NodeStatus,
    lease: LeaseId,
) -> Option<String> {
    let leader = all(machine, status).find(|leader| leader.entry.lease == lease)?;
    let report = leader.report(machine)?;
    let obstacle = unfenced_failed_stop(&report)?;
    Some(format!("{} cannot stop on {}: {obstacle}", leader.id.name, leader.node?))
}
