//! Tests that members find each other when IP addresses change, and DNS is stale, slow or down.
//!
//! Each host has a network namespace on one bridge. Needs `ip` and `tc` of iproute2.

mod copies;

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use rustix::process::Signal;
use tempfile::TempDir;

use crate::support::agents::Agent;
use crate::support::harness::{
    Node, expect_ctl, has, in_namespaces, program, quorumctl, test_directory, wait_until,
};
use crate::support::workload::Load;

/// The first three hosts are the voters. Those after the learner have copies of their volumes.
const LEARNER: usize = 3;
const BY_NAME: &str = "q1,q2,q3";
/// An address on the bridge that drops all packets.
const BLACK_HOLE: &str = "10.77.0.250";

struct Lan {
    hosts: Vec<Node>,
    directory: TempDir,
}

#[track_caller]
fn sh(script: &str) {
    let output = Command::new("sh").args(["-ec", script]).output().unwrap();
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Returns a list of voters with these last bytes of their IP addresses.
fn by_ip([q1, q2, q3]: [usize; 3]) -> String {
    format!("q1=10.77.0.{q1}:7400,q2=10.77.0.{q2}:7400,q3=10.77.0.{q3}:7400")
}

impl Lan {
    /// Starts the voters at 10.77.0.1 to 3, with q1 as the leader. Returns `None` outside of the
    /// namespaces.
    fn start(list: &str) -> Option<Self> {
        if !has(&["ip", "tc"]) || !in_namespaces(&["--net"]) {
            return None;
        }
        let mut lan = Self { hosts: Vec::new(), directory: test_directory() };
        sh("ip link set lo up; ip link add bridge0 type bridge; ip link set bridge0 up");
        for host in 0..=LEARNER {
            lan.add_host(&format!("q{}", host + 1));
        }

        lan.set_dns("10.77.0.1 q1\n10.77.0.2 q2\n10.77.0.3 q3\n", "127.0.0.1");
        let (directory, quorumd) = (lan.directory.path().display(), program("quorumd"));
        sh(&format!(
            "cd {directory}; mount --bind hosts /etc/hosts; mount --bind resolv /etc/resolv.conf
             {} secret secret",
            quorumd.display()
        ));
        (0..LEARNER).for_each(|voter| lan.run_voter(voter, list));
        lan.hosts[..LEARNER].iter_mut().for_each(Node::until_ready);
        lan.elect(0);
        Some(lan)
    }

    /// Adds a host with the next IP address, and returns its index.
    fn add_host(&mut self, name: &str) -> usize {
        let host = self.hosts.len();
        sh(&format!(
            "ip netns add h{host}; ip link add p{host} type veth peer name e netns h{host}
             ip link set p{host} master bridge0 up
             ip -n h{host} link set lo up; ip -n h{host} link set e up"
        ));
        self.set_ip(host, host + 1);
        let home = self.file(&format!("q{}", host + 1));
        fs::create_dir(&home).unwrap();
        self.hosts.push(Node::new(name, &home));
        host
    }

    fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn set_ip(&self, host: usize, last_byte: usize) {
        sh(&format!(
            "ip -n h{host} -4 address flush dev e
             ip -n h{host} address add 10.77.0.{last_byte}/24 dev e
             ip -n h{host} neighbour replace {BLACK_HOLE} lladdr 02:00:00:00:00:01 dev e"
        ));
    }

    fn set_dns(&self, hosts: &str, server: &str) {
        fs::write(self.file("resolv"), format!("nameserver {server}\noptions timeout:30\n"))
            .unwrap();
        fs::write(self.file("hosts"), hosts).unwrap();
    }

    /// Makes each lookup take a minute.
    fn hang_dns(&self) {
        self.set_dns("", BLACK_HOLE);
    }

    fn run(&mut self, host: usize, options: &[&str]) {
        let Node { name, data, socket, .. } = &self.hosts[host];
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &format!("h{host}")]);
        if host > LEARNER {
            let own_dns = r#"mount --bind hosts-of-copies /etc/hosts && exec "$@""#;
            command.args(["sh", "-c", own_dns, "sh"]);
        }
        command
            .arg(program("quorumd"))
            .args(["run", "--name", name])
            .args(options)
            .current_dir(&self.directory);
        command.arg("--data-dir").arg(data).arg("--socket").arg(socket).env_remove("NOTIFY_SOCKET");
        self.hosts[host].spawn(command);
    }

    fn run_voter(&mut self, host: usize, list: &str) {
        self.run(host, &["--voters", list, "--bootstrap=auto", "--secret-file", "secret"]);
    }

    fn run_learner(&mut self) {
        self.run(LEARNER, &["--token-file", "token"]);
    }

    fn create_token(&self) {
        let output = quorumctl(&self.hosts[0].socket).args(["token", "create"]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        quorumd::support::os::replace_file(&self.file("token"), 0o600, output.stdout).unwrap();
    }

    fn add_learner(&mut self) {
        self.create_token();
        self.run_learner();
        self.hosts[LEARNER].until_ready();
        let file = self.hosts[LEARNER].data.join("tls/q4.member");
        wait_until("the learner remembers its address", || {
            fs::read_to_string(&file).ok()?.find("10.77.0.4:7400")
        });
    }

    fn elect(&self, voter: usize) {
        let node = &self.hosts[voter];
        wait_until("the voter leads", || {
            let transfer = ["members", "transfer-leader", &node.name];
            quorumctl(&node.socket).args(transfer).output().unwrap();
            (node.status()?["role"] == "leader").then_some(())
        });
    }

    fn lose(&mut self, host: usize) {
        self.hosts[host].kill();
        fs::remove_dir_all(&self.hosts[host].data).unwrap();
    }

    fn until_saved(&self, host: usize, ip: &str) {
        let file = self.hosts[host].data.join("peer-ips");
        wait_until("the IP is saved", || fs::read_to_string(&file).ok()?.find(&format!("{ip}\"")));
    }

    fn until_members_have(&self, host: usize, address: &str) {
        wait_until(&format!("a member has {address}"), || {
            self.hosts[host].get("/v1/members").json().to_string().find(address)
        });
    }

    fn until_linked(&self, host: usize) {
        wait_until("the host has all its links", || {
            let status = self.hosts[host].status()?;
            status["links"].as_array()?.iter().all(|it| it["connected"] == true).then_some(())
        });
    }
}

#[test]
#[ignore = "slow"]
fn members_restart_while_dns_hangs_even_with_a_damaged_file_or_a_new_ip() {
    let Some(mut lan) = Lan::start(BY_NAME) else { return };
    lan.add_learner();
    for (host, ip) in [(0, "10.77.0.2"), (0, "10.77.0.3"), (LEARNER, "10.77.0.1")] {
        lan.until_saved(host, ip);
    }

    lan.hosts.iter_mut().for_each(Node::kill);
    lan.hang_dns();
    fs::write(lan.hosts[1].data.join("peer-ips"), b"{\"q1\": \xff").unwrap();
    lan.set_ip(LEARNER, 14);
    (0..LEARNER).for_each(|voter| lan.run_voter(voter, BY_NAME));
    lan.run_learner();

    lan.hosts.iter_mut().for_each(Node::until_ready);
    lan.until_linked(1);
    lan.until_members_have(1, "10.77.0.14:7400");

    // `doctor` reaches the members where the links do.
    let cluster = lan.hosts[1].get("/v1/cluster").json();
    let members = cluster["members"].as_array().unwrap();
    assert!(members.iter().all(|member| member["status"].is_object()), "{cluster}");
}

#[test]
fn a_voter_with_a_new_ip_is_not_taken_for_a_copy_while_others_write() {
    let Some(mut lan) = Lan::start(BY_NAME) else { return };
    let load = Load::start(vec![lan.hosts[0].socket.clone()], 1);
    lan.until_saved(2, "10.77.0.1");
    lan.hosts[2].stop();
    lan.set_ip(2, 13);
    lan.set_dns("10.77.0.1 q1\n10.77.0.2 q2\n10.77.0.13 q3\n", "127.0.0.1");
    lan.run_voter(2, BY_NAME);
    lan.hosts[2].until_ready();
    lan.until_saved(0, "10.77.0.13");
    load.until_more(300);
    load.end();

    let log = lan.hosts[0].log();
    assert!(!log.contains("restored from a copy"), "{log}");
}

#[test]
fn voters_restart_in_turn_with_new_ips_while_dns_stays_stale() {
    let Some(mut lan) = Lan::start(BY_NAME) else { return };
    for voter in [2, 1, 0] {
        lan.until_saved(voter, if voter == 0 { "10.77.0.12" } else { "10.77.0.1" });
        lan.hosts[voter].stop();
        lan.set_ip(voter, 11 + voter);
        lan.run_voter(voter, BY_NAME);
        lan.hosts[voter].until_ready();
        lan.until_linked(voter);
    }
}

#[test]
#[ignore = "slow"]
fn a_successor_is_found_behind_stale_dns_and_keeps_its_name() {
    let Some(mut lan) = Lan::start(BY_NAME) else { return };
    lan.lose(2);
    lan.set_ip(2, 13);
    // It reaches only a follower, which tells the leader.
    lan.run_voter(2, "q1=10.77.0.99:7400,q2,q3");
    lan.hosts[2].until_ready();
    lan.until_members_have(2, "q3:7400");
}

#[test]
#[ignore = "slow"]
fn a_successor_with_a_newer_list_gets_in_although_it_is_interrupted() {
    let Some(mut lan) = Lan::start(&by_ip([1, 2, 3])) else { return };
    lan.lose(2);
    lan.set_ip(2, 13);

    // The hellos get through, but the log does not.
    sh("ip netns exec h0 tc qdisc add dev e root handle 1: htb
        ip netns exec h0 tc class add dev e parent 1: classid 1:1 htb rate 400kbit
        ip netns exec h0 tc filter add dev e parent 1: u32 match ip dst 10.77.0.13 flowid 1:1");
    for _ in 0..4 {
        lan.hosts[0].put("large", &"x".repeat(500_000));
    }
    lan.run_voter(2, &by_ip([1, 2, 13]));
    let state = lan.hosts[2].data.join("state.redb");
    wait_until("the successor has data", || state.exists().then_some(()));
    lan.hosts[2].signal(Signal::STOP);
    wait_until("the successor is given up", || {
        let members = lan.hosts[0].get("/v1/members").json();
        (members["members"].as_array()?.len() == 3).then_some(())
    });

    lan.elect(1);
    lan.hosts[2].signal(Signal::CONT);
    lan.hosts[2].until_ready();
    lan.until_members_have(2, "10.77.0.13:7400");
}

#[test]
#[ignore = "slow"]
fn a_learner_with_a_new_ip_finds_voters_that_were_all_replaced() {
    let Some(mut lan) = Lan::start(BY_NAME) else { return };
    lan.add_learner();
    lan.hosts[LEARNER].kill();
    for voter in [2, 1, 0] {
        lan.lose(voter);
        lan.run_voter(voter, BY_NAME);
        lan.hosts[voter].until_ready();
    }

    sh("ip netns exec h3 sh -c 'echo 1 >/proc/sys/net/ipv4/ip_nonlocal_bind'");
    lan.set_ip(LEARNER, 14);
    lan.run_learner();
    lan.hosts[LEARNER].until_ready();
    lan.until_members_have(0, "10.77.0.14:7400");
}

#[test]
#[ignore = "slow"]
fn a_learner_with_a_new_ip_finds_moved_voters_through_a_newer_token() {
    let Some(mut lan) = Lan::start(&by_ip([1, 2, 3])) else { return };
    lan.add_learner();
    lan.hosts.iter_mut().for_each(Node::kill);
    (0..=LEARNER).for_each(|host| lan.set_ip(host, 11 + host));
    (0..LEARNER).for_each(|voter| lan.run_voter(voter, &by_ip([11, 12, 13])));
    lan.hosts[0].until_ready();
    lan.until_members_have(0, "10.77.0.11:7400");

    lan.create_token();
    lan.run_learner();
    lan.hosts[LEARNER].until_ready();
}

#[test]
#[ignore = "slow"]
fn a_learner_whose_dns_hangs_keeps_empty_voters_from_bootstrapping() {
    let Some(mut lan) = Lan::start(BY_NAME) else { return };
    lan.add_learner();
    lan.until_linked(LEARNER);
    lan.hang_dns();
    (0..LEARNER).for_each(|voter| lan.lose(voter));

    (0..LEARNER).for_each(|voter| lan.run_voter(voter, &by_ip([1, 2, 3])));
    for voter in &lan.hosts[..LEARNER] {
        wait_until("the voter knows of the learner", || {
            voter.log().find("because q4 has the data")
        });
    }
}

#[test]
#[ignore = "slow"]
fn an_agent_changes_its_member_while_dns_hangs() {
    let Some(mut lan) = Lan::start(BY_NAME) else { return };
    sh(&format!(
        "ip address add 10.77.0.9/24 dev bridge0
         ip neighbour replace {BLACK_HOLE} lladdr 02:00:00:00:00:01 dev bridge0
         cd {}; {} agent-token token --members q1 --secret-file secret >key",
        lan.directory.path().display(),
        program("quorumd").display()
    ));
    let key = fs::read_to_string(lan.file("key")).unwrap();
    let rule = format!("{{keys: ['{}'], write: a}}", key.trim());
    for (index, node) in lan.hosts[..LEARNER].iter_mut().enumerate() {
        let config = format!(
            "name: {}\nvoters: [{BY_NAME}]\nsecret_file: ../secret\ndata_dir: data\n\
             bootstrap: auto\n\
             socket: {{path: s}}\nagents: {{listen: ':7403', rules: {{shop: {rule}}}}}\n",
            node.name
        );
        node.config = node.socket.with_file_name("q.yaml");
        fs::write(&node.config, config).unwrap();
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &format!("h{index}")]).arg(program("quorumd"));
        node.kill();
        node.run_as(command);
    }
    lan.hosts[..LEARNER].iter_mut().for_each(Node::until_ready);
    lan.until_linked(0);

    // The first agent learns of the others from its member. The second dials only its own names.
    lan.hosts[1].signal(Signal::STOP);
    let agents = ["--name=a", "--name=b --members=q1:7403,q2:7403"].map(|arguments| {
        let socket = tempfile::tempdir_in(&lan.directory).unwrap().keep().join("s");
        let arguments = arguments.split(' ').map(str::to_owned).collect();
        let mut agent = Agent { socket, token: lan.file("token"), arguments, process: None };
        agent.restart();
        agent
    });
    lan.hosts[1].signal(Signal::CONT);
    lan.hang_dns();
    lan.hosts[0].kill();
    for agent in &agents {
        expect_ctl(&agent.socket, 0, "put a 1 --retry-for 30s");
    }
}
