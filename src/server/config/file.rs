//! The schema: the keys of a file, and the rules for each value by itself.
//!
//! `check` compares the values with each other and adds defaults.

use std::net::SocketAddr;

use quorumd_base::{Span, limits};
use quorumd_support::yaml::{
    Node, NodeIndex, Report, Section, Setting, Value, found, path, read_text, read_texts, values,
};

use super::options::MemberRole;
use super::{Agents, access, agents, declared};
use crate::host::AccessRuleOptions;
use crate::telemetry::{LogFormat, LogLevel};

/// The settings of one file.
pub(super) struct File {
    /// The position of the whole file, for reports of missing keys.
    pub at: NodeIndex,
    pub cluster: Setting<String>,
    pub name: Setting<String>,
    pub listen: Setting<SocketAddr>,
    pub members: Members,
    pub declared: Option<declared::Settings>,
    /// The position of the section, if there is one.
    pub tls: Option<NodeIndex>,
    pub tls_cert: Setting<String>,
    pub tls_key: Setting<String>,
    pub tls_ca: Setting<String>,
    pub tls_renew: Setting<bool>,
    /// The position of the section, if there is one.
    pub ca: Option<NodeIndex>,
    pub ca_dir: Setting<String>,
    pub certificate_life: Setting<Span>,
    pub data_dir: Setting<String>,
    pub socket_path: Setting<String>,
    pub socket_mode: Setting<u32>,
    pub socket_group: Setting<String>,
    /// The position of the section, if there is one.
    pub http: Option<NodeIndex>,
    pub http_listen: Setting<SocketAddr>,
    pub http_auth: Setting<HttpAuth>,
    pub http_token_file: Setting<String>,
    pub etcd_listen: Setting<SocketAddr>,
    pub metrics: MetricsSettings,
    pub election_timeout: Setting<Span>,
    pub heartbeat_interval: Setting<Span>,
    pub witness: Setting<bool>,
    pub retained_entries: Setting<u64>,
    pub retained_bytes: Setting<u64>,
    pub snapshot_rate: Setting<u64>,
    pub history_revisions: Setting<u64>,
    pub history_bytes: Setting<u64>,
    pub history_age: Setting<Span>,
    pub store_bytes: Setting<u64>,
    pub limits: LimitSettings,
    pub disk_reserve_bytes: Setting<u64>,
    pub log_level: Setting<LogLevel>,
    pub log_format: Setting<LogFormat>,
    pub access: Option<Vec<AccessRuleOptions>>,
    pub agents: Agents,
    pub shutdown_grace: Setting<Span>,
}

/// How the loopback port identifies its callers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HttpAuth {
    Token,
    User,
}

/// The section `metrics`.
pub(super) struct MetricsSettings {
    pub listen: Setting<SocketAddr>,
    pub elections: Vec<String>,
}

/// The section `limits`.
pub(super) struct LimitSettings {
    pub key_bytes: Setting<u64>,
    pub value_bytes: Setting<u64>,
    pub request_bytes: Setting<u64>,
    pub txn_operations: Setting<u64>,
    pub connections: Setting<u64>,
}

/// The section `members`.
pub(super) struct Members {
    /// The position of the section, if there is one.
    pub at: Option<NodeIndex>,
    /// True if all members could be read. Otherwise the list is not checked as a whole.
    pub whole: bool,
    pub list: Vec<MemberSetting>,
}

/// One member, as the file lists it.
pub(super) struct MemberSetting {
    pub name: String,
    pub address: Setting<String>,
    pub role: MemberRole,
}

/// Minimum and maximum lifetime of a certificate in milliseconds. Only tests need the minimum.
const CERTIFICATE_LIFE: (u64, u64) = (5_000, 10 * 8_760 * 3_600_000);
/// Maximum number of names in `metrics.elections`.
const METRICS_ELECTIONS_MAX: usize = 256;

/// Reads the whole tree.
pub(super) fn read(root: &Node, report: &mut Report) -> File {
    let mut top = Section::open("", Some(root), report);
    let tls = top.take("tls");
    let ca = top.take("ca");
    let socket = top.take("socket");
    let http = top.take("http");
    let raft = top.take("raft");
    let history = top.take("history");
    let mut quota = Section::open("quota", top.take("quota"), report);
    let limits = top.take("limits");
    let mut disk = Section::open("disk", top.take("disk"), report);
    let mut log = Section::open("log", top.take("log"), report);
    let members = top.take("members");
    let access = top.take("access");

    let tls_at = tls.map(|node| node.at);
    let mut tls = Section::open("tls", tls, report);
    let mut ca_section = Section::open("ca", ca, report);
    let mut socket = Section::open("socket", socket, report);
    let mut http_section = Section::open("http", http, report);
    let mut raft = Section::open("raft", raft, report);
    let mut history = Section::open("history", history, report);

    let file = File {
        at: root.at,
        cluster: top.text("cluster", report, values::name),
        name: top.text("name", report, values::name),
        listen: top.text("listen", report, values::listen),
        members: read_members(members, report),
        tls: tls_at,
        tls_cert: tls.text("cert", report, path),
        tls_key: tls.text("key", report, path),
        tls_ca: tls.text("ca", report, path),
        tls_renew: tls.text("renew", report, renew),
        ca: ca.map(|node| node.at),
        ca_dir: ca_section.text("dir", report, path),
        certificate_life: ca_section.duration("certificate_life", report, CERTIFICATE_LIFE),
        data_dir: top.text("data_dir", report, path),
        socket_path: socket.text("path", report, path),
        socket_mode: socket.mode("mode", report),
        socket_group: socket.text("group", report, group),
        http: http.map(|node| node.at),
        http_listen: http_section.text("listen", report, loopback),
        http_auth: http_section.text("auth", report, http_auth),
        http_token_file: http_section.text("token_file", report, path),
        etcd_listen: read_etcd(top.take("etcd"), report),
        metrics: read_metrics(top.take("metrics"), report),
        election_timeout: raft.duration("election_timeout", report, (100, 60_000)),
        heartbeat_interval: raft.duration("heartbeat_interval", report, (10, 20_000)),
        retained_entries: raft.number("retained_entries", report, (10, 100_000_000)),
        retained_bytes: raft.size("retained_bytes", report, (1 << 16, 1 << 34)),
        snapshot_rate: raft.size("snapshot_rate", report, (1 << 16, 1 << 34)),
        witness: raft.flag("witness", report),
        history_revisions: history.number("revisions", report, (1, 10_000_000)),
        history_bytes: history.size("bytes", report, (1 << 20, 1 << 34)),
        history_age: history.duration("age", report, (1_000, 8_760 * 3_600_000)),
        store_bytes: quota.size("store_bytes", report, (1 << 20, 1 << 36)),
        limits: read_limits(limits, report),
        disk_reserve_bytes: disk.size("reserve_bytes", report, (0, 1 << 40)),
        log_level: log.text("level", report, log_level),
        log_format: log.text("format", report, log_format),
        access: access::read(access, report),
        agents: agents::read(top.take("agents"), report),
        shutdown_grace: top.duration("shutdown_grace", report, (0, 600_000)),
        declared: declared::Settings::read(&mut top, report),
    };

    // Closing reports every key that was not read as unknown, so it must come last.
    for section in [top, tls, ca_section, socket, http_section, raft, history, quota, disk, log] {
        section.close(report);
    }
    file
}

fn read_etcd(node: Option<&Node>, report: &mut Report) -> Setting<SocketAddr> {
    let mut section = Section::open("etcd", node, report);
    let listen = section.text("listen", report, loopback);
    section.close(report);
    listen
}

fn read_metrics(node: Option<&Node>, report: &mut Report) -> MetricsSettings {
    let mut section = Section::open("metrics", node, report);
    let listen = section.text("listen", report, values::listen);
    let list = section.take("elections");
    section.close(report);

    // A template produces an empty list for a host without elections.
    let is_empty = |list: &Node| matches!(&list.value, Value::List(names) if names.is_empty());
    let Some(list) = list.filter(|list| !is_empty(list)) else {
        return MetricsSettings { listen, elections: Vec::new() };
    };

    if listen == Setting::Absent {
        let message = "`metrics.listen` is missing: the address that serves `metrics.elections`";
        report.errors.push((list.at, message.into()));
    }
    let elections = read_texts("metrics.elections", list, report, METRICS_ELECTIONS_MAX, election);
    MetricsSettings { listen, elections: elections.unwrap_or_default() }
}

fn read_limits(node: Option<&Node>, report: &mut Report) -> LimitSettings {
    let mut section = Section::open("limits", node, report);
    let at_most = |limit: usize| (1, limit as u64);
    let settings = LimitSettings {
        key_bytes: section.size("key_bytes", report, at_most(limits::KEY_BYTES_MAX)),
        value_bytes: section.size("value_bytes", report, at_most(limits::VALUE_BYTES_MAX)),
        request_bytes: section.size("request_bytes", report, at_most(limits::REQUEST_BYTES_MAX)),
        txn_operations: section.number(
            "txn_operations",
            report,
            at_most(limits::LARGE_TXN_OPERATIONS_MAX),
        ),
        connections: section.number("connections", report, (1, 65_536)),
    };
    section.close(report);
    settings
}

fn read_members(node: Option<&Node>, report: &mut Report) -> Members {
    let mut members = Members { at: None, whole: true, list: Vec::new() };
    let Some(node) = node else { return members };
    let Value::Map(pairs) = &node.value else {
        members.whole = false;
        report.errors.push((
            node.at,
            format!(
                "`members` must be a section with a name and an address for each member; found {}",
                found(&node.value)
            ),
        ));
        return members;
    };
    members.at = Some(node.at);

    if pairs.len() > limits::MEMBERS_MAX {
        members.whole = false;
        let most = limits::MEMBERS_MAX;
        report.errors.push((node.at, format!("`members` names at most {most} members")));
        return members;
    }

    for (key, value) in pairs {
        let before = report.errors.len();
        if let Setting::Given(at, name) = read_text("a member's name", key, report, values::name) {
            if members.list.iter().any(|other| other.name == name) {
                report.errors.push((at, format!("the member `{name}` appears twice")));
            } else {
                members.list.push(read_member(name, value, report));
            }
        }
        members.whole &= report.errors.len() == before;
    }
    members
}

fn read_member(name: String, node: &Node, report: &mut Report) -> MemberSetting {
    let path = format!("members.{name}");
    let Value::Map(_) = &node.value else {
        let address = read_text(&path, node, report, values::address);
        return MemberSetting { name, address, role: MemberRole::Voter };
    };
    let mut section = Section::open(&path, Some(node), report);
    let address = section.text("address", report, values::address);
    let role = section.text("role", report, role).or(MemberRole::Voter);
    if address == Setting::Absent {
        report.errors.push((node.at, format!("`{path}.address` is missing")));
    }
    section.close(report);
    MemberSetting { name, address, role }
}

fn renew(text: &str) -> Result<bool, String> {
    match text {
        "auto" => Ok(true),
        "off" => Ok(false),
        _ => Err("\"auto\" or \"off\"".into()),
    }
}

fn group(text: &str) -> Result<String, String> {
    let good = !text.is_empty()
        && text.len() <= 64
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.$".contains(&byte));
    if good { Ok(text.to_owned()) } else { Err("the name or number of a group".into()) }
}

fn loopback(text: &str) -> Result<SocketAddr, String> {
    values::listen(text)
        .ok()
        .filter(|address| address.ip().is_loopback())
        .ok_or_else(|| "a loopback address with a port, such as \"127.0.0.1:7401\"".into())
}

fn http_auth(text: &str) -> Result<HttpAuth, String> {
    match text {
        "token" => Ok(HttpAuth::Token),
        "user" => Ok(HttpAuth::User),
        _ => Err("\"token\" or \"user\"".into()),
    }
}

fn election(text: &str) -> Result<String, String> {
    // A pattern, as in the access rules, would silently match nothing.
    let max = limits::NAME_BYTES_MAX;
    if text.is_empty() || text.len() > max || text.ends_with('*') {
        return Err(format!("the exact name of an election, of 1 to {max} bytes"));
    }
    Ok(text.to_owned())
}

fn role(text: &str) -> Result<MemberRole, String> {
    match text {
        "learner" => Ok(MemberRole::Learner),
        "voter" => Ok(MemberRole::Voter),
        _ => Err("\"voter\" or \"learner\"".into()),
    }
}

fn log_level(text: &str) -> Result<LogLevel, String> {
    match text {
        "error" => Ok(LogLevel::Error),
        "warn" => Ok(LogLevel::Warn),
        "info" => Ok(LogLevel::Info),
        "debug" => Ok(LogLevel::Debug),
        "trace" => Ok(LogLevel::Trace),
        _ => Err("one of error, warn, info, debug, trace".into()),
    }
}

fn log_format(text: &str) -> Result<LogFormat, String> {
    match text {
        "auto" => Ok(LogFormat::Auto),
        "journald" => Ok(LogFormat::Journald),
        "json" => Ok(LogFormat::Json),
        "text" => Ok(LogFormat::Text),
        _ => Err("one of auto, text, json, journald".into()),
    }
}
