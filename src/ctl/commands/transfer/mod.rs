//! `quorumctl export` and `import`: move the keys of a prefix to and from files.
//!
//! `export.rs` and `import.rs` are the commands, `input.rs` reads a file, `directory.rs` reads and
//! writes a tree of files under a `marker.rs`, and `apply.rs` sends the transactions within the
//! daemon's `capacity.rs`. The other files do no I/O. An import goes from text through
//! `document.rs` (with `selection.rs` and `dump.rs`) to a `source.rs`, from there to a `plan.rs`,
//! and to a `report.rs`. `keys.rs` and `paths.rs` have the rules for names.
//! `format.rs` chooses `dotenv.rs` or `properties.rs` as the parser if the file has such a name.
//! `beginning.rs` judges a file that `input.rs` has not read to its end.
//! `undo.rs` reads its plan from the history instead of a file.

mod apply;
mod beginning;
mod capacity;
mod directory;
mod document;
mod dotenv;
mod dump;
pub(crate) mod export;
mod format;
pub(crate) mod import;
mod input;
mod keys;
mod marker;
mod paths;
mod plan;
mod properties;
mod report;
mod selection;
mod source;
pub(crate) mod undo;

#[cfg(test)]
mod transfer_test;
