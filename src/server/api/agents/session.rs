//! Tells agents that this member is alive, whether they should stay, and which of their candidates
//! must hand over.
//!
//! One task encodes the beat for all agents, so that of an idle agent costs little more than a
//! timer and a write.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::{Response, StatusCode};
use quorumd_engine::replica::MemberStatus;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::api::context::Context;
use crate::api::elections::barred_candidates;
use crate::api::health::serves;
use crate::node::Topic;
use crate::peer::transport::counted::ByteCounts;
use crate::sidecar::http::stream::{Body, Framing};
use crate::sidecar::protocol::{BEAT_EVERY, Beat};

/// Keeps a beat far below the size that agents accept, whatever `tls.ca` contains.
const CAS_MAX: usize = 256;
/// The same for barred candidates. Those that leave make room for the others.
const BARRED_MAX: usize = 256;

/// What this member tells all agents.
#[derive(Default, PartialEq)]
pub(super) struct News {
    beat: Beat,
    /// The same without addresses and CAs.
    repeated: Bytes,
}

pub(super) fn is_ready(context: &Context) -> bool {
    let status = context.node.status();
    serves(&context.node, &status) && !status.is_isolated()
}

/// Keeps the news current. `port` is the one on which this member serves agents.
pub(super) async fn publish(
    context: &Context,
    port: u16,
    mut is_leaving: watch::Receiver<bool>,
    news: watch::Sender<News>,
) -> Infallible {
    let mut changes = context.node.follow(Topic::Status);
    loop {
        let ready = !*is_leaving.borrow_and_update() && is_ready(context);
        let beat = Beat { ready, ..Beat::default() };
        let repeated = Framing::Ndjson.encode(None, &beat);
        let cas = context.node.tls().current().trusted.iter().take(CAS_MAX).cloned().collect();
        let next =
            News { beat: Beat { addresses: other_voters(context, port), cas, ..beat }, repeated };
        if *news.borrow() != next {
            news.send_replace(next);
        }

        // A link that goes down changes no status.
        tokio::select! {
            () = changes.changed() => {}
            Ok(()) = is_leaving.changed() => {}
            () = sleep(BEAT_EVERY) => {}
        }
    }
}

/// Assumes that all voters use the same port. A learner names none, because it may serve agents in
/// order to keep them away from the voters.
fn other_voters(context: &Context, port: u16) -> Vec<String> {
    let replica = &context.node.status().replica;
    if !replica.membership.is_voter(replica.node) {
        return Vec::new();
    }
    let others = replica.members.iter().filter(|it| it.voter && it.node != replica.node);
    // In place of a name, the IP address of the link also serves while DNS is down or stale.
    let address = |voter: &MemberStatus| match context.node.linked_ip(&voter.name) {
        Some(ip) if voter.address.parse::<SocketAddr>().is_err() => {
            Some(SocketAddr::new(ip, port).to_string())
        }
        _ => Some(format!("{}:{port}", voter.address.rsplit_once(':')?.0)),
    };
    others.filter_map(address).collect()
}

/// Streams beats until the daemon stops. `bytes` are those of the agent's connection.
pub(super) fn stream(
    context: &Arc<Context>,
    mut news: watch::Receiver<News>,
    bytes: Arc<ByteCounts>,
) -> Response<Body> {
    let mut name = context.agent.as_ref().map(|agent| agent.name.clone());
    let context = context.clone();
    let body = Body::stream(|sender| async move {
        loop {
            let name = name.take().unwrap_or_default();
            let mut received = Some(bytes.read());
            let beat = Beat { name, received, ..news.borrow_and_update().beat.clone() };
            sender.send(Framing::Ndjson.encode(None, &beat)).await;

            while timeout(BEAT_EVERY, news.changed()).await.is_err() {
                let reported = received.replace(bytes.read());
                let ready = news.borrow().beat.ready;
                // A member that is not ready may not know that a pause is over.
                let barred = barred_candidates(&context, if ready { BARRED_MAX } else { 0 });
                let encoded = if received == reported && barred.is_empty() {
                    news.borrow().repeated.clone()
                } else {
                    let received = received.filter(|_| received != reported);
                    let beat = Beat { ready, received, barred, ..Beat::default() };
                    Framing::Ndjson.encode(None, &beat)
                };
                sender.send(encoded).await;
            }
            if news.has_changed().is_err() {
                return sender.send(Framing::Ndjson.encode(None, &Beat::default())).await;
            }
        }
    });
    Framing::Ndjson.response(StatusCode::OK, body)
}
