//! Checks which folder inside a package may import which. Cargo checks this between the packages.
//!
//! The table `LAYERS` is ordered bottom-up: a folder may import only folders that are listed before
//! it. A new entry is a commit of its own, with its reason.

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
    ("server/api", "support client::messages engine::state engine::watch engine::replica \
        engine::wire::Backup* engine::wire::BOLT_* \
        server::pki::agent_key server::pki::Urgency \
        server::node server::enroll server::host server::telemetry"),
    ("server/agent", "support client::messages engine::replica server::pki server::peer::resolve \
        server::node::Clock server::host server::api::for_agent"),
    // A file that is the same on all hosts leaves names and addresses to the node's other files.
    ("server/config", "support::secrets support::yaml engine::*::*Options server::*::*Options \
        server::telemetry::Log* server::pki server::enroll::MemberFile server::node::saved_ips \
        server::peer::own_ips"),
    // `ctl` uses the daemon only through `client`. It checks the backups that it writes and reads.
    ("ctl", "support client supervisor engine::wire::Backup*"),
    ("server/daemon", "support engine client server"),
];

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
    let is_top = layer.is_some_and(|(folder, _)| *path == format!("src/{folder}/mod.rs"));
    let escapes = code.match_indices(if is_top { "super::" } else { "super::super::" });
    let escapes = escapes.map(|(at, _)| (at, "write this path from `crate`".to_owned()));
    forbidden
        .chain(escapes)
        .map(|(at, text)| Violation::new(path, line_of(code, at), text))
        .collect()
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
        ("src/bin/quorumd.rs", "quorumd_server::node::run();", 1),
        ("src/bin/quorumctl.rs", "quorumd_server::daemon::run();", 1),
        ("examples/a.rs", "use quorumd::{client::Client, base::Span};", 1),
    ] {
        assert_eq!(check(&Source::new(path, code)).len(), violations, "{path}: {code}");
    }
}
