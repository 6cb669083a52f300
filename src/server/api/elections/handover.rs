//! Takes this host's candidates out of their queues for a pause, a drain or a move, and when they
//! have exited, are silent or need a new token.

use std::convert::Infallible;
use std::sync::Arc;

use quorumd_base::Span;
use quorumd_client::messages::{ServiceId, ServiceKind};
use quorumd_engine::replica::Handover;
use quorumd_engine::state::Operation;

use crate::api::context::Context;
use crate::api::services::applications::{self, CHECK_OBSTACLE_EVERY};
use crate::node::{Clock, sleep_at_most};

/// A host without candidates can still get one, from a request that has timed out.
const IDLE_PAUSE: Span = Span::from_secs(4);

/// Runs as long as the API is served.
pub(crate) async fn hand_over(context: Arc<Context>) -> Infallible {
    loop {
        let (operations, pause) = due_operations(&context);
        context.grants.submit_all(operations).await;

        tokio::select! {
            () = sleep_at_most(pause.as_duration()) => {}
            () = context.grants.candidate_exited.notified() => {}
            () = context.grants.candidate_joined.notified(), if pause == IDLE_PAUSE => {}
        }
    }
}

/// Returns the releases and reports to submit, and the time until the next round.
fn due_operations(context: &Context) -> (Vec<Operation>, Span) {
    let status = context.node.status();
    let host = &status.name;
    let mut operations = Vec::new();
    let mut pause = IDLE_PAUSE;

    context.grants.with_steps(|steps, view| {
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
