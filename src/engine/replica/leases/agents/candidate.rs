//! Follows one candidate of an agent from its first request to its release.
//!
//! ```text
//!            give_up             the file is marked
//!   Active ----------> Marking ----------------------> into_release
//!     ^                 |   ^
//!     |  marking_failed v   | give_up
//!     +---- begin ----- Stuck
//! ```

use quorumd_base::{Instant, Span, limits};
use serde::{Deserialize, Serialize};

use super::member::CandidateLease;
use super::steps::{AgentSteps, Kept};
use crate::replica::{Objection, Step, StepCaller, Worker};

/// When the agent looks again at a candidate that is leaving, in case its file cannot be marked.
const LOOK_AGAIN: Span = Span::from_secs(1);

/// One candidate under one identity.
#[derive(Debug, Default)]
pub struct AgentCandidate {
    steps: AgentSteps,
    standing: Standing,
    phase: Phase,
    /// True if it must leave its queue when its steps have ended.
    must_leave: bool,
    /// The same, for as long as the member's beats say so.
    is_barred: bool,
    /// The process that was named last, also as its lease would name it.
    named: Option<(Worker, String)>,
}

/// What the members know of a candidate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Standing {
    /// No request has left the agent.
    #[default]
    Unsent,
    Waiting,
    /// It was granted a step, and no other candidate has been seen to lead since.
    Leading,
    /// It is assumed to lead, because no member has responded since the agent's restart.
    Resumed,
}

/// How far a candidate has left.
#[derive(Clone, Copy, Debug, Default)]
enum Phase {
    #[default]
    Active,
    /// Its file is being marked, for this reason or for a `DELETE`. No step is begun or passed on.
    Marking(Option<AgentDeparture>, Retreat),
    /// Its file could not be marked, so no release was sent.
    Stuck(Retreat),
}

/// What remains of a departure until the next request for a step.
#[derive(Clone, Copy, Debug)]
struct Retreat {
    /// When the lease ends at the latest.
    expiry: Instant,
    /// True if a `DELETE` has failed after its caller had stopped waiting.
    owes_delete: bool,
}

/// What an agent has to do about a candidate between requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AgentDuty {
    /// Give up the identity, for this reason or for a `DELETE`.
    Leave(Option<AgentDeparture>),
    /// Decide again at this time, or after a request or an exit.
    Stay(Option<Instant>),
}

/// Why an agent takes a candidate out of its queue. Agents send these names to members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AgentDeparture {
    /// A member has said that it must leave.
    Barred,
    /// The process that it has named has exited.
    Exited,
    /// It has stopped calling.
    Silent,
}

/// The release of a candidate whose file is marked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AgentRelease {
    /// `None` after a `DELETE`.
    pub departure: Option<AgentDeparture>,
    /// For how long the release must be repeated. `None` if no member can know the identity.
    pub repeat_for: Option<Span>,
}

/// The requests for steps.
impl AgentCandidate {
    /// Continues after a restart of the agent, which may just have passed on the longest step.
    pub fn resume(kept: Kept, now: Instant) -> Self {
        let steps = AgentSteps::resume(kept, now);
        Self { steps, standing: Standing::Resumed, ..Self::default() }
    }

    /// Returns what must outlast a restart of the agent.
    pub fn kept(&self) -> &Kept {
        self.steps.kept()
    }

    /// Decides whether a caller may use the candidate. This must directly precede each request and
    /// each `DELETE`.
    pub fn admit(&self, caller: &StepCaller, now: Instant) -> Result<(), Objection> {
        self.steps.admit(caller, now)
    }

    /// Begins a request, which must end with [`finish`](Self::finish). Returns how the member must
    /// shorten the lease, which would otherwise delay the failover after the loss of this host.
    ///
    /// # Panics
    ///
    /// Panics if the candidate [is leaving](Self::is_leaving).
    pub fn begin(
        &mut self,
        caller: &StepCaller,
        step: Step,
        now: Instant,
    ) -> Option<CandidateLease> {
        assert!(!self.is_leaving(), "a write for this request could undo the mark of the file");
        self.phase = Phase::Active;
        self.named = caller.worker.zip(caller.process.clone()).or(self.named.take());
        self.steps.begin(caller, step, now)
    }

    /// Returns true if an open request must carry the order that [`begin`](Self::begin) returned.
    /// `is_stored` says that a restarted agent would know of the shortening.
    pub fn orders_shortening(&mut self, is_stored: bool) -> bool {
        self.steps.orders_shortening(is_stored)
    }

    /// Notes that a request is about to be sent to a member.
    pub fn sending(&mut self) {
        if self.standing == Standing::Unsent {
            self.standing = Standing::Waiting;
        }
    }

    /// Notes that a member has seen, after the restart, that no step relies on the queue entry.
    pub fn has_not_led(&mut self) {
        self.steps.forget_inherited();
        if self.is_resumed() {
            self.standing = Standing::Waiting;
        }
    }

    /// Notes that a member has granted an open request. The caller may learn of that only if
    /// [`may_pass_on`](Self::may_pass_on) holds. Fails if another process was granted a step first.
    pub fn granted(
        &mut self,
        caller: &StepCaller,
        step: Step,
        lease: Option<CandidateLease>,
        now: Instant,
    ) -> Result<(), Objection> {
        self.admit(caller, now)?;
        self.steps.granted(caller, step, lease, now);
        self.standing = Standing::Leading;
        (self.must_leave, self.is_barred) = (false, false);
        Ok(())
    }

    /// Returns false if a release is on its way, or will be.
    pub fn may_pass_on(&self) -> bool {
        !self.is_leaving() && !self.retreat().is_some_and(|it| it.owes_delete)
    }

    /// Notes that a member has refused a request, and whether the candidate may stay in the queue.
    pub fn refused(&mut self, must_leave: bool) {
        // A leader that must leave may still be in its last step.
        let leads = self.leads() && must_leave;
        self.standing = if leads { Standing::Leading } else { Standing::Waiting };
        self.must_leave = must_leave;
    }

    /// Ends a request, whatever has become of it.
    pub fn finish(&mut self, step: Step, now: Instant) {
        self.steps.finish(step, now);
    }

    /// Returns true from a granted step until another candidate leads. Assumed after a restart.
    pub fn leads(&self) -> bool {
        matches!(self.standing, Standing::Leading | Standing::Resumed)
    }

    /// Returns true until a member has responded after a restart of the agent.
    pub fn is_resumed(&self) -> bool {
        self.standing == Standing::Resumed
    }
}

/// The way out of the queue.
impl AgentCandidate {
    /// Lets the candidate leave unless it leads, because the agent is about to stop.
    pub fn dismiss_standby(&mut self) {
        self.must_leave |= !self.leads();
    }

    /// Notes whether a pause or a move keeps the candidate from leading. Its next request would
    /// tell that too, but may be almost a whole time to live away. Returns true if this is news.
    pub fn set_barred(&mut self, is_barred: bool) -> bool {
        std::mem::replace(&mut self.is_barred, is_barred) != is_barred
    }

    /// Returns true if the exit of this process would end a step or a wait.
    pub fn depends_on(&self, worker: Worker) -> bool {
        self.steps.depends_on(worker)
    }

    /// Ends the steps of a process that has exited. If earlier steps keep the candidate, returns
    /// the process for a survey: the log may show that they were its own, as after a restart.
    pub fn worker_exited(&mut self, worker: Worker, now: Instant) -> Option<String> {
        self.steps.worker_exited(worker);
        let stays = self.depends_on(worker) && !self.is_due(now);
        let (_, process) = self.named.take_if(|(named, _)| stays && *named == worker)?;
        Some(process)
    }

    /// Decides whether the candidate stays in its queue.
    pub fn duty(&self, now: Instant) -> AgentDuty {
        match (self.phase, self.departure()) {
            (Phase::Marking(..), _) => AgentDuty::Stay(Some(now + LOOK_AGAIN)),
            (Phase::Stuck(retreat), _) if retreat.owes_delete => AgentDuty::Leave(None),
            (_, Some((at, departure))) if now >= at => AgentDuty::Leave(Some(departure)),
            (_, departure) => AgentDuty::Stay(departure.map(|(at, _)| at)),
        }
    }

    /// Begins to give up the identity, unless that is under way. The agent must then mark the file:
    /// a release before that could end a step that the next agent has passed on.
    pub fn give_up(&mut self, departure: Option<AgentDeparture>, now: Instant) {
        let retreat = match self.phase {
            Phase::Active => Retreat { expiry: now + self.lease_lasts(), owes_delete: false },
            Phase::Marking(..) => return,
            Phase::Stuck(retreat) => retreat,
        };
        self.phase = Phase::Marking(departure, retreat);
    }

    /// Notes that the file could not be marked. `is_awaited` says that the caller of a `DELETE`
    /// learns of this. Returns true if the agent has to repeat that `DELETE` from now on.
    pub fn marking_failed(&mut self, is_awaited: bool) -> bool {
        let Phase::Marking(departure, retreat) = self.phase else { return false };
        let owes_delete = retreat.owes_delete || (departure.is_none() && !is_awaited);
        self.phase = Phase::Stuck(Retreat { owes_delete, ..retreat });
        owes_delete && !retreat.owes_delete
    }

    /// Ends the candidate, whose file is marked.
    ///
    /// # Panics
    ///
    /// Panics unless the candidate [is leaving](Self::is_leaving).
    pub fn into_release(self) -> AgentRelease {
        let Phase::Marking(departure, _) = self.phase else {
            panic!("only `give_up` marks a file")
        };
        // Releases must not pile up while no member can be reached.
        AgentRelease { departure, repeat_for: self.was_sent().then(|| self.lease_lasts()) }
    }

    /// Returns true while its file is being marked.
    pub fn is_leaving(&self) -> bool {
        matches!(self.phase, Phase::Marking(..))
    }

    /// Returns true if a stopping agent stays for it: it leads, or its release is about to be sent.
    pub fn needs_agent(&self, now: Instant) -> bool {
        let has_expired = self.retreat().is_some_and(|it| it.expiry <= now);
        !has_expired && (self.leads() || (self.was_sent() && self.is_due(now)))
    }

    /// Returns for how long the disk may still hold up the release of a lease that could exist.
    pub fn release_held_up_for(&self, now: Instant) -> Option<Span> {
        let retreat = self.retreat().filter(|_| self.is_leaving() && self.was_sent())?;
        (now < retreat.expiry).then(|| retreat.expiry.since(now))
    }

    /// Returns true if a `DELETE` is stuck because the file cannot be changed.
    pub fn owes_delete(&self, now: Instant) -> bool {
        self.retreat().is_some_and(|it| it.owes_delete && now < it.expiry)
    }

    /// Returns for how long the lease can outlast the last request.
    pub(super) fn lease_lasts(&self) -> Span {
        self.steps.longest_ttl().max(limits::WAITING_CANDIDATE_TTL_MIN)
    }

    /// Returns when and why the candidate leaves, unless it calls again.
    fn departure(&self) -> Option<(Instant, AgentDeparture)> {
        let end = self.steps.end();
        if self.must_leave || self.is_barred {
            Some((end.work, AgentDeparture::Barred))
        } else if self.steps.has_exited() {
            Some((end.stays_until, AgentDeparture::Exited))
        } else {
            Some((end.stays_until.max(self.steps.waits_until()?), AgentDeparture::Silent))
        }
    }

    fn is_due(&self, now: Instant) -> bool {
        self.departure().is_some_and(|(at, _)| now >= at)
    }

    fn was_sent(&self) -> bool {
        self.standing != Standing::Unsent
    }

    fn retreat(&self) -> Option<Retreat> {
        match self.phase {
            Phase::Active => None,
            Phase::Marking(_, retreat) | Phase::Stuck(retreat) => Some(retreat),
        }
    }
}
