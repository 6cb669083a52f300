//! Notices when several programs take steps under the same `id`, and so all lead at once.
//!
//! A script sends each request from a new process, and a restarted program replaces the old one.
//! Neither is a fault. Only a process or container that *returns* after another one has called
//! proves that the two run at the same time.

use std::collections::{BTreeMap, VecDeque};
use std::fs;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use quorumd_base::{Token, lock};

use super::credentials::off_serving_threads;
use super::{Process, ProcessIdentity};

/// How long a finding lasts after its last evidence.
const REMEMBER_FOR: Duration = Duration::from_secs(10 * 60);
/// How many different callers of one leader are remembered.
const CALLERS_MAX: usize = 32;
/// How many leaders are remembered. Those with the oldest tokens are forgotten first.
const LEADERS_MAX: usize = 1_024;

/// The recent callers of this host's leaders.
#[derive(Debug, Default)]
pub struct SharedIds(Mutex<BTreeMap<Token, Callers>>);

#[derive(Debug, Default)]
struct Callers {
    processes: VecDeque<ProcessIdentity>,
    containers: VecDeque<String>,
    shared_at: Option<Instant>,
}

impl SharedIds {
    /// Notes that this process was granted a step with this token.
    pub fn granted(&self, token: Token, process: &Process) {
        self.note(token, process.identity(), || container(process));
    }

    fn note(
        &self,
        token: Token,
        process: &ProcessIdentity,
        container: impl FnOnce() -> Option<String>,
    ) {
        if lock(&self.0).get(&token).is_some_and(|it| it.processes.back() == Some(process)) {
            return;
        }
        // This cannot wait until after the response, with which a script's process exits.
        let container = off_serving_threads(container);

        let mut leaders = lock(&self.0);
        if leaders.len() >= LEADERS_MAX && !leaders.contains_key(&token) {
            leaders.pop_first();
        }
        let callers = leaders.entry(token).or_default();
        let process_returns = returns(&mut callers.processes, process.clone());
        let container_returns = container.is_some_and(|it| returns(&mut callers.containers, it));
        if process_returns || container_returns {
            callers.shared_at = Some(Instant::now());
        }
    }

    /// Returns the tokens that several programs have recently used in turns.
    pub fn tokens(&self) -> Vec<Token> {
        let is_shared = |it: &Callers| it.shared_at.is_some_and(|at| at.elapsed() < REMEMBER_FOR);
        lock(&self.0).iter().filter(|(_, it)| is_shared(it)).map(|(token, _)| *token).collect()
    }
}

/// Makes `caller` the newest one. Returns true if it has called before, and another one since.
fn returns<T: PartialEq>(recent: &mut VecDeque<T>, caller: T) -> bool {
    let has_returned = recent.back() != Some(&caller) && recent.contains(&caller);
    recent.retain(|other| *other != caller);
    if recent.len() == CALLERS_MAX {
        recent.pop_front();
    }
    recent.push_back(caller);
    has_returned
}

/// Returns the control group of a process, and its PID namespace if the daemon may see that.
fn container(process: &Process) -> Option<String> {
    let read = |pid| {
        let namespace = fs::read_link(format!("/proc/{pid}/ns/pid")).unwrap_or_default();
        Ok(fs::read_to_string(format!("/proc/{pid}/cgroup"))? + &namespace.to_string_lossy())
    };
    process.read_while_alive(read).ok()
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, mpsc};

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_read_that_hangs_stops_no_other_request_and_is_not_repeated() {
        let ids = Arc::new(SharedIds::default());
        let process = Process::open(std::process::id()).unwrap();
        let serving = tokio::spawn(async move {
            ids.note(Token(1), process.identity(), || {
                let (ids, (done, served)) = (ids.clone(), mpsc::channel());
                tokio::spawn(async move { done.send(ids.tokens()) });
                served.recv_timeout(Duration::from_secs(20)).expect("another request is served");
                None
            });
            ids.note(Token(1), process.identity(), || panic!("the process is known"));
        });
        serving.await.unwrap();
    }
}
