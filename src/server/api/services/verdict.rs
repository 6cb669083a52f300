//! Decides from the facts about a service which state it has, and whether that is a problem.

use std::collections::BTreeSet;

use quorumd_base::{AgentName, age_ms};
use quorumd_client::messages::{
    CandidateState, CandidateView, EndReason, FileReport, ServiceFailure, ServiceKind,
    ServiceProblem, ServiceProblemCode as Code, ServiceReport, ServiceState, ServiceView,
    Situation,
};

use super::agreement::Files;
use super::facts::{Entry, HostReport, Hosts};
use super::holders;
use super::rule_records::is_behind;

/// A host that has shut down counts as rebooting for this long, and then as absent.
const REBOOT_MS: u64 = 15 * 60_000;
/// A failure counts as recent for this long: several times the longest pause between attempts.
const RECENT_FAILURE_MS: u64 = 5 * 60_000;
/// A service that has recently failed on all hosts must run for this long to count as running.
const STABLE_MS: u64 = 10_000;
/// A start or stop that takes longer than this is an outage. systemd gives a service 90 s.
const STUCK_MS: u64 = 2 * 60_000;
/// A holder that has not reported its start after this time hangs, or cannot report.
const SILENT_MS: u64 = 10_000;
/// A service that is unmanaged for longer than this was probably forgotten.
const FORGOTTEN_MS: u64 = 24 * 3_600_000;
/// An application is down if this many candidates in a row have expired within a minute.
const MISSED_TURNS_MAX: usize = 3;
/// A command behind agents is down if it has failed this many times in a row.
const FAILED_TURNS_MAX: usize = 3;
/// Maximum number of hosts whose reasons one sentence lists.
const REASONS_MAX: usize = 5;

/// Returns a service as the list of services shows it.
pub(super) fn judge(entry: Entry, hosts: &Hosts) -> ServiceView {
    let mut view = ServiceView {
        kind: entry.id.kind,
        name: entry.id.name.clone(),
        state: ServiceState::Ok,
        unmanaged: false,
        hosts: Vec::new(),
        since_ms: None,
        standbys: Vec::new(),
        problem: None,
        note: entry.pause.as_ref().map(|pause| format!("paused {pause}")),
        candidates: entry.reports.iter().map(as_reported).collect(),
        history: Vec::new(),
        address: Files::of(&entry, hosts).address(),
    };

    match entry.id.kind {
        ServiceKind::Files => judge_files(&mut view, &entry, hosts),
        ServiceKind::Job | ServiceKind::Backup => judge_job(&mut view, &entry, hosts.now_ms),
        _ if entry.unmanaged.is_some() => describe_unmanaged(&mut view, &entry, hosts),
        _ => judge_service(&mut view, &entry, hosts),
    }
    if entry.unmanaged.is_none() && !hosts.is_outdated {
        holders::describe(&mut view, &entry);
    }
    if hosts.is_outdated {
        describe_unknown(&mut view);
        // An unmanaged service keeps running without a lease.
        if let (Some(host), None) = (&entry.lost_on, &entry.unmanaged) {
            describe_stopped(&mut view, host);
        }
    }
    ServiceView { history: entry.history, ..view }
}

/// The leases in an outdated store may have ended long ago.
fn describe_unknown(view: &mut ServiceView) {
    let last = if view.is_unmanaged() { "unmanaged".to_owned() } else { view.state.to_string() };
    view.note = Some(format!("this host receives no changes; the last known state is `{last}`"));
    view.state = ServiceState::Unknown;
    view.unmanaged = false;
    view.since_ms = None;
    view.problem = None;
    view.standbys.clear();
    view.candidates.iter_mut().for_each(|candidate| candidate.state = CandidateState::Unknown);
}

/// An outdated host still knows the deadlines of its own leases.
fn describe_stopped(view: &mut ServiceView, host: &str) {
    let detail = format!("it had to stop on {host}, which cannot renew its lease without a leader");
    view.hosts.retain(|holder| holder != host);
    if let Some(own) = view.candidates.iter_mut().find(|candidate| candidate.host == host) {
        own.state = CandidateState::Unfit;
        own.detail.clone_from(&detail);
        own.situation = None;
    }
    view.note = Some(detail);
}

fn as_reported(HostReport { host, report, .. }: &HostReport) -> CandidateView {
    CandidateView {
        host: host.clone(),
        state: report.state,
        detail: report.detail.clone(),
        situation: report.situation,
        failure: report.failure.clone(),
        unreachable: None,
    }
}

/// Files have no holder. Each of their hosts needs them, so one unfit host is a failure.
fn judge_files(view: &mut ServiceView, entry: &Entry, hosts: &Hosts) {
    view.candidates.retain(|candidate| hosts.members.contains(&candidate.host));
    view.hosts = view.candidates.iter().map(|candidate| candidate.host.clone()).collect();
    view.since_ms = entry.reports.iter().map(|reported| reported.report.since_ms).max();

    // A host that receives no changes has outdated files, whatever it has reported.
    for candidate in &mut view.candidates {
        if let Some(reason) = hosts.behind.get(&candidate.host) {
            candidate.state = CandidateState::Unfit;
            candidate.detail.clone_from(reason);
        } else if candidate.state != CandidateState::Unfit && hosts.silent.contains(&candidate.host)
        {
            candidate.state = CandidateState::Unknown;
            "it does not respond, so its files may be outdated".clone_into(&mut candidate.detail);
        }
    }

    // This is no problem of the files: a silent member has its own.
    let unknown = in_states(view, &[CandidateState::Unknown]);
    if !unknown.is_empty() {
        view.note = Some(reasons(&unknown));
        view.state = ServiceState::Unknown;
    }

    let failed = in_states(view, &[CandidateState::Unfit]);
    if !failed.is_empty() {
        let detail = reasons(&failed);
        view.state = ServiceState::Failed;
        view.problem = problem(Code::Failed, detail);
    }
}

/// Only the last run of a job counts, on whichever host it was.
fn judge_job(view: &mut ServiceView, entry: &Entry, now_ms: u64) {
    let newest = entry.reports.iter().max_by_key(|reported| reported.revision);
    let Some(HostReport { host, report, .. }) = newest else { return };

    // A host that reports a run without holding the lock could not report the end of that run.
    for candidate in &mut view.candidates {
        if candidate.state == CandidateState::Running && !entry.is_held_by(&candidate.host) {
            candidate.state = CandidateState::Interrupted;
        }
    }
    view.hosts = vec![host.clone()];
    view.since_ms = Some(report.since_ms);

    let is_overdue = report.overdue_at_ms.is_some_and(|at| now_ms > at);
    let overdue = |text: String| (ServiceState::Overdue, problem(Code::Overdue, text));
    (view.state, view.problem) = match report.state {
        CandidateState::Running if entry.is_held_by(host) && is_overdue => {
            let text = format!("its run on {host} has not ended, and the next one is overdue");
            overdue(match &*report.detail {
                "" => text,
                cause => format!("{text}: {cause}"),
            })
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

/// Nobody observes an unmanaged service, so it counts neither as running nor as down.
fn describe_unmanaged(view: &mut ServiceView, entry: &Entry, hosts: &Hosts) {
    view.state = ServiceState::Paused;
    view.unmanaged = true;
    view.since_ms = entry.unmanaged_since_ms;
    view.hosts = entry.holders.iter().map(|(host, _)| host.clone()).collect();
    view.candidates.retain(|candidate| hosts.members.contains(&candidate.host));

    let pause = view.note.take().map(|pause| format!("; also {pause}")).unwrap_or_default();
    view.note = entry.unmanaged.as_ref().map(|unmanaged| {
        format!("{unmanaged}; it does not fail over until `quorumctl manage {}`{pause}", entry.id)
    });

    if entry.is_resuming {
        let host = view.hosts.first().map_or("one of its hosts", String::as_str);
        let text = format!(
            "nobody supervises it, because {host} has not confirmed `manage`: start the supervisor \
             there, or see its journal"
        );
        view.problem = problem(Code::Failed, text);
    } else if view.since_ms.is_some_and(|since| age_ms(since, hosts.now_ms) > FORGOTTEN_MS) {
        let id = &entry.id;
        let text =
            format!("it has been unmanaged for more than a day: run `quorumctl manage {id}`");
        view.problem = problem(Code::Failed, text);
    }
}

fn judge_service(view: &mut ServiceView, entry: &Entry, hosts: &Hosts) {
    let files = Files::of(entry, hosts);
    view.candidates = candidates(entry, hosts, &files);
    view.hosts = entry.holders.iter().map(|(host, _)| host.clone()).collect();
    let ready = in_states(view, &[CandidateState::Standby, CandidateState::Following]);
    view.standbys = ready.iter().map(|candidate| candidate.host.clone()).collect();

    // Without a holder, the state dates from the end of the last one.
    let last_end = entry.history.first().map(|past| past.until_ms);
    view.since_ms = entry.holders.first().map_or(last_end, |&(_, since)| since);
    view.state = state(view, entry, hosts.now_ms);

    // An outage matters more than a risk.
    if view.state != ServiceState::Paused {
        view.problem = match outage(view, entry, hosts.now_ms) {
            Some(text) => problem(Code::Down, text),
            None => risk(view, entry, hosts),
        };
    }

    // The files may explain another problem, so they are mentioned beside it.
    let mut notes = notes(view, entry);
    match files.discrepancy() {
        Some(found) if found.is_problem && view.problem.is_none() && entry.pause.is_none() => {
            view.problem = problem(Code::Failed, found.text);
        }
        found => notes.extend(found.map(|found| found.text)),
    }
    view.note = (!notes.is_empty()).then(|| notes.join("; "));
}

fn state(view: &ServiceView, entry: &Entry, now_ms: u64) -> ServiceState {
    let has = |state| view.candidates.iter().any(|candidate| candidate.state == state);
    if has(CandidateState::Running) && !fails_everywhere(view, entry, now_ms) {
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
    }
}

/// Says why the service neither works nor is about to.
fn outage(view: &ServiceView, entry: &Entry, now_ms: u64) -> Option<String> {
    let all: Vec<&CandidateView> = view.candidates.iter().collect();
    if view.state == ServiceState::Down {
        return Some(format!("it runs on no host: {}", reasons(&all)));
    }

    let in_transition = in_states(view, &[CandidateState::Starting, CandidateState::Stopping]);
    let stuck = in_transition.iter().find_map(|holder| stuck(&holder.host, entry, now_ms));
    if let Some(text) = stuck.or_else(|| turns_are_missed(view, entry, now_ms)) {
        return Some(text);
    }

    if fails_everywhere(view, entry, now_ms) {
        let of_members = || format!("it fails on all hosts: {}", reasons(&all));
        return Some(failures_behind_agents(entry, now_ms).unwrap_or_else(of_members));
    }
    None
}

/// Returns what endangers a service that has no outage.
fn risk(view: &ServiceView, entry: &Entry, hosts: &Hosts) -> Option<ServiceProblem> {
    let conflict = view.hosts.iter().find_map(|host| entry.report(host)?.conflict.clone());
    if let Some(conflict) = conflict {
        return problem(Code::AddressConflict, conflict);
    }

    for CandidateView { host, .. } in &view.candidates {
        if let Some(obstacle) = entry.report(host).and_then(unfenced_failed_stop) {
            let text = format!("it may still run on {host}, which has lost its lease: {obstacle}");
            return problem(Code::Failed, text);
        }
    }

    let behind = view.hosts.iter().find_map(|host| hosts.behind.get_key_value(host));
    if let Some((host, reason)) = behind {
        return problem(Code::Failed, format!("{host} runs it, but receives no changes: {reason}"));
    }

    // Having no standby is a problem only if a candidate is absent or unfit.
    let lost = in_states(view, &[CandidateState::Absent, CandidateState::Unfit]);
    if lost.is_empty() || !view.standbys.is_empty() {
        return None;
    }
    problem(Code::NoStandby, format!("no other host can take over: {}", reasons(&lost)))
}

/// Returns the obstacle of a stop that no reset ends. It can outlast the lease.
pub(super) fn unfenced_failed_stop(report: &ServiceReport) -> Option<&str> {
    let has_failed = report.situation == Some(Situation::CannotStop);
    (has_failed && report.file.as_ref()?.lacks_fence()).then(|| report.explanation())
}

/// Returns what the service waits for, and its pause, its move or its missing hosts.
fn notes(view: &ServiceView, entry: &Entry) -> Vec<String> {
    let stopping =
        view.leading_application().filter(|leader| leader.state == CandidateState::Stopping);
    let last_step = stopping.map(|leader| format!("waiting for {}", leader.detail));
    let moving = entry.moves_to.as_ref().map(|host| format!("moving to {host}"));

    let away = in_states(view, &[CandidateState::Drained, CandidateState::Rebooting]);
    let lost = in_states(view, &[CandidateState::Absent, CandidateState::Unfit]);
    let missing = [away, lost].concat();
    let missing = (view.problem.is_none() && !missing.is_empty()).then(|| reasons(&missing));

    // A pause is the time to repair a host, for example one with a stale mount.
    let unfit = in_states(view, &[CandidateState::Unfit]);
    let to_repair = (entry.pause.is_some() && view.problem.is_none() && !unfit.is_empty())
        .then(|| reasons(&unfit));

    // Only the most important of these is mentioned.
    let circumstance = view.note.clone().or(moving).or(missing);
    last_step.into_iter().chain(circumstance).chain(to_repair).collect()
}

/// Describes the start or stop of a holder, if it has failed or takes too long.
fn stuck(host: &str, entry: &Entry, now_ms: u64) -> Option<String> {
    let report = entry.report(host);
    let why = report.map_or("", ServiceReport::explanation);
    match report.and_then(|report| report.situation) {
        Some(Situation::CannotStop) => return Some(format!("it cannot stop on {host}: {why}")),
        Some(Situation::NotWorking) => return Some(format!("it does not work on {host}: {why}")),
        _ => {}
    }

    // The report may be from before the host has acquired the service.
    let changes = report.map(|report| report.since_ms).into_iter().chain(entry.held_since(host));
    let unchanged_ms = changes.map(|at_ms| age_ms(at_ms, now_ms)).min()?;

    let (limit_ms, text) = match report.map(|report| report.state) {
        Some(CandidateState::Stopping) => {
            (STUCK_MS, format!("it does not stop on {host}, so no other host can start it"))
        }
        Some(CandidateState::Starting) => {
            (STUCK_MS, format!("its start on {host} has not completed"))
        }
        // A second candidate on the same host overwrites the holder's report.
        _ if entry.waiters.iter().any(|waiter| waiter == host) => return None,
        // The waiters do not include those of an unreachable host.
        _ if entry.unreachable.iter().any(|(holder, _)| holder == host) => return None,
        _ => (SILENT_MS, format!("{host} has acquired it, but does not report that it runs")),
    };
    (unchanged_ms > limit_ms).then_some(text)
}

/// Describes an application whose candidates are gone by the time they are first in the queue.
fn turns_are_missed(view: &ServiceView, entry: &Entry, now_ms: u64) -> Option<String> {
    let is_starting = view.leading_application()?.state == CandidateState::Starting;
    let have_expired = entry
        .history
        .get(..MISSED_TURNS_MAX)?
        .iter()
        .all(|past| past.end == EndReason::Expired && age_ms(past.until_ms, now_ms) < 60_000);

    let text = "its candidates stop calling before their turn: each copy of the application must \
                keep its `id`, and choose a `for` that lasts until its next request";
    (is_starting && have_expired).then(|| text.to_owned())
}

/// Returns the holders, then the waiters in their order, then the other members that report, and
/// the rules that are missed.
fn candidates(entry: &Entry, hosts: &Hosts, files: &Files<'_>) -> Vec<CandidateView> {
    let queued = entry.holders.iter().map(|(host, _)| host).chain(&entry.waiters);
    let reporting = entry.reports.iter().map(|reported| &reported.host);
    let reporting = reporting.filter(|host| hosts.members.contains(*host));

    let mut seen = BTreeSet::new();
    let distinct = queued.chain(reporting).filter(|host| seen.insert(*host));
    let all = distinct.map(|host| candidate(host, entry, hosts, files));

    // Nobody knows how many pods there should be, so a rule is missed only during an outage.
    let missed = entry.rules.iter().filter(|_| entry.lacks_holder()).map(|rule| CandidateView {
        host: rule.clone(),
        state: CandidateState::Absent,
        detail: String::new(),
        situation: None,
        failure: last_failure(rule, entry),
        unreachable: None,
    });
    all.chain(missed).collect()
}

/// Returns why the last holder has failed, if it was behind an agent of this `@RULE`.
fn last_failure(rule: &str, entry: &Entry) -> Option<ServiceFailure> {
    let last = entry.history.first().filter(|last| last.end == EndReason::Failed)?;
    let host = last.node.as_deref().filter(|host| is_behind(host, rule))?;
    Some(ServiceFailure {
        at_ms: last.until_ms,
        detail: format!("{host}: {}", last.cause.as_ref()?),
    })
}

fn candidate(host: &str, entry: &Entry, hosts: &Hosts, files: &Files<'_>) -> CandidateView {
    use CandidateState::*;
    let report = entry.report(host);
    let age_ms = report.map_or(0, |report| age_ms(report.since_ms, hosts.now_ms));
    let is_expected = entry.expected.iter().any(|it| it == host);
    let is_application = entry.id.kind == ServiceKind::Election;
    // A pause empties the queue, but the refused requests of an application still mark its host.
    let would_be_marked = report.is_some_and(ServiceReport::is_of_application);

    // The queue counts before the report, because a report outlives the supervisor that wrote it.
    let state = match report.map(|report| report.state) {
        Some(state @ (Running | Stopping)) if entry.is_held_by(host) => state,
        // A program on the API, or a supervisor from before there were service files.
        None if entry.is_held_by(host) && !entry.holder_reports => Running,
        _ if entry.is_held_by(host) => Starting,
        _ if hosts.drained.hosts.contains_key(host) => Drained,
        // Only the queue names such a host. It may have thousands, so it is not searched again.
        None => Standby,
        _ if entry.is_in_queue(host) => Standby,
        _ if hosts.rebooting.contains(host) => Rebooting,
        Some(Rebooting) if age_ms < REBOOT_MS => Rebooting,
        Some(Following) if !is_expected && age_ms > SILENT_MS => Absent,
        Some(state @ (Following | Unfit)) => state,
        Some(state @ (Standby | Starting)) if is_expected && is_application => state,
        Some(Standby) if entry.pause.is_some() && would_be_marked => Absent,
        Some(Standby) if entry.pause.is_some() || entry.moves_to.is_some() => Standby,
        _ => Absent,
    };

    // The supervisor may not know yet that its host is unfit.
    let current = report.filter(|report| report.state == state || report.is_of_application());
    let (state, detail, situation) = match (state, hosts.behind.get(host)) {
        (Standby | Following | Absent, Some(reason)) => (Unfit, reason.as_str(), None),
        (Absent, None) if report.and_then(unfenced_failed_stop).is_some() => {
            (Unfit, report.map_or("", |report| &report.detail), Some(Situation::CannotStop))
        }
        (Running | Starting | Standby | Following, _) if files.lacks_work(host) => {
            (Unfit, FileReport::LACKS_WORK, None)
        }
        _ => (state, current.map_or("", |it| &it.detail), current.and_then(|it| it.situation)),
    };

    let failure = report.and_then(|report| report.failure.clone());
    CandidateView {
        host: host.to_owned(),
        state,
        detail: detail.to_owned(),
        situation,
        failure,
        unreachable: None,
    }
}

/// Returns true if each host that could run the service has tried in vain. One of them may be in
/// the middle of its next attempt, which must not hide the outage.
fn fails_everywhere(view: &ServiceView, entry: &Entry, now_ms: u64) -> bool {
    use CandidateState::*;

    // A holder that was moved or stopped has shown that the earlier failures are over.
    if entry.history.first().is_some_and(|past| past.end == EndReason::Released) {
        return false;
    }

    let has_failed = |host: &&CandidateView| {
        host.failure
            .as_ref()
            .is_some_and(|failure| age_ms(failure.at_ms, now_ms) < RECENT_FAILURE_MS)
    };
    let is_stable = view.since_ms.is_some_and(|since| age_ms(since, now_ms) >= STABLE_MS)
        && !in_states(view, &[Running]).is_empty();
    let able = in_states(view, &[Running, Starting, Stopping, Standby]);
    let have_failed =
        able.iter().all(has_failed) || failures_behind_agents(entry, now_ms).is_some();
    !is_stable && !view.hosts.is_empty() && have_failed
}

/// Describes a command that fails on one pod after the other. Standbys behind agents have no
/// reports, and may be many more than the history has room for.
fn failures_behind_agents(entry: &Entry, now_ms: u64) -> Option<String> {
    // In a rollout, the leaders of `/v1/lead` may exit without `DELETE`, which counts as a failure.
    if !entry.is_led_by_agent || entry.reports.iter().any(|it| it.report.is_of_application()) {
        return None;
    }

    let turns = entry.history.get(..FAILED_TURNS_MAX)?;
    let have_failed = turns.iter().all(|past| {
        past.end == EndReason::Failed && age_ms(past.until_ms, now_ms) < RECENT_FAILURE_MS
    });
    let host = turns[0].node.as_deref().unwrap_or("?");
    let cause = turns[0].cause.as_deref().unwrap_or("it has failed");
    have_failed.then(|| format!("it keeps failing, last on {host}: {cause}"))
}

fn in_states<'a>(view: &'a ServiceView, states: &[CandidateState]) -> Vec<&'a CandidateView> {
    view.candidates.iter().filter(|candidate| states.contains(&candidate.state)).collect()
}

/// Says for each of the hosts why it does not run the service.
fn reasons(hosts: &[&CandidateView]) -> String {
    let mut all: Vec<String> = hosts.iter().take(REASONS_MAX).copied().map(reason).collect();
    match hosts.len() {
        0 => all.push("its hosts were removed from the cluster".to_owned()),
        count if count > REASONS_MAX => all.push(format!("and {} more", count - REASONS_MAX)),
        _ => {}
    }
    all.join("; ")
}

fn reason(candidate: &CandidateView) -> String {
    let CandidateView { host, state, detail, situation, failure, .. } = candidate;
    match state {
        CandidateState::Drained | CandidateState::Rebooting => format!("{host} is {state}"),
        CandidateState::Absent if AgentName::parse_rule(host).is_some() => {
            let cause = failure.as_ref().map(|it| format!(" ({})", it.detail));
            format!("no agent of {host} has a candidate{}", cause.unwrap_or_default())
        }
        CandidateState::Absent if *situation == Some(Situation::Application) => {
            format!("no copy of the application is calling on {host}")
        }
        CandidateState::Absent => format!("{host} or its supervisor is down"),
        CandidateState::Following | CandidateState::Unfit | CandidateState::Unknown => {
            format!("{host}: {detail}")
        }
        _ => match failure {
            Some(failure) => format!("{host}: {}", failure.detail),
            None => format!("{host}: {state}"),
        },
    }
}

fn problem(code: Code, detail: String) -> Option<ServiceProblem> {
    Some(ServiceProblem { code, detail })
}
