//! Names the documents of a file that has several, and selects one of them.

use std::num::NonZeroUsize;

use quorumd_support::yaml::Tree;

use super::dump;
use super::keys::shown;

/// Maximum number of documents that a message names.
const DOCUMENTS_SHOWN_MAX: usize = 20;
/// Maximum number of top-level names that describe a document.
const NAMES_SHOWN_MAX: usize = 3;
/// The settings that name a document: in Spring Boot since and before 2.4, and in Kubernetes.
const NAMING_SETTINGS: [&str; 3] =
    ["spring.config.activate.on-profile", "spring.profiles", "metadata.name"];

/// Returns the document with this number.
pub(super) fn select(mut documents: Vec<Tree>, number: NonZeroUsize) -> Result<Tree, String> {
    match documents.len() {
        0 => Err(format!("there is no document {number}: the input has none")),
        count if number.get() > count => {
            Err(format!("there is no document {number}, only:{}", list(&documents)))
        }
        _ => Ok(documents.swap_remove(number.get() - 1)),
    }
}

/// Refuses documents that could be alternatives, which the records of a list are not.
pub(super) fn check_no_choice(documents: &[Tree]) -> Result<(), String> {
    let is_record = |tree: &Tree| matches!(tree, Tree::Map(fields) if dump::is_listed(fields));
    if documents.len() < 2 || documents.iter().all(is_record) {
        return Ok(());
    }
    Err(format!(
        "the input has {} documents, so choose one with --document N:{}",
        documents.len(),
        list(documents)
    ))
}

fn list(documents: &[Tree]) -> String {
    let mut text = String::new();
    for (number, document) in (1..=DOCUMENTS_SHOWN_MAX).zip(documents) {
        text += &format!("\n  {number}: {}", describe(document));
    }
    if documents.len() > DOCUMENTS_SHOWN_MAX {
        text += &format!("\n  and {} more", documents.len() - DOCUMENTS_SHOWN_MAX);
    }
    text
}

/// Shows no value except the name of the document, because values can be secrets.
fn describe(document: &Tree) -> String {
    let map = match document {
        Tree::Map(map) if map.is_empty() => return "no keys".to_owned(),
        Tree::Map(map) => map,
        Tree::List(_) => return "a list".to_owned(),
        _ => return "a single value".to_owned(),
    };
    for path in NAMING_SETTINGS {
        if let Some(name) = setting(document, path) {
            return format!("{path} is {}", shown(name.as_bytes()));
        }
    }

    let names = map.keys().take(NAMES_SHOWN_MAX).map(|name| shown(name.as_bytes()));
    let more = if map.len() > NAMES_SHOWN_MAX { ", ..." } else { "" };
    format!("has {}{more}", Vec::from_iter(names).join(", "))
}

/// Returns the text at a dotted path. Each dot can be a level of nesting, or a part of a name.
fn setting<'a>(tree: &'a Tree, path: &str) -> Option<&'a str> {
    match tree {
        Tree::Literal(text) | Tree::Text(text) if path.is_empty() => Some(text),
        Tree::Map(map) => map.iter().find_map(|(name, inner)| {
            let rest = path.strip_prefix(name.as_str())?;
            setting(inner, if rest.is_empty() { rest } else { rest.strip_prefix('.')? })
        }),
        _ => None,
    }
}
