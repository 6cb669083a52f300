//! Reloads the files of a running daemon, and applies either all changes or none.
//!
//! The files are checked as at the start (`check`, `config/`, `pki/`). `peer/` decides what happens
//! to connections that use old certificates.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use quorumd_base::log;
use quorumd_client::messages::ReloadAnswer;
use quorumd_support::file_watch::FileWatch;
use quorumd_support::os::read_small_file;
use quorumd_support::systemd::{NotifyState, notify};
use ring::digest::{SHA256, digest};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use super::files::access;
use super::files::check::{self, CheckedFiles};
use super::files::run_options::{GENERATED, Source};
use crate::api::{self, ReloadRequest};
use crate::config::Config;
use crate::enroll::EnrollOptions;
use crate::host::{AccessRules, Host, check_open_files};
use crate::pki::{Credentials, LiveTls};
use crate::telemetry::LogControl;

/// Time between two checks of files that cannot be watched.
const POLL_INTERVAL: Duration = Duration::from_secs(60);

/// The configuration in force and the files that it came from.
///
/// Invariant: configuration, certificates and token come from one reading, in which all files were
/// valid.
pub(super) struct Reloader {
    path: PathBuf,
    /// Set if the file stands for options.
    advice_on_edits: Option<String>,
    config: Config,
    tls: LiveTls,
    log: LogControl,
    options: watch::Sender<api::Options>,
    enroll_options: watch::Sender<Arc<EnrollOptions>>,
    token: watch::Sender<String>,
    hangup: Signal,
    /// The reason why the current files are not in force. `None` if they are.
    refused: watch::Sender<Option<String>>,
    /// The contents of the files at the last check.
    checked_contents: Option<Contents>,
    /// The urgency with which the expiry of each certificate was last reported.
    reported_urgency: BTreeMap<(String, SystemTime), u8>,
}

/// For each file, the digest of its contents, or the error that occurred when it was read.
type Contents = Vec<Result<Vec<u8>, io::ErrorKind>>;

/// The reason for checking the files again.
enum Cause {
    Caller(ReloadRequest),
    Files,
    Signal,
}

/// Whether somebody has said that the files are complete.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Intent {
    Requested,
    /// The files have merely changed, and may be half written.
    Unknown,
}

impl Reloader {
    /// Creates the state of a daemon that was started with these values. From now on SIGHUP does
    /// not end the process. A SIGHUP that arrives before [`run`](Self::run) is called is handled
    /// there. Needs a running tokio runtime.
    pub fn new(
        source: Source,
        mut config: Config,
        token: Option<String>,
        tls: LiveTls,
        log: LogControl,
    ) -> io::Result<Self> {
        let advice_on_edits = source.advice_on_edits();
        let path = source.path;
        access::keep_closed(&mut config);
        access::remember(&config);
        log_file_warnings(&config, &path, &tls.credentials());
        log_lost_rights(&config);
        let options = watch::Sender::new(config.api_options());
        let enroll_options = watch::Sender::new(Arc::new(check::enroll_options(&config, &path)));
        Ok(Self {
            path,
            advice_on_edits,
            config,
            tls,
            log,
            options,
            enroll_options,
            token: watch::Sender::new(token.unwrap_or_default()),
            hangup: signal(SignalKind::hangup())?,
            refused: watch::Sender::new(None),
            checked_contents: None,
            reported_urgency: BTreeMap::new(),
        })
    }

    /// Returns the configuration in force.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Returns a receiver for the limits of the local API, which a reload may change.
    pub fn options(&self) -> watch::Receiver<api::Options> {
        self.options.subscribe()
    }

    /// Returns a receiver for the paths of certificates and keys, which a reload may change.
    pub fn enroll_options(&self) -> watch::Receiver<Arc<EnrollOptions>> {
        self.enroll_options.subscribe()
    }

    /// Returns a receiver for the token of the loopback port, which a reload may change.
    pub fn token(&self) -> watch::Receiver<String> {
        self.token.subscribe()
    }

    /// Returns a receiver for the reason why the current files are not in force.
    pub fn refused(&self) -> watch::Receiver<Option<String>> {
        self.refused.subscribe()
    }

    /// Reloads the files whenever they change or somebody requests it. Runs until it is dropped.
    pub async fn run(
        &mut self,
        host: &Host,
        mut requests: mpsc::Receiver<ReloadRequest>,
    ) -> Infallible {
        let mut watched = self.paths();
        let mut watch = self.watch();
        loop {
            // The files may have changed since the start read them.
            self.reload_if_changed(host).await;
            if watched != self.paths() {
                (watched, watch) = (self.paths(), self.watch());
                continue;
            }

            self.log_expiries();
            let cause = tokio::select! {
                _ = self.hangup.recv() => Cause::Signal,
                Some(request) = requests.recv() => Cause::Caller(request),
                () = changed(watch.as_mut()) => Cause::Files,
            };
            match cause {
                Cause::Files => {}
                Cause::Signal => {
                    // The log already contains the result.
                    let _ = self.reload(host).await;
                }
                Cause::Caller(request) => {
                    let changed = self.reload(host).await;
                    // The file has usually been applied before, so these do not depend on a change.
                    let warnings = access::options(&self.config).lost_rights();
                    // The caller may have left.
                    let _ = request.send(changed.map(|it| ReloadAnswer::new(it, warnings)));
                }
            }
        }
    }

    fn watch(&self) -> Option<FileWatch> {
        let watch = FileWatch::new(&self.paths());
        if let Err(error) = &watch {
            log::warn!(
                %error,
                "cannot watch the configuration and the certificates for changes: checking them \
                 once a minute"
            );
        }
        watch.ok()
    }

    /// Returns the paths of the files whose changes cause a reload.
    fn paths(&self) -> Vec<PathBuf> {
        let tls = &self.config.tls;
        let mut paths = vec![self.path.clone(), tls.cert.clone(), tls.key.clone(), tls.ca.clone()];
        paths.extend(self.config.token_file().map(Path::to_owned));
        // This one never changes, and a watch of its directory would wake up at each write.
        paths.retain(|path| *path != self.config.data_dir.join(GENERATED));
        paths
    }

    /// Reloads the files if they have changed since the last check. Also does so if they were
    /// refused then, because a certificate may have become valid since.
    async fn reload_if_changed(&mut self, host: &Host) {
        let paths = self.paths();
        let contents = blocking(move || contents(&paths)).await;
        if self.refused.borrow().is_none()
            && contents.is_some()
            && contents == self.checked_contents
        {
            return;
        }
        self.checked_contents = contents;
        // Do not log the same reasons again.
        let before = self.refused.borrow().clone();
        match self.check_and_apply(host, Intent::Unknown).await {
            Err(reasons) if before.as_ref() == Some(&reasons) => {
                log::debug!(reasons, "the files are still invalid");
            }
            result => self.report(&result, before.is_some()),
        }
    }

    /// Reloads the files because somebody requested it.
    async fn reload(&mut self, host: &Host) -> Result<Vec<String>, String> {
        // A unit of `Type=notify-reload` waits for this message, and then for `Ready`.
        if let Ok(now) = NotifyState::monotonic_usec_now() {
            notify(&[NotifyState::Reloading, now]);
        }
        let paths = self.paths();
        self.checked_contents = blocking(move || contents(&paths)).await;
        let before = self.refused.borrow().is_some();
        let result = self.check_and_apply(host, Intent::Requested).await;
        self.report(&result, before);
        if result.as_ref().is_ok_and(Vec::is_empty) && !before {
            log::info!("reloaded: nothing has changed");
        }
        notify(&[NotifyState::Ready]);
        result
    }

    /// Logs a result before the status shows it, so that the log explains every status.
    fn report(&self, result: &Result<Vec<String>, String>, refused_before: bool) {
        match result {
            Err(reasons) => {
                log::warn!(reasons, "configuration not reloaded, still using the previous one");
            }
            Ok(changed) if !changed.is_empty() => {
                log::info!(changed = changed.join(", "), "reloaded");
            }
            Ok(_) if refused_before => log::info!("all configuration files are valid again"),
            Ok(_) => {}
        }
        self.refused.send_replace(result.as_ref().err().cloned());
    }

    /// Checks the files and applies them.
    async fn check_and_apply(
        &mut self,
        host: &Host,
        intent: Intent,
    ) -> Result<Vec<String>, String> {
        let path = self.path.clone();
        let checked_files = blocking(move || check::check_files(&path)).await;
        if !matches!(checked_files, Some(Ok(_))) {
            host.set_awaiting_restart(Vec::new());
        }
        match checked_files {
            None => Err("a bug prevented the check of the files: see the log".to_owned()),
            Some(Err(failure)) => Err(format!("{:#}", failure.error)),
            Some(Ok(checked_files)) => {
                let changed = self.apply(host, checked_files, intent)?;
                let config = self.config.clone();
                blocking(move || access::remember(&config)).await;
                Ok(changed)
            }
        }
    }

    /// Applies the new files. Changes nothing if it returns an error.
    fn apply(
        &mut self,
        host: &Host,
        checked_files: CheckedFiles,
        intent: Intent,
    ) -> Result<Vec<String>, String> {
        let CheckedFiles { config, credentials, token, .. } = checked_files;

        let awaiting_restart = needs_restart(&self.config, &config);
        let mut errors = self.restart_errors(&awaiting_restart);
        errors.extend(self.tls.accepts(&credentials).err().map(|error| error.to_string()));

        // A half-written file must not open the store.
        if self.config.access.is_some() && config.access.is_none() && intent == Intent::Unknown {
            let gone = "`access` is gone, which lets the group of the socket use all keys: run \
                        `quorumctl reload` if that is intended";
            errors.push(gone.to_owned());
        }

        // A daemon may have started with a certificate that is not valid, but never changes to one.
        let dates = |it: &Credentials| (it.not_before(), it.not_after());
        if dates(&credentials) != dates(&self.tls.credentials()) {
            errors.extend(credentials.check_dates(&config.tls.cert).err().map(|it| it.to_string()));
        }

        // The daemon starts with a limit that is too high, which must not block other changes.
        if config.limits.connections > self.config.limits.connections {
            errors.extend(check_open_files(config.limits.connections).err());
        }

        let restart_helps = errors.len() == awaiting_restart.len();
        host.set_awaiting_restart(if restart_helps { awaiting_restart } else { Vec::new() });
        if !errors.is_empty() {
            return Err(errors.join("\n"));
        }

        let mut changed = changed_settings(&self.config, &config);
        if let Some(advice) = self.advice_on_edits.as_ref().filter(|_| !changed.is_empty()) {
            log::warn!("{advice}");
        }
        if self.tls.differ(&credentials) {
            self.tls.replace(&credentials).map_err(|error| error.to_string())?;
            changed.push("certificates".to_owned());
            log_file_warnings(&config, &self.path, &credentials);
        }
        if let Some(token) = token
            && *self.token.borrow() != token
        {
            self.token.send_replace(token);
            changed.push("token of the loopback port".to_owned());
        }

        if !self.log.set_level(config.log.level) && self.config.log != config.log {
            log::warn!("`log.level` has no effect, because QUORUMD_LOG is set");
        }
        self.options.send_replace(config.api_options());
        self.enroll_options.send_replace(Arc::new(check::enroll_options(&config, &self.path)));
        let rules = AccessRules::new(&access::options(&config)).with_agents(&config.agents.rules);
        host.set_access(rules);
        if self.config.access != config.access {
            log_lost_rights(&config);
        }

        self.config = config;
        Ok(changed)
    }

    /// Returns an error for each setting, and one more if a plain restart would erase the changes.
    fn restart_errors(&self, settings: &[&str]) -> Vec<String> {
        let errors = settings.iter().map(|setting| {
            format!("`{setting}` has changed: restart the daemon, or restore the previous value")
        });
        errors.chain(self.advice_on_edits.clone().filter(|_| !settings.is_empty())).collect()
    }

    /// Logs certificates that expire soon: once within 30 days, once within 7 days and once within
    /// 1 day.
    fn log_expiries(&mut self) {
        let now = SystemTime::now();
        for expiry in self.tls.expiries().iter() {
            let urgency = expiry.urgency(now);
            let key = (expiry.subject.clone(), expiry.not_after);
            if urgency > self.reported_urgency.get(&key).copied().unwrap_or(0) {
                self.reported_urgency.insert(key, urgency);
                if urgency >= 3 {
                    log::error!("{expiry}");
                } else {
                    log::warn!("{expiry}");
                }
            }
        }
        let in_force: Vec<SystemTime> =
            self.tls.expiries().iter().map(|expiry| expiry.not_after).collect();
        self.reported_urgency.retain(|(_, not_after), _| in_force.contains(not_after));
    }
}

fn log_lost_rights(config: &Config) {
    for warning in access::options(config).lost_rights() {
        log::warn!("{warning}");
    }
}

fn log_file_warnings(config: &Config, path: &Path, credentials: &Credentials) {
    for warning in check::file_warnings(config, path, credentials) {
        log::warn!("{warning}");
    }
}

/// Waits until the files may have changed.
async fn changed(watch: Option<&mut FileWatch>) {
    match watch {
        Some(watch) => watch.changed().await,
        None => sleep(POLL_INTERVAL).await,
    }
}

/// Runs a function that reads files on a thread for blocking work. Returns `None` if it panicked;
/// the panic is in the log.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    tokio::task::spawn_blocking(work).await.ok()
}

fn contents(paths: &[PathBuf]) -> Contents {
    let content = |path: &PathBuf| match read_small_file(path) {
        Ok(content) => Ok(digest(&SHA256, &content).as_ref().to_vec()),
        Err(error) => Err(error.kind()),
    };
    paths.iter().map(content).collect()
}

/// Returns the settings that differ and are read only at the start.
fn needs_restart(old: &Config, new: &Config) -> Vec<&'static str> {
    let http = |config: &Config| config.http.as_ref().map(|http| http.listen);
    let is_by_user = |config: &Config| config.http.is_some() && config.token_file().is_none();
    let named = [
        ("cluster", old.cluster != new.cluster),
        ("name", old.name != new.name),
        ("listen", old.listen != new.listen),
        ("secret_file", old.secret_file() != new.secret_file()),
        ("data_dir", old.data_dir != new.data_dir),
        ("socket.path", old.socket.path != new.socket.path),
        ("socket.mode", old.socket.mode != new.socket.mode),
        ("socket.group", old.socket.group != new.socket.group),
        ("http.listen", http(old) != http(new)),
        ("http.auth", is_by_user(old) != is_by_user(new)),
        ("agents.listen", old.agents.listen != new.agents.listen),
        ("etcd.listen", old.etcd != new.etcd),
        ("metrics.listen", old.metrics != new.metrics),
        ("raft.election_timeout", old.election_timeout != new.election_timeout),
        ("raft.witness", old.is_witness != new.is_witness),
        ("raft.heartbeat_interval", old.heartbeat_interval != new.heartbeat_interval),
        ("raft.retained_entries", old.retained_entries != new.retained_entries),
        ("raft.retained_bytes", old.retained_bytes != new.retained_bytes),
        ("raft.snapshot_rate", old.snapshot_rate != new.snapshot_rate),
        ("history", old.history != new.history),
        ("quota.store_bytes", old.store_bytes_max != new.store_bytes_max),
        ("disk.reserve_bytes", old.disk_reserve_bytes != new.disk_reserve_bytes),
        ("log.format", old.log.format != new.log.format),
    ];

    let mut changed: Vec<&'static str> =
        named.into_iter().filter(|(_, differs)| *differs).map(|(name, _)| name).collect();
    // A setting that is in neither list also needs a restart.
    if changed.is_empty() && with_reloadable_settings(old, new) != *new {
        changed.push("another setting");
    }
    changed
}

/// Returns `old` with all settings of `new` that may change while the daemon runs.
fn with_reloadable_settings(old: &Config, new: &Config) -> Config {
    let mut config = old.clone();
    // After the first boot, `members` only has hints for dialing, so any list is acceptable.
    config.members.clone_from(&new.members);
    config.bootstrap = new.bootstrap;
    config.tls.clone_from(&new.tls);
    config.authority.clone_from(&new.authority);
    config.http.clone_from(&new.http);
    config.metrics_elections.clone_from(&new.metrics_elections);
    config.access.clone_from(&new.access);
    config.agents.rules.clone_from(&new.agents.rules);
    config.limits.clone_from(&new.limits);
    config.log.level = new.log.level;
    config.shutdown_grace = new.shutdown_grace;
    config
}

/// Returns the settings that differ and may change while the daemon runs.
fn changed_settings(old: &Config, new: &Config) -> Vec<String> {
    [
        ("access", old.access_options() != new.access_options()),
        ("agents.rules", old.agents.rules != new.agents.rules),
        ("bootstrap", old.bootstrap != new.bootstrap),
        ("ca", old.authority != new.authority),
        ("tls", old.tls != new.tls),
        ("http.token_file", old.token_file() != new.token_file()),
        ("limits", old.limits != new.limits),
        ("log.level", old.log.level != new.log.level),
        ("members", old.members != new.members),
        ("metrics.elections", old.metrics_elections != new.metrics_elections),
        ("shutdown_grace", old.shutdown_grace != new.shutdown_grace),
    ]
    .into_iter()
    .filter(|(_, differs)| *differs)
    .map(|(name, _)| name.to_owned())
    .collect()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::{changed_settings, needs_restart};
    use crate::config::{Config, parse};

    fn config(more: &str) -> Config {
        let text = format!("name: n1\ncluster: c\nmembers: {{n1: '10.0.0.1:1'}}\n{more}");
        let file = Path::new("/etc/quorumd/quorumd.yaml");
        parse(text.as_bytes(), file, Path::new("/etc/quorumd")).expect("it is valid").0
    }

    #[test]
    fn each_setting_is_reloaded_or_needs_a_restart() {
        let old = config("");
        assert!(needs_restart(&old, &old).is_empty() && changed_settings(&old, &old).is_empty());
        for (more, restart, changed) in [
            ("data_dir: /elsewhere", vec!["data_dir"], vec![]),
            ("socket: {path: /run/other}", vec!["socket.path"], vec![]),
            ("socket: {mode: '0600'}", vec!["socket.mode"], vec![]),
            ("http: {listen: '127.0.0.1:1', token_file: /t}", vec!["http.listen"], vec![]),
            ("etcd: {listen: '127.0.0.1:1'}", vec!["etcd.listen"], vec![]),
            ("metrics: {listen: '127.0.0.1:1'}", vec!["metrics.listen"], vec![]),
            ("raft: {election_timeout: 3s}", vec!["raft.election_timeout"], vec![]),
            ("history: {revisions: 7}", vec!["history"], vec![]),
            ("quota: {store_bytes: 1MiB}", vec!["quota.store_bytes"], vec![]),
            ("disk: {reserve_bytes: 1MiB}", vec!["disk.reserve_bytes"], vec![]),
            ("log: {format: json}", vec!["log.format"], vec![]),
            ("log: {level: debug}", vec![], vec!["log.level"]),
            ("limits: {connections: 3}", vec![], vec!["limits"]),
            ("shutdown_grace: 1s", vec![], vec!["shutdown_grace"]),
            ("ca: {dir: ca}", vec![], vec!["ca"]),
            ("tls: {cert: /new}", vec![], vec!["tls"]),
        ] {
            let new = config(more);
            assert_eq!(needs_restart(&old, &new), restart, "{more}");
            let found = changed_settings(&old, &new);
            let found: Vec<&str> = found.iter().map(String::as_str).collect();
            let found: Vec<&str> =
                found.into_iter().filter(|name| *name != "http.token_file").collect();
            assert_eq!(found, changed, "{more}");
        }
    }

    #[test]
    fn another_kind_of_authentication_needs_a_restart() {
        let by_token = config("http: {listen: '127.0.0.1:1', token_file: /t}");
        let by_user = config("http: {listen: '127.0.0.1:1', auth: user}");
        assert_eq!(needs_restart(&by_token, &by_user), ["http.auth"]);
        assert_eq!(needs_restart(&by_user, &by_token), ["http.auth"]);
    }

    #[test]
    fn unlisted_settings_need_a_restart() {
        let old = config("");
        let mut new = old.clone();
        new.members.clear();
        assert!(needs_restart(&old, &new).is_empty(), "members are only hints");
        assert_eq!(changed_settings(&old, &new), ["members"]);
        assert_ne!(
            super::with_reloadable_settings(&old, &config("data_dir: /x")),
            config("data_dir: /x")
        );
    }
}
