//! Ends `quorumctl` by SIGINT, after it has caught that signal to clean up.
//!
//! A shell takes any exit status, even 130, to mean that the program has dealt with Ctrl-C, and
//! continues its script.

use std::io::{self, Write as _};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};

use rustix::process::{Signal, getpid};
use signal_hook::consts::SIGINT;
use signal_hook::{flag, low_level};

use super::signals::is_ignored;

/// True if SIGINT has arrived, and no command has handled it.
static IS_INTERRUPTED: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);

/// Remembers each SIGINT from now on, unless it is ignored. Call this before catching the signal.
pub fn remember() -> io::Result<()> {
    if !is_ignored(Signal::INT) {
        flag::register(SIGINT, IS_INTERRUPTED.clone())?;
    }
    Ok(())
}

/// Forgets a SIGINT that a command has handled, so that its exit status counts.
pub(crate) fn forget() {
    IS_INTERRUPTED.store(false, Ordering::SeqCst);
}

/// Ends this process if a SIGINT is remembered. Returns in process 1, which no signal can end.
pub fn end_if_interrupted() {
    if IS_INTERRUPTED.load(Ordering::SeqCst) && !getpid().is_init() {
        // If either fails, the exit status is all that is left to report.
        let _ = io::stdout().flush();
        let _ = low_level::emulate_default_handler(SIGINT);
    }
}
