//! A leader that works for hours. Start several copies, and only one consumes.
//!
//! ```text
//! QUORUMD_SOCKET=quorumd-dev/n1/quorumd.sock cargo run --example consumer
//! ```

use std::time::{Duration, UNIX_EPOCH};

use quorumd::client::Client;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

/// The time that the work needs to stop.
const GRACE: Duration = Duration::from_secs(2);

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut terminate = signal(SignalKind::terminate())?;
    // `with_pid` hands over at exit. It is for fenced or idempotent work in this process.
    let mut candidate = Client::from_env().with_pid().candidate("orders");

    let mut is_stopping = false;
    let mut is_standby = false;
    while !is_stopping {
        let turn = tokio::select! {
            turn = candidate.lead(GRACE, Duration::from_secs(5)) => turn?,
            _ = terminate.recv() => break,
        };
        let Some(leadership) = turn else {
            if !is_standby {
                println!("standing by");
            }
            is_standby = true;
            continue;
        };
        is_standby = false;

        tokio::select! {
            biased; // A process that was paused must see its loss before it works again.
            loss = leadership.lost() => println!("stopping: {}", loss.reason()),
            _ = terminate.recv() => is_stopping = true,
            () = work(leadership.token()) => {}
        }
        sleep(Duration::from_millis(200)).await; // Stands for your clean-up.
        report("stopped", leadership.token());
    }

    // Without this request, the exit would count as a crash.
    if let Err(error) = candidate.leave().await {
        println!("cannot resign: {error}");
    }
    Ok(())
}

/// Your work goes here. Send the token with each database write.
async fn work(token: u64) {
    loop {
        report("consuming", token);
        sleep(Duration::from_millis(500)).await;
    }
}

fn report(event: &str, token: u64) {
    println!("{} {event} with token {token}", UNIX_EPOCH.elapsed().unwrap_or_default().as_millis());
}
