//! Sends HTTP/1.1 requests to a daemon over its unix socket, without any of the code under test.
//!
//! Each request has its own connection, as with `curl --unix-socket`. A thread reads each stream
//! and notes when each line arrives. So a test can compare two streams by one clock.

use std::io::{self, BufRead, BufReader, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use serde_json::Value;

/// The time after which a test stops waiting for a response or for the next line of a stream.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// The headers of a caller that wants to be told that it waits for a lock.
pub const STREAM: &[(&str, &str)] = &[("Accept", "application/x-ndjson")];

/// The body of a lock or a campaign whose lease must not expire: see `LONG_TTL` in `harness.rs`.
pub const LONG_LEASE: &[u8] = br#"{"ttl":"10m"}"#;

/// The response to a request.
#[derive(Clone, Debug)]
pub struct Answer {
    pub status: u16,
    /// Names and values. The names are in lower case.
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

impl Answer {
    pub fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.headers.iter();
        headers.find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// Returns the value of a header that contains a number, in quotes or without.
    pub fn number(&self, name: &str) -> u64 {
        let text = self.header(name).unwrap_or_else(|| panic!("no {name}: {self:?}"));
        text.trim_matches('"').parse().unwrap()
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body)
            .unwrap_or_else(|error| panic!("{error}: {} {}", self.status, self.text()))
    }

    /// Returns the `code` of a problem document.
    pub fn code(&self) -> String {
        self.json()["code"].as_str().unwrap_or_default().to_owned()
    }

    #[track_caller]
    pub fn expect(self, status: u16) -> Self {
        assert_eq!(self.status, status, "{}", self.text());
        self
    }
}

/// Returns the bytes of a request. `line` is `METHOD TARGET`.
pub fn request(line: &str, headers: &[(&str, &str)], body: &[u8]) -> Vec<u8> {
    let mut text = format!("{line} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n");
    for (name, value) in headers {
        text += &format!("{name}: {value}\r\n");
    }
    let has_body = line.starts_with('P') || !body.is_empty();
    if has_body {
        text += &format!("Content-Length: {}\r\n", body.len());
    }
    let mut bytes = (text + "\r\n").into_bytes();
    bytes.extend_from_slice(body);
    bytes
}

/// Sends a request and reads the response.
pub fn try_ask(
    socket: &Path,
    line: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> io::Result<Answer> {
    let stream = send(socket, &request(line, headers, body))?;
    read_answer(&mut BufReader::new(stream), line.starts_with("HEAD "))
}

/// Sends a request and reads the response. Panics if there is none.
#[track_caller]
pub fn ask(socket: &Path, line: &str, headers: &[(&str, &str)], body: &[u8]) -> Answer {
    try_ask(socket, line, headers, body).unwrap_or_else(|error| panic!("{line}: {error}"))
}

#[track_caller]
pub fn get(socket: &Path, target: &str) -> Answer {
    ask(socket, &format!("GET {target}"), &[], b"")
}

#[track_caller]
pub fn put(socket: &Path, target: &str, value: &str) -> Answer {
    ask(socket, &format!("PUT {target}"), &[], value.as_bytes())
}

#[track_caller]
pub fn post(socket: &Path, target: &str, body: &str) -> Answer {
    ask(socket, &format!("POST {target}"), &[], body.as_bytes())
}

/// Sends bytes on a new connection, and returns the connection with the response unread. A daemon
/// that is stopped by a signal responds after it continues.
pub fn send(socket: &Path, bytes: &[u8]) -> io::Result<UnixStream> {
    let mut stream = UnixStream::connect(socket)?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
    stream.set_write_timeout(Some(WAIT_TIMEOUT))?;
    // The daemon may refuse a request because of its head, and close the connection before it has
    // read the body.
    match stream.write_all(bytes) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error),
        _ => Ok(stream),
    }
}

/// Reads one response. If `has_no_body` is true, the response has no body, whatever its headers
/// say.
pub fn read_answer(reader: &mut impl BufRead, has_no_body: bool) -> io::Result<Answer> {
    let (status, headers) = read_head(reader)?;
    let mut answer = Answer { status, headers, body: Vec::new() };
    if has_no_body || status == 304 || status == 204 {
        return Ok(answer);
    }
    if answer.header("transfer-encoding") == Some("chunked") {
        while let Some(chunk) = read_chunk(reader)? {
            answer.body.extend(chunk);
        }
    } else if let Some(length) = answer.header("content-length") {
        let length = length.parse().map_err(io::Error::other)?;
        answer.body.resize(length, 0);
        reader.read_exact(&mut answer.body)?;
    } else {
        reader.read_to_end(&mut answer.body)?;
    }
    Ok(answer)
}

fn read_line(reader: &mut impl BufRead) -> io::Result<String> {
    let mut line = String::new();
    if reader.read_line(&mut line)? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(line.trim_end().to_owned())
}

fn read_head(reader: &mut impl BufRead) -> io::Result<(u16, Vec<(String, String)>)> {
    let line = read_line(reader)?;
    let status = line.split(' ').nth(1).and_then(|status| status.parse().ok());
    let status = status.ok_or_else(|| io::Error::other(format!("no status line: {line:?}")))?;
    let mut headers = Vec::new();
    loop {
        let line = read_line(reader)?;
        if line.is_empty() {
            return Ok((status, headers));
        }
        if let Some((name, value)) = line.split_once(':') {
            headers.push((name.to_ascii_lowercase(), value.trim().to_owned()));
        }
    }
}

/// Reads the next chunk (RFC 9112, section 7.1). Returns `None` for the last one.
fn read_chunk(reader: &mut impl BufRead) -> io::Result<Option<Vec<u8>>> {
    let length = read_line(reader)?;
    let length = usize::from_str_radix(&length, 16).map_err(io::Error::other)?;
    let mut chunk = vec![0; length];
    reader.read_exact(&mut chunk)?;
    read_line(reader)?;
    Ok((length > 0).then_some(chunk))
}

/// A line of a stream, and when it arrived.
#[derive(Clone, Debug)]
pub struct Line {
    pub at: Instant,
    pub text: String,
}

impl Line {
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_else(|error| panic!("{error}: {:?}", self.text))
    }
}

/// An open stream. Dropping it closes the connection.
pub struct Stream {
    connection: UnixStream,
    lines: Receiver<Line>,
    pub status: u16,
}

impl Drop for Stream {
    fn drop(&mut self) {
        // Fails only if the daemon has closed the connection already.
        let _ = self.connection.shutdown(Shutdown::Both);
    }
}

impl Stream {
    /// Opens a stream and reads the head of its response.
    #[track_caller]
    pub fn open(socket: &Path, line: &str, headers: &[(&str, &str)], body: &[u8]) -> Self {
        Self::try_open(socket, line, headers, body)
            .unwrap_or_else(|error| panic!("{line}: {error}"))
    }

    pub fn try_open(
        socket: &Path,
        line: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> io::Result<Self> {
        let connection = send(socket, &request(line, headers, body))?;
        let mut reader = BufReader::new(connection.try_clone()?);
        let (status, _) = read_head(&mut reader)?;
        // A stream may be silent for longer than a response takes. `line` has its own deadline.
        connection.set_read_timeout(None).unwrap();
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            let (mut rest, mut last) = (Vec::new(), String::new());
            while let Ok(Some(chunk)) = read_chunk(&mut reader) {
                let at = Instant::now();
                rest.extend(chunk);
                while let Some(end) = rest.iter().position(|byte| *byte == b'\n') {
                    let line: Vec<u8> = rest.drain(..=end).collect();
                    let text = String::from_utf8_lossy(&line).trim_end().to_owned();
                    // How often `waiting` is repeated depends on the speed of the test.
                    if text == last && text.contains(r#""state":"waiting""#) {
                        continue;
                    }
                    last.clone_from(&text);
                    if sender.send(Line { at, text }).is_err() {
                        return;
                    }
                }
            }
        });
        Ok(Self { connection, lines, status })
    }

    /// Waits for the next line for at most this time.
    pub fn line_within(&self, time: Duration) -> Result<Line, RecvTimeoutError> {
        self.lines.recv_timeout(time)
    }

    /// Returns the next line, or `None` at the end of the stream.
    #[track_caller]
    pub fn line(&self) -> Option<Line> {
        match self.line_within(WAIT_TIMEOUT) {
            Ok(line) => Some(line),
            Err(RecvTimeoutError::Disconnected) => None,
            Err(RecvTimeoutError::Timeout) => {
                panic!("the stream was silent for {WAIT_TIMEOUT:?}")
            }
        }
    }

    /// Returns the next message.
    #[track_caller]
    pub fn next(&self) -> Value {
        self.line().expect("the stream has ended").json()
    }

    /// Returns the next message in which `field` is `value`, and when it arrived. Skips other
    /// messages.
    #[track_caller]
    pub fn until(&self, field: &str, value: &str) -> (Instant, Value) {
        let mut skipped = Vec::new();
        loop {
            let Some(line) = self.line() else {
                panic!("the stream ended before {field} was {value}: {skipped:#?}");
            };
            let message = line.json();
            if message[field] == value {
                return (line.at, message);
            }
            skipped.push(message);
        }
    }

    /// Returns the messages that have arrived and were not read yet.
    pub fn drain(&self) -> Vec<Value> {
        self.lines.try_iter().map(|line| line.json()).collect()
    }
}
