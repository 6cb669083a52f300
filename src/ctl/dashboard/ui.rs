//! `quorumctl ui`: serves a web page that shows the cluster, as long as the command runs.
//!
//! The daemon knows nothing of the page. This process queries the daemon over the unix socket, so
//! the access rules of the user who runs it apply. The page can only read.
//!
//! Every user and every web page on the host can connect to a loopback port:
//!
//! - The printed link contains a code that works once. The page exchanges it for a key, and sends
//!   this key with each request. Other users have no key.
//! - The code follows the `#` of the link, which no browser sends to a server, and no program that
//!   fetches links for a preview can spend it.
//! - The key is in the storage of the tab, and not in a cookie. Browsers send a cookie to all ports
//!   of a host (RFC 6265, section 8.5), so also to a server of another user.
//! - Requests with another `Host` are refused, and so are requests from other web pages. So a web
//!   page whose name resolves to the loopback address gets nothing (DNS rebinding).

use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use clap::Args;
use http::header::{AUTHORIZATION, HOST};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::channel::Channel;
use hyper::body::{Frame, Incoming};
use percent_encoding::percent_decode_str;
use quorumd_base::lock;
use quorumd_client::{Client, Error, StatusAnswer};
use quorumd_supervisor::exit::Failure;
use quorumd_support::os::{make_stdout_private, random_bytes};
use quorumd_support::terminal::print_note;
use serde::Serialize;
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::key_browser::read_page;
use super::overview::Overview;
use super::overview_reader::{OverviewReader, find_queues};
use crate::commands::cluster::problem_codes;
use crate::commands::node::free_space;
use crate::http_server::serve;
use crate::session::Session;

const PAGE: &str = include_str!("ui.html");
const SCRIPT: &str = include_str!("ui.js");

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  quorumctl ui
  ssh -t -L 7480:127.0.0.1:7480 web1 quorumctl ui --port 7480")]
pub(crate) struct Ui {
    /// Port to listen on at 127.0.0.1 [default: any free port]
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    port: u16,
}

impl Ui {
    /// Serves the page until a signal ends this process.
    pub(crate) async fn run(self, session: &Session) -> Result<u8, Failure> {
        // Whoever opens the link first gets the rights of this user.
        make_stdout_private()?;
        let (reader, overview) = OverviewReader::start(&session.client).await?;
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, self.port)).await?;
        let host = listener.local_addr()?.to_string();
        let code = random_number();
        let link = format!("http://{host}/#{code:032x}");
        let server = Arc::new(Server {
            client: session.client.clone(),
            host,
            code: Mutex::new(Some(code)),
            key: random_number(),
            overviews: follow(reader, &overview),
        });
        session.output.print(&serde_json::json!({ "link": &link }), &link)?;
        print_note("open this link in a browser; it works once, and until you press Ctrl-C here");
        let response = move |request| {
            let server = server.clone();
            async move { server.answer(request).await }
        };
        match serve(listener, |_| response.clone()).await {}
    }
}

fn random_number() -> u128 {
    u128::from_le_bytes(random_bytes())
}

/// Keeps the state of the cluster up to date, as a line of JSON.
fn follow(mut reader: OverviewReader, first: &Overview) -> watch::Receiver<Bytes> {
    let (sender, receiver) = watch::channel(json_line(first));
    tokio::spawn(async move {
        while !sender.is_closed() {
            let overview = reader.next().await;
            sender.send_replace(json_line(&overview));
        }
    });
    receiver
}

fn json_line(value: &impl Serialize) -> Bytes {
    let mut line = serde_json::to_vec(value).expect("these structs contain only texts and numbers");
    line.push(b'\n');
    line.into()
}

/// Serves the requests of all connections.
struct Server {
    client: Client,
    /// The only accepted value of `Host`.
    host: String,
    /// The code of the link. `None` after it was used.
    code: Mutex<Option<u128>>,
    /// The key that the page sends with its requests.
    key: u128,
    overviews: watch::Receiver<Bytes>,
}

impl Server {
    async fn answer(&self, request: Request<Incoming>) -> Response<Channel<Bytes>> {
        let headers = request.headers();
        let query = request.uri().query().unwrap_or_default();
        if request.method() != Method::GET {
            return refusal(StatusCode::METHOD_NOT_ALLOWED, "this page is read-only");
        }

        // After DNS rebinding, a foreign page reaches this port under its own host name.
        let mut hosts = headers.get_all(HOST).iter();
        if hosts.next().is_none_or(|host| host != &*self.host) || hosts.next().is_some() {
            return refusal(StatusCode::FORBIDDEN, "the link contains another host");
        }

        // The page itself contains nothing secret.
        if request.uri().path() == "/" {
            return page();
        }

        if headers.get("sec-fetch-site").is_some_and(|site| site != "same-origin") {
            return refusal(StatusCode::FORBIDDEN, "other web pages may not use this one");
        }
        if request.uri().path() == "/key" {
            return self.exchange_code(headers);
        }

        // A comparison of numbers takes the same time for every wrong key.
        if bearer(headers) != Some(self.key) {
            return refusal(StatusCode::FORBIDDEN, "run `quorumctl ui` again for a new link");
        }

        match request.uri().path() {
            "/overviews" => self.overviews(),
            "/members" => self.members().await,
            "/keys" => json_or_refusal(read_page(&self.client, query).await),
            "/queues" => {
                let prefix: Vec<u8> = percent_decode_str(query).collect();
                json_or_refusal(find_queues(&self.client, &prefix).await)
            }
            _ => refusal(StatusCode::NOT_FOUND, "there is nothing here"),
        }
    }

    /// Returns the key for the code of the link, once.
    fn exchange_code(&self, headers: &HeaderMap) -> Response<Channel<Bytes>> {
        let mut code = lock(&self.code);
        if code.is_none() || bearer(headers) != *code {
            return refusal(
                StatusCode::FORBIDDEN,
                "this link was already used: run `quorumctl ui` again",
            );
        }
        *code = None;
        response(StatusCode::OK, "text/plain", format!("{:032x}", self.key))
    }

    /// Streams the state of the cluster. A slow reader gets only the latest one.
    fn overviews(&self) -> Response<Channel<Bytes>> {
        let (mut sender, messages) = Channel::new(1);
        let mut overviews = self.overviews.clone();
        overviews.mark_changed();
        tokio::spawn(async move {
            while overviews.changed().await.is_ok() {
                let line = overviews.borrow_and_update().clone();
                if sender.send_data(line).await.is_err() {
                    return;
                }
            }
        });
        with_headers(StatusCode::OK, "application/x-ndjson", messages)
    }

    /// Returns what each member says about itself. This is not part of the overviews, because it
    /// takes a connection to every member, and seconds if one is dead.
    async fn members(&self) -> Response<Channel<Bytes>> {
        let (statuses, note): (Vec<StatusAnswer>, _) = match self.client.cluster().await {
            Ok(all) => (all.members.into_iter().filter_map(|it| it.status).collect(), None),
            // Only administrators may query the other members.
            Err(error) => {
                let note = format!("Details of other members cannot be shown: {error}");
                let own = self.client.status().await.into_iter().collect();
                (own, if error.is_transient() { None } else { Some(note) })
            }
        };
        let members: Vec<MemberDetails> = statuses.iter().map(MemberDetails::of).collect();
        let answer = serde_json::json!({ "members": members, "note": note });
        response(StatusCode::OK, "application/json", json_line(&answer))
    }
}

fn json_or_refusal(result: Result<impl Serialize, Error>) -> Response<Channel<Bytes>> {
    match result {
        Ok(value) => response(StatusCode::OK, "application/json", json_line(&value)),
        Err(error) => refusal(StatusCode::BAD_GATEWAY, &error.to_string()),
    }
}

#[derive(Serialize)]
struct MemberDetails {
    name: String,
    version: String,
    free_disk: String,
    /// Time until the member's certificate expires, by its own clock.
    certificate_ms: Option<u64>,
    /// The codes of the member's problems.
    problems: Vec<String>,
}

impl MemberDetails {
    fn of(status: &StatusAnswer) -> Self {
        let own = status.certificates.iter().find(|certificate| certificate.own);
        Self {
            name: status.node.clone(),
            version: status.version.clone(),
            free_disk: free_space(&status.storage),
            certificate_ms: own.map(|own| own.not_after_ms.saturating_sub(status.time_ms)),
            problems: problem_codes(status).collect(),
        }
    }
}

/// Returns the code or key that a request contains.
fn bearer(headers: &HeaderMap) -> Option<u128> {
    let value = headers.get(AUTHORIZATION)?.to_str().ok()?.strip_prefix("Bearer ")?;
    u128::from_str_radix(value, 16).ok()
}

/// Returns the page. The nonce lets the browser run only the script of the page itself. It refuses
/// scripts that come from keys and values, and everything from other servers.
fn page() -> Response<Channel<Bytes>> {
    let nonce = format!("{:032x}", random_number());
    let policy = format!(
        "default-src 'none'; script-src 'nonce-{nonce}'; style-src 'nonce-{nonce}'; img-src data:; \
         connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
         require-trusted-types-for 'script'"
    );
    let page = PAGE.replace("NONCE", &nonce).replace("SCRIPT", SCRIPT);
    let mut response = response(StatusCode::OK, "text/html", page);
    let policy = policy.parse().expect("the policy consists of visible ASCII characters");
    response.headers_mut().insert("content-security-policy", policy);
    response
}

fn refusal(status: StatusCode, reason: &str) -> Response<Channel<Bytes>> {
    response(status, "text/plain", reason.to_owned())
}

fn response(status: StatusCode, kind: &str, body: impl Into<Bytes>) -> Response<Channel<Bytes>> {
    let (mut sender, messages) = Channel::new(1);
    // The channel is empty and open, so it takes the message.
    let _ = sender.try_send(Frame::data(body.into()));
    with_headers(status, kind, messages)
}

fn with_headers(status: StatusCode, kind: &str, body: Channel<Bytes>) -> Response<Channel<Bytes>> {
    Response::builder()
        .status(status)
        .header("content-type", format!("{kind}; charset=utf-8"))
        .header("cache-control", "no-store")
        .header("referrer-policy", "no-referrer")
        .header("x-content-type-options", "nosniff")
        .body(body)
        .expect("these headers are valid")
}
