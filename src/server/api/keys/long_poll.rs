//! Waits for a change on behalf of a long poll, of a key, a prefix or an election.
//!
//! "Nothing has changed" is a read like any other. Unless the caller accepts local reads, the
//! leader must confirm it at the end of the wait, because a node notices a partition only later.

use bytes::Bytes;
use quorumd_base::{Epoch, Revision, Span, limits};
use quorumd_engine::replica::RequestError;
use quorumd_engine::state::{Event, QueueName, queue_prefix};
use quorumd_engine::watch::{Delivery, Filter, WatchRequest};
use tokio::time::{Instant, sleep_until};

use crate::api::context::Context;
use crate::api::rights::permit::AccessPermit;
use crate::node::Consistency;
use crate::sidecar::http::params::{Freshness, Params};
use crate::sidecar::http::problem::ApiError;
use crate::sidecar::http::response::StoreVersion;

/// By how much a poll may exceed its timeout, so that it outlasts an election at that moment.
const CONFIRM_WITHIN: Span = Span::from_secs(4);

/// One request with `wait_after`.
pub struct LongPoll<'a> {
    context: &'a Context,
    permit: &'a AccessPermit,
    freshness: Freshness,
    deadline: Instant,
}

/// How a wait has ended.
#[derive(Clone, Copy)]
pub enum PollEnd {
    /// This version includes a change, or the history cannot rule one out.
    Changed(StoreVersion),
    /// Nothing has changed up to this version.
    Unchanged(StoreVersion),
}

/// What a poll waits for a change of.
pub enum Awaited {
    Key(Bytes),
    Prefix(Bytes),
    /// The leader of this election, with its value.
    Leader(QueueName),
}

impl Awaited {
    fn filter(&self) -> Filter {
        match self {
            Self::Key(key) => Filter::Key(key.clone()),
            Self::Prefix(prefix) => Filter::Prefix(prefix.clone()),
            Self::Leader(election) => Filter::Prefix(queue_prefix(election)),
        }
    }

    /// Returns true if these events, which have passed the filter, end the wait.
    ///
    /// Candidates lead in the order of their tokens. So while the caller's leader stays as it is,
    /// all events are about tokens above the current leader's. A standby that is promoted has no
    /// event of its own, but the entry ahead of it has one.
    fn is_changed_by<'a>(
        &self,
        context: &Context,
        mut events: impl Iterator<Item = &'a Event>,
    ) -> bool {
        let Self::Leader(election) = self else { return true };
        let Some(leader) = context.node.view().machine.holders(election).pop() else { return true };
        events.any(|event| {
            let entry = event.previous.as_ref().unwrap_or(&event.record);
            entry.create_revision.get() <= leader.token.get()
        })
    }
}

/// Waits for a change after the caller's position, for the timeout, or not at all if the position
/// is not one of this history. Returns the oldest version of the store that the response may show.
pub async fn wait(
    context: &Context,
    params: &Params<'_>,
    awaited: &Awaited,
    permit: &AccessPermit,
) -> Result<StoreVersion, ApiError> {
    let after = Revision(params.number("wait_after")?.unwrap_or_default());
    let epoch = params.number("epoch")?.map(Epoch);
    let freshness = params.consistency()?;
    let poll = LongPoll::begin(context, permit, freshness, params.timeout()?).await?;

    // A revision that this node lacks is from another cluster, unless the epoch says otherwise.
    let fresh = StoreVersion::of(&context.node.view());
    let may_lag = freshness.local && epoch.is_some();
    let mut end = None;
    if after > Revision(0) && (after <= fresh.revision || may_lag) {
        end = Some(poll.until_changed(awaited, after, epoch.unwrap_or(fresh.epoch)).await?);
    }

    // The access rules may have changed during the wait.
    context.check(permit)?;

    // Writes to other keys go on while many polls wake up, and must not outdate their response.
    let current = StoreVersion::of(&context.node.view());
    let is_during_wait =
        |version: StoreVersion| version.epoch == current.epoch && version.revision > fresh.revision;
    Ok(match end {
        Some(PollEnd::Changed(version)) if is_during_wait(version) => version,
        // Every version since the start of the wait has the same keys, or the same leader.
        Some(PollEnd::Unchanged(version)) if is_during_wait(version) => {
            let first = Revision(fresh.revision.get() + 1);
            StoreVersion { revision: first.max(after), ..version }
        }
        _ => current,
    })
}

impl<'a> LongPoll<'a> {
    /// Waits until the view is as new as the request requires.
    pub async fn begin(
        context: &'a Context,
        permit: &'a AccessPermit,
        freshness: Freshness,
        timeout: Span,
    ) -> Result<Self, ApiError> {
        let deadline = Instant::now() + timeout.as_duration();
        let poll = Self { context, permit, freshness, deadline };
        tokio::select! {
            biased;
            fresh = context.wait_until_fresh(freshness, timeout) => fresh?,
            error = context.outdated(), if !freshness.local => return Err(error.into()),
        }
        Ok(poll)
    }

    /// Waits for a change after this revision of this epoch.
    pub async fn until_changed(
        &self,
        awaited: &Awaited,
        after: Revision,
        epoch: Epoch,
    ) -> Result<PollEnd, ApiError> {
        let request = WatchRequest {
            filter: awaited.filter(),
            from: Some(Revision(after.get().saturating_add(1))),
            initial: false,
            previous: false,
            resume_after: None,
            epoch: Some(epoch),
        };
        let current = || StoreVersion::of(&self.context.node.view());
        // The history no longer reaches back so far. The caller gets the current value instead.
        let Ok(mut watcher) = self.context.node.watch(request) else {
            return Ok(PollEnd::Changed(current()));
        };

        let version_of_change = |delivery| match delivery {
            Delivery::Changes { events, selection } => {
                let is_changed = awaited.is_changed_by(self.context, selection.events(&events));
                is_changed.then_some(StoreVersion { revision: events.revision, epoch })
            }
            Delivery::Ended(_) => Some(current()),
            _ => None,
        };
        let change = async {
            loop {
                if let Some(found) = version_of_change(watcher.next(limits::PAGE_BYTES_MAX).await) {
                    return found;
                }
            }
        };
        tokio::select! {
            biased;
            version = change => return Ok(PollEnd::Changed(version)),
            ended = self.until_end_is_confirmed() => ended?,
            error = self.context.outdated(), if !self.freshness.local => return Err(error.into()),
        }

        // The view has a change before the watcher is woken. After a snapshot, the watcher may not
        // even reach the view's version yet.
        let version = current();
        let mut last = std::iter::from_fn(|| watcher.try_next(limits::PAGE_BYTES_MAX));
        if last.find_map(version_of_change).is_some()
            || watcher.cursor().progress().is_some_and(|seen| seen < version.revision)
        {
            return Ok(PollEnd::Changed(current()));
        }
        Ok(PollEnd::Unchanged(version))
    }

    /// Waits until the poll must end, and then until this node has all changes up to that moment.
    async fn until_end_is_confirmed(&self) -> Result<(), ApiError> {
        tokio::select! {
            () = sleep_until(self.deadline) => {}
            () = self.context.must_end(self.permit) => self.context.check(self.permit)?,
        }
        if self.freshness.local {
            return Ok(());
        }

        let confirmed = self.context.node.barrier(Consistency::Linearizable, CONFIRM_WITHIN).await;
        confirmed.map_err(|error| match error {
            RequestError::Timeout => ApiError::unavailable(
                "the leader has not confirmed that nothing has changed: send the request again",
            ),
            error => error.into(),
        })
    }
}
