//! The handle through which the local API and the daemon use this folder.

use std::sync::Arc;

use quorumd_base::log;
use tokio::sync::watch;

use super::usage::{CountUsage, Usage, UsageSource};
use super::{AccessRules, Bindings, Denied, SharedIds};
use crate::node::Node;

/// The services that one daemon offers on its host. Clones are cheap and share the same state.
#[derive(Clone, Debug)]
pub struct Host {
    shared: Arc<HostInner>,
}

#[derive(Debug)]
struct HostInner {
    node: Node,
    bindings: Bindings,
    /// The access rules in force. Each open stream receives new rules and checks its rights again.
    /// Only the newest value matters.
    access: watch::Sender<Arc<AccessRules>>,
    shared_ids: SharedIds,
    usage: UsageSource,
    awaiting_restart: watch::Sender<Vec<&'static str>>,
}

impl Host {
    /// Creates the services of a running node. Needs a running tokio runtime.
    pub fn new(node: Node, rules: AccessRules) -> Self {
        warn_of_hidden_cgroups(&rules);
        let access = watch::Sender::new(Arc::new(rules));
        let bindings = Bindings::new(node.clone());
        let usage = UsageSource::default();
        let shared_ids = SharedIds::default();
        let awaiting_restart = watch::Sender::default();
        Self {
            shared: Arc::new(HostInner {
                node,
                bindings,
                access,
                shared_ids,
                usage,
                awaiting_restart,
            }),
        }
    }

    /// Returns the node.
    pub fn node(&self) -> &Node {
        &self.shared.node
    }

    /// Returns the leases that are bound to processes.
    pub fn bindings(&self) -> &Bindings {
        &self.shared.bindings
    }

    /// Returns who takes the steps of this host's leaders.
    pub fn shared_ids(&self) -> &SharedIds {
        &self.shared.shared_ids
    }

    /// Returns the access rules in force.
    pub fn access(&self) -> Arc<AccessRules> {
        self.shared.access.borrow().clone()
    }

    /// Replaces the access rules, for new requests and for open streams.
    pub fn set_access(&self, rules: AccessRules) {
        warn_of_hidden_cgroups(&rules);
        self.shared.access.send_replace(Arc::new(rules));
    }

    /// Returns a receiver for new access rules.
    pub fn access_changes(&self) -> watch::Receiver<Arc<AccessRules>> {
        self.shared.access.subscribe()
    }

    /// Returns the changed settings that need a restart, if nothing else prevents a reload.
    pub(crate) fn awaiting_restart(&self) -> Vec<&'static str> {
        self.shared.awaiting_restart.borrow().clone()
    }

    /// Replaces those settings.
    pub(crate) fn set_awaiting_restart(&self, settings: Vec<&'static str>) {
        self.shared.awaiting_restart.send_replace(settings);
    }

    /// Sets the function that counts the connections and streams. Later calls do nothing.
    pub fn report_usage_with(&self, count: CountUsage) {
        self.shared.usage.0.get_or_init(|| count);
    }

    /// Returns the use of connections and streams.
    pub fn usage(&self) -> Vec<Usage> {
        self.shared.usage.0.get().map(|count| count()).unwrap_or_default()
    }

    /// Logs that a caller was refused. The names of keys appear only at level `debug`.
    pub fn log_refusal(&self, denied: &Denied, pid: Option<u32>, agent: Option<&str>) {
        let Denied { uid, what, name, rule } = denied;
        let object = denied.public_name();
        log::debug!(agent, uid, pid, what, name, rule, "a caller was refused");
        log::warn!(agent, uid, pid, what, object, rule, "the access rules refused a request");
    }
}

fn warn_of_hidden_cgroups(rules: &AccessRules) {
    let by_cgroup = rules.list().filter(|rule| rule.unit.is_some() || rule.cgroup.is_some());
    let by_cgroup: Vec<&str> = by_cgroup.map(|rule| rule.name.as_str()).collect();
    if !by_cgroup.is_empty() && !super::credentials::sees_cgroups() {
        log::warn!(
            rules = by_cgroup.join(", "),
            "access rules with `unit` or `cgroup` match no program of the host, because this \
             daemon cannot see their control groups: start its container with --pid=host \
             --cgroupns=host"
        );
    }
}
