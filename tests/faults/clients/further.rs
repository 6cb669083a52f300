//! Uses the lease of a step or a timed lock for a further lock, as a careless program would.

use serde_json::{Value, json};

use super::Client;
use crate::machine::programs::LOCKS;
use crate::nemesis::choose;

impl Client {
    /// Sometimes holds a further lock under the lease of the entry with this token, if it gets one.
    /// `path` shows the queue. The caller requests no step or extension meanwhile.
    pub(super) fn maybe_share_lease(&mut self, path: &str, token: u64) -> Option<()> {
        if !self.rng.chance(1, 6) {
            return None;
        }
        let queue = self.send_for_document(&format!("GET {path}"), &Value::Null)?;
        let mut entries =
            queue["holders"].as_array().into_iter().flatten().chain([&queue["leader"]]);
        let lease = &entries.find(|entry| entry["token"] == token)?["lease"];

        let lock = choose(&mut self.rng, &LOCKS);
        let request = json!({"lease": lease, "wait": "0s"});
        let held = self.send_for_document(&format!("POST /v1/locks/{lock}"), &request)?;
        self.hold_by_http(lock, &held, "none");
        let release = format!("DELETE /v1/locks/{lock}?token={}", held["token"]);
        self.send(&release, &Value::Null).map(drop)
    }
}
