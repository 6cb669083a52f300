//! Decides whether a host that cannot stop a service resets itself, so that the service can move.
//!
//! The host still renews its lease, so this is about availability, and any doubt means no reset.
//! All services share one key that records the last such reset. Storage that hangs under all hosts
//! therefore costs one host, and two voters cannot each rely on the other to stay up.

use std::time::Duration;

use quorumd_client::messages::Reboots;
use quorumd_client::{
    CandidateState, Client, DeleteOptions, Error, HexId, MemberRole, PutCondition, PutOptions,
    ReadOptions, Record, ServiceId, ServiceState, StatusAnswer,
};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::candidate::requirement::Requirement;

/// The key that records the last reset of a host.
pub const RESET_KEY: &str = "quorumd-reset";
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The value of [`RESET_KEY`], which is deleted when the service runs again.
#[derive(Debug, Serialize, Deserialize)]
struct LastReset {
    service: String,
    host: String,
    lease: HexId,
}

/// Why the host is not reset.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Objection {
    #[error("the service is paused")]
    Paused,
    #[error("no standby could take over")]
    NoStandby,
    #[error("the cluster needs it for its majority")]
    NeededForMajority,
    #[error("{service} has not run since {host} was reset")]
    EarlierReset { service: String, host: String },
    #[error("a request has failed: {0}")]
    Unknown(#[from] Error),
}

/// Records in the cluster that this host resets itself, unless there is an objection.
pub(crate) async fn claim_reset(
    client: &Client,
    id: &ServiceId,
    lease: HexId,
) -> Result<(), Objection> {
    // This is read first, so that the write below fails if another host decides meanwhile.
    let record = client.get(RESET_KEY).await?;

    for name in id.pause_names() {
        if Requirement::NotPaused(name.into()).unmet(client).await?.is_some() {
            return Err(Objection::Paused);
        }
    }

    let services = client.services(&ReadOptions::default()).await?.services;
    let mut hosts = services.iter().filter(|it| it.id() == *id).flat_map(|it| &it.candidates);
    if !hosts.any(|host| host.state == CandidateState::Standby) {
        return Err(Objection::NoStandby);
    }

    // The record may be our own after a lost response, or outlive its service.
    if let Some(LastReset { service, host, lease: its_lease }) = record.as_ref().and_then(parse)
        && its_lease != lease
        && let Some(view) = services.iter().find(|view| view.id().to_string() == service)
        && (view.state != ServiceState::Running || view.hosts.contains(&host))
    {
        return Err(Objection::EarlierReset { service, host });
    }

    let status = client.status().await?;
    if !majority_survives(&voters(client, &status).await?) {
        return Err(Objection::NeededForMajority);
    }

    let reset = LastReset { service: id.to_string(), host: status.node, lease };
    let value = serde_json::to_vec(&reset).expect("it consists of texts");
    let condition =
        record.map_or(PutCondition::Absent, |it| PutCondition::Revision(it.mod_revision));
    client.put_with(RESET_KEY, value, &PutOptions { condition, ..PutOptions::default() }).await?;
    Ok(())
}

/// Allows the next reset, if the last one was for this service, which now runs.
pub(crate) async fn forget_reset(client: &Client, id: &ServiceId) {
    let attempt = async || {
        let Some(record) = client.get(RESET_KEY).await? else { return Ok(()) };
        if parse::<LastReset>(&record).is_some_and(|reset| reset.service == id.to_string()) {
            let if_revision = Some(record.mod_revision);
            client
                .delete_with(RESET_KEY, &DeleteOptions { if_revision, ..DeleteOptions::default() })
                .await?;
        }
        Ok::<(), Error>(())
    };
    while attempt().await.is_err_and(|error| error.is_transient()) {
        sleep(RETRY_PAUSE).await;
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Voter {
    ThisHost,
    Up,
    /// It is down, hangs, or has a reboot slot.
    Away,
}

/// Returns the voters, or none if this host is a learner and so cannot cost the majority.
async fn voters(client: &Client, status: &StatusAnswer) -> Result<Vec<Voter>, Error> {
    let voters = status.members.iter().filter(|member| member.role != MemberRole::Learner);
    let names: Vec<&String> = voters.map(|member| &member.name).collect();
    if !names.contains(&&status.node) {
        return Ok(Vec::new());
    }

    // A voter that hangs keeps its connections, so each one must say that it is ready.
    let mut ready = client.cluster().await?.members;
    ready.retain(|member| member.status.as_ref().is_some_and(|status| status.ready));
    let reboots = client.get(Reboots::KEY).await?;
    let reboots: Reboots = reboots.as_ref().and_then(parse).unwrap_or_default();
    ready.retain(|member| reboots.rebooting.iter().all(|slot| slot.node != member.name));

    let classify = |name: &String| {
        if *name == status.node {
            Voter::ThisHost
        } else if ready.iter().any(|member| member.name == *name) {
            Voter::Up
        } else {
            Voter::Away
        }
    };
    Ok(names.into_iter().map(classify).collect())
}

fn majority_survives(voters: &[Voter]) -> bool {
    let up = voters.iter().filter(|&&voter| voter == Voter::Up).count();
    !voters.contains(&Voter::ThisHost) || up > voters.len() / 2
}

fn parse<T: serde::de::DeserializeOwned>(record: &Record) -> Option<T> {
    serde_json::from_slice(record.value.as_deref()?).ok()
}

#[cfg(test)]
mod tests {
    use super::Voter::{Away, ThisHost, Up};
    use super::*;

    #[test]
    fn a_voter_resets_itself_only_if_the_others_are_a_majority() {
        assert!(majority_survives(&[]));
        assert!(majority_survives(&[ThisHost, Up, Up]));
        assert!(majority_survives(&[ThisHost, Up, Up, Up, Away]));

        assert!(!majority_survives(&[ThisHost]));
        assert!(!majority_survives(&[ThisHost, Up]));
        assert!(!majority_survives(&[ThisHost, Up, Away]));
        assert!(!majority_survives(&[ThisHost, Up, Up, Away]));
    }
}
