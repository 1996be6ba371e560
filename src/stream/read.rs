//! Client reads from this replica.

use alloc::borrow::Cow;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::Stream;
use super::contents::Contents;
use super::fetch::Fetches;
use super::publish::refusal;
use crate::command::{Message, Success};
use crate::event::{Failure, StoredMessage};
use crate::ids::{ByteCount, LoadId, RequestId, Sequence};
use crate::internal::context::Context;
use crate::internal::sorted::SortedMap;
use crate::limits::Limits;
use crate::subject;
use crate::time::Time;
use crate::wire::{ApiError, PublishAckTemplate, StreamMessage, WireError};

/// Maximum client reads waiting for the store. Further reads are rejected.
const MAX_PENDING_READS: usize = 1024;

/// The reads that wait for the store.
#[derive(Debug, Default)]
pub(super) struct Reads {
    requests: SortedMap<LoadId, (RequestId, ByteCount)>,
    /// The reads that wait for the rest of a record.
    postponed: Vec<(RequestId, Query<'static>)>,
    pub(super) fetches: Fetches,
    /// The failure since which the store may be missing changes.
    pub(super) store_failure: Option<String>,
}

/// The messages that a client requests.
#[derive(Debug)]
pub(super) enum Query<'a> {
    From(Sequence, usize, ByteCount),
    Last(Cow<'a, [u8]>),
}

impl Reads {
    pub(super) fn is_of_client(&self, load: LoadId) -> bool {
        self.requests.contains_key(&load)
    }

    fn postpone(&mut self, request: RequestId, query: Query<'_>) -> Result<(), ApiError> {
        if self.postponed.len() >= MAX_PENDING_READS {
            return Err(ApiError::INSUFFICIENT_RESOURCES);
        }
        let query = match query {
            Query::From(first, max, bytes) => Query::From(first, max, bytes),
            Query::Last(filter) => Query::Last(filter.into_owned().into()),
        };
        self.postponed.push((request, query));
        Ok(())
    }

    pub(super) fn take_postponed(&mut self) -> Vec<(RequestId, Query<'static>)> {
        core::mem::take(&mut self.postponed)
    }

    /// Starts a read from the store, or responds at once if no message matches.
    fn start(
        &mut self,
        context: &mut Context<'_>,
        Contents { index, group, .. }: &Contents,
        is_current: bool,
        request: RequestId,
        query: &Query<'_>,
    ) -> Result<(), ApiError> {
        let (range, max, bytes) = match query {
            Query::From(first, max, bytes) => {
                (index.at_or_after(*first).zip(Some(index.last())), *max.max(&1), *bytes)
            }
            Query::Last(filter) => {
                let filter = if filter.is_empty() { b">" } else { &filter[..] };
                let last =
                    subject::is_valid_filter(filter).then(|| index.last_of(filter)).flatten();
                (last.zip(last), 1, context.limits.load)
            }
        };
        let (max, bytes) = (max.min(context.limits.read_messages), bytes.min(context.limits.load));
        match range {
            _ if !is_current => return Err(ApiError::CLUSTER_NOT_AVAIL),
            None => context
                .out
                .answer(request, Success::Messages { messages: Vec::new(), next: None }.into()),
            Some(_) if self.requests.len() >= MAX_PENDING_READS => {
                return Err(ApiError::INSUFFICIENT_RESOURCES);
            }
            Some(range) => {
                self.requests.insert(context.out.read(*group, range, max, bytes), (request, bytes));
            }
        }
        Ok(())
    }

    /// Responds to a client, if `load` is its read.
    pub(super) fn handle_read(
        &mut self,
        context: &mut Context<'_>,
        acks: &PublishAckTemplate,
        load: LoadId,
        messages: &[StoredMessage],
        mut next: Option<Sequence>,
    ) {
        let Some((request, max)) = self.requests.remove(&load) else { return };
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
            Ok(messages) => Success::Messages { messages, next }.into(),
            Err(error) => {
                let error = ApiError::STREAM_GENERAL.with(&[("err", &error)]);
                refusal(acks, &error)
            }
        };
        context.out.answer(request, answer);
    }

    /// Fails all pending reads.
    pub(super) fn close(&mut self, context: &mut Context<'_>, acks: &PublishAckTemplate) {
        self.fetches.close();
        let postponed = self.postponed.drain(..).map(|(request, _)| request);
        for request in
            core::mem::take(&mut self.requests).into_values().map(|it| it.0).chain(postponed)
        {
            let answer = refusal(acks, &ApiError::CLUSTER_NOT_AVAIL);
            context.out.answer(request, answer);
        }
    }

    /// Responds with an error, if the failed `load` is a client's read.
    pub(super) fn handle_read_failed(
        &mut self,
        context: &mut Context<'_>,
        acks: &PublishAckTemplate,
        load: LoadId,
        why: &str,
    ) {
        let Some((request, _)) = self.requests.remove(&load) else {
            return self.fetches.read_failed(load, why);
        };
        let error = ApiError::STREAM_GENERAL.with(&[("err", &why)]);
        context.out.answer(request, refusal(acks, &error));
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
        self.start_read(context, request, Query::From(first, max, bytes));
    }

    /// Reads the newest message that matches `filter`. An empty filter matches every subject.
    pub fn read_last(&mut self, context: &mut Context<'_>, request: RequestId, filter: &[u8]) {
        self.start_read(context, request, Query::Last(filter.into()));
    }

    /// Fails every read that completes from now on: the store may be missing committed messages,
    /// which would look deleted.
    pub(crate) fn distrust_reads(&mut self, failure: &Failure) {
        self.reads.store_failure.get_or_insert_with(|| failure.to_string());
    }

    pub(super) fn start_read(
        &mut self,
        context: &mut Context<'_>,
        id: RequestId,
        query: Query<'_>,
    ) {
        let started = match self.is_applying() {
            true => self.reads.postpone(id, query),
            false => self.reads.start(context, &self.contents, self.is_current(), id, &query),
        };
        started.unwrap_or_else(|error| context.out.answer(id, refusal(&self.acks, &error)));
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
