//! Checks which folder inside a package may import which. Cargo checks this between the packages.
//!
//! The table `LAYERS` is ordered bottom-up: a folder may import only folders that are listed before
//! it. `SERVER_FOLDERS` continues that order to every depth of the server. A new entry is a commit
//! of its own, with its reason.

use std::collections::BTreeMap;

use crate::Violation;
use crate::paths::{NamedPath, named};
use crate::source::{Source, line_of};

const PACKAGES: [&str; 7] = ["base", "client", "ctl", "engine", "server", "supervisor", "support"];

/// Each folder below `src/`, and what it may import besides `base`: packages, modules, single
/// items, or items with a beginning (`Backup*`) or an ending (`*Options`).
#[rustfmt::skip]
const LAYERS: &[(&str, &str)] = &[
    ("base", ""),
    ("support", ""),
    ("engine/raft", ""),
    ("engine/state", ""),
    ("engine/watch", "engine::state"),
    ("engine/wire", "engine::raft engine::state"),
    ("engine/storage", "engine::raft engine::state engine::wire"),
    ("engine/replica", "engine"),
    ("engine/bootstrap", "engine::raft engine::state engine::wire engine::replica::Now"),
    ("engine/split_brain", "engine::raft engine::state engine::wire"),
    ("client/messages", ""),
    ("client", "support::os"),
    ("supervisor", "support client"),
    ("server/pki", "support::os"),
    // `peer` uses only the sender of a Raft message, to compare it with the certificate.
    ("server/peer", "support engine::raft engine::wire server::pki"),
    ("server/node", "support engine server::pki server::peer"),
    ("server/enroll", "support client::messages engine server::pki server::peer server::node"),
    ("server/host", "support::os support::socket_owner support::systemd engine::state \
        engine::watch engine::replica server::node"),
    ("server/telemetry", "support::logging engine::raft engine::replica server::node"),
    ("server/sidecar", "support client::messages engine::state engine::watch engine::replica \
        server::node server::host"),
    ("server/api", "support client::messages engine::state engine::watch engine::replica \
        engine::bootstrap engine::split_brain engine::wire::Backup* engine::wire::BOLT_* \
        server::pki::agent_key server::pki::Urgency server::peer::transport \
        server::node server::enroll server::host server::telemetry server::sidecar"),
    // Of a member's API, an agent needs only the table of routes.
    ("server/agent", "support client::messages engine::replica server::pki server::peer::resolve \
        server::peer::transport server::node::Clock server::host server::sidecar \
        server::api::routes::route"),
    // A file that is the same on all hosts leaves names and addresses to the node's other files.
    ("server/config", "support::secrets support::yaml engine::*::*Options server::*::*Options \
        server::telemetry::Log* server::pki server::enroll::MemberFile server::node::saved_ips \
        server::peer::transport::own_ips"),
    // `ctl` uses the daemon only through `client`. It checks the backups that it writes and reads.
    ("ctl", "support client supervisor engine::wire::Backup*"),
    ("server/daemon", "support engine client server"),
];

/// All folders of the server. A folder follows its subfolders, so they cannot import it.
#[rustfmt::skip]
const SERVER_FOLDERS: &[&str] = &[
    "pki",
    "peer/transport", "peer",
    "node/process", "node/identity", "node/handle", "node/threads", "node",
    "enroll/state", "enroll/members", "enroll/certificates", "enroll",
    "host",
    "telemetry",
    "sidecar/http", "sidecar",
    "api/tables", "api/context", "api/rights",
    "api/keys", "api/queues", "api/locks", "api/services", "api/elections", "api/leases",
    "api/members", "api/backup", "api/etcd/wire", "api/etcd", "api/health", "api/admin",
    "api/routes", "api/agents", "api/listeners", "api",
    "agent",
    "config",
    "daemon/process", "daemon/files", "daemon",
];
/// Largest number of files in a folder of the server, without tests and `mod.rs`.
const FOLDER_FILES_MAX: usize = 20;

/// The code that may not use clocks, threads, files, sockets, floats, unordered maps or unseeded
/// randomness, because the simulator or golden scripts run it.
const PURE: &[&str] = &[
    "src/base/",
    "src/ctl/generator/drop_ins.rs",
    "src/ctl/generator/names.rs",
    "src/ctl/generator/settings.rs",
    "src/ctl/generator/units.rs",
    "src/engine/",
    "src/supervisor/fence/schedule.rs",
    "src/supervisor/machine.rs",
    "src/supervisor/timing.rs",
    "src/supervisor/policy/",
    "src/supervisor/service/health.rs",
    "src/supervisor/unit/lifecycle.rs",
    "src/supervisor/unit/stop_command.rs",
    "src/supervisor/unit/stop_order.rs",
    "src/supervisor/unit/stop_progress.rs",
];

/// The programs outside of the library, and what they may import from it.
const PROGRAMS: &[(&str, &str)] = &[
    ("src/bin/quorumctl.rs", "ctl"),
    ("src/bin/quorumd.rs", "base server::daemon"),
    ("examples/", "client"),
];

pub fn is_pure(path: &str) -> bool {
    PURE.iter().any(|pure| path.starts_with(pure))
}

/// Checks all imports of a file.
pub fn check(source: &Source) -> Vec<Violation> {
    let (path, code) = (&source.path, &source.production_code);
    if source.is_test {
        return Vec::new();
    }
    let layer = LAYERS.iter().find(|(folder, _)| path.starts_with(&format!("src/{folder}/")));
    let allowed = match (PROGRAMS.iter().find(|(it, _)| path.starts_with(it)), layer) {
        (Some((_, allowed)), _) => (*allowed).to_owned(),
        (_, Some((own, allowed))) => {
            format!("base {} {allowed}", own.replace('/', "::"))
        }
        _ if path.ends_with("/lib.rs") => {
            return Vec::new();
        }
        _ => return vec![Violation::new(path, 1, "its folder is not in tests/tidy/layers.rs")],
    };
    let is_allowed =
        |it: &NamedPath| allowed.split_whitespace().any(|one| permits(one, &it.segments));
    let forbidden = imports(code, path).into_iter().filter(|import| !is_allowed(import));
    let forbidden =
        forbidden.map(|it| (it.position, format!("may not import `{}`", it.segments.join("::"))));
    // The table does not cover paths that leave the folder through `super`.
    let is_top = layer.is_some_and(|(folder, _)| *path == format!("src/{folder}/mod.rs"))
        || (path.starts_with("src/server/") && path.ends_with("/mod.rs"));
    let escapes = code.match_indices(if is_top { "super::" } else { "super::super::" });
    let escapes = escapes.map(|(at, _)| (at, "write this path from `crate`".to_owned()));
    forbidden
        .chain(upward_imports(code, path))
        .chain(escapes)
        .map(|(at, text)| Violation::new(path, line_of(code, at), text))
        .collect()
}

/// Returns the imports of a file of the server that name a later folder of `SERVER_FOLDERS`. A
/// re-export belongs to the folder that makes it, so it hides nothing.
fn upward_imports(code: &str, file: &str) -> Vec<(usize, String)> {
    let Some(folder) = server_folder(file) else { return Vec::new() };
    let Some(own) = SERVER_FOLDERS.iter().position(|it| *it == folder) else {
        return vec![(0, "its folder is not in `SERVER_FOLDERS`".to_owned())];
    };

    let upward = |import: NamedPath| {
        let path = import.segments.join("/") + "/";
        let rank = SERVER_FOLDERS.iter().position(|it| path.starts_with(&format!("{it}/")))?;
        let is_visibility = code[..import.position].ends_with("pub(in ");
        let text = format!("`{folder}/` may not import `{}/`, a later layer", SERVER_FOLDERS[rank]);
        (rank > own && !is_visibility).then_some((import.position, text))
    };
    named(code, "crate").into_iter().filter_map(upward).collect()
}

fn server_folder(file: &str) -> Option<&str> {
    Some(file.strip_prefix("src/server/")?.rsplit_once('/')?.0)
}

/// Checks that the listing of each folder of the server fits on a screen.
pub fn check_folder_sizes(sources: &[Source]) -> Vec<Violation> {
    let files = sources.iter().filter(|it| !it.is_test && !it.path.ends_with("/mod.rs"));
    let mut counts = BTreeMap::new();
    for folder in files.filter_map(|it| server_folder(&it.path)) {
        *counts.entry(folder).or_insert(0) += 1;
    }
    counts.retain(|_, count| *count > FOLDER_FILES_MAX);

    let violation = |(folder, count)| {
        let text = format!("{count} files, at most {FOLDER_FILES_MAX}: make a subfolder");
        Violation::new(&format!("src/server/{folder}/mod.rs"), 1, text)
    };
    counts.into_iter().map(violation).collect()
}

/// Returns our own paths that the code of `file` names, each beginning with its package's folder. A
/// module that is imported as a whole (`use quorumd_engine::raft;`) stands for the items that are
/// named through it (`raft::Options`).
fn imports(code: &str, file: &str) -> Vec<NamedPath> {
    let mut paths = named(code, "quorumd");
    for package in PACKAGES {
        let is_own = file.starts_with(&format!("src/{package}/"));
        let root = if is_own { "crate".to_owned() } else { format!("quorumd_{package}") };
        for mut path in named(code, &root) {
            path.segments.insert(0, package.to_owned());
            paths.push(path);
        }
    }

    let expand = |import: NamedPath| {
        let items = import.segments.get(1).filter(|_| import.segments.len() == 2);
        let items = items.map(|module| named(code, module)).unwrap_or_default().into_iter();
        let items = items.filter(|item| !item.segments.is_empty());
        let full = |it: NamedPath| NamedPath {
            segments: [&import.segments[..], &it.segments].concat(),
            ..it
        };
        let items: Vec<NamedPath> = items.map(full).collect();
        if items.is_empty() { vec![import] } else { items }
    };
    paths.into_iter().filter(|it| !it.segments.is_empty()).flat_map(expand).collect()
}

/// Returns true if an entry of the table allows a path.
fn permits(allowed: &str, segments: &[String]) -> bool {
    allowed.split("::").enumerate().all(|(at, pattern)| {
        segments.get(at).is_some_and(|segment| match pattern.split_once('*') {
            Some((start, end)) => segment.starts_with(start) && segment.ends_with(end),
            None => segment == pattern,
        })
    })
}

#[test]
fn only_the_imports_of_the_table_are_allowed() {
    for (path, code, violations) in [
        ("src/engine/raft/x.rs", "use crate::state::Record;", 1),
        ("src/engine/watch/x.rs", "use quorumd_base::Span; use crate::{state::Record};", 0),
        ("src/base/x.rs", "fn f(x: quorumd_engine::raft::Entry) {}", 1),
        ("src/engine/raft/x.rs", "use quorumd_support::os::Backoff;", 1),
        ("src/engine/raft/x.rs", "//! See crate::state::Record.", 0),
        ("src/engine/raft/x_test.rs", "use crate::state::Record;", 0),
        ("src/utils/x.rs", "", 1),
        ("src/supervisor/x.rs", "use quorumd_ctl::Session;", 1),
        ("src/server/config/x.rs", "use quorumd_engine::raft; fn f(x: raft::Options) {}", 0),
        ("src/server/config/x.rs", "use quorumd_engine::raft; fn f(x: raft::Raft) {}", 1),
        ("src/engine/raft/x.rs", "use super::super::state::A;", 1),
        ("src/engine/raft/mod.rs", "use super::state::A;", 1),
        ("src/server/api/locks/x.rs", "use crate::api::queues::waiter;", 0),
        ("src/server/api/queues/x.rs", "use crate::api::{context, locks::lock};", 1),
        ("src/server/api/queues/x.rs", "use crate::api::Roster;", 1),
        ("src/server/api/queues/x.rs", "pub(in crate::api) fn f() {}", 0),
        ("src/server/api/queues/mod.rs", "use super::locks;", 1),
        ("src/server/api/etcd/wire/x.rs", "fn f(x: crate::api::etcd::call::Call) {}", 1),
        ("src/server/api/utils/x.rs", "", 1),
        ("src/bin/quorumd.rs", "quorumd_server::node::run();", 1),
        ("src/bin/quorumctl.rs", "quorumd_server::daemon::run();", 1),
        ("examples/a.rs", "use quorumd::{client::Client, base::Span};", 1),
    ] {
        assert_eq!(check(&Source::new(path, code)).len(), violations, "{path}: {code}");
    }
}

#[test]
fn each_folder_of_the_server_follows_its_subfolders() {
    for (rank, folder) in SERVER_FOLDERS.iter().enumerate() {
        let is_inside = |it: &&&str| it.starts_with(&format!("{folder}/"));
        assert_eq!(SERVER_FOLDERS[rank..].iter().find(is_inside), None);
    }
}

#[test]
fn a_folder_with_too_many_files_is_found() {
    let file = |number| Source::new(&format!("src/server/host/f{number}.rs"), "");
    let files = Vec::from_iter((0..=FOLDER_FILES_MAX).map(file));
    assert_eq!([&files[1..], &files].map(|it| check_folder_sizes(it).len()), [0, 1]);
}
