//! Understands command lines in the form of flock, etcdctl, consul, docker and kubectl.
//!
//! Only a line that the parser has refused is translated, so no valid line can change its meaning,
//! and the help shows one way to say each thing. What has no exact equivalent gets advice instead.

use std::collections::VecDeque;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;

use clap::{Arg, Command};

use Meaning::{Advice, Same};

#[derive(Clone, Copy)]
enum Meaning {
    /// These words say the same.
    Same(&'static str),
    /// The line is refused with this text.
    Advice(&'static str),
}

/// The commands after which a word can stand (none: all), its spellings, and its meaning.
type Habit = (&'static str, &'static str, Meaning);

const COMMANDS: &[Habit] = &[
    ("quorumctl", "kv endpoint", Same("")),
    ("quorumctl", "del rm", Same("delete")),
    ("quorumctl", "set", Same("put")),
    ("quorumctl", "history", Same("log")),
    ("quorumctl", "compaction", Same("compact")),
    ("quorumctl", "completion", Same("completions")),
    ("quorumctl", "member node nodes", Same("members")),
    ("quorumctl", "move-leader", Same("members transfer-leader")),
    ("quorumctl", "snapshot", Same("backup")),
    ("quorumctl", "info", Same("status")),
    ("quorumctl", "version", Same("--version")),
    ("quorumctl", "locks", Same("lock --list")),
    ("quorumctl", "elections", Same("elect --list")),
    ("quorumctl", "leases", Same("lease list")),
    ("quorumctl lease members token access", "ls", Same("list")),
    ("members", "rm", Same("remove")),
    ("lease", "keep-alive", Same("keepalive")),
    ("lease", "timetolive", Same("get")),
    ("backup", "status", Same("inspect")),
    ("quorumctl", "health alarm", Advice("use `quorumctl doctor`")),
    ("quorumctl", "ps", Advice("`quorumctl services` shows what runs where")),
    ("quorumctl", "standby cordon", Advice("use `quorumctl drain HOST`")),
    ("quorumctl", "unstandby uncordon", Advice("use `quorumctl undrain HOST`")),
    ("quorumctl", "logs", Advice("use `quorumctl log KEY`, or `journalctl -u quorumd`")),
    ("quorumctl", "describe inspect", Advice("use `quorumctl get KEY --meta`")),
    ("quorumctl", "acl auth role user", Advice("use `quorumctl access`")),
    ("quorumctl", "operator leave force-leave", Advice("use `quorumctl members`")),
    ("quorumctl", "join", Advice("use `quorumctl token create`, then `quorumd join`")),
    ("quorumctl", "lead leader", Advice(LEAD)),
    ("quorumctl", "address", Advice(ADDRESS)),
    ("quorumctl", "unlock", Advice("use `quorumctl lock NAME --release TOKEN`")),
];

/// Options are spelled without dashes, because consul writes one where the others write two.
const OPTIONS: &[Habit] = &[
    ("lock elect barrier", "w timeout", Same("--wait")),
    ("lock", "n nb nonblock", Same("--wait=0s")),
    ("lock", "s", Same("--shared")),
    ("lock", "x e exclusive child-exit-code", Same("")),
    ("lock", "c command", Same("-- /bin/sh -c")),
    ("elect", "l listen", Same("--observe")),
    ("get list delete forget log undo watch", "recurse", Same("--prefix")),
    // `rm -r app` must not delete `apple`.
    ("get list delete forget log undo watch", "r recursive", Advice("use --prefix FOLDER/")),
    ("get list log", "rev", Same("--revision")),
    ("get list", "stale", Same("--local")),
    ("get", "detailed", Same("--meta")),
    ("watch", "rev", Same("--from")),
    ("watch", "prev-kv", Same("--prev")),
    ("log", "n tail", Same("--limit")),
    ("get list log", "f follow watch", Advice("use `quorumctl watch`")),
    ("", "w write-out format", Same("--output")),
    ("", "json", Same("--output=json")),
    ("lock", "E conflict-exit-code", Advice("the exit status is 4 if the lock is not free")),
    ("lock elect", "unit as-unit pause notes", Advice(UNIT)),
    ("lock", "u unlock", Advice("use --release TOKEN")),
    ("get", "print-value-only", Advice("`quorumctl get KEY` prints only the value")),
    ("get list", "keys", Advice("use `quorumctl list PREFIX --keys-only`")),
    ("get list", "consistency", Advice("reads are linearizable unless you add --local")),
    ("put delete", "cas modify-index", Advice("use --if-revision REVISION")),
    ("put delete", "prev-kv", Advice("`quorumctl log KEY` shows former values")),
    ("put", "ttl session", Advice("use --lease with an id from `quorumctl lease grant --ttl`")),
    ("put", "acquire release", Advice("use `quorumctl lock`")),
    ("put", "f file from-file", Advice(FROM_FILE)),
    ("add", "peer-urls learner", Advice("write NAME=HOST:PORT, and --voter for a voter")),
    (
        "",
        "endpoints endpoint http-addr H host server cacert cert",
        Advice("quorumctl talks to the daemon of this host, which --socket PATH names"),
    ),
];

const LEAD: &str = "use `quorumctl elect NAME -- COMMAND`, or in a program POST \
                    /v1/lead/NAME?for=5s&id=RANDOM; `quorumctl status` shows the Raft leader";
const ADDRESS: &str = "since 0.8.0, move the address file to /etc/quorumd/services, and replace \
                       quorumd-address@NAME with quorumd-service@NAME; `quorumctl status` shows \
                       which host has a virtual IP";
const UNIT: &str = "since 0.8.0, list the unit in a service file, and replace quorumd-elect@ or \
                    quorumd-lock@ with quorumd-service@NAME; or run its program with \
                    --restart -- COMMAND";
const FROM_FILE: &str = "to store a file, use `quorumctl put KEY - < FILE`";

/// Returns the line in the words of `definition`, or advice. What it does not know stays as it is.
pub(super) fn translate(
    mut definition: Command,
    line: &[OsString],
) -> Result<Vec<OsString>, String> {
    definition.build();
    let mut translation = Translation {
        command: &definition,
        unread: line.iter().skip(1).cloned().collect(),
        words: line.iter().take(1).cloned().collect(),
        command_at: 0,
        operands_at: Vec::new(),
        is_prefix: false,
    };
    while let Some(word) = translation.unread.pop_front_if(|word| word != "--") {
        let read = translation.read(&word);
        read.map_err(|advice| format!("\"{}\" is not understood: {advice}", word.display()))?;
    }
    Ok(translation.finish())
}

struct Translation<'a> {
    /// The innermost command so far.
    command: &'a Command,
    unread: VecDeque<OsString>,
    /// The translated words, and the positions of the command and its operands among them.
    words: Vec<OsString>,
    command_at: usize,
    operands_at: Vec<usize>,
    /// True if `--prefix` was read. In etcdctl it has no value, and makes the key a prefix.
    is_prefix: bool,
}

impl<'a> Translation<'a> {
    fn read(&mut self, word: &OsStr) -> Result<(), &'static str> {
        let is_value = self.is_in("put") && self.operands_at.len() == 1;
        match word.as_bytes() {
            [b'@', ..] if is_value => Err(FROM_FILE),
            [b'-', _, ..] if !is_value => self.option(word),
            _ if self.command.has_subcommands() => self.subcommand(word),
            _ => self.operand(word),
        }
    }

    fn subcommand(&mut self, word: &OsStr) -> Result<(), &'static str> {
        if let Some(command) = self.command.find_subcommand(word) {
            self.command = command;
            self.command_at = self.words.len();
        } else if let Some(same) = self.look_up(COMMANDS, &word.to_string_lossy())? {
            self.read_next(same);
            return Ok(());
        }
        self.words.push(word.into());
        Ok(())
    }

    fn operand(&mut self, word: &OsStr) -> Result<(), &'static str> {
        if self.operands_at.len() == 1 && self.command.get_positionals().any(Arg::is_last_set) {
            // In `etcdctl elect NAME WORD`, the word is a value, which must not be run.
            let is_path = word.as_bytes().starts_with(b"/") || word.as_bytes().starts_with(b"./");
            if self.is_in("elect") && !is_path {
                return Err("write --value before a value, or -- before a command");
            }
            self.unread.push_front(word.into());
            self.read_next("--");
            return Ok(());
        }
        if self.is_in("grant") {
            self.words.push("--ttl".into());
        }
        self.operands_at.push(self.words.len());
        self.words.push(word.into());
        Ok(())
    }

    fn option(&mut self, word: &OsStr) -> Result<(), &'static str> {
        let mut parts = word.as_bytes().splitn(2, |byte| *byte == b'=').map(OsStr::from_bytes);
        let flag = parts.next().unwrap_or_default().to_string_lossy();
        let value = parts.next();
        let name = flag.trim_start_matches('-');

        let next = value.or(self.unread.front().map(OsString::as_os_str));
        let is_number = |word: &OsStr| word.as_bytes().iter().all(u8::is_ascii_digit);
        if name == "n" && self.is_in("lock") && next.is_some_and(is_number) {
            return Err("use --slots N for several holders, or --wait 0 in order not to wait");
        }

        if name == "prefix" && self.is_in("get list delete forget log undo watch") {
            self.is_prefix = true;
            return value.map_or(Ok(()), |prefix| self.operand(prefix));
        }

        // `get` may turn out to be a list, and then has the options of `list`.
        let values = if name == "limit" && self.is_in("get") {
            self.words.push(with_value("--limit", value));
            1
        } else if let Some((long, option)) = self.known_option(name) {
            self.words.push(with_value(&format!("--{long}"), value));
            let values = if option.is_require_equals_set() { None } else { option.get_num_args() };
            values.map_or(0, |values| values.max_values())
        } else {
            match (self.look_up(OPTIONS, name)?, value) {
                (Some(same), None) => self.read_next(same),
                // `-recurse=false` must not name the prefix "false".
                (Some(same), Some(_)) if !matches!(same, "" | "--prefix") => {
                    self.words.push(with_value(same, value));
                }
                _ => self.words.push(word.into()),
            }
            0
        };

        if value.is_none() {
            self.words.extend(self.unread.drain(..values.min(self.unread.len())));
        }
        Ok(())
    }

    fn known_option(&self, name: &str) -> Option<(&'a str, &'a Arg)> {
        self.command.get_arguments().find_map(|option| {
            let long = option.get_long()?;
            let is_short = option.get_short().is_some_and(|short| name.chars().eq([short]));
            (long == name || is_short).then_some((long, option))
        })
    }

    fn look_up(&self, habits: &[Habit], word: &str) -> Result<Option<&'static str>, &'static str> {
        let found = habits.iter().find(|(commands, spellings, _)| {
            (commands.is_empty() || self.is_in(commands))
                && spellings.split(' ').any(|it| it == word)
        });
        match found {
            Some((.., Same(words))) => Ok(Some(words)),
            Some((.., Advice(advice))) => Err(advice),
            None => Ok(None),
        }
    }

    fn is_in(&self, commands: &str) -> bool {
        commands.split(' ').any(|name| name == self.command.get_name())
    }

    fn read_next(&mut self, words: &str) {
        for word in words.split_whitespace().rev() {
            self.unread.push_front(word.into());
        }
    }

    fn finish(mut self) -> Vec<OsString> {
        if self.is_prefix {
            match self.operands_at.first() {
                _ if self.is_in("get list") => self.words[self.command_at] = "list".into(),
                Some(&at) => self.words[at] = with_value("--prefix", Some(&self.words[at])),
                None => self.words.push("--prefix".into()),
            }
        }
        let has_key = !self.operands_at.is_empty();
        if self.is_in("watch")
            && has_key
            && let Some(dashes) = self.unread.front_mut()
        {
            *dashes = "--exec".into();
        }
        self.words.extend(self.unread);
        self.words
    }
}

fn with_value(option: &str, value: Option<&OsStr>) -> OsString {
    value.map_or_else(|| option.into(), |value| [option.as_ref(), value].join(OsStr::new("=")))
}
