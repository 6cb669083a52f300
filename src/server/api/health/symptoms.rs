//! Collects what is wrong on this host, for the `health` of its status.

use std::collections::BTreeSet;
use std::time::SystemTime;

use jiff::Timestamp;
use quorumd_base::Span;
use quorumd_client::messages::HealthNote;
use quorumd_client::messages::health::HealthCode;
use quorumd_engine::replica::{Gate, Role};
use quorumd_engine::state::EpochStart;

use super::agent_report::AgentReport;
use super::headroom::{self, Reading};
use super::status::{hangs_without_leader, links};
use super::{identity, rivals, supervisors};
use crate::api::context::services::Services;
use crate::api::context::views::node_name;
use crate::api::etcd::alarm_note;
use crate::api::members::change_waits;
use crate::api::rights::gate;
use crate::api::services::reboots::RebootReport;
use crate::node::{Clock, ExpiryKind, Node, NodeStatus, PeerStatus};

/// A jump can put the numbers ten seconds ahead of the clock, which is over before anybody acts.
const NUMBERS_LEAD_MAX: Span = Span::from_secs(30);

/// What the status and the metrics both show, and what is costly to find out.
pub(in crate::api) struct Observations {
    files: Vec<HealthNote>,
    pub agents: AgentReport,
    pub limits: Vec<Reading>,
    pub reboots: RebootReport,
}

impl Observations {
    /// Does not wait for a disk that hangs.
    pub async fn of(services: &Services) -> Self {
        let for_reader = services.clone();
        let files = services.enrolment.file_notes.refresh(move || of_files(&for_reader)).await;
        let reboots = RebootReport::of(services.host.node());
        Self {
            files,
            agents: AgentReport::of(services),
            limits: headroom::readings(services),
            reboots,
        }
    }
}

fn of_files(Services { host, enrolment, .. }: &Services) -> Vec<HealthNote> {
    let status = host.node().current_status();
    let stopped = supervisors::stopped(status.uptime).filter(|_| status.replica.removed.is_none());
    enrolment.health().into_iter().map(|(code, detail)| code.note(detail)).chain(stopped).collect()
}

pub(in crate::api) fn of_host(
    services: &Services,
    status: &NodeStatus,
    observations: &Observations,
) -> Vec<HealthNote> {
    let Services { host, enrolment, reload_refused, .. } = services;
    let mut notes = identity::notes(host.node(), status);
    notes.extend(rivals::notes(host.node(), status));
    notes.extend(of_node(host.node(), status));
    notes.extend_from_slice(&observations.files);
    notes.extend(alarm_note(host.node()));
    notes.extend(numbers_ahead(host.node(), status));
    if status.replica.removed.is_none() {
        notes.extend(headroom::health(&observations.limits, &host.access()));
        notes.extend(enrolment.missing_voters(status).map(|it| HealthCode::VoterMissing.note(it)));
    }

    let rules = host.access();
    let unknown = rules.list().filter_map(|rule| rule.unknown.as_ref());
    notes.extend(unknown.map(|detail| HealthCode::AccessUnknown.note(detail)));

    if let Gate::Blocked(reason) = &status.gate {
        notes.push(HealthCode::SplitCluster.note(reason.to_string()));
    }
    notes.extend(gate::surely_awaits_restore(host.node()).then(awaits_restore));
    if let Some(reasons) = &*reload_refused.borrow() {
        let reasons = reasons.replace('\n', "; ");
        let detail = format!("configuration not reloaded, still using the previous one: {reasons}");
        notes.push(HealthCode::ReloadFailed.note(detail));
        if let settings @ [_, ..] = &host.awaiting_restart()[..] {
            let detail = format!("the change of `{}` needs a restart", settings.join("`, `"));
            notes.push(HealthCode::RestartNeeded.note(detail));
        }
    }
    notes
}

/// A rise goes only as far as the voters' clocks, so it does nothing for numbers beyond them.
fn numbers_ahead(node: &Node, status: &NodeStatus) -> Option<HealthNote> {
    let reached = EpochStart::time_at(node.view().machine.revision());
    let lead_ms = reached.since(Clock.now().wall);
    if lead_ms <= NUMBERS_LEAD_MAX.as_millis()
        || !status.replica.membership.is_voter(status.replica.node)
    {
        return None;
    }
    let minutes = lead_ms.div_ceil(60_000);
    let end = Timestamp::from_millisecond(i64::try_from(reached.0).ok()?).ok()?;
    Some(HealthCode::NumbersAhead.note(format!(
        "revisions and tokens are ahead of this voter's clock for another {minutes} min, until it \
         shows {end:.0}: the clock is behind, or the voters once ran with a date in the future"
    )))
}

fn full_disk_consequence(status: &NodeStatus) -> &'static str {
    match status.replica.role {
        Role::Leader => "new data is refused until then",
        _ if status.replica.falls_behind => "this host receives no changes until then",
        _ => "this host should not lead, and stops receiving changes when its log cannot grow",
    }
}

fn awaits_restore() -> HealthNote {
    HealthCode::AwaitsRestore.note(format!(
        "{}; first check that the voters' volumes are mounted: if the old data still exists, do \
         not restore, but stop the daemons and mount the volumes; if there is neither data nor a \
         backup, see \"Without a backup\" in docs/operations/recovery.md",
        gate::AWAITS_RESTORE
    ))
}

/// Says why this node is not ready, unless it is behind, which has a note of its own.
fn why_not_ready(status: &NodeStatus) -> Option<String> {
    if let Gate::OldFormat(format) = status.gate {
        Some(format!(
            "this node serves nothing while its data has the old format {format}: it has to catch \
             up, or more members have to run with an upgraded version"
        ))
    } else if status.replica.leader.is_none() {
        Some("this node is not ready without a leader".to_owned())
    } else if status.replica.disk_hangs {
        Some(format!("a write to the disk of {} hangs", status.storage.data_dir))
    } else if !status.replica.ready && status.replica.why_behind().is_none() {
        Some("this node has not caught up with the leader".to_owned())
    } else if status.replaces_voter() {
        Some("this node does not vote in place of its predecessor yet".to_owned())
    } else {
        None
    }
}

fn of_node(node: &Node, status: &NodeStatus) -> Vec<HealthNote> {
    let mut notes = Vec::new();
    let mut note = |code: HealthCode, detail: String| notes.push(code.note(detail));

    let storage = &status.storage;
    if status.draining {
        note(
            HealthCode::Draining,
            "this daemon is stopping and accepts no new connections".to_owned(),
        );
    }
    if let Some(removal) = status.replica.removed {
        note(HealthCode::Removed, removal.to_string());
        return notes;
    }

    for snapshot in &status.replica.snapshots {
        let Some(refusal) = snapshot.refusal else { continue };
        let member = node_name(status, snapshot.member);
        let member = member.unwrap_or_else(|| snapshot.member.to_string());
        let way = if snapshot.outgoing { "to" } else { "from" };
        note(
            HealthCode::SnapshotRefused,
            format!("a snapshot {way} {member} was refused: {refusal}"),
        );
    }

    if status.replica.leader.is_none() {
        let detail = if matches!(status.gate, Gate::OldFormat(_)) {
            "no leader is known"
        } else {
            "no leader is known: writes and linearizable reads wait, local reads work, and \
             services stop on this host"
        };
        note(HealthCode::NoLeader, detail.to_owned());
    }
    if let Some(reason) = why_not_ready(status) {
        note(HealthCode::NotReady, reason);
    }
    if let Some(reason) = status.replica.behind {
        note(HealthCode::Behind, reason.to_string());
    }
    if let Some(waits) = change_waits(status) {
        note(HealthCode::ChangeWaits, waits);
    }

    if status.replica.disk_full {
        let consequence = full_disk_consequence(status);
        let detail = format!(
            "{} bytes are free on the disk of {}, but {} are required: free some space, because \
             {consequence}",
            storage.free_bytes, storage.data_dir, storage.reserve_bytes
        );
        note(HealthCode::DiskFull, detail);
    } else if storage.free_bytes < storage.reserve_bytes.saturating_mul(2) {
        let detail = format!("only {} bytes are free at {}", storage.free_bytes, storage.data_dir);
        note(HealthCode::DiskLow, detail);
    }
    for member in status.replica.cannot_write.iter().filter_map(|it| node_name(status, *it)) {
        note(HealthCode::VoterCannotWrite, cannot_write(&member));
    }

    for certificate in &status.certificates {
        let code = if certificate.kind == ExpiryKind::Own {
            HealthCode::CertificateExpires
        } else {
            HealthCode::CaExpires
        };
        if certificate.urgency(SystemTime::now()) > 0 {
            note(code, certificate.to_string());
        }
    }

    let peers = unreachable_peers(node, status);
    notes.extend(peers.iter().map(|(member, reason)| unreachable(member, reason)));
    notes
}

pub(super) fn cannot_write(voter: &str) -> String {
    format!("the voter {voter} cannot write, because its disk is full or hangs")
}

pub(super) fn unreachable(member: &str, reason: &str) -> HealthNote {
    let note = HealthCode::PeerUnreachable.note(format!("{member}: {reason}"));
    HealthNote { member: Some(member.to_owned()), ..note }
}

/// Returns the name of each such member, and the reason.
fn unreachable_peers(node: &Node, status: &NodeStatus) -> BTreeSet<(String, String)> {
    let silent: BTreeSet<_> = status.silences().map(|(member, _)| member.node).collect();
    let describe = |link: &PeerStatus| {
        let reason = if link.connected.is_none() {
            link.last_error.map_or("not connected yet".to_owned(), |error| error.to_string())
        } else if hangs_without_leader(status, link)
            || (silent.contains(&link.node) && !status.replica.cannot_write.contains(&link.node))
        {
            "it is connected, but does not respond".to_owned()
        } else {
            return None;
        };
        Some((link.name.clone(), reason))
    };
    links(node, status).filter_map(describe).collect()
}
