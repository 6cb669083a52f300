//! Seals values for the disk with a version and a checksum.

use bytes::{Bytes, BytesMut};

use super::WireError;
use super::codec::{Reader, Value, Writer};

/// The bytes before the content of a sealed value: version and checksum.
const SEAL_BYTES: usize = 1 + 4;

/// Encodes a message and seals it, see [`seal_bytes`]. `context` is the key under which the value
/// is stored: so a value that is found under another key does not match its checksum.
pub(super) fn seal(version: u8, context: &[u8], message: &impl Value) -> Vec<u8> {
    seal_with(version, context, |out| message.write(out))
}

/// Seals a value for the disk: returns the version byte, a CRC-32 (IEEE, little-endian), and the
/// content. The CRC covers `context`, the version byte and the content.
pub fn seal_bytes(version: u8, context: &[u8], content: &[u8]) -> Vec<u8> {
    seal_with(version, context, |out| out.bytes(content))
}

/// Seals what `write` writes.
pub(super) fn seal_with(version: u8, context: &[u8], write: impl Fn(&mut Writer)) -> Vec<u8> {
    let mut sealed = BytesMut::new();
    Writer::append(&mut sealed, &[version, 0, 0, 0, 0], write);
    let sum = checksum(&[context, &[version], &sealed[SEAL_BYTES..]]);
    sealed[1..SEAL_BYTES].copy_from_slice(&sum.to_le_bytes());
    sealed.into()
}

/// Checks a value that [`seal`] made, and decodes its content. Byte fields of the result share one
/// copy of `sealed`.
pub(super) fn open<T: Value>(known: u8, context: &[u8], sealed: &[u8]) -> Result<T, WireError> {
    Reader::strict(&Bytes::copy_from_slice(open_bytes(known, context, sealed)?)).message()
}

/// Returns the content of a value that [`seal_bytes`] made. Errors if its version is not `known`,
/// or if its checksum does not match `context` and the content.
pub fn open_bytes<'a>(known: u8, context: &[u8], sealed: &'a [u8]) -> Result<&'a [u8], WireError> {
    let Some((head, content)) = sealed.split_first_chunk::<SEAL_BYTES>() else {
        return Err(WireError::Truncated);
    };
    let [version, sum @ ..] = *head;
    if version != known {
        return Err(WireError::UnknownVersion(version));
    }
    if checksum(&[context, &[version], content]) != u32::from_le_bytes(sum) {
        return Err(WireError::Checksum);
    }
    Ok(content)
}

/// Returns the CRC-32 (IEEE) over `parts` in order.
pub(super) fn checksum(parts: &[&[u8]]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    for part in parts {
        hasher.update(part);
    }
    hasher.finalize()
}
