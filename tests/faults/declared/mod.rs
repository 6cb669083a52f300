//! Sets up a declared cluster: three `voters` that know each other by DNS name and share a secret,
//! and two learners with a `token_file`.
//!
//! `incidents.rs` has what a platform does to such a cluster, and `remedies.rs` what its operator
//! does then. `drill.rs` runs copies of the voters beside it.

mod drill;
mod incidents;
mod remedies;

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::sync::Arc;

use serde_json::Value;

pub use incidents::Incident;

use crate::cluster::{Cluster, query};
use crate::machine::host::Host;
use crate::machine::programs::DAEMON_SETTINGS;
use crate::operator::{FIRST_VOTERS, Operator, run};

/// The data directory, at the root of a host's disk.
const DATA: &str = "data";
/// With this setting, only the daemons' own checks keep empty voters from forming a cluster.
const AUTO: &str = "bootstrap: auto\n";

impl Cluster {
    fn voters(&self) -> &[Arc<Host>] {
        &self.hosts[..FIRST_VOTERS]
    }

    fn learners(&self) -> &[Arc<Host>] {
        &self.hosts[FIRST_VOTERS..]
    }

    /// Returns the path of a file that the platform gives to all hosts, and that no fault touches.
    fn shared_file(&self, name: &str) -> PathBuf {
        self.hosts[0].home.join(name)
    }

    /// Writes the configuration with which `host` runs in the place of `member`.
    fn configure(&self, host: &Host, member: &Host, more_settings: &str) {
        let identity = if member.index < FIRST_VOTERS {
            let names: Vec<&str> = self.voters().iter().map(|it| it.name.as_str()).collect();
            let secret = self.shared_file("cluster.secret");
            format!("voters: [{}]\nsecret_file: {}", names.join(", "), secret.display())
        } else {
            format!("token_file: {}", self.shared_file("join.token").display())
        };
        let (name, home) = (&member.name, host.home.display());
        let agents = self.agent_settings("--secret-file cluster.secret");
        let settings = format!(
            "name: {name}\n{identity}\ndata_dir: {home}/disk/{DATA}\n\
             socket: {{path: {home}/socket}}\n{DAEMON_SETTINGS}{agents}{more_settings}"
        );

        let script = r#"mkdir -p disk/etc && printf %s "$0" >disk/etc/quorumd.yaml &&
            sync disk disk/etc disk/etc/quorumd.yaml"#;
        let mut write = host.command(&["sh", "-c", script, &settings].map(str::to_owned));
        assert!(write.status().unwrap().success());
    }
}

/// Returns true if the host responds to a linearizable read.
fn serves(host: &Host) -> bool {
    query(host, "/v1/kv?prefix=-").is_some()
}

impl Operator<'_> {
    /// Creates the cluster, with the least careful setting.
    pub fn declare(&self) -> Result<(), String> {
        let cluster = self.cluster;
        let secret = format!("secret {}", cluster.shared_file("cluster.secret").display());
        run(&cluster.hosts[0], "quorumd", &secret).map_err(|_| "a secret")?;
        let start = |host: &Arc<Host>| {
            cluster.configure(host, host, if host.index < FIRST_VOTERS { AUTO } else { "" });
            cluster.enable_programs(host);
        };

        cluster.voters().iter().for_each(start);
        self.insist("a join token", || self.create_token())?;
        cluster.learners().iter().for_each(start);
        self.wait_until_whole("the cluster forms")
    }

    fn create_token(&self) -> Option<()> {
        let token = self.on_leader("token create --ephemeral 720h")?;
        let draft = self.cluster.shared_file("join.token.new");
        let file = File::options().create_new(true).write(true).mode(0o600).open(&draft);
        file.unwrap().write_all(token.as_bytes()).unwrap();
        fs::rename(draft, self.cluster.shared_file("join.token")).unwrap();
        Some(())
    }

    /// Returns true if every host has its declared role, reaches its peers, and serves reads.
    fn is_whole(&self) -> bool {
        let Some(members) = self.members() else { return false };
        let has_its_role = |host: &Arc<Host>| {
            let own = query(host, "/v1/status").unwrap_or_default();
            let role = if host.index < FIRST_VOTERS { "voter" } else { "learner" };
            let is_own = |member: &&Value| member["incarnation"] == own["incarnation"];
            members.iter().find(is_own).is_some_and(|member| member["role"] == role)
        };
        self.cluster.is_connected()
            && self.cluster.hosts.iter().all(|host| has_its_role(host) && serves(host))
    }

    fn wait_until_whole(&self, what: &str) -> Result<(), String> {
        self.insist(what, || self.is_whole().then_some(()))
    }
}
