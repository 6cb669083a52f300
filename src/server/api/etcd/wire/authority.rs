//! Accepts HTTP/2 requests regardless of their `:authority`, as etcd does.
//!
//! Go's client 3.5.0 sends `#initially=[127.0.0.1:2379]`, for which the crate `h2` resets the
//! stream before anybody sees the request. Nothing here uses this header, so its value is
//! overwritten with letters on the way in. That needs neither a buffer nor HPACK's tables: the
//! frame keeps its length, and a value that was compressed becomes shorter, so that the server's
//! table holds at least the entries of the client's (RFC 7541, section 4.4).
//!
//! Finding errors in the frames is left to `h2`.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEAD_BYTES: usize = 9;
const HEADERS: u8 = 0x1;
const CONTINUATION: u8 = 0x9;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;
/// The index of `:authority` in HPACK's static table.
const AUTHORITY: u8 = 1;

/// A socket that replaces each `:authority` that it reads.
pub(crate) struct AnyAuthority<S> {
    socket: S,
    frames: Frames,
}

impl<S> AnyAuthority<S> {
    pub(crate) fn new(socket: S) -> Self {
        Self { socket, frames: Frames::default() }
    }
}

/// The position in the frames that a client sends.
#[derive(Default)]
struct Frames {
    is_http_1: bool,
    preface_read: usize,
    head: [u8; FRAME_HEAD_BYTES],
    /// The bytes of the current frame that have passed, including its head.
    read: usize,
    padding: usize,
    field: Field,
}

impl Frames {
    fn mend(&mut self, mut bytes: &mut [u8]) {
        while !bytes.is_empty() && !self.is_http_1 {
            let passed = self.advance(bytes);
            bytes = &mut bytes[passed..];
        }
    }

    /// Passes at least one of the bytes, and returns how many.
    fn advance(&mut self, bytes: &mut [u8]) -> usize {
        if let Some(expected) = PREFACE.get(self.preface_read) {
            self.is_http_1 = bytes[0] != *expected;
            self.preface_read += 1;
            return 1;
        }

        let mut passed = 1;
        let [_, _, _, kind, flags, ..] = self.head;
        let has = |flag| usize::from(kind == HEADERS && flags & flag != 0);
        match self.read.checked_sub(FRAME_HEAD_BYTES) {
            None => self.head[self.read] = bytes[0],
            Some(at) if ![HEADERS, CONTINUATION].contains(&kind) => {
                passed = bytes.len().min(self.length() - at);
            }
            Some(at) if at < has(PADDED) => self.padding = bytes[0].into(),
            Some(at) if at < has(PADDED) + has(PRIORITY) * PRIORITY_BYTES => {}
            Some(at) if at + self.padding >= self.length() => {}
            Some(_) => self.field = self.field.after(&mut bytes[0]),
        }

        self.read += passed;
        if self.read == FRAME_HEAD_BYTES + self.length() {
            self.read = 0;
            self.padding = 0;
        }
        passed
    }

    fn length(&self) -> usize {
        u32::from_be_bytes([0, self.head[0], self.head[1], self.head[2]]) as usize
    }
}

/// What the next byte of a header block is (RFC 7541, sections 5 and 6).
#[derive(Clone, Copy, Default)]
enum Field {
    #[default]
    Start,
    /// A further byte of an index, after which this text follows.
    Index(Option<Text>),
    Length(Text),
    LongLength {
        text: Text,
        length: u32,
        weight: u32,
    },
    Letters {
        text: Text,
        left: u32,
    },
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Text {
    Name,
    Value,
    Authority,
}

impl Field {
    fn after(self, byte: &mut u8) -> Self {
        let continues = *byte >= 0x80;
        let low = *byte & 0x7f;
        match self {
            Self::Start => Self::beginning_with(*byte),
            Self::Index(_) if continues => self,
            Self::Index(text) => text.map_or(Self::Start, Self::Length),
            Self::Length(text) => {
                if text == Text::Authority {
                    // The high bit would announce Huffman codes.
                    *byte = low;
                }
                match low {
                    0x7f => Self::LongLength { text, length: low.into(), weight: 1 },
                    _ => Self::letters(text, low.into()),
                }
            }
            Self::LongLength { text, length, weight } => {
                let length = length.saturating_add(weight.saturating_mul(low.into()));
                match continues {
                    true => Self::LongLength { text, length, weight: weight.saturating_mul(0x80) },
                    false => Self::letters(text, length),
                }
            }
            Self::Letters { text, left } => {
                if text == Text::Authority {
                    *byte = b'x';
                }
                Self::letters(text, left - 1)
            }
        }
    }

    fn beginning_with(byte: u8) -> Self {
        let (mask, is_literal) = match byte {
            0x80.. => (0x7f, false),
            0x40.. => (0x3f, true),
            0x20.. => (0x1f, false),
            _ => (0x0f, true),
        };
        let text = is_literal.then_some(match byte & mask {
            0 => Text::Name,
            AUTHORITY => Text::Authority,
            _ => Text::Value,
        });
        if byte & mask == mask { Self::Index(text) } else { text.map_or(Self::Start, Self::Length) }
    }

    fn letters(text: Text, left: u32) -> Self {
        match (left, text) {
            (0, Text::Name) => Self::Length(Text::Value),
            (0, _) => Self::Start,
            _ => Self::Letters { text, left },
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for AnyAuthority<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.socket).poll_read(context, buffer))?;
        self.frames.mend(&mut buffer.filled_mut()[before..]);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for AnyAuthority<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(context, parts)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use quorumd_base::Rng;

    use super::{Frames, PREFACE};

    fn frame(kind: u8, flags: u8, parts: &[&[u8]]) -> Vec<u8> {
        let content = parts.concat();
        let length = u32::try_from(content.len()).unwrap().to_be_bytes();
        [&length[1..], &[kind, flags, 0, 0, 0, 1], &content].concat()
    }

    /// Wherever bytes mean nothing to HPACK, they look like an authority.
    fn connection(authority: &[u8]) -> Vec<u8> {
        let decoy: &[u8] = b"\x41\x03###";
        let (first, rest) = authority.split_at(2);
        let others =
            [b"\x3f\xe1\x1f\x83\xff\x01\x40\x05", decoy, b"\x00\x0f\x01\x05", decoy].concat();
        [
            PREFACE.to_vec(),
            frame(4, 0, &[]),
            frame(1, 0x28, &[&[5], decoy, &others, b"\x41", first, decoy]),
            frame(9, 0x04, &[rest, b"\x44\x7f\xad\x01", &decoy.repeat(60)]),
            frame(0, 0, &[decoy]),
            frame(1, 0x04, &[b"\x01", authority]),
        ]
        .concat()
    }

    fn mended(mut bytes: Vec<u8>, piece: usize) -> Vec<u8> {
        let mut frames = Frames::default();
        bytes.chunks_mut(piece).for_each(|piece| frames.mend(piece));
        bytes
    }

    #[test]
    fn only_the_authority_changes_however_the_bytes_arrive() {
        let long = |first, letter| [&[first, 73][..], &[letter; 200]].concat();
        for piece in [1, 2, 7, 10_000] {
            assert_eq!(mended(connection(b"\x84#[=]"), piece), connection(b"\x04xxxx"));
            assert_eq!(mended(connection(&long(0xff, b'#')), piece), connection(&long(0x7f, b'x')));
            let http_1 = [b"POST", &connection(b"\x04#[=]")[4..]].concat();
            assert_eq!(mended(http_1.clone(), piece), http_1);
        }
    }

    #[test]
    fn damaged_headers_change_no_other_frame() {
        let mut rng = Rng::new(1);
        let data = frame(0, 0, &[b"\x41\x03###"]);
        for _ in 0..2_000 {
            let noise: Vec<u8> = (0..rng.below(30)).map(|_| rng.below(256) as u8).collect();
            let bytes = [PREFACE, &frame(1, rng.below(256) as u8, &[&noise]), &data].concat();
            assert!(mended(bytes, 5).ends_with(&data), "{noise:x?}");
        }
    }
}
