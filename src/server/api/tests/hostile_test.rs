//! Sends damaged queries, paths, headers and bodies to the parsers and to a running node. Each must
//! be accepted or refused: nothing may panic, hang or use unlimited memory.
//!
//! Each test first checks that its sample is valid, because the damage to an invalid one would
//! never get past the first check.

use std::time::Duration;

use http::header::{ACCEPT, HeaderName, HeaderValue, IF_MATCH, IF_NONE_MATCH};
use http::{HeaderMap, StatusCode};
use quorumd_base::Rng;
use quorumd_client::messages::{DurationText, HexId, LeaseAnswer, TxnAnswer};
use quorumd_testkit::fuzz::{mutate, mutate_text, run_cases};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::runtime::Builder;
use tokio::time::timeout;

use super::samples_test::{
    Sample, damage_field, of_administrators, of_applications, pick, transaction,
};
use super::socket_test::Server;
use crate::api::Options;
use crate::sidecar::http::params::{
    IfNoneMatch, Params, condition, idempotency, lease_id, path_bytes, prefers,
};

const QUERIES: [&str; 5] = [
    "timeout=5s&consistency=local&min_revision=18446744073709551615",
    "prefix=a%2Fb%00&limit=10&revision=7&keys_only=true",
    "lease=1f&from=12&resume_after=%ff%fe&previous=true",
    "timeout=1m59s999ms",
    "prefix=+%2B+&limit=00000000000000000000001",
];

/// Returns true if every parameter of a query is valid.
fn read_query(query: &str) -> bool {
    let names = "consistency from keys_only lease limit min_revision prefix previous \
        resume_after revision";
    let Ok(params) = Params::parse(Some(query), &Vec::from_iter(names.split(' '))) else {
        return false;
    };
    let results = [
        params.consistency().map(|freshness| freshness.read_barriers().count()).is_ok(),
        params.flag("keys_only").is_ok(),
        params.flag("previous").is_ok(),
        params.lease("lease").is_ok(),
        params.number("limit").is_ok(),
        params.revision("from").is_ok(),
        params.revision("revision").is_ok(),
        params.timeout().is_ok(),
    ];
    !results.contains(&false)
}

#[test]
fn damaged_queries_and_paths_do_not_panic() {
    run_cases("api parameters", 3_000, |rng| {
        let sample = pick(rng, &QUERIES);
        assert!(read_query(sample), "{sample} is invalid");

        let other = if rng.chance(1, 4) { "&&&=&=&timeout" } else { pick(rng, &QUERIES) };
        let text = mutate_text(rng, sample, other);
        read_query(&text);
        if let Ok(bytes) = path_bytes(&text, "key") {
            assert!(bytes.len() <= text.len(), "{text:?} became longer");
        }
        let _ = lease_id(text.as_bytes(), "lease");
    });
}

#[test]
fn damaged_headers_do_not_panic() {
    type Parser = fn(&HeaderMap) -> bool;
    let samples: [(HeaderName, &str, Parser); 5] = [
        (IF_MATCH, "\"42\"", |it| condition(it).is_ok()),
        (IF_NONE_MATCH, "*", |it| condition(it).is_ok()),
        (IF_NONE_MATCH, "W/\"1\", \"2\" ,\"3\"", |it| IfNoneMatch::parse(it).is_ok()),
        (ACCEPT, "text/html, */*;q=0.1", |it| prefers(it, "text/html", "text/plain")),
        (HeaderName::from_static("idempotency-key"), "k-1", |it| idempotency(it, 0).is_ok()),
    ];
    run_cases("api headers", 3_000, |rng| {
        let (name, sample, parse) = pick(rng, &samples);
        let header = |value| HeaderMap::from_iter([(name.clone(), value)]);
        assert!(parse(&header(HeaderValue::from_static(sample))), "{name}: {sample} is invalid");

        let mut bytes = sample.as_bytes().to_vec();
        mutate(rng, &mut bytes, b"W/\"18446744073709551616\", *");
        if let Ok(value) = HeaderValue::from_bytes(&bytes) {
            parse(&header(value));
        }
    });
}

#[test]
fn damaged_durations_and_ids_do_not_panic() {
    run_cases("api texts", 5_000, |rng| {
        let sample = pick(rng, &["1h2m3s4ms", "10s", "250ms"]);
        assert!(sample.parse::<DurationText>().is_ok(), "{sample} is invalid");
        let text = mutate_text(rng, sample, "99999999999999h");
        if let Ok(duration) = text.parse::<DurationText>() {
            let again = duration.to_string().parse::<DurationText>();
            assert_eq!(again, Ok(duration), "{text:?}");
        }
        let text = mutate_text(rng, &HexId(0xfedc_ba98_7654_3210).to_string(), "ABCDEFG");
        if let Ok(id) = text.parse::<HexId>() {
            assert_eq!(id.to_string().parse(), Ok(id), "{text:?}");
        }
    });
}

fn all_samples(rng: &mut Rng) -> Vec<Sample> {
    of_applications(rng, HexId(0x1f)).into_iter().chain(of_administrators()).collect()
}

#[test]
fn damaged_bodies_do_not_panic() {
    run_cases("api bodies", 500, |rng| {
        let samples = all_samples(rng);
        let texts = Vec::from_iter(samples.iter().map(|sample| sample.body.to_string()));
        for (Sample { mut body, accepts, .. }, text) in samples.into_iter().zip(&texts) {
            assert!(accepts(text.as_bytes()), "{text} is invalid");

            let (mut bytes, other) = (text.clone().into_bytes(), pick(rng, &texts));
            mutate(rng, &mut bytes, other.as_bytes());
            accepts(&bytes);
            damage_field(rng, &mut body);
            accepts(body.to_string().as_bytes());
        }
    });
}

#[test]
fn deeply_nested_bodies_are_refused() {
    let samples = all_samples(&mut Rng::new(0));
    let is_accepted = |text: &str| samples.iter().any(|sample| (sample.accepts)(text.as_bytes()));
    for (open, close) in
        [("[", "]"), ("{\"then\":", "}"), ("{\"then\":[", "]}"), ("{\"a\":[", "]}")]
    {
        for depth in [200, 100_000] {
            let nested = format!("{}{}", open.repeat(depth), close.repeat(depth));
            assert!(!is_accepted(&nested), "{open} {depth} times");
            assert!(!is_accepted(&open.repeat(depth)), "{open} {depth} times, open");
        }
    }
}

/// Runs the cases against one node. Each case gets a lease of its own.
fn run_on_node(name: &str, cases: u64, case: impl AsyncFn(&mut Rng, &Server, HexId)) {
    let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let _context = runtime.enter();
    let server = runtime.block_on(Server::start(Options::default()));
    run_cases(name, cases, |rng| {
        runtime.block_on(async {
            let granted = server.ask("POST", "/v1/leases", &[], r#"{"ttl":"1h"}"#).await;
            let LeaseAnswer { lease, .. } = serde_json::from_value(granted.json()).unwrap();
            case(rng, &server, lease).await;
            let revoked = server.ask("DELETE", &format!("/v1/leases/{lease}"), &[], "").await;
            assert_eq!(revoked.status, 200, "{}", revoked.json());
        });
    });
}

#[test]
fn transactions_run_one_branch_and_damaged_ones_are_run_or_refused() {
    run_on_node("api transactions", 200, async |rng, server, lease| {
        let request = transaction(rng, lease);
        let mut body = serde_json::to_value(&request).unwrap();
        let reply = server.ask("POST", "/v1/txn", &[], body.to_string()).await;
        assert_eq!(reply.status, 200, "{body} got {}", reply.json());
        let response: TxnAnswer = serde_json::from_value(reply.json()).unwrap();
        let branch = if response.succeeded { request.then } else { request.or_else };
        assert_eq!(response.results.len(), branch.len(), "{body} got {response:?}");

        damage_field(rng, &mut body);
        let reply = server.ask("POST", "/v1/txn", &[], body.to_string()).await;
        assert!(reply.status < 500, "{body} got {}", reply.json());
    });
}

#[test]
fn requests_with_a_damaged_field_are_served_or_refused() {
    run_on_node("api fields", 30, async |rng, server, lease| {
        for Sample { method, path, body, .. } in of_applications(rng, lease) {
            let status = server.stream(method, &path, body.clone()).await.status;
            assert!(matches!(status, 200 | 201), "{path}: {body} got {status}");
        }
        for Sample { method, path, mut body, .. } in of_applications(rng, lease) {
            damage_field(rng, &mut body);
            let status = server.stream(method, &path, body.clone()).await.status;
            assert!(status < 500, "{path}: {body} got {status}");
        }

        // What was accepted must not break those who read it.
        for list in ["/v1/services", "/v1/leases", "/v1/locks", "/v1/status", "/metrics"] {
            assert_eq!(server.get(list).await.status, 200, "{list}");
        }
    });
}

/// Returns valid requests as they are sent.
fn raw_requests(rng: &mut Rng, lease: HexId) -> Vec<String> {
    let key = format!("idempotency-key: {}\r\n", rng.next_u64());
    let mut parts = vec![
        ("GET /v1/kv?prefix=a%2F&limit=10&consistency=local".to_owned(), "", String::new()),
        (format!("PUT /v1/kv/a%2fb?lease={lease}&timeout=5s"), &key, "value".to_owned()),
        (format!("PUT /v1/kv/{lease}-{}", rng.next_u64()), "if-none-match: *\r\n", String::new()),
        ("DELETE /v1/kv?prefix=zz".to_owned(), &key, String::new()),
        ("GET /v1/status".to_owned(), "", String::new()),
    ];
    for Sample { method, path, body, .. } in of_applications(rng, lease) {
        parts.push((format!("{method} {path}"), "", body.to_string()));
    }
    let whole = |(line, header, body): (String, &str, String)| {
        let length = body.len();
        format!("{line} HTTP/1.1\r\nhost: q\r\n{header}content-length: {length}\r\n\r\n{body}")
    };
    parts.into_iter().map(whole).collect()
}

/// Returns the status of the response, or `None` if the server closes the connection.
async fn read_status(socket: &mut UnixStream) -> Option<StatusCode> {
    let mut start = [0; "HTTP/1.1 200".len()];
    let read = timeout(Duration::from_secs(20), socket.read_exact(&mut start));
    read.await.expect("neither a response nor an end").ok()?;
    assert!(start.starts_with(b"HTTP/1."), "the response begins with {start:?}");
    Some(StatusCode::from_bytes(&start["HTTP/1.1 ".len()..]).unwrap())
}

#[test]
fn damaged_requests_are_answered_or_closed() {
    run_on_node("api requests", 150, async |rng, server, lease| {
        let samples = raw_requests(rng, lease);
        let (sample, other) = (pick(rng, &samples), pick(rng, &samples));
        let mut socket = UnixStream::connect(&server.socket).await.unwrap();
        socket.write_all(sample.as_bytes()).await.unwrap();
        let status = read_status(&mut socket).await;
        assert!(status.is_some_and(|it| it.is_success()), "{sample} got {status:?}");
        // This releases the lock, for which the damaged request could wait without a response.
        drop(socket);

        let mut bytes = sample.into_bytes();
        mutate(rng, &mut bytes, other.as_bytes());
        let mut socket = UnixStream::connect(&server.socket).await.unwrap();
        // The server may close the connection before the whole request is written.
        let _ = socket.write_all(&bytes).await;
        let _ = socket.shutdown().await;
        let status = read_status(&mut socket).await;
        assert_ne!(status, Some(StatusCode::INTERNAL_SERVER_ERROR), "{}", bytes.escape_ascii());
    });
}
