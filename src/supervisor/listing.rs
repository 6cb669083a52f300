//! Reports the state of a service on this host to the cluster, for `quorumctl services`.
//!
//! Reports are sent in the background, and no decision waits for them or depends on them. Only the
//! newest one matters. It is repeated regularly, which costs no write unless it was lost or
//! removed.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::unit::systemctl;
use crate::client::{CandidateState, Client, ServiceFailure, ServiceId, ServiceReport};
use crate::support::os::millis_since_1970;

const REPEAT_EVERY: Duration = Duration::from_secs(10);
/// Pause before a report is sent again while the cluster does not respond.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// How long the last report may delay the exit of this process.
const END_WITHIN: Duration = Duration::from_secs(2);
/// Maximum length in bytes of a text in a report, and of a cause in the history.
const TEXT_BYTES_MAX: usize = 500;

/// The report of this process. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Listing(Arc<watch::Sender<Option<ServiceReport>>>);

/// Sends the reports of a [`Listing`].
pub(crate) struct Publisher {
    listing: Listing,
    /// Receives true if the last report stays.
    end: oneshot::Sender<bool>,
    task: JoinHandle<()>,
}

impl Listing {
    pub(crate) fn set(&self, state: CandidateState, detail: &str) {
        let since_ms = millis_since_1970(SystemTime::now());
        self.update(|report| {
            if report.state != state {
                (report.state, report.since_ms) = (state, since_ms);
            }
            report.detail = clipped(detail);
        });
    }

    /// Notes a failure of the work, which the list shows until the next one on this host.
    pub(crate) fn note_failure(&self, detail: &str) {
        let at_ms = millis_since_1970(SystemTime::now());
        self.update(|report| {
            report.failure = Some(ServiceFailure { at_ms, detail: clipped(detail) })
        });
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut ServiceReport)) {
        self.0.send_if_modified(|report| {
            let before = report.clone();
            change(report.get_or_insert_with(|| ServiceReport {
                state: CandidateState::Standby,
                since_ms: millis_since_1970(SystemTime::now()),
                detail: String::new(),
                failure: None,
                conflict: None,
                follows: None,
                overdue_at_ms: None,
            }));
            *report != before
        });
    }

    /// Sends each change from now on.
    pub(crate) fn publish(&self, client: &Client, id: ServiceId) -> Publisher {
        let (end, ended) = oneshot::channel();
        let task = tokio::spawn(send(client.clone(), id, self.0.subscribe(), ended));
        Publisher { listing: self.clone(), end, task }
    }
}

impl Publisher {
    /// Sends the last report, which stays in the list.
    pub(crate) async fn finish(self) {
        self.end(true).await;
    }

    /// Removes this host from the list, unless it only stops because it shuts down.
    pub(crate) async fn withdraw(self) {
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
pub(crate) async fn report_invalid(client: &Client, id: ServiceId, error: &str) {
    if is_under_systemd() {
        let listing = Listing::default();
        listing.set(CandidateState::Unfit, error);
        listing.publish(client, id).finish().await;
    }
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

/// Sends one request at a time, so that no report can overtake the removal.
async fn send(
    client: Client,
    id: ServiceId,
    mut reports: watch::Receiver<Option<ServiceReport>>,
    mut end: oneshot::Receiver<bool>,
) {
    let mut is_last = false;
    loop {
        let report = reports.borrow_and_update().clone();
        let pause = match &report {
            Some(report) => match client.put_report(&id, report).await {
                Err(error) if error.is_transient() => RETRY_PAUSE,
                _ => REPEAT_EVERY,
            },
            None => REPEAT_EVERY,
        };
        if is_last {
            return;
        }
        tokio::select! {
            biased;
            stays = &mut end => match stays {
                Ok(true) => is_last = true,
                // After a failure, `quorumctl services remove` helps.
                Ok(false) => return drop(client.delete_report(&id).await),
                Err(_) => return,
            },
            Ok(()) = reports.changed() => {}
            () = sleep(pause) => {}
        }
    }
}
