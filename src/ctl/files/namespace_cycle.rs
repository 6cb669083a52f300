//! Fails a rendering in which a namespace comes to contain itself.
//!
//! minijinja prints and compares such a value until the stack overflows, which aborts the process.
//! It has no hook for assignments, so a check is inserted after each `{% set ns.name = ... %}`.

use std::sync::atomic::{AtomicU64, Ordering};

use minijinja::tests::is_sameas;
use minijinja::{Environment, Error, ErrorKind, Value};

use super::expression_depth;

const CHECK: &str = "__check_namespace";
/// Number of values that each check may visit.
const OWN_VISITS_MAX: u64 = 100;
/// Maximum number of further values that all checks of one rendering visit together.
const SHARED_VISITS_MAX: u64 = 100_000;

/// Returns the template with its checks. Line numbers and whitespace control stay the same.
pub(super) fn with_checks(text: &str) -> Result<String, String> {
    let mut checked = String::new();
    let mut copied = 0;
    for tag in expression_depth::check(text)? {
        let Some(unclosed) = text[tag.clone()].strip_suffix("%}") else { continue };
        let end = tag.start + unclosed.trim_end_matches(['-', '+']).len();
        checked += &text[copied..end];
        copied = end;

        let targets = assignment_targets(unclosed).unwrap_or_default().split([',', '(', ')']);
        for (namespace, name) in targets.filter_map(|target| target.trim().rsplit_once('.')) {
            checked += &format!(" %}}{{% if {CHECK}({namespace}, {:?}) %}}{{% endif ", name.trim());
        }
    }
    Ok(checked + &text[copied..])
}

fn assignment_targets(tag: &str) -> Option<&str> {
    let statement = tag.strip_prefix("{%")?.trim_start_matches(['-', '+']).trim_start();
    let (targets, _) = statement.strip_prefix("set")?.split_once('=')?;
    // With a filter, the statement begins a block, and the `=` belongs to an argument.
    (!targets.contains('|')).then_some(targets)
}

/// Defines the function that the checks of one rendering call.
pub(super) fn add_check(environment: &mut Environment<'_>) {
    // Checking a list after each appended item takes quadratic time. Such a template is valid, so
    // the checks end at these bounds instead of failing it.
    let shared_visits = AtomicU64::new(0);
    environment.add_function(CHECK, move |namespace: Value, name: &str| -> Result<bool, Error> {
        let mut own_visits = 0..OWN_VISITS_MAX;
        let mut is_within_bound = || {
            own_visits.next().is_some()
                || shared_visits.fetch_add(1, Ordering::Relaxed) < SHARED_VISITS_MAX
        };

        // A new cycle can only lead through the value that was just assigned.
        let mut pending = vec![Value::from(vec![namespace.get_attr(name)?])];
        while let Some(value) = pending.pop() {
            let pairs = value.as_object().and_then(|object| object.try_iter_pairs());
            let pairs = pairs.into_iter().flatten().take_while(|_| is_within_bound());
            for inner in pairs.flat_map(|(key, value)| [key, value]) {
                if is_sameas(&inner, &namespace) {
                    let cause = "a namespace cannot contain itself";
                    return Err(Error::new(ErrorKind::InvalidOperation, cause));
                }
                pending.extend(inner.as_object().is_some().then_some(inner));
            }
        }
        Ok(true)
    });
}
