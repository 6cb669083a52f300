//! `quorumd dev`: starts a cluster of several processes on loopback addresses, watches it and stops
//! it.
//!
//! `dev_files` creates the files. The nodes are ordinary ones, started by `run`. No node outlives
//! this process: the main thread starts each of them, and the kernel kills them when that thread
//! ends (`parent`).

use std::fs::{self, File};
use std::io::ErrorKind;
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
/// Time that a node has to respond to one request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of lines from a node's log that are printed when it fails.
const LOG_LINES: usize = 10;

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
    /// Also serve the API over TCP, as Java needs it: n1 on 127.0.0.1:PORT, n2 on the next port...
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
    if let Some(first_port) = options.http {
        for (node, port) in cluster.nodes.iter_mut().zip(first_port..=u16::MAX) {
            node.serve_http(port)?;
        }
    }

    // The runtime uses only this thread, because the kernel kills a child when the *thread* that
    // started it ends (prctl(2)).
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the runtime")?;
    runtime.block_on(supervise(&cluster))
}

async fn supervise(cluster: &DevCluster) -> Result<(), Failure> {
    let mut signals = StopSignals::new().context("cannot listen for signals")?;
    remove_cluster_file(cluster)?;
    let _ports = reserve_ports(cluster).await?;

    print_line(&format!("starting {} nodes", cluster.nodes.len()));
    let mut processes = Processes::start(cluster)?;
    let outcome = tokio::select! {
        signal = signals.next() => Ok(Some(signal)),
        ready = processes.ready() => ready.map(|()| None),
    };
    let outcome = match outcome {
        Ok(None) => {
            write_cluster_file(cluster, &processes)?;
            print_line(&instructions(cluster)?);
            Ok(processes.watch(&mut signals).await)
        }
        Ok(Some(signal)) => Ok(signal),
        Err(error) => Err(error),
    };

    if let Ok(signal) = &outcome {
        print_line(&format!("{signal}: stopping; a second signal stops immediately"));
    }
    let clean = processes.stop(&mut signals).await;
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
    let addresses = cluster.nodes.iter().flat_map(|node| {
        let all = [Some(node.config.listen), node.config.etcd, node.http()];
        all.into_iter().flatten().map(move |address| (node, address))
    });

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

/// The processes of the nodes, in the order of the nodes.
struct Processes<'a> {
    running: Vec<Process<'a>>,
}

struct Process<'a> {
    node: &'a DevNode,
    pid: u32,
    /// `None` once the process has ended.
    child: Option<Child>,
}

impl<'a> Processes<'a> {
    fn start(cluster: &'a DevCluster) -> anyhow::Result<Self> {
        let program = std::env::current_exe().context("cannot find the path of this program")?;
        let mut running = Vec::new();
        for node in &cluster.nodes {
            let child = start_node(&program, node)
                .with_context(|| format!("cannot start node {}", node.name))?;
            let pid = child.id().with_context(|| format!("node {} has exited", node.name))?;
            running.push(Process { node, pid, child: Some(child) });
        }
        Ok(Self { running })
    }

    /// Waits until every node is ready. Fails if a node ends, or if it takes too long.
    async fn ready(&mut self) -> anyhow::Result<()> {
        let mut deadline = Instant::now() + READY_TIMEOUT;
        deadline += READY_TIMEOUT_PER_NODE * u32::try_from(self.running.len())?;

        let mut waiting = JoinSet::new();
        for process in &self.running {
            let socket = process.node.config.socket.path.clone();
            let name = process.node.name.clone();
            waiting.spawn(async move {
                let response = wait_until_ready(&socket, deadline).await;
                response.map_err(|last| anyhow!("node {name} is not ready: {last}"))
            });
        }

        loop {
            tokio::select! {
                (index, status) = self.ended() => {
                    let Some(process) = self.running.get(index) else { continue };
                    bail!(
                        "node {} ended {}; the end of {}:\n{}",
                        process.node.name,
                        describe(status),
                        process.node.log.display(),
                        tail(&process.node.log)
                    );
                }
                done = waiting.join_next() => match done {
                    Some(response) => response.context("a task that waits for a node failed")??,
                    None => return Ok(()),
                },
            }
        }
    }

    /// Reports nodes that end unexpectedly. Returns when a signal arrives.
    async fn watch(&mut self, signals: &mut StopSignals) -> &'static str {
        loop {
            tokio::select! {
                signal = signals.next() => return signal,
                (index, status) = self.ended() => {
                    let Some(process) = self.running.get(index) else { continue };
                    print_line(&format!(
                        "node {} (pid {}) ended {}; the others still run. To start it again:\n  \
                         quorumd run --config {}",
                        process.node.name,
                        process.pid,
                        describe(status),
                        process.node.config_path.display()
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
    async fn stop(&mut self, signals: &mut StopSignals) -> bool {
        for process in self.running.iter().filter(|process| process.child.is_some()) {
            // This fails only if the process has just ended.
            let pid = i32::try_from(process.pid).ok().and_then(Pid::from_raw);
            let _ = pid.map(|pid| kill_process(pid, Signal::TERM));
        }

        let grace = |process: &Process<'_>| process.node.config.shutdown_grace.as_millis();
        let longest = self.running.iter().map(grace).max().unwrap_or(0);
        let deadline = Instant::now() + Duration::from_millis(longest) + STOP_MARGIN;
        let mut clean = true;
        while self.running.iter().any(|process| process.child.is_some()) {
            tokio::select! {
                (_, status) = self.ended() => clean &= status.is_ok_and(|status| status.success()),
                _ = signals.next() => break,
                () = tokio::time::sleep_until(deadline) => break,
            }
        }

        for process in &mut self.running {
            if let Some(mut child) = process.child.take() {
                clean = false;
                // This fails only if the process has just ended.
                let _ = child.kill().await;
            }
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

fn start_node(program: &Path, node: &DevNode) -> anyhow::Result<Child> {
    let log = File::options()
        .create(true)
        .append(true)
        .open(&node.log)
        .with_context(|| format!("cannot open {}", node.log.display()))?;
    let also = log.try_clone()?;

    let mut command = Command::new(program);
    command
        .arg("run")
        .arg("--config")
        .arg(&node.config_path)
        .arg("--exit-with-parent")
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
}

#[derive(Serialize)]
struct ClusterNode<'a> {
    name: &'a str,
    pid: u32,
    socket: &'a Path,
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

fn write_cluster_file(cluster: &DevCluster, processes: &Processes<'_>) -> anyhow::Result<()> {
    let nodes = processes.running.iter().map(|process| ClusterNode {
        name: &process.node.name,
        pid: process.pid,
        socket: &process.node.config.socket.path,
        config: &process.node.config_path,
        etcd: process.node.config.etcd.map(|address| format!("http://{address}")),
        http: process.node.http().map(|address| format!("http://{address}")),
    });
    let text = serde_json::to_string_pretty(&ClusterFile { nodes: nodes.collect() })?;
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

/// Returns the three requests that applications need, as commands that can be repeated.
fn requests(socket: &str) -> String {
    let curl = format!("curl --unix-socket {socket}");
    format!(
        "# Lead for 5 s, and repeat this to stay the leader. Any other id gets 409.\n\
         # A program must draw a random id, because two copies with the same id both lead.\n\
         {curl} -X POST 'http://q/v1/lead/reports?for=5s&id=alice'\n\
         # Wait for a lock, which ends by itself.\n\
         {curl} -X POST 'http://q/v1/locks/order-1?for=2s&wait=20s'\n\
         # Read configuration. Pass the returned revision and epoch to wait for a change.\n\
         {curl} 'http://q/v1/kv?prefix=shop/&wait_after=0&epoch=0'"
    )
}

/// Returns commands to try, with the paths of this cluster.
fn instructions(cluster: &DevCluster) -> anyhow::Result<String> {
    let first = cluster.nodes.first().context("a cluster has at least one node")?;
    let socket = first.config.socket.path.display().to_string();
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

    let over_tcp = first.http().map(|at| format!("curl http://{at}/v1/status\n"));
    let over_tcp = over_tcp.unwrap_or_default();

    Ok(format!(
        "{} nodes are ready in {}{learners}; Ctrl-C stops them\n\n\
         {requests}\n{over_tcp}\n\
         export QUORUMD_SOCKET={socket}\n\
         {control} put shop/greeting hello\n\
         {control} lock demo -- sh -c 'echo holding with token $QUORUMD_TOKEN'\n\
         {control} status\n",
        cluster.nodes.len(),
        cluster.directory.display()
    ))
}
