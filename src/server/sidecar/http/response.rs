//! Creates JSON responses, and the headers that name the revision and epoch of a response.

use bytes::Bytes;
use http::header::{CONTENT_TYPE, ETAG};
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};
use quorumd_base::{Epoch, Revision};
use quorumd_client::messages::write_json_line;
use quorumd_engine::replica::View;
use serde::Serialize;

use super::stream::Body;

/// The header with the store's revision that a response reflects.
pub const REVISION: HeaderName = HeaderName::from_static("quorumd-revision");
/// The header with the epoch that this revision belongs to.
pub const EPOCH: HeaderName = HeaderName::from_static("quorumd-epoch");

/// The version of the store that a response reflects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreVersion {
    pub revision: Revision,
    /// The epoch that the revision belongs to.
    pub epoch: Epoch,
}

impl StoreVersion {
    /// Returns the version of the current state.
    pub fn of(view: &View) -> Self {
        Self { revision: view.machine.revision(), epoch: view.machine.epoch() }
    }
}

/// Adds the headers with revision and epoch.
pub fn stamp(headers: &mut HeaderMap, stamp: StoreVersion) {
    headers.insert(REVISION, number(stamp.revision.get()));
    headers.insert(EPOCH, number(stamp.epoch.get()));
}

/// Returns a number as the value of a header, with one allocation. `HeaderValue::from` needs two.
pub fn number(number: u64) -> HeaderValue {
    HeaderValue::from_str(itoa::Buffer::new().format(number)).expect("digits are a legal header")
}

/// Returns a JSON response that reflects the version `store_version`.
pub fn json<T: Serialize>(
    status: StatusCode,
    value: &T,
    store_version: StoreVersion,
) -> Response<Body> {
    encoded_json(status, encode(value), store_version)
}

/// Returns the body of a JSON response.
pub fn encode<T: Serialize>(value: &T) -> Bytes {
    let mut text = Vec::with_capacity(128);
    write_json_line(&mut text, value).expect("the types of the API can be serialized");
    text.into()
}

/// Like [`json`], with a body from [`encode`].
pub fn encoded_json(
    status: StatusCode,
    body: Bytes,
    store_version: StoreVersion,
) -> Response<Body> {
    let mut response = Response::new(Body::full(body));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    stamp(headers, store_version);
    response
}

/// Adds the entity tag of a key that `revision` last changed.
pub fn etag(headers: &mut HeaderMap, revision: Revision) {
    let quoted = ["\"", itoa::Buffer::new().format(revision.get()), "\""].concat();
    let tag = HeaderValue::try_from(quoted);
    headers.insert(ETAG, tag.expect("digits in quotes are a legal header"));
}

/// Returns a response with text of this media type.
pub fn text(text: impl Into<Bytes>, media_type: HeaderValue) -> Response<Body> {
    let mut response = Response::new(Body::full(text));
    response.headers_mut().insert(CONTENT_TYPE, media_type);
    response
}
