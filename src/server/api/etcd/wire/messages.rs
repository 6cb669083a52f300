//! The messages of etcd's API. Each field is described once, with its number, its name in etcd's
//! files, and its type.
//!
//! The fields of a `oneof` are ordinary optional fields here, which is the same on the wire.

#![allow(non_snake_case, reason = "the fields have the names of etcd's files")]

use bytes::Bytes;
use serde_json::Value;

use super::json::{self, Json};

macro_rules! messages {
    ($($name:ident { $($fields:tt)* })*) => {$(
        message! { $name {} {} $($fields)* }
    )*};
}

/// Makes one message. Moves one field after the other to the two lists at the beginning: the
/// fields of the struct, and their names for the JSON.
macro_rules! message {
    ($name:ident { $($fields:tt)* } { $($field:ident $(($names:expr))?,)* }) => {
        #[derive(Clone, PartialEq, ::prost::Message)]
        pub(crate) struct $name { $($fields)* }

        impl Json for $name {
            fn is_absent(&self) -> bool {
                false
            }

            fn write(&self, text: &mut String) {
                text.push('{');
                $(put_field!(text, self.$field, stringify!($field) $(, $names)?);)*
                text.push('}');
            }

            fn text_bytes(&self) -> usize {
                2 $(+ field_bytes!(self.$field, stringify!($field) $(, $names)?))*
            }

            fn read(value: &Value) -> Result<Self, String> {
                let mut _message = Self::default();
                for (_name, _value) in value.as_object().ok_or("must be an object")? {
                    if _value.is_null() {
                        continue;
                    }
                    $(if json::is_named(_name, stringify!($field)) {
                        let read = read_field!(_value $(, $names)?);
                        _message.$field = read.map_err(|error| format!("{_name}: {error}"))?;
                    })*
                }
                Ok(_message)
            }
        }
    };
    ($name:ident {$($f:tt)*} {$($j:tt)*} $tag:tt $field:ident: bytes, $($rest:tt)*) => {
        message! { $name {
            $($f)* #[prost(bytes = "bytes", tag = $tag)] pub(crate) $field: Bytes,
        } { $($j)* $field, } $($rest)* }
    };
    ($name:ident {$($f:tt)*} {$($j:tt)*} $tag:tt $field:ident: string, $($rest:tt)*) => {
        message! { $name {
            $($f)* #[prost(string, tag = $tag)] pub(crate) $field: String,
        } { $($j)* $field, } $($rest)* }
    };
    ($name:ident {$($f:tt)*} {$($j:tt)*} $tag:tt $field:ident: int64, $($rest:tt)*) => {
        message! { $name {
            $($f)* #[prost(int64, tag = $tag)] pub(crate) $field: i64,
        } { $($j)* $field, } $($rest)* }
    };
    ($name:ident {$($f:tt)*} {$($j:tt)*} $tag:tt $field:ident: uint64, $($rest:tt)*) => {
        message! { $name {
            $($f)* #[prost(uint64, tag = $tag)] pub(crate) $field: u64,
        } { $($j)* $field, } $($rest)* }
    };
    ($name:ident {$($f:tt)*} {$($j:tt)*} $tag:tt $field:ident: uint32, $($rest:tt)*) => {
        message! { $name {
            $($f)* #[prost(uint32, tag = $tag)] pub(crate) $field: u32,
        } { $($j)* $field, } $($rest)* }
    };
    ($name:ident {$($f:tt)*} {$($j:tt)*} $tag:tt $field:ident: bool, $($rest:tt)*) => {
        message! { $name {
            $($f)* #[prost(bool, tag = $tag)] pub(crate) $field: bool,
        } { $($j)* $field, } $($rest)* }
    };
    ($name:ident {$($f:tt)*} {$($j:tt)*}
        $tag:tt $field:ident: one_of($names:expr), $($rest:tt)*) => {
        message! { $name {
            $($f)* #[prost(int32, tag = $tag)] pub(crate) $field: i32,
        } { $($j)* $field($names), } $($rest)* }
    };
    ($name:ident {$($f:tt)*} {$($j:tt)*} $tag:tt $field:ident: optional int64, $($rest:tt)*) => {
        message! { $name {
            $($f)* #[prost(int64, optional, tag = $tag)] pub(crate) $field: Option<i64>,
        } { $($j)* $field, } $($rest)* }
    };
    ($name:ident {$($f:tt)*} {$($j:tt)*} $tag:tt $field:ident: optional bytes, $($rest:tt)*) => {
        message! { $name {
            $($f)* #[prost(bytes = "bytes", optional, tag = $tag)]
            pub(crate) $field: Option<Bytes>,
        } { $($j)* $field, } $($rest)* }
    };
    ($name:ident {$($f:tt)*} {$($j:tt)*} $tag:tt $field:ident: several string, $($rest:tt)*) => {
        message! { $name {
            $($f)* #[prost(string, repeated, tag = $tag)] pub(crate) $field: Vec<String>,
        } { $($j)* $field, } $($rest)* }
    };
    ($name:ident {$($f:tt)*} {$($j:tt)*} $tag:tt $field:ident: several bytes, $($rest:tt)*) => {
        message! { $name {
            $($f)* #[prost(bytes = "bytes", repeated, tag = $tag)]
            pub(crate) $field: Vec<Bytes>,
        } { $($j)* $field, } $($rest)* }
    };
    ($name:ident {$($f:tt)*} {$($j:tt)*}
        $tag:tt $field:ident: several one_of($names:expr), $($rest:tt)*) => {
        message! { $name {
            $($f)* #[prost(int32, repeated, tag = $tag)] pub(crate) $field: Vec<i32>,
        } { $($j)* $field($names), } $($rest)* }
    };
    ($name:ident {$($f:tt)*} {$($j:tt)*}
        $tag:tt $field:ident: several $type:ident, $($rest:tt)*) => {
        message! { $name {
            $($f)* #[prost(message, repeated, tag = $tag)] pub(crate) $field: Vec<$type>,
        } { $($j)* $field, } $($rest)* }
    };
    ($name:ident {$($f:tt)*} {$($j:tt)*} $tag:tt $field:ident: $type:ident, $($rest:tt)*) => {
        message! { $name {
            $($f)* #[prost(message, optional, tag = $tag)] pub(crate) $field: Option<$type>,
        } { $($j)* $field, } $($rest)* }
    };
}

macro_rules! put_field {
    ($text:ident, $field:expr, $name:expr) => {
        json::put($text, $name, &$field)
    };
    ($text:ident, $field:expr, $name:expr, $names:expr) => {
        json::put_name($text, $name, &$field, $names)
    };
}

macro_rules! field_bytes {
    ($field:expr, $name:expr) => {
        json::field_bytes($name, &$field)
    };
    ($field:expr, $name:expr, $names:expr) => {
        r#","status":"SERVICE_UNKNOWN""#.len()
    };
}

macro_rules! read_field {
    ($value:expr) => {
        Json::read($value)
    };
    ($value:expr, $names:expr) => {
        json::Named::read_names($value, $names)
    };
}

/// The values of `RangeRequest.sort_order`, in the order of their numbers, and so on.
const SORT_ORDERS: &[&str] = &["NONE", "ASCEND", "DESCEND"];
const SORT_TARGETS: &[&str] = &["KEY", "VERSION", "CREATE", "MOD", "VALUE"];
const COMPARE_RESULTS: &[&str] = &["EQUAL", "GREATER", "LESS", "NOT_EQUAL"];
const COMPARE_TARGETS: &[&str] = &["VERSION", "CREATE", "MOD", "VALUE", "LEASE"];
const EVENT_TYPES: &[&str] = &["PUT", "DELETE"];
const FILTERS: &[&str] = &["NOPUT", "NODELETE"];
const ALARM_ACTIONS: &[&str] = &["GET", "ACTIVATE", "DEACTIVATE"];
pub(crate) const ALARM_TYPES: &[&str] = &["NONE", "NOSPACE", "CORRUPT"];
const SERVING_STATES: &[&str] = &["UNKNOWN", "SERVING", "NOT_SERVING", "SERVICE_UNKNOWN"];

messages! {
    ResponseHeader {
        1 cluster_id: uint64,
        2 member_id: uint64,
        3 revision: int64,
        4 raft_term: uint64,
    }
    KeyValue {
        1 key: bytes,
        2 create_revision: int64,
        3 mod_revision: int64,
        4 version: int64,
        5 value: bytes,
        6 lease: int64,
    }
    Event { 1 r#type: one_of(EVENT_TYPES), 2 kv: KeyValue, 3 prev_kv: KeyValue, }

    RangeRequest {
        1 key: bytes,
        2 range_end: bytes,
        3 limit: int64,
        4 revision: int64,
        5 sort_order: one_of(SORT_ORDERS),
        6 sort_target: one_of(SORT_TARGETS),
        7 serializable: bool,
        8 keys_only: bool,
        9 count_only: bool,
        10 min_mod_revision: int64,
        11 max_mod_revision: int64,
        12 min_create_revision: int64,
        13 max_create_revision: int64,
    }
    RangeResponse {
        1 header: ResponseHeader,
        2 kvs: several KeyValue,
        3 more: bool,
        4 count: int64,
    }
    PutRequest {
        1 key: bytes,
        2 value: bytes,
        3 lease: int64,
        4 prev_kv: bool,
        5 ignore_value: bool,
        6 ignore_lease: bool,
    }
    PutResponse { 1 header: ResponseHeader, 2 prev_kv: KeyValue, }
    DeleteRangeRequest { 1 key: bytes, 2 range_end: bytes, 3 prev_kv: bool, }
    DeleteRangeResponse {
        1 header: ResponseHeader,
        2 deleted: int64,
        3 prev_kvs: several KeyValue,
    }
    Compare {
        1 result: one_of(COMPARE_RESULTS),
        2 target: one_of(COMPARE_TARGETS),
        3 key: bytes,
        4 version: optional int64,
        5 create_revision: optional int64,
        6 mod_revision: optional int64,
        7 value: optional bytes,
        8 lease: optional int64,
        64 range_end: bytes,
    }
    RequestOp {
        1 request_range: RangeRequest,
        2 request_put: PutRequest,
        3 request_delete_range: DeleteRangeRequest,
        4 request_txn: TxnRequest,
    }
    ResponseOp {
        1 response_range: RangeResponse,
        2 response_put: PutResponse,
        3 response_delete_range: DeleteRangeResponse,
        4 response_txn: TxnResponse,
    }
    TxnRequest {
        1 compare: several Compare,
        2 success: several RequestOp,
        3 failure: several RequestOp,
    }
    TxnResponse { 1 header: ResponseHeader, 2 succeeded: bool, 3 responses: several ResponseOp, }
    CompactionRequest { 1 revision: int64, 2 physical: bool, }
    CompactionResponse { 1 header: ResponseHeader, }

    WatchCreateRequest {
        1 key: bytes,
        2 range_end: bytes,
        3 start_revision: int64,
        4 progress_notify: bool,
        5 filters: several one_of(FILTERS),
        6 prev_kv: bool,
        7 watch_id: int64,
        8 fragment: bool,
    }
    WatchCancelRequest { 1 watch_id: int64, }
    WatchProgressRequest {}
    WatchRequest {
        1 create_request: WatchCreateRequest,
        2 cancel_request: WatchCancelRequest,
        3 progress_request: WatchProgressRequest,
    }
    WatchResponse {
        1 header: ResponseHeader,
        2 watch_id: int64,
        3 created: bool,
        4 canceled: bool,
        5 compact_revision: int64,
        6 cancel_reason: string,
        7 fragment: bool,
        11 events: several Event,
    }

    LeaseGrantRequest { 1 TTL: int64, 2 ID: int64, }
    LeaseGrantResponse { 1 header: ResponseHeader, 2 ID: int64, 3 TTL: int64, 4 error: string, }
    LeaseRevokeRequest { 1 ID: int64, }
    LeaseRevokeResponse { 1 header: ResponseHeader, }
    LeaseKeepAliveRequest { 1 ID: int64, }
    LeaseKeepAliveResponse { 1 header: ResponseHeader, 2 ID: int64, 3 TTL: int64, }
    LeaseTimeToLiveRequest { 1 ID: int64, 2 keys: bool, }
    LeaseTimeToLiveResponse {
        1 header: ResponseHeader,
        2 ID: int64,
        3 TTL: int64,
        4 grantedTTL: int64,
        5 keys: several bytes,
    }
    LeaseLeasesRequest {}
    LeaseStatus { 1 ID: int64, }
    LeaseLeasesResponse { 1 header: ResponseHeader, 2 leases: several LeaseStatus, }

    LockRequest { 1 name: bytes, 2 lease: int64, }
    LockResponse { 1 header: ResponseHeader, 2 key: bytes, }
    UnlockRequest { 1 key: bytes, }
    UnlockResponse { 1 header: ResponseHeader, }
    LeaderKey { 1 name: bytes, 2 key: bytes, 3 rev: int64, 4 lease: int64, }
    CampaignRequest { 1 name: bytes, 2 lease: int64, 3 value: bytes, }
    CampaignResponse { 1 header: ResponseHeader, 2 leader: LeaderKey, }
    LeaderRequest { 1 name: bytes, }
    LeaderResponse { 1 header: ResponseHeader, 2 kv: KeyValue, }
    ResignRequest { 1 leader: LeaderKey, }
    ResignResponse { 1 header: ResponseHeader, }
    ProclaimRequest { 1 leader: LeaderKey, 2 value: bytes, }
    ProclaimResponse { 1 header: ResponseHeader, }

    Member {
        1 ID: uint64,
        2 name: string,
        3 peerURLs: several string,
        4 clientURLs: several string,
        5 isLearner: bool,
    }
    MemberListRequest { 1 linearizable: bool, }
    // Also the response to changes of the members.
    MembersResponse { 1 header: ResponseHeader, 2 members: several Member, }
    MemberRequest { 1 ID: uint64, }
    MemberAddRequest { 1 peerURLs: several string, }
    MemberUpdateRequest { 1 ID: uint64, 2 peerURLs: several string, }

    EmptyRequest {}
    EmptyResponse { 1 header: ResponseHeader, }
    StatusResponse {
        1 header: ResponseHeader,
        2 version: string,
        3 dbSize: int64,
        4 leader: uint64,
        5 raftIndex: uint64,
        6 raftTerm: uint64,
        7 raftAppliedIndex: uint64,
        8 errors: several string,
        9 dbSizeInUse: int64,
        10 isLearner: bool,
    }
    AlarmRequest {
        1 action: one_of(ALARM_ACTIONS),
        2 memberID: uint64,
        3 alarm: one_of(ALARM_TYPES),
    }
    AlarmMember { 1 memberID: uint64, 2 alarm: one_of(ALARM_TYPES), }
    AlarmResponse { 1 header: ResponseHeader, 2 alarms: several AlarmMember, }
    HashResponse { 1 header: ResponseHeader, 2 hash: uint32, }
    HashKVRequest { 1 revision: int64, }
    HashKVResponse {
        1 header: ResponseHeader,
        2 hash: uint32,
        3 compact_revision: int64,
        4 hash_revision: int64,
    }
    MoveLeaderRequest { 1 targetID: uint64, }
    SnapshotResponse { 1 header: ResponseHeader, 2 remaining_bytes: uint64, 3 blob: bytes, }
    // A lease in the database of a snapshot.
    StoredLease { 1 ID: int64, 2 TTL: int64, }
    AuthStatusResponse { 1 header: ResponseHeader, 2 enabled: bool, 3 authRevision: uint64, }

    HealthCheckRequest { 1 service: string, }
    HealthCheckResponse { 1 status: one_of(SERVING_STATES), }
}
