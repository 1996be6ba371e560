//! Carries the messages among the shards, and between them and the coordinator.
//!
//! Invariant: every shard has acted on a message of the coordinator, and its commands are collected,
//! before the next one. So the home shard's confirmation stands for all.

use alloc::boxed::Box;
use alloc::collections::VecDeque;

use super::Pool;
use super::job::Input;
use crate::canary::inject_bug;
use crate::exchange::{Liveness, Reassignment, ToCoordinator, ToShard, ToSibling};
use crate::groups::assigned::to_erase;
use crate::groups::recovery::Tickets;
use crate::groups::siblings::{HOME, Recipient, shard_of};
use crate::ids::RequestId;
use crate::internal::sorted::SortedMap;
use crate::shard::{Shard, status};
use crate::time::{Duration, Time};
use crate::wake::Wake;

#[derive(Debug, Default)]
pub(super) struct Mail {
    /// The workers' messages for the coordinator, each with its sender.
    outgoing: VecDeque<(usize, ToCoordinator)>,
    /// The shards that wait for a barrier. The coordinator passes them in this order.
    barriers: VecDeque<usize>,
    /// The workers' requests, by the ids that the coordinator knows: the sender and its own id.
    requests: SortedMap<RequestId, (usize, RequestId)>,
    /// The argument of the last [`ToShard::Confirm`].
    is_isolated: bool,
    pub(super) delay: Duration,
    /// The messages that wait for that time, each with its arrival and its recipient.
    delayed: VecDeque<(Time, usize, ToShard)>,
}

impl Mail {
    pub(super) fn deadline(&self) -> Option<(Time, Wake)> {
        self.delayed.front().map(|(time, ..)| (*time, Wake::Request))
    }

    /// Takes a worker's messages for the coordinator. Only the home shard speaks for the server.
    pub(super) fn collect(&mut self, worker: &mut Shard) {
        use ToCoordinator::{Capacity, Forget, HandOver, ServeAccounts, ServeClients};
        while let Some(it) = worker.next_message() {
            if !matches!(
                it,
                ServeClients(_) | ServeAccounts(_) | Capacity(_) | HandOver(_) | Forget(_)
            ) {
                self.outgoing.push_back((worker.groups.siblings.number, it));
            }
        }
    }
}

impl Pool {
    /// Takes the next message for the coordinator.
    pub(crate) fn next_message(&mut self) -> Option<ToCoordinator> {
        if self.workers.is_empty() {
            return self.home.next_message();
        }
        self.pass_news(HOME);
        let Self { home, workers, mail, .. } = self;
        let (from, mut message) =
            mail.outgoing.pop_front().or_else(|| Some((HOME, home.next_message()?)))?;
        let others = workers.iter_mut().map(|worker| &mut worker.shard.groups);
        match &mut message {
            ToCoordinator::Confirmed(all) => {
                for one in others.map(|groups| status(groups, mail.is_isolated)) {
                    all.groups += one.groups;
                    all.has_streams |= one.has_streams;
                    all.is_cut_off |= one.is_cut_off;
                    all.reviewed = all.reviewed.min(one.reviewed);
                }
            }
            ToCoordinator::Measured(used, _) => {
                others.for_each(|it| *used = it.footprint.add_to(*used))
            }
            ToCoordinator::Surveyed(listing) => others.for_each(|it| Tickets::list(it, listing)),
            ToCoordinator::Stop(key, created, why) => {
                others
                    .chain([&mut home.groups])
                    .for_each(|it| it.view.stop_stream(key, *created, why));
            }
            ToCoordinator::Barrier(_) => mail.barriers.push_back(from),
            ToCoordinator::Request(request) if from != HOME => {
                let id = home.groups.out.submitted.unused_id();
                mail.requests.insert(id, (from, core::mem::replace(&mut request.id, id)));
            }
            _ => {}
        }
        Some(message)
    }

    /// Handles a message of the coordinator.
    pub(crate) fn hear(&mut self, mut message: ToShard) {
        if self.workers.is_empty() {
            return self.home.hear(message);
        }
        let (home, mut to) = (&self.home.groups, HOME);
        match &mut message {
            ToShard::Assignments(batch) => self.reassign_workers(batch),
            ToShard::Liveness(view) => self.share_liveness(view),
            ToShard::Cluster(view) => self.tell_workers(|| ToShard::Cluster(view.clone())),
            &mut ToShard::WallClock(wall) => self.tell_workers(|| ToShard::WallClock(wall)),
            ToShard::MetaReplaced => self.tell_workers(|| ToShard::MetaReplaced),
            &mut ToShard::Rescue { ticket, choice, includes_meta } => {
                self.tell_workers(|| ToShard::Rescue { ticket, choice, includes_meta })
            }
            ToShard::Committed(it) => to = shard_of(home, &it.account, &it.stream),
            ToShard::Inquire(it) => to = shard_of(home, &it.stream.account, &it.stream.name),
            ToShard::RestoreRefused(it, _) => {
                to = shard_of(home, &it.stream.account, &it.stream.name)
            }
            ToShard::Release(group) => to = self.find(|it| it.names.contains_key(&**group)),
            ToShard::Recovery(_, message) => {
                if let Some(group) = message.0.group() {
                    to = self.find(|shard| shard.names.contains_key(group));
                }
            }
            ToShard::Published(message) => to = self.subscriber(&message.subject),
            ToShard::Passed(_) => to = self.mail.barriers.pop_front().unwrap_or(HOME),
            ToShard::Response(id, _) => {
                (to, *id) = self.mail.requests.remove(id).unwrap_or((HOME, *id))
            }
            ToShard::Confirm { is_isolated } => self.mail.is_isolated = *is_isolated,
            ToShard::Measure
            | ToShard::Survey(_)
            | ToShard::Advisory { .. }
            | ToShard::Interest(..)
            | ToShard::Sibling(_) => {}
        }
        self.tell(to, message);
    }

    /// Has a shard act on a message now, after its queued input.
    fn tell(&mut self, number: usize, message: ToShard) {
        self.deliver(number, message);
        if number != HOME {
            self.step(number);
        }
    }

    fn tell_workers(&mut self, message: impl Fn() -> ToShard) {
        (1..=self.workers.len()).for_each(|number| self.tell(number, message()));
    }

    fn deliver(&mut self, number: usize, message: ToShard) {
        match number {
            HOME => self.home.hear(message),
            _ => self.workers[number - 1].push(self.home.groups.now, Input::Message(message)),
        }
    }

    /// Leaves the erasures to the home shard, which acts after the workers have closed their groups.
    fn reassign_workers(&mut self, batch: &mut Reassignment) {
        let mut gone = core::mem::take(&mut batch.changes.gone);
        inject_bug!(self.home.groups.config.limits, ErasedBeforeShardCloses, {
            for name in gone.drain(..).flat_map(crate::ids::GroupName::new) {
                self.home.groups.out.push(crate::command::Command::EraseGroup(name));
            }
        });
        self.tell_workers(|| ToShard::Assignments(batch.clone().into()));
        for worker in &mut self.workers {
            gone.retain(|name| to_erase(&mut worker.shard.groups, name).is_some());
        }
        batch.changes.gone = gone;
    }

    /// Leaves to the home shard the news about the groups and peers that no worker has.
    fn share_liveness(&mut self, view: &mut Liveness) {
        let mut sleep = core::mem::take(&mut view.news.sleep);
        for number in 1..=self.workers.len() {
            let (groups, mut own) = (&self.shard(number).groups, Box::new(view.clone()));
            own.news
                .sleep
                .extend(sleep.extract_if(.., |(_, it)| groups.names.contains_key(&it.group)));
            view.news.absent.retain(|peer| !groups.slots.iter().any(|group| group.has(*peer)));
            self.tell(number, ToShard::Liveness(own));
        }
        view.news.sleep = sleep;
    }

    /// Passes a shard's messages, and the changes in its accounts' bytes, to the other shards.
    pub(super) fn pass_news(&mut self, from: usize) {
        while let Some((to, message)) = self.shard_mut(from).groups.siblings.mail.pop_front() {
            match to {
                Recipient::Shard(number) => self.post(number, message),
                Recipient::Group(id) => {
                    self.post(self.of_group(id).groups.siblings.number, message)
                }
                Recipient::Others => {
                    let others = (HOME..=self.workers.len()).filter(|number| *number != from);
                    others.for_each(|number| self.post(number, message.clone()));
                }
            }
        }
        while let Some((account, growth)) = self.shard_mut(from).groups.usage.next_growth() {
            let others = self.groups_mut().filter(|it| it.siblings.number != from);
            others.for_each(|it| it.usage.grown_elsewhere(&account, growth));
        }
    }

    fn post(&mut self, to: usize, message: ToSibling) {
        let (delay, wrap) = (self.mail.delay, |it: ToSibling| ToShard::Sibling(it.into()));
        match message {
            ToSibling::Control(_) if !delay.is_zero() => {
                self.mail.delayed.push_back((self.home.groups.now + delay, to, wrap(message)))
            }
            ToSibling::Api { is_for_meta: true, .. } => self.tell(to, wrap(message)),
            _ => self.deliver(to, wrap(message)),
        }
    }

    pub(super) fn deliver_delayed(&mut self) {
        let now = self.home.groups.now;
        while let Some((_, to, message)) = self.mail.delayed.pop_front_if(|it| it.0 <= now) {
            self.deliver(to, message);
        }
    }
}
