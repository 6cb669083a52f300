//! Tests the renewal of steps with responses that a real daemon does not give on demand.

use std::sync::Mutex;
use std::time::Duration;

use quorumd_testkit::scripted_daemon::{Reply, ScriptedDaemon};
use tokio::time::{sleep, timeout};

use super::timing::RENEW_WITHIN;
use super::{BootInstant, Candidate, Client, Error, Fence, Leadership, Loss};

const PATIENCE: Duration = Duration::from_secs(30);
/// Long enough for two more renewals, if there were any.
const A_WHILE: Duration = Duration::from_secs(1);

fn granted(token: u64) -> Reply {
    Reply::json(200, format!(r#"{{"name":"e","token":{token},"revision":9}}"#))
}

/// The daemon gives these replies in turn, and then hangs.
fn start(replies: Vec<Reply>) -> (ScriptedDaemon, Candidate) {
    let replies = Mutex::new(replies.into_iter());
    let daemon =
        ScriptedDaemon::start(move |_| replies.lock().unwrap().next().unwrap_or(Reply::Silence));
    let candidate = Client::new(&daemon.socket).with_pid().candidate("e").with_value("v");
    (daemon, candidate)
}

async fn lead(candidate: &mut Candidate) -> Leadership<'_> {
    candidate.lead(Duration::from_secs(3_596), PATIENCE).await.unwrap().unwrap()
}

#[tokio::test]
async fn a_refusal_or_a_new_token_stops_the_work_and_the_requests() {
    for (reply, reason) in [
        (Reply::problem(409, "lock_held", "no"), "lock_held"),
        (Reply::problem(403, "forbidden", "no"), "forbidden"),
        (granted(8), "new token 8"),
    ] {
        let (daemon, mut candidate) = start(vec![granted(7), reply]);
        let leadership = lead(&mut candidate).await;
        assert!(leadership.lost().await.reason().contains(reason));
        assert_eq!(leadership.fence(), Fence::election("e", 7));

        sleep(A_WHILE).await;
        let [_, renewal] = daemon.seen().try_into().unwrap();
        let query = format!("&for=3600s&value=v&pid={}", std::process::id());
        assert!(renewal.target.ends_with(&query), "{renewal:?}");
    }
}

#[tokio::test]
async fn transient_errors_are_retried() {
    let (_daemon, mut candidate) = start(vec![
        granted(7),
        Reply::problem(429, "too_many_requests", "no"),
        Reply::problem(503, "no_leader", "no"),
        Reply::problem(504, "outcome_unknown", "maybe"),
        Reply::Drop,
        granted(7),
        granted(8),
    ]);
    assert!(lead(&mut candidate).await.lost().await.reason().contains("new token"));
}

#[tokio::test]
async fn the_work_stops_while_a_request_hangs_and_its_late_grant_changes_nothing() {
    let late = Reply::Late(RENEW_WITHIN, granted(7).into());
    let (daemon, mut candidate) = start(vec![granted(7), late]);
    let leadership = lead(&mut candidate).await;
    assert_eq!(timeout(PATIENCE, leadership.lost()).await, Ok(Loss::Expired));

    sleep(A_WHILE).await;
    assert_eq!((leadership.loss(), daemon.seen().len()), (Some(Loss::Expired), 2));
}

#[tokio::test]
async fn a_program_that_was_paused_sees_its_loss_before_any_task_has_run() {
    let (_daemon, mut candidate) = start(vec![granted(7)]);
    let leadership = lead(&mut candidate).await;
    std::thread::sleep(RENEW_WITHIN);
    assert_eq!(leadership.loss(), Some(Loss::Expired));
}

#[tokio::test]
async fn no_work_begins_with_a_late_first_step() {
    let (_daemon, mut candidate) =
        start(vec![Reply::Late(RENEW_WITHIN, granted(7).into()), granted(8)]);
    assert_eq!(lead(&mut candidate).await.token(), 8);
}

#[tokio::test]
async fn leaving_waits_for_the_last_renewal() {
    let left = Reply::json(200, r#"{"released":true,"revision":9}"#);
    let (daemon, mut candidate) =
        start(vec![granted(7), Reply::Late(A_WHILE, granted(7).into()), left]);
    let begun = BootInstant::now();
    let leadership = lead(&mut candidate).await;
    while daemon.seen().len() < 2 {
        assert_eq!(leadership.loss(), None);
        sleep(Duration::from_millis(10)).await;
    }

    drop(leadership);
    assert!(candidate.leave().await.unwrap().released);
    assert!(BootInstant::now() > begun + A_WHILE);
}

const GRACE: Duration = Duration::from_millis(500);
const TTL: Duration = Duration::from_secs(3);

#[tokio::test]
async fn each_request_has_the_ttl() {
    let (daemon, mut candidate) = start(vec![granted(7), granted(8)]);
    let [grace, ttl] = [1_400, 1_800].map(Duration::from_secs);
    let leadership = candidate.lead_with_ttl(grace, ttl, PATIENCE).await.unwrap().unwrap();
    assert_eq!(leadership.tolerated_outage(), Duration::from_secs(99));
    leadership.lost().await;

    let [first, renewal] = daemon.seen().try_into().unwrap();
    assert!(first.target.contains("&for=1500s&ttl=1800s&value=v&wait="), "{first:?}");
    assert!(renewal.target.contains("&for=1500s&ttl=1800s&value=v&pid="), "{renewal:?}");
}

#[tokio::test]
async fn a_short_ttl_stops_the_work_before_its_grace() {
    let daemon = ScriptedDaemon::start(|_| granted(7));
    let mut candidate = Client::new(&daemon.socket).candidate("e");
    let leadership = candidate.lead_with_ttl(GRACE, TTL, PATIENCE).await.unwrap().unwrap();
    std::thread::sleep(Duration::from_secs(2));
    assert_eq!(leadership.loss(), Some(Loss::Expired));
}

#[tokio::test]
async fn with_a_ttl_no_work_begins_with_a_step_that_is_half_over() {
    let (_daemon, mut candidate) = start(vec![Reply::Late(A_WHILE, granted(7).into())]);
    assert!(candidate.lead_with_ttl(GRACE, TTL, Duration::ZERO).await.unwrap().is_none());
}

#[tokio::test]
async fn a_ttl_that_is_too_short_is_not_sent() {
    let (daemon, mut candidate) = start(Vec::new());
    let error = candidate.lead_with_ttl(TTL, TTL, PATIENCE).await.unwrap_err();
    assert!(matches!(error, Error::Invalid { .. }) && daemon.seen().is_empty(), "{error}");
}

#[tokio::test]
async fn with_a_ttl_a_standby_still_waits_through_an_outage() {
    let unavailable = || Reply::problem(503, "unavailable", "no");
    let (_daemon, mut candidate) = start(vec![unavailable(), unavailable(), granted(7)]);
    let leadership = candidate.lead_with_ttl(GRACE, 2 * PATIENCE, PATIENCE).await.unwrap();
    assert_eq!(leadership.unwrap().token(), 7);
}
