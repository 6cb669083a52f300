//! Handles `/v1/backup`: makes backups, and restores them.
//!
//! `wire/backup.rs` defines the format, and `state/backup.rs` executes a restore. It consists of
//! many entries of the log: each block of the backup is one entry, and only the last entry changes
//! the keys. So the whole backup has been read and checked before that.

mod activity;
mod exclusions;
mod history;

use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response, StatusCode};
use jiff::Timestamp;
use quorumd_base::{Epoch, Feature, Revision, Span, WallMillis, limits};
use quorumd_client::messages::RestoreAnswer;
use quorumd_engine::replica::{Gate, RequestError};
use quorumd_engine::state::{
    BackupRecord, EpochStart, IdempotencyKey, Operation, Outcome, RangeContent, RangeQuery, Record,
    Refusal, Selection,
};
use quorumd_engine::wire::{
    BackupBlock, BackupError, BackupExclusion, BackupHeader, BackupReader, BackupWriter,
};
use quorumd_support::os::{millis_since_1970, random_u64};

use crate::api::context::Context;
use crate::api::context::page::{count_keys, read_page};
use crate::api::rights::gate;
use crate::enroll::end_split_block;
use crate::host::RequiredRight;
use crate::node::{Clock, Consistency};
use crate::sidecar::http::body::RequestBody;
use crate::sidecar::http::memory::{Account, LARGE_BYTES, NoRoom, Room};
use crate::sidecar::http::problem::{ApiError, ApiResult};
use crate::sidecar::http::request::ApiRequest;
use crate::sidecar::http::response::{StoreVersion, json, stamp};
use crate::sidecar::http::stream::Body;

/// Number of records in one list while a backup is collected. A single list of a million records
/// would be moved again and again while it grows, and the replica would wait for that.
const PAGE_KEYS: usize = 16 * limits::LIST_STEP_KEYS;
/// Maximum size in bytes of the pauses and drains that a restore keeps in memory.
const EXCLUSIONS_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The content of a backup.
pub(super) struct Collected {
    pub(super) header: BackupHeader,
    exclusions: Vec<BackupExclusion>,
    /// All records, including those with a lease.
    pub(super) pages: Vec<Vec<Record>>,
}

/// `GET /v1/backup`
///
/// The records are collected before the first byte is sent. They share the memory of the store, so
/// each key costs about a hundred bytes. Otherwise a slow client would need old revisions that are
/// compacted meanwhile.
pub(super) async fn save(context: &Arc<Context>, request: ApiRequest) -> ApiResult {
    let params = request.params(&["consistency", "min_revision"])?;
    let permit = context.permit(&request.subject, vec![RequiredRight::Admin])?;
    context.wait_until_fresh(params.consistency()?, params.timeout()?).await?;

    let slot = context.stream_slot(request.caller.uid)?;
    let account = request.account();
    let room = reserve(context, &account).await?;
    let (collected, store_version) = collect(context).await?;

    let context = context.clone();
    let body = Body::stream(|sender| async move {
        let _reserved = (slot, room);
        let send_all = async {
            for block in blocks(collected) {
                sender.send(block).await;
            }
        };
        // If the stream ends early, the client notices that the end of the backup is missing.
        tokio::select! {
            () = send_all => {}
            () = context.must_end(&permit) => {}
        }
    });

    let mut response = Response::new(body);
    let media_type = HeaderValue::from_static("application/octet-stream");
    response.headers_mut().insert(CONTENT_TYPE, media_type);
    stamp(response.headers_mut(), store_version);
    Ok(response)
}

/// Waits until a backup has room in memory.
pub(super) async fn reserve(context: &Context, account: &Account) -> Result<Room, NoRoom> {
    let keys = count_keys(context, Selection::Prefix(Bytes::new()), None).await;
    account.backup(keys).await
}

/// Reads all records at one revision.
pub(super) async fn collect(context: &Context) -> Result<(Collected, StoreVersion), ApiError> {
    // An empty backup would push a good one out of its directory.
    if context.node.view().machine.awaits_restore() {
        gate::check_open(&context.node, &gate::settled(context).await)?;
    }

    let mut query = RangeQuery {
        selection: Selection::Prefix(Bytes::new()),
        start_after: None,
        limit: PAGE_KEYS,
        bytes_max: usize::MAX,
        at: None,
        content: RangeContent::Records,
    };

    let mut pages = Vec::new();
    loop {
        let (page, mut store_version) = read_page(context, &query).await?;
        query.start_after = page.records.last().map(|last| last.key.clone());
        query.at = Some(page.revision);
        pages.push(page.records);

        if !page.more {
            store_version.revision = page.revision;
            return Ok((describe(context, pages, store_version)?, store_version));
        }
    }
}

/// Adds the header and the exclusions, as far as the cluster's format has them.
fn describe(
    context: &Context,
    pages: Vec<Vec<Record>>,
    StoreVersion { revision, epoch, .. }: StoreVersion,
) -> Result<Collected, ApiError> {
    let keys = pages.iter().flatten().filter(|record| is_saved(record)).count() as u64;
    let status = context.node.status();
    let machine = &context.node.view().machine;
    let (history, exclusions) = match Feature::BackupHistories.is_in(machine.format()) {
        true => (history::up_to(machine, revision), exclusions::at(machine, revision)?),
        false => Default::default(),
    };

    let is_identified = Feature::IdentifiedBackups.is_in(machine.format());
    let header = BackupHeader {
        cluster_name: status.cluster_name.clone(),
        cluster_id: is_identified.then_some(status.replica.cluster),
        revision,
        epoch,
        wall: WallMillis(millis_since_1970(SystemTime::now())),
        keys,
        history,
    };
    Ok(Collected { header, exclusions, pages })
}

fn is_saved(record: &Record) -> bool {
    record.lease.is_none()
}

/// Returns the blocks of a backup. Each is encoded when it is needed.
pub(super) fn blocks(
    Collected { header, exclusions, pages }: Collected,
) -> impl Iterator<Item = Bytes> + Send {
    let mut writer = Some(BackupWriter::default());
    let mut header = Some(header);
    let mut exclusions = exclusions.into_iter();
    let mut records = pages.into_iter().flatten().filter(is_saved).peekable();
    std::iter::from_fn(move || {
        if let Some(header) = header.take() {
            return writer.as_mut().map(|writer| writer.header(header));
        }
        if let Some(exclusion) = exclusions.next() {
            return writer.as_mut().map(|writer| writer.exclusion(exclusion));
        }
        match records.peek() {
            Some(_) => writer.as_mut().map(|writer| writer.records(next_block(&mut records))),
            None => writer.take().map(BackupWriter::end),
        }
    })
}

/// Returns the keys of the next block, at least one.
fn next_block(
    records: &mut std::iter::Peekable<impl Iterator<Item = Record>>,
) -> Vec<BackupRecord> {
    let mut block = Vec::new();
    let mut bytes = 0;
    while block.len() < limits::BACKUP_BLOCK_KEYS_MAX {
        let fits = |next: &Record| {
            bytes += next.key.len() + next.value.len();
            block.is_empty() || bytes <= limits::BACKUP_BLOCK_BYTES
        };
        let Some(Record { key, value, .. }) = records.next_if(fits) else { break };
        block.push(BackupRecord { key, value });
    }
    block
}

/// `PUT /v1/backup`
pub(super) async fn restore(context: &Arc<Context>, request: ApiRequest) -> ApiResult {
    let timeout = request.params(&[])?.timeout()?;
    let idempotency = request.idempotency()?;
    let account = request.account();
    account.reserve_body(limits::COMMAND_BYTES_MAX).await?;

    // A restore displaces the one before it. An upload that its caller has abandoned can be read
    // after the caller's next one, so the restores of one node take turns.
    let turn = tokio::time::timeout(timeout.as_duration(), context.restoring.clone().lock_owned());
    let busy = |_| ApiError::unavailable("another restore is running: nothing was restored");
    let upload = Upload {
        _turn: turn.await.map_err(busy)?,
        context: context.clone(),
        uid: request.caller.uid,
        body: request.body,
        reader: Default::default(),
        received: 0,
        exclusions: Vec::new(),
        exclusion_bytes: 0,
    };
    // A task of its own gives up the restore in the log, even if the caller disconnects.
    let restored = tokio::spawn(upload.restore(idempotency, timeout)).await;
    let (keys, revision) = restored.map_err(|_| ApiError::shutting_down())??;
    let store_version = context.stamp(revision);
    let response =
        RestoreAnswer { keys, revision: revision.get(), epoch: store_version.epoch.get() };
    Ok(json(StatusCode::OK, &response, store_version))
}

/// A backup that a client sends.
struct Upload {
    _turn: tokio::sync::OwnedMutexGuard<()>,
    context: Arc<Context>,
    uid: u32,
    body: RequestBody,
    reader: BackupReader,
    /// The number of bytes so far.
    received: u64,
    /// The backup's pauses and drains, if the cluster starts from it.
    exclusions: Vec<BackupExclusion>,
    exclusion_bytes: usize,
}

impl Upload {
    /// Restores the backup. Returns the number of its keys, and the revision of the restored store.
    async fn restore(
        mut self,
        idempotency: Option<IdempotencyKey>,
        timeout: Span,
    ) -> Result<(u64, Revision), ApiError> {
        let id = random_u64();
        let (keys, epoch) = self.stage(id, timeout).await?;
        let finish = Operation::FinishRestore { id, keys, epoch: Some(epoch) };
        let outcome = self
            .context
            .node
            .submit_as(Some(self.uid), finish, idempotency.clone(), timeout)
            .await?;
        if idempotency.is_some() {
            // A retry gets the first response, and leaves its keys behind.
            let _ = self.submit(Operation::AbortRestore { id }, timeout).await;
        }
        match self.context.accepted_outcome(outcome)? {
            Outcome::Done { revision } => {
                let stays_drained = |host: &str| exclusions::drains(&self.exclusions, host);
                end_split_block(&self.context.node, stays_drained, timeout).await;
                Ok((keys, revision))
            }
            _ => Err(RequestError::OutcomeUnknown.into()),
        }
    }

    /// Submits all keys, and returns their number and the new epoch. If this fails, nothing was
    /// restored.
    async fn stage(&mut self, id: u64, timeout: Span) -> Result<(u64, Epoch), ApiError> {
        let BackupBlock::Header(header) = self.next().await? else {
            unreachable!("the header is the first block");
        };
        let EpochStart { epoch, revision } = self.epoch_start(&header, timeout).await?;
        self.submit(Operation::BeginRestoreAt { id, revision }, timeout).await?;
        let added = self.add_keys(id, timeout).await;
        if added.is_err() {
            // Frees the memory of the keys. If this fails too, the cluster does it some minutes
            // later.
            let _ = self.submit(Operation::AbortRestore { id }, timeout).await;
        }
        added.map(|()| (header.keys, epoch))
    }

    /// Returns the numbers that follow those of the backup and of the store.
    async fn epoch_start(
        &self,
        header: &BackupHeader,
        timeout: Span,
    ) -> Result<EpochStart, ApiError> {
        self.context.node.barrier(Consistency::Linearizable, timeout).await?;
        let known = header.revision.max(self.context.node.view().machine.revision());
        let start = EpochStart::draw(Clock.now().wall, random_u64()).after(header.epoch, known);
        if !start.is_exact() {
            return Err(ApiError::invalid("the backup has an impossible revision or epoch"));
        }
        Ok(start)
    }

    async fn add_keys(&mut self, id: u64, timeout: Span) -> Result<(), ApiError> {
        let mut newer_jobs = Vec::new();
        loop {
            match self.next().await? {
                BackupBlock::Exclusion(exclusion) => self.keep(exclusion)?,
                BackupBlock::Records { mut records } => {
                    newer_jobs.extend(self.prepare_activity_records(&mut records));
                    self.submit(Operation::RestoreKeys { id, records }, timeout).await?;
                }
                BackupBlock::End { .. } | BackupBlock::Header(_) => break,
            }
        }
        // These runs have happened, so their records are right even if the restore fails after all.
        for put in newer_jobs {
            self.submit(put, timeout).await?;
        }
        self.add_exclusions(timeout).await
    }

    /// Keeps a pause or a drain for a cluster that serves nothing until this restore. The operators
    /// of a running cluster know better than a backup what may run.
    fn keep(&mut self, exclusion: BackupExclusion) -> Result<(), ApiError> {
        if self.context.node.gate() == Gate::Open {
            return Ok(());
        }
        self.exclusion_bytes += size_of::<BackupExclusion>()
            + match &exclusion {
                BackupExclusion::Drain { host, .. } => host.len(),
                BackupExclusion::Pause { name, note } => name.len() + note.len(),
            };
        if self.exclusion_bytes > EXCLUSIONS_BYTES_MAX {
            let why = format!("the backup's pauses and drains exceed {EXCLUSIONS_BYTES_MAX} bytes");
            return Err(ApiError::invalid(why));
        }
        self.exclusions.push(exclusion);
        Ok(())
    }

    async fn add_exclusions(&self, timeout: Span) -> Result<(), ApiError> {
        for put in exclusions::add_pauses(&self.exclusions) {
            self.submit(put, timeout).await?;
        }
        loop {
            let put = exclusions::add_drains(&self.exclusions, &self.context.node.view().machine)?;
            let Some(put) = put else { return Ok(()) };
            self.submit(put, timeout).await?;
        }
    }

    /// Returns the writes for the jobs of which the block knows a later run than the cluster.
    fn prepare_activity_records(&self, records: &mut [BackupRecord]) -> Vec<Operation> {
        records.iter_mut().for_each(activity::forget_reboots);
        let now = Timestamp::now();
        let newer = |it| activity::newer_job_record(it, &self.context.node.view().machine, now);
        records.iter().filter_map(newer).collect()
    }

    async fn submit(&self, operation: Operation, timeout: Span) -> Result<(), ApiError> {
        let outcome = self.context.node.submit_as(Some(self.uid), operation, None, timeout).await;
        let outcome = outcome.map_err(|error| match error {
            // It does not matter if this entry was applied, because the last one is missing.
            RequestError::OutcomeUnknown | RequestError::Timeout => {
                ApiError::unavailable("the cluster did not respond in time: nothing was restored")
            }
            error => error.into(),
        })?;
        match outcome {
            // A job has just run in this cluster, or an operator has paused or drained something.
            Outcome::Refused(Refusal::PreconditionFailed { .. }) => Ok(()),
            outcome => self.context.accepted_outcome(outcome).map(drop),
        }
    }

    /// Returns the next block of the backup. The last block is returned only if nothing follows.
    async fn next(&mut self) -> Result<BackupBlock, ApiError> {
        let invalid = |error: BackupError| ApiError::invalid(error.to_string());
        loop {
            match self.reader.next_block().map_err(invalid)? {
                Some(BackupBlock::End { checksum }) => {
                    // Only a short trailer may follow, and the reader keeps all that it gets.
                    let end = self.received + LARGE_BYTES as u64;
                    while self.received < end && self.receive().await? {}
                    self.reader.finish().map_err(invalid)?;
                    return Ok(BackupBlock::End { checksum });
                }
                Some(block) => return Ok(block),
                None if self.receive().await? => {}
                None => {
                    self.reader.finish().map_err(invalid)?;
                    return Err(invalid(BackupError::Truncated));
                }
            }
        }
    }

    /// Receives the next bytes. Returns false at the end of the body.
    async fn receive(&mut self) -> Result<bool, ApiError> {
        let limit = limits::BODY_TIMEOUT.as_duration();
        let frame = tokio::select! {
            frame = tokio::time::timeout(limit, self.body.frame()) => frame,
            () = self.context.stopped() => return Err(ApiError::shutting_down()),
        };
        match frame {
            Ok(None) => Ok(false),
            Ok(Some(Ok(frame))) => {
                if let Some(bytes) = frame.data_ref() {
                    self.reader.add(bytes);
                    self.received += bytes.len() as u64;
                }
                Ok(true)
            }
            Ok(Some(Err(error))) => {
                Err(ApiError::invalid(format!("the body is incomplete: {error}")))
            }
            Err(_) => {
                let seconds = limit.as_secs();
                Err(ApiError::invalid(format!("nothing arrived for {seconds} s")))
            }
        }
    }
}
