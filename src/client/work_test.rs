//! Tests the calls that run work or mirror keys, with faults that a real daemon does not have on
//! demand.

use std::future::pending;
use std::sync::Mutex;
use std::time::Duration;

use quorumd_testkit::scripted_daemon::{
    Reply, ScriptedDaemon, Seen, StreamHandle, lease_granted, lease_revoked,
};

use super::acquire::Acquiring;
use super::cancel_test::{beside_timer, broken, in_turn};
use super::{AcquireOptions, Client, Error, Loss};

const HELD: &str = r#"{"state":"held","token":7,"lease":"a1","valid_for_ms":9000}"#;
const WAITING: &str = r#"{"state":"waiting","token":7,"lease":"a1","position":1}"#;

fn own_lease() -> AcquireOptions {
    AcquireOptions { outlives_process: true, ..AcquireOptions::default() }
}

/// Grants a lock after these replies. Keepalives get no response after the first two.
fn locking(mut refusals: Vec<Reply>, valid_for_ms: u64, release: fn() -> Reply) -> ScriptedDaemon {
    let (stream, held) = StreamHandle::new();
    stream.line(HELD);
    refusals.push(held);
    let entry = in_turn(refusals);
    let renewed = format!(r#"{{"lease":"a1","ttl_ms":10000,"valid_for_ms":{valid_for_ms}}}"#);
    let keepalive = in_turn(vec![Reply::json(200, &renewed), Reply::json(200, &renewed)]);
    ScriptedDaemon::start(move |seen| match (&*seen.method, &*seen.target) {
        ("POST", "/v1/leases") => lease_granted(),
        ("POST", "/v1/leases/a1/keepalive") => keepalive(),
        ("POST", "/v1/locks/l") => entry(),
        ("DELETE", _) => release(),
        _ => Reply::Silence,
    })
}

/// Returns the requests that a real daemon would commit.
fn writes(daemon: &ScriptedDaemon) -> Vec<Seen> {
    let is_empty_txn = |seen: &Seen| seen.target.starts_with("/v1/txn") && seen.body == "{}";
    let is_read = |seen: &Seen| seen.method == "GET" || is_empty_txn(seen);
    let is_write = |seen: &Seen| !is_read(seen) && !seen.target.ends_with("/keepalive");
    daemon.seen().into_iter().filter(is_write).collect()
}

struct OnDrop<F: FnMut()>(F);

impl<F: FnMut()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        self.0();
    }
}

#[tokio::test]
async fn work_is_dropped_before_its_lock_is_released_when_renewals_hang() {
    let daemon = locking(Vec::new(), 3_000, lease_revoked);
    let was_released = Mutex::new(None);
    let (client, options) = (Client::new(&daemon.socket), own_lease());
    let done = client.run_locked("l", &options, async |_| {
        let is_released = || daemon.seen().iter().any(|seen| seen.method == "DELETE");
        let _guard = OnDrop(|| *was_released.lock().unwrap() = Some(is_released()));
        pending::<()>().await;
    });
    assert!(matches!(done.await, Err(Error::Lost(Loss::Expired))));
    assert_eq!(*was_released.lock().unwrap(), Some(false));
    assert!(writes(&daemon).iter().any(|seen| seen.method == "DELETE"));
}

#[tokio::test]
async fn work_that_blocks_the_runtime_into_the_grace_has_lost_although_it_returns() {
    let daemon = locking(Vec::new(), 3_000, lease_revoked);
    let (client, options) = (Client::new(&daemon.socket), own_lease());
    let done = client.run_locked("l", &options, async |hold| {
        std::thread::sleep((hold.valid_until() - hold.ttl() / 11).remaining());
    });
    assert!(matches!(done.await, Err(Error::Lost(Loss::Expired))));
}

#[tokio::test]
async fn a_release_that_finds_no_lease_is_a_loss() {
    let daemon = locking(Vec::new(), 60_000, || Reply::problem(404, "lease_not_found", "no"));
    let done = Client::new(&daemon.socket).run_locked("l", &own_lease(), async |_| ()).await;
    assert!(matches!(done, Err(Error::Lost(Loss::Reported { .. }))), "{done:?}");
}

#[tokio::test]
async fn a_loss_that_is_read_only_during_a_failing_release_is_reported() {
    let (stream, held) = StreamHandle::new();
    stream.line(HELD);
    let entry = in_turn(vec![held]);
    let daemon = ScriptedDaemon::start(move |seen| match &*seen.method {
        "DELETE" => Reply::Silence,
        _ if seen.target == "/v1/locks/l" => entry(),
        _ => Reply::json(200, r#"{"lease":"a1","ttl_ms":600000,"valid_for_ms":500000}"#),
    });
    let (client, options) = (Client::new(&daemon.socket), own_lease());
    let done = client.run_locked("l", &options, async |_| {
        stream.line(r#"{"state":"lost","reason":"the place was released"}"#);
    });
    assert!(matches!(done.await, Err(Error::Lost(Loss::Reported { .. }))));
}

#[tokio::test]
async fn a_hung_daemon_does_not_prolong_the_wait_for_ever() {
    let (stream, open) = StreamHandle::new();
    stream.line(WAITING);
    let entry = in_turn(vec![open]);
    let daemon = ScriptedDaemon::start(move |seen| match &*seen.target {
        "/v1/locks/l" => entry(),
        _ => lease_granted(),
    });
    let options = AcquireOptions { wait: Some(Duration::from_millis(1)), ..Default::default() };
    let done = Client::new(&daemon.socket).run_locked("l", &options, async |_| ()).await;
    assert!(matches!(done, Err(Error::TimedOut { .. })), "{done:?}");
}

#[tokio::test]
async fn a_waiter_whose_stream_is_silent_asks_again_under_its_lease() {
    let [(first, silent), (second, held)] = [StreamHandle::new(), StreamHandle::new()];
    first.line(WAITING);
    second.line(HELD);
    let entry = in_turn(vec![silent, held]);
    let daemon = ScriptedDaemon::start(move |seen| match &*seen.target {
        "/v1/locks/l" => entry(),
        _ => Reply::json(200, r#"{"lease":"a1","ttl_ms":600000,"valid_for_ms":500000}"#),
    });
    let options = AcquireOptions { ttl: Some(Duration::from_millis(300)), ..own_lease() };
    let waiter = Acquiring::persistent(&Client::new(&daemon.socket), b"l", &options);
    assert_eq!(waiter.held().await.unwrap().token(), 7);
    assert_eq!(writes(&daemon)[1].body, r#"{"lease":"a1"}"#);
}

#[tokio::test]
async fn a_member_that_refuses_to_create_the_lease_gets_two_requests_instead() {
    let refusal = Reply::problem(400, "invalid_request", "no");
    let daemon = locking(vec![refusal], 60_000, lease_revoked);
    let client = Client::new(&daemon.socket).with_pid();
    assert_eq!(client.run_locked("l", &own_lease(), async |hold| hold.token()).await.unwrap(), 7);

    let writes = Vec::from_iter(writes(&daemon).iter().map(|it| it.line() + " " + &it.body));
    let expected = [
        r#"POST /v1/locks/l {"ttl":"10s","bind":"none"}"#,
        r#"POST /v1/leases {"bind":"none"}"#,
        r#"POST /v1/locks/l {"lease":"a1"}"#,
    ];
    assert_eq!(writes[..3], expected);
}

#[tokio::test]
async fn work_waits_through_an_outage_under_one_idempotency_key() {
    let failures = vec![Reply::Drop, Reply::problem(503, "no_leader", "no")];
    let daemon = locking(failures, 60_000, lease_revoked);
    Client::new(&daemon.socket).run_locked("l", &own_lease(), async |_| ()).await.unwrap();

    let writes = writes(&daemon);
    let key = writes[0].header("idempotency-key").unwrap();
    assert!(writes[..3].iter().all(|seen| seen.header("idempotency-key") == Some(key)));
}

/// Waits until the daemon has seen a request with this method.
async fn until_seen(daemon: &ScriptedDaemon, method: &str) {
    let seen = async || {
        if !daemon.seen().iter().any(|seen| seen.method == method) {
            pending::<()>().await;
        }
    };
    beside_timer(seen).await;
}

#[tokio::test]
async fn an_entry_whose_request_had_no_response_is_revoked_although_older_members_refuse() {
    let refusal = || Reply::problem(400, "invalid_request", "no");
    let daemon = locking(vec![Reply::Drop, refusal(), refusal()], 60_000, lease_revoked);
    let (client, options) = (Client::new(&daemon.socket), own_lease());
    tokio::select! {
        done = client.run_locked("l", &options, async |_| pending::<()>().await) => done.unwrap(),
        () = until_seen(&daemon, "POST") => {}
    }
    until_seen(&daemon, "DELETE").await;

    let writes = writes(&daemon);
    let key = writes[0].header("idempotency-key").unwrap();
    assert!(writes[..4].iter().all(|seen| seen.header("idempotency-key") == Some(key)));
    assert_eq!(writes[4].line(), "DELETE /v1/leases/a1");
}

#[tokio::test]
async fn a_lock_without_pid_has_an_entry_that_ends_with_its_stream() {
    let daemon = locking(Vec::new(), 60_000, lease_revoked);
    let _hold = Client::new(&daemon.socket).with_pid().lock("l", &own_lease()).await.unwrap();
    let lines = Vec::from_iter(writes(&daemon).iter().map(Seen::line));
    assert_eq!(lines, ["POST /v1/leases", "POST /v1/locks/l"]);
}

#[tokio::test]
async fn a_waiter_that_hears_nothing_stops_renewing() {
    let (stream, open) = StreamHandle::new();
    stream.line(WAITING);
    let entry = in_turn(vec![open]);
    let daemon = ScriptedDaemon::start(move |seen| match &*seen.target {
        "/v1/locks/l" => entry(),
        _ => lease_granted(),
    });
    let ttl = Duration::from_millis(200);
    let options = AcquireOptions { ttl: Some(ttl), ..own_lease() };
    let mut waiter = Acquiring::persistent(&Client::new(&daemon.socket), b"l", &options);
    waiter.next().await.unwrap();

    // A blocked runtime sends nothing, so every request after this would be one too many.
    std::thread::sleep(ttl);
    tokio::time::timeout(ttl, waiter.next()).await.unwrap_err();
    assert!(!daemon.seen().iter().any(|seen| seen.target.ends_with("/keepalive")));
}

#[tokio::test]
async fn leave_repeats_a_hand_over_that_had_no_response() {
    let daemon = ScriptedDaemon::start(|_| Reply::Drop);
    let mut candidate = Client::new(&daemon.socket).candidate("e");
    candidate.hand_over().await.unwrap_err();
    candidate.leave().await.unwrap_err();
    let [first, second] = daemon.seen().try_into().unwrap();
    assert_eq!(first.target, second.target);
}

#[tokio::test]
async fn work_fails_if_its_daemon_was_never_reached() {
    let daemon = ScriptedDaemon::start(|_| Reply::Drop);
    let (client, options) = (Client::new(daemon.socket.with_extension("absent")), own_lease());
    let mut candidate = client.candidate("e");
    let (lock, lead) = tokio::join!(
        client.run_locked("l", &options, async |_| ()),
        candidate.run(Duration::ZERO, async |_| ()),
    );
    assert!(matches!((lock, lead), (Err(Error::Connect { .. }), Err(Error::Connect { .. }))));
}

#[tokio::test]
async fn a_mirror_becomes_stale_and_then_skips_to_a_whole_snapshot() {
    let snapshot = |key: &str| {
        format!(r#"{{"type":"snapshot","revision":4,"keys":[{{"key":"{key}","value":""}}]}}"#)
    };
    let synced = r#"{"type":"synced","revision":4,"epoch":1}"#;
    let changes = r#"{"type":"changes","revision":5,"events":[{"type":"put","key":"b","value":""},
        {"type":"delete","key":"a"}]}"#;
    let (stream, open) = StreamHandle::new();
    stream.line(snapshot("c"));
    stream.line(synced);
    let first = broken(&[&snapshot("a"), synced, &changes.replace('\n', "")]);
    let initial = in_turn(vec![first, broken(&[&snapshot("half")]), open]);
    let daemon = ScriptedDaemon::start(move |seen| match seen.target.contains("initial") {
        true => initial(),
        false => Reply::Silence,
    });

    let mut mirror =
        Client::new(&daemon.socket).mirror("").with_stale_after(Duration::from_millis(100));
    for (key, stale) in [("a", false), ("b", false), ("b", true), ("c", false)] {
        let state = beside_timer(async || mirror.next().await.unwrap().clone()).await;
        assert_eq!(Vec::from_iter(state.values.into_keys()), [key]);
        assert_eq!(state.stale, stale);
    }
}

/// Compiles only if the three calls can run in a task of their own.
#[tokio::test]
async fn each_call_fails_in_a_task_if_the_daemon_refuses_it() {
    let daemon = ScriptedDaemon::start(|_| Reply::problem(403, "forbidden", "no"));
    let client = Client::new(&daemon.socket);
    let task = tokio::spawn(async move {
        let options = AcquireOptions::default();
        let lock = client.run_locked("l", &options, async |hold| {
            client.with_fence(hold.fence()).put("k", "v").await
        });
        let mut candidate = client.candidate("e");
        let writer = client.clone();
        let lead = candidate.run(Duration::ZERO, async move |leadership| {
            writer.with_fence(leadership.fence()).put("k", "v").await
        });
        [lock.await.err(), lead.await.err(), client.mirror("").next().await.err()]
    });
    for error in task.await.unwrap() {
        assert_eq!(error.unwrap().code(), Some(super::Code::Forbidden));
    }
}
