//! A process that wants to acquire a lock or election, and the reasons why it yields to others.
//!
//! Only a *service* yields: work under an election, a unit, a command with `--restart` or one of
//! the options here, and an address. Any other command under a lock is a job that runs once.

pub(crate) mod pause;
pub(crate) mod placement;
pub(crate) mod preference;
pub(crate) mod queue;
pub(crate) mod request;
pub(crate) mod requirement;

use std::cell::Cell;
use std::future::{pending, poll_fn};
use std::task::Poll;

use bytes::Bytes;

use self::preference::{Preference, better_behind, preempting};
use self::queue::{Queue, QueueEntries};
use self::request::HoldRequest;
use self::requirement::{Requirement, move_key, read_order};
use super::reporter::Reporter;
use crate::client::{
    Acquiring, CandidateState, Client, Error, HexId, Place, ServiceId, ServiceKind, StopCause, Turn,
};

/// A request for a lock or election, with the conditions under which this host wants it.
pub(crate) struct Candidate {
    pub(crate) request: HoldRequest,
    pub(crate) queue: Queue,
    /// `None` unless this is a service.
    pub(crate) preference: Option<Preference>,
    pub(crate) requirements: Vec<Requirement>,
    /// Its entry in the list of services, which has only names in UTF-8.
    pub(crate) id: Option<ServiceId>,
    /// Further queues that the work needs under the same lease, each with its value.
    pub(crate) claims: Vec<(Queue, String)>,
    /// True if an operator has moved the running work to this host, so that nobody preempts it.
    was_moved_here: Cell<bool>,
}

impl Candidate {
    /// Returns a candidate that never yields.
    pub(crate) fn new(request: HoldRequest, name: &[u8]) -> Self {
        let name = Bytes::copy_from_slice(name);
        let (kind, queue) = match request {
            HoldRequest::Election(_) => (ServiceKind::Election, Queue::Election(name.clone())),
            HoldRequest::Lock(_) => (ServiceKind::Lock, Queue::Lock(name.clone())),
        };
        let id = String::from_utf8(name.into()).ok().map(|name| ServiceId { kind, name });
        let (requirements, claims, was_moved_here) = Default::default();
        Self { request, queue, preference: None, requirements, id, claims, was_moved_here }
    }

    /// Lets this candidate obey pauses, drains, moves and priorities.
    pub(crate) fn make_service(&mut self) -> &mut Preference {
        if self.preference.is_none() {
            let names = match &self.id {
                Some(id) => id.pause_names().into_iter().map(Bytes::from).collect(),
                None => vec![self.queue.name().clone()],
            };
            self.requirements.extend(names.into_iter().map(Requirement::NotPaused));
            self.requirements.push(Requirement::NotDrained);
            self.requirements.extend(self.id.clone().map(Requirement::NotMovedAway));
        }
        self.preference.get_or_insert_default()
    }

    /// Returns the first need that is not met, and why.
    pub(crate) async fn unmet(
        &self,
        client: &Client,
    ) -> Result<Option<(&Requirement, String)>, Error> {
        for requirement in &self.requirements {
            if let Some(reason) = requirement.unmet(client).await? {
                return Ok(Some((requirement, reason)));
            }
        }
        Ok(None)
    }

    /// Returns true if the work may start under `lease`, which has just become the holder. This
    /// queries the cluster, because a watch may not have reported a pause or a better candidate
    /// yet.
    pub(crate) async fn may_start(&self, client: &Client, lease: HexId) -> Result<bool, Error> {
        if self.preference.is_none() {
            return Ok(true);
        }
        let moving = async {
            let Some(id) = &self.id else { return Ok(None) };
            read_order(client, &move_key(id)).await
        };
        let (unmet, places, moving) =
            tokio::try_join!(self.unmet(client), self.queue.places(client), moving)?;
        // A move to another host would be an unmet requirement.
        self.was_moved_here.set(moving.is_some());
        if unmet.is_some() || better_behind(&places, lease).is_some() {
            return Ok(false);
        }
        // All or nothing: waiting for one queue while holding another could stop both their users.
        for (queue, text) in &self.claims {
            if !queue.claim(client, lease, text).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Waits until `lease`, under which nothing runs, should leave the queue.
    pub(crate) async fn must_leave(&self, client: &Client, lease: HexId) {
        self.must_give_way(client, |places| better_behind(places, lease)).await;
    }

    /// Waits until the work under `lease` should stop, and returns the reason.
    pub(crate) async fn must_stop(&self, client: &Client, lease: HexId) -> StopCause {
        let stays = self.was_moved_here.get();
        self.must_give_way(client, |places| preempting(places, lease).filter(|_| !stays)).await
    }

    async fn must_give_way(
        &self,
        client: &Client,
        rival: impl Fn(&QueueEntries) -> Option<&Place>,
    ) -> StopCause {
        if self.preference.is_none() {
            return pending().await;
        }
        let unmet = async |requirement: &Requirement| StopCause {
            text: requirement.changed(client, None).await.expect("it differs from no obstacle"),
            has_failed: requirement.state_if_unmet() == CandidateState::Unfit,
        };
        let mut changes: Vec<_> = self.requirements.iter().map(|it| Box::pin(unmet(it))).collect();
        let unmet = poll_fn(|context| {
            let mut polled = changes.iter_mut().map(|change| change.as_mut().poll(context));
            polled.find(Poll::is_ready).unwrap_or(Poll::Pending)
        });
        tokio::select! {
            unmet = unmet => unmet,
            node = self.queue.until(client, |places| Some(rival(places)?.node.clone())) => {
                let host = node.as_deref().unwrap_or("another host");
                StopCause { text: format!("{host} has a higher priority"), has_failed: false }
            }
        }
    }
}

/// Returns the next turn. Waits for a daemon that is away, as long as `--wait` allows.
pub(crate) async fn next_turn(
    acquiring: &mut Acquiring,
    reporter: &Reporter,
) -> Result<Turn, Error> {
    loop {
        match acquiring.next().await {
            Err(error @ Error::TimedOut { .. }) => {
                let error = acquiring.take_refusal().unwrap_or(error);
                if acquiring.is_overdue() {
                    return Err(error);
                }
                reporter.print_note(&format!("still waiting: {error}"));
            }
            turn => return turn,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::client::{AcquireOptions, Reply, ScriptedDaemon, lease_granted, lease_revoked};

    #[tokio::test]
    async fn a_waiter_reports_why_the_daemon_refuses_it() {
        let daemon = ScriptedDaemon::start(|seen| match seen.method.as_str() {
            "DELETE" => lease_revoked(),
            _ if seen.target == "/v1/leases" => lease_granted(),
            _ => Reply::problem(503, "unavailable", "no"),
        });
        let options = AcquireOptions { wait: Some(Duration::from_secs(2)), ..Default::default() };
        let mut acquiring = Client::new(&daemon.socket).acquire("l", &options).await.unwrap();
        let error = next_turn(&mut acquiring, &Reporter::start()).await.unwrap_err();
        assert_eq!(error.to_string(), "unavailable: said so");
    }
}
