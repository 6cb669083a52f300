//! [`PeerIps`]: the IP addresses at which members were seen, for when their names mislead.
//!
//! An IP address may belong to somebody else by now, so it only adds an address to dial
//! (`dialer.rs`). The key is the member's name, because a successor often has the IP address of its
//! predecessor.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Mutex;

use quorumd_base::lock;
use tokio::sync::watch;

use super::links::PEERS_MAX;

/// The IP addresses of up to `PEERS_MAX` names.
#[derive(Debug, Default)]
pub(crate) struct PeerIps {
    table: Mutex<Table>,
    changed: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct Table {
    sightings: BTreeMap<String, Sightings>,
    /// The names that this node has seen at a new IP address since [`PeerIps::take_news`].
    news: BTreeSet<String>,
}

/// Each source has its own field, so that a stranger of the same name displaces no good address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Sightings {
    /// The other end of the last link, even if that was before a restart.
    linked: Option<IpAddr>,
    /// What `linked` was before its last change. It is only reported, and never dialed.
    earlier: Option<IpAddr>,
    /// From where a node of this name has dialed since then, without getting a link.
    caller: Option<IpAddr>,
    /// What a voter has said since then.
    relayed: Option<SocketAddr>,
}

impl Sightings {
    fn addresses(self, address: &str) -> Vec<String> {
        let Self { linked, caller, relayed, .. } = self;
        let seen = [caller, linked].into_iter().flatten().filter_map(|ip| with_ip(address, ip));
        seen.chain(relayed.map(|address| address.to_string())).collect()
    }
}

impl PeerIps {
    /// Notes the other end of a link, which outdates all other sightings.
    pub(super) fn set_linked(&self, name: &str, ip: IpAddr) {
        self.update(name, |it| {
            let earlier = it.linked.filter(|linked| *linked != ip).or(it.earlier);
            *it = Sightings { linked: Some(ip), earlier, ..Sightings::default() };
        });
    }

    /// Adds the links from before a restart, unless there has been a newer one.
    pub(crate) fn restore(&self, saved: &BTreeMap<String, IpAddr>) {
        for (name, ip) in saved {
            self.update(name, |it| it.linked = it.linked.or(Some(*ip)));
        }
    }

    /// Notes from where a node with a certificate for `name` has dialed.
    pub(super) fn set_caller(&self, name: &str, ip: IpAddr) {
        self.update(name, |it| it.caller = Some(ip));
    }

    /// Notes where a voter has seen the member.
    pub(crate) fn set_relayed(&self, name: &str, address: SocketAddr) {
        self.update(name, |it| it.relayed = Some(address));
    }

    fn update(&self, name: &str, change: impl FnOnce(&mut Sightings)) {
        let Table { sightings, news } = &mut *lock(&self.table);
        if sightings.len() >= PEERS_MAX && !sightings.contains_key(name) {
            return;
        }
        let after = sightings.entry(name.to_owned()).or_default();
        let before = *after;
        change(after);

        // What was only relayed is no news, or two voters would repeat it to each other.
        if (after.linked, after.caller) != (before.linked, before.caller) {
            news.insert(name.to_owned());
        }
        if *after != before {
            self.changed.send_replace(());
        }
    }

    fn get(&self, name: &str) -> Sightings {
        lock(&self.table).sightings.get(name).copied().unwrap_or_default()
    }

    /// Returns the other end of the last link.
    pub(crate) fn linked(&self, name: &str) -> Option<IpAddr> {
        self.get(name).linked
    }

    /// Returns the other end of the last link, and then the IP address that the name had before.
    pub(crate) fn last_links(&self, name: &str) -> Option<(IpAddr, Option<IpAddr>)> {
        let Sightings { linked, earlier, .. } = self.get(name);
        Some((linked?, earlier))
    }

    /// Returns where a voter has seen the member, which may be this node.
    pub(crate) fn relayed(&self, name: &str) -> Option<IpAddr> {
        self.get(name).relayed.map(|address| address.ip())
    }

    /// Returns from where a node of this name has dialed since the last link began.
    pub(crate) fn caller(&self, name: &str) -> Option<IpAddr> {
        self.get(name).caller
    }

    /// Returns "ip:port" for each sighting of a member whose own address is `address`.
    pub(super) fn addresses(&self, name: &str, address: &str) -> Vec<String> {
        self.get(name).addresses(address)
    }

    /// Like [`addresses`](Self::addresses), for a new node of this name. An empty node that has
    /// only inherited the IP address of the last link may be meant for another cluster.
    pub(crate) fn addresses_of_successor(&self, name: &str, address: &str) -> Vec<String> {
        let Sightings { linked, caller, relayed, .. } = self.get(name);
        let relayed = relayed.filter(|relayed| Some(relayed.ip()) != linked);
        Sightings { caller, relayed, ..Sightings::default() }.addresses(address)
    }

    /// Returns the names that this node has seen at a new IP address since the last call.
    pub(crate) fn take_news(&self) -> BTreeSet<String> {
        std::mem::take(&mut lock(&self.table).news)
    }

    /// Returns a receiver that is notified of each change.
    pub(crate) fn subscribe(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// Forgets former members when space runs out.
    pub(crate) fn make_room(&self, is_member: impl Fn(&str) -> bool) {
        let Table { sightings, news } = &mut *lock(&self.table);
        if sightings.len() >= PEERS_MAX {
            sightings.retain(|name, _| is_member(name));
            news.retain(|name| sightings.contains_key(name));
        }
    }
}

/// Returns "host:port" with `ip` in place of the host.
pub(crate) fn with_ip(address: &str, ip: IpAddr) -> Option<String> {
    let port = address.rsplit_once(':')?.1.parse().ok()?;
    Some(SocketAddr::new(ip, port).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_link_displaces_the_ip_of_the_last_link() {
        let ips = PeerIps::default();
        ips.set_relayed("n2", "[fd00::3]:9".parse().unwrap());
        assert!(ips.take_news().is_empty());

        ips.set_linked("n2", [10, 0, 0, 1].into());
        ips.set_caller("n2", [10, 0, 0, 2].into());
        ips.set_relayed("n2", "[fd00::4]:9".parse().unwrap());
        assert_eq!(ips.addresses("n2", "n2:7"), ["10.0.0.2:7", "10.0.0.1:7", "[fd00::4]:9"]);
        assert_eq!(ips.take_news(), ["n2".to_owned()].into());

        ips.set_linked("n2", [10, 0, 0, 2].into());
        assert_eq!(ips.addresses("n2", "n2:7"), ["10.0.0.2:7"]);
    }

    #[test]
    fn a_node_that_has_not_dialed_is_no_successor() {
        let ips = PeerIps::default();
        ips.set_linked("n2", [10, 0, 0, 1].into());
        ips.set_relayed("n2", "10.0.0.1:7".parse().unwrap());
        assert!(ips.addresses_of_successor("n2", "n2:7").is_empty());

        ips.set_caller("n2", [10, 0, 0, 1].into());
        assert_eq!(ips.addresses_of_successor("n2", "n2:7"), ["10.0.0.1:7"]);
    }
}
