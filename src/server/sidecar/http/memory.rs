//! Bounds the memory of all requests and responses together.
//!
//! A request reserves [`Room`] for everything large that it keeps while it waits: its body, the
//! records that it has collected, and its unread response, in this order. Each has its own lane
//! (`memory_lane.rs`), so no two requests wait for each other. Small amounts are not counted,
//! because the limits on connections bound their sum. A turn of `api/context/scans.rs` comes
//! between body and records.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

pub use super::memory_lane::Room;
use quorumd_base::{Priority, Span, limits, lock};
use quorumd_engine::state::Record;

use super::connection::{Activity, UnreadResponse};
use super::memory_lane::{Consumer, Lane};
use super::problem::ApiError;
use crate::host::{Caller, is_agent_uid};

/// The size from which memory is counted.
pub const LARGE_BYTES: usize = 64 * 1024;
/// The number of records that need this much memory.
pub const MANY_RECORDS: usize = LARGE_BYTES / RECORD_BYTES;
/// A response up to this size may be a single value, and never waits behind a larger one.
pub const VALUE_RESPONSE_BYTES_MAX: usize = 2 << 20;
/// The memory of a record and of its form in a response. The store owns its key and value.
const RECORD_BYTES: usize = 256;
/// The names and numbers of a record in JSON.
const FIELDS_BYTES: usize = 100;
/// A connection of an etcd client carries a thousand requests, so smaller amounts count there.
const MULTIPLEXED_LARGE_BYTES: usize = 4 * 1024;
/// How much such a connection may have of these amounts before they need room in a lane.
const ALLOWANCE_BYTES: usize = 256 * 1024;
/// How long a request without a timeout waits for room. A client that has stopped sending or
/// reading loses its room in half of this time.
const WAIT_DEFAULT: Span = Span::from_secs(60);

static APPLICATIONS: Pool = Pool::new();
static SUPERVISORS: Pool = Pool::new();
/// Each rule counts as one program.
static AGENTS: Pool = Pool::new();
static SYSTEM: Pool = Pool::new();
/// An etcd client sends all requests on one connection, and reads ranges without pages.
static ETCD: Pool = Pool::with(Lane::with_large_shares(128), Lane::of_mib(256));

/// The memory of one class of callers. Streams have their own lanes, because a client may read its
/// stream only after it has got the response to another request.
struct Pool {
    bodies: Lane,
    records: Lane,
    values: Lane,
    lists: Lane,
    stream_records: Lane,
    stream_messages: Lane,
    backups: Lane,
    /// The permit to encode on a thread that serves connections.
    turn: Semaphore,
}

impl Pool {
    const fn new() -> Self {
        Self::with(Lane::of_mib(64), Lane::of_mib(64))
    }

    const fn with(bodies: Lane, lists: Lane) -> Self {
        Self {
            bodies,
            records: Lane::of_mib(32),
            values: Lane::of_mib(64),
            lists,
            stream_records: Lane::of_mib(32),
            stream_messages: Lane::of_mib(64),
            backups: Lane::of_mib(32),
            turn: Semaphore::const_new(1),
        }
    }
}

/// Returns true if the room for an estimate will do. Base64 stays within the tolerance.
pub fn fits(bytes: usize, estimate: usize) -> bool {
    bytes < LARGE_BYTES || bytes <= estimate + estimate / 2
}

/// Returns about how large these records are in JSON.
pub fn json_bytes<'a>(records: impl IntoIterator<Item = &'a Record>) -> usize {
    records.into_iter().map(|record| record.key.len() + record.value.len() + FIELDS_BYTES).sum()
}

/// A request has found no room in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoRoom;

impl From<NoRoom> for ApiError {
    fn from(_: NoRoom) -> Self {
        Self::too_many(
            "the memory for large requests and responses is in use: read earlier responses, or \
             send fewer large requests at once",
        )
    }
}

/// The memory that one connection of an etcd client has for itself.
#[derive(Clone)]
pub struct Allowance(Arc<Semaphore>);

impl Default for Allowance {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(ALLOWANCE_BYTES)))
    }
}

/// Reserves the memory of one request. The room for its body and records ends with the last clone.
#[derive(Clone)]
pub struct Account {
    pool: &'static Pool,
    consumer: Consumer,
    connection: Arc<Activity>,
    allowance: Option<Allowance>,
    timeout: Option<Span>,
    held: Arc<Mutex<Held>>,
}

#[derive(Default)]
struct Held {
    body: Vec<Room>,
    body_bytes: usize,
    records: Option<Room>,
}

impl Account {
    /// Opens the account of a request to the HTTP API.
    pub fn of_http(
        priority: Priority,
        caller: &Caller,
        connection: Arc<Activity>,
        timeout: Option<Span>,
    ) -> Self {
        let pool = match priority {
            _ if is_agent_uid(caller.uid) => &AGENTS,
            Priority::Application => &APPLICATIONS,
            Priority::Supervisor => &SUPERVISORS,
            Priority::System => &SYSTEM,
        };
        let consumer = Consumer::Process { uid: caller.uid, pid: caller.pid };
        Self { pool, consumer, connection, allowance: None, timeout, held: Arc::default() }
    }

    /// Opens the account of a request to the etcd-compatible API.
    pub fn of_etcd(connection: Arc<Activity>, allowance: Allowance, timeout: Option<Span>) -> Self {
        let consumer = Consumer::Connection(Arc::as_ptr(&connection).addr());
        let allowance = Some(allowance);
        Self { pool: &ETCD, consumer, connection, allowance, timeout, held: Arc::default() }
    }

    /// Returns true if this amount needs no room.
    pub fn is_small(&self, bytes: usize) -> bool {
        bytes < if self.allowance.is_some() { MULTIPLEXED_LARGE_BYTES } else { LARGE_BYTES }
    }

    /// Returns the end of a wait for room that begins now.
    pub fn deadline(&self) -> Instant {
        Instant::now() + self.timeout.unwrap_or(WAIT_DEFAULT).as_duration()
    }

    /// Waits for room for a body of this size, unless the body has room already.
    pub async fn reserve_body(&self, bytes: usize) -> Result<(), NoRoom> {
        if self.is_small(bytes) || lock(&self.held).body_bytes > 0 {
            return Ok(());
        }

        let room = self.take_until(self.deadline(), &self.pool.bodies, bytes).await?;
        let mut held = lock(&self.held);
        held.body.push(room);
        held.body_bytes = bytes;
        Ok(())
    }

    /// Extends the room of the body to this size, without waiting.
    pub fn grow_body(&self, bytes: usize) -> Result<(), NoRoom> {
        let mut held = lock(&self.held);
        let missing = bytes.saturating_sub(held.body_bytes);
        if !self.is_small(missing) {
            held.body.push(self.try_take(&self.pool.bodies, missing).ok_or(NoRoom)?);
            held.body_bytes = bytes;
        }
        Ok(())
    }

    /// Returns the room of the body early, because the request may now wait without a limit.
    pub fn release_body(&self) {
        lock(&self.held).body.clear();
    }

    /// Returns true if the request has room for its records.
    pub fn has_records(&self) -> bool {
        lock(&self.held).records.is_some()
    }

    /// Waits for room for the records that the request will collect. A request reserves them only
    /// once, because two that hold a part and wait for more would block each other.
    pub async fn reserve_records(&self, count: usize) -> Result<(), NoRoom> {
        if count >= MANY_RECORDS && !self.has_records() {
            // Two programs that wait for room for their responses must not fill this lane.
            let bytes = count.saturating_mul(RECORD_BYTES).min(self.pool.records.share_bytes());
            let room = self.take_until(self.deadline(), &self.pool.records, bytes).await?;
            lock(&self.held).records = Some(room);
        }
        Ok(())
    }

    /// Returns room for records that a stream will send, if it is free.
    pub fn try_stream_records(&self, count: usize) -> Option<Room> {
        self.try_take(&self.pool.stream_records, count.saturating_mul(RECORD_BYTES))
    }

    /// Waits for room for records that a stream will send.
    pub async fn stream_records(&self, count: usize) -> Room {
        self.take(&self.pool.stream_records, count.saturating_mul(RECORD_BYTES)).await
    }

    /// Waits for room for the records of a backup, and for the block that is being sent.
    pub async fn backup(&self, keys: usize) -> Result<Room, NoRoom> {
        let bytes = keys * RECORD_BYTES + limits::COMMAND_BYTES_MAX;
        self.take_until(self.deadline(), &self.pool.backups, bytes).await
    }

    /// Returns room for a response, if it is free.
    pub fn try_response(&self, bytes: usize) -> Option<Room> {
        self.try_take(self.response_lane(bytes), bytes)
    }

    /// Waits for room for a response.
    pub async fn response(&self, bytes: usize, deadline: Instant) -> Result<Room, NoRoom> {
        self.take_until(deadline, self.response_lane(bytes), bytes).await
    }

    /// Waits for room for a message of a stream.
    pub async fn message(&self, bytes: usize) -> Room {
        self.take(&self.pool.stream_messages, bytes).await
    }

    /// Returns a message of a stream with its room, or drops it if there is none.
    pub fn try_fit_message(&self, message: Bytes) -> Option<Bytes> {
        let room = self.try_take(&self.pool.stream_messages, message.len())?;
        Some(self.occupy_message(room, message))
    }

    /// Waits for room for a message of about this size, and then encodes the message.
    pub async fn fit_message(&self, mut estimate: usize, encode: impl Fn() -> Bytes) -> Bytes {
        loop {
            let room = self.message(estimate).await;
            let message = match room {
                Room::Uncounted => encode(),
                _ => self.in_turn(&encode, Bytes::len).await,
            };
            if fits(message.len(), estimate) {
                return self.occupy_message(room, message);
            }
            estimate = message.len();
        }
    }

    /// Runs one encoding at a time, and lets the runtime serve its sockets and timers after a large
    /// one. Many in a row would keep lock holders from renewing their leases.
    pub async fn in_turn<T>(&self, encode: impl FnOnce() -> T, size: fn(&T) -> usize) -> T {
        let _turn = self.pool.turn.acquire().await;
        let encoded = encode();
        let is_large = size(&encoded) >= LARGE_BYTES;
        if is_large {
            tokio::task::yield_now().await;
        }
        encoded
    }

    /// Keeps the room for as long as the bytes exist. A body could not do that, because hyper drops
    /// it once its bytes are queued. If others may need the room, the client must keep reading.
    pub fn occupy(&self, room: Room, bytes: Bytes) -> Bytes {
        let (room, bytes) = room.deduplicate(self.consumer, bytes);
        // The connection of an agent carries beats, so its writes do not show a stall.
        if std::ptr::eq(self.pool, &AGENTS) {
            let lane = self.response_lane(bytes.len());
            let track = || lane.track(self.consumer, self.connection.clone());
            return Occupant::wrap(bytes, room, track);
        }
        Occupant::wrap(bytes, room, || UnreadResponse::on(self.connection.clone()))
    }

    /// The same for a message of a stream, whose client may pause until others need the room.
    pub fn occupy_message(&self, room: Room, bytes: Bytes) -> Bytes {
        let lane = &self.pool.stream_messages;
        let (room, bytes) = room.deduplicate(self.consumer, bytes);
        Occupant::wrap(bytes, room, || lane.track(self.consumer, self.connection.clone()))
    }

    /// The same for the records of such a message, which live as long as one of their keys.
    pub fn occupy_records(&self, room: Room, key: Bytes) -> Bytes {
        let lane = &self.pool.stream_records;
        Occupant::wrap(key, room, || lane.track(self.consumer, self.connection.clone()))
    }

    /// Records that a stream with room for records waits for its reader, until the result is
    /// dropped. Only agents need this: any other reader that stalls has a full socket.
    pub fn awaits_reader(&self, records: &Room) -> Option<impl Send + use<>> {
        let is_tracked = std::ptr::eq(self.pool, &AGENTS) && !matches!(records, Room::Uncounted);
        is_tracked.then(|| self.pool.stream_records.track(self.consumer, self.connection.clone()))
    }

    fn response_lane(&self, bytes: usize) -> &'static Lane {
        if bytes <= VALUE_RESPONSE_BYTES_MAX { &self.pool.values } else { &self.pool.lists }
    }

    fn try_take(&self, lane: &'static Lane, bytes: usize) -> Option<Room> {
        if self.is_small(bytes) {
            return Some(Room::Uncounted);
        }
        if bytes < LARGE_BYTES
            && let Some(Allowance(allowance)) = &self.allowance
            && let Ok(_permit) = allowance.clone().try_acquire_many_owned(bytes as u32)
        {
            return Some(Room::OfConnection { _permit });
        }
        lane.try_take(self.consumer, bytes)
    }

    async fn take(&self, lane: &'static Lane, bytes: usize) -> Room {
        match self.try_take(lane, bytes) {
            Some(room) => room,
            // Boxing keeps the rare wait from enlarging every request.
            None => Box::pin(lane.take(self.consumer, bytes)).await,
        }
    }

    async fn take_until(
        &self,
        deadline: Instant,
        lane: &'static Lane,
        bytes: usize,
    ) -> Result<Room, NoRoom> {
        let room = timeout_at(deadline, self.take(lane, bytes)).await;
        room.map_err(|_| {
            Lane::report_timeout(self.consumer);
            NoRoom
        })
    }
}

struct Occupant<T> {
    bytes: Bytes,
    _room: Room,
    /// Closes the connection of a client that has stopped reading.
    _tracker: Option<T>,
}

impl<T: Send + 'static> Occupant<T> {
    fn wrap(bytes: Bytes, room: Room, track: impl FnOnce() -> T) -> Bytes {
        let _tracker = match room {
            Room::Uncounted => return bytes,
            Room::OfConnection { .. } => None,
            Room::InLane { .. } | Room::Shared { .. } => Some(track()),
        };
        Bytes::from_owner(Self { bytes, _room: room, _tracker })
    }
}

impl<T> AsRef<[u8]> for Occupant<T> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::task::{Context, Waker};

    use super::*;

    #[tokio::test]
    async fn messages_are_encoded_one_at_a_time_and_only_once_they_have_room() {
        static POOL: Pool = Pool::new();
        let account = Account::of_etcd(Arc::new(Activity::new()), Allowance::default(), None);
        let account = Account { pool: &POOL, ..account };
        let (bytes, encodings) = (POOL.stream_messages.share_bytes() / 2, Cell::new(0));
        let encode = || {
            encodings.set(encodings.get() + 1);
            Bytes::from(vec![0; bytes])
        };
        let [mut first, mut second, mut third] =
            [(); 3].map(|()| Box::pin(account.fit_message(bytes, encode)));

        let mut context = Context::from_waker(Waker::noop());
        for message in [&mut first, &mut second, &mut third] {
            assert!(message.as_mut().poll(&mut context).is_pending());
        }
        assert_eq!(encodings.get(), 1);

        let _unread = (first.await, second.await);
        assert!(third.as_mut().poll(&mut context).is_pending());
        assert_eq!(encodings.get(), 2);
    }
}
