//! Counts how many of this daemon's connections and streams are in use, and by whom.

use std::collections::BTreeMap;

use super::admission::{Arrival, ConnectionGroup};
use super::options::Options;
use crate::host::{Consumer, Usage};

/// Returns the use of connections, with the user who has most and that user's dominant process.
pub fn of_connections(connections: &[Arrival], options: &Options) -> Usage {
    let users = connections.iter().filter_map(|connection| match connection.group {
        ConnectionGroup::User(uid) => Some(uid),
        ConnectionGroup::Loopback | ConnectionGroup::Metrics => None,
    });
    let largest = most_frequent(users).map(|(uid, used)| {
        let own = connections.iter().filter(|it| it.group == ConnectionGroup::User(uid));
        let process = most_frequent(own.filter_map(|it| it.pid));
        Consumer { uid, process: process.filter(|(_, count)| count * 2 > used), used }
    });

    let used = connections.len() as u64;
    let max = options.connections_max as u64;
    closer_limit(Usage { limit: "connections", used, max, scope: None, largest }, options)
}

/// Returns the use of streams, with the user who has most.
pub fn of_streams(by_user: &BTreeMap<u32, usize>, options: &Options) -> Usage {
    let users =
        by_user.iter().map(|(&uid, &used)| Consumer { uid, process: None, used: used as u64 });
    let used = users.clone().map(|user| user.used).sum();
    let largest = users.max_by_key(|user| user.used);
    let max = options.streams_max() as u64;
    closer_limit(Usage { limit: "streams", used, max, scope: None, largest }, options)
}

/// Returns the use of the largest user instead of the node's, if that is closer to its limit.
fn closer_limit(of_node: Usage, options: &Options) -> Usage {
    let used = of_node.largest.as_ref().map_or(0, |user| user.used);
    let max = options.connections_per_uid_max as u64;
    if used * of_node.max <= of_node.used * max {
        return of_node;
    }
    let scope = Some("one user's share of `limits.connections`".to_owned());
    Usage { used, max, scope, ..of_node }
}

fn most_frequent<T: Ord>(items: impl Iterator<Item = T>) -> Option<(T, u64)> {
    let mut counts = BTreeMap::new();
    for item in items {
        *counts.entry(item).or_default() += 1;
    }
    counts.into_iter().max_by_key(|(_, count)| *count)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use prometheus_client::metrics::gauge::Gauge;
    use quorumd_base::Priority::{Application, Supervisor};

    use super::*;
    use crate::api::tables::admission::Connections;

    #[test]
    fn only_an_application_that_dominates_is_named() {
        let options = Options { connections_per_uid_max: 4, ..Options::default() };
        let start = "4 of 4 connections are used (one user's share of `limits.connections`); \
                     the largest consumer is user 0 with 4";
        for (pids, priority, end) in [
            ([7, 7, 7, 8], Application, ", of which process 7 has 3"),
            ([7, 7, 8, 9], Application, ""),
            ([7, 7, 7, 8], Supervisor, ""),
        ] {
            let connections = Arc::new(Connections::new(Gauge::default()));
            let _entries = pids.map(|pid| {
                let group = ConnectionGroup::User(0);
                let arrival = Arrival { group, pid: Some(pid), files_for: Some(Application) };
                let entry = connections.enter(arrival, &options).unwrap();
                entry.admit(priority).unwrap();
                entry
            });
            let usage = of_connections(&connections.ordinary(), &options);
            assert_eq!(usage.to_string(), format!("{start}{end}"));
        }
    }
}
