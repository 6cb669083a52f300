//! Keeps the table of open connections, and decides which ones are served.
//!
//! Only a request shows whether its caller may use the reserve. A connection to the HTTP API
//! beyond the limits of applications is therefore kept *on trial* until its first request. If that
//! request is a holder's (`Usage::is_for_holders`), it gets a *spare* connection, because the
//! others may all be waiting for the holder's lock.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use prometheus_client::metrics::gauge::Gauge;
use quorumd_base::{Priority, limits, lock};
use tokio::sync::Notify;

use super::options::Options;
use crate::sidecar::http::connection::{Activity, CloseCommand, Phase};

/// Largest number of connections on trial.
const TRIALS_MAX: usize = 128;
/// The same while open files are short: trials must leave most of their small reserve free.
const TRIALS_WITHOUT_FILES_MAX: usize = 8;
/// Largest number of reserved connections of one user who is no administrator.
const RESERVED_PER_USER_MAX: usize = limits::CONNECTIONS_RESERVE / 4;
/// Largest number of spare connections of one user. Each serves one request that does not wait.
const SPARE_PER_USER_MAX: usize = 256;
/// The same for all users together.
const SPARE_MAX: usize = 4 * SPARE_PER_USER_MAX;

/// A group of connections with a common limit, so that no group can use up all connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConnectionGroup {
    /// All connections to a loopback port with a token. Any user can connect to it, and the caller
    /// is unknown until a request has the token.
    Loopback,
    /// All connections to the port for metrics.
    Metrics,
    /// The connections of one user, to the local socket and to the ports that identify users.
    User(u32),
}

/// What is known about a connection when it is accepted.
#[derive(Clone, Copy)]
pub struct Arrival {
    pub group: ConnectionGroup,
    pub pid: Option<u32>,
    /// The lowest priority that may keep its file descriptors. `None` if the daemon needs them.
    pub files_for: Option<Priority>,
}

/// The resource that has run out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortage {
    Connections,
    OpenFiles,
}

impl Shortage {
    /// Returns the message for the caller. It needs no escapes in JSON.
    pub fn detail(self) -> &'static str {
        match self {
            Self::Connections => "the connection limit of this node or user has been reached",
            Self::OpenFiles => "the daemon has reached its limit of open files: raise LimitNOFILE=",
        }
    }
}

/// All open connections.
pub struct Connections {
    table: Mutex<Table>,
    /// Notified when the last connection closes.
    all_closed: Notify,
    /// The number of connections, for the metrics.
    count: Gauge,
}

/// Invariant: an open connection is in at most one of `ordinary`, `reserved`, `spare` and
/// `on_trial`. It is in none if its trial was ended.
#[derive(Default)]
struct Table {
    next: u64,
    open: BTreeMap<u64, OpenConnection>,
    /// The connections within the limits of applications.
    ordinary: Pool,
    reserved: Pool,
    spare: Pool,
    on_trial: BTreeSet<u64>,
}

struct OpenConnection {
    arrival: Arrival,
    activity: Arc<Activity>,
    /// False if closing it for another connection could break a renewal that is just being sent.
    is_replaceable: bool,
}

/// The numbers of connections, by group.
#[derive(Default)]
struct Pool(BTreeMap<ConnectionGroup, BTreeSet<u64>>);

/// The entry of one connection in the table. Dropping it removes the entry.
pub struct ConnectionEntry {
    connections: Arc<Connections>,
    number: u64,
    arrival: Arrival,
    pub activity: Arc<Activity>,
    /// Why this connection serves no application.
    pub shortage: Option<Shortage>,
}

impl Connections {
    pub fn new(count: Gauge) -> Self {
        Self { table: Mutex::default(), all_closed: Notify::new(), count }
    }

    /// Admits a connection within the limits of applications.
    pub fn enter(
        self: &Arc<Self>,
        arrival: Arrival,
        options: &Options,
    ) -> Result<ConnectionEntry, Shortage> {
        let mut table = lock(&self.table);
        table.make_room(arrival, options)?;
        let entry = self.insert(&mut table, arrival, None);
        table.ordinary.insert(arrival.group, entry.number);
        Ok(entry)
    }

    /// Puts a connection on trial that [`enter`](Self::enter) has refused.
    pub fn enter_on_trial(
        self: &Arc<Self>,
        arrival: Arrival,
        shortage: Shortage,
    ) -> Result<ConnectionEntry, Shortage> {
        let trials_max = match shortage {
            Shortage::Connections => TRIALS_MAX,
            Shortage::OpenFiles => TRIALS_WITHOUT_FILES_MAX,
        };
        let mut table = lock(&self.table);
        while table.on_trial.len() >= trials_max {
            table.end_one_trial();
        }
        if arrival.files_for.is_none() {
            return Err(shortage);
        }

        let entry = self.insert(&mut table, arrival, Some(shortage));
        entry.activity.enter(Phase::Head);
        table.on_trial.insert(entry.number);
        Ok(entry)
    }

    fn insert(
        self: &Arc<Self>,
        table: &mut Table,
        arrival: Arrival,
        shortage: Option<Shortage>,
    ) -> ConnectionEntry {
        let number = table.next;
        table.next += 1;
        let activity = Arc::new(Activity::new());
        let is_replaceable = shortage.is_none();
        let open = OpenConnection { arrival, activity: activity.clone(), is_replaceable };
        table.open.insert(number, open);
        self.count.inc();
        ConnectionEntry { connections: self.clone(), number, arrival, activity, shortage }
    }

    /// Returns the connections that count against the limits of applications. Those that have
    /// claimed the reserve have no `pid`, so that nobody is advised to restart a supervisor.
    pub fn ordinary(&self) -> Vec<Arrival> {
        let table = lock(&self.table);
        let arrival = |number: &u64| {
            let open = &table.open[number];
            let pid = if open.is_replaceable { open.arrival.pid } else { None };
            Arrival { pid, ..open.arrival }
        };
        table.ordinary.0.values().flatten().map(arrival).collect()
    }

    /// Closes the connection that has waited longest for a request, if there is one.
    pub fn close_most_silent(&self) {
        lock(&self.table).close_most_silent(None);
    }

    /// Closes the connections that exceed a time limit.
    pub fn sweep(&self) {
        for open in lock(&self.table).open.values() {
            if open.activity.is_overdue() {
                open.activity.command(CloseCommand::Kill);
            }
        }
    }

    pub fn command(&self, command: CloseCommand) {
        for open in lock(&self.table).open.values() {
            open.activity.command(command);
        }
    }

    pub async fn wait_until_empty(&self) {
        loop {
            let all_closed = self.all_closed.notified();
            if lock(&self.table).open.is_empty() {
                return;
            }
            all_closed.await;
        }
    }
}

impl Table {
    /// Fails if there is no room for an ordinary connection, and none is silent enough to close.
    fn make_room(&self, arrival: Arrival, options: &Options) -> Result<(), Shortage> {
        // The metrics port has a small limit of its own, so applications need not compete with it.
        let (priority, group_max, total_max) = match arrival.group {
            ConnectionGroup::Metrics => {
                (Priority::Supervisor, options.metrics_connections_max(), usize::MAX)
            }
            ConnectionGroup::Loopback | ConnectionGroup::User(_) => {
                (Priority::Application, options.connections_per_uid_max, options.connections_max)
            }
        };
        if !arrival.has_files_at(priority) {
            // This makes room for the caller's next attempt.
            self.close_most_silent(None);
            return Err(Shortage::OpenFiles);
        }

        let full_group = (self.ordinary.of(arrival.group) >= group_max).then_some(arrival.group);
        let is_full = full_group.is_some() || self.ordinary.total() >= total_max;
        if is_full && !self.close_most_silent(full_group) {
            return Err(Shortage::Connections);
        }
        Ok(())
    }

    /// Closes the connection that has waited longest for a request, in one group or in all. Returns
    /// false if all are in use. A stream is always in use, so nobody loses a lock.
    fn close_most_silent(&self, among: Option<ConnectionGroup>) -> bool {
        let fitting = self.open.values().filter(|open| {
            open.is_replaceable && among.is_none_or(|group| group == open.arrival.group)
        });
        let silent = fitting.filter_map(|open| Some((open.activity.silence()?, open)));
        let Some((_, open)) = silent.max_by_key(|(silence, _)| *silence) else { return false };
        open.activity.command(CloseCommand::Kill);
        true
    }

    /// Closes the oldest connection on trial of the user and process that have most, so that a
    /// flood of connections displaces only itself.
    fn end_one_trial(&mut self) {
        let trials = self.on_trial.iter().map(|number| (*number, self.open[number].arrival));
        let mut by_group = BTreeMap::<_, usize>::new();
        let mut by_process = BTreeMap::<_, usize>::new();
        for (_, arrival) in trials.clone() {
            *by_group.entry(arrival.group).or_default() += 1;
            *by_process.entry(arrival.pid).or_default() += 1;
        }

        let chosen = trials.max_by_key(|(number, arrival)| {
            (by_group[&arrival.group], by_process[&arrival.pid], Reverse(*number))
        });
        if let Some((number, _)) = chosen {
            self.on_trial.remove(&number);
            self.open[&number].activity.command(CloseCommand::Kill);
        }
    }
}

impl Arrival {
    fn has_files_at(self, priority: Priority) -> bool {
        self.files_for.is_some_and(|lowest| priority >= lowest)
    }
}

impl Pool {
    fn total(&self) -> usize {
        self.0.values().map(BTreeSet::len).sum()
    }

    fn of(&self, group: ConnectionGroup) -> usize {
        self.0.get(&group).map_or(0, BTreeSet::len)
    }

    fn contains(&self, group: ConnectionGroup, number: u64) -> bool {
        self.0.get(&group).is_some_and(|numbers| numbers.contains(&number))
    }

    fn insert(&mut self, group: ConnectionGroup, number: u64) {
        self.0.entry(group).or_default().insert(number);
    }

    fn remove(&mut self, group: ConnectionGroup, number: u64) {
        let Some(numbers) = self.0.get_mut(&group) else { return };
        numbers.remove(&number);
        if numbers.is_empty() {
            self.0.remove(&group);
        }
    }
}

impl ConnectionEntry {
    /// Decides whether this connection serves a request. Above the priority of applications, the
    /// connection passes its trial, and is never closed in favour of another one.
    pub fn admit(&self, priority: Priority) -> Result<(), Shortage> {
        if priority == Priority::Application {
            return self.shortage.map_or(Ok(()), Err);
        }

        let mut table = lock(&self.connections.table);
        let group = self.arrival.group;
        let Some(shortage) = self.shortage else {
            table.open.entry(self.number).and_modify(|open| open.is_replaceable = false);
            return Ok(());
        };
        if table.reserved.contains(group, self.number) {
            return Ok(());
        }

        let has_room = self.arrival.has_files_at(priority)
            && table.reserved.total() < priority.limit(0, limits::CONNECTIONS_RESERVE)
            && (priority == Priority::System || table.reserved.of(group) < RESERVED_PER_USER_MAX);
        if !has_room || !table.on_trial.remove(&self.number) {
            return Err(shortage);
        }
        table.reserved.insert(group, self.number);
        Ok(())
    }

    /// Makes this connection on trial a spare one. Returns false if none is left.
    pub fn take_spare(&self) -> bool {
        let total_max = match self.shortage {
            Some(Shortage::OpenFiles) => TRIALS_WITHOUT_FILES_MAX,
            Some(Shortage::Connections) | None => SPARE_MAX,
        };
        let mut table = lock(&self.connections.table);
        let has_room = self.arrival.has_files_at(Priority::Supervisor)
            && table.spare.total() < total_max
            && table.spare.of(self.arrival.group) < SPARE_PER_USER_MAX;
        if !has_room || !table.on_trial.remove(&self.number) {
            return false;
        }
        table.spare.insert(self.arrival.group, self.number);
        true
    }
}

impl Drop for ConnectionEntry {
    fn drop(&mut self) {
        let mut table = lock(&self.connections.table);
        table.open.remove(&self.number);
        table.ordinary.remove(self.arrival.group, self.number);
        table.reserved.remove(self.arrival.group, self.number);
        table.spare.remove(self.arrival.group, self.number);
        table.on_trial.remove(&self.number);
        self.connections.count.dec();
        if table.open.is_empty() {
            self.connections.all_closed.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn on_trial(connections: &Arc<Connections>, uid: u32, pid: u32) -> ConnectionEntry {
        let group = ConnectionGroup::User(uid);
        let arrival = Arrival { group, pid: Some(pid), files_for: Some(Priority::Application) };
        connections.enter_on_trial(arrival, Shortage::Connections).unwrap()
    }

    #[test]
    fn a_flood_of_one_process_or_another_user_ends_only_its_own_trials() {
        let floods: [fn(u32) -> (u32, u32); 2] = [|_| (0, 2), |pid| (7, pid)];
        for caller in floods {
            let connections = Arc::new(Connections::new(Gauge::default()));
            let supervisor = on_trial(&connections, 0, 1);
            let flood: Vec<_> =
                (2..300).map(caller).map(|(uid, pid)| on_trial(&connections, uid, pid)).collect();
            assert_eq!(lock(&connections.table).on_trial.len(), TRIALS_MAX);
            assert!(flood[0].admit(Priority::System).is_err());
            assert_eq!(supervisor.admit(Priority::System), Ok(()));
            assert!(supervisor.admit(Priority::Application).is_err());
        }
    }

    #[test]
    fn spare_connections_are_bounded_and_take_nothing_from_the_reserve() {
        let connections = Arc::new(Connections::new(Gauge::default()));
        let take_all = |uid| -> Vec<_> {
            let entries = std::iter::repeat_with(|| on_trial(&connections, uid, uid));
            entries.take_while(ConnectionEntry::take_spare).collect()
        };
        let users = [1, 2, 3, 4, 5].map(take_all);
        assert_eq!(users.each_ref().map(Vec::len), [256, 256, 256, 256, 0]);
        assert_eq!(on_trial(&connections, 1, 1).admit(Priority::Supervisor), Ok(()));
        drop(users);
        assert_eq!(take_all(1).len(), 256);
    }

    #[test]
    fn restricted_users_cannot_use_up_the_reserve() {
        let connections = Arc::new(Connections::new(Gauge::default()));
        let take_all = |uid, priority| -> Vec<_> {
            let entries = std::iter::repeat_with(|| on_trial(&connections, uid, uid));
            entries.take_while(|entry| entry.admit(priority).is_ok()).collect()
        };
        let users = [1, 2, 3].map(|uid| take_all(uid, Priority::Supervisor));
        assert_eq!(users.each_ref().map(Vec::len), [1_024, 1_024, 0]);
        assert_eq!(take_all(0, Priority::System).len(), 2_048);
        drop(users);
        assert_eq!(take_all(0, Priority::System).len(), 4_096);
    }
}
