//! Formats the output: text for people, or JSON or YAML for programs.

use std::ffi::OsStr;
use std::fmt::Write as _;
use std::io::{self, IsTerminal, Write as _};
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use bytes::Bytes;
use clap::ValueEnum;
use serde::Serialize;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::yaml;
use crate::client::{Mode, Place, Record};
use crate::support::os::is_invisible;

/// The format of the output.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Output {
    /// One JSON document per line
    Json,
    /// Text for people
    #[default]
    #[value(aliases = ["simple", "table", "wide"])]
    Text,
    /// YAML documents with the fields of the JSON
    Yaml,
}

impl Output {
    /// Prints `answer`, or `text`. Flushes the output, because somebody may wait for it.
    pub(crate) fn print(self, answer: &impl Serialize, text: impl AsRef<str>) -> io::Result<()> {
        match self {
            Self::Json => print_line(&visible_json(&serde_json::to_string(answer)?)),
            Self::Text => print_line(text.as_ref()),
            Self::Yaml => print_line(&yaml::document(answer)?),
        }
    }

    /// Prints `answer`, or the pages one below the other. Prints no text without pages.
    pub(crate) fn print_pages(
        self,
        answer: &impl Serialize,
        pages: impl Iterator<Item = String>,
    ) -> io::Result<()> {
        let pages: Vec<String> = pages.collect();
        match self {
            Self::Text if pages.is_empty() => Ok(()),
            _ => self.print(answer, pages.join("\n")),
        }
    }
}

fn print_line(line: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(line.as_bytes())?;
    out.write_all(b"\n")?;
    out.flush()
}

/// Writes a message to standard error. If standard error is closed, the message is lost.
pub(crate) fn print_note(line: &str) {
    let _ = writeln!(io::stderr(), "quorumctl: {}", for_terminal(line.as_bytes()));
}

/// Prints bytes unchanged, except on a terminal, which gets harmless text and an end of line.
pub(crate) fn print_raw(bytes: &[u8]) -> io::Result<()> {
    let mut out = io::stdout().lock();
    if out.is_terminal() && !bytes.is_empty() {
        let text = for_terminal(bytes);
        writeln!(out, "{}", text.strip_suffix('\n').unwrap_or(&text))?;
    } else {
        out.write_all(bytes)?;
    }
    out.flush()
}

/// Formats bytes on one line. Control characters, invisible ones and invalid UTF-8 become escapes
/// (`\n`, `\u{202e}`, `\xff`).
pub(crate) fn escaped(bytes: &[u8]) -> String {
    escaped_except(bytes, &[])
}

/// Does the same as [`escaped`], but keeps lines, tabs and backslashes.
pub(crate) fn for_terminal(bytes: &[u8]) -> String {
    escaped_except(bytes, &['\n', '\t', '\\'])
}

/// Escapes the control characters and invisible ones that JSON allows in its strings.
fn visible_json(json: &str) -> String {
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

/// Formats a key on several lines: name, metadata and value.
pub(crate) fn record_page(record: &Record) -> String {
    let lease = record.lease.map_or_else(|| "none".to_owned(), |lease| lease.to_string());
    let mut page = format!(
        "key: {}\ncreate_revision: {}\nmod_revision: {}\nversion: {}\nlease: {lease}",
        escaped(&record.key),
        record.create_revision,
        record.mod_revision,
        record.version,
    );
    if let Some(value) = &record.value {
        let _ = write!(page, "\nvalue: {}", escaped(value));
    }
    page
}

/// Formats a place in a queue on one line.
pub(crate) fn place_line(place: &Place) -> String {
    let node = place.node.as_deref().unwrap_or("?");
    let holder = holder(node, place.pid, place.uid);
    let mut line = format!("token {} on {holder} lease {}", place.token, place.lease);
    if place.mode == Some(Mode::Shared) {
        line.push_str(" shared");
    }
    if let Some(value) = &place.value {
        let _ = write!(line, " value {}", escaped(value));
    }
    if !place.info.is_empty() {
        let _ = write!(line, " ({})", escaped(place.info.as_bytes()));
    }
    line
}

/// Formats the host, process and user of a holder, as far as they are known.
pub(crate) fn holder(node: &str, pid: Option<u32>, uid: Option<u32>) -> String {
    let mut text = node.to_owned();
    for (name, id) in [("pid", pid), ("uid", uid)] {
        if let Some(id) = id {
            // Writing to a String cannot fail.
            let _ = write!(text, " {name} {id}");
        }
    }
    text
}

/// Formats a time since 1970 as in RFC 3339, with whole seconds.
pub(crate) fn time_text(since: Duration) -> String {
    let seconds = i64::try_from(since.as_secs()).unwrap_or(i64::MAX);
    let time = OffsetDateTime::from_unix_timestamp(seconds).unwrap_or(OffsetDateTime::UNIX_EPOCH);
    // This format has no years after 9999.
    time.format(&Rfc3339).unwrap_or_else(|_| "unknown".to_owned())
}

/// Formats rows of cells as aligned columns, two spaces apart.
pub(crate) fn table(rows: &[Vec<String>]) -> String {
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let width = |column: usize| {
        rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count()).max()
    };
    let widths: Vec<usize> = (0..columns).map(|column| width(column).unwrap_or(0)).collect();
    let mut text = Vec::new();
    for row in rows {
        let cells: Vec<String> =
            row.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
        text.push(cells.join("  ").trim_end().to_owned());
    }
    text.join("\n")
}

/// Returns the bytes of an argument. Keys and values need not be UTF-8.
pub(crate) fn bytes_of(argument: &OsStr) -> Bytes {
    Bytes::copy_from_slice(argument.as_bytes())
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

    #[test]
    fn columns_line_up_and_lines_have_no_trailing_blanks() {
        let rows = [vec!["a".into(), "bbb".into()], vec!["cccc".into(), "d".into()]];
        assert_eq!(table(&rows), "a     bbb\ncccc  d");
        assert_eq!(table(&[]), "");
    }
}
