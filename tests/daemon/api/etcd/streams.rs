//! Watches and health checks over gRPC.

use prost::Message;
use serde_json::json;

use super::grpc::Stream;
use super::{Server, on_both};
use crate::support::harness::test_directory;
use crate::support::started::{Dev, ask_until};

#[derive(Message)]
struct Response {
    #[prost(message, required, tag = 1)]
    header: Header,
    #[prost(int64, tag = 2)]
    watch_id: i64,
    #[prost(bool, tag = 3)]
    created: bool,
    #[prost(int64, tag = 5)]
    compact_revision: i64,
    #[prost(bool, tag = 7)]
    fragment: bool,
    #[prost(message, repeated, tag = 11)]
    events: Vec<Event>,
}

#[derive(Message)]
struct Header {
    #[prost(int64, tag = 3)]
    revision: i64,
}

#[derive(Message)]
struct Event {
    #[prost(message, required, tag = 2)]
    kv: KeyValue,
}

#[derive(Message)]
struct KeyValue {
    #[prost(string, tag = 1)]
    key: String,
}

struct Watches(Stream);

impl Watches {
    fn open(url: &str) -> Self {
        Self(Stream::open(url, "/etcdserverpb.Watch/Watch", "identity"))
    }

    /// Watches the keys from `a` to `z`, from a revision below 128.
    fn create(&mut self, from: u8) {
        self.0.send(&[0x0a, 8, 0x0a, 1, b'a', 0x12, 1, b'z', 0x18, from]);
        assert!(self.next().created);
    }

    /// The same with previous values, and in fragments.
    fn create_fragmented(&mut self, from: u8) {
        self.0.send(&[0x0a, 12, 0x0a, 1, b'a', 0x12, 1, b'z', 0x18, from, 0x30, 1, 0x40, 1]);
        assert!(self.next().created);
    }

    /// Returns the keys in each fragment of the next response.
    fn next_fragments(&mut self) -> Vec<String> {
        let mut part = self.next();
        let (watch_id, mut all) = (part.watch_id, vec![keys(&part)]);
        while part.fragment {
            part = self.next();
            assert_eq!(part.watch_id, watch_id, "another watcher has come in between");
            all.push(keys(&part));
        }
        all
    }

    fn request_progress(&mut self) {
        self.0.send(&[0x1a, 0]);
    }

    fn next(&mut self) -> Response {
        Response::decode(&self.0.receive()[..]).unwrap()
    }
}

#[test]
fn health_and_watches_are_those_of_etcd() {
    on_both(|server| {
        for path in ["/grpc.health.v1.Health/Check", "/grpc.health.v1.Health/Watch"] {
            assert_eq!(Stream::open(&server.url, path, "identity").ask(&[]), [0x08, 1], "serving");
        }
        server.ok("kv/put", json!({"key": "b"}));
        let mut live = Watches::open(&server.url);
        live.create(0);
        write_out_of_order(server);
        assert_eq!(keys(&live.next()), "dbca");

        server.ok("kv/put", json!({"key": "e"}));
        server.ok("kv/compaction", json!({"revision": 2, "physical": true}));
        let mut replay = Watches::open(&server.url);
        replay.create(1);
        assert_eq!(replay.next().compact_revision, 2);
        replay.create(2);
        assert_eq!(keys(&replay.next()), "bdbcae", "past revisions share a message");

        server.ok("kv/compaction", json!({"revision": 4, "physical": true}));
        let mut late = Watches::open(&server.url);
        late.create(3);
        assert_eq!(late.next().compact_revision, 4);
        late.create(4);
        assert_eq!(keys(&late.next()), "e");
    });
}

/// Go's client drops what arrives for other watchers while it collects the fragments of one.
#[test]
#[ignore = "slow"]
fn nothing_comes_between_the_fragments_of_an_answer() {
    on_both(|server| {
        let all = ["a", "b", "c", "d"];
        for key in all {
            server.ok("kv/put", json!({"key": key, "value": "v".repeat(1_100_000)}));
        }
        let mut replay = Watches::open(&server.url);
        replay.create_fragmented(1);
        let replayed = replay.next_fragments();
        drop(replay);

        let mut live = Watches::open(&server.url);
        (0..3).for_each(|_| live.create_fragmented(0));
        server.ok("kv/deleterange", json!({"key": "a", "range_end": "z"}));
        (0..3).for_each(|_| assert_eq!(live.next_fragments(), all));
        assert_eq!(replayed, all, "past revisions share an answer");
    });
}

/// The events of a revision contain the values that it replaced.
#[test]
fn a_watch_cannot_start_at_the_change_whose_old_value_was_forgotten() {
    let directory = test_directory();
    let dev = Dev::start(&directory.path().join("c"), &["--voters", "1"]);
    ask_until(&dev.socket(0), "PUT", "/v1/kv/k", "secret");
    ask_until(&dev.socket(0), "PUT", "/v1/kv/k", "rotated");
    ask_until(&dev.socket(0), "DELETE", "/v1/log/k", "");
    let mut watches = Watches::open(&dev.etcd(0));
    watches.create(3);
    let response = watches.next();
    assert_eq!((keys(&response).as_str(), response.compact_revision), ("", 4));
}

#[test]
fn a_request_may_be_compressed() {
    let directory = test_directory();
    let dev = Dev::start(&directory.path().join("c"), &["--voters", "1"]);
    // A put of the key `k` with 30 times `v`.
    let put = b"\x1f\x8b\x08\x00\x00\x00\x00\x00\x02\x03\xe3\x62\xcc\x16\x92\
        \x2b\xc3\x0b\x00\xa9\x2f\x4e\xdb\x23\x00\x00\x00";
    Stream::open(&dev.etcd(0), "/etcdserverpb.KV/Put", "gzip").ask(put);
    assert_eq!(ask_until(&dev.socket(0), "GET", "/v1/kv/k", "").body, "v".repeat(30));
}

fn write_out_of_order(server: &mut Server) {
    let put = |key| json!({"request_put": {"key": key}});
    let nested = json!({"success": [{"request_delete_range": {"key": "b"}}, put("c")]});
    server.ok("kv/txn", json!({"success": [put("d"), {"request_txn": nested}, put("a")]}));
}

fn keys(response: &Response) -> String {
    response.events.iter().map(|event| event.kv.key.as_str()).collect()
}

/// Kubernetes serves reads from its cache as soon as the progress has reached their revision.
#[test]
fn progress_lies_exactly_between_the_events_of_all_watchers() {
    const LAST: i64 = 100;
    let directory = test_directory();
    let dev = Dev::start(&directory.path().join("c"), &["--voters", "1"]);
    let mut watches = Watches::open(&dev.etcd(0));
    watches.request_progress();
    assert_eq!(watches.next().header.revision, 1, "a stream without watchers is answered too");
    (0..3).for_each(|_| watches.create(0));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            (1..LAST).for_each(|_| drop(ask_until(&dev.socket(0), "PUT", "/v1/kv/k", "")))
        });
        let (mut seen, mut progress) = ([1; 3], 0);
        while progress < LAST {
            let response = watches.next();
            match response.watch_id {
                -1 => {
                    progress = response.header.revision;
                    assert_eq!(seen, [progress; 3]);
                }
                id => seen[id as usize] = response.header.revision,
            }
            if response.watch_id == 0 {
                watches.request_progress();
            }
        }
    });
}

/// Go's client would resume the watch from that revision, and get events from before its start.
#[test]
fn no_progress_is_reported_before_the_start_of_a_watch() {
    let directory = test_directory();
    let dev = Dev::start(&directory.path().join("c"), &["--voters", "1"]);
    let mut watches = Watches::open(&dev.etcd(0));
    watches.create(3);
    for _ in 0..2 {
        // The response to the second request is the next message.
        watches.request_progress();
        watches.create(0);
        ask_until(&dev.socket(0), "PUT", "/v1/kv/0", "");
    }
    watches.request_progress();
    let progress = watches.next();
    assert_eq!((progress.watch_id, progress.header.revision), (-1, 3));
}
