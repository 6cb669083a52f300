//! `quorumd run`: starts one node and stops it again.
//!
//! It checks everything that it can before it changes anything.

use std::convert::Infallible;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::SocketAddr;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use anyhow::{Context, anyhow};
use quorumd_base::log;
use quorumd_engine::raft::Role;
use quorumd_engine::replica::Gate;
use quorumd_engine::wire::FORMAT_MIN;
use quorumd_support::systemd::{NotifyState, notify, try_notify};
use rustix::fs::Mode;
use rustix::process::umask;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use super::files::run_options::RunOptions;
use super::files::{access, check, dev_files, volume};
use super::learner::{self, Learner, keep_joined};
use super::process::descriptors::{Descriptors, raise_descriptor_limit};
use super::process::exit::{ExitCode, Failure, report_result};
use super::process::signals::StopSignals;
use super::process::watchdog::Watchdog;
use super::process::{parent, sockets};
use super::reload::Reloader;
use super::services;
use crate::api::{self, ReloadRequest, Services};
use crate::config::Config;
use crate::enroll::{self, EnrollOptions};
use crate::host::{AccessRules, check_open_files};
use crate::node::{
    self, BootstrapOutcome, BootstrapRefusal, Node, NodeStatus, Starting, Topic, sleep_at_most,
};
use crate::pki::LiveTls;
use crate::sidecar::inherited::this_sidecar;
use crate::{peer, telemetry};

/// Maximum number of runtime threads. They only carry the bytes of callers and peers, because the
/// node has threads of its own. Few are enough, and leave the cores of a large host to its
/// applications.
const RUNTIME_THREADS_MAX: usize = 4;
/// Time that the node's threads have to end after `shutdown_grace`.
const STOP_MARGIN: Duration = Duration::from_secs(1);

/// Runs one node until SIGINT or SIGTERM arrives or the node fails.
pub fn run(options: &RunOptions) -> ExitCode {
    let result = start(options);
    telemetry::flush_log();
    report_result(result)
}

fn start(options: &RunOptions) -> Result<(), Failure> {
    if let Some(parent) = options.exit_with_parent {
        parent::exit_with_parent(parent)?;
    }

    let usage = |error| Failure::new(ExitCode::Usage, error);
    let source = options.source().map_err(usage)?;
    let (mut config, warnings) = source.read().map_err(usage)?;
    let log = telemetry::init_logging(config.log).map_err(|error| usage(anyhow!("{error}")))?;
    for warning in warnings {
        log::warn!("{warning}");
    }

    let descriptors = Descriptors::take().map_err(usage)?;
    // Files that this process creates are private to its user, unless the code sets another mode.
    umask(Mode::RWXG | Mode::RWXO);
    raise_descriptor_limit();
    if let Err(shortage) = check_open_files(config.limits.connections) {
        log::warn!("{shortage}");
    }

    // A node that sets itself up has its certificate only later.
    let credentials = config.declared.is_none().then(|| check::credentials(&config)).transpose()?;
    let token = config.token_file().map(sockets::read_token);
    let token = token.transpose().map_err(usage)?;
    let _lock = lock_data_dir(&config.data_dir)?;
    if config.declared.is_some() {
        volume::prepare(&config, &source)?;
    }

    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads.min(RUNTIME_THREADS_MAX))
        .enable_all()
        .build()
        .context("cannot start the runtime")?;
    let result = runtime.block_on(async {
        let mut signals = StopSignals::new().context("cannot listen for signals")?;
        if let Some(learner) = Learner::of(&config).filter(Learner::must_join) {
            tokio::select! {
                joined = join_first(&learner, &config, &descriptors) => joined?,
                _ = signals.next() => return Ok(()),
            }
            (config, _) = source.read().map_err(usage)?;
        }

        let credentials = credentials.map_or_else(|| check::credentials(&config), Ok)?;
        let tls = LiveTls::new(&credentials).map_err(|error| usage(anyhow!("{error}")))?;
        let reloader = Reloader::new(source, config.clone(), token, tls.clone(), log);
        let reloader = reloader.context("cannot listen for signals")?;
        serve(&config, tls, reloader, descriptors, signals).await
    });

    // Nothing waits for the tasks that are still running.
    runtime.shutdown_background();
    result
}

/// Creates the data directory and locks it against other daemons. The files in it have locks of
/// their own, but those are acquired only when the files are opened. This lock refuses a second
/// daemon before it touches a socket or a port.
pub(super) fn lock_data_dir(data_dir: &Path) -> Result<File, Failure> {
    dev_files::make_directory(data_dir)?;
    let path = data_dir.join("lock");
    let mut file = File::options()
        .create(true)
        .truncate(false)
        .read(true)
        .write(true)
        .open(&path)
        .with_context(|| format!("cannot open {}", path.display()))?;

    match file.try_lock() {
        Ok(()) => {
            // The process id is only for the message below; the lock itself excludes other daemons.
            let _ = file.set_len(0).and_then(|()| writeln!(file, "{}", std::process::id()));
            Ok(file)
        }
        Err(fs::TryLockError::WouldBlock) => {
            let mut holder = String::new();
            let _ = file.read_to_string(&mut holder);
            Err(Failure::new(
                ExitCode::DataDirectory,
                anyhow!(
                    "the data directory {} is in use by another quorumd with process id {}: stop \
                     that process first, or set another data_dir",
                    data_dir.display(),
                    holder.trim()
                ),
            ))
        }
        Err(fs::TryLockError::Error(error)) => {
            Err(anyhow!("cannot lock {}: {error}", path.display()).into())
        }
    }
}

/// Gets a learner's first certificate. Callers, probes and systemd learn meanwhile why it waits.
async fn join_first(
    learner: &Learner<'_>,
    config: &Config,
    descriptors: &Descriptors,
) -> Result<(), Failure> {
    let given = descriptors.local.as_ref().map(UnixListener::try_clone).transpose();
    let given = given.context("cannot use the socket from systemd")?;
    let local = sockets::LocalSocket::new(&config.socket, given)?;
    let metrics = listen("metrics.listen", config.metrics)?;
    notify(&[NotifyState::Ready]);
    let _watchdog = Watchdog::start().context("cannot start the thread of the watchdog")?;

    let starting = Starting::new(&config.name, &config.cluster);
    starting.requests.end_with(BootstrapOutcome::Refused(BootstrapRefusal::NoVoter));
    tokio::select! {
        joined = learner.join(&starting) => joined,
        never = explain_start(config, &starting, &local, metrics.as_ref()) => match never {},
    }
}

/// Responds to callers and informs systemd while the node starts. Runs until it is dropped.
async fn explain_start(
    config: &Config,
    starting: &Starting,
    local: &sockets::LocalSocket,
    metrics: Option<&TcpListener>,
) -> Infallible {
    let rules = AccessRules::new(&access::options(config));
    tokio::select! {
        never = api::answer_not_ready(&local.listener, starting, rules) => never,
        never = api::fail_health_checks(metrics, starting) => never,
        never = report_start(starting) => never,
    }
}

async fn serve(
    config: &Config,
    tls: LiveTls,
    mut reloader: Reloader,
    descriptors: Descriptors,
    mut signals: StopSignals,
) -> Result<(), Failure> {
    let peers = peer::listen(config.listen)
        .and_then(TcpListener::into_std)
        .with_context(|| format!("cannot listen on {} for other members", config.listen))?;
    let http = listen("http.listen", config.http.as_ref().map(|http| http.listen))?;
    let metrics = listen("metrics.listen", config.metrics)?;
    let etcd = listen("etcd.listen", config.etcd)?;
    // Only a check: until the node has started, a refusal sends agents to another member at once.
    drop(listen_for_agents(config)?);
    let local = sockets::LocalSocket::new(&config.socket, descriptors.local)?;
    let cleanup = local.cleanup(&config.socket);

    log::info!(
        node = %config.name, cluster = %config.cluster, version = quorumd_base::VERSION,
        socket = %config.socket.path.display(), peers = %config.listen, "starting"
    );

    // Ready means that the local socket accepts requests, not that there is a quorum. Otherwise
    // systemd would restart the first node of a cluster again and again (etcd#13785).
    let status = "starting; at the first boot all members must run at the same time";
    notify(&[NotifyState::Ready]);
    notify(&[NotifyState::Status(status)]);
    let watchdog = Watchdog::start().context("cannot start the thread of the watchdog")?;

    let enroll = reloader.enroll_options().borrow().clone();
    let starting =
        Starting::new(&config.name, &config.cluster).with_mode(enroll::start_mode(&enroll));
    let (joins, mut join_requests) = peer::join_queue();
    let options = node_options(config, &enroll);
    let joining = keep_joined(config, &tls, || learner::is_unknown(&starting), Default::default());
    let node = tokio::select! {
        node = Node::start(options, peers, tls.clone(), joins, &starting) => node,
        never = join_requests.refuse() => match never {},
        never = explain_start(config, &starting, &local, metrics.as_ref()) => match never {},
        never = joining => match never {},
        never = volume::keep_certificate_valid(config, &tls) => match never {},
        signal = signals.next() => {
            log::info!(signal, "stopped before the node had started");
            cleanup.remove();
            return Ok(());
        }
    };

    let outcome = match node {
        Ok(node) => {
            watchdog.watch(&node);
            let (services, reloads) = services::start(node, &reloader, join_requests);
            let adopting = services.host.clone();
            tokio::spawn(async move { adopting.bindings().adopt(descriptors.processes).await });
            let token = config.token_file().map(|_| reloader.token());
            let tcp = http.map(|listener| (listener, token));
            let agents = listen_for_agents(config)?.map(api::AgentPort::new);
            let listeners = api::Listeners { unix: local.listener, tcp, metrics, etcd, agents };
            serve_until_stopped(services, reloads, listeners, &mut reloader, &mut signals).await
        }
        Err(error) => Err(Failure::from(error)),
    };

    cleanup.remove();
    outcome
}

/// Listens on the address of a setting, if there is one.
fn listen(setting: &str, address: Option<SocketAddr>) -> anyhow::Result<Option<TcpListener>> {
    let Some(address) = address else { return Ok(None) };
    let listener = peer::listen(address);
    listener.map(Some).with_context(|| format!("cannot listen on {address} ({setting})"))
}

/// A proxy in front of the port does not limit its segments.
fn listen_for_agents(config: &Config) -> anyhow::Result<Option<TcpListener>> {
    let Some(address) = config.agents.listen else { return Ok(None) };
    let listener = peer::listen_with_small_segments(address);
    listener.map(Some).with_context(|| format!("cannot listen on {address} (agents.listen)"))
}

fn node_options(config: &Config, enroll: &EnrollOptions) -> node::Options {
    let mut replica = config.replica_options();
    replica.follows_clock = !dev_files::has_small_numbers(config);
    // With this variable, the tests of upgrades run this program as an earlier or a later version.
    if cfg!(debug_assertions)
        && let Some(format) = std::env::var("QUORUMD_FORMAT").ok().and_then(|it| it.parse().ok())
    {
        replica.format = FORMAT_MIN.max(format);
    }
    node::Options {
        cluster_name: config.cluster.clone(),
        name: config.name.clone(),
        seeds: enroll.listed.clone(),
        data_dir: config.data_dir.clone(),
        reserve_bytes: config.disk_reserve_bytes,
        replica,
    }
}

/// Serves callers until a stop signal arrives or the node fails, then stops everything in order.
async fn serve_until_stopped(
    services: Services,
    reloads: mpsc::Receiver<ReloadRequest>,
    listeners: api::Listeners,
    reloader: &mut Reloader,
    signals: &mut StopSignals,
) -> Result<(), Failure> {
    let node = services.host.node();
    let (stop, stopping) = oneshot::channel::<()>();
    // The server also stops if this function returns early, because that drops the sender.
    let stopped = async move { stopping.await.unwrap_or_default() };
    let is_leaving = listeners.agents.as_ref().map(api::AgentPort::is_leaving).unwrap_or_default();
    let mut server =
        tokio::spawn(api::serve(services.clone(), listeners, reloader.options(), stopped));

    let config = reloader.config().clone();
    let failure = services.enrolment.rejoin_failure.clone();
    let rejoining = keep_joined(&config, node.tls(), || learner::is_removed(node), failure);
    let signal = tokio::select! {
        signal = signals.next() => signal,
        ended = node.ended() => return Err(Failure::from(ended.as_ref())),
        ended = &mut server => {
            return Err(anyhow!("the local API server ended unexpectedly: {ended:?}").into());
        }
        never = rejoining => match never {},
        never = learner::follow_token(&config, node) => match never {},
        never = report_status(node) => match never {},
        never = reloader.run(&services.host, reloads) => match never {},
    };

    let config = reloader.config();
    log::info!(signal, "stopping; a second signal stops immediately");
    notify(&[NotifyState::Stopping, NotifyState::Status("stopping")]);
    is_leaving.send_replace(true);
    let stop_server = async {
        // This fails only if the server has already ended.
        let _ = stop.send(());
        let _ = server.await;
    };
    tokio::select! {
        () = stop_in_order(node, config, stop_server) => {}
        ended = node.ended() => return Err(Failure::from(ended.as_ref())),
        signal = signals.next() => {
            return Err(anyhow!("stopped at once by a second signal ({signal})").into());
        }
    }

    log::info!("stopped");
    Ok(())
}

/// Protects the leases of this host, finishes the current requests, and stops the node.
async fn stop_in_order(node: &Node, config: &Config, stop_server: impl Future<Output = ()>) {
    let election = config.election_timeout.times(2);
    let stop_reason = node.announce_restart(this_sidecar(), election).await;
    let deadline = Instant::now() + config.shutdown_grace.as_duration();

    // This does nothing until it is polled, so callers are served as usual during the transfer.
    let mut stop_server = pin!(timeout_at(deadline, stop_server));
    let with_majority = async {
        // The cluster should have another leader before any part of this node stops.
        node.transfer_leadership(election.times(2)).await;

        // The server now stops accepting connections, and ends all waits and streams. The node is
        // not drained, because requests on accepted connections cannot wait for the next daemon.
        node.mark_as_stopping();
        if Learner::of(config).is_some() {
            enroll::record_stop(node, election).await;
        }
        stop_server.as_mut().await
    };
    let served = tokio::select! {
        served = with_majority => served,
        () = node.until_stop_is_urgent(stop_reason) => {
            log::info!("no majority is reachable: ending open requests, to restart in time");
            // Stopping the node ends the requests that the server waits for. The outcome of a
            // pending write is then reported as unknown.
            node.drain();
            tokio::join!(stop_server, timeout_at(deadline, node.stop())).0
        }
    };

    if served.is_err() {
        log::warn!("shutdown_grace has passed: closing connections with open requests");
    }
    if timeout_at(deadline + STOP_MARGIN, node.stop()).await.is_err() {
        log::warn!("the node's threads did not end in time");
    }
}

/// Reports each phase of the start to `systemctl status`. Runs until it is dropped.
async fn report_start(starting: &Starting) -> Infallible {
    let mut changes = starting.subscribe();
    loop {
        let line = changes.borrow_and_update().phase.sentence();
        notify(&[NotifyState::Status(&line)]);
        // This cannot fail, because `starting` holds the sender.
        if changes.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Logs each change of the node's status, and reports it to `systemctl status`. Runs until it is
/// dropped.
async fn report_status(node: &Node) -> Infallible {
    let mut follower = node.follow(Topic::Status);
    let mut last_line = String::new();
    let mut is_reported = false;
    loop {
        let line = status_line(&node.status());
        if line != last_line {
            log::info!("{line}");
            last_line = line;
            is_reported = false;
        }
        if !is_reported {
            is_reported = try_notify(&[NotifyState::Status(&last_line)]);
        }
        // A link that goes down wakes no follower.
        tokio::select! {
            () = follower.changed() => {}
            () = sleep_at_most(Duration::from_secs(5)) => {}
        }
    }
}

/// Describes the node in one line for people: its role, its leader, and whether it can serve.
fn status_line(status: &NodeStatus) -> String {
    let replica = &status.replica;
    let leader = replica.leader.and_then(|leader| {
        replica.members.iter().find(|member| member.node == leader).map(|member| &member.name)
    });
    if let Some(removal) = replica.removed {
        return removal.to_string();
    }
    let role = match (replica.role, leader) {
        (Role::Leader, _) => "leader".to_owned(),
        (Role::Learner, Some(leader)) => format!("learner, follows {leader}"),
        (_, Some(leader)) => format!("follows {leader}"),
        (_, None) if status.gate != Gate::Open => "no leader".to_owned(),
        (_, None) => "no leader: reads of the last known state only".to_owned(),
    };
    let connected = status.links.iter().filter(|link| link.connected.is_some()).count();
    let ready = match status.gate {
        Gate::OldFormat(_) => "not ready until an upgraded quorum raises the format",
        _ if !replica.ready => "not ready",
        Gate::Blocked(_) => "blocked as a second cluster",
        Gate::AwaitsRestore => "waits for a backup",
        Gate::Open => "ready",
    };
    let disk = if replica.disk_full { "; disk nearly full" } else { "" };
    format!("{role}; {ready}; {connected} of {} peers connected{disk}", status.links.len())
}
