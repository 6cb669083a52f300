//! Keeps a file system in memory, and knows which parts of it were synced.
//!
//! As in POSIX, data is durable only after an fsync of its file, and a name after an fsync of its
//! directory. The unsynced names of one directory are kept or lost together.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

use quorumd::base::Rng;

pub const PAGE: u64 = 4096;
pub const ROOT: u64 = 1;

/// What a power cut does to a page that was written and not synced.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Tearing {
    /// The page has its old or its new content.
    WholePages,
    /// The page can also contain garbage.
    GarbledPages,
}

/// A file has `length` and `pages`, and a directory has `names`.
#[derive(Clone, Default)]
pub struct Content {
    pub length: u64,
    pages: BTreeMap<u64, Arc<[u8; PAGE as usize]>>,
    pub names: BTreeMap<OsString, u64>,
}

#[derive(Clone, Default)]
pub struct Inode {
    /// The type and the permissions, as in stat(2).
    pub mode: u32,
    pub current: Content,
    durable: Content,
    unsynced_pages: BTreeSet<u64>,
    /// False if `current` and `durable` have the same pages, apart from their content.
    is_reallocated: bool,
}

/// Inodes by their numbers, which are never used twice.
#[derive(Clone)]
pub struct Files {
    pub inodes: BTreeMap<u64, Inode>,
    last_inode: u64,
}

impl Default for Files {
    fn default() -> Self {
        let root = Inode { mode: 0o040_755, ..Inode::default() };
        Self { inodes: BTreeMap::from([(ROOT, root)]), last_inode: ROOT }
    }
}

fn pages_of(offset: u64, length: u64) -> std::ops::Range<u64> {
    offset / PAGE..(offset + length).div_ceil(PAGE)
}

impl Inode {
    pub fn is_directory(&self) -> bool {
        self.mode & 0o170_000 == 0o040_000
    }

    pub fn used_pages(&self) -> u64 {
        self.current.pages.len() as u64
    }

    /// Returns how many pages a write to this range would allocate.
    pub fn missing_pages(&self, offset: u64, length: u64) -> u64 {
        pages_of(offset, length).filter(|at| !self.current.pages.contains_key(at)).count() as u64
    }

    pub fn read(&self, offset: u64, length: u64) -> Vec<u8> {
        let length = length.min(self.current.length.saturating_sub(offset));
        let mut bytes = Vec::new();
        for at in pages_of(offset, length) {
            let page = self.current.pages.get(&at);
            bytes.extend_from_slice(page.map_or(&[0; PAGE as usize], |page| &**page));
        }
        bytes.drain(..bytes.len().min((offset % PAGE) as usize));
        bytes.truncate(length as usize);
        bytes
    }

    pub fn write(&mut self, mut offset: u64, mut bytes: &[u8]) {
        self.allocate(offset, bytes.len() as u64);
        self.current.length = self.current.length.max(offset + bytes.len() as u64);
        while !bytes.is_empty() {
            let (at, start) = (offset / PAGE, (offset % PAGE) as usize);
            let (part, rest) = bytes.split_at(bytes.len().min(PAGE as usize - start));
            let page = Arc::make_mut(self.current.pages.get_mut(&at).unwrap());
            page[start..start + part.len()].copy_from_slice(part);
            self.unsynced_pages.insert(at);
            (offset, bytes) = (offset + part.len() as u64, rest);
        }
    }

    /// Allocates pages, and leaves the length as it is.
    pub fn allocate(&mut self, offset: u64, length: u64) {
        self.is_reallocated |= self.missing_pages(offset, length) > 0;
        let zeros = Arc::new([0; PAGE as usize]);
        for at in pages_of(offset, length) {
            self.current.pages.entry(at).or_insert_with(|| zeros.clone());
        }
    }

    pub fn set_length(&mut self, length: u64) {
        self.is_reallocated = true;
        if length <= self.current.length {
            self.current.pages.split_off(&length.div_ceil(PAGE));
        }
        self.unsynced_pages.split_off(&length.div_ceil(PAGE));
        if let Some(last) = self.current.pages.get_mut(&(length / PAGE)) {
            Arc::make_mut(last)[(length % PAGE) as usize..].fill(0);
        }
        self.current.length = length;
    }

    pub fn sync(&mut self) {
        let written = std::mem::take(&mut self.unsynced_pages);
        if std::mem::take(&mut self.is_reallocated) || self.is_directory() {
            self.durable = self.current.clone();
        }
        self.durable.length = self.current.length;
        self.durable.pages.extend(written.iter().map(|at| (*at, self.current.pages[at].clone())));
    }

    fn cut_power(&mut self, rng: &mut Rng, tearing: Tearing) {
        let (old, new) = (&self.durable, &self.current);
        let mut kept = if rng.chance(1, 3) { new.clone() } else { old.clone() };
        for &at in self.unsynced_pages.range(..kept.length.div_ceil(PAGE)) {
            let page = match rng.below(4) {
                0 if tearing == Tearing::GarbledPages => {
                    Some(Arc::new(std::array::from_fn(|_| rng.next_u64() as u8)))
                }
                1 => new.pages.get(&at).cloned(),
                _ => old.pages.get(&at).cloned(),
            };
            kept.pages.remove(&at);
            kept.pages.extend(page.map(|page| (at, page)));
        }
        self.current = kept;
        self.unsynced_pages.clear();
        self.set_length(self.current.length);
        self.sync();
    }
}

impl Files {
    pub fn find(&self, directory: u64, name: &OsStr) -> Option<u64> {
        self.inodes.get(&directory)?.current.names.get(name).copied()
    }

    pub fn create(&mut self, directory: u64, name: &OsStr, mode: u32) -> Option<u64> {
        self.last_inode += 1;
        self.inodes.get_mut(&directory)?.current.names.insert(name.to_owned(), self.last_inode);
        self.inodes.insert(self.last_inode, Inode { mode, ..Inode::default() });
        Some(self.last_inode)
    }

    pub fn read_path(&self, path: &Path) -> Option<Vec<u8>> {
        let inode = path.iter().try_fold(ROOT, |directory, name| self.find(directory, name))?;
        Some(self.inodes[&inode].read(0, u64::MAX))
    }

    /// Writes a file, or a directory with all its content, to a real file system.
    pub fn export(&self, inode: u64, path: &Path) {
        let inode = &self.inodes[&inode];
        if inode.is_directory() {
            fs::create_dir(path).unwrap();
            for (name, child) in &inode.current.names {
                self.export(*child, &path.join(name));
            }
        } else {
            fs::write(path, inode.read(0, u64::MAX)).unwrap();
        }
        fs::set_permissions(path, Permissions::from_mode(inode.mode)).unwrap();
    }

    /// Loses some of what was not synced, and frees the files that no longer have a name.
    pub fn cut_power(&mut self, rng: &mut Rng, tearing: Tearing) {
        let (mut old, mut named) = (std::mem::take(&mut self.inodes), vec![ROOT]);
        while let Some(number) = named.pop() {
            let Some(mut inode) = old.remove(&number) else { continue };
            inode.cut_power(rng, tearing);
            named.extend(inode.current.names.values());
            self.inodes.insert(number, inode);
        }
    }

    /// Goes back to an earlier copy, all of which is durable then.
    pub fn restore(&mut self, copy: Self) {
        self.inodes = copy.inodes;
        self.last_inode = self.last_inode.max(copy.last_inode);
        self.inodes.values_mut().for_each(Inode::sync);
    }

    /// Removes a name from the root directory, for good.
    pub fn remove(&mut self, name: &OsStr) {
        let root = self.inodes.get_mut(&ROOT).unwrap();
        root.current.names.remove(name);
        root.sync();
    }

    pub fn erase(&mut self) {
        self.inodes = Self::default().inodes;
    }
}

#[test]
fn a_power_cut_keeps_what_was_synced_and_can_lose_the_rest() {
    let mut outcomes = BTreeSet::new();
    for seed in 0..200 {
        let mut files = Files::default();
        let synced = files.create(ROOT, "synced".as_ref(), 0o100_600).unwrap();
        files.inodes.get_mut(&ROOT).unwrap().sync();
        files.create(ROOT, "unsynced".as_ref(), 0o100_600);
        let file = files.inodes.get_mut(&synced).unwrap();
        file.write(0, &[1; 2 * PAGE as usize]);
        file.sync();
        file.write(PAGE + 7, &[2]);
        files.cut_power(&mut Rng::new(seed), Tearing::GarbledPages);
        let bytes = files.read_path(Path::new("synced")).unwrap();
        assert_eq!(bytes[..PAGE as usize], [1; PAGE as usize]);
        outcomes.insert(match bytes[PAGE as usize + 5..][..4] {
            [1, 1, 1, 1] => "old",
            [1, 1, 2, 1] => "new",
            _ => "garbled",
        });
        outcomes.insert(files.find(ROOT, "unsynced".as_ref()).map_or("no name", |_| "name"));
    }
    assert_eq!(outcomes, BTreeSet::from(["garbled", "name", "new", "no name", "old"]));
}
