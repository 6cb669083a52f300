//! `quorumctl backup`: saves all keys in a file, shows what the file contains, and restores it.
//!
//! `wire/backup.rs` defines the format. `client/backup.rs` sends the requests.

mod exclusions;
mod lineage;
mod nightly;
mod progress;
mod prune;
mod retention;
#[cfg(test)]
mod retention_test;

use std::collections::BTreeMap;
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use bytes::{Bytes, BytesMut};
use clap::{Args, Subcommand};
use quorumd_client::{NodeState, ReadOptions, RestoreAnswer, StatusAnswer};
use quorumd_engine::wire::{BackupBlock, BackupError, BackupHeader, BackupReader};
use quorumd_supervisor::exit::{FAILED, Failure, SUCCESS, USAGE};
use quorumd_supervisor::retry::unless_signalled;
use quorumd_supervisor::signals::Signals;
use quorumd_support::os::{make_stdout_private, time_text};
use quorumd_support::terminal::{escaped, print_note};
use serde::Serialize;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::mpsc;

use self::exclusions::Exclusions;
use self::progress::Progress;
use self::prune::{Surplus, check_replacement, prune};
use super::bootstrap;
use super::node::size;
use crate::confirm::ask_to_continue;
use crate::output::table;
use crate::output_file::{self, OutputFile};
use crate::session::Session;

/// Number of bytes that are read from a file at once.
const CHUNK_BYTES: usize = 256 * 1024;
/// Size in bytes above which the rest of a file cannot be the trailer of etcd's format.
const TRAILER_BYTES_MAX: usize = 4 * 1024;
/// Maximum number of prefixes that `inspect` shows. Further keys are counted together.
const PREFIXES_MAX: usize = 1_000;

#[derive(Debug, Subcommand)]
#[command(after_help = "\
Examples:
  quorumctl backup save /var/backups/today.backup
  quorumctl backup inspect /var/backups/today.backup
  quorumctl backup restore /var/backups/today.backup")]
pub(crate) enum BackupCommand {
    /// Show the cluster, revision, time and size of a backup
    #[command(after_help = "Examples:\n  quorumctl backup inspect today.backup")]
    Inspect {
        /// Backup file; "-" for standard input
        file: PathBuf,
    },
    /// Report the result of quorumd-backup.service
    #[command(hide = true)]
    Report,
    /// Replace all keys of the cluster with those of a backup; on empty voters, start the cluster
    /// from it
    Restore(Restore),
    /// Save all keys to a file
    Save(Save),
    /// Name the files that the backup job of the pods can delete
    #[command(hide = true)]
    Surplus(Surplus),
}

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  quorumctl backup restore today.backup
  ssh web1 cat today.backup | quorumctl backup restore --yes -")]
pub(crate) struct Restore {
    /// Backup file; "-" for standard input
    file: PathBuf,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    /// On an empty voter: how long to wait for all voters to be up and empty, and for a leader
    #[arg(long, value_name = "DURATION", value_parser = bootstrap::timeout, default_value = "1m")]
    timeout: Duration,
}

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  quorumctl backup save today.backup
  quorumctl backup save - | ssh archive 'umask 077; cat > today.backup'
  quorumctl backup save --keep 7 /var/backups/quorumd")]
pub(crate) struct Save {
    /// File to write; "-" for standard output; with --keep, a directory
    file: PathBuf,
    /// Write a new file with a timestamp in its name, and delete all but the newest N backups in
    /// the directory. The newest backup with writes that the cluster has lost always stays
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    keep: Option<u32>,
    /// Save this node's local copy, which may be stale; works without a leader
    #[arg(long)]
    local: bool,
}

impl BackupCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<u8, Failure> {
        match self {
            Self::Inspect { file } => {
                let summary = inspect(&file).await?;
                session.output.print(&summary, summary.page())?;
                Ok(SUCCESS)
            }
            Self::Report => {
                nightly::report(&session.client).await;
                Ok(SUCCESS)
            }
            Self::Restore(restore) => restore.run(session).await,
            Self::Save(save) => save.run(session).await.map_err(Failure::into_read_failure),
            Self::Surplus(surplus) => surplus.run(&session.client).await.map(|()| SUCCESS),
        }
    }
}

impl Save {
    async fn run(self, session: &Session) -> Result<u8, Failure> {
        if self.keep.is_none() && self.file.as_os_str() == "-" {
            return self.print(session).await.map(|()| SUCCESS);
        }
        if self.keep.is_some() {
            check_directory(&self.file)?;
        }

        // A signal drops the temporary file, which no later run would remove.
        unless_signalled(&mut Signals::listen()?, self.save(session)).await.map(|()| SUCCESS)
    }

    async fn print(&self, session: &Session) -> Result<(), Failure> {
        if io::stdout().is_terminal() {
            let why = "a terminal would damage the backup: redirect standard output to a file, and \
                       run `ssh`, `kubectl exec` or `docker exec` without -t";
            return Err(Failure::new(USAGE, why));
        }
        make_stdout_private()?;
        self.download(session, |bytes| Ok(io::stdout().write_all(bytes)?)).await?;
        Ok(io::stdout().flush()?)
    }

    async fn save(&self, session: &Session) -> Result<(), Failure> {
        let dated_name = retention::name_at(&now());
        let path = &match self.keep {
            Some(_) => self.file.join(&dated_name),
            None => self.file.clone(),
        };
        output_file::check_name(path)?;
        let mut file = OutputFile::create(path).map_err(|error| failed(path, &error))?;
        let write = |bytes: &[u8]| file.write_all(bytes).map_err(|error| failed(path, &error));
        let summary = self.download(session, write).await?;

        let progress = Progress::start("writing the file to disk");
        let mut replaced = "";
        if path.is_file() {
            check_replacement(&session.client, path, &summary.header).await?;
            replaced = " (replaces the earlier file)";
        }
        file.commit().map_err(|error| failed(path, &error))?;
        drop(progress);
        let saved = format!("{} at revision {}", key_count(summary.keys), summary.revision);
        session.output.print(&summary, format!("{}: {saved}{replaced}", path.display()))?;

        // Old backups are deleted last, so that a failed backup costs none of them.
        if let Some(keep) = self.keep {
            prune(&session.client, &self.file, &dated_name, keep).await?;
        }
        Ok(())
    }

    /// Requests a backup, checks it, and passes its bytes to `write`.
    async fn download(
        &self,
        session: &Session,
        mut write: impl FnMut(&[u8]) -> Result<(), Failure>,
    ) -> Result<Summary, Failure> {
        let options = if self.local { ReadOptions::local() } else { ReadOptions::default() };
        let progress = Progress::start("the daemon is collecting the keys");
        let mut backup = session.client.backup(&options).await?;

        let mut scan = Scan::default();
        while let Some(bytes) = backup.next().await? {
            scan.add(&bytes)?;
            progress.set(scan.progress("saving"));
            write(&bytes)?;
        }
        scan.finish().map_err(|_| {
            Failure::new(FAILED, "the daemon stopped before the backup was complete: try again")
        })
    }
}

/// Refuses a name that `--keep` cannot use. A missing directory is not created, because it may be a
/// misspelling, or on a volume that is not mounted.
fn check_directory(path: &Path) -> Result<(), Failure> {
    if path.as_os_str() == "-" {
        let why = "--keep needs a directory, and \"-\" is standard output: name a directory, or \
                   leave out --keep";
        return Err(Failure::new(USAGE, why));
    }
    let problem = match path.metadata() {
        Ok(found) if found.is_dir() => return Ok(()),
        Ok(_) => "is not one: name a directory, or leave out --keep",
        Err(error) if error.kind() == io::ErrorKind::NotFound => "does not exist: create it first",
        Err(error) => return Err(failed(path, &error)),
    };
    Err(Failure::new(FAILED, format!("--keep needs a directory, and {} {problem}", path.display())))
}

impl Restore {
    async fn run(self, session: &Session) -> Result<u8, Failure> {
        let is_stdin = self.file.as_os_str() == "-";
        if !self.yes && (is_stdin || !io::stdin().is_terminal()) {
            let why = "this replaces all keys of the cluster: confirm it with --yes";
            return Err(Failure::new(USAGE, why));
        }

        // Refuse a damaged file before the daemon has to do anything.
        let summary = match self.file.is_file() && !is_stdin {
            true => Some(inspect(&self.file).await?),
            false => None,
        };
        let mut source = open(&self.file).await?;
        let status = session.client.status().await.map_err(Failure::of_read)?;
        let is_empty = matches!(status.state, NodeState::Starting | NodeState::WaitingToBeAdded);

        // A pipe can be read only once. The daemon checks it too, but only if it has a cluster.
        let summary = match summary {
            None if is_empty || !self.yes => {
                let mut copy = Vec::new();
                let summary = check(source, &self.file, |it| copy.extend_from_slice(it)).await?;
                source = Box::new(io::Cursor::new(copy));
                Some(summary)
            }
            summary => summary,
        };
        if let Some(summary) = summary.filter(|_| !self.yes) {
            confirm((!is_empty).then_some(&status), &summary)?;
        }

        if is_empty {
            let _progress = Progress::start("waiting for all voters to be up and empty");
            bootstrap::prepare_restore(&session.client, self.timeout).await?;
        }
        let (response, uploaded) = upload(session, source, &self.file).await?;
        if uploaded.is_none() && (is_empty || !status.ready) {
            print_note("a backup from before format 10 has no pauses and drains: set them again");
        }
        let uploaded = uploaded.unwrap_or_default();
        let exclusions = Exclusions::after_restore(&session.client, &uploaded).await;
        let text = format!(
            "restored {}, revision {}, epoch {}{}",
            key_count(response.keys),
            response.revision,
            response.epoch,
            exclusions.lines()
        );
        session.output.print(&Restored { response, exclusions }, text)?;
        Ok(SUCCESS)
    }
}

/// The result of a restore.
#[derive(Serialize)]
struct Restored {
    #[serde(flatten)]
    response: RestoreAnswer,
    #[serde(flatten)]
    exclusions: Exclusions,
}

fn key_count(keys: u64) -> String {
    if keys == 1 { "1 key".to_owned() } else { format!("{keys} keys") }
}

/// Describes what a restore changes in the `existing` cluster, and asks for confirmation.
fn confirm(existing: Option<&StatusAnswer>, summary: &Summary) -> Result<(), Failure> {
    let keys = format!(
        "{} that the cluster {} had on {}",
        key_count(summary.keys),
        escaped(summary.cluster.as_bytes()),
        summary.time,
    );
    match existing {
        Some(status) => writeln!(
            io::stderr(),
            "This replaces all keys of the cluster {}, now at revision {}, with {keys}.\nLocks, \
             leases, keys attached to leases, members and access rules stay as they are.",
            escaped(status.cluster.as_bytes()),
            status.revision,
        )?,
        None => writeln!(
            io::stderr(),
            "This starts a new cluster with {keys}.\nIf the voters' data still exists, mount their \
             volumes instead."
        )?,
    }
    ask_to_continue()
}

/// Restores a backup. Returns the response, and the backup's pauses and drains if its version has
/// them.
async fn upload(
    session: &Session,
    mut source: Source,
    file: &Path,
) -> Result<(RestoreAnswer, Option<Exclusions>), Failure> {
    let (sender, chunks) = mpsc::channel(2);
    let progress = &Progress::start("restoring");
    let send = async move {
        let mut scan = Scan::default();
        while let Some(bytes) = read(&mut source, file).await? {
            scan.add(&bytes)?;
            progress.set(scan.progress("restoring"));
            if sender.send(bytes).await.is_err() {
                // The daemon has refused the backup, and its response says why.
                return std::future::pending().await;
            }
        }
        progress.set("all keys are uploaded, and the cluster is switching to them");
        scan.finish()
    };

    let restored = session.client.restore(chunks);
    tokio::pin!(restored, send);
    tokio::select! {
        // The daemon succeeds only after the upload has ended, so this is an error in practice.
        response = &mut restored => Ok((response?, None)),
        sent = &mut send => {
            let Summary { exclusions, header, .. } = sent?;
            Ok((restored.await?, (!header.history.is_empty()).then_some(exclusions)))
        }
    }
}

/// Reads and checks a whole backup.
async fn inspect(file: &Path) -> Result<Summary, Failure> {
    check(open(file).await?, file, |_| {}).await
}

/// Does the same for an open file, and passes its bytes to `keep`.
async fn check(
    mut source: Source,
    file: &Path,
    mut keep: impl FnMut(&[u8]),
) -> Result<Summary, Failure> {
    let mut scan = Scan::default();
    let progress = Progress::start("checking");
    while let Some(bytes) = read(&mut source, file).await? {
        scan.add(&bytes).map_err(|failure| failure.about(file))?;
        keep(&bytes);
        progress.set(scan.progress("checking"));
    }
    scan.finish().map_err(|failure| failure.about(file))
}

type Source = Box<dyn AsyncRead + Unpin>;

async fn open(file: &Path) -> Result<Source, Failure> {
    if file.as_os_str() == "-" {
        return Ok(Box::new(tokio::io::stdin()));
    }
    let opened = tokio::fs::File::open(file).await.map_err(|error| failed(file, &error))?;
    Ok(Box::new(opened))
}

/// Returns the next bytes of a file, or `None` at its end.
async fn read(source: &mut Source, file: &Path) -> Result<Option<Bytes>, Failure> {
    let mut buffer = BytesMut::with_capacity(CHUNK_BYTES);
    let length = source.read_buf(&mut buffer).await.map_err(|error| failed(file, &error))?;
    Ok((length > 0).then(|| buffer.freeze()))
}

fn failed(path: &Path, error: &io::Error) -> Failure {
    Failure::new(FAILED, format!("{}: {error}", path.display()))
}

/// The content of a backup.
#[derive(Debug, Serialize)]
struct Summary {
    cluster: String,
    revision: u64,
    epoch: u64,
    time: String,
    keys: u64,
    bytes: u64,
    prefixes: Vec<PrefixSize>,
    #[serde(flatten)]
    exclusions: Exclusions,
    #[serde(skip)]
    header: BackupHeader,
}

/// The keys that begin with the same part up to the first slash.
#[derive(Debug, Serialize)]
struct PrefixSize {
    prefix: String,
    keys: u64,
    bytes: u64,
}

impl Summary {
    fn page(&self) -> String {
        let heads = ["PREFIX", "KEYS", "BYTES"].map(str::to_owned).to_vec();
        let row = |size: &PrefixSize| {
            vec![size.prefix.clone(), size.keys.to_string(), size.bytes.to_string()]
        };
        let rows: Vec<_> = [heads].into_iter().chain(self.prefixes.iter().map(row)).collect();
        format!(
            "cluster: {}\nrevision: {}, epoch {}\ntime: {}\nkeys: {}, {} bytes{}\n{}",
            escaped(self.cluster.as_bytes()),
            self.revision,
            self.epoch,
            self.time,
            self.keys,
            self.bytes,
            self.exclusions.lines(),
            table(&rows)
        )
    }
}

/// Checks a backup while it is read or written, and counts its keys.
#[derive(Default)]
struct Scan {
    reader: BackupReader,
    header: Option<BackupHeader>,
    /// The number of bytes that were added after the last block was read.
    trailer_bytes: Option<usize>,
    keys: u64,
    bytes: u64,
    /// Number and size of the keys with each prefix.
    prefixes: BTreeMap<String, (u64, u64)>,
    exclusions: Exclusions,
}

impl Scan {
    fn add(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.reader.add(bytes);
        if let Some(trailer_bytes) = &mut self.trailer_bytes {
            *trailer_bytes += bytes.len();
            // The reader would keep the whole rest of the file, only to refuse it at the end.
            if *trailer_bytes > TRAILER_BYTES_MAX {
                return self.reader.finish().map_err(invalid_backup);
            }
        }

        while let Some(block) = self.reader.next_block().map_err(invalid_backup)? {
            match block {
                BackupBlock::End { .. } => self.trailer_bytes = Some(0),
                BackupBlock::Exclusion(exclusion) => self.exclusions.add(&exclusion),
                BackupBlock::Header(header) => self.header = Some(header),
                BackupBlock::Records { records } => {
                    for record in &records {
                        self.count(&record.key, record.value.len());
                    }
                }
            }
        }
        Ok(())
    }

    fn count(&mut self, key: &[u8], value_bytes: usize) {
        let bytes = (key.len() + value_bytes) as u64;
        self.keys += 1;
        self.bytes += bytes;
        let length = key.iter().position(|byte| *byte == b'/').map_or(0, |slash| slash + 1);
        let mut prefix = match length {
            0 => "(no prefix)".to_owned(),
            _ => escaped(&key[..length]),
        };
        if self.prefixes.len() >= PREFIXES_MAX && !self.prefixes.contains_key(&prefix) {
            prefix = "(others)".to_owned();
        }
        let size = self.prefixes.entry(prefix).or_default();
        *size = (size.0 + 1, size.1 + bytes);
    }

    fn progress(&self, doing: &str) -> String {
        let total = self.header.as_ref().map_or(0, |header| header.keys);
        format!("{doing}: {} of {total} keys, {}", self.keys, size(self.bytes))
    }

    /// Returns what the backup contains. Fails if its end is missing.
    fn finish(mut self) -> Result<Summary, Failure> {
        self.reader.finish().map_err(invalid_backup)?;
        let header = self.header.take().ok_or_else(|| invalid_backup(BackupError::Truncated))?;
        let prefixes = std::mem::take(&mut self.prefixes).into_iter();
        Ok(Summary {
            cluster: header.cluster_name.clone(),
            revision: header.revision.get(),
            epoch: header.epoch.get(),
            time: time_text(Duration::from_millis(header.wall.0)),
            keys: self.keys,
            bytes: self.bytes,
            prefixes: prefixes
                .map(|(prefix, (keys, bytes))| PrefixSize { prefix, keys, bytes })
                .collect(),
            exclusions: self.exclusions,
            header,
        })
    }
}

fn invalid_backup(error: BackupError) -> Failure {
    Failure::new(FAILED, error.to_string())
}

fn now() -> String {
    time_text(UNIX_EPOCH.elapsed().unwrap_or_default())
}
