//! Serves a step to a candidate behind an agent, which remembers the steps and open requests.

use quorumd_base::Instant;
use quorumd_engine::replica::{AgentStep, CandidateLease, StepAction, StepRequest};
use quorumd_engine::state::{Lease, StateMachine};
use tokio::time::sleep;

use super::agent::{self, with_note};
use super::campaign::{Campaign, Decision, Origin, Reason};
use super::candidate::NamedCandidate;
use crate::api::services::applications::CHECK_OBSTACLE_EVERY;
use crate::sidecar::http::problem::ApiResult;
use crate::sidecar::protocol::{STEP_HEADER, StepNote, StepOrder, read_header};

pub(super) struct Relayed<'a> {
    campaign: &'a Campaign<'a>,
    order: StepOrder,
}

impl<'a> Relayed<'a> {
    pub(super) fn new(campaign: &'a Campaign<'a>, order: StepOrder) -> Self {
        Self { campaign, order }
    }

    /// Also tells a restarted agent if its candidate was only a standby, as a daemon would see.
    pub(super) async fn serve(&self, request: StepRequest) -> ApiResult {
        let campaign = self.campaign;
        let is_standby = || self.read_lease(Lease::awaits_first_step).unwrap_or(true);
        if self.order.is_resumed && is_standby() {
            campaign.context.wait_for_newest(&campaign.permit.requester(campaign.timeout)).await?;
            if is_standby() {
                let response = self.respond(request).await.unwrap_or_else(|error| {
                    campaign.with_leader(error).with_applied().into_response()
                });
                let note = read_header(response.headers(), STEP_HEADER).unwrap_or_default();
                return Ok(with_note(response, StepNote { has_not_led: true, ..note }));
            }
        }
        self.respond(request).await
    }

    async fn respond(&self, request: StepRequest) -> ApiResult {
        let campaign = self.campaign;
        let reason = match campaign.decide(self, request).await? {
            Decision::Granted(token) => {
                let describe = |machine: &StateMachine| {
                    CandidateLease::of(
                        token,
                        machine.entry_lease(&campaign.candidate.queue, token)?,
                    )
                };
                let lease = describe(&campaign.context.node.view().machine).map(Into::into);
                campaign.list_rule().await;
                return Ok(with_note(
                    campaign.grant(token),
                    StepNote { lease, ..StepNote::default() },
                ));
            }
            Decision::Refused(reason) => reason,
            // Only the agent sees its callers, so it decides this itself.
            Decision::InUse(in_use) => return Err(in_use.refusal()),
        };

        campaign.list_rule().await;
        let is_queued = self.read_lease(|_| ()).is_some();
        if !is_queued || !matches!(reason, Reason::Barred | Reason::Outdated(_)) {
            return campaign.refuse_later(self, reason).await;
        }

        // The agent must learn this soon, however long its caller would wait.
        let refusal = campaign.with_leader(campaign.refusal(self, reason)).with_applied();
        sleep(campaign.wait.min(CHECK_OBSTACLE_EVERY).as_duration()).await;
        Ok(with_note(refusal.into_response(), StepNote { must_leave: true, ..StepNote::default() }))
    }

    /// Returns `None` if the candidate is not in the queue.
    fn read_lease<T>(&self, read: impl FnOnce(&Lease) -> T) -> Option<T> {
        let node = &self.campaign.context.node;
        let NamedCandidate { queue, identity, .. } = &self.campaign.candidate;
        let host = node.owner();
        node.view().machine.candidate(host, queue, identity).map(|it| read(it.lease))
    }
}

impl Origin for Relayed<'_> {
    fn obstacle(&self) -> Option<String> {
        let context = self.campaign.context;
        agent::obstacle(context, &self.campaign.candidate.service, &context.node.view().machine)
    }

    fn next_action(&self, request: &mut StepRequest, now: Instant) -> StepAction {
        let node = &self.campaign.context.node;
        let step = AgentStep { agent: node.owner(), shorten: self.order.shorten.map(Into::into) };
        step.decide(request, &node.view(), now)
    }
}
