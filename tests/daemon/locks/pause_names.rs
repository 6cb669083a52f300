//! Tests which names `quorumctl pause` accepts. The work may run behind an agent.

use std::io::read_to_string;
use std::process::Stdio;

use rustix::process::Signal;

use crate::ctl::cli::run;
use crate::support::harness::{
    Cluster, LONG_TTL, Options, Process, ctl, quorumctl, signal, wait_until,
};
use crate::support::http::{ask, post};

fn single_node() -> Cluster {
    Cluster::with(&Options { size: Some(1), ..Options::default() })
}

/// Runs an operator's command, checks its exit status, and returns all that it has printed.
#[track_caller]
fn expect(cluster: &Cluster, status: i32, line: &str) -> String {
    let (code, out, said) = run(quorumctl(&cluster.nodes[0].admin_socket()).args(line.split(' ')));
    assert_eq!(code, Some(status), "{line}: {out}{said}");
    out + &said
}

#[test]
fn a_name_that_nothing_obeys_is_refused() {
    let cluster = single_node();
    let socket = cluster.socket(0);
    for name in ["billing", "reports"] {
        post(socket, &format!("/v1/lead/{name}?for=1h&id=a"), "").expect(200);
    }
    post(socket, "/v1/locks/timed?for=1h", "").expect(200);
    assert!(quorumctl(socket).args(["lock", "free", "--", "true"]).status().unwrap().success());
    let lease = post(socket, "/v1/leases", r#"{"ttl": "1h"}"#).expect(201).json()["lease"].take();
    post(socket, "/v1/elections/plain", &format!(r#"{{"lease": {lease}}}"#)).expect(200);
    let _holder = Process::spawn(
        quorumctl(socket).args(["lock", "held", "--ttl", LONG_TTL, "--", "sleep", "1d"]),
    );
    wait_until("the lock is held", || {
        cluster.nodes[0].get("/v1/locks/held").json()["holders"][0]["token"].as_u64()
    });

    for (name, wanted) in [
        ("biling", r#"the election "billing""#),
        ("Reports", r#"the election "reports""#),
        ("election/reprots", r#"the election "reports""#),
        ("job/billing", r#"the election "billing""#),
        ("free", "--allow-unknown"),
        ("held", "stop its holder"),
        ("plain", "stop its holder"),
        ("timed", "stop its holder"),
    ] {
        let said = expect(&cluster, 3, &format!("pause {name} --wait 0s"));
        assert!(said.contains(wanted), "{name}: {said}");
        expect(&cluster, 3, &format!("resume {name}"));
    }
}

#[test]
fn work_that_runs_nowhere_at_the_moment_can_be_paused() {
    let cluster = single_node();
    let socket = cluster.socket(0);
    let job = ["once", "report", "--every=1h", "--", "true"];
    assert!(quorumctl(socket).args(job).status().unwrap().success());
    post(socket, "/v1/lead/resigned?for=1s&id=a", "").expect(200);
    ask(socket, "DELETE /v1/lead/resigned?id=a", &[], b"").expect(200);

    let work = ["lock", "stopped", "--restart", "--", "sleep", "1d"];
    let mut supervisor = Process::spawn(quorumctl(socket).args(work));
    wait_until("it is listed", || expect(&cluster, 0, "services").find("stopped"));
    signal(supervisor.0.id(), Signal::TERM);
    supervisor.until_ended();

    for id in ["job/report", "election/resigned", "lock/stopped"] {
        let (_, name) = id.split_once('/').unwrap();
        expect(&cluster, 0, &format!("pause {name}"));
        expect(&cluster, 0, &format!("pause {id} --reason again"));
        expect(&cluster, 0, &format!("resume {id}"));
        expect(&cluster, 3, &format!("resume {name}"));
    }
}

#[test]
fn a_pause_before_the_first_deployment_needs_an_option() {
    let cluster = single_node();
    expect(&cluster, 0, "pause election/new --allow-unknown");
    expect(&cluster, 3, "pause new");

    let step = || post(cluster.socket(0), "/v1/lead/new?for=1s&id=a", "");
    step().expect(409);
    expect(&cluster, 0, "resume election/new");
    step().expect(200);
}

#[test]
fn a_waiting_pause_fails_when_somebody_resumes() {
    let cluster = single_node();
    let node = &cluster.nodes[0];
    post(&node.socket, "/v1/lead/web?for=1h&id=a", "").expect(200);
    let mut command = quorumctl(&node.admin_socket());
    command.args(["pause", "web", "--wait", "1h"]).stderr(Stdio::piped());
    let mut pause = Process::spawn(&mut command);
    wait_until("web is paused", || {
        let (status, ..) = ctl(&node.admin_socket(), &["get", "_paused/web"]);
        (status == Some(0)).then_some(())
    });

    expect(&cluster, 0, "resume web");
    assert_eq!(pause.until_ended().code(), Some(4));
    let said = read_to_string(pause.0.stderr.take().unwrap()).unwrap();
    assert!(said.contains(r#"somebody has resumed "web""#), "{said}");
}
