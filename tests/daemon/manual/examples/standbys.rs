//! Checks what the leaders and consumers print while they stand by. A scripted daemon responds, so
//! that each program meets the same refusals and errors in the same order.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::thread;

use super::languages::{LANGUAGES, PROGRAMS, compile, on_socket};
use crate::manual::group::Group;
use crate::support::harness::{Cluster, Options, has, wait_until};

const TAKEN: (u16, &str) = (409, r#"{"status":409,"detail":"another candidate is first"}"#);
const TURN: (u16, &str) = (409, r#"{"status":409,"detail":"it is this candidate's turn"}"#);
const OUTAGE: (u16, &str) = (503, r#"{"status":503,"detail":"there is no leader","code":"x"}"#);
const STEP: (u16, &str) = (200, r#"{"name":"a","token":7,"revision":7}"#);

/// Returns the connection of the next request, whose head has been read.
fn next_request(listener: &UnixListener) -> UnixStream {
    let (connection, _) = wait_until("the program sends a request", || listener.accept().ok());
    let mut lines = BufReader::new(&connection).lines();
    lines.find(|line| line.as_ref().unwrap().is_empty()).expect("the end of the head").unwrap();
    connection
}

/// Sends these responses to an example, and returns the lines that it prints about standing by.
fn reports(cluster: &Cluster, class: &str, language: &str, script: &[(u16, &str)]) -> Vec<String> {
    let socket = cluster.directory.path().join(format!("{class}.{language}.sock"));
    let listener = UnixListener::bind(&socket).unwrap();
    listener.set_nonblocking(true).unwrap();
    let program =
        Group::start(on_socket(cluster, 0, class, language).env("QUORUMD_SOCKET", socket));

    for (status, body) in script {
        let length = body.len();
        let head = format!("HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {length}");
        write!(next_request(&listener), "{head}\r\n\r\n{body}").unwrap();
    }

    // A further request shows that the program has handled the last response.
    let _unanswered = next_request(&listener);
    let said = program.said();
    said.lines().filter(|line| !line.contains(" with token 7")).map(str::to_owned).collect()
}

#[test]
#[ignore = "slow"]
fn standby_prints_one_short_line_for_each_change() {
    if !has(PROGRAMS) {
        return;
    }
    let cluster = &Cluster::prepare(&Options { size: Some(1), ..Options::default() });
    let leaders = LANGUAGES.map(|language| ("Leader", language));
    let consumers = ["java", "py"].map(|language| ("Consumer", language));
    let examples = [&leaders[..], &consumers].concat();
    for (class, language) in &examples {
        compile(cluster, &[class], language);
    }

    // The first refusal after the step ends a consumer's work, and the second finds it standing by.
    let script = [TAKEN, TAKEN, OUTAGE, OUTAGE, TAKEN, TURN, STEP, TAKEN, TAKEN];
    let expected = ["standing by", "standing by: there is no leader", "standing by", "standing by"];
    thread::scope(|scope| {
        for (class, language) in examples {
            scope.spawn(move || {
                let printed = reports(cluster, class, language, &script);
                assert_eq!(printed, expected, "{class} in {language}");
            });
        }
    });
}
