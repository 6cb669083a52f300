//! The options of a core: timings and sizes.

use quorumd_base::{Span, limits};

/// The options of a core.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Options {
    /// Minimum time without a leader before a voter campaigns. Each wait is a new random time
    /// between this and one and a half times this. Check-quorum and leader stickiness use the same
    /// time. `docs/operations/failover.md` explains the default.
    pub election_timeout: Span,
    /// Time between two heartbeats of a leader. At most a third of the election timeout.
    pub heartbeat_interval: Span,
    /// Maximum wait before a voter campaigns if there is no leader to wait for: after it lost its
    /// connection to the leader, or reached another voter while it knows no leader. Each wait is a
    /// random time between zero and this, so that voters do not all campaign at once. If two
    /// candidates tie nevertheless, one of them campaigns again after this time.
    pub campaign_jitter: Span,
    /// True if this voter campaigns only after the others have had their turn, so that it wins
    /// only if none of them can.
    pub is_witness: bool,
    /// Pause after a round of appends to learners, for each learner in the round. Its inverse is
    /// the maximum number of appends per second to all learners together. Voters never wait.
    pub learner_pause: Span,
    /// Maximum size in bytes of the entries in one append. An append may always have one entry of
    /// any size.
    pub append_bytes_max: usize,
    /// Maximum number of entries in one append.
    pub append_entries_max: usize,
    /// Maximum size in bytes of the appends in flight to one member.
    pub inflight_bytes_max: usize,
    /// Maximum number of appends in flight to one member.
    pub inflight_messages_max: usize,
    /// Size in bytes of the uncommitted entries in a leader's log above which proposals are
    /// refused.
    pub uncommitted_bytes_max: usize,
}

impl Options {
    /// Returns the time after which a leader and a member count each other as gone, where no
    /// election depends on it. It does not shrink with the election timeout, because hundreds of
    /// learners would then need more heartbeats.
    pub fn member_timeout(&self) -> Span {
        self.election_timeout.max(self.heartbeat_interval.times(10))
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            election_timeout: quorumd_base::timing::ELECTION_TIMEOUT_DEFAULT,
            heartbeat_interval: Span::from_millis(100),
            campaign_jitter: Span::from_millis(30),
            is_witness: false,
            learner_pause: Span::from_micros(100),
            append_bytes_max: limits::APPEND_BYTES_MAX,
            append_entries_max: limits::APPEND_ENTRIES_MAX,
            inflight_bytes_max: limits::INFLIGHT_BYTES_MAX,
            inflight_messages_max: limits::INFLIGHT_MESSAGES_MAX,
            uncommitted_bytes_max: limits::UNCOMMITTED_BYTES_MAX,
        }
    }
}
