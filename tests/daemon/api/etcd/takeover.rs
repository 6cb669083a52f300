//! What a client with a leader key, such as Patroni, sees of `quorumctl lease revoke`.

use prost::Message;
use serde_json::json;

use super::Server;
use super::grpc::Stream;
use crate::support::harness::test_directory;
use crate::support::http::post;
use crate::support::started::Dev;

#[derive(Message)]
struct Request {
    #[prost(int64, tag = 1)]
    id: i64,
}

#[derive(Message)]
struct Response {
    #[prost(int64, tag = 2)]
    id: i64,
    #[prost(int64, tag = 3)]
    ttl: i64,
}

#[test]
fn a_keepalive_gets_no_response_until_the_lease_has_ended() {
    let directory = test_directory();
    let dev = Dev::start(&directory.path().join("cluster"), &["--voters", "1"]);
    let mut server = Server::new(dev.etcd(0));
    for id in ["7777777", "8888888"] {
        server.ok("lease/grant", json!({"ID": id, "TTL": 3600}));
    }
    server.ok("kv/put", json!({"key": "leader", "lease": "7777777"}));
    let target = format!("/v1/takeover?lease={:x}", 7_777_777);
    assert_eq!(post(&dev.socket(0), &target, "").expect(200).json()["remaining"], 1);

    let mut stream = Stream::open(&dev.etcd(0), "/etcdserverpb.Lease/LeaseKeepAlive", "identity");
    let next = |stream: &mut Stream| {
        let response = Response::decode(&stream.receive()[..]).unwrap();
        (response.id, response.ttl)
    };
    stream.send(&Request { id: 7_777_777 }.encode_to_vec());
    for _ in 0..2 {
        stream.send(&Request { id: 8_888_888 }.encode_to_vec());
        assert_eq!(next(&mut stream), (8_888_888, 3600));
    }
    assert_eq!(server.ok("kv/range", json!({"key": "leader"}))["count"], "1");

    server.ok("lease/revoke", json!({"ID": "7777777"}));
    assert_eq!(next(&mut stream), (7_777_777, 0));
}
