//! Decides whether another cluster, or another daemon, runs in place of this one, and what follows.
//!
//! Everything here is a function of facts and time. Other files dial, wait and write:
//!
//! | question | decided in | if so | acted on in |
//! |---|---|---|---|
//! | Is this daemon a copy? | `copies.rs` | It exits, or keeps apart. | `node/original.rs` |
//! | Is this a second cluster? | `second.rs` | It is blocked. | `enroll/members/split.rs` |
//! | Was this cluster replaced? | `replaced.rs`, `outages.rs` | It stops. | `node/old_voter.rs` |
//! | Does another cluster serve too? | `rivals.rs` | It pages. | `api/health/rivals.rs` |
//!
//! `encounters.rs` keeps what hellos have shown. Only a response is evidence, and silence is none.

pub(crate) mod copies;
pub(crate) mod encounters;
pub(crate) mod outages;
pub(crate) mod replaced;
pub(crate) mod rivals;
pub(crate) mod second;
