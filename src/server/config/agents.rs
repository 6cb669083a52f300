//! The section `agents`: the port for agents, and the keys, rights and limits of each rule.

use std::net::SocketAddr;

use quorumd_base::limits;
use quorumd_support::yaml::{Node, Report, Section, Setting, Value, read_text, read_texts, values};

use super::access::patterns;
use crate::host::{AccessRuleOptions, AgentRuleOptions};
use crate::pki::Pin;

/// Maximum number of keys in one rule.
const KEYS_MAX: usize = 256;

// The default limits fit 1,000 workers on one member, and as many again during a rollout.

/// Each worker is a candidate, and holds or awaits a lock.
const LEASES_DEFAULT: u64 = 5_000;
/// Each worker polls its settings, and awaits a lock.
const STREAMS_DEFAULT: u64 = 5_000;
/// Each worker takes a lock every second.
const RATE_DEFAULT: u64 = 2_000;

const _: () = assert!(
    2 * STREAMS_DEFAULT + LEASES_DEFAULT < limits::PENDING_REQUESTS_MAX as u64,
    "the open requests of one rule, with those of its holders, must leave room for other rules"
);

/// The settings for agents.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Agents {
    /// The address on which this node serves them; off by default.
    pub listen: Option<SocketAddr>,
    /// No two rules have the same user id or key.
    pub rules: Vec<AgentRuleOptions>,
}

pub(super) fn read(node: Option<&Node>, report: &mut Report) -> Agents {
    let mut section = Section::open("agents", node, report);
    let listen = section.text("listen", report, values::listen);
    let rules = section.take("rules").filter(|rules| rules.value != Value::Null);
    section.close(report);

    if let (Some(rules), Setting::Absent) = (rules, &listen) {
        let text = "`agents.listen` is missing: the address for agents, such as \":7403\"";
        report.errors.push((rules.at, text.into()));
    }
    Agents {
        listen: listen.given().map(|(_, listen)| *listen),
        rules: rules.map(|rules| read_rules(rules, report)).unwrap_or_default(),
    }
}

fn read_rules(node: &Node, report: &mut Report) -> Vec<AgentRuleOptions> {
    let most = limits::ACCESS_RULES_MAX;
    let pairs = match &node.value {
        Value::Map(pairs) if pairs.len() <= most => pairs,
        _ => {
            let text = format!("`agents.rules` must be a section with up to {most} named rules");
            report.errors.push((node.at, text));
            return Vec::new();
        }
    };

    let mut rules = Vec::new();
    for (key, value) in pairs {
        if let Setting::Given(at, name) = read_text("a rule's name", key, report, values::name) {
            let rule = read_rule(name, value, report);
            let conflict = rules.iter().find_map(|other| conflict(other, &rule));
            report.errors.extend(conflict.map(|text| (at, text)));
            rules.push(rule);
        }
    }
    rules
}

fn conflict(one: &AgentRuleOptions, other: &AgentRuleOptions) -> Option<String> {
    let (first, second) = (&one.rights.name, &other.rights.name);
    if first == second {
        Some(format!("the rule `{first}` appears twice"))
    } else if one.uid() == other.uid() {
        Some(format!("the names `{first}` and `{second}` give the same user id: rename one rule"))
    } else if !one.keys.is_disjoint(&other.keys) {
        Some(format!("`{first}` and `{second}` have the same key: create a token for each rule"))
    } else {
        None
    }
}

fn read_rule(name: String, node: &Node, report: &mut Report) -> AgentRuleOptions {
    let path = format!("agents.rules.{name}");
    let mut section = Section::open(&path, Some(node), report);
    section.refuse("admin", "is not for agents: administer the cluster on a member", report);

    // Deleting the last key must revoke it, and not make the daemon keep the previous file.
    let has_keys = |list: &&Node| ![Value::Null, Value::List(Vec::new())].contains(&list.value);
    let keys = match section.take("keys").filter(has_keys) {
        Some(list) => read_texts(&section.path_of("keys"), list, report, KEYS_MAX, key),
        None => {
            report.warnings.push((node.at, format!("`{path}` has no `keys`, and admits no agent")));
            None
        }
    };

    let max_leases = section.number("max_leases", report, (0, limits::LEASES_MAX as u64));
    let max_rate = section.number("max_rate", report, (1, 1_000_000));
    let rule = AgentRuleOptions {
        has_default_rate: max_rate.given().is_none(),
        has_default_leases: max_leases.given().is_none(),
        rights: AccessRuleOptions {
            name,
            read: patterns(&mut section, "read", report),
            write: patterns(&mut section, "write", report),
            lock: patterns(&mut section, "lock", report),
            campaign: patterns(&mut section, "campaign", report),
            max_leases: Some(max_leases.or(LEASES_DEFAULT)),
            max_bytes: Some(section.size("max_bytes", report, (1 << 10, 1 << 36)).or(16 << 20)),
            ..AccessRuleOptions::default()
        },
        keys: keys.into_iter().flatten().collect(),
        max_connections: section.number("max_connections", report, (1, 100_000)).or(1_000),
        max_streams: section.number("max_streams", report, (1, 1_000_000)).or(STREAMS_DEFAULT),
        max_rate: max_rate.or(RATE_DEFAULT),
    };
    section.close(report);
    rule
}

fn key(text: &str) -> Result<String, String> {
    let key = Pin::parse(text).map(|key| key.to_string());
    key.ok_or_else(|| "a key that `quorumd agent-token` has printed".into())
}
