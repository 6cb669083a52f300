//! Parses and renders templates in a child process, so that no template can end this one.
//!
//! minijinja recurses and allocates as a template demands, and Rust cannot recover from an overflow
//! of the stack or a failed allocation. One child serves all templates in turn. A request and its
//! response are each one line of JSON, on a socket that is the child's standard input and output.

use std::io::{self, BufRead as _, BufReader, ErrorKind, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::{self, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{ptr, thread};

use nix::time::clock_getcpuclockid;
use quorumd_base::limits::{RENDER_MEMORY_BYTES_MAX, RENDER_TIME_MAX};
use quorumd_base::lock;
use quorumd_client::ServiceView;
use rustix::process::{
    Pid, Resource, Rlimit, Signal, getppid, getrlimit, set_parent_process_death_signal, setrlimit,
};
use serde::{Deserialize, Serialize};

use super::inputs::{Inputs, Position, TargetKeys};
use super::template;

/// Size of the stack on which minijinja runs. It recurses for each `elif`, of which the longest
/// template has 26,000. Only the part of the stack that is used takes memory.
const STACK_BYTES: usize = 128 * 1024 * 1024;

/// Time after which a silent child's use of the processor is read.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Number of polls in a row without any use of the processor, after which a child is replaced.
const IDLE_POLLS_MAX: u32 = 10;

/// The child, which is started for the first template.
static CHILD: Mutex<Option<Child>> = Mutex::new(None);

struct Child {
    process: process::Child,
    socket: BufReader<UnixStream>,
    /// The inputs of the previous request, whose keys the child still has.
    inputs: Option<Arc<Inputs>>,
}

/// The processor time of the child during one request. Waiting for a processor does not count.
#[derive(Default)]
struct Usage {
    used: Duration,
    idle_polls: u32,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Job {
    Check,
    Render,
}

#[derive(Serialize, Deserialize)]
struct Request<Keys> {
    job: Job,
    template: String,
    /// `None` repeats the keys of the previous request. Many templates can share a large prefix.
    keys: Option<Vec<Keys>>,
    services: Vec<ServiceView>,
}

/// The content, or the errors of the template.
type Response = Result<String, Vec<String>>;

/// Returns the errors of a template that can be found without values.
pub(super) fn check(template: &str, inputs: &Arc<Inputs>) -> Vec<String> {
    request(Job::Check, template, inputs).err().unwrap_or_default()
}

/// Renders a template. Like a slow disk, a slow template delays the other entries.
pub(super) fn render(template: &str, inputs: &Arc<Inputs>) -> Result<String, String> {
    request(Job::Render, template, inputs).map_err(|errors| errors.join("; "))
}

/// Ends the child and reaps it, because a container may have no process that reaps orphans.
pub fn stop_template_process() {
    lock(&CHILD).take().map(Child::kill);
}

fn request(job: Job, template: &str, inputs: &Arc<Inputs>) -> Response {
    let mut idle = lock(&CHILD);
    let mut status = String::new();
    // The child may have been killed or stopped, or an earlier template may have leaked its memory.
    for _attempt in 0..2 {
        let child = idle.take().map_or_else(Child::start, Ok);
        let mut child =
            child.map_err(|error| [format!("cannot start the process for templates: {error}")])?;
        match child.exchange(job, template, inputs) {
            Ok(response) => {
                *idle = Some(child);
                return response;
            }
            Err(error) if error.kind() == ErrorKind::QuotaExceeded => {
                child.kill();
                let most = RENDER_TIME_MAX.as_duration();
                return Err(vec![format!(
                    "it takes more than {most:?} of processor time: simplify it"
                )]);
            }
            Err(_) => status = child.kill(),
        }
    }
    Err(vec![format!(
        "it has crashed the process for templates ({status}), which has {} MiB of memory: look \
         for a huge value, or a namespace that contains itself",
        RENDER_MEMORY_BYTES_MAX >> 20
    )])
}

impl Child {
    fn start() -> io::Result<Self> {
        let (ours, theirs) = UnixStream::pair()?;
        ours.set_read_timeout(Some(POLL_INTERVAL))?;
        ours.set_write_timeout(Some(POLL_INTERVAL))?;

        // After an upgrade, the path of this program leads to another version, or to nothing.
        let mut command = Command::new("/proc/self/exe");
        command.arg0("quorumctl").args(["__templates", "--parent", &process::id().to_string()]);
        command.stdin(OwnedFd::from(theirs.try_clone()?)).stdout(OwnedFd::from(theirs));
        let process = command.stderr(Stdio::null()).spawn()?;
        Ok(Self { process, socket: BufReader::new(ours), inputs: None })
    }

    fn exchange(&mut self, job: Job, template: &str, inputs: &Arc<Inputs>) -> io::Result<Response> {
        let previous = self.inputs.replace(Arc::clone(inputs));
        let has_keys = previous
            .is_some_and(|it| it.parts().map(ptr::from_ref).eq(inputs.parts().map(ptr::from_ref)));
        let keys = (!has_keys).then(|| Vec::from_iter(inputs.parts()));
        let services = inputs.services.clone();
        let request = Request { job, template: template.to_owned(), keys, services };
        Ok(serde_json::from_slice(&self.response_to(&to_line(&request)?)?)?)
    }

    fn response_to(&mut self, mut request: &[u8]) -> io::Result<Vec<u8>> {
        let pid = nix::unistd::Pid::from_raw(self.process.id().cast_signed());
        let clock = clock_getcpuclockid(pid)?;
        let start = Duration::from(clock.now()?);
        let (mut usage, mut response) = (Usage::default(), Vec::new());
        loop {
            let is_answered = if request.is_empty() {
                self.socket.read_until(b'\n', &mut response).map(|_| true)
            } else {
                self.socket.get_mut().write(request).map(|sent| {
                    request = &request[sent..];
                    false
                })
            };
            match is_answered {
                Ok(true) => return Ok(response),
                Ok(false) => {}
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    usage.poll(Duration::from(clock.now()?).saturating_sub(start))?;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns how the process has ended.
    fn kill(mut self) -> String {
        let status = self.process.kill().and_then(|()| self.process.wait());
        status.map_or_else(|error| error.to_string(), |status| status.to_string())
    }
}

impl Usage {
    /// Notes the time that the child has used so far. Fails if that is too much, or stands still.
    fn poll(&mut self, used: Duration) -> io::Result<()> {
        self.idle_polls = if used == self.used { self.idle_polls + 1 } else { 0 };
        self.used = used;
        if used > RENDER_TIME_MAX.as_duration() {
            Err(ErrorKind::QuotaExceeded.into())
        } else if self.idle_polls >= IDLE_POLLS_MAX {
            Err(ErrorKind::TimedOut.into())
        } else {
            Ok(())
        }
    }
}

/// Runs `quorumctl __templates`: serves the requests of the process `parent`, and ends with it.
pub fn serve_templates(parent: u32) -> io::Result<()> {
    set_parent_process_death_signal(Some(Signal::KILL))?;
    if Pid::as_raw(getppid()).cast_unsigned() != parent {
        return Err(io::Error::other("only `quorumctl files` can start this command"));
    }
    // The whole stack of a thread counts as data, even its unused part.
    limit(Resource::Data, RENDER_MEMORY_BYTES_MAX + STACK_BYTES as u64)?;
    // A core dump would contain secrets. Unlike 0, a limit of 1 also stops one that goes to a pipe.
    limit(Resource::Core, 1)?;

    let mut keys = Inputs::new(Position::default());
    for line in io::stdin().lines() {
        let request: Request<TargetKeys> = serde_json::from_str(&line?)?;
        if let Some(parts) = request.keys {
            keys = Inputs::new(Position::default());
            parts.into_iter().try_for_each(|it| keys.add(it.into())).map_err(io::Error::other)?;
        }
        keys.services = request.services;

        // A new thread each time returns the memory of a deep stack.
        let inputs = Arc::new(keys.clone());
        let work = move || respond(request.job, &request.template, &inputs);
        let worker = thread::Builder::new().stack_size(STACK_BYTES).spawn(work)?;
        let response = worker.join().map_err(|_| io::Error::other("minijinja has panicked"))?;
        io::stdout().write_all(&to_line(&response)?)?;
    }
    Ok(())
}

fn respond(job: Job, text: &str, inputs: &Arc<Inputs>) -> Response {
    match job {
        Job::Check => match template::check(text, inputs) {
            errors if errors.is_empty() => Ok(String::new()),
            errors => Err(errors),
        },
        Job::Render => template::render(text, inputs).map_err(|error| vec![error]),
    }
}

fn limit(resource: Resource, most: u64) -> io::Result<()> {
    let most = Some(most.min(getrlimit(resource).maximum.unwrap_or(u64::MAX)));
    Ok(setrlimit(resource, Rlimit { current: most, maximum: most })?)
}

fn to_line(message: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    Ok(line)
}

#[cfg(test)]
mod tests {
    use super::{Duration, ErrorKind, Usage};

    #[test]
    fn a_starved_child_goes_on_but_a_busy_or_stopped_one_does_not() {
        let first_failure = |per_poll: Duration| {
            let mut usage = Usage::default();
            (1..1_000).find_map(|poll| Some((poll, usage.poll(per_poll * poll).err()?.kind())))
        };
        assert_eq!(first_failure(Duration::from_millis(1)), None);
        assert_eq!(first_failure(Duration::from_secs(1)), Some((11, ErrorKind::QuotaExceeded)));
        assert_eq!(first_failure(Duration::ZERO), Some((10, ErrorKind::TimedOut)));
    }
}
