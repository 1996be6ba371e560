//! Answers the monitor's probes between two turns.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use jetwake::ids::ByteCount;
use jetwake::ledger::Part;
use jetwake::{Answer, Event, GroupId, Request, Time};
use jetwake_monitor::internals::{Probe, Purpose, Sample};
use jetwake_net::internals::Requester;

use super::requests::Publish;
use super::{Runtime, Storage};

/// Collects the answers to a probe's info requests. A request's ID is its group.
#[derive(Debug, Default)]
struct Infos(Mutex<BTreeMap<GroupId, Bytes>>);

impl Requester for Infos {
    fn answer(&self, id: u64, _: usize, answer: &Answer) {
        if let (Answer::Json(json), Ok(group)) = (answer, id.try_into().map(GroupId)) {
            self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(group, json.clone());
        }
    }
}

impl<S: Storage> Runtime<S> {
    /// Counts an answer that the loop gives in the turn that began at `now`.
    pub(super) fn count_answer(&mut self, now: Time, publish: Option<Publish>, answer: &Answer) {
        let Some(monitor) = &mut self.monitor else { return };
        let (Answer::Json(json) | Answer::Silent(json)) = answer else { return };
        let is_acked =
            |it: Publish| monitor.commits.answered(it.group, now.since(it.received), json);
        if !publish.is_some_and(is_acked) && !json.is_empty() {
            self.transport.drops().count_refusal(json);
        }
    }

    /// Tells the node's ledger of large changes in the queues for peers and the monitor's answers.
    pub(super) fn report_memory(&mut self, now: Time) {
        const STEP: u64 = 256 << 10;
        let answers = self.monitor.as_ref().map_or(0, |monitor| monitor.answer_bytes());
        for (part, bytes) in
            [(Part::Routes, self.transport.queued_bytes() as u64), (Part::Monitoring, answers)]
        {
            if self.reported[part].abs_diff(bytes) >= STEP {
                self.reported[part] = bytes;
                self.handle(now, Event::Holds(part, ByteCount::new(bytes)));
            }
        }
    }

    pub(super) fn answer_probe(&mut self, (purpose, reply): Probe) {
        if reply.is_closed() {
            // The monitor may only have announced an answer's memory.
            return self.perform(self.clock.now());
        }
        let Some(monitor) = &self.monitor else { return };
        let (now, infos) = (self.clock.now(), Arc::new(Infos::default()));
        let mut sample =
            Sample::new(purpose, now, &self.node, &self.names, &self.transport, &monitor.commits);
        self.transport.form(|formation, _| formation.examine(&mut sample.health));
        sample.open_requests = self.requests.len();
        match purpose {
            Purpose::StepDown => self.step_down(now, |members| members > 1),
            Purpose::LameDuck => self.handle(now, Event::LameDuck),
            _ => {}
        }
        // These are ordinary requests, so a trace records them and replays with the same result.
        for &group in sample.infos.keys() {
            let id = self.requests.open(infos.clone(), group.0.into(), 0, None);
            self.handle(now, Event::Request { id, group, request: Request::Info });
        }
        self.perform(now);
        sample.infos.append(&mut infos.0.lock().unwrap_or_else(PoisonError::into_inner));
        // The HTTP client may have left meanwhile.
        let _ = reply.send(sample);
    }
}
