//! The coordinator: what exists once per server. It knows the shard only from its
//! [messages](crate::exchange).
//!
//! * It runs the meta group and the meta leader's side of the API. `feed` sends the assignments to the
//!   shard, `barriers` confirms that they are current, `evacuation` moves replicas, and
//!   `lost_updates` takes back what a recovery has lost.
//! * `watch` exchanges pulses, judges fitness with the `ledger` and `disk_watch`, and keeps the `lease`.
//! * `server_report` tells the other servers about this one, and `surveys` collects their stuck groups.
//! * `generations` finds the disks that went back in time.

mod barriers;
mod clocks;
mod disk_watch;
mod evacuation;
mod feed;
pub(crate) mod generations;
mod lease;
mod ledger;
mod lost_updates;
mod older_peers;
mod server_report;
mod surveys;
mod watch;

use self::barriers::Barriers;
use self::evacuation::Evacuation;
use self::feed::Feed;
use self::generations::Generations;
use self::ledger::Ledger;
use self::older_peers::OlderPeers;
use self::server_report::{ServerReport, name_servers};
use self::surveys::Surveys;
use self::watch::Watch;
use crate::cluster::meta::Meta;
use crate::command::Command;
use crate::config::Config;
use crate::event::Event;
use crate::exchange::{PeerMessage, ShardStatus, ToCoordinator, ToShard};
use crate::groups::Groups;
use crate::groups::journal::{Bookmark, Entry};
use crate::groups::meta_host::MetaHost;
use crate::groups::succession::{Goal, Stage, Succession};
use crate::ids::PeerId;
use crate::jetstream::api::hand_over_group;
use crate::jetstream::api::meta::{MetaApi, restore};
use crate::setup::Setup;
use crate::time::Time;
use crate::wake::{Wake, earliest};
use crate::wire::control::{Channel, Control, Revision};

#[derive(Debug)]
pub(crate) struct Coordinator {
    pub(crate) host: MetaHost,
    /// The node records the commands of both parts here, because they share one disk.
    pub(crate) ledger: Ledger,
    pub(crate) generations: Option<Generations>,
    pub(crate) older_peers: OlderPeers,
    api: MetaApi,
    feed: Feed,
    barriers: Barriers,
    evacuation: Evacuation,
    watch: Watch,
    report: ServerReport,
    surveys: Surveys,
    /// The number of [`ToShard::Confirm`] without a response, and the last response.
    unconfirmed: usize,
    shard: ShardStatus,
}

/// How much of an event concerns the coordinator. The rest concerns the shard.
pub(crate) enum Share {
    None,
    Part,
    All,
}

impl Coordinator {
    pub(crate) fn new(now: Time, config: Config, setup: &Setup) -> Self {
        Self {
            ledger: Ledger::new(config.groups.len()),
            watch: Watch::new(now, &config, setup.silence),
            host: MetaHost::new(now, config, setup),
            generations: None,
            older_peers: OlderPeers::default(),
            api: MetaApi::default(),
            feed: Feed::default(),
            barriers: Barriers::default(),
            evacuation: Evacuation::default(),
            report: ServerReport::default(),
            surveys: Surveys::default(),
            unconfirmed: 0,
            shard: ShardStatus::default(),
        }
    }

    /// Subscribes to the other servers' messages, and sends the shard its first views.
    pub(crate) fn start(&mut self) {
        let host = &mut self.host;
        name_servers(host, host.groups.peers.values().cloned().collect());
        host.groups.listen(Channel::Pulse);
        if host.groups.common.disk.sets_aside {
            host.groups.listen(Channel::Recovery);
        }
        self.await_shard();
        self.settle();
    }

    /// Whether the disk keeps generations, and has not sent its record yet.
    pub(crate) const fn awaits_generations(&self) -> bool {
        self.host.groups.common.disk.generations && self.generations.is_none()
    }

    /// The shard takes all requests, and passes on those for the coordinator.
    pub(crate) fn share_in(&self, event: &Event) -> Share {
        let Groups { meta, out, now, .. } = &self.host.groups;
        match *event {
            Event::Opened { group, .. }
            | Event::WriteFailed { group, .. }
            | Event::StoreFailed { group, .. }
            | Event::SnapshotTaken { group, .. }
            | Event::Machine { group, .. }
            | Event::Corrupt { group, .. }
            | Event::CompactLog(group)
                if Some(group) == *meta =>
            {
                Share::All
            }
            Event::Loaded { load, .. }
            | Event::LoadFailed { load, .. }
            | Event::SnapshotLoaded { load, .. }
                if out.awaits_load(load) =>
            {
                Share::All
            }
            Event::Generations(_)
            | Event::GenerationsStored
            | Event::ConnectionRefused(_)
            | Event::MetaMembers { .. }
            | Event::ServersRemoved(_)
            | Event::WallClockBehind { .. }
            | Event::ServerTold { .. } => Share::All,
            Event::Written { through: id } | Event::WrittenAhead(id) if out.awaits_write(id) => {
                Share::Part
            }
            Event::DeadlineReached if self.deadline().is_some_and(|it| it.0 <= *now) => Share::Part,
            Event::Connected(_)
            | Event::Disconnected(_)
            | Event::DiskFull(_)
            | Event::DiskExhausted(_)
            | Event::LameDuck
            | Event::Stopping => Share::Part,
            _ => Share::None,
        }
    }

    /// Handles an event in which it has a [share](Self::share_in), or a message that may not pass yet.
    pub(crate) fn handle(&mut self, event: Event) {
        let host = &mut self.host;
        self.generations.iter_mut().for_each(|it| it.note(host, &event));
        self.watch.note(&mut host.groups, &event);
        match event {
            Event::Generations(stored) => {
                if self.awaits_generations() {
                    self.generations = Some(Generations::start(&mut self.host, &stored));
                }
            }
            Event::Received { from, subject, reply, payload } => {
                if let Some(generations) = &mut self.generations {
                    generations.receive(
                        host,
                        PeerMessage { from, subject, reply, payload },
                        self.ledger.last_write,
                    );
                }
            }
            Event::GenerationsStored => {
                self.generations
                    .iter_mut()
                    .for_each(|it| it.receive_held(host, self.ledger.last_write));
            }
            Event::MetaMembers { names, is_new } => {
                if host.groups.meta.is_some_and(|id| self.ledger.is_opening(id)) {
                    host.set_members(names, is_new);
                }
            }
            Event::ServersRemoved(names) => {
                host.groups.common.cluster.removed =
                    names.iter().map(|it| PeerId::from_name(it)).collect();
            }
            Event::ServerTold { peer, server } => server_report::receive(host, peer, *server),
            Event::DeadlineReached => {
                let has_ticked = self.watch.tick(&mut host.groups, self.shard);
                if let Some(generations) = &mut self.generations {
                    generations.note_lease(host, self.watch.uninformed_since(host.groups.now));
                    generations.tick(host, self.shard, self.ledger.last_write);
                }
                self.api.deadline_reached(host);
                self.surveys.finish_due(host);
                host.groups.deadline_reached();
                if has_ticked {
                    self.await_shard();
                }
            }
            Event::WallClockBehind { by } => self.watch.clock_stepped(host, by),
            Event::DiskFull(_) => {
                host.groups.handle(event);
                self.api.follow(host);
            }
            Event::Disconnected(peer) => {
                self.older_peers.remove(peer);
                host.groups.handle(event);
            }
            event => host.groups.handle(event),
        }
        // The meta group reports a failed disk as any other group does.
        while let Some(message) = self.host.groups.mail.pop_front() {
            self.hear(message);
        }
        self.settle();
    }

    /// Takes a peer's message to either part as a sign of life.
    pub(crate) fn note_message(&mut self, from: PeerId) {
        self.watch.pairs.note_message(from);
    }

    /// Handles a peer's message, if anything here subscribes to its subject.
    pub(crate) fn receive(&mut self, message: PeerMessage) {
        let Self { host, watch, older_peers, .. } = self;
        let subscriber = host.groups.out.subscriber(&message.subject);
        let Some(id) = subscriber.filter(|id| host.groups.admit_size(*id, &message)) else {
            return;
        };
        if let Some(channel) = Channel::of(message.subject.as_bytes()) {
            let Some(control) = host.groups.admit_control(channel, &message) else { return };
            let (from, groups) = (control.sender(), &mut host.groups);
            match control {
                Control::Pulse(..) => older_peers.add(groups, from),
                Control::Vitals(_, _, vitals) if vitals.revision < Revision::OLDEST => {
                    older_peers.add(groups, from);
                }
                Control::Vitals(_, pulse, vitals) => {
                    older_peers.remove(from);
                    watch.receive(groups, from, pulse, vitals)
                }
                Control::MetaRead(_, _, exchange) => self.barriers.receive(host, from, exchange),
                Control::Recovery(_, step) => {
                    self.surveys.receive(host, from, step);
                    self.generations.iter_mut().for_each(|it| it.note_meta_fork(host));
                }
                Control::Server(server) if !server_report::has_release_tags(&server) => {
                    older_peers.add(groups, from);
                }
                Control::Server(server) => server_report::receive(host, from, server),
                Control::Service(..)
                | Control::Line(..)
                | Control::Backup(..)
                | Control::Source(..) => {}
            }
        } else if !self.api.receive(host, &message) {
            host.groups.receive(id, message);
        }
        self.settle();
    }

    /// Handles a message of the shard.
    pub(crate) fn hear(&mut self, message: ToCoordinator) {
        let Self { host, watch, .. } = self;
        match message {
            ToCoordinator::Confirmed(status) => {
                (self.unconfirmed, self.shard) = (self.unconfirmed - 1, status);
                host.meta_mut().into_iter().for_each(|it| it.awaits_shard &= self.unconfirmed > 0);
            }
            ToCoordinator::Measured(used, headroom) => self.report.send(host, used, headroom),
            ToCoordinator::Found(findings) => self.api.found(host, findings),
            ToCoordinator::Surveyed(listing) => self.surveys.respond(host, *listing),
            ToCoordinator::Request(it) => match it.request.is_rescue() {
                true => self.surveys.begin(host, it.id, it.request),
                false => self.api.request(host, *it),
            },
            ToCoordinator::Restore(change) => restore::propose(host, change),
            ToCoordinator::Propose(entry) => {
                host.with(|it, cx| _ = it.forward_assignment(cx, &entry))
            }
            ToCoordinator::Barrier(account) => self.barriers.begin(account),
            ToCoordinator::Stop(key, created, why) => host.with_meta(|meta| {
                if meta
                    .assignments()
                    .stream(&key)
                    .is_some_and(|it| it.assignment.created == created)
                {
                    meta.stop_stream(&key, why);
                }
            }),
            ToCoordinator::Repeat(change) => host.with_meta(|meta| meta.repeat(change)),
            ToCoordinator::StepDown(to) => {
                host.with(|meta, cx| Succession::begin(meta, cx, Goal::StepDown(to)))
            }
            ToCoordinator::Held => host.with(|meta, _| Succession::reach(meta, Stage::Draining)),
            ToCoordinator::Limit(limits) => host.with_meta(|it| it.limit(&limits)),
            ToCoordinator::HandOver(to) => host.with(|meta, cx| hand_over_group(meta, cx, to)),
            ToCoordinator::Disconnected(peers) => host.with_meta(|it| it.set_disconnected(peers)),
            ToCoordinator::ServeClients(streams) => host.with_meta(|it| it.serve_clients(streams)),
            ToCoordinator::ServeAccounts(all) => host.with_meta(|it| it.serve_accounts(all)),
            ToCoordinator::Capacity(server) => {
                self.report.hasten();
                host.groups.common.options.server.iter_mut().for_each(|own| own.clone_from(&server))
            }
            ToCoordinator::ClusterName(name) => {
                self.report.hasten();
                host.groups.cluster.clone_from(&name);
                host.with_meta(|it| it.rename_cluster(name));
            }
            ToCoordinator::ServersNamed(names) => name_servers(host, names),
            ToCoordinator::Contacts(news) => {
                return news.into_iter().for_each(|(peer, change)| match change {
                    Some(change) => watch.pairs.announce(peer, change),
                    None => watch.pairs.watch(&[peer]),
                });
            }
            ToCoordinator::Forget(peer) => watch.forget(peer),
            ToCoordinator::DiskFailed => watch.disk_failed(),
            ToCoordinator::Published(message) => return self.receive(*message),
        }
        self.settle();
    }

    /// Whether [`run`](Self::run) has work.
    pub(crate) fn is_due(&self) -> bool {
        self.host.groups.next_flush() == Some(self.host.groups.now)
    }

    /// Flushes the meta group's proposals.
    pub(crate) fn run(&mut self) {
        self.host.groups.flush_next();
        self.settle();
    }

    /// Drain the commands before the messages. The responses then become messages, since the shard has
    /// their requesters.
    pub(crate) fn next_command(&mut self) -> Option<Command> {
        let MetaHost { groups: Groups { out, .. }, mail, .. } = &mut self.host;
        while let Some((id, response)) = out.for_shard.as_mut().and_then(|queue| queue.pop_front())
        {
            mail.push_back(ToShard::Response(id, response.into()));
        }
        out.pop()
    }

    pub(crate) fn next_message(&mut self) -> Option<ToShard> {
        let MetaHost { groups: Groups { out, me, .. }, mail, .. } = &mut self.host;
        let published = |message| ToShard::Published(PeerMessage::own(*me, message).into());
        mail.pop_front().or_else(|| out.for_other_part.pop_front().map(published))
    }

    pub(crate) fn deadline(&self) -> Option<(Time, Wake)> {
        let store = |it: &Generations| it.deadline(self.host.groups.now, self.ledger.last_write);
        earliest!(
            self.host.groups.deadline(),
            Some((self.watch.pairs.deadline(), Wake::Heartbeat)),
            self.generations.as_ref().and_then(store).map(|time| (time, Wake::Recovery)),
            self.surveys.deadline().map(|time| (time, Wake::Request)),
            self.api.deadline().map(|time| (time, Wake::Info)),
            self.barriers.deadline().map(|time| (time, Wake::Expiry)),
        )
    }

    /// Whether new clients should come to this server. If no other is fitter, they must.
    pub(crate) fn wants_clients(&self) -> bool {
        !self.watch.is_leaving() && self.host.groups.common.fitness.fitter_peers().next().is_none()
    }

    fn await_shard(&mut self) {
        self.unconfirmed += 1;
        self.host
            .tell(ToShard::Confirm { is_isolated: self.host.groups.common.fitness.is_isolated });
    }

    /// Does the work that must wait until the shard has closed and erased the groups of deleted streams.
    fn settle(&mut self) {
        // The log may hold the last reference to the groups that a received snapshot does not name.
        if self.follow_meta()
            && self.host.group().is_some_and(|it| it.member.raft.received().is_some())
        {
            self.host.with(|group, context| group.member.raft.let_log_go(context));
        }
        if self.follow_meta() {
            self.report.review(&mut self.host, self.shard);
            self.watch.review(&mut self.host, &mut self.ledger, self.shard);
        }
        if self.follow_meta() {
            self.feed.send_view(&mut self.host);
        }
    }

    /// Acts on the meta group's steps. Returns whether the shard has confirmed all their results.
    fn follow_meta(&mut self) -> bool {
        loop {
            if !self.host.groups.journal.is_empty() {
                self.follow_step();
            }
            self.barriers.advance(&mut self.host);
            if self.host.groups.journal.is_empty() {
                return self.unconfirmed == 0;
            }
        }
    }

    fn follow_step(&mut self) {
        let host = &mut self.host;
        if host
            .groups
            .journal
            .read(&mut Bookmark::default())
            .any(|it| matches!(it, Entry::Closed(..)))
        {
            (self.feed, self.evacuation) = Default::default();
            host.tell(ToShard::MetaReplaced);
        }
        if host.group().is_some_and(|meta| meta.leading.is_some()) {
            host.with(|meta, context| {
                self.evacuation.follow(meta, context);
                lost_updates::adopt(meta, context);
            });
        }
        host.groups.journal.clear();
        host.is_view_stale = true;
        host.group().into_iter().for_each(|meta| self.watch.pairs.watch(meta.member.raft.others()));
        self.api.follow(host);
        while self.feed.send_changes(&mut self.host, &mut self.watch) {
            self.host.meta_mut().into_iter().for_each(|meta| meta.awaits_shard = true);
            self.await_shard();
        }
        let committed = self.host.meta_mut().map(Meta::take_committed).unwrap_or_default();
        self.host.mail.extend(committed.into_iter().map(|it| ToShard::Committed(it.into())));
    }
}
