//! Names what each format adds, so that no other code compares a format with a number.
//!
//! `docs/internals/formats.md` describes the bytes, and `engine/wire/mod.rs` has the version
//! policy. The rows of a released format never change.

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
    // These change what an entry does. The code for older formats must stay forever, because an
    // old log has to replay to the same state.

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
    /// A membership change forgets the requests of removed nodes, so a forwarded request carries
    /// its sender's applied index.
    ForgetRemovedNodes = 3,
    /// A revocation that names no user ends only leases of the requesting node.
    OwnRevocations = 3,
    /// A restore keeps the records of jobs and reboots.
    RestoreKeepsActivity = 3,
    /// The operation `Withdraw` removes the queue entry of a waiter that has disconnected.
    Withdraw = 3,
    /// The operation `Lead` keeps the queue entry of a candidate that leads in steps.
    Steps = 4,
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
    /// The operation `Lapse` ends a timed lock on time. Its lease records the last claim, and the
    /// idempotency key of a lock that was never granted is forgotten.
    Lapses = 6,
    /// During a move, a candidate skips the silent waiters of its own host.
    SkipsDuringMove = 6,
    /// A command can name an agent's host, which then owns what the command creates.
    Agents = 6,
    /// The jump after a long outage keeps the history of the keys.
    JumpKeepsHistory = 7,
    /// A candidate whose token is outdated gets a new one, and keeps its place.
    RenewedTokens = 7,
    /// A new cluster can refuse applications until a backup has been restored.
    AwaitsRestore = 7,
    /// The lease of a candidate or a timed lock has an owner, for whom the operation `End` ends it.
    Owners = 7,
    /// A write can name a lock or an election, and is refused unless its token holds.
    Fences = 7,
    /// A candidate can choose its time to live, so its step may last almost as long as its lease.
    CandidateTtls = 8,

    // These add something to what members store. The code that avoids writing it is needed as long
    // as a rolling upgrade can start from an older format.

    /// A daemon announces its restart with a lease, which extends its short leases.
    RestartNotices = 2,
    /// An entry's stamp has the wall clock if that differs from the log clock.
    WallStamps = 2,
    /// The genesis names the format in which a new cluster starts.
    InitialFormat = 3,
    /// Service reports, moves and drains are stored in reserved keys.
    Services = 3,
    /// The saved state splits long rows into parts.
    SplitRows = 3,
    /// A host that applies no changes writes a marker, and the leader's status lists its handovers.
    BehindHosts = 4,
    /// A service report describes the file that its supervisor runs, and the TTL that it needs.
    FullReports = 4,
    /// The records about a member and a joining host name the first key of its certificate.
    FirstKeys = 4,
    /// A member reports when its certificate begins.
    CertificateStarts = 4,
    /// A host whose candidates wait has a marker that outlasts their queue entries.
    StandbyMarkers = 5,
    /// The genesis can name the revision at which a new cluster starts.
    InitialRevision = 5,
    /// Join tokens and records of learners that are removed when they stay silent.
    EphemeralLearners = 5,
    /// A host records the services whose last candidate it was.
    DepartedServices = 5,
    /// The record of an ephemeral learner says that it has stopped, and how long it was silent.
    LearnerAbsences = 6,
    /// The operation `Audit` describes an administrator's action for the voters' journals.
    Audit = 6,
    /// The names of removed members are stored in reserved keys.
    FormerMembers = 6,
    /// Members keep a record of each election and job behind the agents of a rule.
    RuleRecords = 7,

    // These exist only between peers. The code for older formats is likewise needed only for
    // rolling upgrades.

    /// A vote says how long the voter has been without a leader.
    LeaderlessTime = 2,
    /// A member can request the remaining time of a lease from the leader.
    LeaseTimeRequests = 2,
    /// The leader starts comparisons of digests at any index, including before it sends a snapshot.
    DigestRequests = 3,
    /// Long frames are sent in fragments, within a window.
    Fragments = 3,
    /// A keepalive has its sender's applied index and the leases to leave out, and the response
    /// names the entries that affect the leases.
    KeepaliveEntries = 3,
    /// Heartbeats and votes carry the times since leases were renewed.
    LeaseAges = 3,
    /// The offer of a snapshot says whether the majority needs the receiver.
    NeededSnapshots = 3,
    /// A voter that is unfit to lead says why.
    UnfitReasons = 3,
    /// Voters ping each other, to find out whether the leader is slow.
    Pings = 4,
    /// Peers announce their addresses, and voters relay those of the other voters.
    Addresses = 4,
    /// A forwarded request says how much of the reserves it may use.
    Priorities = 4,
    /// An append to a learner has only the difference between two sets of learners.
    LearnerChanges = 5,
    /// Voters relay the IP addresses at which they have reached the other voters.
    PeerIps = 6,
    /// A member shows the leader what it has applied, and learns if the leader's log lacks that.
    HistoryChecks = 6,
    /// The ages of leases that do not fit in a vote or a keepalive response follow in pages.
    AgePages = 6,
    /// The leader tells all members which of them have a fault.
    Concerns = 6,
    /// A member that has stopped for lost entries returns if a leader proves that it has them.
    /// A refusal of old data says whether the newer data was at another address.
    HistoryProofs = 7,
    /// A member can request the list of another member's agents.
    AgentLists = 7,
    /// A claim says whether its node serves, and a cluster at the dialer's addresses sends its own.
    Rivals = 8,
}

impl Feature {
    /// Returns true if members that write `format` use this feature.
    pub const fn is_in(self, format: u32) -> bool {
        format >= self.first_format()
    }
}
