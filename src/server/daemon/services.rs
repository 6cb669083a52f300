//! Builds the services around a node that has started.

use std::sync::Arc;

use quorumd_base::log;
use quorumd_engine::wire::JoinRequest;
use tokio::sync::mpsc;

use super::files::access;
use super::reload::Reloader;
use crate::api::{ReloadRequest, Services, agents_for_member, status_for_member};
use crate::enroll::Enrolment;
use crate::host::{AccessRules, Host, sees_all_users};
use crate::node::Node;
use crate::peer::JoinRequests;

/// Largest number of queued requests for a reload.
const RELOADS_MAX: usize = 16;

/// Starts the services, and uses them to respond to other hosts. Also returns the queue of callers
/// that request a reload.
pub(super) fn start(
    node: Node,
    reloader: &Reloader,
    joins: JoinRequests,
) -> (Services, mpsc::Receiver<ReloadRequest>) {
    if !sees_all_users() {
        log::warn!(
            "this daemon runs in its own user namespace (PrivateUsers=?): it cannot distinguish \
             users that are not mapped there, and no access rule matches them"
        );
    }

    let dialer = node.clone();
    let mut options = reloader.enroll_options();
    tokio::spawn(async move {
        while options.changed().await.is_ok() {
            dialer.set_configured_addresses(&options.borrow_and_update().listed);
        }
    });

    let (reloads, reload_requests) = mpsc::channel(RELOADS_MAX);
    let config = reloader.config();
    let rules = AccessRules::new(&access::options(config)).with_agents(&config.agents.rules);
    let services = Services {
        enrolment: Enrolment::start(&node, reloader.enroll_options()),
        host: Host::new(node, rules),
        serves_agents: config.agents.listen.is_some(),
        agents: Arc::default(),
        reloads,
        reload_refused: reloader.refused(),
    };
    let for_hosts = services.clone();
    tokio::spawn(joins.serve(move |requester, request| {
        let services = for_hosts.clone();
        async move {
            let status = async {
                match &request {
                    JoinRequest::Agents { cursor } => agents_for_member(&services, cursor),
                    _ => status_for_member(&services).await,
                }
            };
            services.enrolment.answer(&requester, &request, status).await
        }
    }));
    (services, reload_requests)
}
