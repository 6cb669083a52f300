//! Has no code. Its `Cargo.toml` lets `cargo build` and `cargo test` share their build.
//!
//! Test libraries turn on further features of crates that the programs use too. Cargo would then
//! compile these crates again, and all of quorumd with them. So this package turns the same
//! features on for every build of the workspace, which `.ci/lint` checks. `cargo install` and the
//! packaged builds select only the package `quorumd`, and do not get them.
