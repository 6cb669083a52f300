//! Encodes responses for gRPC and for the JSON gateway, after they have found room in memory.
//!
//! tonic's encoder is not used, because its buffer keeps the size of a stream's largest message.

use bytes::{BufMut, Bytes};
use prost::Message;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

use super::fault::{BEYOND_GRPC, Fault, TIMED_OUT};
use super::json::Json;
use crate::sidecar::http::memory::{LARGE_BYTES, Room, VALUE_RESPONSE_BYTES_MAX};

/// The flag for compression, and the length.
const GRPC_HEAD_BYTES: usize = 5;
const LINE_START: &str = r#"{"result":"#;
const LINE_END: &str = "}\n";

/// Limit the threads that encode, so that a value does not wait for a list.
static VALUE_ENCODERS: Semaphore = Semaphore::const_new(2);
static LIST_ENCODERS: Semaphore = Semaphore::const_new(2);

/// The form in which a response is sent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Encoding {
    Grpc,
    Json,
    /// A message in a stream of the JSON gateway.
    JsonLine,
}

/// A response whose size is known. Its keys and values still share the memory of the store.
pub(crate) struct Measured<A> {
    response: A,
    encoding: Encoding,
    pub(crate) bytes: usize,
}

impl<A: Message + Json + 'static> Measured<A> {
    pub(crate) fn new(response: A, encoding: Encoding) -> Self {
        let bytes = match encoding {
            Encoding::Grpc => GRPC_HEAD_BYTES + response.encoded_len(),
            Encoding::Json => response.text_bytes(),
            Encoding::JsonLine => LINE_START.len() + response.text_bytes() + LINE_END.len(),
        };
        Self { response, encoding, bytes }
    }

    pub(crate) fn encode(self) -> Vec<u8> {
        let (start, end) = match self.encoding {
            Encoding::Grpc => return self.encode_grpc(),
            Encoding::Json => ("", ""),
            Encoding::JsonLine => (LINE_START, LINE_END),
        };
        let mut text = String::with_capacity(self.bytes);
        text.push_str(start);
        self.response.write(&mut text);
        text.push_str(end);
        text.into_bytes()
    }

    fn encode_grpc(self) -> Vec<u8> {
        let mut message = Vec::with_capacity(self.bytes);
        message.put_u8(0);
        message.put_u32((self.bytes - GRPC_HEAD_BYTES) as u32);
        self.response.encode_raw(&mut message);
        message
    }

    /// Encodes a large response on another thread, because that can take so long that holders on
    /// this one would lose their locks. A fault leaves the outcome of the request open.
    pub(crate) async fn encode_in(self, room: Room) -> Result<(Room, Bytes), Fault> {
        let encoders = match self.bytes {
            ..LARGE_BYTES => return Ok((room, self.encode().into())),
            LARGE_BYTES..=VALUE_RESPONSE_BYTES_MAX => &VALUE_ENCODERS,
            bytes if u32::try_from(bytes).is_ok() => &LIST_ENCODERS,
            _ => return Err(BEYOND_GRPC),
        };

        // The thread owns the room, because it goes on if the client leaves.
        let turn = encoders.acquire().await;
        let encoding = spawn_blocking(move || {
            let _turn = turn;
            (self.encode(), room)
        });
        let (encoded, room) = encoding.await.map_err(|_| TIMED_OUT)?;
        Ok((room, encoded.into()))
    }
}
