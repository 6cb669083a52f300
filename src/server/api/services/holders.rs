//! Corrects the verdict on a service whose holder is unreachable, or is being taken over.
//!
//! Such a holder is still first in its queue, and its last report still says that it runs.

use quorumd_client::messages::{
    CandidateState, DurationText, ServiceProblem, ServiceProblemCode, ServiceState, ServiceView,
};

use super::facts::{Entry, Takeover};

pub(super) fn describe(view: &mut ServiceView, entry: &Entry) {
    let is_working = |state| matches!(state, CandidateState::Running | CandidateState::Starting);
    for (host, mark) in &entry.unreachable {
        let Some(holder) = view.candidates.iter_mut().find(|it| it.host == *host) else { continue };
        holder.unreachable = Some(*mark);
        if is_working(holder.state) {
            holder.state = CandidateState::Unknown;
        }
    }

    if let Some((host, mark)) = view.unreachable_holder() {
        let detail = mark.describe(host);
        let claims_work = matches!(view.state, ServiceState::Running | ServiceState::Starting);
        if claims_work && !view.candidates.iter().any(|it| is_working(it.state)) {
            view.state = ServiceState::Unknown;
            view.since_ms = Some(mark.since_ms);
        }

        // A fault that is certain keeps its alert.
        let code = view.problem.as_ref().map(|problem| problem.code);
        if code.is_some_and(|code| code != ServiceProblemCode::NoStandby) {
            add_note(view, detail);
        } else {
            view.problem = Some(ServiceProblem { code: ServiceProblemCode::Unreachable, detail });
        }
    }

    for Takeover { host, ttl, uid, requested_on } in &entry.takeovers {
        let ttl = DurationText(ttl.as_duration());
        let place = requested_on.as_ref().map(|node| format!(" on {node}")).unwrap_or_default();
        let text = format!(
            "it is being taken over from {host}, by user {uid}{place}: the lease ends within {ttl}"
        );
        add_note(view, text);
    }
}

fn add_note(view: &mut ServiceView, text: String) {
    view.note = Some(match view.note.take() {
        Some(note) => format!("{note}; {text}"),
        None => text,
    });
}
