//! Finds what the store says about a host that is silent, and deletes it when the host is removed.

use quorumd_base::{NodeId, Revision, SERVICE_REPORT_PREFIX, UNMANAGED_PREFIX};
use quorumd_client::messages::{Reboots, ServiceId, ServiceKind};
use quorumd_engine::replica::RequestError;
use serde::de::IgnoredAny;

use crate::enroll::state::records::{NODES, SIGNERS};
use crate::enroll::state::store::{Change, RECORDS_PER_CHANGE, find, under};
use crate::node::Node;

/// Returns true if the host has a reboot slot, or may run a service that is unmanaged. Either needs
/// an operator if the host does not return.
pub(super) fn is_awaited(node: &Node, member: NodeId, name: &str) -> bool {
    let reboots = find::<Reboots>(node, Reboots::KEY);
    if reboots.is_some_and(|it| it.record.rebooting.iter().any(|host| host.node == name)) {
        return true;
    }

    // The election of a service has the name of its entry in the list.
    under(node, UNMANAGED_PREFIX).iter().any(|(service, record)| {
        let holder = record.lease.and_then(|lease| Some(node.view().machine.lease(lease)?.node));
        holder == Some(member) || revision_of(node, &report_key(name, service)).is_some()
    })
}

/// Deletes the records of a former member, unless another member has taken its name. Returns false
/// if some of them are left.
pub(super) async fn delete(node: &Node, name: &str) -> Result<bool, RequestError> {
    let certificates = [NODES, SIGNERS].map(|prefix| format!("{prefix}{name}"));
    let mut obsolete: Vec<_> =
        certificates.into_iter().filter_map(|key| Some((revision_of(node, &key)?, key))).collect();
    let reports = under(node, &report_key(name, ""));
    if is_member(node, name) {
        return Ok(true);
    }

    let mut is_clean = true;
    for (service, report) in reports.into_iter().filter(|(_, report)| report.lease.is_none()) {
        if is_last_word(node, &service, report.mod_revision) {
            is_clean = false;
        } else {
            obsolete.push((report.mod_revision, report_key(name, &service)));
        }
    }

    for records in obsolete.chunks(RECORDS_PER_CHANGE) {
        let delete = |change: Change, (revision, key): &(Revision, String)| {
            change.only_if(key, *revision).delete(key)
        };
        is_clean &= records.iter().fold(Change::default(), delete).submit_to(node).await?;
    }
    Ok(is_clean)
}

/// Returns true if the list of services needs this report: to show that a service has lost its
/// last host, or how the last run of a job has ended.
fn is_last_word(node: &Node, service: &str, revision: Revision) -> bool {
    let kind = match ServiceId::parse(service).map(|id| id.kind) {
        None | Some(ServiceKind::Files) => return false,
        Some(kind) => kind,
    };

    let members = &node.status().replica.members;
    let of_members =
        members.iter().filter_map(|it| revision_of(node, &report_key(&it.name, service)));
    if of_members.max().is_some_and(|newest| kind.fails_over() || newest > revision) {
        return false;
    }

    // Of the hosts that are gone, the one with the newest report speaks for all.
    !under(node, SERVICE_REPORT_PREFIX).iter().any(|(key, other)| {
        key.split_once('/').is_some_and(|(_, id)| id == service) && other.mod_revision > revision
    })
}

pub(super) fn is_member(node: &Node, name: &str) -> bool {
    node.status().replica.members.iter().any(|member| member.name == name)
}

fn report_key(host: &str, service: &str) -> String {
    format!("{SERVICE_REPORT_PREFIX}{host}/{service}")
}

fn revision_of(node: &Node, key: &str) -> Option<Revision> {
    find::<IgnoredAny>(node, key).map(|found| found.revision)
}
