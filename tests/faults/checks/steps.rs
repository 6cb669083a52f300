//! Checks that the steps of different candidates never overlap, and that their tokens increase.
//!
//! Only the leader's `DELETE` or the loss of its grant ends a step early. No release is excused,
//! because none that has known bugs grants steps.

use std::collections::BTreeMap;

use super::Violation;
use super::losses::Losses;
use crate::history::{Event, Record, Time};
use crate::timeline::seconds;

/// The candidate that was last granted a step.
#[derive(Clone, Copy)]
struct Leader<'a> {
    host: &'a str,
    candidate: &'a str,
    token: u64,
    /// When its last step was granted.
    granted: Time,
    /// When all its steps have ended.
    until: Time,
}

pub fn check(history: &[Record], losses: &Losses) -> Vec<Violation> {
    let mut leaders: BTreeMap<&String, Leader<'_>> = BTreeMap::new();
    let mut violations = Vec::new();
    for Record { at, host, event, .. } in history {
        match event {
            Event::Releasing { lock, token } => {
                if let Some(leader) = leaders.get_mut(lock).filter(|it| it.token == *token) {
                    leader.until = *at;
                }
            }
            // A response that arrives after the end of its step allows no work.
            Event::Step { election, candidate, token, until } if until > at => {
                let next = Leader { host, candidate, token: *token, granted: *at, until: *until };
                let leader = leaders.entry(election).or_insert(next);
                if (leader.candidate, leader.token) == (next.candidate, next.token) {
                    leader.granted = *at;
                    leader.until = leader.until.max(next.until);
                } else {
                    if losses.may_forget(leader.granted, *at) {
                        leader.until = *at;
                    }
                    violations.extend(check_change(*at, election, *leader, next));
                    *leader = next;
                }
            }
            _ => {}
        }
    }
    violations
}

fn check_change(at: Time, election: &str, old: Leader<'_>, new: Leader<'_>) -> Option<Violation> {
    let change = format!(
        "{} leads {election} with token {} after {} with token {}",
        new.host, new.token, old.host, old.token
    );
    if at < old.until {
        let detail = format!("{change}, whose step lasts {} s more", seconds(old.until - at));
        return Some(Violation { at, check: "steps_exclusive", detail });
    }
    (new.token <= old.token).then_some(Violation { at, check: "token_increases", detail: change })
}
