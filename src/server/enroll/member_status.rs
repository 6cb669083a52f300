//! Requests the status of another member.
//!
//! `issuer.rs` handles such requests. `api/cluster.rs` knows what a status contains.

use bytes::Bytes;
use quorumd_engine::wire::{JoinAnswer, JoinRefusal, JoinRequest};

use crate::node::{NO_MAJORITY, Node};
use crate::peer::PeerError;

/// Returns the status of the member `name` at `address`, or the reason why there is none.
pub(super) async fn request(node: &Node, name: &str, address: &str) -> Result<Bytes, String> {
    match node.ask_member(name, address, &JoinRequest::Status).await {
        Ok(JoinAnswer::Status { json }) => Ok(json),
        Ok(JoinAnswer::Refused(JoinRefusal::NotReady)) => {
            let there = node.introduce(name, address).await;
            let status = node.status();
            let members = &status.replica.members;
            Err(match there {
                Ok(there) if members.iter().all(|member| member.node != there.node) => format!(
                    "the daemon there has lost its data: {NO_MAJORITY}; otherwise run `quorumctl \
                     members replace {name}` on a voter"
                ),
                _ => "the daemon there is still starting, or is stopping".to_owned(),
            })
        }
        Ok(JoinAnswer::Refused(JoinRefusal::NotMember)) => {
            Err("the node there does not know this node as a member".to_owned())
        }
        Ok(JoinAnswer::Refused(refusal)) => Err(refusal.to_string()),
        Ok(JoinAnswer::Ask { .. } | JoinAnswer::Issued(_)) => {
            Err("the node there sent a response to a different request".to_owned())
        }
        Err(error @ (PeerError::Unreachable(_) | PeerError::Unresolved))
            if is_connected(node, name) =>
        {
            Err(format!(
                "{error}; {name} is connected, but not reachable at {address}: if it has moved, \
             correct its own entry under `members` in its quorumd.yaml"
            ))
        }
        Err(error) => Err(format!("{error} (dialed {address})")),
    }
}

fn is_connected(node: &Node, name: &str) -> bool {
    node.status().links.iter().any(|link| link.name == name && link.connected.is_some())
}
