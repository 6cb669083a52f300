//! Keeps the last response to the long polls of each prefix, so that a change is encoded once, and
//! not once for each poll that it wakes.

use std::collections::BTreeMap;
use std::sync::Mutex;

use bytes::Bytes;
use quorumd_base::{limits, lock};

use crate::sidecar::http::response::StoreVersion;

/// The memory of a stored response apart from its prefix and its body.
const OVERHEAD_BYTES: usize = 256;

/// The parameters of a long poll that change its response.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Polled {
    pub prefix: Bytes,
    pub keys_only: bool,
}

/// The body of a response, and the version of the store that it shows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Encoded {
    pub body: Bytes,
    pub version: StoreVersion,
}

/// The newest responses, with at most [`limits::POLL_CACHE_BYTES_MAX`] together.
#[derive(Debug, Default)]
pub struct PollCache(Mutex<Stored>);

#[derive(Debug, Default)]
struct Stored {
    responses: BTreeMap<Polled, Encoded>,
    bytes: usize,
}

impl PollCache {
    /// Returns a response that shows `oldest` or a later revision of the same epoch.
    pub fn get(&self, polled: &Polled, oldest: StoreVersion) -> Option<Encoded> {
        let stored = lock(&self.0);
        let response = stored.responses.get(polled)?;
        let StoreVersion { epoch, revision } = response.version;
        (epoch == oldest.epoch && revision >= oldest.revision).then(|| response.clone())
    }

    /// Replaces the response for a prefix. A response is needed only for a moment after its change,
    /// so a full cache simply starts again.
    pub fn keep(&self, polled: &Polled, response: &Encoded) {
        let size = |response: &Encoded| polled.prefix.len() + response.body.len() + OVERHEAD_BYTES;
        let mut stored = lock(&self.0);
        if let Some(replaced) = stored.responses.remove(polled) {
            stored.bytes -= size(&replaced);
        }
        if size(response) > limits::POLL_CACHE_BYTES_MAX {
            return;
        }
        if stored.bytes + size(response) > limits::POLL_CACHE_BYTES_MAX {
            *stored = Stored::default();
        }

        // The prefix is a slice of the connection's buffer, which must not stay in memory.
        let polled = Polled { prefix: Bytes::copy_from_slice(&polled.prefix), ..*polled };
        stored.bytes += size(response);
        stored.responses.insert(polled, response.clone());
    }
}

#[cfg(test)]
mod tests {
    use quorumd_base::{Epoch, Revision};

    use super::*;

    fn polled(prefix: &str) -> Polled {
        Polled { prefix: prefix.to_owned().into(), keys_only: false }
    }

    fn version(epoch: u64, revision: u64) -> StoreVersion {
        StoreVersion { epoch: Epoch(epoch), revision: Revision(revision) }
    }

    fn response(bytes: usize) -> Encoded {
        Encoded { body: vec![0; bytes].into(), version: version(1, 7) }
    }

    #[test]
    fn a_response_serves_only_equal_polls_for_which_it_is_new_enough() {
        let cache = PollCache::default();
        cache.keep(&polled("a/"), &response(10));
        for oldest in [version(1, 6), version(1, 7)] {
            assert_eq!(cache.get(&polled("a/"), oldest), Some(response(10)));
        }

        assert_eq!(cache.get(&polled("a/"), version(1, 8)), None);
        assert_eq!(cache.get(&polled("a/"), version(2, 7)), None);
        assert_eq!(cache.get(&polled("a"), version(1, 7)), None);
        assert_eq!(cache.get(&Polled { keys_only: true, ..polled("a/") }, version(1, 7)), None);
    }

    #[test]
    fn the_memory_is_bounded_and_a_replaced_response_frees_its_share() {
        let cache = PollCache::default();
        let third = response(limits::POLL_CACHE_BYTES_MAX / 3);
        let has = |prefix| cache.get(&polled(prefix), third.version).is_some();
        for prefix in ["a", "b", "b", "b"] {
            cache.keep(&polled(prefix), &third);
        }
        cache.keep(&polled("huge"), &response(limits::POLL_CACHE_BYTES_MAX));
        assert_eq!(["a", "b", "huge"].map(has), [true, true, false]);

        cache.keep(&polled("c"), &third);
        assert_eq!(["a", "b", "c"].map(has), [false, false, true]);
    }
}
