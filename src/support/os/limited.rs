//! Reads input that has a size limit, and stops at the limit.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Maximum size in bytes of a file with a configuration, certificates, a key or a token.
const SMALL_FILE_BYTES_MAX: usize = 1024 * 1024;

/// Reads `input` to its end. Fails with [`io::ErrorKind::FileTooLarge`] at the first byte too many.
pub fn read_at_most(input: impl Read, bytes_max: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if input.take(bytes_max as u64 + 1).read_to_end(&mut bytes)? > bytes_max {
        let message = format!("longer than {bytes_max} bytes");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
    }
    Ok(bytes)
}

/// Reads a file with a configuration, certificates, a key or a token.
pub fn read_small_file(path: &Path) -> io::Result<Vec<u8>> {
    read_at_most(File::open(path)?, SMALL_FILE_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;

    use super::read_at_most;

    #[test]
    fn reading_stops_at_the_first_byte_too_many() {
        assert_eq!(read_at_most(&b"abc"[..], 3).unwrap(), b"abc");

        let mut input = &b"abcdef"[..];
        assert_eq!(read_at_most(&mut input, 3).unwrap_err().kind(), ErrorKind::FileTooLarge);
        assert_eq!(input, b"ef");
    }
}
