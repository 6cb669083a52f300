//! The kinds of frames that daemons exchange after the hello, and the format of consensus messages.
//!
//! `raft/message.rs` and `forward.rs` explain the messages, and `frame.rs` writes them to a stream.
//! Both sides agreed on a protocol version in the hello, so an unknown field is an error.

use bytes::{Bytes, BytesMut};
use quorumd_base::{Index, limits, mutant};

use super::codec::{Reader, codes, message, one_of, read_part, write_part};
use super::entry::{assert_consecutive, set_indexes};
use super::frame::write_frame;
use super::{Concern, LearnerChange, PeerMessage, WireError};
use crate::raft::{AppendRejection, Body, Campaign, Message};

/// Describes the content of each kind of frame: a message in parentheses, or a list of fields as in
/// [`message!`].
macro_rules! frames {
    ($($kind:literal $variant:ident
        $(($message:ident))?
        $({ $($number:tt $field:ident $(: $rule:expr)?),* })?
    ),+ $(,)?) => {
        pub(super) fn write_peer(message: &PeerMessage, buffer: &mut BytesMut) {
            match message {
                $(PeerMessage::$variant $(($message))? $({ $($field),* })? => {
                    write_frame($kind, buffer, |_out| {
                        $(write_part!(_out, .., $message, ());)?
                        $($(write_part!(_out, $number, $field, ($($rule)?));)*)?
                    });
                })+
            }
        }

        /// Decodes the content of a frame of this kind.
        pub(super) fn read_peer(kind: u8, content: &Bytes) -> Result<PeerMessage, WireError> {
            let reader = &mut Reader::strict(content);
            let message = match kind {
                $($kind => {
                    $(let $message = read_part!(reader, .., ());)?
                    $($(let $field = read_part!(reader, $number, ($($rule)?));)*)?
                    PeerMessage::$variant $(($message))? $({ $($field),* })?
                })+
                _ => return Err(WireError::UnknownKind("frame")),
            };
            reader.end()?;
            Ok(message)
        }
    };
}

frames! {
    0x10 Raft(message),
    0x11 Forward { 1 commands: 0..=limits::PENDING_REQUESTS_MAX, 2 applied },
    0x12 ForwardRefused { 1 requests: 0..=limits::PENDING_REQUESTS_MAX, 3 reason },
    0x13 Keepalive(message),
    0x14 KeepaliveAnswer(message),
    0x15 LeaseTime { 1 context, 2 lease },
    0x16 LeaseTimeAnswer { 1 context, 2 left },
    0x18 Digest(message),
    0x19 UnfitToLead {},
    0x1a Unfit { 1 reason },
    0x1b Heartbeat { 1 message, 2 keepalives: 0..=limits::HEARTBEAT_LEASES_MAX },
    0x1c WithAges { 1 message, 2 members, 3 ages: 0..=limits::LEASE_AGES_MAX },
    0x1d Ping { 1 context },
    0x1e Pong { 1 context, 2 latency },
    0x1f Addresses {
        1 own: 1..=limits::ADDRESS_BYTES_MAX,
        2 voters: 0..=limits::VOTERS_MAX,
        3 ips: 0..=limits::MEMBERS_MAX
    },
    0x20 Snapshot(message),
    0x21 WithChanges { 1 message, 2 changes: 1..=LearnerChange::PER_APPEND_MAX },
    0x22 HistoryLost { 1 index },
    0x23 AgesRequest(message),
    0x24 AgesPage(message),
    0x25 Concerns { 1 term, 2 concerns: 0..=Concern::PER_MESSAGE_MAX },
    0x26 HistoryQuery { 1 index, 2 fingerprint },
    0x27 HistoryKept { 1 index },
    0x30 Members(message),
    0x31 MembersAnswer(message),
}

message! {
    Message, checked by check_message { 1 from, 2 to, 3 term, .. body }
    AppendRejection { 1 prev_index, 2 last_index, 3 hint_index, 4 hint_term }
}

one_of! {
    Body {
        4 AppendRequest {
            1 prev_index,
            2 prev_term,
            3 commit,
            4 entries: 0..=limits::APPEND_ENTRIES_MAX,
        },
        5 AppendAccepted(matched),
        6 AppendRejected(0),
        7 Heartbeat { 1 commit, 2 round, 3 all_matched },
        8 HeartbeatResponse { 1 round, 2 last_index },
        9 ReadRequest(context),
        10 ReadResponse { 1 context, 2 index },
        11 VoteRequest { 1 campaign, 2 last_index, 3 last_term },
        12 VoteResponse { 1 campaign, 2 granted, 3 leaderless },
        13 TimeoutNow {},
        14 CommitNotice { 1 index, 2 entry_term },
    }
}

codes! {
    Campaign { 1 PreVote, 2 Vote, 3 Transfer }
}

/// Panics if a message cannot be encoded, because entries are missing in it.
pub(super) fn assert_complete(message: &PeerMessage) {
    if let Some(message) = message.raft()
        && let Body::AppendRequest { prev_index, entries, .. } = &message.body
    {
        assert_consecutive(prev_index.next(), entries);
    }
}

fn check_message(mut message: Message) -> Result<Message, WireError> {
    if let Body::AppendRequest { prev_index, prev_term, entries, .. } = &mut message.body {
        // At the largest index this is zero, which no entry has.
        set_indexes(Index(prev_index.0.wrapping_add(1)), entries)?;
        if entries.first().is_some_and(|first| first.term < *prev_term) {
            return Err(WireError::Malformed("an entry of an older term than its predecessor"));
        }
        if entries.last().is_some_and(|last| last.term > message.term) {
            return Err(WireError::Malformed("an entry of a later term than its leader's"));
        }
    }
    mutant!(
        RefusalReadAsGrant,
        if let Body::VoteResponse { granted, .. } = &mut message.body {
            *granted = true;
        }
    );
    Ok(message)
}
