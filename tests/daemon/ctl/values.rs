//! Values on their way into and out of the store: none is misread, and none reaches a report.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Stdio;

use rustix::fs::{XattrFlags, getxattr, setxattr};

use crate::ctl::cli::expect_success;
use crate::ctl::files::{Service, configure, once, out, start};
use crate::support::harness::{Cluster, Options, quorumctl, report_skipped, wait_until};
use crate::support::http::ask;
use crate::support::sidecar::differs;

#[test]
fn an_export_of_powershell_is_imported_and_rendered_as_it_was_meant() {
    let entry = "f: {path: HOME/out/f, template: f.j2, prefixes: [app/]}";
    let cluster = start(1, &format!("files_directories: [HOME/out]\nfiles: {{{entry}}}"));
    let node = &cluster.nodes[0];
    let yaml = "\u{feff}city: ! 'Zürich'\r\ndebug: false\r\nworkers: \"8\\n\"\r\n\
                site: '{\"id\": 89000012345678901237}'\r\n";
    let saved = node.home.join("saved.yaml");
    fs::write(&saved, Vec::from_iter(yaml.encode_utf16().flat_map(u16::to_le_bytes))).unwrap();
    expect_success(&node.socket, &["import", "app/", saved.to_str().unwrap()]);

    let template = "\
{{ key('app/city') | urlencode }}{% if key('app/debug') | bool %} debug{% endif %}
{% for name, value in (key('app/site') | fromjson).items() %}
{{ name }} {{ value }} {{ key('app/workers') | int > 100 }}
{% endfor %}
";
    let expected = "Z%C3%BCrich\nid 89000012345678901237 False\n";
    for (template, status, said) in
        [(template, 0, "1 up to date"), ("{{ key('app/workers') > 100 }}", 1, "with `| int`")]
    {
        fs::write(node.home.join("f.j2"), template).unwrap();
        let ended = once(node);
        assert!(ended.0 == status && ended.1.contains(said), "{ended:?}");
        assert_eq!(fs::read_to_string(out(node, "f")).unwrap(), expected);
    }
}

#[test]
fn what_a_command_or_a_template_quotes_is_only_in_the_log_of_files() {
    let config = "\
files_directories: [HOME/out]
files:
  a: {path: HOME/out/a, key: a, check: [/bin/sh, -c, 'cat $0; exit 3', '{}']}
  b: {path: HOME/out/b, key: b, reload: [/bin/sh, -c, 'cat $0 >&2; exit 4', '{}']}
  c: {path: HOME/out/c, template: c.j2, keys: [c]}
";
    let cluster = start(1, config);
    let node = &cluster.nodes[0];
    fs::write(node.home.join("c.j2"), "{{ key(key('c')) }}").unwrap();
    for key in ["a", "b", "c"] {
        node.put(key, "hunter2").expect(201);
    }

    let service = Service::start(node);
    for entry in ["files.a", "files.b", "files.c"] {
        service.until_logged(entry, "hunter2");
    }
    // The file sets of agents are not listed.
    if differs("administration") {
        return;
    }
    let listed = wait_until("all failures are listed", || {
        Some(node.get("/v1/services").text()).filter(|it| it.contains("3 failed"))
    });
    assert!(listed.contains("exit status: 3 (see the log of `quorumctl files`)"), "{listed}");
    assert!(!listed.contains("hunter2"), "{listed}");
}

#[test]
fn a_rendered_file_keeps_its_acl() {
    const ACL: &str = "system.posix_acl_access";
    let cluster = start(1, "files_directories: [HOME/out]\nfiles: {f: {path: HOME/out/f, key: k}}");
    let node = &cluster.nodes[0];
    let path = out(node, "f");
    fs::write(&path, "old").unwrap();
    // Version 2 with the entries of `u::rw,u:4711:r,g::-,m::r,o::-`, whose mode is 0640.
    let entries: [(u32, u32, u32); 5] =
        [(1, 6, !0), (2, 4, 4711), (4, 0, !0), (16, 4, !0), (32, 0, !0)];
    let words = entries.into_iter().flat_map(|(tag, rights, id)| [tag | (rights << 16), id]);
    let acl = Vec::from_iter([2].into_iter().chain(words).flat_map(u32::to_le_bytes));
    if let Err(error) = setxattr(&path, ACL, &acl, XattrFlags::empty()) {
        return report_skipped(&format!("this file system has no ACLs: {error}"));
    }

    node.put("k", "new").expect(201);
    assert_eq!(once(node).0, 0);
    assert_eq!(fs::read_to_string(&path).unwrap(), "new");
    let mut kept = vec![0_u8; acl.len()];
    getxattr(&path, ACL, &mut kept[..]).unwrap();
    assert_eq!(kept, acl);
}

#[test]
fn files_does_not_start_if_others_could_choose_its_commands_or_variables() {
    let cluster = start(1, "");
    let node = &cluster.nodes[0];
    let entry = "f: {path: HOME/out/f, prefix: env/, format: env}";
    configure(node, &format!("files_directories: [HOME/out]\nfiles: {{{entry}}}"));
    let (status, said) = once(node);
    assert!(status == 2 && said.contains("`files.f.variables` is missing"), "{said}");

    configure(node, "");
    fs::set_permissions(node.home.join("files.yaml"), fs::Permissions::from_mode(0o666)).unwrap();
    let (status, said) = once(node);
    assert!(status == 2 && said.contains("chmod o-w"), "{said}");
}

#[test]
fn a_media_type_that_the_caller_refuses_or_ranks_lower_is_not_sent() {
    let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let node = &cluster.nodes[0];
    node.put("k", "v").expect(201);
    let get = |accept| ask(&node.socket, "GET /v1/kv/k", &[("Accept", accept)], b"").expect(200);
    assert_eq!(get("application/json;q=0").text(), "v");
    assert_eq!(get("application/json;q=0.5, application/octet-stream").text(), "v");
    assert_eq!(get("application/json;q=0.5, */*;q=0.1").json()["value"], "v");
}

/// Pipes `start` and then up to 64 MiB of zeros into `quorumctl`. Returns its exit status, its
/// errors, and how many whole MiB it has taken.
fn pipe_into(socket: &Path, arguments: &[&str], start: &[u8]) -> (Option<i32>, String, usize) {
    let mut command = quorumctl(socket);
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let mut input = child.stdin.take().unwrap();
    input.write_all(start).unwrap();
    let zeros = vec![0; 1 << 20];
    let taken = (0..64).take_while(|_| input.write_all(&zeros).is_ok()).count();
    drop(input);

    let output = child.wait_with_output().unwrap();
    (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned(), taken)
}

#[test]
fn input_is_read_only_up_to_its_limit() {
    let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let socket = cluster.socket(0);
    let mut cases = vec![
        (vec!["put", "k"], Vec::new(), 1, "longer than 1048576 bytes", 1),
        (vec!["txn"], Vec::new(), 1, "longer than 12582912 bytes", 12),
        (vec!["import", "a/", "-"], Vec::new(), 2, "NUL character", 1),
    ];
    if !differs("administration") {
        let backup = ask(socket, "GET /v1/backup", &[], b"").expect(200).body;
        cases.push((vec!["backup", "inspect", "-"], backup, 1, "bytes after the end", 0));
    }

    for (arguments, start, status, cause, limit) in cases {
        let (code, said, taken) = pipe_into(socket, &arguments, &start);
        assert!(code == Some(status) && said.contains(cause), "{arguments:?}: {code:?} {said}");
        // The pipe's buffer takes up to 1 MiB more.
        assert!(taken <= limit + 1, "{arguments:?} has read {taken} MiB");
    }
    ask(socket, "GET /v1/kv/k", &[], b"").expect(404);
}
