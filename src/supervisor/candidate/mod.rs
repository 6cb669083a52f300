//! A process that wants to hold, and the reasons for which it gives way to others.
//!
//! Only a *service* gives way: work under an election, a unit, a command with `--restart` or one of
//! the options here, and an address. Any other command under a lock is a job that runs once.

pub(super) mod need;
pub(super) mod preference;
pub(super) mod queue;

use std::future::{pending, poll_fn};
use std::task::Poll;

use bytes::Bytes;
use clap::{ArgGroup, Args};

use super::candidate::need::Need;
use super::candidate::preference::{Preference, better_behind, preempting};
use super::candidate::queue::{Places, Queue};
use super::hold::HoldRequest;
use crate::client::{Client, Error, HexId, Place};
use crate::supervisor::address::interface_name;

#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Choosing the host")]
#[command(group(ArgGroup::new("work").args(["command", "unit", "as_unit"])))]
pub(crate) struct CandidateOptions {
    /// Go before waiting candidates with a lower number, up to 65535 [default: 0]
    #[arg(long, value_name = "N", requires = "work")]
    priority: Option<u16>,
    /// Also take over from a running candidate with a lower priority
    #[arg(long, requires = "priority")]
    preempt: bool,
    /// Be a candidate only while this network interface has a carrier
    #[arg(long, value_name = "NAME", value_parser = interface_name, requires = "work")]
    interface: Option<String>,
}

impl CandidateOptions {
    pub(crate) fn candidate(self, request: HoldRequest, name: &[u8]) -> Candidate {
        let is_election = matches!(request, HoldRequest::Election(_));
        let mut candidate = Candidate::new(request, name);
        if is_election || self.priority.is_some() || self.interface.is_some() {
            let priority = self.priority.unwrap_or_default();
            *candidate.make_service() = Preference { priority, preempts: self.preempt };
        }
        candidate.needs.extend(self.interface.map(Need::Carrier));
        candidate
    }
}

/// A request for a hold, with the conditions under which this host wants it.
pub(crate) struct Candidate {
    pub(super) request: HoldRequest,
    pub(super) queue: Queue,
    /// `None` unless this is a service.
    pub(super) preference: Option<Preference>,
    pub(super) needs: Vec<Need>,
}

impl Candidate {
    /// Returns a candidate that never gives way.
    pub(crate) fn new(request: HoldRequest, name: &[u8]) -> Self {
        let name = Bytes::copy_from_slice(name);
        let queue = match request {
            HoldRequest::Election(_) => Queue::Election(name),
            HoldRequest::Lock(_) => Queue::Lock(name),
        };
        Self { request, queue, preference: None, needs: Vec::new() }
    }

    /// Lets this candidate obey pauses and priorities.
    pub(super) fn make_service(&mut self) -> &mut Preference {
        if self.preference.is_none() {
            self.needs.push(Need::NotPaused(self.queue.name().clone()));
        }
        self.preference.get_or_insert_default()
    }

    /// Returns the first need that is not met, and why.
    pub(super) async fn obstacle(&self, client: &Client) -> Result<Option<(&Need, String)>, Error> {
        for need in &self.needs {
            if let Some(reason) = need.obstacle(client).await? {
                return Ok(Some((need, reason)));
            }
        }
        Ok(None)
    }

    /// Returns true if the work may start under `lease`, which has just begun to hold. This asks
    /// the cluster, because a watch may not have reported a pause or a better candidate yet.
    pub(super) async fn may_start(&self, client: &Client, lease: HexId) -> Result<bool, Error> {
        if self.preference.is_none() {
            return Ok(true);
        }
        let (obstacle, places) =
            tokio::try_join!(self.obstacle(client), self.queue.places(client))?;
        Ok(obstacle.is_none() && better_behind(&places, lease).is_none())
    }

    /// Waits until the place of `lease`, under which nothing runs, should be left.
    pub(super) async fn must_leave(&self, client: &Client, lease: HexId) {
        self.must_give_way(client, |places| better_behind(places, lease)).await;
    }

    /// Waits until the work under `lease` should stop, and returns the reason.
    pub(super) async fn must_stop(&self, client: &Client, lease: HexId) -> String {
        self.must_give_way(client, |places| preempting(places, lease)).await
    }

    async fn must_give_way(
        &self,
        client: &Client,
        rival: impl Fn(&Places) -> Option<&Place>,
    ) -> String {
        if self.preference.is_none() {
            return pending().await;
        }
        let mut changes: Vec<_> =
            self.needs.iter().map(|need| Box::pin(need.changed(client, None))).collect();
        let obstacle = poll_fn(|context| {
            let mut polled = changes.iter_mut().map(|change| change.as_mut().poll(context));
            polled.find(Poll::is_ready).unwrap_or(Poll::Pending)
        });
        tokio::select! {
            obstacle = obstacle => obstacle.expect("it differs from no obstacle"),
            node = self.queue.until(client, |places| Some(rival(places)?.node.clone())) => {
                format!("{} has a higher priority", node.as_deref().unwrap_or("another host"))
            }
        }
    }
}
