//! Tests the lease of a candidate in format 8, in which an older daemon can still share it.

use quorumd_base::{LeaseId, Span};
use quorumd_engine::state::{Condition, Operation};

use super::socket_test::Server;
use crate::api::Options;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_that_an_older_daemon_has_shared_outlasts_its_candidate() {
    let server = Server::start_in_format(Options::default(), 8).await;
    let status = async |method, path: &str| server.ask(method, path, &[], "").await.status;
    assert_eq!(status("POST", "/v1/lead/e?for=1h&id=a").await, 200);
    let leader = server.get("/v1/elections/e").await.json()["leader"].take();
    let id = leader["lease"].as_str().unwrap();
    let keepalive = format!("/v1/leases/{id}/keepalive");
    assert_eq!(status("PUT", &format!("/v1/kv/k?lease={id}")).await, 409);
    assert_eq!(status("POST", &keepalive).await, 409);

    let lease = Some(LeaseId(u64::from_str_radix(id, 16).unwrap()));
    let put =
        Operation::Put { key: "k".into(), value: "".into(), lease, condition: Condition::None };
    server.host.node().submit(put, None, Span::from_secs(60)).await.unwrap();

    let resign = format!("/v1/elections/e?token={}", leader["token"]);
    assert_eq!(status("DELETE", &resign).await, 409);
    let left = server.ask("DELETE", "/v1/lead/e?id=a", &[], "").await.json();
    assert_eq!(left["released"], false);
    assert_eq!(status("POST", &keepalive).await, 200);

    assert_eq!(status("DELETE", "/v1/kv/k").await, 200);
    assert_eq!(status("DELETE", &resign).await, 200);
}
