//! Refuses to take text for a number or a switch.
//!
//! The value of a key is always text, so this is the usual result of a forgotten `| int` or
//! `| bool`. minijinja would find that `"8"` is greater than 100, and that `"false"` is true.

use minijinja::value::ValueKind::{Bool, Iterable, Map, Number, Seq, String};
use minijinja::{Error, State, Value, tests};

use super::conversions::parse_bool;
use super::refused;
use super::undefined::{all_defined, defined, not_none};

pub(super) const CONVERT: &str = "convert the text with `| int` or `| float`";

/// Returns the kind of comparison that a test makes.
pub(super) fn operator_of(test: &str) -> Option<&'static str> {
    match test {
        "==" | "!=" | "eq" | "equalto" | "ne" => Some("=="),
        "<" | "<=" | "le" | "lessthan" | "lt" => Some("<"),
        ">" | ">=" | "ge" | "greaterthan" | "gt" => Some("<"),
        "in" => Some("in"),
        _ => None,
    }
}

/// Checks the operands of an operator. `==` and `<` also stand for the others of their kind.
pub(super) fn check_operator(state: &State, operator: &str, all: &[Value]) -> Result<(), Error> {
    // A map has names and values in turn, and its values may be undefined.
    let step = if operator == "{}" { 2 } else { 1 };
    all.iter().step_by(step).try_for_each(|operand| defined(state, operand))?;
    match (operator, all) {
        ("if", [it]) if it.is_true() && it.as_str().and_then(parse_bool) == Some(false) => {
            Err(refused(
                "this text would count as true: write `| bool`, or `!= \"\"` for any text; in \
                 `select` and its like, add the argument \"bool\"",
            ))
        }
        ("+", _) if all.iter().all(is_plain_number) => {
            Err(refused(format!("cannot add numbers as text: {CONVERT}, or join it with `~`")))
        }
        ("*", _) if all.iter().any(is_plain_number) => {
            Err(refused(format!("cannot multiply a number as text: {CONVERT}")))
        }
        ("for", [items, ..]) => not_none(items),
        ("~", _) => all.iter().try_for_each(|it| all_defined(state, it).and(not_none(it))),
        ("==", [left, right]) => check_equality(state, left, right),
        ("<", [left, right]) => check_comparison(left, right),
        ("in", [item, container]) => check_search(state, item, container),
        _ => Ok(()),
    }
}

/// Returns true for text such as `8` and `-0.5`, but not for the `1.` in `major + "." + minor`.
fn is_plain_number(value: &Value) -> bool {
    let text = value.as_str().unwrap_or_default().trim();
    let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|it| it.is_ascii_digit());
    text.strip_prefix('-').unwrap_or(text).splitn(2, '.').all(is_digits)
}

fn check_search(state: &State, item: &Value, container: &Value) -> Result<(), Error> {
    match container.kind() {
        String if item.kind() == String => Ok(()),
        Iterable | Map | Seq if tests::is_in(state, item, container)? => all_defined(state, item),
        // The names of a map are alike, and reading all would make each lookup slow.
        Map => container.try_iter()?.take(1).try_for_each(|it| check_equality(state, item, &it)),
        Iterable | Seq => container.try_iter()?.try_for_each(|it| check_equality(state, item, &it)),
        kind => Err(refused(format!("cannot search for a {} in a {kind}", item.kind()))),
    }
}

/// Only text that could be converted is refused, because JSON may have either `80` or `"auto"`.
fn check_equality(state: &State, left: &Value, right: &Value) -> Result<(), Error> {
    // Lists and maps of different lengths are unequal whatever their items.
    let check = if left.len() == right.len() { all_defined } else { defined };
    check(state, left).and(check(state, right))?;

    let (left, right) = deciding_pair(left, right)?;
    let lacks_conversion = |text: &Value, other: &Value| match (text.as_str(), other.kind()) {
        (Some(text), Number) => text.trim().parse().is_ok_and(f64::is_finite),
        (Some(text), Bool) => !text.is_empty() && parse_bool(text).is_some(),
        _ => false,
    };
    match lacks_conversion(&left, &right) || lacks_conversion(&right, &left) {
        true => Err(mismatch(&left, &right)),
        false => Ok(()),
    }
}

fn check_comparison(left: &Value, right: &Value) -> Result<(), Error> {
    let (left, right) = deciding_pair(left, right)?;
    // Other spellings, such as `1e3`, could be names. They pass if both orders agree.
    let number = |value: &Value| value.as_str()?.trim().parse::<f64>().ok();
    let order = number(&left).zip(number(&right)).and_then(|(one, other)| one.partial_cmp(&other));
    let is_misordered = order.is_some_and(|order| order.is_ne() && order != left.cmp(&right));
    if is_misordered || (is_plain_number(&left) && is_plain_number(&right)) {
        return Err(refused(format!("cannot compare numbers as text: {CONVERT}")));
    }
    check_kinds(&left, &right)
}

/// Checks that two values have an order.
pub(super) fn check_kinds(left: &Value, right: &Value) -> Result<(), Error> {
    let (left, right) = deciding_pair(left, right)?;
    match (left.kind(), right.kind()) {
        (Bool | Number, Bool | Number) | (String, String) => Ok(()),
        (Iterable | Seq, Iterable | Seq) => Ok(()),
        _ => Err(mismatch(&left, &right)),
    }
}

/// Checks the values by which `filter` orders its items.
pub(super) fn check_order(filter: &str, attribute: &str, keys: &Value) -> Result<(), Error> {
    let mut keys = Vec::from_iter(keys.try_iter()?);
    keys.sort();
    // It is usual to sort names, even if some or all of them are numbers.
    let are_names = matches!(attribute, "key" | "name") || !keys.iter().all(is_plain_number);
    let check = if filter == "sort" && are_names { check_kinds } else { check_comparison };
    keys.windows(2).try_for_each(|pair| check(&pair[0], &pair[1]))
}

/// Of two lists, returns the first items that differ. Otherwise returns the values themselves.
fn deciding_pair(left: &Value, right: &Value) -> Result<(Value, Value), Error> {
    if matches!((left.kind(), right.kind()), (Iterable | Seq, Iterable | Seq))
        && let Some(pair) = left.try_iter()?.zip(right.try_iter()?).find(|pair| pair.0 != pair.1)
    {
        return deciding_pair(&pair.0, &pair.1);
    }
    Ok((left.clone(), right.clone()))
}

pub(super) fn mismatch(left: &Value, right: &Value) -> Error {
    refused(match (left.kind(), right.kind()) {
        (String, Number) | (Number, String) => {
            format!("cannot compare text with a number: {CONVERT}")
        }
        (String, Bool) | (Bool, String) => {
            "cannot compare text with a boolean: convert the text with `| bool`".into()
        }
        (left, right) => format!("cannot compare {left} with {right}"),
    })
}
