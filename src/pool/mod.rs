//! A node's shards: the *home* shard, and the *workers* that run the assigned streams if there are several.
//!
//! The home shard handles its events at once. A worker's are queued until the driver polls. Then all
//! workers with input run in one *round*, independently of each other, and the pool appends their
//! commands to the home shard's in the order of their numbers. So the result does not depend on threads.
//!
//! * `events` routes the driver's events, and `mail` the messages of the coordinator and the shards.
//! * `job` runs one worker, and `numbering` translates the ids of its commands.
//! * `shares` divides the node's limits, and `interest` keeps the clients' subscriptions for all shards.

mod events;
mod interest;
mod job;
mod mail;
mod numbering;
mod shares;

use alloc::vec::Vec;

use self::interest::SharedInterest;
pub(crate) use self::job::Inline;
use self::job::Worker;
pub use self::job::{Executor, Job};
use self::mail::Mail;
use crate::cluster::assignments::StreamKey;
use crate::command::Command;
use crate::config::{Config, GroupKind};
use crate::event::Address;
use crate::groups::Groups;
use crate::groups::siblings::{HOME, Siblings, shard_of};
use crate::ids::GroupId;
use crate::internal::client_link::Route;
use crate::internal::hashed::HashMap;
use crate::internal::sorted::SortedMap;
use crate::options::Sharding;
use crate::relay::lookup::split_name;
use crate::setup::Setup;
use crate::shard::Shard;
use crate::subject::Subject;
use crate::time::Time;
use crate::wake::{Wake, earliest};
use crate::wire::control::Channel;

#[derive(Debug)]
pub(crate) struct Pool {
    pub(crate) home: Shard,
    workers: Vec<Worker>,
    /// The worker that subscribes to each of the peers' subjects.
    subscribers: HashMap<Subject, usize>,
    mail: Mail,
    interest: SharedInterest,
    /// The weight of the events that wait for a round.
    queued: u64,
    /// The atomic batches that they begin.
    new_batches: usize,
    /// Buffers for the routes of one message, and the jobs of one round.
    routes: Vec<Route>,
    jobs: Vec<Job>,
}

impl Pool {
    /// Creates the home shard, and the workers if the node has a meta group and several shards.
    pub(crate) fn new(now: Time, config: Config, setup: &Setup) -> Self {
        let Sharding { count, delay } = setup.sharding;
        let has_meta = config.groups.iter().any(|group| matches!(group.kind, GroupKind::Meta(_)));
        let count = if has_meta && count > 1 { count } else { 0 };
        let workers = (1..=count).map(|number| Worker::new(now, &config, setup, number)).collect();
        let home = Shard::new(now, config, setup, Siblings::new(HOME, count));
        let (subscribers, mail, queued, new_batches, routes, jobs) = Default::default();
        let interest = SharedInterest::default();
        let mut pool =
            Self { home, workers, subscribers, mail, interest, queued, new_batches, routes, jobs };
        if count > 0 {
            pool.mail.delay = delay;
            pool.groups_mut().for_each(|it| it.usage.unshared = Some(SortedMap::new()));
            pool.share_totals();
        }
        pool
    }

    /// All shards, in the order of their numbers.
    pub(crate) fn shards(&self) -> impl Iterator<Item = &Shard> {
        core::iter::once(&self.home).chain(self.workers.iter().map(|it| &*it.shard))
    }

    /// False if [`next_message`](Self::next_message) has nothing to do.
    pub(crate) fn may_have_message(&self) -> bool {
        let Groups { common, out, mail, .. } = &self.home.groups;
        !(self.workers.is_empty()
            && common.pairs.news.is_empty()
            && mail.is_empty()
            && out.for_other_part.is_empty())
    }

    fn groups_mut(&mut self) -> impl Iterator<Item = &mut Groups> {
        let of_workers = self.workers.iter_mut().map(|it| &mut it.shard.groups);
        core::iter::once(&mut self.home.groups).chain(of_workers)
    }

    fn shard(&self, number: usize) -> &Shard {
        if number == HOME { &self.home } else { &self.workers[number - 1].shard }
    }

    fn shard_mut(&mut self, number: usize) -> &mut Shard {
        if number == HOME { &mut self.home } else { &mut self.workers[number - 1].shard }
    }

    /// The number of the first worker that is meant, or else of the home shard.
    fn find(&self, is_meant: impl Fn(&Groups) -> bool) -> usize {
        self.workers.iter().find(|it| is_meant(&it.shard.groups)).map_or(HOME, Worker::number)
    }

    /// The shard that runs a group, or else the home shard.
    pub(crate) fn of_group(&self, id: GroupId) -> &Shard {
        self.shard(self.find(|groups| groups.group_at(id).is_some()))
    }

    pub(crate) fn of_stream(&self, key: &StreamKey) -> &Shard {
        self.shard(shard_of(&self.home.groups, &key.account, &key.name))
    }

    pub(crate) fn of_address(&self, address: &Address) -> &Shard {
        match address {
            Address::Configured(id) => self.of_group(*id),
            Address::Stream(name) | Address::Consumer(name, _) => {
                let (account, stream) = split_name(name);
                self.shard(shard_of(&self.home.groups, account, stream))
            }
            Address::Meta | Address::Placed(..) => &self.home,
        }
    }

    /// The number of the worker that subscribes to a subject, or else of the home shard.
    fn subscriber(&self, subject: &Subject) -> usize {
        let by_wildcard = || self.subscribers.get(&subject.with_last_wildcard()?);
        self.subscribers.get(subject).or_else(by_wildcard).copied().unwrap_or(HOME)
    }

    pub(crate) const fn catchup_bytes(&self) -> u64 {
        let (mut sum, mut workers) = (self.home.groups.catchup_bytes(), self.workers.as_slice());
        while let [first, rest @ ..] = workers {
            (sum, workers) = (sum + first.shard.groups.catchup_bytes(), rest);
        }
        sum
    }

    /// Whether it has a command, or [`run`](Self::run) has work.
    pub(crate) fn is_due(&self) -> bool {
        self.home.is_due() || self.workers.iter().any(|worker| worker.is_due)
    }

    pub(crate) fn deadline(&self) -> Option<(Time, Wake)> {
        let of_workers = self.workers.iter().filter_map(|worker| worker.deadline);
        earliest!(of_workers.min(), self.home.deadline(), self.mail.deadline())
    }

    /// Runs a step of the home shard, or else a round. Returns whether there was work.
    pub(crate) fn run(&mut self, executor: &mut dyn Executor) -> bool {
        if self.home.run() {
            return true;
        } else if !self.workers.iter().any(|worker| worker.is_due) {
            (self.queued, self.new_batches) = (0, 0);
            return false;
        }
        self.interest.lend(&mut self.workers);
        self.share_totals();
        // In one round, each worker could use all that is left of a limit.
        let home = &self.home.groups;
        let lacks_batches =
            self.new_batches > home.config.limits.node_batches.saturating_sub(home.batches.count());
        for at in 0..self.workers.len() {
            let worker = &mut self.workers[at];
            let Groups { usage, config, common, .. } = &worker.shard.groups;
            if worker.is_due && (lacks_batches || usage.is_near_limit(&config.limits, common)) {
                worker.run();
                self.collect(at + 1);
                self.share_totals();
                return true;
            }
        }
        self.jobs.extend(self.workers.extract_if(.., |worker| worker.is_due).map(Job));
        let due = self.jobs.iter().fold(0_u64, |bits, job| bits | 1 << job.shard());
        executor.run(&mut self.jobs);
        self.workers.extend(self.jobs.drain(..).map(|job| job.0));
        self.workers.sort_unstable_by_key(Worker::number);
        let count = self.home.groups.siblings.workers;
        assert!(
            self.workers.iter().map(Worker::number).eq(1..=count),
            "the executor has kept a job"
        );
        (0..count).filter(|at| due >> at & 1 == 1).for_each(|at| self.collect(at + 1));
        self.share_totals();
        (self.queued, self.new_batches) = (0, 0);
        true
    }

    /// Has the workers handle their queued input on this thread. Returns whether there are any.
    pub(crate) fn catch_up(&mut self) -> bool {
        (1..=self.workers.len()).for_each(|number| self.step(number));
        (self.queued, self.new_batches) = (0, 0);
        !self.workers.is_empty()
    }

    /// Has one worker handle its queued input. Only such a step opens groups, so their ids are unique.
    fn step(&mut self, number: usize) {
        self.interest.lend(&mut self.workers);
        let (home, worker) = (&mut self.home.groups, &mut self.workers[number - 1]);
        if !worker.input.is_empty() {
            worker.shard.groups.groups_opened = home.groups_opened;
            worker.take_input();
            home.groups_opened = worker.shard.groups.groups_opened;
            self.collect(number);
            self.share_totals();
        }
    }

    /// Takes a worker's commands, counters and messages.
    fn collect(&mut self, number: usize) {
        let Shard { groups: Groups { out, .. }, relay, .. } = &mut self.home;
        let Worker { shard, commands, numbering, .. } = &mut self.workers[number - 1];
        for mut command in commands.drain(..) {
            match command {
                Command::Client(command) => {
                    out.push_for_worker(number as u8, command);
                    continue;
                }
                // The home shard has the subscriptions that belong to no group.
                Command::Subscribe(ref it)
                    if Channel::of(it.as_bytes()).is_some() || relay.listens_to(it) =>
                {
                    continue;
                }
                Command::Subscribe(ref it) => _ = self.subscribers.insert(it.clone(), number),
                Command::Unsubscribe(ref it) => _ = self.subscribers.remove(it),
                _ => numbering.issue(&mut command, out),
            }
            out.push(command);
        }
        out.clients.counters.add(core::mem::take(&mut shard.groups.out.clients.counters));
        self.mail.collect(shard);
        self.pass_news(number);
    }
}
