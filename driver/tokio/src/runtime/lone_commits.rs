//! Passes a turn's [`LoneCommit`] to the thread that runs the event loop.

use std::future::poll_fn;
use std::task::Poll;

use jetwake_disk::internals::LoneCommit;

/// What a turn has exchanged with the network.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Traffic {
    /// Whether it has handled requests of clients.
    pub(super) has_requests: bool,
    /// Whether it has queued anything for a socket.
    pub(super) has_output: bool,
}

/// See [`commit_with`](crate::internals::commit_with).
pub(crate) struct Committer(pub(crate) Box<dyn Fn(LoneCommit) + Send + Sync>);

impl Committer {
    /// Returns once the commit is complete, or another thread has taken over the loop.
    pub(super) async fn perform(&self, commit: LoneCommit, traffic: Traffic) {
        if traffic.has_output {
            // The sockets' tasks go first, so that the followers' fsyncs overlap with this one.
            tokio::task::yield_now().await;
        }
        let mut commit = Some(commit);
        poll_fn(|context| {
            let Some(commit) = commit.take() else { return Poll::Ready(()) };
            (self.0)(commit);
            // While the loop counts as woken, the commit's results need no system call to wake it.
            context.waker().wake_by_ref();
            Poll::Pending
        })
        .await;
        // Polls the sockets, so that the next turn also has the input that has arrived meanwhile.
        tokio::task::yield_now().await;
    }
}
