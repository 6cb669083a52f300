//! The section `access`: named rules, each with the callers that it matches and what it allows
//! them.
//!
//! Names of users and groups are converted to numbers here. `host/access.rs` applies the rules.

use std::collections::BTreeSet;

use nix::unistd::{Group, User};
use quorumd_base::limits;
use quorumd_support::yaml::{Node, Report, Section, Setting, Value, found, values};

use super::options::Config;
use crate::host::{AccessOptions, AccessRuleOptions};

/// Names of built-in rules.
const RESERVED: [&str; 2] = ["root", "daemon"];
/// Without a section `access`, the members of this group may use the daemon.
const DEFAULT_GROUP: &str = "quorumd";
/// The id that the kernel shows for all users of other user namespaces (user_namespaces(7)).
const OVERFLOW_ID: u32 = 65_534;
/// Maximum length of the name of a unit or control group, in bytes.
const UNIT_BYTES_MAX: usize = 1_024;

/// Reads the section. Returns `None` if there is none.
pub(super) fn read(node: Option<&Node>, report: &mut Report) -> Option<Vec<AccessRuleOptions>> {
    let node = node?;
    // Whoever comments out the last rule takes rights away, and grants none.
    if node.value == Value::Null {
        return Some(Vec::new());
    }
    let Value::Map(pairs) = &node.value else {
        let found = found(&node.value);
        let text = format!("`access` must be a section with a name for each rule; found {found}");
        report.errors.push((node.at, text));
        return None;
    };
    if pairs.len() > limits::ACCESS_RULES_MAX {
        let most = limits::ACCESS_RULES_MAX;
        report.errors.push((node.at, format!("`access` has at most {most} rules")));
        return None;
    }

    let mut rules: Vec<AccessRuleOptions> = Vec::new();
    for (key, value) in pairs {
        let name = match &key.value {
            Value::Text(text) => values::name(text).ok(),
            _ => None,
        };
        let Some(name) = name else {
            let text = "the name of an access rule has 1 to 63 letters, digits, `-`, `_` or `.`";
            report.errors.push((key.at, text.to_owned()));
            continue;
        };
        if RESERVED.contains(&name.as_str()) {
            let text = format!("the name `{name}` is reserved for a built-in rule: use another");
            report.errors.push((key.at, text));
        } else if rules.iter().any(|other| other.name == name) {
            report.errors.push((key.at, format!("the rule `{name}` appears twice")));
        } else {
            rules.push(read_rule(name, value, report));
        }
    }
    Some(rules)
}

fn read_rule(name: String, node: &Node, report: &mut Report) -> AccessRuleOptions {
    let before = report.errors.len();
    let path = format!("access.{name}");
    let mut section = Section::open(&path, Some(node), report);

    let mut uids = Vec::new();
    let mut unknown = None;
    let mut look_up = |key, report: &mut Report, find: fn(&str) -> Option<u32>| {
        let found = section.text(key, report, |name| match find(name) {
            Some(id) => refuse_overflow(id).map(Ok),
            None if name.is_empty() => Err(format!("the name of a {key} of this host")),
            None => Ok(Err(name.to_owned())),
        });
        match found {
            // A daemon must start again after somebody has deleted a user.
            Setting::Given(at, Err(name)) => {
                let text =
                    format!("`{path}` matches nobody, because this host has no {key} {name:?}");
                report.warnings.push((at, unknown.insert(text).clone()));
                Setting::Absent
            }
            Setting::Given(at, Ok(id)) => Setting::Given(at, id),
            Setting::Absent | Setting::Bad => Setting::Absent,
        }
    };
    let user = look_up("user", report, |name| Some(User::from_name(name).ok()??.uid.as_raw()));
    let group = look_up("group", report, |name| Some(Group::from_name(name).ok()??.gid.as_raw()));

    let uid = section.value("uid", report, id);
    uids.extend([user, uid].into_iter().filter_map(|it| it.given().map(|(_, id)| (*id, *id))));
    uids.extend(section.value("uids", report, range).given().map(|(_, range)| *range));
    let gid = section.value("gid", report, id);
    let gids = [group, gid].into_iter().filter_map(|it| it.given().map(|(_, id)| *id)).collect();

    let given = |setting: Setting<String>| setting.given().map(|(_, text)| text.clone());
    let limit = |setting: Setting<u64>| setting.given().map(|(_, max)| *max);
    let rule = AccessRuleOptions {
        uids,
        gids,
        unit: given(section.text("unit", report, unit)),
        cgroup: given(section.text("cgroup", report, cgroup)),
        read: patterns(&mut section, "read", report),
        write: patterns(&mut section, "write", report),
        lock: patterns(&mut section, "lock", report),
        campaign: patterns(&mut section, "campaign", report),
        admin: section.flag("admin", report).or(false),
        max_leases: limit(section.number("max_leases", report, (0, limits::LEASES_MAX as u64))),
        max_bytes: limit(section.size("max_bytes", report, (1 << 10, 1 << 36))),
        name,
        unknown,
    };
    section.close(report);

    // Do not report a key as missing if it exists and is invalid.
    if report.errors.len() == before {
        check_rule(&path, node, &rule, report);
    }
    rule
}

fn check_rule(path: &str, node: &Node, rule: &AccessRuleOptions, report: &mut Report) {
    let who = rule.uids.len() + rule.gids.len();
    if who == 0 && rule.unit.is_none() && rule.cgroup.is_none() && rule.unknown.is_none() {
        let text = format!(
            "`{path}` matches nobody: add `user`, `uid`, `uids`, `group`, `gid`, `unit` or `cgroup`"
        );
        report.errors.push((node.at, text));
    }
    let lists = [&rule.read, &rule.write, &rule.lock, &rule.campaign];
    if lists.iter().all(|list| list.is_empty()) && !rule.admin {
        let text = format!(
            "`{path}` allows nothing: add `read`, `write`, `lock`, `campaign` or \
             `admin: true`"
        );
        report.errors.push((node.at, text));
    }

    // A limit that has no effect would only pretend to protect the cluster.
    let has_limit = rule.max_leases.is_some() || rule.max_bytes.is_some();
    if has_limit && (rule.admin || rule.uids.contains(&(0, 0))) {
        let text = format!(
            "`{path}` cannot limit root or an administrator: run the program as another user"
        );
        report.errors.push((node.at, text));
    } else if rule.max_bytes.is_some() && rule.write.is_empty() {
        let text = format!("`{path}.max_bytes` limits the keys in `write`, but the rule has none");
        report.errors.push((node.at, text));
    }
}

/// Reads a list of patterns, or a single pattern.
pub(super) fn patterns(
    section: &mut Section<'_>,
    key: &'static str,
    report: &mut Report,
) -> Vec<String> {
    let path = section.path_of(key);
    let Some(node) = section.take(key) else { return Vec::new() };
    let nodes = match &node.value {
        Value::List(nodes) => nodes.as_slice(),
        _ => std::slice::from_ref(node),
    };

    if nodes.len() > limits::ACCESS_PATTERNS_MAX {
        let most = limits::ACCESS_PATTERNS_MAX;
        report.errors.push((node.at, format!("`{path}` has at most {most} patterns")));
        return Vec::new();
    }

    let mut patterns = Vec::new();
    for node in nodes {
        let Value::Text(text) = &node.value else {
            let found = found(&node.value);
            let text = format!("`{path}` must be a list of patterns, in quotes; found {found}");
            report.errors.push((node.at, text));
            continue;
        };
        match AccessOptions::check_pattern(text) {
            Ok(()) => patterns.push(text.clone()),
            Err(why) => report.errors.push((node.at, format!("`{path}`: {why}"))),
        }
    }
    patterns
}

fn id(value: &Value) -> Result<u32, String> {
    let number = match value {
        Value::Integer(number) => u32::try_from(*number).ok(),
        _ => None,
    };
    // System calls use the highest number for "do not change", so it is no id.
    let number = number.filter(|number| *number != u32::MAX);
    refuse_overflow(number.ok_or_else(|| "a number of a user or group".to_owned())?)
}

fn refuse_overflow(id: u32) -> Result<u32, String> {
    match id {
        OVERFLOW_ID => Err(format!(
            "a user or group whose id is not {OVERFLOW_ID}: the kernel shows this id for all users \
             of other user namespaces, so it never matches"
        )),
        id => Ok(id),
    }
}

fn range(value: &Value) -> Result<(u32, u32), String> {
    let wrong = || "a range of users, such as \"1000-1999\"".to_owned();
    let Value::Text(text) = value else { return Err(wrong()) };
    let (first, last) = text.split_once('-').ok_or_else(wrong)?;
    let number = |text: &str| {
        let digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        text.parse::<u32>().ok().filter(|number| digits && *number != u32::MAX)
    };
    let (first, last) = number(first).zip(number(last)).ok_or_else(wrong)?;
    if first <= last { Ok((first, last)) } else { Err(wrong()) }
}

/// Reads one user id, or a range of them, from the command line.
pub(crate) fn uid_or_range(text: &str) -> Result<(u32, u32), String> {
    let both_ends = if text.contains('-') { text.to_owned() } else { format!("{text}-{text}") };
    let (first, last) = range(&Value::Text(both_ends))
        .map_err(|_| "a numeric user ID, or a range such as 1000-1999")?;
    if first == last {
        refuse_overflow(first)?;
    }
    Ok((first, last))
}

fn unit(text: &str) -> Result<String, String> {
    let good = text.contains('.') && !text.contains(['/', '\0']) && text.len() <= UNIT_BYTES_MAX;
    let expected = "the name of a systemd unit, such as \"web-*.service\"";
    if good { Ok(text.to_owned()) } else { Err(expected.to_owned()) }
}

fn cgroup(text: &str) -> Result<String, String> {
    let parts = text.strip_prefix('/').map(|rest| rest.split('/').any(|part| part == ".."));
    let good = parts == Some(false) && !text.contains('\0') && text.len() <= UNIT_BYTES_MAX;
    let expected = "the path of a control group, such as \"/system.slice/web.service\"";
    if good { Ok(text.to_owned()) } else { Err(expected.to_owned()) }
}

impl Config {
    /// Returns the options of the access rules. Without a section `access`, only the groups of the
    /// socket have rights.
    pub fn access_options(&self) -> AccessOptions {
        let socket_groups: BTreeSet<u32> =
            gid_of(DEFAULT_GROUP).into_iter().chain(self.socket_gid()).collect();
        AccessOptions { rules: self.access.clone(), socket_groups }
    }

    /// Returns the socket's group. If it does not exist, the code that creates the socket says so.
    fn socket_gid(&self) -> Option<u32> {
        match &self.socket.group {
            Some(group) => group.parse().ok().or_else(|| gid_of(group)),
            None => Some(rustix::process::getegid().as_raw()),
        }
    }
}

fn gid_of(name: &str) -> Option<u32> {
    Some(Group::from_name(name).ok()??.gid.as_raw())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use crate::config::{Config, ConfigError, parse};
    use crate::host::AccessRuleOptions;

    fn parsed(access: &str) -> Result<Config, Vec<(usize, usize, String)>> {
        let text = format!(
            "cluster: a\nname: n1\nmembers: {{n1: \"127.0.0.1:1\"}}\n{access}\n\
             log: {{level: info}}\n"
        );
        match parse(text.as_bytes(), Path::new("f"), Path::new("/d")) {
            Ok((config, _)) => Ok(config),
            Err(ConfigError::Invalid(found)) => {
                Err(found.into_iter().map(|it| (it.line, it.column, it.message)).collect())
            }
            Err(other) => panic!("{other}"),
        }
    }

    #[test]
    fn every_key_of_a_rule_is_read() {
        let config = parsed(
            "access:\n  web:\n    user: root\n    uids: \"0-1999\"\n    gid: 7\n    \
             group: root\n    \
             unit: web-*.service\n    cgroup: /system.slice\n    read: [\"app/**\", one]\n    \
             write: app/*\n    lock: [nightly]\n    campaign: [\"*\"]\n    admin: true\n  \
             other: {uid: 5, write: a, max_leases: 7, max_bytes: 2KiB}",
        );
        let list = |texts: &[&str]| texts.iter().map(|&text| text.to_owned()).collect();
        let web = AccessRuleOptions {
            unknown: None,
            name: "web".to_owned(),
            uids: vec![(0, 0), (0, 1_999)],
            gids: vec![0, 7],
            unit: Some("web-*.service".to_owned()),
            cgroup: Some("/system.slice".to_owned()),
            read: list(&["app/**", "one"]),
            write: list(&["app/*"]),
            lock: list(&["nightly"]),
            campaign: list(&["*"]),
            admin: true,
            max_leases: None,
            max_bytes: None,
        };
        let rules = config.unwrap().access.unwrap();
        assert_eq!((&rules[0], rules[1].name.as_str()), (&web, "other"));
        assert_eq!((rules[1].max_leases, rules[1].max_bytes), (Some(7), Some(2_048)));
        assert_eq!(parsed("").unwrap().access, None);
        for empty in ["access: {}", "access:", "access: ~", "access:\n  # a: {uid: 1, read: a}"] {
            assert_eq!(parsed(empty).unwrap().access, Some(Vec::new()), "{empty:?}");
        }
    }

    #[test]
    fn mistakes_are_reported_with_their_places() {
        for (access, line, column, word) in [
            ("access: [a]", 4, 9, "section"),
            ("access:\n  root: {uid: 1, read: a}", 5, 3, "reserved"),
            ("access:\n  a: {read: a}", 5, 6, "matches nobody"),
            ("access:\n  a: {uid: 1}", 5, 6, "allows nothing"),
            ("access:\n  a: {user: '', read: a}", 5, 13, "user of this host"),
            ("access:\n  a: {uid: 65534, read: a}", 5, 12, "never matches"),
            ("access:\n  a: {uid: \"1\", read: a}", 5, 12, "a number"),
            ("access:\n  a: {uid: 4294967295, read: a}", 5, 12, "a number"),
            ("access:\n  a: {uids: 2-1, read: a}", 5, 13, "a range"),
            ("access:\n  a: {uids: \"+1-2\", read: a}", 5, 13, "a range"),
            ("access:\n  a: {uid: 1, read: [x, \"a*b\"]}", 5, 25, "at the end"),
            ("access:\n  a: {uid: 1, write: \"\"}", 5, 22, "no name"),
            ("access:\n  a: {uid: 1, lock: [1]}", 5, 22, "in quotes"),
            ("access:\n  a: {uid: 1, may: x}", 5, 15, "unknown key"),
            ("access:\n  a: {unit: web, read: a}", 5, 13, "systemd unit"),
            ("access:\n  a: {cgroup: x/y, read: a}", 5, 15, "control group"),
            ("access:\n  a: {cgroup: /x/../y, read: a}", 5, 15, "control group"),
            ("access:\n  a: {uid: 1, admin: 1}", 5, 22, "true or false"),
            ("access:\n  a: {uid: 1, lock: a, max_leases: -1}", 5, 36, "a number"),
            ("access:\n  a: {uid: 1, lock: a, max_bytes: 1MiB}", 5, 6, "has none"),
            ("access:\n  a: {uid: 0, lock: a, max_leases: 1}", 5, 6, "cannot limit"),
            ("access:\n  a: {uid: 1, admin: true, max_leases: 1}", 5, 6, "cannot limit"),
            ("access:\n  a: {uid: 1, read: a}\n  a: {uid: 2, read: a}", 6, 3, "twice"),
        ] {
            let found = parsed(access).expect_err(access);
            assert_eq!(found.len(), 1, "{access}: {found:?}");
            let (at_line, at_column, message) = &found[0];
            assert_eq!((*at_line, *at_column), (line, column), "{access}: {message}");
            assert!(message.contains(word), "{access}: {message}");
        }
    }
}
