//! Tests `quorumctl unmanage` and `manage` with real supervisors.

use std::fs;

use quorumd_base::UNMANAGED_PREFIX;
use rustix::process::Signal;

use super::Site;
use crate::support::harness::{Process, signal, wait_until};
use crate::support::http::post;

const FILE: &str = "units: [a]\nCHECK";

/// Returns the supervisors of `db`, which runs on n1 and has n2 as its standby.
fn running(site: &Site) -> [Process; 2] {
    let holder = site.serve(0, FILE);
    site.until("db", "running [n1] []");
    let standby = site.serve(1, FILE);
    site.until("db", "running [n1] [n2]");
    [holder, standby]
}

fn unmanage(site: &Site) {
    site.expect(0, "unmanage db --reason upgrade --wait 2m");
    wait_until("both hosts have confirmed", || {
        let hosts = &site.entry("db")["candidates"];
        (hosts[0]["detail"] == "unmanaged" && hosts[1]["detail"] == "unmanaged").then_some(())
    });
}

#[test]
#[ignore = "slow"]
fn the_work_and_its_token_outlast_the_supervisor() {
    let site = Site::start();
    let [holder, _standby] = running(&site);
    let leader = || site.cluster.nodes[2].get("/v1/elections/service/db").json()["leader"].take();
    let token = leader()["token"].take();

    unmanage(&site);
    let lease = site.expect(0, &format!("lease get {}", leader()["lease"].as_str().unwrap()));
    assert!(lease.contains("expires: not while its service is unmanaged"), "{lease}");
    site.sicken("n1");
    let takeover = format!("elect service/db --resign {token} --yes");
    let reboot = "reboot begin --wait 0s";
    for refused in ["drain n1", "move db", "pause db", "services remove db", reboot, &takeover] {
        let output = site.run(0, refused);
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(4) && text.contains("unmanaged"), "{refused}: {text}");
    }
    assert!(String::from_utf8_lossy(&site.run(2, "doctor").stderr).contains("upgrade"));

    drop(holder);
    assert!(site.expect(4, "manage db --wait 0s").contains("until n1 has confirmed"));
    assert_eq!(site.entry("db")["problem"]["code"], "failed");
    fs::remove_file(site.path("n1.sick")).unwrap();
    let _holder = site.serve(0, FILE);
    site.until("db", "running [n1] [n2]");
    assert_eq!(leader()["token"], token);
    assert_eq!(site.log().replace("n1 +a, ", ""), "", "nothing was stopped or moved");

    site.expect(3, "manage db");
    site.sicken("n1");
    site.until("db", "running [n2] [n1]");
}

#[test]
#[ignore = "slow"]
fn a_host_that_returns_after_force_stops_its_units() {
    let mut site = Site::start();
    let [holder, _standby] = running(&site);
    unmanage(&site);
    drop(holder);

    assert!(site.expect(4, "manage db --force").contains("n1 is not off"));
    for node in &site.cluster.nodes {
        let refusal = post(&node.socket, "/v1/management/service/db?step=force", "").expect(412);
        assert!(refusal.text().contains("n1 is not off"), "{}", refusal.text());
    }
    assert_eq!(site.log(), "n1 +a, ");

    site.cluster.nodes[0].stop();
    assert!(site.run(2, "manage db --force").status.success());
    wait_until("n2 takes over", || site.log().contains("n2 +a").then_some(()));
    site.cluster.restart_node(0);
    let _former = site.serve(0, FILE);
    site.until("db", "running [n2] [n1]");
    assert_eq!(site.log(), "n1 +a, n2 +a, n1 -a, ");
}

#[test]
#[ignore = "slow"]
fn without_a_holder_no_host_starts_before_all_have_stopped() {
    let site = Site::start();
    let _supervisors = running(&site);
    site.expect(0, "pause db");
    unmanage(&site);
    fs::write(site.path("n2.a.service"), "started by hand").unwrap();
    fs::write(site.path("n2.stuck"), "").unwrap();

    assert!(site.expect(0, "unmanage db --reason other").contains("keeps its earlier record"));
    assert!(site.expect(0, "resume db").contains("is unmanaged"));
    assert!(site.expect(4, "manage db --wait 1s").contains("n2 has confirmed"));
    assert_eq!(site.log(), "n1 +a, n1 -a, ");

    fs::remove_file(site.path("n2.stuck")).unwrap();
    site.expect(0, "manage db");
    wait_until("db runs", || (site.entry("db")["state"] == "running").then_some(()));
    assert!(site.log().starts_with("n1 +a, n1 -a, n2 -a, "), "{}", site.log());
}

#[test]
fn a_waiting_manage_fails_when_somebody_unmanages_again() {
    let site = Site::start();
    let _supervisors = running(&site);
    site.expect(0, "pause db");
    unmanage(&site);
    fs::write(site.path("n2.a.service"), "started by hand").unwrap();
    fs::write(site.path("n2.stuck"), "").unwrap();

    let mut manage = site.spawn(2, "manage db --wait 1h");
    let record = format!("get {UNMANAGED_PREFIX}service/db");
    wait_until("manage waits", || site.expect(0, &record).find("resuming"));
    site.expect(0, "unmanage db");
    assert_eq!(manage.until_ended().code(), Some(4));
}

#[test]
fn a_holder_that_cannot_confirm_stays_managed() {
    let site = Site::start();
    let [holder, _standby] = running(&site);
    drop(holder);
    assert!(site.expect(4, "unmanage db --wait 0s").contains("stays managed"));
    site.expect(3, "manage db");

    let _command = site.spawn(0, "elect cron -- sleep 600");
    site.until("cron", "running [n1] []");
    assert!(site.expect(4, "unmanage cron").contains("service file"));
}

#[test]
#[ignore = "slow"]
fn manage_does_not_undo_a_move() {
    let site = Site::start();
    let _preferred = site.serve(0, &format!("{FILE}\npriority: 9\npreempt: true"));
    site.until("db", "running [n1] []");
    let holder = site.serve(1, FILE);
    site.until("db", "running [n1] [n2]");
    site.expect(0, "move db --to n2");

    unmanage(&site);
    drop(holder);
    let _holder = site.serve(1, FILE);
    site.expect(0, "manage db");
    site.until("db", "running [n2] [n1]");

    // The holder has seen its rival by the time it has confirmed this.
    unmanage(&site);
    assert!(!site.log().contains("n2 -a"), "{}", site.log());
}

#[test]
#[ignore = "slow"]
fn unmanage_does_not_cancel_the_stop_of_a_supervisor() {
    let site = Site::start();
    let [mut holder, _standby] = running(&site);
    fs::write(site.path("n1.stuck"), "").unwrap();
    signal(holder.0.id(), Signal::TERM);
    wait_until("n1 stops", || {
        (site.entry("db")["candidates"][0]["state"] == "stopping").then_some(())
    });

    assert!(site.expect(4, "unmanage db --wait 2s").contains("stays managed"));
    fs::remove_file(site.path("n1.stuck")).unwrap();
    assert!(holder.until_ended().success());
    wait_until("n2 takes over", || site.log().contains("n2 +a").then_some(()));
}

#[test]
fn manage_needs_no_space_on_the_holder_and_no_disk_on_a_standby() {
    let site = Site::start();
    let _supervisors = running(&site);
    let file = |host: usize, extension: &str| {
        site.cluster.nodes[host].home.join(format!("unmanaged-service-db.{extension}"))
    };

    // Even root can neither replace nor unlink a directory.
    fs::create_dir(file(1, "json")).unwrap();
    unmanage(&site);
    for temporary in ["json.new", "lease.new"] {
        fs::create_dir(file(0, temporary)).unwrap();
    }

    site.expect(0, "manage db");
    site.until("db", "running [n1] [n2]");
}
