//! Checks that a node which acknowledges entries would claim at least as much in its next hello.
//! Peers remember acknowledgements, and refuse a node that claims less because its disk seems to be
//! rolled back.

use quorumd_engine::raft::{Body, Raft};
use quorumd_engine::wire::{Affiliation, PeerMessage, Profile};

/// Checks a message before it leaves a node. `profile` is what the node would claim in a hello now.
pub fn check(message: &PeerMessage, profile: &Profile, raft: &Raft) {
    let Some(message) = message.raft() else { return };
    let Body::AppendAccepted { matched } = message.body else { return };
    let Affiliation::Member { term, last_term, last_index, .. } = profile.state else { return };
    // Entries that were acknowledged in an earlier term may have been replaced while the message
    // waited.
    let known = raft.term_at(matched).filter(|known| *known <= message.term);
    let Some(matched_term) = known else { return };
    crate::ensure!(
        term > message.term
            || term == message.term && (last_term, last_index) >= (matched_term, matched),
        "profile_true",
        "n{} acknowledges {matched} of {matched_term} in term {}, and claims {last_index} of \
         {last_term} in term {term}",
        message.from,
        message.term
    );
}
