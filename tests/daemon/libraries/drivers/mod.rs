//! The driver of each library: a small program that makes the calls that a scenario asks for.
//!
//! A driver reads lines `CALL COMMAND`, and exits at the end of its input. Its client has the `pid`
//! option if `QUORUMD_DRIVER` is `pid`. Times are milliseconds, and every grace is [`GRACE_MS`].
//!
//! | command | effect |
//! |---|---|
//! | `lock NAME TTL SLOTS`, `lead NAME TTL 1`, `mirror PREFIX 0 1` | begins the call |
//! | `cancel` | cancels the call, as its caller |
//! | `finish` | lets the current work return normally |
//! | `write KEY` | writes under the fence of the latest work |
//!
//! It prints lines `TIME CALL REPORT`, each with one write. A work takes a step every 50 ms until
//! `finish`, even after it was cancelled, unless the library drops it. A step reads its `TIME`
//! before it asks the library anything, so a pause cannot make a true report look false.
//!
//! | report | meaning |
//! |---|---|
//! | `began TOKEN`, `ended` | the first and the last thing that a work does |
//! | `works REMAINING`, `stops REMAINING` | a step before or after the work was cancelled |
//! | `returned ok`, `returned lost`, `returned ERROR` | the call has ended |
//! | `write admitted`, `write refused`, `write ERROR` | the result of `write` |
//! | `is current KEY=VALUE,…`, `is stale KEY=VALUE,…` | a state of a mirror |

mod driver;

use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use crate::api::{node, python};
use crate::manual::group::run;
use crate::support::harness::{has, repository};

/// A tenth of the short TTL, which is what Rust's locks always have.
pub const GRACE_MS: u64 = 500;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Language {
    Go,
    Node,
    Python,
    Rust,
    /// A faulty library, which the suite must catch.
    NoDeadline,
}

pub const ALL: &[Language] = &[Language::Go, Language::Node, Language::Python, Language::Rust];

impl Language {
    /// Returns the command that runs the driver, or reports that the language is missing. `folder`
    /// is an empty folder.
    pub fn command(self, folder: &Path) -> Option<Command> {
        static HAS_PYTHON: OnceLock<bool> = OnceLock::new();
        let python = |file| {
            let mut command =
                HAS_PYTHON.get_or_init(python::is_installed).then(python::interpreter)?;
            command.arg(source(file));
            Some(command)
        };
        match self {
            Self::Go => has(&["go"]).then(|| Command::new(built_go_driver())),
            Self::Node => node::script(folder, "driver.mjs", include_str!("driver.mjs")),
            Self::Python => python("driver.py"),
            Self::NoDeadline => python("no_deadline.py"),
            Self::Rust => {
                let mut again = Command::new(std::env::current_exe().unwrap());
                again.args(["--quiet", "--nocapture", "--include-ignored", "--exact"]);
                again.arg(std::thread::current().name().unwrap());
                Some(again)
            }
        }
    }
}

/// Becomes the Rust driver, if a scenario has started this test program again for that.
pub fn serve_if_driver() {
    if std::env::var_os("QUORUMD_DRIVER").is_some() {
        driver::main();
    }
}

fn source(file: &str) -> PathBuf {
    repository("tests/daemon/libraries/drivers").join(file)
}

/// Builds the program once for all scenarios. It is an open file without a name, so it disappears
/// with this process.
fn built_go_driver() -> String {
    static PROGRAM: OnceLock<File> = OnceLock::new();
    let program = PROGRAM.get_or_init(|| {
        let folder = tempfile::tempdir().unwrap();
        let mut go = Command::new("go");
        go.args(["build", "-buildvcs=false", "-ldflags=-s -w", "-o"]);
        run(go.arg(folder.path().join("driver")).current_dir(source("")));
        File::open(folder.path().join("driver")).unwrap()
    });
    format!("/proc/{}/fd/{}", std::process::id(), program.as_raw_fd())
}
