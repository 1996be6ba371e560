//! Merges the servers' reports into one row for each server and group.
//!
//! Invariant: an assigned group has a row even if none of its servers responds.

use std::collections::BTreeMap;
use std::mem::take;
use std::time::Duration;

use jetwake::internals::names::META_GROUP;
use serde::Serialize;
use tokio::time::Instant;

use super::accounts::{AccountLimits, FullAccount, full_accounts};
use super::report::{Cause, Fault, Figures, Key, Placed, Process, ReplicaReport, Report};

pub(super) struct Survey {
    pub(super) at: Instant,
    /// The time that this server's part took.
    pub(super) took: Duration,
    /// Each server with an open route, with its report if that came in time.
    pub(super) reports: BTreeMap<String, Option<Report>>,
    pub(super) placed: Vec<Placed>,
    /// Whether the server has a way to ask the others.
    pub(super) asks_others: bool,
    pub(super) limits: BTreeMap<String, AccountLimits>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum State {
    Unavailable,
    Degraded,
    Healthy,
    /// The server was not asked, or keeps its route open without reporting.
    Unknown,
}

#[derive(Serialize)]
pub(super) struct Server {
    name: String,
    state: State,
    problems: Vec<String>,
    leads_meta: bool,
    #[serde(flatten)]
    process: Option<Process>,
    received_rate: Option<f64>,
    sent_rate: Option<f64>,
}

#[derive(Serialize)]
struct Member {
    server: String,
    state: State,
    leads: bool,
    lag: u64,
    fault: Option<Fault>,
}

#[derive(Serialize)]
pub(super) struct Group {
    #[serde(flatten)]
    pub(super) key: Key,
    pub(super) state: State,
    pub(super) fault: Option<Fault>,
    remedy: Option<&'static str>,
    replicas: Vec<Member>,
    #[serde(flatten)]
    pub(super) figures: Option<Figures>,
    /// The messages per second that a stream has stored, or a consumer delivered.
    pub(super) rate: Option<f64>,
    pub(super) consumers: usize,
}

pub(super) struct Overview {
    pub(super) at: Instant,
    /// The wall time in milliseconds.
    pub(super) time: u64,
    pub(super) servers: Vec<Server>,
    /// In the order of their keys, so a stream's consumers follow it.
    pub(super) groups: Vec<Group>,
    pub(super) full_accounts: Vec<FullAccount>,
}

/// What a survey has found of one group.
#[derive(Default)]
struct Findings {
    placed: Option<Placed>,
    replicas: BTreeMap<String, ReplicaReport>,
}

impl Findings {
    /// The leader of the highest term, or else the replica that has most.
    fn best(&self) -> Option<(&String, &ReplicaReport)> {
        self.replicas.iter().max_by_key(|(_, it)| (it.leads, it.figures.map(|it| it.sequence)))
    }
}

impl Overview {
    pub(super) fn new(mut survey: Survey, previous: Option<&Self>) -> Self {
        let mut found = BTreeMap::<Key, Findings>::new();
        for mut placed in take(&mut survey.placed) {
            let findings = found.entry(take(&mut placed.key)).or_default();
            findings.placed = Some(placed);
        }
        for (server, report) in &mut survey.reports {
            for mut replica in report.iter_mut().flat_map(|it| take(&mut it.replicas)) {
                found
                    .entry(take(&mut replica.key))
                    .or_default()
                    .replicas
                    .insert(server.clone(), replica);
            }
        }
        let meta = found.get(&Key { name: META_GROUP.into(), ..Key::default() });
        let cluster = meta
            .and_then(Findings::best)
            .map(|(_, it)| Vec::from_iter(it.members.keys().cloned()))
            .unwrap_or_default();
        let mut groups: Vec<_> =
            found.into_iter().map(|(key, it)| survey.group(key, it, &cluster)).collect();
        for family in groups
            .chunk_by_mut(|a, b| (&a.key.account, &a.key.name) == (&b.key.account, &b.key.name))
        {
            family[0].consumers = family.len() - 1;
        }
        let meta =
            groups.iter().find(|it| it.key.name == META_GROUP).map_or(&[][..], |it| &it.replicas);
        let mut names: Vec<_> =
            meta.iter().map(|it| &it.server).chain(survey.reports.keys()).collect();
        names.sort_unstable();
        names.dedup();
        let servers = names.into_iter().map(|name| survey.server(name, meta)).collect();
        let time = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        let full_accounts = full_accounts(&survey.limits, &survey.reports);
        let mut overview = Self { at: survey.at, time, servers, groups, full_accounts };
        previous.into_iter().for_each(|previous| overview.add_rates(previous));
        overview
    }

    fn add_rates(&mut self, previous: &Self) {
        let seconds = (self.at - previous.at).as_secs_f64();
        // A count falls when a server restarts, or a stream is created again.
        let rate =
            |new: Option<u64>, old: Option<u64>| Some(new?.checked_sub(old?)? as f64 / seconds);
        for server in &mut self.servers {
            let old = previous.servers.iter().find(|it| it.name == server.name);
            if let Some((new, old)) =
                server.process.as_ref().zip(old.and_then(|it| it.process.as_ref()))
            {
                server.received_rate = rate(new.received, old.received);
                server.sent_rate = rate(new.sent, old.sent);
            }
        }
        // A rescue skips sequences.
        let sequence =
            |it: &Group| Some(it.figures.filter(|_| it.state != State::Unavailable)?.sequence);
        for group in &mut self.groups {
            if let Ok(old) = previous.groups.binary_search_by(|it| it.key.cmp(&group.key)) {
                group.rate = rate(sequence(group), sequence(&previous.groups[old]));
            }
        }
    }
}

impl Survey {
    fn server(&self, name: &str, meta: &[Member]) -> Server {
        let report = self.reports.get(name);
        let (state, problems) = match report {
            Some(Some(it)) if it.problems.is_empty() => (State::Healthy, Vec::new()),
            Some(Some(it)) => (State::Degraded, it.problems.clone()),
            // The route to a server that hangs closes within seconds.
            Some(None) => (State::Unknown, vec!["it is slow to report".into()]),
            None if self.asks_others => {
                (State::Unavailable, vec!["no route to this server".into()])
            }
            None => (State::Unknown, Vec::new()),
        };
        let leads_meta = meta.len() > 1 && meta.iter().any(|it| it.leads && it.server == name);
        let process = report.and_then(Option::as_ref).map(|it| it.process.clone());
        Server {
            name: name.into(),
            state,
            problems,
            leads_meta,
            process,
            received_rate: None,
            sent_rate: None,
        }
    }

    /// `cluster` has the members of the meta group, if they are known.
    fn member(&self, server: &str, findings: &Findings, cluster: &[String]) -> Member {
        let fault = |cause, text: &str| Some(Fault { cause, text: text.into() });
        let has_reported = matches!(self.reports.get(server), Some(Some(it)) if it.is_complete);
        let (state, fault) = match findings.replicas.get(server).map(|it| it.fault.clone()) {
            Some(None) => (State::Healthy, None),
            Some(fault) => (State::Degraded, fault),
            // The group is just being created or deleted.
            None if !self.asks_others || has_reported && findings.placed.is_none() => {
                (State::Unknown, None)
            }
            None if !cluster.is_empty() && !cluster.iter().any(|it| it == server) => {
                (State::Unavailable, fault(Cause::Removed, "was removed from the cluster"))
            }
            None if matches!(self.reports.get(server), Some(None)) => (State::Unknown, None),
            None if has_reported => (State::Degraded, fault(Cause::Behind, "has no replica yet")),
            None => (State::Unavailable, fault(Cause::Unreachable, "does not respond")),
        };
        Member { server: server.into(), state, leads: false, lag: 0, fault }
    }

    fn group(&self, key: Key, findings: Findings, cluster: &[String]) -> Group {
        let Findings { placed, replicas: reports } = &findings;
        let best = findings.best();
        let mut members = best.map(|(_, it)| it.members.clone()).unwrap_or_default();
        for server in placed.iter().flat_map(|it| &it.servers).chain(reports.keys()) {
            members.entry(server.clone()).or_default();
        }
        let leader = best.filter(|(_, it)| it.leads.is_some());
        let describe = |(server, lag): (String, u64)| {
            let leads = leader.is_some_and(|(name, _)| *name == server);
            Member { leads, lag, ..self.member(&server, &findings, cluster) }
        };
        let replicas: Vec<_> = members.into_iter().map(describe).collect();
        let is_lost = replicas.iter().all(|it| it.state == State::Unavailable);
        let faults = replicas.iter().filter_map(|it| Some((&it.server, it.fault.as_ref()?)));
        let worst = faults.min_by_key(|(_, fault)| fault.cause).map(|(server, fault)| Fault {
            cause: if is_lost { Cause::NoReplica } else { fault.cause },
            text: format!("{server}: {}", fault.text),
        });
        let offline = placed.as_ref().and_then(|it| it.offline.clone());
        let is_unseen = offline.is_none()
            && reports.is_empty()
            && replicas.iter().any(|it| it.state == State::Unknown);
        let fault = offline.map(|text| Fault { cause: Cause::Offline, text }).or(worst);
        let serves =
            |it: &ReplicaReport| it.fault.as_ref().is_none_or(|it| it.cause == Cause::Differs);
        // A healthy follower has a leader, even if that has not reported.
        let state = match leader.map_or_else(|| reports.values().any(serves), |(_, it)| serves(it))
        {
            false if !is_unseen => State::Unavailable,
            _ if fault.is_some() => State::Degraded,
            false => State::Unknown,
            true => State::Healthy,
        };
        let (remedy, figures) =
            (fault.as_ref().map(|it| it.cause.remedy()), best.and_then(|(_, it)| it.figures));
        Group { key, state, fault, remedy, replicas, figures, rate: None, consumers: 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_without_a_report_is_a_fault_only_without_a_route() {
        for (routed, state, cause) in
            [("old", State::Unknown, None), ("other", State::Unavailable, Some(Cause::NoReplica))]
        {
            let (key, offline, age, took, limits) = Default::default();
            let placed = vec![Placed { key, servers: vec!["old".into()], offline, age }];
            let (at, reports) = (Instant::now(), [(routed.into(), None)].into());
            let survey = Survey { at, took, reports, placed, asks_others: true, limits };
            assert_eq!(survey.server("old", &[]).state, state);
            let group = Overview::new(survey, None).groups.remove(0);
            assert_eq!((group.state, group.fault.map(|it| it.cause)), (state, cause));
        }
    }
}
