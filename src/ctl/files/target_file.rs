//! Replaces a rendered file as a whole, never through a link, and never outside of its directory.
//!
//! Each directory on the way is opened from the one before by its plain name, without following
//! links. The file is created, renamed and removed relative to the last of these directories. So an
//! attacker who exchanges a directory for a link cannot redirect a write.
//!
//! For a plain name, `O_NOFOLLOW` or `O_EXCL` is enough. openat2(2) would need Linux 5.6.

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Component, Path, PathBuf};

use nix::unistd::{Group, User};
use quorumd_base::{limits, log};
use quorumd_support::os::random_u64;
use ring::digest::{SHA256, digest};
use rustix::fs::{
    AtFlags, Dir, FileType, Gid, Mode, OFlags, Stat, Uid, fchmod, fchown, fstat, fsync, linkat,
    open, openat, renameat, statat, unlinkat,
};
use rustix::io::Errno;

use super::acl::{self, Writer};
use super::options::FileOptions;

/// New content has the name `.NAME.quorumd-DIGITS` until it replaces the file NAME. The dot hides
/// it from patterns such as `conf.d/*.conf`.
const STAGED_MARK: &str = ".quorumd-";
/// Number of random hexadecimal digits in that name.
const STAGED_DIGITS: usize = 16;
/// During a [`Trial`], `.NAME.quorumd-previous` is the previous file. If there was none, the empty
/// file `.NAME.quorumd-absent` says so.
const PREVIOUS: &str = "previous";
const ABSENT: &str = "absent";
/// Other users cannot read a new file by default, because a key may hold a secret.
const NEW_MODE: u32 = 0o640;

/// Owner, group and mode of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ownership {
    pub(super) uid: u32,
    pub(super) gid: u32,
    pub(super) mode: u32,
}

/// An open directory and the name of one file in that directory.
#[derive(Debug)]
pub(super) struct Location {
    directory: OwnedFd,
    path: PathBuf,
    name: String,
}

/// A file as it is or as it should be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Found {
    pub(super) content: Vec<u8>,
    pub(super) ownership: Ownership,
    /// With an ACL, the group bits of the mode are only its mask. Without, the group gets them.
    /// A file that does not exist yet inherits the default ACL of its directory instead.
    pub(super) acl: Option<Vec<u8>>,
}

/// New content beside the file, complete and on disk. Dropping this removes the new content.
#[derive(Debug)]
pub(super) struct Staged<'a> {
    location: &'a Location,
    file: OwnedFd,
    name: String,
    replaced: bool,
}

/// A change of a file that can still be taken back. Dropping this brings the previous file back,
/// and [`Location::undo_trial`] does so after a crash.
#[derive(Debug)]
pub(super) struct Trial<'a>(&'a Location);

impl Ownership {
    /// Returns the ownership of a new file. Users may be created at any time, so each rendering
    /// looks them up again.
    pub(super) fn find(entry: &FileOptions) -> Result<Self, String> {
        let user = |name: &str| Ok(User::from_name(name)?.map(|user| user.uid.as_raw()));
        let group = |name: &str| Ok(Group::from_name(name)?.map(|group| group.gid.as_raw()));
        let uid = match &entry.owner {
            None => rustix::process::geteuid().as_raw(),
            Some(name) => find_id("user", name, user)?,
        };
        let gid = match &entry.group {
            None => rustix::process::getegid().as_raw(),
            Some(name) => find_id("group", name, group)?,
        };
        Ok(Self { uid, gid, mode: entry.mode.unwrap_or(NEW_MODE) })
    }

    /// Takes from the `replaced` file what the entry does not set.
    pub(super) fn keeping(self, replaced: Self, entry: &FileOptions) -> Self {
        Self {
            uid: if entry.owner.is_some() { self.uid } else { replaced.uid },
            gid: if entry.group.is_some() { self.gid } else { replaced.gid },
            mode: entry.mode.unwrap_or(replaced.mode & 0o777),
        }
    }

    /// Takes from `new` the owner and the group whose change costs nobody the right to read.
    pub(super) fn yielding_to(self, new: Self) -> Self {
        let is_public = self.mode & 0o004 != 0;
        let group_reads = self.mode & 0o040 != 0;
        Self {
            uid: if is_public || self.uid == 0 { new.uid } else { self.uid },
            gid: if is_public || !group_reads || self.gid == 0 { new.gid } else { self.gid },
            mode: self.mode,
        }
    }
}

/// Returns the id of a user or group, which is given by name or number.
fn find_id(
    what: &str,
    name: &str,
    look_up: impl Fn(&str) -> nix::Result<Option<u32>>,
) -> Result<u32, String> {
    if let Ok(id) = name.parse() {
        return Ok(id);
    }
    let found = look_up(name).map_err(|error| format!("cannot look up {what} {name}: {error}"))?;
    found.ok_or_else(|| format!("there is no {what} {name} on this host"))
}

impl Location {
    /// Opens the directories from `root` down to the file at `beneath`. `root` itself may be a
    /// link, because only the operator names it.
    ///
    /// Refuses a directory that can be changed by anybody but root, this process, and the owner and
    /// group of the file.
    pub(super) fn open(root: &Path, beneath: &Path, owner: &Ownership) -> Result<Self, String> {
        let path = root.join(beneath);
        let named = beneath.file_name().and_then(|name| name.to_str());
        let name = named.ok_or_else(|| format!("{} is no name of a file", path.display()))?;

        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let mut directory = open(root, flags, Mode::empty()).map_err(failed("open", root))?;
        let mut at = root.to_owned();
        check_writers(&directory, &at, owner)?;

        for part in beneath.parent().unwrap_or(Path::new("")).components() {
            if matches!(part, Component::ParentDir | Component::RootDir) {
                return Err(format!("{} is not beneath {}", path.display(), root.display()));
            }
            let part = part.as_os_str();
            at.push(part);
            let opened = openat(&directory, part, flags | OFlags::NOFOLLOW, Mode::empty());
            directory = opened.map_err(|error| match error {
                Errno::LOOP | Errno::NOTDIR => {
                    format!("{} is a link or no directory: links are not followed", at.display())
                }
                error => failed("open", &at)(error),
            })?;
            check_writers(&directory, &at, owner)?;
        }

        Ok(Self { directory, path, name: name.to_owned() })
    }

    /// Returns the ownership of a file that does not exist yet. Unless the entry sets a group, the
    /// file gets that of a setgid directory.
    pub(super) fn inherit(&self, new: Ownership, entry: &FileOptions) -> Result<Ownership, String> {
        let stat =
            fstat(&self.directory).map_err(failed("examine the directory of", &self.path))?;
        let inherits = entry.group.is_none() && stat.st_mode & Mode::SGID.bits() != 0;
        Ok(Ownership { gid: if inherits { stat.st_gid } else { new.gid }, ..new })
    }

    /// Reads the file. Returns `None` if there is none, and refuses anything but a regular file.
    pub(super) fn found(&self) -> Result<Option<Found>, String> {
        if !self.exists()? {
            return Ok(None);
        }
        // A device could replace the file at this point: NONBLOCK keeps `open` from blocking.
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = openat(&self.directory, &self.name, flags, Mode::empty())
            .map_err(failed("open", &self.path))?;
        let stat = fstat(&file).map_err(failed("examine", &self.path))?;
        self.check_kind(&stat)?;
        let acl = acl::read(&file).map_err(failed("read the ACL of", &self.path))?;
        let mut content = Vec::new();
        // A longer file differs from every rendered file, so that one more byte is enough.
        File::from(file)
            .take(limits::RENDERED_BYTES_MAX as u64 + 1)
            .read_to_end(&mut content)
            .map_err(|error| format!("cannot read {}: {error}", self.path.display()))?;
        let ownership =
            Ownership { uid: stat.st_uid, gid: stat.st_gid, mode: stat.st_mode & 0o7777 };
        Ok(Some(Found { content, ownership, acl }))
    }

    /// Writes new content beside the file, with owner and mode, and syncs the content to disk.
    pub(super) fn stage(&self, wanted: &Found) -> Result<Staged<'_>, String> {
        self.stage_as(self.hidden(&format!("{:016x}", random_u64())), wanted)
    }

    /// Like [`stage`](Self::stage), but as `.STEM.quorumd-DIGITS.SUFFIX`, for a check that tells
    /// the format by the suffix. Other content does without, because the patterns of some programs
    /// match hidden files too.
    pub(super) fn stage_with_suffix(&self, wanted: &Found) -> Result<Staged<'_>, String> {
        let (stem, suffix) = self.stem_and_suffix();
        self.stage_as(format!(".{stem}{STAGED_MARK}{:016x}{suffix}", random_u64()), wanted)
    }

    fn stem_and_suffix(&self) -> (&str, &str) {
        self.name.split_at(self.name.rfind('.').filter(|at| *at > 0).unwrap_or(self.name.len()))
    }

    fn hidden(&self, ending: &str) -> String {
        format!(".{}{STAGED_MARK}{ending}", self.name)
    }

    fn stage_as(&self, name: String, wanted: &Found) -> Result<Staged<'_>, String> {
        let replaces = self.exists()?;
        let path = self.path.with_file_name(&name);
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let file = openat(&self.directory, &name, flags, Mode::RUSR | Mode::WUSR)
            .map_err(failed("create", &path))?;
        let staged = Staged { location: self, file, name, replaced: false };
        if replaces {
            // Otherwise the mode would open the file to the users of the directory's default ACL.
            acl::remove(&staged.file).map_err(failed("remove the ACL of", &path))?;
        }
        staged.fill(wanted)?;
        Ok(staged)
    }

    /// Removes the file. Refuses anything but a regular file.
    pub(super) fn remove(&self) -> Result<(), String> {
        if self.exists()? {
            unlinkat(&self.directory, &self.name, AtFlags::empty())
                .map_err(failed("remove", &self.path))?;
            self.sync()?;
        }
        Ok(())
    }

    /// Saves the file as it is, before a change that may be taken back. `copy` stages a copy of the
    /// file, and is called if the file cannot get a second name (`fs.protected_hardlinks`).
    pub(super) fn begin_trial<'a>(
        &'a self,
        copy: impl FnOnce() -> Result<Staged<'a>, String>,
    ) -> Result<Trial<'a>, String> {
        let directory = &self.directory;
        let previous = self.hidden(PREVIOUS);
        if !self.exists()? {
            let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
            openat(directory, self.hidden(ABSENT), flags, Mode::RUSR)
                .map_err(failed("create a file beside", &self.path))?;
        } else if linkat(directory, &self.name, directory, &previous, AtFlags::empty()).is_err() {
            let copy = copy()?;
            renameat(directory, &copy.name, directory, &previous)
                .map_err(failed("save a copy of", &self.path))?;
        }
        let trial = Trial(self);
        self.sync().map(|()| trial)
    }

    /// Brings the previous file back, if a trial has begun and was not kept.
    pub(super) fn undo_trial(&self) -> Result<(), String> {
        let previous = self.hidden(PREVIOUS);
        if self.has(&previous) {
            renameat(&self.directory, &previous, &self.directory, &self.name)
                .or_else(|error| if error == Errno::BUSY { Ok(()) } else { Err(error) })
                .map_err(failed("restore", &self.path))?;
            self.sync()?;
        } else if self.has(&self.hidden(ABSENT)) {
            self.remove()?;
        }
        // A rename does nothing if both names are links to the same file (rename(2)).
        self.end_trial()
    }

    fn end_trial(&self) -> Result<(), String> {
        for name in [PREVIOUS, ABSENT].map(|ending| self.hidden(ending)) {
            if self.has(&name) {
                unlinkat(&self.directory, &name, AtFlags::empty())
                    .map_err(failed("remove", &self.path.with_file_name(&name)))?;
                self.sync()?;
            }
        }
        Ok(())
    }

    fn has(&self, name: &str) -> bool {
        statat(&self.directory, name, AtFlags::SYMLINK_NOFOLLOW).is_ok()
    }

    /// Removes new content of this file that a killed process left behind.
    pub(super) fn sweep(&self) -> Result<(), String> {
        let (stem, suffix) = self.stem_and_suffix();
        let forms = [(self.hidden(""), ""), (format!(".{stem}{STAGED_MARK}"), suffix)];
        for entry in Dir::read_from(&self.directory).map_err(failed("list", &self.path))? {
            let entry = entry.map_err(failed("list", &self.path))?;
            let Ok(name) = entry.file_name().to_str() else { continue };
            let mut middles =
                forms.iter().filter_map(|(begin, end)| name.strip_prefix(begin)?.strip_suffix(end));
            let is_staged = middles.any(|digits| {
                digits.len() == STAGED_DIGITS && digits.bytes().all(|it| it.is_ascii_hexdigit())
            });
            if is_staged {
                match unlinkat(&self.directory, name, AtFlags::empty()) {
                    Ok(()) | Err(Errno::NOENT | Errno::ISDIR) => {}
                    Err(error) => return Err(failed("remove", &self.path)(error)),
                }
            }
        }
        Ok(())
    }

    fn exists(&self) -> Result<bool, String> {
        match statat(&self.directory, &self.name, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(stat) => self.check_kind(&stat).map(|()| true),
            Err(Errno::NOENT) => Ok(false),
            Err(error) => Err(failed("examine", &self.path)(error)),
        }
    }

    fn check_kind(&self, stat: &Stat) -> Result<(), String> {
        let kind = match FileType::from_raw_mode(stat.st_mode) {
            FileType::RegularFile => return Ok(()),
            FileType::Symlink => "a symbolic link",
            FileType::Directory => "a directory",
            FileType::Fifo => "a pipe",
            FileType::Socket => "a socket",
            FileType::BlockDevice | FileType::CharacterDevice => "a device",
            FileType::Unknown => "of an unknown kind",
        };
        Err(format!("{} is {kind}: only a regular file is replaced", self.path.display()))
    }

    fn sync(&self) -> Result<(), String> {
        fsync(&self.directory).map_err(failed("sync the directory of", &self.path))
    }
}

impl Staged<'_> {
    /// Returns the path of the new content.
    pub(super) fn path(&self) -> PathBuf {
        self.location.path.with_file_name(&self.name)
    }

    /// Renames the new content over the file, and syncs the directory.
    pub(super) fn replace(mut self) -> Result<(), String> {
        let Location { directory, path, name } = self.location;
        self.location.exists()?;
        renameat(directory, &self.name, directory, name).map_err(|error| match error {
            Errno::BUSY => format!(
                "{} is itself a mount, which cannot be replaced: mount its directory instead",
                path.display()
            ),
            error => failed("replace", path)(error),
        })?;
        self.replaced = true;
        // Another process that may write here could have exchanged the new content.
        let ours = fstat(&self.file).map_err(failed("examine", path))?;
        let there =
            statat(directory, name, AtFlags::SYMLINK_NOFOLLOW).map_err(failed("examine", path))?;
        if (ours.st_dev, ours.st_ino) != (there.st_dev, there.st_ino) {
            return Err(format!("another process exchanged {} during the write", path.display()));
        }
        self.location.sync()
    }

    fn fill(&self, wanted: &Found) -> Result<(), String> {
        let path = self.path();
        let write = || File::from(self.file.try_clone()?).write_all(&wanted.content);
        write().map_err(|error| format!("cannot write {}: {error}", path.display()))?;
        let stat = fstat(&self.file).map_err(failed("examine", &path))?;
        let other = |wanted: u32, has: u32| (wanted != has).then_some(wanted);
        let uid = other(wanted.ownership.uid, stat.st_uid).map(Uid::from_raw);
        let gid = other(wanted.ownership.gid, stat.st_gid).map(Gid::from_raw);
        if uid.is_some() || gid.is_some() {
            fchown(&self.file, uid, gid).map_err(|error| {
                let Ownership { uid, gid, .. } = wanted.ownership;
                format!(
                    "cannot give {} to user {uid} and group {gid}: {error}; allow the service \
                     CAP_CHOWN and CAP_FOWNER, or set `owner` and `group` to its own",
                    self.location.path.display()
                )
            })?;
        }
        if let Some(wanted) = &wanted.acl {
            acl::set(&self.file, wanted).map_err(failed("set the ACL of", &path))?;
        }
        // The mode comes last, because a change of owner may clear bits of the mode (chown(2)).
        fchmod(&self.file, Mode::from_raw_mode(wanted.ownership.mode))
            .map_err(failed("set the mode of", &path))?;
        fsync(&self.file).map_err(failed("sync", &path))
    }
}

impl Drop for Staged<'_> {
    fn drop(&mut self) {
        if !self.replaced {
            // If this fails, the next start removes the new content.
            let _ = unlinkat(&self.location.directory, &self.name, AtFlags::empty());
        }
    }
}

impl Trial<'_> {
    /// Makes the change final.
    pub(super) fn keep(self) -> Result<(), String> {
        self.0.end_trial()
    }
}

impl Drop for Trial<'_> {
    fn drop(&mut self) {
        // After `keep` there is nothing to undo. After an error, the next update tries again.
        if let Err(error) = self.0.undo_trial() {
            log::warn!("{error}");
        }
    }
}

/// Returns a text that is equal for two files only if content, owner and mode are equal.
pub(super) fn fingerprint(file: Option<&Found>) -> String {
    match file {
        None => "absent".to_owned(),
        Some(Found { content, ownership: Ownership { uid, gid, mode }, .. }) => {
            format!("{} {uid}:{gid} {mode:o}", hash(content))
        }
    }
}

/// Returns the SHA-256 of a content in hexadecimal digits.
pub(super) fn hash(content: &[u8]) -> String {
    digest(&SHA256, content).as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Refuses a directory in which other users could exchange the file.
fn check_writers(directory: impl AsFd, path: &Path, owner: &Ownership) -> Result<(), String> {
    let stat = fstat(&directory).map_err(failed("examine", path))?;
    let refused = |why: &str| Err(format!("{} {why}", path.display()));
    let own = (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
    if stat.st_mode & 0o002 != 0 {
        return refused("can be written by every user: no file is rendered there");
    }
    if ![0, own.0, owner.uid].contains(&stat.st_uid) {
        return refused("belongs neither to root nor to the owner of the file");
    }

    let acl = acl::read(directory).map_err(failed("read the ACL of", path))?;
    for writer in acl::writers(&stat, acl.as_deref()) {
        let (setting, kind, id) = match writer {
            Writer::User(id) if ![0, own.0, owner.uid].contains(&id) => ("owner", "user", id),
            Writer::Group(id) if ![0, own.1, owner.gid].contains(&id) => ("group", "group", id),
            Writer::User(_) | Writer::Group(_) => continue,
        };
        return refused(&format!(
            "can be written by another {kind} ({id}) than the `{setting}` of the entry: set \
             `{setting}`, or remove that right, which `getfacl` shows"
        ));
    }
    Ok(())
}

/// Returns a function that describes a failed system call.
fn failed<'a>(doing: &'static str, path: &'a Path) -> impl Fn(Errno) -> String + 'a {
    move |error| format!("cannot {doing} {}: {}", path.display(), std::io::Error::from(error))
}
