//! A proxy between one program and its sidecar, which holds back requests, and delays or loses
//! responses. The sidecar sees the test as its caller, so such a program cannot use `pid`.

use std::collections::HashSet;
use std::io::{Read, Write};
use std::net::Shutdown;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread::{sleep, spawn};
use std::time::Duration;

/// What a link does. Requests are *the same* if they have the same method and path.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Mode {
    #[default]
    Healthy,
    /// Holds back all bytes, until the mode changes.
    Partitioned,
    /// Delays each response this long, and holds back a request if the same one has passed before.
    /// So the last renewal that succeeds is a slow one.
    Fading(Duration),
    /// Delays each response this long.
    Slow(Duration),
    /// Closes the connection instead of forwarding the first response to the same requests.
    Lossy,
}

/// Dropping it ends its threads.
pub struct Link {
    pub socket: PathBuf,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    mode: Mode,
    /// The methods and paths that have passed in this mode.
    seen: HashSet<String>,
    /// The connections whose next response is to be lost.
    doomed: HashSet<usize>,
    lost: usize,
    sockets: Vec<UnixStream>,
    has_ended: bool,
}

impl Link {
    pub fn start(socket: PathBuf, sidecar: &Path) -> Self {
        let listener = UnixListener::bind(&socket).unwrap();
        let link = Self { socket, shared: Arc::default() };
        let (shared, sidecar) = (link.shared.clone(), sidecar.to_owned());
        spawn(move || {
            for (number, program) in listener.incoming().flatten().enumerate() {
                if shared.lock().has_ended {
                    return;
                }
                if let Ok(sidecar) = UnixStream::connect(&sidecar) {
                    shared.connect(number, program, sidecar);
                }
            }
        });
        link
    }

    pub fn set(&self, mode: Mode) {
        let mut state = self.shared.lock();
        state.mode = mode;
        state.seen.clear();
        self.shared.changed.notify_all();
    }

    /// Returns the number of responses that it has lost.
    pub fn lost(&self) -> usize {
        self.shared.lock().lost
    }

    /// Closes all current connections.
    pub fn reset(&self) {
        self.shared.lock().sockets.drain(..).for_each(|socket| close(&socket));
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.shared.lock().has_ended = true;
        self.set(Mode::Healthy);
        self.reset();
        // Wakes the thread that accepts connections, so that it ends.
        let _ = UnixStream::connect(&self.socket);
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    fn connect(self: &Arc<Self>, number: usize, program: UnixStream, sidecar: UnixStream) {
        let copy = |socket: &UnixStream| socket.try_clone().unwrap();
        self.lock().sockets.push(copy(&program));
        let (shared, from, to) = (self.clone(), copy(&program), copy(&sidecar));
        spawn(move || forward(from, to, |bytes| shared.pass_request(number, bytes)));
        let shared = self.clone();
        spawn(move || forward(sidecar, program, |_| shared.pass_response(number)));
    }

    fn pass_request(&self, connection: usize, bytes: &[u8]) -> bool {
        let request = method_and_path(bytes);
        let is_held = |state: &mut State| match state.mode {
            Mode::Partitioned => true,
            Mode::Fading(_) => request.as_ref().is_some_and(|it| state.seen.contains(it)),
            Mode::Healthy | Mode::Lossy | Mode::Slow(_) => false,
        };
        let mut state = self.changed.wait_while(self.lock(), is_held).unwrap();
        if request.is_some_and(|it| state.seen.insert(it)) && state.mode == Mode::Lossy {
            state.doomed.insert(connection);
        }
        true
    }

    fn pass_response(&self, connection: usize) -> bool {
        let is_held = |state: &mut State| state.mode == Mode::Partitioned;
        let mut state = self.changed.wait_while(self.lock(), is_held).unwrap();
        if state.doomed.remove(&connection) {
            state.lost += 1;
            return false;
        }
        if let Mode::Fading(delay) | Mode::Slow(delay) = state.mode {
            drop(state);
            sleep(delay);
        }
        true
    }
}

/// Returns `None` for bytes that begin no request, such as a body.
fn method_and_path(bytes: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(bytes);
    let line = text.lines().next()?.strip_suffix(" HTTP/1.1")?;
    line.split('?').next().map(str::to_owned)
}

/// Copies bytes while `pass` returns true. It is also asked about the end of the connection.
fn forward(mut source: UnixStream, mut sink: UnixStream, pass: impl Fn(&[u8]) -> bool) {
    let mut buffer = vec![0; 64 * 1024];
    loop {
        let read = source.read(&mut buffer).unwrap_or(0);
        if !pass(&buffer[..read]) || read == 0 || sink.write_all(&buffer[..read]).is_err() {
            break;
        }
    }
    close(&source);
    close(&sink);
}

fn close(socket: &UnixStream) {
    // Fails only if the connection is closed already.
    let _ = socket.shutdown(Shutdown::Both);
}
