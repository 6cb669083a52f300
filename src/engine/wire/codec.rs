//! Encodes messages in the protobuf format. Each message is described once, by a list of its
//! fields, from which macros make both directions.
//!
//! ```text
//! message! {
//!     QueueName { 1 kind, 2 name: 1..=limits::NAME_BYTES_MAX }
//! }
//! ```
//!
//! - [`message!`] is for structs. Each field is preceded by its number. `..` means that the fields
//!   of this value are written in its place, without a message of their own. `_` means that the
//!   field is not written; its value is then the default.
//! - [`one_of!`] is for enums. After each variant stands either `{}` with the fields of a message,
//!   or in parentheses the only field, which is written without a message around it. The only field
//!   of a tuple variant is called `0`.
//! - [`codes!`] is for enums without fields.
//!
//! After a colon stands the [rule](Value) of a field. Text, bytes and lists do not compile without
//! one: their rule is the allowed length.
//!
//! Each value has exactly one encoding, and a reader accepts no other. Fields are sorted by number,
//! and a field with the value zero, false or empty is absent.

use bytes::{BufMut, Bytes, BytesMut};

use super::WireError;

// The wire types of protobuf: they determine where a value ends.
pub(super) const VARINT: u32 = 0;
pub(super) const FIXED64: u32 = 1;
pub(super) const BYTES: u32 = 2;
pub(super) const FIXED32: u32 = 5;

pub(super) const NEEDLESS: WireError = WireError::Malformed("an empty field that should be absent");

const LONG_NUMBER: WireError = WireError::Malformed("a number is longer than necessary");

/// A value that can stand in a field. `R` is the type of the rule in the list of fields: for
/// example a range, or `()` if the field has no rule.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be a field with the rule `{R}`",
    note = "text, bytes and lists need a range of lengths: `1 name: 1..=limits::NAME_BYTES_MAX`"
)]
pub(super) trait Value<R = ()>: Sized {
    /// The wire type of the value.
    const TYPE: u32 = BYTES;

    /// Returns the value of an absent field. Errors if the field must be present.
    fn absent(_rule: &R) -> Result<Self, WireError> {
        Err(WireError::Malformed("a required field is absent"))
    }

    /// Returns true if a field with this value is absent.
    fn is_absent(&self) -> bool {
        false
    }

    /// Writes the value, without its length.
    fn write(&self, out: &mut Writer);

    /// Reads the value. If its type is [`BYTES`], `reader` contains nothing else.
    fn read(reader: &mut Reader, rule: &R) -> Result<Self, WireError>;
}

/// A field of a message: a [`Value`] or a list.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be a field with the rule `{R}`",
    note = "text, bytes and lists need a range of lengths: `1 name: 1..=limits::NAME_BYTES_MAX`"
)]
pub(super) trait Field<R = ()>: Sized {
    /// Writes the field, or nothing if it is absent.
    fn write_field(&self, number: u32, rule: &R, out: &mut Writer);

    /// Reads the field if it is present.
    fn read_field(reader: &mut Reader, number: u32, rule: &R) -> Result<Self, WireError>;
}

impl<R, T: Value<R>> Field<R> for T {
    #[inline]
    fn write_field(&self, number: u32, rule: &R, out: &mut Writer) {
        if !self.is_absent() {
            out.value(number, self, rule);
        }
    }

    #[inline]
    fn read_field(reader: &mut Reader, number: u32, rule: &R) -> Result<Self, WireError> {
        if !reader.find(number, T::TYPE)? {
            return T::absent(rule);
        }
        let value: T = reader.value(rule)?;
        if value.is_absent() { Err(NEEDLESS) } else { Ok(value) }
    }
}

/// An optional value, which may also be present and zero or empty.
impl<R, T: Value<R>> Value<R> for Option<T> {
    const TYPE: u32 = T::TYPE;

    fn absent(_: &R) -> Result<Self, WireError> {
        Ok(None)
    }

    fn is_absent(&self) -> bool {
        self.is_none()
    }

    fn write(&self, out: &mut Writer) {
        if let Some(value) = self {
            value.write(out);
        }
    }

    fn read(reader: &mut Reader, rule: &R) -> Result<Self, WireError> {
        T::read(reader, rule).map(Some)
    }
}

/// Appends a message to a buffer. It runs twice over the message: the first time only to measure
/// the nested messages, because their lengths stand before them.
pub(super) struct Writer<'a> {
    /// `None` while measuring.
    buffer: Option<&'a mut BytesMut>,
    /// The bytes that were measured.
    length: usize,
    /// The length of each nested value, in the order in which they begin.
    lengths: Vec<usize>,
    /// The number of lengths that were written.
    written: usize,
}

impl Writer<'_> {
    /// Appends `head` and what `write` writes. The buffer grows at most once.
    pub(super) fn append(buffer: &mut BytesMut, head: &[u8], write: impl Fn(&mut Writer)) {
        let mut measured = Writer { buffer: None, length: 0, lengths: Vec::new(), written: 0 };
        write(&mut measured);
        buffer.reserve(head.len() + measured.length);
        buffer.put_slice(head);
        write(&mut Writer { buffer: Some(buffer), ..measured });
    }

    /// Writes a field with its number, and with its length if the type is [`BYTES`]. `write` writes
    /// the value.
    #[inline(always)]
    pub(super) fn field(&mut self, number: u32, wire_type: u32, write: impl Fn(&mut Writer)) {
        self.varint(u64::from(number << 3 | wire_type));
        if wire_type == BYTES { self.with_length(write) } else { write(self) }
    }

    fn with_length(&mut self, write: impl Fn(&mut Writer)) {
        if self.buffer.is_some() {
            let length = self.lengths[self.written];
            self.written += 1;
            self.varint(length as u64);
            return write(self);
        }

        // The slot is taken first, because the second run needs this length before the nested ones.
        let slot = self.lengths.len();
        let before = self.length;
        self.lengths.push(0);
        write(self);

        let length = self.length - before;
        self.lengths[slot] = length;
        self.varint(length as u64);
    }

    /// Writes a field that is present, whatever its value is.
    #[inline]
    pub(super) fn value<R, T: Value<R>>(&mut self, number: u32, value: &T, _rule: &R) {
        self.field(number, T::TYPE, |out| value.write(out));
    }

    #[inline]
    pub(super) fn bytes(&mut self, bytes: &[u8]) {
        match &mut self.buffer {
            Some(buffer) => buffer.extend_from_slice(bytes),
            None => self.length += bytes.len(),
        }
    }

    #[inline]
    pub(super) fn number(&mut self, wire_type: u32, number: u64) {
        match wire_type {
            VARINT => self.varint(number),
            FIXED32 => self.bytes(&number.to_le_bytes()[..4]),
            _ => self.bytes(&number.to_le_bytes()),
        }
    }

    #[inline(always)]
    fn varint(&mut self, number: u64) {
        match &mut self.buffer {
            Some(buffer) => append_varint(buffer, number),
            None => self.length += ((number | 1).ilog2() / 7 + 1) as usize,
        }
    }
}

/// Writes seven bits in each byte, the lowest first. All bytes but the last have the top bit.
fn append_varint(buffer: &mut BytesMut, mut number: u64) {
    while number >= 0x80 {
        buffer.extend_from_slice(&[number as u8 | 0x80]);
        number >>= 7;
    }
    buffer.extend_from_slice(&[number as u8]);
}

/// Reads the fields of one message in the order of their numbers.
#[derive(Clone, Copy)]
pub(super) struct Reader<'a> {
    /// The buffer that contains the message. Values of the type [`Bytes`] are slices of it.
    buffer: &'a Bytes,
    rest: &'a [u8],
    skips_unknown: bool,
    /// The number of messages that may still be nested here. Without a limit, a short command could
    /// use up the stack of every member.
    depth: u8,
}

const DEPTH_MAX: u8 = 64;

impl<'a> Reader<'a> {
    /// Returns a reader that refuses unknown fields.
    pub(super) fn strict(buffer: &'a Bytes) -> Self {
        Self { buffer, rest: buffer, skips_unknown: false, depth: DEPTH_MAX }
    }

    /// Like [`strict`](Self::strict), for a message that is only the given part of `buffer`.
    pub(super) fn strict_within(buffer: &'a Bytes, part: &'a [u8]) -> Self {
        Self { rest: part, ..Self::strict(buffer) }
    }

    /// Returns a reader that skips unknown fields. Only for messages between programs of different
    /// versions: hellos and requests for certificates.
    pub(super) fn lenient(buffer: &'a Bytes) -> Self {
        Self { skips_unknown: true, ..Self::strict(buffer) }
    }

    /// Reads the whole buffer as one message.
    pub(super) fn message<T: Value>(mut self) -> Result<T, WireError> {
        let message = T::read(&mut self, &())?;
        self.end()?;
        Ok(message)
    }

    /// Errors if something is left that should have been read.
    pub(super) fn end(&self) -> Result<(), WireError> {
        if self.rest.is_empty() || self.skips_unknown {
            Ok(())
        } else {
            Err(WireError::UnknownField)
        }
    }

    /// Returns the number of bytes that have not been read.
    pub(super) fn len(&self) -> usize {
        self.rest.len()
    }

    /// Returns the number of the next field. Errors if there is none.
    pub(super) fn next_number(&self) -> Result<u32, WireError> {
        if self.rest.is_empty() {
            return Err(WireError::UnknownKind("content, or none at all"));
        }
        let mut ahead = *self;
        Ok(ahead.key()? >> 3)
    }

    /// Returns true if field `number` is the next one, and moves to its value.
    #[inline]
    pub(super) fn find(&mut self, number: u32, wire_type: u32) -> Result<bool, WireError> {
        // Nearly always, one byte shows that the field is there, or that a later one follows.
        match *self.rest {
            [] => Ok(false),
            [key @ ..0x80, ref value @ ..] if u32::from(key) == number << 3 | wire_type => {
                self.rest = value;
                Ok(true)
            }
            [key @ ..0x80, ..] if u32::from(key) >> 3 > number => Ok(false),
            _ => self.search(number, wire_type),
        }
    }

    #[inline(never)]
    fn search(&mut self, number: u32, wire_type: u32) -> Result<bool, WireError> {
        while !self.rest.is_empty() {
            let mut value = *self;
            let key = value.key()?;
            if key == number << 3 | wire_type {
                *self = value;
                return Ok(true);
            }
            if key >> 3 > number {
                break;
            }
            self.skip()?;
        }
        Ok(false)
    }

    /// Skips an unknown field, or refuses it.
    pub(super) fn skip(&mut self) -> Result<(), WireError> {
        if !self.skips_unknown {
            return Err(WireError::UnknownField);
        }
        match self.key()? & 7 {
            BYTES => self.content().map(drop),
            wire_type => self.number(wire_type).map(drop),
        }
    }

    /// Reads a field that must be next.
    pub(super) fn present<R, T: Value<R>>(
        &mut self,
        number: u32,
        rule: &R,
    ) -> Result<T, WireError> {
        if self.find(number, T::TYPE)? { self.value(rule) } else { Err(WireError::UnknownField) }
    }

    /// Returns a reader for the fields of the message in field `number`, which must be next.
    pub(super) fn fields(&mut self, number: u32) -> Result<Self, WireError> {
        if self.find(number, BYTES)? { self.content() } else { Err(WireError::UnknownField) }
    }

    /// Reads a value, of which the number has been read.
    #[inline]
    pub(super) fn value<R, T: Value<R>>(&mut self, rule: &R) -> Result<T, WireError> {
        if T::TYPE != BYTES {
            return T::read(self, rule);
        }
        let mut content = self.content()?;
        let value = T::read(&mut content, rule)?;
        content.end()?;
        Ok(value)
    }

    /// Reads a length, and returns a reader for as many bytes.
    #[inline]
    pub(super) fn content(&mut self) -> Result<Self, WireError> {
        let length = usize::try_from(self.number(VARINT)?).map_err(|_| WireError::Truncated)?;
        let depth = self.depth.checked_sub(1).ok_or(WireError::Malformed("too deeply nested"))?;
        Ok(Self { rest: self.take(length)?, depth, ..*self })
    }

    /// Returns all remaining bytes as a slice of the buffer.
    pub(super) fn bytes(&mut self) -> Bytes {
        self.buffer.slice_ref(std::mem::take(&mut self.rest))
    }

    #[inline]
    pub(super) fn number(&mut self, wire_type: u32) -> Result<u64, WireError> {
        match wire_type {
            VARINT => self.varint(),
            FIXED32 => {
                let bytes = self.take(4)?.try_into().expect("these are four bytes");
                Ok(u64::from(u32::from_le_bytes(bytes)))
            }
            FIXED64 => {
                let bytes = self.take(8)?.try_into().expect("these are eight bytes");
                Ok(u64::from_le_bytes(bytes))
            }
            _ => Err(WireError::Malformed("an unknown wire type")),
        }
    }

    fn key(&mut self) -> Result<u32, WireError> {
        u32::try_from(self.varint()?)
            .map_err(|_| WireError::Malformed("a field number is too large"))
    }

    #[inline]
    fn varint(&mut self) -> Result<u64, WireError> {
        let (number, rest) = match *self.rest {
            [only @ ..0x80, ref rest @ ..] => (only.into(), rest),
            [low, high @ 1..0x80, ref rest @ ..] => {
                (u64::from(high) << 7 | u64::from(low & 0x7f), rest)
            }
            _ => return self.long_varint(),
        };
        self.rest = rest;
        Ok(number)
    }

    /// Reads a number that does not end with its first byte.
    #[inline(never)]
    fn long_varint(&mut self) -> Result<u64, WireError> {
        let mut number = 0;
        let mut shift = 0;
        let mut bytes = self.rest.iter();
        while shift < u64::BITS
            && let Some(&byte) = bytes.next()
        {
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                // The tenth byte has room for one bit.
                if byte == 0 || (shift == 63 && byte > 1) {
                    return Err(LONG_NUMBER);
                }
                self.rest = bytes.as_slice();
                return Ok(number);
            }
            shift += 7;
        }
        Err(WireError::Truncated)
    }

    fn take(&mut self, length: usize) -> Result<&'a [u8], WireError> {
        let (taken, rest) = self.rest.split_at_checked(length).ok_or(WireError::Truncated)?;
        self.rest = rest;
        Ok(taken)
    }
}

/// Implements [`Value`] for structs. `checked by` names a function for rules that concern several
/// fields: the function gets each value that was read, and returns the value or an error.
macro_rules! message {
    ($($type:ident $(, checked by $check:ident)? {
        $($number:tt $field:ident $(: $rule:expr)?),+ $(,)?
    })+) => {$(
        impl $crate::wire::codec::Value for $type {
            fn write(&self, out: &mut $crate::wire::codec::Writer) {
                let Self { $($field),+ } = self;
                $($crate::wire::codec::write_part!(out, $number, $field, ($($rule)?));)+
            }

            fn read(
                reader: &mut $crate::wire::codec::Reader,
                _: &(),
            ) -> Result<Self, $crate::wire::WireError> {
                $(let $field = $crate::wire::codec::read_part!(
                    reader, $number, ($($rule)?)
                );)+
                let message = Self { $($field),+ };
                $(let message = $check(message)?;)?
                Ok(message)
            }
        }
    )+};
}

/// Implements [`Value`] for enums with fields. `absent` names the variant that an absent field
/// stands for.
macro_rules! one_of {
    ($($type:ident $(, absent $absent:ident)? $(, checked by $check:ident)? {
        $($number:literal $variant:ident
            $(($only:tt $(: $only_rule:expr)?))?
            $({ $($inner:tt $field:ident $(: $rule:expr)?),* $(,)? })?
        ),+ $(,)?
    })+) => {$(
        impl $crate::wire::codec::Value for $type {
            $(
                fn absent(_: &()) -> Result<Self, $crate::wire::WireError> {
                    Ok(Self::$absent)
                }

                fn is_absent(&self) -> bool {
                    matches!(self, Self::$absent)
                }
            )?

            fn write(&self, out: &mut $crate::wire::codec::Writer) {
                match self {
                    $(Self::$absent => {})?
                    $(Self::$variant { $($only: value)? $($($field),*)? } => {
                        $(out.value($number, value, &($($only_rule)?));)?
                        $(out.field($number, $crate::wire::codec::BYTES, |_out| {
                            $($crate::wire::codec::write_part!(
                                _out, $inner, $field, ($($rule)?)
                            );)*
                        });)?
                    })+
                }
            }

            fn read(
                reader: &mut $crate::wire::codec::Reader,
                _: &(),
            ) -> Result<Self, $crate::wire::WireError> {
                let value = loop {
                    break match reader.next_number()? {
                        $($number => {
                            $(let value = reader.present($number, &($($only_rule)?))?;)?
                            $(
                                let reader = &mut reader.fields($number)?;
                                $(let $field =
                                    $crate::wire::codec::read_part!(
                                        reader, $inner, ($($rule)?)
                                    );)*
                                reader.end()?;
                            )?
                            Self::$variant { $($only: value)? $($($field),*)? }
                        })+
                        _ => {
                            reader.skip()?;
                            continue;
                        }
                    };
                };
                $(let value = $check(value)?;)?
                Ok(value)
            }
        }
    )+};
}

/// Implements [`Value`] for enums without fields. An absent field stands for the variant with the
/// code 0, if there is one.
macro_rules! codes {
    ($($type:ident { $($code:literal $variant:ident),+ $(,)? })+) => {$(
        impl $crate::wire::values::Number for $type {
            fn to_u64(&self) -> u64 {
                match self {
                    $(Self::$variant => $code,)+
                }
            }

            fn from_u64(code: u64) -> Result<Self, $crate::wire::WireError> {
                match code {
                    $($code => Ok(Self::$variant),)+
                    _ => Err($crate::wire::WireError::UnknownKind(stringify!($type))),
                }
            }
        }
    )+};
}

macro_rules! write_part {
    ($out:ident, .., $field:ident, $rule:tt) => {
        $crate::wire::codec::Value::<()>::write($field, $out)
    };
    ($out:ident, _, $field:ident, $rule:tt) => {
        let _ = $field;
    };
    ($out:ident, $number:tt, $field:ident, $rule:tt) => {
        $crate::wire::codec::Field::write_field($field, $number, &$rule, $out)
    };
}

macro_rules! read_part {
    ($reader:ident, .., $rule:tt) => {
        $crate::wire::codec::Value::<()>::read($reader, &())?
    };
    ($reader:ident, _, $rule:tt) => {
        Default::default()
    };
    ($reader:ident, $number:tt, $rule:tt) => {
        $crate::wire::codec::Field::read_field($reader, $number, &$rule)?
    };
}

pub(super) use {codes, message, one_of, read_part, write_part};

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorumd_base::{Index, NodeId, Term};

    use super::Reader;
    use crate::raft::HardState;
    use crate::wire::WireError;

    const STATE: HardState = HardState { term: Term(3), vote: Some(NodeId(0)), commit: Index(300) };

    #[test]
    fn each_value_has_one_encoding() {
        let read = |bytes: &'static [u8]| {
            Reader::strict(&Bytes::from_static(bytes)).message::<HardState>()
        };
        assert_eq!(read(b"\x08\x03\x11\0\0\0\0\0\0\0\0\x18\xac\x02"), Ok(STATE));
        for (bytes, error) in [
            (&b"\x08\x03\x08\x03"[..], WireError::UnknownField), // repeated
            (b"\x18\x03\x08\x03", WireError::UnknownField),      // in the wrong order
            (b"\x08\x03\x20\x01", WireError::UnknownField),
            (b"\x0a\x01\x03", WireError::UnknownField), // of another type
            (b"\x08\0", super::NEEDLESS),
            (b"\x08\x83\0", super::LONG_NUMBER),
            (b"\x08\xff\xff\xff\xff\xff\xff\xff\xff\xff\x02", super::LONG_NUMBER),
            (b"\x08\x83", WireError::Truncated),
            (b"\x08\x03\x11\0\0\0", WireError::Truncated),
        ] {
            assert_eq!(read(bytes), Err(error), "{bytes:x?}");
        }
    }

    #[test]
    fn a_lenient_reader_skips_unknown_fields_everywhere() {
        // The second field is a number here, the fourth has four bytes, and the fifth is a text.
        let bytes = Bytes::from_static(
            b"\x08\x03\x10\x07\x11\0\0\0\0\0\0\0\0\x18\xac\x02\x25\0\0\0\0\x2a\x02no",
        );
        assert_eq!(Reader::lenient(&bytes).message(), Ok(STATE));
    }
}
