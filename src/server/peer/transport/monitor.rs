//! [`Monitor`]: asks the kernel whether a connection delivers what is written to it.
//!
//! `stall.rs` judges the kernel's reports. An idle link needs no timer for this: only a write that
//! finds an acknowledgement overdue starts one. Consensus repeats what gets no response, so such a
//! write follows every loss that matters.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorumd_base::limits::SEGMENT_BYTES_MAX;
use quorumd_base::lock;
use rustix::net::sockopt::set_socket_linger;
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::stall::{Redials, Verdict};
use super::tcp_info::sending;

/// The time between two reports for [`Monitor::until_overdue`].
const OVERDUE_POLL: Duration = Duration::from_millis(25);

/// Watches one connection, which stays open as long as this exists.
pub(in crate::peer) struct Monitor {
    socket: OwnedFd,
    /// True until the kernel reports that everything was delivered.
    is_watching: AtomicBool,
    began_watching: Notify,
    redials: Mutex<Redials>,
}

impl Monitor {
    pub(in crate::peer) fn new(socket: &TcpStream) -> io::Result<Self> {
        Ok(Self {
            socket: socket.as_fd().try_clone_to_owned()?,
            is_watching: AtomicBool::new(false),
            began_watching: Notify::new(),
            redials: Mutex::default(),
        })
    }

    /// Must precede each write. A large one is always watched, because it can block all later ones.
    pub(in crate::peer) fn before_write(&self, bytes: usize) {
        if !self.is_watching.load(Ordering::Relaxed)
            && (bytes > SEGMENT_BYTES_MAX || self.is_overdue())
        {
            self.is_watching.store(true, Ordering::Relaxed);
            self.began_watching.notify_one();
        }
    }

    /// Waits until a replacement should be dialed, and returns the time in which it must connect.
    /// Cancel-safe. Must run in the task that writes.
    pub(in crate::peer) async fn until_stalled(&self) -> Duration {
        loop {
            while !self.is_watching.load(Ordering::Relaxed) {
                self.began_watching.notified().await;
            }

            let verdict = lock(&self.redials).judge(sending(&self.socket));
            match verdict {
                Verdict::Delivered => self.is_watching.store(false, Ordering::Relaxed),
                Verdict::Dial(connect_within) => return connect_within,
                Verdict::Wait(time) => sleep(time).await,
            }
        }
    }

    /// Returns true if the other kernel has acknowledged everything.
    pub(in crate::peer) fn is_delivered(&self) -> bool {
        sending(&self.socket).is_delivered()
    }

    /// Returns true if written data may have been lost.
    pub(in crate::peer) fn is_overdue(&self) -> bool {
        sending(&self.socket).is_overdue()
    }

    /// Waits until written data may have been lost. Polls, so it suits only a short wait.
    pub(in crate::peer) async fn until_overdue(&self) {
        while !self.is_overdue() {
            sleep(OVERDUE_POLL).await;
        }
    }

    /// Makes sure that the kernel sends nothing more after the connection was closed.
    pub(in crate::peer) fn discard_unsent(&self) -> io::Result<()> {
        Ok(set_socket_linger(&self.socket, Some(Duration::ZERO))?)
    }
}
