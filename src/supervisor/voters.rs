//! Decides whether the cluster can spare this host, for a reboot or a reset after a failed stop.
//!
//! A host first records its intention, in its reboot slot or as the last reset, and then checks the
//! records of the others. So of two hosts that decide at once, at least one sees the other.

use quorumd_base::RESET_KEY;
use quorumd_client::messages::Reboots;
use quorumd_client::{Client, Code, Error, HexId, MemberRole, ReadOptions, Record, StatusAnswer};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::candidate::requirement::read_order;

/// A voter, as this host sees it.
pub struct Voter {
    pub name: String,
    pub is_up: bool,
}

/// Why a host wants to go down.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Downtime {
    Reboot,
    Reset,
}

/// The value of [`RESET_KEY`], which is deleted when the service runs again.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LastReset {
    pub(crate) service: String,
    pub(crate) host: String,
    pub(crate) lease: HexId,
}

/// Returns the other voters that are away, if the majority needs `host`.
pub fn needed_for_majority(
    host: &str,
    downtime: Downtime,
    voters: &[Voter],
    reboots: &Reboots,
) -> Option<Vec<String>> {
    let is_away = |voter: &&Voter| {
        !voter.is_up || reboots.rebooting.iter().any(|other| other.node == voter.name)
    };
    let others = voters.iter().filter(|voter| voter.name != host);
    let away: Vec<String> = others.filter(is_away).map(|voter| voter.name.clone()).collect();

    // One or two voters cannot spare any, but must be able to reboot.
    let spare = (voters.len().saturating_sub(1) / 2).max((downtime == Downtime::Reboot).into());
    let votes = voters.iter().any(|voter| voter.name == host);
    (votes && away.len() >= spare).then_some(away)
}

/// Returns the voters, or none if this host is a learner and so cannot cost the majority.
pub async fn survey(client: &Client, status: &StatusAnswer) -> Result<Vec<Voter>, Error> {
    let voters = status.members.iter().filter(|member| member.role != MemberRole::Learner);
    if voters.clone().all(|voter| voter.name != status.node) {
        return Ok(Vec::new());
    }

    // A voter that hangs keeps its connections, so each one must say that it is ready. Only an
    // administrator may request that.
    let mut hanging = match client.cluster().await {
        Err(error) if error.code() == Some(Code::Forbidden) => Vec::new(),
        cluster => cluster?.members,
    };
    hanging.retain(|member| !member.status.as_ref().is_some_and(|status| status.ready));

    let is_up = |name: &str| {
        status.links.iter().any(|link| link.name == name && link.connected)
            && hanging.iter().all(|member| member.name != name)
    };
    Ok(voters.map(|voter| Voter { name: voter.name.clone(), is_up: is_up(&voter.name) }).collect())
}

/// Returns the host that is about to reset itself. When its lease has ended, the host is visibly
/// down, or has stopped its service after all.
pub async fn resetting_host(client: &Client) -> Result<Option<String>, Error> {
    let record = read_order(client, RESET_KEY.as_bytes()).await?;
    let Some(LastReset { host, lease, .. }) = record.as_ref().and_then(parse) else {
        return Ok(None);
    };
    match client.lease(lease, &ReadOptions::default()).await {
        Err(error) if error.code() == Some(Code::LeaseNotFound) => Ok(None),
        Err(error) if error.code() != Some(Code::Forbidden) => Err(error),
        _ => Ok(Some(host)),
    }
}

pub(crate) fn parse<T: DeserializeOwned>(record: &Record) -> Option<T> {
    serde_json::from_slice(record.value.as_deref()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_voter_resets_itself_only_if_the_others_are_a_majority() {
        let may_reset = |count: usize, up: usize| {
            let voters = (0..count).map(|at| Voter { name: at.to_string(), is_up: at < up });
            let voters = Vec::from_iter(voters);
            needed_for_majority("0", Downtime::Reset, &voters, &Reboots::default()).is_none()
        };
        assert!(may_reset(0, 0) && may_reset(3, 3) && may_reset(5, 4));
        assert!(!may_reset(1, 1) && !may_reset(2, 2) && !may_reset(3, 2) && !may_reset(4, 3));
    }
}
