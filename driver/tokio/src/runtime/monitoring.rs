//! The event loop's side of monitoring: it counts answers, and samples the node for a probe.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use jetwake::command::Answer;
use jetwake::event::{Event, Request};
use jetwake::ids::{GroupId, PeerId};
use jetwake::raft::Health;
use jetwake::time::Time;

use super::requests::Publish;
use super::{Runtime, Storage};
use crate::monitor::{GroupSample, Latencies, Monitor, Probe, Sample};
use crate::transport::{Drops, Requester};

/// A monitor, and the statistics that the loop keeps for it.
pub(super) struct Monitoring {
    monitor: Monitor,
    /// Commit latencies by group.
    commits: Vec<Latencies>,
    drops: Arc<Drops>,
}

impl Monitoring {
    /// Waits for a probe; forever if there is no monitor.
    pub(super) async fn probed(this: &mut Option<Self>) -> Probe {
        if let Some(this) = this
            && let Some(probe) = this.monitor.probes().recv().await
        {
            return probe;
        }
        std::future::pending().await
    }

    /// Takes a probe that is already waiting.
    pub(super) fn waiting(&mut self) -> Option<Probe> {
        self.monitor.probes().try_recv().ok()
    }

    /// Counts an answer that the loop gives in the turn that began at `now`.
    pub(super) fn answered(&mut self, now: Time, publish: Option<Publish>, answer: &Answer) {
        let (Answer::Json(json) | Answer::Silent(json)) = answer else { return };
        // An ack is recognized by its first key, as there is no time to parse each one.
        if let Some(Publish { group, received }) = publish
            && json.starts_with(br#"{"stream""#)
        {
            if let Some(commits) = self.commits.get_mut(group.0 as usize) {
                commits.observe(now.since(received));
            }
        } else if !json.is_empty() {
            self.drops.count_refusal(json);
        }
    }
}

/// Collects the answers to a probe's info requests, by group.
#[derive(Debug, Default)]
struct Infos(Mutex<BTreeMap<u64, Bytes>>);

impl Requester for Infos {
    fn answer(&self, group: u64, _: usize, answer: &Answer) {
        if let Answer::Json(json) = answer {
            self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(group, json.clone());
        }
    }
}

impl<S: Storage> Runtime<S> {
    /// Answers the monitor's probes from now on, and keeps it until the loop ends.
    pub(crate) fn monitor(&mut self, monitor: Monitor) {
        let commits = vec![Latencies::default(); self.names.groups.len()];
        let drops = Arc::clone(self.transport.drops());
        self.monitoring = Some(Monitoring { monitor, commits, drops });
    }

    pub(super) fn answer_probe(&mut self, probe: Probe) {
        if probe.reply.is_closed() {
            return;
        }
        let now = self.clock.now();
        let mut infos = if probe.with_info { self.infos(now) } else { BTreeMap::new() };
        let Some(monitoring) = &self.monitoring else { return };
        let me = PeerId::from_name(&self.node.config().name);
        let groups = (0..).map(GroupId).zip(&self.names.groups).zip(&monitoring.commits);
        let groups = groups.filter_map(|((group, name), commits)| {
            let status = self.node.status(group)?;
            let is_outside = !status.observer && !status.members.contains(&me);
            let health = match self.node.health(group, now)? {
                // Through a NATS server, a removed node still receives the leader's heartbeats.
                Health::Healthy | Health::Applying { .. } if is_outside => Health::NotAMember,
                health => health,
            };
            Some(GroupSample {
                name: name.clone(),
                status,
                problem: (!health.is_healthy()).then(|| self.names.readable(&health)),
                health,
                info: infos.remove(&group.0.into()).unwrap_or_default(),
                commits: commits.clone(),
            })
        });
        let sample = Sample {
            groups: groups.collect(),
            counters: Arc::clone(self.transport.counters()),
            drops: Arc::clone(&monitoring.drops),
            open_requests: self.requests.len(),
            certificate_expires: self.transport.certificate_expires(),
        };
        // The HTTP client may have left meanwhile.
        let _ = probe.reply.send(sample);
    }

    /// Asks each group for its info. These are ordinary requests, so a trace records them and
    /// replays with the same result.
    fn infos(&mut self, now: Time) -> BTreeMap<u64, Bytes> {
        let infos = Arc::new(Infos::default());
        for group in (0..).map(GroupId).take(self.names.groups.len()) {
            let id = self.requests.open(infos.clone(), group.0.into(), 0, None);
            self.handle(now, Event::Request { id, group, request: Request::Info });
        }
        self.perform(now);
        std::mem::take(&mut infos.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
