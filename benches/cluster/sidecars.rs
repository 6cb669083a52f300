//! Runs quorumd in zones as in production: voters from one secret, and an agent on each
//! further host.

use std::fs;
use std::iter::repeat;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use serde_json::json;

use crate::quorumd::Client;
use crate::servers::{Servers, node_directory, node_name, output};
use crate::service::{Address, Cluster};
use crate::site::Site;

/// Each host has its own network namespace, so no port is taken.
const PEER_PORT: u16 = 7400;
const AGENT_PORT: u16 = 7403;

/// The sidecars of all nodes.
pub struct Sidecars {
    members: usize,
    sockets: Vec<PathBuf>,
    servers: Servers,
}

impl Sidecars {
    /// Starts a cluster with default settings. Each agent knows only its own member.
    pub fn start(program: &Path, site: &Site) -> Result<Self> {
        let directory = site.directory();
        let (secret, token) = (directory.join("cluster.secret"), directory.join("agent.token"));
        let for_agents = site.addresses(repeat(AGENT_PORT));
        let for_agents = Vec::from_iter(for_agents.iter().map(ToString::to_string));
        output(Command::new(program).arg("secret").arg(&secret))?;
        let mut create_token = Command::new(program);
        create_token.arg("agent-token").arg(&token).arg("--secret-file").arg(&secret);
        let key = output(create_token.args(["--members", &for_agents.join(",")]))?;
        let rule = json!({
            "keys": [key], "read": "*", "write": "*", "lock": "*", "campaign": "*",
            "max_rate": 50_000,
        });
        let peers = site.addresses(repeat(PEER_PORT)).into_iter().enumerate();
        let voters = Vec::from_iter(peers.map(|(node, it)| format!("{}={it}", node_name(node))));

        let (mut sockets, mut commands) = (Vec::new(), Vec::new());
        for node in 0..site.nodes() {
            let home = node_directory(directory, node);
            fs::create_dir(&home)?;
            let socket = home.join("quorumd.sock");
            let mut command = Command::new(program);
            if node < site.members {
                let settings = json!({
                    "name": node_name(node), "data_dir": home.join("data"),
                    "socket": { "path": socket }, "voters": voters, "secret_file": secret,
                    "bootstrap": "auto",
                    "agents": { "listen": for_agents[node], "rules": { "bench": rule } },
                });
                fs::write(home.join("quorumd.yaml"), serde_yaml::to_string(&settings)?)?;
                command.arg("run").arg("--config").arg(home.join("quorumd.yaml"));
            } else {
                command.args(["agent", "--name", &node_name(node)]);
                command.args(["--members", &for_agents[node % site.members]]);
                command.arg("--token-file").arg(&token).arg("--socket").arg(&socket);
            }
            sockets.push(socket);
            commands.push(command);
        }
        let servers = Servers::start(site.place(commands)?, directory)?;
        Ok(Self { members: site.members, sockets, servers })
    }
}

impl Cluster for Sidecars {
    type Session = Client;

    async fn session(&self, node: usize) -> Result<Client> {
        Client::connect(&self.sockets[node]).await
    }

    fn address(&self, node: usize) -> Result<Address> {
        Ok(Address::Quorumd(self.sockets[node].clone()))
    }

    fn members(&self) -> usize {
        self.members
    }

    fn pids(&self) -> Result<Vec<u32>> {
        Ok(self.servers.pids()[..self.members].to_vec())
    }

    fn require_running(&self) -> Result<()> {
        self.servers.require_running()
    }

    fn restart(&mut self) -> Result<()> {
        self.servers.restart()
    }
}
