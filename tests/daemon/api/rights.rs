//! Every route and every method of the etcd port against four callers. `rights.txt` is the table.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorumd::server::api::{etcd_paths, route_patterns};
use serde_json::json;

use crate::api::access::{Caller, can_send_as_other_users, open_cluster};
use crate::support::harness::{Port, Process};
use crate::support::http::post;

/// The etcd port finds groups in the database of users, where user 1 has group 1 on all common
/// distributions.
const CALLERS: [(char, u32); 4] = [('r', 0), ('u', 4_100), ('n', 4_200), ('g', 1)];

const RULES: &str = "\
access:
  user: {uid: 4100, read: app/*, write: app/*, lock: app/*, campaign: app/*}
  group: {gid: 1, read: \"*\"}
";

/// Returns the rows: allowed callers, method, target and body.
fn rows() -> impl Iterator<Item = [&'static str; 4]> {
    let lines = include_str!("rights.txt").lines();
    lines.filter(|line| !line.is_empty() && !line.starts_with('#')).map(|line| {
        let mut cells = line.split_whitespace();
        [(); 4].map(|()| cells.next().unwrap_or_default())
    })
}

#[test]
fn the_table_has_every_route_and_every_method() {
    for (method, pattern) in route_patterns() {
        let mut router = matchit::Router::new();
        router.insert(pattern, ()).unwrap();
        let matches = |target: &str| router.at(target.split('?').next().unwrap()).is_ok();
        assert!(
            rows().any(|row| row[1] == method && matches(row[2])),
            "no row: {method} {pattern}"
        );
    }
    for path in etcd_paths() {
        assert!(rows().any(|row| row[1..3] == ["etcd", path]), "no row: {path}");
    }
}

#[test]
#[ignore = "slow"]
fn each_caller_may_do_what_the_table_says() {
    if !can_send_as_other_users() {
        return;
    }
    let port = Port::reserve();
    let cluster = open_cluster(&format!("etcd: {{listen: \"{}\"}}\n{RULES}", port.address));
    let socket = cluster.socket(0);
    let granted = post(socket, "/v1/leases", r#"{"ttl":"1h"}"#).expect(201).json();
    let lease = granted["lease"].as_str().unwrap();
    let campaign = json!({"lease": lease, "value": "x"}).to_string();
    post(socket, "/v1/elections/app/led", &campaign).expect(200);
    let id = u64::from_str_radix(lease, 16).unwrap().to_string();
    let mut wrong = Vec::new();
    for [allowed, method, target, body] in rows() {
        // Root comes last, because it may end what the others request.
        for (letter, uid) in CALLERS.into_iter().rev() {
            let fill = |text: &str| {
                text.replace("$UID", &uid.to_string()).replace("$LEASE", lease).replace("$ID", &id)
            };
            let mut curl = Caller::new(uid, &[]).command("curl");
            match method {
                "etcd" => curl.arg("-XPOST").arg(format!("http://{}/v3/{target}", port.address)),
                _ => {
                    let url = format!("http://q{}", fill(target));
                    curl.args(["-X", method, &url, "--unix-socket"]).arg(socket)
                }
            };
            if !body.is_empty() {
                curl.arg("-d").arg(with_base64(&fill(body)));
            }
            let answer = beginning_of_answer(&mut curl);
            let is_refused =
                answer.starts_with("HTTP/1.1 403") || answer.contains("permission denied");
            if answer.is_empty() || is_refused == allowed.contains(letter) {
                wrong.push(format!("{letter}: {method} {target} {body}: {answer}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Turns each `<text>` into a JSON string with that text in base64.
fn with_base64(body: &str) -> String {
    let part = |(at, part): (usize, &str)| match at % 2 {
        0 => part.to_owned(),
        _ => format!("\"{}\"", STANDARD.encode(part)),
    };
    body.split(['<', '>']).enumerate().map(part).collect()
}

/// Returns the status line and the first line of the body, without waiting for a stream to end.
fn beginning_of_answer(curl: &mut Command) -> String {
    let mut curl = Process::spawn(curl.args(["-siN", "--max-time", "20"]).stdout(Stdio::piped()));
    let lines = BufReader::new(curl.0.stdout.take().unwrap()).split(b'\n');
    let mut lines = lines.map(|line| String::from_utf8_lossy(&line.unwrap()).trim().to_owned());
    let status = lines.next().unwrap_or_default();
    status + &lines.skip_while(|line| !line.is_empty()).nth(1).unwrap_or_default()
}
