//! Responds to the links that copy a local stream. A session only saves work: it keeps a link's
//! cursor, and holds its request until there is something to send.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;

use super::holds::has_holds;
use super::parting::trail_of;
use super::{Sourcing, assigned_part};
use crate::canary::inject_bug;
use crate::cluster::assignments::StreamKey;
use crate::command::Message;
use crate::groups::Groups;
use crate::groups::group::Group;
use crate::groups::siblings::pass_on;
use crate::ids::{GroupId, GroupName, LoadId, PeerId, Sequence};
use crate::internal::trail::Trail;
use crate::internal::work::Exhausted;
use crate::jetstream::link::identity;
use crate::raft::{Health, ReadIndex};
use crate::stream::index::{Cursor, Filters, StreamIndex};
use crate::stream::{Fetched, Reader};
use crate::time::{Duration, Time};
use crate::wire::control::{Batch, Control, Exchange, Request};

/// The time for which a request waits for messages. An empty batch then serves as a heartbeat.
pub(super) const HOLD: Duration = Duration::from_secs(1);
/// The time without a request after which a session is dropped.
const IDLE: Duration = Duration::from_secs(5);
/// The interval at which a session checks whether an overdue message has been removed.
const REMOVAL_CHECK: Duration = Duration::from_millis(50);
/// Maximum sessions of one origin. Further links are not served until some end.
const MAX_SESSIONS: usize = 16_384;

/// The state of serving one link.
#[derive(Debug)]
pub(super) struct Session {
    request: Request,
    /// The messages that the request names as copied.
    trail: Trail,
    /// The read that confirms the origin's end, if the link is past that.
    read: Option<ReadIndex>,
    /// Its position is the first sequence that the request wants and that the origin may have.
    cursor: Cursor,
    /// The request's start time, while the index reads the page that tells its sequence.
    start_time: Option<i64>,
    state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The request is answered by this time, with or without messages.
    Waiting(Time),
    Reading(LoadId),
    /// A message that was read is overdue for removal. The session reads again at this time.
    AwaitingRemoval(Time),
    /// The request is answered, and the session ends at this time.
    Idle(Time),
}

/// Why an origin sends a link no messages.
#[derive(Debug)]
enum Objection {
    /// The origin cannot tell yet whether it went back.
    Undecided,
    Response(Box<Exchange>, Vec<Message>),
}

impl From<Exhausted> for Objection {
    fn from(_: Exhausted) -> Self {
        Self::Undecided
    }
}

impl Session {
    /// Starts a read if the link is past the origin's end, which a deposed leader must not claim.
    fn confirm_end(&mut self, groups: &mut Groups, id: GroupId) {
        let Some(group) = groups.group_at(id) else { return };
        let is_past_end =
            group.stream().is_some_and(|own| self.request.committed > own.index().last());
        let is_asked = self.read.is_some_and(|read| group.member.raft.is_readable(read).is_ok());
        if is_past_end && !is_asked && group.leading.is_some() {
            groups.with(id, |group, cx| self.read = group.member.raft.begin_replica_read(cx).ok());
        }
    }

    /// The response to the request, which covers the sequences up to `through`.
    fn batch(&mut self, index: &StreamIndex, through: Sequence, now: Time) -> Exchange {
        if through >= self.cursor.position() {
            self.cursor.advance(index, through);
        }
        self.state = State::Idle(now + IDLE);
        let (ticket, pending) = (self.request.ticket, self.cursor.pending(index));
        Exchange::Batch(Batch { ticket, through, last: index.last(), pending })
    }
}

impl Sourcing {
    /// Takes a link's request, and returns whether this node will respond.
    pub(super) fn open_session(
        &mut self,
        groups: &mut Groups,
        sender: PeerId,
        request: Request,
        older: &[Message],
    ) -> bool {
        let Some(id) = origin(groups, &request) else { return false };
        let (key, from) = ((sender, request.ticket.link), request.ticket.from);
        let Some(index) = servable(groups, id, sender, &request) else {
            let known = self.sessions.get_mut(&id).and_then(|all| all.remove(&key));
            let is_local =
                sender == groups.me && groups.group_at(GroupId(request.ticket.group)).is_some();
            if known.is_some() && !is_local {
                self.exchange_with(
                    groups,
                    sender,
                    Exchange::Unavailable(request.ticket, None),
                    Vec::new(),
                );
            }
            return false;
        };
        let by_time = request.start_time.map(|time| index.first_at_or_after_time(time));
        let from = from.max(by_time.and_then(Result::ok).unwrap_or_default()).max(index.first());
        // This replica's history does not change, so a link that it has served needs no new comparison.
        let session = self.sessions.get(&id).and_then(|all| all.get(&key));
        let trail = match session.map(|session| (session.state, &session.trail)) {
            Some((State::Idle(_), _)) => Trail::default(),
            Some((_, unanswered)) if older.is_empty() => unanswered.clone(),
            _ => trail_of(older, request.newest),
        };
        // The comparison may read a page.
        if self.holds_back(groups, id, &request)
            && check_position(groups, id, &request, &trail, None).is_ok()
        {
            self.release_hold(groups, id, &request, request.committed);
        }
        if request.max_bytes == 0 {
            return false;
        }
        let sessions = self.sessions.entry(id).or_default();
        if sessions.get(&key).is_some_and(|it| it.request.ticket.from > request.ticket.from) {
            // A later request of the link has overtaken this one.
            return false;
        }
        let old = sessions.remove(&key);
        if sessions.len() >= MAX_SESSIONS {
            return false;
        }
        // A new link gets its first response at once, and a repeated request keeps its place.
        let state = match &old {
            Some(Session { state: State::Idle(_), .. }) => State::Waiting(groups.now + HOLD),
            Some(old) if old.request.ticket == request.ticket => old.state,
            _ => State::Waiting(groups.now),
        };
        let read = old.as_ref().filter(|old| old.request == request).and_then(|old| old.read);
        let (cursor, state) = match old.filter(|old| old.cursor.position() == from) {
            Some(old) => (old.cursor, state),
            None => (Cursor::new(Filters::new(&request.filters), from), State::Waiting(groups.now)),
        };
        let start_time = request.start_time.filter(|_| by_time.is_some_and(|found| found.is_err()));
        sessions.insert(key, Session { request, trail, read, cursor, start_time, state });
        self.due.insert(id);
        true
    }

    /// Passes an exchange to a node, which may be this one.
    pub(super) fn exchange_with(
        &mut self,
        groups: &mut Groups,
        to: PeerId,
        exchange: Exchange,
        messages: Vec<Message>,
    ) {
        let control = Control::Source(groups.me, exchange, messages);
        if to != groups.me {
            groups.send_control(to, &control);
        } else if let Some(Control::Source(_, exchange, messages)) = pass_on(groups, control) {
            self.handle_exchange(groups, to, exchange, messages);
        }
    }

    /// Advances the sessions of an origin, and returns their deadline.
    pub(super) fn step_sessions(&mut self, groups: &mut Groups, id: GroupId) -> Option<Time> {
        let mut sessions = self.sessions.remove(&id).unwrap_or_default();
        let mut fetched: Vec<Fetched> = core::iter::from_fn(|| {
            groups.stream_mut(id)?.take_fetched(|reader| reader == Reader::Source)
        })
        .collect();
        sessions.retain(|(peer, _), session| {
            self.step_session(groups, id, *peer, session, &mut fetched)
        });
        let deadlines = sessions.values().filter_map(|session| match session.state {
            State::Waiting(time) | State::Idle(time) | State::AwaitingRemoval(time) => Some(time),
            State::Reading(_) => None,
        });
        let deadline = deadlines.min();
        if !sessions.is_empty() {
            self.sessions.insert(id, sessions);
        }
        deadline
    }

    /// Returns whether the session goes on.
    fn step_session(
        &mut self,
        groups: &mut Groups,
        id: GroupId,
        peer: PeerId,
        session: &mut Session,
        fetched: &mut Vec<Fetched>,
    ) -> bool {
        if matches!(session.state, State::Waiting(_)) {
            session.confirm_end(groups, id);
        }
        let (now, ticket, limits) = (groups.now, session.request.ticket, &groups.config.limits);
        let stream = groups.slots.get(id).and_then(Group::stream);
        let found = stream.filter(|_| matches!(session.state, State::Waiting(_))).map(|stream| {
            let (index, cursor) = (stream.index(), &mut session.cursor);
            groups.common.work.search(now, |allowance| {
                if let Some(time) = session.start_time {
                    let from = index.first_at_or_after_time(time)?.max(cursor.position());
                    *cursor = Cursor::new(Filters::new(&session.request.filters), from);
                    session.start_time = None;
                }
                cursor.count(index, allowance)?;
                cursor.peek(index, (Sequence::ZERO, limits.read_messages.max(1)), allowance)
            })
        });
        let served = match servable(groups, id, peer, &session.request) {
            Some(index) => {
                let Session { request, trail, read, .. } = &*session;
                check_position(groups, id, request, trail, *read).map(|()| index)
            }
            None => {
                Err(Objection::Response(Exchange::Unavailable(ticket, None).into(), Vec::new()))
            }
        };
        let (exchange, messages) = match (session.state, served) {
            (State::Idle(until), _) => return now < until,
            (_, Err(Objection::Response(response, markers))) => (*response, markers),
            (state, Err(Objection::Undecided)) => {
                if !matches!(state, State::Reading(_))
                    || fetched.iter().any(|one| state == State::Reading(one.id))
                {
                    session.state = State::Waiting(now + REMOVAL_CHECK);
                }
                groups.step_stream_soon(id);
                return true;
            }
            (State::AwaitingRemoval(until), Ok(_)) => {
                if now >= until {
                    session.state = State::Waiting(now + REMOVAL_CHECK);
                    self.due.insert(id);
                }
                return true;
            }
            (State::Reading(load), Ok(index)) => {
                let Some(at) = fetched.iter().position(|one| one.id == load) else { return true };
                let Fetched { through, messages, .. } = fetched.swap_remove(at);
                match messages {
                    Ok(messages) => {
                        let stream = groups.stream(id);
                        let overdue = stream.map(|it| it.expiring(groups.wall_time()).overdue());
                        let is_overdue = |it: &Message| overdue.is_some_and(|all| all.contains(it));
                        if messages.iter().any(is_overdue) {
                            session.state = State::AwaitingRemoval(now + REMOVAL_CHECK);
                            return true;
                        }
                        (session.batch(index, through, now), messages)
                    }
                    Err(error) => (
                        Exchange::Unavailable(ticket, Some(error.description.to_string())),
                        Vec::new(),
                    ),
                }
            }
            (State::Waiting(until), Ok(index)) => {
                let from = session.cursor.position();
                let Ok(wanted) = found.unwrap_or(Ok(Vec::new())) else {
                    session.state = State::Waiting(until.max(index.resume_at(now)));
                    groups.step_stream_soon(id);
                    return true;
                };
                if !wanted.is_empty() {
                    // A batch for another node is about as large as an append entry.
                    let remote = limits.append_entry_bytes.get().min(limits.peer_message.get() / 2);
                    let max = session.request.max_bytes.min(if peer == groups.me {
                        u64::MAX
                    } else {
                        remote
                    });
                    let load = groups.fetch(id, Reader::Source, &wanted, max);
                    session.state = load.map_or(session.state, State::Reading);
                    // The fetch may have finished at once.
                    self.due.insert(id);
                    return true;
                }

                // As in nats-server, a filtered mirror ends at its last match.
                let all = session.request.filters.is_empty();
                let through = if all { index.last() } else { from.previous().min(index.last()) };
                let (batch, last) =
                    ((now >= until).then(|| session.batch(index, through, now)), index.last());
                if session.request.committed.next() >= ticket.from {
                    // The link has stored every match.
                    self.release_hold(groups, id, &session.request, last);
                }
                let Some(batch) = batch else { return true };
                (batch, Vec::new())
            }
        };
        let goes_on = matches!(exchange, Exchange::Batch(_));
        self.exchange_with(groups, peer, exchange, messages);
        goes_on
    }
}

/// The index of a replica that may serve a node's request. A follower serves only this node,
/// while it is current and is known to have reached the start, and not if the leader must hear
/// of the link's progress or decide what has expired.
fn servable<'a>(
    groups: &'a Groups,
    id: GroupId,
    to: PeerId,
    request: &Request,
) -> Option<&'a StreamIndex> {
    let group = groups.group_at(id)?;
    let stream = group.stream().filter(|stream| stream.is_current())?;
    let index = stream.index();
    let follows = || {
        let health = group.health(groups.now, groups.timers_of(group));
        matches!(health, Health::Healthy | Health::Applying { .. })
            && group.has(groups.me)
            && request.ticket.from <= index.last().next()
            && request.start_time.is_none()
            && !has_holds(groups, id)
            && !stream.expiring(groups.wall_time()).overdue().any()
    };
    (group.leading.is_some() || to == groups.me && follows()).then_some(index)
}

/// The local replica of the origin that a request names.
fn origin(groups: &Groups, request: &Request) -> Option<GroupId> {
    let key = StreamKey { account: request.account.clone(), name: request.stream.clone() };
    let assigned = assigned_part(&request.identity);
    if assigned.is_empty() {
        let mut names = groups.config.groups.iter().map(|group| &group.name);
        let holds = |name: &GroupName| {
            let stream = groups.names.get(name).and_then(|id| groups.stream(*id));
            stream.is_some_and(|stream| stream.config().name == key.name)
        };
        return groups.names.get(names.find(|name| holds(name))?).copied();
    }
    let group = groups.group_at(groups.assigned_stream(&key)?)?;
    (identity(group.info.topic.created) == assigned).then_some(group.id)
}

/// Checks that a request's position is one in this origin, and not in an earlier stream of its name, or
/// in a history that the origin has lost. `read` confirms the origin's end.
fn check_position(
    groups: &Groups,
    id: GroupId,
    request: &Request,
    trail: &Trail,
    read: Option<ReadIndex>,
) -> Result<(), Objection> {
    let Some((group, stream)) = groups.group_at(id).zip(groups.stream(id)) else { return Ok(()) };
    inject_bug!(groups.config.limits, SourceSkipsRestartedOrigin, { return Ok(()) });
    let known = request.identity.split_once('-').map(|(_, incarnation)| incarnation);
    if let Some(own) = stream.incarnation().filter(|own| Some(*own) != known) {
        let identity = format!("{}-{own}", assigned_part(&request.identity));
        return Err(Objection::Response(
            Exchange::Identity(request.ticket, identity).into(),
            Vec::new(),
        ));
    }
    let index = stream.index();
    if stream.config().restore_id().is_some() && request.committed > index.last() {
        // The rest of its backup has yet to arrive.
        return Err(Objection::Undecided);
    }
    if !trail.check(index)? {
        if request.committed <= index.last() {
            return Ok(());
        }
        let is_confirmed = read.is_some_and(|read| group.member.raft.is_readable(read) == Ok(true));
        if !is_confirmed
            || group.applied() < group.member.raft.handed().index
            || stream.is_applying()
        {
            return Err(Objection::Undecided);
        }
    }
    let why = format!(
        "stream {:?} has started over since sequence {} was copied: recreate the copy",
        request.stream, request.committed
    );
    let response = Exchange::Unavailable(request.ticket, Some(why));
    Err(Objection::Response(response.into(), trail.parting(index)?.to_markers()))
}
