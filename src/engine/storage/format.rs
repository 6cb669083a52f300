//! Encodes the *facts* of both files: single values, each with its own key, such as identity, boot
//! and cut.
//!
//! `wire/` encodes entries, hard state and rows. `raft_log.rs` and `state_rows.rs` decide where all
//! of them are stored. `docs/internals/formats.md` describes every byte.

use quorumd_base::{Boot, Index, NodeId, Term};
use redb::{ReadableTable, TableDefinition, WriteTransaction};

use super::StorageError;
use super::backend::FileMonitor;
use crate::raft::Membership;
use crate::wire::{WireError, decode_membership, encode_membership, open_bytes, seal_bytes};

/// The unit in which the kernel writes a file, and the sector of most disks. A power cut during a
/// write can garble the whole page, including the bytes that the write does not change.
pub(super) const PAGE_BYTES: u64 = 4096;

/// The table with the facts of `state.redb`. An ordinary save does not change it.
pub(super) const FACTS: TableDefinition<&[u8], &[u8]> = TableDefinition::new("facts");

/// Only in state.redb: the kind of the file, as a text that the command `strings` shows, and its
/// version.
pub(super) const KEY_FORMAT: &[u8] = &[0];
/// The identity of the node to which the file belongs.
pub(super) const KEY_IDENTITY: &[u8] = &[1];
/// The number of starts of the data directory. This fact and those below are only in raft.log,
/// except for [`KEY_INSTALLED`].
pub(super) const KEY_BOOT: &[u8] = &[2];
/// The identity of the cluster, once it is known.
pub(super) const KEY_GENESIS: &[u8] = &[3];
/// The point after which the log begins.
pub(super) const KEY_CUT: &[u8] = &[4];
/// The mark of a peer: the highest boot, term and entry that the peer has acknowledged. The key is
/// this byte and the node id, big-endian.
pub(super) const KEY_MARK: u8 = 5;

/// Only in state.redb, and only from the installation of a snapshot to the next save: the point
/// after which the log must begin. If the log in raft.log begins earlier, the next start corrects
/// that.
pub(super) const KEY_INSTALLED: &[u8] = &[6];
/// Term, vote and commit index.
pub(super) const KEY_HARD_STATE: &[u8] = &[7];
/// Not a fact: entries for the log, which replace all its entries from the first index on.
pub(super) const KEY_ENTRIES: &[u8] = &[8];
/// Not a fact: removes all entries from the log.
pub(super) const KEY_EMPTIED: &[u8] = &[9];

const FORMAT_VERSION: u32 = 1;
const FACT_VERSION: u8 = 1;

/// The identity of a data directory. It is made with the directory and never changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// A random number, drawn when the directory was made.
    pub node: NodeId,
    /// The node's name in the configuration, for people.
    pub name: String,
    /// The cluster's name in the configuration.
    pub cluster_name: String,
}

/// The point after which the log begins. The saved state contains all entries up to this point.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogCut {
    /// The index of the last entry that was cut from the log; zero if none was.
    pub index: Index,
    /// The term of that entry.
    pub term: Term,
    /// The configuration that applies after that entry; `None` for the first configuration of the
    /// cluster (`Genesis`).
    pub membership: Option<Membership>,
}

/// The highest boot, term and entry that a peer has acknowledged. A peer that claims less later was
/// rolled back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PeerMark {
    /// The incarnation of the peer.
    pub node: NodeId,
    /// The highest known boot.
    pub boot: Boot,
    /// The highest known term.
    pub term: Term,
    /// The term of its last durable entry.
    pub last_term: Term,
    /// The index of its last durable entry.
    pub last_index: Index,
}

/// Returns true if the file of the transaction has just been made. Errors if it is a file of
/// another kind.
pub(super) fn is_new_file(
    monitor: &FileMonitor,
    transaction: &WriteTransaction,
) -> Result<bool, StorageError> {
    let tables = transaction.list_tables().map_err(|error| monitor.error(error))?;
    if tables.count() == 0 {
        return Ok(true);
    }
    let facts = transaction.open_table(FACTS).map_err(|_| other_format(monitor.file()))?;
    let format = facts.get(KEY_FORMAT).map_err(|error| monitor.error(error))?;
    let Some(format) = format else {
        return Err(other_format(monitor.file()));
    };
    check_format(monitor.file(), format.value())?;
    Ok(false)
}

/// Checks a value that [`encode_format`] made. Errors if the file is of another kind or version.
pub(super) fn check_format(file: &'static str, format: &[u8]) -> Result<(), StorageError> {
    let Some(version) = format.strip_prefix(marker(file).as_bytes()) else {
        return Err(other_format(file));
    };
    if version == FORMAT_VERSION.to_le_bytes() {
        return Ok(());
    }
    let what = match version.try_into().map(u32::from_le_bytes) {
        Ok(version) => format!(
            "its format version is {version}, and this program supports {FORMAT_VERSION}; start \
             the version of quorumd that wrote it, or a newer one"
        ),
        Err(_) => "its format version is unreadable".to_owned(),
    };
    Err(StorageError::Format { file, what })
}

fn other_format(file: &'static str) -> StorageError {
    let what = "another program wrote it; set `data_dir` to another directory".to_owned();
    StorageError::Format { file, what }
}

/// Returns the text that every complete file of this name contains.
pub(super) fn marker(file: &str) -> String {
    format!("quorumd {file} format ")
}

/// Returns the value of [`KEY_FORMAT`].
pub(super) fn encode_format(file: &str) -> Vec<u8> {
    let mut bytes = marker(file).into_bytes();
    bytes.extend_from_slice(&FORMAT_VERSION.to_le_bytes());
    bytes
}

pub(super) fn encode_identity(identity: &Identity) -> Vec<u8> {
    let mut content = identity.node.0.to_le_bytes().to_vec();
    for text in [&identity.name, &identity.cluster_name] {
        let length = u16::try_from(text.len()).expect("names are checked by the configuration");
        content.extend_from_slice(&length.to_le_bytes());
        content.extend_from_slice(text.as_bytes());
    }
    seal_bytes(FACT_VERSION, KEY_IDENTITY, &content)
}

pub(super) fn decode_identity(sealed: &[u8]) -> Result<Identity, WireError> {
    let mut content = open_bytes(FACT_VERSION, KEY_IDENTITY, sealed)?;
    let node = NodeId(number(&mut content)?);
    let name = text(&mut content)?;
    let cluster_name = text(&mut content)?;
    expect_end(content)?;
    Ok(Identity { node, name, cluster_name })
}

pub(super) fn encode_boot(boot: Boot) -> Vec<u8> {
    seal_bytes(FACT_VERSION, KEY_BOOT, &boot.0.to_le_bytes())
}

pub(super) fn decode_boot(sealed: &[u8]) -> Result<Boot, WireError> {
    let mut content = open_bytes(FACT_VERSION, KEY_BOOT, sealed)?;
    let boot = Boot(number(&mut content)?);
    expect_end(content)?;
    Ok(boot)
}

/// Encodes a cut for `key`, which is [`KEY_CUT`] or [`KEY_INSTALLED`].
pub(super) fn encode_cut(key: &[u8], cut: &LogCut) -> Vec<u8> {
    let mut content = cut.index.0.to_le_bytes().to_vec();
    content.extend_from_slice(&cut.term.0.to_le_bytes());
    if let Some(membership) = &cut.membership {
        content.extend_from_slice(&encode_membership(membership));
    }
    seal_bytes(FACT_VERSION, key, &content)
}

pub(super) fn decode_cut(key: &[u8], sealed: &[u8]) -> Result<LogCut, WireError> {
    let mut content = open_bytes(FACT_VERSION, key, sealed)?;
    let index = Index(number(&mut content)?);
    let term = Term(number(&mut content)?);
    let membership = if content.is_empty() { None } else { Some(decode_membership(content)?) };
    Ok(LogCut { index, term, membership })
}

pub(super) fn mark_key(node: NodeId) -> Vec<u8> {
    let mut key = vec![KEY_MARK];
    key.extend_from_slice(&node.0.to_be_bytes());
    key
}

pub(super) fn encode_mark(mark: &PeerMark) -> Vec<u8> {
    let numbers = [mark.boot.0, mark.term.0, mark.last_term.0, mark.last_index.0];
    let content: Vec<u8> = numbers.iter().flat_map(|number| number.to_le_bytes()).collect();
    seal_bytes(FACT_VERSION, &mark_key(mark.node), &content)
}

pub(super) fn decode_mark(key: &[u8], sealed: &[u8]) -> Result<PeerMark, WireError> {
    let mut content = open_bytes(FACT_VERSION, key, sealed)?;
    let node = match key.split_first() {
        Some((&KEY_MARK, node)) => node.try_into().map_err(|_| WireError::Truncated)?,
        _ => return Err(WireError::UnknownKind("fact")),
    };
    let mark = PeerMark {
        node: NodeId(u64::from_be_bytes(node)),
        boot: Boot(number(&mut content)?),
        term: Term(number(&mut content)?),
        last_term: Term(number(&mut content)?),
        last_index: Index(number(&mut content)?),
    };
    expect_end(content)?;
    Ok(mark)
}

fn number(content: &mut &[u8]) -> Result<u64, WireError> {
    let (number, rest) = content.split_first_chunk().ok_or(WireError::Truncated)?;
    *content = rest;
    Ok(u64::from_le_bytes(*number))
}

fn text(content: &mut &[u8]) -> Result<String, WireError> {
    let (length, rest) = content.split_first_chunk().ok_or(WireError::Truncated)?;
    let length = usize::from(u16::from_le_bytes(*length));
    let (text, rest) = rest.split_at_checked(length).ok_or(WireError::Truncated)?;
    *content = rest;
    String::from_utf8(text.to_vec()).map_err(|_| WireError::Malformed("a name is not UTF-8"))
}

fn expect_end(content: &[u8]) -> Result<(), WireError> {
    if content.is_empty() { Ok(()) } else { Err(WireError::Malformed("bytes after the end")) }
}
