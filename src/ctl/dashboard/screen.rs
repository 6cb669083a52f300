//! Shows text on the whole terminal, and reads keys without echo. Restores the terminal at the end.

use std::fmt::Write as _;
use std::io::{self, Read as _, Write as _};
use std::{panic, thread};

use rustix::termios::{
    LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcgetwinsize, tcsetattr,
};
use tokio::sync::mpsc;

/// Uses the alternate screen, which leaves the text of the shell alone, and hides the cursor
/// (xterm's control sequences).
const ENTER: &str = "\x1b[?1049h\x1b[?25l";
const LEAVE: &str = "\x1b[?25h\x1b[?1049l";
/// The value that turns a special character of a terminal off (`_POSIX_VDISABLE`).
const DISABLED: u8 = 0;
/// Maximum number of keys that have been read but not handled. The terminal buffers further ones.
const KEYS_MAX: usize = 16;

/// What the user requests with a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Key {
    Quit,
    ToggleValues,
}

/// The size of a terminal, in characters.
#[derive(Clone, Copy, Debug)]
pub struct Size {
    pub rows: usize,
    pub columns: usize,
}

/// The look of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Style {
    Alert,
    Heading,
    /// The line may no longer be true.
    Outdated,
    Plain,
}

/// One line of text without control characters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    pub style: Style,
    pub text: String,
}

/// The terminal of this process. Dropping it restores the terminal.
pub struct Screen {
    before: Termios,
    /// Is closed when the terminal is closed.
    keys: mpsc::Receiver<Key>,
}

impl Screen {
    /// Takes over the terminal, which must be both standard input and standard output.
    pub fn open() -> io::Result<Self> {
        let before = tcgetattr(io::stdin())?;
        let mut raw = before.clone();
        raw.local_modes -= LocalModes::ICANON | LocalModes::ECHO;
        // Ctrl-C stays a signal, which also reaches the calling script. Ctrl-Z and Ctrl-\ would
        // return to the shell before the terminal is restored.
        raw.special_codes[SpecialCodeIndex::VSUSP] = DISABLED;
        raw.special_codes[SpecialCodeIndex::VQUIT] = DISABLED;
        let (sender, keys) = mpsc::channel(KEYS_MAX);
        let screen = Self { before: before.clone(), keys };
        // Release builds abort on a panic, without dropping anything.
        let report = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            restore(&before);
            report(info);
        }));
        tcsetattr(io::stdin(), OptionalActions::Now, &raw)?;
        write(ENTER)?;
        // A read of the terminal cannot be cancelled. The thread ends with the process.
        thread::spawn(move || read_keys(&sender));
        Ok(screen)
    }

    /// Replaces the text on the screen by the lines that `layout` returns for its current size.
    /// Cuts off what does not fit.
    pub fn draw(&self, layout: impl FnOnce(Size) -> Vec<Line>) -> io::Result<()> {
        let size = tcgetwinsize(io::stdout())?;
        // Serial consoles do not know their size.
        let or_usual = |size: u16, usual| if size == 0 { usual } else { usize::from(size) };
        let size = Size { rows: or_usual(size.ws_row, 24), columns: or_usual(size.ws_col, 80) };
        write(&frame(&layout(size), size.rows, size.columns))
    }

    /// Waits for the next key. This future may be dropped at any time.
    pub async fn key(&mut self) -> Key {
        self.keys.recv().await.unwrap_or(Key::Quit)
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        restore(&self.before);
    }
}

/// Sends the keys that have a meaning, until the user quits or the terminal is closed.
fn read_keys(sender: &mpsc::Sender<Key>) {
    for byte in io::stdin().lock().bytes().map_while(Result::ok) {
        let key = match byte {
            b'q' | b'Q' => Key::Quit,
            b'v' | b'V' => Key::ToggleValues,
            _ => continue,
        };

        // What the user types after `q` is meant for the shell.
        if sender.blocking_send(key).is_err() || key == Key::Quit {
            return;
        }
    }
}

fn restore(before: &Termios) {
    // If this fails, the terminal has been closed.
    let _ = write(LEAVE);
    let _ = tcsetattr(io::stdin(), OptionalActions::Now, before);
}

fn write(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes())?;
    out.flush()
}

/// Returns the text and the control sequences that replace the content of a terminal.
fn frame(lines: &[Line], rows: usize, columns: usize) -> String {
    let mut frame = "\x1b[H".to_owned();
    for (row, line) in lines.iter().take(rows).enumerate() {
        let style = match line.style {
            Style::Alert => "\x1b[1;31m",
            Style::Heading => "\x1b[1m",
            Style::Outdated => "\x1b[2m",
            Style::Plain => "",
        };
        let text: String = line.text.chars().take(columns).collect();
        let end = if row == 0 { "" } else { "\n" };
        // Writing to a String cannot fail. The last sequence clears the rest of the row.
        let _ = write!(frame, "{end}{style}{text}\x1b[0m\x1b[K");
    }
    frame + "\x1b[J"
}

#[cfg(test)]
mod tests {
    use super::{Line, Style, frame};

    #[test]
    fn a_frame_fits_on_the_terminal() {
        let line = |style, text: &str| Line { style, text: text.to_owned() };
        let lines =
            [line(Style::Heading, "a"), line(Style::Plain, "übrig"), line(Style::Alert, "c")];
        assert_eq!(frame(&lines, 2, 3), "\x1b[H\x1b[1ma\x1b[0m\x1b[K\nübr\x1b[0m\x1b[K\x1b[J");
    }
}
