//! The JSON of the list of everything that should run, and of the reports from which it is made.

use std::fmt;

use quorumd_base::{AgentName, age_ms};
use serde::{Deserialize, Serialize};

use super::{CauseCode, EndReason, PastHolder, Unreachable};

/// Everything that should run in the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ServicesAnswer {
    /// The entries, ordered by kind and name.
    pub services: Vec<ServiceView>,
    /// The hosts that are drained.
    pub drained: Vec<String>,
    /// The names that are paused, but belong to no entry, as after a rebuild from a backup.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub paused: Vec<String>,
    /// True if this node has no leader or has not caught up, so that the list may be out of date.
    pub stale: bool,
}

/// A service, a virtual IP, a job, a set of rendered files, or the nightly backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(remote = "Self")]
pub struct ServiceView {
    /// How it is set up.
    pub kind: ServiceKind,
    /// Its name, which is unique within its kind.
    pub name: String,
    /// What it does now.
    pub state: ServiceState,
    /// True if the state is `paused` because of `quorumctl unmanage`, so that it may run.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unmanaged: bool,
    /// The hosts on which it runs. For a job: the host of its last run.
    pub hosts: Vec<String>,
    /// Since when it has this state, in milliseconds since 1970. Null if unknown.
    pub since_ms: Option<u64>,
    /// The hosts that can take it over, the next one first.
    pub standbys: Vec<String>,
    /// Its first virtual IP, such as `10.0.0.100/24 dev eth0`. If its host has reported no
    /// interface, these are all its IPs, separated by commas. Missing if it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// What an operator must attend to. Null if all is well.
    pub problem: Option<ServiceProblem>,
    /// What is unusual but intended, such as a pause or a drained standby.
    pub note: Option<String>,
    /// All hosts that are set up to run it.
    pub candidates: Vec<CandidateView>,
    /// The hosts that ran it before, the newest first.
    pub history: Vec<PastHolder>,
}

/// How an entry of the list is set up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum ServiceKind {
    /// With a service file.
    Service,
    /// With an address file. Only reports from before 0.8.0 have this kind.
    Address,
    /// With `quorumctl elect` or `POST /v1/lead`.
    Election,
    /// With `quorumctl lock`.
    Lock,
    /// With `quorumctl once` or `quorumd-once@`.
    Job,
    /// With `quorumd-backup.timer`.
    Backup,
    /// With `quorumctl files`.
    Files,
    /// A value that this program does not know.
    #[serde(other)]
    Unknown,
}

/// What an entry of the list does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum ServiceState {
    /// It runs, and passes its check if it has one.
    Running,
    /// A host starts it.
    Starting,
    /// Its host stops it.
    Stopping,
    /// It runs on no host.
    Down,
    /// It runs on no host because it is paused, or it is `unmanaged`.
    Paused,
    /// The last run of a job has succeeded, or all files are up to date.
    Ok,
    /// The last run of a job has failed, or a file cannot be rendered.
    Failed,
    /// The last run of a job was stopped, or its host has failed.
    Interrupted,
    /// A job should have run again by now.
    Overdue,
    /// Its host is unreachable, this node receives no changes, or this program does not know the
    /// value.
    #[serde(other)]
    Unknown,
}

/// Something about a service that an operator must attend to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ServiceProblem {
    /// The kind of problem.
    pub code: ServiceProblemCode,
    /// A description for people.
    pub detail: String,
}

/// The kind of a problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum ServiceProblemCode {
    /// A service works on no host, and is not paused.
    Down,
    /// A service has several candidates, but none of them could take it over.
    NoStandby,
    /// Another machine answers for a virtual IP of a service.
    AddressConflict,
    /// A job has failed, a file cannot be rendered, the rollout of a service file is incomplete,
    /// the host of a service receives no changes, a former host has failed to stop it, or a service
    /// has been unmanaged for a day.
    Failed,
    /// A job was interrupted.
    Interrupted,
    /// A job is overdue.
    Overdue,
    /// The cluster cannot reach a host that runs it, and the lease of that host has not ended yet.
    Unreachable,
    /// A value that this program does not know.
    #[serde(other)]
    Unknown,
}

/// A host that is set up to run a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(remote = "Self")]
pub struct CandidateView {
    /// The name of its node.
    pub host: String,
    /// What it does about the service.
    pub state: CandidateState,
    /// The reason for that, such as the exit status of a check. May be empty.
    pub detail: String,
    /// What the `detail` means for programs. Missing if it is only for people.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub situation: Option<Situation>,
    /// The last failure of the service on this host. Null if there was none.
    pub failure: Option<ServiceFailure>,
    /// Present if it holds the lock or leads the election, and the cluster cannot reach it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unreachable: Option<Unreachable>,
}

/// What a host does about a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum CandidateState {
    /// It runs the service or the job.
    Running,
    /// It starts the service.
    Starting,
    /// It stops the service.
    Stopping,
    /// It is ready to run the service. For jobs and files: its last run has succeeded.
    Standby,
    /// It will run the service when it has what the service `follows`.
    Following,
    /// It cannot run the service. For jobs and files: its last run has failed.
    Unfit,
    /// Its last run of a job was stopped.
    Interrupted,
    /// It has shut down a moment ago, or has a reboot slot.
    Rebooting,
    /// It is drained.
    Drained,
    /// It should be a standby, but is not in the queue: the host or its supervisor is down.
    Absent,
    /// It is unreachable, this node receives no changes, or this program does not know the value.
    #[serde(other)]
    Unknown,
}

/// What sets a host apart from others with the same state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Situation {
    /// Its candidates use `POST /v1/lead`, and have no supervisor.
    Application,
    /// Its stop has failed.
    CannotStop,
    /// Its start or stop is an outage.
    NotWorking,
    /// Its supervisor leaves the service alone.
    Unmanaged,
    /// A value that this program does not know.
    #[serde(other)]
    Unknown,
}

/// A failure of a service on one host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ServiceFailure {
    /// When it happened, in milliseconds since 1970.
    pub at_ms: u64,
    /// A description for people.
    pub detail: String,
}

/// Names an entry of the list. It is written as `KIND/NAME`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ServiceId {
    /// How the entry is set up.
    pub kind: ServiceKind,
    /// Its name.
    pub name: String,
}

impl ServiceKind {
    const ALL: [Self; 7] = [
        Self::Service,
        Self::Address,
        Self::Election,
        Self::Lock,
        Self::Job,
        Self::Backup,
        Self::Files,
    ];

    /// Returns true if the entry runs on one host at a time, and fails over.
    pub fn fails_over(self) -> bool {
        matches!(self, Self::Service | Self::Address | Self::Election | Self::Lock)
    }

    /// Returns true if it runs under a lock, and not under an election.
    pub fn has_lock(self) -> bool {
        matches!(self, Self::Lock | Self::Job)
    }
}

impl ServiceId {
    /// Parses `KIND/NAME`.
    pub fn parse(text: &str) -> Option<Self> {
        let (kind, name) = text.split_once('/').filter(|(_, name)| !name.is_empty())?;
        let kind = ServiceKind::ALL.into_iter().find(|it| it.to_string() == kind)?;
        Some(Self { kind, name: name.to_owned() })
    }

    /// Returns how the supervisor of a service file describes its lease.
    #[doc(hidden)]
    pub fn supervisor_info(&self) -> Option<String> {
        (self.kind == ServiceKind::Service).then(|| format!("service {}", self.name))
    }

    /// Returns the name of the lock or election under which it runs, if there is one.
    pub fn queue_name(&self) -> Option<String> {
        match self.kind {
            ServiceKind::Service | ServiceKind::Address => Some(self.to_string()),
            ServiceKind::Election | ServiceKind::Lock => Some(self.name.clone()),
            ServiceKind::Job => Some(format!("{}{}", quorumd_base::JOB_KEY_PREFIX, self.name)),
            ServiceKind::Backup | ServiceKind::Files | ServiceKind::Unknown => None,
        }
    }

    /// Returns the names by which `quorumctl pause` stops it.
    pub fn pause_names(&self) -> Vec<String> {
        let has_short_name = matches!(self.kind, ServiceKind::Service | ServiceKind::Job);
        has_short_name.then(|| self.name.clone()).into_iter().chain(self.queue_name()).collect()
    }
}

impl ServiceView {
    /// The cause in the history of a lock that a supervisor has released without starting anything.
    pub const NOT_STARTED: &str = "nothing was started";
    /// The cause in the history of a lock that a supervisor has released after a late renewal.
    #[doc(hidden)]
    pub const RENEWED_LATE: &str = "the lease was lost, or was not renewed in time";

    /// Returns its kind and its name.
    pub fn id(&self) -> ServiceId {
        ServiceId { kind: self.kind, name: self.name.clone() }
    }

    /// Returns the host that leads, if it does so for an application that uses `POST /v1/lead`.
    pub fn leading_application(&self) -> Option<&CandidateView> {
        let leader =
            self.candidates.iter().find(|candidate| self.hosts.contains(&candidate.host))?;
        (leader.situation == Some(Situation::Application)).then_some(leader)
    }

    /// Returns true if a move, a drain or a reboot may count on `host`. Pods come and go, so none
    /// of them takes work from a member for the sake of an agent.
    #[doc(hidden)]
    pub fn may_rely_on(&self, host: &str) -> bool {
        let is_agent = |host: &str| AgentName::parse(host).is_some();
        !is_agent(host) || self.hosts.iter().all(|holder| is_agent(holder))
    }

    /// Returns true if its state is `paused` because of `quorumctl unmanage`, so that it may run.
    pub fn is_unmanaged(&self) -> bool {
        self.unmanaged
    }

    /// Returns how often a failure has ended it on its host in the hour before `now_ms`, as far as
    /// the history goes. Moves, drains, pauses, preemption and orderly stops do not count.
    pub fn failovers_in_last_hour(&self, now_ms: u64) -> usize {
        self.failovers().filter(|past| age_ms(past.until_ms, now_ms) < 3_600_000).count()
    }

    /// Returns the past holders that a failure has ended, the newest first.
    pub fn failovers(&self) -> impl Iterator<Item = &PastHolder> {
        self.history.iter().filter(|past| match past.end {
            _ if !self.kind.fails_over() => false,
            EndReason::Released => past.cause_code == Some(CauseCode::RenewedLate),
            EndReason::Revoked => false,
            _ => true,
        })
    }

    /// Returns the newest failure on any host, and that host.
    pub fn last_failure(&self) -> Option<(&str, &ServiceFailure)> {
        let all = self.candidates.iter().filter_map(|it| Some((&*it.host, it.failure.as_ref()?)));
        all.max_by_key(|(_, failure)| failure.at_ms)
    }
}

impl fmt::Display for ServiceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.kind, self.name)
    }
}

/// Displays each enum as the word that its JSON has.
macro_rules! display_as_json {
    ($($name:ident)*) => {$(
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.serialize(f)
            }
        }
    )*};
}

display_as_json!(CandidateState ServiceKind ServiceProblemCode ServiceState);
