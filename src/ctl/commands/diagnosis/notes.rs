//! What `quorumctl doctor` mentions about services and holders without calling it a problem.
//!
//! Notes do not change the exit status, because they describe maintenance, the past, or a
//! measurement that a busy machine can spoil.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorumd_base::SERVICE_REPORT_PREFIX;
use quorumd_client::messages::ServiceReport;
use quorumd_client::messages::health::{HealthCode, Severity, about_services, names};
use quorumd_client::{
    Client, DurationText, ListOptions, MemberRole, ReadOptions, Record, ServiceId, ServiceView,
    Unreachable,
};
use quorumd_support::terminal::escaped;

use super::findings::{Facts, headline, known_problems};

/// For each service, the hosts that need a longer `ttl`, and which.
type NeededTtls = BTreeMap<ServiceId, Vec<(Duration, String)>>;

/// Returns the notes about all services, and about other holders that are unreachable.
pub(super) async fn collect(client: &Client, facts: &Facts) -> Vec<String> {
    let Ok(cluster) = &facts.cluster else { return Vec::new() };
    let own = cluster.members.iter().find(|member| member.name == cluster.node);
    let is_ready = own.and_then(|own| own.status.as_ref()).is_some_and(|status| status.ready);

    // A daemon that starts has no store.
    if facts.services.is_empty() && !is_ready {
        return Vec::new();
    }

    let options = ListOptions { read: ReadOptions::local(), ..ListOptions::default() };
    let reports = client.list_all_with(SERVICE_REPORT_PREFIX, options).await.unwrap_or_default();
    let mut needed = NeededTtls::new();
    for (id, ttl, host) in reports.iter().filter_map(needed_ttl) {
        needed.entry(id).or_default().push((ttl, host));
    }

    let mut by_text = BTreeMap::<String, Vec<String>>::new();
    for view in &facts.services {
        for note in notes(view, &needed) {
            by_text.entry(note).or_default().push(view.id().to_string());
        }
    }

    let mut lines =
        Vec::from_iter(by_text.iter().flat_map(|(text, ids)| about_services(ids, text)));
    lines.sort();
    if is_ready && reports.iter().any(|it| it.key.starts_with(Unreachable::KEY_PREFIX.as_bytes())) {
        lines.extend(unlisted_holders(client, &facts.services).await);
    }
    lines.iter().map(|line| escaped(line.as_bytes())).collect()
}

/// Names the unreachable holders of the locks and elections that are no services.
async fn unlisted_holders(client: &Client, services: &[ServiceView]) -> Vec<String> {
    let (locks, elections) = match tokio::try_join!(client.locks(), client.elections()) {
        Ok((locks, elections)) => (locks.locks, elections.elections),
        Err(error) => return vec![format!("cannot list the unreachable lock holders: {error}")],
    };
    let locks = locks.into_iter().map(|lock| ("lock", lock.name, lock.holders));
    let elections =
        elections.into_iter().map(|it| ("election", it.name, Vec::from_iter(it.leader)));
    let listed = BTreeSet::from_iter(services.iter().filter_map(|view| {
        Some((if view.kind.has_lock() { "lock" } else { "election" }, view.id().queue_name()?))
    }));

    let mut by_host = BTreeMap::<String, (Vec<String>, Unreachable)>::new();
    for (kind, name, holders) in locks.chain(elections) {
        let name = String::from_utf8_lossy(&name).into_owned();
        if listed.contains(&(kind, name.clone())) {
            continue;
        }
        for (host, mark) in holders.into_iter().filter_map(|it| it.node.zip(it.unreachable)) {
            let (held, last) = by_host.entry(host).or_insert((Vec::new(), mark));
            held.push(format!("{kind} {name}"));
            last.lease_ends_ms = last.lease_ends_ms.max(mark.lease_ends_ms);
        }
    }
    let lines = by_host.iter().map(|(host, (held, last))| (names(held), last.describe(host)));
    lines.map(|(held, text)| format!("{held}: {text}")).collect()
}

/// Returns the problems that change no exit status.
pub(crate) fn notices(facts: &Facts) -> Vec<String> {
    let mut all = known_problems(facts);
    all.retain(|(problem, _)| problem.severity == Severity::Notice);
    all.iter().map(|(problem, members)| headline(problem, members)).collect()
}

/// Returns true if a notice names a holder whose fencing token does not protect it.
pub(super) fn has_holder_at_risk(facts: &Facts) -> bool {
    known_problems(facts).iter().any(|(problem, _)| {
        matches!(problem.code, HealthCode::OutdatedToken | HealthCode::SharedId)
    })
}

/// Mentions a voter that adds no fault tolerance. The daemons report two voters themselves.
pub(super) fn even_voters(facts: &Facts) -> Option<String> {
    let members = &facts.cluster.as_ref().ok()?.members;
    let voters = members.iter().filter(|member| member.role == MemberRole::Voter).count();
    (voters > 2 && voters.is_multiple_of(2)).then(|| {
        format!(
            "{voters} voters tolerate no more failures than {}, and stop if the network splits \
             them in half: add or remove a voter (`quorumctl members --help`)",
            voters - 1
        )
    })
}

/// Mentions the members to which only the small segments of quorumd get through.
pub(super) fn small_mtu(members: &[String]) -> Option<String> {
    (!members.is_empty()).then(|| {
        format!(
            "large packets from this host to {} are dropped silently, probably because the MTU of \
             the path is below that of the interface; quorumd sends smaller ones, but other \
             programs may hang",
            names(members)
        )
    })
}

fn needed_ttl(record: &Record) -> Option<(ServiceId, Duration, String)> {
    let key = str::from_utf8(&record.key).ok()?.strip_prefix(SERVICE_REPORT_PREFIX)?;
    let (host, id) = key.split_once('/')?;
    let report: ServiceReport = serde_json::from_slice(record.value.as_ref()?).ok()?;
    Some((ServiceId::parse(id)?, report.needed_ttl?.0, host.to_owned()))
}

fn notes(view: &ServiceView, needed: &NeededTtls) -> Vec<String> {
    let id = view.id();
    // A stop without a leader is a finding.
    let mut notes = Vec::from_iter(view.note.clone().filter(|_| view.stopped_here().is_none()));

    // The report of a removed member stays in the store.
    let is_candidate = |host: &str| view.candidates.iter().any(|it| it.host == host);
    let slow_hosts = needed.get(&id).into_iter().flatten().filter(|(_, host)| is_candidate(host));
    if let Some((ttl, host)) = slow_hosts.max() {
        notes.push(format!(
            "it needs `ttl: {}`, or the election of a Raft leader can interrupt it, given the \
             renewal times on {host}",
            DurationText(*ttl)
        ));
    }

    notes
}
