//! Simulates an operator who drains hosts and moves the work of `supervisors/`. The real
//! [`Placement`] decides which host obeys.

use quorumd_base::{DRAINED_KEY, MOVE_PREFIX, Token};
use quorumd_client::ServiceKind;
use quorumd_engine::state::{Condition, Operation, Selection};
use quorumd_supervisor::policy::Placement;

use crate::cluster::Cluster;
use crate::workload::read;

fn move_key() -> String {
    format!("{MOVE_PREFIX}work")
}

impl Cluster {
    /// Drains a host, moves the work, or ends one of the two. The request may be lost.
    pub(crate) fn order_placement(&mut self) {
        let [node, target] = [(); 2].map(|()| self.rng.below(self.nodes.len() as u64) as usize);
        let (key, value) = match self.rng.chance(1, 2) {
            true => (DRAINED_KEY.to_owned(), format!(r#"{{"hosts":{{"<{target}>":0}}}}"#)),
            false => (move_key(), format!(r#"{{"kind":"lock","to":"<{target}>"}}"#)),
        };
        let (key, value, condition) = (key.into(), value.into(), Condition::None);
        let operation = match self.rng.chance(1, 3) {
            true => Operation::Put { key, value, lease: None, condition },
            false => Operation::Delete { selection: Selection::Key(key), condition },
        };
        self.submit_as_operator(node, operation);
    }

    /// Submits a request whose sender reads the result from the store.
    pub(crate) fn submit_as_operator(&mut self, node: usize, operation: Operation) {
        let deadline = self.deadline(node);
        self.submit_unobserved(node, operation, deadline);
    }

    /// Returns why the work may not run on a host, as far as this host knows.
    pub(crate) fn placement_obstacle(&self, host: usize) -> Option<String> {
        let view = read(&self.nodes[host].process.as_ref()?.view);
        let value = |key: &str| Some(view.machine.get(key.as_bytes(), None).ok()??.value.clone());
        let (drained, moving) = (value(DRAINED_KEY), value(&move_key()));
        Placement::read(ServiceKind::Lock, drained.as_deref(), moving.as_deref())
            .obstacle(&format!("<{host}>"))
    }

    /// Checks that no work starts against a request that is older than the host's queue entry.
    pub(crate) fn check_placement(&self, host: usize, token: Token) {
        let names_host = |key: &str| {
            let record = self.oracle.truth.machine().get(key.as_bytes(), None).ok()??;
            let is_named = String::from_utf8_lossy(&record.value).contains(&format!("<{host}>"));
            (record.mod_revision.get() < token.get()).then_some(is_named)
        };
        let is_forbidden =
            names_host(DRAINED_KEY) == Some(true) || names_host(&move_key()) == Some(false);
        crate::ensure!(!is_forbidden, "placement_obeyed", "host {host} starts with token {token}");
    }
}
