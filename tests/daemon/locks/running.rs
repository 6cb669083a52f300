//! Tests `quorumctl lock` and `quorumctl elect` when the lock is lost, the daemon stops, or the
//! command ends.
//!
//! The tests in `src/cli` cover signals, hooks and killed supervisors, with a simulated daemon.

use std::fs;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, getsid};

use crate::support::harness::{
    Cluster, Process, program, quorumctl, signal, test_directory, wait_for, wait_until,
};
use crate::support::http::{LONG_LEASE, STREAM, Stream, ask, get};
use crate::support::started::runs;

/// Returns a shell script that writes its process id to the file `pid`, appends its token to the
/// file `log`, and runs until the file `go` exists.
fn script(directory: &Path) -> String {
    let at = |name: &str| directory.join(name).display().to_string();
    format!(
        "echo $$ > {0}.new; mv {0}.new {0}; echo $QUORUMD_TOKEN >> {1}; \
         while [ ! -e {2} ]; do sleep 0.02; done",
        at("pid"),
        at("log"),
        at("go")
    )
}

fn lines(path: &Path) -> Vec<u64> {
    let text = fs::read_to_string(path).unwrap_or_default();
    text.lines().map(|line| line.parse().unwrap()).collect()
}

fn pid_in(directory: &Path) -> u32 {
    wait_until("the command runs", || {
        fs::read_to_string(directory.join("pid")).ok()?.trim().parse().ok()
    })
}

fn spawn_with_stderr(mut command: Command, directory: &Path) -> (Process, PathBuf) {
    let path = directory.join("stderr");
    let process = Process::spawn(command.stderr(fs::File::create(&path).unwrap()));
    (process, path)
}

/// If the daemon dies and does not come back, `quorumctl` stops the command at a deadline that it
/// knows itself. This is before another caller holds the lock.
#[test]
fn command_of_a_killed_daemon_stops_before_the_next_holder() {
    let mut cluster = Cluster::start();
    let away = cluster.others(cluster.leader())[0];
    let next = cluster.others(away)[0];
    let directory = test_directory();
    // The command ignores SIGTERM, so `quorumctl` must send SIGKILL in time.
    let script = format!("trap '' TERM; {}", script(directory.path()));
    let mut holder = Process::spawn(
        quorumctl(cluster.socket(away))
            .args(["lock", "l", "--ttl", "3s", "--", "sh", "-c", &script])
            .stderr(Stdio::null()),
    );
    let pid = pid_in(directory.path());
    let waiter = Stream::open(cluster.socket(next), "POST /v1/locks/l", STREAM, LONG_LEASE);
    waiter.until("state", "waiting");
    cluster.nodes[away].kill();
    waiter.until("state", "held");
    assert!(!runs(pid), "the command still runs when another caller holds the lock");
    assert_eq!(holder.until_ended().code(), Some(7));
}

/// With `--restart`, `quorumctl` campaigns again after it has lost the election, even if the daemon
/// is down meanwhile. A signal ends `quorumctl`.
#[test]
#[ignore = "slow"]
fn restart_option_campaigns_again_after_a_loss() {
    let mut cluster = Cluster::start();
    let node = cluster.others(cluster.leader())[0];
    let directory = test_directory();
    let mut command = quorumctl(cluster.socket(node));
    command.args(["elect", "e", "--ttl", "3s", "--restart", "--", "sh", "-c"]);
    command.arg(script(directory.path()));
    let (mut holder, stderr) = spawn_with_stderr(command, directory.path());
    let log = directory.path().join("log");
    let token =
        |nth: usize| wait_until("the command runs again", || lines(&log).get(nth - 1).copied());
    let first = token(1);
    let pid = pid_in(directory.path());
    let resigned =
        ask(cluster.socket(node), &format!("DELETE /v1/elections/e?token={first}"), &[], b"");
    resigned.expect(200);
    let second = token(2);
    assert!(
        second > first && !runs(pid),
        "the first command must end before the second one starts"
    );
    let pid = pid_in(directory.path());
    cluster.nodes[node].kill();
    wait_until("the command is stopped", || (!runs(pid)).then_some(()));
    let others = cluster.others(node);
    wait_until("the election has no leader", || {
        let view = get(cluster.socket(others[0]), "/v1/elections/e").json();
        view["leader"].is_null().then_some(())
    });
    cluster.restart_node(node);
    let third = token(3);
    assert!(third > second);
    signal(holder.0.id(), Signal::TERM);
    assert_eq!(holder.until_ended().code(), Some(128 + 15), "{:?}", fs::read_to_string(stderr));
    assert_eq!(lines(&log).len(), 3);
}

/// With `--restart`, a command that has ended runs again. The lock is released in between, so that
/// other callers can acquire it.
#[test]
fn restart_option_runs_an_ended_command_again() {
    let cluster = Cluster::start();
    let directory = test_directory();
    let log = directory.path().join("log");
    let script = format!("echo $QUORUMD_TOKEN >> {}; exit 3", log.display());
    let run = |restart: &[&str]| {
        let mut command = quorumctl(cluster.socket(0));
        command.args(["lock", "l"]).args(restart).args(["--", "sh", "-c", &script]);
        spawn_with_stderr(command, directory.path()).0
    };
    let mut holder = run(&["--restart"]);
    let tokens = wait_until("the command has run three times", || {
        Some(lines(&log)).filter(|lines| lines.len() >= 3)
    });
    assert!(tokens.is_sorted_by(|one, next| one < next), "{tokens:?}");
    let other = Stream::open(cluster.socket(1), "POST /v1/locks/l", STREAM, LONG_LEASE);
    other.until("state", "held");
    drop(other);
    signal(holder.0.id(), Signal::INT);
    let status = holder.until_ended();
    assert!(status.signal() == Some(Signal::INT.as_raw()) || status.code() == Some(3), "{status}");
    assert_eq!(run(&[]).until_ended().code(), Some(3));
}

/// With `--restart`, `quorumctl` may start before the daemon.
#[test]
fn restart_option_waits_for_a_daemon_that_is_down() {
    let mut cluster = Cluster::start();
    cluster.nodes[0].kill();
    let directory = test_directory();
    let mut command = quorumctl(cluster.socket(0));
    command.args(["lock", "l", "--restart", "--", "true"]);
    let (mut holder, stderr) = spawn_with_stderr(command, directory.path());
    wait_until("`quorumctl` reports that it tries again", || {
        fs::read_to_string(&stderr).ok()?.contains("restarting in").then_some(())
    });
    cluster.restart_node(0);
    assert_eq!(holder.until_ended().code(), Some(0));
}

/// A waiter has held nothing, so it loses only its position.
#[test]
fn waiters_get_new_leases_but_can_be_sent_away() {
    let mut cluster = Cluster::start();
    let leader = cluster.leader();
    let (away, socket) = (cluster.others(leader)[0], cluster.socket(leader).to_owned());
    let holder = Stream::open(&socket, "POST /v1/locks/l", &[], b"{}");
    holder.until("state", "held");
    let [mut sent_away, mut running] = [(); 2].map(|()| {
        let mut waiter = quorumctl(cluster.socket(away));
        waiter.args(["lock", "l", "--ttl", "3s", "--", "true"]);
        Process::spawn(waiter.stdout(Stdio::null()).stderr(Stdio::null()))
    });
    let waiters = |count: usize| {
        wait_until(&format!("{count} callers wait"), || {
            let view = get(&socket, "/v1/locks/l").json();
            view["waiters"].as_array().filter(|all| all.len() == count).cloned()
        })
    };
    waiters(2);
    cluster.nodes[away].kill();
    waiters(0);
    cluster.restart_node(away);
    let place = waiters(2).into_iter().find(|place| place["pid"] == sent_away.0.id()).unwrap();
    ask(&socket, &format!("DELETE /v1/locks/l?token={}", place["token"]), &[], b"").expect(200);
    assert!(!sent_away.until_ended().success());
    drop(holder);
    assert!(running.until_ended().success());
}

/// With `--restart`, a job that counted as lost would run a second time.
#[test]
#[ignore = "slow"]
fn command_that_succeeds_in_time_under_a_stopped_quorumctl_is_not_lost() {
    let cluster = Cluster::start();
    let directory = test_directory();
    let mut command = quorumctl(cluster.socket(0));
    command.args(["lock", "l", "--ttl", "5s", "--", "sh", "-c", &script(directory.path())]);
    let (mut holder, _) = spawn_with_stderr(command, directory.path());
    pid_in(directory.path());
    let waiter = Stream::open(cluster.socket(1), "POST /v1/locks/l", STREAM, LONG_LEASE);
    waiter.until("state", "waiting");
    signal(holder.0.id(), Signal::STOP);
    fs::write(directory.path().join("go"), "").unwrap();
    waiter.until("state", "held");
    wait_for(Duration::from_secs(5), "the deadlines of quorumctl pass");
    signal(holder.0.id(), Signal::CONT);
    assert_eq!(holder.until_ended().code(), Some(0));
}

/// A shell that becomes `quorumctl` leaves its children to it, such as the writer of its log.
#[test]
fn loss_spares_inherited_children_and_the_guard_has_no_terminal() {
    let cluster = Cluster::start();
    let directory = test_directory();
    let mut shell = Command::new("sh");
    shell.args(["-c", r#"sleep 60 & echo $! >child; exec "$@""#, "sh"]).arg(program("quorumctl"));
    let script = format!("trap '' TERM; echo $PPID >guard; {}", script(directory.path()));
    shell.args(["lock", "l", "--", "sh", "-c", &script]).current_dir(&directory);
    shell.env("QUORUMD_SOCKET", cluster.socket(0)).stdout(Stdio::null());
    let (mut holder, _) = spawn_with_stderr(shell, directory.path());
    let number = |file| wait_until(file, || lines(&directory.path().join(file)).first().copied());
    let guard = Pid::from_raw(number("guard").try_into().unwrap());
    assert_eq!(getsid(guard).ok(), guard, "a terminal could stop the guard");
    let release = format!("DELETE /v1/locks/l?token={}", number("log"));
    ask(cluster.socket(0), &release, &[], b"").expect(200);
    assert_eq!(holder.until_ended().code(), Some(7));
    let child = number("child").try_into().unwrap();
    assert!(runs(child));
    signal(child, Signal::KILL);
}
