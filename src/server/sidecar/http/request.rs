//! A request as its handler receives it: who sends it, and what its path and headers name.

use std::sync::Arc;

use bytes::Bytes;
use http::header::{IF_MATCH, IF_NONE_MATCH};
use http::request::Parts;
use quorumd_base::{LeaseId, Priority, Span, limits};
use quorumd_engine::state::{IdempotencyKey, QueueKind, QueueName};

use super::body::RequestBody;
use super::connection::Activity;
use super::memory::Account;
use super::params::{self, Params, lease_id, path_bytes};
use super::problem::ApiError;
use crate::host::{Caller, Subject};

/// A request whose body has not been read yet.
pub struct ApiRequest {
    pub caller: Caller,
    /// The caller as the access rules see it. All requests of a connection share it.
    pub subject: Arc<Subject>,
    /// The connection on which the request arrived.
    pub connection: Arc<Activity>,
    /// How much of the reserve the request may use. It is known once the route is found.
    pub priority: Priority,
    pub parts: Parts,
    pub body: RequestBody,
    /// The part of the path that names a key, a queue, a lease or a token, still percent-encoded.
    pub rest: String,
}

impl ApiRequest {
    /// Returns the account in which this request reserves memory.
    pub fn account(&self) -> Account {
        if let Some(account) = self.body.account() {
            return account.clone();
        }

        // An invalid timeout is ignored here, because the handler refuses it.
        let mut params = self.parts.uri.query().unwrap_or_default().split('&');
        let timeout = params.find_map(|param| Span::parse(param.strip_prefix("timeout=")?));
        let timeout = timeout.map(|timeout| timeout.min(limits::TIMEOUT_MAX));
        Account::of_http(self.priority, &self.caller, self.connection.clone(), timeout)
    }

    /// Returns a copy with which a read can be repeated.
    pub fn without_body(&self) -> Self {
        Self {
            caller: self.caller.clone(),
            subject: self.subject.clone(),
            connection: self.connection.clone(),
            parts: self.parts.clone(),
            body: RequestBody::default(),
            rest: self.rest.clone(),
            priority: self.priority,
        }
    }

    /// Refuses all query parameters except a valid `timeout`, and conditional headers.
    pub fn refuse_params(&self) -> Result<(), ApiError> {
        self.params(&[])?.timeout().map(drop)
    }

    /// Reads the query parameters of a request that has no conditional headers.
    ///
    /// Refuses other parameters than `allowed` and `timeout`, and refuses `If-Match` and
    /// `If-None-Match`: a precondition that the handler does not know must not be ignored.
    pub fn params(&self, allowed: &[&str]) -> Result<Params<'_>, ApiError> {
        for name in [IF_MATCH, IF_NONE_MATCH] {
            if self.parts.headers.contains_key(&name) {
                return Err(ApiError::invalid(format!("this request does not accept \"{name}\"")));
            }
        }
        self.conditional_params(allowed)
    }

    /// Reads the query parameters of a request whose handler reads the conditional headers.
    pub fn conditional_params(&self, allowed: &[&str]) -> Result<Params<'_>, ApiError> {
        Params::parse_at(self.parts.uri.path(), self.parts.uri.query(), allowed)
    }

    /// Returns true if the query has this parameter, whether or not the handler accepts it.
    pub fn has_param(&self, name: &str) -> bool {
        params::find_param(self.query(), name).is_some()
    }

    /// Returns the query as it was sent. It is empty if there is none.
    pub fn query(&self) -> &str {
        self.parts.uri.query().unwrap_or_default()
    }

    /// Returns the user, if the caller says that it ends the lease or queue entry of another
    /// program. The daemon cannot tell that from a holder's own release if both have one user.
    pub fn takeover_by(&self) -> Option<u32> {
        let is_declared = self.parts.headers.get("quorumd-takeover").is_some_and(|it| it == "true");
        is_declared.then(|| self.subject.uid())
    }

    /// Returns the idempotency key, which allows the caller to repeat a write.
    pub fn idempotency(&self) -> Result<Option<IdempotencyKey>, ApiError> {
        params::idempotency(&self.parts.headers, self.caller.uid)
    }

    /// Returns the key that the path names.
    pub fn key(&self) -> Result<Bytes, ApiError> {
        path_bytes(&self.rest, "key")
    }

    /// Returns the queue of this kind that the path names.
    pub fn queue(&self, kind: QueueKind) -> Result<QueueName, ApiError> {
        let name = path_bytes(&self.rest, "name")?;
        let max = limits::NAME_BYTES_MAX;
        if name.len() > max {
            return Err(ApiError::too_large("the name", max, "bytes"));
        }
        Ok(QueueName { kind, name })
    }

    /// Returns the lease that the path names.
    pub fn lease(&self) -> Result<LeaseId, ApiError> {
        lease_id(self.rest.as_bytes(), "lease")
    }
}
