//! Carries the requests of a method and its responses: over gRPC with tonic, and as the JSON
//! gateway.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context as TaskContext, Poll};

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use prost::Message;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_stream::{Stream, StreamExt};
use tonic::body::Body;
use tonic::codec::CompressionEncoding;
use tonic::server::{Grpc, StreamingService, UnaryService};
use tonic::{Status, Streaming};
use tonic_prost::ProstCodec;

use super::call::{Call, Client, MESSAGE_BYTES_MAX, Protocol, Requests, ResponseSender};
use super::fault::Fault;
use super::json::{Json, json_response};
use super::large_answer::Large;

/// Reads the body of a request to the JSON gateway. Clients send it with any media type.
async fn read_json<Q: Json>(client: &Client, body: Incoming) -> Result<Q, Fault> {
    let text = client.receive(body).await?;
    let text = if text.is_empty() { Bytes::from_static(b"{}") } else { text };
    let value = serde_json::from_slice(&text).map_err(|error| Fault::invalid(error.to_string()))?;
    Q::read(&value).map_err(Fault::invalid)
}

fn grpc<A, Q>() -> Grpc<ProstCodec<A, Q>>
where
    A: Message + 'static,
    Q: Message + Default + 'static,
{
    Grpc::new(ProstCodec::default())
        .accept_compressed(CompressionEncoding::Gzip)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(usize::MAX)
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
    if call.protocol == Protocol::Grpc {
        let (parts, body) = request.into_parts();
        let body = match call.client.receive(body).await {
            Ok(body) => Full::new(body),
            Err(fault) => return Status::from(fault).into_http(),
        };
        let request = Request::from_parts(parts, body);
        let mut response = grpc::<A, Q>().unary(Unary { call: &call, method }, request).await;
        return match response.extensions_mut().remove::<Large>() {
            Some(large) => {
                encode_large(&call, large, response).await.unwrap_or_else(Status::into_http)
            }
            None => response,
        };
    }
    let text = async {
        let request = read_json(&call.client, request.into_body()).await?;
        let answer = method(call.clone(), request).await?;
        let Some(large) = Large::of(&answer) else { return Ok(answer.to_text().into()) };
        let encode = move || {
            let text = answer.to_text();
            (text.len(), text)
        };
        large.encode(&call, encode).await.map(|(room, text)| room.occupy(text.into()))
    };
    text.await.map_or_else(Fault::into_json, |text| json_response(StatusCode::OK, text))
}

/// Encodes a large response of gRPC, which tonic does when its body is read.
async fn encode_large(
    call: &Call,
    large: Large,
    response: Response<Body>,
) -> Result<Response<Body>, Status> {
    let (parts, body) = response.into_parts();
    let encode = move || (large.0, Handle::current().block_on(body.collect()));
    let (room, body) = large.encode(call, encode).await?;
    let body = body?.map_frame(move |frame| frame.map_data(|bytes| room.occupy(bytes)));
    Ok(Response::from_parts(parts, Body::new(body)))
}

struct Unary<'a, Q, F> {
    call: &'a Call,
    method: fn(Call, Q) -> F,
}

impl<Q, A, F> UnaryService<Q> for Unary<'_, Q, F>
where
    A: Message + 'static,
    F: Future<Output = Result<A, Fault>> + Send + 'static,
{
    type Response = A;
    type Future = Pin<Box<dyn Future<Output = Result<tonic::Response<A>, Status>> + Send>>;

    fn call(&mut self, request: tonic::Request<Q>) -> Self::Future {
        let answer = (self.method)(self.call.clone(), request.into_inner());
        Box::pin(async move {
            let answer = answer.await?;
            let large = Large::of(&answer);
            let mut response = tonic::Response::new(answer);
            large.map(|large| response.extensions_mut().insert(large));
            Ok(response)
        })
    }
}

/// The work of a stream, which ends with an error or without one.
type Run = Pin<Box<dyn Future<Output = Result<(), Fault>> + Send>>;

/// The responses of a stream, and the future that sends them. If the client disconnects, this is
/// dropped, and with it everything that belongs to the stream.
struct ResponseStream<A> {
    run: Option<Run>,
    answers: mpsc::Receiver<A>,
    end: Option<Fault>,
}

impl<A> ResponseStream<A> {
    fn new<F>(run: impl FnOnce(ResponseSender<A>) -> F) -> Self
    where
        F: Future<Output = Result<(), Fault>> + Send + 'static,
    {
        let (sender, answers) = mpsc::channel(1);
        Self { run: Some(Box::pin(run(sender))), answers, end: None }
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
        match self.answers.poll_recv(context) {
            Poll::Ready(Some(answer)) => Poll::Ready(Some(Ok(answer))),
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
    if call.protocol == Protocol::Grpc {
        return grpc::<A, Q>().streaming(Streamed { call, method }, request).await;
    }
    let request = match read_json(&call.client, request.into_body()).await {
        Ok(request) => Requests::Json(Some(request)),
        Err(fault) => return fault.into_json(),
    };
    // Each message is a chunk of its own, because some clients read no further than to its end.
    let line = |answer: Result<A, Fault>| {
        let message = match answer {
            Ok(answer) => format!(r#"{{"result":{}}}"#, answer.to_text()),
            Err(fault) => fault.to_message(),
        };
        Ok::<_, Infallible>(Frame::data(Bytes::from(format!("{message}\n"))))
    };
    let answers = ResponseStream::new(|answers| method(call, request, answers)).map(line);
    let mut response = Response::new(Body::new(StreamBody::new(answers)));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

struct Streamed<Q, A, F> {
    call: Call,
    method: fn(Call, Requests<Q>, ResponseSender<A>) -> F,
}

type StatusStream<A> = Pin<Box<dyn Stream<Item = Result<A, Status>> + Send>>;

impl<Q, A, F> StreamingService<Q> for Streamed<Q, A, F>
where
    A: Send + 'static,
    F: Future<Output = Result<(), Fault>> + Send + 'static,
{
    type Response = A;
    type ResponseStream = StatusStream<A>;
    type Future = std::future::Ready<Result<tonic::Response<StatusStream<A>>, Status>>;

    fn call(&mut self, request: tonic::Request<Streaming<Q>>) -> Self::Future {
        let requests = Requests::Grpc(Box::new(request.into_inner()));
        let (call, method) = (self.call.clone(), self.method);
        let answers = ResponseStream::new(|answers| method(call, requests, answers));
        let answers: StatusStream<A> = Box::pin(answers.map(|answer| answer.map_err(Status::from)));
        std::future::ready(Ok(tonic::Response::new(answers)))
    }
}
