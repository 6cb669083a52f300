//! Finds out how much one transaction may contain.
//!
//! That depends on the daemon's version and configuration, and on the cluster's format. So this
//! tries transactions that do nothing, none larger than its caller needs, and none twice.

use bytes::Bytes;
use quorumd_base::limits::{LARGE_TXN_OPERATIONS_MAX, REQUEST_BYTES_MAX};
use quorumd_client::{
    Client, Code, Compare, Error, Field, Operand, Target, TxnOperation, TxnRequest, WriteOptions,
};

use super::apply::RETRY_FOR;
use super::plan::{BATCH_BYTES_MAX, Change, batches, has_revision, request_bytes};

/// What is known about the limits of a daemon.
pub(super) struct Capacity<'a> {
    pub(super) client: &'a Client,
    /// A key that the caller may read.
    readable: Bytes,
    operations: Limit,
    /// In the unit of [`request_bytes`].
    bytes: Limit,
}

/// The range in which a limit lies.
struct Limit {
    at_least: usize,
    at_most: usize,
}

impl<'a> Capacity<'a> {
    /// The caller must have the right to read the keys below `prefix`.
    pub(super) fn new(client: &'a Client, prefix: &[u8]) -> Self {
        Self {
            client,
            readable: Bytes::copy_from_slice(if prefix.is_empty() { b"k" } else { prefix }),
            operations: Limit { at_least: 1, at_most: LARGE_TXN_OPERATIONS_MAX },
            bytes: Limit { at_least: 0, at_most: BATCH_BYTES_MAX },
        }
    }

    /// Divides changes into batches within the defaults, or the lower limits found so far.
    pub(super) fn batches<'c>(&self, changes: &'c [Change]) -> Vec<&'c [Change]> {
        batches(changes, self.operations.at_most, self.bytes.at_most)
    }

    /// Returns the number of operations above which a transaction is known to be refused.
    pub(super) fn operations_at_most(&self) -> usize {
        self.operations.at_most
    }

    /// Notes that the daemon has accepted this batch.
    pub(super) fn accept(&mut self, batch: &[Change]) {
        self.operations.at_least = self.operations.at_least.max(batch.len());
    }

    /// Returns true if the batch as a whole is too large, and not only one of its keys or values.
    pub(super) async fn is_exceeded_by(&mut self, batch: &[Change]) -> Result<bool, Error> {
        let bytes = batch.iter().map(request_bytes).sum();
        Ok(self.bytes(bytes).await? < bytes || self.operations(batch.len()).await? < batch.len())
    }

    /// Returns how many of `wanted` operations fit into one transaction.
    pub(super) async fn operations(&mut self, wanted: usize) -> Result<usize, Error> {
        let read = TxnOperation::Get(Target::Key(self.readable.clone()));
        let probe = |count| TxnRequest { or_else: vec![read.clone(); count], ..Default::default() };
        self.operations.up_to(wanted, self.client, probe).await
    }

    /// Returns how many of `wanted` bytes of changes fit into one transaction.
    pub(super) async fn bytes(&mut self, wanted: usize) -> Result<usize, Error> {
        // The daemon checks the size of a request first. It then rejects the empty key, before it
        // can object to the size of the value.
        let padded = |length| {
            let value = Operand::Bytes(vec![b'x'; length].into());
            let compare = Compare { field: Field::Value, value, ..has_revision(&Bytes::new(), 0) };
            TxnRequest { compares: vec![compare], ..Default::default() }
        };
        let unpadded = serde_json::to_vec(&padded(0)).map_or(0, |json| json.len());
        let probe = |bytes: usize| {
            padded((bytes + REQUEST_BYTES_MAX - BATCH_BYTES_MAX).saturating_sub(unpadded))
        };
        self.bytes.up_to(wanted, self.client, probe).await
    }
}

impl Limit {
    /// Returns `wanted`, or the limit if that is lower. `probe` builds a request of a given size.
    async fn up_to(
        &mut self,
        wanted: usize,
        client: &Client,
        probe: impl Fn(usize) -> TxnRequest,
    ) -> Result<usize, Error> {
        let mut size = wanted.min(self.at_most);
        while self.at_least < size {
            match client.txn(&probe(size), &WriteOptions::retrying(RETRY_FOR)).await {
                Err(error) if is_too_large(&error) => self.at_most = size - 1,
                Err(error) if error.code() != Some(Code::InvalidRequest) => return Err(error),
                _ => self.at_least = size,
            }
            size = self.at_least.midpoint(self.at_most + 1).min(wanted);
        }
        Ok(wanted.min(self.at_least))
    }
}

pub(super) fn is_too_large(error: &Error) -> bool {
    error.code() == Some(Code::TooLarge)
}
