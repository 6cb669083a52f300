//! Builds hosts with a slow network and slow disks on this machine, for any program.
//!
//! The switch is that of the fault tests. It and the disks run at real-time priority, so that their
//! delays stay the same when the servers keep all processors busy.

pub mod delays;
mod disk;
pub mod host;
#[allow(dead_code, reason = "shared with the fault tests")]
#[path = "../../../tests/faults/machine/network.rs"]
mod network;

/// The switch can also list names for a DNS server. The benchmark has none.
mod dns {
    pub type Records = std::collections::BTreeMap<String, std::net::Ipv4Addr>;
}

use std::io;
use std::panic::resume_unwind;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::thread;

use anyhow::{Context, Result, bail, ensure};
use nix::libc;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use quorumd::base::Rng;

use self::delays::Delays;
use self::host::Host;
use self::network::{Effect, Network, Rule};

/// Number of times that delays are measured before they count as too long.
const ATTEMPTS: usize = 10;

/// Hosts that are each in a zone of their own.
pub struct Zones {
    pub hosts: Vec<Host>,
    network: Arc<Network>,
    /// The rule of the switch that delays all frames.
    latency: Option<u64>,
}

/// What happens if a measured delay is much longer than requested.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Overshoot {
    Fails,
    IsTolerated,
}

/// Moves this process into private namespaces, so that it neither touches the machine's network nor
/// leaves hosts behind. It must not have started a thread yet.
pub fn isolate() -> Result<()> {
    unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWNET)
        .context("cannot create namespaces for the zones: run the benchmark as root")?;
    let none = None::<&str>;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)?;
    std::fs::create_dir_all("/run/netns")?;
    mount(Some("tmpfs"), "/run/netns", Some("tmpfs"), MsFlags::empty(), none)?;
    Command::new("ip").arg("-Version").output().context("cannot run ip: install iproute2")?;
    run_tool("ip link set lo up");
    Ok(())
}

impl Zones {
    /// Creates hosts without delays.
    pub fn new(count: usize) -> Result<Self> {
        let mut created = in_real_time([|| {
            let network = Network::start(Rng::new(0));
            let hosts = (0..count).map(|number| Host::new(&network, number));
            Ok(Self { hosts: hosts.collect::<Result<_>>()?, network, latency: None })
        }])?;
        created.pop().context("no zones were created")
    }

    /// Sets the delays of all links and disks, and returns what each host has then measured.
    /// It blocks, so nothing else may be timed meanwhile.
    pub fn set(&mut self, delays: Delays, files: &Path, excess: Overshoot) -> Result<Vec<Delays>> {
        let all = Vec::from_iter(0..self.hosts.len());
        let effect = Effect::Latency { milliseconds: delays.round_trip.as_millis() as u64 / 2 };
        let rule = self.network.add_rule(Rule { from: all.clone(), to: all, effect });
        if let Some(old) = self.latency.replace(rule) {
            self.network.remove_rule(old);
        }
        self.hosts.iter().for_each(|host| host.disk.set_fsync_time(delays.fsync));

        let mut measured = Vec::new();
        for _ in 0..ATTEMPTS {
            let pairs = self.hosts.iter().zip(self.hosts.iter().cycle().skip(1));
            measured = in_real_time(pairs.map(|(host, next)| || host.measure(next, files)))?;
            for host in &measured {
                ensure!(host.reach(delays), "a host has {host} instead of {delays}");
            }
            if excess == Overshoot::IsTolerated || !measured.iter().any(|it| it.overshoot(delays)) {
                return Ok(measured);
            }
        }
        bail!(
            "this machine is too slow for {delays}: the hosts have measured {measured:.2?}. Stop \
             other work, or pass --allow-busy for a trial"
        )
    }

    /// Takes a host off the network. As after a power cut, nobody sees a connection close.
    pub fn unplug(&self, host: usize) {
        self.network.unplug(host);
    }
}

/// Runs each job in a new thread with real-time priority, which the threads that it starts inherit.
fn in_real_time<T: Send>(
    jobs: impl IntoIterator<Item = impl FnOnce() -> Result<T> + Send>,
) -> Result<Vec<T>> {
    thread::scope(|scope| {
        let jobs = jobs.into_iter().map(|job| move || raise_priority().and_then(|()| job()));
        let threads = Vec::from_iter(jobs.map(|job| scope.spawn(job)));
        threads.into_iter().map(|it| it.join().unwrap_or_else(|it| resume_unwind(it))).collect()
    })
}

fn raise_priority() -> Result<()> {
    // SAFETY: The structure has only integers.
    let mut parameters: libc::sched_param = unsafe { std::mem::zeroed() };
    parameters.sched_priority = 1;
    // SAFETY: The call only reads `parameters`. Process 0 is the calling thread.
    if unsafe { libc::sched_setscheduler(0, libc::SCHED_FIFO, &raw const parameters) } != 0 {
        return Err(io::Error::last_os_error()).context("cannot get real-time priority");
    }
    Ok(())
}

/// Runs a tool that must succeed. `line` has its name and arguments, separated by spaces.
fn run_tool(line: &str) {
    let mut words = line.split(' ');
    let output = Command::new(words.next().unwrap()).args(words).output().unwrap();
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
}
