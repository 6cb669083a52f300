//! Follows a service from its host to a standby, for `move`, `drain` and reboots.

use std::collections::BTreeMap;
use std::time::Duration;

use quorumd_base::SERVICE_REPORT_PREFIX;
use quorumd_client::messages::{ServiceReport, Situation};
use quorumd_client::{
    CandidateState, CandidateView, Client, ServiceFailure, ServiceId, ServiceView,
};
use quorumd_support::terminal::{escaped, print_note};
use tokio::time::Instant;

/// A host may be out of the queue for this long, as when it goes to the end of it.
pub(super) const ABSENCE_MAX: Duration = Duration::from_secs(2);

/// How long a service waits for what it follows, such as a key that its database has to change.
const FOLLOWING_MAX: Duration = Duration::from_secs(30);

/// Which hosts may take the service.
#[derive(Clone, Copy)]
pub(super) enum Destination<'a> {
    Host(&'a str),
    AnyExcept(&'a str),
}

pub(super) enum Progress {
    Pending,
    Arrived,
    /// Why the service works on none of the hosts.
    Failed(String),
}

pub(super) struct Handover<'a> {
    pub(super) id: ServiceId,
    /// True if the service can move only after what it follows.
    pub(super) follows: bool,
    destination: Destination<'a>,
    /// A failure from before the hand-over says nothing about this attempt.
    old_failures: BTreeMap<String, ServiceFailure>,
    /// When each host was last on its way to running the service.
    seen_at: BTreeMap<String, Instant>,
}

impl Destination<'_> {
    fn includes(self, host: &str) -> bool {
        match self {
            Self::Host(target) => host == target,
            Self::AnyExcept(source) => host != source,
        }
    }
}

impl<'a> Handover<'a> {
    /// Begins with the service as it is before it stops.
    pub(super) async fn begin(
        client: &Client,
        view: &ServiceView,
        destination: Destination<'a>,
    ) -> Self {
        if let Some(source) = view.hosts.first()
            && let Some(target) = view.standbys.iter().find(|host| destination.includes(host))
            && let Some(warning) = compare_files(client, &view.id(), source, target).await
        {
            print_note(&escaped(warning.as_bytes()));
        }

        let failures =
            view.candidates.iter().filter_map(|it| Some((it.host.clone(), it.failure.clone()?)));
        Self {
            id: view.id(),
            follows: view.candidates.iter().any(|it| it.state == CandidateState::Following),
            destination,
            old_failures: failures.collect(),
            seen_at: BTreeMap::new(),
        }
    }

    /// Takes the current candidates of the service.
    pub(super) fn observe(&mut self, view: &ServiceView, now: Instant) -> Progress {
        let destination = self.destination;
        let mut is_pending = false;
        let mut reasons = Vec::new();
        for target in view.candidates.iter().filter(|it| destination.includes(&it.host)) {
            match self.observe_host(target, view, now) {
                Progress::Arrived => return Progress::Arrived,
                Progress::Pending => is_pending = true,
                Progress::Failed(reason) => reasons.push(reason),
            }
        }

        match destination {
            _ if is_pending => Progress::Pending,
            _ if !reasons.is_empty() => Progress::Failed(reasons.join("; ")),
            Destination::Host(to) => {
                Progress::Failed(format!("its supervisor on {to} was stopped"))
            }
            Destination::AnyExcept(_) => Progress::Failed("it has no other host".to_owned()),
        }
    }

    /// Says how the service has failed on a destination since the hand-over began, if it has.
    pub(super) fn new_failure(&self, target: &CandidateView) -> Option<String> {
        let CandidateView { host, failure, .. } = target;
        let failure = failure.as_ref().filter(|it| self.old_failures.get(host) != Some(it))?;
        let is_destination = self.destination.includes(host);
        is_destination.then(|| format!("it has failed on {host}: {}", failure.detail))
    }

    fn observe_host(
        &mut self,
        target: &CandidateView,
        view: &ServiceView,
        now: Instant,
    ) -> Progress {
        let host = &target.host;
        if let Some(reason) = self.new_failure(target) {
            return Progress::Failed(reason);
        }

        // A move keeps a dead host listed as a standby, so only a holder can explain the wait.
        let may_wait =
            !view.hosts.is_empty() || matches!(self.destination, Destination::AnyExcept(_));
        let seen_at = self.seen_at.entry(host.clone()).or_insert(now);
        match target.state {
            CandidateState::Running => return Progress::Arrived,
            CandidateState::Starting => *seen_at = now,
            CandidateState::Standby if may_wait => *seen_at = now,
            _ => {}
        }

        let patience = if self.follows { FOLLOWING_MAX } else { ABSENCE_MAX };
        match (target.state, target.situation) {
            _ if now - *seen_at < patience => Progress::Pending,
            (CandidateState::Standby, Some(Situation::Application)) => {
                Progress::Failed(format!("no copy of the application is calling on {host}"))
            }
            (CandidateState::Standby, _) => {
                Progress::Failed(format!("{host} or its supervisor is down"))
            }
            _ => Progress::Failed(state_line(target)),
        }
    }
}

pub(super) fn state_line(candidate: &CandidateView) -> String {
    let CandidateView { host, state, detail, situation, .. } = candidate;
    if detail.is_empty() || *situation == Some(Situation::Application) {
        return format!("{host} is {state}");
    }
    format!("{host} is {state}: {detail}")
}

/// Returns a warning if the two hosts are known to run different service files.
async fn compare_files(
    client: &Client,
    id: &ServiceId,
    source: &str,
    target: &str,
) -> Option<String> {
    let old = settings(client, id, source).await?;
    let new = settings(client, id, target).await?;
    let differences = old.iter().filter_map(|(name, old)| {
        let new = new.get(name).filter(|new| *new != old)?;
        Some(format!("`{name}` is {new} instead of {old}"))
    });
    let differences = differences.reduce(|list, next| format!("{list}; {next}"))?;
    Some(format!(
        "warning: the file of {id} on {target} differs from that on {source}: {differences}"
    ))
}

async fn settings(client: &Client, id: &ServiceId, host: &str) -> Option<BTreeMap<String, String>> {
    let record = client.get(format!("{SERVICE_REPORT_PREFIX}{host}/{id}")).await.ok()??;
    let report: ServiceReport = serde_json::from_slice(&record.value?).ok()?;
    Some(report.file?.settings)
}
