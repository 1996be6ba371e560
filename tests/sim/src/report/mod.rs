//! Renders a run as a self-contained HTML page, with a lane for each machine, a colour for each
//! term, an arrow for each message, and marks for faults and violations.
//!
//! This module prepares the data, and `page.html`, `page.css` and `page.js` draw it. Times are in
//! microseconds.

use std::collections::BTreeMap;

use jetwake::command::Role;
use jetwake::ids::GroupId;
use jetwake::time::Time;
use serde::Serialize;

use crate::network::Machine;
use crate::record::{Happening, Kind, Record};
use crate::wording::{self, MessageKind, Said};

const PAGE: &str = include_str!("page.html");
const STYLE: &str = include_str!("page.css");
const CODE: &str = include_str!("page.js");

/// The input of a page.
#[derive(Clone, Copy, Debug)]
pub struct Report<'a> {
    /// The page's title.
    pub title: &'a str,
    /// The command that repeats the run. It may be empty.
    pub command: &'a str,
    /// What happened in the run.
    pub record: &'a Record,
}

/// The data that `page.js` draws.
#[derive(Debug, Default, Serialize)]
struct Data<'a> {
    title: &'a str,
    command: &'a str,
    machines: usize,
    groups: Vec<u32>,
    left_out: u64,
    from: u64,
    to: u64,
    /// The distinct texts. Events and messages refer to them by index.
    texts: Vec<String>,
    spans: Vec<Span>,
    events: Vec<Event>,
    messages: Vec<Message>,
}

/// A period in which a machine has one role in a group, or is down or paused.
#[derive(Debug, Serialize)]
struct Span {
    machine: usize,
    /// `None` if it applies to all groups.
    group: Option<u32>,
    from: u64,
    to: u64,
    what: &'static str,
    term: u64,
    leader: Option<usize>,
}

/// The time, the machine (`None` for all), the class and the text of an event.
#[derive(Debug, Serialize)]
struct Event(u64, Option<usize>, &'static str, usize);

/// One copy of a message: send time, sender, arrival time, receiver, class, term, text and fate.
#[derive(Debug, Serialize)]
struct Message(u64, usize, Option<u64>, usize, &'static str, Option<u64>, usize, Fate);

#[derive(Clone, Copy, Debug, Serialize, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
enum Fate {
    Arrived,
    Lost,
    Missed,
}

impl Report<'_> {
    /// Renders the page.
    pub fn to_html(&self) -> String {
        let data = Sorter::new(self).sort();
        let json = serde_json::to_string(&data).expect("numbers and texts have a JSON form");
        // Only `</` could end the script element.
        let json = json.replace("</", "<\\/");
        let title = escape(self.title);
        PAGE.replace("{{title}}", &title)
            .replace("{{style}}", STYLE)
            .replace("{{code}}", CODE)
            .replace("{{data}}", &json)
    }
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

fn micros(at: Time) -> u64 {
    at.as_nanos() / 1_000
}

/// Converts an event log into [`Data`] in one pass.
struct Sorter<'a> {
    data: Data<'a>,
    record: &'a Record,
    places: BTreeMap<String, usize>,
    /// The open span of each machine in each group.
    roles: BTreeMap<(usize, u32), Span>,
    /// The open spans in which a machine is "down" or "paused".
    stopped: BTreeMap<(&'static str, usize), Span>,
    /// The index of each message by its sender, receiver and arrival time.
    on_the_way: BTreeMap<(usize, usize, Time), usize>,
}

impl<'a> Sorter<'a> {
    fn new(report: &Report<'a>) -> Self {
        let record = report.record;
        let first = record.happenings().next().map_or(0, |first| micros(first.at));
        let last = record.happenings().next_back().map_or(0, |last| micros(last.at));
        let groups: std::collections::BTreeSet<u32> =
            record.happenings().filter_map(|happening| happening.group).map(|id| id.0).collect();
        let data = Data {
            title: report.title,
            command: report.command,
            machines: record.machines,
            groups: groups.into_iter().collect(),
            left_out: record.left_out(),
            from: first,
            to: last.max(first + 1),
            ..Data::default()
        };
        let (places, roles, stopped, on_the_way) = Default::default();
        Self { data, record, places, roles, stopped, on_the_way }
    }

    fn sort(mut self) -> Data<'a> {
        let from = self.data.from;
        for happening in self.record.before() {
            self.follow(happening, from);
        }
        for happening in self.record.happenings() {
            self.take(happening);
        }
        let end = self.data.to;
        let open = std::mem::take(&mut self.roles).into_values();
        open.chain(std::mem::take(&mut self.stopped).into_values())
            .for_each(|span| self.close(span, end));
        self.data.spans.sort_by_key(|span| (span.from, span.machine));
        self.data.messages.sort_by_key(|message| message.0);
        self.data
    }

    fn text(&mut self, text: String) -> usize {
        let next = self.data.texts.len();
        let place = *self.places.entry(text.clone()).or_insert(next);
        if place == next {
            self.data.texts.push(text);
        }
        place
    }

    fn close(&mut self, mut span: Span, at: u64) {
        span.to = at;
        if span.to > span.from {
            self.data.spans.push(span);
        }
    }

    fn take(&mut self, happening: &Happening) {
        match &happening.kind {
            Kind::Sent { to, said, arrivals } => self.sent(happening, *to, said, arrivals),
            Kind::Missed { from, .. } => {
                let Some(to) = happening.machine else { return };
                if let Some(place) = self.on_the_way.get(&(from.0, to.0, happening.at)) {
                    self.data.messages[*place].7 = Fate::Missed;
                }
            }
            kind => {
                self.follow(happening, micros(happening.at));
                let text = match happening.group.filter(|_| self.data.groups.len() > 1) {
                    Some(group) => format!("{group} {kind}"),
                    None => kind.to_string(),
                };
                let text = self.text(text);
                let machine = happening.machine.map(|machine| machine.0);
                let event = Event(micros(happening.at), machine, class(kind), text);
                self.data.events.push(event);
            }
        }
    }

    fn sent(&mut self, happening: &Happening, to: Machine, said: &Said, arrivals: &[Time]) {
        let Some(from) = happening.machine else { return };
        let (at, kind) = (micros(happening.at), message_class(said.kind));
        let term = said.term.map(|term| term.get());
        let text = self.text(said.words.clone());
        if arrivals.is_empty() {
            let lost = Message(at, from.0, None, to.0, kind, term, text, Fate::Lost);
            self.data.messages.push(lost);
        }
        for arrival in arrivals {
            let place = self.data.messages.len();
            self.on_the_way.insert((from.0, to.0, *arrival), place);
            let arrives = Some(micros(*arrival));
            let copy = Message(at, from.0, arrives, to.0, kind, term, text, Fate::Arrived);
            self.data.messages.push(copy);
        }
    }

    /// Opens and closes the spans that an entry affects.
    fn follow(&mut self, happening: &Happening, at: u64) {
        let Some(machine) = happening.machine.map(|machine| machine.0) else { return };
        let span =
            |what| Span { machine, group: None, from: at, to: at, what, term: 0, leader: None };
        match &happening.kind {
            Kind::Started => self.end_stop("down", machine, at),
            Kind::Crashed { .. } => {
                self.end_roles(machine, None, at);
                self.end_stop("paused", machine, at);
                self.stopped.insert(("down", machine), span("down"));
            }
            Kind::Paused => {
                self.stopped.insert(("paused", machine), span("paused"));
            }
            Kind::Resumed => self.end_stop("paused", machine, at),
            Kind::Role { role, term, leader } => {
                let what = wording::role(*role);
                let leader = leader.map(|leader| leader.0);
                self.begin_role(happening, Span { term: term.get(), leader, ..span(what) });
            }
            Kind::StoodAside(_) => self.begin_role(happening, span("aside")),
            _ => {}
        }
    }

    fn end_stop(&mut self, what: &'static str, machine: usize, at: u64) {
        if let Some(span) = self.stopped.remove(&(what, machine)) {
            self.close(span, at);
        }
    }

    fn begin_role(&mut self, happening: &Happening, span: Span) {
        let GroupId(group) = happening.group.unwrap_or(GroupId(0));
        let (machine, at) = (span.machine, span.from);
        self.end_roles(machine, Some(group), at);
        self.roles.insert((machine, group), Span { group: Some(group), ..span });
    }

    fn end_roles(&mut self, machine: usize, group: Option<u32>, at: u64) {
        let ends =
            |key: &(usize, u32), _: &mut _| key.0 == machine && group.is_none_or(|it| it == key.1);
        let ended: Vec<_> = self.roles.extract_if(.., ends).collect();
        ended.into_iter().for_each(|(_, span)| self.close(span, at));
    }
}

const fn message_class(kind: MessageKind) -> &'static str {
    match kind {
        MessageKind::VoteRequest | MessageKind::Vote => "vote",
        MessageKind::Append => "append",
        MessageKind::Heartbeat => "heartbeat",
        MessageKind::Answer => "ack",
        MessageKind::LogCatchup | MessageKind::StreamCatchup => "catchup",
        MessageKind::Background | MessageKind::Other => "other",
    }
}

/// The class that determines how the page draws an entry.
const fn class(kind: &Kind) -> &'static str {
    match kind {
        Kind::Violated { .. } => "violation",
        Kind::Started => "start",
        Kind::Crashed { .. } => "crash",
        Kind::DiskFailed(_) => "disk",
        Kind::StoodAside(_) => "aside",
        Kind::Cut { .. } | Kind::Clogged { .. } => "cut",
        Kind::Paused | Kind::ClockJumped { .. } | Kind::Fault(_) => "fault",
        Kind::Mended | Kind::Healed | Kind::Resumed => "relief",
        Kind::Role { role: Role::Leader, .. } => "elected",
        Kind::Role { .. } => "role",
        Kind::Snapshot { .. } => "snapshot",
        Kind::Catchup(_) | Kind::CaughtUp(_) => "catchup",
        Kind::Refused(_) => "refused",
        Kind::Wrote(_) | Kind::Durable(_) => "write",
        Kind::Committed(_) | Kind::Applied(_) => "commit",
        Kind::Asked(_) | Kind::Answered { .. } | Kind::Client(_) => "client",
        _ => "other",
    }
}

#[cfg(test)]
mod tests;
