//! Runs the tests of the Python package, `clients/python/tests`, which start their own cluster.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use crate::support::harness::{has, program, report_missing, repository};

/// Returns true if a Python is installed that is new enough for the package.
pub fn is_installed() -> bool {
    if !has(&["python3"]) {
        return false;
    }
    let check = ["-c", "import sys; sys.exit(sys.version_info < (3, 10))"];
    let is_new = interpreter().args(check).status().unwrap().success();
    if !is_new {
        report_missing("python3 is older than 3.10");
    }
    is_new
}

/// Returns a Python that imports the package from the folder `QUORUMD_PYTHON_PACKAGE`, in which
/// `.ci/run` has installed the wheel, or else from its sources.
pub fn interpreter() -> Command {
    let mut python = Command::new("python3");
    if let Some(installed) = std::env::var_os("QUORUMD_PYTHON_PACKAGE") {
        python.env("PYTHONPATH", installed).env("PYTHONDONTWRITEBYTECODE", "1");
    } else {
        // Without a cache, each of hundreds of processes would compile the whole package.
        python.env("PYTHONPATH", repository("clients/python/src"));
        python.env("PYTHONPYCACHEPREFIX", concat!(env!("CARGO_TARGET_TMPDIR"), "/pycache"));
        python.env("PYTHONDONTWRITEBYTECODE", "");
    }
    python
}

fn run_module(module: &str) {
    if !is_installed() {
        return;
    }
    let mut python = interpreter();
    python.args(["-m", "unittest", "--verbose", module]);
    python.current_dir(repository("clients/python/tests")).env("QUORUMD", program("quorumd"));
    let output = python.output().unwrap();
    let report = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && !report.contains("Ran 0 tests"), "{report}");

    // These need a package that is not installed, or a newer Python.
    let skipped = report.lines().filter(|line| line.contains(" ... skipped "));
    for line in skipped.filter(|line| !line.contains("members only: ")) {
        report_missing(line);
    }
}

/// Makes a test of each Python module, so that the modules run in parallel.
macro_rules! modules {
    ($($(#[$attribute:meta])? $module:ident,)+) => {
        const MODULES: &[&str] = &[$(stringify!($module)),+];

        mod package_passes_its_tests {
            $(#[test]
            $(#[$attribute])?
            fn $module() {
                super::run_module(stringify!($module));
            })+
        }
    };
}

modules! {
    #[ignore = "slow"]
    test_admin,
    test_api_page,
    test_asyncio,
    #[ignore = "slow"]
    test_children,
    #[ignore = "slow"]
    test_endings,
    test_fences,
    #[ignore = "slow"]
    test_holds,
    #[ignore = "slow"]
    test_interruptions,
    test_keys,
    #[ignore = "slow"]
    test_leadership,
    #[ignore = "slow"]
    test_processes,
    #[ignore = "slow"]
    test_readme,
    #[ignore = "slow"]
    test_runtimes,
    #[ignore = "slow"]
    test_scripted,
    #[ignore = "slow"]
    test_timed,
    #[ignore = "slow"]
    test_watch,
}

#[test]
fn every_module_is_listed() {
    let files = fs::read_dir(repository("clients/python/tests")).unwrap();
    let names = files.map(|file| file.unwrap().file_name().into_string().unwrap());
    let found: BTreeSet<String> = names.filter(|name| name.starts_with("test_")).collect();
    assert_eq!(found, MODULES.iter().map(|module| format!("{module}.py")).collect());
}
