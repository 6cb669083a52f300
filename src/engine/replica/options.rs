//! The settings of one replica, with their defaults.

use quorumd_base::{Span, WallMillis, limits};

use crate::watch::HistoryOptions;
use crate::wire::FORMAT;

/// Timings and sizes of one replica.
#[derive(Clone, Debug)]
pub struct Options {
    /// The newest format that this node can read: see `upgrade.rs`. Only tests change it.
    pub format: u32,
    /// Settings of the consensus core.
    pub raft: crate::raft::Options,
    /// Bytes of keys and values above which new data is rejected. The history gets what is left.
    pub store_bytes_max: u64,
    /// Number of past revisions that the history keeps.
    pub history_revisions: u64,
    /// Maximum bytes of history.
    pub history_bytes: u64,
    /// Age after which history is compacted, in milliseconds of the leader's wall clock. `None`:
    /// only the two limits above apply.
    pub history_age_ms: Option<u64>,
    /// A leader that has appended this many entries at once lets the next ones gather.
    pub busy_group_entries: usize,
    /// The state is saved after this many applied entries, ...
    pub save_after_entries: u64,
    /// ... or after this many bytes of applied entries, ...
    pub save_after_bytes: u64,
    /// ... or after this time, if any entry was applied.
    pub save_interval: Span,
    /// Minimum number of entries that a cut removes from the log, unless they are large. Each
    /// cut writes the members of the cluster.
    pub cut_entries_min: u64,
    /// Entries that the log keeps for members that lag.
    pub log_retained_entries: u64,
    /// Bytes of entries that the log keeps for members that lag. A member that lags further gets a
    /// snapshot.
    pub log_retained_bytes: u64,
    /// Bytes of snapshots per second that a leader sends to all members together.
    pub snapshot_bytes_per_second: u64,
    /// Members compare the digests of their states after each entry whose index is a multiple of
    /// this number. All members should use the same number, or they compare less often.
    pub digest_every: u64,
    /// Time after which a request without an outcome is sent again.
    pub resend_interval: Span,
    /// True if the node has a list of `voters`: see `history/epoch.rs`.
    pub has_voter_list: bool,
    /// True if the numbers rise and jump to the clock, as in all clusters but a developer's.
    pub follows_clock: bool,
    /// When this voter last had a leader, as its data directory says at the start.
    pub last_contact: Option<WallMillis>,
    /// True if an earlier process has handled `Event::ClusterReplaced`.
    pub is_replaced: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            format: FORMAT,
            raft: crate::raft::Options::default(),
            store_bytes_max: limits::STORE_BYTES_MAX_DEFAULT,
            history_revisions: limits::HISTORY_REVISIONS_DEFAULT,
            history_bytes: limits::HISTORY_BYTES_DEFAULT,
            history_age_ms: None,
            busy_group_entries: 4,
            save_after_entries: 100_000,
            save_after_bytes: 32 * 1024 * 1024,
            save_interval: Span::from_secs(30),
            cut_entries_min: 1_024,
            log_retained_entries: limits::LOG_RETAINED_ENTRIES_DEFAULT,
            log_retained_bytes: limits::LOG_RETAINED_BYTES_DEFAULT,
            snapshot_bytes_per_second: limits::SNAPSHOT_BYTES_PER_SECOND_DEFAULT,
            digest_every: limits::DIGEST_INTERVAL_ENTRIES,
            resend_interval: Span::from_millis(500),
            has_voter_list: false,
            follows_clock: false,
            last_contact: None,
            is_replaced: false,
        }
    }
}

impl Options {
    /// Returns the maximum size in bytes of a snapshot that this node accepts. It is larger than
    /// the quota, because the quota does not count leases, remembered outcomes and row headers.
    pub(super) fn snapshot_bytes_max(&self) -> u64 {
        self.store_bytes_max.saturating_mul(2).saturating_add(1 << 30)
    }

    /// Returns the limits of the history that watchers share. They are the same as for the store's
    /// history.
    pub(super) fn watch_history(&self) -> HistoryOptions {
        let revisions_max = usize::try_from(self.history_revisions).unwrap_or(usize::MAX).max(1);
        HistoryOptions { revisions_max, bytes_max: self.history_bytes, ..Default::default() }
    }
}
