//! Reads the text of an import, and stops early if no continuation could make it valid.
//!
//! The parsers need the whole text, and several times its size in memory. So the part that has
//! arrived is checked whenever it has doubled, which at most doubles the work of one check.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use quorumd_base::limits;
use quorumd_support::os::decode_text;
use quorumd_support::yaml::Extent;

use super::format::Format;
use super::properties;
use super::source::{SOURCE_BYTES_MAX, too_many_keys};
use crate::commands::kv::{WRITTEN_BYTES_MAX, standard_input};

/// The number of bytes that are read before the first check.
const FIRST_CHECK_BYTES: u64 = 1024 * 1024;
/// Maximum number of keys in a source, if they were all empty.
const KEYS_MAX: usize = SOURCE_BYTES_MAX as usize / limits::VERSION_OVERHEAD_BYTES;
/// A cut leaves at most this many bytes of a character, in UTF-8 and in UTF-16.
const PARTIAL_CHARACTER_BYTES_MAX: usize = 3;

/// Returns the content of the file at `path`, or the standard input for `-`.
pub(super) fn read(path: &Path) -> Result<Vec<u8>, String> {
    let format = Format::of_path(path);
    if path.as_os_str() == "-" {
        return read_from(standard_input(), format);
    }

    let file = File::open(path).map_err(|error| error.to_string())?;
    if file.metadata().is_ok_and(|metadata| metadata.len() > SOURCE_BYTES_MAX) {
        return Err(too_long());
    }
    read_from(file, format)
}

fn read_from(mut input: impl Read, format: Format) -> Result<Vec<u8>, String> {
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

        check_beginning(&bytes, format)?;
        length = (2 * length).min(SOURCE_BYTES_MAX + 1);
    }
}

fn too_long() -> String {
    format!("longer than {SOURCE_BYTES_MAX} bytes")
}

/// Refuses the beginning of a file that is no text, or already has too long a value or too many
/// keys.
fn check_beginning(bytes: &[u8], format: Format) -> Result<(), String> {
    let decode = |length: usize| match format {
        Format::Properties => properties::decode(&bytes[..length]),
        _ => decode_text(&bytes[..length]).map_err(|error| error.to_string()),
    };
    let text = decode(bytes.len()).or_else(|error| {
        let mut shorter = (1..=PARTIAL_CHARACTER_BYTES_MAX).map(|cut| decode(bytes.len() - cut));
        shorter.find_map(Result::ok).ok_or(error)
    })?;
    if text.len() <= WRITTEN_BYTES_MAX {
        return Ok(());
    }

    let too_long_value = format!("a value is longer than {} bytes", limits::VALUE_BYTES_MAX);
    if matches!(format, Format::Env | Format::Properties) {
        let has_long_line = text.split(['\n', '\r']).any(|line| line.len() > WRITTEN_BYTES_MAX);
        // Such a file may also hold JSON, with all its keys on one line.
        let has_long_value = has_long_line && Extent::of(&text).scalar_bytes > WRITTEN_BYTES_MAX;
        return if has_long_value { Err(too_long_value) } else { Ok(()) };
    }

    let extent = Extent::of(&text);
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

    use super::{Format, read_from};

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
        let many_keys = "k: 1\n".repeat(3_000_000);
        for (start, filler, format, cause) in [
            ("{\"a\": 1,\n\"b\": \"", b',', Format::Unknown, "line 2: a value is longer"),
            ("A=", b'x', Format::Env, "a value is longer"),
            (many_keys.as_str(), b'#', Format::Unknown, "the keys need more"),
        ] {
            let (error, read) = refusal(start.as_bytes(), filler, format);
            assert!(error.contains(cause) && read == 16, "{error} after {read} MiB");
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
