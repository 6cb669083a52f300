//! What must be true for a host to be a candidate.

use std::net::IpAddr;

use bytes::Bytes;
use tokio::time::sleep;

use super::pause::{Paused, pause_key};
use super::queue::{Queue, RETRY_PAUSE, watch_until};
use crate::client::{Client, Code, Error, Target};
use crate::supervisor::address::{Interface, LinkChanges, interface_with};
use crate::support::terminal::escaped;

/// One condition. While the daemon cannot tell, nothing changes: then the lease decides.
#[derive(Clone, Debug)]
pub(crate) enum Requirement {
    /// This host does not have the address yet. One that a killed process has left vanishes by
    /// itself, and any other must not be taken away from its owner.
    AddressAbsent(IpAddr),
    /// This interface is up and has a carrier.
    Carrier(String),
    /// A process on this node holds.
    HeldHere(Queue),
    /// The key has this value. `None`: the name of this node.
    KeyIs { key: Bytes, value: Option<String> },
    /// Nobody has paused this name.
    NotPaused(Bytes),
}

impl Requirement {
    /// Returns why the need is not met, or `None` if it is.
    pub(crate) async fn unmet(&self, client: &Client) -> Result<Option<String>, Error> {
        Ok(match self {
            Self::AddressAbsent(ip) => match interface_with(*ip) {
                Ok(found) => found.map(|name| format!("{ip} is on {name} already")),
                Err(error) => Some(format!("cannot list the addresses of this host: {error}")),
            },
            Self::Carrier(name) => Interface::working(name).err(),
            Self::HeldHere(queue) => {
                let node = Some(client.status().await?.node);
                let is_here = queue.places(client).await?.holders.iter().any(|it| it.node == node);
                (!is_here).then(|| format!("this host does not hold \"{}\"", escaped(queue.name())))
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
            Self::NotPaused(name) => match client.get(pause_key(name)).await {
                // A daemon of the first release shows this key only to administrators, and a key
                // that is too long cannot exist.
                Err(error) if matches!(error.code(), Some(Code::Forbidden | Code::TooLarge)) => {
                    None
                }
                record => record?.map(|record| Paused::of(&record).line()),
            },
        })
    }

    /// Waits until the obstacle is another one than `known`, and returns it.
    pub(crate) async fn changed(&self, client: &Client, known: Option<&str>) -> Option<String> {
        let check = async || {
            let unmet = match self.unmet(client).await {
                // A host that may no longer read what it follows would never see it move.
                Err(error) if error.code() == Some(Code::Forbidden) => Some(error.to_string()),
                unmet => unmet?,
            };
            Ok(Some(unmet).filter(|it| it.as_deref() != known))
        };
        let keys = match self {
            // Once it was absent, the address is this process's own.
            Self::AddressAbsent(_) if known.is_none() => return std::future::pending().await,
            Self::AddressAbsent(_) | Self::Carrier(_) => loop {
                let links = matches!(self, Self::Carrier(_)).then(LinkChanges::listen);
                if let Ok(Some(unmet)) = check().await {
                    return unmet;
                }
                match links {
                    Some(Ok(links)) if links.next().await.is_ok() => {}
                    _ => sleep(RETRY_PAUSE).await,
                }
            },
            Self::HeldHere(queue) => queue.keys(),
            Self::KeyIs { key, .. } => Target::Key(key.clone()),
            Self::NotPaused(name) => Target::Key(pause_key(name)),
        };
        watch_until(client, keys, check).await
    }
}
