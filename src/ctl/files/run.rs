//! Runs all entries: for ever as a service, or once.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use super::config::load;
use super::follow::Entry;
use super::options::{EntryOptions, Options};
use super::state_file::StateFile;
use super::status::Status;
use crate::client::{Client, ServiceId, ServiceKind};
use crate::server::telemetry::{LogOptions, init_logging};
use crate::support::file_watch::FileWatch;
use crate::support::systemd::{NotifyState, notify};

/// Follows all entries until SIGTERM or SIGINT. SIGHUP reads the configuration at `path` again.
pub async fn run(client: Client, path: &Path, options: Options) -> io::Result<()> {
    init_logging(LogOptions::default()).map_err(io::Error::other)?;
    let mut hangup = signal(SignalKind::hangup())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut running =
        Running { client, status: Status::default(), tasks: BTreeMap::new(), files: None };
    let publisher = running.status.listing.publish(&running.client, service_id(path));
    running.set(options).await;
    notify(&[NotifyState::Ready]);
    loop {
        tokio::select! {
            _ = terminate.recv() => break,
            _ = interrupt.recv() => break,
            () = running.wake_at_change() => {}
            _ = hangup.recv() => match load(path) {
                Ok(options) => {
                    running.set(options).await;
                    tracing::info!("configuration reloaded");
                }
                Err(mistakes) => tracing::warn!(
                    "configuration not reloaded, still using the previous one: {}",
                    mistakes.replace('\n', "; ")
                ),
            },
        }
    }
    notify(&[NotifyState::Stopping]);
    publisher.withdraw().await;
    Ok(())
}

/// Returns the entry in the list of services, which has the name of the configuration file.
pub fn service_id(path: &Path) -> ServiceId {
    let name = path.file_stem().unwrap_or("files".as_ref()).to_string_lossy().into_owned();
    ServiceId { kind: ServiceKind::Files, name }
}

/// Brings all entries up to date once. Returns the line that describes the result, as an error if
/// an entry has failed.
pub async fn run_once(client: Client, options: Options) -> Result<String, String> {
    init_logging(LogOptions::default()).map_err(|error| error.to_string())?;
    log_warnings(&options);
    let status = Status::default();
    for (name, entry) in options.entries {
        let note = StateFile::new(&options.state_directory, &name);
        Entry::new(&name, client.clone(), entry, note).once(&status).await;
    }
    if status.has_failures() { Err(status.line()) } else { Ok(status.line()) }
}

fn log_warnings(options: &Options) {
    for warning in &options.warnings {
        tracing::warn!("{warning}");
    }
}

/// The running entries.
struct Running {
    client: Client,
    status: Status,
    tasks: BTreeMap<String, Task>,
    /// One watch for the files of all entries, because a user has only 128 instances of inotify(7)
    /// by default.
    files: Option<FileWatch>,
}

struct Task {
    entry: EntryOptions,
    files_changed: Arc<Notify>,
    handle: JoinHandle<()>,
}

impl Running {
    /// Replaces the entries whose options have changed. The others run on.
    async fn set(&mut self, options: Options) {
        log_warnings(&options);
        let paths: Vec<PathBuf> =
            options.entries.values().filter_map(EntryOptions::source).cloned().collect();
        self.files = FileWatch::new(&paths)
            .inspect_err(|error| {
                tracing::warn!("cannot watch files, and looks at them once a minute: {error}");
            })
            .ok();
        for (name, task) in std::mem::take(&mut self.tasks) {
            if options.entries.get(&name) == Some(&task.entry) {
                // The former watch may have seen a change that it had not reported yet.
                task.files_changed.notify_one();
                self.tasks.insert(name, task);
                continue;
            }
            task.handle.abort();
            // The task is gone before another one works on the same file.
            let _ = task.handle.await;
            self.status.remove(&name);
        }
        for (name, entry) in options.entries {
            if !self.tasks.contains_key(&name) {
                let note = StateFile::new(&options.state_directory, &name);
                let work = Entry::new(&name, self.client.clone(), entry.clone(), note);
                let files_changed = Arc::new(Notify::new());
                let handle = tokio::spawn(work.follow(self.status.clone(), files_changed.clone()));
                self.tasks.insert(name, Task { entry, files_changed, handle });
            }
        }
    }

    /// Waits for a change of files, and wakes the entries that read them. Cancel-safe.
    async fn wake_at_change(&mut self) {
        let Some(files) = &mut self.files else { return std::future::pending().await };
        let changed = files.changed_paths().await;
        for task in self.tasks.values() {
            if task.entry.source().is_some_and(|path| changed.contains(path)) {
                task.files_changed.notify_one();
            }
        }
    }
}
