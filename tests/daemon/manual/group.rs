//! Runs a program of the manual together with its children, and collects their output.

use std::fs;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitStatus, Stdio};

use rustix::process::{Pid, Signal, kill_process_group};
use tempfile::NamedTempFile;

use crate::support::harness::{Process, signal};

/// Runs a command that must succeed, and returns its standard output and standard error.
#[track_caller]
pub fn run(command: &mut Command) -> String {
    let output = command.output().unwrap();
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{command:?} failed:\n{said}");
    said
}

/// A process group. Dropping it kills its processes, and shows their output if the test has failed.
pub struct Group {
    parent: Process,
    command: String,
    output: NamedTempFile,
}

impl Group {
    pub fn start(command: &mut Command) -> Self {
        let output = NamedTempFile::new().unwrap();
        let file = || output.as_file().try_clone().unwrap();
        command.stdin(Stdio::null()).stdout(file()).stderr(file()).process_group(0);
        Self { parent: Process::spawn(command), command: format!("{command:?}"), output }
    }

    pub fn signal(&self, signal: Signal) {
        // Fails only if all processes have ended.
        let _ = kill_process_group(Pid::from_child(&self.parent.0), signal);
    }

    pub fn signal_parent(&self, sent: Signal) {
        signal(self.parent.0.id(), sent);
    }

    /// Sends SIGTERM to the parent alone, and waits for its exit.
    pub fn terminate(&mut self) -> ExitStatus {
        self.signal_parent(Signal::TERM);
        self.parent.until_ended()
    }

    /// Returns the complete lines of the output.
    pub fn said(&self) -> String {
        let bytes = fs::read(&self.output).unwrap();
        String::from_utf8_lossy(&bytes).rsplit_once('\n').unwrap_or_default().0.to_owned()
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
        if std::thread::panicking() {
            eprintln!("---- {} ----\n{}", self.command, self.said());
        }
    }
}
