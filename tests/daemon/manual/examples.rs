//! Runs what the documentation teaches: the recipes for fencing, and a lock in the shell.
//!
//! The modules below run the other examples under faults.

mod consumers;
mod faults;
mod languages;
mod leaders;
mod lock_and_config;
mod proxies;
mod standbys;

use std::path::PathBuf;
use std::process::Command;

use crate::support::harness::{Cluster, has, repository};

fn example(name: &str) -> PathBuf {
    repository("examples").join(name)
}

/// Alice has lost the lock to Bob, and both sell one item, with their steps in every order.
#[test]
fn fencing_recipes_count_every_accepted_write() {
    const SCRIPT: &str = r#"
import itertools, re, sqlite3, sys, threading, types
guide, guarantees = (open(page).read() for page in sys.argv[1:])
register, select, update = re.findall('^(?:REGISTER|READ|WRITE) = "(.*)"', guide, re.M)
class Refused(Exception): pass
exec(re.search("```python\n(.*?)```", guarantees, re.S)[1])

def with_sql(token):
    ids = {"item": "x", "token": token}
    yield database.execute(register, ids) and 0
    row = database.execute(select, ids).fetchone()
    yield 0
    if row: yield database.execute(update, {**ids, "amount": row[0] - 1}).rowcount

def with_service(token):
    try:
        amount = read(service, token)
        yield 0
        write(service, amount - 1, token)
        yield 1
    except Refused: pass

for order in set(itertools.permutations([41, 57] * 3)):
    database = sqlite3.connect(":memory:")
    database.execute("CREATE TABLE stock AS SELECT 'x' item, 5 amount, 0 token")
    service = types.SimpleNamespace(mutex=threading.Lock(), token=0, value=5)
    stored = lambda: database.execute("SELECT amount FROM stock").fetchone()[0]
    for sell, left in (with_sql, stored), (with_service, lambda: service.value):
        steps = {token: sell(token) for token in (41, 57)}
        sold = [token for token in order if next(steps[token], 0)]
        assert 57 in sold and left() == 5 - len(sold), (sell, order)
"#;
    if has(&["python3"]) {
        let pages = ["docs/guides/applications.md", "docs/reference/guarantees.md"].map(repository);
        let output = Command::new("python3").args(["-c", SCRIPT]).args(pages).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
}

#[test]
fn shell_lock_passes_its_input_on_and_refuses_a_wrong_ttl() {
    if !has(&["bash", "curl", "jq", "setpriv"]) {
        return;
    }
    let cluster = Cluster::start();
    for (ttl, code, said) in [("10", 0, "hello"), ("10s", 2, "TTL=10s is no number")] {
        let mut shell = Command::new("sh");
        shell
            .args(["-c", r#"echo hello | bash "$0" .. cat 2>&1"#])
            .arg(example("lock_with_curl.sh"));
        let output =
            shell.env("QUORUMD_SOCKET", cluster.socket(0)).env("TTL", ttl).output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        assert!(output.stdout.starts_with(said.as_bytes()), "{output:?}");
    }
}
