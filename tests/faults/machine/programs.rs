//! Says which programs run on each host, with their command lines and configuration.

use std::path::{Path, PathBuf};

use quorumd::base::mutation::Mutation;

use crate::clients;
use crate::support::harness::repository;

pub const VIRTUAL_IP: &str = "10.77.0.100";
pub const ETCD_ADDRESS: &str = "127.0.0.1:2379";
/// The files of an agent, in its host's `home`.
pub const AGENT_SOCKET: &str = "agent.sock";
pub const AGENT_DIRECTORY: &str = "agent.sock.candidates";
pub const AGENT_TOKEN: &str = "agent.token";
/// The key that `quorumctl files` renders, and its file on the host's disk.
pub const RENDERED_KEY: &str = "register/file";
pub const RENDERED_FILE: &str = "rendered";
/// The locks of all holders. `quorumctl lock` competes for the first two.
pub const LOCKS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
/// The locks whose holders keep them through several faults. `client.py` has the same names.
pub const LONG_LOCKS: [&str; 3] = ["long-a", "long-b", "long-c"];
pub const ELECTION: &str = "election";
/// The elections of `POST /v1/lead`.
pub const STEP_ELECTIONS: [&str; 2] = ["steps-by-process", "steps-by-id"];
/// The election of `POST /v1/lead` in which every lease ends before its candidate calls again.
pub const SLOW_ELECTION: &str = "slow-steps";
/// The elections in which the Rust and the Python client lead with a short TTL. `client.py` has the
/// second name too.
pub const SHORT_TTL_ELECTIONS: [&str; 2] = ["short-ttl-rust", "short-ttl-python"];
/// The timed lock and the election whose callers send `pid`, fork and die.
pub const MORTAL_QUEUES: [&str; 2] = ["mortal-lock", "mortal-steps"];

/// Elections use the default times. The log and the history are short, so that a host that was away
/// needs a snapshot, and that memory stays the same.
pub const DAEMON_SETTINGS: &str = "\
raft: {retained_entries: 200, retained_bytes: 2MiB}
history: {revisions: 1000, bytes: 4MiB}
etcd: {listen: \"127.0.0.1:2379\"}
log: {format: text}
";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Program {
    Daemon,
    /// Runs only on some hosts: see `agents.rs`.
    Agent,
    /// Reads, writes and watches keys: `registers.rs`, `counters.rs` and `watcher.rs`.
    Keys,
    /// Holds locks and leads in steps: `holders.rs`, `timed.rs`, `candidates.rs` and `leaders.rs`.
    Holders,
    /// Uses keys, locks and an election with the Python package: `clients/client.py`.
    Python,
    /// Starts callers that send `pid`, fork and die: `clients/mortals.py`.
    Mortals,
    Lock,
    Job,
    Service,
    Files,
    /// The supervisor of the service with this name, whose file the run has written.
    NamedService(&'static str),
    /// A command that never ends by itself, under the election with this name.
    Command(&'static str),
}

/// A folder with `quorumd` and `quorumctl`.
#[derive(Clone, Debug)]
pub struct Version {
    pub folder: PathBuf,
    /// The deliberate error that the programs make.
    pub mutation: Option<Mutation>,
}

impl Version {
    pub fn new(folder: &Path) -> Self {
        Self { folder: folder.to_owned(), mutation: None }
    }

    pub fn path(&self, program: &str) -> String {
        self.folder.join(program).display().to_string()
    }
}

/// Writes the configuration of the programs other than the daemon into the host's `home`.
pub fn write_configuration(home: &Path) {
    let disk = home.join("disk").display().to_string();
    let files = format!(
        "state_directory: {disk}/notes\nfiles_directories: [{disk}]\n\
         files: {{rendered: {{path: {disk}/{RENDERED_FILE}, key: {RENDERED_KEY}}}}}\n"
    );
    std::fs::write(home.join("files.yaml"), files).unwrap();
    let service = format!("address: {VIRTUAL_IP}\ninterface: eth0\n");
    std::fs::write(home.join("web.yaml"), service).unwrap();
}

impl Program {
    /// The programs of a run under random faults.
    pub const ALL: [Self; 9] = [
        Self::Daemon,
        Self::Keys,
        Self::Holders,
        Self::Python,
        Self::Mortals,
        Self::Lock,
        Self::Job,
        Self::Service,
        Self::Files,
    ];

    /// Returns the words of a command that runs in the host's `home`. `start` counts the starts of
    /// programs on the host, and varies the command.
    pub fn command_line(self, version: &Version, start: usize) -> Vec<String> {
        let words = |line: &str| line.split(' ').map(str::to_owned).collect::<Vec<_>>();
        let ctl = |line: &str| [vec![version.path("quorumctl")], words(line)].concat();
        // The work is a child of the command. Every second time, both have to be killed.
        let work = |lock: &str| {
            let signals = ["--default-signal", "--ignore-signal"][start % 2];
            let shell = words(&format!("-- env {signals}=TERM sh -c \"$@\";exit sh"));
            [shell, clients::command_line("work", lock)].concat()
        };
        let python = |script: &str, names: &[&str]| {
            let script = repository("tests/faults/clients").join(script).display().to_string();
            [vec!["python3".to_owned(), script], words(&names.join(" "))].concat()
        };
        match self {
            Self::Daemon => {
                [vec![version.path("quorumd")], words("run --config disk/etc/quorumd.yaml")]
                    .concat()
            }
            // All agents have one token, one name and one kernel, and must still be told apart.
            Self::Agent => {
                let line =
                    format!("agent --name pod --token-file {AGENT_TOKEN} --socket {AGENT_SOCKET}");
                [vec![version.path("quorumd")], words(&line)].concat()
            }
            Self::Keys => clients::command_line("keys", ""),
            Self::Holders => clients::command_line("holders", ""),
            Self::Python => python("client.py", &LOCKS),
            Self::Mortals => python("mortals.py", &MORTAL_QUEUES),
            Self::Lock => {
                let queues = [("lock", LOCKS[0]), ("lock", LOCKS[1]), ("elect", ELECTION)];
                let (verb, name) = queues[start % queues.len()];
                [ctl(&format!("{verb} {name} --ttl 5s")), work(name)].concat()
            }
            Self::Job => [ctl("once job --every 5s --at-most-once --ttl 5s"), work("job")].concat(),
            Self::Service => ctl("service web --config web.yaml"),
            Self::Files => ctl("files --config files.yaml"),
            Self::NamedService(name) => ctl(&format!("service {name} --config {name}.yaml")),
            Self::Command(name) => {
                let supervisor = ctl(&format!("elect {name} --restart --"));
                [supervisor, clients::command_line("serve", name)].concat()
            }
        }
    }

    pub fn name(self) -> String {
        match self {
            Self::NamedService(name) | Self::Command(name) => name.to_owned(),
            _ => format!("{self:?}").to_lowercase(),
        }
    }
}
