//! Runs what the README, the tutorial, the guide for applications and the examples show.

mod applications;
pub mod examples;
mod group;
pub mod readme;
pub mod tutorial;
