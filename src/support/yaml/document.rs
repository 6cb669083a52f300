//! Reads a whole YAML file and turns the collected errors into lines and columns.

use std::fs;
use std::io::Read as _;
use std::path::Path;

use super::prepare::prepare;
use super::report::{ConfigError, Finding};
use super::section::Report;
use super::source::{self, LineColumn, Node, NodeIndex};
use super::typos;
use crate::os::decode_text;

/// Longest file in bytes: a thousand members take a tenth of it.
const FILE_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of errors that are reported at once.
const ERRORS_MAX: usize = 100;

/// Reads the file at `path` with `read`. Returns the result and the warnings, in the order of the
/// file.
///
/// `read` gets the root of the tree, and the absolute directory of the file for relative paths. It
/// returns `None` only after it has reported an error.
pub fn load<T>(
    path: &Path,
    read: impl FnOnce(&Node, &Path, &mut Report) -> Option<T>,
) -> Result<(T, Vec<Finding>), ConfigError> {
    let read_error = |source| ConfigError::Read { file: path.to_owned(), source };
    let mut bytes = Vec::new();
    let file = fs::File::open(path).map_err(read_error)?;
    // One byte more than allowed, so that `parse` refuses a file that is too long.
    file.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes).map_err(read_error)?;
    let absolute = std::path::absolute(path).map_err(read_error)?;
    parse(&bytes, path, absolute.parent().unwrap_or(Path::new("/")), read)
}

/// Does the same as [`load`] for the content `bytes` of a file that messages call `file`, in
/// `directory`.
pub fn parse<T>(
    bytes: &[u8],
    file: &Path,
    directory: &Path,
    read: impl FnOnce(&Node, &Path, &mut Report) -> Option<T>,
) -> Result<(T, Vec<Finding>), ConfigError> {
    let findings = |mut found: Vec<(LineColumn, String)>| -> Vec<Finding> {
        // A misspelled key comes first, because it causes errors such as "is missing".
        found.sort_by_key(|(place, message)| (!message.contains(typos::SUGGESTION), *place));
        let finding =
            |((line, column), message)| Finding { file: file.to_owned(), line, column, message };
        found.into_iter().take(ERRORS_MAX).map(finding).collect()
    };
    let invalid = |found| ConfigError::Invalid(findings(found));

    if bytes.len() > FILE_BYTES_MAX {
        return Err(invalid(vec![((1, 1), format!("longer than {FILE_BYTES_MAX} bytes"))]));
    }
    let text: &str = &decode_text(bytes)
        .map_err(|error| invalid(vec![((error.line, error.column), error.why.to_owned())]))?;
    let prepared = prepare(text)
        .map_err(|(position, why)| invalid(vec![(position, format!("not valid YAML: {why}"))]))?;
    let prepared = prepared.as_str();

    let root = source::parse(prepared).map_err(|error| {
        // The parser reports a typo in its line, or only in the next one.
        let ((line, _), _) = error;
        let is_explained = typos::causes(text).any(|((cause, _), _)| cause + 1 == line);
        invalid(with_causes(text, if is_explained { Vec::new() } else { vec![error] }))
    })?;

    let mut report = Report::default();
    let result = read(&root, directory, &mut report);
    let placed = |mut found: Vec<(NodeIndex, String)>| {
        found.sort();
        found.truncate(ERRORS_MAX);
        found.into_iter().map(|(at, message)| (source::locate(prepared, at), message))
    };

    match result {
        Some(result) if report.errors.is_empty() => {
            let warnings = placed(report.warnings).chain(typos::odd_characters(text));
            Ok((result, findings(warnings.collect())))
        }
        _ => Err(invalid(with_causes(text, placed(report.errors).collect()))),
    }
}

/// Adds the typos found in `text`, which replace the errors on their lines.
fn with_causes(text: &str, mut errors: Vec<(LineColumn, String)>) -> Vec<(LineColumn, String)> {
    for cause in typos::causes(text).take(ERRORS_MAX) {
        let ((line, _), _) = cause;
        errors.retain(|((other, _), _)| *other != line);
        errors.push(cause);
    }
    errors
}
