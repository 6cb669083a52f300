//! The live views of a cluster: `top` in the terminal, and `ui` on a web page.
//!
//! `overview_reader.rs` queries the daemon, and `overview.rs` turns its responses into the lists
//! that both show, with `queues.rs` and `events.rs`. `own_records.rs` puts quorumd's own keys into
//! words. `screen.rs` owns the terminal. The page is `ui.html` and `ui.js`, and gets its keys from
//! `key_browser.rs`.
//!
//! The views may be on a shared screen, so both hide values until the user requests them.

mod events;
mod key_browser;
pub(super) mod overview;
mod overview_reader;
mod own_records;
mod queues;
mod screen;
pub(super) mod top;
pub(super) mod ui;
