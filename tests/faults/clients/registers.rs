//! Reads, writes and swaps a few shared keys through the HTTP API, the etcd-compatible API and the
//! Rust client.

use std::io::{BufReader, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use quorumd::client::{
    self, Applied, Compare, CompareOp, Field, Operand, Target, TxnOperation, TxnRequest, TxnResult,
    WriteOptions,
};
use serde_json::{Value, json};

use super::{Client, runtime};
use crate::history::{Event, Request, Response, SECOND, now};
use crate::machine::programs::{ETCD_ADDRESS, RENDERED_KEY};
use crate::support::http::{self, try_ask};

pub const PREFIX: &str = "register/";

/// Sends random requests with `send`, which returns `None` if the outcome is unknown. The keys
/// change every ten seconds, so that the history of each stays short enough to check.
fn run(mut client: Client, name: &str, send: impl Fn(&str, &Request) -> Option<Response>) {
    let mut seen: Option<(String, String)> = None;
    loop {
        let id = format!("{name}-{}-{}", std::process::id(), now());
        let key = match client.rng.below(10) {
            0 => RENDERED_KEY.to_owned(),
            choice => format!("{PREFIX}{}-{}", now() / (10 * SECOND), choice % 2),
        };
        let (key, request) = match (seen.take(), client.rng.below(3)) {
            (Some((key, expected)), 0) => (key, Request::Swap { expected, new: id.clone() }),
            (_, 1) => (key, Request::Write(id.clone())),
            _ => (key, Request::Read),
        };
        let (client_name, sent) = (name.to_owned(), request.clone());
        let call = Event::Call { id: id.clone(), client: client_name, key: key.clone(), request };
        client.recorder.record(call);
        if let Some(response) = send(&key, &sent) {
            if let Response::Found(Some(value)) = &response {
                seen = Some((key, value.clone()));
            }
            client.recorder.record(Event::Return { id, response });
        }
        client.pause(300);
    }
}

pub fn by_http(client: Client) {
    let socket = client.socket.clone();
    run(client, "http", |key, request| send_http(&socket, key, request));
}

pub fn send_http(socket: &Path, key: &str, request: &Request) -> Option<Response> {
    let (line, body) = match request {
        Request::Write(value) => (format!("PUT /v1/kv/{key}"), value.clone()),
        Request::Swap { expected, new } => {
            let txn = json!({
                "if": [{"key": key, "field": "value", "op": "==", "value": expected}],
                "then": [{"put": {"key": key, "value": new}}],
                "else": [{"get": {"key": key}}],
            });
            ("POST /v1/txn".to_owned(), txn.to_string())
        }
        _ => (format!("GET /v1/kv/{key}"), String::new()),
    };
    let response = try_ask(socket, &line, &[], body.as_bytes()).ok()?;
    Some(match (response.status, request) {
        (200, Request::Read) => Response::Found(Some(response.text())),
        (404, Request::Read) => Response::Found(None),
        (200, _) if response.json()["succeeded"] == false => {
            let found = &response.json()["results"][0]["get"]["keys"][0]["value"];
            Response::Found(found.as_str().map(str::to_owned))
        }
        (200 | 201, _) => {
            Response::Written { revision: response.json()["revision"].as_u64().unwrap() }
        }
        (429 | 503 | 507, _) => Response::NotApplied,
        (504, _) => return None,
        _ => panic!("{line}: {} {}", response.status, response.text()),
    })
}

/// Uses the JSON form of the API. Its errors do not say whether a write was applied.
pub fn by_etcd(client: Client) {
    let encode = |text: &str| BASE64_STANDARD.encode(text);
    let found = |range: &Value| {
        let value = range["kvs"][0]["value"].as_str().map(|it| BASE64_STANDARD.decode(it).unwrap());
        Response::Found(value.map(|value| String::from_utf8(value).unwrap()))
    };
    run(client, "etcd", |key, request| {
        let key = encode(key);
        let (path, body) = match request {
            Request::Write(value) => ("put", json!({"key": key, "value": encode(value)})),
            Request::Swap { expected, new } => {
                let txn = json!({
                    "compare": [{"key": key, "target": "VALUE", "value": encode(expected)}],
                    "success": [{"request_put": {"key": key, "value": encode(new)}}],
                    "failure": [{"request_range": {"key": key}}],
                });
                ("txn", txn)
            }
            _ => ("range", json!({"key": key})),
        };
        let body = post_to_etcd(path, &body)?;
        Some(match path {
            "range" => found(&body),
            "txn" if body["succeeded"] != true => found(&body["responses"][0]["response_range"]),
            _ => {
                let revision = body["header"]["revision"].as_str().unwrap().parse().unwrap();
                Response::Written { revision }
            }
        })
    });
}

fn post_to_etcd(path: &str, body: &Value) -> Option<Value> {
    let mut stream = TcpStream::connect(ETCD_ADDRESS).ok()?;
    let request = http::request(&format!("POST /v3/kv/{path}"), &[], body.to_string().as_bytes());
    stream.write_all(&request).ok()?;
    let response = http::read_answer(&mut BufReader::new(stream), false).ok()?;
    (response.status == 200).then(|| response.json())
}

/// Repeats a write whose outcome is unknown, so this also checks that it is applied only once.
pub fn by_rust(client: Client) {
    let (runtime, library) = (runtime(), client::Client::new(&client.socket));
    run(client, "rust", |key, request| match runtime.block_on(send_rust(&library, key, request)) {
        Ok(response) => Some(response),
        Err(error) => (error.applied() == Applied::No).then_some(Response::NotApplied),
    });
}

async fn send_rust(
    library: &client::Client,
    key: &str,
    request: &Request,
) -> Result<Response, client::Error> {
    let found = |record: Option<&client::Record>| {
        let value = record.and_then(|record| record.value.as_deref());
        Response::Found(value.map(|value| String::from_utf8(value.to_vec()).unwrap()))
    };
    let Some(value) = request.written_value() else {
        return Ok(found(library.get(key).await?.as_ref()));
    };
    let key = bytes::Bytes::from(key.to_owned());
    let put = TxnOperation::Put { key: key.clone(), value: value.to_owned().into(), lease: None };
    let get = TxnOperation::Get(Target::Key(key.clone()));
    let mut txn = TxnRequest { compares: Vec::new(), then: vec![put], or_else: vec![get] };
    if let Request::Swap { expected, .. } = request {
        let value = Operand::Bytes(expected.clone().into());
        txn.compares.push(Compare { key, field: Field::Value, op: CompareOp::Equal, value });
    }
    let response = library.txn(&txn, &WriteOptions::retrying(Duration::from_secs(15))).await?;
    Ok(match response.results.first() {
        Some(TxnResult::Get { keys, .. }) => found(keys.first()),
        _ => Response::Written { revision: response.revision },
    })
}
