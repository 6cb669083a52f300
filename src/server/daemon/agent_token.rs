//! `quorumd agent-token`: writes the token of an agent, and prints its key and a rule for it.
//!
//! This needs no running cluster, because a token has no rights until a rule lists its key.

use std::io::{self, IsTerminal as _, Write as _};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow};
use clap::Args;
use quorumd_base::{is_node_name, limits};
use quorumd_support::yaml::values;

use super::files::check;
use super::files::run_options::CONFIG;
use super::process::exit::{ExitCode, Failure, print_line, report_result};
use crate::pki::{AgentToken, Authority, Pin};

/// The port of a member whose address has none.
const PORT: u16 = 7403;

/// The command line options of `quorumd agent-token`.
#[derive(Args, Debug)]
#[command(after_help = "\
Add the printed key to `agents.rules.NAME.keys` on all members that serve agents. If standard
error is a terminal, it shows a whole rule to paste, which is named after the file.

Examples:
  quorumd agent-token shop.token --members q1,q2,q3 --secret-file cluster.secret
  quorumd agent-token shop.token --members q1,q2,q3    # as root on a member
  quorumd agent-token shop.token                       # prints the key again
  quorumd agent-token new.token --renew shop.token     # after a change of the CA")]
pub struct AgentTokenOptions {
    /// File of the token. With --members or --renew, it is created with mode 0600
    file: PathBuf,
    /// Where members serve agents, separated by commas: HOST, reached at HOST:7403, or HOST:PORT
    #[arg(long, value_name = "LIST", value_delimiter = ',', value_parser = address)]
    #[arg(group = "creation")]
    members: Vec<String>,
    /// Copy this token, but for the cluster's current CA. The key stays, so no rule changes
    #[arg(long, value_name = "OLD_FILE", group = "creation")]
    renew: Option<PathBuf>,
    /// The file from `quorumd secret`
    #[arg(long, value_name = "FILE", requires = "creation", conflicts_with = "config")]
    secret_file: Option<PathBuf>,
    /// Without the secret: the configuration file of a member on this host
    #[arg(long, requires = "creation", default_value = CONFIG)]
    config: PathBuf,
}

/// Parses one address in `--members`, here and for `quorumd agent`.
pub(super) fn address(text: &str) -> Result<String, String> {
    // A final dot makes a name absolute, which spares a pod its DNS search list.
    let with_port = |text: &str| match text.split_once(".:") {
        Some((name, port)) if name.parse::<Ipv4Addr>().is_err() && !name.starts_with('[') => {
            values::address(&format!("{name}:{port}")).map(|_| text.to_owned())
        }
        _ => values::address(text),
    };
    let text = text.trim();
    let address = with_port(text).or_else(|_| with_port(&format!("{text}:{PORT}")));
    address.map_err(|_| "expected HOST or HOST:PORT".to_owned())
}

/// Prints the key of a new token, or of an existing one.
pub fn agent_token(options: &AgentTokenOptions) -> ExitCode {
    report_result(find_or_create(options).map(|token| {
        print_line(&token.key());
        // Scripts may take the key from both streams together.
        if io::stderr().is_terminal() && options.renew.is_none() {
            let _ = writeln!(io::stderr(), "{}", rule(&options.file, &token));
        }
    }))
}

/// Returns a section of the configuration with which the recipes of the manual work.
fn rule(file: &Path, token: &AgentToken) -> String {
    let name = file.file_prefix().and_then(|name| name.to_str());
    let name = name.filter(|name| is_node_name(name)).unwrap_or("app");
    let port = token.addresses.first().and_then(|it| it.rsplit_once(':')?.1.parse().ok());
    let port = port.unwrap_or(PORT);
    let key = token.key();
    format!(
        r#"
# Add this to quorumd.yaml on each voter. If the rule exists, add only the key.
agents:
  listen: ":{port}"
  rules:
    {name}:
      keys: ["{key}"]
      # These are the names in the manual's recipes. Replace them with your own.
      campaign: [billing, orders, report, "mail/*", "shop/*"]
      lock: ["order-*", "stock/*", "mail/*", "shop/*", quorumd-once/report]
      read: ["app/*", "jobs/*", "shop/*", quorumd-once/report]
      write: ["jobs/*", "shop/*", quorumd-once/report]"#
    )
}

fn find_or_create(options: &AgentTokenOptions) -> Result<AgentToken, Failure> {
    let AgentTokenOptions { file, members, renew, .. } = options;
    let usage = |error| Err(Failure::new(ExitCode::Usage, error));
    if file == Path::new("-") {
        return usage(anyhow!("the token needs a file, because the output is its key"));
    }
    if let Some(old) = renew {
        let (cluster, pin) = current_ca(options)?;
        let previous = AgentToken::load(old)?;
        let Some(token) = previous.clone().renewed(&cluster, pin) else {
            return usage(anyhow!("{} is not a token of the cluster {cluster:?}", old.display()));
        };
        token.save(file)?;
        if token == previous {
            let _ = writeln!(
                io::stderr(),
                "warning: {} already names this CA, so the copy is the same. If the CA has \
                 changed, give the new secret, or the file of a member that has the new CA",
                old.display()
            );
        }
        return Ok(token);
    }
    if members.is_empty() {
        if let Err(error) = file.metadata() {
            let file = file.display();
            return usage(anyhow!("cannot read {file}: {error}; a new token needs --members"));
        }
        return Ok(AgentToken::load(file)?);
    }
    let most = limits::VOTERS_MAX;
    if members.len() > most {
        return usage(anyhow!("a new token needs --members, with 1 to {most} addresses"));
    }

    let (cluster, pin) = current_ca(options)?;
    let token = AgentToken::create(&cluster, pin, members.clone());
    token.save(file)?;
    Ok(token)
}

/// Returns the name of the cluster, and the pin of its CA.
fn current_ca(options: &AgentTokenOptions) -> Result<(String, Pin), Failure> {
    if let Some(secret_file) = &options.secret_file {
        let authority = Authority::load_secret(secret_file)?;
        return Ok((authority.cluster().to_owned(), authority.pin()));
    }
    let (config, _) = check::read(&options.config).map_err(|Failure { code, error }| {
        Failure::new(code, anyhow!("{error}; give --secret-file, or a member's file as --config"))
    })?;
    let pin = check::credentials(&config)?.issuer();
    let pin = pin.context("no CA in `tls.ca` has signed this node's certificate")?;
    Ok((config.cluster, pin))
}
