//! Counts the writes of timed locks behind an agent whose member is far away.
//!
//! An agent rightly extends a grant that a busy machine has held up, so these tests look for one
//! undisturbed lock. An agent that always extends never has one.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::thread::{sleep, spawn};
use std::time::Duration;

use quorumd::engine::state::Claim;

use super::port::one_voter;
use crate::support::agents::{ALL, Agent, AgentCluster};
use crate::support::harness::wait_until;
use crate::support::http::{Answer, ask, post};

const LATENCY: Duration = Duration::from_millis(20);

fn distant() -> (AgentCluster, Agent) {
    let site = one_voter(&[("shop", ALL)]);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, member) = (listener.local_addr().unwrap(), site.address(0));
    spawn(move || {
        for agent in listener.incoming().flatten() {
            let Ok(member) = TcpStream::connect(member) else { return };
            copy_slowly(agent.try_clone().unwrap(), member.try_clone().unwrap());
            copy_slowly(member, agent);
        }
    });
    let agent = site.agent_with("shop", "pod", &["--members", &address.to_string()]);
    (site, agent)
}

fn copy_slowly(mut from: TcpStream, mut to: TcpStream) {
    to.set_nodelay(true).unwrap();
    spawn(move || {
        let mut buffer = [0; 4096];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            sleep(LATENCY);
            let _ = to.write_all(&buffer[..length]);
        }
    });
}

/// Releases a lock, and returns the number of log entries that have claimed it.
fn claims(site: &AgentCluster, grant: &Answer) -> Option<u64> {
    assert_eq!(grant.header("quorumd-agent-leeway"), None);
    let target = format!("/v1/locks/x?token={}", grant.json()["token"]);
    let probe = site.connect(0, "shop").ask(&format!("POST {target}&for=1s"), &[], "");
    ask(site.cluster.socket(0), &format!("DELETE {target}"), &[], b"");
    assert_eq!(probe.header("quorumd-agent-leeway"), None, "this agent has asked for none");

    // Each claim raises the generation, and the probe is one too.
    (probe.status == 200).then(|| probe.number("quorumd-agent-generation") - Claim::FIRST)
}

#[test]
fn a_free_lock_costs_one_write() {
    let (site, agent) = distant();
    for (length, millis) in [("5s", 5_000), ("1h", 3_600_000)] {
        let grant = wait_until("a lock costs one write", || {
            let target = format!("/v1/locks/x?for={length}&wait=5m");
            let grant = post(&agent.socket, &target, "").expect(200);
            (claims(&site, &grant)? == 1).then_some(grant)
        });
        assert!(grant.json()["until_ms"].as_u64() >= Some(millis), "{grant:?}");
    }
}

#[test]
fn a_short_lock_is_handed_over_with_one_write_after_a_long_wait() {
    let (site, agent) = distant();
    wait_until("a hand-over costs one write", || {
        // Without the agent's clocks, the margin for this wait would be more than a member spares.
        post(site.cluster.socket(0), "/v1/locks/x?for=4s&wait=5m", "").expect(200);
        let grant = post(&agent.socket, "/v1/locks/x?for=5s&wait=5m", "").expect(200);
        let has_waited = grant.json()["until_ms"].as_u64() > Some(8_500);
        (claims(&site, &grant)? == 1 && has_waited).then_some(())
    });
}

#[test]
fn a_long_lock_is_offered_and_then_extended() {
    let (site, agent) = distant();
    let lock = || {
        let key = [("Idempotency-Key", "k")];
        ask(&agent.socket, "POST /v1/locks/x?for=1h", &key, b"").expect(200)
    };
    lock();
    let repeated = lock();
    assert!(repeated.json()["until_ms"].as_u64() >= Some(3_600_000), "{repeated:?}");
    assert!(claims(&site, &repeated) >= Some(3), "the acquisition, the offer and its extension");
}
