//! The files that `quorumd init` and `quorumd join` create. They never replace a node.
//!
//! ```text
//! CONFIG_DIR/quorumd.yaml    written last, so the node is complete if this file exists
//! CONFIG_DIR/tls/node.pem    certificate and key in one file, so that a renewal replaces both
//! CONFIG_DIR/tls/ca.pem      the certificates of the trusted CAs
//! CONFIG_DIR/tls/NAME.member the cluster of this host; see `enroll/members/member_file.rs`
//! CONFIG_DIR/tls/join.key    the key of a `quorumd join` that has no certificate yet
//! CONFIG_DIR/ca/             the CA; only on the host of `quorumd init`
//! ```

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, bail};
use clap::Args;
use nix::unistd::User;
use quorumd_support::os::{create_directories, replace_file};
use rustix::fs::Mode;
use rustix::process::umask;

use super::check;
use crate::config::{self, Config};
use crate::daemon::process::exit::{ExitCode, Failure, print_line};
use crate::node::Member;
use crate::peer::transport::own_ips::is_local;
use crate::pki::Issued;

/// The user that runs the daemon in the packaged units.
pub(super) const USER: &str = "quorumd";

/// The command line options that `quorumd init` and `quorumd join` share.
#[derive(Args, Clone, Debug)]
pub struct NodeOptions {
    /// Name of this node: 1 to 63 letters, digits, "-", "_" or ".", the first a letter or digit
    #[arg(long)]
    pub(crate) name: String,
    /// Address on which this node listens for other members, such as 10.0.0.1:7400, or :7400 for
    /// all interfaces
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub(crate) listen: String,
    /// Address at which other members reach this node [default: the address of --listen]
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) advertise: Option<String>,
    /// Directory for the node's configuration and certificates
    #[arg(long, value_name = "DIR", default_value = "/etc/quorumd")]
    pub(crate) config_dir: PathBuf,
    /// Directory for the node's data
    #[arg(long, value_name = "DIR", default_value = "/var/lib/quorumd")]
    pub(crate) data_dir: PathBuf,
    /// Path of the unix socket for local programs
    #[arg(long, value_name = "PATH", default_value = "/run/quorumd/quorumd.sock")]
    pub(crate) socket: PathBuf,
    /// User that runs the daemon and will own the certificates [default: quorumd if root runs this
    /// command and that user exists, otherwise the current user]
    #[arg(long, value_name = "USER")]
    pub(super) user: Option<String>,
    /// Succeed if this host already has a node with this name, and only follow a new IP address.
    /// Otherwise `join` joins, but `init` fails, so that no script creates a second cluster
    #[arg(long)]
    pub(crate) if_missing: bool,
}

impl NodeOptions {
    /// Returns the configuration if `--if-missing` finds a node of this name.
    pub(crate) fn existing(&self) -> Option<Config> {
        let path = self.if_missing.then(|| self.config_dir.join("quorumd.yaml"))?;
        let (config, _) = check::read(&path).ok()?;
        (config.name == self.name).then_some(config)
    }

    /// Says that `--if-missing` has found a node, and corrects its address if the host has moved.
    pub(crate) fn keep_existing(&self, config: &Config) -> Result<(), Failure> {
        let Config { name, cluster, listen, members, .. } = config;
        let old = &members[name].address;
        let new = advertise(self).unwrap_or_else(|_| old.clone());
        let path = self.config_dir.join("quorumd.yaml");

        // The command line may be older than a correction in the file, so the host must confirm it.
        let is_own = |address: &str| address.parse().ok().map(|it: SocketAddr| is_local(it.ip()));
        if config.declared.is_none() && (is_own(old), is_own(&new)) == (Some(false), Some(true)) {
            change_address(&path, name, old, &new).with_context(|| {
                format!("this host has moved: replace {old} with {new} in {}", path.display())
            })?;
            print_line(&format!("{name} already exists, and has moved from {old} to {new}"));
            return Ok(());
        }

        print_line(&format!(
            "{name} already exists, and nothing was changed: it is in the cluster {cluster}, and \
             listens on {listen}"
        ));
        if *old != new {
            let path = path.display();
            print_line(&format!("{path} has the address {old}, not {new}: correct one (warning)"));
        }
        Ok(())
    }
}

/// Replaces the node's address in a configuration that `init` or `join` has written.
fn change_address(path: &Path, name: &str, old: &str, new: &str) -> anyhow::Result<()> {
    // The two change places, because the file may still list another member at the new address.
    let [old_text, new_text] = [old, new].map(quoted);
    let text = fs::read_to_string(path)?;
    let parts = text.split(&old_text).map(|part| part.replace(&new_text, &old_text));
    let text = Vec::from_iter(parts).join(&new_text);

    let (changed, _) = config::parse(text.as_bytes(), path, Path::new("/"))?;
    if changed.members[name].address != new {
        bail!("the file was edited");
    }
    umask(Mode::empty());
    Ok(replace_file(path, path.metadata()?.mode() & 0o777, text)?)
}

/// Returns text as a YAML string.
pub(super) fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// The settings and paths of a node whose files do not exist yet. All paths are absolute.
pub(crate) struct NodeFiles {
    pub(crate) name: String,
    pub(crate) listen: String,
    pub(crate) advertise: String,
    pub(crate) config: PathBuf,
    pub(crate) tls: PathBuf,
    pub(crate) authority: PathBuf,
    data_dir: PathBuf,
    socket: PathBuf,
    owner: Option<(u32, u32)>,
}

impl NodeFiles {
    /// Checks the command line, and that this host has no node yet.
    pub(crate) fn plan(place: &NodeOptions) -> Result<Self, Failure> {
        let usage = |error: anyhow::Error| Failure::new(ExitCode::Usage, error);
        let absolute = |path: &Path| {
            std::path::absolute(path).with_context(|| format!("cannot use {}", path.display()))
        };
        let directory = absolute(&place.config_dir)?;
        let files = Self {
            name: place.name.clone(),
            listen: place.listen.clone(),
            advertise: advertise(place).map_err(usage)?,
            config: directory.join("quorumd.yaml"),
            tls: directory.join("tls"),
            authority: directory.join("ca"),
            data_dir: absolute(&place.data_dir)?,
            socket: absolute(&place.socket)?,
            owner: owner(place.user.as_deref()).map_err(usage)?,
        };

        for existing in [
            files.config.clone(),
            files.certificate(),
            files.roots(),
            files.data_dir.join("raft.log"),
        ] {
            if existing.symlink_metadata().is_ok() {
                return Err(Failure::new(
                    ExitCode::DataDirectory,
                    anyhow!(
                        "{} exists: this host already has a node, and nothing was changed; to \
                         create a new one, move its configuration, certificates and data away, and \
                         to join under its name, use `quorumctl token create --replace NAME`",
                        existing.display()
                    ),
                ));
            }
        }
        Ok(files)
    }

    /// Returns the path of the file with the node's certificate and key.
    pub(super) fn certificate(&self) -> PathBuf {
        self.tls.join("node.pem")
    }

    /// Returns the path of the file with the trusted CAs.
    pub(super) fn roots(&self) -> PathBuf {
        self.tls.join("ca.pem")
    }

    /// Writes the node's certificate and the trusted CAs, for the daemon's user.
    pub(crate) fn write_certificates(&self, issued: &Issued, roots: &str) -> Result<(), Failure> {
        issued.install(&self.certificate(), &self.roots(), roots)?;
        self.change_owner(&self.certificate())?;
        Ok(self.change_owner(&self.roots())?)
    }

    /// Returns the text of the configuration, after checking it as the daemon will.
    pub(crate) fn config_text(
        &self,
        cluster: &str,
        voters: &[Member],
        authority: Option<&str>,
    ) -> Result<String, Failure> {
        let shown = |path: &Path| quoted(&path.display().to_string());

        let own = (quoted(&self.name), quoted(&self.advertise));
        let mut members = match voters.iter().any(|voter| voter.name == self.name) {
            true => String::new(),
            false => format!("  {}: {{address: {}, role: learner}}\n", own.0, own.1),
        };

        // A voter may have moved to the address of one that is down, but the file must not list an
        // address twice. The node learns the whole list from any voter.
        let mut addresses = std::collections::BTreeSet::new();
        for voter in voters.iter().filter(|it| addresses.insert(it.address.clone())) {
            members += &format!("  {}: {}\n", quoted(&voter.name), quoted(&voter.address));
        }

        let text = format!(
            "# Made by `quorumd {}`. docs/reference/configuration.md explains each key.\n\
             cluster: {}\n\
             name: {}\n\
             listen: {}\n\
             # Addresses to dial; correct them if hosts move. `quorumctl members` lists all.\n\
             members:\n\
             {members}\
             tls: {{cert: tls/node.pem, key: tls/node.pem, ca: tls/ca.pem, renew: auto}}\n\
             {}\
             data_dir: {}\n\
             socket: {{path: {}}}\n",
            if authority.is_some() { "init" } else { "join" },
            quoted(cluster),
            own.0,
            quoted(&self.listen),
            authority.unwrap_or_default(),
            shown(&self.data_dir),
            shown(&self.socket),
        );

        self.parse_config(&text)?;
        Ok(text)
    }

    /// Parses the text as the daemon will.
    pub(crate) fn parse_config(&self, text: &str) -> Result<Config, Failure> {
        let directory = self.config.parent().unwrap_or(Path::new("/"));
        let parsed = config::parse(text.as_bytes(), &self.config, directory);
        let invalid_command_line =
            |error| Failure::new(ExitCode::Usage, anyhow!("invalid command line: {error}"));
        parsed.map(|(config, _)| config).map_err(invalid_command_line)
    }

    /// Creates a directory and its parents, and makes the daemon's user its owner, because the
    /// daemon writes in it. The directory may exist: the package creates `tls`.
    pub(crate) fn make_directory(&self, path: &Path) -> anyhow::Result<()> {
        // For this and all later files. With the umask of the caller, everybody might be able to
        // replace the configuration, or the daemon unable to read it.
        umask(Mode::WGRP | Mode::WOTH);
        let making = || format!("cannot create the directory {}", path.display());
        if let Some(parent) = path.parent() {
            create_directories(parent, 0o777).with_context(making)?;
        }
        create_directories(path, 0o700).with_context(making)?;
        self.change_owner(path)
    }

    /// Makes the daemon's user the owner of a file or directory.
    pub(crate) fn change_owner(&self, path: &Path) -> anyhow::Result<()> {
        let Some((uid, gid)) = self.owner else { return Ok(()) };
        chown(path, Some(uid), Some(gid))
            .and_then(|()| fs::File::open(path)?.sync_all())
            .with_context(|| format!("cannot change the owner of {}", path.display()))
    }
}

/// Returns the address at which the other members reach the node.
fn advertise(place: &NodeOptions) -> anyhow::Result<String> {
    let listen: Option<SocketAddr> = place.listen.parse().ok();
    match (listen, &place.advertise) {
        (None, _) if !place.listen.starts_with(':') => bail!(
            "--listen must be an IP address with a port, such as 10.0.0.1:7400, or :7400 for all \
             interfaces; found {:?}",
            place.listen
        ),
        (_, Some(advertise)) => Ok(advertise.clone()),
        (Some(listen), _) if !listen.ip().is_unspecified() => Ok(listen.to_string()),
        _ => bail!(
            "--listen {} means all interfaces: add --advertise HOST:PORT, the address at which the \
             other members reach this node",
            place.listen
        ),
    }
}

/// Returns the user and group that will own the certificates. `None` means the current user.
fn owner(named: Option<&str>) -> anyhow::Result<Option<(u32, u32)>> {
    let is_root = rustix::process::geteuid().is_root();
    let name = match named {
        Some(name) => name,
        None if is_root => USER,
        None => return Ok(None),
    };
    let user = User::from_name(name).with_context(|| format!("cannot look up the user {name}"))?;
    match (user, named) {
        (Some(user), _) => Ok(Some((user.uid.as_raw(), user.gid.as_raw()))),
        (None, Some(name)) => bail!("there is no user {name} on this host"),
        (None, None) => Ok(None),
    }
}
