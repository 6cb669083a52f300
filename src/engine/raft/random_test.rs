//! Random runs of up to seven cores. Some are members, and their roles change. The network loses,
//! repeats and reorders messages, and disks lose what was not synced. The invariants are checked
//! after every step.
//!
//! A run is identified by its seed and can be repeated exactly. The simulator in `tests/sim/` runs
//! whole nodes; this test runs only cores.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use quorumd_base::{Index, Instant, NodeId, ReadContext, Rng, Span, Term};

use super::{
    Body, Campaign, Entry, HardState, LogStart, Membership, Message, Options, Payload,
    PersistToken, Raft, Ready, Restored, Retain, Role, check,
};

/// The state that survives a crash.
#[derive(Clone)]
struct Disk {
    hard_state: HardState,
    start: Index,
    start_term: Term,
    base: Membership,
    log: Vec<Entry>,
    /// A durable snapshot, until the log begins after it.
    installing: Option<LogStart>,
}

impl Disk {
    fn write(&mut self, hard_state: Option<HardState>, cut: Option<&LogStart>, entries: &[Entry]) {
        if let Some(point) = cut {
            self.begin_after(point);
        }
        if let Some(hard_state) = hard_state {
            assert!(hard_state.term >= self.hard_state.term, "the durable term decreases");
            if hard_state.term == self.hard_state.term && self.hard_state.vote.is_some() {
                assert_eq!(hard_state.vote, self.hard_state.vote, "a durable vote changes");
            }
            self.hard_state = hard_state;
        }
        if let Some(first) = entries.first() {
            let keep = first.index.since(self.start.next()) as usize;
            assert!(keep <= self.log.len(), "a write leaves a gap before {}", first.index);
            self.log.truncate(keep);
            self.log.extend_from_slice(entries);
        }
    }

    /// Returns the index up to which a restart finds all entries in a saved state.
    fn covered(&self) -> Index {
        self.installing.as_ref().map_or(self.start, |point| point.index.max(self.start))
    }

    fn entry(&self, index: Index) -> Option<&Entry> {
        if index <= self.start {
            return None;
        }
        self.log.get(index.since(self.start.next()) as usize)
    }

    fn begin_after(&mut self, point: &LogStart) {
        if self.entry(point.index).is_some_and(|entry| entry.term == point.term) {
            self.log.retain(|entry| entry.index > point.index);
        } else {
            self.log.clear();
        }
        (self.start, self.start_term) = (point.index, point.term);
        self.base = point.membership.clone();
        // As in `storage/`: a vote is only valid in its own term.
        if self.hard_state.term < point.term {
            (self.hard_state.term, self.hard_state.vote) = (point.term, None);
        }
        self.installing = None;
    }

    fn compact(&mut self, index: Index) {
        while self.start < index {
            let entry = self.log.remove(0);
            self.start = entry.index;
            self.start_term = entry.term;
            if let Payload::Membership(membership) = entry.payload {
                self.base = *membership;
            }
        }
    }
}

struct Write {
    token: PersistToken,
    hard_state: Option<HardState>,
    cut: Option<LogStart>,
    entries: Vec<Entry>,
    messages: Vec<Message>,
}

struct Node {
    raft: Option<Raft>,
    disk: Disk,
    writes: VecDeque<Write>,
    /// Tokens of durable writes for which `persisted` was not called yet.
    durable: Vec<PersistToken>,
    /// The last entry that this process has applied. `saved` is the last entry in the saved state:
    /// at some time, everything up to it was applied and durable.
    applied: Index,
    saved: Index,
    seen_commit: Index,
    reads: BTreeMap<ReadContext, Index>,
}

struct World {
    seed: u64,
    rng: Rng,
    now: Instant,
    nodes: BTreeMap<NodeId, Node>,
    network: Vec<Message>,
    cut: BTreeSet<(NodeId, NodeId)>,
    /// Snapshots in transfer: sender, the sender's term, receiver, and the point that the log
    /// begins after.
    snapshots: Vec<(NodeId, Term, NodeId, LogStart)>,
    installs: u64,
    /// The leader of each term. There must not be a second one.
    leaders: BTreeMap<Term, NodeId>,
    /// The vote of each node in each term. It must not change, over restarts too.
    grants: BTreeMap<(NodeId, Term), NodeId>,
    /// All entries that any node has ever committed.
    committed: BTreeMap<Index, Entry>,
    proposed: u64,
    contexts: u64,
    served: u64,
    crashes: u64,
    /// True if this run changes the members.
    changes_members: bool,
    changes: u64,
    transfers: u64,
}

/// Number of nodes, members or not.
const NODES: u64 = 7;

/// The requested role of a node.
#[derive(Clone, Copy, PartialEq)]
enum MemberRole {
    Absent,
    Learner,
    Voter,
}

fn configuration(member_roles: &BTreeMap<NodeId, MemberRole>) -> Option<Membership> {
    let who = |member_role: MemberRole| -> BTreeSet<NodeId> {
        member_roles.iter().filter(|(_, own)| **own == member_role).map(|(node, _)| *node).collect()
    };
    let (voters, learners) = (who(MemberRole::Voter), who(MemberRole::Learner));
    crate::fixtures::members(voters, BTreeSet::new(), learners).ok()
}

fn membership(voters: u64, learners: u64, joint: bool) -> Membership {
    let all: BTreeSet<NodeId> = (1..=voters + learners).map(NodeId).collect();
    let voting: BTreeSet<NodeId> = (1..=voters).map(NodeId).collect();
    let outgoing = if joint { (1..voters).map(NodeId).collect() } else { BTreeSet::new() };
    crate::fixtures::members(voting.clone(), outgoing, &all - &voting).unwrap()
}

fn options() -> Options {
    Options {
        election_timeout: Span::from_millis(150),
        heartbeat_interval: Span::from_millis(30),
        append_bytes_max: 200,
        append_entries_max: 4,
        inflight_bytes_max: 600,
        inflight_messages_max: 4,
        ..Options::default()
    }
}

impl World {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let voters = rng.between(3, 5);
        let learners = rng.between(0, 1);
        let base = membership(voters, learners, rng.chance(1, 4));
        let changes_members = rng.chance(3, 4);
        let all = if changes_members { NODES } else { voters + learners };
        let now = Instant::from_micros(1_000_000);
        let mut nodes = BTreeMap::new();
        for node in (1..=all).map(NodeId) {
            let disk = Disk {
                hard_state: HardState::default(),
                start: Index(0),
                start_term: Term(0),
                base: base.clone(),
                log: Vec::new(),
                installing: None,
            };
            let node_state = Node {
                raft: None,
                disk,
                writes: VecDeque::new(),
                durable: Vec::new(),
                applied: Index(0),
                saved: Index(0),
                seen_commit: Index(0),
                reads: BTreeMap::new(),
            };
            nodes.insert(node, node_state);
        }
        let mut world = World {
            seed,
            rng,
            now,
            nodes,
            network: Vec::new(),
            cut: BTreeSet::new(),
            snapshots: Vec::new(),
            installs: 0,
            leaders: BTreeMap::new(),
            grants: BTreeMap::new(),
            committed: BTreeMap::new(),
            proposed: 0,
            contexts: 0,
            served: 0,
            crashes: 0,
            changes_members,
            changes: 0,
            transfers: 0,
        };
        for node in (1..=all).map(NodeId) {
            world.start(node);
        }
        world
    }

    fn any(&mut self) -> NodeId {
        let at = self.rng.below(self.nodes.len() as u64) as usize;
        *self.nodes.keys().nth(at).unwrap()
    }

    fn start(&mut self, id: NodeId) {
        let rng = self.rng.fork();
        let node = self.nodes.get_mut(&id).unwrap();
        if let Some(point) = node.disk.installing.take() {
            node.disk.begin_after(&point);
        }
        let restored = Restored {
            hard_state: node.disk.hard_state,
            snapshot_index: node.disk.start,
            snapshot_term: node.disk.start_term,
            membership: node.disk.base.clone(),
            entries: node.disk.log.clone(),
            applied: node.saved,
        };
        node.applied = node.saved;
        node.seen_commit = node.saved;
        node.reads.clear();
        node.raft = Some(Raft::new(id, options(), restored, rng, self.now).unwrap());
    }

    /// Crashes a node. A random number of its oldest writes in progress become durable.
    fn crash(&mut self, id: NodeId) {
        let survivors = {
            let under_way = self.nodes[&id].writes.len() as u64;
            self.rng.between(0, under_way) as usize
        };
        let node = self.nodes.get_mut(&id).unwrap();
        for write in node.writes.drain(..).take(survivors) {
            node.disk.write(write.hard_state, write.cut.as_ref(), &write.entries);
        }
        node.durable.clear();
        node.raft = None;
        self.crashes += 1;
    }

    fn act(&mut self, id: NodeId, act: impl FnOnce(&mut Raft, Instant)) {
        let now = self.now;
        let Some(raft) = self.nodes.get_mut(&id).unwrap().raft.as_mut() else { return };
        let before = (raft.term(), raft.commit());
        let led = raft.role() == Role::Leader;
        act(raft, now);
        check(raft);
        if led && raft.role() == Role::Leader && raft.commit() > before.1 {
            let term = raft.entry(raft.commit()).map(|entry| entry.term);
            assert_eq!(term, Some(before.0), "a leader commits an entry of another term");
        }
        assert!(raft.term() >= before.0, "the term decreases");
        assert!(raft.commit() >= before.1, "the commit index decreases");
        self.observe(id);
    }

    fn observe(&mut self, id: NodeId) {
        let raft = self.nodes[&id].raft.as_ref().unwrap();
        if raft.role() == Role::Leader {
            let first = *self.leaders.entry(raft.term()).or_insert(id);
            assert_eq!(first, id, "two leaders in term {}", raft.term());
            let start = raft.status().first_index;
            for (index, entry) in self.committed.range(start..) {
                if entry.term < raft.term() {
                    assert_eq!(raft.entry(*index), Some(entry), "leader {id} lacks {index}");
                }
            }
        }
        // One of these was in force when the leader counted: a joint configuration is left as soon
        // as it commits.
        let in_force = [raft.membership().clone(), raft.committed_membership().1.clone()];
        let (commit, seen) = (raft.commit(), self.nodes[&id].seen_commit);
        let news: Vec<Entry> =
            (seen.0 + 1..=commit.0).filter_map(|at| raft.entry(Index(at)).cloned()).collect();
        for entry in news {
            self.commit(entry.index, entry, &in_force);
        }
        self.nodes.get_mut(&id).unwrap().seen_commit = commit;
        self.check_changes(id);
    }

    /// Checks that all configurations in a log, except the newest, are committed.
    fn check_changes(&self, id: NodeId) {
        let raft = self.nodes[&id].raft.as_ref().unwrap();
        let newest = raft.membership_index();
        for (_, index, after) in raft.configurations.steps().filter(|step| step.1 < newest) {
            let committed = self.committed.get(&index).map(|entry| &entry.payload);
            let held = Payload::Membership(Box::new(after.clone()));
            assert_eq!(
                committed,
                Some(&held),
                "{id} holds the uncommitted configuration {index} before {newest}"
            );
        }
    }

    /// Records a committed entry. The first node that knows of the commit is the leader that
    /// counted the acknowledgements, under one of the configurations `in_force`.
    fn commit(&mut self, index: Index, entry: Entry, in_force: &[Membership]) {
        if let Some(before) = self.committed.get(&index) {
            assert_eq!(*before, entry, "the committed entry {index} changes");
            return;
        }
        let holds = |node: &NodeId| {
            let disk = &self.nodes[node].disk;
            index <= disk.start || disk.entry(index) == Some(&entry)
        };
        let quorum_holds = |membership: &Membership| {
            [membership.voters(), membership.outgoing()].into_iter().all(|half| {
                half.is_empty() || half.iter().filter(|node| holds(node)).count() * 2 > half.len()
            })
        };
        assert!(in_force.iter().any(quorum_holds), "{index} commits, but no quorum holds it");
        self.committed.insert(index, entry);
    }

    fn take_ready(&mut self, id: NodeId) {
        let Some(raft) = self.nodes.get_mut(&id).unwrap().raft.as_mut() else { return };
        if !raft.has_ready() {
            return;
        }
        let ready = raft.ready();
        check(raft);
        let Ready { token, hard_state, must_sync, entries, messages, committed, .. } = ready;
        let (cut, snapshots) = (ready.cut, ready.snapshots);
        assert!(must_sync || entries.is_empty(), "entries must be synced");
        for to in snapshots {
            self.start_snapshot(id, to);
        }
        for message in messages {
            self.post(message);
        }
        let node = self.nodes.get_mut(&id).unwrap();
        for entry in &committed {
            assert_eq!(entry.index, node.applied.next(), "entries are applied in order");
            node.applied = entry.index;
            assert_eq!(
                self.committed.get(&entry.index),
                Some(entry),
                "the applied entry is committed"
            );
        }
        let messages = ready.messages_after_persist;
        node.writes.push_back(Write { token, hard_state, cut, entries, messages });
        for read in ready.reads {
            let least = node.reads.remove(&read.context).expect("each read gets one answer");
            assert!(read.index >= least, "a read sees {}, but {least} was known", read.index);
            self.served += 1;
        }
        for context in ready.reads_aborted {
            node.reads.remove(&context).expect("each read gets one answer");
        }
    }

    fn write_one(&mut self, id: NodeId) {
        let node = self.nodes.get_mut(&id).unwrap();
        let Some(write) = node.writes.pop_front() else { return };
        node.disk.write(write.hard_state, write.cut.as_ref(), &write.entries);
        node.durable.push(write.token);
        for message in write.messages {
            self.post(message);
        }
    }

    fn report_persisted(&mut self, id: NodeId) {
        let count = self.nodes[&id].durable.len() as u64;
        if count == 0 {
            return;
        }
        let at = self.rng.below(count) as usize;
        let token = self.nodes.get_mut(&id).unwrap().durable.swap_remove(at);
        self.act(id, |raft, now| raft.persisted(now, token));
    }

    /// Sends a message, after comparing what it promises with the sender's disk.
    fn post(&mut self, message: Message) {
        let sender = &self.nodes[&message.from];
        let disk = &sender.disk;
        match &message.body {
            Body::VoteResponse { campaign: Campaign::Vote, granted: true, .. } => {
                let key = (message.from, message.term);
                let first = *self.grants.entry(key).or_insert(message.to);
                assert_eq!(first, message.to, "{key:?} votes twice");
                let durable = disk.hard_state;
                assert!(
                    durable.term > message.term
                        || (durable.term, durable.vote) == (message.term, Some(message.to)),
                    "a vote is sent before it is durable: {durable:?}"
                );
            }
            Body::VoteRequest { campaign: Campaign::Vote, .. } => {
                let key = (message.from, message.term);
                let first = *self.grants.entry(key).or_insert(message.from);
                assert_eq!(first, message.from, "{key:?} campaigns after another vote");
                assert!(disk.hard_state.term >= message.term, "its own vote is not durable yet");
            }
            // If a durable snapshot covers `matched`, the log on disk need not hold the entry.
            Body::AppendAccepted { matched } if *matched > disk.covered() => {
                let raft = sender.raft.as_ref().unwrap();
                if raft.term() == message.term {
                    let held = disk.entry(*matched);
                    assert!(held.is_some(), "{matched} is acknowledged before it is durable");
                    // Entries that were replaced by a snapshot are committed.
                    let known = match raft.first_index() > *matched {
                        true => self.committed.get(matched),
                        false => raft.entry(*matched),
                    };
                    assert_eq!(held, known, "{matched} is acknowledged for another entry");
                }
                assert!(disk.hard_state.term >= message.term, "the term is not durable yet");
            }
            _ => {}
        }
        self.network.push(message);
    }

    fn deliver(&mut self, lossy: bool) {
        if self.network.is_empty() {
            return;
        }
        let count = self.network.len() as u64;
        // Mostly the oldest message, sometimes any.
        let at = if lossy && self.rng.chance(1, 4) { self.rng.below(count) } else { 0 };
        let message = self.network.remove(at as usize);
        if self.cut.contains(&(message.from, message.to)) || lossy && self.rng.chance(1, 20) {
            return;
        }
        if lossy && self.rng.chance(1, 20) {
            self.network.push(message.clone());
        }
        self.act(message.to, |raft, now| raft.step(now, message));
    }

    fn pass_time(&mut self, micros: u64) {
        self.now += Span::from_micros(micros);
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            let due = self.nodes[&id].raft.as_ref().and_then(Raft::next_deadline);
            if due.is_some_and(|due| due <= self.now) {
                self.act(id, |raft, now| raft.timeout(now));
            }
        }
    }

    fn propose(&mut self, id: NodeId) {
        let count = self.rng.between(1, 3);
        let commands: Vec<Bytes> = (0..count)
            .map(|number| Bytes::from(format!("{:040}", self.proposed + number)))
            .collect();
        let mut is_accepted = false;
        self.act(id, |raft, now| is_accepted = raft.propose(now, commands).is_ok());
        if is_accepted {
            self.proposed += count;
        }
    }

    /// Changes the role of one or two nodes, or sometimes of many.
    fn change(&mut self, id: NodeId) {
        let Some(raft) = self.nodes[&id].raft.as_ref() else { return };
        let current = raft.membership().clone();
        let mut member_roles: BTreeMap<NodeId, MemberRole> = self
            .nodes
            .keys()
            .map(|node| {
                let member_role = match () {
                    () if current.voters().contains(node) => MemberRole::Voter,
                    () if current.contains(*node) => MemberRole::Learner,
                    () => MemberRole::Absent,
                };
                (*node, member_role)
            })
            .collect();
        let count = if self.rng.chance(1, 8) { 2 * NODES } else { self.rng.between(1, 2) };
        for _ in 0..count {
            let node = if self.rng.chance(1, 4) { id } else { self.any() };
            let member_role = [MemberRole::Absent, MemberRole::Learner, MemberRole::Voter]
                [self.rng.below(3) as usize];
            member_roles.insert(node, member_role);
        }
        let Some(target) = configuration(&member_roles) else { return };
        let mut is_accepted = false;
        self.act(id, |raft, now| is_accepted = raft.change_membership(now, target).is_ok());
        self.changes += u64::from(is_accepted);
    }

    fn transfer(&mut self, id: NodeId) {
        let to = self.any();
        let mut is_accepted = false;
        self.act(id, |raft, now| is_accepted = raft.transfer(now, to).is_ok());
        self.transfers += u64::from(is_accepted);
    }

    /// Returns the running leader with the highest term, or `id` if there is none.
    fn leader_or(&self, id: NodeId) -> NodeId {
        let leading = self.nodes.iter().filter_map(|(node, own)| {
            let raft = own.raft.as_ref().filter(|raft| raft.role() == Role::Leader)?;
            Some((raft.term(), *node))
        });
        leading.max().map_or(id, |(_, node)| node)
    }

    fn read(&mut self, id: NodeId) {
        self.contexts += 1;
        let context = ReadContext(self.contexts);
        let known = self.committed.keys().next_back().copied().unwrap_or(Index(0));
        let mut is_accepted = false;
        self.act(id, |raft, now| is_accepted = raft.read(now, context).is_ok());
        if is_accepted {
            self.nodes.get_mut(&id).unwrap().reads.insert(context, known);
        }
    }

    fn save_and_compact(&mut self, id: NodeId) {
        let node = self.nodes.get_mut(&id).unwrap();
        let Some(raft) = node.raft.as_mut() else { return };
        raft.applied(node.applied);
        let durable = raft.status().persisted.min(node.applied);
        node.saved = node.saved.max(durable);
        // The saved snapshot is ahead of the log. The log must not be cut by an older state.
        if node.disk.installing.is_some() {
            return;
        }
        let retain = Retain { entries: 6, bytes: 1_000, catch_up_bytes: 4_000 };
        let cut = raft.compactable(retain).min(node.saved);
        if cut > node.disk.start && node.writes.is_empty() {
            raft.compact(cut);
            node.disk.compact(cut);
            check(raft);
        }
    }

    /// Starts to send the saved state of `from` to `to`.
    fn start_snapshot(&mut self, from: NodeId, to: NodeId) {
        let node = self.nodes.get_mut(&from).unwrap();
        let Some(raft) = node.raft.as_mut() else { return };
        let point =
            raft.log_start(node.saved).expect("the log starts at or before the saved state");
        raft.snapshot_started(to, point.index);
        let term = raft.term();
        self.snapshots.push((from, term, to, point));
    }

    /// Ends one of the snapshot transfers: the snapshot arrives or is lost. Some arrive twice and
    /// late.
    fn end_snapshot(&mut self, lossy: bool) {
        if self.snapshots.is_empty() {
            return;
        }
        let at = self.rng.below(self.snapshots.len() as u64) as usize;
        let (from, term, to, point) = self.snapshots[at].clone();
        if !lossy || !self.rng.chance(1, 8) {
            self.snapshots.remove(at);
        }
        if !lossy || !self.rng.chance(1, 4) {
            self.install(term, to, point, lossy);
        }
        if self.nodes[&from].raft.as_ref().is_some_and(|raft| raft.term() == term) {
            self.act(from, |raft, now| raft.snapshot_ended(now, to));
        }
    }

    fn install(&mut self, term: Term, to: NodeId, point: LogStart, lossy: bool) {
        let node = self.nodes.get_mut(&to).unwrap();
        let Some(raft) = node.raft.as_ref() else { return };
        // As in `replica/`: a node ignores a snapshot of a leader whose term is not its own current
        // term.
        if raft.term() != term || raft.commit() >= point.index || node.disk.installing.is_some() {
            return;
        }
        let entry = self.committed.get(&point.index).expect("snapshots are committed");
        assert_eq!(entry.term, point.term, "a snapshot has another history");
        node.saved = point.index;
        node.disk.installing = Some(point.clone());
        if lossy && self.rng.chance(1, 6) {
            self.crash(to);
            return;
        }
        let index = point.index;
        let mut installed = false;
        self.act(to, |raft, now| installed = raft.install(now, point));
        assert!(installed, "the commit index did not reach {index}");
        self.nodes.get_mut(&to).unwrap().applied = index;
        self.installs += 1;
    }

    /// Lets every node and the network process what is waiting. Otherwise the runs would make
    /// little progress.
    fn turn(&mut self) {
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.take_ready(id);
            self.write_one(id);
            self.report_persisted(id);
        }
        for _ in 0..self.network.len() {
            self.deliver(true);
        }
    }

    fn partition(&mut self) {
        self.cut.clear();
        if self.rng.chance(1, 2) {
            return;
        }
        let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
        let side: Vec<bool> = ids.iter().map(|_| self.rng.chance(1, 2)).collect();
        let one_way = self.rng.chance(1, 3);
        for (a, first) in ids.iter().zip(&side) {
            for (b, second) in ids.iter().zip(&side) {
                if first != second && (!one_way || *first) {
                    self.cut.insert((*a, *b));
                }
            }
        }
    }

    fn random_step(&mut self) {
        let id = self.any();
        match self.rng.below(1_000) {
            0..500 => self.deliver(true),
            500..700 => self.take_ready(id),
            700..800 => self.write_one(id),
            800..890 => self.report_persisted(id),
            890..940 => {
                let micros = self.rng.below(6_000);
                self.pass_time(micros);
            }
            940..950 => {
                let leader = self.leader_or(id);
                self.propose(leader);
            }
            950..955 => self.turn(),
            955..965 => self.read(id),
            965..977 => self.save_and_compact(id),
            977..980 => self.end_snapshot(true),
            980..982 => self.partition(),
            982..984 => {
                let peer = self.any();
                self.act(id, |raft, now| raft.leader_lost(now, peer));
            }
            984..989 if self.changes_members => {
                let leader = self.leader_or(id);
                self.change(leader);
            }
            989..990 => {
                let leader = self.leader_or(id);
                self.transfer(leader);
            }
            990..992 if self.nodes[&id].raft.is_some() => self.crash(id),
            _ if self.nodes[&id].raft.is_none() => self.start(id),
            _ => {}
        }
    }

    /// Checks that two logs with the same term at an index are equal before it.
    fn check_log_matching(&self) {
        let rafts: Vec<&Raft> = self.nodes.values().filter_map(|node| node.raft.as_ref()).collect();
        for (at, a) in rafts.iter().enumerate() {
            for b in &rafts[at + 1..] {
                let first = a.status().first_index.max(b.status().first_index);
                let last = a.status().last_index.min(b.status().last_index);
                let mut agree = false;
                for index in (first.0..=last.0).rev().map(Index) {
                    let (left, right) = (a.entry(index).unwrap(), b.entry(index).unwrap());
                    agree |= left.term == right.term;
                    assert!(!agree || left == right, "logs differ at {index}, before a match");
                }
            }
        }
    }

    /// Ends all faults. Then the cluster must elect a leader, commit a new entry on all members,
    /// and serve all reads.
    fn heal(&mut self) {
        self.cut.clear();
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            if self.nodes[&id].raft.is_none() {
                self.start(id);
            }
        }
        let (mut target, mut proposed_in) = (None, None);
        for _ in 0..2_000 {
            for _ in 0..10 {
                for id in self.nodes.keys().copied().collect::<Vec<_>>() {
                    self.take_ready(id);
                    self.write_one(id);
                    self.report_persisted(id);
                }
                self.end_snapshot(false);
                for _ in 0..self.network.len() {
                    self.deliver(false);
                }
            }
            self.pass_time(10_000);
            // The proposal of a deposed leader may be lost, so the next leader gets another one.
            let term = self.nodes[&self.leader_or(NodeId(1))].raft.as_ref().unwrap().term();
            if proposed_in != Some(term) {
                target = None;
            }
            if target.is_none() {
                let leader = self
                    .nodes
                    .iter()
                    .find(|(_, node)| node.raft.as_ref().is_some_and(Raft::has_committed_in_term));
                if let Some((id, _)) = leader {
                    let id = *id;
                    self.propose(id);
                    target = self.nodes[&id].raft.as_ref().map(Raft::last_index);
                    proposed_in = self.nodes[&id].raft.as_ref().map(Raft::term);
                }
            }
            let waiting: usize = self.nodes.values().map(|node| node.reads.len()).sum();
            // The members in the leader's configuration, which must not be joint in the end.
            let leader = self.leader_or(NodeId(1));
            let members = self.nodes[&leader].raft.as_ref().unwrap().membership().clone();
            let caught_up = |target: Index| {
                let up = |node: &NodeId| self.nodes[node].raft.as_ref().unwrap().commit() >= target;
                members.members().keys().all(up) && !members.is_joint()
            };
            let done = target.is_some_and(caught_up);
            if done && waiting == 0 {
                return;
            }
        }
        let states: Vec<_> =
            self.nodes.values().map(|node| node.raft.as_ref().map(Raft::status)).collect();
        panic!("seed {} does not heal: {states:#?}", self.seed);
    }
}

fn run(seed: u64, steps: u64) -> World {
    let mut world = World::new(seed);
    for step in 0..steps {
        world.random_step();
        if step % 100 == 0 {
            world.check_log_matching();
        }
    }
    world.heal();
    world.check_log_matching();
    world
}

/// Returns the seeds of the runs: a hundred, or the range in `QUORUMD_RAFT_SEEDS=first..end`.
fn seeds() -> Range<u64> {
    let Some(text) = std::env::var_os("QUORUMD_RAFT_SEEDS") else { return 0..100 };
    let text = text.into_string().unwrap();
    let (first, end) = text.split_once("..").expect("first..end");
    first.parse().unwrap()..end.parse().unwrap()
}

/// Checks the invariants in random runs. Prints the seed of a run that fails.
#[test]
#[ignore = "long: a search"]
fn long_invariants_hold_in_random_runs() {
    let (mut committed, mut served, mut terms, mut crashes, mut installs) = (0, 0, 0, 0, 0);
    let (mut changes, mut transfers) = (0, 0);
    for seed in seeds() {
        let run = std::panic::catch_unwind(|| run(seed, 10_000));
        let Ok(world) = run else { panic!("the run of seed {seed} fails; see above") };
        committed += world.committed.len();
        served += world.served;
        terms += world.leaders.len();
        crashes += world.crashes;
        installs += world.installs;
        changes += world.changes;
        transfers += world.transfers;
    }
    if std::env::var_os("QUORUMD_RAFT_SEEDS").is_some() {
        return;
    }
    // A run in which nothing happens proves nothing.
    assert!(committed > 5_000, "only {committed} entries committed");
    assert!(served > 1_000, "only {served} reads served");
    assert!(terms > 200, "only {terms} terms had a leader");
    assert!(crashes > 1_000, "only {crashes} crashes");
    assert!(installs > 100, "only {installs} states installed");
    assert!(changes > 60, "only {changes} membership changes");
    assert!(transfers > 80, "only {transfers} leadership transfers");
}

/// Runs a seed twice and expects the same history. Otherwise, failures could not be examined.
#[test]
fn a_seed_replays_exactly() {
    let (first, second) = (run(7, 4_000), run(7, 4_000));
    assert_eq!(first.committed, second.committed, "committed entries differ");
    assert_eq!(first.leaders, second.leaders, "leaders differ");
}
