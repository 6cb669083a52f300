//! Converts between keys and the JSON or YAML document that holds them.
//!
//! An export is one flat map, which can have `a` beside `a/b`. An import also accepts nested maps,
//! and stores a list as one JSON value.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorumd_support::os::decode_text;
use quorumd_support::terminal::visible_json;
use quorumd_support::yaml::{self, Tree};
use serde_json::{Number, Value, json};

use super::keys::{Prefix, Values, shown};
use super::source::{SOURCE_BYTES_MAX, Source};
use super::{dump, selection};
use crate::json_tree::{self, RepeatedNames};
use crate::yaml::quoted;

/// The only name in a map that stands for a value that is not UTF-8.
const BASE64: &str = "$base64";
/// YAML allows a name of at most 1,024 characters, unless `?` introduces it.
const SIMPLE_NAME_BYTES_MAX: usize = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Syntax {
    Json,
    Yaml,
}

impl Syntax {
    pub(super) fn of_path(path: &Path) -> Option<Self> {
        match path.extension()?.to_ascii_lowercase().to_str()? {
            "json" => Some(Self::Json),
            "yaml" | "yml" => Some(Self::Yaml),
            _ => None,
        }
    }

    /// Takes text that begins with a bracket for JSON.
    pub(super) fn guess(text: &str) -> Self {
        if text.trim_start().starts_with(['{', '[']) { Self::Json } else { Self::Yaml }
    }
}

/// Reads the keys of a file, or of one `document` in it.
pub(super) fn read(
    bytes: &[u8],
    syntax: Option<Syntax>,
    document: Option<NonZeroUsize>,
    prefix: &Prefix,
) -> Result<Source, String> {
    let text: &str = &decode_text(bytes).map_err(|error| error.to_string())?;
    read_trees(parse(text, syntax.unwrap_or_else(|| Syntax::guess(text)))?, document, prefix)
}

/// Returns the documents of `text`.
pub(super) fn parse(text: &str, syntax: Syntax) -> Result<Vec<Tree>, String> {
    match syntax {
        Syntax::Json => json_tree::trees(text, RepeatedNames::Refused)
            .map_err(|error| format!("invalid JSON: {error}")),
        Syntax::Yaml => {
            yaml::trees(text, SOURCE_BYTES_MAX).map_err(|error| invalid_yaml(text, &error))
        }
    }
}

/// Reads the keys of the parsed input, or of one `document` in it.
pub(super) fn read_trees(
    trees: Vec<Tree>,
    document: Option<NonZeroUsize>,
    prefix: &Prefix,
) -> Result<Source, String> {
    let trees = match document {
        Some(number) => vec![selection::select(trees, number)?],
        None => trees,
    };

    selection::check_no_choice(&trees)?;

    let mut source = Source::new(prefix);
    for tree in trees {
        read_document(tree, prefix, &mut source)?;
    }
    Ok(source)
}

/// Describes the error, with a hint if the text is a template of Rails or Maven, or JSON.
fn invalid_yaml(text: &str, error: &str) -> String {
    let hint = if text.contains("<%") {
        "; if this is a template, render its ERB first"
    } else if ["//", "/*"].iter().any(|comment| text.trim_start().starts_with(comment)) {
        "; if this is JSON, remove its comments"
    } else if text.contains(": @") {
        "; quote a value that begins with \"@\""
    } else {
        ""
    };
    format!("invalid YAML: {error}{hint}")
}

fn read_document(tree: Tree, prefix: &Prefix, source: &mut Source) -> Result<(), String> {
    match tree {
        Tree::List(records) => dump::read_records(&records, source),
        Tree::Map(map) if dump::is_etcd(&map) => dump::read_etcd(&map, source),
        Tree::Map(map) if dump::is_listed(&map) => dump::read_listed(&map, source),
        Tree::Map(map) => read_map(prefix.as_bytes(), map, source),
        _ => Err("expected a map of names and values, such as `limit: 20`".to_owned()),
    }
}

fn read_map(folder: &[u8], map: BTreeMap<String, Tree>, source: &mut Source) -> Result<(), String> {
    for (name, tree) in map {
        let mut key = [folder, name.as_bytes()].concat();
        let with_key = |error: &str| format!("{}: {error}", shown(&key));
        let decode = |text: &str| dump::decode(text).map_err(with_key);
        let value = match tree {
            Tree::Binary(text) => decode(&text)?,
            Tree::Literal(text) | Tree::Text(text) => text.into(),
            Tree::List(_) => to_json(&tree).map_err(with_key)?.into(),
            Tree::Map(inner) => match inner.get(BASE64) {
                Some(Tree::Literal(text) | Tree::Text(text)) if inner.len() == 1 => decode(text)?,
                Some(_) => {
                    return Err(format!("{}: {BASE64} must be a single string", shown(&key)));
                }
                None => {
                    key.extend((!name.ends_with('/')).then_some(b'/'));
                    read_map(&key, inner, source)?;
                    continue;
                }
            },
        };
        source.add(key.into(), value)?;
    }
    Ok(())
}

/// Writes compact JSON with sorted names, so that reformatting a file changes no stored value.
fn to_json(tree: &Tree) -> Result<String, &'static str> {
    Ok(match tree {
        Tree::Binary(text) => json!({BASE64: STANDARD.encode(dump::decode(text)?)}).to_string(),
        Tree::Literal(text) => literal_to_json(text),
        Tree::Text(text) => json!(text).to_string(),
        Tree::List(items) => {
            let items: Vec<String> = items.iter().map(to_json).collect::<Result<_, _>>()?;
            format!("[{}]", items.join(","))
        }
        Tree::Map(map) => {
            let mut entries = Vec::new();
            for (name, value) in map {
                entries.push(format!("{}:{}", json!(name), to_json(value)?));
            }
            format!("{{{}}}", entries.join(","))
        }
    })
}

fn literal_to_json(text: &str) -> String {
    match text.to_ascii_lowercase().as_str() {
        "" | "~" | "null" => "null".to_owned(),
        boolean @ ("true" | "false") => boolean.to_owned(),
        // A conversion would turn 1.10 into 1.1, and round a long number.
        _ if text.parse::<Number>().is_ok() => text.to_owned(),
        // JSON spells `0x1F` and `.5` differently, and has no number for `.inf`.
        _ => match yaml::literal::<Number>(text) {
            Some(number) => number.to_string(),
            None => json!(text).to_string(),
        },
    }
}

/// Returns a document with one line for each key, so that version control shows what changed.
pub(super) fn write(values: &Values, syntax: Syntax) -> Result<String, String> {
    let mut lines = Vec::new();
    for (name, value) in values {
        let name = str::from_utf8(name).map_err(|_| {
            format!("the name {} is not UTF-8: export to a directory instead", shown(name))
        })?;
        lines.push(match syntax {
            Syntax::Json => visible_json(&format!("  {}: {}", json!(name), json_value(value))),
            Syntax::Yaml => yaml_entry(&quoted(name), value),
        });
    }
    Ok(match syntax {
        Syntax::Json => format!("{{\n{}\n}}\n", lines.join(",\n")),
        Syntax::Yaml => lines.join("\n") + "\n",
    })
}

pub(super) fn json_value(value: &[u8]) -> Value {
    str::from_utf8(value).map_or_else(|_| json!({BASE64: STANDARD.encode(value)}), Value::from)
}

fn yaml_entry(name: &str, value: &[u8]) -> String {
    let binary = |_| format!("!!binary \"{}\"", STANDARD.encode(value));
    let value = str::from_utf8(value).map_or_else(binary, quoted);
    match name.len() > SIMPLE_NAME_BYTES_MAX {
        true => format!("? {name}\n: {value}"),
        false => format!("{name}: {value}"),
    }
}
