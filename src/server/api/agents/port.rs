//! Accepts the connections of agents, and closes those that are revoked, dead or overdue.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::os::fd::AsRawFd;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use quorumd_base::{limits, log};
use quorumd_support::accept::next_connection;
use rustix::process::{Resource, getrlimit};
use rustls::AlertDescription;
use rustls::server::Acceptor;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Handle};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::{StartHandshake, TlsStream};

use super::client::{Client, RuleUse};
use super::handshakes::{Handshakes, Stranger};
use super::session::{self, News};
use crate::api::context::Context;
use crate::api::health::agent_rules::compare_rules;
use crate::api::tables::budget::OPEN_PER_AGENT_MAX;
use crate::api::tables::roster::{Handshake, Rejection};
use crate::peer::transport::counted::Counted;
use crate::pki::{Urgency, agent_key};
use crate::sidecar::http::connection::{Activity, CloseCommand, MonitoredSocket, Phase};
use crate::sidecar::http::http2::{CANCELLED_MAX, STREAM_ERRORS_MAX, Turns, window_for};
use crate::sidecar::http::problem::ApiError;

/// Largest number of connections that have not proved a listed key.
const STRANGERS_MAX: u64 = 2_048;
/// A silent agent is pinged after this time, and has as long to respond.
const CHECK_EVERY: Duration = Duration::from_secs(10);
/// The time in which the requests of a closing connection can end. No agent delays a stop further.
const FAREWELL: Duration = Duration::from_secs(1);
/// Maximum number of streams of one agent, including those that are being refused.
const STREAMS_MAX: u32 = 2 * OPEN_PER_AGENT_MAX + 64;
/// How much of one request an agent may send before it is read.
const STREAM_WINDOW_BYTES: u32 = 128 * 1024;
/// The same for all its requests. When they have waited for the window, hyper begins each body with
/// a frame of one byte. A further small frame can end each part of the window.
const WINDOW_BYTES: u32 = window_for(STREAMS_MAX + 256);
/// How much one response, and the TLS of one connection, may buffer.
const UNSENT_BYTES_MAX: usize = 16 * 1024;

/// The port for agents.
pub struct AgentPort {
    listener: TcpListener,
    is_leaving: watch::Sender<bool>,
}

/// What all connections share.
pub(super) struct Shared {
    pub contexts: watch::Receiver<Arc<Context>>,
    pub news: watch::Receiver<News>,
    /// By user id. A reload keeps what is in use.
    pub rules: Mutex<BTreeMap<u32, Arc<RuleUse>>>,
}

impl AgentPort {
    pub(crate) fn new(listener: TcpListener) -> Self {
        Self { listener, is_leaving: watch::Sender::new(false) }
    }

    /// Returns a flag that sends the agents to other members, while this one still serves them.
    pub(crate) fn is_leaving(&self) -> watch::Sender<bool> {
        self.is_leaving.clone()
    }

    /// Serves agents on threads of their own, so that no message of Raft and no local renewal
    /// queues behind thousands of them. The task ends with the last connection after a stop.
    pub(in crate::api) fn start(
        self,
        contexts: watch::Receiver<Arc<Context>>,
    ) -> io::Result<JoinHandle<()>> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(Handle::current().metrics().num_workers())
            .thread_name("agents")
            .enable_all()
            .build()?;
        // Tasks that clean up after abandoned requests run until the process ends.
        let runtime = Box::leak(Box::new(runtime));
        let _entered = runtime.enter();
        let listener = TcpListener::from_std(self.listener.into_std()?)?;
        let port = listener.local_addr()?.port();
        let is_leaving = self.is_leaving.subscribe();

        Ok(runtime.spawn(async move {
            let context = contexts.borrow().clone();
            let (publisher, news) = watch::channel(News::default());
            let shared = Arc::new(Shared { contexts, news, rules: Mutex::default() });
            let mut connections = JoinSet::new();
            tokio::select! {
                biased;
                () = context.stopped() => {}
                never = session::publish(&context, port, is_leaving, publisher) => match never {},
                never = compare_rules(&context.services) => match never {},
                never = accept(listener, shared, &mut connections) => match never {},
            }
            while connections.join_next().await.is_some() {}
        }))
    }
}

async fn accept(listener: TcpListener, shared: Arc<Shared>, tasks: &mut JoinSet<()>) -> Infallible {
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let handshakes = Handshakes::new(STRANGERS_MAX.min(files / 8) as usize);
    let metrics = shared.contexts.borrow().metrics.clone();
    let roster = shared.contexts.borrow().services.agents.clone();
    let warn = |error: &io::Error| log::warn!(%error, "cannot accept an agent");
    loop {
        let (socket, from) = tokio::select! {
            accepted = next_connection(|| listener.accept(), warn) => accepted,
            Some(_) = tasks.join_next() => continue,
        };

        // The kernel gives out the lowest free number. The upper half is left to this host.
        let activity = Arc::new(Activity::new());
        if u64::from(socket.as_raw_fd().unsigned_abs()) >= files / 2 {
            metrics.count_agent_refusal("", "open files");
            roster.note_rejection(Rejection::OpenFiles, from.ip());
        } else if let Some(stranger) = handshakes.enter(from.ip(), activity.clone()) {
            tasks.spawn(serve(shared.clone(), socket, activity, stranger));
        } else {
            metrics.count_agent_refusal("", "handshakes");
        }
    }
}

type Socket = MonitoredSocket<Counted<Box<TlsStream<TcpStream>>>>;

async fn serve(
    shared: Arc<Shared>,
    socket: TcpStream,
    activity: Arc<Activity>,
    stranger: Stranger,
) {
    let context = shared.contexts.borrow().clone();
    let admission = Box::pin(admit(&context, shared, socket, &activity, stranger));
    let admitted = tokio::select! {
        admitted = admission => admitted,
        _ = activity.next_command() => None,
        () = context.stopped() => None,
    };
    let Some((socket, client)) = admitted else { return };

    // The box is freed when a stream begins, and the task of the request stays small.
    let service = service_fn(|request| Box::pin(client.clone().respond(request)));
    let turns = Turns::default();
    let socket = TokioIo::new(turns.pace(TokioIo::new(socket)));
    let connection = http(STREAMS_MAX).serve_connection(socket, service);

    // In a task of its own, this is not polled for each beat.
    let mut supervisor = JoinSet::new();
    supervisor.spawn(supervise(context, client.clone(), activity.clone()));
    activity.enter(Phase::Head);
    turns.run(activity.serve(connection)).await;
}

/// Makes the handshake. If the agent is refused, tells it why.
async fn admit(
    context: &Context,
    shared: Arc<Shared>,
    socket: TcpStream,
    activity: &Arc<Activity>,
    stranger: Stranger,
) -> Option<(Socket, Arc<Client>)> {
    socket.set_nodelay(true).ok()?;
    let ip = socket.peer_addr().ok()?.ip().to_canonical();

    // Each step has its own time, so that a long wait for the turn does not waste the handshake.
    let limit = limits::HANDSHAKE_TIMEOUT.as_duration();
    let hello = LazyConfigAcceptor::new(Acceptor::default(), socket);
    let StartHandshake { accepted, io: socket, .. } = timeout(limit, hello).await.ok()?.ok()?;
    let urgency = Urgency::of(&accepted.client_hello());

    let settings = context.node.tls().current();
    let begin = |socket| {
        StartHandshake::from_parts(accepted, socket)
            .into_stream_with(settings.agent_server.clone(), |tls| {
                tls.set_buffer_limit(Some(UNSENT_BYTES_MAX))
            })
    };
    let handshake = timeout(limit, stranger.in_turn(urgency, socket, begin)).await.ok()??;
    let socket = timeout(limit, handshake).await.ok()?;

    let failed = |error: &io::Error| {
        log::debug!(%error, "the handshake of an agent failed");
        let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
        if cause == Some(&rustls::Error::AlertReceived(AlertDescription::UnknownCA)) {
            context.metrics.count_agent_refusal("", "other CA");
            context.services.agents.note_rejection(Rejection::OtherCa, ip);
        }
    };
    let socket = socket.inspect_err(failed).ok()?;
    let key = agent_key(socket.get_ref().1.peer_certificates()?.first()?);
    let (socket, bytes) = Counted::new(Box::new(socket));
    let socket = MonitoredSocket::new(socket, activity.clone());

    let handshake = Handshake { ip, key };
    match Client::admit(context, shared, handshake, activity.clone(), bytes) {
        Ok(client) => return Some((socket, Arc::new(client))),
        Err(refusal) => timeout(limit, Box::pin(refuse(socket, refusal))).await.ok()?,
    }
    None
}

/// Responds to the first requests, and closes the connection.
async fn refuse(socket: Socket, refusal: ApiError) {
    const REQUESTS_MAX: u32 = 8;

    let requests = watch::Sender::new(0);
    let mut seen = requests.subscribe();
    let service = service_fn(|_| {
        requests.send_modify(|count| *count += 1);
        std::future::ready(Ok::<_, Infallible>(refusal.clone().with_applied().into_response()))
    });
    let mut connection = pin!(http(REQUESTS_MAX).serve_connection(socket, service));
    for count in [1, REQUESTS_MAX] {
        tokio::select! {
            _ = connection.as_mut() => return,
            _ = seen.wait_for(|seen| *seen >= count) => {}
        }
        connection.as_mut().graceful_shutdown();
    }
}

fn http(streams_max: u32) -> http2::Builder<TokioExecutor> {
    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder
        .timer(TokioTimer::new())
        .keep_alive_interval(CHECK_EVERY)
        .keep_alive_timeout(CHECK_EVERY)
        .auto_date_header(false)
        .max_concurrent_streams(streams_max)
        .max_pending_accept_reset_streams(CANCELLED_MAX)
        .max_local_error_reset_streams(STREAM_ERRORS_MAX)
        .max_header_list_size(limits::HEAD_BYTES_MAX as u32)
        .max_send_buf_size(UNSENT_BYTES_MAX)
        .initial_connection_window_size(WINDOW_BYTES)
        .initial_stream_window_size(STREAM_WINDOW_BYTES);
    builder
}

/// Ends a connection when its time has come.
async fn supervise(context: Arc<Context>, client: Arc<Client>, activity: Arc<Activity>) {
    let mut rules = context.services.host.access_changes();
    while !activity.is_overdue() {
        tokio::select! {
            () = sleep(CHECK_EVERY) => {}
            _ = rules.wait_for(|rules| rules.agent_rule(&client.subject).is_none()) => break,
            () = context.stopped() => break,
        }
    }
    activity.command(CloseCommand::Close);
    sleep(FAREWELL).await;
    activity.command(CloseCommand::Kill);
}
