//! Sends a snapshot, which has all keys twice: in a database that the tools of etcd open, and
//! behind its last page as a backup that `quorumctl backup restore` reads (`wire/backup.rs`).

use bytes::{Bytes, BytesMut};
use ring::digest::{Context as Digest, SHA256};

use crate::api::backup::{blocks, collect};
use crate::host::RequiredRight;

use super::bolt;
use super::call::{Answers, Call, Requests};
use super::fault::{Fault, STOPPED};
use super::messages::{EmptyRequest, SnapshotResponse};

/// `etcdctl` accepts a snapshot only if its length is a multiple of this, and a checksum follows.
const SNAPSHOT_UNIT: usize = 512;

pub(super) async fn snapshot(
    call: Call,
    _: Requests<EmptyRequest>,
    answers: Answers<SnapshotResponse>,
) -> Result<(), Fault> {
    let permit = call.permit(vec![RequiredRight::Admin])?;
    let _slot = call.context.stream_slot(call.client.caller.uid)?;
    let (header, pages, store_version) = collect(&call.context).await?;
    let header_of_answer = call.header(store_version.revision);
    // Sorting a million keys would hold up other requests.
    let laid_out = tokio::task::spawn_blocking(move || {
        bolt::database(pages.concat(), header.revision).chain(blocks(header, pages))
    });
    let blocks = laid_out.await.map_err(|_| STOPPED)?;
    let send_all = async {
        let (mut digest, mut length) = (Digest::new(&SHA256), 0);
        let send = async |blob: Bytes| {
            let header = Some(header_of_answer.clone());
            // The size is not known before the end. Clients only show it.
            answers.send(SnapshotResponse { header, remaining_bytes: 0, blob }).await.is_ok()
        };
        for block in blocks {
            digest.update(&block);
            length += block.len();
            if !send(block).await {
                return;
            }
        }
        let padding = BytesMut::zeroed(length.next_multiple_of(SNAPSHOT_UNIT) - length).freeze();
        digest.update(&padding);
        let checksum = digest.finish();
        send([&padding[..], checksum.as_ref()].concat().into()).await;
    };
    tokio::select! {
        () = send_all => Ok(()),
        () = call.context.must_end(&permit) => Err(call.context.ending(&permit).0.into()),
    }
}
