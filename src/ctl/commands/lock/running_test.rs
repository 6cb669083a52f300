//! Commands under `quorumctl lock` and `elect`: signals, terminals, process 1 of a container, and
//! supervisors that are stopped or killed.

use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use quorumd_client::BootInstant;
use quorumd_supervisor::command::processes::descendants;
use quorumd_supervisor::exit::HOLD_LOST;
use rustix::process::{Pid, Signal, kill_process};

use super::lock_scene::{
    KeepaliveReply, STUBBORN_CHILDREN, STUBBORN_CHILDREN_FILES, Scene, Setup, is_running,
};

const LOST_LINE: &str = r#"{"state":"lost","reason":"revoked"}"#;
/// A shell script that runs until the file `go` exists.
const UNTIL_GO: &str = r#"echo $$ > "$DIR/command"; while [ ! -e "$DIR/go" ]; do sleep 0.02; done"#;

fn process(pid: i32) -> Pid {
    Pid::from_raw(pid).unwrap()
}

#[tokio::test]
async fn all_signals_but_the_stop_key_are_passed_on() {
    let script = r#"for s in HUP INT QUIT USR1 USR2 WINCH CONT; do
        trap "echo $s >> \"\$DIR/got\"" $s; done; "#
        .to_owned()
        + UNTIL_GO;
    let mut scene = Scene::shell(&script);
    scene.pids(&["command"]).await;
    scene.signal(Signal::TSTP);
    for (signal, name) in [
        (Signal::HUP, "HUP"),
        (Signal::INT, "INT"),
        (Signal::QUIT, "QUIT"),
        (Signal::USR1, "USR1"),
        (Signal::USR2, "USR2"),
        (Signal::WINCH, "WINCH"),
        (Signal::CONT, "CONT"),
    ] {
        scene.signal(signal);
        scene.until(|| scene.text("got").lines().any(|line| line == name)).await;
    }
    assert!(!scene.text("got").contains("TSTP"));
    scene.touch("go");
    assert_eq!(scene.code().await, 0);
}

/// nohup(1) and shells without job control start programs that ignore signals. The command must
/// ignore them too.
#[tokio::test]
async fn ignored_signals_stay_ignored() {
    let script = r#"grep SigIgn /proc/$$/status > "$DIR/ignored"; "#.to_owned() + UNTIL_GO;
    let prefix = vec!["env", "--ignore-signal=HUP,INT"];
    let mut scene = Setup { prefix, ..Setup::default() }.shell(&script);
    scene.pids(&["command"]).await;
    let mask = scene.text("ignored");
    let mask = u64::from_str_radix(mask.split_whitespace().last().unwrap(), 16).unwrap();
    assert_eq!(mask & 0b11, 0b11, "HUP and INT: {mask:b}");
    scene.signal(Signal::HUP);
    scene.signal(Signal::INT);
    scene.signal(Signal::TERM);
    assert_eq!(scene.code().await, 128 + 15);
}

#[tokio::test]
async fn the_command_gets_the_standard_input() {
    let setup = Setup { input: b"from the start", ..Setup::default() };
    let mut scene = setup.shell(r#"cat > "$DIR/got""#);
    assert_eq!(scene.code().await, 0);
    assert_eq!(scene.text("got"), "from the start");
}

/// A stopped `quorumctl` cannot stop its command, but the guard knows the deadline.
#[tokio::test]
async fn the_guard_kills_the_command_in_time_if_quorumctl_is_stopped() {
    let setup = Setup { promise: KeepaliveReply::Given(8_000, 3_000), ..Setup::default() };
    let mut scene = setup.shell(STUBBORN_CHILDREN);
    let pids = scene.pids(&STUBBORN_CHILDREN_FILES).await;
    scene.signal(Signal::STOP);
    let until = *scene.promised_until.lock().unwrap();
    scene.until(|| pids.iter().all(|pid| !is_running(*pid))).await;
    let late = BootInstant::now().since(until + Duration::from_millis(8_000 / 16));
    assert!(late.is_zero(), "the command was stopped {late:?} too late");
    scene.until(|| scene.released()).await;
    *scene.promise.lock().unwrap() = KeepaliveReply::Silence;
    scene.signal(Signal::CONT);
    assert_eq!(scene.code().await, i32::from(HOLD_LOST));
}

#[tokio::test]
async fn stopped_guards_and_commands_are_killed_too() {
    for stopped in ["guard", "command", "stubborn"] {
        let mut scene = Scene::shell(STUBBORN_CHILDREN);
        let pids = scene.pids(&STUBBORN_CHILDREN_FILES).await;
        let target = match stopped {
            "guard" => scene.guard(),
            name => process(scene.text(name).trim().parse().unwrap()),
        };
        kill_process(target, Signal::STOP).unwrap();
        scene.stream.line(LOST_LINE);
        assert_eq!(scene.code().await, i32::from(HOLD_LOST), "{stopped}");
        assert!(pids.iter().all(|pid| !is_running(*pid)), "{stopped}: some of {pids:?} still run");
    }
}

/// Descendants of the command may survive: see the documentation of this folder.
#[tokio::test]
async fn the_command_dies_with_its_supervisors() {
    let mut scene = Scene::shell(UNTIL_GO);
    let pid = scene.pids(&["command"]).await[0];
    let guard = scene.guard();
    scene.signal(Signal::STOP);
    kill_process(guard, Signal::KILL).unwrap();
    scene.signal(Signal::KILL);
    scene.status().await;
    scene.until(|| !is_running(pid)).await;
}

/// Returns true if this process may create a pid namespace: only root may, and not in every
/// container.
fn can_be_process_one() -> bool {
    let tried = std::process::Command::new("unshare")
        .args(["--pid", "--fork", "--mount-proc", "true"])
        .stderr(Stdio::null())
        .status();
    let can = tried.is_ok_and(|status| status.success());
    if !can {
        eprintln!("cannot create a pid namespace: process 1 is not tested");
    }
    can
}

/// Returns process 1 of the pid namespace in a scene.
fn process_one(scene: &Scene) -> Pid {
    let is_one = |pid: &Pid| {
        let status = fs::read_to_string(format!("/proc/{}/status", pid.as_raw_pid()));
        status.is_ok_and(|text| {
            let ids = text.lines().find(|line| line.starts_with("NSpid:")).unwrap_or_default();
            ids.ends_with("\t1")
        })
    };
    let found = descendants(scene.pid()).unwrap().into_iter().find(is_one);
    found.expect("process 1 is a descendant of unshare")
}

/// Creates an orphan that was never a descendant of `one`, ends it, and waits until it was reaped.
async fn leave_an_orphan(scene: &Scene, one: Pid) {
    let entered = std::process::Command::new("nsenter")
        .args(["--pid", "--target", &one.as_raw_pid().to_string(), "sh", "-c"])
        .arg("sleep 300 & exit 0")
        .status();
    assert!(entered.unwrap().success());
    let parent = format!(" {} ", one.as_raw_pid());
    let orphan = || {
        let stats = fs::read_dir("/proc")
            .unwrap()
            .filter_map(|entry| fs::read_to_string(entry.ok()?.path().join("stat")).ok());
        stats.into_iter().find_map(|stat| {
            let (name, rest) = stat.rsplit_once(')').unwrap();
            let (pid, name) = name.split_once(' ').unwrap();
            let found = name == "(sleep" && rest[2..].starts_with(&parent);
            found.then(|| process(pid.parse().unwrap()))
        })
    };
    scene.until(|| orphan().is_some()).await;
    kill_process(orphan().unwrap(), Signal::KILL).unwrap();
    scene.until(|| orphan().is_none()).await;
}

/// An attempt to end by the signal would crash process 1.
#[tokio::test]
async fn process_one_reports_sigint_with_its_status() {
    if !can_be_process_one() {
        return;
    }
    let prefix = vec!["unshare", "--pid", "--fork", "--kill-child", "--mount-proc"];
    let script = r#"echo $$ > "$DIR/command"; exec sleep 300"#;
    let mut scene = Setup { prefix, ..Setup::default() }.shell(script);
    scene.pids(&["command"]).await;
    kill_process(process_one(&scene), Signal::INT).unwrap();
    assert_eq!(scene.code().await, 128 + 2);
}

/// The kernel hides unhandled signals from process 1, and hands all orphans to it.
#[tokio::test]
async fn process_one_receives_signals_and_reaps_orphans() {
    if !can_be_process_one() {
        return;
    }
    let prefix = vec!["unshare", "--pid", "--fork", "--kill-child", "--mount-proc"];
    // Orphans of the command, and one that was never its descendant.
    let script = r#"for i in 1 2 3; do (sh -c 'exit 0' &); done
        trap 'exit 5' TERM; echo $$ > "$DIR/command"
        while :; do ls -d /proc/[0-9]* > "$DIR/ls"
        for p in /proc/[0-9]*; do grep -s '^State:.Z' $p/status; done > "$DIR/zombies"
        sleep 0.05; done"#;
    let mut scene = Setup { prefix, ..Setup::default() }.shell(script);
    let inside = scene.pids(&["command"]).await[0];
    assert!(inside < 10, "the namespace is new: {inside}");
    let one = process_one(&scene);
    leave_an_orphan(&scene, one).await;
    scene.until(|| scene.text("zombies").is_empty()).await;
    kill_process(one, Signal::TERM).unwrap();
    assert_eq!(scene.code().await, 5);
    assert!(scene.released());
}

#[tokio::test]
async fn a_waiting_process_one_reaps_orphans() {
    if !can_be_process_one() {
        return;
    }
    let prefix = vec!["unshare", "--pid", "--fork", "--kill-child", "--mount-proc"];
    let held = r#"{"state":"waiting","position":2,"holders":[]}"#;
    let mut scene = Setup { prefix, held, ..Setup::default() }.shell("exit 1");
    scene.until(|| scene.text("stderr").contains("position 2")).await;
    let one = process_one(&scene);
    leave_an_orphan(&scene, one).await;
    kill_process(one, Signal::TERM).unwrap();
    assert_eq!(scene.code().await, 128 + 15);
}

/// The terminal's interrupt reaches the command once, and the command reads what is typed.
#[tokio::test]
async fn the_command_gets_the_terminal() {
    if !Path::new("/usr/bin/script").exists() {
        eprintln!("script(1) is not installed: terminals are not tested");
        return;
    }
    // Quotes the words of the command line for script(1), which wants one text, and types.
    let terminal = r#"for word; do printf "'%s' " "$word"; done > "$DIR/words"
        (echo typed; while [ ! -e "$DIR/command" ]; do sleep 0.02; done; printf '\003') |
        SHELL=/bin/sh script -qec "exec $(cat "$DIR/words")" /dev/null"#;
    let script = r#"trap "echo int >> $DIR/int" INT; [ -t 0 ] && read -r line
        echo "$line" > "$DIR/line"; "#
        .to_owned()
        + UNTIL_GO;
    let prefix = vec!["sh", "-c", terminal, "sh"];
    let mut scene = Setup { prefix, line: vec!["lock", "l"], ..Setup::default() }.shell(&script);
    scene.until(|| scene.text("int") == "int\n").await;
    assert_eq!(scene.text("line"), "typed\n");
    scene.touch("go");
    assert_eq!(scene.code().await, 0);
    assert_eq!(scene.text("int"), "int\n");
}
