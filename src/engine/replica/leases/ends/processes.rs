//! Keeps one `id` to one live process, on daemons and agents.
//!
//! While a watched process has a step, its candidate serves only that process and its descendants.
//! A sidecar decides this together with each grant and each `DELETE`, so two callers cannot both
//! pass. Only the kernel knows who descends from whom, so a decision may first need a look-up.

use quorumd_base::{Instant, Span, limits, mutant};

use crate::replica::Worker;

/// What a caller is to a process that has a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kinship {
    /// It is that process or its descendant, or the sidecar cannot tell.
    Possible,
    /// It is neither, and the process runs.
    Stranger,
    /// The process has exited, and its steps have ended with it.
    Survivor,
}

/// Why a caller is not served yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Objection {
    /// [Learn](StepCaller::learn) what the caller is to this process, and decide again.
    LookUp(String),
    /// Refuse the caller, because this process has a step.
    InUseBy(String),
}

/// What a sidecar knows about the caller of one request.
#[derive(Clone, Debug, Default)]
pub struct StepCaller {
    /// The watched process that the request names in `pid`: the caller, or its ancestor.
    pub worker: Option<Worker>,
    /// The same process, under a name that outlasts a restart of the sidecar.
    pub process: Option<String>,
    kinships: Vec<(String, Kinship)>,
}

impl StepCaller {
    /// Returns a caller that has named this process, or none.
    pub fn new(worker: Option<Worker>, process: Option<String>) -> Self {
        Self { worker, process, kinships: Vec::new() }
    }

    /// Notes the result of a look-up.
    pub fn learn(&mut self, process: String, kinship: Kinship) {
        self.kinships.push((process, kinship));
    }

    fn kinship(&self, process: &str) -> Option<Kinship> {
        if self.process.as_deref() == Some(process) {
            return Some(Kinship::Possible);
        }
        self.kinships.iter().find(|(known, _)| known == process).map(|(_, kinship)| *kinship)
    }
}

/// The watched processes that have steps under one `id`, each with the end of its steps.
#[derive(Clone, Debug, Default)]
pub(crate) struct StepProcesses(Vec<(String, Instant)>);

impl StepProcesses {
    /// After a restart, each process may just have been granted a step that lasts for `rest`.
    pub(crate) fn inherit(all: &[String], rest: Span, now: Instant) -> Self {
        mutant!(RestartForgetsProcess, return Self::default());
        Self(all.iter().map(|process| (process.clone(), now + rest)).collect())
    }

    /// Decides whether a caller may request a step, or end the steps.
    pub(crate) fn admit(&self, caller: &StepCaller, now: Instant) -> Result<(), Objection> {
        mutant!(SharedIdServed, return Ok(()));
        for (process, _) in self.0.iter().filter(|(_, end)| now < *end) {
            match caller.kinship(process) {
                None => return Err(Objection::LookUp(process.clone())),
                Some(Kinship::Stranger) => return Err(Objection::InUseBy(process.clone())),
                Some(Kinship::Possible | Kinship::Survivor) => {}
            }
        }
        Ok(())
    }

    /// Adds the step of a caller that was admitted, and forgets the steps that are over.
    pub(crate) fn grant(&mut self, caller: &StepCaller, end: Instant, now: Instant) {
        if let Some(process) = &caller.process {
            match self.0.iter_mut().find(|(known, _)| known == process) {
                Some((_, earlier)) => *earlier = end.max(*earlier),
                None => self.0.push((process.clone(), end)),
            }
        }
        self.0.retain(|(process, end)| {
            let is_named = caller.process.as_ref() == Some(process);
            is_named || (now < *end && caller.kinship(process) != Some(Kinship::Survivor))
        });

        // The youngest process keeps out all callers that its ancestors do.
        self.0.drain(..self.0.len().saturating_sub(limits::STEP_PROCESSES_MAX));
    }

    /// Returns what a restarted sidecar must inherit.
    pub(crate) fn names(&self) -> Vec<String> {
        self.0.iter().map(|(process, _)| process.clone()).collect()
    }
}
