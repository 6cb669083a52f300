//! Checks which member an agent chooses, if two voters are near and the third is in another region.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use quorumd::base::Rng;
use quorumd::server::pki::AgentToken;

use crate::cluster::Cluster;
use crate::history::{SECOND, now};
use crate::machine::host::Host;
use crate::machine::network::{Effect, Rule, address};
use crate::machine::programs::{AGENT_TOKEN, Program, Version};
use crate::operator::{FIRST_VOTERS, Operator};
use crate::support::harness::{Process, test_directory, wait_until};

const NEAR: [usize; 2] = [0, 1];
const DISTANT: usize = 2;
const AGENT_HOST: usize = 3;
/// So many that chance neither avoids the distant voter, nor one of the near ones.
const AGENTS: usize = 40;

struct Agent {
    log: PathBuf,
    _process: Process,
}

impl Agent {
    /// Starts an agent whose token names these voters. It learns of the others from its member.
    fn start(host: &Host, version: &Version, home: &Path, name: &str, voters: &[usize]) -> Self {
        let mut token = AgentToken::load(&host.home.join(AGENT_TOKEN)).unwrap();
        token.addresses = voters.iter().map(|voter| format!("{}:7403", address(*voter))).collect();
        let token_file = home.join(format!("{name}.token"));
        token.save(&token_file).unwrap();

        let mut command = host.command(&[version.path("quorumd")]);
        command.args(["agent", "--name", name, "--token-file"]).arg(token_file);
        command.arg("--socket").arg(home.join(name));
        let log = home.join(format!("{name}.log"));
        Self { _process: Process::spawn(command.stderr(File::create(&log).unwrap())), log }
    }

    /// Returns the voters to which the agent has connected, in order.
    fn members(&self) -> Vec<usize> {
        let log = fs::read_to_string(&self.log).unwrap();
        let lines = log.lines().filter(|line| line.contains("connected to a member"));
        let names = |voter| [address(voter), format!("member=h{}:", voter + 1)];
        let voter = |line: &str| {
            (0..FIRST_VOTERS).find(|voter| names(*voter).iter().any(|name| line.contains(name)))
        };
        lines.filter_map(voter).collect()
    }

    fn first_member(&self) -> usize {
        wait_until("the agent connects", || self.members().first().copied())
    }
}

pub fn run(version: &Version) {
    let (results, mut rng) = (test_directory(), Rng::new(1));
    let mut cluster = Cluster::new(results.path(), version, rng.fork());
    cluster.programs = [Program::Daemon].into();
    cluster.has_agents = true;
    cluster.agent_names = ["h4", "h5"];
    let operator = Operator { cluster: &cluster, rng, deadline: now() + 90 * SECOND };
    operator.bootstrap_voters().unwrap();

    let from_agents = |to: &[usize], effect| {
        cluster.network.add_rule(Rule { from: vec![AGENT_HOST], to: to.to_vec(), effect })
    };
    let start = |name: &str, voters: &[usize]| {
        Agent::start(&cluster.hosts[AGENT_HOST], version, results.path(), name, voters)
    };
    let all = Vec::from_iter(0..FIRST_VOTERS);

    // After 200 ms, an agent would dial the next member anyway.
    from_agents(&[DISTANT], Effect::Latency { milliseconds: 150 });
    let mut agents = [0; FIRST_VOTERS];
    for number in 0..AGENTS {
        agents[start(&format!("a{number}"), &all).first_member()] += 1;
    }
    // If a busy machine holds up the switch for as long, no voter is nearer.
    assert!(agents[DISTANT] <= AGENTS / 10, "agents by voter: {agents:?}");
    assert!(NEAR.iter().all(|voter| agents[*voter] > 0), "agents by voter: {agents:?}");

    // A hung voter still accepts connections, and does so before the others.
    let [hung, other] = NEAR;
    let latency = from_agents(&[other], Effect::Latency { milliseconds: 150 });
    let loyal = ["b0", "b1", "b2"].map(|name| start(name, &[hung]));
    for agent in &loyal {
        // A member's first beat, which makes the agent ready, has the hints.
        assert_eq!(agent.first_member(), hung);
    }
    cluster.hosts[hung].freeze();
    wait_until("the agents have left the hung voter", || {
        loyal.iter().all(|agent| agent.members().last() != Some(&hung)).then_some(())
    });
    cluster.hosts[hung].thaw();
    cluster.network.remove_rule(latency);

    let agent = start("moving", &all);
    agent.first_member();
    from_agents(&NEAR, Effect::Loss { percent: 100 });
    wait_until("the agent uses the distant voter", || {
        (agent.members().last() == Some(&DISTANT)).then_some(())
    });
}
