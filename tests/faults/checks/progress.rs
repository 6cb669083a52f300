//! Checks that everything works again after the faults, although one host may stay damaged.

use std::collections::BTreeSet;

use super::operations;
use crate::history::{Event, Record, Response};
use crate::machine::programs::{ELECTION, LOCKS, STEP_ELECTIONS, Version};

/// Returns what has not happened since the faults ended. `hosts` are the healthy ones.
pub fn missing(history: &[Record], hosts: &[&str], version: &Version) -> BTreeSet<String> {
    let healed = history.iter().position(|record| record.event == Event::Healed).unwrap();
    let write = |client: &str, host: &str| format!("a write by {client} on {host}");
    let (change, holder) = (|host: &str| format!("a change on {host}"), |it| format!("lock {it}"));
    let mut missing =
        BTreeSet::from(["the virtual IP".to_owned(), holder("job"), holder(ELECTION)]);
    missing.extend(LOCKS.map(holder));
    if !version.is_first_release {
        missing.extend(STEP_ELECTIONS.map(holder));
    }
    for host in hosts {
        missing.extend(["http", "etcd", "rust", "python"].map(|client| write(client, host)));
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
