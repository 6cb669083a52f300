//! Records the virtual IPs in the kernel, what an operator sees, and how fast the machine is.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::TcpStream;
use std::os::fd::AsFd;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{Scope, sleep};
use std::time::Duration;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde_json::Value;

use super::inject::put;
use super::scenario::{OBSERVER, SERVICES};
use crate::cluster::{Cluster, HOSTS, query};
use crate::history::{Delay, Event, MILLISECOND, Recorder, Time, now};
use crate::machine::network::address;
use crate::support::harness::Process;

pub struct Observers<'a> {
    pub cluster: &'a Cluster,
    /// The index of the host whose round trips say nothing about the machine.
    pub victim: AtomicUsize,
    pub is_stopped: AtomicBool,
}

/// Stops the observers when it is dropped, even by a panic.
pub struct Running<'a>(&'a AtomicBool);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Records the changes of all hosts in the kernel's order, so that no gap and no overlap is too
/// short to be seen. A host is recognized from the next change of its own address on.
pub fn monitor_addresses(cluster: &Cluster) -> Process {
    let mut command = Command::new("ip");
    command.args(["-4", "-oneline", "monitor", "address", "all-nsid"]).stdout(Stdio::piped());
    let mut monitor = Process::spawn(&mut command);
    let lines = BufReader::new(monitor.0.stdout.take().unwrap()).lines();
    let recorders: Vec<Recorder> = cluster.hosts.iter().map(|host| host.recorder.clone()).collect();

    std::thread::spawn(move || {
        let mut hosts = BTreeMap::new();
        let mut present = BTreeSet::new();
        for line in lines.map(Result::unwrap) {
            // [nsid 0]Deleted 2: eth0    inet 10.77.0.101/32 scope global eth0 ...
            let (namespace, change) = line.split_once(']').unwrap();
            let changed = change.split([' ', '/']).skip_while(|word| *word != "inet").nth(1);
            let changed = changed.unwrap_or_else(|| panic!("no address in {line}"));
            if let Some(host) = (0..HOSTS).find(|host| address(*host) == changed) {
                hosts.insert(namespace.to_owned(), host);
            }
            let Some(service) = SERVICES.iter().find(|it| it.address == Some(changed)) else {
                continue;
            };

            // The kernel also reports each new lifetime of an address.
            let host = hosts[namespace];
            let key = (host, service.name);
            let is_present = !change.contains("Deleted");
            let is_change = if is_present { present.insert(key) } else { present.remove(&key) };
            if is_change {
                recorders[host].record(Event::Address { service: service.name.into(), is_present });
            }
        }
    });
    monitor
}

/// Returns the entries of `quorumctl services`, or none if the observer's daemon does not respond.
pub fn listed_services(cluster: &Cluster) -> Vec<Value> {
    let list = query(&cluster.hosts[OBSERVER], "/v1/services").unwrap_or_default();
    list["services"].as_array().cloned().unwrap_or_default()
}

impl Observers<'_> {
    pub fn start<'a>(&'a self, scope: &'a Scope<'a, '_>) -> Running<'a> {
        scope.spawn(|| self.repeat(500, || self.record_list()));
        scope.spawn(|| self.repeat(200, || self.measure_fsyncs()));
        scope.spawn(|| self.repeat(0, || self.measure_stall()));
        scope.spawn(|| self.record_leaders());
        scope.spawn(|| self.measure_round_trips());
        // An idle cluster would not notice that a disk hangs.
        scope.spawn(|| self.repeat(2_000, || put(self.cluster, "load", b"1").unwrap_or_default()));
        Running(&self.is_stopped)
    }

    fn repeat(&self, pause_milliseconds: u64, mut observe: impl FnMut()) {
        while !self.is_stopped.load(Ordering::Relaxed) {
            observe();
            sleep(Duration::from_millis(pause_milliseconds));
        }
    }

    fn record_list(&self) {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let mut problems = Vec::new();
        let mut starting = Vec::new();
        for service in listed_services(self.cluster) {
            if !service["problem"].is_null() {
                problems.push(text(&service["name"]));
            }
            if service["state"] == "starting" {
                starting.push((text(&service["name"]), text(&service["hosts"][0])));
            }
        }
        self.cluster.hosts[OBSERVER].recorder.record(Event::Listed { problems, starting });
    }

    fn record_leaders(&self) {
        let mut last_term = None;
        self.repeat(200, || {
            let status = query(&self.cluster.hosts[OBSERVER], "/v1/status").unwrap_or_default();
            let leader = self.cluster.hosts.iter().find(|host| status["leader"] == host.name);
            if let Some((leader, term)) = leader.zip(status["term"].as_u64())
                && last_term.replace(term) != Some(term)
            {
                leader.recorder.record(Event::Leads { term });
            }
        });
    }

    fn measure_fsyncs(&self) {
        for host in &self.cluster.hosts {
            if let Some(longest) = host.disk.take_longest_sync() {
                let took = longest.as_micros() as Time;
                host.recorder.record(Event::Measured { delay: Delay::Fsync, took });
            }
        }
    }

    /// Records the latest of twenty wake-ups.
    fn measure_stall(&self) {
        let oversleep = |_| {
            let due = now() + 10 * MILLISECOND;
            sleep(Duration::from_millis(10));
            let woken = now();
            (woken - due, woken)
        };
        let (took, at) = (0..20).map(oversleep).max().unwrap();
        self.cluster.recorder.record_at(at, Event::Measured { delay: Delay::MachineStall, took });
    }

    fn measure_round_trips(&self) {
        let namespace = File::open(self.cluster.hosts[OBSERVER].namespace_path()).unwrap();
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();

        let is_healthy = |index| self.victim.load(Ordering::Relaxed) != index;
        let mut hosts = self.cluster.hosts[..OBSERVER].iter().cycle();
        self.repeat(200, || {
            let host = hosts.find(|host| is_healthy(host.index)).unwrap();
            // The host's kernel refuses the connection after one round trip.
            let closed_port = format!("{}:9", address(host.index)).parse().unwrap();
            let sent = now();
            TcpStream::connect_timeout(&closed_port, Duration::from_secs(1)).unwrap_err();
            let took = now() - sent;
            if is_healthy(host.index) {
                host.recorder.record(Event::Measured { delay: Delay::RoundTrip, took });
            }
        });
    }
}
