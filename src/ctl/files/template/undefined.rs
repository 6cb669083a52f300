//! Finds undefined values, such as a misspelt field, which minijinja often takes for empty text.

use minijinja::value::ValueKind::{Iterable, Map, Seq};
use minijinja::{Error, State, Value, filters};

use super::refused;

/// Fails for an undefined value, except for the result of an `if` without `else`.
pub(super) fn defined(state: &State, value: &Value) -> Result<(), Error> {
    // minijinja's own error says which name is undefined.
    if value.is_undefined() { filters::string(state, value).map(drop) } else { Ok(()) }
}

/// Like [`defined`], and also for all that a list or a map contains.
pub(super) fn all_defined(state: &State, value: &Value) -> Result<(), Error> {
    match value.kind() {
        Iterable | Seq => value.try_iter()?.try_for_each(|item| all_defined(state, &item)),
        Map => value.try_iter()?.try_for_each(|name| all_defined(state, &value.get_item(&name)?)),
        _ => defined(state, value),
    }
}

/// Fails for `none`, which is the result of `.get()` for a misspelt field.
pub(super) fn not_none(value: &Value) -> Result<(), Error> {
    let remedy = "the value is none: correct the name, or add `| default(..., true)`";
    if value.is_none() { Err(refused(remedy)) } else { Ok(()) }
}
