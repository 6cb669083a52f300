//! Runs what the README and the examples show.

pub mod examples;
pub mod readme;
