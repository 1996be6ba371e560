//! Reads every message of a leader's store while the stream serves, before it becomes the only copy.
//! A read that finds damage starts the repair, as any other does.

use crate::ids::{LoadId, Sequence};
use crate::internal::context::Context;
use crate::stream::contents::Contents;
use crate::time::Time;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::stream) enum StoreCheck {
    #[default]
    Unstarted,
    Reading {
        load: LoadId,
        last: Sequence,
    },
    Failed {
        retry_at: Time,
    },
    Passed,
}

impl StoreCheck {
    /// Starts the check if it is due. Returns whether it has passed.
    pub(in crate::stream) fn run(
        &mut self,
        context: &mut Context<'_>,
        contents: &mut Contents,
    ) -> bool {
        let retries = matches!(*self, Self::Failed { retry_at } if retry_at <= context.now);
        if retries || *self == Self::Unstarted {
            self.read(context, contents, contents.index.first(), contents.index.last());
        }
        *self == Self::Passed
    }

    fn read(
        &mut self,
        context: &mut Context<'_>,
        contents: &mut Contents,
        from: Sequence,
        last: Sequence,
    ) {
        let (messages, bytes) = (context.limits.read_messages, context.limits.load);
        *self = match contents.index.at_or_after(from).filter(|first| *first <= last) {
            Some(first) => Self::Reading {
                load: contents.store.read(context.out, (first, last), messages, bytes),
                last,
            },
            None => Self::Passed,
        };
    }

    pub(in crate::stream) fn handle_read(
        &mut self,
        context: &mut Context<'_>,
        contents: &mut Contents,
        id: LoadId,
        next: Option<Sequence>,
    ) {
        if let Self::Reading { load, last } = *self
            && load == id
        {
            self.read(context, contents, next.unwrap_or(last.next()), last);
        }
    }

    pub(in crate::stream) fn handle_read_failed(&mut self, context: &Context<'_>, id: LoadId) {
        if matches!(*self, Self::Reading { load, .. } if load == id) {
            *self = Self::Failed { retry_at: context.now + context.timers.heartbeat };
        }
    }
}
