//! Measures the physical limit of a replicated write: the least time that a majority of three
//! processes needs to write it to the disk, without any protocol.
//!
//! A client sends [`MESSAGE_BYTES`] to the leader over a unix socket. The leader sends them to two
//! followers over loopback connections. All three append them to a preallocated file and sync it.
//! The leader responds when its own file and the file of one follower are synced.
//!
//! This program starts itself again for each of the three processes, which get their socket as
//! standard input. A process ends when its socket is closed.

use std::fs::File;
use std::io::{Read, Write, stdin};
use std::net::{TcpListener, TcpStream};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rustix::event::{PollFd, PollFlags, poll};

/// First argument of this program when it runs as the leader. The second is the directory.
pub const LEADER: &str = "limit-leader";
/// First argument of this program when it runs as a follower. The second is the directory.
pub const FOLLOWER: &str = "limit-follower";
/// Bytes of each write: a value of 256 bytes with its key, and the headers of the log entry.
const MESSAGE_BYTES: usize = 350;
/// Size of each file. Writes continue at its beginning after its end.
const FILE_BYTES: u64 = 16 * 1024 * 1024;
/// Number of writes at the beginning that are not measured.
const WARM_UP: usize = 200;

/// Returns the median time of a write in milliseconds.
pub fn measure(directory: &Path, time: Duration) -> Result<f64> {
    let (mut socket, other) = UnixStream::pair()?;
    let mut leader = start(LEADER, other.into(), directory)?;
    let mut times = Vec::new();
    let mut begin = Instant::now();
    while times.len() < WARM_UP || begin.elapsed() < time {
        let sent = Instant::now();
        socket.write_all(&[b'v'; MESSAGE_BYTES])?;
        socket.read_exact(&mut [0])?;
        times.push(sent.elapsed());
        if times.len() == WARM_UP {
            begin = Instant::now();
        }
    }
    drop(socket);
    leader.wait()?;
    let mut times = times.split_off(WARM_UP);
    times.sort_unstable();
    Ok(times.get(times.len() / 2).context("no write was measured")?.as_secs_f64() * 1e3)
}

/// Runs the leader until its client closes the socket.
pub fn lead(directory: &Path) -> Result<()> {
    let mut client = UnixStream::from(standard_input()?);
    let mut log = Log::create(directory)?;
    let (first, second) = (follower(directory)?, follower(directory)?);
    let mut followers = [first.0, second.0];
    let mut message = [0; MESSAGE_BYTES];
    // Number of writes that each follower has acknowledged. One of them may lag behind.
    let mut acknowledged = [0; 2];
    for number in 1.. {
        if client.read_exact(&mut message).is_err() {
            break;
        }
        for follower in &mut followers {
            follower.write_all(&message)?;
        }
        log.append(&message)?;
        while !acknowledged.contains(&number) {
            let mut events = followers.each_ref().map(|socket| PollFd::new(socket, PollFlags::IN));
            poll(&mut events, None)?;
            let readable = events.map(|event| !event.revents().is_empty());
            for index in (0..2).filter(|index| readable[*index]) {
                followers[index].read_exact(&mut [0])?;
                acknowledged[index] += 1;
            }
        }
        client.write_all(b"k")?;
    }
    drop(followers);
    for mut process in [first.1, second.1] {
        process.wait()?;
    }
    Ok(())
}

/// Runs a follower until the leader closes the connection.
pub fn follow(directory: &Path) -> Result<()> {
    let mut leader = TcpStream::from(standard_input()?);
    let mut log = Log::create(directory)?;
    let mut message = [0; MESSAGE_BYTES];
    while leader.read_exact(&mut message).is_ok() {
        log.append(&message)?;
        leader.write_all(b"k")?;
    }
    Ok(())
}

fn follower(directory: &Path) -> Result<(TcpStream, Child)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let ours = TcpStream::connect(listener.local_addr()?)?;
    let (theirs, _) = listener.accept()?;
    ours.set_nodelay(true)?;
    theirs.set_nodelay(true)?;
    Ok((ours, start(FOLLOWER, theirs.into(), directory)?))
}

fn start(role: &str, socket: OwnedFd, directory: &Path) -> Result<Child> {
    let program = std::env::current_exe()?;
    Ok(Command::new(program).arg(role).arg(directory).stdin(socket).spawn()?)
}

fn standard_input() -> Result<OwnedFd> {
    Ok(stdin().as_fd().try_clone_to_owned()?)
}

/// A preallocated file without a name.
struct Log {
    file: File,
    end: u64,
}

impl Log {
    fn create(directory: &Path) -> Result<Self> {
        let mut file = tempfile::tempfile_in(directory)?;
        // Zeros are written, because the first write to a block that is only reserved also changes
        // the file system's journal.
        file.write_all(&vec![0; usize::try_from(FILE_BYTES)?])?;
        file.sync_all()?;
        Ok(Self { file, end: 0 })
    }

    fn append(&mut self, message: &[u8]) -> Result<()> {
        self.file.write_all_at(message, self.end)?;
        self.end = (self.end + message.len() as u64) % (FILE_BYTES - message.len() as u64);
        Ok(self.file.sync_data()?)
    }
}
