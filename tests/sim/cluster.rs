//! Runs the simulated cluster: takes the next event, passes it to a node, and carries out the
//! node's actions.
//!
//! Each event has a true time and a number, and the smallest comes next. `faults.rs` decides which
//! faults happen, and `workload.rs` what clients do.

use std::collections::{BTreeMap, BTreeSet};

use bytes::BytesMut;
use quorumd_base::{NodeId, Rng, Span, WallMillis};
use quorumd_engine::replica::{Action, Event, Options, Ticket};
use quorumd_engine::storage::LogBatch;
use quorumd_engine::wire::{FrameDecoder, Hello, HelloAnswer, PeerMessage, encode_frame};

use crate::candidates::Candidates;
use crate::clocks::Clock;
use crate::disks::StateWork;
use crate::event_queue::EventQueue;
use crate::faults::Faults;
use crate::further_locks::FurtherHolder;
use crate::invariants::profile_true;
use crate::network::{Behaviour, Network};
use crate::node::Node;
use crate::operator::Operator;
use crate::oracle::Oracle;
use crate::run::{Lean, Plan};
use crate::supervisors::Supervisors;
use crate::trace::{Trace, brief};
use crate::upgrades::Upgrade;
use crate::workload::Workload;

/// An event of the simulation.
#[derive(Debug)]
pub enum SimEvent {
    /// An agent and its program act.
    Agent(usize),
    /// The request with this number reaches a member.
    AgentRequest(u64),
    /// A daemon looks for the leases that its earlier boots bound to processes.
    Adopt { node: usize, boot: u64 },
    /// The response to a hello arrives at the node that dialled.
    AnswerArrives { from: usize, to: usize, link: u64, answer: HelloAnswer },
    /// A candidate of `/v1/lead` sends its next request.
    Candidate(usize),
    /// A client takes its next step.
    Client(usize),
    /// A node dials another one.
    Dial { from: usize, to: usize, boot: u64 },
    /// The next fault begins.
    Fault,
    /// The holder of a further lock under the lease of a grant sends its next keepalive.
    FurtherLock(FurtherHolder),
    /// A fault of a node's disk ends.
    DiskHeals(usize),
    /// A daemon decides whether its candidates must hand over.
    HandOver(usize),
    /// A hello arrives at the dialled node.
    HelloArrives { from: usize, to: usize, link: u64, hello: Hello },
    /// A node notices that its connection with a peer has ended.
    LinkLost { node: usize, peer: usize, boot: u64, link: u64, redial_failed: bool },
    /// Links that were cut or slow work normally again.
    RestoreLinks(Vec<(usize, usize)>),
    /// The daemon of a leader restarts during a step, and its host is drained.
    RestartAndDrain(usize),
    /// A blank host asks a node for the members of the cluster.
    Join(usize),
    /// A message arrives.
    Message(Box<Delivery>),
    /// An operator may take over a lock.
    Takeover,
    /// A caller of timed locks acts, or its daemon looks at its request again.
    TimedCaller(usize),
    /// The daemons submit the releases of timed locks that are due.
    TimedReleases,
    /// The daemon of this host has seen the process of a candidate exit.
    CandidateExited(usize),
    /// The operator sends a request.
    Operator,
    /// A replica is polled.
    Poll { node: usize, boot: u64 },
    /// The operator replaces a host that has diverged.
    Replace(usize),
    /// A stopped process continues.
    Resume { node: usize, boot: u64 },
    /// Work on `state.redb` ends.
    Saved { node: usize, boot: u64 },
    /// A crashed process starts again.
    Start(usize),
    /// A process that was asked to stop takes its next step.
    Stop { node: usize, boot: u64 },
    /// The supervisor of a host and its guard take a step.
    Supervise(usize),
    /// An operator installs the next version on a host.
    Upgrade(usize),
    /// A write to `raft.log` ends.
    Written { node: usize, boot: u64 },
}

/// A message on its way.
#[derive(Debug)]
pub struct Delivery {
    from: usize,
    /// The sender's incarnation when it sent the message.
    sender: NodeId,
    to: usize,
    /// The boot of the receiver for which the message is meant.
    boot: u64,
    /// The number of the connection.
    link: u64,
    /// The true time at which the message was sent.
    sent: u64,
    message: PeerMessage,
}

/// A simulated cluster with its clients, its operator and its faults.
pub struct Cluster {
    /// True time in microseconds.
    pub now: u64,
    /// The source of all random decisions.
    pub rng: Rng,
    /// The hosts. Other parts of the simulator refer to a host by its position here.
    pub nodes: Vec<Node>,
    pub network: Network,
    /// The state of all invariant checks.
    pub oracle: Oracle,
    pub faults: Faults,
    /// The clients and their requests.
    pub workload: Workload,
    /// The operator, who changes the members.
    pub operator: Operator,
    pub(crate) candidates: Candidates,
    pub(crate) supervisors: Supervisors,
    pub(crate) upgrade: Upgrade,
    pub trace: Trace,
    /// Number of events so far.
    pub steps: u64,
    pub(crate) options: Options,
    pub(crate) plan: Plan,
    /// When the voters last had a leader, as their volumes say at each start.
    pub(crate) last_contact: Option<WallMillis>,
    /// The hosts that cannot start before a true time.
    pub(crate) off_until: BTreeMap<usize, u64>,
    /// The number of voters among the founders, and of all founders. They are the first hosts.
    pub(crate) listed: (usize, usize),
    inflight: BTreeMap<usize, LogBatch>,
    /// Links that are being dialled. A dialer sends one hello at a time.
    pub(crate) dialling: BTreeSet<(usize, usize)>,
    /// The connections on which a dialer waits for the response to its hello.
    pub(crate) hellos: BTreeMap<(usize, usize), u64>,
    event_queue: EventQueue<SimEvent>,
    pub(crate) disk_latency_max: u64,
    /// True once the voters with a correct state are no majority. A wrong leader passes its state
    /// on in snapshots, so the wrong state can win. Nothing can be checked after that.
    pub(crate) is_majority_wrong: bool,
    /// True once a wrong state was replaced by a correct one on the same member. The others may
    /// still count the digests that it sent before.
    pub(crate) has_wrong_digests: bool,
    /// The reads of daemons that look for leases of their earlier boots.
    pub(crate) adoption_reads: BTreeSet<Ticket>,
}

impl Cluster {
    /// Creates a cluster. The plan decides everything that will happen in it.
    pub fn new(plan: Plan, trace: Trace) -> Self {
        let mut cluster = Self::blank(plan, trace);
        cluster.found();
        cluster.begin();
        cluster
    }

    /// Creates the hosts of a plan, which belong to no cluster yet.
    pub(crate) fn blank(plan: Plan, trace: Trace) -> Self {
        let mut rng = Rng::new(plan.seed);
        let mut voters = [1, 2, 3, 3, 3, 3, 4, 5][rng.below(8) as usize];
        voters = match plan.lean {
            Lean::Elections
            | Lean::Leases
            | Lean::Lives
            | Lean::Members
            | Lean::Snapshots
            | Lean::Supervisors => voters.max(3),
            Lean::Damage | Lean::Failover | Lean::Services | Lean::Slow => voters.max(3) | 1,
            Lean::Forming | Lean::Nothing | Lean::Rollbacks | Lean::Sizes | Lean::Steps => voters,
            // An even number of voters: half of them is no majority.
            Lean::Restarts => 2 * (1 + voters % 2),
        };
        let mut learners = rng.below(2);
        if let Some(measured) = plan.learners {
            (voters, learners) = (3, measured);
        }
        let drift = if rng.chance(1, 2) { crate::clocks::DRIFT_PPM_MAX } else { 100 };
        let mut options = draw_options(plan.lean, &mut rng);
        if plan.is_quiet() {
            options = Options::default();
        }
        // Hosts that belong to no cluster yet.
        let is_plain = plan.is_quiet() || plan.lean == Lean::Damage;
        let spare = if is_plain { 0 } else { rng.below(3) };
        let all = voters + learners + spare;
        let mut nodes: Vec<Node> = (1..=all)
            .map(|id| {
                Node::new(NodeId(id), format!("n{}", NodeId(id)), Clock::new(drift, &mut rng))
            })
            .collect();
        if plan.rolls_back {
            nodes.iter_mut().for_each(|host| host.clock.fix_wall_error(0));
        }
        let is_upgraded = is_plain || plan.rolls_back;
        let network = Network::new(Behaviour::draw(plan.lean, &mut rng));
        let faults = Faults::draw(plan.lean, &mut rng);
        let workload = Workload::draw(plan.lean, &mut rng, nodes.len());
        Self {
            now: 0,
            nodes,
            network,
            oracle: Oracle::default(),
            faults,
            upgrade: if is_upgraded { Upgrade::DONE } else { Upgrade::draw(&rng) },
            operator: Operator::draw(plan.lean, &mut rng, all),
            workload,
            candidates: Candidates::default(),
            supervisors: Supervisors::default(),
            trace,
            steps: 0,
            options,
            // Some clusters take each start for the end of a long outage.
            last_contact: (plan.seed % 8 == 3 && !plan.rolls_back).then_some(WallMillis(0)),
            plan,
            listed: (voters as usize, (voters + learners) as usize),
            off_until: BTreeMap::new(),
            inflight: BTreeMap::new(),
            dialling: BTreeSet::new(),
            hellos: BTreeMap::new(),
            event_queue: EventQueue::new(),
            disk_latency_max: 200 + rng.below(20_000),
            is_majority_wrong: false,
            has_wrong_digests: false,
            adoption_reads: BTreeSet::new(),
            rng,
        }
    }

    /// Starts the hosts that know their cluster, the clients, the faults and the operator.
    pub(crate) fn begin(&mut self) {
        self.log(|| format!("seed {}: {:?}", self.plan.seed, self.oracle.configs.newest()));
        self.oracle.numbers.life_began(self.oracle.truth.machine());
        for node in 0..self.nodes.len() {
            self.start(node);
        }
        if self.plan.is_quiet() {
            return self.make_idle();
        }
        self.begin_clients();
        if self.plan.has_candidates {
            // These runs are longer, so the other clients do less.
            self.workload.think_max *= 4;
            self.begin_candidates();
            if self.plan.seed % 5 < 2 {
                self.begin_agents();
            }
        }
        self.plan(500_000, SimEvent::Fault);
        self.plan(300_000, SimEvent::Operator);
        self.plan_upgrade();
        for host in 0..self.nodes.len() {
            self.plan(1_000, SimEvent::Join(host));
            if self.plan.lean == Lean::Supervisors {
                self.plan(1_000, SimEvent::Supervise(host));
            }
        }
    }

    /// Leaves only the nodes' own traffic: no clients, no watchers, no network faults.
    fn make_idle(&mut self) {
        self.network.heal();
        self.disk_latency_max = 1_000;
        self.workload.is_stopped = true;
        self.workload.watchers.clear();
        self.oracle.committed_only = self.plan.learners.is_some();
    }

    /// Calls `act` with its own random numbers, so that leaving it out changes nothing else.
    pub fn with_rng<R>(&mut self, mut rng: Rng, act: impl FnOnce(&mut Self) -> R) -> R {
        std::mem::swap(&mut self.rng, &mut rng);
        let result = act(self);
        std::mem::swap(&mut self.rng, &mut rng);
        result
    }

    /// Adds a line to the trace. `text` is only called if the line is kept.
    pub fn log(&self, text: impl FnOnce() -> String) {
        self.trace.line(self.now, text);
    }

    /// Plans an event that happens in `after` microseconds.
    pub fn plan(&mut self, after: u64, sim_event: SimEvent) {
        self.event_queue.plan(self.now + after, sim_event);
    }

    /// Handles all events up to a true time.
    pub fn run_until(&mut self, end: u64) {
        while let Some((at, sim_event)) = self.event_queue.next_by(end) {
            if self.is_majority_wrong {
                break;
            }
            (self.now, self.oracle.lease_ends.now) = (at, at);
            self.steps += 1;
            self.trace.drawn(self.faults.drawn, self.workload.begun);
            self.happen(sim_event);
            self.check_supervised_work();
        }
        self.now = end;
    }

    fn lives(&self, node: usize, boot: u64) -> bool {
        self.nodes[node].boot == boot && self.nodes[node].process.is_some()
    }

    fn happen(&mut self, sim_event: SimEvent) {
        match sim_event {
            SimEvent::Adopt { node, boot } => {
                if self.lives(node, boot) {
                    self.begin_adoption(node);
                }
            }
            SimEvent::AnswerArrives { from, to, link, answer } => {
                self.answer_arrives(from, to, link, &answer);
            }
            SimEvent::Agent(agent) => self.agent_step(agent),
            SimEvent::AgentRequest(number) => self.agent_request_arrives(number),
            SimEvent::Candidate(program) => self.candidate_step(program),
            SimEvent::Client(client) => {
                let rng = self.workload.rng.fork();
                self.with_rng(rng, |cluster| cluster.client_step(client));
            }
            SimEvent::Dial { from, to, boot } => {
                if self.lives(from, boot) {
                    self.dial(from, to);
                }
            }
            SimEvent::DiskHeals(node) => self.disk_heals(node),
            SimEvent::Fault => {
                let rng = self.faults.rng.fork();
                self.with_rng(rng, Self::next_fault);
            }
            SimEvent::CandidateExited(host) => _ = self.submit_handovers(host),
            SimEvent::FurtherLock(holder) => self.renew_further_lock(holder),
            SimEvent::Takeover => self.takeover_step(),
            SimEvent::TimedReleases => self.release_timed_locks(),
            SimEvent::TimedCaller(caller) => self.timed_step(caller),
            SimEvent::HandOver(host) => self.hand_over(host),
            SimEvent::RestartAndDrain(host) => self.restart_and_drain(host),
            SimEvent::HelloArrives { from, to, link, hello } => {
                self.hello_arrives(from, to, link, hello);
            }
            SimEvent::Join(host) => self.join(host),
            SimEvent::LinkLost { node, peer, boot, link, redial_failed } => {
                if self.lives(node, boot) {
                    self.link_lost(node, peer, link, redial_failed);
                }
            }
            SimEvent::RestoreLinks(links) => self.restore_links(links),
            SimEvent::Message(delivery) => self.message_arrives(delivery),
            SimEvent::Operator => {
                let rng = self.operator.rng.fork();
                self.with_rng(rng, Self::operator_step);
            }
            SimEvent::Poll { node, boot } => {
                if self.lives(node, boot) && self.nodes[node].runs() && self.is_due(node) {
                    self.poll(node);
                }
            }
            SimEvent::Replace(host) => self.replace(host),
            SimEvent::Resume { node, boot } => {
                if self.lives(node, boot) {
                    self.resume(node);
                }
            }
            SimEvent::Saved { node, boot } => {
                if self.lives(node, boot) {
                    self.saved(node);
                }
            }
            SimEvent::Start(node) => self.start(node),
            SimEvent::Stop { node, boot } => {
                if self.lives(node, boot) {
                    self.continue_stop(node);
                }
            }
            SimEvent::Supervise(host) => self.supervise(host),
            SimEvent::Upgrade(node) => self.upgrade(node),
            SimEvent::Written { node, boot } => {
                if self.lives(node, boot) {
                    self.written(node);
                }
            }
        }
    }

    fn restore_links(&mut self, links: Vec<(usize, usize)>) {
        for (from, to) in links {
            self.network.restore_link(from, to);
        }
        self.log(|| "links are repaired".to_owned());
    }

    fn message_arrives(&mut self, delivery: Box<Delivery>) {
        let (from, to) = (delivery.from, delivery.to);
        if !self.lives(to, delivery.boot) {
            return;
        }
        if !self.network.has_seen(to, from, delivery.link) {
            // On each connection, the response to the hello arrives before all messages.
            if self.hellos.get(&(to, from)) == Some(&delivery.link) {
                self.plan(100, SimEvent::Message(delivery));
            }
            return;
        }
        let Delivery { sender, sent, message, .. } = *delivery;
        self.log(|| format!("n{sender} -> n{}: {}", self.nodes[to].id, brief(&message)));
        self.deliver(to, Some(sent), Event::PeerMessage { from: sender, message });
    }

    /// Starts the process of a host, and plans dials from and to it.
    pub fn start(&mut self, node: usize) {
        let host = &self.nodes[node];
        if host.process.is_some() || host.blank() || host.state.has_stopped {
            return;
        }
        if let Some(&until) = self.off_until.get(&node).filter(|until| self.now < **until) {
            return self.plan(until - self.now, SimEvent::Start(node));
        }
        let inflight = self.inflight.remove(&node);
        let mut options = Options { format: self.readable_format(), ..self.options.clone() };
        options.raft.is_witness = self.is_witness(node);
        options.has_voter_list = self.plan.seed % 8 == 3;
        options.follows_clock = self.plan.seed % 4 == 3 || self.plan.rolls_back;
        options.last_contact = self.last_contact;
        let now = self.now;
        let host = &mut self.nodes[node];
        if let Err(error) = host.start(now, &options, inflight.as_ref(), &mut self.rng) {
            self.log(|| format!("n{} does not start: {error}", self.nodes[node].id));
            self.inflight.extend(inflight.map(|batch| (node, batch)));
            self.plan(300_000, SimEvent::Start(node));
            return;
        }
        let (id, durable) = (self.nodes[node].id, &self.nodes[node].durable);
        self.oracle.crashed(id, durable);
        let last = durable.entries.keys().last();
        self.log(|| format!("n{id} starts: {:?}, log to {last:?}", durable.hard_state));
        self.state_restored(node);
        self.plan_adoption(node, 1_000);
        for peer in (0..self.nodes.len()).filter(|&peer| peer != node) {
            self.plan_dial(node, peer);
            self.plan_dial(peer, node);
        }
        self.plan_poll(node);
    }

    /// Returns true if a host is configured as a witness.
    pub(crate) fn is_witness(&self, node: usize) -> bool {
        node == 0 && self.plan.seed.is_multiple_of(4)
    }

    /// Forgets the write that a crash interrupted, because the disk was wiped.
    pub(crate) fn forget_inflight(&mut self, node: usize) {
        self.inflight.remove(&node);
    }

    /// Kills a process. Half of the time its host loses power, and with it the unsynced writes.
    pub fn crash(&mut self, node: usize) {
        let reboots = self.rng.chance(1, 2);
        self.log(|| format!("n{} crashes, its host reboots: {reboots}", self.nodes[node].id));
        self.fail_requests(node, reboots);
        self.installation_interrupted(node);
        let end = if reboots { Node::crash } else { Node::kill };
        let inflight = end(&mut self.nodes[node], &mut self.rng);
        self.inflight.extend(inflight.map(|batch| (node, batch)));
        if reboots {
            self.nodes[node].clock.reboot(&mut self.rng);
        }
        self.take_links_down(node);
    }

    /// Shuts a process down cleanly, and plans its next start.
    pub(crate) fn stop(&mut self, node: usize) {
        self.log(|| format!("n{} stops", self.nodes[node].id));
        self.fail_requests(node, false);
        self.nodes[node].stop();
        self.take_links_down(node);
        let after = self.nodes[node].downtime_min + self.rng.below(500_000);
        self.plan(after, SimEvent::Start(node));
    }

    fn resume(&mut self, node: usize) {
        if !self.nodes[node].paused {
            return;
        }
        self.log(|| format!("n{} continues", self.nodes[node].id));
        self.nodes[node].paused = false;
        if let Some(process) = &mut self.nodes[node].process {
            // The planned poll did nothing, because the process was stopped.
            process.poll_planned = false;
        }
        for (sent, event) in std::mem::take(&mut self.nodes[node].inbox) {
            self.deliver(node, sent, event);
        }
        self.plan_poll(node);
    }

    /// Passes an event to a replica. A stopped process receives it when it continues.
    pub fn handle(&mut self, node: usize, event: Event) {
        self.deliver(node, None, event);
    }

    /// Passes an event to a replica. `sent` is the true time at which a message was sent.
    fn deliver(&mut self, node: usize, sent: Option<u64>, event: Event) {
        let now = self.nodes[node].clock.now(self.now);
        let host = &mut self.nodes[node];
        let Some(process) = &mut host.process else { return };
        if host.paused {
            host.inbox.push((sent, event));
            return;
        }
        if let Event::Keepalive { lease, .. } = event {
            self.oracle.restart_covers.requested(host.id, process.replica.status().boot, lease);
        }
        if let (Some(sent), Event::PeerMessage { message, .. }) = (sent, &event)
            && let Some(message) = message.raft()
        {
            self.oracle.followed.delivered(message, sent, process.replica.raft().term());
        }
        process.replica.handle(now, event);
        self.plan_poll(node);
    }

    fn plan_poll(&mut self, node: usize) {
        let Some(process) = &mut self.nodes[node].process else { return };
        if process.poll_planned {
            return;
        }
        process.poll_planned = true;
        let boot = self.nodes[node].boot;
        let after = if self.rng.chance(3, 4) { 0 } else { self.rng.below(1_500) };
        self.plan(after, SimEvent::Poll { node, boot });
    }

    /// Returns true if an event or the deadline requires a poll. The deadline may have moved after
    /// its poll was planned.
    fn is_due(&self, node: usize) -> bool {
        let process = self.nodes[node].process.as_ref();
        process.is_some_and(|p| p.poll_planned || p.wake.is_some_and(|wake| wake <= self.now))
    }

    fn poll(&mut self, node: usize) {
        let now = self.nodes[node].clock.now(self.now);
        let (id, boot) = (self.nodes[node].id, self.nodes[node].boot);
        let host = &mut self.nodes[node];
        let Some(process) = &mut host.process else { return };
        process.poll_planned = false;
        let actions = host.state.poll(&mut process.replica, now);
        if !self.oracle.committed_only {
            quorumd_engine::raft::check(process.replica.raft());
        }
        let nodes = &self.nodes;
        let wiped_logs = &self.operator.wiped_logs;
        let disk = |id| {
            let host = nodes.iter().find(|host| host.id == id);
            host.map(|host| &host.durable).or_else(|| wiped_logs.get(&id))
        };
        let process = nodes[node].process.as_ref().expect("it is running");
        self.oracle.polled(id, boot, process.replica.raft(), disk);
        {
            let view = crate::workload::read(&process.view);
            if !nodes[node].state.may_differ {
                self.oracle.truth.applied(id, &view.machine);
            }
            self.oracle.order.applied(id, boot, view.machine.applied_index());
        }
        self.watch_wrong_hosts(node);
        for action in actions {
            if let Action::Diverged(divergence) = &action {
                self.has_diverged(node, divergence);
                return;
            }
            self.act(node, action);
        }
        self.observe_view(node);
        let process = self.nodes[node].process.as_ref().expect("it is running");
        if let Some(deadline) = process.replica.next_deadline() {
            let at = self.nodes[node].clock.truth(deadline).max(self.now);
            let stuck = if deadline > now.instant { 0 } else { process.stuck + 1 };
            crate::ensure!(
                stuck < 10,
                "deadlines_pass",
                "n{id} still asks for a poll at {deadline}, and was polled at {}",
                now.instant
            );
            let late = if self.rng.chance(1, 2) { 0 } else { self.rng.below(2_000) };
            let (at, now) = (at.saturating_add(late), self.now);
            let process = self.nodes[node].process.as_mut().expect("it is running");
            process.stuck = stuck;
            if process.wake.is_none_or(|wake| wake <= now || wake > at) {
                process.wake = Some(at);
                self.plan(at - now, SimEvent::Poll { node, boot });
            }
        }
    }

    fn act(&mut self, node: usize, action: Action) {
        let id = self.nodes[node].id;
        match action {
            Action::Answer { ticket, result } => {
                self.log(|| format!("n{id} answers {ticket:?}: {result:?}"));
                self.answered(node, ticket, result);
            }
            Action::Diverged(_) => unreachable!("the caller handles this action"),
            Action::Fatal(reason) => panic!("invariant goes_on: n{id} stops: {reason}"),
            Action::Published(published) => {
                for (watcher, place) in &mut self.workload.watchers {
                    if *place == Some(node) {
                        watcher.published(&published);
                    }
                }
                if published.status {
                    self.dial_contacts(node);
                    let process = self.nodes[node].process.as_ref().expect("it is running");
                    let status = process.replica.status();
                    crate::ensure!(
                        status.lost_entry.is_none() && status.peers_with_lost_entries.is_empty(),
                        "no_false_loss",
                        "no disk has gone back, but n{id} finds lost entries: {status:?}"
                    );
                }
                let state = &mut self.nodes[node].state;
                if !std::mem::take(&mut state.may_have_wrong_events) && !state.may_differ {
                    self.oracle.published(self.now, id, &published);
                }
            }
            Action::MembersReply { ticket, result } => {
                self.log(|| format!("n{id} replies to {ticket:?}: {result:?}"));
                self.order_replied(ticket, result.ok().as_ref());
            }
            Action::Save(rows) => self.work_on_state(node, StateWork::Save(rows.changes())),
            Action::Snapshot(job) => self.work_on_state(node, StateWork::Snapshot(job)),
            Action::Send { to, message } => {
                if let PeerMessage::WithChanges { .. } = message {
                    self.operator.differences_sent += 1;
                }
                self.send(node, to, message);
            }
            Action::Write { token, batch } => {
                self.oracle.times.writes(&batch, self.nodes[node].clock.now(self.now).wall);
                let process = self.nodes[node].process.as_mut().expect("it is running");
                let raft = process.replica.raft();
                self.oracle.writes(id, &mut process.issued, &batch, raft);
                process.writes.push_back((token, batch));
                self.begin_write(node);
            }
        }
    }

    fn send(&mut self, node: usize, to: NodeId, message: PeerMessage) {
        let host = &self.nodes[node];
        let process = host.process.as_ref().expect("it is running");
        self.oracle.sends(&message, &host.durable, &process.issued, process.replica.raft());
        profile_true::check(&message, &self.known_peers(node).profile(), process.replica.raft());
        let Some(peer) = self.nodes.iter().position(|host| host.id == to) else { return };
        let mut buffer = BytesMut::from(&encode_frame(&message)[..]);
        let bytes = buffer.len() as u64;
        self.network.count(node, peer, bytes);
        let decoded = FrameDecoder::new().next(&mut buffer).expect("a frame is whole");
        let decoded = decoded.expect("what was encoded can be decoded");
        crate::ensure!(decoded == message && buffer.is_empty(), "wire_faithful", "{message:?}");
        let Some(link) = self.network.link(node, peer) else { return };
        let (boot, sent, sender) = (self.nodes[peer].boot, self.now, self.nodes[node].id);
        // The transport delivers a frame at most once, and forwarded requests rely on this
        // (`peer/mod.rs`). All other messages may arrive twice.
        let may_repeat = !matches!(message, PeerMessage::Forward { .. });
        for after in self.network.arrivals(node, peer, may_repeat, &mut self.rng) {
            let (from, to, message) = (node, peer, decoded.clone());
            let delivery = Delivery { from, sender, to, boot, link, sent, message };
            let at = self.network.pass_slow_links((from, to), (&decoded, bytes), sent + after);
            self.plan(at - sent, SimEvent::Message(Box::new(delivery)));
        }
    }

    /// Returns the positions of all processes that handle events now.
    pub fn running(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|&node| self.nodes[node].runs()).collect()
    }
}

fn draw_options(lean: Lean, rng: &mut Rng) -> Options {
    let mut options = Options::default();
    // Short timeouts cause many changes of the leader.
    let longest = if rng.chance(1, 2) { 400 } else { 1_000 };
    let timeout = match lean {
        Lean::Elections => rng.between(100, 200),
        // A lease lasts about as long, so that a promise may outlast the election of a new leader.
        Lean::Leases | Lean::Supervisors => rng.between(600, 1_000),
        Lean::Damage => rng.between(300, 625),
        Lean::Lives | Lean::Members => rng.between(100, 250),
        Lean::Failover
        | Lean::Forming
        | Lean::Nothing
        | Lean::Restarts
        | Lean::Rollbacks
        | Lean::Services
        | Lean::Sizes
        | Lean::Slow
        | Lean::Snapshots
        | Lean::Steps => rng.between(150, longest),
    };
    options.raft.election_timeout = Span::from_millis(timeout);
    options.raft.heartbeat_interval = options.raft.election_timeout.divided_by(6);
    // Small appends make a follower catch up in many steps.
    if rng.chance(1, 2) {
        options.raft.append_entries_max = rng.between(1, 4) as usize;
        options.raft.inflight_messages_max = rng.between(1, 8) as usize;
    }
    options.resend_interval = Span::from_millis(rng.between(100, 600));
    options.save_after_entries = rng.between(10, 80);
    // The few clients of a run seldom keep a leader busy by the default measure.
    options.busy_group_entries = 1 + options.save_after_entries as usize % 4;
    options.save_interval = Span::from_millis(rng.between(500, 5_000));
    options.digest_every = rng.between(5, 200);
    options.log_retained_entries = if rng.chance(1, 2) { rng.between(1, 60) } else { 1_000 };
    // A snapshot of a large store must not take longer than the run.
    let slowest = if lean == Lean::Sizes { 2_000_000 } else { 20_000 };
    options.snapshot_bytes_per_second = rng.between(slowest, 4_000_000);
    options.cut_entries_min = rng.between(5, 100);
    options.history_revisions = if rng.chance(1, 2) { rng.between(3, 30) } else { 300 };
    if lean == Lean::Snapshots || (lean == Lean::Damage && rng.chance(1, 2)) {
        // A member that was away for a moment needs a snapshot, and its transfer takes long.
        options.save_after_entries = rng.between(10, 20);
        options.log_retained_entries = rng.between(1, 10);
        options.cut_entries_min = rng.between(1, 10);
        options.snapshot_bytes_per_second = rng.between(20_000, 200_000);
    }
    options
}
