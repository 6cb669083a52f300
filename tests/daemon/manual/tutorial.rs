//! Follows docs/guides/tutorial.md as a reader would: types its commands into one shell beside a
//! real cluster, and waits for the output that the page shows. The same happens with the guide to
//! virtual IPs, and in `readme.rs` with README.md.
//!
//! A block that is marked `sh tour` is typed as a whole, and its lines that begin with `# => ` are
//! its output. In a `console` block, a line that begins with `$ ` is a command, and the lines below
//! it are its output. Every command must succeed.

use std::fs;
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process_group};

use crate::support::harness::{has, program, repository, test_directory};
use crate::support::started::{Dev, Started, output_of, until};

/// Marks the commands that show state which changes in the background. They are repeated until
/// their output matches, because the test types faster than a reader.
const REPEATED: &str = " services ";

/// A command of a page, and the lines that it or a background job must print.
struct Step {
    command: String,
    output: Vec<String>,
}

/// Returns the steps of a page, in order.
fn steps(page: &str) -> Vec<Step> {
    let step = |command: &str| Step { command: command.to_owned(), output: Vec::new() };
    let mut steps = Vec::new();
    for block in page.split("```").skip(1).step_by(2) {
        if let Some(script) = block.strip_prefix("sh tour\n") {
            let output = script.lines().filter_map(|line| line.strip_prefix("# => "));
            steps.push(Step { output: output.map(str::to_owned).collect(), ..step(script) });
        }
        for line in block.strip_prefix("console\n").unwrap_or_default().lines() {
            match line.strip_prefix("$ ") {
                Some(command) => steps.push(step(command)),
                None => steps.last_mut().expect("a command").output.push(line.to_owned()),
            }
        }
    }
    steps
}

/// Returns true if the `printed` line is the `shown` one, in which `…` stands for the rest.
fn matches(shown: &str, printed: &str) -> bool {
    let (shown, printed) = (normalized(shown), normalized(printed));
    match shown.strip_suffix('…') {
        Some(start) => printed.starts_with(start),
        None => printed == shown,
    }
}

/// Removes what differs between runs: the width of columns, times, and the numbers in JSON.
fn normalized(line: &str) -> String {
    // The examples begin their lines with the time in milliseconds, and print tokens.
    if line.split_once(' ').is_some_and(|(time, _)| time.len() == 13 && time.parse::<u64>().is_ok())
    {
        return line.replace(|it: char| it.is_ascii_digit(), "");
    }
    let is_time = |word: &&str| word.starts_with("20") && word.ends_with('Z');
    let words: Vec<&str> = line.split_whitespace().filter(|word| !is_time(word)).collect();
    let mut text = String::new();
    for character in words.join(" ").chars() {
        if !(character.is_ascii_digit() && text.ends_with("\":")) {
            text.push(character);
        }
    }
    text
}

/// A bash that reads commands from a pipe. Dropping it ends its background jobs too.
struct Shell {
    process: Started,
    /// The shell creates this file after each command. A mark in the output could split a line of a
    /// background job.
    done: PathBuf,
}

impl Shell {
    /// Starts the shell in `directory`, with the programs under test in `target/debug` and `PATH`.
    fn start(directory: &Path) -> Self {
        let programs = directory.join("target/debug");
        fs::create_dir_all(&programs).expect("a new directory");
        for name in ["quorumd", "quorumctl"] {
            std::os::unix::fs::symlink(program(name), programs.join(name)).expect("a new link");
        }
        std::os::unix::fs::symlink(repository("examples"), directory.join("examples"))
            .expect("a new link");
        let (output, done) = (directory.join("shell.out"), directory.join("done"));
        let file = fs::File::create(&output).expect("a new file");
        let both = file.try_clone().expect("one more descriptor");
        let mut bash = Command::new("bash");
        bash.arg("-eu").current_dir(directory).env("DONE", &done).process_group(0);
        // Without a terminal, curl would put its progress meter among the responses.
        fs::write(directory.join(".curlrc"), "silent\nshow-error\n").expect("a new file");
        bash.env("CURL_HOME", directory);
        let path = std::env::var("PATH").expect("PATH is text");
        bash.env("PATH", format!("{}:{path}", programs.display()));
        bash.stdin(Stdio::piped()).stdout(file).stderr(both);
        Self { process: Started::of(bash.spawn().expect("bash is installed"), &output), done }
    }

    /// Types a command, and waits until it has succeeded.
    fn run(&mut self, command: &str) {
        let input = self.process.child.stdin.as_mut().expect("a pipe");
        writeln!(input, "{command}\n: > \"$DONE\"").expect("the shell reads its input");
        until(&format!("`{command}` returns"), || {
            let status = self.process.child.try_wait().expect("the shell is our child");
            assert!(status.is_none(), "`{command}` failed");
            fs::remove_file(&self.done).is_ok()
        });
    }

    /// Runs a step, and waits for its output. The lines may come in any order, because background
    /// jobs share the terminal.
    fn perform(&mut self, step: &Step) {
        let Step { command, output } = step;
        let start = self.process.said().len();
        let repeated = command.contains(REPEATED);
        if !repeated {
            self.run(command);
        }
        until(&format!("`{command}` prints {output:#?}"), || {
            if repeated {
                self.run(&format!("{command} || true"));
            }
            let said = self.process.said();
            output.iter().all(|shown| said[start..].lines().any(|line| matches(shown, line)))
        });
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the shell printed:\n{}", self.process.said());
        }
        // Fails only if the shell and all its jobs have ended already.
        let _ = kill_process_group(Pid::from_child(&self.process.child), Signal::TERM);
    }
}

/// Runs all steps of a page in one shell beside a new cluster of `quorumd dev`.
pub fn follow(page: &str) {
    if !has(&["bash", "curl", "jq"]) {
        return;
    }
    let steps = steps(&fs::read_to_string(repository(page)).expect("the page exists"));
    assert!(steps.iter().any(|step| !step.output.is_empty()), "{page} shows no output");
    let directory = test_directory();
    let _dev = Dev::start(&directory.path().join("quorumd-dev"), &[]);
    let mut shell = Shell::start(directory.path());
    for step in &steps {
        shell.perform(step);
    }
}

#[test]
fn dev_and_help_show_requests_that_can_be_repeated() {
    if !has(&["bash", "curl"]) {
        return;
    }
    let directory = test_directory();
    let dev = Dev::start(&directory.path().join("quorumd-dev"), &["--voters", "1"]);
    until("dev has printed its commands", || dev.process.said().contains(" status\n"));
    let help = String::from_utf8(output_of(&["--help"]).stdout).expect("text");
    let responses = [
        r#"{"name":"reports",…"#,
        r#"{"released":true,…"#,
        r#"{"name":"order-1",…"#,
        r#"{"revision":1,…"#,
    ];

    let mut shell = Shell::start(directory.path());
    for text in [dev.process.said(), help] {
        let is_command = |line: &&str| line.contains("curl ") || line.contains("id=$(");
        let requests: Vec<_> = text.lines().filter(is_command).collect();
        assert_eq!(requests.len(), 1 + responses.len(), "{text}");
        let output = responses.map(str::to_owned).into();
        shell.perform(&Step { command: requests.join("\n"), output });
    }
}

#[test]
fn tutorial_commands_print_what_it_shows() {
    follow("docs/guides/tutorial.md");
}

#[test]
fn service_file_of_the_guide_to_virtual_ips_is_valid() {
    follow("docs/guides/virtual-ip.md");
}

#[test]
fn tokens_may_differ_from_the_page_but_statuses_may_not() {
    assert!(matches(r#"{"name":"a","token":4,…"#, r#"{"name":"a","token":17,"revision":18}"#));
    assert!(!matches(r#"{"name":"a","token":4}"#, r#"{"name":"b","token":4}"#));
    assert!(!matches("status 200", "status 409"));
}
