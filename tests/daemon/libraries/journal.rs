//! Reads the file to which all drivers append their reports, and judges the works in it.

use std::collections::HashMap;
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use super::drivers::GRACE_MS;

/// A work needs this long to stop after its last step.
const STOP_MS: u64 = GRACE_MS / 2;
/// Steps that are this far apart show that the program was paused, by a test or by a busy machine.
const PAUSE_MS: u64 = GRACE_MS / 2;
/// The steps that a paused work may take until its library's timer has had a processor.
const STEPS_AFTER_PAUSE: usize = 10;

/// Returns the time as the drivers report it.
pub fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap().as_millis().try_into().unwrap()
}

/// One run of the function that a call was given.
#[derive(Debug, Default)]
pub struct Work {
    pub call: String,
    pub token: u64,
    began: u64,
    /// The times of the steps that it took before it was cancelled.
    pub steps: Vec<u64>,
    /// The time of its last step, whether it was cancelled or not.
    latest: u64,
    /// The longest time between two steps.
    pub longest_pause: u64,
    pub is_cancelled: bool,
    /// The latest time until which the library has said that nobody else holds.
    promised: u64,
    /// When its function returned, or its process was killed with `pid`. Only that permits an early
    /// handover.
    ended: Option<u64>,
}

/// A guarantee that a library has broken, with the evidence.
#[derive(Debug, PartialEq)]
pub enum Violation {
    /// A work went on beside the next one, although no pause explains that.
    Overlap(String),
    /// The next work began within the time that the library said would remain.
    EarlyHandover(String),
    /// A new holder has no greater token than the former one.
    Token(String),
}

pub struct Journal {
    path: PathBuf,
    reader: BufReader<File>,
    unfinished: String,
    /// The name and the slots of the lock or election of each call.
    queues: HashMap<String, (String, usize)>,
    pub works: Vec<Work>,
    /// The call and the text of each report that is no step.
    pub reports: Vec<(String, String)>,
}

impl Journal {
    pub fn create(directory: &Path) -> Self {
        let path = directory.join("journal");
        File::create(&path).unwrap();
        let reader = BufReader::new(File::open(&path).unwrap());
        let (unfinished, queues, works, reports) = Default::default();
        Self { path, reader, unfinished, queues, works, reports }
    }

    /// Returns the standard output for a driver.
    pub fn appender(&self) -> File {
        File::options().append(true).open(&self.path).unwrap()
    }

    /// Adds a report of the test's own.
    pub fn note(&self, time: u64, call: &str, text: &str) {
        self.appender().write_all(format!("{time} {call} {text}\n").as_bytes()).unwrap();
    }

    /// Reads what has been appended since the last time.
    pub fn update(&mut self) {
        while self.reader.read_line(&mut self.unfinished).unwrap() > 0 {
            if self.unfinished.ends_with('\n') {
                let line = std::mem::take(&mut self.unfinished);
                self.take(line.trim_end());
            }
        }
    }

    fn take(&mut self, line: &str) {
        // Rust's test runner, in which the Rust driver runs, prints lines of its own.
        let (time, rest) = line.split_once(' ').unwrap_or_default();
        let Ok(time) = time.parse::<u64>() else { return };
        let (call, text) = rest.split_once(' ').expect(line);
        let work = self.works.iter_mut().rfind(|it| it.call == call && it.ended.is_none());
        match (&Vec::from_iter(text.split(' '))[..], work) {
            ([kind @ ("works" | "stops"), remaining], Some(work)) => {
                let remaining: u64 = remaining.parse().expect(line);
                if remaining > 0 {
                    work.promised = work.promised.max(time + remaining);
                }
                work.longest_pause = work.longest_pause.max(time.saturating_sub(work.latest));
                work.latest = time;
                work.is_cancelled |= *kind == "stops";
                work.steps.extend((*kind == "works").then_some(time));
                return;
            }
            (["began", token], _) => {
                let (call, token) = (call.to_owned(), token.parse().expect(line));
                self.works.push(Work { call, token, began: time, latest: time, ..Work::default() });
            }
            (["ended"], Some(work)) => work.ended = Some(time),
            (["asks", name, slots], _) => {
                self.queues.insert(call.to_owned(), (name.to_string(), slots.parse().unwrap()));
            }
            _ => {}
        }
        self.reports.push((call.to_owned(), text.to_owned()));
    }

    /// Compares each work that began while its lock or election was full with those that filled it.
    pub fn violations(&self) -> Vec<Violation> {
        let mut found = Vec::new();
        for (index, next) in self.works.iter().enumerate() {
            let queue @ (_, slots) = &self.queues[&next.call];
            let earlier = self.works[..index].iter().filter(|it| self.queues[&it.call] == *queue);
            let earlier = Vec::from_iter(earlier.filter(|it| it.call != next.call));
            if let Some(former) = earlier.iter().find(|it| *slots == 1 && it.token >= next.token) {
                let (token, call) = (next.token, &next.call);
                let text = format!("{call} has {token} after {} of {}", former.token, former.call);
                found.push(Violation::Token(text));
            }

            let running = earlier.iter().filter(|it| it.ended.is_none_or(|end| end > next.began));
            let conflicts = Vec::from_iter(running.map(|former| former.conflicts_with(next)));
            if conflicts.iter().filter(|it| !it.is_empty()).count() >= *slots {
                found.extend(conflicts.into_iter().flatten());
            }
        }
        found
    }
}

impl Work {
    /// Returns true if the program stood still at some time from `since` on.
    fn was_paused_after(&self, since: u64) -> bool {
        let times = [&[self.began][..], &self.steps].concat();
        times.windows(2).any(|two| two[1] >= since && two[1] >= two[0] + PAUSE_MS)
    }

    fn conflicts_with(&self, next: &Self) -> Vec<Violation> {
        let mut found = Vec::new();
        let (call, other) = (&self.call, &next.call);
        let late = self.steps.iter().filter(|step| **step + STOP_MS > next.began).count();
        let allowed = match self.was_paused_after(next.began.saturating_sub(2 * GRACE_MS)) {
            true => STEPS_AFTER_PAUSE,
            false => 0,
        };
        if late > allowed {
            found.push(Violation::Overlap(format!("{call} took {late} steps beside {other}")));
        }
        if self.promised > next.began {
            let early = self.promised - next.began;
            let text = format!("{other} began while {call} had {early} ms left");
            found.push(Violation::EarlyHandover(text));
        }
        found
    }
}

#[test]
fn only_a_pause_excuses_an_overlap_and_only_the_end_of_a_work_ends_a_promise() {
    let judge = |slots: usize, lines: &str| {
        let directory = tempfile::tempdir().unwrap();
        let mut journal = Journal::create(directory.path());
        let begin = format!("0 a asks x {slots},0 b asks x {slots},5000 a began 2,");
        (begin + lines).split(',').for_each(|line| journal.take(line));
        let name = |it: &Violation| format!("{it:?}").split('(').next().unwrap().to_owned();
        Vec::from_iter(journal.violations().iter().map(name)).join(" ")
    };
    assert_eq!(judge(1, "5050 a works 0,6000 b began 3,6050 a stops 0"), "");
    assert_eq!(judge(1, "5010 b began 3,5050 a works 0"), "Overlap");
    assert_eq!(judge(2, "5010 b began 3,5050 a works 0"), "");
    assert_eq!(judge(1, "5050 a works 0,5100 b began 3"), "Overlap");
    assert_eq!(judge(1, "6000 b began 3,7000 a works 0"), "");
    let endless = ",7000 a works 0".repeat(STEPS_AFTER_PAUSE + 1);
    assert_eq!(judge(1, &format!("6000 b began 3{endless}")), "Overlap");

    assert_eq!(judge(1, "5050 a works 999,5060 a ended,5070 b began 3"), "");
    assert_eq!(judge(1, "5050 a works 999,6000 b began 3"), "EarlyHandover");
    assert_eq!(judge(1, "6000 b began 3,7000 a stops 1"), "EarlyHandover");
    assert_eq!(judge(1, "5060 a ended,5070 b began 2"), "Token");
}
