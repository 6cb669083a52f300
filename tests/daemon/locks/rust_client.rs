//! Tests that a hold of the Rust client ends when its program can no longer use it, and not before,
//! and tests its candidates.

mod calls;
mod recipe;

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use quorumd::client::{AcquireOptions, Client, Code, Hold, Loss};
use rustix::process::Signal;
use serde_json::Value;
use tokio::runtime::Runtime;

use crate::support::harness::{Cluster, Node, Options, Process, repository, wait_until};
use crate::support::http::{ask, post};
use crate::support::sidecar::differs;

fn one_node() -> Cluster {
    Cluster::with(&Options { size: Some(1), ..Options::default() })
}

/// Acquires the lock `l`. Its lease would outlive the test.
fn lock(runtime: &Runtime, socket: &Path) -> Hold {
    let options = AcquireOptions { ttl: Some(Duration::from_secs(600)), ..Default::default() };
    runtime.block_on(Client::new(socket).lock("l", &options)).unwrap()
}

fn holder(node: &Node) -> Value {
    node.get("/v1/locks/l").expect(200).json()["holders"][0].clone()
}

#[track_caller]
fn until_no_lease(node: &Node) {
    wait_until("only the host's own lease is left", || {
        let leases = node.get("/v1/leases").json();
        leases["leases"].as_array()?.iter().all(|lease| lease["bind"] == "node").then_some(())
    });
}

fn until_tethered(node: &Node) {
    let is_tether = |line: &str| line.contains("/tether") && line.contains("\"200\"");
    wait_until("the lease is tethered", || {
        node.admin_get("/metrics").text().lines().any(is_tether).then_some(())
    });
}

const IN_CHILD: &str = "QUORUMD_TEST_IN_CHILD";

/// Starts the calling test again, in a process of its own that has the variable [`IN_CHILD`].
fn child(socket: &Path) -> Process {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", std::thread::current().name().unwrap()]);
    command.env(IN_CHILD, "1").env("QUORUMD_SOCKET", socket);
    Process::spawn(command.stdin(Stdio::piped()).stdout(Stdio::null()))
}

#[test]
fn the_example_of_the_crate_writes_under_its_lock() {
    if std::env::var_os(IN_CHILD).is_some() {
        return recipe::main().unwrap();
    }
    let tested = include_str!("rust_client/recipe.rs").split_once("\n\n").unwrap().1;
    let lines = tested.lines().map(|line| format!("//! {line}").trim_end().replace("pub ", ""));
    let block = format!("```no_run\n{}\n//! ```", lines.collect::<Vec<_>>().join("\n"));
    assert!(fs::read_to_string(repository("src/lib.rs")).unwrap().contains(&block), "{block}");
    let cluster = one_node();
    assert!(child(cluster.socket(0)).until_ended().success());
    assert_eq!(cluster.nodes[0].get("/v1/kv/app/schema").text(), "42");
    assert_eq!(cluster.nodes[0].get("/v1/locks/migrate").json()["history"][0]["end"], "released");
}

#[test]
fn exec_ends_a_hold_and_restarts_of_the_daemon_do_not() {
    if differs("bound leases") {
        return;
    }
    if std::env::var_os(IN_CHILD).is_some() {
        let runtime = Runtime::new().unwrap();
        let _hold = lock(&runtime, Client::from_env().socket());
        std::io::stdin().read_line(&mut String::new()).unwrap();
        panic!("{}", Command::new("sleep").arg("600").exec());
    }
    for restarts in [&[][..], &[Signal::TERM, Signal::KILL]] {
        let mut cluster = one_node();
        let mut program = child(cluster.socket(0));
        let token = wait_until("the lock is held", || holder(&cluster.nodes[0])["token"].as_u64());
        for signal in restarts {
            cluster.nodes[0].signal(*signal);
            cluster.nodes[0].until_ended();
            cluster.restart_node(0);
            until_tethered(&cluster.nodes[0]);
            assert_eq!(holder(&cluster.nodes[0])["token"], token);
            let metrics = cluster.nodes[0].admin_get("/metrics");
            let is_refusal = |line: &str| line.contains("/tether") && line.contains("\"409\"");
            assert!(!metrics.text().lines().any(is_refusal), "a client could take it as final");
        }
        drop(program.0.stdin.take());
        until_no_lease(&cluster.nodes[0]);
        wait_until("the process runs the other program", || {
            let name = fs::read_to_string(format!("/proc/{}/comm", program.0.id())).unwrap();
            (name == "sleep\n").then_some(())
        });
    }
}

#[test]
fn a_hold_outlives_its_runtime_and_ends_with_its_guard() {
    if differs("bound leases") {
        return;
    }
    let cluster = one_node();
    let (node, runtime) = (&cluster.nodes[0], Runtime::new().unwrap());
    let hold = lock(&runtime, &node.socket);
    drop(runtime);
    post(&node.socket, "/v1/locks/l", r#"{"wait":"1s","bind":"process"}"#).expect(409);
    drop(hold);
    until_no_lease(node);
}

#[test]
fn a_hold_that_is_lost_ends_while_its_guard_is_kept() {
    let cluster = one_node();
    let (node, runtime) = (&cluster.nodes[0], Runtime::new().unwrap());
    let hold = lock(&runtime, &node.socket);
    ask(&node.socket, &format!("DELETE /v1/locks/l?token={}", hold.token()), &[], b"").expect(200);
    assert!(matches!(runtime.block_on(hold.lost()), Loss::Reported { .. }));
    until_no_lease(node);
    runtime.block_on(hold.release()).unwrap();
}

/// The daemon renews the lease all the time, and cannot know that the program has given up.
#[test]
fn a_hold_that_expired_in_a_blocked_program_ends_while_its_guard_is_kept() {
    let cluster = one_node();
    let node = &cluster.nodes[0];
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let options = AcquireOptions { ttl: Some(Duration::from_secs(3)), ..Default::default() };
    let client = Client::new(&node.socket);
    let hold = runtime.block_on(client.lock("l", &options)).unwrap();
    wait_until("the hold expires", || hold.valid_until().remaining().is_zero().then_some(()));
    runtime.block_on(hold.lost());
    let next = AcquireOptions { wait: Some(Duration::from_secs(30)), ..Default::default() };
    assert!(runtime.block_on(client.lock("l", &next)).unwrap().token() > hold.token());
}

#[test]
fn a_future_that_is_cancelled_at_any_step_leaves_nothing_behind() {
    let cluster = one_node();
    let (node, runtime) = (&cluster.nodes[0], Runtime::new().unwrap());
    let (client, options) = (Client::new(&node.socket), AcquireOptions::default());
    for steps in 1.. {
        let (mut locking, mut left) = (Box::pin(client.lock("l", &options)), steps);
        let is_held = runtime.block_on(std::future::poll_fn(|context| {
            let is_held = locking.as_mut().poll(context).map(Result::unwrap).is_ready();
            left -= 1;
            if is_held || left == 0 { is_held.into() } else { std::task::Poll::Pending }
        }));
        drop(locking);
        // Waits behind whatever is left in the queue.
        let next = post(&node.socket, "/v1/locks/l?for=1h&wait=5m", "").expect(200).json();
        ask(&node.socket, &format!("DELETE /v1/locks/l?token={}", next["token"]), &[], b"")
            .expect(200);
        until_no_lease(node);
        if is_held {
            break;
        }
    }
}

#[test]
fn only_the_process_of_a_lease_can_tether_it() {
    if differs("bound leases") {
        return;
    }
    let cluster = one_node();
    let other = Process::spawn(Command::new("sleep").arg("600"));
    for body in ["{}".to_owned(), format!(r#"{{"bind":"process","pid":{}}}"#, other.0.id())] {
        let granted = post(cluster.socket(0), "/v1/leases", &body).expect(201).json();
        let lease = format!("/v1/leases/{}", granted["lease"].as_str().unwrap());
        post(cluster.socket(0), &format!("{lease}/tether"), "").expect(409);
        cluster.nodes[0].get(&lease).expect(200);
    }
}

#[test]
fn a_step_ends_early_only_when_its_candidate_leaves() {
    let mut cluster = one_node();
    let (client, runtime) = (Client::new(cluster.socket(0)), Runtime::new().unwrap());
    let [no_wait, wait, hour] = [0, 60, 3_600].map(Duration::from_secs);
    let mut first = client.candidate("e").with_value("a b+&");
    let mut second = client.candidate("e");

    runtime.block_on(async {
        let step = first.step(hour, wait).await.unwrap().unwrap();
        assert!(!step.remaining().is_zero() && step.remaining() < hour);
        assert_eq!(cluster.nodes[0].get("/v1/elections/e").json()["leader"]["value"], "a b+&");
        assert_eq!(second.step(hour, no_wait).await.unwrap(), None);
        let invalid = first.step(Duration::ZERO, wait).await.unwrap_err();
        assert_eq!(invalid.code(), Some(Code::InvalidRequest));

        let (next, left) = tokio::join!(second.step(hour, wait), first.leave());
        assert!(left.unwrap().released);
        assert!(next.unwrap().unwrap().token > step.token);

        drop(second);
        let mut third = client.candidate("e");
        assert_eq!(third.step(hour, Duration::from_millis(300)).await.unwrap(), None);
        cluster.nodes[0].kill();
        assert_eq!(third.step(hour, no_wait).await.unwrap(), None);
    });
}

#[test]
fn the_ttl_of_a_candidate_is_that_of_its_lease() {
    let cluster = one_node();
    let (client, runtime) = (Client::new(cluster.socket(0)), Runtime::new().unwrap());
    let [grace, ttl, wait] = [2, 600, 60].map(Duration::from_secs);
    let mut candidate = client.candidate("e");
    let node = &cluster.nodes[0];
    let _leadership = runtime.block_on(candidate.lead_with_ttl(grace, ttl, wait)).unwrap().unwrap();
    let leader = node.get("/v1/elections/e").json()["leader"].take();
    let lease = node.get(&format!("/v1/leases/{}", leader["lease"].as_str().unwrap()));
    assert_eq!(lease.json()["ttl_ms"], 600_000);
}

#[test]
fn the_smallest_ttl_is_granted_and_outlasts_an_election_at_the_default_timings() {
    let cluster = one_node();
    let (client, runtime) = (Client::new(cluster.socket(0)), Runtime::new().unwrap());
    let [grace, ttl, wait] = [500, 2_520, 60_000].map(Duration::from_millis);
    let mut candidate = client.candidate("e");
    let leadership = runtime.block_on(candidate.lead_with_ttl(grace, ttl, wait)).unwrap().unwrap();

    // "Margin during a leader election" in docs/internals/supervisor.md has these terms.
    let raft = quorumd::engine::raft::Options::default();
    let silence = raft.election_timeout.times(3).divided_by(2) + raft.campaign_jitter.times(2);
    assert!(leadership.tolerated_outage() >= silence.as_duration() + Duration::from_millis(200));
}
