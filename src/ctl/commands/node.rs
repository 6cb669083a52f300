//! The commands for this node: `status` and `reload`.

use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

use quorumd_client::messages::StorageView;
use quorumd_client::messages::health::{
    HealthCode, HealthProblem, Platform, Severity, grouped, problems,
};
use quorumd_client::{
    Client, DurationText, MemberRole, MemberView, NodeRole, NodeState, ReadOptions, ServiceView,
    StatusAnswer,
};
use quorumd_supervisor::candidate::pause::Paused;
use quorumd_supervisor::exit::{Failure, SUCCESS, UNAVAILABLE};
use quorumd_support::terminal::{escaped, print_note};
use serde::Serialize;
use tokio::time::{sleep, timeout};

use super::members::members_table;
use super::services::addresses::{Location, locations, locations_table};
use super::services::list::{OUT_OF_DATE, services_table};
use crate::output::table;
use crate::session::Session;

/// The status of the node, and what runs on the cluster. A list is `None` if the daemon is still
/// starting, or if the caller may not read it.
#[derive(Serialize)]
struct Status {
    #[serde(flatten)]
    node: StatusAnswer,
    addresses: Option<Vec<Location>>,
    paused: Option<Vec<Paused>>,
    services: Option<Vec<ServiceView>>,
    drained: Option<Vec<String>>,
    problems: Vec<HealthProblem>,
}

pub(crate) async fn status(session: &Session) -> Result<u8, Failure> {
    let client = &session.client;
    let node = client.status().await?;
    if client.is_behind_agent() {
        return agent_status(session, node).await;
    }

    let local = ReadOptions::local();
    let (paused, all) = tokio::join!(Paused::all(client), client.services(&local));
    let services_page = all.as_ref().ok().and_then(services_table);
    // Without a leader, the addresses may have left these hosts long ago.
    let addresses =
        all.as_ref().ok().filter(|_| node.leader.is_some()).map(|all| locations(&all.services));
    let addresses_page = addresses.as_deref().and_then(locations_table);
    let has_tables = services_page.is_some() || addresses_page.is_some();
    let warning = (has_tables && is_outdated(&node)).then(|| OUT_OF_DATE.to_owned());
    let mut problems = problems(&node, all.as_ref().map_or(&[], |all| &all.services));
    let platform = Platform::detect();
    problems.iter_mut().for_each(|problem| problem.remedy = platform.adapt(&problem.remedy));
    let page = status_page(&node, &grouped(problems.clone()));
    let parts = [no_majority(&node), warning, services_page, Some(page), addresses_page];
    let mut parts: Vec<String> = parts.into_iter().flatten().collect();
    let (services, drained) = all.ok().map(|all| (all.services, all.drained)).unzip();
    let status = Status { node, addresses, paused: paused.ok(), services, drained, problems };
    parts.extend(status.paused.iter().flatten().map(Paused::line));
    session.output.print(&status, parts.join("\n\n"))?;
    Ok(SUCCESS)
}

/// Returns true if the node has caught up with a cluster that waits for its backup.
pub(crate) fn awaits_restore(status: &StatusAnswer) -> bool {
    status.health.iter().any(|note| HealthCode::of(note) == HealthCode::AwaitsRestore)
}

/// Returns true if what the node knows about services may be out of date.
pub(crate) fn is_outdated(status: &StatusAnswer) -> bool {
    status.leader.is_none() || (!status.ready && !awaits_restore(status))
}

/// Returns whether a member responds. `None`: the node has no link to it, as between learners.
pub(crate) fn responds(status: &StatusAnswer, member: &MemberView) -> Option<bool> {
    if member.incarnation == status.incarnation {
        return Some(true);
    }
    if member.active == Some(false) {
        return Some(false);
    }
    status.links.iter().find(|link| link.name == member.name).map(|link| link.connected)
}

/// Names the voters that do not respond to this node, if that is why it has no leader.
pub(crate) fn no_majority(status: &StatusAnswer) -> Option<String> {
    if status.leader.is_some() || status.state != NodeState::Member {
        return None;
    }

    let voters = Vec::from_iter(status.members.iter().filter(|it| it.role == MemberRole::Voter));
    let silent = voters.iter().filter(|voter| responds(status, voter) != Some(true));
    let silent: Vec<&str> = silent.map(|voter| voter.name.as_str()).collect();
    let responding = voters.len() - silent.len();
    (!silent.is_empty() && 2 * responding <= voters.len()).then(|| {
        format!(
            "no majority: {responding} of {} voters respond to {}; no response from {}",
            voters.len(),
            status.node,
            silent.join(", "),
        )
    })
}

/// Prints what an agent may know, which includes no members and no services.
async fn agent_status(session: &Session, node: StatusAnswer) -> Result<u8, Failure> {
    let (ready, caveat) = if node.ready {
        ("ready".to_owned(), "")
    } else {
        let error = session.client.ready().await.err();
        let reason = error.map(|it| format!(": {}", escaped(it.to_string().as_bytes())));
        (format!("not ready{}", reason.unwrap_or_default()), ", which may be out of date")
    };
    let rows = [
        ("node", format!("{}, agent, {ready}", node.node)),
        ("cluster", format!("{} ({})", node.cluster, node.cluster_id)),
        ("version", format!("{} on its member", node.version)),
        ("store", format!("revision {}{caveat}", node.revision)),
    ];
    let page = table(&rows.map(|(name, text)| vec![format!("{name}:"), text]));

    let problems = problems(&node, &[]);
    let status =
        Status { node, addresses: None, paused: None, services: None, drained: None, problems };
    session.output.print(&status, page)?;
    Ok(SUCCESS)
}

/// Waits until the daemon runs, knows a leader and has caught up.
pub(crate) async fn until_ready(client: &Client, limit: Duration) -> Result<(), Failure> {
    const EXPLAIN_AFTER: Duration = Duration::from_secs(10);

    let begun = Instant::now();
    // Scripts may take any output for an error.
    let mut owes_reason = std::io::stderr().is_terminal();
    loop {
        // A daemon that hangs must delay neither the explanation nor the end of the wait.
        let due = if owes_reason { limit.min(EXPLAIN_AFTER) } else { limit };
        let left = due.saturating_sub(begun.elapsed()).max(Duration::from_secs(1));
        let reason = match timeout(left, client.ready()).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "the daemon does not answer".to_owned(),
        };
        if begun.elapsed() >= limit {
            let message = format!("not ready after {}: {reason}", DurationText(limit));
            return Err(Failure::new(UNAVAILABLE, message));
        }
        if owes_reason && begun.elapsed() >= EXPLAIN_AFTER {
            owes_reason = false;
            print_note(&format!("still waiting, for up to {}: {reason}", DurationText(limit)));
        }
        sleep(Duration::from_millis(100)).await;
    }
}

pub(crate) async fn reload(session: &Session) -> Result<u8, Failure> {
    let response = session.client.reload().await?;
    for warning in &response.warnings {
        print_note(&format!("{warning} (warning)"));
    }
    let text = match response.changed.as_slice() {
        // The daemon usually notices a changed file before a person has typed this command.
        [] if std::io::stdout().is_terminal() => {
            "the daemon already uses the current files".to_owned()
        }
        [] => "nothing has changed".to_owned(),
        changed => format!("changed: {}", changed.join(", ")),
    };
    session.output.print(&response, text)?;
    Ok(SUCCESS)
}

pub(crate) fn role_name(role: NodeRole) -> &'static str {
    match role {
        NodeRole::Candidate => "candidate",
        NodeRole::Follower => "follower",
        NodeRole::Leader => "leader",
        NodeRole::Learner => "learner",
        NodeRole::None => "no member",
        NodeRole::PreCandidate => "pre-candidate",
        NodeRole::Unknown => "unknown",
    }
}

/// Formats a number of bytes in the largest unit that fits, with one decimal: `1.5 MiB`.
pub(crate) fn size(bytes: u64) -> String {
    let mut unit = 1_u64;
    let mut name = "B";
    for larger in ["KiB", "MiB", "GiB", "TiB"] {
        if bytes / unit < 1_024 {
            break;
        }
        unit *= 1_024;
        name = larger;
    }
    let tenths = (bytes % unit) * 10 / unit;
    if unit == 1 { format!("{bytes} B") } else { format!("{}.{tenths} {name}", bytes / unit) }
}

pub(crate) fn free_space(storage: &StorageView) -> String {
    match storage.free_bytes {
        StorageView::UNMEASURED.. => "unknown".to_owned(),
        bytes => size(bytes),
    }
}

fn status_page(status: &StatusAnswer, problems: &[HealthProblem]) -> String {
    let leader = status.leader.as_deref().unwrap_or("none known");
    let ready = match status.state {
        NodeState::Removed => "removed from the cluster",
        NodeState::WaitingToBeAdded => "waiting to be added",
        _ if status.ready => "ready",
        _ => "not ready",
    };
    let uptime = DurationText(Duration::from_secs(status.uptime_ms / 1_000));
    let version = match status.state {
        NodeState::Starting | NodeState::WaitingToBeAdded => status.version.clone(),
        _ => format!("{}, up {uptime}", status.version),
    };
    let storage = &status.storage;
    let rows = [
        ("node", format!("{}, {}, {ready}", status.node, role_name(status.role))),
        ("cluster", format!("{} ({})", status.cluster, status.cluster_id)),
        ("version", version),
        ("leader", format!("{leader}, term {}", status.term)),
        ("log", format!("applied {} of {} committed", status.applied_index, status.commit_index)),
        (
            "store",
            format!(
                "revision {} (readable from {}), {} leases, {} live, {} history",
                status.revision,
                status.compact_revision,
                status.leases,
                size(storage.live_bytes),
                size(storage.history_bytes),
            ),
        ),
        (
            "disk",
            format!(
                "{}: log {}, state {}, free {}, last write {} ms",
                storage.data_dir,
                size(storage.raft_bytes),
                size(storage.state_bytes),
                free_space(storage),
                storage.last_write_ms,
            ),
        ),
    ];

    // A daemon that is still starting knows nothing about its disk.
    let rows = rows.into_iter().filter(|(name, _)| *name != "disk" || !storage.data_dir.is_empty());
    let rows: Vec<_> = rows.map(|(name, text)| vec![format!("{name}:"), text]).collect();
    let mut page = table(&rows);

    page.push_str("\n\n");
    page.push_str(&members_table(&status.members));
    for link in status.links.iter().filter(|link| !link.connected) {
        let why = link.last_error.as_deref().unwrap_or("no connection yet");
        page.push_str(&format!("\nnot connected to {}: {why}", link.name));
    }

    // A transfer to a member that was replaced lasts until it times out.
    let is_member = |name: &str| status.members.iter().any(|member| member.name == name);
    for it in status.snapshots.iter().filter(|it| !it.outgoing || is_member(&it.member)) {
        let way = if it.outgoing { "to" } else { "from" };
        let member = &it.member;
        page.push_str(&format!("\nsnapshot {way} {member}: {}", it.phase));
        if it.rows > 0 {
            page.push_str(&format!(", {} of {} rows", it.rows_done, it.rows));
        }
    }

    page + "\n\n" + &health_lines(status, problems)
}

pub(crate) fn health_lines(status: &StatusAnswer, problems: &[HealthProblem]) -> String {
    let (notices, faults): (Vec<_>, Vec<_>) =
        problems.iter().partition(|problem| problem.severity == Severity::Notice);

    let mut lines = vec![if faults.is_empty() { "health: ok" } else { "health:" }.to_owned()];
    for problem in faults {
        lines.push(format!("  {}: {}", problem.code.kind().name, problem.detail));
        lines.extend(problem.symptoms.iter().map(|it| format!("    {}: {}", it.code, it.detail)));
    }

    let others = status.notes.iter().filter(|note| HealthCode::of(note) == HealthCode::Unknown);
    let notes = notices.iter().map(|it| &it.detail).chain(others.map(|it| &it.detail));
    lines.extend(notes.map(|detail| format!("note: {detail}")));
    lines.iter().map(|line| escaped(line.as_bytes())).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_one_decimal() {
        for (bytes, text) in
            [(0, "0 B"), (1_023, "1023 B"), (1_536, "1.5 KiB"), (5 << 20, "5.0 MiB")]
        {
            assert_eq!(size(bytes), text);
        }
    }

    #[test]
    fn status_page_shows_role_leader_members_and_health() {
        let json = r#"{"node":"n1","incarnation":"1","cluster":"c","cluster_id":"2",
            "version":"0.1.0","role":"follower","leader":null,"term":3,"commit_index":9,
            "applied_index":8,"revision":7,"compact_revision":1,"epoch":1,"ready":false,
            "uptime_ms":61000,
            "leases":0,"digest":"0","pending":0,
            "members":[{"name":"n1","incarnation":"1","role":"voter","address":"h:1"}],
            "links":[{"name":"n2","connected":false,"last_error":"refused"}],
            "snapshots":[{"member":"n3","outgoing":false,"phase":"transferring","index":5,
                "rows":90,"rows_done":30},
                {"member":"f00","outgoing":true,"phase":"waiting","index":0,
                "rows":0,"rows_done":0}],
            "health":[{"code":"no_leader","detail":"no leader for 5 s"}]}"#;
        let status = serde_json::from_str(json).unwrap();
        let page = status_page(&status, &problems(&status, &[]));
        assert!(!page.contains("free 0 B"), "a daemon that starts has not looked at its disk");
        assert!(!page.contains("f00"), "it is no member");
        for wanted in [
            "node:     n1, follower, not ready",
            "leader:   none known, term 3",
            "log:      applied 8 of 9 committed",
            "NAME  ROLE   ADDRESS  INCARNATION       LEADER\n\
             n1    voter  h:1      0000000000000001",
            "not connected to n2: refused",
            "snapshot from n3: transferring, 30 of 90 rows",
            "health:\n  no_leader: no leader for 5 s",
        ] {
            assert!(page.contains(wanted), "{wanted:?} is missing in:\n{page}");
        }
    }
}
