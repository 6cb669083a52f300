//! Tests `quorumctl lock NAME -- CMD` with real processes and a daemon that follows a script.

use std::path::PathBuf;
use std::time::Duration;

use quorumd_client::BootInstant;
use quorumd_supervisor::command::processes::descendants;
use quorumd_supervisor::exit::{COMMAND_NOT_FOUND, HOLD_LOST};
use rustix::process::{Signal, kill_process};

use super::lock_scene::{
    KeepaliveReply, STUBBORN_CHILDREN, STUBBORN_CHILDREN_FILES, Scene, Setup, is_running,
};

#[tokio::test]
async fn command_gets_its_environment_and_its_status_is_returned() {
    let mut scene = Scene::shell(
        r#"printf '%s|%s|' "$QUORUMD_TOKEN" "$QUORUMD_NAME" > "$DIR/env"
        printf '%s|%s' "$QUORUMD_SOCKET" "$QUORUMD_LEASE" >> "$DIR/env"; exit 3"#,
    );
    assert_eq!(scene.code().await, 3);
    let socket = scene.daemon.socket.display();
    assert_eq!(scene.text("env"), format!("7|l a|{socket}|a1"));
    assert!(scene.released());
}

#[tokio::test]
async fn exit_statuses_are_those_of_a_shell() {
    assert_eq!(Scene::shell("kill -KILL $$").code().await, 128 + 9);
    let mut scene = Scene::start(&["/nowhere/at/all"]);
    assert_eq!(scene.code().await, i32::from(COMMAND_NOT_FOUND));
    assert!(scene.text("stderr").contains("/nowhere/at/all"), "{}", scene.text("stderr"));
    assert_eq!(Scene::start(&["/etc/passwd"]).code().await, 126);
}

#[tokio::test]
async fn lock_is_held_until_the_command_has_handled_a_signal() {
    let script = r#"trap 'echo hup > "$DIR/hup"' HUP; trap 'echo term > "$DIR/term"; exit 5' TERM
        echo > "$DIR/up"; while :; do sleep 0.02; done"#;
    let mut scene = Scene::shell(script);
    scene.until(|| scene.path("up").exists()).await;
    kill_process(scene.pid(), Signal::HUP).unwrap();
    scene.until(|| scene.path("hup").exists()).await;
    assert!(!scene.released());
    kill_process(scene.pid(), Signal::TERM).unwrap();
    assert_eq!(scene.code().await, 5);
    assert!(scene.path("term").exists() && scene.released());
}

#[tokio::test]
async fn loss_stops_the_command_and_its_descendants() {
    let mut scene = Scene::shell(STUBBORN_CHILDREN);
    let pids = scene.pids(&STUBBORN_CHILDREN_FILES).await;
    assert!(pids.iter().all(|pid| is_running(*pid)));
    scene.stream.line(r#"{"state":"lost","reason":"revoked"}"#);
    assert_eq!(scene.code().await, i32::from(HOLD_LOST));
    let left: Vec<&i32> = pids.iter().filter(|pid| is_running(**pid)).collect();
    assert!(left.is_empty(), "{left:?} of {pids:?} still run");
    assert!(scene.text("stderr").contains("lost: revoked"), "{}", scene.text("stderr"));
}

/// The daemon hangs: it sends nothing, and keeps the connection open. Only the local deadline can
/// stop the command in time.
#[tokio::test]
async fn hanging_daemon_stops_the_command_in_time() {
    let script = r#"trap 'echo > "$DIR/asked"' TERM
        echo $$ > "$DIR/command"; while :; do sleep 0.02; done"#;
    let mut scene = Setup {
        promise: KeepaliveReply::Given(8_000, 4_000),
        line: vec!["elect", "e"],
        held: r#"{"state":"leader","token":7,"lease":"a1","valid_for_ms":4000}"#,
        ..Setup::default()
    }
    .shell(script);
    let pid = scene.pids(&["command"]).await[0];
    *scene.promise.lock().unwrap() = KeepaliveReply::Silence;
    let until = *scene.promised_until.lock().unwrap();
    assert_eq!(scene.code().await, i32::from(HOLD_LOST));
    let margin = Duration::from_millis(8_000 / 16);
    let late = BootInstant::now().since(until + margin);
    assert!(late.is_zero(), "the command was stopped {late:?} too late");
    assert!(!is_running(pid));
    assert!(scene.path("asked").exists(), "the command gets SIGTERM before SIGKILL");
}

#[tokio::test]
async fn command_survives_a_reconnect_with_the_same_token() {
    let script = r#"trap 'exit 0' TERM; echo $$ > "$DIR/command"; while :; do sleep 0.02; done"#;
    let mut scene = Scene::shell(script);
    let pid = scene.pids(&["command"]).await[0];
    scene.reconnect(r#"{"state":"at_risk","token":7,"lease":"a1","valid_for_ms":900}"#);
    scene.until(|| scene.text("stderr").contains("at risk")).await;
    assert!(is_running(pid) && !scene.released());
    // Somebody released the queue entry meanwhile, so the new request gets another token.
    scene.reconnect(r#"{"state":"held","token":9,"lease":"a1","valid_for_ms":9000}"#);
    assert_eq!(scene.code().await, i32::from(HOLD_LOST), "not the status of the command");
    assert!(!is_running(pid));
}

#[tokio::test]
async fn at_risk_only_prints_a_warning() {
    let script = r#"echo > "$DIR/up"; while [ ! -e "$DIR/go" ]; do sleep 0.02; done"#;
    let mut scene = Scene::shell(script);
    scene.until(|| scene.path("up").exists()).await;
    scene.stream.line(
        r#"{"state":"at_risk","token":7,"lease":"a1","valid_for_ms":900,"reason":"no leader"}"#,
    );
    scene.until(|| scene.text("stderr").contains("no leader")).await;
    scene.stream.line(r#"{"state":"held","token":7,"lease":"a1","valid_for_ms":9000}"#);
    scene.touch("go");
    assert_eq!(scene.code().await, 0);
    assert!(scene.released());
}

#[tokio::test]
async fn killed_quorumctl_leaves_no_process() {
    let mut scene = Scene::shell(STUBBORN_CHILDREN);
    let mut pids = scene.pids(&STUBBORN_CHILDREN_FILES).await;
    pids.extend(descendants(scene.pid()).unwrap().iter().map(|pid| pid.as_raw_pid()));
    kill_process(scene.pid(), Signal::KILL).unwrap();
    scene.status().await;
    scene.until(|| pids.iter().all(|pid| !is_running(*pid))).await;
    assert!(scene.released());
}

/// The waiter may have become the holder before `quorumctl` has heard of it.
#[tokio::test]
async fn the_lease_of_a_waiter_is_revoked_however_it_ends() {
    for signal in [Signal::KILL, Signal::TERM] {
        let held = r#"{"state":"waiting","position":2,"holders":[]}"#;
        let scene = Setup { held, ..Setup::default() }.shell("exit 1");
        scene.until(|| scene.text("stderr").contains("position 2")).await;
        scene.signal(signal);
        scene.until(|| scene.released()).await;
    }
}

#[tokio::test]
async fn killed_guard_leaves_no_process() {
    let mut scene = Scene::shell(STUBBORN_CHILDREN);
    let pids = scene.pids(&STUBBORN_CHILDREN_FILES).await;
    kill_process(scene.guard(), Signal::KILL).unwrap();
    assert_eq!(scene.code().await, 128 + 9);
    assert!(pids.iter().all(|pid| !is_running(*pid)), "some of {pids:?} still run");
    assert!(scene.released());
}

#[tokio::test]
async fn the_lock_is_kept_until_the_last_descendant_has_ended() {
    let script = r#"(while [ ! -e "$DIR/go" ]; do sleep 0.02; done; echo > "$DIR/late") & exit 4"#;
    let mut scene = Scene::shell(script);
    scene.until(|| scene.text("stderr").contains("the command has ended")).await;
    assert!(!scene.released());
    scene.touch("go");
    assert_eq!(scene.code().await, 4);
    assert!(scene.path("late").exists() && scene.released());
}

#[tokio::test]
async fn orphans_that_end_are_reaped_while_the_command_runs() {
    let script = r#"for i in 1 2 3; do (sh -c 'echo $$ > "$DIR/orphan$0"; exit 0' $i &); done
        while [ ! -e "$DIR/go" ]; do sleep 0.02; done"#;
    let mut scene = Scene::shell(script);
    for orphan in scene.pids(&["orphan1", "orphan2", "orphan3"]).await {
        scene.until(|| !PathBuf::from(format!("/proc/{orphan}")).exists()).await;
    }
    scene.touch("go");
    assert_eq!(scene.code().await, 0);
}
