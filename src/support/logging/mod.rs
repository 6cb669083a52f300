//! Decides where log lines are written, and in what form.
//!
//! The code that emits an event decides its level. It need not care how often a warning recurs,
//! because `repeats.rs` limits that for all of them.

mod journal;
mod log_writer;
mod repeats;

use std::io::{self, IsTerminal};
use std::os::unix::fs::MetadataExt;

use tracing::Subscriber;
use tracing_subscriber::filter::{EnvFilter, LevelFilter};
use tracing_subscriber::fmt;
use tracing_subscriber::layer::{Layer, SubscriberExt};
use tracing_subscriber::registry::{LookupSpan, Registry};
use tracing_subscriber::reload;
use tracing_subscriber::util::{SubscriberInitExt, TryInitError};

use journal::Journal;
use log_writer::{LOG_WRITER, Stderr};
use repeats::LimitRepeats;

/// Name of the environment variable that overrides the level with directives, such as
/// `info,quorumd::raft=debug`.
const FILTER_VARIABLE: &str = "QUORUMD_LOG";
/// Name of the environment variable that systemd sets to `device:inode` of the stream that the
/// journal reads (systemd.exec(5)).
const JOURNAL_VARIABLE: &str = "JOURNAL_STREAM";

/// The settings of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogOptions {
    /// The least important level that is logged.
    pub level: LogLevel,
    /// The form of a line.
    pub format: LogFormat,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self { level: LogLevel::Info, format: LogFormat::Auto }
    }
}

/// Importance of a log line, the most important first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogLevel {
    /// Something failed, and the daemon cannot recover from it.
    Error,
    /// Something is wrong, but the daemon continues to work.
    Warn,
    /// Events that an operator may want to look up later.
    Info,
    /// Details for developers.
    Debug,
    /// Everything.
    Trace,
}

/// The form of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogFormat {
    /// `Journald` if the systemd journal reads this process's standard error, otherwise `Text`.
    Auto,
    /// Entries with fields, sent to the systemd journal.
    Journald,
    /// One JSON object per line, on standard error.
    Json,
    /// One readable line per event, on standard error.
    Text,
}

/// The reason why logging could not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LoggingError {
    /// Logging has already been started in this process.
    #[error("logging was started twice: {0}")]
    AlreadyStarted(#[from] TryInitError),
    /// The environment variable does not contain valid directives.
    #[error("the environment variable {FILTER_VARIABLE} is invalid: {0}")]
    Filter(String),
    /// The configuration requires the systemd journal, but the journal cannot be reached.
    #[error("cannot reach the systemd journal, which `log.format` requires: {0}")]
    Journal(#[source] io::Error),
}

/// Changes the log level of the running process.
#[derive(Clone, Debug)]
pub struct LogControl {
    /// `None` if the environment variable sets the level.
    filter: Option<reload::Handle<EnvFilter, Registry>>,
}

/// Starts logging for the whole process. Must be called once, before other threads start.
pub fn init_logging(options: LogOptions) -> Result<LogControl, LoggingError> {
    let (filter, handle) = reload::Layer::new(filter(options.level)?);
    let sink = sink(options.format)?;
    tracing_subscriber::registry().with(filter).with(LimitRepeats).with(sink).try_init()?;

    // A panic aborts the process, and the last lines may explain it.
    let report_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        LOG_WRITER.flush();
        report_panic(panic);
    }));

    let by_environment = std::env::var_os(FILTER_VARIABLE).is_some();
    Ok(LogControl { filter: if by_environment { None } else { Some(handle) } })
}

/// Logs the counts of repeated warnings, and waits briefly for the lines that are not written yet.
pub fn flush_log() {
    repeats::report_all();
    LOG_WRITER.flush();
}

impl LogControl {
    /// Sets the least important level that is logged. Returns false, and changes nothing, if the
    /// environment variable sets the level.
    pub fn set_level(&self, level: LogLevel) -> bool {
        let filter = EnvFilter::default().add_directive(level_filter(level).into());
        // This fails only after logging has ended, which happens at the end of the process.
        self.filter.as_ref().is_some_and(|handle| handle.reload(filter).is_ok())
    }
}

fn filter(level: LogLevel) -> Result<EnvFilter, LoggingError> {
    match std::env::var(FILTER_VARIABLE) {
        Ok(directives) => EnvFilter::try_new(with_groups(&directives))
            .map_err(|error| LoggingError::Filter(error.to_string())),
        Err(std::env::VarError::NotPresent) => {
            Ok(EnvFilter::default().add_directive(level_filter(level).into()))
        }
        Err(error @ std::env::VarError::NotUnicode(_)) => {
            Err(LoggingError::Filter(error.to_string()))
        }
    }
}

/// Completes the module paths in directives, in which the group may be left out: `quorumd::raft`
/// means `quorumd::engine::raft`.
fn with_groups(directives: &str) -> String {
    const GROUPS: [(&str, &str); 4] = [
        ("engine", "raft replica state storage watch wire"),
        ("server", "api config daemon enroll host node peer pki telemetry"),
        ("support", "file_watch"),
        ("ctl", "files"),
    ];
    let mut directives = directives.to_owned();
    for (group, modules) in GROUPS {
        for module in modules.split(' ') {
            let path = format!("quorumd::{group}::{module}");
            directives = directives.replace(&format!("quorumd::{module}"), &path);
        }
    }

    // Released filters for the API also select its HTTP connections, which `sidecar` serves.
    let of_api = directives.split(',').filter_map(|it| it.strip_prefix("quorumd::server::api"));
    let of_sidecar = of_api.map(|rest| format!("quorumd::server::sidecar{rest},"));
    of_sidecar.collect::<String>() + &directives
}

fn level_filter(level: LogLevel) -> LevelFilter {
    match level {
        LogLevel::Error => LevelFilter::ERROR,
        LogLevel::Warn => LevelFilter::WARN,
        LogLevel::Info => LevelFilter::INFO,
        LogLevel::Debug => LevelFilter::DEBUG,
        LogLevel::Trace => LevelFilter::TRACE,
    }
}

fn sink<S>(format: LogFormat) -> Result<Box<dyn Layer<S> + Send + Sync>, LoggingError>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
{
    let text = || {
        fmt::layer()
            .with_writer(|| Stderr)
            .with_ansi(io::stderr().is_terminal())
            .with_target(true)
            .boxed()
    };
    match format {
        LogFormat::Auto if journal_reads_stderr() => {
            // If the journal's socket cannot be reached, the journal still reads standard error.
            Ok(journal().map_or_else(|_| text(), Layer::boxed))
        }
        LogFormat::Auto | LogFormat::Text => Ok(text()),
        LogFormat::Journald => Ok(journal().map_err(LoggingError::Journal)?.boxed()),
        LogFormat::Json => {
            Ok(fmt::layer().json().flatten_event(true).with_writer(|| Stderr).boxed())
        }
    }
}

fn journal() -> io::Result<Journal> {
    Journal::at("/run/systemd/journal/socket")
}

/// Returns true if the journal reads this process's standard error. The variable alone does not
/// prove it, because a child process whose streams were redirected inherits the variable too.
pub fn journal_reads_stderr() -> bool {
    let named = std::env::var(JOURNAL_VARIABLE).ok();
    let stderr = std::fs::metadata("/proc/self/fd/2").ok();
    match (named, stderr) {
        (Some(named), Some(stderr)) => names_stream(&named, stderr.dev(), stderr.ino()),
        _ => false,
    }
}

fn names_stream(named: &str, device: u64, inode: u64) -> bool {
    named.split_once(':').is_some_and(|(named_device, named_inode)| {
        named_device.parse() == Ok(device) && named_inode.parse() == Ok(inode)
    })
}

#[cfg(test)]
mod tests {
    use std::io::{self, Write};
    use std::sync::{Arc, Mutex};

    use tracing_subscriber::layer::SubscriberExt;

    use super::{LogLevel, level_filter, names_stream, with_groups};

    #[test]
    fn a_filter_for_a_top_folder_covers_all_that_was_ever_in_it() {
        assert_eq!(with_groups("quorumd::peer=debug"), "quorumd::server::peer=debug");
        assert_eq!(
            with_groups("info,quorumd::api=off"),
            "quorumd::server::sidecar=off,info,quorumd::server::api=off"
        );
    }

    #[test]
    fn the_journal_is_used_only_if_it_reads_this_stream() {
        assert!(names_stream("8:77", 8, 77));
        for other in ["8:78", "9:77", "8", "", ":", "8:77:1", "a:b"] {
            assert!(!names_stream(other, 8, 77), "{other:?} was accepted as stream 8:77");
        }
    }

    #[derive(Clone, Default)]
    struct Lines(Arc<Mutex<Vec<u8>>>);

    impl Write for Lines {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().expect("no writer panics").extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// Callers choose names. A name with a line break or a terminal escape sequence must not be
    /// able to forge a log line.
    #[test]
    fn foreign_text_cannot_forge_a_line() {
        let lines = Lines::default();
        let writer = lines.clone();
        let layer =
            tracing_subscriber::fmt::layer().with_ansi(false).with_writer(move || writer.clone());
        let subscriber =
            tracing_subscriber::registry().with(level_filter(LogLevel::Info)).with(layer);
        tracing::subscriber::with_default(subscriber, || {
            tracing::info!(lock = ?"a\nERROR forged \u{1b}[31m", "granted");
            tracing::debug!("not wanted at this level");
        });
        let bytes = lines.0.lock().expect("no writer panics").clone();
        let text = String::from_utf8(bytes).expect("log lines are text");
        assert_eq!(text.lines().count(), 1, "expected one line:\n{text}");
        assert!(!text.contains('\u{1b}'), "an escape sequence was not escaped: {text:?}");
    }
}
