//! Takes the updates that a rescued or restored meta group has lost back from the streams' logs.
//!
//! A stream's leader reports its logged configuration until its assignment has at least that number. The
//! meta leader checks the report like a client's update. A server reports a replica that the assignment lacks in
//! the same way. Invariant: no stream moves or scales because of a report.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use crate::cluster::assignments::StreamKey;
use crate::cluster::meta::Meta;
use crate::cluster::proposal::Decided;
use crate::groups::group::Group;
use crate::ids::RequestId;
use crate::internal::context::Context;
use crate::internal::random::Random;
use crate::jetstream::api::request::ApiRequest;
use crate::jetstream::api::rules::requests::Asked;
use crate::wire::{GoTime, StreamAssignment, StreamChange, StreamConfig};

/// Runs after each step of the meta group. A report that it cannot act on now is repeated.
pub(super) fn adopt(group: &mut Group, context: &mut Context<'_>) {
    while let Some(report) = group.meta_mut().and_then(|meta| meta.lost_updates.pop()) {
        let asked = Asked {
            request: RequestId::ZERO,
            client: &report.client,
            subject: "",
            members: &group.member.raft.members().iter().collect::<Vec<_>>(),
            servers: &group.servers(context.now, context.timers),
            leader: None,
            now: GoTime::from_time(context.wall_time()),
        };
        if let Some(meta) = group.meta().filter(|it| group.leading.is_some() && it.may_remap())
            && let Some(decided) = decide(meta, &report, asked, context.random)
            && meta.has_capacity_for(&decided, context.limits)
            && group.propose_assignment(context, &decided.to_bytes()).is_ok()
            && let Some(meta) = group.meta_mut()
        {
            meta.proposed_for_nobody(decided);
        }
    }
}

fn decide(
    meta: &Meta,
    report: &StreamAssignment,
    asked: Asked<'_>,
    random: &mut Random,
) -> Option<Decided> {
    let foresight = meta.foresight();
    let current = foresight.stream(&StreamKey::of_stream(report))?;
    if let Some(peer) = report.forgotten_peer_of(current) {
        let mut update =
            StreamAssignment { subject: String::new(), reply: String::new(), ..current.clone() };
        update.group.peers.insert(0, peer);
        update.group.count_resize(&current.group);
        return Some(Decided::Stream(StreamChange::Update, update.into()));
    }
    if !report.has_later_update_than(current) || current.config.restore_id().is_some() {
        return None;
    }
    let logged = StreamConfig {
        num_replicas: current.config.num_replicas,
        placement: current.config.placement.clone(),
        ..report.config.clone()
    };
    // Another stream may have taken one of the subjects since.
    let fallback = StreamConfig { subjects: current.config.subjects.clone(), ..logged.clone() };
    let (mut decided, _) = [logged, fallback].into_iter().find_map(|config| {
        let request = ApiRequest::UpdateStream { config: Box::new(config), pedantic: false };
        meta.decide(request, asked, random).ok()
    })?;
    decided.count_updates_from(report.group.updates.saturating_add(1));
    Some(decided)
}
