//! Judges a history by the guarantees in `docs/reference/guarantees.md`. The checks see nothing but
//! the history, and know nothing of how quorumd works.

mod checks_test;
pub mod exclusion;
mod linearizable;
mod losses;
pub mod mortals;
mod mortals_test;
pub mod progress;
pub mod resources;
mod restores;
mod steps;
mod watches;

use std::collections::BTreeMap;
use std::fmt;

use self::losses::Losses;
use crate::history::{Event, Record, Request, Response, Time};

#[derive(Clone, Debug)]
pub struct Violation {
    pub at: Time,
    /// The name of the guarantee that does not hold.
    pub check: &'static str,
    pub detail: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}", self.check, self.detail)
    }
}

/// A request, with the time and content of its response unless its outcome is unknown.
struct Operation<'a> {
    call: &'a Record,
    client: &'a str,
    key: &'a str,
    request: &'a Request,
    response: Option<(Time, &'a Response)>,
}

/// Returns the operations that may have had an effect, in the order of their calls.
fn operations(history: &[Record]) -> Vec<Operation<'_>> {
    let mut responses = BTreeMap::new();
    for record in history {
        if let Event::Return { id, response } = &record.event {
            responses.insert(id, (record.at, response));
        }
    }
    let all = history.iter().filter_map(|call| {
        let Event::Call { id, client, key, request } = &call.event else { return None };
        Some(Operation { call, client, key, request, response: responses.get(id).copied() })
    });
    all.filter(|operation| !matches!(operation.response, Some((_, Response::NotApplied)))).collect()
}

/// Returns all violations of safety. [`progress`] judges liveness.
pub fn check(history: &[Record]) -> Vec<Violation> {
    let operations = operations(history);
    let losses = Losses::of(history);
    let crashes = history.iter().filter_map(|Record { at, host, event, .. }| match event {
        Event::Crashed { detail } => {
            Some(Violation { at: *at, check: "no_crash", detail: format!("{host}: {detail}") })
        }
        _ => None,
    });
    let mut violations: Vec<Violation> = crashes.collect();
    violations.extend(linearizable::check(&operations, &losses));
    violations.extend(watches::check(history, &operations, &losses));
    violations.extend(exclusion::check(history, &losses));
    violations.extend(steps::check(history, &losses));
    violations.extend(mortals::check(history, &losses));
    violations.extend(restores::check(history, &operations));
    violations.extend(resources::check(history));
    violations.sort_by_key(|violation| violation.at);
    violations
}
