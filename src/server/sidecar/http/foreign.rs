//! Names the equivalent of a request that was guessed, or is in the form of Consul or etcd.

const KEYS: &str = "GET, PUT or DELETE /v1/kv/KEY, or GET /v1/kv?prefix=PREFIX";
const WATCH: &str = "GET /v1/watch?prefix=PREFIX";

/// Beginnings of paths with their equivalents. The first one that matches counts.
const PATHS: &[(&[&str], &str)] = &[
    (&["/v3/kv/put"], "PUT /v1/kv/KEY with the value as the body"),
    (&["/v3/kv/deleterange"], "DELETE /v1/kv/KEY or DELETE /v1/kv?prefix=PREFIX"),
    (&["/v3/kv/txn"], "POST /v1/txn"),
    (&["/v3/kv/compaction"], "POST /v1/compact"),
    (&["/v3/lease/keepalive", "/v1/session/renew"], "POST /v1/leases/ID/keepalive"),
    (&["/v3/lease/revoke", "/v3/kv/lease/revoke", "/v1/session/destroy"], "DELETE /v1/leases/ID"),
    (&["/v3/lease/grant", "/v1/session/create"], "POST /v1/leases"),
    (&["/v3/lease/", "/v3/kv/lease/", "/v1/session/"], "GET /v1/leases or GET /v1/leases/ID"),
    (&["/v3/kv/", "/v2/keys", "/v1/kv/"], KEYS),
    (&["/v3/watch", "/v1/event/"], WATCH),
    (
        &["/v1/watch/"],
        "GET /v1/kv?prefix=PREFIX&wait_after=REVISION, or GET /v1/watch?prefix=PREFIX",
    ),
    (&["/v1/lock"], "POST /v1/locks/NAME?for=5s"),
    (&["/v1/lead", "/v1/elect"], "POST /v1/lead/NAME?for=5s&id=RANDOM"),
    (&["/v3/lock/"], "POST or DELETE /v1/locks/NAME"),
    (&["/v3/election/"], "GET, POST, PUT or DELETE /v1/elections/NAME"),
    (&["/v3/cluster/", "/v2/members", "/v1/operator/raft/"], "GET or PUT /v1/members"),
    (&["/v1/agent/members", "/v1/catalog/nodes", "/v1/status/peers"], "GET /v1/members"),
    (&["/v3/maintenance/snapshot", "/v1/snapshot"], "GET or PUT /v1/backup"),
    (&["/v3/maintenance/", "/v2/stats/", "/version"], "GET /v1/status"),
    (&["/v1/agent/self", "/v1/status/leader"], "GET /v1/status"),
    (&["/v3/auth/", "/v1/acl/"], "the access rules that GET /v1/access shows"),
    (&["/v1/agent/service/"], "PUT /v1/kv/services/NAME/HOST?lease=ID"),
    (&["/v1/catalog/service", "/v1/health/service/"], "GET /v1/kv?prefix=services/NAME/"),
    (&["/health"], "GET /readyz"),
    (&["/livez"], "GET /healthz"),
];

/// A request, and the parameters that belong to it.
type Owner = (&'static str, &'static str);

/// Beginnings of paths that are easily confused, each with the requests of these paths.
const SIBLINGS: &[(&[&str], &[Owner])] = &[
    (
        &["/v1/lead/", "/v1/elections"],
        &[
            ("POST /v1/lead/NAME?for=5s&id=RANDOM", "for id pid ttl value wait"),
            ("GET /v1/elections/NAME", "consistency joined min_revision wait_after watch"),
            ("GET /v1/elections/NAME?wait_after=REVISION", "epoch"),
            ("GET /v1/elections", "limit start_after"),
            ("POST /v1/elections/NAME", "detach"),
            ("PUT or DELETE /v1/elections/NAME, while /v1/lead knows a leader by its id", "token"),
        ],
    ),
    (
        &["/v1/locks"],
        &[
            ("POST /v1/locks/NAME?for=5s", "for pid token wait"),
            ("POST /v1/locks/NAME without for", "detach"),
            ("DELETE /v1/locks/NAME", "token"),
            ("GET /v1/locks/NAME", "consistency joined min_revision"),
            ("GET /v1/locks", "limit start_after"),
        ],
    ),
    (
        &["/v1/kv", "/v1/watch"],
        &[
            ("GET /v1/kv/KEY", "consistency min_revision revision wait_after"),
            ("PUT /v1/kv/KEY", "lease"),
            ("PUT or DELETE /v1/kv/KEY", "election lock token"),
            ("GET or DELETE /v1/kv?prefix=PREFIX", "prefix"),
            ("GET /v1/kv?prefix=PREFIX", "keys_only wait_after"),
            ("GET /v1/kv?prefix=PREFIX without wait_after", "count_only limit start_after"),
            ("GET /v1/kv?prefix=PREFIX&wait_after=REVISION", "epoch"),
            ("DELETE /v1/kv?prefix=PREFIX", "all"),
            (WATCH, "epoch from initial prev require_leader"),
            ("GET /v1/watch?key=KEY", "key"),
        ],
    ),
];

/// Returns advice for a path that does not exist here.
pub(crate) fn for_path(path: &str) -> Option<String> {
    let path = path.replacen("/v3beta/", "/v3/", 1).replacen("/v3alpha/", "/v3/", 1);
    let (_, ours) =
        PATHS.iter().find(|(starts, _)| starts.iter().any(|it| path.starts_with(it)))?;
    Some(match path.starts_with("/v3/") {
        true => {
            format!("use {ours}, or send this request to the etcd port (docs/reference/etcd.md)")
        }
        false => format!("use {ours}"),
    })
}

/// Returns advice for a query parameter that the request does not accept.
pub(crate) fn for_parameter(path: &str, name: &str) -> Option<String> {
    let owners: Vec<&str> = SIBLINGS
        .iter()
        .filter(|(starts, _)| starts.iter().any(|it| path.starts_with(it)))
        .flat_map(|(_, requests)| requests.iter())
        .filter(|(_, names)| names.split(' ').any(|it| it == name))
        .map(|(request, _)| *request)
        .collect();
    if owners.is_empty() {
        return for_foreign_parameter(path, name).map(str::to_owned);
    }
    Some(format!("{name} belongs to {}", owners.join(", or to ")))
}

fn for_foreign_parameter(path: &str, name: &str) -> Option<&'static str> {
    Some(match name {
        "ttl" if path.starts_with("/v1/locks/") => {
            "use POST /v1/locks/NAME?for=5s for a lock that ends after that time"
        }
        "recurse" | "recursive" => "use /v1/kv?prefix=PREFIX",
        "keys" | "separator" => "use GET /v1/kv?prefix=PREFIX&keys_only=true",
        "raw" => "GET /v1/kv/KEY returns the raw value without it",
        "cas" | "prevIndex" | "prevExist" => {
            "send the header If-Match: \"REVISION\", or If-None-Match: * for a new key"
        }
        "prevValue" => "compare the value in POST /v1/txn",
        "index" | "waitIndex" => "use GET /v1/kv/KEY?wait_after=REVISION&timeout=60s",
        "wait" => {
            "wait for a key with wait_after=REVISION, and for a lock with for=5s&wait=20s, or with \
             \"wait\" in the body"
        }
        "slots" | "mode" | "info" => "send it in the JSON body, as in {\"slots\": 3}",
        "acquire" => "use POST /v1/locks/NAME",
        "release" => "use DELETE /v1/locks/NAME?token=TOKEN",
        "ttl" => "send \"ttl\" in the body of POST /v1/leases, and attach keys with lease=ID",
        "stale" | "serializable" => "use consistency=local",
        "consistent" | "quorum" => "reads are linearizable without it",
        _ => return None,
    })
}
