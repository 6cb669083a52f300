//! Types that all layers share: identifiers, positions in the log, time, seeded randomness, limits.
//!
//! A type belongs here when two packages need it that may not import each other. Nothing here
//! decides anything: there is no protocol rule, no encoding, no input or output.
//!
//! Start at `ids.rs` and `time.rs`. [`limits`] has every bound, and [`Feature`] says what each
//! format adds.

#![cfg_attr(not(test), warn(clippy::too_many_lines, clippy::wildcard_imports))]
#![deny(clippy::disallowed_types, clippy::disallowed_methods)]

// All other packages wait for this one, so the build prints no other error.
#[cfg(not(target_os = "linux"))]
compile_error!(
    "quorumd and its client need Linux: on this system, run them in containers, as in \
     examples/compose/README.md"
);

mod agent_name;
mod duration;
mod feature;
mod ids;
pub mod limits;
mod locking;
#[cfg(feature = "log")]
pub mod log;
mod maintenance;
pub mod mutation;
mod names;
mod priority;
mod rng;
mod time;
pub mod timing;

pub use agent_name::AgentName;
pub use feature::Feature;
pub use ids::{
    Boot, ClusterId, Epoch, Index, LeaseId, NodeId, ReadContext, RequestId, Revision, Sequence,
    Term, Token,
};
pub use locking::{lock, read_lock, write_lock};
pub use maintenance::{Maintenance, Stage, StageChange, UNMANAGED_DETAIL, UNMANAGED_PREFIX};
pub use names::{
    ACTIVITY_RECORDS, AGENT_PREFIX, CERTIFICATE_PREFIX, DRAINED_KEY, EPHEMERAL_PREFIX,
    FORMER_PREFIX, JOB_KEY_PREFIX, JOIN_PREFIX, KeyRange, MOVE_PREFIX, NODE_NAME_RULE, NamePattern,
    PAUSE_PREFIX, REBOOT_KEY, RESERVED_END, RESERVED_START, RESET_KEY, SERVICE_REPORT_PREFIX,
    SIGNER_PREFIX, TOKEN_PREFIX, is_activity_record, is_node_name, is_reserved, is_reserved_prefix,
};
pub use priority::{Priority, RESERVE_HEADER};
pub use rng::Rng;
pub use rng::{mix, unmix};
pub use time::age_ms;
pub use time::{Instant, KernelClocks, Span, WallMillis};

/// The version that the programs print. That of a package names its commit (`packaging/version`).
pub const VERSION: &str = match option_env!("QUORUMD_VERSION") {
    Some(version) => version,
    None => env!("CARGO_PKG_VERSION"),
};
