//! Adds hosts to the cluster, replaces and removes them, and remembers where this host belongs.
//!
//! Start at `add_members.rs`. The leader's tasks share `membership.rs`.

pub(super) mod add_members;
pub(super) mod ephemeral;
pub(super) mod joins;
mod leftovers;
pub(super) mod listed;
pub(super) mod member_file;
pub(crate) mod member_status;
mod membership;
pub(super) mod replace_voters;
mod silence;
pub(super) mod split;
