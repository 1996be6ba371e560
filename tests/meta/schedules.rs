//! Streams and consumers that come and go and are changed, while servers do come and go: whatever happens,
//! all servers end with what is assigned, open and on disk, and with nothing else; replicas of a stream are
//! the same and have what was acknowledged, and a consumer knows all that it was said to have delivered.

use std::collections::{BTreeMap, BTreeSet};

use jetwake::event::{ConsumerAction, Request};
use jetwake::ids::{RequestId, Sequence};
use jetwake::internals::Random;
use jetwake::time::Duration;
use jetwake::wire::GoTime;

use crate::rig::{META, Servers, api, published, stream_config};

const NAMES: [&str; 4] = ["A", "B", "C", "D"];

/// The requests for one stream, in order, and its known state.
#[derive(Debug, Default)]
struct History {
    /// The last request that came true, and whether it was a creation.
    last: Option<bool>,
    /// Requests with an unknown outcome.
    open: Vec<(RequestId, bool)>,
    /// Whether an end stayed unknown since the last that is known.
    unknown: bool,
}

/// A stream or its consumer, and when that was created.
type Made = (&'static str, GoTime);

struct Play {
    servers: Servers,
    random: Random,
    down: BTreeSet<usize>,
    cut_off: Option<usize>,
    histories: BTreeMap<&'static str, History>,
    /// The last message that was delivered by any consumer.
    sequence: u64,
    /// Deliveries whose outcome is not known yet.
    steps: Vec<(RequestId, Made, u64)>,
    /// The last message that each consumer said it has delivered.
    delivered: BTreeMap<Made, u64>,
    /// Messages whose acknowledgement is still to come.
    published: Vec<(RequestId, Made)>,
    /// The last message of each stream that was acknowledged.
    acknowledged: BTreeMap<Made, u64>,
    disks_lost: usize,
}

impl Play {
    fn new(seed: u64) -> Self {
        // Three have every stream of three replicas; of five some have to be chosen.
        let count = if seed.is_multiple_of(3) { 5 } else { 3 };
        Self {
            servers: Servers::led(count),
            random: Random::new(seed),
            down: BTreeSet::new(),
            cut_off: None,
            histories: NAMES.map(|name| (name, History::default())).into(),
            sequence: 0,
            steps: Vec::new(),
            delivered: BTreeMap::new(),
            published: Vec::new(),
            acknowledged: BTreeMap::new(),
            disks_lost: 0,
        }
    }

    fn step(&mut self) {
        let name = NAMES[self.random.below(NAMES.len())];
        let at = self.random.below(self.servers.count());
        match self.random.below(20) {
            0..=3 => {
                let replicas = [1, 3][self.random.below(2)];
                let body = stream_config(name, replicas, "");
                self.ask(name, true, &format!("STREAM.CREATE.{name}"), &body);
            }
            4 | 5 => self.ask(name, false, &format!("STREAM.DELETE.{name}"), ""),
            6 => {
                let replicas = [0, 1, 3][self.random.below(3)];
                let body = format!(
                    r#"{{"stream_name":"{name}","config":{{"durable_name":"d","num_replicas":{replicas}}}}}"#
                );
                self.request(&format!("CONSUMER.CREATE.{name}.d"), &body);
            }
            7 => {
                self.request(&format!("CONSUMER.DELETE.{name}.d"), "");
            }
            8 if self.all_well() => {
                let may_be_lost = self.others_have_all_of(at);
                self.servers.stop(at);
                self.down.insert(at);
                if may_be_lost {
                    self.disks_lost += 1;
                    self.servers.lose_disk(at);
                }
            }
            9 => self.start_all(),
            10 if !self.down.contains(&at) => {
                self.servers.snapshot_meta([at]);
            }
            12 if self.random.below(3) == 0 => self.servers.loses_catchups = true,
            12 if self.all_well() => {
                self.servers.cut_off(at, true);
                self.cut_off = Some(at);
            }
            13 => self.let_back(),
            14 | 15 => self.deliver(name),
            16 | 17 => self.publish(name),
            18 | 19 => self.update(name),
            // The power goes everywhere.
            11 if self.random.below(4) == 0 => {
                self.servers.stop_each(0..self.servers.count());
                self.down.extend(0..self.servers.count());
                self.start_all();
            }
            _ => {}
        }
        let pause = Duration::ZERO..Duration::from_secs([0, 1, 20][self.random.below(3)]);
        let pause = self.random.duration(pause);
        self.servers.wait(pause);
        self.hear();
        self.hear_steps();
        self.hear_acknowledgements();
    }

    fn all_well(&self) -> bool {
        self.down.is_empty() && self.cut_off.is_none()
    }

    /// Whether losing a server's disk loses nothing: all replicas are current, and no data is only
    /// on this server or being moved.
    fn others_have_all_of(&self, at: usize) -> bool {
        let Some(leader) = self.servers.leader() else { return false };
        let me = self.servers.peer(at);
        let streams = NAMES.iter().filter_map(|name| {
            let consumer = self.servers.assigned_consumer(leader, name, "d");
            let stream = self.servers.assigned(leader, name)?;
            Some(consumer.map(|consumer| consumer.group).into_iter().chain([stream.group]))
        });
        let mut here = streams.flatten().filter(|group| group.may_be_on(me));
        let safe = here.all(|group| group.peers.len() == 3 && group.let_go.peers.is_empty());
        safe && self.servers.all_healthy()
    }

    fn let_back(&mut self) {
        self.servers.loses_catchups = false;
        if let Some(at) = self.cut_off.take() {
            self.servers.cut_off(at, false);
        }
    }

    fn start_all(&mut self) {
        self.servers.start_each(std::mem::take(&mut self.down));
    }

    /// Delivers the next message of a consumer. The answer is collected later.
    fn deliver(&mut self, name: &'static str) {
        self.sequence += 1;
        let Some(at) = self.servers.consumer_leader(name, "d") else { return };
        let group = self.servers.consumer_group(at, name, "d").expect("a replica");
        let Some(consumer) = self.servers.assigned_consumer(at, name, "d") else { return };
        let action = ConsumerAction::Deliver { sequence: Sequence::new(self.sequence) };
        let id = self.servers.ask(at, group, Request::Consumer(action));
        self.steps.push((id, (name, consumer.created), self.sequence));
    }

    /// Publishes some messages. The answers are collected later.
    fn publish(&mut self, name: &'static str) {
        let Some(leads) = self.servers.stream_leader(name) else { return };
        let group = self.servers.group(leads, name).expect("it leads it");
        let Some(stream) = self.servers.assigned(leads, name) else { return };
        for number in 0..self.random.below(6) {
            let message = published(&format!("{name}.{}", number % 2), "x");
            let id = self.servers.ask(leads, group, message);
            self.published.push((id, (name, stream.created)));
        }
        if self.random.below(3) == 0 {
            // New replicas then have to fetch the messages.
            self.servers.ask(leads, group, Request::Snapshot);
        }
    }

    /// Other bounds and replicas of a stream that may be there.
    fn update(&mut self, name: &str) {
        let Some(leader) = self.servers.leader() else { return };
        let Some(stream) = self.servers.assigned(leader, name) else { return };
        let mut config = stream.config;
        let mut bound = || [-1, 1, 2, 4, 8][self.random.below(5)];
        (config.max_msgs, config.max_msgs_per_subject) = (bound(), bound());
        config.max_age = bound().max(0) * 1_000_000_000;
        config.num_replicas = [1, 3, self.servers.count() as i64][self.random.below(3)];
        let payload = String::from_utf8(config.to_bytes().to_vec()).expect("JSON is text");
        self.request(&format!("STREAM.UPDATE.{name}"), &payload);
    }

    fn request(&mut self, subject: &str, payload: &str) -> Option<RequestId> {
        let leader = self.servers.leader()?;
        Some(self.servers.ask(leader, META, api(subject, payload)))
    }

    fn ask(&mut self, name: &'static str, creates: bool, subject: &str, payload: &str) {
        if let Some(id) = self.request(subject, payload) {
            self.histories.entry(name).or_default().open.push((id, creates));
        }
    }

    fn hear_steps(&mut self) {
        for (id, consumer, sequence) in std::mem::take(&mut self.steps) {
            match self.servers.answer(id) {
                Some(answer) if answer["stream_seq"] == sequence => {
                    let last = self.delivered.entry(consumer).or_default();
                    *last = sequence.max(*last);
                }
                Some(_) => {}
                None => self.steps.push((id, consumer, sequence)),
            }
        }
    }

    fn hear_acknowledgements(&mut self) {
        for (id, stream) in std::mem::take(&mut self.published) {
            match self.servers.answer(id) {
                Some(answer) => {
                    let last = self.acknowledged.entry(stream).or_default();
                    *last = answer["seq"].as_u64().unwrap_or(0).max(*last);
                }
                None => self.published.push((id, stream)),
            }
        }
    }

    fn check_delivered(&mut self, seed: u64) {
        for ((name, created), sequence) in std::mem::take(&mut self.delivered) {
            let leader = self.servers.meta_leader();
            let there = self.servers.assigned_consumer(leader, name, "d");
            if there.is_some_and(|there| there.created == created) {
                let info = self.servers.consumer_info(name, "d");
                let knows = info["delivered"]["stream_seq"].as_u64();
                assert!(knows >= Some(sequence), "seed {seed}: {sequence} of {name}: {info}");
            }
        }
    }

    /// Collects the answers to clients. The requests of one stream complete in order.
    fn hear(&mut self) {
        for history in self.histories.values_mut() {
            for (id, creates) in std::mem::take(&mut history.open) {
                let Some(answer) = self.servers.answer(id) else {
                    history.open.push((id, creates));
                    continue;
                };
                match answer["error"]["err_code"].as_u64() {
                    None => (history.last, history.unknown) = (Some(creates), false),
                    // Whether it was committed is not known.
                    Some(10008) => history.unknown = true,
                    Some(_) => {}
                }
            }
        }
    }

    fn check(&mut self, seed: u64) {
        self.start_all();
        self.let_back();
        self.servers.wait(Duration::from_secs(60));
        self.hear();
        self.hear_steps();
        self.hear_acknowledgements();
        self.check_delivered(seed);
        assert_eq!(self.servers.complaints, [""; 0], "seed {seed}");
        let names = self.servers.api("STREAM.NAMES", "");
        let names: Vec<String> = serde_json::from_value(names["streams"].clone()).expect("a list");
        for (name, history) in &self.histories {
            // A crashed server never answers its waiting clients.
            let known = !history.unknown && history.open.is_empty();
            if let Some(created) = history.last.filter(|_| known) {
                let there = names.iter().any(|there| there == name);
                assert_eq!(there, created, "seed {seed}: {name}, of which all is known");
            }
        }
        for name in &names {
            let infos =
                self.servers.hosts(name).into_iter().map(|at| self.servers.stream_info(at, name));
            let infos: Vec<_> =
                infos.map(|info| (info["state"].clone(), info["config"].clone())).collect();
            assert!(infos.windows(2).all(|two| two[0] == two[1]), "seed {seed}: {name}: {infos:?}");
            let (state, config) = infos.first().expect("it runs somewhere");
            let most = config["max_msgs"].as_u64().unwrap_or(u64::MAX);
            assert!(state["messages"].as_u64() <= Some(most), "seed {seed}: {name}: {infos:?}");
            let leader = self.servers.meta_leader();
            let created = self.servers.assigned(leader, name).expect("it is there").created;
            let made = self.acknowledged.iter().find(|(made, _)| **made == (&**name, created));
            let last = made.map_or(0, |(_, last)| *last);
            assert!(state["last_seq"].as_u64() >= Some(last), "seed {seed}: {last} of {infos:?}");
        }
        let snapshot = self.servers.meta_snapshot();
        self.servers.wait(Duration::from_secs(1));
        assert_eq!(snapshot.streams.len(), names.len());
        let groups = snapshot.streams.iter().flat_map(|stream| {
            stream.consumers.iter().map(|consumer| &consumer.group).chain([&stream.stream.group])
        });
        for at in 0..self.servers.count() {
            let here = groups.clone().filter(|group| group.peers.contains(&self.servers.peer(at)));
            let mut expected: Vec<String> = here.map(|group| group.name.clone()).collect();
            expected.sort();
            assert_eq!(self.servers.on_disk(at), expected, "seed {seed}: the disk of {at}");
            assert_eq!(self.servers.open_groups(at), expected, "seed {seed}: open on {at}");
            assert!(self.servers.healthy(at), "seed {seed}: {at}");
        }
    }
}

/// Fails if a removal is forgotten, assigned data is erased, or an answer to a client does not
/// hold.
#[test]
fn all_servers_end_with_what_is_assigned_and_nothing_else() {
    let mut disks_lost = 0;
    for seed in 1..=60 {
        let mut play = Play::new(seed);
        for _ in 0..60 {
            play.step();
        }
        play.check(seed);
        disks_lost += play.disks_lost;
    }
    assert!(disks_lost > 20, "{disks_lost} disks were lost");
}
