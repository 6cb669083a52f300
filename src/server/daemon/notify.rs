//! Notifies systemd (sd_notify(3)) of the daemon's state, and sends the status line that `systemctl
//! status` shows.
//!
//! Ready means that the local socket accepts requests. It does not mean that there is a quorum:
//! otherwise systemd would restart the first node of a cluster again and again (etcd#13785).

use crate::support::systemd::{NotifyState, notify};

/// Reports that the local socket accepts requests.
pub(super) fn ready() {
    notify(&[NotifyState::Ready]);
}

/// Reports that the files are read again. [`ready`] must follow: a unit of `Type=notify-reload`
/// waits for both.
pub(super) fn reloading() {
    match NotifyState::monotonic_usec_now() {
        Ok(now) => notify(&[NotifyState::Reloading, now]),
        Err(error) => tracing::debug!(%error, "cannot read the monotonic clock"),
    }
}

/// Reports that an orderly stop has begun.
pub(super) fn stopping() {
    notify(&[NotifyState::Stopping, NotifyState::Status("stopping")]);
}

/// Reports to systemd's watchdog that the node's threads respond.
pub(super) fn watchdog() {
    notify(&[NotifyState::Watchdog]);
}

/// Sets the line that `systemctl status` shows.
pub(super) fn status(line: &str) {
    notify(&[NotifyState::Status(line)]);
}
