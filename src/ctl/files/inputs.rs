//! The keys that a file is rendered from, all read at one revision.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use bytes::Bytes;
use quorumd_base::limits;
use quorumd_client::{
    Client, Code, Consistency, Error, GetOptions, HexId, ListOptions, ReadOptions, Record,
    ServiceView, StatusAnswer, Target, TxnOperation, TxnRequest, WriteOptions,
};
use serde::{Deserialize, Deserializer, Serialize};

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

    /// Returns true if both are of the same cluster and `self` is the newer state. A rollback that
    /// undoes a restore brings an earlier epoch back, but then its revision rises above all others.
    pub(super) fn is_newer_than(&self, other: &Self) -> bool {
        self.cluster == other.cluster
            && self != other
            && self.epoch >= other.epoch
            && self.revision >= other.revision
    }

    /// Returns true if `self` is the state `earlier`, or a later one of the same epoch.
    pub(super) fn continues(&self, earlier: &Self) -> bool {
        (self.cluster, self.epoch) == (earlier.cluster, earlier.epoch)
            && self.revision >= earlier.revision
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
    /// One part for each of the file's [`targets`], in their order. Files share the parts.
    parts: Vec<Arc<TargetKeys>>,
    /// The list of services, if the file is made from it.
    pub(super) services: Vec<ServiceView>,
}

/// The records of one key or prefix.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct TargetKeys {
    #[serde(deserialize_with = "read_target")]
    pub(super) target: Target,
    /// In byte order. Incomplete if they exceed what one file may read.
    records: Vec<Record>,
    /// The size of all keys and values.
    bytes: usize,
    /// Changes whenever one of the keys is set or deleted.
    stamp: u64,
}

/// Reads a serialized target. Those of a configuration file are always text.
fn read_target<'de, D: Deserializer<'de>>(from: D) -> Result<Target, D::Error> {
    #[derive(Deserialize)]
    #[serde(rename_all = "snake_case")]
    enum Text {
        Key(String),
        Prefix(String),
    }
    Ok(match Text::deserialize(from)? {
        Text::Key(key) => Target::Key(key.into()),
        Text::Prefix(prefix) => Target::Prefix(prefix.into()),
    })
}

/// Returns the status of a daemon that has started. A starting daemon does not know its cluster.
pub(super) async fn status(client: &Client) -> Result<StatusAnswer, String> {
    let status = client.status().await.map_err(|error| error.to_string())?;
    let has_started = status.cluster_id != HexId(0);
    has_started.then_some(status).ok_or_else(|| "the daemon has not started yet".to_owned())
}

/// Returns the keys and prefixes that an entry reads, in byte order. They do not overlap.
pub(super) fn targets(entry: &FileOptions) -> Vec<Target> {
    let (keys, prefixes) = match &entry.content {
        ContentOptions::Key(key) => (std::slice::from_ref(key), &[][..]),
        ContentOptions::Prefix { prefix, .. } => (&[][..], std::slice::from_ref(prefix)),
        ContentOptions::Template { keys, prefixes, .. } => (&keys[..], &prefixes[..]),
    };
    let bytes = |text: &String| Bytes::copy_from_slice(text.as_bytes());
    let keys = keys.iter().chain(&entry.required).map(|key| Target::Key(bytes(key)));
    disjoint(keys.chain(prefixes.iter().map(|prefix| Target::Prefix(bytes(prefix)))).collect())
}

/// Sorts the targets, and removes each one that is a part of another.
fn disjoint(mut targets: Vec<Target>) -> Vec<Target> {
    // A prefix then comes directly before all that it covers.
    targets.sort_by_key(|target| (start(target).clone(), matches!(target, Target::Key(_))));
    targets.dedup_by(|later, earlier| selects(earlier, start(later)));
    targets
}

fn start(target: &Target) -> &Bytes {
    match target {
        Target::Key(start) | Target::Prefix(start) => start,
    }
}

fn selects(target: &Target, key: &[u8]) -> bool {
    match target {
        Target::Key(selected) => selected == key,
        Target::Prefix(prefix) => key.starts_with(prefix),
    }
}

/// Returns the number of keys that a prefix had at a revision.
pub(super) async fn count(
    client: &Client,
    prefix: &[u8],
    revision: u64,
    read: ReadOptions,
) -> Result<usize, Error> {
    let revision = Some(revision);
    let options = ListOptions { count_only: true, revision, read, ..ListOptions::default() };
    Ok(client.list(prefix, &options).await?.count as usize)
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
        if !page.more || exceed_limits(records.len(), size(&records)) {
            return Ok(records);
        }
    }
}

fn size(records: &[Record]) -> usize {
    let size = |record: &Record| record.key.len() + record.value.as_ref().map_or(0, Bytes::len);
    records.iter().map(size).sum()
}

fn exceed_limits(keys: usize, bytes: usize) -> bool {
    keys > limits::TXN_READ_KEYS_MAX || bytes > limits::TXN_READ_BYTES_MAX
}

impl TargetKeys {
    fn new(target: Target, records: Vec<Record>) -> Self {
        let mut hasher = DefaultHasher::new();
        records.iter().for_each(|record| (&record.key, record.mod_revision).hash(&mut hasher));
        Self { target, bytes: size(&records), stamp: hasher.finish(), records }
    }

    /// Reads a target as it was at `position`. The keys of all files together may be too many for
    /// one transaction.
    pub(super) async fn read(
        client: &Client,
        target: &Target,
        position: Position,
    ) -> Result<Self, Error> {
        let revision = Some(position.revision);
        let read = position.read_options(client);
        let records = match target {
            Target::Key(key) => {
                let mut record = client.get_with(key, &GetOptions { revision, read }).await?;
                // A value that is kept would otherwise keep the whole buffer of its connection.
                if let Some(value) = record.as_mut().and_then(|record| record.value.as_mut()) {
                    *value = Bytes::copy_from_slice(value);
                }
                Vec::from_iter(record)
            }
            Target::Prefix(prefix) => {
                let options = ListOptions { revision, read, ..ListOptions::default() };
                list(client, prefix, options).await?
            }
        };
        Ok(Self::new(target.clone(), records))
    }

    pub(super) fn records(&self) -> &[Record] {
        &self.records
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn exceed_limits(&self) -> bool {
        exceed_limits(self.records.len(), self.bytes)
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&Record> {
        self.starting_at(key).first().filter(|record| record.key == key)
    }

    fn starting_at(&self, key: &[u8]) -> &[Record] {
        &self.records[self.records.partition_point(|record| &record.key[..] < key)..]
    }
}

impl Inputs {
    pub(super) fn new(position: Position) -> Self {
        Self { position, parts: Vec::new(), services: Vec::new() }
    }

    /// Returns the inputs that an entry would have if none of its keys existed.
    pub(super) fn empty(entry: &FileOptions) -> Self {
        let part = |target| Arc::new(TargetKeys::new(target, Vec::new()));
        let parts = targets(entry).into_iter().map(part).collect();
        Self { parts, ..Self::new(Position::default()) }
    }

    /// Adds the keys of the next target. Fails if the file may not read so much.
    pub(super) fn add(&mut self, part: Arc<TargetKeys>) -> Result<(), String> {
        self.parts.push(part);
        let keys = self.parts().map(|part| part.records.len()).sum();
        if exceed_limits(keys, self.parts().map(TargetKeys::bytes).sum()) {
            let keys = limits::TXN_READ_KEYS_MAX;
            let bytes = limits::TXN_READ_BYTES_MAX;
            return Err(format!("the file would read more than {keys} keys or {bytes} bytes"));
        }
        Ok(())
    }

    /// Returns a number that changes whenever one of the keys is set or deleted.
    pub(super) fn stamp(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        (self.position.cluster.0, self.position.epoch).hash(&mut hasher);
        self.parts().for_each(|part| part.stamp.hash(&mut hasher));
        hasher.finish()
    }

    pub(super) fn parts(&self) -> impl Iterator<Item = &TargetKeys> {
        self.parts.iter().map(Arc::as_ref)
    }

    pub(super) fn records(&self) -> impl Iterator<Item = &Record> {
        self.parts().flat_map(TargetKeys::records)
    }

    fn part_with(&self, key: &str) -> Option<&TargetKeys> {
        self.parts().find(|part| selects(&part.target, key.as_bytes()))
    }

    /// Returns the value of a key as bytes.
    pub(super) fn bytes(&self, key: &str) -> Option<&Bytes> {
        self.part_with(key)?.get(key.as_bytes())?.value.as_ref()
    }

    /// Returns the value of a key as text. Fails for a key that the entry does not list.
    pub(super) fn key(&self, key: &str) -> Result<Option<String>, String> {
        if self.part_with(key).is_none() {
            return Err(format!("the key {key:?} is neither in `keys` nor under `prefixes`"));
        }
        self.bytes(key).map(|value| text(key.as_bytes(), value)).transpose()
    }

    /// Returns the keys with a prefix in byte order. Fails for a prefix that the entry does not
    /// list.
    pub(super) fn keys(&self, prefix: &str) -> Result<Vec<Listed>, String> {
        let part = self.part_with(prefix).filter(|part| matches!(part.target, Target::Prefix(_)));
        let Some(part) = part else {
            return Err(format!("the prefix {prefix:?} is not under `prefixes`"));
        };
        let records = part.starting_at(prefix.as_bytes()).iter();
        let under = records.take_while(|record| record.key.starts_with(prefix.as_bytes()));
        under
            .map(|record| {
                let bytes = &record.key;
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
        let part = |target: Target| {
            let mut records: Vec<Record> = records.iter().map(record).collect();
            records.retain(|record| selects(&target, &record.key));
            records.sort_by(|one, other| one.key.cmp(&other.key));
            Arc::new(TargetKeys::new(target, records))
        };
        let parts = disjoint(targets.collect()).into_iter().map(part).collect();
        Self { parts, ..Self::new(Position::default()) }
    }
}

#[cfg(test)]
mod tests {
    use super::Inputs;

    #[test]
    fn a_key_counts_once_however_many_targets_select_it() {
        let records: &[(&str, &[u8])] = &[("a", b"1"), ("a/b/c", b"2"), ("b", b"3"), ("c", b"4")];
        let inputs = Inputs::given(&["c", "a/b/c", "b", "c", "a"], &["a/b/", "b", "a/"], records);
        let keys: Vec<_> = inputs.records().map(|record| record.key.clone()).collect();
        assert_eq!(keys, ["a", "a/b/c", "b", "c"]);
        for prefix in ["a/", "a/b/", "b"] {
            assert_eq!(inputs.keys(prefix).unwrap().len(), 1, "{prefix}");
        }
        assert!(inputs.keys("a").is_err() && inputs.keys("c").is_err());
    }
}
