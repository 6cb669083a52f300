//! Decides which refusals are logged: the first with each reason from each source, and again after
//! an hour.
//!
//! So a stranger that connects a thousand times a second causes one log line and one entry in
//! memory.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use quorumd_base::limits::PEER_REFUSALS_MAX;
use quorumd_base::lock;

use super::PeerError;

/// Time after which the same refusal is logged again, so that a lasting problem is not forgotten.
const REPEAT_AFTER: Duration = Duration::from_secs(60 * 60);

/// Failed connections with the same reason and source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The reason why the connections failed.
    pub reason: PeerError,
    /// The IP address of the dialer, or the name of the peer that was dialed.
    pub source: String,
    /// Number of failures since the refusal was last logged.
    pub count: u64,
}

/// The refusals of the last hour.
///
/// - At most [`PEER_REFUSALS_MAX`] entries, oldest first. No two have the same reason and source.
#[derive(Default)]
pub(super) struct RefusalLog {
    entries: Mutex<VecDeque<(Instant, Refusal)>>,
}

impl RefusalLog {
    /// Counts a refusal. Returns true if it must be logged.
    pub(super) fn record(&self, reason: PeerError, source: &str, now: Instant) -> bool {
        let mut entries = lock(&self.entries);
        while entries.front().is_some_and(|(since, _)| now - *since >= REPEAT_AFTER) {
            entries.pop_front();
        }
        let known = entries
            .iter_mut()
            .find(|(_, refusal)| refusal.reason == reason && refusal.source == source);
        if let Some((_, refusal)) = known {
            refusal.count += 1;
            return false;
        }
        if entries.len() >= PEER_REFUSALS_MAX {
            return false;
        }
        entries.push_back((now, Refusal { reason, source: source.to_owned(), count: 1 }));
        true
    }

    /// Forgets the refusals of `source` after it has connected successfully, so that its next
    /// failure is logged.
    pub(super) fn forget(&self, source: &str) {
        lock(&self.entries).retain(|(_, refusal)| refusal.source != source);
    }

    /// Returns the recorded refusals, oldest first.
    pub(super) fn list(&self) -> Vec<Refusal> {
        lock(&self.entries).iter().map(|(_, refusal)| refusal.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use quorumd_base::limits::PEER_REFUSALS_MAX;

    use super::{REPEAT_AFTER, RefusalLog};
    use crate::peer::{PeerError, PeerFault};

    #[test]
    fn each_reason_and_source_is_logged_once() {
        let (log, start) = (RefusalLog::default(), Instant::now());
        let reason = PeerError::Fault(PeerFault::NotTls);
        assert!(log.record(reason, "a", start));
        assert!(!log.record(reason, "a", start));
        assert!(log.record(PeerError::TimedOut, "a", start));
        assert!(log.record(reason, "b", start));
        assert_eq!(log.list()[0].count, 2);
        assert!(log.record(reason, "a", start + REPEAT_AFTER), "it is logged again after an hour");

        for source in 0..2 * PEER_REFUSALS_MAX {
            log.record(reason, &format!("host {source}"), start + REPEAT_AFTER);
        }
        assert_eq!(log.list().len(), PEER_REFUSALS_MAX);
        assert!(!log.record(reason, "one more", start + REPEAT_AFTER));
        log.forget("a");
        assert!(log.record(reason, "a", start + REPEAT_AFTER));
    }
}
