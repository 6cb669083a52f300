//! Describes the keys that quorumd writes for itself in sentences, instead of their JSON.
//!
//! A sentence never contains a secret or an application's value, so the views always show it.
//! `docs/internals/formats.md` lists the records.

use percent_encoding::percent_decode;
use quorumd_base::{
    AgentName, CERTIFICATE_PREFIX, DRAINED_KEY, JOB_KEY_PREFIX, JOIN_PREFIX, MOVE_PREFIX,
    Maintenance, PAUSE_PREFIX, REBOOT_KEY, RESET_KEY, Revision, SERVICE_REPORT_PREFIX,
    SIGNER_PREFIX, TOKEN_PREFIX, UNMANAGED_PREFIX, is_reserved,
};
use quorumd_client::messages::{Drained, Move, Reboot, Reboots, Unreachable};
use serde_json::Value;

use super::overview::{PREVIEW_CHARS_MAX, preview};

/// The records whose key says all that a viewer needs: the prefix, the words before the rest of the
/// key, and the predicate.
const DESCRIBED_BY_KEY: [(&str, &str, &str); 8] = [
    ("_access/", "reservation ", "restricts names to certain nodes"),
    ("_alarms/", "alarm ", "stops writes through the etcd-compatible API"),
    ("_ca/authority", "the current CA", "is recorded here"),
    (CERTIFICATE_PREFIX, "node ", "has reported its certificate"),
    ("_ca/rotation", "a CA rotation", "is in progress"),
    (SIGNER_PREFIX, "node ", "can sign certificates"),
    (JOIN_PREFIX, "node ", "is joining the cluster"),
    (TOKEN_PREFIX, "join token ", "was issued"),
];

/// The prefixes of queue entries, and the kinds of their queues.
const QUEUES: [(&str, &str); 3] =
    [("_barriers/", "barrier"), ("_elections/", "election"), ("_locks/", "lock")];

/// What a record says. Both parts are on one line and contain no control characters.
pub struct Sentence {
    /// Such as `job report`.
    pub subject: String,
    /// Such as `succeeded on web2`.
    pub predicate: String,
}

impl Sentence {
    fn new(subject: &str, predicate: &str) -> Self {
        Self {
            subject: preview(subject.as_bytes(), PREVIEW_CHARS_MAX),
            predicate: preview(predicate.as_bytes(), PREVIEW_CHARS_MAX),
        }
    }

    pub fn line(&self) -> String {
        format!("{} {}", self.subject, self.predicate)
    }
}

/// Returns what a record of quorumd says, or `None` if the value may be an application's.
pub fn describe(key: &[u8], value: &[u8]) -> Option<Sentence> {
    let sentence = str::from_utf8(key).ok().and_then(|key| describe_known(key, value));

    // A newer daemon may write reserved keys that this program does not know.
    let unknown = || Sentence::new("this key", "is an internal record of quorumd");
    sentence.or_else(|| is_reserved(key).then(unknown))
}

fn describe_known(key: &str, value: &[u8]) -> Option<Sentence> {
    match key {
        DRAINED_KEY => return drained_hosts(value),
        REBOOT_KEY => return reboot_slots(value),
        RESET_KEY => return last_reset(value),
        _ => {}
    }

    if let Some(name) = key.strip_prefix(JOB_KEY_PREFIX) {
        return last_run(name, value);
    }
    if let Some(lease) = key.strip_prefix(Unreachable::KEY_PREFIX) {
        let mark: Unreachable = serde_json::from_slice(value).ok()?;
        let predicate = format!("has an unreachable host, and ends by {}", mark.end_text());
        return Some(Sentence::new(
            &format!("lease {}", lease.trim_start_matches('0')),
            &predicate,
        ));
    }
    if let Some(path) = key.strip_prefix(SERVICE_REPORT_PREFIX) {
        return service_report(path, value);
    }
    if let Some(name) = key.strip_prefix(MOVE_PREFIX) {
        let Move { to, .. } = serde_json::from_slice(value).ok()?;
        return Some(Sentence::new(name, &format!("is moving to {to}")));
    }
    if let Some(name) = key.strip_prefix(PAUSE_PREFIX) {
        let note = String::from_utf8_lossy(value);
        return Some(Sentence::new(name, &format!("is paused {note}")));
    }
    if let Some(name) = key.strip_prefix(UNMANAGED_PREFIX) {
        let maintenance = Maintenance::parse(value, None, Revision(0))?;
        return Some(Sentence::new(name, &format!("is {maintenance}")));
    }
    queue_entry(key).or_else(|| described_by_key(key))
}

fn drained_hosts(value: &[u8]) -> Option<Sentence> {
    let Drained { hosts, .. } = serde_json::from_slice(value).ok()?;
    let hosts: Vec<String> = hosts.into_keys().collect();
    Some(match hosts.len() {
        0 => Sentence::new("no host", "is drained"),
        1 => Sentence::new(&hosts[0], "is drained"),
        _ => Sentence::new(&hosts.join(", "), "are drained"),
    })
}

fn reboot_slots(value: &[u8]) -> Option<Sentence> {
    let Reboots { rebooting, waiting, .. } = serde_json::from_slice(value).ok()?;
    let nodes = |hosts: &[Reboot]| {
        let names: Vec<&str> = hosts.iter().map(|host| &*host.node).collect();
        names.join(", ")
    };

    let mut predicate = if rebooting.is_empty() {
        "are all free".to_owned()
    } else {
        format!("are held by {}", nodes(&rebooting))
    };
    if !waiting.is_empty() {
        predicate += &format!(", with {} waiting", nodes(&waiting));
    }
    Some(Sentence::new("reboot slots", &predicate))
}

fn last_reset(value: &[u8]) -> Option<Sentence> {
    let reset: Value = serde_json::from_slice(value).ok()?;
    let host = reset["host"].as_str()?;
    let service = reset["service"].as_str()?;
    let predicate = format!("decided to reset itself, because it could not stop {service}");
    Some(Sentence::new(&format!("node {host}"), &predicate))
}

fn last_run(job: &str, value: &[u8]) -> Option<Sentence> {
    let record: Value = serde_json::from_slice(value).ok()?;
    let subject = format!("job {job}");
    let Some(run) = record["runs"].as_array()?.first() else {
        return Some(Sentence::new(&subject, "has never run"));
    };

    let node = run["node"].as_str()?;
    let predicate = match (run["state"].as_str()?, run["status"].as_u64()) {
        ("exited", Some(0)) => format!("succeeded on {node}"),
        ("exited", Some(status)) => format!("failed on {node} with status {status}"),
        ("interrupted", _) => format!("was interrupted on {node}"),
        // The record keeps this state if the host dies, so the job may not be running any more.
        ("running", _) => format!("started on {node}"),
        ("skipped", _) => format!("was skipped on {node}"),
        _ => return None,
    };
    Some(Sentence::new(&subject, &predicate))
}

/// `path` is `NODE/KIND/NAME`, `@RULE/KIND/NAME`, or `NODE/behind`.
fn service_report(path: &str, value: &[u8]) -> Option<Sentence> {
    let (node, service) = path.split_once('/')?;
    if AgentName::parse_rule(node).is_some() {
        return Some(match service.split_once('/') {
            Some((kind, name)) => {
                Sentence::new(&format!("{kind} {name}"), &format!("is expected behind {node}"))
            }
            None => Sentence::new(&format!("rule {node}"), "lists the services that it left last"),
        });
    }
    if service == "behind" {
        return Some(Sentence::new(&format!("node {node}"), "has fallen behind the cluster"));
    }
    if service == "departed" {
        return Some(Sentence::new(
            &format!("node {node}"),
            "lists the services that it left last",
        ));
    }
    if let Some((_, name)) = service.strip_prefix("standby/").and_then(|it| it.split_once('/')) {
        return Some(Sentence::new(
            &format!("election {name}"),
            &format!("has a standby on {node}"),
        ));
    }

    // The daemon stores fields of its own beside those of the report.
    let report: Value = serde_json::from_slice(value).ok()?;
    let state = report["state"].as_str()?;
    let predicate = match report["detail"].as_str().unwrap_or_default() {
        "" => format!("is {state} on {node}"),
        detail => format!("is {state} on {node}: {detail}"),
    };
    Some(Sentence::new(&service.replacen('/', " ", 1), &predicate))
}

/// The key of a queue entry continues with the percent-encoded name, a slash and the lease.
fn queue_entry(key: &str) -> Option<Sentence> {
    let (prefix, kind) = QUEUES.into_iter().find(|(prefix, _)| key.starts_with(prefix))?;
    let (name, _lease) = key[prefix.len()..].split_once('/')?;
    let name = percent_decode(name.as_bytes()).decode_utf8_lossy();
    Some(Sentence::new(&format!("{kind} {name}"), "has this entry in its queue"))
}

fn described_by_key(key: &str) -> Option<Sentence> {
    DESCRIBED_BY_KEY.into_iter().find_map(|(prefix, noun, predicate)| {
        let name = key.strip_prefix(prefix)?;
        Some(Sentence::new(&format!("{noun}{name}"), predicate))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn line(key: &str, value: impl ToString) -> Option<String> {
        describe(key.as_bytes(), value.to_string().as_bytes()).map(|sentence| sentence.line())
    }

    #[test]
    fn records_become_sentences() {
        let run = |state| json!({"runs": [{"node": "n1", "state": state}, {"node": "n2"}]});
        let host = |node| {
            json!({"id": "7", "node": node, "group": "g", "boot": "b", "since_ms": 1,
                "within_ms": 1})
        };
        let reboots = json!({"slots": {}, "rebooting": [host("n1")], "waiting": [host("n2")]});
        for (key, value, wanted) in [
            ("quorumd-once/a", json!({"runs": []}), "job a has never run"),
            ("quorumd-once/a", run("running"), "job a started on n1"),
            ("quorumd-once/a", run("interrupted"), "job a was interrupted on n1"),
            ("quorumd-once/\x1b", run("skipped"), "job \\u{1b} was skipped on n1"),
            ("quorumd-reboot", reboots, "reboot slots are held by n1, with n2 waiting"),
            (
                "quorumd-reset",
                json!({"service": "service/db", "host": "n1", "lease": "1"}),
                "node n1 decided to reset itself, because it could not stop service/db",
            ),
            ("_drained/hosts", json!({"hosts": {"n1": 1, "n2": 1}}), "n1, n2 are drained"),
            ("_moves/db", json!({"kind": "lock", "to": "n2"}), "db is moving to n2"),
            ("_services/n1/lock/a/b", json!({"state": "running"}), "lock a/b is running on n1"),
            ("_elections/a%2Fb/1f", json!("secret"), "election a/b has this entry in its queue"),
            ("_tokens/1f", json!({"verifier": "secret"}), "join token 1f was issued"),
            ("_future", json!({"a": 1}), "this key is an internal record of quorumd"),
        ] {
            assert_eq!(line(key, value).as_deref(), Some(wanted));
        }
    }

    #[test]
    fn other_values_have_no_sentence() {
        for key in ["app/a", "__queue", "quorumd-once/a", "quorumd-reboot", "quorumd-reset"] {
            for value in ["", "secret", "[]", r#"{"runs": [7]}"#] {
                assert_eq!(line(key, value), None, "{key} = {value}");
            }
        }
    }
}
