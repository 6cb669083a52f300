//! The JSON in which supervisors report on their services, files and timings.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{CandidateState, DurationText, ServiceFailure, Situation};

/// What a supervisor says about its service on this host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[serde(remote = "Self")]
#[non_exhaustive]
pub struct ServiceReport {
    /// What this host does.
    pub state: CandidateState,
    /// Since when, in milliseconds since 1970.
    pub since_ms: u64,
    /// The reason for the state.
    #[serde(default)]
    pub detail: String,
    /// The meaning of the `detail`, from which a receiver derives it.
    #[serde(skip)]
    pub situation: Option<Situation>,
    /// The last failure. If it is missing, that of the previous report is kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<ServiceFailure>,
    /// Describes another machine that answers for a virtual IP of the service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conflict: Option<String>,
    /// The lock or election that the service follows, and whose pause therefore stops it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub follows: Option<String>,
    /// When a job is overdue unless it has run again, or when the last step of an application
    /// ends, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overdue_at_ms: Option<u64>,
    /// The service file that the supervisor runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file: Option<FileReport>,
    /// The time to live that the service needs on this host, if its own is too short for the
    /// `renewal_delay_ms` of the last response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub needed_ttl: Option<DurationText>,
}

impl ServiceReport {
    /// Begins the `detail` of a host whose stop has failed. The obstacle follows.
    pub const CANNOT_STOP: &str = "cannot stop: ";
    /// Begins the `detail` of a holder whose start or stop is an outage. The reason follows.
    pub const NOT_WORKING: &str = "not working: ";
    /// Begins the `detail` of a host whose candidates use `POST /v1/lead`.
    pub const APPLICATION: &str = "an application";

    /// Returns a report without details, of a host that has had this state since `since_ms`.
    pub fn new(state: CandidateState, since_ms: u64) -> Self {
        Self {
            state,
            since_ms,
            detail: String::new(),
            situation: None,
            failure: None,
            conflict: None,
            follows: None,
            overdue_at_ms: None,
            file: None,
            needed_ttl: None,
        }
    }

    /// Sets the situation, and a `detail` that names it and ends with `explanation`.
    pub fn describe(&mut self, situation: Situation, explanation: &str) {
        self.situation = Some(situation);
        self.detail = format!("{}{explanation}", situation.opening());
    }

    /// Returns true if the daemon has written this for the candidates of `POST /v1/lead`.
    pub fn is_of_application(&self) -> bool {
        self.state != CandidateState::Unfit && self.situation == Some(Situation::Application)
    }
}

/// The file with which a supervisor has started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct FileReport {
    /// A text for each setting that must be the same on all hosts.
    pub settings: BTreeMap<String, String>,
    /// Since when this host has these settings, in milliseconds since 1970. If the previous report
    /// has the same settings, its time is kept.
    pub since_ms: u64,
    /// True if the file has units or addresses.
    pub has_work: bool,
    /// The first virtual IP of the file, such as `10.0.0.100/24 dev eth0`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// Since when and how the file on disk differs from the one that the supervisor runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub edit: Option<ServiceFailure>,
}

/// The result of a change of reports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ReportAnswer {
    /// The hosts whose reports were changed or removed.
    pub hosts: Vec<String>,
    /// True if another member's file has units or addresses. Present only if the reported file has
    /// neither, and another member reports a file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub others_have_work: Option<bool>,
    /// How long the election of a Raft leader would delay the renewal of a lease on this host.
    /// Present once enough renewals have been measured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub renewal_delay_ms: Option<u64>,
}

impl ReportAnswer {
    #[doc(hidden)]
    pub fn new(hosts: Vec<String>) -> Self {
        Self { hosts, others_have_work: None, renewal_delay_ms: None }
    }
}

impl FileReport {
    /// Why a host is unfit whose file has no work, although that of another host has.
    pub const LACKS_WORK: &str = "its service file has no units or addresses, unlike that of \
                                  another host: correct the file, and restart the supervisor";

    #[doc(hidden)]
    pub fn new(settings: BTreeMap<String, String>, since_ms: u64, has_work: bool) -> Self {
        Self { settings, since_ms, has_work, address: None, edit: None }
    }

    /// Returns true if the service never resets this host.
    #[doc(hidden)]
    pub fn lacks_fence(&self) -> bool {
        self.settings.get("fence").is_some_and(|fence| fence == "none")
    }
}
