//! Tests `quorumctl watch --exec`: its command gets every change once and in order, even if the
//! watch or the daemon restarts, or the history is compacted.

use std::fs;
use std::path::{Path, PathBuf};

use rustix::process::Signal;
use serde_json::Value;

use crate::ctl::cli::expect_success;
use crate::support::harness::{
    Cluster, Node, Options, Process, quorumctl, signal, test_directory, wait_until,
};
use crate::support::http::ask;
use crate::support::sidecar::differs;
use crate::support::started::{Started, runs, until};

/// A watch of the prefix `w/`, with a state file. Its command appends each event to the file `log`.
struct Watcher {
    directory: tempfile::TempDir,
    process: Option<Process>,
}

impl Watcher {
    fn new() -> Self {
        Self { directory: test_directory(), process: None }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn text(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    /// Starts the watch with further arguments. After the command has written the event, it runs
    /// `script`. The variable `D` contains the directory.
    fn start(&mut self, socket: &Path, words: &[&str], script: &str) {
        let script = format!("cat >> $D/log; {script}");
        let mut command = quorumctl(socket);
        command.args(["watch", "--prefix", "w/", "--state"]).arg(self.path("state")).args(words);
        command.args(["--exec", "sh", "-c", &script]).env("D", self.directory.path());
        command
            .stderr(fs::File::options().create(true).append(true).open(self.path("err")).unwrap());
        self.process = Some(Process::spawn(&mut command));
    }

    /// Waits until the watch has written its state file.
    fn until_state_file_exists(&self) {
        wait_until("the state file exists", || self.path("state").exists().then_some(()));
    }

    fn pid(&self) -> u32 {
        self.process.as_ref().unwrap().0.id()
    }

    fn end(&mut self, sent: Signal) -> Option<i32> {
        signal(self.pid(), sent);
        self.status()
    }

    fn status(&mut self) -> Option<i32> {
        self.process.take().unwrap().until_ended().code()
    }

    fn events(&self) -> Vec<Value> {
        let text = self.text("log");
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    /// Returns the values in the order in which the command received them.
    fn values(&self) -> Vec<String> {
        let mut all = Vec::new();
        for event in self.events() {
            let list = event.get("events").or(event.get("keys")).unwrap();
            let values = list.as_array().unwrap().iter();
            all.extend(values.map(|one| one["value"].as_str().unwrap_or("-").to_owned()));
        }
        all
    }

    #[track_caller]
    fn until_values(&self, wanted: &[&str]) {
        wait_until(&format!("the command has received {wanted:?}"), || {
            let values = self.values();
            assert!(values.len() <= wanted.len(), "{values:?}: {}", self.text("err"));
            (values == wanted).then_some(())
        });
    }
}

#[test]
fn every_change_is_delivered_once_across_restarts() {
    let mut cluster = Cluster::start();
    let node = cluster.others(cluster.leader())[0];
    let other = cluster.others(node)[1];
    let mut watcher = Watcher::new();
    cluster.nodes[other].put("w/a", "before");
    let socket = cluster.socket(node).to_owned();
    watcher.start(&socket, &[], "");
    watcher.until_state_file_exists();
    cluster.nodes[other].put("w/a", "1");
    watcher.until_values(&["1"]);
    assert_eq!(watcher.end(Signal::TERM), Some(0));
    // These changes happen while no watch runs.
    cluster.nodes[other].put("w/b", "2");
    cluster.nodes[other].put("x/b", "not watched");
    cluster.nodes[other].put("w/a", "3");
    watcher.start(&socket, &[], "");
    watcher.until_values(&["1", "2", "3"]);
    // The daemon restarts while the watch runs. Later the watch starts while the daemon is down.
    cluster.nodes[node].kill();
    cluster.nodes[other].put("w/a", "4");
    cluster.restart_node(node);
    watcher.until_values(&["1", "2", "3", "4"]);
    assert_eq!(watcher.end(Signal::INT), None, "it ends by the signal");
    cluster.nodes[node].kill();
    watcher.start(&socket, &[], "");
    wait_until("the watch waits for the daemon", || {
        watcher.text("err").contains("cannot reach").then_some(())
    });
    cluster.nodes[other].put("w/a", "5");
    cluster.restart_node(node);
    watcher.until_values(&["1", "2", "3", "4", "5"]);
    let revisions: Vec<u64> =
        watcher.events().iter().map(|event| event["revision"].as_u64().unwrap()).collect();
    assert!(revisions.is_sorted_by(|one, next| one < next), "{revisions:?}");
}

/// If the command fails or the watch is killed, the event is not recorded as handled. It is
/// delivered again.
#[test]
fn failed_command_follows_on_error_and_a_kill_repeats_the_event() {
    let cluster = Cluster::start();
    let socket = cluster.socket(0).to_owned();
    let mut watcher = Watcher::new();
    let bad_until_good = "[ -e $D/good ] || exit 9";
    watcher.start(&socket, &[], bad_until_good);
    watcher.until_state_file_exists();
    cluster.nodes[1].put("w/a", "1");
    assert_eq!(watcher.status(), Some(9));
    watcher.start(&socket, &["--on-error", "skip"], bad_until_good);
    cluster.nodes[1].put("w/a", "2");
    watcher.until_values(&["1", "1", "2"]);
    wait_until("both events were skipped", || {
        (watcher.text("err").matches("skipped").count() == 2).then_some(())
    });
    assert_eq!(watcher.end(Signal::TERM), Some(0));
    watcher.start(&socket, &["--on-error", "retry"], bad_until_good);
    cluster.nodes[1].put("w/a", "3");
    wait_until("the command runs again", || (watcher.values().len() >= 5).then_some(()));
    assert!(watcher.values()[3..].iter().all(|value| value == "3"));
    fs::write(watcher.path("good"), "").unwrap();
    cluster.nodes[1].put("w/a", "4");
    wait_until("the watch continues", || (watcher.values().last()? == "4").then_some(()));
    assert_eq!(watcher.end(Signal::TERM), Some(0));

    let slow = "echo > $D/up; while [ ! -e $D/go ]; do sleep 0.02; done; echo > $D/done";
    fs::remove_file(watcher.path("log")).unwrap();
    watcher.start(&socket, &[], slow);
    cluster.nodes[1].put("w/a", "5");
    wait_until("the command runs", || watcher.path("up").exists().then_some(()));
    assert_eq!(watcher.end(Signal::KILL), None);
    fs::remove_file(watcher.path("up")).unwrap();
    watcher.start(&socket, &[], slow);
    wait_until("the command runs again", || watcher.path("up").exists().then_some(()));
    watcher.until_values(&["5", "5"]);
    // After a signal, the watch waits until its command has ended. The next start continues with
    // the next event.
    signal(watcher.pid(), Signal::TERM);
    fs::write(watcher.path("go"), "").unwrap();
    assert_eq!(watcher.status(), Some(0));
    assert!(watcher.path("done").exists());
    cluster.nodes[1].put("w/a", "6");
    watcher.start(&socket, &[], slow);
    watcher.until_values(&["5", "5", "6"]);
}

#[test]
fn coalesce_combines_changes_that_arrive_while_the_command_runs() {
    let cluster = Cluster::start();
    let mut watcher = Watcher::new();
    let slow = "echo > $D/up; while [ ! -e $D/go ]; do sleep 0.02; done";
    let socket = cluster.socket(0).to_owned();
    cluster.nodes[1].put("w/0", "at first");
    watcher.start(&socket, &["--initial", "--coalesce"], slow);
    wait_until("the command runs", || watcher.path("up").exists().then_some(()));
    watcher.until_values(&["at first"]);
    assert_eq!(watcher.events()[0]["reason"], "initial");
    for value in ["1", "2", "3"] {
        cluster.nodes[1].put("w/a", value);
        cluster.nodes[1].put("w/b", value);
    }
    cluster.nodes[0].until_readable();
    wait_until("the node has applied all changes", || {
        // The status does not show what watchers have received. So this waits only until the node
        // has applied all changes.
        let status = cluster.nodes[0].status()?;
        (status["applied_index"] == status["commit_index"]).then_some(())
    });
    fs::write(watcher.path("go"), "").unwrap();
    wait_until("the command has received the newest values", || {
        let values = watcher.values();
        values.ends_with(&["3".to_owned(), "3".to_owned()]).then_some(())
    });
    let events = watcher.events();
    let handled: u64 = events[1..].iter().map(|event| event["revisions"].as_u64().unwrap()).sum();
    assert_eq!(handled, 6, "{events:?}");
    assert!(events.len() < 6, "{events:?}");
}

/// If the history since the last event is compacted, the command gets the whole state instead.
#[test]
fn compacted_history_is_replaced_by_a_snapshot() {
    let cluster = Cluster::start();
    let socket = cluster.socket(0).to_owned();
    let mut watcher = Watcher::new();
    watcher.start(&socket, &[], "");
    watcher.until_state_file_exists();
    cluster.nodes[1].put("w/a", "1");
    watcher.until_values(&["1"]);
    wait_until("the state file contains the revision of the event", || {
        let noted: Value = serde_json::from_str(&watcher.text("state")).ok()?;
        (noted["revision"] == watcher.events()[0]["revision"]).then_some(())
    });
    assert_eq!(watcher.end(Signal::TERM), Some(0));
    cluster.nodes[1].put("w/a", "2");
    cluster.nodes[1].put("w/b", "3");
    let last = cluster.nodes[1].put("w/a", "4").json()["revision"].as_u64().unwrap();
    let body = format!(r#"{{"revision":{last}}}"#);
    ask(&cluster.nodes[0].admin_socket(), "POST /v1/compact", &[], body.as_bytes()).expect(200);
    watcher.start(&socket, &["--initial=skip"], "");
    watcher.until_values(&["1", "4", "3"]);
    let event = &watcher.events()[1];
    assert_eq!((&event["type"], &event["reason"]), (&"snapshot".into(), &"resync".into()));
    cluster.nodes[1].put("w/b", "5");
    watcher.until_values(&["1", "4", "3", "5"]);
    let other = ["watch", "--prefix", "v/", "--state"];
    let mut command = quorumctl(&socket);
    assert_eq!(watcher.end(Signal::TERM), Some(0));
    let output = command.args(other).arg(watcher.path("state")).args(["--exec", "true"]).output();
    assert_eq!(output.unwrap().status.code(), Some(2), "the state file belongs to another watch");
}

#[test]
fn a_command_may_start_a_daemon() {
    let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let mut watcher = Watcher::new();
    // Each daemon ends with the directory, even if this test fails.
    let daemon = "setsid sh -c 'while [ -e $D/log ]; do sleep 0.1; done' & echo $! >>$D/pids";
    watcher.start(cluster.socket(0), &[], daemon);
    watcher.until_state_file_exists();
    cluster.nodes[0].put("w/a", "1");
    cluster.nodes[0].put("w/a", "2");
    let [first, second]: [u32; 2] = wait_until("both runs have started a daemon", || {
        Vec::from_iter(watcher.text("pids").lines().flat_map(str::parse)).try_into().ok()
    });

    signal(first, Signal::KILL);
    until("the watch has reaped it", || !Path::new(&format!("/proc/{first}")).exists());
    assert_eq!(watcher.end(Signal::TERM), Some(0));
    assert!(runs(second), "the daemon has ended with the watch");
}

#[test]
#[ignore = "slow"]
fn without_a_leader_the_command_gets_only_a_snapshot_that_is_marked_as_stale() {
    let mut cluster = Cluster::start();
    let socket = cluster.socket(0).to_owned();
    cluster.nodes[0].put("w/a", "old");
    cluster.nodes[0].kill();
    cluster.agreed_leader(&[1, 2]);
    cluster.nodes[1].put("w/a", "new");
    cluster.nodes[1..].iter_mut().for_each(Node::kill);
    cluster.run(0);

    let mut watcher = Watcher::new();
    if !differs("local reads") {
        let mut local = Watcher::new();
        local.start(&socket, &["--initial", "--local"], "");
        wait_until("the local snapshot arrives", || local.text("log").find('\n'));
        assert_eq!(local.events()[0]["stale"], true);
        let refused = ask(&socket, "GET /v1/watch?key=w/a&initial=true&timeout=100ms", &[], b"");
        assert!(refused.status >= 500, "{}", refused.text());
    }
    watcher.start(&socket, &["--initial"], "");
    (1..3).for_each(|node| cluster.run(node));
    watcher.until_values(&["new"]);
    assert_eq!(watcher.events()[0].get("stale"), None);
}

#[test]
#[ignore = "slow"]
fn a_watch_without_a_command_ends_when_its_host_is_removed() {
    if differs("administration") {
        return;
    }
    let cluster = Cluster::start();
    expect_success(cluster.socket(2), &["put", "a", "1"]);
    let watches = [["watch", "a", "--initial"], ["elect", "a", "--observe"]].map(|words| {
        let log = cluster.directory.path().join(words[0]);
        let file = fs::File::create(&log).unwrap();
        let mut command = quorumctl(cluster.socket(2));
        command.args(words).stdout(file.try_clone().unwrap()).stderr(file);
        let process = Started::of(command.spawn().unwrap(), &log);
        wait_until("the watch has begun", || process.said().find('\n'));
        process
    });

    expect_success(cluster.socket(0), &["members", "remove", &cluster.nodes[2].name]);
    for mut watch in watches {
        assert!(!watch.until_ended().success());
        assert!(watch.said().contains("was removed"), "{}", watch.said());
    }
}
