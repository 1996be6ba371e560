//! A replica's contents and surroundings, for testing the parts of a stream on their own.

use alloc::vec::Vec;

use bytes::Bytes;

use super::OpenBatches;
use super::contents::Contents;
use super::publish::header::Fields;
use super::turn::{Peers, Turn};
use crate::command::Command;
use crate::event::StoredMessage;
use crate::ids::{GroupId, LoadId, PeerId, Sequence};
use crate::internal::budget::Budget;
use crate::internal::common::Common;
use crate::internal::context::Context;
use crate::internal::outbox::Outbox;
use crate::internal::random::Random;
use crate::internal::usage::Stored;
use crate::limits::{Limits, Timers};
use crate::subject::Subject;
use crate::time::Time;
use crate::wire::{StreamConfig, StreamMessageView};

pub(super) fn config() -> StreamConfig {
    StreamConfig::new("S", ["s".into()])
}

fn view(sequence: u64) -> StreamMessageView<'static> {
    let sequence = Sequence::new(sequence);
    StreamMessageView { subject: b"s", sequence, timestamp: 1, ..Default::default() }
}

pub(super) fn stored(sequence: u64) -> StoredMessage {
    StoredMessage { sequence: Sequence::new(sequence), record: view(sequence).to_bytes().unwrap() }
}

/// Runs a test on n1, which has this many messages. Its peers are n2, the leader, and n3.
pub(super) fn with_replica(messages: u64, test: impl FnOnce(&mut Turn<'_, '_>)) {
    let context = &mut Context {
        now: Time::ZERO,
        limits: &Limits::default(),
        timers: &Timers::default(),
        random: &mut Random::new(1),
        out: &mut Outbox::new(),
        budget: &mut Budget::new(u64::MAX, u64::MAX),
        common: &mut Common::new(
            crate::options::Options::default(),
            crate::options::DiskFeatures::NONE,
        ),
        batches: &OpenBatches::default(),
        stored: Stored::default(),
    };
    let sync = Subject::from_static("$JSC.SYNC.abcdefgh");
    let contents = &mut Contents::new(GroupId(0), sync, 1, &config());
    assert!((1..=messages).map(view).all(|it| contents.add(it.sequence, &it, Fields::NONE)));
    let [n1, n2, n3] = ["n1", "n2", "n3"].map(PeerId::from_name);
    let peers = &Peers { leader: Some(n2), ..Peers::new(n1, &[n2, n3]) };
    test(&mut Turn { context, contents, peers });
}

pub(super) fn commands(turn: &mut Turn<'_, '_>) -> Vec<Command> {
    core::iter::from_fn(|| turn.context.out.pop()).collect()
}

/// Takes the commands, and returns the first read.
pub(super) fn next_read(turn: &mut Turn<'_, '_>) -> LoadId {
    let read = |it| if let Command::Read { id, .. } = it { Some(id) } else { None };
    commands(turn).into_iter().find_map(read).expect("a read")
}

/// Takes the commands, and returns the inbox and the payload of the first request.
pub(super) fn next_request(turn: &mut Turn<'_, '_>) -> (Subject, Bytes) {
    let request = |command| match command {
        Command::Send { reply, payload, .. } => Some((reply?, payload)),
        _ => None,
    };
    commands(turn).into_iter().find_map(request).expect("a request")
}
