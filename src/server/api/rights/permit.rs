//! Checks if the access rules allow a request, and if they still allow a running stream. All checks
//! of the API against the access rules are in this file.
//!
//! Each handler lists what its parsed request reads and writes, before it submits anything.
//! `host::AccessRules` decides who may do that.

use std::sync::Arc;

use bytes::Bytes;
use quorumd_base::{KeyRange, LeaseId, Span, Token};
use quorumd_client::messages::Code;
use quorumd_engine::replica::{RequestError, View};
use quorumd_engine::state::{
    IdempotencyKey, Lease, QueueKind, QueueName, kind_prefix, parse_queue_key, queue_prefix,
};
use tokio::time::Instant;

use crate::api::context::Context;
use crate::host::{Denied, RequiredRight, Subject};
use crate::node::Consistency;
use crate::sidecar::http::problem::ApiError;

/// The accesses that the rules have allowed to a caller. A stream keeps its permit, and ends when
/// the rules no longer allow it.
#[derive(Clone, Debug)]
pub struct AccessPermit {
    subject: Arc<Subject>,
    wanted: Vec<RequiredRight>,
}

impl AccessPermit {
    /// Returns the caller, for a request without an idempotency key.
    pub fn requester(&self, timeout: Span) -> Requester<'_> {
        Requester { subject: &self.subject, idempotency: None, timeout }
    }
}

/// The caller of a request that is checked against the state: for a lease's owner or a quota.
pub struct Requester<'a> {
    pub subject: &'a Arc<Subject>,
    /// The idempotency key of the request, if it has one. A repeated request gets the first
    /// response again, even if its lease no longer exists.
    pub idempotency: Option<&'a IdempotencyKey>,
    /// Longest time to wait for the cluster.
    pub timeout: Span,
}

impl Requester<'_> {
    /// Returns the same caller with what is left of a timeout that began at `started`.
    pub fn since(&self, started: Instant) -> Self {
        Self { timeout: self.timeout.less(Span::from_duration(started.elapsed())), ..*self }
    }
}

/// Returns the access for reading one key.
pub fn read_key(key: &Bytes) -> RequiredRight {
    RequiredRight::Read(KeyRange::Key(key.clone()))
}

/// Returns the access for reading all keys with a prefix.
pub fn read_prefix(prefix: &Bytes) -> RequiredRight {
    RequiredRight::Read(KeyRange::Prefix(prefix.clone()))
}

/// Returns the access for writing or deleting one key.
pub fn write_key(key: &Bytes) -> RequiredRight {
    RequiredRight::Write(KeyRange::Key(key.clone()))
}

/// Returns the access for deleting all keys with a prefix.
pub fn write_prefix(prefix: &Bytes) -> RequiredRight {
    RequiredRight::Write(KeyRange::Prefix(prefix.clone()))
}

/// Returns the access for showing a queue, which is the same as reading the keys of its entries.
pub fn read_queue(queue: &QueueName) -> RequiredRight {
    RequiredRight::Read(KeyRange::Prefix(queue_prefix(queue)))
}

/// Returns the access for showing all queues of a kind.
pub fn read_queues(kind: QueueKind) -> RequiredRight {
    RequiredRight::Read(KeyRange::Prefix(Bytes::from_static(kind_prefix(kind))))
}

/// Returns the access for acquiring, changing or releasing a queue entry.
pub fn use_queue(queue: &QueueName) -> RequiredRight {
    match queue.kind {
        QueueKind::Election => RequiredRight::Campaign(queue.name.clone()),
        QueueKind::Barrier | QueueKind::Lock => RequiredRight::Lock(queue.name.clone()),
    }
}

/// Returns the access for removing a key of a lease, which may be a queue entry.
fn remove_key(key: &Bytes) -> RequiredRight {
    // A request to unmanage a service must not keep its holder from releasing the lease.
    if let Some(election) = key.strip_prefix(quorumd_base::UNMANAGED_PREFIX.as_bytes()) {
        return RequiredRight::Campaign(key.slice_ref(election));
    }
    parse_queue_key(key).map_or_else(|| write_key(key), |(queue, ..)| use_queue(&queue))
}

/// Returns the accesses for everything that ends with a lease.
fn end_lease(lease: Option<&Lease>) -> Vec<RequiredRight> {
    lease.iter().flat_map(|lease| &lease.keys).map(remove_key).collect()
}

impl Context {
    /// Returns a permit if the rules allow all of these accesses to the subject.
    pub fn permit(
        &self,
        subject: &Arc<Subject>,
        wanted: Vec<RequiredRight>,
    ) -> Result<AccessPermit, ApiError> {
        let permit = AccessPermit { subject: subject.clone(), wanted };
        self.check(&permit)?;
        super::gate::check_keys(&self.node, &permit.wanted)?;
        Ok(permit)
    }

    /// Fails if the rules no longer allow what the permit contains.
    pub fn check(&self, permit: &AccessPermit) -> Result<(), ApiError> {
        let rules = self.services.host.access();
        let response = rules.authorize(&permit.subject, &permit.wanted);
        response.map_err(|denied| self.denied(&permit.subject, denied))
    }

    /// Names the reservation in the error of a write, if the leader has forbidden that write.
    pub fn name_reservation(&self, permit: &AccessPermit, error: impl Into<ApiError>) -> ApiError {
        let error = error.into();
        if error.code() != Code::Forbidden {
            return error;
        }
        let refusal = permit.wanted.iter().find_map(|it| super::reservation::refusal(self, it));
        refusal.unwrap_or(error)
    }

    fn denied(&self, subject: &Subject, denied: Denied) -> ApiError {
        let agent = self.agent.as_ref().map(|agent| agent.name.as_str());
        self.services.host.log_refusal(&denied, subject.pid(), agent);
        denied.into()
    }

    /// Waits until a stream must end: the daemon stops, or the rules no longer allow the stream.
    pub async fn must_end(&self, permit: &AccessPermit) {
        let mut changes = self.services.host.access_changes();
        let stopped = self.stopped();
        tokio::pin!(stopped);
        loop {
            let rules = changes.borrow_and_update().clone();
            if rules.authorize(&permit.subject, &permit.wanted).is_err() {
                return;
            }
            tokio::select! {
                () = &mut stopped => return,
                // This cannot fail, because the context owns the sender.
                _ = changes.changed() => {}
            }
        }
    }

    /// Returns why a stream must end: as an error, and as one word.
    pub fn ending(&self, permit: &AccessPermit) -> (ApiError, &'static str) {
        match self.check(permit) {
            Err(denied) if !*self.stop.borrow() => (denied, "forbidden"),
            _ => (ApiError::shutting_down(), "shutting_down"),
        }
    }

    /// Returns a permit if the subject may use a lease of the user `owner`.
    pub fn permit_lease(
        &self,
        subject: &Arc<Subject>,
        owner: u32,
    ) -> Result<AccessPermit, ApiError> {
        let response = self.services.host.access().authorize_lease(subject, owner);
        response.map_err(|denied| self.denied(subject, denied))?;
        let own = subject.uid() == owner;
        let wanted = if own { RequiredRight::Lease } else { RequiredRight::Admin };
        Ok(AccessPermit { subject: subject.clone(), wanted: vec![wanted] })
    }

    /// Returns true if the subject may use the leases of all users.
    pub fn may_use_all_leases(&self, subject: &Subject) -> bool {
        self.may(subject, RequiredRight::Admin)
    }

    /// Returns true if the subject has a right. Logs no refusal.
    pub fn may(&self, subject: &Subject, wanted: RequiredRight) -> bool {
        self.services.host.access().authorize(subject, &[wanted]).is_ok()
    }

    /// Returns the keys of a lease that the subject may read or remove.
    pub fn visible_keys(&self, subject: &Subject, lease: &Lease) -> Vec<Bytes> {
        let is_visible =
            |key: &&Bytes| self.may(subject, read_key(key)) || self.may(subject, remove_key(key));
        lease.keys.iter().filter(is_visible).cloned().collect()
    }

    /// Refuses to end a lease of another user, or one with a key or queue entry that the caller may
    /// not remove. Processes of one user can have different rights, and rights can be taken away.
    pub async fn check_revocation(
        &self,
        requester: &Requester<'_>,
        lease: LeaseId,
    ) -> Result<(), ApiError> {
        if self.may_use_all_leases(requester.subject) {
            return Ok(());
        }
        // A key may just have been attached through another node.
        let started = Instant::now();
        self.wait_for_newest(requester).await?;
        self.check_lease_owners(&requester.since(started), [lease]).await?;
        let wanted = end_lease(self.node.view().machine.lease(lease));
        self.permit(requester.subject, wanted).map(drop)
    }

    /// Refuses to release a queue entry of another user, or one whose lease would end with it and
    /// take along what the caller may not remove. Uses the local state, so that a lock is handed
    /// over without another round trip.
    pub async fn check_release(
        &self,
        requester: &Requester<'_>,
        queue: &QueueName,
        token: Token,
    ) -> Result<(), ApiError> {
        self.check_entry_owner(requester, queue, token).await?;
        let wanted = end_lease(self.node.view().machine.lease_ending_with(queue, token));
        self.permit(requester.subject, wanted).map(drop)
    }

    /// Refuses to take over a queue entry of another user, or one whose lease has a key or queue
    /// entry that the caller may not remove. The whole lease ends, whoever has created it.
    pub async fn check_entry_takeover(
        &self,
        requester: &Requester<'_>,
        queue: &QueueName,
        token: Token,
    ) -> Result<(), ApiError> {
        self.check_entry_owner(requester, queue, token).await?;
        let wanted = end_lease(self.node.view().machine.entry_lease(queue, token));
        self.permit(requester.subject, wanted).map(drop)
    }

    /// Refuses the request if one of these leases belongs to another user.
    ///
    /// If this node does not know a lease, it waits for the newest state. If the lease does not
    /// exist there either, the request is refused. Otherwise another user's lease could be granted
    /// after this check, and before the request is applied.
    pub async fn check_lease_owners(
        &self,
        requester: &Requester<'_>,
        leases: impl IntoIterator<Item = LeaseId>,
    ) -> Result<(), ApiError> {
        let started = Instant::now();
        for lease in leases {
            let owner = |view: &View| view.machine.lease(lease).map(|lease| lease.uid);
            self.own(&requester.since(started), owner, ApiError::lease_not_found).await?;
        }
        Ok(())
    }

    /// Refuses the request if the queue entry belongs to another user's lease, in the same way as
    /// `check_lease_owners`.
    pub async fn check_entry_owner(
        &self,
        requester: &Requester<'_>,
        queue: &QueueName,
        token: Token,
    ) -> Result<(), ApiError> {
        let owner = |view: &View| {
            let place = view.machine.place(queue, token)?;
            view.machine.lease(place.lease).map(|lease| lease.uid)
        };
        self.own(requester, owner, ApiError::token_not_held).await
    }

    /// Waits until the local state has every committed write, before a request is submitted.
    pub async fn wait_for_newest(&self, requester: &Requester<'_>) -> Result<(), ApiError> {
        let newest = self.node.barrier(Consistency::Linearizable, requester.timeout).await;
        newest.map_err(|error| match error {
            // Nothing has been submitted, so the outcome of the write is not unknown.
            RequestError::Timeout => ApiError::no_leader(),
            other => other.into(),
        })
    }

    async fn own(
        &self,
        requester: &Requester<'_>,
        owner: impl Fn(&View) -> Option<u32>,
        missing: impl Fn() -> ApiError,
    ) -> Result<(), ApiError> {
        if self.may_use_all_leases(requester.subject) {
            return Ok(());
        }
        let mut found = owner(&self.node.view());
        if found.is_none() {
            self.wait_for_newest(requester).await?;
            found = owner(&self.node.view());
        }
        let Some(owner) = found else {
            let view = self.node.view();
            let known = |key| view.machine.idempotent_outcome(key).is_some();
            return if requester.idempotency.is_some_and(known) { Ok(()) } else { Err(missing()) };
        };
        self.permit_lease(requester.subject, owner).map(drop)
    }
}
