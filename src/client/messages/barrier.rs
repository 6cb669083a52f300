//! The JSON of barriers.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Bind, DurationText, HexId, Place, Problem, text};

/// The body of `POST /v1/barriers/{name}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct BarrierRequest {
    /// Number of participants that the barrier waits for, from 1 to 1000. All participants must
    /// pass the same number.
    #[cfg_attr(feature = "schema", schemars(range(min = 1, max = 1_000)))]
    pub count: u32,
    /// The id of an existing lease under which to wait. Default: a new lease, which `ttl`, `bind`,
    /// `pid` and `info` describe.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<HexId>,
    /// Time to live of the new lease, from `1s` to `24h`. Default: `10s`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl: Option<DurationText>,
    /// Determines what keeps the new lease alive: `connection` or `process`. Default: `connection`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bind: Option<Bind>,
    /// With `"bind": "process"`: the pid of the process. Default: the process that made the
    /// connection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pid: Option<u32>,
    /// The longest time to wait for the other participants. With `0s`, the caller takes part only
    /// if it is the last one. Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait: Option<DurationText>,
    /// A description for people, which others can read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub info: Option<String>,
}

/// A message to a participant that waits at a barrier.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum BarrierMessage {
    /// The stream ends for this reason. This is the last message. With code `barrier_incomplete`,
    /// the barrier has certainly not released this participant.
    Error(Problem),
    /// The participant has lost its queue entry. This is the last message. The barrier may have
    /// released the other participants before.
    Lost {
        /// The reason for the loss.
        #[serde(default)]
        reason: String,
    },
    /// All participants have arrived, and the barrier has opened for all of them. This is the last
    /// message.
    Ready {
        /// The number of this opening. It is the same for all participants that the barrier
        /// released together, and greater for each later opening.
        token: u64,
        /// Number of participants that the barrier released.
        count: u32,
        /// The number of the queue entry that this participant had.
        #[serde(default)]
        place: u64,
    },
    /// The barrier waits for more participants.
    Waiting {
        /// Number of participants that have arrived, including this one.
        present: u64,
        /// Number of participants that the barrier waits for.
        count: u32,
        /// The number of this participant's queue entry. A request can remove the participant by
        /// this number.
        #[serde(default)]
        place: u64,
        /// The id of the lease that the queue entry belongs to.
        #[serde(default)]
        lease: HexId,
    },
    /// A state that this program does not know.
    #[serde(other)]
    Unknown,
}

/// The only response to a participant that waits under an existing lease, or binds its queue entry
/// to a process. It is sent when the barrier opens.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct BarrierReadyAnswer {
    /// The name of the barrier.
    #[serde(flatten, with = "text::name")]
    #[cfg_attr(feature = "schema", schemars(!flatten, with = "Bytes"))]
    pub name: Bytes,
    /// The number of this opening. It is the same for all participants that the barrier released
    /// together, and greater for each later opening.
    pub token: u64,
    /// Number of participants that the barrier released.
    pub count: u32,
    /// The number of this participant's queue entry. The entry remains until it is removed or its
    /// lease ends.
    pub place: u64,
    /// The id of the lease that the queue entry belongs to.
    pub lease: HexId,
    /// The store's revision that this response reflects.
    pub revision: u64,
}

/// The response to `DELETE /v1/barriers/{name}`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct BarrierLeaveAnswer {
    /// The number of the queue entry that was removed.
    pub place: u64,
    /// The store's revision after the removal.
    pub revision: u64,
}

/// A barrier, as `GET /v1/barriers/{name}` and `GET /v1/barriers` return it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct BarrierView {
    /// The name of the barrier.
    #[serde(flatten, with = "text::name")]
    #[cfg_attr(feature = "schema", schemars(!flatten, with = "Bytes"))]
    pub name: Bytes,
    /// Number of participants that the barrier waits for. Null if it has no participants.
    pub count: Option<u32>,
    /// The waiting participants, in order of arrival. The `token` of each is its `place`.
    #[serde(default)]
    pub waiting: Vec<Place>,
    /// The participants that the barrier has released and that have not left yet.
    #[serde(default)]
    pub ready: Vec<Place>,
    /// The store's revision that this response reflects.
    #[serde(default)]
    pub revision: u64,
}

impl BarrierView {
    #[doc(hidden)]
    pub fn empty(name: Bytes, revision: u64) -> Self {
        Self { name, count: None, waiting: Vec::new(), ready: Vec::new(), revision }
    }
}

/// The response to `GET /v1/barriers`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct BarriersAnswer {
    /// The barriers of this page that have participants, in order of their names.
    pub barriers: Vec<BarrierView>,
    /// True if more barriers follow after the last one of this page.
    #[serde(default)]
    pub more: bool,
    /// The store's revision that this response reflects.
    pub revision: u64,
}

impl BarriersAnswer {
    #[doc(hidden)]
    pub fn new(barriers: Vec<BarrierView>, more: bool, revision: u64) -> Self {
        Self { barriers, more, revision }
    }
}
