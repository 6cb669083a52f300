//! Holds locks through the HTTP API, with each kind of lease, and through the Rust client. A holder
//! records every validity that it is told, and relies on the last one for as long as it may.

use std::io::{BufRead, BufReader};
use std::sync::mpsc::RecvTimeoutError;
use std::time::Duration;

use quorumd::client::{self, AcquireOptions};
use serde_json::{Value, json};

use super::{Client, messages, runtime};
use crate::history::{Event, MILLISECOND, SECOND, Time, now};
use crate::machine::programs::{LOCKS, LONG_LOCKS};
use crate::support::http::{Answer, STREAM, Stream, request, send, try_ask};

/// The time that a holder waits in a queue. It is shorter than the timeout of a request.
const WAIT: &str = "15s";

struct Hold {
    lock: &'static str,
    token: u64,
    is_bound: bool,
}

impl Client {
    fn choose_lock(&mut self, locks: &[&'static str]) -> (&'static str, u64) {
        self.pause(1_000);
        (locks[self.rng.below(locks.len() as u64) as usize], self.rng.between(2, 8))
    }

    pub(super) fn send(&self, line: &str, body: &Value) -> Option<Answer> {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        try_ask(&self.socket, line, &[], body.as_bytes()).ok()
    }

    pub(super) fn send_for_document(&self, line: &str, body: &Value) -> Option<Value> {
        self.send(line, body).filter(|response| response.status < 300).map(|it| it.json())
    }

    /// Holds until the planned end. If the validity is no longer extended by then, holds until the
    /// validity ends. `validity` returns when the current validity ends.
    fn hold(&mut self, hold: Hold, validity: impl Fn(&Self) -> Option<Time>) {
        let (lock, token, is_bound) = (hold.lock, hold.token, hold.is_bound);
        let mut end = self.end_of_hold();
        if LONG_LOCKS.contains(&lock) {
            end += self.rng.between(15, 60).cast_signed() * SECOND;
        }
        let mut valid_until = 0;
        loop {
            let until = validity(self).unwrap_or_default();
            if until > valid_until + 20 * MILLISECOND {
                valid_until = until;
                self.recorder.record(Event::Valid {
                    lock: lock.to_owned(),
                    token,
                    until,
                    is_bound,
                });
                if now() >= end {
                    break;
                }
            } else if now() >= valid_until.max(end) {
                break;
            }
            self.pause(200);
        }
        self.recorder.record(Event::Releasing { lock: lock.to_owned(), token });
    }

    /// `held` is the message that grants the lock.
    pub(super) fn hold_by_http(&mut self, lock: &'static str, held: &Value, bind: &str) {
        let (lease, is_bound) = (held["lease"].as_str().unwrap(), bind != "none");
        let line = match is_bound {
            true => format!("GET /v1/leases/{lease}?consistency=local"),
            false => format!("POST /v1/leases/{lease}/keepalive"),
        };
        self.hold(Hold { lock, token: held["token"].as_u64().unwrap(), is_bound }, |client| {
            let sent = now();
            let lease = client.send_for_document(&line, &Value::Null)?;
            Some(sent + lease["valid_for_ms"].as_i64()? * MILLISECOND)
        });
    }

    fn hold_with_keepalives(&mut self, lock: &'static str, ttl: &str) -> Option<()> {
        let granted = self.send_for_document("POST /v1/leases", &json!({"ttl": ttl}))?;
        let lease = granted["lease"].as_str().unwrap();
        let renewal = format!("POST /v1/leases/{lease}/keepalive");
        let request = json!({"lease": lease, "wait": WAIT}).to_string();
        let line = format!("POST /v1/locks/{lock}");
        let stream = Stream::try_open(&self.socket, &line, STREAM, request.as_bytes()).ok()?;
        loop {
            match stream.line_within(Duration::from_millis(500)).map(|line| line.json()) {
                Err(RecvTimeoutError::Disconnected) => break,
                Ok(held) if held["state"] == "held" => {
                    self.hold_by_http(lock, &held, "none");
                    break;
                }
                _ => drop(self.send(&renewal, &Value::Null)),
            }
        }
        self.send(&format!("DELETE /v1/leases/{lease}"), &Value::Null).map(drop)
    }

    fn hold_with_connection(&mut self, lock: &'static str, ttl: &str) -> Option<()> {
        let request = json!({"ttl": ttl, "wait": WAIT}).to_string();
        let line = format!("POST /v1/locks/{lock}");
        let stream = Stream::try_open(&self.socket, &line, STREAM, request.as_bytes()).ok()?;
        let held = messages(&stream).find(|message| message["state"] == "held")?;
        self.hold_by_http(lock, &held, "connection");
        Some(())
    }

    /// Leaves out `for` and `Accept`, and takes status 200 for the grant. It reads only the token
    /// and the lease from the first message.
    fn hold_by_status(&mut self, lock: &'static str, ttl: &str) -> Option<()> {
        let request = json!({"ttl": ttl, "wait": WAIT}).to_string();
        let line = format!("POST /v1/locks/{lock}");
        let stream = Stream::try_open(&self.socket, &line, &[], request.as_bytes()).ok()?;
        if stream.status == 200 {
            let first = messages(&stream).next().filter(|first| first["token"].is_u64())?;
            self.hold_by_http(lock, &first, "connection");
        }
        Some(())
    }

    /// Reads the stream only until the lock is granted.
    fn hold_without_reading(&mut self, lock: &'static str, ttl: &str) -> Option<()> {
        let body = json!({"ttl": ttl, "wait": WAIT}).to_string();
        let line = format!("POST /v1/locks/{lock}");
        let connection = send(&self.socket, &request(&line, &[], body.as_bytes())).ok()?;
        let lines = BufReader::new(&connection).lines().map_while(Result::ok);
        let mut documents = lines.filter_map(|line| serde_json::from_str::<Value>(&line).ok());
        let held = documents.find(|message| message["state"] == "held")?;
        self.hold_by_http(lock, &held, "connection");
        Some(())
    }

    /// A lease that this process cannot end, or does not know, would last as long as the process.
    fn hold_with_process(&mut self, lock: &'static str, ttl: &str) {
        let request = json!({"bind": "process", "ttl": ttl, "wait": WAIT});
        if self.send("GET /healthz", &Value::Null).is_none() {
            return;
        }
        match self.send(&format!("POST /v1/locks/{lock}"), &request) {
            Some(response) if response.status == 200 => {
                self.hold_by_http(lock, &response.json(), "process");
                let lease = response.json()["lease"].as_str().unwrap().to_owned();
                let ended = self.send(&format!("DELETE /v1/leases/{lease}"), &Value::Null);
                if !ended.is_some_and(|response| matches!(response.status, 200 | 404)) {
                    self.exit_later();
                }
            }
            Some(response) if response.json()["applied"] == "no" => {}
            _ => self.exit_later(),
        }
    }

    /// Lets the holds of the other threads run out first, because a fault has just hit them too.
    fn exit_later(&mut self) -> ! {
        self.pause(8_000);
        self.exit(0)
    }
}

pub fn by_http(mut client: Client) {
    loop {
        let (lock, seconds) = client.choose_lock(&LOCKS);
        let ttl = format!("{seconds}s");
        match client.rng.below(7) {
            0 | 1 => client.hold_with_keepalives(lock, &ttl).unwrap_or_default(),
            2 => client.hold_with_connection(lock, &ttl).unwrap_or_default(),
            3 => client.hold_without_reading(lock, &ttl).unwrap_or_default(),
            4 => client.hold_by_status(lock, &ttl).unwrap_or_default(),
            _ => client.hold_with_process(lock, &ttl),
        }
    }
}

pub fn by_rust(client: Client) {
    hold_with_library(client, &LOCKS);
}

pub fn for_long(client: Client) {
    hold_with_library(client, &LONG_LOCKS);
}

fn hold_with_library(mut client: Client, locks: &[&'static str]) {
    // The library renews in the background, so its runtime needs a thread.
    let runtime = runtime();
    let handle = runtime.handle().clone();
    std::thread::spawn(move || runtime.block_on(std::future::pending::<()>()));
    let library = client::Client::new(&client.socket);
    loop {
        let (lock, seconds) = client.choose_lock(locks);
        let options = AcquireOptions {
            ttl: Some(Duration::from_secs(seconds)),
            wait: Some(Duration::from_secs(15)),
            outlives_process: client.rng.chance(1, 2),
            ..AcquireOptions::default()
        };
        let Ok(hold) = handle.block_on(library.lock(lock, &options)) else { continue };
        client.hold(
            Hold { lock, token: hold.token(), is_bound: !options.outlives_process },
            |_| {
                let before = now();
                let remaining = hold.valid_until().remaining();
                (!remaining.is_zero()).then(|| before + remaining.as_micros() as Time)
            },
        );
        // If the daemon is away, the library has to end the lease later.
        let _ = handle.block_on(hold.release());
    }
}
