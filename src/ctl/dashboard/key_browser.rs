//! Reads a page of keys for `quorumctl ui`.

use bytes::Bytes;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use quorumd_client::{Client, Error, ListOptions, ReadOptions, Record};
use quorumd_support::terminal::{escaped, for_terminal};
use serde::Serialize;

use super::overview::{PREVIEW_CHARS_MAX, preview};
use super::own_records::describe;

/// Number of keys on a page.
const KEYS_ON_PAGE: u64 = 100;

#[derive(Serialize)]
pub struct KeysPage {
    keys: Vec<KeyRow>,
    /// The `id` of the last key of this page, if more keys follow.
    next: Option<String>,
}

#[derive(Serialize)]
struct KeyRow {
    /// The key, percent-encoded.
    id: String,
    key: String,
    /// The beginning of the value, on one line.
    value: String,
    /// Only for the key that the user has opened.
    whole: Option<WholeValue>,
    /// What the value says, if the key is one of quorumd's own records.
    sentence: Option<String>,
    revision: u64,
    lease: Option<String>,
}

#[derive(Serialize)]
struct WholeValue {
    /// Keeps lines and tabs. Other control characters, and invisible ones, are escaped.
    text: String,
    bytes: usize,
    lines: usize,
}

/// Returns the page for the query `PREFIX&AFTER&OPEN`: the last key of the page before, and the key
/// whose whole value is wanted. Each part is percent-encoded, and may be empty.
pub async fn read_page(client: &Client, query: &str) -> Result<KeysPage, Error> {
    let mut parts = query.split('&').map(|part| Bytes::from_iter(percent_decode_str(part)));
    let [prefix, after, open] = std::array::from_fn(|_| parts.next().unwrap_or_default());
    let options = ListOptions {
        limit: Some(KEYS_ON_PAGE),
        start_after: Some(after).filter(|after| !after.is_empty()),
        read: ReadOptions::local(),
        ..ListOptions::default()
    };
    let list = client.list(prefix, &options).await?;

    let keys: Vec<KeyRow> = list.keys.iter().map(|record| KeyRow::of(record, &open)).collect();
    let next = keys.last().filter(|_| list.more).map(|last| last.id.clone());
    Ok(KeysPage { keys, next })
}

impl KeyRow {
    fn of(record: &Record, open: &Bytes) -> Self {
        let value = record.value.as_deref().unwrap_or_default();
        let whole = (record.key == *open).then(|| WholeValue {
            text: for_terminal(value),
            bytes: value.len(),
            lines: value.split_inclusive(|byte| *byte == b'\n').count(),
        });
        Self {
            id: percent_encode(&record.key, NON_ALPHANUMERIC).to_string(),
            key: escaped(&record.key),
            value: preview(value, PREVIEW_CHARS_MAX),
            whole,
            sentence: describe(&record.key, value).map(|sentence| sentence.line()),
            revision: record.mod_revision,
            lease: record.lease.map(|lease| lease.to_string()),
        }
    }
}
