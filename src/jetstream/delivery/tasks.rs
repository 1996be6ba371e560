//! Performs the tasks of dispatchers that involve other groups or the link.

use alloc::format;
use alloc::string::String;

use bytes::Bytes;
use serde_json::{Value, json};

use super::Delivery;
use super::dispatcher::Dispatcher;
use super::requests::with_reset_seq;
use super::turn::{Advisory, Task};
use crate::event::ClientMessage;
use crate::exchange::ToCoordinator;
use crate::groups::Groups;
use crate::groups::group::StateMachine;
use crate::groups::succession::{Stage, Succession};
use crate::ids::{GroupId, Sequence};
use crate::jetstream::link::{
    Link, acknowledged_origin, capturing, identity_header, send_notice, with_echo,
};
use crate::stream::{Reader, Replaced};
use crate::wire::control::{LetterOffer, LetterReceipt, Notice};
use crate::wire::{ConsumerAssignment, ConsumerInfoResponse, ResponseType, RetentionPolicy};

impl Delivery {
    /// Performs a task. Returns whether the consumer has begun to serve, so that clients which wait
    /// for it must get their responses now. Only a [run](Self::run) leaves such a task.
    pub(crate) fn perform(
        &mut self,
        groups: &mut Groups,
        link: &mut Link,
        id: GroupId,
        task: Task,
    ) -> bool {
        let Some(dispatcher) = self.dispatchers.get(&id) else { return false };
        match task {
            Task::Read(sequences, bytes) => {
                let read = |it| groups.fetch(it, Reader::Consumer(id), &sequences, bytes);
                let load = dispatcher.stream.and_then(read);
                let reader = self.dispatchers.get_mut(&id).and_then(|it| it.reader.as_mut());
                if let (Some(reader), Some(load)) = (reader, load) {
                    reader.reads(load);
                }
            }
            Task::ReadStream => {
                let mut read = None;
                if let Some(stream) = dispatcher.stream {
                    groups.with(stream, |group, cx| {
                        read = group.member.raft.begin_replica_read(cx).ok()
                    });
                }
                if let Some(dispatcher) = self.dispatchers.get_mut(&id) {
                    dispatcher.rewind.read = read;
                }
            }
            Task::AskForPreviews => {
                if let Some(stream) = dispatcher.stream.and_then(|it| groups.stream_mut(it)) {
                    stream.contents.expect_readers();
                }
            }
            Task::ReadLetters(sequences) => {
                let read = |it| groups.fetch(it, Reader::Consumer(id), &sequences, u64::MAX);
                let load = dispatcher.stream.and_then(read);
                self.dispatchers.get_mut(&id).into_iter().for_each(|it| it.letters.load = load);
            }
            Task::SendLetters(offer) => {
                if let Some(names) = sender_of_letters(groups, dispatcher)
                    && !self.store_letters(groups, link, &names, &offer)
                {
                    let notice = match offer.floor {
                        Some(_) => Notice::LetterOffer(names, offer),
                        None => Notice::Letters(names, offer.letters),
                    };
                    send_notice(groups, notice);
                }
            }
            Task::Serving => {
                self.refresh_consumer(groups, link, id);
                return true;
            }
            Task::Reset(reply, sequence, echo) => {
                self.refresh_consumer(groups, link, id);
                confirm_reset(groups, id, reply, sequence, echo);
            }
            Task::Advise(kind, mut fields) => {
                fields["stream"] = dispatcher.key.name.as_str().into();
                fields["consumer"] = dispatcher.name.as_str().into();
                if matches!(kind, Advisory::Pinned | Advisory::Unpinned) {
                    fields["account"] = dispatcher.key.account.as_str().into();
                }
                advise(groups, link, kind, &dispatcher.names, fields);
            }
            Task::Capture(to, message) => link.deliver_to_stream(groups, to, message),
            Task::AskForCredit => {
                if let Some(subject) = dispatcher.push.as_ref().map(|push| push.subject.clone()) {
                    self.ask_for_credit(groups, link, subject);
                }
            }
            Task::Delete => {
                let removal = assignment_of(groups, dispatcher).map(|assignment| {
                    // No client waits for a response.
                    let (subject, reply) = (String::new(), String::new());
                    ConsumerAssignment { subject, reply, ..assignment.clone() }.encode_remove()
                });
                // The dispatcher asks again for as long as the consumer exists.
                groups.mail.extend(removal.map(ToCoordinator::Propose));
            }
            Task::Drained => {
                // A step would make the dispatcher run again.
                let succession = groups.group_at(id).and_then(|it| it.succession.as_ref());
                if succession.is_some_and(|it| it.stage < Stage::Drained) {
                    groups.with(id, |group, _| Succession::reach(group, Stage::Drained));
                }
            }
            Task::StepDown => {
                groups.with(id, |group, cx| _ = group.member.raft.step_down(cx, None))
            }
        }
        false
    }

    /// Asks the leader of the stream that captures a subject whether it has room for deliveries.
    fn ask_for_credit(&mut self, groups: &mut Groups, link: &Link, subject: Bytes) {
        match link.has_room_for_deliveries(groups, &subject) {
            true => self.grant_credit(groups, &subject),
            false => send_notice(groups, Notice::AskForCredit(subject)),
        }
    }

    /// Passes dead letters to the stream that captures their subject. Returns false unless this node
    /// leads it.
    pub(crate) fn store_letters(
        &mut self,
        groups: &mut Groups,
        link: &mut Link,
        names: &str,
        offer: &LetterOffer,
    ) -> bool {
        let Some((_, first)) = offer.letters.first() else { return false };
        let Some(id) = capturing(groups, &first.subject).next() else { return false };
        let (mut outcome, replaced) = (None, replaced_by_letters(groups, link, names, id));
        groups.with(id, |group, cx| {
            if let (StateMachine::Stream(stream), Some(_)) = (&mut group.machine, group.leading) {
                let Some(mut publisher) = stream.publisher() else { return };
                publisher.replaced = replaced;
                outcome = publisher.store_letters((cx, &mut group.member.raft), names, offer);
            }
        });
        let Some((receipt, refusal)) = outcome else { return false };
        let mut tokens = names.split('.');
        if let (Some(error), Some(stream), Some(name)) = (refusal, tokens.next(), tokens.next())
            && groups
                .assignment(&link.stream_key(stream))
                .is_some_and(|it| it.consumer(name).is_some())
        {
            let target = groups.stream(id).map(|it| &it.config().name);
            let fields =
                json!({ "stream": stream, "consumer": name, "target": target, "error": error });
            advise(groups, link, Advisory::LetterRefused, &format!("{stream}.{name}"), fields);
        }
        self.letters.entry(id).or_default().insert(names.into(), (receipt, offer.floor.is_some()));
        self.confirm_letters(groups, link, id);
        true
    }

    /// Notifies the consumers whose dead letters a stream has committed.
    pub(super) fn confirm_letters(&mut self, groups: &mut Groups, link: &Link, id: GroupId) {
        for (names, (mut receipt, is_offer)) in self.letters.remove(&id).unwrap_or_default() {
            let leads = groups.group_at(id).is_some_and(|group| group.leading.is_some());
            let Some(stream) = groups.stream_mut(id).filter(|_| leads) else { return };
            let (last, gaps) = stream.origins.last_letter(&names);
            if last < receipt.last {
                self.letters.entry(id).or_default().insert(names, (receipt, is_offer));
                continue;
            }
            (receipt.last, receipt.gaps) = (last, gaps);
            self.letters_stored(groups, link, &names, receipt.clone());
            let notice = match is_offer || !receipt.gaps.is_empty() {
                true => Notice::LetterReceipt(names, receipt),
                false => Notice::LettersStored(names, last),
            };
            send_notice(groups, notice);
        }
    }

    /// Passes a receipt to its consumer, if this node leads it.
    pub(crate) fn letters_stored(
        &mut self,
        groups: &Groups,
        link: &Link,
        names: &str,
        receipt: LetterReceipt,
    ) {
        let mut tokens = names.split('.');
        if let (Some(stream), Some(name)) = (tokens.next(), tokens.next())
            && let Some(id) = groups.assigned_consumer(&link.stream_key(stream), name)
            && let Some(dispatcher) = self.dispatchers.get_mut(&id)
            && sender_of_letters(groups, dispatcher).is_some_and(|own| own == names)
            // The gaps of a former target say nothing about the current one.
            && let Some(subject) = groups.consumer(id).and_then(|it| it.config().dead_letter_subject())
            && (receipt.subject.is_empty() || receipt.subject == subject)
        {
            dispatcher.letters.confirm(receipt);
            self.due.insert(id);
        }
    }
}

/// The assignment of a dispatcher's consumer; `None` once the consumer is deleted.
pub(super) fn assignment_of<'a>(
    groups: &'a Groups,
    dispatcher: &Dispatcher,
) -> Option<&'a ConsumerAssignment> {
    let stream = groups.assignment(&dispatcher.key)?;
    Some(&stream.consumer(&dispatcher.name)?.assignment)
}

/// What a consumer's dead letters replace in `target`. A stream with limits as its retention keeps
/// their messages.
fn replaced_by_letters(groups: &Groups, link: &Link, names: &str, target: GroupId) -> Replaced {
    let origin = link.stream_key(names.split('.').next().unwrap_or_default());
    let configs =
        groups.assignment(&origin).map(|it| &it.assignment.config).zip(groups.stream(target));
    let in_account = configs.is_some_and(|(config, target)| {
        config.retention != RetentionPolicy::Limits && config.storage == target.config().storage
    });
    let is_local =
        groups.assignment(&origin).is_some_and(|it| it.assignment.group.peers.contains(&groups.me));
    Replaced { in_account, on_node: in_account && is_local, in_stream: 0 }
}

/// The name under which a stream records a consumer's last dead letter. It differs from that of an
/// earlier consumer with the same name.
fn sender_of_letters(groups: &Groups, dispatcher: &Dispatcher) -> Option<String> {
    let created = assignment_of(groups, dispatcher)?.created.unix_nanos().unwrap_or(0);
    Some(format!("{}.{created}", dispatcher.names))
}

fn confirm_reset(
    groups: &mut Groups,
    id: GroupId,
    reply: Bytes,
    sequence: Sequence,
    echo: Option<u64>,
) {
    if acknowledged_origin(groups, id).is_some_and(|it| it.logged_config().is_none()) {
        // The stream's identity is not known yet. The link repeats its request.
        return;
    }
    let header = with_echo(identity_header(groups, id), echo);
    groups.with_names(id, |group, cx, names| {
        let Some(info) = group.consumer_info_for_clients(cx, names) else { return };
        let json = ConsumerInfoResponse::info(ResponseType::ConsumerReset, info).to_bytes();
        let payload = with_reset_seq(&json, sequence);
        // The outbox counts a failure.
        let response = ClientMessage { subject: reply, header, payload, ..Default::default() };
        let _ = cx.out.respond_to_client(response);
    });
}

fn advise(groups: &mut Groups, link: &mut Link, kind: Advisory, names: &str, fields: Value) {
    let (subject, schema) = match kind {
        Advisory::MaxDeliveries => ("ADVISORY.CONSUMER.MAX_DELIVERIES", "advisory.v1.max_deliver"),
        Advisory::Terminated => ("ADVISORY.CONSUMER.MSG_TERMINATED", "advisory.v1.terminated"),
        Advisory::Nak => ("ADVISORY.CONSUMER.MSG_NAKED", "advisory.v1.nak"),
        Advisory::Pinned => ("ADVISORY.CONSUMER.PINNED", "advisory.v1.consumer_group_pinned"),
        Advisory::Unpinned => ("ADVISORY.CONSUMER.UNPINNED", "advisory.v1.consumer_group_unpinned"),
        Advisory::Pause => ("ADVISORY.CONSUMER.PAUSE", "advisory.v1.consumer_pause"),
        Advisory::LetterRefused => {
            ("ADVISORY.CONSUMER.LETTER_REFUSED", "advisory.v1.letter_refused")
        }
        Advisory::LetterDropped => {
            ("ADVISORY.CONSUMER.LETTER_DROPPED", "advisory.v1.letter_dropped")
        }
        Advisory::Backlog => ("ADVISORY.CONSUMER.BACKLOG", "advisory.v1.consumer_backlog"),
        Advisory::AckSample => ("METRIC.CONSUMER.ACK", "metric.v1.consumer_ack"),
    };
    let subject = format!("$JS.EVENT.{subject}.{names}");
    link.publish_event(groups, subject, format!("io.nats.jetstream.{schema}"), fields);
}
