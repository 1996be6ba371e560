//! Announces the changes in a consumer's [`Backlog`], at a bounded rate.

use super::turn::{Advisory, Turn};
use crate::consumer::Backlog;
use crate::time::{Duration, Time};

/// The time for which a backlog must differ from the announced one.
const DELAY: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct Announcer {
    announced: Backlog,
    due: Option<Time>,
}

impl Announcer {
    /// Publishes the advisory if it is due. Returns the time of the next one.
    pub(super) fn run(&mut self, turn: &mut Turn<'_>) -> Option<Time> {
        let now = turn.context.now;
        if turn.consumer.backlog == self.announced || !turn.is_connected() {
            self.due = None;
        } else if *self.due.get_or_insert(now + DELAY) <= now {
            (self.announced, self.due) = (turn.consumer.backlog.clone(), None);
            turn.advise(Advisory::Backlog, serde_json::json!(self.announced));
        }
        self.due
    }
}
