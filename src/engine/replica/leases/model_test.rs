//! Explores every order of events of the lease protocol, for one lease on three nodes.
//!
//! The tables that decide and the state machine are the real ones. [`Node`] connects them as
//! `leases/mod.rs` and `apply.rs` do. Raft is abstract: there is one committed log, any majority
//! may confirm a keepalive or elect a leader, and a deposed leader goes on until it hears of the
//! new term. A message that is never delivered is lost.
//!
//! [`Observer`] knows the true time and what the holder was told. The properties use nothing else.
//! Each [`Scenario`] bounds the events, so that its exploration ends.

mod scenarios_test;

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use quorumd_base::mutation::Mutation;
use quorumd_base::{
    Boot, Epoch, Index, Instant, LeaseId, NodeId, RequestId, Sequence, Span, Term, WallMillis,
    limits, mix,
};
use stateright::{Model, Property};

use super::entries::{Effect, LeaseEntries};
use super::expiry::ExpiryTable;
use super::keepalives::{Keepalives, SenderState};
use super::renewal_times::{RenewalTimes, ReportedTimes};
use crate::replica::{DeadlineState, LeaseDeadlines, Ticket};
use crate::state::{
    Acquire, Bind, Command, Holder, LeaseChange, Mode, NewLease, Operation, Owner, QueueKind,
    QueueName, Sidecar, StateMachine, WaitPolicy,
};
use crate::wire::{KeepaliveAnswer, KeepaliveRequest};

const NODES: usize = 3;
/// The node through which the holder has its lease.
const HOLDER: usize = 0;
const FIRST_LEADER: usize = 1;
const THIRD: usize = 2;
const TTL: Span = Span::from_secs(6);
/// Time passes in these steps, or up to the exact moment at which the leader finds a lease overdue.
const TICK: Span = Span::from_secs(2);
const RIVAL_TTL: Span = Span::from_secs(3_600);
const SLOW: Clock = Clock { percent: 98 };
const FAST: Clock = Clock { percent: 102 };

// What a scenario can request.

/// The bounds of one exploration.
#[derive(Clone, Copy)]
struct Scenario {
    name: &'static str,
    bind: Bind,
    /// The entries that all nodes have applied one tick before the exploration begins.
    before: &'static [Request],
    /// These events happen in this order, each at any time between the other steps.
    script: &'static [Event],
    budget: Budget,
    /// The messages that may be late, overtaken or lost. The others arrive at once.
    late: &'static [Hop],
    /// The follower that applies entries at its own pace.
    lagging: Option<usize>,
    clocks: &'static [[Clock; NODES]],
    /// What the exploration must come across, or it shows less than it seems to.
    reaches: &'static [Fact],
}

/// How often each kind of step may still happen.
#[derive(Clone, Copy, Hash, PartialEq)]
struct Budget {
    ticks: u8,
    keepalives: u8,
    /// Requests of a restarted voter for the ages of all leases.
    corrections: u8,
    expiries: u8,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Event {
    Commit(Request),
    /// Any node that has the log wins with the vote of any other.
    Election,
    /// The daemon is killed and starts again.
    Restart(usize),
    /// The daemon ends the holder's stream, and so reports the lease lost before its time.
    Abandon,
    /// The holder itself requests a renewal of its bound lease.
    HolderKeepalive,
}

/// The command in a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Request {
    /// The holder gets its lease, and the lock or a queue entry.
    Acquire,
    RivalAcquires,
    /// The lock passes from the other holder to the waiter.
    RivalLeaves,
    ForcedRevoke,
    AnnounceRestart,
    Adopt,
    /// An entry that does not concern the lease.
    Unrelated,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Hop {
    Keepalive,
    Heartbeat,
    Acknowledgement,
    Response,
    /// From the leader's decision into the log. The exploration then goes on after the expiry.
    Expiry,
}

/// A rule that an exploration goes without.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Removed {
    InCode(Mutation),
    CountingFromSending,
    Margin,
    Quorum,
    LeasesInHeartbeats,
    EstimateAfterRestart,
    Correction,
    /// A correction keeps the renewals that the voter has seen since it asked.
    KeepingLaterRenewals,
}

// The properties.

/// Something that a step has shown.
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
enum Fact {
    DoubleHolder,
    ExtendedWithoutEntry,
    LostLeaseExtended,
    CountRestarted,
    Adopted,
    Corrected,
    DeposedLeaderConfirmed,
    Expired,
    ExpiryVoid,
    Extended,
    ExtendedWhileBehind,
    LeftOut,
    Prolonged,
    RefusedWhileExpiring,
    ReportedLost,
    UninformedVoter,
    VoteKnewBetter,
}

impl Fact {
    fn is_violation(self) -> bool {
        self <= Self::CountRestarted
    }
}

type Condition = fn(&LeaseModel, &World) -> bool;

/// A property of stateright is a function without captures, so each fact needs its own.
macro_rules! properties {
    ($($fact:ident: $name:literal,)*) => {
        &[$((Fact::$fact, $name, |_, world| world.satisfies(Fact::$fact))),*]
    };
}

const PROPERTIES: &[(Fact, &str, Condition)] = properties! {
    DoubleHolder: "no lease expires while a reported validity lasts",
    ExtendedWithoutEntry: "a node extends a validity only if it has the earlier entries about it",
    LostLeaseExtended: "a bound lease that was reported lost is not extended",
    CountRestarted: "an election does not restart the count",
    Adopted: "a new boot adopts the lease",
    Corrected: "a restarted voter learns an earlier time",
    DeposedLeaderConfirmed: "a deposed leader confirms a keepalive",
    Expired: "the lease expires",
    ExpiryVoid: "the lease survives an entry that expires it",
    Extended: "a keepalive extends the validity",
    ExtendedWhileBehind: "a node that lacks other entries extends the validity",
    LeftOut: "a keepalive of the host leaves the lease out",
    Prolonged: "an announced restart prolongs the validity",
    RefusedWhileExpiring: "the leader refuses to renew a lease that still exists",
    ReportedLost: "the lease is reported lost",
    UninformedVoter: "a node votes that cannot know the last renewal",
    VoteKnewBetter: "a vote tells the new leader of a renewal",
};

/// What is true, whatever the nodes believe. All times are true time.
#[derive(Clone, Default, Hash, PartialEq)]
struct Observer {
    /// The latest end of a validity that the holder was told.
    valid_until: Span,
    is_reported_lost: bool,
    is_expired: bool,
    /// The last entry that has affected the lease or its lock.
    last_entry: usize,
    /// The last entry that has granted or adopted the lease.
    last_grant: usize,
    /// For each keepalive: when the holder's clock says that it was sent, and `last_entry` then.
    sent: Vec<(Instant, usize)>,
    /// The last time at which any node had a reason to count the lease from then.
    counts_from: Span,
    /// When each node started, until the leader has told it the ages.
    uninformed_since: [Option<Span>; NODES],
}

// The log.

/// A committed entry and the state after it.
struct Entry {
    /// Identifies the log up to this entry.
    id: usize,
    machine: StateMachine,
    request: Option<Request>,
    changes: Vec<LeaseChange>,
    affected: Vec<LeaseId>,
    /// The holder's lease, also after its end.
    lease: Option<LeaseId>,
}

impl Hash for Entry {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.id.hash(hasher);
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Payload {
    Request(Request, Boot),
    Expiry(Expiry),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Expiry {
    term: Term,
    leases: Vec<(LeaseId, u64)>,
}

impl Entry {
    fn first() -> Self {
        let machine = StateMachine::founded(Some(Epoch(1))).at_least_in_format(3);
        Self { id: 0, machine, request: None, changes: vec![], affected: vec![], lease: None }
    }

    fn next(&self, id: usize, term: Term, payload: &Payload, bind: Bind) -> Self {
        let (request, boot, operation) = match payload.clone() {
            Payload::Request(request, boot) => (Some(request), boot, self.operation(request, bind)),
            Payload::Expiry(Expiry { term, leases }) => {
                (None, Boot(1), Operation::ExpireLeases { term, leases })
            }
        };
        let node = node_id(if request.is_some_and(Request::is_of_holder) { HOLDER } else { THIRD });
        let mut machine = self.machine.clone();
        let index = machine.applied_index().next();
        let sequence = Sequence(index.get());
        let command = Command {
            request: RequestId { node, boot, sequence },
            floor: sequence,
            idempotency: None,
            agent: None,
            fence: None,
            uid: None,
            operation,
        };
        let applied = machine.apply(index, term, WallMillis(0), &command);
        let lease = self.lease.or(machine.leases().find(|it| it.ttl == TTL).map(|it| it.id));
        Self { id, machine, request, changes: applied.leases, affected: applied.affected, lease }
    }

    fn operation(&self, request: Request, bind: Bind) -> Operation {
        let process = Some("holder".to_owned());
        let new = |ttl, bind| NewLease { ttl, bind, pid: None, uid: 0, info: "".into(), process };
        let acquire = |lease| {
            Operation::Acquire(Acquire {
                queue: QueueName { kind: QueueKind::Lock, name: Bytes::from_static(b"lock") },
                holder: Holder::New(lease),
                slots: 1,
                mode: Mode::Exclusive,
                value: Bytes::new(),
                wait_policy: WaitPolicy::Wait,
            })
        };
        let with_ttl =
            |ttl| self.machine.leases().filter(|it| it.ttl == ttl).map(|it| it.id).collect();
        match request {
            Request::Acquire => acquire(new(TTL, bind)),
            Request::RivalAcquires => acquire(new(RIVAL_TTL, Bind::None)),
            Request::RivalLeaves => {
                Operation::RevokeLeases { leases: with_ttl(RIVAL_TTL), by: Some(0) }
            }
            Request::ForcedRevoke => Operation::RevokeLeases { leases: with_ttl(TTL), by: Some(0) },
            Request::AnnounceRestart => {
                let sidecar = Sidecar { kernel: 1, start: 1 };
                let owner = Owner { sidecar, number: None, process: None, deadline: None };
                let leases = self.lease.into_iter().collect();
                Operation::AnnounceRestart { leases, owner: Box::new(owner) }
            }
            Request::Adopt => Operation::AdoptLeases { leases: with_ttl(TTL) },
            Request::Unrelated => Operation::RevokeLeases { leases: Vec::new(), by: None },
        }
    }

    fn has_lease(&self) -> bool {
        self.lease.is_some_and(|lease| self.machine.lease(lease).is_some())
    }
}

impl Request {
    fn is_of_holder(self) -> bool {
        matches!(self, Self::Acquire | Self::AnnounceRestart | Self::Adopt)
    }
}

fn node_id(node: usize) -> NodeId {
    NodeId(node as u64 + 1)
}

// One node.

#[derive(Clone, Copy, Hash, PartialEq)]
struct Clock {
    percent: u64,
}

impl Clock {
    /// Far enough from zero that no age is clamped.
    const START: Instant = Instant::from_micros(1_000_000_000);

    fn read(self, time: Span) -> Instant {
        Self::START + time.times(self.percent).divided_by(100)
    }

    /// Returns the first true time at which this clock shows `instant`.
    fn reaches(self, instant: Instant) -> Span {
        Span::from_micros((instant.since(Self::START).as_micros() * 100).div_ceil(self.percent))
    }
}

#[derive(Clone, Default, Hash)]
struct Node {
    boot: Boot,
    term: Term,
    applied: usize,
    last_led: Instant,
    times: RenewalTimes,
    entries: LeaseEntries,
    deadlines: LeaseDeadlines,
    keepalives: Keepalives,
    /// This boot's entries that it has not applied, each with the time of its request.
    requested: BTreeMap<usize, Instant>,
    /// Exists while the node believes that it leads.
    expiry: Option<ExpiryTable>,
    unconfirmed: Vec<Received>,
}

#[derive(Clone, Hash)]
struct Keepalive {
    from: usize,
    request: KeepaliveRequest,
    /// For the observer: the lease had been reported lost when the keepalive was sent.
    is_after_loss: bool,
}

#[derive(Clone, Hash)]
struct Received {
    keepalive: Keepalive,
    at: Instant,
    unknown: Vec<LeaseId>,
}

impl Node {
    /// Follows `Replica::apply_to_leases`.
    fn apply(&mut self, own: NodeId, entry: &Entry, now: Instant) {
        let index = entry.machine.applied_index();
        for &change in &entry.changes {
            match change {
                LeaseChange::Began(id) => {
                    let Some(lease) = entry.machine.lease(id) else { continue };
                    self.times.begin(lease, now);
                    if let Some(expiry) = &mut self.expiry {
                        expiry.schedule(id, now + lease.ttl);
                    }
                    if lease.bind != Bind::Node {
                        self.entries.note(id, lease.parent, index, Effect::Began);
                    } else if (lease.node, lease.boot) == (own, self.boot) {
                        self.keepalives.set_host(Some(id), now);
                    }
                }
                LeaseChange::Ended(id) => {
                    let parent = self.times.get(id).and_then(|timed| timed.parent);
                    self.entries.note(id, parent, index, Effect::Ended);
                    self.times.end(id);
                    if let Some(expiry) = &mut self.expiry {
                        expiry.end(id);
                    }
                    self.deadlines.end(id);
                    if self.keepalives.host() == Some(id) {
                        self.keepalives.set_host(None, now);
                    }
                }
            }
        }
        for lease in entry.affected.iter().filter_map(|&id| entry.machine.lease(id)) {
            self.entries.note(lease.id, lease.parent, index, Effect::Changed);
        }
        self.applied += 1;
        if let Some(since) = self.requested.remove(&self.applied) {
            self.apply_own(entry, since, now);
        }
    }

    /// Follows `Replica::complete_own_request`.
    fn apply_own(&mut self, entry: &Entry, since: Instant, now: Instant) {
        let Some(lease) = entry.lease.and_then(|id| entry.machine.lease(id)) else { return };
        if entry.request != Some(Request::AnnounceRestart) {
            self.deadlines.keep(lease, since);
        } else if lease.waits_for_restart() && self.valid_until(lease.id, now).is_some() {
            self.deadlines.prolong(lease.id, since, limits::RESTART_TTL);
        }
        self.keepalives.send_earlier(self.deadlines.shortest_bound_ttl(), since);
    }

    /// Follows `Replica::renew_confirmed`.
    fn renew(&mut self, received: Received, now: Instant) -> KeepaliveAnswer {
        let (request, expiry) = (&received.keepalive.request, self.expiry.as_ref().unwrap());
        let gone = [expiry.renew(&mut self.times, request, received.at), received.unknown].concat();
        let alive = request.leases.iter().copied().filter(|&it| self.times.get(it).is_some());
        KeepaliveAnswer {
            context: request.context,
            gone,
            unapplied: self.entries.unapplied(alive, request.applied.unwrap()),
            ages: if request.wants_ages { self.times.ages(now) } else { Vec::new() },
        }
    }

    fn valid_until(&self, lease: LeaseId, now: Instant) -> Option<Instant> {
        let lease_deadline = self.deadlines.lease_deadline(lease, now)?;
        (lease_deadline.state != DeadlineState::Lost).then_some(now + lease_deadline.valid_for)
    }

    fn renewed(&self, lease: Option<LeaseId>) -> Option<Instant> {
        lease.filter(|&it| self.times.get(it).is_some()).map(|it| self.times.renewed(it))
    }

    fn follow(&mut self, term: Term, now: Instant) {
        self.term = term;
        if self.expiry.take().is_some() {
            self.unconfirmed.clear();
            self.last_led = now;
        }
    }
}

// The cluster.

/// A heartbeat round. It confirms the keepalive that began it, and all that arrived before.
#[derive(Clone, Copy, Hash)]
struct Round {
    leader: usize,
    term: Term,
    keepalive: (usize, u64),
}

#[derive(Clone, Hash)]
enum Message {
    /// `voter` will be the other half of the majority that confirms it.
    Keepalive {
        leader: usize,
        voter: usize,
        keepalive: Keepalive,
    },
    Heartbeat {
        round: Round,
        voter: usize,
        requests: Vec<KeepaliveRequest>,
    },
    Acknowledgement(Round),
    Response {
        to: usize,
        response: KeepaliveAnswer,
        sent: Span,
    },
}

impl Message {
    fn hop(&self) -> Hop {
        match self {
            Self::Keepalive { .. } => Hop::Keepalive,
            Self::Heartbeat { .. } => Hop::Heartbeat,
            Self::Acknowledgement(_) => Hop::Acknowledgement,
            Self::Response { .. } => Hop::Response,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    Tick,
    Send {
        from: usize,
        leader: usize,
        voter: usize,
    },
    Deliver(Hop, usize),
    Apply(usize),
    /// Time passes until the leader finds a lease overdue.
    FindOverdue,
    CommitExpiry,
    Elect {
        candidate: usize,
        voter: usize,
    },
    Script(Event),
}

#[derive(Clone, Hash, PartialEq)]
struct World {
    /// The true time.
    time: Span,
    clocks: [Clock; NODES],
    term: Term,
    log: Shared<Vec<Arc<Entry>>>,
    nodes: [Shared<Node>; NODES],
    network: Vec<Shared<Message>>,
    proposed: Option<Expiry>,
    budget: Budget,
    script_done: usize,
    observer: Shared<Observer>,
    /// One bit for each fact that the last step has shown.
    facts: u32,
}

impl World {
    fn now(&self, node: usize) -> Instant {
        self.clocks[node].read(self.time)
    }

    fn last(&self) -> &Entry {
        &self.log[self.log.len() - 1]
    }

    fn leader(&self) -> Option<usize> {
        self.nodes.iter().position(|node| node.expiry.is_some() && node.term == self.term)
    }

    /// Returns true if a violation is absent, or another fact is present.
    fn satisfies(&self, fact: Fact) -> bool {
        (self.facts & (1 << fact as u32) != 0) != fact.is_violation()
    }

    fn note(&mut self, fact: Fact, is_shown: bool) {
        self.facts |= u32::from(is_shown) << fact as u32;
    }

    /// Tells the observer that a node has received a keepalive.
    fn note_received(&mut self, request: &KeepaliveRequest) {
        let is_left_out = self.last().lease.is_some_and(|it| request.except.contains(&it));
        if !request.leases.is_empty() && !is_left_out {
            self.observer.counts_from = self.time;
        }
    }

    fn seal(&mut self) {
        self.log.seal();
        self.observer.seal();
        self.nodes.iter_mut().for_each(Shared::seal);
        self.network.sort_by_key(|message| message.hash);
    }
}

struct LeaseModel {
    scenario: Scenario,
    removed: Option<Removed>,
    /// The state machine is a function of the log, so each log is applied only once.
    entries: Mutex<BTreeMap<(usize, Term, Payload), Arc<Entry>>>,
}

impl Model for LeaseModel {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        self.scenario.clocks.iter().map(|&clocks| self.begin(clocks)).collect()
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        if world.observer.is_expired && !self.scenario.late.contains(&Hop::Expiry) {
            return;
        }
        let Budget { ticks, keepalives, corrections, expiries } = world.budget;
        steps.extend((ticks > 0).then_some(Step::Tick));
        let messages = world.network.iter().enumerate();
        steps.extend(messages.map(|(at, message)| Step::Deliver(message.hop(), at)));
        for (from, node) in world.nodes.iter().enumerate() {
            steps.extend((node.applied + 1 < world.log.len()).then_some(Step::Apply(from)));
            let wants_ages = corrections > 0 && node.times.is_estimate();
            let may_send = if from == HOLDER { keepalives > 0 } else { wants_ages };
            if may_send {
                let routes = pairs().filter(|&(leader, _)| world.nodes[leader].expiry.is_some());
                steps.extend(routes.map(|(leader, voter)| Step::Send { from, leader, voter }));
            }
        }
        let has_leader = world.leader().is_some();
        if has_leader && world.proposed.is_some() {
            steps.push(Step::CommitExpiry);
        } else if has_leader && expiries > 0 && world.last().has_lease() {
            steps.push(Step::FindOverdue);
        }
        match self.scenario.script.get(world.script_done) {
            Some(Event::Election) => {
                // A node of an earlier term lacks the committed first entry of the current one.
                let fit = pairs().filter(|&(node, _)| world.nodes[node].term == world.term);
                steps.extend(fit.map(|(candidate, voter)| Step::Elect { candidate, voter }));
            }
            Some(Event::Commit(_)) if !has_leader => {}
            // The daemon remembers lost leases across boots (`View::lost_by_processes`).
            Some(Event::Commit(Request::Adopt)) if world.observer.is_reported_lost => {}
            event => steps.extend(event.copied().map(Step::Script)),
        }
    }

    fn next_state(&self, world: &World, step: Step) -> Option<World> {
        let mut world = World { facts: 0, ..world.clone() };
        match self.removed {
            // The checker has its own thread, and a deliberate error is local to a thread.
            Some(Removed::InCode(error)) => error.with(|| self.step(&mut world, step))?,
            _ => self.step(&mut world, step)?,
        }
        world.seal();
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let property = |&(fact, name, condition): &(Fact, _, Condition)| match fact.is_violation() {
            true => Some(Property::always(name, condition)),
            false if !self.scenario.reaches.contains(&fact) => None,
            false => Some(Property::sometimes(name, condition)),
        };
        PROPERTIES.iter().filter_map(property).collect()
    }
}

/// Returns each majority as its leader or candidate, and its other node.
fn pairs() -> impl Iterator<Item = (usize, usize)> {
    [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)].into_iter()
}

impl LeaseModel {
    fn new(scenario: Scenario, removed: Option<Removed>) -> Self {
        Self { scenario, removed, entries: Mutex::default() }
    }

    fn lacks(&self, rule: Removed) -> bool {
        self.removed == Some(rule)
    }

    fn begin(&self, clocks: [Clock; NODES]) -> World {
        let node = Node { boot: Boot(1), term: Term(1), ..Node::default() };
        let mut world = World {
            time: Span::ZERO,
            clocks,
            term: node.term,
            log: Shared::new(vec![Arc::new(Entry::first())]),
            nodes: [(); NODES].map(|()| Shared::new(node.clone())),
            network: Vec::new(),
            proposed: None,
            budget: self.scenario.budget,
            script_done: 0,
            observer: Shared::new(Observer::default()),
            facts: 0,
        };
        let expiry = ExpiryTable::open(&node.times, TTL, Clock::START);
        world.nodes[FIRST_LEADER].expiry = Some(expiry);
        for &request in self.scenario.before {
            self.request(&mut world, request);
            (0..NODES).for_each(|node| self.catch_up(&mut world, node));
        }
        world.time = TICK;
        self.report(&mut world);
        world.seal();
        world
    }

    /// Returns `None` if the step is not possible.
    fn step(&self, world: &mut World, step: Step) -> Option<()> {
        match step {
            Step::Tick => {
                world.budget.ticks -= 1;
                world.time = world.time + TICK;
            }
            Step::Send { from, leader, voter } => {
                self.send_keepalive(world, from, leader, voter)?
            }
            Step::Deliver(_, at) => {
                let message = world.network.remove(at);
                self.deliver(world, Message::clone(&message));
            }
            Step::Apply(node) => self.apply(world, node),
            Step::FindOverdue => self.find_overdue(world)?,
            Step::CommitExpiry => self.commit_expiry(world),
            Step::Elect { candidate, voter } => self.elect(world, candidate, voter),
            Step::Script(Event::Commit(request)) => self.request(world, request),
            Step::Script(Event::Restart(node)) => self.restart(world, node),
            Step::Script(Event::Abandon) => {
                let lease = world.last().lease?;
                world.nodes[HOLDER].deadlines.abandon(lease);
            }
            Step::Script(Event::HolderKeepalive) => {
                let lease = world.last().lease?;
                world.nodes[HOLDER].valid_until(lease, world.now(HOLDER))?;
                world.nodes[HOLDER].keepalives.queue(Ticket(1), lease);
            }
            Step::Script(Event::Election) => unreachable!("an election names its majority"),
        }
        world.script_done += usize::from(matches!(step, Step::Elect { .. } | Step::Script(_)));
        self.report(world);
        Some(())
    }

    /// The holder queries its validity after each step.
    fn report(&self, world: &mut World) {
        let Some(lease) = world.last().lease else { return };
        let now = world.now(HOLDER);
        if world.nodes[HOLDER].deadlines.next_deadline().is_some_and(|due| due <= now) {
            world.nodes[HOLDER].deadlines.advance(now);
        }
        if let Some(mut end) = world.nodes[HOLDER].valid_until(lease, now) {
            if self.lacks(Removed::Margin) {
                end += limits::deadline_margin(TTL);
            }
            let end = world.clocks[HOLDER].reaches(end);
            if end > world.observer.valid_until {
                world.observer.valid_until = end;
            }
            world.note(Fact::LostLeaseExtended, world.observer.is_reported_lost);
        } else if self.scenario.bind != Bind::None
            && !world.observer.is_reported_lost
            && world.nodes[HOLDER].deadlines.lease_deadline(lease, now).is_some()
        {
            world.observer.is_reported_lost = true;
            world.note(Fact::ReportedLost, true);
        }
        let is_double = world.observer.is_expired && world.time < world.observer.valid_until;
        world.note(Fact::DoubleHolder, is_double);
    }

    /// A request commits at once. A delay would only make the leader count from a later time.
    fn request(&self, world: &mut World, request: Request) {
        let (index, now) = (world.log.len(), world.now(HOLDER));
        let mut boot = Boot(1);
        if request.is_of_holder() {
            boot = world.nodes[HOLDER].boot;
            world.nodes[HOLDER].requested.insert(index, now);
        }
        match request {
            Request::Acquire | Request::Adopt => {
                (world.observer.last_entry, world.observer.last_grant) = (index, index);
            }
            Request::RivalLeaves | Request::ForcedRevoke => world.observer.last_entry = index,
            Request::RivalAcquires | Request::AnnounceRestart | Request::Unrelated => {}
        }
        self.commit(world, Payload::Request(request, boot));
    }

    fn commit(&self, world: &mut World, payload: Payload) {
        let mut entries = self.entries.lock().unwrap();
        let (id, last) = (entries.len() + 1, world.last());
        let entry = entries.entry((last.id, world.term, payload)).or_insert_with_key(|(.., it)| {
            Arc::new(last.next(id, world.term, it, self.scenario.bind))
        });
        world.log.push(Arc::clone(entry));
        drop(entries);
        for node in 0..NODES {
            if world.nodes[node].term < world.term {
                continue;
            }
            let leads = world.nodes[node].expiry.is_some();
            if !leads {
                world.nodes[node].last_led = world.now(node);
            }
            if leads || self.scenario.lagging != Some(node) {
                self.catch_up(world, node);
            }
        }
    }

    fn catch_up(&self, world: &mut World, node: usize) {
        while world.nodes[node].applied + 1 < world.log.len() {
            self.apply(world, node);
        }
    }

    fn apply(&self, world: &mut World, node: usize) {
        let (now, term) = (world.now(node), world.term);
        if world.nodes[node].term < term {
            world.nodes[node].follow(term, now);
            world.nodes[node].last_led = now;
        }
        let entry = Arc::clone(&world.log[world.nodes[node].applied + 1]);
        let validity = |world: &World| world.nodes[node].valid_until(entry.lease?, now);
        let before = validity(world);
        world.nodes[node].apply(node_id(node), &entry, now);
        let is_longer = validity(world) > before;
        world.note(Fact::Adopted, is_longer && entry.request == Some(Request::Adopt));
        world.note(Fact::Prolonged, is_longer && entry.request == Some(Request::AnnounceRestart));
        if entry.changes.iter().any(|change| matches!(change, LeaseChange::Began(_))) {
            world.observer.counts_from = world.time;
        }
        self.extend_deadlines(world, node);
    }

    /// Follows `Replica::route_keepalives`.
    fn send_keepalive(
        &self,
        world: &mut World,
        from: usize,
        leader: usize,
        voter: usize,
    ) -> Option<()> {
        let (now, lease) = (world.now(from), world.last().lease?);
        let node = &mut *world.nodes[from];
        let applied = Index(node.applied as u64);
        let mut state = SenderState::WantsAges(applied);
        if from == HOLDER {
            state = SenderState::Applied(applied);
            if self.scenario.bind == Bind::None {
                node.keepalives.queue(Ticket(1), lease);
            }
        }
        let request = node.keepalives.take_due(&node.deadlines, state, now)?;
        if from == HOLDER {
            world.budget.keepalives -= 1;
            let last_entry = world.observer.last_entry;
            world.observer.sent.push((now, last_entry));
        } else {
            world.budget.corrections -= 1;
        }
        world.note(Fact::LeftOut, request.except.contains(&lease));
        let keepalive = Keepalive { from, request, is_after_loss: world.observer.is_reported_lost };
        self.send(world, Message::Keepalive { leader, voter, keepalive });
        Some(())
    }

    fn send(&self, world: &mut World, message: Message) {
        if self.scenario.late.contains(&message.hop()) {
            world.network.push(Shared::new(message));
        } else {
            self.deliver(world, message);
        }
    }

    fn deliver(&self, world: &mut World, message: Message) {
        match message {
            Message::Keepalive { leader, voter, keepalive } => {
                self.receive_keepalive(world, leader, voter, keepalive);
            }
            Message::Heartbeat { round, voter, requests } => {
                if round.term < world.nodes[voter].term {
                    return;
                }
                let now = world.now(voter);
                world.nodes[voter].follow(round.term, now);
                world.nodes[voter].last_led = now;
                for request in requests.iter().filter(|_| !self.lacks(Removed::LeasesInHeartbeats))
                {
                    world.nodes[voter].times.renew_all(request, now);
                    world.note_received(request);
                }
                self.send(world, Message::Acknowledgement(round));
            }
            Message::Acknowledgement(round) => self.confirm(world, round),
            Message::Response { to, response, sent } => {
                self.receive_response(world, to, &response, sent)
            }
        }
    }

    /// Follows `Replica::receive_keepalive` and `Replica::with_leases`.
    fn receive_keepalive(&self, world: &mut World, leader: usize, voter: usize, mut it: Keepalive) {
        if world.nodes[leader].expiry.is_none() {
            return;
        }
        let (node, children) = (&world.nodes[leader], |of| world.last().machine.children(of));
        let unknown = node.entries.unknown_children(&it.request, children);
        it.request.except.extend(&unknown);
        world.note_received(&it.request);
        let at = world.now(leader);
        let node = &mut *world.nodes[leader];
        let round = Round { leader, term: node.term, keepalive: (it.from, it.request.context) };
        node.unconfirmed.push(Received { keepalive: it, at, unknown });
        if self.lacks(Removed::Quorum) {
            return self.confirm(world, round);
        }
        let requests = node.unconfirmed.iter().map(|it| it.keepalive.request.clone()).collect();
        self.send(world, Message::Heartbeat { round, voter, requests });
    }

    fn confirm(&self, world: &mut World, Round { leader, term, keepalive }: Round) {
        let (now, lease) = (world.now(leader), world.last().lease);
        let began = |it: &Received| (it.keepalive.from, it.keepalive.request.context) == keepalive;
        let node = &world.nodes[leader];
        let Some(last) = node.unconfirmed.iter().position(began).filter(|_| node.term == term)
        else {
            return;
        };
        let confirmed: Vec<Received> = world.nodes[leader].unconfirmed.drain(..=last).collect();
        for received in confirmed {
            let Keepalive { from: to, is_after_loss, .. } = received.keepalive;
            let before = world.nodes[leader].renewed(lease);
            let response = world.nodes[leader].renew(received, now);
            let is_renewed = world.nodes[leader].renewed(lease) > before;
            let is_gone = lease.is_some_and(|lease| response.gone.contains(&lease));
            world.note(Fact::LostLeaseExtended, is_renewed && is_after_loss);
            world.note(Fact::DeposedLeaderConfirmed, is_renewed && term < world.term);
            world.note(Fact::RefusedWhileExpiring, is_gone && before.is_some());
            self.send(world, Message::Response { to, response, sent: world.time });
        }
    }

    /// Follows `Replica::receive_keepalive_response`.
    fn receive_response(
        &self,
        world: &mut World,
        to: usize,
        response: &KeepaliveAnswer,
        sent: Span,
    ) {
        let (now, lease) = (world.now(to), world.last().lease);
        let node = &mut *world.nodes[to];
        let Some(answered) = node.keepalives.handle_response(response) else { return };
        if answered.has_ages {
            let before = node.renewed(lease);
            let covered =
                if self.lacks(Removed::KeepingLaterRenewals) { now + TICK } else { answered.sent };
            if !self.lacks(Removed::Correction) {
                node.times.correct(&ReportedTimes::of(&response.ages, now), covered);
            }
            let is_earlier = node.renewed(lease) < before;
            world.note(Fact::Corrected, is_earlier);
            let observer = &mut *world.observer;
            let asked = world.clocks[to].reaches(answered.sent);
            observer.uninformed_since[to].take_if(|start| *start < asked);
            // The ages do not grow while they travel.
            observer.counts_from = world.time.min(observer.counts_from + world.time.less(sent));
        }
        self.extend_deadlines(world, to);
    }

    /// Follows `Replica::extend_deadlines`.
    fn extend_deadlines(&self, world: &mut World, at: usize) {
        let (now, applied) = (world.now(at), world.nodes[at].applied);
        let entry = Arc::clone(&world.log[applied]);
        for mut renewal in world.nodes[at].keepalives.take_renewals(Index(applied as u64)) {
            let (Some(lease), Some(renewed)) = (entry.lease, entry.machine.lease(renewal.lease))
            else {
                continue;
            };
            let &(_, needed) = world.observer.sent.iter().find(|it| it.0 == renewal.sent).unwrap();
            if self.lacks(Removed::CountingFromSending) {
                renewal.sent = now;
            }
            let node = &mut *world.nodes[at];
            node.deadlines.advance(now);
            let before = node.valid_until(lease, now);
            node.deadlines.renew(renewed, &renewal);
            if node.valid_until(lease, now) > before {
                world.note(Fact::Extended, true);
                world.note(Fact::ExtendedWithoutEntry, applied < needed);
                world.note(Fact::ExtendedWhileBehind, applied + 1 < world.log.len());
            }
        }
    }

    /// Follows `Replica::propose_leader_commands`.
    fn find_overdue(&self, world: &mut World) -> Option<()> {
        let leader = world.leader()?;
        let mut now = world.now(leader);
        let Node { expiry, times, applied, .. } = &mut *world.nodes[leader];
        let (expiry, machine) = (expiry.as_mut()?, &world.log[*applied].machine);
        let mut overdue = Vec::new();
        while overdue.is_empty() {
            now = now.max(expiry.next_deadline()?);
            overdue = expiry.take_overdue(times, machine, now);
        }
        let leases = overdue.into_iter().map(|id| (id, machine.lease(id).unwrap().generation));
        world.proposed = Some(Expiry { term: world.term, leases: leases.collect() });
        world.time = world.time.max(world.clocks[leader].reaches(now));
        world.budget.expiries -= 1;
        if !self.scenario.late.contains(&Hop::Expiry) {
            self.commit_expiry(world);
        }
        Some(())
    }

    fn commit_expiry(&self, world: &mut World) {
        let expiry = world.proposed.take().unwrap();
        let is_named = expiry.leases.iter().any(|&(id, _)| Some(id) == world.last().lease);
        let had_lease = world.last().has_lease();
        self.commit(world, Payload::Expiry(expiry));
        world.note(Fact::ExpiryVoid, is_named && world.last().has_lease());
        if had_lease && !world.last().has_lease() {
            world.observer.is_expired = true;
            world.observer.last_entry = world.log.len() - 1;
            world.note(Fact::Expired, true);
        }
    }

    /// Follows `Replica::open_expiry`, and `Raft::last_led` through the vote.
    fn elect(&self, world: &mut World, candidate: usize, voter: usize) {
        let (now, voted, lease) = (world.now(candidate), world.now(voter), world.last().lease);
        self.catch_up(world, candidate);
        world.term = world.term.next();
        for at in [candidate, voter] {
            let (now, term) = (world.now(at), world.term);
            world.nodes[at].follow(term, now);
            // A voter that has lost its memory or lacks the grant cannot rule out a renewal.
            let lacks_grant = world.nodes[at].applied < world.observer.last_grant;
            let since = lacks_grant.then_some(world.time).or(world.observer.uninformed_since[at]);
            if let Some(since) = since.filter(|&since| since > world.observer.counts_from) {
                world.observer.counts_from = since;
                world.note(Fact::UninformedVoter, true);
            }
        }
        let vote = ReportedTimes::of(&world.nodes[voter].times.ages(voted), now);
        let leaderless = voted.since(world.nodes[voter].last_led);
        let node = &mut *world.nodes[candidate];
        let before = node.renewed(lease);
        node.last_led = node.last_led.max(now - leaderless);
        node.times.merge_votes([&vote].into_iter(), node.last_led);
        node.expiry = Some(ExpiryTable::open(&node.times, TTL, now));
        let is_later = node.renewed(lease) > before.map(|before| before + TICK.divided_by(2));
        world.note(Fact::VoteKnewBetter, is_later);
        self.request(world, Request::Unrelated);
        Self::check_count(world, candidate);
    }

    /// A new leader ends the lease when its time to live or the announced restart is over, or after
    /// a third of the time to live if that is later.
    fn check_count(world: &mut World, leader: usize) {
        let Entry { machine, lease: Some(lease), .. } = world.last() else { return };
        let node = &world.nodes[leader];
        let Some(expiry) = node.expiry.as_ref().filter(|_| world.last().has_lease()) else {
            return;
        };
        let end = world.clocks[leader].reaches(expiry.overdue_from(&node.times, machine, *lease));
        let is_announced = machine.leases().any(|it| it.bind == Bind::Restart);
        let full = if is_announced { limits::RESTART_TTL } else { TTL };
        // Each conversion between clocks may round by a microsecond.
        let slowly = |span| SLOW.reaches(Clock::START + span) + Span::from_millis(1);
        let counted = world.observer.counts_from + slowly(full);
        let latest = counted.max(world.time + slowly(TTL.divided_by(3)));
        world.note(Fact::CountRestarted, end > latest);
    }

    /// Follows `LeaseRecords::of`. The node has saved all that it had applied.
    fn restart(&self, world: &mut World, at: usize) {
        let now = world.now(at);
        let Node { boot, term, applied, .. } = *world.nodes[at];
        let (boot, machine) = (boot.next(), &world.log[applied].machine);
        let assumed = if self.lacks(Removed::EstimateAfterRestart) { Clock::START } else { now };
        world.nodes[at] = Shared::new(Node {
            boot,
            term,
            applied,
            last_led: now,
            times: RenewalTimes::unknown(machine.leases(), assumed),
            entries: LeaseEntries::after(machine.applied_index()),
            keepalives: Keepalives::of_boot(boot),
            ..Node::default()
        });
        world.observer.uninformed_since[at] = Some(world.time);
    }
}

// Sharing between states.

/// A part of a state that is copied and hashed again only by the steps that change it. Without
/// this, an unoptimized build spends most of its time on the parts that stay the same.
#[derive(Clone)]
struct Shared<T> {
    value: Arc<T>,
    /// `None` from a change until the end of the step.
    hash: Option<u64>,
}

impl<T: Hash> Shared<T> {
    fn new(value: T) -> Self {
        let mut shared = Self { value: Arc::new(value), hash: None };
        shared.seal();
        shared
    }

    fn seal(&mut self) {
        if self.hash.is_none() {
            let mut hasher = Mixer(1);
            self.value.hash(&mut hasher);
            self.hash = Some(hasher.finish());
        }
    }
}

impl<T> Deref for Shared<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T: Clone> DerefMut for Shared<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.hash = None;
        Arc::make_mut(&mut self.value)
    }
}

impl<T> Hash for Shared<T> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        hasher.write_u64(self.hash.expect("each step seals its state"));
    }
}

impl<T> PartialEq for Shared<T> {
    fn eq(&self, other: &Self) -> bool {
        self.hash == other.hash
    }
}

struct Mixer(u64);

impl Hasher for Mixer {
    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|&byte| self.write_u64(byte.into()));
    }

    fn write_u64(&mut self, word: u64) {
        self.0 = mix(self.0 ^ word).wrapping_add(1);
    }

    fn write_usize(&mut self, word: usize) {
        self.write_u64(word as u64);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}
