//! Writes messages to a stream as frames, and reads them back: length, kind, checksum, content.
//!
//! ```text
//! 0        4      5          9
//! | length | kind | checksum | content ... |
//! ```
//!
//! `length` counts only the content, and is checked against a limit before memory is allocated. The
//! checksum is a CRC-32 (IEEE) over kind and content. All numbers are little-endian. TLS already
//! protects against attackers; the checksum detects our own bugs. `peer.rs`, `hello.rs` and
//! `join.rs` define the content.

use bytes::{Buf, Bytes, BytesMut};
use quorumd_base::limits;

use super::codec::{Reader, Value, Writer};
use super::peer::{assert_complete, read_peer, write_peer};
use super::seal::checksum;
use super::{Hello, HelloAnswer, JoinAnswer, JoinRequest, PeerMessage, WireError};

pub(super) const HEAD_BYTES: usize = 4 + 1 + 4;

// The kinds of frames that are not a [`PeerMessage`]. `fragment.rs` has three more.
const HELLO: u8 = 0x01;
const HELLO_RESPONSE: u8 = 0x02;
const JOIN_REQUEST: u8 = 0x03;
const JOIN_RESPONSE: u8 = 0x04;

/// Encodes one message as one frame.
///
/// Panics if the content is longer than [`limits::FRAME_BYTES_MAX`]: callers limit the length of a
/// message.
pub fn encode_frame(message: &PeerMessage) -> Bytes {
    let mut buffer = BytesMut::new();
    encode_frame_into(message, &mut buffer);
    buffer.freeze()
}

/// Appends one message as one frame to `buffer`, which grows at most once. Payloads are copied only
/// once, into the buffer. Panics as [`encode_frame`] does.
pub fn encode_frame_into(message: &PeerMessage, buffer: &mut BytesMut) {
    assert_complete(message);
    write_peer(message, buffer);
}

/// Reads messages from the byte stream of one accepted connection.
#[derive(Debug, Default)]
pub struct FrameDecoder {
    failed: Option<WireError>,
}

impl FrameDecoder {
    /// Returns a decoder for a stream that begins with a frame.
    pub fn new() -> Self {
        Self::default()
    }

    /// Removes the next frame from `buffer` and returns its message. Returns `None` if the frame is
    /// not complete yet. Payloads are slices of the buffer and keep all of it in memory: copy a
    /// small payload that is kept for long.
    ///
    /// After an error it is unknown where the next frame begins, so every later call returns the
    /// same error.
    pub fn next(&mut self, buffer: &mut BytesMut) -> Option<Result<PeerMessage, WireError>> {
        if let Some(error) = self.failed {
            return Some(Err(error));
        }
        let message = match read_frame(buffer, limits::FRAME_BYTES_MAX) {
            Ok(None) => return None,
            Ok(Some((kind, content))) => read_peer(kind, &content),
            Err(error) => Err(error),
        };
        self.failed = message.as_ref().err().copied();
        Some(message)
    }
}

/// Encodes the first frame of a connection. Panics if it is longer than
/// [`limits::HELLO_BYTES_MAX`], which cannot happen with valid names.
pub fn encode_hello(hello: &Hello) -> Bytes {
    let frame = single_frame(HELLO, hello);
    let length = frame.len();
    assert!(length <= HEAD_BYTES + limits::HELLO_BYTES_MAX, "a hello of {length} bytes");
    frame
}

/// Encodes the response to a hello as one frame.
pub fn encode_hello_answer(response: &HelloAnswer) -> Bytes {
    single_frame(HELLO_RESPONSE, response)
}

/// Encodes a request for a certificate as one frame.
pub fn encode_join_request(request: &JoinRequest) -> Bytes {
    single_frame(JOIN_REQUEST, request)
}

/// Encodes the response to a request for a certificate as one frame.
pub fn encode_join_answer(response: &JoinAnswer) -> Bytes {
    single_frame(JOIN_RESPONSE, response)
}

fn single_frame(kind: u8, message: &impl Value) -> Bytes {
    let mut buffer = BytesMut::new();
    write_frame(kind, &mut buffer, |out| message.write(out));
    buffer.freeze()
}

/// Removes a hello from `buffer` and returns it, or `None` if it is not complete yet. Its limit is
/// [`limits::HELLO_BYTES_MAX`], because the dialer may not be a member.
pub fn read_hello(buffer: &mut BytesMut) -> Result<Option<Hello>, WireError> {
    read_single_frame(buffer, HELLO, limits::HELLO_BYTES_MAX)
}

/// Removes the response to a hello from `buffer` and returns it, or `None` if it is not complete
/// yet. It may be as long as any frame, because it may list the members of the cluster, and the
/// responding node has already shown its certificate.
pub fn read_hello_answer(buffer: &mut BytesMut) -> Result<Option<HelloAnswer>, WireError> {
    read_single_frame(buffer, HELLO_RESPONSE, limits::FRAME_BYTES_MAX)
}

/// Removes a request for a certificate from `buffer` and returns it, or `None` if it is not
/// complete yet. Its limit is [`limits::JOIN_REQUEST_BYTES_MAX`], because the sender is unknown.
pub fn read_join_request(buffer: &mut BytesMut) -> Result<Option<JoinRequest>, WireError> {
    read_single_frame(buffer, JOIN_REQUEST, limits::JOIN_REQUEST_BYTES_MAX)
}

/// Removes the response to a request for a certificate from `buffer` and returns it, or `None` if
/// it is not complete yet.
pub fn read_join_answer(buffer: &mut BytesMut) -> Result<Option<JoinAnswer>, WireError> {
    read_single_frame(buffer, JOIN_RESPONSE, limits::JOIN_ANSWER_BYTES_MAX)
}

fn read_single_frame<T: Value>(
    buffer: &mut BytesMut,
    expected: u8,
    limit: usize,
) -> Result<Option<T>, WireError> {
    match read_frame(buffer, limit)? {
        Some((kind, content)) if kind == expected => Reader::lenient(&content).message().map(Some),
        Some(_) => Err(WireError::UnknownKind("frame")),
        None => Ok(None),
    }
}

/// Decodes a hello from exactly one frame.
pub fn decode_hello(frame: &[u8]) -> Result<Hello, WireError> {
    decode_one_frame(frame, limits::HELLO_BYTES_MAX, read_hello)
}

/// Decodes the response to a hello from exactly one frame.
pub fn decode_hello_answer(frame: &[u8]) -> Result<HelloAnswer, WireError> {
    decode_one_frame(frame, limits::FRAME_BYTES_MAX, read_hello_answer)
}

fn decode_one_frame<T>(
    frame: &[u8],
    limit: usize,
    read: fn(&mut BytesMut) -> Result<Option<T>, WireError>,
) -> Result<T, WireError> {
    if frame.len() > HEAD_BYTES + limit {
        return Err(WireError::TooLong { limit });
    }
    let mut buffer = BytesMut::from(frame);
    let value = read(&mut buffer)?.ok_or(WireError::Truncated)?;
    if buffer.is_empty() { Ok(value) } else { Err(WireError::Malformed("bytes after the frame")) }
}

/// Appends a frame to `buffer`, which grows at most once. `write` writes the content.
pub(super) fn write_frame(kind: u8, buffer: &mut BytesMut, write: impl Fn(&mut Writer)) {
    let start = buffer.len();
    Writer::append(buffer, &[0, 0, 0, 0, kind, 0, 0, 0, 0], write);
    let (head, content) = buffer[start..].split_at_mut(HEAD_BYTES);
    let length = content.len();
    let limit = limits::FRAME_BYTES_MAX;
    assert!(length <= limit, "a message of {length} bytes is longer than a frame of {limit}");
    head[..4].copy_from_slice(&(length as u32).to_le_bytes());
    head[5..].copy_from_slice(&checksum(&[&[kind], content]).to_le_bytes());
}

/// Removes the first frame from `buffer` and returns its kind and content, or `None` if it is not
/// complete yet.
pub(super) fn read_frame(
    buffer: &mut BytesMut,
    limit: usize,
) -> Result<Option<(u8, Bytes)>, WireError> {
    let Some(head) = buffer.first_chunk::<HEAD_BYTES>() else {
        return Ok(None);
    };
    let [l0, l1, l2, l3, kind, sum @ ..] = *head;
    let length = u32::from_le_bytes([l0, l1, l2, l3]) as usize;
    if length > limit {
        return Err(WireError::TooLong { limit });
    }
    if buffer.len() < HEAD_BYTES + length {
        return Ok(None);
    }
    buffer.advance(HEAD_BYTES);
    let content = buffer.split_to(length).freeze();
    if checksum(&[&[kind], &content]) != u32::from_le_bytes(sum) {
        return Err(WireError::Checksum);
    }
    Ok(Some((kind, content)))
}
