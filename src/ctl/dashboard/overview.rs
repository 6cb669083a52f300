//! The state of the cluster as `quorumctl top` and `quorumctl ui` show it: short lists of text.
//!
//! [`Observations::overview`] makes an [`Overview`] from the daemon's responses. It compares them
//! with earlier ones to find out what has happened. `overview_reader.rs` decides when to query the
//! daemon.

use std::time::{Duration, Instant};

use quorumd_client::messages::health::{HealthProblem, Severity, grouped, problems};
use quorumd_client::messages::{ElectionsAnswer, LocksAnswer};
use quorumd_client::{
    Error, LeaseView, LeasesAnswer, MemberRole, MemberView, ServiceView, ServicesAnswer,
    StatusAnswer, WatchEvent,
};
use quorumd_support::terminal::escaped;
use serde::Serialize;

use super::events::{EventRow, Events, Topic};
use super::queues::{LastListing, Listing, Moment, QueueRow};
use crate::commands::node::{is_outdated, no_majority, responds};
use crate::commands::services::list::{OUT_OF_DATE, ServiceRow, exclusion_lines};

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
    pub outdated: Option<String>,
    /// Names the voters that do not respond, if the others are no majority.
    pub no_majority: Option<String>,
    pub services: Vec<ServiceRow>,
    /// What is unusual but intended: pauses and drained hosts.
    pub notes: Vec<String>,
    pub members: Vec<MemberRow>,
    /// Locks first, then elections.
    pub queues: Vec<QueueRow>,
    /// Says what `queues` lacks because a list is cut.
    pub queues_cut: Vec<String>,
    /// The leases that this node renews and whose renewal is late. Without a leader, all of them.
    pub leases_at_risk: Vec<LeaseRow>,
    /// Says that not all leases were examined.
    pub leases_cut: Option<String>,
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
    /// True if the member does not respond, although its connection is open.
    pub hangs: bool,
    /// Number of committed log entries that the member lacks. `None`: this node does not know it,
    /// because only the leader does.
    pub lag: Option<u64>,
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

/// Remembers the last responses and the recent events.
#[derive(Default)]
pub struct Observations {
    /// The last overview. It has no members until the daemon has responded.
    last: Overview,
    responded_at: Option<Instant>,
    locks: LastListing,
    elections: LastListing,
    events: Events,
}

impl Observations {
    /// Remembers changes of keys.
    pub fn record_changes(&mut self, changes: &[WatchEvent], now: Instant) {
        self.events.record_changes(changes, now);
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
            overview.notes.extend(exclusion_lines(all));
        }

        let locks = locks.map(Listing::of_locks).unwrap_or_default();
        let elections = elections.map(Listing::of_elections).unwrap_or_default();
        overview.queues_cut.extend(locks.cut_note("locks", "lock --list"));
        overview.queues_cut.extend(elections.cut_note("elections", "elect --list"));

        let is_current = overview.outdated.is_none();
        let moment = Moment { now, now_ms: responses.status.time_ms, is_current };
        let events = &mut self.events;
        overview.queues = self.locks.replace("lock", locks, &[], moment, events);
        let elections = self.elections.replace("election", elections, services, moment, events);
        overview.queues.extend(elections);

        if let Ok(LeasesAnswer { leases, more, .. }) = leases {
            let can_renew = overview.leader.is_some();
            overview.leases_at_risk =
                leases.iter().filter_map(|lease| lease_at_risk(lease, can_renew)).collect();
            overview.leases_cut =
                more.then(|| format!("Only the first {} leases were examined.", leases.len()));
        }

        self.compare_members(&overview, now);
        overview.events = self.events.rows(now);
        self.last = overview.clone();
        self.responded_at = Some(now);
        overview
    }

    /// Returns the last overview after the daemon has not responded for this reason.
    pub fn unavailable(&mut self, error: &Error, now: Instant) -> Overview {
        self.last.unavailable = Some(error.to_string());
        let outdated = self.responded_at.map(|at| {
            format!("What follows is the state of {} ago.", age(now.saturating_duration_since(at)))
        });
        Overview { outdated, no_majority: None, events: self.events.rows(now), ..self.last.clone() }
    }

    /// Records changes of the leader and of the connections.
    fn compare_members(&mut self, overview: &Overview, now: Instant) {
        let last = std::mem::take(&mut self.last);
        if last.members.is_empty() {
            return;
        }

        let mut record = |subject: String, text: &str| {
            self.events.record(Topic::Members, subject, text, now);
        };
        if last.unavailable.is_some() {
            record(format!("node {}", overview.node), "answers again");
        }
        for member in &overview.members {
            let before = last.members.iter().find(|before| before.name == member.name);
            let text = match (before.map(|before| before.connected), member.connected) {
                (Some(Some(true)), Some(false)) if member.hangs => "does not respond",
                (Some(Some(true)), Some(false)) => "connection lost",
                (Some(Some(false)), Some(true)) => "connected again",
                (None, _) => "new member",
                _ => continue,
            };
            record(format!("node {}", member.name), text);
        }

        let text = match &overview.leader {
            Some(leader) => format!("led by {leader} in term {}", overview.term),
            None => "has no leader".to_owned(),
        };
        if last.leader != overview.leader || (last.term != overview.term && last.leader.is_some()) {
            record("cluster".to_owned(), &text);
        }
    }
}

/// Returns an overview with the status of the node, and with all problems.
pub(crate) fn status_overview(status: &StatusAnswer, services: &[ServiceView]) -> Overview {
    let (notices, faults): (Vec<_>, Vec<_>) = grouped(problems(status, services))
        .into_iter()
        .partition(|it| it.severity == Severity::Notice);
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
        outdated: is_outdated(status).then(|| OUT_OF_DATE.to_owned()),
        no_majority: no_majority(status),
        members,
        problems: lines(faults),
        notes: lines(notices),
        ..Overview::default()
    }
}

fn member_row(status: &StatusAnswer, member: &MemberView) -> MemberRow {
    let is_self = member.incarnation == status.incarnation;
    let connected = responds(status, member);
    let has_link = status.links.iter().any(|link| link.name == member.name && link.connected);
    // A new leader does not know yet how far an unresponsive member has replicated.
    let matched = member.matched_index.filter(|index| *index > 0);
    let applied = if is_self { Some(status.applied_index) } else { matched };
    // Without a leader, the node does not know what is committed.
    let applied = applied.filter(|_| status.leader.is_some());
    MemberRow {
        name: member.name.clone(),
        role: match member.role {
            _ if status.leader.as_ref() == Some(&member.name) => "leader",
            MemberRole::Learner => "learner",
            _ => "voter",
        },
        address: member.address.clone(),
        connected,
        hangs: has_link && connected == Some(false),
        lag: applied.map(|applied| status.commit_index.saturating_sub(applied)),
    }
}

/// Returns a row for a lease if the daemon of this host renews it, and the renewal is late. The
/// daemon reports `at_risk` from half of the time to live on. Without a leader, no renewal is
/// possible, so the time does not matter.
fn lease_at_risk(lease: &LeaseView, can_renew: bool) -> Option<LeaseRow> {
    let valid_for = lease.valid_for_ms?;
    let is_late = lease.remaining_ms.is_none_or(|remaining| remaining <= lease.ttl_ms / 2);
    (is_late || !can_renew).then(|| LeaseRow {
        lease: lease.lease.to_string(),
        owner: owner(lease.node.as_deref(), lease.pid),
        info: preview(lease.info.as_bytes(), PREVIEW_CHARS_MAX),
        left: match valid_for {
            0 => "lost".to_owned(),
            _ => age(Duration::from_millis(valid_for)),
        },
    })
}

pub(super) fn owner(node: Option<&str>, pid: Option<u32>) -> String {
    let node = node.unwrap_or("a removed node");
    pid.map_or_else(|| node.to_owned(), |pid| format!("{node}, process {pid}"))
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
        assert_eq!(overview.queues[0].holders[0].entry.owner, "n1, process 4");
        let late: Vec<_> =
            overview.leases_at_risk.iter().map(|lease| (&*lease.lease, &*lease.left)).collect();
        assert_eq!(late, [("b", "3s"), ("c", "lost")]);
        assert_eq!(overview.problems, ["the elections cannot be shown: not allowed"]);
        assert!(overview.events.is_empty());
        assert_eq!(overview.queues[0].holders[0].held_for, "1m");

        let cut_off = observations.overview(responses(Value::Null, false, 4), begin);
        let at_risk = Vec::from_iter(cut_off.leases_at_risk.iter().map(|lease| &*lease.lease));
        assert_eq!(at_risk, ["a", "b", "c"]);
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
        assert_eq!(unavailable.outdated.unwrap(), "What follows is the state of 1s ago.");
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
