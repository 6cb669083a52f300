//! Adapts the remedies, which are written for systemd, to a container or a pod.

use std::env;

const LOGS: &str = "docker logs --tail 50 CONTAINER";
const POD_LOGS: &str = "kubectl logs --tail 50 POD";
const POD_STATE: &str = "kubectl describe pod POD";

/// How a remedy begins, and what replaces it in a container and in a pod.
const REPLACEMENTS: [(&str, &str, &str); 8] = [
    ("apt install", "docker load --input IMAGE_FILE", "kubectl apply -k MANIFESTS"),
    ("journalctl --vacuum", "docker system df", "kubectl get persistentvolumeclaims"),
    ("journalctl", LOGS, POD_LOGS),
    ("systemctl disable", "docker stop CONTAINER", POD_STATE),
    ("systemctl list-units", "quorumctl services", "quorumctl services"),
    // `rollout restart` would stop a healthy voter while another one is down.
    ("systemctl restart", "docker restart CONTAINER", "kubectl delete pod POD"),
    ("systemctl start", "docker start CONTAINER", POD_STATE),
    ("systemctl status", LOGS, POD_LOGS),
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
        let found = REPLACEMENTS.into_iter().find(|(start, ..)| remedy.starts_with(start));
        match (self, found) {
            (Self::Systemd, _) | (_, None) => remedy.to_owned(),
            (Self::Container, Some((_, command, _))) | (Self::Pod, Some((_, _, command))) => {
                command.to_owned()
            }
        }
    }
}
