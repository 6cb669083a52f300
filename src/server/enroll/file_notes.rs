//! Lets the status and the metrics outlast a hung disk, although some problems are read from files.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorumd_client::messages::HealthNote;
use tokio::sync::{Mutex, watch};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

const READ_WITHIN: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct FileNotes {
    last: watch::Sender<Vec<HealthNote>>,
    /// Locked during a read, so that a hung disk occupies only one thread.
    reading: Arc<Mutex<()>>,
    /// True if the last wait has timed out. Nobody waits for the same read again.
    was_late: AtomicBool,
}

impl FileNotes {
    /// Returns the result of `read`, or the previous result if that takes too long.
    pub(crate) async fn refresh(
        &self,
        read: impl FnOnce() -> Vec<HealthNote> + Send + 'static,
    ) -> Vec<HealthNote> {
        let refreshed = async {
            let turn = self.reading.clone().lock_owned().await;
            let last = self.last.clone();
            spawn_blocking(move || {
                let _turn = turn;
                last.send_replace(read());
            })
            .await
        };
        if !self.was_late.load(Ordering::Relaxed) || self.reading.try_lock().is_ok() {
            let is_late = timeout(READ_WITHIN, refreshed).await.is_err();
            self.was_late.store(is_late, Ordering::Relaxed);
        }
        self.last.borrow().clone()
    }
}
