//! Notifies systemd (sd_notify(3)) of the daemon's state, and sends the status line that `systemctl
//! status` shows.
//!
//! Ready means that the local socket accepts requests. It does not mean that there is a quorum:
//! otherwise systemd would restart the first node of a cluster again and again (etcd#13785).

use sd_notify::NotifyState;

/// Reports that the local socket accepts requests.
pub(super) fn ready() {
    send(&[NotifyState::Ready]);
}

/// Reports that the files are read again. [`ready`] must follow: a unit of `Type=notify-reload`
/// waits for both.
pub(super) fn reloading() {
    match NotifyState::monotonic_usec_now() {
        Ok(now) => send(&[NotifyState::Reloading, now]),
        Err(error) => tracing::debug!(%error, "cannot read the monotonic clock"),
    }
}

/// Reports that an orderly stop has begun.
pub(super) fn stopping() {
    send(&[NotifyState::Stopping, NotifyState::Status("stopping")]);
}

/// Reports to systemd's watchdog that the node's threads respond.
pub(super) fn watchdog() {
    send(&[NotifyState::Watchdog]);
}

/// Sets the line that `systemctl status` shows.
pub(super) fn status(line: &str) {
    send(&[NotifyState::Status(line)]);
}

/// Sends states to systemd. Does nothing outside systemd. A failure is only logged, because the
/// daemon works without these notifications.
fn send(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        tracing::debug!(%error, "cannot notify systemd");
    }
}
