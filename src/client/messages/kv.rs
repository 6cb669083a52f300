//! The JSON of keys, lists of keys and transactions.

use bytes::Bytes;
use serde::ser::SerializeMap;
use serde::{Deserialize, Serialize, Serializer};

use super::HexId;
use super::text::{self, entry, optional, required};

/// A key as it is at one revision. Bytes that are not valid UTF-8 are in `key_base64` and
/// `value_base64`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Record {
    /// The name of the key.
    #[serde(flatten, with = "text::key")]
    #[cfg_attr(feature = "schema", schemars(!flatten, with = "Bytes"))]
    pub key: Bytes,
    /// The value. Absent if only keys were requested.
    #[serde(flatten, with = "text::value")]
    #[cfg_attr(feature = "schema", schemars(!flatten, with = "Bytes"))]
    pub value: Option<Bytes>,
    /// The revision that created the key. A key that was deleted and set again has a new one.
    #[serde(default)]
    pub create_revision: u64,
    /// The revision that last changed the key.
    #[serde(default)]
    pub mod_revision: u64,
    /// Number of writes since the key was created; 1 after the first.
    #[serde(default)]
    pub version: u64,
    /// The lease that the key is attached to. The key is deleted when this lease ends. Null if
    /// none.
    pub lease: Option<HexId>,
}

/// The response to `GET /v1/kv`, which has an epoch if it was a long poll.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ListAnswer {
    /// The revision that was read. Pass it as `revision` to read the next page of the same state.
    pub revision: u64,
    /// Number of keys on this page. With `count_only`: number of all keys that have the prefix.
    pub count: u64,
    /// The keys of this page, in byte order. Empty with `count_only`.
    #[serde(default)]
    pub keys: Vec<Record>,
    /// True if more keys follow after the last one of this page.
    #[serde(default)]
    pub more: bool,
    /// Only with `wait_after`: the epoch of `revision`. Pass both to the next request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<u64>,
}

impl ListAnswer {
    #[doc(hidden)]
    pub fn new(revision: u64, count: u64, keys: Vec<Record>, more: bool) -> Self {
        Self { revision, count, keys, more, epoch: None }
    }
}

/// The response to `PUT /v1/kv/{key}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct PutAnswer {
    /// The key that was set.
    #[serde(flatten, with = "text::key")]
    #[cfg_attr(feature = "schema", schemars(!flatten, with = "Bytes"))]
    pub key: Bytes,
    /// The store's revision after this write.
    pub revision: u64,
    /// The revision that created the key.
    pub create_revision: u64,
    /// The revision that last changed the key, which is this write.
    pub mod_revision: u64,
    /// Number of writes since the key was created; 1 if this write created it.
    pub version: u64,
}

/// The response to a deletion of a key or a prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DeleteAnswer {
    /// Number of keys that were deleted.
    pub deleted: u64,
    /// The store's revision after the deletion.
    pub revision: u64,
}

/// The body of `POST /v1/compact`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct CompactRequest {
    /// The oldest revision that stays readable. The history before it is deleted.
    pub revision: u64,
}

/// The response to `POST /v1/compact`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct CompactAnswer {
    /// The oldest revision that can still be read.
    pub compact_revision: u64,
    /// The store's newest revision.
    pub revision: u64,
}

/// The response to `DELETE /v1/log`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ForgetAnswer {
    /// The oldest revision that can still be read.
    pub compact_revision: u64,
    /// The store's newest revision.
    pub revision: u64,
    /// False if no such key was remembered, so that nothing was forgotten.
    pub matched: bool,
}

impl ForgetAnswer {
    #[doc(hidden)]
    pub fn new(compact_revision: u64, revision: u64, matched: bool) -> Self {
        Self { compact_revision, revision, matched }
    }
}

/// The response to `PUT /v1/backup`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RestoreAnswer {
    /// The number of keys in the backup.
    pub keys: u64,
    /// The revision of the restored store.
    pub revision: u64,
    /// The epoch that begins with this revision.
    pub epoch: u64,
}

/// The body of `POST /v1/txn`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct TxnRequest {
    /// The conditions. If all of them hold, `then` is executed, otherwise `else`.
    #[serde(rename = "if", default, skip_serializing_if = "Vec::is_empty")]
    pub compares: Vec<Compare>,
    /// The operations to execute if all conditions hold.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub then: Vec<TxnOperation>,
    /// The operations to execute if a condition does not hold.
    #[serde(rename = "else", default, skip_serializing_if = "Vec::is_empty")]
    pub or_else: Vec<TxnOperation>,
}

/// A condition: a field of a key, compared with a value. The stored value is the left operand.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(try_from = "CompareFields")]
#[cfg_attr(feature = "schema", schemars(!try_from, deny_unknown_fields))]
pub struct Compare {
    /// The key whose field is compared.
    pub key: Bytes,
    /// The field of the key that is compared.
    pub field: Field,
    /// The comparison operator.
    pub op: CompareOp,
    /// The right operand: a number for revisions and `version`, an id as a string for `lease`, and
    /// a string or `value_base64` for `value`.
    pub value: Operand,
}

/// The right operand of a comparison.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(inline, untagged))]
pub enum Operand {
    /// A JSON string, or the decoded bytes of `value_base64`.
    Bytes(Bytes),
    /// A JSON number.
    Number(u64),
}

/// The field of a key that is compared. A key that does not exist has 0 in all number fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Field {
    /// The revision that created the key.
    CreateRevision,
    /// The lease that the key is attached to; `"0"` if none.
    Lease,
    /// The revision that last changed the key.
    ModRevision,
    /// The value of the key. The condition never holds if the key does not exist.
    Value,
    /// Number of writes since the key was created.
    Version,
}

/// A comparison operator. The stored value is its left operand.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub enum CompareOp {
    /// The stored value is equal.
    #[serde(rename = "==")]
    Equal,
    /// The stored value is greater.
    #[serde(rename = ">")]
    Greater,
    /// The stored value is less.
    #[serde(rename = "<")]
    Less,
    /// The stored value is different.
    #[serde(rename = "!=")]
    NotEqual,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CompareFields {
    key: Option<String>,
    key_base64: Option<String>,
    field: Field,
    op: CompareOp,
    value: Option<OperandField>,
    value_base64: Option<String>,
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "\"value\" must be a string or a number that is not negative")]
enum OperandField {
    Number(u64),
    Text(String),
}

impl TryFrom<CompareFields> for Compare {
    type Error = String;

    fn try_from(fields: CompareFields) -> Result<Self, String> {
        let value = match (fields.value, fields.value_base64) {
            (Some(OperandField::Number(number)), None) => Operand::Number(number),
            (Some(OperandField::Number(_)), Some(_)) => {
                return Err("has both \"value\" and \"value_base64\"".to_owned());
            }
            (Some(OperandField::Text(text)), encoded) => {
                Operand::Bytes(required(Some(text), encoded, "value")?)
            }
            (None, encoded) => Operand::Bytes(required(None, encoded, "value")?),
        };
        let key = required(fields.key, fields.key_base64, "key")?;
        Ok(Self { key, field: fields.field, op: fields.op, value })
    }
}

impl Serialize for Compare {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        entry(&mut map, "key", "key_base64", &self.key)?;
        map.serialize_entry("field", &self.field)?;
        map.serialize_entry("op", &self.op)?;
        match &self.value {
            Operand::Bytes(bytes) => entry(&mut map, "value", "value_base64", bytes)?,
            Operand::Number(number) => map.serialize_entry("value", number)?,
        }
        map.end()
    }
}

/// One operation of a transaction: `{"put": {…}}`, `{"delete": {…}}` or `{"get": {…}}`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(try_from = "OperationFields")]
#[cfg_attr(feature = "schema", schemars(!try_from, deny_unknown_fields, rename_all = "snake_case"))]
pub enum TxnOperation {
    /// Deletes a key, or all keys with a prefix, which must not be empty.
    Delete(Target),
    /// Reads a key, or all keys with a prefix.
    Get(Target),
    /// Sets a key.
    Put {
        /// The key to set.
        key: Bytes,
        /// The new value.
        value: Bytes,
        /// The lease to attach the key to. The key is deleted when this lease ends.
        lease: Option<HexId>,
    },
}

/// One key, or all keys with a prefix.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(inline, rename_all = "snake_case"))]
pub enum Target {
    /// One key: `{"key": …}` or `{"key_base64": …}`.
    Key(Bytes),
    /// All keys that begin with these bytes: `{"prefix": …}` or `{"prefix_base64": …}`.
    Prefix(Bytes),
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum OperationFields {
    Delete(TargetFields),
    Get(TargetFields),
    Put(PutOperationFields),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TargetFields {
    key: Option<String>,
    key_base64: Option<String>,
    prefix: Option<String>,
    prefix_base64: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PutOperationFields {
    key: Option<String>,
    key_base64: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
    lease: Option<HexId>,
}

impl TryFrom<TargetFields> for Target {
    type Error = String;

    fn try_from(fields: TargetFields) -> Result<Self, String> {
        let key = optional(fields.key, fields.key_base64, "key")?;
        let prefix = optional(fields.prefix, fields.prefix_base64, "prefix")?;
        match (key, prefix) {
            (Some(key), None) => Ok(Self::Key(key)),
            (None, Some(prefix)) => Ok(Self::Prefix(prefix)),
            _ => Err("needs either \"key\" or \"prefix\"".to_owned()),
        }
    }
}

impl TryFrom<OperationFields> for TxnOperation {
    type Error = String;

    fn try_from(fields: OperationFields) -> Result<Self, String> {
        Ok(match fields {
            OperationFields::Delete(target) => Self::Delete(target.try_into()?),
            OperationFields::Get(target) => Self::Get(target.try_into()?),
            OperationFields::Put(put) => Self::Put {
                key: required(put.key, put.key_base64, "key")?,
                value: required(put.value, put.value_base64, "value")?,
                lease: put.lease,
            },
        })
    }
}

impl Serialize for Target {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(1))?;
        match self {
            Self::Key(key) => entry(&mut map, "key", "key_base64", key)?,
            Self::Prefix(prefix) => entry(&mut map, "prefix", "prefix_base64", prefix)?,
        }
        map.end()
    }
}

struct PutBody<'a>(&'a Bytes, &'a Bytes, Option<HexId>);

impl Serialize for PutBody<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        entry(&mut map, "key", "key_base64", self.0)?;
        entry(&mut map, "value", "value_base64", self.1)?;
        if let Some(lease) = self.2 {
            map.serialize_entry("lease", &lease)?;
        }
        map.end()
    }
}

impl Serialize for TxnOperation {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(1))?;
        match self {
            Self::Delete(target) => map.serialize_entry("delete", target)?,
            Self::Get(target) => map.serialize_entry("get", target)?,
            Self::Put { key, value, lease } => {
                map.serialize_entry("put", &PutBody(key, value, *lease))?;
            }
        }
        map.end()
    }
}

/// The response to `POST /v1/txn`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TxnAnswer {
    /// True if all conditions held, so that `then` was executed; false if `else` was.
    pub succeeded: bool,
    /// The store's revision after the transaction.
    pub revision: u64,
    /// The results of the executed operations, in the same order.
    pub results: Vec<TxnResult>,
}

/// The result of one operation: `{"put": {…}}`, `{"delete": {…}}` or `{"get": {…}}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum TxnResult {
    /// The result of `delete`.
    Delete {
        /// Number of keys that were deleted.
        deleted: u64,
    },
    /// The result of `get`.
    Get {
        /// Number of keys that were read.
        count: u64,
        /// The keys that were read, in byte order.
        keys: Vec<Record>,
    },
    /// The result of `put`.
    Put {
        /// The revision that created the key.
        create_revision: u64,
        /// The revision that last changed the key, which is this transaction.
        mod_revision: u64,
        /// Number of writes since the key was created; 1 if this transaction created it.
        version: u64,
    },
}
