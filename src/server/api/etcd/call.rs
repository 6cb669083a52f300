//! What all methods share: the caller, the checks of a request, and the two ends of a stream.

use std::net::SocketAddr;
use std::sync::Arc;

use quorumd_base::{LeaseId, Revision, Span};
use quorumd_engine::replica::RequestError;
use quorumd_engine::state::{LeaseUse, Operation, Outcome};
use tokio::sync::mpsc;
use tokio::time::{Duration, timeout};
use tonic::Streaming;

use super::wire::fault::{Fault, NO_LEADER, accepted};
use super::wire::messages::ResponseHeader;
use crate::api::context::Context;
use crate::api::rights::permit::{AccessPermit, Requester};
use crate::host::{Caller, RequiredRight, Subject};
use crate::node::{Consistency, Topic};
use crate::sidecar::http::connection::Activity;
use crate::sidecar::http::memory::{Account, Allowance};

/// The version that clients see. Some decide by it what they may use.
pub(super) const VERSION: &str = "3.5.13";
/// Time for which a new request that requires a leader waits for one. etcd does not wait, but an
/// election should fail no request.
const ELECTION_TIME: Duration = Duration::from_secs(1);
/// Maximum time without a leader for a running stream that requires a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum wait of a read, so that a client with a longer deadline can still try another node.
const READ_TIMEOUT: Span = Span::from_secs(6);

/// The other end of a connection.
#[derive(Clone)]
pub(crate) struct Client {
    pub(crate) caller: Caller,
    pub(crate) subject: Arc<Subject>,
    /// The address that it connected to.
    pub(crate) address: SocketAddr,
    pub(super) activity: Arc<Activity>,
    pub(super) allowance: Allowance,
}

impl Client {
    pub(crate) fn new(
        caller: Caller,
        subject: Arc<Subject>,
        address: SocketAddr,
        activity: Arc<Activity>,
    ) -> Self {
        Self { caller, subject, address, activity, allowance: Allowance::default() }
    }
}

/// The protocol in which a request arrives and its response is sent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    Grpc,
    Json,
}

/// A request, and who sent it.
#[derive(Clone)]
pub(super) struct Call {
    pub(super) context: Arc<Context>,
    pub(super) client: Client,
    pub(super) protocol: Protocol,
    pub(super) account: Account,
    /// Maximum wait for the cluster.
    pub(super) timeout: Span,
    /// True if the request must fail when there is no leader.
    pub(super) requires_leader: bool,
}

impl Call {
    /// Returns a permit if the access rules allow all of this to the caller.
    pub(super) fn permit(&self, wanted: Vec<RequiredRight>) -> Result<AccessPermit, Fault> {
        Ok(self.context.permit(&self.client.subject, wanted)?)
    }

    /// Waits until the local state is as new as a read requires.
    pub(super) async fn barrier(&self, consistency: Consistency) -> Result<(), Fault> {
        let fresh = self.context.node.barrier(consistency, self.timeout.min(READ_TIMEOUT)).await;
        fresh.map_err(|error| Fault::from(error).of_read())
    }

    pub(super) fn has_leader(&self) -> bool {
        self.context.node.status().replica.leader.is_some()
    }

    /// Refuses a new request that requires a leader, unless there is one soon.
    pub(super) async fn check_leader(&self) -> Result<(), Fault> {
        if !self.requires_leader || self.has_leader() {
            return Ok(());
        }
        timeout(ELECTION_TIME, self.until(Self::has_leader)).await.map_err(|_| NO_LEADER)
    }

    /// Resolves when a stream that requires a leader has had none for some time.
    pub(super) async fn leader_lost(&self) {
        loop {
            self.until(|call| call.requires_leader && !call.has_leader()).await;
            if timeout(LEADER_TIMEOUT, self.until(Self::has_leader)).await.is_err() {
                return;
            }
        }
    }

    /// Resolves when a stream of changes must end because this node is not current.
    pub(super) async fn outdated(&self) -> Fault {
        loop {
            match self.context.outdated().await {
                _ if self.requires_leader => return NO_LEADER,
                // As in etcd, the client decides whether its stream outlasts the leader.
                RequestError::NoLeader => {}
                error => return error.into(),
            }
        }
    }

    /// Waits for a condition on the status of the node.
    async fn until(&self, condition: fn(&Self) -> bool) {
        let mut changes = self.context.node.follow(Topic::Status);
        while !condition(self) {
            changes.changed().await;
        }
    }

    /// Submits an operation. Errors if the state machine refuses it.
    pub(super) async fn submit(&self, operation: Operation) -> Result<Outcome, Fault> {
        accepted(self.outcome_of(operation).await?)
    }

    /// Submits an operation, whose outcome may be a refusal.
    pub(super) async fn outcome_of(&self, operation: Operation) -> Result<Outcome, Fault> {
        // These name their user themselves, and would count as takeovers.
        let ends_lease = matches!(operation.lease_use(), LeaseUse::Leave(..) | LeaseUse::Revoke(_));
        let uid = (!ends_lease).then_some(self.client.caller.uid);
        Ok(self.context.submit(&self.requester(), uid, operation).await?)
    }

    pub(super) fn requester(&self) -> Requester<'_> {
        Requester { subject: &self.client.subject, idempotency: None, timeout: self.timeout }
    }

    /// Returns the header of a response that reflects this revision.
    pub(super) fn header(&self, revision: Revision) -> ResponseHeader {
        let status = self.context.node.status();
        ResponseHeader {
            cluster_id: status.replica.cluster.get(),
            member_id: status.replica.node.get(),
            revision: signed(revision.get()),
            raft_term: status.replica.term.get(),
        }
    }

    /// Returns the header of a response that reflects the current state.
    pub(super) fn current(&self) -> ResponseHeader {
        let revision = self.context.node.view().machine.revision();
        self.header(revision)
    }
}

/// Converts a number for a message. No revision, count or size comes near the limit.
pub(super) fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// Converts a number of a message. Only for fields in which etcd treats negative numbers like zero.
pub(super) fn unsigned(number: i64) -> u64 {
    u64::try_from(number).unwrap_or(0)
}

/// Converts the id of a lease in a message, which is negative if a client has chosen it so.
pub(super) fn lease_id(id: i64) -> LeaseId {
    LeaseId(id.cast_unsigned())
}

/// The requests of a stream.
pub(super) enum Requests<Q> {
    Grpc(Box<Streaming<Q>>),
    /// The JSON gateway accepts only one request.
    Json(Option<Q>),
}

impl<Q> Requests<Q> {
    /// Returns the next request, or `None` if the client sends no more.
    pub(super) async fn next(&mut self) -> Result<Option<Q>, Fault> {
        match self {
            Self::Grpc(stream) => Ok(stream.message().await?),
            Self::Json(request) => Ok(request.take()),
        }
    }
}

/// Sends the responses of a stream. Waits while the client does not read.
pub(super) type ResponseSender<A> = mpsc::Sender<A>;
