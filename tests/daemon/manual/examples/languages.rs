//! Builds and starts the examples that exist in several languages. Each is named by its Java class.

use std::path::PathBuf;
use std::process::Command;

use super::example;
use crate::manual::group::{Group, run};
use crate::support::harness::{Cluster, Port};
use crate::support::sidecar::add_loopback_port;

/// The languages, as file name extensions.
pub const LANGUAGES: [&str; 3] = ["java", "sh", "py"];
pub const PROGRAMS: &[&str] = &["bash", "curl", "jq", "python3", "javac", "java"];

fn source(class: &str, language: &str) -> PathBuf {
    let name = class.to_lowercase();
    let stem = if language == "java" { class } else { &name };
    example(&format!("{name}/{stem}.{language}"))
}

/// Compiles examples into the cluster's directory, and configures `port` on its first node.
pub fn prepare(cluster: &mut Cluster, port: &Port, classes: &[&str]) {
    for language in LANGUAGES {
        compile(cluster, classes, language);
    }
    add_loopback_port(&mut cluster.nodes[0], port);
}

/// Compiles examples into the cluster's directory, if their language needs that.
pub fn compile(cluster: &Cluster, classes: &[&str], language: &str) {
    let built = cluster.directory.path();
    if language == "java" {
        let uses_socket = matches!(classes, ["Consumer" | "Leader"]);
        let release = if uses_socket { "--release=17" } else { "--release=11" };
        let mut javac = Command::new("javac");
        javac.args(["-J-XX:TieredStopAtLevel=1", release, "-Xlint", "-Werror", "-d", "."]);
        run(javac.args(classes.iter().map(|class| source(class, "java"))).current_dir(built));
    }
}

/// Returns the command that runs an example against `node`, or against `port` for Java.
pub fn command(
    cluster: &Cluster,
    node: usize,
    port: &Port,
    class: &str,
    language: &str,
) -> Command {
    let mut command = on_socket(cluster, node, class, language);
    if language == "java" {
        command.arg(format!("http://{}", port.address));
    }
    command
}

/// Returns the command that runs an example against the socket of `node`.
pub fn on_socket(cluster: &Cluster, node: usize, class: &str, language: &str) -> Command {
    let built = cluster.directory.path();
    let script = |interpreter| {
        let mut command = Command::new(interpreter);
        command.arg(source(class, language));
        command
    };
    let mut command = match language {
        "sh" => script("bash"),
        "py" => script("python3"),
        _ => {
            let mut java = Command::new("java");
            java.args(["-XX:TieredStopAtLevel=1", "-XX:-UsePerfData", "-cp", ".", class]);
            java
        }
    };
    command.env("QUORUMD_SOCKET", cluster.socket(node)).current_dir(built);
    command
}

/// Sends SIGTERM to an example, and checks that it exits in order.
pub fn terminate(group: &mut Group, language: &str) {
    let status = if language == "java" { 143 } else { 0 };
    assert_eq!(group.terminate().code(), Some(status), "{language}");
}
