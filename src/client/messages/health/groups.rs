//! Merges the problems of many services that have one cause, such as the shards of a dead worker.

use std::collections::BTreeMap;

use super::HealthProblem;

/// Fewer services than this are easier to read one by one.
const GROUP_MIN: usize = 3;
/// Longest list of names in one sentence.
const NAMES_MAX: usize = 5;

/// Returns one problem for each cause, at the position of its first service. It has the `service`
/// and the remedy of one of them. Metrics count the problems before this.
pub fn grouped(problems: Vec<HealthProblem>) -> Vec<HealthProblem> {
    let mut groups: Vec<Vec<HealthProblem>> = Vec::new();
    let mut positions = BTreeMap::new();
    for problem in problems {
        let key = (problem.code, problem.reason, problem.cause.clone());
        let position = match problem.service {
            Some(_) => *positions.entry(key).or_insert(groups.len()),
            None => groups.len(),
        };
        match groups.get_mut(position) {
            Some(group) => group.push(problem),
            None => groups.push(vec![problem]),
        }
    }
    groups.into_iter().flat_map(merged).collect()
}

fn merged(group: Vec<HealthProblem>) -> Vec<HealthProblem> {
    if group.len() < GROUP_MIN {
        return group;
    }

    // The sentences about one unreachable host differ only in their time, and the latest of these
    // times is true of all its leases.
    let services = Vec::from_iter(group.iter().filter_map(|it| it.service.clone()));
    let latest = group.iter().rev().max_by_key(|problem| sentence(problem));
    Vec::from_iter(latest.map(|problem| HealthProblem {
        detail: format!("{}: {}", names(&services), sentence(problem)),
        ..problem.clone()
    }))
}

/// Returns the detail without the service with which it begins.
fn sentence(problem: &HealthProblem) -> &str {
    let prefix_bytes = problem.service.as_ref().map_or(0, |service| service.len() + ": ".len());
    &problem.detail[prefix_bytes..]
}

/// Returns the lines that say `text` about each of the services.
pub fn about_services(services: &[String], text: &str) -> Vec<String> {
    if services.len() < GROUP_MIN {
        return services.iter().map(|service| format!("{service}: {text}")).collect();
    }
    vec![format!("{}: {text}", names(services))]
}

/// Lists names for a sentence, such as `web1, web2 and 7 others`.
pub fn names(names: &[String]) -> String {
    let shown = names[..names.len().min(NAMES_MAX)].join(", ");
    match names.len().saturating_sub(NAMES_MAX) {
        0 => shown,
        more => format!("{shown} and {more} others"),
    }
}
