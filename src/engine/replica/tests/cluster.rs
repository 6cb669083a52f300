//! A cluster of replicas with a network in memory, for the tests of this folder.
//!
//! Time advances only when a test advances it. Messages and writes are delivered in order and at
//! once, unless the test cuts a link, pauses a node or slows down a disk or an uplink. The
//! simulator in `tests/sim` tests all other faults.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use quorumd_base::{
    Boot, ClusterId, Epoch, Index, Instant, LeaseId, NodeId, Priority, Revision, Rng, Span,
    WallMillis,
};
use quorumd_testkit::disk::Disk;

use crate::raft::{HardState, Member, Role};
use crate::replica::{
    Action, Divergence, Event, Moment, Now, OpenSnapshots, Options, Recovery, Replica,
    RequestError, SnapshotJob, Submitter, Ticket,
};
use crate::state::{
    Acquire, Bind, Condition, Holder, IdempotencyKey, Lease, Mode, NewLease, Operation, Outcome,
    QueueKind, QueueName, Sidecar, WaitPolicy,
};
use crate::storage::{Identity, LogCut, RecoveredLog, StateStore};
use crate::wire::{
    Affiliation, FORMAT, Genesis, Hello, HelloAnswer, LinkClass, MembersAction, MembersReply,
    PeerMessage, Profile, encode_frame,
};

pub(crate) struct Cluster {
    pub(crate) replicas: BTreeMap<NodeId, Replica>,
    pub(crate) now: Instant,
    /// The agent for which the nodes submit.
    pub(crate) agent: Option<NodeId>,
    /// What the wall clocks of these nodes showed at `Instant::ZERO`, in milliseconds.
    pub(crate) clocks_at_start: BTreeMap<NodeId, u64>,
    pub(crate) answers: BTreeMap<(NodeId, Ticket), Result<Outcome, RequestError>>,
    pub(crate) cut: BTreeSet<(NodeId, NodeId)>,
    pub(crate) paused: BTreeSet<NodeId>,
    /// The duration of each write on nodes with a slow disk.
    pub(crate) slow: BTreeMap<NodeId, Span>,
    /// How late the messages of nodes with a slow uplink arrive.
    pub(crate) latency: BTreeMap<NodeId, Span>,
    /// The bytes per second at which these nodes receive bulky messages from each peer.
    pub(crate) bandwidth: BTreeMap<NodeId, u64>,
    /// When each link will have carried the bulky messages that were sent so far.
    busy_until: BTreeMap<(NodeId, NodeId), Instant>,
    /// No message leaves on these links before the given time.
    pub(crate) stalled_until: BTreeMap<(NodeId, NodeId), Instant>,
    /// The writes and messages of those nodes, each with the time at which it completes.
    delayed: VecDeque<(Instant, NodeId, Event)>,
    pub(crate) replies: BTreeMap<(NodeId, Ticket), Result<MembersReply, RequestError>>,
    /// The names of nodes whose name is not `n` followed by their number.
    pub(crate) names: BTreeMap<NodeId, String>,
    /// True if messages arrive only between nodes of which one dials the other and is accepted.
    pub(crate) checks_senders: bool,
    /// The revision of the last snapshot that each node has installed.
    pub(crate) installed: BTreeMap<NodeId, Revision>,
    /// The saved state of each node.
    pub(crate) stores: BTreeMap<NodeId, (StateStore, OpenSnapshots)>,
    /// The nodes that have stopped because their state is wrong.
    pub(crate) diverged: BTreeMap<NodeId, Divergence>,
    /// True if a test wants nodes to stop.
    pub(crate) expects_fatal: bool,
    /// The reasons of the nodes that have stopped.
    pub(crate) fatal: BTreeMap<NodeId, String>,
    /// Returns true for messages that are lost.
    pub(crate) lose: fn(&PeerMessage) -> bool,
    /// The contacts of each node when it last published a change of its status.
    pub(crate) contacts: BTreeMap<NodeId, BTreeMap<NodeId, Member>>,
    /// True if jobs on `state.redb` wait until the test calls `release_jobs`.
    pub(crate) hold_jobs: bool,
    pub(crate) held_jobs: VecDeque<(NodeId, SnapshotJob)>,
    network: VecDeque<(NodeId, NodeId, PeerMessage)>,
    tickets: u64,
    first_format: u32,
}

impl Cluster {
    pub(crate) fn new(size: u64) -> Self {
        Self::with(size, &Options::default())
    }

    pub(crate) fn with(size: u64, options: &Options) -> Self {
        Self::begun_in(options.format, size, options)
    }

    /// Returns a cluster whose state has this format.
    pub(crate) fn begun_in(first_format: u32, size: u64, options: &Options) -> Self {
        let nodes: BTreeSet<NodeId> = (1..=size).map(NodeId).collect();
        let mut cluster = Self {
            replicas: BTreeMap::new(),
            now: Instant::ZERO,
            agent: None,
            clocks_at_start: BTreeMap::new(),
            answers: BTreeMap::new(),
            cut: BTreeSet::new(),
            paused: BTreeSet::new(),
            slow: BTreeMap::new(),
            latency: BTreeMap::new(),
            bandwidth: BTreeMap::new(),
            busy_until: BTreeMap::new(),
            stalled_until: BTreeMap::new(),
            delayed: VecDeque::new(),
            replies: BTreeMap::new(),
            names: BTreeMap::new(),
            checks_senders: false,
            installed: BTreeMap::new(),
            stores: BTreeMap::new(),
            diverged: BTreeMap::new(),
            expects_fatal: false,
            fatal: BTreeMap::new(),
            contacts: BTreeMap::new(),
            lose: |_| false,
            hold_jobs: false,
            held_jobs: VecDeque::new(),
            network: VecDeque::new(),
            tickets: 0,
            first_format,
        };
        for node in nodes {
            let log = blank_log_in(first_format, node, size);
            let store = StateStore::create_or_open(Disk::new(), &log.identity);
            let (store, _) = store.expect("a new disk is sound");
            cluster.stores.insert(node, (store, OpenSnapshots::default()));
            let recovery = Recovery { log, machine: None };
            let rng = Rng::new(node.get());
            let replica = Replica::recover(recovery, options.clone(), rng, Instant::ZERO)
                .expect("a fresh log is consistent");
            cluster.replicas.insert(node, replica);
        }
        cluster
    }

    pub(crate) fn clocks(&self, node: NodeId) -> Now {
        let at_start = self.clocks_at_start.get(&node).unwrap_or(&1_000_000);
        Now { instant: self.now, wall: WallMillis(at_start + self.now.as_micros() / 1_000) }
    }

    /// Delivers everything until nothing is left to do at this instant.
    pub(crate) fn settle(&mut self) {
        self.deliver_some(usize::MAX);
    }

    /// Delivers at most `most` messages, and leaves the others for later.
    pub(crate) fn deliver_some(&mut self, most: usize) {
        let mut delivered = 0;
        loop {
            self.deliver_delayed();
            let nodes: Vec<NodeId> = self.replicas.keys().copied().collect();
            for node in nodes {
                if !self.paused.contains(&node) {
                    self.poll(node);
                }
            }
            if delivered == most {
                break;
            }
            delivered += 1;
            let Some((from, to, message)) = self.network.pop_front() else { break };
            let lost = self.cut.contains(&(from, to)) || (self.lose)(&message);
            if lost || self.paused.contains(&to) {
                continue;
            }
            if !self.replicas.contains_key(&to)
                || (self.checks_senders && !self.are_connected(to, from))
            {
                continue;
            }
            let arrival = self.arrival(from, to, &message);
            self.delayed.push_back((arrival, to, Event::PeerMessage { from, message }));
        }
    }

    fn arrival(&mut self, from: NodeId, to: NodeId, message: &PeerMessage) -> Instant {
        let mut sent = self.stalled_until.get(&(from, to)).map_or(self.now, |&it| it.max(self.now));
        if let Some(&bytes_per_second) = self.bandwidth.get(&to)
            && message.is_bulky()
        {
            let bytes = encode_frame(message).len() as u64;
            let busy_until = self.busy_until.entry((from, to)).or_default();
            sent = sent.max(*busy_until) + Span::from_secs(bytes).divided_by(bytes_per_second);
            *busy_until = sent;
        }
        sent + self.latency.get(&from).copied().unwrap_or(Span::ZERO)
    }

    fn deliver_delayed(&mut self) {
        let (done, rest) = std::mem::take(&mut self.delayed)
            .into_iter()
            .partition::<VecDeque<_>, _>(|(at, ..)| *at <= self.now);
        self.delayed = rest;
        for (_, node, event) in done {
            let now = self.clocks(node);
            self.replicas.get_mut(&node).expect("only members get events").handle(now, event);
        }
    }

    fn poll(&mut self, node: NodeId) {
        loop {
            let now = self.clocks(node);
            let replica = self.replicas.get_mut(&node).expect("only members are polled");
            let actions = replica.poll(now);
            crate::raft::check(replica.raft());
            let mut completed = Vec::new();
            for action in actions {
                match action {
                    Action::Answer { ticket, result } => {
                        let before = self.answers.insert((node, ticket), result);
                        assert!(before.is_none(), "{ticket:?} was answered twice on {node}");
                    }
                    Action::Diverged(divergence) => {
                        self.diverged.insert(node, divergence);
                        self.paused.insert(node);
                    }
                    Action::Fatal(reason) if self.expects_fatal => {
                        self.fatal.insert(node, reason);
                        self.paused.insert(node);
                    }
                    Action::Fatal(reason) => panic!("node {node} stopped: {reason}"),
                    Action::MembersReply { ticket, result } => {
                        let before = self.replies.insert((node, ticket), result);
                        assert!(before.is_none(), "{ticket:?} was replied to twice on {node}");
                    }
                    Action::Published(published) => {
                        self.contacts.extend(published.status.then(|| (node, replica.contacts())));
                        self.installed.extend(published.installed.map(|revision| (node, revision)));
                    }
                    Action::Save(changes) => {
                        let (store, _) = self.stores.get_mut(&node).expect("each node has one");
                        store.save(&changes.changes()).expect("the disk is sound");
                        completed.push(Event::Saved);
                    }
                    Action::Snapshot(job) if self.hold_jobs => {
                        self.held_jobs.push_back((node, job));
                    }
                    Action::Snapshot(job) => {
                        completed.extend(perform(&mut self.stores, node, &job))
                    }
                    Action::Send { to, message } => self.network.push_back((node, to, message)),
                    Action::Write { token, .. } => match self.slow.get(&node) {
                        Some(&takes) => {
                            self.delayed.push_back((self.now + takes, node, Event::Written(token)));
                        }
                        None => completed.push(Event::Written(token)),
                    },
                }
            }
            if completed.is_empty() {
                return;
            }
            let replica = self.replicas.get_mut(&node).expect("only members are polled");
            for event in completed {
                replica.handle(now, event);
            }
        }
    }

    /// Returns true if one of the two nodes dials the other, and is accepted.
    pub(crate) fn are_connected(&self, one: NodeId, other: NodeId) -> bool {
        self.may_connect(one, other) || self.may_connect(other, one)
    }

    /// Returns true if `from` dials `to`, and `to` accepts it.
    pub(crate) fn may_connect(&self, to: NodeId, from: NodeId) -> bool {
        let Some(sender) = self.replicas.get(&from) else { return false };
        if !self.replicas.contains_key(&to) || !sender.contacts().contains_key(&to) {
            return false;
        }
        let profile = sender.shared_known_peers().lock().expect("no test panics with it").profile();
        let name = self.names.get(&from).cloned().unwrap_or(format!("n{from}"));
        let hello = hello(&name, profile);
        let known_peers = self.replicas[&to].shared_known_peers();
        let mut known_peers = known_peers.lock().expect("no test panics with it");
        let is_in = matches!(known_peers.answer_hello(&hello), HelloAnswer::Accepted { .. });
        if is_in {
            known_peers.mark_profile(&hello.profile);
        }
        is_in
    }

    /// A blank node asks `via` for its cluster, and starts as a member. Returns false if `via`
    /// refuses.
    pub(crate) fn join(&mut self, node: NodeId, name: &str, via: NodeId) -> bool {
        let state = Affiliation::Blank { members_digest: 0 };
        let profile = Profile::new(node, Boot(1), FORMAT, state);
        let known_peers = self.replicas[&via].shared_known_peers();
        let answer =
            known_peers.lock().expect("no test panics with it").answer_hello(&hello(name, profile));
        let HelloAnswer::Genesis(genesis) = answer else { return false };
        let mut log = blank_log(node, 1);
        log.identity.name = name.to_owned();
        log.genesis = Some(genesis);
        let store = StateStore::create_or_open(Disk::new(), &log.identity);
        let (store, _) = store.expect("a new disk is sound");
        self.stores.insert(node, (store, OpenSnapshots::default()));
        let recovery = Recovery { log, machine: None };
        let rng = Rng::new(node.get());
        let replica = Replica::recover(recovery, Options::default(), rng, self.now)
            .expect("a fresh log is consistent");
        self.replicas.insert(node, replica);
        self.names.insert(node, name.to_owned());
        true
    }

    /// Restarts a node as if its whole log and state were durable. The log must not be cut yet, and
    /// the members must not have changed.
    pub(crate) fn restart(&mut self, node: NodeId) {
        let stopped = &self.replicas[&node];
        let raft = stopped.raft();
        let entry = |index| raft.entry(Index(index)).expect("the log is not cut").clone();
        let log = RecoveredLog {
            boot: Boot(stopped.boot.get() + 1),
            hard_state: HardState {
                term: raft.term(),
                vote: raft.status().vote,
                commit: raft.commit(),
            },
            entries: (1..=raft.last_index().get()).map(entry).collect(),
            ..blank_log_in(self.first_format, node, self.replicas.len() as u64)
        };
        let recovery = Recovery { log, machine: Some(stopped.view().machine.clone()) };

        let rng = Rng::new(node.get());
        let started = Replica::recover(recovery, stopped.options.clone(), rng, self.now);
        self.replicas.insert(node, started.expect("the log of a replica is consistent"));
    }

    pub(crate) fn order(&mut self, node: NodeId, order: MembersAction, timeout: Span) -> Ticket {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        let deadline = self.now + timeout;
        self.event(node, Event::Members { ticket, order, deadline });
        ticket
    }

    /// Advances time from deadline to deadline, and delivers everything on the way.
    pub(crate) fn advance(&mut self, span: Span) {
        let end = self.now + span;
        let mut stuck = 0;
        loop {
            self.settle();
            let running = self.replicas.iter().filter(|(node, _)| !self.paused.contains(node));
            let next = running.filter_map(|(_, replica)| replica.next_deadline()).min();
            let delayed = self.delayed.iter().map(|(at, ..)| *at).min();
            let next = next.into_iter().chain(delayed).min();
            match next {
                Some(next) if next <= end => {
                    stuck = if next > self.now { 0 } else { stuck + 1 };
                    assert!(stuck < 100, "a deadline at {next} is never acted on");
                    self.now = self.now.max(next);
                }
                _ => break,
            }
        }
        self.now = end;
        self.settle();
    }

    /// Returns three members and their leader.
    pub(crate) fn with_leader() -> (Self, NodeId) {
        let mut cluster = Self::new(3);
        let leader = cluster.elect();
        cluster.advance(Span::from_secs(1));
        (cluster, leader)
    }

    pub(crate) fn leader(&self) -> Option<NodeId> {
        let leads = |replica: &&Replica| replica.raft().role() == Role::Leader;
        let all = self.replicas.iter().filter(|(_, replica)| leads(replica));
        all.max_by_key(|(_, replica)| replica.raft().term()).map(|(&node, _)| node)
    }

    /// Advances time by a few milliseconds without delivering anything.
    pub(crate) fn advance_a_little(&mut self) {
        self.now += Span::from_millis(5);
    }

    /// Returns the newest leader if it is one of `nodes`, or a node that was added later.
    pub(crate) fn leader_among(&self, nodes: &[u64]) -> Option<NodeId> {
        let running = self.replicas.iter().filter(|(node, _)| !self.paused.contains(node));
        let leads = running.filter(|(_, replica)| replica.raft().role() == Role::Leader);
        let newest = leads.max_by_key(|(_, replica)| replica.raft().term()).map(|(&node, _)| node);
        newest.filter(|node| nodes.contains(&node.get()) || node.get() > 3)
    }

    pub(crate) fn elect(&mut self) -> NodeId {
        self.advance(Span::from_secs(3));
        self.leader().expect("three seconds are enough to elect")
    }

    pub(crate) fn node_other_than(&self, node: NodeId) -> NodeId {
        let mut others = self.replicas.keys().filter(|&&other| other != node);
        others.next().copied().expect("there is more than one member")
    }

    pub(crate) fn event(&mut self, node: NodeId, event: Event) {
        let now = self.clocks(node);
        self.replicas.get_mut(&node).expect("it is a member").handle(now, event);
    }

    pub(crate) fn submit(&mut self, node: NodeId, operation: Operation, timeout: Span) -> Ticket {
        self.submit_as(node, operation, None, timeout)
    }

    /// Grants a lease through `node`.
    pub(crate) fn grant(&mut self, node: NodeId, ttl: Span, bind: Bind) -> LeaseId {
        let ticket = self.submit(node, Operation::GrantLease(lease(ttl, bind)), ttl);
        self.settle();
        match self.answer(node, ticket) {
            Some(Ok(Outcome::Granted { lease, .. })) => *lease,
            other => panic!("{other:?}"),
        }
    }

    /// Returns the current run of a daemon. All runs share one kernel.
    pub(crate) fn sidecar(&self, node: NodeId) -> Sidecar {
        Sidecar { kernel: 1, start: self.replicas[&node].status().boot.get() }
    }

    pub(crate) fn moment(&self) -> Moment {
        Moment { instant: self.now, slewed: self.now }
    }

    /// Returns what a daemon would submit if it were stopped now.
    pub(crate) fn announcement(&self, node: NodeId) -> Option<Operation> {
        let sidecar = self.sidecar(node);
        let view = self.replicas[&node].view();
        Some(view.restart_notice(node, sidecar, self.moment())?.operation)
    }

    pub(crate) fn submit_as(
        &mut self,
        node: NodeId,
        operation: Operation,
        idempotency: Option<IdempotencyKey>,
        timeout: Span,
    ) -> Ticket {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        let deadline = self.now + timeout;
        self.event(
            node,
            Event::Submit {
                ticket,
                operation,
                submitter: Submitter { idempotency, agent: self.agent, ..Submitter::default() },
                priority: Priority::Application,
                deadline,
            },
        );
        ticket
    }

    pub(crate) fn read(&mut self, node: NodeId, timeout: Span) -> Ticket {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        let deadline = self.now + timeout;
        self.event(node, Event::Read { ticket, deadline });
        ticket
    }

    pub(crate) fn keepalive(&mut self, node: NodeId, lease: LeaseId, timeout: Span) -> Ticket {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        let deadline = self.now + timeout;
        self.event(node, Event::Keepalive { ticket, lease, deadline });
        ticket
    }

    pub(crate) fn answer(
        &self,
        node: NodeId,
        ticket: Ticket,
    ) -> Option<&Result<Outcome, RequestError>> {
        self.answers.get(&(node, ticket))
    }

    /// Performs the jobs that were held back, in their order.
    pub(crate) fn release_jobs(&mut self) {
        self.hold_jobs = false;
        while let Some((node, job)) = self.held_jobs.pop_front() {
            if let Some(event) = perform(&mut self.stores, node, &job) {
                self.event(node, event);
            }
        }
    }

    pub(crate) fn isolate(&mut self, node: NodeId) {
        for &other in self.replicas.keys().filter(|&&other| other != node) {
            self.cut.extend([(node, other), (other, node)]);
        }
    }

    pub(crate) fn heal(&mut self) {
        self.cut.clear();
    }

    pub(crate) fn value(&self, node: NodeId, key: &str) -> Option<Bytes> {
        let view = self.replicas[&node].shared_view();
        let view = view.read().expect("no test panics while it reads");
        let record = view.machine.get(key.as_bytes(), None).expect("the newest is readable");
        record.map(|record| record.value)
    }

    pub(crate) fn lease_deadline(
        &self,
        node: NodeId,
        lease: LeaseId,
    ) -> Option<crate::replica::LeaseDeadline> {
        let view = self.replicas[&node].shared_view();
        let view = view.read().expect("no test panics while it reads");
        view.deadlines.lease_deadline(lease, self.now)
    }
}

pub(crate) fn hello(name: &str, profile: Profile) -> Hello {
    Hello {
        class: LinkClass::Consensus,
        cluster_name: "test".to_owned(),
        name: name.to_owned(),
        to_name: String::new(),
        to_node: None,
        profile,
        overlap: None,
    }
}

fn perform(
    stores: &mut BTreeMap<NodeId, (StateStore, OpenSnapshots)>,
    node: NodeId,
    job: &SnapshotJob,
) -> Option<Event> {
    let (store, open_snapshots) = stores.get_mut(&node).expect("each node has one");
    open_snapshots.perform(store, job).expect("the disk is sound").map(Event::Snapshot)
}

/// Returns the log of `node` in a new cluster of `size` nodes.
pub(crate) fn blank_log(node: NodeId, size: u64) -> RecoveredLog {
    blank_log_in(FORMAT, node, size)
}

fn blank_log_in(format: u32, node: NodeId, size: u64) -> RecoveredLog {
    let membership = crate::fixtures::voters(size);
    RecoveredLog {
        identity: Identity { node, name: format!("n{node}"), cluster_name: "test".to_owned() },
        boot: Boot(1),
        genesis: Some(Genesis {
            cluster: ClusterId(1),
            membership,
            index: Index(0),
            epoch: Some(Epoch(1)),
            format: Some(format),
            revision: None,
            awaits_restore: false,
        }),
        hard_state: Default::default(),
        cut: LogCut::default(),
        entries: Vec::new(),
        marks: Vec::new(),
    }
}

pub(crate) fn put(key: &str, value: &str) -> Operation {
    Operation::Put {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: Bytes::copy_from_slice(value.as_bytes()),
        lease: None,
        condition: Condition::None,
    }
}

pub(crate) fn lease(ttl: Span, bind: Bind) -> NewLease {
    NewLease { ttl, bind, pid: None, uid: 0, info: String::new(), process: None }
}

pub(crate) fn lock(name: &str, ttl: Span) -> Operation {
    let name = Bytes::copy_from_slice(name.as_bytes());
    Operation::Acquire(Acquire {
        queue: QueueName { kind: QueueKind::Lock, name },
        holder: Holder::New(lease(ttl, Bind::Connection)),
        slots: 1,
        mode: Mode::Exclusive,
        value: Bytes::new(),
        wait_policy: WaitPolicy::Wait,
    })
}

/// Returns a lease as the state machine would hold it, for tests of tables that only read leases.
pub(crate) fn lease_record(id: u64, ttl: Span, bind: Bind, parent: Option<u64>) -> Lease {
    Lease {
        id: LeaseId(id),
        ttl,
        bind,
        parent: parent.map(LeaseId),
        node: NodeId(1),
        boot: Boot(1),
        pid: None,
        uid: 0,
        info: String::new(),
        generation: 1,
        owned_by_place: false,
        is_timed: false,
        taken_over_by: None,
        idempotency: None,
        last_claim: None,
        early_claim: None,
        owner: None,
        bounds: None,
        covered: BTreeSet::new(),
        process: None,
        keys: BTreeSet::new(),
    }
}

/// Returns the request for a timed lock, which waits.
pub(crate) fn timed_lock(name: &'static str) -> Acquire {
    let Operation::Acquire(mut acquire) = lock(name, Span::from_secs(7)) else { unreachable!() };
    if let Holder::New(lease) = &mut acquire.holder {
        lease.bind = Bind::None;
    }
    acquire
}
