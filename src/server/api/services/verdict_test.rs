//! Tests which situations of a service or a job are problems.

use quorumd_client::messages::{
    FileReport, ServiceFailure, ServiceId, ServiceReport, ServiceView, Situation, Unreachable,
};

use super::facts::{Entry, HostReport, Hosts};
use super::verdict::judge;

const NOW_MS: u64 = 100_000_000;

/// Judges the hosts a, b and c.
///
/// `reports` has each host's state, followed by its marks: `holds`, `waits`, `drained`, `slot` (to
/// reboot), `removed`, `failed` (a minute ago), `old` (an hour, instead of a second), `late`,
/// `stuck` (in a stop), `broken`, `behind`, `silent` (without a report), `new` (as a holder),
/// `program` (instead of a supervisor), `edited`, `future` (by a day), `fenced`,
/// `unreachable`, `dead`, and `=UNITS` for its file.
fn judged(id: &str, reports: &str) -> ServiceView {
    let mut entry = Entry::new(ServiceId::parse(id).unwrap(), Vec::new());
    entry.holder_reports = id.starts_with("service/") && !reports.contains("program");
    let mut hosts = Hosts { now_ms: NOW_MS, ..Hosts::default() };
    for (revision, (host, line)) in (1..).zip(["a", "b", "c"].into_iter().zip(reports.split(", ")))
    {
        let words: Vec<&str> = line.split(' ').collect();
        let host_if = |mark| words.contains(&mark).then(|| host.to_owned());
        let since_ms = NOW_MS - if words.contains(&"old") { 3_600_000 } else { 1_000 };
        let since_ms = since_ms + if words.contains(&"future") { 86_400_000 } else { 0 };
        let mut report =
            ServiceReport::new(serde_json::from_value(words[0].into()).unwrap(), since_ms);
        match words.last() {
            Some(&"stuck") => report.describe(Situation::CannotStop, "why"),
            Some(&"broken") => report.describe(Situation::NotWorking, "why"),
            Some(&"application") => report.describe(Situation::Application, ""),
            _ => report.detail = "why".to_owned(),
        }
        report.failure =
            host_if("failed").map(|detail| ServiceFailure { at_ms: NOW_MS - 60_000, detail });
        report.conflict = host_if("conflict");
        report.overdue_at_ms = host_if("late").map(|_| NOW_MS - 1);
        report.file = words.iter().find_map(|word| word.strip_prefix('=')).map(|units| {
            let fence = if words.contains(&"fenced") { "set" } else { "none" };
            let settings = [("fence", fence), ("units", units)];
            let settings = settings.map(|(name, text)| (name.to_owned(), text.to_owned())).into();
            let mut file = FileReport::new(settings, since_ms, !units.is_empty());
            file.edit = host_if("edited").map(|detail| ServiceFailure { at_ms: since_ms, detail });
            file
        });
        if !words.contains(&"silent") {
            entry.reports.push(HostReport { host: host.to_owned(), revision, report });
        }

        let held_ms = if words.contains(&"new") { NOW_MS } else { since_ms };
        entry.holders.extend(host_if("holds").map(|host| (host, Some(held_ms))));
        entry.history.extend(host_if("released").map(|node| {
            let past = serde_json::json!({"token": 1, "node": node, "uid": 0, "info": "",
                "since_ms": 0, "until_ms": since_ms, "end": "released"});
            serde_json::from_value(past).unwrap()
        }));
        let mark = Unreachable::new(since_ms, NOW_MS + 60_000);
        entry.unreachable.extend(host_if("unreachable").map(|host| (host, mark)));
        entry.expected.extend(host_if("marked"));
        entry.waiters.extend(host_if("waits"));
        entry.pause = entry.pause.or(host_if("paused"));
        entry.moves_to = entry.moves_to.or(host_if("target"));
        entry.unmanaged = entry.unmanaged.or(host_if("unmanaged"));
        entry.unmanaged_since_ms = host_if("forgotten").map(|_| NOW_MS - 90_000_000);
        hosts.is_outdated |= words.contains(&"leaderless");
        hosts.behind.extend(host_if("behind").map(|host| (host, "why".to_owned())));
        hosts.silent.extend(host_if("dead"));
        hosts.drained.hosts.extend(host_if("drained").map(|host| (host, 0)));
        hosts.rebooting.extend(host_if("slot"));
        hosts.members.extend(host_if("removed").is_none().then(|| host.to_owned()));
    }
    judge(entry, &hosts)
}

/// Returns the state and the problem.
fn verdict(id: &str, reports: &str) -> String {
    let view = judged(id, reports);
    let problem = view.problem.map(|problem| format!(" {}!", problem.code));
    format!("{}{}", view.state, problem.unwrap_or_default())
}

#[test]
fn an_outage_is_a_problem_and_maintenance_is_not() {
    for (reports, wanted) in [
        ("running holds", "running"),
        ("running holds, standby waits, standby", "running"),
        ("running holds, standby", "running no_standby!"),
        ("running holds, unfit", "running no_standby!"),
        ("running holds, following", "running"),
        ("running holds, following old marked", "running"),
        ("running holds, following old", "running no_standby!"),
        ("running holds conflict, unfit", "running address_conflict!"),
        ("running conflict, running holds", "running no_standby!"),
        ("running holds, standby drained", "running"),
        ("running holds, standby drained, standby", "running no_standby!"),
        ("running holds, standby slot", "running"),
        ("running holds, rebooting", "running"),
        ("running holds, rebooting old", "running no_standby!"),
        ("running holds, standby removed", "running"),
        ("running, standby", "down down!"),
        ("running removed", "down down!"),
        ("standby drained", "down down!"),
        ("standby paused, unfit", "paused"),
        ("standby holds, standby waits", "starting"),
        ("standby, standby waits target", "starting"),
        ("starting holds old, standby waits", "starting down!"),
        ("stopping holds, standby waits", "stopping"),
        ("stopping holds stuck, standby waits", "stopping down!"),
        ("stopping holds paused stuck, standby", "stopping down!"),
        ("stopping holds old, standby waits", "stopping down!"),
        ("running holds, standby waits, stopping =a stuck", "running failed!"),
        ("running holds, standby waits, stopping =a fenced stuck", "running"),
        ("running holds, unfit failed, standby waits failed", "running"),
        ("starting holds failed, unfit failed, standby waits", "starting"),
        ("running holds failed, unfit failed, standby waits failed", "starting down!"),
        ("running holds failed old, standby waits failed", "running"),
        ("running holds failed, standby waits failed released", "running"),
    ] {
        assert_eq!(verdict("service/db", reports), wanted, "{reports}");
    }
}

#[test]
fn a_pause_makes_no_standby_of_a_dead_application() {
    let reports = "standby paused application, standby marked application, standby";
    assert_eq!(judged("election/db", reports).standbys, ["b", "c"]);

    let problem = judged("election/db", "running holds, standby application").problem.unwrap();
    assert!(problem.detail.ends_with("no copy of the application is calling on b"));
}

#[test]
fn a_pause_does_not_hide_an_unfit_host() {
    for (reports, wanted) in [
        ("standby paused, standby", "paused a"),
        ("standby paused, unfit, standby drained", "paused a; b: why"),
        ("standby, unfit, standby waits target", "moving to c"),
    ] {
        assert_eq!(judged("service/db", reports).note.unwrap(), wanted, "{reports}");
    }
}

#[test]
fn a_host_counts_only_as_what_it_is_known_to_be() {
    for (reports, wanted) in [
        ("standby holds old, standby waits", "starting down!"),
        ("starting holds future, standby waits", "starting down!"),
        ("standby holds future new, standby waits", "starting"),
        ("running holds failed future, standby waits failed", "running"),
        ("running holds, rebooting future", "running no_standby!"),
        ("unfit holds old, standby waits", "starting down!"),
        ("standby holds old new, standby waits", "starting"),
        ("running holds silent, standby waits", "starting"),
        ("running holds silent old, standby waits", "starting down!"),
        ("running holds silent old program, standby waits", "running"),
        ("starting holds broken, standby waits", "starting down!"),
        ("stopping holds broken, standby waits", "stopping down!"),
        ("running holds behind, standby waits", "running failed!"),
        ("running holds, standby waits behind", "running no_standby!"),
        ("running holds, following behind", "running no_standby!"),
        ("running holds, standby drained behind", "running"),
        ("standby holds old unmanaged, standby", "paused"),
    ] {
        assert_eq!(verdict("service/db", reports), wanted, "{reports}");
    }
    assert_eq!(verdict("election/db", "running holds silent old, standby waits"), "running");
    assert_eq!(verdict("files/files", "standby behind, standby"), "failed failed!");
}

#[test]
fn service_files_may_differ_only_during_a_rollout() {
    for (reports, wanted) in [
        // The steps of a rollout.
        ("running holds =x edited, standby waits =x edited", "running"),
        ("running holds =x old, standby waits =y, standby waits =x old", "running"),
        ("running holds =x old, standby waits =y, standby waits =y", "running"),
        ("standby waits =x old, running holds new =y, standby waits =y", "running"),
        ("standby waits =x old, running holds new =y", "running"),
        // A rollout that was left unfinished.
        ("running holds =x edited old", "running failed!"),
        ("running holds =x old, standby waits =y old, standby waits =y", "running failed!"),
        ("running holds new =x old, standby waits =y, standby waits =y", "running failed!"),
        ("running holds =x old, standby =y old removed", "running"),
        ("standby =x old paused, standby =y old", "paused"),
        // A stored report may name no file.
        ("running holds =x old, standby waits old", "running"),
        // A file without work.
        ("running holds = old, standby waits = old", "running"),
        ("running holds =x, standby waits =", "running no_standby!"),
        ("running holds =, standby waits =x", "down down!"),
        ("running holds =, running =x", "down down!"),
    ] {
        assert_eq!(verdict("service/db", reports), wanted, "{reports}");
    }
}

#[test]
fn only_recent_failures_count_as_failovers() {
    for (end, cause, minutes_ago, wanted) in [
        ("failed", "", 59, 1),
        ("failed", "", 61, 0),
        ("node_lost", "", 1, 1),
        ("released", ServiceView::RENEWED_LATE, 1, 1),
        ("released", "a is drained", 1, 0),
    ] {
        let past = serde_json::json!({"token": 1, "uid": 0, "info": "", "since_ms": 0,
            "until_ms": NOW_MS - minutes_ago * 60_000, "end": end, "cause": cause});
        let mut entry = Entry::new(ServiceId::parse("service/db").unwrap(), Vec::new());
        entry.history.push(serde_json::from_value(past).unwrap());

        let view = judge(entry, &Hosts::default());
        assert_eq!(view.failovers_in_last_hour(NOW_MS), wanted, "{end} {cause}");
    }
}

#[test]
fn the_last_run_of_a_job_counts() {
    for (reports, wanted) in [
        ("unfit, standby", "ok"),
        ("standby, unfit", "failed failed!"),
        ("unfit, running holds", "running"),
        ("running", "interrupted interrupted!"),
        ("interrupted", "interrupted interrupted!"),
        ("standby late", "overdue overdue!"),
        ("running holds late", "overdue overdue!"),
        ("unfit late paused", "paused"),
    ] {
        assert_eq!(verdict("job/report", reports), wanted, "{reports}");
    }
}

#[test]
fn files_must_be_up_to_date_on_every_member() {
    assert_eq!(verdict("files/files", "unfit, standby"), "failed failed!");
    assert_eq!(verdict("files/files", "unfit removed, standby"), "ok");
    assert_eq!(verdict("files/files", "standby dead, standby"), "unknown");
    assert_eq!(verdict("files/files", "standby dead, unfit"), "failed failed!");
}

#[test]
fn a_node_without_a_leader_claims_neither_health_nor_an_outage() {
    assert_eq!(verdict("service/db", "running holds leaderless, standby waits"), "unknown");
    assert_eq!(verdict("service/db", "unfit leaderless"), "unknown");
}

#[test]
fn maintenance_becomes_a_problem_after_a_day() {
    assert_eq!(verdict("service/db", "standby holds unmanaged"), "paused");
    assert_eq!(verdict("service/db", "standby holds unmanaged forgotten"), "paused failed!");
}

#[test]
fn an_unreachable_holder_is_neither_running_nor_an_outage() {
    for (id, reports, wanted) in [
        ("service/db", "running holds unreachable, standby waits", "unknown unreachable!"),
        ("service/db", "starting holds unreachable, standby waits", "unknown unreachable!"),
        ("service/db", "standby holds unreachable old, standby waits", "unknown unreachable!"),
        ("service/db", "running holds unreachable, unfit", "unknown unreachable!"),
        ("service/db", "stopping holds unreachable stuck, standby waits", "stopping down!"),
        ("service/db", "running holds unreachable leaderless", "unknown"),
        ("service/db", "standby holds unreachable unmanaged", "paused"),
        ("service/db", "running holds unreachable, stopping =a stuck", "unknown failed!"),
        ("lock/pool", "running holds unreachable, running holds", "running unreachable!"),
        ("job/report", "running holds unreachable", "unknown unreachable!"),
        ("job/report", "running holds unreachable late", "overdue overdue!"),
    ] {
        assert_eq!(verdict(id, reports), wanted, "{id}: {reports}");
        assert_eq!(judged(id, reports).stopped_here(), None, "{id}: {reports}");
    }
}
