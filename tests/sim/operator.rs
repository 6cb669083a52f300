//! Simulates an operator who changes the members, transfers leadership, and replaces hosts whose
//! disks were wiped, while clients continue.
//!
//! This file also simulates how a blank host joins: it queries running nodes until one of them
//! knows it as a member. At most one voter's disk is lost at a time, because no protocol survives
//! more.

use std::collections::{BTreeMap, BTreeSet};

use quorumd_base::{Index, NodeId, Rng};
use quorumd_engine::raft::{Member, Membership};
use quorumd_engine::replica::{Event, Ticket};
use quorumd_engine::wire::{
    Affiliation, Hello, HelloAnswer, LinkClass, MembersAction, MembersReply, Profile,
    WantedMembers, decode_hello, decode_hello_answer, encode_hello, encode_hello_answer,
};
use quorumd_testkit::disk::Disk;

use crate::cluster::{Cluster, SimEvent};
use crate::expected_log::ExpectedLog;
use crate::node::CLUSTER;
use crate::run::Lean;

/// Largest number of voters that the operator requests.
const VOTERS_MAX: usize = 7;

/// Microseconds after which a request can have no further effect: callers wait for three seconds at
/// most, and a message is late by less than one.
const ORDER_TIMEOUT: u64 = 3_700_000;

/// The operator of one run, and what was ordered.
#[derive(Debug)]
pub struct Operator {
    /// False if the run has no operator.
    pub active: bool,
    /// The source of the operator's random decisions.
    pub rng: Rng,
    /// Longest time between two requests, in microseconds.
    pub pause_between: u64,
    /// Requests without a reply, each with the node that received it.
    pub waiting: BTreeMap<Ticket, usize>,
    /// The incarnation that the next wiped host gets.
    pub next_id: u64,
    /// The logs that were on the disks of wiped hosts.
    pub wiped_logs: BTreeMap<NodeId, ExpectedLog>,
    /// True time of the last request.
    pub last_order: u64,
    /// True if a host is to be wiped. This waits until no request can be in progress, because a
    /// request that relies on the host could otherwise take effect after the wipe.
    pub wipe_pending: bool,
    /// Number of requests that were accepted.
    pub accepted: u64,
    /// Number of requests that were refused or whose outcome is unknown.
    pub refused: u64,
    /// Number of appends that had a configuration as its difference to the one before.
    pub differences_sent: u64,
    /// Number of hosts that were wiped.
    pub wiped: u64,
    /// Number of hosts that have found that their state is wrong.
    pub diverged: u64,
}

impl Operator {
    /// Draws whether a run has an operator, and how often it sends requests.
    pub fn draw(lean: Lean, rng: &mut Rng, hosts: u64) -> Self {
        let drawn = rng.chance(1, 2);
        Self {
            active: match lean {
                Lean::Lives | Lean::Members => true,
                Lean::Forming | Lean::Nothing | Lean::Steps => drawn,
                Lean::Damage
                | Lean::Elections
                | Lean::Failover
                | Lean::Leases
                | Lean::Restarts
                | Lean::Rollbacks
                | Lean::Services
                | Lean::Sizes
                | Lean::Slow
                | Lean::Snapshots
                | Lean::Supervisors => false,
            },
            pause_between: rng.between(200_000, 1_500_000),
            rng: rng.fork(),
            waiting: BTreeMap::new(),
            next_id: hosts + 1,
            wiped_logs: BTreeMap::new(),
            last_order: 0,
            wipe_pending: false,
            accepted: 0,
            refused: 0,
            differences_sent: 0,
            wiped: 0,
            diverged: 0,
        }
    }
}

impl Cluster {
    /// Sends the operator's next request.
    pub fn operator_step(&mut self) {
        if !self.operator.active {
            return;
        }
        let after = 10_000 + self.rng.below(self.operator.pause_between);
        self.plan(after, SimEvent::Operator);
        let Some((node, base, membership)) = self.seen_members() else { return };
        if self.faults.is_stopped {
            // From now on, only replace members whose disks were wiped.
            if self.has_wiped_member(&membership) {
                let (voters, learners) = self.hosts_of(&membership);
                self.order_members(node, base, voters, learners);
            }
            return;
        }
        if self.has_wrong_host() {
            return;
        }
        if self.operator.wipe_pending {
            if self.now > self.operator.last_order + ORDER_TIMEOUT {
                self.operator.wipe_pending = false;
                self.harm_host();
            }
            return;
        }
        match self.rng.below(8) {
            0 => {
                let members: Vec<NodeId> = membership.members().keys().copied().collect();
                let to = members[self.rng.below(members.len() as u64) as usize];
                let to = Some(to).filter(|_| self.rng.chance(1, 2));
                self.order(node, MembersAction::Transfer { to });
            }
            1 => self.order(node, MembersAction::Cancel { base }),
            2 => self.operator.wipe_pending = true,
            3 | 4 => {
                let (voters, learners) = self.hosts_of(&membership);
                self.order_members(node, base, voters, learners);
            }
            _ => {
                let (mut voters, mut learners) = self.hosts_of(&membership);
                let changes = if self.rng.chance(2, 3) { 1 } else { self.nodes.len() };
                for _ in 0..changes {
                    let host = self.rng.below(self.nodes.len() as u64) as usize;
                    voters.remove(&host);
                    learners.remove(&host);
                    match self.rng.below(5) {
                        0 => {}
                        1 => drop(learners.insert(host)),
                        _ => drop(voters.insert(host)),
                    }
                }
                if (1..=VOTERS_MAX).contains(&voters.len()) {
                    self.order_members(node, base, voters, learners);
                }
            }
        }
    }

    /// Returns a running node and the members that it knows. After the faults, the node must be a
    /// voter, because only voters may change the members.
    fn seen_members(&mut self) -> Option<(usize, Index, Membership)> {
        let node = self.any_running()?;
        let newest = self.oracle.configs.newest();
        if self.faults.is_stopped && !newest.is_voter(self.nodes[node].id) {
            return None;
        }
        let replica = &self.nodes[node].process.as_ref()?.replica;
        Some((node, replica.members_index(), replica.raft().membership().clone()))
    }

    /// Returns the hosts of the voters and those of the learners. They are found by name, because a
    /// host may have a new incarnation by now.
    fn hosts_of(&self, membership: &Membership) -> (BTreeSet<usize>, BTreeSet<usize>) {
        let (mut voters, mut learners) = (BTreeSet::new(), BTreeSet::new());
        for (id, member) in membership.members() {
            let host = self.nodes.iter().position(|host| host.name == member.name);
            let host = host.expect("hosts keep their names");
            if membership.voters().contains(id) {
                voters.insert(host);
            } else if !membership.outgoing().contains(id) {
                learners.insert(host);
            }
        }
        learners.retain(|host| !voters.contains(host));
        (voters, learners)
    }

    fn has_wiped_member(&self, membership: &Membership) -> bool {
        let lives = |id: &NodeId| self.nodes.iter().any(|host| host.id == *id);
        !membership.members().keys().all(lives)
    }

    fn order_members(
        &mut self,
        node: usize,
        base: Index,
        voters: BTreeSet<usize>,
        learners: BTreeSet<usize>,
    ) {
        let member = |&host: &usize| {
            let host = &self.nodes[host];
            let address = format!("{}:1", host.name);
            (host.id, Member { name: host.name.clone(), address })
        };
        let wanted = WantedMembers {
            base,
            force: false,
            supersede: self.rng.chance(1, 3) || self.faults.is_stopped,
            voters: voters.iter().map(member).collect(),
            learners: learners.iter().map(member).collect(),
        };
        self.order(node, MembersAction::Change(wanted));
    }

    pub(crate) fn order(&mut self, node: usize, order: MembersAction) {
        self.workload.last_number += 1;
        let ticket = Ticket(self.workload.last_number);
        self.operator.waiting.insert(ticket, node);
        self.operator.last_order = self.now;
        self.log(|| format!("operator asks n{} {ticket:?}: {order:?}", self.nodes[node].id));
        let deadline = self.deadline(node);
        self.handle(node, Event::Members { ticket, order, deadline });
    }

    /// Counts the reply to a request.
    pub fn order_replied(&mut self, ticket: Ticket, reply: Option<&MembersReply>) {
        crate::ensure!(
            self.operator.waiting.remove(&ticket).is_some(),
            "every_request_answered",
            "{ticket:?} is answered twice, or was never requested: {reply:?}"
        );
        match reply {
            Some(MembersReply::Report(_)) => self.operator.accepted += 1,
            Some(MembersReply::Refused(_)) | None => self.operator.refused += 1,
        }
    }

    /// Wipes the disks of a host or makes its state wrong, if the members have settled.
    fn harm_host(&mut self) {
        if !self.has_settled_members() {
            return;
        }
        let host = self.rng.below(self.nodes.len() as u64) as usize;
        if self.rng.chance(1, 3) {
            self.diverge(host);
        } else if !self.nodes[host].blank() {
            self.wipe(host);
        }
    }

    /// Returns true if there are at least three voters, all members are present, and no change of
    /// the members is in progress or may still begin.
    pub(crate) fn has_settled_members(&self) -> bool {
        let may_begin =
            self.operator.last_order > 0 && self.now <= self.operator.last_order + ORDER_TIMEOUT;
        let memberships: Vec<&Membership> = self
            .nodes
            .iter()
            .filter_map(|host| host.process.as_ref())
            .map(|process| process.replica.raft().membership())
            .chain([self.oracle.configs.newest()])
            .collect();
        let whole = memberships.iter().all(|membership| {
            !membership.is_joint()
                && membership.goal().is_none()
                && membership.voters().len() >= 3
                && !self.has_wiped_member(membership)
        });
        let all_run = self.nodes.iter().all(|host| host.process.is_some() || host.blank());
        !may_begin && whole && all_run
    }

    /// Replaces a host that has diverged: empties its disks, and requests a new member of the same
    /// name until the leader has accepted that.
    pub fn replace(&mut self, host: usize) {
        if self.nodes[host].state.has_stopped {
            self.wipe(host);
        }
        let newest = self.oracle.configs.newest();
        if !self.has_wiped_member(newest) {
            return;
        }
        if let Some((node, base, membership)) = self.seen_members() {
            let (voters, learners) = self.hosts_of(&membership);
            self.order_members(node, base, voters, learners);
        }
        let after = 100_000 + self.rng.below(500_000);
        self.plan(after, SimEvent::Replace(host));
    }

    /// Wipes the disks of a host. The host comes back with the same name and a new incarnation.
    fn wipe(&mut self, host: usize) {
        self.operator.wiped += 1;
        self.log(|| format!("n{} is wiped", self.nodes[host].id));
        self.crash(host);
        self.end_sessions(host, true);
        self.forget_inflight(host);
        let id = NodeId(self.operator.next_id);
        self.operator.next_id += 1;
        let wiped = &mut self.nodes[host];
        self.operator.wiped_logs.insert(wiped.id, std::mem::take(&mut wiped.durable));
        wiped.id = id;
        wiped.genesis = None;
        (wiped.saved, wiped.shown) = (Index(0), Index(0));
        wiped.state = Default::default();
        wiped.boot += 1;
        wiped.rot = None;
        (wiped.raft_disk, wiped.state_disk) = (Disk::new(), Disk::new());
        wiped.raft_disk.set_full(wiped.full);
        wiped.state_disk.set_full(wiped.full);
        self.plan(50_000, SimEvent::Join(host));
    }

    /// Sends the hello of a blank host to a running node. The host starts if the response names its
    /// cluster, and tries another node later if not.
    pub fn join(&mut self, host: usize) {
        if !self.nodes[host].blank() {
            return;
        }
        let other = self.any_running();
        let answer = other.filter(|&other| {
            !self.network.is_cut(host, other) && !self.network.is_cut(other, host)
        });
        let answer = answer.map(|other| self.send_blank_hello(host, other));
        if let Some(HelloAnswer::Genesis(genesis)) = answer {
            self.log(|| format!("n{} joins at {}", self.nodes[host].id, genesis.index));
            self.oracle.configs.joined_with.push(genesis.membership.clone());
            self.nodes[host].genesis = Some(genesis);
            self.start(host);
        } else {
            let after = 20_000 + self.rng.below(200_000);
            self.plan(after, SimEvent::Join(host));
        }
    }

    fn send_blank_hello(&self, host: usize, other: usize) -> HelloAnswer {
        let host = &self.nodes[host];
        let state = Affiliation::Blank { members_digest: 0 };
        let hello = Hello {
            class: LinkClass::Consensus,
            cluster_name: CLUSTER.to_owned(),
            name: host.name.clone(),
            to_name: self.nodes[other].name.clone(),
            to_node: None,
            profile: Profile::new(host.id, Default::default(), self.readable_format(), state),
            overlap: None,
        };
        let hello = decode_hello(&encode_hello(&hello)).expect("a hello can be decoded");
        let answer = self.known_peers(other).answer_hello(&hello);
        decode_hello_answer(&encode_hello_answer(&answer)).expect("it can be decoded")
    }
}
