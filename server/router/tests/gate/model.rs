//! The state that decides who may reach whom, and how each step changes it. It uses no code of the router.
//!
//! Invariant: each copy of a message that may still arrive has one [`Expectation`].

mod cases;
mod expectations;
mod reach;

use std::collections::{BTreeMap, BTreeSet};

pub(crate) use self::cases::Case;
use self::expectations::Expectation;
use self::reach::{Claim, Message, ReturnPath, Right};
use crate::scenario::*;
use crate::subjects::{PULL, any_covers, covers, renamed};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum State {
    Open,
    /// A reload has begun to check its login again. Its old user applies until that ends.
    Checking,
    Disconnected,
    /// It has ended otherwise, while its user may have been valid.
    Closed,
    /// Its user was refused or has expired, or has changed after it had gone.
    Revoked,
}

pub(crate) struct Connection {
    pub peer: Peer,
    pub state: State,
    /// The permissions that the next check finds, unless the user is removed.
    configured: Option<Permissions>,
    /// The indexes of the subscriptions that its permissions have always allowed.
    subscribed: BTreeSet<usize>,
    /// The reply subjects that `allows_responses` has opened.
    responses: BTreeSet<String>,
    /// The reply subjects that it has seen without their gateway's prefix.
    gateway_replies: BTreeSet<String>,
    /// Whether it has an open pull, and whether its last check has ended that.
    has_pulled: bool,
    has_lost_pull: bool,
}

/// A message with a reply subject that has arrived.
#[derive(Clone)]
pub(crate) struct Request {
    pub receiver: Sender,
    /// The reply subject as the receiver has seen it.
    pub reply: String,
    pub is_pull: bool,
}

pub(crate) struct Model {
    pub config: Config,
    pub connections: Vec<Connection>,
    /// The streams whose leaders are stepping down.
    pub holds: BTreeSet<usize>,
    pub ticks: u64,
    pub requests: Vec<Request>,
    /// A pull within one account that the last step has brought to its stream.
    pub local_pull: Option<Request>,
    pub reached: BTreeSet<Case>,
    expectations: Vec<Expectation>,
    /// By the model's names for their reply subjects.
    return_paths: BTreeMap<String, ReturnPath>,
    /// The model's name for each reply subject that a router has made up.
    reply_names: BTreeMap<String, String>,
}

impl Rules {
    /// Whether they allow a subject, or a client's subscription to a filter.
    pub(crate) fn allow(&self, subject: &str) -> bool {
        self.allow.as_ref().is_none_or(|allow| any_covers(allow, subject))
            && !any_covers(&self.deny, subject)
    }
}

impl Export {
    pub(crate) fn covers(&self, import: &Import) -> bool {
        self.kind == import.kind
            && self.account == import.exporter
            && covers(&self.subject, &import.remote)
    }
}

impl Import {
    /// The account that a message leaves, and the one that it enters.
    pub(crate) const fn accounts(&self) -> [Account; 2] {
        match self.kind {
            Kind::Stream => [self.exporter, self.importer],
            Kind::Service => [self.importer, self.exporter],
        }
    }

    /// The filter in the account that a message leaves.
    pub(crate) fn source(&self) -> &str {
        if self.kind == Kind::Stream { &self.remote } else { &self.local }
    }

    /// The part of it that carries one subject, if there is one.
    fn narrowed(&self, subject: &str) -> Option<Self> {
        let local = renamed(subject, self.source(), &self.local)?;
        let remote = renamed(subject, self.source(), &self.remote)?;
        Some(Self { local, remote, ..*self })
    }
}

impl Shares {
    /// The export that admits a narrowed import, if both are configured.
    fn export_for(&self, narrowed: &Import) -> Option<&Export> {
        let export = self.exports.iter().find(|export| export.covers(narrowed))?;
        let is_admitted = export.only_for.is_none_or(|account| account == narrowed.importer);
        let includes =
            |import: &Import| import.narrowed(narrowed.source()).as_ref() == Some(narrowed);
        (is_admitted && self.imports.iter().any(includes)).then_some(export)
    }
}

impl Connection {
    fn new(peer: Peer) -> Self {
        let mut connection = Self {
            state: State::Open,
            configured: Some(peer.permissions.clone()),
            subscribed: (0..peer.subscriptions.len()).collect(),
            responses: BTreeSet::new(),
            gateway_replies: BTreeSet::new(),
            has_pulled: false,
            has_lost_pull: false,
            peer,
        };
        connection.end_denied_subscriptions();
        connection
    }

    pub(crate) const fn is_connected(&self) -> bool {
        matches!(self.state, State::Open | State::Checking)
    }

    /// A leaf may subscribe to any filter, because its rules apply to each message.
    fn end_denied_subscriptions(&mut self) {
        let Peer { leaf, permissions, subscriptions, .. } = &self.peer;
        self.subscribed.retain(|index| {
            leaf.is_some() || permissions.subscribe.allow(&subscriptions[*index].filter)
        });
    }

    fn complete_check(&mut self) {
        let Some(permissions) = self.configured.clone() else {
            self.state = State::Revoked;
            return;
        };
        self.state = State::Open;
        self.has_lost_pull = self.has_pulled && !permissions.publish.allow(PULL);
        self.has_pulled &= !self.has_lost_pull;
        if permissions != self.peer.permissions {
            self.peer.permissions = permissions;
            self.responses.clear();
            self.gateway_replies.clear();
            self.end_denied_subscriptions();
            if self.peer.leaf.is_some() {
                self.state = State::Closed;
            }
        }
    }
}

impl Model {
    pub(crate) fn new(config: Config) -> Self {
        Self {
            config,
            connections: Vec::new(),
            holds: BTreeSet::new(),
            ticks: 0,
            requests: Vec::new(),
            local_pull: None,
            reached: BTreeSet::new(),
            expectations: Vec::new(),
            return_paths: BTreeMap::new(),
            reply_names: BTreeMap::new(),
        }
    }

    pub(crate) fn apply(&mut self, number: usize, step: &Step) {
        self.local_pull = None;
        match *step {
            Step::Connect(ref peer) => self.connections.push(Connection::new(peer.clone())),
            Step::Disconnect(index) => {
                let state = &mut self.connections[index].state;
                *state = if *state == State::Open { State::Disconnected } else { State::Closed };
            }
            Step::Publish(ref publish) => self.publish(number, publish),
            Step::Reload(ref reload) => self.reload(reload),
            Step::Admit(server) => self.admit(server),
            Step::Tick => self.tick(),
            Step::Hold(stream) => _ = self.holds.insert(stream),
            Step::Reroute { stream, ref to } => {
                let message = Message::new(number, self.config.streams[stream].account, to);
                self.expect(&message, vec![Receiver::Stream(stream)]);
                self.reached.insert(Case::Rerouted);
            }
            Step::Release { stream, leader } => {
                self.holds.remove(&stream);
                self.config.streams[stream].leader = leader;
            }
        }
        self.end_return_paths();
        if !matches!(step, Step::Publish(_) | Step::Reroute { .. }) {
            self.decide_held_again();
        }
    }

    fn reload(&mut self, reload: &Reload) {
        self.config.shares = reload.shares.clone();
        for (index, permissions) in &reload.users {
            let connection = &mut self.connections[*index];
            connection.configured.clone_from(permissions);
            if !connection.is_connected() {
                connection.state = State::Revoked;
            }
        }
        for connection in &mut self.connections {
            let is_meant = reload.only.is_none_or(|account| account == connection.peer.account);
            if is_meant && connection.is_connected() {
                connection.state = State::Checking;
            }
        }
    }

    fn admit(&mut self, server: usize) {
        for index in 0..self.connections.len() {
            let connection = &mut self.connections[index];
            if connection.state == State::Checking && connection.peer.server == server {
                connection.complete_check();
                self.decide_withheld_again(index);
            }
        }
    }

    fn tick(&mut self) {
        self.ticks += 1;
        for connection in &mut self.connections {
            if connection.peer.expires == Some(self.ticks) {
                connection.state = State::Revoked;
                self.reached.insert(Case::UserExpired);
            }
        }
    }

    /// Whether the sender of an earlier message could still send it.
    fn right(&self, claim: Option<&Claim>) -> Right {
        let Some(claim) = claim else { return Right::Holds };
        let Connection { peer, state, .. } = &self.connections[claim.connection];
        let is_allowed =
            peer.permissions == claim.permissions || peer.permissions.publish.allow(&claim.subject);
        match state {
            State::Revoked => Right::Ended,
            _ if !is_allowed => Right::Ended,
            State::Closed => Right::Unspecified,
            State::Open | State::Checking | State::Disconnected => Right::Holds,
        }
    }
}
