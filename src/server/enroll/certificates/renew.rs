//! Renews this node's own certificate long before it expires.
//!
//! A node renews its certificate after about two thirds of the certificate's life, each node at a
//! slightly different time. It creates a new key and asks a voter with the CA key to sign the
//! certificate, or signs it itself if it is such a voter. The node authenticates with its current
//! certificate.
//!
//! Key and certificate are in one file, which is replaced in one step. So a crash leaves either the
//! old pair or the new one. A node whose certificate is not valid first tries its previous ones
//! (`pki/previous.rs`), which needs neither a signer nor a leader.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use quorumd_base::log;
use quorumd_engine::wire::{JoinAnswer, JoinRefusal, JoinRequest};
use tokio::task::block_in_place;

use super::keyring::Keyring;
use crate::enroll::state::options::LiveOptions;
use crate::enroll::state::records::{SIGNERS, SignerRecord};
use crate::enroll::state::store::list;
use crate::node::{Node, NodeStatus, sleep_at_most};
use crate::pki::{
    CheckedRequest, Credentials, KeyRequest, Pair, PkiError, PreviousCertificates, Renewal,
    read_pem, replace_file, replace_obstacle,
};

/// Longest wait between two checks of the certificate. Timers notice neither a suspended host nor
/// a corrected clock, so one long wait could end too late. After a correction, the node must change
/// its certificate before its peers close their links (`limits::PEER_DISTRUSTED_AGE_MAX`).
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// Shortest wait between two checks, and before the next attempt.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(500);
/// After an attempt, the node waits for this fraction of the certificate's remaining life, so
/// that there is always time for more attempts.
const RETRY_PART: u32 = 20;

/// Renews the certificate whenever it is due and the configuration requests that. Never returns.
pub(crate) async fn run(node: Node, keyring: Arc<Keyring>, mut live: LiveOptions) {
    loop {
        keyring.clock_jumps.observe(Instant::now(), SystemTime::now());
        let options = live.borrow_and_update().clone();
        let (renewal, wait) = match &options.renewed {
            Some(own) => renew_if_due(&node, &keyring, own, &options.roots).await,
            None => (Renewal::ByHand, CHECK_INTERVAL_MAX),
        };
        if let Renewal::Failed(reason) = &renewal {
            log::warn!(reason, "cannot renew the certificate of this node; retrying");
        }
        node.tls().set_renewal(renewal);
        tokio::select! {
            () = sleep_at_most(wait.clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL_MAX)) => {}
            Ok(()) = live.changed() => {}
        }
    }
}

/// Returns the state of the renewal, and the time until the next check. `own` is the file with
/// certificate and key, `roots` the file with the trusted roots.
async fn renew_if_due(
    node: &Node,
    keyring: &Keyring,
    own: &Path,
    roots: &Path,
) -> (Renewal, Duration) {
    if node.tls().credentials().check_dates(own).is_err()
        && let Err(error) = block_in_place(|| return_to_previous(node, own, roots))
    {
        return (Renewal::Failed(error.to_string()), CHECK_INTERVAL_MAX);
    }

    let credentials = node.tls().credentials();
    let now = SystemTime::now();
    let status = node.status();
    // Only a signer can replace a certificate that begins in the future: no peer accepts it.
    let is_early = now < credentials.not_before() && keyring.signer(node, &status).is_some();
    if !is_early && let Ok(left) = due(&credentials, status.replica.node.get()).duration_since(now)
    {
        // An obstacle is reported at once, because the renewal may be two months away.
        let obstacle = block_in_place(|| replace_obstacle(own));
        return (obstacle.map_or(Renewal::Automatic, Renewal::Failed), left);
    }
    let renewed = renew(node, keyring, own, roots).await;

    // Even a new certificate is due, if the signer's clock is far behind this one.
    let left = node.tls().credentials().not_after().duration_since(now).unwrap_or_default();
    (renewed.map_or_else(Renewal::Failed, |()| Renewal::Automatic), left / RETRY_PART)
}

/// Changes to a previous certificate, if one fits the clock better than the current one.
fn return_to_previous(node: &Node, own: &Path, roots: &Path) -> Result<(), PkiError> {
    let trusted = read_pem(roots)?;
    let previous = PreviousCertificates::read(own, &trusted);
    if let Some(pair) = previous.better_than(&node.tls().credentials(), SystemTime::now()) {
        install(node, own, &trusted, &pair)?;
        log::warn!("a clock is or was wrong: this node has returned to a previous certificate");
    }
    Ok(())
}

/// Replaces the file, and uses the pair for new connections.
fn install(node: &Node, own: &Path, trusted: &str, pair: &Pair) -> Result<(), PkiError> {
    node.tls().accepts(&pair.credentials)?;

    let kept = read_pem(own).and_then(|pem| PreviousCertificates::read(own, trusted).keep(&pem));
    if let Err(error) = kept {
        log::warn!(%error, "cannot keep the previous certificate of this node");
    }

    replace_file(own, 0o600, &pair.pem)?;
    node.tls().replace(&pair.credentials)
}

/// Returns when the certificate must be renewed: after two thirds of its life, minus up to a
/// twentieth. The reduction differs from node to node, so that nodes that were created together do
/// not all renew at the same moment.
fn due(credentials: &Credentials, spread: u64) -> SystemTime {
    let begin = credentials.not_before();
    let life = credentials.not_after().duration_since(begin).unwrap_or_default();
    let twentieth = life / 20;
    let part = u32::try_from(spread % 1_000).unwrap_or_default();
    begin + life * 2 / 3 - twentieth * part / 1_000
}

/// Gets a certificate for a new key, replaces the file, and uses both for new connections.
pub(super) async fn renew(
    node: &Node,
    keyring: &Keyring,
    own: &Path,
    roots: &Path,
) -> Result<(), String> {
    if let Some(obstacle) = block_in_place(|| replace_obstacle(own)) {
        return Err(obstacle);
    }

    let key = KeyRequest::create().map_err(|error| error.to_string())?;
    let status = node.status();
    let certificate = match keyring.signer(node, &status) {
        Some(signer) => {
            let request =
                CheckedRequest::read(key.der()).ok_or("this node's own request is invalid")?;
            let request = request.renewing(node.tls().credentials().first_key());
            signer.sign(&request, &status.name).map_err(|error| error.to_string())?
        }
        None => request_certificate(node, &status, &key).await?,
    };

    let trusted = block_in_place(|| read_pem(roots)).map_err(|error| error.to_string())?;
    let key = key.key_pem();
    let credentials = Credentials::from_pem(&certificate, &key, &trusted, SystemTime::now());
    let credentials = credentials.map_err(|error| error.to_string())?;

    let pair = Pair { pem: certificate + &key, credentials };
    block_in_place(|| install(node, own, &trusted, &pair)).map_err(|error| error.to_string())?;
    log::info!("the certificate of this node has been renewed");
    Ok(())
}

/// Contacts the voters that can sign, one after the other, and returns the first certificate.
async fn request_certificate(
    node: &Node,
    status: &NodeStatus,
    key: &KeyRequest,
) -> Result<String, String> {
    let request = JoinRequest::Renew { request: Bytes::copy_from_slice(key.der()) };
    let signers = list::<SignerRecord>(node, SIGNERS);
    // Without a leader, the records about signers may be outdated.
    let able = status.replica.members.iter().filter(|member| {
        status.replica.leader.is_none() || signers.iter().any(|(name, _)| *name == member.name)
    });

    let has_expired = node.tls().credentials().not_after() <= SystemTime::now();
    let mut reasons = Vec::new();
    for member in able.filter(|member| member.voter && member.node != status.replica.node) {
        match node.ask_member(&member.name, &member.address, &request).await {
            Ok(JoinAnswer::Issued(admission)) => return Ok(admission.certificate),
            Ok(JoinAnswer::Ask { .. } | JoinAnswer::Status { .. }) => {
                reasons.push(format!("{} cannot sign", member.name));
            }
            Ok(JoinAnswer::Refused(JoinRefusal::NotMember)) if has_expired => {
                reasons.push(format!(
                    "{} renews expired certificates only for a day after its start, so restart it; \
                     if this node was removed or had a newer certificate, let it join again",
                    member.name
                ));
            }
            Ok(JoinAnswer::Refused(refusal)) => reasons.push(format!("{}: {refusal}", member.name)),
            Err(error) => reasons.push(format!("{}: {error}", member.name)),
        }
    }

    if reasons.is_empty() {
        return Err("no known voter has the CA key".to_owned());
    }
    Err(reasons.join("; "))
}
