//! Starts a node, in this order: directory, files, links, identity, replica, threads.

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;

use quorumd_base::{Index, NodeId, Rng, log};
use quorumd_engine::bootstrap::{Beginning, Bootstrap};
use quorumd_engine::replica::{Event, KnownPeers, Recovery, Replica};
use quorumd_engine::state::{Row, StateMachine};
use quorumd_engine::storage::{
    Identity, RaftStore, RecoveredLog, StateStore, check, finish_install,
};
use quorumd_engine::wire::{Affiliation, Genesis, Profile};
use quorumd_support::os::{create_directories, random_u64};
use tokio::sync::Notify;
use tokio::sync::mpsc::UnboundedReceiver;

use super::handle::NodeInner;
use super::handle::former_members::SeenMembers;
use super::handle::introduce::Introducer;
use super::identity::bootstrap::BlankNode;
use super::identity::peer_auth::{NodePeerAuth, PeerReport};
use super::identity::request::BootstrapOutcome;
use super::ip_file::IpFiles;
use super::process::error::StartError;
use super::process::options::Options;
use super::threads::consensus_thread::ConsensusThread;
use super::threads::diverged_file::refuse_diverged;
use super::threads::{Stores, addresses, spawn};
use super::{
    Clock, Node, StartMode, StartPhase, Starting, last_contact, recovery_files, resume_outages,
    rival_revision,
};
use crate::peer::{self, JoinSender, Links};
use crate::pki::LiveTls;

/// Capacity of the channel between `peer/` and the replica thread. While it is full, nothing is
/// read from the peers.
const INBOUND_MAX: usize = 1_024;

impl Node {
    /// Starts a node on the current tokio runtime, listening for its peers on `listener`.
    ///
    /// With a blank data directory, this waits until all listed members were up together. If their
    /// cluster already runs, it waits until this node is added. `starting` shows what the node
    /// waits for.
    pub async fn start(
        mut options: Options,
        listener: TcpListener,
        tls: LiveTls,
        joins: JoinSender,
        starting: &Starting,
    ) -> Result<Node, StartError> {
        make_directory(&options.data_dir)?;
        refuse_diverged(&options.data_dir)?;
        options.replica.last_contact = last_contact::read(&options.data_dir);

        let (mut raft_store, mut log) = open_log(&options)?;
        starting.is(log.identity.node);

        // The peer port opens before the bootstrap, which needs the hellos of other nodes.
        let known_peers = first_known_peers(&options, &starting.mode, &log);
        let bootstrap = bootstrap(&options, &starting.mode, &known_peers);
        let (peer_auth, reports) = NodePeerAuth::new(known_peers, voters(&log), bootstrap);
        recall_encounters(&peer_auth, &options.data_dir, &log)?;
        options.replica.is_replaced = peer_auth.encounters().replaced_by.is_some();
        let (sender, inbound) = tokio::sync::mpsc::channel(INBOUND_MAX);
        let consensus = ConsensusThread::start().map_err(peer_port)?;
        let link_options = link_options(&options);
        let hints = Arc::clone(&link_options.hints);
        let start_links =
            || Links::start(listener, link_options, tls.clone(), peer_auth.clone(), sender, joins);
        let links = consensus.enter(start_links).map_err(peer_port)?;

        if log.genesis.is_none() {
            let (cluster_name, name) = (&options.cluster_name, &options.name);
            let (tls, links, peer_auth) = (&tls, &links, &peer_auth);
            let node = BlankNode { cluster_name, name, tls, links, peer_auth, starting };
            let genesis = find_cluster(&node).await?;
            raft_store.set_genesis(&genesis)?;
            log::info!(cluster = %genesis.cluster, "this node now belongs to a cluster");
            log.genesis = Some(genesis);
        }
        if let Some(genesis) = &log.genesis {
            starting.requests.end_with(BootstrapOutcome::Exists(Beginning::of(genesis)));
        }

        starting.waits(StartPhase::Loading);
        let (state_store, machine) = open_state(&options.data_dir, &mut raft_store, &mut log)?;
        let identity = log.identity.clone();
        let saved_bytes = machine.as_ref().map_or(0, StateMachine::history_bytes);
        let seen_members = SeenMembers::in_log(&log);
        let (recovery, seed) = (Recovery { log, machine }, Rng::new(random_u64()));
        let replica = Replica::recover(recovery, options.replica.clone(), seed, Clock.instant())?;
        peer_auth.set_known_peers(replica.shared_known_peers());
        let members = replica.raft().membership();
        let ip_files = IpFiles::load(&options.data_dir, &options.name, members, &hints);

        // A start that has failed before this point has replaced no cluster.
        let recoveries = recovery_files::record_start(&options.data_dir, Clock.host_time());
        peer_auth.encounters().reports.recoveries = recoveries;

        let stores = Stores { raft: raft_store, state: state_store, saved_bytes, identity };
        let introducer = Introducer {
            tls,
            cluster_name: options.cluster_name.clone(),
            name: options.name.clone(),
            peer_auth,
            hints,
            address_announced: Notify::new(),
            member_timeout: options.replica.raft.member_timeout(),
        };
        let follows_clock = options.replica.follows_clock;
        let node = spawn(options, replica, stores, links, introducer, consensus, inbound);
        node.shared.introducer.peer_auth.view.get_or_init(|| Arc::clone(&node.shared.view));
        tokio::spawn(node.clone().record_former_members(seen_members));
        tokio::spawn(node.clone().save_ips(ip_files));
        if follows_clock {
            tokio::spawn(node.clone().record_contact());
        }
        spawn_tasks(&node, &starting.mode, reports);
        Ok(node)
    }
}

fn bootstrap(options: &Options, mode: &StartMode, known_peers: &KnownPeers) -> Bootstrap {
    let (name, seeds, rng) = (options.name.clone(), options.seeds.clone(), Rng::new(random_u64()));
    Bootstrap::new(name, seeds, mode.clone(), known_peers.profile(), rng, Clock.instant())
}

/// Returns the identity of the cluster that a blank node joins or creates.
async fn find_cluster(node: &BlankNode<'_>) -> Result<Genesis, StartError> {
    let found = node.find_cluster().await;
    if found.is_err() {
        // Closes the peer port, so that another start can use it.
        node.links.shutdown().await;
    }
    found
}

fn open_log(options: &Options) -> Result<(RaftStore, RecoveredLog), StartError> {
    let fresh = || Identity {
        node: NodeId(random_u64() | 1),
        name: options.name.clone(),
        cluster_name: options.cluster_name.clone(),
    };
    let (store, log) = RaftStore::open_path(&options.data_dir.join("raft.log"), fresh)?;
    resume_outages(&options.data_dir, log.boot);
    check_identity(options, &log)?;
    Ok((store, log))
}

/// Reads what earlier processes have recorded about other clusters.
fn recall_encounters(
    peer_auth: &NodePeerAuth,
    data_dir: &Path,
    log: &RecoveredLog,
) -> Result<(), StartError> {
    let cluster = log.genesis.as_ref().map(|genesis| genesis.cluster);
    let mut encounters = peer_auth.encounters();
    encounters.rival_revision = rival_revision::read(data_dir);
    encounters.replaced_by = recovery_files::read_replaced(data_dir, cluster)?;
    Ok(())
}

fn link_options(options: &Options) -> peer::Options {
    let links = peer::Options::new(&options.cluster_name, &options.name, random_u64());
    links.hints.set_configured(addresses::configured(&options.seeds));
    links
}

/// Starts the tasks that act on what peers say, and that watch over the cluster's identity.
fn spawn_tasks(node: &Node, mode: &StartMode, mut reports: UnboundedReceiver<PeerReport>) {
    let shared = Arc::clone(&node.shared);
    tokio::spawn(async move {
        while let Some(report) = reports.recv().await {
            forward_report(&shared, report);
        }
    });
    tokio::spawn(node.clone().end_if_copy());
    tokio::spawn(node.clone().search_for_originals());
    tokio::spawn(node.clone().record_addresses());
    tokio::spawn(node.clone().record_rival_revision());
    tokio::spawn(node.clone().observe_misled_voter());
    tokio::spawn(node.clone().stop_if_replaced(node.record_outages()));
    if mode.has_voter_list() {
        tokio::spawn(node.clone().dial_listed_addresses());
    }
}

fn peer_port(source: std::io::Error) -> StartError {
    StartError::Io { what: "the peer port cannot be used".to_owned(), source }
}

/// Forwards what other nodes report about this node.
fn forward_report(shared: &NodeInner, reports: PeerReport) {
    match reports {
        PeerReport::Ended(reason) => drop(shared.ended.send_replace(Some(Arc::new(reason)))),
        PeerReport::Removed(removed) => {
            // A stopped node does not need the report.
            shared.mailbox.send_always(Event::RemovalReported { removed });
        }
    }
}

fn make_directory(path: &Path) -> Result<(), StartError> {
    create_directories(path, 0o700).map_err(|source| StartError::Io {
        what: format!("the data directory {} cannot be created", path.display()),
        source,
    })
}

/// Checks that the data directory belongs to this node and cluster.
fn check_identity(options: &Options, log: &RecoveredLog) -> Result<(), StartError> {
    let identity = &log.identity;
    if identity.name == options.name && identity.cluster_name == options.cluster_name {
        return Ok(());
    }
    Err(StartError::Directory {
        path: options.data_dir.display().to_string(),
        node: identity.name.clone(),
        cluster: identity.cluster_name.clone(),
    })
}

/// Returns the names of the voters in the newest configuration of the log.
fn voters(log: &RecoveredLog) -> BTreeSet<String> {
    log.membership().map(|membership| membership.voter_names()).unwrap_or_default()
}

fn first_known_peers(options: &Options, mode: &StartMode, log: &RecoveredLog) -> KnownPeers {
    let profile = |state| Profile::new(log.identity.node, log.boot, options.replica.format, state);

    match &log.genesis {
        None => KnownPeers::blank(mode.blank_profile(&options.seeds, profile)),
        Some(genesis) => {
            let last = log.entries.last();
            let (last_term, last_index) =
                last.map_or((log.cut.term, log.cut.index), |entry| (entry.term, entry.index));
            let state = Affiliation::Member {
                cluster: genesis.cluster,
                term: log.hard_state.term,
                last_term,
                last_index,
                // The replica soon sets the correct index.
                membership: Index(0),
            };
            let membership =
                log.cut.membership.clone().unwrap_or_else(|| genesis.membership.clone());
            KnownPeers::member(
                profile(state),
                genesis.clone(),
                (Index(0), membership),
                log.marks.clone(),
            )
        }
    }
}

fn open_state(
    data_dir: &Path,
    raft_store: &mut RaftStore,
    log: &mut RecoveredLog,
) -> Result<(StateStore, Option<StateMachine>), StartError> {
    let path = data_dir.join("state.redb");
    let (store, rows) = StateStore::open_path(&path, &log.identity)?;
    finish_install(raft_store, log, &store)?;
    let meta = rows.iter().find_map(|(_, row)| match row {
        Row::Meta(meta) => Some(meta),
        _ => None,
    });
    check(log, meta)?;
    let machine = if rows.is_empty() { None } else { Some(StateMachine::restore(rows)?) };
    Ok((store, machine))
}
