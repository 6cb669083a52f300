//! Decides when this node sends keepalives, and when it may rely on their confirmations.
//!
//! A host sends one keepalive for its own lease, not one for each lease: what is bound on this host
//! is a child of the host lease.
//!
//! The leader's response names the entries that affect a renewed lease or its locks, and that this
//! node had not applied (`entries.rs`). The renewal of that lease counts only after this node
//! has applied them. Until then the node sends no keepalive for it, so that the lease expires if
//! the node stays behind, whatever the reason. Other leases go on.
//!
//! A takeover is such an entry (`state/takeover.rs`). A node that has applied it never renews the
//! lease again, so the lease expires by the usual rules, and its holder sees only a partition.

use std::collections::{BTreeMap, BTreeSet};

use quorumd_base::{Boot, Index, Instant, LeaseId, Span, limits, mutant};

use crate::replica::requests::callers::Callers;
use crate::replica::requests::first_number;
use crate::replica::{LeaseDeadlines, Ticket};
use crate::state::Lease;
use crate::wire::{KeepaliveAnswer, KeepaliveRequest};

/// Keepalives that this node must send, those that wait for a response, and those that wait for
/// entries.
///
/// Invariants:
/// - A context is never used twice, not even by another boot, so that a late response confirms only
///   the keepalive that it belongs to.
/// - A confirmation counts from an instant before the keepalive was sent.
/// - `behind` has the last entry for which each lease waits, and `confirmed` has that index too.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Keepalives {
    host: Option<LeaseId>,
    host_due: Option<Instant>,
    last_heartbeat: Option<Instant>,
    /// When this node last requested the ages of all leases.
    ages_requested: Option<Instant>,
    queued: Vec<(Ticket, LeaseId)>,
    /// Callers whose lease waits for an entry, or was lost while they waited.
    held_back: Vec<(Ticket, LeaseId)>,
    in_flight: BTreeMap<u64, SentKeepalive>,
    /// The confirmed renewals, by the entry that must be applied first.
    confirmed: BTreeMap<Index, Vec<Renewal>>,
    behind: BTreeMap<LeaseId, Index>,
    /// The leases that were taken over since this node started, each with its host lease.
    taken_over: BTreeMap<LeaseId, Option<LeaseId>>,
    contexts_used: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct SentKeepalive {
    sent: Instant,
    leases: Vec<LeaseId>,
    except: Vec<LeaseId>,
    wants_ages: bool,
    callers: Vec<(Ticket, LeaseId)>,
}

/// The renewal of one lease, which the leader has confirmed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Renewal {
    pub(crate) lease: LeaseId,
    /// The instant from which the renewal counts.
    pub(crate) sent: Instant,
    /// For the host lease: the children that this renewal does not extend.
    pub(crate) except: Vec<LeaseId>,
    /// The callers that wait for the renewal.
    pub(crate) callers: Vec<Ticket>,
}

/// What the leader's response says at once.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct KeepaliveResult {
    /// An instant before the keepalive was sent.
    pub(crate) sent: Instant,
    /// The callers whose leases have ended.
    pub(crate) gone: Vec<(Ticket, LeaseId)>,
    /// The leases that have begun to wait for an entry.
    pub(crate) fell_behind: Vec<LeaseId>,
    /// True if the keepalive requested the ages of all leases.
    pub(crate) has_ages: bool,
}

/// What a keepalive tells the leader about its sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SenderState {
    /// Its last applied entry.
    Applied(Index),
    /// The same, and that it needs the ages of all leases (`renewal_times.rs`).
    WantsAges(Index),
}

/// The time after which a voter requests the ages of all leases again.
const AGES_INTERVAL: Span = Span::from_millis(500);
/// Number of keepalives within the shortest time to live that depends on them. What has passed
/// since the last one is missing during an election: see `docs/internals/supervisor.md`.
const KEEPALIVES_PER_TTL: u64 = 10;
/// The time without a response after which a keepalive counts as lost and is forgotten.
const FORGET_AFTER: Span = Span::from_secs(30);

impl Keepalives {
    /// Creates the empty table of one boot.
    pub(crate) fn of_boot(boot: Boot) -> Self {
        Self { contexts_used: first_number(boot), ..Self::default() }
    }

    /// Sets this node's host lease, which was granted or has ended.
    pub(crate) fn set_host(&mut self, host: Option<LeaseId>, now: Instant) {
        if self.host != host {
            self.host = host;
            self.host_due = host.map(|_| now);
        }
    }

    /// Returns this node's host lease while it is alive.
    pub(crate) fn host(&self) -> Option<LeaseId> {
        self.host
    }

    /// Stops renewing a lease if it was taken over.
    pub(crate) fn lease_changed(&mut self, lease: &Lease) {
        mutant!(TakenOverLeaseRenewed, return);
        if lease.is_taken_over() {
            self.taken_over.insert(lease.id, lease.parent);
        }
    }

    /// Forgets a lease that has ended. A caller may choose its id again.
    pub(crate) fn lease_ended(&mut self, lease: LeaseId) {
        self.taken_over.remove(&lease);
    }

    /// Continues with the leases of a snapshot.
    pub(crate) fn install<'a>(&mut self, leases: impl Iterator<Item = &'a Lease>) {
        self.taken_over.clear();
        leases.for_each(|lease| self.lease_changed(lease));
    }

    /// Moves the next keepalive forward if the shortest time to live of the host's children
    /// requires it.
    pub(crate) fn send_earlier(&mut self, shortest_ttl: Option<Span>, now: Instant) {
        let next = now + Self::interval(shortest_ttl);
        if let Some(due) = &mut self.host_due {
            *due = (*due).min(next);
        }
    }

    /// Sends the host's keepalive with the response to this heartbeat, if it is due well before the
    /// next one. The leader then reads both at once, and one round confirms those of many hosts.
    pub(crate) fn heartbeat_arrived(&mut self, now: Instant) {
        // The next heartbeat is expected after the same gap as this one.
        let previous = self.last_heartbeat.replace(now).unwrap_or(now);
        let gap = now.since(previous);
        if self.is_host_due(now + gap.times(3).divided_by(4)) {
            self.host_due = Some(now);
        }
    }

    /// Queues a keepalive for a caller.
    pub(crate) fn queue(&mut self, ticket: Ticket, lease: LeaseId) {
        self.queued.push((ticket, lease));
    }

    /// Removes and returns the callers whose leases wait for an entry.
    pub(crate) fn take_behind(&mut self) -> Vec<Ticket> {
        let renewals = self.confirmed.values_mut().flatten();
        let confirmed = renewals.flat_map(|renewal| renewal.callers.drain(..));
        self.held_back.drain(..).map(|(ticket, _)| ticket).chain(confirmed).collect()
    }

    /// Removes and returns the callers whose leases were taken over before their keepalives were
    /// sent. Call this before [`take_due`](Self::take_due).
    pub(crate) fn take_refused(&mut self) -> Vec<Ticket> {
        if self.taken_over.is_empty() {
            return Vec::new();
        }
        let is_refused =
            |&mut (_, lease): &mut (Ticket, LeaseId)| self.taken_over.contains_key(&lease);
        let queued = self.queued.extract_if(.., is_refused);
        queued.chain(self.held_back.extract_if(.., is_refused)).map(|(ticket, _)| ticket).collect()
    }

    /// Sends the host's next keepalive at once, and ignores late responses to earlier ones. Called
    /// when the leader changed or can be reached again, after [`resend`](Self::resend).
    pub(crate) fn restart(&mut self, now: Instant) {
        self.in_flight.clear();
        self.host_due = self.host.map(|_| now);
    }

    /// Queues the callers again whose keepalive was sent before `sent_before` and got no response,
    /// and forgets the callers that have left. The response may only be late, so the callers wait
    /// for both keepalives, and the first response counts.
    pub(crate) fn resend(&mut self, sent_before: Instant, callers: &Callers) {
        let overdue = self.in_flight.values_mut().filter(|keepalive| keepalive.sent < sent_before);
        for keepalive in overdue {
            keepalive.callers.retain(|&(ticket, _)| callers.contains(ticket));
            self.queued.extend(&keepalive.callers);
        }
        self.queued.append(&mut self.held_back);

        // A caller that waits for several keepalives was queued once for each of them.
        self.queued.retain(|&(ticket, _)| callers.contains(ticket));
        self.queued.sort_unstable();
        self.queued.dedup();
    }

    fn is_host_due(&self, now: Instant) -> bool {
        self.host_due.is_some_and(|due| due <= now)
    }

    /// Returns the next keepalive to send, if one is due at `now`.
    pub(crate) fn take_due(
        &mut self,
        deadlines: &LeaseDeadlines,
        state: SenderState,
        now: Instant,
    ) -> Option<KeepaliveRequest> {
        // A host lease that waits for an entry is not renewed, but its timer must still move on.
        let mut host = None;
        if let Some(lease) = self.host
            && self.is_host_due(now)
        {
            self.host_due = Some(now + Self::interval(deadlines.shortest_bound_ttl()));
            if !self.behind.contains_key(&lease) {
                host = Some(lease);
            }
        }

        // A lease that waits for an entry, or is lost, must be able to expire.
        let must_wait = |&mut (_, lease): &mut (Ticket, LeaseId)| {
            self.behind.contains_key(&lease) || deadlines.is_lost(lease)
        };
        self.held_back.extend(self.queued.extract_if(.., must_wait));

        let wants_ages = matches!(state, SenderState::WantsAges(_))
            && self.ages_requested.is_none_or(|at| now.since(at) >= AGES_INTERVAL);
        if host.is_none() && self.queued.is_empty() && !wants_ages {
            return None;
        }
        if wants_ages {
            self.ages_requested = Some(now);
        }

        // Renewing the host lease must not renew such children, nor those that were taken over.
        let except = match host {
            Some(_) => {
                let taken_over = self.taken_over.iter().filter(|&(_, &parent)| parent == host);
                let taken_over = taken_over.map(|(&lease, _)| lease);
                let stopped = BTreeSet::from_iter(deadlines.lost().chain(taken_over));
                self.behind.keys().copied().chain(stopped).collect()
            }
            None => Vec::new(),
        };

        let callers = std::mem::take(&mut self.queued);
        let leases = callers.iter().map(|&(_, lease)| lease).chain(host);
        let leases = Vec::from_iter(BTreeSet::from_iter(leases));

        // The response repeats the context, which leads back to the time of sending.
        self.in_flight.retain(|_, keepalive| now.since(keepalive.sent) < FORGET_AFTER);
        self.contexts_used += 1;
        let context = self.contexts_used;
        let sent = SentKeepalive {
            sent: now,
            leases: leases.clone(),
            except: except.clone(),
            wants_ages,
            callers,
        };
        self.in_flight.insert(context, sent);
        let (SenderState::Applied(applied) | SenderState::WantsAges(applied)) = state;
        Some(KeepaliveRequest { context, leases, applied: Some(applied), except, wants_ages })
    }

    /// Handles a response. Returns `None` if no keepalive waits for it, for example if it arrived
    /// twice. [`take_renewals`](Self::take_renewals) returns what it has renewed.
    pub(crate) fn handle_response(
        &mut self,
        response: &KeepaliveAnswer,
    ) -> Option<KeepaliveResult> {
        let SentKeepalive { sent, leases, except, wants_ages, callers } =
            self.in_flight.remove(&response.context)?;
        let ended: BTreeSet<LeaseId> = response.gone.iter().copied().collect();
        let unapplied: BTreeMap<LeaseId, Index> = response.unapplied.iter().copied().collect();
        mutant!(RenewalIgnoresEntries, let unapplied = BTreeMap::new());

        let renewal = |lease| Renewal { lease, sent, except: Vec::new(), callers: Vec::new() };
        let alive = leases.into_iter().filter(|lease| !ended.contains(lease));
        let mut renewals: BTreeMap<LeaseId, Renewal> =
            alive.map(|lease| (lease, renewal(lease))).collect();
        if let Some(host) = self.host.filter(|host| renewals.contains_key(host)) {
            // The children that wait for entries get renewals of their own.
            let except: BTreeSet<LeaseId> = except.into_iter().chain(ended).collect();
            let is_late_child = |lease: &LeaseId| *lease != host && !except.contains(lease);
            let late: Vec<LeaseId> = unapplied.keys().copied().filter(is_late_child).collect();
            renewals.extend(late.iter().map(|&lease| (lease, renewal(lease))));
            let except = except.into_iter().chain(late).collect();
            renewals.insert(host, Renewal { except, ..renewal(host) });
        }

        let mut gone = Vec::new();
        for (ticket, lease) in callers {
            match renewals.get_mut(&lease) {
                None => gone.push((ticket, lease)),
                Some(renewal) => renewal.callers.push(ticket),
            }
        }

        // A renewal that waits for no entry is filed under index 0, so it counts at once.
        for (lease, renewal) in renewals {
            let index = unapplied.get(&lease).copied().unwrap_or_default();
            self.confirmed.entry(index).or_default().push(renewal);
        }

        let fell_behind =
            unapplied.keys().copied().filter(|&lease| !self.is_behind(lease)).collect();
        for (lease, index) in unapplied {
            let awaited = self.behind.entry(lease).or_insert(index);
            *awaited = index.max(*awaited);
            // `take_renewals` looks at `behind` only when an index in `confirmed` is reached.
            self.confirmed.entry(index).or_default();
        }
        Some(KeepaliveResult { sent, gone, fell_behind, has_ages: wants_ages })
    }

    /// Returns true if a renewal of the lease waits for an entry.
    pub(crate) fn is_behind(&self, lease: LeaseId) -> bool {
        mutant!(UnusableRenewalCounts, return false);
        self.behind.contains_key(&lease)
    }

    /// Removes and returns the renewals on which this node may rely, now that it has applied the
    /// log up to `applied`.
    pub(crate) fn take_renewals(&mut self, applied: Index) -> Vec<Renewal> {
        let mut renewals = Vec::new();
        if self.confirmed.first_key_value().is_none_or(|(&index, _)| index > applied) {
            return renewals;
        }

        while let Some(entry) = self.confirmed.first_entry()
            && *entry.key() <= applied
        {
            renewals.append(&mut entry.remove());
        }

        // If a lease has caught up, its callers may send again. `take_due` holds the others back.
        let behind_before = self.behind.len();
        self.behind.retain(|_, index| *index > applied);
        if self.behind.len() < behind_before {
            self.queued.append(&mut self.held_back);
        }
        renewals
    }

    /// Returns when the host's next keepalive is due.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.host_due
    }

    fn interval(shortest_ttl: Option<Span>) -> Span {
        let ttl = shortest_ttl.unwrap_or(limits::HOST_LEASE_TTL).min(limits::HOST_LEASE_TTL);
        ttl.divided_by(KEEPALIVES_PER_TTL)
    }
}

#[cfg(test)]
mod tests {
    use quorumd_base::{Index, Instant, LeaseId, Span};

    use super::{KeepaliveResult, Keepalives, Renewal, SenderState};
    use crate::replica::requests::callers::Callers;
    use crate::replica::tests::cluster::lease_record;
    use crate::replica::{LeaseDeadlines, Ticket};
    use crate::state::Bind;
    use crate::wire::KeepaliveAnswer;

    const HOST: LeaseId = LeaseId(1);
    const STATE: SenderState = SenderState::Applied(Index(3));

    fn at(millis: u64) -> Instant {
        Instant::ZERO + Span::from_millis(millis)
    }

    fn with_child(ttl: u64) -> LeaseDeadlines {
        let mut deadlines = LeaseDeadlines::default();
        deadlines.keep(&lease_record(2, Span::from_millis(ttl), Bind::Connection, Some(1)), at(0));
        deadlines
    }

    #[test]
    fn one_keepalive_renews_the_host_lease_and_all_callers_leases() {
        let (mut keepalives, deadlines) = (Keepalives::default(), with_child(10_000));
        keepalives.set_host(Some(HOST), at(0));
        keepalives.queue(Ticket(10), LeaseId(7));
        keepalives.queue(Ticket(11), LeaseId(7));
        let request = keepalives.take_due(&deadlines, STATE, at(0)).expect("both are due");
        assert_eq!(request.leases, vec![HOST, LeaseId(7)]);
        assert_eq!(keepalives.take_due(&deadlines, STATE, at(999)), None);
        assert_eq!(keepalives.next_deadline(), Some(at(1_000)));

        let (context, gone) = (request.context, vec![LeaseId(7)]);
        let response = KeepaliveAnswer { context, gone, ..Default::default() };
        let gone = vec![(Ticket(10), LeaseId(7)), (Ticket(11), LeaseId(7))];
        assert_eq!(
            keepalives.handle_response(&response),
            Some(KeepaliveResult { sent: at(0), gone, fell_behind: Vec::new(), has_ages: false })
        );
        let except = vec![LeaseId(7)];
        let renewal = Renewal { lease: HOST, sent: at(0), except, callers: vec![] };
        assert_eq!(keepalives.take_renewals(Index(3)), [renewal], "counted from the sending");
        assert_eq!(keepalives.handle_response(&response), None, "an answer counts once");
    }

    #[test]
    fn a_lease_is_neither_extended_nor_renewed_until_its_entry_is_applied() {
        let (mut keepalives, deadlines) = (Keepalives::default(), with_child(10_000));
        keepalives.set_host(Some(HOST), at(0));
        keepalives.queue(Ticket(10), LeaseId(7));
        let context = keepalives.take_due(&deadlines, STATE, at(0)).expect("both are due").context;
        let unapplied = vec![(LeaseId(2), Index(5)), (LeaseId(7), Index(5))];
        keepalives.handle_response(&KeepaliveAnswer { context, unapplied, ..Default::default() });
        let renewals = keepalives.take_renewals(Index(4));
        assert!(renewals.len() == 1 && renewals[0].except.contains(&LeaseId(2)), "{renewals:?}");

        keepalives.queue(Ticket(11), LeaseId(7));
        let request = keepalives.take_due(&deadlines, STATE, at(1_000)).expect("the host is due");
        assert!(request.leases == [HOST] && request.except.contains(&LeaseId(2)), "{request:?}");

        let renewals = keepalives.take_renewals(Index(5));
        assert_eq!((renewals[0].lease, &renewals[1].callers[..]), (LeaseId(2), &[Ticket(10)][..]));
        let request = keepalives.take_due(&deadlines, STATE, at(2_000)).expect("both are due");
        assert_eq!((request.leases, request.except), (vec![HOST, LeaseId(7)], vec![]));
    }

    #[test]
    fn keepalives_fall_in_step_with_heartbeats_and_are_never_late() {
        for (ttl, start) in [(3_000, 10), (3_000, 150), (3_000, 290), (8_000, 77), (20_000, 200)] {
            let (mut keepalives, deadlines) = (Keepalives::default(), with_child(ttl));
            keepalives.set_host(Some(HOST), at(start));
            let mut sent = Vec::new();
            for now in start..60_000 {
                // A timer fires a little late.
                let is_timer = keepalives.next_deadline() < Some(at(now));
                if now % 300 == 0 {
                    keepalives.heartbeat_arrived(at(now));
                } else if !is_timer {
                    continue;
                }
                sent.extend(keepalives.take_due(&deadlines, STATE, at(now)).map(|_| now));
            }
            assert!(sent.windows(2).all(|pair| pair[1] - pair[0] <= ttl / 10 + 1), "{sent:?}");
            assert!(sent[20..].iter().all(|now| now % 300 == 0), "{sent:?}");
        }
    }

    #[test]
    fn unanswered_keepalives_are_sent_to_the_new_leader() {
        let (mut keepalives, mut callers) = (Keepalives::default(), Callers::default());
        callers.add(Ticket(10), at(60_000));
        keepalives.queue(Ticket(10), LeaseId(7));
        keepalives.queue(Ticket(11), LeaseId(8));
        let lost = keepalives
            .take_due(&LeaseDeadlines::default(), STATE, at(0))
            .expect("two callers wait");
        keepalives.resend(at(50), &callers);
        keepalives.restart(at(50));
        let again = keepalives
            .take_due(&LeaseDeadlines::default(), STATE, at(50))
            .expect("one caller still waits");
        assert_eq!((lost.leases.len(), again.leases), (2, vec![LeaseId(7)]));
        assert!(again.context > lost.context, "a late answer to the first must not count");
        let late = KeepaliveAnswer { context: lost.context, ..Default::default() };
        assert_eq!(keepalives.handle_response(&late), None);
    }
}
