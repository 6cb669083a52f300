//! Types that all layers share: identifiers, positions in the log, time, seeded randomness, limits.
//!
//! A type belongs here when two folders need it that may not import each other. Nothing here
//! decides anything: there is no protocol rule, no encoding, no input or output.

#![deny(clippy::disallowed_types, clippy::disallowed_methods)]

#[macro_use]
pub mod mutation;

mod duration;
mod feature;
#[cfg(test)]
#[path = "../../tests/kit/fuzz.rs"]
pub(crate) mod fuzz_test;
mod ids;
pub mod limits;
mod maintenance;
mod names;
mod priority;
mod rng;
#[cfg(test)]
#[path = "../../tests/kit/scripts.rs"]
pub(crate) mod scripts_test;
mod time;

pub use feature::Feature;
pub use ids::{
    Boot, ClusterId, Epoch, Index, LeaseId, NodeId, ReadContext, RequestId, Revision, Sequence,
    Term, Token,
};
pub use maintenance::{Maintenance, ManageStep, Stage, UNMANAGED_DETAIL, UNMANAGED_PREFIX};
pub use names::{
    DRAINED_KEY, JOB_KEY_PREFIX, KeyRange, MOVE_PREFIX, NODE_NAME_RULE, NamePattern, PAUSE_PREFIX,
    REBOOT_KEY, RESERVED_END, RESERVED_START, SERVICE_REPORT_PREFIX, is_activity_record,
    is_node_name, is_reserved, is_reserved_prefix,
};
pub use priority::{Priority, RESERVE_HEADER};
pub use rng::Rng;
#[cfg(feature = "daemon")]
pub(crate) use rng::{mix, unmix};
pub(crate) use time::age_ms;
pub use time::{Instant, KernelClocks, Span, WallMillis};

/// The version that the programs print. That of a package names its commit (`packaging/version`).
pub const VERSION: &str = match option_env!("QUORUMD_VERSION") {
    Some(version) => version,
    None => env!("CARGO_PKG_VERSION"),
};
