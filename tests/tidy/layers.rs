//! Checks which folder may import which, and that it uses only what the other folder exports.
//!
//! The table `LAYERS` is the architecture. It is ordered bottom-up: a folder may import only
//! folders that are listed before it. A new entry is a commit of its own, with its reason.

use std::collections::{BTreeMap, BTreeSet};

use crate::Violation;
use crate::paths::{NamedPath, named};
use crate::source::{Source, line_of};

/// A folder under `src/`.
pub struct Layer {
    pub folder: &'static str,
    /// Allowed imports: whole folders, single items as `folder::item`, all items with an ending as
    /// `folder::*Options`, or all items with a beginning as `folder::Backup*`.
    pub may_import: &'static [&'static str],
    /// True if the folder may not use clocks, threads, files, sockets, floats, unordered maps or
    /// unseeded randomness.
    pub pure: bool,
}

const fn pure(folder: &'static str, may_import: &'static [&'static str]) -> Layer {
    Layer { folder, may_import, pure: true }
}

const fn impure(folder: &'static str, may_import: &'static [&'static str]) -> Layer {
    Layer { folder, may_import, pure: false }
}

/// The folders, bottom-up.
pub const LAYERS: &[Layer] = &[
    pure("base", &[]),
    pure("raft", &["base"]),
    pure("state", &["base"]),
    pure("watch", &["base", "state"]),
    pure("wire", &["base", "raft", "state"]),
    // The rows that are saved have the types of `state/`.
    pure("storage", &["base", "raft", "state", "wire"]),
    pure("replica", &["base", "raft", "state", "watch", "wire", "storage"]),
    impure("os", &[]),
    impure("pki", &["base", "os"]),
    // `peer/` uses only the sender of a Raft message, to compare it with the certificate.
    impure("peer", &["base", "raft", "wire", "os", "pki"]),
    impure(
        "node",
        &["base", "raft", "state", "watch", "wire", "storage", "replica", "os", "pki", "peer"],
    ),
    // `enroll/` uses `raft/` only to see whether this node leads.
    impure("enroll", &["base", "raft", "state", "wire", "replica", "os", "pki", "peer", "node"]),
    // The promises and request errors that `node/` returns have the types of `replica/`.
    impure("host", &["base", "state", "watch", "replica", "node"]),
    impure("file_watch", &[]),
    impure("telemetry", &["base", "raft", "replica", "node"]),
    impure("messages", &["base"]),
    // `api/` reads and writes backups, and gives each restore a random number.
    impure(
        "api",
        &[
            "base",
            "state",
            "watch",
            "wire::Backup*",
            "wire::BOLT_*",
            "replica",
            "os::millis_since_1970",
            "os::random_u64",
            "os::without_byte_order_mark",
            "node",
            "enroll",
            "host",
            "telemetry",
            "messages",
        ],
    ),
    impure("client", &["os", "messages"]),
    impure("yaml", &["base", "os"]),
    impure(
        "config",
        &[
            "base",
            "raft::*Options",
            "state::*Options",
            "watch::*Options",
            "wire::*Options",
            "storage::*Options",
            "replica::*Options",
            "pki::*Options",
            "peer::*Options",
            "node::*Options",
            "enroll::*Options",
            "host::*Options",
            "telemetry::*Options",
            "telemetry::LogFormat",
            "telemetry::LogLevel",
            "api::*Options",
            "yaml",
        ],
    ),
    // `files/` is a client of the daemon. It shares only the form of the log with the daemon.
    impure(
        "files",
        &[
            "base",
            "os",
            "file_watch",
            "telemetry::LogOptions",
            "telemetry::init_logging",
            "client",
            "yaml",
        ],
    ),
    impure("address", &["base", "yaml"]),
    // `cli/` checks the backups that it writes and reads, and who connects to its FleetLock port.
    impure(
        "cli",
        &[
            "base::JOB_KEY_PREFIX",
            "base::is_reserved",
            "wire::Backup*",
            "os",
            "host::Caller",
            "client",
            "files",
            "address",
            "messages",
        ],
    ),
    impure(
        "daemon",
        &[
            "base",
            "raft",
            "state",
            "watch",
            "wire",
            "storage",
            "replica",
            "os",
            "pki",
            "peer",
            "node",
            "enroll",
            "host",
            "file_watch",
            "telemetry",
            "messages",
            "api",
            "client",
            "config",
            "cli",
        ],
    ),
];

/// Modules that other folders may name directly, besides the exports of `mod.rs`.
const PUBLIC_MODULES: &[(&str, &str)] =
    &[("base", "limits"), ("base", "mutation"), ("yaml", "values")];

/// The folders that programs outside of the library may use.
const PROGRAMS: &[(&str, &[&str])] = &[("bin", &["cli", "daemon"]), ("examples", &["client"])];

/// Checks all rules about imports.
pub fn check(sources: &[Source]) -> Vec<Violation> {
    let modules = modules(sources);
    let mut edges = BTreeSet::new();
    let mut violations = Vec::new();
    for source in sources {
        violations.extend(check_super_paths(source));
        violations.extend(check_programs(source));
        let Some(folder) = source.folder().filter(|_| source.path.starts_with("src/")) else {
            continue;
        };
        if folder == "bin" {
            continue;
        }
        let Some(layer) = LAYERS.iter().find(|layer| layer.folder == folder) else {
            let text = format!("`{folder}` is not in the table of layers in tests/tidy/layers.rs");
            violations.push(Violation::new(&source.path, 1, text));
            continue;
        };
        for named in imports(source) {
            let line = line_of(&source.production_code, named.position);
            let target = &named.segments[0];
            if target == folder || !modules.contains_key(target.as_str()) {
                continue;
            }
            edges.insert((folder.to_owned(), target.clone()));
            if !layer.may_import.iter().any(|allowed| permits(allowed, &named.segments)) {
                let path = named.segments.join("::");
                let text =
                    format!("`{folder}` may not import `{path}`: not in the table of layers");
                violations.push(Violation::new(&source.path, line, text));
            }
            violations.extend(check_private_files(source, line, &named.segments, &modules));
        }
    }
    violations.extend(check_mutual(&edges));
    violations
}

/// Returns the paths under `crate` that a file names. If the file imports a whole folder (`use
/// crate::raft;`), the items that it names through the folder (`raft::Options`) are returned
/// instead.
fn imports(source: &Source) -> Vec<NamedPath> {
    let mut found = Vec::new();
    for import in named(&source.production_code, "crate") {
        match import.segments.as_slice() {
            [] => {}
            [folder] => {
                let by_folder = named(&source.production_code, folder).into_iter();
                let items = by_folder.filter(|item| !item.segments.is_empty());
                let before = found.len();
                found.extend(items.map(|item| NamedPath {
                    position: item.position,
                    segments: [folder.clone()].into_iter().chain(item.segments).collect(),
                }));
                if found.len() == before {
                    found.push(import);
                }
            }
            _ => found.push(import),
        }
    }
    found
}

/// Returns the module names of each folder.
fn modules(sources: &[Source]) -> BTreeMap<&str, BTreeSet<&str>> {
    let mut modules: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for source in sources {
        let Some((folder, rest)) =
            source.path.strip_prefix("src/").and_then(|rest| rest.split_once('/'))
        else {
            continue;
        };
        let name = rest.split('/').next().unwrap_or(rest);
        modules.entry(folder).or_default().insert(name.strip_suffix(".rs").unwrap_or(name));
    }
    modules
}

/// Returns true if an entry of the table allows a path.
fn permits(allowed: &str, segments: &[String]) -> bool {
    let (folder, part) = allowed.split_once("::").unwrap_or((allowed, ""));
    let item = segments.get(1).map_or("", String::as_str);
    segments[0] == folder
        && match part.strip_prefix('*') {
            Some(ending) => item.ends_with(ending),
            None => match part.strip_suffix('*') {
                Some(beginning) => item.starts_with(beginning),
                None => part.is_empty() || part == item,
            },
        }
}

/// Reports a path into the files of another folder. That folder may split or merge its files at any
/// time.
fn check_private_files(
    source: &Source,
    line: usize,
    segments: &[String],
    modules: &BTreeMap<&str, BTreeSet<&str>>,
) -> Option<Violation> {
    let (folder, item) = (segments[0].as_str(), segments.get(1)?.as_str());
    let is_file = modules.get(folder)?.contains(item) && segments.len() > 2;
    let is_public = PUBLIC_MODULES.contains(&(folder, item));
    (is_file && !is_public).then(|| {
        let text = format!(
            "`crate::{}` reaches into the files of `{folder}`: use what its mod.rs exports",
            segments.join("::")
        );
        Violation::new(&source.path, line, text)
    })
}

/// Reports paths that leave the folder by `super`, because the table does not cover them.
fn check_super_paths(source: &Source) -> Vec<Violation> {
    let mut positions: Vec<usize> =
        source.production_code.match_indices("super::super::").map(|(at, _)| at).collect();
    if source.path.ends_with("/mod.rs") && source.path.matches('/').count() == 2 {
        positions.extend(source.production_code.match_indices("super::").map(|(at, _)| at));
    }
    let text = "leaves its folder through `super`: use `crate::folder::Item`";
    let place = |at| Violation::new(&source.path, line_of(&source.production_code, at), text);
    positions.into_iter().map(place).collect()
}

fn check_programs(source: &Source) -> Vec<Violation> {
    let folder = source.folder().unwrap_or_default();
    let Some((_, allowed)) = PROGRAMS.iter().find(|(outside, _)| *outside == folder) else {
        return Vec::new();
    };
    named(&source.production_code, "quorumd")
        .into_iter()
        .filter(|named| !named.segments.first().is_some_and(|f| allowed.contains(&f.as_str())))
        .map(|named| {
            let line = line_of(&source.production_code, named.position);
            let text = format!("{folder} may use {allowed:?} of the library only");
            Violation::new(&source.path, line, text)
        })
        .collect()
}

/// Reports two folders that import each other, because they are really one folder.
fn check_mutual(edges: &BTreeSet<(String, String)>) -> Vec<Violation> {
    edges
        .iter()
        .filter(|(from, to)| from < to && edges.contains(&(to.clone(), from.clone())))
        .map(|(from, to)| {
            Violation::new(
                &format!("src/{from}"),
                1,
                format!("`{from}` and `{to}` import each other"),
            )
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::{LAYERS, check};
    use crate::source::Source;

    /// Returns the violations of a file in a small tree of other files.
    fn fires(path: &str, code: &str) -> Vec<String> {
        let mut sources: Vec<Source> = ["base/ids", "base/limits", "state/keys", "messages/kv"]
            .iter()
            .chain(&["raft/log", "watch/mod", "storage/mod", "api/route"])
            .map(|path| Source::new(&format!("src/{path}.rs"), "//! Empty.\n"))
            .collect();
        sources.push(Source::new(path, code));
        check(&sources).into_iter().map(|violation| violation.text).collect()
    }

    #[track_caller]
    fn assert_fires(path: &str, code: &str, part: &str) {
        let violations = fires(path, code);
        assert!(violations.iter().any(|text| text.contains(part)), "{code}: {violations:?}");
    }

    #[track_caller]
    fn assert_silent(path: &str, code: &str) {
        assert_eq!(fires(path, code), Vec::<String>::new(), "{code}");
    }

    /// If each folder imports only folders that are listed before it, no two can import each other.
    #[test]
    fn the_table_only_points_down() {
        for (position, layer) in LAYERS.iter().enumerate() {
            for allowed in layer.may_import {
                let folder = allowed.split("::").next().unwrap_or(allowed);
                let below = LAYERS[..position].iter().any(|lower| lower.folder == folder);
                assert!(below, "`{}` may import `{folder}`, which is not below it", layer.folder);
            }
        }
    }

    #[test]
    fn an_import_upwards_fires() {
        assert_fires("src/raft/x.rs", "use crate::state::Record;", "`raft` may not import `state");
        assert_fires(
            "src/state/x.rs",
            "use crate::{base::Span, watch::Cursor};",
            "`watch::Cursor`",
        );
        assert_fires("src/base/x.rs", "fn f(x: crate::raft::Entry) {}", "`raft::Entry`");
        assert_silent("src/watch/x.rs", "use crate::{base::Span, state::Record};");
    }

    #[test]
    fn tests_and_comments_may_name_anything() {
        assert_silent("src/raft/x.rs", "//! See crate::state::Record.\n");
        assert_silent("src/raft/x.rs", "#[cfg(test)]\nmod tests { use crate::state::Record; }");
        assert_silent("src/raft/x_test.rs", "use crate::state::Record;");
    }

    #[test]
    fn an_unknown_folder_fires() {
        assert_fires("src/utils/x.rs", "", "`utils` is not in the table");
    }

    #[test]
    fn a_deep_import_fires() {
        assert_fires("src/watch/x.rs", "use crate::state::keys::Keys;", "reaches into the files");
        assert_fires("src/watch/x.rs", "use crate::state; fn f(x: state::keys::K) {}", "reaches");
        assert_silent("src/state/x.rs", "use crate::state::keys::Keys;");
        assert_silent("src/raft/x.rs", "use crate::base::limits::KEY_BYTES_MAX;");
    }

    #[test]
    fn parts_of_a_folder_can_be_allowed_alone() {
        assert_silent("src/client/x.rs", "use crate::messages::Problem;");
        assert_fires("src/client/x.rs", "use crate::api::Server;", "`client` may not import");
        assert_fires("src/client/x.rs", "use crate::api::route::Route;", "`client` may not import");
        assert_silent("src/config/x.rs", "use crate::raft::Options; use crate::api::ApiOptions;");
        assert_silent("src/config/x.rs", "use crate::raft; fn f() -> raft::Options { a() }");
        assert_fires("src/config/x.rs", "use crate::raft; fn f(x: raft::Raft) {}", "`raft::Raft`");
        assert_fires("src/config/x.rs", "use crate::raft::Raft;", "`config` may not import");
    }

    #[test]
    fn mutual_imports_fire() {
        let violations = super::check(&[
            Source::new("src/raft/a.rs", "use crate::state::A;"),
            Source::new("src/state/b.rs", "use crate::raft::B;"),
        ]);
        let texts: Vec<String> = violations.into_iter().map(|violation| violation.text).collect();
        assert!(texts.contains(&"`raft` and `state` import each other".to_owned()), "{texts:?}");
    }

    #[test]
    fn climbing_out_of_the_folder_fires() {
        assert_fires("src/raft/x.rs", "use super::super::state::A;", "leaves its folder");
        assert_fires("src/raft/mod.rs", "use super::state::A;", "leaves its folder");
        assert_silent("src/raft/x.rs", "use super::log::Log;");
    }

    #[test]
    fn programs_use_their_part_of_the_library() {
        assert_fires("src/bin/quorumd.rs", "quorumd::node::run();", "bin may use");
        assert_silent("src/bin/quorumd.rs", "quorumd::daemon::run();");
        assert_fires("examples/a.rs", "use quorumd::{client::Client, base::Span};", "examples may");
        assert_silent("examples/a.rs", "use quorumd::client::Client;");
    }
}
