//! `quorumctl bootstrap`: starts a new cluster on empty voters. A restore there begins likewise.

use std::io::ErrorKind;
use std::time::{Duration, Instant};

use clap::Args;
use quorumd_base::limits;
use quorumd_client::{Client, DurationText, Error};
use quorumd_supervisor::exit::{CONDITION_FAILED, Failure, OUTCOME_UNKNOWN, SUCCESS, UNAVAILABLE};
use tokio::time::sleep;

use super::node::{awaits_restore, until_ready};
use crate::session::{Session, duration};

/// Time between two attempts to reach the daemon, or to read its status.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Args, Debug)]
#[command(after_help = "\
Run this once, on any one voter, after you have started the daemons. If the cluster had data, \
mount the volumes instead, or run `quorumctl backup restore FILE`.

Exit status: 0 when the new cluster serves; 4 if a cluster exists or a restore is waiting; 5 if \
not all voters were up and empty in time; 6 if the cluster may have been created, but does not \
serve yet.

Examples:
  quorumctl bootstrap
  quorumctl bootstrap --timeout 5m")]
pub(crate) struct Bootstrap {
    /// How long to wait for all voters to be up and empty, and for the cluster to serve
    #[arg(long, value_name = "DURATION", value_parser = timeout, default_value = "1m")]
    timeout: Duration,
}

impl Bootstrap {
    pub(crate) async fn run(self, session: &Session) -> Result<u8, Failure> {
        let client = &session.client;
        let deadline = Instant::now() + self.timeout;
        while let Err(error) = client.bootstrap(time_left(deadline)).await {
            if !is_daemon_down(&error) || Instant::now() + POLL_INTERVAL >= deadline {
                return Err(error.into());
            }
            sleep(POLL_INTERVAL).await;
        }

        let not_serving = |why: String| {
            let message = format!("the cluster was created, but does not serve yet: {why}");
            Failure::new(OUTCOME_UNKNOWN, message)
        };
        until_ready(client, time_left(deadline)).await.map_err(|it| not_serving(it.message))?;
        let status = client.status().await.map_err(|error| not_serving(error.to_string()))?;
        let text = format!("started the empty cluster {} ({})", status.cluster, status.cluster_id);
        session.output.print(&status, text)?;
        Ok(SUCCESS)
    }
}

/// Creates a cluster that waits for a backup, and returns when that cluster can take it.
pub(super) async fn prepare_restore(client: &Client, timeout: Duration) -> Result<(), Failure> {
    let deadline = Instant::now() + timeout;
    client.bootstrap_for_restore(timeout).await?;
    loop {
        match client.status().await {
            Ok(status) if awaits_restore(&status) => return Ok(()),
            Ok(status) if status.ready => {
                let message = "nothing was restored, because this node belongs to a cluster that \
                               already serves: see `quorumctl status`";
                return Err(Failure::new(CONDITION_FAILED, message));
            }
            _ if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
            _ => {
                let message = "nothing was restored, because the new cluster has no leader yet: \
                               check that all voters run, and repeat this command";
                return Err(Failure::new(UNAVAILABLE, message));
            }
        }
    }
}

/// Parses a duration that the daemon accepts as the time limit of a request.
pub(super) fn timeout(text: &str) -> Result<Duration, String> {
    let (timeout, max) = (duration(text)?, limits::TIMEOUT_MAX.as_duration());
    if timeout.is_zero() || timeout > max {
        return Err(format!("it must be from 1ms to {}", DurationText(max)));
    }
    Ok(timeout)
}

fn time_left(deadline: Instant) -> Duration {
    let left = deadline.saturating_duration_since(Instant::now());
    Duration::from_millis(left.as_millis().max(1) as u64)
}

/// Returns true if the daemon does not listen yet, so that the request was not sent.
fn is_daemon_down(error: &Error) -> bool {
    matches!(error, Error::Connect { source, .. }
        if matches!(source.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused))
}
