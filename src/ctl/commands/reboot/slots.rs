//! Takes and returns slots in the key of the cluster.

use std::time::{Duration, SystemTime};

use quorumd_client::Client;
use quorumd_client::messages::{Reboot, Reboots};
use quorumd_supervisor::exit::{Failure, UNAVAILABLE};
use quorumd_supervisor::voters::{self, Voter};
use quorumd_support::os::{kernel_boot_id, millis_since_1970};

use super::rules::{self, Decision};
use crate::json_key::JsonKey;

/// Maximum length in bytes of a group or an id.
pub(super) const LABEL_BYTES_MAX: usize = 253;

pub(super) fn key(client: &Client) -> JsonKey<'_> {
    JsonKey { client, name: Reboots::KEY.into() }
}

/// Sends one request for a slot for this host, whose id is the name of its node unless one is
/// given.
pub(super) async fn ask(
    client: &Client,
    id: Option<&str>,
    group: &str,
    within: Duration,
) -> Result<Decision, Failure> {
    let status = client.status().await?;
    if !status.ready {
        return Err(Failure::new(UNAVAILABLE, "this node is not ready: see `quorumctl status`"));
    }

    let mut voters = voters::survey(client, &status).await?;
    let host = Reboot {
        id: id.unwrap_or(&status.node).to_owned(),
        node: status.node.clone(),
        group: group.to_owned(),
        boot: kernel_boot_id()?,
        since_ms: now_ms(),
        within_ms: within.as_millis().try_into().unwrap_or(u64::MAX),
        no_jobs_until_ms: None,
    };

    let change = |reboots: &mut Reboots, voters: &[Voter]| {
        reboots.forget_removed(|name| status.members.iter().any(|member| member.name == name));
        rules::ask(reboots, &host, voters)
    };
    let decision = key(client).update(|reboots| change(reboots, &voters)).await?;

    // This is read after the slot was written, so that no reset can begin unnoticed.
    if decision == Decision::Granted
        && let Some(resetting) = voters::resetting_host(client).await?
    {
        voters.iter_mut().for_each(|voter| voter.is_up &= voter.name != resetting);
        return key(client).update(|reboots| change(reboots, &voters)).await;
    }
    Ok(decision)
}

/// Returns true if this host is about to reboot, and must leave jobs to the others.
pub(crate) async fn is_about_to_reboot(client: &Client) -> Result<bool, Failure> {
    // The user of a job may have no right to this key.
    let Ok(Reboots { mut rebooting, .. }) = key(client).read().await else { return Ok(false) };
    let boot = kernel_boot_id()?;

    // A time that is further ahead was written under a wrong clock.
    let now = now_ms();
    let is_in_force = |until| now < until && until < now + 2 * super::departure::NO_JOBS_MS;
    rebooting.retain(|it| it.boot == boot && it.no_jobs_until_ms.is_some_and(is_in_force));
    if rebooting.is_empty() {
        return Ok(false);
    }
    let node = client.status().await?.node;
    Ok(rebooting.iter().any(|it| it.node == node))
}

/// Returns the slot that this host has under an id as in [`ask`].
pub(super) async fn held(client: &Client, id: Option<&str>) -> Result<Option<Reboot>, Failure> {
    let node = client.status().await?.node;
    let reboots: Reboots = key(client).read().await?;
    Ok(reboots.rebooting.into_iter().find(|it| it.node == node && it.id == id.unwrap_or(&node)))
}

/// Ends the slots and the waits that match. Returns false if there was none.
pub(super) async fn release(
    client: &Client,
    matches: impl Fn(&Reboot) -> bool,
) -> Result<bool, Failure> {
    let change = |Reboots { rebooting, waiting, .. }: &mut Reboots| {
        let found = rebooting.iter().chain(&*waiting).any(&matches);
        rebooting.retain(|host| !matches(host));
        waiting.retain(|host| !matches(host));
        found
    };
    key(client).update(change).await
}

/// Accepts the names of groups that FleetLock allows.
pub(super) fn group_name(text: &str) -> Result<String, String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-".contains(&byte);
    if !(1..=LABEL_BYTES_MAX).contains(&text.len()) || !text.bytes().all(is_allowed) {
        return Err(format!(
            "a group name must have 1 to {LABEL_BYTES_MAX} letters, digits, dots and dashes"
        ));
    }
    Ok(text.to_owned())
}

pub(super) fn now_ms() -> u64 {
    millis_since_1970(SystemTime::now())
}
