//! Sends response bodies: either all bytes at once, or a stream of messages as NDJSON or
//! Server-Sent Events.
//!
//! A stream is a future that creates one message at a time. It continues only after the connection
//! has taken the last message. So a slow reader costs one message here and the bounded buffer of
//! its connection, and delays nobody else. When the peer disconnects, the future is dropped with
//! all guards that it owns.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use quorumd_base::lock;
use quorumd_client::messages::write_json_line;
use serde::Serialize;

use super::params::prefers;

/// The body of a response.
pub enum Body {
    /// The whole body.
    Full(Bytes),
    /// Messages, sent as they are created.
    Stream(Box<MessageStream>),
}

/// A running stream.
pub struct MessageStream {
    run: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    slot: Slot,
}

/// Holds one message on its way from the stream's future to the connection. The same task polls
/// both, so nobody must be woken and the lock is never contended.
type Slot = Arc<Mutex<Option<Bytes>>>;

impl Body {
    /// Returns a body with these bytes.
    pub fn full(bytes: impl Into<Bytes>) -> Self {
        Self::Full(bytes.into())
    }

    /// Returns an empty body.
    pub fn empty() -> Self {
        Self::Full(Bytes::new())
    }

    /// Returns a body with all messages that `run` sends.
    pub fn stream<F, R>(run: F) -> Self
    where
        F: FnOnce(MessageSender) -> R,
        R: Future<Output = ()> + Send + 'static,
    {
        let slot = Slot::default();
        let run = run(MessageSender { slot: slot.clone() });
        Self::Stream(Box::new(MessageStream { run: Some(Box::pin(run)), slot }))
    }
}

impl HttpBody for Body {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        match self.get_mut() {
            Self::Full(bytes) if bytes.is_empty() => Poll::Ready(None),
            Self::Full(bytes) => Poll::Ready(Some(Ok(Frame::data(std::mem::take(bytes))))),
            Self::Stream(stream) => stream.poll(context).map(|next| next.map(Frame::data).map(Ok)),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Full(bytes) => bytes.is_empty(),
            Self::Stream(stream) => stream.run.is_none(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Full(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Self::Stream(_) => SizeHint::default(),
        }
    }
}

impl MessageStream {
    /// Calls `ended` after the connection has taken the last message.
    pub fn at_end(&mut self, ended: impl FnOnce() + Send + 'static) {
        let Some(run) = self.run.take() else { return ended() };
        self.run = Some(Box::pin(async move {
            run.await;
            ended();
        }));
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        let Some(run) = &mut self.run else { return Poll::Ready(None) };
        let ended = run.as_mut().poll(context).is_ready();
        if ended {
            self.run = None;
        }
        let message = lock(&self.slot).take();
        match message {
            Some(message) => Poll::Ready(Some(message)),
            None if ended => Poll::Ready(None),
            None => Poll::Pending,
        }
    }
}

/// Sends the messages of a stream to its connection.
pub struct MessageSender {
    slot: Slot,
}

impl MessageSender {
    /// Sends a message, and waits until the connection has taken it.
    pub async fn send(&self, message: Bytes) {
        let mut message = Some(message);
        // No waker is needed: the connection takes the message, and polls again when it has room.
        std::future::poll_fn(|_| {
            let mut slot = lock(&self.slot);
            if slot.is_some() {
                return Poll::Pending;
            }
            match message.take() {
                Some(message) => {
                    *slot = Some(message);
                    Poll::Pending
                }
                None => Poll::Ready(()),
            }
        })
        .await;
    }
}

/// The format of the messages in a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Framing {
    /// One JSON document per line.
    Ndjson,
    /// Server-Sent Events (WHATWG HTML, section 9.2).
    Sse,
}

impl Framing {
    /// Returns the format that the caller requested; NDJSON by default.
    pub fn of(headers: &HeaderMap) -> Self {
        let is_sse = prefers(headers, "text/event-stream", "application/x-ndjson");
        if is_sse { Self::Sse } else { Self::Ndjson }
    }

    /// Returns true if the caller requested a stream by its media type.
    pub fn is_stream_requested(headers: &HeaderMap) -> bool {
        let streams = ["application/x-ndjson", "text/event-stream"];
        streams.iter().any(|stream| prefers(headers, stream, "application/json"))
    }

    /// Encodes a message. `id` is the revision after which another stream can resume.
    pub fn encode<T: Serialize>(self, id: Option<u64>, message: &T) -> Bytes {
        let mut text = Vec::with_capacity(256);
        if self == Self::Sse {
            if let Some(id) = id {
                text.extend_from_slice(format!("id: {id}\n").as_bytes());
            }
            text.extend_from_slice(b"data: ");
        }
        write_json_line(&mut text, message).expect("the types of the API can be serialized");
        if self == Self::Sse {
            text.push(b'\n');
        }
        Bytes::from(text)
    }

    /// Returns the response for a stream.
    pub fn response(self, status: StatusCode, body: Body) -> Response<Body> {
        let mut response = Response::new(body);
        *response.status_mut() = status;
        let media_type = match self {
            Self::Ndjson => HeaderValue::from_static("application/x-ndjson"),
            Self::Sse => HeaderValue::from_static("text/event-stream"),
        };
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, media_type);
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        // nginx would otherwise pass the messages on only when its buffer is full.
        headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
        response
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Context, Poll, Waker};

    use bytes::Bytes;
    use hyper::body::Body as _;
    use serde_json::json;

    use super::{Body, Framing};

    fn poll(body: &mut Body) -> Poll<Option<Bytes>> {
        let mut context = Context::from_waker(Waker::noop());
        Pin::new(body).poll_frame(&mut context).map(|frame| {
            frame.map(|frame| frame.unwrap().into_data().expect("streams send only data frames"))
        })
    }

    /// The next message is created only when the connection polls for it. So the reader determines
    /// the speed.
    #[test]
    fn the_reader_sets_the_pace_and_its_end_drops_the_future() {
        let made = Arc::new(AtomicUsize::new(0));
        let counter = made.clone();
        let mut body = Body::stream(|sender| async move {
            for number in 0..3_u8 {
                counter.fetch_add(1, Ordering::Relaxed);
                sender.send(Bytes::from(vec![number])).await;
            }
            std::future::pending::<()>().await;
        });
        assert_eq!(made.load(Ordering::Relaxed), 0);
        for number in 0..3_u8 {
            assert_eq!(poll(&mut body), Poll::Ready(Some(Bytes::from(vec![number]))));
            assert_eq!(made.load(Ordering::Relaxed), usize::from(number) + 1);
        }
        assert_eq!(poll(&mut body), Poll::Pending);
        assert_eq!(Arc::strong_count(&made), 2);
        drop(body);
        assert_eq!(Arc::strong_count(&made), 1, "the future was not dropped");
    }

    #[test]
    fn a_stream_ends_after_its_last_message() {
        let mut body = Body::stream(|sender| async move { sender.send(Bytes::from("a")).await });
        assert!(!body.is_end_stream());
        assert_eq!(poll(&mut body), Poll::Ready(Some(Bytes::from("a"))));
        assert_eq!(poll(&mut body), Poll::Ready(None));
        assert!(body.is_end_stream());
        assert!(Body::empty().is_end_stream());
    }

    #[test]
    fn framings() {
        let message = json!({"a": "x\ny"});
        assert_eq!(Framing::Ndjson.encode(Some(4), &message), "{\"a\":\"x\\ny\"}\n");
        assert_eq!(Framing::Sse.encode(Some(4), &message), "id: 4\ndata: {\"a\":\"x\\ny\"}\n\n");
        assert_eq!(Framing::Sse.encode(None, &message), "data: {\"a\":\"x\\ny\"}\n\n");
    }
}
