//! Creates the files of a developer's cluster.
//!
//! ```text
//! DIR/lock              locked while `quorumd dev` runs
//! DIR/plan.json         names and ports, chosen once
//! DIR/ca/               the private CA
//! DIR/<node>/           quorumd.yaml  tls/  data/  quorumd.sock  log
//! DIR/agent/            see `dev_agent`
//! DIR/cluster.json      exists while the cluster runs
//! ```
//!
//! Existing files are left alone, so a developer can edit a configuration. Missing ones are
//! created, and each appears either complete or not at all: the next start completes what a killed
//! one left unfinished. `dev` starts the processes.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use quorumd_base::{Rng, limits};
use quorumd_support::os::{FileLock, random_u64, replace_file};
use serde::{Deserialize, Serialize};
use tokio::net::TcpSocket;

use super::{check, dev_agent};
use crate::config::Config;
use crate::daemon::process::exit::{ExitCode, Failure};
use crate::pki::{Authority, Validity};

/// The name of every developer's cluster.
pub(super) const CLUSTER: &str = "dev";
/// The number of voters if the command line gives none.
const VOTERS_DEFAULT: usize = 3;
/// The largest number of learners: with all voters, the cluster has no more members than allowed.
const LEARNERS_MAX: usize = limits::MEMBERS_MAX - limits::VOTERS_MAX;
/// The range from which ports are chosen. It is below the range that the system uses for outgoing
/// connections (ip_local_port_range, ip(7)), which could occupy a port while the cluster is
/// stopped.
const PORTS: (u64, u64) = (20_000, 31_999);
/// Number of ports to try before giving up.
const PORT_TRIES: usize = 10_000;
/// The certificates are valid for nearly as long as those of the CA.
const VALIDITY: Duration = Duration::from_secs(9 * 365 * 24 * 60 * 60);

/// A cluster whose files are complete.
pub(crate) struct DevCluster {
    /// The absolute path of the directory.
    pub directory: PathBuf,
    /// The voters, then the learners.
    pub nodes: Vec<DevNode>,
    pub learners: usize,
    /// Excludes every other `quorumd dev` from the directory.
    _lock: FileLock,
}

/// One node of the cluster. Paths are absolute.
pub(crate) struct DevNode {
    pub name: String,
    pub config_path: PathBuf,
    pub config: Config,
    pub log: PathBuf,
}

impl DevNode {
    /// Returns the address of the loopback port, if the node has one.
    pub(crate) fn http(&self) -> Option<SocketAddr> {
        self.config.http.as_ref().map(|http| http.listen)
    }

    /// Returns all addresses on which the node listens.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = SocketAddr> + use<> {
        let config = &self.config;
        [Some(config.listen), config.etcd, config.agents.listen, self.http()].into_iter().flatten()
    }

    /// Adds the loopback port to the node's configuration, or moves the one that was added before.
    pub(crate) fn serve_http(&mut self, port: u16) -> Result<(), Failure> {
        let section = |address| format!("\nhttp: {{listen: \"{address}\", auth: user}}\n");
        let wanted = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let path = self.config_path.display();
        let text =
            fs::read_to_string(&self.config_path).with_context(|| format!("cannot read {path}"))?;

        let text = match self.http() {
            None => text + &section(wanted),
            Some(old) if text.contains(&section(old)) => {
                text.replace(&section(old), &section(wanted))
            }
            Some(_) => {
                let error = anyhow!("{path} has its own section `http`: remove it, or omit --http");
                return Err(Failure::new(ExitCode::Usage, error));
            }
        };
        write_atomically(&self.config_path, &text)?;
        (self.config, _) = check::read(&self.config_path)?;
        Ok(())
    }
}

/// The names and ports that were chosen when the cluster was created.
#[derive(Debug, Deserialize, PartialEq, Eq, Serialize)]
pub(super) struct Plan {
    /// The number of voters. They are the first nodes, and the others are learners.
    pub voters: usize,
    pub nodes: Vec<PlannedNode>,
}

#[derive(Debug, Deserialize, PartialEq, Eq, Serialize)]
pub(super) struct PlannedNode {
    pub name: String,
    /// The port for other members.
    pub port: u16,
    /// The port with the API of etcd.
    pub etcd_port: u16,
}

/// Creates the missing files in `directory` and reads the others. Fails if the directory contains a
/// cluster with another number of voters or learners.
pub(crate) fn prepare(
    directory: &Path,
    voters: Option<usize>,
    learners: Option<usize>,
) -> Result<DevCluster, Failure> {
    let usage = |error: anyhow::Error| Failure::new(ExitCode::Usage, error);
    if voters.is_some_and(|voters| voters == 0 || voters > limits::VOTERS_MAX) {
        return Err(usage(anyhow!("--voters must be between 1 and {}", limits::VOTERS_MAX)));
    }
    if learners.is_some_and(|learners| learners > LEARNERS_MAX) {
        return Err(usage(anyhow!("--learners must be between 0 and {LEARNERS_MAX}")));
    }

    let directory = std::path::absolute(directory)
        .with_context(|| format!("cannot use the directory {}", directory.display()))?;
    check_socket_length(&directory, "n999").map_err(usage)?;
    make_directory(&directory)?;
    let lock = lock(&directory).map_err(|error| Failure::new(ExitCode::DataDirectory, error))?;

    let plan = match read_plan(&directory)? {
        Some(plan) => plan,
        None => create_plan(&directory, voters.unwrap_or(VOTERS_DEFAULT), learners.unwrap_or(0))
            .map_err(usage)?,
    };
    let found = (plan.voters, plan.nodes.len() - plan.voters);
    if (voters.unwrap_or(found.0), learners.unwrap_or(found.1)) != found {
        return Err(usage(anyhow!(
            "{} contains a cluster made with --voters {} --learners {}: omit both options, or use \
             another --dir",
            directory.display(),
            found.0,
            found.1
        )));
    }

    let authority = authority(&directory)?;
    let mut prepared = Vec::new();
    for node in &plan.nodes {
        prepared.push(prepare_node(&directory, &plan, &node.name, &authority)?);
    }

    // All members are in this directory, so without their data no earlier cluster can be left.
    if !prepared.iter().any(|node| node.config.data_dir.join("raft.log").exists()) {
        for node in &prepared {
            let member_file = check::enroll_options(&node.config, &node.config_path).member_file;
            member_file.write_as_new().map_err(|error| anyhow!("{error}"))?;
        }
    }

    Ok(DevCluster { directory, nodes: prepared, learners: found.1, _lock: lock })
}

/// Returns true if the node belongs to a developer's cluster.
pub(crate) fn has_made(config: &Config) -> bool {
    directory_of(config).is_some()
}

/// Returns true if revisions and tokens start at 1, which is easier to read in a first trial. An
/// agent is for testing a program, which must be able to store the numbers of production.
pub(crate) fn has_small_numbers(config: &Config) -> bool {
    directory_of(config).is_some_and(|directory| !dev_agent::exists(&directory))
}

/// Anybody may call a cluster `dev`, so the node's data must also be where [`prepare`] has put it.
fn directory_of(config: &Config) -> Option<PathBuf> {
    let data_dir = std::path::absolute(&config.data_dir).ok()?;
    let directory = data_dir.ancestors().nth(2)?;
    let is_ours = config.cluster == CLUSTER && matches!(read_plan(directory), Ok(Some(_)));
    is_ours.then(|| directory.to_owned())
}

fn prepare_node(
    directory: &Path,
    plan: &Plan,
    name: &str,
    authority: &Authority,
) -> Result<DevNode, Failure> {
    let home = directory.join(name);
    make_directory(&home)?;
    let tls = home.join("tls");
    if !tls.exists() {
        create_directory_atomically(&tls, |new| {
            let issued = authority.issue(name, Validity::from_now(VALIDITY))?;
            issued.save(&new.join("node.crt"), &new.join("node.key"))?;
            fs::write(new.join("ca.crt"), authority.certificate_pem())?;
            Ok(())
        })?;
    }
    let config_path = home.join("quorumd.yaml");
    if !config_path.exists() {
        write_atomically(&config_path, &config_text(plan, name))?;
    }
    let (config, _) = check::read(&config_path)?;
    Ok(DevNode { name: name.to_owned(), config_path, config, log: home.join("log") })
}

/// Returns an ordinary configuration: `quorumd run --config` can also start the node by itself.
pub(super) fn config_text(plan: &Plan, name: &str) -> String {
    let mut members = String::new();
    let mut etcd_port = 0;
    for (index, node) in plan.nodes.iter().enumerate() {
        let port = node.port;
        if node.name == name {
            etcd_port = node.etcd_port;
        }
        let address = format!("\"{}:{port}\"", Ipv4Addr::LOCALHOST);
        members += &if index < plan.voters {
            format!("  {}: {address}\n", node.name)
        } else {
            format!("  {}: {{address: {address}, role: learner}}\n", node.name)
        };
    }

    format!(
        "# Made by `quorumd dev`, which keeps your changes.\n\
         cluster: {CLUSTER}\n\
         name: {name}\n\
         members:\n\
         {members}\
         tls: {{cert: tls/node.crt, key: tls/node.key, ca: tls/ca.crt}}\n\
         data_dir: data\n\
         socket: {{path: quorumd.sock, mode: \"0600\"}}\n\
         etcd: {{listen: \"{}:{etcd_port}\"}}\n",
        Ipv4Addr::LOCALHOST
    )
}

pub(super) fn check_socket_length(directory: &Path, folder: &str) -> anyhow::Result<()> {
    let longest = directory.join(folder).join("quorumd.sock").as_os_str().len();
    // A socket's path has at most 108 bytes with the zero at its end (unix(7)).
    if longest > 107 {
        bail!(
            "the path {} is too long by {} bytes for the nodes' sockets: use a shorter --dir",
            directory.display(),
            longest - 107
        );
    }
    Ok(())
}

fn lock(directory: &Path) -> anyhow::Result<FileLock> {
    let path = directory.join("lock");
    let file = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(&path)
        .with_context(|| format!("cannot open {}", path.display()))?;
    match FileLock::try_new(file) {
        Ok(lock) => Ok(lock),
        Err(fs::TryLockError::WouldBlock) => bail!(
            "another `quorumd dev` runs in {}: stop it, or use another --dir",
            directory.display()
        ),
        Err(fs::TryLockError::Error(error)) => {
            Err(error).with_context(|| format!("cannot lock {}", path.display()))
        }
    }
}

fn read_plan(directory: &Path) -> anyhow::Result<Option<Plan>> {
    let path = directory.join("plan.json");
    let text = match fs::read(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error).with_context(|| format!("cannot read {}", path.display())),
    };
    let plan: Plan = serde_json::from_slice(&text).with_context(|| {
        format!("{} is invalid: restore it or use another --dir", path.display())
    })?;
    let sane = (1..=limits::VOTERS_MAX.min(plan.nodes.len())).contains(&plan.voters);
    let named = (1..).zip(&plan.nodes).all(|(number, node)| node.name == node_name(number));
    if !sane || !named {
        bail!("{} is invalid: restore it or use another --dir", path.display());
    }
    Ok(Some(plan))
}

fn create_plan(directory: &Path, voters: usize, learners: usize) -> anyhow::Result<Plan> {
    let foreign = fs::read_dir(directory)?
        .filter_map(Result::ok)
        .find(|entry| entry.file_name() != "lock" && entry.file_name() != "plan.json.new");
    if let Some(entry) = foreign {
        bail!(
            "{} contains {:?} but no cluster of `quorumd dev`: use an empty or a new --dir",
            directory.display(),
            entry.file_name()
        );
    }
    let count = voters + learners;
    let ports = free_ports(2 * count)?;
    let (ports, etcd_ports) = ports.split_at(count);
    let nodes = (1..).zip(ports).zip(etcd_ports);
    let nodes = nodes.map(|((number, &port), &etcd_port)| PlannedNode {
        name: node_name(number),
        port,
        etcd_port,
    });
    let plan = Plan { voters, nodes: nodes.collect() };
    write_atomically(&directory.join("plan.json"), &serde_json::to_string_pretty(&plan)?)?;
    Ok(plan)
}

fn node_name(number: usize) -> String {
    format!("n{number}")
}

pub(super) fn authority(directory: &Path) -> anyhow::Result<Authority> {
    let path = directory.join("ca");
    if !path.exists() {
        create_directory_atomically(&path, |new| Ok(Authority::create(CLUSTER)?.save(new)?))?;
    }
    Ok(Authority::load(&path)?)
}

/// Creates a directory that only its owner can enter, if there is none.
pub(crate) fn make_directory(path: &Path) -> anyhow::Result<()> {
    quorumd_support::os::create_directories(path, 0o700)
        .with_context(|| format!("cannot create the directory {}", path.display()))
}

/// Creates the directory `path` complete or not at all: fills another directory, then renames it.
pub(super) fn create_directory_atomically(
    path: &Path,
    fill: impl Fn(&Path) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let new = path.with_extension("new");
    if new.exists() {
        fs::remove_dir_all(&new).with_context(|| format!("cannot remove {}", new.display()))?;
    }
    make_directory(&new)?;
    fill(&new)?;
    fs::rename(&new, path).with_context(|| format!("cannot create {}", path.display()))
}

/// Replaces a file completely or not at all.
pub(crate) fn write_atomically(path: &Path, text: &str) -> anyhow::Result<()> {
    replace_file(path, 0o644, text).with_context(|| format!("cannot write {}", path.display()))
}

/// Returns ports of the loopback address that no process listens on or has reserved.
pub(super) fn free_ports(count: usize) -> anyhow::Result<Vec<u16>> {
    let mut rng = Rng::new(random_u64());
    let mut reserved_sockets = Vec::new();
    let mut ports = Vec::new();
    for _ in 0..PORT_TRIES {
        if ports.len() == count {
            return Ok(ports);
        }
        let (least, most) = PORTS;
        let Ok(port) = u16::try_from(rng.between(least, most)) else { continue };
        // Without SO_REUSEADDR, this also fails for a port that another cluster has only reserved.
        let socket = TcpSocket::new_v4()?;
        if socket.bind(SocketAddr::from((Ipv4Addr::LOCALHOST, port))).is_ok() {
            reserved_sockets.push(socket);
            ports.push(port);
        }
    }
    bail!("no free ports on {} between {} and {}", Ipv4Addr::LOCALHOST, PORTS.0, PORTS.1)
}

/// Reserves the port of a node for as long as the returned socket exists. Fails if a process
/// listens on the port.
///
/// The socket is bound but never listens. So the node can listen on the port at any time, because
/// it also allows the reuse of its address, and no other search for a free port finds it.
pub(crate) fn reserve(listen: SocketAddr) -> std::io::Result<TcpSocket> {
    let socket = if listen.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(true)?;
    socket.bind(listen)?;
    Ok(socket)
}
