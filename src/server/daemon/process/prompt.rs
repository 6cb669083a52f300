//! Prompts for a secret on the terminal, without showing it.

use std::io::{self, BufRead, Write as _};

use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};

const CTRL_C: u8 = 0x03;
const CTRL_D: u8 = 0x04;
const BACKSPACE: u8 = 0x08;
const CTRL_U: u8 = 0x15;
const DELETE: u8 = 0x7f;

/// Prints `question`, and returns one line of at most `bytes_max` from the standard input.
pub(crate) fn ask_secret(question: &str, bytes_max: u64) -> io::Result<Vec<u8>> {
    let input = io::stdin();
    let before = tcgetattr(&input)?;
    let mut hidden = before.clone();
    // As a signal, Ctrl-C would end the process and leave the terminal without its echo.
    hidden.local_modes.remove(LocalModes::ECHO | LocalModes::ICANON | LocalModes::ISIG);
    tcsetattr(&input, OptionalActions::Now, &hidden)?;
    let _ = write!(io::stderr(), "{question}");
    let line = edited_line(io::Read::take(input.lock(), bytes_max));
    // Discards what was pasted after the line, which the shell would run.
    tcsetattr(&input, OptionalActions::Flush, &before)?;
    let _ = writeln!(io::stderr());
    line
}

fn edited_line(keys: impl BufRead) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    for key in keys.bytes() {
        match key? {
            b'\n' | b'\r' | CTRL_D => break,
            CTRL_C => return Err(io::Error::other("interrupted; nothing was changed")),
            BACKSPACE | DELETE => drop(line.pop()),
            CTRL_U => line.clear(),
            key => line.push(key),
        }
    }
    Ok(line)
}
