//! Several programs read a number, add one, and write the result. A lock lets them take turns, and
//! its fencing token keeps the sum right if a program is paused until it has lost the lock.
//!
//! Two keys play the part of a row in your database: the number, and the greatest token. Start the
//! example several times at once, on any hosts of the cluster:
//!
//! ```text
//! for i in 1 2 3; do cargo run --example distributed_lock -- visits 10 & done; wait
//! quorumctl get visits
//! ```

use std::time::Duration;

use quorumd::client::{
    AcquireOptions, Client, Code, Compare, CompareOp, Error, Field, Operand, Target, TxnOperation,
    TxnRequest, TxnResult, WriteOptions,
};
use tokio::time::sleep;

type Failure = Box<dyn std::error::Error>;

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let mut arguments = std::env::args().skip(1);
    let key = arguments.next().unwrap_or_else(|| "visits".to_owned());
    let mut left: u32 = arguments.next().map_or(Ok(10), |text| text.parse())?;
    let ttl = std::env::var_os("TTL").map_or(Ok(10), |text| text.to_string_lossy().parse());
    let ttl = ttl.map_err(|_| "TTL must be a number of seconds")?;
    let options = AcquireOptions {
        ttl: Some(Duration::from_secs(ttl)),
        // This process renews the lease, so that it loses the lock if it is paused.
        outlives_process: true,
        ..AcquireOptions::default()
    };
    let client = Client::from_env();
    while left > 0 {
        let lock = match client.lock(format!("lock-of-{key}"), &options).await {
            Err(error) if error.is_transient() || error.code() == Some(Code::LeaseNotFound) => {
                println!("cannot acquire the lock, retrying: {error}");
                sleep(Duration::from_secs(1)).await;
                continue;
            }
            lock => lock?,
        };
        let token = lock.token();
        let added = add_one(&Row { client: &client, key: &key, token }).await;
        // If the daemon does not respond, the lease expires.
        let _ = lock.release().await;
        match added? {
            Some(sum) => {
                println!("{sum} with token {token}");
                left -= 1;
            }
            None => println!("token {token} was refused, retrying"),
        }
    }
    Ok(())
}

/// Returns the new sum, or `None` if a later holder of the lock has registered its token.
async fn add_one(row: &Row<'_>) -> Result<Option<u64>, Failure> {
    let Some(number) = row.register_and_read().await? else { return Ok(None) };
    sleep(Duration::from_millis(200)).await; // Stands for work, which may take any time.
    Ok(row.write(number + 1).await?.then_some(number + 1))
}

/// The protected number, as the holder of a token uses it.
struct Row<'a> {
    client: &'a Client,
    key: &'a str,
    token: u64,
}

impl Row<'_> {
    /// Registers the token unless there is a greater one. No earlier holder can write after that,
    /// so the number stays as it was read.
    async fn register_and_read(&self) -> Result<Option<u64>, Failure> {
        let read = TxnOperation::Get(Target::Key(self.key.to_owned().into()));
        let request = TxnRequest {
            compares: vec![self.registered_is(CompareOp::Greater)],
            then: Vec::new(),
            or_else: vec![put(self.token_key(), self.token_text()), read],
        };
        let answer = self.client.txn(&request, &once()).await?;
        let Some(TxnResult::Get { keys, .. }) = answer.results.last() else { return Ok(None) };
        let value = keys.first().and_then(|record| record.value.as_deref()).unwrap_or(b"0");
        Ok(Some(std::str::from_utf8(value)?.trim().parse()?))
    }

    /// Writes the number if this very token is still the registered one.
    async fn write(&self, number: u64) -> Result<bool, Error> {
        let request = TxnRequest {
            compares: vec![self.registered_is(CompareOp::Equal)],
            then: vec![put(self.key.to_owned(), number.to_string())],
            or_else: Vec::new(),
        };
        Ok(self.client.txn(&request, &once()).await?.succeeded)
    }

    fn registered_is(&self, op: CompareOp) -> Compare {
        let value = Operand::Bytes(self.token_text().into());
        Compare { key: self.token_key().into(), field: Field::Value, op, value }
    }

    fn token_key(&self) -> String {
        format!("token-of-{}", self.key)
    }

    /// Has leading zeros, because values are compared as bytes.
    fn token_text(&self) -> String {
        format!("{:020}", self.token)
    }
}

fn put(key: String, value: String) -> TxnOperation {
    TxnOperation::Put { key: key.into(), value: value.into(), lease: None }
}

/// Repeats a write with the same idempotency key while its outcome is unknown.
fn once() -> WriteOptions {
    WriteOptions::retrying(Duration::from_secs(300))
}
