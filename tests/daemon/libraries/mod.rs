//! Tests lead, lock and mirror of the Go, Node, Python and Rust libraries under faults.
//!
//! - `scenarios.rs` has the tests. In each one, all four languages share one cluster and one fault.
//! - `scene.rs` starts the cluster and the programs, and waits for what they report.
//! - `drivers/` has the program of each language, and describes its commands and reports.
//! - `link.rs` disturbs the connections from a program to its sidecar.
//! - `journal.rs` reads the reports, and finds the guarantees that they violate.

mod drivers;
mod journal;
mod link;
mod scenarios;
mod scene;
