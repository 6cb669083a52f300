//! A paused service runs on no host. Its pause is the key `_paused/NAME`.

use bytes::Bytes;
use quorumd_client::{Client, Error, ListOptions, ReadOptions, Record};
use quorumd_support::terminal::escaped;
use serde::Serialize;

const PREFIX: &[u8] = quorumd_base::PAUSE_PREFIX.as_bytes();

pub fn pause_key(name: &[u8]) -> Bytes {
    [PREFIX, name].concat().into()
}

/// A name that is paused.
#[derive(Debug, Serialize)]
pub struct Paused {
    name: String,
    /// Since when, and why.
    note: String,
}

impl Paused {
    pub(crate) fn of(record: &Record) -> Self {
        let name = escaped(record.key.strip_prefix(PREFIX).unwrap_or_default());
        Self { name, note: escaped(record.value.as_deref().unwrap_or_default()) }
    }

    /// Returns all pauses that this node knows.
    pub async fn all(client: &Client) -> Result<Vec<Self>, Error> {
        let options = ListOptions { read: ReadOptions::local(), ..ListOptions::default() };
        Ok(client.list_all_with(PREFIX, options).await?.iter().map(Self::of).collect())
    }

    pub fn line(&self) -> String {
        format!("\"{}\" is paused {}", self.name, self.note)
    }
}
