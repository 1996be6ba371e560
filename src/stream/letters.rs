//! Stores the dead letters of consumers, each exactly once.
//!
//! A consumer counts as a source whose sequences are the numbers of its letters. Its position follows
//! from the log, so it is committed together with each letter, and outlasts the letter.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;

use super::{NotCopied, Stream, source_field};
use crate::command::Message;
use crate::context::Context;
use crate::event::ClientMessage;
use crate::ids::Sequence;
use crate::raft::Raft;
use crate::time::Time;
use crate::wire::ApiError;

/// Starts the origin of a dead letter. No stream's name contains a dot.
pub(super) const ORIGIN: &str = "$DEAD.";

/// The last letter of each consumer that a leader has proposed, until it is committed.
pub(super) type Proposed = BTreeMap<String, u64>;

/// The name of a consumer as a source. `names` is `<stream>.<consumer>.<creation time>`.
fn key(names: &str) -> String {
    format!("{ORIGIN}{names} > >")
}

impl Stream {
    /// The number of a consumer's last committed letter.
    pub(crate) fn last_letter(&self, names: &str) -> u64 {
        self.origins.position(&key(names)).0.get()
    }

    /// Proposes the letters that are neither committed nor proposed, up to the first that must wait.
    /// Returns the number of the last that is one of the two, and the error if the next is refused.
    pub(crate) fn store_letters(
        &mut self,
        (context, raft): (&mut Context<'_>, &mut Raft),
        names: &str,
        letters: &[(u64, ClientMessage)],
    ) -> (u64, Option<ApiError>) {
        let (key, committed) = (key(names), self.last_letter(names));
        // A stream without a logged configuration keeps no positions.
        let keeps_position = self.contents.configured.is_some();
        let Some(leadership) = self.leadership.as_mut().filter(|_| keeps_position) else {
            return (committed, None);
        };
        leadership.letters.retain(|key, last| *last > self.origins.position(key).0.get());
        let mut last = leadership.letters.get(&key).copied().unwrap_or(committed);
        let mut refusal = None;
        for (number, ClientMessage { subject, header, payload, .. }) in letters {
            if *number <= last {
                continue;
            }
            let [subject, header, payload] = [subject, header, payload].map(Clone::clone);
            let sequence = Sequence::new(*number);
            let field = source_field(&key, sequence, &subject, "");
            let message = Message { sequence, time: Time::ZERO, subject, header, payload };
            if !self.has_room_for_copies(context.limits) {
                break;
            }
            if let Err(why) = self.copy_sourced(context, raft, &message, &field, 0) {
                refusal = if let NotCopied::Refused(error) = why { Some(error) } else { None };
                break;
            }
            last = *number;
        }
        if let Some(leadership) = self.leadership.as_mut().filter(|_| last > committed) {
            leadership.letters.insert(key, last);
        }
        (last, refusal)
    }
}
