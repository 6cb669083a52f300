//! The files in which a node remembers IP addresses across a restart.
//!
//! - `peer-ips` has those of its peers (`peer/ips.rs`). Without it, the node depends on DNS until
//!   it has a link again.
//! - `own-ips` has its own. Without it, a copy of the volume does not look for its original.
//! - `originals` exists only on such a copy (`peer/originals.rs`).
//!
//! A file that is missing, damaged or cannot be written stops nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorumd_base::log;
use quorumd_support::os::replace_file;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::{Member, Membership, Node, Topic};
use crate::peer::transport::own_ips::{is_local, source_for};
use crate::peer::{AddressHints, Locations, with_ip};

const PEERS: &str = "peer-ips";
const OWN: &str = "own-ips";
const ORIGINALS: &str = "originals";
/// No more is read, which is enough for the longest names of all members.
const BYTES_MAX: u64 = 1 << 20;
/// Pause after a comparison, for each member, so that hosts that start together share one write.
const PAUSE_PER_MEMBER: Duration = Duration::from_millis(15);
/// Pause after a write has failed.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// A JSON file, and what it contains.
struct Saved<T> {
    path: PathBuf,
    content: T,
}

impl<T: Default + PartialEq + Serialize + DeserializeOwned> Saved<T> {
    fn read(path: PathBuf) -> Self {
        let read = || {
            let mut text = Vec::new();
            File::open(&path).ok()?.take(BYTES_MAX).read_to_end(&mut text).ok()?;
            serde_json::from_slice(&text).ok()
        };
        Self { content: read().unwrap_or_default(), path }
    }

    async fn update(&mut self, content: T) -> io::Result<()> {
        if content != self.content {
            let text = serde_json::to_string_pretty(&content).expect("all keys are text");
            let path = self.path.clone();
            spawn_blocking(move || replace_file(&path, 0o600, &text)).await??;
            self.content = content;
        }
        Ok(())
    }
}

/// The files of one data directory.
pub(super) struct IpFiles {
    peers: Saved<BTreeMap<String, IpAddr>>,
    own: Saved<BTreeSet<IpAddr>>,
    originals: Saved<Locations>,
}

/// Returns the IP addresses of peers that the node in `data_dir` has saved, by name.
pub(crate) fn saved_ips(data_dir: &Path) -> BTreeMap<String, IpAddr> {
    Saved::read(data_dir.join(PEERS)).content
}

impl IpFiles {
    /// Reads the files of the node `own_name` into `hints`. Must precede the first dial.
    pub(super) fn load(
        data_dir: &Path,
        own_name: &str,
        membership: &Membership,
        hints: &AddressHints,
    ) -> Self {
        let files = Self {
            peers: Saved::read(data_dir.join(PEERS)),
            own: Saved::read(data_dir.join(OWN)),
            originals: Saved::read(data_dir.join(ORIGINALS)),
        };
        let is_here = |(name, ip): &(String, IpAddr)| name == own_name && is_local(*ip);

        let mut former = Locations::from_iter(files.peers.content.clone());
        former.extend(files.own.content.iter().map(|ip| (own_name.to_owned(), *ip)));
        for member in membership.members().values() {
            former.extend(recorded_ip(member).map(|ip| (member.name.clone(), ip)));
        }
        former.retain(|location| !is_here(location));
        let has_moved = former.iter().any(|(name, _)| name == own_name);
        if !has_moved {
            former.clear();
        }

        // A copy that has its original's IP address has taken its place.
        let mut known = files.originals.content.clone();
        if known.iter().any(is_here) {
            known.clear();
        }

        let learners = membership.members().iter().filter(|(node, _)| !membership.is_voter(**node));
        hints.originals.restore(former, known, learners.map(|(_, it)| it.name.clone()).collect());
        hints.ips.restore(&files.peers.content);
        files
    }

    async fn update(&mut self, node: &Node) -> io::Result<()> {
        // This comes first, because the other two files had the evidence for it.
        self.originals.update(node.originals()).await?;
        if let Some(own) = node.own_ips_to_save() {
            self.own.update(own).await?;
        }
        self.peers.update(node.ips_to_save()).await
    }
}

fn recorded_ip(member: &Member) -> Option<IpAddr> {
    member.address.parse().ok().map(|address: SocketAddr| address.ip())
}

impl Node {
    /// Keeps the files up to date. Never returns.
    pub(super) async fn save_ips(self, mut files: IpFiles) {
        let hints = &self.shared.introducer.hints;
        let mut ips_changed = hints.ips.subscribe();
        let mut originals = hints.originals.known();
        let mut status = self.follow(Topic::Status);
        loop {
            if let Err(error) = files.update(&self).await {
                log::debug!(%error, "cannot save the IP addresses of the members; retrying");
                sleep(RETRY_AFTER).await;
                continue;
            }

            sleep(PAUSE_PER_MEMBER.mul_f64(self.status().replica.members.len() as f64)).await;
            tokio::select! {
                _ = ips_changed.changed() => {}
                _ = originals.changed() => {}
                () = status.changed() => {}
            }
        }
    }

    /// Returns the IP addresses that the membership does not have anyway.
    fn ips_to_save(&self) -> BTreeMap<String, IpAddr> {
        let mut ips = BTreeMap::new();
        for member in self.status().replica.membership.members().values() {
            if let Some(ip) = self.shared.introducer.hints.ips.linked(&member.name)
                && with_ip(&member.address, ip).as_ref() != Some(&member.address)
            {
                ips.insert(member.name.clone(), ip);
            }
        }
        ips
    }

    /// Returns this node's end of a link, and what a voter sees of it, which differs behind NAT.
    /// Returns `None` while there is no link.
    fn own_ips_to_save(&self) -> Option<BTreeSet<IpAddr>> {
        let status = self.status();
        let own = status.replica.membership.members().get(&status.replica.node)?;
        if recorded_ip(own).is_some() {
            return Some(BTreeSet::new());
        }

        let local = source_for(status.links.iter().find_map(|link| link.ip)?)?;
        let seen = self.shared.introducer.hints.ips.relayed(&own.name);
        Some(seen.into_iter().chain([local]).collect())
    }
}
