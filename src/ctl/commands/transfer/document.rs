//! Converts between keys and the JSON or YAML document that holds them.
//!
//! An export is one flat map, which can have `a` beside `a/b`. An import also accepts nested maps.

use std::collections::BTreeMap;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::keys::{Prefix, Values, shown};
use super::source::{SOURCE_BYTES_MAX, Source};
use super::{dump, json};
use crate::ctl::yaml::quoted;
use crate::support::os::decode_text;
use crate::support::terminal::visible_json;
use crate::support::yaml::{self, Tree};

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
}

/// Reads the keys of a file. Without a `syntax`, text that begins with a bracket is JSON.
pub(super) fn read(
    bytes: &[u8],
    syntax: Option<Syntax>,
    prefix: &Prefix,
) -> Result<Source, String> {
    let text = decode_text(bytes).map_err(|error| error.to_string())?;
    let guess = if text.trim_start().starts_with(['{', '[']) { Syntax::Json } else { Syntax::Yaml };
    let trees = match syntax.unwrap_or(guess) {
        Syntax::Json => json::trees(text).map_err(|error| format!("invalid JSON: {error}")),
        Syntax::Yaml => {
            yaml::trees(text, SOURCE_BYTES_MAX).map_err(|error| format!("invalid YAML: {error}"))
        }
    };
    let mut source = Source::new(prefix);
    for tree in trees? {
        match tree {
            Tree::List(records) => dump::read_records(&records, &mut source)?,
            Tree::Map(map) if dump::is_etcd(&map) => dump::read_etcd(&map, &mut source)?,
            Tree::Map(map) if dump::is_listed(&map) => dump::read_listed(&map, &mut source)?,
            Tree::Map(map) => read_map(prefix.as_bytes(), map, &mut source)?,
            _ => return Err("expected a map of names and values, such as `limit: 20`".to_owned()),
        }
    }
    Ok(source)
}

fn read_map(folder: &[u8], map: BTreeMap<String, Tree>, source: &mut Source) -> Result<(), String> {
    for (name, tree) in map {
        let mut key = [folder, name.as_bytes()].concat();
        let decode = |text: &str| dump::decode(text).map_err(|it| format!("{}: {it}", shown(&key)));
        let value = match tree {
            Tree::Binary(text) => decode(&text)?,
            Tree::Literal(text) | Tree::Text(text) => text.into(),
            Tree::List(_) => {
                let advice = "a list is not a value: quote it, or make it a map";
                return Err(format!("{}: {advice}", shown(&key)));
            }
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
