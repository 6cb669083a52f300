//! The entry point of this folder. Checks settings against each other, adds defaults and resolves
//! relative paths.
//!
//! `file` checks each value by itself. Files that the configuration names are checked by the code
//! that opens them.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::path::Path;

use quorumd_base::{Span, limits};
use quorumd_engine::raft;
use quorumd_support::yaml::values::duration_text;
use quorumd_support::yaml::{self, ConfigError, Finding, Node, Report, Setting};

use super::declared::{self, Bootstrap, Declared};
use super::file::{self, File, HttpAuth};
use super::inline_secrets;
use super::options::{self, Config, History, Http, Limits, MemberRole, Seed, Socket, TlsFiles};
use crate::enroll::AuthorityOptions;
use crate::telemetry::LogOptions;

/// Maximum length of a socket's path in bytes: `sun_path` also needs a zero at the end (unix(7)).
const SOCKET_PATH_BYTES_MAX: usize = 107;

/// The fields of a [`Config`] that differ between the two forms of the file.
pub(super) struct NodeIdentity {
    pub cluster: String,
    pub name: String,
    pub members: BTreeMap<String, Seed>,
    pub listen: SocketAddr,
    pub tls: TlsFiles,
    pub authority: Option<AuthorityOptions>,
    pub declared: Option<Declared>,
}

/// Reads and checks the file at `path`. Returns the configuration and the warnings, in the order of
/// the file. Relative paths start at the directory of the file.
pub fn load(path: &Path) -> Result<(Config, Vec<Finding>), ConfigError> {
    yaml::load(path, read)
}

/// Does the same as [`load`] for a file whose content is `bytes`. `file` is its name in messages,
/// and relative paths start at `directory`.
pub fn parse(
    bytes: &[u8],
    file: &Path,
    directory: &Path,
) -> Result<(Config, Vec<Finding>), ConfigError> {
    yaml::parse(bytes, file, directory, read)
}

fn read(root: &Node, directory: &Path, report: &mut Report) -> Option<Config> {
    inline_secrets::refuse(root, "", report);
    if !report.errors.is_empty() {
        return None;
    }
    let content = file::read(root, report);
    assemble(content, directory, report)
}

/// Creates the configuration from the settings. Returns `None` if a required setting is missing or
/// invalid; the report then contains the error.
fn assemble(file: File, directory: &Path, report: &mut Report) -> Option<Config> {
    // All checks run before the first `?`, so that one run reports all errors.
    let data_dir = directory.join(file.data_dir.clone().or(options::DATA_DIR.into()));
    let identity = match &file.declared {
        Some(settings) => declared::identity(&file, settings, directory, &data_dir, report),
        None => identity(&file, directory, report),
    };
    let (election_timeout, heartbeat_interval) = check_raft(&file, report);
    let socket = check_socket(&file, directory, report);
    let http = check_http(&file, directory, report);
    let limits = check_limits(&file, report);

    let NodeIdentity { cluster, name, members, listen, tls, authority, declared } = identity?;
    Some(Config {
        cluster,
        listen,
        members,
        tls,
        authority,
        declared,
        bootstrap: file.declared.map_or(Bootstrap::Never, |it| it.bootstrap.or(Bootstrap::Never)),
        name,
        data_dir,
        socket,
        http,
        etcd: file.etcd_listen.given().map(|(_, listen)| *listen),
        metrics: file.metrics.listen.given().map(|(_, listen)| *listen),
        metrics_elections: file.metrics.elections,
        election_timeout,
        heartbeat_interval,
        is_witness: file.witness.clone().or(false),
        retained_entries: file.retained_entries.or(limits::LOG_RETAINED_ENTRIES_DEFAULT),
        retained_bytes: file.retained_bytes.or(limits::LOG_RETAINED_BYTES_DEFAULT),
        snapshot_rate: file.snapshot_rate.or(limits::SNAPSHOT_BYTES_PER_SECOND_DEFAULT),
        history: History {
            revisions: file.history_revisions.or(History::default().revisions),
            bytes: file.history_bytes.or(History::default().bytes),
            age: file.history_age.given().map(|(_, age)| *age),
        },
        store_bytes_max: file.store_bytes.or(limits::STORE_BYTES_MAX_DEFAULT),
        limits,
        disk_reserve_bytes: file.disk_reserve_bytes.or(options::DISK_RESERVE_BYTES),
        log: LogOptions {
            level: file.log_level.or(LogOptions::default().level),
            format: file.log_format.or(LogOptions::default().format),
        },
        access: file.access,
        agents: file.agents,
        shutdown_grace: file.shutdown_grace.or(options::SHUTDOWN_GRACE),
    })
}

/// Returns who the node is, by a file that spells it out.
fn identity(file: &File, directory: &Path, report: &mut Report) -> Option<NodeIdentity> {
    check_required(file, report);
    check_members(file, report);
    check_name(file, report);
    let authority = check_authority(file, directory, report);

    let cluster = file.cluster.given()?.1.clone();
    let name = file.name.given()?.1.clone();
    let mut members = BTreeMap::new();
    for member in &file.members.list {
        let address = member.address.given()?.1.clone();
        members.insert(member.name.clone(), Seed { address, role: member.role });
    }
    let own = &members.get(&name)?.address;
    let listen = match file.listen {
        Setting::Given(_, listen) => listen,
        Setting::Absent | Setting::Bad => default_listen(own)?,
    };

    let path = |setting: &Setting<String>, default: &str| {
        directory.join(setting.clone().or(default.into()))
    };
    let tls = TlsFiles {
        cert: path(&file.tls_cert, options::TLS_CERT),
        key: path(&file.tls_key, options::TLS_KEY),
        ca: path(&file.tls_ca, options::TLS_CA),
        renew: file.tls_renew.clone().or(false),
    };
    Some(NodeIdentity { cluster, name, members, listen, tls, authority, declared: None })
}

fn check_required(file: &File, report: &mut Report) {
    let mut missing = |what: &str| report.errors.push((file.at, what.to_owned()));
    if file.cluster == Setting::Absent {
        missing("`cluster` is missing: the name of the cluster, the same on all nodes");
    }
    if file.name == Setting::Absent {
        missing("`name` is missing: the name of this node, one of `members`");
    }
    if file.members.at.is_none() && file.members.whole {
        missing("`members` is missing: a name and an address for each member");
    }
}

fn check_members(file: &File, report: &mut Report) {
    let members = &file.members;
    for (index, member) in members.list.iter().enumerate() {
        let Some((at, address)) = member.address.given() else { continue };
        let earlier = members.list.iter().take(index);
        let duplicate = earlier
            .filter(|other| other.address.given().is_some_and(|(_, theirs)| theirs == address))
            .map(|other| &other.name)
            .next();
        if let Some(duplicate) = duplicate {
            report.errors.push((
                at,
                format!("`members.{}` has the same address as `members.{duplicate}`", member.name),
            ));
        }
    }

    if !members.whole {
        return;
    }
    let Some(at) = members.at else { return };
    let voters = members.list.iter().filter(|member| member.role == MemberRole::Voter).count();
    if voters == 0 {
        report.errors.push((at, "`members` needs at least one voter; three are usual".into()));
    } else if voters > limits::VOTERS_MAX {
        report.errors.push((
            at,
            format!(
                "`members` has {voters} voters, but the maximum is {}: make the others learners \
                 with {{address: ..., role: learner}}",
                limits::VOTERS_MAX
            ),
        ));
    } else if !file.tls_renew.clone().or(false) {
        // Not in a file of `quorumd join`, which lists the voters before this node was added.
        report.warnings.extend(even_voters(voters).map(|warning| (at, warning)));
    }
}

/// Returns a warning if this positive number is even.
pub(super) fn even_voters(voters: usize) -> Option<String> {
    let fewer = voters - 1;
    voters.is_multiple_of(2).then(|| {
        format!(
            "{voters} voters tolerate no more failures than {fewer}: use an odd number of voters"
        )
    })
}

fn check_name(file: &File, report: &mut Report) {
    let Some((at, name)) = file.name.given() else { return };
    if file.members.at.is_none() || file.members.list.iter().any(|member| &member.name == name) {
        return;
    }
    let names: Vec<_> = file.members.list.iter().map(|member| member.name.as_str()).collect();
    let message =
        format!("`name` must be one of `members` ({}); found \"{name}\"", names.join(", "));
    report.errors.push((at, message));
}

fn check_raft(file: &File, report: &mut Report) -> (Span, Span) {
    let defaults = raft::Options::default();
    let heartbeat_interval = file.heartbeat_interval.clone().or(defaults.heartbeat_interval);
    let fitting = defaults.election_timeout.max(heartbeat_interval.times(4));
    let election_timeout = file.election_timeout.clone().or(fitting);

    let at = file.heartbeat_interval.given().map(|(at, _)| at);
    let at = at.or(file.election_timeout.given().map(|(at, _)| at));
    let both_valid =
        file.heartbeat_interval != Setting::Bad && file.election_timeout != Setting::Bad;
    if let Some(at) = at
        && both_valid
        && heartbeat_interval > election_timeout.divided_by(3)
    {
        report.errors.push((
            at,
            format!(
                "`raft.heartbeat_interval` ({}) must be at most a third of \
                 `raft.election_timeout` ({}), or one lost message starts an election",
                duration_text(heartbeat_interval),
                duration_text(election_timeout)
            ),
        ));
    }
    (election_timeout, heartbeat_interval)
}

fn check_socket(file: &File, directory: &Path, report: &mut Report) -> Socket {
    let path = directory.join(file.socket_path.clone().or(options::SOCKET_PATH.into()));
    let bytes = path.as_os_str().len();
    if let Some((at, _)) = file.socket_path.given()
        && bytes > SOCKET_PATH_BYTES_MAX
    {
        report.errors.push((
            at,
            format!(
                "`socket.path` is {} with {bytes} bytes, but the system allows only \
                 {SOCKET_PATH_BYTES_MAX}: use a shorter path",
                path.display()
            ),
        ));
    }
    let mode = file.socket_mode.clone().or(options::SOCKET_MODE);
    if let Some((at, _)) = file.socket_mode.given().filter(|(_, mode)| *mode & 0o007 != 0) {
        report.warnings.push((
            at,
            "`socket.mode` lets every user of this host connect and read the status".into(),
        ));
    }
    Socket { path, mode, group: file.socket_group.given().map(|(_, group)| group.clone()) }
}

fn check_http(file: &File, directory: &Path, report: &mut Report) -> Option<Http> {
    let at = file.http?;
    let is_by_user = matches!(file.http_auth, Setting::Given(_, HttpAuth::User));
    let needs_token = !is_by_user && file.http_auth != Setting::Bad;
    let has_listen = file.http_listen != Setting::Absent;
    let has_token_file = file.http_token_file != Setting::Absent;

    if !has_listen && (has_token_file || is_by_user) {
        report.errors.push((at, "`http.listen` is missing: a loopback address".into()));
    }
    if has_listen && needs_token && !has_token_file {
        let message = "`http.token_file` is missing: any user and any web page on this host can \
                       reach a loopback port, so callers must send a token, unless `http.auth` is \
                       \"user\"";
        report.errors.push((at, message.into()));
    }
    if is_by_user && let Some((at, _)) = file.http_token_file.given() {
        let message = "`http.auth: user` checks no token: remove `http.token_file`";
        report.errors.push((at, message.into()));
    }

    let (_, listen) = file.http_listen.given()?;
    if is_by_user {
        return Some(Http { listen: *listen, token_file: None });
    }
    let (_, token_file) = file.http_token_file.given()?;
    Some(Http { listen: *listen, token_file: Some(directory.join(token_file)) })
}

fn check_authority(file: &File, directory: &Path, report: &mut Report) -> Option<AuthorityOptions> {
    if let Some((at, true)) = file.tls_renew.given()
        && file.tls_cert.given().map(|(_, path)| path) != file.tls_key.given().map(|(_, path)| path)
    {
        report.errors.push((
            at,
            "`tls.renew: auto` needs the same file for `tls.cert` and `tls.key`, so that both are \
             replaced at once"
                .into(),
        ));
    }
    let at = file.ca?;
    if file.ca_dir == Setting::Absent {
        report.errors.push((at, "`ca.dir` is missing: the directory of ca.pem and ca.key".into()));
    }
    let (_, dir) = file.ca_dir.given()?;
    let life = file.certificate_life.clone().or(options::CERTIFICATE_LIFE);
    Some(AuthorityOptions { directory: directory.join(dir), life })
}

fn check_limits(file: &File, report: &mut Report) -> Limits {
    let defaults = Limits::default();
    let given = |setting: &Setting<u64>, default: usize| {
        setting.given().and_then(|(_, value)| usize::try_from(*value).ok()).unwrap_or(default)
    };
    let limits = Limits {
        key_bytes: given(&file.limits.key_bytes, defaults.key_bytes),
        value_bytes: given(&file.limits.value_bytes, defaults.value_bytes),
        request_bytes: given(&file.limits.request_bytes, defaults.request_bytes),
        txn_operations: given(&file.limits.txn_operations, defaults.txn_operations),
        connections: given(&file.limits.connections, defaults.connections),
    };

    let either = file.limits.request_bytes.given().or(file.limits.value_bytes.given());
    if let Some((at, _)) = either
        && limits.request_bytes < limits.value_bytes
    {
        report.errors.push((
            at,
            format!(
                "`limits.request_bytes` ({}) must not be below `limits.value_bytes` ({}): a \
                 request contains the whole value",
                limits.request_bytes, limits.value_bytes
            ),
        ));
    }
    limits
}

/// Returns the address `own` if it is an IP address. If it is a host name, returns its port on all
/// interfaces.
pub(super) fn default_listen(own: &str) -> Option<SocketAddr> {
    own.parse().ok().or_else(|| {
        let (_, port) = own.rsplit_once(':')?;
        Some(SocketAddr::new(IpAddr::V6(Ipv6Addr::UNSPECIFIED), port.parse().ok()?))
    })
}
