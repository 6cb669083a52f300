//! Holds a lock on one host, and notices if its lease is ever not valid.
//!
//! Like the Rust client, a holder confirms its lease ten times within the time to live. While its
//! daemon restarts, it relies on the last confirmation.

use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use serde::Deserialize;
use serde_json::json;
use tokio::task::JoinHandle;
use tokio::time::{MissedTickBehavior, interval, sleep};

use crate::api::Api;
use crate::host::Host;

pub const TTL: Duration = Duration::from_secs(3);
const CONFIRM_INTERVAL: Duration = TTL.checked_div(10).expect("the divisor is not zero");
/// A keepalive that takes longer is followed by a local read, as in the Rust client.
const SLOW_KEEPALIVE: Duration = Duration::from_millis(50);

/// The `bind` of a lease. Both kinds survive a restart of the daemon.
#[derive(Clone, Copy, ValueEnum)]
pub enum Bind {
    /// The daemon renews the lease, as for the client libraries
    Process,
    /// The holder sends keepalives, as the supervisor of a service does
    None,
}

/// The holder of the lock that is named after its host.
pub struct Holder {
    pub lock: String,
    pub token: u64,
    validity: Arc<Mutex<Validity>>,
    task: JoinHandle<()>,
}

/// What the daemon has told a holder.
struct Validity {
    until: Instant,
    /// The least time that was left since [`Holder::take_least_time_left`].
    least_left: Duration,
    /// Why the latest confirmation has failed, if it has.
    error: Option<String>,
    /// How the lease was lost. A later confirmation does not undo a loss.
    loss: Option<String>,
}

/// Confirms one lease.
struct Confirmer {
    api: Api,
    lease: String,
    bind: Bind,
    validity: Arc<Mutex<Validity>>,
}

#[derive(Deserialize)]
struct Lease {
    lease: String,
    valid_for_ms: Option<u64>,
}

#[derive(Deserialize)]
struct Held {
    token: u64,
    valid_for_ms: u64,
}

impl Holder {
    /// Acquires the lock of `host` under a new lease, and holds it until the holder is dropped.
    pub async fn acquire(host: &Host, bind: Bind) -> Result<Self> {
        let mut api = host.api();
        let lease = grant(&mut api, bind).await?;
        let (target, body) = (format!("/v1/locks/{}", host.name), json!({ "lease": lease }));
        let sent = Instant::now();
        let held: Held = match api.json("POST", &target, &body.to_string()).await {
            Ok(held) => held,
            Err(error) => {
                // The lease may hold the lock all the same, which would block the next attempt.
                let _ = api.call("DELETE", &format!("/v1/leases/{lease}"), "").await;
                eprintln!("  {error:#}");
                return Err(error);
            }
        };
        let until = valid_until(sent, held.valid_for_ms);
        let validity = Validity { until, least_left: TTL, error: None, loss: None };
        let validity = Arc::new(Mutex::new(validity));
        let task = tokio::spawn(Confirmer { api, lease, bind, validity: validity.clone() }.run());
        Ok(Self { lock: host.name.clone(), token: held.token, validity, task })
    }

    /// Returns how close the lease has come to its end since the last call.
    pub fn take_least_time_left(&self) -> Duration {
        std::mem::replace(&mut checked(&self.validity).least_left, TTL)
    }

    /// Returns how the lease was lost, if it was.
    pub fn loss(&self) -> Option<String> {
        checked(&self.validity).loss.clone()
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn grant(api: &mut Api, bind: Bind) -> Result<String> {
    let bind = match bind {
        Bind::Process => "process",
        Bind::None => "none",
    };
    let body = json!({ "ttl": format!("{}s", TTL.as_secs()), "bind": bind }).to_string();
    Ok(api.json::<Lease>("POST", "/v1/leases", &body).await?.lease)
}

impl Confirmer {
    async fn run(mut self) {
        // The daemon renews at the same interval from the grant on. Without a random offset, every
        // run would sample the same age of the last renewal.
        let percent = RandomState::new().hash_one(&self.lease) % 100;
        sleep(CONFIRM_INTERVAL * percent as u32 / 100).await;

        let mut due = interval(CONFIRM_INTERVAL);
        due.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            due.tick().await;
            let error = self.confirm().await.err();
            checked(&self.validity).error = error.map(|error| format!("{error:#}"));
        }
    }

    async fn confirm(&mut self) -> Result<()> {
        if let Bind::None = self.bind {
            let sent = Instant::now();
            self.extend("POST", "/keepalive").await?;
            if sent.elapsed() < SLOW_KEEPALIVE {
                return Ok(());
            }
        }
        self.extend("GET", "?consistency=local").await
    }

    /// Sends a request about the lease, and records the validity in its response.
    async fn extend(&mut self, method: &str, suffix: &str) -> Result<()> {
        let (sent, target) = (Instant::now(), format!("/v1/leases/{}{suffix}", self.lease));
        let lease: Lease = self.api.json(method, &target, "").await?;
        let valid_for_ms = lease.valid_for_ms.context("the daemon does not renew the lease")?;
        ensure!(valid_for_ms > 0, "the daemon reports that the lease is not valid");
        let mut validity = checked(&self.validity);
        validity.until = validity.until.max(valid_until(sent, valid_for_ms));
        Ok(())
    }
}

/// Counts from before the request, and allows for a slow clock, as `docs/reference/api.md` tells
/// holders to.
fn valid_until(sent: Instant, valid_for_ms: u64) -> Instant {
    sent + Duration::from_millis(valid_for_ms) * 15 / 16
}

/// Locks the validity, and first compares it with the clock. No extension can thus hide a gap.
fn checked(validity: &Mutex<Validity>) -> MutexGuard<'_, Validity> {
    let mut validity = validity.lock().expect("no holder panics");
    let left = validity.until.saturating_duration_since(Instant::now());
    validity.least_left = validity.least_left.min(left);
    if left.is_zero() && validity.loss.is_none() {
        let reason = validity.error.as_deref().unwrap_or("no renewal arrived in time");
        validity.loss = Some(format!("the lease had run out at {}: {reason}", time_of_day()));
    }
    validity
}

/// Returns the time in UTC, by which a loss can be found in the logs of the daemons.
fn time_of_day() -> String {
    let seconds = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    format!("{:02}:{:02}:{:02}", seconds / 3600 % 24, seconds / 60 % 60, seconds % 60)
}
