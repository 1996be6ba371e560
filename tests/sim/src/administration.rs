//! A client that creates, updates and deletes streams, consumers and a plain group through the meta group, and
//! tracks which of them must exist.

use std::collections::BTreeMap;

use bytes::Bytes;
use jetwake::event::{GroupChange, GroupPlacement, Request, Routed};
use jetwake::internals::cluster::{Assignments, StreamKey};
use jetwake::wire::{Placement, StorageType, StreamConfig};

use crate::dice::{Dice, PerMillion};
use crate::network::Machine;

/// The names of the streams. Each has the subjects that start with its name.
pub(crate) const NAMES: [&str; 3] = ["a", "b", "c"];
/// The name that is a plain group's in some runs, and that group's kind.
const PLAIN: &str = "c";
pub(crate) const KIND: &str = "sim";
/// The name of the consumer that each stream may have.
const CONSUMER: &str = "d";
/// The client info in every request.
const CLIENT: &[u8] = br#"{"acc":"$G","cluster":"C"}"#;
const ACCOUNT: &str = "$G";
const DAY: i64 = 24 * 3600 * 1_000_000_000;

/// The behaviour of an administrator.
#[derive(Clone, Copy, Debug)]
pub struct AdministrationPlan {
    /// The number of machines in the cluster.
    pub machines: usize,
    /// The chance that a request for an existing stream deletes it.
    pub removes: PerMillion,
    /// The chance that a request concerns the stream's consumer.
    pub consumers: PerMillion,
    /// Whether updates change the number and placement of replicas. Otherwise each stream keeps up
    /// to three, so that a falsified replica is never the only one.
    pub resizes: bool,
}

/// The effect of a successful request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    Creates,
    Changes,
    Removes,
    CreatesConsumer,
    RemovesConsumer,
}

#[derive(Clone, Debug)]
struct ApiRequest {
    stream: &'static str,
    effect: Effect,
    subject: String,
    payload: Bytes,
    /// The change, if the request concerns the plain group.
    change: Option<GroupChange>,
}

/// The outcome of a request, according to its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Granted,
    Refused,
    Unknown,
}

/// Whether a stream and its consumer exist, if that is known.
#[derive(Clone, Copy, Debug)]
struct Known {
    stream: Option<bool>,
    consumer: Option<bool>,
    /// Whether a request for them is outstanding.
    waits: bool,
}

/// The requests to a meta group, and the state that follows from the responses.
#[derive(Clone, Debug)]
pub struct Administration {
    requests: Vec<ApiRequest>,
    known: BTreeMap<&'static str, Known>,
    /// Whether [`PLAIN`] names a plain group.
    pub(crate) has_plain: bool,
    /// The streams in memory, and those whose consumers are.
    streams_in_memory: Vec<&'static str>,
    consumers_in_memory: Vec<&'static str>,
    /// Whether a creation or deletion of that group may still be on its way to the leader.
    has_stray: bool,
}

impl Default for Administration {
    fn default() -> Self {
        let nothing = Known { stream: Some(false), consumer: Some(false), waits: false };
        let known = NAMES.into_iter().map(|name| (name, nothing)).collect();
        Self {
            requests: Vec::new(),
            known,
            has_plain: false,
            streams_in_memory: Vec::new(),
            consumers_in_memory: Vec::new(),
            has_stray: false,
        }
    }
}

impl Administration {
    /// Draws the streams and consumers that are created in memory.
    pub(crate) fn use_memory(&mut self, dice: &mut Dice) {
        let mut some = |share| NAMES.into_iter().filter(|_| dice.chance(share)).collect();
        (self.streams_in_memory, self.consumers_in_memory) = (some(400_000), some(300_000));
    }

    /// Draws a request, and returns its number. Returns `None` if the chosen stream has one
    /// outstanding.
    pub fn next_wish(&mut self, plan: &AdministrationPlan, dice: &mut Dice) -> Option<usize> {
        let stream = NAMES[dice.place(NAMES.len())];
        let known = self.known.get_mut(stream).filter(|known| !known.waits)?;
        known.waits = true;
        let is_plain = self.has_plain && stream == PLAIN;
        let effect = match (known.stream, known.consumer) {
            (Some(true), _) if dice.chance(plan.removes) => Effect::Removes,
            (Some(true), there) if !is_plain && dice.chance(plan.consumers) => {
                let removes = there == Some(true) && dice.chance(300_000);
                if removes { Effect::RemovesConsumer } else { Effect::CreatesConsumer }
            }
            (Some(true), _) => Effect::Changes,
            _ => Effect::Creates,
        };
        // Few clusters have room for the most replicas, so those get a double share.
        let most = plan.machines.min(5);
        let replicas = most.min(1 + dice.place(most + 1));
        let storage = if self.streams_in_memory.contains(&stream) {
            StorageType::Memory
        } else {
            StorageType::File
        };
        let in_memory = self.consumers_in_memory.contains(&stream);
        let (subject, payload) = match effect {
            Effect::Creates => (
                format!("STREAM.CREATE.{stream}"),
                stream_config(stream, replicas, storage, plan, dice),
            ),
            Effect::Changes => (
                format!("STREAM.UPDATE.{stream}"),
                stream_config(stream, replicas, storage, plan, dice),
            ),
            Effect::Removes => (format!("STREAM.DELETE.{stream}"), Bytes::new()),
            Effect::CreatesConsumer => {
                let replicas = [0, 0, replicas][dice.place(3)];
                let config = format!(
                    r#"{{"stream_name":"{stream}","config":{{"durable_name":"{CONSUMER}","ack_policy":"explicit","mem_storage":{in_memory},"num_replicas":{replicas}}}}}"#
                );
                (format!("CONSUMER.CREATE.{stream}.{CONSUMER}"), config.into())
            }
            Effect::RemovesConsumer => {
                (format!("CONSUMER.DELETE.{stream}.{CONSUMER}"), Bytes::new())
            }
        };
        let placement = GroupPlacement::replicas(replicas as u8);
        let change = is_plain.then(|| match effect {
            Effect::Creates => GroupChange::Create(placement),
            Effect::Removes => GroupChange::Delete,
            _ if dice.chance(500_000) => GroupChange::Update(placement),
            _ if dice.chance(300_000) => GroupChange::CancelMove,
            _ => GroupChange::MoveOff(Machine(dice.place(plan.machines)).to_string()),
        });
        self.requests.push(ApiRequest { stream, effect, subject, payload, change });
        Some(self.requests.len() - 1)
    }

    pub fn request(&self, number: usize) -> Request {
        let ApiRequest { subject, payload, change, .. } = &self.requests[number];
        if let Some(change) = change.clone() {
            return Request::Routed(Routed::Manage {
                kind: KIND.into(),
                name: PLAIN.into(),
                change,
            });
        }
        Request::Api {
            client: Bytes::from_static(CLIENT),
            subject: format!("$JS.API.{subject}").into(),
            payload: payload.clone(),
        }
    }

    /// Records a response or a timeout, and returns the state that it reaches.
    pub fn hear(&mut self, number: usize, outcome: Outcome) -> &'static str {
        let ApiRequest { stream, effect, change, .. } = &self.requests[number];
        self.has_stray |=
            change.is_some() && outcome == Outcome::Unknown && *effect != Effect::Changes;
        let Some(known) = self.known.get_mut(stream) else { return "API requests refused" };
        known.waits = false;
        match (outcome, effect) {
            (Outcome::Refused, _) => return "API requests refused",
            (Outcome::Unknown, Effect::Changes) => {}
            (Outcome::Unknown, Effect::CreatesConsumer | Effect::RemovesConsumer) => {
                known.consumer = None;
            }
            (Outcome::Unknown, _) => (known.stream, known.consumer) = (None, None),
            (_, Effect::Creates) => {
                known.stream = Some(true);
                return "streams created";
            }
            (_, Effect::Changes) => return "streams changed",
            (_, Effect::Removes) => {
                (known.stream, known.consumer) = (Some(false), Some(false));
                return "streams removed";
            }
            (_, Effect::CreatesConsumer) => {
                known.consumer = Some(true);
                return "consumers created or changed";
            }
            (_, Effect::RemovesConsumer) => {
                known.consumer = Some(false);
                return "consumers removed";
            }
        }
        "API requests without a response"
    }

    /// Checks that every created stream and consumer is assigned, and no deleted one.
    pub fn check(&self, assigned: &Assignments) -> Result<(), String> {
        for (name, known) in &self.known {
            let mut key = StreamKey { account: ACCOUNT.into(), name: (*name).into() };
            if self.has_plain && *name == PLAIN {
                if self.has_stray {
                    continue;
                }
                let account = jetwake::internals::GROUPS_ACCOUNT.into();
                key = StreamKey { account, name: format!("{KIND}/{PLAIN}") };
            }
            let stream = assigned.stream(&key);
            let consumer = stream.and_then(|stream| stream.consumer(CONSUMER));
            for (what, known, there) in [
                ("stream", known.stream, stream.is_some()),
                ("consumer of stream", known.consumer, consumer.is_some()),
            ] {
                if known.is_some_and(|known| known != there) {
                    let there = if there { "is there, and was removed" } else { "is lost" };
                    return Err(format!("the {what} {name} {there}"));
                }
            }
        }
        Ok(())
    }
}

fn stream_config(
    name: &str,
    replicas: usize,
    storage: StorageType,
    plan: &AdministrationPlan,
    dice: &mut Dice,
) -> Bytes {
    let mut bound = |bounds: [i64; 4]| bounds[dice.place(4)];
    let mut config = StreamConfig::new(name, [format!("{name}.*")]);
    config.max_msgs = bound([-1, -1, 10, 200]);
    config.max_msgs_per_subject = bound([-1, -1, 1, 20]);
    config.duplicate_window = DAY;
    config.storage = storage;
    config.num_replicas = replicas as i64;
    // A changed placement moves the stream.
    let clusters = [None, None, Some(""), Some("C")];
    config.placement = clusters[dice.place(4)]
        .map(|cluster| Placement { cluster: cluster.into(), ..Placement::default() });
    if !plan.resizes {
        (config.num_replicas, config.placement) = (plan.machines.min(3) as i64, None);
    }
    config.to_bytes()
}

#[cfg(test)]
mod tests {
    use jetwake::wire::{ClientInfo, StreamAssignment};

    use super::*;

    fn asked(effect: Effect) -> Administration {
        let mut all = Administration::default();
        let (subject, payload) = (String::new(), Bytes::new());
        all.requests.push(ApiRequest { stream: "a", effect, subject, payload, change: None });
        all
    }

    #[test]
    fn finds_lost_and_undeleted_streams() {
        let nothing = Assignments::default();
        let mut there = Assignments::default();
        let client = ClientInfo { account: ACCOUNT.into(), ..ClientInfo::default() };
        there.assign_stream(StreamAssignment {
            client: Some(client),
            config: StreamConfig::new("a", []),
            ..StreamAssignment::default()
        });
        let mut all = asked(Effect::Creates);
        assert_eq!(all.check(&nothing), Ok(()));
        assert!(all.check(&there).unwrap_err().contains("a is there, and was removed"));
        all.hear(0, Outcome::Granted);
        assert_eq!(all.check(&there), Ok(()));
        assert!(all.check(&nothing).unwrap_err().contains("the stream a is lost"));
        all.hear(0, Outcome::Unknown);
        assert_eq!((all.check(&there), all.check(&nothing)), (Ok(()), Ok(())));
    }

    #[test]
    fn a_stream_has_one_outstanding_request_at_most() {
        let plan =
            AdministrationPlan { machines: 3, removes: 100_000, consumers: 300_000, resizes: true };
        let (mut all, mut dice) = (Administration::default(), Dice::new(1));
        let mut open = BTreeMap::new();
        for _ in 0..1_000 {
            let Some(number) = all.next_wish(&plan, &mut dice) else {
                assert!(!open.is_empty());
                for number in open.into_values() {
                    all.hear(number, Outcome::Granted);
                }
                open = BTreeMap::new();
                continue;
            };
            assert_eq!(open.insert(all.requests[number].stream, number), None);
        }
    }
}
