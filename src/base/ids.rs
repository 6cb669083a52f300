//! Newtypes for identifiers and positions: a term cannot be passed where an index is expected.
//!
//! There is no arithmetic between different types. The code that uses a number documents its
//! meaning in the protocol.

use std::fmt;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident, $format:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub u64);

        impl $name {
            /// Returns the value as a plain number, for encoding and display.
            pub const fn get(self) -> u64 {
                self.0
            }

            /// Returns the next value.
            ///
            /// Panics on overflow: a counter that starts near zero and grows by one per event
            /// cannot reach 2^64 in the life of a cluster.
            #[must_use]
            pub const fn next(self) -> Self {
                Self(self.0.checked_add(1).expect("a 64-bit counter does not overflow in practice"))
            }

            /// Returns the previous value, or zero at zero.
            #[must_use]
            pub const fn previous(self) -> Self {
                Self(self.0.saturating_sub(1))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, $format, self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, $format, self.0)
            }
        }
    };
}

number!(
    /// One incarnation of a node: a random number, drawn when its data directory is created. Never
    /// zero in a real node. A node that restarts with an empty directory under its old *name* gets
    /// another `NodeId`. So votes and acknowledgements that it has lost are never attributed to it.
    NodeId, "{:x}"
);
number!(
    /// The identifier of one cluster, drawn once at its first boot. Zero means "not known yet".
    ClusterId, "{:016x}"
);
number!(
    /// The number of starts of a data directory. It grows by one, durably, at each start, so that
    /// requests of an earlier process are distinguished from requests of the current one.
    Boot, "{}"
);
number!(
    /// The number of a request within one boot of one node. The first request is 1.
    Sequence, "{}"
);
number!(
    /// A Raft term (Raft paper, section 5.1). Zero is the time before the first election.
    Term, "{}"
);
number!(
    /// A position in the Raft log. The first entry is 1; zero means "before the log".
    Index, "{}"
);
number!(
    /// A revision of the key-value store. The empty store has revision 1, and each committed
    /// transaction that changes a key adds one.
    Revision, "{}"
);
number!(
    /// A fencing token: the revision at which a queue entry of a lock or election was created.
    /// Every later holder of the same name has a higher token.
    Token, "{}"
);
number!(
    /// The identifier of a lease, unique in the life of a cluster unless a client of etcd chooses
    /// it again. Zero means "no lease".
    LeaseId, "{:x}"
);
number!(
    /// Identifies the history that revisions belong to. The bootstrap of a cluster, its recovery
    /// from one node and the restore of a backup each begin a new one (`state/epoch.rs`).
    Epoch, "{}"
);
number!(
    /// Identifies one batch of linearizable reads on the node that requested it. Never reused
    /// within a boot.
    ReadContext, "{}"
);

impl Index {
    /// Returns the index `count` entries later. Panics on overflow, like [`Index::next`].
    #[must_use]
    pub const fn plus(self, count: u64) -> Self {
        Self(self.0.checked_add(count).expect("a log index does not overflow in practice"))
    }

    /// Returns the number of entries in `(earlier, self]`, or zero when `earlier` is not earlier.
    pub const fn since(self, earlier: Index) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// Identifies one request of one process. No other request ever has the same identifier, so that a
/// repeated request is recognised and applied only once.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct RequestId {
    /// The node that received the request from its client.
    pub node: NodeId,
    /// The boot of that node in which it received the request.
    pub boot: Boot,
    /// The number of the request within that boot.
    pub sequence: Sequence,
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.node, self.boot, self.sequence)
    }
}
