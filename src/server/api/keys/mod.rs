//! Configuration: keys, transactions, their history, and watches.
//!
//! Start at `kv.rs`, and at `watch.rs` for streams.

mod fence;
pub(super) mod key_log;
pub(super) mod kv;
pub(super) mod kv_list;
pub(super) mod long_poll;
pub(super) mod txn;
pub(super) mod watch;
