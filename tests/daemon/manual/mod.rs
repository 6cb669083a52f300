//! Runs what the README, the tutorial, the guides and the examples show.

mod applications;
pub mod examples;
pub mod group;
mod image;
mod metrics;
pub mod pods;
pub mod readme;
mod three_calls;
pub mod tutorial;
