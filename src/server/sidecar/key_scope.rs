//! Gives each process its own idempotency keys for the locks and leases that it will hold.
//!
//! A retry gets the lock of the first request, so two workers that use the number of an order as
//! their key would both hold it. With the process mixed into the key, the second worker makes a
//! request of its own, which waits or is refused like any other.
//!
//! Comparing the process with the owner of the lease would not do: the lease forgets its process
//! after an extension without `pid`, and after a retry through another host.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD_NO_PAD;
use http::{HeaderMap, HeaderValue};
use quorumd_engine::state::IdempotencyKey;
use ring::digest::{SHA256, digest};

use super::http::params::{self, Params};
use super::http::problem::ApiError;
use crate::host::{Caller, Process, ProcessIdentity};

/// Whose requests count as retries of each other if they have the same key.
pub(crate) enum KeyScope<'a> {
    /// Those of all processes of the user. A script sends each attempt from another process.
    User,
    /// Those for one process.
    Process(&'a Process),
    /// Those with this number in `pid`, from callers that the sidecar cannot identify.
    Number(u64),
}

impl<'a> KeyScope<'a> {
    /// Returns the scope of a request that accepts the query parameter `pid`. `named` is that
    /// process, if the sidecar has found it.
    pub(crate) fn of_pid(
        named: Option<&'a Process>,
        caller: &'a Caller,
        params: &Params<'_>,
    ) -> Self {
        if params.bytes("pid").is_none() {
            return Self::User;
        }

        // The workers of two containers often have the same number, so that comes last.
        let process = named.or(caller.process.as_deref());
        match process.filter(|process| process.identity().lasting_name().is_some()) {
            Some(process) => Self::Process(process),
            None => params.number("pid").ok().flatten().map_or(Self::User, Self::Number),
        }
    }

    /// Returns the key under which the cluster remembers the request.
    pub(crate) fn narrow(&self, key: IdempotencyKey) -> IdempotencyKey {
        match self.narrowed_text(&key) {
            Some(text) => IdempotencyKey::new(key.uid, &text),
            None => key,
        }
    }

    /// Does the same to a request that an agent forwards, whose member sees no process.
    pub(crate) fn narrow_header(&self, headers: &mut HeaderMap) -> Result<(), ApiError> {
        // The user is not part of the text, and the member adds that of the agent's rule.
        let key = params::idempotency(headers, 0)?;
        if let Some(text) = key.and_then(|key| self.narrowed_text(&key)) {
            let text = HeaderValue::try_from(text).expect("base64 is visible ASCII");
            headers.insert("idempotency-key", text);
        }
        Ok(())
    }

    /// All sidecars under one kernel must compute the same text, also after an upgrade.
    fn narrowed_text(&self, key: &IdempotencyKey) -> Option<String> {
        let process = match self {
            Self::User => return None,
            Self::Process(process) => process.identity().lasting_name()?,
            Self::Number(number) => format!("number {number}"),
        };
        let kernel = ProcessIdentity::current_kernel();
        let all = [&key.name, format!("{kernel} {process}").as_bytes()].concat();
        Some(BASE64_STANDARD_NO_PAD.encode(digest(&SHA256, &all)))
    }
}
