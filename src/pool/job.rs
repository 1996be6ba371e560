//! A worker: one shard with its queued input, which any thread can run.

use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;
use core::num::NonZeroUsize;

use super::numbering::Numbering;
use crate::command::Command;
use crate::config::Config;
use crate::event::{ClientEvent, Event};
use crate::exchange::{PeerMessage, ToShard};
use crate::groups::siblings::Siblings;
use crate::internal::random::Random;
use crate::setup::Setup;
use crate::shard::Shard;
use crate::time::Time;
use crate::wake::Wake;

/// Runs the shards of a node for [`Node::poll_with`](crate::node::Node::poll_with).
pub trait Executor {
    /// [Runs](Job::run) every job, on any threads and in any order, and puts all of them back. The node's
    /// commands do not depend on those choices.
    fn run(&mut self, jobs: &mut Vec<Job>);
}

/// Runs all jobs on the calling thread.
pub(crate) struct Inline;

impl Executor for Inline {
    fn run(&mut self, jobs: &mut Vec<Job>) {
        jobs.iter_mut().for_each(Job::run);
    }
}

/// A shard that has work, on loan to an [`Executor`].
#[derive(Debug)]
pub struct Job(pub(super) Worker);

impl Job {
    /// The shard's position among those of its node, from zero.
    pub fn shard(&self) -> usize {
        self.0.number() - 1
    }

    /// Does the work. It never blocks.
    pub fn run(&mut self) {
        self.0.run();
    }
}

/// The frequent events have their own variants, which are less than half as large.
#[derive(Debug)]
pub(super) enum Input {
    Peer(PeerMessage),
    Client(ClientEvent),
    Event(Box<Event>),
    Message(ToShard),
}

impl From<Event> for Input {
    fn from(event: Event) -> Self {
        match event {
            Event::Client(event) => Self::Client(event),
            other => Self::Event(other.into()),
        }
    }
}

#[derive(Debug)]
pub(super) struct Worker {
    pub(super) shard: Box<Shard>,
    pub(super) input: Vec<(Time, Input)>,
    /// The commands that the pool has not collected, with the shard's own ids.
    pub(super) commands: Vec<Command>,
    pub(super) numbering: Numbering,
    /// Whether it has had input since its last run.
    pub(super) is_due: bool,
    /// The shard's deadline after that run.
    pub(super) deadline: Option<(Time, Wake)>,
}

impl Worker {
    /// Creates the worker with this number, from one. Its first run yields its subscriptions.
    pub(super) fn new(now: Time, config: &Config, setup: &Setup, number: usize) -> Self {
        let (mut config, mut setup, count) = (config.clone(), setup.clone(), setup.sharding.count);
        config.seed = Random::salt(config.seed, &format!("shard {number}"));
        let flushes = &mut setup.options.flushes_in_flight;
        *flushes = flushes.and_then(|all| NonZeroUsize::new(all.get().div_ceil(count)));
        let shard = Shard::new(now, config, &setup, Siblings::new(number, count)).into();
        let (input, commands, numbering, deadline) = Default::default();
        Self { shard, input, commands, numbering, is_due: true, deadline }
    }

    pub(super) fn number(&self) -> usize {
        self.shard.groups.siblings.number
    }

    pub(super) fn push(&mut self, now: Time, input: Input) {
        self.input.push((now, input));
        self.is_due = true;
    }

    pub(super) fn run(&mut self) {
        self.take_input();
        while self.shard.run() {
            self.take_commands();
        }
        (self.is_due, self.deadline) = (false, self.shard.deadline());
    }

    /// Handles the queued input. The proposals that it causes wait for the next run.
    pub(super) fn take_input(&mut self) {
        for (now, input) in self.input.drain(..) {
            self.shard.groups.set_time(now);
            match input {
                Input::Peer(message) => _ = self.shard.receive(message),
                Input::Client(event) => self.shard.handle(&mut Event::Client(event)),
                Input::Event(mut event) => self.shard.handle(&mut event),
                Input::Message(message) => self.shard.hear(message),
            }
        }
        self.take_commands();
    }

    fn take_commands(&mut self) {
        self.commands.extend(core::iter::from_fn(|| self.shard.next_command()));
    }
}
