//! Takes this host's candidates out of their queues for a pause, a drain or a move, and when they
//! are silent or need a new token.

use std::convert::Infallible;
use std::sync::Arc;

use quorumd_base::{Span, limits};
use quorumd_client::messages::{ServiceId, ServiceKind};
use quorumd_engine::replica::Handover;
use quorumd_engine::state::Operation;
use tokio::task::JoinSet;

use crate::api::services::applications::{self, CHECK_OBSTACLE_EVERY};
use crate::api::shared::context::Context;
use crate::node::{Clock, sleep_at_most};

/// A host without candidates can still get one, from a request that has timed out.
const IDLE_PAUSE: Span = Span::from_secs(4);
/// The time that an operation gets to reach the leader.
const SENT_WITHIN: Span = Span::from_millis(500);

/// Runs as long as the API is served.
pub(crate) async fn hand_over(context: Arc<Context>) -> Infallible {
    loop {
        let (operations, pause) = due_operations(&context);

        // A host that is behind never learns the outcomes, and waiting would delay its releases.
        let is_behind = context.node.status().replica.why_behind().is_some();
        let timeout = if is_behind { SENT_WITHIN } else { limits::TIMEOUT_DEFAULT };

        // An operation that fails is due again in the next round.
        let mut submissions = JoinSet::new();
        for operation in operations {
            let node = context.node.clone();
            submissions.spawn(async move { node.submit(operation, None, timeout).await });
        }
        submissions.join_all().await;

        tokio::select! {
            () = sleep_at_most(pause.as_duration()) => {}
            () = context.candidate_joined.notified(), if pause == IDLE_PAUSE => {}
        }
    }
}

/// Returns the releases and reports to submit, and the time until the next round.
fn due_operations(context: &Context) -> (Vec<Operation>, Span) {
    let status = context.node.status();
    let host = &status.name;
    let mut operations = Vec::new();
    let mut pause = IDLE_PAUSE;

    context.with_steps(|steps, view| {
        let machine = &view.machine;
        let now = Clock.instant();
        steps.prune(machine);

        for candidate in machine.candidates(status.replica.node) {
            let name = String::from_utf8_lossy(&candidate.queue.name).into_owned();
            let service = ServiceId { kind: ServiceKind::Election, name };
            let obstacle = applications::obstacle(machine, host, &service)
                .or_else(|| context.handovers.order_for(&service));

            pause = pause.min(CHECK_OBSTACLE_EVERY);
            match steps.hand_over(&candidate, obstacle.as_deref(), machine, now) {
                Handover::Stay => {}
                Handover::At(end) => {
                    let left = end.since(now);
                    pause = pause.min(left);
                    operations.extend(applications::report_step_end(machine, host, &service, left));
                }
                Handover::Now(release) => operations.push(release),
            }
        }
    });
    (operations, pause)
}
