//! Tests the warning of fenced units whose failed start may leave work running.

use std::fs::{self, File};

use super::Site;
use crate::support::harness::{Process, in_namespaces, program, wait_until};

/// Shows the files `UNIT.ExecStart`, `UNIT.ExecStop` and `UNIT.state`.
const SYSTEMCTL: &str = r#"#!/bin/sh
case $* in
*--property=Exec*) exec cat "$5.${3#*=}" ;;
show*' -- '*) shift 3 && for unit; do cat "$unit.state" || exit; done ;;
esac
"#;
const NO_PROCESS: &str = "Type=oneshot\nRemainAfterExit=yes";

/// `start` and `stop` list programs, each of which may have the prefix `-`.
fn write_unit(site: &Site, name: &str, properties: &str, start: &str, stop: &str) {
    let command = |program: &str| {
        let (path, ignores) = program.strip_prefix('-').map_or((program, "no"), |it| (it, "yes"));
        format!("{{ path=/bin/{path} ; argv[]={path} ; ignore_errors={ignores} ; pid=0 }}\n")
    };
    let commands = |programs: &str| programs.split_whitespace().map(command).collect();
    let state = format!("Id={name}.service\nActiveState=inactive\n{properties}\n\n");
    let files = [("state", state), ("ExecStart", commands(start)), ("ExecStop", commands(stop))];
    for (ending, text) in files {
        fs::write(site.path(&format!("{name}.service.{ending}")), text).unwrap();
    }
}

fn warned_units(output: &str) -> Vec<&str> {
    let warnings = output.lines().filter_map(|line| line.split_once(".service may leave work"));
    warnings.map(|(unit, _)| unit.trim_start_matches("quorumctl: ")).collect()
}

#[test]
fn the_check_and_the_supervisor_warn_whatever_the_start_command_is_called() {
    const WARNED: [&str; 5] = ["container", "script", "pool", "second", "bound"];
    // With a /run of its own, the supervisor finds no fencer, and starts no unit.
    if !in_namespaces(&[]) {
        return;
    }
    let site = Site::start();
    fs::write(site.path("systemctl"), SYSTEMCTL).unwrap();
    let units = [
        ("container", NO_PROCESS, "docker", "docker"),
        ("script", "Type=forking\nRemainAfterExit=yes", "start-db", "stop-db"),
        ("pool", NO_PROCESS, "zpool", "zpool"),
        ("second", NO_PROCESS, "sh -docker", "kill docker"),
        ("prefixed", NO_PROCESS, "-docker sh", "docker"),
        ("no-start", NO_PROCESS, "", "docker"),
        ("no-stop", NO_PROCESS, "docker", ""),
        ("signalled", NO_PROCESS, "pg_ctl", "pg_ctl"),
        ("daemon", "Type=simple\nBoundBy=bound.service", "docker", "docker"),
    ];
    for (name, properties, start, stop) in units {
        write_unit(&site, name, properties, start, stop);
    }
    write_unit(&site, "bound", NO_PROCESS, "virsh", "virsh");
    let names = units.map(|(name, ..)| name).join(", ");

    let line = site.configure(2, &format!("units: [{names}]"));
    assert!(warned_units(&site.expect(0, &format!("{line} --check"))).is_empty());

    let line = site.configure(2, &format!("units: [{names}]\nfence: watchdog"));
    let checked = site.expect(0, &format!("{line} --check"));
    assert_eq!(warned_units(&checked), WARNED);
    assert!(checked.contains("Never do so for a pool"), "{checked}");

    let mut command = site.command(2, &program("quorumctl"));
    command.args(line.split(' ')).stderr(File::create(site.path("journal")).unwrap());
    let _supervisor = Process::spawn(&mut command);
    wait_until("the supervisor warns of the same units", || {
        (warned_units(&fs::read_to_string(site.path("journal")).unwrap()) == WARNED).then_some(())
    });
}
