//! [`Outages`]: the times in which a voter certainly had no leader.
//!
//! The log cannot tell them: an idle cluster appends nothing, and old entries are compacted. So a
//! voter notes every second that it has a leader, and an outage is a gap between two such notes.
//! Whatever is in doubt is no outage:
//!
//! - the moments after a note, before the next one was due;
//! - after a reboot, the notes that may not have reached the disk;
//! - everything before a start of the daemon that has kept no record, as older versions do;
//! - a time that only the wall clock shows, if the kernel's own clock can tell too.

use std::collections::VecDeque;

use quorumd_base::{Boot, Span, Term, WallMillis};
use serde::{Deserialize, Serialize};

use super::HostTime;

/// How often a voter notes that it has a leader.
pub const NOTE_EVERY: Span = Span::from_secs(1);
/// How long after a note the voter may still have had a leader.
const NOTE_COVERS: Span = NOTE_EVERY.times(2);
/// An outage that has lasted this long is in the record, unless the host has rebooted.
pub const EVIDENT_AFTER: Span = NOTE_EVERY.times(3);
/// How often a note is fsynced. The others outlive only the process.
const SYNC_EVERY: Span = Span::from_secs(20);
/// Like [`NOTE_COVERS`], for the last note before a reboot. It leaves time for a slow fsync.
const SYNCED_NOTE_COVERS: Span = Span::from_secs(30);
/// So many of the latest outages are kept, which fit in one page of the disk.
const OUTAGES_MAX: usize = 16;

/// The record of one data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outages {
    /// The start of the daemon that keeps the record.
    boot: u64,
    /// `None` during an outage, and before the first leader.
    last_note: Option<Note>,
    /// The oldest is first. Only the last one can lack its end.
    list: VecDeque<Outage>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Note {
    at: HostTime,
    term: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Outage {
    from: HostTime,
    until: Option<HostTime>,
    /// Leaders of higher terms came after the outage.
    last_term: u64,
}

/// What another host knows about the time of an event.
#[derive(Clone, Copy, Debug)]
pub struct EventTime {
    /// What its wall clock showed.
    pub wall: WallMillis,
    /// How long ago that was, which does not depend on how the clocks of two hosts differ.
    pub age: Span,
    /// A term whose leader was elected before the event.
    pub after_term: Term,
}

impl Outages {
    /// Creates an empty record, which the start `boot` keeps.
    pub fn new(boot: Boot) -> Self {
        Self { boot: boot.get(), last_note: None, list: VecDeque::new() }
    }

    /// Returns true if the start `boot` keeps this record.
    pub fn belong_to(&self, boot: Boot) -> bool {
        self.boot == boot.get()
    }

    /// Continues the record of an earlier process in the start `boot`.
    pub fn resume(mut self, boot: Boot, now: HostTime) -> Self {
        if !self.belong_to(boot.previous()) {
            return Self::new(boot);
        }
        self.boot = boot.get();
        if let Some(note) = self.last_note.take_if(|note| !note.at.has_kernel_of(now)) {
            self.begin_outage(note, SYNCED_NOTE_COVERS);
        }
        self
    }

    /// Notes the term of this voter's leader, or that it has none. Must be called when that
    /// changes, and every [`NOTE_EVERY`].
    pub fn observe(&mut self, leader_term: Option<Term>, now: HostTime) {
        if let Some(note) = self.last_note.take_if(|note| now.since(note.at) > NOTE_COVERS) {
            self.begin_outage(note, NOTE_COVERS);
        }

        let Some(term) = leader_term else { return };
        self.last_note = Some(Note { at: now, term: term.get() });
        if let Some(outage) = self.list.back_mut().filter(|outage| outage.until.is_none()) {
            outage.until = Some(now);
            // Hosts that were only paused go on with their old leader.
            outage.last_term = outage.last_term.max(term.previous().get());
        }
    }

    fn begin_outage(&mut self, last_note: Note, covers: Span) {
        if self.list.len() >= OUTAGES_MAX {
            self.list.pop_front();
        }
        let from = last_note.at.plus(covers);
        self.list.push_back(Outage { from, until: None, last_term: last_note.term });
    }

    /// Returns true if this record must be fsynced, although `synced` is on the disk.
    pub fn needs_sync(&self, synced: &Self) -> bool {
        let has_recent_note = match (self.last_note, synced.last_note) {
            (Some(note), Some(on_disk)) => note.at.since(on_disk.at) < SYNC_EVERY,
            (note, on_disk) => note == on_disk,
        };
        !has_recent_note || self.list != synced.list
    }

    /// Returns true if all events lie in the same outage.
    pub fn contain(&self, events: &[EventTime], now: HostTime) -> bool {
        self.list.iter().any(|outage| events.iter().all(|event| outage.contains(*event, now)))
    }
}

impl Outage {
    /// Returns true if an event lies in this outage by all that is known about its time.
    fn contains(&self, event: EventTime, now: HostTime) -> bool {
        let began_before = self.from.wall() < event.wall && now.since(self.from) > event.age;
        let lasted_beyond = match self.until {
            Some(until) => {
                let may_follow_term = event.after_term.get() <= self.last_term;
                event.wall < until.wall() && now.since(until) < event.age && may_follow_term
            }
            None => event.wall <= now.wall(),
        };
        began_before && lasted_beyond
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    const START_MS: u64 = 1_800_000_000_000;
    const HOUR: u64 = 3_600;

    /// Returns right clocks in a second of the test, under the host's first kernel.
    pub(crate) fn at(second: u64) -> HostTime {
        HostTime { kernel: 1, uptime_ms: second * 1_000, wall_ms: START_MS + second * 1_000 }
    }

    fn rebooted(second: u64) -> HostTime {
        HostTime { kernel: 2, ..at(second) }
    }

    fn event(second: u64, now: u64) -> EventTime {
        let age = Span::from_secs(now - second);
        EventTime { wall: at(second).wall(), age, after_term: Term(1) }
    }

    /// Returns the record of a voter that had a leader of term 1 up to a second.
    pub(crate) fn led_until(last: u64) -> Outages {
        let mut outages = Outages::new(Boot(1));
        (10..=last).for_each(|second| outages.observe(Some(Term(1)), at(second)));
        outages
    }

    /// Returns the first and the last second that count as an outage.
    fn extent(outages: &Outages, now: HostTime) -> Option<(u64, u64)> {
        let end = now.uptime_ms / 1_000;
        let mut seconds = (0..end).filter(|second| outages.contain(&[event(*second, end)], now));
        let first = seconds.next()?;
        Some((first, seconds.next_back().unwrap_or(first)))
    }

    #[test]
    fn an_idle_cluster_has_no_outage_and_neither_has_the_time_before_the_record() {
        assert_eq!(extent(&led_until(500), at(500)), None);
    }

    #[test]
    fn an_outage_lasts_from_the_first_missed_note_to_the_next_leader() {
        let mut outages = led_until(100);
        outages.observe(None, at(110));
        assert_eq!(extent(&outages, at(110)), Some((100 + EVIDENT_AFTER.as_millis() / 1_000, 109)));

        (200..300).for_each(|second| outages.observe(Some(Term(2)), at(second)));
        assert_eq!(extent(&outages, at(299)), Some((103, 199)));
    }

    #[test]
    fn a_pause_is_an_outage_but_a_step_of_the_wall_clock_is_none() {
        let mut paused = led_until(100);
        paused.observe(Some(Term(1)), at(200));
        assert_eq!(extent(&paused, at(200)), Some((103, 199)));

        let mut stepped = led_until(100);
        stepped.observe(Some(Term(1)), HostTime { wall_ms: at(200).wall_ms, ..at(101) });
        assert_eq!(stepped.list, []);
    }

    #[test]
    fn a_restart_counts_from_the_last_note_and_a_reboot_from_the_last_that_may_be_lost() {
        let mut restarted = led_until(100).resume(Boot(2), at(200));
        restarted.observe(None, at(200));
        assert_eq!(extent(&restarted, at(200)), Some((103, 199)));

        let after_reboot = led_until(100).resume(Boot(2), rebooted(200));
        let after_another = after_reboot.resume(Boot(3), rebooted(300));
        assert_eq!(extent(&after_another, rebooted(300)), Some((131, 299)));
    }

    #[test]
    fn a_start_that_has_kept_no_record_may_have_had_a_leader() {
        let mut outages = led_until(100).resume(Boot(3), at(200));
        outages.observe(None, at(200));
        assert_eq!(extent(&outages, at(200)), None);
    }

    #[test]
    fn a_wrong_clock_moves_no_event_into_an_outage() {
        let mut outages = led_until(2 * HOUR);
        outages.observe(Some(Term(2)), at(4 * HOUR));
        let (early, inside) = (event(HOUR, 4 * HOUR), event(3 * HOUR, 4 * HOUR));
        assert!(outages.contain(&[inside], at(4 * HOUR)));

        for (wrong, what) in [
            (EventTime { wall: inside.wall, ..early }, "the other clock is ahead"),
            (EventTime { age: inside.age, ..early }, "it was set back after the event"),
            (EventTime { after_term: Term(2), ..inside }, "it was behind during the event"),
        ] {
            assert!(!outages.contain(&[wrong], at(4 * HOUR)), "{what}");
        }
    }

    #[test]
    fn an_open_outage_does_not_reach_into_the_future() {
        let mut outages = led_until(100);
        outages.observe(None, at(200));
        let inside = event(150, 200);
        assert!(outages.contain(&[inside], at(200)));
        assert!(!outages.contain(&[EventTime { wall: at(201).wall(), ..inside }], at(200)));
    }

    #[test]
    fn every_outage_is_synced_and_otherwise_few_notes() {
        let synced = led_until(100);
        assert!(!led_until(119).needs_sync(&synced));
        assert!(led_until(120).needs_sync(&synced));
        assert!(synced.needs_sync(&Outages::new(Boot(1))));

        let mut returned = synced.clone();
        returned.observe(Some(Term(2)), at(105));
        assert!(returned.needs_sync(&synced));
    }

    #[test]
    fn only_the_latest_outages_are_kept() {
        let mut outages = led_until(100);
        (2..100).for_each(|term| outages.observe(Some(Term(term)), at(100 * term)));
        assert_eq!(outages.list.len(), OUTAGES_MAX);
        assert_eq!(outages.list.back().unwrap().until, Some(at(9_900)));
    }
}
