//! Text as editors save it: byte order marks, and characters that nobody sees.

/// Removes the mark with which programs on Windows begin a file in UTF-8.
pub fn without_byte_order_mark(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes)
}

/// Returns true if `letter` has no shape, or changes the direction or the line of what follows:
/// the default ignorable code points of Unicode, and its separators of lines.
///
/// Joiners and variation selectors are a part of the spelling in emoji and in many scripts, so they
/// count only at the start and where the character `before` them is ASCII.
pub fn is_invisible(before: Option<char>, letter: char) -> bool {
    match u32::from(letter) {
        0x180b..=0x180f | 0x200c | 0x200d | 0xfe00..=0xfe0f | 0xe0100..=0xe01ef => {
            before.is_none_or(|before| before.is_ascii())
        }
        0xad | 0x34f | 0x61c | 0x115f | 0x1160 | 0x17b4 | 0x17b5 | 0x3164 | 0xfeff | 0xffa0 => true,
        0x200b | 0x200e | 0x200f | 0x2028..=0x202e | 0x2060..=0x206f | 0xfff0..=0xfffb => true,
        0x1bca0..=0x1bca3 | 0x1d173..=0x1d17a | 0xe0000..=0xe00ff | 0xe01f0..=0xe0fff => true,
        _ => false,
    }
}
