//! The build script: has the optimized daemon linked with `cold-code.ld`.

#![allow(clippy::disallowed_methods, reason = "the lint is for the pure folders")]

use std::env::{var, var_os};

fn main() {
    println!("cargo::rerun-if-changed=packaging/cold-code.ld");

    // GNU ld and lld, Rust's default linkers, read the script. gold and mold would refuse it.
    let flags = var("CARGO_ENCODED_RUSTFLAGS").unwrap_or_default();
    let is_default_linker = var_os("RUSTC_LINKER").is_none() && !flags.contains("link");
    let is_optimized = var("PROFILE").is_ok_and(|profile| profile == "release");

    if is_default_linker && is_optimized {
        let root = env!("CARGO_MANIFEST_DIR");
        println!("cargo::rustc-link-arg-bin=quorumd=-T{root}/packaging/cold-code.ld");
    }
}
