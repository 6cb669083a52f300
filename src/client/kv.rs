//! Requests that read, write and list keys, and transactions.

use bytes::Bytes;
use http::HeaderMap;
use hyper::Method;

use super::call::{Call, Client, ReadOptions, WriteOptions};
use super::error::Error;
use super::messages::{
    Code, DeleteAnswer, HexId, ListAnswer, PutAnswer, Record, TxnAnswer, TxnRequest,
};

/// A condition for setting a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PutCondition {
    /// The key does not exist.
    Absent,
    /// There is no condition.
    #[default]
    Always,
    /// This revision changed the key last.
    Revision(u64),
}

/// The options for setting a key.
#[derive(Clone, Debug, Default)]
pub struct PutOptions {
    /// The key is set only if this condition holds.
    pub condition: PutCondition,
    /// The lease to attach the key to. The key is deleted when this lease ends.
    pub lease: Option<HexId>,
    /// The options of the write.
    pub write: WriteOptions,
}

/// The options for reading a key.
#[derive(Clone, Copy, Debug, Default)]
pub struct GetOptions {
    /// Read the key as it was at this revision. `None`: as it is now.
    pub revision: Option<u64>,
    /// The options of the read.
    pub read: ReadOptions,
}

/// The options for deleting a key.
#[derive(Clone, Debug, Default)]
pub struct DeleteOptions {
    /// Delete the key only if this revision changed it last.
    pub if_revision: Option<u64>,
    /// The options of the write.
    pub write: WriteOptions,
}

/// The options for listing keys.
#[derive(Clone, Debug, Default)]
pub struct ListOptions {
    /// Maximum number of keys on this page. `None`: 1000.
    pub limit: Option<u64>,
    /// List only keys after this one, which is the last key of the previous page.
    pub start_after: Option<Bytes>,
    /// List the keys without their values.
    pub keys_only: bool,
    /// Return only the number of keys.
    pub count_only: bool,
    /// List the keys as they were at this revision. `None`: as they are now.
    pub revision: Option<u64>,
    /// The options of the read.
    pub read: ReadOptions,
}

impl Client {
    /// Returns a key with its value and metadata, or `None` if it does not exist.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Record>, Error> {
        self.get_with(key, &GetOptions::default()).await
    }

    /// As [`Client::get`], with options.
    pub async fn get_with(
        &self,
        key: impl AsRef<[u8]>,
        options: &GetOptions,
    ) -> Result<Option<Record>, Error> {
        let call = Call::new(Method::GET, "/v1/kv/")
            .name(key.as_ref())
            .read(&options.read)
            .query_some("revision", options.revision);
        let response = match self.response(&call).await {
            Ok(response) => response,
            Err(error) if error.code() == Some(Code::KeyNotFound) => return Ok(None),
            Err(error) => return Err(error),
        };

        let headers = &response.head.headers;
        Ok(Some(Record {
            key: Bytes::copy_from_slice(key.as_ref()),
            create_revision: number(headers, "quorumd-create-revision")?,
            mod_revision: number(headers, "quorumd-mod-revision")?,
            version: number(headers, "quorumd-version")?,
            lease: headers
                .get("quorumd-lease")
                .and_then(|value| value.to_str().ok())
                .and_then(|text| text.parse().ok()),
            value: Some(response.body),
        }))
    }

    /// Sets a key.
    pub async fn put(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
    ) -> Result<PutAnswer, Error> {
        self.put_with(key, value, &PutOptions::default()).await
    }

    /// As [`Client::put`], with options. If the condition does not hold, this fails with
    /// [`Code::PreconditionFailed`], and the problem contains the key's `mod_revision`.
    pub async fn put_with(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        options: &PutOptions,
    ) -> Result<PutAnswer, Error> {
        let call = Call::new(Method::PUT, "/v1/kv/")
            .name(key.as_ref())
            .write(&options.write)
            .query_some("lease", options.lease)
            .body(value.into());
        let call = match options.condition {
            PutCondition::Absent => call.header("if-none-match", "*"),
            PutCondition::Always => call,
            PutCondition::Revision(revision) => call.header("if-match", entity_tag(revision)),
        };
        self.write_keys(call).await
    }

    /// Deletes a key. If it does not exist, `deleted` is 0 in the response.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<DeleteAnswer, Error> {
        self.delete_with(key, &DeleteOptions::default()).await
    }

    /// As [`Client::delete`], with options.
    pub async fn delete_with(
        &self,
        key: impl AsRef<[u8]>,
        options: &DeleteOptions,
    ) -> Result<DeleteAnswer, Error> {
        let call = Call::new(Method::DELETE, "/v1/kv/").name(key.as_ref()).write(&options.write);
        let call = match options.if_revision {
            Some(revision) => call.header("if-match", entity_tag(revision)),
            None => call,
        };
        self.write_keys(call).await
    }

    /// Deletes every key that begins with `prefix`, which must not be empty. One revision deletes
    /// at most 1,000 keys.
    pub async fn delete_prefix(
        &self,
        prefix: impl AsRef<[u8]>,
        options: &WriteOptions,
    ) -> Result<DeleteAnswer, Error> {
        if prefix.as_ref().is_empty() {
            let detail = "an empty prefix matches every key: use delete_all for that".to_owned();
            return Err(Error::Invalid { detail });
        }
        let call = Call::new(Method::DELETE, "/v1/kv").query("prefix", prefix).write(options);
        self.write_keys(call).await
    }

    /// Deletes every key that the caller may delete, 1,000 in each revision.
    pub async fn delete_all(&self, options: &WriteOptions) -> Result<DeleteAnswer, Error> {
        let call = Call::new(Method::DELETE, "/v1/kv").query("prefix", "").query_if("all", true);
        self.write_keys(call.write(options)).await
    }

    /// Returns a page of the keys that begin with `prefix`, in byte order.
    pub async fn list(
        &self,
        prefix: impl AsRef<[u8]>,
        options: &ListOptions,
    ) -> Result<ListAnswer, Error> {
        let mut call = Call::new(Method::GET, "/v1/kv")
            .query("prefix", prefix)
            .read(&options.read)
            .query_some("limit", options.limit)
            .query_if("keys_only", options.keys_only)
            .query_if("count_only", options.count_only)
            .query_some("revision", options.revision);
        if let Some(after) = &options.start_after {
            call = call.query("start_after", after);
        }
        self.json(&call).await
    }

    /// Returns every key that begins with `prefix`, as of one revision. Requests as many pages as
    /// there are, and keeps all keys in memory. If they are too large, request the pages with
    /// [`Client::list`].
    pub async fn list_all(&self, prefix: impl AsRef<[u8]>) -> Result<Vec<Record>, Error> {
        self.list_all_with(prefix, ListOptions::default()).await
    }

    /// Does the same as [`Client::list_all`], with options for each page.
    pub async fn list_all_with(
        &self,
        prefix: impl AsRef<[u8]>,
        mut options: ListOptions,
    ) -> Result<Vec<Record>, Error> {
        let mut records = Vec::new();
        loop {
            let page = self.list(prefix.as_ref(), &options).await?;
            options.revision = Some(page.revision);
            options.start_after = page.keys.last().map(|record| record.key.clone());
            let last = !page.more || page.keys.is_empty();
            records.extend(page.keys);
            if last {
                return Ok(records);
            }
        }
    }

    /// Executes a transaction: all operations of `then`, or all of `else`, in one revision.
    pub async fn txn(
        &self,
        request: &TxnRequest,
        options: &WriteOptions,
    ) -> Result<TxnAnswer, Error> {
        self.write_keys(Call::new(Method::POST, "/v1/txn").json(request)?.write(options)).await
    }
}

fn entity_tag(revision: u64) -> String {
    format!("\"{revision}\"")
}

fn number(headers: &HeaderMap, name: &str) -> Result<u64, Error> {
    headers
        .get(name)
        .and_then(|value| value.to_str().ok())
        .and_then(|text| text.parse().ok())
        .ok_or_else(|| Error::unexpected(200, format!("no number in header {name}")))
}
