//! Tests that streams and waiters make progress although a timer keeps cancelling their futures.

use std::sync::Mutex;
use std::time::Duration;

use quorumd_testkit::scripted_daemon::{
    Reply, ScriptedDaemon, StreamHandle, lease_granted, lease_revoked,
};
use tokio::time::timeout;

use super::{AcquireOptions, Client, Error, Target, Turn, WatchMessage, WatchOptions, WatchStep};

const PATIENCE: Duration = Duration::from_secs(20);
/// Shorter than every pause of the client, and than a [`late`] response.
const TICK: Duration = Duration::from_millis(10);
const SYNCED: &str = r#"{"type":"synced","revision":4,"epoch":1}"#;

/// Calls `next` as a `select!` with a timer would, until one call completes.
pub(super) async fn beside_timer<T>(mut next: impl AsyncFnMut() -> T) -> T {
    let polling = async {
        loop {
            if let Ok(result) = timeout(TICK, next()).await {
                return result;
            }
        }
    };
    timeout(PATIENCE, polling).await.expect("no call completes")
}

fn late(reply: Reply) -> Reply {
    Reply::Late(10 * TICK, Box::new(reply))
}

/// Returns a stream that breaks after these lines.
pub(super) fn broken(lines: &[&str]) -> Reply {
    let (handle, reply) = StreamHandle::new();
    lines.iter().for_each(|line| handle.line(line));
    handle.break_off();
    reply
}

/// Returns a function that gives these replies in turn, and then none.
pub(super) fn in_turn(replies: Vec<Reply>) -> impl Fn() -> Reply + Send + Sync {
    let replies = Mutex::new(replies.into_iter());
    move || replies.lock().unwrap().next().unwrap_or(Reply::Silence)
}

#[tokio::test]
async fn a_watch_reconnects() {
    let changes = r#"{"type":"changes","revision":5,"events":[]}"#;
    let next = in_turn(vec![broken(&[SYNCED]), Reply::Drop, late(broken(&[changes]))]);
    let daemon = ScriptedDaemon::start(move |_| next());
    let client = Client::new(&daemon.socket);
    let mut watch = client.watch(Target::Key("k".into()), WatchOptions::default());
    watch.next().await.unwrap();

    let message = beside_timer(async || watch.next().await).await.unwrap();
    assert!(matches!(message, WatchMessage::Changes { revision: 5, .. }), "{message:?}");
    assert_eq!(daemon.seen().len(), 3);
}

#[tokio::test]
async fn a_watch_notices_a_silent_daemon() {
    let (stream, reply) = StreamHandle::new();
    let next = in_turn(vec![reply]);
    let daemon = ScriptedDaemon::start(move |_| next());
    let client = Client::new(&daemon.socket);
    let mut watch = client.watch(Target::Key("k".into()), WatchOptions::default());
    stream.line(SYNCED);
    watch.next().await.unwrap();

    watch.silence_max = 10 * TICK;
    let step = beside_timer(async || watch.step().await).await.unwrap();
    assert!(matches!(step, WatchStep::Interrupted(Error::TimedOut { .. })), "{step:?}");
}

#[tokio::test]
async fn a_waiter_reconnects_gets_a_new_lease_and_acquires() {
    let lost = r#"{"state":"lost","reason":"its lease has ended"}"#;
    let view = r#"{"lease":"a1","ttl_ms":10000,"valid_for_ms":9000,"bind":"process","uid":0}"#;
    let (stream, held) = StreamHandle::new();
    stream.line(r#"{"state":"held","token":7,"lease":"a1","valid_for_ms":9000}"#);
    let entry = in_turn(vec![broken(&[]), late(broken(&[lost])), late(held)]);
    let daemon = ScriptedDaemon::start(move |seen| match (&*seen.method, &*seen.target) {
        ("POST", "/v1/leases") => late(lease_granted()),
        ("POST", _) => entry(),
        ("GET", _) => late(Reply::json(200, view)),
        _ => lease_revoked(),
    });
    let client = Client::new(&daemon.socket);
    let mut waiter = client.acquire("l", &AcquireOptions::default()).await.unwrap();

    let turn = beside_timer(async || waiter.next().await).await.unwrap();
    assert!(matches!(&turn, Turn::Held(hold) if hold.token() == 7), "{turn:?}");
}

#[tokio::test]
async fn a_waiter_gives_up_on_a_hung_daemon() {
    let entry = in_turn(vec![broken(&[])]);
    let daemon = ScriptedDaemon::start(move |seen| match &*seen.target {
        "/v1/leases" => lease_granted(),
        _ => entry(),
    });
    let options = AcquireOptions { wait: Some(TICK), ..AcquireOptions::default() };
    let mut waiter = Client::new(&daemon.socket).acquire("l", &options).await.unwrap();

    let error = beside_timer(async || waiter.next().await).await.unwrap_err();
    assert!(matches!(error, Error::TimedOut { .. }), "{error}");
}
