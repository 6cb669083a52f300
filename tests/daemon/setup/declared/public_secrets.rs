//! Tests secrets and join tokens that all users of a host can read.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use super::{AUTO, Fleet, command_for, ctl, expect, until_doctor_says};
use crate::setup::join::hosts::{problem, until_problem};
use crate::support::harness::{has, in_namespaces, quorumd, report_skipped};

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

/// Returns a voter that has not started, and whose secret is public.
fn with_public_secret() -> Option<Fleet> {
    let fleet = Fleet::prepare(1);
    set_mode(fleet.directory.path(), 0o755);
    set_mode(&fleet.file("secret"), 0o644);
    let is_open = |it: &Path| it.metadata().unwrap().permissions().mode() & 0o001 != 0;
    if !fleet.directory.path().ancestors().all(is_open) {
        report_skipped("other users cannot enter the temporary directory");
        return None;
    }
    Some(fleet)
}

#[test]
fn only_a_voter_without_data_refuses_a_public_secret() {
    let Some(mut fleet) = with_public_secret() else { return };
    let (secret, config) = (fleet.file("secret"), fleet.file("quorumd.yaml"));
    let mut command = command_for(&fleet.voters[0]);
    command.args(["--voters", &fleet.list(), AUTO, "--secret-file"]).arg(&secret);
    assert!(expect(2, &mut command).contains("chmod 600"));
    assert!(!fleet.voters[0].data.join("ca").exists());
    fs::write(&config, "name: q1\nvoters: [q1]\nsecret_file: secret\ndata_dir: data\n").unwrap();
    assert!(expect(2, quorumd().args(["check", "--config"]).arg(&config)).contains("chmod 600"));

    // Nobody else can reach a file in a private directory.
    set_mode(fleet.directory.path(), 0o700);
    fleet.run_all();
    assert_eq!(problem(&fleet.voters[0], "key_exposed"), None);

    fleet.voters[0].stop();
    set_mode(fleet.directory.path(), 0o755);
    fleet.run_all();
    until_doctor_says(&fleet.voters[0], &format!("chmod 600 {}", secret.display()));
    set_mode(&secret, 0o600);
    until_doctor_says(&fleet.voters[0], "no problems found");

    fs::write(fleet.file("--ttl=1h"), ctl(&fleet.voters[0], "token create")).unwrap();
    set_mode(&fleet.file("--ttl=1h"), 0o644);
    until_problem(&fleet.learner("app", "--ttl=1h"), "key_exposed", "--ttl=1h");
}

#[test]
#[ignore = "slow"]
fn a_secret_that_is_mounted_read_only_may_have_any_mode() {
    if !has(&["mount"]) || !in_namespaces(&[]) {
        return;
    }
    let Some(mut fleet) = with_public_secret() else { return };
    let secret = fleet.file("secret");
    expect(0, Command::new("mount").args(["--bind", "-o", "ro"]).args([&secret, &secret]));
    fleet.run_all();
    assert_eq!(problem(&fleet.voters[0], "key_exposed"), None);
    expect(0, Command::new("umount").arg(&secret));
}

#[test]
fn join_refuses_a_token_on_its_command_line() {
    let fleet = Fleet::start(1);
    let (printed, etc) = (ctl(&fleet.voters[0], "token create"), fleet.file("etc"));
    let token = printed.lines().next().unwrap();
    let refusal = expect(2, quorumd().args(["join", token, "--config-dir"]).arg(&etc));
    assert!(refusal.contains("--token-file") && !refusal.contains(token), "{refusal}");
    assert!(!etc.exists());
}
