//! Checks that steps and timed locks get new tokens after a restore.
//!
//! Any revision before the restore could have been a token that a database remembers, so later
//! tokens must be greater than all of them. A daemon may learn of the restore late. So a request
//! is judged only if an earlier grant on its host has shown a revision from after the restore.

use std::collections::BTreeMap;

use super::{Operation, Violation};
use crate::history::{Event, Record, Request, Response, Time};

/// The revisions of the acknowledged writes around a restore.
struct Restore {
    before: u64,
    after: u64,
}

pub fn check(history: &[Record], operations: &[Operation<'_>]) -> Vec<Violation> {
    let restores = operations.iter().filter_map(|operation| as_restore(operation, operations));
    restores.flat_map(|restore| check_grants(history, &restore)).collect()
}

fn as_restore(operation: &Operation<'_>, operations: &[Operation<'_>]) -> Option<Restore> {
    let (Request::Restore(_), (done, Response::Done)) = (operation.request, operation.response?)
    else {
        return None;
    };

    let writes = operations.iter().filter_map(|write| match write.response? {
        (returned, Response::Written { revision }) => Some((write.call.at..returned, *revision)),
        _ => None,
    });
    let earlier = writes.clone().filter(|(span, _)| span.end < operation.call.at);
    let later = writes.filter(|(span, _)| span.start > done);
    Some(Restore {
        before: earlier.map(|(_, revision)| revision).max()?,
        after: later.map(|(_, revision)| revision).min()?,
    })
}

fn check_grants(history: &[Record], restore: &Restore) -> Vec<Violation> {
    let mut informed_at: BTreeMap<&String, Time> = BTreeMap::new();
    let mut violations = Vec::new();
    for Record { at, host, event, .. } in history {
        let Event::Granted { name, token, sent, revision } = event else { continue };
        if *revision >= restore.after {
            informed_at.entry(host).or_insert(*at);
        }

        if *token <= restore.before && informed_at.get(host).is_some_and(|since| since < sent) {
            let detail = format!(
                "{host} is granted {name} with token {token} after a restore at revision {}",
                restore.before
            );
            violations.push(Violation { at: *at, check: "token_after_restore", detail });
        }
    }
    violations
}
