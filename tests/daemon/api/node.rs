//! Runs the tests of the Node package, `clients/node/tests`, which `.ci/node` has compiled.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::manual::group::run;
use crate::support::harness::{Cluster, Options, has, report_missing, repository};

/// Returns the folder that `.ci/node` has filled, if Node is installed too.
pub fn built() -> Option<PathBuf> {
    let Some(modules) = std::env::var_os("QUORUMD_NODE_MODULES") else {
        report_missing("QUORUMD_NODE_MODULES is not set: see the end of clients/node/README.md");
        return None;
    };
    let modules = fs::canonicalize(modules).expect("QUORUMD_NODE_MODULES names a folder");
    has(&["node"]).then(|| modules.parent().unwrap().to_owned())
}

/// Writes a script into a folder where it can import the package, and returns its command.
pub fn script(folder: &Path, file_name: &str, text: &str) -> Option<Command> {
    let (modules, link) = (built()?.join("node_modules"), folder.join("node_modules"));
    if !link.exists() {
        std::os::unix::fs::symlink(modules, link).unwrap();
    }
    fs::write(folder.join(file_name), text).unwrap();

    let mut node = Command::new("node");
    node.arg(folder.join(file_name));
    Some(node)
}

fn run_file(name: &str) {
    let Some(folder) = built() else { return };
    let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });

    // A test that waits for an event in vain would otherwise never end.
    let mut node = Command::new("timeout");
    node.args(["300", "node", "--test-reporter=tap"]);
    node.arg(folder.join(format!("tests/{name}.test.js")));
    let report = run(node.env("QUORUMD_SOCKET", cluster.socket(0)));
    assert!(report.contains("\nok 1 ") && !report.contains("\nnot ok"), "{report}");
}

/// Makes a test of each file, so that the files run in parallel.
macro_rules! files {
    ($($name:ident),+) => {
        const FILES: &[&str] = &[$(stringify!($name)),+];

        mod package_passes_its_tests {
            $(#[test]
            fn $name() {
                super::run_file(stringify!($name));
            })+
        }
    };
}

files!(keys, lead, lock, mirror, readme, timing);

#[test]
fn every_file_is_listed() {
    let files = fs::read_dir(repository("clients/node/tests")).unwrap();
    let names = files.map(|file| file.unwrap().file_name().into_string().unwrap());
    let found: BTreeSet<String> = names.filter(|name| name.ends_with(".test.ts")).collect();
    assert_eq!(found, FILES.iter().map(|name| format!("{name}.test.ts")).collect());
}
