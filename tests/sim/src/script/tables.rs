//! Describes the state of a script's cluster.

use bytes::Bytes;
use jetwake::command::Role;
use jetwake::ids::{Index, Sequence};

use super::stage::GROUP;
use crate::cluster::Cluster;
use crate::log::Log;
use crate::network::Machine;
use crate::records;
use crate::wording;

/// The machine that reports itself as the leader, in the highest term.
pub(super) fn leader(cluster: &Cluster) -> Option<Machine> {
    let leads = |machine: Machine| {
        let status = cluster.status(machine, GROUP)?;
        (status.role == Some(Role::Leader)).then_some((status.term, machine))
    };
    cluster.machines().into_iter().filter_map(leads).max().map(|(_, machine)| machine)
}

pub(super) fn is_catching_up(cluster: &Cluster, machine: Machine) -> bool {
    cluster.status(machine, GROUP).is_some_and(|status| status.catching_up)
}

/// The leader's members, unless a change is in progress.
pub(super) fn settled_members(cluster: &Cluster) -> Option<Vec<Machine>> {
    let status =
        cluster.status(leader(cluster)?, GROUP).filter(|status| status.change.is_none())?;
    Some(cluster.machines_of(&status.members))
}

/// A table with the role, term, log and commit index of every machine.
pub(super) fn status(cluster: &Cluster) -> Vec<String> {
    let titles = ["", "role", "term", "leader", "log", "commit", "applied", "members"];
    let mut rows = vec![titles.map(String::from)];
    let mut all_are_members = true;
    let mut lines = Vec::new();
    for machine in cluster.machines() {
        let Some(status) = cluster.status(machine, GROUP) else {
            let name = machine.to_string();
            let mut row = titles.map(|_| String::new());
            (row[0], row[1]) = (name, "down".into());
            rows.push(row);
            continue;
        };
        let role = match status.role {
            Some(role) => wording::role(role),
            None if status.aside.is_some() => "halted",
            None => "opening",
        };
        let leader = status.leader.and_then(|leader| cluster.machine_of(leader));
        let log = match status.last.index {
            Index::ZERO => "empty".into(),
            last if status.first > last => format!("empty after {last}"),
            last => format!("{}..{last}", status.first),
        };
        let members = cluster.machines_of(&status.members);
        all_are_members &= members.len() == cluster.machines().len();
        let catching_up = if status.catching_up { ", catching up" } else { "" };
        rows.push([
            machine.to_string(),
            format!("{role}{catching_up}"),
            status.term.to_string(),
            leader.map_or("-".into(), |leader| leader.to_string()),
            log,
            status.commit.to_string(),
            status.applied.to_string(),
            wording::machines(&members),
        ]);
    }
    let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or(0);
    // The members are shown only if some machine is not one.
    let columns = if all_are_members { titles.len() - 1 } else { titles.len() };
    let widths: Vec<_> = (0..columns).map(width).collect();
    for row in &rows {
        let cells = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}"));
        lines.push(cells.collect::<Vec<_>>().join("  "));
    }
    lines
}

/// One line with the records of each log.
pub(super) fn logs(cluster: &Cluster) -> Vec<String> {
    let line = |machine: Machine| {
        let Some(log) = cluster.disk(machine).log(GROUP) else {
            return format!("{machine}  nothing");
        };
        let mut parts = Vec::new();
        if log.snapshot_index() > Index::ZERO {
            parts.push(format!("a snapshot through {}", log.snapshot_index()));
        }
        parts.extend(log.records().map(|(index, it)| cluster.spell(&wording::record(index, it))));
        if parts.is_empty() {
            format!("{machine}  nothing")
        } else {
            format!("{machine}  {}", parts.join("; "))
        }
    };
    cluster.machines().into_iter().map(line).collect()
}

/// One line with the state of each machine.
pub(super) fn contents(cluster: &Cluster) -> Vec<String> {
    let line = |machine: Machine| format!("{machine}  {}", state(cluster, machine));
    cluster.machines().into_iter().map(line).collect()
}

/// Describes a machine's store or state machine.
pub(super) fn state(cluster: &Cluster, machine: Machine) -> String {
    if let Some(store) = cluster.disk(machine).store(GROUP).filter(|store| store.mark().is_some()) {
        let mark = store.mark().unwrap_or_default();
        let message = |(sequence, record): (&Sequence, &Bytes)| {
            let message = records::stream_message(record);
            let body = message.map_or("?".into(), |message| wording::text(&message.payload));
            format!("{sequence} {body}")
        };
        let messages: Vec<_> = store.messages().iter().map(message).collect();
        return format!("{}..{}: {}", mark.first, mark.last, messages.join(", "));
    }
    let Some(plain) = cluster.process(machine).machines.get(&GROUP) else {
        return "nothing".into();
    };
    let mut texts: Vec<_> = plain.entries().keys().map(|text| wording::text(text)).collect();
    texts.sort();
    format!("through {}: {}", plain.applied(), texts.join(", "))
}

pub(super) fn has_applied(cluster: &Cluster, machine: Machine, text: &str) -> bool {
    let plain = cluster.process(machine).machines.get(&GROUP);
    plain.is_some_and(|plain| plain.entries().contains_key(text.as_bytes()))
        || has_stored(cluster, machine, text)
}

fn has_stored(cluster: &Cluster, machine: Machine, text: &str) -> bool {
    let store = cluster.disk(machine).store(GROUP);
    store.is_some_and(|store| store.messages().values().any(|record| has_payload(record, text)))
}

fn has_payload(record: &Bytes, text: &str) -> bool {
    records::stream_message(record).is_some_and(|message| message.payload == text.as_bytes())
}

/// Whether a machine's log or store has a text.
pub(super) fn holds(cluster: &Cluster, machine: Machine, text: &str) -> bool {
    let has_text = |data: &Bytes| *data == text.as_bytes() || has_payload(data, text);
    let records = cluster.disk(machine).log(GROUP).into_iter().flat_map(Log::records);
    let mut records = records.filter_map(|(_, record)| records::append_entry(record));
    let in_log = records.any(|record| record.entries.iter().any(|(_, data)| has_text(data)));
    in_log || has_stored(cluster, machine, text)
}
