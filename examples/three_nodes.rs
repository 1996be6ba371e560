//! Three nodes replicate a sum in memory. One follower misses most entries, and then catches up.

use jetwake::command::Destination::Peers;
use jetwake::ids::{ByteCount, Index, PeerId};
use jetwake::machine::{Adapter, RestoreError, StateMachine};
use jetwake::{Command, Config, Event, GroupConfig, GroupId, GroupKind, GroupName};
use jetwake::{Limits, Node, RequestId, Setup, Time, Timers, memory::MemoryDisk};

const NAMES: [&str; 3] = ["n1", "n2", "n3"];

#[derive(Debug)]
struct Sum(u64);

impl StateMachine for Sum {
    type Output = u64;
    fn apply(&mut self, _: Index, entry: &[u8]) -> u64 {
        self.0 += entry.iter().copied().map(u64::from).sum::<u64>();
        self.0
    }
    fn snapshot(&self) -> Vec<u8> {
        self.0.to_le_bytes().into()
    }
    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        self.0 = u64::from_le_bytes(snapshot.try_into()?);
        Ok(())
    }
}

pub(crate) fn main() {
    let mut servers = NAMES.map(|name| {
        let (group, members) = (GroupName::new("SUM").unwrap(), NAMES.map(String::from).into());
        let groups = vec![GroupConfig { name: group, members, kind: GroupKind::Plain }];
        let (id, limits, timers) = (PeerId::from_name(name), Limits::default(), Timers::default());
        let (mut disk, sum) = (MemoryDisk::new(), Adapter::new(GroupId(0), Sum(0), &limits));
        let config =
            Config { name: name.into(), domain: "".into(), seed: 1, limits, timers, groups };
        disk.start(&config);
        let mut node = Node::start(Time::ZERO, config, &Setup::default()).unwrap();
        node.handle(Time::ZERO, sum.started(ByteCount::new(4 << 20)));
        (id, node, disk, sum)
    });
    let (mut numbers, mut lagging) = (1..=100, None);
    for now in (0..6000).map(|tick| Time::from_nanos(tick * 10_000_000)) {
        let mut sent = Vec::new();
        for (at, (id, node, disk, sum)) in servers.iter_mut().enumerate() {
            while let Some(event) = disk.poll().or_else(|| sum.poll()) {
                node.handle(now, event);
            }
            node.handle(now, Event::DeadlineReached); // harmless before the deadline
            let leads = node.leadership(GroupId(0)).is_some_and(|it| it.takes_proposals);
            if leads && let Some(number) = numbers.next() {
                node.handle(now, sum.propose(RequestId::new(number.into()), vec![number]));
                lagging = (number < 100).then_some((at + 1) % 3); // cut off until the last entry
            }
            while let Some(command) = node.poll() {
                let rest = disk.perform(command).and_then(|command| sum.perform(command));
                if let Some(Command::Send { to, subject, reply, payload }) = rest {
                    let event = Event::Received { from: Some(*id), subject, reply, payload };
                    sent.push((at, to, event));
                }
            }
            while let Some((request, reply)) = sum.poll_reply() {
                println!("{} answers request {request}: {reply:?}", NAMES[at]);
            }
        }
        for (from, to, event) in sent {
            for (at, (id, node, ..)) in servers.iter_mut().enumerate() {
                let addressed = !matches!(&to, Peers(peers) if !peers.contains(id));
                if addressed && at != from && lagging != Some(at) {
                    node.handle(now, event.clone());
                }
            }
        }
    }
    assert_eq!(servers.map(|(.., sum)| sum.state().0), [5050; 3]);
}
