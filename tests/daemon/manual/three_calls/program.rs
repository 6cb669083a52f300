//! The Rust program of docs/guides/applications.md.

use std::time::Duration;

use quorumd::client::{AcquireOptions, Client, Hold};
use tokio::signal::unix::{SignalKind, signal};

#[tokio::main]
pub async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let client = Client::from_env();
    let mut mirror = client.mirror("shop/");
    let settings = tokio::sync::watch::Sender::new(mirror.next().await?.values.clone());

    let report = async |hold: &Hold| {
        let greeting = settings.borrow().get(&b"shop/greeting"[..]).cloned().unwrap_or_default();
        println!("{} with token {}", greeting.escape_ascii(), hold.token());
        client.with_fence(hold.fence()).put("jobs/status", "done").await
    };
    let mut candidate = client.candidate("report");
    let mut leading = Box::pin(candidate.run(Duration::from_secs(2), async |_| {
        loop {
            let done = client.run_locked("shop/report", &AcquireOptions::default(), &report).await;
            if let Err(error) = done.flatten() {
                eprintln!("{error}");
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }));

    loop {
        tokio::select! {
            failed = &mut leading => failed?,
            state = mirror.next() => drop(settings.send_replace(state?.values.clone())),
            _ = terminate.recv() => break,
        }
    }
    drop(leading);
    candidate.leave().await?;
    Ok(())
}
