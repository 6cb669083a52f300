//! `quorumd agent`: reads its options, opens its sockets, and runs it on one thread.

use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{PathBuf, absolute};
use std::sync::Arc;

use anyhow::{Context as _, anyhow, bail};
use clap::Args;
use quorumd_base::{NODE_NAME_RULE, Span, is_node_name, log};
use quorumd_support::systemd::{NotifyState, notify};
use quorumd_support::yaml::values;
use rustix::fs::Mode;
use rustix::process::umask;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

use super::agent_token;
use super::files::run_options::value;
use super::process::descriptors::{Descriptors, raise_descriptor_limit};
use super::process::exit::{ExitCode, Failure, report_result};
use super::process::parent;
use super::process::signals::StopSignals;
use super::process::sockets::LocalSocket;
use super::process::watchdog::Watchdog;
use crate::agent::{self, Options, Sockets};
use crate::config::{SOCKET_MODE, SOCKET_PATH, Socket, uid_or_range};
use crate::host::{AccessOptions, AccessRuleOptions, AccessRules};
use crate::pki::AgentToken;
use crate::telemetry::{self, LogOptions};

/// The command line options of `quorumd agent`.
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  quorumd agent --token-file shop.token")]
pub struct AgentOptions {
    /// The file with the agent's token (or set QUORUMD_TOKEN_FILE)
    #[arg(long, value_name = "FILE")]
    token_file: Option<String>,
    /// Name of this host in lists and histories (or set QUORUMD_NODE_NAME) [default: the host name]
    #[arg(long)]
    name: Option<String>,
    /// Where members serve agents, separated by commas: HOST, reached at HOST:7403, or HOST:PORT
    /// [default: those in the token]
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    members: Vec<String>,
    /// Path of the unix socket for local programs (or set QUORUMD_SOCKET) [default:
    /// /run/quorumd/quorumd.sock]
    #[arg(long, value_name = "PATH")]
    socket: Option<String>,
    /// The group that may use the socket [default: the agent's group]
    #[arg(long, value_name = "GROUP")]
    socket_group: Option<String>,
    /// Also serve local programs on this loopback address, if they run as root, as the agent's
    /// user, or as a user whom the user database lists in the socket's group
    #[arg(long, value_name = "ADDRESS:PORT")]
    http: Option<SocketAddr>,
    /// Further users that may use the loopback port, such as those of other containers: IDs or
    /// ranges, separated by commas, as in 1000,2000-2999
    #[arg(long, value_name = "LIST", value_delimiter = ',', value_parser = uids, requires = "http")]
    http_uids: Vec<(u32, u32)>,
    /// After SIGTERM or SIGINT, keep serving for at most this long while callers lead, or hold
    /// locks or leases. New holders are refused, and a second signal stops the agent
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = duration)]
    linger: Span,
    /// The pid of the `quorumd dev` that has started this agent
    #[arg(long, hide = true)]
    dev_pid: Option<u32>,
}

fn duration(text: &str) -> Result<Span, String> {
    values::duration(text).map_err(|wanted| format!("expected {wanted}"))
}

fn uids(text: &str) -> Result<(u32, u32), String> {
    uid_or_range(text.trim()).map_err(|wanted| format!("expected {wanted}"))
}

/// Also accepts any other host with a port, such as `0.0.0.0:7403`, which no token may have.
fn member(text: &str) -> anyhow::Result<String> {
    let text = text.trim();
    let has_port = text.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    match agent_token::address(text) {
        Ok(address) => Ok(address),
        Err(_) if has_port => Ok(text.to_owned()),
        Err(_) => bail!("--members: {text:?} is not HOST or HOST:PORT"),
    }
}

/// Runs an agent until SIGINT or SIGTERM arrives.
pub fn agent(options: &AgentOptions) -> ExitCode {
    let result = start(options);
    telemetry::flush_log();
    report_result(result)
}

fn start(given: &AgentOptions) -> Result<(), Failure> {
    if let Some(dev) = given.dev_pid {
        parent::exit_with_parent(dev)?;
    }

    let usage = |error| Failure::new(ExitCode::Usage, error);
    let (options, socket) = given.check().map_err(usage)?;
    let _log =
        telemetry::init_logging(LogOptions::default()).map_err(|it| usage(anyhow!("{it}")))?;
    let descriptors = Descriptors::take().map_err(usage)?;
    umask(Mode::RWXG | Mode::RWXO);
    raise_descriptor_limit();

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.context("cannot start the runtime")?;
    let result = runtime.block_on(async {
        let mut signals = StopSignals::new().context("cannot listen for signals")?;
        // Tools send SIGHUP after they have replaced the token, which the agent notices by itself.
        let _hangup = signal(SignalKind::hangup()).context("cannot listen for signals")?;
        let _watchdog = Watchdog::start().context("cannot start the watchdog")?;
        let local = LocalSocket::new(&socket, descriptors.local)?;
        let cleanup = local.cleanup(&socket);

        let serving = async {
            let sockets = Sockets { unix: local.listener, tcp: loopback(given, &socket).await? };
            let directory = options.directory.clone();
            log::info!(socket = %socket.path.display(), "the agent has started");
            notify(&[NotifyState::Ready]);
            let served = agent::serve(options, sockets, async || _ = signals.next().await).await;
            served.with_context(|| format!("cannot use {}", directory.display()))
        };
        let result = serving.await;
        cleanup.remove();
        Ok(result?)
    });

    // A read of the token may hang with its disk.
    runtime.shutdown_background();
    result
}

/// Opens the port for the users in the socket's group, and for those of `--http-uids`.
async fn loopback(
    given: &AgentOptions,
    socket: &Socket,
) -> anyhow::Result<Option<(TcpListener, Arc<AccessRules>)>> {
    let Some(address) = given.http else { return Ok(None) };
    let listener =
        TcpListener::bind(address).await.with_context(|| format!("cannot listen on {address}"))?;

    let group =
        AccessRuleOptions { gids: vec![socket.path.metadata()?.gid()], ..Default::default() };
    // The group cannot reach a socket in the directory of `quorumd dev`.
    let group = given.dev_pid.is_none().then_some(group);
    let users = |uids: &(u32, u32)| AccessRuleOptions { uids: vec![*uids], ..Default::default() };
    let rules = Some(given.http_uids.iter().map(users).chain(group).collect());
    let rules = AccessRules::new(&AccessOptions { rules, ..AccessOptions::default() });
    Ok(Some((listener, Arc::new(rules))))
}

impl AgentOptions {
    fn check(&self) -> anyhow::Result<(Options, Socket)> {
        let token_file =
            value(&self.token_file, "TOKEN_FILE").context("--token-file is missing")?;
        let token_file = PathBuf::from(token_file);
        let token = AgentToken::load(&token_file).map_err(|error| anyhow!("{error}"))?;

        let host_name = || rustix::system::uname().nodename().to_string_lossy().into_owned();
        let name = value(&self.name, "NODE_NAME").unwrap_or_else(host_name);
        if !is_node_name(&name) {
            bail!("this host cannot be called {name:?}: set --name to {NODE_NAME_RULE}");
        }

        let members = self.members.iter().map(|it| member(it)).collect::<Result<_, _>>()?;
        if self.http.is_some_and(|address| !address.ip().is_loopback()) {
            bail!("--http must be a loopback address, because its callers get the token's rights");
        }

        let path = absolute(value(&self.socket, "SOCKET").unwrap_or(SOCKET_PATH.to_owned()))?;
        let directory = path.with_added_extension("candidates");
        let socket = Socket { path, mode: SOCKET_MODE, group: self.socket_group.clone() };
        let linger = self.linger.as_duration();
        Ok((Options { name, token, token_file, members, directory, linger }, socket))
    }
}
