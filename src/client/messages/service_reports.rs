//! The JSON in which supervisors describe their files and timings. It extends the reports of
//! `services.rs`, whose Rust types cannot get new fields.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{DurationText, ReportAnswer, ServiceFailure, ServiceReport};

/// What a supervisor says about its service on this host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "ServiceReport"))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct FullReport {
    /// What this host does.
    #[serde(flatten)]
    pub report: ServiceReport,
    /// The service file or address file that the supervisor runs. Ignored before format 4.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file: Option<FileReport>,
    /// The time to live that the service needs on this host, if its own is too short for the
    /// `renewal_delay_ms` of the last response. Ignored before format 4.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub needed_ttl: Option<DurationText>,
}

impl FullReport {
    #[doc(hidden)]
    pub fn new(
        report: ServiceReport,
        file: Option<FileReport>,
        needed_ttl: Option<DurationText>,
    ) -> Self {
        Self { report, file, needed_ttl }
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
    /// Since when and how the file on disk differs from the one that the supervisor runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub edit: Option<ServiceFailure>,
}

/// The result of a change of reports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "ReportAnswer"))]
#[non_exhaustive]
pub struct FullReportAnswer {
    /// What has changed.
    #[serde(flatten)]
    pub answer: ReportAnswer,
    /// True if another member's file has units or addresses. Present only if the reported file has
    /// neither, and another member reports a file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub others_have_work: Option<bool>,
    /// How long the election of a Raft leader would delay the renewal of a lease on this host.
    /// Present once enough renewals have been measured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub renewal_delay_ms: Option<u64>,
}

impl FullReportAnswer {
    #[doc(hidden)]
    pub fn new(
        answer: ReportAnswer,
        others_have_work: Option<bool>,
        renewal_delay_ms: Option<u64>,
    ) -> Self {
        Self { answer, others_have_work, renewal_delay_ms }
    }
}

impl FileReport {
    /// Why a host is unfit whose file has no work, although that of another host has.
    pub const LACKS_WORK: &str = "its service file has no units or addresses, unlike that of \
                                  another host: correct the file, and restart the supervisor";

    #[doc(hidden)]
    pub fn new(settings: BTreeMap<String, String>, since_ms: u64, has_work: bool) -> Self {
        Self { settings, since_ms, has_work, edit: None }
    }
}

impl From<ServiceReport> for FullReport {
    fn from(report: ServiceReport) -> Self {
        Self { report, file: None, needed_ttl: None }
    }
}
