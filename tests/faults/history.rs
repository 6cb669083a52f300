//! Records what happens in a run. All processes append to one file, and read one clock that no
//! fault changes, so the checks can compare the times of different hosts.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

/// Microseconds of `CLOCK_MONOTONIC_RAW`.
pub type Time = i64;
pub const MILLISECOND: Time = 1_000;
pub const SECOND: Time = 1_000_000;

pub fn now() -> Time {
    let now = clock_gettime(ClockId::MonotonicRaw);
    now.tv_sec * SECOND + now.tv_nsec / 1_000
}

pub fn time_until(time: Time) -> Duration {
    Duration::from_micros((time - now()).max(0).cast_unsigned())
}

/// One line of the history.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Record {
    pub at: Time,
    /// Empty for events of the whole cluster.
    pub host: String,
    /// The process that wrote the record.
    pub pid: u32,
    pub event: Event,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Event {
    /// A request is about to be sent. Without a `Return`, its outcome is unknown.
    Call {
        id: String,
        client: String,
        key: String,
        request: Request,
    },
    Return {
        id: String,
        response: Response,
    },
    /// A watch promises all changes after this revision, through any number of reconnections.
    WatchBegan {
        after: u64,
    },
    /// The daemon no longer has the changes that the watch of this process needs.
    WatchCompacted,
    /// The watch of this process has delivered everything up to this revision.
    Watched {
        revision: u64,
        changes: Vec<Change>,
    },
    /// A holder knows that nobody else can hold the lock from now until this time. The lock
    /// of a bound lease also ends with the holder's process.
    Valid {
        lock: String,
        token: u64,
        until: Time,
        is_bound: bool,
    },
    /// A candidate was granted a step: nobody else leads from now until this time.
    Step {
        election: String,
        candidate: String,
        token: u64,
        until: Time,
    },
    /// The request for a step or a timed lock that was `sent` at this time has succeeded.
    Granted {
        name: String,
        token: u64,
        sent: Time,
        revision: u64,
    },
    MortalGrant(MortalGrant),
    /// A further [`MortalGrant`] for this queue entry is about to be requested.
    Extending {
        name: String,
        token: u64,
        /// No other process has used the entry.
        #[serde(default)]
        is_owned: bool,
    },
    /// A process was granted a step under another one's queue entry, or has released that entry.
    TwinServed {
        name: String,
        token: u64,
        process: u32,
    },
    /// That request of an owner has failed. If it was granted after all, it is over by this time.
    NotExtended {
        name: String,
        token: u64,
        over_by: Time,
    },
    /// The sidecar that granted this token was `sent` a write, and then a read of the queue.
    Probed {
        name: String,
        token: u64,
        sent: Time,
        found: Found,
        /// The sidecar has restarted since the turn began.
        #[serde(default)]
        has_restarted: bool,
    },
    /// A holder no longer relies on its lock or its steps, and is about to release them.
    Releasing {
        lock: String,
        token: u64,
    },
    /// Supervised work is running, and writes to a store that checks its fencing token.
    Working {
        lock: String,
        token: u64,
    },
    /// A write was refused, because its token no longer held.
    Fenced,
    JobStarted {
        due: String,
    },
    /// The host has had the virtual IP from this time until now.
    HasAddress {
        since: Time,
    },
    /// The kernel has added or removed the virtual IP of a service.
    Address {
        service: String,
        is_present: bool,
    },
    /// What the list of services shows on a healthy host.
    Listed {
        /// The services that have a problem.
        problems: Vec<String>,
        /// The services that are starting, each with its host.
        starting: Vec<(String, String)>,
    },
    /// A healthy host has learned that this host is the Raft leader.
    Leads {
        term: u64,
    },
    /// The key that a service follows now names this host.
    Followed,
    /// Something that no fault should have delayed has taken this long, and has just ended.
    Measured {
        delay: Delay,
        took: Time,
    },
    /// The file that is rendered from a key has changed.
    Rendered {
        content: String,
    },
    Usage {
        program: String,
        process: u32,
        memory_kib: u64,
        descriptors: u64,
    },
    /// This process is about to be killed, or to exit.
    Ending {
        process: u32,
    },
    /// This process no longer exists.
    Exited {
        process: u32,
    },
    /// A program has panicked, or a daemon has failed although its disk had space.
    Crashed {
        detail: String,
    },
    /// All processes of the host are about to be stopped.
    Freezing,
    Thawed,
    /// A fault begins, or an operator's task has succeeded.
    Fault {
        kind: String,
        detail: String,
    },
    /// Most voters have lost their newest data. The cluster continues from a state that it had at
    /// some moment in this span, or from nothing.
    WentBack {
        to: Option<Range<Time>>,
    },
    /// All faults have ended, except those that never heal.
    Healed,
    /// Text for the timeline.
    Note(String),
}

/// A step or a timed lock of `clients/mortals.py`.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct MortalGrant {
    pub name: String,
    pub token: u64,
    /// The caller relies on the grant until this time, or the end of `process`.
    pub until: Time,
    /// When `until_ms` has passed for the daemon too. `None` for steps.
    pub over_by: Option<Time>,
    /// The `pid` of the request, if the daemon watches it.
    pub process: Option<u32>,
}

/// What a probe has learned about a queue entry.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Found {
    Held,
    Ended,
    /// The write or the read has failed.
    Failure,
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub enum Delay {
    RoundTrip,
    Fsync,
    /// A sleeping thread of the test has woken up late.
    MachineStall,
}

/// Each written value is unique, so a read identifies the write that it saw.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    Read,
    Write(String),
    /// Compare-and-swap.
    Swap {
        expected: String,
        new: String,
    },
    /// Save all keys in the backup with this number.
    Save(u32),
    /// Replace all keys by those of the backup with this number.
    Restore(u32),
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Response {
    /// The value that a read or a failed compare-and-swap has seen.
    Found(Option<String>),
    Written {
        revision: u64,
    },
    /// A backup was saved or restored.
    Done,
    NotApplied,
}

/// A key and its new value. `None` is a deletion.
pub type Change = (String, Option<String>);

impl Request {
    pub fn written_value(&self) -> Option<&str> {
        match self {
            Self::Write(value) | Self::Swap { new: value, .. } => Some(value),
            Self::Read | Self::Save(_) | Self::Restore(_) => None,
        }
    }
}

/// Appends the events of one host.
#[derive(Clone)]
pub struct Recorder {
    file: Arc<File>,
    host: String,
}

impl Recorder {
    pub fn open(path: &Path, host: &str) -> Self {
        let file = File::options().create(true).append(true).open(path).unwrap();
        Self { file: Arc::new(file), host: host.to_owned() }
    }

    pub fn record(&self, event: Event) {
        self.record_at(now(), event);
    }

    pub fn record_at(&self, at: Time, event: Event) {
        let record = Record { at, host: self.host.clone(), pid: std::process::id(), event };
        // SIGKILL can cut a write short. The leading newline keeps the next record whole.
        let line = format!("\n{}", serde_json::to_string(&record).unwrap());
        (&*self.file).write_all(line.as_bytes()).unwrap();
    }

    pub fn note(&self, text: impl Into<String>) {
        self.record(Event::Note(text.into()));
    }
}

/// Returns the complete records of a history, in the order of their times.
pub fn read(path: &Path) -> Vec<Record> {
    parse(&fs::read_to_string(path).unwrap())
}

/// Reads a history while it grows.
pub struct Tail {
    file: File,
    /// The last line, which may still be incomplete.
    unread: Vec<u8>,
}

impl Tail {
    pub fn open(path: &Path) -> Self {
        Self { file: File::open(path).unwrap(), unread: Vec::new() }
    }

    /// Returns the records that were added since the last call.
    pub fn read(&mut self) -> Vec<Record> {
        self.file.read_to_end(&mut self.unread).unwrap();
        let end = self.unread.iter().rposition(|byte| *byte == b'\n').unwrap_or(0);
        parse(&String::from_utf8(self.unread.drain(..end).collect()).unwrap())
    }
}

fn parse(text: &str) -> Vec<Record> {
    let parse = |line| match serde_json::from_str(line) {
        Err(error) if error.is_eof() => None,
        record => Some(record.unwrap_or_else(|error| panic!("{error}: {line}"))),
    };
    let mut records: Vec<Record> = text.lines().filter_map(parse).collect();
    records.sort_by_key(|record| record.at);
    records
}
