//! The verdict on health: the one list of problems that every view shows.
//!
//! The daemon calls [`problems`] for its metrics and its journal, and `quorumctl` for `status`,
//! `doctor`, `top` and `ui`. Both pass it responses of the API.

mod code;
mod groups;
mod platform;

use std::collections::BTreeMap;

use serde::Serialize;

pub use self::code::{HealthCode, Kind, RunOn, Severity};
pub use self::groups::{about_services, grouped, names};
pub use self::platform::Platform;
use super::{
    CandidateState, HealthNote, ServiceId, ServiceProblemCode, ServiceState, ServiceView,
    StatusAnswer, Unreachable,
};

/// A disk is slow if its last write took at least this time. Disks of servers take a few
/// milliseconds, and the default election timeout is 625 ms.
const SLOW_WRITE_MS: u64 = 200;
/// One failure on each of three hosts within an hour is below this.
const FLAPPING_FAILOVERS: usize = 4;
/// Replaces the advice for a retired service, which has no standby.
const STANDBY_IS_READY: &str =
    "this is an outage, although a standby is ready; `quorumctl top` shows who holds its name";

/// One cause that an operator should attend to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct HealthProblem {
    pub code: HealthCode,
    pub severity: Severity,
    /// `KIND/NAME`, unless the problem is one of the host.
    pub service: Option<String>,
    /// What has happened.
    pub detail: String,
    /// Why it matters.
    pub reason: &'static str,
    /// The command that solves the problem, or shows its cause.
    pub remedy: String,
    /// What else is wrong because of this cause.
    pub symptoms: Vec<HealthNote>,
    /// What the problems of several services have in common if they are one.
    #[serde(skip)]
    cause: String,
    /// The member that cannot be reached.
    #[serde(skip)]
    member: Option<String>,
}

/// Returns the problems of a node and of these services, the most severe first.
pub fn problems(status: &StatusAnswer, services: &[ServiceView]) -> Vec<HealthProblem> {
    let codes: Vec<HealthCode> = status.health.iter().map(HealthCode::of).collect();
    let cause_of = |code: HealthCode| code.causes().iter().find(|cause| codes.contains(cause));
    let causes: Vec<_> = codes.iter().map(|code| cause_of(*code)).collect();
    let notes = || status.health.iter().zip(&causes);

    let mut problems = Vec::new();
    for (note, _) in notes().filter(|(_, cause)| cause.is_none()) {
        let mut problem = HealthProblem::of_host(note);
        let symptoms = notes().filter(|(_, cause)| **cause == Some(&problem.code));
        problem.symptoms = symptoms.map(|(symptom, _)| symptom.clone()).collect();
        problems.push(problem);
    }

    let notices = status.notes.iter().map(HealthProblem::of_host);
    problems.extend(notices.filter(|notice| notice.severity == Severity::Notice));

    let write_ms = status.storage.last_write_ms;
    if write_ms >= SLOW_WRITE_MS {
        let detail = format!("the disk is slow: its last write took {write_ms} ms");
        problems.push(HealthProblem::of_host(&HealthCode::DiskSlow.note(detail)));
    }

    let mut exposed = BTreeMap::<usize, Vec<HealthProblem>>::new();
    for view in services {
        let is_cause = |it: &HealthProblem| {
            it.code == HealthCode::PeerUnreachable
                && it.member.as_deref().is_some_and(|host| view.lacks_standby_on(host))
        };
        match (of_service(view), problems.iter().position(is_cause)) {
            (Some(problem), Some(cause)) => exposed.entry(cause).or_default().push(problem),
            (problem, _) => problems.extend(problem),
        }
        problems.extend(flapping(view, status.time_ms));
    }
    for (cause, symptoms) in exposed {
        let symptoms = grouped(symptoms).into_iter().map(|it| it.code.note(it.detail));
        problems[cause].symptoms.extend(symptoms);
    }
    problems.sort_by_key(|problem| problem.severity);
    problems
}

fn of_service(view: &ServiceView) -> Option<HealthProblem> {
    if let Some(detail) = view.stopped_here() {
        return Some(HealthProblem::of_service(HealthCode::ServiceStopped, &view.id(), detail));
    }

    let problem = view.problem.as_ref()?;
    let code = match problem.code {
        ServiceProblemCode::Down => HealthCode::ServiceDown,
        ServiceProblemCode::NoStandby => HealthCode::ServiceNoStandby,
        ServiceProblemCode::AddressConflict => HealthCode::AddressConflict,
        ServiceProblemCode::Unreachable => HealthCode::HolderUnreachable,
        ServiceProblemCode::Failed if view.is_unmanaged() => HealthCode::ServiceUnmanaged,
        ServiceProblemCode::Failed if view.kind.fails_over() => HealthCode::ServiceOutdated,
        _ => HealthCode::WorkNotDone,
    };
    let mut problem = HealthProblem::of_service(code, &view.id(), &problem.detail);
    if view.state == ServiceState::Down && !view.standbys.is_empty() {
        problem.reason = STANDBY_IS_READY;
    }
    // The leases of one host end at different times.
    if let (HealthCode::HolderUnreachable, Some((host, _))) = (code, view.unreachable_holder()) {
        host.clone_into(&mut problem.cause);
    }
    Some(problem)
}

fn flapping(view: &ServiceView, now_ms: u64) -> Option<HealthProblem> {
    let count = view.failovers_in_last_hour(now_ms);
    (count >= FLAPPING_FAILOVERS).then(|| {
        let id = view.id();
        let detail = format!(
            "it has failed over {count} times in the last hour: `quorumctl services {}` shows why",
            id.shell_word()
        );
        let last_host = view.failovers().next().and_then(|past| past.node.as_deref());
        HealthProblem {
            cause: format!("{count} {last_host:?}"),
            ..HealthProblem::of_service(HealthCode::ServiceFlapping, &id, &detail)
        }
    })
}

impl HealthProblem {
    fn of_host(note: &HealthNote) -> Self {
        let code = HealthCode::of(note);
        let Kind { severity, reason, remedy, .. } = code.kind();
        let remedy = match note.uid {
            Some(uid) => remedy.replace("USER", &uid.to_string()),
            None => remedy.to_owned(),
        };
        let detail = note.detail.clone();
        let member = note.member.clone();
        let (symptoms, cause) = (Vec::new(), String::new());
        Self { code, severity, service: None, detail, reason, remedy, symptoms, cause, member }
    }

    fn of_service(code: HealthCode, id: &ServiceId, detail: &str) -> Self {
        Self {
            service: Some(id.to_string()),
            cause: detail.to_owned(),
            remedy: code.kind().remedy.replace("NAME", &id.shell_word()),
            ..Self::of_host(&code.note(format!("{id}: {detail}")))
        }
    }
}

impl ServiceView {
    /// Says why it has stopped on an outdated host, which knows the state of no other candidate.
    #[doc(hidden)]
    pub fn stopped_here(&self) -> Option<&str> {
        let own = self.candidates.iter().find(|it| it.state == CandidateState::Unfit)?;
        let is_outdated = self.state == ServiceState::Unknown && self.problem.is_none();
        is_outdated.then_some(own.detail.as_str())
    }

    /// Returns the first of its holders that the cluster cannot reach.
    #[doc(hidden)]
    pub fn unreachable_holder(&self) -> Option<(&str, Unreachable)> {
        self.candidates.iter().find_map(|it| Some((it.host.as_str(), it.unreachable?)))
    }

    /// Returns true if the problem of this service would end with the return of `host`.
    #[doc(hidden)]
    pub fn lacks_standby_on(&self, host: &str) -> bool {
        self.problem.as_ref().is_some_and(|it| it.code == ServiceProblemCode::NoStandby)
            && self
                .candidates
                .iter()
                .any(|it| it.host == host && it.state == CandidateState::Absent)
    }
}

impl ServiceId {
    /// Returns `KIND/NAME` in a form that is safe to paste into a shell.
    #[doc(hidden)]
    pub fn shell_word(&self) -> String {
        let id = self.to_string();
        let is_plain = id.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_./@".contains(&it));
        if is_plain { id } else { format!("'{}'", id.replace('\'', r#"'"'"'"#)) }
    }
}
