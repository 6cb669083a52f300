//! Tests what platforms give to a node: settings, secrets, host names and mounts.

use std::fs;

use super::{Fleet, command_for, ctl, expect, lose_volume};
use crate::setup::join::hosts::until_problem;
use crate::support::harness::quorumd;

#[test]
fn bootstrap_never_is_reloaded_and_matters_only_without_data() {
    let mut fleet = Fleet::start(1);
    let (list, secret) = (fleet.list(), fleet.file("secret"));
    let node = &mut fleet.voters[0];
    node.stop();

    let with_option = |node: &_, value| {
        let mut command = command_for(node);
        command.args(["--voters", &list, "--secret-file"]).arg(&secret);
        command.env("QUORUMD_BOOTSTRAP", value);
        command
    };
    let error = expect(2, &mut with_option(node, "no"));
    assert!(error.contains(r#"--bootstrap must be "auto" or "never""#), "{error}");
    let error = expect(2, command_for(node).args(["--token-file=t", "--bootstrap=never"]));
    assert!(error.contains("--bootstrap needs --voters"), "{error}");

    let text = fs::read_to_string(&node.config).unwrap();
    node.config = node.home.join("quorumd.yaml");
    fs::write(&node.config, &text).unwrap();
    node.run_as(quorumd());
    node.until_ready();
    fs::write(&node.config, text + "bootstrap: never\n").unwrap();
    ctl(node, "reload");
    node.stop();
    node.spawn(with_option(node, "never"));
    node.until_ready();

    lose_volume(node);
    node.spawn(with_option(node, "never"));
    until_problem(node, "waiting_to_be_added", "never");
}
