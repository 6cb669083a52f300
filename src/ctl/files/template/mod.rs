//! Renders a template from keys. `template_process.rs` calls this in a process of its own.
//!
//! A template can read the keys of its entry and the list of services, and nothing else: no file,
//! no program, no other template. The values of keys are data and are never run as templates.
//!
//! minijinja does the work, with the filters of `conversions.rs`. `line_breaks.rs` first adjusts
//! the source (`source.rs`). `guards.rs` inserts the checks of `calls.rs`, `comparisons.rs` and
//! `undefined.rs` into the compiled template. `lint.rs` is for `quorumctl files --check`.

mod calls;
mod comparisons;
mod conversions;
mod guards;
#[cfg(test)]
mod jinja2_test;
mod line_breaks;
mod lint;
mod source;
#[cfg(test)]
mod template_test;
mod undefined;

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Read as _};
use std::path::Path;
use std::sync::Arc;

use minijinja::machinery::{self, CodeGenerator, Instructions, Token};
use minijinja::syntax::SyntaxConfig;
use minijinja::value::{Rest, Value, ValueKind};
use minijinja::{AutoEscape, Environment, Error, ErrorKind, UndefinedBehavior, context};
use minijinja_contrib::pycompat;
use quorumd_base::limits;
use quorumd_support::os::decode_text;

use super::content::within_limit;
use super::inputs::{Inputs, Listed};

/// minijinja wants a name for each template.
const NAME: &str = "template";
const UNDEFINED_REMEDY: &str =
    "correct the name, parse JSON text with `| fromjson`, or add `| default(...)`";

/// Reads the text of a template.
pub(super) fn read(path: &Path) -> Result<String, String> {
    read_file(path).map_err(|error| format!("cannot read the template {}: {error}", path.display()))
}

fn read_file(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    // Opening a pipe would wait for a writer.
    if !fs::metadata(path)?.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    let file = fs::File::open(path)?;
    file.take(limits::TEMPLATE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > limits::TEMPLATE_BYTES_MAX {
        let most = limits::TEMPLATE_BYTES_MAX;
        return Err(io::Error::other(format!("longer than {most} bytes")));
    }
    decode_text(&bytes).map(String::from).map_err(io::Error::other)
}

/// Returns true if the template at `path` calls `services()`. This runs only the lexer, which does
/// not recurse.
pub(super) fn reads_services(path: &Path) -> bool {
    let text = read(path).unwrap_or_default();
    // A syntax error is reported later, with its line.
    text.contains("services")
        && source::tokens(&text).map_or(true, |tokens| {
            let mut pairs = tokens.windows(2);
            pairs.any(|it| matches!(it, [(Token::Ident("services"), _), (Token::ParenOpen, _)]))
        })
}

/// Returns the errors that can be found without values.
pub(super) fn check(text: &str, inputs: &Arc<Inputs>) -> Vec<String> {
    match compile(text) {
        Ok(instructions) => lint::errors(&environment(inputs), &instructions, inputs),
        Err(error) => vec![message(&error)],
    }
}

/// Renders the template `text`.
pub(super) fn render(text: &str, inputs: &Arc<Inputs>) -> Result<String, String> {
    within_limit(evaluate(text, inputs, limits::RENDER_FUEL).map_err(|error| message(&error))?)
}

fn evaluate(text: &str, inputs: &Arc<Inputs>, steps: u64) -> Result<String, Error> {
    // Rewriting could hide a syntax error, or change its message.
    machinery::parse(text, NAME, syntax())?;
    let text = guards::without_constants(&line_breaks::with_markers(text)?)?;
    let instructions = guards::with_checks(&compile(&text)?);

    let (mut environment, blocks) = (environment(inputs), BTreeMap::new());
    environment.set_fuel(Some(steps));
    let mut content = String::new();
    let output = &mut machinery::make_string_output(&mut content);
    machinery::eval(&environment, &instructions, context! {}, &blocks, output, AutoEscape::None)?;
    Ok(content)
}

fn compile(text: &str) -> Result<Instructions<'_>, Error> {
    let mut generator = CodeGenerator::new(NAME, text);
    generator.compile_stmt(&machinery::parse(text, NAME, syntax())?);
    Ok(generator.finish().0)
}

fn syntax() -> SyntaxConfig {
    let mut syntax = SyntaxConfig::builder();
    let syntax = syntax.trim_blocks(true).lstrip_blocks(true).keep_trailing_newline(true).build();
    syntax.expect("the delimiters are the usual ones")
}

fn environment<'a>(inputs: &Arc<Inputs>) -> Environment<'a> {
    let mut environment = Environment::new();
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    // An error then names the value that is undefined.
    environment.set_debug(true);
    environment.set_formatter(|output, state, value| {
        undefined::all_defined(state, value).and(undefined::not_none(value))?;
        minijinja::escape_formatter(output, state, value)
    });
    environment.set_unknown_method_callback(|state, value, method, arguments| {
        match (value.as_object(), method, arguments) {
            // pycompat would turn an undefined default into `none`.
            (Some(map), "get", [name, default]) if value.kind() == ValueKind::Map => {
                Ok(map.get_value(name).unwrap_or_else(|| default.clone()))
            }
            _ => pycompat::unknown_method_callback(state, value, method, arguments),
        }
    });
    minijinja_contrib::add_to_environment(&mut environment);
    conversions::add_to(&mut environment);
    guards::add_to(&mut environment);

    let of = Arc::clone(inputs);
    environment.add_function("key", move |name: &str, default: Rest<Value>| {
        // An `Option` would take `none` for a missing argument.
        let default = match &default[..] {
            [] => None,
            [default] => Some(default.clone()),
            _ => return Err(Error::from(ErrorKind::TooManyArguments)),
        };
        let found = of.key(name).map_err(refused)?.map(Value::from);
        found.or(default).ok_or_else(|| refused(format!("the key {name:?} does not exist")))
    });

    let of = Arc::clone(inputs);
    environment.add_function("exists", move |name: &str| {
        of.key(name).map(|found| found.is_some()).map_err(refused)
    });

    let of = Arc::clone(inputs);
    environment.add_function("keys", move |prefix: &str| {
        let found = of.keys(prefix).map_err(refused)?;
        let object = |it: Listed| {
            context! { key => it.key, name => it.name, revision => it.revision, value => it.value }
        };
        Ok(Value::from(found.into_iter().map(object).collect::<Vec<Value>>()))
    });

    let of = Arc::clone(inputs);
    environment.add_function("services", move || {
        let json = serde_json::to_string(&of.services).map_err(|it| refused(it.to_string()))?;
        conversions::from_json(&json)
    });
    environment
}

fn refused(text: impl Into<String>) -> Error {
    Error::new(ErrorKind::InvalidOperation, text.into())
}

/// Describes an error with its line.
fn message(error: &Error) -> String {
    let line = error.line().map_or(String::new(), |line| format!("line {line}: "));
    let detail = error.detail().map_or(String::new(), |detail| format!(": {detail}"));
    let detail = detail.replace(guards::ITSELF, "");
    match error.kind() {
        ErrorKind::OutOfFuel => format!("{line}it takes more steps than a rendering may"),
        kind @ ErrorKind::UndefinedError => {
            format!("{line}{kind}{detail}: {UNDEFINED_REMEDY}")
        }
        kind if detail.contains("types string and number")
            || detail.contains("string to isize") =>
        {
            format!("{line}{kind}{detail}: {}", comparisons::CONVERT)
        }
        kind => format!("{line}{kind}{detail}"),
    }
}
