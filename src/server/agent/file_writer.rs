//! Changes the step files in the background, so that a disk that hangs stops no other request.
//!
//! The changes are made one at a time, in the order of the calls, and whether or not anybody still
//! waits for them. So a slow write cannot overtake a later one, even if its request is cancelled.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;
use std::{io, thread};

use quorumd_base::{lock, log};
use quorumd_engine::replica::Kept;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use super::step_files::{Names, StepFiles};

/// With so many changes in the queue, no candidate is stored. Each other change follows a stored
/// candidate, so this bounds the queue.
const QUEUED_MAX: usize = 8_192;
/// The time that the disk gets for a change without which no grant is unsafe.
pub(super) const OPTIONAL_WITHIN: Duration = Duration::from_millis(100);
/// A change that takes longer is logged. It may hold up a release for which no caller waits.
const WARN_AFTER: Duration = Duration::from_secs(3);

type Change = Box<dyn FnOnce(&StepFiles) + Send>;

/// The only way to the directory while the agent serves.
pub(super) struct FileWriter {
    queue: mpsc::Sender<Change>,
    queued: Arc<AtomicUsize>,
    /// The mark, and until when requests wait for it.
    mark: Mutex<Option<(Written, Instant)>>,
}

/// The result of one change, once there is one.
#[derive(Clone)]
pub(super) struct Written(watch::Receiver<Option<Result<(), String>>>);

impl Written {
    /// Returns `None` while the change is under way.
    pub(super) fn has_succeeded(&self) -> Option<bool> {
        self.0.borrow().as_ref().map(Result::is_ok)
    }

    pub(super) async fn result(mut self) -> Result<(), String> {
        let result = self.0.wait_for(Option::is_some).await.ok().and_then(|it| it.clone());
        result.unwrap_or_else(|| Err("the agent is stopping".to_owned()))
    }
}

impl FileWriter {
    pub(super) fn start(files: StepFiles) -> io::Result<Self> {
        let (queue, changes) = mpsc::channel::<Change>();
        let work = move || changes.into_iter().for_each(|change| change(&files));
        thread::Builder::new().name("files".to_owned()).spawn(work)?;
        Ok(Self { queue, queued: Arc::default(), mark: Mutex::default() })
    }

    /// Precedes each request for a grant. Without the mark, a restart lets that grant last its TTL.
    pub(super) async fn mark_as_used(&self) {
        let (written, deadline) = {
            let mut mark = lock(&self.mark);
            mark.take_if(|(written, _)| written.has_succeeded() == Some(false));
            let write = || (self.submit(StepFiles::mark_as_used), Instant::now() + OPTIONAL_WITHIN);
            mark.get_or_insert_with(write).clone()
        };
        let _ = timeout_at(deadline, written.result()).await;
    }

    /// Must precede each [`store`](Self::store).
    pub(super) fn check_room(&self) -> Result<(), String> {
        match self.queued.load(Ordering::Relaxed) < QUEUED_MAX {
            true => Ok(()),
            false => Err(format!("{QUEUED_MAX} changes are waiting for the disk")),
        }
    }

    /// Leaves no outdated file. Without one, the candidate only loses its token in a restart.
    pub(super) fn store(&self, names: &Names, kept: Kept) -> Written {
        let names = names.clone();
        self.submit(move |files| {
            files.store(&names, kept).or_else(|error| {
                log::warn!(%error, "cannot keep a candidate for the next start of this agent");
                files.remove(&names)
            })
        })
    }

    /// Makes sure that no later agent continues under a candidate's identity.
    pub(super) fn mark_as_left(&self, names: &Names) -> Written {
        let names = names.clone();
        self.submit(move |files| files.mark_as_left(&names).or_else(|_| files.remove(&names)))
    }

    /// Removes a marked file. If it stays, the next agent repeats the release, which does nothing.
    pub(super) fn remove(&self, names: &Names) {
        let names = names.clone();
        self.submit(move |files| files.remove(&names));
    }

    fn submit(
        &self,
        change: impl FnOnce(&StepFiles) -> io::Result<()> + Send + 'static,
    ) -> Written {
        let (done, written) = watch::channel(None);
        let queued = self.queued.clone();
        queued.fetch_add(1, Ordering::Relaxed);
        // This fails only if the thread has ended, which `Written` then reports.
        let _ = self.queue.send(Box::new(move |files| {
            let result = change(files).map_err(|error| error.to_string());
            queued.fetch_sub(1, Ordering::Relaxed);
            done.send_replace(Some(result));
        }));

        let written = Written(written);
        let in_time = timeout(WARN_AFTER, written.clone().result());
        tokio::spawn(async {
            if in_time.await.is_err() {
                log::warn!(
                    "the disk with the files beside the socket does not respond, so candidates \
                     can neither join nor leave"
                );
            }
        });
        written
    }
}
