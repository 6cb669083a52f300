//! The keys that a file is rendered from, all read at one revision.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Bound;

use bytes::Bytes;
use quorumd_base::limits;
use quorumd_client::{
    Client, Code, Consistency, Error, GetOptions, HexId, ListOptions, ReadOptions, Record,
    ServiceView, StatusAnswer, Target, TxnOperation, TxnRequest, WriteOptions,
};
use serde::{Deserialize, Serialize};

use super::options::{ContentOptions, FileOptions};

/// A state of the store. Revisions can be compared only within one cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Position {
    pub(super) cluster: HexId,
    /// Grows when the store is restored to an older state.
    pub(super) epoch: u64,
    pub(super) revision: u64,
}

impl Position {
    /// Returns the current state. `targets` are the keys of all files.
    pub(super) async fn read(client: &Client, targets: &[Target]) -> Result<Self, String> {
        let status = status(client).await?;
        let revision =
            current_revision(client, targets).await.map_err(|error| match error.code() {
                Some(Code::Forbidden) if client.is_behind_agent() => {
                    "this agent may read no key of any file: add `read` to its rule on the members"
                        .to_owned()
                }
                Some(Code::Forbidden) => {
                    "no access rule lets this user read any key: add one under \
                                      `access` in quorumd.yaml"
                        .to_owned()
                }
                _ => error.to_string(),
            })?;
        Ok(Self { cluster: status.cluster_id, epoch: status.epoch, revision })
    }

    /// Returns the options of a read that sees this state. A member need not ask the leader again.
    pub(super) fn read_options(&self, client: &Client) -> ReadOptions {
        if client.is_behind_agent() {
            return ReadOptions::default();
        }
        let consistency = Consistency::Local { min_revision: Some(self.revision) };
        ReadOptions { consistency, ..ReadOptions::default() }
    }

    /// Returns true if both are of the same cluster and `self` is the newer state.
    pub(super) fn is_newer_than(&self, other: &Self) -> bool {
        self.cluster == other.cluster && (self.epoch, self.revision) > (other.epoch, other.revision)
    }
}

/// Returns the revision of a linearizable read. An entry whose keys are forbidden does not fail the
/// other entries.
async fn current_revision(client: &Client, targets: &[Target]) -> Result<u64, Error> {
    // On a member, every `read` right covers the reservations, whatever its pattern.
    let reservations = [Target::Prefix("_access/".into())];
    for target in if client.is_behind_agent() { targets } else { &reservations[..] } {
        match revision_of_read(client, target).await {
            Err(error) if matches!(error.code(), Some(Code::Forbidden | Code::TooLarge)) => {}
            revision => return revision,
        }
    }

    // A template without keys may need no `read`. Every other right allows an empty transaction.
    Ok(client.txn(&TxnRequest::default(), &WriteOptions::default()).await?.revision)
}

async fn revision_of_read(client: &Client, target: &Target) -> Result<u64, Error> {
    if let Target::Prefix(prefix) = target {
        let options = ListOptions { count_only: true, ..ListOptions::default() };
        return Ok(client.list(prefix, &options).await?.revision);
    }

    // The branch that is not taken needs the right to read, but transfers no value.
    let or_else = vec![TxnOperation::Get(target.clone())];
    let request = TxnRequest { or_else, ..TxnRequest::default() };
    Ok(client.txn(&request, &WriteOptions::default()).await?.revision)
}

/// All keys that one file may use, with their values.
#[derive(Clone, Debug)]
pub(super) struct Inputs {
    pub(super) position: Position,
    targets: Vec<Target>,
    records: BTreeMap<Bytes, Record>,
    /// The list of services, if the file is made from it.
    pub(super) services: Vec<ServiceView>,
}

/// Returns the status of a daemon that has started. A starting daemon does not know its cluster.
pub(super) async fn status(client: &Client) -> Result<StatusAnswer, String> {
    let status = client.status().await.map_err(|error| error.to_string())?;
    let has_started = status.cluster_id != HexId(0);
    has_started.then_some(status).ok_or_else(|| "the daemon has not started yet".to_owned())
}

/// Returns the keys and prefixes that an entry reads.
pub(super) fn targets(entry: &FileOptions) -> Vec<Target> {
    let (keys, prefixes) = match &entry.content {
        ContentOptions::Key(key) => (std::slice::from_ref(key), &[][..]),
        ContentOptions::Prefix { prefix, .. } => (&[][..], std::slice::from_ref(prefix)),
        ContentOptions::Template { keys, prefixes, .. } => (&keys[..], &prefixes[..]),
    };
    let bytes = |text: &String| Bytes::copy_from_slice(text.as_bytes());
    let keys = keys.iter().chain(&entry.required).map(|key| Target::Key(bytes(key)));
    keys.chain(prefixes.iter().map(|prefix| Target::Prefix(bytes(prefix)))).collect()
}

/// Returns the records of a prefix. Stops as soon as they exceed what one file may read.
pub(super) async fn list(
    client: &Client,
    prefix: &[u8],
    mut options: ListOptions,
) -> Result<Vec<Record>, Error> {
    let mut records = Vec::new();
    loop {
        let page = client.list(prefix, &options).await?;
        options.start_after = page.keys.last().map(|record| record.key.clone());
        records.extend(page.keys);
        if !page.more || exceed_limits(records.iter()) {
            return Ok(records);
        }
    }
}

fn exceed_limits<'a>(records: impl ExactSizeIterator<Item = &'a Record>) -> bool {
    let size = |record: &Record| record.key.len() + record.value.as_ref().map_or(0, Bytes::len);
    records.len() > limits::TXN_READ_KEYS_MAX
        || records.map(size).sum::<usize>() > limits::TXN_READ_BYTES_MAX
}

impl Inputs {
    /// Reads all targets as they were at `position`. The keys of all files together may be too many
    /// for one transaction.
    pub(super) async fn read(
        client: &Client,
        targets: Vec<Target>,
        position: Position,
    ) -> Result<Self, Error> {
        let revision = Some(position.revision);
        let read = position.read_options(client);
        let mut records = BTreeMap::new();

        for target in &targets {
            let found = match target {
                Target::Key(key) => {
                    Vec::from_iter(client.get_with(key, &GetOptions { revision, read }).await?)
                }
                Target::Prefix(prefix) => {
                    let options = ListOptions { revision, read, ..ListOptions::default() };
                    list(client, prefix, options).await?
                }
            };

            records.extend(found.into_iter().map(|record| (record.key.clone(), record)));
            if exceed_limits(records.values()) {
                break;
            }
        }

        Ok(Self { position, targets, records, services: Vec::new() })
    }

    /// Refuses inputs that [`read`](Self::read) has left incomplete.
    pub(super) fn within_limits(self) -> Result<Self, String> {
        if exceed_limits(self.records.values()) {
            let keys = limits::TXN_READ_KEYS_MAX;
            let bytes = limits::TXN_READ_BYTES_MAX;
            return Err(format!("the file would read more than {keys} keys or {bytes} bytes"));
        }
        Ok(self)
    }

    /// Returns a number that changes whenever one of the keys is set or deleted.
    pub(super) fn stamp(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        (self.position.cluster.0, self.position.epoch).hash(&mut hasher);
        self.records().for_each(|record| (&record.key, record.mod_revision).hash(&mut hasher));
        hasher.finish()
    }

    pub(super) fn targets(&self) -> &[Target] {
        &self.targets
    }

    pub(super) fn records(&self) -> impl Iterator<Item = &Record> {
        self.records.values()
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.records.contains_key(key)
    }

    /// Returns the value of a key as bytes.
    pub(super) fn bytes(&self, key: &str) -> Option<&Bytes> {
        self.records.get(key.as_bytes())?.value.as_ref()
    }

    /// Returns the value of a key as text. Fails for a key that the entry does not list.
    pub(super) fn key(&self, key: &str) -> Result<Option<String>, String> {
        let listed = self.targets.iter().any(|target| match target {
            Target::Key(listed) => listed == key.as_bytes(),
            Target::Prefix(prefix) => key.as_bytes().starts_with(prefix),
        });
        if !listed {
            return Err(format!("the key {key:?} is neither in `keys` nor under `prefixes`"));
        }
        self.bytes(key).map(|value| text(key.as_bytes(), value)).transpose()
    }

    /// Returns the keys with a prefix in byte order. Fails for a prefix that the entry does not
    /// list.
    pub(super) fn keys(&self, prefix: &str) -> Result<Vec<Listed>, String> {
        let listed = self.targets.iter().any(|target| match target {
            Target::Key(_) => false,
            Target::Prefix(listed) => prefix.as_bytes().starts_with(listed),
        });
        if !listed {
            return Err(format!("the prefix {prefix:?} is not under `prefixes`"));
        }
        let from = (Bound::Included(prefix.as_bytes()), Bound::Unbounded);
        let records = self.records.range::<[u8], _>(from);
        let under = records.take_while(|(key, _)| key.starts_with(prefix.as_bytes()));
        under
            .map(|(bytes, record)| {
                let key = text(bytes, bytes)?;
                Ok(Listed {
                    name: key[prefix.len()..].to_owned(),
                    value: text(bytes, record.value.as_deref().unwrap_or_default())?,
                    revision: record.mod_revision,
                    key,
                })
            })
            .collect()
    }
}

/// One key of a prefix.
pub(super) struct Listed {
    pub(super) key: String,
    /// The key without the prefix.
    pub(super) name: String,
    pub(super) value: String,
    /// The revision that last changed the key.
    pub(super) revision: u64,
}

fn text(key: &[u8], bytes: &[u8]) -> Result<String, String> {
    let text = std::str::from_utf8(bytes).map(str::to_owned);
    text.map_err(|_| format!("the key {:?} holds no UTF-8 text", String::from_utf8_lossy(key)))
}

#[cfg(test)]
impl Inputs {
    /// Makes inputs from records, for tests without a daemon.
    pub(super) fn given(keys: &[&str], prefixes: &[&str], records: &[(&str, &[u8])]) -> Self {
        let bytes = |text: &str| Bytes::copy_from_slice(text.as_bytes());
        let record = |(key, value): &(&str, &[u8])| Record {
            key: bytes(key),
            value: Some(Bytes::copy_from_slice(value)),
            create_revision: 7,
            mod_revision: 7,
            version: 1,
            lease: None,
        };
        let keys = keys.iter().map(|key| Target::Key(bytes(key)));
        let targets = keys.chain(prefixes.iter().map(|prefix| Target::Prefix(bytes(prefix))));
        Self {
            position: Position::default(),
            targets: targets.collect(),
            records: records.iter().map(record).map(|it| (it.key.clone(), it)).collect(),
            services: Vec::new(),
        }
    }
}
