//! Makes hosts in network namespaces on one bridge, for the tests of virtual IPs and bad links.
//!
//! Needs `ip` of iproute2.

mod address;
mod flood;
mod paths;

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use quorumd::server::pki::Authority;
use tempfile::TempDir;

use crate::support::harness::{
    CLUSTER, Process, certify, mark_as_new, quorumd, test_directory, wait_until,
};
use crate::support::http::{put, try_ask};

const HOSTS: usize = 5;
/// The first hosts are voters, the others are learners.
const VOTERS: usize = 3;

/// The network namespaces: `bridge`, and one for each host. The kernel removes them together with
/// the namespaces in which the test runs.
struct Net;

#[track_caller]
fn ip(arguments: &str) {
    let output = Command::new("ip").args(arguments.split(' ')).stdin(Stdio::null()).output();
    let output = output.unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "ip {arguments}: {error}");
}

/// Returns the name of the namespace of a host.
fn name_of(host: usize) -> String {
    format!("h{host}")
}

impl Net {
    fn make() -> Self {
        ip("netns add bridge");
        ip("-n bridge link add name bridge0 type bridge");
        ip("-n bridge link set bridge0 up");
        for host in 0..HOSTS {
            let name = name_of(host);
            ip(&format!("netns add {name}"));
            ip(&format!("-n bridge link add p{host} type veth peer name e netns {name}"));
            ip(&format!("-n bridge link set p{host} master bridge0 up"));
            ip(&format!("-n {name} addr add 10.77.0.{}/24 dev e", host + 1));
            ip(&format!("-n {name} link set e up"));
            ip(&format!("-n {name} link set lo up"));
        }
        Self
    }

    /// Takes the link of a host out of the bridge, which the kernel of the host does not notice.
    fn cut(&self, host: usize) {
        ip(&format!("-n bridge link set p{host} nomaster"));
    }

    fn heal(&self, host: usize) {
        ip(&format!("-n bridge link set p{host} master bridge0 up"));
    }
}

/// Returns the same command in the namespace of a host. The process that it starts becomes the
/// program.
fn within(host: usize, command: &Command) -> Command {
    let mut within = Command::new("nsenter");
    within.arg(format!("--net=/run/netns/{}", name_of(host))).arg(command.get_program());
    within.args(command.get_args()).stdin(Stdio::null());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => within.env(name, value),
            None => within.env_remove(name),
        };
    }
    within
}

/// A host of the cluster.
struct Host {
    name: String,
    home: PathBuf,
    socket: PathBuf,
    daemon: Option<Process>,
}

impl Host {
    fn is_ready(&self) -> bool {
        try_ask(&self.socket, "GET /readyz", &[], b"").is_ok_and(|answer| answer.status == 200)
    }

    fn until_ready(&self) {
        wait_until("a daemon is ready", || self.is_ready().then_some(()));
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for log in ["log", "address.log"] {
                let text = fs::read_to_string(self.home.join(log)).unwrap_or_default();
                let lines: Vec<&str> = text.lines().collect();
                let last = lines[lines.len().saturating_sub(30)..].join("\n");
                eprintln!("---- {log} of {} ----\n{last}", self.name);
            }
        }
    }
}

/// The hosts and their files. The hosts are dropped first, because their processes use the files.
struct TestHosts {
    hosts: Vec<Host>,
    net: Net,
    /// The lines that all configurations share.
    config: String,
    _directory: TempDir,
}

/// Returns the voters as the configuration lists them.
fn voters() -> String {
    (1..=VOTERS).map(|n| format!("  n{n}: \"10.77.0.{n}:7443\"\n")).collect()
}

impl TestHosts {
    fn start_voters(net: Net, authority: &Authority, config: String) -> Self {
        let mut test_hosts = Self { hosts: Vec::new(), net, config, _directory: test_directory() };
        (0..VOTERS).for_each(|host| test_hosts.add(host, authority, &voters()));
        test_hosts.hosts.iter().for_each(Host::until_ready);
        test_hosts
    }

    /// Adds learners until the cluster has `hosts` members.
    fn add_learners(&mut self, authority: &Authority, hosts: usize) {
        let voters = voters();
        for host in VOTERS..hosts {
            let learner = format!("  n{0}: \"10.77.0.{0}:7443\"\n", host + 1);
            self.add(host, authority, &format!("{voters}{learner}"));
            let host = &self.hosts[host];
            wait_until("the new host waits to be added", || {
                let status = try_ask(&host.socket, "GET /v1/status", &[], b"").ok()?;
                status.text().contains("waiting_to_be_added").then_some(())
            });
        }
        let learners: Vec<String> = (VOTERS + 1..=hosts)
            .map(|n| format!("{{\"name\":\"n{n}\",\"address\":\"10.77.0.{n}:7443\"}}"))
            .collect();
        let wanted =
            format!("{{\"voters\":[\"n1\",\"n2\",\"n3\"],\"learners\":[{}]}}", learners.join(","));
        wait_until("the learners are added", || {
            let answer = put(&self.hosts[0].socket, "/v1/members", &wanted);
            (answer.status == 200 && !answer.text().contains("\"error\"")).then_some(())
        });
        self.hosts.iter().for_each(Host::until_ready);
    }

    fn add(&mut self, host: usize, authority: &Authority, members: &str) {
        let name = format!("n{}", host + 1);
        let home = self._directory.path().join(&name);
        fs::create_dir(&home).unwrap();
        certify(authority, &name, &home, "");
        mark_as_new(CLUSTER, &name, &home.join("node.crt"));
        let config = &self.config;
        let text = format!(
            "cluster: {CLUSTER}\nname: {name}\nlisten: \"10.77.0.{}:7443\"\nmembers:\n{members}\
             data_dir: {}\n{config}",
            host + 1,
            home.join("data").display()
        );
        fs::write(home.join("quorumd.yaml"), text).unwrap();
        let socket = home.join("s");
        self.hosts.push(Host { name, home, socket, daemon: None });
        self.run_daemon(host);
    }

    fn run_daemon(&mut self, host: usize) {
        self.run_daemon_as(host, quorumd());
    }

    fn run_daemon_as(&mut self, host: usize, mut command: Command) {
        let home = &self.hosts[host].home;
        let config = home.join("quorumd.yaml");
        let log = File::options().create(true).append(true).open(home.join("log")).unwrap();
        command.arg("run").arg("--config").arg(&config);
        command.args(["--exit-with-parent", &std::process::id().to_string()]);
        let mut within = within(host, &command);
        let daemon = within.stdout(log.try_clone().unwrap()).stderr(log);
        self.hosts[host].daemon = Some(Process::spawn(daemon));
    }
}
