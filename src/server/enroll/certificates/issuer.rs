//! Decides which hosts receive a certificate, and issues it. Also checks which hosts may read the
//! status of this node.
//!
//! `members/add_members.rs` then makes the hosts with new certificates members.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use quorumd_base::{Revision, Span, limits, log};
use quorumd_engine::replica::MemberStatus;
use quorumd_engine::wire::{Admission, JoinAnswer, JoinRefusal, JoinRequest, JoinWithToken};
use quorumd_support::os::millis_since_1970;
use tokio::sync::Mutex;
use tokio::task::block_in_place;
use tokio::time::sleep;

use super::keyring::{Keyring, Signer};
use crate::enroll::members::ephemeral;
use crate::enroll::state::options::LiveOptions;
use crate::enroll::state::ownership::{self, Owner};
use crate::enroll::state::records::{
    JOINS, JoinRecord, NODES, NodeRecord, Role, SIGNERS, SignerRecord, TOKENS, TokenRecord,
    TokenState,
};
use crate::enroll::state::store::{
    Change, Stored, find, has_expired, list, now_ms, wait_until_current,
};
use crate::node::{Member, Node, NodeStatus};
use crate::peer::{JoinRequester, is_member_address};
use crate::pki::{CheckedRequest, Identity, is_token_id, is_valid_proof, read_pem};

/// How long a host with a new certificate may take to start and be added.
const PENDING_MS: u64 = 24 * 60 * 60 * 1_000;
/// How long after its start, or a step of its clock, a signer renews expired certificates although
/// it has a leader.
const RETURN_PERIOD: Span = Span::from_secs(24 * 60 * 60);
/// Number of attempts to find a token that has not been replicated to this node yet.
const TOKEN_READ_ATTEMPTS: usize = 10;
/// Wait between two such attempts.
const TOKEN_READ_INTERVAL: Duration = Duration::from_millis(50);
/// Number of attempts to admit a host, while other signers change the same records.
const ADMIT_ATTEMPTS: usize = 4;

/// Handles requests for certificates and for the status of this node.
pub(crate) struct Issuer {
    pub(crate) node: Node,
    pub(crate) keyring: Arc<Keyring>,
    pub(crate) options: LiveOptions,
    /// Admits one host at a time. Hosts that share a token change the same record, so all but one
    /// of their transactions would fail, after being replicated to every member.
    pub(crate) admitting: Mutex<()>,
}

impl Issuer {
    pub(crate) async fn decide(
        &self,
        requester: &JoinRequester,
        request: &JoinRequest,
        own_status: impl Future<Output = Bytes>,
    ) -> Result<JoinAnswer, JoinRefusal> {
        let status = self.node.status();

        // This reads the CA's key, for which a request for the status must not wait.
        let signer = || self.keyring.signer(&self.node, &status);
        match request {
            JoinRequest::Agents { .. } | JoinRequest::Status => {
                self.member_of(requester, &status)?;
                match requester.expired {
                    Some(_) => Err(JoinRefusal::NotMember),
                    None => Ok(JoinAnswer::Status { json: own_status.await }),
                }
            }
            JoinRequest::Join(order) => match signer() {
                Some(signer) => self.join(&signer, requester, order).await,
                None => self.others(&status),
            },
            JoinRequest::Renew { request } => match signer() {
                Some(signer) => self.renew(&signer, requester, request).await,
                None => self.others(&status),
            },
        }
    }

    /// Returns the addresses of voters that can sign.
    fn others(&self, status: &NodeStatus) -> Result<JoinAnswer, JoinRefusal> {
        let signers = list::<SignerRecord>(&self.node, SIGNERS);
        let members = status.replica.members.iter();
        let able = members.filter(|member| {
            member.voter
                && member.name != status.name
                && signers.iter().any(|(name, _)| *name == member.name)
        });
        let addresses: Vec<String> =
            able.map(|member| member.address.clone()).take(limits::VOTERS_MAX).collect();
        match addresses.is_empty() {
            true if status.replica.leader.is_none() => Err(JoinRefusal::NotReady),
            true => Err(JoinRefusal::NoAuthority),
            false => Ok(JoinAnswer::Ask { addresses }),
        }
    }

    async fn join(
        &self,
        signer: &Signer,
        requester: &JoinRequester,
        order: &JoinWithToken,
    ) -> Result<JoinAnswer, JoinRefusal> {
        let is_sound = is_token_id(&order.token)
            && quorumd_base::is_node_name(&order.name)
            && is_member_address(&order.address);
        if !is_sound {
            return Err(JoinRefusal::Malformed);
        }
        let request = CheckedRequest::read(&order.request).ok_or(JoinRefusal::Malformed)?;

        // A new token may not have been replicated to this node yet. With an invented token the
        // caller only delays itself: nothing is submitted for it.
        let key = format!("{TOKENS}{}", order.token);
        for _ in 0..TOKEN_READ_ATTEMPTS {
            if find::<TokenRecord>(&self.node, &key).is_some() {
                break;
            }
            sleep(TOKEN_READ_INTERVAL).await;
        }
        if self.node.status().replica.leader.is_none() {
            return Err(JoinRefusal::NotReady);
        }

        // The proof is checked first, so that a caller without the token never takes the lock.
        self.token(&key, requester, order)?;
        self.wait_until_current().await?;

        let _turn = self.admitting.lock().await;
        for _ in 0..ADMIT_ATTEMPTS {
            let found = self.token(&key, requester, order)?;
            let ephemeral = found.record.ephemeral_ms.is_some();
            match self.admit(&key, found, order, &request).await {
                Ok(Some(role)) => {
                    let admission = self.issue(signer, &request, &order.name, role)?;
                    return Ok(JoinAnswer::Issued(Admission { ephemeral, ..admission }));
                }
                // Another signer has changed the records, or an earlier attempt succeeded and its
                // response was lost. Read the records again.
                Ok(None) | Err(JoinRefusal::NotReady) => self.wait_until_current().await?,
                Err(refusal) => return Err(refusal),
            }
        }
        Err(JoinRefusal::Busy)
    }

    /// Returns the token of a request, after checking the proof.
    fn token(
        &self,
        key: &str,
        requester: &JoinRequester,
        order: &JoinWithToken,
    ) -> Result<Stored<TokenRecord>, JoinRefusal> {
        let found: Stored<TokenRecord> = find(&self.node, key).ok_or(JoinRefusal::Unknown)?;
        let verifier = URL_SAFE_NO_PAD.decode(&found.record.verifier).unwrap_or_default();
        let holds =
            is_valid_proof(&verifier, &order.signed_bytes(&requester.exporter), &order.proof);
        if holds { Ok(found) } else { Err(JoinRefusal::Proof) }
    }

    /// Marks the token as used by this host, and returns the host's role. Returns `None` if the
    /// records have changed meanwhile.
    async fn admit(
        &self,
        key: &str,
        found: Stored<TokenRecord>,
        order: &JoinWithToken,
        request: &CheckedRequest,
    ) -> Result<Option<Role>, JoinRefusal> {
        let now = now_ms(&self.node);
        let Stored { record: mut token, revision } = found;
        let own_key = request.pin().to_string();
        let join_key = format!("{JOINS}{}", order.name);
        let current = find::<JoinRecord>(&self.node, &join_key);

        let is_own = |it: &JoinRecord| it.token == order.token && it.key.as_ref() == Some(&own_key);
        if token.state != TokenState::Revoked
            && current.as_ref().is_some_and(|it| is_own(&it.record))
        {
            // For this host, the token is as if the host had been its only user.
            token.state = TokenState::Used { name: order.name.clone(), key: own_key.clone() };
        }
        let role = check_token(&token, order, &own_key, now)?;
        if ephemeral::was_removed_by_operator(&self.node, &own_key) {
            return Err(JoinRefusal::Removed);
        }

        if token.state != TokenState::Open {
            // The same host retries, perhaps with a corrected command line. It gets nothing once
            // its join has ended, because it may have been cancelled or removed.
            let pending =
                current.filter(|it| it.record.token == order.token && it.record.added.is_none());
            let Stored { record, revision } = pending.ok_or(JoinRefusal::Used)?;
            let join = JoinRecord { address: order.address.clone(), role, ..record.clone() };
            if join == record {
                return Ok(Some(role));
            }
            let change = Change::default().only_if(&join_key, revision).put(&join_key, &join);
            let made = change.submit_to(&self.node).await.map_err(|_| JoinRefusal::NotReady)?;
            return Ok(made.then_some(role));
        }

        let is_pending = |it: &&JoinRecord| it.added.is_none() && !has_expired(it.expires_ms, now);
        let pending = current.as_ref().map(|it| &it.record).filter(is_pending);
        let replaces = self.predecessor(&token, &order.name, pending)?;

        let join = JoinRecord {
            address: order.address.clone(),
            role,
            token: order.token.clone(),
            key: Some(own_key.clone()),
            replaces,
            added: None,
            expires_ms: now
                .saturating_add(token.ephemeral_ms.unwrap_or(PENDING_MS).min(PENDING_MS)),
            ephemeral_ms: token.ephemeral_ms,
        };
        match token.more_hosts.checked_sub(1) {
            _ if token.is_permanent() => {}
            Some(fewer) => token.more_hosts = fewer,
            None => token.state = TokenState::Used { name: order.name.clone(), key: own_key },
        }

        let change =
            ephemeral::restore_drain(Change::default(), &self.node, &request.pin().to_string())
                .only_if(key, revision)
                .only_if(&join_key, current.map_or(Revision(0), |found| found.revision))
                .put(key, &token)
                .put(&join_key, &join);
        let made = change.submit_to(&self.node).await.map_err(|_| JoinRefusal::NotReady)?;
        if made {
            log::info!(name = %order.name, token = %order.token, ?role, "join token accepted");
        }
        Ok(made.then_some(role))
    }

    /// Checks that the token may take this name. Returns the member that the host then replaces.
    fn predecessor(
        &self,
        token: &TokenRecord,
        name: &str,
        pending: Option<&JoinRecord>,
    ) -> Result<Option<u64>, JoinRefusal> {
        // An ephemeral host may vanish before it is added, and the next one get its name.
        let gives_way = |join: &JoinRecord| token.is_permanent() && join.ephemeral_ms.is_some();
        if !token.replace && !pending.is_none_or(gives_way) {
            return Err(JoinRefusal::NameJoining);
        }

        let status = self.node.status();
        let Some(member) = status.replica.members.iter().find(|member| member.name == name) else {
            return Ok(None);
        };
        let may_replace = token.replace
            || (token.is_permanent() && ephemeral::is_replaceable(&self.node, member.node));
        may_replace.then_some(Some(member.node.get())).ok_or(JoinRefusal::NameTaken)
    }

    async fn renew(
        &self,
        signer: &Signer,
        requester: &JoinRequester,
        request: &Bytes,
    ) -> Result<JoinAnswer, JoinRefusal> {
        let request = CheckedRequest::read(request).ok_or(JoinRefusal::Malformed)?;

        // Voters whose certificates have expired cannot elect a leader before they have new ones.
        let has_leader = self.node.status().replica.leader.is_some();
        if has_leader || requester.expired.is_none() {
            self.wait_until_current().await?;
        }

        let status = self.node.status();
        let (member, owner) = self.member_of(requester, &status)?;
        let is_own = match owner {
            Owner::Member => true,
            Owner::OtherHost | Owner::Predecessor => false,
            // A member reports a valid certificate within seconds, but never an expired one.
            Owner::Unknown => {
                requester.expired.is_some() || self.matches_report(&member.name, requester)
            }
        };
        if !is_own {
            return Err(JoinRefusal::NotMember);
        }

        if let Some(end) = requester.expired {
            let steady_for = self.keyring.clock_jumps.observe(Instant::now(), SystemTime::now());
            let is_after_outage = !has_leader || steady_for < RETURN_PERIOD.as_duration();
            if !is_after_outage || self.has_newer_certificate(&member.name, end) {
                return Err(JoinRefusal::NotMember);
            }
            log::warn!("{} returns with an expired certificate", member.name);
        }

        let role = if member.voter { Role::Voter } else { Role::Learner };
        log::info!(name = %member.name, "renewing the certificate of a member");
        self.issue(signer, &request.renewing(requester.first_key), &member.name, role)
            .map(JoinAnswer::Issued)
    }

    /// Returns the member that the certificate of the requester names, unless the certificate is
    /// known to be that of another host.
    fn member_of<'a>(
        &self,
        requester: &JoinRequester,
        status: &'a NodeStatus,
    ) -> Result<(&'a MemberStatus, Owner), JoinRefusal> {
        let name = requester.identity.as_ref().map(Identity::name);
        let (name, first_key) = name.zip(requester.first_key).ok_or(JoinRefusal::NotMember)?;

        // While a member is being replaced, two members have its name.
        let named = status.replica.members.iter().filter(|member| member.name == name);
        named
            .map(|member| (member, ownership::owner(&self.node, name, member.node, first_key)))
            .filter(|(_, owner)| *owner != Owner::OtherHost)
            .max_by_key(|(_, owner)| *owner == Owner::Member)
            .ok_or(JoinRefusal::NotMember)
    }

    /// Returns false if the member has reported a certificate that ends at another time.
    fn matches_report(&self, name: &str, requester: &JoinRequester) -> bool {
        let reported = find::<NodeRecord>(&self.node, &format!("{NODES}{name}"));
        let end_ms = requester.not_after.map(millis_since_1970);
        reported.is_none_or(|it| Some(it.record.not_after_ms) == end_ms)
    }

    /// Returns true if a member has reported a certificate that ends after `end`. Whoever shows the
    /// older one has a copy, such as a backup of the host.
    fn has_newer_certificate(&self, name: &str, end: SystemTime) -> bool {
        let reported = find::<NodeRecord>(&self.node, &format!("{NODES}{name}"));

        // A certificate that has not begun was issued under a wrong clock, and replaces nothing.
        let now = millis_since_1970(SystemTime::now());
        let begun = reported.filter(|it| it.record.not_before_ms.is_none_or(|start| start <= now));
        begun.is_some_and(|it| it.record.not_after_ms > millis_since_1970(end))
    }

    fn issue(
        &self,
        signer: &Signer,
        request: &CheckedRequest,
        name: &str,
        role: Role,
    ) -> Result<Admission, JoinRefusal> {
        let certificate = signer.sign(request, name).map_err(|error| {
            log::error!(%error, name, "cannot sign a certificate");
            JoinRefusal::NoAuthority
        })?;
        let file = self.options.borrow().roots.clone();
        let roots = block_in_place(|| read_pem(&file)).map_err(|error| {
            log::error!(%error, file = %file.display(), "cannot read the trusted roots");
            JoinRefusal::NoAuthority
        })?;

        let status = self.node.status();
        let voters = status.replica.members.iter().filter(|member| member.voter);
        let replaces_voter = voters.clone().any(|member| member.name == name);
        let voters = voters
            .filter(|member| member.name != name)
            .map(|member| Member { name: member.name.clone(), address: member.address.clone() });
        Ok(Admission {
            certificate,
            roots,
            voters: voters.take(limits::VOTERS_MAX).collect(),
            voter: role == Role::Voter || replaces_voter,
            ephemeral: false,
        })
    }

    async fn wait_until_current(&self) -> Result<(), JoinRefusal> {
        wait_until_current(&self.node).await.map_err(|_| JoinRefusal::NotReady)
    }
}

/// Returns the role that the token allows for this host now, or the reason for refusing it.
fn check_token(
    token: &TokenRecord,
    order: &JoinWithToken,
    own_key: &str,
    now: u64,
) -> Result<Role, JoinRefusal> {
    match &token.state {
        TokenState::Revoked => return Err(JoinRefusal::Revoked),
        TokenState::Used { name, key } if *name != order.name || key != own_key => {
            return Err(JoinRefusal::Used);
        }
        TokenState::Open | TokenState::Used { .. } => {}
    }

    if !token.is_permanent() && has_expired(token.expires_ms, now) {
        return Err(JoinRefusal::Expired);
    }
    if token.name.as_ref().is_some_and(|name| *name != order.name) {
        return Err(JoinRefusal::TokenName);
    }

    match (token.role, order.voter) {
        (Role::Learner, true) => Err(JoinRefusal::Role),
        (Role::Voter, true) => Ok(Role::Voter),
        (_, false) => Ok(Role::Learner),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorumd_engine::wire::{JoinRefusal, JoinWithToken};

    use super::check_token;
    use crate::enroll::state::records::{Role, TokenRecord, TokenState};

    fn token() -> TokenRecord {
        TokenRecord {
            verifier: String::new(),
            role: Role::Voter,
            name: Some("web2".to_owned()),
            replace: false,
            expires_ms: 100,
            made_on: "web1".to_owned(),
            made_by: 0,
            state: TokenState::Open,
            more_hosts: 0,
            ephemeral_ms: None,
        }
    }

    fn order(name: &str, voter: bool) -> JoinWithToken {
        let (token, address) = ("t".to_owned(), "a:1".to_owned());
        let name = name.to_owned();
        JoinWithToken { token, name, address, voter, request: Bytes::new(), proof: Bytes::new() }
    }

    #[test]
    fn a_token_is_valid_once_for_its_name_role_and_life() {
        let used = |name: &str, key: &str| TokenRecord {
            state: TokenState::Used { name: name.to_owned(), key: key.to_owned() },
            ..token()
        };
        let learner = TokenRecord { role: Role::Learner, ..token() };
        let revoked = TokenRecord { state: TokenState::Revoked, ..token() };
        let web2 = |voter| order("web2", voter);
        for (token, order, now, wanted) in [
            (token(), web2(true), 99, Ok(Role::Voter)),
            (token(), web2(false), 99, Ok(Role::Learner)),
            (token(), web2(true), 100, Err(JoinRefusal::Expired)),
            (token(), order("web3", true), 0, Err(JoinRefusal::TokenName)),
            (learner, web2(true), 0, Err(JoinRefusal::Role)),
            (revoked, web2(true), 0, Err(JoinRefusal::Revoked)),
            (used("web2", "own"), web2(true), 99, Ok(Role::Voter)),
            (used("web2", "own"), web2(true), 100, Err(JoinRefusal::Expired)),
            (used("web2", "other"), web2(true), 99, Err(JoinRefusal::Used)),
            (used("web3", "own"), web2(true), 99, Err(JoinRefusal::Used)),
        ] {
            assert_eq!(check_token(&token, &order, "own", now), wanted, "{token:?}, {now}");
        }
    }
}
