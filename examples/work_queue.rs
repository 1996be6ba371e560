//! Three nodes run a meta group, create a work queue, and consume it. They need no runtime and no NATS server.

use std::error::Error;

use jetwake::command::{Destination, Relayed, RequestError};
use jetwake::config::MetaConfig;
use jetwake::event::{Address, Task};
use jetwake::ids::PeerId;
use jetwake::memory::MemoryDisk;
use jetwake::time::Duration;
use jetwake::wire::{AckPolicy, ConsumerConfig, RetentionPolicy, StreamConfig};
use jetwake::{Command, Config, Event, GroupConfig, GroupKind, GroupName};
use jetwake::{Limits, Node, Request, RequestId, Setup, Time, Timers};

const NAMES: [&str; 3] = ["n1", "n2", "n3"];

struct Server {
    peer: PeerId,
    node: Node,
    disk: MemoryDisk,
}

struct Cluster {
    servers: Vec<Server>,
    now: Time,
    requests: u64,
}

impl Cluster {
    fn start(setup: &Setup) -> Result<Self, Box<dyn Error>> {
        let (mut servers, now) = (Vec::new(), Time::ZERO);
        for (seed, name) in (1..).zip(NAMES) {
            let groups = vec![GroupConfig {
                name: GroupName::new("_meta_")?,
                members: NAMES.map(String::from).into(),
                kind: GroupKind::Meta(MetaConfig::default()),
            }];
            let (limits, timers) = (Limits::default(), Timers::default());
            let config =
                Config { name: name.into(), domain: "".into(), seed, limits, timers, groups };
            let mut disk = MemoryDisk::new();
            disk.start(&config);
            let node = Node::start(now, config, setup)?;
            servers.push(Server { peer: PeerId::from_name(name), node, disk });
        }
        Ok(Self { servers, now, requests: 0 })
    }

    /// Lets 10 ms pass, performs the nodes' commands, and delivers their messages. Returns the result of
    /// the open request, if it has come.
    fn step(&mut self) -> Option<Result<Relayed, RequestError>> {
        self.now = self.now + Duration::from_millis(10);
        let (mut sent, mut result) = (Vec::new(), None);
        for Server { peer, node, disk } in &mut self.servers {
            node.handle(self.now, Event::DeadlineReached);
            while let Some(event) = disk.poll() {
                node.handle(self.now, event);
            }
            while let Some(command) = node.poll() {
                match disk.perform(command) {
                    Some(Command::Send { to, subject, reply, payload }) => {
                        let from = Some(*peer);
                        sent.push((*peer, to, Event::Received { from, subject, reply, payload }));
                    }
                    Some(Command::Relayed { result: outcome, .. }) => result = Some(outcome),
                    Some(Command::Client(command)) => {
                        unreachable!("no client connects: {command:?}")
                    }
                    _ => {}
                }
            }
        }
        for (from, to, event) in sent {
            for server in self.servers.iter_mut().filter(|server| server.peer != from) {
                if !matches!(&to, Destination::Peers(peers) if !peers.contains(&server.peer)) {
                    server.node.handle(self.now, event.clone());
                }
            }
        }
        result
    }

    /// Has the first server pass a task to a group's leader, wherever that is.
    fn call(&mut self, to: &Address, task: Task) -> Result<Relayed, RequestError> {
        self.requests += 1;
        let (id, to) = (RequestId::new(self.requests), to.clone());
        self.servers[0].node.handle(self.now, Event::Relay { id, to, task });
        loop {
            if let Some(result) = self.step() {
                return result;
            }
        }
    }
}

/// Queues three jobs, and returns them in the order in which a worker has finished them.
pub(crate) fn run(setup: &Setup) -> Result<Vec<String>, Box<dyn Error>> {
    let mut cluster = Cluster::start(setup)?;
    // The servers elect a leader, and tell it that they can take streams.
    (0..1500).for_each(|_| _ = cluster.step());

    let stream = StreamConfig {
        retention: RetentionPolicy::WorkQueue,
        num_replicas: 3,
        ..StreamConfig::new("JOBS", ["jobs".into()])
    };
    let consumer = ConsumerConfig {
        durable_name: "workers".into(),
        ack_policy: AckPolicy::Explicit,
        ..ConsumerConfig::default()
    };
    for request in [Request::create_stream(&stream), Request::create_consumer("JOBS", &consumer)] {
        cluster.call(&Address::Meta, Task::Request(request))?;
    }

    let queue = Address::Stream("JOBS".into());
    for job in ["wash", "dry", "fold"] {
        let publish =
            Request::Publish { subject: "jobs".into(), header: "".into(), payload: job.into() };
        cluster.call(&queue, Task::Request(publish))?;
    }

    let (workers, mut finished) = (Address::Consumer("JOBS".into(), "workers".into()), Vec::new());
    let pull = Task::Pull { batch: 10, max_bytes: 0, wait: Duration::from_secs(1) };
    let Relayed::Replies(replies) = cluster.call(&workers, pull)? else { return Ok(finished) };
    // A status, which has no reply subject, may follow the deliveries.
    for delivery in replies.into_iter().filter(|message| !message.reply.is_empty()) {
        finished.push(String::from_utf8(delivery.payload.into())?);
        cluster.call(&workers, Task::Ack { subject: delivery.reply, body: "+ACK".into() })?;
    }
    Ok(finished)
}

pub(crate) fn main() -> Result<(), Box<dyn Error>> {
    println!("finished: {:?}", run(&Setup::default())?);
    Ok(())
}
