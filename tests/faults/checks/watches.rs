//! Checks that each watch delivers every change once and in order, and that watches and rendered
//! files show only values that were written.

use std::collections::{BTreeMap, BTreeSet};

use super::losses::Losses;
use super::{Operation, Violation};
use crate::history::{Change, Event, Record, Request, Response, SECOND, Time};
use crate::machine::programs::RENDERED_KEY;

/// Half of the configured history, because acknowledged writes show only some of the revisions.
const HISTORY_MIN: u64 = 500;
/// The time in which the requests of a flood or a restore can still arrive.
const SWEEP_TIME: Time = 60 * SECOND;

pub fn check(history: &[Record], operations: &[Operation<'_>], losses: &Losses) -> Vec<Violation> {
    let written: BTreeSet<(&str, &str)> =
        operations.iter().filter_map(|it| Some((it.key, it.request.written_value()?))).collect();
    let revisions = revisions(history, operations);
    let (mut positions, mut first_revisions) = (BTreeMap::new(), BTreeMap::new());
    let mut violations = Vec::new();
    // A restore or a new epoch ends the history, and a flood fills it with few revisions.
    let (mut newest, mut swept, mut swept_until) = (0, 0, 0);
    for Record { at, host, pid, event } in history {
        let mut report = |check, detail: String| {
            violations.push(Violation { at: *at, check, detail: format!("{host}: {detail}") });
        };
        match event {
            Event::Rendered { content } if !written.contains(&(RENDERED_KEY, content)) => {
                report("file_whole", format!("the file contains {content:?}"));
            }
            Event::Call { request: Request::Restore(_), .. } => swept_until = at + SWEEP_TIME,
            Event::WentBack { .. } => swept_until = at + SWEEP_TIME,
            Event::Fault { kind, .. } if kind == "Flood" || kind == "LongOutage" => {
                swept_until = at + SWEEP_TIME;
            }
            Event::Return { response: Response::Written { revision }, .. } => {
                newest = newest.max(*revision);
                swept = if *at < swept_until { newest } else { swept };
            }
            Event::WatchCompacted if *at > swept_until => {
                let position = positions[pid];
                if position > swept + HISTORY_MIN && position + HISTORY_MIN > newest {
                    report("watch_resumable", format!("{position} is compacted at {newest}"));
                }
            }
            Event::WatchBegan { after } => drop(positions.insert(pid, *after)),
            Event::Watched { revision, changes } => {
                let last = positions.insert(pid, *revision).expect("a watch begins first");
                if *revision < last + u64::from(!changes.is_empty()) {
                    report("watch_ordered", format!("revision {revision} follows {last}"));
                    continue;
                }
                let due = revisions.range(last + 1..).take_while(|(it, _)| *it <= revision);
                let delivered = (!changes.is_empty()).then_some((revision, changes));
                let due = due.filter_map(|(number, (known_at, changes))| {
                    let is_delivered = delivered.is_some() && number == revision;
                    (is_delivered || !losses.may_forget(*known_at, *at))
                        .then_some((number, changes))
                });
                let due: Vec<_> = due.collect();
                if due != delivered.as_slice() {
                    report("watch_complete", format!("{delivered:?} follows {last}, not {due:?}"));
                }
                for (key, value) in changes {
                    let is_written = value.as_ref().is_some_and(|it| written.contains(&(key, it)));
                    let first = first_revisions.entry(value).or_insert((revision, *at));
                    // A client repeats a write without a response, which the cluster may have lost.
                    let is_repeated = first.0 != revision && !losses.may_forget(first.1, *at);
                    if !is_written || is_repeated {
                        let detail = format!("nobody wrote {key} = {value:?} at {revision}");
                        report("applied_once", detail);
                    }
                }
            }
            _ => {}
        }
    }
    violations
}

/// Returns the changes of each revision that a writer or any watcher knows, and since when.
fn revisions(
    history: &[Record],
    operations: &[Operation<'_>],
) -> BTreeMap<u64, (Time, Vec<Change>)> {
    let watched = history.iter().filter_map(|record| match &record.event {
        Event::Watched { revision, changes } if !changes.is_empty() => {
            Some((*revision, (record.at, changes.clone())))
        }
        _ => None,
    });
    let acknowledged = operations.iter().filter_map(|operation| {
        let (at, Response::Written { revision }) = operation.response? else { return None };
        let value = operation.request.written_value().map(str::to_owned);
        Some((*revision, (at, vec![(operation.key.to_owned(), value)])))
    });
    watched.chain(acknowledged).collect()
}
