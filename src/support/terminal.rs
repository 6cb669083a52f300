//! Writes users' text so that it cannot steer a terminal.

use std::fmt::Write as _;
use std::io::{self, Write as _};

use super::os::is_invisible;
use super::secrets::without_secret;

/// Writes a message to standard error. If standard error is closed, the message is lost.
pub fn print_note(line: &str) {
    let line = without_secret(line);
    let _ = writeln!(io::stderr(), "quorumctl: {}", for_terminal(line.as_bytes()));
}

/// Formats bytes on one line. Control characters, invisible ones and invalid UTF-8 become escapes
/// (`\n`, `\u{202e}`, `\xff`).
pub fn escaped(bytes: &[u8]) -> String {
    escaped_except(bytes, &[])
}

/// Does the same as [`escaped`], but keeps lines, tabs and backslashes.
pub fn for_terminal(bytes: &[u8]) -> String {
    escaped_except(bytes, &['\n', '\t', '\\'])
}

/// Escapes the control characters and invisible ones that JSON allows in its strings.
pub fn visible_json(json: &str) -> String {
    let mut line = String::with_capacity(json.len());
    for character in json.chars() {
        if is_hidden_after(&line, character) {
            let mut units = [0; 2];
            line.extend(character.encode_utf16(&mut units).iter().map(|it| format!("\\u{it:04x}")));
        } else {
            line.push(character);
        }
    }
    line
}

fn is_hidden_after(line: &str, character: char) -> bool {
    character.is_control() || is_invisible(line.chars().next_back(), character)
}

fn escaped_except(bytes: &[u8], kept: &[char]) -> String {
    let mut line = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            let is_special = character == '\\' || is_hidden_after(&line, character);
            if is_special && !kept.contains(&character) {
                line.extend(character.escape_default());
            } else {
                line.push(character);
            }
        }
        for byte in chunk.invalid() {
            // Writing to a String cannot fail.
            let _ = write!(line, "\\x{byte:02x}");
        }
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_escaped_on_one_line() {
        for (bytes, line) in [
            (&b"plain text"[..], "plain text"),
            ("grüße".as_bytes(), "grüße"),
            (b"a\nb\tc\\", "a\\nb\\tc\\\\"),
            (b"\x00\xff", "\\u{0}\\xff"),
            ("a\u{202e}b\u{200b}c\u{200d}".as_bytes(), r"a\u{202e}b\u{200b}c\u{200d}"),
            ("👩\u{200d}🔧 ❤\u{fe0f}".as_bytes(), "👩\u{200d}🔧 ❤\u{fe0f}"),
            (b"\x1b[31m", "\\u{1b}[31m"),
        ] {
            assert_eq!(escaped(bytes), line);
        }
    }

    #[test]
    fn values_and_json_cannot_steer_a_terminal() {
        assert_eq!(for_terminal(b"a\\\tb\n\x1b[2J\r"), "a\\\tb\n\\u{1b}[2J\\r");
        let text = "a\u{202e}\u{9b}\u{e0041}";
        let json = visible_json(&serde_json::to_string(text).unwrap());
        assert!(json.is_ascii(), "{json}");
        assert_eq!(serde_json::from_str::<String>(&json).unwrap(), text);
    }
}
