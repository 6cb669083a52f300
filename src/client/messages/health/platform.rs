//! Adapts the remedies, which are written for systemd, to a container or a pod.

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

const POD_LOGS: &str = "kubectl logs --tail 50 POD";
const POD_STATE: &str = "kubectl describe pod POD";

/// The same for a pod. `rollout restart` would stop a healthy voter while another one is down.
const IN_POD: [(&str, &str); 8] = [
    ("apt install", "kubectl apply -k MANIFESTS"),
    ("journalctl --vacuum", "kubectl get persistentvolumeclaims"),
    ("journalctl", POD_LOGS),
    ("systemctl disable", POD_STATE),
    ("systemctl list-units", "quorumctl services"),
    ("systemctl restart", "kubectl delete pod POD"),
    ("systemctl start", POD_STATE),
    ("systemctl status", POD_LOGS),
];

/// What runs the daemons.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Platform {
    Systemd,
    Container,
    Pod,
}

impl Platform {
    /// Judges by whether `systemctl` is installed. Container engines have no common marker, and
    /// some containers run systemd.
    pub fn detect() -> Self {
        let path = env::var_os("PATH").unwrap_or_else(|| "/usr/bin:/bin".into());
        if env::split_paths(&path).any(|directory| directory.join("systemctl").exists()) {
            Self::Systemd
        } else if env::var_os("KUBERNETES_SERVICE_HOST").is_some() {
            Self::Pod
        } else {
            Self::Container
        }
    }

    /// Returns the command that does the job of `remedy` on this platform.
    pub fn adapt(self, remedy: &str) -> String {
        let table: &[(&str, &str)] = match self {
            Self::Systemd => &[],
            Self::Container => &IN_CONTAINER,
            Self::Pod => &IN_POD,
        };
        let found = table.iter().find(|(start, _)| remedy.starts_with(start));
        found.map_or(remedy, |(_, replacement)| replacement).to_owned()
    }
}
