//! Renders a template from keys.
//!
//! A template can read the keys of its entry and the list of services, and nothing else: no file,
//! no program, no other template. The values of keys are data and are never run as templates.

use std::io::{self, Read as _, Write};
use std::path::Path;
use std::sync::Arc;
use std::{fs, panic, thread};

use minijinja::syntax::SyntaxConfig;
use minijinja::value::Value;
use minijinja::{AutoEscape, Environment, Error, ErrorKind, Template, UndefinedBehavior, context};
use quorumd_base::limits;
use quorumd_support::os::decode_text;

use super::inputs::{Inputs, Listed};
use super::{expression_depth, namespace_cycle};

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
    decode_text(&bytes).map(str::to_owned).map_err(io::Error::other)
}

/// Checks the syntax of a template. The error names the line.
pub(super) fn check(text: &str) -> Result<(), String> {
    with_template(&environment(), text, |_| Ok(()))
}

/// Returns true if the template at `path` calls `services()`.
pub(super) fn reads_services(path: &Path) -> bool {
    let text = read(path).unwrap_or_default();
    let names = with_template(&environment(), &text, |it| Ok(it.undeclared_variables(false)));
    names.is_ok_and(|names| names.contains("services"))
}

/// Renders the template `text`.
pub(super) fn render(text: &str, inputs: &Arc<Inputs>) -> Result<Vec<u8>, String> {
    let text = namespace_cycle::with_checks(text)?;
    let mut environment = environment();

    let of = Arc::clone(inputs);
    environment.add_function("key", move |name: &str, default: Option<Value>| {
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
        serde_json::to_value(&of.services).map(from_json).map_err(|it| refused(it.to_string()))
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
    expression_depth::check(text)?;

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
    environment.add_filter("fromjson", |text: &str| {
        let parsed: Result<serde_json::Value, _> =
            serde_json::from_str(text.trim_start_matches('\u{feff}'));
        let parsed = parsed.map_err(|error| refused(format!("not valid JSON: {error}")))?;
        Ok(from_json(parsed))
    });
    environment.add_filter("word", |text: &str| {
        let good = |byte: u8| byte.is_ascii_alphanumeric() || b"._-:/@%+[]".contains(&byte);
        match !text.is_empty() && text.bytes().all(good) {
            true => Ok(text.to_owned()),
            false => Err(refused("a value is not a single plain word".to_owned())),
        }
    });
    environment
}

/// Converts JSON by hand, because minijinja's own conversion treats some keys of maps specially.
fn from_json(json: serde_json::Value) -> Value {
    match json {
        serde_json::Value::Null => Value::from(()),
        serde_json::Value::Bool(value) => Value::from(value),
        serde_json::Value::Number(number) => match (number.as_i64(), number.as_u64()) {
            (Some(number), _) => Value::from(number),
            (None, Some(number)) => Value::from(number),
            (None, None) => Value::from(number.as_f64().unwrap_or(f64::NAN)),
        },
        serde_json::Value::String(text) => Value::from(text),
        serde_json::Value::Array(items) => items.into_iter().map(from_json).collect(),
        serde_json::Value::Object(pairs) => {
            Value::from_pairs(pairs.into_iter().map(|(key, value)| (key, from_json(value))))
        }
    }
}

fn refused(text: String) -> Error {
    Error::new(ErrorKind::InvalidOperation, text)
}

/// Describes an error with its line, and without the values of keys.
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
