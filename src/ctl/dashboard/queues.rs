//! Makes the rows of locks and elections, and compares each list with the one before.
//!
//! A list can be cut or refused. So a queue that is missing is free only if the list reaches its
//! name, and a holder is new only if the list before did.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorumd_client::messages::{ElectionsAnswer, LocksAnswer, Timed};
use quorumd_client::{Mode, Place, ServiceView};
use serde::Serialize;

use super::events::{Events, Topic};
use super::overview::{PREVIEW_CHARS_MAX, age, owner, preview};
use crate::commands::history::agent_rule;

/// Maximum number of waiters that are shown for one queue.
const WAITERS_MAX: usize = 10;
/// The time of a grant counts as known if its bounds are at most so far apart.
const GRANT_DOUBT_MAX_MS: u64 = 2_000;

/// A lock or an election.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct QueueRow {
    /// `lock`, `election` or `address`.
    pub kind: &'static str,
    pub name: String,
    pub slots: u32,
    pub holders: Vec<HolderRow>,
    /// Number of callers that wait.
    pub waiting: usize,
    /// The first of these callers.
    pub waiters: Vec<WaiterRow>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct HolderRow {
    #[serde(flatten)]
    pub entry: EntryRow,
    /// How long it has held, such as `12s`, or `≤12s` if only a bound is known.
    pub held_for: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct WaiterRow {
    #[serde(flatten)]
    pub entry: EntryRow,
    /// Empty if it is unknown.
    pub waited_for: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct EntryRow {
    /// The host and the process.
    pub owner: String,
    /// The user's id, or `@RULE` behind an agent.
    pub user: String,
    pub token: u64,
    pub lease: String,
    /// Says that the caller is unreachable, or is being taken over.
    pub warning: Option<String>,
    /// The description or the published value, after `shared` and the end of a timed lock.
    pub info: String,
    /// Replaces `info` while values are hidden.
    pub info_without_value: String,
}

/// When a list was read.
#[derive(Clone, Copy)]
pub struct Moment {
    pub now: Instant,
    /// The daemon's clock, in milliseconds since 1970.
    pub now_ms: u64,
    /// False if the daemon may lack changes from before this time.
    pub is_current: bool,
}

/// The locks or the elections of one response. The default stands for a refusal.
#[derive(Default)]
pub struct Listing {
    queues: Vec<Queue>,
    reach: Reach,
}

struct Queue {
    name: Bytes,
    slots: u32,
    holders: Vec<Place>,
    waiters: Vec<Place>,
}

/// The names about which a list says something. Lists are in order of the names.
#[derive(Default)]
enum Reach {
    #[default]
    Nothing,
    Through(Bytes),
    Everything,
}

impl Reach {
    fn includes(&self, name: &Bytes) -> bool {
        match self {
            Self::Nothing => false,
            Self::Through(last) => name <= last,
            Self::Everything => true,
        }
    }
}

impl Listing {
    pub fn of_locks(response: LocksAnswer) -> Self {
        let queues = response.locks.into_iter().map(|lock| Queue {
            name: lock.name,
            slots: lock.slots,
            holders: lock.holders,
            waiters: lock.waiters,
        });
        let all = Self { queues: queues.collect(), reach: Reach::Everything };
        if response.more { all.cut() } else { all }
    }

    pub fn of_elections(response: ElectionsAnswer) -> Self {
        let queues = response.elections.into_iter().map(|election| Queue {
            name: election.name,
            slots: 1,
            holders: election.leader.into_iter().collect(),
            waiters: election.candidates,
        });
        let all = Self { queues: queues.collect(), reach: Reach::Everything };
        if response.more { all.cut() } else { all }
    }

    fn cut(self) -> Self {
        let last = self.queues.last().map(|queue| queue.name.clone());
        Self { reach: last.map_or(Reach::Nothing, Reach::Through), ..self }
    }

    /// Keeps the names with this prefix. The list must begin at the prefix or before it.
    pub fn with_prefix(mut self, prefix: &[u8]) -> Self {
        let is_beyond = |name: &[u8]| name > prefix && !name.starts_with(prefix);
        if self.queues.last().is_some_and(|last| is_beyond(&last.name[..])) {
            self.reach = Reach::Everything;
        }
        self.queues.retain(|queue| queue.name.starts_with(prefix));
        self
    }

    /// Says that the list is cut, if it is.
    pub fn cut_note(&self, plural: &str, command: &str) -> Option<String> {
        let count = self.queues.len();
        matches!(self.reach, Reach::Through(_)).then(|| {
            format!("Only the first {count} {plural} are listed: `quorumctl {command}` shows all.")
        })
    }
}

/// The earliest and the latest time at which a holder can have acquired its lock. The store keeps
/// no such time for shared holders.
#[derive(Clone, Copy)]
struct Grant {
    earliest_ms: Option<u64>,
    latest_ms: u64,
}

impl Grant {
    fn held_for(self, now_ms: u64) -> String {
        let Some(earliest_ms) = self.earliest_ms else { return String::new() };
        if self.latest_ms.saturating_sub(earliest_ms) <= GRANT_DOUBT_MAX_MS {
            time_between(self.latest_ms, now_ms)
        } else {
            format!("≤{}", time_between(earliest_ms, now_ms))
        }
    }
}

/// What the last list of locks, or of elections, has said.
#[derive(Default)]
pub struct LastListing {
    /// The holders by name and token. A queue without holders has no entry.
    grants: BTreeMap<Bytes, BTreeMap<u64, Grant>>,
    reach: Reach,
    /// The daemon's clock at the last current list, if that one reached at least as far.
    current_at_ms: Option<u64>,
}

impl LastListing {
    /// Returns the rows of the next list, and records the holders that have come and gone.
    pub fn replace(
        &mut self,
        kind: &'static str,
        listing: Listing,
        services: &[ServiceView],
        moment: Moment,
        events: &mut Events,
    ) -> Vec<QueueRow> {
        let mut record = |name: &[u8], text: String| {
            let subject = format!("{kind} {}", preview(name, PREVIEW_CHARS_MAX));
            events.record(Topic::Queues, subject, text, moment.now);
        };

        let mut rows = Vec::new();
        let mut grants: BTreeMap<Bytes, BTreeMap<u64, Grant>> = BTreeMap::new();
        for Queue { name, slots, holders, waiters } in &listing.queues {
            let mut holder_rows = Vec::new();
            for place in holders {
                let entry = entry_row(place, moment.now_ms);
                let known = self.grants.get(name).and_then(|all| all.get(&place.token)).copied();
                if known.is_none() && self.reach.includes(name) {
                    record(name, format!("held by {}", entry.owner));
                }

                let grant = known.unwrap_or_else(|| self.new_grant(name, place, moment.now_ms));
                grants.entry(name.clone()).or_default().insert(place.token, grant);
                let held_for = match place.since_ms {
                    Some(since_ms) => time_between(since_ms, moment.now_ms),
                    None => grant.held_for(moment.now_ms),
                };
                holder_rows.push(HolderRow { entry, held_for });
            }

            let shown = waiters.iter().take(WAITERS_MAX);
            let row = QueueRow {
                kind,
                name: preview(name, PREVIEW_CHARS_MAX),
                slots: *slots,
                holders: holder_rows,
                waiting: waiters.len(),
                waiters: shown.map(|place| waiter_row(place, moment.now_ms)).collect(),
            };
            let address = address_row(&row, name, services);
            rows.push(row);
            rows.extend(address);
        }

        for name in self.grants.keys() {
            if !grants.contains_key(name) && listing.reach.includes(name) {
                record(name, "free".to_owned());
            }
        }
        let earlier_ms = self.current_at_ms.filter(|_| matches!(self.reach, Reach::Everything));
        let current_at_ms = moment.is_current.then_some(moment.now_ms).or(earlier_ms);
        *self = Self { grants, reach: listing.reach, current_at_ms };
        rows
    }

    fn new_grant(&self, name: &Bytes, place: &Place, now_ms: u64) -> Grant {
        let seen_without_ms = self.current_at_ms.filter(|_| self.reach.includes(name));
        Grant { earliest_ms: place.joined_ms.max(seen_without_ms), latest_ms: now_ms }
    }
}

fn waiter_row(place: &Place, now_ms: u64) -> WaiterRow {
    let waited_for = place.joined_ms.map(|joined_ms| time_between(joined_ms, now_ms));
    WaiterRow { entry: entry_row(place, now_ms), waited_for: waited_for.unwrap_or_default() }
}

fn entry_row(place: &Place, now_ms: u64) -> EntryRow {
    let uid = place.uid.map(|uid| uid.to_string());
    let end = place.timed.map(|timed| countdown(timed, now_ms));
    EntryRow {
        owner: owner(place.node.as_deref(), place.pid),
        user: agent_rule(place.node.as_deref()).or(uid).unwrap_or_default(),
        token: place.token,
        lease: place.lease.to_string(),
        warning: place.warning(),
        info: info(place, end.clone(), place.value.as_deref()),
        info_without_value: info(place, end, None),
    }
}

fn time_between(earlier_ms: u64, later_ms: u64) -> String {
    age(Duration::from_millis(later_ms.saturating_sub(earlier_ms)))
}

/// Says when a timed lock ends. One that outlasts its granted time waits for its lease to expire.
fn countdown(timed: Timed, now_ms: u64) -> String {
    let left = |at_ms: u64| time_between(now_ms, at_ms);
    match (timed.ends_at_ms, timed.expires_at_ms) {
        (Some(end), _) if now_ms <= end => format!("timed, ends in {}", left(end)),
        (_, Some(expiry)) => format!("timed, overdue, expires in {}", left(expiry)),
        (_, None) => "timed".to_owned(),
    }
}

fn info(place: &Place, end: Option<String>, value: Option<&[u8]>) -> String {
    let shared = (place.mode == Some(Mode::Shared)).then(|| "shared".to_owned());
    let texts = [value.unwrap_or_default(), place.info.as_bytes()];
    let texts = texts.into_iter().filter(|text| !text.is_empty());
    let texts = texts.map(|text| preview(text, PREVIEW_CHARS_MAX));
    shared.into_iter().chain(end).chain(texts).collect::<Vec<_>>().join(", ")
}

/// Returns the row of a virtual IP, if `row` shows the election of a service that has one.
fn address_row(row: &QueueRow, election: &[u8], services: &[ServiceView]) -> Option<QueueRow> {
    let mut with_address = services.iter().filter(|service| service.address.is_some());
    let service = with_address.find(|service| service.id().to_string().as_bytes() == election)?;
    let address = preview(service.address.as_ref()?.as_bytes(), PREVIEW_CHARS_MAX);

    let name = preview(service.name.as_bytes(), PREVIEW_CHARS_MAX);
    // The row of the election has the waiters.
    let mut row = QueueRow { kind: "address", name, waiters: Vec::new(), ..row.clone() };
    for HolderRow { entry, .. } in &mut row.holders {
        // Unlike a value, an address is never hidden.
        entry.info.clone_from(&address);
        entry.info_without_value.clone_from(&address);
    }
    Some(row)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[derive(Default)]
    struct View {
        last: LastListing,
        events: Events,
    }

    impl View {
        fn see(&mut self, listing: Listing, now_ms: u64) -> Vec<QueueRow> {
            let moment = Moment { now: Instant::now(), now_ms, is_current: true };
            self.last.replace("lock", listing, &[], moment, &mut self.events)
        }

        fn events(&self) -> Vec<String> {
            let rows = self.events.rows(Instant::now());
            rows.iter().map(|row| format!("{} {}", row.subject, row.text)).collect()
        }
    }

    fn listing(locks: Value) -> Listing {
        Listing::of_locks(serde_json::from_value(json!({"revision": 1, "locks": locks})).unwrap())
    }

    /// Returns a list of held locks, one for each letter.
    fn held(names: &str) -> Listing {
        let lock = |name: char| {
            let holder = json!({"token": u32::from(name), "lease": "1", "node": "n1"});
            json!({"name": name, "slots": 1, "holders": [holder]})
        };
        listing(names.chars().map(lock).collect())
    }

    /// Returns a list with one shared entry, which has joined at the time 0.
    fn shared(role: &str) -> Listing {
        let entry = json!({"token": 7, "lease": "1", "mode": "shared", "joined_ms": 0});
        listing(json!([{"name": "l", "slots": 1, role: [entry]}]))
    }

    #[test]
    fn a_cut_or_refused_list_causes_no_event_about_what_it_lacks() {
        let mut view = View::default();
        view.see(held("bcz"), 0);
        view.see(held("ac").cut(), 0);
        view.see(held("acz"), 0);
        view.see(Listing::default(), 0);
        view.see(held("acz"), 0);
        assert_eq!(view.events(), ["lock b free", "lock a held by n1"]);
    }

    #[test]
    fn a_filtered_list_is_cut_only_if_more_names_can_have_the_prefix() {
        for (names, is_cut) in [("ab", true), ("abc", false)] {
            let found = held(names).cut().with_prefix(b"b");
            assert_eq!(found.queues.len(), 1);
            assert_eq!(found.cut_note("locks", "lock --list").is_some(), is_cut, "{names}");
        }
    }

    #[test]
    fn the_time_of_a_shared_holder_excludes_its_wait_or_is_a_bound() {
        for (seen_waiting_ms, wanted) in
            [(Some(11_500), "1s"), (Some(5_000), "≤8s"), (None, "≤13s")]
        {
            let mut view = View::default();
            if let Some(now_ms) = seen_waiting_ms {
                let rows = view.see(shared("waiters"), now_ms);
                assert_eq!(rows[0].waiters[0].waited_for, format!("{}s", now_ms / 1_000));
            }
            view.see(shared("holders"), 12_000);
            assert_eq!(view.see(shared("holders"), 13_000)[0].holders[0].held_for, wanted);
        }
    }

    #[test]
    fn a_timed_lock_counts_down_to_its_end_and_then_to_its_expiry() {
        for (timed, wanted) in [
            (Timed::new(100_000, 300_000), "timed, ends in 5s"),
            (Timed::new(90_000, 300_000), "timed, overdue, expires in 3m"),
            (Timed::default(), "timed"),
        ] {
            let mut locks = held("a");
            locks.queues[0].holders[0].timed = Some(timed);
            let rows = View::default().see(locks, 95_000);
            let entry = &rows[0].holders[0].entry;
            assert_eq!([&entry.info, &entry.info_without_value], [wanted; 2]);
        }
    }
}
