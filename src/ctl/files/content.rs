//! Makes the content of a file from its keys.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorumd_base::limits;

use super::failure::Failure;
use super::inputs::Inputs;
use super::options::{ContentOptions, FileOptions, Format, OnMissing};
use super::variables::variable;
use super::{template, template_process};

/// Returns the content that the file should have, or `None` if the file should not exist. On an
/// error the file stays as it is.
pub(super) fn make(entry: &FileOptions, inputs: &Arc<Inputs>) -> Result<Option<Vec<u8>>, Failure> {
    if let Some(key) = entry.required.iter().find(|key| inputs.bytes(key).is_none()) {
        return Err(format!("the required key {key:?} does not exist").into());
    }
    let bytes = match &entry.content {
        ContentOptions::Key(key) => match inputs.bytes(key) {
            Some(value) => value.to_vec(),
            None => return missing(entry.on_missing, format!("the key {key:?} does not exist")),
        },
        ContentOptions::Prefix { prefix, format } => match document(format, prefix, inputs)? {
            Some(text) => within_limit(text)?.into_bytes(),
            None => return missing(entry.on_missing, format!("no key begins with {prefix:?}")),
        },
        ContentOptions::Template { path, .. } => {
            let rendered = template_process::render(&template::read(path)?, inputs);
            let reason = format!("cannot render {}", path.display());
            rendered.map_err(|error| Failure::with_private(reason, error))?.into_bytes()
        }
    };
    Ok(Some(bytes))
}

/// Refuses text that is too long for a file. The value of a single key always fits.
pub(super) fn within_limit(text: String) -> Result<String, String> {
    let most = limits::RENDERED_BYTES_MAX;
    if text.len() > most {
        return Err(format!("the content would have more than {most} bytes"));
    }
    Ok(text)
}

/// Returns true if the file is configured to stay as it is, because a key does not exist.
pub(super) fn lacks_keys(entry: &FileOptions, inputs: &Inputs) -> bool {
    let has_source = match &entry.content {
        ContentOptions::Key(key) => inputs.bytes(key).is_some(),
        ContentOptions::Prefix { prefix, .. } => {
            inputs.records().any(|record| record.key.starts_with(prefix.as_bytes()))
        }
        ContentOptions::Template { .. } => true,
    };
    (!has_source && entry.on_missing == OnMissing::Keep)
        || entry.required.iter().any(|key| inputs.bytes(key).is_none())
}

fn missing(rule: OnMissing, reason: String) -> Result<Option<Vec<u8>>, Failure> {
    match rule {
        OnMissing::Empty => Ok(Some(Vec::new())),
        OnMissing::Keep => Err(reason.into()),
        OnMissing::Remove => Ok(None),
    }
}

/// Writes all keys of a prefix as one document. Returns `None` if there are none.
fn document(format: &Format, prefix: &str, inputs: &Inputs) -> Result<Option<String>, String> {
    let listed = inputs.keys(prefix)?;
    if listed.is_empty() {
        return Ok(None);
    }

    let mut text = String::new();
    match format {
        Format::Env(variables) => {
            let mut names = BTreeMap::new();
            for it in listed {
                let variable = variable(&it.name)
                    .ok_or_else(|| format!("the key {:?} gives no name for a variable", it.key))?;
                if let Some(why) = variables.refusal(&variable) {
                    return Err(format!(
                        "the key {:?} would set {variable}, which {why}: delete the key, or add \
                         {variable} to `variables`",
                        it.key
                    ));
                }
                if it.value.contains('\0') {
                    return Err(format!("the key {:?} holds a NUL, which no variable can", it.key));
                }

                text += &format!("{variable}=\"{}\"\n", quoted(&it.value));
                if let Some(other) = names.insert(variable, it.key.clone()) {
                    return Err(format!("the keys {other:?} and {:?} give one variable", it.key));
                }
            }
        }
        Format::Json => {
            let pairs: BTreeMap<_, _> = listed.into_iter().map(|it| (it.name, it.value)).collect();
            text = serde_json::to_string_pretty(&pairs).map_err(|error| error.to_string())?;
            text.push('\n');
        }
        Format::Lines => {
            for it in listed {
                // `echo a | quorumctl put` stores one line with its line break.
                let line = it.value.strip_suffix('\n').unwrap_or(&it.value);
                if line.contains('\n') {
                    return Err(format!("the key {:?} holds more than one line", it.key));
                }
                text += line;
                text.push('\n');
            }
        }
    }
    Ok(Some(text))
}

/// Escapes a value for double quotes, as a shell (POSIX.1, 2.2.3) and systemd.exec(5) read them.
fn quoted(value: &str) -> String {
    let mut quoted = String::new();
    for letter in value.chars() {
        if matches!(letter, '"' | '\\' | '$' | '`') {
            quoted.push('\\');
        }
        quoted.push(letter);
    }
    quoted
}
