//! Forwards the requests of `/v1/lead`. `replica/leases/agents/` makes the decisions, and says why
//! they are safe.

use std::sync::{Arc, OnceLock};

use http::{Method, StatusCode};
use http_body_util::Either;
use quorumd_base::Span;
use quorumd_client::messages::LeadAnswer;
use quorumd_engine::replica::{AgentDeparture, Kept, Objection, Step, StepCaller};
use tokio::time::timeout;

use super::Grants;
use super::candidate_file::{NO_RESPONSE, Need};
use super::candidates::{
    Candidates, Entry, Leaving, file_error, new_identity, owner, write_release,
};
use super::forward::{Call, Reply, granted, is_decided, replace_json};
use super::step_files::Names;
use crate::host::Caller;
use crate::node::Clock;
use crate::sidecar::candidate::{
    PARAMETERS as LEAD_PARAMETERS, identity, repeat_now, requested_step,
};
use crate::sidecar::http::params::{Params, path_bytes};
use crate::sidecar::http::problem::ApiError;
use crate::sidecar::id_in_use::{self, IdInUse};
use crate::sidecar::protocol::{
    OWNER_HEADER, STEP_HEADER, StepNote, StepOrder, read_header, write_header,
};
use crate::sidecar::workers::{NamedPid, Workers};

const HAS_LEFT: &str = "the candidate has left the queue meanwhile";

/// A caller's request for a step.
struct StepCall<'a> {
    grants: &'a Grants,
    caller: &'a Caller,
    /// The election, as it is in a path.
    name: &'a str,
    local: &'a str,
    pid: NamedPid,
    step: Step,
    patience: Span,
    wait: Span,
}

/// A request that its candidate counts, until it is answered or its caller disconnects.
struct OpenRequest<'a> {
    candidates: &'a Arc<Candidates>,
    names: Names,
    departure: Arc<OnceLock<AgentDeparture>>,
    step: Step,
    order: StepOrder,
}

impl Drop for OpenRequest<'_> {
    fn drop(&mut self) {
        let finished = self.candidates.update(&self.names, |entry| {
            entry.candidate.finish(self.step, Clock.instant());
            entry.changed.notify_one();
        });
        if finished.is_none() {
            // The request may have entered the queue again, after the release.
            let departure = self.departure.get().copied();
            self.candidates.release(
                self.names.clone(),
                departure,
                self.step.ttl().max(self.step.default_ttl()),
            );
        }
    }
}

/// `POST` and `DELETE` of `/v1/lead/{name}`
pub(super) async fn respond(
    grants: &Grants,
    workers: &Arc<Workers>,
    caller: &Caller,
    name: &str,
    mut call: Call,
) -> Result<Reply, ApiError> {
    let query = call.query.clone();
    call.set_param("pid", None);
    let params = Params::parse_at("/v1/lead/", Some(&query), LEAD_PARAMETERS)?;
    let local = &local_name(caller, name, &params)?;
    if call.method == Method::DELETE {
        // A request that is refused must not end the candidacy.
        let patience = params.timeout()?;
        if !call.body.is_empty() {
            return Err(ApiError::invalid("a DELETE request has no body"));
        }
        call.headers.clear();
        return leave(&grants.candidates, caller, local, call, patience).await;
    }

    let step = requested_step(&params)?;
    let patience = params.timeout()?;
    let pid = workers.named_by(caller, &params)?;
    call.name_process(pid.or_caller(caller));
    let wait = params.duration("wait")?.unwrap_or_default();
    StepCall { grants, caller, name, local, pid, step, patience, wait }.serve(call).await
}

impl StepCall<'_> {
    async fn serve(&self, mut call: Call) -> Result<Reply, ApiError> {
        let candidates = &self.grants.candidates;
        let patience = || self.patience.less(Clock.moment().since(call.arrived)).as_duration();
        // A release that takes longer only costs this caller its turn.
        let _ = timeout(patience() / 2, candidates.until_released(self.local)).await;
        let is_settled = timeout(patience(), candidates.until_not_leaving(self.local)).await;
        is_settled.map_err(|_| file_error(NO_RESPONSE.to_owned()))?;

        // No other task runs from that wait until the request has begun: the agent has one thread.
        let mut known = self.pid.step_caller();
        if let Err(in_use) = id_in_use::admit(self.caller, &mut known, |known| self.admit(known)) {
            return self.refuse_for(&in_use, &call).await;
        }
        let begin = |entry: &mut Entry| self.begin(entry, &known);
        let (mut request, need) = candidates.enter(self.local, &call.path, begin)?;
        let need = need.map_err(file_error)?;
        self.pid.check_alive(self.grants)?;
        need.until_met(patience()).await.map_err(file_error)?;

        write_header(&mut call.headers, OWNER_HEADER, &owner(&request.names, &self.pid));
        request.write_order(&mut call)?;
        let names = &request.names;
        let sending = |_: &mut _, _| _ = candidates.update(names, |it| it.candidate.sending());
        let (mut reply, _) = candidates.uplink.forward_with(&call, sending).await?;

        let note = take_note(&mut reply);
        if note.has_not_led {
            candidates.has_not_led(names);
            if candidates.keeps_only_leaders() {
                return Err(ApiError::shutting_down());
            }
        }
        let record = |known: &StepCaller| self.record(names, known, reply.status(), &note);
        if let Err(in_use) = id_in_use::admit(self.caller, &mut known, record) {
            drop(request);
            return self.refuse_for(&in_use, &call).await;
        }
        self.pass_on(names, reply).await
    }

    fn admit(&self, known: &StepCaller) -> Result<(), Objection> {
        let admit = |entry: &mut Entry| entry.candidate.admit(known, Clock.instant());
        self.grants.candidates.find(self.local, admit).unwrap_or(Ok(()))
    }

    /// Serves what is left of `wait`.
    async fn refuse_for(&self, in_use: &IdInUse, call: &Call) -> Result<Reply, ApiError> {
        let left = self.wait.less(Clock.moment().since(call.arrived));
        match timeout(left.as_duration(), in_use.until_gone(|known| self.admit(known))).await {
            Ok(()) => Ok(repeat_now().map(Either::Left)),
            Err(_) => Err(in_use.refusal()),
        }
    }

    fn begin(
        &self,
        entry: &mut Entry,
        known: &StepCaller,
    ) -> (OpenRequest<'_>, Result<Need, String>) {
        let (candidates, step) = (&self.grants.candidates, self.step);
        let Entry { names, candidate, file, departure, .. } = entry;
        let is_resumed = candidate.is_resumed();
        let shorten = candidate.begin(known, step, Clock.instant()).map(Into::into);
        let need = file.update(&candidates.files, names, candidate.kept(), |it| it.covers(step));

        let order =
            StepOrder { identity: names.identity.clone(), shorten, departure: None, is_resumed };
        let (names, departure) = (names.clone(), departure.clone());
        (OpenRequest { candidates, names, departure, step, order }, need)
    }

    /// Tells the candidate what the member has decided.
    fn record(
        &self,
        names: &Names,
        known: &StepCaller,
        status: StatusCode,
        note: &StepNote,
    ) -> Result<(), Objection> {
        let uplink = &self.grants.candidates.uplink;
        let record = |Entry { candidate, leadership, .. }: &mut Entry| {
            if status == StatusCode::CONFLICT {
                candidate.refused(note.must_leave);
                if !note.must_leave {
                    leadership.refused(uplink);
                }
            } else if status == StatusCode::OK {
                let now = Clock.instant();
                candidate.granted(known, self.step, note.lease.map(Into::into), now)?;
                if let Some(lease) = note.lease {
                    leadership.granted(uplink, self.name, lease.token, now + self.step.ttl());
                }
            } else {
                leadership.failed(status);
            }
            Ok(())
        };
        self.grants.candidates.update(names, record).unwrap_or(Ok(()))
    }

    /// Tells the caller what the member has decided, unless the step is no longer safe.
    async fn pass_on(&self, names: &Names, mut reply: Reply) -> Result<Reply, ApiError> {
        self.pid.check_alive(self.grants)?;
        if reply.status() != StatusCode::OK {
            return Ok(reply);
        }

        let candidates = &self.grants.candidates;
        if let Some(need) = candidates.update(names, |it| self.store_processes(it)).flatten() {
            let need = need.map_err(file_error)?;
            need.until_met(self.patience.as_duration()).await.map_err(file_error)?;
        }
        if candidates.update(names, |it| it.candidate.may_pass_on()) != Some(true) {
            return Err(ApiError::step_refused(HAS_LEFT));
        }
        if let Some(mut answer) = granted::<LeadAnswer>(&reply) {
            (answer.watches_pid, answer.pid_ignored) = self.pid.fields();
            replace_json(&mut reply, &answer);
        }
        Ok(reply)
    }

    /// Returns `None` unless the step has a process that a restarted agent would not know.
    fn store_processes(&self, entry: &mut Entry) -> Option<Result<Need, String>> {
        let Entry { names, candidate, file, .. } = entry;
        let kept = candidate.kept();
        let enough = |stored: &Kept| stored.names_processes_of(kept);
        let is_due = candidate.may_pass_on() && !file.is_certain(enough);
        is_due.then(|| file.update(&self.grants.candidates.files, names, kept, enough))
    }
}

impl OpenRequest<'_> {
    /// Completes the request just before it is sent, unless its candidate has begun to leave.
    fn write_order(&mut self, call: &mut Call) -> Result<(), ApiError> {
        let shortens = self.candidates.update(&self.names, |Entry { candidate, file, .. }| {
            let shortening = candidate.kept().shortening;
            let is_stored = file.is_certain(|it| it.shortening == shortening);
            (!candidate.is_leaving()).then(|| candidate.orders_shortening(is_stored))
        });
        if !shortens.flatten().ok_or_else(|| ApiError::step_refused(HAS_LEFT))? {
            self.order.shorten = None;
        }
        write_header(&mut call.headers, STEP_HEADER, &self.order);
        Ok(())
    }
}

/// Serves a `DELETE`. The release is sent until it is decided, whatever becomes of the caller.
async fn leave(
    candidates: &Arc<Candidates>,
    caller: &Caller,
    local: &str,
    mut call: Call,
    patience: Span,
) -> Result<Reply, ApiError> {
    let found = id_in_use::admit(caller, &mut StepCaller::default(), |known| {
        let give_up = |entry: &mut Entry| {
            entry.candidate.admit(known, Clock.instant())?;
            Ok((entry.names.clone(), candidates.give_up(entry, None)))
        };
        candidates.find(local, give_up).transpose()
    });
    let Some((names, leaving)) = found.map_err(|in_use| in_use.refusal())? else {
        let order = StepOrder { identity: new_identity(), ..StepOrder::default() };
        write_header(&mut call.headers, STEP_HEADER, &order);
        return Ok(candidates.uplink.forward(&call).await?.0);
    };

    let mut progress = leaving.subscribe();
    if timeout(patience.as_duration(), progress.changed()).await.is_err() {
        return Err(ApiError::outcome_unknown(
            "the candidate leaves as soon as the agent can change the files beside its socket",
        ));
    }
    if let Leaving::Failed(error) = &*progress.borrow() {
        return Err(file_error(error.clone()));
    }

    write_release(&mut call, &names, None);
    let reply = candidates.uplink.forward(&call).await.ok().map(|(reply, _)| reply);
    if reply.as_ref().is_some_and(|reply| reply.status().is_success()) {
        leaving.send_replace(Leaving::Released);
    }
    reply.filter(|reply| is_decided(reply.status())).ok_or_else(|| {
        ApiError::outcome_unknown("the candidate leaves as soon as a member can be reached")
    })
}

/// `GET /v1/lead/{name}`
pub(super) async fn probe(grants: &Grants, call: &Call) -> Result<Reply, ApiError> {
    let candidates = &grants.candidates;
    let (mut reply, _) = candidates.uplink.forward(call).await?;
    let is_own = |leader: String| {
        candidates.any(|it| it.names.identity == leader && !it.candidate.is_leaving())
    };
    match take_note(&mut reply).leader.is_none_or(is_own) {
        true => Ok(reply),
        false => Err(ApiError::unavailable("no program behind this agent leads the election")),
    }
}

/// Returns true if this request for a step comes from the leader of its election.
pub(super) fn is_of_leader(grants: &Grants, caller: &Caller, name: &str, call: &Call) -> bool {
    let params = Params::parse(call.param("id"), &["id"]);
    let local = params.and_then(|params| local_name(caller, name, &params));
    let leads = |it: &mut Entry| it.candidate.leads() && !it.candidate.is_leaving();
    local.is_ok_and(|local| grants.candidates.find(&local, leads) == Some(true))
}

fn local_name(caller: &Caller, name: &str, params: &Params<'_>) -> Result<String, ApiError> {
    // The member refuses what is not UTF-8, which must not be taken for another candidate first.
    let text = |bytes: bytes::Bytes| bytes.escape_ascii().to_string();
    let id = params.bytes("id").map(text);
    identity(caller, &text(path_bytes(name, "name")?), id.as_deref())
}

fn take_note(reply: &mut Reply) -> StepNote {
    let note = read_header(reply.headers(), STEP_HEADER).unwrap_or_default();
    reply.headers_mut().remove(STEP_HEADER);
    note
}
