//! Reads YAML files and reports every error with its line and column: for `config/` and `files/`.
//!
//! [`load`] reads a file into a tree of [`Node`]s and gives the tree to the caller. The caller
//! reads each [`Section`] key by key. Errors and warnings are collected in a [`Report`], so that
//! one run shows all of them. [`values`] has the forms that all files share: durations, sizes, file
//! modes. [`trees`] reads YAML that is data, for `quorumctl import`. Both readers pass their text
//! through `prepare.rs` before the library sees it. [`Extent`] shows that a text is too large
//! before all of it has been read.

mod document;
mod extent;
mod prepare;
mod report;
mod scanner;
mod section;
mod source;
mod tree;
mod typos;
pub mod values;

#[cfg(test)]
mod prepare_test;

pub use document::{load, parse};
pub use extent::Extent;
pub use report::{ConfigError, Finding};
pub use section::{Report, Section, Setting, found, invalid, path, read_text, read_texts};
pub use source::{Node, NodeIndex, Value};
pub use tree::{Tree, literal, trees};
