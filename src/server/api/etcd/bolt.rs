//! Writes keys as the database of an etcd that has just been compacted: a file of bbolt, version 2.
//!
//! ```text
//! page  0, 1   2           3         4               5 ...
//!       meta   free list   buckets   bucket "meta"   buckets "key" and "lease"
//! ```
//!
//! A node of a tree has a header, a table with one element for each item, and the items. It takes
//! as many pages as it needs. The bucket "key" maps revisions to records, and "lease" ids to
//! leases. Each of them has its leaves, then its branches, then its root.

use bytes::{BufMut, Bytes};
use prost::Message;
use quorumd_base::Revision;
use quorumd_engine::state::Record;
use quorumd_engine::wire::{BOLT_MAGIC, BOLT_PAGE_BYTES};

use super::keys::key_value;
use super::wire::messages::StoredLease;

const HEADER_BYTES: usize = 16;
const ELEMENT_BYTES: usize = 16;
/// Size from which a leaf takes no further record.
const LEAF_BYTES: usize = 8 * BOLT_PAGE_BYTES;
const CHILDREN_MAX: usize = 100;

const BRANCH: u16 = 0x01;
const LEAF: u16 = 0x02;
const META: u16 = 0x04;
const FREE_LIST: u16 = 0x10;

const FREE_LIST_PAGE: u64 = 2;
const BUCKETS_PAGE: u64 = 3;
const META_BUCKET_PAGE: u64 = 4;
const FIRST_LEAF_PAGE: u64 = 5;

/// What a key in a node leads to.
enum Item {
    Value(Vec<u8>),
    /// The page of a bucket's root.
    Bucket(u64),
    /// The page of a node, of which this key is the first.
    Child(u64),
}

type Items = Vec<(Vec<u8>, Item)>;

/// Returns the file in parts. Each leaf is encoded when it is needed.
pub(super) fn database(
    mut records: Vec<Record>,
    leases: Vec<StoredLease>,
    revision: Revision,
) -> impl Iterator<Item = Bytes> + Send {
    records.sort_by_key(|record| record.mod_revision);
    let (keys_root, next_page, keys) = tree(FIRST_LEAF_PAGE, records.len(), move |at| {
        (revision_key(records[at].mod_revision, at), key_value(&records[at]))
    });
    let (leases_root, pages, leases) = tree(next_page, leases.len(), move |at| {
        (leases[at].ID.to_be_bytes().to_vec(), leases[at].clone())
    });
    let buckets = [("key", keys_root), ("lease", leases_root), ("meta", META_BUCKET_PAGE)]
        .map(|(name, root)| (name.into(), Item::Bucket(root)));
    let compacted = [("finishedCompactRev".into(), Item::Value(revision_key(revision, 0)))];
    let head = [
        meta(0, pages),
        meta(1, pages),
        node(FREE_LIST_PAGE, FREE_LIST, &[]),
        node(BUCKETS_PAGE, LEAF, &buckets),
        node(META_BUCKET_PAGE, LEAF, &compacted),
    ];
    head.into_iter().chain(keys).chain(leases)
}

/// Lays out a bucket with `count` entries in key order. Returns the page of its root, the first
/// page behind it, and its nodes.
fn tree<M: Message>(
    first_page: u64,
    count: usize,
    entry: impl Fn(usize) -> (Vec<u8>, M) + Send,
) -> (u64, u64, impl Iterator<Item = Bytes> + Send) {
    let mut leaves = Vec::new();
    let mut level = Items::new();
    let mut next_page = first_page;
    let mut end = 0;
    while end < count || leaves.is_empty() {
        let start = end;
        let mut bytes = HEADER_BYTES;
        while end < count && bytes < LEAF_BYTES {
            let (key, value) = entry(end);
            bytes += ELEMENT_BYTES + key.len() + value.encoded_len();
            if end == start {
                level.push((key, Item::Child(next_page)));
            }
            end += 1;
        }

        leaves.push((next_page, start..end));
        next_page += bytes.div_ceil(BOLT_PAGE_BYTES) as u64;
    }

    let branches = branches(level, next_page);
    let end_page = next_page + branches.len() as u64;
    let root = if branches.is_empty() { first_page } else { end_page - 1 };

    // Each leaf is encoded only when it is read, so the leaves are never all in memory.
    let leaves = leaves.into_iter().map(move |(page, range)| {
        let items = range.map(&entry).map(|(key, value)| (key, Item::Value(value.encode_to_vec())));
        node(page, LEAF, &items.collect::<Items>())
    });
    (root, end_page, leaves.chain(branches))
}

/// Returns the nodes above `level`, of one page each, with the root last.
fn branches(mut level: Items, first_page: u64) -> Vec<Bytes> {
    let mut nodes = Vec::new();
    while level.len() > 1 {
        let count = level.len().div_ceil(CHILDREN_MAX);
        // The children are spread evenly, because bbolt expects at least two in each branch.
        let parent = |at| {
            let children = &level[at * level.len() / count..(at + 1) * level.len() / count];
            let page = first_page + nodes.len() as u64;
            nodes.push(node(page, BRANCH, children));
            (children[0].0.clone(), Item::Child(page))
        };
        level = (0..count).map(parent).collect();
    }
    nodes
}

/// `number` keeps the changes of one revision apart.
fn revision_key(revision: Revision, number: usize) -> Vec<u8> {
    [&revision.get().to_be_bytes()[..], b"_", &(number as u64).to_be_bytes()].concat()
}

fn node(id: u64, kind: u16, items: &[(Vec<u8>, Item)]) -> Bytes {
    let mut table = Vec::new();
    let mut data = Vec::new();
    for (key, item) in items {
        let distance = items.len() * ELEMENT_BYTES - table.len() + data.len();
        let distance = distance as u32;
        let key_bytes = key.len() as u32;
        data.put_slice(key);
        let element = match item {
            Item::Value(value) => {
                data.put_slice(value);
                [0, distance, key_bytes, value.len() as u32]
            }
            Item::Bucket(root) => {
                // The upper half is the bucket's sequence number.
                data.put_u128_le(u128::from(*root));
                [1, distance, key_bytes, 16]
            }
            Item::Child(page) => [distance, key_bytes, *page as u32, (page >> 32) as u32],
        };
        table.extend(element.into_iter().flat_map(u32::to_le_bytes));
    }
    page(id, kind, items.len(), &[table, data].concat())
}

fn meta(id: u64, pages: u64) -> Bytes {
    let version = 2;
    let flags = 0;
    let sequence = 0;
    let transaction = id;
    let mut content =
        [BOLT_MAGIC, version, BOLT_PAGE_BYTES as u32, flags].map(u32::to_le_bytes).concat();
    content.extend(
        [BUCKETS_PAGE, sequence, FREE_LIST_PAGE, pages, transaction].map(u64::to_le_bytes).concat(),
    );
    let fnv_1a = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
    content.put_u64_le(content.iter().fold(0xcbf2_9ce4_8422_2325, fnv_1a));
    page(id, META, 0, &content)
}

fn page(id: u64, kind: u16, items: usize, content: &[u8]) -> Bytes {
    let pages = (HEADER_BYTES + content.len()).div_ceil(BOLT_PAGE_BYTES);
    let mut page = Vec::with_capacity(pages * BOLT_PAGE_BYTES);
    page.put_u64_le(id);
    page.put_u16_le(kind);
    page.put_u16_le(items as u16);
    page.put_u32_le(pages as u32 - 1);
    page.put_slice(content);
    page.resize(pages * BOLT_PAGE_BYTES, 0);
    page.into()
}
