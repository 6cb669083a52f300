//! Tests the units in `systemd/`: the tools of systemd accept them, and the daemon does what they
//! expect. It uses the socket that systemd passes to it, and notifies the watchdog.
//!
//! `.ci/systemd` tests the units under a real systemd.

use std::fs::{self, File};
use std::os::fd::OwnedFd;
use std::os::unix::net::{UnixDatagram, UnixListener};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::Signal;

use crate::support::harness::{
    Cluster, Node, Options, Process, WAIT_TIMEOUT, has, program, quorumd,
};
use crate::support::harness::{repository, signal};
use crate::support::http::try_ask;

/// The highest exposure that `systemd-analyze security` may report, in tenths. One of them is for
/// AF_NETLINK.
const EXPOSURE_MAX: &str = "14";

/// Copies the units to a directory, and returns the paths of the copies. They run the programs
/// under test.
fn installed(directory: &Path) -> Vec<PathBuf> {
    let source = repository("systemd");
    let [quorumd, quorumctl] =
        ["quorumd", "quorumctl"].map(|name| program(name).display().to_string());
    let mut units = Vec::new();
    for entry in fs::read_dir(source).unwrap() {
        let path = entry.unwrap().path();
        let kinds = ["service", "socket", "timer"];
        let is_unit = path.extension().is_some_and(|kind| kinds.iter().any(|it| kind == *it));
        if is_unit {
            let text = fs::read_to_string(&path).unwrap();
            let text = text
                .replace("/usr/bin/quorumd ", &format!("{quorumd} "))
                .replace("/usr/bin/quorumctl ", &format!("{quorumctl} "));
            let unit = directory.join(path.file_name().unwrap());
            fs::write(&unit, text).unwrap();
            units.push(unit);
        }
    }
    units.sort();
    assert!(units.len() >= 2, "{units:?}");
    units
}

/// Runs `systemd-analyze` on the units. Returns true if it succeeded, and its output. Returns
/// `None` if it is not installed.
fn analyze(arguments: &[&str], units: &[PathBuf]) -> Option<(bool, String)> {
    if !has(&["systemd-analyze"]) {
        return None;
    }
    let output = Command::new("systemd-analyze").args(arguments).args(units).output().unwrap();
    let said = [output.stdout, output.stderr].concat();
    Some((output.status.success(), String::from_utf8_lossy(&said).into_owned()))
}

#[test]
fn systemd_analyze_accepts_the_units() {
    let directory = tempfile::tempdir().unwrap();
    let units = installed(directory.path());
    let options = ["verify", "--man=no", "--recursive-errors=no"];
    let Some((content, said)) = analyze(&options, &units) else { return };
    // The output also contains findings about the units of this machine.
    let about_ours: Vec<&str> = said.lines().filter(|line| line.contains("quorumd")).collect();
    assert!(content && about_ours.is_empty(), "{said}");

    let wrong = directory.path().join("quorumd-wrong.service");
    fs::write(&wrong, "[Service]\nExecStart=/nowhere/quorumd\nWatchdogSecs=1\n").unwrap();
    let (_, said) = analyze(&options, &[wrong]).expect("systemd-analyze is installed");
    assert!(said.contains("WatchdogSecs"), "a wrong unit is not reported: {said}");
}

#[test]
fn daemon_unit_has_a_strict_sandbox() {
    let directory = tempfile::tempdir().unwrap();
    let units = installed(directory.path());
    let daemon: Vec<PathBuf> =
        units.into_iter().filter(|unit| unit.ends_with("quorumd.service")).collect();
    let threshold = format!("--threshold={EXPOSURE_MAX}");
    let options = ["security", "--offline=true", "--no-pager", &threshold];
    let Some((content, said)) = analyze(&options, &daemon) else { return };
    assert!(content, "{said}");

    let loose = fs::read_to_string(&daemon[0]).unwrap().replace("NoNewPrivileges=yes\n", "");
    fs::write(&daemon[0], loose.replace("CapabilityBoundingSet=\n", "")).unwrap();
    let (content, said) = analyze(&options, &daemon).expect("systemd-analyze is installed");
    assert!(!content, "a looser sandbox is not reported: {said}");
}

#[test]
fn agent_unit_has_the_sandbox_of_the_daemon() {
    let [daemon, agent] = ["quorumd", "quorumd-agent"].map(|name| {
        let unit = fs::read_to_string(repository(&format!("systemd/{name}.service"))).unwrap();
        let sandbox = &unit[unit.find("NoNewPrivileges").unwrap()..unit.find("[Install]").unwrap()];
        Vec::from_iter(sandbox.lines().filter(|line| !line.starts_with('#'))).join("\n")
    });
    assert_eq!(agent, daemon);
}

/// The socket on which systemd receives notifications from a daemon (sd_notify(3)).
struct NotifySocket(UnixDatagram);

impl NotifySocket {
    fn bind(path: &Path) -> Self {
        let socket = UnixDatagram::bind(path).unwrap();
        socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        Self(socket)
    }

    /// Waits until the daemon has sent this line.
    #[track_caller]
    fn until(&self, wanted: &str) {
        let mut notifications = Vec::new();
        let mut buffer = [0; 4096];
        loop {
            let length = self.0.recv(&mut buffer).unwrap_or_else(|error| {
                panic!("{wanted} did not arrive: {error}; received {notifications:?}")
            });
            let text = String::from_utf8_lossy(&buffer[..length]).into_owned();
            if text.lines().any(|line| line == wanted) {
                return;
            }
            notifications.push(text);
        }
    }
}

/// Starts the daemon of a node as systemd does: with a notification socket, a watchdog, and a
/// socket that listens already. `LISTEN_PID` must be the process id of the daemon. So a shell sets
/// it to its own id, and then becomes the daemon.
fn start_activated(node: &Node, listener: UnixListener, notify: &Path) -> Process {
    let log = File::create(node.log_path()).unwrap();
    let mut command = Command::new("/bin/sh");
    let script = "exec 3<&0 0</dev/null; LISTEN_PID=$$ exec \"$@\"";
    command.args(["-c", script, "sh"]).arg(quorumd().get_program());
    command.arg("run").arg("--config").arg(&node.config);
    command.args(["--exit-with-parent", &std::process::id().to_string()]);
    command.env("LISTEN_FDS", "1").env("LISTEN_FDNAMES", "quorumd.socket");
    command.env("NOTIFY_SOCKET", notify).env("WATCHDOG_USEC", "3000000").process_group(0);
    command.stdin(Stdio::from(OwnedFd::from(listener))).stdout(log.try_clone().unwrap());
    Process::spawn(command.stderr(log))
}

#[test]
fn daemon_uses_the_socket_of_systemd_and_notifies_the_watchdog() {
    let cluster = Cluster::prepare(&Options { size: Some(1), ..Options::default() });
    let node = &cluster.nodes[0];
    let notifications = NotifySocket::bind(&node.home.join("notify"));
    let listener = UnixListener::bind(&node.socket).unwrap();
    // An application connects before the daemon runs.
    let early = node.socket.clone();
    let early = std::thread::spawn(move || try_ask(&early, "GET /healthz", &[], b""));
    let ours = listener.try_clone().unwrap();
    let mut daemon = start_activated(node, listener, &node.home.join("notify"));
    notifications.until("READY=1");
    // As systemd does, this reads without a break. A status is dropped if the queue is full.
    notifications.until("STATUS=leader; ready; 0 of 0 peers connected");
    assert_eq!(early.join().unwrap().expect("the daemon answers").status, 200);
    for _ in 0..3 {
        notifications.until("WATCHDOG=1");
    }
    // The limit leaves room for a pause.
    notifications.until("WATCHDOG_USEC=18000000");

    signal(daemon.0.id(), Signal::STOP);
    // Discards what the daemon sent before it was stopped.
    notifications.0.set_read_timeout(Some(Duration::from_millis(700))).unwrap();
    while notifications.0.recv(&mut [0; 4096]).is_ok() {}
    signal(daemon.0.id(), Signal::CONT);
    notifications.0.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    notifications.until("WATCHDOG=1");

    signal(daemon.0.id(), Signal::TERM);
    notifications.until("STOPPING=1");
    assert!(daemon.until_ended().success(), "{}", node.log());
    assert!(node.socket.exists(), "the next daemon needs the same socket");
    drop(ours);
}
