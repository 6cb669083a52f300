//! Draws the identity of a new cluster.

use std::collections::{BTreeMap, BTreeSet};

use quorumd_base::{ClusterId, Index, NodeId, Rng, WallMillis};

use super::Seeds;
use crate::raft::{Member, Membership};
use crate::state::EpochStart;
use crate::wire::{Genesis, Profile};

/// Returns the identity of a cluster of all listed members, each of which must be in `founders`.
/// Returns `None` if two of them have the same incarnation, because one disk is a copy.
///
/// The revisions begin at the clock, so that the fencing tokens exceed those of a lost cluster.
pub(super) fn draw(
    seeds: &Seeds,
    founders: &BTreeMap<&str, &Profile>,
    now: WallMillis,
    rng: &mut Rng,
) -> Option<Genesis> {
    let (mut voters, mut learners) = (BTreeSet::new(), BTreeSet::new());
    let mut members: BTreeMap<NodeId, Member> = BTreeMap::new();
    for (name, seed) in seeds {
        let node = founders[name.as_str()].node;
        let role = if seed.voter { &mut voters } else { &mut learners };
        role.insert(node);
        let member = Member { name: name.clone(), address: seed.address.clone() };
        if members.insert(node, member).is_some() {
            return None;
        }
    }
    let membership = Membership::new(voters, BTreeSet::new(), learners, members)
        .expect("every seed is a voter or a learner, has one member, and one votes");

    let cluster = ClusterId(rng.next_u64() | 1);
    let EpochStart { epoch, revision } = EpochStart::draw(now, rng.next_u64());
    Some(Genesis {
        cluster,
        membership,
        index: Index(0),
        epoch: Some(epoch),
        format: founders.values().map(|founder| founder.format).min(),
        revision: Some(revision),
        awaits_restore: founders.values().any(|founder| founder.awaits_restore),
    })
}
