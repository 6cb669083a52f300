//! Files with secrets: other users cannot read them, and writing one harms nothing else.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::Command;

use rustix::process::Signal;

use crate::setup::join::hosts::Hosts;
use crate::support::harness::{
    Process, expect_ctl, quorumctl, quorumd, signal, test_directory, wait_until,
};

/// Appends the output and the errors to a file with this content and mode. Returns whether the
/// command has succeeded, and the file's mode and content then.
fn append(command: &mut Command, line: &str, content: &str, mode: u32) -> (bool, u32, String) {
    let path = tempfile::NamedTempFile::new().unwrap().into_temp_path();
    fs::write(&path, content).unwrap();
    fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
    let file = File::options().append(true).open(&path).unwrap();
    command.args(line.split(' ')).stdout(file.try_clone().unwrap()).stderr(file);
    let status = command.status().unwrap();
    let content = fs::read(&path).unwrap().escape_ascii().to_string();
    (status.success(), fs::metadata(&path).unwrap().permissions().mode() & 0o777, content)
}

/// Does the same for a command that must succeed, and returns only the mode.
fn redirect(command: &mut Command, line: &str, content: &str, mode: u32) -> u32 {
    let (has_succeeded, mode, content) = append(command, line, content, mode);
    assert!(has_succeeded, "{line}: {content}");
    mode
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
    assert_eq!(redirect(&mut ctl(), "export db/", "a log\n", 0o640), 0o640);
    assert_eq!(redirect(&mut ctl(), "get db/password", "", 0o644), 0o644);
}

#[test]
fn no_secret_is_appended_to_a_world_readable_file() {
    let hosts = Hosts::init(&[]);
    let node = &hosts.nodes[0];
    node.put("db/password", "hunter2").expect(201);

    let lines = ["token create", "backup save -", "export db/", "debug -"];
    let commands = lines.map(|line| (quorumctl(&node.socket), line));
    for (mut command, line) in commands.into_iter().chain([(quorumd(), "secret -")]) {
        let (has_succeeded, mode, content) = append(&mut command, line, "# heading", 0o644);
        assert!(!has_succeeded && mode == 0o644, "{line}: {content}");
        assert!(content.contains("chmod o-r") && content.len() < 200, "{line}: {content}");
    }
    assert!(!expect_ctl(&node.socket, 0, "token list").contains("open"));
}

fn names(directory: &Path) -> Vec<String> {
    let names = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name());
    let mut names = Vec::from_iter(names.map(|name| name.into_string().unwrap()));
    names.sort();
    names
}

#[test]
fn only_a_regular_file_is_replaced_and_no_other_file_is_touched() {
    let (hosts, directory) = (Hosts::init(&[]), test_directory());
    let node = &hosts.nodes[0];
    node.put("db/password", "hunter2").expect(201);
    let at = |name: &str| directory.path().join(name);
    fs::write(at("file.json.new"), "precious").unwrap();
    symlink("file.json.new", at("link.json")).unwrap();
    symlink(".", at("folder.json")).unwrap();
    symlink("missing", at("dangling.json")).unwrap();
    assert!(Command::new("mkfifo").arg(at("pipe.json")).status().unwrap().success());

    for command in ["backup save", "export db/", "debug"] {
        for name in ["link.json", "dangling.json", "folder.json", "pipe.json"] {
            let said = expect_ctl(&node.socket, 2, &format!("{command} {}", at(name).display()));
            assert!(said.contains("\"-\" for standard output"), "{said}");
            assert!(!fs::symlink_metadata(at(name)).unwrap().is_file(), "{command} {name}");
        }
        expect_ctl(&node.socket, 0, &format!("{command} {}", at("file.json").display()));
        assert_eq!(fs::metadata(at("file.json")).unwrap().permissions().mode() & 0o777, 0o600);
    }

    assert_eq!(fs::read(at("file.json.new")).unwrap(), b"precious");
    let expected =
        ["dangling.json", "file.json", "file.json.new", "folder.json", "link.json", "pipe.json"];
    assert_eq!(names(directory.path()), expected);
}

#[test]
fn a_backup_that_is_told_to_end_leaves_only_the_earlier_file() {
    let directory = test_directory();
    let (socket, file) = (directory.path().join("socket"), directory.path().join("today"));
    let _silent_daemon = UnixListener::bind(&socket).unwrap();
    fs::write(&file, "earlier").unwrap();

    let mut save = Process::spawn(quorumctl(&socket).args(["backup", "save"]).arg(&file));
    wait_until("the backup has begun", || (names(directory.path()).len() == 3).then_some(()));
    signal(save.0.id(), Signal::TERM);
    assert!(!save.until_ended().success());
    assert_eq!(names(directory.path()), ["socket", "today"]);
    assert_eq!(fs::read(&file).unwrap(), b"earlier");
}
