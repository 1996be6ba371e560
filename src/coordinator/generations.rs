//! Finds the disks that went back in time. Each server counts its disk's *generations*, and its peers
//! store the last that they have heard of.
//!
//! Invariants:
//!
//! * A server announces only a durable history.
//! * No group gets a message of a known peer before the two have compared histories on that connection.
//! * A rollback stays in the stored record until every local replica has stored its response.

mod gate;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::vec::Vec;

use self::gate::Gate;
use crate::command::{Command, Destination, Report};
use crate::event::{Event, Opened};
use crate::exchange::{PeerMessage, ShardStatus};
use crate::groups::Groups;
use crate::groups::control::NO_GROUP;
use crate::groups::meta_host::MetaHost;
use crate::groups::recovery::rollback::reviewed_through;
use crate::ids::{PeerId, WriteId};
use crate::internal::cluster_facts::Rollback;
use crate::random::Random;
use crate::recovery::lineage::Lineage;
use crate::subject::Subject;
use crate::time::{Duration, Time};
use crate::wire::control::generation::{Comparison, History, Origin, Record};

/// Maximum peers whose histories a server keeps. The record then stays below 32 KiB.
const MAX_PEERS: usize = 80;
/// Maximum generations in one heartbeat interval. Each costs an fsync.
const PER_HEARTBEAT: u32 = 3;

/// The state behind [`Event::Generations`].
#[derive(Debug)]
pub(crate) struct Generations {
    subject: Subject,
    /// The id of this run.
    run: u64,
    own: History,
    /// The part of `own` that is durable.
    announced: History,
    /// The part that the driver is storing.
    storing: Option<History>,
    /// Whether the record has changed since it was last passed to the driver.
    is_dirty: bool,
    next_store: Time,
    /// The last log write that a generation stands for, or that preceded the first message of a peer.
    /// `None` until such a message has reached the groups.
    counted: Option<WriteId>,
    /// Whether the disk was empty at this start.
    is_new: bool,
    peers: BTreeMap<PeerId, Peer>,
    /// See [`Record::pending`].
    pending: BTreeMap<PeerId, Origin>,
    /// The number of rollbacks that the groups were told of in this run.
    raised: u64,
    /// The messages that may pass now. The node empties this within the same event.
    released: VecDeque<PeerMessage>,
}

#[derive(Debug, Default)]
struct Peer {
    known: History,
    gate: Option<Gate>,
    /// Whether it has this server's announced history.
    is_informed: bool,
    next_request: Time,
    /// Whether it has known a generation that this disk lacks.
    has_accused: bool,
}

impl Peer {
    /// A peer without a known history may run an earlier release, so nothing waits for it.
    fn close_gate(&mut self) {
        if !self.known.runs.is_empty() {
            self.gate.get_or_insert_default().note_comparison();
        }
        self.is_informed = false;
    }

    fn needs_request(&self, now: Time) -> bool {
        (self.gate.is_some() || !self.is_informed) && now >= self.next_request
    }
}

impl Generations {
    /// Starts from the stored record. One that cannot be read counts as missing.
    pub(super) fn start(host: &mut MetaHost, stored: &[u8]) -> Self {
        let Groups { config, now, me, out, .. } = &mut host.groups;
        let Record { own, peers, pending } = Record::decode(stored).unwrap_or_default();
        let mut this = Self {
            subject: Comparison::subject(*me),
            run: Random::new(Random::salt(config.seed, "run") ^ now.as_nanos()).bits(),
            is_new: own.runs.is_empty(),
            announced: own.clone(),
            own,
            storing: None,
            is_dirty: false,
            next_store: *now,
            counted: None,
            peers: BTreeMap::new(),
            pending: BTreeMap::new(),
            raised: 0,
            released: VecDeque::new(),
        };
        out.subscribe(NO_GROUP, this.subject.clone());
        if this.is_new {
            this.own.disk = now.as_nanos();
            this.announced.disk = this.own.disk;
            this.own.advance(this.run);
            this.is_dirty = true;
        }
        for (id, known) in peers.into_iter().take(MAX_PEERS) {
            this.peers.entry(id).or_insert(Peer { known, ..Peer::default() }).close_gate();
        }
        for (server, origin) in pending.into_iter().take(MAX_PEERS + 1) {
            this.raise(host, server, origin, false);
        }
        this
    }

    /// Notes the contents of a group. A disk with data but no history is from an earlier release, and so
    /// counts as older than any that a peer knows.
    pub(crate) fn note_opened(&mut self, disk: &Opened) {
        // No peer has heard of this disk yet.
        if self.is_new && self.peers.is_empty() && !disk.is_blank() {
            self.is_new = false;
            self.is_dirty = true;
            self.own.disk = 0;
            self.announced.disk = 0;
            self.storing.iter_mut().for_each(|it| it.disk = 0);
        }
    }

    /// Notes what an event says about a connection or the record.
    pub(super) fn note(&mut self, groups: &mut Groups, event: &Event) {
        match *event {
            Event::Connected(id) => {
                self.peer(groups, id).into_iter().for_each(Peer::close_gate);
                self.send(groups, id, true);
            }
            Event::Disconnected(id) => {
                self.peers.get_mut(&id).into_iter().for_each(Peer::close_gate)
            }
            Event::GenerationsStored => {
                let Some(stored) = self.storing.take().filter(|it| *it != self.announced) else {
                    return;
                };
                self.announced = stored;
                for id in groups.pace.cluster.servers.clone() {
                    self.send(groups, id, true);
                }
            }
            _ => {}
        }
    }

    /// Whether a message goes straight to its subscriber. Any other goes to [`receive`](Self::receive).
    pub(crate) fn lets_pass(&self, now: Time, from: Option<PeerId>, subject: &Subject) -> bool {
        let peer = from.and_then(|id| self.peers.get(&id));
        self.counted.is_some()
            && *subject != self.subject
            && peer.is_none_or(|it| it.gate.is_none() && !it.needs_request(now))
    }

    pub(super) fn receive(
        &mut self,
        host: &mut MetaHost,
        message: PeerMessage,
        last_write: WriteId,
    ) {
        if message.subject == self.subject {
            self.compare(host, &message, last_write);
        } else {
            self.screen(&mut host.groups, message);
        }
        if !self.released.is_empty() {
            self.counted.get_or_insert(last_write);
        }
    }

    /// Holds or releases a message for the groups.
    fn screen(&mut self, groups: &mut Groups, message: PeerMessage) {
        let Some((id, peer)) = message.from.and_then(|id| Some((id, self.peers.get_mut(&id)?)))
        else {
            return self.released.push_back(message);
        };
        let patience = groups.config.timers.lost_quorum;
        if let Some(gate) = peer.gate.take_if(|it| it.ignored_for(groups.now) >= patience) {
            // The peer has gone back to an earlier release.
            peer.known = History::default();
            self.is_dirty = true;
            self.released.extend(gate.open());
        }
        match &mut peer.gate {
            Some(gate) => gate.hold(groups.now, message),
            None => self.released.push_back(message),
        }
        if peer.needs_request(groups.now) {
            self.send(groups, id, true);
        }
    }

    /// The next message that has passed its gate.
    pub(crate) fn release(&mut self) -> Option<PeerMessage> {
        self.released.pop_front()
    }

    fn compare(&mut self, host: &mut MetaHost, message: &PeerMessage, last_write: WriteId) {
        let PeerMessage { from, ref payload, .. } = *message;
        let groups = &mut host.groups;
        if !groups.admit_size(NO_GROUP, message) {
            return;
        }
        let Some(Comparison { sender, own, yours, is_request }) = Comparison::decode(payload)
        else {
            let why = format!("{}: expected a message that this version knows", self.subject);
            let report = Report::Refused { from, why };
            return groups.out.push(Command::Report { group: None, report });
        };
        let is_known = from.map_or_else(|| groups.peers.contains_key(&sender), |it| it == sender);
        if !is_known || sender == groups.me {
            return;
        }
        let accuses = self.own.lineage(&yours) != Lineage::Continues;
        self.peers.get_mut(&sender).into_iter().for_each(|it| it.has_accused |= accuses);
        self.check_own(host, &yours, last_write);
        let is_accepted = self.check_peer(host, sender, own);
        if let Some(peer) = self.peers.get_mut(&sender) {
            peer.is_informed = yours == self.announced;
            if accuses {
                // Until the peer has taken the new history, its groups may speak for the lost one.
                peer.gate = Some(Gate::discarding());
            } else if is_accepted {
                self.released.extend(peer.gate.take().into_iter().flat_map(Gate::open));
            } else {
                // A delayed message looks like a rollback, so an open gate stays open.
                peer.gate.iter_mut().for_each(Gate::note_comparison);
            }
        }
        if is_request {
            self.send(&mut host.groups, sender, false);
        }
    }

    /// Compares this disk with what a peer knows of it.
    fn check_own(&mut self, host: &mut MetaHost, known: &History, last_write: WriteId) {
        let me = host.groups.me;
        let has_acted =
            self.has_news(last_write) || self.own.runs.last().is_some_and(|it| it.id == self.run);
        let origin = if has_acted { Origin::Forked } else { Origin::RolledBack };
        match self.own.lineage(known) {
            Lineage::Continues => return,
            Lineage::Departs(at) => match self.own.runs.get_mut(at) {
                Some(run) if run.origin != Origin::Latest => return,
                // A run enters the history only after it has acted.
                Some(run) => {
                    run.origin = Origin::Forked;
                    let is_of_this_run = run.id == self.run;
                    self.raise(host, me, Origin::Forked, is_of_this_run);
                }
                None => {
                    self.run = self.run.wrapping_add(1);
                    self.own.begin(self.run, origin);
                    self.raise(host, me, origin, true);
                }
            },
            Lineage::Predates => {
                // The disk now counts as the server's newest. A new one only had a slow clock.
                self.own.disk = known.disk.saturating_add(1);
                if !self.is_new {
                    self.raise(host, me, origin, true);
                }
            }
        }
        // The peer's gate stays closed until the new history is announced.
        self.is_dirty = true;
        self.next_store = host.groups.now;
    }

    /// Takes a peer's history, unless that peer has yet to learn of its rollback. Returns whether it did.
    fn check_peer(&mut self, host: &mut MetaHost, id: PeerId, history: History) -> bool {
        let Some(peer) = self.peer(&host.groups, id) else { return false };
        let origin = match history.lineage(&peer.known) {
            Lineage::Continues => Some(Origin::Latest),
            Lineage::Departs(at) => {
                history.runs.get(at).map(|it| it.origin).filter(|it| *it != Origin::Latest)
            }
            Lineage::Predates => None,
        };
        let Some(origin) = origin else {
            return false;
        };
        let has_changed = peer.known != history;
        peer.known = history;
        self.is_dirty |= has_changed;
        if origin == Origin::Forked {
            self.raise(host, id, origin, false);
        }
        true
    }

    /// Has every local replica respond to a rollback.
    fn raise(&mut self, host: &mut MetaHost, server: PeerId, origin: Origin, is_of_this_run: bool) {
        self.pending.insert(server, origin);
        self.raised += 1;
        let is_mutual = self.peers.get(&server).is_some_and(|it| it.has_accused);
        let rollbacks = &mut host.groups.pace.cluster.rollbacks;
        rollbacks.retain(|it| it.server != server);
        rollbacks.push(Rollback { number: self.raised, server, origin, is_of_this_run, is_mutual });
        host.is_view_stale = true;
        host.with(|_, _| {});
    }

    /// The state of a peer; `None` if there are too many. Servers that have left make room.
    fn peer(&mut self, groups: &Groups, id: PeerId) -> Option<&mut Peer> {
        let is_full = |peers: &BTreeMap<_, _>| peers.len() >= MAX_PEERS && !peers.contains_key(&id);
        if is_full(&self.peers) {
            self.peers
                .retain(|it, _| groups.peers.contains_key(it) || self.pending.contains_key(it));
        }
        (!is_full(&self.peers)).then(|| self.peers.entry(id).or_default())
    }

    fn send(&mut self, groups: &mut Groups, to: PeerId, is_request: bool) {
        let mut yours = History::default();
        if let Some(peer) = self.peer(groups, to) {
            yours.clone_from(&peer.known);
            if is_request {
                // Any message of the peer repeats the request from then on.
                let heartbeat = groups.config.timers.heartbeat;
                let pause = if peer.gate.is_some() { heartbeat / 10 } else { heartbeat };
                peer.next_request = groups.now + pause;
                peer.is_informed = false;
            }
        }
        let own = self.announced.clone();
        let payload = Comparison { sender: groups.me, own, yours, is_request }.to_bytes();
        let subject = Comparison::subject(to);
        let to = Destination::Peers([to].into());
        groups.out.push(Command::Send { to, subject, reply: None, payload });
    }

    /// Whether a log was written since the last generation. Every vote and every ack needs a write.
    fn has_news(&self, last_write: WriteId) -> bool {
        self.counted.is_some_and(|counted| last_write > counted)
    }

    /// The time at which the record is stored next.
    pub(super) fn deadline(&self, now: Time, last_write: WriteId) -> Option<Time> {
        let is_needed = self.storing.is_none() && (self.is_dirty || self.has_news(last_write));
        is_needed.then(|| self.next_store.max(now))
    }

    /// Ends the rollbacks that all replicas have responded to, and stores the record if that is due.
    pub(super) fn tick(&mut self, host: &mut MetaHost, shard: ShardStatus, last_write: WriteId) {
        let groups = &mut host.groups;
        if !self.pending.is_empty() && shard.reviewed.min(reviewed_through(groups)) == self.raised {
            self.pending.clear();
            self.is_dirty = true;
            groups.pace.cluster.rollbacks = Vec::new();
            host.is_view_stale = true;
        }
        if self.deadline(groups.now, last_write) != Some(groups.now) {
            return;
        }
        if self.has_news(last_write) {
            self.counted = Some(last_write);
            self.own.advance(self.run);
        }
        let record = Record {
            own: self.own.clone(),
            peers: self.peers.iter().map(|(id, peer)| (*id, peer.known.clone())).collect(),
            pending: self.pending.clone().into_iter().collect(),
        };
        groups.out.push(Command::StoreGenerations(record.to_bytes()));
        self.storing = Some(record.own);
        self.is_dirty = false;
        let pause = groups.config.timers.heartbeat / PER_HEARTBEAT;
        self.next_store = groups.now + pause.max(Duration::from_millis(1));
    }
}
