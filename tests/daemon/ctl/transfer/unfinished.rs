//! Tests what an export or import leaves behind, and says, if it cannot finish.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, mpsc};
use std::thread::spawn;

use rustix::process::Signal;

use super::{file, one_node, path};
use crate::ctl::cli::{expect_failure, expect_success};
use crate::support::harness::{Cluster, Process, program, quorumctl, signal, wait_until};
use crate::support::http::{get, put};

/// Returns a socket that leads to the daemon. `may_pass` gets the daemon's socket and each piece of
/// a request before the daemon does, and can drop that piece.
pub(super) fn proxy(
    cluster: &Cluster,
    may_pass: impl Fn(&Path, &[u8]) -> bool + Send + Sync + 'static,
) -> PathBuf {
    let address = PathBuf::from(path(cluster, "proxy"));
    let listener = UnixListener::bind(&address).unwrap();
    let (socket, may_pass) = (cluster.socket(0).to_owned(), Arc::new(may_pass));
    spawn(move || {
        for client in listener.incoming().flatten() {
            let daemon = UnixStream::connect(&socket).unwrap();
            let (mut from, mut to) = (daemon.try_clone().unwrap(), client.try_clone().unwrap());
            spawn(move || io::copy(&mut from, &mut to));

            let (socket, may_pass) = (socket.clone(), may_pass.clone());
            spawn(move || {
                let mut buffer = vec![0; 65_536];
                while let Ok(length @ 1..) = (&client).read(&mut buffer) {
                    if may_pass(&socket, &buffer[..length]) {
                        let _ = (&daemon).write_all(&buffer[..length]);
                    }
                }
            });
        }
    });
    address
}

#[test]
fn an_unfinished_export_is_not_imported_until_it_is_repeated() {
    let cluster = one_node("");
    let socket = cluster.socket(0);
    for (name, value) in [("a", "1"), ("b", "1"), ("c", &"v".repeat(5_000))] {
        put(socket, &format!("/v1/kv/app/db/sub/{name}"), value).expect(201);
    }
    let [tree, db, sub] = ["tree/", "tree/db/", "tree/db/sub/"].map(|name| path(&cluster, name));

    // The limit on the size of files stops the export at the last key. Its signal kills the
    // process, unless it is ignored.
    for (trap, status) in [("-", None), ("''", Some(1))] {
        let script = format!(r#"ulimit -c 0; ulimit -f 1; trap {trap} XFSZ; exec "$@""#);
        let mut export = Command::new("sh");
        export.args(["-c", &script, "sh"]).arg(program("quorumctl"));
        export.args(["export", "app/db/", &db]).env("QUORUMD_SOCKET", socket);
        assert_eq!(export.output().unwrap().status.code(), status);
        assert!(Path::new(&sub).join("b").exists());

        for (prefix, source) in [("app/", &tree), ("app/db/", &db), ("app/db/sub/", &sub)] {
            let error = expect_failure(socket, &["import", prefix, source, "--prune"], 2);
            assert!(error.contains("repeat the export"), "{error}");
        }
    }

    expect_success(socket, &["export", "app/", &tree]);
    let report = expect_success(socket, &["import", "app/", &tree, "--prune"]);
    assert_eq!(report, "created 0, updated 0, deleted 0, unchanged 3\n");
}

#[test]
fn an_interrupted_import_says_how_far_it_got_and_ends_by_sigint() {
    let cluster = one_node("limits: {txn_operations: 2}\n");
    let source = file(&cluster, "app.yaml", "a: 1\nb: 1\nc: 1\n");
    let (sender, second_part) = mpsc::channel();
    let proxy = proxy(&cluster, move |socket, _| {
        let is_first_applied = get(socket, "/v1/kv/app/a").status == 200;
        if is_first_applied {
            let _ = sender.send(());
        }
        !is_first_applied
    });

    let (arguments, errors) = (["import", "app/", &source, "--allow-parts"], path(&cluster, "err"));
    let mut import =
        Process::spawn(quorumctl(&proxy).args(arguments).stderr(File::create(&errors).unwrap()));
    wait_until("the second part is sent", || second_part.try_recv().ok());
    signal(import.0.id(), Signal::INT);
    assert_eq!(import.until_ended().signal(), Some(Signal::INT.as_raw()));
    let said = fs::read_to_string(errors).unwrap();
    assert!(said.contains("2 of 3 changes are known to be applied: repeat the command"), "{said}");
    assert!(expect_success(cluster.socket(0), &arguments).contains("created 1,"));
}

#[test]
fn an_import_that_loses_a_race_says_that_nothing_was_changed() {
    let cluster = one_node("");
    let source = file(&cluster, "app.yaml", "a: 1\nb: 1\n");
    // An import has listed the keys before its first transaction.
    let proxy = proxy(&cluster, |socket, request| {
        if request.starts_with(b"POST /v1/txn") {
            put(socket, "/v1/kv/app/b", "winner");
        }
        true
    });

    let error = expect_failure(&proxy, &["import", "app/", &source], 4);
    assert!(error.contains("nothing was changed") && !error.contains("the rest"), "{error}");
    assert_eq!(expect_success(cluster.socket(0), &["list", "app/"]), "app/b\twinner\n");
}
