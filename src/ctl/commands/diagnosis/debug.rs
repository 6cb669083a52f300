//! `quorumctl debug`: writes one archive with everything that a bug report needs, and without keys,
//! values, tokens and private keys.
//!
//! The daemon names keys only in messages of the levels `debug` and `trace`, which the archive does
//! not contain.

use std::fmt::Write as _;
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use clap::Args;
use quorumd_supervisor::exit::{Failure, SUCCESS, USAGE};
use quorumd_support::os::{make_stdout_private, read_small_file, rfc3339, since_1970};
use quorumd_support::secrets::{has_secret, without_secret};
use quorumd_support::terminal::escaped;
use serde_json::{Map, Value, json};

use super::archive::archive;
use super::doctor::{ConfigArgs, collect, output_of, page};
use super::findings::findings;
use crate::session::Session;
use crate::{VERSION, output_file};

/// Prints the recent messages of the daemon. It writes those of the level `info` with the priority
/// `notice`, and those of the level `debug` with a lower one.
const JOURNAL: &[&str] = &[
    "journalctl",
    "--unit=quorumd.service",
    "--priority=notice",
    "--lines=5000",
    "--output=json",
    "--no-pager",
];
/// Prints the state of the unit. The properties with its environment are left out.
const UNIT: &[&str] = &[
    "systemctl",
    "show",
    "quorumd.service",
    "--property=ActiveState,SubState,Result,ExecMainStatus,NRestarts,ActiveEnterTimestamp",
];
const CAUTION: &str = "contains names and addresses of hosts; read it before you publish it";
/// A full line of PEM has 64 letters, but a path made from it loses its double slashes.
const ENCODED_LETTERS_MIN: usize = 56;
/// The sections of the configuration that the archive contains. `access` and `agents` are missing,
/// because their rules name keys.
const SECTIONS: &[&str] = &[
    "ca",
    "cluster",
    "data_dir",
    "disk",
    "etcd",
    "history",
    "http",
    "limits",
    "listen",
    "log",
    "members",
    "metrics",
    "name",
    "quota",
    "raft",
    "shutdown_grace",
    "socket",
    "tls",
];

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  quorumctl debug
  quorumctl debug /tmp/web1.tar
  umask 077; kubectl exec quorumd-0 -- quorumctl debug - > quorumd-0.tar")]
pub struct DebugArchive {
    /// Archive to write; "-" for standard output
    #[arg(default_value = "quorumd-debug.tar", value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    config: ConfigArgs,
}

impl DebugArchive {
    pub async fn run(self, session: &Session) -> Result<u8, Failure> {
        let to_stdout = self.file.as_os_str() == "-";
        if to_stdout && io::stdout().is_terminal() {
            let why = "a terminal would damage the archive: redirect standard output to a file, \
                       and run `kubectl exec` or `docker exec` without -t";
            return Err(Failure::new(USAGE, why));
        }

        if to_stdout {
            make_stdout_private()?;
        } else {
            output_file::check_name(&self.file)?;
        }

        let facts = collect(&session.client, &self.config).await?;
        let problems = page(&findings(&facts), &facts) + "\n";
        let cluster = match &facts.cluster {
            Ok(cluster) => serde_json::to_string_pretty(cluster).map_err(anyhow::Error::from)?,
            Err(error) => error.clone(),
        };
        let metrics = session.client.metrics().await.unwrap_or_else(|error| error.to_string());

        let files = [
            ("problems.txt", problems),
            ("cluster.json", cluster),
            ("metrics.txt", metrics),
            ("system.txt", system().await),
            ("log.txt", text_of(JOURNAL).await.lines().map(log_line).collect()),
            ("quorumd.yaml", configuration(&self.config.file())),
        ];

        let files = files.map(|(name, content)| {
            (format!("quorumd-debug/{name}"), content.split_inclusive('\n').map(harmless).collect())
        });
        let now = since_1970(SystemTime::now());
        let bytes = archive(&files, now.as_secs());
        if to_stdout {
            io::stdout().write_all(&bytes)?;
            io::stdout().flush()?;
            writeln!(io::stderr(), "the archive {CAUTION}")?;
            return Ok(SUCCESS);
        }

        output_file::write(&self.file, bytes)
            .map_err(|error| anyhow::anyhow!("cannot write {}: {error}", self.file.display()))?;

        let file = self.file.display().to_string();
        let text = format!("{file} {CAUTION}:\n  tar -xOf {file} | less");
        session.output.print(&json!({ "file": file }), text)?;
        Ok(SUCCESS)
    }
}

/// Returns a line without what may be a part of a secret. Earlier versions have logged secrets that
/// were given as a path, and the journal has each of their lines as an entry of its own.
fn harmless(line: &str) -> String {
    let words =
        line.split(|letter: char| !letter.is_ascii_alphanumeric() && !"+/".contains(letter));
    let mut encoded = words.filter(|word| word.len() >= ENCODED_LETTERS_MIN);
    if has_secret(line) {
        format!("{}\n", without_secret(line))
    } else if encoded.any(|word| word.bytes().filter(u8::is_ascii_uppercase).count() > 8) {
        "[hidden, because it looks like a part of a key]\n".to_owned()
    } else {
        line.to_owned()
    }
}

/// Returns the output and the errors of a program, or the reason why it does not run.
async fn text_of(words: &[&str]) -> String {
    match output_of(words).await {
        Ok(output) => {
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
            text(&output.stdout) + &text(&output.stderr)
        }
        Err(error) => format!("cannot run {}: {error}\n", words[0]),
    }
}

/// Describes this host: the versions of quorumctl, the kernel and the distribution, and the state
/// of the unit.
async fn system() -> String {
    let mut text = format!("quorumctl {VERSION}\n");
    for path in ["/proc/version", "/etc/os-release", "/proc/loadavg", "/proc/pressure/io"] {
        let content = std::fs::read_to_string(path);
        let content = content.unwrap_or_else(|error| format!("{error}\n"));
        // Writing to a String cannot fail.
        let _ = write!(text, "\n{path}:\n{content}");
    }
    text + "\nquorumd.service:\n" + &text_of(UNIT).await
}

/// Returns an entry of the journal as one line: time, message and the fields of the daemon.
fn log_line(entry: &str) -> String {
    let Ok(entry) = serde_json::from_str::<Map<String, Value>>(entry) else {
        return format!("{}\n", escaped(entry.as_bytes()));
    };
    let text = |name: &str| entry.get(name).and_then(Value::as_str).unwrap_or("?");
    let time = text("__REALTIME_TIMESTAMP").parse().map(Duration::from_micros);
    let time = rfc3339(time.unwrap_or_default()).unwrap_or_default();
    let mut line = format!("{time} {}", text("MESSAGE"));
    for (name, value) in entry.iter().filter(|(name, _)| name.starts_with("F_")) {
        // Writing to a String cannot fail.
        let _ = write!(line, " {}={value}", name[2..].to_lowercase());
    }
    escaped(line.as_bytes()) + "\n"
}

/// Returns the configuration file without what must stay secret.
fn configuration(path: &Path) -> String {
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).map_err(io::Error::other);
    match read_small_file(path).and_then(text) {
        Ok(text) => without_secrets(&text),
        Err(error) => format!("# cannot read {}: {error}\n", path.display()),
    }
}

/// Removes comments and unknown sections. The known ones contain only the paths of secrets.
fn without_secrets(text: &str) -> String {
    if has_secret(text) {
        return "# the file contains a key, a certificate or a token instead of its path\n"
            .to_owned();
    }

    let mut shown = String::new();
    let mut is_known = false;
    for line in text.lines() {
        let line = match line.find('#') {
            Some(at) if line[..at].chars().all(char::is_whitespace) => "",
            _ => line.split(" #").next().unwrap_or_default().trim_end(),
        };

        if line.starts_with(|first: char| !first.is_whitespace()) {
            let section = line.split(':').next().unwrap_or_default();
            is_known = SECTIONS.contains(&section);
            if !is_known {
                shown.push_str("# a section was removed here\n");
            }
        }

        // The daemon refuses a token in this file, but somebody may have written one.
        if is_known && !line.is_empty() && !line.contains("token:") {
            shown.push_str(line);
            shown.push('\n');
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::{SECTIONS, harmless, log_line, without_secrets};

    #[test]
    fn configuration_has_no_rules_comments_and_keys() {
        let text = "# a note\ncluster: blue # private\naccess:\n  web: {read: [\"app/*\"]}\n\
                    limits:\n  # more\n  connections: 9\nhttp: {token: x}\n\
                    access: {\nread: app\n}\nname: n1\n";
        assert_eq!(
            without_secrets(text),
            "cluster: blue\n# a section was removed here\nlimits:\n  connections: 9\n\
             # a section was removed here\n# a section was removed here\n\
             # a section was removed here\nname: n1\n"
        );
        assert!(!without_secrets("tls:\n  key: |\n    -----BEGIN KEY\n    x").contains('x'));
    }

    /// For a new section, decide whether its content may leave the host.
    #[test]
    fn every_section_except_the_access_rules_is_known() {
        let example = include_str!("../../../../examples/quorumd.yaml");
        let names = example.lines().filter_map(|line| {
            let (name, _) = line.trim_start_matches('#').split_once(':')?;
            let is_key = |letter: char| letter.is_ascii_lowercase() || letter == '_';
            name.chars().all(is_key).then_some(name)
        });
        let mut names: Vec<&str> =
            names.filter(|name| !["access", "agents"].contains(name)).collect();
        names.sort_unstable();
        assert_eq!(names, SECTIONS);
    }

    #[test]
    fn the_lines_of_a_logged_key_are_hidden() {
        assert!(!harmless(&format!("22:13:20Z {}\n", "aB3+".repeat(16))).contains("aB3"));
        let volume = format!("cannot read /var/lib/Volumes/{}\n", "0a".repeat(32));
        assert_eq!(harmless(&volume), volume);
    }

    #[test]
    fn log_lines_have_the_fields_of_the_daemon() {
        let entry = r#"{"__REALTIME_TIMESTAMP":"1700000000000000","MESSAGE":"a peer\nis down",
            "_MACHINE_ID":"m","F_PEER":"web2","PRIORITY":"5"}"#;
        assert_eq!(log_line(entry), "2023-11-14T22:13:20Z a peer\\nis down peer=\"web2\"\n");
        assert_eq!(log_line("cannot run journalctl"), "cannot run journalctl\n");
    }
}
