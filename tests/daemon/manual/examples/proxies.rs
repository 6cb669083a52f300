//! Runs the examples for proxies: a certificate from a real certbot, and Patroni's leader.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use serde_json::json;

use super::example;
use crate::support::harness::{Cluster, Node, Options, Port, Process, has, program, quorumctl};
use crate::support::started::until;

#[track_caller]
fn succeeds(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
}

/// Runs the `files.yaml` of an example once, with the home of the node in place of `directory`.
fn render(node: &Node, name: &str, directory: &str) -> Output {
    let (folder, home) = (example(name).display().to_string(), node.home.display().to_string());
    let text = fs::read_to_string(example(name).join("files.yaml")).unwrap();
    let text = text
        .replace(directory, &home)
        .replace("/usr/local/bin", &folder)
        .replace("template: ", &format!("template: {folder}/"))
        .replace("/usr/bin/systemctl", "/bin/true");
    let config = node.home.join("files.yaml");
    fs::write(&config, text + "state_directory: notes\n").unwrap();
    quorumctl(&node.socket).args(["files", "--once", "--config"]).arg(config).output().unwrap()
}

#[test]
fn templates_follow_the_leader_of_patroni() {
    let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let node = &cluster.nodes[0];
    let put = |key: &str, value: &str| {
        succeeds(quorumctl(&node.socket).args(["put", &format!("/service/main/{key}"), value]));
    };
    let lead = |name: &str, host: &str, scheme: &str| {
        let api = format!("{scheme}://{host}:8008/patroni");
        let member =
            json!({"conn_url": format!("postgres://{host}:5433/postgres"), "api_url": api});
        put(&format!("members/{name}"), &member.to_string());
        put("leader", name);
    };
    let expect = |code: i32, haproxy: &str, pgbouncer: &str| {
        let output = render(node, "patroni", "/etc/patroni-leader");
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        for (file, end) in [("haproxy.cfg", haproxy), ("pgbouncer.ini", pgbouncer)] {
            let text = fs::read_to_string(node.home.join(file)).unwrap();
            assert!(text.ends_with(&format!(" {end}\n")), "{text}");
        }
    };
    expect(0, "no leader.", "host=/nonexistent");
    lead("db 2#ü;\"", "[::1]", "https");
    expect(0, "[::1]:5433 check port 8008 check-ssl verify none", "host=::1 port=5433");
    lead("web1", "db-1.example", "http");
    expect(0, "db-1.example:5433 check port 8008", "host=db-1.example port=5433");
    lead("web2", "two\nlines", "http");
    expect(1, "db-1.example:5433 check port 8008", "host=db-1.example port=5433");
    put("leader", "no member");
    expect(0, "no leader.", "host=/nonexistent");
}

/// An ACME server for tests, which treats every challenge as passed.
struct Pebble {
    _process: Process,
    port: Port,
    home: PathBuf,
}

impl Pebble {
    fn start(home: &Path) -> Self {
        let request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=acme \
                       -addext subjectAltName=IP:127.0.0.1 -keyout acme.key -out acme.pem";
        succeeds(Command::new("openssl").args(request.split(' ')).current_dir(home));
        let port = Port::reserve();
        let config = json!({"pebble": {
            "listenAddress": port.address, "certificate": "acme.pem", "privateKey": "acme.key",
        }});
        fs::write(home.join("acme.json"), config.to_string()).unwrap();
        let mut pebble = Command::new("pebble");
        pebble.args(["-config", "acme.json"]).current_dir(home);
        pebble.env("PEBBLE_VA_ALWAYS_VALID", "1").env("PEBBLE_VA_NOSLEEP", "1");
        pebble.env("PEBBLE_WFE_NONCEREJECT", "0");
        let log = fs::File::create(home.join("acme.log")).unwrap();
        let process = Process::spawn(pebble.stdout(log.try_clone().unwrap()).stderr(log));
        until("pebble listens", || std::net::TcpStream::connect(port.address).is_ok());
        Self { _process: process, port, home: home.to_owned() }
    }

    /// Returns the command of the example, for this CA.
    fn certbot(&self, node: &Node) -> Command {
        let line = "lock certbot -- shared-certbot --agree-tos --register-unsafely-without-email \
                    -d localhost --manual --manual-auth-hook";
        let mut path = vec![example("certbot"), program("quorumctl").with_file_name("")];
        path.extend(std::env::split_paths(&std::env::var_os("PATH").unwrap()));
        let mut command = quorumctl(&node.socket);
        command.args(line.split(' ')).args(["share-challenge 0", "--logs-dir"]).arg(&node.home);
        command.arg(format!("--server=https://{}/dir", self.port.address));
        command.env("REQUESTS_CA_BUNDLE", self.home.join("acme.pem")).env("no_proxy", "*");
        command.env("RUNTIME_DIRECTORY", &self.home);
        command.env("PATH", std::env::join_paths(path).unwrap());
        command
    }
}

#[test]
#[ignore = "slow"]
fn any_host_renews_the_certificate_and_none_gets_half_a_pair() {
    if !has(&["pebble", "certbot", "jq", "openssl"]) {
        return;
    }
    let mut cluster = Cluster::start();
    let pebble = Pebble::start(cluster.directory.path());
    let pair = |node: &Node, code: i32| {
        let output = render(node, "certbot", "/etc/shared-certbot");
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        let file = node.home.join("site.pem");
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        fs::read_to_string(file).unwrap()
    };
    let first = cluster.others(cluster.leader())[0];
    succeeds(&mut pebble.certbot(&cluster.nodes[first]));
    let old = pair(&cluster.nodes[first], 0);
    cluster.nodes[first].kill();

    let [second, third] = cluster.others(first).map(|node| &cluster.nodes[node]);
    assert_eq!(pair(third, 0), old);
    succeeds(pebble.certbot(second).arg("--force-renewal"));
    let new = pair(third, 0);
    assert_ne!(new, old);

    let key = |pair: &str| pair.rfind("-----BEGIN").unwrap();
    let mixed = format!("{}{}", &new[..key(&new)], &old[key(&old)..]);
    succeeds(quorumctl(&second.socket).args(["put", "certbot/pem", "--", &mixed]));
    assert_eq!(pair(third, 1), new);
    succeeds(&mut pebble.certbot(third));
    assert_eq!(pair(second, 0), new, "a certificate that is not due is stored again, not renewed");
}
