//! [`PeerAuth`]: decides whether a peer that has proved its name may have a link.
//!
//! The implementation is `replica/`'s `KnownPeers`, connected through `node/`.

use std::time::Instant;

use quorumd_base::NodeId;
use quorumd_engine::wire::{Hello, HelloAnswer, HelloRefusal, Profile};

/// An event in the life of a link.
#[derive(Clone, Copy, Debug)]
pub enum LinkChange {
    /// The link has its first connection.
    Began,
    /// A new connection has replaced one that both sides have then closed properly.
    Renewed,
    /// A new connection has replaced one that may have been dead.
    Interrupted,
    /// The link has ended. The time is when the peer last used it for certain.
    Ended(Option<Instant>),
}

/// What the peers had claimed or acknowledged at one moment.
pub struct Marks(Box<dyn Fn(&Profile) -> bool + Send + Sync>);

impl Marks {
    /// `exceed` returns true for a profile that is older than these marks.
    pub fn new(exceed: impl Fn(&Profile) -> bool + Send + Sync + 'static) -> Self {
        Self(Box::new(exceed))
    }

    /// Returns true if the profile's sender had shown more than this by then.
    pub(super) fn exceed(&self, profile: &Profile) -> bool {
        (self.0)(profile)
    }
}

/// Decides about peers by the cluster's membership.
///
/// This is a trait because there are two implementations. `node/` queries the replica's
/// `KnownPeers`, which this folder may not import. Tests respond from a list.
///
/// The methods are called from the tasks of links, so they must not block.
pub trait PeerAuth: Send + Sync {
    /// Returns this node's profile for its next hello.
    fn profile(&self) -> Profile;

    /// Returns the response to a hello whose certificate, names and versions are correct.
    fn answer_hello(&self, hello: &Hello) -> HelloAnswer;

    /// Returns the most that each peer has claimed or acknowledged so far.
    fn marks(&self) -> Marks {
        Marks::new(|_| true)
    }

    /// Notes that a peer gets no link because it is rolled back, and no delay explains its profile.
    fn peer_rolled_back(&self, _name: &str) {}

    /// Checks the response to this node's own hello, and returns the incarnation that responded.
    /// Consensus messages are sent only if this succeeds. The responding node has proved that its
    /// name is `peer_name`.
    ///
    /// Receives refusals too, because they can show that it is this node whose data was lost.
    fn accept_answer(
        &self,
        peer_name: &str,
        response: &HelloAnswer,
    ) -> Result<NodeId, HelloRefusal>;

    /// Notes what has happened to the link with a peer.
    fn link_changed(&self, _peer_name: &str, _change: LinkChange) {}

    /// Returns true if the host of this name has used a join token, and waits to be added.
    fn is_joining(&self, _name: &str) -> bool {
        false
    }
}
