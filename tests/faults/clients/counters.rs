//! Increments counters under a timed lock and under steps, without ever looking at the deadline.
//!
//! Only the fence protects a counter from a holder that pauses between its read and its write. The
//! history nevertheless calls each increment a compare-and-swap. So a lost increment, or a refused
//! one that was applied, is not linearizable, and the watchers see one that is applied twice.

use serde_json::{Value, json};

use super::Client;
use super::registers::PREFIX;
use crate::history::{Event, Request, Response, SECOND, now};
use crate::support::http::{Answer, try_ask};

/// The name of these clients in the history, and of their lock and their election.
pub const COUNTER: &str = "counter";
/// The longest pause in milliseconds. Half of it outlasts most grants.
const PAUSE_MAX: u64 = 8_000;
const ATTEMPTS_MAX: usize = 3;

pub fn under_lock(mut client: Client) {
    loop {
        let line = format!("POST /v1/locks/{COUNTER}?for={}ms&wait=20s", client.choose_length());
        if let Some(token) = client.take_turn("lock", &line) {
            client.send(&format!("DELETE /v1/locks/{COUNTER}?token={token}"), &Value::Null);
        }
        client.pause(2_000);
    }
}

pub fn under_steps(mut client: Client) {
    loop {
        let target = format!("/v1/lead/{COUNTER}?id={}", client.rng.next_u64());
        while client.take_turn("election", &format!("POST {target}&for=500ms&wait=3s")).is_none() {
            client.pause(400);
        }
        client.send(&format!("DELETE {target}"), &Value::Null);
        client.pause(2_000);
    }
}

/// Returns the increment of this record as the history sees it, and as a transaction.
fn increment_of(key: &str, record: &Value) -> (Request, Value) {
    let old = record["value"].as_str();
    let count: u64 = old.map_or(0, |old| old.split_once(' ').unwrap().0.parse().unwrap());
    let new = format!("{} by {} at {}", count + 1, std::process::id(), now());

    // A restore and a loss of volumes change the counter and leave the lock alone. These
    // comparisons notice both, but are still true after another holder's increment.
    let created = record["create_revision"].as_u64().unwrap_or(0);
    let mut compares =
        vec![json!({"key": key, "field": "create_revision", "op": "==", "value": created})];
    if let Some(version) = record["version"].as_u64() {
        compares.push(json!({"key": key, "field": "version", "op": ">", "value": version - 1}));
    }
    let txn = json!({"if": compares, "then": [{"put": {"key": key, "value": new}}]});

    match old {
        Some(old) => (Request::Swap { expected: old.to_owned(), new }, txn),
        None => (Request::Write(new), txn),
    }
}

impl Client {
    /// Requests a grant, increments once under it, and returns its token.
    fn take_turn(&mut self, kind: &str, line: &str) -> Option<u64> {
        let token = self.send_for_document(line, &Value::Null)?["token"].as_u64().unwrap();
        // New keys keep the history of each short enough to check.
        let key = format!("{PREFIX}{COUNTER}-{kind}-{}", now() / (60 * SECOND));
        let Some(read) = self.read_counter(&key) else { return Some(token) };
        if self.rng.chance(1, 4) {
            self.pause(PAUSE_MAX);
        }

        let (request, txn) = increment_of(&key, &read.json());
        let id = self.record_call(&key, request);
        let line = format!("POST /v1/txn?{kind}={COUNTER}&token={token}");
        if let Some(response) = self.write_counter(&line, &id, &txn, read.number("quorumd-epoch")) {
            self.recorder.record(Event::Return { id, response });
        }
        Some(token)
    }

    fn record_call(&self, key: &str, request: Request) -> String {
        let id = format!("{key}-{}-{}", std::process::id(), now());
        let (client, key) = (COUNTER.to_owned(), key.to_owned());
        self.recorder.record(Event::Call { id: id.clone(), client, key, request });
        id
    }

    fn read_counter(&self, key: &str) -> Option<Answer> {
        let id = self.record_call(key, Request::Read);
        let line = format!("GET /v1/kv/{key}");
        let read = try_ask(&self.socket, &line, &[("Accept", "application/json")], b"").ok();
        let read = read.filter(|read| matches!(read.status, 200 | 404))?;
        let response = Response::Found(read.json()["value"].as_str().map(str::to_owned));
        self.recorder.record(Event::Return { id, response });
        Some(read)
    }

    /// Returns `None` if the outcome stays unknown.
    fn write_counter(&mut self, line: &str, id: &str, txn: &Value, epoch: u64) -> Option<Response> {
        let body = txn.to_string();
        for attempt in 0..ATTEMPTS_MAX {
            if attempt > 0 {
                self.pause(PAUSE_MAX);
            }
            let response = try_ask(&self.socket, line, &[("Idempotency-Key", id)], body.as_bytes());
            // Some responses count as lost, so that the retry arrives after the grant has ended.
            let Some(response) = response.ok().filter(|_| self.rng.chance(7, 8)) else { continue };

            match response.status {
                // The earlier attempt may be part of a history that the cluster has lost.
                200 | 412 if attempt > 0 && response.number("quorumd-epoch") != epoch => break,
                200 if response.json()["succeeded"] == true => {
                    return Some(Response::Written {
                        revision: response.number("quorumd-revision"),
                    });
                }
                200 => return Some(Response::NotApplied),
                412 => {
                    self.recorder.record(Event::Fenced);
                    return Some(Response::NotApplied);
                }
                429 | 503 | 507 if attempt == 0 => return Some(Response::NotApplied),
                429 | 503 | 504 | 507 => {}
                status => panic!("{line}: {status} {}", response.text()),
            }
        }
        None
    }
}
