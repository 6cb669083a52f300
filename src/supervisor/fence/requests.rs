//! The requests of a supervisor to the fencer, which is started when it is first needed.
//!
//! Each connection carries one request and its response, as JSON. Only root can reach the socket.
//! An upgrade restarts neither side, so the existing requests must keep their form.

use std::io::{self, BufReader};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::deadlines::{self, Deadlines};
use super::host::{RUNTIME_ROOT, runtime_directory};
use super::{Fence, watchdog};
use crate::kernel::disk::Disk;
use crate::unit::systemctl;

const UNIT: &str = "quorumd-fence.service";
/// The check also starts a fencer that was stopped, well within the timeout of the watchdog.
const CHECK_EVERY: Duration = Duration::from_secs(1);
const PING_EVERY: Duration = Duration::from_secs(5);
/// For requests that touch no disk. This includes the start of the fencer on a busy host.
const RESPONSE_WITHIN: Duration = Duration::from_secs(20);
/// A restart of the fencer breaks a request, which must not move a service.
const ATTEMPTS: usize = 3;
const RETRY_PAUSE: Duration = Duration::from_millis(200);

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Request {
    Ping,
    CheckWatchdog { ttl: Duration },
    ArmWatchdog { ttl: Duration },
    ReleaseDisk(Disk),
}

/// An error is a reason for people.
pub(super) type Response = Result<(), String>;

pub(super) fn socket() -> PathBuf {
    runtime_directory().join("socket")
}

/// Serves one connection in the fencer.
pub(super) fn serve(
    stream: &std::os::unix::net::UnixStream,
    respond: impl FnOnce(Request) -> Response,
) -> serde_json::Result<()> {
    let request = serde_json::from_reader(BufReader::new(stream))?;
    serde_json::to_writer(stream, &respond(request))
}

/// Returns when the fencer enforces the deadline that the caller has just created.
pub(crate) async fn arm(fence: Fence, ttl: Duration) -> Result<(), String> {
    let request =
        if fence == Fence::Watchdog { Request::ArmWatchdog { ttl } } else { Request::Ping };
    send_with_timeout(&request).await
}

/// Returns when the watchdog is off, or armed for another service. The caller has removed its own
/// deadline.
pub(crate) async fn until_disarmed() {
    let is_needed = || {
        let deadlines = Deadlines::default().read(&deadlines::directory());
        deadlines.iter().any(|deadline| deadline.fence == Fence::Watchdog)
    };
    while watchdog::is_armed() && !is_needed() {
        // This starts a fencer that was stopped. After a failure, the next attempt follows.
        let _ = send_with_timeout(&Request::Ping).await;
        sleep(RETRY_PAUSE).await;
    }
}

/// Starts the fencer whenever it does not run, because `Restart=` does not undo a manual stop.
pub(crate) async fn keep_fencer_running() {
    loop {
        // The supervisor reports a missing fencer when it starts its units.
        let _ = send_with_timeout(&Request::Ping).await;
        sleep(PING_EVERY).await;
    }
}

/// Checks the watchdog from now on. The value says why this host has no usable one.
pub(crate) async fn keep_checking_watchdog(ttl: Duration) -> watch::Receiver<Option<String>> {
    let request = Request::CheckWatchdog { ttl };
    let (sender, receiver) = watch::channel(send_with_timeout(&request).await.err());
    tokio::spawn(async move {
        loop {
            sleep(CHECK_EVERY).await;
            sender.send_replace(send_with_timeout(&request).await.err());
        }
    });
    receiver
}

/// Runs [`Disk::release`] in the fencer, or else with the privileges of this process.
pub(crate) async fn release_disk(disk: Disk) -> Option<String> {
    match send(&Request::ReleaseDisk(disk.clone())).await {
        Ok(response) => response.err(),
        Err(_) => spawn_blocking(move || disk.release()).await.expect("probing does not panic"),
    }
}

async fn send_with_timeout(request: &Request) -> Response {
    let sent = async { timeout(RESPONSE_WITHIN, send(request)).await? };
    sent.await.map_err(|error| {
        format!("{UNIT}, which owns sysrq and the watchdog, does not respond: {error}")
    })?
}

async fn send(request: &Request) -> io::Result<Response> {
    if !Path::new(RUNTIME_ROOT).exists() {
        return Err(io::Error::other(format!("{RUNTIME_ROOT} is missing")));
    }
    for _ in 1..ATTEMPTS {
        if let Ok(response) = exchange(request).await {
            return Ok(response);
        }
        if !systemctl::start_at_once(UNIT).await {
            sleep(RETRY_PAUSE).await;
        }
    }
    exchange(request).await
}

async fn exchange(request: &Request) -> io::Result<Response> {
    let mut stream = UnixStream::connect(socket()).await?;
    stream.write_all(&serde_json::to_vec(request)?).await?;
    stream.shutdown().await?;

    let mut response = Vec::new();
    stream.read_to_end(&mut response).await?;
    Ok(serde_json::from_slice(&response)?)
}
