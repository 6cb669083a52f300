//! Tests the three calls of the Rust client: lead, lock and mirror.

use std::future::pending;
use std::time::Duration;

use quorumd::client::{AcquireOptions, CampaignOptions, Client, Code, Error, WriteOptions};
use tokio::runtime::{Builder, Runtime};

use super::{IN_CHILD, child, one_node, until_no_lease};
use crate::support::harness::wait_until;
use crate::support::http::ask;

const HOUR: Duration = Duration::from_secs(3_600);

#[test]
fn work_under_a_lock_is_fenced_and_ends_when_an_operator_releases_it() {
    let cluster = one_node();
    let client = Client::new(cluster.socket(0));
    let runtime = Runtime::new().unwrap();
    for outlives_process in [false, true] {
        let options = AcquireOptions { ttl: Some(HOUR), outlives_process, ..Default::default() };
        runtime.block_on(async {
            let done = client.run_locked("l", &options, async |hold| {
                assert!(hold.remaining() > HOUR / 2);
                client.with_fence(hold.fence()).put("k", "kept").await.map(|_| hold.fence())
            });
            let late = client.with_fence(done.await.unwrap().unwrap()).put("k", "late").await;
            assert_eq!(late.unwrap_err().code(), Some(Code::LockNotHeld));

            let lost = client.run_locked("l", &options, async |hold| {
                client.release_lock("l", hold.token(), &WriteOptions::default()).await.unwrap();
                pending::<()>().await;
            });
            assert!(matches!(lost.await, Err(Error::Lost(_))));
        });
        until_no_lease(&cluster.nodes[0]);
    }
}

#[test]
fn work_that_blocks_the_runtime_while_an_operator_releases_its_lock_has_lost() {
    let cluster = one_node();
    let (client, options) = (Client::new(cluster.socket(0)), AcquireOptions::default());
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let done = runtime.block_on(client.run_locked("l", &options, async |hold| {
        let release = format!("DELETE /v1/locks/l?token={}", hold.token());
        ask(cluster.socket(0), &release, &[], b"").expect(200);
    }));
    assert!(matches!(done, Err(Error::Lost(_))), "{done:?}");
}

#[test]
fn an_adopted_leadership_keeps_its_fence() {
    let cluster = one_node();
    let client = Client::new(cluster.socket(0));
    let options = CampaignOptions { ttl: Some(HOUR), outlives_process: true, ..Default::default() };
    Runtime::new().unwrap().block_on(async {
        let leader = client.lead("e", &options).await.unwrap();
        let adopted = client.adopt_hold(leader.note());
        client.with_fence(adopted.fence()).put("k", "v").await.unwrap();
    });
}

#[test]
fn a_candidate_runs_its_work_again_after_a_loss_and_hands_over_at_the_end() {
    let cluster = one_node();
    let client = Client::new(cluster.socket(0));
    let (mut candidate, mut tokens) = (client.candidate("e"), Vec::new());
    Runtime::new().unwrap().block_on(async {
        let led = candidate.run(HOUR, async |leadership| {
            tokens.push(leadership.token());
            if tokens.len() == 1 {
                client.resign("e", leadership.token(), &WriteOptions::default()).await.unwrap();
                pending::<()>().await;
            }
            leadership.remaining()
        });
        assert!(led.await.unwrap() > HOUR);
    });
    assert!(matches!(tokens[..], [first, second] if first < second), "{tokens:?}");
    wait_until("nobody leads", || {
        cluster.nodes[0].get("/v1/elections/e").json()["leader"].is_null().then_some(())
    });
}

#[test]
fn with_pid_ends_a_lock_with_its_process_unless_it_outlives_it() {
    if std::env::var_os(IN_CHILD).is_some() {
        let (runtime, client) = (Runtime::new().unwrap(), Client::from_env().with_pid());
        let _holds = [("kept", true), ("l", false)].map(|(name, outlives_process)| {
            let options =
                AcquireOptions { ttl: Some(HOUR), outlives_process, ..Default::default() };
            runtime.block_on(client.lock(name, &options)).unwrap()
        });
        runtime.block_on(client.put("holds", "")).unwrap();
        std::io::stdin().read_line(&mut String::new()).unwrap();
        return;
    }
    let cluster = one_node();
    let node = &cluster.nodes[0];
    let is_held = |name| node.get(&format!("/v1/locks/{name}")).json()["holders"][0].is_object();
    let program = child(&node.socket);
    wait_until("the program holds", || (node.get("/v1/kv/holds").status == 200).then_some(()));

    drop(program);
    wait_until("the lock is free", || (!is_held("l")).then_some(()));
    assert!(is_held("kept"));
}

#[test]
fn a_mirror_is_stale_while_its_daemon_is_down() {
    let mut cluster = one_node();
    let runtime = Runtime::new().unwrap();
    let mut mirror = Client::new(cluster.socket(0)).mirror("a/").with_stale_after(Duration::ZERO);
    let mut next = || {
        let state = runtime.block_on(mirror.next()).unwrap();
        (state.values.len(), state.stale)
    };
    assert_eq!(next(), (0, false));
    cluster.nodes[0].put("a/1", "");
    assert_eq!(next(), (1, false));

    cluster.nodes[0].kill();
    assert_eq!(next(), (1, true));
    cluster.restart_node(0);
    assert_eq!(next(), (1, false));
}
