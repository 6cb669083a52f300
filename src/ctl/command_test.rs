//! Tests which command lines are valid, and what each command requests from the daemon.

use std::ffi::OsString;
use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex};

use clap::{CommandFactory, Parser};
use quorumd_supervisor::OwnProgram;
use quorumd_supervisor::exit::{
    CONDITION_FAILED, FAILED, NOT_FOUND, OUTCOME_UNKNOWN, SUCCESS, UNAVAILABLE, USAGE,
};
use quorumd_testkit::scripted_daemon::{Reply, ScriptedDaemon};

use super::command::{CommandLine, SECTIONS, definition, run};

fn parses(line: &str) -> Result<(), String> {
    let words = line.split_whitespace();
    CommandLine::try_parse_from(words).map(drop).map_err(|error| error.to_string())
}

#[test]
fn valid_command_lines_are_accepted() {
    CommandLine::command().debug_assert();
    for line in [
        "quorumctl put k v",
        "quorumctl put k -",
        "quorumctl put k",
        "quorumctl put k -5",
        "quorumctl put k v --lease 1f --if-revision 3 --idempotency-key x --retry-for 10s",
        "quorumctl put k v --if-absent",
        "quorumctl get k --local --revision 3 --meta",
        "quorumctl delete k --if-revision 3",
        "quorumctl delete --prefix p --all",
        "quorumctl list",
        "quorumctl list p --keys-only --limit 3 --revision 4 --local",
        "quorumctl watch k --from 3",
        "quorumctl watch --prefix p --initial --prev",
        "quorumctl watch --prefix p --initial=skip --state /f --coalesce --exec sh -c x --flag",
        "quorumctl watch k --from 3 --on-error retry --exec true",
        "quorumctl txn",
        "quorumctl txn file.json",
        "quorumctl lease grant --ttl 1m30s --pid 7 --info x",
        "quorumctl lease keepalive 1f --once",
        "quorumctl lease revoke 1f",
        "quorumctl lease get 1f",
        "quorumctl lease list",
        "quorumctl lease events 1f",
        "quorumctl lock l --wait 0s --slots 3 --ttl 10s --info x -- sh -c true",
        "quorumctl lock l --restart -- true",
        "quorumctl unit-stop --notes /run/x",
        "quorumctl lock --list",
        "quorumctl lock l --list",
        "quorumctl lock l --release 7",
        "quorumctl lock l --history",
        "quorumctl elect e --value h:80 -- true --flag",
        "quorumctl elect e --observe",
        "quorumctl elect --list",
        "quorumctl elect e --history",
        "quorumctl elect e --resign 7",
        "quorumctl members --output json",
        "quorumctl --socket /s -o json status",
        "quorumctl status --cluster",
        "quorumctl doctor --config /f",
        "quorumctl debug /f.tar",
        "quorumctl compact 9",
        "quorumctl completions bash",
    ] {
        parses(line).unwrap_or_else(|error| panic!("{line}: {error}"));
    }
}

/// A command that is in no section would be missing from `quorumctl --help`.
#[test]
fn help_lists_every_command_once() {
    let mut command = CommandLine::command();
    command.build();
    let visible = command.get_subcommands().filter(|command| !command.is_hide_set());
    let mut visible: Vec<&str> = visible.map(|command| command.get_name()).collect();
    let sections = SECTIONS.iter().flat_map(|(_, names)| names.iter().copied());
    let mut listed: Vec<&str> = sections.collect();
    visible.sort_unstable();
    listed.sort_unstable();
    assert_eq!(visible, listed);
}

#[test]
fn help_shows_the_commands_that_procedures_use() {
    let mut hidden = Vec::new();
    let mut pending = vec![("quorumctl".to_owned(), CommandLine::command())];
    while let Some((line, command)) = pending.pop() {
        let children = command.get_subcommands();
        pending.extend(children.map(|it| (format!("{line} {}", it.get_name()), it.clone())));
        hidden.extend(command.is_hide_set().then_some(line));
    }

    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs");
    for folder in ["guides", "operations", "reference"] {
        let pages = fs::read_dir(docs.join(folder)).unwrap().map(|it| it.unwrap().path());
        for page in pages.filter(|it| it.extension().is_some_and(|ending| ending == "md")) {
            let text = fs::read_to_string(&page).unwrap();
            for code in text.split("```").skip(1).step_by(2) {
                let used = hidden.iter().find(|line| code.contains(line.as_str()));
                assert_eq!(used, None, "{}", page.display());
            }
        }
    }
}

#[test]
fn help_of_elect_has_one_default_ttl() {
    let command = CommandLine::command();
    let mut options = command.find_subcommand("elect").unwrap().get_arguments();
    let help = options.find(|it| it.get_long() == Some("ttl")).unwrap().get_help().unwrap();
    assert!(help.to_string().ends_with("which is 6s]"), "{help}");
}

#[test]
fn help_begins_with_elections_locks_and_configuration() {
    let help = definition().render_help().to_string();
    assert!(help.starts_with("Use leader election, distributed locks and live configuration"));
    let starts = [
        "Elect a leader:\n  elect ",
        "Take a lock, or wait for others:\n  lock ",
        "Store and watch config",
    ];
    let sections: Vec<&str> = help.split("\n\n").skip(2).collect();
    for (index, start) in starts.iter().enumerate() {
        assert!(sections[index].starts_with(start), "{help}");
    }
}

#[test]
fn contradictory_options_are_rejected() {
    for (line, because) in [
        ("quorumctl", "Usage"),
        ("quorumctl put", "KEY"),
        ("quorumctl put k v --if-absent --if-revision 3", "cannot be used with"),
        ("quorumctl put k v --lease XYZ", "hexadecimal"),
        ("quorumctl delete", "required"),
        ("quorumctl delete k --prefix p", "cannot be used with"),
        ("quorumctl delete k --all", "cannot be used with"),
        ("quorumctl delete --all", "required"),
        ("quorumctl watch", "required"),
        ("quorumctl watch k --from 3 --initial", "cannot be used with"),
        ("quorumctl watch k --state /f", "required"),
        ("quorumctl watch k --state /f --from 3 --exec true", "cannot be used with"),
        ("quorumctl lock", "required"),
        ("quorumctl lock l --wait 5x", "is not a duration"),
        ("quorumctl lock l --list -- true", "cannot be used with"),
        ("quorumctl lock --release 3", "required"),
        ("quorumctl lock --history", "required"),
        ("quorumctl lock l --restart", "required"),
        ("quorumctl elect --observe", "required"),
        ("quorumctl elect e --observe --value x", "cannot be used with"),
        ("quorumctl get k --idempotency-key x", "unexpected argument"),
        ("quorumctl putt k v", "similar"),
    ] {
        let error = parses(line).expect_err(line);
        assert!(error.contains(because), "{line}: {error}");
    }
}

/// Runs a command line with a daemon that responds with `reply`. Returns the requests that the
/// daemon received, and the exit status.
fn run_line(line: &str, reply: impl Fn() -> Reply + Send + Sync + 'static) -> (Vec<String>, u8) {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let daemon = runtime.block_on(async { ScriptedDaemon::start(move |_| reply()) });
    let mut words: Vec<OsString> = vec!["quorumctl".into(), "--socket".into()];
    words.push(daemon.socket.clone().into());
    words.extend(line.split_whitespace().map(OsString::from));
    let own = OwnProgram::new("/nowhere".into(), Vec::new());
    let status = std::thread::spawn(move || run(own, words)).join().unwrap();
    let sent_requests = daemon.seen().iter().map(|seen| seen.line()).collect();
    (sent_requests, status)
}

#[test]
fn commands_send_the_expected_requests() {
    let put = r#"{"key":"k","revision":7,"create_revision":7,"mod_revision":7,"version":1}"#;
    let (sent_requests, status) =
        run_line("put k v --lease 1f --timeout 2s", move || Reply::json(200, put));
    assert_eq!(
        (sent_requests, status),
        (vec!["PUT /v1/kv/k?timeout=2s&lease=1f".to_owned()], SUCCESS)
    );
    let deleted = || Reply::json(200, r#"{"deleted":0,"revision":7}"#);
    for (line, target) in [
        ("delete k", "DELETE /v1/kv/k"),
        ("delete --prefix p/", "DELETE /v1/kv?prefix=p/"),
        ("delete --prefix= --all", "DELETE /v1/kv?prefix=&all=true"),
    ] {
        assert_eq!(run_line(line, deleted), (vec![target.to_owned()], SUCCESS));
    }
    assert_eq!(run_line("delete --prefix=", deleted), (Vec::new(), USAGE), "nothing is sent");
    let released = || Reply::json(200, r#"{"token":7,"revision":9}"#);
    let (sent_requests, status) = run_line("lock l --release 7 --now --yes", released);
    assert_eq!((sent_requests, status), (vec!["DELETE /v1/locks/l?token=7".to_owned()], SUCCESS));
}

#[test]
fn list_follows_the_pages_and_stops_at_the_limit() {
    let pages = Arc::new(Mutex::new(vec![
        r#"{"revision":9,"count":4,"keys":[{"key":"c"}],"more":true}"#,
        r#"{"revision":9,"count":4,"keys":[{"key":"a"},{"key":"b"}],"more":true}"#,
    ]));
    let next = move || Reply::json(200, pages.lock().unwrap().pop().unwrap());
    let (sent_requests, status) = run_line("list p --limit 3 --keys-only", next);
    assert_eq!(status, SUCCESS);
    assert_eq!(
        sent_requests,
        [
            "GET /v1/kv?prefix=p&limit=3&keys_only=true",
            "GET /v1/kv?prefix=p&limit=1&keys_only=true&revision=9&start_after=b",
        ]
    );
}

#[test]
fn undo_of_the_last_revision_spares_a_write_that_arrives_meanwhile() {
    let responses = Mutex::new(vec![
        r#"{"keys":[{"key":"p2","current":{"revision":9,"type":"create","value":""},"lost":false}],
            "unchanged":0,"more":false,"compacted":false,"evicted":false,"revision":9}"#,
        r#"{"changes":[{"key":"p1","revision":8,"type":"delete"}],
            "more":false,"compacted":false,"revision":8}"#,
    ]);
    let next = move || Reply::json(200, responses.lock().unwrap().pop().unwrap());
    let (sent_requests, status) = run_line("undo --prefix p", next);
    assert_eq!((sent_requests.len(), status), (2, CONDITION_FAILED));
}

#[test]
fn each_kind_of_failure_has_its_exit_status() {
    for (line, status, code, applied, exit) in [
        ("get k", 404, "key_not_found", "no", NOT_FOUND),
        ("lease get 1f", 404, "lease_not_found", "no", NOT_FOUND),
        ("put k v --if-absent", 412, "precondition_failed", "no", CONDITION_FAILED),
        ("put k v", 409, "lock_held", "no", CONDITION_FAILED),
        ("put k v", 503, "no_leader", "no", UNAVAILABLE),
        ("get k", 504, "timeout", "maybe", UNAVAILABLE),
        ("put k v", 504, "outcome_unknown", "maybe", OUTCOME_UNKNOWN),
        // The read of the key's lease fails, so the write is not sent.
        ("put k v --if-revision 3", 504, "timeout", "maybe", UNAVAILABLE),
        ("put k v", 403, "forbidden", "no", FAILED),
        ("put k v", 400, "invalid_request", "no", FAILED),
    ] {
        let (_, got) = run_line(line, move || Reply::problem(status, code, applied));
        assert_eq!(got, exit, "{line} answered with {code}");
    }
    assert_eq!(run_line("put k v --lease 0", || Reply::Drop).1, OUTCOME_UNKNOWN);
    assert_eq!(run_line("status", || Reply::Drop).1, UNAVAILABLE);
    assert_eq!(run_line("nonsense", || Reply::Drop).1, USAGE);
    assert_eq!(run_line("--help", || Reply::Drop).1, SUCCESS);
}

#[test]
fn nobody_there_is_unavailable() {
    let own = OwnProgram::new("/nowhere".into(), Vec::new());
    let words = ["quorumctl", "--socket", "/nowhere/at/all", "put", "k", "v"];
    assert_eq!(run(own, words.map(OsString::from)), UNAVAILABLE);
}
