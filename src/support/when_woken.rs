//! Spares a branch of `select!` the polls that were meant for another branch.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

/// Notes that a future was woken, and wakes its task.
struct Relay {
    task: Waker,
    is_woken: AtomicBool,
}

impl Wake for Relay {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

/// Runs `future`, but polls it only if its own waker was used. This costs two allocations, so it
/// pays for a long wait in a busy task.
pub fn when_woken<F: Future>(future: F) -> impl Future<Output = F::Output> {
    // An `async fn` would have room for the future twice: as its argument, and pinned.
    let mut future = Box::pin(future);
    let mut current: Option<(Arc<Relay>, Waker)> = None;

    poll_fn(move |context| {
        // A future can move to another task.
        current.take_if(|(relay, _)| !relay.task.will_wake(context.waker()));
        let (relay, waker) = current.get_or_insert_with(|| {
            let task = context.waker().clone();
            let relay = Arc::new(Relay { task, is_woken: AtomicBool::new(true) });
            (relay.clone(), Waker::from(relay))
        });

        if !relay.is_woken.swap(false, Ordering::Acquire) {
            return Poll::Pending;
        }
        future.as_mut().poll(&mut Context::from_waker(waker))
    })
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::pin::Pin;

    use tokio::sync::oneshot;
    use tokio::task::yield_now;

    use super::when_woken;

    #[test]
    fn a_large_future_takes_its_memory_once() {
        let large = std::future::ready([0_u8; 10_000]);
        assert!(size_of_val(&when_woken(large)) < 100);
    }

    #[tokio::test]
    async fn a_branch_is_polled_only_at_first_and_when_it_is_woken() {
        let task = tokio::spawn(async {
            let (sender, mut receiver) = oneshot::channel();
            let mut polls = 0;
            let quiet = poll_fn(|context| {
                polls += 1;
                Pin::new(&mut receiver).poll(context)
            });
            let busy = async {
                for _ in 0..10 {
                    yield_now().await;
                }
                sender.send(7).unwrap();
            };
            let (received, ()) = tokio::join!(when_woken(quiet), busy);
            (received, polls)
        });
        assert_eq!(task.await.unwrap(), (Ok(7), 2));
    }
}
