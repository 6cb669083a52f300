//! Reads the text of an import, and stops early if no continuation could make it valid.
//!
//! The parsers need the whole text, and several times its size in memory. So the part that has
//! arrived is checked whenever it has doubled, which at most doubles the work of one check.

use std::borrow::Cow;
use std::fs::File;
use std::io::Read;
use std::num::NonZeroUsize;
use std::path::Path;

use quorumd_base::limits;
use quorumd_support::os::decode_text;
use quorumd_support::yaml::Extent;

use super::format::Format;
use super::keys::Prefix;
use super::source::{SOURCE_BYTES_MAX, too_many_keys};
use super::{beginning, properties};
use crate::commands::kv::{WRITTEN_BYTES_MAX, standard_input};

/// The number of bytes that are read before the first check.
const FIRST_CHECK_BYTES: u64 = 64 * 1024;
/// Maximum number of keys in a source, if they were all empty.
const KEYS_MAX: usize = SOURCE_BYTES_MAX as usize / limits::VERSION_OVERHEAD_BYTES;
/// A cut leaves at most this many bytes of a character, in UTF-8 and in UTF-16.
const PARTIAL_CHARACTER_BYTES_MAX: usize = 3;

/// Returns the content of the file at `path`, or the standard input for `-`. The other arguments
/// are those of `format::read`.
pub(super) fn read(
    path: &Path,
    number: Option<NonZeroUsize>,
    prefix: &Prefix,
) -> Result<Vec<u8>, String> {
    let format = Format::of_path(path);
    if path.as_os_str() == "-" {
        return read_from(standard_input(), format, number, prefix);
    }

    let file = File::open(path).map_err(|error| error.to_string())?;
    if file.metadata().is_ok_and(|metadata| metadata.len() > SOURCE_BYTES_MAX) {
        return Err(too_long());
    }
    read_from(file, format, number, prefix)
}

fn read_from(
    mut input: impl Read,
    format: Format,
    number: Option<NonZeroUsize>,
    prefix: &Prefix,
) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    let mut length = FIRST_CHECK_BYTES;
    loop {
        let mut part = input.by_ref().take(length - bytes.len() as u64);
        part.read_to_end(&mut bytes).map_err(|error| error.to_string())?;
        if (bytes.len() as u64) < length {
            return Ok(bytes);
        }
        if length > SOURCE_BYTES_MAX {
            return Err(too_long());
        }

        let text = decode_beginning(&bytes, format)?;
        check_extent(&text, format)?;
        beginning::check(&text, format, number, prefix)
            .map_err(|error| format!("in its first {} KiB: {error}", length / 1024))?;
        length = (2 * length).min(SOURCE_BYTES_MAX + 1);
    }
}

fn too_long() -> String {
    format!("longer than {SOURCE_BYTES_MAX} bytes")
}

/// Decodes the beginning of a file, which may end within a character.
fn decode_beginning(bytes: &[u8], format: Format) -> Result<Cow<'_, str>, String> {
    let decode = |length: usize| match format {
        Format::Properties => properties::decode(&bytes[..length]),
        _ => decode_text(&bytes[..length]).map_err(|error| error.to_string()),
    };
    decode(bytes.len()).or_else(|error| {
        let mut shorter = (1..=PARTIAL_CHARACTER_BYTES_MAX).map(|cut| decode(bytes.len() - cut));
        shorter.find_map(Result::ok).ok_or(error)
    })
}

/// Refuses the beginning of a file that already has too long a value or too many keys.
fn check_extent(text: &str, format: Format) -> Result<(), String> {
    if text.len() <= WRITTEN_BYTES_MAX {
        return Ok(());
    }

    let too_long_value = format!("a value is longer than {} bytes", limits::VALUE_BYTES_MAX);
    if matches!(format, Format::Env | Format::Properties) {
        let has_long_line = text.split(['\n', '\r']).any(|line| line.len() > WRITTEN_BYTES_MAX);
        // Such a file may also hold JSON, with all its keys on one line.
        let has_long_value = has_long_line && Extent::of(text).scalar_bytes > WRITTEN_BYTES_MAX;
        return if has_long_value { Err(too_long_value) } else { Ok(()) };
    }

    let extent = Extent::of(text);
    if extent.scalar_bytes > WRITTEN_BYTES_MAX {
        return Err(format!("line {}: {too_long_value}", extent.scalar_line));
    }
    if extent.map_entries > KEYS_MAX {
        return Err(too_many_keys());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::{self, Read as _};

    use super::{Format, Prefix};

    fn read_from(input: impl io::Read, format: Format) -> Result<Vec<u8>, String> {
        super::read_from(input, format, None, &Prefix::new(b"p/")?)
    }

    const MIB: u64 = 1024 * 1024;

    /// Returns the error for an input of 300 MiB, and how many MiB of it were read.
    fn refusal(start: &[u8], filler: u8, format: Format) -> (String, u64) {
        let mut input = start.chain(io::repeat(filler)).take(300 * MIB);
        let error = read_from(&mut input, format).map(drop).unwrap_err();
        (error, 300 - input.limit() / MIB)
    }

    #[test]
    fn a_binary_file_is_refused_at_its_beginning() {
        for (filler, format) in [(0, Format::Properties), (0x80, Format::Unknown)] {
            assert_eq!(refusal(b"a", filler, format).1, 1);
        }
    }

    #[test]
    #[ignore = "long: at the limits of size"]
    fn long_a_value_or_a_map_beyond_the_limits_is_refused_before_its_end() {
        // The shortest distinct names that are enough.
        let letter = |number: u32| char::from(b'#' + (number % 56) as u8);
        let name =
            |it: u32| String::from_iter([1, 56, 3_136, 175_616].map(|unit| letter(it / unit)));
        let many_keys: String = (0..2_200_000).map(|it| format!("\"{}\":1,", name(it))).collect();
        let many_keys = format!("{{{many_keys}");
        for (start, filler, format, cause, limit) in [
            ("{\"a\": 1,\n\"b\": \"", b',', Format::Unknown, "line 2: a value is longer", 16),
            ("A=", b'x', Format::Env, "a value is longer", 16),
            (many_keys.as_str(), b'\n', Format::Unknown, "the keys need more", 32),
        ] {
            let (error, read) = refusal(start.as_bytes(), filler, format);
            assert!(error.contains(cause) && read == limit, "{error} after {read} MiB");
        }
    }

    #[test]
    #[ignore = "long: at the limits of size"]
    fn long_json_on_one_line_may_have_any_file_name() {
        let value = "v".repeat(1_000_000);
        let entries = Vec::from_iter((0..17).map(|key| format!("\"{key}\":\"{value}\"")));
        let json = format!("{{{}}}", entries.join(","));
        for format in [Format::Env, Format::Properties, Format::Unknown] {
            assert_eq!(read_from(json.as_bytes(), format).map(|it| it.len()), Ok(json.len()));
        }
    }

    #[test]
    fn a_check_may_fall_into_a_character() {
        let text = format!("\u{feff}a: x{}", "😀".repeat(300_000));
        let utf_16 = Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
        for bytes in [text.as_bytes(), utf_16.as_slice()] {
            assert!(read_from(bytes, Format::Unknown).unwrap() == bytes);
        }
    }
}
