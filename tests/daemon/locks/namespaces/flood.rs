//! Tests that writes cost no host its virtual IP if one host has a link of 10 Mbit/s. Three voters
//! and a learner have the default times, and each of them has an address of its own.
//!
//! The slow link has a queue of two seconds in each direction, which TCP would fill.
//!
//! Needs `ip` and `tc` of iproute2.

use std::fs::{self, File};
use std::process::Command;
use std::thread::scope;
use std::time::Instant;

use quorumd::server::pki::Authority;

use super::{Net, TestHosts, VOTERS, ip, within};
use crate::support::harness::{
    CLUSTER, Process, TEST_CONFIG, has, in_namespaces, quorumctl, wait_until,
};
use crate::support::http::{get, put};

const LEARNER: usize = VOTERS;
const MIB: usize = 1024 * 1024;

struct Site {
    /// The supervisor of each host's virtual IP.
    holders: Vec<Process>,
    cluster: TestHosts,
    leader: usize,
    term: u64,
}

fn address(host: usize) -> String {
    format!("10.77.0.{}", 100 + host)
}

/// Runs `tc qdisc VERB` on both ends of the link of a host.
fn shape(host: usize, verb: &str, queue: &str) {
    for (namespace, device) in
        [("bridge".to_owned(), format!("p{host}")), (format!("h{host}"), "e".to_owned())]
    {
        let line = format!("-n {namespace} qdisc {verb} dev {device} root {queue}");
        let output = Command::new("tc").args(line.split_whitespace()).output().unwrap();
        assert!(output.status.success(), "tc {line}: {output:?}");
    }
}

impl Site {
    /// `raft`: the settings of that section of the configuration.
    fn start(raft: &str) -> Self {
        let net = Net::make();
        for host in 0..=LEARNER {
            // Unlike BBR, Reno fills every queue, as CUBIC does. Every kernel has it.
            ip(&format!("-n h{host} route replace 10.77.0.0/24 dev e congctl reno"));
        }
        let authority = Authority::create(CLUSTER).unwrap();
        let config = TEST_CONFIG.replace("raft:", &format!("raft: {{{raft}}} #"));
        let mut cluster = TestHosts::start_voters(net, &authority, config);
        cluster.add_learners(&authority, LEARNER + 1);
        let holders = (0..=LEARNER).map(|host| hold_address(&cluster, host)).collect();
        let mut site = Self { holders, cluster, leader: 0, term: 0 };
        wait_until("all hosts have their addresses", || site.lacking().is_none().then_some(()));
        site.leader = (0..VOTERS).find(|host| site.status(*host)["role"] == "leader").unwrap();
        site.term = site.status(site.leader)["term"].as_u64().unwrap();
        site
    }

    fn status(&self, host: usize) -> serde_json::Value {
        get(&self.cluster.hosts[host].socket, "/v1/status").json()
    }

    /// Returns a host that lacks its address.
    fn lacking(&self) -> Option<usize> {
        (0..=LEARNER).find(|&host| {
            let table = format!("/proc/{}/net/fib_trie", self.holders[host].0.id());
            !fs::read_to_string(table).unwrap().contains(&format!("-- {}\n", address(host)))
        })
    }

    /// Writes while `slow` has the slow link, until all hosts have the values. A client on each of
    /// `writers` writes `count` values of `bytes` bytes.
    fn flood(&self, slow: usize, writers: [usize; 4], count: usize, bytes: usize) {
        let what = format!("host {slow} is slow, {writers:?} write, {} leads", self.leader);
        shape(slow, "add", "tbf rate 10mbit burst 16kb latency 2s");
        let begun = Instant::now();
        let write = &|writer: usize| {
            let socket = &self.cluster.hosts[writer].socket;
            for _ in 0..count {
                let response = put(socket, "/v1/kv/flood?timeout=30s", &"v".repeat(bytes));
                assert!(matches!(response.status, 200 | 201), "{what}: {}", response.text());
            }
        };
        scope(|threads| {
            let clients = writers.map(|writer| threads.spawn(move || write(writer)));
            wait_until("all hosts have the values", || {
                assert_eq!(self.lacking(), None, "{what}: this host has lost its address");
                let is_written = clients.iter().all(|client| client.is_finished());
                (is_written && (0..=LEARNER).all(|host| self.can_read(host))).then_some(())
            });
        });
        shape(slow, "del", "");
        eprintln!("{what}: {:.1?}", begun.elapsed());
        for host in &self.cluster.hosts {
            let log = fs::read_to_string(host.home.join("address.log")).unwrap();
            assert!(!log.contains("gave up"), "{what}: {}: {log}", host.name);
            let log = fs::read_to_string(host.home.join("log")).unwrap();
            assert!(!log.contains("delivers nothing"), "{what}: {}: {log}", host.name);
        }
        assert_eq!(self.status(self.leader)["term"], self.term, "{what}: there was an election");
    }

    /// Returns true if a host has all writes, which a linearizable read proves.
    fn can_read(&self, host: usize) -> bool {
        get(&self.cluster.hosts[host].socket, "/v1/kv/absent?timeout=100ms").status == 404
    }
}

fn hold_address(cluster: &TestHosts, host: usize) -> Process {
    let (home, socket) = (&cluster.hosts[host].home, &cluster.hosts[host].socket);
    fs::write(home.join("address"), format!("address: {}\ninterface: e\n", address(host))).unwrap();
    let mut command = quorumctl(socket);
    command.args(["service", &format!("of{host}"), "--config"]).arg(home.join("address"));
    let log = File::create(home.join("address.log")).unwrap();
    Process::spawn(within(host, &command).stderr(log))
}

fn can_run() -> bool {
    has(&["ip", "tc"]) && in_namespaces(&["--net"])
}

#[test]
#[ignore = "long: floods a link"]
fn long_a_slow_learner_or_follower_keeps_its_address_while_it_receives_or_forwards_writes() {
    if !can_run() {
        return;
    }
    let site = Site::start("");
    for slow in [LEARNER, (site.leader + 1) % VOTERS] {
        site.flood(slow, [site.leader; 4], 2, MIB);
        site.flood(slow, [slow; 4], 1, MIB);
    }
}

#[test]
#[ignore = "long: floods a link"]
fn long_all_hosts_keep_their_addresses_while_a_slow_leader_replicates_writes() {
    if !can_run() {
        return;
    }
    let site = Site::start("");
    site.flood(site.leader, [0, 1, 2, LEARNER], 2, MIB / 2);
    site.flood(site.leader, [site.leader; 4], 40, 10_000);
}

#[test]
#[ignore = "long: floods a link"]
fn long_a_slow_host_keeps_its_address_while_it_receives_a_snapshot() {
    if !can_run() {
        return;
    }
    let site = Site::start("retained_entries: 30");
    site.flood(LEARNER, [site.leader; 4], 40, 50_000);
    let log = fs::read_to_string(site.cluster.hosts[LEARNER].home.join("log")).unwrap();
    assert!(log.contains("a state from the leader was installed"), "{log}");
}
