//! Knows what a restarted agent may find in a candidate's file, and so which request must wait.
//!
//! Most steps write nothing to the cluster, so only the file tells a restarted agent how long a
//! leader may still work. A step is therefore passed on only after the file describes it. A
//! candidate is released only after its file is marked, or a restart could continue its step.
//!
//! A write with a lower `for` or `ttl` may complete late, so a return to the higher values must
//! wait for the disk like any other increase.

use std::collections::VecDeque;
use std::time::Duration;

use quorumd_engine::replica::Kept;
use tokio::time::timeout;

use super::file_writer::{FileWriter, OPTIONAL_WITHIN, Written};
use super::step_files::Names;

/// Why a request fails that has waited in vain.
pub(super) const NO_RESPONSE: &str = "the disk does not respond";

/// The contents that one candidate's file has or may get.
#[derive(Default)]
pub(super) struct CandidateFile {
    confirmed: Option<Kept>,
    /// The later writes, the oldest first.
    under_way: VecDeque<(Kept, Written)>,
}

/// What a request for a step needs from the disk.
pub(super) enum Need {
    Nothing,
    /// The write would let the request shorten the lease.
    Optional(Written),
    /// Without the write, a restart could end the step early, or let another process share it.
    Required(Written),
}

impl CandidateFile {
    pub(super) fn found(kept: Kept) -> Self {
        Self { confirmed: Some(kept), ..Self::default() }
    }

    /// Brings the file up to `kept`, for a request to which only some contents are `enough`.
    pub(super) fn update(
        &mut self,
        files: &FileWriter,
        names: &Names,
        kept: &Kept,
        enough: impl Fn(&Kept) -> bool,
    ) -> Result<Need, String> {
        let is_safe = self.is_certain(&enough);
        if is_safe {
            // Writes that no request needs must not pile up on a disk that hangs.
            let is_due = self.under_way.is_empty() && self.confirmed.as_ref() != Some(kept);
            let written = is_due.then(|| self.write(files, names, kept).ok()).flatten();
            let shortens = kept.shortening.is_some();
            return Ok(written.filter(|_| shortens).map_or(Need::Nothing, Need::Optional));
        }
        match self.under_way.back() {
            Some((last, written)) if enough(last) => Ok(Need::Required(written.clone())),
            _ => self.write(files, names, kept).map(Need::Required),
        }
    }

    /// Returns true if this holds for the file, whichever of the writes under way succeed.
    pub(super) fn is_certain(&mut self, holds: impl Fn(&Kept) -> bool) -> bool {
        while let Some((kept, written)) = self.under_way.front()
            && let Some(has_succeeded) = written.has_succeeded()
        {
            if has_succeeded {
                self.confirmed = Some(kept.clone());
            }
            self.under_way.pop_front();
        }
        self.confirmed.as_ref().is_some_and(&holds) && self.under_way.iter().all(|it| holds(&it.0))
    }

    fn write(&mut self, files: &FileWriter, names: &Names, kept: &Kept) -> Result<Written, String> {
        files.check_room()?;
        let written = files.store(names, kept.clone());
        self.under_way.push_back((kept.clone(), written.clone()));
        Ok(written)
    }
}

impl Need {
    /// Waits until the request may be sent.
    pub(super) async fn until_met(self, patience: Duration) -> Result<(), String> {
        match self {
            Self::Nothing => {}
            Self::Optional(written) => _ = timeout(OPTIONAL_WITHIN, written.result()).await,
            Self::Required(written) => {
                timeout(patience, written.result()).await.map_err(|_| NO_RESPONSE)??;
            }
        }
        Ok(())
    }
}
