//! Asks on the terminal before a command does something dangerous.

use std::io::{self, IsTerminal as _, Write as _};

use quorumd_supervisor::exit::{FAILED, Failure};
use quorumd_support::terminal::print_note;

/// Returns true if a person can see a question and respond to it.
pub(super) fn has_terminal() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Asks whether to continue. Errors unless the response is yes.
pub(super) fn ask_to_continue() -> Result<(), Failure> {
    write!(io::stderr(), "Continue? [y/N] ")?;
    let mut response = String::new();
    io::stdin().read_line(&mut response)?;
    match response.trim() {
        "y" | "Y" | "yes" => Ok(()),
        _ => Err(Failure::new(FAILED, "nothing was changed")),
    }
}

/// On a terminal, says what a forced takeover risks, and asks whether to continue. `action` is the
/// subject of that warning, such as "revoking lease 1f". Without a terminal, prints nothing.
pub(super) fn confirm_takeover(action: &str) -> Result<(), Failure> {
    if !has_terminal() {
        return Ok(());
    }
    print_note(&format!(
        "warning: {action} does not wait for the holder to stop, so there can be two holders at \
         once until the old holder's lease deadline; to avoid that, stop the holder instead"
    ));
    ask_to_continue()
}
