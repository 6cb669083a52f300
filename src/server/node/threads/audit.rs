//! Writes one line to the journal of a voter for each action of an operator.
//!
//! `replica/audit.rs` picks the entries. A restart applies some of them again, so the file
//! `audited` has the index of the last line. The line comes first: a crash may repeat it, but
//! the file never hides one that was not written.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

use quorumd_base::{
    DRAINED_KEY, MOVE_PREFIX, NodeId, PAUSE_PREFIX, Priority, REBOOT_KEY, RESET_KEY, StageChange,
    limits, log,
};
use quorumd_engine::replica::{AuditRecord, Intervention, Takeover};
use quorumd_engine::state::{Event, EventKind, Operation, QueueKind};
use quorumd_support::os::{replace_file, time_text};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::node::handle::Node;
use crate::node::process::error::Ended;

const FILE_NAME: &str = "audited";
/// A line names at most this many of the things that one entry has changed.
const PARTS_MAX: usize = 10;

/// Remembers which entries are in the journal already.
pub(super) struct Auditor {
    last: Arc<AtomicU64>,
    changed: SyncSender<()>,
}

impl Auditor {
    /// Reads the file, and returns the body of the thread that writes it.
    pub(super) fn open(
        data_dir: &Path,
        node: NodeId,
    ) -> (Self, impl FnOnce() -> Result<(), Ended> + use<>) {
        let path = data_dir.join(FILE_NAME);
        let text = fs::read_to_string(&path).unwrap_or_default();
        // The file of another incarnation may be about another log.
        let saved = text.strip_prefix(&format!("{node} ")).and_then(|it| it.trim().parse().ok());
        let last = Arc::new(AtomicU64::new(saved.unwrap_or(0)));
        let (changed, changes) = sync_channel(1);
        let auditor = Self { last: last.clone(), changed };

        let save = move || {
            for () in changes {
                let text = format!("{node} {}\n", last.load(Ordering::SeqCst));
                if let Err(error) = replace_file(&path, 0o600, &text) {
                    log::debug!(%error, "a restart may repeat the last lines about operators");
                }
            }
            Ok(())
        };
        (auditor, save)
    }

    pub(crate) fn write(&self, record: &AuditRecord, name_of: &dyn Fn(NodeId) -> String) {
        let mut parts = describe(&record.intervention, name_of);
        if parts.is_empty() || record.index.get() <= self.last.load(Ordering::SeqCst) {
            return;
        }
        if parts.len() > PARTS_MAX {
            let more = parts.split_off(PARTS_MAX).len();
            parts.push(format!("and {more} more"));
        }

        let action = printable(&parts.join("; "));
        let host = printable(&name_of(record.node));
        let at = time_text(Duration::from_millis(record.at.0));
        log::info!(%host, uid = record.uid, %at, "operator action: {action}");
        self.last.store(record.index.get(), Ordering::SeqCst);
        // If the queue is full, a write is due anyway.
        let _ = self.changed.try_send(());
    }
}

impl Node {
    /// Tells all voters of an administrator's action whose own entries name no user. If that is
    /// not possible at once, this host logs a line of its own.
    pub(crate) async fn audit(&self, uid: u32, mut action: String) {
        action.truncate(action.floor_char_boundary(limits::INFO_BYTES_MAX));
        let operation = Operation::Audit { action: action.clone() };
        let node = self.with_priority(Priority::System);

        // The task outlives a caller that disconnects, and an outage of the majority.
        let (told, is_told) = tokio::sync::oneshot::channel::<()>();
        tokio::spawn(async move {
            let mut submitted =
                pin!(node.submit_as(Some(uid), operation, None, limits::TIMEOUT_MAX));
            let attempt = async { submitted.as_mut().await.is_ok() };
            let is_stored = tokio::time::timeout(Duration::from_secs(1), attempt).await;
            if is_stored != Ok(true) {
                log::info!(uid, "operator action on this host: {}", printable(&action));
            }

            // The action itself must not fail or wait long because its line is late.
            drop(told);
            if is_stored.is_err() {
                let _ = submitted.await;
            }
        });
        let _ = is_told.await;
    }
}

fn describe(intervention: &Intervention, name_of: &dyn Fn(NodeId) -> String) -> Vec<String> {
    vec![match intervention {
        Intervention::Compacted(revision) => {
            format!("compacted the history up to revision {revision}")
        }
        Intervention::Controlled(events) => return events.iter().flat_map(control).collect(),
        Intervention::DeletedAll => "deleted all keys".to_owned(),
        Intervention::Described(action) => action.clone(),
        Intervention::Managed(name, step) => match step {
            StageChange::Unmanage => format!("unmanaged {}", quoted(name)),
            StageChange::Manage => format!("managed {} again", quoted(name)),
            StageChange::Force => format!("managed {} again by force", quoted(name)),
            StageChange::Block | StageChange::Confirm | StageChange::Resume => return Vec::new(),
        },
        Intervention::Restored(keys) => format!("restored a backup (keys: {keys})"),
        Intervention::TookOver(all) => return all.iter().map(|it| takeover(it, name_of)).collect(),
    }]
}

fn takeover(takeover: &Takeover, name_of: &dyn Fn(NodeId) -> String) -> String {
    let Takeover { lease, node, uid, queue } = takeover;
    let lease = format!("lease {lease} of uid {uid} on {}", name_of(*node));
    let Some(queue) = queue else { return format!("revoked {lease}") };
    let kind = match queue.kind {
        QueueKind::Barrier => "barrier",
        QueueKind::Election => "election",
        QueueKind::Lock => "lock",
    };
    format!("forced {lease} out of the {kind} {}", quoted(&queue.name))
}

// The only fields of the stored records that may appear in the journal.

#[derive(Deserialize)]
struct Drained {
    hosts: BTreeMap<String, IgnoredAny>,
}

#[derive(Deserialize)]
struct Move {
    to: String,
}

#[derive(Deserialize)]
struct Reboots {
    rebooting: Vec<RebootSlot>,
}

#[derive(Deserialize)]
struct RebootSlot {
    node: String,
}

fn control(event: &Event) -> Vec<String> {
    let key = &event.record.key;
    let verb = |put, delete| if event.kind == EventKind::Put { put } else { delete };

    if key == DRAINED_KEY {
        let hosts = |it: Drained| it.hosts.into_keys().collect();
        difference(event, hosts, "drained", "undrained")
    } else if key == REBOOT_KEY {
        let hosts = |it: Reboots| it.rebooting.into_iter().map(|slot| slot.node).collect();
        difference(event, hosts, "took a reboot slot for", "freed the reboot slot of")
    } else if key == RESET_KEY {
        vec![format!("{} the record of the last reset", verb("wrote", "deleted"))]
    } else if let Some(name) = key.strip_prefix(PAUSE_PREFIX.as_bytes()) {
        vec![format!("{} {}", verb("paused", "resumed"), quoted(name))]
    } else if let Some(name) = key.strip_prefix(MOVE_PREFIX.as_bytes()) {
        vec![match serde_json::from_slice(&event.record.value) {
            Ok(Move { to }) => format!("began to move {} to {}", quoted(name), quoted(to)),
            Err(_) => format!("cancelled the move of {}", quoted(name)),
        }]
    } else {
        vec![format!("{} the reservation {}", verb("set", "deleted"), quoted(key))]
    }
}

/// Names the hosts that an event has added to a JSON record, and those that it has removed.
fn difference<T: DeserializeOwned>(
    event: &Event,
    hosts: impl Fn(T) -> BTreeSet<String>,
    added: &str,
    removed: &str,
) -> Vec<String> {
    let [before, after] = [event.previous.as_ref(), Some(&event.record)].map(|record| {
        record.and_then(|it| serde_json::from_slice(&it.value).ok()).map(&hosts).unwrap_or_default()
    });
    let added = after.difference(&before).map(|host| format!("{added} {}", quoted(host)));
    let removed = before.difference(&after).map(|host| format!("{removed} {}", quoted(host)));
    added.chain(removed).collect()
}

/// Quotes a user's text, so that it can end neither the quotation nor the line.
fn quoted(text: impl AsRef<[u8]>) -> String {
    let text = text.as_ref();
    format!("{:?}", String::from_utf8_lossy(&text[..text.len().min(limits::NAME_BYTES_MAX)]))
}

/// Keeps text from another daemon within one line.
fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
}
