//! [`AddressHints`]: where members may be found if their recorded addresses are outdated.
//!
//! A hint only adds an address to dial. The certificate and the hello decide who has responded.

use std::collections::BTreeMap;
use std::sync::Mutex;

use quorumd_base::{NodeId, limits, lock};

use super::ips::PeerIps;
use super::links::PEERS_MAX;
use super::originals::Originals;

/// The addresses that this node knows besides those in the membership.
#[derive(Debug, Default)]
pub struct AddressHints {
    stated: Mutex<Hints>,
    /// Where members were seen, whatever their addresses say.
    pub(crate) ips: PeerIps,
    /// Where this node must not dial, if it runs on a copy of a volume.
    pub(crate) originals: Originals,
}

#[derive(Debug, Default)]
struct Hints {
    /// What each peer has last said about itself, on a link.
    announced: BTreeMap<NodeId, String>,
    /// What voters have said about other members.
    relayed: BTreeMap<NodeId, String>,
    /// `members` in the configuration file, including this node.
    configured: BTreeMap<String, String>,
    /// The addresses of a join token, by the name that has responded there.
    in_token: BTreeMap<String, String>,
}

/// Which addresses of a member are dialed. Each variant includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Search {
    /// The address in the membership, and the one that the member has announced. While there is a
    /// link, any further hint could only lead to a copy of the member.
    Announced,
    /// All addresses that a member or a file has stated.
    Everywhere,
}

impl AddressHints {
    /// Replaces the addresses from the configuration file.
    pub(crate) fn set_configured(&self, addresses: BTreeMap<String, String>) {
        lock(&self.stated).configured = addresses;
    }

    pub(crate) fn all_configured(&self) -> BTreeMap<String, String> {
        lock(&self.stated).configured.clone()
    }

    pub(crate) fn configured(&self, name: &str) -> Option<String> {
        lock(&self.stated).configured.get(name).cloned()
    }

    /// Stores an address of a join token, at which the member `name` has responded.
    pub(crate) fn set_in_token(&self, name: &str, address: &str) {
        let in_token = &mut lock(&self.stated).in_token;
        if in_token.len() >= PEERS_MAX {
            in_token.clear();
        }
        in_token.insert(name.to_owned(), address.to_owned());
    }

    /// Stores the address that a peer has announced. Returns true if the address is new.
    pub(crate) fn set_announced(&self, node: NodeId, address: &str) -> bool {
        insert(&mut lock(&self.stated).announced, node, address)
    }

    pub(crate) fn announced(&self, node: NodeId) -> Option<String> {
        lock(&self.stated).announced.get(&node).cloned()
    }

    /// Stores the address that a voter has relayed for `node`.
    pub(crate) fn set_relayed(&self, node: NodeId, address: &str) {
        insert(&mut lock(&self.stated).relayed, node, address);
    }

    /// Forgets former members when space runs out. Until then, an unknown node keeps its address,
    /// because this node may only have missed that it was added.
    pub(crate) fn make_room(&self, is_member: impl Fn(NodeId) -> bool) {
        let Hints { announced, relayed, .. } = &mut *lock(&self.stated);
        for addresses in [announced, relayed] {
            if addresses.len() >= PEERS_MAX {
                addresses.retain(|node, _| is_member(*node));
            }
        }
    }

    /// Returns the distinct addresses to dial for a member, starting with the `recorded` one.
    pub(crate) fn candidates(
        &self,
        node: NodeId,
        name: &str,
        recorded: String,
        search: Search,
    ) -> Vec<String> {
        let Hints { announced, relayed, configured, in_token } = &*lock(&self.stated);
        let hints = match search {
            Search::Announced => vec![announced.get(&node)],
            Search::Everywhere => {
                vec![
                    announced.get(&node),
                    relayed.get(&node),
                    configured.get(name),
                    in_token.get(name),
                ]
            }
        };

        let mut candidates = vec![recorded];
        for hint in hints.into_iter().flatten() {
            if !candidates.contains(hint) {
                candidates.push(hint.clone());
            }
        }
        candidates
    }
}

/// Stores a valid address if there is room. Returns true if that has changed anything.
fn insert(addresses: &mut BTreeMap<NodeId, String>, node: NodeId, address: &str) -> bool {
    let has_room = addresses.len() < PEERS_MAX || addresses.contains_key(&node);
    if !has_room || !is_member_address(address) {
        return false;
    }
    addresses.insert(node, address.to_owned()).as_deref() != Some(address)
}

/// Returns true if `address` is "host:port", and safe to put in logs, tokens and configurations.
pub(crate) fn is_member_address(address: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-[]:".contains(&byte);
    let port = address.rsplit_once(':').filter(|(host, _)| !host.is_empty());
    address.len() <= limits::ADDRESS_BYTES_MAX
        && address.bytes().all(plain)
        && port.and_then(|(_, port)| port.parse::<u16>().ok()).is_some_and(|port| port > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_recorded_address_comes_first_and_none_is_repeated() {
        let (hints, node) = (AddressHints::default(), NodeId(2));
        hints.set_configured([("n2".to_owned(), "file:1".to_owned())].into());
        hints.set_relayed(node, "own:1");
        assert!(hints.set_announced(node, "own:1"));
        for no_news in ["own:1", "own", "own:0", "a:1,b:1", "a\n:1"] {
            assert!(!hints.set_announced(node, no_news), "{no_news:?}");
        }

        let candidates = |search| hints.candidates(node, "n2", "log:1".to_owned(), search);
        assert_eq!(candidates(Search::Announced), ["log:1", "own:1"]);
        assert_eq!(candidates(Search::Everywhere), ["log:1", "own:1", "file:1"]);
    }

    #[test]
    fn former_members_make_room_for_new_ones() {
        let hints = AddressHints::default();
        for node in (2..).take(PEERS_MAX) {
            assert!(hints.set_announced(NodeId(node), "a:1"));
        }
        assert!(!hints.set_announced(NodeId(1), "a:1"));

        hints.make_room(|node| node == NodeId(2));
        assert!(hints.set_announced(NodeId(1), "a:1"));
        assert!(hints.announced(NodeId(2)).is_some());
    }
}
