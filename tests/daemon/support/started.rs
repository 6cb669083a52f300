//! Starts `quorumd`, waits for conditions with a deadline, and sends HTTP requests to its socket.

use std::fs;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::support::harness::program;

/// The time after which a wait fails. It is long, because the machine may be busy.
pub const DEADLINE: Duration = Duration::from_secs(60);

/// A process whose output goes to a file. Dropping it kills the process.
pub struct Started {
    pub child: Child,
    output: PathBuf,
}

/// The response to a request.
pub struct Answer {
    pub status: u16,
    pub body: String,
}

/// Starts `quorumd` and writes its output to the file `output`.
pub fn start(arguments: &[&str], output: &Path) -> Started {
    let file = fs::File::create(output).expect("a new file");
    let both = file.try_clone().expect("one more descriptor");
    let child = Command::new(program("quorumd"))
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(file)
        .stderr(both)
        .spawn()
        .expect("the program is built");
    Started { child, output: output.to_owned() }
}

/// Runs `quorumd` until it ends, and returns its output.
pub fn output_of(arguments: &[&str]) -> Output {
    Command::new(program("quorumd")).args(arguments).output().expect("the program is built")
}

impl Started {
    /// Wraps a process whose output goes to the file `output`.
    pub fn of(child: Child, output: &Path) -> Self {
        Self { child, output: output.to_owned() }
    }

    /// Returns everything that the process has printed so far.
    pub fn said(&self) -> String {
        fs::read_to_string(&self.output).expect("the output is text")
    }

    pub fn signal(&self, signal: Signal) {
        signal_process(self.child.id(), signal);
    }

    /// Waits until the process ends.
    pub fn until_ended(&mut self) -> ExitStatus {
        let mut status = None;
        until("the process ends", || {
            status = self.child.try_wait().expect("the process is our child");
            status.is_some()
        });
        status.expect("the wait succeeded")
    }
}

impl Drop for Started {
    fn drop(&mut self) {
        // Fails only if the process has exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Waits until `condition` returns true. `what` is a clause that says what the test waits for.
pub fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + DEADLINE;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out after {DEADLINE:?}, waiting until {what}");
        std::thread::park_timeout(Duration::from_millis(20));
    }
}

pub fn signal_process(pid: u32, signal: Signal) {
    let pid = Pid::from_raw(i32::try_from(pid).expect("a process id")).expect("not zero");
    kill_process(pid, signal).expect("the process exists");
}

/// Returns true if a process runs. One that has exited, but was not waited for, does not run.
///
/// The main thread of a killed process can be a zombie while another thread still holds its files.
pub fn runs(pid: u32) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let field = |name: &str| {
        status.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default().trim()
    };
    let threads = field("Threads:").parse().unwrap_or(0);
    match field("State:").chars().next() {
        None => false,
        Some('Z') => threads > 1,
        Some(_) => true,
    }
}

/// Sends one request over a unix socket. Returns an error if the response is incomplete.
pub fn ask(socket: &Path, method: &str, target: &str, body: &str) -> std::io::Result<Answer> {
    let mut stream = UnixStream::connect(socket)?;
    stream.set_read_timeout(Some(DEADLINE))?;
    let length = body.len();
    write!(
        stream,
        "{method} {target} HTTP/1.1\r\nHost: q\r\nConnection: close\r\nContent-Length: {length}\r\n\
         \r\n{body}"
    )?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    let whole = || std::io::Error::other(format!("incomplete answer: {text:?}"));
    let (head, body) = text.split_once("\r\n\r\n").ok_or_else(whole)?;
    let status = head.split(' ').nth(1).and_then(|code| code.parse().ok()).ok_or_else(whole)?;
    Ok(Answer { status, body: body.to_owned() })
}

/// Repeats a request until it succeeds.
pub fn ask_until(socket: &Path, method: &str, target: &str, body: &str) -> Answer {
    let mut answer = None;
    until(&format!("{method} {target} succeeds at {}", socket.display()), || {
        answer = ask(socket, method, target, body).ok().filter(|answer| answer.status < 300);
        answer.is_some()
    });
    answer.expect("the wait succeeded")
}

/// A running `quorumd dev` whose nodes were ready.
pub struct Dev {
    pub process: Started,
    pub nodes: Vec<Value>,
}

impl Dev {
    pub fn start(directory: &Path, arguments: &[&str]) -> Self {
        let mut all = vec!["dev", "--dir", directory.to_str().expect("a path that is text")];
        all.extend(arguments);
        let mut process = start(&all, &directory.with_extension("out"));
        let file = directory.join("cluster.json");
        until("the cluster is ready", || {
            let status = process.child.try_wait().expect("the process is our child");
            assert!(status.is_none(), "`quorumd dev` exited with {status:?}:\n{}", process.said());
            process.said().contains("nodes are ready")
        });
        let text = fs::read(&file).expect("dev writes cluster.json before it reports ready nodes");
        let cluster: Value = serde_json::from_slice(&text).expect("cluster.json is complete");
        let nodes = cluster["nodes"].as_array().expect("a list of nodes").clone();
        Self { process, nodes }
    }

    pub fn pid(&self, node: usize) -> u32 {
        let pid = self.nodes[node]["pid"].as_u64().expect("a process id");
        u32::try_from(pid).expect("a process id")
    }

    pub fn socket(&self, node: usize) -> PathBuf {
        PathBuf::from(self.nodes[node]["socket"].as_str().expect("a path"))
    }

    /// Returns the URL of a node's port with the API of etcd.
    pub fn etcd(&self, node: usize) -> String {
        self.nodes[node]["etcd"].as_str().expect("a URL").to_owned()
    }

    pub fn config(&self, node: usize) -> String {
        self.nodes[node]["config"].as_str().expect("a path").to_owned()
    }
}
