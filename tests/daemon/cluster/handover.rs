//! Tests that a planned stop of the daemon costs no request and no short lease.

use std::io::{BufReader, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{JoinHandle, spawn};
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::support::harness::{
    Cluster, Options, Process, quorumctl, test_directory, wait_for, wait_until,
};
use crate::support::http::{
    LONG_LEASE, STREAM, Stream, get, post, put, read_answer, request, send,
};
use crate::support::workload::Load;

/// A writer that measures how long its writes take.
struct Writer {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<Duration>,
}

impl Writer {
    fn start(socket: &Path) -> Self {
        let (stop, socket) = (Arc::new(AtomicBool::new(false)), socket.to_owned());
        let stopped = stop.clone();
        let thread = spawn(move || {
            let mut slowest = Duration::ZERO;
            while !stopped.load(Ordering::SeqCst) {
                let begun = Instant::now();
                let status = put(&socket, "/v1/kv/clock", "x").status;
                assert!(status == 200 || status == 201, "{status}");
                slowest = slowest.max(begun.elapsed());
            }
            slowest
        });
        Self { stop, thread }
    }

    /// Stops the writer, and returns how long its slowest write took.
    fn end(self) -> Duration {
        self.stop.store(true, Ordering::SeqCst);
        self.thread.join().unwrap()
    }
}

/// Stops the leader three times, while clients write through the other two nodes. No write may
/// fail. Each time the term must grow by exactly one, because only the successor that the leader
/// has chosen campaigns.
#[test]
#[ignore = "slow"]
fn stopped_leader_transfers_leadership_without_failed_writes() {
    let mut cluster = Cluster::start();
    for round in 0..3 {
        let leader = cluster.leader();
        let others = cluster.others(leader);
        let term = cluster.nodes[leader].status().unwrap()["term"].as_u64().unwrap();
        let sockets = others.map(|node| cluster.socket(node).to_owned());
        let load = Load::start(sockets.to_vec(), 4);
        let clock = Writer::start(&sockets[0]);
        load.until_more(200);
        let before = Instant::now();
        assert_eq!(cluster.nodes[leader].stop().code(), Some(0));
        let took = before.elapsed();
        load.until_more(200);
        let slowest = clock.end();
        let results = load.end();
        assert_eq!(
            (results.unavailable, results.unknown),
            (0, 0),
            "round {round}: a request failed"
        );
        let next = cluster.agreed_leader(&others);
        let after = cluster.nodes[next].status().unwrap()["term"].as_u64().unwrap();
        assert_eq!(after, term + 1, "round {round}: there was more than one election");
        assert!(cluster.nodes[leader].log().contains("transferring leadership"));
        eprintln!("round {round}: stopped within {took:?}, slowest write meanwhile {slowest:?}");
        if round == 0 {
            // Only the first round can be verified. Later ones begin with counters that are not
            // zero.
            results.verify(cluster.socket(next));
        }
        cluster.restart_node(leader);
    }
    cluster.until_states_agree();
}

/// The daemon has accepted the connection, so the request cannot wait for the next daemon.
#[test]
fn stopping_daemon_completes_a_write_whose_value_is_still_on_its_way() {
    let mut cluster = Cluster::start();
    let leader = cluster.leader();
    for node in [cluster.others(leader)[0], leader] {
        let key = format!("/v1/kv/late{node}");
        let head = request(&format!("PUT {key}"), &[], b"1");
        let (head, value) = head.split_at(head.len() - 1);
        let mut writer = send(cluster.socket(node), head).unwrap();
        // Connections are accepted in order, so the watch shows that the writer's was accepted.
        let watch = Stream::open(cluster.socket(node), "GET /v1/watch?key=other", &[], b"");

        cluster.nodes[node].signal(Signal::TERM);
        watch.until("code", "shutting_down");
        writer.write_all(value).unwrap();

        read_answer(&mut BufReader::new(writer), false).unwrap().expect(201);
        assert_eq!(cluster.nodes[node].until_ended().code(), Some(0));
        assert_eq!(get(cluster.socket(cluster.others(node)[0]), &key).expect(200).text(), "1");
        cluster.restart_node(node);
    }
}

/// The daemon of the holder is away for longer than the lease lasts, and another node leads since.
#[test]
#[ignore = "slow"]
fn short_lease_outlasts_a_planned_restart() {
    let mut cluster = Cluster::start();
    let node = cluster.leader();
    let other = cluster.socket(cluster.others(node)[0]).to_owned();
    let directory = test_directory();
    let command = ["lock", "x", "--ttl", "3s", "--", "sh", "-c", ": >runs; exec sleep 600"];
    let mut holder =
        Process::spawn(quorumctl(cluster.socket(node)).args(command).current_dir(&directory));
    wait_until("the command runs", || directory.path().join("runs").exists().then_some(()));
    let place = || get(&other, "/v1/locks/x").json()["holders"][0].clone();
    let before = place();
    let events = format!("GET /v1/leases/{}/events", before["lease"].as_str().unwrap());
    let events = Stream::open(cluster.socket(node), &events, &[], b"");

    assert_eq!(cluster.nodes[node].stop().code(), Some(0));
    while events.until("state", "active").1["valid_for_ms"].as_u64() <= Some(3_000) {}
    wait_for(Duration::from_secs(3), "the time to live passes");
    cluster.restart_node(node);
    wait_until("the announcement has expired", || {
        (get(&other, "/v1/leases").json()["leases"].as_array()?.len() == 1).then_some(())
    });
    assert!(holder.0.try_wait().unwrap().is_none(), "the command was stopped");
    assert_eq!(place(), before);
}

/// Each start of the only voter counts all leases anew, including the last announcement.
#[test]
#[ignore = "slow"]
fn restarts_of_the_only_voter_do_not_keep_a_dead_holder() {
    let mut cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let granted = post(cluster.socket(0), "/v1/leases", r#"{"ttl":"3s"}"#).expect(201).json();
    let lease = format!("/v1/leases/{}", granted["lease"].as_str().unwrap());

    // Each boot runs for longer than the lease lasts, but less than an announcement does.
    let has_ended = (0..4).any(|_| {
        assert_eq!(cluster.nodes[0].stop().code(), Some(0));
        cluster.restart_node(0);
        wait_for(Duration::from_secs(4), "the time to live passes");
        get(cluster.socket(0), &lease).status == 404
    });
    assert!(has_ended);
}

/// The majority is away for several election timeouts, but returns before the lease is at risk.
#[test]
fn planned_restart_waits_for_a_slow_cluster_while_the_lease_is_valid() {
    let mut cluster = Cluster::start();
    let node = cluster.others(cluster.leader())[0];
    let events = follow_new_lease(cluster.socket(node), "6s");
    let others = cluster.others(node);

    others.iter().for_each(|&other| cluster.nodes[other].signal(Signal::STOP));
    cluster.nodes[node].signal(Signal::TERM);
    wait_for(Duration::from_secs(1), "three election timeouts pass");
    others.iter().for_each(|&other| cluster.nodes[other].signal(Signal::CONT));

    while events.until("state", "active").1["valid_for_ms"].as_u64() <= Some(6_000) {}
    assert_eq!(cluster.nodes[node].until_ended().code(), Some(0));
}

/// The longer lease must not keep the daemon waiting until the shorter one is lost.
#[test]
fn planned_restart_stops_waiting_for_the_cluster_when_a_lease_is_at_risk() {
    let mut cluster = Cluster::start();
    let node = cluster.leader();
    let _events = ["3s", "9s"].map(|ttl| follow_new_lease(cluster.socket(node), ttl));

    cluster.others(node).iter().for_each(|&other| cluster.nodes[other].signal(Signal::STOP));
    assert_eq!(cluster.nodes[node].stop().code(), Some(0));
    let log = cluster.nodes[node].log();
    assert!(log.contains("no majority responds"), "{log}");
}

/// On a busy host, a holder may get no CPU time during the usual delay of the stop.
#[test]
fn planned_restart_waits_for_a_holder_that_polls_late() {
    let mut cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let node = &mut cluster.nodes[0];
    let lease = grant_bound_lease(&node.socket, "6s");
    let _events = Stream::open(&node.socket, &format!("GET /v1/leases/{lease}/events"), &[], b"");
    let poll = || node.get(&format!("/v1/leases/{lease}?consistency=local")).expect(200).json();
    poll();

    node.signal(Signal::TERM);
    wait_until("the usual delay is over", || {
        let listed = node.get("/v1/leases").expect(200);
        (listed.text().matches("the daemon restarts").count() > 6).then_some(())
    });
    let polled = poll();
    assert!(polled["valid_for_ms"].as_u64() > Some(6_000), "{polled}");
    assert_eq!(node.until_ended().code(), Some(0));
}

/// When all hosts restart at once, the last daemon has open requests that no leader will complete.
#[test]
fn planned_restart_ends_requests_that_have_no_leader() {
    let mut cluster = Cluster::start();
    let granted = post(cluster.socket(0), "/v1/leases", r#"{"ttl":"10m"}"#).expect(201).json();
    let keepalive = format!("POST /v1/leases/{}/keepalive", granted["lease"].as_str().unwrap());
    cluster.others(0).iter().for_each(|&other| cluster.nodes[other].kill());
    let node = &mut cluster.nodes[0];
    let open = [keepalive.as_str(), "GET /v1/kv/a", "PUT /v1/kv/a"]
        .map(|line| send(&node.socket, &request(&format!("{line}?timeout=10m"), &[], b"")));
    wait_until("the requests wait", || (node.status()?["pending"].as_u64()? >= 3).then_some(()));

    assert_eq!(node.stop().code(), Some(0));
    assert!(!node.log().contains("shutdown_grace has passed"), "{}", node.log());
    let codes = open.map(|it| read_answer(&mut BufReader::new(it.unwrap()), false).unwrap().code());
    assert_eq!(codes, ["unavailable", "unavailable", "outcome_unknown"]);
}

/// Paused peers keep their connections, so only the announcement shows that they are gone.
#[test]
fn planned_restart_ends_requests_when_the_peers_are_silent() {
    stop_with_silent_peers(["10m", "3s"]);
}

/// Long leases need no announcement, so only the lack of a leader shows that the peers are gone.
#[test]
#[ignore = "slow"]
fn planned_restart_with_only_long_leases_does_not_wait_for_silent_peers() {
    stop_with_silent_peers(["10m", "1m"]);
}

fn stop_with_silent_peers(ttls: [&str; 2]) {
    let mut cluster = Cluster::start();
    let node = cluster.leader();
    let _events = ttls.map(|ttl| follow_new_lease(cluster.socket(node), ttl));
    cluster.others(node).iter().for_each(|&other| cluster.nodes[other].signal(Signal::STOP));

    let node = &mut cluster.nodes[node];
    let _open = send(&node.socket, &request("PUT /v1/kv/a?timeout=10m", &[], b"")).unwrap();
    assert_eq!(node.stop().code(), Some(0));
    assert!(!node.log().contains("shutdown_grace has passed"), "{}", node.log());
}

/// Grants a lease that is bound to this process, and returns its id.
fn grant_bound_lease(socket: &Path, ttl: &str) -> String {
    let request = format!(r#"{{"ttl":"{ttl}","bind":"process"}}"#);
    let granted = post(socket, "/v1/leases", &request).expect(201).json();
    granted["lease"].as_str().unwrap().to_owned()
}

/// Grants a bound lease, and returns the stream of its events.
fn follow_new_lease(socket: &Path, ttl: &str) -> Stream {
    let events = format!("GET /v1/leases/{}/events", grant_bound_lease(socket, ttl));
    Stream::open(socket, &events, &[], b"")
}

#[test]
fn stopped_leader_leaves_no_waiter_in_the_way() {
    let mut cluster = Cluster::start();
    let node = cluster.leader();
    let other = cluster.socket(cluster.others(node)[0]).to_owned();
    let holder = Stream::open(&other, "POST /v1/locks/x", &[], br#"{"ttl": "1h"}"#);
    holder.until("state", "held");
    let waiter =
        Stream::open(cluster.socket(node), "POST /v1/locks/x", STREAM, br#"{"ttl": "1h"}"#);
    waiter.until("state", "waiting");
    assert_eq!(cluster.nodes[node].stop().code(), Some(0));
    drop(holder);
    Stream::open(&other, "POST /v1/locks/x", &[], LONG_LEASE).until("state", "held");
}
