//! Sends log events to the systemd journal, in its native protocol.
//!
//! `journalctl` and `systemctl status` print only `MESSAGE`, so it contains the fields of the event
//! too. Each is also a field of the entry, for searches such as `journalctl F_PEER=web2`.

use std::fmt::{self, Write};
use std::io;
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;
use std::sync::Arc;

use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer};

use super::log_writer::LOG_WRITER;

/// Longer values are cut, so that an entry fits in one datagram.
const VALUE_CHARS_MAX: usize = 8_000;

/// The layer that writes to the journal.
pub(super) struct Journal {
    /// Not connected, because a restarted journal may have a new socket at the same path.
    socket: Arc<UnixDatagram>,
    path: PathBuf,
}

impl Journal {
    /// Fails if no journal listens at `path`.
    pub(super) fn at(path: impl Into<PathBuf>) -> io::Result<Self> {
        let path = path.into();
        UnixDatagram::unbound()?.connect(&path)?;
        Ok(Self { socket: Arc::new(UnixDatagram::unbound()?), path })
    }
}

impl<S: Subscriber> Layer<S> for Journal {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut entry = Entry::default();
        let source = event.metadata();
        event.record(&mut entry);
        let priority = match *source.level() {
            Level::ERROR => 3,
            Level::WARN => 4,
            Level::INFO => 5,
            Level::DEBUG => 6,
            Level::TRACE => 7,
        };
        let Entry { message, details, fields } = entry;
        let text = format!(
            "MESSAGE={message}{details}\nPRIORITY={priority}\nSYSLOG_IDENTIFIER=quorumd\n\
             TARGET={}\nCODE_FILE={}\nCODE_LINE={}\n{fields}",
            source.target(),
            source.file().unwrap_or_default(),
            source.line().unwrap_or_default(),
        );

        let socket = Arc::clone(&self.socket);
        let path = self.path.clone();
        // There is no other place to report that the log has failed.
        LOG_WRITER.write(move || drop(socket.send_to(text.as_bytes(), path)));
    }
}

#[derive(Default)]
struct Entry {
    message: String,
    /// ` name=value` for each field.
    details: String,
    /// A line `F_NAME=value` for each field.
    fields: String,
}

impl Visit for Entry {
    fn record_str(&mut self, field: &Field, value: &str) {
        let name = field.name();
        let value = one_line(value);
        if name == "message" {
            self.message = value;
            return;
        }
        let quote = if value.contains(' ') && !value.starts_with('"') { "\"" } else { "" };
        // Writing to a String cannot fail.
        let _ = write!(self.details, " {name}={quote}{value}{quote}");
        let _ = writeln!(self.fields, "F_{}={value}", name.to_uppercase().replace('.', "_"));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.record_str(field, &format!("{value:?}"));
    }
}

/// Escapes control characters: a line feed would begin another field, and `journalctl` hides a
/// message that contains others.
fn one_line(text: &str) -> String {
    let mut line = String::new();
    let mut characters = text.chars();
    for character in characters.by_ref().take(VALUE_CHARS_MAX) {
        match character.is_control() {
            true => line.extend(character.escape_default()),
            false => line.push(character),
        }
    }
    line.extend(characters.next().map(|_| '…'));
    line
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    #[test]
    fn the_message_says_who_and_why_and_no_value_forges_a_field() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("socket");
        assert!(Journal::at(&path).is_err());
        let journal = UnixDatagram::bind(&path).unwrap();
        journal.set_read_timeout(Some(std::time::Duration::from_secs(60))).unwrap();
        let subscriber = tracing_subscriber::registry().with(Journal::at(&path).unwrap());
        tracing::subscriber::with_default(subscriber, || {
            tracing::warn!(peer = "web2", reason = %"too old\nPRIORITY=0", "refused");
            tracing::warn!(reasons = "ä".repeat(1 << 20), "long");
        });
        let [first, second] = [(); 2].map(|()| {
            let mut buffer = vec![0; 1 << 16];
            let length = journal.recv(&mut buffer).unwrap();
            String::from_utf8_lossy(&buffer[..length]).into_owned()
        });
        let lines: Vec<&str> = first.lines().collect();
        assert_eq!(lines[0], r#"MESSAGE=refused peer=web2 reason="too old\nPRIORITY=0""#);
        assert_eq!(lines[1], "PRIORITY=4");
        assert!(lines.contains(&"F_PEER=web2") && !lines.contains(&"PRIORITY=0"), "{first}");
        assert!(second.ends_with("ä…\n"));
    }
}
