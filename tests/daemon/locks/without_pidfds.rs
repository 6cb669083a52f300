//! Tests `quorumctl lock` where an old kernel or a seccomp profile refuses pidfds.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::support::harness::{
    Cluster, Process, has, program, repository, test_directory, wait_until,
};
use crate::support::http::ask;

const PIDFD_SEND_SIGNAL: u32 = 424;
const PIDFD_OPEN: u32 = 434;
/// Actions of a filter (seccomp(2)).
const EPERM: u32 = 0x5_0001;
const ENOSYS: u32 = 0x5_0026;
const KILL_PROCESS: u32 = 0x8000_0000;

/// The child leaves the process group, which the guard can kill without pidfds.
const JOB: &str = "setsid sh -c 'echo $$ >child; exec sleep 600' & wait";

#[test]
fn a_command_is_stopped_with_its_descendants_or_never_starts() {
    if !has(&["python3", "setsid"]) {
        return;
    }
    let cluster = Cluster::start();
    let directory = test_directory();
    let pid_file = directory.path().join("child");
    let start = |call: u32, action: u32| {
        let mut command = Command::new("python3");
        command.arg(repository("tests/daemon/locks/seccomp.py"));
        command.args([call.to_string(), action.to_string()]).arg(program("quorumctl"));
        command.args(["lock", "job", "--", "sh", "-c", JOB]).current_dir(directory.path());
        Process::spawn(command.env("QUORUMD_SOCKET", cluster.socket(0)))
    };

    for (call, action) in [(PIDFD_OPEN, ENOSYS), (PIDFD_SEND_SIGNAL, EPERM)] {
        let mut supervisor = start(call, action);
        let child: u32 = wait_until("the child runs", || {
            fs::read_to_string(&pid_file).ok()?.trim().parse().ok()
        });
        let lock = cluster.nodes[0].get("/v1/locks/job").json();
        let takeover = format!("DELETE /v1/locks/job?token={}", lock["holders"][0]["token"]);
        ask(cluster.socket(0), &takeover, &[], b"").expect(200);

        supervisor.until_ended();
        assert!(!Path::new(&format!("/proc/{child}")).exists(), "system call {call}");
        fs::remove_file(&pid_file).unwrap();
    }

    assert!(!start(PIDFD_SEND_SIGNAL, KILL_PROCESS).until_ended().success());
    assert!(!pid_file.exists());
}
