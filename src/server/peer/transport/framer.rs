//! [`Framer`]: chooses the next bytes of one connection. Urgent messages go first, and bulky ones
//! follow in fragments, as far as the window allows (`window.rs`).

use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use quorumd_engine::wire::{
    PeerMessage, WireError, encode_fragment_into, encode_frame_into, encode_receipt_into,
    encode_receipt_request_into,
};

use super::outbox::Outbox;
use super::window::Window;

/// Frames are gathered up to this many bytes before they are written.
const WRITE_BYTES: usize = 256 * 1024;

/// What one connection still has to send, apart from the messages in the outbox.
pub(crate) struct Framer {
    window: Window,
    /// The message whose first fragments were sent, and the rest of its frame.
    unfinished: Option<(PeerMessage, Bytes)>,
    receipts_owed: u64,
}

impl Framer {
    pub(crate) fn new(now: Instant) -> Self {
        Self { window: Window::new(now), unfinished: None, receipts_owed: 0 }
    }

    /// Appends the frames that may be sent now, up to the size of one write. `share` is this node's
    /// smallest window. Returns true if there was more than receipts, which need no response.
    pub(crate) fn fill(
        &mut self,
        buffer: &mut BytesMut,
        outbox: &Outbox,
        share: usize,
        now: Instant,
    ) -> bool {
        while buffer.len() < WRITE_BYTES && self.receipts_owed > 0 {
            self.receipts_owed -= 1;
            encode_receipt_into(u32::try_from(share).unwrap_or(u32::MAX), buffer);
        }
        let end_of_receipts = buffer.len();

        while buffer.len() < WRITE_BYTES
            && let Some(message) = outbox.take_urgent()
        {
            encode_frame_into(&message, buffer);
        }

        self.window.adjust(share, now);

        // The last messages must not wait for receipts of a peer that hangs.
        let is_unlimited = outbox.is_closed();
        while buffer.len() < WRITE_BYTES {
            if self.window.take_request(now) {
                encode_receipt_request_into(buffer);
            }

            let allowance = if is_unlimited { Some(usize::MAX) } else { self.window.allowance() };
            let Some(allowance) = allowance else { break };
            let Some(bytes) = self.append_bulky(buffer, outbox, allowance) else { break };
            self.window.sent(bytes, now);
        }
        buffer.len() > end_of_receipts
    }

    /// Appends the next bulky message, or the next `allowance` bytes of it. Returns the number of
    /// these bytes, or `None` if there is no bulky message.
    fn append_bulky(
        &mut self,
        buffer: &mut BytesMut,
        outbox: &Outbox,
        allowance: usize,
    ) -> Option<usize> {
        let (message, mut rest) = match self.unfinished.take() {
            Some(unfinished) => unfinished,
            None => {
                let message = outbox.take_bulky()?;
                let start = buffer.len();
                encode_frame_into(&message, buffer);
                if buffer.len() - start <= allowance {
                    return Some(buffer.len() - start);
                }
                (message, buffer.split_off(start).freeze())
            }
        };
        let fragment = rest.split_to(allowance.min(rest.len()));
        encode_fragment_into(&fragment, buffer);
        self.unfinished = (!rest.is_empty()).then_some((message, rest));
        Some(fragment.len())
    }

    /// Gives up the message whose last fragment was not sent, and returns it. The peer never
    /// delivers a part of a message, so another connection may send the message from its start.
    pub(crate) fn take_unfinished(&mut self) -> Option<PeerMessage> {
        self.unfinished.take().map(|(message, _)| message)
    }

    /// Requests a receipt with the next write.
    pub(crate) fn request_receipt(&mut self) {
        self.window.add_request();
    }

    /// Returns the round trip to the peer's daemon, once a receipt has measured it.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        self.window.round_trip()
    }

    /// Handles the peer's request for a receipt.
    pub(crate) fn receipt_requested(&mut self) {
        self.receipts_owed += 1;
    }

    /// Handles a receipt of the peer.
    pub(crate) fn receipt(&mut self, share: u32, now: Instant) -> Result<(), WireError> {
        self.window.receipt(share as usize, now)
    }
}

#[cfg(test)]
mod tests {
    use quorumd_engine::wire::{LinkDecoder, LinkFrame};

    use super::*;
    use crate::peer::harness::{append, message};

    const SHARE: usize = 64 * 1024;

    /// Returns what the peer decodes from the next write.
    fn written(framer: &mut Framer, outbox: &Outbox, decoder: &mut LinkDecoder) -> Vec<LinkFrame> {
        let mut buffer = BytesMut::new();
        framer.fill(&mut buffer, outbox, SHARE, Instant::now());
        std::iter::from_fn(|| decoder.next(&mut buffer).unwrap()).collect()
    }

    #[test]
    fn an_urgent_message_overtakes_an_append_that_waits_for_receipts() {
        let (outbox, mut decoder) = (Outbox::new(8), LinkDecoder::default());
        let mut framer = Framer::new(Instant::now());
        assert!(outbox.push(append(0, 1 << 20)));
        let first = written(&mut framer, &outbox, &mut decoder);
        assert!(first.iter().all(|frame| *frame == LinkFrame::ReceiptRequest), "{first:?}");
        assert!(outbox.push(message(1, 7)));
        let second = written(&mut framer, &outbox, &mut decoder);
        assert_eq!(second, [LinkFrame::Message(message(1, 7))]);
        outbox.close();
        let last = written(&mut framer, &outbox, &mut decoder);
        assert!(last == [LinkFrame::Message(append(0, 1 << 20))], "closing waits for no receipt");
    }

    #[test]
    fn a_small_append_is_one_frame_and_waits_for_nothing() {
        let (outbox, mut decoder) = (Outbox::new(8), LinkDecoder::default());
        let mut framer = Framer::new(Instant::now());
        assert_eq!(written(&mut framer, &outbox, &mut decoder), [LinkFrame::ReceiptRequest]);
        assert!(outbox.push(append(0, 100)));
        let mut buffer = BytesMut::new();
        framer.fill(&mut buffer, &outbox, SHARE, Instant::now());
        assert_eq!(buffer, quorumd_engine::wire::encode_frame(&append(0, 100)));
    }
}
