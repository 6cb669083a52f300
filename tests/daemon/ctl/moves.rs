//! Checks that `quorumctl move` explains why it cannot hand over to a waiting candidate.

use std::path::Path;

use crate::manual::group::Group;
use crate::support::agents::{ALL, AgentCluster};
use crate::support::harness::{Options, ctl, expect_ctl, quorumctl, wait_until};
use crate::support::http::post;

/// Starts a leader that stays, and a standby that waits until the result is dropped.
fn queue(agents: &AgentCluster, name: &str, leader: &Path, standby: &Path) -> Group {
    post(leader, &format!("/v1/lead/{name}?for=1h&id=first"), "").expect(200);
    let standby = Group::start(quorumctl(standby).args(["elect", name, "--", "true"]));
    wait_until("the standby waits", || {
        let election = agents.cluster.nodes[0].get(&format!("/v1/elections/{name}")).json();
        election["candidates"][0]["token"].as_u64()
    });
    standby
}

#[test]
fn move_says_why_a_waiting_candidate_is_no_standby() {
    let agents =
        AgentCluster::with(&Options { size: Some(1), ..Options::default() }, &[("shop", ALL)]);
    let agent = agents.agent("shop", "app1");
    let member = agents.cluster.socket(0);

    let _standby = queue(&agents, "billing", &agent.socket, &agent.socket);
    let said = expect_ctl(member, 4, "move billing");
    assert!(said.contains("another candidate waits on app1@shop itself"), "{said}");
    let (status, _, note) = ctl(member, &["move", "billing", "--to", "app1@shop"]);
    assert!(status == Some(0) && note.contains("nothing was moved"), "{note}");

    let _standby = queue(&agents, "report", member, member);
    let said = expect_ctl(member, 4, "move report");
    assert!(said.contains("a move chooses a host, not one of its candidates"), "{said}");

    let _standby = queue(&agents, "orders", member, &agent.socket);
    let said = expect_ctl(member, 4, "move orders");
    assert!(said.contains("cannot go from a member to an agent"), "{said}");
}
