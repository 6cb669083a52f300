//! A key that exists while this process runs, and comes back after an outage or a pause.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use quorumd_base::timing::confirmation_interval;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::call::{Call, Client, WriteOptions};
use super::error::Error;
use super::kv::{PutCondition, PutOptions};
use super::messages::{Code, DurationText, GrantLeaseRequest, HexId, KeepaliveAnswer, LeaseAnswer};

/// A key that a task renews, and writes again whenever it is missing. Dropping this deletes the key
/// in the background.
#[derive(Debug)]
#[must_use = "the key is deleted when this is dropped"]
pub struct Registration {
    /// The task deletes the key when this is dropped.
    open: oneshot::Sender<Infallible>,
    task: JoinHandle<Result<(), Error>>,
}

/// The state of the task.
struct RegisteredKey {
    client: Client,
    key: Bytes,
    value: Bytes,
    ttl: Duration,
    lease: Option<HexId>,
    /// The lease under which the key was last written.
    written_under: Option<HexId>,
}

impl Client {
    /// Sets a key that is deleted when this process exits, or `ttl` after the process was paused or
    /// its host has failed. A value that another program writes is left alone.
    pub async fn register(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        ttl: Duration,
    ) -> Result<Registration, Error> {
        let (key, value) = (Bytes::copy_from_slice(key.as_ref()), value.into());
        let mut registered = RegisteredKey {
            client: self.clone(),
            key,
            value,
            ttl,
            lease: None,
            written_under: None,
        };
        let (open, closed) = oneshot::channel();
        let (report, first_write) = oneshot::channel();

        // The task also cleans up if the caller drops this future.
        let task = tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = closed => {}
                () = registered.maintain(report) => {}
            }
            registered.revoke().await
        });
        first_write.await.map_err(|error| Error::Broken { detail: error.to_string() })??;
        Ok(Registration { open, task })
    }
}

impl Registration {
    /// Deletes the key unless it was overwritten. After an error, the key expires by itself.
    pub async fn close(self) -> Result<(), Error> {
        drop(self.open);
        self.task.await.map_err(|error| Error::Broken { detail: error.to_string() })?
    }
}

impl RegisteredKey {
    /// Returns only if the first write fails.
    async fn maintain(&mut self, report: oneshot::Sender<Result<(), Error>>) {
        let written = self.write(PutCondition::Always).await;
        let is_written = written.is_ok();
        let _ = report.send(written);
        if !is_written {
            return;
        }
        loop {
            sleep(confirmation_interval(self.ttl)).await;
            // The next round repeats whatever has failed.
            let _ = self.refresh().await;
        }
    }

    async fn refresh(&mut self) -> Result<(), Error> {
        match renew(&self.client, self.lease).await {
            Err(error) if error.code() == Some(Code::LeaseNotFound) => self.lease = None,
            renewed => renewed?,
        }

        // A member that is behind delays reads, but still renews leases.
        let (client, lease, ttl) = (self.client.clone(), self.lease, self.ttl);
        let renewals = async {
            loop {
                sleep(confirmation_interval(ttl)).await;
                let _ = renew(&client, lease).await;
            }
        };
        tokio::select! {
            written = self.write_if_missing() => written,
            never = renewals => never,
        }
    }

    async fn write_if_missing(&mut self) -> Result<(), Error> {
        let is_missing = match self.client.get(&self.key).await {
            // A caller that may only write still learns that its lease has ended.
            Err(error) if error.code() == Some(Code::Forbidden) => self.lease != self.written_under,
            record => record?.is_none(),
        };
        if is_missing {
            self.write(PutCondition::Absent).await?;
        }
        Ok(())
    }

    async fn write(&mut self, condition: PutCondition) -> Result<(), Error> {
        if self.lease.is_none() {
            let request =
                GrantLeaseRequest { ttl: Some(DurationText(self.ttl)), ..Default::default() };
            let grant = Call::new(Method::POST, "/v1/leases").json(&request)?;
            let granted: LeaseAnswer = self.client.json(&grant.query("pid", "self")).await?;
            self.lease = Some(granted.lease);
        }
        let options = PutOptions { condition, lease: self.lease, ..PutOptions::default() };
        self.client.put_with(&self.key, self.value.clone(), &options).await?;
        self.written_under = self.lease;
        Ok(())
    }

    async fn revoke(&self) -> Result<(), Error> {
        let Some(lease) = self.lease else { return Ok(()) };
        match self.client.revoke_lease(lease, &WriteOptions::default()).await {
            Err(error) if error.code() != Some(Code::LeaseNotFound) => Err(error),
            _ => Ok(()),
        }
    }
}

async fn renew(client: &Client, lease: Option<HexId>) -> Result<(), Error> {
    let Some(lease) = lease else { return Ok(()) };
    let keepalive = Call::new(Method::POST, &format!("/v1/leases/{lease}/keepalive"));
    client.json::<KeepaliveAnswer>(&keepalive.query("pid", "self")).await.map(drop)
}

#[cfg(test)]
mod tests {
    use quorumd_testkit::scripted_daemon::{Reply, ScriptedDaemon, lease_granted};
    use tokio::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn the_lease_is_renewed_while_a_read_waits() {
        let (sender, mut methods) = mpsc::unbounded_channel();
        let daemon = ScriptedDaemon::start(move |seen| {
            let _ = sender.send(seen.method.clone());
            let written =
                r#"{"key":"key","revision":7,"create_revision":7,"mod_revision":7,"version":1}"#;
            match seen.method.as_str() {
                "GET" => Reply::Silence,
                "PUT" => Reply::json(201, written),
                _ => lease_granted(),
            }
        });
        let client = Client::new(&daemon.socket);
        let _registration = client.register("key", "", Duration::from_secs(1)).await.unwrap();

        // The grant, the write, the first renewal and the read come first.
        for expected in ["POST", "PUT", "POST", "GET", "POST", "POST"] {
            assert_eq!(methods.recv().await.unwrap(), expected);
        }
    }
}
