//! What clients want to know of streams and consumers, gathered from the servers that have them.
//!
//! The rule: only who has a part in a stream or consumer tells how it is. Of what nobody told in time a list
//! says that it is missing, and who asked for it alone hears that it is not available.
//!
//! Upstream: `jsClusteredStreamListRequest` and `jsClusteredConsumerListRequest` in
//! `server/jetstream_cluster.go`. There a client's question about one alone reaches its leader by itself.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::alternates::stream_alternates;
use super::api::refusal;
use super::assignments::{Assignments, StreamKey};
use super::info_request::{consumer_info_subject, info_subject};
use super::levels::add_version;
use crate::ids::RequestId;
use crate::limits::Limits;
use crate::subject::Subject;
use crate::time::{Duration, Time};
use crate::wire::{
    ApiError, ClientInfo, ConsumerInfo, ConsumerInfoResponse, ConsumerList, Page, ResponseType,
    StreamInfo, StreamInfoResponse, StreamList, Untold, WireError,
};

/// How long the servers may take (upstream: the same).
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(4);
/// When those are asked again that told nothing: a leader may have been elected meanwhile.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// What one client wants to know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gathering {
    /// Its request.
    pub request: RequestId,
    /// The client.
    pub client: ClientInfo,
    /// What is answered.
    pub kind: ResponseType,
    /// Which part of a list.
    pub page: Page,
    /// What is known not to be told of.
    pub untold: Untold,
    /// What was told.
    pub told: Told,
}

/// What was told by now of each stream or consumer, by its name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Told {
    /// Of streams.
    Streams(BTreeMap<String, Option<Box<StreamInfo>>>),
    /// Of the consumers of a stream.
    Consumers(String, BTreeMap<String, Option<Box<ConsumerInfo>>>),
}

impl Told {
    fn len(&self) -> usize {
        match self {
            Self::Streams(responses) => responses.len(),
            Self::Consumers(_, responses) => responses.len(),
        }
    }

    /// A server tells of one. What was not asked for, or is known, is passed over.
    fn record(&mut self, payload: &Bytes, limits: &Limits) -> Result<(), WireError> {
        match self {
            Self::Streams(responses) => {
                let info = StreamInfo::decode(payload, limits)?;
                if let Some(slot) = responses.get_mut(&info.config.name) {
                    slot.get_or_insert_with(|| Box::new(info));
                }
            }
            Self::Consumers(_, responses) => {
                let info = ConsumerInfo::decode(payload, limits)?;
                if let Some(slot) = responses.get_mut(&info.name) {
                    slot.get_or_insert_with(|| Box::new(info));
                }
            }
        }
        Ok(())
    }
}

impl Gathering {
    /// Where those are asked who told nothing yet.
    pub fn subjects(&self) -> Vec<Subject> {
        let account = self.client.service_account();
        match &self.told {
            Told::Streams(responses) => {
                unanswered(responses).map(|stream| info_subject(account, stream)).collect()
            }
            Told::Consumers(stream, responses) => {
                let subject = |name| consumer_info_subject(account, stream, name);
                unanswered(responses).map(subject).collect()
            }
        }
    }

    /// Whether nothing is left to be told.
    pub fn is_complete(&self) -> bool {
        match &self.told {
            Told::Streams(responses) => unanswered(responses).next().is_none(),
            Told::Consumers(_, responses) => unanswered(responses).next().is_none(),
        }
    }

    /// The answer from what was told.
    pub fn answer(self, assignments: &Assignments) -> Bytes {
        let Self { client, kind, page, mut untold, told, .. } = self;
        let key =
            |name: &str| StreamKey { account: client.service_account().into(), name: name.into() };
        match told {
            Told::Streams(responses) => {
                let gone = |name: &str| assignments.stream(&key(name)).is_none();
                let removed = responses.keys().all(|name| gone(name));
                let mut streams = known(responses, &mut untold, gone);
                for info in &mut streams {
                    let (account, name) = (client.service_account().into(), &info.config.name);
                    let assigned = assignments.stream(&StreamKey { account, name: name.clone() });
                    let consumers = assigned.map_or(0, |stream| stream.consumers().len());
                    info.state.consumer_count = consumers as i64;
                }
                if kind == ResponseType::StreamList {
                    return StreamList { response_type: kind, page, streams, untold }.to_bytes();
                }
                let Some(mut info) = streams.pop() else {
                    let why = if removed {
                        ApiError::STREAM_NOT_FOUND
                    } else {
                        ApiError::CLUSTER_NOT_AVAIL
                    };
                    return refusal(kind, why);
                };
                add_version(&mut info.config.metadata);
                info.alternates =
                    stream_alternates(assignments, &client, &info.config.name, &info.domain);
                StreamInfoResponse::info(kind, *info).to_bytes()
            }
            Told::Consumers(stream, responses) => {
                let assigned = assignments.stream(&key(&stream));
                let gone = |name: &str| assigned.is_none_or(|one| one.consumer(name).is_none());
                let removed = responses.keys().all(|name| gone(name));
                let mut consumers = known(responses, &mut untold, gone);
                if kind == ResponseType::ConsumerList {
                    return ConsumerList { response_type: kind, page, consumers, untold }
                        .to_bytes();
                }
                let Some(mut info) = consumers.pop() else {
                    let why = if removed {
                        ApiError::CONSUMER_NOT_FOUND
                    } else {
                        ApiError::CLUSTER_NOT_AVAIL
                    };
                    return refusal(kind, why);
                };
                if let Some(config) = &mut info.config {
                    add_version(&mut config.metadata);
                }
                ConsumerInfoResponse::info(kind, *info).to_bytes()
            }
        }
    }
}

/// Of whom nothing was told yet.
fn unanswered<T>(responses: &BTreeMap<String, Option<T>>) -> impl Iterator<Item = &str> {
    responses.iter().filter(|(_, info)| info.is_none()).map(|(name, _)| name.as_str())
}

/// What was told; the names of the others go to those that are missing, but for those that are gone meanwhile.
fn known<T>(
    responses: BTreeMap<String, Option<T>>,
    untold: &mut Untold,
    gone: impl Fn(&str) -> bool,
) -> Vec<T> {
    let mut known = Vec::new();
    for (name, info) in responses {
        match info {
            Some(info) => known.push(info),
            None if gone(&name) => {}
            None => untold.add(&name, None),
        }
    }
    known
}

/// All that is gathered, by the inboxes of the answers.
#[derive(Debug, Default)]
pub struct Gatherings {
    open: BTreeMap<Subject, (Time, Gathering)>,
    /// How many streams and consumers these are about.
    assets: usize,
    /// When others are asked again, or given up.
    next: Option<Time>,
}

impl Gatherings {
    /// Whether there is room for another one, if all together may be about `most` streams and consumers.
    pub fn have_room(&self, gathering: &Gathering, max_assets: usize) -> bool {
        self.assets == 0 || self.assets + gathering.told.len() <= max_assets
    }

    /// The servers were asked to tell this inbox.
    pub fn begin(&mut self, now: Time, inbox: Subject, gathering: Gathering) {
        self.assets += gathering.told.len();
        self.next = self.next.or(Some(now + RETRY_INTERVAL));
        self.open.insert(inbox, (now + RESPONSE_TIMEOUT, gathering));
    }

    /// Whether something is awaited there.
    pub fn await_at(&self, inbox: &Subject) -> bool {
        self.open.contains_key(inbox)
    }

    /// A server tells something; whether all is known by that.
    ///
    /// # Errors
    /// What it tells cannot be read.
    pub fn hear(
        &mut self,
        inbox: &Subject,
        payload: &Bytes,
        limits: &Limits,
    ) -> Result<bool, WireError> {
        let Some((_, gathering)) = self.open.get_mut(inbox) else { return Ok(false) };
        gathering.told.record(payload, limits)?;
        Ok(gathering.is_complete())
    }

    /// If it is time to ask again: the inboxes where others had their time and are not to be asked.
    pub fn overdue(&mut self, now: Time) -> Option<Vec<Subject>> {
        self.next.filter(|next| *next <= now)?;
        self.next = Some(now + RETRY_INTERVAL);
        let over = self.open.iter().filter(|(_, (until, _))| *until <= now);
        Some(over.map(|(inbox, _)| inbox.clone()).collect())
    }

    /// Nothing more is awaited there.
    pub fn end(&mut self, inbox: &Subject) -> Option<Gathering> {
        let (_, gathering) = self.open.remove(inbox)?;
        self.assets -= gathering.told.len();
        self.next = self.next.filter(|_| !self.open.is_empty());
        Some(gathering)
    }

    /// All that go on.
    pub fn iter(&self) -> impl Iterator<Item = (&Subject, &Gathering)> {
        self.open.iter().map(|(inbox, (_, gathering))| (inbox, gathering))
    }

    /// When to go on.
    pub const fn deadline(&self) -> Option<Time> {
        self.next
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::StreamConfig;

    fn asked_for(names: &[&str]) -> Gathering {
        Gathering {
            request: RequestId::new(1),
            client: ClientInfo { account: "A".into(), ..ClientInfo::default() },
            kind: ResponseType::StreamList,
            page: Page::default(),
            untold: Untold::default(),
            told: Told::Streams(names.iter().map(|name| ((*name).into(), None)).collect()),
        }
    }

    fn info(name: &str, messages: u64) -> Bytes {
        let mut info = StreamInfo { config: StreamConfig::new(name, []), ..StreamInfo::default() };
        info.state.messages = messages;
        info.to_bytes()
    }

    #[test]
    fn those_who_told_nothing_are_asked_again_until_their_time_is_over() {
        let (begun, limits) = (Time::from_nanos(7), Limits::default());
        let inbox = Subject::from_static("here");
        let mut gatherings = Gatherings::default();
        gatherings.begin(begun, inbox.clone(), asked_for(&["S", "T"]));
        let mut hear = |payload| gatherings.hear(&inbox, &payload, &limits);
        assert!(!hear(info("S", 1)).expect("it is one"));
        // The second answer, and one to another question, say nothing.
        assert!(!hear(info("S", 2)).expect("it is one"));
        assert!(!hear(info("U", 3)).expect("it is one"));
        assert!(hear(Bytes::from_static(b"{")).is_err());
        for half in 1..8 {
            let now = begun + RETRY_INTERVAL * half;
            assert_eq!(gatherings.deadline(), Some(now));
            assert_eq!(gatherings.overdue(now), Some(Vec::new()));
            assert_eq!(gatherings.overdue(now), None);
            let asked: Vec<_> = gatherings.iter().flat_map(|(_, one)| one.subjects()).collect();
            assert_eq!(asked, [info_subject("A", "T")]);
        }
        assert_eq!(gatherings.overdue(begun + RESPONSE_TIMEOUT), Some(alloc::vec![inbox.clone()]));
        let answer = gatherings.end(&inbox).expect("it is open").answer(&Assignments::default());
        let answer: serde_json::Value = serde_json::from_slice(&answer).expect("it is JSON");
        assert_eq!(answer["streams"][0]["state"]["messages"], 1);
        assert!(answer["missing"].is_null(), "nobody has it assigned any more");
        assert_eq!(gatherings.deadline(), None);
    }

    #[test]
    fn clients_together_wait_for_so_many_streams_and_no_more() {
        let mut gatherings = Gatherings::default();
        let inbox = Subject::from_static("here");
        gatherings.begin(Time::ZERO, inbox.clone(), asked_for(&["S", "T"]));
        assert!(gatherings.have_room(&asked_for(&["S"]), 3));
        assert!(!gatherings.have_room(&asked_for(&["S", "T"]), 3));
        gatherings.end(&inbox);
        assert!(gatherings.have_room(&asked_for(&["S", "T"]), 3));
    }
}
