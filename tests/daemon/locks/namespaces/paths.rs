//! Tests that forgotten connections and a small MTU stop no leader, on members and behind an agent.
//! Three voters and an agent have the default times.
//!
//! Needs `ip` and `ss` of iproute2, and `nft`.

mod partitions;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread::scope;
use std::time::{Duration, Instant};

use quorumd::server::pki::{AgentToken, Authority};
use rustix::process::Signal;
use tempfile::TempDir;

use super::{Host, Net, TestHosts, VOTERS, ip, within};
use crate::locks::lock_guarantee::compile_preload;
use crate::support::agents::ALL;
use crate::support::harness::{
    CLUSTER, Process, TEST_CONFIG, has, in_namespaces, is_root, quorumctl, quorumd, signal,
    test_directory, wait_for, wait_until,
};
use crate::support::http::{get, post, put};

/// The host of the agent.
const AGENT: usize = VOTERS;
/// Shorter than the five seconds after which the kernel ends a connection.
const STEP: Duration = Duration::from_secs(4);
/// Matches the first packet of a dial between members.
const DIAL: &str = "tcp dport 7443 tcp flags syn";

struct Site {
    cluster: TestHosts,
    agent_home: Option<TempDir>,
}

#[track_caller]
fn output(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[track_caller]
fn nft(script: &str) -> String {
    output(Command::new("nsenter").args(["--net=/run/netns/bridge", "nft", script]))
}

/// Replaces the rules of the firewall on the bridge.
#[track_caller]
fn filter(rules: &str) {
    let chain = format!("chain passing {{ type filter hook forward priority 0; {rules}\n }}");
    nft(&format!("flush ruleset; table bridge firewall {{ {chain}\n }}"));
}

/// Returns true if the counter in the rules has seen a packet.
fn has_counted() -> bool {
    !nft("list ruleset").contains("counter packets 0 ")
}

/// Returns the source port and the destination of each connection that a host has dialed.
fn dialed_by(host: usize) -> Vec<(String, String)> {
    let mut ss = Command::new("ss");
    ss.args(["-Htn", "state", "established", "( dport = :7443 or dport = :7403 )"]);
    let connection = |line: &str| {
        let [_, _, from, to] = line.split_whitespace().collect::<Vec<_>>()[..] else { panic!() };
        (from.rsplit_once(':').unwrap().1.to_owned(), to.to_owned())
    };
    output(&mut within(host, &ss)).lines().map(connection).collect()
}

/// Returns the source ports of all connections of these hosts.
fn ports(hosts: impl IntoIterator<Item = usize>) -> BTreeSet<String> {
    hosts.into_iter().flat_map(dialed_by).map(|(port, _)| port).collect()
}

/// Returns the segment size of each connection that a voter has accepted from one of these ports.
fn accepted_segments(ports: &BTreeSet<String>) -> Vec<usize> {
    let mut sizes = Vec::new();
    for (host, port) in (0..VOTERS).flat_map(|host| ports.iter().map(move |port| (host, port))) {
        let mut ss = Command::new("ss");
        ss.args(["-Htni", &format!("sport = :7443 and dport = :{port}")]);
        let fields = output(&mut within(host, &ss));
        let size = fields.split_whitespace().find_map(|field| field.strip_prefix("mss:"));
        sizes.extend(size.map(|size| size.parse::<usize>().unwrap()));
    }
    sizes
}

/// Returns the rules of a firewall that has forgotten the connections with these source ports.
fn forgotten(ports: &BTreeSet<String>) -> String {
    let ports = Vec::from_iter(ports.iter().map(String::as_str)).join(",");
    format!("tcp sport {{ {ports} }} drop; tcp dport {{ {ports} }} drop")
}

/// Takes a step, and returns its token and its deadline.
fn step(socket: &Path, host: usize) -> Option<(u64, Instant)> {
    let deadline = Instant::now() + STEP;
    let target = format!("/v1/lead/of{host}?id=app&for={}s&timeout=1s", STEP.as_secs());
    let response = post(socket, &target, "");
    (response.status == 200).then(|| (response.json()["token"].as_u64().unwrap(), deadline))
}

impl Site {
    fn start() -> Option<Self> {
        let (authority, home) = (Authority::create(CLUSTER).unwrap(), test_directory());
        let members = (1..=VOTERS).map(|n| format!("10.77.0.{n}:7403")).collect();
        let token = AgentToken::create(CLUSTER, authority.pin(), members);
        token.save(&home.path().join("token")).unwrap();
        let rule = format!("app: {{keys: [\"{}\"], {ALL}}}", token.key());
        let agents = format!("agents: {{listen: \":7403\", rules: {{{rule}}}}}\n");

        let mut site = Self::start_voters(&authority, &agents)?;
        site.cluster.hosts.push(start_agent(home.path().to_owned()));
        site.agent_home = Some(home);
        Some(site)
    }

    /// Like [`start`](Self::start), but no kernel reports its retransmissions.
    fn with_partial_tcp_info() -> Option<Self> {
        let mut site = Self::start()?;
        let home = site.cluster.hosts.pop().unwrap().home.clone();
        let library = compile_preload(&home);
        let program = || {
            let mut command = quorumd();
            command.env("LD_PRELOAD", &library).env("PARTIAL_TCP_INFO", "1");
            command
        };
        for host in 0..VOTERS {
            site.cluster.hosts[host].daemon = None;
            site.cluster.run_daemon_as(host, program());
        }
        site.cluster.hosts.iter().for_each(Host::until_ready);
        site.cluster.hosts.push(start_agent_as(home, program()));
        site.until_linked();
        Some(site)
    }

    /// Voters that serve no agents do not dial each other to compare their rules.
    fn without_agent() -> Option<Self> {
        Self::start_voters(&Authority::create(CLUSTER).unwrap(), "")
    }

    fn start_voters(authority: &Authority, more_config: &str) -> Option<Self> {
        if !(has(&["ip", "ss", "nft"]) && in_namespaces(&["--net"])) {
            return None;
        }
        let net = Net::make();
        for host in 0..=AGENT {
            // Otherwise the bridge sees several segments as one packet.
            ip(&format!("-n h{host} link set e gso_max_segs 1"));
        }

        let config = TEST_CONFIG.replace("raft:", "# raft:") + more_config;
        let cluster = TestHosts::start_voters(net, authority, config);
        let site = Self { cluster, agent_home: None };
        site.until_linked();
        Some(site)
    }

    fn until_linked(&self) {
        self.until_all_write();
        wait_until("each pair of voters has one connection", || {
            let is_linked = |host| !self.status(host).to_string().contains("peer_unreachable");
            ((0..VOTERS).all(is_linked) && (0..VOTERS).flat_map(dialed_by).count() == 3)
                .then_some(())
        });
    }

    fn socket(&self, host: usize) -> &Path {
        &self.cluster.hosts[host].socket
    }

    fn log(&self, host: usize) -> String {
        fs::read_to_string(self.cluster.hosts[host].home.join("log")).unwrap()
    }

    fn pid(&self, host: usize) -> u32 {
        self.cluster.hosts[host].daemon.as_ref().unwrap().0.id()
    }

    fn status(&self, host: usize) -> serde_json::Value {
        get(self.socket(host), "/v1/status").json()
    }

    fn leader(&self) -> usize {
        wait_until("a voter leads", || (0..VOTERS).find(|it| self.status(*it)["role"] == "leader"))
    }

    /// Returns how often all logs together contain a text.
    fn logged(&self, text: &str) -> usize {
        (0..self.cluster.hosts.len()).map(|host| self.log(host).matches(text).count()).sum()
    }

    fn until_all_write(&self) {
        for host in 0..self.cluster.hosts.len() {
            wait_until("the host writes", || {
                (put(self.socket(host), "/v1/kv/small?timeout=1s", "v").status < 300).then_some(())
            });
        }
    }

    /// Returns the exit status of `doctor` on a host, and all that it prints.
    fn doctor(&self, host: usize) -> (Option<i32>, String) {
        let output = within(host, quorumctl(self.socket(host)).arg("doctor")).output().unwrap();
        (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    }

    /// Runs `trouble` while an application leads on each host. None may run out of time.
    fn while_all_lead(&self, trouble: impl FnOnce()) {
        scope(|threads| {
            let start = |host| {
                let socket = self.socket(host);
                let (token, mut deadline) = wait_until("the first step", || step(socket, host));
                let (running, stopped) = channel::<()>();
                threads.spawn(move || {
                    loop {
                        let pause = stopped.recv_timeout(Duration::from_millis(100));
                        let next = step(socket, host);
                        assert!(Instant::now() < deadline, "the leader on host {host} has stopped");
                        let Some((next_token, next_deadline)) = next else { continue };
                        assert_eq!(next_token, token, "on host {host}");
                        deadline = next_deadline;
                        if pause == Err(RecvTimeoutError::Disconnected) {
                            return;
                        }
                    }
                });
                running
            };
            let _running = Vec::from_iter((0..=AGENT).map(start));
            trouble();
        });
    }
}

fn start_agent(home: PathBuf) -> Host {
    start_agent_as(home, quorumd())
}

fn start_agent_as(home: PathBuf, mut command: Command) -> Host {
    let (socket, log) = (home.join("s"), File::create(home.join("log")).unwrap());
    command.args(["agent", "--name", "pod", "--token-file"]).arg(home.join("token"));
    command.arg("--socket").arg(&socket);
    let daemon = Some(Process::spawn(within(AGENT, &command).stderr(log)));
    let agent = Host { name: "pod".to_owned(), home, socket, daemon };
    agent.until_ready();
    agent
}

#[test]
fn no_leader_stops_when_a_firewall_forgets_all_connections() {
    let Some(site) = Site::start() else { return };
    let links_made = site.logged("connected to peer");
    site.while_all_lead(|| {
        filter(&forgotten(&ports(0..=AGENT)));
        site.until_all_write();
    });
    assert_eq!(site.logged("connected to peer"), links_made, "a link has ended");
    assert!(site.logged("delivers nothing") > 0);
}

#[test]
#[ignore = "slow"]
fn a_partial_tcp_info_hides_no_forgotten_connection() {
    let Some(site) = Site::with_partial_tcp_info() else { return };
    let links_made = site.logged("connected to peer");
    site.while_all_lead(|| {
        let before = ports(0..=AGENT);
        filter(&forgotten(&before));
        site.until_all_write();
        wait_until("the idle link between the followers is replaced too", || {
            ports(0..VOTERS).is_disjoint(&before).then_some(())
        });
        site.until_linked();
    });
    assert_eq!(site.logged("connected to peer"), links_made, "a link has ended");
}

#[test]
#[ignore = "slow"]
fn a_partial_tcp_info_hides_no_stall_from_an_agent() {
    let Some(site) = Site::with_partial_tcp_info() else { return };
    let member = dialed_by(AGENT)[0].1.replace(":7403", "");
    site.while_all_lead(|| {
        filter(&format!("ip daddr {member} tcp dport 7403 tcp flags psh drop"));
        wait_until("the agent leaves", || {
            site.log(AGENT).contains("receives nothing").then_some(())
        });
    });
}

#[test]
#[ignore = "slow"]
fn a_follower_that_nobody_can_dial_replaces_its_forgotten_connections() {
    let Some(site) = Site::start() else { return };
    let follower = (site.leader() + 1) % VOTERS;
    site.while_all_lead(|| {
        filter(&format!("oifname p{follower} {DIAL} drop; {}", forgotten(&ports(0..VOTERS))));
        site.until_all_write();
    });
}

#[test]
#[ignore = "slow"]
fn a_link_outlasts_a_replacement_that_fails() {
    let Some(site) = Site::without_agent() else { return };
    let before = ports(0..VOTERS);
    filter(&format!("{DIAL} counter drop; {}", forgotten(&before)));
    wait_until("a voter dials", || has_counted().then_some(()));
    filter(&format!("{DIAL} drop"));
    site.until_all_write();
    assert_eq!(ports(0..VOTERS), before);
}

#[test]
#[ignore = "slow"]
fn a_link_outlasts_a_replacement_whose_hello_is_lost() {
    let Some(site) = Site::without_agent() else { return };
    let (before, links_made) = (ports(0..VOTERS), site.logged("connected to peer"));
    // The first large packet of a dialer has its certificate, which the hello follows.
    let hello = "tcp dport 7443 ip length > 500";
    filter(&format!("{}; {hello} counter drop", forgotten(&before)));
    wait_until("a voter sends a hello", || has_counted().then_some(()));
    filter(&format!("{}; {hello} drop", forgotten(&before).replace("drop", "accept")));
    wait_until("the voter gives up", || (site.logged("cannot renew") > 0).then_some(()));
    site.until_all_write();
    assert!(ports(0..VOTERS).is_superset(&before));
    assert_eq!(site.logged("connected to peer"), links_made);
}

#[test]
#[ignore = "slow"]
fn a_link_outlasts_a_member_that_pauses_before_it_reads_the_hello() {
    let Some(site) = Site::without_agent() else { return };
    let follower = (site.leader() + 1) % VOTERS;
    let (before, links_made) = (ports(0..VOTERS), site.logged("connected to peer"));
    let only_to_follower = |rules: &str| {
        filter(&format!("iifname p{follower} {DIAL} drop; oifname != p{follower} accept; {rules}"));
    };
    only_to_follower(&format!(
        "{}; tcp dport 7443 ip length > 500 counter drop",
        forgotten(&before)
    ));
    wait_until("the leader sends a hello", || has_counted().then_some(()));

    signal(site.pid(follower), Signal::STOP);
    only_to_follower("");
    wait_for(Duration::from_secs(3), "a hello without an acknowledgement would be given up");
    signal(site.pid(follower), Signal::CONT);
    site.until_all_write();
    assert_eq!(site.logged("connected to peer"), links_made, "a link has ended");
}

#[test]
#[ignore = "slow"]
fn replacements_that_stall_too_become_rare_and_are_logged_once() {
    let Some(site) = Site::without_agent() else { return };
    let leader = site.leader();
    // The leader has logged this already if it started before another voter.
    let failures = || site.log(leader).matches("no link to peer").count();
    let earlier = failures();
    filter(&format!("oifname p{} ip length > 1150 drop", (leader + 1) % VOTERS));
    put(site.socket(leader), "/v1/kv/large", &"v".repeat(3_000)).expect(201);
    wait_until("a connection is left for the kernel to end", || {
        assert!(site.log(leader).matches("delivers nothing").count() <= 1);
        (failures() > earlier).then_some(())
    });

    filter("");
    site.until_all_write();
}

#[test]
#[ignore = "slow"]
fn a_link_that_is_dialed_with_large_segments_gets_small_ones() {
    // In a user namespace, nftables may not rewrite the bytes of a packet.
    if !is_root() {
        return;
    }
    let Some(site) = Site::without_agent() else { return };
    let before = ports(0..VOTERS);
    // A TCP proxy announces this size. It is the value of the first TCP option,
    // which `tcp option maxseg` refuses to raise.
    let large = format!("{DIAL} @th,176,16 set 1460");
    filter(&format!("{large}; {}", forgotten(&before)));
    site.until_all_write();
    wait_until("the links of the leader are new, and have small segments", || {
        let sizes = accepted_segments(&(&ports(0..VOTERS) - &before));
        (sizes.len() >= 2 && sizes.iter().all(|size| *size <= 1_140)).then_some(())
    });
}

#[test]
fn a_link_takes_one_open_file() {
    let Some(site) = Site::without_agent() else { return };
    let files = fs::read_dir(format!("/proc/{}/fd", site.pid(0))).unwrap();
    let files = Vec::from_iter(files.filter_map(|file| fs::read_link(file.ok()?.path()).ok()));
    let mut ss = Command::new("ss");
    let links = output(&mut within(0, ss.args(["-Htne", "state", "established"])));
    let inodes = links.split_whitespace().filter_map(|field| field.strip_prefix("ino:"));
    let copies = inodes.map(|inode| {
        files.iter().filter(|file| *file == Path::new(&format!("socket:[{inode}]"))).count()
    });
    assert_eq!(Vec::from_iter(copies), [1, 1]);
}

#[test]
#[ignore = "slow"]
fn a_paused_member_keeps_its_connections() {
    let Some(site) = Site::without_agent() else { return };
    let leader = site.leader();
    let paused = site.pid((leader + 1) % VOTERS);
    let before = ports(0..VOTERS);
    signal(paused, Signal::STOP);
    put(site.socket(leader), "/v1/kv/large", &"v".repeat(1 << 20)).expect(201);
    wait_for(Duration::from_secs(3), "a lost segment would be sent four times");
    let waiting = &ports(0..VOTERS) - &before;
    assert!(waiting.len() < VOTERS, "each peer may have one dial waiting: {waiting:?}");
    signal(paused, Signal::CONT);
    site.until_linked();
    assert_eq!(ports(0..VOTERS), before);
}

#[test]
fn large_values_pass_a_small_mtu_and_doctor_mentions_it() {
    let Some(site) = Site::start() else { return };
    assert!(!site.doctor(0).1.contains("MTU"));

    filter("ip length > 1200 drop");
    site.while_all_lead(|| {
        for (host, bytes) in (0..=AGENT).flat_map(|host| [(host, 3_000), (host, 100_000)]) {
            let (target, value) = (format!("/v1/kv/{host}-{bytes}"), "v".repeat(bytes));
            put(site.socket(host), &target, &value).expect(201);
            for reader in 0..=AGENT {
                assert!(get(site.socket(reader), &target).expect(200).text() == value);
            }
        }
    });
    assert_eq!(site.logged("delivers nothing") + site.logged("check the MTU"), 0);

    let (_, said) = site.doctor(0);
    assert!(said.contains("to n2, n3 are dropped silently") && said.contains("MTU"), "{said}");
    assert!(!said.contains("only very small packets"), "{said}");
}

#[test]
#[ignore = "slow"]
fn doctor_does_not_blame_the_mtu_for_lost_dials() {
    let Some(site) = Site::without_agent() else { return };
    filter(&format!("iifname p0 oifname p2 {DIAL} numgen inc mod 50 {{ 2, 3 }} drop"));
    let (_, said) = site.doctor(0);
    assert!(!said.contains("MTU"), "{said}");
}

#[test]
#[ignore = "slow"]
fn doctor_names_an_mtu_that_is_too_small_for_members() {
    let Some(site) = Site::start() else { return };
    filter("oifname p2 ip length > 576 drop; iifname p2 ip length > 576 drop");
    let (status, said) = site.doctor(0);
    assert_eq!(status, Some(4), "{said}");
    assert!(said.contains("from this host to n3: the MTU of the path"), "{said}");

    site.cluster.net.cut(2);
    assert!(!site.doctor(0).1.contains("MTU"), "a partition is no matter of size");
}

#[test]
#[ignore = "slow"]
fn an_agent_leaves_a_member_that_its_requests_or_responses_do_not_reach() {
    let Some(site) = Site::start() else { return };
    let value = "v".repeat(3_000);
    let member = || dialed_by(AGENT)[0].1.replace(":7403", "");
    site.while_all_lead(|| {
        filter(&format!("ip daddr {} tcp dport 7403 ip length > 1000 drop", member()));
        assert_eq!(put(site.socket(AGENT), "/v1/kv/large", &value).code(), "outcome_unknown");
        put(site.socket(AGENT), "/v1/kv/large", &value).expect(201);
        assert!(site.log(AGENT).contains("check the MTU"));

        filter(&format!("ip saddr {} tcp sport 7403 ip length > 1000 drop", member()));
        assert!(get(site.socket(AGENT), "/v1/kv/large").expect(200).text() == value);
    });
}
