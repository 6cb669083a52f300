//! Tells the keys that keep services, jobs and the cluster working from the data of applications.
//!
//! *Coordination keys* are queue entries, the records of jobs and reboots, and the daemon's own
//! records. They can still be written when data has filled the store or the disk
//! (`replica/requests/capacity.rs`). No entry's effect depends on this distinction.

use quorumd_base::{JOB_KEY_PREFIX, is_activity_record, is_reserved, limits};

use super::Version;
use crate::state::{StateMachine, parse_queue_key};

/// Returns true if this version of a key counts as coordination, and false if it counts as data.
pub fn is_coordination(key: &[u8], value: &[u8]) -> bool {
    // Applications can write these keys, and a few large values would leave no space for locks.
    if value.len() > limits::SMALL_VALUE_BYTES_MAX
        && (key.starts_with(JOB_KEY_PREFIX.as_bytes()) || parse_queue_key(key).is_some())
    {
        return false;
    }
    is_reserved(key) || is_activity_record(key)
}

impl Version {
    /// Returns the version's memory in bytes if it counts as coordination, and zero otherwise.
    pub(in crate::state) fn coordination_bytes(&self, key: &[u8]) -> u64 {
        match &self.content {
            Some(content) if is_coordination(key, &content.value) => self.bytes(key),
            _ => 0,
        }
    }
}

impl StateMachine {
    /// Returns the part of [`live_bytes`](Self::live_bytes) that coordination keys take.
    pub fn coordination_bytes(&self) -> u64 {
        self.keys.coordination_bytes
    }
}
