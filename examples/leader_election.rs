//! Several copies of a service run, and only one of them does the work: sends the reports, runs the
//! migrations, or owns the external address. It continues while its daemon restarts. Another copy
//! takes over at once if this one exits, and after `TTL` seconds if it is paused or killed.
//!
//! Start the example in several terminals, on any hosts of the cluster, and end the leader:
//!
//! ```text
//! cargo run --example leader_election -- reports alice
//! cargo run --example leader_election -- reports bob
//! ```

use std::time::{Duration, UNIX_EPOCH};

use quorumd::client::{CampaignOptions, Client, Code, Condition, Error, Hold, Turn};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

/// The longest time that one step of the work takes.
const STEP: Duration = Duration::from_secs(1);

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut arguments = std::env::args().skip(1);
    let election = arguments.next().unwrap_or_else(|| "reports".to_owned());
    let me = arguments.next().unwrap_or_else(|| format!("pid-{}", std::process::id()));
    let ttl = std::env::var_os("TTL").map_or(Ok(10), |text| text.to_string_lossy().parse());
    let ttl = ttl.ok().map(Duration::from_secs).filter(|ttl| *ttl >= 3 * STEP);
    let ttl =
        ttl.ok_or(format!("TTL must be a number of seconds, and at least {}", 3 * STEP.as_secs()))?;
    let options = CampaignOptions {
        value: me.clone().into(),
        ttl: Some(ttl),
        // This process renews the lease. With `false` the daemon does, so that a killed process is
        // replaced at once, and a paused one never.
        outlives_process: true,
        ..CampaignOptions::default()
    };
    let (client, mut terminate) = (Client::from_env(), signal(SignalKind::terminate())?);
    loop {
        let mut leadership = None;
        let turn = async {
            let held = leadership.insert(campaign(&client, &election, &options).await?);
            lead(&me, held).await;
            Ok::<_, Error>(())
        };
        let ended = tokio::select! {
            ended = turn => Some(ended),
            _ = terminate.recv() => None,
            _ = tokio::signal::ctrl_c() => None,
        };
        // This lets the next copy in, so the work must have stopped by now. If the daemon does not
        // respond, the lease expires.
        if let Some(leadership) = leadership {
            let _ = leadership.release().await;
        }
        match ended {
            None => return Ok(()),
            Some(Ok(())) => println!("{me} leads no longer"),
            Some(Err(error)) => return Err(error.into()),
        }
    }
}

/// Waits until this copy leads. Fails only if trying again would not help.
async fn campaign(client: &Client, name: &str, options: &CampaignOptions) -> Result<Hold, Error> {
    let attempt = async || {
        let mut campaign = client.campaign(name, options).await?;
        loop {
            match campaign.next().await? {
                Turn::Held(leadership) => return Ok::<_, Error>(leadership),
                Turn::Waiting { position, .. } => println!("waiting, position {position}"),
            }
        }
    };
    loop {
        match attempt().await {
            Err(error) if error.is_transient() || error.code() == Some(Code::LeaseNotFound) => {
                println!("cannot campaign, retrying: {error}");
                sleep(Duration::from_secs(1)).await;
            }
            result => return result,
        }
    }
}

/// Works while no other copy can lead before the next step has ended.
async fn lead(me: &str, leadership: &Hold) {
    while !matches!(leadership.state().condition, Condition::Lost(_))
        && leadership.valid_until().remaining() > STEP
    {
        if !work(me, leadership.token()).await {
            return;
        }
    }
}

/// One step. This process can be paused in the middle of it, so register the token with your
/// database before you read, and send it with each write, as `distributed_lock.rs` does.
/// Returns false if the database refuses the token.
async fn work(me: &str, token: u64) -> bool {
    let time = || UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64();
    let begin = time();
    sleep(STEP / 4).await;
    println!("{me} worked from {begin:.3} to {:.3} with token {token}", time());
    true
}
