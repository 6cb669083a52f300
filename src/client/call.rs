//! Builds requests, sends them, and retries them if their outcome is unknown.
//!
//! `kv.rs`, `lease.rs`, `acquire.rs`, `watch.rs` and `node.rs` contain most requests of the API.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::{Method, Request};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use quorumd_base::{Priority, RESERVE_HEADER};
use quorumd_support::os::random_bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;

use super::clock::BootInstant;
use super::connection::{Connections, Lines, RawResponse, RequestBody, SeenEpoch};
use super::error::Error;
use super::fence::Fence;
use super::messages::{Applied, DurationText, Problem};
use super::retry::{REPEAT_WITHIN, Retries};

/// The bytes of names and values that are percent-encoded in a path or a query.
const ESCAPED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/');
/// Path of the socket, unless the caller sets another one.
const SOCKET_DEFAULT: &str = "/run/quorumd/quorumd.sock";
/// Time limit of a request, unless the caller sets another one. It is also the daemon's default.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
/// Additional time for a response that the daemon sends just before the time limit.
const RESPONSE_GRACE: Duration = Duration::from_secs(2);
/// Additional time for a scan of millions of keys on an overloaded host.
const SCAN_GRACE: Duration = Duration::from_secs(30);

/// A client of one daemon. It is cheap to clone, and all clones share their connections.
#[derive(Clone)]
pub struct Client {
    pub(super) connections: Arc<Connections>,
    priority: Priority,
    pub(super) sends_pid: bool,
    takes_over: bool,
    fence: Option<Arc<Fence>>,
    /// The error that replaces every response of an agent.
    agent_refusal: Option<&'static str>,
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("socket", &self.socket()).finish_non_exhaustive()
    }
}

/// The key of a write. The cluster applies a write with the same key only once, even if it is sent
/// again through another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdempotencyKey(String);

impl IdempotencyKey {
    /// Returns a new key: 128 random bits as hexadecimal digits.
    pub fn random() -> Self {
        Self(format!("{:032x}", u128::from_le_bytes(random_bytes())))
    }

    /// Returns a key that the caller has chosen. Fails with [`Error::Invalid`] unless it consists
    /// of 1 to 128 visible ASCII characters.
    pub fn new(text: impl Into<String>) -> Result<Self, Error> {
        let text = text.into();
        if (1..=128).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic()) {
            Ok(Self(text))
        } else {
            let detail =
                "an idempotency key must have 1 to 128 visible ASCII characters".to_owned();
            Err(Error::Invalid { detail })
        }
    }

    /// Returns the text of the key.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// The options of a write.
#[derive(Clone, Debug, Default)]
pub struct WriteOptions {
    /// Makes it safe to send the write again. `None`: no key, unless `retry_for` is set.
    pub idempotency_key: Option<IdempotencyKey>,
    /// How long to retry the write while the daemon is unreachable, has no leader, or reports an
    /// unknown outcome. All attempts have the same idempotency key, a random one by default.
    /// `None`: the write is sent once.
    ///
    /// Retries end nine minutes after the first attempt with an unknown outcome at the latest,
    /// because the cluster forgets the key after ten. The error then has [`Applied::Maybe`].
    pub retry_for: Option<Duration>,
    /// Time limit for each attempt. `None`: 5 seconds.
    pub timeout: Option<Duration>,
}

impl WriteOptions {
    /// Returns options that retry a write for up to `retry_for`, until its outcome is known. The
    /// write is applied only once.
    pub fn retrying(retry_for: Duration) -> Self {
        Self { retry_for: Some(retry_for), ..Self::default() }
    }
}

/// The consistency of a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Consistency {
    /// The read sees every write that was completed before it began.
    #[default]
    Linearizable,
    /// The read sees what this node has applied. It is fast and needs no leader, but may be stale.
    /// An agent refuses it.
    Local {
        /// Wait until the node has applied this revision. `None`: do not wait.
        min_revision: Option<u64>,
    },
}

/// The options of a read.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReadOptions {
    /// The consistency of the read.
    pub consistency: Consistency,
    /// Time limit for the read. `None`: 5 seconds.
    pub timeout: Option<Duration>,
}

impl ReadOptions {
    /// Returns options to read what this node has applied.
    pub fn local() -> Self {
        Self { consistency: Consistency::Local { min_revision: None }, timeout: None }
    }
}

/// A request, which can be sent several times.
#[derive(Clone, Debug)]
pub(super) struct Call {
    method: Method,
    target: String,
    has_query: bool,
    headers: Vec<(&'static str, String)>,
    body: Bytes,
    timeout: Duration,
    retry_for: Option<Duration>,
    /// How long after an attempt with an unknown outcome a repetition is safe.
    repeat_within: Duration,
    has_idempotency_key: bool,
}

impl Call {
    pub(super) fn new(method: Method, path: &str) -> Self {
        Self {
            method,
            target: path.to_owned(),
            has_query: false,
            headers: Vec::new(),
            body: Bytes::new(),
            timeout: TIMEOUT_DEFAULT,
            retry_for: None,
            repeat_within: REPEAT_WITHIN,
            has_idempotency_key: false,
        }
    }

    /// Appends a name to the path, percent-encoded.
    pub(super) fn name(mut self, name: &[u8]) -> Self {
        self.target.extend(percent_encode(name, ESCAPED));
        self
    }

    pub(super) fn query(mut self, name: &str, value: impl AsRef<[u8]>) -> Self {
        self.target.push(if self.has_query { '&' } else { '?' });
        self.has_query = true;
        self.target.push_str(name);
        self.target.push('=');
        self.target.extend(percent_encode(value.as_ref(), ESCAPED));
        self
    }

    pub(super) fn query_some(self, name: &str, value: Option<impl ToString>) -> Self {
        match value {
            Some(value) => self.query(name, value.to_string()),
            None => self,
        }
    }

    pub(super) fn query_if(self, name: &str, wanted: bool) -> Self {
        if wanted { self.query(name, "true") } else { self }
    }

    pub(super) fn header(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.headers.push((name, value.into()));
        self
    }

    pub(super) fn body(mut self, body: Bytes) -> Self {
        self.body = body;
        self
    }

    pub(super) fn json(self, body: &impl Serialize) -> Result<Self, Error> {
        let bytes = serde_json::to_vec(body)
            .map_err(|error| Error::Invalid { detail: error.to_string() })?;
        Ok(self.header("content-type", "application/json").body(bytes.into()))
    }

    pub(super) fn write(mut self, options: &WriteOptions) -> Self {
        self.retry_for = options.retry_for;
        self = self.within(options.timeout);
        let generated = options.retry_for.map(|_| IdempotencyKey::random());
        match options.idempotency_key.clone().or(generated) {
            Some(key) => {
                self.has_idempotency_key = true;
                self.header("idempotency-key", key.0)
            }
            None => self,
        }
    }

    /// Marks a write that changes nothing if it is applied again, and can be retried at any time.
    pub(super) fn harmless_to_repeat(self) -> Self {
        Self { repeat_within: Duration::MAX, ..self }
    }

    pub(super) fn read(mut self, options: &ReadOptions) -> Self {
        self = self.within(options.timeout);
        match options.consistency {
            Consistency::Linearizable => self,
            Consistency::Local { min_revision } => {
                self.query("consistency", "local").query_some("min_revision", min_revision)
            }
        }
    }

    pub(super) fn within(mut self, timeout: Option<Duration>) -> Self {
        let Some(timeout) = timeout else { return self };
        self.timeout = timeout;
        self.query("timeout", DurationText(timeout).to_string())
    }

    /// Lets the daemon delay its response for `wait`, in addition to the time limit.
    pub(super) fn waiting(mut self, wait: Duration) -> Self {
        if wait.as_millis() == 0 {
            return self;
        }
        self.timeout += wait;
        self.query("wait", DurationText(wait).to_string())
    }

    /// Allows for a read that visits every key of a prefix. The daemon still reports a missing
    /// leader within the time limit.
    pub(super) fn scanning(self) -> Self {
        Self { timeout: self.timeout.saturating_add(SCAN_GRACE), ..self }
    }

    /// Returns how long the client waits for the response.
    pub(super) fn response_within(&self) -> Duration {
        self.timeout + RESPONSE_GRACE
    }

    /// Returns this request with a time limit of at most `longest`.
    fn shortened(&self, longest: Duration) -> Self {
        let mut call = self.clone();
        if self.timeout <= longest {
            return call;
        }
        // Names and values cannot contain this text, because their `=` is encoded.
        let [old, new] = [self.timeout, longest].map(|it| format!("timeout={}", DurationText(it)));
        if !call.target.contains(&old) {
            return call.within(Some(longest));
        }
        call.target = call.target.replace(&old, &new);
        call.timeout = longest;
        call
    }

    fn request(&self, client: &Client) -> Result<Request<RequestBody>, Error> {
        let mut request = Request::builder()
            .method(self.method.clone())
            .uri(&self.target)
            .header("host", "quorumd")
            .header("user-agent", concat!("quorumd-client/", env!("CARGO_PKG_VERSION")));
        request = match client.priority {
            Priority::Application => request,
            Priority::Supervisor => request.header(RESERVE_HEADER, "half"),
            Priority::System => request.header(RESERVE_HEADER, "true"),
        };
        if client.takes_over {
            request = request.header("quorumd-takeover", "true");
        }
        for (name, value) in &self.headers {
            request = request.header(*name, value);
        }
        request
            .body(RequestBody::Whole(self.body.clone()))
            .map_err(|error| Error::Invalid { detail: error.to_string() })
    }
}

impl Client {
    /// Returns a client of the daemon at `socket`. The first request opens the connection.
    pub fn new(socket: impl Into<PathBuf>) -> Self {
        let connections = Arc::new(Connections::new(socket.into()));
        Self {
            connections,
            priority: Priority::Application,
            sends_pid: false,
            takes_over: false,
            fence: None,
            agent_refusal: None,
        }
    }

    /// Returns a client whose requests fail with this message if an agent responds.
    #[doc(hidden)]
    pub fn refusing_agents(self, message: &'static str) -> Self {
        Self { agent_refusal: Some(message), ..self }
    }

    /// Returns true if the latest response to this client or a clone came from an agent.
    #[doc(hidden)]
    pub fn is_behind_agent(&self) -> bool {
        self.connections.is_agent()
    }

    /// Sends a request that only members serve. Returns `None` if the daemon is an agent.
    pub(super) async fn unless_agent<T>(
        &self,
        request: impl Future<Output = Result<T, Error>>,
    ) -> Option<Result<T, Error>> {
        if self.is_behind_agent() {
            return None;
        }
        let result = request.await;
        (result.is_ok() || !self.is_behind_agent()).then_some(result)
    }

    fn check_daemon(&self) -> Result<(), Error> {
        match self.agent_refusal {
            Some(detail) if self.is_behind_agent() => Err(Error::Invalid { detail: detail.into() }),
            _ => Ok(()),
        }
    }

    /// Returns a client whose requests claim this much of the reserve above the daemon's limits.
    #[doc(hidden)]
    pub fn with_priority(self, priority: Priority) -> Self {
        Self { priority, ..self }
    }

    /// Returns a client whose locks, steps and leaderships all end when this process exits, except
    /// with `outlives_process`. If the daemon cannot watch the process, they last their time, and
    /// `watches_pid` of a step or a timed lock is false.
    ///
    /// Use it only for fenced or idempotent work within one process: a dead process's last write
    /// can still arrive, and its children keep running.
    #[must_use]
    pub fn with_pid(&self) -> Self {
        Self { sends_pid: true, ..self.clone() }
    }

    /// Returns a client whose puts, deletes and transactions are applied only while `fence` holds.
    /// Otherwise they fail with [`Code::LockNotHeld`](crate::Code::LockNotHeld). It deletes a
    /// prefix only in a transaction.
    #[must_use]
    pub fn with_fence(&self, fence: Fence) -> Self {
        Self { fence: Some(Arc::new(fence)), ..self.clone() }
    }

    /// Sends a request that changes keys, under this client's fence.
    pub(super) async fn write_keys<T: DeserializeOwned>(&self, call: Call) -> Result<T, Error> {
        self.json(&call.under(self.fence.as_deref())).await
    }

    /// Returns a client whose releases and revocations the voters log as an operator's action.
    #[doc(hidden)]
    #[must_use]
    pub fn taking_over(&self) -> Self {
        Self { takes_over: true, ..self.clone() }
    }

    /// Returns a client of the daemon at the path in `QUORUMD_SOCKET`, or else at the default path.
    pub fn from_env() -> Self {
        let socket = std::env::var_os("QUORUMD_SOCKET").filter(|socket| !socket.is_empty());
        Self::new(socket.unwrap_or_else(|| SOCKET_DEFAULT.into()))
    }

    /// Returns the path of the socket.
    pub fn socket(&self) -> &Path {
        self.connections.socket()
    }

    pub(super) fn newest_epoch(&self) -> SeenEpoch {
        self.connections.newest_epoch()
    }

    /// Sends a request, and retries it if its options allow that. Returns only successful
    /// responses.
    pub(super) async fn response(&self, call: &Call) -> Result<RawResponse, Error> {
        let Some(retry_for) = call.retry_for else { return self.once(call).await };
        assert!(call.has_idempotency_key, "a write without an idempotency key cannot be retried");

        let mut sent = BootInstant::now();
        let mut retries = Retries::new(sent + retry_for, call.repeat_within);
        let mut longest = call.timeout;
        let mut perhaps_applied = None;
        loop {
            let error = match self.once(&call.shortened(longest)).await {
                Err(error) if error.is_transient() => error,
                Err(error) if perhaps_applied.is_some() => return Err(error.after_unknown()),
                response => return response,
            };

            let pause = retries.failed(&error, sent, BootInstant::now());
            let error = match (error.applied(), perhaps_applied.take()) {
                // The last attempt was not applied, but an earlier one may have been.
                (Applied::No, Some(earlier)) => earlier,
                _ => error,
            };

            let Some(pause) = pause else { return Err(error) };
            tokio::time::sleep(pause).await;
            // The pause can have taken any time if this process was stopped.
            sent = BootInstant::now();
            let Some(left) = retries.time_left(sent) else { return Err(error) };
            longest = left;
            if error.applied() == Applied::Maybe {
                perhaps_applied = Some(error);
            }
        }
    }

    /// Sends a request like [`Client::response`], and parses the JSON of the response.
    pub(super) async fn json<T: DeserializeOwned>(&self, call: &Call) -> Result<T, Error> {
        let response = self.response(call).await?;
        let status = response.head.status.as_u16();
        serde_json::from_slice(&response.body).map_err(|error| Error::unexpected(status, error))
    }

    /// Requests a step or a timed lock, with `pid` if this client sends it.
    pub(super) async fn grant<T: DeserializeOwned>(&self, call: &Call) -> Result<T, Error> {
        if self.sends_pid {
            return self.json(&call.clone().query("pid", std::process::id().to_string())).await;
        }
        self.json(call).await
    }

    async fn once(&self, call: &Call) -> Result<RawResponse, Error> {
        let waited = call.response_within();
        let response =
            tokio::time::timeout(waited, self.connections.send_request(call.request(self)?));
        let response = response.await.map_err(|_| Error::TimedOut { waited })??;
        self.check_daemon()?;
        if response.head.status.is_success() {
            return Ok(response);
        }
        Err(problem(response.head.status.as_u16(), &response.body))
    }

    /// Sends a request whose body arrives in chunks, and parses the JSON of the response. There is
    /// no time limit, because the daemon has its own limit for each chunk.
    pub(super) async fn upload<T: DeserializeOwned>(
        &self,
        call: &Call,
        chunks: mpsc::Receiver<Bytes>,
    ) -> Result<T, Error> {
        let request = call.request(self)?.map(|_| RequestBody::Chunks(chunks));
        let response = self.connections.send_request(request).await?;
        self.check_daemon()?;
        let status = response.head.status;
        if !status.is_success() {
            return Err(problem(status.as_u16(), &response.body));
        }
        let json = serde_json::from_slice(&response.body);
        json.map_err(|error| Error::unexpected(status.as_u16(), error))
    }

    /// Sends a request whose response is a stream of messages. The time limit applies only to the
    /// response headers.
    pub(super) async fn stream(&self, call: &Call) -> Result<Lines, Error> {
        let waited = call.response_within();
        let opening = async {
            let call = call.clone().header("accept", "application/x-ndjson");
            let (head, lines) = self.connections.open_stream(call.request(self)?).await?;
            self.check_daemon()?;
            if head.status.is_success() {
                return Ok(lines);
            }
            Err(problem(head.status.as_u16(), &lines.rest().await?))
        };
        tokio::time::timeout(waited, opening).await.map_err(|_| Error::TimedOut { waited })?
    }
}

fn problem(status: u16, body: &[u8]) -> Error {
    match serde_json::from_slice::<Problem>(body) {
        Ok(problem) => Error::Problem(Box::new(problem)),
        Err(error) => {
            let shown = String::from_utf8_lossy(&body[..body.len().min(200)]).into_owned();
            Error::unexpected(status, format!("{error} in {shown:?}"))
        }
    }
}

/// Parses a message of a stream.
pub(super) fn message<T: DeserializeOwned>(line: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(line).map_err(|error| Error::unexpected(200, error))
}

#[cfg(test)]
mod tests {
    use quorumd_testkit::scripted_daemon::{Reply, ScriptedDaemon};

    use super::*;

    #[tokio::test]
    async fn retries_end_before_the_cluster_forgets_their_key() {
        let daemon = ScriptedDaemon::start(|_| Reply::Drop);
        let call = Call::new(Method::PUT, "/v1/kv/k").write(&WriteOptions::retrying(Duration::MAX));
        let call = Call { repeat_within: Duration::from_secs(1), ..call };
        let error = Client::new(&daemon.socket).response(&call).await.err().unwrap();
        assert_eq!((error.applied(), daemon.seen().len()), (Applied::Maybe, 1));
    }

    #[test]
    fn a_late_attempt_tells_the_daemon_its_shorter_time_limit() {
        let call = Call::new(Method::PUT, "/k");
        let [short, long] = [2, 600].map(Duration::from_secs);
        assert_eq!(call.shortened(long).target, "/k");
        assert_eq!(call.shortened(short).target, "/k?timeout=2s");
        let call = call.within(Some(long)).query("lease", "1f");
        assert_eq!(call.shortened(short).target, "/k?timeout=2s&lease=1f");
    }

    #[test]
    fn names_and_values_are_percent_encoded() {
        let call = Call::new(Method::GET, "/v1/kv/")
            .name(b"a/b c?\xff%")
            .query("prefix", "x&y=+")
            .query_if("all", true)
            .query_some("limit", None::<u64>);
        assert_eq!(call.target, "/v1/kv/a/b%20c%3F%FF%25?prefix=x%26y%3D%2B&all=true");
    }

    #[test]
    fn idempotency_keys_are_visible_ascii_and_never_the_same() {
        assert_ne!(IdempotencyKey::random(), IdempotencyKey::random());
        assert_eq!(IdempotencyKey::random().as_str().len(), 32);
        for bad in ["", "a b", "ä", &"x".repeat(129)] {
            assert!(IdempotencyKey::new(bad).is_err(), "{bad:?}");
        }
    }
}
