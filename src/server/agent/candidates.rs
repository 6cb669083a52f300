//! Keeps the table of candidates, and does what each `AgentCandidate` decides between requests:
//! it marks the file of one that leaves, and then sends its release.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use quorumd_base::{Span, lock, log};
use quorumd_engine::replica::{AgentCandidate, AgentDeparture, AgentDuty, AgentRelease, Worker};
use quorumd_support::os::random_bytes;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use super::candidate_file::CandidateFile;
use super::file_writer::FileWriter;
use super::forward::Call;
use super::losses::Leadership;
use super::step_files::{Found, Names};
use super::uplink::Uplink;
use crate::node::Clock;
use crate::sidecar::http::problem::ApiError;
use crate::sidecar::protocol::{
    OWNER_HEADER, Owner, STEP_HEADER, StepOrder, short_hash, write_header,
};
use crate::sidecar::workers::NamedPid;

/// Bounds the files of a program that draws a new `id` for each request.
const CANDIDATES_MAX: usize = 4_096;
/// How often a stopping agent looks whether the files of its leaving candidates are marked.
const LOOK_EVERY: Span = Span::from_millis(10);

/// The candidates behind this agent, by their local names.
pub(super) struct Candidates {
    /// An entry stays until its file is marked, so that no two files continue the same local name.
    table: Mutex<HashMap<String, Entry>>,
    /// Has a receiver for each release that is under way, by the local name of its candidate.
    releases: Mutex<HashMap<String, watch::Sender<()>>>,
    /// Is called while the table is locked, so the files change in the same order as the table.
    pub(super) files: Arc<FileWriter>,
    pub(super) uplink: Arc<Uplink>,
    /// True while the agent lingers.
    keeps_only_leaders: AtomicBool,
}

/// A candidate, with its file and the tasks that wait for it.
pub(super) struct Entry {
    pub(super) names: Names,
    pub(super) candidate: AgentCandidate,
    pub(super) file: CandidateFile,
    pub(super) leadership: Leadership,
    /// Wakes the task that lets it leave.
    pub(super) changed: Arc<Notify>,
    /// Why the agent has let it leave, for the requests that were open then.
    pub(super) departure: Arc<OnceLock<AgentDeparture>>,
    /// Reports on the last marking of its file.
    progress: watch::Sender<Leaving>,
}

/// How far a candidate has left. Each open `DELETE` has a receiver, and sends the release itself.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) enum Leaving {
    #[default]
    Marking,
    /// The file could not be marked, so the candidate continues.
    Failed(String),
    GivenUp,
    Released,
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
            releases: Mutex::default(),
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
            let file = CandidateFile::found(kept.clone());
            let entry = candidates.new_entry(names, AgentCandidate::resume(kept, Clock.instant()));
            table.insert(entry.names.local.clone(), Entry { file, ..entry });
        }
        candidates
    }

    /// Lets a request for a step begin, with a new candidate if the local name has none.
    pub(super) fn enter<T>(
        self: &Arc<Self>,
        local: &str,
        path: &str,
        begin: impl FnOnce(&mut Entry) -> T,
    ) -> Result<T, ApiError> {
        let mut table = lock(&self.table);
        // The request was admitted as a leader's, but a member may have corrected that since.
        if self.keeps_only_leaders() && !table.get(local).is_some_and(|it| it.candidate.leads()) {
            return Err(ApiError::shutting_down());
        }
        if !table.contains_key(local) {
            if table.len() >= CANDIDATES_MAX {
                let reason = format!("this agent has {CANDIDATES_MAX} candidates");
                return Err(ApiError::too_many(reason));
            }
            self.files.check_room().map_err(file_error)?;
        }
        Ok(begin(table.entry(local.to_owned()).or_insert_with(|| {
            let (local, path) = (local.to_owned(), path.to_owned());
            let names = Names { local, identity: new_identity(), path };
            self.new_entry(names, AgentCandidate::default())
        })))
    }

    /// Returns `None` if no candidate has this local name.
    pub(super) fn find<T>(&self, local: &str, change: impl FnOnce(&mut Entry) -> T) -> Option<T> {
        lock(&self.table).get_mut(local).map(change)
    }

    /// Returns `None` if the candidate's identity was given up.
    pub(super) fn update<T>(
        &self,
        names: &Names,
        change: impl FnOnce(&mut Entry) -> T,
    ) -> Option<T> {
        self.find(&names.local, |it| (it.names.identity == names.identity).then(|| change(it)))?
    }

    pub(super) fn any(&self, holds: impl Fn(&Entry) -> bool) -> bool {
        lock(&self.table).values().any(holds)
    }

    pub(super) fn worker_exited(self: &Arc<Self>, worker: Worker) {
        for entry in lock(&self.table).values_mut().filter(|it| it.candidate.depends_on(worker)) {
            if let Some(process) = entry.candidate.worker_exited(worker, Clock.instant()) {
                tokio::spawn(self.clone().survey(entry.names.clone(), Some(process)));
            }
            entry.changed.notify_one();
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

    pub(super) fn has_not_led(&self, names: &Names) {
        self.update(names, |entry| {
            entry.candidate.has_not_led();
            if self.keeps_only_leaders() {
                entry.candidate.dismiss_standby();
            }
            entry.changed.notify_one();
        });
    }

    /// Lets the candidates with these identities leave when their steps have ended.
    pub(super) fn set_barred(&self, identities: &[String]) {
        for entry in lock(&self.table).values_mut() {
            if entry.candidate.set_barred(identities.contains(&entry.names.identity)) {
                entry.changed.notify_one();
            }
        }
    }

    /// Lets all but the leaders leave. A member may have granted a step that was never passed on.
    pub(super) fn dismiss_standbys(&self) {
        self.keeps_only_leaders.store(true, Ordering::Relaxed);
        for entry in lock(&self.table).values_mut() {
            entry.candidate.dismiss_standby();
            entry.changed.notify_one();
        }
    }

    pub(super) fn keeps_only_leaders(&self) -> bool {
        self.keeps_only_leaders.load(Ordering::Relaxed)
    }

    pub(super) fn depends_on(&self, worker: Worker) -> bool {
        self.any(|entry| entry.candidate.depends_on(worker))
    }

    /// Returns true if a candidate leads, or its release is about to be sent.
    pub(super) fn has_leader(&self) -> bool {
        let now = Clock.instant();
        self.any(|entry| entry.candidate.needs_agent(now))
    }

    /// Waits until the disk holds up no release of a lease that may still exist.
    pub(super) async fn until_marked(&self) {
        while self.any(|entry| entry.candidate.release_held_up_for(Clock.instant()).is_some()) {
            sleep(LOOK_EVERY.as_duration()).await;
        }
    }

    /// Returns true if a `DELETE` is stuck because the candidate's file cannot be changed.
    pub(super) fn owes_delete(&self) -> bool {
        self.any(|entry| entry.candidate.owes_delete(Clock.instant()))
    }

    pub(super) async fn until_not_leaving(&self, local: &str) {
        let marking = |it: &mut Entry| it.candidate.is_leaving().then(|| it.progress.subscribe());
        while let Some(mut progress) = self.find(local, marking).flatten() {
            let _ = progress.changed().await;
        }
    }

    /// Waits for the release of the last candidate under this name, unless there is a new one.
    /// A program that restarts with a fixed `id` would otherwise queue behind its own old entry.
    pub(super) async fn until_released(&self, local: &str) {
        self.until_not_leaving(local).await;
        let release = lock(&self.releases).get(local).cloned();
        if let (Some(release), None) = (release, self.find(local, |_| ())) {
            release.closed().await;
        }
    }

    /// Counts a release as under way until the result is dropped.
    fn note_release(&self, names: &Names) -> watch::Receiver<()> {
        let mut releases = lock(&self.releases);
        releases.retain(|_, release| !release.is_closed());
        releases.entry(names.local.clone()).or_default().subscribe()
    }

    /// Begins to give up a candidate's identity, unless that is under way.
    pub(super) fn give_up(
        self: &Arc<Self>,
        entry: &mut Entry,
        departure: Option<AgentDeparture>,
    ) -> watch::Sender<Leaving> {
        if entry.candidate.is_leaving() {
            return entry.progress.clone();
        }
        let now = Clock.instant();
        entry.candidate.give_up(departure, now);
        entry.leadership.leaves(&self.uplink, now);
        entry.progress = watch::Sender::default();

        let marked = self.files.mark_as_left(&entry.names);
        let (candidates, names) = (self.clone(), entry.names.clone());
        let finishing = tokio::spawn(async move {
            match marked.result().await {
                Ok(()) => candidates.finish_leaving(names).await,
                Err(error) => candidates.stay(&names, error),
            }
        });

        // A disk that hangs must not keep a stopping agent for a lease that has expired.
        if let Some(time_left) = entry.candidate.release_held_up_for(now) {
            let finishing = timeout(time_left.as_duration(), finishing);
            self.uplink.owe(async { _ = finishing.await });
        }
        entry.progress.clone()
    }

    /// Keeps a candidate whose file could not be marked.
    fn stay(&self, names: &Names, error: String) {
        log::warn!(%error, "cannot remove the file of a candidate, whose lease will expire");
        self.update(names, |entry| {
            if entry.candidate.marking_failed(entry.progress.receiver_count() > 0) {
                entry.changed.notify_one();
            }
            entry.progress.send_replace(Leaving::Failed(error));
        });
    }

    /// Removes a candidate whose file is marked, and sends its release unless a `DELETE` does.
    async fn finish_leaving(self: Arc<Self>, names: Names) {
        let entry = lock(&self.table).remove(&names.local).expect("only this removes an entry");
        let _under_way = self.note_release(&names);
        let AgentRelease { departure, repeat_for } = entry.candidate.into_release();
        entry.changed.notify_one();
        if let Some(departure) = departure {
            entry.departure.get_or_init(|| departure);
        }
        entry.progress.send_replace(Leaving::GivenUp);
        entry.progress.closed().await;

        let is_released = *entry.progress.borrow() == Leaving::Released;
        match repeat_for {
            Some(repeat_for) if !is_released => self.release(names, departure, repeat_for),
            _ => self.files.remove(&names),
        }
    }

    /// Begins to release the queue entry of an identity whose file is marked.
    pub(super) fn release(
        self: &Arc<Self>,
        names: Names,
        departure: Option<AgentDeparture>,
        ttl: Span,
    ) {
        let mut call = Call::delete(names.path.clone());
        write_release(&mut call, &names, departure);
        let (candidates, under_way) = (self.clone(), self.note_release(&names));
        self.uplink.owe(async move {
            let _under_way = under_way;
            candidates.uplink.clone().release(call, ttl).await;
            candidates.files.remove(&names);
        });
    }

    /// The caller holds the table until it has inserted the entry.
    fn new_entry(self: &Arc<Self>, names: Names, candidate: AgentCandidate) -> Entry {
        let changed = Arc::new(Notify::new());
        tokio::spawn(self.clone().attend(names.clone(), changed.clone()));
        let (file, leadership, departure, progress) = Default::default();
        Entry { names, candidate, file, leadership, changed, departure, progress }
    }

    /// Runs as long as a candidate has this identity.
    async fn attend(self: Arc<Self>, names: Names, changed: Arc<Notify>) {
        while let Some(pause) = self.update(&names, |entry| self.do_duty(entry)) {
            match pause {
                Some(pause) => _ = timeout(pause.as_duration(), changed.notified()).await,
                None => changed.notified().await,
            }
        }
    }

    /// Returns when to look again, unless only a change can make that necessary.
    fn do_duty(self: &Arc<Self>, entry: &mut Entry) -> Option<Span> {
        let now = Clock.instant();
        loop {
            match entry.candidate.duty(now) {
                AgentDuty::Leave(departure) => _ = self.give_up(entry, departure),
                AgentDuty::Stay(until) => return until.map(|until| until.since(now)),
            }
        }
    }
}

/// The number follows from the identity, so that a restarted agent can give it up.
pub(super) fn owner(names: &Names, pid: &NamedPid) -> Owner {
    Owner { number: Some(short_hash(&names.identity)), ..pid.owner() }
}

pub(super) fn write_release(call: &mut Call, names: &Names, departure: Option<AgentDeparture>) {
    let order = StepOrder { identity: names.identity.clone(), departure, ..StepOrder::default() };
    write_header(&mut call.headers, OWNER_HEADER, &owner(names, &NamedPid::Absent));
    write_header(&mut call.headers, STEP_HEADER, &order);
}

pub(super) fn new_identity() -> String {
    format!("{:032x}", u128::from_be_bytes(random_bytes()))
}

pub(super) fn file_error(error: String) -> ApiError {
    ApiError::unavailable(format!("the agent cannot change the files beside its socket: {error}"))
}
