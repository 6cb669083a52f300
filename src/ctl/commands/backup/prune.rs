//! Reads the heads of backups for `retention.rs`, and carries out its plan.
//!
//! A host does both in its directory. The job of `examples/pods` has no `quorumctl` beside its
//! volume, so it sends the heads to `backup surplus` in a voter, and deletes what that prints.

use std::fs::{self, File};
use std::io::{self, BufRead, Read, Write};
use std::path::Path;

use clap::Args;
use quorumd_client::Client;
use quorumd_engine::wire::{BackupError, BackupHeader, BackupReader};
use quorumd_supervisor::exit::{CONDITION_FAILED, FAILED, Failure, USAGE};
use quorumd_support::terminal::print_note;

use super::lineage::Current;
use super::retention::{self, Files, HEAD_BYTES, Head, Loss, Plan, is_backup_name};
use super::{failed, inspect};

/// Maximum length in bytes of one file's entry in the input of `backup surplus`.
const ENTRY_BYTES_MAX: u64 = 8 * HEAD_BYTES as u64;

/// Deletes the surplus backups of a directory, in which the file `saved` was just written.
pub(super) async fn prune(
    client: &Client,
    directory: &Path,
    saved: &str,
    keep: u32,
) -> Result<(), Failure> {
    let files = read_directory(directory).map_err(|error| failed(directory, &error))?;
    for (successor, names) in plan(client, &files, saved, keep).await?.surplus {
        if successor != saved
            && let Err(failure) = inspect(&directory.join(successor)).await
        {
            print_note(&format!("keeping the earlier backups of its cluster: {}", failure.message));
            continue;
        }
        for path in names.into_iter().map(|name| directory.join(name)) {
            match fs::remove_file(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(failed(&path, &error));
                }
                _ => {}
            }
        }
    }
    Ok(())
}

/// Refuses to let the backup `new` replace one at `path` that may have lost writes.
pub(super) async fn check_replacement(
    client: &Client,
    path: &Path,
    new: &BackupHeader,
) -> Result<(), Failure> {
    let head = read_beginning(path).map_err(|error| failed(path, &error))?;
    let reason = match Head::of(&head) {
        Head::Backup(old) => match retention::loss(&old, new, &Current::read(client).await) {
            None => return Ok(()),
            Some(Loss::Undone) => "have writes that a restore or a rollback has undone",
            Some(_) => "be the last backup of another cluster",
        },
        Head::Unknown if begins_like_backup(&head) => {
            "be a backup of any cluster, which a later version or etcdctl has saved"
        }
        Head::Empty | Head::Unknown => return Ok(()),
    };
    let advice = "move or delete it, or choose another name";
    let why = format!("{} may {reason}, so it stays: {advice}", path.display());
    Err(Failure::new(CONDITION_FAILED, why))
}

fn read_directory(directory: &Path) -> io::Result<Files> {
    let mut files = Files::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        // A link must not stand in for the backup that it points to.
        if let Ok(name) = entry.file_name().into_string()
            && is_backup_name(&name)
            && entry.file_type().is_ok_and(|kind| kind.is_file())
        {
            files.insert(
                name,
                read_beginning(&entry.path()).map_or(Head::Unknown, |it| Head::of(&it)),
            );
        }
    }
    Ok(files)
}

fn read_beginning(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(HEAD_BYTES);
    File::open(path)?.take(HEAD_BYTES as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Returns true for the beginning of a backup in any version, or of a snapshot for etcd.
fn begins_like_backup(bytes: &[u8]) -> bool {
    let mut reader = BackupReader::default();
    reader.add(bytes);
    reader.next_block().and_then(|_| reader.finish()) != Err(BackupError::Foreign)
}

/// Reads each file's name, its first bytes in hexadecimal and a semicolon from standard input.
/// Prints lines with a backup, and the files that can be deleted if that backup is intact.
#[derive(Args, Debug)]
pub(crate) struct Surplus {
    /// Name of the backup that was saved last
    saved: String,
    /// Number of backups to keep
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    keep: u32,
}

impl Surplus {
    pub(super) async fn run(self, client: &Client) -> Result<(), Failure> {
        let files = read_listing(io::stdin().lock())?;
        for (successor, names) in plan(client, &files, &self.saved, self.keep).await?.surplus {
            writeln!(io::stdout(), "{successor} {}", names.join(" "))?;
        }
        Ok(())
    }
}

/// Reads the input of `backup surplus`. Without the semicolons, a file whose bytes were lost on the
/// way would look empty.
pub(super) fn read_listing(mut input: impl BufRead) -> Result<Files, Failure> {
    let mut files = Files::new();
    loop {
        let mut entry = Vec::new();
        input.by_ref().take(ENTRY_BYTES_MAX).read_until(b';', &mut entry)?;
        let entry = String::from_utf8_lossy(&entry);
        let Some(entry) = entry.strip_suffix(';') else {
            if entry.trim().is_empty() {
                return Ok(files);
            }
            let why = format!("an entry is incomplete, or longer than {ENTRY_BYTES_MAX} bytes");
            return Err(Failure::new(USAGE, why));
        };

        let mut words = entry.split_whitespace();
        if let Some(name) = words.next().filter(|name| is_backup_name(name)) {
            let bytes: Result<Vec<u8>, _> = words.map(|it| u8::from_str_radix(it, 16)).collect();
            files.insert(name.to_owned(), bytes.map_or(Head::Unknown, |bytes| Head::of(&bytes)));
        }
    }
}

/// Returns the plan, and tells the operator about the files that only they can delete.
async fn plan<'a>(
    client: &Client,
    files: &'a Files,
    saved: &'a str,
    keep: u32,
) -> Result<Plan<'a>, Failure> {
    if !files.contains_key(saved) {
        let why = format!("the last backup, {saved}, is missing, so no other is deleted");
        return Err(Failure::new(FAILED, why));
    }
    let plan = retention::plan(files, saved, keep as usize, &Current::read(client).await);

    for (name, loss) in &plan.pinned {
        let reason = match loss {
            Loss::OtherCluster => "is the newest backup of another cluster",
            Loss::UnknownCluster => "may be the newest backup of another cluster",
            Loss::Undone => "may have writes that a restore or a rollback has undone",
        };
        print_note(&format!("keeping {name}: it {reason}"));
    }
    if let [first, others @ ..] = &plan.unknown[..] {
        let others = match others.len() {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        print_note(&format!("keeping {first}{others}: not readable as a backup"));
    }
    Ok(plan)
}
