//! Runs the tests of the Python package, `clients/python/tests`, which start their own cluster.

use std::path::PathBuf;
use std::process::Command;

use crate::support::harness::{has, program, report_skipped, repository};

/// Returns true if a Python is installed that is new enough for the package.
pub fn is_installed() -> bool {
    if !has(&["python3"]) {
        return false;
    }
    let check = ["-c", "import sys; sys.exit(sys.version_info < (3, 10))"];
    let is_new = interpreter().args(check).status().unwrap().success();
    if !is_new {
        report_skipped("python3 is older than 3.10");
    }
    is_new
}

/// Returns a Python that imports the package from the folder `QUORUMD_PYTHON_PACKAGE`, in which
/// `.ci/run` has installed the wheel, or else from its sources.
pub fn interpreter() -> Command {
    let installed = std::env::var_os("QUORUMD_PYTHON_PACKAGE");
    let package = installed.map_or_else(|| repository("clients/python/src"), PathBuf::from);
    let mut python = Command::new("python3");
    python.env("PYTHONPATH", package).env("PYTHONDONTWRITEBYTECODE", "1");
    python
}

#[test]
fn package_passes_its_tests() {
    if is_installed() {
        let mut python = interpreter();
        python.args(["-m", "unittest"]).current_dir(repository("clients/python/tests"));
        let output = python.env("QUORUMD", program("quorumd")).output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && !said.contains("Ran 0 tests"), "{said}");
        println!("{said}");
    }
}
