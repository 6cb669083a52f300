//! Tests nodes that are stopped with SIGSTOP. A leader that continues after another node was
//! elected still believes that it leads.

use std::io::BufReader;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use rustix::process::Signal;

use crate::support::harness::{Cluster, wait_for, wait_until};
use crate::support::http::{Answer, get, post, read_answer, request, send};

/// How long the leader is stopped: many election timeouts, and longer than a lease lives.
const STOPPED_TIME: Duration = Duration::from_secs(4);

fn lease(cluster: &Cluster, node: usize, ttl: &str) -> String {
    let answer = post(cluster.socket(node), "/v1/leases", &format!("{{\"ttl\":\"{ttl}\"}}"));
    answer.expect(201).json()["lease"].as_str().unwrap().to_owned()
}

fn keep_alive(cluster: &Cluster, node: usize, lease: &str) -> Answer {
    post(cluster.socket(node), &format!("/v1/leases/{lease}/keepalive"), "")
}

/// Another node is elected while the leader is stopped. The old leader responds to waiting requests
/// after it continues. It must not return an old value, renew an expired lease, or expire a lease
/// that was kept alive.
#[test]
#[ignore = "slow"]
fn leader_that_continues_after_sigstop_returns_nothing_stale() {
    let cluster = Cluster::start();
    let old = cluster.leader();
    let others = cluster.others(old);
    let node = others[0];
    cluster.nodes[node].put("x", "old").expect(201);
    let kept = lease(&cluster, node, "2s");
    let left = lease(&cluster, node, "1s");
    let begun = std::time::Instant::now();
    cluster.nodes[old].signal(Signal::STOP);
    let new = cluster.agreed_leader(&others);
    assert_ne!(new, old);
    cluster.nodes[node].put("x", "new").expect(200);
    eprintln!("written again {:?} after the leader was stopped", begun.elapsed());

    // The kernel accepts connections and bytes for a stopped process.
    let reads: Vec<UnixStream> = (0..4)
        .map(|_| send(cluster.socket(old), &request("GET /v1/kv/x", &[], b"")).unwrap())
        .collect();
    let target = format!("POST /v1/leases/{left}/keepalive");
    let renewal = send(cluster.socket(old), &request(&target, &[], b"")).unwrap();
    wait_until("the lease without keepalives has expired", || {
        let gone = get(cluster.socket(node), &format!("/v1/leases/{left}")).status == 404;
        keep_alive(&cluster, node, &kept).expect(200);
        (gone && begun.elapsed() >= STOPPED_TIME).then_some(())
    });
    cluster.nodes[old].signal(Signal::CONT);
    for read in reads {
        let answer = read_answer(&mut BufReader::new(read), false).unwrap();
        match answer.status {
            200 => assert_eq!(answer.text(), "new", "a stale linearizable read"),
            503 | 504 => {}
            other => panic!("{other}: {}", answer.text()),
        }
    }
    let renewed = read_answer(&mut BufReader::new(renewal), false).unwrap();
    assert!(matches!(renewed.status, 404 | 503 | 504), "{}: {}", renewed.status, renewed.text());
    // If the old leader still expired leases, it would do so within this time.
    wait_for(Duration::from_millis(500), "the old leader runs again");
    keep_alive(&cluster, node, &kept).expect(200);
    keep_alive(&cluster, old, &kept).expect(200);
    let agreed = cluster.leader();
    assert_ne!(agreed, old, "the old leader is a follower");
    cluster.until_states_agree();
    assert_eq!(get(cluster.socket(old), "/v1/kv/x").text(), "new");
}

/// A follower that is stopped does not disturb the others. After it continues, it returns no old
/// value.
#[test]
fn stopped_follower_causes_no_election() {
    let cluster = Cluster::start();
    let leader = cluster.leader();
    let term = cluster.nodes[leader].status().unwrap()["term"].clone();
    let [asleep, awake] = cluster.others(leader);
    cluster.nodes[asleep].put("x", "old").expect(201);
    cluster.nodes[asleep].signal(Signal::STOP);
    let until = std::time::Instant::now() + Duration::from_secs(2);
    let mut written = 0;
    while std::time::Instant::now() < until {
        written += 1;
        cluster.nodes[awake].put("x", &written.to_string()).expect(200);
    }
    let read = send(cluster.socket(asleep), &request("GET /v1/kv/x", &[], b"")).unwrap();
    cluster.nodes[asleep].signal(Signal::CONT);
    let answer = read_answer(&mut BufReader::new(read), false).unwrap();
    if answer.status == 200 {
        assert_eq!(answer.text(), written.to_string(), "a stale linearizable read");
    }
    cluster.until_states_agree();
    let status = cluster.nodes[leader].status().unwrap();
    assert_eq!((&status["role"], &status["term"]), (&"leader".into(), &term), "no election");
}
