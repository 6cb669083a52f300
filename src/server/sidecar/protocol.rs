//! What agents and members say to each other besides the API. Each side ignores unknown fields and
//! headers, so they can be upgraded in any order.

use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue};
use quorumd_base::{Span, Token};
use quorumd_engine::replica::{AgentDeparture, CandidateLease};
pub use quorumd_engine::state::{Owner, OwnerEnd};
use ring::digest::{SHA256, digest};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// Streams [`Beat`]s.
pub const SESSION_PATH: &str = "/agent/session";
/// `DELETE` with a lock's name below this path ends the grants that had the same [`GRANT_HEADER`].
pub const GRANTS_PATH: &str = "/agent/grants";
/// `DELETE` with a lease's id below this path reports that the process in its `pid` has exited.
pub const EXITS_PATH: &str = "/agent/exits";
/// An agent requests this every [`ALIVE_EVERY`] while one of its callers waits for a timed lock.
pub const ALIVE_PATH: &str = "/agent/alive";
/// The time between two signs of life from an agent.
pub const ALIVE_EVERY: Duration = Duration::from_secs(1);
/// The time between two beats.
pub const BEAT_EVERY: Duration = Duration::from_millis(500);

/// Tells the agent's callers, in every response, that they are behind an agent.
pub const AGENT_HEADER: HeaderName = HeaderName::from_static("quorumd-agent");
/// The name of the agent's host, in every request.
pub const HOST_HEADER: HeaderName = HeaderName::from_static("quorumd-agent-host");
/// The agent's version, in the request for its session.
pub const VERSION_HEADER: HeaderName = HeaderName::from_static("quorumd-agent-version");
/// The pin of the CA that the agent's token names, in the same request.
pub const CA_HEADER: HeaderName = HeaderName::from_static("quorumd-agent-ca");
/// Is in the same request if all users of the agent's host can read its token.
pub const PUBLIC_TOKEN_HEADER: HeaderName = HeaderName::from_static("quorumd-agent-public-token");
/// A random number in the same request, which all connections of one process of an agent share.
pub const PROCESS_HEADER: HeaderName = HeaderName::from_static("quorumd-agent-process");
/// A random number, under which the agent later ends this grant of a timed lock.
pub const GRANT_HEADER: HeaderName = HeaderName::from_static("quorumd-agent-grant");
/// The generation of a timed lock's lease, in the response with a grant.
pub const GENERATION_HEADER: HeaderName = HeaderName::from_static("quorumd-agent-generation");
/// A `Leeway`, in the same response, if the request has had this header.
pub const LEEWAY_HEADER: HeaderName = HeaderName::from_static("quorumd-agent-leeway");
/// A `SignOfLife`, in a request for [`ALIVE_PATH`].
pub const CLOCKS_HEADER: HeaderName = HeaderName::from_static("quorumd-agent-clocks");
/// Who relies on the grant of a step or a timed lock, as an `Owner`. In a `DELETE` of a candidate,
/// it requests a tombstone.
pub const OWNER_HEADER: HeaderName = HeaderName::from_static("quorumd-agent-owner");
/// A `GivenUp`, in a `DELETE` below [`GRANTS_PATH`]. It needs no token.
pub const GIVEN_UP_HEADER: HeaderName = HeaderName::from_static("quorumd-agent-given-up");
/// A `Survey`, in a `DELETE` below [`GRANTS_PATH`] without a name. An `Inheritance` is returned.
pub const SURVEY_HEADER: HeaderName = HeaderName::from_static("quorumd-agent-survey");
/// Marks the response that a timed lock has ended, unlike the one that a user has removed a waiter.
pub const GONE_HEADER: HeaderName = HeaderName::from_static("quorumd-agent-gone");
/// The caller's process in the agent's PID namespace, in a request that may create a lease.
pub const PID_HEADER: HeaderName = HeaderName::from_static("quorumd-agent-pid");
/// [`PidFields`], in place of `pid` in the grant or keepalive of a lease. The agent watches the
/// process only if the member's response has `watches_pid` set.
pub const LEASE_PID_HEADER: HeaderName = HeaderName::from_static("quorumd-agent-lease-pid");
/// Marks the release of a queue entry whose process has exited, for the history of its holders.
pub const EXITED_HEADER: HeaderName = HeaderName::from_static("quorumd-agent-exited");
/// A [`StepOrder`] in a request to `/v1/lead`, and a [`StepNote`] in its response.
pub const STEP_HEADER: HeaderName = HeaderName::from_static("quorumd-agent-step");

/// A member's sign of life.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Beat {
    /// False if another member may serve the agent better.
    pub ready: bool,
    /// The agent's name in views. Only in the first beat.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// Where other members may serve agents. Only in the first beat, and after a change.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<String>,
    /// The pins of the CAs that the member trusts. Only in the first beat, and after a change.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub cas: Vec<String>,
    /// The bytes of HTTP/2 that the member has read on this connection. Only in the first beat, and
    /// after a change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub received: Option<u64>,
    /// The identities of the agent's candidates that a pause or a move keeps from leading.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub barred: Vec<String>,
}

/// What an agent adds to a request of its candidate.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StepOrder {
    /// Distinguishes the candidate. The agent requests no step under it after a `DELETE`.
    pub identity: String,
    /// Shortens the lease, if it is still in this state, to this state's time to live.
    pub shorten: Option<LeaseState>,
    /// Why the agent sends this `DELETE`, unless the candidate has sent it.
    pub departure: Option<AgentDeparture>,
    /// True if the agent has restarted, and does not know whether the candidate has led.
    pub is_resumed: bool,
}

/// What a member adds to its response.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StepNote {
    /// The lease of a granted step.
    pub lease: Option<LeaseState>,
    /// True if the candidate must leave the queue when its steps have ended.
    pub must_leave: bool,
    /// True if no step relied on a resumed candidate when this request arrived.
    pub has_not_led: bool,
    /// For `GET`: the identity of the leader, which may be behind another agent of the same name.
    pub leader: Option<String>,
}

/// What the response about a lease says of its `pid`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PidFields {
    pub watches_pid: Option<bool>,
    pub pid_ignored: Option<String>,
}

impl PidFields {
    pub fn ignored(reason: &str) -> Self {
        Self { watches_pid: Some(false), pid_ignored: Some(reason.to_owned()) }
    }
}

/// The lease of a candidate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseState {
    pub token: u64,
    pub generation: u64,
    pub ttl_ms: u64,
}

impl From<CandidateLease> for LeaseState {
    fn from(CandidateLease { token, generation, ttl }: CandidateLease) -> Self {
        Self { token: token.get(), generation, ttl_ms: ttl.as_micros().div_ceil(1_000) }
    }
}

impl From<LeaseState> for CandidateLease {
    fn from(LeaseState { token, generation, ttl_ms }: LeaseState) -> Self {
        let ttl = Span::from_duration(Duration::from_millis(ttl_ms));
        Self { token: Token(token), generation, ttl }
    }
}

/// Reads a header with JSON. Returns `None` if it is missing or invalid.
pub fn read_header<T: DeserializeOwned>(headers: &HeaderMap, name: HeaderName) -> Option<T> {
    serde_json::from_slice(headers.get(name)?.as_bytes()).ok()
}

/// Sets a header to one of the values of this file.
pub fn write_header(headers: &mut HeaderMap, name: HeaderName, value: &impl Serialize) {
    let json = serde_json::to_vec(value).expect("these types can be serialized");
    headers.insert(name, HeaderValue::from_bytes(&json).expect("they have no control characters"));
}

/// Returns a hash whose value an agent cannot choose.
pub fn short_hash(text: &str) -> u64 {
    let hash = digest(&SHA256, text.as_bytes());
    u64::from_be_bytes(*hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
}
