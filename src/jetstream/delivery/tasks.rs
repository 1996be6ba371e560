//! Performs the tasks of dispatchers that involve other groups or the link.

use alloc::format;
use alloc::string::String;

use bytes::Bytes;
use serde_json::Value;

use super::Delivery;
use super::dispatcher::Dispatcher;
use super::requests::with_reset_seq;
use super::turn::{Advisory, Task};
use crate::event::ClientMessage;
use crate::groups::Groups;
use crate::ids::{GroupId, Sequence};
use crate::jetstream::link::{Link, identity_header, send_notice};
use crate::stream::Reader;
use crate::wire::control::Notice;
use crate::wire::{ConsumerAssignment, ConsumerInfoResponse, ResponseType};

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
            Task::Read(sequences, bytes) => self.read_for(groups, id, &sequences, bytes),
            Task::Serving => {
                self.refresh_consumer(groups, link, id);
                return true;
            }
            Task::Reset(reply, sequence) => {
                self.refresh_consumer(groups, link, id);
                confirm_reset(groups, id, reply, sequence);
            }
            Task::Advise(kind, mut fields) => {
                fields["stream"] = dispatcher.key.name.as_str().into();
                fields["consumer"] = dispatcher.name.as_str().into();
                if matches!(kind, Advisory::Pinned | Advisory::Unpinned) {
                    fields["account"] = dispatcher.key.account.as_str().into();
                }
                advise_of_delivery(groups, link, kind, dispatcher.names.clone(), fields);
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
                if let (Some(meta), Some(removal)) = (groups.meta, removal) {
                    // The dispatcher asks again for as long as the consumer exists.
                    groups.with(meta, |group, cx| _ = group.forward_assignment(cx, &removal));
                }
            }
            Task::StepDown => groups.with(id, |group, cx| _ = group.raft.step_down(cx, None)),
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

    fn read_for(&mut self, groups: &mut Groups, id: GroupId, sequences: &[Sequence], bytes: u64) {
        let stream = self.dispatchers.get(&id).and_then(|dispatcher| dispatcher.stream);
        let load = stream.and_then(|it| groups.fetch(it, Reader::Consumer(id), sequences, bytes));
        let reader = self.dispatchers.get_mut(&id).and_then(|it| it.reader.as_mut());
        if let (Some(reader), Some(load)) = (reader, load) {
            reader.reads(load);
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

fn confirm_reset(groups: &mut Groups, id: GroupId, reply: Bytes, sequence: Sequence) {
    let header = identity_header(groups, id);
    groups.with_names(id, |group, cx, names| {
        let Some(info) = group.consumer_info_for_clients(cx, names) else { return };
        let json = ConsumerInfoResponse::info(ResponseType::ConsumerReset, info).to_bytes();
        let payload = with_reset_seq(&json, sequence);
        // The outbox counts a failure.
        let response = ClientMessage { subject: reply, header, payload, ..Default::default() };
        let _ = cx.out.publish_to_clients(response);
    });
}

fn advise_of_delivery(
    groups: &mut Groups,
    link: &mut Link,
    kind: Advisory,
    names: String,
    fields: Value,
) {
    let (subject, schema) = match kind {
        Advisory::MaxDeliveries => ("ADVISORY.CONSUMER.MAX_DELIVERIES", "advisory.v1.max_deliver"),
        Advisory::Terminated => ("ADVISORY.CONSUMER.MSG_TERMINATED", "advisory.v1.terminated"),
        Advisory::Nak => ("ADVISORY.CONSUMER.MSG_NAKED", "advisory.v1.nak"),
        Advisory::Pinned => ("ADVISORY.CONSUMER.PINNED", "advisory.v1.consumer_group_pinned"),
        Advisory::Unpinned => ("ADVISORY.CONSUMER.UNPINNED", "advisory.v1.consumer_group_unpinned"),
        Advisory::AckSample => ("METRIC.CONSUMER.ACK", "metric.v1.consumer_ack"),
    };
    let subject = format!("$JS.EVENT.{subject}.{names}");
    link.publish_event(groups, subject, format!("io.nats.jetstream.{schema}"), fields);
}
