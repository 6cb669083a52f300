//! The signals that `quorumctl` and its guards pass on to a command.

use std::fs;
use std::future::poll_fn;
use std::io;
use std::sync::LazyLock;
use std::task::Poll;

use rustix::process::Signal;
use tokio::signal::unix::{Signal as Arrivals, SignalKind, signal};
use tokio::sync::watch;

use super::interrupt;

/// The signals that are passed on.
const FORWARDED: [Signal; 8] = [
    Signal::CONT,
    Signal::HUP,
    Signal::INT,
    Signal::QUIT,
    Signal::TERM,
    Signal::USR1,
    Signal::USR2,
    Signal::WINCH,
];

/// Returns true if the signal asks every process to end. SIGHUP does not: daemons reload their
/// configuration on it.
pub(crate) fn asks_to_end(signal: Signal) -> bool {
    matches!(signal, Signal::INT | Signal::QUIT | Signal::TERM)
}

/// Returns true if the signal ends a `quorumctl` that waits.
pub fn ends_waiting(signal: Signal) -> bool {
    signal == Signal::HUP || asks_to_end(signal)
}

/// Returns the exit status by which a shell reports that a signal ended a program.
pub fn status_of(signal: Signal) -> u8 {
    u8::try_from(128 + signal.as_raw()).unwrap_or(u8::MAX)
}

/// The signals that arrive at this process.
pub struct Signals {
    arrivals: Vec<(Signal, Arrivals)>,
    is_ending: watch::Sender<bool>,
    /// Received and ignored: a supervisor that the terminal's stop key has stopped could not stop
    /// its command in time.
    _stop_key: Arrivals,
}

impl Signals {
    /// Starts to receive the signals, so that they no longer end this process. A signal that was
    /// ignored when the process started (nohup(1)) stays ignored.
    pub fn listen() -> io::Result<Self> {
        interrupt::remember()?;
        let mut arrivals = Vec::new();
        for forwarded in FORWARDED {
            if !is_ignored(forwarded) {
                arrivals.push((forwarded, signal(SignalKind::from_raw(forwarded.as_raw()))?));
            }
        }
        let stop_key = signal(SignalKind::from_raw(Signal::TSTP.as_raw()))?;
        Ok(Self { arrivals, is_ending: watch::Sender::new(false), _stop_key: stop_key })
    }

    /// Waits until [`next`](Self::next) has returned a signal that asks this process to end.
    pub(crate) fn until_ending(&self) -> impl Future<Output = ()> + use<> {
        let sender = self.is_ending.clone();
        async move {
            let mut is_ending = sender.subscribe();
            is_ending.wait_for(|is_ending| *is_ending).await.expect("this future has a sender");
        }
    }

    /// Waits for the next signal. This future may be dropped at any time.
    pub async fn next(&mut self) -> Signal {
        poll_fn(|context| {
            for (which, arrivals) in &mut self.arrivals {
                if let Poll::Ready(Some(())) = arrivals.poll_recv(context) {
                    self.is_ending.send_modify(|is_ending| *is_ending |= asks_to_end(*which));
                    return Poll::Ready(*which);
                }
            }
            Poll::Pending
        })
        .await
    }
}

/// Returns true if the signal was ignored before this process began to catch signals.
pub(crate) fn is_ignored(signal: Signal) -> bool {
    static IGNORED: LazyLock<u64> = LazyLock::new(ignored_mask);
    *IGNORED & (1 << (signal.as_raw() - 1)) != 0
}

/// Returns a bit for each signal that this process ignores (proc_pid_status(5), SigIgn).
fn ignored_mask() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    line.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statuses_are_those_of_a_shell() {
        assert_eq!(status_of(Signal::INT), 130);
    }
}
