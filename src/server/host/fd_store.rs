//! Keeps the pidfds of bound processes in systemd's file descriptor store while the daemon restarts
//! (sd_notify(3), `FDSTORE=1`).
//!
//! Only processes that cannot be found again by their ids are stored, because the store is small:
//! systemd passes all its names in one variable, and execve(2) refuses one of more than 128 KiB.
//! `adopt.rs` uses the descriptors after a restart.

use std::env;
use std::ffi::OsStr;
use std::os::fd::AsFd;
use std::os::unix::net::UnixDatagram;
use std::sync::Arc;

use quorumd_base::log;
use quorumd_support::systemd::{self, NotifyState};
use tokio::sync::mpsc;

use super::{Process, ProcessIdentity};

/// The prefix in the names of stored pidfds. The identity of the process follows it.
pub const STORED_PROCESS_PREFIX: &str = "process-";

/// Maximum number of messages that wait for systemd. When the queue is full, further messages are
/// dropped. This does no harm: without its descriptor a lease expires after a restart, and a
/// superfluous descriptor is removed after the next start.
const MESSAGES_MAX: usize = 1_024;

/// Sends messages to the descriptor store. Does nothing if systemd did not start the daemon.
#[derive(Debug)]
pub(super) struct FdStore {
    /// The queue to the task that sends to systemd. `None` if there is no store.
    messages: Option<mpsc::Sender<Message>>,
}

#[derive(Debug)]
enum Message {
    Drop(String),
    Keep(Arc<Process>),
}

impl FdStore {
    /// Connects to the store of this process's unit. There is one if `NOTIFY_SOCKET` is set and the
    /// unit keeps descriptors, which systemd reports in `FDSTORE` since version 254.
    pub(super) fn of_environment() -> Self {
        let number = |value: &OsStr| value.to_str().and_then(|text| text.parse::<u32>().ok());
        if env::var_os("FDSTORE").as_deref().and_then(number) == Some(0) {
            return Self { messages: None };
        }
        let Some(socket) = systemd::connect() else { return Self { messages: None } };
        let (messages, received) = mpsc::channel(MESSAGES_MAX);
        tokio::spawn(serve(socket, received));
        Self { messages: Some(messages) }
    }

    /// Returns true if there is a store.
    pub(super) fn exists(&self) -> bool {
        self.messages.is_some()
    }

    /// Stores the pidfd of a process under the name of the process, if the next daemon needs it.
    pub(super) fn keep(&self, process: &Arc<Process>) {
        if process.identity().is_comparable() && !process.identity().has_pid_here() {
            self.message(|| Message::Keep(process.clone()));
        }
    }

    /// Removes the pidfd of a process from the store.
    pub(super) fn drop_process(&self, identity: &ProcessIdentity) {
        self.message(|| Message::Drop(stored_name(identity)));
    }

    /// Removes a descriptor by the name under which systemd returned it.
    pub(super) fn drop_name(&self, name: &str) {
        self.message(|| Message::Drop(name.to_owned()));
    }

    fn message(&self, message: impl FnOnce() -> Message) {
        if let Some(messages) = &self.messages
            && messages.try_send(message()).is_err()
        {
            log::debug!("dropped a message to systemd's descriptor store: the queue is full");
        }
    }
}

fn stored_name(identity: &ProcessIdentity) -> String {
    format!("{STORED_PROCESS_PREFIX}{identity}")
}

/// Sends the messages one after the other. Runs on a thread for blocking work, because systemd may
/// be slow.
async fn serve(socket: UnixDatagram, mut messages: mpsc::Receiver<Message>) {
    let socket = Arc::new(socket);
    while let Some(message) = messages.recv().await {
        let socket = socket.clone();
        // This fails only when the runtime ends.
        let _ = tokio::task::spawn_blocking(move || send(&socket, &message)).await;
    }
}

fn send(socket: &UnixDatagram, message: &Message) {
    match message {
        Message::Drop(name) => {
            let text = format!("FDSTOREREMOVE=1\nFDNAME={name}");
            systemd::send(socket, &[NotifyState::Custom(&text)], &[]);
        }
        Message::Keep(process) => {
            let name = stored_name(process.identity());
            // With polling, systemd would remove the descriptor when the process exits. The next
            // daemon needs it to detect that exit.
            let text = format!("FDSTORE=1\nFDNAME={name}\nFDPOLL=0");
            systemd::send(socket, &[NotifyState::Custom(&text)], &[process.as_fd()]);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::IoSliceMut;
    use std::mem::MaybeUninit;
    use std::os::fd::OwnedFd;
    use std::os::unix::net::UnixDatagram;
    use std::sync::Arc;

    use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};

    use super::{FdStore, Message, send, stored_name};
    use crate::host::process::Found;
    use crate::host::{Process, ProcessIdentity};

    #[test]
    fn a_pidfd_goes_to_the_store_with_its_name_and_comes_back_as_the_same_process() {
        let (daemon, systemd) = UnixDatagram::pair().unwrap();
        let process = Arc::new(Process::open(std::process::id()).unwrap());
        send(&daemon, &Message::Keep(process.clone()));
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut ancillary = RecvAncillaryBuffer::new(&mut space);
        let mut buffer = [0; 512];
        let mut slices = [IoSliceMut::new(&mut buffer)];
        let received =
            recvmsg(&systemd, &mut slices, &mut ancillary, RecvFlags::CMSG_CLOEXEC).unwrap();
        let mut descriptors: Vec<OwnedFd> = Vec::new();
        for message in ancillary.drain() {
            if let RecvAncillaryMessage::ScmRights(rights) = message {
                descriptors.extend(rights);
            }
        }
        let text = String::from_utf8(buffer[..received.bytes].to_vec()).unwrap();
        let name = text.lines().find_map(|line| line.strip_prefix("FDNAME=")).unwrap();
        assert_eq!(name, stored_name(process.identity()));
        assert!(text.starts_with("FDSTORE=1\n"), "{text}");
        let identity: ProcessIdentity = name.strip_prefix("process-").unwrap().parse().unwrap();
        let kept = descriptors.pop();
        assert!(kept.is_some());
        assert!(matches!(Process::find(&identity, kept), Found::Alive(found) if found == *process));
    }

    #[test]
    fn a_process_that_is_found_by_its_id_is_not_stored() {
        let (messages, received) = tokio::sync::mpsc::channel(1);
        let process = Arc::new(Process::open(std::process::id()).unwrap());
        FdStore { messages: Some(messages) }.keep(&process);
        assert!(received.is_empty());
        assert!(matches!(Process::find(process.identity(), None), Found::Alive(_)));
    }

    #[test]
    fn the_names_of_a_full_store_fit_in_one_variable() {
        let unit = include_str!("../../../systemd/quorumd.service");
        let size = unit.lines().find_map(|line| line.strip_prefix("FileDescriptorStoreMax="));
        let longest = format!("b{:x}.{}.{}.i{}", u128::MAX, u32::MAX, 1 << 22, u64::MAX);
        let name = format!(":{}", stored_name(&longest.parse().unwrap()));
        let names = name.repeat(size.unwrap().parse().unwrap());
        assert!(format!("LISTEN_FDNAMES=quorumd.socket{names}").len() < 128 * 1024);
    }

    #[test]
    fn a_descriptor_is_dropped_by_name() {
        let (daemon, systemd) = UnixDatagram::pair().unwrap();
        send(&daemon, &Message::Drop("process-x".to_owned()));
        let mut buffer = [0; 512];
        let length = systemd.recv(&mut buffer).unwrap();
        assert_eq!(&buffer[..length], b"FDSTOREREMOVE=1\nFDNAME=process-x\n");
    }
}
