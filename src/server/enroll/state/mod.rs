//! What the tasks of `enroll/` read: the settings in force, and the records in the store.
//!
//! Start at `records.rs`.

pub(super) mod error;
pub(super) mod options;
pub(super) mod ownership;
pub(super) mod records;
pub(super) mod store;
