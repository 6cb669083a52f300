//! Creates, lists and revokes join tokens, through any member.
//!
//! `issuer.rs` marks tokens as used.

use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use quorumd_base::{Revision, Span, limits, log};
use tokio::time::sleep;

use super::rotation;
use crate::enroll::members::joins;
use crate::enroll::state::error::EnrollError;
use crate::enroll::state::records::{
    Phase, ROTATION, Role, RotationRecord, TOKENS, TokenRecord, TokenState,
};
use crate::enroll::state::store::{
    Change, Stored, find, has_expired, list, now_ms, wait_until_current,
};
use crate::node::{Node, NodeStatus};
use crate::pki::{JoinToken, Pin, is_token_id};

/// How long to wait for a voter that can sign.
const SIGNER_TIMEOUT: Duration = Duration::from_secs(2);
/// Wait between two attempts to find such a voter.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Shortest life of a token.
const LIFE_MIN: Span = Span::from_secs(1);

/// The silences after which ephemeral learners can be removed. A restart must fit into each.
const EPHEMERAL: RangeInclusive<Span> = Span::from_secs(5)..=Span::from_secs(30 * 24 * 60 * 60);

/// A request for a new token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewToken {
    /// The highest role that the host can have.
    pub role: Role,
    /// How long the token is valid, at most [`limits::JOIN_TOKEN_LIFE_MAX`].
    pub life: Span,
    /// The only name for which the token can be used. `None` allows any name.
    pub name: Option<String>,
    /// True if the host replaces the member with this name.
    pub replace: bool,
    /// How many hosts may use the token.
    pub hosts: usize,
    /// The user id of the caller.
    pub uid: u32,
    /// After how long a silence the hosts are removed. The token then has no `life`.
    pub ephemeral: Option<Span>,
}

/// A token as administrators see it, without its secret. Only the user who created the token has
/// the secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenInfo {
    /// The token's id.
    pub id: String,
    /// The highest role that the host can have.
    pub role: Role,
    /// The only name for which the token can be used. `None` allows any name.
    pub name: Option<String>,
    /// True if the host replaces the member with this name.
    pub replace: bool,
    /// When the token expires, in milliseconds since 1970.
    pub expires_ms: u64,
    /// How long the token is still valid, in milliseconds. Zero if it has expired.
    pub remaining_ms: u64,
    /// The token's state: open, used or revoked.
    pub state: TokenState,
    /// How many hosts may still use it while it is open.
    pub hosts_left: usize,
    /// The silence after which the token's hosts are removed, in milliseconds.
    pub ephemeral_ms: Option<u64>,
}

fn check_request(order: &NewToken) -> Result<(), EnrollError> {
    let lives = LIFE_MIN..=limits::JOIN_TOKEN_LIFE_MAX;
    if !lives.contains(&order.life) {
        return Err(EnrollError::Invalid(
            "the lifetime of a join token must be from 1s to 24h".to_owned(),
        ));
    }
    if order.name.as_deref().is_some_and(|name| !quorumd_base::is_node_name(name)) {
        return Err(EnrollError::Invalid("\"name\" is not a valid node name".to_owned()));
    }
    if order.replace && order.name.is_none() {
        return Err(EnrollError::Invalid("\"replace\" requires a \"name\"".to_owned()));
    }
    if !(1..=limits::JOIN_TOKEN_HOSTS_MAX).contains(&order.hosts) {
        let most = limits::JOIN_TOKEN_HOSTS_MAX;
        return Err(EnrollError::Invalid(format!("a join token admits 1 to {most} hosts")));
    }
    if order.hosts > 1 && (order.role == Role::Voter || order.name.is_some()) {
        let sentence = "a token for several hosts admits only learners, under any name";
        return Err(EnrollError::Invalid(sentence.to_owned()));
    }

    if order.ephemeral.is_some_and(|silence| !EPHEMERAL.contains(&silence)) {
        return Err(EnrollError::Invalid("\"ephemeral\" must be from 5s to 30d".to_owned()));
    }
    if order.ephemeral.is_some()
        && (order.role == Role::Voter || order.name.is_some() || order.hosts > 1)
    {
        let sentence = "an ephemeral token admits any number of learners, under any name";
        return Err(EnrollError::Invalid(sentence.to_owned()));
    }
    Ok(())
}

/// Creates a token. Returns its whole text, which cannot be read again later.
pub async fn create_token(
    node: &Node,
    order: &NewToken,
) -> Result<(String, TokenInfo), EnrollError> {
    check_request(order)?;
    wait_until_current(node).await?;
    let give_up = Instant::now() + SIGNER_TIMEOUT;
    let (status, (pin, addresses)) = loop {
        let status = node.status();
        match signers(node, &status, order) {
            Ok(found) => break (status, found),
            Err(error) if Instant::now() >= give_up => return Err(error),
            // A cluster that has just started has no announced signer yet.
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    };

    if list::<TokenRecord>(node, TOKENS).len() >= limits::JOIN_TOKENS_MAX {
        let max = limits::JOIN_TOKENS_MAX;
        let sentence = format!("there are already {max} join tokens: wait until some have expired");
        return Err(EnrollError::Unmet(sentence));
    }

    let token = JoinToken::create(&status.cluster_name, pin, addresses);
    let now = now_ms(node);
    let record = TokenRecord {
        verifier: URL_SAFE_NO_PAD.encode(token.verifier()),
        role: order.role,
        name: order.name.clone(),
        replace: order.replace,
        expires_ms: now.saturating_add(order.life.as_millis()),
        made_on: status.name.clone(),
        made_by: order.uid,
        state: TokenState::Open,
        more_hosts: order.hosts - 1,
        ephemeral_ms: order.ephemeral.map(Span::as_millis),
    };

    let key = format!("{TOKENS}{}", token.id);
    let made =
        Change::default().only_if(&key, Revision(0)).put(&key, &record).submit_to(node).await?;
    if !made {
        return Err(EnrollError::Unmet("the token's id is already in use; try again".to_owned()));
    }

    let token_info = token_info(token.id.clone(), record, now);
    Ok((token.reveal(), token_info))
}

/// Returns the pin of the current CA, and the addresses for the token: signers first, then other
/// voters.
fn signers(
    node: &Node,
    status: &NodeStatus,
    order: &NewToken,
) -> Result<(Pin, Vec<String>), EnrollError> {
    let found = rotation::current_signers(node);
    let members = &status.replica.members;
    let voter = |name: &str| members.iter().find(|member| member.voter && member.name == *name);
    let mut able = found
        .iter()
        .filter_map(|(name, found)| Some((voter(name)?, Pin::parse(&found.record.pin)?)));
    let Some((first, pin)) = able.next() else {
        return Err(EnrollError::Unmet(
            "no voter has the CA key (`ca` in its configuration): issue certificates manually, or \
             copy the key to a voter (see docs/operations/cluster.md)"
                .to_owned(),
        ));
    };

    // A token for the old CA would be revoked in a moment. But the first phase may wait for a lost
    // host, and goes on waiting until its replacement has joined.
    let is_leaving =
        find::<RotationRecord>(node, ROTATION).is_some_and(|Stored { record, .. }| {
            record.old_pin == pin.to_string() && !(order.replace && record.phase == Phase::Trust)
        });
    if is_leaving || able.clone().any(|(_, other)| other != pin) {
        return Err(EnrollError::Unmet(
            "the authority is being rotated: create the token when `quorumctl ca status` shows \
             that the rotation has ended; `quorumctl doctor` names a dead member that delays it"
                .to_owned(),
        ));
    }

    let mut addresses = vec![first.address.clone()];
    addresses.extend(able.map(|(member, _)| member.address.clone()));
    for member in members.iter().filter(|member| member.voter) {
        if !addresses.contains(&member.address) {
            addresses.push(member.address.clone());
        }
    }
    Ok((pin, addresses))
}

/// Returns all tokens in the store, ordered by id. Expired tokens stay there for an hour, and
/// while one of their joins is pending.
pub async fn list_tokens(node: &Node) -> Result<Vec<TokenInfo>, EnrollError> {
    wait_until_current(node).await?;
    let now = now_ms(node);
    let tokens = list(node, TOKENS).into_iter();
    Ok(tokens.map(|(id, found)| token_info(id, found.record, now)).collect())
}

/// Revokes a token, and cancels the pending joins of the hosts that have used it. A used token
/// keeps its state unless the join of its last host was pending.
pub async fn revoke_token(node: &Node, id: &str) -> Result<TokenInfo, EnrollError> {
    if !is_token_id(id) {
        return Err(EnrollError::TokenNotFound);
    }
    let key = format!("{TOKENS}{id}");
    wait_until_current(node).await?;
    let (record, pending) = loop {
        let Some(Stored { mut record, revision }) = find::<TokenRecord>(node, &key) else {
            return Err(EnrollError::TokenNotFound);
        };

        // Each join changes the token, so the condition below proves that this list is complete.
        let mut pending = joins::not_added(node);
        pending.retain(|(_, join)| join.record.token == id);
        let is_revocable = match &record.state {
            TokenState::Open => true,
            TokenState::Revoked => false,
            TokenState::Used { name, .. } => pending.iter().any(|(joining, _)| joining == name),
        };
        if !is_revocable {
            break (record, pending);
        }
        if record.is_permanent() {
            record.expires_ms = now_ms(node);
        }
        record.state = TokenState::Revoked;
        if Change::default().only_if(&key, revision).put(&key, &record).submit_to(node).await? {
            log::info!(token = %id, "join token revoked");
            break (record, pending);
        }
    };
    joins::cancel(node, pending).await?;
    Ok(token_info(id.to_owned(), record, now_ms(node)))
}

/// Revokes the open tokens from before the revision at which a new CA began to sign. They name the
/// old one, so no host could use them.
pub(super) async fn revoke_before(node: &Node, revision: Revision) -> Result<(), EnrollError> {
    for (id, found) in list::<TokenRecord>(node, TOKENS) {
        if found.record.state == TokenState::Open && found.revision < revision {
            revoke_token(node, &id).await?;
        }
    }
    Ok(())
}

/// Revokes the ephemeral tokens, whose hosts would keep a rotation from ever ending.
pub(super) async fn revoke_permanent(node: &Node) -> Result<(), EnrollError> {
    for (id, found) in list::<TokenRecord>(node, TOKENS) {
        if found.record.is_permanent() {
            revoke_token(node, &id).await?;
        }
    }
    Ok(())
}

fn token_info(id: String, record: TokenRecord, now: u64) -> TokenInfo {
    let hosts_left =
        if record.state == TokenState::Open { record.more_hosts.saturating_add(1) } else { 0 };
    let (expires_ms, remaining_ms, hosts_left) = match record.expires_ms {
        _ if record.is_permanent() => {
            (limits::EXACT_NUMBER_MAX, limits::EXACT_NUMBER_MAX - now, limits::MEMBERS_MAX)
        }
        expires_ms if has_expired(expires_ms, now) => (expires_ms, 0, hosts_left),
        expires_ms => (expires_ms, expires_ms - now, hosts_left),
    };
    let TokenRecord { role, name, replace, state, ephemeral_ms, .. } = record;
    TokenInfo { id, role, name, replace, expires_ms, remaining_ms, state, hosts_left, ephemeral_ms }
}
