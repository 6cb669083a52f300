//! Holds the hosts of a run, and lets the threads that disturb them take turns.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::AtomicBool;
use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex, OnceLock, RwLock};
use std::thread::sleep;
use std::time::Duration;

use quorumd::base::Rng;
use serde_json::Value;

use crate::agents::AGENT_HOSTS;
use crate::history::{Recorder, SECOND, Time, now};
use crate::machine::disk::WholePages;
use crate::machine::dns;
use crate::machine::host::Host;
use crate::machine::network::Network;
use crate::machine::programs::{Program, Version};
use crate::support::harness::repository;
use crate::support::http::{read_answer, request, send};

pub const HOSTS: usize = 5;

/// A part of a host that has one fault at a time. The network can have any number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    Processes,
    DiskSpace,
    DiskSpeed,
    Date,
    Dns,
}

pub struct Cluster {
    pub hosts: Vec<Arc<Host>>,
    pub network: Arc<Network>,
    pub recorder: Recorder,
    /// The programs that a host runs once it is a member.
    pub programs: BTreeSet<Program>,
    /// Further lines for the configuration of each daemon.
    pub more_settings: &'static str,
    /// The folder with the history and the logs.
    pub results: PathBuf,
    /// The cluster has `voters` and a secret, and was not made with `init`.
    pub is_declared: bool,
    /// All daemons serve agents, and some hosts run one.
    pub has_agents: bool,
    /// The names of those hosts.
    pub agent_names: [&'static str; 2],
    /// The key of the agents' token.
    pub agent_key: OnceLock<String>,
    /// Shared by everything that can break a link. It is exclusive during an incident, and while a
    /// clone runs: only peers that are connected to the original can refuse its copy.
    pub links: RwLock<()>,
    /// Whether a host or its clone may boot at another address. False during an upgrade, and
    /// once a host is damaged for good.
    pub allows_new_addresses: AtomicBool,
    claimed: Mutex<BTreeSet<(usize, Part)>>,
}

/// The right to disturb a part of a host, until it is dropped.
pub struct Claim<'a> {
    cluster: &'a Cluster,
    part: (usize, Part),
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.cluster.claimed.lock().unwrap().remove(&self.part);
    }
}

/// Repeats `attempt` until it returns a value, or the deadline has passed.
pub fn repeat_until<T>(deadline: Time, mut attempt: impl FnMut() -> Option<T>) -> Option<T> {
    loop {
        match attempt() {
            None if now() < deadline => sleep(Duration::from_millis(200)),
            result => return result,
        }
    }
}

/// Returns a document from a daemon that responds within two seconds.
pub fn query(host: &Host, target: &str) -> Option<Value> {
    query_socket(&host.socket(), target)
}

pub fn query_socket(socket: &Path, target: &str) -> Option<Value> {
    let stream = send(socket, &request(&format!("GET {target}"), &[], b"")).ok()?;
    stream.set_read_timeout(Some(Duration::from_secs(2))).ok()?;
    let response = read_answer(&mut std::io::BufReader::new(stream), false).ok()?;
    (response.status == 200).then(|| response.json())
}

impl Cluster {
    /// Creates hosts that have power and empty disks.
    pub fn new(results: &Path, version: &Version, rng: Rng) -> Self {
        let mut compiler = Command::new("cc");
        compiler.args(["-shared", "-fPIC", "-O", "-o"]).arg(results.join("preload.so"));
        compiler.arg(repository("tests/daemon/locks/preload.c")).arg("-ldl");
        assert!(compiler.status().unwrap().success());
        let network = Network::start(rng);
        let host = |index| Host::new(index, results, network.clone(), version.clone());
        let hosts: Vec<_> = (0..HOSTS).map(host).collect();
        dns::configure();
        hosts.iter().for_each(|host| network.point(&host.name, host.index));
        hosts.iter().for_each(Host::power_on);
        let recorder = Recorder::open(&results.join("history"), "");
        Self {
            hosts,
            network,
            recorder,
            programs: Program::ALL.into(),
            more_settings: "",
            results: results.to_owned(),
            is_declared: false,
            has_agents: false,
            agent_names: AGENT_HOSTS,
            agent_key: OnceLock::new(),
            links: RwLock::default(),
            allows_new_addresses: false.into(),
            claimed: Mutex::default(),
        }
    }

    /// Creates a further host, which has no power and no DNS name.
    pub fn spare_host(&self, index: usize) -> Arc<Host> {
        let first = self.hosts[0].state();
        let host = Host::new(index, &self.results, self.network.clone(), first.version.clone());
        host.skip_time(first.skipped_seconds);
        host
    }

    /// Returns `None` if another fault keeps this part for `patience` more seconds.
    pub fn claim(&self, host: &Host, part: Part, patience: Time) -> Option<Claim<'_>> {
        // A declared cluster takes its numbers from the date, and tolerates one wrong clock.
        let is_shared = self.is_declared && part == Part::Date;
        let part = (if is_shared { 0 } else { host.index }, part);
        repeat_until(now() + patience * SECOND, || {
            let is_free = self.claimed.lock().unwrap().insert(part);
            is_free.then(|| Claim { cluster: self, part })
        })
    }

    /// Returns a host that believes to be the leader.
    pub fn leader(&self) -> Option<&Arc<Host>> {
        let (sender, leaders) = channel();
        for host in &self.hosts {
            let (host, sender) = (host.clone(), sender.clone());
            // A stopped daemon must not delay the question to the others.
            std::thread::spawn(move || {
                let status = query(&host, "/v1/status").filter(|status| status["role"] == "leader");
                status.map(|_| sender.send(host.index))
            });
        }
        drop(sender);
        leaders.recv().ok().map(|index| &self.hosts[index])
    }

    /// Returns true if every daemon is connected to all its peers, and is not about to stop.
    pub fn is_connected(&self) -> bool {
        self.hosts.iter().all(|host| {
            let is_stopping = host.state().is_stopping(Program::Daemon);
            let status = query(host, "/v1/status").unwrap_or_default();
            let mut links = status["links"].as_array().into_iter().flatten();
            !is_stopping && status["ready"] == true && links.all(|link| link["connected"] == true)
        })
    }

    pub fn any_host(&self, rng: &mut Rng) -> &Arc<Host> {
        &self.hosts[rng.below(HOSTS as u64) as usize]
    }

    /// Chooses the leader in half of the cases.
    pub fn victim(&self, rng: &mut Rng) -> &Arc<Host> {
        let any = self.any_host(rng);
        rng.chance(1, 2).then(|| self.leader()).flatten().unwrap_or(any)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.hosts.iter().for_each(|host| host.power_off(&mut Rng::new(0), WholePages));
    }
}
