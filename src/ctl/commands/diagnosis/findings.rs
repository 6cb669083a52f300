//! The findings of `quorumctl doctor`: the problems of all members (`client/messages/health/`), and
//! what only a comparison of the members shows.
//!
//! `doctor.rs` collects the facts.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorumd_base::Span;
use quorumd_client::messages::SilentMember;
use quorumd_client::messages::health::{
    HealthCode, HealthProblem, Platform, RunOn, Severity, grouped, names, problems,
};
use quorumd_client::{
    ClusterAnswer, ClusterMemberView, DurationText, MemberRole, ServiceView, StatusAnswer,
    Unreachable,
};
use quorumd_support::terminal::{escaped, for_terminal};
use quorumd_support::yaml::values::duration_text;
use serde::Serialize;

/// Clocks that differ by less than this are not reported. A member has three seconds to respond, so
/// the difference is known exactly enough.
const CLOCK_DIFFERENCE_MS: i64 = 2_000;
/// A daemon that has run for less than this may not have its connections yet.
const JUST_STARTED_MS: u64 = 5_000;

/// What `quorumctl doctor` knows about the cluster.
pub(crate) struct Facts {
    /// The status of all members, or the reason why the daemon of this host does not respond.
    pub(crate) cluster: Result<ClusterAnswer, String>,
    /// What the leader knows about members that are down.
    pub(crate) silent: Vec<SilentMember>,
    /// The result of `quorumd check`, which runs only while the daemon does not respond.
    pub(crate) check: Option<Check>,
    /// Everything that should run, as far as the daemon of this host knows.
    pub(crate) services: Vec<ServiceView>,
}

/// The result of `quorumd check`.
pub(crate) struct Check {
    /// The command line, as a person would type it.
    pub(crate) command: String,
    /// True if the daemon can start.
    pub(crate) can_start: bool,
    /// The errors that prevent a start, or else the warnings.
    pub(crate) lines: Vec<String>,
}

/// A problem, with its consequence and the command that helps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Finding {
    /// The problem.
    what: String,
    /// The reason why the problem matters.
    why: String,
    /// The command that solves the problem, or shows its cause.
    command: String,
    /// The hosts on which to run the command. Empty if every host is possible.
    hosts: Vec<String>,
}

impl Finding {
    /// Returns the finding with a command that exists on this platform.
    pub(crate) fn on(self, platform: Platform) -> Self {
        Self { command: platform.adapt(&self.command), ..self }
    }

    /// Returns the finding as text for people.
    pub(crate) fn page(&self) -> String {
        let place = match self.hosts.as_slice() {
            [] => String::new(),
            hosts => format!(" (on {})", names(hosts)),
        };
        let Self { what, why, command, .. } = self;
        format!("{what}\n  why:  {why}\n  run{place}: {command}")
    }
}

type Rule = fn(&Facts) -> Vec<Finding>;

const RULES: &[Rule] =
    &[silent_daemon, errors, silent_members, restarts, links, clocks, versions, health];

/// Returns all problems in the facts. A healthy cluster has none.
pub(crate) fn findings(facts: &Facts) -> Vec<Finding> {
    RULES.iter().flat_map(|rule| rule(facts)).collect()
}

/// Returns the problems that the members know themselves, each with the members that have it.
pub(super) fn known_problems(facts: &Facts) -> Vec<(HealthProblem, Vec<String>)> {
    let own = facts.cluster.as_ref().ok().map(|cluster| &cluster.node);
    let named = named_with_silent_members(facts);
    let mut all = BTreeMap::new();
    for (member, status) in answers(facts) {
        let services = if own == Some(&member.name) { &facts.services[..] } else { &[] };
        let mut found = problems(status, services);
        found.retain(|it| it.service.iter().all(|id| !named.contains(&(it.code, id.clone()))));
        for problem in grouped(found) {
            let key = (problem.severity, problem.code, problem.detail.clone());
            let (_, members) = all.entry(key).or_insert((problem, Vec::new()));
            members.push(member.name.clone());
        }
    }
    all.into_values().collect()
}

/// Returns the problems of services that the finding about a silent member includes.
fn named_with_silent_members(facts: &Facts) -> BTreeSet<(HealthCode, String)> {
    let members = facts.cluster.iter().flat_map(|cluster| &cluster.members);
    let has_left = |name: &str| facts.silent.iter().any(|it| it.has_left && it.name == name);
    let mut named = BTreeSet::new();
    for member in members.filter(|member| member.error.is_some() && !has_left(&member.name)) {
        let exposed = without_standby(facts, &member.name).into_iter();
        named.extend(exposed.map(|id| (HealthCode::ServiceNoStandby, id)));
        let held = held_by(facts, &member.name).into_iter();
        named.extend(held.map(|(id, _)| (HealthCode::HolderUnreachable, id)));
    }
    named
}

/// Says what the problem is, and which members have it.
pub(super) fn headline(problem: &HealthProblem, members: &[String]) -> String {
    let detail = escaped(problem.detail.as_bytes());
    if problem.service.is_some() || problem.code == HealthCode::ServiceDeparted {
        detail
    } else {
        format!("{}: {detail}", names(members))
    }
}

/// Reports the known problems, except those whose cause shows on another member.
fn health(facts: &Facts) -> Vec<Finding> {
    use HealthCode::{Behind, DiskFull, NoLeader, NotReady, PeerUnreachable, VoterCannotWrite};

    let all = known_problems(facts);
    let is_explained = |problem: &HealthProblem| match problem.code {
        PeerUnreachable => true,
        NoLeader => facts.cluster.as_ref().is_ok_and(|cluster| spare_voters(cluster).is_none()),
        VoterCannotWrite => {
            all.iter().any(|(it, _)| matches!(it.code, Behind | DiskFull | NotReady))
        }
        _ => false,
    };
    let finding = |(problem, members): &(HealthProblem, Vec<String>)| Finding {
        what: headline(problem, members),
        why: problem.reason.to_owned(),
        command: for_terminal(problem.remedy.as_bytes()).replace('\n', r"\n"),
        hosts: if problem.code.kind().run_on == RunOn::There {
            members.clone()
        } else {
            Vec::new()
        },
    };
    let shown = all.iter().filter(|(it, _)| it.severity != Severity::Notice && !is_explained(it));
    shown.map(finding).collect()
}

/// Returns the services that have no standby because `host` is absent.
fn without_standby(facts: &Facts, host: &str) -> Vec<String> {
    let exposed = facts.services.iter().filter(|view| view.lacks_standby_on(host));
    exposed.map(|view| view.id().to_string()).collect()
}

/// Returns the services that wait for the lease of `host`, because it is unreachable.
fn held_by(facts: &Facts, host: &str) -> Vec<(String, Unreachable)> {
    let held = |view: &ServiceView| {
        let (holder, mark) = view.unreachable_holder()?;
        (holder == host).then(|| (view.id().to_string(), mark))
    };
    facts.services.iter().filter_map(held).collect()
}

/// Returns the only finding on a host whose agent does not respond.
pub(super) fn silent_agent(error: &str) -> Finding {
    Finding {
        what: format!("the agent of this host does not respond: {error}"),
        why: "programs on this host cannot use the cluster".to_owned(),
        command: "systemctl status quorumd-agent".to_owned(),
        hosts: Vec::new(),
    }
}

/// Reports the members to which not even the segments of quorumd get through.
pub(super) fn tiny_mtu(members: &[String]) -> Option<Finding> {
    (!members.is_empty()).then(|| Finding {
        what: format!(
            "only very small packets get from this host to {}: the MTU of the path is probably \
             below 1200 bytes",
            names(members)
        ),
        why: "connections stall at their first large message; lower the MTU of the interfaces to \
              that of the path, or let ICMP pass"
            .to_owned(),
        command: "ip link".to_owned(),
        hosts: Vec::new(),
    })
}

fn silent_daemon(facts: &Facts) -> Vec<Finding> {
    let finding = |error: &String| Finding {
        what: format!("the daemon of this host does not answer: {error}"),
        why: "programs on this host cannot use the cluster".to_owned(),
        command: "systemctl status quorumd".to_owned(),
        hosts: Vec::new(),
    };
    facts.cluster.as_ref().err().map(finding).into_iter().collect()
}

/// Reports what `quorumd check` has found.
fn errors(facts: &Facts) -> Vec<Finding> {
    let Some(check) = &facts.check else { return Vec::new() };
    let why = match check.can_start {
        true => "the daemon can start, but this can cause a failure later",
        false => "the daemon cannot start",
    };
    let finding = |line: &String| Finding {
        what: line.clone(),
        why: why.to_owned(),
        command: check.command.clone(),
        hosts: Vec::new(),
    };
    check.lines.iter().map(finding).collect()
}

const NO_MAJORITY: &str = "without a majority of the voters, nobody can write, and services stop \
                           when their leases run out; if the voters' addresses \
                           have changed, correct `listen` and `members` in quorumd.yaml (or \
                           `voters`) on each host and restart the daemons; only if they cannot \
                           return, see \"Quorum lost for good\" in docs/operations/recovery.md";

/// Returns how many of the responding voters may still fail, or `None` if they are no majority.
fn spare_voters(cluster: &ClusterAnswer) -> Option<usize> {
    let voters = cluster.members.iter().filter(|member| member.role == MemberRole::Voter);
    let silent = voters.clone().filter(|voter| voter.status.is_none()).count();
    (voters.count().saturating_sub(1) / 2).checked_sub(silent)
}

/// Returns true if a member responds to `doctor` but not to the leader, and knows of no cause.
fn hangs(facts: &Facts, member: &ClusterMemberView) -> bool {
    let missed = facts.silent.iter().find(|silent| silent.name == member.name);
    missed.zip(member.status.as_ref()).is_some_and(|(missed, status)| {
        missed.silent_ms.min(status.uptime_ms) >= JUST_STARTED_MS
            && status.health.is_empty()
            && status.links.is_empty()
    })
}

/// Returns true if a recovery has replaced this cluster. Its missing members and connections then
/// need no repair.
fn is_replaced(facts: &Facts) -> bool {
    known_problems(facts).iter().any(|(it, _)| it.code == HealthCode::ClusterReplaced)
}

fn silent_members(facts: &Facts) -> Vec<Finding> {
    if is_replaced(facts) {
        return Vec::new();
    }

    let Ok(cluster) = &facts.cluster else { return Vec::new() };
    let silence = |member: &ClusterMemberView| {
        let error = escaped(member.error.as_ref()?.as_bytes());
        Some(format!("{} does not answer {}: {error}", member.name, cluster.node))
    };

    let voters = cluster.members.iter().filter(|member| member.role == MemberRole::Voter);

    // Seen from a minority, a healthy member looks like a dead one.
    let Some(spare) = spare_voters(cluster) else {
        let (hosts, silences): (Vec<_>, Vec<_>) =
            voters.filter_map(|voter| Some((voter.name.clone(), silence(voter)?))).unzip();
        let node = &cluster.node;
        return vec![Finding {
            what: format!(
                "{node} is partitioned, or most voters are down: {}",
                silences.join("; ")
            ),
            why: NO_MAJORITY.to_owned(),
            command: "quorumctl doctor".to_owned(),
            hosts,
        }];
    };

    // A voter that responds only to `doctor` is of no use to the leader either.
    let spare = spare.saturating_sub(voters.filter(|voter| hangs(facts, voter)).count());

    let finding = |member: &ClusterMemberView| {
        let missed = facts.silent.iter().find(|silent| silent.name == member.name);
        if missed.is_some_and(|silent| silent.has_left) {
            return None;
        }
        let what = silence(member).or_else(|| {
            hangs(facts, member).then(|| format!("{} does not respond to the leader", member.name))
        })?;

        let mut why: String = match (member.role, spare) {
            (MemberRole::Learner, _) => {
                "programs on that host may have no access to the cluster".into()
            }
            (_, 0) => "if one more voter fails, nobody can write".into(),
            (_, 1) => "only one more voter may fail".into(),
            _ => format!("only {spare} more voters may fail"),
        };
        if let exposed @ [_, ..] = &without_standby(facts, &member.name)[..] {
            why += &format!("; there is no standby for {}", escaped(names(exposed).as_bytes()));
        }
        let (held, marks): (Vec<_>, Vec<_>) = held_by(facts, &member.name).into_iter().unzip();
        if let Some(last) = marks.into_iter().max_by_key(|mark| mark.lease_ends_ms) {
            let held = escaped(names(&held).as_bytes());
            why += &format!("; it holds {held} until its lease ends by {}", last.end_text());
        }
        if missed.is_some_and(|silent| silent.has_lost_data) {
            let command = format!("quorumctl members replace {}", member.name);
            return Some(Finding { what, why, command, hosts: Vec::new() });
        }
        Some(Finding {
            what,
            why: missed.map(|silent| format!("{why}; {}", consequences(silent))).unwrap_or(why),
            command: "systemctl status quorumd".to_owned(),
            hosts: vec![member.name.clone()],
        })
    };
    cluster.members.iter().filter_map(finding).collect()
}

/// Says since when a member is down, what waits for it, and how it is removed.
fn consequences(silent: &SilentMember) -> String {
    // Whole seconds, minutes or hours, whichever leaves two digits.
    let units = [3_600_000, 60_000];
    let unit = units.into_iter().find(|unit| silent.silent_ms >= 10 * unit).unwrap_or(1_000);
    let time = |millis| duration_text(Span::from_millis(millis));
    let silence = time(silent.silent_ms / unit * unit);

    let blocks = match (silent.blocks_format, silent.blocks_ca_rotation) {
        (false, false) => "would block the next upgrade of the format, and a rotation of the CA",
        (true, false) => "blocks the upgrade of the format",
        (false, true) => "blocks the rotation of the CA, and so all joins",
        (true, true) => "blocks the upgrade of the format, the rotation of the CA, and all joins",
    };
    let command = format!("`quorumctl members remove {}`", silent.name);
    let removal = match silent.removed_after_ms.map(time) {
        Some(limit) => format!("it is removed after {limit} of silence, or at once by {command}"),
        None => format!(
            "to rebuild it, see docs/operations/recovery.md; if no host takes its place, run \
             {command}"
        ),
    };
    format!("it has been silent for at least {silence}, and {blocks}; {removal}")
}

/// Reports daemons that have just started and still lack connections. A daemon that fails again and
/// again always looks like this.
fn restarts(facts: &Facts) -> Vec<Finding> {
    if is_replaced(facts) {
        return Vec::new();
    }

    let is_missed = |name: &str| {
        let mut links = answers(facts).flat_map(|(_, status)| &status.links);
        // Without an error, the first attempt is still under way.
        links.any(|link| !link.connected && link.last_error.is_some() && link.name == name)
    };
    let started = answers(facts).filter(|(_, status)| status.uptime_ms < JUST_STARTED_MS);
    let finding = |(member, _): (&ClusterMemberView, _)| Finding {
        what: format!("the daemon of {} has just started, and is not connected yet", member.name),
        why: "if this message persists, the daemon is in a restart loop".to_owned(),
        command: "journalctl -u quorumd -n 50".to_owned(),
        hosts: vec![member.name.clone()],
    };
    started.filter(|(member, _)| is_missed(&member.name)).map(finding).collect()
}

/// Returns true unless the daemon is starting or stopping, which explains missing connections.
fn is_steady(status: &StatusAnswer) -> bool {
    status.uptime_ms >= JUST_STARTED_MS
        && status.health.iter().all(|note| HealthCode::of(note) != HealthCode::Draining)
}

/// Reports members that respond to this host, but have no connection with each other. The member
/// with the most broken connections comes first, so that the others need not be reported.
fn links(facts: &Facts) -> Vec<Finding> {
    if is_replaced(facts) {
        return Vec::new();
    }

    let mut members: Vec<_> = answers(facts).filter(|(_, status)| is_steady(status)).collect();
    let answered: BTreeMap<&str, &str> =
        members.iter().map(|(member, _)| (&*member.name, &*member.address)).collect();
    members.sort_by_key(|(_, status)| Reverse(status.links.len()));

    let mut reported = BTreeSet::new();
    let mut findings = Vec::new();
    for (member, status) in members {
        let mut peers = Vec::new();
        let mut first = None;
        for link in status.links.iter().filter(|link| !link.connected) {
            let Some(address) = answered.get(&*link.name) else { continue };
            // The first attempt is still under way, as just after a promotion.
            let Some(error) = &link.last_error else { continue };
            if reported.insert((&*link.name, &*member.name))
                && reported.insert((&*member.name, &*link.name))
            {
                peers.push(link.name.clone());
                first.get_or_insert((error, address));
            }
        }

        let Some((error, address)) = first else { continue };
        let error = escaped(error.as_bytes());
        let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
        findings.push(Finding {
            what: format!("{} has no connection with {}: {error}", member.name, names(&peers)),
            why: "if a firewall separates voters, the cluster can lose its leader".to_owned(),
            command: format!("nc -vz {} {port}", host.trim_matches(['[', ']'])),
            hosts: vec![member.name.clone()],
        });
    }
    findings
}

/// Compares each clock with the median of all clocks, because the clock of this host may be the
/// wrong one.
fn clocks(facts: &Facts) -> Vec<Finding> {
    let mut sorted: Vec<i64> =
        answers(facts).map(|(member, _)| member.clock_difference_ms).collect();
    sorted.sort_unstable();
    let median = sorted.get(sorted.len() / 2).copied().unwrap_or_default();
    let finding = |(member, _): (&ClusterMemberView, &StatusAnswer)| {
        let ahead = member.clock_difference_ms.saturating_sub(median);
        if ahead.saturating_abs() < CLOCK_DIFFERENCE_MS {
            return None;
        }
        let side = if ahead > 0 { "ahead of" } else { "behind" };
        let difference = DurationText(Duration::from_secs(ahead.unsigned_abs() / 1_000));
        Some(Finding {
            what: format!("the clock of {} is {difference} {side} the others", member.name),
            why: "certificates and join tokens can be refused".to_owned(),
            command: "timedatectl set-ntp true".to_owned(),
            hosts: vec![member.name.clone()],
        })
    };
    answers(facts).filter_map(finding).collect()
}

fn versions(facts: &Facts) -> Vec<Finding> {
    let mut members: BTreeMap<(Vec<u64>, &str), Vec<String>> = BTreeMap::new();
    for (member, status) in answers(facts) {
        let numbers = status.version.split(['.', '-', '+']).map_while(|part| part.parse().ok());
        let version = (numbers.collect(), &*status.version);
        members.entry(version).or_default().push(member.name.clone());
    }
    let Some(((_, newest), _)) = members.pop_last() else { return Vec::new() };
    let finding = |((_, version), hosts): ((_, &str), Vec<String>)| Finding {
        what: format!(
            "version {} runs on {}, but other members run {}",
            escaped(version.as_bytes()),
            names(&hosts),
            escaped(newest.as_bytes())
        ),
        why: "mixed versions are tested only for the duration of a rolling upgrade".to_owned(),
        command: "apt install ./quorumd.deb".to_owned(),
        hosts,
    };
    members.into_iter().map(finding).collect()
}

/// Returns the members that have responded, with their status.
fn answers(facts: &Facts) -> impl Iterator<Item = (&ClusterMemberView, &StatusAnswer)> {
    let members = facts.cluster.iter().flat_map(|cluster| &cluster.members);
    members.filter_map(|member| Some((member, member.status.as_ref()?)))
}

#[cfg(test)]
mod tests {
    use quorumd_client::{ClusterMemberView, HealthNote, LinkView, StatusAnswer};

    use super::{Check, Facts, Finding, NO_MAJORITY, findings, names};
    use crate::commands::cluster::tests::healthy;

    /// Returns the findings in a cluster of three healthy voters after a change.
    fn after(change: impl FnOnce(&mut [ClusterMemberView])) -> Vec<Finding> {
        let mut cluster = healthy();
        change(&mut cluster.members);
        findings(&Facts {
            cluster: Ok(cluster),
            check: None,
            services: Vec::new(),
            silent: Vec::new(),
        })
    }

    fn status(member: &mut ClusterMemberView) -> &mut StatusAnswer {
        member.status.as_mut().unwrap()
    }

    /// Checks that there is exactly one finding, with this text.
    #[track_caller]
    fn only(findings: &[Finding], page: &str) {
        let pages: Vec<String> = findings.iter().map(Finding::page).collect();
        assert_eq!(pages, [page]);
    }

    #[test]
    fn a_healthy_cluster_has_no_findings() {
        assert_eq!(after(|_| ()), []);
    }

    #[test]
    fn a_member_that_does_not_answer_is_named_with_the_reason() {
        let kill = |member: &mut ClusterMemberView| {
            member.status = None;
            member.error = Some("connection refused".to_owned());
        };
        only(
            &after(|members| kill(&mut members[2])),
            "n3 does not answer n1: connection refused\n  why:  if one more voter fails, nobody \
             can write\n  run (on n3): systemctl status quorumd",
        );
        let both = after(|members| members[1..].iter_mut().for_each(kill));
        assert_eq!(both.len(), 1);
        assert!(both[0].what.starts_with("n1 is partitioned, or most voters are down"));
        assert_eq!(both[0].why, NO_MAJORITY);
    }

    #[test]
    fn voters_that_are_silent_only_for_the_leader_count_as_failed() {
        for (voters, hung) in [(3, &["n3"][..]), (5, &["n2", "n3"])] {
            let mut cluster = healthy();
            for name in (4..=voters).map(|number| format!("n{number}")) {
                cluster.members.push(ClusterMemberView { name, ..cluster.members[1].clone() });
            }
            let silent = hung.iter().map(|name| {
                serde_json::json!({"name": name, "silent_ms": 11_000, "blocks_format": false,
                    "blocks_ca_rotation": false, "has_lost_data": false})
            });
            let silent = serde_json::from_value(silent.collect()).unwrap();
            let facts = Facts { cluster: Ok(cluster), check: None, services: Vec::new(), silent };

            let found = findings(&facts);
            assert_eq!(found.len(), hung.len());
            assert!(found.iter().all(|it| it.why.starts_with("if one more voter")), "{found:?}");
        }
    }

    #[test]
    fn a_broken_connection_is_reported_once() {
        let link = |name: &str| LinkView {
            name: name.to_owned(),
            connected: false,
            last_error: Some("no route".to_owned()),
        };
        let found = after(|members| {
            status(&mut members[0]).links = vec![link("n3")];
            status(&mut members[1]).links = vec![link("n3")];
            status(&mut members[2]).links = vec![link("n1"), link("n2")];
        });
        only(
            &found,
            "n3 has no connection with n1, n2: no route\n  why:  if a firewall separates voters, \
             the cluster can lose its leader\n  run (on n3): nc -vz n1 7400",
        );
        let dialing = after(|members| {
            status(&mut members[0]).links = vec![LinkView { last_error: None, ..link("n3") }];
            status(&mut members[2]).uptime_ms = 300;
        });
        assert!(dialing.is_empty(), "{dialing:?}");
        let found = after(|members| {
            status(&mut members[0]).links = vec![link("n3")];
            status(&mut members[2]).links = vec![link("n1")];
            status(&mut members[2]).uptime_ms = 300;
        });
        only(
            &found,
            "the daemon of n3 has just started, and is not connected yet\n  why:  if this message \
             persists, the daemon is in a restart loop\n  run (on n3): \
             journalctl -u quorumd -n 50",
        );
        // A member that does not respond is another finding, which explains its broken connections.
        let found = after(|members| {
            status(&mut members[0]).links = vec![link("n3")];
            members[2].status = None;
        });
        assert_eq!(found, []);
    }

    #[test]
    fn the_wrong_clock_is_found_also_on_this_host() {
        let clocks = |differences: [i64; 3]| {
            let found = after(|members| {
                for (member, difference) in members.iter_mut().zip(differences) {
                    member.clock_difference_ms = difference;
                }
            });
            found.into_iter().map(|finding| finding.what).collect::<Vec<_>>()
        };
        assert_eq!(clocks([0, 1_999, 0]), [""; 0]);
        assert_eq!(clocks([0, -90_000, 10]), ["the clock of n2 is 90s behind the others"]);
        assert_eq!(clocks([0, -5_000, -5_100]), ["the clock of n1 is 5s ahead of the others"]);
    }

    #[test]
    fn older_versions_are_found() {
        let found = after(|members| status(&mut members[1]).version = "0.10.0".to_owned());
        assert_eq!(found[0].what, "version 0.1.0 runs on n1, n3, but other members run 0.10.0");
        assert_eq!(found.len(), 1);
    }

    #[test]
    fn a_slow_disk_is_found() {
        let write = |ms| after(|members| status(&mut members[1]).storage.last_write_ms = ms);
        assert_eq!(write(199), []);
        assert_eq!(write(250)[0].what, "n2: the disk is slow: its last write took 250 ms");
    }

    #[test]
    fn members_with_the_same_problem_share_a_finding() {
        let note = |code: &str| HealthNote::new(code, "it is so".to_owned());
        let found = after(|members| {
            status(&mut members[0]).health = vec![note("disk_low"), note("peer_unreachable")];
            status(&mut members[2]).health = vec![note("disk_low"), note("invented")];
        });
        assert_eq!(found.len(), 2);
        assert_eq!((&*found[0].what, found[0].hosts.len()), ("n1, n3: it is so", 2));
        assert_eq!(found[1].command, "quorumctl status");
    }

    #[test]
    fn while_the_daemon_is_down_its_configuration_is_checked() {
        let check = |can_start, lines: &[&str]| {
            let lines = lines.iter().map(|line| (*line).to_owned()).collect();
            let check = Check { command: "quorumd check".to_owned(), can_start, lines };
            findings(&Facts {
                cluster: Err("refused".to_owned()),
                check: Some(check),
                services: Vec::new(),
                silent: Vec::new(),
            })
        };
        only(
            &check(true, &[]),
            "the daemon of this host does not answer: refused\n  why:  programs on this host \
             cannot use the cluster\n  run: systemctl status quorumd",
        );
        let found = check(false, &["unknown key", "no certificate"]);
        assert_eq!(found.len(), 3);
        assert_eq!((&*found[1].what, &*found[1].why), ("unknown key", "the daemon cannot start"));
    }

    #[test]
    fn long_lists_of_names_are_cut() {
        let all: Vec<String> = (1..=9).map(|number| format!("n{number}")).collect();
        assert_eq!(names(&all), "n1, n2, n3, n4, n5 and 4 others");
        assert_eq!(names(&all[..2]), "n1, n2");
    }
}
