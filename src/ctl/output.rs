//! Formats the output: text for people, or JSON or YAML for programs.

use std::ffi::OsStr;
use std::fmt::Write as _;
use std::io::{self, IsTerminal, Write as _};
use std::os::unix::ffi::OsStrExt;

use bytes::Bytes;
use clap::ValueEnum;
use quorumd_client::Record;
use quorumd_support::terminal::{escaped, for_terminal, visible_json};
use serde::Serialize;

use super::yaml;

/// The format of the output.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Output {
    /// One JSON document per line
    Json,
    /// Human-readable text
    #[default]
    #[value(aliases = ["simple", "table", "wide"])]
    Text,
    /// YAML documents with the same fields as the JSON
    Yaml,
}

impl Output {
    /// Prints `response`, or `text`. Flushes the output, because somebody may wait for it.
    pub(crate) fn print(self, response: &impl Serialize, text: impl AsRef<str>) -> io::Result<()> {
        match self {
            Self::Json => print_line(&visible_json(&serde_json::to_string(response)?)),
            Self::Text => print_line(text.as_ref()),
            Self::Yaml => print_line(&yaml::document(response)?),
        }
    }

    /// Prints `response`, or the pages one below the other. Prints no text without pages.
    pub(crate) fn print_pages(
        self,
        response: &impl Serialize,
        pages: impl Iterator<Item = String>,
    ) -> io::Result<()> {
        let pages: Vec<String> = pages.collect();
        match self {
            Self::Text if pages.is_empty() => Ok(()),
            _ => self.print(response, pages.join("\n")),
        }
    }
}

fn print_line(line: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(line.as_bytes())?;
    out.write_all(b"\n")?;
    out.flush()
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

/// Maximum width of a column in characters.
const COLUMN_WIDTH_MAX: usize = 256;

/// Formats rows of cells as aligned columns, two spaces apart. A cell that is too long for a column
/// is shown in full, and shifts only the rest of its own row.
pub(crate) fn table(rows: &[Vec<String>]) -> String {
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let width = |column: usize| {
        let cells = rows.iter().filter_map(|row| row.get(column));
        cells.map(|cell| cell.chars().count()).filter(|width| *width <= COLUMN_WIDTH_MAX).max()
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
    fn a_long_cell_does_not_widen_the_other_rows() {
        let long = "x".repeat(70_000);
        let rows = [vec!["a".into(), "b".into()], vec![long.clone(), "c".into()]];
        assert_eq!(table(&rows), format!("a  b\n{long}  c"));
    }

    #[test]
    fn columns_line_up_and_lines_have_no_trailing_blanks() {
        let rows = [vec!["a".into(), "bbb".into()], vec!["cccc".into(), "d".into()]];
        assert_eq!(table(&rows), "a     bbb\ncccc  d");
        assert_eq!(table(&[]), "");
    }
}
