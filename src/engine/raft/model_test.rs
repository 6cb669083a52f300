//! Model checking: tries every order of events within small bounds. The cores are real. The network
//! loses, repeats and reorders messages, disks write late, and nodes crash. The invariants must
//! hold in every state that can be reached.
//!
//! From a start state, the search enters each reachable state once and tries every event that
//! [`Bounds`] allows there. The bounds limit the numbers of terms, proposals, crashes and so on.
//! Without a limit on `depth`, the number of states is finite and all are explored. A lost message
//! needs no event, because a message need not arrive.
//!
//! Time does not pass: timers expire whenever the search chooses. So every member always seems to
//! have responded to its leader just now, every heartbeat leads to the retransmissions that are
//! due, and any of two timers may expire first. There are two kinds of elections. The normal kind
//! has pre-votes and leader stickiness. With [`Bounds::eager`], a node campaigns at once, as in a
//! leadership transfer. That allows more than can really happen, but the search does not get as
//! deep.
//!
//! ```text
//! cargo test --lib raft::model -- --include-ignored --nocapture
//! QUORUMD_MODEL=all cargo test --release --lib raft::model -- --include-ignored --nocapture
//! ```

#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "the search stores hashes of states, and prints its duration"
)]

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{BuildHasherDefault, DefaultHasher, Hash, Hasher};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;

use bytes::Bytes;
use quorumd_base::mutation::Mutation;
use quorumd_base::{Index, Instant, NodeId, Rng, Span, Term};

use super::roles::State;
use super::{
    Body, Campaign, Entry, HardState, Member, Membership, Message, Options, Payload, PersistToken,
    Raft, Ready, Restored, Role, check,
};

/// The constant time of all nodes.
const NOW: Instant = Instant::from_micros(1_000_000);

/// The limits of a search: how often each kind of event may happen after the start.
#[derive(Clone, Copy, Debug, Default)]
struct Bounds {
    /// The highest term in which a node may campaign.
    terms: u64,
    /// Number of proposed commands.
    proposals: u8,
    /// Number of crashes. The node restarts at once.
    crashes: u8,
    /// Number of messages that arrive and stay in the network to arrive again.
    repeats: u8,
    /// Number of times that a leader sends heartbeats.
    beats: u8,
    /// Number of membership changes. Each is a change to the next element of [`Bounds::target`].
    changes: u8,
    /// The voters after each change, in order.
    target: &'static [&'static [u64]],
    /// Number of leadership transfers.
    transfers: u8,
    /// Number of leaders that step down because they lost contact with a quorum.
    resignations: u8,
    /// True if a write becomes durable at a time that the search chooses, and a crash may lose
    /// writes before that. Otherwise each write is durable at once.
    late_disks: bool,
    /// True if elections start with a real vote, which voters grant even while a leader is alive.
    eager: bool,
    /// True if responses that can no longer change anything are removed from the network. Not
    /// possible with [`Bounds::late_disks`], because a crash could restore an earlier term.
    tidy: bool,
    /// Maximum number of events after the start, or zero for no limit.
    depth: u16,
}

/// How often each kind of event has happened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Spent {
    proposals: u8,
    crashes: u8,
    repeats: u8,
    beats: u8,
    changes: u8,
    transfers: u8,
    resignations: u8,
}

#[derive(Clone, Debug, Default, Hash)]
struct Disk {
    term: Term,
    vote: Option<NodeId>,
    commit: Index,
    log: Vec<Entry>,
}

#[derive(Clone, Debug, Hash)]
struct Write {
    hard_state: Option<(Term, Option<NodeId>, Index)>,
    entries: Vec<Entry>,
    messages: Vec<Message>,
}

#[derive(Clone, Debug, Hash)]
struct Node {
    raft: Raft,
    disk: Disk,
    writes: Vec<(PersistToken, Write)>,
}

/// The state of all nodes and the network. States share the nodes that are equal.
#[derive(Clone, Debug)]
struct World {
    nodes: Vec<(u64, Rc<Node>)>,
    /// The messages in flight, sorted by their hash. A message may be in the list several times.
    network: Vec<(u64, Rc<Message>)>,
    /// The leader of each term.
    leaders: Vec<Option<NodeId>>,
    /// All entries that any node has ever known to be committed, each with the term in which it was
    /// committed.
    committed: Rc<Vec<(Term, Entry)>>,
    spent: Spent,
    /// What has happened on the way to this state. It is not part of the state.
    seen: Seen,
}

/// Events that a search must meet: a search without them shows nothing.
#[derive(Clone, Copy, Debug, Default)]
struct Seen {
    elected: bool,
    second_leader: bool,
    command_committed: bool,
    replaced: bool,
    joint_committed: bool,
    change_committed: bool,
    handed_over: bool,
    lost_write: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    /// A message arrives. The number is its position in the network.
    Arrive(usize),
    Change(usize),
    /// The node crashes and restarts. The second number is how many of its writes are durable.
    Crash(usize, usize),
    Fire(usize),
    Persist(usize),
    Propose(usize),
    Repeat(usize),
    Resign(usize),
    Transfer(usize, usize),
}

/// The hashes of all known states, each with the length of the shortest path to it.
type Known = HashMap<u64, u16, BuildHasherDefault<DefaultHasher>>;

#[derive(Debug, Default)]
struct Report {
    states: u64,
    events: u64,
    deepest: usize,
    seen: Seen,
    /// The events that led to the failure, and the message of its panic.
    failure: Option<(Vec<String>, String)>,
}

fn hash_of(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

fn id(at: usize) -> NodeId {
    NodeId(at as u64 + 1)
}

fn place(node: NodeId) -> usize {
    node.0 as usize - 1
}

fn membership(voters: &[u64], learners: &[u64]) -> Membership {
    let set = |nodes: &[u64]| nodes.iter().copied().map(NodeId).collect::<BTreeSet<_>>();
    let member =
        |node: &NodeId| (*node, Member { name: node.0.to_string(), address: String::new() });
    let members: BTreeMap<_, _> = (&set(voters) | &set(learners)).iter().map(member).collect();
    Membership::new(set(voters), BTreeSet::new(), set(learners), members).unwrap()
}

fn options() -> Options {
    Options {
        election_timeout: Span::from_micros(3),
        heartbeat_interval: Span::ZERO,
        campaign_jitter: Span::ZERO,
        append_entries_max: 1,
        inflight_messages_max: 4,
        learner_pause: Span::ZERO,
        ..Options::default()
    }
}

/// Removes differences that do not matter: the deadlines of timers, the state of the random
/// generator, and the numbers of tokens.
fn canonical(node: &mut Node) {
    let raft = &mut node.raft;
    raft.rng = Rng::new(0);
    raft.last_round = Default::default();
    match &mut raft.state {
        State::Candidate(own) | State::PreCandidate(own) => own.deadline = NOW,
        State::Follower(follower) => follower.deadline = NOW,
        State::Leader(leader) => leader.heartbeat_at = NOW,
    }
    let tokens: Vec<PersistToken> = node.writes.iter().map(|(token, _)| *token).collect();
    raft.writes.renumber(&tokens);
    for (number, (token, _)) in (1..).zip(&mut node.writes) {
        *token = PersistToken(number);
    }
}

impl Disk {
    fn write(&mut self, write: &Write) {
        if let Some((term, vote, commit)) = write.hard_state {
            assert!(term >= self.term, "the durable term decreases");
            let changed = term == self.term && self.vote.is_some() && vote != self.vote;
            assert!(!changed, "the durable vote of term {term} changes");
            (self.term, self.vote, self.commit) = (term, vote, commit);
        }
        if let Some(first) = write.entries.first() {
            let keep = first.index.0 as usize - 1;
            assert!(keep <= self.log.len(), "a write leaves a gap before {}", first.index);
            self.log.truncate(keep);
            self.log.extend_from_slice(&write.entries);
        }
    }

    fn entry(&self, index: Index) -> Option<&Entry> {
        self.log.get(index.0.checked_sub(1)? as usize)
    }
}

impl World {
    fn new(voters: &[u64], learners: &[u64]) -> Self {
        let base = membership(voters, learners);
        let nodes = (0..base.members().len())
            .map(|at| {
                let node = start(at, Disk::default(), &base);
                (hash_of(&node), Rc::new(node))
            })
            .collect();
        World {
            nodes,
            network: Vec::new(),
            leaders: Vec::new(),
            committed: Rc::default(),
            spent: Spent::default(),
            seen: Seen::default(),
        }
    }

    fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        for (hash, _) in &self.nodes {
            hash.hash(&mut hasher);
        }
        for (hash, _) in &self.network {
            hash.hash(&mut hasher);
        }
        (&self.leaders, &self.committed, &self.spent).hash(&mut hasher);
        hasher.finish()
    }

    /// Returns every event that may happen now.
    fn actions(&self, bounds: &Bounds) -> Vec<Action> {
        let (spent, mut actions) = (&self.spent, Vec::new());
        for (at, (hash, _)) in self.network.iter().enumerate() {
            // It makes no difference which of two equal messages arrives.
            if at > 0 && self.network[at - 1].0 == *hash {
                continue;
            }
            actions.push(Action::Arrive(at));
            if spent.repeats < bounds.repeats {
                actions.push(Action::Repeat(at));
            }
        }
        for (at, (_, node)) in self.nodes.iter().enumerate() {
            let raft = &node.raft;
            if !node.writes.is_empty() {
                actions.push(Action::Persist(at));
            }
            if spent.crashes < bounds.crashes {
                actions.extend((0..=node.writes.len()).map(|keep| Action::Crash(at, keep)));
            }
            match raft.role() {
                Role::Leader => {
                    if spent.beats < bounds.beats {
                        actions.push(Action::Fire(at));
                    }
                    if spent.proposals < bounds.proposals {
                        actions.push(Action::Propose(at));
                    }
                    if spent.changes < bounds.changes {
                        actions.push(Action::Change(at));
                    }
                    if spent.transfers < bounds.transfers {
                        let others = (0..self.nodes.len()).filter(|to| *to != at);
                        actions.extend(others.map(|to| Action::Transfer(at, to)));
                    }
                    if spent.resignations < bounds.resignations {
                        actions.push(Action::Resign(at));
                    }
                }
                Role::Candidate | Role::Follower | Role::PreCandidate => {
                    if raft.term().0 < bounds.terms && raft.membership().is_voter(id(at)) {
                        actions.push(Action::Fire(at));
                    }
                }
                Role::Learner => {}
            }
        }
        actions
    }

    /// Executes `action`. Panics if an invariant does not hold afterwards.
    fn perform(&mut self, action: Action, bounds: &Bounds) {
        match action {
            Action::Arrive(at) => {
                let (_, message) = self.network.remove(at);
                self.deliver(&message, bounds);
            }
            Action::Repeat(at) => {
                self.spent.repeats += 1;
                let message = Rc::clone(&self.network[at].1);
                self.deliver(&message, bounds);
            }
            Action::Change(at) => {
                let target = bounds.target[usize::from(self.spent.changes) % bounds.target.len()];
                let target = membership(target, &[]);
                self.spent.changes += 1;
                self.act(at, bounds, |raft| {
                    // A refused change is a valid event too.
                    let _ = raft.change_membership(NOW, target);
                });
            }
            Action::Crash(at, keep) => self.crash(at, keep, bounds),
            Action::Fire(at) => self.fire(at, bounds),
            Action::Persist(at) => self.persist(at, bounds),
            Action::Propose(at) => {
                self.spent.proposals += 1;
                let command = Bytes::from(vec![self.spent.proposals]);
                self.act(at, bounds, |raft| {
                    let _ = raft.propose(NOW, vec![command]);
                });
            }
            Action::Resign(at) => {
                self.spent.resignations += 1;
                self.act(at, bounds, |raft| raft.become_follower(raft.term(), None));
            }
            Action::Transfer(at, to) => {
                self.spent.transfers += 1;
                self.act(at, bounds, |raft| {
                    let _ = raft.transfer(NOW, id(to));
                });
            }
        }
    }

    fn fire(&mut self, at: usize, bounds: &Bounds) {
        let leads = self.nodes[at].1.raft.role() == Role::Leader;
        self.spent.beats += u8::from(leads);
        self.act(at, bounds, |raft| {
            if leads || !bounds.eager {
                raft.timeout(NOW);
            } else {
                raft.abort_reads();
                // A candidate can start another campaign only after it has become a follower again.
                raft.become_follower(raft.term(), None);
                raft.become_candidate();
                raft.request_votes(Campaign::Transfer);
            }
        });
    }

    fn deliver(&mut self, message: &Message, bounds: &Bounds) {
        let to = place(message.to);
        if to < self.nodes.len() {
            self.act(to, bounds, |raft| raft.step(NOW, message.clone()));
            let told = matches!(message.body, Body::TimeoutNow);
            self.seen.handed_over |= told && self.nodes[to].1.raft.role() == Role::Candidate;
        }
    }

    fn crash(&mut self, at: usize, keep: usize, bounds: &Bounds) {
        self.spent.crashes += 1;
        let (_, node) = &self.nodes[at];
        let mut disk = node.disk.clone();
        self.seen.lost_write |= keep < node.writes.len();
        for (_, write) in &node.writes[..keep] {
            disk.write(write);
        }
        let base = node.raft.configurations.iter().next().expect("there is always one").1.clone();
        self.nodes[at].1 = Rc::new(start(at, disk, &base));
        self.act(at, bounds, |_| {});
    }

    fn persist(&mut self, at: usize, bounds: &Bounds) {
        let node = Rc::make_mut(&mut self.nodes[at].1);
        let (token, write) = node.writes.remove(0);
        node.disk.write(&write);
        for message in write.messages {
            self.post(message, bounds);
        }
        self.act(at, bounds, |raft| raft.persisted(NOW, token));
    }

    /// Calls `act` with one core, processes the output of the core, and checks the invariants.
    fn act(&mut self, at: usize, bounds: &Bounds, act: impl FnOnce(&mut Raft)) {
        let node = Rc::make_mut(&mut self.nodes[at].1);
        let before = Before::of(&node.raft);
        act(&mut node.raft);
        check(&node.raft);
        before.check(&node.raft);
        self.observe(at, &before);
        loop {
            let node = Rc::make_mut(&mut self.nodes[at].1);
            if !node.raft.has_ready() {
                break;
            }
            let ready = node.raft.ready();
            check(&node.raft);
            self.take(at, ready, bounds);
        }
        let node = Rc::make_mut(&mut self.nodes[at].1);
        canonical(node);
        check(&node.raft);
        self.nodes[at].0 = hash_of(node);
        self.check_all(at);
        if bounds.tidy {
            let raft = &self.nodes[at].1.raft;
            self.network.retain(|(_, message)| message.to != id(at) || !is_obsolete(raft, message));
        }
    }

    fn take(&mut self, at: usize, ready: Ready, bounds: &Bounds) {
        let Ready { token, hard_state, must_sync, entries, messages, committed, .. } = ready;
        for message in messages {
            self.post(message, bounds);
        }
        let node = Rc::make_mut(&mut self.nodes[at].1);
        for entry in &committed {
            assert_eq!(
                self.committed.get(entry.index.0 as usize - 1).map(|(_, entry)| entry),
                Some(entry),
                "{} is applied but is not the committed entry",
                entry.index
            );
            node.raft.applied(entry.index);
        }
        let messages = ready.messages_after_persist;
        if !must_sync && messages.is_empty() {
            return;
        }
        let hard_state = hard_state.map(|HardState { term, vote, commit }| (term, vote, commit));
        node.writes.push((token, Write { hard_state, entries, messages }));
        if !bounds.late_disks {
            let before = Before::of(&node.raft);
            let (token, write) = node.writes.remove(0);
            node.disk.write(&write);
            node.raft.persisted(NOW, token);
            for message in write.messages {
                self.post(message, bounds);
            }
            self.observe(at, &before);
        }
    }

    /// Adds a message to the network, after a check of what it promises.
    fn post(&mut self, message: Message, bounds: &Bounds) {
        self.check_promise(&message);
        let to = self.nodes.get(place(message.to));
        if bounds.tidy && to.is_some_and(|(_, node)| is_obsolete(&node.raft, &message)) {
            return;
        }
        let hash = hash_of(&message);
        let at = self.network.partition_point(|(other, _)| *other <= hash);
        self.network.insert(at, (hash, Rc::new(message)));
    }

    /// Checks that the state which a message promises is durable. The disk holds one vote per term,
    /// so this also shows that a node votes only once.
    fn check_promise(&self, message: &Message) {
        let Message { from, to, term, body } = message;
        let disk = &self.nodes[place(*from)].1.disk;
        match body {
            Body::VoteRequest { campaign: Campaign::Transfer | Campaign::Vote, .. } => {
                let own = (disk.term, disk.vote) == (*term, Some(*from));
                assert!(own, "{from} requests votes in {term}, but its own is not durable");
            }
            Body::VoteResponse {
                campaign: Campaign::Transfer | Campaign::Vote,
                granted: true,
                ..
            } => {
                let given = (disk.term, disk.vote) == (*term, Some(*to));
                assert!(given, "{from} votes for {to} in {term}, but that is not durable");
            }
            Body::AppendAccepted { matched } => {
                assert!(disk.term >= *term, "{from} accepts in {term}, which is not durable");
                let durable = disk.log.len() as u64;
                assert!(durable >= matched.0, "{from} acknowledges {matched} but holds {durable}");
                let Some((_, other)) = self.nodes.get(place(*to)) else { return };
                if other.raft.role() == Role::Leader && other.raft.term() == *term {
                    let held = disk.entry(*matched).map(|entry| entry.term);
                    let sent = other.raft.entry(*matched).map(|entry| entry.term);
                    assert_eq!(held, sent, "{from} acknowledges {matched} but holds another entry");
                }
            }
            _ => {}
        }
    }

    /// Records who leads and which entries are committed.
    fn observe(&mut self, at: usize, before: &Before) {
        let node = Rc::clone(&self.nodes[at].1);
        let raft = &node.raft;
        if raft.role() == Role::Leader {
            let term = raft.term().0 as usize;
            self.leaders.resize(self.leaders.len().max(term + 1), None);
            let first = *self.leaders[term].get_or_insert(id(at));
            assert_eq!(first, id(at), "two leaders in term {term}");
            self.seen.second_leader |= self.leaders.iter().flatten().any(|other| *other != first);
            self.seen.elected = true;
        }
        self.seen.replaced |= before.last > raft.log.last_index() || before.changed(raft);
        let known = self.committed.len() as u64;
        for index in known + 1..=raft.commit().0 {
            let entry = raft.entry(Index(index)).expect("the log starts at 1").clone();
            assert!(before.leads, "{} commits {index} before any leader", id(at));
            self.check_quorum(&entry, &before.membership);
            match &entry.payload {
                Payload::Command(_) => self.seen.command_committed = true,
                Payload::Membership(new) if new.is_joint() => self.seen.joint_committed = true,
                Payload::Membership(_) => self.seen.change_committed = true,
                Payload::Empty => {}
            }
            Rc::make_mut(&mut self.committed).push((raft.term(), entry));
        }
    }

    /// Checks that `entry`, which has just been committed, is durable on a quorum of each half of
    /// the configuration.
    fn check_quorum(&self, entry: &Entry, membership: &Membership) {
        let holds =
            |node: &&NodeId| self.nodes[place(**node)].1.disk.entry(entry.index) == Some(entry);
        for half in [membership.voters(), membership.outgoing()] {
            let holders = half.iter().filter(holds).count();
            let enough = half.is_empty() || holders * 2 > half.len();
            let (index, of) = (entry.index, half.len());
            assert!(enough, "{index} commits but is durable on only {holders} of {of}");
        }
    }

    /// Checks the invariants that concern several nodes, after a change of the node at `at`.
    fn check_all(&self, at: usize) {
        let node = &self.nodes[at].1;
        for (number, (_, other)) in self.nodes.iter().enumerate() {
            if number != at {
                check_matching(&node.raft, &other.raft, id(at), id(number));
            }
            let raft = &other.raft;
            for (_, entry) in &self.committed[..raft.commit().0 as usize] {
                let held = raft.entry(entry.index);
                assert_eq!(held, Some(entry), "an entry that {} committed has changed", id(number));
            }
            if raft.role() == Role::Leader {
                for (_, entry) in self.committed.iter().filter(|(term, _)| *term < raft.term()) {
                    let held = raft.entry(entry.index);
                    assert_eq!(held, Some(entry), "leader {} lacks a committed entry", id(number));
                }
            }
        }
        check_change(&node.raft);
    }
}

/// Returns true if `message` is a response that can no longer change the state of its receiver.
/// This is only certain while every write is durable at once.
fn is_obsolete(raft: &Raft, message: &Message) -> bool {
    let older = message.term < raft.term();
    match (&message.body, &raft.state) {
        (Body::AppendAccepted { matched }, State::Leader(leader))
            if message.term == raft.term() =>
        {
            let peer_progress = leader.progress.get(&message.from);
            peer_progress.is_none_or(|peer_progress| {
                *matched <= peer_progress.matched() && !peer_progress.is_probing()
            })
        }
        (Body::VoteResponse { campaign: Campaign::Transfer | Campaign::Vote, .. }, state) => {
            let counts = message.term == raft.term() && matches!(state, State::Candidate(_));
            message.term <= raft.term() && !counts
        }
        (Body::AppendAccepted { .. } | Body::AppendRejected(_), state) => {
            older || message.term == raft.term() && !matches!(state, State::Leader(_))
        }
        (Body::HeartbeatResponse { .. } | Body::TimeoutNow, _) => older,
        _ => false,
    }
}

fn start(at: usize, disk: Disk, base: &Membership) -> Node {
    let hard_state = HardState { term: disk.term, vote: disk.vote, commit: disk.commit };
    let restored = Restored {
        hard_state,
        snapshot_index: Index(0),
        snapshot_term: Term(0),
        membership: base.clone(),
        entries: disk.log.clone(),
        applied: Index(0),
    };
    let raft = Raft::new(id(at), options(), restored, Rng::new(0), NOW).unwrap();
    let mut node = Node { raft, disk, writes: Vec::new() };
    canonical(&mut node);
    node
}

/// Checks that two logs with the same term at an index are equal up to that index.
fn check_matching(a: &Raft, b: &Raft, name: NodeId, other: NodeId) {
    let mut equal = false;
    for index in (1..=a.log.last_index().min(b.log.last_index()).0).rev().map(Index) {
        let (left, right) = (a.entry(index), b.entry(index));
        equal |= left.map(|entry| entry.term) == right.map(|entry| entry.term);
        assert!(!equal || left == right, "the logs of {name} and {other} differ at {index}");
    }
}

/// Checks a leader's configurations: one change at a time, after an entry of its own term is
/// committed. A joint configuration is left only after it is committed.
fn check_change(raft: &Raft) {
    let State::Leader(leader) = &raft.state else { return };
    let open = || raft.configurations.iter().filter(|(index, _)| *index > raft.commit);
    assert!(open().count() <= 1, "two membership changes are in progress");
    for (index, _) in open().filter(|(index, _)| *index > leader.term_start) {
        assert!(raft.commit >= leader.term_start, "{index} changes the membership too early");
    }
    for (before, index, after) in raft.configurations.steps() {
        let leaves = before.is_joint() && !after.is_joint();
        let at = raft.configurations.iter().rfind(|(at, _)| *at < index);
        let entered = at.map_or(Index(0), |(at, _)| *at);
        assert!(
            !leaves || entered <= raft.commit,
            "{index} leaves a joint configuration too early"
        );
    }
}

/// The state of a core before an event, for comparison with the state afterwards.
struct Before {
    leads: bool,
    term: Term,
    commit: Index,
    last: Index,
    last_term: Option<Term>,
    membership: Membership,
}

impl Before {
    fn of(raft: &Raft) -> Self {
        let last = raft.log.last_index();
        Self {
            leads: raft.role() == Role::Leader,
            term: raft.term(),
            commit: raft.commit(),
            last,
            last_term: raft.term_at(last),
            membership: raft.membership().clone(),
        }
    }

    fn changed(&self, raft: &Raft) -> bool {
        raft.term_at(self.last) != self.last_term
    }

    fn check(&self, raft: &Raft) {
        assert!(raft.term() >= self.term, "the term decreases");
        assert!(raft.commit() >= self.commit, "the commit index decreases");
        let leads = self.leads && raft.role() == Role::Leader && raft.term() == self.term;
        assert!(!leads || !self.changed(raft), "a leader changes its own log");
    }
}

impl Seen {
    fn add(&mut self, other: &Seen) {
        self.elected |= other.elected;
        self.second_leader |= other.second_leader;
        self.command_committed |= other.command_committed;
        self.replaced |= other.replaced;
        self.joint_committed |= other.joint_committed;
        self.change_committed |= other.change_committed;
        self.handed_over |= other.handed_over;
        self.lost_write |= other.lost_write;
    }
}

/// Returns true if the long searches are requested.
fn runs_long_searches() -> bool {
    std::env::var_os("QUORUMD_MODEL").is_some_and(|value| value == "all")
}

/// Explores all states that can be reached from `start`, and stops at the first failure.
fn explore(start: &World, bounds: &Bounds) -> Report {
    let mut report = Report::default();
    let mut known = Known::default();
    let mut path: Vec<(World, Vec<Action>, Option<Action>)> = Vec::new();
    known.insert(start.fingerprint(), 0);
    path.push((start.clone(), start.actions(bounds), None));
    while let Some((world, actions, current)) = path.last_mut() {
        let Some(action) = actions.pop() else {
            path.pop();
            continue;
        };
        *current = Some(action);
        report.events += 1;
        let mut next = world.clone();
        let result = catch_unwind(AssertUnwindSafe(|| next.perform(action, bounds)));
        if let Err(panic) = result {
            let panic_message = panic.downcast_ref::<String>().cloned();
            let panic_message = panic_message
                .or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
            let lines =
                path.iter().filter_map(|(world, _, action)| Some(world.describe((*action)?)));
            report.failure = Some((lines.collect(), panic_message.unwrap_or_default()));
            break;
        }
        report.seen.add(&next.seen);
        let depth = path.len();
        report.deepest = report.deepest.max(depth);
        let entry = known.entry(next.fingerprint());
        let new = matches!(entry, std::collections::hash_map::Entry::Vacant(_));
        let best = entry.or_insert(u16::MAX);
        // With a limit on the depth, a state is explored again when a shorter path to it is found.
        let shorter = bounds.depth > 0 && (depth as u16) < *best;
        report.states += u64::from(new);
        if new || shorter {
            *best = depth as u16;
            if bounds.depth == 0 || depth < usize::from(bounds.depth) {
                let actions = next.actions(bounds);
                path.push((next, actions, None));
            }
        }
    }
    report
}

impl World {
    /// Returns a description of an event.
    fn describe(&self, action: Action) -> String {
        match action {
            Action::Arrive(at) | Action::Repeat(at) => {
                let Message { from, to, term, body } = &*self.network[at].1;
                let again = if matches!(action, Action::Repeat(_)) { " (again)" } else { "" };
                format!("n{from} -> n{to}{again}: t{term} {body:?}")
            }
            action => format!("{action:?}, numbered from 0"),
        }
    }

    /// Delivers all messages, except those from or to the nodes in `cut`, and makes all writes
    /// durable.
    fn deliver_all(&mut self, bounds: &Bounds, cut: &[usize]) {
        for _ in 0..1_000 {
            let Self { nodes, network, .. } = &*self;
            let writing = nodes.iter().position(|(_, node)| !node.writes.is_empty());
            let free = |message: &Message| {
                !cut.contains(&place(message.to)) && !cut.contains(&place(message.from))
            };
            let arriving = network.iter().position(|(_, message)| free(message));
            match (writing, arriving) {
                (Some(at), _) => self.perform(Action::Persist(at), bounds),
                (None, Some(at)) => self.perform(Action::Arrive(at), bounds),
                (None, None) => break,
            }
        }
        self.network.clear();
    }

    /// Delivers the vote requests and their responses that are from or to `voters`, and no other
    /// message.
    fn vote(&mut self, voters: &[usize]) {
        loop {
            let vote = self.network.iter().position(|(_, message)| {
                let among = [message.from, message.to].map(place);
                let kind = &message.body;
                let kind = matches!(kind, Body::VoteRequest { .. } | Body::VoteResponse { .. });
                kind && among.iter().any(|node| voters.contains(node))
            });
            let Some(vote) = vote else { break };
            self.perform(Action::Arrive(vote), &SETUP);
        }
    }

    /// Resets the counters, so that past events do not count against the bounds.
    fn begin(mut self) -> Self {
        self.spent = Spent::default();
        self.seen = Seen::default();
        self
    }
}

/// The bounds that apply while a start state is prepared.
const SETUP: Bounds = Bounds { eager: true, ..NONE };

/// Returns a state in which node 1 leads term 1 and all nodes follow it.
fn led(voters: &[u64], learners: &[u64]) -> World {
    let mut world = World::new(voters, learners);
    world.perform(Action::Fire(0), &SETUP);
    world.deliver_all(&SETUP, &[]);
    world.perform(Action::Fire(0), &SETUP);
    world.deliver_all(&SETUP, &[]);
    world.begin()
}

/// Returns the state (b) of the paper's figure 8, with three servers. Node 1 led term 1 and holds
/// an entry of it that no other node has. Node 2 led term 2 and holds one that no other node has.
/// Both were restarted. Terms 3 and 4 follow.
fn figure_8() -> World {
    let mut world = World::new(&[1, 2, 3], &[]);
    for leader in [0, 1, 1] {
        world.perform(Action::Fire(leader), &SETUP);
        world.vote(&[2]);
        world.network.clear();
    }
    let logs: Vec<_> = world.nodes.iter().map(|(_, node)| node.disk.log.len()).collect();
    assert_eq!(logs, [1, 1, 0], "figure 8 starts with these logs");
    for leader in [0, 1] {
        world.perform(Action::Crash(leader, 0), &SETUP);
    }
    world.begin()
}

/// Returns the state (c) of figure 8: node 1 leads term 3 with the vote of node 3, and node 2 knows
/// that term.
fn figure_8_later() -> World {
    let mut world = figure_8();
    world.perform(Action::Fire(0), &SETUP);
    world.network.clear();
    world.perform(Action::Fire(0), &SETUP);
    world.vote(&[1, 2]);
    let (_, first) = &world.nodes[0];
    assert_eq!((first.raft.role(), first.raft.term()), (Role::Leader, Term(3)), "node 1 leads");
    world.begin()
}

/// Runs a search and prints its size. Panics on a failure, with the events that led to it.
fn run(name: &str, start: &World, bounds: &Bounds) -> Seen {
    let clock = std::time::Instant::now();
    let report = explore(start, bounds);
    let took = clock.elapsed().as_millis();
    eprintln!(
        "{name}: {} states, {} events, longest path {}, {took} ms",
        report.states, report.events, report.deepest
    );
    if let Some((events, panic_message)) = report.failure {
        panic!("{name}: {panic_message}\nafter\n  {}", events.join("\n  "));
    }
    report.seen
}

/// A search: its start state, its bounds in everyday runs and in long runs, and a function that
/// checks what it must have met.
struct Search {
    name: &'static str,
    start: fn() -> World,
    everyday: Bounds,
    long: Bounds,
    met: fn(&Seen) -> bool,
}

const NONE: Bounds = Bounds {
    terms: 0,
    proposals: 0,
    crashes: 0,
    repeats: 0,
    beats: 0,
    changes: 0,
    target: &[],
    transfers: 0,
    resignations: 0,
    late_disks: false,
    eager: false,
    tidy: false,
    depth: 0,
};
const EAGER: Bounds = Bounds { eager: true, tidy: true, ..NONE };

fn three() -> World {
    World::new(&[1, 2, 3], &[])
}

fn led_three() -> World {
    led(&[1, 2, 3], &[])
}

fn led_two() -> World {
    led(&[1, 2], &[])
}

fn led_with_learner() -> World {
    led(&[1, 2, 3], &[4])
}

const SEARCHES: [Search; 11] = [
    Search {
        name: "three nodes from nothing: a leader and a command",
        start: three,
        everyday: Bounds { terms: 1, proposals: 1, depth: 9, ..EAGER },
        long: Bounds { terms: 1, proposals: 1, ..EAGER },
        met: |seen| seen.elected,
    },
    Search {
        name: "three nodes from nothing: two leaders",
        start: three,
        everyday: Bounds { terms: 2, depth: 7, ..EAGER },
        long: Bounds { terms: 2, depth: 15, ..EAGER },
        met: |seen| seen.elected,
    },
    Search {
        name: "normal elections, with pre-votes",
        start: three,
        everyday: Bounds { terms: 1, depth: 7, tidy: true, ..NONE },
        long: Bounds { terms: 1, depth: 14, tidy: true, ..NONE },
        met: |_| true,
    },
    Search {
        name: "a second leader while the first one writes",
        start: led_three,
        everyday: Bounds { terms: 2, proposals: 1, depth: 9, ..EAGER },
        long: Bounds { terms: 2, proposals: 1, ..EAGER },
        met: |seen| seen.second_leader && seen.command_committed,
    },
    Search {
        name: "figure 8 of the paper, terms 3 and 4",
        start: figure_8_later,
        everyday: Bounds { terms: 4, depth: 8, ..EAGER },
        long: Bounds { terms: 4, depth: 15, ..EAGER },
        met: |seen| seen.second_leader && seen.replaced,
    },
    Search {
        name: "disks that write late, and a crash",
        start: led_three,
        everyday: Bounds {
            terms: 2,
            proposals: 1,
            crashes: 1,
            late_disks: true,
            eager: true,
            depth: 8,
            ..NONE
        },
        long: Bounds {
            terms: 2,
            proposals: 1,
            crashes: 1,
            late_disks: true,
            eager: true,
            depth: 14,
            ..NONE
        },
        met: |seen| seen.lost_write && seen.command_committed,
    },
    Search {
        name: "repeated messages, and heartbeats",
        start: led_three,
        everyday: Bounds { terms: 1, proposals: 1, repeats: 1, beats: 1, depth: 8, ..EAGER },
        long: Bounds { terms: 2, proposals: 1, repeats: 1, beats: 1, depth: 13, ..EAGER },
        met: |seen| seen.command_committed,
    },
    Search {
        name: "voters {1,2,3} become {1}",
        start: led_three,
        everyday: Bounds { terms: 1, changes: 1, target: &[&[1]], ..EAGER },
        long: Bounds { terms: 2, changes: 1, target: &[&[1]], depth: 18, ..EAGER },
        met: |seen| seen.joint_committed && seen.change_committed,
    },
    Search {
        name: "voters {1,2,3} become {2,3}: the leader is removed",
        start: led_three,
        everyday: Bounds { terms: 1, changes: 1, target: &[&[2, 3]], ..EAGER },
        long: Bounds { terms: 2, changes: 1, crashes: 1, target: &[&[2, 3]], depth: 14, ..EAGER },
        met: |seen| seen.joint_committed && seen.change_committed && seen.second_leader,
    },
    Search {
        name: "voters {1,2,3} become {1,2,4}",
        start: led_with_learner,
        everyday: Bounds { terms: 1, changes: 1, target: &[&[1, 2, 4]], depth: 9, ..EAGER },
        long: Bounds { terms: 2, changes: 1, target: &[&[1, 2, 4]], depth: 13, ..EAGER },
        met: |seen| seen.joint_committed,
    },
    Search {
        name: "a leadership transfer",
        start: led_three,
        everyday: Bounds { terms: 2, transfers: 1, depth: 7, tidy: true, ..NONE },
        long: Bounds { terms: 2, transfers: 1, proposals: 1, depth: 12, tidy: true, ..NONE },
        met: |seen| seen.handed_over,
    },
];

#[test]
#[ignore = "long: a search"]
fn long_invariants_hold_in_every_state_within_the_bounds() {
    for search in &SEARCHES {
        let bounds = if runs_long_searches() { &search.long } else { &search.everyday };
        let seen = run(search.name, &(search.start)(), bounds);
        assert!((search.met)(&seen), "{}: not all expected events: {seen:?}", search.name);
    }
}

/// Returns deliberate errors of the core, each with the start state and the bounds of the search
/// that finds it.
fn errors() -> Vec<(Mutation, World, Bounds)> {
    let late = Bounds { late_disks: true, eager: true, ..NONE };
    let next = Bounds { terms: 2, proposals: 1, depth: 7, ..EAGER };
    let change = Bounds { terms: 2, changes: 1, target: &[&[1]], depth: 8, ..EAGER };
    let twice = Bounds { changes: 2, target: &[&[1, 2], &[1]], ..change };
    vec![
        (Mutation::AckBeforeSync, led_three(), Bounds { proposals: 1, depth: 6, ..late }),
        (Mutation::ChangeBeforeOwnCommit, led_three(), Bounds { target: &[&[1, 2]], ..change }),
        (Mutation::ChangeOverUncommitted, led_three(), twice),
        (Mutation::CommitByHalf, led_two(), Bounds { proposals: 1, depth: 8, ..late }),
        (
            Mutation::CommitOldTermByCounting,
            figure_8_later(),
            Bounds { terms: 4, depth: 7, ..EAGER },
        ),
        (Mutation::JointHalfCommits, led_three(), change),
        (Mutation::JointHalfElects, led_three(), Bounds { crashes: 1, ..change }),
        (Mutation::JointLeftEarly, led_three(), Bounds { proposals: 1, ..change }),
        (Mutation::LeaderCountsUnwritten, led_three(), Bounds { proposals: 1, depth: 8, ..late }),
        (Mutation::NewLeaderDropsTail, led_three(), next),
        (Mutation::PreVoteTakesVote, three(), Bounds { terms: 1, depth: 8, tidy: true, ..NONE }),
        (Mutation::RejectionCounts, led_three(), Bounds { proposals: 3, depth: 7, ..EAGER }),
        (Mutation::TailForgottenAtRestart, led_three(), Bounds { crashes: 1, depth: 8, ..next }),
        (
            Mutation::TruncateWithoutConflict,
            led_three(),
            Bounds { proposals: 2, repeats: 1, depth: 9, ..EAGER },
        ),
        (Mutation::VoteBeforeSync, three(), Bounds { terms: 1, depth: 6, ..late }),
        (Mutation::VoteForgottenInTerm, three(), Bounds { terms: 1, depth: 9, ..EAGER }),
        (Mutation::VoteToShorterLog, led_three(), next),
    ]
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs debug assertions")]
fn deliberate_errors_of_the_core_are_found() {
    for (error, start, bounds) in errors() {
        let clock = std::time::Instant::now();
        let report = error.with(|| explore(&start, &bounds));
        let took = clock.elapsed().as_millis();
        let Some((events, panic_message)) = report.failure else {
            panic!("{error:?} is not found in {} states", report.states);
        };
        let panic_message = panic_message.lines().next().unwrap_or_default().to_owned();
        let (states, length) = (report.states, events.len());
        eprintln!("{error:?}: {states} states, {took} ms, {length} events: {panic_message}");
    }
}
