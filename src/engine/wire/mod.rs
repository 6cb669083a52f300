//! Encodes and decodes all data that daemons send to each other or write to disk.
//!
//! The lower layers define most of the encoded types. Here, each type has one list of its fields,
//! with their numbers and limits. `codec.rs` explains the lists, and makes the code for both
//! directions from them. To add a field, add it to the type and to its list.
//!
//! The encoding is that of protobuf. `docs/internals/formats.md` describes the current format.
//!
//! # Version policy
//!
//! - **Unknown data is an error**, whether a version, kind, code or field. A node that skipped a
//!   part of an entry would diverge from the others permanently. A node that stops can be upgraded.
//! - **All formats together have one number**, [`FORMAT`]. A program reads every format that an
//!   earlier release wrote. It writes the one that the replicated state names
//!   (`StateMachine::format`), which all members can read: see `replica/members/upgrade.rs`. This
//!   holds for commands, rows, the log and frames. So a new field or operation needs a new
//!   `FORMAT`, a row in `base/feature.rs`, and a check of that feature where it is written.
//! - **Formats below [`FORMAT_MIN`] are only replayed.** The decoders and the state machine know
//!   them forever. No other code does, because a member serves nothing in them.
//! - **Data on disk** also carries a version byte and a checksum.
//! - **Frames** carry no version. Only hellos, requests for certificates and the responses to both
//!   may contain unknown fields. Otherwise nodes of different versions could not connect.
//! - **Field numbers and codes are never reused** for another meaning. Zero is the code of an
//!   absent field.
//! - **Golden bytes** in `vectors.txt` change only with a new version. The old vector stays, under
//!   the old version, and must still decode.
//!
//! # What each format adds
//!
//! These are the additions to the bytes. `base/feature.rs` names the changes of behaviour, and
//! `state/` explains each operation.
//!
//! - **2:** The wall clock in a stamp, a command's user, authors, fingerprints, `Forget`,
//!   `GrantChosenLease`, `BeginRestoreAt`, `Bind::Restart`, and the least numbers of a new epoch.
//!   Rows get `epoch_revision`, `members_index` and a hold's `log_time`. Values may have 1.5 MiB,
//!   TTLs may exceed 24 hours, and ordinary keys may start with `_`. A genesis with an epoch starts
//!   in this format.
//! - **3:** The format in a genesis, `Withdraw` and the row of a repeated acquire,
//!   `RevokeWithCause` and a hold's cause, the index at which a node's applied requests began,
//!   split rows in `state.redb`, and the reports under `_services/`.
//! - **4:** `Lead`, `Manage`, and refusals 14 and 15. An unbound lease with a process belongs to a
//!   candidate. Records about hosts get first keys and `not_before_ms`.
//! - **5:** `AcquireTimed`, `Claim`, `Forgo`, `RevokeIdle`, a lease's `is_timed`, the revision in a
//!   genesis, and the records of standbys, departed services and ephemeral learners.
//! - **6:** `Lapse`, `Audit`, a lease's `idempotency` and `last_claim`, a command's agent, and the
//!   records of former members and of learners' absences. A leader can append `StartEpoch`.
//! - **7:** `Jump` and the row of a gap, owners and `End`, fences and refusal 16, tombstones among
//!   the idempotency keys, `awaits_restore`, and the records of rules.
//! - **8:** No new field. A candidate chooses its time to live.
//! - **9:** `Rise` and a gap's `is_rise`, `Requeue` and the row of a late holder, `TakeOverEntry`,
//!   `TakeOverLeases` and a lease's `taken_over_by`, the bounds of steps, refusal 17, the records
//!   of unreachable holders, a profile's `has_request`, and version 2 of backups.
//! - **10:** `AnnounceRestart`, a lease's `covered` and `early_claim`, larger transactions, and
//!   version 3 of backups.
//!
//! The files `outages`, `recoveries` and `replaced`, and a profile's `recovery` and `clock`, do not
//! wait for a format, because older programs ignore them.
//!
//! # Limits
//!
//! The length of a frame is checked before memory is allocated for it. The length of a list is
//! checked before each item is decoded, because an item may take much more memory than bytes in the
//! frame. Payloads, keys and values are slices of the received buffer, which makes them cheap to
//! pass on. But a slice keeps the whole buffer in memory: copy a small one that is kept for long.

mod backup;
#[cfg(test)]
mod backup_test;
mod codec;
mod command;
mod concern;
mod entry;
mod error;
mod forward;
mod fragment;
mod frame;
mod hello;
mod join;
mod learner_change;
mod members;
mod outcome;
mod peer;
mod report;
mod rows;
mod seal;
mod snapshot;
mod values;

#[cfg(test)]
mod bytes_test;
#[cfg(test)]
mod hostile_test;
#[cfg(test)]
pub(crate) mod samples_test;
#[cfg(test)]
mod vectors_test;

pub use backup::{
    BOLT_MAGIC, BOLT_PAGE_BYTES, BackupBlock, BackupError, BackupExclusion, BackupHeader,
    BackupReader, BackupRevisions, BackupWriter,
};
pub use command::{decode_command, decode_stamp, decode_stamped, encode_command, stamp_command};
pub use concern::{Concern, ConcernKind};
pub use entry::{
    decode_entry_batch, decode_genesis, decode_hard_state, decode_membership, encode_entry_batch,
    encode_genesis, encode_hard_state, encode_membership,
};
pub use error::WireError;
pub use forward::{
    AgesPage, AgesRequest, ForwardRefusal, ForwardedCommand, KeepaliveAnswer, KeepaliveRequest,
    LeaseAge, PeerMessage, QuorumLatency, Unfitness,
};
pub use fragment::{
    LinkDecoder, LinkFrame, encode_fragment_into, encode_receipt_into, encode_receipt_request_into,
};
pub use frame::{
    FrameDecoder, decode_hello, decode_hello_answer, encode_frame, encode_frame_into, encode_hello,
    encode_hello_answer, encode_join_answer, encode_join_request, read_hello, read_hello_answer,
    read_join_answer, read_join_request,
};
pub use hello::{
    Absence, Affiliation, FORMAT, FORMAT_MIN, Genesis, Hello, HelloAnswer, HelloRefusal, LinkClass,
    Overlap, Position, Profile, RecoveryReport,
};
pub use join::{Admission, JoinAnswer, JoinRefusal, JoinRequest, JoinWithToken};
pub use learner_change::LearnerChange;
pub use members::{
    ChangeReport, MembersAction, MembersAnswer, MembersRefusal, MembersReply, MembersRequest,
    Newcomer, WantedMembers,
};
pub use report::DigestReport;
pub use rows::{decode_row, decode_row_key, encode_row, encode_row_key};
pub use seal::{open_bytes, seal_bytes};
pub use snapshot::{SnapshotChunk, SnapshotMessage, SnapshotOffer, SnapshotRefusal, StoredRow};
