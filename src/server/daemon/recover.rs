//! `quorumd recover`: prints what the data of a stopped node contains, or starts a new cluster from
//! it after a permanent loss of quorum.
//!
//! `replica::LastMember` builds the new cluster, and `storage/` writes it in one transaction. This
//! file checks the configuration, asks for confirmation and prints the results. It needs no other
//! member, and starts nothing.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::io::{BufRead as _, IsTerminal as _, Write as _};
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, anyhow};
use quorumd_base::ClusterId;
use quorumd_client::messages::Incarnation;
use quorumd_engine::replica::{LastMember, MemberRole, RecoverError, StateSummary};
use quorumd_engine::split_brain::outages::EVIDENT_AFTER;
use quorumd_engine::state::{EpochStart, Row, RowKey, StateMachine};
use quorumd_engine::storage::{
    Identity, RaftStore, RecoveredLog, StateStore, StorageError, check, finish_install,
};
use quorumd_support::os::{random_u64, since_1970, time_text};

use super::files::check::read;
use super::process::exit::{ExitCode, Failure, print_line, report_result};
use super::run::lock_data_dir;
use crate::config::Config;
use crate::node::{Clock, record_recovery, refuse_diverged, resume_outages};

/// The command line options of `quorumd recover`.
#[derive(Clone, Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("what").required(true))]
pub struct RecoverOptions {
    /// Configuration file of the node
    #[arg(long, default_value = "/etc/quorumd/quorumd.yaml")]
    config: PathBuf,
    /// Print this node's role, last log entry and state, and change nothing. Run it on every
    /// remaining node to find the one with the newest log
    #[arg(long, group = "what")]
    inspect: bool,
    /// Start a new cluster from the data of this node, with this node as its only voter
    #[arg(long, group = "what")]
    force_new_cluster: bool,
    /// Do not ask for confirmation. Writes that only other members acknowledged may be lost
    #[arg(long, requires = "force_new_cluster")]
    yes: bool,
}

/// Runs `quorumd recover`, and prints what it found or changed.
pub fn recover(options: &RecoverOptions) -> ExitCode {
    report_result(if options.force_new_cluster {
        force_new_cluster(&options.config, options.yes)
    } else {
        inspect(&options.config)
    })
}

fn inspect(path: &Path) -> Result<(), Failure> {
    let config = config(path)?;
    let written = last_written(&config);
    let path = config.data_dir.join("raft.log");
    let (mut store, mut log) = RaftStore::open_copy(&path).map_err(storage)?;
    check_identity(&config, &log)?;
    let state = config.data_dir.join("state.redb");
    let rows = match state.exists() {
        true => {
            let opened = StateStore::open_copy(&state, &log.identity).map_err(storage)?;
            finish_install(&mut store, &mut log, &opened.0).map_err(storage)?;
            opened.1
        }
        false => Vec::new(),
    };
    let last_member = last_member(log, rows)?;
    print_line(&describe_data(&last_member, written));
    print_line(ADVICE);
    Ok(())
}

fn force_new_cluster(path: &Path, is_confirmed: bool) -> Result<(), Failure> {
    let began = Instant::now();
    let config = config(path)?;
    check_listed(&config)?;
    let _lock = lock_data_dir(&config.data_dir)?;
    refuse_diverged(&config.data_dir)?;

    // Read before the stores are opened, which may write to their files.
    let written = last_written(&config);
    let fresh = || Identity {
        node: quorumd_base::NodeId(0),
        name: String::new(),
        cluster_name: String::new(),
    };

    let path = config.data_dir.join("raft.log");
    let (mut store, mut log) = RaftStore::open_path(&path, fresh).map_err(storage)?;
    resume_outages(&config.data_dir, log.boot);
    check_identity(&config, &log)?;
    let log_owner = fs::metadata(&path).context("cannot read the owner of raft.log")?;

    let path = config.data_dir.join("state.redb");
    let (state, rows) = StateStore::open_path(&path, &log.identity).map_err(storage)?;
    // Root may have created the file just now. The daemon's user must be able to open it.
    chown(&path, Some(log_owner.uid()), Some(log_owner.gid())).context("cannot set its owner")?;
    finish_install(&mut store, &mut log, &state).map_err(storage)?;
    drop(state);

    let last_member = last_member(log, rows)?;
    if last_member.role() == MemberRole::OnlyVoter {
        return Err(anyhow!(
            "node {} is the only voter of its cluster and needs no other member: start it with \
             `quorumd run`; nothing was changed",
            config.name
        )
        .into());
    }

    print_line(&describe_data(&last_member, written));
    print_line(&warning(&last_member));
    if !is_confirmed {
        confirm(&config.cluster)?;
    }

    let address = address(&config, &last_member)?;

    // Voters that have failed just before this command could not prove that they had no leader.
    std::thread::sleep(EVIDENT_AFTER.as_duration().saturating_sub(began.elapsed()));
    let path = record_recovery(&config.data_dir, &last_member)
        .context("nothing was changed, because the recovery cannot be recorded")?;
    chown(&path, Some(log_owner.uid()), Some(log_owner.gid())).context("cannot set its owner")?;

    let cluster = ClusterId(random_u64() | 1);
    let start = EpochStart::draw(Clock.now().wall, random_u64());
    let (genesis, batch) = last_member.new_cluster(cluster, start, &address);
    store.start_cluster(&genesis, &batch).map_err(storage)?;

    print_line(&describe_result(&config, &last_member, cluster));
    Ok(())
}

/// Refuses a node that sets itself up, but not as one of `voters`. It would have no CA key, and the
/// empty voters would bootstrap a second cluster instead of asking it.
fn check_listed(Config { declared, members, name, .. }: &Config) -> Result<(), Failure> {
    let own = &members[name];
    if declared.is_none() || own.role == crate::config::MemberRole::Voter {
        return Ok(());
    }
    let error = anyhow!(
        "nothing was changed, because {name} is not one of `voters`: add {name}={} to that list \
         on all voters, but keep them stopped; start only this node with the same list and secret \
         instead of a token, stop it, and run this again",
        own.address
    );
    Err(Failure::new(ExitCode::Usage, error))
}

/// Reads the configuration. Fails if the node has no data.
fn config(path: &Path) -> Result<Config, Failure> {
    let (config, warnings) = read(path)?;
    for warning in &warnings {
        print_line(&format!("{warning} (warning)"));
    }
    if config.data_dir.join("raft.log").exists() {
        return Ok(config);
    }
    Err(Failure::new(
        ExitCode::DataDirectory,
        anyhow!(
            "there is no raft.log in {}: no node has run there; check `data_dir`",
            config.data_dir.display()
        ),
    ))
}

fn check_identity(config: &Config, log: &RecoveredLog) -> Result<(), Failure> {
    let Identity { name, cluster_name, .. } = &log.identity;
    if (name, cluster_name) == (&config.name, &config.cluster) {
        return Ok(());
    }
    let (path, (name, cluster)) = (config.data_dir.display(), (&config.name, &config.cluster));
    Err(Failure::new(
        ExitCode::DataDirectory,
        anyhow!(
            "the data directory {path} belongs to node {:?} of cluster {:?}, but the configuration \
             is for node {name:?} of cluster {cluster:?}",
            log.identity.name,
            log.identity.cluster_name,
        ),
    ))
}

fn last_member(log: RecoveredLog, rows: Vec<(RowKey, Row)>) -> Result<LastMember, Failure> {
    let meta = rows.iter().find_map(|(_, row)| match row {
        Row::Meta(meta) => Some(meta),
        _ => None,
    });
    check(&log, meta).map_err(storage)?;
    let machine = match rows.is_empty() {
        true => None,
        false => Some(StateMachine::restore(rows).map_err(|error| {
            Failure::new(ExitCode::Storage, anyhow!("state.redb is damaged: {error}"))
        })?),
    };
    LastMember::new(log, machine).map_err(|error| match error {
        RecoverError::NoGenesis => Failure::new(ExitCode::DataDirectory, anyhow!("{error}")),
        error => Failure::new(ExitCode::Storage, anyhow!("{error}")),
    })
}

fn storage(error: StorageError) -> Failure {
    let code = match error {
        StorageError::InUse { .. } => ExitCode::DataDirectory,
        _ => ExitCode::Storage,
    };
    Failure::new(code, anyhow!("{error}"))
}

/// Returns the address at which others reach this node: from its member list, or else from the
/// configuration.
fn address(config: &Config, last_member: &LastMember) -> Result<String, Failure> {
    let member = last_member.membership().members().get(&last_member.log().identity.node);
    let listed = config.members.get(&config.name);
    member
        .map(|member| member.address.clone())
        .or_else(|| listed.map(|seed| seed.address.clone()))
        .ok_or_else(|| {
            Failure::new(
                ExitCode::Usage,
                anyhow!("the address of this node is unknown: add the node to `members`"),
            )
        })
}

/// Asks the user to type the name of the cluster. Fails if the answer is wrong or there is no
/// terminal.
fn confirm(cluster: &str) -> Result<(), Failure> {
    let refused = |error| Err(Failure::new(ExitCode::Usage, error));
    let mut input = std::io::stdin().lock();
    if !input.is_terminal() {
        return refused(anyhow!(
            "nothing was changed: confirm with --yes, or run this command in a terminal"
        ));
    }
    let mut output = std::io::stdout();
    let prompted = write!(output, "Type the name of the cluster to continue: ");
    prompted.and_then(|()| output.flush()).context("cannot ask")?;
    let mut line = String::new();
    input.read_line(&mut line).context("cannot read the confirmation")?;
    if line.trim() == cluster {
        return Ok(());
    }
    refused(anyhow!("nothing was changed: {:?} is not the name of the cluster", line.trim()))
}

const ADVICE: &str = "\
Nothing was changed. Inspect every node whose data is left. Then run
`quorumd recover --force-new-cluster` on the node whose last entry has the highest term, or, among
several with that term, the highest index. Its log contains every entry that any of these nodes has
acknowledged.";

/// Returns the lines that `--inspect` prints about the node's data.
fn describe_data(last_member: &LastMember, written: Option<SystemTime>) -> String {
    let log = last_member.log();
    let committed = last_member.committed;
    let all = last_member.all;
    let mut text = String::new();
    let mut line = |name: &str, value: String| {
        // Writing into a string does not fail.
        let _ = writeln!(text, "{name:<18}{value}");
    };

    let incarnation = Incarnation(log.identity.node.get());
    line("node", format!("{} (incarnation {incarnation})", log.identity.name));
    let cluster = last_member.cluster();
    line("cluster", format!("{} (identity {cluster})", log.identity.cluster_name));
    line("role", role(last_member));
    line("last entry", format!("term {}, index {}", all.term, all.index));
    line("committed", format!("index {}, as far as this node knows", committed.index));
    line("not committed", uncommitted(&committed, &all));
    line("state", describe_state(&all));
    line("last written", written.map_or("unknown".to_owned(), |at| time_text(since_1970(at))));
    let stamp = UNIX_EPOCH + std::time::Duration::from_millis(all.wall.0);
    line(
        "newest command",
        if all.wall.0 == 0 { "none".to_owned() } else { time_text(since_1970(stamp)) },
    );

    text.truncate(text.trim_end().len());
    text
}

fn role(last_member: &LastMember) -> String {
    let membership = last_member.membership();
    let learners = membership.members().iter().filter(|(node, _)| !membership.is_voter(**node));
    let learners: BTreeSet<String> = learners.map(|(_, member)| member.name.clone()).collect();
    let list = |names: BTreeSet<String>| names.into_iter().collect::<Vec<_>>().join(" ");
    let role = match last_member.role() {
        MemberRole::Learner => "learner",
        MemberRole::Removed => "removed from the cluster",
        MemberRole::Voter => "voter",
        MemberRole::OnlyVoter => "the only voter",
    };
    let learners = if learners.is_empty() { "none".to_owned() } else { list(learners) };
    format!("{role}; voters: {}; learners: {learners}", list(membership.voter_names()))
}

/// Describes the entries that lead from the `committed` state to the state after `all` entries.
fn uncommitted(committed: &StateSummary, all: &StateSummary) -> String {
    let entries = match all.index.since(committed.index) {
        0 => return "nothing".to_owned(),
        1 => format!("entry {}", all.index),
        count => format!("entries {} to {} ({count} in total)", committed.index.next(), all.index),
    };
    if all.revision == committed.revision {
        return format!("{entries}, with no changes to keys");
    }
    format!("{entries}, raising the revision from {} to {}", committed.revision, all.revision)
}

fn describe_state(held: &StateSummary) -> String {
    let StateSummary { revision, epoch, keys, leases, .. } = held;
    format!("revision {revision} of epoch {epoch}, {keys} keys, {leases} leases")
}

/// Returns the text that is printed before the confirmation: which data may be lost or appear.
fn warning(last_member: &LastMember) -> String {
    let all = last_member.all;
    let mut text = format!(
        "\nThis node will continue alone, as a new cluster.\n\
         - May be lost: writes that other members acknowledged after term {}, index {}.\n",
        all.term, all.index
    );

    if all.index > last_member.committed.index {
        let _ = writeln!(
            text,
            "- May appear: writes that are not known to be committed here ({}).\n  \
             Some may have been acknowledged; for others, the callers got an unknown outcome.\n  \
             All of them are kept, and are committed from now on.",
            uncommitted(&last_member.committed, &all)
        );
    }

    text += match last_member.role() {
        MemberRole::Learner => {
            "- This node is a learner: the voters may have committed writes that it never got. \
             Prefer any\n  voter whose data is left.\n"
        }
        MemberRole::Removed => {
            "- This node was removed from its cluster, so later writes are missing here. Prefer \
             any\n  member whose data is left.\n"
        }
        MemberRole::Voter | MemberRole::OnlyVoter => "",
    };

    text += "- The other members must never run again with their data. If a majority of them\n  \
             still works, do not continue: there would be two clusters, and both would grant\n  \
             the same locks.";
    text
}

/// Returns the text that is printed at the end: what was changed, and the next steps.
fn describe_result(config: &Config, last_member: &LastMember, cluster: ClusterId) -> String {
    let all = last_member.all;
    let others: BTreeSet<&str> = last_member
        .membership()
        .members()
        .iter()
        .filter(|(node, _)| **node != last_member.log().identity.node)
        .map(|(_, member)| member.name.as_str())
        .collect();

    format!(
        "\nDone: {name} is the only voter of cluster {} with the new identity {cluster}.\n\
         Kept: everything up to term {}, index {}: {}.\n\
         A new epoch begins with much greater revisions and tokens, so watchers must read all keys \
         again. All leases get their full time to live again.\n\n\
         Next, while all other daemons are stopped:\n\
         1. Start this node:     systemctl start quorumd   (or: quorumd run --config ...)\n\
         2. Wipe the others:     remove the data directories of {}; the new cluster refuses nodes \
         with old data\n\
         3. Start and add them:  quorumctl members add ... (docs/operations/recovery.md, \
         \"Quorum lost for good\")",
        config.cluster,
        all.term,
        all.index,
        describe_state(&all),
        others.into_iter().collect::<Vec<_>>().join(", "),
        name = config.name,
    )
}

fn last_written(config: &Config) -> Option<SystemTime> {
    fs::metadata(config.data_dir.join("raft.log")).and_then(|data| data.modified()).ok()
}

#[cfg(test)]
mod tests {
    use quorumd_base::{Epoch, Index, Revision, Term, WallMillis};

    use super::{StateSummary, uncommitted};

    #[test]
    fn uncommitted_entries_name_revisions_only_if_they_differ() {
        let state = |index, revision| StateSummary {
            index: Index(index),
            term: Term(1),
            revision: Revision(revision),
            epoch: Epoch(1),
            keys: 0,
            leases: 0,
            wall: WallMillis(0),
        };
        let up_to = |index, revision| uncommitted(&state(10, 5), &state(index, revision));

        assert_eq!(up_to(10, 5), "nothing");
        assert_eq!(up_to(11, 5), "entry 11, with no changes to keys");
        assert_eq!(up_to(13, 7), "entries 11 to 13 (3 in total), raising the revision from 5 to 7");
    }
}
