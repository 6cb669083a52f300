//! Kills the holder of a lock, and measures when a waiter behind another sidecar has the lock.

use std::io;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use tokio::io::AsyncReadExt;
use tokio::process::{Child, Command};
use tokio::time::sleep;

use crate::api::Api;
use crate::figures::Figure;
use crate::http1::Http;
use crate::median_and_worst;
use crate::single::Agent;
use crate::voters::Voters;

/// Time for a waiter to join the queue.
const QUEUE_TIME: Duration = Duration::from_millis(20);
/// Time after which a waiter gives up.
const WAIT: Duration = Duration::from_secs(3);
/// Time from a sidecar's restart to the first kill.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// A process that has the lock `death-PID`.
struct Holder(Child);

/// Holders use one follower or its agent, and waiters the other one.
pub async fn measure(voters: &mut Voters, rounds: u16) -> Result<Vec<Figure>> {
    let leader = voters.find("leader").await?;
    let [near, far] = [1, 2].map(|offset| (leader + offset) % 3);
    let mut figures = Vec::new();

    let mut agent = Agent::start(voters, near).await?;
    let other = Agent::start(voters, far).await?;
    let holders = Holder::start_all(&agent.socket, rounds).await?;
    figures.extend(kill_all("behind agents", holders, &other.socket).await?);
    let holders = Holder::start_all(&agent.socket, rounds).await?;
    agent.process.restart()?;
    figures.extend(kill_all("behind a restarted agent", holders, &other.socket).await?);

    let other = voters.hosts[far].socket();
    let member = &mut voters.hosts[near];
    let holders = Holder::start_all(&member.socket(), rounds).await?;
    figures.extend(kill_all("on members", holders, &other).await?);
    let holders = Holder::start_all(&member.socket(), rounds).await?;
    member.kill()?;
    member.start_daemon()?;
    figures.extend(kill_all("on a restarted member", holders, &other).await?);
    Ok(figures)
}

async fn kill_all(place: &str, holders: Vec<Holder>, waiter: &Path) -> Result<Vec<Figure>> {
    let [median, worst] = ["median", "worst"].map(|kind| format!("{place}, {kind}"));
    sleep(SETTLE_TIME).await;
    let mut waiter = Http::connect(waiter).await?;
    let mut times = Vec::new();
    for holder in holders {
        let Some(time) = holder.hand_over(&mut waiter).await? else {
            return Ok(vec![Figure::millis(&format!("{place}, STILL HELD after"), WAIT)]);
        };
        times.push(time);
    }
    let times = median_and_worst(times);
    Ok(vec![Figure::millis(&median, times.0), Figure::millis(&worst, times.1)])
}

impl Holder {
    async fn start_all(socket: &Path, count: u16) -> Result<Vec<Self>> {
        let mut holders = Vec::new();
        for _ in 0..count {
            let mut command = Command::new("/proc/self/exe");
            command.arg("--hold").arg(socket).stdin(Stdio::piped()).stdout(Stdio::piped());
            let mut process = command.kill_on_drop(true).spawn()?;
            let output = process.stdout.as_mut().context("the holder has no output")?;
            output.read_u8().await.context("the holder has failed")?;
            holders.push(Self(process));
        }
        Ok(holders)
    }

    /// Returns `None` if the waiter does not get the lock.
    async fn hand_over(mut self, waiter: &mut Http) -> Result<Option<Duration>> {
        let pid = self.0.id().context("the holder has ended")?;
        let kill = async {
            sleep(QUEUE_TIME).await;
            let killed = Instant::now();
            self.0.start_kill()?;
            Ok(killed)
        };
        let take_over = async {
            let target = format!("/v1/locks/death-{pid}?for=1h&wait={}s", WAIT.as_secs());
            let (status, _) = waiter.call("POST", &target, b"").await?;
            ensure!(matches!(status, 200 | 409), "{target}: {status}");
            Ok((status, Instant::now()))
        };
        let (killed, (status, responded)) = tokio::try_join!(kill, take_over)?;
        ensure!(killed < responded, "the waiter has not waited for a living holder");
        Ok((status == 200).then(|| responded - killed))
    }
}

/// Runs as a holder. It prints a line when it is ready to be killed.
pub async fn hold(socket: &Path) -> Result<()> {
    let pid = std::process::id();
    Api::new(socket).call("POST", &format!("/v1/locks/death-{pid}?for=1h&pid={pid}"), "").await?;
    println!();
    io::read_to_string(io::stdin())?;
    bail!("the benchmark has ended before its holder")
}
