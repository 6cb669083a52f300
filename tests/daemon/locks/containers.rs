//! Runs the recipe of `docs/guides/containers.md`, and a daemon that has a container of its own.

use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use rustix::process::Signal;

use crate::api::python;
use crate::api::watched_leases::until_key;
use crate::support::harness::{Cluster, Node, Options, Process, in_namespaces, program};
use crate::support::harness::{report_skipped, repository, signal, wait_until};

const CONTAINER: [&str; 4] = ["--pid", "--fork", "--mount-proc", "--kill-child"];

/// Holds a lock. For each line of input, it waits until its lease is valid for longer than it knew
/// before, and reports whether it still holds.
const HOLDER: &str = "
import quorumd, sys
with quorumd.Client().lock('l', ttl=10) as hold:
    print('held')
    for line in sys.stdin:
        before = max(hold.valid_until(), quorumd.now() + hold.ttl)
        while not hold.state().loss and hold.valid_until() < before + 1:
            hold.changed(1)
        print(hold.state().loss or 'kept', line.strip())
";

struct Holder {
    process: Process,
    output: PathBuf,
}

impl Holder {
    /// `wrapper` ends with a command that runs its further arguments.
    fn start(node: &Node, mut wrapper: Command) -> Self {
        let (python, output) = (python::interpreter(), node.home.join("holder"));
        wrapper.envs(python.get_envs().map(|(name, value)| (name, value.unwrap())));
        wrapper.arg(python.get_program()).args(["-uc", HOLDER]).stdin(Stdio::piped());
        let process = Process::spawn(wrapper.stdout(File::create(&output).unwrap()));
        let holder = Self { process, output };
        holder.until_said("held");
        holder
    }

    fn until_said(&self, end: &str) -> String {
        wait_until(&format!("the holder says {end}"), || {
            let said = fs::read_to_string(&self.output).unwrap();
            said.lines().find(|line| line.ends_with(end)).map(str::to_owned)
        })
    }

    fn still_holds(&mut self, node: &Node, after: &str) {
        // A lease that was only prolonged for the restart would still belong to the former daemon.
        wait_until("the lease is adopted", || {
            (node.status()?["bound_processes"] == 1).then_some(())
        });
        writeln!(self.process.0.stdin.as_mut().unwrap(), "{after}").unwrap();
        assert_eq!(self.until_said(after), format!("kept {after}"));
    }

    /// Keeps the input open, because its end would let the program release the lock itself.
    fn kill_until_free(mut self, node: &Node) {
        self.process.0.kill().unwrap();
        wait_until("the lock is free", || {
            (node.get("/v1/locks/l").json()["history"][0]["end"] == "exited").then_some(())
        });
    }
}

/// A new directory would leave containers with the old one, in which no socket appears again.
#[test]
fn the_unit_keeps_the_directory_that_the_recipe_mounts() {
    let read = |path| fs::read_to_string(repository(path)).unwrap();
    assert!(read("docs/guides/containers.md").contains("--volume /run/quorumd:/run/quorumd:ro "));
    let unit = read("systemd/quorumd.service");
    for setting in ["RuntimeDirectory=quorumd", "RuntimeDirectoryPreserve=yes"] {
        assert!(unit.lines().any(|line| line == setting), "{setting}");
    }
}

#[test]
#[ignore = "slow"]
fn an_application_that_mounts_the_directory_keeps_its_lock_over_a_restart() {
    if !python::is_installed() || !in_namespaces(&[]) {
        return;
    }
    let mut cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let mounts = "mkdir /run/quorumd && mount --bind -o ro \"$0\" /run/quorumd && \
                  touch /run/file && mount --bind \"$0/s\" /run/file && exec \"$@\"";
    let mut container = Command::new("unshare");
    container.args(CONTAINER).args(["sh", "-c", mounts]).arg(&cluster.nodes[0].home);
    container.env("QUORUMD_SOCKET", "/run/quorumd/s");
    let mut holder = Holder::start(&cluster.nodes[0], container);
    let mounted_file =
        PathBuf::from(format!("/proc/{}/root", holder.process.0.id())).join("run/file");
    let connect = || std::os::unix::net::UnixStream::connect(&mounted_file);
    connect().unwrap();
    cluster.nodes[0].stop();
    cluster.restart_node(0);
    holder.still_holds(&cluster.nodes[0], "after the restart");
    connect().expect_err("a mounted socket file belongs to the former daemon");
    holder.kill_until_free(&cluster.nodes[0]);
}

/// Starts the daemon as process 1 of a new pid namespace.
fn contained_daemon(node: &Node) -> Process {
    let log = File::options().create(true).append(true).open(node.log_path()).unwrap();
    let mut command = Command::new("unshare");
    command.args(CONTAINER).arg(program("quorumd")).args(["run", "--config"]).arg(&node.config);
    let daemon = Process::spawn(command.env_remove("NOTIFY_SOCKET").stderr(log));
    node.until_readable();
    daemon
}

fn kernel_version() -> Vec<u32> {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap();
    release.split(['.', '-']).map_while(|it| it.parse().ok()).collect()
}

fn stop(mut container: Process, by: Signal) {
    let children = format!("/proc/{0}/task/{0}/children", container.0.id());
    signal(fs::read_to_string(children).unwrap().trim().parse().unwrap(), by);
    container.until_ended();
}

#[test]
#[ignore = "slow"]
fn a_daemon_in_its_own_pid_namespace_recognizes_holders_after_a_restart() {
    if !python::is_installed() || !in_namespaces(&[]) {
        return;
    }
    if kernel_version() < vec![6, 9] {
        return report_skipped("pidfds have no inodes before Linux 6.9");
    }
    let cluster = Cluster::prepare(&Options { size: Some(1), ..Options::default() });
    let node = &cluster.nodes[0];
    let mut daemon = contained_daemon(node);
    let mut on_the_host = Command::new("env");
    on_the_host.env("QUORUMD_SOCKET", &node.socket);
    let mut holder = Holder::start(node, on_the_host);
    node.until_logged("--pid=host");
    for by in [Signal::TERM, Signal::KILL] {
        stop(daemon, by);
        daemon = contained_daemon(node);
        holder.still_holds(node, &format!("after {by:?}"));
    }
    holder.kill_until_free(node);
}

#[test]
#[ignore = "slow"]
fn a_registration_ends_with_a_process_that_the_daemon_cannot_see() {
    const WORKER: &str = "
import quorumd, signal
with quorumd.Client().register('k', '', ttl=3600):
    signal.pause()
";
    if !python::is_installed() || !in_namespaces(&[]) {
        return;
    }
    if kernel_version() < vec![6, 5] {
        return report_skipped("a socket has no pidfd of its peer before Linux 6.5");
    }
    let cluster = Cluster::prepare(&Options { size: Some(1), ..Options::default() });
    let node = &cluster.nodes[0];
    let _daemon = contained_daemon(node);
    let mut python = python::interpreter();
    let worker = Process::spawn(python.args(["-c", WORKER]).env("QUORUMD_SOCKET", &node.socket));
    until_key(&node.socket, "k", 200);
    drop(worker);
    until_key(&node.socket, "k", 404);
}
