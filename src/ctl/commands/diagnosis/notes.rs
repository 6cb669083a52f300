//! What `quorumctl doctor` mentions about services and holders without calling it a problem.
//!
//! Notes do not change the exit status, because they describe maintenance, the past, or a
//! measurement that a busy machine can spoil.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use quorumd_base::SERVICE_REPORT_PREFIX;
use quorumd_client::messages::FullReport;
use quorumd_client::{
    Client, ClusterAnswer, DurationText, HealthNote, ListOptions, ReadOptions, Record, ServiceId,
    ServiceView,
};
use quorumd_support::os::millis_since_1970;
use quorumd_support::terminal::escaped;

/// As in the alert `QuorumdServiceFlapping`. One failure on each of three hosts is below this.
const FLAPPING_FAILOVERS: usize = 4;

/// For each service, the hosts that need a longer `ttl`, and which.
type NeededTtls = BTreeMap<ServiceId, Vec<(Duration, String)>>;

/// Returns the notes about all `services`.
pub(super) async fn collect(client: &Client, services: &[ServiceView]) -> Vec<String> {
    // The list is also empty if the daemon does not respond.
    if services.is_empty() {
        return Vec::new();
    }

    let options = ListOptions { read: ReadOptions::local(), ..ListOptions::default() };
    let reports = client.list_all_with(SERVICE_REPORT_PREFIX, options).await.unwrap_or_default();
    let mut needed = NeededTtls::new();
    for (id, ttl, host) in reports.iter().filter_map(needed_ttl) {
        needed.entry(id).or_default().push((ttl, host));
    }

    let now_ms = millis_since_1970(SystemTime::now());
    services.iter().flat_map(|view| notes(view, &needed, now_ms)).collect()
}

/// Returns what the members have noticed about the programs that hold locks or lead on them.
pub(super) fn about_holders(cluster: &ClusterAnswer) -> Vec<String> {
    let mut notes = Vec::new();
    for status in cluster.members.iter().filter_map(|member| member.status.as_ref()) {
        for HealthNote { code, detail } in &status.notes {
            if [HealthNote::OUTDATED_TOKEN, HealthNote::SHARED_ID].contains(&code.as_str()) {
                notes.push(escaped(format!("{}: {detail}", status.node).as_bytes()));
            }
        }
    }
    notes
}

fn needed_ttl(record: &Record) -> Option<(ServiceId, Duration, String)> {
    let key = str::from_utf8(&record.key).ok()?.strip_prefix(SERVICE_REPORT_PREFIX)?;
    let (host, id) = key.split_once('/')?;
    let report: FullReport = serde_json::from_slice(record.value.as_ref()?).ok()?;
    Some((ServiceId::parse(id)?, report.needed_ttl?.0, host.to_owned()))
}

fn notes(view: &ServiceView, needed: &NeededTtls, now_ms: u64) -> Vec<String> {
    let id = view.id();
    let mut notes = Vec::from_iter(view.note.clone());

    let failovers = view.failovers_in_last_hour(now_ms);
    if failovers >= FLAPPING_FAILOVERS {
        notes.push(format!(
            "it has failed over {failovers} times in the last hour: `quorumctl services {id}` \
             shows why"
        ));
    }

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

    notes.iter().map(|note| escaped(format!("{id}: {note}").as_bytes())).collect()
}
