//! Sends requests to the local API of a daemon.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde::de::DeserializeOwned;
use tokio::time::{sleep, timeout};

use crate::http1::Http;

/// Longer than the daemon's own timeout, so that its error arrives first.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

/// A client of one daemon. It connects again after its connection has failed.
pub struct Api {
    socket: PathBuf,
    connection: Option<Http>,
}

impl Api {
    pub fn new(socket: &Path) -> Self {
        Self { socket: socket.to_owned(), connection: None }
    }

    /// Returns the JSON of a successful response.
    pub async fn json<T: DeserializeOwned>(
        &mut self,
        method: &str,
        target: &str,
        body: &str,
    ) -> Result<T> {
        Ok(serde_json::from_slice(&self.call(method, target, body).await?)?)
    }

    /// Returns the body of a successful response.
    pub async fn call(&mut self, method: &str, target: &str, body: &str) -> Result<Vec<u8>> {
        let response = timeout(REQUEST_TIMEOUT, self.exchange(method, target, body)).await;
        let (status, body) = response.with_context(|| format!("{method} {target} hangs"))??;
        ensure!(status < 300, "{method} {target}: {status} {}", String::from_utf8_lossy(&body));
        Ok(body)
    }

    async fn exchange(&mut self, method: &str, target: &str, body: &str) -> Result<(u16, Vec<u8>)> {
        // The connection is kept only if its response was read completely.
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => Http::connect(&self.socket).await?,
        };
        let (status, body) = connection.call(method, target, body.as_bytes()).await?;
        let response = (status, body.to_vec());
        self.connection = Some(connection);
        Ok(response)
    }
}

/// Repeats `attempt` until it succeeds. Returns its last error after a minute.
pub async fn retry<T>(mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        match attempt().await {
            Err(_) if Instant::now() < deadline => sleep(RETRY_INTERVAL).await,
            result => return result,
        }
    }
}
