//! Finds the disks that went back in time. Each server counts its disk's *generations*, and its peers
//! store the last that they have heard of.
//!
//! Invariants:
//!
//! * A server announces only a durable history.
//! * No group gets a message of a known peer before the two have compared histories on that connection.
//! * An empty disk replaces the server's earlier one only when the server *claims* it, before its first vote or
//!   ack. A peer stores that before its groups get any.
//! * A rollback stays in the stored record until every local replica has stored its response.

mod declaration;
mod gate;
mod objections;

use alloc::collections::VecDeque;
use alloc::format;
use alloc::vec::Vec;

use self::declaration::Declaration;
use self::gate::Gate;
use self::objections::Objections;
use crate::command::{Command, Destination, Report};
use crate::event::{Event, Opened};
use crate::exchange::{PeerMessage, ShardStatus};
use crate::groups::Groups;
use crate::groups::control::NO_GROUP;
use crate::groups::meta_host::MetaHost;
use crate::groups::recovery::rollback::{review_unassigned, reviewed_through};
use crate::ids::{PeerId, WriteId};
use crate::internal::cluster_facts::Rollback;
use crate::internal::random::Random;
use crate::internal::sorted::SortedMap;
use crate::recovery::lineage::Lineage;
use crate::recovery::rollback::is_former_majority;
use crate::subject::{Subject, is_append_entry};
use crate::time::{Duration, Time};
use crate::wire::control::generation::{
    Acquaintance, Comparison, History, MAX_PEERS, Origin, Record,
};

/// Maximum generations in one heartbeat interval. Each costs an fsync.
const PER_HEARTBEAT: u32 = 3;
/// The number of ids that runs can draw which start at the same time.
const RUN_IDS: u64 = 1 << 19;
/// The runs of each third server in a comparison.
const SHOWN_RUNS: usize = 4;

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
    /// The number of records that were passed to the driver, and of those that are durable.
    stores: u64,
    stored: u64,
    /// Whether the record has changed since it was last passed to the driver.
    is_dirty: bool,
    next_store: Time,
    /// The last log write that a generation stands for, or that preceded the first message of a peer.
    /// `None` until such a message has reached the groups.
    counted: Option<WriteId>,
    /// Whether the disk was empty at this start.
    is_new: bool,
    /// Holds all peers' messages until an empty disk has its history. After a crash, records without one
    /// would look like a snapshot from an earlier release.
    first_gate: Gate,
    peers: SortedMap<PeerId, Peer>,
    /// See [`Record::pending`].
    pending: SortedMap<PeerId, Origin>,
    /// The number of rollbacks that the groups were told of in this run.
    raised: u64,
    /// The last of them that the unassigned replicas were reviewed for.
    swept: u64,
    /// See [`Record::cut_off`].
    cut_off: Option<Time>,
    /// See [`Record::members`].
    members: Vec<PeerId>,
    /// Whether [`Record::meta_forked_at`] covers the current fork of the meta group's replica.
    has_noted_meta_fork: bool,
    /// See [`Record::ran_alone`]. It describes the run before this one.
    ran_alone: bool,
    declaration: Declaration,
    objections: Objections,
    /// The messages that may pass now. The node empties this within the same event.
    released: VecDeque<PeerMessage>,
}

#[derive(Debug, Default)]
struct Peer {
    known: Acquaintance,
    gate: Option<Gate>,
    /// Whether it has this server's announced history.
    is_informed: bool,
    next_request: Time,
    /// Whether it has known a generation that this disk lacks.
    has_accused: bool,
    /// Whether it knows another disk of this server than the present one.
    knows_other_disk: bool,
    /// The number of the record that stores its change of disks.
    replaced_in: u64,
}

impl Peer {
    /// A peer without a known history may have a disk without generations, so nothing waits for it.
    fn close_gate(&mut self) {
        if !self.known.history.runs.is_empty() {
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
        let Record {
            own,
            peers,
            pending,
            cut_off,
            meta_forked_at,
            members,
            ran_alone,
            is_declared,
        } = Record::decode(stored).unwrap_or_default();
        let acquainted = peers.iter().filter(|(_, known)| !known.history.runs.is_empty());
        let objections =
            Objections::await_from(host, acquainted.take(MAX_PEERS).map(|(id, _)| *id));
        let Groups { config, now, me, out, common, .. } = &mut host.groups;
        common.cluster.keeps_generations = true;
        common.cluster.was_cut_off = cut_off;
        common.cluster.was_declared |= is_declared;
        common.cluster.was_rolled_back =
            own.runs.last().is_some_and(|run| run.origin == Origin::RolledBack);
        common.cluster.meta_forked_at = meta_forked_at;
        common.cluster.disk_since =
            (own.disk > 0 && own.rollbacks == 0).then_some(Time::from_nanos(own.disk));
        host.is_view_stale = true;
        let mut this = Self {
            subject: Comparison::subject(*me),
            run: now.as_nanos() ^ (Random::new(Random::salt(config.seed, "run")).bits() % RUN_IDS),
            is_new: own.runs.is_empty(),
            announced: own.clone(),
            own,
            storing: None,
            stores: 0,
            stored: 0,
            is_dirty: !peers.is_empty() && !ran_alone,
            next_store: *now,
            counted: None,
            first_gate: Gate::default(),
            peers: SortedMap::new(),
            pending: SortedMap::new(),
            raised: 0,
            swept: 0,
            cut_off,
            members,
            has_noted_meta_fork: false,
            ran_alone,
            declaration: Declaration::stored(is_declared),
            objections,
            released: VecDeque::new(),
        };
        out.subscribe(NO_GROUP, this.subject.clone());
        if this.is_new {
            this.own = History::unclaimed(now.as_nanos(), this.run);
            this.announced.disk = this.own.disk;
            this.is_dirty = true;
        }
        for (id, known) in peers.into_iter().take(MAX_PEERS) {
            this.peers.entry(id).or_insert(Peer { known, ..Peer::default() }).close_gate();
        }
        for (server, origin) in pending.into_iter().take(MAX_PEERS + 1) {
            // The record does not have a peer's partners, so any server may be one.
            let partners = match server == host.groups.me {
                true => this.partners(),
                false => this.peers.keys().copied().filter(|it| *it != server).collect(),
            };
            this.raise(host, this.rollback(server, origin, partners));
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
            self.claim_disk();
        }
    }

    /// Whether the server has promised nothing on this disk so far.
    pub(crate) fn is_unclaimed(&self) -> bool {
        !self.own.is_claimed()
    }

    /// Has this disk replace the server's earlier ones, because a replica is about to vote or acknowledge.
    /// The groups hear nothing from a peer that knows one of those, until it has taken the new history.
    pub(crate) fn claim_disk(&mut self) {
        if self.is_unclaimed() {
            self.own.advance(self.run);
            (self.is_dirty, self.next_store) = (true, Time::ZERO);
            for peer in self.peers.values_mut().filter(|peer| peer.knows_other_disk) {
                peer.gate.get_or_insert_default();
            }
        }
    }

    /// Notes what an event says about a connection or the record.
    pub(super) fn note(&mut self, host: &mut MetaHost, event: &Event) {
        let groups = &mut host.groups;
        match *event {
            Event::ConnectionRefused(id) => self.objections.excuse(host, id),
            Event::Connected(id) => {
                self.peer(groups, id).into_iter().for_each(Peer::close_gate);
                self.send(groups, id, true);
            }
            Event::Disconnected(id) => {
                self.peers.get_mut(&id).into_iter().for_each(Peer::close_gate)
            }
            Event::GenerationsStored => {
                let Some(stored) = self.storing.take() else { return };
                let has_changed = core::mem::replace(&mut self.announced, stored) != self.announced;
                self.stored = self.stores;
                for id in groups.common.cluster.servers.clone() {
                    if has_changed
                        || self.peers.get(&id).is_some_and(|it| it.replaced_in == self.stored)
                    {
                        self.send(groups, id, true);
                    }
                }
            }
            _ => {}
        }
    }

    /// Whether a message goes straight to its subscriber. Any other goes to [`receive`](Self::receive).
    pub(crate) fn lets_pass(&self, now: Time, from: Option<PeerId>, subject: &Subject) -> bool {
        let peer = from.and_then(|id| self.peers.get(&id));
        self.counted.is_some()
            && !self.is_unclaimed()
            && *subject != self.subject
            && peer.is_none_or(|it| {
                it.gate.is_none() && it.known.heard_in == self.run && !it.needs_request(now)
            })
    }

    pub(super) fn receive(
        &mut self,
        host: &mut MetaHost,
        message: PeerMessage,
        last_write: WriteId,
    ) {
        if message.subject == self.subject {
            self.compare(host, &message, last_write);
        } else if self.is_new && self.announced.runs.is_empty() {
            self.first_gate.hold(message);
        } else {
            self.screen(&mut host.groups, message);
        }
        if !self.released.is_empty() {
            self.counted.get_or_insert(last_write);
        }
    }

    /// Takes the messages that have waited for the first stored record.
    pub(super) fn receive_held(&mut self, host: &mut MetaHost, last_write: WriteId) {
        for message in core::mem::take(&mut self.first_gate).open() {
            self.receive(host, message, last_write);
        }
    }

    /// Holds or releases a message for the groups.
    fn screen(&mut self, groups: &mut Groups, message: PeerMessage) {
        let Some((id, peer)) = message.from.and_then(|id| Some((id, self.peers.get_mut(&id)?)))
        else {
            return self.released.push_back(message);
        };
        let patience = groups.config.timers.lost_quorum;
        if let Some(gate) = peer.gate.take_if(|it| it.is_ignored(groups.now, patience)) {
            // The peer now runs on a disk without generations.
            peer.known.history = History::default();
            self.is_dirty = true;
            self.released.extend(gate.open());
        }
        match &mut peer.gate {
            Some(gate) => gate.hold(message),
            None => self.released.push_back(message),
        }
        if peer.needs_request(groups.now) {
            self.send(groups, id, true);
        }
    }

    /// The next message that has passed its gate.
    pub(crate) fn release(&mut self) -> Option<PeerMessage> {
        loop {
            let message = self.released.pop_front()?;
            if is_append_entry(&message.subject) {
                self.claim_disk();
            }
            match message.from.and_then(|id| self.peers.get_mut(&id)) {
                Some(Peer { gate: Some(gate), .. }) => gate.hold(message),
                Some(peer) => {
                    peer.known.heard_in = self.run;
                    return Some(message);
                }
                None => return Some(message),
            }
        }
    }

    fn compare(&mut self, host: &mut MetaHost, message: &PeerMessage, last_write: WriteId) {
        let PeerMessage { from, ref payload, .. } = *message;
        let groups = &mut host.groups;
        if !groups.admit_size(NO_GROUP, message) {
            return;
        }
        let Some(Comparison { sender, own, yours, partners, others, is_request, members }) =
            Comparison::decode(payload)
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
        if self.own.explains(&yours).is_none() {
            self.accept_rollback(host, sender, &yours, &members, last_write);
        }
        self.objections.excuse(host, sender);
        let offered_disk = own.disk;
        let origin = self.check_peer(host, sender, own, partners.clone());
        let is_accepted = origin.is_some();
        if is_accepted && !accuses {
            let yielding = if origin == Some(Origin::Abandoned) { &partners[..] } else { &[] };
            self.check_others(host, sender, &others, yielding);
        }
        if is_request {
            self.send(&mut host.groups, sender, false);
        }
        if let Some(peer) = self.peers.get_mut(&sender) {
            peer.is_informed = yours == self.announced;
            peer.knows_other_disk = yours.is_claimed() && yours.disk != self.own.disk;
            let awaits_peer = peer.knows_other_disk && self.own.is_claimed();
            // A peer on an unclaimed disk must have heard that this server keeps its earlier one.
            let is_uninformed = peer.known.history.disk != offered_disk && yours.runs.is_empty();
            if accuses {
                // Until the peer has taken the new history, its groups may speak for the lost one.
                peer.gate = Some(Gate::discarding());
            } else if is_accepted
                && (awaits_peer || is_uninformed || peer.replaced_in > self.stored)
            {
                peer.gate.get_or_insert_default().note_comparison();
            } else if is_accepted {
                self.released.extend(peer.gate.take().into_iter().flat_map(Gate::open));
            } else {
                // A delayed message looks like a rollback, so an open gate stays open.
                peer.gate.iter_mut().for_each(Gate::note_comparison);
            }
        }
    }

    /// Records that a `witness` has known a state of this disk that its history lacks. `members` are those of
    /// the meta group, as the witness knows them.
    fn accept_rollback(
        &mut self,
        host: &mut MetaHost,
        witness: PeerId,
        known: &History,
        members: &[PeerId],
        last_write: WriteId,
    ) {
        // The witness's gate stays closed until the new history is announced.
        self.is_dirty = true;
        self.next_store = host.groups.now;
        let current = self.position_of_run();
        let at = if let Lineage::Departs(at) = self.own.lineage(known) {
            at
        } else {
            // The disk now counts as the server's newest. A new one only had a slow clock.
            self.own.disk = known.disk.saturating_add(1);
            if self.is_new || self.is_unclaimed() {
                return;
            }
            current
        };
        let first_unaware = self.own.first_after(known, at).min(current);
        let is_abandoned = self.own.disk == known.disk
            && self.own.is_abandoned_for(known, first_unaware)
            || self.own.was_abandoned_in(known);
        // A run enters the history only after it has acted.
        let acted = self.own.runs[first_unaware..].iter().map(|it| it.id).min();
        let acted = acted.or(self.has_news(last_write).then_some(self.run));
        // Another witness has told the first of these runs before it had a partner.
        let was_told = self
            .own
            .runs
            .get(first_unaware)
            .is_some_and(|it| matches!(it.origin, Origin::RolledBack | Origin::Abandoned));
        let acted = acted.filter(|_| !was_told);
        let partners = self.mark_partners(acted.map(|it| it.min(self.run)), witness);
        let is_involved = |it| it == host.groups.me || partners.contains(&it);
        let origin = match partners.is_empty() {
            false if is_former_majority(is_involved, &self.members, members) => Origin::Abandoned,
            false => Origin::Forked,
            true if is_abandoned => Origin::Abandoned,
            true => Origin::RolledBack,
        };
        self.own.rollbacks = self.own.rollbacks.max(known.rollbacks).saturating_add(1);
        // This run follows the known ones, even if the clock was set back since.
        self.run = self.run.max(known.runs.last().map_or(0, |it| it.id.saturating_add(1)));
        if let Some(run) = self.own.runs.get_mut(at) {
            run.origin = origin;
            let told = self.own.runs.get(first_unaware).map_or(self.run, |it| it.id);
            self.own.advance(self.run);
            // A second witness must not take the peers that this server hears from now on for partners.
            if let Some(run) = self.own.runs.iter_mut().find(|it| it.id == told)
                && run.origin == Origin::Latest
                && origin != Origin::Forked
            {
                run.origin = Origin::RolledBack;
            }
        } else {
            self.run = self.run.wrapping_add(1);
            self.own.begin(self.run, origin);
        }
        if was_told && origin == Origin::RolledBack {
            // The replicas were marked then, and may have recovered since.
            return;
        }
        let is_of_this_run = first_unaware == current;
        let rollback = Rollback {
            is_of_this_run,
            is_first_run: is_of_this_run && !self.ran_alone,
            is_of_known_branch: !is_abandoned,
            ..self.rollback(host.groups.me, origin, partners)
        };
        self.raise(host, rollback);
    }

    /// The position that this run has in the history, or will get.
    fn position_of_run(&self) -> usize {
        let runs = &self.own.runs;
        runs.len() - usize::from(runs.last().is_some_and(|it| it.id == self.run))
    }

    /// Marks and returns the peers that were heard since this run. Those of an earlier fork stay marked
    /// for as long as the history shows it.
    fn mark_partners(&mut self, since: Option<u64>, witness: PeerId) -> Vec<PeerId> {
        let has_fork = self.own.runs.iter().any(|it| it.origin == Origin::Forked);
        let mut partners = Vec::new();
        for (id, Peer { known, .. }) in &mut self.peers {
            known.is_partner &= has_fork;
            // A peer that has yet to compare may be another witness, whose gate is closed.
            if *id != witness
                && !known.history.runs.is_empty()
                && since.is_some_and(|it| it <= known.heard_in)
            {
                known.is_partner = true;
                partners.push(*id);
            }
        }
        partners
    }

    fn partners(&self) -> Vec<PeerId> {
        self.peers.iter().filter(|(_, it)| it.known.is_partner).map(|(id, _)| *id).collect()
    }

    /// Takes a peer's history, unless that peer has yet to learn of its rollback. Returns the origin
    /// of its difference from the known one.
    fn check_peer(
        &mut self,
        host: &mut MetaHost,
        id: PeerId,
        history: History,
        partners: Vec<PeerId>,
    ) -> Option<Origin> {
        let next_record = self.stores + 1;
        let peer = self.peer(&host.groups, id)?;
        let origin = history.explains(&peer.known.history)?;
        let is_other_disk =
            peer.known.history.is_claimed() && history.disk != peer.known.history.disk;
        if is_other_disk && !history.is_claimed() {
            return Some(Origin::Latest);
        } else if is_other_disk {
            peer.replaced_in = next_record;
        }
        if origin != Origin::Latest {
            // The held messages are from before the peer knew of its rollback.
            peer.gate = Some(Gate::discarding());
        }
        // With one partner, that has shown all of the fork.
        let is_handled = partners.len() == 1
            && peer
                .known
                .shown_fork
                .is_some_and(|it| history.fork_from(&peer.known.history) == Some(it));
        let has_changed = peer.known.history != history;
        peer.known.history = history;
        self.is_dirty |= has_changed;
        if is_other_disk {
            self.next_store = host.groups.now;
        }
        if origin == Origin::Forked && !is_handled {
            self.raise(host, self.rollback(id, origin, partners));
        }
        Some(origin)
    }

    /// Finds the restored servers that a peer has heard without knowing better. It may have a forked log
    /// from them, and they may be out of this server's reach. What it did with the `yielding` ones is given up.
    fn check_others(
        &mut self,
        host: &mut MetaHost,
        partner: PeerId,
        others: &[(PeerId, History)],
        yielding: &[PeerId],
    ) {
        for (id, history) in others {
            if let Some(Peer { known, .. }) = self.peers.get_mut(id)
                && let Some(fork) = history.fork_from(&known.history)
                && known.shown_fork.replace(fork) != Some(fork)
            {
                self.is_dirty = true;
                if !yielding.contains(id) {
                    self.raise(host, self.rollback(*id, Origin::Forked, Vec::from([partner])));
                }
            }
        }
    }

    /// Describes the next rollback.
    fn rollback(&self, server: PeerId, origin: Origin, partners: Vec<PeerId>) -> Rollback {
        let is_mutual = self.peers.get(&server).is_some_and(|it| it.has_accused);
        Rollback {
            number: self.raised + 1,
            server,
            origin,
            partners,
            is_of_this_run: false,
            is_first_run: false,
            is_of_known_branch: false,
            is_mutual,
        }
    }

    /// Has every local replica respond to a rollback.
    fn raise(&mut self, host: &mut MetaHost, rollback: Rollback) {
        self.pending.insert(rollback.server, rollback.origin);
        self.raised = rollback.number;
        let rollbacks = &mut host.groups.common.cluster.rollbacks;
        rollbacks.retain(|it| it.server != rollback.server);
        rollbacks.push(rollback);
        host.is_view_stale = true;
        host.with(|_, _| {});
    }

    /// The state of a peer; `None` if there are too many. Servers that have left make room.
    fn peer(&mut self, groups: &Groups, id: PeerId) -> Option<&mut Peer> {
        let is_full =
            |peers: &SortedMap<_, _>| peers.len() >= MAX_PEERS && !peers.contains_key(&id);
        if is_full(&self.peers) {
            self.peers
                .retain(|it, _| groups.peers.contains_key(it) || self.pending.contains_key(it));
        }
        (!is_full(&self.peers)).then(|| self.peers.entry(id).or_default())
    }

    fn send(&mut self, groups: &mut Groups, to: PeerId, is_request: bool) {
        let mut yours = History::default();
        if let Some(peer) = self.peer(groups, to) {
            yours.clone_from(&peer.known.history);
            if is_request {
                // Any message of the peer repeats the request from then on.
                let heartbeat = groups.config.timers.heartbeat;
                let pause = if peer.gate.is_some() { heartbeat / 10 } else { heartbeat };
                peer.next_request = groups.now + pause;
                peer.is_informed = false;
            }
        }
        let own = self.announced.clone();
        let is_new = self.peers.get(&to).is_some_and(|it| it.gate.is_some());
        let others = self.peers.iter().filter(|(id, _)| is_new && **id != to);
        let others = others.map(|(id, it)| (*id, it.known.history.end(SHOWN_RUNS))).collect();
        let partners = self.partners();
        let members = self.members.clone();
        let payload =
            Comparison { sender: groups.me, own, yours, partners, others, is_request, members }
                .to_bytes();
        let subject = Comparison::subject(to);
        let to = Destination::Peers([to].into());
        groups.out.push(Command::Send { to, subject, reply: None, payload });
    }

    /// Whether a log was written since the last generation. Every vote and every ack needs a write.
    fn has_news(&self, last_write: WriteId) -> bool {
        self.counted.is_some_and(|counted| last_write > counted) && !self.is_unclaimed()
    }

    pub(super) fn deadline(&self, now: Time, last_write: WriteId) -> Option<Time> {
        self.stores_at(now, last_write).into_iter().chain(self.objections.deadline()).min()
    }

    /// The time at which the record is stored next.
    fn stores_at(&self, now: Time, last_write: WriteId) -> Option<Time> {
        let has_news = self.has_news(last_write);
        let is_needed = self.storing.is_none() && (self.is_dirty || has_news);
        // Until its first generation, nothing would show after a crash that this run has acted.
        let is_urgent = has_news && self.position_of_run() == self.own.runs.len();
        is_needed.then(|| if is_urgent { now } else { self.next_store.max(now) })
    }

    /// Follows the lease, which may show that this server has been `uninformed` since some time.
    pub(super) fn note_lease(&mut self, host: &mut MetaHost, uninformed: Option<Time>) {
        let Groups { common, started, now, config, .. } = &mut host.groups;
        if let Some(since) = uninformed.and(uninformed.max(*started)) {
            if self.cut_off.is_none() && now.since(since) >= config.timers.heartbeat {
                self.cut_off = Some(common.wall.at(since));
                self.is_dirty = true;
            }
        } else if common.cluster.knows_assignments && self.cut_off.take().is_some() {
            self.is_dirty = true;
            host.is_view_stale |= common.cluster.was_cut_off.take().is_some();
        }
    }

    /// Stores at once that the meta group may have lost writes, because its forked replica may be set aside.
    pub(super) fn note_meta_fork(&mut self, host: &mut MetaHost) {
        let is_forked = host.group().is_some_and(|it| it.member.raft.recovery().is_forked());
        let may_lose_writes = core::mem::take(&mut host.groups.superseded.may_lose_meta_writes);
        if may_lose_writes && !self.has_noted_meta_fork {
            let groups = &mut host.groups;
            groups.common.cluster.meta_forked_at = Some(groups.common.wall.at(groups.now));
            self.is_dirty = true;
            self.next_store = groups.now;
            host.is_view_stale = true;
        }
        self.has_noted_meta_fork = is_forked && (self.has_noted_meta_fork || may_lose_writes);
    }

    /// Keeps the meta group's members for the comparisons at the next start, which precede its election.
    fn note_members(&mut self, members: &[PeerId]) {
        if (1..=MAX_PEERS).contains(&members.len()) && members != self.members {
            self.members = members.to_vec();
            self.is_dirty = true;
        }
    }

    /// Ends the rollbacks that all replicas have responded to, and stores the record if that is due.
    pub(super) fn tick(&mut self, host: &mut MetaHost, shard: ShardStatus, last_write: WriteId) {
        self.objections.tick(host);
        self.note_meta_fork(host);
        self.is_dirty |= self.declaration.expires(&host.groups);
        self.note_members(&host.groups.common.cluster.meta_members);
        let raised = self.raised;
        let is_reviewed = |groups: &Groups| shard.reviewed.min(reviewed_through(groups)) == raised;
        if self.swept < raised && is_reviewed(&host.groups) {
            self.swept = raised;
            host.with(review_unassigned);
        }
        let groups = &mut host.groups;
        if !self.pending.is_empty() && is_reviewed(groups) {
            self.pending.clear();
            self.is_dirty = true;
            groups.common.cluster.rollbacks = Vec::new();
            host.is_view_stale = true;
        }
        if self.stores_at(groups.now, last_write) != Some(groups.now) {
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
            cut_off: self.cut_off,
            meta_forked_at: groups.common.cluster.meta_forked_at,
            members: self.members.clone(),
            ran_alone: !self.peers.is_empty() && self.position_of_run() == self.own.runs.len(),
            is_declared: self.declaration.is_open(),
        };
        groups.out.push(Command::StoreGenerations(record.to_bytes()));
        self.storing = Some(record.own);
        self.stores += 1;
        self.is_dirty = false;
        let pause = groups.config.timers.heartbeat / PER_HEARTBEAT;
        self.next_store = groups.now + pause.max(Duration::from_millis(1));
    }
}
