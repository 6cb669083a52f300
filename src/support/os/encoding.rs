//! Turns the bytes of a file into text.

use std::borrow::Cow;

use encoding_rs::UTF_8;

/// The position at which a file is not valid text, and the reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {why}")]
pub struct NotText {
    /// The first line is 1.
    pub line: usize,
    /// The column in characters; the first is 1.
    pub column: usize,
    /// The cause, and what helps.
    pub why: &'static str,
}

/// Decodes UTF-8, or the UTF-16 that a byte order mark declares, and removes the mark.
pub fn decode_text(bytes: &[u8]) -> Result<Cow<'_, str>, NotText> {
    let (text, encoding, has_errors) = UTF_8.decode(bytes);
    let (invalid, why) = match has_errors {
        true if encoding == UTF_8 => (char::REPLACEMENT_CHARACTER, "not valid UTF-8 text"),
        true => (char::REPLACEMENT_CHARACTER, "not valid UTF-16 text"),
        false => ('\0', "the text has a NUL character: save it as UTF-8"),
    };
    let Some((before, _)) = text.split_once(invalid) else { return Ok(text) };
    Err(NotText {
        line: before.matches('\n').count() + 1,
        column: before.chars().rev().take_while(|letter| *letter != '\n').count() + 1,
        why,
    })
}
