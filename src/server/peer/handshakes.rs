//! [`Handshakes`]: limits the connections that are in their handshake, so that idle ones cannot
//! lock out a peer.
//!
//! If a new connection finds all slots in use, a slow one is closed for it. Waiting for timeouts
//! would not do: behind a backlog of idle connections, each peer gives up before it is accepted.
//! Closing the oldest at once would not do either: of hundreds of peers that dial together, none
//! would finish.

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use quorumd_base::limits::{HANDSHAKES_MAX, HANDSHAKES_PER_ADDRESS_MAX};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until};

/// How long a connection that has not begun with TLS keeps a slot that another one needs.
const SILENT_FOR: Duration = Duration::from_millis(100);
/// The same after it has begun. The connections from one IP address share this time.
const SLOW_FOR: Duration = Duration::from_secs(2);
/// The smallest share, which leaves time for the round trips between continents.
const SLOW_FOR_MIN: Duration = Duration::from_millis(500);

/// The slots of one listener.
pub(super) struct Handshakes {
    free: Arc<Semaphore>,
    running: Vec<Weak<Handshake>>,
}

struct Handshake {
    ip: IpAddr,
    since: Instant,
    has_spoken: AtomicBool,
    evicted: Notify,
}

/// The slot of one unfinished handshake. Dropping it frees the slot.
pub(super) struct Slot {
    handshake: Arc<Handshake>,
    _permit: OwnedSemaphorePermit,
}

impl Handshakes {
    pub(super) fn new() -> Self {
        Self { free: Arc::new(Semaphore::new(HANDSHAKES_MAX)), running: Vec::new() }
    }

    /// Returns a slot, within `SLOW_FOR`. Returns `None` if the address has too many.
    pub(super) async fn admit(&mut self, ip: IpAddr) -> Option<Slot> {
        self.running.retain(|handshake| handshake.strong_count() > 0);
        if self.running().filter(|other| other.ip == ip).count() >= HANDSHAKES_PER_ADDRESS_MAX {
            return None;
        }

        let permit = tokio::select! {
            biased;
            permit = Arc::clone(&self.free).acquire_owned() => permit,
            () = self.evict_slowest() => Arc::clone(&self.free).acquire_owned().await,
        };
        let permit = permit.expect("the semaphore is never closed");

        let since = Instant::now();
        let handshake =
            Arc::new(Handshake { ip, since, has_spoken: false.into(), evicted: Notify::new() });
        self.running.push(Arc::downgrade(&handshake));
        Some(Slot { handshake, _permit: permit })
    }

    fn running(&self) -> impl Iterator<Item = Arc<Handshake>> {
        self.running.iter().filter_map(Weak::upgrade)
    }

    /// Waits until a handshake has used up its time, and tells it to end.
    async fn evict_slowest(&self) {
        while let Some(slowest) = self.running().min_by_key(|it| self.evictable_at(it)) {
            let due = self.evictable_at(&slowest);
            if due <= Instant::now() {
                return slowest.evicted.notify_one();
            }
            sleep_until(due).await;
        }
    }

    fn evictable_at(&self, handshake: &Handshake) -> Instant {
        if !handshake.has_spoken.load(Ordering::Relaxed) {
            return handshake.since + SILENT_FOR;
        }
        let sharing = self.running().filter(|other| other.ip == handshake.ip).count();
        handshake.since + SLOW_FOR.div_f64(sharing.max(1) as f64).max(SLOW_FOR_MIN)
    }
}

impl Slot {
    pub(super) fn ip(&self) -> IpAddr {
        self.handshake.ip
    }

    /// Notes that the first message of TLS has arrived.
    pub(super) fn set_spoken(&self) {
        self.handshake.has_spoken.store(true, Ordering::Relaxed);
    }

    /// Resolves when another connection needs this slot.
    pub(super) async fn evicted(&self) {
        self.handshake.evicted.notified().await;
    }
}
