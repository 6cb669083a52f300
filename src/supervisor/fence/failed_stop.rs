//! Decides whether a host that cannot stop a service resets itself, so that the service can move.
//!
//! The host still renews its lease, so this is about availability, and any doubt means no reset.
//! All services share one key that records the last such reset. Storage that hangs under all hosts
//! therefore costs one host, and two voters cannot each rely on the other to stay up.

use std::time::Duration;

use quorumd_base::RESET_KEY;
use quorumd_client::messages::Reboots;
use quorumd_client::{
    CandidateState, Client, DeleteOptions, Error, HexId, PutCondition, PutOptions, ReadOptions,
    ServiceId, ServiceState,
};
use tokio::time::sleep;

use crate::candidate::requirement::Requirement;
use crate::voters::{self, Downtime, LastReset, needed_for_majority, parse};

const RETRY_PAUSE: Duration = Duration::from_secs(1);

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
pub(crate) async fn reserve_reset(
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
    let voters = voters::survey(client, &status).await?;
    let check_majority = async || {
        let reboots = client.get(Reboots::KEY).await?.as_ref().and_then(parse).unwrap_or_default();
        match needed_for_majority(&status.node, Downtime::Reset, &voters, &reboots) {
            Some(_) => Err(Objection::NeededForMajority),
            None => Ok(()),
        }
    };
    check_majority().await?;

    let reset = LastReset { service: id.to_string(), host: status.node.clone(), lease };
    let value = serde_json::to_vec(&reset).expect("it consists of texts");
    let condition =
        record.map_or(PutCondition::Absent, |it| PutCondition::Revision(it.mod_revision));
    client.put_with(RESET_KEY, value, &PutOptions { condition, ..PutOptions::default() }).await?;

    // A reboot may have got its slot meanwhile, and would wait for this record.
    let verdict = check_majority().await;
    if verdict.is_err() {
        forget_reset(client, id).await;
    }
    verdict
}

/// Allows the next reset, if the last one was for this service.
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
