//! Decides from the facts about a service which state it has, and whether that is a problem.

use super::facts::{Entry, HostReport, Hosts};
use crate::client::messages::{
    CandidateState, CandidateView, EndReason, ServiceKind, ServiceProblem,
    ServiceProblemCode as Code, ServiceReport, ServiceState, ServiceView,
};

/// A host that has shut down counts as rebooting for this long, and then as absent.
const REBOOT_MS: u64 = 15 * 60_000;
/// A failure counts as recent for this long: several times the longest pause between attempts.
const RECENT_FAILURE_MS: u64 = 5 * 60_000;
/// A service that has recently failed on all hosts must run for this long to count as running.
const STABLE_MS: u64 = 10_000;
/// A start or stop that takes longer than this is an outage. systemd gives a service 90 s.
const STUCK_MS: u64 = 2 * 60_000;
/// An application is down if this many candidates in a row have expired within a minute.
const MISSED_TURNS_MAX: usize = 3;
/// Maximum number of hosts whose reasons one sentence lists.
const REASONS_MAX: usize = 5;

pub(super) fn judge(entry: Entry, hosts: &Hosts) -> ServiceView {
    let mut view = ServiceView {
        kind: entry.id.kind,
        name: entry.id.name.clone(),
        state: ServiceState::Ok,
        hosts: Vec::new(),
        since_ms: None,
        standbys: Vec::new(),
        problem: None,
        note: entry.pause.as_ref().map(|pause| format!("paused {pause}")),
        candidates: entry.reports.iter().map(as_reported).collect(),
        history: Vec::new(),
    };
    match entry.id.kind {
        ServiceKind::Files => judge_files(&mut view, &entry, hosts),
        ServiceKind::Job | ServiceKind::Backup => judge_job(&mut view, &entry, hosts.now_ms),
        _ => judge_service(&mut view, &entry, hosts),
    }
    ServiceView { history: entry.history, ..view }
}

fn as_reported(HostReport { host, report, .. }: &HostReport) -> CandidateView {
    let (detail, failure) = (report.detail.clone(), report.failure.clone());
    CandidateView { host: host.clone(), state: report.state, detail, failure }
}

fn judge_files(view: &mut ServiceView, entry: &Entry, hosts: &Hosts) {
    view.candidates.retain(|it| hosts.members.contains(&it.host));
    view.hosts = view.candidates.iter().map(|it| it.host.clone()).collect();
    view.since_ms = entry.reports.iter().map(|it| it.report.since_ms).max();
    let failed = in_states(view, &[CandidateState::Unfit]);
    if !failed.is_empty() {
        (view.state, view.problem) =
            (ServiceState::Failed, problem(Code::Failed, reasons(&failed)));
    }
}

/// Only the last run of a job counts, on whichever host it was.
fn judge_job(view: &mut ServiceView, entry: &Entry, now_ms: u64) {
    let Some(HostReport { host, report, .. }) = entry.reports.iter().max_by_key(|it| it.revision)
    else {
        return;
    };
    for candidate in view.candidates.iter_mut().filter(|it| !entry.is_held_by(&it.host)) {
        if candidate.state == CandidateState::Running {
            candidate.state = CandidateState::Interrupted;
        }
    }
    (view.hosts, view.since_ms) = (vec![host.clone()], Some(report.since_ms));
    let is_overdue = report.overdue_at_ms.is_some_and(|at| now_ms > at);
    let overdue = |text: String| (ServiceState::Overdue, problem(Code::Overdue, text));
    (view.state, view.problem) = match report.state {
        CandidateState::Running if entry.is_held_by(host) && is_overdue => {
            overdue(format!("its run on {host} has not ended, and the next one is overdue"))
        }
        CandidateState::Running if entry.is_held_by(host) => (ServiceState::Running, None),
        _ if entry.pause.is_some() => (ServiceState::Paused, None),
        CandidateState::Running | CandidateState::Interrupted => {
            let detail = format!("its last run, on {host}, was interrupted");
            (ServiceState::Interrupted, problem(Code::Interrupted, detail))
        }
        CandidateState::Unfit => {
            let detail = format!("its last run, on {host}, has failed: {}", report.detail);
            (ServiceState::Failed, problem(Code::Failed, detail))
        }
        _ if is_overdue => overdue("no host has started it since it was due".to_owned()),
        _ => (ServiceState::Ok, None),
    };
}

fn judge_service(view: &mut ServiceView, entry: &Entry, hosts: &Hosts) {
    view.candidates = candidates(entry, hosts);
    view.hosts = entry.holders.iter().map(|(host, _)| host.clone()).collect();
    let ready = in_states(view, &[CandidateState::Standby, CandidateState::Following]);
    view.standbys = ready.iter().map(|it| it.host.clone()).collect();
    let last_end = entry.history.first().map(|past| past.until_ms);
    view.since_ms = entry.holders.first().map_or(last_end, |&(_, since)| since);
    let has = |state| view.candidates.iter().any(|it| it.state == state);
    // A holder that was moved or stopped has shown that the earlier failures are over.
    let has_worked = entry.history.first().is_some_and(|past| past.end == EndReason::Released);
    let is_failing = !has_worked && fails_everywhere(view, hosts.now_ms);
    view.state = if has(CandidateState::Running) && !is_failing {
        ServiceState::Running
    } else if has(CandidateState::Running) || has(CandidateState::Starting) {
        ServiceState::Starting
    } else if has(CandidateState::Stopping) {
        ServiceState::Stopping
    } else if entry.pause.is_some() {
        ServiceState::Paused
    } else if entry.moves_to.is_some() {
        ServiceState::Starting
    } else {
        ServiceState::Down
    };
    let holders = || entry.reports.iter().filter(|it| entry.is_held_by(&it.host));
    let stuck = holders().find_map(|holder| stuck(holder, hosts.now_ms));
    let stuck = stuck.or_else(|| turns_are_missed(view, entry, hosts.now_ms));
    let all: Vec<&CandidateView> = view.candidates.iter().collect();
    let away = in_states(view, &[CandidateState::Drained, CandidateState::Rebooting]);
    let lost = in_states(view, &[CandidateState::Absent, CandidateState::Unfit]);
    let conflict = holders().find_map(|it| it.report.conflict.clone());
    let found = match (view.state, stuck) {
        (ServiceState::Paused, _) => None,
        (ServiceState::Down, _) => {
            problem(Code::Down, format!("it runs on no host: {}", reasons(&all)))
        }
        (_, Some(text)) => problem(Code::Down, text),
        _ if is_failing => problem(Code::Down, format!("it fails on all hosts: {}", reasons(&all))),
        _ if conflict.is_some() => conflict.and_then(|it| problem(Code::AddressConflict, it)),
        _ if view.standbys.is_empty() && !lost.is_empty() => {
            problem(Code::NoStandby, format!("no other host can take over: {}", reasons(&lost)))
        }
        _ => None,
    };
    let moving = entry.moves_to.as_ref().map(|host| format!("moving to {host}"));
    let missing = [away, lost].concat();
    let missing = (found.is_none() && !missing.is_empty()).then(|| reasons(&missing));
    let stopping = view.leading_application().filter(|it| it.state == CandidateState::Stopping);
    let last_step = stopping.map(|leader| format!("waiting for {}", leader.detail));
    let cause = view.note.take().or(moving).or(missing);
    view.note = last_step.into_iter().chain(cause).reduce(|step, cause| format!("{step}; {cause}"));
    view.problem = found;
}

/// Describes the start or stop of a holder, if it has failed or takes too long.
fn stuck(HostReport { host, report, .. }: &HostReport, now_ms: u64) -> Option<String> {
    let is_late = now_ms.saturating_sub(report.since_ms) > STUCK_MS;
    let obstacle = report.detail.strip_prefix(ServiceReport::CANNOT_STOP);
    match (report.state, obstacle) {
        (CandidateState::Stopping, Some(obstacle)) => {
            Some(format!("it cannot stop on {host}: {obstacle}"))
        }
        (CandidateState::Stopping, None) if is_late => {
            Some(format!("it does not stop on {host}, so no other host can start it"))
        }
        (CandidateState::Starting, _) if is_late => {
            Some(format!("its start on {host} has not completed"))
        }
        _ => None,
    }
}

/// Describes an application whose candidates are gone by the time they are first in the queue.
fn turns_are_missed(view: &ServiceView, entry: &Entry, now_ms: u64) -> Option<String> {
    let is_starting = view.leading_application()?.state == CandidateState::Starting;
    let have_expired = entry.history.get(..MISSED_TURNS_MAX)?.iter().all(|past| {
        past.end == EndReason::Expired && now_ms.saturating_sub(past.until_ms) < 60_000
    });

    let text = "its candidates stop calling before their turn: each copy of the application must \
                keep its process or its `id`";
    (is_starting && have_expired).then(|| text.to_owned())
}

/// Returns the holders, then the waiters in their order, then the other members that report.
fn candidates(entry: &Entry, hosts: &Hosts) -> Vec<CandidateView> {
    use CandidateState::*;
    let queued = entry.holders.iter().map(|(host, _)| host).chain(&entry.waiters);
    let reporting =
        entry.reports.iter().map(|it| &it.host).filter(|it| hosts.members.contains(*it));
    let mut all: Vec<CandidateView> = Vec::new();
    for host in queued.chain(reporting) {
        if all.iter().any(|known| known.host == *host) {
            continue;
        }
        let report = entry.reports.iter().find(|it| it.host == *host).map(|it| &it.report);
        let age_ms = report.map_or(0, |it| hosts.now_ms.saturating_sub(it.since_ms));
        let state = match report.map(|it| it.state) {
            Some(state @ (Running | Stopping)) if entry.is_held_by(host) => state,
            // A program on the API, or a supervisor of an older version.
            None if entry.is_held_by(host) => Running,
            _ if entry.is_held_by(host) => Starting,
            _ if hosts.drained.contains(host) => Drained,
            _ if entry.is_in_queue(host) => Standby,
            _ if hosts.rebooting.contains(host) => Rebooting,
            Some(Rebooting) if age_ms < REBOOT_MS => Rebooting,
            Some(state @ (Following | Unfit)) => state,
            Some(Standby) if entry.pause.is_some() || entry.moves_to.is_some() => Standby,
            _ => Absent,
        };
        let current = report.filter(|report| report.state == state || report.is_of_application());
        let detail = current.map(|report| report.detail.clone());
        let failure = report.and_then(|it| it.failure.clone());
        let detail = detail.unwrap_or_default();
        all.push(CandidateView { host: host.clone(), state, detail, failure });
    }
    all
}

/// Returns true if each host that could run the service has tried in vain. One of them may be in
/// the middle of its next attempt, which must not hide the outage.
fn fails_everywhere(view: &ServiceView, now_ms: u64) -> bool {
    use CandidateState::*;
    let has_failed = |host: &&CandidateView| {
        host.failure.as_ref().is_some_and(|it| now_ms.saturating_sub(it.at_ms) < RECENT_FAILURE_MS)
    };
    let is_stable = view.since_ms.is_some_and(|since| now_ms.saturating_sub(since) >= STABLE_MS)
        && !in_states(view, &[Running]).is_empty();
    let able = in_states(view, &[Running, Starting, Stopping, Standby]);
    !is_stable && !view.hosts.is_empty() && able.iter().all(has_failed)
}

fn in_states<'a>(view: &'a ServiceView, states: &[CandidateState]) -> Vec<&'a CandidateView> {
    view.candidates.iter().filter(|it| states.contains(&it.state)).collect()
}

/// Says for each of the hosts why it does not run the service.
fn reasons(hosts: &[&CandidateView]) -> String {
    let reason = |CandidateView { host, state, detail, failure }: &&CandidateView| match state {
        CandidateState::Drained | CandidateState::Rebooting => format!("{host} is {state}"),
        CandidateState::Absent if detail == ServiceReport::APPLICATION => {
            format!("the application on {host} has stopped calling")
        }
        CandidateState::Absent => format!("{host} or its supervisor is down"),
        CandidateState::Following | CandidateState::Unfit => format!("{host}: {detail}"),
        _ => match failure {
            Some(failure) => format!("{host}: {}", failure.detail),
            None => format!("{host}: {state}"),
        },
    };
    let mut all: Vec<String> = hosts.iter().take(REASONS_MAX).map(reason).collect();
    match hosts.len() {
        0 => all.push("its hosts were removed from the cluster".to_owned()),
        count if count > REASONS_MAX => all.push(format!("and {} more", count - REASONS_MAX)),
        _ => {}
    }
    all.join("; ")
}

fn problem(code: Code, detail: String) -> Option<ServiceProblem> {
    Some(ServiceProblem { code, detail })
}
