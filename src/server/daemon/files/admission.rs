//! Gets a certificate for a join token, for `quorumd join` and for a daemon with `token_file`.
//!
//! A member with the CA key decides on the request (`enroll/`). The secret of the token never
//! leaves this host. The request contains only a proof, which is valid for one connection, to a
//! member whose CA the token names.
//!
//! The node's key is written to disk before the request is sent. So a lost response does no harm:
//! the next request is for the same key.

use std::collections::{BTreeSet, VecDeque};
use std::fs;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::Path;
use std::time::SystemTime;

use anyhow::{Context as _, bail};
use bytes::Bytes;
use quorumd_engine::wire::{Admission, JoinAnswer, JoinRefusal, JoinRequest, JoinWithToken};

use crate::peer::{JoinCall, PeerError, PeerFault, first_success};
use crate::pki::{Credentials, JoinToken, KeyRequest, Pin, pinned_client, replace_file};

/// Maximum number of members that get the request in one round.
const MEMBERS_TRIED_MAX: usize = 32;
const OTHER_CA: &str = "the server there has no certificate of the authority that the token \
                        names: it belongs to another cluster, or it intercepts the connection; \
                        nothing was sent to it (a token from before `quorumctl ca rotate` must be \
                        replaced)";

/// Returns the key of an earlier attempt, or creates one and writes it to disk.
pub(crate) fn load_or_create_key(path: &Path) -> anyhow::Result<KeyRequest> {
    match fs::read_to_string(path) {
        Ok(pem) => Ok(KeyRequest::of_pem(&pem)
            .with_context(|| format!("{} cannot be used: remove it", path.display()))?),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let key = KeyRequest::create()?;
            replace_file(path, 0o600, &key.key_pem())?;
            Ok(key)
        }
        Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
    }
}

/// A host that wants to join.
pub(crate) struct Applicant<'a> {
    pub token: &'a JoinToken,
    pub key: &'a KeyRequest,
    pub name: &'a str,
    pub address: OwnAddress<'a>,
    pub voter: bool,
}

/// Where the members will reach the host.
pub(crate) enum OwnAddress<'a> {
    Given(&'a str),
    /// At this port, on the IP address from which the host sends its request.
    Port(u16),
}

/// The result of one request to each member.
pub(crate) enum Round {
    Admitted(Admission),
    Refused {
        by: String,
        refusal: JoinRefusal,
    },
    /// Servers have responded, but none with the CA that the token names.
    OtherCa {
        reasons: Vec<String>,
    },
    /// No member could decide. `signers` are the addresses of those that have the CA key.
    Undecided {
        reasons: Vec<String>,
        signers: BTreeSet<String>,
    },
}

impl Applicant<'_> {
    /// Contacts the members until one of them decides. Calls `asking` with each address.
    pub(crate) async fn round(&self, mut asking: impl FnMut(&str)) -> anyhow::Result<Round> {
        let mut reasons = Vec::new();
        let mut signers = BTreeSet::new();
        let mut tried = BTreeSet::new();
        let mut has_met_member = false;
        let mut has_met_other_ca = false;
        let mut queue: VecDeque<String> = self.token.addresses.iter().cloned().collect();

        let client = pinned_client(self.token.pin)?;
        while tried.len() < MEMBERS_TRIED_MAX {
            queue.retain(|address| !tried.contains(address));
            if queue.is_empty() {
                break;
            }

            // A member that hangs does not delay the others, but only one gets the request.
            let dial = |address: String| {
                asking(&address);
                let client = client.clone();
                async move { JoinCall::dial(client, &address).await.map(|call| (call, address)) }
            };
            let (call, address) = match first_success(Vec::from(queue.clone()), dial).await {
                Ok(dialed) => dialed,
                Err(errors) => {
                    for (address, error) in queue.iter().zip(errors.into_values()) {
                        let is_other_ca = error == PeerError::Fault(PeerFault::CertificateIssuer);
                        has_met_other_ca |= is_other_ca;
                        let reason = if is_other_ca { OTHER_CA.into() } else { error.to_string() };
                        reasons.push(format!("{address}: {reason}"));
                    }
                    break;
                }
            };

            tried.insert(address.clone());
            let response = self.request(call).await;
            has_met_member |= response.is_ok();
            match response {
                Ok((_, JoinAnswer::Issued(admission))) => {
                    self.check(&admission)?;
                    return Ok(Round::Admitted(admission));
                }
                // These members probably have the CA key, so contact them first.
                Ok((_, JoinAnswer::Ask { addresses })) => {
                    signers.extend(addresses.clone());
                    queue.retain(|other| !addresses.contains(other));
                    addresses.into_iter().rev().for_each(|other| queue.push_front(other));
                }
                Ok((by, JoinAnswer::Status { .. })) => {
                    bail!("{by} sent a response to a different request")
                }
                Ok((by, JoinAnswer::Refused(refusal))) => {
                    if !refusal.is_transient() && refusal != JoinRefusal::NoAuthority {
                        return Ok(Round::Refused { by, refusal });
                    }
                    reasons.push(format!("{address}: {refusal}"));
                }
                Err(reason) => reasons.push(format!("{address}: {reason}")),
            }
        }
        if has_met_other_ca && !has_met_member {
            return Ok(Round::OtherCa { reasons });
        }
        Ok(Round::Undecided { reasons, signers })
    }

    /// Returns the name of the member that was dialed, and its response.
    async fn request(&self, call: JoinCall) -> anyhow::Result<(String, JoinAnswer)> {
        if call.identity().cluster() != self.token.cluster {
            bail!(
                "the node there belongs to cluster {}, but the token is for {}",
                call.identity().cluster(),
                self.token.cluster
            );
        }

        let mut order = JoinWithToken {
            token: self.token.id.clone(),
            name: self.name.to_owned(),
            address: match self.address {
                OwnAddress::Given(address) => address.to_owned(),
                OwnAddress::Port(port) => SocketAddr::new(call.local_ip()?, port).to_string(),
            },
            voter: self.voter,
            request: Bytes::copy_from_slice(self.key.der()),
            proof: Bytes::new(),
        };
        // The proof covers this TLS session, so it cannot be replayed on another connection.
        order.proof = self.token.prove(&order.signed_bytes(call.exporter())).into();
        let by = call.identity().name().to_owned();
        Ok((by, call.ask(&JoinRequest::Join(order)).await?))
    }

    /// Checks that the response matches the request. It comes from a member, because nobody else
    /// can write to this connection.
    fn check(&self, Admission { certificate, roots, .. }: &Admission) -> anyhow::Result<()> {
        let credentials =
            Credentials::from_pem(certificate, &self.key.key_pem(), roots, SystemTime::now())
                .context("the member sent a certificate that cannot be used")?;
        let identity = credentials.identity();
        if identity.cluster() != self.token.cluster || identity.name() != self.name {
            bail!("the member sent a certificate for another node: {identity}");
        }
        if !Pin::of_pem(roots).contains(&self.token.pin) {
            bail!("the member does not trust the CA that the token names");
        }
        Ok(())
    }
}
