//! Creates the unix socket for local callers, or receives it from systemd, and reads the token of
//! the loopback port.
//!
//! `api/` decides what callers may do.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt, chown};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail};
use quorumd_base::log;
use quorumd_support::os::{decode_text, read_small_file};
use tokio::net::UnixListener;

use super::exit::{ExitCode, Failure};
use crate::config;

/// Minimum length of the bearer token in bytes: 128 bits in hexadecimal.
const TOKEN_BYTES_MIN: usize = 32;
/// Maximum length of the bearer token in bytes.
const TOKEN_BYTES_MAX: usize = 512;

/// The unix socket for local callers.
pub(crate) struct LocalSocket {
    pub listener: UnixListener,
    /// True if this process created the socket, and so must remove it. A socket from systemd stays:
    /// the next daemon serves callers who connect while none runs.
    is_own: bool,
}

impl LocalSocket {
    /// Uses the socket on which systemd already listens, or creates one. Needs a running tokio
    /// runtime.
    pub fn new(
        socket: &config::Socket,
        given: Option<std::os::unix::net::UnixListener>,
    ) -> Result<Self, Failure> {
        let Some(given) = given else {
            return Ok(Self { listener: bind_local(socket)?, is_own: true });
        };
        let address = given.local_addr().context("cannot read the address of systemd's socket")?;
        if address.as_pathname() != Some(&*socket.path) {
            let error = anyhow!(
                "systemd listens on {address:?}, but `socket.path` is {}: set ListenStream= in \
                 quorumd.socket and `socket.path` to the same path",
                socket.path.display()
            );
            return Err(Failure::new(ExitCode::Usage, error));
        }
        given.set_nonblocking(true).context("cannot use the socket from systemd")?;
        let listener =
            UnixListener::from_std(given).context("cannot use the socket from systemd")?;
        Ok(Self { listener, is_own: false })
    }

    /// Returns the socket to remove after the last caller has got its response.
    pub fn cleanup(&self, socket: &config::Socket) -> SocketCleanup {
        SocketCleanup(self.is_own.then(|| socket.path.clone()))
    }
}

/// A socket to remove from the file system. `None` if systemd created it.
pub(crate) struct SocketCleanup(Option<PathBuf>);

impl SocketCleanup {
    /// Removes the socket, if there is one to remove.
    pub fn remove(self) {
        let Some(path) = self.0 else { return };
        if let Err(error) = fs::remove_file(&path) {
            log::warn!(path = %path.display(), %error, "cannot remove the socket");
        }
    }
}

/// Creates the unix socket. Replaces a socket that a killed daemon left behind, but fails if a
/// process serves the socket or if the path is no socket.
///
/// Needs a running tokio runtime, and a umask that excludes other users until the mode is set.
fn bind_local(socket: &config::Socket) -> anyhow::Result<UnixListener> {
    let path = socket.path.as_path();
    if let Some(directory) = path.parent() {
        make_open_directory(directory).with_context(|| {
            format!("cannot create the socket's directory {}", directory.display())
        })?;
    }
    remove_stale_socket(path)?;
    let listener = UnixListener::bind(path)
        .with_context(|| format!("cannot listen on the socket {}", path.display()))?;
    if let Some(group) = &socket.group {
        let id = group_id(group)?;
        chown(path, None, Some(id)).with_context(|| {
            format!("cannot change the group of the socket {} to {group}", path.display())
        })?;
    }
    fs::set_permissions(path, fs::Permissions::from_mode(socket.mode))
        .with_context(|| format!("cannot set the mode of the socket {}", path.display()))?;
    Ok(listener)
}

/// Creates `directory` and its missing parents, and lets everybody pass through them: only the
/// socket's own mode decides who may connect. The umask alone would exclude others.
fn make_open_directory(directory: &Path) -> io::Result<()> {
    if directory.is_dir() {
        return Ok(());
    }
    if let Some(parent) = directory.parent() {
        make_open_directory(parent)?;
    }
    fs::create_dir(directory)?;
    fs::set_permissions(directory, fs::Permissions::from_mode(0o755))
}

fn remove_stale_socket(path: &Path) -> anyhow::Result<()> {
    let kind = match fs::symlink_metadata(path) {
        Ok(metadata) => metadata.file_type(),
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => {
            return Err(error).with_context(|| format!("cannot read {}", path.display()));
        }
    };
    if !kind.is_socket() {
        bail!("{} exists and is not a socket: remove it or change socket.path", path.display());
    }
    if UnixStream::connect(path).is_ok() {
        bail!("another process serves the socket {}: stop that process first", path.display());
    }
    fs::remove_file(path)
        .with_context(|| format!("cannot remove the old socket {}", path.display()))
}

/// Returns the number of a group, which may be given by name or by number. Only reads `/etc/group`.
fn group_id(group: &str) -> anyhow::Result<u32> {
    if let Ok(id) = group.parse() {
        return Ok(id);
    }
    let table = fs::read_to_string("/etc/group").context("cannot read /etc/group")?;
    find_group(&table, group).with_context(|| {
        format!("socket.group: no group {group:?} in /etc/group; give the group's number instead")
    })
}

/// Finds the number of a group. Each line of the table is `name:password:number:members`
/// (group(5)).
fn find_group(table: &str, group: &str) -> Option<u32> {
    table.lines().find_map(|line| {
        let mut fields = line.split(':');
        (fields.next() == Some(group)).then(|| fields.nth(1)?.parse().ok()).flatten()
    })
}

/// Reads the bearer token of the loopback port. The token makes its bearer an administrator, so a
/// file that other users can read is refused. The file's group may read it only if that is root's
/// group, because members of the daemon's group are ordinary callers.
pub(crate) fn read_token(path: &Path) -> anyhow::Result<String> {
    // Any text can be a token, so a path that leads nowhere may be the token itself.
    let may_be_token = path.file_name().is_some_and(|name| name.len() >= TOKEN_BYTES_MIN);
    let shown = if may_be_token { path.with_file_name("…") } else { path.to_owned() };
    let metadata = fs::metadata(path)
        .with_context(|| format!("cannot read http.token_file {}", shown.display()))?;
    let mode = metadata.permissions().mode() & 0o777;
    if mode & 0o007 != 0 || (mode & 0o070 != 0 && metadata.gid() != 0) {
        bail!(
            "other users can read or change http.token_file {path} (mode {mode:04o}), and could \
             administer the cluster with its token: run `chmod 600 {path}`, make the daemon's user \
             the owner, and replace the token if others may have read it",
            path = path.display()
        );
    }

    let bytes = read_small_file(path)
        .with_context(|| format!("cannot read http.token_file {}", path.display()))?;
    let text =
        decode_text(&bytes).with_context(|| format!("http.token_file {}", path.display()))?;
    let token = text.trim();

    if let Some(odd) = token.chars().find(|letter| !letter.is_ascii_graphic()) {
        bail!(
            "http.token_file {} has the character {odd:?} in its token, which must be one line of \
             visible ASCII characters",
            path.display()
        );
    }
    if !(TOKEN_BYTES_MIN..=TOKEN_BYTES_MAX).contains(&token.len()) {
        bail!(
            "http.token_file {} must contain one line of {TOKEN_BYTES_MIN} to {TOKEN_BYTES_MAX} \
             visible ASCII characters, such as the output of `openssl rand -hex 32`",
            path.display()
        );
    }
    Ok(token.to_owned())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;
    use std::os::unix::net::UnixListener;
    use std::path::Path;

    use super::{LocalSocket, bind_local, find_group, read_token};
    use crate::config::Socket;
    use crate::daemon::process::exit::ExitCode;

    fn socket(directory: &Path) -> Socket {
        Socket { path: directory.join("run/s"), mode: 0o640, group: None }
    }

    #[tokio::test]
    async fn stale_socket_is_replaced_and_gets_its_mode() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let socket = socket(directory.path());
        fs::create_dir(directory.path().join("run")).expect("a new directory");
        drop(UnixListener::bind(&socket.path).expect("a free path"));
        let _listener = bind_local(&socket).expect("nobody serves the old socket");
        let mode = fs::metadata(&socket.path).expect("the socket exists").permissions().mode();
        assert_eq!(mode & 0o777, 0o640);
        let said = bind_local(&socket).expect_err("a process serves it now").to_string();
        assert!(said.contains("another process serves"), "{said}");
    }

    #[tokio::test]
    async fn other_files_are_not_replaced() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let socket = Socket { path: directory.path().join("s"), mode: 0o600, group: None };
        fs::write(&socket.path, "precious").expect("a new file");
        let said = bind_local(&socket).expect_err("the path is a file").to_string();
        assert!(said.contains("is not a socket"), "{said}");
        assert_eq!(fs::read_to_string(&socket.path).expect("the file still exists"), "precious");
    }

    #[tokio::test]
    async fn socket_from_systemd_is_used_and_not_removed() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("s");
        let socket = Socket { path: path.clone(), mode: 0o640, group: None };
        let given = UnixListener::bind(&path).expect("a free path");
        let local = LocalSocket::new(&socket, Some(given)).expect("both paths are the same");
        local.cleanup(&socket).remove();
        assert!(path.exists(), "the next daemon receives the same socket");
        let elsewhere = Socket { path: directory.path().join("t"), ..socket.clone() };
        let given = UnixListener::bind(directory.path().join("u")).expect("a free path");
        let refused = LocalSocket::new(&elsewhere, Some(given)).err().expect("the paths differ");
        assert_eq!(refused.code, ExitCode::Usage);
        let own = LocalSocket::new(&elsewhere, None).expect("a free path");
        own.cleanup(&elsewhere).remove();
        assert!(!elsewhere.path.exists(), "the daemon removes its own socket");
    }

    #[test]
    fn groups_are_found_by_their_whole_name() {
        let table = "root:x:0:\napps2:x:7:a,b\napps:x:12:\nbroken\n";
        assert_eq!(find_group(table, "apps"), Some(12));
        assert_eq!(find_group(table, "app"), None);
        assert_eq!(find_group(table, "broken"), None);
    }

    #[test]
    fn a_token_is_one_long_line() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("token");
        let good = "0123456789abcdef0123456789abcdef";
        fs::write(&path, format!("{good}\n")).expect("a new file");
        for open in [0o644, 0o604, 0o602] {
            fs::set_permissions(&path, fs::Permissions::from_mode(open)).expect("it is ours");
            let said = read_token(&path).expect_err("others can use it").to_string();
            assert!(said.contains("run `chmod 600 "), "{said}");
        }
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).expect("it is ours");
        assert_eq!(read_token(&path).expect("a good token"), good);
        for bad in ["", "short\n", "0123456789abcdef 0123456789abcdef", &"x".repeat(513)] {
            fs::write(&path, bad).expect("the file can be written");
            assert!(read_token(&path).is_err(), "{bad:?} was accepted as a token");
        }

        fs::write(&path, "x".repeat(2 << 20)).expect("the file can be written");
        let said = format!("{:#}", read_token(&path).expect_err("it is too long"));
        assert!(said.contains("longer than 1048576 bytes"), "{said}");
    }
}
