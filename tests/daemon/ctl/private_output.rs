//! A secret that is redirected to a file, as with `>FILE`, is not readable by other users.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use crate::setup::join::hosts::Hosts;
use crate::support::harness::{quorumctl, quorumd};

/// Appends the output and the errors to a file with this content and mode. Returns its mode then.
fn redirect(command: &mut Command, line: &str, content: &str, mode: u32) -> u32 {
    let path = tempfile::NamedTempFile::new().unwrap().into_temp_path();
    fs::write(&path, content).unwrap();
    fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
    let file = File::options().append(true).open(&path).unwrap();
    command.args(line.split(' ')).stdout(file.try_clone().unwrap()).stderr(file);
    let status = command.status().unwrap();
    assert!(status.success(), "{line}: {}", fs::read(&path).unwrap().escape_ascii());
    fs::metadata(&path).unwrap().permissions().mode() & 0o777
}

#[test]
fn only_a_new_world_readable_file_with_a_secret_changes_its_mode() {
    let hosts = Hosts::init(&[]);
    hosts.nodes[0].put("db/password", "hunter2").expect(201);
    let ctl = || quorumctl(&hosts.nodes[0].socket);

    assert_eq!(redirect(&mut quorumd(), "secret -", "", 0o644), 0o600);
    for line in ["token create", "backup save -", "export db/", "debug -"] {
        assert_eq!(redirect(&mut ctl(), line, "", 0o644), 0o600, "{line}");
    }

    assert_eq!(redirect(&mut ctl(), "export db/", "", 0o640), 0o640);
    assert_eq!(redirect(&mut ctl(), "export db/", "a log\n", 0o644), 0o644);
    assert_eq!(redirect(&mut ctl(), "get db/password", "", 0o644), 0o644);
}
