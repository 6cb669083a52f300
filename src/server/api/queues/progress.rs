//! Wakes a waiter's stream to report its position, less often the more callers wait.
//!
//! Nothing depends on these reports. A grant, a loss or the opening of a barrier wakes the stream
//! at once, through `changes.rs`.

use quorumd_engine::state::QueueName;
use tokio::time::{Duration, Instant, sleep_until};

use crate::node::{Node, Subscription, Topic};

/// The shortest pause. The holders of a busy lock change more often than a person or a program can
/// use.
const PAUSE_MIN: Duration = Duration::from_millis(200);
/// With this pause for each waiter, all streams of a queue together report a bounded number of
/// changes each second.
const PAUSE_PER_WAITER: Duration = Duration::from_millis(4);

/// Follows all changes of a queue, with a pause after each.
pub struct Progress {
    node: Node,
    queue: QueueName,
    state: State,
}

enum State {
    /// There is no subscription, so a change of the queue costs nothing here.
    PausedUntil(Instant),
    Following(Subscription),
}

impl Progress {
    /// Begins with a pause.
    pub fn new(node: &Node, queue: &QueueName) -> Self {
        Self { node: node.clone(), queue: queue.clone(), state: paused(node, queue) }
    }

    /// Begins the next pause. The caller must not hold the view.
    pub fn pause(&mut self) {
        self.state = paused(&self.node, &self.queue);
    }

    /// Returns when the queue may have changed since the last call. Cancel-safe.
    pub async fn changed(&mut self) {
        match &mut self.state {
            State::PausedUntil(end) => {
                sleep_until(*end).await;
                self.state = State::Following(self.node.follow(Topic::Queue(self.queue.clone())));
            }
            State::Following(subscription) => {
                subscription.changed().await;
                self.pause();
            }
        }
    }
}

fn paused(node: &Node, queue: &QueueName) -> State {
    let waiters = node.view().machine.waiter_count(queue);
    let pause = PAUSE_PER_WAITER.saturating_mul(u32::try_from(waiters).unwrap_or(u32::MAX));
    State::PausedUntil(Instant::now() + pause.max(PAUSE_MIN))
}
