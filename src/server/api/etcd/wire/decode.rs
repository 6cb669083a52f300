//! Decodes the requests of gRPC and of the JSON gateway, into not much more memory than their size.

use std::any::TypeId;
use std::marker::PhantomData;

use bytes::Buf;
use http::HeaderMap;
use prost::Message;
use prost::encoding::{DecodeContext, WireType, decode_key, skip_field};
use quorumd_base::limits;
use tonic::body::Body;
use tonic::codec::{CompressionEncoding, DecodeBuf, Decoder};
use tonic::{Status, Streaming};

use super::fault::{Fault, TOO_LARGE, TOO_MANY_OPERATIONS};
use super::json::Json;
use super::messages::TxnRequest;
use crate::sidecar::http::json_size::{self, JsonError};

/// Maximum number of fields in a request and in its nested transactions. A comparison is one field,
/// and an operation two. Decoded, the two bytes of an empty operation take about 400.
const FIELDS_MAX: usize = limits::TXN_OPERATIONS_MAX + 4 * limits::TXN_NESTED_OPERATIONS_MAX;

/// Reads a request to the JSON gateway. Clients send it with any media type.
pub(crate) fn from_json<Q: Json + 'static>(text: &[u8]) -> Result<Q, Fault> {
    match json_size::parse(if text.is_empty() { b"{}" } else { text }) {
        Ok(value) => Q::read(&value).map_err(Fault::invalid),
        Err(JsonError::Invalid(error)) => Err(Fault::invalid(error.to_string())),
        Err(JsonError::TooManyItems) => Err(Shape::of::<Q>().too_many_fields()),
    }
}

/// Returns the messages in the body of a gRPC request.
pub(crate) fn from_grpc<Q: Message + Default + 'static>(
    headers: &HeaderMap,
    body: Body,
    bytes_max: usize,
) -> Result<Streaming<Q>, Fault> {
    let encoding = match headers.get("grpc-encoding").map(http::HeaderValue::as_bytes) {
        None | Some(b"identity") => None,
        Some(b"gzip") => Some(CompressionEncoding::Gzip),
        Some(_) => return Err(Fault::unsupported("requests can only be compressed with gzip")),
    };
    Ok(Streaming::new_request(CountingDecoder(PhantomData), body, encoding, Some(bytes_max)))
}

struct CountingDecoder<Q>(PhantomData<Q>);

impl<Q: Message + Default + 'static> Decoder for CountingDecoder<Q> {
    type Item = Q;
    type Error = Status;

    fn decode(&mut self, source: &mut DecodeBuf<'_>) -> Result<Option<Q>, Status> {
        let message = source.copy_to_bytes(source.remaining());

        // prost would decode a field that is longer than its parent before it notices the error.
        let shape = Shape::of::<Q>();
        let mut fields = 0;
        if shape.count_fields(&message, &mut fields).is_none() {
            return Err(Status::internal("failed to decode Protobuf message"));
        }
        if fields > FIELDS_MAX {
            return Err(shape.too_many_fields().into());
        }

        // Fields are copied from a slice. Otherwise a short key would keep the whole buffer alive.
        Q::decode(&message[..]).map(Some).map_err(|error| Status::internal(error.to_string()))
    }
}

/// Says which fields of a message can contain further lists of messages.
#[derive(Clone, Copy)]
enum Shape {
    Flat,
    Txn,
    Operation,
}

impl Shape {
    fn of<Q: 'static>() -> Self {
        if TypeId::of::<Q>() == TypeId::of::<TxnRequest>() { Self::Txn } else { Self::Flat }
    }

    fn too_many_fields(self) -> Fault {
        if matches!(self, Self::Flat) { TOO_LARGE } else { TOO_MANY_OPERATIONS }
    }

    /// Counts until the limit is exceeded. Returns `None` at a malformed field.
    fn count_fields(self, mut message: &[u8], fields: &mut usize) -> Option<()> {
        while !message.is_empty() && *fields <= FIELDS_MAX {
            *fields += 1;
            let (tag, wire_type) = decode_key(&mut message).ok()?;
            let inner = match (self, tag, wire_type) {
                (Self::Txn, 2 | 3, WireType::LengthDelimited) => Self::Operation,
                (Self::Operation, 4, WireType::LengthDelimited) => Self::Txn,
                _ => {
                    skip_field(wire_type, tag, &mut message, DecodeContext::default()).ok()?;
                    continue;
                }
            };
            let length = prost::decode_length_delimiter(&mut message).ok()?;
            inner.count_fields(message.split_off(..length)?, fields)?;
        }
        Some(())
    }
}
