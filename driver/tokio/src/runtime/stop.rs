//! The stages of an orderly stop, during which the event loop still runs.

use std::time::Duration;

use jetwake::event::Event;
use tokio::time::Instant;

use super::{Runtime, Storage};

/// Maximum time for copying and handing over together. Container runtimes kill a process after 10 s.
const MAX_DELAY: Duration = Duration::from_secs(8);
/// Maximum time for handing over. The core ends a planned change of leader sooner.
const MAX_HANDOVER: Duration = Duration::from_secs(4);
/// Maximum time for the requests that the node has already received.
const MAX_ANSWERING: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
enum Stage {
    /// Other servers copy the streams in memory.
    Copying,
    /// The leaders complete their requests, and transfer their groups.
    HandingOver,
    /// The node gets no new requests, and responds to those that it has.
    Answering,
}

pub(super) struct Stop {
    stage: Stage,
    /// The latest end of the stage.
    pub(super) deadline: Instant,
}

impl Stop {
    pub(super) fn begin<S: Storage>(runtime: &mut Runtime<S>) -> Self {
        if runtime.node.is_needed() {
            let now = runtime.clock.now();
            runtime.handle(now, Event::LameDuck);
        }
        Self { stage: Stage::Copying, deadline: Instant::now() + MAX_DELAY }
    }

    /// Begins the stages that are due. Returns whether the last has ended.
    pub(super) fn advance<S: Storage>(&mut self, runtime: &mut Runtime<S>) -> bool {
        loop {
            let is_busy = match self.stage {
                Stage::Copying | Stage::HandingOver => runtime.node.is_needed(),
                Stage::Answering => {
                    let mut accounts = 0..runtime.transport.account_count();
                    runtime.transport.has_local_requests(|| {
                        accounts.any(|number| runtime.node.account_backlog(number) > 0)
                    })
                }
            };
            if is_busy && Instant::now() < self.deadline {
                return false;
            }
            (self.stage, self.deadline) = match self.stage {
                Stage::Copying => {
                    let now = runtime.clock.now();
                    runtime.step_down(now, |members| members > 1);
                    runtime.perform(now);
                    (Stage::HandingOver, self.deadline.min(Instant::now() + MAX_HANDOVER))
                }
                Stage::HandingOver => {
                    runtime.transport.withdraw_from_local_clients();
                    (Stage::Answering, Instant::now() + MAX_ANSWERING)
                }
                Stage::Answering => return true,
            };
        }
    }
}
