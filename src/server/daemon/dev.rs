//! `quorumd dev`: starts a cluster of several processes on loopback addresses, watches it and stops
//! it.
//!
//! `dev_files` and `dev_agent` create the files. The nodes and the agent are ordinary ones. None
//! outlives this process: the main thread starts each of them, and the kernel kills them when that
//! thread ends (`parent`).

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use rustix::process::{Pid, Signal, kill_process};
use serde::Serialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, UnixStream};
use tokio::process::{Child, Command};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::files::dev_agent::{self, DevAgent};
use super::files::dev_files::{self, DevCluster, DevNode};
use super::process::exit::{ExitCode, Failure, print_line, report_result};
use super::process::signals::StopSignals;

/// Time within which the nodes must find a leader and catch up.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// Additional time for each node, because all of them share the processors of this host.
const READY_TIMEOUT_PER_NODE: Duration = Duration::from_secs(2);
/// Time between two checks of a node that is not ready, or of a port that is in use.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Time to wait for a port that a process of an earlier, just killed run may still use.
const PORT_TIMEOUT: Duration = Duration::from_secs(3);
/// Time that a node has to stop, in addition to its own `shutdown_grace`.
const STOP_MARGIN: Duration = Duration::from_secs(2);
/// Time for which a stopping agent tries to send its callers' last releases.
const AGENT_GRACE: Duration = Duration::from_secs(5);
/// Time that a node has to respond to one request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of lines from a node's log that are printed when it fails.
const LOG_LINES: usize = 10;
/// The name of the agent's host in lists and histories.
const AGENT_HOST: &str = "app1";

/// The command line options of `quorumd dev`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = Self::examples())]
pub struct DevOptions {
    /// Number of voters, 1 to 9 [default: 3, or the number that --dir already contains]
    #[arg(long, value_name = "N")]
    pub voters: Option<usize>,
    /// Number of learners [default: 0, or the number that --dir already contains]
    #[arg(long, value_name = "N")]
    pub learners: Option<usize>,
    /// Directory for the nodes' configuration files, certificates, data, sockets and logs
    #[arg(long = "dir", value_name = "DIR", default_value = "quorumd-dev")]
    pub directory: PathBuf,
    /// Add an agent, whose rule is in DIR/n1/quorumd.yaml, and issue fencing tokens as long as in
    /// production. --dir keeps both
    #[arg(long)]
    pub agent: bool,
    /// Also serve the API over TCP, as Java needs it: n1 on 127.0.0.1:PORT, n2 on the next port...
    /// An agent comes before n1
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..65_000))]
    pub http: Option<u16>,
}

impl DevOptions {
    /// Returns the end of the help: how to start a cluster, and the first requests to it.
    pub fn examples() -> String {
        let requests = requests("quorumd-dev/n1/quorumd.sock").replace('\n', "\n  ");
        format!("Examples:\n  quorumd dev    # then, in a second terminal:\n  {requests}")
    }
}

/// Runs a cluster until SIGINT or SIGTERM.
pub fn dev(options: &DevOptions) -> ExitCode {
    report_result(start(options))
}

fn start(options: &DevOptions) -> Result<(), Failure> {
    let mut cluster = dev_files::prepare(&options.directory, options.voters, options.learners)?;
    let has_agent = options.agent || dev_agent::exists(&cluster.directory);
    let mut agent = has_agent.then(|| dev_agent::prepare(&mut cluster)).transpose()?;

    if let Some(first_port) = options.http {
        let mut ports = first_port..=u16::MAX;
        if let Some(agent) = &mut agent {
            agent.http = ports.next().map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
        }
        for (node, port) in cluster.nodes.iter_mut().zip(ports) {
            node.serve_http(port)?;
        }
    }

    // The runtime uses only this thread, because the kernel kills a child when the *thread* that
    // started it ends (prctl(2)).
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the runtime")?;
    runtime.block_on(supervise(&cluster, agent.as_ref()))
}

async fn supervise(cluster: &DevCluster, agent: Option<&DevAgent>) -> Result<(), Failure> {
    let mut signals = StopSignals::new().context("cannot listen for signals")?;
    remove_cluster_file(cluster)?;
    let _ports = reserve_ports(cluster).await?;

    print_line(&format!("starting {} nodes", cluster.nodes.len()));
    let mut processes = Processes::default();
    let outcome = tokio::select! {
        signal = signals.next() => Ok(Some(signal)),
        ready = processes.start(cluster, agent) => ready.map(|()| None),
    };
    let outcome = match outcome {
        Ok(None) => {
            write_cluster_file(cluster, agent, &processes)?;
            print_line(&instructions(cluster, agent)?);
            Ok(processes.watch(&mut signals).await)
        }
        Ok(Some(signal)) => Ok(signal),
        Err(error) => Err(error),
    };

    if let Ok(signal) = &outcome {
        print_line(&format!("{signal}: stopping; a second signal stops immediately"));
    }
    let clean = processes.stop(cluster, &mut signals).await;
    remove_cluster_file(cluster)?;

    // A failed start is reported only now, after the remaining nodes have been stopped.
    outcome?;
    if !clean {
        return Err(anyhow!("some nodes did not stop cleanly: see their logs").into());
    }
    print_line("stopped; the same command starts this cluster again with its data");
    Ok(())
}

/// Returns one socket per address, which reserves its port. See [`dev_files::reserve`].
async fn reserve_ports(cluster: &DevCluster) -> anyhow::Result<Vec<TcpSocket>> {
    let deadline = Instant::now() + PORT_TIMEOUT;
    let addresses =
        cluster.nodes.iter().flat_map(|node| node.addresses().map(move |address| (node, address)));

    let mut sockets = Vec::new();
    for (node, address) in addresses {
        let socket = loop {
            match dev_files::reserve(address) {
                Ok(socket) => break socket,
                Err(error) if error.kind() != ErrorKind::AddrInUse || Instant::now() > deadline => {
                    bail!(
                        "the address {address} of node {} cannot be used ({error}): stop the \
                         process that uses it, or change the address in {}/*/quorumd.yaml",
                        node.name,
                        cluster.directory.display()
                    );
                }
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        };
        sockets.push(socket);
    }
    Ok(sockets)
}

/// How a node or the agent is run.
struct Sidecar {
    /// What messages call it.
    title: String,
    /// The arguments with which a developer can also start it.
    arguments: Vec<OsString>,
    /// The option that ties it to this process.
    parent_option: &'static str,
    socket: PathBuf,
    log: PathBuf,
    /// The time that it needs to stop.
    grace: Duration,
}

impl Sidecar {
    fn of_node(node: &DevNode) -> Self {
        Self {
            title: format!("node {}", node.name),
            arguments: vec!["run".into(), "--config".into(), node.config_path.clone().into()],
            parent_option: "--exit-with-parent",
            socket: node.config.socket.path.clone(),
            log: node.log.clone(),
            grace: node.config.shutdown_grace.as_duration(),
        }
    }

    fn of_agent(agent: &DevAgent) -> Self {
        let mut arguments: Vec<OsString> = vec!["agent".into(), "--name".into(), AGENT_HOST.into()];
        arguments.extend(["--token-file".into(), agent.token.clone().into()]);
        arguments.extend(["--socket".into(), agent.socket.clone().into()]);
        // The address may have been edited since the token was made.
        arguments.extend(["--members".into(), agent.member.to_string().into()]);
        if let Some(address) = agent.http {
            arguments.extend(["--http".into(), address.to_string().into()]);
        }
        Self {
            title: "the agent".to_owned(),
            arguments,
            parent_option: "--dev-pid",
            socket: agent.socket.clone(),
            log: agent.log.clone(),
            grace: AGENT_GRACE,
        }
    }
}

/// The processes of the nodes in their order, and then that of the agent.
#[derive(Default)]
struct Processes {
    running: Vec<Process>,
}

struct Process {
    sidecar: Sidecar,
    pid: u32,
    /// `None` once the process has ended.
    child: Option<Child>,
}

impl Processes {
    /// Starts all processes, and returns when they are ready. May be dropped at any await.
    async fn start(
        &mut self,
        cluster: &DevCluster,
        agent: Option<&DevAgent>,
    ) -> anyhow::Result<()> {
        for node in &cluster.nodes {
            self.add(Sidecar::of_node(node))?;
        }
        self.ready().await?;

        // An agent that started with the nodes would be refused, and pause before its next attempt.
        if let Some(agent) = agent {
            self.add(Sidecar::of_agent(agent))?;
            self.ready().await?;
        }
        Ok(())
    }

    fn add(&mut self, sidecar: Sidecar) -> anyhow::Result<()> {
        let child = spawn(&sidecar).with_context(|| format!("cannot start {}", sidecar.title))?;
        let pid = child.id().with_context(|| format!("{} has exited", sidecar.title))?;
        self.running.push(Process { sidecar, pid, child: Some(child) });
        Ok(())
    }

    /// Waits until every process is ready. Fails if one ends, or if it takes too long.
    async fn ready(&mut self) -> anyhow::Result<()> {
        let mut deadline = Instant::now() + READY_TIMEOUT;
        deadline += READY_TIMEOUT_PER_NODE * u32::try_from(self.running.len())?;

        let mut waiting = JoinSet::new();
        for process in &self.running {
            let socket = process.sidecar.socket.clone();
            let title = process.sidecar.title.clone();
            waiting.spawn(async move {
                let response = wait_until_ready(&socket, deadline).await;
                response.map_err(|last| anyhow!("{title} is not ready: {last}"))
            });
        }

        loop {
            tokio::select! {
                (index, status) = self.ended() => {
                    let Some(process) = self.running.get(index) else { continue };
                    bail!(
                        "{} ended {}; the end of {}:\n{}",
                        process.sidecar.title,
                        describe(status),
                        process.sidecar.log.display(),
                        tail(&process.sidecar.log)
                    );
                }
                done = waiting.join_next() => match done {
                    Some(response) => response.context("a task that waits for a node failed")??,
                    None => return Ok(()),
                },
            }
        }
    }

    /// Reports processes that end unexpectedly. Returns when a signal arrives.
    async fn watch(&mut self, signals: &mut StopSignals) -> &'static str {
        loop {
            tokio::select! {
                signal = signals.next() => return signal,
                (index, status) = self.ended() => {
                    let Some(process) = self.running.get(index) else { continue };
                    print_line(&format!(
                        "{} (pid {}) ended {}; the others still run. To start it again:\n  \
                         quorumd {}",
                        process.sidecar.title,
                        process.pid,
                        describe(status),
                        process.sidecar.arguments.join(OsStr::new(" ")).display()
                    ));
                }
            }
        }
    }

    /// Waits for the next process to end, or forever if none runs. May be dropped at any await.
    async fn ended(&mut self) -> (usize, std::io::Result<ExitStatus>) {
        let mut waits = Vec::new();
        for (index, process) in self.running.iter_mut().enumerate() {
            if let Some(child) = &mut process.child {
                waits.push(Box::pin(async move { (index, child.wait().await) }));
            }
        }
        let (index, status) = first_of(waits).await;
        if let Some(process) = self.running.get_mut(index) {
            process.child = None;
        }
        (index, status)
    }

    /// Stops every process, and kills those that do not end in time, or all at once on a second
    /// signal. Returns true if all ended cleanly.
    async fn stop(&mut self, cluster: &DevCluster, signals: &mut StopSignals) -> bool {
        // The agent goes first, because it needs a node for its callers' last releases.
        let in_order = async {
            let agent_is_clean = self.terminate_from(cluster.nodes.len()).await;
            self.terminate_from(0).await && agent_is_clean
        };
        let mut clean = tokio::select! {
            clean = in_order => clean,
            _ = signals.next() => false,
        };

        for process in &mut self.running {
            if let Some(mut child) = process.child.take() {
                clean = false;
                // This fails only if the process has just ended.
                let _ = child.kill().await;
            }
        }
        clean
    }

    /// Sends SIGTERM to the processes from index `first` on. Returns true if they all ended cleanly
    /// and in time.
    async fn terminate_from(&mut self, first: usize) -> bool {
        let mut longest = Duration::ZERO;
        for process in self.running.iter().skip(first).filter(|process| process.child.is_some()) {
            // This fails only if the process has just ended.
            let pid = i32::try_from(process.pid).ok().and_then(Pid::from_raw);
            let _ = pid.map(|pid| kill_process(pid, Signal::TERM));
            longest = longest.max(process.sidecar.grace);
        }

        let deadline = Instant::now() + longest + STOP_MARGIN;
        let mut clean = true;
        while self.running.iter().skip(first).any(|process| process.child.is_some()) {
            let Ok((_, status)) = timeout_at(deadline, self.ended()).await else { return false };
            clean &= status.is_ok_and(|status| status.success());
        }
        clean
    }
}

/// Returns the output of the first future that is done, and drops the others. Waits forever if
/// there are none.
async fn first_of<F: Future + Unpin>(mut futures: Vec<F>) -> F::Output {
    std::future::poll_fn(move |context| {
        let mut polled = futures.iter_mut().map(|future| std::pin::Pin::new(future).poll(context));
        polled.find(std::task::Poll::is_ready).unwrap_or(std::task::Poll::Pending)
    })
    .await
}

fn spawn(sidecar: &Sidecar) -> anyhow::Result<Child> {
    let program = std::env::current_exe().context("cannot find the path of this program")?;
    let log = File::options()
        .create(true)
        .append(true)
        .open(&sidecar.log)
        .with_context(|| format!("cannot open {}", sidecar.log.display()))?;
    let also = log.try_clone()?;

    let mut command = Command::new(program);
    command
        .args(&sidecar.arguments)
        .arg(sidecar.parent_option)
        .arg(std::process::id().to_string())
        .stdin(Stdio::null())
        .stdout(log)
        .stderr(also)
        // Ctrl-C in a terminal sends a signal to the whole process group. Only this process should
        // receive it, and stop the nodes in order.
        .process_group(0)
        // These variables from systemd are meant for this process, not for the nodes.
        .env_remove("NOTIFY_SOCKET")
        .env_remove("JOURNAL_STREAM")
        .kill_on_drop(true);
    Ok(command.spawn()?)
}

/// Waits until the node reports that it is ready. The error describes the last attempt.
async fn wait_until_ready(socket: &Path, deadline: Instant) -> Result<(), String> {
    let mut last = String::from("it timed out before the first check");
    while Instant::now() < deadline {
        match timeout_at(deadline, timeout(RESPONSE_TIMEOUT, request_readiness(socket))).await {
            Ok(Ok(Ok(status))) if status == "200" => return Ok(()),
            Ok(Ok(Ok(status))) => last = format!("/readyz returns {status}"),
            Ok(Ok(Err(error))) => last = format!("{}: {error}", socket.display()),
            Ok(Err(_)) | Err(_) => last = "it does not respond".to_owned(),
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(last)
}

/// Returns the HTTP status of `GET /readyz`.
async fn request_readiness(socket: &Path) -> std::io::Result<String> {
    let mut stream = UnixStream::connect(socket).await?;
    let request = b"GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    stream.write_all(request).await?;
    let mut response = Vec::new();
    stream.take(64).read_to_end(&mut response).await?;
    let line = String::from_utf8_lossy(&response);
    Ok(line.split(' ').nth(1).unwrap_or("nothing").to_owned())
}

fn describe(status: std::io::Result<ExitStatus>) -> String {
    match status {
        Ok(status) => format!("({status})"),
        Err(error) => format!("(exit status unknown: {error})"),
    }
}

/// Returns the last lines of a log.
fn tail(path: &Path) -> String {
    let text = fs::read(path).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<_> = text.lines().rev().take(LOG_LINES).collect();
    lines.into_iter().rev().map(|line| format!("  {line}")).collect::<Vec<_>>().join("\n")
}

/// The contents of `DIR/cluster.json`, which exists only while the cluster runs.
#[derive(Serialize)]
struct ClusterFile<'a> {
    nodes: Vec<ClusterNode<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    agent: Option<ClusterNode<'a>>,
}

#[derive(Serialize)]
struct ClusterNode<'a> {
    name: &'a str,
    pid: u32,
    socket: &'a Path,
    /// For the agent, this is the file that has its rule.
    config: &'a Path,
    /// The address of the API of etcd.
    #[serde(skip_serializing_if = "Option::is_none")]
    etcd: Option<String>,
    /// The address of the loopback port.
    #[serde(skip_serializing_if = "Option::is_none")]
    http: Option<String>,
}

fn cluster_file(cluster: &DevCluster) -> PathBuf {
    cluster.directory.join("cluster.json")
}

fn write_cluster_file(
    cluster: &DevCluster,
    agent: Option<&DevAgent>,
    processes: &Processes,
) -> anyhow::Result<()> {
    let url = |address: SocketAddr| format!("http://{address}");
    let nodes = cluster.nodes.iter().zip(&processes.running).map(|(node, process)| ClusterNode {
        name: &node.name,
        pid: process.pid,
        socket: &node.config.socket.path,
        config: &node.config_path,
        etcd: node.config.etcd.map(url),
        http: node.http().map(url),
    });
    let agent = agent.zip(processes.running.last()).map(|(agent, process)| ClusterNode {
        name: AGENT_HOST,
        pid: process.pid,
        socket: &agent.socket,
        config: &agent.rule,
        etcd: None,
        http: agent.http.map(url),
    });
    let text = serde_json::to_string_pretty(&ClusterFile { nodes: nodes.collect(), agent })?;
    dev_files::write_atomically(&cluster_file(cluster), &text)
}

fn remove_cluster_file(cluster: &DevCluster) -> anyhow::Result<()> {
    let path = cluster_file(cluster);
    match fs::remove_file(&path) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(error).with_context(|| format!("cannot remove {}", path.display()))
        }
        _ => Ok(()),
    }
}

/// Returns the requests that applications need, as commands that can be repeated.
fn requests(socket: &str) -> String {
    let curl = format!("curl --unix-socket {socket}");
    format!(
        "# Draw a random id, because two programs with the same id both lead.\n\
         id=$(cat /proc/sys/kernel/random/uuid)\n\
         # Lead for 5 s, and repeat this to stay the leader. Any other id gets 409.\n\
         {curl} -X POST \"http://q/v1/lead/reports?for=5s&id=$id\"\n\
         # Leave the election when the work has ended.\n\
         {curl} -X DELETE \"http://q/v1/lead/reports?id=$id\"\n\
         # Wait for a lock, which ends by itself.\n\
         {curl} -X POST 'http://q/v1/locks/order-1?for=2s&wait=20s'\n\
         # Read configuration. Pass the returned revision and epoch to wait for a change.\n\
         {curl} 'http://q/v1/kv?prefix=shop/&wait_after=0&epoch=0'"
    )
}

/// Returns commands to try, with the paths of this cluster.
fn instructions(cluster: &DevCluster, agent: Option<&DevAgent>) -> anyhow::Result<String> {
    let first = cluster.nodes.first().context("a cluster has at least one node")?;
    let (socket, http) = match agent {
        Some(agent) => (&agent.socket, agent.http),
        None => (&first.config.socket.path, first.http()),
    };
    let socket = socket.display().to_string();
    let requests = requests(&socket);

    let control = std::env::current_exe()?.with_file_name("quorumctl");
    let control = if control.exists() {
        control.display().to_string()
    } else {
        "cargo run --bin quorumctl --".to_owned()
    };
    let learners = match cluster.learners {
        0 => String::new(),
        learners => format!(", the last {learners} of them learners"),
    };

    let about_agent = agent.map(|agent| {
        format!(
            "The commands below use the agent. Edit its rule in {}\n\
             For `services`, `move` and `pause`, add --socket {}\n\n",
            agent.rule.display(),
            first.config.socket.path.display()
        )
    });
    let about_agent = about_agent.unwrap_or_default();

    let over_tcp = http.map(|at| format!("curl http://{at}/v1/status\n"));
    let over_tcp = over_tcp.unwrap_or_default();

    Ok(format!(
        "{} nodes are ready in {}{learners}; Ctrl-C stops them\n\n\
         {about_agent}{requests}\n{over_tcp}\n\
         export QUORUMD_SOCKET={socket}\n\
         {control} put shop/greeting hello\n\
         {control} lock demo -- sh -c 'echo holding with token $QUORUMD_TOKEN'\n\
         {control} status\n",
        cluster.nodes.len(),
        cluster.directory.display()
    ))
}
