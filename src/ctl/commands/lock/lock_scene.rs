//! Test support: runs `quorumctl` as a separate process, with a daemon that follows a script.
//!
//! The test program starts itself again as `quorumctl`: see [`as_quorumctl`].

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorumd_client::BootInstant;
use quorumd_supervisor::OwnProgram;
use quorumd_supervisor::command::processes::descendants;
use quorumd_testkit::scripted_daemon::{
    Reply, ScriptedDaemon, StreamHandle, lease_granted, lease_revoked,
};
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};

use crate::command::run;

pub(crate) const DEADLINE: Duration = Duration::from_secs(30);

fn own() -> OwnProgram {
    let arguments = ["--exact", "commands::lock::lock_scene::as_quorumctl", "--nocapture", "--"];
    OwnProgram::new(std::env::current_exe().unwrap(), arguments.map(Into::into).to_vec())
}

/// Runs as `quorumctl` if a test started this program with a command line after `--`. The test
/// runner passes no command line, so this test then does nothing.
#[test]
fn as_quorumctl() {
    let mut line = std::env::args_os().skip_while(|argument| argument != "--");
    if line.next().is_some() {
        let status = run(own(), std::iter::once("quorumctl".into()).chain(line));
        std::process::exit(status.into());
    }
}

/// Returns a command that starts `quorumctl` through `prefix`, for the daemon at `socket`. Signals
/// that the tests ignore (nohup(1), a shell without job control) are not ignored by `quorumctl`.
pub(crate) fn quorumctl(prefix: &[&str], socket: &Path) -> std::process::Command {
    let mut command = std::process::Command::new("env");
    command.arg("--default-signal=HUP,INT,QUIT,TERM,USR1,USR2").args(prefix);
    let own = own().command("--socket");
    command.arg(own.get_program()).args(own.get_args()).arg(socket);
    command
}

/// The daemon's response to a keepalive.
#[derive(Clone, Copy)]
pub(crate) enum KeepaliveReply {
    /// The time to live and the remaining validity, both in milliseconds.
    Given(u64, u64),
    Silence,
}

/// A `quorumctl` that runs a command under a lock, and its daemon.
pub(crate) struct Scene {
    pub(crate) daemon: ScriptedDaemon,
    pub(crate) stream: StreamHandle,
    /// The response to the next request for the lock. `None`: the daemon closes the connection.
    next: Arc<Mutex<Option<Reply>>>,
    pub(crate) promise: Arc<Mutex<KeepaliveReply>>,
    /// The latest possible time of the last lease deadline.
    pub(crate) promised_until: Arc<Mutex<BootInstant>>,
    directory: tempfile::TempDir,
    pub(crate) child: Child,
}

/// The initial state of a [`Scene`].
pub(crate) struct Setup<'a> {
    pub(crate) promise: KeepaliveReply,
    /// The arguments of `quorumctl` before `--`.
    pub(crate) line: Vec<&'a str>,
    /// The second message of the daemon about the lock, usually that it is held.
    pub(crate) held: &'a str,
    /// A program that starts `quorumctl`, with its arguments. Empty: none.
    pub(crate) prefix: Vec<&'a str>,
    pub(crate) environment: Vec<(&'a str, PathBuf)>,
    pub(crate) input: &'a [u8],
}

impl Default for Setup<'_> {
    fn default() -> Self {
        Self {
            promise: KeepaliveReply::Given(10_000, 9_000),
            line: vec!["lock", "l a"],
            held: r#"{"state":"held","token":7,"lease":"a1","valid_for_ms":9000}"#,
            prefix: Vec::new(),
            environment: Vec::new(),
            input: b"",
        }
    }
}

impl Setup<'_> {
    pub(crate) fn shell(self, script: &str) -> Scene {
        self.start(&["sh", "-c", script])
    }

    pub(crate) fn start(self, command: &[&str]) -> Scene {
        let (stream, reply) = StreamHandle::new();
        stream.line(r#"{"state":"waiting","position":1,"holders":[]}"#);
        stream.line(self.held);

        let next = Arc::new(Mutex::new(Some(reply)));
        let response = next.clone();
        let promise = Arc::new(Mutex::new(self.promise));
        let promised_until = Arc::new(Mutex::new(BootInstant::default()));
        let given = promise.clone();
        let until = promised_until.clone();

        let daemon = ScriptedDaemon::start(move |seen| match seen.method.as_str() {
            _ if seen.target.ends_with("/keepalive") => match *given.lock().unwrap() {
                KeepaliveReply::Given(ttl, valid) => {
                    *until.lock().unwrap() = BootInstant::now() + Duration::from_millis(valid);
                    Reply::json(
                        200,
                        format!(
                            r#"{{"lease":"a1","ttl_ms":{ttl},"remaining_ms":{valid},
                            "valid_for_ms":{valid},"bind":"none","node":"n1","pid":1,"uid":0}}"#
                        ),
                    )
                }
                KeepaliveReply::Silence => Reply::Silence,
            },
            "GET" if seen.target.starts_with("/v1/kv/") => {
                Reply::problem(404, "key_not_found", "no")
            }
            "GET" if seen.target.starts_with("/v1/watch") => Reply::Silence,
            "GET" => Reply::json(200, r#"{"name":"e","slots":1}"#),
            "DELETE" => lease_revoked(),
            _ if seen.target == "/v1/leases" => lease_granted(),
            _ => response.lock().unwrap().take().unwrap_or(Reply::Drop),
        });

        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        fs::write(path("stdin"), self.input).unwrap();

        let mut quorumctl = Command::from(quorumctl(&self.prefix, &daemon.socket));
        quorumctl.args(&self.line).arg("--").args(command);
        quorumctl.env("DIR", directory.path()).kill_on_drop(true).envs(self.environment);
        quorumctl.stdin(fs::File::open(path("stdin")).unwrap());
        quorumctl.stdout(fs::File::create(path("stdout")).unwrap());
        let stderr = fs::File::create(path("stderr")).unwrap();
        let child = quorumctl.stderr(stderr).spawn().unwrap();
        Scene { daemon, stream, next, promise, promised_until, directory, child }
    }
}

impl Scene {
    pub(crate) fn start(command: &[&str]) -> Self {
        Setup::default().start(command)
    }

    pub(crate) fn shell(script: &str) -> Self {
        Setup::default().shell(script)
    }

    /// Breaks the connection on which the lock is held, and responds to the next request for the
    /// lock with `line`.
    pub(crate) fn reconnect(&mut self, line: &str) {
        let (stream, reply) = StreamHandle::new();
        stream.line(line);
        *self.next.lock().unwrap() = Some(reply);
        std::mem::replace(&mut self.stream, stream).break_off();
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(crate) fn text(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    pub(crate) fn touch(&self, name: &str) {
        fs::write(self.path(name), "").unwrap();
    }

    pub(crate) fn pid(&self) -> Pid {
        pid_of(&self.child)
    }

    /// Returns the guard process of the command.
    pub(crate) fn guard(&self) -> Pid {
        let guard = descendants(self.pid()).unwrap().into_iter().find(|pid| {
            let line = fs::read_to_string(format!("/proc/{}/cmdline", pid.as_raw_pid()));
            line.is_ok_and(|line| line.contains("__guard"))
        });
        guard.unwrap()
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(self.pid(), signal).unwrap();
    }

    /// Waits until the command has written a whole line to each of the files `names`, and returns
    /// the lines as process ids.
    pub(crate) async fn pids(&self, names: &[&str]) -> Vec<i32> {
        self.until(|| names.iter().all(|name| self.text(name).ends_with('\n'))).await;
        names.iter().map(|name| self.text(name).trim().parse().unwrap()).collect()
    }

    pub(crate) async fn until(&self, wanted: impl Fn() -> bool) {
        let give_up = tokio::time::Instant::now() + DEADLINE;
        while !wanted() {
            let late = tokio::time::Instant::now() > give_up;
            assert!(!late, "timed out; standard error: {}", self.text("stderr"));
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    pub(crate) async fn status(&mut self) -> ExitStatus {
        let waited = tokio::time::timeout(DEADLINE, self.child.wait()).await;
        waited.unwrap_or_else(|_| panic!("still running: {}", self.text("stderr"))).unwrap()
    }

    pub(crate) async fn code(&mut self) -> i32 {
        self.status().await.code().unwrap()
    }

    pub(crate) fn released(&self) -> bool {
        self.daemon.seen().iter().any(|seen| seen.line().starts_with("DELETE /v1/leases/a1"))
    }
}

pub(crate) fn pid_of(child: &Child) -> Pid {
    Pid::from_raw(i32::try_from(child.id().unwrap()).unwrap()).unwrap()
}

/// Returns true if the process exists and has not ended.
pub(crate) fn is_running(pid: i32) -> bool {
    fs::read_to_string(format!("/proc/{pid}/stat"))
        .is_ok_and(|stat| !stat.rsplit_once(')').unwrap().1.starts_with(" Z"))
}

/// A shell script with three children that are hard to stop: one in another session, one whose
/// parent has ended too, and one that ignores SIGTERM.
pub(crate) const STUBBORN_CHILDREN: &str = r#"
    setsid sh -c 'echo $$ > "$DIR/session"; trap "" HUP; sleep 300; :' &
    (setsid sh -c 'echo $$ > "$DIR/orphan"; sleep 300; :' &)
    sh -c 'trap "" TERM INT HUP; echo $$ > "$DIR/stubborn"; while :; do sleep 0.1; done' &
    echo $$ > "$DIR/command"; wait"#;
pub(crate) const STUBBORN_CHILDREN_FILES: [&str; 4] = ["session", "orphan", "stubborn", "command"];
