//! The status of a node: a copy that is refreshed regularly.

use quorumd_base::{Epoch, NodeId, Revision, Span};
use quorumd_engine::replica::{Gate, MemberStatus, ReplicaStatus};
use quorumd_engine::wire::HelloRefusal;

use crate::peer::{PeerError, PeerStatus};
use crate::pki::Expiry;

/// A copy of a node's most important values.
#[derive(Clone, Debug)]
pub struct NodeStatus {
    /// The node's name.
    pub name: String,
    /// The name of the node's cluster.
    pub cluster_name: String,
    /// The version of this program.
    pub version: &'static str,
    /// The status of the replica.
    pub replica: ReplicaStatus,
    /// The revision of the store on this node.
    pub revision: Revision,
    /// The oldest revision that can still be read on this node.
    pub compact_revision: Revision,
    /// The epoch of the revisions. It changes when `quorumd recover` starts a new history.
    pub epoch: Epoch,
    /// Whether the state on this node may be served.
    pub gate: Gate,
    /// Memory used by the current keys and values, in bytes.
    pub live_bytes: u64,
    /// Memory used by all retained versions, in bytes.
    pub history_bytes: u64,
    /// Memory used by the events that are kept for watches, in bytes.
    pub event_bytes: u64,
    /// Bytes above which writes that add to the store are rejected.
    pub store_bytes_max: u64,
    /// Number of leases.
    pub leases: u64,
    /// The digest of the state at the applied index.
    pub digest: u64,
    /// The status of the disk.
    pub storage: StorageStatus,
    /// The links to the other members.
    pub links: Vec<PeerStatus>,
    /// A host of another cluster that has lately dialed this node as one of its members.
    pub foreign_dialer: Option<std::net::IpAddr>,
    /// True if a cluster with another CA has looked for a member at this node's IP address.
    pub has_foreign_ip: bool,
    /// The expiry of the certificates in use: first this node's own, then those of trusted CAs.
    pub certificates: Vec<Expiry>,
    /// The longest time in the last one to two minutes in which the replica was busy without taking
    /// events.
    pub longest_pause: Span,
    /// Time since the start of this process.
    pub uptime: Span,
    /// True if the node is about to stop.
    pub draining: bool,
}

impl NodeStatus {
    /// Returns the members that do not respond, and for how long. Only a leader knows of any.
    pub(crate) fn silences(&self) -> impl Iterator<Item = (&MemberStatus, Span)> {
        let others = self.replica.members.iter().filter(|member| member.node != self.replica.node);
        others.filter_map(|member| {
            Some((member, member.progress.filter(|it| !it.recent_active)?.silent_for))
        })
    }

    /// Returns true if this node has a link with `node`.
    pub(crate) fn has_link(&self, node: NodeId) -> bool {
        self.links.iter().any(|link| link.node == node && link.connected.is_some())
    }

    /// Returns the voters at whose address another incarnation of their name responds.
    pub(crate) fn other_incarnations(&self) -> impl Iterator<Item = &PeerStatus> {
        self.links.iter().filter(|link| {
            self.replica.membership.is_voter(link.node)
                && !link.is_working()
                && link.last_error == Some(PeerError::Refused(HelloRefusal::WrongNode))
        })
    }

    /// Returns true if this node has yet to take over the vote of an earlier node of its name. A
    /// rollout must not take the next voter down before that.
    pub(crate) fn replaces_voter(&self) -> bool {
        let ReplicaStatus { node, membership, .. } = &self.replica;
        let stays =
            membership.goal().map_or(membership.voters(), |goal| &goal.voters).contains(node);
        let mut others = membership.members().iter().filter(|(other, _)| *other != node);
        stays && others.any(|(other, it)| it.name == self.name && membership.is_voter(*other))
    }

    /// Returns true if this node has working links neither with a leader nor with a majority of the
    /// voters, so that none of its requests can complete.
    pub(crate) fn is_isolated(&self) -> bool {
        let replica = &self.replica;
        let reaches = |node| self.links.iter().any(|link| link.node == node && link.is_working());
        !replica.leader.is_some_and(reaches)
            && !replica.membership.is_quorum(|node| node == replica.node || reaches(node))
    }
}

/// The status of a node's disk.
#[derive(Clone, Debug)]
pub struct StorageStatus {
    /// Size of `raft.log` in bytes.
    pub raft_bytes: u64,
    /// Size of `state.redb` in bytes.
    pub state_bytes: u64,
    /// Free bytes on the file system of the data directory.
    pub free_bytes: u64,
    /// Writes are rejected below this many free bytes.
    pub reserve_bytes: u64,
    /// The path of the data directory.
    pub data_dir: String,
    /// Duration of the last write of the log, including its sync.
    pub last_write: Span,
}
