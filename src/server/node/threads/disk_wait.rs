//! Tells a writer thread that waits for its disk from one that hangs by its own fault.
//!
//! The watchdog must spare the former: leases are renewed without the disk, but a daemon cannot
//! start without it.

use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};

use rustix::thread::gettid;

thread_local! {
    /// Saves a system call for each write.
    static THREAD_ID: i32 = gettid().as_raw_pid();
}

/// The id of the thread that is in a call to the store, or zero.
#[derive(Clone, Debug, Default)]
pub(super) struct DiskWait(Arc<AtomicI32>);

impl DiskWait {
    /// Runs `work`, which must wait for nothing but the disk.
    pub(super) fn during<T>(&self, work: impl FnOnce() -> T) -> T {
        self.0.store(THREAD_ID.with(|id| *id), Ordering::Relaxed);
        let result = work();
        self.0.store(0, Ordering::Relaxed);
        result
    }

    /// Returns true if the thread is in such a call, and neither computes nor is stopped.
    pub(super) fn is_waiting(&self) -> bool {
        let thread = self.0.load(Ordering::Relaxed);
        if thread == 0 {
            return false;
        }

        // Without /proc, the disk is the likely cause. FUSE makes a thread wait in the state S.
        let stat = quorumd_support::os::ProcessStat::read(format!("self/task/{thread}")).ok();
        stat.is_none_or(|stat| matches!(stat.state, 'D' | 'S'))
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::DiskWait;

    #[test]
    fn only_a_thread_that_sleeps_in_the_store_waits_for_the_disk() {
        let wait = DiskWait::default();
        assert!(!wait.during(|| wait.is_waiting()), "an endless loop is a hang");

        let observed = wait.clone();
        let observer = std::thread::spawn(move || {
            let began = Instant::now();
            while !observed.is_waiting() {
                assert!(began.elapsed() < Duration::from_secs(60));
                std::thread::yield_now();
            }
        });
        wait.during(|| observer.join()).unwrap();
        assert!(!wait.is_waiting());
    }
}
