//! Runs the command of a health check again and again, without the privileges of its supervisor.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nix::unistd::{User, geteuid};
use quorumd_base::lock;
use quorumd_client::{BootInstant, DurationText};
use quorumd_support::terminal::escaped;
use tokio::net::unix::pipe::Receiver;
use tokio::process::Command;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep_until, timeout};

use super::check_log::CheckLog;
use super::file::CheckOptions;
use super::health::{FIRST_INTERVAL_MAX, Health, Verdict};
use crate::process_group::{ProcessGroup, SEARCH_PATH, Survivors};
use crate::unit::lifecycle::CheckPolicy;
use crate::unit::systemctl;

/// How much of the end of a command's output is kept.
const OUTPUT_BYTES_MAX: usize = 300;
/// A failure that differs each time is reported only this often, because each report is a write.
const NEW_FAILURE_EVERY: Duration = Duration::from_secs(10);
/// Programs that signal a server or change the user, which a check has no privileges for.
const PRIVILEGED: [&str; 6] = ["kill", "killall", "pkill", "runuser", "su", "sudo"];

/// A check whose user exists.
#[derive(Clone, Debug)]
pub struct Check {
    options: CheckOptions,
    /// `None`: the user of this process, who is not root.
    user: Option<User>,
    log: Arc<Mutex<CheckLog>>,
}

impl Check {
    pub fn new(options: &CheckOptions) -> Result<Self, String> {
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
        Ok(Self { options: options.clone(), user, log: Arc::default() })
    }

    pub(crate) fn grace(&self) -> Duration {
        self.options.grace
    }

    pub(crate) fn policy(&self) -> CheckPolicy {
        let CheckOptions { interval, failures, grace, .. } = self.options;
        CheckPolicy { interval, failures, grace }
    }

    /// Says why the user of the check cannot run it, as far as that is known without running it.
    pub fn obstacle(&self) -> Option<String> {
        let name = &self.options.command[0];
        let Some(program) = find_program(name) else {
            return Some(format!("there is no program {name:?}: write [PROGRAM, ARGUMENT, ...]"));
        };
        let user = self.user.as_ref().map_or("this user", |user| &user.name);
        let denied = |action: &str, path: &Path| {
            Some(format!(
                "the check runs as {user}, who cannot {action} {}: change its permissions, or set \
                 `user`",
                path.display()
            ))
        };
        if self.is_denied("-x", &program) {
            return denied("run", &program);
        }

        // An interpreter must read its script, as in `[sh, /etc/check.sh]`.
        let argument = self.options.command.get(1).map(|word| Path::new("/").join(word));
        let script = if is_script(&program) { Some(program.clone()) } else { argument };
        if let Some(script) = script.filter(|path| path.is_file() && self.is_denied("-r", path)) {
            return denied("read", &script);
        }

        // A server's own user may send it signals.
        if self.options.user.is_none() && PRIVILEGED.iter().any(|it| program.ends_with(it)) {
            return Some(format!(
                "{name} needs privileges that a check does not have: use a command like \
                 [systemctl, is-active, UNIT]"
            ));
        }
        if self.options.user.is_none() && is_for_administrators(&program) {
            return Some(format!(
                "{name} usually needs root, and a check runs as nobody: try it with `runuser -u \
                 nobody -- COMMAND`, and set `user` to a user for whom it works"
            ));
        }
        None
    }

    /// Runs test(1) as the user, so that directories, ACLs and mount options count too.
    fn is_denied(&self, access: &str, path: &Path) -> bool {
        let status = self.command("test").arg(access).arg(path).as_std_mut().status();
        status.is_ok_and(|status| !status.success())
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.current_dir("/").env_clear().env("PATH", SEARCH_PATH).stdin(Stdio::null());
        if let Some(user) = &self.user {
            command.uid(user.uid.as_raw()).gid(user.gid.as_raw());
            command.env("HOME", &user.dir).env("USER", &user.name);
        }
        command
    }

    /// Checks this host until the receivers are dropped. The value says why it is not healthy.
    pub(crate) fn watch_host(self) -> watch::Receiver<Option<String>> {
        let (sender, receiver) = watch::channel(Some("the check has not run yet".to_owned()));
        tokio::spawn(async move {
            let mut health = Health::new(self.options.failures, BootInstant::now());
            let mut due = Instant::now();
            let mut sent_at = None::<Instant>;
            loop {
                let next = tokio::select! {
                    biased;
                    () = sender.closed() => return,
                    next = self.next(&mut health, &mut due) => next,
                };

                let unmet = match next {
                    (Verdict::Healthy, _) => None,
                    (_, Err(reason)) => Some(reason),
                    // It recovers, and the last failure stays the reason meanwhile.
                    (_, Ok(())) => continue,
                };

                // Each report is a write, so repeated failures are throttled. A recovery is not.
                if unmet.is_none() || sent_at.is_none_or(|at| at.elapsed() >= NEW_FAILURE_EVERY) {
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
        let started = Instant::now();
        let result = self.run().await;
        let verdict =
            if result.is_ok() { health.passed() } else { health.failed(BootInstant::now()) };
        let longest = if verdict == Verdict::Unknown { FIRST_INTERVAL_MAX } else { Duration::MAX };
        *due = started + self.options.interval.min(longest);
        (verdict, result)
    }

    /// Runs the command once, and says why it has failed. The output may quote a secret, and every
    /// user of the cluster can read the reason. So the output goes only to this program's log.
    pub(crate) async fn run(&self) -> Result<(), String> {
        match self.run_with_output().await {
            Ok(()) => {
                lock(&self.log).passed();
                Ok(())
            }
            Err((reason, output)) if output.is_empty() => Err(reason),
            Err((reason, output)) => {
                lock(&self.log).failed(format!("{reason}: {output}"));
                Err(format!("{reason} (see the log of `quorumctl service`)"))
            }
        }
    }

    /// An error has the reason, and the end of the output on one line.
    async fn run_with_output(&self) -> Result<(), (String, String)> {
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
        Err((format!("the check {end}"), output))
    }

    async fn run_to_end(&self, output: &mut Vec<u8>) -> io::Result<ExitStatus> {
        let (reader, writer) = io::pipe()?;
        let pipe = Receiver::from_owned_fd(OwnedFd::from(reader))?;
        let mut command = self.command(&self.options.command[0]);
        command.args(&self.options.command[1..]);
        command.stdout(writer.try_clone()?).stderr(writer);

        // A program on a disk that hangs must not block the thread that renews the lease.
        let started = spawn_blocking(move || {
            rustix::thread::clear_ambient_capability_set()?;
            ProcessGroup::spawn(&mut command, Survivors::Killed)
        });
        let mut group = started.await??;
        // The end of the output does not count, because a child of the command may keep it open.
        let mut is_open = true;
        loop {
            tokio::select! {
                biased;
                status = group.wait() => {
                    let mut rest = File::from(pipe.into_nonblocking_fd()?);
                    keep_end(output, |buffer| rest.read(buffer));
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

/// Describes the units that are unknown, masked or invalid. Finds none without systemd.
pub fn unusable_units(units: &[String]) -> Vec<String> {
    units.iter().filter_map(|unit| systemctl::show_blocking(unit)?.load_failure()).collect()
}

/// Searches for a program with the directory and the `PATH` of a check.
fn find_program(name: &str) -> Option<PathBuf> {
    let folders = if name.contains('/') { "/" } else { SEARCH_PATH };
    folders.split(':').map(|folder| Path::new(folder).join(name)).find(|path| path.is_file())
}

/// Recognizes programs like `nginx` and `iptables`, but not `ip`, which is only linked into `sbin`.
fn is_for_administrators(program: &Path) -> bool {
    let is_in_sbin = |path: &Path| path.parent().is_some_and(|folder| folder.ends_with("sbin"));
    is_in_sbin(program) && program.canonicalize().is_ok_and(|target| is_in_sbin(&target))
}

fn is_script(path: &Path) -> bool {
    let mut start = [0; 2];
    File::open(path).and_then(|mut file| file.read_exact(&mut start)).is_ok() && start == *b"#!"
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
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn check(command: &[&str], timeout: Duration) -> Check {
        let command = command.iter().map(ToString::to_string).collect();
        let (interval, grace) = (Duration::ZERO, Duration::ZERO);
        let options = CheckOptions { command, user: None, interval, timeout, failures: 1, grace };
        Check::new(&options).unwrap()
    }

    async fn run(script: &str, timeout: Duration) -> Result<(), String> {
        check(&["sh", "-c", script], timeout).run().await
    }

    #[test]
    fn a_check_that_its_user_cannot_run_has_an_obstacle() {
        let obstacle = |command: &[&str]| check(command, Duration::ZERO).obstacle();
        assert_eq!(obstacle(&["sh", "-c", "false"]), None);
        assert!(obstacle(&["sh -c true"]).unwrap().starts_with("there is no program"));
        assert!(obstacle(&["ldconfig"]).unwrap().contains("usually needs root"));

        // Only root has a check with another user than the owner of the script.
        let script = tempfile::NamedTempFile::new().unwrap();
        let mode = if geteuid().is_root() { 0o700 } else { 0o000 };
        script.as_file().set_permissions(Permissions::from_mode(mode)).unwrap();
        let path = script.path().to_str().unwrap();
        assert!(obstacle(&[path]).unwrap().contains(&format!("cannot run {path}")));
        assert!(obstacle(&["sh", path]).unwrap().contains(&format!("cannot read {path}")));
    }

    #[tokio::test]
    async fn a_check_is_not_root_and_ends_with_its_command() {
        let script = "sleep 600 & test $(id -u) != 0 && grep -q 'CapEff:.0*$' /proc/self/status";
        assert_eq!(run(script, Duration::from_secs(60)).await, Ok(()));
    }

    #[tokio::test]
    async fn only_the_log_gets_the_end_of_the_output_as_harmless_text() {
        let script = r"seq 100000; printf 'no\033 answer\n' >&2; exit 3";
        let check = check(&["sh", "-c", script], Duration::from_secs(60));
        let (_, output) = check.run_with_output().await.unwrap_err();
        assert!(output.ends_with(" answer") && output.len() < 400 && !output.contains('\u{1b}'));
        let reason = check.run().await.unwrap_err();
        assert_eq!(reason, "the check exited with status 3 (see the log of `quorumctl service`)");
    }

    #[tokio::test]
    async fn a_check_that_hangs_or_prints_forever_has_failed() {
        for script in ["sleep 600", "yes"] {
            let reason = run(script, Duration::from_millis(100)).await.unwrap_err();
            assert!(reason.starts_with("the check did not end within 100ms"), "{reason}");
        }
    }
}
