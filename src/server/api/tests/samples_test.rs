//! Builds valid request bodies from their types, so that they cannot go stale, and damages them.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::time::Duration;

use bytes::Bytes;
use quorumd_base::Rng;
use quorumd_client::messages::{
    AccessCheckRequest, AccessRight, AcquireRequest, BarrierRequest, Bind, CaFinishRequest,
    CampaignRequest, CandidateState, CompactRequest, Compare, CompareOp, DurationText, Field,
    FileReport, GrantLeaseRequest, HexId, LeaderRequest, MemberAddress, MemberRole, MembersRequest,
    Mode, Operand, ServiceReport, Target, TokenRequest, TxnOperation, TxnRequest, WantedMember,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// A valid request with a body.
pub(super) struct Sample {
    pub(super) method: &'static str,
    pub(super) path: String,
    pub(super) body: Value,
    /// Returns true if a text has the type of `body`.
    pub(super) accepts: fn(&[u8]) -> bool,
}

impl Sample {
    fn new<T>(method: &'static str, path: impl Into<String>, body: T) -> Self
    where
        T: Serialize + DeserializeOwned + PartialEq + Debug,
    {
        let body = serde_json::to_value(body).unwrap();
        Self { method, path: path.into(), body, accepts: accepts::<T> }
    }
}

/// Also checks that a client can send whatever the daemon accepts, with the same meaning.
fn accepts<T: Serialize + DeserializeOwned + PartialEq + Debug>(text: &[u8]) -> bool {
    let Ok(request) = serde_json::from_slice::<T>(text) else { return false };
    let written = serde_json::to_string(&request).unwrap();
    assert_eq!(serde_json::from_str::<T>(&written).unwrap(), request, "{written}");
    true
}

pub(super) fn pick<T: Clone>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.below(choices.len() as u64) as usize].clone()
}

/// Returns requests of applications that succeed at once, if `lease` exists. No two calls name the
/// same queue.
pub(super) fn of_applications(rng: &mut Rng, lease: HexId) -> Vec<Sample> {
    let name = rng.next_u64();
    let ttl = Some(DurationText(Duration::from_secs(10)));
    let wait = Some(DurationText(Duration::from_secs(5)));
    let info = || Some("x".to_owned());
    let (bind, pid) = (Some(Bind::Process), Some(std::process::id()));

    let grant = GrantLeaseRequest { ttl, bind: Some(Bind::None), pid: None, info: info() };
    let leased = AcquireRequest { lease: Some(lease), wait, slots: Some(2), ..Default::default() };
    let shared =
        AcquireRequest { ttl, mode: Some(Mode::Shared), info: info(), ..Default::default() };
    let campaign = CampaignRequest { value: value(rng), ttl, wait, ..Default::default() };
    let barrier = BarrierRequest { count: 1, lease: None, ttl, bind, pid, wait, info: info() };
    let check = AccessCheckRequest {
        right: AccessRight::Write,
        name: Some("a/".to_owned()),
        prefix: true,
        uid: Some(1_000),
        gids: vec![1_000],
        cgroup: None,
        unit: Some("a.service".to_owned()),
    };
    vec![
        Sample::new("POST", "/v1/txn", transaction(rng, lease)),
        Sample::new("POST", "/v1/leases", grant),
        Sample::new("POST", format!("/v1/locks/leased{name}"), leased),
        Sample::new("POST", format!("/v1/locks/shared{name}"), shared),
        Sample::new("POST", format!("/v1/elections/{name}"), campaign),
        Sample::new("POST", format!("/v1/barriers/{name}"), barrier),
        Sample::new("POST", "/v1/access/check", check),
        Sample::new("PUT", pick(rng, &["/v1/reports/job/a", "/v1/reports/service/a"]), report(rng)),
    ]
}

/// Returns requests that change the cluster or dial an address. They are only for the parsers.
pub(super) fn of_administrators() -> Vec<Sample> {
    let name = || "n2".to_owned();
    let newcomer = MemberAddress { name: name(), address: "127.0.0.1:7400".to_owned() };
    let members = MembersRequest {
        voters: vec![WantedMember::Known("n1".to_owned())],
        learners: vec![WantedMember::At(newcomer)],
        index: Some(7),
        ..Default::default()
    };
    let ttl = Some(DurationText(Duration::from_secs(90)));
    let token =
        TokenRequest { role: Some(MemberRole::Voter), ttl, name: Some(name()), replace: true };
    vec![
        Sample::new("POST", "/v1/ca/finish", CaFinishRequest { force: true }),
        Sample::new("POST", "/v1/compact", CompactRequest { revision: 7 }),
        Sample::new("POST", "/v1/leader", LeaderRequest { to: Some(name()) }),
        Sample::new("PUT", "/v1/members", members),
        Sample::new("POST", "/v1/tokens", token),
    ]
}

/// Returns a valid transaction over a few keys, so that its operations meet.
pub(super) fn transaction(rng: &mut Rng, lease: HexId) -> TxnRequest {
    let compares = (0..rng.below(3)).map(|_| comparison(rng, lease)).collect();
    TxnRequest { compares, then: operations(rng, lease), or_else: operations(rng, lease) }
}

/// Returns a branch that writes no key twice.
fn operations(rng: &mut Rng, lease: HexId) -> Vec<TxnOperation> {
    let mut branch = Vec::new();
    let mut written: Vec<Bytes> = Vec::new();
    for _ in 0..rng.between(1, 6) {
        let operation = operation(rng, lease);
        if let TxnOperation::Put { key, .. }
        | TxnOperation::Delete(Target::Key(key) | Target::Prefix(key)) = &operation
        {
            if written.iter().any(|other| other.starts_with(key) || key.starts_with(other)) {
                continue;
            }
            written.push(key.clone());
        }
        branch.push(operation);
    }
    branch
}

fn comparison(rng: &mut Rng, lease: HexId) -> Compare {
    use CompareOp::{Equal, Greater, Less, NotEqual};
    use Field::{CreateRevision, Lease, ModRevision, Version};

    let field = pick(rng, &[CreateRevision, Lease, ModRevision, Field::Value, Version]);
    let value = match field {
        Lease => pick(rng, &[Operand::Number(0), Operand::Bytes(lease.to_string().into())]),
        Field::Value => Operand::Bytes(value(rng)),
        CreateRevision | ModRevision | Version => Operand::Number(pick(rng, &[0, 1, 9, u64::MAX])),
    };
    Compare { key: key(rng), field, op: pick(rng, &[Equal, Greater, Less, NotEqual]), value }
}

fn operation(rng: &mut Rng, lease: HexId) -> TxnOperation {
    let target = if rng.chance(1, 2) { Target::Key(key(rng)) } else { Target::Prefix(key(rng)) };
    match rng.below(4) {
        0 => TxnOperation::Delete(target),
        1 => TxnOperation::Get(target),
        _ => TxnOperation::Put {
            key: key(rng),
            value: value(rng),
            lease: pick(rng, &[None, Some(lease)]),
        },
    }
}

fn key(rng: &mut Rng) -> Bytes {
    Bytes::from_static(pick(rng, &[&b"a"[..], b"a/", b"a/b", b"a\xff", b"\0", b"\xff\xff"]))
}

fn value(rng: &mut Rng) -> Bytes {
    Bytes::from_static(pick(rng, &[&b""[..], b"v", b"\"\n", b"\xff"]))
}

fn report(rng: &mut Rng) -> ServiceReport {
    use CandidateState::{Running, Standby, Unfit};

    let mut report = ServiceReport::new(pick(rng, &[Running, Standby, Unfit]), 1);
    report.detail = "x".to_owned();
    report.follows = Some("service/b".to_owned());
    report.overdue_at_ms = Some(2);
    report.needed_ttl = Some(DurationText(Duration::from_secs(20)));
    let settings = BTreeMap::from([("ttl".to_owned(), "10s".to_owned())]);
    report.file = Some(FileReport::new(settings, 1, true));
    report
}

/// Replaces, removes or repeats one part of a document. Unlike damaged bytes, the result is JSON,
/// and often reaches the handler.
pub(super) fn damage_field(rng: &mut Rng, json: &mut Value) {
    match json {
        Value::Object(fields) if !fields.is_empty() => {
            let name = pick(rng, &Vec::from_iter(fields.keys().cloned()));
            match rng.below(8) {
                0 => drop(fields.remove(&name)),
                _ => damage_field(rng, &mut fields[&name]),
            }
        }
        Value::Array(items) if !items.is_empty() => {
            let place = rng.below(items.len() as u64) as usize;
            match rng.below(8) {
                0 => items.extend(vec![items[place].clone(); pick(rng, &[1, 200])]),
                _ => damage_field(rng, &mut items[place]),
            }
        }
        Value::Number(_) if rng.chance(7, 8) => {
            *json = pick(rng, &[0, 2, u32::MAX.into(), 1 << 53, u64::MAX / 2, u64::MAX]).into();
        }
        Value::String(text) if rng.chance(7, 8) => {
            let long = text.repeat(5_000);
            let odd = ["", "0", "0s", "1ms", "24h", "5000000000000h", "_", "_locks/", "\0", &long];
            *json = pick(rng, &odd).into();
        }
        _ => {
            *json =
                pick(rng, &[json!(null), json!(-1), json!(0.5), json!("1"), json!([]), json!({})])
        }
    }
}
