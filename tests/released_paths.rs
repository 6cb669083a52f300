//! Imports every public path of the released library, so that this file stops compiling if one of
//! them is gone. Renamed types keep their released names as aliases.

#![allow(unused_imports)]

mod api {
    use quorumd::api::{
        Listeners, Options, ReloadRequest, Services, answer_not_ready, serve, status_for_member,
        types,
    };
}
mod base {
    use quorumd::base::{
        Boot, ClusterId, Epoch, Index, Instant, KeyRange, LeaseId, NamePattern, NodeId,
        RESERVED_END, RESERVED_START, ReadContext, RequestId, Revision, Rng, Sequence, Span, Term,
        Token, WallMillis, is_reserved, is_reserved_prefix,
    };
}
mod base_limits {
    use quorumd::base::limits::{
        ACCESS_PATTERNS_MAX, ACCESS_RULES_MAX, ADDRESS_BYTES_MAX, APPEND_BYTES_MAX,
        APPEND_ENTRIES_MAX, BACKUP_BLOCK_BYTES, BACKUP_BLOCK_KEYS_MAX, BARRIER_COUNT_MAX,
        BODY_TIMEOUT, BOUND_LEASES_BATCH_MAX, CERTIFICATE_BYTES_MAX, CERTIFICATE_CHAIN_MAX,
        COMMAND_BYTES_MAX, COMMAND_OUTPUT_BYTES_MAX, COMPACTED_CHANGES_MAX, CONNECTIONS_MAX,
        DEDUPE_WINDOW_MAX, DIGEST_INTERVAL_ENTRIES, ENDED_CHANGES_MAX, ENTRY_CHANGES_MAX,
        EPOCH_REVISIONS, EXACT_NUMBER_MAX, FILE_KEYS_MAX, FILES_MAX, FRAME_BYTES_MAX,
        HANDSHAKE_TIMEOUT, HANDSHAKES_MAX, HANDSHAKES_PER_ADDRESS_MAX, HEAD_BYTES_MAX,
        HEAD_TIMEOUT, HEADERS_MAX, HELLO_BYTES_MAX, HISTORY_BYTES_DEFAULT,
        HISTORY_REVISIONS_DEFAULT, HOST_LEASE_TTL, IDEMPOTENCY_BYTES_MAX,
        IDEMPOTENCY_FORGOTTEN_MAX, IDEMPOTENCY_KEY_BYTES_MAX, IDEMPOTENCY_KEYS_MAX,
        IDEMPOTENCY_MILLIS_MIN, IDEMPOTENCY_OUTCOME_BYTES_MAX, IDLE_TIMEOUT, INFLIGHT_BYTES_MAX,
        INFLIGHT_MESSAGES_MAX, INFO_BYTES_MAX, JOIN_ANSWER_BYTES_MAX, JOIN_CHAIN_MAX,
        JOIN_REQUEST_BYTES_MAX, JOIN_TOKEN_LIFE_MAX, JOIN_TOKENS_MAX, JOINS_AT_ONCE_MAX,
        KEY_BYTES_MAX, LEASE_KEYS_FORMAT_1_MAX, LEASE_KEYS_MAX, LEASES_MAX, LIST_KEYS_DEFAULT,
        LIST_KEYS_MAX, LIST_STEP_KEYS, LOG_BYTES_MAX, LOG_CATCH_UP_BYTES_MAX,
        LOG_RETAINED_BYTES_DEFAULT, LOG_RETAINED_ENTRIES_DEFAULT, MAILBOX_EVENTS_MAX,
        MEMBER_STATUS_DETAIL_BYTES_MAX, MEMBER_STATUS_LINKS_MAX, MEMBER_STATUS_TIMEOUT,
        MEMBERS_ASKED_AT_ONCE_MAX, MEMBERS_MAX, NAME_BYTES_MAX, NODE_NAME_BYTES_MAX,
        PAGE_BYTES_MAX, PAST_HOLDS_MAX, PAST_HOLDS_OF_QUEUE_MAX, PEER_BULK_QUEUE_FRAMES_MAX,
        PEER_CONNECTION_AGE_MAX, PEER_DISTRUSTED_AGE_MAX, PEER_QUEUE_FRAMES_MAX,
        PEER_QUEUE_UNLINKED_FRAMES_MAX, PEER_REFUSALS_MAX, PENDING_REQUESTS_MAX,
        PROCESS_IDENTITY_BYTES_MAX, PROGRESS_INTERVAL, PUBLISHED_FILES_MAX, PUBLISHED_MAX,
        PUBLISHED_NAME_BYTES_MAX, QUEUE_LENGTH_MAX, RENDER_FUEL, RENDERED_BYTES_MAX,
        RENDERED_NAME_BYTES_MAX, REQUEST_BYTES_MAX, RESERVATION_BYTES_MAX,
        RESERVATION_NAME_BYTES_MAX, RESTART_TTL, RESTORE_IDLE_MILLIS_MAX, RESTORE_LEASED_KEYS_MAX,
        RESTORE_REVISIONS, SLOTS_MAX, SNAPSHOT_BYTES_PER_SECOND_DEFAULT, SNAPSHOT_CHUNK_BYTES,
        SNAPSHOT_CHUNK_ROWS_MAX, SNAPSHOT_CHUNKS_IN_FLIGHT, SNAPSHOTS_AT_ONCE,
        STORE_BYTES_MAX_DEFAULT, STORED_TTL_MAX, STORED_VALUE_BYTES_MAX, TEMPLATE_BYTES_MAX,
        TIMEOUT_DEFAULT, TIMEOUT_MAX, TRAIL_LARGE_BYTES, TRAIL_POOL_BYTES_MAX, TRAIL_VERSIONS_MAX,
        TTL_DEFAULT, TTL_MAX, TTL_MIN, TXN_DEPTH_MAX, TXN_OPERATIONS_MAX, TXN_READ_BYTES_MAX,
        TXN_READ_KEYS_MAX, UNCOMMITTED_BYTES_MAX, VALUE_BYTES_MAX, VERSION_OVERHEAD_BYTES,
        VOTERS_MAX, WATCH_GRACE_REVISIONS, WATCH_RENDER_BYTES_MAX, WATCH_UNREAD_BYTES,
        WATCH_UNREAD_REVISION_BYTES_MAX, promise_margin,
    };
}
mod base_mutation {
    use quorumd::base::mutation::{AVAILABLE, Mutation, active};
}
mod cli {
    use quorumd::cli::{OwnProgram, VERSION, run};
}
mod client {
    use quorumd::client::{
        AccessAnswer, AccessCheckAnswer, AccessCheckRequest, AccessRight, AccessRuleView,
        AccessSubject, AcquireOptions, AcquireRequest, Acquiring, Applied, Backup,
        BarrierLeaveAnswer, BarrierOptions, BarrierState, BarrierView, BarrierWait, BarriersAnswer,
        Bind, BootInstant, CaAnswer, CaMemberView, CaPhase, CampaignOptions, CampaignRequest,
        Candidate, CandidateState, CandidateView, CertificateView, ChangeDone, ChangePhase, Client,
        ClusterAnswer, ClusterMemberView, Code, CompactAnswer, Compare, CompareOp, Condition,
        Consistency, DeleteAnswer, DeleteOptions, DurationText, ElectionMessage, ElectionView,
        ElectionWatch, ElectionsAnswer, EndReason, Error, Fence, Field, ForgetAnswer, GetOptions,
        GrantLeaseRequest, HealthNote, HeldAnswer, HexId, Hold, HoldNote, HoldState,
        IdempotencyKey, Incarnation, JoinView, JoinsAnswer, KeepaliveAnswer, KeyChange,
        KeyChangeKind, LeaderAnswer, LeaderRequest, Leadership, LeaseAnswer, LeaseEvents,
        LeaseMessage, LeaseState, LeaseView, LeasesAnswer, LinkView, ListAnswer, ListOptions,
        LockView, LocksAnswer, LogAnswer, LogOptions, Loss, MemberAddress, MemberRole, MemberView,
        MembersAnswer, MembersChange, MembersMessage, MembersRequest, Messages, Mode, NewcomerView,
        NodeRole, NodeState, Operand, PastHolder, Place, Problem, PutAnswer, PutCondition,
        PutOptions, ReadOptions, Record, ReleaseAnswer, ReloadAnswer, ReportAnswer, RestoreAnswer,
        RevokeAnswer, Revoker, RoleAfterChange, ServiceFailure, ServiceId, ServiceKind,
        ServiceProblem, ServiceProblemCode, ServiceReport, ServiceState, ServiceView,
        ServicesAnswer, StatusAnswer, Step, StopCause, Target, TimedLock, TimedLockOptions,
        TokenAnswer, TokenPhase, TokenRequest, TokenView, TokensAnswer, Turn, TxnAnswer,
        TxnOperation, TxnRequest, TxnResult, UndoOptions, Undone, WantedMember, Watch, WatchEvent,
        WatchEventKind, WatchMessage, WatchOptions, WatchStep, WithValidity, WriteOptions,
    };
}
mod config {
    use quorumd::config::{
        Config, ConfigError, Finding, History, Http, Limits, MemberRole, Seed, Socket, TlsFiles,
        empty_access, load, parse,
    };
}
mod daemon {
    use quorumd::daemon::{
        DevOptions, ExitCode, InitOptions, JoinOptions, RecoverOptions, check, dev, init, join,
        new_authority, recover, run, version, write_manual,
    };
}
mod enroll {
    use quorumd::enroll::{
        AuthorityOptions, CaMember, CaStatus, EnrollError, EnrollOptions, Enrolment, MemberFile,
        NewToken, Phase, Role, TokenInfo, TokenState, create_token, list_tokens, past,
        revoke_token,
    };
}
mod host {
    use quorumd::host::{
        AccessOptions, AccessRuleOptions, AccessRules, Bindings, Caller, Decision, Denied, Facts,
        Found, Host, InvalidIdentity, Process, ProcessIdentity, RequiredRight,
        STORED_PROCESS_PREFIX, Subject, TargetError, check_open_files, is_reserved_file,
        percent_decoded, sees_all_users,
    };
}
mod messages {
    use quorumd::messages::{
        AccessAnswer, AccessCheckAnswer, AccessCheckRequest, AccessRight, AccessRuleView,
        AccessSubject, AcquireRequest, AgentKeyView, AgentMemberView, AgentView, AgentsAnswer,
        Applied, BarrierLeaveAnswer, BarrierMessage, BarrierReadyAnswer, BarrierRequest,
        BarrierView, BarriersAnswer, Bind, CaAnswer, CaFinishRequest, CaMemberView, CaPhase,
        CampaignRequest, CandidateState, CandidateView, CertificateView, ChangeDone, ChangePhase,
        ChangedKey, ClusterAnswer, ClusterMemberView, Code, CompactAnswer, CompactRequest, Compare,
        CompareOp, DeleteAnswer, DiffAnswer, DurationText, DurationTextError, ElectionMessage,
        ElectionView, ElectionsAnswer, EndReason, Field, FileReport, ForgetAnswer,
        FullClusterAnswer, FullElectionView, FullLeasesAnswer, FullLockView, FullLocksAnswer,
        FullReloadAnswer, FullReport, FullReportAnswer, FullTokenView, FullTokensAnswer,
        GrantLeaseRequest, HealthNote, HeldAnswer, HexId, Incarnation, JoinView, JoinsAnswer, Jump,
        JumpsAnswer, KeepaliveAnswer, KeyChange, KeyChangeKind, KeyName, LeadAnswer, LeaderAnswer,
        LeaderRequest, LeaseAnswer, LeaseMessage, LeaseState, LeaseView, LeasesAnswer, LeaveAnswer,
        LinkView, ListAnswer, LockView, LocksAnswer, LogAnswer, MaybeTimed, MemberAddress,
        MemberRole, MemberView, MembersAnswer, MembersMessage, MembersRequest, Mode, NewcomerView,
        NodeRole, NodeState, Operand, PastHolder, Place, PlaceMessage, PrefixAnswer, PrefixChange,
        PrefixLogAnswer, Problem, PutAnswer, Record, ReleaseAnswer, ReloadAnswer, ReportAnswer,
        Reservation, RestoreAnswer, RevokeAnswer, RevokeLeasesAnswer, Revoker, RoleAfterChange,
        ServiceFailure, ServiceId, ServiceKind, ServiceProblem, ServiceProblemCode, ServiceReport,
        ServiceState, ServiceView, ServicesAnswer, SilentMember, SnapshotView, StatusAnswer,
        StorageView, Target, Timed, TimedLockAnswer, TokenAnswer, TokenPhase, TokenRequest,
        TokenView, TokensAnswer, TxnAnswer, TxnOperation, TxnRequest, TxnResult, WantedMember,
        WatchEvent, WatchEventKind, WatchMessage, write_json_line,
    };
}
mod node {
    use quorumd::node::{
        ChangeReport, Clock, Consistency, Ended, Expiry, ExpiryKind, Goal, Introduced,
        IntroductionError, Member, MembersAction, MembersRefusal, MembersReply, Membership,
        NO_MAJORITY, Newcomer, Node, NodeStatus, Options, Past, PeerHistograms, PeerStatus,
        StartError, StartPhase, StartStatus, Starting, StorageStatus, Subscription, Timings, Topic,
        WantedMembers, Watcher, duration_histogram, free_bytes, observe, refuse_diverged,
    };
}
mod os {
    use quorumd::os::{
        Backoff, NotText, ReplacedFile, decode_text, is_invisible, millis_since_1970, random_bytes,
        random_u64, replace_file, script_fault, since_1970, without_byte_order_mark,
    };
}
mod peer {
    use quorumd::peer::{
        Inbound, JoinCall, JoinRequester, JoinRequests, JoinSender, Links, LinksStatus, Options,
        PeerAuth, PeerError, PeerFault, PeerStatus, Refusal, Target, introduce, join_queue, listen,
    };
}
mod pki {
    use quorumd::pki::{
        ALPN, ALPN_JOIN, Authority, CheckedRequest, Credentials, EXPIRY_WARNING, Expiry,
        ExpiryKind, GuardedFiles, Identity, IdentityFault, Issued, JoinToken, KeyRequest, LiveTls,
        Pin, PkiError, Renewal, TlsConfigs, TlsFollower, TokenFault, Validity, is_signed_successor,
        is_token_id, is_valid_proof, not_after, peer_identity, pinned_client, read_pem,
        replace_file, replace_obstacle,
    };
}
mod raft {
    use quorumd::raft::{
        AppendRejection, Body, Campaign, ChangeError, Entry, Goal, HardState, LogStart, Member,
        Membership, MembershipError, Message, Options, Payload, PersistToken, Progress,
        ProgressState, ProposeError, Proposed, Raft, ReadError, ReadState, Ready, RestoreError,
        Restored, Retain, Role, Status, TransferError, check,
    };
}
mod replica {
    use quorumd::replica::{
        Action, Bootstrap, BootstrapStep, Divergence, Event, KnownPeers, LastMember, MemberRole,
        MemberStatus, Now, OpenSnapshots, Options, Origin, Promise, PromiseState, Promises,
        Published, RecoverError, Recovery, Removal, Replica, ReplicaStatus, RequestError,
        Reservations, RestartNotice, Role, Seed, SnapshotDone, SnapshotJob, SnapshotPhase,
        SnapshotStatus, StateSummary, Ticket, UnavailableReason, View,
    };
}
mod state {
    use quorumd::state::{
        Acquire, Applied, Author, BackupRecord, Bind, Cause, Command, Compare, CompareField,
        CompareOp, Condition, EndReason, EpochStart, Event, EventKind, Hold, HoldEnd, Holder,
        IdempotencyKey, KeyChange, Lease, LeaseChange, Limit, Meta, Mode, NewLease, Operation,
        Outcome, Page, PageReader, PendingRestore, Place, QueryError, QueueEntry, QueueKind,
        QueueName, QueueView, RangeContent, RangeQuery, Record, Refusal, Remembered, RestoreError,
        Restorer, RevisionEvents, Row, RowChange, RowKey, Selection, Stamp, StateMachine, Txn,
        TxnOperation, TxnResult, UnsavedRows, WaitPolicy, check, kind_prefix, parse_queue_key,
        queue_key, queue_prefix,
    };
}
mod storage {
    use quorumd::storage::{
        Cut, Identity, LogBatch, PeerMark, RaftStore, RecoveredLog, RowChunk, StateSnapshot,
        StateStore, StorageError, check, finish_install,
    };
}
mod telemetry {
    use quorumd::telemetry::{
        LogControl, LogFormat, LogLevel, LogOptions, LoggingError, METRICS_CONTENT_TYPE,
        init_logging, render,
    };
}
mod watch {
    use quorumd::watch::{
        Cursor, Delivery, Filter, Format, History, HistoryOptions, MessageCache, Registry,
        Selected, Unread, WatchEnd, WatchError, WatchRequest, WatcherId,
    };
}
mod wire {
    use quorumd::wire::{
        Admission, BOLT_MAGIC, BOLT_PAGE_BYTES, BackupBlock, BackupError, BackupHeader,
        BackupReader, BackupWriter, ChangeReport, Claim, ClaimedState, DigestReport, FORMAT,
        ForwardRefusal, ForwardedCommand, FrameDecoder, Genesis, Hello, HelloAnswer, HelloRefusal,
        JoinAnswer, JoinRefusal, JoinRequest, JoinWithToken, KeepaliveAnswer, KeepaliveRequest,
        LinkClass, MembersAction, MembersAnswer, MembersRefusal, MembersReply, MembersRequest,
        Newcomer, PeerMessage, SnapshotChunk, SnapshotMessage, SnapshotOffer, SnapshotRefusal,
        StoredRow, WantedMembers, WireError, decode_command, decode_entry_batch, decode_genesis,
        decode_hard_state, decode_hello, decode_hello_answer, decode_membership, decode_row,
        decode_row_key, decode_stamp, decode_stamped, encode_command, encode_entry_batch,
        encode_frame, encode_frame_into, encode_genesis, encode_hard_state, encode_hello,
        encode_hello_answer, encode_join_answer, encode_join_request, encode_membership,
        encode_row, encode_row_key, open_bytes, read_hello, read_hello_answer, read_join_answer,
        read_join_request, seal_bytes, stamp_command,
    };
}

#[test]
fn a_released_path_names_the_same_type_as_the_current_one() {
    use std::any::TypeId;
    let (released, current) = (
        TypeId::of::<quorumd::state::Place>(),
        TypeId::of::<quorumd::engine::state::QueuePosition>(),
    );
    assert_eq!(released, current);
}
