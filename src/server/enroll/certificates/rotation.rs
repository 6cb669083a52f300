//! Replaces the CA of a running cluster, in three phases.
//!
//! ```text
//! trust    every member trusts the old and the new CA
//! issue    the new CA signs; every member gets a new certificate at once
//! retire   every member stops trusting the old CA
//! ```
//!
//! A phase ends when every member has reported in `_ca/nodes/<name>` that it has finished. So a
//! member that is down delays the rotation, and the status names it. The phase is stored in
//! `_ca/rotation`. The new key is in a file on the member that started the rotation. Each step can
//! be repeated after a crash.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use quorumd_base::{Revision, log};
use quorumd_support::os::millis_since_1970;
use tokio::sync::watch;
use tokio::task::block_in_place;
use tokio::time::sleep;

use super::keyring::Keyring;
use super::{renew, tokens};
use crate::enroll::members::joins;
use crate::enroll::state::error::EnrollError;
use crate::enroll::state::options::{EnrollOptions, LiveOptions};
use crate::enroll::state::records::{
    AUTHORITY, JOINS, JoinRecord, NODES, NodeRecord, Phase, ROTATION, RotationRecord, SIGNERS,
    SignerRecord,
};
use crate::enroll::state::store::{Change, Stored, find, list, wait_until_current};
use crate::node::{Node, NodeStatus, sleep_at_most};
use crate::pki::{Credentials, Pin, is_signed_successor, read_pem, replace_file};

/// Wait between two checks of the rotation.
const POLL_INTERVAL: Duration = Duration::from_millis(400);
/// The same wait while there is no rotation, and this node has nothing to report.
const IDLE_INTERVAL: Duration = Duration::from_secs(2);
/// Wait after a step has failed.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Does this node's part of every rotation, and keeps the reason why its last attempt failed in
/// `failure`. Never returns.
pub(crate) async fn follow(
    node: Node,
    keyring: Arc<Keyring>,
    options: LiveOptions,
    failure: watch::Sender<Option<String>>,
) {
    let own_key = format!("{NODES}{}", node.status().name);
    loop {
        if node.status().replica.ready {
            let options = options.borrow().clone();
            let done = async {
                // A renewal may fail only because this node has not reported its first key yet.
                let updated = update_certificates(&node, &keyring, &options).await;
                updated.and(report(&node, &own_key).await)?;
                start_next_phase(&node, &keyring).await
            };
            let reason = done.await.err();
            failure.send_replace(reason.clone());
            if let Some(reason) = reason {
                log::warn!(reason, "cannot update certificates; retrying");
                sleep(RETRY_DELAY).await;
            }
        }

        // With certificates from elsewhere, the cluster has no CA and there is nothing to report.
        let has_no_ca =
            options.borrow().renewed.is_none() && list::<SignerRecord>(&node, SIGNERS).is_empty();
        let is_reported = has_no_ca || find::<NodeRecord>(&node, &own_key).is_some();
        let is_idle = is_reported && find::<RotationRecord>(&node, ROTATION).is_none();
        sleep_at_most(if is_idle { IDLE_INTERVAL } else { POLL_INTERVAL }).await;
    }
}

/// Returns the pin of the CA that may sign now, or `None` if the CA was never replaced.
pub(crate) fn pin_in_force(node: &Node) -> Option<String> {
    let rotation = find::<RotationRecord>(node, ROTATION).map(|found| found.record);
    match rotation {
        Some(rotation) if rotation.phase != Phase::Trust => Some(rotation.new_pin),
        _ => find::<SignerRecord>(node, AUTHORITY).map(|found| found.record.pin),
    }
}

/// Returns true if this CA was replaced. One that was added to the trusted roots after the current
/// CA stands in for its lost key (`quorumd new-authority`).
pub(super) fn is_former_ca(node: &Node, ca: Pin) -> bool {
    let in_force = pin_in_force(node).and_then(|pin| Pin::parse(&pin));
    in_force.is_some_and(|pin| pin != ca && !node.tls().credentials().trusts_after(ca, pin))
}

/// Returns the members that have announced a current key. The record of a former key stays until
/// its member deletes it, which can be after the end of the rotation.
pub(crate) fn current_signers(node: &Node) -> Vec<(String, Stored<SignerRecord>)> {
    let mut signers = list::<SignerRecord>(node, SIGNERS);
    signers.retain(|(_, it)| Pin::parse(&it.record.pin).is_some_and(|ca| !is_former_ca(node, ca)));
    signers
}

/// Updates the trusted CAs for the current phase, and gets a certificate of the current
/// CA.
async fn update_certificates(
    node: &Node,
    keyring: &Keyring,
    options: &EnrollOptions,
) -> Result<(), String> {
    let Some(own) = &options.renewed else { return Ok(()) };
    let Some(Stored { record: rotation, .. }) = find::<RotationRecord>(node, ROTATION) else {
        return Ok(());
    };
    let is_new = |credentials: &Credentials| {
        credentials.issuer().is_some_and(|pin| pin.to_string() == rotation.new_pin)
    };

    let read = |file| block_in_place(|| read_pem(file)).map_err(|error| error.to_string());
    let trusted = read(&options.roots)?;
    let pins: Vec<String> = Pin::of_pem(&trusted).iter().map(Pin::to_string).collect();
    let wanted = match rotation.phase {
        Phase::Issue | Phase::Trust if !pins.contains(&rotation.new_pin) => {
            Some(format!("{}\n{}", trusted.trim_end(), rotation.new_pem))
        }
        Phase::Retire if pins.contains(&rotation.old_pin) => {
            is_new(&node.tls().credentials()).then(|| rotation.new_pem.clone())
        }
        _ => None,
    };

    if let Some(wanted) = wanted {
        check_successor(&rotation, &trusted)?;
        let pair = read(own)?;
        let credentials = Credentials::from_pem(&pair, &pair, &wanted, SystemTime::now());
        let credentials = credentials.map_err(|error| error.to_string())?;
        node.tls().accepts(&credentials).map_err(|error| error.to_string())?;
        let replaced = block_in_place(|| replace_file(&options.roots, 0o644, &wanted));
        replaced.map_err(|error| error.to_string())?;
        node.tls().replace(&credentials).map_err(|error| error.to_string())?;
        log::info!(phase = ?rotation.phase, "trusted authorities updated");
    }

    if rotation.phase != Phase::Trust && !is_new(&node.tls().credentials()) {
        renew::renew(node, keyring, own, &options.roots).await?;
    }
    Ok(())
}

/// Refuses a new CA that no trusted CA has signed. Otherwise write access to the
/// record would be enough to replace the CA.
fn check_successor(rotation: &RotationRecord, trusted_pem: &str) -> Result<(), String> {
    let RotationRecord { new_pin, new_pem, signature, .. } = rotation;
    let pins: Vec<String> = Pin::of_pem(new_pem).iter().map(Pin::to_string).collect();
    if pins != [new_pin.clone()] {
        return Err("the new authority is not trusted: its certificate does not match the pin in \
                    the record of the rotation"
            .to_owned());
    }
    if !is_signed_successor(trusted_pem, new_pem, signature) {
        return Err("the new authority is not trusted: no trusted authority has signed it; if \
                    nobody has run `quorumctl ca rotate`, an attacker may control a member"
            .to_owned());
    }
    Ok(())
}

/// Keeps the record `_ca/nodes/<name>` up to date. Does nothing in a cluster without a CA
/// of its own: nobody reads the record there, and only requests of callers should create revisions.
async fn report(node: &Node, key: &str) -> Result<(), String> {
    // A report must not overtake the record of a stop.
    if node.is_draining() {
        return Ok(());
    }
    // An outdated record would make this node's certificate look like that of another host.
    let reported = find::<NodeRecord>(node, key).map(|found| found.record);
    if reported.is_none() && list::<SignerRecord>(node, SIGNERS).is_empty() {
        return Ok(());
    }
    let record = own_record(node);
    if reported.as_ref() == Some(&record) {
        return Ok(());
    }
    let made = Change::default().put(key, &record).submit_to(node).await;
    made.map(drop).map_err(|error| error.to_string())
}

/// Returns what this node has to report while it runs.
pub(crate) fn own_record(node: &Node) -> NodeRecord {
    let credentials = node.tls().credentials();
    let first_key = credentials.first_key();
    NodeRecord {
        trusts: credentials.trusted().iter().map(Pin::to_string).collect(),
        issuer: credentials.issuer().map(|pin| pin.to_string()),
        not_after_ms: millis_since_1970(credentials.not_after()),
        node: first_key.map(|_| node.status().replica.node.get()),
        first_key: first_key.map(|pin| pin.to_string()),
        not_before_ms: Some(millis_since_1970(credentials.not_before())),
        stopped: false,
    }
}

/// Starts the next phase when all members have finished the current one, or when an operator ends
/// it by force. Only the node with the new key does this.
async fn start_next_phase(node: &Node, keyring: &Keyring) -> Result<(), String> {
    let status = node.status();
    let Some(Stored { record: mut rotation, revision }) = find::<RotationRecord>(node, ROTATION)
    else {
        return Ok(());
    };
    if rotation.by != status.name {
        return Ok(());
    }

    if has_lost_key(&status, keyring, &rotation) {
        return Err("it has lost the new key: run `quorumctl ca rotate` again there".to_owned());
    }
    if rotation.phase == Phase::Issue {
        tokens::revoke_before(node, revision).await.map_err(|error| error.to_string())?;
    }
    if !waiting(node, &status, &rotation).is_empty() && !rotation.force {
        return Ok(());
    }

    let change = Change::default().only_if(ROTATION, revision);
    let next = match rotation.phase {
        Phase::Trust => Some(Phase::Issue),
        Phase::Issue => Some(Phase::Retire),
        Phase::Retire => None,
    };
    let change = match next {
        Some(phase) => {
            if phase == Phase::Issue {
                block_in_place(|| keyring.activate())?;
            }
            let authority = SignerRecord { pin: rotation.new_pin.clone() };
            rotation.phase = phase;
            rotation.force = false;
            // The regular announcement may come after the end of the rotation. A token that is
            // created meanwhile would name the old CA.
            let signer = format!("{SIGNERS}{}", status.name);
            change.put(ROTATION, &rotation).put(AUTHORITY, &authority).put(&signer, &authority)
        }
        None => {
            block_in_place(|| keyring.promote())?;
            change.delete(ROTATION)
        }
    };

    let made = change.submit_to(node).await.map_err(|error| error.to_string())?;
    if made {
        log::info!(now = ?next, "the rotation of the authority has advanced");
    }
    Ok(())
}

/// Returns true if the new key is gone before it has signed anything, so that the rotation can only
/// begin again.
fn has_lost_key(status: &NodeStatus, keyring: &Keyring, rotation: &RotationRecord) -> bool {
    let is_lost = match rotation.by == status.name {
        true => !keyring.has_next(&rotation.new_pin),
        false => status.replica.members.iter().all(|member| member.name != rotation.by),
    };
    rotation.phase == Phase::Trust && is_lost
}

/// Returns the members and joining hosts that have not finished the current phase.
pub(crate) fn waiting(
    node: &Node,
    status: &NodeStatus,
    rotation: &RotationRecord,
) -> BTreeSet<String> {
    let names: BTreeSet<String> =
        status.replica.members.iter().map(|member| member.name.clone()).collect();
    let joining = list::<JoinRecord>(node, JOINS).into_iter().map(|(name, _)| name);
    let is_done = |name: &String| {
        let found = find::<NodeRecord>(node, &format!("{NODES}{name}"));
        found.is_some_and(|found| rotation.is_done(&found.record))
    };
    names.iter().cloned().chain(joining).filter(|name| !is_done(name)).collect()
}

/// Creates the next CA and starts the rotation.
pub(crate) async fn begin(node: &Node, keyring: &Keyring) -> Result<(), EnrollError> {
    wait_until_current(node).await?;
    let status = node.status();
    let signer = keyring.signer(node, &status);
    let current = find::<RotationRecord>(node, ROTATION);
    // A key that stands in for a lost one takes over a rotation that nobody can end any more.
    let stands_in = |rotation: &RotationRecord| {
        let pin = signer.as_ref().map(|signer| signer.pin().to_string());
        pin.is_some_and(|pin| pin != rotation.old_pin && pin != rotation.new_pin)
    };
    let is_abandoned = |it: &RotationRecord| stands_in(it) || has_lost_key(&status, keyring, it);
    if current.as_ref().is_some_and(|current| !is_abandoned(&current.record)) {
        let sentence = "a rotation is already in progress: see `quorumctl ca status`";
        return Err(EnrollError::Unmet(sentence.to_owned()));
    }
    let Some(signer) = signer else {
        return Err(EnrollError::Unmet(
            "this node does not hold the key of the authority: run the command on one that does \
             (`quorumctl ca status` lists them)"
                .to_owned(),
        ));
    };
    let prepared = block_in_place(|| keyring.prepare(&status.cluster_name));
    let (new_pin, new_pem) = prepared.map_err(EnrollError::Unmet)?;
    let signature = signer
        .sign_successor(&new_pem)
        .map_err(|error| EnrollError::Unmet(format!("cannot sign the new authority: {error}")))?;

    // A pending host would stall the rotation, and then get a certificate of the new CA.
    tokens::revoke_permanent(node).await?;
    joins::cancel(node, joins::not_added(node)).await?;

    let rotation = RotationRecord {
        old_pin: signer.pin().to_string(),
        new_pin: new_pin.to_string(),
        new_pem,
        signature,
        phase: Phase::Trust,
        by: status.name.clone(),
        force: false,
    };
    let revision = current.map_or(Revision(0), |current| current.revision);
    let change = Change::default().only_if(ROTATION, revision).put(ROTATION, &rotation);
    if !change.submit_to(node).await? {
        let sentence = "another rotation has just started: see `quorumctl ca status`";
        return Err(EnrollError::Unmet(sentence.to_owned()));
    }
    log::info!(new = %rotation.new_pin, "the rotation of the authority has started");
    Ok(())
}

/// Ends the current phase without waiting for the remaining members.
pub(crate) async fn force(node: &Node) -> Result<(), EnrollError> {
    wait_until_current(node).await?;
    let Some(Stored { mut record, revision }) = find::<RotationRecord>(node, ROTATION) else {
        return Err(EnrollError::Unmet("no rotation is in progress".to_owned()));
    };
    record.force = true;
    let change = Change::default().only_if(ROTATION, revision).put(ROTATION, &record);
    if !change.submit_to(node).await? {
        let sentence = "the rotation has changed meanwhile: see `quorumctl ca status`";
        return Err(EnrollError::Unmet(sentence.to_owned()));
    }
    log::warn!(phase = ?record.phase, "a phase of the rotation was ended by force");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{Phase, RotationRecord, check_successor};
    use crate::pki::Authority;

    #[test]
    fn only_a_successor_signed_by_a_trusted_authority_is_accepted() {
        let [old, new, other] = [(); 3].map(|()| Authority::create("blue").unwrap());
        let record = |by: &Authority, signed: &Authority, pinned: &Authority| RotationRecord {
            old_pin: old.pin().to_string(),
            new_pin: pinned.pin().to_string(),
            new_pem: signed.certificate_pem().to_owned(),
            signature: by.sign_successor(signed.certificate_pem()).unwrap(),
            phase: Phase::Trust,
            by: "web1".to_owned(),
            force: false,
        };
        let trusted = old.certificate_pem();
        assert_eq!(check_successor(&record(&old, &new, &new), trusted), Ok(()));
        let both = format!("{}{trusted}", new.certificate_pem());
        assert_eq!(check_successor(&record(&old, &new, &new), &both), Ok(()), "checked again");
        for (forged, why) in [
            (record(&new, &new, &new), "signed by itself"),
            (record(&other, &new, &new), "signed by a stranger"),
            (record(&old, &new, &other), "the pin of another"),
            (RotationRecord { signature: String::new(), ..record(&old, &new, &new) }, "unsigned"),
        ] {
            assert!(check_successor(&forged, trusted).is_err(), "{why}");
        }
    }
}
