//! What must be true for a host to be a candidate.

use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use quorumd_base::{DRAINED_KEY, MOVE_PREFIX};
use quorumd_client::messages::{AddressHolder, VirtualIps};
use quorumd_client::{Client, Code, Error, ReadOptions, Record, ServiceId, ServiceKind, Target};
use quorumd_support::terminal::escaped;
use tokio::sync::watch;
use tokio::time::sleep;

use super::behind;
use super::key_watch::{RETRY_PAUSE, watch_drains_until, watch_until};
use super::pause::{Paused, pause_key};
use super::queue::Queue;
use super::queue_watch::{Interest, QueueWatch};
use crate::address::{Interface, LinkChanges, interface_with};
use crate::policy::{Obstacle, ObstacleKind, Placement, QueueEntries};

/// One condition. While the daemon is unavailable, the result does not change, and the lease
/// decides.
#[derive(Clone, Debug)]
pub enum Requirement {
    /// This host does not have the address yet, and no member is reached at it. One that a killed
    /// process has left vanishes by itself, and any other must not be taken away from its owner.
    AddressAbsent(IpAddr),
    /// No other service has one of these virtual IPs. This only keeps the host out of the queue:
    /// the survey of a new leader prevents a second holder (`policy/contest.rs`).
    AddressesFree(ServiceId, VirtualIps),
    /// This interface is up and has a carrier.
    Carrier(String),
    /// The daemon of this host applies the changes of the cluster.
    Current,
    /// A check of the service, the watchdog or the disks passes. The value says why it does not.
    Healthy(watch::Receiver<Option<String>>),
    /// A process on this node holds.
    HeldHere(Queue),
    /// The key has this value. `None`: the name of this node.
    KeyIs { key: Bytes, value: Option<String> },
    /// Nobody has paused this name.
    NotPaused(Bytes),
    /// This host is not drained, and its cluster is not blocked.
    NotDrained,
    /// Nobody moves this service to another host.
    NotMovedAway(ServiceId),
}

/// Returns the key that exists while a service is moved.
pub fn move_key(id: &ServiceId) -> Bytes {
    format!("{MOVE_PREFIX}{}", id.queue_name().unwrap_or_default()).into()
}

/// Reads a key with an operator's instruction. The user may lack the right to read it, and a key
/// that is too long cannot exist.
pub(crate) async fn read_order(client: &Client, key: &[u8]) -> Result<Option<Record>, Error> {
    match client.get(key).await {
        Err(error) if matches!(error.code(), Some(Code::Forbidden | Code::TooLarge)) => Ok(None),
        record => record,
    }
}

/// Returns why [`Requirement::HeldHere`] is not met, given the result of a read of its queue.
async fn why_not_held_here(
    client: &Client,
    queue: &Queue,
    entries: Result<QueueEntries, Error>,
) -> Result<Option<String>, Error> {
    let holders = entries?.holders;
    let node = Some(client.status().await?.node);
    let is_here = holders.iter().any(|it| it.node == node);
    Ok((!is_here).then(|| format!("this host does not hold \"{}\"", escaped(queue.name()))))
}

impl Requirement {
    /// Describes for the policy that this requirement is not met.
    pub(crate) fn obstacle(&self, reason: &str) -> Obstacle {
        let kind = match self {
            Self::NotDrained => ObstacleKind::Drained,
            Self::NotPaused(_) | Self::NotMovedAway(_) => ObstacleKind::Suspended,
            Self::HeldHere(_) | Self::KeyIs { .. } => ObstacleKind::Following,
            Self::Carrier(name) if Interface::exists(name) => ObstacleKind::NoCarrier,
            Self::AddressAbsent(_)
            | Self::AddressesFree(..)
            | Self::Carrier(_)
            | Self::Current
            | Self::Healthy(_) => ObstacleKind::Unfit,
        };
        Obstacle { kind, reason: reason.to_owned() }
    }

    /// Returns why the need is not met, or `None` if it is.
    pub async fn unmet(&self, client: &Client) -> Result<Option<String>, Error> {
        Ok(match self {
            Self::AddressAbsent(ip) => match interface_with(*ip) {
                Ok(Some(name)) => Some(format!("{ip} is on {name} already")),
                Ok(None) => {
                    let has_it = |at: &str| at.parse().is_ok_and(|it: SocketAddr| it.ip() == *ip);
                    let members = client.status().await?.members;
                    let owner = members.iter().find(|member| has_it(&member.address));
                    owner.map(|it| format!("{ip} is the own address of the member {}", it.name))
                }
                Err(error) => Some(format!("cannot list the addresses of this host: {error}")),
            },
            Self::AddressesFree(id, virtual_ips) => {
                let holders =
                    client.address_holders(id, virtual_ips, &ReadOptions::local()).await?.holders;
                holders.first().map(|AddressHolder { address, service, node }| {
                    let node = node.as_deref().unwrap_or("another host");
                    let service = escaped(service.as_bytes());
                    format!("{address} is in use by the service {service} on {node}")
                })
            }
            Self::Carrier(name) => Interface::working(name).err(),
            // The other requirements report an unavailable daemon.
            Self::Current => behind::reason(client).await.unwrap_or_default(),
            Self::Healthy(verdict) => verdict.borrow().clone(),
            Self::HeldHere(queue) => {
                why_not_held_here(client, queue, queue.places(client).await).await?
            }
            Self::KeyIs { key, value } => {
                let own = match value {
                    Some(value) => value.clone(),
                    None => client.status().await?.node,
                };
                let found = client.get(key).await?.and_then(|record| record.value);
                let is_own = found.is_some_and(|it| it.trim_ascii() == own.as_bytes().trim_ascii());
                (!is_own).then(|| format!("the key {} does not say {own:?}", escaped(key)))
            }
            Self::NotPaused(name) => {
                read_order(client, &pause_key(name)).await?.map(|it| Paused::of(&it).line())
            }
            Self::NotDrained if client.is_behind_agent() => None,
            Self::NotDrained => match read_order(client, DRAINED_KEY.as_bytes()).await? {
                Some(Record { value, .. }) => {
                    let placement = Placement::read(ServiceKind::Unknown, value.as_deref(), None);
                    placement.obstacle(&client.status().await?.node)
                }
                None => None,
            },
            Self::NotMovedAway(id) => match read_order(client, &move_key(id)).await? {
                Some(Record { value, .. }) => {
                    let placement = Placement::read(id.kind, None, value.as_deref());
                    placement.obstacle(&client.status().await?.node)
                }
                None => None,
            },
        })
    }

    /// Waits until the result of [`unmet`](Self::unmet) differs from `known`, and returns it.
    pub(crate) async fn changed(&self, client: &Client, known: Option<&str>) -> Option<String> {
        let news = |unmet: Result<Option<String>, Error>| -> Result<_, Error> {
            let unmet = match unmet {
                // A host that may no longer read what it follows would never see it move.
                Err(error) if error.code() == Some(Code::Forbidden) => Some(error.to_string()),
                unmet => unmet?,
            };
            Ok(Some(unmet).filter(|it| it.as_deref() != known))
        };
        let check = async || news(self.unmet(client).await);

        let keys = match self {
            // Once it was free, the address is this service's own.
            Self::AddressAbsent(_) | Self::AddressesFree(..) if known.is_none() => {
                return std::future::pending().await;
            }
            Self::AddressAbsent(_) | Self::AddressesFree(..) | Self::Carrier(_) => loop {
                let links = matches!(self, Self::Carrier(_)).then(LinkChanges::listen);
                if let Ok(Some(unmet)) = check().await {
                    return unmet;
                }
                match links {
                    Some(Ok(links)) if links.next().await.is_ok() => {}
                    _ => sleep(RETRY_PAUSE).await,
                }
            },
            Self::Current => return behind::changed(client, known).await,
            Self::Healthy(verdict) => {
                let mut verdict = verdict.clone();
                let changed = verdict.wait_for(|unmet| unmet.as_deref() != known).await;
                return changed.expect("the check runs as long as its service").clone();
            }
            Self::HeldHere(queue) => {
                let mut watch = QueueWatch::new(client, queue, Interest::Holders);
                loop {
                    let entries = watch.next().await;
                    match news(why_not_held_here(client, queue, entries).await) {
                        Ok(Some(unmet)) => return unmet,
                        Ok(None) => {}
                        Err(error) => watch.retry_after(&error),
                    }
                }
            }
            Self::NotDrained => return watch_drains_until(client, check).await,
            Self::NotMovedAway(id) => Target::Key(move_key(id)),
            Self::KeyIs { key, .. } => Target::Key(key.clone()),
            Self::NotPaused(name) => Target::Key(pause_key(name)),
        };

        watch_until(client, keys, check).await
    }
}
