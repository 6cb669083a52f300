//! [`Connection`]: a TLS connection that carries frames in both directions.
//!
//! `link.rs` decides which connection is used, and `transport/framer.rs` what is written next.

use std::convert::Infallible;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use quorumd_base::{Feature, NodeId, lock};
use quorumd_engine::wire::{LinkDecoder, LinkFrame, Profile};
use quorumd_support::when_woken::when_woken;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{Notify, mpsc};
use tokio::time::sleep;

use super::links::LinkContext;
use super::transport::framer::Framer;
use super::transport::monitor::Monitor;
use super::transport::outbox::Outbox;
use super::transport::shared_stream::SharedStream;
use super::transport::silence::{BUSY_SIGN_EVERY, Pace};
use super::{DEAD_WITHIN, Inbound, PeerError, PeerFault};

/// A write buffer that has grown beyond this size is freed after use. A leader has one for each of
/// hundreds of learners, and each of them needs a large one only while it catches up.
const WRITE_BUFFER_BYTES_KEPT: usize = 16 * 1024;
/// The size of a connection's first read buffer, which is enough for the receipts of a learner.
const READ_BYTES_FIRST: usize = 4 * 1024;
/// The size up to which the read buffers of a connection grow.
const READ_BYTES_MAX: usize = 64 * 1024;
/// Counts as the round trip until the first receipt has measured it.
const ROUND_TRIP_ASSUMED: Duration = Duration::from_millis(300);

/// A connection after the hello.
///
/// - A message leaves the outbox when it enters `unsent`, so its last byte is written on one
///   connection only.
/// - Dropping the future of [`Connection::carry`] loses nothing: partly read and partly written
///   frames stay in the two buffers.
pub(super) struct Connection {
    receiving: Receiving,
    writer: SharedStream,
    /// Encoded frames that are not written yet.
    unsent: BytesMut,
    flow: Flow,
}

/// The receiving half of a connection.
struct Receiving {
    node: NodeId,
    reader: SharedStream,
    decoder: LinkDecoder,
    /// Received bytes that are not decoded yet.
    received: BytesMut,
    /// The size of the next read buffer. It doubles whenever a read fills the buffer.
    read_bytes: usize,
    /// When bytes last arrived after the hello.
    last_read: Option<Instant>,
}

/// What the two halves of a connection share.
struct Flow {
    framer: Mutex<Framer>,
    /// Holds a permit if a receipt, or a request for one, has arrived since the writer last looked.
    changed: Notify,
    monitor: Arc<Monitor>,
    /// False for a peer that gives no sign of life while it is busy. Its silence is not judged.
    is_probed: bool,
}

impl Flow {
    fn request_receipt(&self) {
        lock(&self.framer).request_receipt();
        self.changed.notify_one();
    }

    /// Sends probes when nothing arrives, and lets the monitor know if the connection is silent.
    async fn probe(&self, pace: impl Fn() -> Pace) -> Infallible {
        if !self.is_probed {
            return std::future::pending().await;
        }
        loop {
            let round_trip = lock(&self.framer).round_trip().unwrap_or(ROUND_TRIP_ASSUMED);
            if self.monitor.judge_silence(pace(), round_trip).await {
                self.request_receipt();
            }
        }
    }

    /// Runs while this node is too busy to read, so that neither end takes that for silence.
    async fn excuse_silence(&self) -> Infallible {
        loop {
            self.monitor.heard(Instant::now());
            sleep(BUSY_SIGN_EVERY).await;
            self.request_receipt();
        }
    }
}

impl Connection {
    /// Creates a connection with the node that has made `profile`.
    /// `received` are the bytes after the hello or its response, and `unsent` is written before
    /// anything else.
    pub(super) fn new(
        profile: &Profile,
        stream: SharedStream,
        received: BytesMut,
        unsent: BytesMut,
    ) -> Self {
        let monitor = Arc::new(Monitor::new(stream.clone()));
        let (reader, writer) = (stream.clone(), stream);
        let (node, decoder) = (profile.node, LinkDecoder::default());
        let last_read = (!received.is_empty()).then(Instant::now);
        let receiving =
            Receiving { node, reader, decoder, received, read_bytes: READ_BYTES_FIRST, last_read };
        let framer = Mutex::new(Framer::new(Instant::now()));
        let is_probed = Feature::SilentLinks.is_in(profile.format);
        let flow = Flow { framer, changed: Notify::new(), monitor, is_probed };
        Self { receiving, writer, unsent, flow }
    }

    pub(super) fn monitor(&self) -> Arc<Monitor> {
        Arc::clone(&self.flow.monitor)
    }

    /// Returns true if the silence of this connection is judged.
    pub(super) fn is_probed(&self) -> bool {
        self.flow.is_probed
    }

    /// Sends the messages of `outbox`, and passes received messages to the node. Returns `Ok` when
    /// the outbox is closed and everything was written. `pace` says when probes are due.
    pub(super) async fn carry(
        &mut self,
        outbox: &Outbox,
        shared: &LinkContext,
        pace: impl Fn() -> Pace,
    ) -> Result<(), PeerError> {
        let Self { receiving, writer, unsent, flow } = self;
        let reading = when_woken(receiving.run(flow, &shared.inbound));
        let writing = when_woken(write(writer, unsent, flow, outbox, shared));
        tokio::select! {
            biased;
            ended = reading => ended.and(Err(PeerError::Closed)),
            written = writing => Ok(written?),
            never = when_woken(flow.probe(pace)) => match never {},
        }
    }

    /// Returns when this connection last worked for certain. `None` if the peer has sent nothing
    /// after the hello, and so may have refused this node.
    pub(super) fn last_worked(&self) -> Option<Instant> {
        let last_read = self.receiving.last_read?;
        Some(last_read).max(Instant::now().checked_sub(DEAD_WITHIN))
    }

    /// Leaves the message of which only some fragments were sent to the next connection.
    pub(super) fn put_back_unfinished(&mut self, outbox: &Outbox) {
        if let Some(message) = lock(&self.flow.framer).take_unfinished() {
            outbox.put_back(message);
        }
    }

    /// Writes the rest, closes the connection, and receives until the peer has closed it too.
    /// Returns `Ok` if no frame was lost in either direction.
    pub(super) async fn finish(mut self, inbound: &mpsc::Sender<Inbound>) -> Result<(), PeerError> {
        let Self { receiving, writer, unsent, flow } = &mut self;
        let closing = async {
            writer.write_all_buf(unsent).await?;
            Ok(writer.shutdown().await?)
        };
        let finishing = async { tokio::try_join!(closing, receiving.run(flow, inbound)) };
        tokio::select! {
            biased;
            finished = finishing => finished.map(|_| ()),
            never = flow.probe(|| Pace::CLOSING) => match never {},
        }
    }
}

/// Writes `unsent`, and then the messages of the outbox until it is closed. All frames that may be
/// sent are written at once.
async fn write(
    writer: &mut SharedStream,
    unsent: &mut BytesMut,
    flow: &Flow,
    outbox: &Outbox,
    shared: &LinkContext,
) -> io::Result<()> {
    loop {
        // The capacity shrinks with each written byte.
        let is_large = unsent.capacity() > WRITE_BUFFER_BYTES_KEPT;
        writer.write_all_buf(unsent).await?;
        writer.flush().await?;
        if is_large {
            *unsent = BytesMut::new();
        }

        loop {
            // Read before `fill`, or a message queued just before the close could be lost.
            let is_closed = outbox.is_closed();
            let (share, now) = (shared.window_share(), Instant::now());
            if lock(&flow.framer).fill(unsent, outbox, share, now) {
                flow.monitor.expect_response(now);
            }
            if !unsent.is_empty() {
                flow.monitor.before_write(unsent.len());
                break;
            }
            if is_closed {
                return Ok(());
            }

            tokio::select! {
                biased;
                () = outbox.changed() => {}
                () = flow.changed.notified() => {}
            }
        }
    }
}

impl Receiving {
    /// Passes received messages to `inbound`. Returns `Ok` when the peer has closed the connection
    /// properly.
    ///
    /// Waits while the channel is full, which slows down this peer and no other. Discards messages
    /// after the node has stopped, so that its last messages can still be written.
    async fn run(&mut self, flow: &Flow, inbound: &mpsc::Sender<Inbound>) -> Result<(), PeerError> {
        loop {
            // The slot is reserved first, so that no decoded message can be lost.
            let place = tokio::select! {
                biased;
                place = inbound.reserve() => place.ok(),
                never = flow.excuse_silence() => match never {},
            };
            match self.decoder.next(&mut self.received).map_err(PeerFault::Frame)? {
                Some(LinkFrame::Message(message)) => {
                    if let Some(inner) = message.raft()
                        && inner.from != self.node
                    {
                        return Err(PeerFault::SenderForged.into());
                    }
                    if let Some(place) = place {
                        place.send(Inbound::Message { from: self.node, message });
                    }
                }
                Some(LinkFrame::Receipt { share }) => {
                    lock(&flow.framer).receipt(share, Instant::now()).map_err(PeerFault::Frame)?;
                    flow.changed.notify_one();
                }
                Some(LinkFrame::ReceiptRequest) => {
                    lock(&flow.framer).receipt_requested();
                    flow.changed.notify_one();
                }
                None => {
                    drop(place);
                    if self.read(&flow.monitor).await? == 0 {
                        return Ok(());
                    }
                }
            }
        }
    }

    async fn read(&mut self, monitor: &Monitor) -> io::Result<usize> {
        // Received entries stay in the log as slices of their buffer. A new buffer for each read
        // would keep a whole one in memory for each small entry, so most of it is used up first.
        if self.free_bytes() < self.read_bytes / 8 {
            self.received.reserve(self.read_bytes);
        }

        let count = self.reader.read_buf(&mut self.received).await?;
        let now = Instant::now();
        monitor.heard(now);
        // Only the peer can close TLS properly, so that counts too once it has spoken.
        if count > 0 || self.last_read.is_some() {
            self.last_read = Some(now);
        }
        if self.free_bytes() == 0 {
            self.read_bytes = (2 * self.read_bytes).min(READ_BYTES_MAX);
        }
        Ok(count)
    }

    fn free_bytes(&self) -> usize {
        self.received.capacity() - self.received.len()
    }
}
