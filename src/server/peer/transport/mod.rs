//! Bytes between two daemons: sockets, name lookups, and the order in which frames are sent.
//!
//! Nothing here knows who the peer is. Start at `socket.rs` for a connection, and at `framer.rs`,
//! which takes messages from `outbox.rs` within the limit of `window.rs`. `error.rs` has the
//! reasons why a link is refused or lost. `stall.rs` decides from the kernel's reports whether a
//! connection still delivers, `silence.rs` from what arrives, and `replacement.rs` when a new one
//! is worth dialing and waiting for.

pub(crate) mod counted;
pub(super) mod error;
pub(super) mod framer;
pub(super) mod jitter;
pub(super) mod monitor;
pub(super) mod outbox;
pub(crate) mod own_ips;
pub(crate) mod replacement;
pub(super) mod resolver;
pub(super) mod shared_stream;
pub(super) mod silence;
pub(crate) mod socket;
pub(crate) mod stall;
pub(crate) mod tcp_info;
pub(super) mod window;
