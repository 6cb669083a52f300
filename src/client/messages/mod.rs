//! The JSON of the local API as Rust types, which the server and `client/` share.
//!
//! Requests refuse unknown fields, so that a typing error never drops a precondition. Responses
//! ignore unknown fields, and their enums have an `Unknown` variant, so that an older client can
//! talk to a newer daemon, and a newer client to an older daemon.
//!
//! Bytes that are valid UTF-8 are in the fields `key`, `value` and `name`. Other bytes are in
//! `key_base64`, `value_base64` and `name_base64`.
//!
//! `tests/openapi.rs` writes the schemas of `docs/openapi.yaml` from these types, so their comments
//! are also read by people who know no Rust.

mod access;
mod addresses;
mod agents;
mod barrier;
mod ca;
#[doc(hidden)]
pub mod health;
mod history;
mod key_log;
mod kv;
mod lead;
mod line;
mod members;
mod node;
#[doc(hidden)]
mod placement;
mod problem;
mod queue;
#[doc(hidden)]
mod reboots;
mod sentences;
mod service_reports;
mod services;
mod takeover;
mod text;
mod timed;
mod tokens;
mod unreachable;
mod watch;

#[cfg(test)]
mod messages_test;

pub use access::{
    AccessAnswer, AccessCheckAnswer, AccessCheckRequest, AccessRight, AccessRuleView,
    AccessSubject, Reservation,
};
#[doc(hidden)]
pub use addresses::VirtualIps;
pub use addresses::{AddressHolder, AddressesAnswer};
pub use agents::{AgentKeyView, AgentMemberView, AgentView, AgentsAnswer, DisconnectedAgent};
pub use barrier::{
    BarrierLeaveAnswer, BarrierMessage, BarrierReadyAnswer, BarrierRequest, BarrierView,
    BarriersAnswer,
};
pub use ca::{CaAnswer, CaFinishRequest, CaMemberView, CaPhase};
pub use history::{CauseCode, EndReason, PastHolder, Revoker};
pub use key_log::{ChangedKey, DiffAnswer, Jump, JumpsAnswer, PrefixChange, PrefixLogAnswer, Rise};
pub use key_log::{KeyChange, KeyChangeKind, LogAnswer};
pub use kv::{
    CompactAnswer, CompactRequest, Compare, CompareOp, DeleteAnswer, Field, ForgetAnswer,
    ListAnswer, Operand, PutAnswer, Record, RestoreAnswer, Target, TxnAnswer, TxnOperation,
    TxnRequest, TxnResult,
};
pub use lead::{LeadAnswer, LeaveAnswer};
pub use line::write_json_line;
pub use members::{
    ChangeDone, ChangePhase, LeaderAnswer, LeaderRequest, MemberAddress, MemberRole, MemberView,
    MembersAnswer, MembersMessage, MembersRequest, NewcomerView, RoleAfterChange, WantedMember,
};
pub use node::{
    CertificateView, ClusterAnswer, ClusterMemberView, HealthNote, LinkView, NodeRole, NodeState,
    ReloadAnswer, SilentMember, SnapshotView, StatusAnswer, StorageView,
};
#[doc(hidden)]
pub use placement::{Drained, Exclusion, Move};
pub use problem::{Applied, Code, Problem};
pub use queue::{
    AcquireRequest, Bind, CampaignRequest, ElectionMessage, ElectionView, ElectionsAnswer,
    GrantLeaseRequest, HeldAnswer, KeepaliveAnswer, LeaseAnswer, LeaseMessage, LeaseState,
    LeaseView, LeasesAnswer, LockView, LocksAnswer, Mode, Place, PlaceMessage, ReleaseAnswer,
    RevokeAnswer, RevokeLeasesAnswer,
};
#[doc(hidden)]
pub use reboots::{Reboot, Reboots};
pub use service_reports::{FileReport, ReportAnswer, ServiceReport};
pub use services::{
    CandidateState, CandidateView, ServiceFailure, ServiceId, ServiceKind, ServiceProblem,
    ServiceProblemCode, ServiceState, ServiceView, ServicesAnswer, Situation,
};
pub use takeover::TakeoverAnswer;
pub use text::{DurationText, DurationTextError, HexId, Incarnation, KeyName};
pub use timed::{Timed, TimedLockAnswer};
pub use tokens::{
    JoinView, JoinsAnswer, TokenAnswer, TokenPhase, TokenRequest, TokenView, TokensAnswer,
};
pub use unreachable::Unreachable;
pub use watch::{WatchEvent, WatchEventKind, WatchMessage};
