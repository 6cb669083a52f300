//! The example at the top of `src/lib.rs`, which needs a daemon and so cannot run as a doctest.

use quorumd::client::{AcquireOptions, Client, Error};

#[tokio::main(flavor = "current_thread")]
pub async fn main() -> Result<(), Error> {
    // The daemon of this host: $QUORUMD_SOCKET, or /run/quorumd/quorumd.sock.
    let client = Client::from_env();
    let lock = client.lock("migrate", &AcquireOptions::default()).await?;
    tokio::select! {
        written = client.put("app/schema", "42") => println!("revision {}", written?.revision),
        loss = lock.lost() => eprintln!("lost the lock: {}", loss.reason()),
    }
    lock.release().await?;
    Ok(())
}
