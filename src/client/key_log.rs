//! Requests that show, undo and forget the changes of a key.

use hyper::Method;
use serde::Serialize;

use super::call::{Call, Client, ReadOptions, WriteOptions};
use super::error::Error;
use super::kv::{DeleteOptions, PutCondition, PutOptions};
use super::messages::{
    DiffAnswer, ForgetAnswer, JumpsAnswer, KeyChange, KeyChangeKind, LogAnswer, PrefixLogAnswer,
    Target,
};

/// The options for reading the log of a key.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogOptions {
    /// Maximum number of changes. `None`: 1000.
    pub limit: Option<u64>,
    /// Leave out the changes after this revision.
    pub revision: Option<u64>,
    /// The options of the read.
    pub read: ReadOptions,
}

/// The options for bringing a former value back.
#[derive(Clone, Debug, Default)]
pub struct UndoOptions {
    /// Make the key what it was at this revision. `None`: before its last change.
    pub to: Option<u64>,
    /// Do not attach the key to the lease that it had then.
    pub no_lease: bool,
    /// The options of the write.
    pub write: WriteOptions,
}

/// The result of [`Client::undo`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Undone {
    /// The store's revision afterwards.
    pub revision: u64,
    /// The revision whose value the key has again. `None` if the key did not exist then, and is
    /// deleted now.
    pub value_of: Option<u64>,
}

impl Client {
    /// Returns the last changes of a key with their user, node and time, the newest first.
    pub async fn log(
        &self,
        key: impl AsRef<[u8]>,
        options: &LogOptions,
    ) -> Result<LogAnswer, Error> {
        let call = Call::new(Method::GET, "/v1/log/")
            .name(key.as_ref())
            .read(&options.read)
            .query_some("limit", options.limit)
            .query_some("revision", options.revision);
        self.json(&call).await
    }

    /// Returns a page of the changes below a prefix, the newest first. `start_after` is empty for
    /// the first page. For the next, pass the last change's key, and its revision in `options`.
    pub async fn log_prefix(
        &self,
        prefix: impl AsRef<[u8]>,
        start_after: &[u8],
        options: &LogOptions,
    ) -> Result<PrefixLogAnswer, Error> {
        let call = Call::new(Method::GET, "/v1/log")
            .query("prefix", prefix)
            .query("start_after", start_after)
            .read(&options.read)
            .scanning()
            .query_some("limit", options.limit)
            .query_some("revision", options.revision);
        self.json(&call).await
    }

    /// Returns all keys below a prefix that have changed after the revision `since`, with their
    /// state then and now. The keys are read one after another, not at one revision.
    pub async fn diff(&self, prefix: impl AsRef<[u8]>, since: u64) -> Result<DiffAnswer, Error> {
        let mut all = DiffAnswer::default();
        loop {
            let start_after = all.keys.last().map(|last| last.key.clone()).unwrap_or_default();
            let call = diff_call(prefix.as_ref(), since).query("start_after", start_after);
            let page: DiffAnswer = self.json(&call.scanning()).await?;
            all.keys.extend(page.keys);
            all.unchanged += page.unchanged;
            all.compacted |= page.compacted;
            all.evicted |= page.evicted;
            all.epoch_revision = page.epoch_revision;
            all.revision = page.revision;
            if !page.more {
                return Ok(all);
            }
        }
    }

    /// Returns false if [`Client::diff`] would certainly find no key. Transfers at most one key.
    #[doc(hidden)]
    pub async fn may_differ(
        &self,
        prefix: &[u8],
        since: u64,
        read: &ReadOptions,
    ) -> Result<bool, Error> {
        let call = diff_call(prefix, since).query("limit", "1").read(read).scanning();
        let page: DiffAnswer = self.json(&call).await?;
        let has_whole_history = !page.compacted && page.epoch_revision <= since;
        Ok(!has_whole_history || !page.keys.is_empty())
    }

    /// Returns the jumps that lead from earlier epochs to the current one.
    pub async fn jumps(&self) -> Result<JumpsAnswer, Error> {
        self.json(&Call::new(Method::GET, "/v1/jumps")).await
    }

    /// Makes a key what it was before, by a new change. Returns `None` and changes nothing if that
    /// is not remembered. Fails with `precondition_failed` if somebody changes the key meanwhile,
    /// and with `lease_not_found` if its former lease has ended.
    pub async fn undo(
        &self,
        key: impl AsRef<[u8]>,
        options: &UndoOptions,
    ) -> Result<Option<Undone>, Error> {
        let key = key.as_ref();
        let Some(last) = self.change_at(key, None).await? else { return Ok(None) };
        let former = if options.to.is_none() && last.kind == KeyChangeKind::Create {
            None
        } else {
            let to = options.to.unwrap_or(last.revision.saturating_sub(1));
            let Some(former) = self.change_at(key, Some(to)).await? else { return Ok(None) };
            Some(former)
        };

        // The write is conditional, so that it cannot overwrite a change made since the read.
        let current = if last.value.is_some() { last.revision } else { 0 };
        let write = options.write.clone();
        Ok(Some(match former {
            Some(KeyChange { value: Some(value), lease, revision, .. }) => {
                let lease = if options.no_lease { None } else { lease };
                let put = PutOptions { condition: PutCondition::Revision(current), lease, write };
                let response = self.put_with(key, value, &put).await?;
                Undone { revision: response.revision, value_of: Some(revision) }
            }
            _ => {
                let delete = DeleteOptions { if_revision: Some(current), write };
                Undone { revision: self.delete_with(key, &delete).await?.revision, value_of: None }
            }
        }))
    }

    async fn change_at(
        &self,
        key: &[u8],
        revision: Option<u64>,
    ) -> Result<Option<KeyChange>, Error> {
        let options = LogOptions { limit: Some(1), revision, ..LogOptions::default() };
        Ok(self.log(key, &options).await?.changes.pop())
    }

    /// Removes the former values of keys from the store; an empty prefix means all keys. This
    /// compacts the history of other keys too, and is only for administrators.
    pub async fn forget(
        &self,
        keys: &Target,
        options: &WriteOptions,
    ) -> Result<ForgetAnswer, Error> {
        let call = match keys {
            Target::Key(key) => Call::new(Method::DELETE, "/v1/log/").name(key),
            Target::Prefix(prefix) => Call::new(Method::DELETE, "/v1/log")
                .query("prefix", prefix)
                .query_if("all", prefix.is_empty()),
        };
        self.json(&call.write(options)).await
    }
}

fn diff_call(prefix: &[u8], since: u64) -> Call {
    Call::new(Method::GET, "/v1/diff").query("prefix", prefix).query("since", since.to_string())
}
