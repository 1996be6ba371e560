//! Scatter-gather of stream and consumer info from the servers that host them.
//!
//! Invariant: only a replica of a stream or consumer reports its state. If none responds in time, a
//! list response names it as missing, and a single info request fails as unavailable.
//!
//! Upstream: `jsClusteredStreamListRequest` and `jsClusteredConsumerListRequest` in
//! `server/jetstream_cluster.go`. In nats-server a single info request goes directly to the leader
//! of the stream or consumer.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::cluster::alternates::stream_alternates;
use crate::cluster::assignments::{Assignments, StreamKey};
use crate::cluster::info_request::{consumer_info_subject, info_subject};
use crate::cluster::levels::add_version;
use crate::ids::RequestId;
use crate::internal::sorted::SortedMap;
use crate::limits::Limits;
use crate::subject::Subject;
use crate::time::{Duration, Time};
use crate::wire::{
    ApiError, ClientInfo, ConsumerInfo, ConsumerInfoResponse, ConsumerList, Page, ResponseType,
    StreamInfo, StreamInfoResponse, StreamList, Untold, WireError,
};

/// The time that servers have to respond (the same as in nats-server).
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(4);
/// The interval at which unanswered requests are resent: a leader may have been elected since.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// One client's info or list request, and the responses collected for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Fanout {
    /// The client's request.
    pub request: RequestId,
    /// The client.
    pub client: ClientInfo,
    /// The response type.
    pub kind: ResponseType,
    /// The requested page of a list.
    pub page: Page,
    /// The streams or consumers already known to be missing or offline.
    pub untold: Untold,
    /// The responses so far.
    pub told: Told,
}

/// The info received so far for each stream or consumer, by name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Told {
    /// Stream info.
    Streams(SortedMap<String, Option<Box<StreamInfo>>>),
    /// A stream name, and the info of its consumers.
    Consumers(String, SortedMap<String, Option<Box<ConsumerInfo>>>),
}

impl Told {
    fn len(&self) -> usize {
        match self {
            Self::Streams(responses) => responses.len(),
            Self::Consumers(_, responses) => responses.len(),
        }
    }

    /// Records a response. Unrequested and duplicate responses are ignored.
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

impl Fanout {
    /// The info subjects of the streams or consumers that have not responded yet.
    pub(crate) fn subjects(&self) -> Vec<Subject> {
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

    /// Whether every response has arrived.
    pub(crate) fn is_complete(&self) -> bool {
        match &self.told {
            Told::Streams(responses) => unanswered(responses).next().is_none(),
            Told::Consumers(_, responses) => unanswered(responses).next().is_none(),
        }
    }

    /// Builds the client's response from the info collected.
    pub(crate) fn answer(self, assignments: &Assignments) -> Result<Bytes, ApiError> {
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
                    return Ok(StreamList { response_type: kind, page, streams, untold }.to_bytes());
                }
                let Some(mut info) = streams.pop() else {
                    let why = if removed {
                        ApiError::STREAM_NOT_FOUND
                    } else {
                        ApiError::CLUSTER_NOT_AVAIL
                    };
                    return Err(why);
                };
                add_version(&mut info.config.metadata);
                info.alternates =
                    stream_alternates(assignments, &client, &info.config.name, &info.domain);
                Ok(StreamInfoResponse::info(kind, *info).to_bytes())
            }
            Told::Consumers(stream, responses) => {
                let assigned = assignments.stream(&key(&stream));
                let gone = |name: &str| assigned.is_none_or(|one| one.consumer(name).is_none());
                let removed = responses.keys().all(|name| gone(name));
                let mut consumers = known(responses, &mut untold, gone);
                if kind == ResponseType::ConsumerList {
                    return Ok(
                        ConsumerList { response_type: kind, page, consumers, untold }.to_bytes()
                    );
                }
                let Some(mut info) = consumers.pop() else {
                    let why = if removed {
                        ApiError::CONSUMER_NOT_FOUND
                    } else {
                        ApiError::CLUSTER_NOT_AVAIL
                    };
                    return Err(why);
                };
                if let Some(config) = &mut info.config {
                    add_version(&mut config.metadata);
                }
                Ok(ConsumerInfoResponse::info(kind, *info).to_bytes())
            }
        }
    }
}

/// The names that have no response yet.
fn unanswered<T>(responses: &SortedMap<String, Option<T>>) -> impl Iterator<Item = &str> {
    responses.iter().filter(|(_, info)| info.is_none()).map(|(name, _)| name.as_str())
}

/// Returns the info received. Adds the other names to `untold` as missing, unless they have been
/// deleted in the meantime.
fn known<T>(
    responses: SortedMap<String, Option<T>>,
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

/// All scatter-gather requests in progress, by reply inbox.
#[derive(Debug, Default)]
pub(crate) struct Fanouts {
    open: SortedMap<Subject, (Time, Fanout)>,
    /// The total number of streams and consumers that they cover.
    assets: usize,
    /// The time of the next retry and timeout check.
    next: Option<Time>,
}

impl Fanouts {
    /// Whether another request fits, if all together may cover at most `max_assets` streams and
    /// consumers. A request always fits if nothing else is pending.
    pub(crate) fn have_capacity(&self, fanout: &Fanout, max_assets: usize) -> bool {
        self.assets == 0 || self.assets + fanout.told.len() <= max_assets
    }

    /// Starts tracking a request whose responses will arrive at `inbox`.
    pub(crate) fn begin(&mut self, now: Time, inbox: Subject, fanout: Fanout) {
        self.assets += fanout.told.len();
        self.next = self.next.or(Some(now + RETRY_INTERVAL));
        self.open.insert(inbox, (now + RESPONSE_TIMEOUT, fanout));
    }

    /// Whether responses are expected at `inbox`.
    pub(crate) fn await_at(&self, inbox: &Subject) -> bool {
        self.open.contains_key(inbox)
    }

    /// Records a server's response, and returns whether the request is now complete.
    ///
    /// # Errors
    /// The response cannot be decoded.
    pub(crate) fn hear(
        &mut self,
        inbox: &Subject,
        payload: &Bytes,
        limits: &Limits,
    ) -> Result<bool, WireError> {
        let Some((_, fanout)) = self.open.get_mut(inbox) else { return Ok(false) };
        fanout.told.record(payload, limits)?;
        Ok(fanout.is_complete())
    }

    /// If a retry is due, returns the inboxes whose requests have timed out. The caller ends those
    /// and resends the others.
    pub(crate) fn overdue(&mut self, now: Time) -> Option<Vec<Subject>> {
        self.next.filter(|next| *next <= now)?;
        self.next = Some(now + RETRY_INTERVAL);
        let over = self.open.iter().filter(|(_, (until, _))| *until <= now);
        Some(over.map(|(inbox, _)| inbox.clone()).collect())
    }

    /// Stops tracking the request at `inbox`, and returns it.
    pub(crate) fn end(&mut self, inbox: &Subject) -> Option<Fanout> {
        let (_, fanout) = self.open.remove(inbox)?;
        self.assets -= fanout.told.len();
        self.next = self.next.filter(|_| !self.open.is_empty());
        Some(fanout)
    }

    /// The requests in progress.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Subject, &Fanout)> {
        self.open.iter().map(|(inbox, (_, fanout))| (inbox, fanout))
    }

    /// The time of the next retry and timeout check.
    pub(crate) const fn deadline(&self) -> Option<Time> {
        self.next
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::StreamConfig;

    fn asked_for(names: &[&str]) -> Fanout {
        Fanout {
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
        let mut fanouts = Fanouts::default();
        fanouts.begin(begun, inbox.clone(), asked_for(&["S", "T"]));
        let mut hear = |payload| fanouts.hear(&inbox, &payload, &limits);
        assert!(!hear(info("S", 1)).expect("it is one"));
        // The second answer, and one to another question, say nothing.
        assert!(!hear(info("S", 2)).expect("it is one"));
        assert!(!hear(info("U", 3)).expect("it is one"));
        assert!(hear(Bytes::from_static(b"{")).is_err());
        for half in 1..8 {
            let now = begun + RETRY_INTERVAL * half;
            assert_eq!(fanouts.deadline(), Some(now));
            assert_eq!(fanouts.overdue(now), Some(Vec::new()));
            assert_eq!(fanouts.overdue(now), None);
            let asked: Vec<_> = fanouts.iter().flat_map(|(_, one)| one.subjects()).collect();
            assert_eq!(asked, [info_subject("A", "T")]);
        }
        assert_eq!(fanouts.overdue(begun + RESPONSE_TIMEOUT), Some(alloc::vec![inbox.clone()]));
        let answer = fanouts.end(&inbox).expect("it is open").answer(&Assignments::default());
        let answer: serde_json::Value =
            serde_json::from_slice(&answer.expect("a list")).expect("it is JSON");
        assert_eq!(answer["streams"][0]["state"]["messages"], 1);
        assert!(answer["missing"].is_null(), "nobody has it assigned any more");
        assert_eq!(fanouts.deadline(), None);
    }

    #[test]
    fn clients_together_wait_for_so_many_streams_and_no_more() {
        let mut fanouts = Fanouts::default();
        let inbox = Subject::from_static("here");
        fanouts.begin(Time::ZERO, inbox.clone(), asked_for(&["S", "T"]));
        assert!(fanouts.have_capacity(&asked_for(&["S"]), 3));
        assert!(!fanouts.have_capacity(&asked_for(&["S", "T"]), 3));
        fanouts.end(&inbox);
        assert!(fanouts.have_capacity(&asked_for(&["S", "T"]), 3));
    }
}
