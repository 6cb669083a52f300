//! Follows members to new addresses.
//!
//! 1. A node also dials the addresses in its configuration file (`peer/addresses.rs`).
//! 2. On each new link, both nodes announce their own configured address. A voter also relays the
//!    addresses of the other voters, so a node that finds one voter finds them all.
//! 3. The leader records an announced address in the membership if the member responds there, and
//!    no longer at its recorded address. Join tokens and `original.rs` use the recorded address.
//! 4. Names may be stale or fail to resolve. So a node remembers the IP addresses of its links
//!    (`ip_file.rs`). A voter relays them on each new link, and tells the other voters when it sees
//!    a member at a new one: the member may not know the leader, which must then dial it.
//!
//! A refused copy of a member has no link, and therefore cannot announce anything.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use quorumd_base::{NodeId, limits, log};
use quorumd_engine::bootstrap::Seed;
use quorumd_engine::raft::Member;
use quorumd_engine::raft::Role;
use quorumd_engine::replica::{AddressChange, Event};
use quorumd_engine::wire::PeerMessage;
use quorumd_support::os::Backoff;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::runner::Runner;
use crate::node::handle::Node;
use crate::node::handle::introduce::IntroductionError;
use crate::node::handle::wakeups::Topic;
use crate::peer::with_ip;

/// Shortest time between two checks, so that hosts that start together share one log entry.
const CHECK_GAP: Duration = Duration::from_millis(300);
/// The pauses between checks while a member announces another address than the recorded one.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(30));
/// Number of members that are checked at the same time.
const CHECKS_MAX: usize = 64;

/// Where the leader has found a member that announces another address than the recorded one.
enum Found {
    OnlyAtNew,
    AtBoth,
    NotAtNew,
}

/// Returns the address of each member in the configuration file.
pub(crate) fn configured(seeds: &BTreeMap<String, Seed>) -> BTreeMap<String, String> {
    seeds.iter().map(|(name, seed)| (name.clone(), seed.address.clone())).collect()
}

impl Runner {
    /// Announces this node's address to all peers if the configuration has changed it.
    pub(super) fn update_own_address(&self) {
        let introducer = &self.shared.introducer;
        let Some(address) = introducer.hints.configured(&introducer.name) else { return };
        if introducer.hints.set_announced(self.replica.node(), &address) {
            introducer.address_announced.notify_one();
            self.announce_addresses(self.contacts.keys().copied());
        }
    }

    /// Sends the address of this node to `peers`. A voter adds those of the other voters, and the
    /// IP addresses of the members that each peer dials.
    pub(super) fn announce_addresses(&self, peers: impl IntoIterator<Item = NodeId>) {
        let membership = self.replica.raft().membership();
        for peer in peers {
            let ips = if membership.is_voter(peer) {
                self.seen(self.contacts.keys())
            } else {
                self.seen(membership.voters())
            };
            self.send_addresses(peer, ips);
        }
    }

    /// Tells the other voters about the members that this node has seen at a new IP address.
    pub(super) fn relay_new_ips(&self) {
        let names = self.shared.introducer.hints.ips.take_news();
        if !names.is_empty() {
            let moved = self.contacts.iter().filter(|(_, member)| names.contains(&member.name));
            self.relay_ips(moved.map(|(node, _)| node));
        }
    }

    fn relay_ips<'a>(&self, members: impl IntoIterator<Item = &'a NodeId>) {
        let ips = self.seen(members);
        if ips.is_empty() {
            return;
        }
        for &voter in self.replica.raft().membership().voters() {
            self.send_addresses(voter, ips.clone());
        }
    }

    /// Returns "ip:port" of those `members` that this voter has a link with, or was dialed by,
    /// unless the membership has the same address. An IP address from the past is not passed on,
    /// because it would displace a current one.
    fn seen<'a>(&self, members: impl IntoIterator<Item = &'a NodeId>) -> Vec<Member> {
        if !self.replica.raft().membership().is_voter(self.replica.node()) {
            return Vec::new();
        }
        let hints = &self.shared.introducer.hints;
        let seen = |node: &NodeId| {
            let Member { name, address: recorded } = self.contacts.get(node)?;
            let ip = self.links.ip_of(*node).or_else(|| hints.ips.caller(name))?;
            let address = with_ip(hints.announced(*node).as_ref().unwrap_or(recorded), ip)?;
            (address != *recorded).then(|| Member { name: name.clone(), address })
        };
        members.into_iter().filter_map(seen).take(limits::MEMBERS_MAX).collect()
    }

    fn send_addresses(&self, peer: NodeId, ips: Vec<Member>) {
        let hints = &self.shared.introducer.hints;
        let node = self.replica.node();
        let membership = self.replica.raft().membership();
        let Some(own) = hints.announced(node) else { return };

        let announced = |voter: &NodeId| {
            let name = membership.members().get(voter)?.name.clone();
            Some(Member { name, address: hints.announced(*voter)? })
        };
        let mut voters = Vec::new();
        if membership.is_voter(node) {
            let others = membership.voters().iter().filter(|voter| **voter != node);
            voters.extend(others.filter_map(announced).take(limits::VOTERS_MAX));
        }

        self.links.send(peer, PeerMessage::Addresses { own, voters, ips });
    }

    /// Stores the addresses that a peer has sent, and relays its own if that is new.
    pub(super) fn receive_addresses(
        &self,
        from: NodeId,
        address: &str,
        voters: &[Member],
        ips: &[Member],
    ) {
        let introducer = &self.shared.introducer;
        let membership = self.replica.raft().membership();
        let is_member = |name: &str| membership.members().values().any(|it| it.name == name);
        introducer.hints.make_room(|node| membership.contains(node));
        introducer.hints.ips.make_room(is_member);
        let is_new = introducer.hints.set_announced(from, address);
        introducer.address_announced.notify_one();
        if is_new {
            // The port may have changed.
            self.relay_ips([&from]);
        }

        // A learner speaks only for itself.
        if !membership.is_voter(from) {
            return;
        }
        for (node, contact) in &self.contacts {
            if let Some(voter) = voters.iter().find(|voter| voter.name == contact.name) {
                introducer.hints.set_relayed(*node, &voter.address);
            }
        }
        for Member { name, address } in ips.iter().filter(|it| is_member(&it.name)) {
            if let Ok(address) = address.parse() {
                introducer.hints.ips.set_relayed(name, address);
            }
        }
        if is_new && membership.is_voter(self.replica.node()) {
            self.announce_addresses(self.contacts.keys().copied());
        }
    }
}

impl Node {
    /// Uses the addresses of a reloaded configuration file as hints.
    pub(crate) fn set_configured_addresses(&self, seeds: &BTreeMap<String, Seed>) {
        self.shared.introducer.hints.set_configured(configured(seeds));
    }

    /// Returns the IP address of the last link with the member `name`, and the one before that.
    pub(crate) fn last_linked_ips(&self, name: &str) -> Option<(IpAddr, Option<IpAddr>)> {
        self.shared.introducer.hints.ips.last_links(name)
    }

    /// Records the new addresses of members whenever this node leads. Never returns.
    pub(crate) async fn record_addresses(self) {
        let mut status = self.follow(Topic::Status);
        let mut pauses = PAUSES;
        // Without this, a short outage would sooner or later replace an address that works.
        let mut declined: Vec<AddressChange> = Vec::new();
        loop {
            if self.status().replica.role != Role::Leader {
                pauses = PAUSES;
                declined.clear();
                status.changed().await;
                continue;
            }

            let mut announced = self.announced_changes();
            declined.retain(|known| announced.iter().any(|(_, change)| change == known));
            announced.retain(|(_, change)| !declined.contains(change));
            for batch in announced.chunks(CHECKS_MAX) {
                let changes = self.verify_all(batch, &mut declined).await;
                if !changes.is_empty() {
                    // If the replica cannot append them now, the next check finds them again.
                    self.shared.mailbox.send_event(Event::AddressesChanged(changes));
                }
            }

            sleep(CHECK_GAP).await;
            tokio::select! {
                () = status.changed() => {}
                () = self.shared.introducer.address_announced.notified() => pauses = PAUSES,
                () = sleep(pauses.pause()), if !announced.is_empty() => {}
            }
        }
    }

    /// Returns the members whose announced address may replace the recorded one, with their names.
    fn announced_changes(&self) -> Vec<(String, AddressChange)> {
        let mut changes = Vec::new();
        for (&node, member) in self.status().replica.membership.members() {
            if let Some(new) = self.shared.introducer.hints.announced(node)
                && may_replace(&member.address, &new)
            {
                let old = member.address.clone();
                changes.push((member.name.clone(), AddressChange { node, old, new }));
            }
        }
        changes
    }

    /// Returns the changes of those members that have really moved. Adds to `declined` those whose
    /// recorded address still works.
    async fn verify_all(
        &self,
        changes: &[(String, AddressChange)],
        declined: &mut Vec<AddressChange>,
    ) -> Vec<AddressChange> {
        let mut checks = JoinSet::new();
        for (name, change) in changes.iter().cloned() {
            let node = self.clone();
            checks.spawn(async move { (node.locate(&name, &change).await, change) });
        }

        let mut verified = Vec::new();
        while let Some(check) = checks.join_next().await {
            match check {
                Ok((Found::OnlyAtNew, change)) => verified.push(change),
                Ok((Found::AtBoth, change)) => declined.push(change),
                Ok((Found::NotAtNew, _)) | Err(_) => {}
            }
        }
        verified
    }

    /// Dials a member at both its addresses.
    async fn locate(&self, name: &str, change: &AddressChange) -> Found {
        let AddressChange { node, old, new } = change;
        if !self.responds_at(*node, name, new).await {
            return Found::NotAtNew;
        }

        // An address that works stays: an operator may have chosen it, or it leads to the original
        // of which the announcing daemon is a copy.
        let has_left = match self.introduce(name, old).await {
            Ok(there) => there.node != *node,
            Err(error) => matches!(error, IntroductionError::Peer(_)),
        };
        if !has_left {
            return Found::AtBoth;
        }

        // The old address is also silent if the member has just stopped.
        if !self.responds_at(*node, name, new).await {
            return Found::NotAtNew;
        }
        log::info!(name, %old, %new, "a member has moved to a new address");
        Found::OnlyAtNew
    }

    async fn responds_at(&self, node: NodeId, name: &str, address: &str) -> bool {
        self.introduce(name, address).await.is_ok_and(|there| there.node == node)
    }
}

/// Returns true if `new` may become the recorded address. The leader may reach a member at a
/// loopback address, or behind the same NAT, where other hosts would not.
fn may_replace(old: &str, new: &str) -> bool {
    old != new && Scope::of(new) >= Scope::of(old)
}

/// From where an address can be reached at most.
#[derive(PartialEq, PartialOrd)]
enum Scope {
    Host,
    PrivateNetwork,
    Anywhere,
}

impl Scope {
    fn of(address: &str) -> Self {
        match address.parse::<SocketAddr>().map(|address| address.ip()) {
            Ok(ip) if ip.is_loopback() || ip.is_unspecified() => Self::Host,
            Ok(IpAddr::V4(ip)) if ip.is_private() => Self::PrivateNetwork,
            Ok(IpAddr::V6(ip)) if ip.is_unique_local() => Self::PrivateNetwork,
            Err(_) if address.starts_with("localhost:") => Self::Host,
            _ => Self::Anywhere,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::may_replace;

    #[test]
    fn a_local_address_does_not_replace_one_that_other_hosts_can_use() {
        for local in ["127.0.0.1:1", "[::1]:1", "0.0.0.0:1", "localhost:1"] {
            assert!(!may_replace("web1:1", local), "{local}");
            assert!(may_replace(local, "web1:1"), "{local}");
            assert!(may_replace("127.0.0.1:2", local), "{local}");
        }
        assert!(!may_replace("web1:1", "web1:1"));
    }

    #[test]
    fn the_address_behind_a_nat_does_not_replace_the_one_in_front() {
        for private in ["10.0.0.1:1", "[fd00::1]:1"] {
            assert!(!may_replace("203.0.113.1:1", private), "{private}");
            assert!(!may_replace("web1:1", private), "{private}");
            assert!(may_replace("192.168.0.1:1", private), "{private}");
        }
    }
}
