//! The messages that the cores of different nodes send to each other.
//!
//! Messages may be lost, delayed, repeated and reordered; none of this harms safety. As in the
//! paper, votes and appends each have a request and a response.

use quorumd_base::{Index, NodeId, ReadContext, Span, Term};

use super::Entry;

/// A message with its sender, receiver and term.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Message {
    /// The sender. The transport has checked it against the peer's certificate.
    pub from: NodeId,
    /// The receiver.
    pub to: NodeId,
    /// The sender's term. A pre-vote request has the term in which the sender would campaign, and a
    /// granted pre-vote response returns that term.
    pub term: Term,
    /// The content.
    pub body: Body,
}

/// The kind of a campaign.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Campaign {
    /// Asks whether the sender would win an election. Changes no term and no vote (dissertation,
    /// 9.6).
    PreVote,
    /// Requests a vote because the leader transfers its leadership ([`Body::TimeoutNow`]). Voters
    /// may grant it although the leader is alive (dissertation, 4.2.3).
    Transfer,
    /// Requests a vote.
    Vote,
}

/// The content of a message.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Body {
    /// Leader to follower: the entries after `prev_index`, and the commit index.
    AppendRequest {
        /// The index just before the first entry.
        prev_index: Index,
        /// The term of the entry at `prev_index` (zero at index zero).
        prev_term: Term,
        /// Consecutive entries from `prev_index + 1`. Only a probe has none.
        entries: Vec<Entry>,
        /// The leader's commit index. The follower commits only entries that this message proves
        /// equal.
        commit: Index,
    },
    /// Follower to leader: the follower's log is durable and equal to the leader's up to and
    /// including `matched`. Sent only after these entries are on disk.
    AppendAccepted {
        /// The last index that the request proved equal and that is durable.
        matched: Index,
    },
    /// Follower to leader: the entry at `prev_index` is missing or has another term.
    AppendRejected(AppendRejection),
    /// Leader to follower: the log is committed up to `index`, and there is no entry to send. The
    /// follower does not respond. If the notice is lost, the next heartbeat repeats the commit
    /// index.
    CommitNotice {
        /// The leader's commit index, but no higher than the last entry that it has sent.
        index: Index,
        /// The term of the entry at `index`. If the follower has an entry with this index and term,
        /// both logs are equal up to there.
        entry_term: Term,
    },
    /// Leader to all members: it still leads. The responses show that a quorum still follows the
    /// leader, which confirms reads and satisfies check-quorum.
    Heartbeat {
        /// The commit index, but no higher than the index up to which the follower is known to
        /// match.
        commit: Index,
        /// The number of the read round, which increases within a term. The response returns it.
        /// Zero stands for no round.
        round: u64,
        /// The index up to which every member is known to hold the log durably, or zero when the
        /// leader does not know it. Any member may remove these entries from its log.
        all_matched: Index,
    },
    /// Follower to leader: it follows the leader in this term. With round zero it is also the
    /// response to a leader of an older term, which then learns the newer term and steps down.
    HeartbeatResponse {
        /// The round of the heartbeat that this message responds to.
        round: u64,
        /// The follower's last index, whether or not this entry is durable or equal to the
        /// leader's. It is a hint and never counts as an acknowledgement. If the leader has sent
        /// more than this and gets no acknowledgement, an append was lost.
        last_index: Index,
    },
    /// Member to leader: requests the index at which a batch of linearizable reads may be served.
    ReadRequest {
        /// Identifies the batch on the requesting node.
        context: ReadContext,
    },
    /// Leader to the requesting member: the batch may be served once `index` is applied.
    ReadResponse {
        /// The `context` of the request.
        context: ReadContext,
        /// The read index.
        index: Index,
    },
    /// Leader to the voter that is to lead next: campaign now (dissertation, 3.10). A voter accepts
    /// it only from the leader that it follows in the current term.
    TimeoutNow,
    /// Candidate to voter: requests a vote or a pre-vote.
    VoteRequest {
        /// The kind of the campaign.
        campaign: Campaign,
        /// The index of the candidate's last entry.
        last_index: Index,
        /// The term of the candidate's last entry.
        last_term: Term,
    },
    /// Voter to candidate: the response to a vote request. A granted vote, unlike a granted
    /// pre-vote, is sent only after term and vote are on disk.
    VoteResponse {
        /// The kind of the campaign that this message responds to.
        campaign: Campaign,
        /// True if the vote or pre-vote is granted.
        granted: bool,
        /// In a granted vote, a time during which no leader has needed the voter: see
        /// [`Raft::last_led`](crate::raft::Raft::last_led). Zero is always true.
        leaderless: Span,
    },
}

/// The reason why an append did not fit, with enough information for the leader to skip whole terms
/// (paper, end of 5.3).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct AppendRejection {
    /// The `prev_index` of the rejected append. The leader recognises late rejections by it.
    pub prev_index: Index,
    /// The follower's last index.
    pub last_index: Index,
    /// The largest index at which the two logs may still agree: the follower's last entry whose
    /// term is not above the leader's `prev_term`.
    pub hint_index: Index,
    /// The term of the follower's entry at `hint_index`.
    pub hint_term: Term,
}
