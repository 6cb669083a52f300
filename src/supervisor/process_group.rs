//! Runs an operator's command in a process group of its own, so that a timeout ends all of it.

use std::io;
use std::process::ExitStatus;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::{Child, Command};

/// The `PATH` of a command that does not inherit the environment.
pub const SEARCH_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// What happens to the processes that a command leaves behind when it ends by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Survivors {
    /// They keep running, like a server that a reload command has started.
    Kept,
    /// They are killed, so that a command that runs every few seconds accumulates none.
    Killed,
}

/// A command that leads a process group. If this is dropped before the command has ended, the whole
/// group is killed.
pub struct ProcessGroup {
    pub leader: Child,
    /// `None` if nothing must be killed any more.
    id: Option<Pid>,
    survivors: Survivors,
}

impl ProcessGroup {
    pub fn spawn(command: &mut Command, survivors: Survivors) -> io::Result<Self> {
        let leader = command.process_group(0).spawn()?;
        let id = leader.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        Ok(Self { leader, id, survivors })
    }

    /// Waits until the command has ended. This is safe to cancel.
    pub async fn wait(&mut self) -> io::Result<ExitStatus> {
        let status = self.leader.wait().await?;

        // The id is forgotten now, because another process can get it once the group is empty.
        match self.survivors {
            Survivors::Kept => self.id = None,
            Survivors::Killed => self.kill(),
        }
        Ok(status)
    }

    fn kill(&mut self) {
        if let Some(id) = self.id.take() {
            // This fails if nothing is left.
            let _ = kill_process_group(id, Signal::KILL);
        }
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        self.kill();
    }
}

#[cfg(test)]
mod tests {
    use std::process::Stdio;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// The script leaves a `cat` in the background. Returns whether that still copies its input
    /// after the group was dropped.
    async fn survives(survivors: Survivors, end: &str) -> bool {
        let mut command = Command::new("sh");
        command.args(["-c", &format!("exec 3<&0; cat <&3 & echo; {end}")]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut group = ProcessGroup::spawn(&mut command, survivors).unwrap();
        let mut input = group.leader.stdin.take().unwrap();
        let mut output = group.leader.stdout.take().unwrap();

        output.read_u8().await.unwrap();
        if end == "exit" {
            assert!(group.wait().await.unwrap().success());
        }
        drop(group);
        input.write_u8(b'x').await.is_ok() && output.read_u8().await.is_ok()
    }

    #[tokio::test]
    async fn only_a_command_that_has_ended_can_leave_a_process_behind() {
        assert!(survives(Survivors::Kept, "exit").await);
        assert!(!survives(Survivors::Kept, "wait").await);
        assert!(!survives(Survivors::Killed, "exit").await);
    }
}
