//! Hints for command lines that are valid, but probably do not mean what was intended.
//!
//! Such a line keeps its meaning and its exit status, because scripts may rely on them.

use std::io::{self, IsTerminal};
use std::time::Duration;

use quorumd_client::{Place, ServiceId};
use quorumd_supervisor::candidate::queue::holder;
use quorumd_support::os::time_text;
use quorumd_support::terminal::{escaped, print_note};

/// Says what to type instead of a key or prefix that looks like a glob, such as `secrets/*`.
pub(crate) fn glob_advice(name: &[u8]) -> Option<String> {
    let at = name.iter().position(|byte| b"*?".contains(byte))?;
    let wildcard = char::from(name[at]);
    let prefix = escaped(&name[..at]);
    Some(format!(
        "\"{wildcard}\" in \"{}\" is not a wildcard: --prefix \"{prefix}\" selects all keys that \
         begin with \"{prefix}\"",
        escaped(name)
    ))
}

/// Prints a hint if a key or prefix looks like a glob.
pub(crate) fn hint_at_glob(name: &[u8]) {
    if let Some(advice) = glob_advice(name) {
        print_note(&advice);
    }
}

/// On a terminal, prints a hint if a watched key looks like a prefix, such as `app/`.
pub(crate) fn hint_at_prefix(key: &[u8]) {
    if key.ends_with(b"/") {
        let key = escaped(key);
        on_terminal(&format!(
            "watching only the key \"{key}\": --prefix \"{key}\" watches all keys below it"
        ));
    }
}

/// On a terminal, says that `elect NAME` takes part in the election and does not just show it.
pub(crate) fn hint_at_campaign(name: &[u8]) {
    on_terminal(&format!(
        "campaigning to lead \"{}\" with no command until you press Ctrl-C: add --list or \
         --observe to only see who leads",
        escaped(name)
    ));
}

/// On a terminal, says that `lock NAME` acquires the lock and does not just show it.
pub(crate) fn hint_at_acquisition(name: &[u8]) {
    on_terminal(&format!(
        "acquiring the lock \"{}\" with no command until you press Ctrl-C: add --list to only see \
         who holds it",
        escaped(name)
    ));
}

/// On a terminal, says who held a name when a caller without a command arrived.
pub(crate) fn hint_at_holders(name: &[u8], holders: &[Place]) {
    let describe = |place: &Place| {
        let since = place.since_ms.map(|at_ms| time_text(Duration::from_millis(at_ms)));
        let since = since.map(|time| format!(" since {time}")).unwrap_or_default();
        holder(place.node.as_deref().unwrap_or("?"), place.pid, place.uid) + &since
    };
    let holders = match holders {
        [] => "this command now".to_owned(),
        [only] => describe(only),
        [first, others @ ..] => format!("{} and {} more", describe(first), others.len()),
    };
    on_terminal(&format!("\"{}\" is held by {holders}", escaped(name)));
}

/// On a terminal, says that `service NAME` or `address NAME` runs it and does not just show it.
pub(crate) fn hint_at_supervision(id: &ServiceId) {
    on_terminal(&format!(
        "this host may run {} until you press Ctrl-C: `quorumctl services {}` only shows where it \
         runs",
        escaped(id.to_string().as_bytes()),
        id.shell_word()
    ));
}

fn on_terminal(note: &str) {
    if io::stderr().is_terminal() {
        print_note(note);
    }
}

/// Prints a hint if the name of a lock or election looks like a subcommand, as in `lock list`.
/// `command` is `lock` or `elect`.
pub(crate) fn hint_at_subcommand(command: &str, name: &[u8]) {
    let instead = match name {
        b"list" | b"ls" | b"status" | b"show" | b"get" | b"info" => "--list",
        b"history" | b"log" => "NAME --history",
        b"help" => "--help",
        b"release" | b"unlock" if command == "lock" => "NAME --release TOKEN",
        b"resign" if command == "elect" => "NAME --resign TOKEN",
        b"observe" | b"leader" if command == "elect" => "NAME --observe",
        _ => return,
    };
    print_note(&format!(
        "\"{}\" is read as a name, and is held until you press Ctrl-C: did you mean `quorumctl \
         {command} {instead}`?",
        escaped(name)
    ));
}
