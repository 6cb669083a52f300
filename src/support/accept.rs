//! Accepts connections, and outlasts a shortage of file descriptors.

use std::io;
use std::time::Duration;

use quorumd_base::log;
use rustix::io::Errno;

/// Pause during a shortage, in which an immediate retry would fail too.
const SHORTAGE_PAUSE: Duration = Duration::from_millis(50);

/// Calls `accept` until it returns a connection. `on_shortage` learns that descriptors or memory
/// have run out. This future may be dropped at any time.
pub async fn next_connection<T, F: Future<Output = io::Result<T>>>(
    accept: impl Fn() -> F,
    on_shortage: impl Fn(&io::Error),
) -> T {
    loop {
        let error = match accept().await {
            Ok(connection) => return connection,
            Err(error) => error,
        };
        match Errno::from_io_error(&error) {
            Some(Errno::MFILE | Errno::NFILE | Errno::NOBUFS | Errno::NOMEM) => on_shortage(&error),
            // The connection ended before it was accepted (accept(2)). The next one may succeed.
            Some(Errno::CONNABORTED) => continue,
            _ => log::debug!(%error, "a connection could not be accepted"),
        }
        tokio::time::sleep(SHORTAGE_PAUSE).await;
    }
}
