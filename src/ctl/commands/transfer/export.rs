//! `quorumctl export`: writes the keys of a prefix to a document or a directory.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use clap::Args;
use quorumd_supervisor::exit::{FAILED, Failure, NOT_FOUND, SUCCESS, USAGE};
use quorumd_supervisor::retry::unless_signalled;
use quorumd_supervisor::signals::Signals;
use quorumd_support::os::make_stdout_private;
use quorumd_support::terminal::print_note;
use serde_json::json;

use super::document::{self, Syntax};
use super::keys::{Prefix, Skip, Values, shown};
use super::marker::Marker;
use super::{directory, report};
use crate::output::{Output, print_raw};
use crate::output_file;
use crate::session::Session;

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  quorumctl export app/ app.yaml
  quorumctl export app/ config/
  quorumctl export staging/ | quorumctl import production/ - --dry-run

Names are written without the prefix. Leased keys and quorumd's own are left out.")]
pub(crate) struct Export {
    /// Folder of keys to export, such as app/; "" for all keys
    prefix: OsString,
    /// FILE.json, FILE.yaml or DIRECTORY/; "-" prints JSON, or YAML with --output yaml
    #[arg(default_value = "-")]
    destination: PathBuf,
}

enum Destination {
    Directory,
    File(Syntax),
    Stdout(Syntax),
}

impl Export {
    pub(crate) async fn run(self, session: &Session) -> Result<u8, Failure> {
        let path = &self.destination;
        let prefix = Prefix::new(self.prefix.as_bytes()).map_err(|it| Failure::new(USAGE, it))?;
        let destination = destination(path, session.output)?;
        if matches!(destination, Destination::Stdout(_)) {
            make_stdout_private()?;
        }
        let values = read(session, &prefix).await.map_err(Failure::into_read_failure)?;

        let refused = |error| Failure::new(FAILED, format!("nothing was exported: {error}"));
        match destination {
            Destination::Directory => {
                if let Some(marker) = directory::begin(path, &values).map_err(refused)? {
                    write_directory(path, &values, marker).await?;
                }
            }
            Destination::File(syntax) => {
                output_file::write(path, document::write(&values, syntax).map_err(refused)?)
                    .map_err(|error| refused(format!("{}: {error}", path.display())))?;
            }
            Destination::Stdout(syntax) => {
                print_raw(document::write(&values, syntax).map_err(refused)?.as_bytes())?;
                return Ok(SUCCESS);
            }
        }

        let count = values.len();
        session.output.print(&json!({"exported": count}), format!("exported {count}"))?;
        Ok(SUCCESS)
    }
}

async fn write_directory(path: &Path, values: &Values, marker: Marker) -> Result<(), Failure> {
    let write = async {
        directory::write(path, values, marker).await.map_err(|it| Failure::new(FAILED, it))
    };
    unless_signalled(&mut Signals::listen()?, write).await.map_err(|failure| {
        // The failure of a signal has no message.
        let cause = if failure.message.is_empty() { "interrupted" } else { &failure.message };
        Failure::new(
            failure.status,
            format!("the export is incomplete: {cause}; repeat the command"),
        )
    })
}

fn destination(path: &Path, output: Output) -> Result<Destination, Failure> {
    match path.as_os_str().as_bytes() {
        b"-" if output == Output::Yaml => Ok(Destination::Stdout(Syntax::Yaml)),
        b"-" => Ok(Destination::Stdout(Syntax::Json)),
        name if name.ends_with(b"/") || (path.is_dir() && !path.is_symlink()) => {
            Ok(Destination::Directory)
        }
        _ if path.is_dir() => {
            let link = path.display();
            let why = format!(
                "{link} is a symbolic link to a directory: write {link}/ to export there, or name \
                 a regular file, or \"-\" for standard output"
            );
            Err(Failure::new(USAGE, why))
        }
        name => {
            output_file::check_name(path)?;
            Syntax::of_path(path).map(Destination::File).ok_or_else(|| {
                let advice = "end it with .json or .yaml, or with / for a directory";
                let why = format!("cannot tell the format from the name {}: {advice}", shown(name));
                Failure::new(USAGE, why)
            })
        }
    }
}

/// Reads the values as they are at one revision.
async fn read(session: &Session, prefix: &Prefix) -> Result<Values, Failure> {
    let mut values = Values::new();
    let mut skipped = Vec::new();
    for record in session.client.list_all(prefix.as_bytes()).await? {
        match Skip::of(&record) {
            Some(skip) => skipped.push((record.key, skip)),
            None => drop(values.insert(prefix.name(&record.key), record.value.unwrap_or_default())),
        }
    }
    for note in report::left_out(&skipped) {
        print_note(&note);
    }
    if values.is_empty() {
        let message = format!("no key to export begins with {}", shown(prefix.as_bytes()));
        return Err(Failure::new(NOT_FOUND, message));
    }
    Ok(values)
}
