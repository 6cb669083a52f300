//! Keeps the reports of one user or kind from crowding out or overwriting those of another.
//!
//! A report belongs to the user who wrote it last, whom the store remembers as its author.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorumd_base::{SERVICE_REPORT_PREFIX, limits};
use quorumd_client::messages::{ServiceId, ServiceKind, ServiceReport};
use quorumd_engine::state::{Cause, Record, Selection, StateMachine};

use super::facts::report_key;
use crate::host::{Consumer, Usage};
use crate::node::Node;

/// The reports that share a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Group {
    /// The elections of `/v1/lead`.
    Applications,
    Supervised(ServiceKind),
}

impl Group {
    pub(super) fn of(kind: ServiceKind, report: &ServiceReport) -> Self {
        match kind {
            ServiceKind::Election if report.is_of_application() => Self::Applications,
            kind => Self::Supervised(kind),
        }
    }
}

/// The number of this host's reports, by group and owner.
pub(super) struct Counts(BTreeMap<(Group, Option<u32>), usize>);

impl Counts {
    pub(super) fn of(node: &Node) -> Self {
        let prefix = format!("{SERVICE_REPORT_PREFIX}{}/", node.status().name);
        let selection = Selection::Prefix(prefix.clone().into());

        // The reports are parsed without the lock of the view, which would delay writes.
        let view = node.view();
        let records = view.machine.records(&selection, None, view.machine.revision());
        let with_owner = |record: Record| (owner(&view.machine, &record.key), record);
        let records: Vec<_> = records.into_iter().flatten().map(with_owner).collect();
        drop(view);

        let mut counts = BTreeMap::new();
        for (owner, record) in records {
            if let Some(group) = stored_group(&record.key[prefix.len()..], &record.value) {
                *counts.entry((group, owner)).or_default() += 1;
            }
        }
        Self(counts)
    }

    /// Returns why this user may not add a report.
    pub(super) fn obstacle(&self, group: Group, uid: u32) -> Option<String> {
        let own = self.0.get(&(group, Some(uid))).copied().unwrap_or_default();
        let in_group = self.0.iter().filter(|((other, _), _)| *other == group);
        let total: usize = in_group.map(|(_, count)| count).sum();

        // The total bounds a program that keeps changing its user, which must not lock out root.
        let amount = if own >= limits::SERVICES_OF_HOST_MAX {
            format!("user {uid} has {own}")
        } else if total >= limits::REPORTS_OF_KIND_MAX && uid != 0 {
            format!("all users together have {total}")
        } else {
            return None;
        };
        let what = match group {
            Group::Applications => "elections of /v1/lead".to_owned(),
            Group::Supervised(kind) => format!("reports of the kind `{kind}`"),
        };
        Some(format!(
            "{amount} {what} on this host, which is the limit: remove unused ones with DELETE or \
             `quorumctl services remove`"
        ))
    }
}

/// Returns how close the user with the most reports of one kind is to the limit.
pub(crate) fn usage(node: &Node) -> Usage {
    let counts = Counts::of(node).0.into_iter();
    let consumers = counts.filter_map(|((_, uid), count)| {
        Some(Consumer { uid: uid?, process: None, used: count as u64 })
    });
    let largest = consumers.max_by_key(|consumer| consumer.used);
    Usage {
        limit: "reports",
        scope: None,
        used: largest.map_or(0, |consumer| consumer.used),
        max: limits::SERVICES_OF_HOST_MAX as u64,
        largest,
    }
}

/// Returns the entry under which this user reports on `id`.
///
/// A file set has no lock, so two users who choose the same name do not mean the same work. The
/// second one is listed as `NAME@UID`, until that report is withdrawn.
pub(super) fn entry_of_user(node: &Node, id: ServiceId, uid: u32) -> ServiceId {
    if id.kind != ServiceKind::Files {
        return id;
    }

    let status = node.status();
    let owner_of = |id: &ServiceId| owner(&node.view().machine, &report_key(&status.name, id));
    let qualified = ServiceId { kind: id.kind, name: format!("{}@{uid}", id.name) };
    let is_taken = owner_of(&id).is_some_and(|owner| owner != uid);
    if is_taken || owner_of(&qualified) == Some(uid) { qualified } else { id }
}

/// A report has no owner if it comes from a backup, or from a daemon that recorded none.
fn owner(machine: &StateMachine, key: &Bytes) -> Option<u32> {
    let last = machine.key_log(key, machine.revision()).next()?;
    last.author.filter(|author| last.record.is_some() && author.cause == Cause::Request)?.uid
}

fn stored_group(id: &[u8], value: &[u8]) -> Option<Group> {
    let kind = ServiceId::parse(str::from_utf8(id).ok()?)?.kind;
    if kind != ServiceKind::Election {
        return Some(Group::Supervised(kind));
    }
    let report: ServiceReport = serde_json::from_slice(value).ok()?;
    Some(Group::of(kind, &report))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_users_together_are_bounded_and_leave_room_for_root() {
        let jobs = Group::Supervised(ServiceKind::Job);
        let users = (1..).take(limits::REPORTS_OF_KIND_MAX);
        let counts = Counts(users.map(|uid| ((jobs, Some(uid)), 1)).collect());

        assert!(counts.obstacle(jobs, 1).is_some());
        assert_eq!(counts.obstacle(jobs, 0), None);
        assert_eq!(counts.obstacle(Group::Applications, 1), None);
    }
}
