//! Writes JSON that every reader takes for one line.
//!
//! JSON allows U+0085, U+2028 and U+2029 in strings, but common functions that split a stream into
//! lines, such as Python's `splitlines`, end a line there.

use std::io::{self, Write};

use serde::Serialize;
use serde_json::ser::{Formatter, Serializer};

/// Appends `value` to `text` as JSON, and a line feed.
pub fn write_json_line(text: &mut Vec<u8>, value: &impl Serialize) -> serde_json::Result<()> {
    let mut serializer = Serializer::with_formatter(&mut *text, OneLine);
    value.serialize(&mut serializer)?;
    text.push(b'\n');
    Ok(())
}

struct OneLine;

impl Formatter for OneLine {
    fn write_string_fragment<W>(&mut self, writer: &mut W, fragment: &str) -> io::Result<()>
    where
        W: ?Sized + Write,
    {
        let bytes = fragment.as_bytes();
        let mut written = 0;
        if !fragment.is_ascii() {
            for (at, character) in fragment.char_indices() {
                if matches!(character, '\u{85}' | '\u{2028}' | '\u{2029}') {
                    writer.write_all(&bytes[written..at])?;
                    write!(writer, "\\u{:04x}", u32::from(character))?;
                    written = at + character.len_utf8();
                }
            }
        }
        writer.write_all(&bytes[written..])
    }
}

#[cfg(test)]
mod tests {
    use super::write_json_line;

    #[test]
    fn all_line_ends_are_escaped_and_other_text_is_not() {
        let (value, mut text) = ("\u{2028}ä\u{85}\u{2029}…\r\n\u{b}🙂", Vec::new());
        write_json_line(&mut text, &value).unwrap();
        assert_eq!(text, "\"\\u2028ä\\u0085\\u2029…\\r\\n\\u000b🙂\"\n".as_bytes());
        assert_eq!(serde_json::from_slice::<String>(&text).unwrap(), value);
    }
}
