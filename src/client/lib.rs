//! An asynchronous client of the daemon on this host. Start at [`Client`].
//!
//! Most programs need three calls. [`Candidate::run`] runs a function while this copy leads,
//! [`Client::run_locked`] runs one under a lock, and [`Client::mirror`] follows a prefix. They are
//! built on parts that handle what is easy to get wrong in the HTTP API:
//!
//! - [`Error::applied`] states if a failed write was applied, was not applied, or may have been
//!   applied. A write with an unknown outcome is retried only with an idempotency key
//!   ([`WriteOptions::retrying`]).
//! - A [`Watch`] reconnects when its connection breaks or is silent for too long. It resumes after
//!   the last revision that it has received.
//! - A [`Hold`] knows until when nobody else can hold the lock or lead, even if the daemon hangs.
//!   This time is counted from before the request, on a clock that runs during suspend. A hold
//!   survives restarts of the daemon.
//! - A [`TimedLock`] takes one request, and ends by itself if its holder hangs.
//! - A [`Candidate`] leads one [`Step`] at a time, and operators can move or pause it as a service.
//!   For long work, a [`Leadership`] renews the steps in the background.
//! - A [`Registration`] keeps a key for as long as this process runs.
//!
//! All futures need a tokio runtime and may be dropped at any time. A write may then have been
//! applied. Dropping a [`Hold`] releases it, and dropping an [`Acquiring`] leaves the queue.
//!
//! In a loop around `select!`, the methods `next`, `changed` and `lost`, and [`Watch::step`], lose
//! nothing, and continue where the dropped future was. Every other future begins anew, and a waiter
//! may lose its place. Create such a future before the loop, and pin it.
//!
//! A lock is also released automatically when it is lost, and when this process exits or calls
//! `exec`: see [`Hold`].
//!
//! The client shares no code with the daemon, except the types of the JSON (`messages`).

#![cfg_attr(not(test), warn(clippy::too_many_lines, clippy::wildcard_imports))]

mod access;
mod acquire;
mod background;
mod backup;
mod barrier;
mod ca;
mod call;
mod candidate;
mod clock;
mod connection;
mod entry_request;
mod error;
mod fence;
mod hold;
#[cfg(feature = "views")]
mod holder_text;
mod key_log;
mod kv;
mod leadership;
mod lease;
mod management;
pub mod messages;
mod mirror;
mod node;
mod own_lease;
mod pages;
mod queue_views;
mod registration;
mod retry;
mod services;
mod stream;
mod takeover;
mod tether;
mod timed;
mod timing;
mod token;
mod watch;
mod work;

#[cfg(test)]
mod cancel_test;
#[cfg(test)]
mod client_test;
#[cfg(test)]
mod leadership_test;
#[cfg(test)]
mod work_test;

pub use crate::messages::{
    AccessAnswer, AccessCheckAnswer, AccessCheckRequest, AccessRight, AccessRuleView,
    AccessSubject, AcquireRequest, Applied, BarrierLeaveAnswer, BarrierView, BarriersAnswer, Bind,
    CampaignRequest, ChangeDone, ChangePhase, Code, CompactAnswer, Compare, CompareOp,
    DeleteAnswer, DurationText, ElectionMessage, ElectionView, ElectionsAnswer, EndReason, Field,
    ForgetAnswer, GrantLeaseRequest, HeldAnswer, HexId, Incarnation, KeepaliveAnswer, LeaderAnswer,
    LeaderRequest, LeaseAnswer, LeaseMessage, LeaseState, LeaseView, LeasesAnswer, ListAnswer,
    LockView, LocksAnswer, MemberAddress, MemberRole, MemberView, MembersAnswer, MembersMessage,
    MembersRequest, Mode, NewcomerView, NodeRole, NodeState, Operand, PastHolder, Place, Problem,
    PutAnswer, Record, ReleaseAnswer, ReloadAnswer, RestoreAnswer, RevokeAnswer, Revoker,
    RoleAfterChange, StatusAnswer, Target, TxnAnswer, TxnOperation, TxnRequest, TxnResult,
    WantedMember, WatchEvent, WatchEventKind, WatchMessage,
};
pub use crate::messages::{CaAnswer, CaMemberView, CaPhase};
pub use crate::messages::{
    CandidateState, CandidateView, ReportAnswer, ServiceFailure, ServiceId, ServiceKind,
    ServiceProblem, ServiceProblemCode, ServiceReport, ServiceState, ServiceView, ServicesAnswer,
};
pub use crate::messages::{CauseCode, Situation};
pub use crate::messages::{
    CertificateView, ClusterAnswer, ClusterMemberView, HealthNote, LinkView,
};
pub use crate::messages::{JoinView, JoinsAnswer, Timed, Unreachable};
pub use crate::messages::{KeyChange, KeyChangeKind, LogAnswer};
pub use crate::messages::{TokenAnswer, TokenPhase, TokenRequest, TokenView, TokensAnswer};
pub use acquire::{AcquireOptions, Acquiring, CampaignOptions, Turn};
pub use backup::Backup;
pub use barrier::{BarrierOptions, BarrierState, BarrierWait};
pub use call::{Client, Consistency, IdempotencyKey, ReadOptions, WriteOptions};
pub use candidate::{Candidate, Step};
pub use clock::BootInstant;
pub use error::Error;
pub use fence::Fence;
pub use hold::{Condition, Hold, HoldNote, HoldState, Loss, StopCause};
pub use key_log::{LogOptions, UndoOptions, Undone};
pub use kv::{DeleteOptions, GetOptions, ListOptions, PutCondition, PutOptions};
pub use leadership::Leadership;
#[doc(hidden)]
pub use lease::RevokeScope;
pub use lease::{ElectionWatch, LeaseEvents, WithValidity};
pub use mirror::{Mirror, MirrorState};
pub use node::MembersChange;
pub use registration::Registration;
pub use stream::Messages;
#[doc(hidden)]
pub use takeover::TakeoverTarget;
pub use timed::{TimedLock, TimedLockOptions};
pub use watch::{Watch, WatchOptions, WatchStep};
