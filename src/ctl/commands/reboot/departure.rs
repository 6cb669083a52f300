//! Prepares a host that has a slot for its reboot: waits for inhibitors and jobs, and moves its
//! services to standbys on which they prove to work.

use std::collections::BTreeMap;
use std::future::pending;
use std::path::Path;
use std::time::Duration;

use quorumd_client::messages::Reboots;
use quorumd_client::{
    CandidateState, CandidateView, Client, Code, ReadOptions, ServiceId, ServiceState, ServiceView,
};
use quorumd_supervisor::exit::Failure;
use quorumd_support::os::Backoff;
use quorumd_support::terminal::{escaped, print_note};
use tokio::time::Instant;

use super::rules::{Decision, Obstacle};
use super::slots::{self, key, now_ms};
use crate::commands::diagnosis::doctor::output_of;
use crate::commands::services::drain::running_job;
use crate::commands::services::manage::obstacle_on;
use crate::commands::services::moving::move_to;

/// How long a service may take to run on a standby.
const MOVE_WITHIN: Duration = Duration::from_secs(15 * 60);
/// The pauses after all standbys have failed. Each attempt interrupts the service.
const PAUSES: Backoff = Backoff::new(Duration::from_secs(60), Duration::from_secs(60 * 60));
/// How long a host that is ready to reboot starts no jobs, in case the reboot does not happen.
pub(super) const NO_JOBS_MS: u64 = 2 * 60_000;

/// Remembers the services that could not be moved.
#[derive(Default)]
pub(super) struct Departure {
    failed: BTreeMap<ServiceId, FailedMove>,
    /// When `--wait` ends, if it has a limit.
    deadline: Option<Instant>,
}

enum DepartureTask {
    Done,
    Moved,
    Wait(String),
}

struct FailedMove {
    reason: String,
    retry_at: Instant,
    pauses: Backoff,
}

impl Departure {
    /// Returns a departure that waits at most this long for the step of an application.
    pub(super) fn within(wait: Duration) -> Self {
        Self { deadline: Instant::now().checked_add(wait), ..Self::default() }
    }

    /// Requests a slot as [`slots::ask`] does, but grants it only when the host may go down now.
    pub(super) async fn ask(
        &mut self,
        client: &Client,
        id: Option<&str>,
        group: &str,
        within: Duration,
    ) -> Result<Decision, Failure> {
        // A move takes time, during which a voter can fail or another service can arrive.
        loop {
            if let wait @ Decision::Wait(_) = slots::ask(client, id, group, within).await? {
                return Ok(wait);
            }
            match self.step(client).await? {
                DepartureTask::Done => return Ok(Decision::Granted),
                DepartureTask::Moved => {}
                DepartureTask::Wait(reason) => {
                    return Ok(Decision::Wait(Obstacle::Busy(escaped(reason.as_bytes()))));
                }
            }
        }
    }

    async fn step(&mut self, client: &Client) -> Result<DepartureTask, Failure> {
        if is_shutdown_inhibited().await {
            return Ok(DepartureTask::Wait(
                "a program inhibits the shutdown: see `systemd-inhibit --list`".into(),
            ));
        }

        let node = client.status().await?.node;
        let services = match client.services(&ReadOptions::default()).await {
            // The user may only have the right to take a slot.
            Err(error) if error.code() == Some(Code::Forbidden) => {
                print_note(&format!("not moving services, and not waiting for jobs: {error}"));
                return Ok(DepartureTask::Done);
            }
            all => all?.services,
        };

        if let Some(obstacle) = obstacle_on(client, &services, &node).await? {
            return Ok(DepartureTask::Wait(obstacle));
        }

        for view in services.iter().filter(|it| it.kind.fails_over() && it.hosts == [node.clone()])
        {
            match self.hand_over(client, view, &node).await? {
                DepartureTask::Done => {}
                DepartureTask::Moved => return Ok(DepartureTask::Moved),
                DepartureTask::Wait(reason) => {
                    return Ok(DepartureTask::Wait(format!("{} {reason}", view.id())));
                }
            }
        }

        if let Some(reason) = self.interrupted_service(&services) {
            return Ok(DepartureTask::Wait(reason));
        }

        // New jobs are blocked first, or one could start right after the check.
        key(client).update(|reboots| close_for_jobs(reboots, &node)).await?;
        match running_job(client, &node).await {
            Err(error) if error.code() == Some(Code::Forbidden) => Ok(DepartureTask::Done),
            job => Ok(job?.map_or(DepartureTask::Done, DepartureTask::Wait)),
        }
    }

    /// Describes a service that has not recovered from a failed move. This host no longer holds
    /// such a service, but may be the only one on which it works.
    fn interrupted_service(&self, services: &[ServiceView]) -> Option<String> {
        services.iter().find_map(|view| {
            let failed = self.failed.get(&view.id())?;
            if matches!(view.state, ServiceState::Running | ServiceState::Paused) {
                return None;
            }
            Some(format!("{} is not running again yet, and {}", view.id(), failed.reason))
        })
    }

    /// A cancelled move lets an application begin another step, so a long one would never end.
    fn move_timeout(&self, view: &ServiceView) -> Duration {
        match (view.leading_application(), self.deadline) {
            (None, _) => MOVE_WITHIN,
            (Some(_), None) => Duration::MAX,
            (Some(_), Some(deadline)) => deadline.saturating_duration_since(Instant::now()),
        }
    }

    /// Moves a service away, unless it has no other host, or moves with what it follows.
    async fn hand_over(
        &mut self,
        client: &Client,
        view: &ServiceView,
        node: &str,
    ) -> Result<DepartureTask, Failure> {
        let reliable = view.candidates.iter().filter(|it| view.may_rely_on(&it.host));
        let others: Vec<&CandidateView> = reliable.filter(|it| it.host != node).collect();
        let follows = others.iter().any(|it| it.state == CandidateState::Following);
        if others.is_empty() || follows {
            return Ok(DepartureTask::Done);
        }
        if let Some(failed) = self.failed.get(&view.id()).filter(|it| Instant::now() < it.retry_at)
        {
            return Ok(DepartureTask::Wait(failed.reason.clone()));
        }

        // Of two hosts with slots, the earlier one may move its services to the later one.
        let Reboots { rebooting, .. } = key(client).read().await?;
        let earlier: Vec<_> = rebooting.iter().take_while(|it| it.node != node).collect();
        let standbys = view.standbys.iter().filter(|host| view.may_rely_on(host));
        let targets = standbys.filter(|host| earlier.iter().all(|it| it.node != **host));

        let mut pauses = self.failed.get(&view.id()).map_or(PAUSES, |it| it.pauses.clone());
        let pause = pauses.pause();
        let mut reasons = Vec::new();
        let failed = |reason| FailedMove {
            reason,
            retry_at: Instant::now() + pause,
            pauses: pauses.clone(),
        };

        for host in targets {
            print_note(&escaped(format!("moving {} to {host}", view.id()).as_bytes()));
            // This entry stays if a FleetLock client gives up, which drops this future.
            self.failed.insert(view.id(), failed(format!("did not start on {host} in time")));
            let moved = move_to(client, view, host, self.move_timeout(view), pending()).await;
            self.failed.remove(&view.id());
            match moved {
                Ok(_) => return Ok(DepartureTask::Moved),
                Err(failure) if failure.is_refused() => {
                    print_note(&failure.message);
                    return Ok(DepartureTask::Done);
                }
                Err(failure) if failure.is_transient() => return Err(failure),
                Err(failure) if self.move_timeout(view).is_zero() => {
                    return Ok(DepartureTask::Wait(format!(
                        "stays on this host: {}",
                        failure.message
                    )));
                }
                Err(failure) => reasons.push(failure.message),
            }
        }

        if reasons.is_empty() {
            return Ok(DepartureTask::Wait(
                "has no standby at the moment: see `quorumctl services`".to_owned(),
            ));
        }
        let reason = format!("works on none of its standbys: {}", reasons.join("; "));
        self.failed.insert(view.id(), failed(reason.clone()));
        Ok(DepartureTask::Wait(reason))
    }
}

fn close_for_jobs(reboots: &mut Reboots, node: &str) {
    let now = now_ms();
    for slot in reboots.rebooting.iter_mut().filter(|slot| slot.node == node) {
        // The time is written again only when half of it has passed, or the clock was set back.
        slot.no_jobs_until_ms.take_if(|until| until.abs_diff(now + NO_JOBS_MS) > NO_JOBS_MS / 2);
        slot.no_jobs_until_ms.get_or_insert(now + NO_JOBS_MS);
    }
}

/// Queries logind, because `systemctl reboot` ignores the inhibitors for root before systemd 257,
/// and fails because of them since then.
async fn is_shutdown_inhibited() -> bool {
    let name = "org.freedesktop.login1";
    let path = "/org/freedesktop/login1";
    let question =
        ["busctl", "get-property", name, path, &format!("{name}.Manager"), "BlockInhibited"];
    Path::new("/run/systemd/system").exists()
        && output_of(&question)
            .await
            .is_ok_and(|it| String::from_utf8_lossy(&it.stdout).contains("shutdown"))
}
