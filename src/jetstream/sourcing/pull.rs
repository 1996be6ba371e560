//! Fetches the messages of an origin in this cluster.
//!
//! A link has one request open, and sends the next as soon as it has proposed a batch. So the origin
//! reads while the stream replicates. A current local replica of the origin serves the request if
//! there is one, and otherwise the origin's leader does. A link whose stream takes no more messages
//! asks for none, but still reports what it has committed.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::lineage;
use super::link::Link;
use super::parting::{Retreat, follow_parting, markers_of, probes, retreat};
use super::serve::HOLD;
use super::{Sourcing, Transport, assigned_part};
use crate::cluster::assignments::{Assigned, StreamKey};
use crate::command::Message;
use crate::groups::Groups;
use crate::groups::siblings::owns;
use crate::ids::{GroupId, PeerId, Sequence};
use crate::internal::trail::{Landmark, Trail};
use crate::jetstream::link::{Link as AccountLink, identity};
use crate::stream::index::Filters;
use crate::stream::trail::Parting;
use crate::time::{Duration, Time};
use crate::wire::control::{Batch, Exchange, Request, Ticket};
use crate::wire::{ApiError, GoTime, RetentionPolicy, StorageType};

/// The first pause before a request is repeated. It doubles up to `MAX_DOUBLINGS` times.
const RETRY: Duration = Duration::from_millis(250);
const MAX_DOUBLINGS: u32 = 3;
/// The least time after which a request to an origin with a backlog is repeated.
const MIN_TIMEOUT: Duration = Duration::from_millis(5);
/// The bytes that the batches of all links of a stream add up to.
const BATCHES: u64 = 8 << 20;
/// The bytes of a batch, however many links there are, and however slow the origin is.
const MIN_BATCH: u64 = 16 << 10;
/// The time that a batch from another node should take.
const BATCH_TIME: Duration = Duration::from_millis(500);

/// The state of a link's requests.
#[derive(Debug, Default)]
pub(super) struct Pull {
    /// Distinguishes the link from all others, earlier ones included; zero before the first request.
    id: u64,
    /// The node that sent the last response, unless a request has failed since.
    server: Option<PeerId>,
    /// The time of the next request.
    due: Time,
    /// The time of the next report, while the link has messages left.
    report_at: Time,
    /// The requests since the last response.
    unanswered: u32,
    tempo: Tempo,
    /// The message up to which a mirror compares itself with an origin that went back.
    search: Option<Sequence>,
}

/// The speed of an origin's responses while it has a backlog, and so holds no request back.
#[derive(Debug, Default)]
struct Tempo {
    has_backlog: bool,
    /// The time of the first request since the last response.
    asked_at: Time,
    /// The longest recent time for a batch.
    response_time: Duration,
    /// The bytes that have lately arrived within [`BATCH_TIME`].
    batch_bytes: u64,
}

impl Tempo {
    /// Notes a response. After a repeated request, the sample is rather too long than too short.
    fn note_batch(&mut self, now: Time, bytes: u64, pending: u64) {
        let took = now.since(self.asked_at);
        self.response_time = took.max(self.response_time / 4 * 3);
        if pending > 0 {
            let fitting = u128::from(bytes) * BATCH_TIME.as_nanos() / took.as_nanos().max(1);
            // A late batch may only have been lost once.
            self.batch_bytes = u64::try_from(fitting).unwrap_or(u64::MAX).max(self.batch_bytes / 2);
        }
        self.has_backlog = pending > 0;
    }

    /// The time after which a request or its batch is probably lost.
    fn timeout(&self) -> Option<Duration> {
        self.has_backlog.then(|| (self.response_time * 3).max(MIN_TIMEOUT))
    }
}

impl Pull {
    pub(super) fn deadline(&self, link: &Link) -> Time {
        if link.is_drained() { self.due } else { self.report_at }
    }

    /// The messages that the next request names. A server that has just responded needs only the newest.
    fn trail(&self, groups: &Groups, group: GroupId, link: &Link) -> Option<Trail> {
        let Some(mirror) = groups.stream(group).filter(|_| link.is_mirror).map(|own| own.index())
        else {
            let landmarks = link.trail.landmarks();
            let known = if self.server.is_some() { landmarks.len().saturating_sub(1) } else { 0 };
            return Some(landmarks[known..].iter().copied().collect());
        };
        if self.server.is_none() {
            return probes(mirror, self.search).ok();
        }
        let newest = mirror.last_matching(&Filters::default());
        Some(newest.and_then(|sequence| Landmark::at(mirror, sequence)).into_iter().collect())
    }
}

/// The time at which a restored stream goes on in an origin, if it has no position there. A work queue
/// has only the messages that were not copied, so none of them is passed over.
fn resumption(
    groups: &Groups,
    (own, origin): (&StreamKey, &StreamKey),
    link: &Link,
) -> Option<GoTime> {
    let config = |key| groups.assignment(key).map(|it| &it.assignment.config);
    if link.received() > Sequence::ZERO || config(origin)?.retention == RetentionPolicy::WorkQueue {
        return None;
    }
    config(own)?.resumes_at(&origin.name)
}

impl Sourcing {
    /// Sends a link's request if it is due. The stream has `links` of them.
    pub(super) fn step_pull(
        &mut self,
        groups: &mut Groups,
        clients: &AccountLink,
        (group, own, links): (GroupId, &StreamKey, usize),
        link: &mut Link,
        pull: &mut Pull,
    ) {
        if pull.deadline(link) > groups.now {
            return;
        }
        let reports = !link.is_drained();
        pull.report_at = groups.now + HOLD;
        if !reports {
            pull.due = groups.now + RETRY;
        }
        let key = StreamKey { account: own.account.clone(), name: link.source.name.clone() };
        let (identity, mut peers) = match locate(groups, clients, &key) {
            Ok(_) if link.has_bad_filter() => return,
            Ok(found) => found,
            Err(error) => return link.fail_with(error),
        };
        if identity != assigned_part(&link.identity) {
            // Outdated assignments could lead back to an origin that was deleted.
            if !link.identity.is_empty()
                && !groups.view.meta.as_ref().is_some_and(|it| it.is_healthy)
            {
                return;
            }
            let origin = groups.assignment(&key).map(|it| &it.assignment.config);
            let shared = origin.map(|it| lineage::shared(&link.identity, it)).unwrap_or_default();
            let identity =
                origin.map(|it| lineage::with_ancestors(&identity, it)).unwrap_or(identity);
            link.identify_sharing(&identity, shared);
            (pull.id, pull.server) = (0, None);
            self.due.insert(group);
        }
        if pull.id == 0 {
            pull.id = groups.random.bits() | 1;
        }
        if pull.unanswered > 0 {
            pull.server = None;
        }
        if pull.unanswered > MAX_DOUBLINGS {
            link.fail(&format!("no leader of stream {:?} responds", key.name));
        }
        let (from, time) = link.start();
        let time = time.max(resumption(groups, (own, &key), link));
        let beyond = |time| if time < GoTime::from_unix_nanos(0) { i64::MIN } else { i64::MAX };
        let is_in_files = |origin: &Assigned| origin.assignment.config.storage == StorageType::File;
        link.names_times = !link.is_mirror && groups.assignment(&key).is_some_and(is_in_files);
        let Some(trail) = pull.trail(groups, group, link) else {
            return groups.step_stream_soon(group);
        };
        let (newest, older) = match trail.landmarks() {
            [older @ .., newest] => (Some((newest.sequence, newest.time)), markers_of(older)),
            [] => (None, Vec::new()),
        };
        let is_in_sibling = !owns(groups, &key);
        let request = Request {
            ticket: Ticket { group: group.0, link: pull.id, from },
            account: key.account,
            stream: key.name,
            identity: link.identity.clone(),
            start_time: time.map(|time| time.unix_nanos().unwrap_or(beyond(time))),
            filters: link.filters.clone(),
            holder: (own.name.clone(), link.key.clone()),
            committed: link.committed,
            newest,
            max_bytes: (BATCHES / links.max(1) as u64)
                .min(pull.tempo.batch_bytes)
                .min(link.max_queued())
                .max(MIN_BATCH),
        };
        if reports {
            // A request for no messages reports the position to all servers of the origin.
            let report = Exchange::Request(Request { max_bytes: 0, ..request });
            for peer in peers {
                self.exchange_with(groups, peer, report.clone(), Vec::new());
            }
            return;
        }
        let patience = RETRY * (1 << pull.unanswered.min(MAX_DOUBLINGS));
        pull.due = groups.now + if pull.server.is_some() { HOLD * 2 } else { patience };
        if pull.unanswered == 0 {
            pull.tempo.asked_at = groups.now;
        }
        // No network lies between the link and a local origin.
        if let Some(timeout) =
            pull.tempo.timeout().filter(|_| pull.server.is_some_and(|it| it != groups.me))
        {
            pull.due = groups.now + timeout.min(groups.config.timers.catchup_silence);
        } else if let Some(timeout) = pull.tempo.timeout().filter(|_| pull.unanswered > 0) {
            // Each repetition puts another copy of the batch on a slow link.
            pull.due = pull.due.max(groups.now + timeout.min(groups.config.timers.catchup_silence));
        }
        pull.unanswered = pull.unanswered.saturating_add(1);
        // A local replica that has failed to respond does not keep the others from being asked.
        if self.open_session(groups, groups.me, request.clone(), &older) && pull.unanswered == 1 {
            return;
        }
        if let Some(server) = pull.server.filter(|server| is_in_sibling || *server != groups.me) {
            peers = alloc::vec![server];
        }
        peers.retain(|peer| is_in_sibling || *peer != groups.me);
        for peer in peers {
            self.exchange_with(groups, peer, Exchange::Request(request.clone()), older.clone());
        }
    }

    /// The link that waits for the response to this request. Its stream becomes due.
    fn awaiting(&mut self, ticket: Ticket) -> Option<(&mut Link, &mut Pull)> {
        let group = GroupId(ticket.group);
        let mut links = self.copiers.get_mut(&group)?.links.iter_mut();
        self.due.insert(group);
        links.find_map(|(link, transport)| match transport {
            Transport::Pull(pull) if (pull.id, link.start().0) == (ticket.link, ticket.from) => {
                Some((link, pull))
            }
            _ => None,
        })
    }

    pub(super) fn handle_batch(
        &mut self,
        groups: &Groups,
        sender: PeerId,
        batch: Batch,
        messages: Vec<Message>,
    ) {
        let now = groups.now;
        let Some((link, pull)) = self.awaiting(batch.ticket) else { return };
        (pull.server, pull.due, pull.unanswered) = (Some(sender), now, 0);
        pull.report_at = now + HOLD;
        let sizes =
            messages.iter().map(|one| one.subject.len() + one.header.len() + one.payload.len());
        pull.tempo.note_batch(now, sizes.sum::<usize>() as u64, batch.pending);
        pull.search = None;
        for message in messages {
            if !link.is_mirror {
                let time = message.time.as_timestamp();
                link.trail.pass(Landmark { sequence: message.sequence, time });
            }
            link.receive(message);
        }
        link.skip(batch.through);
        link.hear(now, Some(batch.pending));
        let (last, own) = (batch.last, link.received());
        if link.is_mirror && last < own {
            link.fail(&format!("the origin ends at sequence {last}, but the mirror at {own}"));
        }
    }

    /// Handles the response of an origin that went back.
    pub(super) fn handle_parting(&mut self, groups: &mut Groups, ticket: Ticket, parting: Parting) {
        let (now, group) = (groups.now, GroupId(ticket.group));
        let Some((link, pull)) = self.awaiting(ticket) else { return };
        // A repeated response must not count for the next request.
        *pull = Pull {
            due: now + RETRY,
            report_at: now + HOLD,
            search: pull.search,
            ..Pull::default()
        };
        let search = pull.search;
        match follow_parting(groups, group, link, parting, |it| retreat(it, search, parting)) {
            Some(Retreat::Wait) => pull.search = Some(parting.bound.next()),
            Some(Retreat::Search(upper)) => (pull.search, pull.due) = (Some(upper), now),
            Some(Retreat::Stop) => pull.due = now + HOLD,
            Some(Retreat::Cut(_)) | None => {}
        }
    }

    pub(super) fn handle_identity(&mut self, groups: &Groups, ticket: Ticket, identity: &str) {
        let now = groups.now;
        let Some((link, pull)) = self.awaiting(ticket) else { return };
        link.identify(identity);
        *pull = Pull { due: now, report_at: now + HOLD, ..Pull::default() };
    }

    pub(super) fn handle_unavailable(
        &mut self,
        groups: &Groups,
        ticket: Ticket,
        why: Option<String>,
    ) {
        let now = groups.now;
        let Some((link, pull)) = self.awaiting(ticket) else { return };
        (pull.server, pull.due) = (None, now + RETRY / 5);
        if let Some(why) = why {
            pull.due = now + RETRY;
            link.fail(&why);
        }
    }
}

/// The identity and the servers of an origin.
fn locate(
    groups: &Groups,
    clients: &AccountLink,
    key: &StreamKey,
) -> Result<(String, Vec<PeerId>), ApiError> {
    if let Some(assigned) = groups.assignment(key) {
        if assigned.offline().is_some() {
            return Err(ApiError::STREAM_OFFLINE);
        }
        let assignment = &assigned.assignment;
        return Ok((identity(assignment.created), assignment.group.peers.clone()));
    }
    match clients.configured_streams().iter().any(|one| one.name == key.name) {
        true => Ok((String::new(), groups.peers.keys().copied().collect())),
        false => Err(ApiError::STREAM_NOT_FOUND),
    }
}
