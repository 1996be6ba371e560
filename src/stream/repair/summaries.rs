//! Adds the summaries of a store's blocks to a stream's contents.

use alloc::vec::Vec;

use twox_hash::XxHash3_64;

use crate::event::StoredSummary;
use crate::ids::Sequence;
use crate::stream::contents::Contents;
use crate::stream::publish::header::Fields;
use crate::wire::{StreamMessageView, SummaryReader};

/// The subjects whose numbers are remembered between the summaries of one read.
const RECENT_SUBJECTS: usize = 1024;

/// Adds the live messages of the summaries. The index already has those up to `indexed`. Returns `None` if
/// one cannot be decoded, is out of order, or comes after `last`.
pub(super) fn add(
    contents: &mut Contents,
    summaries: &[StoredSummary],
    indexed: Sequence,
    last: Sequence,
) -> Option<()> {
    let recent = &mut [None; RECENT_SUBJECTS];
    let added =
        summaries.iter().try_for_each(|it| index_summary(contents, recent, it, indexed, last));
    contents.index.finish_bulk();
    added
}

/// Each summary names its subjects again, so `recent` has their numbers in the index. Its hash needs no
/// key, because a collision only costs the usual lookup.
fn index_summary<'a>(
    contents: &mut Contents,
    recent: &mut [Option<(&'a [u8], u32)>; RECENT_SUBJECTS],
    stored: &'a StoredSummary,
    indexed: Sequence,
    last: Sequence,
) -> Option<()> {
    let (mut reader, mut subjects) = (SummaryReader::new(&stored.summary), Vec::new());
    let mut live = &stored.live[..];
    while !reader.is_done() {
        let message = reader.read()?;
        while live.first().is_some_and(|(_, end)| *end < message.sequence) {
            live = &live[1..];
        }
        if live.first().is_none_or(|(start, _)| message.sequence < *start) {
            continue;
        }
        if message.sequence <= indexed {
            let (subject, header) = (message.subject, message.header.unwrap_or_default());
            let view = StreamMessageView {
                subject,
                header,
                timestamp: message.timestamp,
                ..Default::default()
            };
            contents.added(message.sequence, &view, &Fields::of(header));
            continue;
        }
        if subjects.len() <= message.subject_number {
            subjects.resize(message.subject_number + 1, None);
        }
        let subject = subjects.get_mut(message.subject_number)?;
        let slot = subject
            .is_none()
            .then(|| XxHash3_64::oneshot(message.subject) as usize % RECENT_SUBJECTS);
        if let Some((text, number)) = slot.and_then(|at| recent[at])
            && text == message.subject
        {
            *subject = Some(number);
        }
        let added = message.sequence <= last
            && match message.header {
                None => contents.add_summarized(&message, Fields::NONE, subject),
                Some(header) => contents.add_summarized(&message, &Fields::of(header), subject),
            };
        added.then_some(())?;
        if let Some(at) = slot {
            recent[at] = subject.map(|number| (message.subject, number));
        }
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use super::*;
    use crate::stream::tests::with_replica;

    #[test]
    fn summaries_with_more_subjects_than_are_remembered_keep_them_apart() {
        let subject = |at: u64| format!("s.{}", at % 1500).into_bytes();
        let summaries = [1, 2001].map(|first| {
            let record =
                |at| StreamMessageView { subject: &subject(at), ..Default::default() }.to_bytes();
            let records: Vec<_> = (first..first + 2000).map(|at| record(at).unwrap()).collect();
            let messages = (first..).map(Sequence::new).zip(records.iter().map(|it| &it[..]));
            let mut summary = Vec::new();
            assert!(crate::wire::summarize(messages, &mut summary));
            StoredSummary::new(summary.into(), [(Sequence::ZERO, Sequence::MAX)].into())
        });
        with_replica(0, |turn| {
            add(turn.contents, &summaries, Sequence::ZERO, Sequence::MAX).unwrap();
            for at in 1..=4000 {
                assert_eq!(
                    turn.contents.index.subject_of(Sequence::new(at)).unwrap().0,
                    subject(at)
                );
            }
        });
    }
}
