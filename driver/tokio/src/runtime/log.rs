//! The log lines for the node's reports.

use jetwake::command::{Conflict, Report, Role};
use jetwake::ids::{GroupId, PeerId, Sequence, Term};
use jetwake::internals::names::{Kind, Named, Names};
use jetwake::status::Unfit;

use crate::LOG;
use crate::text::printable;

pub(super) fn report(names: &Names, group: Option<GroupId>, in_memory: bool, report: &Report) {
    let named = group.and_then(|group| names.get(group));
    let joined = named.is_some_and(|named| named.joins);
    let group = &*printable(named.map_or("", |named| &named.name));
    let readable = |text: &dyn std::fmt::Display| printable(&names.readable(text)).into_owned();
    let server = |id: Option<PeerId>| id.map_or_else(|| "none".into(), |id| names.server(id));
    let list = |ids: &[PeerId]| Vec::from_iter(ids.iter().map(|id| names.server(*id))).join(", ");
    macro_rules! log {
        ($level:ident, $($fields:tt)*) => { tracing::$level!(target: LOG, group, $($fields)*) };
    }
    match report {
        Report::Role { role, term, leader }
            if named.is_some_and(|it| is_routine(it, *role, *term)) =>
        {
            log!(debug, ?role, %term, leader = server(*leader), "role");
        }
        Report::Opened { covered, last } if named.is_some_and(|named| named.assigned) => {
            log!(debug, snapshot = %covered, %last, "log opened");
        }
        Report::Opened { covered, last } => log!(info, snapshot = %covered, %last, "log opened"),
        Report::Snapshot { index, installed: false } if in_memory => {
            log!(debug, %index, "snapshot taken")
        }
        Report::Compacted { through, .. } if in_memory => log!(debug, %through, "log compacted"),
        Report::Compacted { through, freed } => {
            let (records, bytes) = (freed.records, freed.bytes);
            log!(info, %through, records, bytes, "log compacted");
        }
        Report::CheckpointBegun { index } => log!(info, %index, "snapshot started"),
        Report::SnapshotRefused(why) => log!(info, "no snapshot taken: {}", readable(why)),
        Report::Paused => log!(info, "applying paused"),
        Report::Resumed { waiting } => log!(info, waiting, "applying resumed"),
        Report::Traced { sequence, .. } => {
            let sequence = sequence.map(Sequence::get);
            log!(info, sequence, "message traced");
        }
        Report::Role { role, term, leader } => {
            let leader = server(*leader);
            log!(info, ?role, %term, leader, "role");
        }
        Report::Refused { from, why } => {
            log!(warn, from = server(*from), "message refused: {}", readable(why));
        }
        Report::Catchup(phase) => log!(info, "catchup: {}", readable(phase)),
        Report::Snapshot { index, installed: true } => {
            log!(info, %index, "installed the leader's snapshot");
        }
        Report::Snapshot { index, installed: false } => log!(info, %index, "snapshot taken"),
        Report::Members { members, committed } => {
            log!(info, committed, "members: {}", list(members));
        }
        Report::Impaired(impairment) if joined && impairment.is_of_empty_disk() => {
            log!(info, "joining: fetching the log from the other members");
        }
        Report::Repaired { last } if joined => {
            log!(info, %last, "joined: caught up with the group's log");
        }
        Report::Impaired(impairment) => log!(error, "impaired: {}", readable(impairment)),
        Report::Repaired { last } => log!(warn, %last, "recovered from the other members"),
        Report::Damaged(damaged) => log!(error, "damaged: {}", damaged.damage()),
        Report::Differs { first, last, wrong } if wrong.is_empty() => {
            log!(error, %first, %last, "replicas differ, and there is no majority");
        }
        Report::Differs { first, last, wrong } => {
            let wrong = list(wrong);
            log!(error, %first, %last, "replicas differ: repairing these messages on {wrong}");
        }
        Report::Stuck(why) | Report::SetAside(why) => log!(error, "{}", readable(why)),
        Report::Conflict(Conflict { own, serving, leader, .. }) => {
            let leader = names.server(*leader);
            log!(
                error,
                "conflict: this replica ends at {own}, and the history on {leader} at {serving}"
            );
        }
        Report::WentBack(what) => log!(warn, "{}", readable(what)),
        Report::Rescued { last, .. } => {
            log!(warn, %last, "rescued: the group continues from this replica")
        }
        Report::StoodAside(why) => log!(error, "halted: {}", readable(why)),
        Report::NeedsRestart => log!(error, "this replica stays halted: restart the server"),
        Report::SettingDiffers(difference) => {
            let difference = difference.describe(|id| names.server(id));
            log!(warn, "settings differ: {}", printable(&difference));
        }
        Report::Misuse(misuse) => {
            log!(error, "the driver broke its contract: {}", readable(misuse));
        }
        Report::ClientsUnreachable { to } => {
            let to = names.server(*to);
            log!(warn, to, "no connection to the NATS server: leadership transferred");
        }
        Report::Behind(true) => {
            log!(warn, "the state machine is behind: replicas that keep up take the leadership");
        }
        Report::Behind(false) => log!(info, "the state machine keeps up again"),
        Report::Fitness(Some(Unfit::Stopped)) => {}
        Report::Fitness(Some(why)) => {
            tracing::warn!(target: LOG, "unfit: {why}; fitter servers take over its groups");
        }
        Report::Fitness(None) => tracing::info!(target: LOG, "the server is fit again"),
        Report::SettingsAgree => {
            log!(info, "settings no longer differ between the reachable members");
        }
        Report::HandedOver { to } => log!(info, to = names.server(*to), "leadership transferred"),
        other => log!(info, "{}", readable(&format_args!("{other:?}"))),
    }
}

/// Whether a role is too common for the log of a node with thousands of assigned groups. Of
/// their elections, the log shows only those that a stream's replica on this node wins.
fn is_routine(named: &Named, role: Role, term: Term) -> bool {
    named.assigned && (role != Role::Leader || term.get() == 1 || named.kind != Kind::Stream)
}
