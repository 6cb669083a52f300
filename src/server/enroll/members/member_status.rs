//! Requests the status or the agents of another member.
//!
//! `certificates/issuer.rs` handles such requests. `api/health/cluster.rs` knows what a status
//! contains.

use bytes::Bytes;
use quorumd_engine::replica::MemberStatus;
use quorumd_engine::wire::{JoinAnswer, JoinRefusal, JoinRequest};

use crate::node::{NO_MAJORITY, Node};
use crate::peer::PeerError;

/// The reason why a member has sent no status.
pub(crate) struct NoStatus {
    pub(crate) reason: String,
    /// True if a daemon without the member's data has responded.
    pub(crate) has_lost_data: bool,
}

impl NoStatus {
    pub(crate) fn because(reason: impl ToString) -> Self {
        Self { reason: reason.to_string(), has_lost_data: false }
    }

    pub(crate) fn lost_data(reason: impl ToString) -> Self {
        Self { has_lost_data: true, ..Self::because(reason) }
    }
}

/// Returns the status of the member `name` at `address` as JSON. May take some seconds.
pub(crate) async fn request(node: &Node, name: &str, address: &str) -> Result<Bytes, NoStatus> {
    send(node, name, address, &JoinRequest::Status).await
}

/// Like [`request`], but makes no further connection to find out why there is no status.
pub(crate) async fn poll(node: &Node, member: &MemberStatus) -> Option<Bytes> {
    match node.ask_member(&member.name, &member.address, &JoinRequest::Status).await {
        Ok(JoinAnswer::Status { json }) => Some(json),
        _ => None,
    }
}

/// Returns a page of a member's agents as JSON.
pub(crate) async fn request_agents(
    node: &Node,
    member: &MemberStatus,
    cursor: Bytes,
) -> Result<Bytes, NoStatus> {
    send(node, &member.name, &member.address, &JoinRequest::Agents { cursor }).await
}

async fn send(
    node: &Node,
    name: &str,
    address: &str,
    request: &JoinRequest,
) -> Result<Bytes, NoStatus> {
    Err(match node.ask_member(name, address, request).await {
        Ok(JoinAnswer::Status { json }) => return Ok(json),
        Ok(JoinAnswer::Refused(JoinRefusal::NotReady)) => {
            let there = node.introduce(name, address).await;
            let status = node.status();
            let members = &status.replica.members;
            match there {
                Ok(there) if members.iter().all(|member| member.node != there.node) => {
                    NoStatus::lost_data(format!(
                        "the daemon there has lost its data: if its volume is not mounted, mount \
                         it and restart that daemon; {NO_MAJORITY}; otherwise run \
                         `quorumctl members replace {name}` on a voter"
                    ))
                }
                _ => NoStatus::because("the daemon there is still starting, or is stopping"),
            }
        }
        Ok(JoinAnswer::Refused(JoinRefusal::NotMember)) => {
            NoStatus::because("the node there does not know this node as a member")
        }
        Ok(JoinAnswer::Refused(refusal)) => NoStatus::because(refusal),
        Ok(JoinAnswer::Ask { .. } | JoinAnswer::Issued(_)) => {
            NoStatus::because("the node there sent a response to a different request")
        }
        Err(error @ (PeerError::Unreachable(_) | PeerError::Unresolved))
            if is_connected(node, name) =>
        {
            NoStatus::because(format!(
                "{error}; {name} is connected, but not reachable at {address}: if it has moved, \
                 correct its own entry under `members` in its quorumd.yaml"
            ))
        }
        Err(error) => NoStatus::because(format!("{error} (dialed {address})")),
    })
}

fn is_connected(node: &Node, name: &str) -> bool {
    node.status().links.iter().any(|link| link.name == name && link.connected.is_some())
}
