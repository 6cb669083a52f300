//! Hands over the virtual IPs and the lease of a supervisor that was killed.
//!
//! The virtual IPs of a service without units still work, so they stay until a successor can take
//! them: while the daemon restarts, and until the next supervisor runs if no other host waits. They
//! only ever get a lifetime that the lease allows, so the guard may be killed at any point too.

use std::convert::Infallible;
use std::future::pending;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use quorumd_client::{BootInstant, Client, Error, StopCause, WriteOptions};
use tokio::time::{sleep, timeout};

use super::lease_note::{LeaseNote, Stage};
use crate::address::work::renew_leftovers;
use crate::address::{Renewal, interface_with};
use crate::runner::{RELEASE_WITHIN, SUPERVISOR_DIED};
use crate::unit::notes::RuntimeDir;

/// Pause between two requests to a daemon that restarts.
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// How long the virtual IPs wait for the next supervisor, which may never come.
const RESTART_WITHIN_SECONDS: u32 = 2;
/// How long the next supervisor keeps trying to revoke the lease.
const REVOKE_FOR: Duration = Duration::from_secs(24 * 60 * 60);

/// Who removes the virtual IPs and releases the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Handover {
    ByGuard,
    ByNextSupervisor,
}

/// Keeps the virtual IPs of a service without units until the cluster says whether a host waits.
pub(crate) async fn prepare_handover(client: &Client, notes: &RuntimeDir) -> Handover {
    let Some(note) = LeaseNote::orphaned(notes) else { return Handover::ByGuard };
    let Stage::Held(hold) = &note.stage else { return Handover::ByGuard };
    if are_absent(&note.ips) {
        return Handover::ByGuard;
    }

    // A host that wakes up from a pause must not keep what another host has by now.
    let limit = RELEASE_WITHIN.min(hold.valid_until().remaining());
    let response = tokio::select! {
        response = timeout(limit, lone_validity(client, &note)) => response,
        never = keep_addresses(notes, &note.ips, hold.valid_until()) => match never {},
    };
    let Ok(Ok(Some(valid_until))) = response else { return Handover::ByGuard };

    // This happens only once, so a supervisor that fails at each start keeps nothing.
    let note = LeaseNote { stage: Stage::Left(hold.clone()), ..note };
    let leave = || -> io::Result<Handover> {
        let Some(renewal) = Renewal::within(valid_until.remaining()) else {
            return Ok(Handover::ByGuard);
        };
        renew_leftovers(notes, &note.ips, renewal.seconds.min(RESTART_WITHIN_SECONDS))?;
        note.write(notes)?;
        Ok(Handover::ByNextSupervisor)
    };
    leave().unwrap_or(Handover::ByGuard)
}

/// Renews the virtual IPs for as long as the lease deadline allows.
async fn keep_addresses(
    notes: &RuntimeDir,
    ips: &[IpAddr],
    valid_until: BootInstant,
) -> Infallible {
    while let Some(renewal) = Renewal::within(valid_until.remaining())
        && renew_leftovers(notes, ips, renewal.seconds).is_ok()
    {
        sleep(renewal.again_after).await;
    }
    pending().await
}

/// Waits for the cluster. Returns the new lease deadline if the lease leads and nobody waits.
async fn lone_validity(client: &Client, note: &LeaseNote) -> Result<Option<BootInstant>, Error> {
    let request = async || -> Result<_, Error> {
        let view = client.election(&note.election).await?;
        let is_leader = view.leader.is_some_and(|leader| leader.lease == note.lease);
        if !is_leader || !view.candidates.is_empty() {
            return Ok(None);
        }
        Ok(Some(client.keep_alive(note.lease).await?.valid_until))
    };
    loop {
        match request().await {
            Err(error) if error.is_transient() => sleep(RETRY_PAUSE).await,
            response => return response,
        }
    }
}

/// Releases the lease of a killed supervisor that has left no units. While this host has one of the
/// virtual IPs, the lease is left to expire.
pub(crate) async fn release_leftover(client: &Client, notes: &RuntimeDir) {
    let Some(LeaseNote { ips, lease, stage, .. }) = LeaseNote::orphaned(notes) else { return };
    if !are_absent(&ips) {
        return;
    }

    let release = async {
        let (Stage::Held(hold) | Stage::Left(hold)) = stage else {
            return client.revoke_lease(lease, &WriteOptions::retrying(RELEASE_WITHIN)).await;
        };
        let cause = StopCause { text: SUPERVISOR_DIED.to_owned(), has_failed: true };
        client.adopt_hold(hold).release_with_cause(&cause).await
    };
    let response = timeout(RELEASE_WITHIN, release).await;
    if response.is_ok_and(|result| !result.is_err_and(|error| error.is_transient())) {
        return notes.forget_lease();
    }

    // This task ends with a guard, whose note then makes the next supervisor continue.
    let client = client.clone();
    let retrying = WriteOptions::retrying(REVOKE_FOR);
    tokio::spawn(async move { client.revoke_lease(lease, &retrying).await });
}

fn are_absent(ips: &[IpAddr]) -> bool {
    ips.iter().all(|ip| matches!(interface_with(*ip), Ok(None)))
}
