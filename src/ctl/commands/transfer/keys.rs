//! Decides which keys an export or import covers.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorumd_base::{is_activity_record, is_reserved};
use quorumd_client::Record;
use quorumd_support::terminal::escaped;
use serde::Serialize;

/// Values by their names, which are keys without the prefix.
pub(super) type Values = BTreeMap<Bytes, Bytes>;

/// The folder of keys that a command works on. It is empty or ends with `/`, so that pruning `app`
/// cannot delete `apple`.
#[derive(Clone, Debug)]
pub(super) struct Prefix(Bytes);

impl Prefix {
    pub(super) fn new(text: &[u8]) -> Result<Self, String> {
        match text {
            _ if is_reserved(text) => Err(reserved(text)),
            [.., b'*'] => Err(format!("{} is a pattern: write a prefix such as app/", shown(text))),
            [] | [.., b'/'] => Ok(Self(Bytes::copy_from_slice(text))),
            _ => Ok(Self([text, b"/"].concat().into())),
        }
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    pub(super) fn key(&self, name: &[u8]) -> Bytes {
        [self.as_bytes(), name].concat().into()
    }

    /// Returns the name of a key that begins with this prefix.
    pub(super) fn name(&self, key: &Bytes) -> Bytes {
        key.slice(self.0.len()..)
    }
}

/// The reason why a key is neither copied nor deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Skip {
    /// Consul's web page creates an empty key for each folder.
    Folder,
    /// A copy would outlive the program that the key announces.
    Leased,
    /// A copy of an old record would repeat a job, or give away a reboot slot.
    Internal,
    /// An undo does not know what the key was.
    Lost,
}

impl Skip {
    pub(super) fn of(record: &Record) -> Option<Self> {
        match record.lease {
            _ if is_reserved(&record.key) || is_activity_record(&record.key) => {
                Some(Self::Internal)
            }
            Some(_) => Some(Self::Leased),
            None => None,
        }
    }

    pub(super) fn reason(self) -> &'static str {
        match self {
            Self::Folder => "a folder of Consul",
            Self::Leased => "attached to a lease",
            Self::Internal => "belongs to quorumd",
            Self::Lost => "its earlier state is no longer retained",
        }
    }
}

pub(super) fn reserved(key: &[u8]) -> String {
    format!("{}: keys that begin with _ and a lowercase letter belong to quorumd", shown(key))
}

/// Formats a key for a message.
pub(super) fn shown(key: &[u8]) -> String {
    match key.get(..200).filter(|start| start.len() < key.len()) {
        Some(start) => format!("\"{}...\"", escaped(start)),
        None => format!("\"{}\"", escaped(key)),
    }
}
