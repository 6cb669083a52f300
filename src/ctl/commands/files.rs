//! `quorumctl files`: the command line of the service in `files/`.

use std::path::PathBuf;

use clap::Args;
use quorumd_supervisor::exit::{FAILED, Failure, SUCCESS, USAGE};
use quorumd_supervisor::listing::report_invalid;
use quorumd_support::terminal::print_note;

use crate::files;
use crate::session::Session;

#[derive(Args, Debug)]
pub(crate) struct Files {
    /// Configuration file
    #[arg(long, value_name = "FILE", default_value = "/etc/quorumd/files.yaml")]
    config: PathBuf,
    /// Validate the configuration file and exit
    #[arg(long, conflicts_with = "once")]
    check: bool,
    /// Update every file and directory once and exit; the exit status is 1 if any of them failed
    #[arg(long)]
    once: bool,
}

// The child process of `quorumctl files` that renders its templates.
#[derive(Args, Debug)]
pub(crate) struct Templates {
    #[arg(long)]
    parent: u32,
}

impl Templates {
    pub(crate) fn run(self) -> Result<u8, Failure> {
        files::serve_templates(self.parent)?;
        Ok(SUCCESS)
    }
}

impl Files {
    pub(crate) async fn run(self, session: &Session) -> Result<u8, Failure> {
        let result = self.check_or_follow(session).await;
        files::stop_template_process();
        result
    }

    async fn check_or_follow(self, session: &Session) -> Result<u8, Failure> {
        let wrong = |errors| Failure::new(USAGE, errors);
        if self.check {
            for warning in files::check(&self.config).map_err(wrong)?.warnings {
                print_note(&format!("{warning} (warning)"));
            }
            session.output.print(&self.config, format!("{}: valid", self.config.display()))?;
            return Ok(SUCCESS);
        }
        let options = files::load(&self.config);
        let client = session.client.clone();
        if let (Err(errors), false) = (&options, self.once) {
            report_invalid(&client, files::service_id(&self.config), errors).await;
        }
        let options = options.map_err(wrong)?;
        if self.once {
            let result = files::run_once(client, &self.config, options).await;
            let line = result.map_err(|failures| Failure::new(FAILED, failures))?;
            session.output.print(&line, line.clone())?;
        } else {
            files::run(client, &self.config, options).await?;
        }
        Ok(SUCCESS)
    }
}
