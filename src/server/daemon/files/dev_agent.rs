//! Creates the files of the agent in a developer's cluster.
//!
//! ```text
//! DIR/agent/            token  quorumd.sock  log
//! DIR/n1/quorumd.yaml   gets the section `agents`
//! ```
//!
//! Only the first node serves the agent, so that a developer has one rule to edit, and one process
//! to stop for an outage. That node applies an edit like any other daemon.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};

use super::check;
use super::dev_files::{self, CLUSTER, DevCluster};
use crate::daemon::process::exit::{ExitCode, Failure};
use crate::pki::AgentToken;

const FOLDER: &str = "agent";

/// An agent whose files are complete. Paths are absolute.
pub(crate) struct DevAgent {
    pub token: PathBuf,
    pub socket: PathBuf,
    pub log: PathBuf,
    /// The configuration file that has its rule.
    pub rule: PathBuf,
    /// The address at which the first node serves it.
    pub member: SocketAddr,
    /// The address of its loopback port.
    pub http: Option<SocketAddr>,
}

/// Returns true if the cluster in `directory` has been given an agent.
pub(crate) fn exists(directory: &Path) -> bool {
    directory.join(FOLDER).exists()
}

/// Creates the token and the rule if they are missing, and leaves them alone otherwise.
pub(crate) fn prepare(cluster: &mut DevCluster) -> Result<DevAgent, Failure> {
    let usage = |error| Failure::new(ExitCode::Usage, error);
    dev_files::check_socket_length(&cluster.directory, FOLDER).map_err(usage)?;

    let unused = unused_address(cluster)?;
    let first = cluster.nodes.first_mut().context("a cluster has at least one node")?;
    let member = first.config.agents.listen.unwrap_or(unused);

    let home = cluster.directory.join(FOLDER);
    if !home.exists() {
        let pin = dev_files::authority(&cluster.directory)?.pin();
        let token = AgentToken::create(CLUSTER, pin, vec![member.to_string()]);
        dev_files::create_directory_atomically(&home, |new| Ok(token.save(&new.join("token"))?))?;
    }
    let token = home.join("token");
    let key = AgentToken::load(&token)?.key();

    let rule = first.config_path.clone();
    if first.config.agents.listen.is_none() {
        let text =
            fs::read_to_string(&rule).with_context(|| format!("cannot read {}", rule.display()))?;
        dev_files::write_atomically(&rule, &(text + &section(member, &key)))?;
        (first.config, _) = check::read(&rule)?;
    }
    if !first.config.agents.rules.iter().any(|rule| rule.keys.contains(&key)) {
        return Err(usage(anyhow!(
            "no rule in {} admits the agent: add its key {key} to `keys`, or delete the section \
             `agents` to get a new rule",
            rule.display()
        )));
    }

    let (socket, log) = (home.join("quorumd.sock"), home.join("log"));
    Ok(DevAgent { token, socket, log, rule, member, http: None })
}

/// The nodes are not running, so their own ports look free too.
fn unused_address(cluster: &DevCluster) -> anyhow::Result<SocketAddr> {
    let taken: Vec<u16> =
        cluster.nodes.iter().flat_map(|node| node.addresses()).map(|it| it.port()).collect();
    let free = dev_files::free_ports(taken.len() + 1)?;
    let port = free.into_iter().find(|port| !taken.contains(port)).context("no port is free")?;
    Ok(SocketAddr::from((Ipv4Addr::LOCALHOST, port)))
}

/// The pytest plugin replaces everything after the line with `keys`.
fn section(listen: SocketAddr, key: &str) -> String {
    format!(
        r#"
agents:
  listen: "{listen}"
  rules:
    dev:
      keys: ["{key}"]
      # Replace these with your rights in production. They apply when you save this file.
      campaign: "*"
      lock: "*"
      read: "*"
      write: "*"
"#
    )
}
