//! Reads request bodies, within limits on their size, their memory and the time.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::HeaderMap;
use http::header::{CONTENT_ENCODING, CONTENT_RANGE, TRANSFER_ENCODING};
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, Incoming};
use quorumd_base::limits;
use quorumd_support::os::without_byte_order_mark;
use serde::de::DeserializeOwned;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout, timeout_at};

use super::json_size::{self, CONTAINERS_MAX, ITEMS_MAX, JsonError};
use super::memory::{Account, NoRoom};
use super::problem::ApiError;

/// Longest time for reading the body of a refused request.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(5);
/// The registered codings (RFC 9110, 8.4.1). Some clients send a charset there, which is harmless.
const COMPRESSIONS: [&str; 7] =
    ["br", "compress", "deflate", "gzip", "x-compress", "x-gzip", "zstd"];

/// The body of a request. If it is dropped before its end, a task reads and discards the rest,
/// because many clients read no response before they have sent everything, and would report a
/// broken pipe instead of the reason for the refusal.
#[derive(Default)]
pub struct RequestBody {
    /// `None` after the end.
    rest: Option<Incoming>,
    account: Option<Account>,
    may_wait: bool,
    meter: Option<Box<dyn Fn(usize) + Send + Sync>>,
    /// Is dropped when nothing reads the body any more.
    reading: Option<oneshot::Sender<()>>,
}

/// Tells when the body of a refused request has been discarded.
pub struct Discarded(oneshot::Receiver<()>);

impl Discarded {
    pub async fn wait(self) {
        let _ = timeout(DISCARD_TIMEOUT, self.0).await;
    }
}

impl RequestBody {
    pub fn new(body: Incoming) -> Self {
        let rest = Some(body).filter(|body| !body.is_end_stream());
        Self { rest, account: None, may_wait: true, meter: None, reading: None }
    }

    /// Creates the body of an agent's request. It too is discarded after a refusal, because h2
    /// counts the late frames of a reset stream against the connection (`http2.rs`).
    pub fn of_agent(body: Incoming) -> (Self, Discarded) {
        let (reading, discarded) = oneshot::channel();
        let mut body = Self::new(body);
        body.reading = Some(reading);
        body.forbid_waiting();
        (body, Discarded(discarded))
    }

    /// Reports the size of each part that a handler reads.
    pub fn meter(&mut self, meter: impl Fn(usize) + Send + Sync + 'static) {
        self.meter = Some(Box::new(meter));
    }

    /// Returns how many bytes are still to come, if the sender has announced that.
    pub fn announced_bytes(&self) -> Option<u64> {
        self.rest.as_ref().map_or(Some(0), |rest| rest.size_hint().upper())
    }

    /// Sets the account in which [`read`] reserves the memory of this body.
    pub fn charge_to(&mut self, account: Account) {
        self.account = Some(account);
    }

    pub fn account(&self) -> Option<&Account> {
        self.account.as_ref()
    }

    /// Refuses the body if it finds no room at once. In HTTP/2, an unread body would use up the
    /// window of its connection, and block the keepalives and the bodies that have room.
    pub fn forbid_waiting(&mut self) {
        self.may_wait = false;
    }

    /// Reserves memory for a body that has at least `least` bytes and at most `most`. Returns how
    /// long that has taken.
    async fn reserve(&mut self, least: usize, most: usize) -> Result<Duration, NoRoom> {
        let Some(account) = self.account.as_ref().filter(|account| !account.is_small(least)) else {
            return Ok(Duration::ZERO);
        };
        let start = Instant::now();
        match self.may_wait {
            true => account.reserve_body(most).await?,
            false => account.grow_body(least)?,
        }
        Ok(start.elapsed())
    }

    pub fn is_empty(&self) -> bool {
        self.rest.is_none()
    }

    /// Returns the next part, or `None` at the end. Cancel-safe.
    pub async fn frame(&mut self) -> Option<hyper::Result<Frame<Bytes>>> {
        BodyExt::frame(self).await
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let Some(rest) = &mut self.rest else { return Poll::Ready(None) };
        let frame = ready!(Pin::new(rest).poll_frame(context));
        if let (Some(meter), Some(Ok(frame))) = (&self.meter, &frame) {
            meter(frame.data_ref().map_or(0, Bytes::len));
        }
        if !matches!(frame, Some(Ok(_))) {
            self.rest = None;
        }
        Poll::Ready(frame)
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        if let Some(mut rest) = self.rest.take()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let reading = self.reading.take();
            let discard = async move {
                while let Some(Ok(_)) = rest.frame().await {}
                drop(reading);
            };
            runtime.spawn(async { timeout(DISCARD_TIMEOUT, discard).await });
        }
    }
}

/// Refuses a body that is only a part of the content (RFC 9110, 14.5), or is compressed. Its bytes
/// would be stored in place of the content.
pub fn check_headers(headers: &HeaderMap) -> Result<(), ApiError> {
    if headers.contains_key(CONTENT_RANGE) {
        return Err(ApiError::invalid("\"Content-Range\" is not supported: send the whole body"));
    }

    for name in [CONTENT_ENCODING, TRANSFER_ENCODING] {
        let lists = headers.get_all(&name).iter().filter_map(|list| list.to_str().ok());
        let mut codings = lists.flat_map(|list| list.split(',')).map(str::trim);
        let is_compression = |it: &&str| COMPRESSIONS.iter().any(|c| c.eq_ignore_ascii_case(it));
        if let Some(coding) = codings.find(is_compression) {
            return Err(ApiError::invalid(format!(
                "\"{name}: {coding}\" is not supported: omit it, and the body is taken as it is"
            )));
        }
    }
    Ok(())
}

/// Reads a body of at most `max` bytes. `what` is the name of the body in error messages.
pub async fn read(mut body: RequestBody, max: usize, what: &str) -> Result<Bytes, ApiError> {
    let Some(rest) = &body.rest else { return Ok(Bytes::new()) };
    if rest.size_hint().lower() > max as u64 {
        return Err(ApiError::too_large(what, max, "bytes"));
    }
    let length = rest.size_hint().exact().map(|length| length as usize);
    body.reserve(length.unwrap_or(0), length.unwrap_or(max)).await?;

    let limit = limits::BODY_TIMEOUT.as_duration();
    let mut deadline = Instant::now() + limit;
    let late =
        |_| ApiError::invalid(format!("the body did not arrive within {} s", limit.as_secs()));

    let mut first = Bytes::new();
    let mut whole: Option<BytesMut> = None;
    while let Some(frame) = timeout_at(deadline, body.frame()).await.map_err(late)? {
        let frame =
            frame.map_err(|error| ApiError::invalid(format!("the body is incomplete: {error}")))?;
        let Ok(data) = frame.into_data() else { continue };
        let so_far = whole.as_ref().map_or(first.len(), BytesMut::len);
        if so_far + data.len() > max {
            return Err(ApiError::too_large(what, max, "bytes"));
        }
        if length.is_none() {
            deadline += body.reserve(so_far + data.len(), max).await?;
        }
        match &mut whole {
            Some(whole) => whole.extend_from_slice(&data),
            None if first.is_empty() => first = data,
            None => {
                let mut joined = BytesMut::with_capacity(length.unwrap_or(so_far + data.len()));
                joined.extend_from_slice(&first);
                joined.extend_from_slice(&data);
                whole = Some(joined);
            }
        }
    }
    Ok(whole.map_or(first, BytesMut::freeze))
}

/// Reads a JSON body. An empty body counts as `{}`, and so does `null`, which generated clients
/// send for an omitted body. The `Content-Type` is ignored, because curl sends the media type of
/// forms by default.
pub async fn json<T: DeserializeOwned>(body: RequestBody, max: usize) -> Result<T, ApiError> {
    let text = read(body, max, "the request").await?;
    let is_null = without_byte_order_mark(&text).trim_ascii() == b"null";
    parse_object(if is_null { b"{}".as_slice() } else { &text[..] })
}

/// Like [`json`], but refuses `null`, for a request that would succeed without doing anything.
pub async fn non_null_json<T: DeserializeOwned>(
    body: RequestBody,
    max: usize,
) -> Result<T, ApiError> {
    parse_object(&read(body, max, "the request").await?)
}

fn parse_object<T: DeserializeOwned>(text: &[u8]) -> Result<T, ApiError> {
    let text = if text.is_empty() { b"{}".as_slice() } else { without_byte_order_mark(text) };
    // serde also accepts a list with the fields in the order of the Rust type. That order may
    // change, so clients must not depend on it.
    if text.trim_ascii_start().starts_with(b"[") {
        return Err(ApiError::invalid("the JSON body: must be an object, not a list"));
    }
    let error = match json_size::parse(text) {
        Ok(request) => return Ok(request),
        Err(JsonError::Invalid(error)) => error,
        Err(JsonError::TooManyItems) => {
            let unit = format!("objects and lists, or of {ITEMS_MAX} items");
            return Err(ApiError::too_large("the request", CONTAINERS_MAX, &unit));
        }
    };
    Err(match invalid_field::<T>(text) {
        // The error about an unknown field already has its name.
        Some(field) if !error.to_string().contains(&format!("field `{field}`")) => {
            ApiError::invalid(format!("the JSON body: field `{field}`: {error}"))
        }
        _ => ApiError::invalid(format!("the JSON body: {error}")),
    })
}

/// Returns the path of the field that makes `text` an invalid `T`, such as `then[1].put.key`.
/// Tracking the path allocates for each field, so only refused bodies are parsed this way.
fn invalid_field<T: DeserializeOwned>(text: &[u8]) -> Option<String> {
    let mut parser = serde_json::Deserializer::from_slice(text);
    let error = serde_path_to_error::deserialize::<_, T>(&mut parser).err()?;

    // A syntax error between two fields belongs to neither.
    match error.path().iter().next_back()? {
        serde_path_to_error::Segment::Unknown => None,
        _ => Some(error.path().to_string()),
    }
}
