//! Compares the members that the configuration file lists with those of the cluster.

use std::collections::{BTreeMap, BTreeSet};

use quorumd_engine::replica::{MemberStatus, ReplicaStatus, Seed};

/// Describes how the members of the cluster differ from those in the configuration file. The
/// differences are only reported: after the first boot, the file only has addresses to dial.
pub(super) fn members_differ(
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
pub(super) fn voters_differ<'a>(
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
