//! Runs the golden scripts in `testscripts/`. Each describes a host, and shows its drop-ins.

use std::error::Error;

use quorumd_testkit::scripts::run_all;

use super::drop_ins::{Host, drop_ins};

#[derive(goldenscript::Command)]
pub(super) enum Command {
    /// Writes a unit file or a drop-in.
    File {
        #[arg(pos)]
        path: String,
        #[arg(pos, many, optional)]
        lines: Vec<String>,
    },
    /// Makes a symbolic link.
    Link {
        #[arg(pos)]
        path: String,
        #[arg(pos)]
        target: String,
    },
    /// Starts the supervisor of a service without enabling it.
    Start(String),
    /// Adds a service for which the host is or has been a candidate.
    Service {
        #[arg(pos)]
        name: String,
        #[arg(pos, many, optional)]
        units: Vec<String>,
    },
    /// Prints the drop-ins.
    Generate,
    /// Prints only their paths.
    Paths,
}

impl goldenscript::Runner for Host {
    type Command = Command;

    fn run(
        &mut self,
        command: &Command,
        _: &goldenscript::Context,
    ) -> Result<String, Box<dyn Error>> {
        let mut output = String::new();
        match command {
            Command::File { path, lines } => {
                self.files.texts.insert(path.clone(), lines.join("\n"));
            }
            Command::Link { path, target } => {
                self.files.links.insert(path.clone(), target.clone());
            }
            Command::Start(name) => self.running.push(name.clone()),
            Command::Service { name, units } => {
                self.services.insert(name.clone(), units.clone());
            }
            Command::Generate => {
                for (path, text) in drop_ins(self) {
                    output.extend([&path, "\n"]);
                    output.extend(text.lines().flat_map(|line| ["    ", line, "\n"]));
                }
            }
            Command::Paths => output.extend(drop_ins(self).into_keys().map(|path| path + "\n")),
        }
        Ok(output)
    }
}

#[test]
fn scripts() {
    assert!(run_all("generator/testscripts", Host::default) > 0);
}
