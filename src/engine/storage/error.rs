//! The errors of a data directory. Each text names the file, the problem, and what to do next.
//!
//! The caller ends the process after every error but a full disk. Once there is space again, the
//! caller opens the store again, because redb refuses to use a database after an error.

use std::io;

use crate::wire::WireError;

/// An error while a store was opened or written.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// The content of the file is not what was written.
    #[error(
        "{file} is damaged: {what}; do not start this member with the file again: check the disk, \
         then replace the member, which copies the data from the others"
    )]
    Corrupt {
        /// The name of the file.
        file: &'static str,
        /// The damage that was found.
        what: String,
    },
    /// The file belongs to another program, or has another version.
    #[error("{file} cannot be read by this program: {what}")]
    Format {
        /// The name of the file.
        file: &'static str,
        /// The difference, and what to do next.
        what: String,
    },
    /// The disk is full. The file contains the interrupted write as a whole or not at all. Open the
    /// store again once there is space.
    #[error("the disk that contains {file} is full: free some space, and writes will resume")]
    Full {
        /// The name of the file.
        file: &'static str,
    },
    /// Another process has the file open.
    #[error(
        "{file} is in use by another process: is a second quorumd running on this data directory?"
    )]
    InUse {
        /// The name of the file.
        file: &'static str,
    },
    /// Any other error of the operating system.
    #[error("{file} cannot be read or written: {source}")]
    Io {
        /// The name of the file.
        file: &'static str,
        /// The error of the operating system.
        source: io::Error,
    },
    /// An earlier operation of this store failed, so the store may differ from its file. Open the
    /// store again.
    #[error("{file} had an earlier error and has not been reopened since")]
    AlreadyFailed {
        /// The name of the file.
        file: &'static str,
    },
    /// The two files of a data directory do not belong together.
    #[error("raft.log and state.redb do not belong together: {what}")]
    Mismatch {
        /// The difference, and what to do next.
        what: String,
    },
    /// A sync failed. Earlier writes may be lost although a later sync succeeds. So the process
    /// ends at once, and the next start reads what is on the disk.
    #[error("{file} could not be synced to its disk: {source}; check the disk")]
    Sync {
        /// The name of the file.
        file: &'static str,
        /// The error of the operating system.
        source: io::Error,
    },
}

impl StorageError {
    /// Returns the error for a row or record that cannot be decoded. `row` names it in the text.
    pub(super) fn row(file: &'static str, row: &str, error: WireError) -> Self {
        match error {
            WireError::UnknownVersion(_) | WireError::UnknownField | WireError::UnknownKind(_) => {
                let what = format!("{row}: {error}; start the newer version again, or upgrade");
                Self::Format { file, what }
            }
            _ => Self::Corrupt { file, what: format!("{row}: {error}") },
        }
    }
}
