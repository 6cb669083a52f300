//! Decides when a connection must be replaced by a new one, because it has stalled, is silent
//! or is too old, or because its certificate is no longer trusted.
//!
//! `link.rs` moves the link to its new connection.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use quorumd_base::{Rng, lock, log};
use quorumd_engine::wire::HelloRefusal;
use quorumd_support::os::Backoff;
use tokio::time::{sleep, sleep_until};

use super::PeerError;
use super::hello::{self, OpenedConnection, VerifiedChain};
use super::links::{LinkContext, Peer};
use super::transport::jitter::{between, upper_half};
use super::transport::monitor::Monitor;
use super::transport::replacement::StallSeries;
use super::transport::silence::SECOND_LOOK;

/// Longest random wait after the TLS settings changed, so that members do not all dial each other
/// at the same moment.
const SPREAD_MAX: Duration = Duration::from_millis(200);
/// The longest waits between attempts to renew.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(15));
/// The longest times from one dial beside a silent connection to the next.
const SILENT_PAUSES: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(2));
/// The longest random wait before the first of these dials, unless the link is between voters. The
/// learners all find a paused leader silent at once. A longer wait would cost them short leases.
const SILENT_SPREAD_MAX: Duration = Duration::from_millis(250);
/// The longest waits after such a dial has timed out. A paused leader must later work through the
/// handshakes that all learners have given up.
const TIMEOUT_PAUSES: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(8));
/// After so much silence, a connection is replaced even if the last replacements were silent too.
/// No kernel would end it.
const PAUSED_FOR_MAX: Duration = Duration::from_secs(8);
/// The time in which both kernels send again what a partition has lost, or end the connection.
const KERNEL_RECOVERS_WITHIN: Duration = Duration::from_secs(5);
/// How long a hello may be without a response before the peer is dialed again.
const HELLO_PATIENCE: Duration = Duration::from_secs(2);
/// The time in which a peer that has resumed responds to an earlier hello.
const RESUMES_WITHIN: Duration = Duration::from_millis(500);

/// Waits until a connection has stalled although a new one can be opened, and returns the new one.
pub(super) async fn open_after_stall(
    shared: &LinkContext,
    peer: &Peer,
    monitor: &Arc<Monitor>,
    stalls: &mut StallSeries,
) -> OpenedConnection {
    loop {
        let stall = monitor.until_stalled().await;
        stalls.stalled(Instant::now());
        if stalls.is_paused(Instant::now()) {
            continue;
        }

        match hello::open_connection(shared, peer, peer.ip(), Some(stall)).await {
            Ok(opened) if monitor.is_overdue() => {
                if stalls.replaced(Instant::now()) {
                    log::info!(peer = %peer.name, "a connection delivers nothing; replacing it");
                }
                return opened;
            }
            Ok(_) => log::debug!(peer = %peer.name, "a stalled connection delivers again"),
            // If the peer stays unreachable, the kernel ends the connection, which is reported.
            Err(error) => {
                log::debug!(peer = %peer.name, reason = %error, "cannot replace a connection");
            }
        }
    }
}

/// The kind of a silent link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ends {
    /// These links are few, and an election may wait for them.
    Voters,
    /// Hundreds of these links can become silent together.
    WithLearner,
}

/// The times of the dials during one silence.
struct Schedule {
    /// The earliest time of the next dial. `None` until the first one is planned.
    due: Option<Instant>,
    pauses: Backoff,
    timeout_pauses: Backoff,
}

impl Schedule {
    const NEW: Self = Self { due: None, pauses: SILENT_PAUSES, timeout_pauses: TIMEOUT_PAUSES };

    fn next(&mut self, ends: Ends, rng: &mut Rng, now: Instant) -> Instant {
        *self.due.get_or_insert_with(|| match ends {
            Ends::Voters => now,
            Ends::WithLearner => now + between(rng, Duration::ZERO, SILENT_SPREAD_MAX),
        })
    }

    fn began(&mut self, rng: &mut Rng, now: Instant) {
        self.due = Some(now + upper_half(rng, self.pauses.pause()));
    }

    fn timed_out(&mut self, ends: Ends, rng: &mut Rng, now: Instant) {
        if ends == Ends::WithLearner {
            self.due = Some(now + upper_half(rng, self.timeout_pauses.pause()));
        }
    }
}

/// The dials beside the silent connections with one peer.
///
/// A paused peer completes no handshake, so it has one dial waiting, which ends when it resumes.
pub(super) struct SilenceDials<'a> {
    shared: &'a LinkContext,
    peer: &'a Peer,
    rng: Rng,
    schedule: Schedule,
    series: StallSeries,
}

impl<'a> SilenceDials<'a> {
    pub(super) fn new(shared: &'a LinkContext, peer: &'a Peer, rng: Rng) -> Self {
        Self { shared, peer, rng, schedule: Schedule::NEW, series: StallSeries::new() }
    }

    /// Waits until a connection has stayed silent during the whole handshake of a new one, and
    /// returns the new one. Cancel-safe.
    pub(super) async fn open_connection(&mut self, monitor: &Monitor) -> OpenedConnection {
        loop {
            if monitor.silent_since().is_none() {
                self.schedule = Schedule::NEW;
                monitor.until_silent().await;
            }
            tokio::select! {
                biased;
                () = monitor.until_heard() => {}
                opened = self.dial(monitor) => return opened,
            }
        }
    }

    async fn dial(&mut self, monitor: &Monitor) -> OpenedConnection {
        let Self { shared, peer, .. } = *self;
        loop {
            let are_voters = lock(&shared.fellow_voters).contains(&peer.node);
            let ends = if are_voters { Ends::Voters } else { Ends::WithLearner };
            sleep_until(self.schedule.next(ends, &mut self.rng, Instant::now()).into()).await;
            let now = Instant::now();
            self.schedule.began(&mut self.rng, now);
            self.series.stalled(now);

            let is_paused =
                self.series.is_paused(now) && monitor.silent_for() < Some(PAUSED_FOR_MAX);
            if is_paused {
                continue;
            }
            // `open_after_stall` is then in charge, which spends no handshake on a partition.
            if monitor.explains_silence().await {
                self.wait_until(now + KERNEL_RECOVERS_WITHIN);
                continue;
            }

            match hello::open_connection(shared, peer, peer.ip(), None).await {
                Ok(opened) => {
                    // A peer that has just resumed responds on both connections, in any order.
                    sleep(SECOND_LOOK).await;
                    return opened;
                }
                Err(error) => {
                    log::debug!(peer = %peer.name, reason = %error, "cannot reach a silent peer");
                    if error == PeerError::TimedOut {
                        self.schedule.timed_out(ends, &mut self.rng, Instant::now());
                    }
                }
            }
        }
    }

    /// Notes that either node has replaced the connection that `old` watches.
    pub(super) fn replaced(&mut self, old: &Monitor) {
        self.schedule = Schedule::NEW;
        if old.silent_for().is_none() {
            return;
        }

        let now = Instant::now();
        self.series.stalled(now);
        if self.series.replaced(now) && !old.is_overdue() {
            log::info!(peer = %self.peer.name, "nothing arrives on a connection; replacing it");
        }
    }

    /// Sets the time of the next dial during the current silence.
    pub(super) fn wait_until(&mut self, due: Instant) {
        self.schedule.due = Some(due);
    }
}

/// Waits until a hello without a response is known to be lost, because a daemon with the peer's
/// name completes a later handshake. That the hello was acknowledged may only be a proxy's word.
pub(super) async fn until_hello_is_overtaken(shared: &LinkContext, peer: &Peer) {
    loop {
        sleep(HELLO_PATIENCE).await;
        if hello::open_connection(shared, peer, peer.ip(), None).await.is_ok() {
            return sleep(RESUMES_WITHIN).await;
        }
    }
}

/// The renewal of one connection.
pub(super) struct Renewal<'a> {
    shared: &'a LinkContext,
    peer: &'a Peer,
    verified: VerifiedChain,
    rng: &'a mut Rng,
    /// The time of the next attempt to replace the connection.
    due: Instant,
    pauses: Backoff,
    /// Set while the peer's certificate is not trusted: when the connection must end, and why.
    distrusted: Option<(Instant, PeerError)>,
}

impl<'a> Renewal<'a> {
    pub(super) fn new(
        shared: &'a LinkContext,
        peer: &'a Peer,
        verified: VerifiedChain,
        rng: &'a mut Rng,
    ) -> Self {
        let age_max = shared.options.connection_age_max;
        let due = Instant::now() + between(rng, age_max / 4 * 3, age_max);
        Self { shared, peer, verified, rng, due, pauses: PAUSES, distrusted: None }
    }

    /// Waits until the connection must be renewed, and returns a new connection. The new one may
    /// replace the old one after the peer has accepted its hello.
    ///
    /// Fails only if the peer's certificate is no longer trusted, and the peer could not be reached
    /// with another one in time. If the future is dropped, the attempt starts again at the next
    /// call.
    pub(super) async fn open_connection(&mut self) -> Result<OpenedConnection, PeerError> {
        loop {
            let next = self.distrusted.map_or(self.due, |(end, _)| self.due.min(end));
            let mut ip = self.peer.ip();
            tokio::select! {
                () = sleep_until(next.into()) => {}
                // A hello from another IP address was refused (`incumbent.rs`). Whoever has the
                // member's address gets the link, so this dial ignores the link's IP address.
                () = self.peer.callback_due.notified() => (self.due, ip) = (Instant::now(), None),
                () = self.verified.tls.changed() => {
                    self.due = Instant::now() + between(self.rng, Duration::ZERO, SPREAD_MAX);
                }
            }

            self.check_certificate();
            let now = Instant::now();
            if let Some((end, error)) = self.distrusted
                && now >= end
            {
                return Err(error);
            }

            if now < self.due {
                continue;
            }
            match hello::open_connection(self.shared, self.peer, ip, None).await {
                Ok(opened) => return Ok(opened),
                Err(error) => self.failed(error),
            }
        }
    }

    fn check_certificate(&mut self) {
        let current = self.verified.tls.current();
        let checked = current.verify(&self.verified.chain, SystemTime::now());
        self.distrusted = checked.err().map(|error| {
            let end = Instant::now() + self.shared.options.distrusted_age_max;
            (self.distrusted.map_or(end, |(end, _)| end), PeerError::from(&error))
        });
    }

    /// Chooses the time of the next attempt, if the renewal was due. After a stall, only the
    /// kernel's next failure causes one.
    pub(super) fn postpone(&mut self) {
        let now = Instant::now();
        if self.due <= now {
            self.due = now + upper_half(self.rng, self.pauses.pause());
        }
    }

    /// Records that an attempt to replace the connection failed, and postpones the next one.
    pub(super) fn failed(&mut self, error: PeerError) {
        self.postpone();
        if error == PeerError::Refused(HelloRefusal::NotReady) {
            return self.peer.expect_callback();
        }

        let Peer { name, .. } = self.peer;
        self.peer.failed(error);
        if !self.shared.refusals.record(error, name, Instant::now()) {
            return;
        }
        if error.is_ordinary() {
            log::info!(peer = %name, reason = %error, "cannot renew the link to a peer yet");
        } else {
            log::warn!(
                peer = %name, address = self.peer.address(), reason = %error,
                "cannot renew the link to a peer; still using the old one"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn only_voters_dial_each_other_at_once() {
        let now = Instant::now();
        let first = |ends, seed| {
            let mut schedule = Schedule::NEW;
            schedule.next(ends, &mut Rng::new(seed), now) - now
        };
        assert_eq!(first(Ends::Voters, 1), Duration::ZERO);

        let waits = BTreeSet::from_iter((0..100).map(|seed| first(Ends::WithLearner, seed)));
        assert!(waits.len() > 90);
        assert!(waits.iter().all(|wait| *wait <= SILENT_SPREAD_MAX));
    }

    #[test]
    fn learners_dial_ever_more_rarely_while_handshakes_time_out() {
        let (mut rng, mut now) = (Rng::new(1), Instant::now());
        let (mut voter, mut learner) = (Schedule::NEW, Schedule::NEW);
        for most in [1, 2, 4, 8, 8].map(Duration::from_secs) {
            voter.began(&mut rng, now);
            learner.began(&mut rng, now);
            now += hello::HANDSHAKE_TIMEOUT;
            voter.timed_out(Ends::Voters, &mut rng, now);
            learner.timed_out(Ends::WithLearner, &mut rng, now);

            assert!(voter.next(Ends::Voters, &mut rng, now) <= now);
            let wait = learner.next(Ends::WithLearner, &mut rng, now) - now;
            assert!((most / 2..=most).contains(&wait), "{wait:?}");
        }
    }
}
