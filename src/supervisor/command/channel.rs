//! The messages from `quorumctl` to a guard: when to start a command, and when to take over.
//!
//! Each guard has one end of a socket pair as its standard input:
//!
//! - `lease` names the lease with which `quorumctl` waits, and the socket of its daemon.
//! - `begin` starts the command. It contains the command's standard input, and the environment
//!   variables that are known only when the lock is held.
//! - `hold` describes the hold, and `until` sets the time at which the guard takes it over.
//!   `quorumctl` sends both with `begin`, and each time the daemon has confirmed the lease.
//! - `unlocked` comes instead of these two if there is no lock. The guard then ends with the
//!   command, and leaves its descendants alone.
//! - `terminating` says that `quorumctl` sends SIGTERM, so that the guard sends no second one.
//! - The end of the stream means that `quorumctl` has ended.
//!
//! The guard responds only with notes for people, one in each line. The note [`NOT_STARTED`] also
//! proves that the command has never run, and [`HANDLED_SIGINT`] that it has exited by itself
//! after SIGINT, which no exit status can.
//!
//! A `quorumctl` that has waited during an upgrade starts the guard of the new version, so messages
//! keep their form, and unknown ones are ignored.

use std::cell::Cell;
use std::ffi::{OsStr, OsString};
use std::io::{self, IoSlice, IoSliceMut, Read as _, Write as _};
use std::mem::MaybeUninit;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorumd_client::{BootInstant, HexId, Hold, HoldNote};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use tokio::io::Interest;

use crate::machine::{Event, Supervisor};
use crate::timing::Validity;

/// Longest message in bytes. It has room for a name of 4 KiB and two paths, in hexadecimal.
const MESSAGE_BYTES_MAX: usize = 64 * 1024;
/// Room for the notes of a guard that have arrived since the last read.
const NOTES_BYTES_MAX: usize = 4 * 1024;

/// The only note of a guard whose command was never executed.
pub(super) const NOT_STARTED: &str = "the command was not started";
/// The last note of a guard whose command got SIGINT, and has then exited by itself.
pub(super) const HANDLED_SIGINT: &str = "the command has handled SIGINT";

/// The end of the socket pair that `quorumctl` has.
pub(crate) struct GuardSender {
    stream: UnixStream,
    /// True once the note [`NOT_STARTED`] has been read.
    was_not_started: Cell<bool>,
    /// True once the note [`HANDLED_SIGINT`] has been read.
    has_handled_sigint: Cell<bool>,
}

/// The end of the socket pair that a guard has.
pub(crate) struct GuardReceiver {
    stream: tokio::net::UnixStream,
    buffer: Vec<u8>,
    /// The two parts of the message to begin, until the guard takes them.
    environment: Option<Vec<(OsString, OsString)>>,
    input: Option<OwnedFd>,
    /// The lease of `quorumctl`, and the socket of its daemon.
    pub(crate) lease: Option<(HexId, PathBuf)>,
    /// When to take over. `None`: only when `quorumctl` ends.
    until: Option<BootInstant>,
    /// `None` if the command runs without a lock or election.
    pub(crate) hold: Option<HoldNote>,
    /// True if no lock waits for the descendants of the command.
    pub(crate) is_unlocked: bool,
    /// True if `quorumctl` has sent SIGTERM to the command.
    pub(crate) is_terminating: bool,
    /// True if `quorumctl` has ended.
    is_closed: bool,
}

/// The message to start the command.
pub(crate) struct StartMessage {
    /// Variables to add to the environment of the command.
    pub(crate) environment: Vec<(OsString, OsString)>,
    /// The standard input of the command.
    pub(crate) input: OwnedFd,
}

impl GuardSender {
    /// Creates a socket pair. The returned descriptor becomes the standard input of a guard.
    pub(crate) fn pair() -> io::Result<(Self, OwnedFd)> {
        let (ours, theirs) = UnixStream::pair()?;
        // If the guard is stopped (SIGSTOP), writing to it must not block this process, which must
        // still stop the command in time.
        ours.set_nonblocking(true)?;
        let (was_not_started, has_handled_sigint) = Default::default();
        Ok((Self { stream: ours, was_not_started, has_handled_sigint }, theirs.into()))
    }

    /// Sends the message to start the command.
    pub(crate) fn begin(
        &self,
        environment: &[(&str, &OsStr)],
        input: BorrowedFd<'_>,
        hold: Option<&Hold>,
    ) -> io::Result<()> {
        let mut message = "begin".to_owned();
        for (name, value) in environment {
            message.push_str(&format!(" {name}={}", hex(value.as_bytes())));
        }
        message.push('\n');
        message.push_str(&hold.map_or_else(|| "unlocked\n".to_owned(), hold_messages));
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut ancillary = SendAncillaryBuffer::new(&mut space);
        let input = [input];
        ancillary.push(SendAncillaryMessage::ScmRights(&input));
        let data = [IoSlice::new(message.as_bytes())];
        let sent = sendmsg(&self.stream, &data, &mut ancillary, SendFlags::NOSIGNAL)?;
        if sent < message.len() {
            return Err(io::Error::other("the guard's socket is full: the request was truncated"));
        }
        Ok(())
    }

    pub(crate) fn lease(&self, socket: &Path, lease: HexId) {
        self.send(&format!("lease {} {}\n", lease.0, hex(socket.as_os_str().as_bytes())));
    }

    pub(crate) fn confirm(&self, hold: &Hold) {
        self.send(&hold_messages(hold));
    }

    pub(crate) fn terminating(&self) {
        self.send("terminating\n");
    }

    /// Returns the newest note of the guard, or `None` if the guard is ending. This future may be
    /// dropped at any time.
    pub(crate) async fn next_note(&self) -> Option<String> {
        let socket = tokio::net::UnixStream::from_std(self.stream.try_clone().ok()?).ok()?;
        socket.async_io(Interest::READABLE, || self.read_note()).await.ok()?
    }

    /// Returns true if the guard, which has ended, has said that it never executed the command.
    pub(crate) fn was_not_started(&self) -> bool {
        // The end of the guard may have been noticed before its note.
        let _ = self.read_note();
        self.was_not_started.get()
    }

    /// Returns true, once, if the guard has ended with the note that its command handled SIGINT.
    pub(crate) fn take_handled_sigint(&self) -> bool {
        let _ = self.read_note();
        self.has_handled_sigint.take()
    }

    fn read_note(&self) -> io::Result<Option<String>> {
        let mut bytes = vec![0; NOTES_BYTES_MAX];
        let read = (&self.stream).read(&mut bytes)?;
        let note = String::from_utf8_lossy(&bytes[..read]).lines().last().map(str::to_owned);
        match note.as_deref() {
            Some(NOT_STARTED) => self.was_not_started.set(true),
            Some(HANDLED_SIGINT) => {
                self.has_handled_sigint.set(true);
                return Ok(None);
            }
            _ => {}
        }
        Ok(note)
    }

    fn send(&self, channel: &str) {
        // This fails if the guard has ended or is stopped. Such a guard kills nothing, and the next
        // confirmation of the lease sends a new deadline.
        let _ = (&self.stream).write(channel.as_bytes());
    }
}

fn hold_messages(hold: &Hold) -> String {
    let note = serde_json::to_string(&hold.note()).expect("a note has only text and numbers");
    let until = Validity::of(hold).take_over_at();
    format!("hold {note}\nuntil {}\n", until.since_boot().as_nanos())
}

impl GuardReceiver {
    /// Waits for the message to begin. Returns `None` if `quorumctl` ends first.
    pub(crate) async fn begin(&mut self) -> Option<StartMessage> {
        while self.environment.is_none() && !self.is_closed {
            self.next().await;
        }
        Some(StartMessage { environment: self.environment.take()?, input: self.input.take()? })
    }

    pub(crate) fn new(socket: UnixStream) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        let stream = tokio::net::UnixStream::from_std(socket)?;
        Ok(Self {
            stream,
            buffer: Vec::new(),
            environment: None,
            input: None,
            lease: None,
            until: None,
            hold: None,
            is_unlocked: false,
            is_terminating: false,
            is_closed: false,
        })
    }

    /// Waits for the next messages, or for the end of `quorumctl`. This future may be dropped at
    /// any time.
    pub(crate) async fn next(&mut self) {
        let stream = &self.stream;
        let buffer = &mut self.buffer;
        let input = &mut self.input;
        let got = stream.async_io(Interest::READABLE, || receive(stream, buffer, input)).await;
        self.is_closed |= !matches!(got, Ok(1..));
        self.apply_messages();
    }

    /// Sends a note, unless `quorumctl` has stopped reading.
    pub(crate) fn send_note(&self, note: &str) {
        let line = format!("{note}\n");
        let _ = rustix::net::send(&self.stream, line.as_bytes(), SendFlags::NOSIGNAL);
    }

    /// Waits until `quorumctl` has ended.
    pub(crate) async fn closed(&mut self) -> Event {
        while !self.is_closed {
            self.next().await;
        }
        Event::SupervisorEnded
    }

    /// Tells the guard's state machine when `quorumctl` counts as failed.
    pub(crate) fn report_to(&mut self, supervisor: &mut Supervisor) {
        // If this process was stopped for a while, there may be messages that it has not read yet.
        while !self.is_closed {
            match receive(&self.stream, &mut self.buffer, &mut self.input) {
                Ok(1..) => self.apply_messages(),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Ok(0) | Err(_) => self.is_closed = true,
            }
        }
        if self.is_closed {
            supervisor.handle(BootInstant::now(), Event::SupervisorEnded);
        } else if let Some(until) = self.until {
            supervisor.handle(BootInstant::now(), Event::TakeOverAt(until));
        }
    }

    fn apply_messages(&mut self) {
        while let Some(line) = self.pop_line() {
            match line.split_once(' ').unwrap_or((&line, "")) {
                ("begin", _) => self.environment = parse_begin(&line),
                ("lease", words) => self.lease = parse_lease(words),
                ("hold", note) => self.hold = serde_json::from_str(note).ok().or(self.hold.take()),
                ("terminating", _) => self.is_terminating = true,
                ("unlocked", _) => self.is_unlocked = true,
                ("until", nanos) => {
                    let since_boot = nanos.parse().ok().map(Duration::from_nanos);
                    self.until = self.until.max(since_boot.map(BootInstant::from_since_boot));
                }
                _ => {}
            }
        }
    }

    fn pop_line(&mut self) -> Option<String> {
        let end = self.buffer.iter().position(|byte| *byte == b'\n')?;
        let line: Vec<u8> = self.buffer.drain(..=end).collect();
        String::from_utf8(line).ok().map(|line| line.trim_end().to_owned())
    }
}

/// Reads once without waiting. Also receives a file descriptor, if one was sent.
fn receive(
    socket: &tokio::net::UnixStream,
    buffer: &mut Vec<u8>,
    input: &mut Option<OwnedFd>,
) -> io::Result<usize> {
    let mut chunk = [0; 4096];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut ancillary = RecvAncillaryBuffer::new(&mut space);
    let mut slices = [IoSliceMut::new(&mut chunk)];
    let got = loop {
        match recvmsg(socket, &mut slices, &mut ancillary, RecvFlags::CMSG_CLOEXEC) {
            Err(rustix::io::Errno::INTR) => {}
            got => break got?.bytes,
        }
    };
    for message in ancillary.drain() {
        if let RecvAncillaryMessage::ScmRights(mut descriptors) = message {
            *input = descriptors.next().or(input.take());
        }
    }
    append(buffer, &chunk[..got])?;
    Ok(got)
}

fn append(buffer: &mut Vec<u8>, chunk: &[u8]) -> io::Result<()> {
    if buffer.len() + chunk.len() > MESSAGE_BYTES_MAX {
        return Err(io::Error::other("a request to the guard is too long"));
    }
    buffer.extend_from_slice(chunk);
    Ok(())
}

fn parse_begin(line: &str) -> Option<Vec<(OsString, OsString)>> {
    let mut words = line.split(' ');
    if words.next() != Some("begin") {
        return None;
    }
    words
        .map(|word| {
            let (name, value) = word.split_once('=')?;
            Some((name.into(), OsString::from_vec(unhex(value)?)))
        })
        .collect()
}

fn parse_lease(words: &str) -> Option<(HexId, PathBuf)> {
    let (lease, socket) = words.split_once(' ')?;
    Some((HexId(lease.parse().ok()?), OsString::from_vec(unhex(socket)?).into()))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unhex(text: &str) -> Option<Vec<u8>> {
    let pairs = (0..text.len()).step_by(2);
    pairs.map(|at| u8::from_str_radix(text.get(at..at + 2)?, 16).ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn environment_is_encoded_and_decoded() {
        let line = format!("begin A={} B=", hex(b"x =\n\xff"));
        let environment = parse_begin(&line).unwrap();
        assert_eq!(environment[0], ("A".into(), OsString::from_vec(b"x =\n\xff".to_vec())));
        assert_eq!(environment[1], ("B".into(), OsString::new()));
        assert_eq!(parse_begin("begin"), Some(Vec::new()));
        for bad in ["", "until 5", "begin A", "begin A=f", "begin A=xy"] {
            assert_eq!(parse_begin(bad), None, "{bad:?}");
        }
    }

    fn is_abandoned(receiver: &mut GuardReceiver) -> bool {
        let mut guard = Supervisor::guard();
        receiver.report_to(&mut guard);
        guard.must_take_over(BootInstant::now())
    }

    #[tokio::test]
    async fn only_later_deadlines_count() {
        let (channel, theirs) = GuardSender::pair().unwrap();
        let mut receiver = GuardReceiver::new(theirs.into()).unwrap();
        let until = |at: BootInstant| format!("until {}\n", at.since_boot().as_nanos());
        let now = BootInstant::now();
        channel.send(&until(now));
        receiver.next().await;
        assert!(is_abandoned(&mut receiver));
        // The guard reads these messages only after the earlier deadline.
        channel.send(&until(now + Duration::from_secs(3_600)));
        channel.send("of a later version\n");
        channel.send(&until(now));
        assert!(!is_abandoned(&mut receiver));
        drop(channel);
        receiver.next().await;
        assert!(receiver.is_closed && is_abandoned(&mut receiver));
    }
}
