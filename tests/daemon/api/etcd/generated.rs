//! Draws requests for `differential.rs`: over few keys and leases, so that they meet, and with
//! negative, zero and extreme numbers.

use quorumd_base::Rng;
use serde_json::{Value, json};

/// etcd keeps keys that sort as equal in their order only up to a dozen.
pub const KEYS: [&str; 7] = ["\0", "a", "a/", "a/1", "b", "c", "ü"];
pub const LEASES: [i64; 6] = [i64::MIN, -7, -1, 1, 7, i64::MAX];
const EXTREMES: [i64; 8] = [i64::MIN, -(1 << 32), -2, -1, 0, 1, 1 << 32, i64::MAX];
const VALUES: [&str; 4] = ["", "0", "1", "10"];

pub struct Generator {
    pub rng: Rng,
    /// The current revision of both stores.
    pub revision: i64,
    /// The revision of the last compaction, or zero.
    pub compacted: i64,
    /// The number of leases with a short time to live. Each has its own id, and is never used.
    pub short_leases: i64,
}

impl Generator {
    /// Returns the path and the body of a request.
    pub fn request(&mut self) -> (&'static str, Value) {
        match self.rng.below(100) {
            0..20 => ("kv/range", self.range()),
            20..38 => ("kv/put", self.put()),
            38..43 => ("kv/deleterange", self.delete()),
            43..78 => ("kv/txn", self.txn(0)),
            78..79 => ("kv/txn", self.long_txn()),
            79..80 => ("kv/compaction", self.compaction()),
            80..87 => ("lease/grant", self.grant()),
            87..89 => ("lease/revoke", json!({"ID": self.lease()})),
            89..91 => ("lease/keepalive", json!({"ID": self.lease()})),
            91..94 => ("lease/timetolive", json!({"ID": self.lease(), "keys": self.one_in(2)})),
            94..95 => ("lease/leases", json!({})),
            _ => ("watch", json!({"create_request": self.watch()})),
        }
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.rng.chance(1, count)
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.rng.below(all.len() as u64) as usize]
    }

    /// Returns `number` in one of `count` cases, and otherwise zero.
    fn seldom(&mut self, count: u64, number: fn(&mut Self) -> i64) -> i64 {
        if self.one_in(count) { number(self) } else { 0 }
    }

    fn small(&mut self) -> i64 {
        if self.one_in(3) { self.pick(&EXTREMES) } else { self.rng.below(4) as i64 }
    }

    fn revision(&mut self) -> i64 {
        match self.rng.below(8) {
            0 | 1 => self.pick(&EXTREMES),
            2 => self.compacted + self.pick(&[-1, 0, 1]),
            _ => self.revision + 2 - self.rng.below(12) as i64,
        }
    }

    fn lease(&mut self) -> i64 {
        if self.one_in(8) { 0 } else { self.pick(&LEASES) }
    }

    fn key(&mut self) -> &'static str {
        if self.one_in(150) { "" } else { self.pick(&KEYS) }
    }

    /// Returns the end of a range, which may lie before its start.
    fn end(&mut self) -> &'static str {
        if self.one_in(2) { "" } else { self.pick(&["\0", "\0", "a", "a0", "b", "z"]) }
    }

    fn range(&mut self) -> Value {
        let limit = self.seldom(2, Self::small);
        let order = self.pick(&["NONE", "ASCEND", "DESCEND"]);
        // Difference "sorting" in etcd.md.
        let target = match (order, limit) {
            ("NONE", 1..) => "KEY",
            _ => self.pick(&["KEY", "VERSION", "CREATE", "MOD", "VALUE"]),
        };
        json!({
            "key": self.key(), "range_end": self.end(), "revision": self.seldom(4, Self::revision),
            "limit": limit, "sort_order": order, "sort_target": target,
            "serializable": self.one_in(3), "keys_only": self.one_in(4),
            "count_only": self.one_in(8),
            "min_mod_revision": self.seldom(8, Self::revision),
            "max_mod_revision": self.seldom(8, Self::revision),
            "min_create_revision": self.seldom(8, Self::revision),
            "max_create_revision": self.seldom(8, Self::revision),
        })
    }

    fn put(&mut self) -> Value {
        let (ignore_value, ignore_lease) = (self.one_in(8), self.one_in(8));
        let value = if ignore_value && !self.one_in(10) { "" } else { self.pick(&VALUES) };
        let lease = self.seldom(if ignore_lease { 10 } else { 3 }, Self::lease);
        json!({
            "key": self.key(), "value": value, "lease": lease, "prev_kv": self.one_in(2),
            "ignore_value": ignore_value, "ignore_lease": ignore_lease,
        })
    }

    fn delete(&mut self) -> Value {
        let end = if self.one_in(2) { "" } else { self.end() };
        json!({"key": self.key(), "range_end": end, "prev_kv": self.one_in(2)})
    }

    fn compare(&mut self) -> Value {
        let operands = [
            ("VERSION", "version", json!(self.small())),
            ("CREATE", "create_revision", json!(self.revision())),
            ("MOD", "mod_revision", json!(self.revision())),
            ("VALUE", "value", json!(self.pick(&VALUES))),
            ("LEASE", "lease", json!(self.lease())),
        ];
        let (target, field, operand) = &operands[self.rng.below(5) as usize];
        // An operand that does not fit the target counts as zero.
        let target = if self.one_in(20) { operands[self.rng.below(5) as usize].0 } else { target };
        json!({
            "key": self.key(), "range_end": self.end(), "target": target, *field: operand,
            "result": self.pick(&["EQUAL", "GREATER", "LESS", "NOT_EQUAL"]),
        })
    }

    fn txn(&mut self, depth: usize) -> Value {
        let compare = Vec::from_iter((0..self.pick(&[0, 1, 1, 1, 2])).map(|_| self.compare()));
        let [success, failure] =
            [(); 2].map(|()| Vec::from_iter((0..self.rng.below(4)).map(|_| self.operation(depth))));
        json!({"compare": compare, "success": success, "failure": failure})
    }

    fn operation(&mut self, depth: usize) -> Value {
        match self.rng.below(200) {
            0 => json!({}),
            1..40 if depth < 2 => json!({"request_txn": self.txn(depth + 1)}),
            40..100 => json!({"request_put": self.put()}),
            100..120 => json!({"request_delete_range": self.delete()}),
            _ => json!({"request_range": self.range()}),
        }
    }

    /// Returns a transaction near the limit of 128, which each level shares with those inside.
    fn long_txn(&mut self) -> Value {
        let read = json!({"request_range": {"key": self.pick(&KEYS), "count_only": true}});
        let compare = json!({"key": self.pick(&KEYS)});
        let outer = self.pick(&[1, 43, 64, 126, 127, 128, 129]);
        let inner = (128 + self.pick(&[0, 1usize])).saturating_sub(outer);

        let short = json!({"request_txn": {"compare": [compare], "success": [read]}});
        let mut success = vec![short; outer];
        let (list, item) = self.pick(&[("compare", &compare), ("failure", &read)]);
        success[0]["request_txn"][list] = vec![item.clone(); inner].into();
        success[outer - 1]["request_txn"]["success"][0] = json!({"request_put": self.put()});
        json!({"success": success})
    }

    fn compaction(&mut self) -> Value {
        // Difference "compaction" in etcd.md.
        let revision = match self.revision() {
            0 if self.compacted == 0 => 1,
            revision => revision,
        };
        json!({"revision": revision, "physical": true})
    }

    fn grant(&mut self) -> Value {
        if self.one_in(5) {
            self.short_leases += 1;
            let ttl = self.pick(&[i64::MIN, -1, 0, 1, 2, 3]);
            return json!({"ID": 1_000 + self.short_leases, "TTL": ttl});
        }
        let ttl = self.pick(&[3_600, 86_401, 9_000_000_000, 9_000_000_001, i64::MAX]);
        json!({"ID": self.pick(&LEASES), "TTL": ttl})
    }

    /// Returns a watch that is refused or has one of the keys, and that lets some events pass.
    fn watch(&mut self) -> Value {
        // Difference "watches" in etcd.md.
        let start = match self.seldom(2, Self::revision) {
            ..0 if self.compacted <= 1 => 1,
            start => start,
        };
        let filters: [&[&str]; 4] = [&[], &[], &["NOPUT"], &["NODELETE"]];
        json!({
            "key": self.key(), "range_end": self.end(), "start_revision": start,
            "prev_kv": self.one_in(2), "filters": self.pick(&filters),
            "watch_id": self.pick(&[0, 0, 0, 1, -2, i64::MIN, i64::MAX]),
        })
    }
}
