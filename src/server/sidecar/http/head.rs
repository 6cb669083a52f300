//! Limits the size of a request's head in HTTP/1.1.

use http::Request;
use hyper::server::conn::http1;
use quorumd_base::limits;

/// Returns the settings that all connections of HTTP/1.1 share.
pub fn http1_builder() -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder.max_headers(limits::HEADERS_MAX).max_header_size(limits::HEAD_BYTES_MAX);
    // This alone would not limit the head, because one read can go beyond it.
    builder.max_buf_size(limits::HEAD_BYTES_MAX);
    builder
}

/// Returns true if the target and the headers exceed the limit. This is for a port that also serves
/// HTTP/2, whose builder lacks `max_header_size`.
pub fn is_too_large<B>(request: &Request<B>) -> bool {
    let target = request.uri().path_and_query().map_or(0, |target| target.as_str().len());
    let fields = request.headers().iter().map(|(name, value)| name.as_str().len() + value.len());
    target + fields.sum::<usize>() > limits::HEAD_BYTES_MAX
}
