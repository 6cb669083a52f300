//! Tests a node whose state differs from the state that its log produces. The node detects the
//! difference, stops, and does not start again until its data is gone. The other nodes continue.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use quorumd::engine::raft::Payload;
use quorumd::engine::state::{RestoreError, Row, RowChange, RowKey, StateMachine};
use quorumd::engine::storage::{Identity, RaftStore, StateStore};
use quorumd::engine::wire::decode_stamped;

use crate::support::harness::{Cluster, quorumctl, wait_until};
use crate::support::http::get;

/// Changes the value of the key `victim` in the saved state of a stopped node, and adjusts the
/// digest. The state looks as if a bit had flipped in memory before it was saved.
fn corrupt_saved_state(data: &Path, victim: &[u8]) {
    let nobody = || -> Identity { panic!("the node has no log") };
    let (store, log) = RaftStore::open_path(&data.join("raft.log"), nobody).unwrap();
    drop(store);
    let (mut store, rows) = StateStore::open_path(&data.join("state.redb"), &log.identity).unwrap();
    let mut machine = match rows.is_empty() {
        true => log.genesis.as_ref().unwrap().first_state(),
        false => StateMachine::restore(rows.clone()).unwrap(),
    };
    let applied = machine.applied_index();
    // All entries are committed, because the cluster was idle.
    for entry in log.entries.iter().filter(|entry| entry.index > applied) {
        match &entry.payload {
            Payload::Command(bytes) => {
                let (wall, command) = decode_stamped(bytes).unwrap();
                machine.apply(entry.index, entry.term, wall, &command);
            }
            _ => machine.skip(entry.index, entry.term),
        }
    }
    let mut changed: BTreeMap<RowKey, Row> = rows.into_iter().collect();
    for RowChange { key, row } in machine.take_unsaved().changes() {
        match row {
            Some(row) => changed.insert(key, row),
            None => changed.remove(&key),
        };
    }
    let row = changed.iter_mut().find_map(|(key, row)| match (key, row) {
        (RowKey::Version(key, _), Row::Version { value, .. }) if key == victim => Some(value),
        _ => None,
    });
    *row.expect("the state contains the key") = b"wrong"[..].into();
    let Err(RestoreError::Digest { computed, .. }) = StateMachine::restore(changed.clone()) else {
        panic!("the changed value fits the stored digest");
    };
    if let Some(Row::Meta(meta)) = changed.get_mut(&RowKey::Meta) {
        meta.digest = computed;
    }
    let changes = changed.into_iter().map(|(key, row)| RowChange { key, row: Some(row) });
    store.save(&changes.collect::<Vec<_>>()).unwrap();
}

#[test]
fn diverged_node_stops_and_is_replaced() {
    let mut cluster = Cluster::start();
    cluster.nodes[0].put("victim", "right").expect(201);
    cluster.until_states_agree();
    let diverged_node = cluster.others(cluster.leader())[1];
    let others = cluster.others(diverged_node);
    cluster.nodes[diverged_node].stop();
    corrupt_saved_state(&cluster.nodes[diverged_node].data, b"victim");
    cluster.run(diverged_node);
    // Nobody writes. With this exit code, systemd does not start the daemon again.
    assert_eq!(cluster.nodes[diverged_node].until_ended().code(), Some(3));
    cluster.nodes[others[0]].put("after", "x").expect(201);
    for attempt in 0..2 {
        let (code, said) = cluster.run_until_refused(diverged_node);
        assert_eq!(code, Some(3), "attempt {attempt}: {said}");
        let last = said.lines().last().unwrap();
        for part in ["state of this node is wrong", "after log entry", "move the data directory"] {
            assert!(last.contains(part), "{part:?} is missing: {last}");
        }
    }
    for node in others {
        assert_eq!(get(cluster.socket(node), "/v1/kv/victim").text(), "right");
    }
    replace(&mut cluster, diverged_node);
    assert_eq!(local_value(&cluster, diverged_node), "right");
}

#[test]
#[ignore = "slow"]
fn diverged_leader_does_not_outvote_the_right_voter_by_a_snapshot() {
    let mut cluster = crate::cluster::snapshot::cluster("32MiB");
    cluster.nodes[0].put("victim", "right").expect(201);
    cluster.until_states_agree();
    let right = cluster.leader();
    let [wrong, behind] = cluster.others(right);
    cluster.nodes[behind].stop();
    cluster.nodes[wrong].stop();
    corrupt_saved_state(&cluster.nodes[wrong].data, b"victim");
    cluster.restart_node(wrong);
    // The writes come first, because they can cause an election on a busy host.
    crate::cluster::snapshot::write_past_log(&cluster, wrong, 0..300, "meanwhile");
    let term = cluster.transfer_leader(wrong);
    cluster.run(behind);
    let installed =
        |cluster: &Cluster| cluster.nodes[behind].log().contains("from the leader was installed");
    wait_until("the leader decides about the snapshot", || {
        let is_refused = cluster.nodes[wrong].log().contains("this member gets no snapshot");
        (is_refused || installed(&cluster)).then_some(())
    });
    // After an election, the snapshot may be the right voter's. Its value is checked below.
    assert!(
        !installed(&cluster) || cluster.nodes[right].term() > term,
        "the wrong state has spread"
    );

    // The only other voter is dead now, so nobody can confirm the right state.
    cluster.nodes[wrong].kill();
    cluster.nodes[behind].until_ready();
    cluster.nodes[behind].until_logged("from the leader was installed");
    assert_eq!(local_value(&cluster, behind), "right");
    cluster.run(wrong);
    assert_eq!(cluster.nodes[wrong].until_ended().code(), Some(3));
}

fn local_value(cluster: &Cluster, node: usize) -> String {
    get(cluster.socket(node), "/v1/kv/victim?consistency=local").text()
}

/// Moves the data of a node away, starts it, and replaces the member with the command that its
/// status shows.
fn replace(cluster: &mut Cluster, diverged_node: usize) {
    let data = &cluster.nodes[diverged_node].data;
    fs::rename(data, data.with_extension("wrong")).unwrap();
    cluster.run(diverged_node);
    let name = cluster.nodes[diverged_node].name.clone();
    let command = format!("quorumctl members replace {name}");
    wait_until("the status shows what to do", || {
        let status = cluster.nodes[diverged_node].status()?;
        status["health"][0]["detail"].as_str()?.contains(&command).then_some(())
    });
    let mut command = quorumctl(cluster.socket(cluster.others(diverged_node)[0]));
    let replaced = command.args(["members", "replace", &name]).output().unwrap();
    assert!(replaced.status.success(), "{}", String::from_utf8_lossy(&replaced.stderr));
    cluster.nodes[diverged_node].until_ready();
    cluster.until_states_agree();
}
