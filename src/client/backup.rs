//! Requests that make and restore backups.

use bytes::Bytes;
use hyper::Method;
use tokio::sync::mpsc;

use super::call::{Call, Client, ReadOptions};
use super::connection::Lines;
use super::error::Error;
use super::messages::RestoreAnswer;

impl Client {
    /// Returns a backup of all keys that are not attached to a lease. It arrives in chunks. If the
    /// daemon stops meanwhile, the end of the backup is missing.
    pub async fn backup(&self, options: &ReadOptions) -> Result<Backup, Error> {
        let call = Call::new(Method::GET, "/v1/backup").read(options);
        Ok(Backup { response: self.stream(&call).await? })
    }

    /// Replaces all keys that are not attached to a lease by those of a backup. `chunks` sends the
    /// backup. If this fails, nothing has changed, unless [`Error::applied`] says otherwise.
    pub async fn restore(&self, chunks: mpsc::Receiver<Bytes>) -> Result<RestoreAnswer, Error> {
        let call = Call::new(Method::PUT, "/v1/backup").query("timeout", "60s");
        self.upload(&call, chunks).await
    }
}

/// A backup that the daemon sends.
pub struct Backup {
    response: Lines,
}

impl Backup {
    /// Returns the next bytes, or `None` at the end. This future may be dropped at any time.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        self.response.chunk().await
    }
}
