//! Makes the body and the response of every request count against the memory (`memory.rs`).

use http::{Method, Response};

use super::memory::{Account, LARGE_BYTES, NoRoom, Room, fits};
use super::problem::ApiError;
use super::request::ApiRequest;
use super::stream::Body;

/// Marks a response that has its room.
#[derive(Clone, Copy)]
struct Counted;

/// Handles a request with `handle`, and finds room for its response. A read that has to wait for
/// that room is repeated with `handle_again`, which must not wait for a turn to scan.
pub async fn within_memory<F, G>(
    mut request: ApiRequest,
    handle: impl FnOnce(ApiRequest) -> F,
    handle_again: impl Fn(ApiRequest) -> G,
) -> Response<Body>
where
    F: Future<Output = Response<Body>>,
    G: Future<Output = Response<Body>>,
{
    let account = request.account();
    request.body.charge_to(account.clone());
    let is_read = matches!(request.parts.method, Method::GET | Method::HEAD);
    let read = is_read.then(|| request.without_body());

    let response = handle(request).await;
    let bytes = uncounted_bytes(&response);
    if let Some(room) = account.try_response(bytes) {
        return occupy(&account, room, response);
    }

    // A write that has succeeded must say so. Those with unbounded results use `fit`.
    if !is_read && response.status().is_success() {
        return response;
    }
    drop(response);
    let Some(read) = read else { return ApiError::from(NoRoom).with_applied().into_response() };

    let repeated = Box::pin(repeat(&account, bytes, read, handle_again)).await;
    repeated.unwrap_or_else(|no_room| ApiError::from(no_room).into_response())
}

/// Waits for room and reads again, so that a waiting read keeps nothing in memory.
async fn repeat<F>(
    account: &Account,
    mut bytes: usize,
    read: ApiRequest,
    handle: impl Fn(ApiRequest) -> F,
) -> Result<Response<Body>, NoRoom>
where
    F: Future<Output = Response<Body>>,
{
    let deadline = account.deadline();
    loop {
        let room = account.response(bytes, deadline).await?;
        let response = handle(read.without_body()).await;

        // Without some tolerance, a response that keeps growing would never fit.
        let reserved = bytes;
        bytes = uncounted_bytes(&response);
        if fits(bytes, reserved) {
            return Ok(occupy(account, room, response));
        }
    }
}

/// Waits for room for a response of about this size, and then encodes the response.
pub async fn fit(
    account: &Account,
    mut estimate: usize,
    encode: impl Fn() -> Response<Body>,
) -> Result<Response<Body>, NoRoom> {
    loop {
        let (room, response) = if account.is_small(estimate) {
            (Room::Uncounted, encode())
        } else {
            let room = account.response(estimate, account.deadline()).await?;
            (room, in_turn(account, &encode).await)
        };

        // Escapes can make a value six times as long.
        let bytes = uncounted_bytes(&response);
        if fits(bytes, estimate) {
            return Ok(occupy(account, room, response));
        }
        estimate = bytes;
    }
}

/// Encodes a response that may be large, without holding up other connections.
pub async fn in_turn(account: &Account, encode: impl FnOnce() -> Response<Body>) -> Response<Body> {
    account.in_turn(encode, uncounted_bytes).await
}

/// Streams find room for each of their messages.
fn uncounted_bytes(response: &Response<Body>) -> usize {
    match response.body() {
        Body::Full(bytes) if response.extensions().get::<Counted>().is_none() => bytes.len(),
        _ => 0,
    }
}

fn occupy(account: &Account, room: Room, mut response: Response<Body>) -> Response<Body> {
    if let Body::Full(bytes) = response.body_mut()
        && bytes.len() >= LARGE_BYTES
    {
        *bytes = account.occupy(room, std::mem::take(bytes));
        response.extensions_mut().insert(Counted);
    }
    response
}
