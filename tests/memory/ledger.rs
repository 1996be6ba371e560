//! The ledger of a server is within a fifth of its heap, for each kind of data. `docs/sizing.md` has the
//! costs that this test prints.

use jetwake::command::Command;
use jetwake::config::{GroupKind, MetaConfig};
use jetwake::event::{ClientEvent, Event};
use jetwake::ids::ByteCount;
use jetwake::internals::PER_ALLOCATION;
use jetwake::ledger::Part;
use jetwake::options::ClientOptions;
use jetwake::status::MemoryUse;
use jetwake::time::{Duration, Time};
use jetwake_router::{ConnectionId, Identity, Limits, Router};
use serde_json::{Value, json};

use crate::cluster::{Cluster, Hooks};

/// Far more than any row needs, so that nothing is refused.
const BUDGET: u64 = 1 << 30;
const SECOND: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Listener(Option<Router>);

impl Hooks for Listener {
    const BATCHES: bool = true;

    fn perform(servers: &mut Cluster<Self>, _: usize, command: Command) {
        if let Command::Client(command) = command {
            let now = servers.now;
            servers.0.as_mut().unwrap().perform(now, &command);
        }
    }
}

/// A single node with its router, and one client.
struct Server {
    cluster: Cluster<Listener>,
    client: ConnectionId,
}

impl Server {
    fn start() -> Self {
        let meta = MetaConfig { cluster: "C".into(), ..MetaConfig::default() };
        let mut cluster =
            Cluster::<Listener>::stopped(1, [("_meta_".into(), GroupKind::Meta(meta))]);
        cluster.now = Time::from_nanos(1_767_225_600_000_000_000);
        let server = &mut cluster.servers[0];
        server.setup.memory_budget = Some(ByteCount::new(BUDGET));
        let options = &mut server.setup.options;
        options.clients = Some(ClientOptions::default());
        options.server.get_or_insert_default().memory = ByteCount::new(BUDGET);
        let mut limits = Limits::default();
        (limits.memory_budget, limits.ping_max) = (Some(BUDGET as usize), u32::MAX);
        let mut router = Router::new(Identity::default(), limits, 1);
        let client = router.accept(cluster.now, None, String::new());
        cluster.0 = Some(router);
        cluster.start_empty(0);
        cluster.queue(0, Event::Client(ClientEvent::Connected { max_payload: 1 << 20 }));
        let mut server = Self { cluster, client };
        server.wait(SECOND * 20);
        server.send("CONNECT {\"verbose\":false,\"headers\":true}\r\nSUB reply 0\r\n");
        server
    }

    fn router(&mut self) -> &mut Router {
        self.cluster.0.as_mut().unwrap()
    }

    /// Runs until nothing happens any more, and returns the client's input.
    fn settle(&mut self) -> String {
        let (mut received, client) = (Vec::new(), self.client);
        loop {
            self.cluster.run();
            let output = self.router().take_output(client);
            self.router().written(client, output.len());
            received.extend(output);
            let events: Vec<_> = std::iter::from_fn(|| self.router().node_event(0)).collect();
            if events.is_empty() {
                return String::from_utf8(received).unwrap();
            }
            events.into_iter().for_each(|event| self.cluster.queue(0, Event::Client(event)));
        }
    }

    fn wait(&mut self, duration: Duration) -> String {
        let mut received = String::new();
        for _ in 0..10 {
            self.cluster.wait(duration / 10);
            let now = self.cluster.now;
            self.router().expire(now);
            received += &self.settle();
        }
        received
    }

    fn send(&mut self, text: &str) -> String {
        let (now, client) = (self.cluster.now, self.client);
        self.router().receive(now, client, text.as_bytes());
        self.settle()
    }

    fn api(&mut self, subject: &str, body: &Value) {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let mut response =
            self.send(&format!("PUB $JS.API.{subject} reply {}\r\n{body}\r\n", body.len()));
        for _ in 0..100 {
            if !response.contains("MSG reply") {
                response += &self.wait(SECOND / 20);
            }
        }
        assert!(
            response.contains("MSG reply") && !response.contains("\"error\""),
            "{subject}: {response:.500}"
        );
    }

    fn stream(&mut self, name: &str, mut config: Value) {
        (config["name"], config["subjects"]) = (name.into(), json!([format!("{name}.>")]));
        self.api(&format!("STREAM.CREATE.{name}"), &config);
    }

    fn consumer(&mut self, name: &str, mut config: Value) {
        config["durable_name"] = name.into();
        self.api(
            &format!("CONSUMER.CREATE.S.{name}"),
            &json!({ "stream_name": "S", "config": config }),
        );
    }

    /// Publishes messages of 100 bytes. `message` gives the subject and the header lines of each.
    fn publish(&mut self, count: u64, message: impl Fn(u64) -> (String, String)) {
        let frame = |number| {
            let (subject, lines) = message(number);
            let header =
                if lines.is_empty() { lines } else { format!("NATS/1.0\r\n{lines}\r\n\r\n") };
            let (length, payload) = (header.len(), "x".repeat(100));
            format!("HPUB {subject} {length} {}\r\n{header}{payload}\r\n", length + 100)
        };
        for first in (0..count).step_by(500) {
            self.send(&(first..count.min(first + 500)).map(frame).collect::<String>());
        }
    }

    fn purge(&mut self) {
        self.api("STREAM.PURGE.S", &Value::Null);
    }

    /// What the ledger counts, in all and for one part, and what the heap holds. It includes the disk
    /// only if that holds the part.
    fn measure(mut self, part: Part) -> Sizes {
        self.wait(SECOND * 30);
        let of_node = *MemoryUse::of(self.cluster.node(0)).ledger.held();
        let of_router = *self.router().ledger().held();
        // Each side hears of the other's counts only in steps.
        let larger = |part: &Part| of_node[*part].max(of_router[*part]);
        let server = &mut self.cluster.servers[0];
        let disk = (part == Part::Messages).then(|| std::mem::take(&mut server.disk));
        let owners = (server.node.take(), disk, self.cluster.0.take());
        let freed = allocation_counter::measure(|| drop(owners));
        Sizes {
            ledger: Part::ALL.iter().map(larger).sum::<u64>() as i64,
            part: larger(&part) as i64,
            heap: -freed.bytes_current - freed.count_current * PER_ALLOCATION as i64,
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Sizes {
    ledger: i64,
    part: i64,
    heap: i64,
}

/// One kind of data.
struct Row {
    what: &'static str,
    part: Part,
    count: u64,
    /// Creates what the items need, the items, and removes them again.
    prepare: fn(&mut Server),
    fill: fn(&mut Server, u64),
    clear: fn(&mut Server, u64),
}

fn plain(_: u64) -> (String, String) {
    ("S.a".into(), String::new())
}

fn key(number: u64) -> String {
    format!("S.devices.{number:08}.state")
}

fn watcher(number: u64) -> Value {
    json!({ "deliver_subject": format!("watch.{number}"), "ack_policy": "none", "mem_storage": true })
}

fn delete_consumers(server: &mut Server, count: u64) {
    (0..count).for_each(|number| server.api(&format!("CONSUMER.DELETE.S.C{number}"), &Value::Null));
}

const ROWS: [Row; 10] = [
    Row {
        what: "stream",
        part: Part::Streams,
        count: 200,
        prepare: |_| {},
        fill: |server, count| {
            for name in (0..count).map(|number| format!("S{number}")) {
                server.stream(&name, json!({}));
                server.publish(1, |_| (format!("{name}.a"), String::new()));
            }
        },
        clear: |server, count| {
            (0..count)
                .for_each(|number| server.api(&format!("STREAM.DELETE.S{number}"), &Value::Null))
        },
    },
    Row {
        what: "consumer",
        part: Part::Consumers,
        count: 200,
        prepare: |server| server.stream("S", json!({})),
        fill: |server, count| {
            (0..count).for_each(|number| {
                server.consumer(&format!("C{number}"), json!({ "ack_policy": "explicit" }))
            })
        },
        clear: delete_consumers,
    },
    Row {
        what: "watcher after a burst",
        part: Part::Consumers,
        count: 60,
        prepare: |server| {
            server.stream("S", json!({}));
            server.publish(1000, plain);
        },
        fill: |server, count| {
            for number in 0..count {
                server.send(&format!("SUB watch.{number} w{number}\r\n"));
                server.consumer(&format!("C{number}"), watcher(number));
            }
        },
        clear: delete_consumers,
    },
    Row {
        what: "message of 100 bytes in memory, once read",
        part: Part::Messages,
        count: 30_000,
        prepare: |server| server.stream("S", json!({ "storage": "memory" })),
        fill: |server, count| {
            server.publish(count, plain);
            server.send("SUB watch.0 w\r\n");
            server.consumer("C0", watcher(0));
        },
        clear: |server, _| server.purge(),
    },
    Row {
        what: "subject of 24 bytes, with its message",
        part: Part::Subjects,
        count: 30_000,
        prepare: |server| {
            server.stream(
                "S",
                json!({ "max_age": 100_000_000_000_u64, "duplicate_window": 1_000_000_000 }),
            )
        },
        fill: |server, count| server.publish(count, |number| (key(number), String::new())),
        clear: |server, _| _ = server.wait(SECOND * 100),
    },
    Row {
        what: "message id",
        part: Part::Ids,
        count: 30_000,
        prepare: |server| server.stream("S", json!({ "max_msgs": 1 })),
        fill: |server, count| {
            server.publish(count, |number| ("S.a".into(), format!("Nats-Msg-Id: {number}")))
        },
        clear: |server, _| _ = server.wait(SECOND * 120),
    },
    Row {
        what: "schedule, with its subject and message",
        part: Part::Schedules,
        count: 5000,
        prepare: |server| server.stream("S", json!({ "allow_msg_schedules": true })),
        fill: |server, count| {
            let lines = "Nats-Schedule: @at 2040-01-01T00:00:00Z\r\nNats-Schedule-Target: S.due";
            server.publish(count, |number| (key(number), lines.into()));
        },
        clear: |server, _| server.purge(),
    },
    Row {
        what: "TTL, with its message",
        part: Part::Schedules,
        count: 30_000,
        prepare: |server| server.stream("S", json!({ "allow_msg_ttl": true })),
        fill: |server, count| server.publish(count, |_| ("S.a".into(), "Nats-TTL: 100s".into())),
        clear: |server, _| _ = server.wait(SECOND * 100),
    },
    Row {
        what: "pending ack",
        part: Part::PendingAcks,
        count: 20_000,
        prepare: |server| {
            server.stream("S", json!({}));
            server.publish(20_000, plain);
            server.consumer("C0", json!({ "ack_policy": "all", "max_ack_pending": -1, "ack_wait": 3_600_000_000_000_u64 }));
        },
        fill: |server, count| {
            let batch = count.to_string();
            server.send(&format!(
                "PUB $JS.API.CONSUMER.MSG.NEXT.S.C0 reply {}\r\n{batch}\r\n",
                batch.len()
            ));
        },
        clear: |server, _| server.purge(),
    },
    Row {
        what: "subscription",
        part: Part::Subscriptions,
        count: 50_000,
        prepare: |_| {},
        fill: |server, count| {
            _ = server.send(
                &(1..=count).map(|sid| format!("SUB {} {sid}\r\n", key(sid))).collect::<String>(),
            )
        },
        clear: |server, count| {
            _ = server.send(&(1..=count).map(|sid| format!("UNSUB {sid}\r\n")).collect::<String>())
        },
    },
];

#[test]
fn the_ledger_follows_the_heap_and_the_heap_returns() {
    let mut faults = Vec::new();
    for Row { what, part, count, prepare, fill, clear } in ROWS {
        let [empty, full, cleared] = [0, 1, 2].map(|steps| {
            let mut server = Server::start();
            prepare(&mut server);
            if steps > 0 {
                fill(&mut server, count);
            }
            if steps > 1 {
                server.wait(SECOND * 5);
                clear(&mut server, count);
            }
            server.measure(part)
        });
        let (ledger, heap) = (full.ledger - empty.ledger, full.heap - empty.heap);
        let (each, left) = (|bytes| bytes / count as i64, cleared.heap - empty.heap);
        println!(
            "{what}: {} bytes, {} in the ledger, {} afterwards",
            each(heap),
            each(ledger),
            each(left)
        );
        if (ledger - heap).abs() * 5 > heap || (full.part - empty.part) * 2 < ledger {
            faults.push(format!("{what}: {empty:?} became {full:?}"));
        }
        // The queues of a busy server keep a little.
        if left > heap / 10 + (256 << 10) || cleared.part - empty.part > ledger / 10 + (128 << 10) {
            faults.push(format!("{what}: {empty:?} became {cleared:?} after its removal"));
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
}
