//! Starts three voters from one secret, with a rule and a token for agents.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};

use crate::api::retry;
use crate::host::Host;
use crate::servers::{free_ports, output};

/// The file of the agents' token, in the directory of the run.
pub const TOKEN: &str = "agent.token";

/// Running voters, which are killed when this value is dropped.
pub struct Voters {
    pub program: PathBuf,
    pub directory: PathBuf,
    pub hosts: Vec<Host>,
    /// Where each of `hosts` serves agents.
    pub addresses: Vec<String>,
}

impl Voters {
    /// The limits of the rule let one voter serve all `agents`.
    pub async fn start(program: &Path, directory: &Path, agents: usize) -> Result<Self> {
        // Outgoing connections come from 127.0.0.1, so none takes the port of a killed voter.
        let address = |port: &u16| format!("127.1.0.1:{port}");
        let [peers, addresses] =
            free_ports(3)?.map(|ports| Vec::from_iter(ports.iter().map(address)));
        let secret = directory.join("cluster.secret");
        output(Command::new(program).arg("secret").arg(&secret))?;
        let mut create_token = Command::new(program);
        create_token.arg("agent-token").arg(directory.join(TOKEN));
        create_token.args(["--members", &addresses.join(","), "--secret-file"]).arg(&secret);
        let rule = json!({
            "keys": [output(&mut create_token)?], "read": "*", "lock": "*", "campaign": "*",
            "max_connections": 2 * agents, "max_streams": 4 * agents,
            "max_leases": agents.max(1_000), "max_rate": 50_000,
        });

        let create = |number| Host::create(program, directory, number);
        let mut hosts = (1..=3).map(create).collect::<Result<Vec<_>>>()?;
        let list = hosts.iter().zip(&peers).map(|(host, peer)| format!("{}={peer}", host.name));
        let list = Vec::from_iter(list);
        for (host, address) in hosts.iter_mut().zip(&addresses) {
            host.configure(&[
                ("voters", json!(list)),
                ("bootstrap", json!("auto")),
                ("secret_file", json!(fs::canonicalize(&secret)?)),
                ("agents", json!({ "listen": address, "rules": { "bench": rule } })),
            ])?;
            host.start_daemon()?;
        }
        for host in &hosts {
            host.wait_until_ready().await?;
        }
        Ok(Self { program: program.to_owned(), directory: directory.to_owned(), hosts, addresses })
    }

    /// Returns the index of a running voter with this role in Raft.
    pub async fn find(&self, role: &str) -> Result<usize> {
        retry(async || {
            for (index, host) in self.hosts.iter().enumerate() {
                if host.role().await.is_ok_and(|it| it == role) {
                    return Ok(index);
                }
            }
            bail!("no voter is a {role}")
        })
        .await
    }

    /// Returns the leader's term, which each election raises.
    pub async fn term(&self) -> Result<u64> {
        let leader = &self.hosts[self.find("leader").await?];
        let status: Value = leader.api().json("GET", "/v1/status", "").await?;
        status["term"].as_u64().context("the status has no term")
    }

    /// Returns the sum of a figure over all voters.
    pub fn total(&self, figure: fn(&Host) -> Result<f64>) -> Result<f64> {
        self.hosts.iter().map(figure).sum()
    }
}
