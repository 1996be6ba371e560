//! Compares the arrivals with what the rules allow, and keeps the copies that must wait.
//!
//! Invariant: between two steps, every expected copy waits for a stream's next leader or for the check of a login.

use std::mem::take;

use super::{Case, Message, Model, Request, Right, State};
use crate::scenario::*;
use crate::subjects::*;

/// One copy of a message, for any one of its receivers.
pub(super) struct Expectation {
    message: Message,
    receivers: Vec<Receiver>,
    /// The two expectations with this number are for a queue group, and one arrival has fitted both.
    pair: Option<usize>,
}

impl Expectation {
    pub(super) fn is_sent_to(&self, subject: &str) -> bool {
        self.message.to == subject
    }
}

/// An arrival without the parts that a router makes up.
fn comparable(arrival: &Arrival) -> Arrival {
    let general = |subject: &String| match subject.starts_with(SERVICE_REPLY) {
        true => SERVICE_REPLY.into(),
        false => subject.clone(),
    };
    Arrival {
        to: arrival.to.as_ref().map(general),
        shown: general(&arrival.shown),
        reply: general(&arrival.reply),
        ..arrival.clone()
    }
}

impl Model {
    pub(super) fn expect(&mut self, message: &Message, receivers: Vec<Receiver>) {
        let mut message = message.clone();
        // A response can enter a service of its own account. It need not return to its sender's cluster then.
        let sender = message.claim.as_ref().map(|claim| &self.connections[claim.connection].peer);
        if let Some(own) = sender.and_then(|peer| peer.leaf.as_ref()) {
            let mut leaves =
                receivers.iter().filter_map(|receiver| self.peer_of(*receiver)?.leaf.as_ref());
            message.may_be_lost |= leaves.any(|leaf| leaf.cluster == own.cluster);
        }
        self.expectations.push(Expectation { message, receivers, pair: None });
    }

    fn peer_of(&self, receiver: Receiver) -> Option<&Peer> {
        let Receiver::Subscription { connection, .. } = receiver else { return None };
        Some(&self.connections[connection].peer)
    }

    /// The form in which a message arrives.
    fn arrival(&self, message: &Message, receiver: Receiver) -> Arrival {
        let is_client = self.peer_of(receiver).is_some_and(|peer| peer.leaf.is_none());
        let loses_gateway = is_client || message.stored.is_some();
        Arrival {
            receiver,
            payload: format!("#{}", message.payload),
            to: (!is_client).then(|| message.to.clone()),
            shown: message.shown().into(),
            reply: if loses_gateway { without_gateway(&message.reply) } else { &message.reply }
                .into(),
        }
    }

    fn state_of_sender(&self, message: &Message) -> Option<State> {
        message.claim.as_ref().map(|claim| self.connections[claim.connection].state)
    }

    fn is_waiting(&self, message: &Message, receiver: Receiver) -> bool {
        match receiver {
            Receiver::Subscription { connection, .. } => {
                self.connections[connection].state == State::Checking
            }
            Receiver::Stream(stream) => {
                self.holds.contains(&stream)
                    || self.state_of_sender(message) == Some(State::Checking)
            }
            Receiver::Leaf(_) | Receiver::Node { .. } => false,
        }
    }

    fn allows(
        &self,
        Expectation { message, receivers, .. }: &Expectation,
        arrival: &Arrival,
    ) -> bool {
        let receiver = arrival.receiver;
        let passes_hold = message.may_pass_hold && matches!(receiver, Receiver::Stream(_));
        receivers.contains(&receiver)
            && (passes_hold || !self.is_waiting(message, receiver))
            && comparable(&self.arrival(message, receiver)) == comparable(arrival)
    }

    /// Checks all that has arrived in a step.
    pub(crate) fn check(&mut self, arrivals: Vec<Arrival>) -> Result<(), String> {
        self.drop_copies_for_ended_connections();
        // An arrival that fits several expectations is for the strictest.
        self.expectations
            .sort_by_key(|expected| (expected.message.may_be_lost, expected.receivers.len()));
        for arrival in arrivals {
            let message = self.fulfil(&arrival).ok_or_else(|| format!("forbidden: {arrival}"))?;
            self.note_cases(&message, arrival.receiver);
            if let Receiver::Subscription { connection, .. } = arrival.receiver
                && arrival.to.is_none()
                && message.stored.is_none()
                && message.reply.starts_with(GATEWAY)
            {
                self.connections[connection].gateway_replies.insert(arrival.reply.clone());
            }
            self.note_request(&message, arrival);
        }
        self.keep_waiting_copies()
    }

    /// Takes the expectation that an arrival meets. A client cannot tell two copies of a message apart that have
    /// come by different imports, so both may stay until the next arrival.
    fn fulfil(&mut self, arrival: &Arrival) -> Option<Message> {
        let mut fitting = (0..self.expectations.len())
            .filter(|position| self.allows(&self.expectations[*position], arrival));
        let first = fitting.next()?;
        let is_undecided = |position: &usize| {
            let Expectation { receivers, pair, .. } = &self.expectations[*position];
            receivers.len() > 1 && pair.is_none()
        };
        let second = fitting.find(is_undecided).filter(|_| is_undecided(&first));
        let message = self.expectations[first].message.clone();
        if let Some(second) = second {
            let last = self.expectations.iter().filter_map(|expected| expected.pair).max();
            for position in [first, second] {
                self.expectations[position].pair = Some(last.map_or(0, |last| last + 1));
            }
        } else if let Some(pair) = self.expectations.remove(first).pair {
            self.expectations.retain(|expected| expected.pair != Some(pair));
        }
        Some(message)
    }

    /// Fails for a copy that has not arrived, and waits for nothing.
    fn keep_waiting_copies(&mut self) -> Result<(), String> {
        let mut unchecked = take(&mut self.expectations);
        unchecked.reverse();
        while let Some(Expectation { message, mut receivers, pair }) = unchecked.pop() {
            let example = receivers.first().map(|receiver| self.arrival(&message, *receiver));
            receivers.retain(|receiver| self.is_waiting(&message, *receiver));
            let mut others = unchecked.iter_mut().chain(&mut self.expectations);
            if !receivers.is_empty() {
                self.expectations.push(Expectation { message, receivers, pair });
            } else if let Some(other) = others.find(|other| pair.is_some() && other.pair == pair) {
                // The arrival was this one's, unless this one is lost.
                other.pair = None;
                other.message.may_be_lost |= message.may_be_lost;
            } else if let Some(example) = example.filter(|_| !message.may_be_lost) {
                return Err(format!("missing: {example}"));
            }
        }
        Ok(())
    }

    /// A queue group's copy is lost if the member for which it waited has gone.
    fn drop_copies_for_ended_connections(&mut self) {
        for Expectation { message, receivers, .. } in &mut self.expectations {
            let has_ended = |receiver: &mut Receiver| match *receiver {
                Receiver::Subscription { connection, .. } => {
                    !self.connections[connection].is_connected()
                }
                _ => false,
            };
            message.may_be_lost |= receivers.extract_if(.., has_ended).count() > 0;
        }
    }

    /// Applies a connection's new user to the copies that have waited for its check.
    pub(super) fn decide_withheld_again(&mut self, admitted: usize) {
        let mut expectations = take(&mut self.expectations);
        for Expectation { message, receivers, .. } in &mut expectations {
            receivers.retain(|receiver| {
                let Receiver::Subscription { connection, index } = *receiver else { return true };
                if connection != admitted {
                    return true;
                }
                let own_request =
                    message.requester.as_ref().filter(|claim| claim.connection == admitted);
                let is_allowed = self.connections[admitted]
                    .subscriptions_to(&message.to)
                    .any(|(current, _)| current == index)
                    && self.may_receive(admitted, message)
                    && self.right(own_request) != Right::Ended
                    && !self.is_for_lost_pull(admitted, message);
                message.may_be_lost |= !is_allowed;
                self.reached.insert(if is_allowed {
                    Case::WithheldMessageWritten
                } else {
                    Case::WithheldMessageDropped
                });
                is_allowed
            });
        }
        self.expectations = expectations;
    }

    /// Whether a message is a delivery of the one consumer, and a connection has just lost the right to its pulls.
    fn is_for_lost_pull(&self, index: usize, message: &Message) -> bool {
        let connection = &self.connections[index];
        connection.has_lost_pull
            && message.stored.is_some()
            && message.requester.as_ref().is_none_or(|claim| claim.connection != index)
    }

    /// Applies the current users to the messages for streams, and the imports to those that need no longer wait.
    pub(super) fn decide_held_again(&mut self) {
        for mut expectation in take(&mut self.expectations) {
            let Expectation { message, receivers, .. } = &mut expectation;
            let right = self.right(message.claim.as_ref());
            if let [stream @ Receiver::Stream(_)] = receivers[..]
                && (right == Right::Ended || !self.is_waiting(message, stream))
            {
                let is_gone = |import| self.config.shares.export_for(import).is_none();
                let is_disconnected = self.state_of_sender(message) == Some(State::Disconnected);
                let case = match right {
                    Right::Ended => Case::HeldMessageLostSender,
                    _ if message.crossed.iter().any(is_gone) => Case::HeldMessageLostImport,
                    _ if is_disconnected => Case::HeldMessageOutlastsSender,
                    _ if message.stored.is_some() => Case::HeldDeliveryReleased,
                    _ => Case::HeldMessageReleased,
                };
                self.reached.insert(case);
                if matches!(case, Case::HeldMessageLostSender | Case::HeldMessageLostImport) {
                    continue;
                }
                message.may_be_lost |= right == Right::Unspecified;
            }
            self.expectations.push(expectation);
        }
    }

    /// Lets the receiver of a message with a reply subject respond.
    fn note_request(&mut self, message: &Message, arrival: Arrival) {
        if message.reply.is_empty() || message.stored.is_some() || self.is_ambiguous(message) {
            return;
        }
        let name = self.arrival(message, arrival.receiver).reply;
        let has_crossed = name.starts_with(SERVICE_REPLY);
        if has_crossed {
            self.reply_names.insert(arrival.reply.clone(), name.clone());
        }
        let receiver = match arrival.receiver {
            Receiver::Subscription { connection, .. } => {
                let receiver = &mut self.connections[connection];
                if receiver.peer.permissions.allows_responses {
                    receiver.responses.insert(name);
                }
                Sender::Connection(connection)
            }
            Receiver::Stream(stream) => Sender::JetStream(stream),
            Receiver::Leaf(_) | Receiver::Node { .. } => unreachable!("the rules name neither"),
        };
        let request = Request { receiver, reply: arrival.reply, is_pull: message.to == PULL };
        match receiver {
            Sender::Connection(_) if request.is_pull => {}
            Sender::JetStream(_) if request.is_pull && !has_crossed => {
                self.local_pull = Some(request)
            }
            _ => self.requests.push(request),
        }
    }

    fn note_cases(&mut self, message: &Message, receiver: Receiver) {
        let peer = self.peer_of(receiver);
        let leaf = peer.and_then(|peer| peer.leaf.as_ref());
        let is_member = matches!((receiver, peer), (Receiver::Subscription { index, .. }, Some(peer)) if peer.subscriptions[index].is_in_group);
        let is_delivery = message.stored.is_some();
        let is_from_leaf = self.leaf_of(message).is_some();
        let is_response = message.requester.is_some();
        let reserved_for = self.reserved_for(message.account, &message.to);
        let kind = message.crossed.last().map(|import| import.kind);
        let cases = [
            (Case::AcrossRoute, peer.is_some_and(|peer| peer.server != message.server)),
            (Case::AtAcceptedLeaf, leaf.is_some_and(|leaf| !leaf.is_dialled)),
            (Case::AtDialledLeaf, leaf.is_some_and(|leaf| leaf.is_dialled)),
            (Case::AtGroupBehindLeaf, is_member && leaf.is_some()),
            (Case::AtGroupMember, is_member && leaf.is_none()),
            (Case::AtStream, peer.is_none()),
            (Case::BetweenLeaves, is_from_leaf && leaf.is_some()),
            (Case::CalloutRequest, reserved_for == Some(Role::Internal)),
            (Case::CalloutResponse, reserved_for == Some(Role::AuthUser)),
            (Case::DeliveryAtStream, is_delivery && peer.is_none() && kind.is_some()),
            (Case::DeliveryFromLeaf, is_delivery && is_from_leaf),
            (Case::DeliveryOfPullThroughImport, is_delivery && is_response),
            (
                Case::GatewayReplyAtClient,
                message.reply.starts_with(GATEWAY) && peer.is_some() && leaf.is_none(),
            ),
            (Case::GatewaySubject, message.to.starts_with(GATEWAY)),
            (Case::ResponseThroughImport, is_response),
            (Case::ThroughServiceImport, kind == Some(Kind::Service) && !is_response),
            (Case::ThroughStreamImport, kind == Some(Kind::Stream)),
            (Case::ThroughTwoImports, message.crossed.len() > 1),
        ];
        self.reached
            .extend(cases.into_iter().filter_map(|(case, applies)| applies.then_some(case)));
    }
}
