//! Forbids words that make pure folders impure, weaken tests, or refer to things
//! outside of the repository.

use quorumd_base::Feature;
use quorumd_engine::wire::FORMAT_MIN;

use crate::Violation;
use crate::layers;
use crate::paths::named;
use crate::source::{Source, line_of, word_positions};

/// Modules of the standard library that pure folders may not name.
const IMPURE_STD: &[&str] = &["env", "fs", "io", "net", "os", "process", "thread", "time"];
/// Other crates and types that pure folders may not name.
const IMPURE_WORDS: &[&str] = &["HashMap", "HashSet", "f32", "f64", "rand::", "tokio::"];
/// Crates that only these folders may use, so that no other folder depends on their types.
const CRATE_FOLDERS: &[(&str, &[&str])] = &[
    ("anyhow", &["ctl", "server/daemon", "supervisor/exit.rs", "bin"]),
    ("clap", &["ctl", "server/daemon", "bin"]),
    ("hyper", &["server/agent", "server/api", "server/sidecar", "ctl", "client"]),
    ("prometheus_client", &["server/api", "server/node", "server/telemetry"]),
    ("rcgen", &["server/pki"]),
    ("redb", &["engine/storage"]),
    ("sd_notify", &["support/systemd.rs"]),
    ("serde_yaml", &["support/yaml"]),
    ("tracing_subscriber", &["support/logging"]),
    ("x509_parser", &["server/pki"]),
];

/// The state machine and the decoders, which alone know the formats that are only replayed.
const REPLAYING_CODE: &[&str] =
    &["src/base/feature.rs", "src/base/names.rs", "src/engine/state/", "src/engine/wire/"];

/// Checks all rules about code.
pub fn check_code(source: &Source) -> Vec<Violation> {
    let mut violations = Vec::new();
    let tests = [
        ("#[ignore]", "an ignored test must say when it runs: `#[ignore = \"on request: …\"]`"),
        ("should_panic", "`should_panic` accepts any panic: assert on the error"),
    ];
    find(source, &source.code, &tests, &mut violations);
    if source.path != "src/base/locking.rs" {
        let poison = [("PoisonError", "use `quorumd_base::lock`, `read_lock` or `write_lock`")];
        find(source, &source.production_code, &poison, &mut violations);
    }
    violations.extend(check_crate_folders(source));
    violations.extend(check_format_comparisons(source));
    violations.extend(check_old_features(source));
    if layers::is_pure(&source.path) {
        violations.extend(check_pure(source));
    }
    violations
}

fn find(source: &Source, code: &str, words: &[(&str, &str)], violations: &mut Vec<Violation>) {
    for (word, text) in words {
        for at in word_positions(code, word) {
            violations.push(Violation::new(&source.path, line_of(code, at), *text));
        }
    }
}

fn check_crate_folders(source: &Source) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (name, allowed_folders) in CRATE_FOLDERS {
        if allowed_folders.iter().any(|folder| source.path.starts_with(&format!("src/{folder}"))) {
            continue;
        }
        for named in named(&source.production_code, name) {
            let line = line_of(&source.production_code, named.position);
            let text = format!("`{name}` is used in {allowed_folders:?} only");
            violations.push(Violation::new(&source.path, line, text));
        }
    }
    violations
}

/// Tests may compare formats with numbers, because that checks the table of features.
fn check_format_comparisons(source: &Source) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (at, line) in source.production_code.lines().enumerate() {
        let words: Vec<&str> = line.split_whitespace().collect();
        let compares = words.windows(3).any(|words| {
            ["format", "format()", "format.current"].iter().any(|name| words[0].ends_with(name))
                && ["<", "<=", "==", "!=", ">=", ">"].contains(&words[1])
                && words[2].starts_with(|digit| matches!(digit, '1'..='9'))
        });
        if compares {
            let text = "a format is compared with a number: name a feature of `base/feature.rs`";
            violations.push(Violation::new(&source.path, at + 1, text));
        }
    }
    violations
}

/// A feature that every served format has needs no check in the code that serves.
fn check_old_features(source: &Source) -> Vec<Violation> {
    if REPLAYING_CODE.iter().any(|path| source.path.starts_with(path)) {
        return Vec::new();
    }
    let code = &source.production_code;
    let is_new = |name: &str| {
        Feature::ALL.iter().any(|it| format!("{it:?}") == name && !it.is_in(FORMAT_MIN))
    };
    let uses = code.match_indices("Feature::").filter(|(at, prefix)| {
        let name = code[at + prefix.len()..].split(|it: char| !it.is_alphanumeric()).next();
        !name.is_some_and(is_new)
    });
    let text = "only the state machine and the decoders know formats that are only replayed";
    uses.map(|(at, _)| Violation::new(&source.path, line_of(code, at), text)).collect()
}

fn check_pure(source: &Source) -> Vec<Violation> {
    let mut violations = Vec::new();
    for named in named(&source.production_code, "std") {
        let module = named.segments.first().map_or("", String::as_str);
        // `storage/` opens the files for redb with permissions for their owner only. The errors of
        // redb contain those of the operating system.
        let granted =
            source.path.starts_with("src/engine/storage/") && ["fs", "io", "os"].contains(&module);
        let granted = granted || named.segments == ["time", "Duration"];
        if IMPURE_STD.contains(&module) && !granted {
            let line = line_of(&source.production_code, named.position);
            let text = format!("`std::{module}` in a pure folder: get the value as an argument");
            violations.push(Violation::new(&source.path, line, text));
        }
    }
    for word in IMPURE_WORDS {
        for at in word_positions(&source.production_code, word) {
            let text = format!("`{word}` in a pure folder: a run must follow from its seed");
            violations.push(Violation::new(
                &source.path,
                line_of(&source.production_code, at),
                text,
            ));
        }
    }
    violations
}

/// Checks all rules about text files.
pub fn check_text(path: &str, text: &str) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (at, line) in text.lines().enumerate() {
        // The words are concatenated here, so that this file does not violate its own rule.
        for mark in [concat!("TO", "DO"), concat!("FIX", "ME"), concat!("XX", "X")] {
            for position in word_positions(line, mark) {
                if !names_an_issue(&line[position + mark.len()..]) {
                    let text = format!("`{mark}` without the number of an issue (`{mark} #12`)");
                    violations.push(Violation::new(path, at + 1, text));
                }
            }
        }
        for folder in [concat!("/wo", "rk/"), concat!("/ro", "ot/"), concat!("/Us", "ers/")] {
            if line.contains(folder) {
                let text = format!("`{folder}` is a path of one machine");
                violations.push(Violation::new(path, at + 1, text));
            }
        }
    }
    violations
}

fn names_an_issue(rest: &str) -> bool {
    let rest = rest.trim_start_matches([' ', '(', ':']);
    rest.strip_prefix('#').is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use super::{check_code, check_text};
    use crate::source::Source;

    fn fires(path: &str, text: &str) -> Vec<String> {
        check_code(&Source::new(path, text)).into_iter().map(|violation| violation.text).collect()
    }

    #[track_caller]
    fn assert_fires(path: &str, text: &str, part: &str) {
        let violations = fires(path, text);
        assert!(violations.iter().any(|text| text.contains(part)), "{text}: {violations:?}");
    }

    #[track_caller]
    fn assert_silent(path: &str, text: &str) {
        assert_eq!(fires(path, text), Vec::<String>::new(), "{text}");
    }

    #[test]
    fn impure_words_fire_in_pure_folders_only() {
        for code in [
            "use std::time::Instant;",
            "use std::{fmt, thread};",
            "let a = std::fs::read(b);",
            "use std::net::TcpStream;",
            "use std::collections::HashMap;",
            "let a: f64 = 1.0;",
            "fn f(x: f32) {}",
            "let a = rand::random();",
        ] {
            assert_fires("src/engine/raft/x.rs", code, "in a pure folder");
            assert_silent("src/server/node/x.rs", code);
            assert_silent("src/engine/raft/x_test.rs", code);
        }
        assert_silent(
            "src/engine/raft/x.rs",
            "use std::collections::BTreeMap; let operand: u64 = 1;",
        );
    }

    #[test]
    fn a_crate_outside_of_its_folder_fires() {
        assert_fires("src/engine/wire/x.rs", "use redb::Database;", "`redb` is used in");
        assert_fires("src/lib.rs", "fn f(a: redb::Database) {}", "`redb` is used in");
        assert_silent("src/engine/storage/x.rs", "use redb::Database;");
        assert_silent("src/server/node/x_test.rs", "use redb::Database;");
    }

    #[test]
    fn tests_that_prove_nothing_fire() {
        assert_fires("tests/x.rs", "#[test]\n#[ignore]\nfn f() {}", "ignored");
        assert_fires("src/engine/raft/x_test.rs", "#[should_panic]\nfn f() {}", "should_panic");
    }

    #[test]
    fn a_bare_format_number_fires() {
        assert_fires("src/engine/state/x.rs", "if self.format >= 2 {}", "name a feature");
        assert_fires("src/server/api/x.rs", "let a = machine.format() < 3;", "name a feature");
        assert_silent("src/engine/state/x.rs", "if Feature::Authors.is_in(self.format) {}");
    }

    #[test]
    fn an_old_feature_fires_outside_of_the_code_that_replays() {
        for code in ["if Feature::CandidateTtls.is_in(format) {}", "use base::Feature::{Owners};"] {
            assert_fires("src/engine/replica/x.rs", code, "only replayed");
            assert_fires("src/server/api/x.rs", code, "only replayed");
            assert_silent("src/engine/state/x.rs", code);
            assert_silent("src/engine/wire/x.rs", code);
        }
    }

    #[test]
    fn marks_without_an_issue_fire() {
        let mark = concat!("TO", "DO");
        assert_eq!(check_text("a", &format!("// {mark}: later")).len(), 1);
        assert_eq!(check_text("a", &format!("// {mark} #12: later, {mark}(#3)")).len(), 0);
        assert_eq!(check_text("a", "METHODOLOGY").len(), 0);
    }

    #[test]
    fn paths_of_one_machine_fire() {
        assert_eq!(check_text("a.md", concat!("see /wo", "rk/main")).len(), 1);
        assert_eq!(check_text("a.md", "see /var/lib/quorumd and /etc/quorumd").len(), 0);
    }
}
