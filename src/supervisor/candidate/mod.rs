//! A process that wants to acquire a lock or election, and what it observes for `policy/`.
//!
//! Only a *service* yields: that of a service file, a command under an election, and a command with
//! `--restart` or one of the options here. Any other command under a lock is a job that runs once.

pub(crate) mod behind;
pub(crate) mod key_watch;
pub mod pause;
pub mod queue;
pub mod queue_watch;
pub mod request;
pub mod requirement;

use std::convert::Infallible;
use std::future::{pending, poll_fn};
use std::ops::ControlFlow;
use std::task::Poll;

use bytes::Bytes;
use quorumd_client::{
    Acquiring, Client, Error, HexId, Place, ReadOptions, ServiceId, ServiceKind, Turn,
};
use tokio::sync::mpsc;

use self::queue::Queue;
use self::queue_watch::Interest;
use self::request::HoldRequest;
use self::requirement::{Requirement, move_key, read_order};
use super::policy::{
    Contest, Observation, Obstacle, ObstacleKind, Preference, QueueEntries, Survey, better_behind,
    preempting, with_followed,
};
use super::reporter::Reporter;

/// A request for a lock or election, with the conditions under which this host wants it.
#[derive(Clone)]
pub struct Candidate {
    pub(crate) request: HoldRequest,
    pub(crate) queue: Queue,
    /// `None` unless this is a service.
    pub(crate) preference: Option<Preference>,
    pub requirements: Vec<Requirement>,
    /// Its entry in the list of services, which has only names in UTF-8.
    pub(crate) id: Option<ServiceId>,
}

impl Candidate {
    /// Returns a candidate that never yields.
    pub fn new(request: HoldRequest, name: &[u8]) -> Self {
        let name = Bytes::copy_from_slice(name);
        let (kind, queue) = match request {
            HoldRequest::Election(_) => (ServiceKind::Election, Queue::Election(name.clone())),
            HoldRequest::Lock(_) => (ServiceKind::Lock, Queue::Lock(name.clone())),
        };
        let id = String::from_utf8(name.into()).ok().map(|name| ServiceId { kind, name });
        Self { request, queue, preference: None, requirements: Vec::new(), id }
    }

    /// Lets this candidate obey pauses, drains, moves and priorities.
    pub fn make_service(&mut self) -> &mut Preference {
        if self.preference.is_none() {
            let names = match &self.id {
                Some(id) => id.pause_names().into_iter().map(Bytes::from).collect(),
                None => vec![self.queue.name().clone()],
            };
            // This comes first, because a host that is behind cannot read the others.
            self.requirements.push(Requirement::Current);
            self.requirements.extend(names.into_iter().map(Requirement::NotPaused));
            self.requirements.push(Requirement::NotDrained);
            self.requirements.extend(self.id.clone().map(Requirement::NotMovedAway));
        }
        self.preference.get_or_insert_default()
    }

    /// Returns the first requirement that is not met, and why.
    pub(crate) async fn unmet(
        &self,
        client: &Client,
    ) -> Result<Option<(&Requirement, String)>, Error> {
        first_unmet(client, self.requirements.iter()).await
    }

    /// Queries the cluster for `lease`, which has just become the holder.
    pub(crate) async fn survey(&self, client: &Client, lease: HexId) -> Result<Survey, Error> {
        let moving = async {
            let Some(id) = &self.id else { return Ok(None) };
            read_order(client, &move_key(id)).await
        };
        // The contest takes the place of this requirement.
        let others = self.requirements.iter();
        let others = others.filter(|it| !matches!(it, Requirement::AddressesFree(..)));
        let (unmet, places, moving, contest) = tokio::try_join!(
            first_unmet(client, others),
            self.queue.places(client),
            moving,
            self.contest(client),
        )?;

        Ok(Survey {
            has_obstacle: unmet.is_some(),
            is_outranked: better_behind(&places, lease).is_some(),
            // A move to another host would be an obstacle.
            was_moved_here: moving.is_some(),
            contest,
        })
    }

    async fn contest(&self, client: &Client) -> Result<Contest, Error> {
        for requirement in &self.requirements {
            if let Requirement::AddressesFree(id, virtual_ips) = requirement {
                let competitors =
                    client.address_holders(id, virtual_ips, &ReadOptions::default()).await?.holders;
                return Ok(Contest::of(
                    &id.name,
                    competitors.iter().map(|competitor| &*competitor.service),
                ));
            }
        }
        Ok(Contest::Unopposed)
    }

    /// Waits until `lease`, under which nothing runs, should leave the queue.
    pub(crate) async fn must_leave(&self, client: &Client, lease: HexId) {
        if self.preference.is_none() {
            return pending().await;
        }
        let changes = self.requirements.iter().map(|requirement| requirement.changed(client, None));
        tokio::select! {
            _ = first_of(changes) => {}
            () = self.outranked(client, lease) => {}
        }
    }

    /// Waits until a better candidate is behind `lease`.
    ///
    /// If all candidates watched for arrivals, a queue would cost the square of its length. So most
    /// follow one entry behind them, which is no better, and so leaves for any arrival that
    /// outranks both. If it does not, the candidate still yields at its turn, after its `survey`.
    async fn outranked(&self, client: &Client, lease: HexId) {
        let look = |places: &QueueEntries| match better_behind(places, lease) {
            Some(_) => Some(ControlFlow::Break(())),
            None => {
                with_followed(places, lease).map(|it| ControlFlow::Continue(it.map(Place::clone)))
            }
        };
        while let ControlFlow::Continue([own, followed]) =
            self.queue.until(client, Interest::Arrivals, look).await
        {
            tokio::select! {
                () = self.queue.until_gone(client, &followed) => {}
                // After an outage or a rise, the same lease can have an entry at the end.
                () = self.queue.until_gone(client, &own) => {}
            }
        }
    }

    /// Sends everything that may make the holder with this lease yield.
    pub(crate) async fn observe(
        &self,
        client: &Client,
        lease: HexId,
        sender: mpsc::Sender<Observation>,
    ) -> Infallible {
        if self.preference.is_none() {
            return pending().await;
        }

        let preempted = async {
            let competitor = self.queue.until(client, Interest::All, |places| {
                Some(preempting(places, lease)?.node.clone())
            });
            // The receiver lives as long as this future.
            let _ = sender.send(Observation::Preempted(competitor.await)).await;
        };
        let changes = self.requirements.iter().map(|it| self.follow(client, it, &sender));
        tokio::join!(preempted, first_of(changes));
        pending().await
    }

    /// Sends the changes of one requirement of a holder, until one of them is final.
    async fn follow(
        &self,
        client: &Client,
        requirement: &Requirement,
        sender: &mpsc::Sender<Observation>,
    ) {
        // A holder that is behind keeps working, unless it has missed a reason to yield.
        if let Requirement::Current = requirement {
            let Some(id) = &self.id else { return pending().await };
            let reason = behind::must_yield(client, id, &self.requirements).await;
            let obstacle = Obstacle { kind: ObstacleKind::Drained, reason };
            let _ = sender.send(Observation::Unmet(obstacle)).await;
            return;
        }

        let mut unmet = None::<String>;
        loop {
            unmet = requirement.changed(client, unmet.as_deref()).await;
            let observation = match &unmet {
                Some(reason) => Observation::Unmet(requirement.obstacle(reason)),
                None => Observation::CarrierReturned,
            };
            let _ = sender.send(observation).await;
            if !matches!(requirement, Requirement::Carrier(_)) {
                return;
            }
        }
    }
}

async fn first_unmet<'a>(
    client: &Client,
    requirements: impl Iterator<Item = &'a Requirement>,
) -> Result<Option<(&'a Requirement, String)>, Error> {
    for requirement in requirements {
        if let Some(reason) = requirement.unmet(client).await? {
            return Ok(Some((requirement, reason)));
        }
    }
    Ok(None)
}

/// Returns the result of the future that ends first.
async fn first_of<F: Future>(futures: impl Iterator<Item = F>) -> F::Output {
    let mut futures: Vec<_> = futures.map(Box::pin).collect();
    poll_fn(|context| {
        let mut polled = futures.iter_mut().map(|future| future.as_mut().poll(context));
        polled.find(Poll::is_ready).unwrap_or(Poll::Pending)
    })
    .await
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

    use quorumd_client::AcquireOptions;
    use quorumd_testkit::scripted_daemon::{Reply, ScriptedDaemon, lease_granted, lease_revoked};

    use super::*;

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
