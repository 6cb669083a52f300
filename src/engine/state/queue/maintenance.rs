//! Blocks the election of an unmanaged service. Format 4.
//!
//! The record is a key that is attached to the holder's lease. From [`Stage::Blocked`] on it *pins*
//! that lease, which then neither expires nor can be revoked or released. So the holder keeps its
//! token and all its queues, whatever the other candidates know about maintenance. An election that
//! had no holder admits no candidate instead.
//!
//! The holder itself makes the change that pins its lease. A request to a holder that is dead, or
//! too old to understand it, therefore cannot prevent a failover.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorumd_base::{Feature, LeaseId, Maintenance, Revision, Stage, StageChange, UNMANAGED_PREFIX};

use crate::state::machine::Effects;
use crate::state::{Bind, Outcome, QueueKind, QueueName, Refusal, StateMachine};

/// One change of stage for `unmanage` or `manage`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManageRequest {
    /// The name of the election.
    pub name: Bytes,
    /// The step.
    pub step: StageChange,
    /// The revision that the record must have, so that a late step cannot confirm a newer request.
    pub if_revision: Option<Revision>,
    /// The user who sent the request.
    pub by: u32,
    /// The note of a new record.
    pub note: String,
}

impl StateMachine {
    /// Returns the record of an election whose service is unmanaged, or about to be.
    pub fn maintenance(&self, election: &[u8]) -> Option<Maintenance> {
        if !Feature::Unmanaged.is_in(self.format) {
            return None;
        }
        let (revision, content) = self.keys.content(&Maintenance::key(election))?;
        Maintenance::parse(&content.value, content.lease, revision)
    }

    /// Returns true if only [`StageChange::Force`] can end this lease or its queue entries.
    pub fn is_pinned(&self, lease: LeaseId) -> bool {
        let Some(lease) = self.leases.find(lease) else { return false };
        let prefix = UNMANAGED_PREFIX.as_bytes();

        lease
            .keys
            .range(Bytes::from_static(prefix)..)
            .map_while(|key| key.strip_prefix(prefix))
            .filter_map(|election| self.maintenance(election))
            .any(|record| record.stage != Stage::Requested)
    }

    /// Returns true if this is an election that must stay without a holder.
    pub(super) fn is_closed(&self, queue: &QueueName) -> bool {
        queue.kind == QueueKind::Election
            && self.maintenance(&queue.name).is_some_and(|record| record.lease.is_none())
    }

    /// Applies `Operation::Manage`.
    pub(crate) fn manage(&mut self, request: &ManageRequest, effects: &mut Effects) -> Outcome {
        let record = self.maintenance(&request.name);
        let mod_revision = record.as_ref().map_or(Revision(0), |record| record.revision);
        let outdated = Refusal::PreconditionFailed { mod_revision };
        if request.if_revision.is_some_and(|wanted| wanted != mod_revision) {
            return outdated.into();
        }

        let result = match record {
            Some(record) => self.take_step(request, &record, effects).ok_or(outdated),
            None if request.step == StageChange::Unmanage => {
                self.begin_maintenance(request, effects)
            }
            None => Err(outdated),
        };
        match result {
            Ok(()) => Outcome::Done { revision: self.revision_after(effects) },
            Err(refusal) => refusal.into(),
        }
    }

    fn begin_maintenance(
        &mut self,
        request: &ManageRequest,
        effects: &mut Effects,
    ) -> Result<(), Refusal> {
        let queue = QueueName { kind: QueueKind::Election, name: request.name.clone() };
        let lease = self.holders(&queue).first().map(|holder| holder.lease);
        let key = Maintenance::key(&request.name);
        self.leases.check_attach(&key, lease, self.format)?;

        let stage = if lease.is_some() { Stage::Requested } else { Stage::Confirmed };
        self.set_key(&key, &value(stage, &request.note), lease, effects);
        Ok(())
    }

    /// Returns `None`, and changes nothing, if the step does not fit the stage.
    fn take_step(
        &mut self,
        request: &ManageRequest,
        record: &Maintenance,
        effects: &mut Effects,
    ) -> Option<()> {
        use Stage::{Blocked, Confirmed, Requested, Resuming};
        use StageChange::{Block, Confirm, Force, Manage, Resume, Unmanage};

        let key = Bytes::from(Maintenance::key(&request.name));
        let stage = match (request.step, record.stage, record.lease) {
            (Block, Requested, Some(lease)) if self.can_pin(&request.name, lease) => Blocked,
            (Confirm, Blocked, _) | (Unmanage, Resuming, None) => Confirmed,
            (Manage, Blocked | Confirmed, _) => Resuming,
            // The holder may have turned its fence on already, so it must confirm again.
            (Unmanage, Resuming, Some(_)) => Blocked,
            (Unmanage, ..) | (Manage, Resuming, _) => return Some(()),

            (Manage | Force, Requested, _) | (Resume, Resuming, Some(_)) | (Force, _, None) => {
                self.delete_key(&key, effects);
                return Some(());
            }
            (Force, _, Some(lease)) => {
                self.end_leases(&BTreeSet::from([lease]), effects);
                return Some(());
            }
            (Block | Confirm | Resume, ..) => return None,
        };
        self.set_key(&key, &value(stage, &record.note), record.lease, effects);
        Some(())
    }

    /// A takeover may have followed the request. A bound lease would end with its host's.
    fn can_pin(&self, election: &Bytes, lease: LeaseId) -> bool {
        let queue = QueueName { kind: QueueKind::Election, name: election.clone() };
        self.holders(&queue).iter().any(|holder| holder.lease == lease)
            && self
                .leases
                .find(lease)
                .is_some_and(|it| it.bind == Bind::None && !it.is_taken_over())
    }
}

fn value(stage: Stage, note: &str) -> Vec<u8> {
    format!("{} {note}", stage.name()).into_bytes()
}
