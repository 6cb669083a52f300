//! Reads the source of an import in the format that its file name announces.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::path::Path;

use quorumd_support::os::decode_text;
use quorumd_support::yaml::Tree;

use super::document::{self, Syntax};
use super::keys::{Prefix, shown};
use super::source::Source;
use super::{dotenv, properties};

pub(super) const NO_TOML: &str =
    "TOML is not supported: convert it to JSON, as with `yq -p toml -o json`";

/// The format that the name of a file announces.
#[derive(Clone, Copy)]
pub(super) enum Format {
    Document(Syntax),
    Env,
    Properties,
    Toml,
    Unknown,
}

impl Format {
    pub(super) fn of_path(path: &Path) -> Self {
        let name = path.file_name().unwrap_or_default().to_string_lossy().to_ascii_lowercase();
        match Syntax::of_path(path) {
            Some(syntax) => Self::Document(syntax),
            None if name.ends_with(".jsonc") => Self::Document(Syntax::Json),
            None if name.ends_with(".toml") => Self::Toml,
            None if name.ends_with(".properties") => Self::Properties,
            None if name.ends_with(".env") || name.contains(".env.") => Self::Env,
            None => Self::Unknown,
        }
    }
}

/// One assignment in a `.env` or `.properties` file.
pub(super) struct Setting {
    pub(super) line: usize,
    pub(super) name: String,
    pub(super) value: String,
    /// How other programs read the value differently.
    pub(super) ambiguity: Option<&'static str>,
}

/// Reads the keys in `bytes`, the content of `path`, or those of the document with this `number`.
pub(super) fn read(
    path: &Path,
    bytes: &[u8],
    number: Option<NonZeroUsize>,
    prefix: &Prefix,
) -> Result<Source, String> {
    let json_or_yaml = || document::read(bytes, None, number, prefix);
    // JSON and YAML may have any file name. But `a = "b: c"` is valid YAML only by accident.
    let is_intended =
        |source: &Source| source.values.keys().all(|key| !prefix.name(key).contains(&b'='));
    let misnamed = |error: String| json_or_yaml().ok().filter(is_intended).ok_or(error);

    match Format::of_path(path) {
        Format::Document(syntax) => document::read(bytes, Some(syntax), number, prefix),
        Format::Env => {
            let text = with_lf(&decode_text(bytes).map_err(|error| error.to_string())?);
            match dotenv::settings(&text) {
                Ok(settings) => collect(vec![settings], number, prefix),
                Err(error) => misnamed(error.to_string()),
            }
        }
        Format::Properties => {
            let text = with_lf(&properties::decode(bytes)?);
            if text.trim_start().starts_with(['{', '['])
                && let Ok(source) = json_or_yaml()
            {
                return Ok(source);
            }
            collect(properties::documents(&text)?, number, prefix)
        }
        Format::Toml => misnamed(NO_TOML.to_owned()),
        Format::Unknown => json_or_yaml().map_err(|error| with_advice(error, bytes)),
    }
}

/// Adds to the error about a file without a known name which names it could need.
pub(super) fn with_advice(error: String, bytes: &[u8]) -> String {
    if !begins_with_assignment(bytes) {
        return error;
    }
    format!(
        "{error}; NAME=value is read only from files named *.env or *.properties, and {NO_TOML}"
    )
}

pub(super) fn with_lf(text: &str) -> String {
    text.replace("\r\n", "\n").replace('\r', "\n")
}

/// Returns true if the first line after comments and table headers has the form `name = value`.
fn begins_with_assignment(bytes: &[u8]) -> bool {
    let text = decode_text(bytes).unwrap_or_default();
    let mut lines = text.lines().map(str::trim);
    let first = lines.find(|line| !line.is_empty() && !line.starts_with(['#', '[']));
    first.and_then(|line| line.split_once('=')).is_some_and(|(name, _)| !name.contains([':', '<']))
}

/// Keeps the last value of a repeated name, as the programs that read these files do.
fn collect(
    documents: Vec<Vec<Setting>>,
    number: Option<NonZeroUsize>,
    prefix: &Prefix,
) -> Result<Source, String> {
    let mut trees = Vec::new();
    let mut warnings = Vec::new();
    for settings in documents.into_iter().filter(|settings| !settings.is_empty()) {
        let mut map = BTreeMap::new();
        for Setting { line, name, value, ambiguity } in settings {
            if let Some(ambiguity) = ambiguity {
                warnings.push(format!("line {line}: {} {ambiguity}", shown(name.as_bytes())));
            }
            if map.contains_key(&name) {
                let name = shown(name.as_bytes());
                warnings.push(format!("line {line} overrides an earlier value of {name}"));
            }
            map.insert(name, Tree::Text(value));
        }
        trees.push(Tree::Map(map));
    }

    let mut source = document::read_trees(trees, number, prefix)?;
    source.line_warnings = warnings;
    Ok(source)
}
