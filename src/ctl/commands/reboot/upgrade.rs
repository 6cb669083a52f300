//! Restarts the daemon after an upgrade of the package, one host at a time.
//!
//! Each host takes the slot of the group `upgrade`, under the same rule about the majority as for a
//! reboot. A host whose daemon does not return keeps the slot, which stops all other upgrades.

use std::ffi::OsString;
use std::process::Command;
use std::time::{Duration, Instant};

use clap::Args;
use quorumd_client::Client;
use quorumd_client::messages::Reboots;
use quorumd_supervisor::exit::{CONDITION_FAILED, FAILED, Failure};
use quorumd_supervisor::retry::retry_unavailable;
use quorumd_support::terminal::{escaped, print_note};
use tokio::time::sleep;

use super::rules::{Decision, Obstacle};
use super::slots::{self, key, now_ms};
use crate::commands::node::until_ready;
use crate::session::duration;

/// The group of the slots, and the id under which each host has its slot.
const UPGRADE: &str = "upgrade";
/// A daemon that is not ready for this long does nothing that a restart could interrupt.
const READY_WITHIN: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(500);

#[derive(Args, Debug)]
pub(crate) struct Upgrade {
    /// How long to wait for a voter that is down, and for the restarted daemon
    #[arg(long, value_name = "DURATION", value_parser = duration, default_value = "5m")]
    wait: Duration,
    /// Command that restarts the daemon
    #[arg(last = true, required = true, value_name = "CMD")]
    command: Vec<OsString>,
}

impl Upgrade {
    pub(super) async fn run(self, client: &Client) -> Result<(), Failure> {
        let briefly = READY_WITHIN.min(self.wait);
        if until_ready(client, briefly).await.is_err() {
            self.restart()?;
            // This may have repaired a failed upgrade. If not, the cluster is no worse than before.
            if until_ready(client, briefly).await.is_ok() {
                self.release(client).await?;
            }
            return Ok(());
        }

        let node = client.status().await?.node;
        match self.take_turn(client).await {
            // The key is reserved for other nodes.
            Err(failure) if failure.is_refused() => return self.restart(),
            Err(failure) => {
                self.release(client).await?;
                let message = format!("the daemon was not restarted: {}", failure.message);
                return Err(Failure::new(failure.status, message));
            }
            Ok(()) => {}
        }

        // After a failed restart this host keeps its slot, which stops all other upgrades.
        let restarted = match self.restart() {
            Ok(()) => until_ready(client, self.wait).await,
            failed => failed,
        };
        if let Err(Failure { message, .. }) = restarted {
            let message = format!(
                "the new daemon does not work ({message}): see `journalctl -u quorumd`. No other \
                 host upgrades until this one has, or until `quorumctl reboot release {node}`"
            );
            return Err(Failure::new(FAILED, message));
        }

        self.release(client).await
    }

    /// Waits for as long as other hosts upgrade, but only for `--wait` for anything else.
    async fn take_turn(&self, client: &Client) -> Result<(), Failure> {
        let mut since = Instant::now();
        let mut printed = None;
        let ask = async || slots::ask(client, Some(UPGRADE), UPGRADE, self.wait * 2).await;
        while let Decision::Wait(obstacle) = retry_unavailable(self.wait, ask).await? {
            if let Obstacle::Taken(_) = obstacle {
                let read = async || key(client).read().await;
                let Reboots { rebooting, .. } = retry_unavailable(self.wait, read).await?;
                let mut upgrading = rebooting.iter().filter(|it| it.group == UPGRADE);
                if let Some(host) = upgrading.find(|it| it.is_overdue(now_ms())) {
                    let message = format!(
                        "the upgrade has failed on {0}: repair it, or run `quorumctl reboot \
                         release {0}`",
                        escaped(host.node.as_bytes())
                    );
                    return Err(Failure::new(CONDITION_FAILED, message));
                }
                since = Instant::now();
            } else if since.elapsed() >= self.wait {
                return Err(Failure::new(CONDITION_FAILED, obstacle.to_string()));
            }

            if printed.as_ref() != Some(&obstacle) {
                print_note(&format!("waiting to restart the daemon: {}", printed.insert(obstacle)));
            }
            sleep(PAUSE).await;
        }
        Ok(())
    }

    fn restart(&self) -> Result<(), Failure> {
        let program = &self.command[0];
        let status = Command::new(program).args(&self.command[1..]).status();
        match status.map_err(|error| Failure::cannot_run(program, &error))? {
            status if status.success() => Ok(()),
            status => Err(Failure::new(FAILED, format!("the restart has failed with {status}"))),
        }
    }

    async fn release(&self, client: &Client) -> Result<(), Failure> {
        let release = async || {
            let node = client.status().await?.node;
            slots::release(client, |it| it.node == node && it.id == UPGRADE).await
        };
        retry_unavailable(self.wait, release).await.map(drop)
    }
}
