//! Checks the arguments of filters, tests and methods before minijinja calls them.
//!
//! The first argument is the value before the `|`, the `is` or the dot. No argument may be
//! undefined or contain an undefined value, and no filter accepts `none`, unless it is listed here.

use minijinja::value::{Kwargs, ValueKind, from_args};
use minijinja::{Error, State, Value};

use super::comparisons::{check_kinds, check_operator, check_order, operator_of};
use super::refused;
use super::undefined::{all_defined, defined, not_none};

/// Filters that pass items on, or read one attribute of each. A later filter can then remove or
/// replace the undefined ones.
const PASSING_FILTERS: &str = "attr batch chain count dictsort first groupby items join last \
    length list map max min reject rejectattr reverse select selectattr slice sort sum unique zip";
/// Tests that have an answer for an undefined value.
const TYPE_TESTS: &str = "boolean defined escaped float int integer mapping none number safe \
    sameas sequence string undefined";

pub(super) type Check = fn(&mut State, &str, &[Value]) -> Result<(), Error>;

pub(super) fn check_filter(state: &mut State, name: &str, all: &[Value]) -> Result<(), Error> {
    let (arguments, options): (&[Value], Kwargs) = from_args(all)?;
    let Some((items, arguments)) = arguments.split_first() else { return Ok(()) };
    match name {
        "d" | "default" => return Ok(()),
        "bool" | "pprint" | "string" | "tojson" => {}
        "float" | "int" if !arguments.is_empty() || options.has("default") => {}
        "chain" | "join" | "zip" => all.iter().try_for_each(not_none)?,
        "format" => check_printed(all)?,
        "urlencode" if items.kind() == ValueKind::Map => {
            items.try_iter()?.try_for_each(|name| not_none(&items.get_item(&name)?))?;
        }
        _ => not_none(items)?,
    }
    if !PASSING_FILTERS.split(' ').any(|it| it == name) {
        return all.iter().try_for_each(|argument| all_defined(state, argument));
    }
    all.iter().try_for_each(|argument| defined(state, argument))?;
    options.args().try_for_each(|option| defined(state, &options.peek::<Value>(option)?))?;

    let position = match name {
        "dictsort" | "join" | "max" | "min" | "unique" => 1,
        "sort" => 2,
        _ => 0,
    };
    let option = if name == "dictsort" { "by" } else { "attribute" };
    let attribute = arguments.get(position).cloned().or(options.peek(option)?);
    match name {
        "dictsort" if attribute == Some("value".into()) => {
            check_order("sort", "value", &items.call_method(state, "values", &[])?)
        }
        "dictsort" => check_order("sort", "name", items),
        "groupby" if options.has("default") || arguments.len() > 1 => Ok(()),
        "join" => attributes_of(state, items, attribute)?
            .try_iter()?
            .try_for_each(|it| all_defined(state, &it).and(not_none(&it))),
        "groupby" | "sum" | "unique" => {
            attributes_of(state, items, attribute).and_then(|it| all_defined(state, &it))
        }
        "map" if !arguments.is_empty() => check_each(state, check_filter, items, arguments),
        "max" | "min" | "sort" => {
            // `sort` accepts several attributes.
            let paths = attribute.filter(|it| !it.is_none()).map(|it| it.to_string());
            paths.unwrap_or_default().split(',').map(str::trim).try_for_each(|path| {
                let keys = attributes_of(state, items, (!path.is_empty()).then(|| path.into()))?;
                keys.try_iter()?.try_for_each(|key| defined(state, &key))?;
                check_order(name, path, &keys)
            })
        }
        "reject" | "select" => check_each(state, check_test, items, arguments),
        "rejectattr" | "selectattr" if !arguments.is_empty() => {
            let attributes = attributes_of(state, items, attribute)?;
            check_each(state, check_test, &attributes, &arguments[1..])
        }
        _ => Ok(()),
    }
}

/// An empty name stands for a condition.
pub(super) fn check_test(state: &mut State, name: &str, all: &[Value]) -> Result<(), Error> {
    match (name, all) {
        ("", _) => check_operator(state, "if", all),
        _ if TYPE_TESTS.split(' ').any(|it| it == name) => Ok(()),
        ("false" | "true", [value]) if value.is_undefined() => Ok(()),
        ("false" | "true", [value]) => check_operator(state, "==", &[value.clone(), true.into()]),
        ("divisibleby", [_, divisor]) if *divisor == Value::from(0) => {
            Err(refused("cannot divide by zero"))
        }
        ("divisibleby" | "even" | "odd", _) => {
            all.iter().try_for_each(|it| defined(state, it).and(check_kinds(it, &0.into())))
        }
        _ => check_operator(state, operator_of(name).unwrap_or_default(), all),
    }
}

pub(super) fn check_method(state: &mut State, name: &str, all: &[Value]) -> Result<(), Error> {
    match (name, all) {
        ("format", _) => check_printed(all)?,
        ("join", [_, items]) if items.is_none() => not_none(items)?,
        ("join", [_, items]) => {
            items.try_iter().into_iter().flatten().try_for_each(|it| not_none(&it))?;
        }
        _ => {}
    }
    let checked = match (name, all) {
        // The default of `get` and the items of `loop.cycle` are only passed on.
        ("get", [_, key, _]) => std::slice::from_ref(key),
        ("cycle", _) => &[],
        ("count", _) => all,
        _ => all.get(1..).unwrap_or_default(),
    };
    checked.iter().try_for_each(|argument| all_defined(state, argument))
}

/// Fails if an argument is `none`, whether it is given by position or by name.
fn check_printed(all: &[Value]) -> Result<(), Error> {
    let (arguments, options): (&[Value], Kwargs) = from_args(all)?;
    arguments.iter().try_for_each(not_none)?;
    options.args().try_for_each(|name| not_none(&options.peek::<Value>(name)?))
}

/// Checks a call for each item. `call` has the name of a filter or a test, and its arguments.
fn check_each(state: &mut State, check: Check, items: &Value, call: &[Value]) -> Result<(), Error> {
    let name = call.first().and_then(Value::as_str).unwrap_or_default();
    let arguments = call.get(1..).unwrap_or_default();
    items.try_iter()?.try_for_each(|item| check(state, name, &[&[item], arguments].concat()))
}

/// Returns this attribute of each item. Without one, returns the items.
fn attributes_of(state: &mut State, items: &Value, name: Option<Value>) -> Result<Value, Error> {
    let Some(name) = name.filter(|it| !it.is_none()) else { return Ok(items.clone()) };
    state.apply_filter("map", &[items.clone(), Kwargs::from_iter([("attribute", name)]).into()])
}
