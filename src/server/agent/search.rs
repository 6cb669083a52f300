//! Decides which address to dial next, and when, until a member is ready.
//!
//! The configured addresses and the members' hints are dialed on separate schedules, because either
//! list may lead nowhere: a token can be outdated, and hints are useless behind a load balancer.
//! Only a member that has accepted a connection delays both.

use std::sync::Arc;
use std::time::Duration;

use quorumd_support::os::random_u64;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::dial::{Fault, Introduction, Session, connect, jittered};
use super::names::MemberNames;
use super::{Grants, Options, token_file};
use crate::pki::{AgentToken, Pin, Urgency};

/// The longest wait for each attempt that is still open, before another address is dialed.
const STAGGER: Duration = Duration::from_millis(400);
/// The longest time by which the more promising list is dialed before the other.
const HEAD_START: Duration = Duration::from_millis(200);
/// The pause after a pass doubles up to this. It is well below what the shortest step has to spare.
const PAUSE_MAX: Duration = Duration::from_millis(1_600);
/// The longest pause in a hurry. After an outage of 3 s, a leader has half a second to renew.
const HURRIED_PAUSE: Duration = Duration::from_millis(200);
/// For so long at the start of a search, an agent with holders is in a hurry.
const HURRY_FOR: Duration = Duration::from_secs(4);
/// The longest wait for each member that is in its handshake, before another is dialed. Such a
/// member is more often busy than hung, and quick attempts of thousands of agents would keep all
/// members busy for ever.
const PATIENCE: Duration = Duration::from_millis(1_600);
/// How much longer an agent waits that has just started, until a caller requests or renews a grant.
/// Agents often start together, and their second attempts would keep the holders waiting. With one
/// hung member, the sum stays below the time for which a request waits for a member.
const PATIENCE_AT_START: Duration = Duration::from_secs(3);

/// Knows where members may be.
pub(super) struct Dialer {
    options: Options,
    grants: Arc<Grants>,
    names: MemberNames,
    hints: Vec<String>,
    /// The CAs that the last member trusted. Members trust a new CA before any of them uses it, so
    /// a running agent outlasts a rotation.
    cas: Vec<Pin>,
    /// The member that the agent is leaving.
    last: Option<String>,
    /// The pass of the last result. The next search begins with the next IP address of each name.
    last_pass: usize,
    token_in_file: watch::Receiver<AgentToken>,
}

/// Where an address comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    /// `--members`, or else the token.
    Configured,
    Hint,
}

/// When to dial the addresses of one source. Each pass tries all of them once.
struct Schedule {
    source: Source,
    due: Instant,
    /// The rest of this pass.
    untried: std::vec::IntoIter<String>,
    pass: usize,
    pause: Duration,
    open_attempts: u32,
}

/// One address in one pass.
struct Attempt {
    source: Source,
    address: String,
    pass: usize,
}

impl Dialer {
    pub(super) fn new(options: Options, grants: Arc<Grants>) -> Self {
        let (names, hints, cas, last) = Default::default();
        let last_pass = usize::from(random_u64() as u16);
        let token_in_file = token_file::follow(options.token_file.clone(), options.token.clone());
        let dialer = Self { options, grants, names, hints, cas, last, last_pass, token_in_file };
        // DNS may be down by the time that the agent needs a second member.
        for address in dialer.addresses(Source::Configured) {
            dialer.names.look_up(address);
        }
        dialer
    }

    /// Remembers what the next search needs from the current session.
    pub(super) fn learn(&mut self, session: &Session) {
        self.hints.clone_from(&session.hints);
        if session.token.ca() == self.options.token.ca() {
            self.cas.clone_from(&session.cas);
        }
        self.last = Some(session.link.address.clone());
    }

    /// Returns true if the file has another valid token than the session has used.
    pub(super) fn has_new_token(&mut self, session: &Session) -> bool {
        self.read_token();
        self.options.token != session.token
    }

    /// Dials until a member is ready. An attempt that hangs only delays the next one.
    pub(super) async fn search(&mut self, report: impl Fn(&str, &Fault)) -> Session {
        // Each attempt passes through these three stages.
        let mut connecting = JoinSet::<(Attempt, _)>::new();
        let mut opening = JoinSet::<(Attempt, Result<Session, Fault>)>::new();
        let mut unready = JoinSet::<(Attempt, _)>::new();

        let mut schedules = self.schedules();
        let (patience, stagger) = (jittered(PATIENCE), jittered(STAGGER));
        let mut is_patient = self.last.is_none() && !self.grants.has_predecessor;
        let began_at = Instant::now();
        let mut accepted_at = began_at;
        loop {
            let next = schedules.iter_mut().min_by_key(|it| it.due).expect("there are two");
            let mut restraint = patience * opening.len() as u32 + stagger * unready.len() as u32;
            if is_patient && !opening.is_empty() {
                restraint += PATIENCE_AT_START;
            }

            let (attempt, result) = tokio::select! {
                () = sleep_until(next.due.max(accepted_at + restraint)) => {
                    self.read_token();
                    if let Some(attempt) = next.begin_attempt(self, Instant::now()) {
                        let address = attempt.address.clone();
                        let tcp = connect(self.names.clone(), address, attempt.pass);
                        connecting.spawn(async { (attempt, tcp.await) });
                    }
                    continue;
                }
                () = self.grants.requested.notified(), if is_patient => {
                    is_patient = false;
                    continue;
                }
                Some(Ok((attempt, tcp))) = connecting.join_next() => match tcp {
                    Ok(tcp) => {
                        accepted_at = Instant::now();
                        let address = attempt.address.clone();
                        let session = Session::open(tcp, address, self.introduction());
                        opening.spawn(async { (attempt, session.await) });
                        continue;
                    }
                    Err(fault) => (attempt, Err(fault)),
                },
                Some(Ok((attempt, session))) = opening.join_next() => match session {
                    Ok(session) => {
                        unready.spawn(async { (attempt, session.ready().await) });
                        continue;
                    }
                    Err(fault) => (attempt, Err(fault)),
                },
                Some(Ok(ended)) = unready.join_next() => ended,
            };

            self.last_pass = attempt.pass;
            let fault = match result {
                Ok(session) => return session,
                Err(fault) => fault,
            };
            report(&attempt.address, &fault);

            // A proxy without a backend ends the handshake. Neither fault keeps a member busy.
            let may_hurry = matches!(fault, Fault::Connect(_) | Fault::Handshake(_))
                && began_at.elapsed() < HURRY_FOR;
            let urgency = if may_hurry { self.urgency() } else { Urgency::Ordinary };
            schedules[attempt.source as usize].attempt_failed(Instant::now(), urgency);
        }
    }

    fn urgency(&self) -> Urgency {
        // After a restart, the holder of a lease shows itself only with its next renewal.
        let may_have_holders = self.last.is_none() && self.grants.has_predecessor;
        if may_have_holders { Urgency::Holder } else { self.grants.urgency() }
    }

    fn introduction(&self) -> Introduction {
        Introduction {
            host: self.options.name.clone(),
            token: self.options.token.clone(),
            cas: self.cas.clone(),
            urgency: self.urgency(),
        }
    }

    /// Returns the schedules by [`Source`]. Hints come second, unless the only configured address
    /// is the one that the agent is leaving.
    fn schedules(&self) -> [Schedule; 2] {
        let prefers_hints = self.addresses(Source::Configured) == self.last.as_slice()
            && !self.addresses(Source::Hint).is_empty();
        let first = if prefers_hints { Source::Hint } else { Source::Configured };
        let now = Instant::now();
        [Source::Configured, Source::Hint].map(|source| Schedule {
            source,
            due: if source == first { now } else { now + jittered(HEAD_START) },
            untried: Vec::new().into_iter(),
            pass: self.last_pass,
            pause: STAGGER / 4,
            open_attempts: 0,
        })
    }

    /// Returns the addresses in a random order, which spreads the agents over the members. The
    /// member that the agent is leaving comes last.
    fn addresses(&self, source: Source) -> Vec<String> {
        let Options { members, token, .. } = &self.options;
        let mut addresses = match source {
            Source::Configured if members.is_empty() => token.addresses.clone(),
            Source::Configured => members.clone(),
            Source::Hint if members.is_empty() => {
                self.hints.iter().filter(|hint| !token.addresses.contains(hint)).cloned().collect()
            }
            Source::Hint => Vec::new(),
        };
        addresses.sort_by_cached_key(|it| (self.last.as_ref() == Some(it), random_u64()));
        addresses
    }

    fn read_token(&mut self) {
        let token = self.token_in_file.borrow();
        // The old CA may be compromised, so nothing that it has vouched for stays trusted.
        if token.ca() != self.options.token.ca() {
            self.cas.clear();
        }
        self.options.token.clone_from(&token);
    }
}

impl Schedule {
    /// Takes the next address, if the source has any, and decides when the one after it is due.
    fn begin_attempt(&mut self, dialer: &Dialer, now: Instant) -> Option<Attempt> {
        if self.is_pass_over() {
            self.untried = dialer.addresses(self.source).into_iter();
            self.pass += 1;
        }
        let address = self.untried.next();
        self.open_attempts += u32::from(address.is_some());

        self.due = now + jittered(STAGGER) * self.open_attempts;
        if self.is_pass_over() {
            self.due += jittered(self.pause);
            self.pause = PAUSE_MAX.min(self.pause * 2);
        }
        Some(Attempt { source: self.source, address: address?, pass: self.pass })
    }

    /// Ends the wait for an attempt. Only the pause between two passes remains.
    fn attempt_failed(&mut self, now: Instant, urgency: Urgency) {
        self.open_attempts -= 1;
        let pause = if !self.is_pass_over() {
            Duration::ZERO
        } else if urgency == Urgency::Holder {
            jittered(HURRIED_PAUSE)
        } else {
            self.pause
        };
        self.due = self.due.min(now + pause);
    }

    fn is_pass_over(&self) -> bool {
        self.untried.as_slice().is_empty()
    }
}
