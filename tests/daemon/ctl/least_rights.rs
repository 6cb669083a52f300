//! Runs every command of `quorumctl` with the least rights that the manual gives for it.
//!
//! `least_rights.txt` is the table, and `least_rights.sh` has the functions that its rows call.
//! Each row has its own daemon in its own namespaces, so rows cannot affect each other or the host.
//!
//! Only root can run the rows. They need a second user, because the daemon's user is always an
//! administrator, and an ordinary user's namespace can map only that one user.

use std::fs;
use std::process::{Command, Stdio};
use std::sync::Mutex;

use crate::support::harness::{WAIT_TIMEOUT, has, in_namespaces, is_root, program, repository};

/// Number of rows that run at the same time. Some rows mostly wait for the product's timers.
const PARALLEL_ROWS: usize = 4;

struct Row {
    name: String,
    /// The rights of the user's access rule in YAML, or `none` for a user without a rule.
    rights: String,
    script: String,
}

#[test]
#[ignore = "slow"]
fn each_command_works_with_its_least_rights() {
    if !is_root() || !has(&["bash", "curl", "ip", "setpriv", "tar"]) || !in_namespaces(&["--net"]) {
        return;
    }

    let pending = Mutex::new(rows());
    let next_row = || pending.lock().unwrap().pop();
    let failures = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..PARALLEL_ROWS {
            scope.spawn(|| {
                while let Some(row) = next_row() {
                    if let Err(report) = row.run() {
                        failures.lock().unwrap().push(report);
                    }
                }
            });
        }
    });

    let failures = failures.into_inner().unwrap();
    assert!(failures.is_empty(), "{} rows failed:\n\n{}", failures.len(), failures.join("\n"));
}

/// Unlike the rows themselves, this runs for every user.
#[test]
fn the_table_has_every_command() {
    let mut commands = commands_below(&[]);
    assert!(commands.iter().any(|it| it == "members add"), "misread the help: {commands:?}");

    let rows = rows();
    commands.retain(|command| !rows.iter().any(|row| row.covers(command)));
    assert!(commands.is_empty(), "least_rights.txt has no row for {commands:?}");
}

impl Row {
    /// Returns true if the row runs this command as the restricted user.
    fn covers(&self, command: &str) -> bool {
        let mut calls = self.script.lines().filter_map(|line| {
            let (function, arguments) = line.trim().split_once(' ')?;
            ["user", "user_starts"].contains(&function).then_some(arguments)
        });
        calls.any(|arguments| format!("{arguments} ").starts_with(&format!("{command} ")))
    }

    /// Runs the row. The error has everything that the row printed.
    fn run(&self) -> Result<(), String> {
        let Self { name, rights, script } = self;
        let functions = read("least_rights.sh");

        // The end of the shell kills all other processes of its PID namespace. A tmpfs makes the
        // row independent of the disk's speed.
        let output = Command::new("timeout")
            .args(["--signal=KILL", &(3 * WAIT_TIMEOUT).as_secs().to_string()])
            .args(["unshare", "--net", "--pid", "--mount-proc", "--kill-child", "bash", "-ec"])
            .arg(format!("mount -t tmpfs -o mode=755 tmpfs /run\n{functions}\nset_up\n{script}"))
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap())
            .env("DAEMON", program("quorumd"))
            .env("CTL", program("quorumctl"))
            .env("RIGHTS", rights)
            .env("WAIT_SECONDS", WAIT_TIMEOUT.as_secs().to_string())
            .stdin(Stdio::null())
            .output()
            .unwrap();
        if output.status.success() {
            return Ok(());
        }

        let printed = String::from_utf8_lossy(&output.stderr);
        Err(format!("---- {name} | {rights} ({})\n{printed}", output.status))
    }
}

fn read(name: &str) -> String {
    fs::read_to_string(repository("tests/daemon/ctl").join(name)).unwrap()
}

fn rows() -> Vec<Row> {
    let table = read("least_rights.txt");
    let mut rows: Vec<Row> = Vec::new();
    for line in table.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if line.starts_with(' ') {
            rows.last_mut().expect("a script follows a heading").script += &format!("{line}\n");
        } else {
            let (name, rights) = line.split_once(" | ").expect("a heading is `NAME | RIGHTS`");
            rows.push(Row { name: name.into(), rights: rights.into(), script: String::new() });
        }
    }
    rows
}

/// Returns the commands that `--help` lists below `parent` at any depth, such as `members add`.
fn commands_below(parent: &[&str]) -> Vec<String> {
    let help = Command::new(program("quorumctl")).args(parent).arg("--help").output().unwrap();
    let help = String::from_utf8(help.stdout).unwrap();

    // Only the top level divides its commands into sections with titles of their own.
    let start = if parent.is_empty() { "\nUsage:" } else { "\nCommands:" };
    let Some((_, listing)) = help.split_once(start) else { return Vec::new() };
    let names = listing
        .lines()
        .take_while(|line| !["Arguments:", "Options:"].contains(line))
        .filter_map(|line| line.strip_prefix("  ")?.split(' ').next())
        .filter(|name| !name.is_empty());

    let mut commands = Vec::new();
    for name in names {
        // Every group repeats the `help` of the top level.
        if name == "help" && !parent.is_empty() {
            continue;
        }
        let path = [parent, &[name]].concat();
        commands.push(path.join(" "));
        commands.extend(commands_below(&path));
    }
    commands
}
