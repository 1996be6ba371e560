//! Streams with bounds: their reference models follow what nodes apply, and replicas are held against them.

use jetwake::ids::{GroupId, RequestId};
use jetwake::time::Duration;
use jetwake::wire::DiscardPolicy;

use super::{Asker, Cluster};
use crate::bounds::{self, LONGEST};
use crate::checkers::{as_the_log_says, refused_for_cause};
use crate::ledger;
use crate::network::Machine;
use crate::numbers::Member;
use crate::reference::Reference;

/// What is said of a replica that is not what its log says.
pub(super) const RULE: &str = "a stream has what its log leaves";

/// A client's message, or batch, that was refused.
#[derive(Clone, Debug)]
pub(super) struct Refusal {
    pub(super) group: GroupId,
    pub(super) client: usize,
    pub(super) request: RequestId,
    pub(super) code: u64,
    pub(super) text: String,
}

impl Cluster {
    /// The reference model of a stream, if it has bounds.
    pub fn reference(&self, group: GroupId) -> Option<&Reference> {
        self.histories[group.0 as usize].reference.as_ref()
    }

    /// Whether a stream may refuse every message for want of room.
    pub(super) fn may_be_full(&self, group: GroupId) -> bool {
        let config = self.reference(group).map(Reference::config);
        config.is_some_and(|config| config.discard == DiscardPolicy::New)
    }

    /// A node has done something: what it applied first is applied to the reference models too, and what
    /// it refused is looked at.
    pub(super) fn follow_bounded(&mut self, machine: Machine, node: &Member) {
        for at in 0..self.histories.len() {
            let group = GroupId(at as u32);
            let Some(reference) = &mut self.histories[at].reference else { continue };
            if self.assigned.gone.contains(&group) {
                continue;
            }
            let applied = node.applied(group).unwrap_or_default();
            while reference.applied() < applied {
                let index = reference.applied().next();
                let log = self.disks[machine.0].log(group);
                let record = log.and_then(|log| log.record(index)).and_then(ledger::read);
                let Some((_, record)) = record else {
                    let what =
                        format!("{machine} applied {index} of {group} before anybody had it");
                    return self.violate(RULE, what);
                };
                reference.apply(&record);
                if let Some(jetstream) = &mut self.jetstream {
                    jetstream.promises.remove(group, reference.removals());
                }
            }
        }
        for refusal in std::mem::take(&mut self.refusals) {
            self.look_at_refusal(machine, node, &refusal);
        }
    }

    fn look_at_refusal(&mut self, machine: Machine, node: &Member, refusal: &Refusal) {
        let Refusal { group, client, request, code, text } = refusal;
        let history = &self.histories[group.0 as usize];
        let Some(reference) = &history.reference else { return };
        // Who is behind may have refused it for what is no more.
        if node.status(*group).is_none_or(|status| status.applied != reference.applied()) {
            return;
        }
        let asked = |client: usize, request: RequestId| {
            let numbers = self.clients[client].publications_asked(request, history).into_iter();
            numbers.filter_map(|number| history.publications().get(number))
        };
        let pending = self
            .requests
            .iter()
            .filter(|(_, pending)| (pending.machine, pending.group) == (machine, *group));
        let in_flight = pending.filter_map(|(id, pending)| match pending.asker {
            Asker::Client(client) => Some((client, *id)),
            Asker::Test => None,
        });
        let in_flight: Vec<_> = in_flight.flat_map(|(client, id)| asked(client, id)).collect();
        let refused: Vec<_> = asked(*client, *request).collect();
        if refused.is_empty() {
            // A message of a batch, of which nothing is stored before the last.
            return;
        }
        let checked = refused_for_cause::check(reference, (&refused, &in_flight), (*code, text));
        if refused_for_cause::is_for_good(*code) {
            self.coverage.count("messages refused for want of room");
        }
        if let Err(what) = checked {
            self.violate("what is refused has a cause", format!("{machine}: {what}"));
        }
    }

    /// Waits until a stream's replicas have applied its log, and compares them with what that leaves.
    pub(super) fn check_bounded(&mut self, group: GroupId) {
        let patience = self.patience();
        self.rest("replicas of a stream with bounds rest", patience, |cluster| {
            cluster
                .members_of(group)
                .into_iter()
                .all(|machine| cluster.counts_alike(machine, group))
        });
        let Some(reference) = &self.histories[group.0 as usize].reference else { return };
        let checked = self.members_of(group).into_iter().try_for_each(|machine| {
            let store = self.disks[machine.0].store(group);
            store.map_or(Ok(()), |store| as_the_log_says::check(machine, store, reference))
        });
        if let Err(what) = checked {
            self.violate(RULE, format!("{group}: {what}"));
        }
    }

    fn counts_alike(&self, machine: Machine, group: GroupId) -> bool {
        self.reference(group).is_none_or(|reference| {
            self.stand(machine, group) == (reference.applied(), reference.messages().len())
        })
    }

    /// Lets time pass until every message is gone that ends by itself in this run.
    pub(super) fn outlive(&mut self, group: GroupId) {
        let Some(reference) = self.reference(group) else { return };
        let config = reference.config();
        if config.max_age <= 0 && !config.allow_msg_ttl {
            return;
        }
        let clocks = self.processes.iter().map(|process| process.clock.shows(self.now));
        let (first, last) = (clocks.clone().min(), clocks.max());
        let apart = last.unwrap_or_default().since(first.unwrap_or_default());
        // A clock may run slower than time by as much as this.
        let longest = Duration::from_secs(LONGEST.unsigned_abs()) + apart;
        self.advance(self.now + longest * 11 / 10);
        let clocks = self.processes.iter().map(|process| process.clock.shows(self.now));
        let now = clocks.min().unwrap_or_default().as_timestamp();
        let patience = self.patience();
        self.rest("messages whose end has come are removed", patience, |cluster| {
            cluster.reference(group).is_none_or(|reference| !reference.ends_before(now))
        });
    }

    /// Counts what went of streams with bounds, and why.
    pub(super) fn count_gone(&mut self) {
        let references = self.histories.iter().filter_map(|history| history.reference.as_ref());
        for reference in references {
            let gone = reference.gone().map(|(why, times)| (why.state(), times));
            let markers = ("markers left where a subject had ended", reference.markers());
            gone.chain([markers]).for_each(|(what, times)| self.coverage.add(what, times));
        }
    }

    /// The reference model for a stream, if it has bounds.
    pub(super) fn reference_for(kind: &jetwake::config::GroupKind) -> Option<Reference> {
        match kind {
            jetwake::config::GroupKind::Stream(config) if bounds::is_bounded(config) => {
                Some(Reference::new(config.clone()))
            }
            _ => None,
        }
    }
}
