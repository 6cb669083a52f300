//! Simulates clients: what they request, through which node, and how they react to the responses.
//!
//! A client has one request at a time. If the outcome of a request is unknown, it retries through
//! any node, provided that the request has an idempotency key. `lockers.rs` simulates clients that
//! acquire locks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{PoisonError, RwLock, RwLockReadGuard};

use bytes::Bytes;
use quorumd_base::{LeaseId, Priority, Revision, Rng, Span};
use quorumd_engine::raft::Membership;
use quorumd_engine::replica::{Event, Guards, RequestError, Submitter, Ticket, View};
use quorumd_engine::state::{
    Compare, CompareField, CompareOp, Condition, Fence, IdempotencyKey, Operation, Outcome,
    Selection, Txn, TxnOperation,
};

use crate::bulk::Bulk;
use crate::cluster::{Cluster, SimEvent};
use crate::invariants::histories::Requested;
use crate::invariants::watch_complete::Watcher;
use crate::lockers::Locker;
use crate::node::Node;
use crate::restorer::Restorer;
use crate::run::Lean;
use crate::takeovers::Takeovers;

/// All clients of one run.
#[derive(Debug)]
pub struct Workload {
    pub clients: Vec<Client>,
    /// The watchers, each with the node to which it is connected.
    pub watchers: Vec<(Watcher, Option<usize>)>,
    /// Requests without a response.
    pub pending: BTreeMap<Ticket, Pending>,
    /// True once clients begin nothing new.
    pub is_stopped: bool,
    /// The open requests for locks on each node.
    pub(crate) guards: BTreeMap<usize, Guards>,
    /// The leases that each host has recorded as lost, as `host/lost_leases.rs` does.
    pub(crate) lost_leases: BTreeSet<(usize, LeaseId)>,
    /// The fence of each operation that has one, for all its attempts.
    pub(crate) fences: BTreeMap<u64, Fence>,
    pub(crate) keys: u64,
    pub(crate) locks: u64,
    pub(crate) think_max: u64,
    pub(crate) last_number: u64,
    /// The source of the clients' random decisions.
    pub(crate) rng: Rng,
    /// Number of steps that clients have begun.
    pub(crate) begun: u64,
    /// Number of local reads that were served.
    pub local_reads: u64,
    /// Number of transactions that got a response.
    pub txns: u64,
    /// Number of process leases that a later boot of their daemon has adopted.
    pub adopted: u64,
    /// Number of requests of waiters for a new token.
    pub requeued: u64,
    pub takeovers: Takeovers,
}

/// A client of the cluster.
#[derive(Debug, Default)]
pub struct Client {
    /// True while the client waits for a response.
    pub waits: bool,
    /// Set if the client acquires locks instead of reading and writing keys.
    pub locker: Option<Locker>,
    /// Set if the client writes very many keys.
    bulk: Option<Bulk>,
    /// Set if the client restores backups.
    restorer: Option<Restorer>,
    seen: BTreeMap<Bytes, Revision>,
    retry: Option<Retry>,
}

/// A request that may be retried.
#[derive(Clone, Debug)]
pub struct Retry {
    op: u64,
    operation: Operation,
    key: IdempotencyKey,
    left: u32,
}

/// A request without a response.
#[derive(Debug)]
pub struct Pending {
    /// The client that sent the request.
    pub client: usize,
    /// The node that received the request.
    pub node: usize,
    /// The number of the operation in the histories.
    pub op: u64,
    pub purpose: Purpose,
    /// True time of the request, in microseconds.
    pub asked: u64,
}

/// Tells what a client does with the response to a request.
#[derive(Clone, Debug)]
pub enum Purpose {
    /// Acquire a lock.
    Acquire,
    /// Leave a queue because the wait has timed out.
    Cancel,
    /// Get a lease.
    Grant,
    /// Keep a lease alive.
    Keepalive(LeaseId),
    /// Read the node's own state, at this revision or a later one.
    Local(Revision),
    /// Read a key.
    Read(Bytes),
    /// Release a lock, end a lease, or write under a lease.
    Release,
    /// Write a key.
    Write(Option<Retry>),
}

/// Locks a view for reading.
pub fn read(view: &RwLock<View>) -> RwLockReadGuard<'_, View> {
    view.read().unwrap_or_else(PoisonError::into_inner)
}

impl Workload {
    /// Continues the numbers and the random decisions of an earlier cluster's clients.
    pub fn continue_after(&mut self, former: &Self) {
        (self.last_number, self.begun, self.rng) =
            (former.last_number, former.begun, former.rng.clone());
    }

    /// Adds a client that restores backups.
    pub fn add_restorer(&mut self, restorer: Restorer) {
        self.clients.push(Client { restorer: Some(restorer), ..Client::default() });
    }

    /// Draws the clients and watchers of a run.
    pub fn draw(lean: Lean, rng: &mut Rng, nodes: usize) -> Self {
        let client = |locker| Client { locker, ..Client::default() };
        let mut clients: Vec<Client> = (0..rng.between(1, 5)).map(|_| client(None)).collect();
        let is_about_locks = matches!(lean, Lean::Damage | Lean::Leases);
        let lockers = if is_about_locks { rng.between(3, 6) } else { rng.below(4) };
        clients.extend((0..lockers).map(|_| client(Some(Locker::default()))));
        if lean == Lean::Sizes {
            clients.push(Client { bulk: Some(Bulk::draw(rng)), ..client(None) });
        } else if lean != Lean::Lives && rng.clone().below(8) == 2 {
            // The copy is drawn from, so that the other runs do not depend on this.
            clients.push(Client { restorer: Some(Restorer::default()), ..client(None) });
        }
        let watcher = |rng: &mut Rng| {
            let prefixes: [&[u8]; 4] = [b"k", b"k1", b"_locks/", b"_"];
            let prefix = prefixes[rng.below(4) as usize];
            let pace = [1, 1, 10, 100][rng.below(4) as usize];
            let watcher = Watcher::new(prefix, rng.chance(1, 2)).with_pace(pace);
            (watcher.starting_at(rng.below(40)), None)
        };
        let longest = if rng.chance(1, 3) { 20_000 } else { 200_000 };
        Self {
            clients,
            watchers: (0..nodes.min(3)).map(|_| watcher(rng)).collect(),
            pending: BTreeMap::new(),
            is_stopped: false,
            guards: BTreeMap::new(),
            lost_leases: BTreeSet::new(),
            fences: BTreeMap::new(),
            keys: rng.between(1, 5),
            locks: if is_about_locks { rng.between(1, 2) } else { rng.between(1, 5) },
            think_max: rng.between(10_000, if lean == Lean::Elections { 20_000 } else { longest }),
            last_number: 0,
            rng: rng.fork(),
            begun: 0,
            local_reads: 0,
            txns: 0,
            adopted: 0,
            requeued: 0,
            takeovers: Takeovers::default(),
        }
    }
}

/// Returns the configurations that the nodes use, and those that ended processes used last. A
/// leader uses the newest one in its log, committed or not.
fn in_force(nodes: &[Node]) -> impl Iterator<Item = &Membership> {
    let processes = nodes.iter().filter_map(|node| node.process.as_ref());
    let current = processes.map(|process| process.replica.raft().membership());
    current.chain(nodes.iter().filter_map(|node| node.previous_membership.as_ref()))
}

impl Cluster {
    /// Plans the first step of each client.
    pub fn begin_clients(&mut self) {
        for client in 0..self.workload.clients.len() {
            let after = self.rng.below(1_000_000);
            self.plan(after, SimEvent::Client(client));
        }
    }

    /// Runs the next step of a client.
    pub fn client_step(&mut self, client: usize) {
        if self.workload.clients[client].waits {
            return;
        }
        self.workload.begun += 1;
        if self.plan.without_steps.contains(&self.workload.begun) && !self.workload.is_stopped {
            self.plan(100_000, SimEvent::Client(client));
            return;
        }
        if self.workload.clients[client].locker.is_some() {
            self.locker_step(client);
            return;
        }
        if self.workload.is_stopped {
            return;
        }
        let Some(node) = self.any_running() else {
            self.plan(100_000, SimEvent::Client(client));
            return;
        };
        if let Some(mut retry) = self.workload.clients[client].retry.take() {
            retry.left -= 1;
            let (op, operation, key) = (retry.op, retry.operation.clone(), retry.key.clone());
            let asked = Requested::Other;
            let purpose = Purpose::Write(Some(retry).filter(|retry| retry.left > 0));
            self.submit(client, node, (op, asked, purpose), operation, Some(key));
            return;
        }
        self.workload.last_number += 1;
        let op = self.workload.last_number;
        let newest = self.oracle.truth.machine().revision();
        let Client { bulk, restorer, .. } = &mut self.workload.clients[client];
        let bulk = bulk.as_mut().map(|bulk| bulk.next(&mut self.rng, newest));
        let restore = restorer.as_mut().and_then(|restorer| {
            let host = &self.nodes[node];
            host.process.as_ref()?;
            restorer.next(host.clock.now(self.now).wall, &mut self.rng)
        });
        if let Some(operation) = bulk.or(restore) {
            self.submit(
                client,
                node,
                (op, Requested::Other, Purpose::Write(None)),
                operation,
                None,
            );
            return;
        }
        let key = Bytes::from(format!("k{}", self.rng.below(self.workload.keys)));
        match self.rng.below(24) {
            0..=8 => self.put(client, node, op, key),
            20..=21 => self.txn(client, node, op, key),
            22..=23 => self.local_read(client, node, op, &key),
            9..=10 => {
                let selection = Selection::Key(key.clone());
                let operation = Operation::Delete { selection, condition: Condition::None };
                self.write(client, node, (op, Requested::Delete(key)), operation);
            }
            11 => {
                let newest = self.oracle.truth.machine().revision().get();
                let revision = Revision(newest.saturating_sub(self.rng.below(30)).max(1));
                let operation = Operation::Compact { revision };
                self.write(client, node, (op, Requested::Other), operation);
            }
            _ => self.linearizable_read(client, node, op, key),
        }
    }

    fn put(&mut self, client: usize, node: usize, op: u64, key: Bytes) {
        let seen = self.workload.clients[client].seen.get(&key).copied();
        let condition = match (self.rng.below(4), seen) {
            (0, Some(Revision(0))) => Condition::Absent,
            (0 | 1, Some(revision)) if revision > Revision(0) => Condition::ModRevision(revision),
            _ => Condition::None,
        };
        let value = Bytes::from(format!("v{op}"));
        let asked = Requested::Put(key.clone(), value.clone(), condition);
        let operation = Operation::Put { key, value, lease: None, condition };
        self.write(client, node, (op, asked), operation);
    }

    /// Submits a transaction that compares one key, and then writes it and perhaps another one.
    fn txn(&mut self, client: usize, node: usize, op: u64, key: Bytes) {
        let other = Bytes::from(format!("k{}", self.rng.below(self.workload.keys)));
        let seen = self.workload.clients[client].seen.get(&key).copied().unwrap_or_default();
        let value = Bytes::from(format!("v{op}"));
        let field = match self.rng.below(4) {
            0 => CompareField::Version(self.rng.below(4)),
            1 => CompareField::Value(Bytes::from(format!("v{}", self.rng.below(op)))),
            _ => CompareField::ModRevision(seen),
        };
        let ops = [CompareOp::Equal, CompareOp::Greater, CompareOp::Less, CompareOp::NotEqual];
        let compare = if self.rng.chance(1, 2) { 0 } else { self.rng.below(4) as usize };
        let put =
            |key: &Bytes| TxnOperation::Put { key: key.clone(), value: value.clone(), lease: None };
        let mut then = vec![TxnOperation::Get(Selection::Key(key.clone())), put(&key)];
        if other != key && self.rng.chance(3, 4) {
            let gone = TxnOperation::Delete(Selection::Key(other.clone()));
            then.push(if self.rng.chance(1, 4) { gone } else { put(&other) });
        }
        let or_else = vec![TxnOperation::Get(Selection::Key(other))];
        let compares = vec![Compare { keys: Selection::Key(key.clone()), field, op: ops[compare] }];
        let operation = Operation::Txn(Txn { compares, then, or_else });
        self.write(client, node, (op, Requested::Txn(key, value)), operation);
    }

    /// Requests a local read at the newest revision, or at the one at which the client has seen the
    /// key.
    fn local_read(&mut self, client: usize, node: usize, op: u64, key: &Bytes) {
        let seen = self.workload.clients[client].seen.get(key).copied().unwrap_or_default();
        let newest = self.oracle.truth.machine().revision();
        let revision = if self.rng.chance(1, 2) { seen } else { newest };
        let ticket =
            self.begin_request(client, node, op, Requested::Other, Purpose::Local(revision));
        self.log(|| format!("c{client} asks n{} {ticket:?}: {revision}", self.nodes[node].id));
        let deadline = self.deadline(node);
        self.handle(node, Event::WaitRevision { ticket, revision, deadline });
    }

    fn write(&mut self, client: usize, node: usize, op: (u64, Requested), operation: Operation) {
        if op.1 != Requested::Other
            && let Some(fence) = self.draw_fence(node)
        {
            self.log(|| format!("c{client} writes under {fence:?}"));
            self.workload.fences.insert(op.0, fence);
        }
        let named = self.rng.chance(1, 2);
        let key = IdempotencyKey::new(7, &format!("op-{}", op.0));
        let retry = Retry { op: op.0, operation: operation.clone(), key: key.clone(), left: 4 };
        let purpose = Purpose::Write(Some(retry).filter(|_| named));
        self.submit(client, node, (op.0, op.1, purpose), operation, Some(key).filter(|_| named));
    }

    /// Submits a write.
    pub fn submit(
        &mut self,
        client: usize,
        node: usize,
        (op, asked, purpose): (u64, Requested, Purpose),
        operation: Operation,
        idempotency: Option<IdempotencyKey>,
    ) {
        let ticket = self.begin_request(client, node, op, asked, purpose);
        self.log(|| format!("c{client} asks n{} {ticket:?}: {operation:?}", self.nodes[node].id));
        let deadline = self.deadline(node);
        let uid = Some(client as u32);
        let priority = [Priority::Application, Priority::Supervisor, Priority::System][client % 3];
        let fence = self.workload.fences.get(&op).cloned().map(Box::new);
        let event = Event::Submit {
            ticket,
            operation,
            submitter: Submitter { idempotency, agent: None, fence, uid },
            priority,
            deadline,
        };
        self.handle(node, event);
    }

    fn linearizable_read(&mut self, client: usize, node: usize, op: u64, key: Bytes) {
        let asked = Requested::Read(key.clone());
        let ticket = self.begin_request(client, node, op, asked, Purpose::Read(key.clone()));
        self.log(|| format!("c{client} asks n{} {ticket:?}: read {key:?}", self.nodes[node].id));
        let deadline = self.deadline(node);
        self.handle(node, Event::Read { ticket, deadline });
    }

    /// Registers a request with the checks and returns its ticket.
    pub fn begin_request(
        &mut self,
        client: usize,
        node: usize,
        op: u64,
        asked: Requested,
        purpose: Purpose,
    ) -> Ticket {
        self.workload.last_number += 1;
        let ticket = Ticket(self.workload.last_number);
        self.oracle.histories.begin(op, asked);
        self.workload.clients[client].waits = true;
        let asked = self.now;
        self.workload.pending.insert(ticket, Pending { client, node, op, purpose, asked });
        let process = self.nodes[node].process.as_mut().expect("it is running");
        process.waiting.insert(ticket);
        ticket
    }

    /// Draws the time at which a request to this node expires, on the node's clock.
    pub fn deadline(&mut self, node: usize) -> quorumd_base::Instant {
        let patience = Span::from_millis(self.rng.between(200, 3_000));
        self.nodes[node].clock.instant(self.now) + patience
    }

    /// Returns the position of a random running node.
    pub fn any_running(&mut self) -> Option<usize> {
        let running = self.running();
        let count = running.len() as u64;
        if count == 0 { None } else { Some(running[self.rng.below(count) as usize]) }
    }

    /// Handles a response that a node gives to a client.
    pub fn answered(&mut self, node: usize, ticket: Ticket, result: Result<Outcome, RequestError>) {
        let process = self.nodes[node].process.as_mut().expect("it is running");
        crate::ensure!(
            process.waiting.remove(&ticket),
            "every_request_answered",
            "{ticket:?} is answered twice, or was never requested: {result:?}"
        );
        if self.adoption_reads.remove(&ticket) {
            self.adopt(node, result.is_ok());
            return;
        }
        if self.candidates.timed.awaits(ticket) {
            return self.continue_timed(ticket, result);
        }
        if self.candidates.further.awaits(ticket) {
            return self.continue_further(ticket, result);
        }
        if self.candidates.submitted.contains_key(&ticket) {
            return self.continue_lead(ticket, result);
        }
        let result = match result {
            Ok(outcome) if self.nodes[node].state.may_differ => {
                self.ignore_answer(node, &outcome);
                Err(RequestError::OutcomeUnknown)
            }
            result => result,
        };
        self.respond_to_supervisor(node, ticket, &result);
        let Some(pending) = self.workload.pending.remove(&ticket) else { return };
        let Pending { client, op, purpose, asked, .. } = pending;
        self.workload.clients[client].waits = false;
        let fills = self.workload.clients[client].bulk.is_some();
        let think = self.rng.below(if fills { 2_000 } else { self.workload.think_max });
        self.plan(think, SimEvent::Client(client));
        match purpose {
            Purpose::Cancel => self.wait_cancelled(client, result.as_ref().map_err(|it| *it)),
            Purpose::Keepalive(lease) => self.oracle.lease_ends.renewed(lease),
            _ => {}
        }
        self.use_result(node, Pending { client, node, op, purpose, asked }, result);
    }

    fn use_result(&mut self, node: usize, pending: Pending, result: Result<Outcome, RequestError>) {
        let Pending { client, op, purpose, asked, .. } = pending;
        let histories = &mut self.oracle.histories;
        let outcome = match result {
            Ok(outcome) => outcome,
            Err(error) => {
                histories.failed(op, error);
                if let Purpose::Write(retry) = purpose
                    && error == RequestError::OutcomeUnknown
                {
                    self.workload.clients[client].retry = retry;
                }
                return;
            }
        };
        match purpose {
            Purpose::Local(revision) => {
                let process = self.nodes[node].process.as_ref().expect("it is running");
                let found = read(&process.view).machine.revision();
                crate::ensure!(
                    found >= revision,
                    "revision_reached",
                    "a local read of {revision} or later is served at {found}"
                );
                self.workload.local_reads += 1;
            }
            Purpose::Read(key) => {
                let process = self.nodes[node].process.as_ref().expect("it is running");
                let members = self.oracle.configs.all().chain(in_force(&self.nodes));
                self.oracle.followed.answered(self.nodes[node].id, asked, members, "a read");
                let view = read(&process.view);
                let record = view.machine.get(&key, None).expect("the present can be read");
                let revision = view.machine.revision();
                let value = record.as_ref().map(|record| &record.value[..]);
                histories.read(op, value, revision, &self.oracle.truth);
                let seen = record.as_ref().map_or(Revision(0), |record| record.mod_revision);
                self.workload.clients[client].seen.insert(key, seen);
            }
            Purpose::Keepalive(_) => {
                if let Outcome::Done { .. } = outcome {
                    let members = self.oracle.configs.all().chain(in_force(&self.nodes));
                    let id = self.nodes[node].id;
                    self.oracle.followed.answered(id, asked, members, "a keepalive");
                }
                self.kept_alive(client, &outcome);
            }
            Purpose::Acquire | Purpose::Grant => {
                histories.wrote(op, &outcome, &self.oracle.truth);
                self.record_grant(client, node, &outcome);
            }
            Purpose::Cancel | Purpose::Release | Purpose::Write(_) => {
                self.workload.txns += u64::from(matches!(outcome, Outcome::Txn { .. }));
                histories.wrote(op, &outcome, &self.oracle.truth);
            }
        }
    }

    /// Ends all requests to a node that is about to end. Their outcomes stay unknown. With the
    /// host, the client processes on it end too.
    pub fn fail_requests(&mut self, node: usize, with_host: bool) {
        let lost: Vec<Ticket> = self
            .workload
            .pending
            .iter()
            .filter(|(_, pending)| pending.node == node)
            .map(|(&ticket, _)| ticket)
            .collect();
        for ticket in lost {
            let Some(pending) = self.workload.pending.remove(&ticket) else { continue };
            self.oracle.histories.lost(pending.op);
            let client = &mut self.workload.clients[pending.client];
            client.waits = false;
            if let Purpose::Write(retry) = pending.purpose {
                client.retry = retry;
            }
            let think = self.rng.below(self.workload.think_max);
            self.plan(think, SimEvent::Client(pending.client));
        }
        self.operator.waiting.retain(|_, asked| *asked != node);
        self.end_sessions(node, with_host);
        self.fail_lead_requests(node);
        self.fail_timed_requests(node);
        self.fail_further_requests(node);
        if with_host {
            self.candidates.host_rebooted(node);
            self.end_supervised_work(node);
        }
        for (watcher, place) in &mut self.workload.watchers {
            if *place == Some(node) {
                watcher.disconnected();
                *place = None;
            }
        }
    }

    /// Lets lock holders and watchers look at the new view of a node.
    pub fn observe_view(&mut self, node: usize) {
        if let Some(process) = &self.nodes[node].process {
            let view = read(&process.view);
            self.workload.lost_leases.extend(view.lost_by_processes().map(|lease| (node, lease)));
        }
        if self.nodes[node].state.may_differ {
            for (watcher, place) in &mut self.workload.watchers {
                if place.take_if(|place| *place == node).is_some() {
                    watcher.disconnected();
                }
            }
            return;
        }
        self.report_to_lockers(node);
        self.record_promises(node);
        let Some(process) = &self.nodes[node].process else { return };
        let view = read(&process.view);
        for (watcher, place) in &mut self.workload.watchers {
            if place.is_none() && self.rng.chance(1, 4) {
                *place = Some(node);
            }
            if *place == Some(node) && self.rng.chance(1, if watcher.sleeps() { 300 } else { 60 }) {
                // The watcher continues on another node.
                watcher.disconnected();
                *place = None;
            }
            if *place == Some(node) && !watcher.sleeps() && self.rng.chance(3, 4 * watcher.pace) {
                let most = 1 + self.rng.below(6) as usize;
                watcher.read(&view, &self.oracle.truth, most);
            }
        }
    }
}
