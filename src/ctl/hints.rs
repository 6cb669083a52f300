//! Hints for command lines that probably do not mean what was intended.
//!
//! A valid line keeps its meaning and its exit status, because scripts may rely on them.

use std::io::{self, IsTerminal};

use quorumd_client::ServiceId;
use quorumd_supervisor::candidate::request::HoldRequest;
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

/// Says what to type instead of `lock NAME` or `elect NAME` without a command.
pub(crate) fn missing_command(request: &HoldRequest, name: &[u8]) -> String {
    let (verb, look, hold) = match request {
        HoldRequest::Election(_) => ("elect", "who leads", "lead"),
        HoldRequest::Lock(_) => ("lock", "who holds it", "hold it"),
    };
    let refusal = format!(
        "`{verb}` needs a command to run for \"{}\": add `--list` to see {look}, or \
         `-- sleep infinity` to {hold} until you press Ctrl-C",
        escaped(name)
    );

    // The name may be meant as a subcommand, as in `lock list`.
    let instead = match name {
        b"list" | b"ls" | b"status" | b"show" | b"get" | b"info" => "--list",
        b"history" | b"log" => "NAME --history",
        b"help" => "--help",
        b"release" | b"unlock" if verb == "lock" => "NAME --release TOKEN",
        b"resign" if verb == "elect" => "NAME --resign TOKEN",
        b"observe" | b"leader" if verb == "elect" => "NAME --observe",
        _ => return refusal,
    };
    format!("{refusal}; did you mean `quorumctl {verb} {instead}`?")
}
