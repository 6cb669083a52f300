//! Leads elections with `POST /v1/lead`, and records every step that is granted.

use std::thread::sleep;
use std::time::Duration;

use serde_json::Value;

use super::habits::Habits;
use super::{Client, variable};
use crate::cluster::HOSTS;
use crate::history::{Event, MILLISECOND, SECOND, Time, now};
use crate::machine::programs::{SLOW_ELECTION, STEP_ELECTIONS};

/// The time between the requests of two hosts in the slow election. A waiter's lease lasts for more
/// than two such gaps, and for less than a round of all hosts.
const SLOW_GAP: Time = 1_500 * MILLISECOND;

/// Campaigns with one `id` for as long as its process runs.
pub fn as_process(mut client: Client) {
    let id = format!("&id={}", client.rng.next_u64());
    loop {
        // A `DELETE` whose response is lost could end a later step, so this one only falls silent.
        client.lead_for_a_while(STEP_ELECTIONS[0], &id);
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
            client.leave(election, &id, Some(token));
        }
    }
}

/// Campaigns with new habits for each turn. It may be silent for minutes, so it shares the election
/// of [`with_id`], whose candidates keep calling.
pub fn erratically(mut client: Client) {
    let election = STEP_ELECTIONS[1];
    loop {
        let id = format!("id={}", client.rng.next_u64());
        let habits = Habits::random(&mut client.rng);
        let end = now() + 8 * SECOND;
        let mut token = None;
        for _ in 0..client.rng.between(2, 12) {
            let millis = client.choose_length();
            token = client.request_step(election, &format!("&{id}"), millis, habits.wait).or(token);
            if now() >= end {
                break;
            }
            sleep(habits.period);
            client.freeze_sometimes();
        }

        if !habits.leaves_silently {
            client.leave(election, &id, token);
        }
        client.pause(6_000);
    }
}

/// Calls so rarely that its queue entry has always expired. The hosts call in turns, so each finds
/// silent waiters ahead. At random times, one would soon find the queue empty, and lead by luck.
pub fn slowly(mut client: Client) {
    let host: Time = variable("FAULTS_HOST").trim_start_matches('h').parse().unwrap();
    let id = format!("&id={}", client.rng.next_u64());
    loop {
        let until_turn = (host * SLOW_GAP - now()).rem_euclid(HOSTS as Time * SLOW_GAP);
        sleep(Duration::from_micros(until_turn.cast_unsigned()));
        let millis = client.rng.between(300, 900);
        client.request_step(SLOW_ELECTION, &id, millis, "");

        // A sleep that has ended early by the history's clock must not give a second turn.
        client.pause(2_000);
    }
}

impl Client {
    /// `token` is that of the candidate's last step.
    fn leave(&self, election: &str, id: &str, token: Option<u64>) {
        if let Some(token) = token {
            self.recorder.record(Event::Releasing { lock: election.to_owned(), token });
        }
        self.send(&format!("DELETE /v1/lead/{election}?{id}"), &Value::Null);
    }

    /// Repeats its request until some steps were granted. Returns the token of the last one.
    fn lead_for_a_while(&mut self, election: &str, id: &str) -> u64 {
        let mut steps_left = self.rng.between(1, 10);
        loop {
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
        let millis = self.choose_length();
        let wait = if self.rng.chance(1, 2) { "&wait=3s" } else { "" };
        let token = self.request_step(election, id, millis, wait)?;

        self.maybe_share_lease(&format!("/v1/elections/{election}"), token);
        sleep(Duration::from_millis(self.rng.below(millis)));
        Some(token)
    }

    fn request_step(&self, election: &str, id: &str, millis: u64, wait: &str) -> Option<u64> {
        let line = format!("POST /v1/lead/{election}?for={millis}ms{id}{wait}");
        let sent = now();
        let granted = self.send_for_document(&line, &Value::Null)?;

        let token = self.record_grant(election, sent, &granted);
        let until = sent + millis.cast_signed() * MILLISECOND;
        let (election, candidate) = (election.to_owned(), format!("{}{id}", std::process::id()));
        self.recorder.record(Event::Step { election, candidate, token, until });
        Some(token)
    }
}
