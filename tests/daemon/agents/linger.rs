//! Tests `quorumd agent --linger`.

use std::io::BufReader;
use std::time::Duration;

use rustix::process::Signal;

use super::grants::{caller, until_granted};
use super::port::one_voter;
use crate::support::agents::{ALL, Agent, AgentCluster};
use crate::support::harness::{has, signal, wait_for, wait_until};
use crate::support::http::{Stream, ask, get, post, put, read_answer, request, send};

const STEP: &str = "/v1/lead/x?for=1h&id=a";

fn start(linger: &str) -> (AgentCluster, Agent) {
    let site = one_voter(&[("shop", ALL)]);
    let agent = site.agent_with("shop", "pod", &["--linger", linger]);
    (site, agent)
}

pub(super) fn terminate(agent: &Agent) {
    signal(agent.process.as_ref().unwrap().0.id(), Signal::TERM);
}

pub(super) fn begin_to_linger(agent: &Agent) {
    terminate(agent);
    wait_until("the agent lingers", || {
        get(&agent.socket, "/readyz").text().contains("shutting_down").then_some(())
    });
}

pub(super) fn assert_exits(agent: &mut Agent) {
    assert!(agent.process.as_mut().unwrap().until_ended().success());
}

#[test]
fn a_leader_finishes_and_hands_over_while_new_holders_are_refused() {
    let (site, mut agent) = start("1h");
    let socket = &agent.socket;
    let standby = "/v1/lead/x?for=1h&id=b";
    post(socket, STEP, "").expect(200);
    post(socket, standby, "").expect(409);

    begin_to_linger(&agent);
    for new in
        [standby, "/v1/lead/y?for=1h&id=a", "/v1/locks/x?for=1h", "/v1/elections/y", "/v1/leases"]
    {
        assert_eq!(post(socket, new, "").expect(503).json()["applied"], "no", "{new}");
    }
    post(socket, STEP, "").expect(200);
    put(socket, "/v1/kv/result", "1").expect(201);
    ask(socket, "DELETE /v1/lead/x?id=a", &[], b"").expect(200);

    assert_exits(&mut agent);
    post(site.cluster.socket(0), STEP, "").expect(200);
}

#[test]
fn a_timed_lock_is_served_and_its_waiter_is_turned_away() {
    let (site, mut agent) = start("1h");
    let socket = &agent.socket;
    let token = &post(socket, "/v1/locks/x?for=1h", "").expect(200).json()["token"];
    let waiter = send(socket, &request("POST /v1/locks/x?for=1h&wait=5m", &[], b"")).unwrap();
    wait_until("it waits", || get(socket, "/v1/locks/x").json()["waiters"].get(0).cloned());

    begin_to_linger(&agent);
    read_answer(&mut BufReader::new(waiter), false).unwrap().expect(503);
    post(socket, &format!("/v1/locks/x?for=1h&token={token}"), "").expect(200);
    ask(socket, &format!("DELETE /v1/locks/x?token={token}"), &[], b"").expect(200);

    assert_exits(&mut agent);
    post(site.cluster.socket(0), "/v1/locks/x?for=1h&wait=20s", "").expect(200);
}

#[test]
fn a_lease_is_served_and_only_the_streams_of_waiters_end() {
    let (_site, mut agent) = start("1h");
    let socket = &agent.socket;
    let [(first, holder), (second, waiter)] = ["held", "waiting"].map(|state| {
        let lease = &post(socket, "/v1/leases", r#"{"ttl": "1h"}"#).json()["lease"];
        let body = format!(r#"{{"lease": {lease}}}"#);
        let accept = [("Accept", "application/x-ndjson")];
        let stream = Stream::open(socket, "POST /v1/locks/x", &accept, body.as_bytes());
        stream.until("state", state);
        (format!("/v1/leases/{}", lease.as_str().unwrap()), stream)
    });

    begin_to_linger(&agent);
    wait_until("the wait ends", || waiter.line().is_none().then_some(()));
    post(socket, &format!("{first}/keepalive"), "").expect(200);
    ask(socket, &format!("DELETE {first}"), &[], b"").expect(200);
    holder.until("state", "lost");
    ask(socket, &format!("DELETE {second}"), &[], b"").expect(200);
    assert_exits(&mut agent);
}

#[test]
fn the_limit_and_a_second_signal_stop_the_agent_but_end_no_grant() {
    let (site, mut agent) = start("100ms");
    post(&agent.socket, STEP, "").expect(200);
    terminate(&agent);
    assert_exits(&mut agent);

    *agent.arguments.last_mut().unwrap() = "1h".to_owned();
    agent.restart();
    begin_to_linger(&agent);
    // Signals in quick succession count as one.
    let status = wait_until("the agent exits", || {
        terminate(&agent);
        agent.process.as_mut().unwrap().0.try_wait().unwrap()
    });
    assert!(status.success());
    post(site.cluster.socket(0), STEP, "").expect(409);
}

#[test]
fn a_restarted_agent_lingers_for_an_earlier_lock_but_not_for_a_standby() {
    let (site, mut agent) = start("1h");
    let member = site.cluster.socket(0);
    post(member, STEP, "").expect(200);
    post(&agent.socket, STEP, "").expect(409);
    let token = &post(&agent.socket, "/v1/locks/x?for=1h", "").expect(200).json()["token"];
    agent.restart();
    ask(member, "DELETE /v1/lead/x?id=a", &[], b"").expect(200);

    begin_to_linger(&agent);
    post(&agent.socket, STEP, "").expect(503);
    wait_until("the standby has left", || (post(member, STEP, "").status == 200).then_some(()));
    ask(&agent.socket, &format!("DELETE /v1/locks/x?token={token}"), &[], b"").expect(200);
    assert_exits(&mut agent);
}

#[test]
fn a_detached_entry_does_not_shorten_the_wait_for_its_lease() {
    let (site, mut agent) = start("1h");
    let socket = &agent.socket;
    let lease = &post(socket, "/v1/leases", r#"{"ttl": "1h"}"#).json()["lease"];
    post(socket, "/v1/locks/x?detach=true", &format!(r#"{{"lease": {lease}}}"#)).expect(200);

    begin_to_linger(&agent);
    let path = format!("/v1/leases/{}", lease.as_str().unwrap());
    post(socket, &format!("{path}/keepalive"), "").expect(200);
    ask(socket, &format!("DELETE {path}"), &[], b"").expect(200);
    assert_exits(&mut agent);
    post(site.cluster.socket(0), "/v1/locks/x?for=1h", "").expect(200);
}

/// Lets a caller give up on `release` during an outage, and `rival` take its place afterwards.
fn check_abandoned_release(acquire: impl Fn(&Agent) -> String, rival: &str) {
    let (mut site, mut agent) = start("1h");
    let release = acquire(&agent);
    site.cluster.nodes[0].kill();
    let is_cut_off = || (get(&agent.socket, "/readyz").status == 503).then_some(());
    wait_until("the agent has no member", is_cut_off);

    let caller = send(&agent.socket, &request(&format!("DELETE {release}"), &[], b"")).unwrap();
    // The agent has one thread, so it has read the release when it responds to later requests.
    get(&agent.socket, "/healthz").expect(200);
    begin_to_linger(&agent);
    drop(caller);

    site.cluster.run(0);
    assert_exits(&mut agent);
    until_granted(site.cluster.socket(0), rival);
}

#[test]
fn a_leaders_abandoned_release_is_delivered() {
    let acquire = |agent: &Agent| {
        post(&agent.socket, STEP, "").expect(200);
        "/v1/lead/x?id=a".to_owned()
    };
    check_abandoned_release(acquire, STEP);
}

#[test]
fn the_abandoned_release_of_a_timed_lock_is_delivered() {
    let lock = "/v1/locks/x?for=1h";
    let acquire = |agent: &Agent| {
        format!("/v1/locks/x?token={}", post(&agent.socket, lock, "").expect(200).json()["token"])
    };
    check_abandoned_release(acquire, lock);
}

#[test]
fn an_abandoned_revocation_is_delivered() {
    let acquire = |agent: &Agent| {
        let lease = &post(&agent.socket, "/v1/leases", r#"{"ttl": "1h"}"#).json()["lease"];
        post(&agent.socket, "/v1/locks/x", &format!(r#"{{"lease": {lease}}}"#)).expect(200);
        format!("/v1/leases/{}", lease.as_str().unwrap())
    };
    check_abandoned_release(acquire, "/v1/locks/x?for=1h");
}

/// Returns the path of a new lease.
fn lease(agent: &Agent) -> String {
    let lease = &post(&agent.socket, "/v1/leases", r#"{"ttl": "1h"}"#).json()["lease"];
    format!("/v1/leases/{}", lease.as_str().unwrap())
}

#[test]
fn a_release_with_an_unknown_outcome_is_delivered() {
    let (mut site, agent) = start("1h");
    let socket = &agent.socket;
    let token = &post(socket, "/v1/locks/x?for=1h", "").expect(200).json()["token"];
    let lease = lease(&agent);

    signal(site.cluster.nodes[0].pid(), Signal::STOP);
    let callers = [&format!("/v1/locks/x?token={token}"), &lease]
        .map(|it| send(socket, &request(&format!("DELETE {it}"), &[], b"")).unwrap());
    get(socket, "/healthz").expect(200);
    site.cluster.nodes[0].kill();
    for caller in callers {
        read_answer(&mut BufReader::new(caller), false).unwrap().expect(504);
    }

    site.cluster.run(0);
    until_granted(socket, "/v1/locks/x?for=1h");
    wait_until("the lease has ended", || (get(socket, &lease).status == 404).then_some(()));
}

/// Lets a caller give up on `release` during an outage. The member refuses it afterwards.
fn abandon_invalid_release(site: &mut AgentCluster, agent: &Agent, release: &str) {
    site.cluster.nodes[0].kill();
    let is_cut_off = || (get(&agent.socket, "/readyz").status == 503).then_some(());
    wait_until("the agent has no member", is_cut_off);
    let caller = send(&agent.socket, &request(&format!("DELETE {release}"), &[], b"")).unwrap();
    get(&agent.socket, "/healthz").expect(200);
    drop(caller);

    site.cluster.run(0);
    agent.until_ready();
    wait_for(Duration::from_secs(1), "the agent repeats the release");
}

#[test]
fn a_timed_lock_whose_abandoned_release_is_refused_still_ends_with_its_process() {
    if !has(&["curl"]) {
        return;
    }
    let (mut site, agent) = start("1h");
    let lock = "/v1/locks/x?for=1h";
    let (process, token) = caller(&agent.socket, lock);
    abandon_invalid_release(&mut site, &agent, &format!("/v1/locks/x?token={token}&typo=1"));

    post(&agent.socket, lock, "").expect(409);
    drop(process);
    until_granted(&agent.socket, lock);
}

#[test]
fn an_agent_does_not_linger_for_a_lock_that_its_repeated_release_finds_gone() {
    let (mut site, mut agent) = start("1h");
    let token = &post(&agent.socket, "/v1/locks/x?for=1h", "").expect(200).json()["token"];
    let release = format!("/v1/locks/x?token={token}");
    ask(site.cluster.socket(0), &format!("DELETE {release}"), &[], b"").expect(200);
    abandon_invalid_release(&mut site, &agent, &release);

    terminate(&agent);
    assert_exits(&mut agent);
}

#[test]
fn a_lease_whose_abandoned_revocation_is_refused_is_still_served() {
    let (mut site, mut agent) = start("1h");
    let lease = lease(&agent);
    abandon_invalid_release(&mut site, &agent, &format!("{lease}?typo=1"));

    begin_to_linger(&agent);
    post(&agent.socket, &format!("{lease}/keepalive"), "").expect(200);
    ask(&agent.socket, &format!("DELETE {lease}"), &[], b"").expect(200);
    assert_exits(&mut agent);
}
