//! Runs the command of a health check again and again, without the privileges of its supervisor.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use nix::unistd::{User, geteuid};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::net::unix::pipe::Receiver;
use tokio::process::{Child, Command};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep_until, timeout};

use super::file::CheckOptions;
use super::health::{Health, Verdict};
use crate::client::{BootInstant, DurationText};
use crate::support::terminal::escaped;

/// How much of the end of a command's output is kept.
const OUTPUT_BYTES_MAX: usize = 300;
/// Longest pause between two runs until the first success, for which a failover waits.
const FIRST_INTERVAL_MAX: Duration = Duration::from_millis(500);
/// Output that differs each time is reported only this often, because each report is a write.
const NEW_OUTPUT_EVERY: Duration = Duration::from_secs(10);
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// A check whose user exists.
#[derive(Clone, Debug)]
pub(crate) struct Check {
    options: CheckOptions,
    /// `None`: the user of this process, who is not root.
    user: Option<User>,
}

/// Kills a command and its process group when it is dropped.
struct Run {
    child: Child,
    group: Option<Pid>,
}

impl Drop for Run {
    fn drop(&mut self) {
        // This fails if nothing is left.
        let _ = self.group.map(|group| kill_process_group(group, Signal::KILL));
    }
}

impl Check {
    pub(crate) fn new(options: &CheckOptions) -> Result<Self, String> {
        let own = geteuid();
        let name = options.user.as_deref().or(own.is_root().then_some("nobody"));
        let find = |name: &str| match User::from_name(name) {
            Ok(Some(user)) if user.uid.is_root() => Err("a check may not run as root".to_owned()),
            Ok(Some(user)) if own.is_root() || user.uid == own => Ok(user),
            Ok(Some(_)) => Err(format!("only root can run a check as {name}")),
            Ok(None) => Err(format!("the user {name:?} of the check does not exist")),
            Err(error) => Err(format!("cannot look up the user {name:?} of the check: {error}")),
        };
        let user = name.map(find).transpose()?.filter(|user| user.uid != own);
        Ok(Self { options: options.clone(), user })
    }

    pub(crate) fn grace(&self) -> Duration {
        self.options.grace
    }

    /// Checks units that were just started. Calls `healthy` after each success, and returns the
    /// reason when they have failed.
    pub(crate) async fn until_failed(&self, healthy: impl Fn()) -> String {
        let grace_until = BootInstant::now() + self.options.grace;
        let (mut health, mut due) =
            (Health::new(self.options.failures, grace_until), Instant::now());
        loop {
            match self.next(&mut health, &mut due).await {
                (Verdict::Failed, Err(reason)) => return reason,
                (_, Ok(())) => healthy(),
                _ => {}
            }
        }
    }

    /// Checks this host from now on. The value says why it is not healthy.
    pub(crate) fn watch_host(self) -> watch::Receiver<Option<String>> {
        let (sender, receiver) = watch::channel(Some("the check has not run yet".to_owned()));
        tokio::spawn(async move {
            let mut health = Health::new(self.options.failures, BootInstant::now());
            let (mut due, mut sent_at) = (Instant::now(), None::<Instant>);
            loop {
                let unmet = match self.next(&mut health, &mut due).await {
                    (Verdict::Healthy, _) => None,
                    (_, Err(reason)) => Some(reason),
                    // It recovers, and the last failure stays the reason meanwhile.
                    (_, Ok(())) => continue,
                };
                if unmet.is_none() || sent_at.is_none_or(|at| at.elapsed() >= NEW_OUTPUT_EVERY) {
                    sent_at = unmet.as_ref().map(|_| Instant::now());
                    sender.send_if_modified(|known| std::mem::replace(known, unmet) != *known);
                }
            }
        });
        receiver
    }

    /// Runs the command when it is due, and sets the next time.
    async fn next(&self, health: &mut Health, due: &mut Instant) -> (Verdict, Result<(), String>) {
        sleep_until(*due).await;
        let (started, result) = (Instant::now(), self.run().await);
        let verdict =
            if result.is_ok() { health.passed() } else { health.failed(BootInstant::now()) };
        let longest = if verdict == Verdict::Unknown { FIRST_INTERVAL_MAX } else { Duration::MAX };
        *due = started + self.options.interval.min(longest);
        (verdict, result)
    }

    async fn run(&self) -> Result<(), String> {
        let mut output = Vec::new();
        let end = match timeout(self.options.timeout, self.run_to_end(&mut output)).await {
            Ok(Ok(status)) if status.success() => return Ok(()),
            Ok(Ok(status)) => match status.code() {
                Some(code) => format!("exited with status {code}"),
                None => format!("was ended by signal {}", status.signal().unwrap_or_default()),
            },
            Ok(Err(error)) => format!("cannot run {}: {error}", self.options.command[0]),
            Err(_) => format!("did not end within {}", DurationText(self.options.timeout)),
        };
        let output = String::from_utf8_lossy(&output);
        let output = escaped(output.split_whitespace().collect::<Vec<_>>().join(" ").as_bytes());
        Err(format!("the check {end}{}{output}", if output.is_empty() { "" } else { ": " }))
    }

    async fn run_to_end(&self, output: &mut Vec<u8>) -> io::Result<ExitStatus> {
        let (reader, writer) = io::pipe()?;
        let pipe = Receiver::from_owned_fd(OwnedFd::from(reader))?;
        let mut command = Command::new(&self.options.command[0]);
        command.args(&self.options.command[1..]).current_dir("/").process_group(0);
        command.env_clear().env("PATH", PATH);
        command.stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer);
        if let Some(user) = &self.user {
            command.uid(user.uid.as_raw()).gid(user.gid.as_raw());
            command.env("HOME", &user.dir).env("USER", &user.name);
        }
        // A program on a disk that hangs must not block the thread that renews the lease.
        let started = spawn_blocking(move || {
            rustix::thread::clear_ambient_capability_set()?;
            let child = command.spawn()?;
            let group = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
            io::Result::Ok(Run { child, group })
        });
        let mut run = started.await??;
        // The end of the output does not count, because a child of the command may keep it open.
        let mut is_open = true;
        loop {
            tokio::select! {
                biased;
                status = run.child.wait() => {
                    let mut rest = std::fs::File::from(pipe.into_nonblocking_fd()?);
                    keep_end(output, |buffer| io::Read::read(&mut rest, buffer));
                    return status;
                }
                _ = pipe.readable(), if is_open => {
                    is_open = keep_end(output, |buffer| pipe.try_read(buffer));
                    tokio::task::yield_now().await;
                }
            }
        }
    }
}

/// Reads once, as much as a pipe holds, and keeps the end. Returns false at the end of the output.
fn keep_end(output: &mut Vec<u8>, read: impl FnOnce(&mut [u8]) -> io::Result<usize>) -> bool {
    let mut buffer = vec![0; 64 * 1024];
    let result = read(&mut buffer);
    output.extend(&buffer[..*result.as_ref().unwrap_or(&0)]);
    output.drain(..output.len().saturating_sub(OUTPUT_BYTES_MAX));
    !matches!(result, Ok(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn run(script: &str, timeout: Duration) -> Result<(), String> {
        let command = ["sh", "-c", script].map(str::to_owned).to_vec();
        let (interval, grace) = (Duration::ZERO, Duration::ZERO);
        let options = CheckOptions { command, user: None, interval, timeout, failures: 1, grace };
        Check::new(&options).unwrap().run().await
    }

    #[tokio::test]
    async fn a_check_is_not_root_and_ends_with_its_command() {
        let script = "sleep 600 & test $(id -u) != 0 && grep -q 'CapEff:.0*$' /proc/self/status";
        assert_eq!(run(script, Duration::from_secs(60)).await, Ok(()));
    }

    #[tokio::test]
    async fn a_failure_has_the_end_of_the_output_as_harmless_text() {
        let script = r"seq 100000; printf 'no\033 answer\n' >&2; exit 3";
        let reason = run(script, Duration::from_secs(60)).await.unwrap_err();
        assert!(reason.starts_with("the check exited with status 3: "), "{reason}");
        assert!(reason.ends_with(" answer") && reason.len() < 400 && !reason.contains('\u{1b}'));
    }

    #[tokio::test]
    async fn a_check_that_hangs_or_prints_forever_has_failed() {
        for script in ["sleep 600", "yes"] {
            let reason = run(script, Duration::from_millis(100)).await.unwrap_err();
            assert!(reason.starts_with("the check did not end within 100ms"), "{reason}");
        }
    }
}
