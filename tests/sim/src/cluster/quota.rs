//! An account's quota for storage, which reloads lower and raise during a run of `jetwake serve`.
//!
//! The other rules hold meanwhile: a full account removes nothing, and its copies resume.

use jetwake::event::{ClientEvent, Event};
use jetwake::internals::health::account_bytes;
use jetwake::options::{Quotas, Tier};
use jetwake::time::Time;
use jetwake::wire::{ClientInfo, StorageType};

use super::Cluster;
use super::leaves::{JetStream, Step};
use crate::dice::Dice;
use crate::network::Machine;
use crate::records::StreamMessage;

const ENFORCED: &str = "an account without room stores no publish";
const COUNTED: &str = "a quota counts every replica once";
/// More bytes than any run stores.
const AMPLE: u64 = 1 << 30;

/// The quota in every server's configuration.
#[derive(Debug)]
pub(super) struct Quota {
    dice: Dice,
    total: u64,
    /// Whether each number of replicas has a tier with that total.
    is_tiered: bool,
    /// The number of the first publish under this total.
    first: u64,
}

impl Quota {
    /// Gives half of the runs a quota.
    pub(super) fn draw(mut dice: Dice) -> Option<Self> {
        let is_tiered = dice.clone().fork().chance(500_000);
        dice.chance(500_000).then_some(Self { dice, total: AMPLE, is_tiered, first: 0 })
    }

    fn event(&self) -> Event {
        if self.is_tiered {
            let mut tiers: Vec<_> = (1..=5).map(Tier::new).collect();
            for Tier { quota, .. } in &mut tiers {
                [quota.memory.total, quota.files.total] = [Some(self.total); 2];
            }
            let of_accounts = vec![(ClientInfo::GLOBAL_ACCOUNT.into(), tiers)];
            return Event::Client(ClientEvent::Tiers(of_accounts));
        }
        let mut quotas = Quotas::default();
        let quota = quotas.accounts.entry(ClientInfo::GLOBAL_ACCOUNT.into()).or_default();
        [quota.memory.total, quota.files.total] = [Some(self.total); 2];
        Event::Client(ClientEvent::Quotas(quotas.into()))
    }
}

/// The bytes that nats-server counts for a message.
const fn size(message: &StreamMessage, is_file: bool) -> usize {
    let overhead = match (is_file, message.header.is_empty()) {
        (false, _) => 16,
        (true, true) => 30,
        (true, false) => 34,
    };
    overhead + message.subject.len() + message.header.len() + message.payload.len()
}

impl Cluster {
    fn quota(&self) -> Option<&Quota> {
        self.jetstream.as_ref()?.quota.as_ref()
    }

    /// Gives a new process the quota. It has nothing to import.
    pub(super) fn start_quota(&mut self, machine: Machine) {
        if self.quota().is_some() {
            self.load_quota(machine);
            for is_importing in [true, false] {
                self.deliver(machine, Event::Client(ClientEvent::Importing(is_importing)));
            }
        }
    }

    fn load_quota(&mut self, machine: Machine) {
        if let Some(event) = self.quota().map(Quota::event) {
            self.deliver(machine, event);
        }
    }

    /// Lowers the quota for the duration of some faults.
    pub(super) fn lower_quota(&mut self, until: Time) {
        let Some(JetStream { quota: Some(quota), clients, .. }) = self.jetstream.as_deref_mut()
        else {
            return;
        };
        if quota.total == AMPLE && quota.dice.chance(300_000) {
            quota.total = quota.dice.below(2) << (10 + quota.dice.below(8));
            quota.first = clients.numbered;
            self.note(None, "quotas lowered");
            self.machines().into_iter().for_each(|machine| self.load_quota(machine));
            self.schedule(until, Step::RaiseQuota);
        }
    }

    pub(super) fn raise_quota(&mut self) {
        let Some(JetStream { quota: Some(quota), clients, .. }) = self.jetstream.as_deref_mut()
        else {
            return;
        };
        let mut since = clients.acknowledged.iter().filter(|(.., number)| *number >= quota.first);
        if std::mem::replace(&mut quota.total, AMPLE) == 0
            && let Some((stream, _, number)) = since.find(|it| !clients.plan.may_evict(it.0))
        {
            let what = format!("{stream} acknowledges publish {number}");
            self.violate(ENFORCED, what);
        }
        self.machines().into_iter().for_each(|machine| self.load_quota(machine));
    }

    /// Compares each server's count with the models of the streams, once the cluster is at rest.
    pub(super) fn check_usage(&self) -> Result<(), (&'static str, String)> {
        let Some(meta) = self.quota().and(self.assigned.meta) else { return Ok(()) };
        let (servers, mut expected) = (self.voters(meta), [0; 2]);
        for (group, model) in self.groups().filter_map(|it| Some((it, self.reference(it)?))) {
            let replicas = servers.iter().filter(|at| self.status(*at, group).is_some()).count();
            let is_file = model.config().storage == StorageType::File;
            let sizes = model.messages().values().map(|held| size(&held.message, is_file));
            expected[usize::from(is_file)] += (sizes.sum::<usize>() * replicas) as u64;
        }
        let count = |machine: Machine| {
            let member = self.processes[machine.0].node.as_ref();
            let found = member.and_then(|it| account_bytes(&it.node, 0));
            (found != Some(expected)).then(|| format!("{machine} counts {found:?}"))
        };
        match Vec::from_iter(servers.iter().filter_map(count)) {
            wrong if wrong.is_empty() => Ok(()),
            wrong => Err((COUNTED, format!("{}, not {expected:?}", wrong.join(", ")))),
        }
    }
}
