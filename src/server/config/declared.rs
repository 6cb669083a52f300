//! Completes a file that is the same on all hosts: one with `voters` and `secret_file`, or with
//! `token_file`.
//!
//! Such a node keeps everything in its data directory. Once it has data, its certificate says who
//! it is, so that a changed list, secret or token cannot keep it from starting.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use quorumd_base::{NODE_NAME_RULE, is_node_name, limits};
use quorumd_support::yaml::{NodeIndex, Report, Section, Setting, path, read_texts, values};

use super::check::{NodeIdentity, default_listen};
use super::file::File;
use super::options::{CERTIFICATE_LIFE, MemberRole, Seed, TlsFiles};
use super::own_address;
use crate::enroll::{AuthorityOptions, MemberFile};
use crate::pki::{Authority, Credentials, Identity, JoinToken, PkiError};

/// The peer port of a node whose address is not given.
const PORT: u16 = 7400;

/// Where a node that sets itself up gets its first certificate. Paths are absolute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Declared {
    /// It signs the certificate itself.
    Voter {
        /// The file with the CA.
        secret_file: PathBuf,
    },
    /// It joins.
    Learner {
        /// The file with the join token.
        token_file: PathBuf,
        /// Its address. `None` means the IP address from which it reaches the voters.
        advertise: Option<String>,
    },
}

impl Declared {
    /// Returns the file with the secret or the join token.
    pub(crate) fn file(&self) -> &Path {
        let (Self::Voter { secret_file: file } | Self::Learner { token_file: file, .. }) = self;
        file
    }
}

/// Whether voters that are all empty form a cluster without a request from an operator.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Bootstrap {
    /// They do, unless they hear of an existing one.
    Auto,
    /// They do not, because they may merely lack their volumes.
    #[default]
    Never,
    /// Like `Auto`, but the new cluster serves no applications until a backup has been restored.
    Restore,
}

/// The settings of this form.
pub(super) struct Settings {
    voters: Setting<Vec<(String, String)>>,
    secret_file: Setting<String>,
    token_file: Setting<String>,
    advertise: Setting<String>,
    pub(super) bootstrap: Setting<Bootstrap>,
}

impl Settings {
    /// Returns `None` if the file has the other form.
    pub(super) fn read(top: &mut Section<'_>, report: &mut Report) -> Option<Self> {
        let voters = top.take("voters").map_or(Setting::Absent, |list| {
            let voters = read_texts("voters", list, report, limits::VOTERS_MAX, voter);
            voters.map_or(Setting::Bad, |voters| Setting::Given(list.at, voters))
        });
        let secret_file = top.text("secret_file", report, path);
        let token_file = top.text("token_file", report, path);
        let advertise = top.text("advertise", report, values::address);
        let bootstrap = top.text("bootstrap", report, bootstrap);

        if let (Some((at, _)), Setting::Absent) = (advertise.given(), &token_file) {
            let message = "`advertise` needs `token_file`: other nodes have their address in \
                           `voters` or `members`";
            report.errors.push((at, message.into()));
        }
        if let (Some((at, _)), Setting::Absent) = (bootstrap.given(), &voters) {
            let message = "`bootstrap` needs `voters`: remove it from all other nodes";
            report.errors.push((at, message.into()));
        }
        let is_absent = voters == Setting::Absent
            && secret_file == Setting::Absent
            && token_file == Setting::Absent;
        (!is_absent).then_some(Self { voters, secret_file, token_file, advertise, bootstrap })
    }
}

fn bootstrap(text: &str) -> Result<Bootstrap, String> {
    match text {
        "auto" => Ok(Bootstrap::Auto),
        "never" => Ok(Bootstrap::Never),
        "restore" => Ok(Bootstrap::Restore),
        _ => Err("\"auto\" or \"never\", or \"restore\" to wait for a backup".into()),
    }
}

/// Returns the name of the node on a host: without the domain, if that makes it too long.
fn node_name_of(host: &str) -> &str {
    if is_node_name(host) { host } else { host.split('.').next().unwrap_or(host) }
}

/// Parses `NAME` or `NAME=HOST:PORT` into a name and an address.
fn voter(text: &str) -> Result<(String, String), String> {
    let (name, address) = match text.trim().split_once('=') {
        Some((name, address)) => (name, values::address(address)),
        None => (node_name_of(text.trim()), values::address(&format!("{}:{PORT}", text.trim()))),
    };
    let voter = values::name(name).ok().zip(address.ok());
    voter.ok_or_else(|| "NAME or NAME=HOST:PORT, such as \"q1\" or \"q1=10.0.0.1:7400\"".into())
}

/// Returns true if a node in this data directory has become a member.
pub(crate) fn has_data(data_dir: &Path) -> bool {
    data_dir.join("state.redb").exists()
}

/// Returns who the node is. `None` means that the report has an error.
pub(super) fn identity(
    file: &File,
    settings: &Settings,
    directory: &Path,
    data_dir: &Path,
    report: &mut Report,
) -> Option<NodeIdentity> {
    let others = [
        ("cluster", file.cluster.given().map(|(at, _)| at)),
        ("members", file.members.at),
        ("tls", file.tls),
        ("ca", file.ca),
    ];
    for (key, at) in others {
        let message = || format!("remove `{key}`: with `voters` or `token_file`, it is derived");
        report.errors.extend(at.map(|at| (at, message())));
    }

    let node = OwnNode::in_directory(file, data_dir);
    let (at, identity) = match (&settings.voters, &settings.secret_file, &settings.token_file) {
        (Setting::Given(at, voters), Setting::Given(_, secret), Setting::Absent) => {
            check_voters(*at, voters, report);
            (*at, node.voter(voters, directory.join(secret)))
        }
        (Setting::Absent, Setting::Absent, Setting::Given(at, token)) => {
            let advertise = settings.advertise.given().map(|(_, address)| address.clone());
            (*at, node.learner(directory.join(token), advertise))
        }
        (Setting::Bad, ..) | (_, Setting::Bad, _) | (.., Setting::Bad) => return None,
        _ => {
            let message = "a voter needs both `voters` and `secret_file`, and a learner only \
                           `token_file`";
            (file.at, Err(message.to_owned()))
        }
    };
    identity.map_err(|message| report.errors.push((at, message))).ok()
}

fn check_voters(at: NodeIndex, voters: &[(String, String)], report: &mut Report) {
    for (index, (name, address)) in voters.iter().enumerate() {
        if voters[..index].iter().any(|other| other.0 == *name || other.1 == *address) {
            report
                .errors
                .push((at, format!("`voters` has the name or the address of {name} twice")));
        }
    }
    report.warnings.extend(super::check::even_voters(voters.len()).map(|warning| (at, warning)));
}

/// What the file and the data directory say about this node.
struct OwnNode<'a> {
    data_dir: &'a Path,
    name: Option<String>,
    listen: Option<SocketAddr>,
    tls: TlsFiles,
    /// Who it has been so far, if it has data.
    member: Option<Identity>,
}

impl<'a> OwnNode<'a> {
    fn in_directory(file: &File, data_dir: &'a Path) -> Self {
        let pair = data_dir.join("tls/node.pem");
        let tls = TlsFiles {
            cert: pair.clone(),
            key: pair,
            ca: data_dir.join("tls/ca.pem"),
            renew: true,
        };
        let credentials = Credentials::load_undated(&tls.cert, &tls.key, &tls.ca).ok();
        Self {
            data_dir,
            name: file.name.given().map(|(_, name)| name.clone()),
            listen: file.listen.given().map(|(_, listen)| *listen),
            member: credentials.filter(|_| has_data(data_dir)).map(|it| it.identity().clone()),
            tls,
        }
    }

    fn voter(
        self,
        voters: &[(String, String)],
        secret_file: PathBuf,
    ) -> Result<NodeIdentity, String> {
        let cluster = match &self.member {
            Some(member) => member.cluster().to_owned(),
            None => {
                Authority::load_secret(&secret_file).map_err(unusable_secret)?.cluster().to_owned()
            }
        };
        let mut members = seeds(voters.iter().cloned());
        let host = host_name();
        let mut name = self.name(listed_name(&host, &members))?;
        if self.member.is_none() && !members.contains_key(&name) {
            name = self.listed_in_any_case(&host, &members).unwrap_or(name);
        }

        if !members.contains_key(&name) {
            if self.member.is_none() {
                let names = Vec::from_iter(members.into_keys()).join(", ");
                return Err(format!(
                    "this node is called {name}, which is not one of `voters` ({names}): correct \
                     the host name or set `name`; further hosts join with `token_file`"
                ));
            }
            let address = self.remembered(&cluster, &name).1.unwrap_or(format!("{name}:{PORT}"));
            members.insert(name.clone(), Seed { address, role: MemberRole::Learner });
        }

        let listen = self.listen.or_else(|| default_listen(&members[&name].address));
        Ok(NodeIdentity {
            cluster,
            name,
            members,
            listen: listen.unwrap_or(all_interfaces(PORT)),
            tls: self.tls,
            authority: Some(AuthorityOptions {
                directory: self.data_dir.join("ca"),
                life: CERTIFICATE_LIFE,
            }),
            declared: Some(Declared::Voter { secret_file }),
        })
    }

    fn learner(
        self,
        token_file: PathBuf,
        advertise: Option<String>,
    ) -> Result<NodeIdentity, String> {
        let cluster = match &self.member {
            Some(member) => member.cluster().to_owned(),
            None => JoinToken::load(&token_file).map_err(unusable_token)?.cluster,
        };
        let name = self.name(None)?;
        let port = advertise.as_deref().and_then(default_listen).map_or(PORT, |it| it.port());
        let listen = self.listen.unwrap_or(all_interfaces(port));
        let advertise =
            advertise.or_else(|| (!listen.ip().is_unspecified()).then(|| listen.to_string()));

        let (voters, last_address) = self.remembered(&cluster, &name);
        let address = advertise.clone().unwrap_or_else(|| {
            own_address::find(self.data_dir, last_address, &voters, listen.port())
                .unwrap_or(format!("{name}:{}", listen.port()))
        });
        let mut members = seeds(voters);
        members.insert(name.clone(), Seed { address, role: MemberRole::Learner });

        let declared = Some(Declared::Learner { token_file, advertise });
        Ok(NodeIdentity {
            cluster,
            name,
            members,
            listen,
            tls: self.tls,
            authority: None,
            declared,
        })
    }

    /// Returns the given name, or the `listed` one, or the one so far, or that of the host.
    fn name(&self, listed: Option<String>) -> Result<String, String> {
        let so_far = self.member.as_ref().map(|member| member.name().to_owned());
        let name = self.name.clone().or(listed).or(so_far.clone());
        let name = name.unwrap_or_else(|| node_name_of(&host_name()).to_owned());
        match so_far {
            Some(own) if own.eq_ignore_ascii_case(&name) => Ok(own),
            Some(other) => Err(format!(
                "this node is called {name}, but {} has the data of {other}: correct `name` or \
                 `data_dir`",
                self.data_dir.display()
            )),
            None if !is_node_name(&name) => {
                Err(format!("set `name`, because the host name {name:?} is not {NODE_NAME_RULE}"))
            }
            None => Ok(name),
        }
    }

    /// Returns the only voter that this node can be, given that host names have no case.
    fn listed_in_any_case(&self, host: &str, voters: &BTreeMap<String, Seed>) -> Option<String> {
        let host = host.to_ascii_lowercase();
        only(voters.keys().filter(|voter| match &self.name {
            Some(given) => given.eq_ignore_ascii_case(voter),
            None => is_same_host(&host, &voter.to_ascii_lowercase()),
        }))
    }

    /// Returns the addresses of the other voters, and its own, as the node has last seen them.
    fn remembered(&self, cluster: &str, name: &str) -> (BTreeMap<String, String>, Option<String>) {
        let file = MemberFile::new(cluster, name, &self.tls.cert, &self.tls.cert);
        let [mut voters, mut learners] = file.addresses();
        let own = voters.remove(name).or(learners.remove(name));
        (voters, own)
    }
}

fn seeds(voters: impl IntoIterator<Item = (String, String)>) -> BTreeMap<String, Seed> {
    let seed = |(name, address)| (name, Seed { address, role: MemberRole::Voter });
    voters.into_iter().map(seed).collect()
}

fn all_interfaces(port: u16) -> SocketAddr {
    SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), port)
}

fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Returns the only voter that has the name of this host, with or without a domain.
fn listed_name(host: &str, voters: &BTreeMap<String, Seed>) -> Option<String> {
    if voters.contains_key(host) {
        return Some(host.to_owned());
    }
    only(voters.keys().filter(|name| is_same_host(host, name)))
}

/// Returns true if two names are equal, or differ only in that one has a longer domain.
fn is_same_host(one: &str, other: &str) -> bool {
    let extends =
        |long: &str, short: &str| long.strip_prefix(short).is_some_and(|it| it.starts_with('.'));
    one == other || extends(one, other) || extends(other, one)
}

fn only<'a>(mut names: impl Iterator<Item = &'a String>) -> Option<String> {
    names.next().filter(|_| names.next().is_none()).cloned()
}

fn unusable_secret(error: PkiError) -> String {
    unusable("secret_file", "quorumd secret FILE", error)
}

fn unusable_token(error: PkiError) -> String {
    unusable("token_file", "quorumctl token create", error)
}

fn unusable(key: &str, command: &str, error: PkiError) -> String {
    let reason = match error {
        PkiError::File { path, source } if source.kind() == ErrorKind::PermissionDenied => {
            let uid = rustix::process::geteuid().as_raw();
            return format!(
                "`{key}`: user {uid} may not read {}: make that user its owner",
                path.display()
            );
        }
        PkiError::File { path, source } => format!("cannot read {}: {source}", path.display()),
        PkiError::Pem { path, expected } => format!("{} has no {expected}", path.display()),
        error => error.to_string(),
    };
    format!("`{key}` must be a file from `{command}`: {reason}")
}

#[cfg(test)]
mod tests {
    use super::{listed_name, seeds, voter};

    #[test]
    fn a_voter_is_a_name_with_an_optional_address() {
        assert_eq!(voter(" q1"), Ok(("q1".into(), "q1:7400".into())));
        assert_eq!(voter("q1=[fd00::1]:1"), Ok(("q1".into(), "[fd00::1]:1".into())));
        let long = format!("q1.{}.svc.cluster.local", "n".repeat(50));
        assert_eq!(voter(&long), Ok(("q1".into(), format!("{long}:7400"))));
        for invalid in
            ["", "q1=", "=a:1", "q1=host", "q1:7400", "q1.lan:7400", "q1=0.0.0.0:1", "a b"]
        {
            assert!(voter(invalid).is_err(), "{invalid:?}");
        }
    }

    #[test]
    fn a_host_finds_itself_with_or_without_its_domain() {
        let voters = seeds(["q1", "q2.lan", "q3.east", "q3.west"].map(|it| voter(it).unwrap()));
        for (host, name) in [
            ("q1.lan", Some("q1")),
            ("q2", Some("q2.lan")),
            ("q3.west", Some("q3.west")),
            ("q3", None),
            ("q10", None),
            ("q2.wan", None),
        ] {
            assert_eq!(listed_name(host, &voters).as_deref(), name, "{host}");
        }
    }
}
