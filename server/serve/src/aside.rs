//! Runs the cryptography of new connections on threads that serve no established one.

use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, Wake, Waker};

use tokio::sync::{Notify, Semaphore};
use tokio::task::{JoinError, spawn_blocking};

/// The turns of the first steps of handshakes, and those of all later steps. They are separate, so that
/// a handshake that has begun does not wait for a whole wave of new ones.
static FIRST_STEPS: LazyLock<Semaphore> = LazyLock::new(turns);
static LATER_STEPS: LazyLock<Semaphore> = LazyLock::new(turns);

fn turns() -> Semaphore {
    Semaphore::new(std::thread::available_parallelism().map_or(1, |cores| cores.get().div_ceil(2)))
}

async fn in_turn<T: Send + 'static>(
    turns: &'static Semaphore,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    let turn = turns.acquire().await;
    spawn_blocking(move || (work(), drop(turn)).0).await
}

/// Computes a later step of a connection's beginning.
pub(crate) async fn compute<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    in_turn(&LATER_STEPS, work).await
}

#[derive(Default)]
struct Signal(Notify);

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

/// Runs a handshake. It occupies a thread only while it computes.
pub(crate) async fn run<T: Send + 'static>(
    mut handshake: Pin<Box<dyn Future<Output = T> + Send>>,
) -> Result<T, JoinError> {
    let (signal, mut turns) = (Arc::new(Signal::default()), &*FIRST_STEPS);
    loop {
        let waker = Waker::from(Arc::clone(&signal));
        let step = move || (handshake.as_mut().poll(&mut Context::from_waker(&waker)), handshake);
        match in_turn(turns, step).await? {
            (Poll::Ready(result), _) => return Ok(result),
            (Poll::Pending, unfinished) => (handshake, turns) = (unfinished, &*LATER_STEPS),
        }
        signal.0.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn every_step_of_a_handshake_runs_on_another_thread() {
        let steps = async {
            let first = std::thread::current().id();
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
            [first, std::thread::current().id()]
        };
        assert!(!run(Box::pin(steps)).await.unwrap().contains(&std::thread::current().id()));
    }
}
