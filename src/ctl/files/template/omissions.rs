//! Replaces the filters of minijinja that silently leave something out.
//!
//! `join` and `sum` skip an attribute that does not exist, and `indent` drops the last line break.
//! Jinja2 does neither.

use minijinja::value::{Kwargs, StringInput, from_args};
use minijinja::{Environment, Error, ErrorKind, State, Value, filters};
use quorumd_base::limits;

use super::attributes_of;

pub(super) fn add_to(environment: &mut Environment<'_>) {
    environment.add_filter("indent", indent);
    environment.add_filter("join", join);
    environment.add_filter("sum", sum);
}

fn join(
    state: &mut State<'_, '_>,
    items: &Value,
    separator: Option<StringInput<'_>>,
    attribute: Option<&str>,
    options: Kwargs,
) -> Result<Value, Error> {
    check_defined(state, items, attribute.or(options.peek("attribute")?))?;
    filters::join(state, items, separator, attribute, options)
}

fn sum(
    state: &mut State<'_, '_>,
    items: Value,
    attribute: Option<&str>,
    start: Option<Value>,
    options: Kwargs,
) -> Result<Value, Error> {
    check_defined(state, &items, attribute.or(options.peek("attribute")?))?;
    filters::sum(state, items, attribute, start, options)
}

fn check_defined(
    state: &mut State<'_, '_>,
    items: &Value,
    attribute: Option<&str>,
) -> Result<(), Error> {
    for item in attributes_of(state, items, attribute)?.try_iter()? {
        state.consume_fuel(1)?;
        if item.is_undefined() {
            // This fails, except for the result of an `if` without `else`.
            filters::string(state, &item)?;
        }
    }
    Ok(())
}

fn indent(
    text: String,
    width: Option<usize>,
    first: Option<bool>,
    blank: Option<bool>,
    options: Kwargs,
) -> Result<Value, Error> {
    let added =
        width.or(options.peek("width")?).unwrap_or(0).saturating_mul(text.lines().count().max(1));
    if added > limits::RENDERED_BYTES_MAX {
        return Err(ErrorKind::WriteFailure.into());
    }
    let arguments = [Value::from(text + "\n")];
    let (text,): (StringInput<'_>,) = from_args(&arguments)?;
    filters::indent(text, width, first, blank, options)
}
