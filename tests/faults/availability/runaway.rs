//! An application of root that fills the store, and leaks leases, watches and connections.

use std::collections::VecDeque;
use std::io::{self, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{scope, sleep, spawn};
use std::time::Duration;

use crate::cluster::{Cluster, repeat_until};
use crate::history::{Event, SECOND, now};
use crate::machine::host::Host;
use crate::nemesis::Heal;
use crate::operator::{FIRST_VOTERS, run};
use crate::support::harness::Process;
use crate::support::http::{read_answer, request, send, try_ask};

/// Limits that the application reaches within seconds.
pub const LOW_LIMITS: &str = "quota: {store_bytes: 16MiB}\nlimits: {connections: 200}\n";
/// The limit of leases cannot be lowered, so reaching it takes minutes.
const LEASE_CONNECTIONS: usize = 64;
/// More silent connections than the daemon keeps, and fewer than this process may open.
const SILENT_MAX: usize = 300;
/// These must succeed on the application's host while all is used up.
const COMMANDS: [&str; 3] =
    ["status", "lock beside-runaway -- true", "once beside-runaway --every 1s -- true"];
/// So must these, but on a voter if that host is a learner, which may never administer the cluster.
const VOTER_COMMANDS: [&str; 2] = ["pause beside-runaway", "resume beside-runaway"];

/// Returns when the application has reached the limits. It goes on leaking until it is healed.
pub fn start<'a>(cluster: &'a Cluster, host: &'a Host) -> Heal<'a> {
    let socket = host.socket();
    fill_store(&socket);
    let owner = Process::spawn(Command::new("sleep").arg("infinity"));
    eprintln!("the runaway has leaked {} leases", leak_leases(&socket, owner.0.id()));

    let (running, stopped) = channel();
    let (refused, refusals) = channel();
    let leaking = spawn(move || leak_connections(&socket, &refused, &stopped));
    refusals.recv_timeout(Duration::from_secs(60)).expect("no watch was refused");

    Box::new(move || {
        let voter = if host.index < FIRST_VOTERS { host } else { &cluster.hosts[0] };
        let on_host = COMMANDS.map(|command| (host, command));
        let on_voter = VOTER_COMMANDS.map(|command| (voter, command));
        for (host, command) in on_host.into_iter().chain(on_voter) {
            if let Err(status) = run(host, "quorumctl", command) {
                let detail = format!("`quorumctl {command}` beside a runaway: status {status:?}");
                host.recorder.record(Event::Crashed { detail });
            }
        }

        drop((running, owner));
        leaking.join().unwrap();
        for line in ["DELETE /v1/kv?prefix=runaway/", "PUT /v1/kv/load"] {
            let attempt = || try_ask(&host.socket(), line, &[], b"").ok();
            repeat_until(now() + 60 * SECOND, || attempt().filter(|it| it.status < 300))
                .unwrap_or_else(|| panic!("{line} fails although the runaway has ended"));
        }
    })
}

fn fill_store(socket: &Path) {
    let is_full = (0..1_000).any(|number| {
        // Faster writes would be a second fault, as for a full disk.
        sleep(Duration::from_millis(80));
        let line = format!("PUT /v1/kv/runaway/{number}");
        try_ask(socket, &line, &[], &vec![7; 128 << 10]).is_ok_and(|it| it.status == 507)
    });
    assert!(is_full, "the quota was not reached");
}

/// Binds leases to a process until they are refused, and returns their number.
fn leak_leases(socket: &Path, pid: u32) -> usize {
    let deadline = now() + 30 * 60 * SECOND;
    let body = format!(r#"{{"bind":"process","pid":{pid},"ttl":"1h"}}"#);
    let grant = format!(
        "POST /v1/leases HTTP/1.1\r\nHost: q\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let leak = || -> io::Result<usize> {
        let mut connection = BufReader::new(send(socket, b"")?);
        let mut granted = 0;
        loop {
            assert!(now() < deadline, "the limit of leases was not reached");
            connection.get_mut().write_all(grant.as_bytes())?;
            let response = read_answer(&mut connection, false)?;
            match response.status {
                201 => granted += 1,
                429 => break,
                503 | 504 => {}
                _ => panic!("{}", response.text()),
            }
        }
        Ok(granted)
    };
    scope(|scope| {
        let threads = [(); LEASE_CONNECTIONS].map(|()| scope.spawn(leak));
        threads.into_iter().map(|thread| thread.join().unwrap().unwrap()).sum()
    })
}

/// Takes every connection that becomes free for a watch, and opens silent ones beyond the limit.
fn leak_connections(socket: &Path, refused: &Sender<()>, stopped: &Receiver<()>) {
    let watch = request("GET /v1/watch?key=runaway", &[], b"");
    let mut watches: Vec<UnixStream> = Vec::new();
    let mut silent = VecDeque::new();
    while stopped.recv_timeout(Duration::from_millis(10)) == Err(RecvTimeoutError::Timeout) {
        let Ok(connection) = send(socket, &watch) else { continue };
        match read_answer(&mut BufReader::new(&connection), true).map(|it| it.status) {
            Ok(200) => watches.push(connection),
            Ok(429) => {
                // Only the first refusal is awaited.
                let _ = refused.send(());
                silent.push_front(send(socket, b""));
                silent.truncate(SILENT_MAX);
            }
            _ => {}
        }
    }
}
