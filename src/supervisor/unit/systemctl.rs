//! Starts, stops and kills systemd units with systemctl(1).
//!
//! As root, systemctl connects to systemd directly and needs no message bus. Only `start --wait`
//! needs one. `lifecycle.rs` and `stop_order.rs` decide when to start and stop which unit.

use std::io;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use tokio::process::{Child, Command};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::state::{PROPERTIES, UnitState, time_span};

/// How long systemctl may take to respond. After that, the query is repeated.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Limits the threads that repeated queries leave waiting for a hung disk.
static SPAWNS: Semaphore = Semaphore::const_new(8);

/// Starts a unit, and returns true if its start has succeeded. If this future is dropped, a start
/// that is still queued stays in the queue.
pub(crate) async fn start(unit: &str) -> io::Result<bool> {
    // In the default mode, this would cancel a stop that somebody has just ordered.
    // It does not use `spawn`, because a cancelled start must never reach systemd after the stop.
    Ok(systemctl(&["start", "--job-mode=fail", "--", unit]).status().await?.success())
}

/// Starts a unit that this process needs in order to stop. An ordinary start would wait for that
/// stop. Returns true if it has succeeded in time.
pub(crate) async fn start_at_once(unit: &str) -> bool {
    output_of(systemctl(&["start", "--job-mode=ignore-dependencies", "--", unit])).await.is_some()
}

/// Whether a stop waits for other stops that systemd has queued and ordered before it.
#[derive(Clone, Copy)]
pub(crate) enum Order {
    Ignored,
    Kept,
}

/// Stops exactly these units, and cancels their queued starts. Returns true if that has succeeded.
pub(crate) async fn stop(units: &[&UnitState], order: Order) -> bool {
    let mode = match order {
        Order::Ignored => "--job-mode=ignore-dependencies",
        Order::Kept => "--job-mode=ignore-requirements",
    };
    let mut command = systemctl(&["stop", mode, "--"]);
    command.args(units.iter().map(|unit| &unit.id));
    let Some(mut child) = spawn(command).await else { return false };
    child.wait().await.is_ok_and(|status| status.success())
}

/// Lets systemd forget the failures and restarts of units.
pub(crate) async fn reset_failed(units: &[String]) {
    output_of(on_units(&["reset-failed", "--"], units)).await;
}

/// Returns the states of units. Returns `None` if systemd does not respond.
pub(crate) async fn show(units: &[String]) -> Option<Vec<UnitState>> {
    let shown = output_of(on_units(&["show", PROPERTIES, "--"], units)).await?;
    Some(UnitState::read(&shown)).filter(|states| states.len() == units.len())
}

/// Returns a property such as `ExecStop`. Its arguments could pose as other properties.
pub(super) async fn commands(unit: &str, property: &str) -> Option<String> {
    output_of(systemctl(&["show", "--value", &format!("--property={property}"), "--", unit])).await
}

/// Returns the state of a unit, for a command that may block. Returns `None` without systemd.
pub(crate) fn show_blocking(unit: &str) -> Option<UnitState> {
    let mut command = systemctl(&["show", PROPERTIES, "--", unit]);
    let output = command.as_std_mut().stdout(Stdio::piped()).output().ok()?;
    let shown = output.status.success().then(|| String::from_utf8_lossy(&output.stdout))?;
    UnitState::read(&shown).pop()
}

/// Returns true if this host runs without systemd. A systemd that is only slow does not count.
pub(crate) async fn is_missing(units: &[String]) -> bool {
    !Path::new("/run/systemd/system").exists() && show(units).await.is_none()
}

/// Returns the `TimeoutStopSec=` of services that set none.
pub(crate) async fn default_stop_timeout() -> Option<Duration> {
    time_span(&manager_property("DefaultTimeoutStopUSec").await?)
}

pub(crate) async fn is_shutting_down() -> bool {
    manager_property("SystemState").await.is_some_and(|state| state.trim() == "stopping")
}

async fn manager_property(name: &str) -> Option<String> {
    output_of(systemctl(&["show", "--value", "--property", name])).await
}

/// Sends SIGTERM to every process of a unit, even if the unit is inactive.
pub(crate) async fn terminate(unit: &str) {
    output_of(systemctl(&["kill", "--", unit])).await;
}

/// Sends SIGKILL to every process of the units, including those of `ExecStop=`.
pub(crate) async fn kill(units: Vec<String>) {
    output_of(on_units(&["kill", "--signal=KILL", "--"], &units)).await;
}

fn systemctl(arguments: &[&str]) -> Command {
    let mut command = Command::new("systemctl");
    command.args(arguments).stdin(Stdio::null()).stdout(Stdio::null()).kill_on_drop(true);
    // These variables are meant for `quorumctl`. systemctl must not send notifications for it.
    command.env_remove("NOTIFY_SOCKET").env_remove("WATCHDOG_USEC").env_remove("WATCHDOG_PID");
    command
}

fn on_units(arguments: &[&str], units: &[String]) -> Command {
    let mut command = systemctl(arguments);
    command.args(units);
    command
}

/// Loading systemctl from a stalled disk must not block the thread that renews the lease.
async fn spawn(mut command: Command) -> Option<Child> {
    let permit = SPAWNS.acquire().await.ok()?;
    let spawned = spawn_blocking(move || {
        let _permit = permit;
        command.spawn()
    });
    spawned.await.ok()?.ok()
}

/// Returns the output of a command that succeeds in time.
async fn output_of(mut command: Command) -> Option<String> {
    command.stdout(Stdio::piped()).stderr(Stdio::null());
    let output = async { spawn(command).await?.wait_with_output().await.ok() };
    let output = timeout(RESPONSE_TIMEOUT, output).await.ok()??;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}
