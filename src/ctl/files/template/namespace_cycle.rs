//! Fails a rendering in which a namespace comes to contain itself.
//!
//! minijinja prints and compares such a value until the stack overflows, which aborts the process.
//! It has no hook for assignments, so a check is inserted after each `{% set ns.name = ... %}`.
//!
//! Checking a list after each appended item takes quadratic time. So the usual namespace, which
//! is only used through its attributes and therefore is inside no value, gets no checks.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};

use minijinja::tests::is_sameas;
use minijinja::{Environment, Error, ErrorKind, Value};

use super::source::{Kind, Piece, pieces, tokens};

const CHECK: &str = "__check_namespace";
/// Number of values that the checks of one rendering visit together. That is enough to append
/// 4,000 items one by one. A larger template is valid too, so its checks end instead of failing it.
const SHARED_VISITS_MAX: u64 = 10_000_000;
/// Number of values that each check may visit even after that.
const OWN_VISITS_MAX: u64 = 100;
/// A value that is nested deeper counts as a cycle. One `set` can close several cycles, so the
/// check of one namespace can run into the cycle of another.
const DEPTH_MAX: usize = 20_000;

/// Returns the template with its checks. Line numbers and whitespace control stay the same.
pub(super) fn with_checks(text: &str) -> String {
    let pieces = pieces(text);
    let passed: BTreeSet<_> = pieces.iter().flat_map(passed_names).collect();

    let mut checked = String::new();
    let mut open_blocks = Vec::new();
    for piece in &pieces {
        checked.extend([piece.open, piece.inner]);
        let targets = statement(piece).and_then(|code| assigned_targets(code, &mut open_blocks));
        let targets = targets.unwrap_or_default();
        for (namespace, name) in targets.split([',', '(', ')']).filter_map(|it| it.rsplit_once('.'))
        {
            if namespace.contains('.') || passed.contains(namespace.trim()) {
                let (namespace, name) = (namespace.trim(), name.trim());
                checked += &format!(" %}}{{% if {CHECK}({namespace}, {name:?}) %}}{{% endif ");
            }
        }
        checked += piece.close;
    }
    checked
}

/// Returns the code between `{%` and `%}`.
fn statement<'a>(piece: &Piece<'a>) -> Option<&'a str> {
    (piece.kind == Kind::Statement).then(|| piece.inner.trim())
}

/// Returns the targets that have a new value after this statement.
fn assigned_targets<'a>(code: &'a str, open_blocks: &mut Vec<&'a str>) -> Option<&'a str> {
    if code == "endset" {
        return open_blocks.pop();
    }
    let code = code.strip_prefix("set")?;
    let (targets, rest) = code.split_at(code.find(['=', '|']).unwrap_or(code.len()));
    if rest.starts_with('=') {
        return Some(targets);
    }
    open_blocks.push(targets);
    None
}

/// Returns the variables that a tag may use as a whole, or bind to anything but a new namespace.
/// The result has other words too, which only cause needless checks.
fn passed_names<'a>(tag: &Piece<'a>) -> impl Iterator<Item = &'a str> + use<'a> {
    let is_separator = |letter: char| !letter.is_alphanumeric() && letter != '_';
    let code = namespace_arguments(tag).unwrap_or(tag.code());
    let words = code.split_inclusive(is_separator).filter(|word| !word.ends_with('.'));
    words.map(move |word| word.trim_end_matches(is_separator))
}

/// Returns the arguments if the tag is exactly `{% set name = namespace(...) %}`.
fn namespace_arguments<'a>(tag: &Piece<'a>) -> Option<&'a str> {
    let (_, value) = statement(tag)?.strip_prefix("set")?.split_once('=')?;
    let arguments = value.trim_start().strip_prefix("namespace(")?;
    let mut depth = 1;
    let (end, _) = tokens(arguments).find(|(_, token)| {
        depth += i32::from(*token == "(") - i32::from(*token == ")");
        depth == 0
    })?;
    (end + 1 == arguments.len()).then_some(arguments)
}

/// Defines the function that the checks of one rendering call.
pub(super) fn add_check(environment: &mut Environment<'_>) {
    let visits = AtomicU64::new(0);
    environment.add_function(CHECK, move |namespace: Value, name: &str| -> Result<bool, Error> {
        let visits_max = SHARED_VISITS_MAX.max(visits.load(Ordering::Relaxed) + OWN_VISITS_MAX);
        let contents = |value: Value| {
            let pairs = value.as_object()?.try_iter_pairs()?;
            let counted = pairs.inspect(|_| _ = visits.fetch_add(1, Ordering::Relaxed));
            Some(counted.flat_map(|(key, value)| [key, value]))
        };

        // A new cycle can only lead through the value that was just assigned.
        let mut path = Vec::from_iter(contents(Value::from(vec![namespace.get_attr(name)?])));
        while let Some(innermost) = path.last_mut() {
            let Some(value) = innermost.next() else {
                path.pop();
                continue;
            };
            if is_sameas(&value, &namespace) || path.len() > DEPTH_MAX {
                let cause = "a namespace cannot contain itself";
                return Err(Error::new(ErrorKind::InvalidOperation, cause));
            }
            if visits.load(Ordering::Relaxed) > visits_max {
                break;
            }
            path.extend(contents(value));
        }
        Ok(true)
    });
}
