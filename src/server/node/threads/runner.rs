//! The thread that owns the replica: handles all waiting events, polls the replica once, and
//! carries out its actions in order.

use std::collections::{BTreeMap, HashMap};
use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::Sender;

use quorumd_base::{Instant, NodeId, Span, Term, log, read_lock, write_lock};
use quorumd_engine::raft::{Member, PersistToken};
use quorumd_engine::replica::{
    Action, AuditRecord, Event, Now, Replica, ReplicaStatus, SnapshotJob, Ticket, View,
};
use quorumd_engine::wire::{Concern, PeerMessage};
use tokio::sync::mpsc::{Receiver, UnboundedSender};
use tokio::sync::oneshot;
use tokio::task::yield_now;

use super::alarm::Alarm;
use super::audit::Auditor;
use super::courier::{self, Responses};
use super::defragment::Defragmenter;
use super::disk_wait::DiskWait;
use super::diverged_file;
use super::pauses::Pauses;
use super::saver::Work;
use super::writer::Write;
use crate::node::handle::NodeInner;
use crate::node::handle::mailbox::{Inbox, Mail, MembersResult, RequestResult};
use crate::node::handle::status::{NodeStatus, StorageStatus};
use crate::node::process::clock::Clock;
use crate::node::process::error::Ended;
use crate::node::process::heap;
use crate::node::process::timings::RoundTrips;
use crate::peer::{Inbound, Links, PeerStatus, Target};

/// Maximum number of events from each queue between two polls of the replica. Large enough that
/// many requests share one disk write, and small enough that callers do not wait long for each
/// other.
const BATCH_EVENTS_MAX: usize = 4_096;
/// Longest time that a stop waits for the last requests. They release the queue entries of the
/// callers that have just left, which would otherwise block their queues until their leases expire.
const LAST_REQUESTS_WAIT: Span = Span::from_millis(700);
/// Maximum age of the published status while anything happens.
const STATUS_AGE_MAX: Span = Span::from_millis(100);
/// In a large cluster the maximum age is this time for each member, because the status lists
/// them all. A change of role, leader or members is always published at once.
const STATUS_AGE_PER_MEMBER: Span = Span::from_millis(3);

/// Measurements of the node's disk, updated by other threads and tasks.
#[derive(Clone, Debug, Default)]
pub(super) struct Gauges {
    pub(super) raft_bytes: Arc<AtomicU64>,
    pub(super) state_bytes: Arc<AtomicU64>,
    pub(super) free_bytes: Arc<AtomicU64>,
    pub(super) last_write_micros: Arc<AtomicU64>,
    pub(super) disk_wait: DiskWait,
}

/// The parts of a status that never change.
#[derive(Clone, Debug)]
pub(super) struct Facts {
    pub(crate) name: String,
    pub(crate) cluster_name: String,
    pub(crate) data_dir: String,
    pub(super) reserve_bytes: u64,
    pub(super) store_bytes_max: u64,
    pub(super) started: Instant,
}

/// The replica thread and all that it owns.
pub(super) struct Runner {
    pub(crate) replica: Replica,
    pub(crate) shared: Arc<NodeInner>,
    pub(super) inbox: Inbox,
    /// Messages and events from `peer/`. While this queue is full, nothing is read from members.
    pub(super) inbound: Receiver<Inbound>,
    pub(super) courier: UnboundedSender<Responses>,
    /// The queue of the writer thread. Unbounded, because the replica must never wait for the
    /// writer, which itself reports to the replica. Raft limits its length by windows and
    /// uncommitted bytes.
    pub(super) writes: Sender<Write>,
    /// The queue of the saver thread. Holds at most one save, and one job for each snapshot in
    /// transfer.
    pub(super) saves: Sender<Work>,
    pub(crate) links: Arc<Links>,
    pub(super) gauges: Gauges,
    pub(super) facts: Facts,
    pub(super) contacts: BTreeMap<NodeId, Member>,
    /// The callers that wait for the result of a request.
    pub(super) waiting: HashMap<Ticket, oneshot::Sender<RequestResult>>,
    /// The callers that wait for the reply to a request about the members.
    pub(super) waiting_for_members: HashMap<Ticket, oneshot::Sender<MembersResult>>,
    pub(super) status_due: Instant,
    pub(super) defragmenter: Defragmenter,
    pub(super) pauses: Pauses,
    pub(super) round_trips: RoundTrips,
    pub(super) auditor: Auditor,
    /// Set by `Mail::Stop`: until when the last requests may complete.
    pub(super) stop_by: Option<Instant>,
    /// The disk thread ends when this is dropped.
    pub(super) _running: Sender<Infallible>,
}

/// What has woken the replica thread.
enum Input {
    Mail(Mail),
    Peer(Inbound),
}

impl Runner {
    /// Runs until the node is stopped, or until a fatal error.
    pub(super) async fn run(mut self, mut alarm: Alarm) -> Result<(), Ended> {
        self.update_contacts();
        self.refresh_status();

        let mut round_end = Clock.instant();
        loop {
            let deadlines =
                [self.replica.next_deadline(), self.defragmenter.next_deadline(), self.stop_by];
            if let Some(deadline) = deadlines.into_iter().flatten().min() {
                alarm.set(deadline, round_end);
            }

            // Without this, the connections would wait for as long as there is mail.
            if !self.inbox.is_empty() {
                yield_now().await;
            }

            let first = tokio::select! {
                biased;
                Some(inbound) = self.inbound.recv() => Some(Input::Peer(inbound)),
                mail = self.inbox.receive() => match mail {
                    Some(mail) => Some(Input::Mail(mail)),
                    None => return Ok(()),
                },
                () = alarm.ringing() => {
                    // After a stall, the messages that have arrived meanwhile prevent the timeout.
                    yield_now().await;
                    None
                }
            };

            let round_start = self.handle_batch(first);
            let actions = self.replica.poll(Clock.now());
            self.perform_all(actions)?;

            self.defragment(round_start);
            if round_start >= self.status_due {
                self.refresh_status();
            }
            round_end = Clock.instant();
            self.pauses.add(round_start, round_end);

            if self.stop_by.is_some_and(|at| round_start >= at || !self.expects_responses()) {
                let last = Box::new(self.replica.last_write());
                self.send_to_writer(Write::Batch(PersistToken::default(), last));
                return Ok(());
            }
        }
    }

    /// Gives `first` and the inputs that wait behind it to the replica. Returns their time.
    fn handle_batch(&mut self, first: Option<Input>) -> Instant {
        // One reading of the clock serves the whole batch. No event may get a time from before its
        // arrival, so later mail waits for the next round. The peers' tasks run on this thread, and
        // can add nothing meanwhile.
        let waiting_mail = self.inbox.len().min(BATCH_EVENTS_MAX);
        let now = Clock.now();

        match first {
            Some(Input::Peer(inbound)) => self.handle_inbound(inbound, now),
            Some(Input::Mail(mail)) => self.handle_mail(mail, now),
            None => {}
        }
        for _ in 0..self.inbound.len().min(BATCH_EVENTS_MAX) {
            let Ok(inbound) = self.inbound.try_recv() else { break };
            self.handle_inbound(inbound, now);
        }
        for _ in 0..waiting_mail {
            let Some(mail) = self.inbox.try_receive() else { break };
            self.handle_mail(mail, now);
        }
        now.instant
    }

    /// Returns true if requests are pending that the cluster can still complete.
    fn expects_responses(&self) -> bool {
        let status = read_lock(&self.shared.status);
        self.replica.status().pending > 0 && !status.is_isolated()
    }

    /// Handles an event or a message of `peer/`.
    fn handle_inbound(&mut self, inbound: Inbound, now: Now) {
        let event = match inbound {
            Inbound::Down { peer, .. } => Event::PeerDown { peer },
            Inbound::Message { from, message: PeerMessage::Addresses { own, voters, ips } } => {
                return self.receive_addresses(from, &own, &voters, &ips);
            }
            Inbound::Message { from, message: PeerMessage::Concerns { term, concerns } } => {
                if self.contacts.contains_key(&from) {
                    self.shared.concerns.record(from, term, concerns);
                }
                return;
            }
            Inbound::Message { from, message } => {
                self.round_trips.received(from, &message, now.instant);
                Event::PeerMessage { from, message }
            }
            Inbound::Up { peer, .. } => {
                self.round_trips.reconnected(peer);
                self.announce_addresses([peer]);
                self.shared.concerns.forget(peer);
                Event::PeerUp { peer }
            }
        };
        self.replica.handle(now, event);
    }

    /// Handles one item of the mailbox.
    fn handle_mail(&mut self, mail: Mail, now: Now) {
        match mail {
            Mail::Request(event, ticket, sender) => {
                self.waiting.insert(ticket, sender);
                self.replica.handle(now, event);
            }
            Mail::MembersRequest(event, ticket, sender) => {
                self.waiting_for_members.insert(ticket, sender);
                self.replica.handle(now, event);
            }
            Mail::CheckThreads(response) if self.gauges.disk_wait.is_waiting() => {
                // The caller may no longer wait.
                let _ = response.send(());
            }
            Mail::CheckThreads(response) => {
                self.send_to_writer(Write::CheckThreads(response));
            }
            Mail::Shrink { log_bytes_min } => {
                heap::collect();
                self.send_to_saver(Work::Shrink);
                self.send_to_writer(Write::Shrink { bytes_min: log_bytes_min });
            }
            Mail::Concerns(term, concerns) => self.send_concerns(term, &concerns),
            Mail::Defragment => self.defragmenter.begin_pass(now.instant),
            Mail::Stop => {
                self.stop_by.get_or_insert(now.instant + LAST_REQUESTS_WAIT);
            }
            Mail::OneWay(event) => {
                if let Event::Abandon(ticket) = &event {
                    self.waiting.remove(ticket);
                    self.waiting_for_members.remove(ticket);
                }
                self.replica.handle(now, event);
            }
        }
    }

    fn send_concerns(&self, term: Term, concerns: &[Concern]) {
        let Some(leader) = self.replica.raft().leader() else { return };
        let leads = leader == self.replica.node();
        for &peer in self.contacts.keys().filter(|peer| leads || **peer == leader) {
            self.links.send(peer, PeerMessage::Concerns { term, concerns: concerns.to_vec() });
        }
    }

    fn perform_all(&mut self, actions: Vec<Action>) -> Result<(), Ended> {
        let mut responses = Responses::new();
        for action in actions {
            self.perform(action, &mut responses)?;
        }
        courier::send(&self.courier, responses);
        Ok(())
    }

    fn perform(&mut self, action: Action, responses: &mut Responses) -> Result<(), Ended> {
        match action {
            Action::Answer { ticket, result } => {
                responses.extend(self.waiting.remove(&ticket).map(|caller| (caller, result)));
            }
            Action::Diverged(divergence) => {
                if let Err(error) =
                    diverged_file::write(Path::new(&self.facts.data_dir), &divergence)
                {
                    log::error!(%error, "the file `diverged` could not be written");
                }
                return Err(Ended::Diverged(divergence));
            }
            Action::Fatal(reason) => return Err(Ended::Fatal(reason)),
            Action::MembersReply { ticket, result } => {
                if let Some(sender) = self.waiting_for_members.remove(&ticket) {
                    // The caller may no longer wait.
                    let _ = sender.send(result);
                }
            }
            Action::Published(published) => {
                published.audit.iter().for_each(|record| self.audit(record));
                if published.status {
                    self.update_contacts();
                    self.refresh_status();
                }
                if let Some(newest) = published.events.last() {
                    self.shared.timings.published(newest.revision, Clock.instant());
                }
                let view = read_lock(&self.shared.view);
                self.shared.wakeups.publish(&published, &view.machine);
                self.defragmenter.store_changed(view.machine.history_bytes());
            }
            Action::Save(changes) => {
                self.send_to_saver(Work::Save(changes));
                self.plan_defragmentation();
            }
            Action::Snapshot(job @ SnapshotJob::Free(_)) => {
                self.send_to_saver(Work::Snapshot(job));
                self.plan_defragmentation();
            }
            Action::Snapshot(job) => self.send_to_saver(Work::Snapshot(job)),
            Action::Send { to, message } => {
                self.round_trips.sent(to, &message, || Clock.instant());
                // A message to a node without a link is dropped.
                self.links.send(to, message);
            }
            Action::Write { token, batch } => {
                self.send_to_writer(Write::Batch(token, Box::new(batch)));
            }
        }
        Ok(())
    }

    /// Must precede the refresh of the status, which still names the members that have just left.
    fn audit(&self, record: &AuditRecord) {
        let status = read_lock(&self.shared.status).clone();
        let view = read_lock(&self.shared.view);
        let membership = self.replica.raft().membership();
        let name_of = |node: NodeId| match membership.members().get(&node) {
            Some(member) => member.name.clone(),
            None => status.recorded_name(&view.machine, node).unwrap_or_else(|| node.to_string()),
        };

        let own = status.replica.node;
        if membership.is_voter(own) || status.replica.membership.is_voter(own) {
            self.auditor.write(record, &name_of);
        }
    }

    fn send_to_writer(&self, write: Write) {
        // Closed only if the writer has failed, which itself ends the process.
        let _ = self.writes.send(write);
    }

    fn send_to_saver(&self, work: Work) {
        // Closed only if the saver has failed, which itself ends the process.
        let _ = self.saves.send(work);
    }

    /// If the store has shrunk, defragments it after the saver's current work.
    fn plan_defragmentation(&mut self) {
        let view = read_lock(&self.shared.view);
        if self.defragmenter.plan_pass(view.machine.history_bytes()) {
            self.send_to_saver(Work::Defragment);
        }
    }

    fn defragment(&mut self, now: Instant) {
        if self.defragmenter.next_deadline().is_some_and(|due| due <= now) {
            let mut view = write_lock(&self.shared.view);
            self.defragmenter.step(&mut view, Clock.instant());
        }
    }

    // `benches/work` leaves this function out by its name.
    #[inline(never)]
    fn refresh_status(&mut self) {
        self.update_own_address();
        self.relay_new_ips();
        let replica = self.replica.status();
        let age = STATUS_AGE_PER_MEMBER.times(replica.members.len() as u64).max(STATUS_AGE_MAX);
        let status = Arc::new(self.status(replica));
        *write_lock(&self.shared.status) = status;
        self.status_due = Clock.instant() + age;
    }

    fn update_contacts(&mut self) {
        let voters = self.replica.raft().membership().voters();
        let votes = voters.contains(&self.replica.node());
        self.links.set_fellow_voters(if votes { voters.clone() } else { Default::default() });

        let contacts = self.replica.contacts();
        if contacts == self.contacts {
            return;
        }
        let target = |(&node, member): (&NodeId, &Member)| Target {
            node,
            name: member.name.clone(),
            address: member.address.clone(),
        };
        let mut targets: Vec<Target> = contacts.iter().map(target).collect();
        // The voters come first, because one of them is the leader.
        targets.sort_by_key(|it| !self.replica.raft().membership().is_voter(it.node));
        self.links.set_targets(targets);
        self.round_trips.set_members(&contacts, &self.shared.timings.peer_round_trip);
        self.contacts = contacts;
    }

    fn status(&mut self, replica: ReplicaStatus) -> NodeStatus {
        let view = read_lock(&self.shared.view);
        let links = self.links.status().peers;
        let draining = self.shared.draining.load(Ordering::Relaxed);
        let mut status = collect(&self.facts, &self.gauges, replica, &view, links, draining);
        status.foreign_dialer = self.links.foreign_dialer();
        status.has_foreign_ip = self.links.has_foreign_ip();
        status.certificates = self.shared.introducer.tls.expiries();
        status.longest_pause = self.pauses.longest();
        status
    }
}

/// Builds a status from its parts.
pub(super) fn collect(
    facts: &Facts,
    gauges: &Gauges,
    replica: ReplicaStatus,
    view: &View,
    links: Vec<PeerStatus>,
    draining: bool,
) -> NodeStatus {
    let machine = &view.machine;
    let gauge = |gauge: &AtomicU64| gauge.load(Ordering::Relaxed);
    NodeStatus {
        name: facts.name.clone(),
        cluster_name: facts.cluster_name.clone(),
        version: quorumd_base::VERSION,
        replica,
        revision: machine.revision(),
        compact_revision: machine.compact_revision(),
        epoch: machine.epoch(),
        gate: view.gate.clone(),
        live_bytes: machine.live_bytes(),
        history_bytes: machine.history_bytes(),
        event_bytes: view.history.bytes(),
        store_bytes_max: facts.store_bytes_max,
        leases: machine.lease_count() as u64,
        digest: machine.digest(),
        storage: StorageStatus {
            raft_bytes: gauge(&gauges.raft_bytes),
            state_bytes: gauge(&gauges.state_bytes),
            free_bytes: gauge(&gauges.free_bytes),
            reserve_bytes: facts.reserve_bytes,
            data_dir: facts.data_dir.clone(),
            last_write: Span::from_micros(gauge(&gauges.last_write_micros)),
        },
        links,
        foreign_dialer: None,
        has_foreign_ip: false,
        certificates: Vec::new(),
        longest_pause: Span::ZERO,
        uptime: Clock.instant().since(facts.started),
        draining,
    }
}
