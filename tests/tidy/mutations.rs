//! Checks that each deliberate error is used, only in pure code, and never inside a condition.

use crate::source::{Source, line_of, word_positions};
use crate::{Violation, layers};

/// The file that lists all deliberate errors.
const LIST: &str = "src/base/mutation.rs";

/// Checks all rules about deliberate errors.
pub fn check(sources: &[Source]) -> Vec<Violation> {
    let mut violations = Vec::new();
    let list = sources.iter().find(|source| source.path == LIST).expect("the list exists");
    let (_, list) = list.production_code.split_once("\nmutations! {").expect("it has a list");
    let list = list.split('}').next().unwrap_or_default();
    let mut unused: Vec<&str> = list.split_terminator(',').map(str::trim).collect();
    for source in sources.iter().filter(|source| source.path != LIST) {
        let code = &source.production_code;
        let mut report =
            |at, text| violations.push(Violation::new(&source.path, line_of(code, at), text));
        for at in word_positions(code, "Mutation") {
            report(at, "write a deliberate error as `mutant!(Name, …);`");
        }
        for at in word_positions(code, "mutant!(") {
            let name = code[at + "mutant!(".len()..].split([',', ')']).next().unwrap_or_default();
            unused.retain(|unused| *unused != name.trim());
            if !layers::is_pure(&source.path) {
                report(at, "a deliberate error outside of pure code");
            }
            if !code[..at].trim_end().ends_with([';', '{', '}']) {
                report(at, "a deliberate error must be a statement of its own");
            }
        }
    }
    let unused = unused.into_iter().filter(|name| !name.is_empty());
    violations.extend(unused.map(|name| Violation::new(LIST, 1, format!("no code uses `{name}`"))));
    violations
}

#[test]
fn an_error_in_a_condition_or_in_impure_code_or_nowhere_fires() {
    let count = |path, code| {
        check(&[Source::new(LIST, "\nmutations! { Lies, }"), Source::new(path, code)]).len()
    };
    let (pure, statement) = ("src/engine/raft/x.rs", "fn f() { mutant!(Lies, return); }");
    assert_eq!(count(pure, statement), 0);
    assert_eq!(count("src/server/node/x.rs", statement), 1);
    assert_eq!(count(pure, "fn f() { if a || mutant!(Lies) {} }"), 1);
    assert_eq!(count(pure, ""), 1);
}
