//! Tells systemd about the state of this process (sd_notify(3)).

use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::os::fd::BorrowedFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use quorumd_base::log;
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use rustix::process::Pid;
pub use sd_notify::NotifyState;

/// Sends states to systemd. Does nothing outside systemd. A failure is only logged, because the
/// process works without these notifications.
pub fn notify(states: &[NotifyState<'_>]) {
    try_notify(states);
}

/// Does the same as [`notify()`], and returns true if the states were sent.
pub fn try_notify(states: &[NotifyState<'_>]) -> bool {
    let Some(socket) = connect() else { return false };

    // The queue of a systemd that hangs with its disk fills up. Recurring messages are then
    // dropped, because their senders have leases to renew.
    let is_recurring =
        |state: &NotifyState<'_>| matches!(state, NotifyState::Status(_) | NotifyState::Watchdog);
    if states.first().is_some_and(is_recurring)
        && let Err(error) = socket.set_nonblocking(true)
    {
        log(&error);
    }
    send(&socket, states, &[])
}

/// Makes systemd kill this process unless the next watchdog message arrives within `limit`.
pub fn feed_watchdog(limit: Duration) {
    // The variant of `sd-notify` ends at 71 minutes.
    let limit = format!("WATCHDOG_USEC={}", limit.as_micros());
    notify(&[NotifyState::Watchdog, NotifyState::Custom(&limit)]);
}

/// Returns the time within which systemd expects each watchdog message, if it does.
pub fn watchdog_limit() -> Option<Duration> {
    sd_notify::watchdog_enabled().filter(|limit| !limit.is_zero())
}

/// Returns the [`watchdog_limit`] of the main process of a unit, which its other processes lack.
pub fn watchdog_limit_of(main: Pid) -> Option<Duration> {
    let environment = std::fs::read(format!("/proc/{}/environ", main.as_raw_pid())).ok()?;
    let environment = String::from_utf8_lossy(&environment);
    let micros = environment.split('\0').find_map(|entry| entry.strip_prefix("WATCHDOG_USEC="))?;
    micros.parse().ok().map(Duration::from_micros)
}

/// Connects to systemd. The crate `sd-notify` would not understand an abstract address.
pub fn connect() -> Option<UnixDatagram> {
    let address = std::env::var_os("NOTIFY_SOCKET")?;
    let connected = UnixDatagram::unbound().and_then(|socket| {
        match address.as_bytes().split_first() {
            Some((b'@', name)) => socket.connect_addr(&SocketAddr::from_abstract_name(name)?)?,
            _ => socket.connect(address)?,
        }
        Ok(socket)
    });
    connected.inspect_err(log).ok()
}

/// Sends states with at most one file descriptor. Returns true if they were sent.
pub fn send(socket: &UnixDatagram, states: &[NotifyState<'_>], fds: &[BorrowedFd<'_>]) -> bool {
    let text: String = states.iter().map(|state| format!("{state}\n")).collect();
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut ancillary = SendAncillaryBuffer::new(&mut space);
    assert!(fds.is_empty() || ancillary.push(SendAncillaryMessage::ScmRights(fds)));
    let data = [IoSlice::new(text.as_bytes())];
    let sent = sendmsg(socket, &data, &mut ancillary, SendFlags::empty());
    sent.map_err(io::Error::from).inspect_err(log).is_ok()
}

fn log(error: &io::Error) {
    log::debug!(%error, "cannot notify systemd");
}
