//! Acquires timed locks with `POST /v1/locks/{name}?for=DURATION`, in the queues of the other
//! holders. A caller relies on each grant until its deadline, unless it releases the lock.

use std::thread::sleep;
use std::time::Duration;

use serde_json::Value;

use super::Client;
use super::habits::Habits;
use crate::history::{Event, MILLISECOND, now};
use crate::machine::programs::LOCKS;
use crate::nemesis::choose;
use crate::support::http::try_ask;

/// Waits for longer than the other holders, and for a lock that outlasts the slowest write.
const PATIENT_QUERY: &str = "for=5s&wait=25s";
/// These callers must keep calling, because the check of progress expects that one is served.
const PERIOD_MAX: Duration = Duration::from_secs(1);

pub fn hold_locks(mut client: Client) {
    let mut was_refused = false;
    loop {
        client.pause(1_000);
        let lock = choose(&mut client.rng, &LOCKS);
        let habits = Habits::random(&mut client.rng);

        // The locks are rarely free, and on a busy machine a short one ends before it is granted.
        let token = if was_refused {
            client.request_time(lock, &format!("POST /v1/locks/{lock}?{PATIENT_QUERY}"), &[])
        } else {
            client.acquire_timed(lock, habits.wait)
        };
        was_refused = token.is_none();
        if let Some(token) = token {
            client.hold_timed(lock, token, habits);
        }
    }
}

impl Client {
    fn acquire_timed(&mut self, lock: &str, wait: &str) -> Option<u64> {
        let line = format!("POST /v1/locks/{lock}?for={}ms{wait}", self.choose_length());
        let key = format!("timed-{}", self.rng.next_u64());
        let with_key = [("Idempotency-Key", key.as_str())];
        let headers = if self.rng.chance(1, 2) { &with_key[..] } else { &[] };

        if self.rng.chance(1, 5) {
            self.abandon(&line, headers);
        }
        let token = self.request_time(lock, &line, headers);
        if headers.is_empty() || self.rng.chance(1, 2) {
            return token;
        }

        // A retry that replayed the first response would promise more time than the lock has.
        self.pause(1_000);
        self.request_time(lock, &line, headers).or(token)
    }

    fn hold_timed(&mut self, lock: &str, token: u64, habits: Habits) {
        let target = format!("/v1/locks/{lock}?token={token}");
        for _ in 0..self.rng.below(3) {
            sleep(habits.period.min(PERIOD_MAX));
            self.freeze_sometimes();
            let line = format!("POST {target}&for={}ms", self.choose_length());
            self.request_time(lock, &line, &[]);
        }

        self.maybe_share_lease(&format!("/v1/locks/{lock}"), token);
        self.pause(400);
        if !habits.leaves_silently {
            self.freeze_sometimes();
            self.recorder.record(Event::Releasing { lock: lock.to_owned(), token });
            self.send(&format!("DELETE {target}"), &Value::Null);
        }
    }

    /// Records a grant, and returns its token.
    fn request_time(&self, lock: &str, line: &str, headers: &[(&str, &str)]) -> Option<u64> {
        let sent = now();
        let response = try_ask(&self.socket, line, headers, b"").ok()?;
        let granted = (response.status == 200).then(|| response.json())?;

        let token = self.record_grant(lock, sent, &granted);
        let until = sent + granted["until_ms"].as_i64().unwrap() * MILLISECOND;
        self.recorder.record(Event::Valid { lock: lock.to_owned(), token, until, is_bound: false });
        Some(token)
    }
}
