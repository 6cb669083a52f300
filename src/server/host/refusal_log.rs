//! Logs refused requests, at most one line per second for each user, so that callers cannot fill
//! the log.
//!
//! Names of keys and locks are only logged at level `debug`, and values never.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use quorumd_base::{lock, log};

use super::Denied;

/// Time after a logged refusal in which further refusals of the same user are only counted.
const LOG_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of users to remember. All further users share one line per second.
const USERS_MAX: usize = 256;

/// For each user, the time of the last logged refusal and the number of refusals since then.
#[derive(Debug, Default)]
pub(super) struct RefusalLog {
    users: Mutex<BTreeMap<u32, (Instant, u64)>>,
}

impl RefusalLog {
    /// Logs a refusal, or only counts it.
    pub(super) fn note(&self, denied: &Denied, pid: Option<u32>, now: Instant) {
        let Denied { uid, what, name, rule } = denied;
        log::debug!(uid, pid, what, name, rule, "a caller was refused");
        let Some(suppressed) = self.is_due(*uid, now) else { return };
        log::warn!(
            uid,
            pid,
            what,
            rule,
            suppressed,
            "the access rules refused a request; further refusals of this user are only counted \
             for one second"
        );
    }

    /// Returns the number of refusals that were only counted, if this one must be logged.
    fn is_due(&self, uid: u32, now: Instant) -> Option<u64> {
        // No change can panic half-way, so the table is valid even after a panic elsewhere.
        let mut users = lock(&self.users);
        if !users.contains_key(&uid) && users.len() >= USERS_MAX {
            users.retain(|_, (since, _)| now.saturating_duration_since(*since) < LOG_INTERVAL);
        }
        // If the table is full, all further users share the entry of an id that no caller can have.
        let uid = if users.contains_key(&uid) || users.len() < USERS_MAX { uid } else { u32::MAX };
        match users.get_mut(&uid) {
            Some((since, suppressed)) if now.saturating_duration_since(*since) < LOG_INTERVAL => {
                *suppressed += 1;
                None
            }
            Some(entry) => Some(std::mem::replace(entry, (now, 0)).1),
            None => {
                users.insert(uid, (now, 0));
                Some(0)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::{LOG_INTERVAL, RefusalLog, USERS_MAX};

    #[test]
    fn each_user_has_one_line_in_a_second() {
        let (log, begin) = (RefusalLog::default(), Instant::now());
        assert_eq!(log.is_due(1, begin), Some(0));
        for _ in 0..1_000 {
            assert_eq!(log.is_due(1, begin + LOG_INTERVAL / 2), None);
        }
        assert_eq!(
            log.is_due(2, begin + LOG_INTERVAL / 2),
            Some(0),
            "another user has its own line"
        );
        assert_eq!(log.is_due(1, begin + LOG_INTERVAL), Some(1_000));
        assert_eq!(log.is_due(1, begin + LOG_INTERVAL * 3), Some(0));
    }

    #[test]
    #[ignore = "slow"]
    fn many_users_take_bounded_memory() {
        let (log, begin) = (RefusalLog::default(), Instant::now());
        let logged = (0..100_000).filter(|uid| log.is_due(*uid, begin).is_some()).count();
        assert_eq!(logged, USERS_MAX + 1);
        assert!(log.users.lock().unwrap().len() <= USERS_MAX + 1);
        assert_eq!(log.is_due(7_000_000, begin + Duration::from_secs(2)), Some(0));
    }
}
