//! The file `NAME.member`, in which a host remembers its cluster outside of its data directory.
//!
//! A host that has lost its data looks like a new one. So a host bootstraps a cluster by itself
//! only if `quorumd init` or `quorumd dev` has marked this file as new. Later the file names the
//! members to contact to rejoin that cluster (`node/identity/bootstrap.rs`). A learner with a
//! `token_file` has no other list of voters. A running daemon writes the file again whenever it
//! differs from the members in the log.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorumd_base::log;
use quorumd_engine::bootstrap::Seed;
use rustix::fs::{Access, access};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::enroll::state::options::{EnrollOptions, LiveOptions, MemberFile};
use crate::enroll::state::records::decode;
use crate::node::{Member, Node, NodeStatus, StartMode, Topic, sleep_at_most};
use crate::pki::{PkiError, replace_file};

/// Longest time between two comparisons of the file with the members.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Pause after a comparison, for each member. While hundreds of hosts join, every host would
/// otherwise write and sync the whole list for each of them.
const PAUSE_PER_MEMBER: Duration = Duration::from_millis(15);

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Content {
    cluster: String,
    /// `None` between `quorumd init` and the first start.
    cluster_id: Option<String>,
    voters: BTreeMap<String, String>,
    learners: BTreeMap<String, String>,
}

impl MemberFile {
    /// Returns the file of the node `name` with these paths of certificate and configuration.
    pub fn new(cluster: &str, name: &str, certificate: &Path, config: &Path) -> Self {
        let file = format!("{name}.member");
        Self {
            cluster: cluster.to_owned(),
            beside_certificate: certificate.with_file_name(&file),
            fallback: config.with_file_name("tls").join(&file),
        }
    }

    /// Records that the host is about to found a new cluster. Returns the path of the file.
    pub fn write_as_new(&self) -> Result<&Path, PkiError> {
        self.write(&Content { cluster: self.cluster.clone(), ..Content::default() })
    }

    /// Records the voters that a host is about to join.
    pub(crate) fn write_as_joining(&self, voters: &[Member]) -> Result<&Path, PkiError> {
        let voters = voters.iter().map(|it| (it.name.clone(), it.address.clone())).collect();
        self.write(&Content { cluster: self.cluster.clone(), voters, ..Content::default() })
    }

    /// Returns the addresses of the voters and of the learners that the host knew last, by name.
    pub(crate) fn addresses(&self) -> [BTreeMap<String, String>; 2] {
        let content = read(&self.beside_certificate).unwrap_or_default();
        [content.voters, content.learners]
    }

    /// Records the cluster and the members of a running node.
    pub(crate) fn update(&self, status: &NodeStatus) -> Result<&Path, PkiError> {
        let half = |voter: bool| {
            let members = status.replica.members.iter().filter(|member| member.voter == voter);
            members.map(|member| (member.name.clone(), member.address.clone())).collect()
        };
        self.write(&Content {
            cluster: self.cluster.clone(),
            cluster_id: Some(status.replica.cluster.to_string()),
            voters: half(true),
            learners: half(false),
        })
    }

    fn write(&self, content: &Content) -> Result<&Path, PkiError> {
        let path = self.writable().unwrap_or(&self.beside_certificate);
        if read(path).as_ref() != Some(content) {
            let text = serde_json::to_string_pretty(content).expect("all keys are text");
            replace_file(path, 0o644, &(text + "\n"))?;
        }
        Ok(path)
    }

    fn places(&self) -> impl Iterator<Item = &PathBuf> {
        [&self.beside_certificate, &self.fallback].into_iter()
    }

    fn writable(&self) -> Option<&PathBuf> {
        let may_write = |directory: &Path| access(directory, Access::WRITE_OK).is_ok();
        self.places().find(|path| path.parent().is_some_and(may_write))
    }

    /// Returns what the file records. A damaged file counts as a membership.
    fn start_mode(&self) -> StartMode {
        let newest_first = self.writable().into_iter().chain(self.places());
        let recorded = newest_first.filter(|path| path.exists()).find_map(|path| {
            let content = match read(path) {
                Some(it) if it.cluster != self.cluster => return None,
                // A file that the daemon cannot replace would stay new for ever.
                Some(it) if it.cluster_id.is_none() => {
                    return (self.writable() == Some(path)).then_some(StartMode::New);
                }
                content => content.unwrap_or_default(),
            };
            let seed = |voter| move |(name, address)| (name, Seed { address, voter });
            let learners = content.learners.into_iter().map(seed(false));
            let members = learners.chain(content.voters.into_iter().map(seed(true))).collect();
            Some(StartMode::FormerMember { members })
        });
        recorded.unwrap_or(StartMode::Unknown)
    }
}

fn read(path: &Path) -> Option<Content> {
    decode(&fs::read(path).ok()?)
}

/// Returns what this host knows about earlier clusters.
pub fn start_mode(options: &EnrollOptions) -> StartMode {
    if options.secret_file.is_some() {
        return options.declared_start_mode.clone();
    }
    options.member_file.start_mode()
}

/// Returns a warning if the node would not find its cluster after the loss of its data.
pub(crate) fn warning(options: &EnrollOptions, status: &NodeStatus) -> Option<String> {
    let file = &options.member_file;
    let has_grown = options.listed.len() == 1 && status.replica.members.len() > 1;
    (has_grown && !matches!(file.start_mode(), StartMode::FormerMember { .. })).then(|| {
        format!(
            "the daemon cannot write {}, in which this host remembers its cluster: let it write \
             in that directory, or add the other voters to `members` in the configuration",
            file.beside_certificate.display()
        )
    })
}

/// Keeps the file up to date. Never returns.
pub(crate) async fn keep(node: Node, mut options: LiveOptions) {
    let mut follower = node.follow(Topic::Status);
    loop {
        let file = options.borrow_and_update().member_file.clone();
        let status = node.status();
        let pause = PAUSE_PER_MEMBER.mul_f64(status.replica.members.len() as f64);
        let recorded = status.replica.membership.clone();

        let updated = tokio::task::spawn_blocking(move || file.update(&status).map(drop)).await;
        if let Ok(Err(error)) = updated {
            log::warn!("this host cannot remember its cluster: {error}");
        }

        sleep(pause).await;
        // The status also changes in an election, when the host has more urgent work.
        let members_changed = async {
            while node.status().replica.membership == recorded {
                follower.changed().await;
            }
        };
        tokio::select! {
            () = members_changed => {}
            Ok(()) = options.changed() => {}
            () = sleep_at_most(CHECK_INTERVAL) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::fs;

    use super::{MemberFile, Seed, StartMode};

    #[test]
    fn the_file_is_found_beside_the_configuration_and_counts_even_if_it_is_damaged() {
        let home = tempfile::tempdir().unwrap();
        let at = |path: &str| home.path().join(path);
        let file = MemberFile::new("blue", "n1", &at("unwritable/node.pem"), &at("quorumd.yaml"));
        file.write_as_new().expect_err("there is no place");
        fs::create_dir(at("tls")).unwrap();
        let path = at("tls/n1.member");
        assert_eq!(file.write_as_new().unwrap(), path);
        assert_eq!(file.start_mode(), StartMode::New);
        let text = r#"{"cluster":"blue","cluster_id":"1f","voters":{"n2":"a:1"},"learners":{}}"#;
        let n2 = ("n2".to_owned(), Seed { address: "a:1".to_owned(), voter: true });
        for (text, members) in [
            (text, Some(BTreeMap::from([n2]))),
            (&text[..20], Some(BTreeMap::new())),
            ("new", Some(BTreeMap::new())),
            (&text.replace("blue", "green"), None),
        ] {
            fs::write(&path, text).unwrap();
            let wanted =
                members.map_or(StartMode::Unknown, |members| StartMode::FormerMember { members });
            assert_eq!(file.start_mode(), wanted, "{text}");
        }
    }
}
