//! Tests with real processes, which are opened in each of the possible ways.

use std::os::fd::{AsFd, OwnedFd};
use std::process::{Child, Command, Stdio};

use tokio::net::{UnixListener, UnixStream};

use super::identity::Mark;
use super::process::Found;
use super::{Caller, Process, ProcessIdentity, proc_files};

/// A process that ends with the test.
struct Sleeper(Child);

impl Sleeper {
    fn new() -> Self {
        Self(Command::new("sleep").arg("600").spawn().unwrap())
    }

    fn pid(&self) -> u32 {
        self.0.id()
    }

    fn kill(&mut self) {
        self.0.kill().unwrap();
    }
}

impl Drop for Sleeper {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn text_of(identity: &ProcessIdentity, mark: &str) -> ProcessIdentity {
    let text = identity.to_string();
    let (before, _) = text.rsplit_once('.').unwrap();
    format!("{before}.{mark}").parse().unwrap()
}

#[tokio::test]
async fn an_exit_is_seen_before_anyone_has_waited_for_the_process() {
    let mut sleeper = Sleeper::new();
    let process = Process::open(sleeper.pid()).unwrap();
    assert!(process.is_alive());
    sleeper.kill();
    process.exited().await.unwrap();
    assert!(!process.is_alive(), "a zombie is not alive");
    assert!(matches!(Process::find(process.identity(), None), Found::Ended));
    sleeper.0.wait().unwrap();
    assert!(!process.is_alive());
    assert!(matches!(Process::find(process.identity(), None), Found::Ended));
    assert!(Process::open(sleeper.pid()).is_err());
}

/// A search compares the whole identity, not only the process id. A process with the same id and
/// another mark is another process, so the one in question has ended.
#[test]
fn reused_pid_is_another_process() {
    let sleeper = Sleeper::new();
    let process = Process::open(sleeper.pid()).unwrap();
    let identity = process.identity();
    assert!(matches!(identity.mark(), Mark::Inode(_) | Mark::Start(_)), "{identity}");
    assert!(matches!(Process::find(identity, None), Found::Alive(found) if found == process));
    let other = text_of(identity, "i7");
    assert!(matches!(Process::find(&other, None), Found::Ended), "{other}");
    let unseen = text_of(identity, "-");
    assert!(matches!(Process::find(&unseen, None), Found::Unknown), "{unseen}");
}

#[test]
fn processes_of_another_kernel_or_namespace_are_not_found_by_pid() {
    let sleeper = Sleeper::new();
    let process = Process::open(sleeper.pid()).unwrap();
    let text = process.identity().to_string();
    let parts: Vec<&str> = text.split('.').collect();
    let kernel = format!("b{:032x}.{}", 9, parts[1..].join(".")).parse().unwrap();
    assert!(matches!(Process::find(&kernel, None), Found::Unknown), "this host may be a clone");
    let elsewhere = format!("{}.1.{}", parts[0], parts[2..].join(".")).parse().unwrap();
    assert!(matches!(Process::find(&elsewhere, None), Found::Unknown));
    // A pidfd from systemd identifies the process in any pid namespace.
    let kept = process.as_fd().try_clone_to_owned().unwrap();
    assert!(matches!(Process::find(&elsewhere, Some(kept)), Found::Alive(_)));
    let strange = Process::open(std::process::id()).unwrap();
    let strange = strange.as_fd().try_clone_to_owned().unwrap();
    assert!(matches!(Process::find(&elsewhere, Some(strange)), Found::Unknown));
}

/// Kernels before 6.9 have no inode for each pidfd. The start time of the process replaces it.
#[test]
fn start_time_replaces_a_missing_inode() {
    let sleeper = Sleeper::new();
    let process = Process::open(sleeper.pid()).unwrap();
    let ticks = process.read_while_alive(proc_files::start_ticks).unwrap();
    let mark = super::process::start_mark(process.as_fd(), process.pid());
    assert_eq!(mark, Mark::Start(ticks));
    assert_eq!(super::process::start_mark(process.as_fd(), 0), Mark::Unreadable);
}

#[tokio::test]
async fn the_process_that_connected_is_pinned_in_both_ways() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("socket");
    let listener = UnixListener::bind(&path).unwrap();
    let (client, accepted) = tokio::join!(UnixStream::connect(&path), listener.accept());
    let (_client, (socket, _)) = (client.unwrap(), accepted.unwrap());
    let caller = Caller::of(&socket).unwrap();
    let process = caller.process.expect("this process is alive");
    assert_eq!(process.pid(), std::process::id());
    assert!(process.is_alive());
    let again = Process::of_peer_by_pid(std::process::id(), caller.uid).unwrap();
    assert_eq!(*process, again);
    let foreign = Process::of_peer_by_pid(std::process::id(), caller.uid + 1);
    assert!(foreign.is_err(), "the process belongs to another user than the one who connected");
}

/// The environment variable with the path of the socket to which the program below connects.
const SOCKET: &str = "QUORUMD_TEST_SOCKET";

/// Not a test, but a program for the test below. Connects to the socket that the environment names,
/// leaves the connection to a child, and exits.
#[test]
#[ignore = "a program that another test starts"]
#[expect(clippy::zombie_processes, reason = "the child outlives this process")]
fn a_program_that_leaves_its_connection_to_a_child() {
    let path = std::env::var_os(SOCKET).expect("the other test names its socket");
    let connection = std::os::unix::net::UnixStream::connect(path).unwrap();
    // `cat` reads until the other side closes the connection.
    Command::new("cat").stdin(OwnedFd::from(connection)).stdout(Stdio::null()).spawn().unwrap();
}

/// A caller forks and exits. Its child keeps the connection open, but the process that the kernel
/// recorded has ended.
#[tokio::test]
async fn a_process_that_connected_and_exited_is_dead_though_its_child_keeps_the_connection() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("socket");
    let listener = UnixListener::bind(&path).unwrap();
    let program = "host::process_test::a_program_that_leaves_its_connection_to_a_child";
    let mut parent = Command::new(std::env::current_exe().unwrap())
        .args(["--ignored", "--exact", program])
        .env(SOCKET, &path)
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let (socket, _) = listener.accept().await.unwrap();
    let pid = parent.id();
    assert!(parent.wait().unwrap().success());
    let alive = Caller::of(&socket).unwrap().process.is_some_and(|process| process.is_alive());
    assert!(!alive, "{pid} has exited");
    assert!(Process::of_peer_by_pid(pid, 0).is_err(), "{pid} was reaped");
}
