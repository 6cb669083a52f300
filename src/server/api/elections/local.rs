//! Serves a step to a candidate on this host, whose steps and open requests this daemon remembers.

use quorumd_base::{Instant, LeaseId, Span};
use quorumd_engine::replica::{Objection, StepAction, StepCaller, StepRequest};

use super::campaign::{Campaign, Decision, LEFT, Origin};
use super::candidate::{NamedCandidate, release_entry};
use crate::api::services::applications;
use crate::api::tables::open_steps::OpenStep;
use crate::node::Clock;
use crate::sidecar::http::problem::{ApiError, ApiResult};

pub(super) struct Local<'a> {
    campaign: &'a Campaign<'a>,
    open: OpenStep<'a>,
}

impl<'a> Local<'a> {
    pub(super) fn open(campaign: &'a Campaign<'a>, arrived: Instant) -> Self {
        let open = campaign.context.grants.open_steps.open(&campaign.candidate.identity, arrived);
        Self { campaign, open }
    }

    pub(super) async fn serve(&self, request: StepRequest) -> ApiResult {
        let campaign = self.campaign;
        campaign.check_room_for_host()?;

        let decision = campaign.decide(self, request).await?;
        campaign.list_host(campaign.timeout).await?;
        match decision {
            Decision::Granted(token) => {
                if let Some(process) = &campaign.caller.process {
                    campaign.context.services.host.shared_ids().granted(token, process);
                }
                Ok(campaign.grant(token))
            }
            Decision::Refused(reason) => {
                campaign.mark_host_as_standby().await;
                campaign.refuse_later(self, reason).await
            }
            Decision::InUse(in_use) => {
                let is_free = async {
                    in_use.until_gone(|caller| self.admit(caller)).await;
                    Ok(())
                };
                campaign.refuse_unless(is_free, || in_use.refusal()).await
            }
        }
    }

    fn admit(&self, caller: &StepCaller) -> Result<(), Objection> {
        let NamedCandidate { queue, identity, .. } = &self.campaign.candidate;
        let host = self.campaign.context.node.owner();
        self.campaign.context.grants.with_steps(|steps, view| {
            let candidate = view.machine.candidate(host, queue, identity);
            candidate.map_or(Ok(()), |it| steps.admit(&it, caller, Clock.instant()))
        })
    }
}

impl Origin for Local<'_> {
    fn obstacle(&self) -> Option<String> {
        let (context, service) = (self.campaign.context, &self.campaign.candidate.service);
        let status = context.node.status();
        applications::obstacle(&context.node.view().machine, &status.name, service)
            .or_else(|| context.handovers.order_for(service))
    }

    fn next_action(&self, request: &mut StepRequest, now: Instant) -> StepAction {
        self.campaign.context.grants.with_steps(|steps, view| steps.decide(request, view, now))
    }

    /// To join again would undo a `DELETE` from another thread of the caller.
    async fn check_stays(&self, joined: Option<LeaseId>, until: Instant) -> Result<(), ApiError> {
        let Some(left_at) = self.open.left_at() else { return Ok(()) };

        // That `DELETE` may have overtaken this request's write.
        if joined.is_some() {
            let NamedCandidate { queue, identity, .. } = &self.campaign.candidate;
            let timeout = until.since(Clock.instant());
            release_entry(self.campaign.context, queue, identity, left_at, timeout).await?;
            self.campaign.unlist_host_if_last(timeout).await?;
        }
        Err(ApiError::step_refused(LEFT))
    }

    async fn after_write(&self, timeout: Span) -> Result<(), ApiError> {
        if self.open.left_at().is_some() {
            return Ok(());
        }
        self.campaign.context.grants.candidate_joined.notify_one();

        // The report precedes the first step, so that no drain overlooks a leader.
        self.campaign.list_host(timeout).await
    }

    async fn while_waiting(&self) {
        self.campaign.mark_host_as_standby().await;
    }
}
