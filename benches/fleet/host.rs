//! Sets up, starts and stops the daemon of one host, with the commands that an operator uses.

use std::fs::{self, File, Permissions};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::api::{Api, retry};
use crate::process;

/// The files of one host, and its running `quorumd` command. Dropping it kills the command.
pub struct Host {
    pub name: String,
    address: Ipv4Addr,
    program: PathBuf,
    directory: PathBuf,
    child: Option<Child>,
    /// CPU time of the commands that have ended.
    ended_cpu_seconds: f64,
}

#[derive(Deserialize)]
struct Status {
    role: String,
}

impl Host {
    /// Creates the directory of a host under `parent`. `number` counts from 1.
    pub fn create(program: &Path, parent: &Path, number: usize) -> Result<Self> {
        let name = format!("host{number}");
        let directory = parent.join(&name);
        fs::create_dir(&directory)?;
        // Outgoing connections come from 127.0.0.1. On another address, none of them can take the
        // port of a daemon while it restarts.
        let address = Ipv4Addr::from(u32::from(Ipv4Addr::new(127, 1, 0, 0)) + number as u32);
        let program = program.to_owned();
        Ok(Self { name, address, program, directory, child: None, ended_cpu_seconds: 0.0 })
    }

    pub fn socket(&self) -> PathBuf {
        self.directory.join("socket")
    }

    pub fn api(&self) -> Api {
        Api::new(&self.socket())
    }

    /// Starts `quorumd init` or `quorumd join`, with `arguments` and the settings of this host.
    pub fn start_setup(&mut self, arguments: &[&str], token: Option<&str>) -> Result<()> {
        let listen = self.free_address()?;
        let mut command = Command::new(&self.program);
        command.args(arguments).args(["--name", &self.name, "--listen", &listen.to_string()]);
        command.arg("--config-dir").arg(self.directory.join("etc"));
        command.arg("--data-dir").arg(self.directory.join("data"));
        command.arg("--socket").arg(self.socket());
        if let Some(token) = token {
            command.arg("--token-file").arg(self.write_token("join.token", token)?);
        }
        self.spawn(command)
    }

    fn write_token(&self, name: &str, token: &str) -> Result<PathBuf> {
        let path = self.directory.join(name);
        fs::write(&path, token)?;
        fs::set_permissions(&path, Permissions::from_mode(0o600))?;
        Ok(path)
    }

    /// Writes the configuration of a learner that joins by itself when its daemon starts.
    pub fn configure_with_token(&self, token: &str) -> Result<()> {
        let listen = self.free_address()?.to_string();
        self.configure(&[("listen", json!(listen)), ("token_file", json!("join.token"))])?;
        self.write_token("etc/join.token", token).map(drop)
    }

    /// Writes a configuration with the name and paths of this host, and these settings.
    pub fn configure(&self, settings: &[(&str, Value)]) -> Result<()> {
        let own = [
            ("name", json!(self.name)),
            ("data_dir", json!(self.directory.join("data"))),
            ("socket", json!({ "path": self.socket() })),
        ];
        let lines = own.iter().chain(settings).map(|(key, value)| format!("{key}: {value}\n"));
        let config = String::from_iter(lines);

        let etc = self.directory.join("etc");
        fs::create_dir(&etc)?;
        Ok(fs::write(etc.join("quorumd.yaml"), config)?)
    }

    fn free_address(&self) -> Result<SocketAddr> {
        Ok(TcpListener::bind((self.address, 0))?.local_addr()?)
    }

    /// Starts the daemon. It ends with this program, even if this program is killed.
    pub fn start_daemon(&mut self) -> Result<()> {
        let mut command = Command::new(&self.program);
        command.args(["run", "--exit-with-parent", &std::process::id().to_string()]);
        command.arg("--config").arg(self.directory.join("etc/quorumd.yaml"));
        self.spawn(command)
    }

    fn spawn(&mut self, mut command: Command) -> Result<()> {
        let log = File::options().create(true).append(true).open(self.directory.join("log"))?;
        let child = command.stdout(log.try_clone()?).stderr(log).spawn();
        self.child =
            Some(child.with_context(|| format!("cannot start {}", self.program.display()))?);
        Ok(())
    }

    /// Sends SIGTERM to the daemon, as `systemctl restart` does.
    pub fn terminate(&self) -> Result<()> {
        let child = self.child.as_ref().context("the daemon does not run")?;
        Ok(kill_process(Pid::from_child(child), Signal::TERM)?)
    }

    /// Kills the daemon with SIGKILL, and waits until it has ended.
    pub fn kill(&mut self) -> Result<()> {
        self.ended_cpu_seconds = self.cpu_seconds()?;
        if let Some(mut child) = self.child.take() {
            child.kill()?;
            child.wait()?;
        }
        Ok(())
    }

    /// Starts the daemon as soon as no other command runs. Fails if that command has failed.
    pub async fn start_after_exit(&mut self) -> Result<()> {
        if self.child.is_some() {
            self.wait_for_exit().await?;
        }
        self.start_daemon()
    }

    async fn wait_for_exit(&mut self) -> Result<()> {
        let exit = retry(async || {
            // The counter disappears when the process is reaped.
            let cpu_seconds = self.cpu_seconds()?;
            let child = self.child.as_mut().context("no command runs")?;
            Ok((child.try_wait()?.context("still running")?, cpu_seconds))
        });
        let (status, cpu_seconds) = exit.await.with_context(|| self.name.clone())?;
        (self.child, self.ended_cpu_seconds) = (None, cpu_seconds);
        ensure!(status.success(), "quorumd on {} has ended with {status}", self.name);
        Ok(())
    }

    /// Waits until the daemon knows a leader and has caught up.
    pub async fn wait_until_ready(&self) -> Result<()> {
        let mut api = self.api();
        let ready = retry(async || api.call("GET", "/readyz", "").await).await;
        ready.map(drop).with_context(|| format!("{} is not ready", self.name))
    }

    /// Returns the daemon's role in Raft, such as `leader` or `learner`.
    pub async fn role(&self) -> Result<String> {
        Ok(self.api().json::<Status>("GET", "/v1/status", "").await?.role)
    }

    /// Returns the CPU time that this host has used, across restarts.
    pub fn cpu_seconds(&self) -> Result<f64> {
        let running = self.child.as_ref().map(|child| process::cpu_seconds(child.id()));
        Ok(self.ended_cpu_seconds + running.transpose()?.unwrap_or(0.0))
    }

    /// Returns the resident memory of the daemon in megabytes.
    pub fn resident_mb(&self) -> Result<f64> {
        let resident = self.child.as_ref().and_then(|child| process::resident_mb(child.id()).ok());
        resident.with_context(|| format!("the daemon of {} does not run", self.name))
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        let _ = self.kill();
    }
}
