//! Tells a candidate that its host has stopped applying changes, and a holder when to yield there.
//!
//! Such a host sees no pause, drain or move. Its daemon requests them from the Raft leader and
//! shows them in its status (`api/services/behind.rs`), so a healthy holder need not stop on
//! suspicion. A host that is partitioned or has no daemon is not behind: there the lease decides.

use std::time::Duration;

use quorumd_client::messages::HealthNote;
use quorumd_client::messages::health::HealthCode;
use quorumd_client::{Client, Error, ServiceId, StatusAnswer};
use tokio::time::sleep;

use super::key_watch::watch_drains_until;
use super::requirement::Requirement;

/// How often a holder reads the status while its host is behind.
const CHECK_EVERY: Duration = Duration::from_millis(500);

/// Returns why this host is behind, if it is.
pub(crate) async fn reason(client: &Client) -> Result<Option<String>, Error> {
    let status = client.status().await?;

    // An agent leaves a member that is behind.
    Ok(reason_in(&status).filter(|_| !client.is_behind_agent()).map(str::to_owned))
}

/// Waits until the [`reason`] differs from `known`, and returns it.
pub(crate) async fn changed(client: &Client, known: Option<&str>) -> Option<String> {
    let check = async || Ok(Some(reason(client).await?).filter(|it| it.as_deref() != known));

    // Any watch reports that the host is behind or has caught up. Candidates may read this key.
    watch_drains_until(client, check).await
}

/// Waits until a holder must yield because of a change that its host has not applied. Returns why.
pub(crate) async fn must_yield(
    client: &Client,
    id: &ServiceId,
    requirements: &[Requirement],
) -> String {
    // Another host enters the queue of such a service only when it has what the service follows.
    let follows = requirements
        .iter()
        .any(|it| matches!(it, Requirement::HeldHere(_) | Requirement::KeyIs { .. }));
    let applies = |note: &&HealthNote| {
        note.code == HealthNote::HANDOVER_ORDERED
            || (follows && note.code == HealthNote::HANDOVER_WANTED)
    };

    loop {
        changed(client, None).await;
        while let Ok(status) = client.status().await
            && reason_in(&status).is_some()
        {
            let mut notes = status.notes.iter().filter(applies);
            if let Some(cause) = notes.find_map(|note| note.handover_cause(id)) {
                return cause.to_owned();
            }
            sleep(CHECK_EVERY).await;
        }
    }
}

fn reason_in(status: &StatusAnswer) -> Option<&str> {
    let note = status.health.iter().find(|note| HealthCode::of(note) == HealthCode::Behind)?;
    Some(&note.detail)
}
