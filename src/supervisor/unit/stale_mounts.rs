//! Keeps a host from mounting a disk that is still mounted from an earlier time.

use std::time::Duration;

use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::candidate::requirement::Requirement;
use crate::kernel::disk::earlier_mount;

const CHECK_EVERY: Duration = Duration::from_secs(2);

/// Describes a stale mount of one of the sources, which are the `What=` of mount units.
pub(super) async fn find(sources: &[String]) -> Option<String> {
    for source in sources {
        let device = device_path(source);
        let search = spawn_blocking(move || earlier_mount(&device));
        if let Some(mount) = search.await.expect("the search does not panic") {
            return Some(format!(
                "{mount}, which could corrupt the disk: see docs/guides/fencing.md"
            ));
        }
    }
    None
}

/// If there is a stale mount, returns a requirement that makes the host unfit until it is gone.
pub(super) async fn requirement(sources: Vec<String>) -> Option<Requirement> {
    let (sender, verdict) = watch::channel(Some(find(&sources).await?));
    tokio::spawn(async move {
        while sender.borrow().is_some() && !sender.is_closed() {
            sleep(CHECK_EVERY).await;
            sender.send_replace(find(&sources).await);
        }
        sender.closed().await;
    });
    Some(Requirement::Healthy(verdict))
}

/// Turns a tag such as `LABEL=data` into its link (mount(8)).
fn device_path(source: &str) -> String {
    match source.split_once('=') {
        Some((tag @ ("LABEL" | "PARTLABEL" | "PARTUUID" | "UUID"), value)) => {
            format!("/dev/disk/by-{}/{value}", tag.to_lowercase())
        }
        _ => source.to_owned(),
    }
}
