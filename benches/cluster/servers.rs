//! Starts, restarts and kills the server processes of a cluster.

use std::fs::{self, File};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, bail, ensure};

use crate::process::has_ended;

/// Running servers, which are killed when this value is dropped.
pub struct Servers {
    commands: Vec<Command>,
    children: Vec<Child>,
    logs: Vec<PathBuf>,
}

impl Servers {
    /// Starts the servers. Each writes its errors to a file in `directory`.
    pub fn start(commands: impl Into<Vec<Command>>, directory: &Path) -> Result<Self> {
        let mut commands = commands.into();
        let log = |node| directory.join(format!("{}.log", node_name(node)));
        let logs: Vec<PathBuf> = (0..commands.len()).map(log).collect();
        for (command, log) in commands.iter_mut().zip(&logs) {
            command.stdout(Stdio::null()).stderr(File::create(log)?);
        }
        let mut servers = Self { commands, children: Vec::new(), logs };
        servers.restart()?;
        Ok(servers)
    }

    /// Returns the process ids, in the order of the nodes.
    pub fn pids(&self) -> Vec<u32> {
        self.children.iter().map(Child::id).collect()
    }

    /// Fails if a server has ended. The error quotes its log, which is removed with the cluster.
    pub fn require_running(&self) -> Result<()> {
        for (child, log) in self.children.iter().zip(&self.logs) {
            if has_ended(child)? {
                bail!("a server has ended:\n{}", String::from_utf8_lossy(&fs::read(log)?));
            }
        }
        Ok(())
    }

    /// Kills the servers that still run, and starts all of them.
    pub fn restart(&mut self) -> Result<()> {
        self.stop()?;
        for command in &mut self.commands {
            let child = command.spawn();
            let program = command.get_program().display();
            self.children.push(child.with_context(|| format!("cannot start {program}"))?);
        }
        Ok(())
    }

    fn stop(&mut self) -> Result<()> {
        for mut child in self.children.drain(..) {
            child.kill()?;
            child.wait()?;
        }
        Ok(())
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        let _ = self.stop();
    }
}

/// Runs a command that must succeed, and returns what it has printed.
pub fn output(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("cannot start {command:?}"))?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

/// Returns `N` groups of unused loopback ports. Each group has one port for each server.
pub fn free_ports<const N: usize>(servers: usize) -> Result<[Vec<u16>; N]> {
    // The listeners stay open until all ports are chosen, so that the ports differ.
    let mut listeners = Vec::new();
    let mut ports = std::array::from_fn(|_| vec![0; servers]);
    for port in ports.iter_mut().flatten() {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        *port = listener.local_addr()?.port();
        listeners.push(listener);
    }
    Ok(ports)
}

/// Returns the name of a node, which is the same in all systems.
pub fn node_name(node: usize) -> String {
    format!("n{}", node + 1)
}

/// Returns the directory with the files of a node, inside the directory of its cluster.
pub fn node_directory(cluster: &Path, node: usize) -> PathBuf {
    cluster.join(node_name(node))
}
