//! The commands of `quorumctl reboot`.

use std::ffi::OsString;
use std::io::ErrorKind;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use quorumd_client::messages::{Reboot, Reboots};
use quorumd_supervisor::exit::{
    CANNOT_RUN, COMMAND_NOT_FOUND, CONDITION_FAILED, Failure, NOT_FOUND, SUCCESS,
};
use quorumd_supervisor::retry::{retry_unavailable, unless_signalled};
use quorumd_supervisor::signals::Signals;
use quorumd_support::os::kernel_boot_id;
use quorumd_support::os::time_text;
use quorumd_support::terminal::{escaped, print_note};
use serde_json::json;
use tokio::sync::Mutex;
use tokio::time::sleep;

use super::check::HealthCheck;
use super::departure::Departure;
use super::fleetlock::FleetLock;
use super::rules::Decision;
use super::slots::{self, group_name, now_ms};
use super::upgrade::Upgrade;
use crate::output::table;
use crate::session::{Session, duration};

/// Pause before a host requests a slot again, or checks its health again.
const PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug, Subcommand)]
pub(crate) enum RebootCommand {
    /// Acquire a reboot slot, move services away, wait for jobs, and run the reboot command
    #[command(after_help = "Examples:\n  quorumctl reboot begin -- systemctl reboot")]
    Begin(Begin),
    /// After the reboot, wait until this host is healthy and release its slot
    #[command(after_help = "Examples:\n  quorumctl reboot finish -- systemctl is-active nginx")]
    Finish(Finish),
    /// Show which hosts are rebooting and which are waiting
    #[command(after_help = "Examples:\n  quorumctl reboot list")]
    List,
    /// Release the slot of a host that will not come back
    #[command(after_help = "Examples:\n  quorumctl reboot release web2")]
    Release {
        /// Name of the node, or ID of a FleetLock client
        host: String,
    },
    /// Set how many hosts of a group may reboot at once
    #[command(after_help = "Examples:\n  quorumctl reboot slots 3 --group workers")]
    Slots {
        /// Number of slots, initially 1; 0 blocks all further reboots
        count: usize,
        /// Group of hosts
        #[arg(long, value_parser = group_name, default_value = "default")]
        group: String,
    },
    /// Serve the FleetLock protocol on 127.0.0.1, for this host's update agent
    #[command(after_help = "Examples:\n  quorumctl reboot fleetlock -- systemctl is-active nginx")]
    Fleetlock(FleetLock),
    /// Restart only the daemon, when the cluster can spare this host, as after an upgrade
    #[command(after_help = "Examples:\n  quorumctl reboot upgrade -- systemctl restart quorumd")]
    Upgrade(Upgrade),
}

#[derive(Args, Debug)]
pub(crate) struct Begin {
    /// Group of hosts with which this host shares reboot slots
    #[arg(long, value_parser = group_name, default_value = "default")]
    group: String,
    /// Report a problem if this host keeps its slot for longer than this
    #[arg(long, value_name = "DURATION", value_parser = duration, default_value = "30m")]
    alert_after: Duration,
    /// How long to wait until this host may reboot; 0s: do not wait [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    wait: Option<Duration>,
    /// Command that reboots this host; if it fails, the host keeps its slot [default: none]
    #[arg(last = true, value_name = "CMD")]
    command: Vec<OsString>,
}

#[derive(Args, Debug)]
pub(crate) struct Finish {
    /// Release the slot even though this host has not rebooted, for example after other maintenance
    #[arg(long)]
    same_boot: bool,
    /// How long to keep retrying CHECK; 0s: run it once [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    wait: Option<Duration>,
    #[command(flatten)]
    check: HealthCheck,
}

impl RebootCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<u8, Failure> {
        match self {
            Self::Begin(begin) => begin.run(session).await?,
            Self::Finish(finish) => {
                unless_signalled(&mut Signals::listen()?, finish.run(session)).await?
            }
            Self::Fleetlock(server) => match server.run(session).await? {},
            Self::Upgrade(upgrade) => upgrade.run(&session.client).await?,
            Self::List => list(session).await?,
            Self::Release { host } => {
                if !slots::release(&session.client, |it| it.node == host || it.id == host).await? {
                    let message = format!("{host:?} has no slot: see `quorumctl reboot list`");
                    return Err(Failure::new(NOT_FOUND, message));
                }
                list(session).await?;
            }
            Self::Slots { count, group } => {
                let change = |reboots: &mut Reboots| match count {
                    1 => reboots.slots.remove(&group),
                    _ => reboots.slots.insert(group.clone(), count),
                };
                slots::key(&session.client).update(change).await?;
                list(session).await?;
            }
        }
        Ok(SUCCESS)
    }
}

impl Begin {
    async fn run(self, session: &Session) -> Result<(), Failure> {
        let client = &session.client;
        let wait = Wait::new(self.wait);
        let had_slot = retry_unavailable(wait.left(), async || slots::held(client, None).await)
            .await?
            .is_some();

        let departure = Mutex::new(Departure::within(wait.left()));
        let ask = async || {
            let decision =
                departure.lock().await.ask(client, None, &self.group, self.alert_after).await?;
            Ok(match decision {
                Decision::Wait(obstacle) => Err(obstacle.to_string()),
                Decision::Granted => Ok(()),
            })
        };
        let taken = unless_signalled(&mut Signals::listen()?, wait.until(ask)).await;
        let result = taken.and_then(|()| self.reboot(session));

        if result.is_err()
            && !had_slot
            && let Ok(status) = client.status().await
        {
            // If this fails too, a wait is soon forgotten, and a slot raises the alert.
            let _ = slots::release(client, |host| host.id == status.node).await;
        }
        result
    }

    /// Becomes the command, if there is one.
    fn reboot(&self, session: &Session) -> Result<(), Failure> {
        let text = "this host has a slot until `quorumctl reboot finish`";
        session.output.print(&json!({ "state": "rebooting" }), text)?;
        let [program, arguments @ ..] = &self.command[..] else { return Ok(()) };
        let error = Command::new(program).args(arguments).exec();
        let status =
            if error.kind() == ErrorKind::NotFound { COMMAND_NOT_FOUND } else { CANNOT_RUN };
        Err(Failure::new(status, format!("cannot run {}: {error}", program.display())))
    }
}

impl Finish {
    async fn run(self, session: &Session) -> Result<(), Failure> {
        let client = &session.client;
        let wait = Wait::new(self.wait);
        let Some(slot) =
            retry_unavailable(wait.left(), async || slots::held(client, None).await).await?
        else {
            return Ok(session
                .output
                .print(&json!({ "released": false }), "this host has no slot")?);
        };

        if slot.boot == kernel_boot_id()? && !self.same_boot {
            let message = "this host has not rebooted since it got its slot: add --same-boot to \
                release the slot anyway";
            return Err(Failure::new(CONDITION_FAILED, message));
        }

        wait.until(async || Ok(self.check.run().await)).await?;
        // If the host has begun another reboot meanwhile, its entry differs and stays.
        let release = async || slots::release(client, |host| *host == slot).await;
        let released = retry_unavailable(wait.left(), release).await?;

        let text = match released {
            true => "this host is healthy, and has released its slot",
            false => "the slot was released or acquired again in the meantime",
        };
        Ok(session.output.print(&json!({ "released": released }), text)?)
    }
}

/// The time that `--wait` allows.
struct Wait {
    since: Instant,
    limit: Duration,
}

impl Wait {
    fn new(limit: Option<Duration>) -> Self {
        Self { since: Instant::now(), limit: limit.unwrap_or(Duration::MAX) }
    }

    fn left(&self) -> Duration {
        self.limit.saturating_sub(self.since.elapsed())
    }

    /// Repeats `attempt` while it returns a reason to wait, and prints each new reason.
    async fn until(
        &self,
        attempt: impl AsyncFn() -> Result<Result<(), String>, Failure>,
    ) -> Result<(), Failure> {
        let mut printed = String::new();
        while let Err(reason) = retry_unavailable(self.left(), &attempt).await? {
            if self.left().is_zero() {
                return Err(Failure::new(CONDITION_FAILED, reason));
            }
            if reason != printed {
                print_note(&format!("waiting: {reason}"));
                printed = reason;
            }
            sleep(PAUSE.min(self.left())).await;
        }
        Ok(())
    }
}

async fn list(session: &Session) -> Result<(), Failure> {
    let (mut reboots, now): (Reboots, _) = (slots::key(&session.client).read().await?, now_ms());
    reboots.forget_silent(now);
    let members = session.client.status().await?.members;
    reboots.forget_removed(|name| members.iter().any(|member| member.name == name));
    let row = |host: &Reboot, state: &str, since: &str| {
        let id = if host.id == host.node { "" } else { &host.id };
        [&host.node, &host.group, state, since, id].map(|it| escaped(it.as_bytes())).to_vec()
    };
    let mut rows = vec![["HOST", "GROUP", "STATE", "SINCE", "ID"].map(str::to_owned).to_vec()];
    rows.extend(reboots.rebooting.iter().map(|host| {
        let state = if host.is_overdue(now) { "overdue" } else { "rebooting" };
        row(host, state, &time_text(Duration::from_millis(host.since_ms)))
    }));
    rows.extend(reboots.waiting.iter().map(|host| row(host, "waiting", "")));
    let mut page = if rows.len() > 1 { table(&rows) } else { "no host reboots".to_owned() };
    for (group, count) in &reboots.slots {
        page.push_str(&format!("\nthe group {} has {count} slots", escaped(group.as_bytes())));
    }
    Ok(session.output.print(&reboots, page)?)
}
