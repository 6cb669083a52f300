//! Makes clusters that serve agents, starts agents, and sends requests directly to their port.

use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use h2::client::ResponseFuture;
use quorumd::server::pki::AgentToken;
use rustls::ClientConfig;
use tokio::runtime::Runtime;

use super::harness::{
    CLUSTER, Cluster, Options, Port, Process, WAIT_TIMEOUT, expect_ctl, quorumd, wait_until,
};
use super::http::{Answer, try_ask};

/// The settings of a rule that may use all names.
pub const ALL: &str = r#"read: "*", write: "*", lock: "*", campaign: "*""#;

/// Voters with a port for agents.
pub struct AgentCluster {
    pub cluster: Cluster,
    ports: Vec<Port>,
}

impl AgentCluster {
    /// Starts three voters. Each rule is a name and its settings without `keys`, such as
    /// `("shop", "lock: 'shop/*', max_rate: 5")`, and gets a token.
    pub fn start(rules: &[(&str, &str)]) -> Self {
        Self::with(&Options::default(), rules)
    }

    pub fn with(options: &Options, rules: &[(&str, &str)]) -> Self {
        let cluster = Cluster::prepare_members(options);
        let ports = cluster.nodes.iter().map(|_| Port::reserve()).collect();
        let mut this = Self { cluster, ports };
        let rule = |(name, settings): &(&str, &str)| {
            format!("    {name}: {{keys: [\"{}\"], {settings}}}\n", this.create_token(name))
        };
        let rules: String = rules.iter().map(rule).collect();

        for node in 0..this.ports.len() {
            let config = &this.cluster.nodes[node].config;
            let section = format!("\nagents:\n  listen: \"{}\"\n  rules:\n", this.address(node));
            fs::write(config, fs::read_to_string(config).unwrap() + &section + &rules).unwrap();
            this.cluster.run(node);
        }
        this.cluster.nodes.iter_mut().for_each(|node| node.until_ready());
        this
    }

    /// Returns the address at which a member serves agents.
    pub fn address(&self, node: usize) -> SocketAddr {
        self.ports[node].address
    }

    /// Returns the value of `--members` for these members.
    pub fn members(&self, nodes: &[usize]) -> String {
        Vec::from_iter(nodes.iter().map(|node| self.address(*node).to_string())).join(",")
    }

    /// Returns the file of a rule's token.
    pub fn token(&self, name: &str) -> PathBuf {
        self.cluster.directory.path().join(format!("{name}.token"))
    }

    /// Writes a token with the addresses of all members, and returns its key.
    pub fn create_token(&self, name: &str) -> String {
        let addresses = self.ports.iter().map(|port| port.address.to_string()).collect();
        let token = AgentToken::create(CLUSTER, self.cluster.authority.pin(), addresses);
        token.save(&self.token(name)).unwrap();
        token.key()
    }

    /// Replaces a text in the configuration of a member, and reloads it.
    pub fn edit(&self, node: usize, old: &str, new: &str) {
        let node = &self.cluster.nodes[node];
        let next = node.config.with_extension("next");
        fs::write(&next, fs::read_to_string(&node.config).unwrap().replace(old, new)).unwrap();
        fs::rename(next, &node.config).unwrap();
        expect_ctl(&node.socket, 0, "reload");
    }

    /// Starts an agent on the host `name`, and waits until it is ready.
    pub fn agent(&self, rule: &str, name: &str) -> Agent {
        self.agent_with(rule, name, &[])
    }

    /// The same with more arguments, such as `["--members", &cluster.members(&[0, 1])]`.
    pub fn agent_with(&self, rule: &str, name: &str, more: &[&str]) -> Agent {
        let home = tempfile::tempdir_in(&self.cluster.directory).unwrap().keep();
        let arguments = ["--name", name].iter().chain(more).map(|it| it.to_string()).collect();
        let mut agent =
            Agent { socket: home.join("s"), token: self.token(rule), arguments, process: None };
        agent.restart();
        agent
    }

    /// Connects to the port of a member with the token of a rule.
    pub fn connect(&self, node: usize, rule: &str) -> Direct {
        Direct::open(self.address(node), &self.token(rule)).unwrap()
    }
}

/// An agent. `http::ask` and `harness::ctl` work with its socket. Dropping it kills the process.
pub struct Agent {
    pub socket: PathBuf,
    pub token: PathBuf,
    pub arguments: Vec<String>,
    pub process: Option<Process>,
}

impl Agent {
    /// Kills the process if it runs, starts it, and waits until it is ready.
    pub fn restart(&mut self) {
        self.kill();
        self.spawn();
        self.until_ready();
    }

    pub fn spawn(&mut self) {
        let log = self.socket.with_file_name("log");
        let log = File::options().create(true).append(true).open(log).unwrap();
        let mut command = quorumd();
        command.args(["agent", "--token-file"]).arg(&self.token).arg("--socket").arg(&self.socket);
        command.args(&self.arguments).stdout(log.try_clone().unwrap()).stderr(log);
        self.process = Some(Process::spawn(&mut command));
    }

    #[track_caller]
    pub fn until_ready(&self) {
        wait_until("the agent is ready", || {
            try_ask(&self.socket, "GET /readyz", &[], b"").ok().filter(|it| it.status == 200)
        });
    }

    pub fn kill(&mut self) {
        self.process = None;
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.socket.with_file_name("log")).unwrap_or_default()
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("---- the log of the agent {:?} ----\n{}", self.arguments, self.log());
        }
    }
}

/// A connection to the port for agents, without an agent.
pub struct Direct {
    /// The host name in its requests.
    pub host: &'static str,
    sender: h2::client::SendRequest<Bytes>,
    runtime: Runtime,
}

/// A response whose body has not been read.
pub type Unread = http::Response<h2::RecvStream>;

impl Direct {
    pub fn open(address: SocketAddr, token: &Path) -> io::Result<Self> {
        Self::open_with(address, AgentToken::load(token).unwrap().client_config().unwrap())
    }

    pub fn open_with(address: SocketAddr, tls: Arc<ClientConfig>) -> io::Result<Self> {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let (sender, connection) = runtime.block_on(async {
            let socket = tokio::net::TcpStream::connect(address).await?;
            socket.set_nodelay(true)?;
            let connector = tokio_rustls::TlsConnector::from(tls);
            let socket = connector.connect(address.ip().into(), socket).await?;
            let mut builder = h2::client::Builder::new();
            builder.initial_connection_window_size(1 << 30);
            builder.handshake(socket).await.map_err(io::Error::other)
        })?;
        runtime.spawn(connection);
        Ok(Self { host: "pod", sender, runtime })
    }

    fn wait<T>(&self, work: impl Future<Output = T>) -> T {
        self.runtime.block_on(async { tokio::time::timeout(WAIT_TIMEOUT, work).await.unwrap() })
    }

    /// Sends a request, and waits for the head of its response. `line` is `METHOD TARGET`.
    pub fn send(
        &self,
        line: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> Result<Unread, h2::Error> {
        let (method, target) = line.split_once(' ').unwrap();
        let mut request = http::Request::builder().method(method).uri(format!("https://q{target}"));
        for (name, value) in [("quorumd-agent-host", self.host)].iter().chain(headers) {
            request = request.header(*name, *value);
        }
        self.wait(async {
            let mut sender = self.sender.clone().ready().await?;
            let (response, mut rest) =
                sender.send_request(request.body(()).unwrap(), body.is_empty())?;
            if !body.is_empty() {
                // The member may already have refused the request.
                let _ = rest.send_data(body.to_owned().into(), true);
            }
            response.await
        })
    }

    /// Announces a value of this size, and never sends it. Dropping the result cancels it.
    pub fn begin_put(&self, key: &str, bytes: usize) -> (ResponseFuture, h2::SendStream<Bytes>) {
        let request = http::Request::put(format!("https://q/v1/kv/{key}"))
            .header("quorumd-agent-host", self.host)
            .header("content-length", bytes);
        let mut sender = self.wait(self.sender.clone().ready()).unwrap();
        sender.send_request(request.body(()).unwrap(), false).unwrap()
    }

    /// Returns the next part of a body, or `None` at its end.
    pub fn next(&self, response: &mut Unread) -> Option<Bytes> {
        let part = self.wait(response.body_mut().data())?.ok()?;
        let _ = response.body_mut().flow_control().release_capacity(part.len());
        Some(part)
    }

    /// Reads the rest of a response.
    pub fn read(&self, mut response: Unread) -> Answer {
        let body = std::iter::from_fn(|| self.next(&mut response)).flatten().collect();
        let headers = response.headers().iter();
        let headers = headers.map(|(name, it)| (name.to_string(), it.to_str().unwrap().into()));
        Answer { status: response.status().as_u16(), headers: headers.collect(), body }
    }

    #[track_caller]
    pub fn ask(&self, line: &str, headers: &[(&str, &str)], body: &str) -> Answer {
        self.read(self.send(line, headers, body).expect(line))
    }

    #[track_caller]
    pub fn get(&self, target: &str) -> Answer {
        self.ask(&format!("GET {target}"), &[], "")
    }
}
