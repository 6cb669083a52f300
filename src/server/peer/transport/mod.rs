//! Bytes between two daemons: sockets, name lookups, and the order in which frames are sent.
//!
//! Nothing here knows who the peer is. Start at `socket.rs` for a connection, and at `framer.rs`,
//! which takes messages from `outbox.rs` within the limit of `window.rs`. `error.rs` has the
//! reasons why a link is refused or lost.

pub(super) mod error;
pub(super) mod framer;
pub(super) mod jitter;
pub(super) mod outbox;
pub(crate) mod own_ips;
pub(super) mod resolver;
pub(super) mod socket;
pub(super) mod window;
