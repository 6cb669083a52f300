//! Serves the files of a disk to the kernel. The kernel caches nothing, so that a power cut needs
//! no new mount.

use std::ffi::OsStr;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use fuser::{
    BsdFileFlags, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation,
    INodeNo, LockOwner, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate, ReplyData,
    ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyOpen, ReplyStatfs, ReplyWrite, Request, TimeOrNow,
    WriteFlags,
};

use super::disk::{Device, USUAL_FREE_BYTES};
use super::files::{Inode, PAGE};

const NO_CACHE: &Duration = &Duration::ZERO;
const UNCACHED: FopenFlags = FopenFlags::FOPEN_DIRECT_IO;

pub(super) struct Fuse(pub Arc<Device>);

fn kind(inode: &Inode) -> FileType {
    if inode.is_directory() { FileType::Directory } else { FileType::RegularFile }
}

fn finish(reply: ReplyEmpty, result: Result<(), Errno>) {
    match result {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(error),
    }
}

impl Fuse {
    fn with<T>(&self, inode: INodeNo, work: impl FnOnce(&mut Inode) -> T) -> Result<T, Errno> {
        self.0.lock().files.inodes.get_mut(&inode.0).map(work).ok_or(Errno::ENOENT)
    }

    fn attributes(&self, number: Option<u64>) -> Result<FileAttr, Errno> {
        let ino = INodeNo(number.ok_or(Errno::ENOENT)?);
        self.with(ino, |inode| FileAttr {
            ino,
            size: inode.current.length,
            blocks: inode.used_pages() * PAGE / 512,
            atime: UNIX_EPOCH,
            mtime: UNIX_EPOCH,
            ctime: UNIX_EPOCH,
            crtime: UNIX_EPOCH,
            kind: kind(inode),
            perm: inode.mode as u16 & 0o7777,
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            blksize: PAGE as u32,
            flags: 0,
        })
    }

    fn reply_entry(&self, number: Option<u64>, reply: ReplyEntry) {
        match self.attributes(number) {
            Ok(attributes) => reply.entry(NO_CACHE, &attributes, Generation(0)),
            Err(error) => reply.error(error),
        }
    }

    fn reserve(&self, inode: INodeNo, offset: u64, length: u64) -> Result<(), Errno> {
        let needed = self.with(inode, |inode| inode.missing_pages(offset, length))?;
        let mut state = self.0.lock();
        state.has_run_full |= needed > state.free_pages;
        state.free_pages = state.free_pages.checked_sub(needed).ok_or(Errno::ENOSPC)?;
        Ok(())
    }

    fn remove_name(&self, directory: INodeNo, name: &OsStr) -> Result<u64, Errno> {
        self.with(directory, |it| it.current.names.remove(name))?.ok_or(Errno::ENOENT)
    }

    fn add_name(&self, directory: INodeNo, name: &OsStr, inode: u64) -> Result<(), Errno> {
        self.with(directory, |it| it.current.names.insert(name.to_owned(), inode)).map(drop)
    }
}

// The parameters that are not used would take most of this file on lines of their own.
#[rustfmt::skip]
impl Filesystem for Fuse {
    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let number = self.0.lock().files.find(parent.0, name);
        self.reply_entry(number, reply);
    }

    fn getattr(&self, _: &Request, inode: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        match self.attributes(Some(inode.0)) {
            Ok(attributes) => reply.attr(NO_CACHE, &attributes),
            Err(error) => reply.error(error),
        }
    }

    fn setattr(
        &self, request: &Request, number: INodeNo, mode: Option<u32>, _: Option<u32>,
        _: Option<u32>, size: Option<u64>, _: Option<TimeOrNow>, _: Option<TimeOrNow>,
        _: Option<SystemTime>, _: Option<FileHandle>, _: Option<SystemTime>, _: Option<SystemTime>,
        _: Option<SystemTime>, _: Option<BsdFileFlags>, _: bool, reply: ReplyAttr,
    ) {
        self.0.until_thawed();
        let changed = self.with(number, |inode| {
            inode.mode = mode.unwrap_or(inode.mode);
            if let Some(size) = size {
                inode.set_length(size);
            }
        });
        match changed {
            Ok(()) => self.getattr(request, number, None, reply),
            Err(error) => reply.error(error),
        }
    }

    fn mkdir(
        &self, _: &Request, parent: INodeNo, name: &OsStr, mode: u32, _: u32, _: Owner,
        reply: ReplyEntry,
    ) {
        self.0.until_thawed();
        let number = self.0.lock().files.create(parent.0, name, mode | 0o040_000);
        self.reply_entry(number, reply);
    }

    fn create(
        &self, _: &Request, parent: INodeNo, name: &OsStr, mode: u32, _: u32, _: i32, _: bool,
        _: Owner, reply: ReplyCreate,
    ) {
        self.0.until_thawed();
        let number = self.0.lock().files.create(parent.0, name, mode);
        match self.attributes(number) {
            Ok(it) => reply.created(NO_CACHE, &it, Generation(0), FileHandle(0), UNCACHED),
            Err(error) => reply.error(error),
        }
    }

    fn link(&self, _: &Request, inode: INodeNo, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        self.0.until_thawed();
        self.reply_entry(self.add_name(parent, name, inode.0).ok().map(|()| inode.0), reply);
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        self.0.until_thawed();
        finish(reply, self.remove_name(parent, name).map(drop));
    }

    fn rmdir(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let directory = INodeNo(self.0.lock().files.find(parent.0, name).unwrap_or_default());
        match self.with(directory, |it| it.current.names.is_empty()) {
            Ok(false) => reply.error(Errno::ENOTEMPTY),
            _ => self.unlink(request, parent, name, reply),
        }
    }

    fn rename(
        &self, _: &Request, from: INodeNo, name: &OsStr, to: INodeNo, new_name: &OsStr,
        _: RenameFlags, _: Option<Owner>, reply: ReplyEmpty,
    ) {
        self.0.until_thawed();
        let number = self.0.lock().files.find(from.0, name).ok_or(Errno::ENOENT);
        let added = number.and_then(|number| self.add_name(to, new_name, number));
        finish(reply, added.and_then(|()| self.remove_name(from, name).map(drop)));
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        reply.opened(FileHandle(0), UNCACHED);
    }

    fn read(
        &self, _: &Request, inode: INodeNo, _: FileHandle, offset: u64, size: u32, _: OpenFlags,
        _: Option<LockOwner>, reply: ReplyData,
    ) {
        match self.with(inode, |inode| inode.read(offset, size.into())) {
            Ok(bytes) => reply.data(&bytes),
            Err(error) => reply.error(error),
        }
    }

    fn write(
        &self, _: &Request, inode: INodeNo, _: FileHandle, offset: u64, bytes: &[u8],
        _: WriteFlags, _: OpenFlags, _: Option<LockOwner>, reply: ReplyWrite,
    ) {
        self.0.until_thawed();
        let reserved = self.reserve(inode, offset, bytes.len() as u64);
        match reserved.and_then(|()| self.with(inode, |inode| inode.write(offset, bytes))) {
            Ok(()) => reply.written(bytes.len() as u32),
            Err(error) => reply.error(error),
        }
    }

    fn fallocate(
        &self, _: &Request, inode: INodeNo, _: FileHandle, offset: u64, length: u64, mode: i32,
        reply: ReplyEmpty,
    ) {
        self.0.until_thawed();
        if mode != nix::libc::FALLOC_FL_KEEP_SIZE {
            return reply.error(Errno::EOPNOTSUPP);
        }
        let reserved = self.reserve(inode, offset, length);
        finish(reply, reserved.and_then(|()| self.with(inode, |it| it.allocate(offset, length))));
    }

    fn fsync(&self, _: &Request, inode: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.0.begin_sync(inode.0, reply);
    }

    fn fsyncdir(&self, _: &Request, inode: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.0.begin_sync(inode.0, reply);
    }

    fn readdir(
        &self, _: &Request, directory: INodeNo, _: FileHandle, offset: u64,
        mut reply: ReplyDirectory,
    ) {
        let names = self.with(directory, |it| it.current.names.clone()).unwrap_or_default();
        for (next, (name, number)) in (1..).zip(names).skip(offset as usize) {
            let kind = self.with(INodeNo(number), |it| kind(it)).unwrap_or(FileType::RegularFile);
            if reply.add(INodeNo(number), next, kind, name) {
                break;
            }
        }
        reply.ok();
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        let (all, free) = (USUAL_FREE_BYTES / PAGE, self.0.lock().free_pages);
        reply.statfs(all, free, free, all, all, PAGE as u32, 255, PAGE as u32);
    }
}
