//! A process that wants to hold, and the reasons for which it gives way to others.
//!
//! Only a *service* gives way: work under an election, a unit, a command with `--restart` or one of
//! the options here, and an address. Any other command under a lock is a job that runs once.

pub(crate) mod pause;
pub(crate) mod preference;
pub(crate) mod queue;
pub(crate) mod request;
pub(crate) mod requirement;

use std::future::{pending, poll_fn};
use std::task::Poll;

use bytes::Bytes;

use self::preference::{Preference, better_behind, preempting};
use self::queue::{Queue, QueueEntries};
use self::request::HoldRequest;
use self::requirement::Requirement;
use super::reporter::Reporter;
use crate::client::{Acquiring, Client, Error, HexId, Place, Turn};

/// A request for a hold, with the conditions under which this host wants it.
pub(crate) struct Candidate {
    pub(crate) request: HoldRequest,
    pub(crate) queue: Queue,
    /// `None` unless this is a service.
    pub(crate) preference: Option<Preference>,
    pub(crate) requirements: Vec<Requirement>,
}

impl Candidate {
    /// Returns a candidate that never gives way.
    pub(crate) fn new(request: HoldRequest, name: &[u8]) -> Self {
        let name = Bytes::copy_from_slice(name);
        let queue = match request {
            HoldRequest::Election(_) => Queue::Election(name),
            HoldRequest::Lock(_) => Queue::Lock(name),
        };
        Self { request, queue, preference: None, requirements: Vec::new() }
    }

    /// Lets this candidate obey pauses and priorities.
    pub(crate) fn make_service(&mut self) -> &mut Preference {
        if self.preference.is_none() {
            self.requirements.push(Requirement::NotPaused(self.queue.name().clone()));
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

    /// Returns true if the work may start under `lease`, which has just begun to hold. This asks
    /// the cluster, because a watch may not have reported a pause or a better candidate yet.
    pub(crate) async fn may_start(&self, client: &Client, lease: HexId) -> Result<bool, Error> {
        if self.preference.is_none() {
            return Ok(true);
        }
        let (unmet, places) = tokio::try_join!(self.unmet(client), self.queue.places(client))?;
        Ok(unmet.is_none() && better_behind(&places, lease).is_none())
    }

    /// Waits until the place of `lease`, under which nothing runs, should be left.
    pub(crate) async fn must_leave(&self, client: &Client, lease: HexId) {
        self.must_give_way(client, |places| better_behind(places, lease)).await;
    }

    /// Waits until the work under `lease` should stop, and returns the reason.
    pub(crate) async fn must_stop(&self, client: &Client, lease: HexId) -> String {
        self.must_give_way(client, |places| preempting(places, lease)).await
    }

    async fn must_give_way(
        &self,
        client: &Client,
        rival: impl Fn(&QueueEntries) -> Option<&Place>,
    ) -> String {
        if self.preference.is_none() {
            return pending().await;
        }
        let mut changes: Vec<_> = self
            .requirements
            .iter()
            .map(|requirement| Box::pin(requirement.changed(client, None)))
            .collect();
        let unmet = poll_fn(|context| {
            let mut polled = changes.iter_mut().map(|change| change.as_mut().poll(context));
            polled.find(Poll::is_ready).unwrap_or(Poll::Pending)
        });
        tokio::select! {
            unmet = unmet => unmet.expect("it differs from no obstacle"),
            node = self.queue.until(client, |places| Some(rival(places)?.node.clone())) => {
                format!("{} has a higher priority", node.as_deref().unwrap_or("another host"))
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
