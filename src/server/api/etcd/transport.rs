//! Carries the requests of a method and its responses, over gRPC and as the JSON gateway.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context as TaskContext, Poll, ready};

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, Version};
use http_body_util::{Full, StreamBody};
use hyper::body::{Frame, Incoming};
use prost::Message;
use quorumd_base::limits;
use tokio::sync::mpsc;
use tokio_stream::Stream;
use tonic::Status;
use tonic::body::Body;

use super::call::{Call, Protocol, Requests, ResponseSender};
use super::wire::decode::{from_grpc, from_json};
use super::wire::encode::{Encoding, Measured};
use super::wire::fault::{Fault, TIMED_OUT};
use super::wire::json::{Json, json_response};
use crate::sidecar::http::body::{self, RequestBody};
use crate::sidecar::http::memory::Account;

/// Maximum size of a message from a client. A transaction may contain a largest request and its
/// headers.
const MESSAGE_BYTES_MAX: usize = 2 * limits::REQUEST_BYTES_MAX;
/// The same in a stream, where a message has at most two keys.
const STREAM_MESSAGE_BYTES_MAX: usize = 4 * limits::KEY_BYTES_MAX;
/// Size up to which the small messages of a gRPC stream are joined into one frame.
const BATCH_BYTES: usize = 8 * 1024;

/// Receives the only message of a request.
async fn receive<Q>(call: &Call, request: Request<Incoming>, bytes_max: usize) -> Result<Q, Fault>
where
    Q: Message + Json + 'static,
{
    let (parts, body) = request.into_parts();
    let mut body = RequestBody::new(body);
    body.charge_to(call.account.clone());
    if parts.version == Version::HTTP_2 {
        body.forbid_waiting();
    }
    let bytes = body::read(body, bytes_max, "the request").await?;
    if call.protocol == Protocol::Json {
        return from_json(&bytes);
    }

    let mut messages = from_grpc::<Q>(&parts.headers, Body::new(Full::new(bytes)), bytes_max)?;
    let message = messages.message().await?;
    let message = message.ok_or_else(|| Status::internal("the request has no message"))?;

    // The message may have been compressed.
    call.account.grow_body(message.encoded_len())?;
    Ok(message)
}

/// Runs a method with one request and one response.
pub(super) async fn unary<Q, A, F>(
    call: Call,
    request: Request<Incoming>,
    method: fn(Call, Q) -> F,
) -> Response<Body>
where
    Q: Message + Json + 'static,
    A: Message + Json + 'static,
    F: Future<Output = Result<A, Fault>> + Send + 'static,
{
    let encoding = if call.protocol == Protocol::Grpc { Encoding::Grpc } else { Encoding::Json };
    let account = &call.account;
    let encoded = async {
        let request = receive(&call, request, MESSAGE_BYTES_MAX).await?;
        let response = Measured::new(method(call.clone(), request).await?, encoding);
        if account.is_small(response.bytes) {
            return Ok(Bytes::from(response.encode()));
        }

        // The fault leaves the outcome open, because the request may have written.
        account.release_body();
        let room = account.response(response.bytes, account.deadline()).await;
        let (room, encoded) = response.encode_in(room.map_err(|_| TIMED_OUT)?).await?;
        Ok::<_, Fault>(account.occupy(room, encoded))
    };
    match encoded.await {
        Ok(message) if encoding == Encoding::Grpc => {
            let frames = [Frame::data(message), trailers(Status::ok(""))];
            respond(encoding, tokio_stream::iter(frames.map(Ok)))
        }
        Ok(text) => json_response(StatusCode::OK, text),
        Err(fault) => failure(&call, fault),
    }
}

/// Returns the response to a request that has failed.
pub(super) fn failure(call: &Call, fault: Fault) -> Response<Body> {
    match call.protocol {
        Protocol::Grpc => {
            let mut response = Status::from(fault).into_http();
            let accepted = HeaderValue::from_static("gzip,identity");
            response.headers_mut().insert("grpc-accept-encoding", accepted);
            response
        }
        Protocol::Json => fault.into_json(),
    }
}

fn respond(
    encoding: Encoding,
    frames: impl Stream<Item = Result<Frame<Bytes>, Infallible>> + Send + 'static,
) -> Response<Body> {
    let media_type = match encoding {
        Encoding::Grpc => "application/grpc",
        Encoding::Json | Encoding::JsonLine => "application/json",
    };
    let mut response = Response::new(Body::new(StreamBody::new(frames)));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    response
}

fn trailers(status: Status) -> Frame<Bytes> {
    let mut headers = HeaderMap::new();
    status.add_header(&mut headers).expect("a percent-encoded text is a legal header");
    Frame::trailers(headers)
}

/// The work of a stream, which ends with an error or without one.
type Run = Pin<Box<dyn Future<Output = Result<(), Fault>> + Send>>;

/// The responses of a stream, and the future that sends them. If the client disconnects, this is
/// dropped, and with it everything that belongs to the stream.
struct ResponseStream<A> {
    run: Option<Run>,
    responses: mpsc::Receiver<A>,
    end: Option<Fault>,
}

impl<A> ResponseStream<A> {
    fn new<F>(run: impl FnOnce(ResponseSender<A>) -> F) -> Self
    where
        F: Future<Output = Result<(), Fault>> + Send + 'static,
    {
        let (sender, responses) = mpsc::channel(1);
        Self { run: Some(Box::pin(run(sender))), responses, end: None }
    }
}

impl<A> Stream for ResponseStream<A> {
    type Item = Result<A, Fault>;

    fn poll_next(
        mut self: Pin<&mut Self>,
        context: &mut TaskContext<'_>,
    ) -> Poll<Option<Self::Item>> {
        if let Some(run) = &mut self.run
            && let Poll::Ready(end) = run.as_mut().poll(context)
        {
            self.run = None;
            self.end = end.err();
        }
        match self.responses.poll_recv(context) {
            Poll::Ready(Some(response)) => Poll::Ready(Some(Ok(response))),
            Poll::Ready(None) => Poll::Ready(self.end.take().map(Err)),
            Poll::Pending => Poll::Pending,
        }
    }
}

/// Runs a method with a stream of requests and a stream of responses.
pub(super) async fn stream<Q, A, F>(
    call: Call,
    request: Request<Incoming>,
    method: fn(Call, Requests<Q>, ResponseSender<A>) -> F,
) -> Response<Body>
where
    Q: Message + Json + 'static,
    A: Message + Json + 'static,
    F: Future<Output = Result<(), Fault>> + Send + 'static,
{
    let (requests, encoding) = match call.protocol {
        Protocol::Grpc => {
            let (parts, body) = request.into_parts();
            let body = Body::new(RequestBody::new(body));
            let messages = from_grpc(&parts.headers, body, STREAM_MESSAGE_BYTES_MAX);
            (messages.map(|messages| Requests::Grpc(Box::new(messages))), Encoding::Grpc)
        }
        Protocol::Json => {
            let message = receive(&call, request, STREAM_MESSAGE_BYTES_MAX).await;
            (message.map(|message| Requests::Json(Some(message))), Encoding::JsonLine)
        }
    };
    let requests = match requests {
        Ok(requests) => requests,
        Err(fault) => return failure(&call, fault),
    };

    let account = call.account.clone();
    account.release_body();
    let responses = ResponseStream::new(|responses| method(call, requests, responses));
    respond(encoding, Frames { responses, encoding, account, next: Next::Response })
}

/// The body of a stream.
struct Frames<A> {
    responses: ResponseStream<A>,
    encoding: Encoding,
    account: Account,
    next: Next,
}

/// What a stream sends next.
enum Next {
    Response,
    /// A message that waits for room, or is being encoded.
    Large(Pin<Box<dyn Future<Output = Result<Bytes, Fault>> + Send>>),
    /// The last frame, until it is sent.
    End(Option<Frame<Bytes>>),
}

impl<A: Message + Json + 'static> Frames<A> {
    /// Returns the small messages that are ready, and notes what follows them.
    fn take_small(&mut self, context: &mut TaskContext<'_>) -> Vec<u8> {
        // In JSON, each message is a chunk, because some clients read no further than to its end.
        let batch_bytes = if self.encoding == Encoding::Grpc { BATCH_BYTES } else { 1 };
        let mut batch = Vec::new();
        while batch.len() < batch_bytes
            && matches!(self.next, Next::Response)
            && let Poll::Ready(response) = Pin::new(&mut self.responses).poll_next(context)
        {
            let response = match response {
                Some(Ok(response)) => Measured::new(response, self.encoding),
                end => {
                    self.end(end.and_then(Result::err));
                    break;
                }
            };
            if self.account.is_small(response.bytes) {
                batch.append(&mut response.encode());
                continue;
            }

            let account = self.account.clone();
            self.next = Next::Large(Box::pin(async move {
                let room = account.message(response.bytes).await;
                let (room, encoded) = response.encode_in(room).await?;
                Ok::<_, Fault>(account.occupy_message(room, encoded))
            }));
        }
        batch
    }

    fn end(&mut self, fault: Option<Fault>) {
        self.next = Next::End(match self.encoding {
            Encoding::Grpc => Some(trailers(fault.map_or(Status::ok(""), Status::from))),
            _ => fault.map(|fault| Frame::data(format!("{}\n", fault.to_message()).into())),
        });
    }
}

impl<A: Message + Json + 'static> Stream for Frames<A> {
    type Item = Result<Frame<Bytes>, Infallible>;

    fn poll_next(
        mut self: Pin<&mut Self>,
        context: &mut TaskContext<'_>,
    ) -> Poll<Option<Self::Item>> {
        let batch = self.take_small(context);
        if !batch.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(batch.into()))));
        }

        if let Next::Large(encoding) = &mut self.next {
            match ready!(encoding.as_mut().poll(context)) {
                Ok(message) => {
                    self.next = Next::Response;
                    return Poll::Ready(Some(Ok(Frame::data(message))));
                }
                Err(fault) => self.end(Some(fault)),
            }
        }
        match &mut self.next {
            Next::End(last) => Poll::Ready(last.take().map(Ok)),
            _ => Poll::Pending,
        }
    }
}
