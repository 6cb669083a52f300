//! Implements the small part of ZooKeeper's client protocol that the load generator needs.
//!
//! The protocol's encoding is called Jute. Numbers are big-endian. Frames, strings and lists begin
//! with their length in four bytes.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::{Buf, BufMut, Bytes};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

/// The id of all requests. Responses arrive in the order of the requests, so one id is enough.
const REQUEST_ID: i32 = 1;
/// The id of a frame that reports a triggered watch.
const NOTIFICATION_ID: i32 = -1;

/// A request. The first field is the path of a znode.
#[derive(Clone, Copy)]
pub enum Request<'a> {
    Create(&'a str, &'a [u8], Mode),
    Delete(&'a str),
    GetChildren(&'a str),
    GetData(&'a str),
    /// Reads a znode, and asks for one notification when the znode changes or is deleted.
    GetDataAndWatch(&'a str),
    SetData(&'a str, &'a [u8]),
    /// Delays the following requests until the server has caught up with the leader.
    Sync(&'a str),
}

/// The kind of a new znode.
#[derive(Clone, Copy)]
pub enum Mode {
    Persistent = 0,
    /// The znode ends with its session, and the server appends a counter to its name.
    EphemeralSequential = 3,
}

/// A response, unless it has an error that the benchmark does not expect.
pub enum Response {
    Done(Bytes),
    NoNode,
    NodeExists,
}

/// A connection with its own session.
pub struct Connection {
    socket: BufReader<TcpStream>,
    /// Requests that have not been sent yet.
    output: Vec<u8>,
    pub session_id: u64,
    pub timeout: Duration,
}

impl Connection {
    /// Creates a session with this timeout on a new connection.
    pub async fn open(socket: TcpStream, timeout: Duration) -> Result<Self> {
        let mut this =
            Self { socket: BufReader::new(socket), output: Vec::new(), session_id: 0, timeout };
        let mut hello = Vec::new();
        hello.put_i32(0); // The version of the protocol.
        hello.put_i64(0); // The last transaction that this client has seen.
        hello.put_i32(i32::try_from(timeout.as_millis())?);
        hello.put_i64(0); // No session to resume.
        put_string(&mut hello, &[0; 16]); // The password of that session.
        hello.put_u8(0); // A read-only server is not acceptable.
        put_string(&mut this.output, &hello);
        let mut response = this.frame().await?;
        let _version = response.try_get_i32()?;
        this.timeout = Duration::from_millis(response.try_get_u32()?.into());
        this.session_id = response.try_get_u64()?;
        Ok(this)
    }

    /// Sends a request and returns its response.
    pub async fn call(&mut self, request: Request<'_>) -> Result<Response> {
        self.queue(request);
        self.response().await
    }

    /// Adds a request to those that the next call of [`Self::response`] sends.
    pub fn queue(&mut self, request: Request<'_>) {
        put_string(&mut self.output, &request.encode());
    }

    /// Returns the response to the oldest request.
    pub async fn response(&mut self) -> Result<Response> {
        let mut frame = self.frame().await?;
        ensure!(frame.try_get_i32()? == REQUEST_ID, "expected a response from ZooKeeper");
        let _transaction = frame.try_get_i64()?;
        match frame.try_get_i32()? {
            0 => Ok(Response::Done(frame)),
            -101 => Ok(Response::NoNode),
            -110 => Ok(Response::NodeExists),
            code => bail!("ZooKeeper responded with error {code}"),
        }
    }

    /// Waits until a watch is triggered. No request may be in progress.
    pub async fn notification(&mut self) -> Result<()> {
        let id = self.frame().await?.try_get_i32()?;
        ensure!(id == NOTIFICATION_ID, "expected a notification from ZooKeeper");
        Ok(())
    }

    /// Sends the queued requests, and reads one frame.
    async fn frame(&mut self) -> Result<Bytes> {
        self.socket.write_all(&self.output).await?;
        self.output.clear();
        let length = self.socket.read_u32().await.context("ZooKeeper closed the connection")?;
        let mut frame = vec![0; usize::try_from(length)?];
        self.socket.read_exact(&mut frame).await?;
        Ok(frame.into())
    }
}

impl Request<'_> {
    fn encode(self) -> Vec<u8> {
        const ANY_VERSION: i32 = -1;
        let (operation, path) = match self {
            Self::Create(path, ..) => (1, path),
            Self::Delete(path) => (2, path),
            Self::GetData(path) | Self::GetDataAndWatch(path) => (4, path),
            Self::SetData(path, _) => (5, path),
            Self::GetChildren(path) => (8, path),
            Self::Sync(path) => (9, path),
        };
        let mut bytes = Vec::with_capacity(512);
        bytes.put_i32(REQUEST_ID);
        bytes.put_i32(operation);
        put_string(&mut bytes, path.as_bytes());
        match self {
            Self::Create(_, data, mode) => {
                put_string(&mut bytes, data);
                put_open_acl(&mut bytes);
                bytes.put_i32(mode as i32);
            }
            Self::Delete(_) => bytes.put_i32(ANY_VERSION),
            Self::GetChildren(_) | Self::GetData(_) => bytes.put_u8(0),
            Self::GetDataAndWatch(_) => bytes.put_u8(1),
            Self::SetData(_, data) => {
                put_string(&mut bytes, data);
                bytes.put_i32(ANY_VERSION);
            }
            Self::Sync(_) => {}
        }
        bytes
    }
}

impl Response {
    /// Returns the body, or fails if the request had no success.
    pub fn body(self) -> Result<Bytes> {
        match self {
            Self::Done(body) => Ok(body),
            Self::NoNode => bail!("the znode does not exist"),
            Self::NodeExists => bail!("the znode already exists"),
        }
    }
}

/// Takes a string from the front of a body.
pub fn take_string(body: &mut Bytes) -> Result<String> {
    let length = usize::try_from(body.try_get_u32()?)?;
    ensure!(length <= body.len(), "a string is longer than its frame");
    Ok(String::from_utf8(body.split_to(length).to_vec())?)
}

/// Takes a list of strings from the front of a body.
pub fn take_strings(body: &mut Bytes) -> Result<Vec<String>> {
    (0..body.try_get_u32()?).map(|_| take_string(body)).collect()
}

fn put_string(bytes: &mut Vec<u8>, string: &[u8]) {
    bytes.put_u32(u32::try_from(string.len()).expect("the messages of a benchmark are small"));
    bytes.put_slice(string);
}

/// Appends an access control list whose only entry gives all five permissions to everybody.
fn put_open_acl(bytes: &mut Vec<u8>) {
    bytes.put_i32(1);
    bytes.put_i32(0b11111);
    put_string(bytes, b"world");
    put_string(bytes, b"anyone");
}
