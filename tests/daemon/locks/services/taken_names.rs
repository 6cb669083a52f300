//! Tests applications that use the name of a service, or of one of its units.

use super::Site;
use crate::support::harness::wait_until;
use crate::support::http::{ask, post};

impl Site {
    /// Sends a request as an application on n3, and returns its token.
    fn take(&self, target: &str, body: &str) -> u64 {
        post(self.cluster.socket(2), target, body).expect(200).json()["token"].as_u64().unwrap()
    }

    fn release(&self, target: &str, token: u64) {
        let line = format!("DELETE {target}?token={token}");
        ask(self.cluster.socket(2), &line, &[], b"").expect(200);
    }

    fn until_db_says(&self, text: &str) {
        wait_until(text, || {
            String::from_utf8(self.run(2, "services service/db").stdout).unwrap().find(text)
        });
    }

    fn assert_names_db(&self, target: &str, body: &str) {
        let refusal = post(self.cluster.socket(2), target, body).text();
        assert!(refusal.contains(r#"the service \"db\" takes this name"#), "{target}: {refusal}");
    }
}

#[test]
fn a_service_runs_behind_timed_locks_and_steps_and_keeps_its_rank() {
    let mut site = Site::start();
    let lock = site.take("/v1/locks/db?for=1h", r#"{"mode":"shared"}"#);
    let step = site.take("/v1/lead/a?for=1h&id=x", "");
    let supervisor = site.serve(0, "units: [a]\nttl: 1h");
    site.until("db", "running [n1] []");
    assert_eq!(site.take("/v1/lead/a?for=1h&id=x", ""), step);
    site.assert_names_db("/v1/locks/db?for=1s", r#"{"mode":"shared"}"#);

    // The unit survives both, so an older unit must still wait.
    drop(supervisor);
    site.cluster.nodes[0].stop();
    site.cluster.restart_node(0);
    site.release("/v1/locks/db", lock);
    site.release("/v1/elections/a", step);
    site.assert_names_db("/v1/locks/db", r#"{"wait":"0s"}"#);
    site.assert_names_db("/v1/locks/db?for=1s", r#"{"slots":2}"#);
    site.assert_names_db("/v1/elections/a", r#"{"wait":"1ms","bind":"process"}"#);
    site.assert_names_db("/v1/lead/a?for=1s&id=y", "");
}

#[test]
fn a_service_waits_for_a_unit_behind_a_timed_lock_and_for_names_in_replaces() {
    let site = Site::start();
    let named = site.take("/v1/locks/data?for=1h", r#"{"info":"export"}"#);
    site.take("/v1/locks/db?for=1h", "{}");
    let old = site.spawn(1, "lock db -- true");
    wait_until("the older unit waits", || {
        site.cluster.nodes[2].get("/v1/locks/db").json()["waiters"][0]["token"].as_u64()
    });

    let _supervisor = site.serve(0, "units: [a]\nreplaces: [quorumd-lock@data]");
    site.until_db_says("(export)");
    site.release("/v1/locks/data", named);
    site.until_db_says("has a waiter on n2");
    assert_eq!(site.log(), "");

    drop(old);
    site.until("db", "running [n1] []");
}

#[test]
fn a_service_leaves_no_slot_for_an_older_unit() {
    let site = Site::start();
    let slot = site.take("/v1/locks/db?for=1h", r#"{"slots":3,"info":"export"}"#);
    let _supervisor = site.serve(0, "units: [a]");
    site.until_db_says("(export)");
    assert_eq!(site.log(), "");

    site.release("/v1/locks/db", slot);
    site.until("db", "running [n1] []");
    site.assert_names_db("/v1/locks/db", r#"{"slots":3,"wait":"0s"}"#);
}
