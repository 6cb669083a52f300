//! Adapts the remedies, which are written for systemd, to a container.

use std::env;

const LOGS: &str = "docker logs --tail 50 CONTAINER";

/// How a remedy begins, and what replaces it in a container.
const IN_CONTAINER: [(&str, &str); 8] = [
    ("apt install", "docker load --input IMAGE_FILE"),
    ("journalctl --vacuum", "docker system df"),
    ("journalctl", LOGS),
    ("systemctl disable", "docker stop CONTAINER"),
    ("systemctl list-units", "quorumctl services"),
    ("systemctl restart", "docker restart CONTAINER"),
    ("systemctl start", "docker start CONTAINER"),
    ("systemctl status", LOGS),
];

/// What runs the daemons.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Platform {
    Systemd,
    Container,
}

impl Platform {
    /// Judges by whether `systemctl` is installed. Container engines have no common marker, and
    /// some containers run systemd.
    pub fn detect() -> Self {
        let path = env::var_os("PATH").unwrap_or_else(|| "/usr/bin:/bin".into());
        if env::split_paths(&path).any(|directory| directory.join("systemctl").exists()) {
            Self::Systemd
        } else {
            Self::Container
        }
    }

    /// Returns the command that does the job of `remedy` on this platform.
    pub fn adapt(self, remedy: &str) -> String {
        match IN_CONTAINER.iter().find(|(start, _)| remedy.starts_with(start)) {
            Some((_, replacement)) if self == Self::Container => (*replacement).to_owned(),
            _ => remedy.to_owned(),
        }
    }
}
