//! Rendering on a real file system: attacks by other users, templates, commands and hostile names.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use quorumd_base::limits;
use rustix::fs::{CWD, Mode, RenameFlags, mknodat, renameat_with};

use super::command;
use super::content::make;
use super::inputs::Inputs;
use super::options::{ContentOptions, FileOptions, Format, OnMissing};
use super::published_directory::PublishedDirectory;
use super::target_file::{Found, Location, Ownership};
use super::template::render;
use super::variables::Variables;

fn own(mode: u32) -> Ownership {
    let (uid, gid) = (rustix::process::geteuid(), rustix::process::getegid());
    Ownership { uid: uid.as_raw(), gid: gid.as_raw(), mode }
}

/// Writes a file in the same way as a rendering.
fn write(root: &Path, beneath: &str, content: &[u8]) -> Result<(), String> {
    let location = Location::open(root, Path::new(beneath), &own(0o640))?;
    location.stage(&found(content, 0o640))?.replace()
}

fn found(content: &[u8], mode: u32) -> Found {
    Found { content: content.to_vec(), ownership: own(mode), acl: None }
}

fn names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name());
    let mut names: Vec<String> = entries.map(|name| name.into_string().unwrap()).collect();
    names.sort();
    names
}

#[test]
fn a_file_is_replaced_whole_with_its_mode_and_nothing_is_left_over() {
    let root = tempfile::tempdir().unwrap();
    fs::create_dir(root.path().join("sub")).unwrap();
    write(root.path(), "sub/a", b"one").unwrap();
    let first = fs::metadata(root.path().join("sub/a")).unwrap();
    assert_eq!(first.mode() & 0o7777, 0o640);
    write(root.path(), "sub/a", b"two").unwrap();
    assert_eq!(fs::read(root.path().join("sub/a")).unwrap(), b"two");
    assert_ne!(fs::metadata(root.path().join("sub/a")).unwrap().ino(), first.ino());
    let location = Location::open(root.path(), Path::new("sub/a"), &own(0)).unwrap();
    assert_eq!(location.found().unwrap().unwrap().content, b"two");
    drop(location.stage(&found(b"three", 0o600)).unwrap());
    assert_eq!(names(&root.path().join("sub")), ["a"]);
    assert_eq!(fs::read(root.path().join("sub/a")).unwrap(), b"two");
}

/// New content of a killed process is removed, but no file with a similar name.
#[test]
fn only_staged_content_is_swept() {
    let root = tempfile::tempdir().unwrap();
    let ours = [".a.quorumd-0123456789abcdef", ".a.quorumd-0000000000000000"];
    let others =
        [".a.quorumd-xyz", ".b.quorumd-0123456789abcdef", "a.quorumd-0123456789abcdef", "a"];
    for name in ours.iter().chain(&others) {
        fs::write(root.path().join(name), "x").unwrap();
    }
    Location::open(root.path(), Path::new("a"), &own(0)).unwrap().sweep().unwrap();
    let mut left: Vec<&str> = others.to_vec();
    left.sort();
    assert_eq!(names(root.path()), left);
}

#[test]
fn staged_content_with_a_suffix_is_swept_too() {
    let root = tempfile::tempdir().unwrap();
    let open = |name| Location::open(root.path(), Path::new(name), &own(0)).unwrap();
    let (conf, service) = (open("a.conf"), open("a.service"));
    let _other = conf.stage_with_suffix(&found(b"", 0o600)).unwrap();
    let _ours = service.stage_with_suffix(&found(b"", 0o600)).unwrap();
    service.sweep().unwrap();
    assert!(matches!(&names(root.path())[..], [left] if left.ends_with(".conf")));
}

#[test]
fn only_a_regular_file_is_replaced() {
    let root = tempfile::tempdir().unwrap();
    let outside = root.path().join("outside");
    fs::write(&outside, "mine").unwrap();
    let named = root.path().join("named");
    fs::create_dir(&named).unwrap();
    symlink(&outside, named.join("link")).unwrap();
    symlink("nowhere", named.join("dangling")).unwrap();
    symlink("/proc/self/fd/1", named.join("magic")).unwrap();
    fs::create_dir(named.join("directory")).unwrap();
    mknodat(CWD, named.join("pipe"), rustix::fs::FileType::Fifo, Mode::RWXU, 0).unwrap();
    std::os::unix::net::UnixListener::bind(named.join("socket")).unwrap();
    let devices = rustix::fs::makedev(1, 3);
    let device = rustix::fs::FileType::CharacterDevice;
    let has_device = mknodat(CWD, named.join("device"), device, Mode::RWXU, devices).is_ok();
    for name in ["link", "dangling", "magic", "directory", "pipe", "socket", "device"] {
        if name == "device" && !has_device {
            continue;
        }
        let before = fs::symlink_metadata(named.join(name)).unwrap().ino();
        let error = write(&named, name, b"theirs").unwrap_err();
        assert!(error.contains("only a regular file is replaced"), "{name}: {error}");
        assert_eq!(fs::symlink_metadata(named.join(name)).unwrap().ino(), before, "{name}");
        let location = Location::open(&named, Path::new(name), &own(0)).unwrap();
        assert!(location.found().is_err() && location.remove().is_err(), "{name}");
    }
    assert_eq!(fs::read(&outside).unwrap(), b"mine");
}

#[test]
fn directories_are_not_entered_by_links_and_not_left() {
    let root = tempfile::tempdir().unwrap();
    let (named, outside) = (root.path().join("named"), root.path().join("outside"));
    fs::create_dir(&named).unwrap();
    fs::create_dir(&outside).unwrap();
    symlink(&outside, named.join("link")).unwrap();
    symlink("/proc/self/cwd", named.join("magic")).unwrap();
    fs::create_dir(named.join("plain")).unwrap();
    symlink("../plain", named.join("plain/inner")).unwrap();
    for path in ["link/a", "magic/a", "../outside/a", "plain/../../outside/a", "plain/inner/a"] {
        assert!(write(&named, path, b"x").is_err(), "{path} was written");
    }
    assert!(names(&outside).is_empty());
}

#[test]
fn a_directory_that_others_may_write_is_refused() {
    let root = tempfile::tempdir().unwrap();
    let shared = root.path().join("shared");
    fs::create_dir(&shared).unwrap();
    for mode in [0o777, 0o1777, 0o702] {
        fs::set_permissions(&shared, fs::Permissions::from_mode(mode)).unwrap();
        let error = write(root.path(), "shared/a", b"x").unwrap_err();
        assert!(error.contains("can be written by every user"), "{error}");
        assert!(write(&shared, "a", b"x").is_err(), "the named directory itself");
    }
    fs::set_permissions(&shared, fs::Permissions::from_mode(0o700)).unwrap();
    if rustix::process::geteuid().is_root() {
        rustix::fs::chown(&shared, Some(rustix::fs::Uid::from_raw(12_345)), None).unwrap();
        let error = write(root.path(), "shared/a", b"x").unwrap_err();
        assert!(error.contains("belongs neither to root"), "{error}");
    }
}

/// A thread exchanges a directory for a link again and again, while a file in that directory is
/// written. The file is written inside the directory, or not at all.
#[test]
fn an_exchange_of_directory_and_link_never_leads_outside() {
    let root = tempfile::tempdir().unwrap();
    let (named, outside) = (root.path().join("named"), root.path().join("outside"));
    fs::create_dir(&named).unwrap();
    fs::create_dir(&outside).unwrap();
    fs::create_dir(named.join("sub")).unwrap();
    symlink(&outside, named.join("link")).unwrap();
    let (done, exchanges) = (AtomicBool::new(false), AtomicUsize::new(0));
    let (mut written, mut refused) = (0, 0);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !done.load(Ordering::Relaxed) {
                let (sub, link) = (named.join("sub"), named.join("link"));
                renameat_with(CWD, &sub, CWD, &link, RenameFlags::EXCHANGE).unwrap();
                exchanges.fetch_add(1, Ordering::Relaxed);
            }
        });
        for _ in 0..10_000 {
            match write(&named, "sub/a", b"secret") {
                Ok(()) => written += 1,
                Err(_) => refused += 1,
            }
        }
        done.store(true, Ordering::Relaxed);
    });
    assert!(names(&outside).is_empty(), "written through the link: {:?}", names(&outside));
    let exchanges = exchanges.into_inner();
    assert!(written > 0 && refused > 0, "{written} {refused} {exchanges}: there was no race");
}

/// A thread replaces the file by a link again and again.
#[test]
fn an_exchange_of_file_and_link_never_writes_through_the_link() {
    let root = tempfile::tempdir().unwrap();
    let (named, outside) = (root.path().join("named"), root.path().join("outside"));
    fs::create_dir(&named).unwrap();
    fs::write(&outside, "mine").unwrap();
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !done.load(Ordering::Relaxed) {
                // Both calls may fail, because the writer replaces the link.
                let _ = symlink(&outside, named.join("next"));
                let _ = fs::rename(named.join("next"), named.join("a"));
            }
        });
        for _ in 0..5_000 {
            let _ = write(&named, "a", b"secret");
            assert_eq!(fs::read(&outside).unwrap(), b"mine");
        }
        done.store(true, Ordering::Relaxed);
    });
}

fn entry(content: ContentOptions) -> FileOptions {
    FileOptions {
        directory: "/".into(),
        beneath: "a".into(),
        content,
        required: Vec::new(),
        on_missing: OnMissing::Keep,
        owner: None,
        group: None,
        mode: None,
        check: None,
        reload: None,
        command_timeout: Duration::from_secs(10),
        min_interval: Duration::ZERO,
    }
}

/// Compares the result of a template, or a part of its error, with `expect`.
#[track_caller]
fn check_template(template: &str, records: &[(&str, &[u8])], expect: Result<&str, &str>) {
    let inputs = Inputs::given(&["one", "gone"], &["up/", "bad/"], records);
    match (render(template, &Arc::new(inputs)), expect) {
        (Ok(text), Ok(expect)) => assert_eq!(text, expect, "{template}"),
        (Err(error), Err(expect)) => assert!(error.contains(expect), "{template}: {error}"),
        (made, expect) => panic!("{template}: {made:?}, not {expect:?}"),
    }
}

#[test]
fn a_template_reads_only_the_keys_of_its_entry() {
    let records: &[(&str, &[u8])] = &[
        ("one", b"1"),
        ("up/a", b"10.0.0.1:80"),
        ("up/b", br#"{"port": 8, "tags": ["x"]}"#),
        ("bad/x", &[0xff]),
    ];
    let check = |template, expect| check_template(template, records, expect);
    check("{{ key('one') }}\n", Ok("1\n"));
    check("{% for it in keys('up/') %}\n  {{ it.name }} {{ it.key }}\n{% endfor %}\n", {
        Ok("  a up/a\n  b up/b\n")
    });
    check("{% set it = key('up/b') | fromjson %}{{ it.port }} {{ it.tags[0] }}", Ok("8 x"));
    check("{{ key('gone', 'none') }}{{ ' no' if exists('gone') }}{{ ' yes' if exists('one') }}", {
        Ok("none yes")
    });
    check("{{ keys('up/zz') | length }} {{ keys('up/')[0].revision }}", Ok("0 7"));
    check("{{ key('up/a') | word }}", Ok("10.0.0.1:80"));
    check("{{ key('up/b') | word }}", Err("a value is not a single plain word"));
    check("{{ key('gone') }}", Err("line 1: invalid operation: the key \"gone\" does not exist"));
    check("\n{{ key('two') }}", Err("line 2: invalid operation: the key \"two\" is neither in"));
    check("{{ keys('') }}", Err("is not under `prefixes`"));
    check("{{ keys('u') }}", Err("is not under `prefixes`"));
    check("{{ key('bad/x') }}", Err("holds no UTF-8 text"));
    check("{{ key('one') | fromjson | tojson }}{{ nothing }}", Err("undefined value"));
    check("{{ key('one').secret }}", Err("undefined value"));
    check("{% include '/etc/passwd' %}", Err("line 1"));
    check("{% import '/etc/passwd' as x %}", Err("line 1"));
    check("{{ key('up/a') | fromjson }}", Err("not valid JSON"));
    check("{% if %}", Err("line 1: syntax error"));
    let most = format!("{{% for a in range(9999) %}}{}{{% endfor %}}", "x".repeat(1_000));
    check(&most, Err("would have more than"));
}

#[test]
fn the_nginx_example_renders_upstreams_and_refuses_hostile_addresses() {
    let template = include_str!("../../../examples/nginx-upstreams.conf.j2");
    let rendered = |records: &[(&str, &[u8])]| {
        render(template, &Arc::new(Inputs::given(&[], &["services/"], records)))
    };
    let text = rendered(&[
        ("services/web/app1", b"10.0.0.7:8080"),
        ("services/web/app2", b"[fd00::1]:80"),
    ]);
    let expect = "# Written by quorumctl files; changes here are lost.\nupstream api {\n    \
                  server 127.0.0.1:1 down;  # none is registered\n}\nupstream web {\n    \
                  server 10.0.0.7:8080;  # app1\n    server [fd00::1]:80;  # app2\n}\n";
    assert_eq!(text.unwrap(), expect);
    for hostile in ["10.0.0.7:80; } server { listen 81", "a\nb", "", "$host", "a#b"] {
        let rendered = rendered(&[("services/web/x", hostile.as_bytes())]);
        assert!(rendered.is_err(), "{hostile:?}: {rendered:?}");
    }
}

/// Values are data: a template in a value is not run.
#[test]
fn a_value_is_never_read_as_a_template() {
    let hostile: &[u8] = b"{{ key('gone') }}{% include '/etc/passwd' %}\x1b[31m";
    let expect = std::str::from_utf8(hostile).unwrap();
    check_template("{{ key('one') }}", &[("one", hostile)], Ok(expect));
}

#[test]
fn a_prefix_becomes_one_document() {
    let records: &[(&str, &[u8])] =
        &[("up/a-b", b"1"), ("up/c/d", b"say \"$HOME\" `x` \\ end"), ("up/e", b"")];
    let document = |format, records: &[(&str, &[u8])]| {
        let prefix = ContentOptions::Prefix { prefix: "up/".to_owned(), format };
        let made = make(&entry(prefix), &Arc::new(Inputs::given(&[], &["up/"], records)));
        made.map(|it| String::from_utf8(it.unwrap()).unwrap()).map_err(|it| it.to_string())
    };
    let any = || Variables(["A*", "C*", "E"].map(str::to_owned).into());
    let env = document(Format::Env(any()), records).unwrap();
    assert_eq!(env, "A_B=\"1\"\nC_D=\"say \\\"\\$HOME\\\" \\`x\\` \\\\ end\"\nE=\"\"\n");
    let json: serde_json::Value =
        serde_json::from_str(&document(Format::Json, records).unwrap()).unwrap();
    assert_eq!(json["c/d"], "say \"$HOME\" `x` \\ end");
    assert_eq!(document(Format::Lines, records).unwrap(), "1\nsay \"$HOME\" `x` \\ end\n\n");
    assert_eq!(document(Format::Lines, &[("up/a", b"1\n"), ("up/b", b"2")]).unwrap(), "1\n2\n");
    let error = |format, key: &str, value: &str| {
        document(format, &[(key, value.as_bytes()), ("up/a-b", b"")]).unwrap_err()
    };
    assert!(error(Format::Env(any()), "up/a_b", "").contains("give one variable"));
    assert!(error(Format::Env(any()), "up/1", "").contains("gives no name"));
    assert!(error(Format::Lines, "up/x", "a\nb").contains("more than one line"));
    assert_eq!(document(Format::Json, &[]).unwrap_err(), "no key begins with \"up/\"");
}

#[test]
fn a_missing_key_keeps_empties_or_removes_the_file() {
    let made = |rule, required: &[&str]| {
        let content = ContentOptions::Key("gone".to_owned());
        let required = required.iter().map(|key| (*key).to_owned()).collect();
        let entry = FileOptions { on_missing: rule, required, ..entry(content) };
        make(&entry, &Arc::new(Inputs::given(&["gone", "one"], &[], &[])))
    };
    assert!(made(OnMissing::Keep, &[]).is_err());
    assert_eq!(made(OnMissing::Empty, &[]), Ok(Some(Vec::new())));
    assert_eq!(made(OnMissing::Remove, &[]), Ok(None));
    assert!(made(OnMissing::Remove, &["one"]).is_err());
}

async fn run(argv: &[&str], time_limit: Duration) -> Result<(), String> {
    let argv: Vec<String> = argv.iter().map(|it| (*it).to_owned()).collect();
    let file = Path::new("/a b;c");
    command::run(&argv, time_limit, file, file).await.map_err(|it| it.to_string())
}

#[tokio::test]
async fn a_command_gets_its_arguments_unchanged_and_a_small_environment() {
    let run = async |argv: &[&str]| run(argv, Duration::from_secs(10)).await;
    assert_eq!(run(&["/usr/bin/test", "/a b;c", "=", "{}"]).await, Ok(()));
    let script = "test \"$QUORUMD_FILE\" = '/a b;c' && test -z \"$HOME\" && test \"$PWD\" = /";
    assert_eq!(run(&["/bin/sh", "-c", script]).await, Ok(()));
    let error = run(&["/bin/sh", "-c", "echo one; echo two >&2; exit 3"]).await.unwrap_err();
    assert!(error.starts_with("/bin/sh ended with exit status: 3: "), "{error}");
    assert!(error.contains("one") && error.contains("two"), "{error}");
    let error = run(&["/no/such/program"]).await.unwrap_err();
    assert!(error.contains("cannot be started"), "{error}");
    let loud = run(&["/bin/sh", "-c", "head -c 10000000 /dev/zero | tr '\\0' x; exit 1"]).await;
    assert!(loud.unwrap_err().len() < limits::COMMAND_OUTPUT_BYTES_MAX + 200);
}

#[tokio::test]
async fn a_command_that_does_not_end_is_killed_with_its_children() {
    let directory = tempfile::tempdir().unwrap();
    let pid = directory.path().join("pid");
    let script = format!("sleep 1000 & echo $! > {}; wait", pid.display());
    let argv = ["/bin/sh", "-c", &script];
    let error = run(&argv, Duration::from_secs(2)).await.unwrap_err();
    assert!(error.contains("was killed after 2s"), "{error}");
    let pid = fs::read_to_string(pid).unwrap();
    let status = format!("/proc/{}/stat", pid.trim());
    let deadline = std::time::Instant::now() + Duration::from_secs(10);
    // A killed process stays a zombie until its new parent has waited for it.
    while fs::read_to_string(&status).is_ok_and(|stat| !stat.contains(") Z")) {
        assert!(std::time::Instant::now() < deadline, "{status} lives");
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn a_background_process_that_keeps_the_output_open_delays_nothing() {
    let argv = ["/bin/sh", "-c", "sleep 30 & exit 0"];
    assert_eq!(run(&argv, Duration::from_secs(20)).await, Ok(()));
}

#[tokio::test]
async fn a_background_process_that_keeps_writing_delays_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let script =
        format!("while [ -d {} ]; do echo; sleep 0.01; done &", directory.path().display());
    assert_eq!(run(&["/bin/sh", "-c", &script], Duration::from_secs(20)).await, Ok(()));
}

#[test]
fn hostile_names_are_not_published_but_reported() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    use std::os::unix::ffi::OsStrExt;
    let long = "x".repeat(65);
    let bad: [&[u8]; 6] = [b"a\nb", b"a b", b"\xff\xfe", long.as_bytes(), b"\x1b[31m", b"a%2f"];
    for name in bad {
        fs::write(path.join(std::ffi::OsStr::from_bytes(name)), "x").unwrap();
    }
    let quiet = [".hidden", "..data", "draft~"];
    let good = ["a", "A-b_c.1", "x..y", "..."];
    for name in quiet.iter().chain(&good[..3]) {
        fs::write(path.join(name), "x").unwrap();
    }
    symlink("a", path.join("link")).unwrap();
    for name in ["sub", "lost+found"] {
        fs::create_dir(path.join(name)).unwrap();
    }
    fs::write(path.join("long"), "x".repeat(limits::VALUE_BYTES_MAX + 1)).unwrap();
    let listed = PublishedDirectory::list(path).unwrap();
    assert_eq!(listed.files.keys().collect::<Vec<_>>(), ["A-b_c.1", "a", "x..y"]);
    assert_eq!(listed.present.keys().collect::<Vec<_>>(), ["link", "long", "sub"]);
    assert_eq!(listed.misnamed.len(), 6);
    let told = listed.misnamed.concat();
    assert!(!told.contains('\n') && !told.contains('\x1b'), "{told}");
    let stamp = listed.files["a"];
    assert_eq!(listed.read("a", stamp).unwrap(), Some(b"x".to_vec()));
    fs::remove_file(path.join("a")).unwrap();
    symlink("/etc/passwd", path.join("a")).unwrap();
    assert_eq!(listed.read("a", stamp).unwrap(), None);
}

#[test]
fn a_key_sets_only_listed_variables_and_dangerous_ones_only_by_their_name() {
    for (listed, key, refusal) in [
        ("L*", "up/ld-preload", Some("LD_PRELOAD, which can take over")),
        ("B*", "up/bash/env", Some("BASH_ENV, which can take over")),
        ("DB_*", "up/db/host", None),
        ("DB", "up/db/host", Some("DB_HOST, which is not in `variables`")),
        ("P*", "up/path", Some("PATH, which can take over")),
        ("PATH", "up/path", None),
    ] {
        let format = Format::Env(Variables(vec![listed.to_owned()]));
        let entry = entry(ContentOptions::Prefix { prefix: "up/".to_owned(), format });
        match (make(&entry, &Arc::new(Inputs::given(&[], &["up/"], &[(key, b"x")]))), refusal) {
            (Ok(_), None) => {}
            (Err(error), Some(refusal)) if error.report().contains(refusal) => {}
            (made, _) => panic!("{listed:?}, {key}: {made:?}"),
        }
    }
}

#[test]
fn an_owner_or_group_is_given_up_only_if_no_reader_needs_it() {
    let new = Ownership { uid: 7, gid: 7, mode: 0o640 };
    for ((uid, gid, mode), expect) in [
        ((0, 0, 0o640), (7, 7)),
        ((0, 33, 0o640), (7, 33)),
        ((33, 33, 0o600), (33, 7)),
        ((33, 33, 0o644), (7, 7)),
    ] {
        let modest = Ownership { uid, gid, mode }.yielding_to(new);
        assert_eq!(((modest.uid, modest.gid), modest.mode), (expect, mode));
    }
}

#[test]
fn a_namespace_carries_values_out_of_loops_and_blocks() {
    let run = |rest: &str| {
        let text = "{% set a = namespace(x=[]) %}{% set b = namespace() %}\n".to_owned() + rest;
        render(&text, &Arc::new(Inputs::given(&[], &[], &[])))
    };
    for (valid, expected) in [
        ("  {% set a.x = b %}\n{% set a.x.y = '%}' -%}  {{ b.y }}", "%}"),
        ("{% for i in range(40) %}{% set a.x = [a.x, a.x] %}{% endfor %}{{ a.x | length }}", "2"),
        ("{% raw %}{% set a.x = a %}{% endraw %}{é", "{% set a.x = a %}{é"),
        ("{% set a.x | indent(width=1) %}c{% endset %}{{ a.x }}", "c"),
        ("{% for i in [1, 2] if i %}{% set a.x = a.x + [i] %}{% endfor %}{{ a.x }}", "[1, 2]"),
    ] {
        assert_eq!(run(valid).unwrap(), expected, "{valid}");
    }
}
