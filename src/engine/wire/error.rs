//! The errors of decoding. Their texts are fixed, so that one can search from a log line to a code
//! line.
//!
//! The caller decides what follows: an unreadable frame ends the connection to the peer, and an
//! unreadable log entry or row stops the process.

/// An error found while decoding bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// The checksum does not match the content.
    #[error("the checksum does not match the content")]
    Checksum,
    /// The bytes do not form a valid value of the expected type.
    #[error("the content is malformed: {0}")]
    Malformed(&'static str),
    /// A length or a count exceeds its limit. No memory was allocated for the content.
    #[error("longer than the limit of {limit}")]
    TooLong {
        /// The limit, in bytes or in items.
        limit: usize,
    },
    /// The bytes end too early.
    #[error("the content ends too early")]
    Truncated,
    /// A field that this program does not know, or does not expect at this position.
    #[error("a field that this program does not know; a newer version wrote it")]
    UnknownField,
    /// A kind, code or variant that this program does not know.
    #[error("an unknown kind of {0}; a newer version wrote it")]
    UnknownKind(&'static str),
    /// A format version that this program does not know.
    #[error("format version {0} is unknown to this program; a newer version wrote it")]
    UnknownVersion(u8),
}
