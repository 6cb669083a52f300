//! The frames with which a connection keeps bulky messages from delaying urgent ones: fragments of
//! a message, and receipts for them.
//!
//! `peer/transport/framer.rs` decides when they are sent.

use bytes::{Bytes, BytesMut};
use quorumd_base::limits::FRAME_BYTES_MAX;
use quorumd_base::mutant;

use super::frame::{HEAD_BYTES, read_frame, write_frame};
use super::peer::read_peer;
use super::{PeerMessage, SnapshotMessage, WireError};
use crate::raft::{Body, Message};

const FRAGMENT: u8 = 0x05;
const RECEIPT_REQUEST: u8 = 0x06;
const RECEIPT: u8 = 0x07;

impl PeerMessage {
    /// Returns true if the message carries the data of clients, or must stay behind such messages.
    /// Bulky messages keep their order. All other messages are urgent, and overtake them.
    pub fn is_bulky(&self) -> bool {
        mutant!(HeartbeatsWaitForAppends, return true);
        matches!(
            self,
            Self::Forward { .. }
                | Self::AgesPage(_)
                | Self::WithChanges { .. }
                | Self::Snapshot(SnapshotMessage::Chunk(_))
                // A follower ignores a commit notice that arrives before its entry.
                | Self::Raft(Message {
                    body: Body::AppendRequest { .. } | Body::CommitNotice { .. },
                    ..
                })
        )
    }
}

/// What a connection receives after the hello.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinkFrame {
    /// A message, which arrived in one frame or in fragments.
    Message(PeerMessage),
    /// The response to the oldest open request for a receipt.
    Receipt {
        /// The bulky bytes in flight that the sender of the receipt grants to each of its peers,
        /// however slow its link is.
        share: u32,
    },
    /// Requests a receipt, which proves that all earlier frames have arrived.
    ReceiptRequest,
}

/// Appends a frame with the next bytes of an encoded frame.
pub fn encode_fragment_into(bytes: &[u8], buffer: &mut BytesMut) {
    write_frame(FRAGMENT, buffer, |out| out.bytes(bytes));
}

/// Appends a [`LinkFrame::ReceiptRequest`].
pub fn encode_receipt_request_into(buffer: &mut BytesMut) {
    write_frame(RECEIPT_REQUEST, buffer, |_| {});
}

/// Appends a [`LinkFrame::Receipt`].
pub fn encode_receipt_into(share: u32, buffer: &mut BytesMut) {
    write_frame(RECEIPT, buffer, |out| out.bytes(&share.to_le_bytes()));
}

/// Reads the frames of one connection, and joins fragments.
#[derive(Debug, Default)]
pub struct LinkDecoder {
    /// The fragments of the one message that is not complete yet.
    joined: BytesMut,
}

impl LinkDecoder {
    /// Removes frames from `buffer` until one is a [`LinkFrame`] or completes one. Returns `None`
    /// if more bytes are needed. After an error, the connection must be closed.
    pub fn next(&mut self, buffer: &mut BytesMut) -> Result<Option<LinkFrame>, WireError> {
        while let Some((kind, content)) = read_frame(buffer, FRAME_BYTES_MAX)? {
            let frame = match (kind, &content[..]) {
                (FRAGMENT, _) => self.join(&content)?.map(LinkFrame::Message),
                (RECEIPT_REQUEST, []) => Some(LinkFrame::ReceiptRequest),
                (RECEIPT, &[b0, b1, b2, b3]) => {
                    Some(LinkFrame::Receipt { share: u32::from_le_bytes([b0, b1, b2, b3]) })
                }
                (RECEIPT_REQUEST | RECEIPT, _) => {
                    return Err(WireError::Malformed("a receipt of the wrong length"));
                }
                _ => Some(LinkFrame::Message(read_peer(kind, &content)?)),
            };
            if frame.is_some() {
                return Ok(frame);
            }
        }
        Ok(None)
    }

    /// Adds a fragment, and returns the message if it was the last one.
    fn join(&mut self, fragment: &Bytes) -> Result<Option<PeerMessage>, WireError> {
        if let ([], Some(length)) = (&self.joined[..], fragment.first_chunk()) {
            // Entries keep their whole buffer in memory, so the buffer must not grow by doubling.
            let length = FRAME_BYTES_MAX.min(u32::from_le_bytes(*length) as usize);
            self.joined = BytesMut::with_capacity(HEAD_BYTES + length);
        }
        self.joined.extend_from_slice(fragment);
        let Some((kind, content)) = read_frame(&mut self.joined, FRAME_BYTES_MAX)? else {
            return Ok(None);
        };
        if !std::mem::take(&mut self.joined).is_empty() {
            return Err(WireError::Malformed("a fragment that continues after its message"));
        }
        read_peer(kind, &content).map(Some)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::encode_frame;

    fn fragments(parts: &[&[u8]]) -> BytesMut {
        let mut buffer = BytesMut::new();
        parts.iter().for_each(|part| encode_fragment_into(part, &mut buffer));
        buffer
    }

    #[test]
    fn other_frames_pass_between_the_fragments_of_a_message() {
        let message = PeerMessage::ForwardRefused {
            requests: Vec::new(),
            reason: crate::wire::ForwardRefusal::Quota,
        };
        let frame = encode_frame(&message);
        for cut in 0..frame.len() {
            let mut buffer = fragments(&[&frame[..cut]]);
            encode_receipt_request_into(&mut buffer);
            encode_receipt_into(4_096, &mut buffer);
            buffer.extend_from_slice(&frame);
            buffer.extend_from_slice(&fragments(&[&frame[cut..]]));
            let mut decoder = LinkDecoder::default();
            let all: Vec<_> = std::iter::from_fn(|| decoder.next(&mut buffer).unwrap()).collect();
            let (receipt, message) =
                (LinkFrame::Receipt { share: 4_096 }, LinkFrame::Message(message.clone()));
            assert_eq!(all, [LinkFrame::ReceiptRequest, receipt, message.clone(), message]);
        }
    }

    #[test]
    fn the_bytes_of_format_3_never_change() {
        let mut buffer = fragments(&[b"ab"]);
        encode_receipt_request_into(&mut buffer);
        encode_receipt_into(4_096, &mut buffer);
        let golden = ["02000000056b41d0266162", "0000000006b84a613b", "04000000077d88246800100000"];
        assert_eq!(format!("{buffer:x}"), golden.concat());
    }

    #[test]
    fn invalid_fragments_and_receipts_are_refused() {
        let frame = encode_frame(&PeerMessage::Forward {
            commands: Vec::new(),
            applied: Default::default(),
        });
        let mut long_receipt = BytesMut::new();
        write_frame(RECEIPT, &mut long_receipt, |out| out.bytes(&[0; 5]));
        let too_long = fragments(&[&[0xff; HEAD_BYTES]]);
        let two_messages = fragments(&[&[&frame[..], &frame].concat()]);
        let nested = fragments(&[&fragments(&[&frame])]);
        for mut buffer in [long_receipt, too_long, two_messages, nested] {
            assert!(LinkDecoder::default().next(&mut buffer).is_err());
        }
    }
}
