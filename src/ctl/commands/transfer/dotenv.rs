//! Reads a `.env` file, without expanding variables.
//!
//! The format has no specification, so this follows Docker Compose and the dotenv libraries.
//! Errors show no text of the file, because values can be secrets.

use super::format::Setting;

const BLANKS: [char; 2] = [' ', '\t'];

/// Returns the variables of `text`, whose lines end with LF.
pub(super) fn settings(text: &str) -> Result<Vec<Setting>, String> {
    let mut settings = Vec::new();
    let mut lines = (1..).zip(text.lines());
    while let Some((line, first)) = lines.next() {
        if is_blank_or_comment(first) {
            continue;
        }
        let (name, value) = assignment(first, lines.by_ref().map(|(_, text)| text))
            .map_err(|error| format!("line {line}: {error}"))?;
        settings.push(Setting { line, name: name.to_owned(), value });
    }
    Ok(settings)
}

fn is_blank_or_comment(text: &str) -> bool {
    matches!(text.trim_start().chars().next(), None | Some('#'))
}

fn assignment<'a>(
    line: &'a str,
    next_lines: impl Iterator<Item = &'a str>,
) -> Result<(&'a str, String), &'static str> {
    let (before, after) = line.split_once('=').ok_or("expected NAME=value")?;
    let is_in_name = |letter: char| letter.is_alphanumeric() || "_.-/".contains(letter);
    let name = match Vec::from_iter(before.split_whitespace().take(3))[..] {
        [name] | ["export", name] if name.chars().all(is_in_name) => name,
        _ => return Err("expected NAME=value, with only letters, digits and _ . - / in the name"),
    };

    let mut letters = after.trim_start_matches(BLANKS).chars();
    let value = match letters.next() {
        Some(quote @ ('"' | '\'')) => quoted(quote, letters.as_str(), next_lines)?,
        _ => unquoted(after)?.to_owned(),
    };
    Ok((name, value))
}

fn unquoted(text: &str) -> Result<&str, &'static str> {
    let comment = text.match_indices('#').find(|(at, _)| text[..*at].ends_with(BLANKS));
    let value = comment.map_or(text, |(at, _)| &text[..at]).trim_matches(BLANKS);
    if value.ends_with('\\') {
        return Err("the value ends with a backslash, which only some programs read as a \
                    continuation: use double quotes to continue it, or single quotes to keep it");
    }
    Ok(value)
}

/// Reads a value from after its opening `quote`.
fn quoted<'a>(
    quote: char,
    first: &'a str,
    next_lines: impl Iterator<Item = &'a str>,
) -> Result<String, &'static str> {
    let mut value = String::new();
    'lines: for line in std::iter::once(first).chain(next_lines) {
        let mut letters = line.chars();
        while let Some(letter) = letters.next() {
            match letter {
                _ if letter == quote && is_blank_or_comment(letters.as_str()) => return Ok(value),
                _ if letter == quote => {
                    return Err("text follows the quoted value: a quote is missing, or must be \
                                written as \\\" within double quotes");
                }
                '\\' if quote == '"' => match letters.next() {
                    None => continue 'lines,
                    Some('n') => value.push('\n'),
                    Some('r') => value.push('\r'),
                    Some('t') => value.push('\t'),
                    Some(escaped @ ('"' | '\\' | '$' | '`')) => value.push(escaped),
                    Some(other) => value.extend(['\\', other]),
                },
                _ => value.push(letter),
            }
        }
        value.push('\n');
    }
    Err("the closing quote is missing")
}
