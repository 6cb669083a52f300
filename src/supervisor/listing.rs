//! Reports the state of a service on this host to the cluster, for `quorumctl services`.
//!
//! Reports are sent in the background, and no work waits for them or depends on them. Only the
//! newest one matters. It is repeated regularly, which costs no write unless it was lost or
//! removed.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use quorumd_client::messages::{FileReport, ServiceReport, Situation};
use quorumd_client::{CandidateState, Client, DurationText, Error, ServiceFailure, ServiceId};
use quorumd_support::os::millis_since_1970;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use super::needed_ttl::needed_ttl;
use super::reporter::Reporter;
use super::timing::WorkKind;
use super::unit::systemctl;

const REPEAT_EVERY: Duration = Duration::from_secs(10);
/// Pause before a report is sent again while the cluster does not respond.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// How long the last report may delay the exit of this process.
const END_WITHIN: Duration = Duration::from_secs(2);
/// Maximum length in bytes of a text in a report, and of a cause in the history.
const TEXT_BYTES_MAX: usize = 500;

/// The report of this process. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Listing(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    report: watch::Sender<Option<ServiceReport>>,
    file: watch::Sender<Option<FileReport>>,
    /// Since when and why the work is out of service, although this host still has it.
    impairment: watch::Sender<Option<ServiceFailure>>,
    /// The time to live of the lease, and what runs under it.
    timing: watch::Sender<Option<(Duration, WorkKind)>>,
    /// Says that the running work has another time to live than its file.
    outdated_ttl: watch::Sender<Option<ServiceFailure>>,
    /// How long an election would delay a renewal, according to the last response.
    renewal_delay: watch::Sender<Option<Duration>>,
}

/// Sends the reports of a [`Listing`].
pub struct Publisher {
    listing: Listing,
    /// Receives true if the last report stays.
    end: oneshot::Sender<bool>,
    task: JoinHandle<()>,
}

impl Listing {
    pub fn set(&self, state: CandidateState, detail: &str) {
        self.enter(state, |report| {
            report.situation = None;
            report.detail = clipped(detail);
        });
    }

    pub(crate) fn set_situation(&self, state: CandidateState, situation: Situation, why: &str) {
        self.enter(state, |report| report.describe(situation, &clipped(why)));
    }

    fn enter(&self, state: CandidateState, describe: impl FnOnce(&mut ServiceReport)) {
        let since_ms = millis_since_1970(SystemTime::now());
        self.update(|report| {
            if report.state != state {
                report.state = state;
                report.since_ms = since_ms;
            }
            describe(report);
        });
    }

    /// Notes a failure of the work, which the list shows until the next one on this host.
    pub fn note_failure(&self, detail: &str) {
        let at_ms = millis_since_1970(SystemTime::now());
        self.update(|report| {
            report.failure = Some(ServiceFailure { at_ms, detail: clipped(detail) })
        });
    }

    pub fn update(&self, change: impl FnOnce(&mut ServiceReport)) {
        self.0.report.send_if_modified(|report| {
            let before = report.clone();
            let now_ms = millis_since_1970(SystemTime::now());
            change(report.get_or_insert(ServiceReport::new(CandidateState::Standby, now_ms)));
            *report != before
        });
    }

    /// While there is a reason, running work is reported as starting.
    pub(crate) fn set_impairment(&self, reason: Option<&str>) {
        let began_ms = self.0.impairment.borrow().as_ref().map(|impairment| impairment.at_ms);
        let at_ms = began_ms.unwrap_or_else(|| millis_since_1970(SystemTime::now()));
        let impairment = reason.map(|reason| ServiceFailure { at_ms, detail: clipped(reason) });
        replace(&self.0.impairment, impairment);
    }

    /// Lets the reports say if `ttl` is too short for the link of this host.
    pub(crate) fn set_timing(&self, ttl: Option<Duration>, kind: WorkKind) {
        replace(&self.0.timing, ttl.map(|ttl| (ttl, kind)));
    }

    /// Lets the reports say that the work keeps `ttl` from before a maintenance.
    pub(crate) fn set_outdated_ttl(&self, ttl: Option<Duration>) {
        let edit = ttl.map(|ttl| ServiceFailure {
            at_ms: millis_since_1970(SystemTime::now()),
            detail: format!(
                "its lease keeps the earlier `ttl: {}`: move it, or restart its supervisor",
                DurationText(ttl)
            ),
        });
        replace(&self.0.outdated_ttl, edit);
    }

    /// Describes the service file in all further reports.
    pub(crate) fn set_file(&self, file: FileReport) {
        replace(&self.0.file, Some(file));
    }

    fn full_report(&self) -> Option<ServiceReport> {
        let mut report = self.0.report.borrow().clone()?;
        if let Some(impairment) = self.0.impairment.borrow().clone()
            && matches!(report.state, CandidateState::Running | CandidateState::Starting)
            && report.situation != Some(Situation::NotWorking)
        {
            report.state = CandidateState::Starting;
            report.since_ms = impairment.at_ms;
            report.detail = impairment.detail;
        }

        let measured = self.0.timing.borrow().zip(*self.0.renewal_delay.borrow());
        let needed = measured.and_then(|((ttl, kind), delay)| needed_ttl(ttl, kind, delay));
        report.needed_ttl = needed.map(DurationText);
        report.file.clone_from(&self.0.file.borrow());
        if let Some(FileReport { edit: edit @ None, .. }) = &mut report.file {
            edit.clone_from(&self.0.outdated_ttl.borrow());
        }
        Some(report)
    }

    async fn send_once(&self, client: &Client, id: &ServiceId) -> Result<(), Error> {
        let Some(full) = self.full_report() else { return Ok(()) };
        let mut basic = full.clone();
        (basic.file, basic.needed_ttl) = (None, None);
        let response = match client.put_report(id, &full).await {
            // A long file can make the report too large, which must not hide the state.
            Err(error) if full != basic && !error.is_transient() => {
                client.put_report(id, &basic).await?
            }
            response => response?,
        };

        // This only affects the next report, so that a wavering measurement causes few writes.
        replace(&self.0.renewal_delay, response.renewal_delay_ms.map(Duration::from_millis));
        Ok(())
    }

    /// Sends each change from now on.
    pub fn publish(&self, client: &Client, id: ServiceId) -> Publisher {
        let (end, ended) = oneshot::channel();
        let task = tokio::spawn(send(client.clone(), id, self.clone(), ended));
        Publisher { listing: self.clone(), end, task }
    }
}

impl Publisher {
    /// Sends the last report, which stays in the list.
    pub async fn finish(self) {
        self.end(true).await;
    }

    /// Removes this host from the list, unless it only stops because it shuts down.
    pub async fn withdraw(self) {
        let will_return = is_under_systemd() && systemctl::is_shutting_down().await;
        if will_return {
            self.listing.set(CandidateState::Rebooting, "");
        }
        self.end(will_return).await;
    }

    async fn end(self, stays: bool) {
        // The task lives until it receives this.
        let _ = self.end.send(stays);
        let _ = timeout(END_WITHIN, self.task).await;
    }
}

/// Lists a unit that cannot begin its work, which would otherwise be missing without a trace.
pub async fn report_invalid(client: &Client, id: ServiceId, error: &str) {
    if is_under_systemd() {
        let listing = Listing::default();
        listing.set(CandidateState::Unfit, error);
        listing.publish(client, id).finish().await;
    }
}

/// Wakes the receivers only if the value is new.
fn replace<T: PartialEq>(sender: &watch::Sender<T>, value: T) {
    sender.send_if_modified(|current| std::mem::replace(current, value) != *current);
}

fn is_under_systemd() -> bool {
    std::env::var_os("INVOCATION_ID").is_some()
}

/// Returns a text on one line, shortened to what a report has room for.
pub(crate) fn clipped(text: &str) -> String {
    let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let end = line.floor_char_boundary(TEXT_BYTES_MAX);
    if end < line.len() { format!("{}...", &line[..end]) } else { line }
}

/// Returns true if a rule or a limit keeps the report out of the list. An outage is visible anyway.
fn is_refusal(error: &Error) -> bool {
    error.problem().is_some_and(|problem| matches!(problem.status, 403 | 413 | 429 | 507))
}

/// Sends one request at a time, so that no report can overtake the removal.
async fn send(client: Client, id: ServiceId, listing: Listing, mut end: oneshot::Receiver<bool>) {
    let mut is_last = false;
    let mut reporter = None;
    let mut has_warned = false;
    loop {
        let mut reports = listing.0.report.subscribe();
        let mut impairments = listing.0.impairment.subscribe();
        let mut files = listing.0.file.subscribe();

        let report = || listing.send_once(&client, &id);
        let sent = if is_last { send_last(report).await } else { report().await };
        match &sent {
            Ok(()) => has_warned = false,
            Err(error) if is_refusal(error) && !has_warned => {
                has_warned = true;
                let name = id.to_string();
                let line = format!("cannot report {name:?} to `quorumctl services`: {error}");
                reporter.get_or_insert_with(Reporter::start).print_note(&line);
            }
            Err(_) => {}
        }

        let pause = match sent {
            Err(error) if error.is_transient() => RETRY_PAUSE,
            _ => REPEAT_EVERY,
        };
        if is_last {
            return;
        }
        tokio::select! {
            biased;
            stays = &mut end => match stays {
                Ok(true) => is_last = true,
                // After a failure, `quorumctl services remove` helps.
                Ok(false) => return drop(send_last(|| client.delete_report(&id)).await),
                Err(_) => return,
            },
            Ok(()) = reports.changed() => {}
            Ok(()) = impairments.changed() => {}
            Ok(()) = files.changed() => {}
            () = sleep(pause) => {}
        }
    }
}

/// Repeats the last request while the sidecar responds that it cannot serve it now. No later report
/// would correct the list, so an orderly end would raise an alert.
async fn send_last<T, F>(request: impl Fn() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    let last_attempt = Instant::now() + END_WITHIN - RETRY_PAUSE;
    loop {
        let result = request().await;
        let may_pass = result.as_ref().is_err_and(|it| it.is_transient() && it.problem().is_some());
        if !may_pass || Instant::now() >= last_attempt {
            return result;
        }
        sleep(RETRY_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;
    use std::sync::atomic::Ordering::Relaxed;

    use quorumd_testkit::scripted_daemon::{Reply, ScriptedDaemon};

    use super::*;

    #[tokio::test]
    async fn a_refused_report_is_sent_again_without_the_file() {
        let daemon = ScriptedDaemon::start(|seen| match serde_json::from_str(&seen.body) {
            Ok(ServiceReport { file: None, .. }) => Reply::json(200, r#"{"hosts": ["a"]}"#),
            _ => Reply::problem(413, "too_large", "no"),
        });
        let file = r#"{"settings": {}, "since_ms": 0, "has_work": true}"#;
        let listing = Listing::default();
        listing.set_file(serde_json::from_str(file).unwrap());
        listing.set(CandidateState::Running, "");

        let id = ServiceId::parse("service/db").unwrap();
        listing.send_once(&Client::new(&daemon.socket), &id).await.unwrap();
        assert_eq!(daemon.seen().len(), 2);
    }

    #[tokio::test]
    async fn the_last_request_is_repeated_while_the_sidecar_has_no_member() {
        for (stays, method, sent) in [(true, "PUT", 3), (false, "DELETE", 2)] {
            let requests = AtomicUsize::new(0);
            let daemon = ScriptedDaemon::start(move |_| match requests.fetch_add(1, Relaxed) {
                1 => Reply::problem(503, "unavailable", "no"),
                _ => Reply::json(200, r#"{"hosts": []}"#),
            });
            let listing = Listing::default();
            listing.set(CandidateState::Standby, "");
            let id = ServiceId::parse("job/report").unwrap();
            listing.publish(&Client::new(&daemon.socket), id).end(stays).await;
            assert_eq!(daemon.seen().iter().filter(|it| it.method == method).count(), sent);
        }
    }
}
