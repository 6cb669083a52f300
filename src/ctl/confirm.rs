//! Asks on the terminal before a command does something dangerous.

use std::io::{self, IsTerminal as _, Write as _};

use quorumd_supervisor::exit::{FAILED, Failure};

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
