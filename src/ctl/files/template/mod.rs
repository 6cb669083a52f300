//! Renders a template from keys.
//!
//! A template can read the keys of its entry and the list of services, and nothing else: no file,
//! no program, no other template. The values of keys are data and are never run as templates.
//!
//! minijinja does the work. `conversions.rs`, `comparisons.rs` and `omissions.rs` replace those of
//! its filters and tests that would give a wrong value. Where it has neither an option nor a hook,
//! the source (`source.rs`) is checked or rewritten first: `expression_depth.rs`, `line_breaks.rs`,
//! `namespace_cycle.rs` and `operators.rs`.

mod comparisons;
mod conversions;
mod expression_depth;
#[cfg(test)]
mod jinja2_test;
mod line_breaks;
mod namespace_cycle;
mod omissions;
mod operators;
mod source;
#[cfg(test)]
mod template_test;

use std::io::{self, Read as _, Write};
use std::path::Path;
use std::sync::Arc;
use std::{fs, panic, thread};

use minijinja::syntax::SyntaxConfig;
use minijinja::value::{Kwargs, Rest, Value};
use minijinja::{
    AutoEscape, Environment, Error, ErrorKind, State, Template, UndefinedBehavior, context,
};
use minijinja_contrib::pycompat;
use quorumd_base::limits;
use quorumd_support::os::decode_text;

use super::inputs::{Inputs, Listed};

/// minijinja wants a name for each template.
const NAME: &str = "template";
/// Size of the stack on which minijinja runs. It recurses for each `elif`, of which the longest
/// template has 26,000. Only the part of the stack that is used takes memory.
const STACK_BYTES: usize = 128 * 1024 * 1024;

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

/// Checks the syntax of a template. The error names the line.
pub(super) fn check(text: &str) -> Result<(), String> {
    expression_depth::check(text)?;
    with_template(&environment(), text, |_| Ok(()))
}

/// Returns true if the template at `path` calls `services()`.
pub(super) fn reads_services(path: &Path) -> bool {
    let text = read(path).unwrap_or_default();
    // minijinja's `undeclared_variables` overlooks the call in `services()[1:]`.
    source::pieces(&text).iter().any(|piece| {
        let words: Vec<&str> = source::tokens(piece.code()).map(|(_, word)| word).collect();
        words.windows(2).any(|pair| pair == ["services", "("])
    })
}

/// Renders the template `text`.
pub(super) fn render(text: &str, inputs: &Arc<Inputs>) -> Result<Vec<u8>, String> {
    // Rewriting could hide a syntax error, or change its message.
    check(text)?;
    let text = line_breaks::with_markers(text);
    let text = namespace_cycle::with_checks(&text);
    let text = operators::with_calls(&text);

    let mut environment = environment();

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
            context! { key => it.key, name => it.name, value => it.value, revision => it.revision }
        };
        Ok(Value::from(found.into_iter().map(object).collect::<Vec<Value>>()))
    });

    let of = Arc::clone(inputs);
    environment.add_function("services", move || {
        let json = serde_json::to_string(&of.services).map_err(|it| refused(it.to_string()))?;
        conversions::from_json(&json)
    });

    namespace_cycle::add_check(&mut environment);
    with_template(&environment, &text, |template| {
        let mut output = Bounded(Vec::new());
        template.render_captured_to(context! {}, &mut output)?;
        Ok(output.0)
    })
}

/// Compiles `text` and passes it to `work`, on a stack that is large enough.
fn with_template<'a, T: Send>(
    environment: &Environment<'a>,
    text: &'a str,
    work: impl FnOnce(&Template<'_, '_>) -> Result<T, Error> + Send,
) -> Result<T, String> {
    let run = || {
        let template = environment.template_from_named_str(NAME, text);
        template.and_then(|template| work(&template)).map_err(|error| message(&error))
    };
    thread::scope(|scope| {
        let worker = thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, run);
        let worker = worker.map_err(|error| format!("cannot start a thread: {error}"))?;
        worker.join().unwrap_or_else(|cause| panic::resume_unwind(cause))
    })
}

fn environment<'a>() -> Environment<'a> {
    let mut environment = Environment::new();
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    environment.set_auto_escape_callback(|_| AutoEscape::None);
    let mut syntax = SyntaxConfig::builder();
    let syntax = syntax.trim_blocks(true).lstrip_blocks(true).keep_trailing_newline(true).build();
    environment.set_syntax(syntax.expect("the delimiters are the usual ones"));
    environment.set_fuel(Some(limits::RENDER_FUEL));
    environment.set_unknown_method_callback(pycompat::unknown_method_callback);
    minijinja_contrib::add_to_environment(&mut environment);
    comparisons::add_to(&mut environment);
    conversions::add_to(&mut environment);
    omissions::add_to(&mut environment);
    environment
}

/// Returns this attribute of each item. Without one, returns the items.
fn attributes_of(
    state: &mut State<'_, '_>,
    items: &Value,
    attribute: Option<&str>,
) -> Result<Value, Error> {
    let Some(attribute) = attribute else { return Ok(items.clone()) };
    let options = Kwargs::from_iter([("attribute", Value::from(attribute.trim()))]);
    state.apply_filter("map", &[items.clone(), options.into()])
}

fn refused(text: impl Into<String>) -> Error {
    Error::new(ErrorKind::InvalidOperation, text.into())
}

/// Describes an error with its line.
fn message(error: &Error) -> String {
    let line = error.line().map_or(String::new(), |line| format!("line {line}: "));
    let kind = match error.kind() {
        ErrorKind::OutOfFuel => "it takes more steps than a rendering may".to_owned(),
        ErrorKind::WriteFailure => {
            format!("it makes more than {} bytes", limits::RENDERED_BYTES_MAX)
        }
        kind => kind.to_string(),
    };
    let detail = error.detail().map_or(String::new(), |detail| format!(": {detail}"));
    format!("{line}{kind}{detail}")
}

/// Collects the output of a template, and fails above the largest size of a file.
struct Bounded(Vec<u8>);

impl Write for Bounded {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.len() + bytes.len() > limits::RENDERED_BYTES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.0.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
