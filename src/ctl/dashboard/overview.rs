//! The state of the cluster as `quorumctl top` and `quorumctl ui` show it: short lists of text.
//!
//! [`Observations::overview`] makes an [`Overview`] from the daemon's responses. It compares them
//! with earlier ones to find out what has happened. `overview_reader.rs` decides when to query the
//! daemon.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use quorumd_client::messages::health::{HealthProblem, Severity, problems};
use quorumd_client::messages::{ElectionsAnswer, LocksAnswer, Timed};
use quorumd_client::{
    Error, LeaseView, LeasesAnswer, MemberRole, MemberView, Mode, Place, ServiceView,
    ServicesAnswer, StatusAnswer, WatchEvent, WatchEventKind,
};
use quorumd_support::terminal::escaped;
use serde::Serialize;

use super::own_records::describe;
use crate::commands::history::agent_rule;
use crate::commands::services::list::{OUT_OF_DATE, ServiceRow, drained_line};

/// Maximum number of events that are remembered.
const EVENTS_MAX: usize = 50;
/// Further problems would push the lists off the screen.
const PROBLEMS_MAX: usize = 5;
/// Maximum number of characters of a value or a description that are shown.
pub const PREVIEW_CHARS_MAX: usize = 120;

/// The responses of the daemon to one round of requests. The lists may be forbidden for this user.
pub struct Responses {
    pub status: StatusAnswer,
    pub locks: Result<LocksAnswer, Error>,
    pub elections: Result<ElectionsAnswer, Error>,
    pub leases: Result<LeasesAnswer, Error>,
    /// `None` if the daemon refuses.
    pub services: Option<ServicesAnswer>,
}

/// The state of the cluster, as the daemon of this host sees it. All texts are on one line and
/// contain no control characters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Overview {
    /// The reason why the daemon does not respond. The other fields then contain its last response.
    pub unavailable: Option<String>,
    pub cluster: String,
    /// The name of this node.
    pub node: String,
    /// The name of the leader. `None`: this node knows no leader.
    pub leader: Option<String>,
    pub term: u64,
    pub revision: u64,
    /// Says that the lists may be out of date, if they may.
    pub outdated: Option<&'static str>,
    pub services: Vec<ServiceRow>,
    /// What is unusual but intended: pauses and drained hosts.
    pub notes: Vec<String>,
    pub members: Vec<MemberRow>,
    /// Locks first, then elections.
    pub queues: Vec<QueueRow>,
    /// The leases that this node renews and whose renewal is late.
    pub leases_at_risk: Vec<LeaseRow>,
    /// The newest event is the first.
    pub events: Vec<EventRow>,
    /// Problems of the node and the services, and lists that this user may not read.
    pub problems: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct MemberRow {
    pub name: String,
    /// `leader`, `voter` or `learner`.
    pub role: &'static str,
    pub address: String,
    /// True for this node. `None`: this node has no connection to the member, because both are
    /// learners.
    pub connected: Option<bool>,
    /// Number of committed log entries that the member lacks. `None`: this node does not know it,
    /// because only the leader does.
    pub lag: Option<u64>,
}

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
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct HolderRow {
    /// The host and the process.
    pub owner: String,
    /// The user's id, or `@RULE` behind an agent.
    pub user: String,
    pub token: u64,
    /// How long it has held, such as `12s`. For a shared holder: since it has joined the queue.
    pub held_for: String,
    /// The description or the published value, after `shared` and the end of a timed lock.
    pub info: String,
    /// Replaces `info` while values are hidden.
    pub info_without_value: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct LeaseRow {
    pub lease: String,
    /// The host and the process.
    pub owner: String,
    pub info: String,
    /// Time until others can get what the lease protects, such as `3s`. `lost` if it has passed.
    pub left: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct EventRow {
    /// Time since the event, such as `12s`.
    pub age: String,
    /// The thing that has changed, such as `lock deploy`.
    pub subject: String,
    pub text: String,
    /// Replaces `text` while values are hidden.
    pub text_without_value: String,
}

struct Event {
    at: Instant,
    subject: String,
    text: String,
    text_without_value: String,
}

/// Remembers the last responses and the recent events.
///
/// - `last` is the last overview. It has no members until the daemon has responded.
/// - `held` has exactly the holders of the last responses: by token, the subject of their events.
/// - `events` has at most [`EVENTS_MAX`] events. The newest one is the first.
#[derive(Default)]
pub struct Observations {
    last: Overview,
    held: BTreeMap<u64, String>,
    events: VecDeque<Event>,
}

impl Observations {
    /// Remembers changes of keys.
    pub fn record_changes(&mut self, changes: &[WatchEvent], now: Instant) {
        // Only the last changes of a large transaction would be shown.
        for change in &changes[changes.len().saturating_sub(EVENTS_MAX)..] {
            let key = &change.record.key;
            let value = change.record.value.as_deref().unwrap_or_default();
            let subject = format!("key {}", preview(key, PREVIEW_CHARS_MAX));

            match (change.kind, describe(key, value)) {
                (WatchEventKind::Delete, _) => self.record(subject, "deleted", now),
                (WatchEventKind::Put, Some(sentence)) => {
                    self.record(sentence.subject, sentence.predicate, now);
                }
                (WatchEventKind::Put, None) => self.remember(Event {
                    at: now,
                    subject,
                    text: format!("= {}", preview(value, PREVIEW_CHARS_MAX)),
                    text_without_value: "changed".to_owned(),
                }),
            }
        }
    }

    /// Remembers an event whose text contains no value.
    fn record(&mut self, subject: String, text: impl Into<String>, at: Instant) {
        let text = text.into();
        self.remember(Event { at, subject, text_without_value: text.clone(), text });
    }

    fn remember(&mut self, event: Event) {
        self.events.push_front(event);
        self.events.truncate(EVENTS_MAX);
    }

    /// Returns the state of the cluster after these responses, and remembers what has changed.
    pub fn overview(&mut self, responses: Responses, now: Instant) -> Overview {
        let services = responses.services.as_ref().map_or(&[][..], |all| &all.services);
        let mut overview = status_overview(&responses.status, services);
        let mut problem = |what: &str, error: Error| {
            overview.problems.push(format!("the {what} cannot be shown: {error}"));
        };
        let locks = responses.locks.map_err(|error| problem("locks", error));
        let elections = responses.elections.map_err(|error| problem("elections", error));
        let leases = responses.leases.map_err(|error| problem("leases", error));

        if let Some(all) = &responses.services {
            overview.services = all.services.iter().map(ServiceRow::of).collect();
            // Problems come first, because a screen has room for only a few rows.
            overview.services.sort_by_key(|row| !row.has_problem);
            overview.notes.extend(drained_line(all));
        }

        let mut holders = BTreeMap::new();
        let clock = (now, responses.status.time_ms);
        for lock in locks.iter().flat_map(|response| &response.locks) {
            let row = self.queue("lock", &lock.name, &lock.holders, &mut holders, clock);
            overview.queues.push(QueueRow {
                slots: lock.slots,
                waiting: lock.waiters.len(),
                ..row
            });
        }
        for election in elections.iter().flat_map(|response| &response.elections) {
            let leader = election.leader.as_slice();
            let row = self.queue("election", &election.name, leader, &mut holders, clock);
            let row = QueueRow { waiting: election.candidates.len(), ..row };
            let address = address_row(&row, &election.name, services);
            overview.queues.push(row);
            overview.queues.extend(address);
        }
        self.replace_holders(holders, now);

        let leases = leases.iter().flat_map(|response| &response.leases);
        overview.leases_at_risk = leases.filter_map(lease_at_risk).collect();

        self.compare_members(&overview, now);
        overview.events = self.event_rows(now);
        self.last = overview.clone();
        overview
    }

    /// Returns the last overview after the daemon has not responded for this reason.
    pub fn unavailable(&mut self, error: &Error, now: Instant) -> Overview {
        let events = self.event_rows(now);
        self.last.unavailable = Some(error.to_string());
        Overview { events, ..self.last.clone() }
    }

    /// Returns the row of a queue without its `waiting`. Moves its holders from the last responses
    /// to `holders`, and records new ones. The clock is read in two ways: here, and by the daemon
    /// in milliseconds since 1970.
    fn queue(
        &mut self,
        kind: &'static str,
        name: &[u8],
        places: &[Place],
        holders: &mut BTreeMap<u64, String>,
        (now, now_ms): (Instant, u64),
    ) -> QueueRow {
        let name = preview(name, PREVIEW_CHARS_MAX);
        let mut rows = Vec::new();
        for place in places {
            let timed = &place.timed;
            let owner = owner(place.node.as_deref(), place.pid);
            let subject = self.held.remove(&place.token).unwrap_or_else(|| {
                let subject = format!("{kind} {name}");
                if !self.last.members.is_empty() {
                    self.record(subject.clone(), format!("held by {owner}"), now);
                }
                subject
            });
            holders.insert(place.token, subject);
            let since_ms = place.since_ms.or(place.joined_ms);
            let held_for = since_ms.map(|since| now_ms.saturating_sub(since));
            let held_for =
                held_for.map(|time| age(Duration::from_millis(time))).unwrap_or_default();

            let value = place.value.as_deref();
            let end = timed.map(|timed| countdown(timed, now_ms));
            rows.push(HolderRow {
                owner,
                user: user(place),
                token: place.token,
                held_for,
                info: info(place, end.clone(), value),
                info_without_value: info(place, end, None),
            });
        }
        QueueRow { kind, name, slots: 1, holders: rows, waiting: 0 }
    }

    /// Replaces the holders of the last responses by the current ones. Records the queues that
    /// nobody holds any more.
    fn replace_holders(&mut self, holders: BTreeMap<u64, String>, now: Instant) {
        let gone = std::mem::replace(&mut self.held, holders);
        for subject in gone.into_values() {
            if !self.held.values().any(|held| *held == subject) {
                self.record(subject, "free", now);
            }
        }
    }

    /// Records changes of the leader and of the connections.
    fn compare_members(&mut self, overview: &Overview, now: Instant) {
        let last = std::mem::take(&mut self.last);
        if last.members.is_empty() {
            return;
        }

        if last.unavailable.is_some() {
            self.record(format!("node {}", overview.node), "answers again", now);
        }
        for member in &overview.members {
            let before = last.members.iter().find(|before| before.name == member.name);
            let text = match (before.map(|before| before.connected), member.connected) {
                (Some(Some(true)), Some(false)) => "connection lost",
                (Some(Some(false)), Some(true)) => "connected again",
                (None, _) => "new member",
                _ => continue,
            };
            self.record(format!("node {}", member.name), text, now);
        }

        let text = match &overview.leader {
            Some(leader) => format!("led by {leader} in term {}", overview.term),
            None => "has no leader".to_owned(),
        };
        if last.leader != overview.leader || (last.term != overview.term && last.leader.is_some()) {
            self.record("cluster".to_owned(), text, now);
        }
    }

    fn event_rows(&self, now: Instant) -> Vec<EventRow> {
        let row = |event: &Event| EventRow {
            age: age(now.saturating_duration_since(event.at)),
            subject: event.subject.clone(),
            text: event.text.clone(),
            text_without_value: event.text_without_value.clone(),
        };
        self.events.iter().map(row).collect()
    }
}

/// Returns an overview with the status of the node, and with all problems.
pub(crate) fn status_overview(status: &StatusAnswer, services: &[ServiceView]) -> Overview {
    let (notices, faults): (Vec<_>, Vec<_>) =
        problems(status, services).into_iter().partition(|it| it.severity == Severity::Notice);
    let lines = |problems: Vec<HealthProblem>| {
        let shown = problems.iter().take(PROBLEMS_MAX).map(|it| escaped(it.detail.as_bytes()));
        let more = problems.len().saturating_sub(PROBLEMS_MAX);
        shown
            .chain((more > 0).then(|| format!("and {more} more: see `quorumctl doctor`")))
            .collect()
    };

    let mut members: Vec<MemberRow> =
        status.members.iter().map(|member| member_row(status, member)).collect();
    members.sort_by_key(|member| member.role == "learner");
    Overview {
        cluster: status.cluster.clone(),
        node: status.node.clone(),
        leader: status.leader.clone(),
        term: status.term,
        revision: status.revision,
        outdated: crate::commands::node::is_outdated(status).then_some(OUT_OF_DATE),
        members,
        problems: lines(faults),
        notes: lines(notices),
        ..Overview::default()
    }
}

fn member_row(status: &StatusAnswer, member: &MemberView) -> MemberRow {
    let is_self = member.incarnation == status.incarnation;
    let link = status.links.iter().find(|link| link.name == member.name);
    let connected = match (is_self, member.active) {
        (true, _) => Some(true),
        (false, Some(false)) => Some(false),
        (false, _) => link.map(|link| link.connected),
    };
    // A new leader does not know yet how far an unresponsive member has replicated.
    let matched = member.matched_index.filter(|index| *index > 0);
    let applied = if is_self { Some(status.applied_index) } else { matched };
    MemberRow {
        name: member.name.clone(),
        role: match member.role {
            _ if status.leader.as_ref() == Some(&member.name) => "leader",
            MemberRole::Learner => "learner",
            _ => "voter",
        },
        address: member.address.clone(),
        connected,
        lag: applied.map(|applied| status.commit_index.saturating_sub(applied)),
    }
}

/// Returns a row for a lease if the daemon of this host renews it, and the renewal is late. The
/// daemon reports `at_risk` from half of the time to live on.
fn lease_at_risk(lease: &LeaseView) -> Option<LeaseRow> {
    let valid_for = lease.valid_for_ms?;
    let is_late = lease.remaining_ms.is_none_or(|remaining| remaining <= lease.ttl_ms / 2);
    is_late.then(|| LeaseRow {
        lease: lease.lease.to_string(),
        owner: owner(lease.node.as_deref(), lease.pid),
        info: preview(lease.info.as_bytes(), PREVIEW_CHARS_MAX),
        left: match valid_for {
            0 => "lost".to_owned(),
            _ => age(Duration::from_millis(valid_for)),
        },
    })
}

fn owner(node: Option<&str>, pid: Option<u32>) -> String {
    let node = node.unwrap_or("a removed node");
    pid.map_or_else(|| node.to_owned(), |pid| format!("{node}, process {pid}"))
}

fn user(place: &Place) -> String {
    let uid = place.uid.map(|uid| uid.to_string());
    agent_rule(place.node.as_deref()).or(uid).unwrap_or_default()
}

/// Says when a timed lock ends. One that outlasts its granted time waits for its lease to expire.
fn countdown(timed: Timed, now_ms: u64) -> String {
    let left = |at_ms: u64| age(Duration::from_millis(at_ms.saturating_sub(now_ms)));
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

/// Formats a time in its largest unit: `12s`, `3m`, `5h`, `2d`.
pub(crate) fn age(time: Duration) -> String {
    match time.as_secs() {
        secs @ ..60 => format!("{secs}s"),
        secs @ ..3_600 => format!("{}m", secs / 60),
        secs @ ..86_400 => format!("{}h", secs / 3_600),
        secs => format!("{}d", secs / 86_400),
    }
}

/// Returns the row of a virtual IP, if `row` shows the election of a service that has one.
fn address_row(row: &QueueRow, election: &[u8], services: &[ServiceView]) -> Option<QueueRow> {
    let mut with_address = services.iter().filter(|service| service.address.is_some());
    let service = with_address.find(|service| service.id().to_string().as_bytes() == election)?;
    let address = preview(service.address.as_ref()?.as_bytes(), PREVIEW_CHARS_MAX);

    let name = preview(service.name.as_bytes(), PREVIEW_CHARS_MAX);
    let mut row = QueueRow { kind: "address", name, ..row.clone() };
    for holder in &mut row.holders {
        // Unlike a value, an address is never hidden.
        holder.info.clone_from(&address);
        holder.info_without_value.clone_from(&address);
    }
    Some(row)
}

/// Formats the first `chars_max` characters of a text on one line.
pub fn preview(text: &[u8], chars_max: usize) -> String {
    // A character has at most four bytes.
    let line = escaped(&text[..text.len().min(4 * chars_max + 4)]);
    match line.char_indices().nth(chars_max) {
        Some((end, _)) => format!("{}…", &line[..end]),
        None => line,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Returns responses in which n1 leads unless `leader` is null. `holder` holds a lock.
    fn responses(leader: Value, connected: bool, holder: u64) -> Responses {
        let member = |name: &str, id: &str| {
            json!({"name": name, "incarnation": id, "role": "voter",
                "address": "h:1"})
        };
        let status = json!({
            "node": "n2", "incarnation": "2", "cluster": "c", "cluster_id": "1", "version": "1",
            "role": "follower", "leader": leader, "term": 3, "commit_index": 9, "applied_index": 7,
            "revision": 5, "compact_revision": 1, "epoch": 1, "ready": true, "uptime_ms": 1,
            "leases": 1, "digest": "0", "pending": 0, "time_ms": 95_000,
            "members": [member("n1", "1"), member("n2", "2")],
            "links": [{"name": "n1", "connected": connected}],
        });
        let place = json!({"token": holder, "lease": "1", "node": "n1", "pid": holder, "uid": 0,
            "since_ms": 5_000});
        let locks =
            json!({"revision": 5, "locks": [{"name": "l", "slots": 1, "holders": [place]}]});
        let lease = |id: &str, remaining: Value, valid: Value| {
            json!({"lease": id, "ttl_ms": 10_000, "remaining_ms": remaining, "valid_for_ms": valid,
                "bind": "none", "node": "n2", "pid": 7, "uid": 0})
        };
        let leases = json!({"revision": 5, "leases": [
            lease("a", json!(9_000), json!(8_500)), lease("b", json!(4_000), json!(3_500)),
            lease("c", Value::Null, json!(0)), lease("d", Value::Null, Value::Null)]});
        let forbidden = Error::Invalid { detail: "not allowed".to_owned() };
        Responses {
            status: serde_json::from_value(status).unwrap(),
            locks: Ok(serde_json::from_value(locks).unwrap()),
            elections: Err(forbidden),
            services: None,
            leases: Ok(serde_json::from_value(leases).unwrap()),
        }
    }

    fn events(overview: &Overview) -> Vec<String> {
        let line = |event: &EventRow| format!("{} {} {}", event.age, event.subject, event.text);
        overview.events.iter().map(line).collect()
    }

    #[test]
    fn an_overview_shows_members_holders_late_leases_and_problems() {
        let mut observations = Observations::default();
        let begin = Instant::now();
        let overview = observations.overview(responses(json!("n1"), true, 4), begin);
        let members: Vec<_> = overview
            .members
            .iter()
            .map(|member| (&*member.name, member.role, member.connected, member.lag))
            .collect();
        let wanted = [("n1", "leader", Some(true), None), ("n2", "voter", Some(true), Some(2))];
        assert_eq!(members, wanted);
        assert_eq!(overview.queues[0].holders[0].owner, "n1, process 4");
        let late: Vec<_> =
            overview.leases_at_risk.iter().map(|lease| (&*lease.lease, &*lease.left)).collect();
        assert_eq!(late, [("b", "3s"), ("c", "lost")]);
        assert_eq!(overview.problems, ["the elections cannot be shown: not allowed"]);
        assert!(overview.events.is_empty());
        assert_eq!(overview.queues[0].holders[0].held_for, "1m");
    }

    #[test]
    fn a_timed_lock_counts_down_to_its_end_and_then_to_its_expiry() {
        for (timed, wanted) in [
            (Timed::new(100_000, 300_000), "timed, ends in 5s"),
            (Timed::new(90_000, 300_000), "timed, overdue, expires in 3m"),
            (Timed::default(), "timed"),
        ] {
            let mut responses = responses(json!("n1"), true, 4);
            responses.locks.as_mut().unwrap().locks[0].holders[0].timed = Some(timed);
            let overview = Observations::default().overview(responses, Instant::now());
            let holder = &overview.queues[0].holders[0];
            assert_eq!([&holder.info, &holder.info_without_value], [wanted; 2]);
        }
    }

    #[test]
    fn changes_between_two_answers_are_events() {
        let mut observations = Observations::default();
        let begin = Instant::now();
        let after = |secs| begin + Duration::from_secs(secs);
        observations.overview(responses(json!("n1"), true, 4), begin);
        observations.overview(responses(Value::Null, false, 4), after(1));
        let unavailable = observations.unavailable(&Error::Broken { detail: "x".into() }, after(2));
        assert!(unavailable.unavailable.is_some() && unavailable.members.len() == 2);
        let mut without_locks = responses(json!("n2"), false, 6);
        without_locks.locks.as_mut().unwrap().locks.clear();
        observations.overview(without_locks, after(3));
        let overview = observations.overview(responses(json!("n2"), false, 8), after(5));
        assert_eq!(
            events(&overview),
            [
                "0s lock l held by n1, process 8",
                "2s cluster led by n2 in term 3",
                "2s node n2 answers again",
                "2s lock l free",
                "4s cluster has no leader",
                "4s node n1 connection lost",
            ]
        );
    }

    #[test]
    fn long_texts_are_cut_at_a_character() {
        assert_eq!(preview("grüße".as_bytes(), 3), "grü…");
        assert_eq!(preview("grüße".as_bytes(), 5), "grüße");
        assert_eq!(preview(b"a\n\xff", 9), "a\\n\\xff");
    }
}
