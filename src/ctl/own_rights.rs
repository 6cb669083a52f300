//! Builds the request that checks the caller's own right to all keys with a prefix.

use quorumd_client::{AccessCheckRequest, AccessRight};

pub(crate) fn right_to_prefix(right: AccessRight, prefix: &[u8]) -> AccessCheckRequest {
    AccessCheckRequest {
        right,
        name: Some(String::from_utf8_lossy(prefix).into_owned()),
        prefix: true,
        uid: None,
        gids: Vec::new(),
        cgroup: None,
        unit: None,
    }
}
