//! A node's windows on a distant network, and its memory with and without a budget.

use jetwake::command::Role;
use jetwake::config::MetaConfig;
use jetwake::event::ClientEvent;
use jetwake::ids::{ByteCount, RequestId};
use jetwake::status::{Catchup, MemoryUse};
use jetwake::time::Duration;
use jetwake::wire::StreamConfig;
use jetwake::{Answer, Event, GroupId, GroupKind, Request};
use jetwake_sim::Dice;
use serde_json::{Value, json};

use crate::cluster::{Cluster, Hooks};
use crate::rig::{self, api};

const MIB: u64 = 1 << 20;
const SECOND: Duration = Duration::from_secs(1);
const FIRST: GroupId = GroupId(0);
/// The size of each message.
const PAYLOAD: usize = 16 << 10;

#[derive(Default)]
struct World {
    latency: Duration,
    /// The most that any server has held, besides its streams in memory.
    peak: u64,
    was_short: bool,
}

type Servers = Cluster<World>;

impl Hooks for World {
    const BATCHES: bool = true;

    fn before_poll(servers: &mut Servers, at: usize) {
        let MemoryUse { logs, buffers, catchups, is_short, .. } = MemoryUse::of(servers.node(at));
        servers.peak = servers.peak.max(logs.get() + buffers.get() + catchups.get());
        servers.was_short |= is_short;
    }

    fn route(servers: &mut Servers, from: usize, to: usize, event: Event) {
        servers.queue_after(if from == to { Duration::ZERO } else { servers.latency }, to, event);
    }
}

impl Servers {
    fn start(count: usize, groups: Vec<GroupKind>, budget: Option<u64>) -> Self {
        let named = groups.into_iter().enumerate().map(|(number, it)| (format!("G{number}"), it));
        let mut servers = Self::stopped(count, named);
        for at in 0..count {
            let setup = &mut servers.servers[at].setup;
            setup.memory_budget = budget.map(ByteCount::new);
            setup.options.server.get_or_insert_default().memory = ByteCount::new(1 << 40);
            servers.start_empty(at);
        }
        servers.wait(SECOND * 30);
        servers
    }

    fn with_streams(count: usize, budget: Option<u64>) -> Self {
        let stream = |name: String| GroupKind::Stream(StreamConfig::new(&name, [name.clone()]));
        Self::start(3, (0..count).map(|number| stream(format!("S{number}"))).collect(), budget)
    }

    /// Returns servers with a stream in memory, and its leader and group.
    fn with_memory_stream(
        count: usize,
        max_msgs: i64,
        budget: Option<u64>,
    ) -> (Self, usize, GroupId) {
        let mut servers = Self::start(count, vec![meta()], budget);
        let config = json!({ "name": "S0", "storage": "memory", "num_replicas": count, "max_msgs": max_msgs });
        servers.ask(servers.leader(FIRST), FIRST, api("STREAM.CREATE.S0", &config.to_string()));
        servers.wait(SECOND * 10);
        let group = servers.node(0).assigned_stream(&crate::key("S0")).unwrap();
        let leader = servers.leader(group);
        (servers, leader, group)
    }

    fn leader(&self, group: GroupId) -> usize {
        let role = |at: usize| self.servers[at].node.as_ref()?.status(group)?.role;
        (0..self.count()).find(|at| role(*at) == Some(Role::Leader)).expect("a leader")
    }

    /// Publishes to the configured stream with this number, or the only assigned one.
    fn publish(&mut self, group: GroupId, number: u32, bytes: u64) -> Vec<RequestId> {
        // The stream would compress a regular payload.
        let mut dice = Dice::new(1);
        let payload = (0..PAYLOAD).map(|_| dice.below(256) as u8).collect();
        let request =
            Request::Publish { subject: format!("S{number}").into(), header: "".into(), payload };
        let leader = self.leader(group);
        (0..bytes / PAYLOAD as u64)
            .map(|_| self.queue_request(leader, group, request.clone()))
            .collect()
    }

    fn is_stored(&self, id: &RequestId) -> bool {
        let Some(Answer::Json(json)) = self.answers.get(id) else { return false };
        serde_json::from_slice::<Value>(json).unwrap()["seq"].as_u64() > Some(0)
    }

    /// The round trips until a condition holds.
    fn round_trips(&mut self, holds: impl Fn(&Self) -> bool) -> u32 {
        let began = self.now;
        while !holds(self) {
            assert!(self.now.since(began) < SECOND * 120, "no progress");
            self.wait(self.latency);
        }
        self.now.since(began).div_duration_f64(self.latency * 2).ceil() as u32
    }

    fn is_level(&self, group: GroupId) -> bool {
        (1..self.count()).all(|at| self.node(at).applied(group) == self.node(0).applied(group))
    }
}

fn meta() -> GroupKind {
    GroupKind::Meta(MetaConfig { cluster: "C".into(), ..MetaConfig::default() })
}

#[test]
fn windows_grow_with_the_round_trip() {
    for millis in [15, 200] {
        let mut servers = Servers::with_streams(1, None);
        servers.latency = Duration::from_millis(millis);
        let late = (servers.leader(FIRST) + 1) % 3;
        servers.kill(late);
        let publishes = [0, 1].map(|_| {
            let ids = servers.publish(FIRST, 0, 16 * MIB);
            servers.round_trips(|it| ids.last().is_some_and(|id| it.is_stored(id)))
        });
        servers.create_node(late);
        servers.open_disk(late);
        servers.round_trips(|it| it.node(late).status(FIRST).unwrap().catchup != Catchup::None);
        let catchup = servers.round_trips(|it| it.is_level(FIRST));
        println!(
            "{millis} ms each way: 16 MiB take {publishes:?} round trips, and a catchup of 32 MiB {catchup}"
        );
        // One round trip of a catchup measures its link.
        assert!(publishes[0] <= 5 && publishes[1] <= 3 && catchup <= 6);
    }
}

#[test]
fn the_log_of_a_stream_in_memory_follows_its_messages() {
    for count in [1, 3] {
        let (mut servers, _, group) = Servers::with_memory_stream(count, 10, None);
        for _ in 0..80 {
            let ids = servers.publish(group, 0, MIB / 4);
            servers.wait(SECOND / 100);
            assert!(ids.iter().all(|id| servers.is_stored(id)));
        }
        assert!(servers.peak < 2 * MIB, "{} bytes with {count} servers", servers.peak);
    }
}

#[test]
fn busy_streams_and_their_catchups_share_one_budget() {
    const STREAMS: u32 = 24;
    let peaks = [None, Some(64 * MIB)].map(|budget| {
        let mut servers = Servers::with_streams(STREAMS as usize, budget);
        servers.kill(2);
        servers.wait(SECOND * 30);
        servers.latency = Duration::from_millis(5);
        for round in 0..16 {
            if round == 12 {
                // The stopped server lacks 72 MiB, of which the leaders spare a part.
                let spared = (0..2).map(|at| MemoryUse::of(servers.node(at)).logs.get()).max();
                assert!(spared <= Some(budget.map_or(33 * MIB, |it| it / 4)), "{spared:?}");
                servers.create_node(2);
                servers.open_disk(2);
            }
            let ids: Vec<_> =
                (0..STREAMS).flat_map(|it| servers.publish(GroupId(it), it, MIB / 4)).collect();
            servers.round_trips(|it| ids.iter().all(|id| it.is_stored(id)));
        }
        servers.round_trips(|it| (0..STREAMS).all(|group| it.is_level(GroupId(group))));
        servers.wait(SECOND);
        assert_eq!(servers.was_short, budget.is_some());
        assert!(
            (0..3).all(|at| MemoryUse::of(servers.node(at)).logs.get() < MIB / 16),
            "{budget:?}"
        );
        servers.peak / MIB
    });
    // Half of the free memory.
    assert!(peaks[0] > 64 && peaks[1] <= 24, "{peaks:?} MiB");
}

#[test]
fn a_stream_in_memory_refuses_messages_at_three_quarters_of_the_budget() {
    let (mut servers, leader, group) = Servers::with_memory_stream(3, -1, Some(32 * MIB));
    let stores_more = |servers: &mut Servers| {
        let ids = servers.publish(group, 0, MIB);
        servers.wait(SECOND);
        assert!(ids.iter().all(|id| servers.answers.contains_key(id)));
        ids.iter().all(|id| servers.is_stored(id))
    };
    assert_eq!((0..32).take_while(|_| stores_more(&mut servers)).count(), 23);
    assert_eq!(servers.node(leader).reached_storage_limit(), Some("max_memory"));
    assert!(MemoryUse::of(servers.node(leader)).streams.get() > 24 * MIB - MIB / 8);

    servers.ask(
        leader,
        group,
        Request::Purge { filter: "".into(), before: Default::default(), keep: 0 },
    );
    servers.wait(SECOND);
    assert!(stores_more(&mut servers));
}

#[test]
fn shards_share_one_index_of_the_subscriptions() {
    let [one, eight] = [1, 8].map(|shards| {
        let mut servers = Servers::stopped(1, [("G".into(), meta())]);
        servers.servers[0].shards = shards;
        servers.servers[0].setup.options.clients = Some(Default::default());
        servers.start_empty(0);
        servers.handle(0, Event::Client(ClientEvent::Connected { max_payload: MIB }));
        let subscribe = |number| {
            let (subject, queue) = (format!("device.{number}.commands").into(), "".into());
            servers
                .handle(0, Event::Client(ClientEvent::Interest { subject, queue, present: true }));
        };
        allocation_counter::measure(|| (0..3000).for_each(subscribe)).bytes_current
    });
    assert!(one > 300_000 && eight < one * 6 / 5, "{one} and {eight} bytes");
}

/// One server with NATS clients, and a budget of 16 MiB.
fn serving_within_budget() -> rig::Servers {
    let mut servers = rig::Servers::serving(1);
    servers.servers[0].setup.memory_budget = Some(ByteCount::new(16 * MIB));
    servers.restart_as_they_are();
    servers.js_create(json!({ "name": "S", "allow_atomic": true, "allow_direct": true }));
    servers
}

#[test]
fn consumers_of_large_messages_take_turns_within_the_budget() {
    const CONSUMERS: usize = 40;
    let fsync = Duration::from_millis(10);
    let mut servers = serving_within_budget();
    (0..3).for_each(|_| _ = rig::ok(servers.js_publish("S", &"x".repeat(256 << 10))));
    (0..CONSUMERS).for_each(|it| _ = servers.js_consumer("S", &format!("C{it}"), json!({})));
    servers.listen("in.*", "");
    servers.write_times.insert(0, fsync);
    for it in 0..CONSUMERS {
        servers.client_queue(
            &format!("$JS.API.CONSUMER.MSG.NEXT.S.C{it}"),
            &format!("in.{it}"),
            "",
            "3",
        );
    }
    let (mut delivered, mut peak) = (0, 0);
    for _ in 0..90 {
        servers.wait(fsync);
        // Each delivery is held until its fsync ends.
        let count = servers.received("in.*").len();
        assert!(count <= 8, "{count} at once");
        delivered += count;
        peak = peak.max(MemoryUse::of(servers.node(0)).buffers.get());
    }
    assert_eq!(delivered, CONSUMERS * 3);
    assert!((MIB / 2..2 * MIB).contains(&peak), "{peak}");
    assert_eq!(MemoryUse::of(servers.node(0)).buffers.get(), 0);
}

#[test]
fn consumers_whose_clients_are_gone_pass_their_turns_on_at_once() {
    let mut servers = serving_within_budget();
    rig::ok(servers.js_publish("S", &"x".repeat(256 << 10)));
    servers.listen("gone.*", "");
    servers.listen("in", "");
    servers.client_event(0, ClientEvent::Room(ByteCount::new(0)));
    let gone = (0..40).map(|it| format!("gone.{it}"));
    for (it, inbox) in gone.chain(["in".into()]).enumerate() {
        servers.js_consumer("S", &format!("C{it}"), json!({}));
        servers.client_send(&format!("$JS.API.CONSUMER.MSG.NEXT.S.C{it}"), &inbox, "", "1");
    }
    servers.unlisten("gone.*", "");
    servers.client_event(0, ClientEvent::Room(ByteCount::new(8 * MIB)));
    servers.wait(Duration::from_millis(200));
    assert_eq!(servers.received("in").len(), 1);
}

#[test]
fn large_messages_wait_for_room_in_the_clients_output_and_small_ones_pass() {
    const CLIENTS: usize = 20;
    for (subject, request) in [
        ("DIRECT.GET.S", r#"{"seq":1}"#),
        ("DIRECT.GET.S", r#"{"seq":1,"batch":1}"#),
        ("STREAM.MSG.GET.S", r#"{"seq":1}"#),
        ("CONSUMER.MSG.NEXT.S.C#", "1"),
    ] {
        let mut servers = serving_within_budget();
        for size in [256 << 10, 10] {
            rig::ok(servers.js_publish("S", &"x".repeat(size)));
        }
        servers.listen("in.*", "");
        servers.client_event(0, ClientEvent::Room(ByteCount::new(0)));
        for it in 0..CLIENTS {
            servers.js_consumer("S", &format!("C{it}"), json!({}));
            let subject = format!("$JS.API.{}", subject.replace('#', &it.to_string()));
            servers.client_send(&subject, &format!("in.{it}"), "", request);
        }
        assert_eq!(servers.received("in.*"), [], "{subject}");
        let small = servers.request("$JS.API.DIRECT.GET.S", "", r#"{"seq":2}"#).unwrap();
        assert_eq!(small.payload.len(), 10);

        // With credits, the last in line need not wait for the others.
        servers.client_event(0, ClientEvent::Rationed);
        servers.wait(SECOND / 100);
        assert_eq!((servers.asked.len(), servers.received("in.*")), (CLIENTS, vec![]), "{subject}");
        let last = format!("in.{}", CLIENTS - 1);
        servers.client_event(0, ClientEvent::Credit(last.clone().into()));
        servers.wait(SECOND / 100);
        assert!(
            !servers.received(&last).is_empty() && servers.received("in.*").is_empty(),
            "{subject}"
        );

        let mut answered = 1;
        while answered < CLIENTS {
            servers.client_event(0, ClientEvent::Room(ByteCount::new(1)));
            servers.wait(SECOND / 100);
            let count = servers.received("in.*").iter().filter(|it| !it.payload.is_empty()).count();
            assert!((1..=8).contains(&count), "{subject}: {count} after {answered}");
            answered += count;
        }
    }
}

#[test]
fn paced_consumers_leave_the_memory_to_those_that_can_send() {
    for pace in [json!({ "rate_limit_bps": 800 }), json!({ "replay_policy": "original" })] {
        let mut servers = serving_within_budget();
        for gap in [60, 0, 0] {
            rig::ok(servers.js_publish("S", &"x".repeat(600 << 10)));
            servers.wait(SECOND * gap);
        }
        servers.listen("in", "");
        for it in 0..20 {
            let mut config = pace.clone();
            let subject = format!("paced.{it}");
            servers.listen(&subject, "");
            config["deliver_subject"] = subject.into();
            config["ack_policy"] = "none".into();
            servers.js_consumer("S", &format!("P{it}"), config);
        }
        servers.js_consumer("S", "C", json!({}));
        servers.client_send("$JS.API.CONSUMER.MSG.NEXT.S.C", "in", "", "3");
        servers.wait(SECOND / 10);
        assert_eq!(servers.received("in").len(), 3, "{pace}");
        if pace["replay_policy"].is_string() {
            assert_eq!(servers.received("paced.*").len(), 20);
            servers.wait(SECOND * 61);
            assert_eq!(servers.received("paced.*").len(), 40);
        }
    }
}

/// Sends one message of a batch that has `length` of them. Returns whether the batch goes on.
fn send_in_batch(
    servers: &mut rig::Servers,
    batch: usize,
    number: usize,
    length: usize,
    size: usize,
) -> bool {
    let commit = if number == length { "Nats-Batch-Commit: 1\r\n" } else { "" };
    let header = format!(
        "NATS/1.0\r\nNats-Batch-Id: {batch}\r\nNats-Batch-Sequence: {number}\r\n{commit}\r\n"
    );
    let response = servers.request("S", &header, &"x".repeat(size)).unwrap().payload;
    let error = serde_json::from_slice(&response).ok().and_then(|it| rig::code(&it));
    assert!(matches!(error, None | Some(10210)), "{error:?}");
    error.is_none()
}

#[test]
fn atomic_batches_give_way_to_one_only_beyond_their_part_of_the_budget() {
    for (batches, length, committed) in [(10, 40, 1), (6, 6, 6)] {
        let mut servers = serving_within_budget();
        let mut open: Vec<_> = (0..batches).collect();
        for number in 1..=length {
            open.retain(|batch| send_in_batch(&mut servers, *batch, number, length, 100 << 10));
            assert!(send_in_batch(&mut servers, 100 + number, 1, 2, 10), "a small batch");
        }
        assert_eq!(open.len(), committed);
        assert_eq!(servers.stored(0, "S"), Some(committed * length));
    }
}
