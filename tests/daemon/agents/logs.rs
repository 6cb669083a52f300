//! Tests that the logs of an agent and its member explain losses and refusals, and nothing else.

use rustix::process::Signal;
use serde_json::Value;

use super::port::one_voter;
use crate::support::agents::{ALL, Agent};
use crate::support::harness::{expect_ctl, signal, wait_until};
use crate::support::http::{ask, get, post, put};

const LOST: &str = "a caller has lost its";

#[track_caller]
fn until_line(agent: &Agent, parts: &[&str]) {
    let has_all = |line: &str| parts.iter().all(|part| line.contains(part));
    wait_until(&format!("the agent logs {parts:?}"), || {
        agent.log().lines().any(has_all).then_some(())
    });
}

fn token(agent: &Agent, target: &str) -> Value {
    post(&agent.socket, target, "").expect(200).json()["token"].take()
}

#[test]
#[ignore = "slow"]
fn an_agent_that_was_stopped_logs_that_and_what_its_callers_have_lost() {
    let site = one_voter(&[("shop", ALL)]);
    let member = &site.cluster.nodes[0];
    let agent = site.agent("shop", "pod");
    let pid = agent.process.as_ref().unwrap().0.id();
    let lease = post(&agent.socket, "/v1/leases", r#"{"ttl":"5s"}"#).expect(201).json();
    let lease = lease["lease"].as_str().unwrap();
    let lock = token(&agent, "/v1/locks/a%2Fjob?for=3s");
    let leader = token(&agent, "/v1/lead/a%2Frelay?for=2s&ttl=5s&id=a");

    signal(pid, Signal::STOP);
    wait_until("the leases have expired", || {
        let is_over = member.get("/v1/elections/a/relay").json()["leader"].is_null()
            && member.get("/v1/locks/a/job").json()["holders"][0].is_null()
            && member.get(&format!("/v1/leases/{lease}")).status == 404;
        is_over.then_some(())
    });
    signal(pid, Signal::CONT);
    agent.until_ready();
    post(&agent.socket, &format!("/v1/leases/{lease}/keepalive"), "").expect(404);
    post(&agent.socket, &format!("/v1/locks/a%2Fjob?for=3s&token={lock}"), "").expect(404);

    let cause = "this agent was stopped";
    until_line(&agent, &["WARN", "callers had no member", cause]);
    until_line(&agent, &[LOST, r#"election="a/relay""#, &format!("token={leader}"), cause]);
    until_line(&agent, &[LOST, r#"lock="a/job""#, cause]);
    until_line(&agent, &[LOST, &format!("lease={lease}"), cause]);
}

#[test]
fn an_agent_logs_for_how_long_it_had_no_member() {
    let site = one_voter(&[("shop", ALL)]);
    let agent = site.agent("shop", "pod");
    token(&agent, "/v1/lead/x?for=1h&id=a");

    site.cluster.nodes[0].signal(Signal::STOP);
    wait_until("the agent notices", || (get(&agent.socket, "/readyz").status == 503).then_some(()));
    site.cluster.nodes[0].signal(Signal::CONT);
    // On a busy machine, the agent may rightly name its own delay as the cause.
    until_line(&agent, &["WARN", "callers had no member", "interruption=", "s: th"]);
    assert!(!agent.log().contains(LOST), "{}", agent.log());
}

#[test]
fn a_leadership_is_logged_as_lost_only_if_its_leader_has_not_given_it_up() {
    let site = one_voter(&[("shop", ALL)]);
    let member = &site.cluster.nodes[0];
    let agent = site.agent("shop", "pod");
    let step = |name: &str| format!("/v1/lead/{name}?for=1h&id=a");
    for _ in 0..2 {
        token(&agent, &step("resigned"));
        post(&agent.socket, "/v1/lead/resigned?for=1h&id=b", "").expect(409);
        for id in ["b", "a"] {
            ask(&agent.socket, &format!("DELETE /v1/lead/resigned?id={id}"), &[], b"").expect(200);
        }
    }
    token(&agent, "/v1/lead/paused?for=1s&ttl=1h&id=a");
    expect_ctl(&member.socket, 0, "pause paused");
    wait_until("the paused leader has left", || {
        member.get("/v1/elections/paused").json()["leader"].is_null().then_some(())
    });

    for name in ["regained", "replaced"] {
        let first = token(&agent, &step(name));
        expect_ctl(&member.socket, 0, &format!("elect {name} --resign {first} --now --yes"));
    }
    token(&agent, &step("regained"));
    post(&member.socket, &step("replaced"), "").expect(200);
    post(&agent.socket, &step("replaced"), "").expect(409);
    post(&agent.socket, &step("replaced"), "").expect(409);

    until_line(&agent, &[LOST, "regained", "new token"]);
    until_line(&agent, &[LOST, "replaced", "refused its next step"]);
    assert_eq!(agent.log().matches(LOST).count(), 2, "{}", agent.log());
}

#[test]
#[ignore = "slow"]
fn the_loss_of_a_punctual_leader_names_the_error_of_its_steps() {
    let site = one_voter(&[("shop", "campaign: allowed")]);
    let agent = site.agent("shop", "pod");
    let step = "/v1/lead/allowed?for=1s&ttl=10s&id=a";
    token(&agent, step);
    site.edit(0, "campaign: allowed", "campaign: other");
    post(&agent.socket, step, "").expect(403);
    until_line(&agent, &[LOST, "no step within its TTL", "failed_with=403"]);
}

#[test]
fn a_member_names_the_agent_and_the_election_that_it_refuses_but_no_key() {
    let site = one_voter(&[("shop", "lock: 'shop/*', campaign: 'shop/*'")]);
    let agent = site.agent("shop", "pod");
    let refusals = |what: &str| {
        let log = site.cluster.nodes[0].log();
        let is_wanted = |it: &&str| it.contains("rules refused a request") && it.contains(what);
        let is_count = |it: &&str| it.contains("was repeated");
        Vec::from_iter(log.lines().filter(|it| is_wanted(it) && !is_count(it)).map(str::to_owned))
    };
    let first = |what: &str| wait_until(what, || refusals(what).into_iter().next());

    post(&agent.socket, "/v1/lead/re%22lay%E2%80%AE?for=5s&id=a", "").expect(403);
    let line = first("campaign for");
    assert!(line.contains(r#"agent="pod@shop""#) && line.contains(r#"object="re\"#), "{line}");
    assert!(line.contains("lay") && line.is_ascii(), "{line}");

    for number in 0..200 {
        post(&agent.socket, &format!("/v1/locks/order-{number}?for=5s"), "").expect(403);
    }
    put(&agent.socket, "/v1/kv/canary-key", "canary-value").expect(403);
    assert!(first(r#"what="write""#).contains(r#"agent="pod@shop""#));
    assert!(first(r#"what="lock""#).contains(r#"object="order-0""#));
    assert!(refusals(r#"what="lock""#).len() <= 60, "a new name is no new warning");
    assert!(!site.cluster.nodes[0].log().contains("canary"));
}
