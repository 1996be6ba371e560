//! Draws a configuration and its steps from a seed. There are few subjects, so that the rules often meet.

use jetwake::internals::Random;

use crate::model::{Model, Request, State};
use crate::scenario::*;
use crate::subjects::*;

const FAMILIES: [&str; 3] = ["a.*", "b.*", "c.*"];
const FILTERS: [&str; 10] =
    ["a.*", "b.*", "c.>", "a.x", "b.y", "c.x", "*.x", "*.y", "_INBOX.>", "$SYS.>"];
/// An importer's own name for `PULL`.
const RENAMED_PULL: &str = "next";
/// The number of connections that the draw keeps open.
const CONNECTIONS: usize = 10;

pub(crate) struct Draw {
    random: Random,
    /// All that a reload may configure.
    possible: Shares,
}

impl Draw {
    pub(crate) fn new(seed: u64) -> Self {
        Self { random: Random::new(Random::salt(seed, "gate")), possible: Shares::default() }
    }

    fn chance(&mut self, percent: usize) -> bool {
        self.random.below(100) < percent
    }

    fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        items[self.random.below(items.len())].clone()
    }

    fn pick_index<T>(&mut self, items: &[T], is_fit: impl Fn(&T) -> bool) -> Option<usize> {
        let fit = Vec::from_iter((0..items.len()).filter(|index| is_fit(&items[*index])));
        (!fit.is_empty()).then(|| self.pick(&fit))
    }

    fn most_of<T: Clone>(&mut self, items: &[T]) -> Vec<T> {
        items.iter().filter(|_| self.chance(85)).cloned().collect()
    }

    fn subject_in(&mut self, filter: &str) -> String {
        filter.replace('*', self.pick(&["x", "y"]))
    }

    fn subject(&mut self) -> String {
        let family = self.pick(&FAMILIES);
        self.subject_in(family)
    }

    fn filters(&mut self, most: usize) -> Vec<String> {
        (0..self.random.below(most + 1)).map(|_| self.pick(&FILTERS).into()).collect()
    }

    pub(crate) fn config(&mut self) -> Config {
        let with_jetstream = Vec::from_iter(ACCOUNTS.into_iter().filter(|_| self.chance(75)));
        let callout = self.chance(40).then(|| self.pick(&ACCOUNTS));
        let mut streams = Vec::new();
        for &account in &with_jetstream {
            let mut families = FAMILIES;
            self.random.shuffle(&mut families);
            for subjects in [[families[0], PULL], [families[1], "$SYS.>"]] {
                let subjects = subjects.map(String::from).into();
                streams.push(Stream { account, subjects, leader: self.random.below(SERVERS) });
            }
        }
        self.possible_shares(callout);
        let isolates_leaves = self.chance(15);
        Config { with_jetstream, callout, isolates_leaves, streams, shares: self.shares() }
    }

    /// Two filters of which one can be renamed to the other.
    fn renaming(&mut self, has_callout: bool) -> [String; 2] {
        let mut pair = match self.chance(70) {
            true => [self.pick(&FAMILIES).into(), self.pick(&FAMILIES).into()],
            false => [self.subject(), self.subject()],
        };
        if has_callout && self.chance(30) {
            let reserved = if pair[0].ends_with('*') { CALLOUT_REPLIES } else { CALLOUT_REQUEST };
            pair[self.random.below(2)] = reserved.into();
        }
        pair
    }

    /// All imports of one kind lead in one direction along `ACCOUNTS`, so that they form no cycle.
    fn possible_shares(&mut self, callout: Option<Account>) {
        let streams_are_reversed = self.chance(50);
        for [first, second] in [["A", "B"], ["B", "C"], ["A", "C"]] {
            let has_callout = callout == Some(first) || callout == Some(second);
            for _ in 0..self.random.below(4) {
                let kind = self.pick(&[Kind::Stream, Kind::Service]);
                let is_reversed = kind == Kind::Stream && streams_are_reversed;
                let [importer, exporter] =
                    if is_reversed { [second, first] } else { [first, second] };
                let [local, remote] = self.renaming(has_callout);
                self.add_import(Import { kind, importer, local, exporter, remote });
            }
            if self.chance(60) {
                let local = self.pick(&[PULL, RENAMED_PULL]).into();
                let remote = PULL.into();
                self.add_import(Import {
                    kind: Kind::Service,
                    importer: first,
                    local,
                    exporter: second,
                    remote,
                });
            }
        }
        for account in ACCOUNTS {
            if self.chance(40) {
                let [from, to] = self.renaming(callout == Some(account));
                self.possible.mappings.push(Mapping { account, from, to });
            }
        }
    }

    /// Adds an import unless it is a duplicate. Exactly one export covers it, but need not admit it.
    fn add_import(&mut self, import: Import) {
        let is_duplicate = |other: &Import| {
            other.kind == import.kind
                && other.source() == import.source()
                && other.accounts() == import.accounts()
        };
        if self.possible.imports.iter().any(is_duplicate) {
            return;
        }
        let family = FAMILIES.into_iter().find(|family| covers(family, &import.remote));
        let new = Export {
            kind: import.kind,
            account: import.exporter,
            subject: family.unwrap_or(&import.remote).into(),
            only_for: self.chance(15).then(|| self.pick(&ACCOUNTS)),
            has_many_responses: import.remote == PULL || self.chance(40),
        };
        if !self.possible.exports.iter().any(|export| export.covers(&import)) {
            self.possible.exports.push(new);
        }
        self.possible.imports.push(import);
    }

    fn shares(&mut self) -> Shares {
        let Shares { exports, imports, mappings } = self.possible.clone();
        Shares {
            exports: self.most_of(&exports),
            imports: self.most_of(&imports),
            mappings: self.most_of(&mappings),
        }
    }

    fn rules(&mut self) -> Rules {
        Rules { allow: self.chance(30).then(|| self.filters(6)), deny: self.filters(2) }
    }

    fn permissions(&mut self) -> Permissions {
        if self.chance(40) {
            return Permissions::default();
        }
        Permissions {
            publish: self.rules(),
            subscribe: self.rules(),
            allows_responses: self.chance(50),
        }
    }

    fn leaf(&mut self, account: Account) -> Leaf {
        let is_dialled = self.chance(35);
        let is_hub = is_dialled == self.chance(80);
        let names = if is_hub { ["hub1", "hub2"] } else { ["edge1", "edge2"] };
        Leaf {
            cluster: format!("{account}-{}", self.pick(&names)),
            is_dialled,
            is_hub,
            is_isolated: self.chance(25),
            deny_incoming: self.filters(usize::from(is_dialled)),
            deny_outgoing: self.filters(1),
        }
    }

    fn peer(&mut self, model: &Model) -> Peer {
        let account = self.pick(&ACCOUNTS);
        let role = match model.config.callout == Some(account) {
            true => self.pick(&[Role::Ordinary, Role::AuthUser, Role::Internal]),
            false => Role::Ordinary,
        };
        let is_internal = role == Role::Internal;
        let leaf = (!is_internal && self.chance(45)).then(|| self.leaf(account));
        let permissions = if is_internal { Permissions::default() } else { self.permissions() };
        let mut filters = self.filters(3);
        filters.push(format!("_INBOX.{}.*", model.connections.len()));
        filters.extend(self.chance(35).then(|| ">".into()));
        filters.extend((leaf.is_some() && self.chance(50)).then(|| GATEWAYS.into()));
        // A leaf knows its permissions, and names no subject that they deny.
        filters.retain(|filter| {
            leaf.is_none() || filter.contains(['*', '>']) || permissions.subscribe.allow(filter)
        });
        let plain = |filter| Subscription { filter, is_in_group: false };
        let mut subscriptions = Vec::from_iter(filters.into_iter().map(plain));
        if self.chance(50) {
            let filter = self.pick(&["a.*", "*.x", "*.*", ">"]).into();
            subscriptions.push(Subscription { filter, is_in_group: true });
        }
        let expires = (!is_internal && self.chance(20))
            .then(|| model.ticks + 1 + self.random.below(3) as u64);
        let server = self.random.below(SERVERS);
        Peer { server, account, role, permissions, expires, leaf, subscriptions }
    }

    pub(crate) fn step(&mut self, model: &Model) -> Step {
        // The router tells a node when a pull within an account must end, and the harness does not listen.
        if let Some(pull) = &model.local_pull {
            return self.response(pull, pull.receiver);
        }
        loop {
            if let Some(step) = self.try_step(model) {
                return step;
            }
        }
    }

    fn try_step(&mut self, model: &Model) -> Option<Step> {
        let connections = &model.connections;
        let checked =
            self.pick_index(connections, |connection| connection.state == State::Checking);
        if connections.iter().filter(|connection| connection.is_connected()).count() < CONNECTIONS {
            return Some(Step::Connect(self.peer(model)));
        }
        let streams = &model.config.streams;
        let stream = self.pick_index(streams, |_| true);
        let open = self.pick_index(connections, |connection| connection.state == State::Open);
        match self.random.below(100) {
            0..41 => self.publish(model, open?),
            41..51 => Some(Step::Publish(self.output(Sender::JetStream(stream?), model))),
            51..73 => {
                let request = self.request(&model.requests)?;
                // Sometimes another has learned of the reply subject.
                let sender =
                    if self.chance(90) { request.receiver } else { Sender::Connection(open?) };
                let can_send = match sender {
                    Sender::Connection(index) => connections[index].state == State::Open,
                    Sender::JetStream(_) => true,
                };
                can_send.then(|| self.response(request, sender))
            }
            73..78 => checked.is_none().then(|| Step::Reload(self.reload(model))),
            78..80 => Some(Step::Tick),
            80..82 => self
                .pick_index(connections, |connection| connection.is_connected())
                .map(Step::Disconnect),
            82..94 => Some(Step::Admit(connections[checked?].peer.server)),
            _ if !model.holds.contains(&stream?) => Some(Step::Hold(stream?)),
            94..95 => {
                let to = self.subject_in(&streams[stream?].subjects[0]);
                Some(Step::Reroute { stream: stream?, to })
            }
            _ => Some(Step::Release { stream: stream?, leader: self.random.below(SERVERS) }),
        }
    }

    fn reload(&mut self, model: &Model) -> Reload {
        let only = self.chance(25).then(|| self.pick(&ACCOUNTS));
        let mut users = Vec::new();
        for (index, connection) in model.connections.iter().enumerate() {
            let is_checked = connection.state != State::Revoked
                && only.is_none_or(|account| account == connection.peer.account);
            if is_checked && connection.peer.role != Role::Internal && self.chance(25) {
                users.push((index, self.chance(75).then(|| self.permissions())));
            }
        }
        let shares = if self.chance(60) { self.shares() } else { model.config.shares.clone() };
        Reload { shares, users, only }
    }

    fn callout_subject(&mut self) -> String {
        let filter = self.pick(&[CALLOUT_REQUEST, CALLOUT_REPLIES]);
        self.subject_in(filter)
    }

    fn destination(&mut self, model: &Model, account: Account) -> String {
        let imports = &model.config.shares.imports;
        let way_out = self
            .pick_index(imports, |import| import.accounts()[0] == account && import.remote != PULL);
        match (self.random.below(100), way_out) {
            (0..20, _) if model.config.callout == Some(account) => self.callout_subject(),
            (20..23, _) => RENAMED_PULL.into(),
            (23..55, Some(index)) => self.subject_in(imports[index].source()),
            _ => self.subject(),
        }
    }

    /// A push consumer's delivery, or a republished message.
    fn output(&mut self, sender: Sender, model: &Model) -> Publish {
        let stored = self.chance(75).then(|| self.subject());
        let reply = if stored.is_some() { ACK.into() } else { String::new() };
        let account = match sender {
            Sender::Connection(index) => model.connections[index].peer.account,
            Sender::JetStream(stream) => model.config.streams[stream].account,
        };
        Publish {
            sender,
            to: self.destination(model, account),
            reply,
            stored,
            names_group: self.chance(70),
        }
    }

    fn publish(&mut self, model: &Model, index: usize) -> Option<Step> {
        let peer = &model.connections[index].peer;
        let is_leaf = peer.leaf.is_some();
        let mut publish = self.output(Sender::Connection(index), model);
        if !is_leaf || self.chance(70) {
            publish.stored = None;
            publish.reply = match self.random.below(100) {
                0..35 => String::new(),
                35..50 => self.subject(),
                50..53 if model.config.callout.is_some() => self.subject_in(CALLOUT_REPLIES),
                _ => format!("_INBOX.{index}.x"),
            };
            if peer.role == Role::Internal && self.chance(60) {
                publish.to = CALLOUT_REQUEST.into();
                publish.reply = self.subject_in(CALLOUT_REPLIES);
            } else if self.chance(20) {
                publish.to = self.pick(&[PULL, RENAMED_PULL]).into();
                publish.reply = format!("_INBOX.{index}.y");
            }
        }
        if self.chance(8) {
            publish.to.insert_str(0, GATEWAY);
        }
        if is_leaf && !publish.reply.is_empty() && self.chance(25) {
            publish.reply.insert_str(0, GATEWAY);
        }
        // A violation ends a leaf connection, so most are left out.
        let is_violation = is_leaf && !peer.permissions.publish.allow(without_gateway(&publish.to));
        (!is_violation || self.chance(25)).then_some(Step::Publish(publish))
    }

    /// A recent request, or one of any age that has crossed an import.
    fn request<'a>(&mut self, all: &'a [Request]) -> Option<&'a Request> {
        let recent = all.len().saturating_sub(12);
        let index = match self.random.below(100) {
            0..20 => self.pick_index(all, |request| request.is_pull)?,
            20..50 => self.pick_index(all, |request| request.reply.starts_with(SERVICE_REPLY))?,
            _ => recent + self.pick_index(&all[recent..], |_| true)?,
        };
        Some(&all[index])
    }

    fn response(&mut self, request: &Request, sender: Sender) -> Step {
        let is_delivery = request.is_pull && matches!(sender, Sender::JetStream(_));
        let stored = is_delivery.then(|| self.subject());
        let reply = if is_delivery { ACK.into() } else { String::new() };
        let to = request.reply.clone();
        Step::Publish(Publish { sender, to, reply, stored, names_group: self.chance(70) })
    }
}
