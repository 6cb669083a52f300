//! Compares the members that the configuration file lists with those of the cluster.

use std::collections::{BTreeMap, BTreeSet};

use quorumd_engine::bootstrap::Seed;
use quorumd_engine::raft::Membership;
use quorumd_engine::replica::{MemberStatus, ReplicaStatus};

/// Describes how the members of the cluster differ from those in the configuration file. The
/// differences are only reported: after the first boot, the file only has addresses to dial.
pub(crate) fn members_differ(
    seeds: &BTreeMap<String, Seed>,
    replica: &ReplicaStatus,
) -> Option<String> {
    let role = |voter: bool| if voter { "voter" } else { "learner" };
    let mut differences = Vec::new();
    for member in &replica.members {
        match seeds.get(&member.name) {
            None => differences.push(format!(
                "{} ({} at {}) is not in the file",
                member.name,
                role(member.voter),
                member.address
            )),
            Some(seed) if (seed.voter, &seed.address) != (member.voter, &member.address) => {
                differences.push(format!(
                    "{} is a {} at {}, but in the file a {} at {}",
                    member.name,
                    role(member.voter),
                    member.address,
                    role(seed.voter),
                    seed.address
                ));
            }
            Some(_) => {}
        }
    }

    let is_member = |name: &String| replica.members.iter().any(|member| member.name == *name);
    let missing = seeds.keys().filter(|name| !is_member(name));
    differences.extend(missing.map(|name| format!("{name} is in the file but is not a member")));

    (!differences.is_empty()).then(|| {
        format!(
            "the members of the cluster differ from those in the configuration file, which only \
             supplies addresses after the first boot: {}",
            differences.join("; ")
        )
    })
}

/// Says so if the list of `voters` does not name the voters of the cluster.
pub(crate) fn voters_differ<'a>(
    seeds: &BTreeMap<String, Seed>,
    voters: impl Iterator<Item = &'a MemberStatus>,
) -> Option<String> {
    let actual = Vec::from_iter(voters.map(|voter| voter.name.as_str()).collect::<BTreeSet<_>>());
    let listed = Vec::from_iter(seeds.iter().filter(|(_, it)| it.voter).map(|(name, _)| &**name));
    (actual != listed).then(|| {
        format!(
            "the voters of the cluster are {}, but `voters` lists {}; the list adds and removes \
             nobody: correct it, or use `quorumctl members`",
            actual.join(", "),
            listed.join(", ")
        )
    })
}

/// Says which of the listed `voters` neither vote nor are about to. During a replacement the old
/// node still votes under the name, so that does not count.
pub(crate) fn missing_voters(
    seeds: &BTreeMap<String, Seed>,
    membership: &Membership,
) -> Option<String> {
    let mut voters = membership.voter_names();
    let future = membership.goal().into_iter().flat_map(|goal| &goal.voters);
    voters.extend(future.filter_map(|node| Some(membership.members().get(node)?.name.clone())));

    let missing = seeds.iter().filter(|(name, seed)| seed.voter && !voters.contains(*name));
    let (names, commands): (Vec<_>, Vec<_>) = missing
        .map(|(name, Seed { address, .. })| {
            let is_member = membership.members().values().any(|member| member.name == *name);
            let command = if is_member {
                format!("`quorumctl members promote {name}`")
            } else {
                format!("`quorumctl members add {name}={address} --voter`")
            };
            (name.as_str(), command)
        })
        .unzip();
    (!names.is_empty()).then(|| {
        format!(
            "`voters` lists hosts that do not vote ({}): remove them from the list, or start them \
             and run {}",
            names.join(", "),
            commands.join(" and ")
        )
    })
}

/// Says so on each voter of a cluster that has two, and is not changing.
pub(crate) fn two_voters(replica: &ReplicaStatus) -> Option<String> {
    let membership = &replica.membership;
    let is_pair = membership.voter_names().len() == 2 && membership.goal().is_none();
    (is_pair && membership.is_voter(replica.node) && replica.removed.is_none())
        .then(|| "the cluster has two voters, and stops if either fails: add a third".to_owned())
}
