//! [`Monitor`]: asks the kernel whether a connection delivers what is written to it.
//!
//! `stall.rs` judges the kernel's reports. An idle link needs no timer for this: only a write that
//! finds an acknowledgement overdue starts one. Consensus repeats what gets no response, so such a
//! write follows every loss that matters.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quorumd_base::limits::SEGMENT_BYTES_MAX;
use quorumd_base::lock;
use rustix::net::sockopt::set_socket_linger;
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::error::PeerError;
use super::replacement::{GiveUp, HelloWait};
use super::shared_stream::SharedStream;
use super::stall::{Redials, Sending, Verdict};
use super::tcp_info::{round_trip, sending};

/// The time between two reports while a connection is being replaced.
const POLL_EVERY: Duration = Duration::from_millis(25);

/// Watches one connection, which stays open as long as this exists.
pub(in crate::peer) struct Monitor {
    stream: SharedStream,
    /// True until the kernel reports that everything was delivered.
    is_watching: AtomicBool,
    began_watching: Notify,
    redials: Mutex<Redials>,
}

/// The permission for one dial of a replacement.
#[derive(Clone)]
pub(in crate::peer) struct Stall {
    monitor: Arc<Monitor>,
    connect_within: Duration,
}

impl Stall {
    /// Returns the new connection if it shows that the old one must be replaced.
    pub(in crate::peer) async fn if_confirmed(
        self,
        connecting: impl Future<Output = Result<TcpStream, PeerError>>,
    ) -> Result<TcpStream, PeerError> {
        let Self { monitor, connect_within } = self;
        let socket =
            timeout(connect_within, connecting).await.map_err(|_| PeerError::TimedOut)??;
        let is_confirmed = lock(&monitor.redials).connected(
            monitor.sending(),
            round_trip(&socket),
            Instant::now(),
        );
        if is_confirmed { Ok(socket) } else { Err(PeerError::TimedOut) }
    }
}

impl Monitor {
    pub(in crate::peer) fn new(stream: SharedStream) -> Self {
        Self {
            stream,
            is_watching: AtomicBool::new(false),
            began_watching: Notify::new(),
            redials: Mutex::default(),
        }
    }

    fn sending(&self) -> Sending {
        self.stream.with_socket(|socket| sending(socket))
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

    /// Waits until a replacement should be dialed. Cancel-safe. Must run in the task that writes.
    pub(in crate::peer) async fn until_stalled(self: &Arc<Self>) -> Stall {
        loop {
            while !self.is_watching.load(Ordering::Relaxed) {
                self.began_watching.notified().await;
            }

            let verdict = lock(&self.redials).judge(self.sending(), Instant::now());
            match verdict {
                Verdict::Delivered => self.is_watching.store(false, Ordering::Relaxed),
                Verdict::Dial(connect_within) => {
                    return Stall { monitor: Arc::clone(self), connect_within };
                }
                Verdict::Wait(time) => sleep(time).await,
            }
        }
    }

    /// Returns true if neither side nor the kernel has ended the connection.
    pub(in crate::peer) fn is_open(&self) -> bool {
        self.sending().is_open
    }

    /// Returns true if written data may have been lost.
    pub(in crate::peer) fn is_overdue(&self) -> bool {
        self.sending().is_overdue()
    }

    /// Waits until written data may have been lost. Polls, so it suits only a short wait.
    pub(in crate::peer) async fn until_overdue(&self) {
        while !self.is_overdue() {
            sleep(POLL_EVERY).await;
        }
    }

    /// Waits until the hello on `new`, which is to replace this connection, must be given up. The
    /// kernel then does not send it again after `new` is closed.
    pub(in crate::peer) async fn until_hello_fails(&self, new: Monitor) -> GiveUp {
        let (mut wait, began) = (HelloWait::default(), Instant::now());
        loop {
            sleep(POLL_EVERY).await;
            if let Some(reason) = wait.judge(began.elapsed(), self.sending(), new.sending()) {
                // If this fails, the hello may arrive late, as it may after a delay on the path.
                let _ = new.stream.with_socket(|it| set_socket_linger(it, Some(Duration::ZERO)));
                return reason;
            }
        }
    }
}
