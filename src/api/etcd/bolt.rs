//! Writes keys as the database of an etcd that has just been compacted: a file of bbolt, version 2.
//!
//! ```text
//! page  0, 1   2           3         4               5 ...
//!       meta   free list   buckets   bucket "meta"   bucket "key": leaves, branches, root
//! ```
//!
//! A node of a tree has a header, a table with one element for each item, and the items. It takes
//! as many pages as it needs. The bucket "key" maps revisions to records.

use bytes::{BufMut, Bytes};
use prost::Message;

use crate::base::Revision;
use crate::state::Record;
use crate::wire::{BOLT_MAGIC, BOLT_PAGE_BYTES};

use super::keys::key_value;

const HEADER_BYTES: usize = 16;
const ELEMENT_BYTES: usize = 16;
const REVISION_BYTES: usize = 17;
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
    revision: Revision,
) -> impl Iterator<Item = Bytes> + Send {
    records.sort_by_key(|record| record.mod_revision);
    let (mut leaves, mut level, mut next_page) = (Vec::new(), Items::new(), FIRST_LEAF_PAGE);
    let mut end = 0;
    while end < records.len() || leaves.is_empty() {
        let (start, mut bytes) = (end, HEADER_BYTES);
        while end < records.len() && bytes < LEAF_BYTES {
            bytes += ELEMENT_BYTES + REVISION_BYTES + key_value(&records[end]).encoded_len();
            end += 1;
        }
        let first = records.get(start).map_or(revision, |record| record.mod_revision);
        level.push((revision_key(first, start), Item::Child(next_page)));
        leaves.push((next_page, start..end));
        next_page += bytes.div_ceil(BOLT_PAGE_BYTES) as u64;
    }
    let branches = branches(level, next_page);
    let pages = next_page + branches.len() as u64;
    let root = if branches.is_empty() { FIRST_LEAF_PAGE } else { pages - 1 };
    let buckets =
        [("key".into(), Item::Bucket(root)), ("meta".into(), Item::Bucket(META_BUCKET_PAGE))];
    let compacted = [("finishedCompactRev".into(), Item::Value(revision_key(revision, 0)))];
    let head = [
        meta(0, pages),
        meta(1, pages),
        node(FREE_LIST_PAGE, FREE_LIST, &[]),
        node(BUCKETS_PAGE, LEAF, &buckets),
        node(META_BUCKET_PAGE, LEAF, &compacted),
    ];
    let leaves = leaves.into_iter().map(move |(page, range)| {
        let item = |at: usize| {
            let value = key_value(&records[at]).encode_to_vec();
            (revision_key(records[at].mod_revision, at), Item::Value(value))
        };
        node(page, LEAF, &range.map(item).collect::<Items>())
    });
    head.into_iter().chain(leaves).chain(branches)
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
    let (mut table, mut data) = (Vec::new(), Vec::new());
    for (key, item) in items {
        let distance = items.len() * ELEMENT_BYTES - table.len() + data.len();
        let (distance, key_bytes) = (distance as u32, key.len() as u32);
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
    let (version, flags, sequence, transaction) = (2, 0, 0, id);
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
