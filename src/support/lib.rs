//! Small helpers that several groups share, and that know nothing of the cluster.

#[cfg(feature = "daemon")]
pub(crate) mod accept;
#[cfg(feature = "daemon")]
pub(crate) mod file_watch;
pub mod os;
#[cfg(feature = "daemon")]
pub(crate) mod systemd;
#[cfg(feature = "daemon")]
pub(crate) mod terminal;
#[cfg(feature = "daemon")]
pub(crate) mod when_woken;
#[cfg(feature = "daemon")]
pub(crate) mod yaml;
