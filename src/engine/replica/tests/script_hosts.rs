//! Simulates the hosts of a scripted cluster: replicas, disks, clocks, links and watchers. Prints
//! one line for each event.
//!
//! Every message is delivered at once and in order, unless a link is cut or held or a host is
//! paused. The commands of the scripts are in `script_test.rs`. Random faults are tested by the
//! simulator in `tests/sim`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Write as _;

use quorumd_base::{Boot, Instant, LeaseId, NodeId, RequestId, Revision, Rng, Span, WallMillis};

use super::cluster::blank_log;
use crate::raft::{Body, Entry, Payload, Role};
use crate::replica::{Action, Event, LeaseDeadline, Now, Options, Recovery, Replica, Ticket};
use crate::state::{Command, EventKind, Operation, Row, RowKey, Selection, StateMachine};
use crate::storage::{LogBatch, RecoveredLog};
use crate::watch::{Cursor, Delivery, Unread, WatchEnd};
use crate::wire::{PeerMessage, decode_command, decode_stamped};

/// The contents of a host's disk. Every write is durable at once.
struct Disk {
    log: RecoveredLog,
    rows: BTreeMap<RowKey, Row>,
}

impl Disk {
    fn write(&mut self, batch: LogBatch) {
        self.log.hard_state = batch.hard_state.unwrap_or(self.log.hard_state);
        for entries in batch.entries {
            if let Some(first) = entries.first() {
                self.log.entries.retain(|entry| entry.index < first.index);
                self.log.entries.extend(entries);
            }
        }
        if let Some(cut) = batch.cut {
            self.log.entries.retain(|entry| entry.index > cut.index);
            self.log.cut = cut;
        }
    }
}

struct Host {
    /// `None` while the host's process does not run.
    replica: Option<Replica>,
    disk: Disk,
    /// How far the host's clock is ahead.
    ahead: Span,
    paused: bool,
    role: Option<(Role, Option<NodeId>)>,
    deadlines: BTreeMap<LeaseId, LeaseDeadline>,
    watchers: BTreeMap<String, Cursor>,
}

/// Selects which messages are printed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Shown {
    /// No messages.
    None,
    /// Requests, keepalives and their responses.
    #[default]
    Requests,
    /// All messages, including those of the consensus core.
    All,
}

/// All hosts, and the output since the last command.
pub(crate) struct Hosts {
    hosts: BTreeMap<NodeId, Host>,
    now: Instant,
    network: VecDeque<(NodeId, NodeId, PeerMessage)>,
    cut: BTreeSet<(NodeId, NodeId)>,
    held: BTreeMap<(NodeId, NodeId), VecDeque<PeerMessage>>,
    /// The last request on each link, for `repeat`.
    last_requests: BTreeMap<(NodeId, NodeId), PeerMessage>,
    /// The key that each ticket reads when its request is served.
    pub(crate) reads: BTreeMap<Ticket, String>,
    /// The name under which each lease is printed.
    pub(crate) leases: BTreeMap<LeaseId, String>,
    pub(crate) shown: Shown,
    pub(crate) output: String,
    options: Options,
}

impl Hosts {
    pub(crate) fn new(size: u64, options: Options) -> Self {
        let mut all = Self {
            hosts: BTreeMap::new(),
            now: Instant::ZERO,
            network: VecDeque::new(),
            cut: BTreeSet::new(),
            held: BTreeMap::new(),
            last_requests: BTreeMap::new(),
            reads: BTreeMap::new(),
            leases: BTreeMap::new(),
            shown: Shown::default(),
            output: String::new(),
            options,
        };
        for node in (1..=size).map(NodeId) {
            let mut log = blank_log(node, size);
            log.boot = Boot(0);
            let host = Host {
                replica: None,
                disk: Disk { log, rows: BTreeMap::new() },
                ahead: Span::ZERO,
                paused: false,
                role: None,
                deadlines: BTreeMap::new(),
                watchers: BTreeMap::new(),
            };
            all.hosts.insert(node, host);
            all.start(node);
        }
        all
    }

    /// Starts a host's process from the contents of its disk.
    pub(crate) fn start(&mut self, node: NodeId) {
        let (options, now) = (self.options.clone(), self.clock(node));
        let host = self.hosts.get_mut(&node).expect("scripts name hosts that exist");
        host.disk.log.boot = Boot(host.disk.log.boot.get() + 1);
        let machine = (!host.disk.rows.is_empty()).then(|| {
            StateMachine::restore(host.disk.rows.clone())
                .expect("the rows were saved by a state machine")
        });
        let recovery = Recovery { log: host.disk.log.clone(), machine };
        let rng = Rng::new(node.get());
        let replica = Replica::recover(recovery, options, rng, now.instant);
        host.replica = Some(replica.expect("the disk holds what a replica wrote"));
        host.role = None;
        host.deadlines.clear();
    }

    /// Kills a host's process. Its memory and its watchers are lost.
    pub(crate) fn crash(&mut self, node: NodeId) {
        let host = self.host(node);
        host.replica = None;
        host.watchers.clear();
        self.network.retain(|(from, to, _)| *from != node && *to != node);
        self.held.retain(|(from, to), _| *from != node && *to != node);
    }

    pub(crate) fn pause(&mut self, node: NodeId, paused: bool) {
        self.host(node).paused = paused;
    }

    pub(crate) fn set_ahead(&mut self, node: NodeId, ahead: Span) {
        self.host(node).ahead = ahead;
    }

    pub(crate) fn cut(&mut self, from: NodeId, to: NodeId) {
        self.cut.insert((from, to));
    }

    pub(crate) fn isolate(&mut self, node: NodeId) {
        for &other in self.hosts.keys().filter(|other| **other != node) {
            self.cut.extend([(node, other), (other, node)]);
        }
    }

    /// Ends every cut and delivers all held messages.
    pub(crate) fn heal(&mut self) {
        self.cut.clear();
        let held: Vec<(NodeId, NodeId)> = self.held.keys().copied().collect();
        for (from, to) in held {
            self.free(from, to);
        }
    }

    /// Delivers the held messages of a link and stops holding it.
    pub(crate) fn free(&mut self, from: NodeId, to: NodeId) {
        let messages = self.held.remove(&(from, to)).unwrap_or_default();
        self.network.extend(messages.into_iter().map(|message| (from, to, message)));
    }

    /// Holds all messages from `from` to `to` from now on.
    pub(crate) fn hold(&mut self, from: NodeId, to: NodeId) {
        self.held.entry((from, to)).or_default();
    }

    /// Delivers the last request or keepalive from `from` to `to` once more.
    pub(crate) fn repeat(&mut self, from: NodeId, to: NodeId) -> Result<(), String> {
        let last = self.last_requests.get(&(from, to)).cloned();
        let message = last.ok_or(format!("n{from} never sent a request to n{to}"))?;
        self.network.push_back((from, to, message));
        Ok(())
    }

    /// Makes a node campaign now, by setting its clock to its next deadline.
    pub(crate) fn campaign(&mut self, node: NodeId) {
        let now = self.clock(node);
        let host = self.host(node);
        let replica = host.replica.as_mut().expect("scripts let only running nodes campaign");
        let due = replica.raft().next_deadline().unwrap_or(now.instant);
        host.ahead = host.ahead + due.since(now.instant);
        self.settle();
    }

    pub(crate) fn now_of(&self, node: NodeId) -> Instant {
        self.now + self.hosts[&node].ahead
    }

    pub(crate) fn event(&mut self, node: NodeId, event: Event) -> Result<(), String> {
        let now = self.clock(node);
        let host = self.host(node);
        let replica = host.replica.as_mut().ok_or(format!("n{node} does not run"))?;
        replica.handle(now, event);
        Ok(())
    }

    pub(crate) fn add_watcher(&mut self, node: NodeId, name: String, cursor: Cursor) {
        self.host(node).watchers.insert(name, cursor);
    }

    /// Reads a host's view.
    pub(crate) fn view<T>(
        &self,
        node: NodeId,
        look: impl FnOnce(&crate::replica::View) -> T,
    ) -> Result<T, String> {
        let replica = self.hosts[&node].replica.as_ref().ok_or(format!("n{node} does not run"))?;
        let view = replica.shared_view();
        let view = view.read().expect("no script panics while it reads");
        Ok(look(&view))
    }

    /// Advances the time from deadline to deadline.
    pub(crate) fn advance(&mut self, span: Span) {
        let end = self.now + span;
        let mut stuck = 0;
        loop {
            self.settle();
            let next = self
                .hosts
                .values()
                .filter(|host| !host.paused)
                .filter_map(|host| {
                    let deadline = host.replica.as_ref()?.next_deadline()?;
                    Some(Instant::ZERO + deadline.since(Instant::ZERO + host.ahead))
                })
                .min();
            match next {
                Some(next) if next <= end => {
                    stuck = if next > self.now { 0 } else { stuck + 1 };
                    assert!(stuck < 100, "a deadline at {next} is never handled");
                    self.now = self.now.max(next);
                }
                _ => break,
            }
        }
        self.now = end;
        self.settle();
    }

    /// Delivers messages until nothing is left to do at this time.
    pub(crate) fn settle(&mut self) {
        loop {
            let nodes: Vec<NodeId> = self.hosts.keys().copied().collect();
            for node in nodes {
                self.poll(node);
            }
            let Some((from, to, message)) = self.network.pop_front() else { break };
            if self.cut.contains(&(from, to)) || self.host(to).paused {
                self.show_message(from, to, &message, " lost");
                continue;
            }
            if let Some(held) = self.held.get_mut(&(from, to)) {
                held.push_back(message.clone());
                self.show_message(from, to, &message, " held back");
                continue;
            }
            self.show_message(from, to, &message, "");
            let now = self.clock(to);
            if let Some(replica) = &mut self.host(to).replica {
                replica.handle(now, Event::PeerMessage { from, message });
            }
        }
    }

    pub(crate) fn status(&mut self) {
        let mut lines = String::new();
        for (node, host) in &self.hosts {
            let Some(replica) = &host.replica else {
                writeln!(lines, "n{node} does not run").expect("strings grow");
                continue;
            };
            let status = replica.status();
            let (role, term) = (role(status.role), status.term);
            let view = replica.shared_view();
            let view = view.read().expect("no script panics while it reads");
            let revision = view.machine.revision();
            let (commit, applied) = (status.commit, status.applied);
            writeln!(
                lines,
                "n{node} {role} term {term} commit {commit} applied {applied} revision {revision}"
            )
            .expect("strings grow");
        }
        self.output.push_str(&lines);
    }

    fn host(&mut self, node: NodeId) -> &mut Host {
        self.hosts.get_mut(&node).expect("scripts name hosts that exist")
    }

    fn clock(&self, node: NodeId) -> Now {
        let instant = self.now_of(node);
        Now { instant, wall: WallMillis(1_000_000 + instant.as_micros() / 1_000) }
    }

    fn poll(&mut self, node: NodeId) {
        loop {
            let now = self.clock(node);
            let host = self.host(node);
            let Some(replica) = host.replica.as_mut().filter(|_| !host.paused) else { return };
            let applied = replica.status().applied;
            let actions = replica.poll(now);
            crate::raft::check(replica.raft());
            self.show_role(node);
            self.show_applied(node, applied);
            let mut completed = Vec::new();
            for action in actions {
                completed.extend(self.carry_out(node, action));
            }
            self.show_promises(node);
            self.show_deliveries(node);
            let Some(replica) = &mut self.host(node).replica else { return };
            if completed.is_empty() {
                return;
            }
            for event in completed {
                replica.handle(now, event);
            }
        }
    }

    fn carry_out(&mut self, node: NodeId, action: Action) -> Option<Event> {
        match action {
            Action::Answer { ticket, result } => self.show_answer(node, ticket, &result),
            Action::Diverged(divergence) => self.ends(node, &divergence.to_string()),
            Action::Fatal(reason) => self.ends(node, &reason),
            Action::MembersReply { .. } => {}
            // In a script, no log is long enough to be cut.
            Action::Published(_) | Action::Snapshot(_) => {}
            Action::Save(changes) => {
                let rows = &mut self.host(node).disk.rows;
                for change in changes.changes() {
                    match change.row {
                        Some(row) => drop(rows.insert(change.key, row)),
                        None => drop(rows.remove(&change.key)),
                    }
                }
                return Some(Event::Saved);
            }
            Action::Send { to, message } => {
                if is_request(&message) {
                    self.last_requests.insert((node, to), message.clone());
                }
                self.network.push_back((node, to, message));
            }
            Action::Write { token, batch } => {
                let appended: Vec<Entry> = batch.entries.iter().flatten().cloned().collect();
                for entry in appended {
                    let (index, term) = (entry.index, entry.term);
                    let what = describe_entry(&entry);
                    self.line(format!("n{node} writes {index} term {term}: {what}"));
                }
                self.host(node).disk.write(batch);
                return Some(Event::Written(token));
            }
        }
        None
    }

    fn ends(&mut self, node: NodeId, reason: &str) {
        self.line(format!("n{node} stops: {reason}"));
        self.host(node).replica = None;
    }

    pub(crate) fn line(&mut self, line: impl AsRef<str>) {
        self.output.push_str(line.as_ref());
        self.output.push('\n');
    }

    fn show_role(&mut self, node: NodeId) {
        let host = self.host(node);
        let Some(replica) = &host.replica else { return };
        let (role, leader, term) =
            (replica.raft().role(), replica.raft().leader(), replica.raft().term());
        if host.role.replace((role, leader)) == Some((role, leader)) {
            return;
        }
        let line = match (role, leader) {
            (Role::Leader, _) => format!("n{node} leads term {term}"),
            (Role::Follower | Role::Learner, Some(leader)) => {
                format!("n{node} follows n{leader} in term {term}")
            }
            (Role::Follower | Role::Learner, None) => format!("n{node} knows no leader"),
            (Role::PreCandidate, _) => format!("n{node} starts a pre-vote"),
            (Role::Candidate, _) => format!("n{node} campaigns for term {term}"),
        };
        self.line(line);
    }

    fn show_applied(&mut self, node: NodeId, before: quorumd_base::Index) {
        let Some(replica) = &self.host(node).replica else { return };
        let mut lines = Vec::new();
        let mut index = before.next();
        while index <= replica.status().applied {
            let what = replica.raft().entry(index).map_or("(cut)".to_owned(), describe_entry);
            lines.push(format!("n{node} applies {index}: {what}"));
            index = index.next();
        }
        for line in lines {
            self.line(line);
        }
    }

    fn show_promises(&mut self, node: NodeId) {
        let now = self.now_of(node);
        let names = self.leases.clone();
        let host = self.host(node);
        let Some(replica) = &host.replica else { return };
        let view = replica.shared_view();
        let view = view.read().expect("no script panics while it reads");
        let mut lines = Vec::new();
        for (lease, name) in &names {
            let lease_deadline = view.deadlines.lease_deadline(*lease, now);
            let before = match lease_deadline {
                Some(lease_deadline) => host.deadlines.insert(*lease, lease_deadline),
                None => host.deadlines.remove(lease),
            };
            let state = lease_deadline.map(|lease_deadline| lease_deadline.state);
            if state == before.map(|lease_deadline| lease_deadline.state) {
                continue;
            }
            lines.push(match lease_deadline {
                Some(lease_deadline) => {
                    format!("n{node}'s deadline for {name}'s lease is {:?}", lease_deadline.state)
                }
                None => format!("n{node}'s deadline for {name}'s lease ended"),
            });
        }
        drop(view);
        for line in lines {
            self.line(line);
        }
    }

    fn show_deliveries(&mut self, node: NodeId) {
        let host = self.hosts.get_mut(&node).expect("scripts name hosts that exist");
        let Some(replica) = &host.replica else { return };
        let view = replica.shared_view();
        let view = view.read().expect("no script panics while it reads");
        let mut lines = Vec::new();
        let mut ended = Vec::new();
        for (name, cursor) in &mut host.watchers {
            loop {
                let delivery = cursor.next(
                    Unread::From(Revision(0)),
                    &view.history,
                    &view.machine,
                    usize::MAX,
                );
                let over = matches!(delivery, Delivery::Ended(_));
                if matches!(delivery, Delivery::Idle) {
                    break;
                }
                lines.push(format!("{name} on n{node} gets {}", describe_delivery(&delivery)));
                if over {
                    ended.push(name.clone());
                    break;
                }
            }
        }
        drop(view);
        for name in ended {
            host.watchers.remove(&name);
        }
        for line in lines {
            self.line(line);
        }
    }

    fn show_answer(
        &mut self,
        node: NodeId,
        ticket: Ticket,
        result: &Result<crate::state::Outcome, crate::replica::RequestError>,
    ) {
        use crate::state::Outcome;
        let name = format!("t{}", ticket.0);
        if let Ok(Outcome::Granted { lease, .. } | Outcome::Acquired { lease, .. }) = result {
            self.leases.entry(*lease).or_insert_with(|| name.clone());
        }
        let what = match result {
            Err(error) => format!("{error:?}"),
            Ok(Outcome::Done { .. }) if self.reads.contains_key(&ticket) => {
                self.read_now(node, ticket)
            }
            Ok(Outcome::Acquired { token, ahead, .. }) => {
                let place = if *ahead == 0 { "held".to_owned() } else { format!("{ahead} ahead") };
                format!("{place}, token {token}")
            }
            Ok(Outcome::Granted { .. }) => "granted".to_owned(),
            Ok(Outcome::Put { revision, version, .. }) => {
                format!("put at revision {revision}, version {version}")
            }
            Ok(outcome) => format!("{outcome:?}"),
        };
        self.line(format!("{name} on n{node}: {what}"));
    }

    fn read_now(&self, node: NodeId, ticket: Ticket) -> String {
        let key = &self.reads[&ticket];
        let read = self.view(node, |view| {
            let record = view.machine.get(key.as_bytes(), None).expect("the present is readable");
            record.map_or("absent".to_owned(), |record| text(&record.value))
        });
        format!("{key} is {}", read.expect("the node has just answered"))
    }

    fn show_message(&mut self, from: NodeId, to: NodeId, message: &PeerMessage, fate: &str) {
        let shown = match self.shown {
            Shown::None => false,
            Shown::Requests => is_request(message),
            Shown::All => true,
        };
        if shown {
            let what = describe_message(message, &self.leases);
            self.line(format!("n{from} -> n{to} {what}{fate}"));
        }
    }
}

/// Returns false for the messages that members exchange although nobody has requested anything.
fn is_request(message: &PeerMessage) -> bool {
    use PeerMessage::{Digest, Ping, Pong};
    message.raft().is_none() && !matches!(message, Digest(_) | Ping { .. } | Pong { .. })
}

fn role(role: Role) -> &'static str {
    match role {
        Role::Candidate => "candidate",
        Role::Follower => "follower",
        Role::Leader => "leader",
        Role::Learner => "learner",
        Role::PreCandidate => "pre-candidate",
    }
}

fn describe_message(message: &PeerMessage, names: &BTreeMap<LeaseId, String>) -> String {
    match message {
        PeerMessage::AgesPage(page) => format!("{} ages", page.ages.len()),
        PeerMessage::AgesRequest(request) => format!("wants the ages after {:?}", request.after),
        PeerMessage::Concerns { concerns, .. } => format!("reports {concerns:?}"),
        PeerMessage::HistoryLost { index } => format!("lacks entry {index}"),
        PeerMessage::HistoryQuery { index, .. } => format!("asks for entry {index}"),
        PeerMessage::HistoryKept { index } => format!("has entry {index}"),
        PeerMessage::LeaseTime { .. } | PeerMessage::LeaseTimeAnswer { .. } => {
            format!("{message:?}")
        }
        PeerMessage::Addresses { own, .. } => format!("is at {own}"),
        PeerMessage::Ping { .. } | PeerMessage::Pong { .. } => format!("{message:?}"),
        PeerMessage::Digest(report) => {
            format!("has digest {:016x} at {}", report.digest, report.index)
        }
        PeerMessage::Unfit { .. } | PeerMessage::UnfitToLead => "unfit to lead".to_owned(),
        PeerMessage::Forward { commands, .. } => {
            let describe = |forwarded: &crate::wire::ForwardedCommand| {
                let command = decode_command(&forwarded.command).expect("it was encoded here");
                format!("{} (attempt {})", describe_command(&command), forwarded.attempt)
            };
            let commands: Vec<String> = commands.iter().map(describe).collect();
            format!("forwards {}", commands.join(", "))
        }
        PeerMessage::ForwardRefused { requests, reason } => {
            format!("rejects {} requests: {reason:?}", requests.len())
        }
        PeerMessage::Keepalive(request) => {
            format!("keeps alive {}", name_leases(&request.leases, names))
        }
        PeerMessage::KeepaliveAnswer(response) if response.gone.is_empty() => {
            "confirms the keepalive".to_owned()
        }
        PeerMessage::KeepaliveAnswer(response) => {
            format!("confirms the keepalive, ended: {}", name_leases(&response.gone, names))
        }
        PeerMessage::Snapshot(message) => format!("{message:?}"),
        PeerMessage::Members(request) => format!("orders {:?}", request.order),
        PeerMessage::MembersAnswer(response) => format!("replies {:?}", response.reply),
        PeerMessage::Heartbeat { message, .. }
        | PeerMessage::Raft(message)
        | PeerMessage::WithAges { message, .. }
        | PeerMessage::WithChanges { message, .. } => describe_body(&message.body),
    }
}

/// Host leases have no names in a script.
fn name_leases(leases: &[LeaseId], names: &BTreeMap<LeaseId, String>) -> String {
    let name = |lease: &LeaseId| match names.get(lease) {
        Some(name) => format!("{name}'s lease"),
        None => "its host's lease".to_owned(),
    };
    let all: Vec<String> = leases.iter().map(name).collect();
    if all.is_empty() { "nothing".to_owned() } else { all.join(" and ") }
}

fn describe_body(body: &Body) -> String {
    match body {
        Body::AppendRequest { prev_index, entries, commit, .. } => {
            format!("append {} after {prev_index}, commit {commit}", entries.len())
        }
        Body::AppendAccepted { matched } => format!("accepted up to {matched}"),
        Body::CommitNotice { index, .. } => format!("committed up to {index}"),
        Body::Heartbeat { commit, round, .. } => format!("heartbeat {round}, commit {commit}"),
        Body::HeartbeatResponse { round, .. } => format!("answers heartbeat {round}"),
        Body::VoteRequest { campaign, last_index, last_term } => {
            format!("requests {campaign:?} with {last_index} of term {last_term}")
        }
        Body::VoteResponse { campaign, granted, .. } => format!("{campaign:?}: {granted}"),
        other => format!("{other:?}"),
    }
}

fn describe_entry(entry: &Entry) -> String {
    match &entry.payload {
        Payload::Command(bytes) => match decode_stamped(bytes) {
            Ok((_, command)) => describe_command(&command),
            Err(error) => format!("not understood: {error}"),
        },
        Payload::Empty => "empty".to_owned(),
        Payload::Membership(_) => "membership".to_owned(),
    }
}

/// Prints a command such as `n2#3 put k=v`: the third request of node 2's first boot.
fn describe_command(command: &Command) -> String {
    let RequestId { node, boot, sequence } = command.request;
    let number = sequence.get() & u64::from(u32::MAX);
    let boot = if boot == Boot(1) { String::new() } else { format!(".{}", boot.get()) };
    format!("n{node}{boot}#{number} {}", describe_operation(&command.operation))
}

fn describe_operation(operation: &Operation) -> String {
    match operation {
        Operation::Acquire(acquire) => format!("acquire {}", text(&acquire.queue.name)),
        Operation::Compact { revision } => format!("compact to {revision}"),
        Operation::Delete { selection: Selection::Key(key), .. } => format!("delete {}", text(key)),
        Operation::Delete { selection: Selection::Prefix(prefix), .. } => {
            format!("delete {}*", text(prefix))
        }
        Operation::ExpireLeases { term, leases } => {
            format!("expire {} leases (leader of term {term})", leases.len())
        }
        Operation::GrantLease(lease) => match lease.bind {
            crate::state::Bind::Node => "grant its host's lease".to_owned(),
            _ => format!("grant a lease of {}", lease.ttl),
        },
        Operation::AdoptLeases { leases } if leases.is_empty() => "booted".to_owned(),
        Operation::Put { key, value, .. } => format!("put {}={}", text(key), text(value)),
        Operation::Release { queue, token, .. } => format!("release {} {token}", text(&queue.name)),
        Operation::RevokeLeases { leases, .. } => format!("revoke {} leases", leases.len()),
        other => format!("{other:?}"),
    }
}

fn describe_delivery(delivery: &Delivery) -> String {
    match delivery {
        Delivery::Changes { events, selection } => {
            let change = |event: &crate::state::Event| {
                let key = text(&event.record.key);
                match event.kind {
                    EventKind::Delete => format!("delete {key}"),
                    EventKind::Put => format!("put {key}={}", text(&event.record.value)),
                }
            };
            let changes: Vec<String> = selection.events(events).map(change).collect();
            format!("revision {}: {}", events.revision, changes.join(", "))
        }
        Delivery::Ended(WatchEnd::Compacted { compact_revision, .. }) => {
            format!("the end: compacted at {compact_revision}")
        }
        Delivery::Ended(WatchEnd::Lagged { last_sent }) => {
            format!("the end: lagged at {last_sent}")
        }
        Delivery::Idle => "nothing".to_owned(),
        Delivery::Resync { revision, .. } => format!("resync at revision {revision}"),
        Delivery::Snapshot { revision, records, .. } => {
            format!("a snapshot of {} keys at revision {revision}", records.len())
        }
        Delivery::Synced { revision } => format!("synced at revision {revision}"),
    }
}

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
