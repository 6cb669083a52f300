//! Releases the queue entry of a lock or an election as soon as the process in `pid` exits.
//!
//! The sidecar learns the entry from the stream that it passes to the caller, so members and agents
//! use the same code. Nothing is stored. A caller repeats its request when its stream ends, and so
//! names its process to a restarted sidecar. An exit that no sidecar sees leaves the lease to
//! expire.
//!
//! An exit releases one token, and never a whole lease. So it cannot end another lock under that
//! lease, or a later holder of the same lock.

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Body as HttpBody;
use quorumd_base::{LeaseId, Token, lock};
use quorumd_client::messages::{Code, PlaceMessage};
use tokio::io::unix::AsyncFd;
use tokio::sync::watch;
use tokio::task::{self, AbortHandle};
use tokio::time::sleep;

use super::http::params::find_param;
use super::http::problem::ApiError;
use super::http::stream::{Body, Framing};
use super::watched_leases::LeaseProcess;

/// Says whether the exit of the process in `pid` releases the queue entry.
const WATCHES_PID: HeaderName = HeaderName::from_static("quorumd-watches-pid");
/// Says why it does not.
const PID_IGNORED: HeaderName = HeaderName::from_static("quorumd-pid-ignored");
/// A process closes its stream before it has exited, and may not be able to repeat its request
/// during an outage. So a watch lasts this much longer than its stream.
const WATCH_AFTER_STREAM: Duration = Duration::from_secs(60);

/// A queue entry that ends with a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WatchedEntry {
    pub lease: LeaseId,
    pub token: Token,
}

/// The task that watches the process of each queue entry. Each has an open file, which bounds them.
#[derive(Clone, Default)]
pub struct WatchedLocks {
    tasks: Arc<Mutex<BTreeMap<WatchedEntry, AbortHandle>>>,
}

/// Refuses `pid` in a request whose response would not be a stream.
pub fn require_stream(headers: &HeaderMap, query: &str) -> Result<(), ApiError> {
    if Framing::is_stream_requested(headers) && find_param(query, "detach").is_none() {
        return Ok(());
    }
    Err(ApiError::invalid(
        "the query parameter \"pid\" needs a stream here: send \"Accept: \
         application/x-ndjson\", and leave out \"detach\". Timed locks and POST /v1/lead/NAME \
         accept a process's number without a stream",
    ))
}

impl WatchedLocks {
    /// Serves a request for a queue entry, and calls `on_exit` when the process exits, or at once
    /// if it has. This replaces an earlier watch of the entry. `as_body` converts a stream.
    pub async fn serve<B>(
        &self,
        process: LeaseProcess,
        response: impl Future<Output = Result<Response<B>, ApiError>> + Send + 'static,
        as_body: fn(Body) -> B,
        on_exit: impl Fn(WatchedEntry) + Send + Sync + 'static,
    ) -> Result<Response<B>, ApiError>
    where
        B: HttpBody<Data = Bytes> + Unpin + Send + 'static,
    {
        let pidfd = match process {
            LeaseProcess::Absent => return response.await,
            LeaseProcess::Ignored(reason) => {
                let mut response = response.await?;
                response.headers_mut().insert(WATCHES_PID, HeaderValue::from_static("false"));
                response.headers_mut().insert(PID_IGNORED, HeaderValue::from_static(reason));
                return Ok(response);
            }
            LeaseProcess::Open { pidfd, .. } => pidfd,
        };
        let reader = StreamReader {
            locks: self.clone(),
            pidfd: Arc::new(pidfd),
            on_exit: Arc::new(on_exit),
            entry: None,
            line: Vec::new(),
            is_open: watch::Sender::default(),
        };

        // A process that is killed during the write must not leave its entry behind. So a task of
        // its own continues until the entry is known.
        let opening = tokio::spawn(async move {
            let response = response.await?;
            if response.status() != StatusCode::OK {
                return Ok(response);
            }
            let (mut head, body) = response.into_parts();
            head.headers.insert(WATCHES_PID, HeaderValue::from_static("true"));
            Ok(Response::from_parts(head, as_body(reader.pass_on(body).await)))
        });
        opening.await.map_err(|_| ApiError::outcome_unknown("the request was interrupted"))?
    }

    /// Ends the watches under a lease that has ended.
    pub fn forget_lease(&self, lease: LeaseId) {
        let [first, last] = [0, u64::MAX].map(|it| WatchedEntry { lease, token: Token(it) });
        lock(&self.tasks).extract_if(first..=last, |_, _| true).for_each(|(_, it)| it.abort());
    }

    /// Ends the watch of a queue entry that was released.
    pub fn forget_token(&self, token: Token) {
        let mut tasks = lock(&self.tasks);
        tasks.extract_if(.., |entry, _| entry.token == token).for_each(|(_, it)| it.abort());
    }
}

/// Keeps a watch on the queue entry that a stream names.
struct StreamReader {
    locks: WatchedLocks,
    pidfd: Arc<AsyncFd<OwnedFd>>,
    on_exit: Arc<dyn Fn(WatchedEntry) + Send + Sync>,
    entry: Option<WatchedEntry>,
    /// The beginning of a message, which a member may have sent in several parts.
    line: Vec<u8>,
    /// Tells the watch, by being dropped, that the stream has ended.
    is_open: watch::Sender<()>,
}

impl StreamReader {
    /// Reads until the entry is watched. Returns the whole stream.
    async fn pass_on<B>(mut self, mut body: B) -> Body
    where
        B: HttpBody<Data = Bytes> + Unpin + Send + 'static,
    {
        let mut beginning = Vec::new();
        while self.entry.is_none()
            && let Some(part) = self.read(&mut body).await
        {
            beginning.push(part);
        }

        Body::stream(|sender| async move {
            for part in beginning {
                sender.send(part).await;
            }
            while let Some(part) = self.read(&mut body).await {
                sender.send(part).await;
            }
        })
    }

    /// Returns the next part of the stream, or `None` if the stream has ended or failed.
    async fn read(&mut self, body: &mut (impl HttpBody<Data = Bytes> + Unpin)) -> Option<Bytes> {
        let part = body.frame().await?.ok()?.into_data().ok()?;
        for piece in part.split_inclusive(|byte| *byte == b'\n') {
            self.line.extend_from_slice(piece);
            if piece.ends_with(b"\n") {
                let line = std::mem::take(&mut self.line);
                self.note(line.strip_prefix(b"data: ").unwrap_or(&line));
            }
        }
        Some(part)
    }

    fn note(&mut self, message: &[u8]) {
        let entry = match serde_json::from_slice(message) {
            Ok(
                PlaceMessage::Waiting { lease, token, .. }
                | PlaceMessage::Held { lease, token, .. }
                | PlaceMessage::Leader { lease, token, .. }
                | PlaceMessage::AtRisk { lease, token, .. },
            ) => Some(WatchedEntry { lease: LeaseId(lease.0), token: Token(token) }),
            // The wait has timed out.
            Ok(PlaceMessage::Error(problem)) if problem.code == Code::LockHeld => None,
            // The entry may outlast any other end of its stream.
            _ => return,
        };
        if entry == self.entry {
            return;
        }

        // A waiter from before a rise gets a new token at its turn.
        let earlier = std::mem::replace(&mut self.entry, entry);
        if let Some(watch) = earlier.and_then(|it| lock(&self.locks.tasks).remove(&it)) {
            watch.abort();
        }
        if let Some(entry) = entry {
            self.watch(entry);
        }
    }

    fn watch(&self, entry: WatchedEntry) {
        let (all, pidfd) = (self.locks.tasks.clone(), self.pidfd.clone());
        let (on_exit, mut is_open) = (self.on_exit.clone(), self.is_open.subscribe());
        let is_over = async move {
            // Nothing is ever sent, so this returns when the stream ends.
            let _ = is_open.changed().await;
            sleep(WATCH_AFTER_STREAM).await;
        };

        // The lock keeps the task from ending before it is listed.
        let mut tasks = lock(&self.locks.tasks);
        let watch = tokio::spawn(async move {
            tokio::select! {
                Ok(_) = pidfd.readable() => on_exit(entry),
                () = is_over => {}
            }
            let mut tasks = lock(&all);
            if tasks.get(&entry).is_some_and(|listed| listed.id() == task::id()) {
                tasks.remove(&entry);
            }
        });
        if let Some(earlier) = tasks.insert(entry, watch.abort_handle()) {
            earlier.abort();
        }
    }
}
