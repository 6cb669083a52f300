//! Tests that an operator who looks at a lock learns who has it and since when, and never
//! acquires it by looking.

use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::setup::join::messages::on_terminal;
use crate::support::harness::{
    Cluster, Node, Options, Process, ctl, expect_ctl, has, quorumctl, wait_until,
};
use crate::support::http::{self, get, post};
use crate::support::sidecar::{RULE, differs};

fn one_node() -> Cluster {
    Cluster::with(&Options { size: Some(1), ..Options::default() })
}

fn stdout(socket: &Path, line: &str) -> String {
    ctl(socket, &Vec::from_iter(line.split(' '))).1
}

/// Starts a command under `quorumctl VERB job OPTIONS`, and waits until the list names its process.
fn join(node: &Node, verb: &str, options: &str) -> Process {
    let mut command = quorumctl(&node.socket);
    command.args([verb, "job", "--ttl", "1h"]).args(options.split_whitespace());
    command.args(["--", "sleep", "infinity"]);
    let process = Process::spawn(command.stdout(Stdio::null()).stderr(Stdio::null()));
    let pid = format!(" pid {} ", process.0.id());
    wait_until(&pid, || stdout(&node.socket, &format!("{verb} job --list")).find(&pid));
    process
}

fn listed_time(at_ms: &Value) -> String {
    let time = jiff::Timestamp::from_millisecond(at_ms.as_i64().unwrap()).unwrap();
    time.strftime("%F %T%:z").to_string()
}

#[test]
fn a_name_without_a_command_is_refused_and_stays_free() {
    let cluster = one_node();
    let socket = cluster.socket(0);
    for verb in ["lock", "elect"] {
        for options in ["", " --wait 0s", " --ttl 1h --info mine", " -o json", " --"] {
            let said = expect_ctl(socket, 2, &format!("{verb} job{options}"));
            assert!(said.contains("`--list`") && said.contains("`-- sleep infinity`"), "{said}");
        }
        let history = stdout(socket, &format!("{verb} job --history"));
        assert_eq!(history, "no holders are on record\n");

        let _holder = join(&cluster.nodes[0], verb, "");
        expect_ctl(socket, 4, &format!("{verb} job --wait 0s -- true"));
    }
}

#[test]
fn a_terminal_says_how_to_only_look_at_a_service() {
    if !has(&["script"]) || differs("administration") {
        return;
    }
    let cluster = one_node();
    let node = &cluster.nodes[0];
    let line = "quorumctl service db --config /nonexistent";
    let (_, shown) = on_terminal(node, line, "/nonexistent", "");
    assert!(shown.contains("`quorumctl services service/db` only shows"), "{shown}");
}

#[test]
fn lists_name_the_process_of_a_step_or_a_timed_lock() {
    if !has(&["curl"]) {
        return;
    }
    let cluster = one_node();
    let socket = cluster.socket(0);
    for (verb, path, query) in [("elect", "lead", "for=1h&id=x"), ("lock", "locks", "for=1h")] {
        post(socket, &format!("/v1/{path}/caller?{query}"), "").expect(200);
        let url = format!("http://q/v1/{path}/named?{query}&pid=$$");
        let script = format!(r#"curl -s --unix-socket "$0" -X POST "{url}"; read line"#);
        let mut shell = Command::new("sh");
        shell.args(["-c", &script]).arg(socket).stdin(Stdio::piped()).stdout(Stdio::null());
        let shell = Process::spawn(&mut shell);
        wait_until("curl is done", || {
            stdout(socket, &format!("{verb} named --list")).find("since")
        });

        for (name, pid) in [("caller", std::process::id()), ("named", shell.0.id())] {
            for view in ["--list", "--history"] {
                let page = stdout(socket, &format!("{verb} {name} {view}"));
                assert!(page.contains(&format!(" pid {pid} ")), "{verb} {name}: {page}");
                assert_eq!(page.contains("timed"), verb == "lock", "{page}");
            }
        }
    }
}

#[test]
fn lists_say_when_each_entry_was_granted_or_else_has_joined() {
    let cluster = one_node();
    let node = &cluster.nodes[0];
    let socket = &node.socket;
    let _entries = [("lock", "--shared"), ("lock", ""), ("elect", ""), ("elect", "")]
        .map(|(verb, options)| join(node, verb, options));
    let _participant = join(node, "barrier", "--count 2");
    let revision = node.put("later", "").json()["revision"].to_string();
    expect_ctl(&node.admin_socket(), 0, &format!("compact {revision}"));

    let now_ms = jiff::Timestamp::now().as_millisecond();
    for (verb, path, entry, word) in [
        ("lock", "locks", "/holders/0", "joined"),
        ("lock", "locks", "/waiters/0", "joined"),
        ("elect", "elections", "/leader", "since"),
        ("elect", "elections", "/candidates/0", "joined"),
        ("barrier", "barriers", "/waiting/0", "joined"),
    ] {
        let view = get(socket, &format!("/v1/{path}/job?joined=true")).json();
        let at_ms = &view.pointer(entry).unwrap()[format!("{word}_ms")];
        assert!((now_ms - 3_600_000..=now_ms).contains(&at_ms.as_i64().unwrap()), "{view}");
        for line in [format!("{verb} job --list"), format!("{verb} --list")] {
            let list = stdout(socket, &line);
            assert!(list.contains(&format!("\n    {word} {}", listed_time(at_ms))), "{list}");
        }
        assert!(!get(socket, &format!("/v1/{path}/job")).text().contains("joined_ms"));
    }

    let top: Value = serde_json::from_str(&stdout(&node.admin_socket(), "top -o json")).unwrap();
    let shared = &top["queues"][0]["holders"][0];
    assert_ne!(shared["held_for"], "");
    let uid = rustix::process::getuid().as_raw().to_string();
    assert_eq!(shared["user"], if differs("callers") { format!("@{RULE}") } else { uid });
}

#[test]
fn the_history_names_a_process_that_lets_its_turns_run_out() {
    let cluster = one_node();
    let socket = cluster.socket(0);
    let request = http::request("POST /v1/locks/job?for=1s&wait=5m", &[], b"");
    let _requests = Vec::from_iter((0..30).map(|_| http::send(socket, &request).unwrap()));

    let said = wait_until("the history has a note", || {
        let said = expect_ctl(socket, 0, "lock job --history");
        said.contains("that process hangs").then_some(said)
    });
    let note = said.lines().last().unwrap();
    assert!(note.contains(&format!(" pid {} ", std::process::id())), "{said}");
    assert!(said.contains("ended on time, but was never released"), "{said}");
    assert_eq!(get(socket, "/v1/locks/job").text().find("never released"), None);
}
