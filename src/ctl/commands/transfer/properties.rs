//! Reads a `.properties` file as `java.util.Properties` does, with the documents of Spring Boot.

use std::borrow::Cow;

use quorumd_support::os::{decode_text, without_byte_order_mark};

use super::format::Setting;

const BLANKS: [char; 3] = [' ', '\t', '\x0c'];
const SEPARATORS: [char; 2] = ['=', ':'];

/// Decodes Unicode, or otherwise Latin-1, as Java does for resource bundles.
pub(super) fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, String> {
    // UTF-16 has NUL bytes, and a byte order mark declares UTF-8.
    let can_be_latin_1 = !bytes.contains(&0) && without_byte_order_mark(bytes) == bytes;
    match decode_text(bytes) {
        Ok(text) => Ok(text),
        Err(_) if can_be_latin_1 => Ok(bytes.iter().copied().map(char::from).collect()),
        Err(error) => Err(error.to_string()),
    }
}

/// Returns the properties of each document in `text`, whose lines end with LF.
pub(super) fn documents(text: &str) -> Result<Vec<Vec<Setting>>, String> {
    let mut documents = Vec::new();
    let mut settings = Vec::new();
    let mut lines = (1..).zip(text.lines());
    while let Some((line, first)) = lines.next() {
        if matches!(first.trim_end(), "#---" | "!---") {
            documents.push(std::mem::take(&mut settings));
        }
        let mut part = first.trim_start_matches(BLANKS);
        if matches!(part, "" | "\\") || part.starts_with(['#', '!']) {
            continue;
        }

        let mut whole = part.to_owned();
        while ends_with_escape(part) {
            whole.pop();
            part = lines.next().map_or("", |(_, next)| next.trim_start_matches(BLANKS));
            whole += part;
        }
        settings.push(setting(line, &whole).map_err(|error| format!("line {line}: {error}"))?);
    }
    documents.push(settings);
    Ok(documents)
}

fn ends_with_escape(text: &str) -> bool {
    let backslashes = text.len() - text.trim_end_matches('\\').len();
    !backslashes.is_multiple_of(2)
}

fn setting(line: usize, text: &str) -> Result<Setting, &'static str> {
    let ends_name = |letter: char| BLANKS.contains(&letter) || SEPARATORS.contains(&letter);
    let end = text.match_indices(ends_name).find(|(at, _)| !ends_with_escape(&text[..*at]));
    let (name, rest) = text.split_at(end.map_or(text.len(), |(at, _)| at));
    if name.is_empty() {
        return Err("the name is empty");
    }

    let rest = rest.trim_start_matches(BLANKS);
    let value = rest.strip_prefix(SEPARATORS).unwrap_or(rest).trim_start_matches(BLANKS);
    Ok(Setting { line, name: unescape(name)?, value: unescape(value)?, ambiguity: None })
}

fn unescape(text: &str) -> Result<String, &'static str> {
    // Java's strings are UTF-16, so one character can take two `\u` escapes.
    let mut units: Vec<u16> = Vec::new();
    let mut rest = text;
    while let Some((plain, escape)) = rest.split_once('\\') {
        units.extend(plain.encode_utf16());
        let mut letters = escape.chars();
        match letters.next() {
            Some('f') => units.push(0x0c),
            Some('n') => units.push(b'\n'.into()),
            Some('r') => units.push(b'\r'.into()),
            Some('t') => units.push(b'\t'.into()),
            Some('u') => {
                let digit = |unit: u16, _| Some(unit * 16 + letters.next()?.to_digit(16)? as u16);
                let unit = (0..4).try_fold(0, digit);
                units.push(unit.ok_or("\\u needs four hex digits: write a backslash as \\\\")?);
            }
            Some(other) => units.extend_from_slice(other.encode_utf16(&mut [0; 2])),
            None => {}
        }
        rest = letters.as_str();
    }
    units.extend(rest.encode_utf16());
    String::from_utf16(&units).map_err(|_| "a \\u escape is only half of a surrogate pair")
}
