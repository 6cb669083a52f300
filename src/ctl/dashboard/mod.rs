//! The live views of a cluster: `top` in the terminal, and `ui` on a web page.
//!
//! `overview_reader.rs` queries the daemon, and `overview.rs` turns its responses into the lists
//! that both show. `own_records.rs` puts quorumd's own keys into words. `screen.rs` owns the
//! terminal.
//!
//! The views may be on a shared screen, so both hide values until the user requests them.

pub(super) mod overview;
mod overview_reader;
mod own_records;
mod screen;
pub(super) mod top;
pub(super) mod ui;
