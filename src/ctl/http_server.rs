//! Accepts the connections of the commands that serve HTTP on a loopback port.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use hyper::body::{Body, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use quorumd_base::limits;
use quorumd_support::accept::next_connection;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

/// Maximum number of open connections. Further ones are closed.
const CONNECTIONS_MAX: usize = 64;
/// Maximum time until a connection has sent the head of its next request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves for ever. `connected` returns the function that handles the requests of a connection.
pub(super) async fn serve<A, F, B>(
    listener: TcpListener,
    connected: impl Fn(&TcpStream) -> A,
) -> Infallible
where
    A: Fn(Request<Incoming>) -> F + Send + 'static,
    F: Future<Output = Response<B>> + Send + 'static,
    B: Body<Data = Bytes, Error = Infallible> + Send + 'static,
{
    let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let (stream, _) = next_connection(|| listener.accept(), |_| {}).await;
        let Ok(slot) = slots.clone().try_acquire_owned() else { continue };

        let answer = connected(&stream);
        let service = service_fn(move |request| {
            let response = answer(request);
            async { Ok::<_, Infallible>(response.await) }
        });

        let mut builder = http1::Builder::new();
        builder.timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT);
        builder.max_header_size(limits::HEAD_BYTES_MAX);
        let connection = builder.serve_connection(TokioIo::new(stream), service);
        tokio::spawn(async move {
            // An error means that the peer has closed the connection, or sent no HTTP.
            let _ = connection.await;
            drop(slot);
        });
    }
}
