//! Hands out a fixed amount of memory in the order of arrival, and at most a share to one program.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Mutex, Weak};

use bytes::Bytes;
use quorumd_base::{lock, log};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use tokio::time::{Duration, Instant, timeout};

use super::connection::{Activity, CloseCommand};
use super::memory::LARGE_BYTES;
use crate::host::is_agent_uid;

/// How long a stream may leave a message unread while another stream waits for its room.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// An agent gets this much longer, so that it can drop the one caller that has stalled. A member
/// can only close the connection of all its callers.
const AGENT_GRACE: Duration = Duration::from_secs(4);
/// Interval at which a waiting stream looks for such messages.
const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// A message that its stream has not sent yet. The writes of its connection do not show a stall,
/// because other streams may go on.
pub(super) struct Unsent {
    consumer: Consumer,
    connection: Arc<Activity>,
    since: Instant,
}

/// A program, as far as the daemon can tell programs apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Consumer {
    /// On the loopback port, only the user is known.
    Process { uid: u32, pid: Option<u32> },
    /// The connection of an etcd client.
    Connection(usize),
}

impl Consumer {
    fn stall_timeout(self) -> Duration {
        match self {
            Self::Process { uid, .. } if is_agent_uid(uid) => STALL_TIMEOUT + AGENT_GRACE,
            Self::Process { .. } | Self::Connection(_) => STALL_TIMEOUT,
        }
    }
}

/// Memory that is reserved until this is dropped.
pub enum Room {
    /// An amount that is too small to count.
    Uncounted,
    /// A part of a connection's allowance.
    OfConnection { _permit: OwnedSemaphorePermit },
    /// A part of a lane, and of the program's share in it.
    InLane {
        lane: &'static Lane,
        of_lane: SemaphorePermit<'static>,
        of_share: OwnedSemaphorePermit,
    },
    /// The same for content that other responses may have too.
    Shared { _content: Arc<Content>, _of_share: Option<OwnedSemaphorePermit> },
}

/// The only copy of what several unread responses or messages contain.
pub struct Content {
    bytes: Bytes,
    _of_lane: SemaphorePermit<'static>,
    /// The processes of a user that cannot be told apart have one share, which pays only once.
    of_users: Mutex<BTreeMap<u32, OwnedSemaphorePermit>>,
}

impl Room {
    /// Replaces `bytes` by an equal copy that has room already, and frees this room in the lane.
    /// One change wakes many readers, and those that are frozen must not fill the lane.
    pub(super) fn deduplicate(self, consumer: Consumer, bytes: Bytes) -> (Self, Bytes) {
        // The etcd-compatible API has no long polls, and keeps its released limits.
        let Consumer::Process { uid, pid } = consumer else { return (self, bytes) };
        let (content, of_share) = match self {
            Self::InLane { lane, of_lane, of_share } if bytes.len() >= LARGE_BYTES => {
                (lane.content(bytes, of_lane), of_share)
            }
            other => return (other, bytes),
        };

        let _of_share = if pid.is_none() {
            let mut of_users = lock(&content.of_users);
            of_users.entry(uid).or_insert(of_share);
            None
        } else {
            Some(of_share)
        };
        let bytes = content.bytes.clone();
        (Self::Shared { _content: content, _of_share }, bytes)
    }
}

/// The memory for one purpose. A permit is one KiB.
pub struct Lane {
    kib: u32,
    share_kib: u32,
    free: Semaphore,
    /// The shares of the programs that hold room or wait for it.
    shares: Mutex<BTreeMap<Consumer, Weak<Semaphore>>>,
    unsent: Mutex<Vec<Weak<Unsent>>>,
    contents: Mutex<Vec<Weak<Content>>>,
}

impl Lane {
    /// Returns a lane of which one program gets a quarter.
    pub(super) const fn of_mib(mib: u32) -> Self {
        Self::new(mib * 1024, mib * 1024 / 4)
    }

    /// Returns a lane of which one program gets half.
    pub(super) const fn with_large_shares(mib: u32) -> Self {
        Self::new(mib * 1024, mib * 1024 / 2)
    }

    const fn new(kib: u32, share_kib: u32) -> Self {
        Self {
            kib,
            share_kib,
            free: Semaphore::const_new(kib as usize),
            shares: Mutex::new(BTreeMap::new()),
            unsent: Mutex::new(Vec::new()),
            contents: Mutex::new(Vec::new()),
        }
    }

    pub(super) fn share_bytes(&self) -> usize {
        self.share_kib as usize * 1024
    }

    pub(super) fn try_take(&'static self, consumer: Consumer, bytes: usize) -> Option<Room> {
        let kib = self.cost(bytes);
        let share = self.share(consumer);
        let of_share = share.try_acquire_many_owned(kib.min(self.share_kib)).ok()?;
        let of_lane = self.free.try_acquire_many(kib).ok()?;
        Some(Room::InLane { lane: self, of_lane, of_share })
    }

    pub(super) async fn take(&'static self, consumer: Consumer, bytes: usize) -> Room {
        // The share comes first, so that the backlog of one program does not queue ahead of others.
        let kib = self.cost(bytes);
        let of_share = self.share(consumer).acquire_many_owned(kib.min(self.share_kib));
        let of_share = self.wait(of_share, Some(consumer)).await;
        let of_lane = self.wait(self.free.acquire_many(kib), None).await;

        Room::InLane {
            lane: self,
            of_lane: of_lane.expect("a lane is never closed"),
            of_share: of_share.expect("a share is never closed"),
        }
    }

    /// Finds the content with these bytes, or creates it with this permit.
    fn content(&self, bytes: Bytes, _of_lane: SemaphorePermit<'static>) -> Arc<Content> {
        let mut contents = lock(&self.contents);
        contents.retain(|content| content.strong_count() > 0);
        let is_equal = |other: &[u8]| std::ptr::eq(other, &*bytes) || *other == *bytes;
        let equal = contents.iter().rev().filter_map(Weak::upgrade).find(|it| is_equal(&it.bytes));
        equal.unwrap_or_else(|| {
            let content = Arc::new(Content { bytes, _of_lane, of_users: Mutex::default() });
            contents.push(Arc::downgrade(&content));
            content
        })
    }

    /// Records a message of a stream, until the result is dropped.
    pub(super) fn track(&self, consumer: Consumer, connection: Arc<Activity>) -> Arc<Unsent> {
        let message = Arc::new(Unsent { consumer, connection, since: Instant::now() });
        let mut unsent = lock(&self.unsent);
        unsent.retain(|message| message.strong_count() > 0);
        unsent.push(Arc::downgrade(&message));
        message
    }

    /// Waits for permits, and closes the stalled streams that hold them: of one program, or of all.
    async fn wait<T>(&self, permits: impl Future<Output = T>, among: Option<Consumer>) -> T {
        let mut permits = pin!(permits);
        loop {
            if let Ok(permits) = timeout(STALL_CHECK_INTERVAL, permits.as_mut()).await {
                return permits;
            }
            for message in self.stalled(among, Instant::now()) {
                message.connection.command(CloseCommand::Kill);
            }
        }
    }

    fn stalled(&self, among: Option<Consumer>, now: Instant) -> Vec<Arc<Unsent>> {
        let unsent = lock(&self.unsent);
        let messages = unsent.iter().filter_map(Weak::upgrade);
        messages
            .filter(|message| among.is_none_or(|consumer| consumer == message.consumer))
            .filter(|message| now >= message.since + message.consumer.stall_timeout())
            .collect()
    }

    /// Logs that a request has waited in vain.
    pub(super) fn report_timeout(consumer: Consumer) {
        let (uid, pid) = match consumer {
            Consumer::Process { uid, pid } => (Some(uid), pid),
            Consumer::Connection(_) => (None, None),
        };
        log::warn!(
            uid,
            pid,
            "large requests are timing out, because earlier requests are incomplete or their \
             responses have not been read"
        );
    }

    fn cost(&self, bytes: usize) -> u32 {
        // Rounding keeps the few bytes around a value from costing the room of another value.
        let bytes = if bytes < LARGE_BYTES { bytes } else { bytes - bytes % LARGE_BYTES };

        // Nothing is too large for a lane, and nothing fills it alone.
        u32::try_from(bytes / 1024).unwrap_or(u32::MAX).min(self.kib / 2)
    }

    fn share(&self, consumer: Consumer) -> Arc<Semaphore> {
        let mut shares = lock(&self.shares);
        if let Some(share) = shares.get(&consumer).and_then(Weak::upgrade) {
            return share;
        }

        shares.retain(|_, share| share.strong_count() > 0);
        let share = Arc::new(Semaphore::new(self.share_kib as usize));
        shares.insert(consumer, Arc::downgrade(&share));
        share
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::Consumer::{Connection, Process};
    use super::{Activity, Lane, STALL_TIMEOUT};

    const MIB: usize = 1 << 20;

    #[test]
    fn only_old_messages_that_are_in_the_way_count_as_stalled() {
        let lane = Lane::of_mib(4);
        let message = lane.track(Connection(0), Activity::new().into());
        let later = message.since + STALL_TIMEOUT;
        assert!(lane.stalled(None, message.since).is_empty());
        assert!(lane.stalled(Some(Connection(1)), later).is_empty());
        assert_eq!(lane.stalled(None, later).len(), 1);

        drop(message);
        assert!(lane.stalled(None, later).is_empty());
    }

    #[tokio::test]
    async fn a_program_waits_for_its_share_and_all_wait_for_the_lane() {
        static LANE: Lane = Lane::of_mib(4);
        let mut context = Context::from_waker(Waker::noop());
        let first = LANE.try_take(Connection(0), MIB).unwrap();
        let mut second = pin!(LANE.take(Connection(0), MIB));
        assert!(second.as_mut().poll(&mut context).is_pending());

        let _others = [1, 2, 3].map(|other| LANE.try_take(Connection(other), MIB).unwrap());
        assert!(LANE.try_take(Connection(4), MIB).is_none());

        drop(first);
        assert!(second.poll(&mut context).is_ready());
    }

    #[test]
    fn equal_responses_need_their_room_once_until_the_last_one_is_read() {
        static LANE: Lane = Lane::with_large_shares(4);
        let respond = |pid, byte| {
            let consumer = Process { uid: 1, pid };
            LANE.try_take(consumer, MIB).unwrap().deduplicate(consumer, vec![byte; MIB].into())
        };
        let free_mib = || LANE.free.available_permits() / 1024;
        let pids = (1..9).map(Some).chain([None; 8]);
        let mut unread: Vec<_> = pids.map(|pid| respond(pid, 0)).collect();
        assert!(unread.iter().all(|(_, bytes)| bytes.as_ptr() == unread[0].1.as_ptr()));
        let other = respond(None, 1);
        assert_eq!((other.1[0], free_mib()), (1, 2));

        let last = unread.pop();
        drop((unread, other));
        assert_eq!(free_mib(), 3);
        drop(last);
        assert_eq!(free_mib(), 4);
    }

    #[test]
    fn an_amount_larger_than_the_lane_fits_and_leaves_room_for_others() {
        static LANE: Lane = Lane::of_mib(4);
        let _huge = LANE.try_take(Connection(0), 100 * MIB).unwrap();
        assert!(LANE.try_take(Connection(0), MIB).is_none());
        assert!(LANE.try_take(Connection(1), MIB).is_some());
    }
}
