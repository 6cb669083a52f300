//! Hosts with volumes, names that resolve late, and a network for hellos.
//!
//! Raft is reduced to what the code under test sees of it: a cluster has a leader while a quorum of
//! its voters runs on one side of the network, and that leader replaces an empty voter.

use std::collections::{BTreeMap, BTreeSet};

use quorumd_base::{Boot, ClusterId, Epoch, Index, Instant, NodeId, Rng, Span, Term, WallMillis};
use quorumd_engine::bootstrap::{Beginning, Bootstrap, Seed, Seeds, StartMode};
use quorumd_engine::raft::{Member, Membership};
use quorumd_engine::replica::{KnownPeers, Now};
use quorumd_engine::split_brain::HostTime;
use quorumd_engine::split_brain::encounters::Encounters;
use quorumd_engine::split_brain::outages::Outages;
use quorumd_engine::split_brain::replaced::{DatedReport, Inquiry};
use quorumd_engine::state::EpochStart;
use quorumd_engine::wire::{Affiliation, FORMAT, Genesis, Profile, RecoveryReport};

use super::hellos::Dial;
use crate::run::Report;
use crate::trace::Trace;

/// Times are milliseconds since the run began.
pub const TICK: u64 = 100;
pub const SECOND: u64 = 1_000;
const WALL_AT_START: u64 = 1_800_000_000_000;

#[derive(Clone)]
pub struct Volume {
    pub node: NodeId,
    pub boot: Boot,
    pub created: u64,
    /// Has the members as this node knows them.
    pub genesis: Option<Genesis>,
    pub outages: Outages,
    /// The latest start of each member that this one has had a link with.
    pub boots: BTreeMap<NodeId, Boot>,
    pub recovery: Option<Recovery>,
    pub is_replaced: bool,
}

#[derive(Clone, Copy)]
pub struct Recovery {
    pub from: ClusterId,
    boot: Boot,
    last_term: Term,
    pub at: HostTime,
    pub started: Option<HostTime>,
}

pub struct Daemon {
    pub started: u64,
    pub known: KnownPeers,
    pub bootstrap: Bootstrap,
    /// An operator's request, and when it began.
    pub request: Option<(Beginning, u64)>,
    pub encounters: Encounters,
    pub inquiry: Inquiry,
    /// The listed names under which another cluster has responded.
    pub taken: BTreeSet<String>,
    /// Since when the members of some cluster reach this blank node without a gap.
    pub reached_since: Option<u64>,
    /// The host and the start of the last restore whose hello has arrived.
    pub heard_restore: Option<(usize, u64)>,
    /// Until then, the process is stopped.
    pub paused_until: u64,
    /// Set while it has stored its cluster, but still responds as a blank node: when that ends.
    pub loaded_at: Option<u64>,
}

pub struct Host {
    pub name: String,
    pub mode: StartMode,
    pub volume: Volume,
    pub daemon: Option<Daemon>,
    /// Hosts reach each other if they have the same side.
    pub side: u8,
    /// Where its resolver leads each name.
    pub names: BTreeMap<String, usize>,
    /// True if the volume is a copy. Peers keep their links with the original.
    pub is_copy: bool,
    /// The number of its reboots.
    pub kernel: u64,
}

/// What the members of one cluster have in their log.
pub struct Cluster {
    pub creator: NodeId,
    pub created: u64,
    pub genesis: Genesis,
    pub epoch: Epoch,
    pub term: Term,
    /// The side on which it has a leader.
    pub led_on: Option<u8>,
    /// The ticks in which it had one.
    pub led_at: Vec<u64>,
    pub is_blocked: bool,
}

pub struct World {
    pub now: u64,
    pub rng: Rng,
    pub seeds: Seeds,
    pub hosts: Vec<Host>,
    pub clusters: BTreeMap<ClusterId, Cluster>,
    pub dials: Vec<Dial>,
    /// Of a hundred hellos that blank nodes send, so many time out.
    pub loss: u64,
    pub report: Report,
    pub trace: Trace,
}

impl World {
    /// Returns three or five stopped voters with new volumes.
    pub fn new(seed: u64, trace: Trace) -> Self {
        let mut rng = Rng::new(seed);
        let count = if rng.chance(1, 3) { 5 } else { 3 };
        let listed = |name: String| (name.clone(), Seed { address: name, voter: true });
        let seeds = (0..count).map(|number| listed(format!("q{number}"))).collect();
        let (hosts, clusters, dials, report) = Default::default();
        let mut world = Self { now: 0, rng, seeds, hosts, clusters, dials, loss: 0, report, trace };
        world.add_voters();
        world
    }

    /// Adds a host for each listed name. These hosts resolve the names to each other.
    pub fn add_voters(&mut self) -> std::ops::Range<usize> {
        let added = self.hosts.len()..self.hosts.len() + self.seeds.len();
        let names = BTreeMap::from_iter(self.seeds.keys().cloned().zip(added.clone()));
        for name in names.keys() {
            let (name, names, volume) = (name.clone(), names.clone(), self.new_volume());
            let (mode, daemon, side, is_copy, kernel) = (StartMode::Auto, None, 0, false, 0);
            self.hosts.push(Host { name, mode, volume, daemon, side, names, is_copy, kernel });
        }
        added
    }

    /// Adds a host with a snapshot of another's volume.
    pub fn add_copy(&mut self, of: usize) -> usize {
        let Host { name, mode, volume, names, .. } = &self.hosts[of];
        let (name, mode, volume, names) =
            (name.clone(), mode.clone(), volume.clone(), names.clone());
        let (daemon, side, is_copy, kernel) = (None, 0, true, 1_000);
        self.hosts.push(Host { name, mode, volume, daemon, side, names, is_copy, kernel });
        self.hosts.len() - 1
    }

    pub fn new_volume(&mut self) -> Volume {
        Volume {
            node: NodeId(self.rng.next_u64() | 1),
            boot: Boot(0),
            created: self.now,
            genesis: None,
            outages: Outages::new(Boot(0)),
            boots: BTreeMap::new(),
            recovery: None,
            is_replaced: false,
        }
    }

    pub fn clocks(&self) -> Now {
        let instant = Instant::from_micros(self.now * 1_000);
        Now { instant, wall: WallMillis(WALL_AT_START + self.now) }
    }

    pub fn time_of(&self, host: usize) -> HostTime {
        let kernel = self.hosts[host].kernel;
        HostTime { kernel, uptime_ms: self.now, wall_ms: WALL_AT_START + self.now }
    }

    pub fn log(&self, host: usize, event: impl std::fmt::Display) {
        self.trace.line(self.now * 1_000, || format!("host {host} {event}"));
    }

    /// Starts the daemon of a host, unless it runs.
    pub fn start(&mut self, host: usize) {
        if self.hosts[host].daemon.is_some() {
            return;
        }
        self.log(host, "starts");
        let (time, now, rng) = (self.time_of(host), self.clocks(), self.rng.fork());
        let Host { name, mode, volume, daemon, .. } = &mut self.hosts[host];
        volume.boot = volume.boot.next();
        volume.outages = volume.outages.clone().resume(volume.boot, time);

        let known = known_peers(volume, mode, &self.seeds);
        let (name, seeds) = (name.clone(), self.seeds.clone());
        let mut encounters = Encounters::default();
        if let Some(recovery) = &mut volume.recovery {
            let report = recovery.report(volume.node, time);
            encounters.reports.recoveries.insert(recovery.from, report);
        }
        *daemon = Some(Daemon {
            started: self.now,
            bootstrap: Bootstrap::new(name, seeds, mode.clone(), known.profile(), rng, now.instant),
            known,
            request: None,
            encounters,
            inquiry: Inquiry::default(),
            taken: BTreeSet::new(),
            reached_since: None,
            heard_restore: None,
            paused_until: 0,
            loaded_at: None,
        });
    }

    pub fn stop(&mut self, host: usize) {
        self.log(host, "stops");
        self.hosts[host].daemon = None;
        self.dials.retain(|dial| dial.from != host);
    }

    /// Does what `quorumd recover` does on a stopped host.
    pub fn recover(&mut self, host: usize) {
        self.log(host, "is recovered");
        let (at, wall) = (self.time_of(host), self.clocks().wall);
        let Host { name, volume, is_copy, .. } = &mut self.hosts[host];
        let former = volume.genesis.clone().expect("only a member is recovered");
        let (from, last_term) = (former.cluster, self.clusters[&former.cluster].term);
        volume.boot = volume.boot.next();
        volume.recovery = Some(Recovery { from, boot: volume.boot, last_term, at, started: None });
        *is_copy = false;

        let membership = voters([(volume.node, name.clone())]);
        let genesis = Genesis { cluster: ClusterId(self.rng.next_u64() | 1), membership, ..former };
        volume.genesis = Some(genesis.clone());
        let epoch = EpochStart::draw(wall, self.rng.next_u64()).epoch;
        self.add_cluster(host, genesis, epoch);
    }

    pub fn add_cluster(&mut self, creator: usize, genesis: Genesis, epoch: Epoch) {
        let cluster = Cluster {
            creator: self.hosts[creator].volume.node,
            created: self.now,
            genesis,
            epoch,
            term: Term(0),
            led_on: None,
            led_at: Vec::new(),
            is_blocked: false,
        };
        self.clusters.insert(cluster.genesis.cluster, cluster);
    }

    /// Stores the identity and the members of a cluster on a running host.
    pub fn store(&mut self, host: usize, genesis: Genesis) {
        let Host { mode, volume, daemon, .. } = &mut self.hosts[host];
        volume.genesis = Some(genesis);
        daemon.as_mut().expect("it runs").known = known_peers(volume, mode, &self.seeds);
    }

    pub fn cluster_of(&self, host: usize) -> Option<ClusterId> {
        Some(self.hosts[host].volume.genesis.as_ref()?.cluster)
    }

    /// Returns the hosts on one side that take part in a cluster.
    pub fn active(&self, cluster: ClusterId, side: u8) -> Vec<usize> {
        let members = &self.clusters[&cluster].genesis.membership;
        let is_active = |index: &usize| {
            let Host { volume, daemon, is_copy, side: own_side, .. } = &self.hosts[*index];
            let has_loaded = daemon.as_ref().is_some_and(|it| it.loaded_at.is_none());
            let takes_part = has_loaded && !is_copy && !volume.is_replaced;
            let is_member =
                self.cluster_of(*index) == Some(cluster) && members.contains(volume.node);
            takes_part && is_member && *own_side == side
        };
        (0..self.hosts.len()).filter(is_active).collect()
    }

    /// Returns the hosts that have the same leader as this one, which is the first. Returns none if
    /// it has no leader.
    pub fn led_with(&self, host: usize) -> Vec<usize> {
        let Some(cluster) = self.cluster_of(host) else { return Vec::new() };
        let led = self.clusters[&cluster].led_on.map(|side| self.active(cluster, side));
        led.filter(|led| led.contains(&host)).unwrap_or_default()
    }

    pub fn serves(&self, cluster: ClusterId) -> bool {
        let Cluster { led_on, is_blocked, genesis, .. } = &self.clusters[&cluster];
        led_on.is_some() && !is_blocked && !genesis.awaits_restore
    }

    /// Elects the leaders, and lets each one replicate its members.
    pub fn run_raft(&mut self) {
        for id in Vec::from_iter(self.clusters.keys().copied()) {
            let voters = self.clusters[&id].genesis.membership.voters().len();
            let led_on = [0, 1].into_iter().find(|side| 2 * self.active(id, *side).len() > voters);
            let cluster = self.clusters.get_mut(&id).expect("it was just listed");
            if std::mem::replace(&mut cluster.led_on, led_on) != led_on {
                cluster.term = cluster.term.next();
            }
            let Some(side) = led_on else { continue };
            cluster.led_at.push(self.now);

            let led = self.active(id, side);
            if self.rng.chance(1, 20) {
                self.replace_empty_voter(id, &led);
            }
            for host in led {
                let genesis = &self.clusters[&id].genesis;
                if self.hosts[host].volume.genesis.as_ref() != Some(genesis) {
                    self.store(host, genesis.clone());
                }
            }
        }
    }

    fn replace_empty_voter(&mut self, id: ClusterId, led: &[usize]) {
        let leader = &self.hosts[led[0]];
        let genesis = &mut self.clusters.get_mut(&id).expect("it has a leader").genesis;
        let successor = |(node, member): (&NodeId, &Member)| {
            let found = &self.hosts[leader.names[&member.name]];
            let is_silent = led.iter().all(|host| self.hosts[*host].volume.node != *node);
            let is_empty = found.daemon.is_some() && found.volume.genesis.is_none();
            let replaces = is_silent && is_empty && found.side == leader.side;
            (if replaces { found.volume.node } else { *node }, member.name.clone())
        };
        let membership = voters(genesis.membership.members().iter().map(successor));
        if membership != genesis.membership {
            (genesis.membership, genesis.index) = (membership, genesis.index.next());
            self.report.count("empty voters replaced", 1);
        }
    }
}

impl Recovery {
    /// Returns the report of a daemon that starts now.
    fn report(&mut self, member: NodeId, now: HostTime) -> DatedReport {
        let started = *self.started.get_or_insert(now);
        let report = RecoveryReport {
            member,
            boot: self.boot,
            last_term: self.last_term,
            at: self.at.wall(),
            age: started.since(self.at),
            is_first_hand: true,
            started_at: started.wall(),
            start_age: Span::ZERO,
        };
        DatedReport { report, at: started }
    }
}

fn voters(named: impl IntoIterator<Item = (NodeId, String)>) -> Membership {
    let member = |(node, name): (NodeId, String)| (node, Member { address: name.clone(), name });
    let members = BTreeMap::from_iter(named.into_iter().map(member));
    let voters = members.keys().copied().collect();
    Membership::new(voters, BTreeSet::new(), BTreeSet::new(), members).expect("all of them vote")
}

fn known_peers(volume: &Volume, mode: &StartMode, seeds: &Seeds) -> KnownPeers {
    let own = |state| Profile::new(volume.node, volume.boot, FORMAT, state);
    let Some(genesis) = &volume.genesis else {
        return KnownPeers::blank(mode.blank_profile(seeds, own));
    };
    let state = Affiliation::Member {
        cluster: genesis.cluster,
        term: Term(1),
        last_term: Term(1),
        last_index: Index(1),
        membership: genesis.index,
    };
    let members = (genesis.index, genesis.membership.clone());
    KnownPeers::member(own(state), genesis.clone(), members, Vec::new())
}
