//! Installs the packages for Go and Node outside the repository, with the commands of their
//! READMEs and without a network, and runs the first example of each.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::api::node;
use crate::manual::group::run;
use crate::support::harness::{Cluster, Options, has, repository};

/// Git takes this URL for the folder `origin`, and refuses all protocols that reach a network.
const URL: &str = "git.example.com/infra/quorumd.git";

/// Returns the first code block of a language in a package's README.
fn first_block(package: &str, language: &str) -> String {
    let readme = fs::read_to_string(repository(&format!("clients/{package}/README.md"))).unwrap();
    let (_, rest) = readme.split_once(&format!("```{language}\n")).expect("a code block");
    rest.split_once("```").unwrap().0.to_owned()
}

/// Returns a shell for a user who has only the files in `home`.
fn shell(home: &Path, script: &str) -> Command {
    let mut bash = Command::new("bash");
    bash.args(["-euc", script]).current_dir(home).env_clear();
    bash.env("PATH", std::env::var_os("PATH").unwrap()).env("HOME", home);
    bash
}

fn assert_deploys(example: &mut Command) {
    let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let said = run(example.env("QUORUMD_SOCKET", cluster.socket(0)));

    let token = said.trim().strip_prefix("deploying with token ").expect(&said);
    let lock = cluster.nodes[0].get("/v1/locks/deploy").expect(200).text();
    assert!(lock.contains(&format!("\"token\":{token},")), "{token} has never held {lock}");
    assert_eq!(cluster.nodes[0].get("/v1/kv/app/color").expect(200).text(), "blue");
}

#[test]
fn npm_installs_the_packed_file() {
    let Some(built) = node::built().filter(|_| has(&["npm"])) else { return };
    let home = tempfile::tempdir().unwrap();
    let packed = concat!("quorumd-", env!("CARGO_PKG_VERSION"), ".tgz");
    fs::copy(built.join(packed), home.path().join(packed)).unwrap();
    fs::write(home.path().join("package.json"), "{}").unwrap();
    fs::write(home.path().join("deploy.mjs"), first_block("node", "js")).unwrap();

    run(shell(home.path(), &first_block("node", "sh")).env("npm_config_offline", "true"));
    assert_deploys(&mut shell(home.path(), "node deploy.mjs"));
}

#[test]
fn go_installs_the_package_from_a_git_url() {
    if !has(&["git", "go"]) {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let publish = format!(
        r#"git config --global protocol.allow never
        git config --global protocol.file.allow always
        git config --global "url.file://$PWD/origin.insteadOf" https://{URL}
        git config --global --add "url.file://$PWD/origin.insteadOf" https://{without_suffix}
        mkdir -p origin/clients shop
        cp -r "$PACKAGE" origin/clients
        cd origin
        git init --initial-branch=main
        git add --all
        git -c user.name=test -c user.email=test@localhost commit --message Release"#,
        without_suffix = URL.trim_end_matches(".git"),
    );
    run(shell(home.path(), &publish).env("PACKAGE", repository("clients/go")));
    fs::write(home.path().join("shop/main.go"), first_block("go", "go")).unwrap();

    let commands = first_block("go", "sh").replace("REPOSITORY", URL);
    let script = format!("cd shop\ngo mod init shop\n{commands}\ngo build");
    // Without `-modcacherw`, an ordinary user could not delete the downloaded module.
    let settings = [("GOPRIVATE", "*"), ("GOPROXY", "off"), ("GOFLAGS", "-modcacherw")];
    run(shell(home.path(), &script).envs(settings));
    assert_deploys(&mut shell(home.path(), "shop/shop"));
}
