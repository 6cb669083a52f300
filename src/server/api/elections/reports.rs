//! Keeps the candidate of a request in the list of services.

use quorumd_base::Span;

use super::campaign::Campaign;
use crate::api::services::agent_reports::OwnRecord;
use crate::api::services::{applications, standby};
use crate::sidecar::http::problem::ApiError;

/// A pause or a drain is refused even without a quorum, and that must not take long.
const MARK_WITHIN: Span = Span::from_secs(2);

impl Campaign<'_> {
    /// Refuses an election in which this host could not be listed.
    pub(super) fn check_room_for_host(&self) -> Result<(), ApiError> {
        applications::check_room(self.context, self.caller.uid, &self.candidate.service)
    }

    pub(super) async fn list_host(&self, timeout: Span) -> Result<(), ApiError> {
        let (node, service) = (&self.context.node, &self.candidate.service);
        Ok(applications::list(node, self.caller.uid, service, timeout).await?)
    }

    pub(super) async fn unlist_host_if_last(&self, timeout: Span) -> Result<(), ApiError> {
        let (node, service) = (&self.context.node, &self.candidate.service);
        Ok(applications::unlist_if_last(node, self.caller.uid, service, timeout).await?)
    }

    pub(super) async fn mark_host_as_standby(&self) {
        let timeout = self.timeout.min(MARK_WITHIN);
        // A short `ttl` must not hide a host between two requests, and a long one must not list a
        // dead host.
        let lasts = self.step.default_ttl();
        standby::mark(&self.context.node, &self.candidate.service, lasts, timeout).await;
    }

    /// Lists the rule of an agent, which has no report of its own.
    pub(super) async fn list_rule(&self) {
        let timeout = self.timeout.min(MARK_WITHIN);
        if let Some(record) = OwnRecord::of(self.context, &self.candidate.service, timeout) {
            record.list().await;
        }
    }
}
