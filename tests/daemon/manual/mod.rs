//! Runs what the README, the tutorial and the examples show.

pub mod examples;
pub mod readme;
pub mod tutorial;
