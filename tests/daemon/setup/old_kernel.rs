//! Tests that the programs do without what Linux 5.3 lacks. A seccomp filter hides the system call.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use nix::libc::{SYS_openat2, SYS_statx, c_long};

use crate::ctl::files;
use crate::support::harness::{has, in_namespaces, program, repository, test_directory};

/// The action of a filter that makes a call fail with ENOSYS (seccomp(2)).
const ENOSYS: u32 = 0x5_0026;

/// Returns a command that runs one of our programs without this system call.
fn without(call: c_long, name: &str) -> Command {
    let mut command = Command::new("python3");
    command.arg(repository("tests/daemon/locks/seccomp.py"));
    command.args([call.to_string(), ENOSYS.to_string()]).arg(program(name));
    command
}

/// Returns the output of a command, which must succeed.
#[track_caller]
fn output_of(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

fn mount_read_only(path: &Path) {
    output_of(Command::new("mount").args(["--bind", "-o", "ro"]).arg(path).arg(path));
}

/// statx(2) reports the root of a mount only since Linux 5.8.
#[test]
fn a_read_only_mount_of_a_key_is_recognized_without_statx() {
    if !has(&["python3"]) || !in_namespaces(&[]) {
        return;
    }
    let directory = test_directory();
    let path = |name: &str| directory.path().join(name);
    let mut init = Command::new(program("quorumd"));
    init.args(["init", "--name", "n1", "--listen", "127.0.0.1:7400", "--user", "root"]);
    init.arg("--config-dir").arg(path("etc")).arg("--data-dir").arg(path("lib"));
    output_of(init.arg("--socket").arg(path("socket")));
    fs::set_permissions(path("etc/tls/node.pem"), fs::Permissions::from_mode(0o660)).unwrap();

    // The last mount is larger than the key's directory, like the sandbox of a unit.
    for (mount, is_exposed) in [("etc/tls/node.pem", false), ("etc/tls", false), ("etc", true)] {
        mount_read_only(&path(mount));
        let mut check = without(SYS_statx, "quorumd");
        let said = output_of(check.args(["check", "--config"]).arg(path("etc/quorumd.yaml")));
        assert_eq!(said.contains("by other users (mode 0660)"), is_exposed, "{mount}: {said}");
        output_of(Command::new("umount").arg(path(mount)));
    }
}

/// openat2(2) exists since Linux 5.6.
#[test]
fn files_are_rendered_and_published_without_openat2() {
    if !has(&["python3"]) {
        return;
    }
    let entries = "\
files_directories: [HOME/out]
files:
  one: {path: HOME/out/sub/one, key: app/one}
publish:
  drop: {directory: drop, prefix: in/}
";
    let cluster = files::start(1, entries);
    let node = &cluster.nodes[0];
    fs::create_dir(files::out(node, "sub")).unwrap();
    fs::write(files::out(node, "sub/one"), "old").unwrap();
    node.put("app/one", "rendered").expect(201);
    fs::create_dir(node.home.join("drop")).unwrap();
    fs::write(node.home.join("drop/a"), "published").unwrap();

    let mut once = without(SYS_openat2, "quorumctl");
    once.args(["files", "--once", "--config"]).arg(node.home.join("files.yaml"));
    output_of(once.env("QUORUMD_SOCKET", &node.socket));

    assert_eq!(fs::read_to_string(files::out(node, "sub/one")).unwrap(), "rendered");
    assert_eq!(node.get("/v1/kv/in/a").expect(200).text(), "published");
}
