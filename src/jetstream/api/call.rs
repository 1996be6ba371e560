//! The table of the JetStream API's subjects.
//!
//! Upstream: the `JSApi…` subjects in `server/jetstream_api.go`.

use alloc::vec::Vec;

use bytes::Bytes;

use crate::internal::api_json::refusal;
use crate::internal::client_link::API;
use crate::wire::{ApiError, ResponseType};

/// One of the subjects of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    Plain,
    /// `DIRECT.GET.<stream>`.
    Direct,
    /// `CONSUMER.DURABLE.CREATE.<stream>.<consumer>`.
    Durable,
    /// `CONSUMER.CREATE.<stream>.<consumer>`, which a filter may follow.
    Named,
    /// `ACCOUNT.STREAM.MOVE.<account>.<stream>`, which is an update.
    Move,
}

/// An API request, as far as its subject describes it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Call<'a> {
    /// The response type, which also identifies the operation; `System` for an unknown subject.
    pub(crate) kind: ResponseType,
    /// The stream that it concerns, or empty.
    pub(crate) stream: &'a str,
    /// The consumer that it concerns, or empty.
    pub(crate) consumer: &'a str,
    /// The account that the subject names, or empty.
    pub(crate) account: &'a str,
    /// The form of the subject, where one operation has several.
    pub(crate) form: Form,
    /// Whether it concerns consumers.
    pub(crate) of_consumers: bool,
}

/// The response to a request with this subject in an account that has no JetStream.
pub fn refusal_without_jetstream(subject: &[u8]) -> Bytes {
    refusal(Call::parse(subject).kind, ApiError::NOT_ENABLED_FOR_ACCOUNT)
}

impl<'a> Call<'a> {
    pub(crate) fn parse(subject: &'a [u8]) -> Self {
        use ResponseType as T;
        let subject = subject.strip_prefix(API.as_bytes()).unwrap_or_default();
        let text = |token| core::str::from_utf8(token).unwrap_or("\u{fffd}");
        let tokens: Vec<&str> = subject.splitn(6, |byte| *byte == b'.').map(text).collect();
        let (kind, stream, consumer) = match tokens[..] {
            ["INFO"] => (T::AccountInfo, "", ""),
            ["STREAM", "NAMES"] => (T::StreamNames, "", ""),
            ["STREAM", "LIST"] => (T::StreamList, "", ""),
            ["STREAM", "CREATE", stream] => (T::StreamCreate, stream, ""),
            ["STREAM", "UPDATE", stream] => (T::StreamUpdate, stream, ""),
            ["STREAM", "DELETE", stream] => (T::StreamDelete, stream, ""),
            ["STREAM", "INFO", stream] => (T::StreamInfo, stream, ""),
            ["STREAM", "PURGE", stream] => (T::StreamPurge, stream, ""),
            ["STREAM", "SNAPSHOT", stream] => (T::StreamSnapshot, stream, ""),
            ["STREAM", "RESTORE", stream] => (T::StreamRestore, stream, ""),
            ["STREAM", "MSG", "GET", stream] | ["DIRECT", "GET", stream, ..] => {
                (T::MessageGet, stream, "")
            }
            ["STREAM", "MSG", "DELETE", stream] => (T::MessageDelete, stream, ""),
            ["STREAM", "LEADER", "STEPDOWN", stream] => (T::StreamLeaderStepDown, stream, ""),
            ["STREAM", "PEER", "REMOVE", stream] => (T::StreamRemovePeer, stream, ""),
            ["STREAM", "PEER", "EVACUATE", stream] => (T::StreamEvacuatePeer, stream, ""),
            ["CONSUMER", "CREATE", stream] => (T::ConsumerCreate, stream, ""),
            ["CONSUMER", "CREATE", stream, name, ..]
            | ["CONSUMER", "DURABLE", "CREATE", stream, name] => (T::ConsumerCreate, stream, name),
            ["CONSUMER", "NAMES", stream] => (T::ConsumerNames, stream, ""),
            ["CONSUMER", "LIST", stream] => (T::ConsumerList, stream, ""),
            ["CONSUMER", "INFO", stream, name] => (T::ConsumerInfo, stream, name),
            ["CONSUMER", "DELETE", stream, name] => (T::ConsumerDelete, stream, name),
            ["CONSUMER", "PAUSE", stream, name] => (T::ConsumerPause, stream, name),
            ["CONSUMER", "RESET", stream, name] => (T::ConsumerReset, stream, name),
            ["CONSUMER", "UNPIN", stream, name] => (T::ConsumerUnpin, stream, name),
            ["CONSUMER", "LEADER", "STEPDOWN", stream, name] => {
                (T::ConsumerLeaderStepDown, stream, name)
            }
            ["META", "LEADER", "STEPDOWN"] => (T::MetaLeaderStepDown, "", ""),
            ["SERVER", "REMOVE"] => (T::MetaServerRemove, "", ""),
            ["SERVER", "EVACUATE"] => (T::MetaServerEvacuate, "", ""),
            ["META", "RESCUE"] => (T::MetaRescue, "", ""),
            ["ACCOUNT", "PURGE", _] => (T::AccountPurge, "", ""),
            ["ACCOUNT", "STREAM", "MOVE", _, stream] => (T::StreamUpdate, stream, ""),
            ["STREAM", "CANCEL_MOVE", stream] | ["ACCOUNT", "STREAM", "CANCEL_MOVE", _, stream] => {
                (T::StreamCancelMove, stream, "")
            }
            ["CONSUMER", "PEER", "REMOVE", stream, name] => (T::ConsumerRemovePeer, stream, name),
            ["CONSUMER", "PEER", "EVACUATE", stream, name] => {
                (T::ConsumerEvacuatePeer, stream, name)
            }
            _ => (T::System, "", ""),
        };
        let form = match (kind, &tokens[..]) {
            (T::MessageGet, ["DIRECT", ..]) => Form::Direct,
            (T::ConsumerCreate, [_, "DURABLE", ..]) => Form::Durable,
            (T::ConsumerCreate, [_, _, _, _, ..]) => Form::Named,
            (T::StreamUpdate, ["ACCOUNT", ..]) => Form::Move,
            _ => Form::Plain,
        };
        let account = match tokens[..] {
            ["ACCOUNT", "PURGE", account] | ["ACCOUNT", "STREAM", _, account, _] => account,
            _ => "",
        };
        Self {
            kind,
            stream,
            consumer,
            account,
            form,
            of_consumers: tokens.first() == Some(&"CONSUMER"),
        }
    }
}
