//! Closes the connections of a stopping server, after their messages have reached their receivers.

use std::time::Duration;

use jetwake_router::{Connection, ConnectionId, Router};
use tokio::time::{Instant, sleep};

use crate::LOG;
use crate::shared::Shared;

/// The reason for which a stop closes a connection.
pub(crate) const SHUTDOWN: &str = "Server Shutdown";
/// Maximum time for the whole drain.
pub(crate) const MAX_DRAIN: Duration = Duration::from_secs(5);
/// The part of that time for which the clients wait for messages that are on their way to them.
const MAX_ARRIVAL: Duration = Duration::from_secs(1);
const CHECK_INTERVAL: Duration = Duration::from_millis(1);

/// Waits until a condition holds or a deadline has passed. Returns whether it holds.
async fn wait(shared: &Shared, deadline: Instant, holds: impl Fn(&mut Router) -> bool) -> bool {
    while !shared.route(&holds) {
        if Instant::now() >= deadline {
            return false;
        }
        sleep(CHECK_INTERVAL).await;
    }
    true
}

async fn pass_barrier(shared: &Shared, deadline: Instant) -> bool {
    let barrier = shared.route(Router::send_barrier);
    wait(shared, deadline, |router| router.has_passed(barrier)).await
}

pub(crate) fn close_all(shared: &Shared, is_selected: fn(&Connection) -> bool) {
    shared.route(|router| {
        let selected = router.connections().filter(|(_, it)| is_selected(it));
        let selected: Vec<ConnectionId> = selected.map(|(id, _)| id).collect();
        selected.into_iter().for_each(|id| router.close(id, SHUTDOWN));
    });
}

/// Returns when all is delivered, or after [`MAX_DRAIN`].
pub(crate) async fn drain(shared: &Shared) {
    let (start, deadline) = (Instant::now(), Instant::now() + MAX_DRAIN);
    pass_barrier(shared, start + MAX_ARRIVAL).await;
    close_all(shared, |it| it.client().is_some());
    let is_delivered = wait(shared, deadline, |router| !router.has_held_messages()).await
        && pass_barrier(shared, deadline).await
        && pass_barrier(shared, deadline).await;
    close_all(shared, |_| true);
    // Another server may have dialed again.
    let is_closed = |router: &mut Router| router.connections().all(|(_, it)| it.closed().is_none());
    if !(is_delivered && wait(shared, deadline, is_closed).await) {
        tracing::warn!(target: LOG, "a client or another server has not taken its last messages within {MAX_DRAIN:?}");
    }
}
