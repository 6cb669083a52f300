//! Forwards the requests of `/v1/lead`, and takes candidates out of their queues.
//! `replica/leases/agents/` makes the decisions, and says why they are safe.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use http::{Method, StatusCode};
use quorumd_base::{Instant, Span, lock, log};
use quorumd_client::messages::LeadAnswer;
use quorumd_engine::replica::{AgentCandidate, AgentDeparture, AgentDuty, Step, Worker};
use quorumd_support::os::random_bytes;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use super::Grants;
use super::candidate_file::{CandidateFile, NO_RESPONSE, Need};
use super::file_writer::FileWriter;
use super::forward::{Call, Reply, granted, is_decided, replace_json};
use super::step_files::{Found, Names};
use super::uplink::Uplink;
use crate::host::Caller;
use crate::node::Clock;
use crate::sidecar::candidate::{PARAMETERS as LEAD_PARAMETERS, identity, requested_step};
use crate::sidecar::http::params::{Params, path_bytes};
use crate::sidecar::http::problem::ApiError;
use crate::sidecar::protocol::{
    OWNER_HEADER, Owner, STEP_HEADER, StepNote, StepOrder, read_header, short_hash, write_header,
};
use crate::sidecar::workers::{NamedPid, Workers};

/// Bounds the files of a program that draws a new `id` for each request.
const CANDIDATES_MAX: usize = 4_096;
/// When the agent looks again at a candidate that is leaving, in case its file cannot be marked.
const LOOK_AGAIN: Span = Span::from_secs(1);
/// How often a stopping agent looks whether the files of its leaving candidates are marked.
const LOOK_EVERY: Span = Span::from_millis(10);
const HAS_LEFT: &str = "the candidate has left the queue meanwhile";

/// The candidates behind this agent, by their local names.
pub(super) struct Candidates {
    table: Mutex<HashMap<String, Entry>>,
    /// Is called while the table is locked, so the files change in the same order as the table.
    files: Arc<FileWriter>,
    uplink: Arc<Uplink>,
    /// True while the agent lingers.
    keeps_only_leaders: AtomicBool,
}

struct Entry {
    names: Names,
    candidate: AgentCandidate,
    /// True from a granted step until another candidate leads. Assumed after a restart.
    leads: bool,
    /// The process that was named last, also as its lease would name it.
    process: Option<(Worker, String)>,
    /// True if a member may know the identity.
    was_sent: bool,
    file: CandidateFile,
    /// Is set while its file is being marked. No step is begun or passed on meanwhile. The entry
    /// stays until then, so that no two files continue the same local name.
    leaving: Option<watch::Sender<Leaving>>,
    /// When its lease ends at the latest, if it has begun to leave and requested no step since.
    expiry: Option<Instant>,
    /// True if its file could not be marked for a `DELETE` whose caller no longer waited.
    owes_delete: bool,
    /// Wakes the task that lets it leave.
    changed: Arc<Notify>,
    /// Why the agent has let it leave, for the requests that were open then.
    departure: Arc<OnceLock<AgentDeparture>>,
}

impl Entry {
    fn has_expired(&self, now: Instant) -> bool {
        self.expiry.is_some_and(|expiry| expiry <= now)
    }

    /// Notes that its file could not be marked. An abandoned `DELETE` is then repeated.
    fn stay(&mut self, is_abandoned: bool) {
        self.leaving = None;
        if is_abandoned && !self.owes_delete {
            self.owes_delete = true;
            self.changed.notify_one();
        }
    }
}

/// How far a candidate has left. Each open `DELETE` has a receiver, and sends the release itself.
#[derive(Clone, PartialEq, Eq)]
enum Leaving {
    Marking,
    /// The file could not be marked, so the candidate continues.
    Failed(String),
    GivenUp,
    Released,
}

/// A request for a step, until it is answered or its caller disconnects.
struct OpenRequest<'a> {
    candidates: &'a Arc<Candidates>,
    names: Names,
    departure: Arc<OnceLock<AgentDeparture>>,
    worker: Option<Worker>,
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
    let candidates = &grants.candidates;
    let query = call.query.clone();
    call.set_param("pid", None);
    let params = Params::parse(Some(&query), LEAD_PARAMETERS)?;
    let local = local_name(caller, name, &params)?;
    if call.method == Method::DELETE {
        // A request that is refused must not end the candidacy.
        let patience = params.timeout()?;
        if !call.body.is_empty() {
            return Err(ApiError::invalid("a DELETE request has no body"));
        }
        call.headers.clear();
        return candidates.leave(&local, call, patience).await;
    }

    let step = requested_step(&params)?;
    let patience = params.timeout()?;
    let pid = workers.named_by(caller, &params)?;
    call.name_process(pid.or_caller(caller));
    let is_settled = timeout(patience.as_duration(), candidates.until_not_leaving(&local)).await;
    is_settled.map_err(|_| file_error(NO_RESPONSE.to_owned()))?;
    let (mut request, need) = candidates.begin(local, &mut call, &pid, step)?;
    pid.check_alive(grants)?;

    let patience = patience.less(Clock.moment().since(call.arrived));
    need.until_met(patience.as_duration()).await.map_err(file_error)?;
    request.write_order(&mut call)?;

    let sending = |_: &mut _, _| _ = candidates.update(&request.names, |it| it.was_sent = true);
    let (mut reply, _) = candidates.uplink.forward_with(&call, sending).await?;
    let note = take_note(&mut reply);
    if note.has_not_led {
        candidates.has_not_led(&request.names);
        if candidates.keeps_only_leaders.load(Ordering::Relaxed) {
            return Err(ApiError::shutting_down());
        }
    }
    let stays = candidates.update(&request.names, |entry| {
        let Entry { candidate, leads, leaving, owes_delete, .. } = entry;
        match reply.status() {
            StatusCode::OK => {
                *leads = true;
                let lease = note.lease.map(Into::into);
                candidate.granted(request.worker, step, lease, Clock.instant());
            }
            StatusCode::CONFLICT => {
                // A leader that must leave may still be in its last step.
                *leads &= note.must_leave;
                candidate.refused(note.must_leave);
            }
            _ => {}
        }
        leaving.is_none() && !*owes_delete
    });

    pid.check_alive(grants)?;
    if reply.status() == StatusCode::OK && stays != Some(true) {
        return Err(ApiError::step_refused(HAS_LEFT));
    }
    if let Some(mut answer) = granted::<LeadAnswer>(&reply) {
        (answer.watches_pid, answer.pid_ignored) = pid.fields();
        replace_json(&mut reply, &answer);
    }
    Ok(reply)
}

impl OpenRequest<'_> {
    /// Completes the request just before it is sent, unless its candidate has begun to leave.
    fn write_order(&mut self, call: &mut Call) -> Result<(), ApiError> {
        let shortens = self.candidates.update(&self.names, |entry| {
            let shortening = entry.candidate.kept().shortening;
            let is_stored = entry.file.is_certain(|it| it.shortening == shortening);
            entry.leaving.is_none().then(|| entry.candidate.orders_shortening(is_stored))
        });
        if !shortens.flatten().ok_or_else(|| ApiError::step_refused(HAS_LEFT))? {
            self.order.shorten = None;
        }
        write_header(&mut call.headers, STEP_HEADER, &self.order);
        Ok(())
    }
}

impl Candidates {
    /// Continues with the candidates of the last agent.
    pub(super) fn resume(
        found: Vec<Found>,
        files: Arc<FileWriter>,
        uplink: Arc<Uplink>,
    ) -> Arc<Self> {
        let candidates = Arc::new(Self {
            table: Mutex::default(),
            files,
            uplink,
            keeps_only_leaders: false.into(),
        });
        for Found { names, kept, has_left } in found {
            if has_left {
                candidates.release(names, None, kept.ttl);
                continue;
            }
            let mut table = lock(&candidates.table);
            let entry = candidates.new_entry(names, AgentCandidate::resume(kept, Clock.instant()));
            let file = CandidateFile::found(kept);
            table.insert(
                entry.names.local.clone(),
                Entry { leads: true, was_sent: true, file, ..entry },
            );
        }
        candidates
    }

    pub(super) fn worker_exited(self: &Arc<Self>, worker: Worker) {
        for entry in lock(&self.table).values_mut().filter(|it| it.candidate.depends_on(worker)) {
            entry.candidate.worker_exited(worker);
            entry.changed.notify_one();

            // The log may show that no earlier step relies on the entry, as after a restart.
            if let AgentDuty::Stay(_) = entry.candidate.duty(Clock.instant())
                && let Some((_, process)) = entry.process.take_if(|(named, _)| *named == worker)
            {
                tokio::spawn(self.clone().survey(entry.names.clone(), Some(process)));
            }
        }
    }

    /// Asks whether a step relies on the queue entry. If an exit has ended the entry, the candidate
    /// leaves as usual, which stops late requests.
    async fn survey(self: Arc<Self>, names: Names, exited: Option<String>) {
        let candidate = Some(names.identity.clone());
        if self.uplink.until_surveyed(candidate, exited).await.has_not_led {
            self.has_not_led(&names);
        }
    }

    /// Asks about each candidate that is only assumed to lead. Returns false if there is none.
    pub(super) async fn survey_resumed(self: &Arc<Self>) -> bool {
        let resumed = |entry: &Entry| entry.candidate.is_resumed().then(|| entry.names.clone());
        let resumed: Vec<Names> = lock(&self.table).values().filter_map(resumed).collect();
        for names in &resumed {
            self.clone().survey(names.clone(), None).await;
        }
        !resumed.is_empty()
    }

    fn has_not_led(&self, names: &Names) {
        self.update(names, |entry| {
            entry.leads &= !entry.candidate.is_resumed();
            entry.candidate.has_not_led();
            if !entry.leads && self.keeps_only_leaders.load(Ordering::Relaxed) {
                entry.candidate.refused(true);
            }
            entry.changed.notify_one();
        });
    }

    /// Lets all but the leaders leave. A member may have granted a step that was never passed on.
    pub(super) fn dismiss_standbys(&self) {
        self.keeps_only_leaders.store(true, Ordering::Relaxed);
        for entry in lock(&self.table).values_mut().filter(|entry| !entry.leads) {
            entry.candidate.refused(true);
            entry.changed.notify_one();
        }
    }

    pub(super) fn depends_on(&self, worker: Worker) -> bool {
        lock(&self.table).values().any(|entry| entry.candidate.depends_on(worker))
    }

    /// Returns true if a candidate leads, or its release is about to be sent.
    pub(super) fn has_leader(&self) -> bool {
        let now = Clock.instant();
        let leaves = |it: &Entry| matches!(it.candidate.duty(now), AgentDuty::Leave(_));
        let table = lock(&self.table);
        let mut living = table.values().filter(|it| !it.has_expired(now));
        living.any(|entry| entry.leads || entry.was_sent && leaves(entry))
    }

    /// Waits until the disk holds up no release of a lease that may still exist.
    pub(super) async fn until_marked(&self) {
        let waits = |it: &Entry| it.was_sent && it.leaving.is_some();
        while lock(&self.table).values().any(|it| waits(it) && !it.has_expired(Clock.instant())) {
            sleep(LOOK_EVERY.as_duration()).await;
        }
    }

    /// Returns true if a `DELETE` is stuck because the candidate's file cannot be changed.
    pub(super) fn owes_delete(&self) -> bool {
        lock(&self.table).values().any(|it| it.owes_delete && !it.has_expired(Clock.instant()))
    }

    /// Returns true if this request for a step comes from the leader of its election.
    pub(super) fn leads(&self, caller: &Caller, name: &str, call: &Call) -> bool {
        let params = Params::parse(call.param("id"), &["id"]);
        let local = params.and_then(|params| local_name(caller, name, &params));
        let leads = |entry: &Entry| entry.leads && entry.leaving.is_none();
        local.is_ok_and(|local| lock(&self.table).get(&local).is_some_and(leads))
    }

    /// `GET /v1/lead/{name}`
    pub(super) async fn probe(&self, call: &Call) -> Result<Reply, ApiError> {
        let (mut reply, _) = self.uplink.forward(call).await?;
        let is_own = |leader: String| {
            lock(&self.table).values().any(|it| it.names.identity == leader && it.leaving.is_none())
        };
        match take_note(&mut reply).leader.is_none_or(is_own) {
            true => Ok(reply),
            false => Err(ApiError::unavailable("no program behind this agent leads the election")),
        }
    }

    async fn until_not_leaving(&self, local: &str) {
        let leaving = || Some(lock(&self.table).get(local)?.leaving.as_ref()?.subscribe());
        while let Some(mut leaving) = leaving() {
            let _ = leaving.changed().await;
        }
    }

    /// Must directly follow [`until_not_leaving`](Self::until_not_leaving), on the only thread.
    fn begin(
        self: &Arc<Self>,
        local: String,
        call: &mut Call,
        pid: &NamedPid,
        step: Step,
    ) -> Result<(OpenRequest<'_>, Need), ApiError> {
        let mut table = lock(&self.table);
        // The request was admitted as a leader's, but a member may have corrected that since.
        let leads = table.get(&local).is_some_and(|entry| entry.leads);
        if !leads && self.keeps_only_leaders.load(Ordering::Relaxed) {
            return Err(ApiError::shutting_down());
        }
        if !table.contains_key(&local) {
            if table.len() >= CANDIDATES_MAX {
                let reason = format!("this agent has {CANDIDATES_MAX} candidates");
                return Err(ApiError::too_many(reason));
            }
            self.files.check_room().map_err(file_error)?;
        }
        let entry = table.entry(local.clone()).or_insert_with(|| {
            let names = Names { local, identity: new_identity(), path: call.path.clone() };
            self.new_entry(names, AgentCandidate::default())
        });
        (entry.expiry, entry.owes_delete) = (None, false);

        let (worker, owner) = (pid.worker(), owner(&entry.names, pid));
        write_header(&mut call.headers, OWNER_HEADER, &owner);
        entry.process = worker.zip(owner.process).or(entry.process.take());
        let is_resumed = entry.candidate.is_resumed();
        let shorten = entry.candidate.begin(worker, step, Clock.instant()).map(Into::into);
        let kept = entry.candidate.kept();
        let need = entry.file.update(&self.files, &entry.names, kept, step.ttl());
        let names = entry.names.clone();
        let departure = entry.departure.clone();
        drop(table);

        let order =
            StepOrder { identity: names.identity.clone(), shorten, departure: None, is_resumed };
        let request = OpenRequest { candidates: self, names, departure, worker, step, order };
        Ok((request, need.map_err(file_error)?))
    }

    /// Serves a `DELETE`. The release is sent until it is decided, whatever becomes of the caller.
    async fn leave(
        self: &Arc<Self>,
        local: &str,
        mut call: Call,
        patience: Span,
    ) -> Result<Reply, ApiError> {
        let found =
            lock(&self.table).get_mut(local).map(|it| (it.names.clone(), self.give_up(it, None)));
        let Some((names, leaving)) = found else {
            let order = StepOrder { identity: new_identity(), ..StepOrder::default() };
            write_header(&mut call.headers, STEP_HEADER, &order);
            return Ok(self.uplink.forward(&call).await?.0);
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
        let reply = self.uplink.forward(&call).await.ok().map(|(reply, _)| reply);
        if reply.as_ref().is_some_and(|reply| reply.status().is_success()) {
            leaving.send_replace(Leaving::Released);
        }
        reply.filter(|reply| is_decided(reply.status())).ok_or_else(|| {
            ApiError::outcome_unknown("the candidate leaves as soon as a member can be reached")
        })
    }

    /// Begins to give up a candidate's identity, unless that is under way. The file must say so
    /// before any release, which could otherwise end a step that the next agent has passed on.
    fn give_up(
        self: &Arc<Self>,
        entry: &mut Entry,
        departure: Option<AgentDeparture>,
    ) -> watch::Sender<Leaving> {
        if let Some(leaving) = &entry.leaving {
            return leaving.clone();
        }
        let leaving = entry.leaving.insert(watch::Sender::new(Leaving::Marking)).clone();
        let marked = self.files.mark_as_left(&entry.names);
        let (candidates, names, progress) = (self.clone(), entry.names.clone(), leaving.clone());
        let finishing = tokio::spawn(async move {
            match marked.result().await {
                Ok(()) => candidates.finish_leaving(names, departure, progress).await,
                Err(error) => {
                    log::warn!(
                        %error,
                        "cannot remove the file of a candidate, whose lease will expire"
                    );
                    let is_abandoned = departure.is_none() && progress.receiver_count() == 0;
                    candidates.update(&names, |entry| entry.stay(is_abandoned));
                    progress.send_replace(Leaving::Failed(error));
                }
            }
        });

        // A disk that hangs must not keep a stopping agent for a lease that has expired.
        let now = Clock.instant();
        let time_left = entry.expiry.get_or_insert(now + entry.candidate.lease_lasts()).since(now);
        if entry.was_sent {
            let finishing = timeout(time_left.as_duration(), finishing);
            self.uplink.owe(async { _ = finishing.await });
        }
        leaving
    }

    /// Removes a candidate whose file is marked, and sends its release unless a `DELETE` does.
    async fn finish_leaving(
        self: Arc<Self>,
        names: Names,
        departure: Option<AgentDeparture>,
        progress: watch::Sender<Leaving>,
    ) {
        let entry = lock(&self.table).remove(&names.local).expect("only this removes an entry");
        entry.changed.notify_one();
        if let Some(departure) = departure {
            entry.departure.get_or_init(|| departure);
        }
        progress.send_replace(Leaving::GivenUp);
        progress.closed().await;

        // Releases must not pile up while no member can be reached.
        if entry.was_sent && *progress.borrow() != Leaving::Released {
            self.release(names, departure, entry.candidate.lease_lasts());
        } else {
            self.files.remove(&names);
        }
    }

    /// Begins to release the queue entry of an identity whose file is marked.
    fn release(self: &Arc<Self>, names: Names, departure: Option<AgentDeparture>, ttl: Span) {
        let mut call = Call::delete(names.path.clone());
        write_release(&mut call, &names, departure);
        let candidates = self.clone();
        self.uplink.owe(async move {
            candidates.uplink.clone().release(call, ttl).await;
            candidates.files.remove(&names);
        });
    }

    /// The caller holds the table until it has inserted the entry.
    fn new_entry(self: &Arc<Self>, names: Names, candidate: AgentCandidate) -> Entry {
        let changed = Arc::new(Notify::new());
        tokio::spawn(self.clone().attend(names.clone(), changed.clone()));
        Entry {
            names,
            candidate,
            leads: false,
            process: None,
            was_sent: false,
            file: CandidateFile::default(),
            leaving: None,
            expiry: None,
            owes_delete: false,
            changed,
            departure: Arc::default(),
        }
    }

    /// Runs as long as a candidate has this identity.
    async fn attend(self: Arc<Self>, names: Names, changed: Arc<Notify>) {
        while let Some(pause) = self.do_duty(&names) {
            let _ = timeout(pause.as_duration(), changed.notified()).await;
        }
    }

    /// Returns when to look again, or `None` if the candidate has left.
    fn do_duty(self: &Arc<Self>, names: &Names) -> Option<Span> {
        let mut table = lock(&self.table);
        let entry = table.get_mut(&names.local).filter(|it| it.names.identity == names.identity)?;
        let now = Clock.instant();
        match entry.candidate.duty(now) {
            _ if entry.owes_delete => {
                self.give_up(entry, None);
                Some(LOOK_AGAIN)
            }
            AgentDuty::Stay(Some(until)) => Some(until.since(now)),
            AgentDuty::Stay(None) => Some(entry.candidate.kept().ttl),
            AgentDuty::Leave(departure) => {
                self.give_up(entry, Some(departure));
                Some(LOOK_AGAIN)
            }
        }
    }

    /// Returns `None` if the candidate's identity was given up.
    fn update<T>(&self, names: &Names, change: impl FnOnce(&mut Entry) -> T) -> Option<T> {
        let mut table = lock(&self.table);
        table.get_mut(&names.local).filter(|it| it.names.identity == names.identity).map(change)
    }
}

fn local_name(caller: &Caller, name: &str, params: &Params<'_>) -> Result<String, ApiError> {
    // The member refuses what is not UTF-8, which must not be taken for another candidate first.
    let text = |bytes: bytes::Bytes| bytes.escape_ascii().to_string();
    let id = params.bytes("id").map(text);
    identity(caller, &text(path_bytes(name, "name")?), id.as_deref())
}

/// The number follows from the identity, so that a restarted agent can give it up.
fn owner(names: &Names, pid: &NamedPid) -> Owner {
    Owner { number: Some(short_hash(&names.identity)), ..pid.owner() }
}

fn write_release(call: &mut Call, names: &Names, departure: Option<AgentDeparture>) {
    let order = StepOrder { identity: names.identity.clone(), departure, ..StepOrder::default() };
    write_header(&mut call.headers, OWNER_HEADER, &owner(names, &NamedPid::Absent));
    write_header(&mut call.headers, STEP_HEADER, &order);
}

fn new_identity() -> String {
    format!("{:032x}", u128::from_be_bytes(random_bytes()))
}

fn take_note(reply: &mut Reply) -> StepNote {
    let note = read_header(reply.headers(), STEP_HEADER).unwrap_or_default();
    reply.headers_mut().remove(STEP_HEADER);
    note
}

fn file_error(error: String) -> ApiError {
    ApiError::unavailable(format!("the agent cannot change the files beside its socket: {error}"))
}
