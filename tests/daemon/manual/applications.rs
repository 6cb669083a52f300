//! Runs the code of docs/guides/applications.md and docs/guides/plain-requests.md, and the recipes
//! of other pages that build on it. A block that begins with `# NAME` is the file `NAME`.

use std::fs;
use std::path::Path;
use std::process::Command;

use rustix::process::Signal;

use crate::api::python;
use crate::manual::group::{Group, run};
use crate::support::harness::{
    Cluster, Options, Port, has, program, quorumctl, report_missing, repository, wait_until,
};
use crate::support::http::ask;

pub(super) const PAGE: &str = "docs/guides/applications.md";
const PLAIN: &str = "docs/guides/plain-requests.md";

/// Returns a page's code blocks in one language.
pub(super) fn blocks(page: &str, language: &str) -> Vec<String> {
    let page = fs::read_to_string(repository(page)).unwrap();
    let blocks = page.split("```").skip(1).step_by(2);
    blocks.filter_map(|block| Some(block.strip_prefix(language)?.trim_start().to_owned())).collect()
}

/// Starts one node, and writes the page's Python files into the cluster's directory.
pub(super) fn start_host() -> Cluster {
    let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    write_recipes(&cluster);
    cluster
}

/// Runs a check on a new host, if Python is installed.
fn with_recipes(check: impl Fn(&Cluster)) {
    if python::is_installed() {
        check(&start_host());
    }
}

pub(super) fn write_recipes(cluster: &Cluster) {
    for block in
        [PAGE, PLAIN, "docs/reference/streams.md"].iter().flat_map(|it| blocks(it, "python"))
    {
        let name = block.lines().next().unwrap().strip_prefix("# ").expect("a file name");
        fs::write(cluster.directory.path().join(name), &block).unwrap();
    }
}

/// Returns a command that finds the page's files, the Python package and the daemon.
pub(super) fn on_host(cluster: &Cluster, name: &str) -> Command {
    let mut command = Command::new(name);
    command.envs(python::interpreter().get_envs().map(|(name, value)| (name, value.unwrap())));
    command.env("QUORUMD_SOCKET", cluster.socket(0)).current_dir(cluster.directory.path());
    command
}

fn last_token(billing: &Group) -> Option<u64> {
    billing.said().lines().rev().find_map(|it| it.strip_prefix("billing with token ")?.parse().ok())
}

/// Sends SIGTERM as systemd would, and checks that no candidate stays behind.
fn stop_billing(cluster: &Cluster, mut billing: Group) {
    assert!(billing.terminate().success());
    let entries = cluster.nodes[0].get("/v1/kv?prefix=_elections/billing/").expect(200).text();
    assert!(!entries.contains("create_revision"), "{entries}");
    assert!(!billing.said().contains("Traceback"));
}

#[test]
fn requests_return_what_the_page_shows() {
    const SCRIPT: &str = r#"
import json, re, sys, uuid
from billing import call
call("PUT", "/v1/kv/shop/greeting", "hi")
for line in sys.argv[1].splitlines():
    first, rest = line.split(" ", 1)
    if first == "200":
        fields = lambda text: set(re.findall(r'"(\w+)":', text))
        assert fields(rest) <= fields(json.dumps(response)), (line, response)
    elif first == "409":
        rival = re.sub("id=.*", "id=rival", path).replace("wait=20s", "wait=0s")
        assert call(method, rival) is None, line
    else:
        method, path = first, rest.replace("RANDOM", str(uuid.uuid4())).replace("for=5s", "for=5m")
        response = call(method, re.sub(r"token=\d+", lambda _: f"token={response['token']}", path))
        assert response, line
"#;
    with_recipes(|cluster| {
        let exchanges = blocks(PLAIN, "text");
        assert_eq!(exchanges.len(), 6);
        run(on_host(cluster, "python3").args(["-c", SCRIPT, &exchanges.concat()]));
    });
}

#[test]
fn leader_leaves_the_election_on_sigterm() {
    with_recipes(|cluster| {
        let billing = Group::start(on_host(cluster, "python3").arg("billing.py"));
        wait_until("the program leads", || last_token(&billing));
        stop_billing(cluster, billing);
    });
}

#[test]
fn standby_replaces_a_killed_leader_before_its_step_and_its_lock_run_out() {
    const SCRIPT: &str = r"
import billing, locks, signal, threading
def work(deadline, token):
    with locks.locked('order', 3600, wait=300):
        billing.bill(deadline, token)
        signal.pause()
billing.lead('billing', 3600, work, threading.Event())
";
    with_recipes(|cluster| {
        let start = || Group::start(on_host(cluster, "python3").args(["-c", SCRIPT]));
        let leader = start();
        let first = wait_until("the first copy works", || last_token(&leader));

        let standby = start();
        wait_until("the second copy waits", || {
            cluster.nodes[0].get("/v1/elections/billing").json()["candidates"][0]["token"].as_u64()
        });
        leader.signal(Signal::KILL);
        assert!(wait_until("the second copy works", || last_token(&standby)) > first);
    });
}

#[test]
#[ignore = "slow"]
fn gunicorn_workers_elect_a_leader_and_follow_settings() {
    if !python::is_installed() || !has(&["gunicorn", "curl"]) {
        return;
    }
    let mut cluster = start_host();
    let port = Port::reserve();
    let address = port.address.to_string();
    let until_greeting_is = |greeting: &str| {
        wait_until(&format!("the greeting is {greeting}"), || {
            let curl = Command::new("curl").args(["-m5", "--noproxy", "*", &address]).output();
            (curl.unwrap().stdout == greeting.as_bytes()).then_some(())
        });
    };

    // The application must start even while its daemon is down.
    cluster.nodes[0].stop();
    let arguments = ["--workers=2", "--preload", "--bind", &address, "shop:app"];
    let gunicorn = Group::start(on_host(&cluster, "gunicorn").args(arguments));
    until_greeting_is("hello");
    cluster.restart_node(0);
    // A value that is not text must not keep the other settings from arriving.
    ask(&cluster.nodes[0].socket, "PUT /v1/kv/shop/logo", &[], b"\xff\x00").expect(201);
    for greeting in ["hi", "welcome"] {
        cluster.nodes[0].put("shop/greeting", greeting);
        until_greeting_is(greeting);
    }

    wait_until("a worker leads", || last_token(&gunicorn));
    let standby = wait_until("the other worker is a candidate of its own", || {
        cluster.nodes[0].get("/v1/elections/billing").json()["candidates"][0]["token"].as_u64()
    });

    // A reload replaces both workers.
    gunicorn.signal_parent(Signal::HUP);
    wait_until("a new worker leads", || last_token(&gunicorn).filter(|token| *token > standby));

    // gunicorn loses a signal for a worker that has not installed its handlers yet.
    wait_until("the other new worker is a candidate", || {
        let election = cluster.nodes[0].get("/v1/elections/billing").json();
        election["candidates"][0]["token"].as_u64().filter(|token| *token > standby)
    });
    stop_billing(&cluster, gunicorn);
}

#[test]
fn concurrent_sales_are_all_counted() {
    const SCRIPT: &str = r#"
import concurrent.futures, sqlite3, stock
def connect():
    db = sqlite3.connect("shop.db")
    db.execute("PRAGMA synchronous = OFF")
    return db
connect().executescript(stock.SCHEMA + "; INSERT INTO stock VALUES ('tea', 20, 0)")
with concurrent.futures.ThreadPoolExecutor(4) as pool:
    print(sum(pool.map(lambda _: stock.sell(connect(), "tea"), range(24))))
"#;
    with_recipes(|cluster| {
        assert_eq!(run(on_host(cluster, "python3").args(["-c", SCRIPT])), "20\n");
    });
}

/// Runs a script in which `Rounds(n)` is a `stopping` event that is set by its nth wait, and
/// `work` fails at its first call.
fn check_recipe(script: &str) {
    const PRELUDE: &str = r#"
import billing, instances, quorumd, report
from unittest.mock import Mock
class Rounds:
    def __init__(self, left, between=lambda: None): self.left, self.between = left, between
    def is_set(self): return self.left == 0
    def wait(self, _):
        self.between()
        self.left -= 1
        return self.is_set()
work = Mock(side_effect=[RuntimeError("the database is down")] + [None] * 99)
billing.print = report.print = work
"#;
    with_recipes(|cluster| {
        run(on_host(cluster, "python3").arg("-c").arg(format!("{PRELUDE}{script}")));
    });
}

#[test]
fn job_is_repeated_after_an_exception_but_not_by_the_next_leader() {
    const SCRIPT: &str = r"
def three_rounds(leadership):
    report.schedule(Mock(wraps=leadership, lost=Mock(side_effect=[None, None, None, True])))
for now in 600, 1199, 1200, 1199:
    report.time = Mock(time=lambda: now)
    report.client.candidate('report').run(three_rounds, grace=2, ttl=3600)
assert [it.args[1] for it in work.mock_calls] == [600, 600, 1200], work.mock_calls
";
    check_recipe(SCRIPT);
}

#[test]
fn consumer_outlasts_an_exception_and_is_renewed_during_its_shutdown() {
    const SCRIPT: &str = r"
import orders, threading
stopping, renewed, seen = threading.Event(), threading.Semaphore(0), []
def call(*request):
    if stopping.is_set(): renewed.release()
    return billing.call(*request)
def consume(may_continue, token):
    work()
    stopping.set()
    seen.extend([may_continue(), renewed.acquire(timeout=30), renewed.acquire(timeout=30)])
orders.call = call
orders.keep_leading('orders', 2, consume, stopping)
assert seen == [False, True, True], seen
";
    check_recipe(SCRIPT);
}

#[test]
fn replaced_scheduler_records_nothing() {
    const SCRIPT: &str = r"
import unittest
work.side_effect = lambda *_, **__: report.client.resign('report', step.token)
step = report.client.candidate('report').step(3600, wait=60)
leadership = Mock(fence=step.fence)
unittest.TestCase().assertRaises(quorumd.LockNotHeld, report.report_if_due, leadership)
assert work.called and billing.call('GET', '/v1/kv/jobs/report') is None
";
    check_recipe(SCRIPT);
}

#[test]
fn overtaken_holder_issues_no_number() {
    const SCRIPT: &str = r"
import invoices, unittest
client = invoices.client
def overtaken(key):
    invoices.client, record = client, client.get(key)
    token = billing.call('GET', '/v1/locks/shop/invoices')['holders'][0]['token']
    billing.call('DELETE', f'/v1/locks/shop/invoices?token={token}')
    assert invoices.next_number() == 1
    return record
invoices.client = Mock(wraps=client, get=overtaken)
unittest.TestCase().assertRaises(quorumd.LockNotHeld, invoices.next_number)
assert invoices.next_number() == 2
";
    check_recipe(SCRIPT);
}

#[test]
fn each_migration_is_applied_once_although_a_former_holder_commits_late() {
    const SCRIPT: &str = r"
import concurrent.futures, migrations, sqlite3, threading
def connect():
    db = sqlite3.connect('shop.db', timeout=600)
    db.execute('PRAGMA synchronous = OFF')
    return db
def replica():
    db = connect()
    db.set_trace_callback(lambda _: has_begun.set())
    migrations.migrate(db)

former, has_begun = connect(), threading.Event()
for statement in [migrations.LOCK, 'CREATE TABLE migrations (version INT PRIMARY KEY)',
                  migrations.MIGRATIONS[0], 'INSERT INTO migrations VALUES (0)']:
    former.execute(statement)
with concurrent.futures.ThreadPoolExecutor(5) as pool:
    replicas = [pool.submit(replica) for _ in range(5)]
    has_begun.wait(60)
    former.commit()
    for it in replicas: it.result()
assert former.execute('SELECT * FROM migrations').fetchall() == [(0,), (1,)]
former.execute('SELECT note FROM orders')
";
    check_recipe(SCRIPT);
}

#[test]
fn settings_follow_each_change_and_skip_what_is_no_text() {
    const SCRIPT: &str = r"
import settings, threading, time
threading.Thread(target=settings.follow, daemon=True).start()
assert settings.loaded.wait(60) and settings.values == {}
billing.call('PUT', '/v1/kv/shop/logo', b'\xff')
for greeting in 'hi', 'welcome':
    billing.call('PUT', '/v1/kv/shop/greeting', greeting)
    give_up = time.monotonic() + 60
    while settings.values != {'shop/greeting': greeting}:
        assert time.monotonic() < give_up, settings.values
        time.sleep(0.01)
";
    check_recipe(SCRIPT);
}

#[test]
fn follower_learns_the_address_of_each_leader() {
    const SCRIPT: &str = r"
import search
leaders = search.leaders()
assert next(leaders) is None
for host in 'web1', 'web2':
    billing.call('POST', f'/v1/lead/shop/search?for=1h&id={host}&value={host}:80')
for host in 'web1', 'web2':
    assert next(leaders) == f'{host}:80'
    billing.call('DELETE', f'/v1/lead/shop/search?id={host}')
assert next(leaders) is None
";
    check_recipe(SCRIPT);
}

/// The index of the worker that has a shard, and its token.
type Owner = (usize, u64);

fn batches(worker: &Group, shard: usize, token: u64) -> usize {
    let batch = format!("shard {shard} with token {token}");
    worker.said().lines().filter(|line| *line == batch).count()
}

/// Waits until all workers are in each queue, and each shard is processed by a worker that has at
/// most `share` of them. Returns the owner of each shard.
fn until_spread(cluster: &Cluster, workers: &[Group], share: usize) -> Vec<Owner> {
    let owner = |shard: usize| {
        let election = cluster.nodes[0].get(&format!("/v1/elections/mail/{shard}")).json();
        let token = election["leader"]["token"].as_u64()?;
        let worker = workers.iter().position(|worker| batches(worker, shard, token) > 0)?;
        (election["candidates"].as_array()?.len() + 1 == workers.len()).then_some((worker, token))
    };
    wait_until(&format!("no worker has more than {share} shards"), || {
        let owners: Vec<Owner> = (0..8).map(owner).collect::<Option<_>>()?;
        let count = |worker| owners.iter().filter(|owner| owner.0 == worker).count();
        (0..workers.len()).all(|worker| count(worker) <= share).then_some(owners)
    })
}

#[test]
fn shards_spread_over_workers_stay_put_and_fail_over() {
    with_recipes(|cluster| {
        let start = || Group::start(on_host(cluster, "python3").arg("shards.py"));
        let kept = |before: &[Owner], after: &[Owner]| {
            before.iter().zip(after).filter(|(before, after)| before == after).count()
        };

        // A new worker gets only what the others have beyond their share.
        let mut workers = vec![start()];
        let mut owners = until_spread(cluster, &workers, 8);
        for (share, staying) in [(4, 4), (3, 6)] {
            workers.push(start());
            let after = until_spread(cluster, &workers, share);
            assert_eq!(kept(&owners, &after), staying, "{owners:?}, then {after:?}");
            owners = after;
        }

        let done = |shard: usize| batches(&workers[owners[shard].0], shard, owners[shard].1);
        let earlier = Vec::from_iter((0..8).map(done));
        wait_until("each shard has had six more batches under the same token", || {
            (0..8).all(|shard| done(shard) >= earlier[shard] + 6).then_some(())
        });

        // Only the two shards of a killed worker move.
        workers.pop().unwrap().signal(Signal::KILL);
        let after = until_spread(cluster, &workers, 4);
        assert_eq!(kept(&owners, &after), 6, "{owners:?}, then {after:?}");

        assert!(workers.pop().unwrap().terminate().success());
        assert_eq!(kept(&after, &until_spread(cluster, &workers, 8)), 4);
    });
}

#[test]
fn database_refuses_a_leader_after_its_successor_has_written() {
    const SCRIPT: &str = r#"
import outbox, sqlite3, unittest
def lead(me):
    return billing.call("POST", f"/v1/lead/orders?for=1h&id={me}")["token"]
def write(name, token, text, error=None):
    with outbox.fenced(db, name, token):
        db.execute("INSERT INTO sent VALUES (?)", [text])
        if error: raise error
raises = unittest.TestCase().assertRaises
db = sqlite3.connect("shop.db")
db.executescript(outbox.SCHEMA + "; CREATE TABLE sent (text TEXT)")

old = lead("old")
write("orders", old, "first")
write("orders", old, "same token")
billing.call("DELETE", "/v1/lead/orders?id=old")
new = lead("new")
raises(KeyError, write, "orders", new, "rolled back", KeyError())
write("orders", new, "successor")
raises(outbox.Replaced, write, "orders", old, "too late")
write("mail/0", old, "other election")

committed = [text for text, in sqlite3.connect("shop.db").execute("SELECT * FROM sent")]
assert committed == ["first", "same token", "successor", "other election"], committed
"#;
    check_recipe(SCRIPT);
}

#[test]
fn instance_is_listed_again_after_its_lease_has_ended() {
    const SCRIPT: &str = r"
def end_lease():
    assert instances.addresses() == ['web1:80']
    lease = billing.call('GET', '/v1/kv/shop/instances/web1:80')['lease']
    billing.call('DELETE', f'/v1/leases/{lease}')
    assert instances.addresses() == []
instances.announce('web1:80', Rounds(2, end_lease))
instances.announce('web1:80', Rounds(1))
assert instances.addresses() == []
";
    check_recipe(SCRIPT);
}

/// Runs a file of tests beside the page's files, and checks how many have passed.
fn check_with_pytest(name: &str, text: Option<&str>, count: usize) {
    if !python::is_installed() {
        return;
    }
    if !python::interpreter().args(["-c", "import pytest"]).output().unwrap().status.success() {
        return report_missing("pytest is not installed");
    }
    let cluster = start_host();
    if let Some(text) = text {
        fs::write(cluster.directory.path().join(name), text).unwrap();
    }
    let mut pytest = on_host(&cluster, "python3");
    pytest.args(["-m", "pytest", "-Werror", "-p", "quorumd.pytest_plugin", name]);
    let said = run(pytest.env("QUORUMD", program("quorumd")));
    assert!(said.contains(&format!(" {count} passed")), "{said}");
}

#[test]
#[ignore = "slow"]
fn tests_of_the_page_pass() {
    check_with_pytest("test_orders.py", None, 2);
}

#[test]
fn fixture_has_an_agent_with_the_rule_of_the_test_and_long_tokens() {
    const TEST: &str = r#"
import billing, pytest, quorumd
def test_rule(quorumd_agent):
    assert quorumd.Client().socket == quorumd_agent.client.socket
    quorumd_agent.client.put("key", "allowed")
    quorumd_agent.set_rule(campaign=["mail/*"], max_rate=500)
    with pytest.raises(quorumd.Forbidden):
        quorumd_agent.client.get("key")
    with quorumd_agent.client.candidate("mail/0") as candidate:
        assert candidate.step(60, wait=60).token > 10**13
        assert billing.call("GET", "/v1/elections/mail/0")["candidates"] == []

    with pytest.raises(quorumd.Problem, match="reed"):
        quorumd_agent.set_rule(reed="key")
    quorumd_agent.set_rule(read="key")
    assert quorumd_agent.client.get("key").text == "allowed"
"#;
    check_with_pytest("test_rule.py", Some(TEST), 1);
}

#[test]
fn units_are_valid_and_expect_the_exit_status_of_elect() {
    if !has(&["systemd-analyze"]) {
        return;
    }
    let cluster = start_host();
    let [unit] = blocks(PAGE, "ini").try_into().unwrap();
    let [replacement, _] = blocks("docs/guides/locks.md", "ini").try_into().unwrap();
    let start = unit.lines().find(|line| line.starts_with("ExecStart=")).unwrap();
    verify_unit(cluster.directory.path(), &unit);
    verify_unit(cluster.directory.path(), &unit.replace(start, &replacement));

    let arguments = replacement.split(' ').skip(1).take_while(|word| *word != "--");
    let work = ["--", "sh", "-c", "echo working; exec sleep 600"];
    let mut elect = Group::start(quorumctl(cluster.socket(0)).args(arguments).args(work));
    wait_until("the program runs", || elect.said().find("working"));
    let status = elect.terminate().code().unwrap();
    assert!(replacement.contains(&format!("SuccessExitStatus={status}\n")), "{status}");
}

#[test]
fn the_commands_of_units_fill_their_slots_and_a_standby_takes_over() {
    let cluster = start_host();
    let units = blocks("docs/guides/locks.md", "ini");
    for (unit, verb, name, slots) in
        [(&units[0], "elect", "reports", 1), (&units[1], "lock", "encoders", 2)]
    {
        let start = || {
            let arguments = unit.split(' ').skip(1).take_while(|word| *word != "--");
            let work = ["--", "sh", "-c", "echo working; exec sleep 600"];
            Group::start(quorumctl(cluster.socket(0)).args(arguments).args(work))
        };
        let mut holders: Vec<Group> = (0..slots).map(|_| start()).collect();
        for holder in &holders {
            wait_until("the program runs", || holder.said().find("working"));
        }

        let standby = start();
        wait_until("the standby has queued", || {
            let list = run(quorumctl(cluster.socket(0)).args([verb, name, "--list"]));
            (list.matches(" lease ").count() == slots + 1).then_some(())
        });
        assert!(!standby.said().contains("working"), "{}", standby.said());

        let status = holders[0].terminate().code().unwrap();
        assert!(unit.contains(&format!("SuccessExitStatus={status}\n")), "{status}");
        wait_until("the standby takes over", || standby.said().find("working"));
    }
}

fn verify_unit(directory: &Path, unit: &str) {
    // systemd requires the program to be installed.
    let path = directory.join("billing.service");
    fs::write(&path, unit.replace("ExecStart=", "ExecStart=/usr/bin/env ")).unwrap();

    let mut analyze = Command::new("systemd-analyze");
    let said = run(analyze.args(["verify", "--man=no", "--recursive-errors=no"]).arg(path));
    assert!(!said.contains("billing.service"), "{said}");
}
