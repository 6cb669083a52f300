//! Keeps a cluster busy with writes, and checks afterwards that the store agrees with the
//! responses.
//!
//! Each writer alternates between two kinds of writes. Each write has its own `Idempotency-Key`.
//!
//! - It increments a counter by compare-and-set. If the outcome of a write is unknown, the writer
//!   repeats it, also through other nodes, until the outcome is known. At the end the counter must
//!   equal the number of successes. A lost write makes it smaller, and a write that was applied
//!   twice makes it larger.
//! - It creates a new key. If the write was acknowledged, the key must exist. If the first response
//!   was 503, the writer does not repeat the write, and the key must never exist.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::thread::{JoinHandle, spawn};
use std::time::Duration;

use crate::support::harness::{wait_for, wait_until};
use crate::support::http::{Answer, get, try_ask};

/// The number of counters, which all writers share.
const COUNTERS: u64 = 4;

/// The writers that keep the cluster busy.
pub struct Load {
    shared: Arc<Shared>,
    writers: Vec<JoinHandle<WriteResults>>,
}

struct Shared {
    sockets: Vec<PathBuf>,
    stop: AtomicBool,
    /// The number of writes that each node has acknowledged.
    acked: Vec<AtomicU64>,
}

/// The outcomes of all writes.
#[derive(Debug, Default)]
pub struct WriteResults {
    increments: BTreeMap<String, u64>,
    created: BTreeSet<String>,
    refused: BTreeSet<String>,
    /// The number of responses with status 504 and of broken connections.
    pub unknown: u64,
    /// The number of responses with status 503 or 429.
    pub unavailable: u64,
    /// The number of responses with status 412.
    pub conflicts: u64,
}

impl Load {
    /// Starts `per_node` writers for each of these nodes.
    pub fn start(sockets: Vec<PathBuf>, per_node: usize) -> Self {
        let acked = sockets.iter().map(|_| AtomicU64::new(0)).collect();
        let shared = Arc::new(Shared { sockets, stop: AtomicBool::new(false), acked });
        // Later loads on the same cluster must not repeat the names of keys and requests.
        static WRITERS: AtomicUsize = AtomicUsize::new(0);
        let count = shared.sockets.len() * per_node;
        let first = WRITERS.fetch_add(count, Ordering::Relaxed);
        let writers = (first..first + count)
            .map(|number| {
                let shared = shared.clone();
                spawn(move || Writer::new(shared, number).run())
            })
            .collect();
        Self { shared, writers }
    }

    /// Returns the number of acknowledged writes so far.
    pub fn acked(&self) -> u64 {
        self.shared.acked.iter().map(|acked| acked.load(Ordering::SeqCst)).sum()
    }

    /// Returns the number of writes that one node has acknowledged.
    pub fn acked_by(&self, node: usize) -> u64 {
        self.shared.acked[node].load(Ordering::SeqCst)
    }

    /// Waits until `more` further writes are acknowledged.
    #[track_caller]
    pub fn until_more(&self, more: u64) {
        let goal = self.acked() + more;
        wait_until("writes go on", || (self.acked() >= goal).then_some(()));
    }

    /// Waits until each of these nodes has acknowledged `more` further writes.
    #[track_caller]
    pub fn until_more_by(&self, nodes: &[usize], more: u64) {
        let goals: Vec<u64> = nodes.iter().map(|node| self.acked_by(*node) + more).collect();
        let reached = || nodes.iter().zip(&goals).all(|(node, goal)| self.acked_by(*node) >= *goal);
        wait_until("writes go on through these nodes", || reached().then_some(()));
    }

    /// Stops the writers after they have learned the outcomes of their last writes. Returns all
    /// outcomes.
    pub fn end(self) -> WriteResults {
        self.shared.stop.store(true, Ordering::SeqCst);
        let mut all = WriteResults::default();
        for writer in self.writers {
            let results = writer.join().unwrap();
            for (key, count) in results.increments {
                *all.increments.entry(key).or_default() += count;
            }
            all.created.extend(results.created);
            all.refused.extend(results.refused);
            all.unknown += results.unknown;
            all.unavailable += results.unavailable;
            all.conflicts += results.conflicts;
        }
        all
    }
}

impl WriteResults {
    /// Checks that the store, as read through one node, agrees with the responses that the writers
    /// received.
    #[track_caller]
    pub fn verify(&self, socket: &Path) {
        let mut found = BTreeMap::new();
        let mut target = "/v1/kv?prefix=load/&limit=5000".to_owned();
        loop {
            let page = get(socket, &target).expect(200).json();
            for record in page["keys"].as_array().unwrap() {
                let key = record["key"].as_str().unwrap().to_owned();
                found.insert(key, record.clone());
            }
            if page["more"] != true {
                break;
            }
            let last = found.keys().next_back().unwrap();
            let revision = &page["revision"];
            target =
                format!("/v1/kv?prefix=load/&limit=5000&start_after={last}&revision={revision}");
        }
        for (key, count) in &self.increments {
            let value = found.get(key).map(|record| record["value"].as_str().unwrap().to_owned());
            assert_eq!(value, Some(count.to_string()), "{key}: a write was lost or applied twice");
        }
        for key in &self.created {
            let version = found.get(key).map(|record| record["version"].clone());
            assert_eq!(version, Some(1.into()), "{key} was acknowledged, but is not at version 1");
        }
        for key in &self.refused {
            assert!(!found.contains_key(key), "{key} exists, but its write was refused");
        }
        assert!(!self.created.is_empty() && !self.increments.is_empty(), "nothing was written");
    }
}

struct Writer {
    shared: Arc<Shared>,
    number: usize,
    /// The node that receives the next request.
    node: usize,
    requests: u64,
    results: WriteResults,
}

/// The outcome of a write.
enum WriteOutcome {
    Done(Answer),
    /// The first response was 503 or 429, so the write was not applied.
    Refused,
}

impl Writer {
    fn new(shared: Arc<Shared>, number: usize) -> Self {
        let node = number % shared.sockets.len();
        Self { shared, number, node, requests: 0, results: WriteResults::default() }
    }

    fn run(mut self) -> WriteResults {
        while !self.shared.stop.load(Ordering::SeqCst) {
            self.node = self.number % self.shared.sockets.len();
            match self.requests % 2 {
                0 => self.create_key(),
                _ => self.increment_counter(),
            }
        }
        self.results
    }

    fn create_key(&mut self) {
        let key = format!("load/w{}/{}", self.number, self.requests);
        match self.write(&key, ("If-None-Match", "*"), "mine", true) {
            WriteOutcome::Done(answer) => {
                assert_eq!(answer.status, 201, "{key}: {}", answer.text());
                self.results.created.insert(key);
            }
            WriteOutcome::Refused => drop(self.results.refused.insert(key)),
        }
    }

    fn increment_counter(&mut self) {
        let key = format!("load/counter{}", (self.requests / 2) % COUNTERS);
        let read = try_ask(self.socket(), &format!("GET /v1/kv/{key}?timeout=2s"), &[], b"");
        let write_outcome = match read {
            Ok(read) if read.status == 404 => self.write(&key, ("If-None-Match", "*"), "1", false),
            Ok(read) if read.status == 200 => {
                let count: u64 = read.text().parse().unwrap();
                let tag = read.header("etag").unwrap().to_owned();
                self.write(&key, ("If-Match", &tag), &(count + 1).to_string(), false)
            }
            _ => {
                self.requests += 1;
                return self.switch_node();
            }
        };
        match write_outcome {
            WriteOutcome::Done(answer) if answer.status == 412 => self.results.conflicts += 1,
            WriteOutcome::Done(_) => *self.results.increments.entry(key).or_default() += 1,
            WriteOutcome::Refused => {}
        }
    }

    /// Repeats a write until its outcome is known. If `stop_if_refused` is true, gives up if the
    /// first response is 503 or 429.
    fn write(
        &mut self,
        key: &str,
        condition: (&str, &str),
        value: &str,
        stop_if_refused: bool,
    ) -> WriteOutcome {
        self.requests += 1;
        let name = format!("w{}-{}", self.number, self.requests);
        let headers = [("Idempotency-Key", name.as_str()), condition];
        let line = format!("PUT /v1/kv/{key}");
        let mut may_be_applied = false;
        wait_until("the outcome of a write is known", || {
            match try_ask(self.socket(), &line, &headers, value.as_bytes()) {
                Ok(answer) if matches!(answer.status, 200 | 201 | 412) => {
                    if answer.status != 412 {
                        self.shared.acked[self.node].fetch_add(1, Ordering::SeqCst);
                    }
                    return Some(WriteOutcome::Done(answer));
                }
                Ok(answer) if matches!(answer.status, 429 | 503) => {
                    assert_eq!(answer.json()["applied"], "no", "{}", answer.text());
                    self.results.unavailable += 1;
                    if stop_if_refused && !may_be_applied {
                        self.switch_node();
                        return Some(WriteOutcome::Refused);
                    }
                }
                Ok(answer) if answer.status == 504 => {
                    assert_eq!(answer.json()["applied"], "maybe", "{}", answer.text());
                    self.results.unknown += 1;
                    may_be_applied = true;
                }
                Ok(answer) => panic!("{line}: {} {}", answer.status, answer.text()),
                Err(_) => {
                    self.results.unknown += 1;
                    may_be_applied = true;
                }
            }
            self.switch_node();
            None
        })
    }

    fn socket(&self) -> &Path {
        &self.shared.sockets[self.node]
    }

    /// Switches to the next node. Waits before that, so that retries do not flood the cluster.
    fn switch_node(&mut self) {
        self.node = (self.node + 1) % self.shared.sockets.len();
        wait_for(Duration::from_millis(5), "the pause before a retry ends");
    }
}
