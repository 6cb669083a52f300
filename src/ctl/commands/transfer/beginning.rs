//! Finds errors in the beginning of a file that no continuation can mend.
//!
//! A parser also fails because the text is cut off, and a map can still turn out to be a dump. So
//! only errors of syntax count, and those of complete documents and complete items of a list.

use std::num::NonZeroUsize;

use quorumd_support::yaml::Tree;

use super::document::{self, Syntax};
use super::format::{self, Format, NO_TOML};
use super::keys::Prefix;
use super::{dotenv, properties};

/// Refuses `text` only if `format::read` would refuse every file that begins with it.
pub(super) fn check(
    text: &str,
    format: Format,
    number: Option<NonZeroUsize>,
    prefix: &Prefix,
) -> Result<(), String> {
    let as_document = |syntax| check_documents(text, syntax, number, prefix);
    let misnamed = |error: String| as_document(Syntax::guess(text)).map_err(|_| error);
    match format {
        Format::Document(syntax) => as_document(syntax),
        Format::Env => match dotenv::settings(whole_lines(&format::with_lf(text))) {
            Err(error) if error.fault != dotenv::Fault::Unclosed => misnamed(error.to_string()),
            _ => Ok(()),
        },
        Format::Properties => {
            // A line that is continued may end within an escape.
            let text = format::with_lf(text);
            let end = text.rmatch_indices('\n').find(|(at, _)| !text[..*at].ends_with('\\'));
            properties::documents(&text[..end.map_or(0, |(at, _)| at)]).map(drop).or_else(misnamed)
        }
        Format::Toml => misnamed(NO_TOML.to_owned()),
        Format::Unknown => as_document(Syntax::guess(text))
            .map_err(|error| format::with_advice(error, text.as_bytes())),
    }
}

fn check_documents(
    text: &str,
    syntax: Syntax,
    number: Option<NonZeroUsize>,
    prefix: &Prefix,
) -> Result<(), String> {
    let mut trees = match syntax {
        Syntax::Json => document::parse(&closed_json(text), syntax)?,
        Syntax::Yaml => yaml_trees(text)?,
    };

    // The last document may be incomplete, but it cannot become another kind of document.
    match trees.pop() {
        Some(Tree::List(mut items)) => {
            items.pop();
            trees.push(Tree::List(items));
        }
        Some(Tree::Text(text)) if !text.is_empty() => trees.push(Tree::Text(text)),
        _ => {}
    }
    if number.is_some_and(|number| number.get() > trees.len()) {
        return Ok(());
    }
    document::read_trees(trees, number, prefix).map(drop)
}

/// Returns the documents in the first half of `text`, or none if that half cannot be parsed alone.
fn yaml_trees(text: &str) -> Result<Vec<Tree>, String> {
    let parse = |text| document::parse(whole_lines(text), Syntax::Yaml);
    let half = &text[..text.floor_char_boundary(text.len() / 2)];
    let has_more_lines = whole_lines(text).len() > half.len();
    match parse(half) {
        // An error that is due to the cut moves with the cut, or vanishes.
        Err(error) if has_more_lines && parse(text).is_err_and(|it| it == error) => Err(error),
        trees => Ok(trees.unwrap_or_default()),
    }
}

fn whole_lines(text: &str) -> &str {
    &text[..text.rfind('\n').map_or(0, |at| at + 1)]
}

/// Cuts JSON after its last complete value, and closes the maps and lists that are open there.
fn closed_json(text: &str) -> String {
    let value_end = |(at, byte)| match byte {
        b',' => Some(at),
        b']' | b'}' => Some(at + 1),
        _ => None,
    };
    let complete = &text[..outside_of_strings(text).filter_map(value_end).last().unwrap_or(0)];
    let mut closers = Vec::new();
    for (_, byte) in outside_of_strings(complete) {
        match byte {
            b'[' => closers.push(']'),
            b'{' => closers.push('}'),
            b']' | b'}' => _ = closers.pop(),
            _ => {}
        }
    }
    let mut closed = complete.to_owned();
    closed.extend(closers.iter().rev());
    closed
}

/// Returns the bytes of JSON that are not within a string, with their offsets.
fn outside_of_strings(text: &str) -> impl Iterator<Item = (usize, u8)> {
    let (mut is_in_string, mut is_escaped) = (false, false);
    text.bytes().enumerate().filter(move |(_, byte)| {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'"' => is_in_string = !is_in_string,
            b'\\' => is_escaped = is_in_string,
            _ => {}
        }
        !is_in_string
    })
}
