//! Runs all entries: for ever as a service, or once.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorumd_base::log;
use quorumd_client::{Client, ServiceId, ServiceKind};
use quorumd_support::file_watch::FileWatch;
use quorumd_support::logging::{LogOptions, flush_log, init_logging};
use quorumd_support::systemd::{NotifyState, notify};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinHandle;

use super::config::load;
use super::follow::Entry;
use super::options::{EntryOptions, FileOptions, Options, PublishOptions};
use super::renderer::{Alarm, Renderer};
use super::state_file::StateDirectory;
use super::status::Status;
use super::writers::Writers;

/// Follows all entries until SIGTERM or SIGINT. SIGHUP reads the configuration at `path` again.
pub async fn run(client: Client, path: &Path, options: Options) -> io::Result<()> {
    init_logging(LogOptions::default()).map_err(io::Error::other)?;
    quorumd_supervisor::interrupt::remember()?;
    let mut hangup = signal(SignalKind::hangup())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;

    let mut running = Running {
        client,
        status: Status::default(),
        state: StateDirectory::open(&options.state_directory, path),
        writers: Writers::default(),
        rendering: None,
        tasks: BTreeMap::new(),
        files: None,
    };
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
                    log::info!("configuration reloaded");
                }
                Err(errors) => log::warn!(
                    "configuration not reloaded, still using the previous one: {}",
                    errors.replace('\n', "; ")
                ),
            },
        }
    }

    notify(&[NotifyState::Stopping]);
    publisher.withdraw().await;
    flush_log();
    Ok(())
}

/// Returns the entry in the list of services, which has the name of the configuration file.
pub fn service_id(path: &Path) -> ServiceId {
    let name = path.file_stem().unwrap_or("files".as_ref()).to_string_lossy().into_owned();
    ServiceId { kind: ServiceKind::Files, name }
}

/// Brings all entries up to date once. Returns the line that describes the result, as an error if
/// an entry has failed.
pub async fn run_once(client: Client, path: &Path, options: Options) -> Result<String, String> {
    init_logging(LogOptions::default()).map_err(|error| error.to_string())?;
    log_warnings(&options);
    let status = Status::default();
    let state = StateDirectory::open(&options.state_directory, path);
    let writers = Writers::default();
    let files = rendered_files(&options);
    Renderer::new(client.clone(), status.clone(), &state, files).once().await;
    for (name, entry) in options.entries {
        let note = state.file(&name, &entry);
        let EntryOptions::Publish(entry) = entry else { continue };
        Entry::new(&name, client.clone(), entry, note, writers.clone()).once(&status).await;
    }
    flush_log();
    if status.has_failures() { Err(status.line()) } else { Ok(status.line()) }
}

fn rendered_files(options: &Options) -> Vec<(String, FileOptions)> {
    let file = |(name, entry): (&String, &EntryOptions)| match entry {
        EntryOptions::File(entry) => Some((name.clone(), entry.clone())),
        EntryOptions::Publish(_) => None,
    };
    options.entries.iter().filter_map(file).collect()
}

fn log_warnings(options: &Options) {
    for warning in &options.warnings {
        log::warn!("{warning}");
    }
}

/// The running entries.
struct Running {
    client: Client,
    status: Status,
    /// A reload of the configuration does not change this.
    state: StateDirectory,
    writers: Writers,
    rendering: Option<Rendering>,
    /// The published directories.
    tasks: BTreeMap<String, Task>,
    /// One watch for the files of all entries, because a user has only 128 instances of inotify(7)
    /// by default.
    files: Option<FileWatch>,
}

/// The task of all rendered files.
struct Rendering {
    entries: Vec<(String, FileOptions)>,
    templates: Vec<(PathBuf, Alarm)>,
    stop: oneshot::Sender<()>,
    handle: JoinHandle<()>,
}

struct Task {
    entry: PublishOptions,
    files_changed: Arc<Notify>,
    handle: JoinHandle<()>,
}

impl Running {
    /// Replaces the tasks whose options have changed. The others run on.
    async fn set(&mut self, options: Options) {
        log_warnings(&options);
        let paths: Vec<PathBuf> =
            options.entries.values().filter_map(EntryOptions::source).cloned().collect();
        self.files = FileWatch::new(&paths)
            .inspect_err(|error| {
                log::warn!("cannot watch files, polling them once a minute: {error}");
            })
            .ok();

        self.set_rendered(&options).await;

        for (name, task) in std::mem::take(&mut self.tasks) {
            if options.entries.get(&name) == Some(&EntryOptions::Publish(task.entry.clone())) {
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
            let note = self.state.file(&name, &entry);
            if let EntryOptions::Publish(entry) = entry
                && !self.tasks.contains_key(&name)
            {
                let writers = self.writers.clone();
                let work = Entry::new(&name, self.client.clone(), entry.clone(), note, writers);
                let files_changed = Arc::new(Notify::new());
                let handle = tokio::spawn(work.follow(self.status.clone(), files_changed.clone()));
                self.tasks.insert(name, Task { entry, files_changed, handle });
            }
        }
    }

    async fn set_rendered(&mut self, options: &Options) {
        let entries = rendered_files(options);
        if let Some(former) = self.rendering.take_if(|former| former.entries != entries) {
            drop(former.stop);
            // The task is gone before another one works on the same files.
            let _ = former.handle.await;
            for (name, _) in former.entries.iter().filter(|entry| !entries.contains(entry)) {
                self.status.remove(name);
            }
        }
        let rendering = self.rendering.get_or_insert_with(|| {
            let client = self.client.clone();
            let status = self.status.clone();
            let renderer = Renderer::new(client, status, &self.state, entries.clone());
            let (templates, (stop, stopped)) = (renderer.templates(), oneshot::channel());
            Rendering { entries, templates, stop, handle: tokio::spawn(renderer.follow(stopped)) }
        });
        // The former watch may have seen a change that it had not reported yet.
        rendering.templates.iter().for_each(|(_, alarm)| alarm.ring());
    }

    /// Waits for a change of files, and wakes the entries that read them. Cancel-safe.
    async fn wake_at_change(&mut self) {
        let Some(files) = &mut self.files else { return std::future::pending().await };
        let changed = files.changed_paths().await;
        let templates = self.rendering.iter().flat_map(|rendering| &rendering.templates);
        templates.filter(|(path, _)| changed.contains(path)).for_each(|(_, alarm)| alarm.ring());
        for task in self.tasks.values() {
            if changed.contains(&task.entry.directory) {
                task.files_changed.notify_one();
            }
        }
    }
}
