//! Stores the dead letters of consumers, each exactly once.
//!
//! A consumer counts as a source whose sequences are the numbers of its letters. Its position follows
//! from the log, so it is committed together with each letter, and outlasts the letter.
//!
//! Invariant: the stream has stored each letter that the consumer holds up to the position, unless its
//! number is in one of the position's gaps. It stores no further letter up to there.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::Publisher;
use super::copy::NotCopied;
use crate::command::Message;
use crate::event::ClientMessage;
use crate::ids::Sequence;
use crate::internal::context::Context;
use crate::internal::sorted::SortedMap;
use crate::raft::Raft;
use crate::stream::SourcePosition;
use crate::stream::origins::{Origins, source_field};
use crate::stream::source_position::CommittedPosition;
use crate::time::Time;
use crate::wire::ApiError;
use crate::wire::control::{LetterOffer, LetterReceipt};

/// Starts the origin of a dead letter. No stream's name contains a dot.
pub(in crate::stream) const ORIGIN: &str = "$DEAD.";

/// Maximum gaps of a position. Each stays until the consumer has parked its letters.
const MAX_GAPS: usize = 16;

/// The number of a consumer's last letter, and the inclusive ranges of skipped numbers before it.
type Position = (u64, Vec<(u64, u64)>);

/// The position of each consumer that a leader has proposed, until it is committed.
pub(super) type Proposed = SortedMap<String, Position>;

/// The bytes of a `Nats-Stream-Source` that list gaps. They do not count towards `max_msg_size`, or a
/// refused letter could cause the refusal of the next.
pub(super) fn bytes_of_gaps(field: &[u8]) -> usize {
    let gaps =
        field.strip_prefix(ORIGIN.as_bytes()).and_then(|it| it.split(|byte| *byte == b' ').nth(5));
    gaps.map_or(0, |gaps| 1 + gaps.len())
}

/// Whether the stream would refuse any other letter too, so that skipping would only disorder them.
fn concerns_all(error: &ApiError) -> bool {
    error.is(&ApiError::STREAM_SEALED)
        || error.is(&ApiError::INSUFFICIENT_RESOURCES)
        || error.description.starts_with("maximum messages")
}

/// The name of a consumer as a source. `names` is `<stream>.<consumer>.<creation time>`.
fn key(names: &str) -> String {
    format!("{ORIGIN}{names} > >")
}

impl Publisher<'_> {
    /// Proposes the letters after the position, up to the first that must wait. Returns the receipt to
    /// send once its last letter is committed, and the last refusal.
    pub(crate) fn store_letters(
        &mut self,
        (context, raft): (&mut Context<'_>, &mut Raft),
        names: &str,
        offer: &LetterOffer,
    ) -> Option<(LetterReceipt, Option<ApiError>)> {
        let (key, committed) = (key(names), self.origins.last_letter(names));
        // A stream without a logged configuration keeps no positions.
        self.contents.configured.as_ref()?;
        let proposed = &mut self.leadership.letters;
        proposed.retain(|key, (last, _)| *last > self.origins.position(key).sequence.get());
        let (last, mut gaps) = proposed.remove(&key).unwrap_or(committed);
        gaps.retain(|(_, to)| Some(*to) >= offer.floor);
        let (mut receipt, mut refusal) = (LetterReceipt { last, gaps, ..Default::default() }, None);
        for (number, ClientMessage { subject, header, payload, .. }) in &offer.letters {
            receipt.subject = subject.clone();
            if *number <= receipt.last {
                continue;
            }
            let (mut gaps, skipped) = (receipt.gaps.clone(), offer.after.max(receipt.refused));
            gaps.extend((skipped > receipt.last).then_some((receipt.last + 1, skipped)));
            if gaps.len() > MAX_GAPS || !self.leadership.has_room_for_copies(context.limits) {
                break;
            }
            let [subject, header, payload] = [subject, header, payload].map(Clone::clone);
            let listed: Vec<_> = gaps.iter().map(|(from, to)| format!("{from}-{to}")).collect();
            let sequence = Sequence::new(*number);
            let field = source_field(&key, sequence, &subject, &listed.join(","));
            let message = Message { sequence, time: Time::ZERO, subject, header, payload };
            match self.copy_sourced(
                context,
                raft,
                &message,
                SourcePosition { field: &field, suffix: &[] },
                0,
            ) {
                Ok(()) => (receipt.last, receipt.gaps) = (*number, gaps),
                Err(NotCopied::Busy) => break,
                Err(NotCopied::Refused(error)) => {
                    receipt.is_blocked = offer.floor.is_none() || concerns_all(&error);
                    receipt.error = refusal.insert(error).description.to_string();
                    if receipt.is_blocked {
                        break;
                    }
                    receipt.refused = *number;
                }
            }
        }
        self.leadership.letters.insert(key, (receipt.last, receipt.gaps.clone()));
        Some((receipt, refusal))
    }
}

impl Origins {
    /// A consumer's committed position.
    pub(crate) fn last_letter(&self, names: &str) -> Position {
        let CommittedPosition { sequence: last, identity: gaps, .. } = self.position(&key(names));
        let gaps = gaps.split(',').filter_map(|gap| {
            let (from, to) = gap.split_once('-')?;
            from.parse().ok().zip(to.parse().ok())
        });
        (last.get(), gaps.collect())
    }
}
