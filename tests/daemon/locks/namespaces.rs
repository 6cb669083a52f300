//! Tests locks and elections with real partitions. Five network namespaces on one bridge are the
//! hosts, each with its own daemon. The test cuts off a host that holds a lock or an election,
//! again and again. The command on this host must end before a command on another host starts.
//!
//! Every host campaigns with `quorumctl lock` and `quorumctl elect`. The command that runs under
//! the lock, and a child of it, write the time to a file every two milliseconds. All use the clock
//! of this machine. Every second command ignores SIGTERM. A cut removes the link of a host from the
//! bridge, takes the link down, or drops the frames in one direction.
//!
//! ```text
//! QUORUMD_PARTITIONS=50 cargo test --test daemon namespaces:: -- --nocapture
//! QUORUMD_TEST_SEED=<seed> cargo test --test daemon namespaces::
//! ```
//!
//! Needs `ip` of iproute2.

mod address;
mod flood;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use quorumd::base::Rng;
use quorumd::server::pki::Authority;
use rustix::process::{Pid, Signal, kill_process_group};
use rustix::time::{ClockId, clock_gettime};
use tempfile::TempDir;

use crate::cluster::kill::random;
use crate::support::harness::{
    CLUSTER, Process, TEST_CONFIG, WAIT_TIMEOUT, certify, has, in_namespaces,
};
use crate::support::harness::{program, quorumd, test_directory, wait_for, wait_until};
use crate::support::http::{put, try_ask};

/// The number of partitions, unless `QUORUMD_PARTITIONS` is set.
const PARTITIONS: u64 = 6;
const HOSTS: usize = 5;
/// The first hosts are voters, the others are learners.
const VOTERS: usize = 3;
const TTL: &str = "2s";
/// The time within which another host must take over. It is long, because the machine may be busy.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(120);
/// The environment variable with the path of the file for `write_heartbeats_until_killed`.
const HEARTBEAT_FILE: &str = "QUORUMD_TEST_BEATS";
/// The commands of `quorumctl` that campaign, with the name of the lock and of the election.
const JOBS: [(&str, &str); 2] = [("lock", "job"), ("elect", "boss")];

/// The command that runs under a lock or an election: it writes the time and its token to a file
/// until it is killed. It does nothing if the environment variable is not set, as in a normal run
/// of the tests.
#[test]
fn write_heartbeats_until_killed() {
    let Some(path) = std::env::var_os(HEARTBEAT_FILE) else { return };
    let token = std::env::var("QUORUMD_TOKEN").unwrap();
    let mut file = File::options().create(true).append(true).open(path).unwrap();
    loop {
        // Each line is one write, because two processes share the file.
        file.write_all(format!("{} {token}\n", boottime()).as_bytes()).unwrap();
        std::thread::sleep(Duration::from_millis(2));
    }
}

fn boottime() -> u64 {
    let now = clock_gettime(ClockId::Boottime);
    u64::try_from(now.tv_sec).unwrap() * 1_000_000_000 + u64::try_from(now.tv_nsec).unwrap()
}

/// A way to cut off a host.
#[derive(Clone, Copy, Debug)]
enum Cut {
    /// The link of the host leaves the bridge, which the kernel of the host does not notice.
    Unplugged,
    /// The link of the host is down, which the kernel of the host notices.
    Down,
    /// Everything that the host sends is dropped.
    DropSent,
    /// Everything that is sent to the host is dropped.
    DropReceived,
}

/// The network namespaces: `bridge`, and one for each host. The kernel removes them together with
/// the namespaces in which the test runs.
struct Net {
    one_way: bool,
}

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

/// Runs nft in the namespace `bridge`. Returns false if it fails, because nft or its kernel modules
/// may be missing.
fn nft(rule: &str) -> bool {
    let mut command = Command::new("nsenter");
    command.args(["--net=/run/netns/bridge", "nft"]).args(rule.split(' '));
    command.output().is_ok_and(|output| output.status.success())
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
        let one_way = nft("add table bridge q")
            && nft("add chain bridge q f { type filter hook forward priority 0 ; }");
        Self { one_way }
    }

    fn cut(&self, host: usize, how: Cut) {
        match how {
            Cut::Unplugged => ip(&format!("-n bridge link set p{host} nomaster")),
            Cut::Down => ip(&format!("-n bridge link set p{host} down")),
            Cut::DropSent => {
                assert!(nft(&format!("add rule bridge q f iifname p{host} drop")));
            }
            Cut::DropReceived => {
                assert!(nft(&format!("add rule bridge q f oifname p{host} drop")));
            }
        }
    }

    fn heal(&self, host: usize) {
        ip(&format!("-n bridge link set p{host} master bridge0 up"));
        if self.one_way {
            assert!(nft("flush chain bridge q f"));
        }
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

/// A host of the cluster. Dropping it ends its campaigns before its daemon.
struct Host {
    name: String,
    home: PathBuf,
    socket: PathBuf,
    campaigns: Vec<Process>,
    daemon: Option<Process>,
}

impl Host {
    fn heartbeat_file(&self, job: &str) -> PathBuf {
        self.home.join(format!("{job}.beats"))
    }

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
            for log in ["log", "job.log", "boss.log", "address.log"] {
                let text = fs::read_to_string(self.home.join(log)).unwrap_or_default();
                let lines: Vec<&str> = text.lines().collect();
                let last = lines[lines.len().saturating_sub(30)..].join("\n");
                eprintln!("---- {log} of {} ----\n{last}", self.name);
            }
        }
        for campaign in &self.campaigns {
            let group = i32::try_from(campaign.0.id()).ok().and_then(Pid::from_raw);
            // Fails only if the group has ended already.
            let _ = group.map(|group| kill_process_group(group, Signal::KILL));
        }
        self.campaigns.clear();
        self.daemon.take();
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

    fn start(net: Net) -> Self {
        let authority = Authority::create(CLUSTER).unwrap();
        // Five daemons and their commands run beside other tests. Longer timeouts keep a busy
        // machine from causing elections.
        let config = TEST_CONFIG.replace("300ms", "1s").replace("60ms", "200ms");
        let mut test_hosts = Self::start_voters(net, &authority, config);
        test_hosts.add_learners(&authority, HOSTS);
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
        let config = &self.config;
        let text = format!(
            "cluster: {CLUSTER}\nname: {name}\nlisten: \"10.77.0.{}:7443\"\nmembers:\n{members}\
             data_dir: {}\n{config}",
            host + 1,
            home.join("data").display()
        );
        fs::write(home.join("quorumd.yaml"), text).unwrap();
        let socket = home.join("s");
        self.hosts.push(Host { name, home, socket, campaigns: Vec::new(), daemon: None });
        self.run_daemon(host);
    }

    fn run_daemon(&mut self, host: usize) {
        let home = &self.hosts[host].home;
        let config = home.join("quorumd.yaml");
        let log = File::options().create(true).append(true).open(home.join("log")).unwrap();
        let mut command = quorumd();
        command.arg("run").arg("--config").arg(&config);
        command.args(["--exit-with-parent", &std::process::id().to_string()]);
        let mut within = within(host, &command);
        let daemon = within.stdout(log.try_clone().unwrap()).stderr(log);
        self.hosts[host].daemon = Some(Process::spawn(daemon));
    }

    /// Starts a campaign for the lock and one for the election on each host. A campaign begins
    /// again when its command has ended.
    fn campaign(&mut self) {
        for host in 0..HOSTS {
            for (command, job) in JOBS {
                let place = &self.hosts[host];
                let mut shell = Command::new("sh");
                shell.arg("-c").arg(CAMPAIGN_SCRIPT).arg(program("quorumctl"));
                shell.args([command, job, TTL]).arg(std::env::current_exe().unwrap());
                let mut within = within(host, &shell);
                within
                    .env("QUORUMD_SOCKET", &place.socket)
                    .env(HEARTBEAT_FILE, place.heartbeat_file(job));
                let log = place.home.join(format!("{job}.log"));
                let log = File::options().create(true).append(true).open(log).unwrap();
                // The process has its own group, so that its descendants can be killed with it.
                within.stdout(Stdio::null()).stderr(log).process_group(0);
                let process = Process::spawn(&mut within);
                self.hosts[host].campaigns.push(process);
            }
        }
    }

    /// Returns the newest token with which a command ran for this job, and the host of the command.
    fn newest(&self, job: &str) -> Option<(u64, usize)> {
        let last = |host: &Host| last_token(&host.heartbeat_file(job));
        let all = self.hosts.iter().enumerate();
        all.filter_map(|(at, host)| Some((last(host)?, at))).max()
    }
}

/// Runs `quorumctl` in a loop. Its command ignores SIGTERM every second time.
const CAMPAIGN_SCRIPT: &str = r#"
program=$4
turn=$$
while :; do
    turn=$((turn + 1))
    held='"$0" "$@" & exec "$0" "$@"'
    [ $((turn % 2)) = 0 ] && held="trap '' TERM; $held"
    "$0" "$1" "$2" --ttl "$3" -- sh -c "$held" "$program" \
        --exact locks::namespaces::write_heartbeats_until_killed --nocapture --test-threads 1
    sleep 0.1
done"#;

/// Returns the token in the last complete line of a file.
fn last_token(path: &Path) -> Option<u64> {
    let mut file = File::open(path).ok()?;
    let length = file.metadata().ok()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(200))).ok()?;
    let mut tail = Vec::new();
    file.read_to_end(&mut tail).ok()?;
    let line = String::from_utf8_lossy(&tail);
    let line = line.trim_end_matches(|c| c != '\n').trim_end().rsplit('\n').next()?.to_owned();
    line.split_once(' ')?.1.parse().ok()
}

/// The host on which a command ran with one token, and the first and last time that it wrote.
#[derive(Clone, Copy, Debug)]
struct CommandRun {
    first: u64,
    last: u64,
    host: usize,
}

/// Returns when and where commands ran for this job, by token.
fn held(test_hosts: &TestHosts, job: &str) -> BTreeMap<u64, CommandRun> {
    let mut all: BTreeMap<u64, CommandRun> = BTreeMap::new();
    for (at, host) in test_hosts.hosts.iter().enumerate() {
        let text = fs::read_to_string(host.heartbeat_file(job)).unwrap_or_default();
        for line in text.lines() {
            let (time, token) = line.split_once(' ').unwrap_or_else(|| panic!("{line:?}"));
            let (time, token): (u64, u64) = (time.parse().unwrap(), token.parse().unwrap());
            let held = all.entry(token).or_insert(CommandRun { first: time, last: time, host: at });
            assert_eq!(held.host, at, "{job}: token {token} on two hosts");
            held.first = held.first.min(time);
            held.last = held.last.max(time);
        }
    }
    all
}

/// Checks that no two commands ran for this job at the same time, and that each later one had a
/// greater token. Returns, in ascending order, how long no command ran between two hosts.
fn gaps(test_hosts: &TestHosts, job: &str) -> Vec<Duration> {
    let all: Vec<(u64, CommandRun)> = held(test_hosts, job).into_iter().collect();
    let mut gaps = Vec::new();
    for pair in all.windows(2) {
        let [(token, one), (later, other)] = pair else { unreachable!("windows of two") };
        assert!(
            one.last < other.first,
            "{job}: {} ran with token {token} until {}, {} with {later} from {}: {} us overlap",
            test_hosts.hosts[one.host].name,
            one.last,
            test_hosts.hosts[other.host].name,
            other.first,
            (one.last - other.first) / 1_000
        );
        if one.host != other.host {
            gaps.push(Duration::from_nanos(other.first - one.last));
        }
    }
    gaps.sort();
    gaps
}

fn partitions() -> u64 {
    let given = std::env::var("QUORUMD_PARTITIONS").ok();
    given.map_or(PARTITIONS, |given| given.parse().expect("QUORUMD_PARTITIONS is a number"))
}

#[test]
fn command_on_a_cut_off_host_ends_before_another_host_starts_one() {
    if !has(&["ip"]) || !in_namespaces(&["--net"]) {
        return;
    }
    let mut rng = random();
    let begun = Instant::now();
    let mut test_hosts = TestHosts::start(Net::make());
    test_hosts.campaign();
    for (_, job) in JOBS {
        wait_until("a command runs", || test_hosts.newest(job));
    }
    let kinds = match test_hosts.net.one_way {
        true => &[Cut::Unplugged, Cut::Down, Cut::DropSent, Cut::DropReceived][..],
        false => &[Cut::Unplugged, Cut::Down],
    };
    eprintln!("{HOSTS} hosts are ready after {:?}, cuts: {kinds:?}", begun.elapsed());
    for round in 0..partitions() {
        wait_for(Duration::from_millis(rng.below(800)), "a random time passes");
        partition(&test_hosts, &mut rng, round, kinds);
    }
    for (_, job) in JOBS {
        let gaps = gaps(&test_hosts, job);
        assert!(!gaps.is_empty(), "{job} never moved to another host");
        eprintln!(
            "{job}: moved {} times to another host; no command ran for {:?} at least, {:?} at the \
             median, {:?} at most",
            gaps.len(),
            gaps[0],
            gaps[gaps.len() / 2],
            gaps[gaps.len() - 1]
        );
    }
    eprintln!("{} partitions in {:?}", partitions(), begun.elapsed());
}

/// Cuts off the host that holds one of the jobs, waits until other hosts have taken over all its
/// jobs, and heals the cut.
fn partition(test_hosts: &TestHosts, rng: &mut Rng, round: u64, kinds: &[Cut]) {
    let (_, chosen) = JOBS[rng.below(2) as usize];
    let before: Vec<(&str, (u64, usize))> = JOBS
        .iter()
        .map(|(_, job)| (*job, test_hosts.newest(job).expect("a command has run")))
        .collect();
    let (_, (_, away)) =
        *before.iter().find(|(job, _)| *job == chosen).expect("the job is in the list");
    let how = kinds[rng.below(kinds.len() as u64) as usize];
    let cut = Instant::now();
    test_hosts.net.cut(away, how);
    let mut took = Vec::new();
    for (job, (token, host)) in before {
        if host == away {
            let deadline = cut + TAKEOVER_TIMEOUT;
            let next = loop {
                if let Some(next) = test_hosts.newest(job).filter(|(newer, _)| *newer > token) {
                    break next;
                }
                assert!(
                    Instant::now() < deadline,
                    "{job} did not move from n{} after the cut {how:?}",
                    away + 1
                );
                std::thread::sleep(Duration::from_millis(10));
            };
            took.push(format!("{job} on n{} after {:?}", next.1 + 1, cut.elapsed()));
        }
    }
    test_hosts.net.heal(away);
    eprintln!("{round}: n{} {how:?}: {}", away + 1, took.join(", "));
    let healed = Instant::now();
    test_hosts.hosts[away].until_ready();
    assert!(healed.elapsed() < WAIT_TIMEOUT);
}
