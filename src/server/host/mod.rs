//! Identity, access rights and leases of the processes on this host.
//!
//! The kernel tells the daemon which process sends a request, and when a process ends. The state of
//! this folder is not replicated: the daemon finds it again after a restart. Start at `handle.rs`.
//!
//! - [`AccessRules`]: the rights of a [`Subject`] by its user, groups, unit and control group.
//! - [`Bindings`]: the leases that end with a process. One task watches these processes, and
//!   another one talks to systemd's file-descriptor store.
//! - [`Caller`]: the process that sent a request.
//! - [`Process`]: a process that stays the same even if its number is reused. [`ProcessIdentity`]
//!   tells the process from all others after a restart.
//! - [`TargetError`]: the reason why a lease cannot be bound to a process.
//! - [`Host`]: the handle through which the local API and the daemon use this folder.

mod access;
#[cfg(test)]
mod access_test;
mod adopt;
mod agent_rules;
mod bindings;
mod caller;
mod credentials;
mod fd_store;
mod handle;
mod identity;
mod lost_leases;
mod open_files;
mod proc_files;
mod process;
mod quota;
mod resource;
mod shared_ids;
mod target;
mod usage;

#[cfg(test)]
mod process_test;

pub use access::{
    AccessOptions, AccessRuleOptions, AccessRules, Decision, Denied, Facts, RequiredRight, Subject,
};
pub use agent_rules::AgentRuleOptions;
pub(crate) use agent_rules::is_agent_uid;
pub use bindings::Bindings;
pub use caller::Caller;
pub use credentials::sees_all_users;
pub use fd_store::STORED_PROCESS_PREFIX;
pub use handle::Host;
pub use identity::{InvalidIdentity, ProcessIdentity};
pub(crate) use open_files::priority_for_file;
pub use open_files::{check_open_files, is_reserved_file};
pub use process::{Found, Process};
pub use quota::{Counted, Quota, QuotaShare, Room};
pub use resource::percent_decoded;
pub use shared_ids::SharedIds;
pub use target::TargetError;
pub use usage::{Consumer, CountUsage, Usage};
