//! Checks the dependencies and examples of the package.

use std::collections::BTreeSet;

use crate::Violation;

/// Checks that `docs/internals/dependencies.md` has one line for each direct dependency, and no
/// other lines.
pub fn check_dependencies(lock: &str, doc: &str) -> Vec<Violation> {
    const DOC: &str = "docs/internals/dependencies.md";
    let direct = direct_dependencies(lock);
    let mut explained = BTreeSet::new();
    let mut violations = Vec::new();
    for (at, line) in doc.lines().enumerate() {
        let Some(name) = line.strip_prefix("| `").and_then(|rest| rest.split('`').next()) else {
            continue;
        };
        let cells: Vec<&str> = line.trim_matches('|').split('|').map(str::trim).collect();
        if cells.len() != 4 || cells.iter().any(|cell| cell.is_empty()) {
            let text = format!("`{name}`: the line must say crate, why, licence, what it pulls in");
            violations.push(Violation::new(DOC, at + 1, text));
        }
        if !direct.contains(name) {
            let text = format!("`{name}` is not a direct dependency: remove its line");
            violations.push(Violation::new(DOC, at + 1, text));
        }
        if !explained.insert(name.to_owned()) {
            violations.push(Violation::new(DOC, at + 1, format!("`{name}` has two lines")));
        }
    }
    for name in direct.difference(&explained) {
        let text =
            format!("`{name}` has no line: say why it is needed, its licence, what it pulls in");
        violations.push(Violation::new(DOC, 1, text));
    }
    violations
}

/// Returns the direct dependencies of our packages in the lock file, including dev-dependencies.
fn direct_dependencies(lock: &str) -> BTreeSet<String> {
    // `quorumd-features` names only crates that others pull in.
    let is_ours = |part: &&str| {
        part.contains("name = \"quorumd") && !part.contains("name = \"quorumd-features")
    };
    let lines = lock.split("[[package]]").filter(is_ours).flat_map(str::lines);

    // A name is followed by its version if the lock file has several versions of the crate.
    let names = lines.filter_map(|line| line.strip_prefix(" \"")?.split([' ', '"']).next());
    names.filter(|name| !name.starts_with("quorumd")).map(str::to_owned).collect()
}

/// Checks that the README names each example, because readers would not find it otherwise.
pub fn check_examples(examples: &[String], readme: &str) -> Vec<Violation> {
    let missing = examples.iter().filter(|path| {
        let name = path.rsplit('/').next().unwrap_or(path);
        !readme.contains(name.strip_suffix(".rs").unwrap_or(name))
    });
    missing
        .map(|path| Violation::new(path, 1, "examples/README.md does not name this example"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::{check_dependencies, check_examples};

    const LOCK: &str = r#"
[[package]]
name = "other"
dependencies = [
 "x",
]

[[package]]
name = "quorumd"
version = "0.1.0"
dependencies = [
 "bytes",
 "quorumd-engine",
]

[[package]]
name = "quorumd-engine"
dependencies = [
 "redb 4.6.0",
]
"#;

    fn texts(violations: Vec<crate::Violation>) -> Vec<String> {
        violations.into_iter().map(|violation| violation.text).collect()
    }

    #[test]
    fn a_dependency_without_a_line_fires() {
        let line = |name: &str| format!("| `{name}` | why | MIT | nothing |\n");
        let doc = line("bytes") + &line("redb");
        assert_eq!(check_dependencies(LOCK, &doc), []);
        let found = texts(check_dependencies(LOCK, &line("bytes")));
        assert!(found.len() == 1 && found[0].contains("`redb` has no line"), "{found:?}");
        let found = texts(check_dependencies(LOCK, &(doc.clone() + &line("x"))));
        assert!(found.len() == 1 && found[0].contains("`x` is not a direct"), "{found:?}");
        let found = texts(check_dependencies(LOCK, &doc.replace("why", "")));
        assert!(found.len() == 2 && found[0].contains("must say"), "{found:?}");
        assert_eq!(check_dependencies(LOCK, &(doc.clone() + &line("redb"))).len(), 1);
    }

    #[test]
    fn an_example_that_is_not_named_fires() {
        let examples = ["examples/lock.rs".to_owned(), "examples/curl.sh".to_owned()];
        assert_eq!(check_examples(&examples, "run `--example lock`, or examples/curl.sh"), []);
        assert_eq!(check_examples(&examples, "see lock").len(), 1);
    }
}
