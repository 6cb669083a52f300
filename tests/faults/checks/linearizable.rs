//! Has [porcupine-rs](https://docs.rs/porcupine-rs) judge the history of each key.
//!
//! A run ends by reading every key, so a lost write shows here too. So does a write that was
//! applied although it was refused, because a read then sees a value that nobody has written.
//!
//! A loss of volumes counts as the restore of a backup, after which all hosts must agree again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use porcupine_rs::{CheckResult, Model, check_operations_timeout};

use super::losses::Losses;
use super::{Operation, Violation};
use crate::history::{Request, Response, SECOND, Time};

const TIME_LIMIT: Duration = Duration::from_secs(120);
/// No client repeats a request for longer.
const RETRY_TIME: Time = 30 * SECOND;

/// The value of one key in the store, and in each backup.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
struct Register {
    value: Option<String>,
    backups: BTreeMap<u32, Option<String>>,
}

impl Model for Register {
    type State = Self;
    type Op = (Request, Option<Response>);
    type Metadata = ();

    fn init() -> Self {
        Self::default()
    }

    fn step(before: &Self, (request, response): &Self::Op) -> (bool, Self) {
        let mut after = before.clone();
        let is_written = match request {
            Request::Read => false,
            Request::Write(_) => true,
            Request::Swap { expected, .. } => before.value.as_ref() == Some(expected),
            Request::Save(number) => {
                after.backups.insert(*number, before.value.clone());
                return (true, after);
            }
            Request::Restore(number) => {
                after.value = after.backups.remove(number).flatten();
                return (true, after);
            }
        };
        if is_written {
            after.value = request.written_value().map(str::to_owned);
        }
        let is_legal = match response {
            Some(Response::Found(found)) => !is_written && *found == before.value,
            Some(_) => is_written,
            None => true,
        };
        (is_legal, after)
    }
}

pub fn check(operations: &[Operation<'_>], losses: &Losses) -> Vec<Violation> {
    let found = operations.iter().filter_map(|operation| match operation.response {
        Some((_, Response::Found(value))) => value.as_deref(),
        _ => None,
    });
    let found: BTreeSet<&str> = found.collect();
    // An unknown write can always take effect after all other operations. If nobody has seen its
    // value, it needs no earlier position, and would only make the search longer.
    let matters = |operation: &&Operation<'_>| {
        operation.response.is_some()
            || matches!(operation.request, Request::Restore(_))
            || operation.request.written_value().is_some_and(|value| found.contains(value))
    };
    let mut keys: BTreeMap<&str, Vec<&Operation<'_>>> = BTreeMap::new();
    for operation in operations.iter().filter(matters) {
        keys.entry(operation.key).or_default().push(operation);
    }
    let of_all_keys = keys.remove("").unwrap_or_default();
    keys.iter()
        .filter_map(|(key, own)| check_key(key, &[&own[..], &of_all_keys].concat(), losses))
        .collect()
}

fn check_key(key: &str, operations: &[&Operation<'_>], losses: &Losses) -> Option<Violation> {
    let verdict = judge(operations, losses, Time::MAX);
    if verdict == CheckResult::Ok {
        return None;
    }
    let mut returned: Vec<_> =
        operations.iter().filter_map(|it| Some((it.response?.0, *it))).collect();
    returned.sort_by_key(|(at, _)| *at);
    let (at, check, detail) = if verdict == CheckResult::Illegal {
        let legal =
            returned.partition_point(|(at, _)| judge(operations, losses, *at) == CheckResult::Ok);
        let (at, Operation { call, client, request, response, .. }) = returned[legal];
        let (host, response) = (&call.host, response.unwrap().1);
        (
            at,
            "linearizable",
            format!("no order explains {response:?} to {request:?} by {client} on {host}"),
        )
    } else {
        (returned[0].0, "judged_in_time", format!("no verdict within {TIME_LIMIT:?}"))
    };
    Some(Violation { at, check, detail: format!("{key}: {detail}") })
}

/// Judges the operations as they were known at the time `end`.
fn judge(operations: &[&Operation<'_>], losses: &Losses, end: Time) -> CheckResult {
    let mut all = Vec::new();
    let mut add = |call_time, request: &Request, response: Option<(Time, &Response)>| {
        all.push(porcupine_rs::Operation::<Register> {
            client_id: None,
            call_time,
            return_time: response.map_or(Time::MAX, |(at, _)| at),
            op: (request.clone(), response.map(|(_, response)| response.clone())),
            metadata: None,
        });
    };

    for Operation { call, request, response, .. } in operations.iter().copied() {
        if call.at > end {
            continue;
        }
        add(call.at, request, response.filter(|(at, _)| *at <= end));

        // A write that its client repeats can take effect on both sides of a loss.
        let returned = response.map_or(call.at + RETRY_TIME, |(at, _)| at);
        if request.written_value().is_some() && losses.may_forget(call.at, returned) {
            add(call.at, request, None);
        }
    }
    for (loss, number) in losses.0.iter().zip(0..) {
        if let Some(kept) = &loss.kept {
            add(kept.start, &Request::Save(number), Some((kept.end, &Response::Done)));
        }
        add(loss.at, &Request::Restore(number), Some((loss.at + 1, &Response::Done)));
    }
    check_operations_timeout(&all, TIME_LIMIT)
}
