//! Checks that a lock, a due time of a job and the virtual IP never have two owners.
//!
//! One rule covers overlaps and the order of fencing tokens: once a token has been used, no smaller
//! one is valid or at work. Only work on a frozen host can break the rule, because nothing could
//! stop it. The test has no store that checks fencing tokens. It only counts the writes that such a
//! store would refuse.
//!
//! A cluster that has lost a grant can grant the lock again, but only with a greater token.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::Violation;
use super::losses::Losses;
use crate::history::{Event, Record, SECOND, Time};
use crate::timeline::seconds;

/// The time that a supervisor gets to kill its work, after both were frozen.
const TIME_TO_THAW: Time = 2 * SECOND;

/// A host whose samples are further apart has given up the virtual IP between them.
const SAMPLE_GAP_MAX: Time = SECOND;

/// The use of one token.
struct Hold<'a> {
    first: &'a Record,
    /// When the lock was granted, or last extended if it is a timed lock.
    granted: Time,
    /// The end of the last validity, or the last moment of work that could have been stopped.
    until: Time,
}

pub fn check(history: &[Record], losses: &Losses) -> Vec<Violation> {
    let mut violations = Vec::new();
    let holds = holds(history, &mut violations);
    violations.extend(check_locks(&holds, losses));
    violations.extend(check_jobs(history, losses));
    violations.extend(check_address(history, losses));
    violations
}

/// Counts the writes that a store which checks fencing tokens would refuse.
pub fn refused_writes(history: &[Record]) -> usize {
    let mut registered = BTreeMap::new();
    let is_refused = |record: &&Record| {
        let Event::Working { lock, token } = &record.event else { return false };
        let greatest = registered.entry(lock.clone()).or_insert(*token);
        *greatest = *token.max(greatest);
        token < greatest
    };
    history.iter().filter(is_refused).count()
}

fn holds<'a>(
    history: &'a [Record],
    violations: &mut Vec<Violation>,
) -> BTreeMap<(&'a str, u64), Hold<'a>> {
    let ends = history.iter().filter_map(|record| match record.event {
        Event::Ending { process } => Some((process, record.at)),
        _ => None,
    });
    let ends: BTreeSet<(u32, Time)> = ends.collect();
    // Ids of processes are used again, and a process can record a little after its `Ending`.
    let end_of = |pid, at| {
        ends.range((pid, at - 10 * SECOND)..=(pid, Time::MAX)).next().map_or(Time::MAX, |end| end.1)
    };
    let mut frozen_until = BTreeMap::new();
    let mut holds: BTreeMap<(&str, u64), Hold<'_>> = BTreeMap::new();
    for record @ Record { at, host, pid, event } in history {
        let (lock, token, until) = match event {
            Event::Freezing | Event::Thawed => {
                let until = if *event == Event::Thawed { at + TIME_TO_THAW } else { Time::MAX };
                frozen_until.insert(host, until);
                continue;
            }
            Event::Releasing { lock, token } => {
                holds.entry((lock, *token)).and_modify(|hold| hold.until = hold.until.min(*at));
                continue;
            }
            Event::Granted { name, token, .. } => {
                holds.entry((name, *token)).and_modify(|hold| hold.granted = *at);
                continue;
            }
            Event::Valid { lock, token, until, is_bound } => {
                match if *is_bound { end_of(*pid, *at).min(*until) } else { *until } {
                    until if until > *at => (lock, token, until),
                    _ => continue,
                }
            }
            Event::Working { lock, token } if frozen_until.get(host) > Some(at) => (lock, token, 0),
            Event::Working { lock, token } => (lock, token, *at),
            _ => continue,
        };
        let hold =
            holds.entry((lock, *token)).or_insert(Hold { first: record, granted: *at, until });
        hold.until = hold.until.max(until);
        if hold.first.pid != *pid {
            let detail = format!("{} and {host} hold {lock} with token {token}", hold.first.host);
            violations.push(Violation { at: *at, check: "token_unique", detail });
            hold.first = record;
        }
    }
    holds
}

fn check_locks(holds: &BTreeMap<(&str, u64), Hold<'_>>, losses: &Losses) -> Vec<Violation> {
    // For each lock, the greater token that was used first.
    let mut successors: BTreeMap<&str, (u64, &Record)> = BTreeMap::new();
    let mut violations = Vec::new();
    for (&(lock, token), hold) in holds.iter().rev() {
        let (next_token, next) = *successors.entry(lock).or_insert((token, hold.first));
        let is_overtaken = next_token != token && next.at < hold.until;
        if is_overtaken && losses.between(next.at, hold.first.at).next().is_some() {
            let (host, at) = (&hold.first.host, hold.first.at);
            let detail = format!("{host} holds {lock} with token {token}, after {next_token}");
            violations.push(Violation { at, check: "token_after_loss", detail });
        } else if is_overtaken && !losses.may_forget(hold.granted, next.at) {
            let is_work = matches!(hold.first.event, Event::Working { .. });
            let check = if is_work { "work_exclusive" } else { "validity_exclusive" };
            let (host, overlap) = (&hold.first.host, seconds(hold.until - next.at));
            let detail = format!(
                "{host} holds {lock} with token {token} for {overlap} s after {} began with token \
                 {next_token}",
                next.host
            );
            violations.push(Violation { at: next.at, check, detail });
        }
        if hold.first.at < next.at {
            successors.insert(lock, (token, hold.first));
        }
    }
    violations
}

fn check_jobs(history: &[Record], losses: &Losses) -> impl Iterator<Item = Violation> {
    let mut runs = BTreeMap::new();
    history.iter().filter_map(move |Record { at, host, event, .. }| {
        let Event::JobStarted { due } = event else { return None };
        let (other, ran_at) = runs.insert(due, (host, *at))?;
        let detail = format!("{other} and {host} ran the job for {due}");
        let violation = Violation { at: *at, check: "job_at_most_once", detail };
        (!losses.may_forget(ran_at, *at)).then_some(violation)
    })
}

fn check_address(history: &[Record], losses: &Losses) -> impl Iterator<Item = Violation> {
    let mut last: Option<&Record> = None;
    // For each host, the span in which it has had the address without a break.
    let mut spans: BTreeMap<&String, Range<Time>> = BTreeMap::new();
    history.iter().filter_map(move |record| {
        let Event::HasAddress { since } = record.event else { return None };
        let span = spans.entry(&record.host).or_insert(since..record.at);
        let start = if since > span.end + SAMPLE_GAP_MAX { since } else { span.start };
        *span = start..record.at;

        let other = last.replace(record).filter(|it| it.host != record.host && it.at > since)?;
        let other_start = spans[&other.host].start;
        if losses.may_forget(start.min(other_start), start.max(other_start)) {
            return None;
        }
        let detail = format!("{} and {} have the virtual IP", other.host, record.host);
        (since <= record.at).then_some(Violation { at: since, check: "address_exclusive", detail })
    })
}
