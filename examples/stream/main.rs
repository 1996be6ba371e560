//! Three nodes replicate a stream on a storage of their own, without a runtime. The leader stops halfway,
//! and catches up when it returns.

pub(crate) mod storage;

use std::collections::BTreeMap;

use jetwake::command::{Destination, Success};
use jetwake::ids::PeerId;
use jetwake::time::Duration;
use jetwake::wire::StreamConfig;
use jetwake::{Command, Config, Event, GroupConfig, GroupId, GroupKind, GroupName};
use jetwake::{Limits, Node, Request, RequestId, Time, Timers};

use self::storage::Storage;

const NAMES: [&str; 3] = ["n1", "n2", "n3"];
const STREAM: GroupId = GroupId(0);

/// The running servers by name, and the time.
#[derive(Default)]
struct Cluster {
    servers: BTreeMap<&'static str, (Node, Storage)>,
    now: Time,
    requests: u64,
    acknowledged: usize,
}

impl Cluster {
    fn start(&mut self, name: &'static str, mut storage: Storage) {
        let groups = vec![GroupConfig {
            name: GroupName::new("ORDERS").unwrap(),
            members: NAMES.map(String::from).into(),
            kind: GroupKind::Stream(StreamConfig::new("ORDERS", ["orders".into()])),
        }];
        // Each start needs another seed.
        let (seed, limits, timers) = (self.now.as_nanos(), Limits::default(), Timers::default());
        let config = Config { name: name.into(), domain: "".into(), seed, limits, timers, groups };
        let mut node = Node::start(self.now, config, &Storage::setup()).unwrap();
        node.handle(self.now, Event::Opened { group: STREAM, disk: storage.open() });
        self.servers.insert(name, (node, storage));
    }

    /// Lets 10 ms pass, performs the nodes' commands, and delivers their messages.
    fn step(&mut self) {
        self.now = self.now + Duration::from_millis(10);
        let mut sent = Vec::new();
        for (name, (node, storage)) in &mut self.servers {
            node.handle(self.now, Event::DeadlineReached);
            while let Some(command) = node.poll() {
                match command {
                    Command::Send { to, subject, reply, payload } => {
                        let from = Some(PeerId::from_name(name));
                        sent.push((*name, to, Event::Received { from, subject, reply, payload }));
                    }
                    Command::Outcome { outcome: Ok(Success::Stored { .. }), .. } => {
                        self.acknowledged += 1
                    }
                    other => {
                        storage.perform(other).into_iter().for_each(|it| node.handle(self.now, it))
                    }
                }
            }
        }
        for (from, to, event) in sent {
            for (name, (node, _)) in self.servers.iter_mut().filter(|(name, _)| **name != from) {
                if !matches!(&to, Destination::Peers(it) if !it.contains(&PeerId::from_name(name)))
                {
                    node.handle(self.now, event.clone());
                }
            }
        }
    }

    fn run_for(&mut self, seconds: u32) {
        (0..seconds * 100).for_each(|_| self.step());
    }

    /// Sends a request to the leader, and returns that server's name.
    fn submit(&mut self, request: Request) -> &'static str {
        let leads = |node: &Node| node.leadership(STREAM).is_some_and(|it| it.takes_proposals);
        let (name, (node, _)) =
            self.servers.iter_mut().find(|(_, it)| leads(&it.0)).expect("a leader");
        self.requests += 1;
        node.handle(
            self.now,
            Event::Submit { id: RequestId::new(self.requests), group: STREAM, request },
        );
        name
    }

    fn publish(&mut self, count: usize) {
        for number in 1..=count {
            let payload = format!("order {number}").into();
            self.submit(Request::Publish { subject: "orders".into(), header: "".into(), payload });
        }
        self.run_for(1);
    }
}

pub(crate) fn main() {
    let mut cluster = Cluster::default();
    NAMES.into_iter().for_each(|name| cluster.start(name, Storage::default()));
    cluster.run_for(20);
    cluster.publish(50);

    let leader = cluster.submit(Request::Info);
    let (_, storage) = cluster.servers.remove(leader).unwrap();
    cluster.run_for(20);
    cluster.publish(50);
    // The snapshot replaces the log, so the stopped server has to copy the messages from a store.
    cluster.submit(Request::Snapshot);
    cluster.run_for(1);

    cluster.start(leader, storage);
    cluster.run_for(20);
    for (name, (_, storage)) in &cluster.servers {
        println!(
            "{name} has {} of {} acknowledged messages",
            storage.messages.len(),
            cluster.acknowledged
        );
        assert_eq!((storage.messages.len(), cluster.acknowledged), (100, 100));
    }
}
