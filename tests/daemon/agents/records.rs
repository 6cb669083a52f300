//! Checks that elections and jobs behind agents are listed, and when they raise alerts.

use std::process::Command;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::{Value, json};

use super::linger::begin_to_linger;
use super::port::{STEP, one_voter};
use crate::support::agents::{ALL, Agent, AgentCluster, Direct};
use crate::support::harness::{Process, expect_ctl, has, quorumctl, signal, wait_until};
use crate::support::http::{Answer, ask, get, post};

/// What an agent sends when the process of its candidate has exited.
const EXITED: &[(&str, &str)] =
    &[("quorumd-agent-step", r#"{"identity":"one","departure":"exited"}"#)];
/// What a lingering agent sends for a standby.
const DISMISSED: &[(&str, &str)] =
    &[("quorumd-agent-step", r#"{"identity":"one","departure":"barred"}"#)];

#[track_caller]
fn ctl(agents: &AgentCluster, status: i32, line: &str) -> String {
    expect_ctl(agents.cluster.socket(0), status, line)
}

fn services(agents: &AgentCluster) -> Value {
    agents.cluster.nodes[0].get("/v1/services").json()["services"].take()
}

/// Returns the service and the problem of each series on which the alerts depend.
fn alerts(agents: &AgentCluster) -> String {
    // Unlike the list, the metrics do not wait for the writes of other members.
    services(agents);
    let metrics = agents.cluster.nodes[0].get("/metrics").text();
    let series = metrics.lines().filter_map(|line| {
        line.strip_prefix("quorumd_service_problem{")?
            .split_once("service=\"")?
            .1
            .strip_suffix("\"} 1")
    });
    let mut all = Vec::from_iter(series.map(|labels| labels.replace("\",problem=\"", " ")));
    all.sort();
    all.join(", ")
}

#[track_caller]
fn until_alerts(agents: &AgentCluster, wanted: &str) {
    wait_until(wanted, || (alerts(agents) == wanted).then_some(()));
}

fn stored(agents: &AgentCluster) -> Value {
    let mut page = agents.cluster.nodes[0].get("/v1/kv?prefix=_services/@&limit=2000").json();
    page["revision"].take();
    page
}

/// A member closes a connection whose first request is late.
pub(super) fn connect(agents: &AgentCluster, rule: &str, host: &'static str) -> Direct {
    let mut agent = agents.connect(0, rule);
    agent.host = host;
    agent.get("/v1/status").expect(200);
    agent
}

fn step(agent: &Agent) -> Answer {
    post(&agent.socket, "/v1/lead/billing?for=1h&id=a", "")
}

fn leave(agent: &Agent) {
    ask(&agent.socket, "DELETE /v1/lead/billing?id=a", &[], b"").expect(200);
}

fn lead_and_crash(agent: &Direct, name: &str) {
    agent.ask(&format!("POST /v1/lead/{name}?for=1h"), STEP, "").expect(200);
    agent.ask(&format!("DELETE /v1/lead/{name}"), EXITED, "").expect(200);
}

fn report(agent: &Direct, id: &str, state: &str) -> Answer {
    let body = json!({"state": state, "since_ms": u64::MAX}).to_string();
    agent.ask(&format!("PUT /v1/reports/{id}"), &[], &body)
}

#[test]
fn a_crashed_application_is_down_until_it_is_removed() {
    if !has(&["curl"]) {
        return;
    }
    let agents = one_voter(&[("shop", ALL)]);
    let pod = agents.agent("shop", "pod");
    let script = r#"curl -so /dev/null -X POST --unix-socket "$0" \
        "http://q/v1/lead/billing?for=1h&id=$$&pid=$$"; exec sleep 600"#;
    let worker = Process::spawn(Command::new("sh").args(["-c", script]).arg(&pod.socket));
    wait_until("it leads", || (stored(&agents)["count"] == 1).then_some(()));
    assert_eq!(alerts(&agents), "");
    ctl(&agents, 4, "services remove billing");
    ctl(&agents, 4, "services remove @shop");

    drop(worker);
    until_alerts(&agents, "billing down");
    for view in ["services", "status", "top", "doctor"] {
        let page = quorumctl(agents.cluster.socket(0)).arg(view).output().unwrap().stdout;
        let page = String::from_utf8(page).unwrap();
        assert!(page.contains("no agent of @shop"), "{view}: {page}");
    }

    ctl(&agents, 0, "pause billing");
    assert_eq!(alerts(&agents), "");
    ctl(&agents, 0, "resume election/billing");
    assert_eq!(alerts(&agents), "billing down");

    assert!(ctl(&agents, 0, "services remove billing").contains("on @shop"));
    assert_eq!(stored(&agents)["count"], 0);
}

#[test]
#[ignore = "slow"]
fn a_rollout_and_a_last_delete_page_nobody() {
    let agents = AgentCluster::start(&[("shop", ALL)]);
    let start = |n: usize| {
        agents.agent_with("shop", &format!("pod{n}"), &["--members", &agents.members(&[n % 3])])
    };
    let mut old = start(0);
    step(&old).expect(200);
    for new in (1..6).map(start) {
        step(&new).expect(409);
        leave(&old);
        assert_eq!(alerts(&agents), "");
        wait_until("the new pod leads", || (step(&new).status == 200).then_some(()));
        old = new;
    }
    assert!(!agents.cluster.nodes[0].get("/metrics").text().contains("recent_failovers{"));

    let before = stored(&agents);
    step(&old).expect(200);
    assert_eq!(stored(&agents), before);
    assert_eq!(services(&agents)[0]["candidates"].as_array().unwrap().len(), 1);

    // Only the note about a departed service is left to remove.
    leave(&old);
    assert_eq!(services(&agents), json!([]));
    assert!(ctl(&agents, 0, "services remove billing").contains("on @shop"));
    assert_eq!(stored(&agents)["count"], 0);
}

#[test]
fn a_standby_that_its_lingering_agent_dismisses_last_pages_nobody() {
    let agents = one_voter(&[("shop", ALL)]);
    let leader = agents.agent("shop", "one");
    let standby = agents.agent_with("shop", "two", &["--linger", "1m"]);
    step(&leader).expect(200);
    step(&standby).expect(409);
    leave(&leader);

    signal(standby.process.as_ref().unwrap().0.id(), Signal::TERM);
    wait_until("the election is not listed", || (services(&agents) == json!([])).then_some(()));
}

#[test]
#[ignore = "slow"]
fn a_repeated_dismissal_of_the_last_standby_pages_nobody() {
    let agents = one_voter(&[("shop", ALL)]);
    let leader = agents.agent("shop", "one");
    step(&leader).expect(200);
    let standby = connect(&agents, "shop", "two");
    standby.ask("POST /v1/lead/billing?for=1h", STEP, "").expect(409);
    leave(&leader);
    wait_until("the standby's entry has ended", || {
        standby.get("/v1/elections/billing").json()["leader"].is_null().then_some(())
    });

    standby.ask("DELETE /v1/lead/billing", DISMISSED, "").expect(200);
    assert_eq!(alerts(&agents), "");
}

#[test]
fn a_supervisor_that_stops_together_with_its_lingering_agent_pages_nobody() {
    let agents = one_voter(&[("shop", ALL)]);
    let mut pod = agents.agent_with("shop", "pod", &["--linger", "1m"]);
    let lease = post(&pod.socket, "/v1/leases", r#"{"ttl":"1h"}"#).json()["lease"].take();
    ask(&pod.socket, "PUT /v1/reports/election/web", &[], br#"{"state":"standby","since_ms":1}"#)
        .expect(200);
    begin_to_linger(&pod);

    // A supervisor withdraws only after its release, and a busy one does so late.
    let release = format!("DELETE /v1/leases/{}", lease.as_str().unwrap());
    ask(&pod.socket, &release, &[], b"").expect(200);
    let busy_until = Instant::now() + Duration::from_millis(100);
    while Instant::now() < busy_until {
        get(&pod.socket, "/healthz").expect(200);
    }
    ask(&pod.socket, "DELETE /v1/reports/election/web", &[], b"").expect(200);
    assert!(pod.process.as_mut().unwrap().until_ended().success());
    assert_eq!(services(&agents), json!([]));
}

#[test]
fn the_last_run_of_a_job_counts_whichever_pod_it_had() {
    let agents = one_voter(&[("shop", ALL)]);
    let [one, two] = ["one", "two"].map(|name| agents.agent("shop", name));
    let job = "once report --every 1d --retries 1 --";
    expect_ctl(&one.socket, 1, &format!("{job} false"));
    drop(one);
    assert_eq!(alerts(&agents), "report failed");
    assert!(ctl(&agents, 0, "services @shop").contains("on one@shop, has failed: exit status 1"));

    expect_ctl(&two.socket, 0, &format!("{job} true"));
    assert_eq!(alerts(&agents), "");
    assert_eq!(stored(&agents)["count"], 1);

    expect_ctl(&two.socket, 0, "once often --every 1s -- true");
    until_alerts(&agents, "often overdue");
}

#[test]
fn a_job_whose_pod_is_lost_is_interrupted() {
    let agents = one_voter(&[("shop", ALL)]);
    let [one, two] = ["one", "two"].map(|host| connect(&agents, "shop", host));
    let run = |pod: &Direct| {
        let lock = pod.ask("POST /v1/locks/quorumd-once/a?for=1h", &[], "").expect(200).json();
        report(pod, "job/a", "running").expect(200);
        assert_eq!(services(&agents)[0]["state"], "running");

        let before = stored(&agents);
        report(pod, "job/a", "running").expect(200);
        assert_eq!(stored(&agents), before);

        let release = format!("DELETE /v1/locks/quorumd-once/a?token={}", lock["token"]);
        pod.ask(&release, &[], "").expect(200);
    };
    run(&one);
    run(&two);

    // Only the late report of the last run counts.
    report(&one, "job/a", "standby").expect(200);
    assert_eq!(alerts(&agents), "a interrupted");
    ctl(&agents, 0, "services a");
    report(&two, "job/a", "standby").expect(200);
    assert_eq!(alerts(&agents), "");
}

#[test]
fn a_supervised_command_is_missed_unless_it_was_stopped() {
    let agents = one_voter(&[("shop", ALL)]);
    for command in ["elect web", "lock web --restart"] {
        let pod = agents.agent("shop", "pod");
        let start = || {
            let line = format!("{command} --ttl 1m -- sleep 600");
            let process = Process::spawn(quorumctl(&pod.socket).args(line.split(' ')));
            wait_until("it reports", || stored(&agents).to_string().find("running"));
            assert_eq!(services(&agents)[0]["state"], "running");
            process
        };
        let mut stopped = start();
        signal(stopped.0.id(), Signal::TERM);
        stopped.until_ended();
        assert_eq!(services(&agents), json!([]));

        let _lost = start();
        drop(pod);
        let leases = agents.cluster.nodes[0].get("/v1/leases").json();
        ctl(
            &agents,
            0,
            &format!("lease revoke {} --now", leases["leases"][0]["lease"].as_str().unwrap()),
        );
        assert_eq!(alerts(&agents), "web down");
        ctl(&agents, 0, "services remove web");
    }
}

#[test]
fn a_failed_command_is_down_although_its_supervisor_has_exited() {
    let agents = one_voter(&[("shop", ALL)]);
    let pod = agents.agent("shop", "pod");
    expect_ctl(&pod.socket, 1, "elect web -- false");
    assert_eq!(alerts(&agents), "web down");
    let problem = services(&agents)[0]["problem"].to_string();
    assert!(problem.contains("pod@shop: the command exited with status 1"), "{problem}");
    expect_ctl(&pod.socket, 0, "elect web -- true");
    assert_eq!(services(&agents), json!([]));
}

#[test]
fn a_command_that_keeps_failing_is_down_during_its_next_attempt() {
    let agents = one_voter(&[("shop", ALL)]);
    let pod = agents.agent("shop", "pod");
    for _ in 0..3 {
        expect_ctl(&pod.socket, 1, "elect web -- false");
    }

    let next = connect(&agents, "shop", "next");
    let lease = next.ask("POST /v1/leases", &[], r#"{"ttl":"1h"}"#).json();
    let body = json!({"lease": lease["lease"]}).to_string();
    next.ask("POST /v1/elections/web", &[], &body).expect(200);
    let detail = "it keeps failing, last on pod@shop: the command exited with status 1";
    assert_eq!(services(&agents)[0]["problem"], json!({"code": "down", "detail": detail}));
}

#[test]
fn only_the_last_leader_ends_an_outage_with_a_late_delete() {
    let agents = one_voter(&[("shop", ALL)]);
    let [one, two] = ["one", "two"].map(|name| agents.agent("shop", name));
    step(&one).expect(200);
    let leader = agents.cluster.nodes[0].get("/v1/elections/billing").json()["leader"].take();
    ctl(&agents, 0, &format!("lease revoke {} --now", leader["lease"].as_str().unwrap()));

    for (pod, left) in [(&two, "billing down"), (&one, "")] {
        leave(pod);
        assert_eq!(alerts(&agents), left);
    }
}

#[test]
#[ignore = "slow"]
fn a_standby_whose_delete_comes_after_its_entry_has_ended_pages_nobody() {
    let agents = one_voter(&[("shop", ALL)]);
    let [one, two] = ["one", "two"].map(|name| agents.agent("shop", name));
    step(&one).expect(200);
    step(&two).expect(409);
    leave(&one);
    until_alerts(&agents, "billing down");
    wait_until("the standby's entry has ended", || {
        agents.cluster.nodes[0].get("/v1/elections/billing").json()["leader"]
            .is_null()
            .then_some(())
    });

    leave(&two);
    assert_eq!(alerts(&agents), "");
}

#[test]
fn a_rule_changes_only_its_own_alerts() {
    let agents = one_voter(&[("shop", ALL), ("shop0", ALL), ("shop-ci", "campaign: ci")]);
    let [shop, wide, narrow] =
        ["shop", "shop0", "shop-ci"].map(|rule| connect(&agents, rule, "pod"));
    lead_and_crash(&shop, "billing");
    ctl(&agents, 1, "once report --every 1d -- false");
    agents.cluster.nodes[0].put("_access/a", r#"{"nodes":["n1"],"campaign":["db"]}"#).expect(201);

    for id in ["election/billing", "election/new", "job/report"] {
        report(&narrow, id, "standby").expect(403);
        assert_eq!(
            wide.ask(&format!("DELETE /v1/reports/{id}"), &[], "").json(),
            json!({"hosts": []})
        );
    }
    wide.ask("DELETE /v1/lead/billing", STEP, "").expect(200);
    for id in ["job/report", "election/db", "service/db", "address/a", "backup/a", "files/a"] {
        assert_eq!(report(&wide, id, "standby").json(), json!({"hosts": []}));
    }
    wide.get("/v1/kv?prefix=_services/").expect(403);
    assert_eq!(stored(&agents)["count"], 1);
    assert_eq!(alerts(&agents), "billing down, report failed");

    // A name must break neither the metrics of others, nor the commands.
    lead_and_crash(&narrow, "ci");
    lead_and_crash(&wide, "@shop");
    lead_and_crash(&wide, "a%22%0A%5C");
    assert!(!ctl(&agents, 0, "services @shop").contains("@shop0"));
    ctl(&agents, 0, "services remove @shop");
    ctl(&agents, 3, "services @shop");
    ctl(&agents, 3, "services remove @shop");
    assert_eq!(alerts(&agents), r#"@shop down, a\"\n\\ down, ci down, report failed"#);
}

#[test]
#[ignore = "slow"]
fn a_rule_at_its_limit_still_leads_and_crowds_out_nobody() {
    let agents = one_voter(&[("shop", &format!("{ALL}, max_rate: 50000")), ("bank", ALL)]);
    let [shop, bank] = ["shop", "bank"].map(|rule| connect(&agents, rule, "pod"));
    std::thread::scope(|scope| {
        for thread in 0..30 {
            let shop = &shop;
            scope.spawn(move || {
                for n in 0..35 {
                    report(shop, &format!("election/{thread}-{n}"), "standby").expect(200);
                }
            });
        }
    });
    let lead = || shop.ask("POST /v1/lead/more?for=1h", STEP, "").expect(200);
    lead();
    assert_eq!(stored(&agents)["count"], 1_000);
    let status = agents.cluster.nodes[0].get("/v1/status").text();
    assert!(status.contains("services of @shop: 1000 of 1000"), "{status}");

    lead_and_crash(&bank, "ledger");
    assert!(ctl(&agents, 0, "services remove @shop").contains("except 1"));
    assert_eq!(alerts(&agents), "ledger down");
    wait_until("the leader is listed", || {
        lead();
        (stored(&agents)["count"] == 2).then_some(())
    });
}
