//! A lock or an election seen from the outside: reads its queue entries, and waits for a given
//! state.

use std::fmt::{self, Write as _};

use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use quorumd_base::AgentName;
use quorumd_client::{Client, Error, Mode, Place, Target};
use quorumd_support::terminal::escaped;
use tokio::time::sleep;

use super::key_watch::{REFUSED_PAUSE, is_refusal, watch_until};
use super::queue_watch::{Interest, QueueWatch};
use crate::policy::QueueEntries;

/// The bytes of a name that are escaped in the keys of queue entries.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'_').remove(b'~').remove(b'-');

/// The name of a lock or an election.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Queue {
    Election(Bytes),
    Lock(Bytes),
}

impl fmt::Display for Queue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if let Self::Election(_) = self { "election" } else { "lock" };
        write!(f, "the {kind} \"{}\"", escaped(self.name()))
    }
}

impl Queue {
    pub(crate) fn name(&self) -> &Bytes {
        let (Self::Election(name) | Self::Lock(name)) = self;
        name
    }

    pub async fn places(&self, client: &Client) -> Result<QueueEntries, Error> {
        Ok(self.read(client).await?.0)
    }

    /// Returns the queue entries, and the revision that they reflect.
    pub(super) async fn read(&self, client: &Client) -> Result<(QueueEntries, u64), Error> {
        Ok(match self {
            Self::Election(name) => {
                let view = client.election(name).await?;
                let holders = view.leader.into_iter().collect();
                (QueueEntries { slots: 1, holders, waiters: view.candidates }, view.revision)
            }
            Self::Lock(name) => {
                let view = client.lock_view(name).await?;
                let slots = view.slots as usize;
                (
                    QueueEntries { slots, holders: view.holders, waiters: view.waiters },
                    view.revision,
                )
            }
        })
    }

    /// Returns the keys of the queue entries.
    pub(crate) fn keys(&self) -> Target {
        Target::Prefix(self.prefix().into())
    }

    fn prefix(&self) -> String {
        let kind = if let Self::Election(_) = self { "_elections" } else { "_locks" };
        format!("{kind}/{}/", percent_encode(self.name(), ESCAPED))
    }

    /// Waits until a queue entry has left, or has a new token. If this caller may not read the
    /// entry's key, this only pauses.
    pub(super) async fn until_gone(&self, client: &Client, entry: &Place) {
        let suffix = if entry.mode == Some(Mode::Shared) { ".shared" } else { "" };
        let key = Bytes::from(format!("{}{}{suffix}", self.prefix(), entry.lease));
        let is_gone = async || match client.get(&key).await {
            Ok(record) => {
                Ok(record.is_none_or(|it| it.create_revision != entry.token).then_some(()))
            }
            Err(error) if is_refusal(&error) => {
                sleep(REFUSED_PAUSE).await;
                Ok(Some(()))
            }
            Err(error) => Err(error),
        };
        watch_until(client, Target::Key(key.clone()), is_gone).await;
    }

    /// Waits until `find` finds something among the queue entries, which only a change of
    /// `interest` can bring about. Outlasts all errors.
    pub async fn until<T>(
        &self,
        client: &Client,
        interest: Interest,
        find: impl Fn(&QueueEntries) -> Option<T>,
    ) -> T {
        let mut watch = QueueWatch::new(client, self, interest);
        loop {
            match watch.next().await.map(|entries| find(&entries)) {
                Ok(Some(found)) => return found,
                Ok(None) => {}
                Err(error) => watch.retry_after(&error),
            }
        }
    }
}

/// Formats the position of a waiter on one line. Omits the value of a leader if it is empty.
pub(crate) fn waiting_line(position: u64, holders: &[Place], holder_count: u64) -> String {
    let line = |place: &Place| {
        let mut place = place.clone();
        place.value.take_if(|value| value.is_empty());
        entry_line(&place)
    };
    let mut holders: Vec<String> = holders.iter().map(line).collect();
    if !holders.is_empty() && holder_count > holders.len() as u64 {
        holders.push(format!("{holder_count} holders in all"));
    }
    let behind = if holders.is_empty() { "" } else { ", behind " };
    format!("waiting, position {position}{behind}{}", holders.join("; "))
}

/// Formats a queue entry on one line.
pub fn entry_line(place: &Place) -> String {
    let node = place.node.as_deref().unwrap_or("?");
    let holder = holder(node, place.pid, place.uid);
    let mut line = format!("token {} on {holder} lease {}", place.token, place.lease);
    if place.mode == Some(Mode::Shared) {
        line.push_str(" shared");
    }
    if let Some(value) = &place.value {
        let _ = write!(line, " value {}", escaped(value));
    }
    if !place.info.is_empty() {
        let _ = write!(line, " ({})", escaped(place.info.as_bytes()));
    }
    line
}

/// Formats the host, process and user of a holder, as far as they are known.
pub fn holder(node: &str, pid: Option<u32>, uid: Option<u32>) -> String {
    // The name of an agent's host already has the rule for which its user id stands.
    let uid = uid.filter(|_| AgentName::parse(node).is_none());
    let mut text = node.to_owned();
    for (name, id) in [("pid", pid), ("uid", uid)] {
        if let Some(id) = id {
            // Writing to a String cannot fail.
            let _ = write!(text, " {name} {id}");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_waiter_omits_the_empty_value_of_the_leader() {
        let place = r#"{"value":"","token":3,"lease":"2","node":"n1","pid":4,"uid":0}"#;
        let holders: [Place; 1] = [serde_json::from_str(place).unwrap()];
        assert_eq!(
            waiting_line(1, &holders, 1),
            "waiting, position 1, behind token 3 on n1 pid 4 uid 0 lease 2"
        );
        assert!(waiting_line(1, &holders, 30).ends_with("lease 2; 30 holders in all"));
    }
}
