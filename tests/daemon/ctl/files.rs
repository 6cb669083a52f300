//! `quorumctl files` renders files from keys: on every host, as a whole, checked, and reloaded
//! once. After a failure the last good file stays.

use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;

use crate::cluster::disk_full::SmallDisk;
use crate::support::harness::{Cluster, Node, Options, Process, in_namespaces, quorumctl, signal};
use crate::support::harness::{is_root, leave_to_root, wait_for, wait_until};
use crate::support::http::{ask, put};

/// `quorumctl files` beside one node, with the configuration `files.yaml` in the node's directory.
/// Dropping this kills the process.
pub struct Service {
    pub process: Process,
    log: PathBuf,
}

impl Service {
    pub fn start(node: &Node) -> Self {
        Self::with(node, &mut command(node))
    }

    fn with(node: &Node, command: &mut Command) -> Self {
        let log = node.home.join("files.log");
        let file = File::create(&log).unwrap();
        command.stdout(file.try_clone().unwrap()).stderr(file);
        Self { process: Process::spawn(command), log }
    }

    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    /// Waits for a line of the log that contains both texts.
    #[track_caller]
    pub fn until_logged(&self, entry: &str, text: &str) {
        self.until_logged_after("", entry, text);
    }

    /// Like [`Self::until_logged`], but skips the lines in `earlier`, a result of [`Self::log`].
    #[track_caller]
    fn until_logged_after(&self, earlier: &str, entry: &str, text: &str) {
        wait_until(&format!("{entry} {text:?} is in the log"), || {
            let log = self.log();
            let log = log.strip_prefix(earlier)?;
            log.lines().any(|line| line.contains(entry) && line.contains(text)).then_some(())
        });
    }
}

fn command(node: &Node) -> Command {
    let mut command = quorumctl(&node.socket);
    command.args(["files", "--config"]).arg(node.home.join("files.yaml"));
    command.env_remove("NOTIFY_SOCKET").env_remove("QUORUMD_LOG");
    command
}

/// Brings all entries up to date once. Returns the exit status and the output.
#[track_caller]
pub fn once(node: &Node) -> (i32, String) {
    let output = command(node).arg("--once").output().unwrap();
    let text = [output.stdout, output.stderr].concat();
    (output.status.code().unwrap(), String::from_utf8(text).unwrap())
}

/// Writes `files.yaml`. `HOME` in the text stands for the node's directory.
pub fn configure(node: &Node, text: &str) {
    let text = format!("state_directory: state\n{text}");
    let text = text.replace("HOME", node.home.to_str().unwrap());
    fs::write(node.home.join("files.yaml"), text).unwrap();
}

/// Starts a cluster whose nodes have this `files.yaml` and a directory `out`.
pub fn start(size: usize, text: &str) -> Cluster {
    let cluster = Cluster::with(&Options { size: Some(size), ..Options::default() });
    for node in &cluster.nodes {
        fs::create_dir(node.home.join("out")).unwrap();
        configure(node, text);
    }
    cluster
}

pub fn out(node: &Node, name: &str) -> PathBuf {
    node.home.join("out").join(name)
}

#[track_caller]
pub fn until_file(node: &Node, name: &str, content: &str) {
    let path = out(node, name);
    wait_until(&format!("{name} of {} is {content:?}", node.name), || {
        (fs::read_to_string(&path).ok()? == content).then_some(())
    });
}

pub fn lines(path: &Path) -> usize {
    fs::read_to_string(path).map_or(0, |text| text.lines().count())
}

/// Changes whenever the file is replaced, written or given another mode.
fn stamp(path: &Path) -> (u64, i64, i64) {
    let metadata = fs::metadata(path).unwrap();
    (metadata.ino(), metadata.ctime(), metadata.ctime_nsec())
}

const ONE: &str = "\
files_directories: [HOME/out]
files:
  one: {path: HOME/out/one, key: app/one, mode: \"0604\", min_interval: 0s}
";

/// A service that missed a change would look again after a minute, which is later than any wait.
#[test]
fn a_key_reaches_its_file_on_every_host() {
    let cluster = start(3, ONE);
    let services: Vec<Service> = cluster.nodes.iter().map(Service::start).collect();
    services[0].until_logged("files.one", "does not exist");
    for round in 0..20 {
        let content = format!("round {round}");
        cluster.nodes[round % 3].put("app/one", &content);
        for node in &cluster.nodes {
            until_file(node, "one", &content);
        }
    }
    let path = out(&cluster.nodes[1], "one");
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o7777, 0o604);
    // The file outlives its key.
    let earlier = services[1].log();
    ask(cluster.socket(0), "DELETE /v1/kv/app/one", &[], b"").expect(200);
    services[1].until_logged_after(&earlier, "files.one", "does not exist");
    assert!(path.exists());
}

#[test]
fn the_files_of_a_dead_host_are_unknown_on_the_leader_and_on_a_follower() {
    let mut cluster = start(3, ONE);
    cluster.nodes[0].put("app/one", "content");
    let _service = Service::start(&cluster.nodes[2]);
    let until_listed = |cluster: &Cluster, state: &str| {
        for node in &cluster.nodes[..2] {
            wait_until(&format!("{} lists the files as {state}", node.name), || {
                (node.get("/v1/services").json()["services"][0]["state"] == state).then_some(())
            });
        }
    };

    until_listed(&cluster, "ok");
    cluster.nodes[2].kill();
    until_listed(&cluster, "unknown");
    cluster.restart_node(2);
    until_listed(&cluster, "ok");
}

/// The check refuses a content with "bad". The reload command leaves a line each time.
const CHECKED: &str = "\
files_directories: [HOME/out]
files:
  conf:
    path: HOME/out/conf
    template: conf.j2
    prefixes: [up/]
    check: [/bin/sh, -c, 'echo checked >> HOME/checks; ! grep -n bad \"$1\"', sh, '{}']
    reload: [/bin/sh, -c, 'cat \"$1\" > HOME/seen; echo reloaded >> HOME/reloads', sh, '{}']
";

#[test]
fn a_refused_content_changes_nothing_and_each_change_is_reloaded_once() {
    let cluster = start(1, CHECKED);
    let node = &cluster.nodes[0];
    let (home, socket) = (&node.home, &node.socket);
    let template =
        "{% for it in keys('up/') %}\nserver {{ it.name }} {{ it.value }};\n{% endfor %}\n";
    fs::write(home.join("conf.j2"), template).unwrap();
    let (checks, reloads) = (home.join("checks"), home.join("reloads"));
    let until_seen = |content: &str| {
        wait_until(&format!("{content:?} is loaded"), || {
            (fs::read_to_string(home.join("seen")).ok()? == content).then_some(())
        });
    };
    let service = Service::start(node);
    // Without keys, this template makes an empty file.
    until_file(node, "conf", "");
    put(socket, "/v1/kv/up/a", "1").expect(201);
    until_seen("server a 1;\n");
    put(socket, "/v1/kv/up/b", "bad").expect(201);
    service.until_logged("files.conf: the check command failed", "2:server b bad;");
    until_file(node, "conf", "server a 1;\n");
    put(socket, "/v1/kv/up/b", "2").expect(200);
    until_seen("server a 1;\nserver b 2;\n");
    service.until_logged("files.conf", "up to date again");
    assert_eq!(lines(&reloads), 3, "one reload for each content");
    // Many changes in a short time lead to few renderings.
    for round in 0..200 {
        put(socket, "/v1/kv/up/c", &round.to_string()).expect(if round == 0 { 201 } else { 200 });
    }
    until_seen("server a 1;\nserver b 2;\nserver c 199;\n");
    drop(service);
    assert_eq!(once(node).0, 0);
    let (reloaded, checked) = (lines(&reloads), lines(&checks));
    assert!(reloaded < 60, "{reloaded} reloads");
    // A restart writes, checks and reloads nothing.
    let before = stamp(&out(node, "conf"));
    for _ in 0..2 {
        let (status, output) = once(node);
        assert!(status == 0 && output.contains("1 up to date"), "{output}");
    }
    assert_eq!(stamp(&out(node, "conf")), before);
    assert_eq!((lines(&reloads), lines(&checks)), (reloaded, checked));
    // The change of another program is overwritten, and the right content is loaded again.
    fs::write(out(node, "conf"), "another program").unwrap();
    assert_eq!(once(node).0, 0);
    until_file(node, "conf", "server a 1;\nserver b 2;\nserver c 199;\n");
    assert_eq!(lines(&reloads), reloaded + 1);
    // A changed template counts like a changed key.
    let _service = Service::start(node);
    fs::write(home.join("conf.j2"), "new\n").unwrap();
    until_seen("new\n");
}

const RELOADED: &str = "\
files_directories: [HOME/out]
files:
  one:
    path: HOME/out/one
    key: one
    reload: [/bin/sh, -c, 'echo begun >> HOME/begun; test -e HOME/allow || exec sleep 20; \
echo done >> HOME/done']
";

/// A process that is killed between the write and the end of the reload command runs the command
/// again after its restart, and only once.
#[test]
fn a_reload_that_a_crash_interrupted_is_repeated_once() {
    let cluster = start(1, RELOADED);
    let node = &cluster.nodes[0];
    let home = &node.home;
    let service = Service::start(node);
    node.put("one", "1").expect(201);
    wait_until("the reload has begun", || (lines(&home.join("begun")) == 1).then_some(()));
    until_file(node, "one", "1");
    drop(service);
    fs::write(home.join("allow"), "").unwrap();
    for _ in 0..2 {
        assert_eq!(once(node).0, 0);
        assert_eq!((lines(&home.join("begun")), lines(&home.join("done"))), (2, 1));
    }
}

#[test]
fn a_failed_reload_is_repeated_without_another_write() {
    let cluster = start(1, &RELOADED.replace("exec sleep 20", "exit 7"));
    let node = &cluster.nodes[0];
    let service = Service::start(node);
    node.put("one", "1").expect(201);
    service.until_logged("files.one: the reload command failed", "exit status: 7");
    let before = stamp(&out(node, "one"));
    wait_until("a second attempt", || (lines(&node.home.join("begun")) >= 2).then_some(()));
    fs::write(node.home.join("allow"), "").unwrap();
    service.until_logged("files.one", "up to date again");
    assert_eq!(stamp(&out(node, "one")), before);
    assert_eq!(lines(&node.home.join("done")), 1);
}

/// A node without a quorum, and a node that has just started, could respond with an old or empty
/// state. No file may be rendered from that.
#[test]
#[ignore = "slow"]
fn the_last_good_file_stays_without_a_quorum() {
    let mut cluster = start(3, ONE);
    cluster.nodes[0].put("app/one", "good").expect(201);
    let service = Service::start(&cluster.nodes[0]);
    until_file(&cluster.nodes[0], "one", "good");
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    service.until_logged("files.one", "leader");
    cluster.nodes[0].kill();
    service.until_logged("files.one", "cannot reach the daemon");
    let before = stamp(&out(&cluster.nodes[0], "one"));
    cluster.run(0);
    wait_for(Duration::from_millis(1_500), "several election timeouts pass");
    assert_eq!(stamp(&out(&cluster.nodes[0], "one")), before);
    let earlier = service.log();
    cluster.run(1);
    service.until_logged_after(&earlier, "files.one", "up to date again");
    cluster.nodes[0].put("app/one", "better").expect(200);
    until_file(&cluster.nodes[0], "one", "better");
}

#[test]
fn a_file_that_cannot_be_written_stops_no_other() {
    let entries = "\
files_directories: [HOME/out]
files:
  link: {path: HOME/out/link, key: k}
  far: {path: HOME/out/nowhere/a, key: k}
  gone: {path: HOME/out/gone, key: k, on_missing: remove}
  user: {path: HOME/out/user, key: k, owner: nobody-of-this-name}
  all: {path: HOME/out/all, prefix: k/, format: env, variables: [X]}
  good: {path: HOME/out/good, key: k, owner: \"UID\"}
";
    let uid = rustix::process::geteuid().as_raw().to_string();
    let cluster = start(1, &entries.replace("UID", &uid));
    let node = &cluster.nodes[0];
    let victim = node.home.join("victim");
    fs::write(&victim, "mine").unwrap();
    symlink(&victim, out(node, "link")).unwrap();
    let checked = command(node).arg("--check").output().unwrap();
    let error = String::from_utf8(checked.stderr).unwrap();
    assert_eq!(checked.status.code(), Some(2));
    assert!(error.contains("files.user: there is no user nobody-of-this-name"), "{error}");
    node.put("k", "v").expect(201);
    node.put("k/x", "v").expect(201);
    let (status, output) = once(node);
    assert_eq!(status, 1, "{output}");
    for text in [
        "3 up to date; 3 failed: files.far: cannot open",
        "is a symbolic link: only a regular file is replaced",
        "there is no user nobody-of-this-name on this host",
    ] {
        assert!(output.contains(text), "{output}");
    }
    until_file(node, "good", "v");
    until_file(node, "gone", "v");
    until_file(node, "all", "X=\"v\"\n");
    assert_eq!(fs::read_to_string(&victim).unwrap(), "mine");
    ask(&node.socket, "DELETE /v1/kv/k", &[], b"").expect(200);
    once(node);
    assert!(!out(node, "gone").exists() && out(node, "good").exists());
}

/// On a full or read-only disk the last good file stays. The service continues by itself when the
/// disk can be written again.
#[test]
fn a_full_or_read_only_disk_keeps_the_last_good_file() {
    if !in_namespaces(&[]) {
        return;
    }
    let cluster = start(1, &ONE.replace("HOME/out", "HOME/small"));
    let node = &cluster.nodes[0];
    let _disk = SmallDisk::mount(node.home.join("small"), "256k");
    fs::set_permissions(node.home.join("small"), fs::Permissions::from_mode(0o700)).unwrap();
    let service = Service::start(node);
    let path = node.home.join("small/one");
    let holds = |text: &str| fs::read_to_string(&path).is_ok_and(|found| found == text);
    node.put("app/one", "good").expect(201);
    wait_until("the file is written", || holds("good").then_some(()));
    node.put("app/one", &"x".repeat(400_000)).expect(200);
    service.until_logged("files.one", "No space left");
    assert!(holds("good"));
    assert_eq!(fs::read_dir(node.home.join("small")).unwrap().count(), 1, "a file is left over");
    node.put("app/one", "better").expect(200);
    wait_until("the next content is written", || holds("better").then_some(()));
    let remount = |mode: &str| {
        let options = format!("remount,bind,{mode}");
        let done =
            Command::new("mount").args(["-o", &options]).arg(node.home.join("small")).status();
        assert!(done.unwrap().success());
    };
    remount("ro");
    node.put("app/one", "best").expect(200);
    service.until_logged("files.one", "Read-only file system");
    assert!(holds("better"));
    remount("rw");
    wait_until("the write is repeated", || holds("best").then_some(()));
}

#[test]
fn a_file_is_never_rendered_from_an_older_state_than_before() {
    let cluster = start(1, ONE);
    let node = &cluster.nodes[0];
    node.put("app/one", "new").expect(201);
    assert_eq!(once(node).0, 0);
    let path = node.home.join("state/files.one.json");
    let mut note: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    note["position"]["revision"] = 999_999_999_999_999_u64.into();
    fs::write(&path, note.to_string()).unwrap();
    node.put("app/one", "old").expect(200);
    let (status, output) = once(node);
    assert!(status == 1 && output.contains("the store was set back"), "{output}");
    until_file(node, "one", "new");
    // A note about another cluster says nothing about this one.
    note["position"]["cluster"] = "0".into();
    fs::write(&path, note.to_string()).unwrap();
    assert_eq!(once(node).0, 0);
    until_file(node, "one", "old");
}

/// Under systemd: ready, a status line, a reload by SIGHUP, and status 2 for a wrong configuration.
#[test]
fn the_service_reports_to_systemd_and_reloads_its_configuration() {
    let cluster = start(1, ONE);
    let node = &cluster.nodes[0];
    node.put("app/one", "1").expect(201);
    let notify = node.home.join("notify");
    let socket = UnixDatagram::bind(&notify).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    let until_notified = |wanted: &str| {
        let mut bytes = [0; 1024];
        while !String::from_utf8_lossy(&bytes).contains(wanted) {
            bytes = [0; 1024];
            socket.recv(&mut bytes).expect(wanted);
        }
    };
    let service = Service::with(node, command(node).env("NOTIFY_SOCKET", &notify));
    let reload = || signal(service.process.0.id(), Signal::HUP);
    until_notified("READY=1");
    until_notified("STATUS=1 up to date");
    configure(node, &ONE.replace("mode:", "mod:"));
    reload();
    service.until_logged("configuration not reloaded", "unknown key `mod`");
    assert_eq!(command(node).output().unwrap().status.code(), Some(2));
    configure(node, &ONE.replace("app/one", "app/two"));
    reload();
    until_notified("STATUS=0 up to date; 1 failed: files.one: the key \"app/two\" does not exist");
    node.put("app/two", "2").expect(201);
    until_file(node, "one", "2");
    let Service { mut process, .. } = service;
    signal(process.0.id(), Signal::TERM);
    assert_eq!(process.until_ended().code(), Some(0));
}

#[test]
fn a_replaced_file_keeps_the_mode_owner_and_group_that_its_entry_does_not_set() {
    let entry = ONE.replace("mode: \"0604\", ", "");
    let cluster = start(1, &entry);
    let node = &cluster.nodes[0];
    let path = out(node, "one");
    let render = |value: &str| {
        node.put("app/one", value);
        assert_eq!(once(node).0, 0);
        until_file(node, "one", value);
        let metadata = fs::metadata(&path).unwrap();
        (metadata.uid(), metadata.gid(), metadata.mode() & 0o7777)
    };
    let (uid, gid, mode) = render("new");
    assert_eq!(mode, 0o640);
    let (uid, gid) = if uid == 0 { (4_100, 4_300) } else { (uid, gid) };
    std::os::unix::fs::chown(&path, Some(uid), Some(gid)).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o654)).unwrap();
    assert_eq!(render("kept"), (uid, gid, 0o654));
    configure(node, ONE);
    assert_eq!(render("set"), (uid, gid, 0o604));
}

#[test]
fn only_a_new_file_gets_the_group_of_a_setgid_directory() {
    if !is_root() {
        return leave_to_root("only root can give a directory to any group");
    }
    let cluster = start(
        1,
        &format!(
            "{ONE}  set: {{path: HOME/out/set, key: app/one, group: 7}}
  old: {{path: HOME/out/old, key: app/one}}"
        ),
    );
    let node = &cluster.nodes[0];
    node.put("app/one", "1").expect(201);
    fs::write(out(node, "old"), "0").unwrap();
    let group = |name: &str| out(node, name).metadata().unwrap().gid();
    let old = group("old");
    std::os::unix::fs::chown(out(node, ""), None, Some(4_300)).unwrap();
    fs::set_permissions(out(node, ""), fs::Permissions::from_mode(0o2750)).unwrap();

    assert_eq!(once(node).0, 0);
    until_file(node, "old", "1");
    assert_eq!(["one", "set", "old"].map(group), [4_300, 7, old]);
}

/// The server writes more than a pipe holds, after `quorumctl files` has ended.
#[test]
fn a_server_that_a_reload_starts_can_write_to_its_output() {
    let reload = "reload: [/bin/sh, -c, 'cd HOME; sh server &'], min_interval";
    let cluster = start(1, &ONE.replace("min_interval", reload));
    let node = &cluster.nodes[0];
    let server = "while [ -e out/one ]; do sleep 0.01; done
        seq 100000 && seq 100000 >&2 && echo survived >out/server";
    fs::write(node.home.join("server"), server).unwrap();
    node.put("app/one", "1").expect(201);

    assert_eq!(once(node).0, 0);
    fs::remove_file(out(node, "one")).unwrap();
    until_file(node, "server", "survived\n");
}

#[test]
fn a_file_that_is_itself_a_mount_is_named_as_the_cause() {
    if !in_namespaces(&[]) {
        return;
    }
    let cluster = start(1, ONE);
    let node = &cluster.nodes[0];
    let path = out(node, "one");
    fs::write(&path, "old").unwrap();
    assert!(Command::new("mount").arg("--bind").args([&path, &path]).status().unwrap().success());
    node.put("app/one", "new").expect(201);
    let (status, output) = once(node);
    assert!(Command::new("umount").arg(&path).status().unwrap().success());
    assert!(status == 1 && output.contains("one is itself a mount"), "{output}");
}

#[test]
#[ignore = "long: at the limits of size"]
fn long_all_templates_share_one_instance_of_inotify() {
    let entry = |n| format!("  f{n}: {{path: HOME/out/{n}, template: ./{n}.j2, keys: [k]}}\n");
    let entries: String = (0..150).map(entry).collect();
    let cluster = start(1, &format!("files_directories: [HOME/out]\nfiles:\n{entries}"));
    let node = &cluster.nodes[0];
    let service = Service::start(node);
    for content in ["first", "second"] {
        (0..150).for_each(|n| fs::write(node.home.join(format!("{n}.j2")), content).unwrap());

        // The files are written in no particular order, and each takes several fsyncs.
        let mut outdated: Vec<_> = (0..150).map(|n| out(node, &n.to_string())).collect();
        while !outdated.is_empty() {
            let before = outdated.len();
            wait_until(&format!("one of {outdated:?} is {content:?}"), || {
                outdated.retain(|path| fs::read_to_string(path).unwrap_or_default() != content);
                (outdated.len() < before).then_some(())
            });
        }
    }
    let open = fs::read_dir(format!("/proc/{}/fd", service.process.0.id())).unwrap();
    let open = open.filter_map(|entry| fs::read_link(entry.ok()?.path()).ok());
    assert_eq!(open.filter(|target| target.as_os_str() == "anon_inode:inotify").count(), 1);
}

#[test]
fn a_configuration_that_every_user_can_change_is_reported() {
    let cluster = Cluster::prepare(&Options { size: Some(1), ..Options::default() });
    let node = &cluster.nodes[0];
    configure(node, ONE);
    fs::set_permissions(node.home.join("files.yaml"), fs::Permissions::from_mode(0o666)).unwrap();
    let checked = command(node).arg("--check").output().unwrap();
    assert!(String::from_utf8_lossy(&checked.stderr).contains("chmod o-w"), "{checked:?}");
}
