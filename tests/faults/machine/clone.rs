//! Boots a copy of a host's disk at another IP address, as a clone of a virtual machine does.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use serde_json::Value;
use tempfile::TempDir;

use super::host::Host;
use super::network::{Network, address};
use super::programs::Program;
use super::run_tool;
use crate::cluster::{HOSTS, query_socket, repeat_until};
use crate::history::{SECOND, now};
use crate::support::harness::Process;

/// Gives the clone its own kernel boot id, and its files at the paths of the original.
const BOOT: &str = r#"cat /proc/sys/kernel/random/uuid >boot_id &&
    mount --bind boot_id /proc/sys/kernel/random/boot_id && mount --bind . "$0" && exec "$@""#;

/// A machine with a copy of a host's disk. There can be one at a time.
pub struct ClonedHost<'a> {
    original: &'a Host,
    network: &'a Network,
    home: TempDir,
}

impl<'a> ClonedHost<'a> {
    pub fn new(original: &'a Host, network: &'a Arc<Network>) -> Self {
        let home = tempfile::tempdir_in("/run").unwrap();
        original.disk.copy_to(&home.path().join("disk"));

        let path = home.path().join("disk/etc/quorumd.yaml");
        let listen = |host| format!("listen: \"{}:", address(host));
        let config = fs::read_to_string(&path).unwrap();
        assert!(config.contains(&listen(original.index)), "{config}");
        fs::write(path, config.replace(&listen(original.index), &listen(HOSTS))).unwrap();

        network.plug(HOSTS, "clone");
        Self { original, network, home }
    }

    /// Runs the daemon until the cluster has refused it. The error says what it did instead.
    pub fn boot(&self, log: &Path) -> Result<(), String> {
        self.until_refused_for_good(self.start(log), log)
    }

    pub fn start(&self, log: &Path) -> Process {
        let mut command = Command::new("nsenter");
        command.args(["--net=/run/netns/clone", "unshare", "--mount", "sh", "-c", BOOT]);
        command.arg(&self.original.home);
        command.args(Program::Daemon.command_line(&self.original.state().version, 0));
        command.current_dir(self.home.path()).env_remove("NOTIFY_SOCKET");
        command.stderr(File::options().create(true).append(true).open(log).unwrap());
        Process::spawn(&mut command)
    }

    pub fn until_refused_for_good(&self, mut daemon: Process, log: &Path) -> Result<(), String> {
        let result = repeat_until(now() + 30 * SECOND, || {
            if daemon.0.try_wait().unwrap().is_none() {
                return self.is_locked_out().then_some(Ok(()));
            }

            let log = fs::read_to_string(log).unwrap();
            let message = log.lines().last().unwrap_or_default();
            Some(if message.contains("a copy") { Ok(()) } else { Err(message.to_owned()) })
        });
        result.unwrap_or_else(|| Err(format!("it still runs, with the links {}", self.links())))
    }

    /// Returns true if a peer has last refused a hello of the copy.
    pub fn is_refused(&self) -> bool {
        self.links().to_string().contains("the peer refuses this node")
    }

    pub fn has_link(&self) -> bool {
        self.links().as_array().into_iter().flatten().any(|link| link["connected"] == true)
    }

    pub fn links(&self) -> Value {
        let status = query_socket(&self.home.path().join("socket"), "/v1/status");
        status.unwrap_or_default()["links"].take()
    }

    /// Returns true if the CA was rotated after the copy was made, and all peers have failed the
    /// TLS handshake with the copy. Unless it has met its original before, it cannot know
    /// that it is a copy then, so it must not exit.
    fn is_locked_out(&self) -> bool {
        let is_outdated = ["etc/tls/ca.pem", "etc/tls/node.pem"].iter().any(|path| {
            let own = fs::read_to_string(self.home.path().join("disk").join(path)).unwrap();
            self.original.disk.read(path).is_some_and(|current| current != own)
        });
        if !is_outdated {
            return false;
        }

        let is_refused = |link: &Value| {
            let error = link["last_error"].as_str().unwrap_or_default();
            link["connected"] == false && error.contains("certificate")
        };
        self.links()
            .as_array()
            .is_some_and(|links| !links.is_empty() && links.iter().all(is_refused))
    }
}

impl Drop for ClonedHost<'_> {
    fn drop(&mut self) {
        self.network.unplug(HOSTS);
        run_tool("ip -n clone link delete eth0");
        run_tool("ip netns delete clone");
    }
}
