//! Checks the events of a running disk.

use std::collections::VecDeque;

use bytes::Bytes;
use jetwake::event::{Event, StoredMessage};
use jetwake::ids::{ByteCount, Index, LoadId, Sequence};
use jetwake::memory::Store;

use super::Rule;
use super::indexes::check_summaries;
use super::run::{Checked, Run};

/// An incomplete load or read, with the data that it must see.
pub(super) enum Query {
    Records {
        first: Index,
        records: Vec<Bytes>,
        bytes: ByteCount,
    },
    Snapshot(Bytes),
    Messages {
        store: Box<Store>,
        first: Sequence,
        last: Sequence,
        messages: usize,
        bytes: ByteCount,
        allows_summaries: bool,
    },
}

impl Run<'_> {
    /// Names a command that is not complete, if there is one.
    pub(super) fn incomplete(&self) -> Option<String> {
        let session = &self.session;
        if session.written < session.last_write {
            return Some(format!("log write {}", session.written.next()));
        }
        if session.stored < session.last_store {
            return Some(format!("store write {}", session.stored.next()));
        }
        let sync = session.syncs.first().map(|(group, _)| format!("the store sync of {group}"));
        sync.or_else(|| Some(format!("load {}", session.loads.first_key_value()?.0)))
    }

    pub(super) fn settle(&mut self) -> Checked {
        while self.incomplete().is_some() {
            self.await_event()?;
        }
        Ok(())
    }

    pub(super) fn await_event(&mut self) -> Checked {
        let event = self.next_event(&self.incomplete().unwrap_or_default())?;
        self.complete(event)
    }

    /// Waits for the event that `select` accepts, and checks those before it.
    pub(super) fn await_match<T>(
        &mut self,
        awaited: &str,
        select: impl Fn(&Event) -> Option<T>,
    ) -> Checked<T> {
        loop {
            let event = self.next_event(awaited)?;
            match select(&event) {
                Some(selected) => return Ok(selected),
                None => self.complete(event)?,
            }
        }
    }

    fn next_event(&mut self, awaited: &str) -> Checked<Event> {
        let event = self.disk.next_event();
        let event = event
            .ok_or_else(|| (Rule::CommandsComplete, format!("no event completes {awaited}")))?;
        self.steps.push(format!("-> {}", describe(&event)));
        Ok(event)
    }

    pub(super) fn complete(&mut self, event: Event) -> Checked {
        let session = &mut self.session;
        match event {
            Event::Written { through } if through <= session.last_write => {
                session.written = session.written.max(through);
                for group in self.groups.iter_mut().filter(|group| !group.stopped) {
                    make_durable(&mut group.logs, through);
                }
            }
            Event::Stored { through } if through <= session.last_store => {
                session.stored = session.stored.max(through);
            }
            Event::StoreSynced { group, through } if through <= session.last_store => {
                session.syncs.retain(|sync| sync.0 != group || sync.1 > through);
                if let Some(group) = self.groups.iter_mut().find(|it| it.id == Some(group)) {
                    make_durable(&mut group.stores, through);
                }
            }
            Event::Loaded { load, .. }
            | Event::SnapshotLoaded { load, .. }
            | Event::Summaries { load, .. }
            | Event::Read { load, .. } => return self.complete_load(load, &event),
            Event::CompactLog(_) => {}
            _ => return Err(unexpected(&event)),
        }
        Ok(())
    }

    fn complete_load(&mut self, load: LoadId, event: &Event) -> Checked {
        let (at, query) = self.session.loads.remove(&load).ok_or_else(|| unexpected(event))?;
        let stale = |what| Err((Rule::ReadsSeeEarlierWrites, format!("load {load} {what}")));
        match (query, event) {
            (Query::Records { first, records: expected, bytes }, Event::Loaded { records, .. }) => {
                let wrong = expected.iter().zip(records).position(|(a, b)| a != b);
                if let Some(wrong) = wrong {
                    let index = first.plus(wrong as u64);
                    return stale(format!("returned other bytes than record {index} has"));
                }
                let sizes: Vec<_> = records.iter().map(Bytes::len).collect();
                check_limits(load, &sizes, expected.len(), bytes, sizes.is_empty())
            }
            (Query::Snapshot(expected), Event::SnapshotLoaded { part, .. }) if expected == part => {
                Ok(())
            }
            (Query::Snapshot(expected), Event::SnapshotLoaded { part, .. }) => {
                let (found, expected) = (part.len(), expected.len());
                stale(format!("returned {found} bytes that are not the {expected} of the snapshot"))
            }
            (
                Query::Messages { store, first, last, messages: most, bytes, .. },
                Event::Read { messages, next, .. },
            ) => {
                let last = next.map_or(last, |next| last.min(next.previous()));
                let held = |store: &Store| store.read(first, last, usize::MAX, ByteCount::MAX).0;
                if held(&store) == *messages {
                    let sizes: Vec<_> = messages.iter().map(|it| it.record.len()).collect();
                    return check_limits(load, &sizes, most, bytes, last < first);
                }
                let what = format!("in {first}..={last} {}", difference(messages, &held(&store)));
                let applied = |store: &Store| store.mark.map(|mark| mark.applied);
                let mut states = self.groups[at].stores.iter().map(|(_, state)| state);
                if states.any(|it| applied(it) > applied(&store) && held(it) == *messages) {
                    Err((Rule::ReadsSeeNoLaterWrites, format!("load {load} {what}")))
                } else {
                    stale(what)
                }
            }
            (
                Query::Messages { store, first, last, messages, bytes, allows_summaries: true },
                Event::Summaries { summaries, next, .. },
            ) => {
                let last = next.map_or(last, |next| last.min(next.previous()));
                check_summaries(summaries, &store, first, last)?;
                let sizes: Vec<_> = summaries.iter().map(|it| it.summary.len()).collect();
                check_limits(load, &sizes, messages, bytes, last < first)
            }
            _ => Err(unexpected(event)),
        }
    }
}

/// Forgets the states that a power cut may no longer leave.
fn make_durable<Id: Ord, State>(states: &mut VecDeque<(Id, State)>, through: Id) {
    while states.get(1).is_some_and(|(id, _)| *id <= through) {
        states.pop_front();
    }
}

/// Checks the size of a result. Its last item may exceed the limit in bytes.
fn check_limits(
    load: LoadId,
    sizes: &[usize],
    most: usize,
    bytes: ByteCount,
    no_progress: bool,
) -> Checked {
    let before_last: usize = sizes.iter().rev().skip(1).sum();
    if no_progress || sizes.len() > most || before_last as u64 > bytes.get() {
        let (items, size) = (sizes.len(), sizes.iter().sum::<usize>());
        let what = format!(
            "load {load} returned {items} items of {size} bytes; expected 1 to {most}, and a stop after {bytes} bytes"
        );
        return Err((Rule::ReadsKeepLimits, what));
    }
    Ok(())
}

/// Describes how the messages found differ from the expected ones.
pub(super) fn difference(found: &[StoredMessage], expected: &[StoredMessage]) -> String {
    let sequences =
        |of: &[StoredMessage]| of.iter().map(|it| it.sequence.get()).collect::<Vec<_>>();
    match found.iter().zip(expected).find(|(a, b)| a != b) {
        Some((a, b)) if a.sequence == b.sequence => {
            format!("has other bytes than message {} was stored with", a.sequence)
        }
        _ => format!("has the messages {:?}, expected {:?}", sequences(found), sequences(expected)),
    }
}

/// The rule that an event breaks which completes no command successfully.
pub(super) fn unexpected(event: &Event) -> (Rule, String) {
    match event {
        Event::WriteFailed { .. }
        | Event::StoreFailed { .. }
        | Event::LoadFailed { .. }
        | Event::MessagesLost { .. } => (Rule::NoFalseFailures, describe(event)),
        _ => (Rule::CommandsComplete, format!("no command awaits {}", describe(event))),
    }
}

/// Describes an event without its data.
fn describe(event: &Event) -> String {
    match event {
        Event::Opened { group, .. } => format!("Opened {group}"),
        Event::Loaded { load, records } => format!("Loaded {load}: {} records", records.len()),
        Event::SnapshotLoaded { load, part } => {
            format!("SnapshotLoaded {load}: {} bytes", part.len())
        }
        Event::Read { load, messages, next } => {
            format!("Read {load}: {} messages, next {next:?}", messages.len())
        }
        Event::Summaries { load, summaries, next } => {
            format!("Summaries {load}: {} blocks, next {next:?}", summaries.len())
        }
        Event::PageRead { load, page } => format!("PageRead {load}: {} bytes", page.len()),
        Event::IndexLoaded { load, index, live } => {
            format!("IndexLoaded {load}: {} bytes, live {live:?}", index.len())
        }
        other => format!("{other:?}"),
    }
}
