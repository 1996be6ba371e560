//! Performs the tasks of dispatchers that involve other groups or the service.

use alloc::format;
use alloc::string::String;

use bytes::Bytes;
use serde_json::Value;

use super::dispatcher::Dispatcher;
use super::requests::{respond, with_reset_seq};
use super::turn::{Advisory, Task};
use crate::ids::{GroupId, Sequence};
use crate::node::Node;
use crate::node::group::StateMachine;
use crate::stream::Reader;
use crate::wire::{ConsumerAssignment, ConsumerInfoResponse, ResponseType};

impl Node {
    pub(super) fn perform_for(&mut self, id: GroupId, task: Task) {
        let Some(dispatcher) = self.delivery.dispatchers.get(&id) else { return };
        match task {
            Task::Read(sequences, bytes) => self.read_for(id, &sequences, bytes),
            Task::Serving => {
                self.refresh_consumer(id);
                self.consumer_serving(id);
            }
            Task::Reset(reply, sequence) => {
                self.refresh_consumer(id);
                self.confirm_reset(id, reply, sequence);
            }
            Task::Advise(kind, mut fields) => {
                fields["stream"] = dispatcher.key.name.as_str().into();
                fields["consumer"] = dispatcher.name.as_str().into();
                if matches!(kind, Advisory::Pinned | Advisory::Unpinned) {
                    fields["account"] = dispatcher.key.account.as_str().into();
                }
                self.advise_of_delivery(kind, dispatcher.names.clone(), fields);
            }
            Task::Capture(to, message) => self.deliver_to_stream(to, message),
            Task::AskForCredit => {
                if let Some(subject) = dispatcher.push.as_ref().map(|push| push.subject.clone()) {
                    self.ask_for_credit(subject);
                }
            }
            Task::Delete => {
                let removal = self.assignment_of(dispatcher).map(|assignment| {
                    // No client waits for a response.
                    let (subject, reply) = (String::new(), String::new());
                    ConsumerAssignment { subject, reply, ..assignment.clone() }.encode_remove()
                });
                if let (Some(meta), Some(removal)) = (self.meta, removal) {
                    // The dispatcher asks again for as long as the consumer exists.
                    self.with(meta, |group, cx| _ = group.forward_assignment(cx, &removal));
                }
            }
            Task::StepDown => self.with(id, |group, cx| _ = group.raft.step_down(cx, None)),
        }
    }

    /// The assignment of a dispatcher's consumer; `None` once the consumer is deleted.
    pub(super) fn assignment_of(&self, dispatcher: &Dispatcher) -> Option<&ConsumerAssignment> {
        let stream = self.assignments()?.stream(&dispatcher.key)?;
        Some(&stream.consumer(&dispatcher.name)?.assignment)
    }

    fn read_for(&mut self, id: GroupId, sequences: &[Sequence], bytes: u64) {
        let stream = self.delivery.dispatchers.get(&id).and_then(|dispatcher| dispatcher.stream);
        let (Some(stream), mut load) = (stream, None) else { return };
        self.with(stream, |group, cx| {
            if let StateMachine::Stream(stream) = &mut group.machine {
                load = Some(stream.fetch(cx, Reader::Consumer(id), sequences, bytes));
            }
        });
        let reader = self.delivery.dispatchers.get_mut(&id).and_then(|it| it.reader.as_mut());
        if let (Some(reader), Some(load)) = (reader, load) {
            reader.reads(load);
        }
    }

    fn confirm_reset(&mut self, id: GroupId, reply: Bytes, sequence: Sequence) {
        self.with_names(id, |group, cx, names| {
            let Some(info) = group.consumer_info_for_clients(cx, names) else { return };
            let json = ConsumerInfoResponse::info(ResponseType::ConsumerReset, info).to_bytes();
            respond(cx.out, reply, with_reset_seq(&json, sequence));
        });
    }

    fn advise_of_delivery(&mut self, kind: Advisory, names: String, fields: Value) {
        let (subject, schema) = match kind {
            Advisory::MaxDeliveries => {
                ("ADVISORY.CONSUMER.MAX_DELIVERIES", "advisory.v1.max_deliver")
            }
            Advisory::Terminated => ("ADVISORY.CONSUMER.MSG_TERMINATED", "advisory.v1.terminated"),
            Advisory::Nak => ("ADVISORY.CONSUMER.MSG_NAKED", "advisory.v1.nak"),
            Advisory::Pinned => ("ADVISORY.CONSUMER.PINNED", "advisory.v1.consumer_group_pinned"),
            Advisory::Unpinned => {
                ("ADVISORY.CONSUMER.UNPINNED", "advisory.v1.consumer_group_unpinned")
            }
            Advisory::AckSample => ("METRIC.CONSUMER.ACK", "metric.v1.consumer_ack"),
        };
        let subject = format!("$JS.EVENT.{subject}.{names}");
        self.publish_event(subject, format!("io.nats.jetstream.{schema}"), fields);
    }
}
