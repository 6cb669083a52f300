//! The live views of a cluster: `top` in the terminal, and `ui` on a web page.

pub(super) mod overview;
pub(super) mod overview_reader;
pub(super) mod screen;
pub(super) mod top;
pub(super) mod ui;
