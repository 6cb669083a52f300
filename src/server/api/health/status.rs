//! Handles `/v1/status` and `/v1/reload`.

use std::time::SystemTime;

use bytes::Bytes;
use http::StatusCode;
use quorumd_base::{Epoch, NodeId, Revision};
use quorumd_client::messages::health::{HealthCode, Severity};
use quorumd_client::messages::{
    CertificateView, HealthNote, HexId, Incarnation, LinkView, MemberView, NodeRole, NodeState,
    SnapshotView, StatusAnswer, StorageView,
};
use quorumd_engine::replica::{Gate, Role, SnapshotPhase, SnapshotStatus};
use quorumd_support::os::millis_since_1970;
use tokio::sync::oneshot;

use super::identity::copied_volume;
use super::symptoms::{self, Observations};
use super::{agent_rules, check_ready, holder_notes, relay};
use crate::api::context::Context;
use crate::api::context::services::Services;
use crate::api::context::views::{member_views, node_name};
use crate::api::rights::permit::read_prefix;
use crate::api::services::{behind, departed};
use crate::enroll::has_left;
use crate::node::{Expiry, ExpiryKind, Node, NodeStatus, PeerStatus, StartPhase, StartStatus};
use crate::sidecar::http::problem::{ApiError, ApiResult};
use crate::sidecar::http::request::ApiRequest;
use crate::sidecar::http::response::{StoreVersion, json};

/// `GET /v1/status`
pub(crate) async fn status(context: &Context, request: ApiRequest) -> ApiResult {
    request.refuse_params()?;
    let mut view = own_status(&context.services, &Observations::of(&context.services).await);
    view.notes.extend(behind::notes(context, &request.subject));
    // Digests from before and after a write would confirm a guess of the written value.
    if !context.may(&request.subject, read_prefix(&Bytes::new())) {
        view.digest = HexId(0);
    }
    if !context.may_use_all_leases(&request.subject) {
        // Notices reveal the names of locks and elections.
        view.notes.retain(|note| HealthCode::of(note).kind().severity != Severity::Notice);
    }
    let store_version =
        StoreVersion { revision: Revision(view.revision), epoch: Epoch(view.epoch) };
    Ok(json(StatusCode::OK, &view, store_version))
}

/// Returns the status of this node.
pub(super) fn status_of(services: &Services, observations: &Observations) -> StatusAnswer {
    let Services { host, enrolment, .. } = services;
    let status = host.node().current_status();
    let mut view = status_view(host.node(), &status);
    view.bound_processes = host.bindings().processes() as u64;
    view.ready &= status.gate == Gate::Open;
    view.health = symptoms::of_host(services, &status, observations);

    let note = |(code, detail): (&str, String)| HealthNote::new(code, detail);
    view.notes.extend(enrolment.notes().map(note));
    view.notes.extend(copied_volume(host.node()).map(|detail| note(("copied_volume", detail))));
    view.notes.extend(holder_notes::notes(host));
    observations.agents.add_to(&mut view, &services.agents);
    observations.reboots.add_to(&mut view);
    view
}

/// Like [`status_of`], with the notes about the whole cluster, which other members know themselves.
pub(super) fn own_status(services: &Services, observations: &Observations) -> StatusAnswer {
    let mut view = status_of(services, observations);
    view.notes.extend(departed::notes(services.host.node()));
    view.health.extend(agent_rules::note(services));
    relay::add_to(&mut view, services.host.node());
    view
}

/// `POST /v1/reload`: reads the files of the daemon again.
pub(crate) async fn reload(context: &Context, request: ApiRequest) -> ApiResult {
    request.refuse_params()?;
    let (payload, response) = oneshot::channel();
    // A closed queue drops the request, which ends the wait for its response.
    let _ = context.services.reloads.send(payload).await;
    let stopping = |_| Err("the daemon cannot reload its files now: it is stopping".to_owned());
    let reloaded = response.await.unwrap_or_else(stopping).map_err(ApiError::precondition_unmet)?;
    let status = context.node.current_status();
    let store_version = StoreVersion { revision: status.revision, epoch: status.epoch };
    Ok(json(StatusCode::OK, &reloaded, store_version))
}

fn status_view(node: &Node, status: &NodeStatus) -> StatusAnswer {
    let replica = &status.replica;
    StatusAnswer {
        node: status.name.clone(),
        incarnation: Incarnation(replica.node.get()),
        cluster: status.cluster_name.clone(),
        cluster_id: HexId(replica.cluster.get()),
        version: status.version.to_owned(),
        state: match replica.removed {
            Some(_) => NodeState::Removed,
            None => NodeState::Member,
        },
        role: match replica.role {
            Role::Candidate => NodeRole::Candidate,
            Role::Follower => NodeRole::Follower,
            Role::Leader => NodeRole::Leader,
            Role::Learner => NodeRole::Learner,
            Role::PreCandidate => NodeRole::PreCandidate,
        },
        leader: replica.leader.and_then(|leader| node_name(status, leader)),
        term: replica.term.get(),
        commit_index: replica.commit.get(),
        applied_index: replica.applied.get(),
        revision: status.revision.get(),
        compact_revision: status.compact_revision.get(),
        epoch: status.epoch.get(),
        format: replica.format,
        ready: check_ready(status).is_ok(),
        uptime_ms: status.uptime.as_millis(),
        leases: status.leases,
        bound_processes: 0,
        digest: HexId(status.digest),
        pending: replica.pending as u64,
        members: members(status),
        links: links(node, status).map(link_view).collect(),
        snapshots: replica.snapshots.iter().map(|it| snapshot_view(status, it)).collect(),
        health: Vec::new(),
        notes: Vec::new(),
        storage: StorageView {
            data_dir: status.storage.data_dir.clone(),
            raft_bytes: status.storage.raft_bytes,
            state_bytes: status.storage.state_bytes,
            free_bytes: status.storage.free_bytes.min(StorageView::UNMEASURED),
            reserve_bytes: status.storage.reserve_bytes,
            live_bytes: status.live_bytes,
            history_bytes: status.history_bytes,
            log_bytes: replica.log_bytes,
            last_write_ms: status.storage.last_write.as_millis(),
        },
        certificates: status.certificates.iter().map(certificate_view).collect(),
        time_ms: millis_since_1970(SystemTime::now()),
    }
}

fn members(status: &NodeStatus) -> Vec<MemberView> {
    let mut members = member_views(status);
    for link in status.links.iter().filter(|link| hangs_without_leader(status, link)) {
        let named = members.iter_mut().filter(|it| it.incarnation.0 == link.node.get());
        named.for_each(|member| member.active = Some(false));
    }
    members
}

/// The leader reports the members that hang. Without a leader, only their silent links show them.
pub(super) fn hangs_without_leader(status: &NodeStatus, link: &PeerStatus) -> bool {
    status.replica.leader.is_none() && link.is_silent
}

fn certificate_view(certificate: &Expiry) -> CertificateView {
    CertificateView {
        own: certificate.kind == ExpiryKind::Own,
        subject: certificate.subject.clone(),
        not_after_ms: millis_since_1970(certificate.not_after),
    }
}

/// Returns the links, without those to nodes whose replacement is this node or is connected, and
/// to learners that have left.
pub(super) fn links<'a>(
    node: &Node,
    status: &'a NodeStatus,
) -> impl Iterator<Item = &'a PeerStatus> {
    let is_there = |name: &str| {
        name == status.name
            || status.links.iter().any(|it| it.connected.is_some() && it.name == name)
    };
    status.links.iter().filter(move |link| {
        link.connected.is_some() || !(is_there(&link.name) || has_left(node, link.node))
    })
}

fn link_view(link: &PeerStatus) -> LinkView {
    LinkView {
        name: link.name.clone(),
        connected: link.connected.is_some(),
        last_error: link.last_error.map(|error| error.to_string()),
    }
}

fn snapshot_view(status: &NodeStatus, snapshot: &SnapshotStatus) -> SnapshotView {
    let phase = match snapshot.phase {
        SnapshotPhase::Failed => "failed",
        SnapshotPhase::Installing => "installing",
        SnapshotPhase::Transferring => "transferring",
        SnapshotPhase::Waiting => "waiting",
    };
    SnapshotView {
        member: node_name(status, snapshot.member).unwrap_or_else(|| snapshot.member.to_string()),
        outgoing: snapshot.outgoing,
        phase: phase.to_owned(),
        index: snapshot.index.get(),
        rows: snapshot.rows,
        rows_done: snapshot.rows_done,
        refusal: snapshot.refusal.map(|refusal| refusal.to_string()),
    }
}

/// Returns the status of a node that is still starting.
pub(crate) fn starting_view(starting: &StartStatus) -> StatusAnswer {
    let (state, code) = match starting.phase {
        StartPhase::AddressMissing { .. }
        | StartPhase::DataLost { .. }
        | StartPhase::EmptyVoter(_)
        | StartPhase::Joining { .. }
        | StartPhase::WaitingToBeAdded { .. } => {
            (NodeState::WaitingToBeAdded, HealthCode::WaitingToBeAdded)
        }
        StartPhase::FirstBoot { .. } | StartPhase::Listening | StartPhase::Loading => {
            (NodeState::Starting, HealthCode::Starting)
        }
    };
    StatusAnswer {
        node: starting.name.clone(),
        incarnation: Incarnation(starting.incarnation.map_or(0, NodeId::get)),
        cluster: starting.cluster_name.clone(),
        cluster_id: HexId(0),
        version: quorumd_base::VERSION.to_owned(),
        state,
        role: NodeRole::None,
        leader: None,
        term: 0,
        commit_index: 0,
        applied_index: 0,
        revision: 0,
        compact_revision: 0,
        epoch: 0,
        format: 0,
        ready: false,
        uptime_ms: 0,
        leases: 0,
        bound_processes: 0,
        digest: HexId(0),
        pending: 0,
        members: Vec::new(),
        links: Vec::new(),
        snapshots: Vec::new(),
        health: vec![code.note(starting.phase.sentence())],
        notes: Vec::new(),
        storage: StorageView::default(),
        certificates: Vec::new(),
        time_ms: millis_since_1970(SystemTime::now()),
    }
}
