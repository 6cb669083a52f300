//! Collects the keys of an import, and refuses those that the store cannot take.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorumd_base::{is_activity_record, is_reserved, limits};

use super::keys::{Prefix, Skip, reserved, shown};

/// Maximum size in bytes of the input, and of the memory that its keys take in the store.
pub(super) const SOURCE_BYTES_MAX: u64 = limits::STORE_BYTES_MAX_DEFAULT;

pub(super) fn too_many_keys() -> String {
    format!("the keys need more than {SOURCE_BYTES_MAX} bytes in the store")
}

/// The valid content of a file or directory, by whole keys.
#[derive(Debug)]
pub(super) struct Source {
    pub(super) prefix: Prefix,
    pub(super) values: BTreeMap<Bytes, Bytes>,
    pub(super) skipped: BTreeMap<Bytes, Skip>,
    /// Number of keys from Consul whose flags are not 0.
    pub(super) dropped_flags: usize,
    /// A warning for each line that repeats a name, or that other programs read differently.
    pub(super) line_warnings: Vec<String>,
    bytes: u64,
}

impl Source {
    pub(super) fn new(prefix: &Prefix) -> Self {
        Self {
            prefix: prefix.clone(),
            values: BTreeMap::new(),
            skipped: BTreeMap::new(),
            dropped_flags: 0,
            line_warnings: Vec::new(),
            bytes: 0,
        }
    }

    pub(super) fn add(&mut self, key: Bytes, value: Bytes) -> Result<(), String> {
        if is_reserved(&key) {
            return Err(reserved(&key));
        }
        if is_activity_record(&key) {
            return self.skip(key, Skip::Internal);
        }
        self.check_key(&key)?;
        for (part, length, max) in [
            ("key", key.len(), limits::KEY_BYTES_MAX),
            ("value of", value.len(), limits::VALUE_BYTES_MAX),
        ] {
            if length > max {
                return Err(format!("the {part} {} is longer than {max} bytes", shown(&key)));
            }
        }
        self.bytes += (key.len() + value.len() + limits::VERSION_OVERHEAD_BYTES) as u64;
        if self.bytes > SOURCE_BYTES_MAX {
            return Err(too_many_keys());
        }
        self.values.insert(key, value);
        Ok(())
    }

    pub(super) fn skip(&mut self, key: Bytes, reason: Skip) -> Result<(), String> {
        self.check_key(&key)?;
        self.skipped.insert(key, reason);
        Ok(())
    }

    pub(super) fn has(&self, key: &[u8]) -> bool {
        self.values.contains_key(key) || self.skipped.contains_key(key)
    }

    fn check_key(&self, key: &[u8]) -> Result<(), String> {
        match key {
            [] => Err("a key is empty".to_owned()),
            _ if self.has(key) => Err(format!("duplicate key {}", shown(key))),
            _ if key.starts_with(self.prefix.as_bytes()) => Ok(()),
            _ => Err(format!(
                "the key {} is outside of the prefix {}: this format names whole keys, so give a \
                 prefix that they all have, or \"\"",
                shown(key),
                shown(self.prefix.as_bytes())
            )),
        }
    }
}
