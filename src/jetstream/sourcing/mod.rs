//! Mirrors, sources and republishing.
//!
//! The leader of a stream has one [`Link`] to each of its origins, which queues the origin's
//! messages and proposes them in order. A link lives within one leadership and starts from the
//! stream's committed position, so nothing that it holds needs to survive it.
//!
//! * `link` is the part that all origins share.
//! * `pull` fetches from an origin in this cluster, where `serve` responds.
//! * `parting` takes a link back if its origin went back.
//! * `external` reads an origin through a consumer: one in another JetStream, over the leaf
//!   connection, or a durable one that the configuration names. `naming` and `order` make its request,
//!   and `comparison` checks its first deliveries.
//! * `lines` keeps the messages of such a durable consumer in order between the nodes of this cluster.
//! * `holds` tells an origin's retention what its links still need.

mod comparison;
mod external;
mod holds;
mod lineage;
mod lines;
mod link;
mod naming;
mod order;
mod parting;
mod pull;
mod serve;

use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;

use bytes::Bytes;

use self::external::External;
pub(super) use self::holds::Hold;
pub(super) use self::lines::Post;
use self::lines::{Lines, Place};
use self::link::Link;
use self::naming::{Naming, Owner};
use self::pull::Pull;
use self::serve::Session;
use crate::cluster::alternates::stream_alternates;
use crate::cluster::assignments::{Change, StreamKey};
use crate::command::Message;
use crate::config::Config;
use crate::event::ClientMessage;
use crate::groups::Groups;
use crate::groups::group::StateMachine;
use crate::groups::journal::{Bookmark, Entry};
use crate::groups::recovery::cut_mirror;
use crate::groups::timers::Timers;
use crate::ids::{GroupId, PeerId, Sequence, Term};
use crate::internal::client_link::Route;
use crate::internal::outbox::Outbox;
use crate::internal::sorted::{SortedMap, SortedSet};
use crate::jetstream::link::{Link as AccountLink, is_foreign};
use crate::stream::trail::Parting;
use crate::stream::{Stream, source_key};
use crate::time::Time;
use crate::wake::{Wake, earliest};
use crate::wire::control::{Channel, Exchange, LineMark};
use crate::wire::resend::Resend;
use crate::wire::{ClientInfo, SourceConsumer, StreamAlternate, StreamInfo, StreamSource};

/// A mirror serves its origin's direct gets once it lags by fewer messages. Upstream:
/// `dgetCaughtUpThresh`.
const CAUGHT_UP: u64 = 10;

/// The state of mirrors and sources on one node.
#[derive(Debug, Default)]
pub(super) struct Sourcing {
    /// Whether the node takes exchanges, which it does once any stream of the cluster has an origin.
    listening: bool,
    /// The streams with origins that this node leads.
    copiers: SortedMap<GroupId, Copier>,
    /// For each local origin, the links that it serves, by their node and id.
    sessions: SortedMap<GroupId, SortedMap<(PeerId, u64), Session>>,
    holds: holds::Holds,
    /// For each stream, the deliver subjects of the durable consumers that it reads in this cluster.
    looped: SortedMap<StreamKey, Vec<Bytes>>,
    pub(super) lines: Lines,
    due: SortedSet<GroupId>,
    timers: Timers,
    bookmark: Bookmark,
    /// The origins whose links need fewer messages than before, until their retention is told.
    pub(super) released: Vec<GroupId>,
    /// The mirrors that have caught up or stopped, until their subscriptions are reviewed.
    pub(super) changed: Vec<GroupId>,
}

/// The links of one leadership.
#[derive(Debug, Default)]
struct Copier {
    term: Term,
    /// The links start once the stream has stored this sequence. Until then, an earlier copier of
    /// this term may have copies in flight.
    after: Sequence,
    stream: Option<StreamKey>,
    /// The stream's revision when the links were last compared with its configuration.
    revision: Option<(u64, u64)>,
    /// Whether the desired configuration is in the log. Nothing is copied until it is.
    configured: bool,
    links: Vec<(Link, Transport)>,
    /// The link that proposes first in the next step.
    turn: usize,
    /// The subscriptions of the external links.
    inboxes: Vec<Bytes>,
}

/// The way in which a link gets its messages.
#[derive(Debug)]
enum Transport {
    Pull(Pull),
    External(Box<External>),
}

impl Sourcing {
    /// Whether [`run`](Self::run) has work.
    pub(super) fn is_due(&self) -> bool {
        !self.due.is_empty()
    }

    pub(super) fn deadline(&self) -> Option<(Time, Wake)> {
        let sweep = self.lines.deadline().map(|time| (time, Wake::Sourcing));
        earliest!(self.timers.deadline(), sweep)
    }

    /// Marks the streams whose deadline has passed as due.
    pub(super) fn deadline_reached(&mut self, now: Time) {
        self.due.extend(self.timers.expire(now));
        self.lines.sweep(now);
    }
}

impl Copier {
    /// Keeps the links whose origin is unchanged, and starts the others.
    fn reconfigure(&mut self, stream: &Stream, owner: &Owner<'_>, node: &Config) {
        let config = stream.config();
        self.revision = Some(stream.revision());
        self.configured = stream.logged_config() == Some(config);
        if !self.configured {
            return;
        }
        let old = core::mem::take(&mut self.links).into_iter();
        let mut old: SortedMap<_, _> = old.map(|both| (both.0.key.clone(), both)).collect();
        let start = |(source, consumer): (&StreamSource, Option<SourceConsumer>)| {
            let link = Link::new(stream, source, consumer, &node.limits);
            let mut kept = old.remove(&link.key).filter(|(old, _)| old.is_like(&link));
            if let Some((link, Transport::External(external))) = &mut kept {
                external.naming.reconfigure(owner, link);
            }
            kept.unwrap_or_else(|| {
                let external = source.external.clone().filter(|_| !is_local(source, &node.domain));
                let transport = match (external, &link.consumer) {
                    (Some(prefixes), _) => Transport::External(
                        External::new(prefixes, Naming::new(owner, &link)).into(),
                    ),
                    (None, Some(_)) => Transport::External(External::looped(&node.domain).into()),
                    (None, None) => Transport::Pull(Pull::default()),
                };
                (link, transport)
            })
        };
        self.links = config.origins_with_consumers().map(start).collect();
    }

    /// Counts the queues in the ledger, and limits them. The node leads `streams` streams with origins.
    fn limit_queues(&mut self, groups: &mut Groups, id: GroupId, streams: usize) {
        groups
            .count_queued_copies(id, self.links.iter().map(|(link, _)| link.queued_bytes()).sum());
        let links = streams * self.links.len();
        for (link, _) in &mut self.links {
            link.limit_queue(groups.common.allowed.copies, links);
        }
    }

    /// The link that waits for messages on this subject.
    fn subscriber(&mut self, subject: &Bytes) -> Option<(&mut Link, &mut External)> {
        self.links.iter_mut().find_map(|(link, transport)| match transport {
            Transport::External(it) if it.inbox() == Some(subject) => Some((link, &mut **it)),
            _ => None,
        })
    }

    fn deadline(&self) -> Option<Time> {
        let deadlines =
            self.links.iter().filter(|_| self.configured).flat_map(|(link, transport)| {
                let own = match transport {
                    Transport::Pull(pull) => Some(pull.deadline(link)),
                    Transport::External(external) => external.deadline(link),
                };
                [link.retry_at, own]
            });
        deadlines.flatten().min()
    }
}

/// Whether an origin is in this cluster. It may be named by the cluster's own domain, but what a leaf
/// publishes does not come back to its cluster.
fn is_local(source: &StreamSource, domain: &str) -> bool {
    let is_own = |api: &str| api.is_empty() || api == format!("$JS.{domain}.API");
    source.external.as_ref().is_none_or(|external| is_own(&external.api))
}

impl Sourcing {
    /// Notes the groups that had an event, or were closed.
    pub(super) fn follow(&mut self, groups: &Groups) {
        for id in groups.journal.read(&mut self.bookmark).map(Entry::group) {
            if self.copiers.contains_key(&id)
                || self.sessions.contains_key(&id)
                || groups.meta.is_some() && groups.stream(id).is_some_and(Stream::copies)
            {
                self.due.insert(id);
            }
        }
    }

    /// Leaves a stream to the parts of another account.
    pub(super) fn forget(&mut self, out: &mut Outbox, id: GroupId) {
        self.copiers.remove(&id);
        self.sessions.remove(&id);
        self.due.remove(&id);
        self.timers.set(id, None);
        out.set_client_subscriptions(Route::Source(id), Vec::new());
    }

    /// Follows a change of assignments. The node starts to take exchanges when the first stream with
    /// an origin is assigned, wherever it runs.
    pub(super) fn follow_change(&mut self, groups: &mut Groups, change: &Change) {
        let (Change::StreamAssigned(key) | Change::StreamUpdated(key) | Change::StreamRemoved(key)) =
            change
        else {
            return;
        };
        self.reassign_holds(groups, key);
        self.reassign_looped(groups, key);
        self.delete_unused_consumers(groups, key);
        if !self.listening
            && let Some(assigned) = groups.assignment(key)
            && assigned.assignment.config.has_origins()
        {
            groups.listen(Channel::Source);
            self.listening = true;
        }
    }

    fn reassign_looped(&mut self, groups: &mut Groups, key: &StreamKey) {
        let assigned =
            groups.assignment(key).filter(|_| key.account == groups.out.clients.account());
        let config = assigned.map(|assigned| &assigned.assignment.config);
        let origins = config.into_iter().flat_map(|config| config.origins_with_consumers());
        let local = origins.filter(|(source, _)| is_local(source, &groups.config.domain));
        let subjects: Vec<_> =
            local.filter_map(|(_, consumer)| Some(consumer?.deliver_subject.into())).collect();
        let changed = if subjects.is_empty() {
            self.looped.remove(key).is_some()
        } else {
            self.looped.insert(key.clone(), subjects);
            true
        };
        if changed {
            groups.out.clients.looped_subjects = self.looped.values().flatten().cloned().collect();
        }
    }

    /// Asks external origins to delete the durable consumers of links that a stream no longer has.
    fn delete_unused_consumers(&self, groups: &mut Groups, key: &StreamKey) {
        let copiers = self.copiers.values().filter(|copier| copier.stream.as_ref() == Some(key));
        for (link, transport) in copiers.flat_map(|copier| &copier.links) {
            let Transport::External(external) = transport else { continue };
            let config = groups.assignment(key).map(|assigned| &assigned.assignment.config);
            let is_used = config
                .into_iter()
                .flat_map(|it| it.origins_with_consumers())
                .any(|(source, named)| named.is_none() && source_key(source, None) == link.key);
            if !is_used && let Some(request) = external.deletion(link) {
                // The outbox counts a failure, and the consumer then stays.
                let _ = groups.out.publish_to_clients(request);
            }
        }
    }

    /// A stream and its mirrors, as NATS clients get them in its info.
    pub(super) fn alternates(
        &self,
        groups: &Groups,
        clients: &AccountLink,
        info: &StreamInfo,
    ) -> Vec<StreamAlternate> {
        let Some(all) = groups.assignments().filter(|_| self.listening) else {
            return Vec::new();
        };
        let (account, cluster) = (clients.account.clone(), groups.cluster.clone());
        let client = ClientInfo { account, cluster, ..ClientInfo::default() };
        stream_alternates(all, &client, &info.config.name, &info.domain)
    }

    /// Handles an exchange from another node, or from this one.
    pub(super) fn handle_exchange(
        &mut self,
        groups: &mut Groups,
        sender: PeerId,
        exchange: Exchange,
        messages: Vec<Message>,
    ) {
        match exchange {
            Exchange::Request(request) => _ = self.open_session(groups, sender, request, &messages),
            Exchange::Batch(batch) => self.handle_batch(groups, sender, batch, messages),
            Exchange::Unavailable(ticket, why) => match Parting::from_markers(&messages) {
                Some(parting) => self.handle_parting(groups, ticket, parting),
                None => self.handle_unavailable(groups, ticket, why),
            },
            Exchange::Identity(ticket, identity) => self.handle_identity(groups, ticket, &identity),
        }
    }

    /// Handles a message from an external origin.
    pub(super) fn handle_message(&mut self, groups: &Groups, id: GroupId, message: ClientMessage) {
        let Some(copier) = self.copiers.get_mut(&id) else { return };
        if let Some((link, external)) = copier.subscriber(&message.subject) {
            external.handle(link, groups.now, &groups.config.limits, message);
            self.due.insert(id);
        }
    }

    /// Handles a message from the other end of a line.
    pub(super) fn handle_line(
        &mut self,
        post: &mut Post<'_>,
        sender: PeerId,
        LineMark { line, position }: LineMark,
        message: &ClientMessage,
    ) {
        let resend = if position.is_none() { Resend::decode(&message.payload).ok() } else { None };
        if let Some(request @ Resend::Request { .. }) = &resend {
            return self.lines.resend(post, sender, &message.subject, line, request);
        }
        let mut routes = Vec::new();
        post.out.clients.routes(&message.subject, &mut routes);
        for route in routes {
            let Route::Source(id) = route else { continue };
            let found = self.copiers.get_mut(&id).and_then(|it| it.subscriber(&message.subject));
            let Some((link, external)) = found else { continue };
            if let Some(position) = position {
                let place = Place { sender, line, position };
                external.handle_at(link, post.now, post.limits, place, message.clone());
            } else if let Some(marker) = &resend {
                external.handle_marker(post, sender, line, marker);
            }
            self.due.insert(id);
        }
    }

    /// Runs a step for each stream that is due. It runs when the driver polls, so the messages of a
    /// batch of events share log records.
    pub(super) fn run(&mut self, groups: &mut Groups, clients: &mut AccountLink) {
        for id in core::mem::take(&mut self.due) {
            let copier = self.step_copier(groups, clients, id);
            let sessions = self.step_sessions(groups, id);
            let deadline = copier.into_iter().chain(sessions).min();
            self.timers.set(id, deadline.map(|time| (time, Wake::Sourcing)));
            for message in groups.stream_mut(id).map(Stream::take_republished).unwrap_or_default() {
                if !is_foreign(groups, id) {
                    clients.publish_everywhere(groups, message);
                }
            }
            self.follow(groups);
        }
    }

    /// Advances the links of a stream, if this node leads it. Returns their deadline.
    fn step_copier(
        &mut self,
        groups: &mut Groups,
        clients: &AccountLink,
        id: GroupId,
    ) -> Option<Time> {
        let (now, old) = (groups.now, self.copiers.remove(&id));
        let group = groups.group_at(id)?;
        let (stream, key) = (group.stream()?, groups.assigned.stream_of(id)?);
        let copies = stream.config().has_origins() && stream.is_current() && !stream.is_suspended;
        let term = group.leading.filter(|_| copies);
        if old.as_ref().is_some_and(|old| Some(old.term) != term) {
            self.stop_copier(groups, id);
            return self.step_copier(groups, clients, id);
        }
        let (term, key) = (term?, key.clone());
        let after = stream.copied_through();
        let mut copier = old.unwrap_or(Copier { term, after, ..Copier::default() });
        let knows_positions = stream.index().last() >= copier.after.min(after);
        if knows_positions && copier.revision != Some(stream.revision()) {
            let created = groups.assignment(&key).map(|it| it.assignment.created);
            let (created, domain) = (created.unwrap_or_default(), &groups.config.domain);
            let owner = Owner { key: &key, created, domain, config: stream.config() };
            copier.reconfigure(stream, &owner, &groups.config);
            copier.stream = Some(key.clone());
        }
        if copier.configured {
            let has_work = copier.links.iter().any(|(link, _)| link.has_work(now));
            let leadership = stream.leadership().filter(|_| has_work);
            if leadership.is_some_and(|it| it.has_room_for_copies(&groups.config.limits)) {
                propose_copies(groups, id, &mut copier);
            }
            copier.limit_queues(groups, id, self.copiers.len() + 1);
            self.request_copies(groups, clients, id, &key, &mut copier);
            self.report_progress(groups, id, &mut copier);
        }
        if let Some(after) = copier.links.iter_mut().find_map(|(link, _)| link.cut_after.take())
            && cut_mirror(groups, id, after)
        {
            self.stop_copier(groups, id);
            return None;
        }
        let deadline = copier.deadline();
        self.copiers.insert(id, copier);
        deadline
    }

    fn stop_copier(&mut self, groups: &mut Groups, id: GroupId) {
        groups.out.set_client_subscriptions(Route::Source(id), Vec::new());
        groups.count_queued_copies(id, 0);
        if let Some(stream) = groups.stream_mut(id) {
            (stream.origins.progress, stream.origins.caught_up) = (Vec::new(), false);
        }
        self.changed.push(id);
    }

    /// Sends the requests that are due.
    fn request_copies(
        &mut self,
        groups: &mut Groups,
        clients: &AccountLink,
        id: GroupId,
        key: &StreamKey,
        copier: &mut Copier,
    ) {
        let (count, mut requests) = (copier.links.len(), Vec::new());
        for (link, transport) in &mut copier.links {
            link.retry_at.take_if(|time| *time <= groups.now);
            match transport {
                Transport::Pull(pull) => {
                    self.step_pull(groups, clients, (id, key, count), link, pull)
                }
                Transport::External(external) if is_foreign(groups, id) => {
                    external.postpone(groups.now);
                    link.fail("this node has no connection for the stream's account");
                }
                Transport::External(external) => {
                    let last = groups.stream(id).map(|stream| stream.index().last());
                    let confirmation = link.take_confirmation(last.unwrap_or_default());
                    let Groups { now, me, config, out, .. } = groups;
                    let post = &mut Post { now: *now, me: *me, limits: &config.limits, out };
                    external.keep_line(post, link, confirmation.as_ref());
                    let request = external.step(groups, id, link);
                    let all = confirmation.into_iter().chain(request);
                    requests.extend(all.map(|message| (external.is_looped, message)));
                }
            }
        }
        let inboxes = copier.links.iter().filter_map(|(_, transport)| match transport {
            Transport::External(external) => external.inbox(),
            Transport::Pull(_) => None,
        });
        if !inboxes.clone().eq(&copier.inboxes) {
            copier.inboxes = inboxes.cloned().collect();
            let wanted = copier.inboxes.iter().map(|inbox| (inbox.clone(), Bytes::new()));
            groups.out.set_client_subscriptions(Route::Source(id), wanted.collect());
        }
        for (is_looped, request) in requests {
            if is_looped {
                groups.out.clients.looped.push_back(request);
            } else {
                // The outbox counts a failure, and the link times out.
                let _ = groups.out.publish_to_clients(request);
            }
        }
    }

    fn report_progress(&mut self, groups: &mut Groups, id: GroupId, copier: &mut Copier) {
        let Some(stream) = groups.stream_mut(id) else { return };
        let (last, is_mirror) = (stream.index().last(), stream.config().mirror.is_some());
        let origins = &mut stream.origins;
        origins.progress.clear();
        origins.progress.extend(copier.links.iter_mut().map(|(link, _)| link.progress(last)));
        let close = origins.progress.iter().all(|it| it.heard.is_some() && it.lag < CAUGHT_UP);
        if is_mirror && close && !core::mem::replace(&mut origins.caught_up, true) {
            self.changed.push(id);
        }
    }
}

fn propose_copies(groups: &mut Groups, id: GroupId, copier: &mut Copier) {
    copier.turn = (copier.turn + 1) % copier.links.len().max(1);
    let (later, first) = copier.links.split_at_mut(copier.turn);
    groups.with(id, |group, context| {
        if let StateMachine::Stream(stream) = &mut group.machine {
            for (link, _) in first.iter_mut().chain(later) {
                link.propose(stream, &mut group.member.raft, context);
            }
        }
    });
}

/// The part of an identity that follows from the origin's assignment.
fn assigned_part(identity: &str) -> &str {
    identity.split_once('-').map_or(identity, |(assigned, _)| assigned)
}
