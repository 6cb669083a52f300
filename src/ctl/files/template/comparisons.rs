//! Refuses to compare text with a number, in operators, tests and filters.
//!
//! The value of a key is always text, so this is the usual result of a forgotten `| int`. minijinja
//! would find that `"8"` is greater than 100, and is not 8.

use minijinja::value::{Kwargs, Rest, ValueKind};
use minijinja::{Environment, Error, State, Value, filters, tests};

use super::conversions::parse_bool;
use super::operators::COMPARE;
use super::{attributes_of, refused};

/// Each operator, with the names that it has as a test.
const TESTS: [(&str, &[&str]); 7] = [
    ("==", &["==", "eq", "equalto"]),
    ("!=", &["!=", "ne"]),
    ("<", &["<", "lt", "lessthan"]),
    ("<=", &["<=", "le"]),
    (">", &[">", "gt", "greaterthan"]),
    (">=", &[">=", "ge"]),
    ("in", &["in"]),
];

type OrderingFilter = fn(&State<'_, '_>, Value, Kwargs) -> Result<Value, Error>;

pub(super) fn add_to(environment: &mut Environment<'_>) {
    environment.add_function(COMPARE, compare_chain);
    for (operator, names) in TESTS {
        for name in names {
            environment.add_test(*name, move |state: &State, left: &Value, right: &Value| {
                compare(state, left, operator, right)
            });
        }
    }

    for (name, truth) in [("false", false), ("true", true)] {
        environment.add_test(name, move |value: Value| {
            let truth = Value::from(truth);
            check_equality(&value, &truth).map(|()| tests::is_sameas(&value, &truth))
        });
    }
    environment.add_test("odd", |value: Value| number(value).map(tests::is_odd));
    environment.add_test("even", |value: Value| number(value).map(tests::is_even));
    environment.add_test("divisibleby", |value: Value, divisor: Value| {
        match (number(value)?, number(divisor)?) {
            (_, divisor) if !divisor.is_true() => Err(refused("cannot divide by zero")),
            (value, divisor) => Ok(tests::is_divisibleby(&value, &divisor)),
        }
    });

    let ordering: [(&str, OrderingFilter); 3] =
        [("max", filters::max), ("min", filters::min), ("sort", filters::sort)];
    for (name, filter) in ordering {
        environment.add_filter(name, move |state: &mut State, items: Value, options: Kwargs| {
            let attributes: Option<&str> = options.peek("attribute")?;
            // `sort` accepts several.
            for attribute in attributes.map_or(vec![None], |it| it.split(',').map(Some).collect()) {
                let keys = attributes_of(state, &items, attribute)?;
                let mut keys = sort_keys(state, &keys)?;
                // Sorting by name is usual, even if the names are numbers.
                if name != "sort" {
                    keys.sort();
                    keys.windows(2).try_for_each(|pair| check_comparison(&pair[0], &pair[1]))?;
                }
            }
            filter(state, items, options)
        });
    }
    environment.add_filter("dictsort", dictsort);
}

/// Evaluates operands with operators between them, as in `1 < a <= 9`.
fn compare_chain(state: &mut State<'_, '_>, chain: Rest<Value>) -> Result<bool, Error> {
    if let Some(undefined) = chain.iter().find(|operand| operand.is_undefined()) {
        // minijinja's own error says which name is undefined.
        filters::string(state, undefined)?;
    }
    for link in chain.windows(3).step_by(2) {
        if !compare(state, &link[0], link[1].as_str().unwrap_or_default(), &link[2])? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn compare(
    state: &State<'_, '_>,
    left: &Value,
    operator: &str,
    right: &Value,
) -> Result<bool, Error> {
    match operator {
        "in" => contains(state, right, left),
        "not in" => contains(state, right, left).map(|is_in| !is_in),
        "==" => check_equality(left, right).map(|()| left == right),
        "!=" => check_equality(left, right).map(|()| left != right),
        "<" => check_comparison(left, right).map(|()| left < right),
        "<=" => check_comparison(left, right).map(|()| left <= right),
        ">" => check_comparison(left, right).map(|()| left > right),
        ">=" => check_comparison(left, right).map(|()| left >= right),
        _ => Err(refused("unknown operator")),
    }
}

fn contains(state: &State<'_, '_>, container: &Value, item: &Value) -> Result<bool, Error> {
    match container.kind() {
        ValueKind::String if item.kind() == ValueKind::String => {
            tests::is_in(state, item, container)
        }
        ValueKind::Iterable | ValueKind::Map | ValueKind::Seq => {
            let is_in = tests::is_in(state, item, container)?;
            if !is_in {
                // The names of a map are alike, and reading all would make each lookup slow.
                let count = if container.kind() == ValueKind::Map { 1 } else { usize::MAX };
                container.try_iter()?.take(count).try_for_each(|it| check_equality(item, &it))?;
            }
            Ok(is_in)
        }
        kind => Err(refused(format!("cannot search for a {} in a {kind}", item.kind()))),
    }
}

/// Only text that could be converted is refused, because JSON may have either `80` or `"auto"`.
fn check_equality(left: &Value, right: &Value) -> Result<(), Error> {
    if left.kind() == ValueKind::Seq && right.kind() == ValueKind::Seq {
        let deciding = left.try_iter()?.zip(right.try_iter()?).find(|(one, other)| one != other);
        return deciding.map_or(Ok(()), |(one, other)| check_equality(&one, &other));
    }
    let lacks_conversion = |text: &Value, other: &Value| match (text.as_str(), other.kind()) {
        (Some(text), ValueKind::Number) => text.trim().parse().is_ok_and(f64::is_finite),
        (Some(text), ValueKind::Bool) => !text.is_empty() && parse_bool(text).is_some(),
        _ => false,
    };
    match lacks_conversion(left, right) || lacks_conversion(right, left) {
        true => Err(mismatch(left, right)),
        false => Ok(()),
    }
}

/// Also refuses two texts whose order is not that of their numbers, such as `"8"` and `"100"`.
fn check_comparison(left: &Value, right: &Value) -> Result<(), Error> {
    let number = |value: &Value| value.as_str()?.trim().parse::<f64>().ok();
    let of_numbers =
        number(left).zip(number(right)).and_then(|(one, other)| one.partial_cmp(&other));
    match of_numbers {
        Some(order) if order.is_ne() && order != left.cmp(right) => Err(refused(
            "cannot compare numbers as text: convert the text with `| int` or `| float`",
        )),
        _ => check_order(left, right),
    }
}

fn check_order(left: &Value, right: &Value) -> Result<(), Error> {
    use ValueKind::{Bool, Iterable, Number, Seq, String};
    match (left.kind(), right.kind()) {
        (Bool | Number, Bool | Number) | (String, String) => Ok(()),
        (Iterable | Seq, Iterable | Seq) => {
            let deciding =
                left.try_iter()?.zip(right.try_iter()?).find(|(one, other)| one != other);
            deciding.map_or(Ok(()), |(one, other)| check_order(&one, &other))
        }
        _ => Err(mismatch(left, right)),
    }
}

/// Returns the items of `keys`, if they have an order.
fn sort_keys(state: &State<'_, '_>, keys: &Value) -> Result<Vec<Value>, Error> {
    let mut checked: Vec<Value> = Vec::new();
    for key in keys.try_iter()? {
        state.consume_fuel(1)?;
        if let Some(previous) = checked.last() {
            check_order(previous, &key)?;
        }
        checked.push(key);
    }
    Ok(checked)
}

fn dictsort(state: &mut State<'_, '_>, map: &Value, options: Kwargs) -> Result<Value, Error> {
    let by: Option<&str> = options.peek("by")?;
    let column = if by == Some("value") { "1" } else { "0" };
    let pairs = filters::dictsort(map, options)?;
    let keys = attributes_of(state, &pairs, Some(column))?;
    sort_keys(state, &keys).map(|_| pairs)
}

fn number(value: Value) -> Result<Value, Error> {
    match value.kind() {
        ValueKind::Bool | ValueKind::Number => Ok(value),
        _ => Err(mismatch(&value, &Value::from(0))),
    }
}

fn mismatch(left: &Value, right: &Value) -> Error {
    use ValueKind::{Bool, Number, String};
    refused(match (left.kind(), right.kind()) {
        (String, Number) | (Number, String) => {
            "cannot compare text with a number: convert the text with `| int` or `| float`".into()
        }
        (String, Bool) | (Bool, String) => {
            "cannot compare text with a boolean: convert the text with `| bool`".into()
        }
        (left, right) => format!("cannot compare {left} with {right}"),
    })
}
