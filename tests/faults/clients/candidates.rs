//! Leads elections with `POST /v1/lead`, and records every step that is granted.

use std::thread::sleep;
use std::time::Duration;

use serde_json::Value;

use super::Client;
use crate::history::{Event, MILLISECOND, now};
use crate::machine::programs::STEP_ELECTIONS;

/// Campaigns as a process, which stays the same candidate.
pub fn as_process(mut client: Client) {
    loop {
        // A `DELETE` whose response is lost could end a later step, so this one only falls silent.
        client.lead_for_a_while(STEP_ELECTIONS[0], "");
        client.pause(16_000);
    }
}

/// Campaigns with a new `id` for each turn.
pub fn with_id(mut client: Client) {
    let election = STEP_ELECTIONS[1];
    loop {
        let id = format!("id={}", client.rng.next_u64());
        let token = client.lead_for_a_while(election, &format!("&{id}"));

        if client.rng.chance(3, 4) {
            client.recorder.record(Event::Releasing { lock: election.to_owned(), token });
            client.send(&format!("DELETE /v1/lead/{election}?{id}"), &Value::Null);
        }
    }
}

impl Client {
    /// Repeats its request until some steps were granted. Returns the token of the last one.
    fn lead_for_a_while(&mut self, election: &str, id: &str) -> u64 {
        let mut steps_left = self.rng.between(1, 10);
        loop {
            // A daemon of an older release responds with 404, which grants nothing either.
            let Some(token) = self.take_step(election, id) else {
                self.pause(400);
                continue;
            };

            steps_left -= 1;
            if steps_left == 0 {
                return token;
            }
        }
    }

    /// Requests a step, and spends a part of it if it is granted.
    fn take_step(&mut self, election: &str, id: &str) -> Option<u64> {
        let longest = if self.rng.chance(1, 6) { 6_000 } else { 1_000 };
        let millis = self.rng.between(100, longest);
        let wait = if self.rng.chance(1, 2) { "&wait=3s" } else { "" };
        let line = format!("POST /v1/lead/{election}?for={millis}ms{id}{wait}");

        let until = now() + millis.cast_signed() * MILLISECOND;
        let token = self.send_for_document(&line, &Value::Null)?["token"].as_u64().unwrap();
        let (election, candidate) = (election.to_owned(), format!("{}{id}", std::process::id()));
        self.recorder.record(Event::Step { election, candidate, token, until });

        sleep(Duration::from_millis(self.rng.below(millis)));
        Some(token)
    }
}
