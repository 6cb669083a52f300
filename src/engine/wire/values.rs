//! The values that can stand in the fields of messages: numbers, text, bytes and lists.
//!
//! `codec.rs` explains the rules, and defines the messages.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use bytes::Bytes;
use quorumd_base::{
    Boot, ClusterId, Epoch, Index, LeaseId, NodeId, ReadContext, Revision, Sequence, Span, Term,
    Token, WallMillis,
};

use super::WireError;
use super::codec::{BYTES, FIXED32, FIXED64, Field, NEEDLESS, Reader, VARINT, Value, Writer};
use crate::raft::Membership;
use crate::state::{EarlyClaim, Fence, Owner, StepBounds};

/// The rule of text, bytes and lists: how many bytes or items they may have.
pub(super) type Size = RangeInclusive<usize>;

/// The rule of numbers that are written with 32 or 64 bits, because most of them are large.
pub(super) struct Fixed<const BITS: u32>;

/// A value that is written as a number.
pub(super) trait Number: Sized {
    /// The wire type of the number.
    const TYPE: u32 = VARINT;

    fn to_u64(&self) -> u64;

    fn from_u64(number: u64) -> Result<Self, WireError>;
}

macro_rules! number {
    ($type:ty: $wire_type:ident, $value:ident => $to:expr, $number:ident => $from:expr) => {
        impl Number for $type {
            const TYPE: u32 = $wire_type;

            fn to_u64(&self) -> u64 {
                let $value = self;
                $to
            }

            fn from_u64($number: u64) -> Result<Self, WireError> {
                Ok($from)
            }
        }
    };
}

macro_rules! newtypes {
    ($($type:ident: $wire_type:ident),+ $(,)?) => {
        $(number!($type: $wire_type, value => value.0, number => $type(number));)+
    };
}

const TOO_LARGE: WireError = WireError::Malformed("a number is too large for its field");

number!(bool: VARINT, value => u64::from(*value), number => match number {
    0 => false,
    1 => true,
    _ => return Err(TOO_LARGE),
});
number!(u32: VARINT, value => u64::from(*value), number => {
    u32::try_from(number).map_err(|_| TOO_LARGE)?
});
number!(u64: VARINT, value => *value, number => number);
number!(Span: VARINT, span => span.as_micros(), number => Span::from_micros(number));
newtypes! {
    Boot: VARINT,
    ClusterId: FIXED64,
    Epoch: VARINT,
    Index: VARINT,
    LeaseId: FIXED64,
    NodeId: FIXED64,
    ReadContext: VARINT,
    Revision: VARINT,
    Sequence: VARINT,
    Term: VARINT,
    Token: VARINT,
    WallMillis: VARINT,
}

/// Lets a field keep each of these messages in a box.
macro_rules! boxed {
    ($($message:ty),+) => {$(
        impl Value for Box<$message> {
            fn write(&self, out: &mut Writer) {
                <$message>::write(self, out);
            }

            fn read(reader: &mut Reader, rule: &()) -> Result<Self, WireError> {
                <$message>::read(reader, rule).map(Box::new)
            }
        }
    )+};
}

boxed!(EarlyClaim, Fence, Membership, Owner, StepBounds);

impl<T: Number> Value for T {
    const TYPE: u32 = <T as Number>::TYPE;

    fn absent(_: &()) -> Result<Self, WireError> {
        T::from_u64(0)
    }

    fn is_absent(&self) -> bool {
        self.to_u64() == 0
    }

    fn write(&self, out: &mut Writer) {
        out.number(<T as Number>::TYPE, self.to_u64());
    }

    fn read(reader: &mut Reader, _: &()) -> Result<Self, WireError> {
        T::from_u64(reader.number(<T as Number>::TYPE)?)
    }
}

impl<T: Number, const BITS: u32> Value<Fixed<BITS>> for T {
    const TYPE: u32 = if BITS == 32 { FIXED32 } else { FIXED64 };

    fn absent(_: &Fixed<BITS>) -> Result<Self, WireError> {
        T::from_u64(0)
    }

    fn is_absent(&self) -> bool {
        self.to_u64() == 0
    }

    fn write(&self, out: &mut Writer) {
        out.number(<T as Value<Fixed<BITS>>>::TYPE, self.to_u64());
    }

    fn read(reader: &mut Reader, _: &Fixed<BITS>) -> Result<Self, WireError> {
        T::from_u64(reader.number(<T as Value<Fixed<BITS>>>::TYPE)?)
    }
}

/// Numbers with an allowed range.
impl<T: Number + PartialOrd> Value<RangeInclusive<T>> for T {
    const TYPE: u32 = <T as Number>::TYPE;

    fn absent(range: &RangeInclusive<T>) -> Result<Self, WireError> {
        within(T::from_u64(0)?, range)
    }

    fn is_absent(&self) -> bool {
        self.to_u64() == 0
    }

    fn write(&self, out: &mut Writer) {
        Value::<()>::write(self, out);
    }

    fn read(reader: &mut Reader, range: &RangeInclusive<T>) -> Result<Self, WireError> {
        within(Value::<()>::read(reader, &())?, range)
    }
}

fn within<T: PartialOrd>(number: T, range: &RangeInclusive<T>) -> Result<T, WireError> {
    if range.contains(&number) { Ok(number) } else { Err(OUTSIDE) }
}

const OUTSIDE: WireError = WireError::Malformed("a number is outside its limits");

/// Errors if a length is outside its limits.
pub(super) fn check_length(length: usize, size: &Size) -> Result<(), WireError> {
    if length < *size.start() {
        return Err(WireError::Malformed("a key, name or list is empty"));
    }
    let limit = *size.end();
    if length > limit { Err(WireError::TooLong { limit }) } else { Ok(()) }
}

impl Value<Size> for Bytes {
    fn absent(size: &Size) -> Result<Self, WireError> {
        check_length(0, size).map(|()| Bytes::new())
    }

    fn is_absent(&self) -> bool {
        self.is_empty()
    }

    fn write(&self, out: &mut Writer) {
        out.bytes(self);
    }

    fn read(reader: &mut Reader, size: &Size) -> Result<Self, WireError> {
        check_length(reader.len(), size)?;
        Ok(reader.bytes())
    }
}

impl Value<Size> for String {
    fn absent(size: &Size) -> Result<Self, WireError> {
        check_length(0, size).map(|()| String::new())
    }

    fn is_absent(&self) -> bool {
        self.is_empty()
    }

    fn write(&self, out: &mut Writer) {
        out.bytes(self.as_bytes());
    }

    fn read(reader: &mut Reader, size: &Size) -> Result<Self, WireError> {
        check_length(reader.len(), size)?;
        let text = String::from_utf8(reader.bytes().into());
        text.map_err(|_| WireError::Malformed("a text is not UTF-8"))
    }
}

impl<const LENGTH: usize> Value for [u8; LENGTH] {
    fn write(&self, out: &mut Writer) {
        out.bytes(self);
    }

    fn read(reader: &mut Reader, _: &()) -> Result<Self, WireError> {
        let bytes = reader.bytes();
        bytes[..].try_into().map_err(|_| WireError::Malformed("a hash of the wrong length"))
    }
}

/// Lists of which the items have a rule, too.
impl<R, T: Value<R>> Field<(Size, R)> for Vec<T> {
    fn write_field(&self, number: u32, (_, rule): &(Size, R), out: &mut Writer) {
        write_items(self.iter(), number, rule, out);
    }

    fn read_field(
        reader: &mut Reader,
        number: u32,
        (size, rule): &(Size, R),
    ) -> Result<Self, WireError> {
        read_items(reader, number, size, rule)
    }
}

/// Lists of which the items have no rule.
impl<T: Value> Field<Size> for Vec<T> {
    fn write_field(&self, number: u32, _: &Size, out: &mut Writer) {
        write_items(self.iter(), number, &(), out);
    }

    fn read_field(reader: &mut Reader, number: u32, size: &Size) -> Result<Self, WireError> {
        read_items(reader, number, size, &())
    }
}

/// Sets are written as sorted lists without duplicates.
impl<T: Number + Ord> Field<Size> for BTreeSet<T> {
    fn write_field(&self, number: u32, _: &Size, out: &mut Writer) {
        write_items(self.iter(), number, &(), out);
    }

    fn read_field(reader: &mut Reader, number: u32, size: &Size) -> Result<Self, WireError> {
        let items: Vec<T> = Field::read_field(reader, number, size)?;
        if !items.is_sorted_by(|a, b| a < b) {
            return Err(WireError::Malformed("a set is not sorted"));
        }
        Ok(items.into_iter().collect())
    }
}

/// Pairs of numbers are written as two lists: a list of the first ones in the field `number`, and
/// a list of the second ones in the next field.
impl<A: Number, B: Number> Field<Size> for Vec<(A, B)> {
    fn write_field(&self, number: u32, _: &Size, out: &mut Writer) {
        write_items(self.iter().map(|(first, _)| first), number, &(), out);
        write_items(self.iter().map(|(_, second)| second), number + 1, &(), out);
    }

    fn read_field(reader: &mut Reader, number: u32, size: &Size) -> Result<Self, WireError> {
        let first: Vec<A> = Field::read_field(reader, number, size)?;
        let second: Vec<B> = Field::read_field(reader, number + 1, size)?;
        if first.len() != second.len() {
            return Err(WireError::Malformed("two lists that belong together differ in length"));
        }
        Ok(first.into_iter().zip(second).collect())
    }
}

/// Writes all numbers in one field, or each other item in a field of its own.
fn write_items<'a, R, T: Value<R> + 'a>(
    items: impl Iterator<Item = &'a T> + Clone,
    number: u32,
    rule: &R,
    out: &mut Writer,
) {
    if T::TYPE == BYTES {
        items.for_each(|item| out.value(number, item, rule));
    } else if items.clone().next().is_some() {
        out.field(number, BYTES, |out| items.clone().for_each(|item| item.write(out)));
    }
}

fn read_items<R, T: Value<R>>(
    reader: &mut Reader,
    number: u32,
    size: &Size,
    rule: &R,
) -> Result<Vec<T>, WireError> {
    let mut items = Vec::new();
    if T::TYPE == BYTES {
        while reader.find(number, BYTES)? {
            check_length(items.len() + 1, &(0..=*size.end()))?;
            items.push(reader.value(rule)?);
        }
    } else if reader.find(number, BYTES)? {
        let mut numbers = reader.content()?;
        if numbers.len() == 0 {
            return Err(NEEDLESS);
        }
        while numbers.len() > 0 {
            check_length(items.len() + 1, &(0..=*size.end()))?;
            items.push(T::read(&mut numbers, rule)?);
        }
    }

    check_length(items.len(), size)?;
    Ok(items)
}
