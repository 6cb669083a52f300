//! Makes clusters under test: a directory, certificates, configurations, and one process for each
//! node. No process outlives its test.
//!
//! Tests wait with [`wait_until`]: for a condition, with a deadline.

use std::fs::{self, File};
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use quorumd::server::enroll::MemberFile;
use quorumd::server::pki::{Authority, Validity};
use rustix::net::sockopt::set_socket_reuseaddr;
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, getsockname, socket_with};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use crate::support::agents::Agent;
use crate::support::http::{Answer, get, put, try_ask};
use crate::support::network::Network;
use crate::support::{machine, sidecar};

/// The name of every cluster under test.
pub const CLUSTER: &str = "blue";
/// The time after which a wait fails.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// The TTL of a lease in a test that needs no expiry. No stall of the machine ends such a lease,
/// and no expiry can hide a missing release.
pub const LONG_TTL: &str = "10m";
/// Time between two checks of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// One day, which is how long most certificates under test are valid.
pub const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// Repeats `condition` until it returns a value, and returns that value. Panics after
/// [`WAIT_TIMEOUT`]. `what` says what the test waits for, such as "the node is ready".
#[track_caller]
pub fn wait_until<T>(what: &str, condition: impl FnMut() -> Option<T>) -> T {
    wait_within(WAIT_TIMEOUT, what, condition)
}

/// Like [`wait_until`], for something that the manual allows to take as long as `limit`.
#[track_caller]
pub fn wait_within<T>(limit: Duration, what: &str, mut condition: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + limit;
    loop {
        if let Some(found) = condition() {
            return found;
        }
        assert!(Instant::now() < deadline, "timed out after {limit:?}, waiting until {what}");
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Waits for a fixed time, because something that takes this long happens elsewhere. `what` says
/// what happens.
pub fn wait_for(span: Duration, what: &str) {
    let begun = Instant::now();
    wait_until(what, || (begun.elapsed() >= span).then_some(()));
}

/// Returns the path of `quorumd` or `quorumctl`. Cargo passes the path to the tests. `.ci/runner`
/// passes the path of a copy that every user can run.
pub fn program(name: &str) -> PathBuf {
    let path = std::env::var_os(format!("CARGO_BIN_EXE_{name}"));
    path.expect("`cargo test` sets the paths of the programs").into()
}

/// Returns the `quorumctl` in the directory `QUORUMD_RELEASED`, and otherwise today's.
pub fn released_quorumctl() -> PathBuf {
    let directory = std::env::var_os("QUORUMD_RELEASED");
    directory.map_or_else(|| program("quorumctl"), |it| PathBuf::from(it).join("quorumctl"))
}

/// Returns the path of a file or folder of the repository.
pub fn repository(path: &str) -> PathBuf {
    let root = std::env::var_os("CARGO_MANIFEST_DIR");
    PathBuf::from(root.expect("`cargo test` sets the path of the repository")).join(path)
}

/// Returns the name of the calling test. The thread of a test has the same name.
fn this_test() -> String {
    std::thread::current().name().expect("the thread of a test has a name").to_owned()
}

/// Prints to standard error why the calling test, or a part of it, is skipped. `eprintln!` would
/// show this line only if the test failed.
pub fn report_skipped(reason: &str) {
    let line = format!("NOT TESTED: {}: {reason}\n", this_test());
    std::io::stderr().write_all(line.as_bytes()).unwrap();
}

/// Leaves the calling test to root: prints the reason, and adds the test to the list of tests that
/// `.ci/runner` runs again as root.
pub fn leave_to_root(reason: &str) {
    if rustix::process::geteuid().is_root() {
        return report_missing(reason);
    }
    report_skipped(reason);
    if let Some(list) = std::env::var_os("QUORUMD_LEFT_TO_ROOT") {
        let mut list = File::options().create(true).append(true).open(list).unwrap();
        list.write_all(format!("{}\n", this_test()).as_bytes()).unwrap();
    }
}

/// Reports that the calling test lacks a program or a privilege. That fails it in `.ci/run`.
pub fn report_missing(reason: &str) {
    assert!(std::env::var_os("QUORUMD_REQUIRE_PROGRAMS").is_none(), "{reason}");
    report_skipped(reason);
}

/// Returns true if all of these programs are installed. Otherwise see [`report_missing`].
pub fn has(programs: &[&str]) -> bool {
    programs.iter().all(|program| {
        let mut command = Command::new(program);
        command.arg("--version").stdout(Stdio::null()).stderr(Stdio::null());
        let found = command.status().is_ok();
        if !found {
            report_missing(&format!("{program} is not installed"));
        }
        found
    })
}

/// Returns true if the test runs as root. Otherwise the test is left to root.
pub fn is_root() -> bool {
    let root = rustix::process::geteuid().is_root();
    if !root {
        leave_to_root("only root can run this test");
    }
    root
}

/// Returns true if the calling test runs as root in namespaces of its own. Otherwise starts the
/// test program again in such namespaces, with this test alone, and returns false when the test has
/// passed there.
///
/// Most systems let every user make namespaces and be root in them. On other systems the test is
/// left to root. The test can mount file systems, and `/run` is empty. `more` are options of
/// unshare(1) for further namespaces.
pub fn in_namespaces(more: &[&str]) -> bool {
    const INSIDE: &str = "QUORUMD_TEST_IN_NAMESPACES";
    if std::env::var_os(INSIDE).is_some() {
        return true;
    }
    if !has(&["unshare"]) {
        return false;
    }
    machine::share();
    let unshare = || {
        let mut command = Command::new("unshare");
        if !rustix::process::geteuid().is_root() {
            command.arg("--map-root-user");
        }
        command.arg("--mount").args(more).env(INSIDE, "1");
        command.args(["sh", "-c", "mount -t tmpfs tmpfs /run && exec \"$@\"", "sh"]);
        command
    };
    let tried = unshare().arg("true").output().unwrap();
    if !tried.status.success() {
        let error = String::from_utf8_lossy(&tried.stderr);
        leave_to_root(&format!("this user cannot make namespaces: {}", error.trim()));
        return false;
    }
    let shown = std::env::args().filter(|argument| argument == "--nocapture");
    let mut again = unshare();
    again.arg(std::env::current_exe().unwrap()).args(shown);
    again.args(["--include-ignored", "--exact", &this_test()]);
    let output = again.stderr(Stdio::inherit()).output().unwrap();
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && said.contains(" 1 passed"), "in namespaces:\n{said}");
    false
}

/// Creates a temporary directory. Its path is short enough for the path of a socket in it.
pub fn test_directory() -> TempDir {
    machine::share();
    tempfile::Builder::new().prefix("q").tempdir().unwrap()
}

/// A loopback port that is reserved as long as this value exists. Its socket is bound but never
/// listens, and the address is reusable. So a daemon can listen on the port at any time.
pub struct Port {
    _socket: OwnedFd,
    pub address: SocketAddr,
}

impl Port {
    pub fn reserve() -> Self {
        // Otherwise each program would start with the ports of all running tests as open files.
        let flags = SocketFlags::CLOEXEC;
        let socket = socket_with(AddressFamily::INET, SocketType::STREAM, flags, None).unwrap();
        set_socket_reuseaddr(&socket, true).unwrap();
        bind(&socket, &SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).unwrap();
        let address = SocketAddr::try_from(getsockname(&socket).unwrap()).unwrap();
        Self { _socket: socket, address }
    }
}

/// The options of a cluster under test.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// True if the connections between nodes go through a [`Network`].
    pub proxied: bool,
    /// Lines that are added to the configuration of each node.
    pub more: String,
    /// Certificates of further CAs that the nodes trust, as PEM.
    pub more_roots: String,
    /// The number of nodes. `None` means three.
    pub size: Option<usize>,
    /// The folder that contains the data directories of the nodes. `None` means that each node
    /// keeps its data beside its configuration.
    pub data: Option<PathBuf>,
}

/// A cluster of real processes. Dropping it kills them.
pub struct Cluster {
    pub nodes: Vec<Node>,
    pub authority: Authority,
    pub network: Option<Network>,
    pub directory: TempDir,
}

/// One node: its files, and its process while it runs.
pub struct Node {
    pub name: String,
    pub home: PathBuf,
    pub data: PathBuf,
    /// The socket of the sidecar: see `sidecar.rs`.
    pub socket: PathBuf,
    pub config: PathBuf,
    pub port: Port,
    /// The newest format that the program can read: see `upgrade.rs`.
    pub format: u32,
    child: Option<Child>,
    pub(super) agent: Option<Agent>,
    pub(super) agent_port: Option<Port>,
}

impl Cluster {
    /// Starts a cluster of three nodes, and waits until they are ready.
    pub fn start() -> Self {
        Self::with(&Options::default())
    }

    pub fn with(options: &Options) -> Self {
        let mut cluster = Self::prepare(options);
        for node in 0..cluster.nodes.len() {
            cluster.run(node);
        }
        cluster.nodes.iter_mut().for_each(Node::until_ready);

        // A follower is ready as soon as it reaches the leader, even without its other peers.
        for node in &cluster.nodes {
            wait_until("the node is connected to all peers", || {
                let notes = node.status()?["health"].to_string();
                (!notes.contains("peer_unreachable")).then_some(())
            });
        }
        cluster
    }

    /// Makes everything that a cluster needs, but starts no process.
    pub fn prepare(options: &Options) -> Self {
        let mut cluster = Self::prepare_members(options);
        sidecar::prepare(&mut cluster);
        cluster
    }

    pub(super) fn prepare_members(options: &Options) -> Self {
        let directory = test_directory();
        let authority = Authority::create(CLUSTER).unwrap();
        let ports: Vec<Port> = (0..options.size.unwrap_or(3)).map(|_| Port::reserve()).collect();
        let targets: Vec<SocketAddr> = ports.iter().map(|port| port.address).collect();
        let network = options.proxied.then(|| Network::start(&targets));
        let addresses = network.as_ref().map_or(targets, Network::addresses);
        let members: String = (1..)
            .zip(&addresses)
            .map(|(number, address)| format!("  n{number}: \"{address}\"\n"))
            .collect();
        let mut cluster = Self { nodes: Vec::new(), authority, network, directory };
        for port in ports {
            cluster.make_node(port, &members, options);
        }
        for node in &cluster.nodes {
            mark_as_new(CLUSTER, &node.name, &node.home.join("node.crt"));
        }
        cluster
    }

    fn make_node(&mut self, port: Port, members: &str, options: &Options) {
        let name = format!("n{}", self.nodes.len() + 1);
        let home = self.directory.path().join(&name);
        fs::create_dir(&home).unwrap();
        certify(&self.authority, &name, &home, &options.more_roots);
        let data = options.data.as_ref().map_or(home.join("data"), |data| data.join(&name));
        let text = format!(
            "cluster: {CLUSTER}\nname: {name}\nlisten: \"{}\"\nmembers:\n{members}\
             data_dir: {}\n{TEST_CONFIG}{}",
            port.address,
            data.display(),
            options.more
        );
        fs::write(home.join("quorumd.yaml"), text).unwrap();
        let (socket, config) = (home.join("s"), home.join("quorumd.yaml"));
        self.nodes.push(Node {
            name,
            home,
            data,
            socket,
            config,
            port,
            format: quorumd::engine::wire::FORMAT,
            child: None,
            agent: None,
            agent_port: None,
        });
    }

    /// Starts one more node, which waits to be added to the cluster. Returns its index.
    pub fn start_new_node(&mut self) -> usize {
        let port = Port::reserve();
        let number = self.nodes.len() + 1;
        let listed = self.nodes.iter().map(|node| (&node.name, node.port.address));
        let mut members: String =
            listed.map(|(name, address)| format!("  {name}: \"{address}\"\n")).collect();
        members += &format!("  n{number}: \"{}\"\n", port.address);
        self.make_node(port, &members, &Options::default());
        self.run(number - 1);
        self.nodes[number - 1].until_waiting();
        number - 1
    }

    /// Starts the process of a node.
    pub fn run(&mut self, node: usize) {
        let pid = self.nodes[node].run();
        if let Some(network) = &self.network {
            network.set_pid(node, pid);
        }
    }

    /// Starts the process of a node that must fail to start. Returns its exit code and what it
    /// logged.
    pub fn run_until_refused(&mut self, node: usize) -> (Option<i32>, String) {
        let before = self.nodes[node].log().len();
        self.run(node);
        let status = self.nodes[node].until_ended();
        (status.code(), self.nodes[node].log().split_off(before))
    }

    /// Starts the process of a node that ran before, and waits until the node is ready.
    pub fn restart_node(&mut self, node: usize) {
        self.run(node);
        self.nodes[node].until_ready();
    }

    pub fn socket(&self, node: usize) -> &Path {
        &self.nodes[node].socket
    }

    pub fn sockets(&self) -> Vec<PathBuf> {
        self.nodes.iter().map(|node| node.socket.clone()).collect()
    }

    /// Waits until all of these nodes name the same leader, and it is one of them. Returns the
    /// leader.
    pub fn agreed_leader(&self, nodes: &[usize]) -> usize {
        wait_until("the nodes agree on a leader", || {
            let mut named = nodes.iter().map(|node| {
                let leader = self.nodes[*node].status()?["leader"].as_str()?.to_owned();
                self.nodes.iter().position(|node| node.name == leader)
            });
            let leader = named.next()??;
            (nodes.contains(&leader) && named.all(|other| other == Some(leader))).then_some(leader)
        })
    }

    pub fn leader(&self) -> usize {
        self.agreed_leader(&[0, 1, 2])
    }

    /// Makes a node the leader, and returns its term. A busy machine can end that term at any time.
    #[track_caller]
    pub fn transfer_leader(&self, node: usize) -> u64 {
        let node = &self.nodes[node];
        let line = format!("members transfer-leader {}", node.name);
        let said = expect_ctl(&node.admin_socket(), 0, &line);
        let term = said.split_once("(term ").and_then(|(_, rest)| rest.split_once(')'));
        term.unwrap_or_else(|| panic!("no term in {said:?}")).0.parse().unwrap()
    }

    /// Returns the other two nodes of a cluster of three.
    pub fn others(&self, node: usize) -> [usize; 2] {
        [(node + 1) % 3, (node + 2) % 3]
    }

    /// Waits until all nodes have applied the same entries, and checks that their states are equal.
    /// Returns the status of one node. Nothing may write to the cluster meanwhile.
    #[track_caller]
    pub fn until_states_agree(&self) -> Value {
        // A status may be older than the state that reads return. It counts only if it has reached
        // the newest revision that could be read before.
        let readable = self.nodes.iter().map(|node| {
            node.until_readable();
            get(&node.socket, "/v1/kv?prefix=-").expect(200).number("quorumd-revision")
        });
        let readable = readable.max();
        let states: Vec<Value> = wait_until("all nodes have applied the same entries", || {
            let states: Option<Vec<Value>> = self.nodes.iter().map(Node::status).collect();
            let states = states?;
            let applied = |status: &Value| status["applied_index"].clone();
            let is_new = |status: &Value| status["revision"].as_u64() >= readable;
            let equal = states.iter().all(|other| applied(other) == applied(&states[0]));
            (equal && states.iter().all(is_new)).then_some(states)
        });
        for state in &states {
            for field in ["digest", "revision"] {
                let (one, other) = (&states[0][field], &state[field]);
                assert_eq!(one, other, "{field} of {}: {states:#?}", state["node"]);
            }
        }
        states.into_iter().next().unwrap()
    }
}

/// The part that is the same in every configuration under test. Timers are short, because tests
/// wait for them.
pub const TEST_CONFIG: &str = "\
tls: {cert: node.crt, key: node.key, ca: ca.crt}
socket: {path: s, mode: \"0600\"}
raft: {election_timeout: \"300ms\", heartbeat_interval: \"60ms\"}
log: {level: info, format: text}
shutdown_grace: 5s
";

/// Writes the certificate and the key of the node `name`, and the CAs that it trusts.
pub fn certify(authority: &Authority, name: &str, home: &Path, more_roots: &str) {
    // Valid for long enough that no node warns about the certificate.
    let issued = authority.issue(name, Validity::from_now(90 * DAY)).unwrap();
    issued.save(&home.join("node.crt"), &home.join("node.key")).unwrap();
    let roots = authority.certificate_pem().to_owned() + more_roots;
    fs::write(home.join("ca.crt"), roots).unwrap();
}

/// Lets the node with this certificate form a cluster without `quorumctl bootstrap`, as `quorumd
/// dev` does.
pub fn mark_as_new(cluster: &str, name: &str, certificate: &Path) {
    MemberFile::new(cluster, name, certificate, certificate).write_as_new().unwrap();
}

/// Returns a command that runs `quorumd` with an empty standard input.
pub fn quorumd() -> Command {
    let mut command = Command::new(program("quorumd"));
    command.stdin(Stdio::null()).env_remove("NOTIFY_SOCKET").env_remove("QUORUMD_LOG");
    command
}

/// Returns a command that runs `quorumctl` with the daemon at `socket`. Signals have their default
/// effect, even if the tests were started by nohup(1) or by a shell without job control, which
/// ignore some signals.
pub fn quorumctl(socket: &Path) -> Command {
    let mut command = Command::new("env");
    command.arg("--default-signal=HUP,INT,QUIT,TERM").arg(program("quorumctl"));
    command.stdin(Stdio::null()).env("QUORUMD_SOCKET", socket);
    command
}

/// Runs `quorumctl` until it ends. Returns its exit status, its output and its errors.
pub fn ctl(socket: &Path, arguments: &[&str]) -> (Option<i32>, String, String) {
    let output = quorumctl(socket).args(arguments).output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (output.status.code(), text(&output.stdout), text(&output.stderr))
}

/// Runs `quorumctl` with the words of `line`, checks its exit status, and returns what it printed.
#[track_caller]
pub fn expect_ctl(socket: &Path, status: i32, line: &str) -> String {
    let (code, out, err) = ctl(socket, &Vec::from_iter(line.split(' ')));
    assert_eq!(code, Some(status), "{line}: {out}{err}");
    out + &err
}

/// Sends a signal to a process of this test.
pub fn signal(pid: u32, signal: Signal) {
    let pid = Pid::from_raw(i32::try_from(pid).unwrap()).unwrap();
    kill_process(pid, signal).unwrap();
}

/// A child process. Dropping it kills the process.
pub struct Process(pub Child);

impl Process {
    pub fn spawn(command: &mut Command) -> Self {
        Self(command.spawn().unwrap())
    }

    /// Waits until the process has ended.
    #[track_caller]
    pub fn until_ended(&mut self) -> ExitStatus {
        wait_until("the process ends", || self.0.try_wait().unwrap())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Fails only if the process has ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Node {
    /// Creates a node in `home`, without a configuration.
    pub fn new(name: &str, home: &Path) -> Self {
        let at = |name: &str| home.join(name);
        let (data, socket, config) = (at("data"), at("s"), at("etc/quorumd.yaml"));
        let (name, home, port) = (name.to_owned(), home.to_owned(), Port::reserve());
        Self {
            name,
            home,
            data,
            socket,
            config,
            port,
            format: quorumd::engine::wire::FORMAT,
            child: None,
            agent: None,
            agent_port: None,
        }
    }

    /// Starts the process. The kernel kills it when the calling thread ends, which is the thread of
    /// the test.
    pub fn run(&mut self) -> u32 {
        self.run_as(quorumd())
    }

    /// Like [`run`](Self::run), with a command that ends with the daemon's program.
    pub fn run_as(&mut self, mut command: Command) -> u32 {
        command.arg("run").arg("--config").arg(&self.config);
        self.spawn(command)
    }

    /// Like [`run`](Self::run), with a whole command line of `quorumd run`.
    pub fn spawn(&mut self, mut command: Command) -> u32 {
        assert!(self.child.is_none(), "{} runs already", self.name);
        let log = File::options().create(true).append(true).open(self.log_path()).unwrap();
        let child = command
            .args(["--exit-with-parent", &std::process::id().to_string()])
            .env("QUORUMD_FORMAT", self.format.to_string())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        let pid = child.id();
        self.child = Some(child);
        self.agent.iter_mut().for_each(Agent::spawn);
        pid
    }

    pub fn pid(&self) -> u32 {
        self.child.as_ref().expect("the node runs").id()
    }

    /// Returns the socket for an operator's requests, which no agent offers.
    pub fn admin_socket(&self) -> PathBuf {
        if self.agent.is_some() { self.home.join("s") } else { self.socket.clone() }
    }

    /// Returns the node's Raft term.
    pub fn term(&self) -> u64 {
        self.status().expect("the node responds")["term"].as_u64().unwrap()
    }

    /// Returns the value of a metric without labels.
    pub fn metric(&self, name: &str) -> u64 {
        let metrics = self.get("/metrics").expect(200);
        let value = |line: &str| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok();
        metrics.text().lines().find_map(value).unwrap()
    }

    pub fn log_path(&self) -> PathBuf {
        self.home.join("log")
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.log_path()).unwrap_or_default()
    }

    /// Waits until the log has these words, because a line can follow the response that it
    /// explains. The log also has the lines of earlier runs.
    #[track_caller]
    pub fn until_logged(&self, words: &str) {
        self.until_logged_after("", words);
    }

    /// Like [`Self::until_logged`], but skips the lines in `earlier`, a result of [`Self::log`].
    #[track_caller]
    pub fn until_logged_after(&self, earlier: &str, words: &str) {
        wait_until(&format!("{} logs {words:?}", self.name), || {
            self.log().strip_prefix(earlier)?.find(words)
        });
    }

    pub fn signal(&self, sent: Signal) {
        if let Some(Agent { process: Some(agent), .. }) = &self.agent {
            signal(agent.0.id(), sent);
        }
        signal(self.pid(), sent);

        // The daemon keeps working until one of its threads gets a processor and takes the signal.
        if sent == Signal::STOP {
            let is_stopped = |thread: fs::DirEntry| {
                fs::read_to_string(thread.path().join("stat")).is_ok_and(|it| it.contains(") T "))
            };
            wait_until("the daemon is stopped", || {
                let threads = fs::read_dir(format!("/proc/{}/task", self.pid())).unwrap();
                threads.flatten().any(is_stopped).then_some(())
            });
        }
    }

    /// Kills the process with SIGKILL, if it runs.
    pub fn kill(&mut self) {
        self.agent.iter_mut().for_each(Agent::kill);
        if let Some(mut child) = self.child.take() {
            // Fails only if the process has ended already.
            let _ = child.kill();
            child.wait().unwrap();
        }
    }

    /// Waits until the process has ended.
    #[track_caller]
    pub fn until_ended(&mut self) -> ExitStatus {
        let child = self.child.as_mut().expect("the node runs");
        let status = wait_until("the daemon ends", || child.try_wait().unwrap());
        self.child = None;
        if let Some(mut agent) = self.agent.as_mut().and_then(|agent| agent.process.take()) {
            agent.until_ended();
        }
        status
    }

    /// Stops the process with SIGTERM, as systemd does.
    #[track_caller]
    pub fn stop(&mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        self.until_ended()
    }

    /// Waits until `/readyz` responds with status 200. Panics with the log if the daemon ends
    /// before that.
    #[track_caller]
    pub fn until_ready(&mut self) {
        let begun = Instant::now();
        loop {
            let reason = match try_ask(&self.admin_socket(), "GET /readyz", &[], b"") {
                Ok(answer) if answer.status == 200 => {
                    return self.agent.iter().for_each(Agent::until_ready);
                }
                Ok(answer) => answer.text(),
                Err(error) => error.to_string(),
            };
            let ended = self.child.as_mut().map(|child| child.try_wait().unwrap());
            assert!(
                matches!(ended, Some(None)) && begun.elapsed() < WAIT_TIMEOUT,
                "{} is not ready ({ended:?}): {reason}\n{}",
                self.name,
                self.log()
            );
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Waits until the node reports that it waits to be added to a cluster.
    #[track_caller]
    pub fn until_waiting(&self) {
        wait_until("the node waits to be added", || {
            let status = self.status()?;
            (status["state"] == "waiting_to_be_added").then_some(())
        });
    }

    /// Waits until no rotation of the authority is under way.
    #[track_caller]
    pub fn until_rotated(&self) {
        let has_ended = || self.get("/v1/ca").json()["phase"].is_null();
        wait_until("the rotation ends", || has_ended().then_some(()));
    }

    /// Waits until the node serves a linearizable read.
    #[track_caller]
    pub fn until_readable(&self) {
        wait_until("the node answers a linearizable read", || {
            let read = try_ask(&self.socket, "GET /v1/kv?prefix=-&timeout=1s", &[], b"").ok()?;
            (read.status == 200).then_some(())
        });
    }

    /// Returns the response to `GET /v1/status`. `None` if the node does not respond, or not with
    /// status 200.
    pub fn status(&self) -> Option<Value> {
        let answer = try_ask(&self.admin_socket(), "GET /v1/status", &[], b"").ok()?;
        (answer.status == 200).then(|| answer.json())
    }

    #[track_caller]
    pub fn put(&self, key: &str, value: &str) -> Answer {
        put(&self.socket, &format!("/v1/kv/{key}"), value)
    }

    #[track_caller]
    pub fn get(&self, target: &str) -> Answer {
        get(&self.socket, target)
    }

    #[track_caller]
    pub fn admin_get(&self, target: &str) -> Answer {
        get(&self.admin_socket(), target)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("---- the log of {} ----\n{}", self.name, tail(&self.log()));
        }
        self.kill();
    }
}

/// Returns the last 30 lines of a log.
fn tail(log: &str) -> String {
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(30)..].join("\n")
}
