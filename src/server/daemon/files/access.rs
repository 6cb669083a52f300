//! Decides who has rights without an access rule, which also depends on the node's directory.

use std::fs;
use std::io::ErrorKind;

use quorumd_base::log;
use quorumd_support::os::replace_file;

use super::dev_files;
use crate::config::Config;
use crate::host::AccessOptions;

/// This file is in the data directory while the configuration in force has a section `access`.
const MARKER: &str = "has-access-rules";

/// Returns the rules, and the groups that have rights without them. Nobody has asked for the ports
/// of `quorumd dev`, and only its owner can reach its socket, so no group has any.
pub(crate) fn options(config: &Config) -> AccessOptions {
    let mut options = config.access_options();
    if dev_files::has_made(config) {
        options.socket_groups.clear();
    }
    options
}

/// Lets a daemon start without granting anything if its section `access` has disappeared. Only a
/// requested reload confirms that, and a restart can happen for any reason.
pub(crate) fn keep_closed(config: &mut Config) {
    if config.data_dir.join(MARKER).exists() {
        config.access.get_or_insert_default();
    }
}

/// Records for the next start whether the configuration in force has a section `access`.
pub(crate) fn remember(config: &Config) {
    let path = config.data_dir.join(MARKER);
    let result = match config.access {
        Some(_) if path.exists() => Ok(()),
        Some(_) => replace_file(&path, 0o600, ""),
        None => fs::remove_file(&path),
    };
    if let Err(error) = result
        && error.kind() != ErrorKind::NotFound
    {
        log::warn!(path = %path.display(), %error, "cannot record whether there are access rules");
    }
}
