//! Client reads from this replica.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::Stream;
use super::fetch::Fetches;
use super::publish::refusal;
use crate::command::{Answer, Message};
use crate::context::Context;
use crate::event::{Failure, StoredMessage};
use crate::ids::{ByteCount, LoadId, RequestId, Sequence};
use crate::limits::Limits;
use crate::subject;
use crate::time::Time;
use crate::wire::{ApiError, StreamMessage, WireError};

/// Maximum client reads waiting for the store. Further reads are rejected.
const MAX_PENDING_READS: usize = 1024;

/// The reads that wait for the store.
#[derive(Debug, Default)]
pub(super) struct Reads {
    requests: BTreeMap<LoadId, (RequestId, ByteCount)>,
    postponed: Vec<(RequestId, Postponed)>,
    pub(super) fetches: Fetches,
    /// The failure since which the store may be missing changes.
    pub(super) store_failure: Option<String>,
}

/// A read that waits for the rest of a record.
#[derive(Debug)]
enum Postponed {
    From(Sequence, (usize, ByteCount)),
    Last(Vec<u8>),
}

impl Reads {
    pub(super) fn is_of_client(&self, load: LoadId) -> bool {
        self.requests.contains_key(&load)
    }
}

impl Stream {
    /// Reads from `first` on, up to `max` messages and `bytes` bytes, but at least one message if
    /// there is one. A replica that is not current rejects the read, because missing messages would
    /// look deleted and a batch might be partly visible.
    pub fn read(
        &mut self,
        context: &mut Context<'_>,
        request: RequestId,
        first: Sequence,
        (max, bytes): (usize, ByteCount),
    ) {
        if self.is_applying() {
            return self.postpone(context, request, Postponed::From(first, (max, bytes)));
        }
        let Some(first) = self.contents.index.at_or_after(first) else {
            return self.answer_nothing(context, request);
        };
        let range = (first, self.contents.index.last());
        self.load_for(context, request, range, (max.max(1), bytes));
    }

    /// Reads the newest message that matches `filter`. An empty filter matches every subject.
    pub fn read_last(&mut self, context: &mut Context<'_>, request: RequestId, filter: &[u8]) {
        if self.is_applying() {
            return self.postpone(context, request, Postponed::Last(filter.into()));
        }
        let index = &self.contents.index;
        let newest = match filter {
            b"" => index.last_of(b">"),
            _ if !subject::is_valid_filter(filter) => None,
            _ => index.last_of(filter),
        };
        let Some(newest) = newest else { return self.answer_nothing(context, request) };
        self.load_for(context, request, (newest, newest), (1, context.limits.load));
    }

    fn postpone(&mut self, context: &mut Context<'_>, request: RequestId, read: Postponed) {
        if self.reads.postponed.len() >= MAX_PENDING_READS {
            let answer = refusal(&self.acks, &ApiError::INSUFFICIENT_RESOURCES);
            return context.out.answer(request, answer);
        }
        self.reads.postponed.push((request, read));
    }

    /// Starts the reads that waited for the rest of a record.
    pub(super) fn resume_reads(&mut self, context: &mut Context<'_>) {
        self.contents.store.release_reads(context.out);
        for (request, read) in core::mem::take(&mut self.reads.postponed) {
            match read {
                Postponed::From(first, limits) => self.read(context, request, first, limits),
                Postponed::Last(filter) => self.read_last(context, request, &filter),
            }
        }
    }

    fn load_for(
        &mut self,
        context: &mut Context<'_>,
        request: RequestId,
        range: (Sequence, Sequence),
        (max, bytes): (usize, ByteCount),
    ) {
        if self.is_not_readable() {
            return self.answer_nothing(context, request);
        }
        if self.reads.requests.len() >= MAX_PENDING_READS {
            let answer = refusal(&self.acks, &ApiError::INSUFFICIENT_RESOURCES);
            return context.out.answer(request, answer);
        }
        let max = max.min(context.limits.read_messages);
        let bytes = bytes.min(context.limits.load);
        let load = context.out.read(self.group, range, max, bytes);
        self.reads.requests.insert(load, (request, bytes));
    }

    /// Fails every read that completes from now on: the store may be missing committed messages,
    /// which would look deleted.
    pub(crate) fn distrust_reads(&mut self, failure: &Failure) {
        self.reads.store_failure.get_or_insert_with(|| failure.to_string());
    }

    const fn is_not_readable(&self) -> bool {
        !self.is_current()
    }

    /// Responds with no messages, or with an error if this replica is not current.
    fn answer_nothing(&self, context: &mut Context<'_>, request: RequestId) {
        let answer = if self.is_not_readable() {
            refusal(&self.acks, &ApiError::CLUSTER_NOT_AVAIL)
        } else {
            Answer::Messages { messages: Vec::new(), next: None }
        };
        context.out.answer(request, answer);
    }

    /// Responds to a client, if `load` is its read.
    pub(super) fn client_read(
        &mut self,
        context: &mut Context<'_>,
        load: LoadId,
        messages: &[StoredMessage],
        mut next: Option<Sequence>,
    ) {
        let Some((request, max)) = self.reads.requests.remove(&load) else {
            return self.fetch_read(context, load, messages, next);
        };
        let messages = messages.iter().map(|stored| decode(stored, context.limits));
        // The store has counted compressed bytes.
        let mut total = 0;
        let messages = messages.take_while(|message| {
            let Ok(Message { sequence, subject, header, payload, .. }) = message else {
                return true;
            };
            let before = total;
            total += (subject.len() + header.len() + payload.len()) as u64;
            let fits = before == 0 || total <= max.get();
            next = if fits { next } else { Some(*sequence) };
            fits
        });
        let answer = match messages.collect() {
            Ok(messages) => Answer::Messages { messages, next },
            Err(error) => {
                let error = ApiError::STREAM_GENERAL.with(&[("err", &error)]);
                refusal(&self.acks, &error)
            }
        };
        context.out.answer(request, answer);
    }

    /// Fails all pending reads.
    pub(super) fn close_reads(&mut self, context: &mut Context<'_>) {
        self.reads.fetches.close();
        let postponed = self.reads.postponed.drain(..).map(|(request, _)| request);
        for request in
            core::mem::take(&mut self.reads.requests).into_values().map(|it| it.0).chain(postponed)
        {
            let answer = refusal(&self.acks, &ApiError::CLUSTER_NOT_AVAIL);
            context.out.answer(request, answer);
        }
    }

    /// Responds with an error, if the failed `load` is a client's read.
    pub(super) fn client_read_failed(
        &mut self,
        context: &mut Context<'_>,
        load: LoadId,
        why: &str,
    ) {
        let Some((request, _)) = self.reads.requests.remove(&load) else {
            return self.reads.fetches.read_failed(load, why);
        };
        let error = ApiError::STREAM_GENERAL.with(&[("err", &why)]);
        context.out.answer(request, refusal(&self.acks, &error));
    }
}

/// Decodes a stored message for a client.
pub(super) fn decode(stored: &StoredMessage, limits: &Limits) -> Result<Message, WireError> {
    let message = StreamMessage::decode(&stored.record, limits)?;
    Ok(Message {
        sequence: stored.sequence,
        time: Time::from_nanos(u64::try_from(message.timestamp()).unwrap_or(0)),
        subject: message.share(message.subject()),
        header: message.share(message.header()),
        payload: message.share(message.payload()),
    })
}
