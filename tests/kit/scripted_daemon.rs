//! A daemon for tests. It responds to requests on a unix socket as a script determines, and records
//! them. It knows only as much HTTP as the client needs.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::mpsc;

/// A request that the daemon has received.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Seen {
    /// The number of the connection, from 0.
    pub connection: usize,
    pub method: String,
    pub target: String,
    /// Names and values. The names are in lower case.
    pub headers: Vec<(String, String)>,
    pub body: String,
}

impl Seen {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(at, _)| at == name).map(|(_, value)| value.as_str())
    }

    /// Returns the method and the target, such as `GET /v1/status`.
    pub fn line(&self) -> String {
        format!("{} {}", self.method, self.target)
    }
}

/// The daemon's reaction to a request.
pub enum Reply {
    /// Close the connection without a response.
    Drop,
    /// Respond with this status, these headers and this body.
    Full(u16, Vec<(&'static str, String)>, String),
    /// React like this after a while.
    Late(Duration, Box<Reply>),
    /// Send no response, and keep the connection open.
    Silence,
    /// Respond with the lines that a [`StreamHandle`] sends.
    Stream(mpsc::UnboundedReceiver<String>),
}

impl Reply {
    pub fn json(status: u16, body: impl ToString) -> Self {
        Self::Full(status, vec![("content-type", "application/json".into())], body.to_string())
    }

    pub fn problem(status: u16, code: &str, applied: &str) -> Self {
        Self::json(
            status,
            format!(
                r#"{{"type":"/problems/{code}","title":"{code}",
                "status":{status},"detail":"said so","code":"{code}","applied":"{applied}"}}"#
            ),
        )
    }
}

/// Returns the response to `POST /v1/leases`.
pub fn lease_granted() -> Reply {
    let lease =
        r#"{"lease":"a1","ttl_ms":10000,"valid_for_ms":9000,"bind":"process","revision":6}"#;
    Reply::json(201, lease)
}

/// Returns the response to `DELETE /v1/leases/a1`.
pub fn lease_revoked() -> Reply {
    Reply::json(200, r#"{"lease":"a1","revision":9}"#)
}

/// The test's end of a stream. An empty text breaks the connection. Dropping the handle ends the
/// stream properly.
#[derive(Clone)]
pub struct StreamHandle(mpsc::UnboundedSender<String>);

impl StreamHandle {
    pub fn new() -> (Self, Reply) {
        let (sender, receiver) = mpsc::unbounded_channel();
        (Self(sender), Reply::Stream(receiver))
    }

    pub fn line(&self, line: impl ToString) {
        // This fails if the client has closed the connection.
        let _ = self.0.send(format!("{}\n", line.to_string()));
    }

    pub fn break_off(&self) {
        let _ = self.0.send(String::new());
    }
}

type Script = dyn Fn(&Seen) -> Reply + Send + Sync;

/// A daemon that follows a script. It ends with the runtime of the test.
pub struct ScriptedDaemon {
    pub socket: PathBuf,
    seen: Arc<Mutex<Vec<Seen>>>,
    _directory: tempfile::TempDir,
}

impl ScriptedDaemon {
    pub fn start(script: impl Fn(&Seen) -> Reply + Send + Sync + 'static) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("d.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        let seen = Arc::new(Mutex::new(Vec::new()));
        let script: Arc<Script> = Arc::new(script);
        let log = seen.clone();
        tokio::spawn(async move {
            for connection in 0.. {
                let (stream, _) = listener.accept().await.unwrap();
                let script = script.clone();
                let log = log.clone();
                tokio::spawn(async move {
                    serve(stream, connection, &*script, &log).await;
                });
            }
        });
        Self { socket, seen, _directory: directory }
    }

    pub fn seen(&self) -> Vec<Seen> {
        self.seen.lock().unwrap().clone()
    }
}

async fn serve(mut stream: UnixStream, connection: usize, script: &Script, log: &Mutex<Vec<Seen>>) {
    let mut buffer = Vec::new();
    while let Some(seen) = read_request(&mut stream, &mut buffer, connection).await {
        // Scripts play a daemon without tethers. `tests/daemon/` tests those with the real one.
        if seen.target.contains("/tether") {
            let _ = stream.write_all(b"HTTP/1.1 404 X\r\ncontent-length: 0\r\n\r\n").await;
            return;
        }

        let mut reply = script(&seen);
        log.lock().unwrap().push(seen);
        while let Reply::Late(delay, later) = reply {
            tokio::time::sleep(delay).await;
            reply = *later;
        }

        match reply {
            Reply::Drop => return,
            Reply::Full(status, headers, body) => {
                let mut head = format!("HTTP/1.1 {status} X\r\ncontent-length: {}\r\n", body.len());
                for (name, value) in headers {
                    head += &format!("{name}: {value}\r\n");
                }
                if stream.write_all(format!("{head}\r\n{body}").as_bytes()).await.is_err() {
                    return;
                }
            }
            Reply::Late(..) => unreachable!("its delay has passed"),
            Reply::Silence => until_closed(&mut stream).await,
            Reply::Stream(lines) => return send_lines(&mut stream, lines).await,
        }
    }
}

async fn until_closed(stream: &mut UnixStream) {
    let mut ignored = [0; 64];
    while stream.read(&mut ignored).await.is_ok_and(|count| count > 0) {}
}

async fn send_lines(stream: &mut UnixStream, mut lines: mpsc::UnboundedReceiver<String>) {
    let head = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n";
    stream.write_all(head.as_bytes()).await.unwrap();

    let mut ignored = [0; 64];
    loop {
        tokio::select! {
            line = lines.recv() => match line {
                Some(line) if line.is_empty() => return,
                Some(line) => {
                    let chunk = format!("{:x}\r\n{line}\r\n", line.len());
                    if stream.write_all(chunk.as_bytes()).await.is_err() {
                        return;
                    }
                }
                None => {
                    let _ = stream.write_all(b"0\r\n\r\n").await;
                    return;
                }
            },
            read = stream.read(&mut ignored) => {
                if read.map_or(true, |count| count == 0) {
                    return;
                }
            }
        }
    }
}

async fn read_request(
    stream: &mut UnixStream,
    buffer: &mut Vec<u8>,
    connection: usize,
) -> Option<Seen> {
    let head_end = loop {
        if let Some(at) = buffer.windows(4).position(|window| window == b"\r\n\r\n") {
            break at;
        }
        if stream.read_buf(buffer).await.ok()? == 0 {
            return None;
        }
    };

    let head = String::from_utf8(buffer.drain(..head_end + 4).collect()).unwrap();
    let mut lines = head.lines();
    let mut first = lines.next()?.split(' ');
    let mut seen = Seen {
        connection,
        method: first.next()?.to_owned(),
        target: first.next()?.to_owned(),
        ..Seen::default()
    };
    for line in lines {
        if let Some((name, value)) = line.split_once(": ") {
            seen.headers.push((name.to_lowercase(), value.to_owned()));
        }
    }

    let length = seen.header("content-length").map_or(0, |length| length.parse().unwrap());
    while buffer.len() < length {
        if stream.read_buf(buffer).await.ok()? == 0 {
            return None;
        }
    }
    seen.body = String::from_utf8(buffer.drain(..length).collect()).unwrap();
    Some(seen)
}
