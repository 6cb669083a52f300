//! The commands for keys: `put`, `get`, `delete`, `list`, `txn` and `compact`.

pub(super) mod slips;

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, ErrorKind, IsTerminal as _, StdinLock};
use std::path::PathBuf;

use clap::{Arg, Args, Command};
use quorumd_base::limits;
use quorumd_client::{
    Client, DeleteOptions, Fence, GetOptions, HexId, ListOptions, PutCondition, PutOptions,
    ReadOptions, Record, Target, TxnAnswer, TxnOperation, TxnRequest, TxnResult,
};
use quorumd_supervisor::exit::{CONDITION_FAILED, Failure, NOT_FOUND, SUCCESS, USAGE};
use quorumd_support::os::{decode_text, read_at_most};
use quorumd_support::terminal::{escaped, print_note};

use self::slips::{Written, delete_unless_mixed, put_unless_leased};
use crate::hints::hint_at_glob;
use crate::output::{Output, bytes_of, print_raw, record_page};
use crate::session::{Session, WriteArgs};

/// Maximum size in bytes of a request or a value in a file. Indentation, escapes and UTF-16 make it
/// longer there than it is sent.
pub(super) const WRITTEN_BYTES_MAX: usize = 8 * limits::REQUEST_BYTES_MAX;

fn read_options(local: bool) -> ReadOptions {
    if local { ReadOptions::local() } else { ReadOptions::default() }
}

/// Returns the standard input, and tells a person at the terminal how to end it.
pub(super) fn standard_input() -> StdinLock<'static> {
    if io::stdin().is_terminal() {
        print_note("reading from the terminal: end with Ctrl-D");
    }
    io::stdin().lock()
}

fn read_value() -> Result<Vec<u8>, Failure> {
    read_at_most(standard_input(), limits::VALUE_BYTES_MAX).map_err(|error| match error.kind() {
        ErrorKind::FileTooLarge => {
            Failure::too_large(format!("nothing was stored: the value is {error}"))
        }
        _ => Failure::from(error),
    })
}

// The names begin with `if`, because `put KEY --token=abc` stores a value.
#[derive(Args, Debug)]
struct FenceArgs {
    /// Write only if --if-token holds this lock
    #[arg(long, value_name = "NAME", group = "fence", requires = "if_token")]
    if_lock: Option<OsString>,
    /// Write only if --if-token leads this election
    #[arg(long, value_name = "NAME", group = "fence", requires = "if_token")]
    if_election: Option<OsString>,
    /// Fencing token for --if-lock or --if-election; the exit status is 4 if it does not hold
    #[arg(long, value_name = "TOKEN", requires = "fence")]
    if_token: Option<u64>,
}

impl FenceArgs {
    fn client(&self, session: &Session) -> Client {
        let fence = match (&self.if_lock, &self.if_election, self.if_token) {
            (None, None, None) => return session.client.clone(),
            (Some(name), None, Some(token)) => Fence::lock(bytes_of(name), token),
            (None, Some(name), Some(token)) => Fence::election(bytes_of(name), token),
            _ => unreachable!("the parser requires a token and one name"),
        };
        session.client.with_fence(fence)
    }
}

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  quorumctl put app/limit 20
  quorumctl put app/limit 21 --if-revision 42
  quorumctl put app/limit 22 --if-lock deploy --if-token \"$QUORUMD_TOKEN\"
  quorumctl put app/flags -- --timeout=30s
  quorumctl put app/config - < config.json")]
pub(crate) struct Put {
    /// Key to set
    key: OsString,
    /// Value to store; read from standard input if "-", or if omitted and the input is not empty
    #[arg(allow_hyphen_values = true)]
    value: Option<OsString>,
    /// Attach the key to this lease, so that the key is deleted when the lease ends; 0 detaches a
    /// leased key
    #[arg(long, value_name = "ID")]
    lease: Option<HexId>,
    /// Set the key only if it was last modified at this revision (compare-and-swap)
    #[arg(long, value_name = "REVISION", conflicts_with = "if_absent")]
    if_revision: Option<u64>,
    /// Set the key only if it does not exist
    #[arg(long)]
    if_absent: bool,
    #[command(flatten)]
    fence: FenceArgs,
    #[command(flatten)]
    write_args: WriteArgs,
}

impl Put {
    /// Fails if a whole option stands in place of the value, as `put KEY "$value"` can produce one.
    /// An option in two arguments, such as `--lease ID`, was meant as an option.
    pub(crate) fn check_value(
        mut definition: Command,
        arguments: &[OsString],
    ) -> Result<(), Failure> {
        definition.build();
        let put = definition.find_subcommand("put").expect("this command exists");

        let mut words = arguments.iter().skip(1);
        let mut operands = Vec::new();
        while let Some(word) = words.next() {
            match option_length(put, &word.to_string_lossy()) {
                1 if operands.len() == 2 && operands[0] == "put" => {
                    let message = format!(
                        "nothing was stored: \"{}\" was read as an option, and there is no value. \
                         Write `put KEY -- VALUE` if it begins with a dash, and `put KEY \"\"` for \
                         an empty one",
                        escaped(&bytes_of(word))
                    );
                    return Err(Failure::new(USAGE, message));
                }
                _ if operands.len() == 2 => break,
                0 => operands.push(word),
                1 => {}
                _ => drop(words.next()),
            }
        }
        Ok(())
    }

    /// `check_value` is called if the value is missing, and the standard input is empty.
    pub(crate) async fn run(
        self,
        session: &Session,
        check_value: impl FnOnce() -> Result<(), Failure>,
    ) -> Result<u8, Failure> {
        let value = match self.value.as_ref().filter(|value| *value != "-") {
            Some(value) => bytes_of(value),
            None => read_value()?.into(),
        };
        // `echo "$EMPTY"` writes a line break.
        if self.value.is_none() && matches!(&value[..], b"" | b"\n") {
            check_value()?;
            let message = "nothing was stored: there is no value, and standard input is empty. \
                           Write `put KEY \"\"` for an empty value, or `put KEY -` if the input \
                           may be empty";
            return Err(Failure::new(USAGE, message));
        }
        let condition = match (self.if_revision, self.if_absent) {
            (Some(revision), _) => PutCondition::Revision(revision),
            (None, true) => PutCondition::Absent,
            (None, false) => PutCondition::Always,
        };
        let (client, key) = (self.fence.client(session), bytes_of(&self.key));
        let lease = self.lease.filter(|lease| *lease != HexId(0));
        let options = PutOptions { condition, lease, write: self.write_args.options() };
        let response = if self.lease.is_none() && !self.if_absent {
            put_unless_leased(&client, key, value, options).await?
        } else {
            Written::Whole(client.put_with(key, value, &options).await?)
        };
        let revision = match &response {
            Written::Whole(answer) => answer.revision,
            Written::Bare { revision } => *revision,
        };
        session.output.print(&response, format!("revision {revision}"))?;
        Ok(SUCCESS)
    }
}

/// Returns the number of arguments of the option that begins with `word`, or 0 for an operand.
fn option_length(command: &Command, word: &str) -> usize {
    let length = |option: &Arg| {
        let long = option.get_long().map(|long| format!("--{long}"));
        let short = option.get_short().map(|short| format!("-{short}"));
        let is_named = |name: &Option<String>| name.as_deref() == Some(word);
        if is_named(&long) || is_named(&short) {
            return Some(1 + usize::from(option.get_action().takes_values()));
        }
        let mut with_value = long.map(|long| long + "=").into_iter().chain(short);
        with_value.any(|start| word.starts_with(&start)).then_some(1)
    };
    command.get_arguments().find_map(length).unwrap_or(usize::from(word == "--"))
}

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  quorumctl get app/limit
  quorumctl get app/limit --revision 42 --meta")]
pub(crate) struct Get {
    /// Key to read
    key: OsString,
    /// Read this node's local copy, which may be stale; works without a leader
    #[arg(long)]
    local: bool,
    /// Read the key as it was at this revision
    #[arg(long)]
    revision: Option<u64>,
    /// Also print the key's revisions, version and lease
    #[arg(long)]
    meta: bool,
}

impl Get {
    pub(crate) async fn run(self, session: &Session) -> Result<u8, Failure> {
        let options = GetOptions { revision: self.revision, read: read_options(self.local) };
        let key = bytes_of(&self.key);
        let Some(record) = session.client.get_with(&key, &options).await? else {
            return Err(Failure::new(NOT_FOUND, format!("no key is named \"{}\"", escaped(&key))));
        };
        match (session.output, self.meta) {
            (Output::Text, false) => print_raw(&record.value.unwrap_or_default())?,
            _ => session.output.print(&record, record_page(&record))?,
        }
        Ok(SUCCESS)
    }
}

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  quorumctl delete app/limit
  quorumctl delete --prefix app/")]
pub(crate) struct Delete {
    /// Key to delete
    #[arg(required_unless_present = "prefix", conflicts_with = "prefix")]
    key: Option<OsString>,
    /// Delete all keys that begin with this prefix
    #[arg(long, conflicts_with_all = ["if_lock", "if_election", "if_token"])]
    prefix: Option<OsString>,
    /// Confirm that an empty prefix means every key
    #[arg(long, conflicts_with = "key")]
    all: bool,
    /// Confirm a prefix that matches a folder and other keys, as "app" matches app/limit and apple
    #[arg(long, conflicts_with = "key")]
    with_neighbours: bool,
    /// Delete the key only if it was last modified at this revision
    #[arg(long, value_name = "REVISION", conflicts_with = "prefix")]
    if_revision: Option<u64>,
    #[command(flatten)]
    fence: FenceArgs,
    #[command(flatten)]
    write_args: WriteArgs,
}

impl Delete {
    pub(crate) async fn run(self, session: &Session) -> Result<u8, Failure> {
        let write = self.write_args.options();
        let name = self.key.as_deref().or(self.prefix.as_deref()).map(bytes_of).unwrap_or_default();
        let is_folder = self.key.is_some() && name.ends_with(b"/");

        let response = match (self.key, self.prefix) {
            (Some(key), _) => {
                let options = DeleteOptions { if_revision: self.if_revision, write };
                self.fence.client(session).delete_with(bytes_of(&key), &options).await?
            }
            (None, Some(prefix)) if prefix.is_empty() && !self.all => {
                let message = "an empty prefix matches every key: to delete them all, add --all";
                return Err(Failure::new(USAGE, message));
            }
            (None, Some(prefix)) if prefix.is_empty() => session.client.delete_all(&write).await?,
            (None, _) if self.with_neighbours => {
                session.client.delete_prefix(&name, &write).await?
            }
            (None, _) => match delete_unless_mixed(&session.client, &name, write).await? {
                Written::Whole(response) => response,
                bare @ Written::Bare { revision } => {
                    let text = format!("deleted an unknown number of keys, revision {revision}");
                    session.output.print(&bare, text)?;
                    return Ok(SUCCESS);
                }
            },
        };

        let text = format!("deleted {}, revision {}", response.deleted, response.revision);
        session.output.print(&response, text)?;

        if response.deleted == 0 && is_folder {
            print_note(&format!(
                "--prefix deletes the keys that begin with \"{}\"",
                escaped(&name)
            ));
        } else if response.deleted == 0 {
            hint_at_glob(&name);
        }
        Ok(SUCCESS)
    }
}

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  quorumctl list app/
  quorumctl list app/ --keys-only --limit 10")]
pub(crate) struct List {
    /// Prefix of the keys to list; empty: all keys
    #[arg(default_value = "")]
    prefix: OsString,
    /// Print only the keys, not their values
    #[arg(long)]
    keys_only: bool,
    /// Print at most this many keys
    #[arg(long)]
    limit: Option<u64>,
    /// List the keys as they were at this revision
    #[arg(long)]
    revision: Option<u64>,
    /// List this node's local copy, which may be stale; works without a leader
    #[arg(long)]
    local: bool,
}

impl List {
    pub(crate) async fn run(self, session: &Session) -> Result<u8, Failure> {
        let prefix = bytes_of(&self.prefix);
        let mut left = self.limit.unwrap_or(u64::MAX);
        let mut options = ListOptions {
            keys_only: self.keys_only,
            revision: self.revision,
            read: read_options(self.local),
            ..ListOptions::default()
        };

        while left > 0 {
            // The daemon returns 1000 keys per page unless the request asks for fewer.
            options.limit = Some(left).filter(|left| *left < 1_000);
            let page = session.client.list(&prefix, &options).await?;
            if page.keys.is_empty() && options.start_after.is_none() {
                hint_at_glob(&prefix);
            }
            for record in &page.keys {
                session.output.print(record, list_line(record))?;
            }
            left = left.saturating_sub(u64::try_from(page.keys.len()).unwrap_or(u64::MAX));

            if !page.more {
                break;
            }
            let Some(last) = page.keys.last() else { break };
            options.start_after = Some(last.key.clone());
            // All pages are read at one revision, so that the list is consistent.
            options.revision = Some(page.revision);
        }
        Ok(SUCCESS)
    }
}

fn list_line(record: &Record) -> String {
    match &record.value {
        Some(value) => format!("{}\t{}", escaped(&record.key), escaped(value)),
        None => escaped(&record.key),
    }
}

#[derive(Args, Debug)]
#[command(after_help = r#"Examples:
  quorumctl txn change.json
  echo '{"if": [{"key": "app/owner", "field": "version", "op": "==", "value": 0}],
    "then": [{"put": {"key": "app/owner", "value": "web1"}}]}' | quorumctl txn

Exit status: 0 the conditions held; 4 a condition did not hold"#)]
pub(crate) struct Txn {
    /// JSON file with the transaction; read from standard input if omitted or "-"
    file: Option<PathBuf>,
    #[command(flatten)]
    fence: FenceArgs,
    #[command(flatten)]
    write_args: WriteArgs,
}

impl Txn {
    pub(crate) async fn run(self, session: &Session) -> Result<u8, Failure> {
        let name = self
            .file
            .as_ref()
            .map_or_else(|| "standard input".to_owned(), |file| file.display().to_string());
        let json = match self.file.filter(|file| file.as_os_str() != "-") {
            Some(file) => File::open(file).and_then(|file| read_at_most(file, WRITTEN_BYTES_MAX)),
            None => read_at_most(standard_input(), WRITTEN_BYTES_MAX),
        };

        let wrong = |error: &dyn std::fmt::Display| Failure::new(USAGE, format!("{name}: {error}"));
        let json = json.map_err(|error| match error.kind() {
            ErrorKind::FileTooLarge => Failure::too_large(format!(
                "{name} is {error}, and a request can have {}: split the transaction",
                limits::REQUEST_BYTES_MAX
            )),
            _ => wrong(&error),
        })?;
        let json = decode_text(&json).map_err(|error| wrong(&error))?;
        let request: TxnRequest = serde_json::from_str(&json).map_err(|error| wrong(&error))?;

        let response = self.fence.client(session).txn(&request, &self.write_args.options()).await?;
        session.output.print(&response, txn_page(&response))?;

        let operations = if response.succeeded { &request.then } else { &request.or_else };
        for (operation, result) in operations.iter().zip(&response.results) {
            if let TxnOperation::Delete(Target::Key(name) | Target::Prefix(name)) = operation
                && matches!(result, TxnResult::Delete { deleted: 0 })
            {
                hint_at_glob(name);
            }
        }

        Ok(if response.succeeded { SUCCESS } else { CONDITION_FAILED })
    }
}

fn txn_page(response: &TxnAnswer) -> String {
    let branch = if response.succeeded { "then" } else { "else" };
    let mut lines = vec![format!("{branch}, revision {}", response.revision)];
    for result in &response.results {
        match result {
            TxnResult::Delete { deleted } => lines.push(format!("deleted {deleted}")),
            TxnResult::Get { count, keys } => {
                lines.push(format!("found {count}"));
                lines.extend(keys.iter().map(list_line));
            }
            TxnResult::Put { version, .. } => lines.push(format!("put version {version}")),
        }
    }
    lines.join("\n")
}

#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  quorumctl compact 1200")]
pub(crate) struct Compact {
    /// Oldest revision that stays readable
    revision: u64,
    #[command(flatten)]
    write_args: WriteArgs,
}

impl Compact {
    pub(crate) async fn run(self, session: &Session) -> Result<u8, Failure> {
        let response = session.client.compact(self.revision, &self.write_args.options()).await?;
        let text = format!("readable from revision {}", response.compact_revision);
        session.output.print(&response, text)?;
        Ok(SUCCESS)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorumd_client::Consistency;

    use super::*;

    #[test]
    fn lists_and_transactions_are_shown_on_lines() {
        let record = Record {
            key: Bytes::from_static(b"a/b"),
            value: Some(Bytes::from_static(b"1\n2")),
            create_revision: 2,
            mod_revision: 3,
            version: 2,
            lease: None,
        };
        assert_eq!(list_line(&record), "a/b\t1\\n2");
        assert_eq!(list_line(&Record { value: None, ..record.clone() }), "a/b");
        let page =
            "key: a/b\ncreate_revision: 2\nmod_revision: 3\nversion: 2\nlease: none\nvalue: 1\\n2";
        assert_eq!(record_page(&record), page);
        let response = TxnAnswer {
            succeeded: false,
            revision: 4,
            results: vec![
                TxnResult::Get { count: 1, keys: vec![record] },
                TxnResult::Delete { deleted: 2 },
                TxnResult::Put { create_revision: 4, mod_revision: 4, version: 1 },
            ],
        };
        let page = "else, revision 4\nfound 1\na/b\t1\\n2\ndeleted 2\nput version 1";
        assert_eq!(txn_page(&response), page);
    }

    #[test]
    fn consistency_follows_the_flag() {
        assert_eq!(read_options(false).consistency, Consistency::Linearizable);
        assert_eq!(read_options(true).consistency, Consistency::Local { min_revision: None });
    }
}
