//! The JSON of barriers.

use bytes::Bytes;
use serde::ser::SerializeMap;
use serde::{Deserialize, Serialize, Serializer};

use super::text::{entry, required};
use crate::messages::{Bind, DurationText, HexId, Place, Problem};

/// The body of `POST /v1/barriers/{name}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BarrierRequest {
    /// Number of participants that the barrier waits for, from 1 to 1000. All participants must
    /// pass the same number.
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
#[serde(tag = "state", rename_all = "snake_case")]
pub enum BarrierMessage {
    /// The stream ends for this reason. This is the last message. With code `barrier_incomplete`,
    /// the barrier has certainly not released this participant.
    Error(Problem),
    /// The participant has lost its place. This is the last message. The barrier may have released
    /// the other participants before.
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
        /// The place that this participant had in the queue.
        #[serde(default)]
        place: u64,
    },
    /// The barrier waits for more participants.
    Waiting {
        /// Number of participants that have arrived, including this one.
        present: u64,
        /// Number of participants that the barrier waits for.
        count: u32,
        /// The place of this participant in the queue. A request can remove the participant by this
        /// number.
        #[serde(default)]
        place: u64,
        /// The id of the lease that the place belongs to.
        #[serde(default)]
        lease: HexId,
    },
    /// A state that this program does not know.
    #[serde(other)]
    Unknown,
}

/// The only answer to a participant that waits under an existing lease, or binds its place to a
/// process. It is sent when the barrier opens.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "ReadyFields")]
pub struct BarrierReadyAnswer {
    /// The name of the barrier.
    pub name: Bytes,
    /// The number of this opening. It is the same for all participants that the barrier released
    /// together, and greater for each later opening.
    pub token: u64,
    /// Number of participants that the barrier released.
    pub count: u32,
    /// The place of this participant. It stays in the queue until it is removed or its lease ends.
    pub place: u64,
    /// The id of the lease that the place belongs to.
    pub lease: HexId,
    /// The store's revision that this answer reflects.
    pub revision: u64,
}

#[derive(Deserialize)]
struct ReadyFields {
    name: Option<String>,
    name_base64: Option<String>,
    token: u64,
    count: u32,
    place: u64,
    lease: HexId,
    revision: u64,
}

impl TryFrom<ReadyFields> for BarrierReadyAnswer {
    type Error = String;

    fn try_from(fields: ReadyFields) -> Result<Self, String> {
        Ok(Self {
            name: required(fields.name, fields.name_base64, "name")?,
            token: fields.token,
            count: fields.count,
            place: fields.place,
            lease: fields.lease,
            revision: fields.revision,
        })
    }
}

impl Serialize for BarrierReadyAnswer {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        entry(&mut map, "name", "name_base64", &self.name)?;
        map.serialize_entry("token", &self.token)?;
        map.serialize_entry("count", &self.count)?;
        map.serialize_entry("place", &self.place)?;
        map.serialize_entry("lease", &self.lease)?;
        map.serialize_entry("revision", &self.revision)?;
        map.end()
    }
}

/// The answer to `DELETE /v1/barriers/{name}`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BarrierLeaveAnswer {
    /// The place that was removed.
    pub place: u64,
    /// The store's revision after the removal.
    pub revision: u64,
}

/// A barrier, as `GET /v1/barriers/{name}` and `GET /v1/barriers` return it.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "BarrierFields")]
pub struct BarrierView {
    /// The name of the barrier.
    pub name: Bytes,
    /// Number of participants that the barrier waits for. Null if it has no participants.
    pub count: Option<u32>,
    /// The participants that wait, in order of arrival. The `token` of each is its place.
    pub waiting: Vec<Place>,
    /// The participants that the barrier has released and that have not left yet.
    pub ready: Vec<Place>,
    /// The store's revision that this answer reflects.
    pub revision: u64,
}

#[derive(Deserialize)]
struct BarrierFields {
    name: Option<String>,
    name_base64: Option<String>,
    count: Option<u32>,
    #[serde(default)]
    waiting: Vec<Place>,
    #[serde(default)]
    ready: Vec<Place>,
    #[serde(default)]
    revision: u64,
}

impl TryFrom<BarrierFields> for BarrierView {
    type Error = String;

    fn try_from(fields: BarrierFields) -> Result<Self, String> {
        Ok(Self {
            name: required(fields.name, fields.name_base64, "name")?,
            count: fields.count,
            waiting: fields.waiting,
            ready: fields.ready,
            revision: fields.revision,
        })
    }
}

impl Serialize for BarrierView {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        entry(&mut map, "name", "name_base64", &self.name)?;
        map.serialize_entry("count", &self.count)?;
        map.serialize_entry("waiting", &self.waiting)?;
        map.serialize_entry("ready", &self.ready)?;
        map.serialize_entry("revision", &self.revision)?;
        map.end()
    }
}

/// The answer to `GET /v1/barriers`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BarriersAnswer {
    /// The barriers of this page that have participants, in order of their names.
    pub barriers: Vec<BarrierView>,
    /// True if more barriers follow after the last one of this page.
    #[serde(default)]
    pub more: bool,
    /// The store's revision that this answer reflects.
    pub revision: u64,
}
