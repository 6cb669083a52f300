//! Tests what members and agents do when a partition ends: how many handshakes they begin, and
//! whether a stopping agent still delivers its releases.

use std::process::Command;
use std::time::{Duration, Instant};

use quorumd::server::pki::Authority;
use rustix::process::Signal;

use super::super::{HOSTS, VOTERS, within};
use super::{AGENT, DIAL, Site, dialed_by, filter, has_counted, nft, output, start_agent};
use crate::support::harness::{CLUSTER, signal, test_directory, wait_until};
use crate::support::http::{post, request, send};

/// Drops all that passes between the voters and the other hosts.
const PARTITION: &str = "ip saddr 10.77.0.1-10.77.0.3 ip daddr 10.77.0.4-10.77.0.5 drop; \
                         ip saddr 10.77.0.4-10.77.0.5 ip daddr 10.77.0.1-10.77.0.3 drop";

/// Ends the partition, but lets no handshake finish, as if the listeners were busy with hundreds.
/// Returns the most handshakes that were seen to begin within `span`. A slow machine sees fewer.
fn handshakes_after_repair(port: u16, span: Duration) -> usize {
    let begun = || nft("list set bridge firewall begun").matches(" . 10.77.0.").count();
    // A TCP header has 32 bytes, and then the type and version of a TLS record follow.
    let client_hello = format!("tcp dport {port} @th,256,24 0x160301");
    let script = format!(
        "flush ruleset; table bridge firewall {{
            set begun {{ type inet_service . ipv4_addr; flags dynamic; size 1000; }}
            chain passing {{
                type filter hook forward priority 0
                ip saddr 10.77.0.1-10.77.0.3 ip daddr 10.77.0.1-10.77.0.3 accept
                {client_hello} add @begun {{ tcp sport . ip saddr }}
                tcp sport {port} ip length > 100 drop
            }}
        }}"
    );

    let (repaired, mut in_time) = (Instant::now(), 0);
    nft(&script);
    wait_until("the time is over, and a handshake has begun", || {
        let count = begun();
        if repaired.elapsed() < span {
            in_time = count;
            return None;
        }
        (count > 0).then_some(())
    });
    filter("");
    in_time
}

#[test]
#[ignore = "slow"]
fn one_end_of_each_link_begins_a_handshake() {
    /// The least time that one end leaves to the other.
    const HEAD_START: Duration = Duration::from_secs(2);
    const LINKS: usize = VOTERS * (HOSTS - VOTERS);

    let authority = Authority::create(CLUSTER).unwrap();
    let Some(mut site) = Site::start_voters(&authority, "") else { return };
    site.cluster.add_learners(&authority, HOSTS);
    let connected = |site: &Site, host| {
        let status = site.status(host);
        status["links"].as_array().unwrap().iter().filter(|it| it["connected"] == true).count()
    };
    let until_ends_connected = |ends: usize| {
        wait_until("the links are as expected", || {
            ((0..HOSTS).map(|host| connected(&site, host)).sum::<usize>() == ends).then_some(())
        });
    };
    let among_voters = VOTERS * (VOTERS - 1);
    until_ends_connected(among_voters + 2 * LINKS);
    site.until_all_write();

    filter(PARTITION);
    until_ends_connected(among_voters);
    let handshakes = handshakes_after_repair(7443, HEAD_START);
    assert!(handshakes <= LINKS, "{handshakes} handshakes for {LINKS} links");
    until_ends_connected(among_voters + 2 * LINKS);
}

#[test]
#[ignore = "slow"]
fn a_link_returns_even_if_the_end_that_has_dialed_it_no_longer_can() {
    let Some(site) = Site::without_agent() else { return };
    let dialer = (0..VOTERS).max_by_key(|host| dialed_by(*host).len()).unwrap();
    let losses = || site.log(dialer).matches("a peer is down").count();
    let earlier = losses();
    site.cluster.net.cut(dialer);
    wait_until("its links have ended", || (losses() >= earlier + 2).then_some(()));

    filter(&format!("iifname p{dialer} {DIAL} drop"));
    site.cluster.net.heal(dialer);
    wait_until("it has both links", || {
        let status = site.status(dialer);
        status["links"].as_array()?.iter().all(|link| link["connected"] == true).then_some(())
    });
}

#[test]
#[ignore = "slow"]
fn each_agent_begins_one_handshake() {
    /// The least time that an agent gives a member for its handshake.
    const PATIENCE: Duration = Duration::from_millis(800);
    const AGENTS: usize = 8;

    let Some(mut site) = Site::start() else { return };
    let homes = [(); AGENTS - 1].map(|()| test_directory());
    for home in &homes {
        let token = site.cluster.hosts[AGENT].home.join("token");
        std::fs::copy(token, home.path().join("token")).unwrap();
        site.cluster.hosts.push(start_agent(home.path().to_owned()));
    }

    let losses = |agent| site.log(agent).matches("it does not respond").count();
    let earlier = Vec::from_iter((AGENT..AGENT + AGENTS).map(|agent| (agent, losses(agent))));
    filter(PARTITION);
    for (agent, earlier) in earlier {
        wait_until("the agent gives its member up", || (losses(agent) > earlier).then_some(()));
    }
    let handshakes = handshakes_after_repair(7403, PATIENCE);
    assert!(handshakes <= AGENTS, "{handshakes} handshakes for {AGENTS} agents");
    site.until_all_write();
}

/// Returns how often the agent's kernel has doubled the wait for its next retransmission.
fn backoff() -> Option<u32> {
    let mut ss = Command::new("ss");
    ss.args(["-Htni", "state", "established", "dport = :7403"]);
    let fields = output(&mut within(AGENT, &ss));
    fields.split_whitespace().filter_map(|it| it.strip_prefix("backoff:")?.parse().ok()).max()
}

#[test]
#[ignore = "slow"]
fn a_stopping_agent_does_not_wait_for_a_late_retransmission() {
    const STEP: &str = "/v1/lead/x?for=1h&id=a";

    let Some(mut site) = Site::start() else { return };
    post(site.socket(AGENT), STEP, "").expect(200);

    // Only acknowledgements pass, so the member's beats do not depend on its own retransmissions.
    filter("tcp dport 7403 tcp flags syn drop; tcp dport 7403 tcp flags psh counter drop");
    let caller = send(site.socket(AGENT), &request("DELETE /v1/lead/x?id=a", &[], b"")).unwrap();
    wait_until("a request is lost", || has_counted().then_some(()));

    // As in a partition, the agent sees no beat while the retransmissions fail. After the fifth,
    // the next one is more than six seconds away, and a stopping agent waits for five.
    signal(site.pid(AGENT), Signal::STOP);
    wait_until("five have failed", || backoff().filter(|count| *count >= 5));
    drop(caller);
    filter("");
    signal(site.pid(AGENT), Signal::TERM);
    signal(site.pid(AGENT), Signal::CONT);

    assert!(site.cluster.hosts[AGENT].daemon.as_mut().unwrap().until_ended().success());
    assert!(!site.log(AGENT).contains("not delivered"));
    post(site.socket(0), &format!("{STEP}&timeout=30s"), "").expect(200);
}
