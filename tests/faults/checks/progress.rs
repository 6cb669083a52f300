//! Checks that everything works again after the faults, although one host may stay damaged.

use std::collections::BTreeSet;

use super::{mortals, operations};
use crate::clients::counters::COUNTER;
use crate::history::{Event, Record, Response};
use crate::machine::programs::{
    ELECTION, LOCKS, MORTAL_QUEUES, SHORT_TTL_ELECTIONS, SLOW_ELECTION, STEP_ELECTIONS,
};

/// Returns what has not happened since the faults ended. `hosts` are the healthy ones.
pub fn missing(history: &[Record], hosts: &[&str]) -> BTreeSet<String> {
    let healed = history.iter().position(|record| record.event == Event::Healed).unwrap();
    let write = |client: &str, host: &str| format!("a write by {client} on {host}");
    let (change, holder) = (|host: &str| format!("a change on {host}"), |it| format!("lock {it}"));
    let mut missing =
        BTreeSet::from(["the virtual IP".to_owned(), holder("job"), holder(ELECTION)]);
    missing.extend(LOCKS.map(holder));
    missing.extend(STEP_ELECTIONS.map(holder));
    missing.extend(SHORT_TTL_ELECTIONS.map(holder));
    missing.extend(unserved(history).into_iter().map(str::to_owned));

    let handover = |name| format!("a handover of {name} from a watched process");
    missing.extend(MORTAL_QUEUES.map(handover));
    for (name, _) in mortals::handovers(&history[healed..]) {
        missing.remove(&handover(name));
    }

    for host in hosts {
        missing.extend(["http", "etcd", "rust", "python"].map(|client| write(client, host)));
        missing.insert(write(COUNTER, host));
        missing.insert(change(host));
    }
    for operation in operations(&history[healed..]) {
        if let Some((_, Response::Written { .. })) = operation.response {
            missing.remove(&write(operation.client, &operation.call.host));
        }
    }
    let mut tokens = BTreeSet::new();
    for (position, Record { host, event, .. }) in history.iter().enumerate() {
        let seen = match event {
            Event::Valid { lock, token, .. }
            | Event::Working { lock, token }
            | Event::Step { election: lock, token, .. }
                if tokens.insert((lock, token)) =>
            {
                holder(lock)
            }
            Event::Watched { changes, .. } if !changes.is_empty() => change(host),
            Event::HasAddress { .. } => "the virtual IP".to_owned(),
            _ => continue,
        };
        if position > healed {
            missing.remove(&seen);
        }
    }
    missing
}

/// Returns what the slow candidates and the callers of timed locks have not been granted since the
/// faults ended, although they keep calling. It does not matter which of them is served.
pub(super) fn unserved(history: &[Record]) -> Vec<&'static str> {
    let mut is_healed = false;
    let mut slow_steps = 0;
    let mut timed_tokens = BTreeSet::new();
    let mut has_timed_lock = false;
    for record in history {
        match &record.event {
            Event::Healed => is_healed = true,
            Event::Granted { name, .. } if is_healed && name == SLOW_ELECTION => slow_steps += 1,
            Event::Granted { name, token, .. } if LOCKS.contains(&name.as_str()) => {
                let is_new = timed_tokens.insert(token);
                has_timed_lock |= is_healed && is_new;
            }
            _ => {}
        }
    }

    // The first step proves nothing, because a fault may have emptied the queue.
    let steps = (slow_steps < 2).then_some("two steps of slow candidates");
    steps.into_iter().chain((!has_timed_lock).then_some("a timed lock")).collect()
}
