//! [`Enrolment`]: starts the tasks of this folder, and reports the state of the CA.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use quorumd_base::{Span, log};
use quorumd_client::messages::SilentMember;
use quorumd_client::messages::health::HealthCode;
use quorumd_engine::replica::MemberStatus;
use quorumd_engine::wire::{FORMAT, JoinAnswer, JoinRequest};
use tokio::sync::watch;
use tokio::task::{JoinHandle, block_in_place};

use super::certificates::issuer::Issuer;
use super::certificates::keyring::Keyring;
use super::certificates::{renew, rotation, secret};
use super::file_notes::FileNotes;
use super::members::{add_members, ephemeral, listed, member_file, member_status, replace_voters};
use super::state::options::{EnrollOptions, LiveOptions};
use super::state::records::{
    NODES, NodeRecord, Phase, ROTATION, RotationRecord, SIGNERS, SignerRecord,
};
use super::state::store::{Change, Stored, find, list};
use super::{EnrollError, clean_stop};
use crate::node::{Node, NodeStatus, Topic, sleep_at_most};
use crate::peer::JoinRequester;

/// Wait between two checks of this node's record as a signer.
const ANNOUNCE_EVERY: Duration = Duration::from_secs(2);

/// The state of the cluster's CA.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CaStatus {
    /// The pin of the CA that signs now, if known.
    pub pin: Option<String>,
    /// The voters that hold its key.
    pub signers: Vec<String>,
    /// The phase of the current rotation and the pin of the next CA. `None` if no rotation
    /// is in progress.
    pub rotation: Option<(Phase, String)>,
    /// All members, and the joining hosts that the rotation waits for.
    pub members: Vec<CaMember>,
}

/// One member's certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CaMember {
    /// The member's name.
    pub name: String,
    /// True if the current phase of the rotation waits for this member.
    pub waits: bool,
    /// The pin of the CA that signed the certificate. `None` if the member has not reported
    /// it.
    pub issuer: Option<String>,
    /// When the certificate expires, in milliseconds since 1970. `None` if the member has not
    /// reported it.
    pub not_after_ms: Option<u64>,
}

/// The issuer of certificates and the tasks of this folder, which end when it is dropped.
pub struct Enrolment {
    node: Node,
    keyring: Arc<Keyring>,
    options: LiveOptions,
    issuer: Issuer,
    /// The reason why this node cannot do its part of a rotation.
    rotation_failure: watch::Receiver<Option<String>>,
    /// The reason why this ephemeral learner cannot join again.
    pub(crate) rejoin_failure: watch::Sender<Option<String>>,
    /// The problems that were last found in files, most of them by [`health`](Self::health).
    pub(crate) file_notes: FileNotes,
    /// Closed when it is known whether this node has started a second cluster.
    split_undecided: watch::Receiver<()>,
    tasks: Vec<JoinHandle<()>>,
}

impl Enrolment {
    /// Starts the tasks. If the CA's key cannot be used, the log and
    /// [`health`](Self::health) say why; everything else works.
    pub fn start(node: &Node, options: LiveOptions) -> Arc<Self> {
        // The file must exist before any caller is served. Its task reports a failure.
        let _ = options.borrow().member_file.update(&node.status());

        let keyring = Arc::new(Keyring::new(options.clone()));
        if let Err(error) = keyring.load() {
            log::warn!(%error, "cannot use the key of the authority (`ca`)");
        }
        let issuer = Issuer {
            node: node.clone(),
            keyring: keyring.clone(),
            options: options.clone(),
            admitting: Default::default(),
        };

        let (failure, rotation_failure) = watch::channel(None);
        let (undecided, split_undecided) = watch::channel(());
        // Only `quorumd init` makes a new CA by itself.
        let undecided = options.borrow().renewed.is_some().then_some(undecided);
        let mut tasks = vec![
            tokio::spawn(ephemeral::run(node.clone())),
            tokio::spawn(add_members::run(node.clone())),
            tokio::spawn(announce(node.clone(), keyring.clone())),
            tokio::spawn(rotation::follow(node.clone(), keyring.clone(), options.clone(), failure)),
            tokio::spawn(renew::run(node.clone(), keyring.clone(), options.clone())),
            tokio::spawn(super::members::split::watch(node.clone(), undecided)),
            tokio::spawn(member_file::keep(node.clone(), options.clone())),
        ];
        if options.borrow().secret_file.is_some() {
            tasks.push(tokio::spawn(replace_voters::run(node.clone(), options.clone())));
            if let Some(note) = members_differ(&options.borrow(), &node.status()) {
                log::warn!("{note}");
            }
        }

        let node = node.clone();
        Arc::new(Self {
            node,
            keyring,
            options,
            issuer,
            rotation_failure,
            rejoin_failure: watch::Sender::default(),
            file_notes: FileNotes::default(),
            split_undecided,
            tasks,
        })
    }

    /// Waits until the members of another cluster would have dialed a node that is new and alone.
    pub async fn until_split_is_decided(&self) {
        // Nothing is ever sent.
        if self.split_undecided.has_changed().is_ok() {
            let _ = self.split_undecided.clone().changed().await;
        }
    }

    /// Returns what is worth knowing but no problem, each with a code and a message.
    pub fn notes(&self) -> impl Iterator<Item = (&'static str, String)> {
        let options = self.options.borrow().clone();
        let status = self.node.status();
        let notes = [
            ("foreign_peer", super::members::split::dialed_note(&status)),
            ("join_waits", add_members::awaited(&self.node)),
            ("members_differ", members_differ(&options, &status)),
            (HealthCode::TwoVoters.kind().name, listed::two_voters(&status.replica)),
        ];
        notes.into_iter().filter_map(|(code, detail)| Some((code, detail?)))
    }

    /// Says which of the listed `voters` do not vote. Only a node that is ready knows the members.
    pub(crate) fn missing_voters(&self, status: &NodeStatus) -> Option<String> {
        let options = self.options.borrow();
        let applies = options.secret_file.is_some() && status.replica.ready;
        applies.then(|| listed::missing_voters(&options.listed, &status.replica.membership))?
    }

    /// Starts a rotation of the CA. The tasks of the members then carry it out.
    pub async fn rotate(&self) -> Result<CaStatus, EnrollError> {
        rotation::begin(&self.node, &self.keyring).await?;
        Ok(self.ca())
    }

    /// Ends the current phase of the rotation without waiting for the remaining members.
    pub async fn force_rotation(&self) -> Result<CaStatus, EnrollError> {
        rotation::force(&self.node).await?;
        Ok(self.ca())
    }

    /// Returns the state of the CA, as this node knows it.
    pub fn ca(&self) -> CaStatus {
        let node = &self.node;
        let status = self.node.status();
        let found = find::<RotationRecord>(node, ROTATION).map(|found| found.record);
        let waiting = found.as_ref().map(|it| rotation::waiting(node, &status, it));
        let waiting = waiting.unwrap_or_default();

        let signers = self.signers();
        let known: BTreeMap<String, NodeRecord> =
            list(node, NODES).into_iter().map(|(name, it)| (name, it.record)).collect();
        let members = status.replica.members.iter().map(|member| member.name.clone());
        let names: BTreeSet<String> = members.chain(waiting.iter().cloned()).collect();
        let member = |name: String| CaMember {
            waits: waiting.contains(&name),
            issuer: known.get(&name).and_then(|it| it.issuer.clone()),
            not_after_ms: known.get(&name).map(|it| it.not_after_ms),
            name,
        };

        CaStatus {
            pin: rotation::pin_in_force(node)
                .or_else(|| signers.first().map(|(_, found)| found.record.pin.clone())),
            signers: signers.into_iter().map(|(name, _)| name).collect(),
            rotation: found.map(|it| (it.phase, it.new_pin)),
            members: names.into_iter().map(member).collect(),
        }
    }

    /// Describes a member that does not respond. The leader has not heard from it for `silence`.
    pub(crate) fn describe_silent(&self, member: &MemberStatus, silence: Span) -> SilentMember {
        let node = &self.node;
        let mut silent = SilentMember::new(member.name.clone(), silence.as_millis());
        silent.removed_after_ms = ephemeral::removed_after(node, member.node).map(Span::as_millis);
        silent.has_left = clean_stop::has_left(node, member.node);
        silent.blocks_format = node.status().replica.format < FORMAT;
        silent.blocks_ca_rotation = find::<RotationRecord>(node, ROTATION).is_some();
        silent
    }

    /// Returns the voters that have the CA key.
    fn signers(&self) -> Vec<(String, Stored<SignerRecord>)> {
        let mut signers = rotation::current_signers(&self.node);
        let status = self.node.status();
        // A node stays announced until it deletes its own record, but only voters sign.
        let members = &status.replica.members;
        signers.retain(|(name, _)| members.iter().any(|it| it.voter && it.name == *name));
        signers
    }

    /// Handles a host's request for a certificate, or a member's request for `own_status`.
    pub async fn answer(
        &self,
        requester: &JoinRequester,
        request: &JoinRequest,
        own_status: impl Future<Output = Bytes>,
    ) -> JoinAnswer {
        self.issuer.decide(requester, request, own_status).await.unwrap_or_else(JoinAnswer::Refused)
    }

    /// Returns the status of another member as JSON, or why there is none. May take some seconds.
    pub async fn member_status(&self, name: &str, address: &str) -> Result<Bytes, String> {
        member_status::request(&self.node, name, address).await.map_err(|it| it.reason)
    }

    /// Returns the problems that an operator should know about, each with a code and a message.
    pub fn health(&self) -> Vec<(HealthCode, String)> {
        let rejoin = self.rejoin_failure.borrow().clone();
        let mut notes = Vec::from_iter(rejoin.map(|reason| (HealthCode::CannotRejoin, reason)));
        let options = self.options.borrow().clone();

        let signer = self.keyring.load();
        if let Err(error) = &signer {
            notes.push((
                HealthCode::CaUnusable,
                format!("cannot use the key of the authority: {error}"),
            ));
        }
        notes.extend(
            options
                .guarded
                .exposures()
                .into_iter()
                .map(|warning| (HealthCode::KeyExposed, warning)),
        );

        let status = self.node.status();
        notes
            .extend(member_file::warning(&options, &status).map(|it| (HealthCode::MemberFile, it)));

        if let Some(file) = &options.secret_file {
            let warning = block_in_place(|| secret::warning(file, &self.node.tls().credentials()));
            notes.extend(warning.map(|it| (HealthCode::SecretOutdated, it)));
        }

        if let Ok(early) =
            self.node.tls().credentials().not_before().duration_since(SystemTime::now())
        {
            let sentence = format!(
                "by the clock of this host, its certificate is not valid for another {}s; the \
                 node connects by itself when the clock is right",
                early.as_secs()
            );
            notes.push((HealthCode::ClockBehind, sentence));
        }

        if find::<RotationRecord>(&self.node, ROTATION).is_some()
            && let Some(reason) = &*self.rotation_failure.borrow()
        {
            let sentence = format!("the rotation of the authority waits for this host: {reason}");
            notes.push((HealthCode::CaRotationStuck, sentence));
        }

        let Ok(Some(signer)) = signer else {
            if options.renewed.is_some() && status.replica.ready && self.signers().is_empty() {
                let sentence = "no voter has the key of the authority: copy the directory `ca` \
                                from a former voter or your safe place next to a voter's \
                                quorumd.yaml, add `ca: {dir: ca}` to that file, and run \
                                `quorumctl reload`; if the key is lost, run \
                                `quorumd new-authority` on a voter";
                notes.push((HealthCode::CaMissing, sentence.to_owned()));
            }
            return notes;
        };

        let replica = &status.replica;
        let learns = replica.members.iter().any(|it| it.node == replica.node && !it.voter);
        if options.secret_file.is_none() && (learns || replica.removed.is_some()) {
            let sentence = "this node is not a voter and does not use the key of the authority \
                            (`ca`): once `quorumctl ca status` on a voter lists another holder, \
                            remove the key and the `ca` setting from this host, and run \
                            `quorumctl reload`";
            notes.push((HealthCode::CaOnLearner, sentence.to_owned()));
        }

        if options.secret_file.is_none() && signer.is_outdated(&self.node) {
            let sentence = "the authority was rotated, but this host has the old key (`ca`): copy \
                            the new one from a holder that `quorumctl ca status` lists";
            notes.push((HealthCode::CaOutdated, sentence.to_owned()));
        }
        notes
    }
}

impl Drop for Enrolment {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
    }
}

/// Describes how the members differ from a list that an operator maintains. Nobody maintains the
/// one that `quorumd init` or `join` has written.
fn members_differ(options: &EnrollOptions, status: &NodeStatus) -> Option<String> {
    let members = status.replica.members.iter();
    match (&options.secret_file, &options.renewed) {
        (Some(_), _) => listed::voters_differ(&options.listed, members.filter(|it| it.voter)),
        (None, None) => listed::members_differ(&options.listed, &status.replica),
        (None, Some(_)) => None,
    }
}

/// Keeps the record `_ca/signers/<name>` up to date for this node.
async fn announce(node: Node, keyring: Arc<Keyring>) {
    let mut warned = false;
    let mut follower = node.follow(Topic::Status);
    loop {
        let status = node.status();
        let key = format!("{SIGNERS}{}", status.name);
        let able = keyring.signer(&node, &status);
        if able.is_none()
            && let Err(error) = keyring.adopt_secret(&node.tls().credentials())
        {
            log::debug!(%error, "cannot take the key from the secret file; retrying");
        }
        if able.is_none() && status.replica.ready && !warned && keyring.has_key() {
            warned = true;
            log::info!(
                "this node has a key of the authority (`ca`) and cannot sign with it: it is \
                 not a voter, or the authority was rotated; `quorumctl status` says which"
            );
        }

        if status.replica.ready && status.replica.leader.is_some() {
            let found = find::<SignerRecord>(&node, &key);
            let wanted = able.map(|it| SignerRecord { pin: it.pin().to_string() });
            let change = Change::default();
            let change = match (found, wanted) {
                (found, Some(wanted)) if found.as_ref().map(|it| &it.record) != Some(&wanted) => {
                    Some(change.put(&key, &wanted))
                }
                (Some(found), None) => Some(change.only_if(&key, found.revision).delete(&key)),
                _ => None,
            };
            if let Some(change) = change
                && let Err(error) = change.submit_to(&node).await
            {
                log::debug!(%error, "cannot announce this node as a signer; retrying");
            }
        }

        tokio::select! {
            () = follower.changed() => {}
            () = sleep_at_most(ANNOUNCE_EVERY) => {}
        }
    }
}
