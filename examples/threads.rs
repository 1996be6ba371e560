//! A complete driver on std threads and channels: three servers replicate a key-value store, and
//! the leader is restarted. Each server has one thread for its node and one for its disk.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use jetwake::command::{Destination, RequestError};
use jetwake::ids::{ByteCount, Index, PeerId};
use jetwake::machine::{Adapter, Reply, RestoreError, StateMachine};
use jetwake::memory::MemoryDisk;
use jetwake::{Command, Config, Event, GroupConfig, GroupId, GroupKind, GroupName};
use jetwake::{Limits, Node, RequestId, Setup, Time, Timers};

const NAMES: [&str; 3] = ["n1", "n2", "n3"];

#[derive(Default)]
struct Kv(BTreeMap<String, String>);

impl StateMachine for Kv {
    type Output = Option<String>; // the key's previous value
    fn apply(&mut self, _: Index, entry: &[u8]) -> Option<String> {
        let (key, value) = str::from_utf8(entry).ok()?.split_once('=')?;
        self.0.insert(key.into(), value.into())
    }
    fn snapshot(&self) -> Vec<u8> {
        serde_json::to_vec(&self.0).expect("a map of strings is valid JSON")
    }
    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        self.0 = serde_json::from_slice(snapshot)?;
        Ok(())
    }
}

#[expect(clippy::large_enum_variant, reason = "nearly every input is an event")]
enum Input {
    Event(Event),
    /// `key=value` writes, and `key` reads.
    Request(&'static str, Sender<Result<Option<String>, RequestError>>),
    Stop,
}

/// The inbox of each server. A real driver has sockets here.
type Network = Arc<BTreeMap<PeerId, Sender<Input>>>;

/// Performs disk commands in order. One sync serves all the writes that were waiting.
fn run_disk(mut disk: MemoryDisk, commands: Receiver<Command>, node: Sender<Input>) -> MemoryDisk {
    while let Ok(first) = commands.recv() {
        for command in [first].into_iter().chain(commands.try_iter()) {
            disk.perform(command);
        }
        disk.sync();
        while let Some(event) = disk.poll() {
            let _ = node.send(Input::Event(event));
        }
    }
    disk
}

/// What outlives a server's process: its address and its disk.
type Host = (Receiver<Input>, MemoryDisk);

/// Runs a node until it is stopped.
fn run_node(config: Config, (inbox, mut disk): Host, network: &Network) -> Host {
    #[expect(clippy::disallowed_methods, reason = "the driver supplies the time")]
    let (started, epoch) = (Instant::now(), SystemTime::now().duration_since(UNIX_EPOCH).unwrap());
    // The wall-clock time, except that it never runs backwards.
    let clock = || Time::ZERO + epoch + started.elapsed();
    let me = PeerId::from_name(&config.name);
    let mut kv = Adapter::new(GroupId(0), Kv::default(), &config.limits);
    // Each start needs a new seed.
    let config = Config { seed: clock().as_nanos(), ..config };
    let mut node = Node::start(clock(), config, &Setup::default()).unwrap();
    node.handle(clock(), kv.started(ByteCount::new(4 << 20)));
    // The node gets `Opened` before any message or request.
    disk.start(node.config());
    while let Some(opened) = disk.poll() {
        node.handle(clock(), opened);
    }
    let ((to_disk, commands), events) = (channel(), network[&me].clone());
    let disk_thread = thread::spawn(move || run_disk(disk, commands, events));
    let (mut clients, mut id) = (BTreeMap::new(), RequestId::ZERO);
    loop {
        let wait = node.deadline().map_or(Duration::MAX, |(when, _)| when.since(clock()));
        // Handling all ready inputs before polling gives larger batches.
        for input in inbox.recv_timeout(wait).into_iter().chain(inbox.try_iter().take(1000)) {
            let event = match input {
                Input::Event(event) => event,
                Input::Request(text, client) => {
                    id = id.next();
                    clients.insert(id, (text, client));
                    if text.contains('=') { kv.propose(id, text) } else { kv.read(id) }
                }
                Input::Stop => {
                    drop(to_disk);
                    let disk = disk_thread.join().unwrap();
                    // The next node must not get the disk events of this one.
                    inbox.try_iter().for_each(drop);
                    return (inbox, disk);
                }
            };
            node.handle(clock(), event);
        }
        if node.deadline().is_some_and(|(when, _)| when <= clock()) {
            node.handle(clock(), Event::DeadlineReached);
        }
        while let Some(command) = node.poll() {
            match kv.perform(command) {
                // Every message reaches its peers, so this transport needs no subscriptions.
                None | Some(Command::Subscribe(_) | Command::Unsubscribe(_)) => {}
                Some(Command::Send { to, subject, reply, payload }) => {
                    let event = Event::Received { from: Some(me), subject, reply, payload };
                    for (peer, inbox) in network.iter().filter(|(peer, _)| **peer != me) {
                        if !matches!(&to, Destination::Peers(peers) if !peers.contains(peer)) {
                            let _ = inbox.send(Input::Event(event.clone()));
                        }
                    }
                }
                Some(Command::Report { report, .. }) => println!("{me}: {report:?}"),
                Some(command) => to_disk.send(command).expect("the disk thread is running"),
            }
            while let Some(event) = kv.poll() {
                node.handle(clock(), event);
            }
        }
        while let Some((id, reply)) = kv.poll_reply() {
            let Some((key, client)) = clients.remove(&id) else { continue };
            let _ = client.send(reply.map(|reply| match reply {
                Reply::Applied { output, .. } => output,
                Reply::Read(state) => state.0.get(key).cloned(),
                _ => None,
            }));
        }
    }
}

fn start(name: &str, host: Host, network: Network) -> JoinHandle<Host> {
    let (group, members) = (GroupName::new("KV").unwrap(), NAMES.map(String::from).into());
    let groups = vec![GroupConfig { name: group, members, kind: GroupKind::Plain }];
    let [heartbeat, election_min, election_max] = [50, 300, 600].map(Duration::from_millis);
    let timers = Timers { heartbeat, election_min, election_max, ..Timers::default() };
    let (name, limits) = (name.to_string(), Limits::default());
    let config = Config { name, domain: String::new(), seed: 0, limits, timers, groups };
    thread::spawn(move || run_node(config, host, &network))
}

/// Sends a request until a leader answers it. Returns that leader and the result.
fn call(network: &Network, text: &'static str) -> (PeerId, Option<String>) {
    let mut servers = network.keys().copied().cycle().take(3000);
    let mut leader = None;
    loop {
        let server = leader.take().or_else(|| servers.next()).expect("no server answers");
        let (client, result) = channel();
        network[&server].send(Input::Request(text, client)).unwrap();
        match result.recv() {
            Ok(Ok(value)) => return (server, value),
            Ok(Err(RequestError::NotLeader { leader: hint })) => leader = hint,
            // The request may have taken effect. These requests are safe to repeat.
            Ok(Err(RequestError::Unknown)) | Err(_) => {}
            Ok(Err(error)) => panic!("{text}: {error}"),
        }
        thread::sleep(Duration::from_millis(20));
    }
}

pub(crate) fn main() {
    let (mut senders, mut servers) = (BTreeMap::new(), BTreeMap::new());
    let inboxes = NAMES.map(|name| {
        let (sender, inbox) = channel();
        senders.insert(PeerId::from_name(name), sender);
        (name, inbox)
    });
    let network = Arc::new(senders);
    for (name, inbox) in inboxes {
        let server = start(name, (inbox, MemoryDisk::buffered()), network.clone());
        servers.insert(PeerId::from_name(name), (name, server));
    }

    let (leader, _) = call(&network, "colour=blue");
    network[&leader].send(Input::Stop).unwrap();
    let (name, server) = servers.remove(&leader).unwrap();
    servers.insert(leader, (name, start(name, server.join().unwrap(), network.clone())));
    assert_eq!(call(&network, "colour").1.as_deref(), Some("blue"));

    for (peer, (_, server)) in servers {
        network[&peer].send(Input::Stop).unwrap();
        server.join().unwrap();
    }
}
