//! Makes the sidecar a parameter of the tests in `both_sidecars.txt`.
//!
//! With `QUORUMD_SIDECAR=agent`, each node is a member with an agent in front of it. `Node::socket`
//! is then the agent's, and a node's signals and restarts hit both processes.

use std::fs::{self, File};
use std::io::Write;

use quorumd::server::pki::AgentToken;
use rustix::process::Signal;

use super::agents::{ALL, Agent};
use super::harness::{CLUSTER, Cluster, Node, Port, signal};

/// The rule of all agents.
pub const RULE: &str = "app";

fn is_agent() -> bool {
    match std::env::var("QUORUMD_SIDECAR").as_deref() {
        Ok("agent") => true,
        Ok("member") | Err(_) => false,
        Ok(other) => panic!("QUORUMD_SIDECAR is {other:?}: set it to `member` or `agent`"),
    }
}

/// Returns true behind an agent. A test can learn its sidecar only by naming a row of "What
/// differs" in `docs/guides/agents.md`, which `tests/tidy/sidecars.rs` checks.
pub fn differs(_row: &'static str) -> bool {
    is_agent()
}

/// Gives each node an agent, if this run has agents.
pub(super) fn prepare(cluster: &mut Cluster) {
    if !is_agent() {
        return;
    }
    let ports: Vec<Port> = cluster.nodes.iter().map(|_| Port::reserve()).collect();
    let addresses = ports.iter().map(|port| port.address.to_string()).collect();
    let token = AgentToken::create(CLUSTER, cluster.authority.pin(), addresses);
    let file = cluster.directory.path().join("agent.token");
    token.save(&file).unwrap();

    // A member does not limit the rate of its own callers either.
    let rules = format!("{{{RULE}: {{keys: ['{}'], {ALL}, max_rate: 50000}}}}", token.key());
    for (node, port) in cluster.nodes.iter_mut().zip(ports) {
        let address = port.address.to_string();
        configure(node, &format!("agents: {{listen: '{address}', rules: {rules}}}"));
        fs::create_dir(node.home.join("agent")).unwrap();
        node.socket = node.home.join("agent/s");
        node.agent = Some(Agent {
            socket: node.socket.clone(),
            token: file.clone(),
            arguments: ["--name", &node.name, "--members", &address].map(str::to_owned).into(),
            process: None,
        });
        node.agent_port = Some(port);
    }
}

/// Lets the node's sidecar serve a loopback port from its next start on.
pub fn add_loopback_port(node: &mut Node, port: &Port) {
    match &mut node.agent {
        Some(agent) => agent.arguments.extend(["--http".to_owned(), port.address.to_string()]),
        None => configure(node, &format!("http: {{listen: '{}', auth: user}}", port.address)),
    }
}

impl Node {
    /// Signals only the process that serves `socket`.
    pub fn signal_sidecar(&self, sent: Signal) {
        match &self.agent {
            Some(agent) => signal(agent.process.as_ref().expect("the agent runs").0.id(), sent),
            None => self.signal(sent),
        }
    }

    /// Kills only the process that serves `socket`.
    pub fn kill_sidecar(&mut self) {
        match &mut self.agent {
            Some(agent) => agent.kill(),
            None => self.kill(),
        }
    }
}

impl Cluster {
    /// Starts the process that [`Node::kill_sidecar`] has killed, and waits until it is ready.
    pub fn restart_sidecar(&mut self, node: usize) {
        match &mut self.nodes[node].agent {
            Some(agent) => agent.restart(),
            None => self.restart_node(node),
        }
    }
}

fn configure(node: &Node, line: &str) {
    writeln!(File::options().append(true).open(&node.config).unwrap(), "\n{line}").unwrap();
}
