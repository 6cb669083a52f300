//! Tests leases that are bound to processes. A lease ends when its process ends, and survives a
//! restart of the daemon.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::Value;

use crate::support::harness::{Cluster, Process, has, in_namespaces, program, signal};
use crate::support::harness::{test_directory, wait_for, wait_until};
use crate::support::http::{Answer, STREAM, Stream, get, post, put, try_ask};
use crate::support::machine;

const LOCK: &str = "POST /v1/locks/l";

fn spawn_sleep() -> Process {
    Process::spawn(Command::new("sleep").arg("600"))
}

/// Acquires a lock for a process. Its lease would outlive the test.
#[track_caller]
fn lock_for(socket: &Path, name: &str, pid: u32) -> Value {
    let body = format!(r#"{{"bind":"process","pid":{pid},"ttl":"60s","wait":"0s"}}"#);
    post(socket, &format!("/v1/locks/{name}"), &body).expect(200).json()
}

fn holder_of(socket: &Path, name: &str) -> Option<u64> {
    get(socket, &format!("/v1/locks/{name}")).json()["holders"][0]["pid"].as_u64()
}

/// Queues for the lock through a node. The stream reports when the lock is held.
fn waiter(cluster: &Cluster, node: usize) -> Stream {
    let waiter = Stream::open(cluster.socket(node), LOCK, STREAM, b"{}");
    waiter.until("state", "waiting");
    waiter
}

/// Returns the command line of a Python program. The program requests the lock from the daemon at
/// `socket` by `ask(body)`, which returns the status and the text of the response.
fn python(program: &str, socket: &Path) -> Vec<String> {
    let prelude = "import os, socket, sys\n\
        def connect():\n\
        \x20   s = socket.socket(socket.AF_UNIX); s.connect(sys.argv[1]); return s\n\
        def ask(body, s=None):\n\
        \x20   s = s or connect()\n\
        \x20   s.sendall(('POST /v1/locks/l HTTP/1.1\\r\\nHost: x\\r\\nConnection: close\\r\\n'\n\
        \x20       'Content-Length: %d\\r\\n\\r\\n%s' % (len(body), body)).encode())\n\
        \x20   text = b''.join(iter(lambda: s.recv(65536), b'')).decode()\n\
        \x20   return text.split(' ')[1] + ' ' + text.split('\\r\\n\\r\\n', 1)[1].strip()\n\
        def say(text):\n\
        \x20   print(text, flush=True)\n";
    let program = format!("{prelude}{program}");
    vec!["python3".to_owned(), "-c".to_owned(), program, socket.display().to_string()]
}

/// A running program. The test reads its lines. The program waits for a line from the test before
/// it continues.
struct Program {
    process: Process,
    lines: BufReader<std::process::ChildStdout>,
}

impl Program {
    fn start(arguments: &[String]) -> Self {
        let mut command = Command::new(&arguments[0]);
        command.args(&arguments[1..]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = Process::spawn(&mut command);
        let lines = BufReader::new(process.0.stdout.take().unwrap());
        Self { process, lines }
    }

    #[track_caller]
    fn line(&mut self) -> String {
        let mut line = String::new();
        self.lines.read_line(&mut line).unwrap();
        line.trim_end().to_owned()
    }

    fn send_line(&mut self) {
        self.process.0.stdin.as_mut().unwrap().write_all(b"\n").unwrap();
    }
}

/// However a process ends, a waiter on another node gets the lock long before the lease would
/// expire.
#[test]
fn lock_is_released_when_its_process_ends() {
    let cluster = Cluster::start();
    let signals =
        [("killed", Signal::KILL), ("terminated", Signal::TERM), ("aborted", Signal::ABORT)];
    for (node, (how, sent)) in signals.into_iter().enumerate() {
        let holder = spawn_sleep();
        let held = lock_for(cluster.socket(node), "l", holder.0.id());
        let view =
            get(cluster.socket(node), &format!("/v1/leases/{}", held["lease"].as_str().unwrap()));
        let view = view.expect(200).json();
        assert_eq!(view["bind"], "process");
        assert_eq!(view["pid"], holder.0.id());
        assert_eq!(view["uid"], rustix::process::getuid().as_raw());
        assert!(held["valid_for_ms"].as_u64().unwrap() > 50_000, "{held}");
        let next = waiter(&cluster, (node + 1) % 3);
        let ended = Instant::now();
        signal(holder.0.id(), sent);
        let (at, received) = next.until("state", "held");
        eprintln!("{how}: the waiter got the lock after {:?}", at - ended);
        assert!(
            at - ended < Duration::from_secs(10),
            "{how}: the lock was free only after its lease had expired"
        );
        assert!(received["token"].as_u64() > held["token"].as_u64());
        drop(next);
        let free = || holder_of(cluster.socket((node + 1) % 3), "l").is_none().then_some(());
        wait_until("the lock is free", free);
    }
    cluster.until_states_agree();
}

/// A process keeps its lock while it is stopped, and after it has executed another program.
#[test]
#[ignore = "slow"]
fn process_keeps_its_lock_while_stopped_and_after_exec() {
    if !has(&["python3"]) {
        return;
    }
    let cluster = Cluster::start();
    let mut holder = Program::start(&python(
        "say(ask('{\"bind\":\"process\",\"ttl\":\"1s\"}'))\nsys.stdin.readline()\n\
         os.execvp('sleep', ['sleep', '600'])",
        cluster.socket(0),
    ));
    let said = holder.line();
    assert!(said.starts_with("200 "), "{said}");
    let pid = holder.process.0.id();
    holder.send_line();
    wait_until("the process runs another program", || {
        let name = fs::read_to_string(format!("/proc/{pid}/comm")).ok()?;
        (name == "sleep\n").then_some(())
    });
    signal(pid, Signal::STOP);
    wait_for(Duration::from_secs(3), "three times the time to live of its lease passes");
    assert_eq!(holder_of(cluster.socket(1), "l"), Some(u64::from(pid)));
    // A process that is killed while it is stopped never runs again, so its lock is released.
    let next = waiter(&cluster, 1);
    holder.process.0.kill().unwrap();
    next.until("state", "held");
}

/// A request for a lock that is bound to a process gets one response: when the process holds the
/// lock, or when the wait has timed out.
#[test]
fn wait_for_a_lock_ends_when_it_is_held_times_out_or_its_process_ends() {
    let cluster = Cluster::start();
    let (holder, other) = (spawn_sleep(), spawn_sleep());
    lock_for(cluster.socket(0), "l", holder.0.id());
    let body =
        |pid: u32, wait: &str| format!(r#"{{"bind":"process","pid":{pid},"wait":"{wait}"}}"#);
    let waited = post(cluster.socket(1), "/v1/locks/l", &body(other.0.id(), "200ms")).expect(409);
    assert_eq!(waited.code(), "lock_held");
    assert_eq!(waited.json()["holders"][0]["pid"], holder.0.id());
    let queue =
        || get(cluster.socket(1), "/v1/locks/l").json()["waiters"].as_array().unwrap().len();
    assert_eq!(queue(), 0, "a refused process has left the queue");
    let ask = |pid: u32, wait: &str| {
        let (socket, body) = (cluster.socket(1).to_owned(), body(pid, wait));
        std::thread::spawn(move || post(&socket, "/v1/locks/l", &body))
    };
    // The waiting process ends.
    let mut dying = spawn_sleep();
    let asked = ask(dying.0.id(), "60s");
    wait_until("the process waits", || (queue() == 1).then_some(()));
    dying.0.kill().unwrap();
    assert_eq!(asked.join().unwrap().status, 400);
    wait_until("the place of the process is removed", || (queue() == 0).then_some(()));
    // The holder ends, and the waiting process gets the lock. From then on its lease is bound to
    // the process.
    let asked = ask(other.0.id(), "60s");
    wait_until("the process waits", || (queue() == 1).then_some(()));
    drop(holder);
    let held: Answer = asked.join().unwrap().expect(200);
    assert_eq!(holder_of(cluster.socket(2), "l"), Some(u64::from(other.0.id())));
    assert!(held.json()["valid_for_ms"].as_u64() > Some(0));
    drop(other);
    wait_until("the lock is free", || holder_of(cluster.socket(2), "l").is_none().then_some(()));
    // An election works in the same way.
    let leader = spawn_sleep();
    let body = format!(r#"{{"bind":"process","pid":{},"value":"x"}}"#, leader.0.id());
    post(cluster.socket(0), "/v1/elections/e", &body).expect(200);
    let view = get(cluster.socket(1), "/v1/elections/e").json();
    assert_eq!(
        (&view["leader"]["pid"], &view["leader"]["value"]),
        (&leader.0.id().into(), &"x".into())
    );
}

/// Stops or kills the daemon, and starts it again. Processes that still run keep their leases. If a
/// process has ended meanwhile, its lease is revoked long before it would expire. A waiter
/// ends with its connection, because its caller could not receive the response.
#[test]
fn restarted_daemon_keeps_leases_of_running_processes_only() {
    let mut cluster = Cluster::start();
    for (node, kill) in [(0, false), (1, true), (cluster.leader(), true)] {
        let (living, mut dying, other) = (spawn_sleep(), spawn_sleep(), spawn_sleep());
        let held = lock_for(cluster.socket(node), "living", living.0.id());
        lock_for(cluster.socket(node), "l", dying.0.id());
        let elsewhere = cluster.others(node);
        let socket = cluster.socket(node).to_owned();
        let waits = std::thread::spawn(move || {
            let body = format!(r#"{{"bind":"process","pid":{}}}"#, other.0.id());
            let _ = try_ask(&socket, "POST /v1/locks/living", &[], body.as_bytes());
            other
        });
        let view = || get(cluster.socket(elsewhere[0]), "/v1/locks/living").json();
        wait_until("another process waits", || (view()["waiters"][0].is_object()).then_some(()));
        let next = waiter(&cluster, elsewhere[0]);
        match kill {
            true => cluster.nodes[node].kill(),
            false => assert_eq!(cluster.nodes[node].stop().code(), Some(0)),
        }
        dying.0.kill().unwrap();
        dying.0.wait().unwrap();
        cluster.restart_node(node);
        let back = Instant::now();
        let (at, _) = next.until("state", "held");
        eprintln!("held {:?} after the daemon was back", at.saturating_duration_since(back));
        let lease = held["lease"].as_str().unwrap();
        let adopted = wait_until("the new daemon confirms the lease of the living process", || {
            let view = get(cluster.socket(node), &format!("/v1/leases/{lease}")).expect(200).json();
            view["valid_for_ms"].is_u64().then_some(view)
        });
        assert!(adopted["valid_for_ms"].as_u64().unwrap() > 30_000, "{adopted}");
        let now = get(cluster.socket(elsewhere[0]), "/v1/locks/living").json();
        assert_eq!(now["holders"][0]["token"], held["token"]);
        assert_eq!(
            now["waiters"],
            Value::Array(Vec::new()),
            "a waiting place must end with its connection"
        );
        drop(waits.join().unwrap());
        // The new daemon notices the end of the living process.
        drop(living);
        wait_until("the lock of the living process is free", || {
            holder_of(cluster.socket(elsewhere[0]), "living").is_none().then_some(())
        });
        drop(next);
        wait_until("the other lock is free", || {
            holder_of(cluster.socket(elsewhere[0]), "l").is_none().then_some(())
        });
    }
    cluster.until_states_agree();
}

/// If a daemon does not come back, the leases on its host expire after their time to live, and not
/// before.
#[test]
fn leases_of_a_killed_daemon_expire() {
    let mut cluster = Cluster::start();
    let away = cluster.others(cluster.leader())[0];
    let next = cluster.others(away)[0];
    let holder = spawn_sleep();
    let body = format!(r#"{{"bind":"process","pid":{},"ttl":"2s"}}"#, holder.0.id());
    let held = post(cluster.socket(away), "/v1/locks/l", &body).expect(200).json();
    let received = Instant::now();
    let waiter = waiter(&cluster, next);
    cluster.nodes[away].kill();
    let (at, _) = waiter.until("state", "held");
    let promised = Duration::from_millis(held["valid_for_ms"].as_u64().unwrap());
    assert!(
        at - received >= promised - Duration::from_millis(50),
        "{:?} of {promised:?}",
        at - received
    );
    assert!(at - received < Duration::from_secs(10), "{:?}", at - received);
    // The daemon comes back after the lease has expired.
    cluster.restart_node(away);
    let lease = held["lease"].as_str().unwrap();
    get(cluster.socket(away), &format!("/v1/leases/{lease}")).expect(404);
}

/// A process ends while the daemon is down, and another process gets the same process id. The new
/// process must not inherit the lock.
#[test]
fn new_process_with_a_reused_id_does_not_inherit_the_lock() {
    if !in_namespaces(&["--pid", "--fork", "--mount-proc", "--kill-child"]) {
        return;
    }
    let mut cluster = Cluster::start();
    let mut holder = spawn_sleep();
    let pid = holder.0.id();
    lock_for(cluster.socket(0), "l", pid);
    cluster.nodes[0].kill();
    holder.0.kill().unwrap();
    holder.0.wait().unwrap();
    let again = wait_until("a new process has the same id", || {
        fs::write("/proc/sys/kernel/ns_last_pid", (pid - 1).to_string()).ok()?;
        let other = spawn_sleep();
        (other.0.id() == pid).then_some(other)
    });
    let next = waiter(&cluster, 1);
    cluster.restart_node(0);
    let back = Instant::now();
    let (at, _) = next.until("state", "held");
    assert!(at < back + Duration::from_secs(10), "the new process has inherited the lock");
    drop(again);
}

/// A caller in a container can use the mounted socket to bind a lease to itself. The daemon refuses
/// the ids of other processes, because they mean different processes outside of the container.
#[test]
fn caller_in_another_pid_namespace_can_bind_only_to_itself() {
    if !has(&["python3"]) || !in_namespaces(&[]) {
        return;
    }
    let cluster = Cluster::start();
    let program = python(
        "say(os.getpid())\n\
         say(ask('{\"bind\":\"process\",\"pid\":4711}'))\n\
         say(ask('{\"bind\":\"process\",\"pid\":%d}' % os.getpid()))\n\
         say(ask('{\"bind\":\"process\",\"wait\":\"0s\"}'))\n\
         sys.stdin.readline()",
        cluster.socket(0),
    );
    let unshare: Vec<String> =
        ["unshare", "--pid", "--fork", "--mount-proc", "--kill-child"].map(str::to_owned).into();
    let mut caller = Program::start(&[unshare, program].concat());
    assert_eq!(caller.line(), "1", "the process id in the container");
    let refused = caller.line();
    assert!(refused.starts_with("400 ") && refused.contains("another pid namespace"), "{refused}");
    let held = caller.line();
    assert!(held.starts_with("200 "), "{held}");
    let own = caller.line();
    assert!(own.starts_with("409 "), "the process holds the lock already: {own}");
    let pid = holder_of(cluster.socket(0), "l").unwrap();
    let names = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let names = names.lines().find_map(|line| line.strip_prefix("NSpid:")).unwrap().to_owned();
    assert_eq!(names.split_ascii_whitespace().collect::<Vec<_>>(), [&pid.to_string(), "1"]);
    let next = waiter(&cluster, 1);
    drop(caller);
    next.until("state", "held");
}

/// A lease is bound to the process that has opened the connection, even if another process sends
/// the request. If the process that opened the connection has ended, the request is refused.
#[test]
fn lease_is_bound_to_the_process_that_opened_the_connection() {
    if !has(&["python3"]) {
        return;
    }
    let cluster = Cluster::start();
    // The parent opens the connection and exits. Its child sends the request.
    let mut forked = Program::start(&python(
        "s = connect(); parent = os.getpid()\n\
         if os.fork(): os._exit(0)\n\
         while os.getppid() == parent: pass\n\
         say(ask('{\"bind\":\"process\",\"wait\":\"0s\"}', s))",
        cluster.socket(0),
    ));
    let said = forked.line();
    assert!(said.starts_with("400 ") && said.contains("has ended"), "{said}");
    // The child sends the request and exits, which does not end the lease.
    let mut passed = Program::start(&python(
        "s = connect()\n\
         child = os.fork()\n\
         if child == 0:\n\
         \x20   say(ask('{\"bind\":\"process\",\"wait\":\"0s\"}', s)); os._exit(0)\n\
         os.waitpid(child, 0)\n\
         say('the child is gone')\n\
         sys.stdin.readline()",
        cluster.socket(0),
    ));
    let said = passed.line();
    assert!(said.starts_with("200 "), "{said}");
    assert_eq!(passed.line(), "the child is gone");
    let pid = u64::from(passed.process.0.id());
    assert_eq!(holder_of(cluster.socket(1), "l"), Some(pid));
    let next = waiter(&cluster, 1);
    drop(passed);
    next.until("state", "held");
}

#[test]
fn invalid_process_ids_are_refused() {
    let cluster = Cluster::start();
    let socket = cluster.socket(0);
    let mut gone = spawn_sleep();
    gone.0.kill().unwrap();
    gone.0.wait().unwrap();
    let pid = gone.0.id();
    for (target, body, status) in [
        ("/v1/leases", format!(r#"{{"bind":"process","pid":{pid}}}"#), 400),
        ("/v1/leases", r#"{"bind":"process","pid":0}"#.to_owned(), 400),
        ("/v1/leases", r#"{"bind":"process","pid":-1}"#.to_owned(), 400),
        ("/v1/leases", r#"{"bind":"process","pid":4294967295}"#.to_owned(), 400),
        ("/v1/leases", r#"{"bind":"connection","pid":1}"#.to_owned(), 400),
        ("/v1/locks/l", format!(r#"{{"bind":"process","pid":{pid}}}"#), 400),
        ("/v1/elections/e", format!(r#"{{"bind":"process","pid":{pid}}}"#), 400),
    ] {
        let answer = post(socket, target, &body);
        assert_eq!(answer.status, status, "{target} {body}: {}", answer.text());
    }
    assert_eq!(get(socket, "/v1/leases").json()["leases"].as_array().unwrap().len(), 0);
}

/// `quorumctl lease grant --bind process` binds the lease to the process that has started
/// `quorumctl`.
#[test]
fn quorumctl_binds_the_lease_to_its_parent_process() {
    let cluster = Cluster::start();
    let directory = test_directory();
    let mut command = Command::new("sh");
    command.args(["-c", "\"$0\" lease grant --bind process; read x; exit 3"]);
    command.arg(program("quorumctl")).env("QUORUMD_SOCKET", cluster.socket(0));
    command.current_dir(directory.path()).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut shell = Process::spawn(&mut command);
    let mut lines = BufReader::new(shell.0.stdout.take().unwrap());
    let mut lease = String::new();
    lines.read_line(&mut lease).unwrap();
    let target = format!("/v1/leases/{}", lease.trim());
    let view = get(cluster.socket(1), &target).expect(200).json();
    assert_eq!((&view["bind"], &view["pid"]), (&"process".into(), &shell.0.id().into()));
    assert_eq!(cluster.nodes[0].status().unwrap()["bound_processes"], 1);
    shell.0.stdin.take().unwrap().write_all(b"\n").unwrap();
    assert_eq!(shell.until_ended().code(), Some(3));
    wait_until("the lease has ended", || {
        (get(cluster.socket(1), &target).status == 404).then_some(())
    });
}

/// Two thousand processes end at once. A few revisions must be enough to end all their leases.
#[test]
#[ignore = "long: at the limits of size"]
fn long_leases_of_thousands_of_processes_end_in_few_revisions() {
    const PROCESSES: usize = 2_000;
    if !has(&["python3"]) {
        return;
    }
    // So many exits can keep all other processes off two cores for most of a second.
    machine::run_alone();
    let cluster = Cluster::start();
    let many = format!(
        "pids = []\n\
         for n in range({PROCESSES}):\n\
         \x20   pid = os.fork()\n\
         \x20   if pid == 0:\n\
         \x20       import signal; signal.pause()\n\
         \x20   pids.append(pid)\n\
         say(' '.join(map(str, pids)))\n\
         sys.stdin.readline()\n\
         for pid in pids: os.kill(pid, 9)\n\
         say('killed')\n\
         sys.stdin.readline()"
    );
    let mut parent = Program::start(&python(&many, cluster.socket(0)));
    let line = parent.line();
    let pids: Vec<u32> = line.split(' ').map(|pid| pid.parse().unwrap()).collect();
    assert_eq!(pids.len(), PROCESSES);
    std::thread::scope(|scope| {
        let socket = cluster.socket(0);
        for part in pids.chunks(PROCESSES / 20) {
            scope.spawn(move || {
                for pid in part {
                    let body = format!(r#"{{"bind":"process","pid":{pid},"ttl":"60s"}}"#);
                    let lease = post(socket, "/v1/leases", &body).expect(201).json();
                    let key = format!("/v1/kv/p/{pid}?lease={}", lease["lease"].as_str().unwrap());
                    put(socket, &key, "x").expect(201);
                }
            });
        }
    });
    assert_eq!(cluster.nodes[0].status().unwrap()["bound_processes"], PROCESSES);
    let count = |node: usize| get(cluster.socket(node), "/v1/kv?prefix=p/&count_only=true").json();
    assert_eq!(count(1)["count"], PROCESSES);
    let before = count(1)["revision"].as_u64().unwrap();
    let killed = Instant::now();
    parent.send_line();
    assert_eq!(parent.line(), "killed");
    let after = wait_until("all keys of their leases are deleted", || {
        let seen = count(1);
        (seen["count"] == 0).then(|| seen["revision"].as_u64().unwrap())
    });
    eprintln!("all keys are deleted after {:?}, in {} revisions", killed.elapsed(), after - before);
    assert!(after - before < PROCESSES as u64 / 4, "{} revisions", after - before);
    parent.send_line();
    cluster.until_states_agree();
}
