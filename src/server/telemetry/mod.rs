//! Log lines and metrics: what operators see of a running daemon.
//!
//! Any folder may emit `tracing` events. This folder decides once, at the start of the process,
//! where they are written. Metrics are not counted here: they are rendered from a status that the
//! caller passes in.
//!
//! Logs and metrics never contain what callers store: no values, tokens or key material. Keys of
//! the store appear in debug lines only.

#[path = "../../support/logging/journal.rs"]
mod journal;
#[path = "../../support/logging/log_writer.rs"]
mod log_writer;
#[path = "../../support/logging/mod.rs"]
mod logging;
mod metrics;

pub(crate) use log_writer::flush_log;
pub use logging::{LogControl, LogFormat, LogLevel, LogOptions, LoggingError, init_logging};
pub use metrics::{METRICS_CONTENT_TYPE, render};
