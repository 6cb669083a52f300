//! Lets root look at files as the daemon's user, who cannot read all that root can.

use std::ffi::CString;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context as _, anyhow};
use nix::unistd::{Uid, User, geteuid, initgroups, setgid, setuid};

use super::node_files::USER;
use super::run_options::CONFIG;
use crate::config::Config;
use crate::daemon::process::exit::{ExitCode, Failure};

/// Continues this process as the `named` user, or else as the one that runs the daemon with the
/// configuration in `file`. Returns the name of the user if the user has changed.
pub(super) fn assume(
    config: &Config,
    file: &Path,
    named: Option<&str>,
) -> Result<Option<String>, Failure> {
    let usage = |error| Failure::new(ExitCode::Usage, error);
    let user = match named {
        Some(name) => {
            let user = User::from_name(name).ok().flatten();
            Some(user.ok_or_else(|| usage(anyhow!("there is no user {name} on this host")))?)
        }
        None if geteuid().is_root() => usual_user(config, file),
        None => None,
    };
    let Some(User { name, uid, gid, .. }) = user.filter(|user| user.uid != geteuid()) else {
        return Ok(None);
    };

    // The groups come first: after `setuid`, the process may no longer change them.
    let c_name = CString::new(name.as_str()).context("the name of the user is invalid")?;
    initgroups(&c_name, gid)
        .and_then(|()| setgid(gid))
        .and_then(|()| setuid(uid))
        .with_context(|| format!("cannot become the user {name}; see --user"))?;

    // Any other file may be a draft that only root can read.
    if file == Path::new(CONFIG) {
        let opened = File::open(file);
        opened.with_context(|| format!("{name} cannot read {CONFIG}")).map_err(usage)?;
    }
    Ok(Some(name))
}

/// Returns the owner of the log. Before the first start, returns the user of the packaged unit, or
/// the one to whom `quorumd init` or `quorumd join` gave the certificates.
fn usual_user(config: &Config, file: &Path) -> Option<User> {
    let owner = |path: &Path| User::from_uid(Uid::from_raw(path.metadata().ok()?.uid())).ok()?;
    let packaged = || (file == Path::new(CONFIG)).then(|| User::from_name(USER).ok()?)?;
    owner(&config.data_dir.join("raft.log"))
        .or_else(packaged)
        .or_else(|| if config.tls.renew { owner(config.tls.cert.parent()?) } else { None })
}
