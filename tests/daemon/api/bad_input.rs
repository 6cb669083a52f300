//! Tests that bad input of every kind gets the documented error, and does not affect other callers.

use std::fs;
use std::io::{BufReader, Read, Write};
use std::path::Path;

use serde_json::{Value, json};

use crate::support::harness::{
    Cluster, Options, Process, certify, quorumd, test_directory, wait_until,
};
use crate::support::http::{Answer, ask, get, post, put, read_answer, request, send};
use crate::support::sidecar::differs;

/// Limits that a test can reach with few bytes.
const SMALL_LIMITS: &str =
    "limits: {key_bytes: 64, value_bytes: 1KiB, request_bytes: 4KiB, txn_operations: 4}\n";

/// A request that must be refused: its line, headers and body, and the expected status and code.
type Case =
    (&'static str, &'static [(&'static str, &'static str)], &'static str, u16, &'static str);

const PUT_CASES: &[Case] = &[
    ("PUT /v1/kv/a?leese=1", &[], "v", 400, "invalid_request"),
    ("PUT /v1/kv/a?lease=XYZ", &[], "v", 400, "invalid_request"),
    ("PUT /v1/kv/a?lease=12345678901234567", &[], "v", 400, "invalid_request"),
    ("PUT /v1/kv/a?lease=abc", &[], "v", 404, "lease_not_found"),
    ("PUT /v1/kv/a?timeout=5", &[], "v", 400, "invalid_request"),
    ("PUT /v1/kv/a?timeout=5d", &[], "v", 400, "invalid_request"),
    ("PUT /v1/kv/a?timeout=-1s", &[], "v", 400, "invalid_request"),
    ("PUT /v1/kv/a?timeout=0s", &[], "v", 400, "invalid_request"),
    ("PUT /v1/kv/a?timeout=1s&timeout=2s", &[], "v", 400, "invalid_request"),
    ("PUT /v1/kv/a?timeout=1000h", &[], "v", 400, "invalid_request"),
    ("PUT /v1/kv/%", &[], "v", 400, "invalid_request"),
    ("PUT /v1/kv/a%2", &[], "v", 400, "invalid_request"),
    ("PUT /v1/kv/a%zz", &[], "v", 400, "invalid_request"),
    ("PUT /v1/kv/", &[], "v", 404, "no_such_route"),
    ("PUT /v1/kv/_x", &[], "v", 403, "forbidden"),
    ("PUT /v1/kv/%5Flocks/l/1", &[], "v", 403, "forbidden"),
    ("PUT /v1/kv/_locks/l/1", &[], "v", 403, "forbidden"),
    ("PUT /v1/kv/a", &[("Content-Range", "bytes 6-6/7")], "v", 400, "invalid_request"),
    ("PUT /v1/kv/a", &[("Content-Encoding", "GZIP")], "v", 400, "invalid_request"),
    ("POST /v1/txn", &[("Content-Range", "bytes 0-1/9")], "{}", 400, "invalid_request"),
    ("PUT /v1/kv/a", &[("If-Match", "3")], "v", 400, "invalid_request"),
    ("PUT /v1/kv/a", &[("If-Match", "*")], "v", 400, "invalid_request"),
    ("PUT /v1/kv/a", &[("If-Match", "\"x\"")], "v", 400, "invalid_request"),
    ("PUT /v1/kv/a", &[("If-Match", "\"-1\"")], "v", 400, "invalid_request"),
    ("PUT /v1/kv/a", &[("If-Match", "W/\"3\"")], "v", 400, "invalid_request"),
    ("PUT /v1/kv/a", &[("If-Match", "\"1\", \"2\"")], "v", 400, "invalid_request"),
    ("PUT /v1/kv/a", &[("If-Match", "\"1\""), ("If-Match", "\"2\"")], "v", 400, "invalid_request"),
    ("PUT /v1/kv/a", &[("If-Match", "\"99999999999999999999\"")], "v", 400, "invalid_request"),
    ("PUT /v1/kv/a", &[("If-None-Match", "\"3\"")], "v", 400, "invalid_request"),
    ("PUT /v1/kv/a", &[("If-Match", "\"1\""), ("If-None-Match", "*")], "v", 400, "invalid_request"),
    ("PUT /v1/kv/a", &[("If-Match", "\"999\"")], "v", 412, "precondition_failed"),
    ("PUT /v1/kv/absent", &[("If-Match", "\"999\"")], "v", 412, "precondition_failed"),
    ("PUT /v1/kv/a", &[("If-None-Match", "*")], "v", 412, "precondition_failed"),
    ("PUT /v1/kv/a", &[("Idempotency-Key", "two words")], "v", 400, "invalid_request"),
    ("PUT /v1/kv/a", &[("Idempotency-Key", "")], "v", 400, "invalid_request"),
    ("PUT /v1/kv/a", &[("Idempotency-Key", "caf\u{e9}")], "v", 400, "invalid_request"),
    ("DELETE /v1/kv/_x", &[], "", 403, "forbidden"),
    ("DELETE /v1/kv/a", &[("If-Match", "nine")], "", 400, "invalid_request"),
    ("DELETE /v1/kv/a", &[("If-None-Match", "*")], "", 400, "invalid_request"),
    ("DELETE /v1/kv/a", &[], "body", 400, "invalid_request"),
    ("DELETE /v1/kv", &[], "", 400, "invalid_request"),
    ("DELETE /v1/kv?prefix=", &[], "", 400, "invalid_request"),
    ("DELETE /v1/kv?prefix=&all=yes", &[], "", 400, "invalid_request"),
    ("DELETE /v1/kv?prefix=_", &[], "", 403, "forbidden"),
    ("DELETE /v1/kv?prefix=a&al=true", &[], "", 400, "invalid_request"),
];

const READ_CASES: &[Case] = &[
    ("GET /v1/kv/absent", &[], "", 404, "key_not_found"),
    ("GET /v1/kv/a?revison=1", &[], "", 400, "invalid_request"),
    ("GET /v1/kv/a?revision=x", &[], "", 400, "invalid_request"),
    ("GET /v1/kv/a?revision=", &[], "", 400, "invalid_request"),
    ("GET /v1/kv/a?revision=-1", &[], "", 400, "invalid_request"),
    ("GET /v1/kv/a?revision=999999999999999", &[], "", 400, "invalid_request"),
    ("GET /v1/kv/a?revision=18446744073709551616", &[], "", 400, "invalid_request"),
    ("GET /v1/kv/a?consistency=eventual", &[], "", 400, "invalid_request"),
    ("GET /v1/kv/a?min_revision=new", &[], "", 400, "invalid_request"),
    (
        "GET /v1/kv/a?consistency=local&min_revision=999999999999999&timeout=50ms",
        &[],
        "",
        504,
        "timeout",
    ),
    ("GET /v1/kv/a?wait_after=1&revision=1", &[], "", 400, "invalid_request"),
    ("GET /v1/kv/a", &[("If-None-Match", "3")], "", 400, "invalid_request"),
    ("GET /v1/kv/a", &[("If-Match", "\"3\"")], "", 400, "invalid_request"),
    ("GET /v1/kv/a", &[], "a body", 400, "invalid_request"),
    ("GET /v1/kv", &[], "", 400, "invalid_request"),
    ("GET /v1/kv?prefix=%F", &[], "", 400, "invalid_request"),
    ("GET /v1/kv?prefix=a&limit=0", &[], "", 400, "invalid_request"),
    ("GET /v1/kv?prefix=a&limit=1000000", &[], "", 400, "invalid_request"),
    ("GET /v1/kv?prefix=a&keys_only=1", &[], "", 400, "invalid_request"),
    ("GET /v1/kv?prefix=a&revision=999999999999999", &[], "", 400, "invalid_request"),
    ("GET /v1/kv?prefix=a", &[("If-None-Match", "*")], "", 400, "invalid_request"),
    ("GET /v1/watch", &[], "", 400, "invalid_request"),
    ("GET /v1/watch?key=a&prefix=b", &[], "", 400, "invalid_request"),
    ("GET /v1/watch?prefix=a&from=x", &[], "", 400, "invalid_request"),
    ("GET /v1/watch?prefix=a&inital=true", &[], "", 400, "invalid_request"),
    ("GET /v1/watch?prefix=a", &[("Last-Event-ID", "x")], "", 400, "invalid_request"),
    ("GET /v1/leases/xyz", &[], "", 400, "invalid_request"),
    ("GET /v1/leases/ABC", &[], "", 400, "invalid_request"),
    ("GET /v1/leases/abc", &[], "", 404, "lease_not_found"),
    ("GET /v1/leases/abc/events", &[], "", 404, "lease_not_found"),
    ("GET /v1/locks/l?consistency=none", &[], "", 400, "invalid_request"),
    ("GET /v1/elections/e?watch=maybe", &[], "", 400, "invalid_request"),
    ("GET /v1/status?verbose=true", &[], "", 400, "invalid_request"),
    ("GET /v1/members?x=1", &[], "", 400, "invalid_request"),
    ("GET /", &[], "", 404, "no_such_route"),
    ("GET /v1", &[], "", 404, "no_such_route"),
    ("GET /v2/kv/a", &[], "", 404, "no_such_route"),
    ("GET /v1/KV/a", &[], "", 404, "no_such_route"),
    ("GET /v1/leases/a/b/c", &[], "", 404, "no_such_route"),
];

const METHOD_CASES: &[(&str, &str)] = &[
    ("POST /v1/kv/a", "GET, HEAD, PUT, DELETE"),
    ("PATCH /v1/kv/a", "GET, HEAD, PUT, DELETE"),
    ("OPTIONS /v1/kv/a", "GET, HEAD, PUT, DELETE"),
    ("BREW /v1/kv/a", "GET, HEAD, PUT, DELETE"),
    ("PUT /v1/kv?prefix=a", "GET, HEAD, DELETE"),
    ("GET /v1/txn", "POST"),
    ("POST /v1/watch", "GET, HEAD"),
    ("DELETE /v1/leases", "GET, HEAD, POST"),
    ("GET /v1/leases/a/keepalive", "POST"),
    ("PUT /v1/locks/l", "GET, HEAD, POST, DELETE"),
    ("POST /v1/status", "GET, HEAD"),
    ("POST /healthz", "GET, HEAD"),
    ("DELETE /metrics", "GET, HEAD"),
];

const BODY_CASES: &[Case] = &[
    ("POST /v1/txn", &[], "{", 400, "invalid_request"),
    ("POST /v1/txn", &[], "nonsense", 400, "invalid_request"),
    ("POST /v1/txn", &[], "[]", 400, "invalid_request"),
    ("POST /v1/txn", &[], "null", 400, "invalid_request"),
    ("POST /v1/txn", &[], "{} {}", 400, "invalid_request"),
    ("POST /v1/txn", &[], "{\"iff\":[]}", 400, "invalid_request"),
    ("POST /v1/txn", &[], "{\"then\":[],\"then\":[]}", 400, "invalid_request"),
    ("POST /v1/txn", &[], "{\"then\":[{\"put\":{\"key\":\"a\"}}]}", 400, "invalid_request"),
    (
        "POST /v1/txn",
        &[],
        "{\"then\":[{\"put\":{\"key\":\"a\",\"value\":\"v\",\"ttl\":\"1s\"}}]}",
        400,
        "invalid_request",
    ),
    (
        "POST /v1/txn",
        &[],
        "{\"then\":[{\"put\":{\"key\":\"a\",\"value\":\"v\",\"value_base64\":\"dg==\"}}]}",
        400,
        "invalid_request",
    ),
    (
        "POST /v1/txn",
        &[],
        "{\"then\":[{\"put\":{\"key\":\"a\",\"value_base64\":\"dg=\"}}]}",
        400,
        "invalid_request",
    ),
    (
        "POST /v1/txn",
        &[],
        "{\"then\":[{\"put\":{\"key\":\"a\",\"value\":\"1\"}},\
         {\"put\":{\"key\":\"a\",\"value\":\"2\"}}]}",
        400,
        "invalid_request",
    ),
    ("POST /v1/txn", &[], "{\"then\":[{\"move\":{\"key\":\"a\"}}]}", 400, "invalid_request"),
    ("POST /v1/txn", &[], "{\"then\":[{\"delete\":{\"prefix\":\"\"}}]}", 400, "invalid_request"),
    ("POST /v1/txn", &[], "{\"then\":[{\"delete\":{\"prefix\":\"_\"}}]}", 403, "forbidden"),
    (
        "POST /v1/txn",
        &[],
        "{\"then\":[{\"put\":{\"key\":\"_x\",\"value\":\"v\"}}]}",
        403,
        "forbidden",
    ),
    (
        "POST /v1/txn",
        &[],
        "{\"then\":[{\"put\":{\"key\":\"a\",\"value\":\"v\",\"lease\":\"abc\"}}]}",
        404,
        "lease_not_found",
    ),
    (
        "POST /v1/txn",
        &[],
        "{\"if\":[{\"key\":\"a\",\"field\":\"age\",\"op\":\"==\",\"value\":1}]}",
        400,
        "invalid_request",
    ),
    (
        "POST /v1/txn",
        &[],
        "{\"if\":[{\"key\":\"a\",\"field\":\"version\",\"op\":\">=\",\"value\":1}]}",
        400,
        "invalid_request",
    ),
    (
        "POST /v1/txn",
        &[],
        "{\"if\":[{\"key\":\"a\",\"field\":\"version\",\"op\":\"==\",\"value\":-1}]}",
        400,
        "invalid_request",
    ),
    (
        "POST /v1/txn",
        &[],
        "{\"if\":[{\"key\":\"a\",\"field\":\"version\",\"op\":\"==\",\"value\":\"1\"}]}",
        400,
        "invalid_request",
    ),
    (
        "POST /v1/txn",
        &[],
        "{\"then\":[{\"get\":{\"key\":\"1\"}},{\"get\":{\"key\":\"2\"}},{\"get\":{\"key\":\"3\"}},\
         {\"get\":{\"key\":\"4\"}},{\"get\":{\"key\":\"5\"}}]}",
        413,
        "too_large",
    ),
    ("POST /v1/leases", &[], "{\"ttl\":10}", 400, "invalid_request"),
    ("POST /v1/leases", &[], "{\"ttl\":\"10\"}", 400, "invalid_request"),
    ("POST /v1/leases", &[], "{\"ttl\":\"1ms\"}", 400, "invalid_request"),
    ("POST /v1/leases", &[], "{\"ttl\":\"1000h\"}", 400, "invalid_request"),
    ("POST /v1/leases", &[], "{\"tll\":\"10s\"}", 400, "invalid_request"),
    ("POST /v1/leases", &[], "{\"bind\":\"host\"}", 400, "invalid_request"),
    ("POST /v1/leases", &[], "{\"bind\":\"node\"}", 400, "invalid_request"),
    ("POST /v1/leases", &[], "{\"pid\":1}", 400, "invalid_request"),
    ("POST /v1/leases/abc/keepalive", &[], "", 404, "lease_not_found"),
    ("POST /v1/leases/abc/keepalive", &[], "{\"ttl\":\"1s\"}", 400, "invalid_request"),
    ("DELETE /v1/leases/abc", &[], "", 404, "lease_not_found"),
    ("POST /v1/locks/l", &[], "{\"wait\":\"soon\"}", 400, "invalid_request"),
    ("POST /v1/locks/l", &[], "{\"slots\":0}", 400, "invalid_request"),
    ("POST /v1/locks/l", &[], "{\"slots\":1000000}", 400, "invalid_request"),
    ("POST /v1/locks/l", &[], "{\"mode\":\"read\"}", 400, "invalid_request"),
    ("POST /v1/locks/l", &[], "{\"mode\":\"shared\",\"slots\":2}", 400, "invalid_request"),
    ("POST /v1/barriers/b", &[], "{}", 400, "invalid_request"),
    ("POST /v1/barriers/b", &[], "{\"count\":0}", 400, "invalid_request"),
    ("POST /v1/barriers/b", &[], "{\"count\":1001}", 400, "invalid_request"),
    ("POST /v1/barriers/b", &[], "{\"count\":-1}", 400, "invalid_request"),
    ("POST /v1/barriers/b", &[], "{\"count\":2,\"slots\":1}", 400, "invalid_request"),
    ("POST /v1/barriers/b", &[], "{\"count\":2,\"lease\":\"abc\"}", 404, "lease_not_found"),
    ("DELETE /v1/barriers/b?token=5", &[], "", 400, "invalid_request"),
    ("DELETE /v1/barriers/b?place=5", &[], "", 404, "lock_not_held"),
    ("PUT /v1/kv/_barriers/b/1", &[], "ready", 403, "forbidden"),
    ("POST /v1/locks/l", &[], "{\"lease\":\"abc\"}", 404, "lease_not_found"),
    ("POST /v1/locks/l", &[], "{\"lease\":\"abc\",\"ttl\":\"1s\"}", 400, "invalid_request"),
    ("POST /v1/locks/l", &[], "{\"bind\":\"none\"}", 400, "invalid_request"),
    ("POST /v1/locks/%GG", &[], "{}", 400, "invalid_request"),
    ("DELETE /v1/locks/l", &[], "", 400, "invalid_request"),
    ("DELETE /v1/locks/l?token=x", &[], "", 400, "invalid_request"),
    ("DELETE /v1/locks/l?token=5", &[], "", 404, "lock_not_held"),
    ("POST /v1/elections/e", &[], "{\"value\":1}", 400, "invalid_request"),
    ("POST /v1/elections/e", &[], "{\"slots\":2}", 400, "invalid_request"),
    ("PUT /v1/elections/e", &[], "v", 400, "invalid_request"),
    ("PUT /v1/elections/e?token=5", &[], "v", 404, "lock_not_held"),
    ("DELETE /v1/elections/e?token=5", &[], "", 404, "lock_not_held"),
    ("POST /v1/compact", &[], "", 400, "invalid_request"),
    ("POST /v1/compact", &[], "[2]", 400, "invalid_request"),
    ("POST /v1/locks/l", &[], " [null, \"10s\"]", 400, "invalid_request"),
    ("POST /v1/compact", &[], "{\"revision\":999999999999999}", 400, "invalid_request"),
    ("POST /v1/compact", &[], "{\"revision\":\"1\"}", 400, "invalid_request"),
];

/// Compares a response with the problem document that `docs/reference/api.md` describes. Returns
/// all differences.
fn differences(line: &str, answer: &Answer, status: u16, code: &str) -> Vec<String> {
    let mut differences = Vec::new();
    let mut check = |good: bool, what: String| {
        if !good {
            differences.push(format!(
                "{line}: {what}; answered {} {}",
                answer.status,
                answer.text()
            ));
        }
    };
    check(answer.status == status, format!("the status is not {status}"));
    let media_type = answer.header("content-type").unwrap_or_default();
    check(media_type == "application/problem+json", format!("the media type is {media_type:?}"));
    let problem: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
    check(problem["code"] == code, format!("the code is not {code}"));
    check(
        problem["type"] == format!("/problems/{code}"),
        "the type does not match the code".to_owned(),
    );
    check(problem["status"] == status, "the body has another status".to_owned());
    for field in ["title", "detail"] {
        let said = problem[field].as_str().is_some_and(|text| text.len() > 3);
        check(said, format!("{field} is missing or too short"));
    }
    let is_write = !line.starts_with("GET ") && answer.status != 404 && answer.status != 405;
    let applied = problem["applied"].as_str();
    check(!is_write || applied == Some("no"), "`applied` is not \"no\"".to_owned());
    check(!line.starts_with("GET ") || applied.is_none(), "a read has `applied`".to_owned());
    differences
}

#[track_caller]
fn assert_no_differences(differences: &[String]) {
    assert!(
        differences.is_empty(),
        "{} answers are wrong:\n{}",
        differences.len(),
        differences.join("\n")
    );
}

/// Returns the status and code for a request that the sidecar does not offer at all.
fn refusal_of_an_agent(line: &str) -> Option<(u16, &'static str)> {
    if line.contains("consistency=local") && differs("local reads") {
        return Some((400, "invalid_request"));
    }
    let is_administration = line.contains("/v1/members") || line.contains("/v1/compact");
    (is_administration && differs("administration")).then_some((403, "forbidden"))
}

/// Sends all requests of the tables, and checks that none of them changes the store.
#[test]
fn invalid_requests_get_documented_errors_and_change_nothing() {
    let cluster = Cluster::with(&Options { more: SMALL_LIMITS.to_owned(), ..Options::default() });
    let socket = cluster.socket(cluster.others(cluster.leader())[0]);
    put(socket, "/v1/kv/a", "v").expect(201);
    let before = get(socket, "/v1/kv?prefix=").json();
    let mut all_differences = Vec::new();
    for (line, headers, body, status, code) in
        [PUT_CASES, READ_CASES, BODY_CASES].into_iter().flatten()
    {
        let (status, code) = refusal_of_an_agent(line).unwrap_or((*status, code));
        let answer = ask(socket, line, headers, body.as_bytes());
        all_differences.extend(differences(
            &format!("{line} {headers:?} {body}"),
            &answer,
            status,
            code,
        ));
    }
    for (line, allow) in METHOD_CASES {
        if *line == "POST /healthz" && differs("health checks") {
            ask(socket, line, &[], b"").expect(200);
            continue;
        }
        let answer = ask(socket, line, &[], b"");
        all_differences.extend(differences(line, &answer, 405, "method_not_allowed"));
        if answer.header("allow") != Some(allow) {
            all_differences.push(format!("{line}: Allow is {:?}", answer.header("allow")));
        }
    }
    all_differences.extend(too_large(socket));
    assert_no_differences(&all_differences);
    let mut after = get(socket, "/v1/kv?prefix=").json();
    // `too_large` has written and deleted one key.
    let expected = before["revision"].as_u64().unwrap() + 2;
    assert_eq!(after["revision"], expected, "something was applied");
    after["revision"] = before["revision"].clone();
    assert_eq!(after, before, "something was applied");
    cluster.until_states_agree();
}

/// Sends requests that exceed a limit, and returns how their responses differ from the documented
/// errors. A request that is exactly at the limits must succeed.
fn too_large(socket: &Path) -> Vec<String> {
    let mut all_differences = Vec::new();
    let key = "k".repeat(64);
    ask(socket, &format!("PUT /v1/kv/{key}"), &[], &[0xff; 1024]).expect(201);
    ask(socket, &format!("DELETE /v1/kv/{key}"), &[], b"").expect(200);
    let long = "k".repeat(65);
    let name = "n".repeat(1025);
    let id = "i".repeat(129);
    let big = "v".repeat(1025);
    let bigger = "v".repeat(4097);
    let info = format!("{{\"info\":\"{big}\"}}");
    let value = format!("{{\"then\":[{{\"put\":{{\"key\":\"a\",\"value\":\"{big}\"}}}}]}}");
    let id_header = [("Idempotency-Key", id.as_str())];
    let none: &[(&str, &str)] = &[];
    let cases = [
        (format!("PUT /v1/kv/{long}"), none, "v", 413, "too_large"),
        (format!("GET /v1/kv/{long}"), none, "", 413, "too_large"),
        (format!("GET /v1/kv?prefix={long}"), none, "", 413, "too_large"),
        (format!("GET /v1/watch?prefix={long}"), none, "", 413, "too_large"),
        ("PUT /v1/kv/a".to_owned(), none, &big, 413, "too_large"),
        ("PUT /v1/kv/a".to_owned(), none, &bigger, 413, "too_large"),
        ("POST /v1/txn".to_owned(), none, &bigger, 413, "too_large"),
        ("POST /v1/txn".to_owned(), none, &value, 413, "too_large"),
        ("POST /v1/leases".to_owned(), none, &info, 413, "too_large"),
        (format!("POST /v1/locks/{name}"), none, "{}", 413, "too_large"),
        ("PUT /v1/kv/a".to_owned(), &id_header[..], "v", 400, "invalid_request"),
    ];
    for (line, headers, body, status, code) in cases {
        let answer = ask(socket, &line, headers, body.as_bytes());
        all_differences.extend(differences(&line, &answer, status, code));
    }
    all_differences
}

/// Requests that are not valid HTTP, or that two parsers could read differently, are never served.
/// The daemon responds with an error or closes the connection.
#[test]
fn malformed_http_is_never_served() {
    let cluster = Cluster::start();
    let socket = cluster.socket(0);
    let many = "X-A: b\r\n".repeat(200);
    let huge = "a".repeat(200 * 1024);
    let smuggled = "0\r\n\r\nPUT /v1/kv/smuggled HTTP/1.1\r\nHost: q\r\nContent-Length: 1\r\n\r\nx";
    let head = |rest: &str| format!("PUT /v1/kv/bad HTTP/1.1\r\nHost: q\r\n{rest}");
    let cases = [
        "\r\n\r\n\r\n".to_owned(),
        "nonsense\r\n\r\n".to_owned(),
        "GET\r\n\r\n".to_owned(),
        "\u{16}\u{3}\u{1}\u{2}\u{0}\u{1}".to_owned() + &"x".repeat(100) + "\r\n\r\n",
        "GET /v1/status HTTP/9.9\r\nHost: q\r\n\r\n".to_owned(),
        "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_owned(),
        head("Content-Length: x\r\n\r\nx"),
        head("Content-Length: -1\r\n\r\nx"),
        head("Content-Length: 1\r\nContent-Length: 2\r\n\r\nxx"),
        head("No colon\r\n\r\n"),
        head("Bad name : x\r\nContent-Length: 1\r\n\r\nx"),
        head("Transfer-Encoding: chunked\r\n\r\nzz\r\nx\r\n0\r\n\r\n"),
        head("Transfer-Encoding: gzip\r\n\r\nx"),
        head(&format!("{many}Content-Length: 1\r\n\r\nx")),
        head(&format!("X-Huge: {huge}\r\nContent-Length: 1\r\n\r\nx")),
        format!("GET /v1/kv/{huge} HTTP/1.1\r\nHost: q\r\n\r\n"),
        format!("{}{smuggled}", head("Transfer-Encoding: chunked, identity\r\n\r\n")),
    ];
    for case in cases {
        let mut stream = send(socket, case.as_bytes()).unwrap();
        // Shows the daemon that no more bytes follow.
        let _ = stream.shutdown(std::net::Shutdown::Write);
        let mut answer = Vec::new();
        // The connection is reset instead of closed if the daemon has left bytes unread.
        let _ = stream.read_to_end(&mut answer);
        let text = String::from_utf8_lossy(&answer);
        let shown: String = case.chars().take(120).collect();
        for line in text.lines().filter(|line| line.starts_with("HTTP/1.")) {
            let status = line.split(' ').nth(1).unwrap();
            assert!(["400", "413", "414", "431", "505"].contains(&status), "{shown:?}: {text}");
        }
    }
    get(socket, "/v1/kv/bad").expect(404);
    // If a request has two headers that say where the body ends, the daemon uses one of them. It
    // never serves what follows the body as another request (RFC 9112, section 6.1).
    let (length, chunked) = ("Content-Length: 5\r\n", "Transfer-Encoding: chunked\r\n");
    for both in [format!("{length}{chunked}"), format!("{chunked}{length}")] {
        let bytes = format!("{}{smuggled}", head(&format!("{both}\r\n")));
        let mut stream = send(socket, bytes.as_bytes()).unwrap();
        let mut answers = String::new();
        let _ = stream.read_to_string(&mut answers);
        assert_eq!(answers.matches("HTTP/1.1 ").count(), 1, "{answers}");
    }
    get(socket, "/v1/kv/smuggled").expect(404);
    // The daemon responds to the requests on one connection in order, until it reads one that is
    // malformed.
    let mut lines = b"GET /healthz HTTP/1.1\r\nHost: q\r\n\r\n".repeat(3);
    lines.extend_from_slice(b"nonsense\r\n\r\nGET /healthz HTTP/1.1\r\nHost: q\r\n\r\n");
    let mut reader = BufReader::new(send(socket, &lines).unwrap());
    for _ in 0..3 {
        assert_eq!(read_answer(&mut reader, false).unwrap().text(), "ok\n");
    }
    let mut rest = String::new();
    let _ = reader.read_to_string(&mut rest);
    assert!(!rest.contains(" 200 "), "{rest}");
    cluster.until_states_agree();
}

/// The daemon closes connections on which the head of a request arrives too slowly. Many such
/// connections do not delay other callers.
#[test]
#[ignore = "slow"]
fn slow_callers_do_not_delay_others() {
    let cluster = Cluster::start();
    let socket = cluster.socket(0);
    let mut heads: Vec<_> =
        (0..200).map(|_| send(socket, b"GET /v1/kv/a HTTP/1.1\r\nHo").unwrap()).collect();
    let slow_body =
        send(socket, b"PUT /v1/kv/slow HTTP/1.1\r\nHost: q\r\nContent-Length: 9\r\n\r\nhalf")
            .unwrap();
    let mut served_beside_all = false;
    wait_until("the daemon has closed all slow connections", || {
        assert_eq!(put(socket, "/v1/kv/quick", "v").status / 100, 2);
        heads.retain_mut(|head| {
            head.set_nonblocking(true).unwrap();
            // Single bytes do not extend the time limit for the head.
            let _ = head.write_all(b"s");
            let mut byte = [0];
            let end = head.read_exact(&mut byte);
            end.is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock)
        });
        served_beside_all |= heads.len() == 200;
        heads.is_empty().then_some(())
    });
    assert!(served_beside_all, "another caller had to wait until a slow one was disconnected");
    // A body may take longer than a head. If the caller disconnects before the end, nothing is
    // written.
    drop(slow_body);
    get(socket, "/v1/kv/slow").expect(404);
}

/// An error contains what the caller needs for its next attempt, such as the current revision of
/// the key, the holders of the lock, or the oldest revision that can still be read.
#[test]
fn errors_contain_what_a_retry_needs() {
    let cluster = Cluster::start();
    let socket = cluster.socket(1);
    let made = put(socket, "/v1/kv/a", "v").expect(201);
    let revision = made.json()["revision"].clone();
    let failed = ask(socket, "PUT /v1/kv/a", &[("If-Match", "\"1\"")], b"w").expect(412).json();
    assert_eq!(failed["mod_revision"], revision);
    let failed = ask(socket, "PUT /v1/kv/b", &[("If-Match", "\"1\"")], b"w").expect(412).json();
    assert_eq!(failed["mod_revision"], 0);
    let held = post(socket, "/v1/leases", "{}").expect(201).json();
    let body = json!({ "lease": held["lease"] }).to_string();
    post(socket, "/v1/locks/l", &body).expect(200);
    let other = post(socket, "/v1/leases", "{}").expect(201).json();
    let body = json!({ "lease": other["lease"], "wait": "0s" }).to_string();
    let refused = post(socket, "/v1/locks/l", &body).expect(409).json();
    assert_eq!(refused["code"], "lock_held");
    assert_eq!(refused["holders"][0]["lease"], held["lease"]);
    put(socket, "/v1/kv/a", "w").expect(200);
    let newest = put(socket, "/v1/kv/a", "x").expect(200).json()["revision"].clone();
    post(
        &cluster.nodes[1].admin_socket(),
        "/v1/compact",
        &json!({ "revision": newest }).to_string(),
    )
    .expect(200);
    let gone = get(socket, &format!("/v1/kv/a?revision={revision}")).expect(410).json();
    assert_eq!((&gone["code"], &gone["compact_revision"]), (&"compacted".into(), &newest));
    let gone = get(socket, &format!("/v1/watch?key=a&from={revision}")).expect(410).json();
    assert_eq!((&gone["code"], &gone["compact_revision"]), (&"compacted".into(), &newest));
}

/// `check` and `run` show all errors in a configuration at once, with line and column.
#[test]
fn configuration_mistakes_are_reported_with_line_and_column() {
    let directory = test_directory();
    let home = directory.path();
    let authority = quorumd::server::pki::Authority::create("blue").unwrap();
    certify(&authority, "n1", home, "");
    let config = home.join("quorumd.yaml");
    let good = "cluster: blue\nname: n1\nmembers: {n1: \"127.0.0.1:1\"}\n\
        tls: {cert: node.crt, key: node.key, ca: ca.crt}\ndata_dir: data\n";
    let bad = "raft:\n  heartbeat_interval: 10\n  electoin_timeout: 1s\nlog: {level: loud}\n";
    let both = |text: &str| {
        fs::write(&config, text).unwrap();
        ["check", "run"].map(|command| {
            let output = quorumd().arg(command).arg("--config").arg(&config).output().unwrap();
            let said = String::from_utf8_lossy(&output.stderr).into_owned();
            (output.status.code(), said)
        })
    };
    for (code, said) in both(&format!("{good}{bad}")) {
        assert_eq!(code, Some(2), "{said}");
        let path = config.display().to_string();
        for place in [":7:23: `raft.heartbeat_interval`", ":8:3: unknown key", ":9:14: `log.level`"]
        {
            assert!(said.contains(&format!("{path}{place}")), "{place}: {said}");
        }
    }
    for (text, reason) in [
        ("", "`cluster` is missing"),
        ("cluster: [\n", ":"),
        (&good.replace("name: n1", "name: n2"), "`name` must be one of `members`"),
        (&good.replace("node.key", "absent.key"), "absent.key"),
        (&good.replace("node.key", "ca.crt"), "private key"),
        (&good.replace("cluster: blue", "cluster: green"), "is for spiffe://blue/node/n1"),
    ] {
        for (code, said) in both(text) {
            assert_eq!(code, Some(2), "{said}");
            assert!(said.contains(reason), "{reason:?} is missing: {said}");
        }
    }
    fs::write(&config, good).unwrap();
    let checked = quorumd().arg("check").arg("--config").arg(&config).output().unwrap();
    let said = String::from_utf8_lossy(&checked.stdout).into_owned();
    assert_eq!(checked.status.code(), Some(0), "{said}");
    assert!(said.contains("node n1 of cluster blue can start"), "{said}");
    assert!(!home.join("data").exists(), "`quorumd check` has made a data directory");
    let mut usage = Process::spawn(quorumd().arg("rum").stderr(std::process::Stdio::null()));
    assert_eq!(usage.until_ended().code(), Some(2));
}

/// Checks the HTTP client of these tests.
#[test]
fn test_client_writes_valid_requests() {
    let bytes = request("PUT /v1/kv/a", &[("If-Match", "\"3\"")], b"v");
    let text = String::from_utf8(bytes).unwrap();
    let head = "PUT /v1/kv/a HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n";
    assert_eq!(text, format!("{head}If-Match: \"3\"\r\nContent-Length: 1\r\n\r\nv"));
}

#[test]
fn an_invalid_json_field_is_named() {
    let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    for (target, body, expected) in [
        ("/v1/locks/l", r#"{"wait":"0s","ttl":10}"#, "field `ttl`: invalid type"),
        ("/v1/elections/e", r#"{"value":8080}"#, "field `value`: invalid type"),
        ("/v1/txn", r#"{"then":[{"put":{"key":1}}]}"#, "field `then[0].put.key`: invalid type"),
        ("/v1/leases", r#"{"tll":"5s"}"#, "unknown field `tll`"),
        ("/v1/leases", r#"{"ttl":"5s",}"#, "trailing comma"),
        ("/v1/leases", "{} {}", "trailing characters"),
    ] {
        let problem = post(cluster.socket(0), target, body).expect(400).json();
        let detail = problem["detail"].as_str().unwrap();
        assert!(detail.starts_with(&format!("the JSON body: {expected}")), "{detail}");
    }
}

#[test]
fn headers_above_the_limit_get_431_even_if_the_client_reads_only_after_sending() {
    let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let status = |head_bytes: usize| {
        let head = |filler: &str| request("GET /healthz", &[("X-Filler", filler)], b"");
        let mut stream = send(cluster.socket(0), b"").unwrap();
        stream.write_all(&head(&"a".repeat(head_bytes - head("").len()))).unwrap();
        read_answer(&mut BufReader::new(stream), false).unwrap().status
    };
    assert_eq!([65_536, 65_537, 100_000, 4_000_000].map(status), [200, 431, 431, 431]);
}
