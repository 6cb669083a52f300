//! The commands about services: `service` runs one, `services` lists all, and `move`, `drain` and
//! `undrain` decide where they run. `unmanage` leaves one to an operator.

pub(crate) mod addresses;
pub(crate) mod drain;
mod handover;
pub(crate) mod list;
pub(crate) mod manage;
pub(crate) mod moving;
pub(crate) mod run;

use std::time::Duration;

use quorumd_client::{CandidateState, Client, ReadOptions, ServiceView, ServicesAnswer};
use quorumd_supervisor::exit::{Failure, NOT_FOUND, USAGE};
use quorumd_support::terminal::escaped;

/// Pause between two polls of the list while a command waits for a change.
pub(super) const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Returns the current list of the cluster.
async fn read(client: &Client) -> Result<ServicesAnswer, Failure> {
    let response = client.services(&ReadOptions::default()).await;
    response.map_err(|error| Failure::from(error).into_read_failure())
}

/// Says when a service stops, if an application leads it and has a step outstanding.
pub(crate) fn outstanding_step(view: &ServiceView) -> Option<String> {
    let leader = view.leading_application()?;
    let text = format!("is still led on {} by {}", leader.host, leader.detail);
    (leader.state == CandidateState::Stopping).then(|| escaped(text.as_bytes()))
}

/// Returns the entry that is named by NAME or KIND/NAME.
fn find<'a>(all: &'a [ServiceView], name: &str) -> Result<&'a ServiceView, Failure> {
    let exact = all.iter().find(|it| it.id().to_string() == name);
    let found: Vec<&ServiceView> = all.iter().filter(|it| it.name == name).collect();
    match (exact, &found[..]) {
        (Some(one), _) | (None, &[one]) => Ok(one),
        (None, []) => {
            let message = format!("there is no service {name:?}: `quorumctl services` lists all");
            Err(Failure::new(NOT_FOUND, message))
        }
        (None, several) => {
            let ids: Vec<String> =
                several.iter().map(|it| format!("{:?}", it.id().to_string())).collect();
            Err(Failure::new(USAGE, format!("{name:?} is ambiguous: write {}", ids.join(" or "))))
        }
    }
}
