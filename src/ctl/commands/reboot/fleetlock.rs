//! Serves [FleetLock](https://coreos.github.io/zincati/development/fleetlock/protocol), with which
//! an update agent acquires and releases a reboot slot.
//!
//! The protocol has no authentication, and every user can connect to a loopback port. The kernel
//! tells whose connection it is, and the access rules decide whether this user may write the key.

use std::convert::Infallible;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use http::header::{CONTENT_TYPE, ORIGIN};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use nix::unistd::{Uid, User};
use quorumd_base::AgentName;
use quorumd_client::messages::Reboots;
use quorumd_client::{AccessCheckRequest, AccessRight, Client};
use quorumd_supervisor::exit::{FAILED, Failure};
use quorumd_support::socket_owner::loopback_user;
use serde::Deserialize;
use serde_json::json;
use tokio::net::TcpListener;
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::check::HealthCheck;
use super::departure::Departure;
use super::rules::{Decision, Obstacle};
use super::slots::{self, LABEL_BYTES_MAX, group_name};
use crate::commands::access::groups_of;
use crate::http_server::serve;
use crate::session::{Session, duration};

const BODY_BYTES_MAX: usize = 4_096;
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Args, Debug)]
pub(crate) struct FleetLock {
    /// Port to listen on at 127.0.0.1; 0: any free port
    #[arg(long, default_value_t = 7433)]
    port: u16,
    /// Report a problem if this host keeps its slot for longer than this
    #[arg(long, value_name = "DURATION", value_parser = duration, default_value = "30m")]
    alert_after: Duration,
    #[command(flatten)]
    check: HealthCheck,
}

#[derive(Deserialize)]
struct Body {
    client_params: Updater,
}

#[derive(Deserialize)]
struct Updater {
    id: String,
    group: String,
}

/// The status of an error, its `kind` for the updater's metrics, and its `value` for people.
struct Refusal(StatusCode, &'static str, String);

impl From<Failure> for Refusal {
    fn from(failure: Failure) -> Self {
        Self(StatusCode::SERVICE_UNAVAILABLE, "unavailable", failure.message)
    }
}

impl FleetLock {
    /// Serves until a signal ends this process.
    pub(super) async fn run(self, session: &Session) -> Result<Infallible, Failure> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, self.port));
        let listener = TcpListener::bind(address).await.map_err(|error| {
            Failure::new(FAILED, format!("cannot listen on {address}: {error}; see --port"))
        })?;
        let url = format!("http://{}/", listener.local_addr()?);
        session.output.print(&json!({ "base_url": &url }), &url)?;
        let server = Arc::new(Server {
            client: session.client.clone(),
            options: self,
            departure: Mutex::default(),
        });
        let serving = serve(listener, |stream| {
            let server = server.clone();
            let uid = loopback_user(stream).ok();
            move |request| {
                let server = server.clone();
                async move { response(server.respond(uid, request).await) }
            }
        });
        Ok(serving.await)
    }
}

struct Server {
    client: Client,
    options: FleetLock,
    departure: Mutex<Departure>,
}

impl Server {
    async fn respond(&self, uid: Option<u32>, request: Request<Incoming>) -> Result<(), Refusal> {
        self.permit(uid).await?;
        // Flatcar's client appends its path to the slash of the base URL.
        match (request.method(), request.uri().path().trim_start_matches('/')) {
            (&Method::POST, "v1/pre-reboot") => self.pre_reboot(updater(request).await?).await,
            (&Method::POST, "v1/steady-state") => self.steady_state(updater(request).await?).await,
            _ => {
                let text = "the only endpoints are POST /v1/pre-reboot and POST /v1/steady-state";
                Err(Refusal(StatusCode::NOT_FOUND, "not_found", text.to_owned()))
            }
        }
    }

    async fn permit(&self, uid: Option<u32>) -> Result<(), Refusal> {
        let forbidden = |text| Refusal(StatusCode::FORBIDDEN, "forbidden", text);
        let uid =
            uid.ok_or_else(|| forbidden("the user of this connection is unknown".to_owned()))?;
        if uid == Uid::effective().as_raw() {
            return Ok(());
        }
        let user = User::from_uid(Uid::from_raw(uid)).ok().flatten();
        let question = AccessCheckRequest {
            right: AccessRight::Write,
            name: Some(Reboots::KEY.to_owned()),
            prefix: false,
            uid: Some(uid),
            gids: user.iter().flat_map(groups_of).collect(),
            cgroup: None,
            unit: None,
        };
        let response = self.client.check_access(&question).await.map_err(Failure::from)?;

        // A local user gains nothing from having the id of a rule for agents.
        let is_of_agents = response.rule.is_some_and(|rule| AgentName::parse(&rule).is_some());
        match response.allowed && !is_of_agents {
            true => Ok(()),
            false => {
                Err(forbidden(format!("no access rule lets user {uid} write {}", Reboots::KEY)))
            }
        }
    }

    async fn pre_reboot(&self, Updater { id, group }: Updater) -> Result<(), Refusal> {
        let response = self
            .departure
            .lock()
            .await
            .ask(&self.client, Some(&id), &group, self.options.alert_after)
            .await?;
        let Decision::Wait(obstacle) = response else { return Ok(()) };
        let kind = match obstacle {
            Obstacle::NoSlots(_) | Obstacle::Taken(_) => "failed_lock_semaphore_full",
            Obstacle::VotersAway(_) => "failed_lock_voter_needed",
            Obstacle::Busy(_) => "failed_lock_host_busy",
        };
        Err(Refusal(StatusCode::LOCKED, kind, obstacle.to_string()))
    }

    /// Ignores the group, because an update may have moved the host to another one.
    async fn steady_state(&self, Updater { id, .. }: Updater) -> Result<(), Refusal> {
        if let Some(slot) = slots::held(&self.client, Some(&id)).await? {
            let unhealthy = |why| Refusal(StatusCode::SERVICE_UNAVAILABLE, "not_healthy", why);
            self.options.check.run().await.map_err(unhealthy)?;
            slots::release(&self.client, |host| *host == slot).await?;
        }
        Ok(())
    }
}

/// Identifies the caller. The type of the body does not matter, because `curl -d` calls it a form.
async fn updater(request: Request<Incoming>) -> Result<Updater, Refusal> {
    let invalid = |text: String| Refusal(StatusCode::BAD_REQUEST, "invalid_request", text);
    if request.headers().get("fleet-lock-protocol").is_none_or(|value| value != "true") {
        return Err(invalid("the header `fleet-lock-protocol: true` is missing".to_owned()));
    }
    if request.headers().contains_key(ORIGIN) {
        return Err(invalid("web pages may not use this port".to_owned()));
    }
    let body = timeout(BODY_TIMEOUT, Limited::new(request.into_body(), BODY_BYTES_MAX).collect());
    let Ok(Ok(body)) = body.await else {
        return Err(invalid(format!("the body is incomplete, or exceeds {BODY_BYTES_MAX} bytes")));
    };
    let Body { client_params: updater } =
        serde_json::from_slice(&body.to_bytes()).map_err(|error| invalid(error.to_string()))?;
    group_name(&updater.group).map_err(invalid)?;
    if !(1..=LABEL_BYTES_MAX).contains(&updater.id.len()) {
        return Err(invalid(format!("an id must have 1 to {LABEL_BYTES_MAX} bytes")));
    }
    Ok(updater)
}

fn response(result: Result<(), Refusal>) -> Response<Full<Bytes>> {
    let Err(Refusal(status, kind, value)) = result else { return Response::default() };
    let mut response =
        Response::new(format!("{}\n", json!({ "kind": kind, "value": value })).into());
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}
