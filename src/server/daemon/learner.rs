//! Lets a daemon with `token_file` join: before its first start, and whenever it was removed for
//! its silence.
//!
//! A learner rejoins as the same incarnation, with its data. So it never has to discard any, and
//! the members refuse it as usual if the data is that of another cluster.

use std::convert::Infallible;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, anyhow};
use quorumd_base::log;
use quorumd_engine::wire::JoinRefusal;
use quorumd_support::os::Backoff;
use tokio::sync::watch;
use tokio::task::{JoinSet, block_in_place};
use tokio::time::sleep;

use super::files::admission::{Applicant, OwnAddress, Round, load_or_create_key};
use super::files::check;
use super::process::exit::Failure;
use crate::config::{Config, Declared, has_data};
use crate::node::{Node, StartPhase, Starting, sleep_at_most};
use crate::peer::PeerFault;
use crate::pki::{Issued, JoinToken, LiveTls};

/// The pauses between the attempts of the first join.
const FIRST_PAUSES: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(4));
/// The pauses between the attempts to join again. The first leaves the leader time to add the node.
const LATER_PAUSES: Backoff = Backoff::new(Duration::from_secs(4), Duration::from_secs(30));
/// The pauses between two calls on the members in the token. Each call ends within a minute.
const CALL_PAUSES: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(10));
/// Wait between two checks whether the node is a member.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// A node with `token_file`.
pub(super) struct Learner<'a> {
    config: &'a Config,
    token_file: &'a Path,
    advertise: Option<&'a str>,
}

/// The result of one attempt to join.
enum Attempt {
    /// The new certificate is in its file.
    Admitted,
    /// Contains the reason.
    Postponed(String),
}

impl<'a> Learner<'a> {
    pub(super) fn of(config: &'a Config) -> Option<Self> {
        let Some(Declared::Learner { token_file, advertise }) = &config.declared else {
            return None;
        };
        Some(Self { config, token_file, advertise: advertise.as_deref() })
    }

    /// Returns true if the node has no data, and the token's cluster has not admitted it yet.
    pub(super) fn must_join(&self) -> bool {
        let is_admitted = || {
            let own =
                check::credentials(self.config).ok().filter(|_| self.config.members.len() > 1);
            let token = JoinToken::load(self.token_file).ok();
            own.zip(token).is_some_and(|(own, token)| own.trusted().contains(&token.pin))
        };
        !has_data(&self.config.data_dir) && !is_admitted()
    }

    /// Gets the first certificate. Waits for as long as no member can decide.
    pub(super) async fn join(&self, starting: &Starting) -> Result<(), Failure> {
        let mut pauses = FIRST_PAUSES;
        while let Attempt::Postponed(reason) =
            self.attempt(&JoinToken::load(self.token_file)?).await?
        {
            starting.waits(StartPhase::Joining { reason });
            sleep(pauses.pause()).await;
        }
        Ok(())
    }

    async fn rejoin(&self, tls: &LiveTls) -> Result<(), Failure> {
        let token = JoinToken::load(self.token_file)?;
        if !tls.credentials().trusted().contains(&token.pin) {
            return Err(anyhow!(
                "the token has another CA than this node, which keeps its data; if the node has \
                 missed a rotation or should change clusters, stop it and empty {}",
                self.config.data_dir.display()
            )
            .into());
        }
        match self.attempt(&token).await? {
            Attempt::Admitted => Ok(tls.replace(&check::credentials(self.config)?)?),
            Attempt::Postponed(reason) => Err(anyhow!(reason).into()),
        }
    }

    async fn attempt(&self, token: &JoinToken) -> Result<Attempt, Failure> {
        let Config { name, listen, tls, .. } = self.config;
        let key = block_in_place(|| load_or_create_key(&self.key_file()))?;
        let address = self.advertise.map_or(OwnAddress::Port(listen.port()), OwnAddress::Given);
        let applicant = Applicant { token, key: &key, name, address, voter: false };

        let admission = match applicant.round(|_| {}).await? {
            Round::Admitted(admission) => admission,
            Round::OtherCa { reasons } | Round::Undecided { reasons, .. } => {
                return Ok(Attempt::Postponed(reasons.join("; ")));
            }
            // The members may not have noticed yet that the last host of this name is gone.
            Round::Refused {
                refusal: JoinRefusal::NameTaken | JoinRefusal::NameJoining, ..
            } => {
                return Ok(Attempt::Postponed(format!(
                    "the name {name} is in use, and is passed on only from a silent ephemeral \
                     learner: use another name, or run `quorumctl members remove {name}`"
                )));
            }
            Round::Refused { by, refusal } => {
                return Err(anyhow!("{by} refused the request: {refusal}").into());
            }
        };

        block_in_place(|| {
            let member_file = check::enroll_options(self.config, &tls.cert).member_file;
            member_file.write_as_joining(&admission.voters)?;
            let issued = Issued { certificate_pem: admission.certificate, key_pem: key.key_pem() };
            issued.install(&tls.cert, &tls.ca, &admission.roots)?;

            // Only an operator removes a permanent member, which then must not come back.
            if !admission.ephemeral {
                fs::remove_file(self.key_file()).context("cannot remove join.key")?;
            }
            log::info!(token = %token.id, "this node has joined, and the leader will add it");
            Ok(Attempt::Admitted)
        })
    }

    fn key_file(&self) -> PathBuf {
        self.config.tls.cert.with_file_name("join.key")
    }
}

/// Returns true if the cluster does not know a node that has joined, but has no data yet.
pub(super) fn is_unknown(starting: &Starting) -> bool {
    matches!(starting.status().phase, StartPhase::WaitingToBeAdded { .. })
}

/// Returns true if a node was removed, or could not learn of that.
pub(super) fn is_removed(node: &Node) -> bool {
    let status = node.status();
    let other_ca = Some(PeerFault::CertificateIssuer.into());
    let has_missed_rotation =
        status.replica.leader.is_none() && status.links.iter().any(|it| it.last_error == other_ca);
    let has_expired = node.tls().credentials().not_after() < SystemTime::now();
    status.replica.removed.is_some() || has_missed_rotation || has_expired
}

/// Calls on the members that the token names, whenever the node is isolated. The token may be
/// newer than all that the node knows about the voters.
pub(super) async fn follow_token(config: &Config, node: &Node) -> Infallible {
    let Some(learner) = Learner::of(config) else { return std::future::pending().await };
    let mut calls = JoinSet::new();
    let mut pauses = CALL_PAUSES;
    loop {
        sleep_at_most(pauses.pause()).await;
        if !node.status().is_isolated() {
            calls.shutdown().await;
            pauses = CALL_PAUSES;
            continue;
        }

        // An address that hangs must not keep the others from being dialed again.
        while calls.try_join_next().is_some() {}
        let Ok(token) = block_in_place(|| JoinToken::load(learner.token_file)) else { continue };
        for address in token.addresses.clone() {
            let node = node.clone();
            calls.spawn(async move { node.call_on(&address).await });
        }
    }
}

/// Joins again whenever `is_outside` says so, if the node is an ephemeral learner. Keeps the reason
/// why it cannot in `failure`.
pub(super) async fn keep_joined(
    config: &Config,
    tls: &LiveTls,
    is_outside: impl Fn() -> bool,
    failure: watch::Sender<Option<String>>,
) -> Infallible {
    let Some(learner) = Learner::of(config) else { return std::future::pending().await };
    let mut pauses = LATER_PAUSES;
    let mut due = Instant::now();
    loop {
        sleep_at_most(CHECK_INTERVAL).await;
        if !is_outside() || !learner.key_file().exists() {
            pauses = LATER_PAUSES;
            failure.send_replace(None);
        } else if Instant::now() >= due {
            let reason = learner.rejoin(tls).await.err().map(|Failure { error, .. }| {
                format!("cannot join again with {}: {error:#}", learner.token_file.display())
            });
            if failure.send_replace(reason.clone()) != reason
                && let Some(reason) = reason
            {
                log::warn!("{reason}");
            }
            due = Instant::now() + pauses.pause();
        }
    }
}
