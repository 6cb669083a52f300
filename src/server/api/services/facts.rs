//! Reads what the store knows about each service: its reports, its queue, its pause and its move.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use bytes::Bytes;
use quorumd_base::{
    AgentName, DRAINED_KEY, MOVE_PREFIX, Maintenance, PAUSE_PREFIX, SERVICE_REPORT_PREFIX, Span,
    Stage, Token,
};
use quorumd_client::messages::{
    CandidateState, CauseCode, Drained, Move, PastHolder, ServiceId, ServiceKind, ServiceReport,
    Unreachable,
};
use quorumd_engine::replica::{DeadlineState, View};
use quorumd_engine::state::{
    Lease, QueueEntry, QueueKind, QueueName, Record, Selection, StateMachine,
};
use quorumd_support::os::millis_since_1970;
use serde::de::DeserializeOwned;

use super::reboots::RebootReport;
use super::{applications, behind, rule_records, standby};
use crate::api::context::marks::mark_of;
use crate::api::context::views::{node_name, past_holders};
use crate::node::handle::agent_names::agent_name;
use crate::node::{Clock, ConcernKind, Node, NodeStatus};

/// What is known about the hosts, whatever they run.
#[derive(Debug, Default)]
pub(super) struct Hosts {
    pub(super) now_ms: u64,
    /// True if this node receives no changes.
    pub(super) is_outdated: bool,
    pub(super) members: BTreeSet<String>,
    pub(super) drained: Drained,
    pub(super) rebooting: BTreeSet<String>,
    /// The hosts that have stopped applying changes, and why.
    pub(super) behind: BTreeMap<String, String>,
    /// The hosts that do not respond to the leader.
    pub(super) silent: BTreeSet<String>,
}

/// What is known about one service.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) id: ServiceId,
    pub(super) reports: Vec<HostReport>,
    /// Each `@RULE` that has a record of it.
    pub(super) rules: Vec<String>,
    /// The hosts that hold its lock or lead its election, and since when.
    pub(super) holders: Vec<(String, Option<u64>)>,
    /// The holders that the cluster cannot reach.
    pub(super) unreachable: Vec<(String, Unreachable)>,
    pub(super) takeovers: Vec<Takeover>,
    /// The token of the first holder.
    pub(super) token: Option<Token>,
    /// True if the holder is the supervisor of a service file, which always reports.
    pub(super) holder_reports: bool,
    pub(super) is_led_by_agent: bool,
    /// The name of this host, if it has no leader and the lease of its holder has run out.
    pub(super) lost_on: Option<String>,
    pub(super) waiters: Vec<String>,
    /// The hosts whose candidates are expected to call again: see `standby.rs`.
    pub(super) expected: Vec<String>,
    pub(super) history: Vec<PastHolder>,
    /// Since when and why it is paused.
    pub(super) pause: Option<String>,
    pub(super) moves_to: Option<String>,
    /// Says since when and why it is unmanaged.
    pub(super) unmanaged: Option<String>,
    pub(super) unmanaged_since_ms: Option<u64>,
    /// True if the operator has ended the maintenance, but a host has not confirmed that.
    pub(super) is_resuming: bool,
}

/// A holder whose lease an operator has taken over.
#[derive(Debug)]
pub(super) struct Takeover {
    pub(super) host: String,
    pub(super) ttl: Span,
    /// The user who requested it, and on which host.
    pub(super) uid: u32,
    pub(super) requested_on: Option<String>,
}

#[derive(Debug)]
pub(super) struct HostReport {
    pub(super) host: String,
    /// Orders the reports of different hosts, whose clocks may differ.
    pub(super) revision: u64,
    pub(super) report: ServiceReport,
}

impl Entry {
    /// Returns the entry of a service whose queue is empty.
    pub(super) fn new(id: ServiceId, reports: Vec<HostReport>) -> Self {
        Self {
            id,
            reports,
            rules: Vec::new(),
            holders: Vec::new(),
            unreachable: Vec::new(),
            takeovers: Vec::new(),
            token: None,
            lost_on: None,
            waiters: Vec::new(),
            expected: Vec::new(),
            history: Vec::new(),
            pause: None,
            moves_to: None,
            holder_reports: false,
            is_led_by_agent: false,
            unmanaged: None,
            unmanaged_since_ms: None,
            is_resuming: false,
        }
    }

    /// Returns true if it has no holder, and no pause or move explains that.
    pub(super) fn lacks_holder(&self) -> bool {
        let is_explained = self.pause.is_some() || self.moves_to.is_some();
        self.holders.is_empty() && !is_explained
    }

    pub(super) fn is_held_by(&self, host: &str) -> bool {
        self.holders.iter().any(|(holder, _)| holder == host)
    }

    pub(super) fn report(&self, host: &str) -> Option<&ServiceReport> {
        self.reports.iter().find(|own| own.host == host).map(|own| &own.report)
    }

    pub(super) fn held_since(&self, host: &str) -> Option<u64> {
        self.holders.iter().find(|(holder, _)| holder == host)?.1
    }

    pub(super) fn is_in_queue(&self, host: &str) -> bool {
        self.is_held_by(host) || self.waiters.iter().any(|waiter| waiter == host)
    }

    pub(super) fn read(
        id: ServiceId,
        reports: Vec<HostReport>,
        view: &View,
        status: &NodeStatus,
    ) -> Self {
        let mut entry = Self::new(id, reports);
        let machine = &view.machine;
        let followed = entry.reports.iter().filter_map(|it| it.report.follows.as_deref());
        // A service file is paused by its name, and followed by that of its election.
        let followed = followed.flat_map(|it| [it, it.trim_start_matches("service/")]);
        let names = entry.id.pause_names().into_iter().chain(followed.map(str::to_owned));
        entry.pause = names.filter_map(|name| pause(machine, &name)).next();
        entry.moves_to = moves_to(machine, &entry.id);

        let Some(name) = queue_of(&entry.id) else { return entry };
        if matches!(entry.id.kind, ServiceKind::Service | ServiceKind::Address) {
            let maintenance = machine.maintenance(&name.name);
            let in_effect = maintenance.filter(|it| it.stage != Stage::Requested);
            entry.is_resuming = in_effect.as_ref().is_some_and(|it| it.stage == Stage::Resuming);
            entry.unmanaged = in_effect.map(|maintenance| maintenance.to_string());
        }
        if entry.unmanaged.is_some() {
            let key = Maintenance::key(&name.name).into();
            let last_step = machine.key_log(&key, machine.revision()).next();
            entry.unmanaged_since_ms = last_step.and_then(|step| Some(step.author?.at.0));
        }
        entry.history = past_holders(view, status, &name);
        entry.history.retain(|past| past.cause_code != Some(CauseCode::NotStarted));
        let Some(queue) = machine.listed_queue(&name) else { return entry };

        // Agents run no service files.
        let agent = |it: &QueueEntry| rule_records::agent_of(machine, it);
        let shows_agents = rule_records::KINDS.contains(&entry.id.kind);
        entry.is_led_by_agent =
            shows_agents && machine.holders(&name).iter().all(|first| agent(first).is_some());
        let host = |it: &QueueEntry| {
            let member = node_name(status, machine.lease(it.lease)?.node);
            let host = member.or_else(|| agent(it).filter(|_| shows_agents))?;
            Some((host, machine.hold(it.token).map(|hold| hold.since.0)))
        };
        entry.holders = queue.holders.iter().filter_map(host).collect();
        entry.token = queue.holders.first().map(|holder| holder.token);

        // A waiter that cannot be reached would not take over.
        let waiters = queue.waiters.iter().filter(|it| mark_of(machine, it.lease).is_none());
        entry.waiters = waiters.filter_map(host).map(|(host, _)| host).collect();

        for holder in &queue.holders {
            let Some(((host, _), lease)) = host(holder).zip(machine.lease(holder.lease)) else {
                continue;
            };
            entry.unreachable.extend(mark_of(machine, lease.id).map(|mark| (host.clone(), mark)));
            entry.takeovers.extend(lease.taken_over_by.map(|by| {
                let requested_on = status.recorded_name(machine, by.node);
                Takeover { host, ttl: lease.ttl, uid: by.uid, requested_on }
            }));
        }

        let is_lost_here = |holder: &QueueEntry| {
            let deadline = view.deadlines.lease_deadline(holder.lease, Clock.instant());
            deadline.is_some_and(|it| it.state == DeadlineState::Lost)
                && machine.lease(holder.lease).is_some_and(|it| it.node == status.replica.node)
        };
        if status.replica.leader.is_none() && queue.holders.iter().any(is_lost_here) {
            entry.lost_on = Some(status.name.clone());
        }

        // Any program may campaign in the election of a service file.
        if let Some(lease) = queue.holders.first().and_then(|leader| machine.lease(leader.lease)) {
            entry.holder_reports = entry.id.is_supervisor(&lease.info);
            entry.describe_application(lease, machine, status);
        }
        entry
    }

    /// Adds the hosts that will call again. A move waits for the next call of its target.
    fn expecting(mut self, expected: Vec<String>) -> Self {
        let target =
            self.moves_to.as_ref().filter(|to| self.holders.is_empty() && expected.contains(to));
        if let Some(own) = self.reports.iter_mut().find(|own| Some(&own.host) == target)
            && self.id.kind == ServiceKind::Election
        {
            own.report.state = CandidateState::Starting;
            own.report.since_ms = millis_since_1970(SystemTime::now());
        }
        Self { expected, ..self }
    }

    /// Completes the report of the leader's host, if an application leads with this lease.
    fn describe_application(&mut self, lease: &Lease, machine: &StateMachine, status: &NodeStatus) {
        let is_candidate = lease.candidate().is_some();
        if let Some(host) = node_name(status, lease.node) {
            let Some(own) = self.reports.iter_mut().find(|own| own.host == host) else { return };
            if is_candidate || own.report.is_of_application() {
                let obstacle = applications::obstacle(machine, &host, &self.id);
                applications::describe_leader(&mut own.report, lease, obstacle.as_deref(), machine);
            }
        } else if let Some(host) = agent_name(machine, lease.node) {
            if is_candidate && self.is_led_by_agent {
                let obstacle = applications::obstacle(machine, &host, &self.id);
                let mut report = applications::standby_report();
                applications::describe_leader(&mut report, lease, obstacle.as_deref(), machine);
                self.reports.push(HostReport { host, revision: 0, report });
            }
        } else if is_candidate {
            // The step outlasts the membership, and the standbys must wait for it.
            let host = "a removed member".to_owned();
            let mut report = applications::standby_report();
            applications::describe_leader(&mut report, lease, Some(&host), machine);
            self.holders.push((host.clone(), None));
            self.reports.push(HostReport { host, revision: 0, report });
        }
    }
}

/// Returns the members that the leader finds silent, also on a host that only has its report.
fn silent_hosts(node: &Node, status: &NodeStatus) -> BTreeSet<String> {
    let mut reports = node.received_concerns(status.replica.term);
    let relayed = status.replica.leader.and_then(|leader| reports.remove(&leader));
    let relayed = relayed.into_iter().flatten().filter(|it| it.kind == ConcernKind::Silent);
    let observed = status.silences().map(|(member, _)| member.name.clone());
    observed.chain(relayed.map(|it| it.member)).collect()
}

/// Returns all services on which a member reports, ordered by kind and name.
pub(super) fn collect(node: &Node) -> (Hosts, Vec<Entry>) {
    let rebooting = RebootReport::of(node).rebooting().map(str::to_owned).collect();
    let status = node.status();
    // The reports are parsed without the lock of the view, which would delay writes.
    let records = records(&node.view().machine, SERVICE_REPORT_PREFIX.into());
    let mut reports: BTreeMap<ServiceId, Vec<HostReport>> = BTreeMap::new();
    for (id, report) in records.iter().filter_map(parse) {
        reports.entry(id).or_default().push(report);
    }
    let drained = drained(&node.view().machine);
    let hosts = Hosts {
        now_ms: millis_since_1970(SystemTime::now()),
        is_outdated: status.replica.why_outdated().is_some(),
        members: status.replica.members.iter().map(|member| member.name.clone()).collect(),
        drained,
        rebooting,
        behind: behind::hosts(&records),
        silent: silent_hosts(node, &status),
    };

    let mut marked: BTreeMap<ServiceId, Vec<String>> = BTreeMap::new();
    for (id, host) in records.iter().filter_map(|record| standby::parse(&record.key)) {
        marked.entry(id).or_default().push(host.to_owned());
    }
    let entry = |(id, reports)| {
        let expected = standby::election_of(&id).and_then(|it| marked.get(&it).cloned());
        Entry::read(id, reports, &node.view(), &status).expecting(expected.unwrap_or_default())
    };
    (hosts, reports.into_iter().map(entry).collect())
}

pub(super) fn queue_of(id: &ServiceId) -> Option<QueueName> {
    let kind = if id.kind.has_lock() { QueueKind::Lock } else { QueueKind::Election };
    Some(QueueName { kind, name: id.queue_name()?.into() })
}

pub(super) fn report_key(host: &str, id: &ServiceId) -> Bytes {
    format!("{SERVICE_REPORT_PREFIX}{host}/{id}").into()
}

pub(super) fn report_of(
    machine: &StateMachine,
    host: &str,
    id: &ServiceId,
) -> Option<ServiceReport> {
    serde_json::from_slice(&machine.get(&report_key(host, id), None).ok()??.value).ok()
}

/// Returns whether the file of another member has work, or `None` if none of them reports a file.
pub(super) fn others_have_work(node: &Node, id: &ServiceId) -> Option<bool> {
    let status = node.status();
    let others = status.replica.members.iter().filter(|member| member.name != status.name);
    let files = others.filter_map(|member| report_of(&node.view().machine, &member.name, id)?.file);
    files.map(|file| file.has_work).max()
}

/// Returns since when and why a name is paused.
pub(super) fn pause(machine: &StateMachine, name: &str) -> Option<String> {
    let note = value(machine, &format!("{PAUSE_PREFIX}{name}"))?;
    Some(String::from_utf8_lossy(&note).into_owned())
}

/// Returns the paused names that no entry has. A job reports only when it runs, and a backup has no
/// reports, so nothing else would show why that job does not run.
pub(super) fn unlisted_pauses(node: &Node, entries: &[Entry]) -> Vec<String> {
    let listed = BTreeSet::from_iter(entries.iter().flat_map(|entry| entry.id.pause_names()));
    let pauses = records(&node.view().machine, PAUSE_PREFIX.into());
    let name = |it: &Record| String::from_utf8_lossy(&it.key[PAUSE_PREFIX.len()..]).into_owned();
    pauses.iter().map(name).filter(|name| !listed.contains(name)).collect()
}

pub(super) fn moves_to(machine: &StateMachine, id: &ServiceId) -> Option<String> {
    let moving: Move = json(machine, &format!("{MOVE_PREFIX}{}", id.queue_name()?))?;
    (moving.kind == id.kind).then_some(moving.to)
}

pub(super) fn drained(machine: &StateMachine) -> Drained {
    json(machine, DRAINED_KEY).unwrap_or_default()
}

fn parse(record: &Record) -> Option<(ServiceId, HostReport)> {
    let key = str::from_utf8(&record.key).ok()?.strip_prefix(SERVICE_REPORT_PREFIX)?;
    let (host, id) =
        key.split_once('/').filter(|(host, _)| AgentName::parse_rule(host).is_none())?;
    let revision = record.mod_revision.get();
    let report = serde_json::from_slice(&record.value).ok()?;
    Some((ServiceId::parse(id)?, HostReport { host: host.to_owned(), revision, report }))
}

fn value(machine: &StateMachine, key: &str) -> Option<Bytes> {
    Some(machine.get(key.as_bytes(), None).ok()??.value.clone())
}

fn json<T: DeserializeOwned>(machine: &StateMachine, key: &str) -> Option<T> {
    serde_json::from_slice(&value(machine, key)?).ok()
}

pub(super) fn records(machine: &StateMachine, prefix: Bytes) -> Vec<Record> {
    let selection = Selection::Prefix(prefix);
    machine.records(&selection, None, machine.revision()).into_iter().flatten().collect()
}
