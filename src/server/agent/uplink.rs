//! Keeps one connection to a member, and replaces it when that member is silent or not ready,
//! when the connection has stalled, or when the token was replaced.
//!
//! The agent leaves a member only for one that is ready. So an election among the voters, or a
//! pause of the agent itself, usually breaks no stream.

use std::collections::{HashSet, VecDeque};
use std::convert::Infallible;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quorumd_base::{lock, log};
use quorumd_support::systemd::{NotifyState, notify};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::Grants;
use super::dial::{Fault, Link, Session, jittered};
use super::interruption::{Cause, Interruptions, SILENT_AFTER};
use super::search::Dialer;
use crate::peer::transport::replacement::StallSeries;
use crate::pki::Urgency;
use crate::sidecar::http::problem::ApiError;

/// So long after [`SILENT_AFTER`], the agent breaks the streams, so that no caller takes them for
/// current.
const DEAD_AFTER: Duration = Duration::from_secs(3);
/// The longest time that a member gets to become ready again, before others are dialed.
const UNREADY_GRACE: Duration = Duration::from_millis(400);
/// The time that the writes in flight get at a member which still responds.
const LEAVING_GRACE: Duration = Duration::from_millis(500);
/// So many different reasons are kept, each of which is logged once.
const FAULTS_MAX: usize = 8;
/// What `systemctl status` shows without a connection.
const SEARCHING: NotifyState<'static> = NotifyState::Status("looking for a member");

/// What the member's last beat has said.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Health {
    /// No beats arrive, or no requests.
    Silent,
    Unready,
    Ready,
}

/// The connection to the current member.
pub(super) struct Uplink {
    current: watch::Sender<Option<(Arc<Link>, Health)>>,
    /// Each address that has failed since the last member was found, and why, latest first.
    faults: Mutex<VecDeque<(String, String)>>,
    /// Limits only the log. Unlike a member, an agent does not repeat what has stalled, so a new
    /// connection helps until a caller does. A pause would cost the other callers their leases.
    stalls: Mutex<StallSeries>,
    interruptions: Mutex<Interruptions>,
    /// True if a caller has had a grant since the member was last ready. The grant may be over by
    /// the time that the interruption is.
    had_holders: AtomicBool,
    /// Has one receiver for each release that is owed, so that a stop can wait for them.
    pub(super) releases: watch::Sender<()>,
}

impl Uplink {
    pub(super) fn new() -> Self {
        Self {
            current: watch::Sender::new(None),
            faults: Mutex::default(),
            stalls: Mutex::new(StallSeries::new()),
            interruptions: Mutex::default(),
            had_holders: false.into(),
            releases: watch::Sender::new(()),
        }
    }

    /// Waits for a member that is at least so healthy.
    pub(super) async fn link(
        &self,
        least: Health,
        within: Duration,
    ) -> Result<Arc<Link>, ApiError> {
        let is_usable =
            |(link, health): &(Arc<Link>, Health)| *health >= least && !link.is_closed();
        let mut current = self.current.subscribe();
        let found =
            timeout(within, current.wait_for(|it| it.as_ref().is_some_and(is_usable))).await;
        let found = found.ok().and_then(|it| Some(it.ok()?.as_ref()?.0.clone()));
        found.ok_or_else(|| self.unavailable())
    }

    /// Waits until this link is replaced, or is less healthy than `least`.
    pub(super) async fn until_lost(&self, link: &Arc<Link>, least: Health) {
        let is_kept = |(current, health): &(Arc<Link>, Health)| {
            Arc::ptr_eq(current, link) && *health >= least
        };
        // This cannot fail, because `self` owns the sender.
        let _ = self.current.subscribe().wait_for(|it| !it.as_ref().is_some_and(is_kept)).await;
    }

    /// Returns the error of a request that no member has received.
    pub(super) fn unavailable(&self) -> ApiError {
        let faults = lock(&self.faults);
        let mut seen = HashSet::new();
        let latest = faults.iter().filter(|(address, _)| seen.insert(address));
        let reasons: String =
            latest.flat_map(|(address, why)| ["; ", address, ": ", why]).collect();
        ApiError::unavailable(format!("this agent reaches no member that is ready{reasons}"))
    }

    /// Describes the interruption that lasts, or has just ended.
    pub(super) fn recent_interruption(&self) -> Option<String> {
        lock(&self.interruptions).recent(Instant::now()).map(|it| it.to_string())
    }

    /// Notes a grant at once, because an interruption may begin before the next beat.
    pub(super) fn note_holder(&self) {
        self.had_holders.store(true, Ordering::Relaxed);
    }

    /// Runs as long as the agent serves.
    pub(super) async fn maintain(&self, mut dialer: Dialer) -> Infallible {
        notify(&[SEARCHING]);
        let mut session = dialer.search(|at, fault| self.report(at, fault)).await;
        loop {
            let Session { link, name, token, .. } = &session;
            if lock(&self.stalls).replaced(Instant::now()) {
                log::info!(
                    member = %link.address, %name, key = %token.key(), "connected to a member"
                );
            }
            let status =
                format!("connected to {} as {name} with key {}", link.address, token.key());
            notify(&[NotifyState::Status(&status)]);
            lock(&self.faults).clear();
            self.note_health(Some(Health::Ready), &dialer.grants);
            self.current.send_replace(Some((link.clone(), Health::Ready)));
            session = self.follow(session, &mut dialer).await;
        }
    }

    /// Uses a session until there is a better one, and returns that.
    async fn follow(&self, mut session: Session, dialer: &mut Dialer) -> Session {
        let grants = dialer.grants.clone();
        loop {
            let mut health = self.next_health(&mut session, Health::Ready, &grants).await;
            grants.candidates.set_barred(&session.barred);
            let has_new_token = dialer.has_new_token(&session);
            if health == Some(Health::Ready) && !has_new_token {
                continue;
            }

            dialer.learn(&session, health);
            let may_recover = health == Some(Health::Unready) && !session.link.is_closed();
            let grace = if may_recover { UNREADY_GRACE } else { Duration::ZERO };
            let mut search = pin!(async {
                sleep(jittered(grace)).await;
                dialer.search(|at, fault| self.report(at, fault)).await
            });
            while let Some(last) = health.filter(|&it| it != Health::Ready || has_new_token) {
                tokio::select! {
                    biased;
                    next = self.next_health(&mut session, last, &grants) => health = next,
                    better = &mut search => {
                        if last != Health::Silent {
                            tokio::spawn(close_later(session));
                        }
                        return better;
                    }
                }
            }
            if health.is_none() {
                drop(session);
                notify(&[SEARCHING]);
                return search.await;
            }
        }
    }

    /// Waits for a beat, or for its absence. Returns `None` if the session is over.
    async fn next_health(
        &self,
        session: &mut Session,
        last: Health,
        grants: &Grants,
    ) -> Option<Health> {
        let patience = if last == Health::Silent { DEAD_AFTER } else { SILENT_AFTER };
        let next = match timeout(patience, session.next_beat()).await {
            Ok(Ok(_)) if session.has_stalled() => {
                lock(&self.stalls).stalled(Instant::now());
                self.report(&session.link.address, &Fault::Stalled);
                Ok(Health::Silent)
            }
            // Until the next retransmission, a lease could expire, or a stopping agent exit.
            Ok(Ok(_)) if session.has_backed_off() => Ok(Health::Silent),
            Ok(Ok(true)) => Ok(Health::Ready),
            Ok(Ok(false)) => Ok(Health::Unready),
            Ok(Err(error)) => Err(error),
            Err(_) if last == Health::Silent => Err(Fault::Silent),
            Err(_) => Ok(Health::Silent),
        };
        let next = next.map_err(|why| self.report(&session.link.address, &why)).ok();
        self.note_health(next, grants);
        if next != Some(last) {
            self.current.send_replace(next.map(|health| (session.link.clone(), health)));
        }
        next
    }

    /// Logs each interruption at its end, when its length is known.
    fn note_health(&self, health: Option<Health>, grants: &Grants) {
        let cause = match health {
            Some(Health::Ready) => None,
            Some(Health::Silent) => Some(Cause::Silent),
            Some(Health::Unready) => Some(Cause::Unready),
            None => Some(Cause::Closed),
        };
        if let Some(cause) = cause {
            return lock(&self.interruptions).failed(cause, Instant::now());
        }

        let ended = lock(&self.interruptions).ready(Instant::now());
        let has_holders = grants.urgency() == Urgency::Holder;
        let had_holders = self.had_holders.swap(has_holders, Ordering::Relaxed);
        let Some(interruption) = ended.map(|it| it.to_string()) else { return };
        if had_holders {
            log::warn!(interruption, "callers had no member while they had locks or leases");
        } else {
            log::info!(interruption, "callers had no member");
        }
    }

    fn report(&self, address: &str, fault: &Fault) {
        let entry = (address.to_owned(), fault.to_string());
        let mut faults = lock(&self.faults);
        if !faults.contains(&entry) {
            log::warn!(reason = %format_args!("{address}: {fault}"), "cannot use a member");
        }
        faults.retain(|earlier| *earlier != entry);
        faults.push_front(entry);
        faults.truncate(FAULTS_MAX);
    }
}

async fn close_later(_session: Session) {
    sleep(LEAVING_GRACE).await;
}
