//! Keeps a connection open for each lease that is bound to this process. The daemon ends the lease
//! when the process closes that connection.
//!
//! This covers the cases in which no code is left to revoke the lease: `exec` closes the
//! connection, and so does a guard that is dropped after its runtime or together with it.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorumd_base::lock;
use quorumd_support::os::Backoff;
use tokio::net::UnixStream;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::call::Client;
use super::messages::HexId;

/// How long a new lease waits for the daemon's first response.
const FIRST_RESPONSE_WITHIN: Duration = Duration::from_secs(1);
/// The pauses between two requests that the daemon refuses.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));

/// The current connection. The task must not be its only owner: a runtime that ends drops its
/// tasks, and would release a lock whose guard still exists. That also rules out hyper.
type SharedConnection = Arc<Mutex<Option<Arc<UnixStream>>>>;

/// The tether of one lease. Dropping it ends the lease.
#[derive(Debug)]
pub(super) struct Tether {
    _connection: SharedConnection,
    task: JoinHandle<()>,
}

impl Tether {
    /// Connects now, and again whenever the daemon has closed the connection.
    pub(super) async fn open(client: &Client, lease: HexId) -> Self {
        let (connection, (responded, first_response)) =
            (SharedConnection::default(), oneshot::channel());
        let connector = Connector {
            socket: client.socket().to_owned(),
            lease,
            connection: connection.clone(),
            responded: Some(responded),
        };
        let tether = Self { _connection: connection, task: tokio::spawn(connector.run()) };
        // A slow daemon still finds the request, because it stays in the open connection.
        let _ = timeout(FIRST_RESPONSE_WITHIN, first_response).await;
        tether
    }
}

impl Drop for Tether {
    fn drop(&mut self) {
        self.task.abort();
    }
}

struct Connector {
    socket: PathBuf,
    lease: HexId,
    connection: SharedConnection,
    /// Dropped when the first request has a response, or has failed.
    responded: Option<oneshot::Sender<()>>,
}

impl Connector {
    async fn run(mut self) {
        let mut pauses = PAUSES;
        // The daemon that has just granted the lease knows it. One that has restarted may not.
        let mut query = "?consistency=local";
        loop {
            match self.request(query).await.as_ref().map(|start| &start[..]) {
                // The lease has ended.
                Ok(b"HTTP/1.1 404") => return,
                Ok(b"HTTP/1.1 200") | Err(_) => pauses = PAUSES,
                Ok(_) => {}
            }
            query = "";
            self.responded = None;
            sleep(pauses.pause()).await;
        }
    }

    /// Returns the start of the response once the daemon has closed the connection. There is no
    /// time limit, because giving up would end the lease.
    async fn request(&mut self, query: &str) -> io::Result<Vec<u8>> {
        let stream = Arc::new(UnixStream::connect(&self.socket).await?);
        *lock(&self.connection) = Some(stream.clone());

        let request = format!(
            "POST /v1/leases/{}/tether{query} HTTP/1.1\r\nhost: quorumd\r\n\
             connection: close\r\n\r\n",
            self.lease
        );
        let mut unsent = request.as_bytes();
        while !unsent.is_empty() {
            stream.writable().await?;
            unsent = &unsent[unless_blocked(stream.try_write(unsent))?.unwrap_or(0)..];
        }

        // Only the status is kept. Reading continues in order to notice the end of the connection.
        let mut start = Vec::new();
        let mut buffer = [0; 512];
        loop {
            stream.readable().await?;
            match unless_blocked(stream.try_read(&mut buffer))? {
                None => {}
                Some(0) => return Ok(start),
                Some(count) => {
                    start.extend_from_slice(&buffer[..count]);
                    start.truncate("HTTP/1.1 200".len());
                    self.responded = None;
                }
            }
        }
    }
}

fn unless_blocked(result: io::Result<usize>) -> io::Result<Option<usize>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
        result => result.map(Some),
    }
}
