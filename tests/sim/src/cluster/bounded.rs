//! Keeps the reference models of streams with limits up to date, and compares the replicas with
//! them.

use jetwake::config::GroupKind;
use jetwake::ids::{GroupId, RequestId};
use jetwake::time::Duration;
use jetwake::wire::DiscardPolicy;

use super::{Cluster, Requester};
use crate::bounds::{self, LONGEST};
use crate::checkers::{as_the_log_says, refused_for_cause};
use crate::coverage::waived;
use crate::ledger;
use crate::network::Machine;
use crate::numbers::Member;
use crate::records::INCARNATION_SHIFT;
use crate::reference::Reference;

/// The rule that a replica has the messages that result from its log.
pub(super) const RULE: &str = "a stream matches its log";

/// A rejected publish or batch.
#[derive(Clone, Debug)]
pub(super) struct Refusal {
    pub(super) group: GroupId,
    pub(super) client: usize,
    pub(super) request: RequestId,
    pub(super) code: u64,
    pub(super) text: String,
}

impl Cluster {
    /// The reference model of a stream, if it has limits.
    pub fn reference(&self, group: GroupId) -> Option<&Reference> {
        self.histories[group.0 as usize].reference.as_ref()
    }

    /// Whether a stream may reject every message because it is full.
    pub(super) fn may_be_full(&self, group: GroupId) -> bool {
        let config = self.reference(group).map(Reference::config);
        config.is_some_and(|config| config.discard == DiscardPolicy::New)
    }

    /// Applies a node's newly applied records to the reference models, and checks its rejections.
    pub(super) fn follow_bounded(&mut self, machine: Machine, node: &Member) {
        for at in 0..self.histories.len() {
            let group = GroupId(at as u32);
            if self.assigned.gone.contains(&group) || !self.is_followed(machine, group) {
                continue;
            }
            let Some(reference) = &mut self.histories[at].reference else { continue };
            let applied = node.applied(group).unwrap_or_default();
            if applied.get() >> INCARNATION_SHIFT > reference.applied().get() >> INCARNATION_SHIFT {
                // A rescue in memory is complete before its report is performed, which ends this history.
                self.coverage.count(waived::UNREPORTED_RESCUE);
                continue;
            }
            while reference.applied() < applied {
                let index = reference.applied().next();
                let log = self.disks[machine.0].log(group);
                let record = log.and_then(|log| log.record(index)).and_then(ledger::read);
                let Some((_, record)) = record else {
                    let what = format!(
                        "{machine} applied {index} of {group} but its log has no such record"
                    );
                    return self.violate(RULE, what);
                };
                let first = reference.last().next();
                reference.apply(&record);
                if let Some(jetstream) = &mut self.jetstream {
                    jetstream.promises.commit(group, reference, first);
                }
            }
        }
        for refusal in std::mem::take(&mut self.refusals) {
            self.check_refusal(machine, node, &refusal);
        }
    }

    fn check_refusal(&mut self, machine: Machine, node: &Member, refusal: &Refusal) {
        let Refusal { group, client, request, code, text } = refusal;
        let history = &self.histories[group.0 as usize];
        let Some(reference) = &history.reference else { return };
        // A node that lags may have counted messages that the model has since removed. That includes
        // one in the middle of a record, which the model applies as soon as it is dispatched.
        if !self.is_followed(machine, *group)
            || node.status(*group).is_none_or(|status| status.processed != reference.applied())
        {
            return self
                .coverage
                .add("refusals left unchecked", refused_for_cause::is_for_good(*code).into());
        }
        let asked = |client: usize, request: RequestId| {
            let numbers = self.clients[client].publications_asked(request, history).into_iter();
            numbers.filter_map(|number| history.publications().get(number))
        };
        let pending = self
            .requests
            .iter()
            .filter(|(_, pending)| (pending.machine, pending.group) == (machine, *group));
        let in_flight = pending.filter_map(|(id, pending)| match pending.requester {
            Requester::Client(client) => Some((client, *id)),
            Requester::Test => None,
        });
        let in_flight: Vec<_> = in_flight.flat_map(|(client, id)| asked(client, id)).collect();
        let refused: Vec<_> = asked(*client, *request).collect();
        if refused.is_empty() {
            // A batch stores nothing before its last message.
            return;
        }
        let checked = refused_for_cause::check(reference, (&refused, &in_flight), (*code, text));
        if refused_for_cause::is_for_good(*code) {
            self.coverage.count("messages refused for want of room");
        }
        if let Err(what) = checked {
            self.violate("every rejection has a cause", format!("{machine}: {what}"));
        }
    }

    /// Waits until a stream's replicas have applied its log, and compares them with the model.
    pub(super) fn check_bounded(&mut self, group: GroupId) {
        let patience = self.patience();
        self.wait_for(
            "the replicas of a stream with limits match the model",
            patience,
            |cluster| {
                cluster
                    .members_of(group)
                    .into_iter()
                    .all(|machine| cluster.matches_model(machine, group))
            },
        );
        let Some(reference) = &self.histories[group.0 as usize].reference else { return };
        let checked = self.members_of(group).into_iter().try_for_each(|machine| {
            let store = self.disks[machine.0].store(group);
            store.map_or(Ok(()), |store| as_the_log_says::check(machine, store, reference))
        });
        if let Err(what) = checked {
            self.violate(RULE, format!("{group}: {what}"));
        }
    }

    fn matches_model(&self, machine: Machine, group: GroupId) -> bool {
        self.reference(group).is_none_or(|reference| {
            self.applied_and_stored(machine, group)
                == (reference.applied(), reference.messages().len())
        })
    }

    /// Advances time until every message that expires within a run has been removed.
    pub(super) fn outlive(&mut self, group: GroupId) {
        let Some(reference) = self.reference(group) else { return };
        let config = reference.config();
        if config.max_age <= 0 && !config.allow_msg_ttl {
            return;
        }
        let (first, last) = self.clock_range();
        // A clock may run slow, which the extra tenth allows for.
        let longest = Duration::from_secs(LONGEST.unsigned_abs()) + last.since(first);
        self.advance(self.now + longest * 11 / 10);
        if self.is_lossy(group) {
            // No model tells when the markers of those messages have expired.
            self.advance(self.now + Duration::from_secs(3));
            return;
        }
        let now = self.clock_range().0.as_timestamp();
        let patience = self.patience();
        self.wait_for("expired messages are removed", patience, |cluster| {
            cluster.reference(group).is_none_or(|reference| !reference.ends_before(now))
        });
    }

    /// Counts the messages that streams with limits have removed, by reason.
    pub(super) fn count_gone(&mut self) {
        let references = self.histories.iter().filter_map(|history| history.reference.as_ref());
        for reference in references {
            let gone = reference.gone().map(|(why, times)| (why.state(), times));
            let markers = ("markers left where a subject had ended", reference.markers());
            gone.chain([markers]).for_each(|(what, times)| self.coverage.add(what, times));
        }
    }

    /// Creates the reference model for a stream with limits.
    pub(super) fn reference_for(kind: &GroupKind) -> Option<Reference> {
        match kind {
            GroupKind::Stream(config) if bounds::is_bounded(config) => {
                Some(Reference::new(config.clone()))
            }
            _ => None,
        }
    }
}
