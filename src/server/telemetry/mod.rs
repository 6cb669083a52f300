//! Log lines and metrics: what operators see of a running daemon. Start at `metrics.rs`.
//!
//! Any folder may log, and [`init_logging`] decides once where the lines are written. Metrics are
//! not counted here: they are rendered from a status that the caller passes in.
//!
//! Logs and metrics never contain what callers store: no values, tokens or key material. Keys of
//! the store appear in debug lines only, apart from the names of locks and services.

mod metrics;
pub(crate) mod text_format;

pub use metrics::{METRICS_CONTENT_TYPE, render};
pub(crate) use quorumd_support::logging::flush_log;
pub use quorumd_support::logging::{
    LogControl, LogFormat, LogLevel, LogOptions, LoggingError, init_logging,
};
