//! What the kernel says about the processes and mounts of units.
//!
//! systemd calls a unit `inactive` or `failed` when it has given up on it, and sees only its own
//! mount namespace. So only this evidence allows a supervisor to release its lease.

pub(super) mod cgroup;
pub(super) mod disk;
pub(super) mod mount_users;
pub(super) mod process;
mod procfs;
