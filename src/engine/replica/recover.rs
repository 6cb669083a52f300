//! Creates a replica from the contents of its two files.

use std::sync::{Arc, Mutex, RwLock};

use quorumd_base::{Index, Instant, Rng, Term, mutant};

use super::core::Leadership;
use super::disk::Disk;
use super::divergence::Digests;
use super::handover::LeadershipTransfer;
use super::history::epoch::{HeldReads, NewEpoch};
use super::history::late_holders::LateHolders;
use super::history::lost::LostHistory;
use super::history::starts::Starts;
use super::lag::Lag;
use super::leases::LeaseRecords;
use super::leases::keepalives::Keepalives;
use super::leases::released::ReleasedLeases;
use super::leases::time_left::LeaseTimes;
use super::leases::timed::claims::OpenClaims;
use super::members::Members;
use super::members::own_membership::OwnMembership;
use super::members::upgrade::Format;
use super::output::LogWrites;
use super::requests::admission::Admission;
use super::requests::callers::Callers;
use super::requests::reads::Reads;
use super::requests::routing::Retries;
use super::requests::{PendingRequests, first_number};
use super::retention::Retention;
use super::snapshots::checkpoint::Checkpoint;
use super::snapshots::receiver::Receiver;
use super::snapshots::sender::Sender;
use super::{Gate, KnownPeers, LeaseDeadlines, Options, Published, Replica, View};
use crate::raft::{Raft, RestoreError, Restored};
use crate::state::{Operation, StateMachine};
use crate::storage::RecoveredLog;
use crate::watch::History;
use crate::wire::{Affiliation, Genesis, Profile, WireError};

/// The reason why a replica cannot be created from the files.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// The log has contents that the consensus core never writes.
    #[error("the log in raft.log is inconsistent: {0}")]
    Log(#[from] RestoreError),
    /// The node has no cluster identity yet: it must join a cluster first.
    #[error("this data directory does not belong to a cluster yet")]
    NoGenesis,
    /// An entry of the log cannot be decoded.
    #[error("entry {index} of the log cannot be decoded ({error}): upgrade this program")]
    Entry {
        /// The index of the entry.
        index: Index,
        /// The decoding error.
        error: WireError,
    },
    /// The saved state is older than the first entry in the log: the entries between them are
    /// missing.
    #[error(
        "state.redb ends at index {state} and the log in raft.log begins after {log}: the entries \
         between them are missing; restore both files together, or replace this member"
    )]
    Gap {
        /// The applied index of the saved state.
        state: Index,
        /// The index before the first entry of the log.
        log: Index,
    },
}

/// The contents of a node's two files.
#[derive(Debug)]
pub struct Recovery {
    /// The contents of `raft.log`.
    pub log: RecoveredLog,
    /// The state restored from `state.redb`. `None` if the file is new.
    pub machine: Option<StateMachine>,
}

impl Replica {
    /// Creates a replica from its files, with all entries applied that they know to be committed.
    /// `rng` is used for election timeouts.
    pub fn recover(
        recovery: Recovery,
        options: Options,
        rng: Rng,
        now: Instant,
    ) -> Result<Self, RecoverError> {
        let Recovery { mut log, machine } = recovery;
        let genesis = log.genesis.clone().ok_or(RecoverError::NoGenesis)?;
        let machine = machine.unwrap_or_else(|| genesis.first_state());
        let applied = machine.applied_index();
        if applied < log.cut.index {
            return Err(RecoverError::Gap { state: applied, log: log.cut.index });
        }

        let node = log.identity.node;
        let boot = log.boot;
        let last = last_of(&log);
        let restored = restored(&mut log, &genesis, applied);
        let raft = Raft::new(node, options.raft.clone(), restored, rng, now)?;

        let profile = profile(&log, &genesis, &options, last);
        let members = (Index(0), raft.membership().clone());
        let known_peers = KnownPeers::member(profile, genesis.clone(), members, log.marks);

        let history = History::of(options.watch_history(), &machine);
        let leases = LeaseRecords::of(&machine, now);
        let mut claims = OpenClaims::default();
        claims.assume_unseen(&machine, now);
        let (deadlines, released) = (LeaseDeadlines::default(), ReleasedLeases::default());
        let gate = Gate::of(&machine);
        let view = View { machine, gate, history, deadlines, claims, released, removed: None };

        let mut replica = Self {
            node,
            boot,
            cluster: genesis.cluster,
            raft,
            view: Arc::new(RwLock::new(view)),
            known_peers: Arc::new(Mutex::new(known_peers)),
            callers: Callers::default(),
            requests: PendingRequests::new(node, boot),
            reads: Reads::default(),
            admission: Admission::default(),
            keepalives: Keepalives::of_boot(boot),
            expiry: None,
            leases,
            members: Members::of_boot(boot),
            now,
            own_membership: OwnMembership::since(genesis.index),
            checkpoint: Checkpoint::new(applied, &options),
            retention: Retention::default(),
            grace: None,
            writes: LogWrites::new(log.hard_state.term, last),
            leadership: Leadership::default(),
            format: Format::default(),
            lease_times: LeaseTimes::default(),
            contexts_used: first_number(boot),
            stopped: false,
            retries: Retries::default(),
            caught_up: false,
            disk: Disk::default(),
            lag: Lag::default(),
            digests: Digests::default(),
            lost_history: LostHistory::default(),
            starts: Starts::default(),
            new_epoch: NewEpoch::default(),
            held_reads: HeldReads::new(),
            late_holders: LateHolders::default(),
            transfer: LeadershipTransfer::default(),
            sender: Sender::of_boot(boot),
            receiver: Receiver::default(),
            draining: false,
            actions: Vec::new(),
            published: Published::default(),
            options,
        };

        replica.begin(now);
        Ok(replica)
    }

    fn begin(&mut self, now: Instant) {
        let format = self.view().machine.format();
        self.follow_format(format);
        while self.raft.has_ready() {
            mutant!(StartServesSavedState, break);
            let ready = self.raft.ready();
            self.process_ready(now, ready);
        }
        // The first request of this boot makes those of earlier boots stale, and ends their host
        // leases if nothing depends on them.
        let first = Operation::AdoptLeases { leases: Vec::new() };
        mutant!(BootEndsLocks, let first = Operation::NodeBooted);
        self.requests.submit_own(first, now);
        let (index, membership) = self.raft.committed_membership();
        let membership = membership.clone();
        self.members_applied(now, index, &membership);
        self.publish_own_membership();
        self.update_contacts();
        self.state_position();
        self.state_absence();
        if self.options.is_replaced {
            self.retire(now);
        }
    }
}

/// Returns the initial state of the consensus core. Moves the entries out of `log`.
fn restored(log: &mut RecoveredLog, genesis: &Genesis, applied: Index) -> Restored {
    let membership = log.first_membership().unwrap_or(&genesis.membership);
    Restored {
        hard_state: log.hard_state,
        snapshot_index: log.cut.index,
        snapshot_term: log.cut.term,
        membership: membership.clone(),
        entries: std::mem::take(&mut log.entries),
        applied,
    }
}

/// Returns the term and index of the last durable entry.
fn last_of(log: &RecoveredLog) -> (Term, Index) {
    let last = log.entries.last();
    last.map_or((log.cut.term, log.cut.index), |entry| (entry.term, entry.index))
}

fn profile(
    log: &RecoveredLog,
    genesis: &Genesis,
    options: &Options,
    (last_term, last_index): (Term, Index),
) -> Profile {
    let cluster = genesis.cluster;
    let term = log.hard_state.term;
    // `KnownPeers` fills in the index of the membership.
    let membership = Index(0);
    let state = Affiliation::Member { cluster, term, last_term, last_index, membership };
    let profile = Profile::new(log.identity.node, log.boot, options.format, state);
    Profile { has_voter_list: options.has_voter_list, ..profile }
}
