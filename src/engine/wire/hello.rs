//! The first frame of each connection between daemons, and its response.
//!
//! `replica/members/known_peers.rs` decides which nodes may connect. This file only defines the
//! messages.

use std::collections::BTreeSet;

use quorumd_base::{
    Boot, ClusterId, Epoch, Index, NodeId, Revision, Span, Term, WallMillis, limits,
};

use super::WireError;
use super::codec::{codes, message, one_of};
use super::values::Fixed;
use crate::raft::Membership;
use crate::state::StateMachine;

/// The newest format that this program can read and write. It is the number of all formats in
/// `docs/internals/formats.md` together. `replica/members/upgrade.rs` explains when members write
/// in it.
pub const FORMAT: u32 = 10;
/// The oldest format in which members serve, and that every peer must be able to read. Older ones
/// are only replayed.
pub const FORMAT_MIN: u32 = 8;

/// The purpose of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LinkClass {
    /// Only the hello and its response. A blank node requests the identity of the cluster, or a
    /// member asks a blank node for its incarnation.
    Bootstrap,
    /// The rows of snapshots, which are large and not urgent.
    Bulk,
    /// All other messages: consensus, forwarded requests, keepalives.
    Consensus,
}

/// The first frame of a connection, in which the dialer identifies itself. The receiver checks
/// every field against the certificate and the membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The purpose of the connection.
    pub class: LinkClass,
    /// The name of the cluster in the dialer's configuration.
    pub cluster_name: String,
    /// The name of the dialer, which its certificate must contain.
    pub name: String,
    /// The name of the node that the dialer wants to reach.
    pub to_name: String,
    /// The incarnation that the dialer wants to reach; `None` for any. While a member is replaced,
    /// two nodes have the same name.
    pub to_node: Option<NodeId>,
    /// The dialer's incarnation, boot, format and cluster.
    pub profile: Profile,
    /// Set if the dialer has found another cluster at the addresses of its `voters`.
    pub overlap: Option<Overlap>,
}

/// What a voter says to the cluster that responds at its listed addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Overlap {
    /// The first epoch of the dialer's cluster, which tells when that was bootstrapped.
    pub first_epoch: Epoch,
    /// The listed names under which nodes of another cluster have responded.
    pub names: Vec<String>,
}

impl Overlap {
    /// Returns true if the dialer has found most of these voters at its own addresses.
    pub fn covers(&self, voters: &BTreeSet<String>) -> bool {
        2 * voters.iter().filter(|name| self.names.contains(name)).count() > voters.len()
    }
}

/// A statement of a node about its program and its data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Profile {
    /// The incarnation of the node.
    pub node: NodeId,
    /// The number of starts of the data directory.
    pub boot: Boot,
    /// The newest format that the node can read.
    pub format: u32,
    /// The cluster to which the node belongs, if any.
    pub state: Affiliation,
    /// The last entry that the node has applied.
    pub position: Option<Position>,
    /// Set by a voter that has not caught up since its start.
    pub absence: Option<Absence>,
    /// The node's wall clock when it made the profile.
    pub clock: Option<WallMillis>,
    /// True if the node has a list of `voters`.
    pub has_voter_list: bool,
    /// True if the node is blank, and forms only a cluster that waits for a backup.
    pub awaits_restore: bool,
    /// True if the node is blank, and an operator waits there for a new cluster. Format 9.
    pub has_request: bool,
    /// True if the node serves applications: it has a leader, and is not blocked.
    pub serves: bool,
    /// Only in a probe or its response: this node's own recovery from the other node's cluster, or
    /// that of a member, during which this voter had no leader.
    pub recovery: Option<RecoveryReport>,
}

impl Profile {
    /// Returns the profile of a node that has not loaded its state.
    pub fn new(node: NodeId, boot: Boot, format: u32, state: Affiliation) -> Self {
        Self {
            node,
            boot,
            format,
            state,
            position: None,
            absence: None,
            clock: None,
            has_voter_list: false,
            awaits_restore: false,
            has_request: false,
            serves: false,
            recovery: None,
        }
    }
}

/// An applied entry, and the state's numbers after it (`replica/history/lost.rs`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// The index of the entry.
    pub index: Index,
    /// Its term.
    pub term: Term,
    /// Tells it from another history's entry with that index and term. `None` if it was cut.
    pub checksum: Option<u32>,
    /// The state's epoch.
    pub epoch: Epoch,
    /// The state's revision.
    pub revision: Revision,
}

/// The time that a voter has been without a leader, on its own clock (`replica/history/epoch.rs`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Absence {
    /// When it last had one, according to its data directory.
    pub since: WallMillis,
    /// When it made the profile.
    pub until: WallMillis,
}

/// Says that `quorumd recover` has taken a member out of its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecoveryReport {
    /// The incarnation of that member.
    pub member: NodeId,
    /// The start of its data directory in which `recover` ran.
    pub boot: Boot,
    /// The term of its last entry from the old cluster.
    pub last_term: Term,
    /// When `recover` ran, on that member's clock.
    pub at: WallMillis,
    /// How long ago that was.
    pub age: Span,
    /// True if the sender is that member, or has heard this from it.
    pub is_first_hand: bool,
    /// When that member's daemon first started after `recover`, on its clock.
    pub started_at: WallMillis,
    /// How long ago that start was.
    pub start_age: Span,
}

/// The part of a [`Profile`] that depends on whether the node belongs to a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Affiliation {
    /// The data directory is new: the node does not belong to a cluster yet.
    Blank {
        /// A hash of the members that the configuration file lists, sorted. It must be the same on
        /// all blank nodes.
        members_digest: u64,
    },
    /// The node is a member. Term and last entry are the newest that it has made durable. After a
    /// rollback of its disk they are older than its peers remember.
    Member {
        /// The identity of the cluster.
        cluster: ClusterId,
        /// The newest durable term.
        term: Term,
        /// The term of the last durable entry.
        last_term: Term,
        /// The index of the last durable entry.
        last_index: Index,
        /// The index of the newest configuration that the node knows to be committed. The node with
        /// the newer configuration knows better who is a member.
        membership: Index,
    },
}

/// The identity of a cluster, made once and the same on all members, and the configuration with
/// which a blank node begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Genesis {
    /// The identity of the cluster.
    pub cluster: ClusterId,
    /// The configuration that applies before the first entry of the log.
    pub membership: Membership,
    /// The index of that configuration in the log of the sender; zero when the cluster is first
    /// started. A node that was added later also receives older configurations, which do not
    /// contain it yet. They do not mean that the node was removed.
    pub index: Index,
    /// The epoch before the first entry of the log. `None` if the cluster was bootstrapped in
    /// format 1.
    pub epoch: Option<Epoch>,
    /// The format before the first entry of the log. `None` in formats 1 and 2, which `epoch` tells
    /// apart.
    pub format: Option<u32>,
    /// The revision before the first entry of the log, unless that is 1. Format 5.
    pub revision: Option<Revision>,
    /// True if the cluster began by waiting for a backup. Only the state says whether it still
    /// waits. Format 7.
    pub awaits_restore: bool,
}

impl Genesis {
    /// Returns the state before the first entry of the log.
    pub fn first_state(&self) -> StateMachine {
        let state = StateMachine::founded(self.epoch)
            .at_least_in_format(self.format.unwrap_or(1))
            .at_revision(self.revision.unwrap_or_default());
        if self.awaits_restore { state.awaiting_restore() } else { state }
    }
}

/// The response to a hello.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HelloAnswer {
    /// The connection is accepted.
    Accepted {
        /// The profile of the responding node.
        profile: Profile,
    },
    /// The responding node is blank: it does not belong to a cluster yet. If the dialer is a
    /// member, it learns from the profile which incarnation to add.
    Blank {
        /// The profile of the responding node.
        profile: Profile,
    },
    /// The identity of the cluster. A member sends it to a blank dialer that is in the committed
    /// configuration.
    Genesis(Genesis),
    /// The connection is refused and will be closed.
    Refused(HelloRefusal),
    /// Replaces the refusal `ClusterIdentity` if the hello's overlap names most voters of the
    /// responding cluster, or if a probe comes from a cluster that this node was recovered from.
    Rival {
        /// The profile of the responding node.
        profile: Profile,
    },
}

/// The reason why a connection is refused. The texts are fixed, so that one can search from a log
/// line to a code line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum HelloRefusal {
    /// The certificate names another cluster.
    #[error(
        "the certificate is for another cluster: correct the address, or issue another certificate"
    )]
    CertificateCluster,
    /// The certificate contains another node name than the hello.
    #[error(
        "the certificate is for another node name: compare the certificate with `name` in the \
         configuration"
    )]
    CertificateName,
    /// The configured cluster names differ.
    #[error("the configured cluster names differ: correct `cluster` in one of the configurations")]
    ClusterName,
    /// The data directory belongs to another cluster of the same name.
    #[error(
        "the refused node's data directory belongs to another cluster: restore this cluster's data \
         directory, or start the node with an empty directory and run `quorumctl members replace \
         NAME` on a voter (after `quorumd recover`: `members add`)"
    )]
    ClusterIdentity,
    /// A member has this name, but another data directory: it was wiped or exchanged.
    #[error(
        "a member of this name exists with another data directory: the refused node's directory \
         was wiped or replaced, and the votes and acknowledgements in it are lost; if its disk \
         is not just unmounted, replace the member with `quorumctl members replace NAME`"
    )]
    Incarnation,
    /// The node was removed from the cluster, as far as the refusing node knows.
    #[error(
        "the refused node was removed from the cluster: stop it, or add it again with `quorumctl \
         members add NAME=HOST:PORT`"
    )]
    Removed,
    /// The dialer is blank, and the two configuration files list different members.
    #[error("the configuration files of the two nodes list different members: correct one of them")]
    ListedMembersDiffer,
    /// The dialer reached another node than it wanted to.
    #[error(
        "the address belongs to another node: correct the address of this member, unless a new \
         node is replacing it"
    )]
    WrongNode,
    /// No member has this name.
    #[error(
        "no member of the cluster has this name: after `quorumd join`, the leader adds the node \
         automatically; otherwise add it with `quorumctl members add NAME=HOST:PORT`"
    )]
    Unknown,
    /// The node cannot read the format in which the members write.
    #[error(
        "the refused node's version is too old: install the version of the other members on that \
         node"
    )]
    Format,
    /// The node claims an older boot, term or entry than it has acknowledged before: its disk was
    /// rolled back.
    #[error(
        "the refused node's data directory is older than what the node acknowledged before: it was \
         restored from a copy; restore the newest directory, or start the node with an empty \
         directory and run `quorumctl members replace NAME` on a voter; but if it is a clone and \
         the original still exists, only keep the clone stopped; and if most voters were \
         restored, run `quorumctl doctor` on the refusing node"
    )]
    RolledBack,
    /// Like `RolledBack`, but the newer data was at another IP address, and so may have been a
    /// copy's.
    #[error("the refused node's data directory is older than one at another address")]
    NewerElsewhere,
    /// One of the two nodes has no cluster identity yet, or another daemon is still connected
    /// under the dialer's identity. The dialer retries.
    #[error(
        "one of the two nodes is still starting or joining; the connection is retried (if this \
         persists, run `quorumctl doctor`: one node may have lost its data, or the refused node \
         may be a copy of a member that is still connected)"
    )]
    NotReady,
}

impl HelloRefusal {
    /// Returns the refusal of which this one is a special case, or else itself.
    #[must_use]
    pub fn general(self) -> Self {
        if self == Self::NewerElsewhere { Self::RolledBack } else { self }
    }
}

message! {
    Hello {
        1 class,
        2 cluster_name: 1..=limits::NODE_NAME_BYTES_MAX,
        3 name: 1..=limits::NODE_NAME_BYTES_MAX,
        4 to_name: 1..=limits::NODE_NAME_BYTES_MAX,
        5 profile,
        6 to_node,
        7 overlap,
    }
    Overlap { 1 first_epoch, 2 names: (1..=limits::VOTERS_MAX, 1..=limits::NODE_NAME_BYTES_MAX) }
    Profile, checked by check_profile {
        1 node,
        2 boot,
        3 format,
        .. state,
        6 position,
        7 absence,
        8 has_voter_list,
        9 awaits_restore,
        10 serves,
        11 has_request,
        12 recovery,
        13 clock,
    }
    RecoveryReport {
        1 member,
        2 boot,
        3 last_term,
        4 at,
        5 age,
        6 is_first_hand,
        7 started_at,
        8 start_age,
    }
    Position { 1 index, 2 term, 3 checksum, 4 epoch, 5 revision }
    Absence { 1 since, 2 until }
}

one_of! {
    Affiliation {
        4 Blank { 1 members_digest: Fixed::<64> },
        5 Member {
            1 cluster,
            2 term,
            3 last_term,
            4 last_index,
            5 membership,
        },
    }
    HelloAnswer {
        1 Accepted { 1 profile },
        2 Blank(profile),
        3 Genesis(0),
        4 Refused(0),
        5 Rival(profile),
    }
}

codes! {
    LinkClass { 1 Bootstrap, 2 Consensus, 3 Bulk }
    HelloRefusal {
        1 CertificateCluster,
        2 CertificateName,
        3 ClusterName,
        4 ClusterIdentity,
        5 Incarnation,
        6 ListedMembersDiffer,
        7 WrongNode,
        8 Unknown,
        9 Format,
        10 RolledBack,
        11 NotReady,
        12 Removed,
        13 NewerElsewhere,
    }
}

fn check_profile(profile: Profile) -> Result<Profile, WireError> {
    match profile.state {
        Affiliation::Member { term, last_term, .. } if last_term > term => {
            Err(WireError::Malformed("a last entry of a later term"))
        }
        _ => Ok(profile),
    }
}
