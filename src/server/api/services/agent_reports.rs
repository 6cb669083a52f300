//! Keeps the records of a rule (`rule_records.rs`) in step with the requests of its agents.
//!
//! The member does this, so it works for agents of every version. An agent changes only records of
//! its own rule, for names that the rule may use. A report is believed only from the holder.

use bytes::Bytes;
use quorumd_base::{AgentName, Priority, Span, limits};
use quorumd_client::messages::{
    CandidateState, CauseCode, EndReason, PastHolder, ServiceId, ServiceReport,
};
use quorumd_engine::state::{Condition, Operation, Record};

use super::facts::{Entry, queue_of, report_key};
use super::rule_records::{self, KINDS, LastRun, RECORDS_MAX, agent_of};
use super::{changed, departed, id_of};
use crate::api::context::Context;
use crate::api::rights::permit::use_queue;
use crate::api::rights::reservation;
use crate::node::{Consistency, Node};
use crate::sidecar::http::body;
use crate::sidecar::http::problem::{ApiError, ApiResult};
use crate::sidecar::http::request::ApiRequest;

/// Longest text in a record. Supervisors send no longer ones.
const TEXT_BYTES_MAX: usize = 512;

/// The record of one service, as the agent of a request may change it.
pub(crate) struct OwnRecord<'a> {
    context: &'a Context,
    host: &'a str,
    rule: String,
    id: &'a ServiceId,
    timeout: Span,
}

impl<'a> OwnRecord<'a> {
    /// Returns `None` for a local caller. The caller has checked that the rule may use the name.
    pub(crate) fn of(context: &'a Context, id: &'a ServiceId, timeout: Span) -> Option<Self> {
        let host = &context.agent.as_ref()?.name;
        let rule = AgentName::parse(host)?.without_host().to_string();
        Some(Self { context, host, rule, id, timeout })
    }

    /// Adds the record if it is missing. Elections must go on without it, so a failure is left to a
    /// later request. Each step calls this, and usually pays for one lookup.
    pub(crate) async fn list(&self) {
        if self.stored().is_some() {
            return;
        }

        let new_records = &self.context.new_records;
        let prefix = rule_records::prefix(&self.rule, self.id.kind);
        if !new_records.is_worth_trying(&prefix, &self.key()) {
            return;
        }

        // During a pause, a step is refused before the leader could check the reservations.
        let is_free =
            queue_of(self.id).is_some_and(|it| reservation::is_free(self.context, &use_queue(&it)));

        // On the heap, the write does not enlarge the future of every step.
        if is_free && Box::pin(self.write(Bytes::new(), Condition::Absent)).await.is_err() {
            new_records.note_refusal(prefix);
        }
    }

    /// Removes the record after an orderly stop, unless the rule has another candidate. The view
    /// must be current.
    pub(crate) async fn unlist_if_last(&self) -> Result<(), ApiError> {
        let node = self.member();
        let has_candidates = || rule_records::is_in_queue(&node, &self.rule, self.id);
        if self.stored().is_none() || has_candidates() {
            return Ok(());
        }
        node.submit(super::delete(&self.rule, self.id), None, self.timeout).await?;

        // A candidate that has joined meanwhile has still seen the record.
        if self.id.kind.fails_over() && has_candidates() {
            self.list().await;
        }
        departed::record(&node, &self.rule, self.id, self.timeout).await;
        Ok(())
    }

    async fn report(&self, report: ServiceReport) -> Result<(), ApiError> {
        use CandidateState::{Running, Starting, Stopping};
        let is_at_work = matches!(report.state, Running | Starting | Stopping);
        if self.id.kind.fails_over() {
            self.list().await;
            if !is_at_work || self.stored().is_none() {
                return Ok(());
            }
        }

        let run = LastRun { host: self.host.to_owned(), report };
        if self.stored().as_ref().and_then(LastRun::of).as_ref() == Some(&run) {
            return Ok(());
        }

        // Another member may have granted the lock.
        self.context.node.barrier(Consistency::Linearizable, self.timeout).await?;
        let stored = self.stored();
        let unchanged =
            stored.as_ref().map_or(Condition::Absent, |it| Condition::ModRevision(it.mod_revision));
        let last = stored.as_ref().and_then(LastRun::of);
        let has_begun = last.is_some_and(|it| it.host == self.host && it.report.state == Running);

        let condition = match (self.is_holder(), is_at_work) {
            // The end of a job is not reported again, so a late report of its start must lose.
            (true, false) => Condition::None,
            (true, true) => unchanged,
            // A job that has lost its lock may say how it has ended, until the next run begins.
            (false, false) if has_begun => unchanged,
            (false, _) => return Ok(()),
        };
        let value = serde_json::to_vec(&run).expect("the types of the API can be serialized");
        self.write(value.into(), condition).await
    }

    /// Only the first holder of a semaphore counts, or they would keep overwriting each other.
    fn is_holder(&self) -> bool {
        let machine = &self.context.node.view().machine;
        let first = queue_of(self.id).and_then(|queue| machine.listed_holders(&queue).next());
        first.and_then(|first| agent_of(machine, &first)).as_deref() == Some(self.host)
    }

    /// A condition that is not met is no error, because another request has then written the key.
    async fn write(&self, value: Bytes, condition: Condition) -> Result<(), ApiError> {
        let (rule, kind) = (&self.rule, self.id.kind);
        let node = self.member();
        let reserve = || {
            let prefix = rule_records::prefix(rule, kind);
            let room = self.context.new_records.reserve(&node, &prefix, self.key(), RECORDS_MAX);
            room.ok_or_else(|| {
                ApiError::too_many(format!(
                    "{RECORDS_MAX} {kind}s of {rule} are listed, which is the limit: run \
                     `quorumctl services remove` on a member"
                ))
            })
        };
        let _room = self.stored().is_none().then(reserve).transpose()?;

        let put = Operation::Put { key: self.key(), value, lease: None, condition };
        node.submit(put, None, self.timeout).await?;
        Ok(())
    }

    fn key(&self) -> Bytes {
        report_key(&self.rule, self.id)
    }

    fn stored(&self) -> Option<Record> {
        rule_records::get(&self.context.node, &self.rule, self.id)
    }

    /// An agent may write no reserved key, so the member writes in its own name.
    fn member(&self) -> Node {
        self.context.services.host.node().with_priority(Priority::Application)
    }
}

/// Returns the last holders of a service that is down, the newest first. They tell a crash from an
/// orderly stop.
pub(crate) fn history_if_down(node: &Node, id: &ServiceId) -> Option<Vec<PastHolder>> {
    let status = node.status();
    let view = node.view();
    if !id.kind.fails_over() || view.machine.queue_length(&queue_of(id)?) > 0 {
        return None;
    }
    let entry = Entry::read(id.clone(), Vec::new(), &view, &status);
    entry.lacks_holder().then_some(entry.history)
}

/// `PUT /v1/reports/{kind}/{name}` from an agent
pub(super) async fn put(context: &Context, request: ApiRequest) -> ApiResult {
    let max = limits::SERVICE_REPORT_BYTES_MAX;
    if let Some((id, timeout)) = permitted(context, &request)?
        && let Some(record) = OwnRecord::of(context, &id, timeout)
    {
        record.report(confined(body::json(request.body, max).await?)).await?;
    } else {
        body::read(request.body, max, "the request").await?;
    }
    Ok(changed(context, Vec::new()))
}

/// `DELETE /v1/reports/{kind}/{name}` from an agent
pub(super) async fn delete(context: &Context, request: ApiRequest) -> ApiResult {
    if let Some((id, timeout)) = permitted(context, &request)?
        && let Some(record) = OwnRecord::of(context, &id, timeout)
    {
        context.node.barrier(Consistency::Linearizable, timeout).await?;

        // A supervisor also withdraws when its command has failed, or has lost its lease.
        let was_stopped = |last: &PastHolder| {
            last.end == EndReason::Released && last.cause_code != Some(CauseCode::RenewedLate)
        };
        let history = history_if_down(&context.node, &id).unwrap_or_default();
        if history.first().is_none_or(was_stopped) {
            record.unlist_if_last().await?;
        }
    }
    Ok(changed(context, Vec::new()))
}

/// Returns the service and the time limit, or `None` if the report is accepted and dropped. A file
/// set, for example, concerns one host, and nothing would remove it when that pod has gone.
fn permitted(
    context: &Context,
    request: &ApiRequest,
) -> Result<Option<(ServiceId, Span)>, ApiError> {
    let id = id_of(request).ok().filter(|id| KINDS.contains(&id.kind));
    let Some((queue, id)) = id.as_ref().and_then(queue_of).zip(id) else { return Ok(None) };
    if queue.name.len() > limits::NAME_BYTES_MAX {
        return Err(ApiError::too_large("the name", limits::NAME_BYTES_MAX, "bytes"));
    }

    context.permit(&request.subject, vec![use_queue(&queue)])?;
    Ok(Some((id, request.params(&[])?.timeout()?)))
}

/// Shortens the texts, and drops what would refer to other services, virtual IPs or service files.
fn confined(mut report: ServiceReport) -> ServiceReport {
    let of_failure = report.failure.iter_mut().map(|failure| &mut failure.detail);
    for text in of_failure.chain([&mut report.detail]) {
        text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
    }
    report.conflict = None;
    report.follows = None;
    report.file = None;
    report.needed_ttl = None;
    report
}
