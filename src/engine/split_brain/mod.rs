//! Decides whether another cluster, or another daemon, runs in place of this one, and what follows.
//!
//! Everything here is a function of facts and time. Files of the server dial, wait and write:
//!
//! | question | decided in | if so | acted on in |
//! |---|---|---|---|
//! | Is this daemon a copy? | `copies.rs` | It exits, or keeps apart. | `node/original.rs` |
//! | Is this a second cluster? | `second.rs` | It is blocked. | `enroll/members/split.rs` |
//! | Was this cluster replaced? | `replaced.rs`, `outages.rs` | It stops. | `node/old_voter.rs` |
//! | Does another cluster serve too? | `rivals.rs` | It is reported. | `api/health/rivals.rs` |
//!
//! `encounters.rs` keeps what hellos have shown. Only a response is evidence, and silence is none.

pub mod copies;
pub mod encounters;
mod host_time;
pub mod outages;
pub mod replaced;
pub mod rivals;
pub mod second;

pub use host_time::HostTime;
