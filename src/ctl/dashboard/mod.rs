//! The live views of a cluster: `top` in the terminal, and `ui` on a web page.
//!
//! `overview_reader.rs` queries the daemon, and `overview.rs` turns its responses into the lists
//! that both show. `screen.rs` owns the terminal.

mod overview;
mod overview_reader;
mod screen;
pub(super) mod top;
pub(super) mod ui;
