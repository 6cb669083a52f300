//! Decides which address to dial next, and when, until a member is ready.
//!
//! The configured addresses and the members' hints are dialed on separate schedules, because either
//! list may lead nowhere: a token can be outdated, and hints are useless behind a load balancer.
//! Only a member that has accepted a connection delays both. `nearest.rs` makes the connections.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorumd_support::os::random_u64;
use tokio::sync::{Notify, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::dial::{Fault, Introduction, Session, jittered};
use super::names::{LOOKUP_PATIENCE, MemberNames};
use super::nearest::{Connected, Connector};
use super::uplink::Health;
use super::{Grants, Options, token_file};
use crate::peer::transport::socket::SYN_REPEATED_AFTER;
use crate::pki::{Pin, Urgency};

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
/// If a member is silent and no other responds, the network has failed. When it returns soon, the
/// member's kernel sends the lost beats again within this time, which saves a handshake.
const BEATS_RESUME_WITHIN: Duration = Duration::from_millis(1_200);

/// Knows where members may be.
pub(super) struct Dialer {
    options: Options,
    pub(super) grants: Arc<Grants>,
    names: MemberNames,
    /// The first lookups of the configured names, until a search has waited for them.
    lookups: Vec<JoinHandle<()>>,
    hints: Vec<String>,
    /// The CAs that the last member trusted. Members trust a new CA before any of them uses it, so
    /// a running agent outlasts a rotation.
    cas: Vec<Pin>,
    last: Option<LastMember>,
    /// The pass of the last result. The next search begins with the next IP address of each name.
    last_pass: usize,
    token_in_file: watch::Receiver<token_file::Found>,
}

/// The member that the agent is leaving.
struct LastMember {
    address: String,
    ip: SocketAddr,
    /// `None` if the session is over.
    health: Option<Health>,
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
    untried: VecDeque<String>,
    pass: usize,
    pause: Duration,
    open_attempts: u32,
    /// No second attempt begins before this time, unless the first one gets a response.
    quiet_until: Option<Instant>,
}

/// Decides which connections get a handshake.
struct Pace {
    /// When the last handshake has begun.
    last_at: Instant,
    /// True if that was the first one with its member.
    was_first_try: bool,
    /// Ends the attempts that are still connecting.
    supersede: Arc<Notify>,
}

impl Pace {
    /// Returns true if a handshake begins now. After a partition, all open attempts connect, and
    /// one handshake is enough. But a hung member that is near would always connect first. So an
    /// untried member yields only to another untried one, and never at the cost of a holder.
    fn admits(
        &mut self,
        is_first_try: bool,
        urgency: Urgency,
        restraint: Duration,
        now: Instant,
    ) -> bool {
        let may_yield = urgency == Urgency::Ordinary;
        let yields = !is_first_try || (self.was_first_try && may_yield);
        if yields && now < self.last_at + restraint {
            return false;
        }

        (self.last_at, self.was_first_try) = (now, is_first_try);
        if is_first_try && may_yield {
            self.supersede.notify_waiters();
        }
        true
    }
}

/// One address in one pass.
struct Attempt {
    source: Source,
    address: String,
    pass: usize,
}

impl Dialer {
    pub(super) fn new(options: Options, grants: Arc<Grants>) -> Self {
        let (names, lookups, hints, cas, last) = Default::default();
        let last_pass = usize::from(random_u64() as u16);
        let token_in_file = token_file::follow(options.token_file.clone(), options.token.clone());
        let mut dialer =
            Self { options, grants, names, lookups, hints, cas, last, last_pass, token_in_file };
        // DNS may be down by the time that the agent needs a second member.
        for address in dialer.addresses(Source::Configured) {
            dialer.lookups.push(dialer.names.look_up(address));
        }
        dialer
    }

    /// Remembers what the next search needs from the current session.
    pub(super) fn learn(&mut self, session: &Session, health: Option<Health>) {
        self.hints.clone_from(&session.hints);
        if session.token.ca() == self.options.token.ca() {
            self.cas.clone_from(&session.cas);
        }
        let address = session.link.address.clone();
        self.last = Some(LastMember { address, ip: session.ip, health });
    }

    /// Returns true if the file has another valid token than the session has used, or if its
    /// member would report the wrong thing about who can read the file.
    pub(super) fn has_new_token(&mut self, session: &Session) -> bool {
        self.read_token();
        self.options.token != session.token || self.has_public_token() != session.has_public_token
    }

    fn has_public_token(&self) -> bool {
        self.token_in_file.borrow().exposure.is_some()
    }

    /// Dials until a member is ready. An attempt that hangs only delays the next one.
    pub(super) async fn search(&mut self, report: impl Fn(&str, &Fault)) -> Session {
        let connector = self.connector().await;

        // Each attempt passes through these three stages.
        let mut connecting = JoinSet::<(Attempt, Option<Result<Connected, Fault>>)>::new();
        let mut opening = JoinSet::<(Attempt, Result<Session, Fault>)>::new();
        let mut unready = JoinSet::<(Attempt, _)>::new();

        let mut schedules = self.schedules();
        let (patience, stagger) = (jittered(PATIENCE), jittered(STAGGER));
        let mut is_patient = self.last.is_none() && !self.grants.has_predecessor;
        let began_at = Instant::now();
        let mut pace = Pace { last_at: began_at, was_first_try: false, supersede: Arc::default() };
        loop {
            let next = schedules.iter_mut().min_by_key(|it| it.next_at()).expect("there are two");
            let mut restraint = patience * opening.len() as u32 + stagger * unready.len() as u32;
            if is_patient && !opening.is_empty() {
                restraint += PATIENCE_AT_START;
            }

            let (attempt, result) = tokio::select! {
                () = sleep_until(next.next_at().max(pace.last_at + restraint)) => {
                    self.read_token();
                    if let Some(attempt) = next.begin_attempt(self, Instant::now()) {
                        let tcp = self.connect(&connector, &attempt);
                        let tcp = unless_superseded(tcp, pace.supersede.clone());
                        connecting.spawn(async { (attempt, tcp.await) });
                    }
                    continue;
                }
                () = self.grants.requested.notified(), if is_patient => {
                    is_patient = false;
                    continue;
                }
                Some(Ok((mut attempt, connected))) = connecting.join_next() => {
                    let (schedule, now) = (&mut schedules[attempt.source as usize], Instant::now());
                    schedule.quiet_until = None;
                    let mut may_begin = |ip| {
                        pace.admits(!connector.has_tried(ip), self.urgency(), restraint, now)
                    };
                    match connected {
                        Some(Ok(connected)) if may_begin(connected.ip) => {
                            connector.set_tried(connected.ip);
                            schedule.redirect(&mut attempt, &connected.address);
                            let session = Session::open(connected, self.introduction());
                            opening.spawn(async { (attempt, session.await) });
                            continue;
                        }
                        Some(Ok(_)) | None => {
                            schedule.postpone(attempt, now);
                            continue;
                        }
                        Some(Err(fault)) => (attempt, Err(fault)),
                    }
                }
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

            let urgency = self.urgency_after(&fault, began_at);
            schedules[attempt.source as usize].attempt_failed(Instant::now(), urgency);
        }
    }

    async fn connector(&mut self) -> Connector {
        // Only members whose names are resolved can be compared.
        let deadline = Instant::now() + LOOKUP_PATIENCE;
        for lookup in self.lookups.drain(..) {
            let _ = timeout_at(deadline, lookup).await;
        }
        let failed = self.last.as_ref().filter(|last| last.health != Some(Health::Ready));
        Connector::new(self.names.clone(), failed.map(|last| last.ip))
    }

    fn connect(
        &self,
        connector: &Connector,
        attempt: &Attempt,
    ) -> impl Future<Output = Result<Connected, Fault>> + use<> {
        let all = self.addresses(attempt.source);
        connector.clone().connect(attempt.address.clone(), attempt.pass, all)
    }

    /// A member may have a name in the token, and an IP address in the hints.
    fn is_last(&self, address: &str) -> bool {
        let Some(last) = &self.last else { return false };
        last.address == address || self.names.known(address) == [last.ip]
    }

    fn urgency(&self) -> Urgency {
        // After a restart, the holder of a lease shows itself only with its next renewal.
        let may_have_holders = self.last.is_none() && self.grants.has_predecessor;
        if may_have_holders { Urgency::Holder } else { self.grants.urgency() }
    }

    fn urgency_after(&self, fault: &Fault, search_began_at: Instant) -> Urgency {
        // A proxy without a backend ends the handshake. Neither fault keeps a member busy.
        let may_hurry = matches!(fault, Fault::Connect(_) | Fault::Handshake(_))
            && search_began_at.elapsed() < HURRY_FOR;
        if may_hurry { self.urgency() } else { Urgency::Ordinary }
    }

    fn introduction(&self) -> Introduction {
        Introduction {
            host: self.options.name.clone(),
            token: self.options.token.clone(),
            has_public_token: self.has_public_token(),
            cas: self.cas.clone(),
            urgency: self.urgency(),
        }
    }

    /// Returns the schedules by [`Source`]. Hints come second, unless the only configured address
    /// is the one that the agent is leaving.
    fn schedules(&self) -> [Schedule; 2] {
        let configured = self.addresses(Source::Configured);
        let prefers_hints = matches!(&configured[..], [only] if self.is_last(only))
            && !self.addresses(Source::Hint).is_empty();
        let first = if prefers_hints { Source::Hint } else { Source::Configured };
        let now = Instant::now();
        let can_wait_for_beats = self.urgency() == Urgency::Ordinary
            && self.last.as_ref().is_some_and(|last| last.health == Some(Health::Silent));
        [Source::Configured, Source::Hint].map(|source| Schedule {
            source,
            due: if source == first { now } else { now + jittered(HEAD_START) },
            untried: VecDeque::new(),
            pass: self.last_pass,
            pause: STAGGER / 4,
            open_attempts: 0,
            quiet_until: can_wait_for_beats.then(|| now + BEATS_RESUME_WITHIN),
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
        addresses.sort_by_cached_key(|it| (self.is_last(it), random_u64()));
        addresses
    }

    fn read_token(&mut self) {
        let token = &self.token_in_file.borrow().token;
        // The old CA may be compromised, so nothing that it has vouched for stays trusted.
        if token.ca() != self.options.token.ca() {
            self.cas.clear();
        }
        self.options.token.clone_from(token);
    }
}

/// Gives up a connection that has found no member at once, when a handshake begins on another.
/// Otherwise the kernel would complete it as soon as a partition ends.
async fn unless_superseded<T>(
    connecting: impl Future<Output = T>,
    handshake_began: Arc<Notify>,
) -> Option<T> {
    let superseded = async {
        sleep(SYN_REPEATED_AFTER).await;
        handshake_began.notified().await;
    };
    tokio::select! {
        connected = connecting => Some(connected),
        () = superseded => None,
    }
}

impl Schedule {
    fn next_at(&self) -> Instant {
        let quiet_until = self.quiet_until.filter(|_| self.open_attempts > 0);
        quiet_until.map_or(self.due, |until| until.max(self.due))
    }

    /// Takes the next address, if the source has any, and decides when the one after it is due.
    fn begin_attempt(&mut self, dialer: &Dialer, now: Instant) -> Option<Attempt> {
        if self.is_pass_over() {
            self.untried = dialer.addresses(self.source).into();
            self.pass += 1;
        }
        let address = self.untried.pop_front();
        self.open_attempts += u32::from(address.is_some());

        self.due = now + jittered(STAGGER) * self.open_attempts;
        if self.is_pass_over() {
            self.due += jittered(self.pause);
            self.pause = PAUSE_MAX.min(self.pause * 2);
        }
        Some(Attempt { source: self.source, address: address?, pass: self.pass })
    }

    /// Lets an attempt go on with the address that has connected. If that is a nearer one, the
    /// attempt's own address is the next to be dialed.
    fn redirect(&mut self, attempt: &mut Attempt, connected: &str) {
        if attempt.address != connected {
            self.untried.retain(|address| address != connected);
            self.put_back(std::mem::replace(&mut attempt.address, connected.to_owned()));
        }
    }

    /// Ends an attempt that has not failed, so that it is repeated when the handshakes allow it.
    fn postpone(&mut self, attempt: Attempt, now: Instant) {
        self.open_attempts -= 1;
        self.put_back(attempt.address);
        self.due = self.due.min(now);
    }

    fn put_back(&mut self, address: String) {
        self.untried.retain(|untried| *untried != address);
        self.untried.push_front(address);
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
        self.untried.is_empty()
    }
}
