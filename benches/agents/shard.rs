//! Runs many agents in a few processes of this program. Each has its own socket and connection.

use std::fs;
use std::future::pending;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use quorumd::server::agent::{self, Options, Sockets};
use quorumd::server::pki::AgentToken;
use rustix::process::{Signal, set_parent_process_death_signal};
use tokio::net::UnixListener;
use tokio::task::JoinSet;

use crate::servers::Servers;
use crate::voters::TOKEN;

/// An agent and its callers' connections need up to ten open files.
const AGENTS_PER_SHARD: usize = 1_000;

pub fn socket(directory: &Path, agent: usize) -> PathBuf {
    directory.join(format!("pods/{agent}"))
}

/// Starts the processes for this many agents.
pub fn start_all(directory: &Path, agents: usize) -> Result<Servers> {
    fs::create_dir(directory.join("pods"))?;
    let program = std::env::current_exe()?;
    let commands = (0..agents.div_ceil(AGENTS_PER_SHARD)).map(|shard| {
        let mut command = Command::new(&program);
        command.args([format!("--shard={shard}"), format!("--agents={agents}")]);
        command.arg("--dir").arg(directory);
        command
    });
    Servers::start(Vec::from_iter(commands), directory)
}

/// The main function of one process. Returns only if an agent fails.
pub async fn serve(directory: &Path, agents: usize, shard: usize) -> Result<()> {
    set_parent_process_death_signal(Some(Signal::KILL))?;
    let token_file = directory.join(TOKEN);
    let token = AgentToken::load(&token_file)?;

    let mut running = JoinSet::new();
    for number in (shard..agents).step_by(agents.div_ceil(AGENTS_PER_SHARD)) {
        let socket = socket(directory, number);
        if socket.exists() {
            fs::remove_file(&socket)?;
        }
        let options = Options {
            name: format!("pod{number}"),
            token: token.clone(),
            token_file: token_file.clone(),
            members: Vec::new(),
            directory: socket.with_extension("candidates"),
            linger: Duration::ZERO,
        };
        let sockets = Sockets { unix: UnixListener::bind(socket)?, tcp: None };
        // On a `LocalSet`, an agent's timers would overtake the tasks of its connections.
        running.spawn(agent::serve(options, sockets, pending));
    }
    Ok(running.join_next().await.context("this shard has no agents")???)
}
