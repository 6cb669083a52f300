//! Checks that each deliberate error is used, only in pure code, and never inside a condition,
//! and that some test must catch it.

use crate::source::{Source, line_of, word_positions};
use crate::{Violation, layers};

/// The file that lists all deliberate errors.
const LIST: &str = "src/base/mutation.rs";

/// The file in which the simulator searches for all errors except its `RARE_ERRORS`.
const SEARCH: &str = "tests/sim/mutants.rs";

/// Checks that each error which the simulator skips has a `caught_by!`, which declares its test.
fn check_caught(search: &Source, sources: &[Source]) -> Vec<Violation> {
    let mut caught = Vec::new();
    for source in sources {
        caught.extend(names_after(&source.code, "caught_by!("));
    }

    let (_, rare) = search.code.split_once("const RARE_ERRORS").expect("it lists the rare errors");
    let (rare, _) = rare.split_once(';').expect("the list ends");
    let mut violations = Vec::new();
    for name in names_after(rare, "Mutation::") {
        if !caught.contains(&name) {
            let text = format!("no test catches `{name}`: add `caught_by!({name}, …);` beside one");
            violations.push(Violation::new(SEARCH, 1, text));
        }
    }
    violations
}

/// Returns the text between each `prefix` and the next comma.
fn names_after<'a>(code: &'a str, prefix: &'a str) -> impl Iterator<Item = &'a str> {
    code.split(prefix).skip(1).filter_map(|rest| Some(rest.split_once(',')?.0.trim()))
}

/// Checks where and how the deliberate errors are used.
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

#[test]
fn each_error_that_the_simulator_skips_has_a_test() {
    let root = crate::root();
    let search = Source::new(SEARCH, &crate::read(&root, SEARCH));
    crate::report(check_caught(&search, &crate::rust_sources(&root, &["src"])));
}

#[test]
fn a_rare_error_without_a_test_fires() {
    let search = Source::new(SEARCH, "const RARE_ERRORS: T = &[(Mutation::Lies, Lean::Leases)];");
    let count = |code| check_caught(&search, &[Source::new("src/x_test.rs", code)]).len();
    assert_eq!(count("caught_by!(\n    Lies,\n    check()\n);"), 0);
    assert_eq!(count("// caught_by!(Lies, check());"), 1);
    assert_eq!(count("caught_by!(LiesTwice, check());"), 1);
    assert_eq!(count("fn f() { Mutation::Lies.with(check); }"), 1);
}
