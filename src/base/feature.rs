//! Names what each format adds, so that no other code compares a format with a number.
//!
//! `docs/internals/formats.md` describes the bytes, and `engine/wire/mod.rs` has the version
//! policy. A row that changes what an entry does stays forever, because an old log has to replay to
//! the same state. Members serve only in format 8 or later, so only the state machine and the
//! decoders may name the rows up to that one.

/// Defines [`Feature`] from rows with a name and the first format that has the feature.
macro_rules! features {
    ($($(#[$doc:meta])+ $name:ident = $format:literal,)+) => {
        /// A behaviour that members may use only from a certain format on.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Feature {
            $($(#[$doc])+ $name,)+
        }

        impl Feature {
            /// All features.
            pub const ALL: &[Self] = &[$(Self::$name,)+];

            /// Returns the first format that has this feature.
            pub const fn first_format(self) -> u32 {
                match self {
                    $(Self::$name => $format,)+
                }
            }
        }
    };
}

features! {
    /// Commands name their user, and each version of a key names its author.
    Authors = 2,
    /// An idempotency key is refused if it was used for a different request.
    Fingerprints = 2,
    /// Values, TTLs, transactions and the keys of a lease have limits that suit etcd clients, which
    /// may also choose lease ids and use keys that start with `_`.
    EtcdLimits = 2,
    /// The state has the index of the last change of the members or the format.
    MembersIndex = 2,
    /// A bootstrap or a restore starts an epoch whose numbers no other cluster has used.
    UniqueEpochs = 2,
    /// Compaction retains the last versions of a key, until the operation `Forget`.
    RetainedVersions = 2,
    /// A lock's history tells failed work and restarted daemons from other ends.
    EndCauses = 3,
    /// A membership change forgets the requests of removed nodes.
    ForgetRemovedNodes = 3,
    /// A revocation that names no user ends only leases of the requesting node.
    OwnRevocations = 3,
    /// A restore keeps the records of jobs and reboots.
    RestoreKeepsActivity = 3,
    /// The operation `Withdraw` removes the queue entry of a waiter that has disconnected.
    Withdraw = 3,
    /// The genesis names the format in which a new cluster starts.
    InitialFormat = 3,
    /// The operation `Manage` blocks the election of an unmanaged service.
    Unmanaged = 4,
    /// The operations `AcquireTimed`, `Claim` and `Forgo`: timed locks, and candidates that skip
    /// silent waiters.
    Claims = 5,
    /// A release keeps a lease with other queue entries, and so does the operation `RevokeIdle`.
    KeepsOtherLocks = 5,
    /// The oldest past holder of the largest group is forgotten, instead of the oldest of all.
    FairHistory = 5,
    /// A restore that began in format 1 makes the earlier tokens outdated, like any other.
    EveryRestoreOutdates = 5,
    /// A restore keeps the record of the last reset after a failed stop.
    RestoreKeepsReset = 5,
    /// The genesis can name the revision at which a new cluster starts.
    InitialRevision = 5,
    /// The operation `Lapse` ends a timed lock on time. Its lease records the last claim, and the
    /// idempotency key of a lock that was never granted is forgotten.
    Lapses = 6,
    /// During a move, a candidate skips the silent waiters of its own host.
    SkipsDuringMove = 6,
    /// A candidate whose token is outdated gets a new one, and keeps its place.
    RenewedTokens = 7,
    /// A new cluster can refuse applications until a backup has been restored.
    AwaitsRestore = 7,
    /// The lease of a candidate or a timed lock has an owner, for whom the operation `End` ends it.
    Owners = 7,
    /// A candidate can choose its time to live, so its step may last almost as long as its lease.
    CandidateTtls = 8,
    /// The lease of a candidate has the length and the processes of its steps.
    StepBounds = 9,
    /// The header of a backup has the id of its cluster.
    IdentifiedBackups = 9,
    /// Any empty voter can create the cluster, at the request of an operator.
    RequestedBootstrap = 9,
    /// A node that is too busy to read still gives signs of life, so its peers may judge its
    /// silence. This depends on the format that the node can read, and not on the cluster's.
    SilentLinks = 9,
    /// The operation `Rise` raises the numbers to the clock after the voters have restarted.
    Rises = 9,
    /// A new epoch begins at the clock, even if that is close to the last revision.
    JumpsFollowClock = 9,
    /// A waiter from before a rise or a new epoch holds only with a new token, which the operation
    /// `Requeue` gives it.
    RequeuedWaiters = 9,
    /// No further lock or key can join the lease of a candidate or a timed lock.
    UnsharedLeases = 9,
    /// The operations `TakeOverEntry` and `TakeOverLeases` stop the renewals of a lease, instead of
    /// ending it under its holder.
    Takeovers = 9,
    /// The leader marks the leases of hosts that it cannot reach, and removes these marks again.
    UnreachableHolders = 9,
    /// Nested transactions may have more operations, and lease ids compare as signed numbers.
    EtcdTxns = 10,
    /// The operation `AnnounceRestart` prolongs only the leases that it names, and its daemon's
    /// next boot can end it on time.
    ListedRestarts = 10,
    /// A transaction may have as many operations as an entry may change keys.
    LargeTxns = 10,
    /// A backup has the revisions of its history, and the pauses and drains.
    BackupHistories = 10,
    /// The lease of a waiter for a short timed lock keeps its claim, which its turn applies.
    EarlyClaims = 10,
}

impl Feature {
    /// Returns true if members that write `format` use this feature.
    pub const fn is_in(self, format: u32) -> bool {
        format >= self.first_format()
    }
}
