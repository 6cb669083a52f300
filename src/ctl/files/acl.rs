//! Reads and writes POSIX ACLs, in the form of their extended attribute (acl(5)).

use std::os::fd::AsFd;

use rustix::fs::{Stat, XattrFlags, fgetxattr, fremovexattr, fsetxattr};
use rustix::io::Errno;

/// The extended attribute with a file's ACL, and the largest size of an attribute (xattr(7)).
const ATTRIBUTE: &str = "system.posix_acl_access";
const BYTES_MAX: usize = 64 * 1024;
/// A version is followed by entries of a tag, rights and an id, all in little-endian order.
const VERSION_BYTES: usize = 4;
const NAMED_USER: u16 = 0x02;
const OWNING_GROUP: u16 = 0x04;
const NAMED_GROUP: u16 = 0x08;
const WRITE: u16 = 0o2;

/// Somebody who may write to a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Writer {
    User(u32),
    Group(u32),
}

/// Returns the ACL of a file, if it has one.
pub(super) fn read(file: impl AsFd) -> Result<Option<Vec<u8>>, Errno> {
    let mut acl = vec![0_u8; BYTES_MAX];
    match fgetxattr(file, ATTRIBUTE, &mut acl[..]) {
        Ok(length) => Ok(Some(acl[..length].to_vec())),
        Err(Errno::NODATA | Errno::NOTSUP) => Ok(None),
        Err(error) => Err(error),
    }
}

pub(super) fn set(file: impl AsFd, acl: &[u8]) -> Result<(), Errno> {
    fsetxattr(file, ATTRIBUTE, acl, XattrFlags::empty())
}

/// Removes the ACL of a file, if it has one.
pub(super) fn remove(file: impl AsFd) -> Result<(), Errno> {
    match fremovexattr(file, ATTRIBUTE) {
        Err(Errno::NODATA | Errno::NOTSUP) => Ok(()),
        removed => removed,
    }
}

/// Returns who may write to a file, apart from its owner and from all users.
pub(super) fn writers(stat: &Stat, acl: Option<&[u8]>) -> Vec<Writer> {
    // With an ACL, these bits are its mask, which limits all entries below.
    if stat.st_mode & 0o020 == 0 {
        return Vec::new();
    }
    let Some(acl) = acl else { return vec![Writer::Group(stat.st_gid)] };

    let writer = |&[tag_0, tag_1, rights_0, rights_1, ref id @ ..]: &[u8; 8]| {
        let writer = match u16::from_le_bytes([tag_0, tag_1]) {
            NAMED_USER => Writer::User(u32::from_le_bytes(*id)),
            NAMED_GROUP => Writer::Group(u32::from_le_bytes(*id)),
            OWNING_GROUP => Writer::Group(stat.st_gid),
            _ => return None,
        };
        (u16::from_le_bytes([rights_0, rights_1]) & WRITE != 0).then_some(writer)
    };
    let (entries, _) = acl.get(VERSION_BYTES..).unwrap_or_default().as_chunks();
    entries.iter().filter_map(writer).collect()
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File, Permissions};
    use std::os::unix::fs::{MetadataExt, PermissionsExt};
    use std::path::Path;

    use super::super::target_file::{Found, Location, Ownership};
    use super::*;

    const STRANGER: u32 = 4321;

    /// Returns an ACL in which the stranger is a user or a group with these rights.
    fn acl(tag: u16, rights: u16, mask: u16) -> Vec<u8> {
        let (owner, masks, others) = (0x01, 0x10, 0x20);
        let mut entries =
            [(owner, 7), (tag, rights), (OWNING_GROUP, 5), (masks, mask), (others, 0)];
        entries.sort_unstable();
        let bytes = |(tag, rights): (u16, u16)| {
            [&tag.to_le_bytes()[..], &rights.to_le_bytes(), &STRANGER.to_le_bytes()].concat()
        };
        [2_u32.to_le_bytes().to_vec(), entries.map(bytes).concat()].concat()
    }

    fn own(directory: &Path) -> Ownership {
        let metadata = directory.metadata().unwrap();
        Ownership { uid: metadata.uid(), gid: metadata.gid(), mode: 0o640 }
    }

    #[test]
    fn a_directory_is_refused_if_its_acl_lets_a_stranger_write() {
        let root = tempfile::tempdir().unwrap();
        let own = own(root.path());
        for (tag, trusting) in [
            (NAMED_USER, Ownership { uid: STRANGER, ..own }),
            (NAMED_GROUP, Ownership { gid: STRANGER, ..own }),
        ] {
            for (rights, mask, is_refused) in [(7, 7, true), (7, 5, false), (5, 7, false)] {
                set(File::open(root.path()).unwrap(), &acl(tag, rights, mask)).unwrap();
                let open = |owner| Location::open(root.path(), Path::new("a"), owner);
                let refusal = open(&own).err();
                assert_eq!(refusal.is_some(), is_refused, "{tag} {rights} {mask}: {refusal:?}");
                assert!(refusal.is_none_or(|it| it.contains("(4321)")));
                open(&trusting).unwrap();
            }
        }
    }

    #[test]
    fn only_a_new_file_inherits_the_default_acl() {
        let root = tempfile::tempdir().unwrap();
        for name in ["plain", "listed"] {
            fs::write(root.path().join(name), "old").unwrap();
            fs::set_permissions(root.path().join(name), Permissions::from_mode(0o640)).unwrap();
        }
        set(File::open(root.path().join("listed")).unwrap(), &acl(NAMED_GROUP, 4, 4)).unwrap();
        let (directory, default) = (File::open(root.path()).unwrap(), acl(NAMED_USER, 4, 5));
        fsetxattr(directory, "system.posix_acl_default", &default, XattrFlags::empty()).unwrap();

        let replace = |name: &str| {
            let location = Location::open(root.path(), Path::new(name), &own(root.path())).unwrap();
            let new = Found { content: Vec::new(), ownership: own(root.path()), acl: None };
            let wanted = location.found().unwrap().unwrap_or(new);
            location.stage(&wanted).unwrap().replace().unwrap();
            (wanted.acl, location.found().unwrap().unwrap().acl)
        };
        assert_eq!(replace("plain"), (None, None));
        assert!(matches!(replace("listed"), (Some(before), Some(after)) if before == after));
        assert!(matches!(replace("new"), (None, Some(_))));
    }
}
