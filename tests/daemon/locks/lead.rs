//! Tests `/v1/lead` on three daemons: its requests, and its candidates as services.

use std::io::BufReader;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::support::harness::{
    Cluster, Options, Process, expect_ctl, has, quorumctl, wait_for, wait_until,
};
use crate::support::http::{self, Answer, ask, read_answer, try_ask};
use crate::support::sidecar::differs;

const PATH: &str = "/v1/lead/billing";

/// The candidate is `main`, unless the query names another one.
fn send(cluster: &Cluster, host: usize, method: &str, query: &str) -> Answer {
    let id = if query.contains("id=") { "" } else { "&id=main" };
    ask(cluster.socket(host), &format!("{method} {PATH}?{query}{id}"), &[], b"")
}

fn lead(cluster: &Cluster, host: usize, query: &str) -> Answer {
    send(cluster, host, "POST", query)
}

#[track_caller]
fn token(cluster: &Cluster, host: usize, query: &str) -> u64 {
    lead(cluster, host, query).expect(200).json()["token"].as_u64().unwrap()
}

fn leave(cluster: &Cluster, host: usize, query: &str) -> Value {
    send(cluster, host, "DELETE", query).expect(200).json()
}

fn election(cluster: &Cluster, host: usize) -> Value {
    cluster.nodes[host].get("/v1/elections/billing").json()
}

fn service(cluster: &Cluster) -> Value {
    cluster.nodes[2].admin_get("/v1/services").json()["services"][0].clone()
}

#[track_caller]
fn ctl(cluster: &Cluster, status: i32, line: &str) -> String {
    expect_ctl(cluster.socket(0), status, line)
}

#[track_caller]
fn until_standbys(cluster: &Cluster, count: usize) {
    wait_until("the standbys are listed", || {
        (service(cluster)["standbys"].as_array()?.len() == count).then_some(())
    });
}

/// A granted step: from its response to its deadline.
#[derive(Debug)]
struct Step {
    token: u64,
    start: Instant,
    end: Instant,
}

/// A thread that requests steps of one second.
struct Application(Sender<()>, JoinHandle<Vec<Step>>);

impl Application {
    fn start(socket: &Path) -> Self {
        let socket = socket.to_owned();
        let (running, stopped) = channel();
        let run = move || {
            let mut steps = Vec::new();
            let pause = Duration::from_millis(100);
            while stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                let end = Instant::now() + Duration::from_secs(1);
                let response = try_ask(&socket, &format!("POST {PATH}?for=1s&id=main"), &[], b"");
                if let Some(token) = response.ok().and_then(|it| it.json()["token"].as_u64()) {
                    steps.push(Step { token, start: Instant::now(), end });
                }
            }
            steps
        };
        Self(running, std::thread::spawn(run))
    }

    fn stop(self) -> Vec<Step> {
        drop(self.0);
        self.1.join().unwrap()
    }
}

#[test]
fn one_request_joins_leads_and_publishes() {
    let cluster = Cluster::start();
    // A daemon's own first entry precedes those of its callers.
    cluster.nodes.iter().for_each(|node| drop(node.put("started", "")));
    let first = token(&cluster, 0, "for=1h&value=a");
    let before = cluster.until_states_agree();
    for query in ["for=1h&value=a", "for=1ms", "for=5s&wait=1h"].repeat(10) {
        assert_eq!(token(&cluster, 0, query), first);
    }

    // Each new Raft leader writes an entry.
    let after = cluster.until_states_agree();
    let growth = |field: &str| after[field].as_u64().unwrap() - before[field].as_u64().unwrap();
    assert!(growth("applied_index") <= growth("term"), "{before} became {after}");

    // `top` would take a lease that runs low during a step for one at risk.
    let leases = cluster.nodes[0].get("/v1/leases").json();
    assert_eq!(leases["leases"][0]["ttl_ms"], 4_323_000);
    assert_eq!(leases["leases"][0]["valid_for_ms"], Value::Null);

    // Another `id` is another candidate, and so is the same `id` on another host.
    assert_eq!(token(&cluster, 0, "for=5s&value=b"), first);
    for (host, query) in [(0, "for=1m&id=other"), (1, "for=1m&wait=10ms")] {
        let refusal = lead(&cluster, host, query).expect(409).json();
        assert_eq!(refusal["holders"][0]["value"], "b", "{refusal}");
    }
    assert_eq!([0, 1, 2].map(|host| cluster.nodes[host].get(PATH).status), [200, 503, 503]);
    assert!(!cluster.nodes[1].admin_get("/metrics").text().contains(r#"/v1/lead/*",code="503""#));

    leave(&cluster, 0, "for=1m&id=other");
    assert_eq!(leave(&cluster, 0, "")["released"], true);
    assert_eq!(leave(&cluster, 0, "")["released"], false);
    assert_eq!(election(&cluster, 1)["history"][0]["end"], "released");
    cluster.nodes[1].get(PATH).expect(503);
    assert!(token(&cluster, 1, "for=1m") > first);
    cluster.nodes[1].get(PATH).expect(200);

    leave(&cluster, 1, "");
    assert_eq!(service(&cluster), Value::Null);
}

#[test]
fn an_invalid_request_names_its_error_and_joins_nothing() {
    let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let long_id = format!("?for=1s&id={}", "x".repeat(257));
    for (rest, body, named) in [
        ("", "", "?for=5s"),
        ("?for=1s", "", "\"id\" is missing"),
        ("?id=a", "", "?for=5s"),
        ("?id=a&for=1s&pid=self", "", "curl"),
        ("?id=a&for=0s", "", "\"for\""),
        ("?id=a&for=13h", "", "12h"),
        ("?id=a&for=soon", "", "\"for\""),
        ("?id=a&for=1s&wait=x", "", "\"wait\""),
        ("?id=a&ttl=5s", "", "?for=5s"),
        ("?id=a&for=1s&ttl=1999ms", "", "from 2000ms"),
        ("?id=a&for=2501ms&ttl=3s", "", "from 3002ms"),
        ("?id=a&for=1s&ttl=25h", "", "24h"),
        ("?id=a&for=1s&ttl=", "", "\"ttl\""),
        ("?for=1s&id=", "", "\"id\""),
        (&long_id, "", "256"),
        ("%ff?for=1s&id=a", "", "UTF-8"),
        ("?for=1s&id=a", r#"{"id":"b"}"#, "query"),
    ] {
        let problem = http::post(cluster.socket(0), &format!("{PATH}{rest}"), body);
        let problem = problem.expect(400).json();
        assert!(problem["detail"].as_str().unwrap().contains(named), "{rest}: {problem}");
    }
    let problem = ask(cluster.socket(0), &format!("DELETE {PATH}"), &[], b"").expect(400).json();
    assert!(problem["detail"].as_str().unwrap().contains("\"id\" is missing"), "{problem}");
    assert!(cluster.nodes[0].get(&format!("{PATH}?for=5s")).expect(400).text().contains("POST"));
    assert_eq!(election(&cluster, 0)["leader"], Value::Null);
}

#[test]
#[ignore = "slow"]
fn a_wait_keeps_its_entry_and_ends_when_a_silent_leader_is_replaced() {
    let cluster = Cluster::start();
    token(&cluster, 0, "for=8s");
    let request = http::request(&format!("POST {PATH}?for=6s&wait=1h&id=main"), &[], b"");
    let waiting = http::send(cluster.socket(1), &request).unwrap();
    let entry = wait_until("it waits", || election(&cluster, 2)["candidates"][0]["token"].as_u64());

    wait_until("it is first", || (election(&cluster, 2)["leader"]["token"] == entry).then_some(()));
    let refusal = read_answer(&mut BufReader::new(waiting), false).unwrap().expect(409);
    assert_eq!(refusal.header("retry-after"), Some("0"));
    assert_eq!(token(&cluster, 1, "for=1s"), entry);
    assert_eq!(election(&cluster, 2)["history"][0]["end"], "expired");
}

#[test]
fn a_leader_outlasts_restarts_but_not_a_takeover_or_the_majority() {
    let mut cluster = Cluster::start();
    let first = token(&cluster, 0, "for=1h");
    cluster.nodes[0].stop();
    cluster.restart_node(0);
    assert_eq!(token(&cluster, 0, "for=1ms"), first);
    cluster.nodes[0].kill();
    cluster.restart_node(0);
    assert_eq!(token(&cluster, 0, "for=1ms"), first);

    let takeover = format!("DELETE /v1/elections/billing?token={first}");
    ask(cluster.socket(1), &takeover, &[], b"").expect(200);
    let second = token(&cluster, 1, "for=1h");
    lead(&cluster, 0, "for=1ms").expect(409);

    cluster.nodes[0].kill();
    cluster.nodes[2].kill();
    let refusal = lead(&cluster, 1, "for=1ms&timeout=200ms");
    assert!(matches!(refusal.status, 503 | 504), "{refusal:?}");
    assert_eq!(refusal.json()["holders"][0]["token"], second);
    wait_until("it cannot know", || (cluster.nodes[1].get(PATH).status == 503).then_some(()));
}

fn ttl_ms(cluster: &Cluster, place: &Value) -> Value {
    let lease = place["lease"].as_str().unwrap();
    cluster.nodes[0].admin_get(&format!("/v1/leases/{lease}")).expect(200).json()["ttl_ms"].clone()
}

#[test]
fn a_leader_gets_its_ttl_and_a_waiter_at_most_ten_seconds() {
    let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let query = "for=50m&ttl=1h&id=a";
    let first = token(&cluster, 0, query);
    let request = http::request(&format!("POST {PATH}?for=1s&ttl=1h&id=b&wait=1h"), &[], b"");
    let _waiting = http::send(cluster.socket(0), &request).unwrap();
    let waiter = wait_until("it waits", || election(&cluster, 0)["candidates"].get(0).cloned());
    assert_eq!(ttl_ms(&cluster, &election(&cluster, 0)["leader"]), 3_600_000);
    assert_eq!(ttl_ms(&cluster, &waiter), 10_000);

    assert_eq!(token(&cluster, 0, query), first);
    assert_eq!(leave(&cluster, 0, query)["released"], true);
}

#[test]
#[ignore = "slow"]
fn a_pause_after_a_restart_waits_for_a_step_that_fills_its_lease() {
    let mut cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let end = Instant::now() + Duration::from_secs(5);
    token(&cluster, 0, "for=5s&ttl=6s");
    cluster.nodes[0].stop();
    cluster.restart_node(0);

    expect_ctl(&cluster.nodes[0].admin_socket(), 0, "pause election/billing");
    wait_until("nobody leads", || election(&cluster, 0)["leader"].is_null().then_some(()));
    assert!(Instant::now() >= end);
}

#[test]
fn a_restart_keeps_no_long_ttl_for_a_short_step() {
    let mut cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let first = token(&cluster, 0, "for=1s&ttl=1h");
    cluster.nodes[0].kill();
    cluster.restart_node(0);

    wait_until("the lease is shortened", || {
        assert_eq!(token(&cluster, 0, "for=1s&ttl=1m"), first);
        (ttl_ms(&cluster, &election(&cluster, 0)["leader"]) == 60_000).then_some(())
    });
}

#[test]
fn a_pause_waits_for_the_step_of_a_sleeping_leader_and_not_for_its_ttl() {
    let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let end = Instant::now() + Duration::from_secs(1);
    token(&cluster, 0, "for=1s&ttl=1h");

    expect_ctl(&cluster.nodes[0].admin_socket(), 0, "pause election/billing");
    wait_until("nobody leads", || election(&cluster, 0)["leader"].is_null().then_some(()));
    assert!(Instant::now() >= end);
}

#[test]
fn a_renewal_that_waits_for_a_quorum_does_not_undo_a_delete() {
    let cluster = Cluster::with(&Options { proxied: true, ..Options::default() });
    let network = cluster.network.as_ref().unwrap();
    let [host, other] = cluster.others(cluster.leader());
    let first = token(&cluster, host, "for=1h");

    network.isolate(host);
    let open = ["POST", "DELETE"].map(|method| {
        let line = format!("{method} {PATH}?for=1h&timeout=30s&id=main");
        let request = http::request(&line, &[], b"");
        let connection = http::send(cluster.socket(host), &request).unwrap();
        // The request has arrived by the time that a later one has failed.
        assert!(cluster.nodes[host].get("/v1/kv/a?timeout=200ms").status >= 503);
        BufReader::new(connection)
    });
    // This ends the lease, as a longer outage would.
    let takeover = format!("DELETE /v1/elections/billing?token={first}");
    ask(cluster.socket(other), &takeover, &[], b"").expect(200);
    network.heal();

    assert_eq!(open.map(|mut it| read_answer(&mut it, false).unwrap().status), [409, 200]);
    wait_until("nobody leads", || election(&cluster, other)["leader"].is_null().then_some(()));
    assert!(token(&cluster, host, "for=1s") > first);
}

#[test]
#[ignore = "slow"]
fn operators_move_drain_and_pause_an_application() {
    if differs("candidates") {
        return;
    }
    let cluster = Cluster::start();
    let [first, _, last] = [0, 1, 2].map(|host| &cluster.nodes[host].name);
    let applications = [0, 1, 2].map(|host| Application::start(cluster.socket(host)));

    for (host, away) in [(last, format!("drain {last}")), (first, "reboot begin".to_owned())] {
        until_standbys(&cluster, if host == last { 2 } else { 1 });
        ctl(&cluster, 0, &format!("move billing --to {host}"));
        assert_eq!(service(&cluster)["hosts"], json!([host]));
        until_standbys(&cluster, if host == last { 2 } else { 1 });
        ctl(&cluster, 0, &away);
        assert_ne!(service(&cluster)["hosts"], json!([host]));
        assert_eq!(service(&cluster)["state"], "running");
    }

    ctl(&cluster, 0, "pause election/billing --reason audit");
    let paused = Instant::now();
    assert_eq!(service(&cluster)["state"], "paused");
    assert!(lead(&cluster, 0, "for=1s").expect(409).text().contains("audit"));

    let mut steps: Vec<Step> = applications.into_iter().flat_map(Application::stop).collect();
    steps.sort_by_key(|step| (step.token, step.end));
    let handovers = Vec::from_iter(steps.windows(2).filter(|pair| pair[0].token != pair[1].token));
    assert!(!handovers.is_empty(), "only one leader took steps: {steps:?}");
    for pair in handovers {
        assert!(pair[0].end <= pair[1].start, "{pair:?}");
    }
    assert!(steps.last().unwrap().end <= paused);

    // No copy of the application is left, and none has sent DELETE.
    ctl(&cluster, 0, "resume billing");
    assert_eq!(service(&cluster)["problem"]["code"], "down");
    assert!(cluster.nodes[2].admin_get("/metrics").text().contains(r#""billing",problem="down""#));
    ctl(&cluster, 0, "services remove billing");
    assert_eq!(service(&cluster), Value::Null);
}

#[test]
#[ignore = "slow"]
fn a_step_that_outlasts_the_wait_is_named_and_never_taken_back() {
    if differs("candidates") {
        return;
    }
    let cluster = Cluster::start();
    let first = token(&cluster, 0, "for=1h");
    let standby = Application::start(cluster.socket(1));
    until_standbys(&cluster, 1);

    let drain = format!("drain {}", cluster.nodes[0].name);
    for command in ["move billing", "reboot begin", &drain, "pause billing"] {
        let printed = ctl(&cluster, 4, &format!("{command} --wait 1s"));
        assert!(printed.contains("whose last step ends"), "{printed}");
    }
    let notes = tempfile::NamedTempFile::new().unwrap();
    let mut pause = quorumctl(cluster.socket(0));
    let mut pause =
        pause.args(["pause", "billing"]).stderr(notes.reopen().unwrap()).spawn().unwrap();
    wait_until("the pause says what it waits for", || {
        std::fs::read_to_string(&notes)
            .ok()?
            .contains("waiting: \"billing\" is still")
            .then_some(())
    });
    pause.kill().unwrap();
    pause.wait().unwrap();

    wait_until("the host reports the exact time", || {
        service(&cluster)["candidates"][0]["detail"].as_str()?.contains("ends by 2").then_some(())
    });

    lead(&cluster, 0, "for=1ms").expect(409);
    assert!(standby.stop().is_empty());
    assert_eq!(election(&cluster, 2)["leader"]["token"], first);

    let mut remove = quorumctl(cluster.socket(2));
    remove.args(["members", "remove", "--yes", &cluster.nodes[0].name]);
    assert!(remove.status().unwrap().success());
    wait_until("the step outlasts its member", || {
        (service(&cluster)["hosts"] == json!(["a removed member"])).then_some(())
    });
}

#[test]
#[ignore = "slow"]
fn an_application_that_is_a_new_candidate_in_each_request_is_a_problem() {
    let cluster = Cluster::start();
    let mut id = 0;
    wait_until("the problem names the cause", || {
        id += 1;
        lead(&cluster, 0, &format!("for=1ms&id={id}&wait=300ms"));
        service(&cluster)["problem"]["detail"].as_str()?.contains("its `id`").then_some(())
    });
}

#[test]
#[ignore = "slow"]
fn a_caller_skips_silent_waiters_whose_host_stays_a_standby() {
    let cluster = Cluster::start();
    let first = token(&cluster, 0, "for=1h");
    for worker in 0..5 {
        lead(&cluster, 1, &format!("for=1h&id={worker}")).expect(409);
    }
    leave(&cluster, 0, "");

    assert!(token(&cluster, 2, "for=1h") > first);
    assert_eq!(election(&cluster, 2)["candidates"], json!([]));
    if differs("candidates") {
        return;
    }
    assert_eq!(service(&cluster)["standbys"], json!(["n2"]));
    assert_eq!(service(&cluster)["problem"], Value::Null);

    // A move waits for the standby's next request.
    let mut moving = Process::spawn(quorumctl(cluster.socket(0)).args(["move", "billing"]));
    wait_until("the move begins", || (lead(&cluster, 2, "for=1h").status == 409).then_some(()));
    assert!(cluster.nodes[2].get("/v1/kv?prefix=_services/n3/standby/").json()["count"] == 1);
    leave(&cluster, 2, "");
    wait_for(Duration::from_secs(3), "the standby sleeps");
    token(&cluster, 1, "for=1h&id=0");
    assert!(moving.until_ended().success());

    leave(&cluster, 1, "id=0");
    assert_eq!(cluster.nodes[2].get("/v1/leases").json()["leases"], json!([]));
}

#[test]
fn doctor_mentions_an_id_that_two_living_processes_share() {
    if differs("candidates") {
        return;
    }
    if !has(&["curl"]) {
        return;
    }
    let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let is_mentioned = || {
        let notes = quorumctl(cluster.socket(0)).arg("doctor").output().unwrap().stderr;
        String::from_utf8_lossy(&notes).contains("the same `id`")
    };

    token(&cluster, 0, "for=1h&id=1");
    for _ in 0..2 {
        let mut curl = Command::new("curl");
        curl.args(["-fX", "POST", "--noproxy", "*", &format!("http://q{PATH}?for=1h&id=1")]);
        assert!(
            curl.arg("--unix-socket").arg(cluster.socket(0)).output().unwrap().status.success()
        );
    }
    assert!(!is_mentioned(), "a script sends each request from another process");

    token(&cluster, 0, "for=1h&id=1");
    assert!(is_mentioned());
}
