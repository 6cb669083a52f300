//! Checks that the manual's table of what differs behind an agent matches the tests.
//!
//! A test for both sidecars can learn which one it has only by naming a row of that table.

use std::collections::BTreeSet;

use crate::Violation;
use crate::links::Files;

const PAGE: &str = "docs/guides/agents.md";
const LIST: &str = "tests/daemon/both_sidecars.txt";
const HARNESSES: [&str; 2] = ["tests/daemon/support/sidecar.rs", "clients/python/tests/harness.py"];

/// Finds differences without a row, rows without a test, and filters that select no module.
pub fn check(files: &Files) -> Vec<Violation> {
    let rows = rows(&files[PAGE]);
    let mut untested = rows.clone();
    let mut violations = Vec::new();
    for (path, text) in files.iter().filter(|(path, _)| is_process_test(path)) {
        for (number, line) in (1..).zip(text.lines()) {
            for row in named_rows(line) {
                untested.remove(row);
                if !rows.contains(row) {
                    let text = format!("{row:?} is no row of \"What differs\" in {PAGE}");
                    violations.push(Violation::new(path, number, text));
                }
            }
            if line.contains("\"QUORUMD_SIDECAR\"") {
                violations.push(Violation::new(path, number, "call `differs` with a row instead"));
            }
        }
    }
    for row in untested {
        violations.push(Violation::new(PAGE, 1, format!("no test names the row {row:?}")));
    }

    for (number, filter) in (1..).zip(files[LIST].lines()) {
        let (module, test) = filter.rsplit_once("::").unwrap_or_default();
        let source = files.get(&format!("tests/daemon/{}.rs", module.replace("::", "/")));
        if !source.is_some_and(|source| source.contains(&format!("fn {test}"))) {
            violations.push(Violation::new(LIST, number, format!("{filter} selects no test")));
        }
    }
    violations
}

fn is_process_test(path: &str) -> bool {
    let is_test = path.starts_with("tests/daemon/") || path.starts_with("clients/python/tests/");
    is_test && !HARNESSES.contains(&path)
}

/// Returns the first cell of each row.
fn rows(page: &str) -> BTreeSet<&str> {
    let section = page.lines().skip_while(|line| *line != "## What differs");
    let table = section.skip_while(|line| !line.starts_with("|-")).skip(1);
    table.map_while(|line| line.split('|').nth(1)).map(str::trim).collect()
}

fn named_rows(line: &str) -> impl Iterator<Item = &str> {
    let calls = ["differs(", "members_only("].into_iter().flat_map(|call| line.match_indices(call));
    let calls = calls.filter(|(at, _)| !line[..*at].ends_with('_'));
    calls
        .filter_map(|(at, call)| line[at + call.len()..].split(')').next())
        .map(|row| row.trim_matches('"'))
}

#[test]
fn a_missing_row_an_untested_row_and_a_stale_filter_fire() {
    let count = |test: &str, filter: &str| {
        let page = "## What differs\n\n| topic |\n|---|\n| limits |\n\n| other |";
        let files = [(PAGE, page), (LIST, filter), ("tests/daemon/a.rs", test)];
        check(&files.map(|(path, text)| (path.to_owned(), text.to_owned())).into()).len()
    };
    assert_eq!(count(r#"fn b() { differs("limits") }"#, "a::b"), 0);
    assert_eq!(count(r#"fn b() { differs("limits") }"#, "a::c"), 1);
    assert_eq!(count(r#"fn b() { differs("other") }"#, "a::"), 2);
}
