//! Reads a `.env` file, without expanding variables.
//!
//! The format has no specification, so this follows Docker Compose and the dotenv libraries.
//! Where those disagree, a setting says how. Messages show no values, which can be secrets.

use std::fmt;

use super::format::Setting;

const BLANKS: [char; 2] = [' ', '\t'];

const BACKTICKS: &str = "the value begins with a backtick, which only some programs read as a \
    quote: use single or double quotes";
const ODD_NAME: &str = "expected NAME=value, with only letters, digits and _ . - / in the name";
const AFTER_QUOTE: &str = "text follows the quoted value: a quote is missing, or needs a \
    backslash before it";
const REFERENCE: &str = "the value seems to refer to a variable, which is not expanded: write the \
    variable's value, or use single quotes to keep the $";

const ESCAPE: &str = "has a backslash that is read as an escape, but some dotenv libraries keep \
    it: check the value";
const HASH: &str = "is stored with its #, but dotenv for Node.js begins a comment there: quote \
    the value, or put a space before the comment";
const KEPT_BACKSLASH: &str = "is stored with its backslash, but some dotenv libraries read an \
    escape there: check the value";
const SPACE: &str = "is stored with an unusual space at its start or end, which dotenv libraries \
    remove: delete the space, or quote the value";

/// The text to store, and how other programs read it differently.
type Value = (String, Option<&'static str>);

#[derive(Debug)]
pub(super) struct SyntaxError {
    line: usize,
    pub(super) fault: Fault,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// The text ends within quotes, so more text may repair it.
    Unclosed,
    Invalid(&'static str),
}

impl fmt::Display for SyntaxError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.fault {
            Fault::Unclosed => write!(f, "line {}: the closing quote is missing", self.line),
            Fault::Invalid(reason) => write!(f, "line {}: {reason}", self.line),
        }
    }
}

/// Returns the variables of `text`, whose lines end with LF.
pub(super) fn settings(text: &str) -> Result<Vec<Setting>, SyntaxError> {
    let mut settings = Vec::new();
    let mut lines = (1..).zip(text.lines());
    while let Some((line, first)) = lines.next() {
        if is_blank_or_comment(first) {
            continue;
        }
        let (name, (value, ambiguity)) = assignment(first, lines.by_ref().map(|(_, text)| text))
            .map_err(|fault| SyntaxError { line, fault })?;
        settings.push(Setting { line, name: name.to_owned(), value, ambiguity });
    }
    Ok(settings)
}

fn is_blank_or_comment(text: &str) -> bool {
    matches!(text.trim_start().chars().next(), None | Some('#'))
}

fn assignment<'a>(
    line: &'a str,
    next_lines: impl Iterator<Item = &'a str>,
) -> Result<(&'a str, Value), Fault> {
    let (before, after) = line.split_once('=').ok_or(Fault::Invalid("expected NAME=value"))?;
    let is_in_name = |letter: char| letter.is_alphanumeric() || "_.-/".contains(letter);
    let name = match Vec::from_iter(before.split_whitespace().take(3))[..] {
        [name] | ["export", name] if name.chars().all(is_in_name) => name,
        _ => return Err(Fault::Invalid(ODD_NAME)),
    };

    let mut letters = after.trim_start_matches(BLANKS).chars();
    let value = match letters.next() {
        Some(quote @ ('"' | '\'')) => quoted(quote, letters.as_str(), next_lines)?,
        _ => unquoted(after).map_err(Fault::Invalid)?,
    };
    Ok((name, value))
}

fn unquoted(text: &str) -> Result<Value, &'static str> {
    let comment = text.match_indices('#').find(|(at, _)| text[..*at].ends_with(BLANKS));
    let value = comment.map_or(text, |(at, _)| &text[..at]).trim_matches(BLANKS);
    if value.ends_with('\\') {
        return Err("the value ends with a backslash, which only some programs read as a \
                    continuation: use double quotes to continue it, or single quotes to keep it");
    }
    if value.starts_with('`') {
        return Err(BACKTICKS);
    }
    if value.match_indices('$').any(|(at, _)| is_reference(&value[at + 1..])) {
        return Err(REFERENCE);
    }

    let ambiguities = [
        (value.contains('#'), HASH),
        (value.contains("\\$"), KEPT_BACKSLASH),
        (value.trim() != value, SPACE),
    ];
    let ambiguity = ambiguities.into_iter().find_map(|(applies, text)| applies.then_some(text));
    Ok((value.to_owned(), ambiguity))
}

/// Returns true if some library replaces a `$` that is followed by `rest`.
fn is_reference(rest: &str) -> bool {
    rest.starts_with(|letter: char| letter.is_ascii_alphanumeric() || "_{($".contains(letter))
}

/// Reads a value from after its opening `quote`.
fn quoted<'a>(
    quote: char,
    first: &'a str,
    next_lines: impl Iterator<Item = &'a str>,
) -> Result<Value, Fault> {
    let mut value = String::new();
    let mut ambiguity = None;
    'lines: for line in std::iter::once(first).chain(next_lines) {
        let mut letters = line.chars();
        while let Some(letter) = letters.next() {
            let rest = letters.as_str();
            ambiguity = ambiguity.or(quoted_ambiguity(quote, letter, rest));
            match letter {
                _ if letter == quote && is_blank_or_comment(rest) => return Ok((value, ambiguity)),
                _ if letter == quote => return Err(Fault::Invalid(AFTER_QUOTE)),
                '$' if quote == '"' && is_reference(rest) => return Err(Fault::Invalid(REFERENCE)),
                '\\' if quote == '"' => match letters.next() {
                    None => continue 'lines,
                    Some('n') => value.push('\n'),
                    Some('r') => value.push('\r'),
                    Some('t') => value.push('\t'),
                    Some(escaped @ ('"' | '\\' | '$' | '`')) => value.push(escaped),
                    Some(other) => value.extend(['\\', other]),
                },
                '\\' if is_inner_quote(rest) => value.extend(letters.next()),
                _ => value.push(letter),
            }
        }
        value.push('\n');
    }
    Err(Fault::Unclosed)
}

/// Returns true if `text` begins with a single quote that cannot end the value, unlike in `'C:\'`.
fn is_inner_quote(text: &str) -> bool {
    text.strip_prefix('\'').is_some_and(|rest| !is_blank_or_comment(rest))
}

fn quoted_ambiguity(quote: char, letter: char, rest: &str) -> Option<&'static str> {
    match (quote, letter, rest.chars().next()) {
        ('"', '\\', Some('n' | 'r')) => None,
        ('"', '\\', None | Some('t' | '"' | '\\' | '$' | '`')) => Some(ESCAPE),
        ('\'', '\\', _) if is_inner_quote(rest) => Some(ESCAPE),
        ('"', '\\', _) | ('\'', '\\', Some('\\' | '\'')) => Some(KEPT_BACKSLASH),
        _ => None,
    }
}
