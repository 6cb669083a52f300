//! [`Monitor`]: finds out whether a connection delivers what is written to it.
//!
//! `stall.rs` judges the kernel's reports. They are read on a timer only once the connection is
//! silent, or a write finds an acknowledgement overdue. `silence.rs` judges what arrives.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quorumd_base::limits::SEGMENT_BYTES_MAX;
use quorumd_base::lock;
use rustix::io::ioctl_fionread;
use rustix::net::sockopt::set_socket_linger;
use tokio::net::TcpStream;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, sleep_until, timeout};

use super::error::PeerError;
use super::replacement::{GiveUp, HelloWait};
use super::shared_stream::SharedStream;
use super::silence::{Pace, Silence, SilenceAction};
use super::stall::{Redials, Sending, Verdict};
use super::tcp_info::{round_trip, sending};

/// The time between two reports while a connection is being replaced.
const POLL_EVERY: Duration = Duration::from_millis(25);
/// The kernel's round trip includes up to this much for delayed acknowledgements.
const ACKNOWLEDGEMENT_DELAY: Duration = Duration::from_millis(40);

/// Watches one connection, which stays open as long as this exists.
pub(in crate::peer) struct Monitor {
    stream: SharedStream,
    /// True until the kernel reports that everything was delivered.
    is_watching: AtomicBool,
    began_watching: Notify,
    redials: Mutex<Redials>,
    silence: Mutex<Silence>,
    /// Holds a permit if the silence must be judged again.
    silence_changed: Notify,
    silent_since: watch::Sender<Option<Instant>>,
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
            silence: Mutex::new(Silence::new(Instant::now())),
            silence_changed: Notify::new(),
            silent_since: watch::Sender::new(None),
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
            self.begin_watching();
        }
    }

    fn begin_watching(&self) {
        self.is_watching.store(true, Ordering::Relaxed);
        self.began_watching.notify_one();
    }

    /// Notes that a message is written, after which something should soon arrive.
    pub(in crate::peer) fn expect_response(&self, now: Instant) {
        if lock(&self.silence).written(now) {
            self.silence_changed.notify_one();
        }
    }

    /// Notes that something has arrived from the peer.
    pub(in crate::peer) fn heard(&self, now: Instant) {
        if lock(&self.silence).heard(now) {
            self.silent_since.send_replace(None);
            self.silence_changed.notify_one();
        }
    }

    /// Judges the silence once, and waits until that is due again. Returns true if a probe must be
    /// sent. `measured` is the round trip of receipts. Cancel-safe.
    pub(in crate::peer) async fn judge_silence(&self, pace: Pace, measured: Duration) -> bool {
        // Receipts measure the whole path, but the kernel notices sooner that it has become longer.
        let of_kernel = self.stream.with_socket(|socket| round_trip(socket));
        let round_trip = measured.max(of_kernel.saturating_sub(ACKNOWLEDGEMENT_DELAY));

        let now = Instant::now();
        let step = lock(&self.silence).judge(pace, round_trip, now);
        match step {
            SilenceAction::Probe => {}
            SilenceAction::Silent => {
                self.silent_since.send_modify(|since| *since = since.or(Some(now)));
                // No further write may follow that would find the probe overdue.
                self.begin_watching();
                self.silence_changed.notified().await;
            }
            SilenceAction::Wait(due) => tokio::select! {
                () = sleep_until(due.into()) => {}
                () = self.silence_changed.notified() => {}
            },
        }
        step == SilenceAction::Probe
    }

    /// Returns since when the connection has counted as silent.
    pub(in crate::peer) fn silent_since(&self) -> Option<Instant> {
        *self.silent_since.borrow()
    }

    /// Returns for how long the connection has counted as silent.
    pub(in crate::peer) fn silent_for(&self) -> Option<Duration> {
        self.silent_since().map(|since| since.elapsed())
    }

    /// Returns true if something has arrived that was not read yet, and so has ended no silence.
    pub(in crate::peer) fn has_unread(&self) -> bool {
        self.stream.with_socket(|socket| ioctl_fionread(socket)).is_ok_and(|bytes| bytes > 0)
    }

    /// Waits until the connection is silent.
    pub(in crate::peer) async fn until_silent(&self) {
        // This cannot fail, because `self` owns the sender.
        let _ = self.silent_since.subscribe().wait_for(Option::is_some).await;
    }

    /// Waits until the connection is not silent.
    pub(in crate::peer) async fn until_heard(&self) {
        // This cannot fail, because `self` owns the sender.
        let _ = self.silent_since.subscribe().wait_for(Option::is_none).await;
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

    /// Returns true if the kernel has a reason for a silence. For data that is under way, waits
    /// until it is acknowledged or sent again.
    pub(in crate::peer) async fn explains_silence(&self) -> bool {
        let is_undecided = |sending: Sending| !sending.is_delivered() && !sending.is_overdue();
        let decided = async {
            while is_undecided(self.sending()) {
                sleep(POLL_EVERY).await;
            }
        };
        // A busy connection always has data under way.
        let _ = timeout(2 * self.sending().timeout, decided).await;
        self.is_overdue()
    }

    /// Waits until written data may have been lost. Polls, so it suits only a short wait.
    pub(in crate::peer) async fn until_overdue(&self) {
        while !self.is_overdue() {
            sleep(POLL_EVERY).await;
        }
    }

    /// Keeps the kernel from sending anything again after the connection is closed.
    pub(in crate::peer) fn abandon(&self) {
        // If this fails, a hello may arrive late, as it may after a delay on the path.
        let _ = self.stream.with_socket(|it| set_socket_linger(it, Some(Duration::ZERO)));
    }

    /// Waits until the hello on `new`, which is to replace this connection, must be given up.
    pub(in crate::peer) async fn until_hello_fails(&self, new: &Monitor) -> GiveUp {
        let (mut wait, began) = (HelloWait::default(), Instant::now());
        loop {
            sleep(POLL_EVERY).await;
            if let Some(reason) = wait.judge(began.elapsed(), self.sending(), new.sending()) {
                return reason;
            }
        }
    }
}
