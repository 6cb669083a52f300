//! Deliberate errors, which show that the tests would find such errors.
//!
//! Each one is a `mutant!` statement beside the rule that it breaks, and a reader can skip it. It
//! is compiled only with debug assertions or the feature `mutants`, so the tests share the debug
//! build, and a release has no trace of it. A test switches on one error at a time, for its own
//! thread or for a whole process. `docs/internals/testing.md` says how to list the check that finds
//! each.
//!
//! Some test must catch each error. The simulator searches for all of them except `RARE_ERRORS` in
//! `tests/sim/mutants.rs`, and `tests/tidy` requires a `caught_by!` for each of those.

use std::cell::Cell;
use std::sync::OnceLock;

/// Breaks a rule while a deliberate error is switched on: `mutant!(Name, let x = wrong)` replaces
/// the value of `x`, and `mutant!(Name, statement)` adds a statement.
#[cfg(any(debug_assertions, feature = "mutants"))]
#[macro_export]
macro_rules! mutant {
    ($name:ident, let $variable:ident = $wrong:expr) => {
        let $variable = if mutant!($name) { $wrong } else { $variable };
    };
    ($name:ident, $wrong:expr) => {
        if mutant!($name) {
            $wrong;
        }
    };
    ($name:ident) => {
        $crate::mutation::active($crate::mutation::Mutation::$name)
    };
}

/// Expands to nothing, because this build has no deliberate errors.
#[cfg(not(any(debug_assertions, feature = "mutants")))]
#[macro_export]
macro_rules! mutant {
    ($($unused:tt)*) => {};
}

macro_rules! mutations {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// A deliberate error. If it re-creates a known bug, its description names that bug.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Mutation {
            $($(#[$doc])* $name,)*
        }

        impl Mutation {
            /// All errors, in the order of their declaration.
            pub const ALL: &[Mutation] = &[$(Mutation::$name,)*];
        }
    };
}

mutations! {
    /// A follower acknowledges an append before its log on disk begins after an installed snapshot.
    AckBeforeLogBegins,
    /// A follower acknowledges entries before they are on its disk (cockroachdb/cockroach#32631).
    AckBeforeSync,
    /// A new leader adds a virtual IP that the leader of another service has.
    AddressContestIgnored,
    /// A restarted agent forgets that it has asked a member to shorten a lease.
    AgentForgetsShortening,
    /// A restarted agent takes a candidate out of its queue during a step.
    AgentForgetsStep,
    /// A new leader counts each lease from the last renewal that it has seen itself.
    AgesInVotesIgnored,
    /// A voter that missed the election reports the ages of leases only when it accepts an append.
    AgesOnlyWithAck,
    /// A leader counts an acknowledgement that a follower sent to the leader of an earlier term.
    AnswerOfEarlierTermCounts,
    /// A follower commits up to the end of its log, and not only the entries that the append proved
    /// equal (Raft paper, figure 2, AppendEntries 5).
    AppendCommitsUnproven,
    /// A leader appends an applied request again each time that a lagging member repeats it.
    AppliedRequestAppended,
    /// A blank node takes part in a new cluster before the members of an old one could dial it.
    BlankNodeDoesNotListen,
    /// A restarted daemon ends the connection-bound locks of its earlier boot at once.
    BootEndsLocks,
    /// A candidate ignores the votes that arrive after its election timeout.
    CandidateDropsLateVote,
    /// A leader removes the entries after a snapshot when the snapshot has arrived, although its
    /// receiver still needs them.
    CatchUpLosesLog,
    /// A restarted voter forgets the renewal times of all leases when it has caught up.
    CatchUpRestartsLeases,
    /// A leader changes the members before it has committed an entry of its own term (Ongaro,
    /// raft-dev, July 2015).
    ChangeBeforeOwnCommit,
    /// A leader changes the members while the previous change is not committed yet
    /// (redpanda#17675).
    ChangeOverUncommitted,
    /// Half of the voters counts as a majority when acknowledgements are counted (openraft#1802).
    CommitByHalf,
    /// A clean stop does not write the commit index.
    CommitLostAtStop,
    /// A leader commits entries of an earlier term by counting their replicas (Raft paper, figure
    /// 8; logcabin#44).
    CommitOldTermByCounting,
    /// A compaction removes the version that a reader at the compacted revision needs (etcd#18089).
    CompactionDropsLiveValue,
    /// A conditional write ignores its condition.
    ConditionIgnored,
    /// A blank node creates a cluster from consents that it has collected while it still listened.
    ConsentFromListeningCounts,
    /// A blank node that consents to another's request still creates a cluster of its own.
    ConsentKeepsOwnConsents,
    /// A blank node creates a cluster from consents that it has collected before a pause.
    ConsentOutlastsPause,
    /// A node that has created a cluster consents to another one while it loads.
    CreatorStillConsents,
    /// Two voters whose pre-votes cross both become candidates.
    CrossingPreVotesTie,
    /// The log is cut up to what all members had before a new member was added.
    CutIgnoresNewMember,
    /// A daemon whose caller has left can end another host's lease.
    DaemonEndsForeignLease,
    /// A daemon that ends a holder's stream also ends its lease, before the reported time.
    DaemonEndsReportedLease,
    /// A lease's queue entry remains when the lease ends, and can still acquire the lock
    /// (etcd#11456).
    DeadWaiterStays,
    /// A restarted node does not load the list of requests that were already applied.
    DedupeForgottenAtRestart,
    /// The last request below a node's floor is treated as one that was never applied.
    DedupeOffByOne,
    /// A waiter's disconnect releases its lock, although it has retried through another node.
    DisconnectReleasesLock,
    /// A lease never expires after a diverged leader has named a wrong generation for it.
    DisplacedLeaseStays,
    /// A request that is in the log twice is executed twice (Jepsen on Redis-Raft, 2020).
    DuplicateApplied,
    /// A renewal of the host lease also extends a lease whose grant is applied afterwards.
    EarlierHostRenewalCounts,
    /// A daemon counts an early claim from the waiter's turn, and not from when it sent the claim.
    EarlyClaimCountsFromTurn,
    /// The turn of a waiter whose request has failed leaves a claimed lock behind.
    EarlyClaimIsLeftBehind,
    /// A new leader counts all leases from the last heartbeat of its predecessor.
    ElectionForgetsAges,
    /// A node that has slowly written a term leaves no time for the writes of other voters.
    ElectionIgnoresSlowDisks,
    /// A holder counts on virtual IPs that its lease was too short to renew.
    ExpiredAddressIgnored,
    /// An expiry that a deposed leader decided by its clock revokes leases under the next leader
    /// (etcd#15247).
    ExpiryIgnoresTerm,
    /// A host without a fence releases a container whose `ExecStop=` has failed.
    FailedStopNeedsFence,
    /// The exit of a process also ends what was granted to other processes.
    ExitEndsAllGrants,
    /// A short extension of a timed lock ends the lock before an earlier deadline.
    ExtensionShortensLock,
    /// A fenced write is applied although its token has left the queue.
    FenceAcceptsFormerHolder,
    /// A fenced write is applied if its token is first in the queue, but was never granted.
    FenceAcceptsUnclaimed,
    /// A fenced write is applied if its token only waits.
    FenceAcceptsWaiter,
    /// A holder yields as soon as its interface loses the carrier.
    FlapStopsWork,
    /// Every new cluster begins with the same epoch and the same lease ids.
    FoundingRepeatsNumbers,
    /// A leader that cannot write stays, unless another voter is entirely fit to lead.
    FullLeaderStays,
    /// Further locks and keys can join the lease of a step or a timed lock.
    GrantSharesItsLease,
    /// A guard takes over only from a supervisor that has ended, not from one that hangs.
    GuardIgnoresDeadline,
    /// A heartbeat sends the leader's whole commit index to a follower that may hold other entries
    /// there (Raft paper, figure 2).
    HeartbeatCommitsUnmatched,
    /// Heartbeats, votes and keepalives wait behind appends and forwarded commands on a slow link.
    HeartbeatsWaitForAppends,
    /// The times in a holder record are those of the log's clock, which lags after a night without
    /// a leader.
    HoldTimedByLogClock,
    /// The expiry of a host lease also ends a child that was granted after the leader decided.
    HostExpiryEndsNewLease,
    /// A retry with the same idempotency key is executed again.
    IdempotencyKeyIgnored,
    /// A node that installs a snapshot keeps conflicting entries after it (hashicorp/raft#697).
    InstallKeepsLog,
    /// Entries commit with a majority of only the incoming half of a joint configuration
    /// (dissertation, 4.3).
    JointHalfCommits,
    /// A candidate wins with a majority of only the incoming half of a joint configuration
    /// (dissertation, 4.3).
    JointHalfElects,
    /// A leader leaves a joint configuration before that configuration is committed
    /// (camunda#60086).
    JointLeftEarly,
    /// A jump always adds a fixed amount, which carries the numbers ahead of the clock.
    JumpOutrunsClock,
    /// A leader confirms keepalives without checking with a quorum that it still leads
    /// (etcd#15247).
    KeepaliveWithoutQuorum,
    /// A restarted voter requests the ages of leases only once it has caught up.
    LaggingVoterLacksAges,
    /// A late acknowledgement from before a snapshot causes a second snapshot.
    LateAckRepeatsSnapshot,
    /// A late rejection from before a snapshot lets the leader cut the entries after the snapshot.
    LateRejectionFreesLog,
    /// A leader counts itself for entries that are not on its disk yet (etcd#14370).
    LeaderCountsUnwritten,
    /// After each transfer, the old leader campaigns before a slow successor has written its vote.
    LeaderOvertakesSuccessor,
    /// Acknowledgements of learners count towards a commit.
    LearnerCounts,
    /// A new leader counts leases from its own last contact with a leader, not from its voters'.
    LeasesIgnoreVoters,
    /// The log's clock follows a step of the wall clock, so that idempotency keys expire early.
    LogClockJumps,
    /// The log is cut up to the applied index, even if the state is not saved that far
    /// (baidu/braft#461).
    LogCutBeyondSave,
    /// A record of the log is written into a page of 4 KiB that contains durable records.
    LogRecordsSharePage,
    /// A node revokes a lost lease although its earlier boot has extended it for a restart.
    LostLeaseIgnoresRestart,
    /// A host's keepalives go on renewing a lease that was reported lost.
    LostLeaseRenewed,
    /// After a restart, the members have the index at which the log was cut.
    MembersIndexFromCut,
    /// A new leader removes the entries that it does not know to be committed.
    NewLeaderDropsTail,
    /// A new leader gives every lease its full time again.
    NewLeaderRestartsLeases,
    /// A new leader expires all leases at once.
    NewLeaderShortensLeases,
    /// A member serves in a format that is only replayed.
    OldFormatServes,
    /// A snapshot is installed although the log has passed it during the transfer.
    OutdatedSnapshotInstalled,
    /// A step or a timed lock is granted with a token from before a recovery or restore.
    OutdatedTokenGranted,
    /// The end of an owner's grants is applied although another claim has overtaken it.
    OwnerEndIgnoresClaim,
    /// A restarted sidecar ends a timed lock by the faster one of its clocks.
    OwnerIgnoresSlew,
    /// A grant is made although the lease names another owner.
    OwnerNotChecked,
    /// A lease forgets the owners of its earlier claims.
    OwnerOfLastClaim,
    /// A late request is served although its agent has reported the end of its grants.
    OwnerReturnsLate,
    /// After `unmanage`, a holder turns its fence off without pinning its lease.
    PinSkipped,
    /// Supervisors ignore drains and moves.
    PlacementIgnored,
    /// A voter grants a pre-vote although it knows that an election is under way.
    PreVoteEndsSlowElection,
    /// Granting a pre-vote overwrites the vote of the current term (canonical/raft#196).
    PreVoteTakesVote,
    /// A progress message names a revision whose events the watcher has not received yet.
    ProgressTooEarly,
    /// The time for which a holder may rely on its lease counts from the arrival of the response,
    /// and not from the sending of the request.
    DeadlineFromResponse,
    /// The time that a write has waited behind another one counts towards a hung disk.
    QueuedWriteHangs,
    /// A watcher is too slow when the history has moved past it, even if none of its keys changed.
    QuietWatcherLags,
    /// A linearizable read is served before its read index is applied (canonical/dqlite#258).
    ReadBeforeApplied,
    /// A new leader serves reads before an entry of its own term is committed (etcd#7331).
    ReadBeforeOwnCommit,
    /// Responses to an earlier round of heartbeats confirm the current round of reads (etcd#20418).
    ReadByOlderRound,
    /// A round of reads keeps waiting for a voter that was removed.
    ReadWaitsForRemovedVoter,
    /// A leader serves reads without checking with a quorum that it still leads (Jepsen on etcd
    /// 0.4.1, 2014).
    ReadWithoutQuorum,
    /// A cluster that was recovered from one member continues at the revision of this member.
    RecoveryKeepsRevision,
    /// A refused vote is decoded as a granted one.
    RefusalReadAsGrant,
    /// A rejected append counts as an acknowledgement (microsoft/CCF#5674).
    RejectionCounts,
    /// A supervisor releases the lock when it has sent SIGKILL or SIGTERM.
    ReleaseBeforeWorkEnded,
    /// A removed node receives entries that were written after its removal.
    RemovedNodeGetsLaterEntries,
    /// A node extends a lease although it lacks an entry that affects the lease.
    RenewalIgnoresEntries,
    /// A rejection that arrives twice counts for two attempts of a request.
    RepeatedRejectionCounts,
    /// A leader below its disk reserve refuses all entries, also the expiry of leases.
    ReserveRefusesExpiry,
    /// A voter below its disk reserve refuses a snapshot even if the majority needs that voter.
    ReserveRefusesSnapshot,
    /// A stopping daemon does not repeat an announcement that the cluster accepts late.
    RestartAnnouncedOnce,
    /// A leader that restarts and is elected again extends leases as after a long outage.
    RestartAssumesOutage,
    /// A restarted daemon assumes that a lease outlasts its step by the default time.
    RestartAssumesSpareTime,
    /// An announced restart prolongs all short leases of its node, even those of dead holders.
    RestartCoversAll,
    /// Short leases expire during an announced restart.
    RestartEndsLeases,
    /// A restarted sidecar does not know which process has a step.
    RestartForgetsProcess,
    /// A restarted daemon hands over during a step that its earlier boot has granted.
    RestartForgetsStep,
    /// A stopping daemon does not wait for a holder that polls late.
    RestartIgnoresHolders,
    /// A restarted leader lets a host's keepalive renew a child that the host does not know.
    RestartRenewsUnknownLease,
    /// A restore ignores the revision of its backup (etcd#16028).
    RestoreIgnoresBackup,
    /// A local read with a minimum revision is served before the node has that revision.
    RevisionWaitIgnored,
    /// The numbers do not rise after the voters have restarted.
    RiseOmitted,
    /// The numbers do not rise if the new leader has kept running, whoever has voted for it.
    RunningLeaderNeverRises,
    /// The saved state contains entries that are not in the durable log yet.
    SaveAheadOfLog,
    /// A save omits one of the changed rows (etcd#13766).
    SaveLosesRow,
    /// A state is saved up to an entry that is not durable yet, if it has replaced a durable one.
    SaveTrustsReplacedEntry,
    /// A process is served under an `id` under which another one has a step.
    SharedIdServed,
    /// A sidecar ends or shortens the lease of a candidate although it has a further lock or key.
    SharedLeaseEndsEarly,
    /// A shared queue entry acquires the lock together with other shared queue entries, although an
    /// exclusive one is ahead of it.
    SharedOvertakes,
    /// A daemon hands over after the newest step, although an earlier one lasts longer.
    ShortStepEndsLongStep,
    /// A request for a short step shortens the lease that covers a long one.
    ShortStepShortensLease,
    /// The snapshot of a silent member gets its full timeout although other members wait for one.
    SilentMemberBlocksSnapshots,
    /// A candidate waits behind others that have stopped calling, so that nobody leads.
    SilentWaiterKeepsTurn,
    /// A lock has one more holder than it has slots.
    SlotsOffByOne,
    /// A rise that has followed a slow clock is not repeated when another voter connects.
    SlowRiseStands,
    /// A voter forgets the renewal times of all leases when it installs a snapshot.
    SnapshotRestartsLeases,
    /// A snapshot contains its sender's newest configuration, even if that is not committed
    /// (canonical/raft#250).
    SnapshotTakesNewestConfig,
    /// A supervisor starts its work without checking that the lease is still valid.
    StartAfterPause,
    /// A node serves its saved state before it has applied the entries that it knows to be
    /// committed.
    StartServesSavedState,
    /// A start does not sync the log that a killed process has left in the page cache.
    StartTrustsPageCache,
    /// The head of `state.redb` is overwritten without a durable copy.
    StateHeadNotCopied,
    /// Leases are counted on a clock that NTP slews.
    SteeredClock,
    /// A restarted daemon grants a step while a release of its earlier boot can still be applied.
    StepBeforeFirstWrite,
    /// A daemon grants a step after it has submitted the release of the queue entry.
    StepGrantedDuringRelease,
    /// A long step is granted while a write that shortens its lease may be on its way.
    StepGrantedWhileShortening,
    /// A daemon hands over as if the clock of the leader could not be slow.
    StepIgnoresSlowClock,
    /// A step is granted without a renewal of its lease.
    StepWithoutRenewal,
    /// A supervisor begins to stop its work only when the validity has ended.
    SupervisorKillsLate,
    /// A host is not reset although its work survives SIGKILL.
    SupervisorNeverFences,
    /// A supervisor waits for work that ignores SIGTERM.
    SupervisorNeverKills,
    /// The log is written without a sync (Jepsen on NATS 2.12.1).
    SyncSkipped,
    /// The keepalives of a host still renew a bound lease that an operator has taken over.
    TakenOverLeaseRenewed,
    /// A restarted node removes the entries that it does not know to be committed.
    TailForgottenAtRestart,
    /// The candidate that should end a tie waits for a whole election timeout if it loses first.
    TieLoserWaits,
    /// A daemon ends a timed lock while a grant of another daemon may still last.
    TimedLockIgnoresOthers,
    /// A timed lock and its wait are measured without the clock that NTP slews.
    TimedLockIgnoresWait,
    /// After a leadership transfer, the vote of a node that lacks a grant restarts that lease.
    TransferRestartsLease,
    /// A late or repeated append removes the entries after it (canonical/raft#470).
    TruncateWithoutConflict,
    /// A transaction always runs its first list of operations, whatever the result of its
    /// comparisons.
    TxnCompareIgnored,
    /// A transaction may read any number of keys.
    TxnReadsUnbounded,
    /// A voter does not follow the renewals of leases whose grants it has not applied.
    UnappliedLeasesIgnored,
    /// A caller gets the response "not applied" when the outcome of its request is unknown.
    UnknownReportedAsRefused,
    /// A lost lease lasts for a TTL after a renewal that its lagging host could never use.
    UnusableRenewalCounts,
    /// A vote is sent before it is on disk (hashicorp/raft#661).
    VoteBeforeSync,
    /// A node that loses its leader or ends its candidacy forgets its vote in the current term
    /// (camunda#5356).
    VoteForgottenInTerm,
    /// A node grants its vote to a candidate with a shorter log (Raft paper, 5.4.1).
    VoteToShorterLog,
    /// A voter's election timeout counts from its decision, although its vote waits for the disk.
    VoterCampaignsAfterSlowWrite,
    /// A waiter from before a rise becomes the holder with its old token.
    WaiterKeepsLowToken,
    /// A watch continues although it has seen revisions that a rollback has lost.
    WatchCrossesLostRevisions,
    /// A watcher whose next events were compacted continues without an error.
    WatchLosesAtCompaction,
    /// A resumed watch starts with the last revision that was already delivered.
    WatchRepeatsOnResume,
    /// A revision that wakes a watcher for its start is queued even if its keys do not match.
    WatchStartQueued,
}

/// True if this build can switch errors on.
pub const AVAILABLE: bool = cfg!(any(debug_assertions, feature = "mutants"));

thread_local! {
    static SWITCHED: Cell<Option<Mutation>> = const { Cell::new(None) };
}

static SWITCHED_FOR_PROCESS: OnceLock<Mutation> = OnceLock::new();

/// Returns true if the error is switched on for this thread.
pub fn active(mutation: Mutation) -> bool {
    AVAILABLE && (SWITCHED.get() == Some(mutation) || SWITCHED_FOR_PROCESS.get() == Some(&mutation))
}

/// Switches the error with this name on for all threads. A build without the errors ignores it.
pub fn switch_on_for_process(name: Option<String>) {
    if AVAILABLE && let Some(name) = name {
        let named = Mutation::ALL.iter().find(|mutation| name == format!("{mutation:?}"));
        SWITCHED_FOR_PROCESS.get_or_init(|| *named.expect("no error has this name"));
    }
}

impl Mutation {
    /// Runs `body` with this error switched on for the current thread, if the build has it.
    pub fn with<R>(self, body: impl FnOnce() -> R) -> R {
        /// Switches the error off, even if the body panics.
        struct SwitchOff;
        impl Drop for SwitchOff {
            fn drop(&mut self) {
                SWITCHED.set(None);
            }
        }
        let before = SWITCHED.replace(Some(self));
        assert!(before.is_none(), "{self:?} cannot be switched on while {before:?} is");
        let _switch_off = SwitchOff;
        body()
    }
}

#[test]
fn an_error_is_on_only_within_its_body_even_if_that_panics() {
    let on = || Mutation::ALL.iter().filter(|mutation| active(**mutation)).count();
    assert_eq!(Mutation::AckBeforeSync.with(on), usize::from(AVAILABLE));
    assert!(std::panic::catch_unwind(|| Mutation::SyncSkipped.with(|| panic!())).is_err());
    assert_eq!(on(), 0);
}
