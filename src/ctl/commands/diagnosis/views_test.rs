//! Walks through all problems, and checks that the views agree. `server/api/health/journal.rs`
//! does that for the metrics and the journal.

use quorumd_client::messages::health::{HealthCode, Platform, Severity, problems};
use quorumd_client::{ServiceView, Unreachable};
use serde_json::json;

use super::findings::{Facts, findings};
use super::notes::{even_voters, notices};
use crate::commands::cluster::tests::healthy;
use crate::commands::node::health_lines;
use crate::dashboard::overview::status_overview;

const RULES: &str = include_str!("../../../../examples/monitoring/quorumd.rules.yml");
const MANUAL: &str = include_str!("../../../../docs/troubleshooting.md");

/// Returns a cluster in which n1 knows of this problem and no other.
fn cluster_with(code: HealthCode) -> Facts {
    let mut cluster = healthy();
    let status = cluster.members[0].status.as_mut().unwrap();
    let mut service = json!({"kind": "service", "name": "db", "state": "paused", "hosts": [],
        "standbys": [], "candidates": [], "history": []});
    let problem = |code| json!({"code": code, "detail": "it is so"});

    match code {
        HealthCode::AddressConflict => service["problem"] = problem("address_conflict"),
        HealthCode::DiskSlow => status.storage.last_write_ms = 900,
        HealthCode::HolderUnreachable => service["problem"] = problem("unreachable"),
        HealthCode::ServiceDown => service["problem"] = problem("down"),
        HealthCode::ServiceFlapping => {
            let past = json!({"token": 1, "uid": 0, "info": "", "since_ms": 0, "until_ms": 0,
                "end": "expired"});
            service["history"] = vec![past; 4].into();
        }
        HealthCode::ServiceNoStandby => service["problem"] = problem("no_standby"),
        HealthCode::ServiceOutdated => service["problem"] = problem("failed"),
        HealthCode::ServiceStopped => {
            service["state"] = "unknown".into();
            service["candidates"] = json!([{"host": "n1", "state": "unfit", "detail": "it is so"}]);
        }
        HealthCode::ServiceUnmanaged => {
            service["problem"] = problem("failed");
            service["note"] = "unmanaged since yesterday".into();
        }
        HealthCode::WorkNotDone => service["problem"] = problem("overdue"),
        // `doctor` asks that member itself.
        HealthCode::PeerUnreachable => {
            status.health.push(code.note("connection refused"));
            cluster.members[2].status = None;
            cluster.members[2].error = Some("connection refused".to_owned());
        }
        _ if code.kind().severity == Severity::Notice => status.notes.push(code.note("it is so")),
        _ => status.health.push(code.note("it is so")),
    }

    let service: ServiceView = serde_json::from_value(service).unwrap();
    Facts { cluster: Ok(cluster), silent: Vec::new(), check: None, services: vec![service] }
}

#[test]
fn every_view_shows_every_problem_once() {
    for &code in HealthCode::ALL {
        let facts = cluster_with(code);
        let status = facts.cluster.as_ref().unwrap().members[0].status.as_ref().unwrap();
        let list = problems(status, &facts.services);
        let [problem] = &list[..] else { panic!("{code:?}: {list:?}") };
        assert_eq!(problem.code, code);

        let is_notice = problem.severity == Severity::Notice;
        let check = |faults: Vec<String>, notes: Vec<String>| {
            let (wanted, other) = if is_notice { (notes, faults) } else { (faults, notes) };
            assert_eq!((wanted.len(), other.len()), (1, 0), "{code:?}");
            assert!(wanted[0].contains(&problem.detail), "{code:?}: {wanted:?}");
        };
        check(findings(&facts).iter().map(|finding| finding.page()).collect(), notices(&facts));
        let overview = status_overview(status, &facts.services);
        check(overview.problems, overview.notes);

        let page = health_lines(status, &list);
        assert_eq!(page.matches(&problem.detail).count(), 1, "{page}");
        assert_eq!(page.contains("health: ok"), is_notice, "{page}");
        assert!(MANUAL.contains(&format!("`{}`", code.kind().name)), "{code:?} is not documented");
    }
}

#[test]
fn no_remedy_needs_systemd_in_a_container() {
    for finding in HealthCode::ALL.iter().flat_map(|code| findings(&cluster_with(*code))) {
        assert_eq!(finding.clone().on(Platform::Systemd), finding);
        for (platform, foreign) in [(Platform::Container, "kubectl"), (Platform::Pod, "docker")] {
            let page = finding.clone().on(platform).page();
            assert!(
                !["systemctl", "journalctl", foreign].iter().any(|it| page.contains(it)),
                "{page}"
            );
        }
    }
}

#[test]
fn the_general_alert_leaves_out_only_the_problems_that_have_their_own() {
    let patterns = RULES.split("code!~\"").skip(1).map(|rest| rest.split('"').next().unwrap());
    let left_out: Vec<&str> = patterns.flat_map(|pattern| pattern.split('|')).collect();
    let own = RULES.lines().filter_map(|line| line.trim().strip_prefix("# Covers "));
    let own: Vec<&str> = own.flat_map(|list| list.trim_end_matches('.').split(", ")).collect();

    assert_eq!(left_out.len(), own.len());
    for name in left_out {
        assert!(own.contains(&name), "{name} fires no alert");
        assert!(HealthCode::ALL.iter().any(|code| code.kind().name == name), "{name}");
    }
}

#[test]
fn one_full_disk_is_one_finding() {
    let mut facts = cluster_with(HealthCode::VoterCannotWrite);
    let full = facts.cluster.as_mut().unwrap().members[1].status.as_mut().unwrap();
    let codes = [HealthCode::NotReady, HealthCode::Behind, HealthCode::DiskFull];
    full.health = codes.map(|code| code.note(code.kind().name)).into();

    let pages = pages(&facts);
    assert!(matches!(&pages[..], [page] if page.starts_with("n2: disk_full")), "{pages:?}");
}

#[test]
fn a_fourth_voter_is_mentioned() {
    let mut facts = cluster_with(HealthCode::DiskSlow);
    assert_eq!(even_voters(&facts), None);
    facts.cluster.as_mut().unwrap().members.extend_from_within(..1);
    assert!(even_voters(&facts).unwrap().starts_with("4 voters tolerate no more failures than 3"));
}

/// Returns an election whose leader is unreachable, and has a lease until this second.
fn shard(number: u64, host: &str, end: u64) -> ServiceView {
    let mark = Unreachable::new(0, end * 1_000);
    let view = json!({"kind": "election", "name": number.to_string(), "state": "unknown",
        "hosts": [host], "standbys": [], "history": [],
        "problem": {"code": "unreachable", "detail": mark.describe(host)},
        "candidates": [{"host": host, "state": "unknown", "detail": "", "unreachable": mark}]});
    serde_json::from_value(view).unwrap()
}

fn pages(facts: &Facts) -> Vec<String> {
    findings(facts).iter().map(|finding| finding.page()).collect()
}

#[test]
fn many_names_with_one_cause_are_one_finding() {
    let mut facts = cluster_with(HealthCode::ServiceDown);
    let down = facts.services.remove(0);
    for number in 1..=17 {
        facts.services.push(ServiceView { name: number.to_string(), ..down.clone() });
        facts.services.push(shard(number, "a@shop", 30 - number.abs_diff(9)));
    }
    facts.services.push(shard(18, "b@shop", 50));

    let pages = pages(&facts);
    let headlines = Vec::from_iter(pages.iter().filter_map(|page| page.lines().next()));
    let wanted = [
        "service/1, service/2, service/3, service/4, service/5 and 12 others: it is so",
        "election/1, election/2, election/3, election/4, election/5 and 12 others: a@shop is \
         unreachable: its agent is disconnected, and its lease ends by 1970-01-01T00:00:30Z",
        "election/18: b@shop is unreachable: its agent is disconnected, and its lease ends by \
         1970-01-01T00:00:50Z",
    ];
    assert_eq!(headlines, wanted);
}

#[test]
fn a_silent_member_and_what_it_holds_are_one_finding() {
    let mut facts = cluster_with(HealthCode::PeerUnreachable);
    facts.services = vec![shard(1, "n3", 20), shard(2, "n3", 10)];

    let held = "it holds election/1, election/2 until its lease ends by 1970-01-01T00:00:20Z";
    let pages = pages(&facts);
    assert!(matches!(&pages[..], [page] if page.contains(held)), "{pages:?}");
}
