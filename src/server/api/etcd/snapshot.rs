//! Sends a snapshot, which has all keys twice: in a database that the tools of etcd open, and
//! behind its last page as a backup that `quorumctl backup restore` reads (`wire/backup.rs`).

use std::collections::BTreeSet;

use bytes::{Bytes, BytesMut};
use quorumd_engine::state::Record;
use ring::digest::{Context as Digest, SHA256};

use super::bolt;
use super::call::{Call, Requests, ResponseSender, signed};
use super::wire::fault::{Fault, STOPPED};
use super::wire::messages::{EmptyRequest, SnapshotResponse, StoredLease};
use crate::api::backup::{blocks, collect, reserve};
use crate::host::RequiredRight;
use crate::node::Node;
use crate::sidecar::http::connection::UnreadResponse;

/// `etcdctl` accepts a snapshot only if its length is a multiple of this, and a checksum follows.
const SNAPSHOT_UNIT: usize = 512;

pub(super) async fn snapshot(
    call: Call,
    _: Requests<EmptyRequest>,
    responses: ResponseSender<SnapshotResponse>,
) -> Result<(), Fault> {
    let permit = call.permit(vec![RequiredRight::Admin])?;
    let _slot = call.context.stream_slot(call.client.caller.uid)?;
    let _room = reserve(&call.context, &call.account).await?;

    let (collected, store_version) = collect(&call.context).await?;
    let header_of_answer = call.header(store_version.revision);
    let node = call.context.node.clone();
    // Sorting a million keys would hold up other requests.
    let laid_out = tokio::task::spawn_blocking(move || {
        let records = collected.pages.concat();
        let leases = leases_of(&node, &records);
        bolt::database(records, leases, collected.header.revision).chain(blocks(collected))
    });
    let blocks = laid_out.await.map_err(|_| STOPPED)?;

    // Nothing else would end a stalled download, which keeps its room.
    let _unread = UnreadResponse::on(call.client.activity.clone());
    let send_all = async {
        let mut digest = Digest::new(&SHA256);
        let mut length = 0;
        let send = async |blob: Bytes| {
            let header = Some(header_of_answer.clone());
            // The size is not known before the end. Clients only show it.
            responses.send(SnapshotResponse { header, remaining_bytes: 0, blob }).await.is_ok()
        };

        for block in blocks {
            digest.update(&block);
            length += block.len();
            if !send(block).await {
                return;
            }
        }

        // `etcdctl` rejects a snapshot without this padding and checksum.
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

/// Returns the leases of these records, in the order of their ids. One that has ended since the
/// records were read gets no time, because etcd would keep the keys of a missing lease for ever.
fn leases_of(node: &Node, records: &[Record]) -> Vec<StoredLease> {
    let ids: BTreeSet<_> = records.iter().filter_map(|record| record.lease).collect();
    let stored = |id| {
        let ttl = node.view().machine.lease(id).map(|lease| lease.ttl.as_duration().as_secs());
        StoredLease { ID: id.get().cast_signed(), TTL: ttl.map_or(0, signed) }
    };
    ids.into_iter().map(stored).collect()
}
