//! `quorumctl once NAME --history`: when a job ran, where, for how long, and how it ended.

use jiff::SignedDuration;
use quorumd_supervisor::exit::{Failure, SUCCESS};
use quorumd_support::terminal::escaped;
use serde_json::json;

use super::runs::{Run, Runs, State};
use crate::json_key::JsonKey;
use crate::output::table;
use crate::session::Session;

pub(super) async fn show_history(session: &Session, key: &JsonKey<'_>) -> Result<u8, Failure> {
    // The lock comes first, because a run that ends in between would seem interrupted.
    let lock = session.client.lock_view(&key.name).await?;
    let Runs { time_zone, mut runs, .. } = key.read().await?;
    for run in runs.iter_mut().filter(|run| run.state == State::Running) {
        let has_place = lock.holders.iter().chain(&lock.waiters).any(|it| it.token == run.token);
        if !has_place && run.token <= lock.revision {
            run.state = State::Interrupted;
        }
    }
    let mut rows = vec![["DUE", "STARTED", "HOST", "TOOK", "STATUS"].map(str::to_owned).to_vec()];
    rows.extend(runs.iter().map(row));
    let page = if runs.is_empty() { "this job has never run".to_owned() } else { table(&rows) };
    session.output.print(&json!({ "time_zone": time_zone, "runs": runs }), page)?;
    Ok(SUCCESS)
}

fn row(run: &Run) -> Vec<String> {
    let took = run.duration_ms.map(|millis| match millis.cast_signed() {
        millis @ ..1_000 => SignedDuration::from_millis(millis),
        millis => SignedDuration::from_secs(millis / 1_000),
    });
    let took = took.map(|took| format!("{took:#}")).unwrap_or_default();
    let status = match run.state {
        State::Exited { status: SUCCESS } => "ok".to_owned(),
        State::Exited { status } => format!("failed with status {status}"),
        State::Interrupted => "interrupted".to_owned(),
        State::Running => "running".to_owned(),
        State::Skipped => "skipped".to_owned(),
    };
    let Run { due, started, node, .. } = run;
    vec![due.to_string(), format!("{started:.0}"), escaped(node.as_bytes()), took, status]
}
